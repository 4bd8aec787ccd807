//! Tracks which outbox entries of one slot are only on disk, and loads them page by page.
//!
//! A new leader first reads the whole table. Afterwards, an entry is only on disk if it was evicted while it waited for
//! stalled target slots. When one of those slots works again, a *rescan* reads the range of the evicted entries.
//! A rescan ends early if all of those slots are stalled again, so a slot that keeps failing costs one page per retry.

use crate::ctx::Ctx;
use crate::ids::SlotId;
use crate::instrument::SimOnly;
use crate::map::{BTreeMap, BTreeSet};
use crate::shard_msg::OutboxPartId;
use crate::slot::{SlotLoad, limits};
use crate::store::{Family, Query, keys};
use crate::time::Instant;

/// A summary of evicted entries.
#[derive(Clone, Debug)]
struct EvictedRange {
    /// The lowest log index of an evicted entry.
    first: u64,
    /// The highest log index of an evicted entry.
    last: u64,
    /// For each target slot, the lowest log index that may have an unrecorded part. All other parts are recorded.
    targets: BTreeMap<SlotId, u64>,
}

/// One read of the table or of a range of it.
#[derive(Clone, Debug)]
struct Pass {
    /// The log index at which the next page starts.
    next: u64,
    /// The entries that a rescan reads. `None` in the first pass.
    range: Option<EvictedRange>,
    /// The id of the load in flight, if any.
    load_id: Option<u64>,
    /// The earliest time for the next load. It is in the future only after a failed load.
    retry_at: Instant,
}

/// The stored outbox entries of one slot that are not in memory.
#[derive(Clone, Debug, Default)]
pub(super) struct StoredEntries {
    pass: Option<Pass>,
    /// The entries that were evicted since the current or last pass started.
    evicted: Option<EvictedRange>,
    /// The number of entries of the last page that are still in memory. The next page is loaded only when this is 0.
    pub loaded: usize,
    /// The parts whose success was reported after their entry was evicted. Without them, a target slot that always
    /// responds that late would get the same parts after each rescan.
    pub recorded_parts: BTreeSet<OutboxPartId>,
    /// The log index of each evicted entry that no page has covered since.
    pub unread_indexes: SimOnly<BTreeSet<u64>>,
}

impl StoredEntries {
    /// Returns the state of a new leader, which knows none of the stored entries.
    pub fn unread() -> Self {
        Self { pass: Some(Pass { next: 0, range: None, load_id: None, retry_at: Instant(0) }), ..Self::default() }
    }

    /// Returns whether nothing is left to load, and no loaded entry is in memory.
    pub const fn is_finished(&self) -> bool {
        self.pass.is_none() && self.evicted.is_none() && self.loaded == 0
    }

    /// Returns whether an entry that is only on disk and below log `index` may have an unrecorded part for `target`.
    pub fn may_have_part_before(&self, index: u64, target: SlotId) -> bool {
        let includes = |range: &EvictedRange| range.targets.get(&target).is_some_and(|first| *first < index);
        self.evicted.as_ref().is_some_and(includes)
            || self.pass.as_ref().is_some_and(|pass| pass.next < index && pass.range.as_ref().is_none_or(includes))
    }

    /// Records that the entry at log `index` left memory with unrecorded parts for `targets`.
    pub fn on_evicted(&mut self, index: u64, targets: impl Iterator<Item = SlotId>) {
        let range = self.evicted.get_or_insert(EvictedRange { first: index, last: index, targets: BTreeMap::new() });
        range.first = range.first.min(index);
        range.last = range.last.max(index);
        for target in targets {
            range.targets.entry(target).and_modify(|first| *first = index.min(*first)).or_insert(index);
        }
    }

    /// Returns whether a rescan is between two pages, or before its first, and may have several entries left.
    pub fn has_long_rescan(&self) -> bool {
        let pass = self.pass.as_ref().filter(|pass| pass.load_id.is_none());
        pass.is_some_and(|pass| pass.range.as_ref().is_some_and(|range| pass.next < range.last))
    }

