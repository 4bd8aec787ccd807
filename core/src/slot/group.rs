//! Drives the Raft group of a slot: feeds it inputs and executes its outputs, such as log writes, log reads and
//! messages.

use super::limits;
use super::slots::{Slot, SlotPhase};
use super::snapshot::SnapshotTask;
use super::waiters::SlotWaiter;
use super::{SlotLoad, SlotPersist};
use crate::ctx::Ctx;
use crate::ids::{Epoch, Position};
use crate::instrument::Site;
use crate::observation::Observation;
use crate::output::PersistClass;
use crate::raft::group::{Input, Op, Output, Role};
use crate::raft::message::{Body, Entry, Item, Message};
use crate::router::Router;
use crate::store::rows::{CommitHint, EpochMarkerRow, HardState, RowFormat};
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::Command;
use crate::tables::command::Outcome;
use crate::tables::config_entry::ConfigEntry;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;

/// A queue of results to report. Each item is a waiter and the outcome of the command or leadership confirmation that
/// it waited for.
pub(super) type WaiterOutcomes = VecDeque<(SlotWaiter, Outcome)>;
/// Commands in log order, each with its waiter.
pub(super) type Proposals = VecDeque<(Command, SlotWaiter)>;

impl Slot {
    /// Returns the time at which the Raft group needs its next tick.
    pub(super) fn deadline(&self) -> Instant {
        // A stopped slot never ticks its group, so the group's deadline would stay in the past and keep firing the
        // timer.
        let running = self.group.as_ref().filter(|_| self.phase != SlotPhase::Stopped);
        running.map_or(Instant::NEVER, |g| g.deadline())
    }

    /// Returns `true` if this replica is serving or knows that another replica is the leader.
    pub(super) fn knows_leader(&self) -> bool {
        match self.phase {
            SlotPhase::Serving => true,
            SlotPhase::Running => self.group.as_ref().is_some_and(|g| !g.is_leader() && g.leader().is_some()),
            SlotPhase::Loading | SlotPhase::Stopped | SlotPhase::Deleting(_) | SlotPhase::Absent => false,
        }
    }

    /// Switches between `Running` and `Serving`. A leader serves once it has applied all entries of earlier epochs.
    ///
    /// Returns `Some(true)` if the slot started serving, `Some(false)` if it stopped serving, and `None` otherwise.
    pub(super) fn update_phase(&mut self, now: Instant) -> Option<bool> {
        let group = self.group.as_ref()?;
        let can_serve = group.is_epoch_committed() && group.marker_index().is_some_and(|at| self.applied >= at);
        match (self.phase, can_serve) {
            (SlotPhase::Running, true) => {
                self.phase = SlotPhase::Serving;
                self.serving_since = now;
                Some(true)
            }
            (SlotPhase::Serving, _) if !group.is_leader() => {
                self.phase = SlotPhase::Running;
                Some(false)
            }
            _ => None,
        }
    }

    /// Returns whether this replica is a quorum by itself, so that it needs no link to lead and to commit.
    pub(super) fn is_only_voter(&self, ctx: &Router) -> bool {
        self.group.as_ref().is_some_and(|group| group.membership().has_quorum(|voter| voter == ctx.replica()))
    }

    /// Passes an input to the Raft group and executes the resulting outputs.
    pub(super) fn step(&mut self, ctx: &mut Router, outcomes: &mut WaiterOutcomes, input: Input) {
        let mut out = core::mem::take(&mut ctx.raft_out);
        let must_not_lead = !ctx.health.is_store_verified && self.is_only_voter(ctx);
        if let Some(group) = self.group.as_mut().filter(|_| self.phase != SlotPhase::Stopped) {
            // A leader stays, because a change of the plugin settings waits for all leaders.
            let may_lack_hook = ctx.may_lack_hook() && self.id.0 < ctx.config.slots && !group.is_leader();
            let must_not_lead = must_not_lead || may_lack_hook;
            group.allow_campaigning(!self.shutting_down && !self.yielding && !must_not_lead);
            group.set_paused_nodes(ctx.links().full_peers());
            if let Some(monitor) = self.monitor.get_or_create(&ctx.instruments) {
                monitor.raft.before_step(ctx.replica(), group, &input);
            }
            group.step_into(ctx.now.mono, input, &mut out);
            if let Some(monitor) = self.monitor.get_mut() {
                monitor.after_step(ctx, self.id, group, &out);
            }
            // This also covers an election that was already in progress.
            if must_not_lead && group.is_leader() {
                group.step_into(ctx.now.mono, Input::Resign, &mut out);
            }
        }
        for output in out.drain(..) {
            self.handle_output(ctx, outcomes, output);
        }
        ctx.raft_out = out;
        self.arm(ctx);
    }

