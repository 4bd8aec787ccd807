//! Recovers a slot from disk at startup: its Raft hard state, its log bounds and the entries that are not applied yet.
//! The log also contains *epoch markers*, which record where each epoch (Raft term) starts.
//!
//! This module also scans a slot for *dirty channels*, which may have unfinished work after a crash. The slot's leader
//! runs this scan each time it starts serving.

use super::SlotLoad;
use super::limits;
use super::slots::{ReadRetry, Slot, SlotPhase, Slots};
use super::waiters::SlotWaiter;
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{ChannelKey, Epoch, SlotId, StoreId};
use crate::observation::Observation;
use crate::raft::Log;
use crate::raft::config::Config;
use crate::raft::group::{GroupConfig, Input, Mode, RaftGroup, StoredState};
use crate::router::Router;
use crate::store::rows::{
    AppliedIndex, CommitHint, CorruptRow, Counter, EpochMarkerRow, HardState, Replica, RowFormat, SnapshotRow,
};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

impl Slot {
    /// Loads the slot's persistent Raft state. [`Self::recover`] expects the results in the order of these queries.
    pub(super) fn start_boot(&self, ctx: &mut Ctx) {
        use keys::table::{
            APPLIED, COMMIT_HINT, ENTRY, EPOCH_MARKER, HARD_STATE, NEXT_CHANNEL_NO, SNAPSHOT, SNAPSHOT_ROW,
        };
        let get = |family, table| Query::Get { family, key: keys::singleton(self.id, table) };
        let range = |table, rows_max, reverse| Query::Range {
            family: Family::Raft,
            from: keys::singleton(self.id, table),
            to: keys::table_end(self.id, table),
            rows_max,
            // The limit is large because all epoch markers must fit in one page.
            bytes_max: limits::SLOT_STATE_BYTES_MAX,
            reverse,
        };
        ctx.load(
            SlotLoad::Boot(self.id),
            [
                get(Family::Raft, HARD_STATE),
                get(Family::Raft, COMMIT_HINT),
                get(Family::Raft, NEXT_CHANNEL_NO),
                get(Family::Meta, APPLIED),
                get(Family::Raft, SNAPSHOT),
                range(ENTRY, 1, true),
                range(EPOCH_MARKER, limits::EPOCH_MARKERS_MAX, false),
                range(SNAPSHOT_ROW, 1, false),
            ],
        );
    }

    /// Returns the slot's voters and learners. They come from the node's configuration and are not stored in the log.
    pub(super) fn membership(&self, ctx: &Ctx) -> Arc<Config> {
        let learners = ctx.config.learners(self.id);
        Arc::new(Config { learners, ..Config::with_voters(ctx.config.voters(self.id, ctx.store)) })
    }

    /// Creates the Raft group from the rows that [`Self::start_boot`] loaded. If the rows show that a snapshot restore
    /// was interrupted, schedules that restore again instead.
    fn recover(&mut self, ctx: &mut Ctx, results: Vec<QueryResult>) -> Result<(), CorruptRow> {
        let mut results = results.into_iter();
        let hard_state: HardState = decode_or_default(results.next())?;
        let hint: CommitHint = decode_or_default(results.next())?;
        let next_channel_no: Counter = decode_or_default(results.next())?;
        let applied: AppliedIndex = decode_or_default(results.next())?;
        let staged: SnapshotRow = decode_or_default(results.next())?;
        if applied.index < hint.base.index {
            // The process stopped during a snapshot restore. The log already starts at the snapshot's base (the last
            // entry that the snapshot includes), but not all of the snapshot's rows are copied to the slot's tables
            // yet.
            if staged.base != hint.base {
                return Err(CorruptRow);
            }
            self.schedule_restore(staged.base.index);
            return Ok(());
        }
        let mut next_page = || results.next().and_then(|result| result.into_page().ok()).ok_or(CorruptRow);
        let last = next_page()?.0.first().map_or(Some(0), |(k, _)| parse_key_index(k)).ok_or(CorruptRow)?;
        // All epoch markers must fit in one page. Without the newest ones, the replica would not know the epochs of the
        // entries that it acknowledged.
        let (rows, false) = next_page()? else {
            return Err(CorruptRow);
        };
        // Staged rows that cannot be read are deleted too. No restore needs them, so they must not stop the slot.
        self.has_staged_rows = !next_page().is_ok_and(|(staged_rows, _)| staged_rows.is_empty());
        let mut markers = Vec::with_capacity(rows.len());
        for (key, row) in rows {
            markers.push((Epoch(parse_key_index(&key).ok_or(CorruptRow)?), EpochMarkerRow::decode(&row)?.at));
        }
        let log = Log::recover(hint.base, markers, last);
        let hw = hint.hw.max(applied.index).min(log.end().index);
        let membership = self.membership(ctx);
        let voted_for = (hard_state.voted_for.0 > 0).then(|| {
            // A vote for a node that is no longer a voter is still binding, because a replica may vote only once per
            // epoch.
            let removed = Replica { node: hard_state.voted_for, store: StoreId(0) };
            membership.voters.iter().copied().find(|r| r.node == hard_state.voted_for).unwrap_or(removed)
        });
        let stored = StoredState {
            epoch: hard_state.epoch.max(log.end().epoch),
            voted_for,
            log,
            hw,
            // Only channels distribute messages, so a slot does not use this watermark.
            distributed: 0,
            tail: Vec::new(),
            configs: alloc::vec![(0, membership)],
            snapshot: None,
            corrupt: false,
        };
        let config = GroupConfig { seed: ctx.jitter(), ..ctx.group_config(Mode::Elected) };
        let mut group = RaftGroup::new(config, stored, ctx.now.mono);
        // The preferred leader campaigns early, so that it normally wins the first election.
        if ctx.config.preferred_leader(self.id) == Some(ctx.replica()) {
            group.schedule_campaign(ctx.now.mono + limits::PREFERRED_ELECTION_DELAY);
        }
        self.group = Some(Box::new(group));
        self.applied = applied.index;
        self.next_channel_no = next_channel_no.value.max(1);
        Ok(())
    }