    /// Ends a rescan whose target slots are all stalled, because its remaining entries would only be evicted again. The
    /// next rescan reads them.
    pub fn cancel_stalled_rescan(&mut self, is_stalled: impl Fn(SlotId) -> bool) {
        let are_all_stalled = |range: &EvictedRange| range.targets.keys().all(|target| is_stalled(*target));
        let pass = self.pass.take_if(|pass| pass.load_id.is_none() && pass.range.as_ref().is_some_and(are_all_stalled));
        if let Some(Pass { next, range: Some(range), .. }) = pass {
            for index in [next.min(range.last), range.last] {
                for (target, first) in &range.targets {
                    self.on_evicted(index.max(*first), core::iter::once(*target));
                }
            }
        }
    }

    /// Starts a rescan if no pass is running and a target slot of the evicted entries is no longer stalled.
    pub fn start_rescan(&mut self, is_stalled: impl Fn(SlotId) -> bool) {
        if self.pass.is_none()
            && let Some(range) = self.evicted.take_if(|range| !range.targets.keys().all(|target| is_stalled(*target)))
        {
            self.pass = Some(Pass { next: range.first, range: Some(range), load_id: None, retry_at: Instant(0) });
        }
    }

    /// Loads the next page of the current pass under the id `load_id`, if that page is due.
    pub fn load_next_page(&mut self, ctx: &mut Ctx, slot: SlotId, load_id: u64) {
        let Some(pass) = &mut self.pass else { return };
        if self.loaded > 0 || pass.load_id.is_some() || ctx.now.mono < pass.retry_at {
            return;
        }
        pass.load_id = Some(load_id);
        let from = keys::outbox_entry(slot, pass.next);
        let to = match &pass.range {
            Some(range) => keys::outbox_entry(slot, range.last + 1),
            None => keys::table_end(slot, keys::table::OUTBOX),
        };
        let page =
            Query::page(Family::Meta, (from, to), ctx.config.page_sizes.outbox, ctx.config.page_sizes.outbox_bytes);
        ctx.load(SlotLoad::Outbox { slot, load_id }, [page]);
    }

    /// Returns `false` for a load that was started during an earlier leadership.
    pub fn is_loading(&self, load_id: u64) -> bool {
        self.pass.as_ref().is_some_and(|pass| pass.load_id == Some(load_id))
    }

    /// Schedules a retry of the page in flight.
    pub fn on_load_failed(&mut self, now: Instant) {
        if let Some(pass) = &mut self.pass {
            pass.load_id = None;
            pass.retry_at = now + limits::READ_RETRY_INTERVAL;
        }
    }

    /// Finishes the page in flight. `next` is the log index at which the next page starts, or `None` after the last.
    pub fn on_page_loaded(&mut self, next: Option<u64>) {
        if let (Some(unread), Some(pass)) = (self.unread_indexes.get_mut(), &self.pass) {
            let end = next.unwrap_or_else(|| pass.range.as_ref().map_or(u64::MAX, |range| range.last + 1));
            unread.retain(|index| !(pass.next..end).contains(index));
        }
        self.pass = self.pass.take().zip(next).map(|(pass, next)| Pass { next, load_id: None, ..pass });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the first and the last log index that the running rescan has yet to read.
    fn unread(stored: &StoredEntries) -> Option<(u64, u64)> {
        stored.pass.as_ref().and_then(|pass| Some((pass.next, pass.range.as_ref()?.last)))
    }

    #[test]
    fn rescan_ends_when_all_targets_stall_and_next_rescan_reads_the_rest() {
        let (mut stored, targets) = (StoredEntries::default(), [SlotId(1), SlotId(2)]);
        [1, 100].into_iter().for_each(|index| stored.on_evicted(index, targets.into_iter()));
        stored.start_rescan(|_| false);
        stored.on_page_loaded(Some(3));
        stored.cancel_stalled_rescan(|target| target == targets[0]);
        assert_eq!(unread(&stored), Some((3, 100)), "the other target still works");
        stored.cancel_stalled_rescan(|_| true);
        stored.start_rescan(|_| true);
        assert_eq!(unread(&stored), None);
        assert!(!stored.is_finished() && targets.iter().all(|target| stored.may_have_part_before(4, *target)));
        stored.start_rescan(|_| false);
        assert_eq!(unread(&stored), Some((3, 100)));
    }

    #[test]
    fn first_pass_continues_while_all_targets_are_stalled() {
        let mut stored = StoredEntries::unread();
        stored.cancel_stalled_rescan(|_| true);
        assert!(stored.pass.is_some());
    }
}