    /// Appends all `commands` to the log, or none of them. Returns the rejected ones.
    pub(super) fn propose(
        &mut self,
        ctx: &mut Router,
        outcomes: &mut WaiterOutcomes,
        commands: Proposals,
    ) -> Proposals {
        // A replica with an older version would stop at an entry that it cannot decode.
        if commands.iter().any(|(command, _)| command.min_level() > ctx.feature_level()) {
            return commands;
        }
        // Another node can send any command, but only the Raft group may append a configuration entry.
        let has_config = commands.iter().any(|(command, _)| matches!(command, Command::Config(_)));
        let Some(group) = self.group.as_ref().filter(|_| !has_config) else { return commands };
        self.last_proposal += 1;
        let batch = commands.iter().map(|(command, _)| command.to_entry(group.epoch())).collect();
        self.proposing = commands;
        self.step(ctx, outcomes, Input::Propose { ctx: self.last_proposal, batch });
        // If the group accepted the proposal, `Self::append` has already emptied `self.proposing`.
        core::mem::take(&mut self.proposing)
    }

    fn handle_output(&mut self, ctx: &mut Router, outcomes: &mut WaiterOutcomes, output: Output) {
        match output {
            Output::Send(mut envelope) => {
                // The leader must not promote a new replica that would refuse to vote after a crash. If such replicas
                // were a majority of the incoming voters, the slot could never elect a leader again.
                if let Message::Fetch(fetch) = &mut envelope.message {
                    fetch.corrupt |= self.is_activating;
                }
                ctx.send_raft(self.id, None, envelope);
            }
            Output::Persist { token, ops } => {
                for op in ops {
                    self.write_op(ctx, outcomes, op);
                }
                ctx.persist(SlotPersist::Group { slot: self.id, token }, PersistClass::Sync);
            }
            Output::ReadLog { request, from, to, max_bytes } => self.read_log(ctx, request, from, to, max_bytes),
            Output::Committed { .. } => self.apply(ctx, outcomes),
            Output::Outcome { ctx: proposal, outcome: crate::raft::group::Outcome::Unknown } => {
                // The entry stays in the log and may or may not commit. Report this to the proposer, which has to
                // retry.
                for p in self.queue.iter_mut().filter(|p| p.proposal == proposal && p.waiter != SlotWaiter::NoWaiter) {
                    outcomes.push_back((core::mem::replace(&mut p.waiter, SlotWaiter::NoWaiter), Outcome::Unknown));
                }
            }
            // A rejected proposal was never queued, and a committed one is reported when it is applied.
            Output::Outcome { .. } => {}
            Output::ReadReady { ctx: round, .. } if ctx.instruments.inject(Site::ConfirmationFailed, self.id) => {
                self.confirmations.on_read_ready(outcomes, round, None);
            }
            Output::ReadReady { ctx: round, index } => self.confirmations.on_read_ready(outcomes, round, index.ok()),
            Output::Alarm(alarm) => ctx.raise_raft_alarm(self.id, alarm),
            Output::SnapshotNeeded { to } => self.snapshot_tasks.push_back(SnapshotTask::Start(to)),
            Output::ReadSnapshot { to, id, offset } => {
                self.snapshot_tasks.push_back(SnapshotTask::ReadChunk { to, id, offset })
            }
            Output::WriteSnapshot { snapshot, .. } if ctx.instruments.inject(Site::SnapshotRestarted, self.id) => {
                self.snapshot_tasks.push_back(SnapshotTask::ChunkHandled { id: snapshot.id, outcome: Err(()) });
            }
            Output::WriteSnapshot { snapshot, offset, bytes, last } => {
                self.stage_chunk(ctx, &snapshot, offset, &bytes, last);
            }
            Output::Restore { snapshot } => self.schedule_restore(snapshot.base.index),
            Output::Role { role: Role::Follower, .. } => self.activate(ctx),
            // `Slots::after_step` handles leadership changes. Only the Raft groups of channels quiesce.
            Output::Role { .. } | Output::Quiesced { .. } => {}
        }
    }

    /// Adds a Raft storage operation to the shard's write batch.
    fn write_op(&mut self, ctx: &mut Ctx, outcomes: &mut WaiterOutcomes, op: Op) {
        use keys::table::{COMMIT_HINT, HARD_STATE};
        match op {
            Op::HardState { epoch, voted_for } => {
                let hard_state = HardState { epoch, voted_for: voted_for.unwrap_or_default() };
                ctx.batch().put_with(Family::Raft, &keys::singleton(self.id, HARD_STATE), |out| hard_state.encode(out));
            }
            Op::Append(items) => items.into_iter().for_each(|item| self.append(ctx, item)),
            Op::Truncate(keep) => {
                self.truncate_queue(keep.index, outcomes);
                self.truncate_configs(ctx, keep.index);
                let from = keys::slot_entry(self.id, keep.index + 1);
                let to = keys::table_end(self.id, keys::table::ENTRY);
                ctx.batch().delete_range(Family::Raft, &from, &to);
                let from = keys::slot_epoch_marker(self.id, Epoch(keep.epoch.0 + 1));
                let to = keys::table_end(self.id, keys::table::EPOCH_MARKER);
                ctx.batch().delete_range(Family::Raft, &from, &to);
            }
            Op::Compact { base } => self.compact(ctx, base),
            Op::CommitHint { hw } => {
                let hint = CommitHint { hw, base: self.group.as_ref().map_or(Position::default(), |g| g.log().base) };
                ctx.batch().put_with(Family::Raft, &keys::singleton(self.id, COMMIT_HINT), |out| hint.encode(out));
            }
            Op::ApplySnapshot { snapshot, keep_log } => self.reset_log_to_snapshot(ctx, outcomes, &snapshot, keep_log),
        }
    }

