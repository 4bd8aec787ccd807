//! The slot replicas of one shard. Each slot is a Raft group whose log is applied to tables in the `meta` column
//! family.
//!
//! This file handles proposals, row reads and applying committed entries. `group.rs` drives the Raft group itself.
//!
//! Each log entry holds one *command*, which declares the rows that it reads. When the entry is appended, those rows
//! are loaded into the slot's row cache, the [`Overlay`], and pinned there. Applying the entry therefore needs no disk
//! read.
//!
//! Besides the slots that users and channels hash to, a shard may host the *cluster slot*, which stores the cluster's
//! identity and settings.

use super::batch::CommandBatch;
use super::confirm::Confirmations;
use super::edit_bytes::EditBytes;
use super::group::Proposals;
use super::install::SnapshotRestore;
use super::lifecycle::DeletionStage;
use super::limits;
use super::members::ConfigProgress;
use super::overlay::Overlay;
use super::safety::SlotMonitor;
use super::shared_rounds::SharedRounds;
use super::snapshot::{OutgoingSnapshot, SnapshotTask};
use super::{SlotLoad, SlotPersist, SlotTimer, SlotWaiter};
use crate::ctx::{Ctx, TimerState};
use crate::error::StoreFault;
use crate::ids::{Epoch, PeerProcess, SlotId};
use crate::instrument::{SimOnly, Site};
use crate::map::BTreeMap;
use crate::observation::Observation;
use crate::output::PersistClass;
use crate::raft::config::{ConfigHistory, Replica};
use crate::raft::group::{Input, RaftGroup};
use crate::raft::journal::WriteToken;
use crate::raft::message::Envelope;
use crate::router::Router;
use crate::store::replica::ReplicaRow;
use crate::store::rows::{self, Counter, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use crate::tables::command::{ApplyResult, Outcome};
use crate::tables::users::UserCommand;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use smallvec::SmallVec;

/// A log entry that is appended but not applied yet.
#[derive(Clone, Debug)]
pub(super) struct QueuedEntry {
    pub index: u64,
    command: Command,
    /// The keys of the rows that the command reads. They stay pinned in the overlay while the entry is queued.
    pub keys: Vec<Bytes>,
    /// The number of the local proposal that created the entry. Meaningful only if the entry has a waiter.
    pub proposal: u64,
    pub waiter: SlotWaiter,
}

/// The lifecycle phase of a slot replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SlotPhase {
    /// The replica is loading its state and log from disk, or restoring a snapshot.
    Loading,
    /// The replica participates in Raft but does not serve requests.
    Running,
    /// The replica is the leader and has applied all entries of earlier epochs.
    Serving,
    /// The replica found a corrupt row or an unknown command and has stopped permanently. Other slots are not affected.
    Stopped,
    /// The replica accepts no more work, and is being deleted.
    Deleting(DeletionStage),
    /// This node has no replica of the slot.
    Absent,
}

