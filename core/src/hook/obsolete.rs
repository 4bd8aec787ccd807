//! Removes the hook tasks of search indexes whose node has left the cluster (docs/internals/membership.md, "Hooks").
//!
//! The tasks of any other receiver wait until it is configured again. The index of a retired store never returns, and
//! the index of its successor is rebuilt from the logs.

use super::HookLoad;
use super::limits;
use super::task_updates::TaskUpdates;
use crate::ctx::Ctx;
use crate::ids::{Receiver, SlotId};
use crate::map::BTreeMap;
use crate::store::hooks::HookTask;
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::hooks::HookChange;
use crate::time::Instant;
use alloc::vec::Vec;
use bytes::Bytes;

/// Scans the slots that this shard leads for the tasks of obsolete receivers, one page at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct ObsoleteTasks {
    /// The search indexes that neither a node nor a configured feed has.
    receivers: Vec<Receiver>,
    /// The unfinished scans, each with the first key of its next page.
    scans: BTreeMap<(SlotId, Receiver), Bytes>,
    /// Whether a load is in flight.
    is_loading: bool,
    /// The scan whose page is being loaded. `None` if there is no load, or if its result is outdated.
    current: Option<(SlotId, Receiver)>,
    /// The earliest time for the next load.
    not_before: Instant,
}

impl ObsoleteTasks {
    /// Determines the obsolete receivers. If they have changed, starts over with `led_slots`.
    pub fn update(&mut self, ctx: &Ctx, led_slots: &[SlotId]) {
        let receivers = obsolete_receivers(ctx);
        if receivers != self.receivers {
            self.receivers = receivers;
            self.scans = BTreeMap::new();
            self.current = None;
            led_slots.iter().for_each(|slot| self.on_leadership_won(ctx, *slot));
        }
    }

    /// Schedules the scans of `slot`. They start after a delay, in which a stale topology is replaced.
    pub fn on_leadership_won(&mut self, ctx: &Ctx, slot: SlotId) {
        for receiver in &self.receivers {
            self.scans.insert((slot, *receiver), keys::hook::receiver_tasks(slot, *receiver).0);
        }
        self.not_before = ctx.now.mono + limits::HOOK_OBSOLETE_DELAY;
    }

    /// Ends the scans of `slot`. The next leader repeats them.
    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.scans.retain(|(other, _), _| *other != slot);
        self.current.take_if(|(other, _)| *other == slot);
    }

    /// Returns whether no scan is left.
    pub fn is_done(&self) -> bool {
        self.scans.is_empty()
    }

    /// Starts loading the next page if it is due. Returns the time at which to call this function again, or `NEVER`.
    pub fn run(&mut self, ctx: &mut Ctx, updates: &TaskUpdates) -> Instant {
        let Some(((slot, receiver), from)) = self.scans.first_key_value().filter(|_| !self.is_loading) else {
            return Instant::NEVER;
        };
        if ctx.now.mono < self.not_before {
            return self.not_before;
        }
        if updates.is_congested() {
            return ctx.now.mono + limits::HOOK_OBSOLETE_PAGE_INTERVAL;
        }
        let from = from.clone();
        let to = keys::hook::receiver_tasks(*slot, *receiver).1;
        let rows_max = ctx.config.page_sizes.hook_rows;
        let bytes_max = ctx.config.page_sizes.hook_rows_bytes;
        let query = Query::page(Family::Meta, (from, to), rows_max, bytes_max);
        ctx.load(HookLoad::ObsoleteTasks, [query]);
        self.is_loading = true;
        self.current = Some((*slot, *receiver));
        Instant::NEVER
    }

    /// Queues the removal of the tasks on a loaded page. `results` is `None` if the load failed.
    pub fn on_rows(&mut self, ctx: &Ctx, updates: &mut TaskUpdates, results: Option<Vec<QueryResult>>) {
        self.is_loading = false;
        let Some(scan @ (slot, _)) = self.current.take() else { return };
        let Ok((rows, more)) = QueryResult::page(results) else {
            self.not_before = self.not_before.max(ctx.now.mono + limits::READ_RETRY_INTERVAL);
            return;
        };
        // A command that reads an undecodable task would stop the slot.
        for (key, _) in rows.iter().filter(|(_, row)| HookTask::decode(row).is_ok()) {
            let change = HookChange::MarkDelivered { name: keys::hook::task_name(key), up_to: u64::MAX };
            updates.add(ctx, slot, change, limits::HOOK_LINGER);
        }
        match rows.last().filter(|_| more) {
            Some((last_key, _)) => self.scans.insert(scan, keys::after(last_key)),
            None => self.scans.remove(&scan),
        };
        if !rows.is_empty() {
            self.not_before = self.not_before.max(ctx.now.mono + limits::HOOK_OBSOLETE_PAGE_INTERVAL);
        }
    }
}

/// Returns the search indexes that no admitted node has, and for which no feed is configured. There are none until a
/// store was retired.
fn obsolete_receivers(ctx: &Ctx) -> Vec<Receiver> {
    let Some(topology) = ctx.config.topology.as_ref().filter(|topology| !topology.retired.is_empty()) else {
        return Vec::new();
    };
    let is_unused = |ordinal: &u8| topology.admitted_nodes().all(|record| record.ordinal != *ordinal);
    let unused = (0..limits::BOOTSTRAP_NODES_MAX as u8).filter(is_unused).map(Receiver::search);
    unused.filter(|receiver| ctx.config.hooks.feeds.iter().all(|config| config.feed.to != *receiver)).collect()
}
