//! Reads a feed's rows of one table, page by page, in those slots of which memory may not know them all. Slots take turns.

use crate::ctx::{Ctx, LoadWaiter};
use crate::ids::{Feed, SlotId};
use crate::limits;
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::store::{Family, Found, Query, keys};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

#[derive(Clone, Debug)]
struct Pass {
    slot: SlotId,
    /// Where it goes on; `None`: at the beginning.
    from: Option<Bytes>,
    /// Another one follows, for a row that this one may have gone by.
    again: bool,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct Scan {
    waiting: VecDeque<Pass>,
    loading: bool,
    /// Whose page is being read, unless the slot was lost meanwhile.
    current: Option<Pass>,
    /// Rows that changed since that page was asked for: it has them as they were.
    changed: BTreeSet<Bytes>,
    not_before: Instant,
}

impl Scan {
    /// The slot has a row that memory has not.
    pub fn want(&mut self, slot: SlotId) {
        if let Some(pass) = self.current.as_mut().filter(|pass| pass.slot == slot) {
            pass.again = true;
        } else if let Some(pass) = self.waiting.iter_mut().find(|pass| pass.slot == slot) {
            pass.again |= pass.from.is_some();
        } else {
            self.waiting.push_back(Pass { slot, from: None, again: false });
        }
    }

    pub fn on_lost(&mut self, slot: SlotId) {
        self.waiting.retain(|pass| pass.slot != slot);
        self.current.take_if(|pass| pass.slot == slot);
    }

    pub fn on_changed(&mut self, key: &Bytes) {
        if self.loading {
            self.changed.insert(key.clone());
        }
    }

    pub fn is_done(&self) -> bool {
        self.waiting.is_empty() && !self.loading
    }

    /// Asks for the next page, or says when it may.
    pub fn step(&mut self, ctx: &mut Ctx, feed: Feed, table: u8) -> Instant {
        let Some(pass) = self.waiting.front().filter(|_| !self.loading) else { return Instant::NEVER };
        if ctx.now.mono < self.not_before {
            return self.not_before;
        }
        let (first, to) = keys::hook::range(pass.slot, table, feed);
        let from = pass.from.clone().unwrap_or(first);
        let (rows_max, bytes_max) = (ctx.config.pages.hook_rows, limits::HOOK_ROWS_BYTES as u32);
        let page = Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false };
        ctx.load(LoadWaiter::Feed(feed, table), [page]);
        (self.loading, self.current) = (true, self.waiting.pop_front());
        Instant::NEVER
    }

    /// The rows of the page that are still as it has them.
    pub fn on_page(&mut self, ctx: &Ctx, found: Option<Vec<Found>>) -> Option<(SlotId, Vec<(Bytes, Bytes)>)> {
        self.loading = false;
        let changed = core::mem::take(&mut self.changed);
        let pass = self.current.take()?;
        let slot = pass.slot;
        let Ok((mut rows, more)) = Found::page(found) else {
            self.not_before = ctx.now.mono + limits::READ_RETRY;
            self.waiting.push_back(pass);
            return None;
        };
        let more = ctx.plant(Mutant::DebtPageForgotten, more, false);
        if let Some((last, _)) = rows.last() {
            // Most of them may be in memory already, and reading them again and again would keep the shard busy.
            self.not_before = ctx.now.mono + limits::HOOK_LINGER;
            if more {
                self.waiting.push_back(Pass { from: Some(keys::after(last)), ..pass });
            }
        }
        if pass.again {
            self.want(slot);
        }
        rows.retain(|(key, _)| !changed.contains(key));
        Some((slot, rows))
    }
}