/// This node's replica of one slot. The value exists even while the node has no replica.
#[derive(Clone, Debug)]
pub(super) struct Slot {
    pub id: SlotId,
    /// Whether users and channels hash to this slot. It is `false` only for the cluster slot. [`Slots::leads`] is never
    /// `true` for the cluster slot, so user and channel code cannot use that slot, even if a shard message names its
    /// id.
    has_keys: bool,
    /// The last leader epoch in which a snapshot has met a corrupt row, with the time of its first failure.
    pub(super) corrupt_snapshot: Option<(Epoch, Instant)>,
    pub phase: SlotPhase,
    /// The time at which the slot last started serving.
    pub serving_since: Instant,
    /// Whether the shard's other components were notified, through [`Slots::leadership_won`], that the slot is serving.
    pub announced: bool,
    /// Whether the slot's leadership is being transferred and the slot therefore rejects SENDs. Each rejected SEND
    /// returns to the shard that holds the sender's connection.
    pub redirects_sends: bool,
    /// Whether the process is shutting down, in which case the replica does not campaign.
    pub shutting_down: bool,
    /// Whether the replica does not campaign because the node is impaired.
    pub yielding: bool,
    /// The state of the replica, which may not be durable yet. `None` until it is loaded, and if it or the replica's
    /// epoch is corrupt. The replica cannot be deleted without them.
    pub row: Option<ReplicaRow>,
    /// Whether a new replica has caught up, and the row that records this is not durable yet.
    pub is_activating: bool,
    /// The Raft group. `None` until its stored state is loaded, and while there is no replica.
    pub group: Option<Box<RaftGroup>>,
    /// The configurations of the log, from that of its base onward. Meaningful only while there is a `group`.
    pub configs: ConfigHistory,
    /// The state of the active configuration when it was last checked for [`Slots::config_changed`].
    pub reported_config: ConfigProgress,
    /// Whether shard startup no longer waits for this slot, because a leader is known, the slot has stopped or this
    /// node has no vote in it.
    pub boot_done: bool,
    /// The index of the last applied entry.
    pub applied: u64,
    /// The next channel number to allocate. A channel number identifies a channel's log in the keys of this replica.
    /// A new replica continues the numbers of a deleted one, because the deduplication cache may still contain those.
    pub next_channel_no: u64,
    /// The stored counter reserves the channel numbers below this one. 0 until the replica reserves a block.
    pub(super) reserved_channel_no: u64,
    pub(super) overlay: Overlay,
    /// The entries that wait to be applied, in index order.
    pub(super) queue: VecDeque<QueuedEntry>,
    /// The commands being proposed. They move to `queue` when the Raft group appends their entries.
    pub(super) proposing: Proposals,
    /// The number of the latest proposal. Proposals are numbered from 1.
    pub(super) last_proposal: u64,
    pub(super) confirmations: Confirmations,
    /// The writes of applied rows that are not durable yet, oldest first. Each item is the applied index after the
    /// write, and the keys that were written.
    persists_in_flight: VecDeque<(u64, Vec<Bytes>)>,
    /// The applied index after the last completed write of applied rows, or 0 before the first such write.
    pub(super) persisted_applied: u64,
    edit_bytes: EditBytes,
    /// The keys of each row load in flight, by load number.
    loads: BTreeMap<u64, Vec<Bytes>>,
    next_load: u64,
    /// Failed loads, which are retried at `retry_at`.
    pub(super) read_retries: Vec<ReadRetry>,
    retry_at: Instant,
    timer: TimerState,
    /// Snapshot work that the Raft group requested. It runs after the current step.
    pub(super) snapshot_tasks: VecDeque<SnapshotTask>,
    /// The snapshot that is being sent to a follower, if any.
    pub(super) outgoing_snapshot: Option<OutgoingSnapshot>,
    /// The followers for which a snapshot was started, each with the index of the snapshot's last entry. A follower is
    /// removed when its durable log reaches that index.
    pub(super) snapshot_followers: Vec<(Replica, u64)>,
    /// Whether the staging table may contain rows of a received snapshot.
    pub(super) has_staged_rows: bool,
    /// The restore of a received snapshot, if one is in progress.
    pub(super) restoring: Option<SnapshotRestore>,
    /// The first index of the page of entries that is being loaded.
    pub entries_from: u64,
    /// Whether the log was truncated since the load at `entries_from` started.
    pub truncated: bool,
    pub(super) monitor: SimOnly<SlotMonitor>,
}

/// A failed load to retry.
#[derive(Clone, Debug)]
pub(super) enum ReadRetry {
    /// The persistent Raft state.
    Boot,
    /// The next page of unapplied entries.
    Entries,
    /// The page of dirty channels (channels that may have unfinished work) after this key, or the first page if `None`.
    Dirty(Option<Bytes>),
    /// Rows that queued commands read.
    Rows(Vec<Bytes>),
    /// The next page of staged snapshot rows.
    StagedRows,
}

/// The slot replicas that one shard hosts.
///
/// The public fields are output queues. The shard drains them and passes the items to its other components.
#[derive(Clone, Debug)]
pub struct Slots {
    pub(super) slots: BTreeMap<u16, Slot>,
    /// The commands to propose at the end of the turn.
    pub(super) batches: BTreeMap<SlotId, CommandBatch>,
    /// The outcomes of commands and confirmations since the last drain, each with its waiter.
    pub outcomes: VecDeque<(SlotWaiter, Outcome)>,
    /// The slots whose leadership this shard lost since the last drain.
    pub leadership_lost: Vec<SlotId>,
    /// The slots that this shard started serving as leader since the last drain.
    pub leadership_won: Vec<SlotId>,
    /// The slots whose rows were replaced by a snapshot since the last drain.
    pub restored: Vec<SlotId>,
    /// The followers that finished restoring a snapshot of a slot that this shard leads. A follower does not replicate
    /// the slot's channels during a restore, so those channels may have to catch up.
    pub restored_followers: Vec<(SlotId, Replica)>,
    /// The slots whose active configuration changed or became committed since the last drain, without duplicates.
    pub config_changed: Vec<SlotId>,
    /// The slots whose replica stopped accepting work since the last drain, because it is being deleted.
    pub closed: Vec<SlotId>,
    /// The slots for which [`Self::is_deleted`] became `true` since the last drain.
    pub deleted: Vec<SlotId>,
    /// The slots in [`DeletionStage::Draining`].
    pub(super) draining: Vec<SlotId>,
    /// The number of slots that shard startup still waits for.
    pub(super) booting_count: usize,
    /// Whether any slot needs to start a round of leadership confirmation.
    pub(super) confirm_round_due: bool,
    pub(super) shared_rounds: SharedRounds,
    /// Whether this node is the only voter of its slots.
    is_sole_voter: bool,
}