    /// Loads a page of log entries, starting at index `from`.
    fn load_entries(&mut self, ctx: &mut Ctx, from: u64) {
        debug_assert_eq!(from, self.last_queued_index() + 1, "entries are queued in order");
        self.entries_from = from;
        self.truncated = false;
        ctx.load(
            SlotLoad::Entries { slot: self.id, from },
            [Query::Range {
                family: Family::Raft,
                from: keys::slot_entry(self.id, from),
                to: keys::table_end(self.id, keys::table::ENTRY),
                rows_max: ctx.config.page_sizes.slot_log,
                bytes_max: ctx.config.page_sizes.slot_bytes,
                reverse: false,
            }],
        );
    }

    /// Returns the index of the last entry that is applied or queued.
    fn last_queued_index(&self) -> u64 {
        self.queue.back().map_or(self.applied, |p| p.index)
    }

    /// Queues a loaded page of entries. Stops at the first entry that is no longer in the log, because a leader may
    /// have truncated the log during the load.
    fn queue_entries(&mut self, ctx: &mut Ctx, results: Vec<QueryResult>) -> Result<(), CorruptRow> {
        let (rows, _) = QueryResult::page(Some(results)).map_err(|_| CorruptRow)?;
        let Some(end) = self.group.as_ref().map(|g| g.log().end().index) else { return Err(CorruptRow) };
        let before = self.last_queued_index();
        for (key, row) in rows {
            let index = parse_key_index(&key).ok_or(CorruptRow)?;
            let (epoch, command) = Command::from_entry(&row)?;
            let log_epoch = self.group.as_ref().map(|g| g.log().epoch_of(index));
            if index > end || index != self.last_queued_index() + 1 || log_epoch != Some(epoch) {
                break;
            }
            self.enqueue(ctx, index, command, SlotWaiter::NoWaiter);
        }
        // If the log has more entries but this page queued none, the stored log has a gap or a wrong entry. The
        // exception is a log that was truncated during the load.
        if self.last_queued_index() > before || end <= before || self.truncated { Ok(()) } else { Err(CorruptRow) }
    }

    /// Loads a page of the slot's dirty channels, which may have messages that were not pushed to their recipients yet.
    pub(super) fn start_dirty_scan(&self, ctx: &mut Ctx, after: Option<Bytes>) {
        let page = dirty_page_query(ctx, self.id, after.as_ref());
        ctx.load(SlotLoad::Dirty { slot: self.id, after }, [page]);
    }
}

/// Returns the query for one page of a slot's dirty channel rows. `after` is the last key of the previous page, or
/// `None` for the first page.
#[must_use]
pub fn dirty_page_query(ctx: &Ctx, slot: SlotId, after: Option<&Bytes>) -> Query {
    Query::Range {
        family: Family::Raft,
        from: after.map_or_else(|| keys::singleton(slot, keys::table::DIRTY), keys::after),
        to: keys::table_end(slot, keys::table::DIRTY),
        rows_max: ctx.config.page_sizes.dirty,
        bytes_max: ctx.config.page_sizes.slot_bytes,
        reverse: false,
    }
}