    fn append(&mut self, ctx: &mut Ctx, item: Item) {
        match item {
            Item::EpochMarker { epoch, at } => {
                ctx.batch().put_with(Family::Raft, &keys::slot_epoch_marker(self.id, epoch), |out| {
                    EpochMarkerRow { at }.encode(out)
                });
            }
            Item::Entry(Entry { index, body: Body::Data(row), .. }) => {
                ctx.batch().put(Family::Raft, &keys::slot_entry(self.id, index), &row);
                match self.proposing.pop_front() {
                    Some((command, waiter)) => self.enqueue(ctx, index, command, waiter),
                    // The slot is still loading its log from disk. That load queues this entry when it reaches the
                    // entry's index.
                    None if self.phase == SlotPhase::Loading => {}
                    None => match Command::from_entry(&row) {
                        Ok((_, command)) => self.enqueue(ctx, index, command, SlotWaiter::NoWaiter),
                        Err(_) => self.stop(ctx, "its log contains an entry of an unknown kind"),
                    },
                }
            }
            Item::Entry(Entry { body: Body::Pruned { .. }, .. }) => {
                unreachable!("an elected group rejects pruned entries")
            }
            Item::Entry(Entry { index, epoch, body: Body::Config(config) }) => {
                let command = Command::Config(ConfigEntry);
                ctx.batch().put(Family::Raft, &keys::slot_entry(self.id, index), &command.to_entry(epoch));
                self.append_config(ctx, index, config);
                if self.phase != SlotPhase::Loading {
                    self.enqueue(ctx, index, command, SlotWaiter::NoWaiter);
                }
            }
        }
    }

    fn stop(&mut self, ctx: &mut Ctx, reason: &'static str) {
        self.phase = SlotPhase::Stopped;
        ctx.observe(Observation::SlotStopped { slot: self.id, reason });
    }

    fn compact(&mut self, ctx: &mut Ctx, base: Position) {
        let hw = self.group.as_ref().map_or(0, |g| g.hw());
        let hint = CommitHint { hw, base };
        self.delete_log_up_to(ctx, base);
        self.compact_configs(ctx, base.index);
        ctx.batch().put_with(Family::Raft, &keys::singleton(self.id, keys::table::COMMIT_HINT), |out| hint.encode(out));
    }

    /// Deletes the log entries up to and including `up_to`, and the epoch markers of all epochs before `up_to.epoch`.
    pub(super) fn delete_log_up_to(&self, ctx: &mut Ctx, up_to: Position) {
        let from = keys::slot_entry(self.id, 0);
        let to = keys::slot_entry(self.id, up_to.index + 1);
        ctx.batch().delete_range(Family::Raft, &from, &to);
        let from = keys::slot_epoch_marker(self.id, Epoch(0));
        let to = keys::slot_epoch_marker(self.id, up_to.epoch);
        ctx.batch().delete_range(Family::Raft, &from, &to);
    }

    fn read_log(&mut self, ctx: &mut Ctx, request: u64, from: u64, to: u64, max_bytes: usize) {
        let range = (keys::slot_entry(self.id, from), keys::slot_entry(self.id, to.saturating_add(1)));
        let bytes_max = max_bytes.min(limits::APPEND_BYTES_MAX) as u32;
        let page = Query::page(Family::Raft, range, ctx.config.page_sizes.append, bytes_max);
        ctx.load(SlotLoad::Log { slot: self.id, request }, [page]);
    }

    /// Passes the entries that were loaded for a lagging follower to the Raft group. `None` means that the load failed.
    pub(super) fn on_log_read(
        &mut self,
        ctx: &mut Router,
        outcomes: &mut WaiterOutcomes,
        request: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let entries = QueryResult::page(results)
            .ok()
            .and_then(|(rows, _)| rows.into_iter().map(|(key, row)| self.decode_entry(&key, row)).collect());
        self.step(ctx, outcomes, Input::LogRead { request, entries });
    }

    /// Decodes a stored entry of the slot's log. Returns `None` if it is corrupt, or if it is a configuration entry
    /// that has been removed since it was loaded.
    fn decode_entry(&self, key: &Bytes, row: Bytes) -> Option<Entry> {
        let index = super::boot::parse_key_index(key)?;
        let (epoch, body) = match Command::from_entry(&row).ok()? {
            (epoch, Command::Config(_)) => (epoch, Body::Config(self.config_of_entry(index)?)),
            (epoch, _) => (epoch, Body::Data(row)),
        };
        Some(Entry { index, epoch, body })
    }
}
