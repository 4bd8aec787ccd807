//! Remembers each slot's latest *arrivals*: the users who got their first connection, by a login or a presence resync.

use super::Users;
use crate::ctx::Ctx;
use crate::ids::SlotId;
use alloc::collections::VecDeque;
use wukong_proto::Text;

/// The arrivals of one slot. They outlast leader changes, so that a count is never used twice.
#[derive(Clone, Debug, Default)]
pub(super) struct Arrivals {
    /// The number of arrivals since the shard started.
    count: u64,
    /// Indexes in `Users::slab`, oldest first. A user keeps the index while online.
    latest: VecDeque<u32>,
}

impl Arrivals {
    pub fn record(&mut self, ctx: &Ctx, index: u32) {
        if self.latest.len() >= ctx.config.page_sizes.members as usize {
            self.latest.pop_front();
        }
        self.latest.push_back(index);
        self.count += 1;
    }
}

impl Users {
    /// Returns the number of arrivals in `slot` since the shard started.
    #[must_use]
    pub fn arrival_count(&self, slot: SlotId) -> u64 {
        self.arrivals.get(usize::from(slot.0)).map_or(0, |arrivals| arrivals.count)
    }

    /// Returns a superset of the users who arrived in `slot` after the first `count` arrivals and are still online.
    /// Returns `None` if some of those arrivals are no longer known.
    pub fn arrivals_since(&self, slot: SlotId, count: u64) -> Option<impl Iterator<Item = &Text>> {
        let arrivals = self.arrivals.get(usize::from(slot.0))?;
        let new_count = arrivals.count.checked_sub(count)? as usize;
        let first = arrivals.latest.len().checked_sub(new_count)?;
        Some(arrivals.latest.range(first..).filter_map(|index| self.slab.get(*index as usize)).map(|user| &user.uid))
    }
}
