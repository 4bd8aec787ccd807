//! Loads a hook feed's rows, such as its hook tasks, from one table, page by page. A slot is scanned if some of its
//! rows may not be in memory. Slots take turns, one page at a time.

use super::HookLoad;
use super::limits;
use crate::ctx::Ctx;
use crate::ids::{Feed, SlotId};
use crate::map::BTreeSet;
use crate::store::{Family, Query, QueryResult, keys};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// The progress of the scan of one slot.
#[derive(Clone, Debug)]
struct SlotScan {
    slot: SlotId,
    /// The first key of the next page, or `None` to start at the beginning.
    from: Option<Bytes>,
    /// Whether another scan must follow, because a row may have been inserted before the current position of this scan.
    rescan: bool,
}

/// Scans one table of one feed, with at most one page in flight.
#[derive(Clone, Debug, Default)]
pub(super) struct TableScanner {
    queue: VecDeque<SlotScan>,
    loading: bool,
    /// The scan whose page is being loaded. `None` if there is no load or the slot's leadership was lost during the
    /// load.
    current: Option<SlotScan>,
    /// Keys of the rows that changed after the page was requested. The page may contain stale versions of them.
    changed_keys: BTreeSet<Bytes>,
    /// Earliest time for the next load.
    not_before: Instant,
}

impl TableScanner {
    /// Schedules a scan of `slot`, because some of its rows may not be in memory.
    pub fn request_scan(&mut self, slot: SlotId) {
        if let Some(scan) = self.current.as_mut().filter(|scan| scan.slot == slot) {
            scan.rescan = true;
        } else if let Some(scan) = self.queue.iter_mut().find(|scan| scan.slot == slot) {
            scan.rescan |= scan.from.is_some();
        } else {
            self.queue.push_back(SlotScan { slot, from: None, rescan: false });
        }
    }

    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.queue.retain(|scan| scan.slot != slot);
        self.current.take_if(|scan| scan.slot == slot);
    }

    /// Records that a row has changed. If a page is being loaded, `on_page` omits this row, because its loaded version
    /// may be stale.
    pub fn on_changed(&mut self, key: &Bytes) {
        if self.loading {
            self.changed_keys.insert(key.clone());
        }
    }

    /// Returns whether a scan of `slot` is queued or in progress.
    pub fn is_scanning(&self, slot: SlotId) -> bool {
        self.queue.iter().chain(&self.current).any(|scan| scan.slot == slot)
    }

    pub fn is_done(&self) -> bool {
        self.queue.is_empty() && !self.loading
    }

    /// Starts loading the next page, if a scan is queued and no load is in flight. Returns `not_before` if the load
    /// must wait until that time, and `NEVER` otherwise.
    pub fn load_next_page(&mut self, ctx: &mut Ctx, feed: Feed, table: u8) -> Instant {
        let Some(scan) = self.queue.front().filter(|_| !self.loading) else { return Instant::NEVER };
        if ctx.now.mono < self.not_before {
            return self.not_before;
        }
        let (range_start, to) = keys::hook::range(scan.slot, table, feed);
        let from = scan.from.clone().unwrap_or(range_start);
        let rows_max = ctx.config.page_sizes.hook_rows;
        let bytes_max = ctx.config.page_sizes.hook_rows_bytes;
        let query = Query::page(Family::Meta, (from, to), rows_max, bytes_max);
        ctx.load(HookLoad::FeedRows { feed, table }, [query]);
        self.loading = true;
        self.current = self.queue.pop_front();
        Instant::NEVER
    }

    /// Handles a loaded page and returns its slot and the rows that have not changed since the load started. Returns
    /// `None` if the read failed or the leadership was lost.
    pub fn on_page(&mut self, ctx: &Ctx, results: Option<Vec<QueryResult>>) -> Option<(SlotId, Vec<(Bytes, Bytes)>)> {
        self.loading = false;
        let changed_keys = core::mem::take(&mut self.changed_keys);
        let scan = self.current.take()?;
        let slot = scan.slot;
        let Ok((mut rows, more)) = QueryResult::page(results) else {
            self.not_before = ctx.now.mono + limits::READ_RETRY_INTERVAL;
            self.queue.push_back(scan);
            return None;
        };
        if let Some((last_key, _)) = rows.last() {
            // Limit the scan rate. Most rows may already be in memory, and reading them continuously would keep the
            // shard busy.
            self.not_before = ctx.now.mono + limits::HOOK_LINGER;
            if more {
                self.queue.push_back(SlotScan { from: Some(keys::after(last_key)), ..scan });
            }
        }
        if scan.rescan {
            self.request_scan(slot);
        }
        rows.retain(|(key, _)| !changed_keys.contains(key));
        Some((slot, rows))
    }
}