impl Slots {
    /// Creates all slots that this shard owns, and starts to load their state from disk.
    pub fn boot(ctx: &mut Ctx) -> Self {
        let mut slots = BTreeMap::new();
        for id in (0..ctx.config.slots).map(SlotId).chain(ctx.config.cluster_slot()) {
            if ctx.config.owns(id) {
                let slot = Slot::new(ctx, id);
                slot.start_boot(ctx);
                slots.insert(id.0, slot);
            }
        }
        let booting_count = slots.values().filter(|slot| !slot.boot_done).count();
        Self {
            slots,
            batches: BTreeMap::new(),
            outcomes: VecDeque::new(),
            leadership_lost: Vec::new(),
            leadership_won: Vec::new(),
            restored: Vec::new(),
            restored_followers: Vec::new(),
            config_changed: Vec::new(),
            closed: Vec::new(),
            deleted: Vec::new(),
            draining: Vec::new(),
            booting_count,
            confirm_round_due: false,
            shared_rounds: SharedRounds::default(),
            is_sole_voter: ctx.config.is_standalone(),
        }
    }

    /// Returns `true` once every slot in which this node votes has found a leader or has stopped. The cluster slot
    /// does not count.
    #[must_use]
    pub const fn is_ready(&self) -> bool {
        self.booting_count == 0
    }

    /// Returns labeled counts of the work in flight, summed over all slots. All counts are 0 when the shard is idle.
    pub fn in_flight(&self) -> [(&'static str, usize); 6] {
        let sum = |f: fn(&Slot) -> usize| self.slots.values().map(f).sum::<usize>();
        [
            ("unapplied slot entries", sum(|s| s.queue.len())),
            ("slot replicas being deleted", sum(|s| usize::from(matches!(s.phase, SlotPhase::Deleting(_))))),
            ("slot reads", sum(|s| s.loads.len() + s.read_retries.len())),
            ("reads waiting for a heartbeat", sum(|s| s.confirmations.len())),
            ("pinned or dirty overlay rows", sum(|s| s.overlay.busy_rows())),
            ("uncommitted slot bytes", sum(|s| s.group.as_ref().map_or(0, |g| g.uncommitted_bytes()))),
        ]
    }

    fn slot(&mut self, id: SlotId) -> &mut Slot {
        self.slots.get_mut(&id.0).expect("the slot must be owned by this shard")
    }

    /// Returns `true` if this shard leads the slot and is ready to serve commands and reads. Always `false` for the
    /// cluster slot.
    #[must_use]
    pub fn leads(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|s| s.phase == SlotPhase::Serving && s.has_keys)
    }

    /// Returns the time at which a snapshot of this leader first met a corrupt row, or `None` if none has.
    #[must_use]
    pub fn corrupt_snapshot_at(&self, id: SlotId) -> Option<Instant> {
        let (epoch, at) = self.slots.get(&id.0)?.corrupt_snapshot?;
        (self.serving_epoch(id) == Some(epoch)).then_some(at)
    }

    /// Returns the slot's current epoch if [`Self::leads`] is `true`, and `None` otherwise.
    #[must_use]
    pub fn leader_epoch(&self, id: SlotId) -> Option<Epoch> {
        self.slots.get(&id.0).filter(|s| s.phase == SlotPhase::Serving && s.has_keys)?.group.as_ref().map(|g| g.epoch())
    }

    /// Returns `true` if this node alone is a quorum, so that no other replica can be elected.
    #[must_use]
    pub const fn is_sole_voter(&self) -> bool {
        self.is_sole_voter
    }

    /// Returns the epoch in which the slot's requests and pushes are routed to this shard, or `None` if they are not.
    ///
    /// This is [`Self::leader_epoch`], except that a sole voter keeps a slot that has stopped, because no other replica
    /// can take over. Requests for that slot then fail at once, and pushes to its users do not hold up their channels.
    #[must_use]
    pub fn authority_epoch(&self, id: SlotId) -> Option<Epoch> {
        let slot = self.slots.get(&id.0).filter(|s| s.has_keys)?;
        let is_authority = slot.phase == SlotPhase::Serving || self.is_sole_voter && slot.phase == SlotPhase::Stopped;
        is_authority.then(|| slot.group.as_ref().map_or(Epoch(0), |g| g.epoch()))
    }

