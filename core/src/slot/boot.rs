//! Recovers a slot from disk at startup: its Raft hard state, its configurations, its log bounds and the entries that
//! are not applied yet. The log also contains *epoch markers*, which record where each epoch (Raft term) starts.
//!
//! This module also scans a slot for *dirty channels*, which may have unfinished work after a crash. The slot's leader
//! runs this scan each time it starts serving.

use super::SlotLoad;
use super::limits;
use super::members::{config_progress, history_from_rows};
use super::slots::{ReadRetry, Slot, SlotPhase, Slots};
use super::waiters::SlotWaiter;
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::{ChannelKey, Epoch, NodeId, Position, SlotId};
use crate::observation::Observation;
use crate::raft::Log;
use crate::raft::group::{GroupConfig, Input, Mode, RaftGroup, StoredState};
use crate::router::Router;
use crate::store::replica::{ReplicaRow, ReplicaState, StoredReplica};
use crate::store::rows::{
    AppliedIndex, CommitHint, CorruptRow, Counter, EpochMarkerRow, HardState, RowFormat, SnapshotRow,
};
use crate::store::topology::SlotTarget;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use alloc::boxed::Box;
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
        let (from, to) = StoredReplica::key_range(self.id);
        // The limit includes the replica row.
        let rows_max = limits::SLOT_CONFIGS_MAX + 1;
        let bytes_max = limits::SLOT_STATE_BYTES_MAX;
        ctx.load(
            SlotLoad::Boot(self.id),
            [
                Query::page(Family::Raft, (from, to), rows_max, bytes_max),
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

    /// Creates the Raft group from the rows that [`Self::start_boot`] loaded. Creates none if the rows show that there
    /// is no replica, or that a snapshot restore was interrupted. Such a restore is scheduled again.
    fn recover(&mut self, ctx: &mut Ctx, results: Vec<QueryResult>) -> Result<(), CorruptRow> {
        let mut results = results.into_iter();
        let initial = initial_target(ctx, self.id);
        let StoredReplica { row, configs } =
            StoredReplica::from_rows(all_rows(results.next())?, ctx.replica(), &initial)?;
        if row.state == ReplicaState::Absent {
            self.row = Some(row);
            self.phase = SlotPhase::Absent;
            return Ok(());
        }
        let hard_state: HardState = decode_or_default(results.next())?;
        let last_epoch = row.last_epoch.max(hard_state.epoch);
        self.row = Some(ReplicaRow { last_epoch, ..row });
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
        let log = recover_log(hint.base, results.next(), results.next())?;
        // Staged rows that cannot be read are deleted too. No restore needs them, so they must not stop the slot.
        self.has_staged_rows = !all_rows(results.next()).is_ok_and(|staged_rows| staged_rows.is_empty());
        let hw = hint.hw.max(applied.index).min(log.end().index);
        self.configs = history_from_rows(configs);
        self.configs.commit_to(hint.base.index);
        let mut configs = self.configs.clone();
        configs.commit_to(hw);
        let stored = StoredState {
            epoch: last_epoch.max(log.end().epoch),
            voted_for: (hard_state.voted_for.node != NodeId(0)).then_some(hard_state.voted_for),
            log,
            hw,
            // Only channels distribute messages, so a slot does not use this watermark.
            distributed: 0,
            tail: Vec::new(),
            configs: configs.all().to_vec(),
            snapshot: None,
            corrupt: row.state == ReplicaState::New,
        };
        self.create_group(ctx, stored);
        self.applied = applied.index;
        self.next_channel_no = self.next_channel_no.max(next_channel_no.value);
        // The reservation of a deleted replica was deleted with it.
        self.reserved_channel_no = 0;
        Ok(())
    }

    fn create_group(&mut self, ctx: &mut Ctx, stored: StoredState) {
        let config = GroupConfig { seed: ctx.jitter(), ..ctx.group_config(Mode::Elected) };
        let is_new = stored.corrupt;
        let mut group = RaftGroup::new(config, stored, ctx.now.mono);
        if is_new {
            // The numbers of the fetches must continue above those of a replica that this process has deleted. A
            // replica sends less than one fetch per microsecond.
            group.set_fetch_seq(ctx.now.mono.0 / 1_000);
        } else if ctx.config.preferred_leader(self.id) == Some(ctx.replica()) {
            // The preferred leader campaigns early, so that it normally wins the first election.
            group.schedule_campaign(ctx.now.mono + limits::PREFERRED_ELECTION_DELAY);
        }
        self.reported_config = config_progress(&group);
        self.group = Some(Box::new(group));
    }

    /// Loads a page of log entries, starting at index `from`.
    fn load_entries(&mut self, ctx: &mut Ctx, from: u64) {
        debug_assert_eq!(from, self.last_queued_index() + 1, "entries are queued in order");
        self.entries_from = from;
        self.truncated = false;
        let range = (keys::slot_entry(self.id, from), keys::table_end(self.id, keys::table::ENTRY));
        let page = Query::page(Family::Raft, range, ctx.config.page_sizes.slot_log, ctx.config.page_sizes.slot_bytes);
        ctx.load(SlotLoad::Entries { slot: self.id, from }, [page]);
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
    let range = keys::table_after(slot, keys::table::DIRTY, after);
    Query::page(Family::Raft, range, ctx.config.page_sizes.dirty, ctx.config.page_sizes.slot_bytes)
}

impl Slots {
    /// Moves a fully loaded slot to [`SlotPhase::Running`]. A sole voter campaigns once its store is verified.
    fn start_running(&mut self, ctx: &mut Router, id: u16) {
        // A slot that stopped during a snapshot restore must stay stopped. Its Raft group has received no inputs since
        // the stop, so the group's state is outdated.
        if let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.phase != SlotPhase::Stopped) {
            slot.phase = SlotPhase::Running;
            slot.apply(ctx, &mut self.outcomes);
            // If the store has passed its check during the load, only a step lets the only voter campaign.
            if slot.is_only_voter(ctx) || slot.deadline() <= ctx.now.mono {
                self.step(ctx, id, Input::Tick);
            } else {
                slot.arm(ctx);
            }
        }
    }

    /// Stops a slot whose stored state is corrupt.
    pub(super) fn fail_boot(&mut self, ctx: &mut Router, id: u16) {
        ctx.report_corruption();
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
        let Some(slot) = self.slots.get_mut(&id).filter(|slot| slot.has_replica()) else { return };
        let Some(results) = unless_transient_error(results) else { return slot.schedule_retry(ctx, ReadRetry::Boot) };
        if slot.recover(ctx, results).is_err() {
            self.fail_boot(ctx, id);
        } else if slot.group.is_some() {
            self.continue_loading(ctx, id);
        }
        self.after_step(ctx, id);
        self.follow_topology(ctx, SlotId(id));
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
        if !self.hosts(SlotId(id)) {
            return Vec::new();
        }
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
pub(crate) fn unless_transient_error(results: Option<Vec<QueryResult>>) -> Option<Vec<QueryResult>> {
    results.filter(|f| !f.iter().any(|f| matches!(f, QueryResult::Unreadable(fault) if *fault != StoreFault::Corrupt)))
}

/// Returns the members of `slot` at index 0 of its log.
fn initial_target(ctx: &Ctx, slot: SlotId) -> SlotTarget {
    let standalone = || SlotTarget { voters: alloc::vec![ctx.replica()], ..SlotTarget::default() };
    ctx.config.topology.as_ref().map_or_else(standalone, |topology| topology.initial_target(slot))
}

/// Builds the metadata of a log from its base, the page with its last entry, and the page of its epoch markers.
fn recover_log(base: Position, last: Option<QueryResult>, markers: Option<QueryResult>) -> Result<Log, CorruptRow> {
    let (last, _) = last.and_then(|page| page.into_page().ok()).ok_or(CorruptRow)?;
    let last = last.first().map_or(Some(0), |(key, _)| parse_key_index(key)).ok_or(CorruptRow)?;
    let mut epochs = Vec::new();
    for (key, row) in all_rows(markers)? {
        epochs.push((Epoch(parse_key_index(&key).ok_or(CorruptRow)?), EpochMarkerRow::decode(&row)?.at));
    }
    Ok(Log::recover(base, epochs, last))
}

/// Returns the rows of a range that must fit in one page. Without its newest epoch markers or configurations, a replica
/// would not know what it has acknowledged.
fn all_rows(result: Option<QueryResult>) -> Result<Vec<(Bytes, Bytes)>, CorruptRow> {
    let page = result.and_then(|result| result.into_page().ok());
    page.filter(|(_, more)| !more).map(|(rows, _)| rows).ok_or(CorruptRow)
}

fn decode_or_default<T: RowFormat + Default>(result: Option<QueryResult>) -> Result<T, CorruptRow> {
    QueryResult::decode_row(result).map(Option::unwrap_or_default)
}

/// Parses the number in a slot's log key: the index of an entry, or the epoch of an epoch marker. The number follows
/// the 2-byte slot id and the 1-byte table id.
pub(super) fn parse_key_index(key: &Bytes) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(3..11)?.try_into().ok()?))
}