impl Slots {
    /// Moves a fully loaded slot to [`SlotPhase::Running`]. A sole voter campaigns immediately.
    fn start_running(&mut self, ctx: &mut Router, id: u16) {
        // A slot that stopped during a snapshot restore must stay stopped. Its Raft group has received no inputs since
        // the stop, so the group's state is outdated.
        if let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.phase != SlotPhase::Stopped) {
            slot.phase = SlotPhase::Running;
            slot.apply(ctx, &mut self.outcomes);
            if slot.deadline() <= ctx.now.mono {
                self.step(ctx, id, Input::Tick);
            } else {
                slot.arm(ctx);
            }
        }
    }

    /// Stops a slot whose stored state is corrupt.
    pub(super) fn fail_boot(&mut self, ctx: &mut Router, id: u16) {
        if let Some(slot) = self.slots.get_mut(&id) {
            slot.phase = SlotPhase::Stopped;
        }
        self.after_step(ctx, id);
        ctx.observe(Observation::SlotStopped {
            slot: SlotId(id),
            reason: "its stored state is corrupt; restore it from a replica or a backup",
        });
    }

    /// Recovers slot `id` from its loaded Raft state. A transient read error is retried, and corruption stops the slot.
    pub fn on_boot_rows(&mut self, ctx: &mut Router, id: u16, results: Option<Vec<QueryResult>>) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        let Some(results) = unless_transient_error(results) else { return slot.schedule_retry(ctx, ReadRetry::Boot) };
        if slot.recover(ctx, results).is_err() {
            return self.fail_boot(ctx, id);
        }
        if slot.restoring.is_some() {
            return slot.try_start_restore(ctx);
        }
        self.continue_loading(ctx, id);
    }

    /// Loads the next page of unapplied entries, or starts running the slot if all of them are queued.
    pub(super) fn continue_loading(&mut self, ctx: &mut Router, id: u16) {
        let Some(slot) = self.slots.get_mut(&id) else { return };
        let next = slot.last_queued_index() + 1;
        if next <= slot.group.as_ref().map_or(0, |g| g.log().end().index) {
            slot.load_entries(ctx, next);
        } else {
            self.start_running(ctx, id);
        }
    }

    /// Handles a loaded page of log entries that starts at index `from`. Ignores the result of an outdated load.
    pub fn on_entries(&mut self, ctx: &mut Router, id: u16, from: u64, results: Option<Vec<QueryResult>>) {
        let Some(slot) = self.slots.get_mut(&id) else {
            return;
        };
        if slot.phase != SlotPhase::Loading || slot.restoring.is_some() || from != slot.entries_from {
            return;
        }
        let Some(results) = unless_transient_error(results) else {
            return slot.schedule_retry(ctx, ReadRetry::Entries);
        };
        match slot.queue_entries(ctx, results) {
            Ok(()) => self.continue_loading(ctx, id),
            Err(CorruptRow) => self.fail_boot(ctx, id),
        }
    }

    /// Handles a loaded page of dirty channel rows and returns their channels, which the caller must load into memory.
    /// Also loads the next page, if there is one.
    pub fn on_dirty_page(
        &mut self,
        ctx: &mut Router,
        id: u16,
        after: Option<Bytes>,
        results: Option<Vec<QueryResult>>,
    ) -> Vec<ChannelKey> {
        let Some(results) = unless_transient_error(results) else {
            if let Some(slot) = self.slots.get_mut(&id) {
                slot.schedule_retry(ctx, ReadRetry::Dirty(after));
            }
            return Vec::new();
        };
        let Ok((rows, more)) = QueryResult::page(Some(results)) else {
            // Without this table, the leader cannot find the channels whose messages were not pushed yet. Stop the slot
            // instead of silently leaving those messages undelivered.
            if let Some(slot) = self.slots.get_mut(&id) {
                slot.phase = SlotPhase::Stopped;
            }
            ctx.observe(Observation::SlotStopped {
                slot: SlotId(id),
                reason: "its table of dirty channels is corrupt; restore it from a replica or a backup",
            });
            self.after_step(ctx, id);
            return Vec::new();
        };
        if more && let (Some(slot), Some((last, _))) = (self.slots.get_mut(&id), rows.last()) {
            slot.start_dirty_scan(ctx, Some(last.clone()));
        }
        rows.iter().filter_map(|(key, _)| keys::parse_channel(key)).collect()
    }
}

/// Returns the results of a load, or `None` if the load failed with an error that a retry may fix. A retry cannot fix
/// corruption, so results that report corruption are returned to the caller.
pub(super) fn unless_transient_error(results: Option<Vec<QueryResult>>) -> Option<Vec<QueryResult>> {
    results.filter(|f| !f.iter().any(|f| matches!(f, QueryResult::Unreadable(fault) if *fault != StoreFault::Corrupt)))
}

fn decode_or_default<T: RowFormat + Default>(result: Option<QueryResult>) -> Result<T, CorruptRow> {
    QueryResult::decode_row(result).map(Option::unwrap_or_default)
}

/// Parses the number in a slot's log key: the index of an entry, or the epoch of an epoch marker. The number follows
/// the 2-byte slot id and the 1-byte table id.
pub(super) fn parse_key_index(key: &Bytes) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(3..11)?.try_into().ok()?))
}