    /// Returns the slot's leader as known to the local replica, or `None` if it is unknown.
    #[must_use]
    pub fn leader(&self, id: SlotId) -> Option<Replica> {
        self.slots.get(&id.0)?.group.as_ref()?.leader()
    }

    /// Returns the slot's Raft group, from which its channels inherit their epoch, leader and members. Returns `None`
    /// until the group is loaded.
    #[must_use]
    pub fn group(&self, id: SlotId) -> Option<&RaftGroup> {
        self.slots.get(&id.0)?.group.as_deref()
    }

    /// Returns the only epoch in which this node takes part in the slot's channels, or `None` if it takes no part.
    #[must_use]
    pub fn channel_epoch(&self, id: SlotId) -> Option<Epoch> {
        self.group(id)?.channel_epoch()
    }

    /// Returns `true` if this shard leads the slot and has received nothing from `member` for
    /// `limits::UNRESPONSIVE_TIMEOUT`. This detects a process that is stalled but still connected.
    #[must_use]
    pub fn is_unresponsive(&self, ctx: &Ctx, id: SlotId, member: Replica) -> bool {
        let Some(slot) = self.slots.get(&id.0).filter(|s| s.phase == SlotPhase::Serving && member != ctx.replica())
        else {
            return false;
        };
        let last_seen = slot.group.as_ref().and_then(|g| g.peer_last_seen(member));
        ctx.now.mono.since(last_seen.unwrap_or(slot.serving_since).max(slot.serving_since))
            >= limits::UNRESPONSIVE_TIMEOUT
    }

    /// Returns `true` if this shard has a replica of the slot that is not being deleted. At startup, the result is
    /// `true` for each slot that the shard owns, until the slot's state is loaded.
    #[must_use]
    pub fn hosts(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(Slot::has_replica)
    }

