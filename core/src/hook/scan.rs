//! Reads a feed's rows of one table, page by page, in those slots of which memory may not know them all. Slots take turns.

use crate::ctx::{Ctx, LoadWaiter};
use crate::ids::{Feed, SlotId};
use crate::limits;
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::store::{Family, Query, QueryResult, keys};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Clone, Debug)]
struct SlotScan {
    slot: SlotId,
    /// Where it goes on; `None`: at the beginning.
    from: Option<Bytes>,
    /// Another one follows, for a row that this one may have gone by.
    rescan: bool,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct TableScanner {
    queue: VecDeque<SlotScan>,
    loading: bool,
    /// Whose page is being read, unless the slot was lost meanwhile.
    current: Option<SlotScan>,
    /// Rows that changed since that page was asked for: it has them as they were.
    changed_keys: BTreeSet<Bytes>,
    not_before: Instant,
}

impl TableScanner {
    /// The slot has a row that memory has not.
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

    pub fn on_changed(&mut self, key: &Bytes) {
        if self.loading {
            self.changed_keys.insert(key.clone());
        }
    }

    pub fn is_done(&self) -> bool {
        self.queue.is_empty() && !self.loading
    }

    /// Asks for the next page, or says when it may.
    pub fn load_next_page(&mut self, ctx: &mut Ctx, feed: Feed, table: u8) -> Instant {
        let Some(scan) = self.queue.front().filter(|_| !self.loading) else { return Instant::NEVER };
        if ctx.now.mono < self.not_before {
            return self.not_before;
        }
        let (range_start, to) = keys::hook::range(scan.slot, table, feed);
        let from = scan.from.clone().unwrap_or(range_start);
        let (rows_max, bytes_max) = (ctx.config.page_sizes.hook_rows, limits::HOOK_ROWS_BYTES as u32);
        let query = Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false };
        ctx.load(LoadWaiter::Feed(feed, table), [query]);
        (self.loading, self.current) = (true, self.queue.pop_front());
        Instant::NEVER
    }

    /// The rows of the page that are still as it has them.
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
        let more = ctx.mutate(Mutant::HookTasksFirstPageOnly, more, false);
        if let Some((last_key, _)) = rows.last() {
            // Most of them may be in memory already, and reading them again and again would keep the shard busy.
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