    /// Returns `true` if this shard hosts the slot and the slot has stopped permanently.
    #[must_use]
    pub fn has_stopped(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|s| s.phase == SlotPhase::Stopped)
    }

    /// Returns `true` if this shard hosts the slot and is not loading or restoring its state.
    #[must_use]
    pub fn is_loaded(&self, id: SlotId) -> bool {
        self.slots.get(&id.0).is_some_and(|s| s.has_replica() && s.phase != SlotPhase::Loading)
    }

    /// Proposes a command. `waiter` receives the outcome in [`Self::outcomes`], normally after the command is committed
    /// and applied.
    ///
    /// Returns `false` if the slot is not serving, the command is above the active feature level, or the Raft group
    /// rejects the proposal. `waiter` is then not notified.
    pub fn propose(&mut self, ctx: &mut Router, id: SlotId, command: Command, waiter: SlotWaiter) -> bool {
        self.propose_all(ctx, id, Proposals::from([(command, waiter)])).is_empty()
    }

    /// Returns the applied value of a `meta` row from the overlay. `None` means that it is not cached, and `Some(None)`
    /// that the row does not exist.
    #[must_use]
    pub fn cached_row(&self, id: SlotId, key: &Bytes) -> Option<Option<Bytes>> {
        self.slots.get(&id.0)?.overlay.peek(key)
    }

    /// Pins a `meta` row in the overlay until [`Self::finish_read`]. Returns `true` if the caller must load the row.
    ///
    /// # Panics
    ///
    /// Panics if this shard does not own the slot.
    pub fn start_read(&mut self, id: SlotId, key: &Bytes) -> bool {
        self.slot(id).overlay.pin(key)
    }

    /// Like [`Self::start_read`], but the caller always loads the row, and the overlay need not keep it afterwards.
    pub(crate) fn start_single_read(&mut self, id: SlotId, key: &Bytes) {
        self.slot(id).overlay.pin_once(key);
    }

    /// Ends a read that [`Self::start_read`] started, and returns the applied value of the row. Returns `None` if the
    /// row does not exist, or if it is neither cached nor loaded.
    ///
    /// `loaded` is the result of the caller's load, where `Some(None)` means that the row does not exist. Pass `None`
    /// if no load was needed or the load failed.
    ///
    /// # Panics
    ///
    /// Panics if this shard does not own the slot.
    pub fn finish_read(&mut self, id: SlotId, key: &Bytes, loaded: Option<Option<Bytes>>) -> Option<Bytes> {
        let overlay = &mut self.slot(id).overlay;
        if let Some(value) = loaded {
            overlay.on_loaded(key, value);
        }
        let value = overlay.peek(key).flatten();
        overlay.unpin(key);
        value
    }

    /// Allocates a channel number, which identifies a channel's log in the keys of this replica. If necessary,
    /// reserves a block of numbers in the shard's write batch.
    ///
    /// # Panics
    ///
    /// Panics if this shard does not own the slot.
    pub fn allocate_channel_no(&mut self, ctx: &mut Ctx, id: SlotId) -> u64 {
        let slot = self.slot(id);
        let channel_no = slot.next_channel_no;
        slot.next_channel_no += 1;
        if channel_no >= slot.reserved_channel_no {
            slot.reserved_channel_no = channel_no + limits::CHANNEL_NO_BLOCK;
            let row = Counter { value: slot.reserved_channel_no };
            ctx.batch().put(Family::Raft, &keys::singleton(id, keys::table::NEXT_CHANNEL_NO), &row.to_bytes());
        }
        channel_no
    }

    /// Handles a Raft message from another replica of the slot.
    pub fn on_peer_message(&mut self, ctx: &mut Router, id: SlotId, envelope: Envelope) {
        self.step(ctx, id.0, Input::Message(envelope));
    }

    /// Notifies the Raft groups of all slots that the link to `peer` is up.
    pub fn on_peer_up(&mut self, ctx: &mut Router, peer: PeerProcess) {
        let replica = Replica { node: peer.node, store: peer.store };
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            self.step(ctx, id, Input::PeerUp(replica));
        }
    }

    /// Ticks all Raft groups, so that leaders resume replication. Call this when a link to another node was full and
    /// has capacity again.
    pub fn resume(&mut self, ctx: &mut Router) {
        for id in self.slots.keys().copied().collect::<Vec<_>>() {
            self.step(ctx, id, Input::Tick);
        }
    }

    /// Notifies the slot's Raft group that the write identified by `token` is durable.
    pub fn on_group_persisted(&mut self, ctx: &mut Router, id: u16, token: WriteToken) {
        self.step(ctx, id, Input::Persisted(token));
    }

    /// Passes an input to a slot's Raft group, and then runs [`Self::after_step`].
    pub(super) fn step(&mut self, ctx: &mut Router, id: u16, input: Input) {
        let Self { slots, outcomes, .. } = self;
        if let Some(slot) = slots.get_mut(&id) {
            slot.step(ctx, outcomes, input);
            self.after_step(ctx, id);
        }
    }

    /// Runs the follow-up work of a step: snapshot tasks, leadership changes, confirmation rounds and boot progress.
    pub(super) fn after_step(&mut self, ctx: &mut Router, id: u16) {
        self.run_snapshot_tasks(ctx, id);
        let Some(slot) = self.slots.get_mut(&id) else { return };
        slot.try_start_restore(ctx);
        slot.delete_abandoned_snapshot(ctx);
        slot.collect_restored(&mut self.restored_followers);
        slot.end_unused_snapshot(ctx);
        match slot.update_phase(ctx.now.mono) {
            Some(true) if !slot.has_keys => self.leadership_won.push(slot.id),
            Some(true) => {
                slot.start_dirty_scan(ctx, None);
                self.leadership_won.push(slot.id);
                slot.announced = true;
            }
            // A sole voter keeps a stopped slot, even one that stopped before it served. See `authority_epoch`.
            None if self.is_sole_voter && slot.has_keys && slot.phase == SlotPhase::Stopped => {
                self.leadership_won.extend((!core::mem::replace(&mut slot.announced, true)).then_some(slot.id));
            }
            _ if slot.announced && slot.phase != SlotPhase::Serving => {
                slot.announced = false;
                self.leadership_lost.push(slot.id);
            }
            _ => {}
        }
        self.confirm_round_due |= slot.finish_confirm_rounds(ctx, &mut self.outcomes);
        if slot.take_config_change() && !self.config_changed.contains(&slot.id) {
            self.config_changed.push(slot.id);
        }
        if !slot.boot_done && (slot.phase == SlotPhase::Stopped || slot.knows_leader() || slot.has_no_vote(ctx)) {
            slot.boot_done = true;
            self.booting_count -= 1;
        }
        self.fail_queue_if_stopped(ctx, SlotId(id));
    }

    /// Handles the log entries that were loaded for a lagging follower. `None` means that the load failed.
    pub fn on_log_read(&mut self, ctx: &mut Router, id: u16, request: u64, results: Option<Vec<QueryResult>>) {
        let Self { slots, outcomes, .. } = self;
        if let Some(slot) = slots.get_mut(&id) {
            slot.on_log_read(ctx, outcomes, request, results);
            self.after_step(ctx, id);
        }
    }

    /// Handles the completion of the slot's oldest write of applied rows, and compacts the log if it has grown enough.
    pub fn on_applied_persisted(&mut self, ctx: &mut Router, id: u16) {
        let Self { slots, outcomes, .. } = self;
        if let Some(slot) = slots.get_mut(&id) {
            slot.on_applied_persisted(ctx, outcomes);
            self.after_step(ctx, id);
        }
        if ctx.instruments.inject(Site::LogCompacted, SlotId(id)) {
            self.truncate_log(ctx, SlotId(id), u64::MAX);
        }
    }

    /// Caches the rows that were loaded for queued commands, and applies the entries that are now ready. A transient
    /// read error is retried, and corruption stops the slot.
    pub fn on_rows(&mut self, ctx: &mut Router, id: u16, load: u64, results: Option<Vec<QueryResult>>) {
        let Self { slots, outcomes, .. } = self;
        let Some(slot) = slots.get_mut(&id) else {
            return;
        };
        let keys = slot.loads.remove(&load).unwrap_or_default();
        // The rows and the entries that needed them are obsolete if a snapshot replaces them or the replica is deleted.
        let is_needed = slot.restoring.is_none() && slot.has_replica();
        let mut retry_keys = Vec::new();
        let mut results = results.map(Vec::into_iter);
        for key in keys {
            match results.as_mut().and_then(Iterator::next).map(QueryResult::into_row) {
                Some(Ok(value)) => slot.overlay.on_loaded(&key, value),
                None | Some(Err(StoreFault::Io | StoreFault::Full | StoreFault::ResourceLimit)) => {
                    retry_keys.push(key.clone())
                }
                Some(_) if !is_needed => {}
                // An entry that cannot be applied blocks all later entries, so this slot stops. Other slots continue.
                Some(_) => slot.phase = SlotPhase::Stopped,
            }
            slot.overlay.unpin(&key);
        }
        if !retry_keys.is_empty() && is_needed {
            cover!(ctx, "slot retried the rows of an entry");
            slot.schedule_retry(ctx, ReadRetry::Rows(retry_keys));
        }
        slot.apply(ctx, outcomes);
        self.after_step(ctx, id);
    }

    /// Retries failed loads if their retry time has come, and ticks the slot's Raft group if its deadline has passed.
    ///
    /// # Panics
    ///
    /// Panics if this shard does not own the slot.
    pub fn on_timer(&mut self, ctx: &mut Router, id: u16) {
        let slot = self.slot(SlotId(id));
        slot.timer.mark_fired();
        let mut should_continue = false;
        if slot.retry_at <= ctx.now.mono {
            slot.retry_at = Instant::NEVER;
            for retry in core::mem::take(&mut slot.read_retries) {
                match retry {
                    ReadRetry::Boot => slot.start_boot(ctx),
                    // The log may have been truncated or replaced in the meantime, so compute the next index again.
                    ReadRetry::Entries => {
                        should_continue = slot.phase == SlotPhase::Loading && slot.restoring.is_none()
                    }
                    ReadRetry::Dirty(after) => slot.start_dirty_scan(ctx, after),
                    ReadRetry::Rows(keys) => slot.load_rows(ctx, keys),
                    ReadRetry::StagedRows => slot.load_staged(ctx),
                }
            }
        }
        if should_continue {
            self.continue_loading(ctx, id);
        }
        if self.slot(SlotId(id)).deadline() <= ctx.now.mono {
            self.step(ctx, id, Input::Tick);
        }
        self.slot(SlotId(id)).arm(ctx);
    }

    /// Fails the queued commands of a stopped slot with [`Outcome::Corrupt`].
    pub(super) fn fail_queue_if_stopped(&mut self, ctx: &mut Ctx, id: SlotId) {
        let Self { slots, outcomes, .. } = self;
        let Some(slot) = slots.get_mut(&id.0) else { return };
        if slot.phase == SlotPhase::Stopped && !slot.queue.is_empty() {
            for entry in slot.queue.drain(..) {
                entry.keys.iter().for_each(|key| slot.overlay.unpin(key));
                if entry.waiter != SlotWaiter::NoWaiter {
                    outcomes.push_back((entry.waiter, Outcome::Corrupt));
                }
            }
            ctx.observe(Observation::SlotStopped { slot: id, reason: "a stored row is corrupt or of an unknown kind" });
        }
    }
}

impl Slot {
    fn new(ctx: &Ctx, id: SlotId) -> Self {
        let has_keys = id.0 < ctx.config.slots;
        Self {
            id,
            has_keys,
            corrupt_snapshot: None,
            phase: SlotPhase::Loading,
            serving_since: Instant(0),
            announced: false,
            redirects_sends: false,
            shutting_down: false,
            yielding: false,
            row: None,
            is_activating: false,
            group: None,
            configs: ConfigHistory::new(alloc::vec![(0, Arc::default())]),
            reported_config: (0, true),
            boot_done: !has_keys,
            applied: 0,
            next_channel_no: 1,
            reserved_channel_no: 0,
            overlay: Overlay::new(ctx.config.overlay_rows_max, ctx.hash_seed),
            queue: VecDeque::new(),
            proposing: Proposals::new(),
            last_proposal: 0,
            confirmations: Confirmations::default(),
            persists_in_flight: VecDeque::new(),
            persisted_applied: 0,
            edit_bytes: EditBytes::default(),
            loads: BTreeMap::new(),
            next_load: 0,
            read_retries: Vec::new(),
            retry_at: Instant::NEVER,
            timer: TimerState::default(),
            snapshot_tasks: VecDeque::new(),
            outgoing_snapshot: None,
            snapshot_followers: Vec::new(),
            has_staged_rows: false,
            restoring: None,
            entries_from: 0,
            truncated: false,
            monitor: SimOnly::default(),
        }
    }

    /// Queues a log entry to be applied. Pins the rows that its command reads, and loads those that are not cached.
    pub(super) fn enqueue(&mut self, ctx: &mut Ctx, index: u64, command: Command, waiter: SlotWaiter) {
        let keys = command.read_keys(self.id);
        assert!(keys.len() <= limits::READ_SET_MAX, "a command reads more than READ_SET_MAX rows");
        let is_single_use = matches!(command, Command::Channel(_) | Command::User(UserCommand::AddParticipants { .. }));
        let pin = if is_single_use { Overlay::pin_once } else { Overlay::pin };
        let missing: Vec<Bytes> = keys.iter().filter(|k| pin(&mut self.overlay, k)).cloned().collect();
        if !missing.is_empty() {
            self.load_rows(ctx, missing);
        }
        self.queue.push_back(QueuedEntry { index, command, keys, proposal: self.last_proposal, waiter });
    }

    /// Removes the queued entries above `index` after a log truncation. Their waiters receive [`Outcome::Unknown`].
    pub(super) fn truncate_queue(&mut self, index: u64, outcomes: &mut VecDeque<(SlotWaiter, Outcome)>) {
        self.truncated = true;
        while let Some(entry) = self.queue.pop_back_if(|entry| entry.index > index) {
            for key in &entry.keys {
                self.overlay.unpin(key);
            }
            if entry.waiter != SlotWaiter::NoWaiter {
                outcomes.push_back((entry.waiter, Outcome::Unknown));
            }
        }
    }

    fn load_rows(&mut self, ctx: &mut Ctx, keys: Vec<Bytes>) {
        let load = self.next_load;
        self.next_load += 1;
        // The load holds its own pins, in addition to those of the queued entry. Another load may return the same row
        // first, so the entry can be applied and overwrite the row while this load is in flight. Without the extra pin,
        // the new value could be evicted, and this load would then cache the old value.
        keys.iter().for_each(|key| _ = self.overlay.pin_once(key));
        let get = |key: &Bytes| Query::Get { family: Family::Meta, key: key.clone() };
        ctx.load(SlotLoad::Rows { slot: self.id, load_id: load }, keys.iter().map(get));
        self.loads.insert(load, keys);
    }

    /// Returns `true` if no load, write or pin refers to the rows of the slot's tables.
    pub(super) fn is_idle(&self) -> bool {
        self.loads.is_empty() && self.persists_in_flight.is_empty() && self.overlay.is_idle()
    }

    /// Schedules a retry of a failed load, because the disk error may be temporary.
    pub(super) fn schedule_retry(&mut self, ctx: &mut Ctx, retry: ReadRetry) {
        self.read_retries.push(retry);
        self.retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
        self.arm(ctx);
    }

    /// Arms the slot's single timer for the Raft deadline or the next load retry, whichever is earlier. The timer may
    /// fire early, but never late.
    pub(super) fn arm(&mut self, ctx: &mut Ctx) {
        let at = self.deadline().min(self.retry_at);
        if at < self.timer.deadline() || self.timer.deadline() <= ctx.now.mono {
            ctx.arm(SlotTimer::Deadline(self.id), &mut self.timer, at);
        }
    }

    /// Applies committed entries in index order, and stops at the first entry whose rows are not loaded yet.
    pub(super) fn apply(&mut self, ctx: &mut Ctx, outcomes: &mut VecDeque<(SlotWaiter, Outcome)>) {
        let hw = self.group.as_ref().map_or(0, |g| g.hw());
        let mut written = Vec::new();
        let before = self.applied;
        while let Some(entry) = self.queue.front() {
            if entry.index > hw || self.phase == SlotPhase::Stopped {
                break;
            }
            let rows: SmallVec<[_; 4]> = entry.keys.iter().map_while(|k| self.overlay.peek(k)).collect();
            if rows.len() < entry.keys.len() {
                break;
            }
            let mut listed_outcomes = Vec::new();
            let ApplyResult { outcome, written: puts, applied_change } =
                entry.command.apply_each(self.id, entry.index, &rows, &mut listed_outcomes);
            if outcome == Outcome::Corrupt {
                self.phase = SlotPhase::Stopped;
                break;
            }
            let entry = self.queue.pop_front().expect("the queue has a front entry");
            for (key, value) in puts {
                match &value {
                    Some(value) => ctx.batch().put(Family::Meta, &key, value),
                    None => ctx.batch().delete(Family::Meta, &key),
                }
                written.push(self.overlay.write(key, value));
            }
            for key in &entry.keys {
                self.overlay.unpin(key);
            }
            debug_assert_eq!(entry.index, self.applied + 1, "a slot skips or repeats an entry");
            debug_assert!(
                self.group.as_ref().is_some_and(|g| entry.index <= g.hw()),
                "an uncommitted entry is applied"
            );
            self.applied = entry.index;
            self.edit_bytes.on_applied(ctx, entry.index, &entry.command);
            // Report the change before the proposer's outcome, so that the shard's in-memory state is already updated
            // when the proposer responds.
            if let Some(change) = applied_change {
                outcomes.push_back((
                    SlotWaiter::AppliedChange { slot: self.id, index: entry.index, change },
                    Outcome::Done,
                ));
            }
            let mut report = |(waiter, outcome): (SlotWaiter, Outcome)| {
                let outcome = super::inject::outcome_for(ctx, self.id, &waiter, outcome);
                outcomes.push_back((waiter, outcome));
            };
            match entry.waiter {
                SlotWaiter::NoWaiter => {}
                SlotWaiter::Calls(calls) => {
                    calls.into_iter().map(SlotWaiter::Call).zip(listed_outcomes).for_each(report)
                }
                waiter => report((waiter, outcome)),
            }
        }
        if self.applied > before {
            let row = rows::AppliedIndex { index: self.applied };
            ctx.batch().put_with(Family::Meta, &keys::singleton(self.id, keys::table::APPLIED), |out| row.encode(out));
            ctx.persist(SlotPersist::Applied(self.id), PersistClass::Lazy);
            self.persists_in_flight.push_back((self.applied, written));
        }
    }

    /// Returns an index up to which the effects of all entries are durable.
    pub(super) fn durable_applied(&self) -> u64 {
        if self.persists_in_flight.is_empty() { self.applied } else { self.persisted_applied }
    }

    fn on_applied_persisted(&mut self, ctx: &mut Router, outcomes: &mut VecDeque<(SlotWaiter, Outcome)>) {
        let (applied, written) =
            self.persists_in_flight.pop_front().expect("a write of applied rows completed, but none was in flight");
        self.persisted_applied = applied;
        for key in &written {
            self.overlay.on_persisted(key);
        }
        // Keep at least `suffix` entries below the durable applied index, and compact only when at least `suffix`
        // entries can be removed. Do not compact while sending a snapshot, because the follower needs the entries that
        // follow the snapshot.
        let base = self.group.as_ref().map_or(0, |g| g.log().base.index);
        let suffix = ctx.config.slot_log_suffix;
        let keep = ctx.config.slot_log_max;
        if let Some(upto) = applied.checked_sub(suffix)
            && upto >= base + suffix
            && self.outgoing_snapshot.is_none()
            && self.restoring.is_none()
        {
            self.step(ctx, outcomes, Input::Compact { upto, keep });
        }
        let has_snapshot = self.outgoing_snapshot.is_some() || self.restoring.is_some();
        if !has_snapshot && let Some(compaction) = self.edit_bytes.take_compaction(ctx, applied) {
            self.step(ctx, outcomes, compaction);
        }
    }
}
