//! Drives a channel's Raft replica: passes inputs to the `RaftGroup` and handles its outputs, such as writes, messages
//! and commits.
//!
//! The replicas do not elect a leader. Each step receives the Raft group of the channel's slot, from which the channel
//! inherits its epoch, leader and voters.
//!
//! An idle group *quiesces*: it stops its timers and messages. Each node may then *evict* its replica, that is, unload
//! it from memory.

use super::lag::LagCheck;
use crate::channel::limits;
use crate::channel::log::SeqRange;
use crate::channel::{ChannelPersist, ChannelRun, Channels};
use crate::ctx::{Ctx, RunKey, WaitQueue};
use crate::error::StoreFault;
use crate::ids::{ChannelKey, ChannelNo, NodeId, Position, slot_of};
use crate::instrument::{Resource, WaitEvent};
use crate::output::PersistClass;
use crate::raft::Log;
use crate::raft::group::{Input, Op, Ops, Output, Role};
use crate::raft::journal::WriteToken;
use crate::raft::message::{Envelope, Message};
use crate::raft::steady::SteadyInput;
use crate::router::Router;
use crate::slot::Slots;
use alloc::vec::Vec;
use smallvec::SmallVec;

impl Channels {
    /// Passes one input to the channel's Raft group and handles all resulting outputs.
    pub(in crate::channel) fn step(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, input: Input) {
        // If this call is nested in another step, queue the input. The outer step processes it after its own outputs.
        if self.replicas.stepping {
            return self.replicas.deferred_inputs.push_back((index, input));
        }
        self.replicas.stepping = true;
        self.step_one(ctx, slots, index, input);
        self.finish_stepping(ctx, slots);
    }

    /// Processes the inputs that arose during a step.
    pub(super) fn finish_stepping(&mut self, ctx: &mut Router, slots: &mut Slots) {
        while let Some((index, input)) = self.replicas.deferred_inputs.pop_front() {
            self.step_one(ctx, slots, index, input);
        }
        self.replicas.stepping = false;
    }

    fn step_one(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, input: Input) {
        if SteadyInput::of(&input).is_some_and(|input| self.step_steady(ctx, slots, index, input)) {
            return;
        }
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        let (Some(group), Some(slot)) = (channel.replica.group.as_mut(), slots.group(channel.slot)) else { return };
        ctx.counters.channel.general_steps += 1;
        let mut out = core::mem::take(&mut ctx.raft_out);
        group.set_paused_nodes(ctx.links().full_peers());
        if !ctx.links().full_peers().is_empty() && group.is_leader() {
            for node in SmallVec::<[NodeId; 4]>::from_slice(ctx.links().full_peers()) {
                let queue = self.replicas.paused.entry(node).or_insert_with(|| WaitQueue::new(Resource::Link(node)));
                queue.push(ctx, ChannelRun::Ready { index }.into());
            }
        }
        if let Some(monitor) = channel.replica.monitor.get_or_create(&ctx.instruments) {
            monitor.before_step(ctx.replica(), group, &input);
        }
        group.step_inherited(ctx.now.mono, slot, input, &mut out);
        if let Some(monitor) = channel.replica.monitor.get_mut() {
            let replica = (&channel.key, channel.replica.head.row().generation, &**group);
            monitor.check_channel_step(&mut ctx.instruments, (channel.slot, slot), replica, &out);
        }
        while let Some(output) = out.pop_front() {
            self.handle_output(ctx, slots, index, output);
            if self.slab[index as usize].lifecycle.is_stopped() {
                // The remaining messages may depend on a write that was not made.
                out.clear();
            }
        }
        ctx.raft_out = out;
        self.after_step(ctx, index);
    }

    /// Passes an input to the replica of `generation`. Starts an empty log if the replica has none, and ignores an
    /// input for another log.
    pub(in crate::channel) fn step_generation(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        generation: u64,
        input: Input,
    ) {
        let channel = &self.slab[index as usize];
        if channel.replica.group.is_none() && generation > 0 && slots.is_loaded(channel.slot) {
            self.start_log(ctx, slots, index, generation);
        } else if generation != channel.replica.head.row().generation {
            return;
        }
        self.step(ctx, slots, index, input);
    }

    /// Starts an empty log for `generation`.
    fn start_log(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, generation: u64) {
        let group_config = self.replicas.group_config(ctx);
        let channel = &mut self.slab[index as usize];
        debug_assert!(!channel.replica.head.exists(), "a new log replaces a stored one");
        let channel_no = ChannelNo(slots.allocate_channel_no(ctx, channel.slot));
        // All replicas compute the same start, so the skipped seqs are never replicated.
        let start = ctx.config.seq_skip.log_start(channel.slot, generation);
        channel.replica.head.start_log(channel_no, generation, start);
        channel.write.on_new_log();
        channel.create_group(ctx, group_config, Log::recover(Position::default(), Vec::new(), start), start);
    }

    /// Passes a peer's message to the local replica, or buffers it while the channel is loading.
    fn route_message(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, generation: u64, envelope: Envelope) {
        // A stopped channel no longer takes part in its Raft group. Dropping a message because the buffer is full is
        // safe, because Raft tolerates lost messages.
        let channel = &mut self.slab[index as usize];
        if channel.lifecycle.is_running() {
            self.step_generation(ctx, slots, index, generation, Input::Message(envelope));
        } else if channel.lifecycle.is_loading() && channel.replica.buffered_inputs.len() < limits::EARLY_INPUTS_MAX {
            channel.replica.buffered_inputs.push_back((generation, envelope));
        }
    }

    /// Routes the messages that arrived while the channel was loading.
    pub(in crate::channel) fn replay_buffered_inputs(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        for (generation, envelope) in core::mem::take(&mut self.slab[index as usize].replica.buffered_inputs) {
            self.route_message(ctx, slots, index, generation, envelope);
        }
    }

    /// Handles a message from another node for the local replica of channel `key`.
    ///
    /// A request from the slot's leader loads the replica into memory, because a follower can restart or be evicted
    /// without the leader noticing. A response is dropped if the replica is not in memory.
    pub fn on_peer_message(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &ChannelKey,
        generation: u64,
        envelope: Envelope,
    ) {
        let activates = matches!(
            envelope.message,
            Message::Probe { .. }
                | Message::LogRequest { .. }
                | Message::BeginEpoch { .. }
                | Message::Items { .. }
                | Message::Quiesce { .. }
        );
        let index = match self.by_key.get(key) {
            Some(index) => Some(*index),
            // The group would ignore a message of another epoch.
            None if activates && slots.channel_epoch(slot_of(&key.id, ctx.config.slots)) == Some(envelope.epoch) => {
                self.ensure_loaded(ctx, slots, key)
            }
            None => None,
        };
        if let Some(index) = index {
            self.route_message(ctx, slots, index, generation, envelope);
        }
    }

    /// Makes the group quiesce as soon as it can, without waiting for its idle timeout.
    pub(in crate::channel) fn quiesce(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        if let Some(group) = self.slab.get_mut(index as usize).and_then(|c| c.replica.group.as_mut()) {
            group.quiesce_soon();
            self.step(ctx, slots, index, Input::Tick);
        }
    }

    /// Resumes replication in the channels that paused because too much data was queued on the link to a peer, oldest
    /// first, until that link is full again. Called when a link has capacity again.
    pub fn resume_paused(&mut self, ctx: &mut Router, slots: &mut Slots) {
        for node in self.replicas.paused.keys().copied().collect::<Vec<_>>() {
            while !ctx.links().full_peers().contains(&node)
                && let Some(queue) = self.replicas.paused.get_mut(&node)
                && let Some(RunKey::Channel(ChannelRun::Ready { index })) = queue.pop(ctx)
            {
                ctx.instruments.report_wait(Resource::Link(node), WaitEvent::Use);
                self.step(ctx, slots, index, Input::Tick);
            }
            ctx.instruments.report_wait(Resource::Link(node), WaitEvent::Pause);
        }
        self.replicas.paused.retain(|_, queue| !queue.is_empty());
    }

    /// Finishes a Raft step: writes the head row (the stored summary of the log) and schedules further work if needed,
    /// and rearms the channel's timer.
    pub(super) fn after_step(&mut self, ctx: &mut Ctx, index: u32) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        if channel.replica.head.needs_write() {
            // The step's writes normally include the head row. If it still needs a write, write it separately.
            channel.write_head(ctx);
        }
        debug_assert!(
            channel.replica.head.is_dirty()
                || channel.last_seq() <= channel.hw().min(channel.replica.head.row().end.index),
            "a log without a dirty row has entries that are uncommitted or missing from its head row"
        );
        self.writes.request_append_if_ready(channel, index);
        if channel.replica.leading && (channel.write.has_queued() || !channel.fanout.is_empty()) {
            channel.schedule(ctx, index);
        }
        channel.arm(ctx, index);
    }

    fn handle_output(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, output: Output) {
        let channel = &mut self.slab[index as usize];
        match output {
            Output::Send(envelope) => {
                ctx.send_raft(channel.slot, Some((&channel.key, channel.replica.head.row().generation)), envelope)
            }
            Output::Persist { token, ops } => self.persist(ctx, index, token, ops),
            Output::ReadLog { request, from, to, max_bytes } => {
                let query = channel.log_id().scan(
                    SeqRange::ascending(from, to),
                    ctx.config.page_sizes.append,
                    max_bytes.min(limits::APPEND_BYTES_MAX),
                );
                self.replicas.log_reads.start(ctx, (index, channel.activation, request), from..=to, query);
            }
            Output::Committed { .. } => self.on_committed(ctx, slots, index),
            Output::Role { role: Role::Leader, .. } => {
                self.become_leader(ctx, index);
                self.retry_reads(ctx, slots, index);
            }
            Output::Role { .. } => self.step_down(ctx, index),
            Output::Quiesced { lagging } => {
                ctx.counters.channel.channels_quiesced += 1;
                channel.replica.lag_check = LagCheck::default();
                self.copies.report_lagging(channel, lagging);
            }
            Output::Alarm(alarm) => ctx.raise_raft_alarm(channel.slot, alarm),
            // `Outcome` is not needed, because the commit index or the role shows the result of a proposal in the same
            // step. The other outputs concern read confirmations and snapshots, which channel groups do not use.
            Output::Outcome { .. }
            | Output::ReadReady { .. }
            | Output::ReadSnapshot { .. }
            | Output::WriteSnapshot { .. }
            | Output::SnapshotNeeded { .. }
            | Output::Restore { .. } => {}
        }
    }

    pub(super) fn on_committed(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        self.changes.record(&self.slab[index as usize].key);
        self.commit(ctx, index);
        self.retry_reads(ctx, slots, index);
    }

    fn persist(&mut self, ctx: &mut Router, index: u32, token: WriteToken, ops: Ops) {
        // A commit hint only saves work after a restart, so a write that holds nothing else needs no immediate sync.
        let class = if ops.iter().all(|op| matches!(op, Op::CommitHint { .. })) {
            PersistClass::Lazy
        } else {
            PersistClass::Sync
        };
        for op in ops {
            if self.write_op(ctx, index, op).is_err() {
                return self.stop(ctx, index, Some(StoreFault::Corrupt));
            }
        }
        self.start_write(ctx, index, token, class);
    }

    /// Requests the write `token`, whose rows are in the write batch.
    pub(super) fn start_write(&mut self, ctx: &mut Router, index: u32, token: WriteToken, class: PersistClass) {
        let channel = &mut self.slab[index as usize];
        if channel.replica.head.needs_write() {
            channel.write_head(ctx);
        }
        let channel = &mut self.slab[index as usize];
        channel.replica.writes_in_flight += 1;
        ctx.persist(ChannelPersist::Group { index, activation: channel.activation, token }, class);
    }

    /// Notifies the Raft group that the write `token` is durable. Does nothing if the replica was evicted.
    pub fn on_persisted(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        activation: u64,
        token: WriteToken,
    ) {
        let Some(channel) = self.get(index, activation) else { return };
        channel.replica.writes_in_flight -= 1;
        self.step(ctx, slots, index, Input::Persisted(token));
        if self.slab.contains(index as usize) {
            self.retry_reads(ctx, slots, index);
        }
    }

    fn become_leader(&mut self, ctx: &mut Router, index: u32) {
        let channel = &mut self.slab[index as usize];
        if core::mem::replace(&mut channel.replica.leading, true) {
            return;
        }
        self.leaderships += 1;
        channel.last_active = ctx.now.mono;
        channel.replica.lag_check = LagCheck::default();
        cover!(ctx, "read waited for a new leader", channel.read_queue.has_waiting());
        channel.write.on_become_leader();
        channel.replica.head.advance_flush(ctx.now.mono);
        channel.recover_directory(ctx, index);
        channel.start_redelivery(ctx);
        channel.schedule(ctx, index);
    }

    /// Clears the leader state if this replica was the leader.
    ///
    /// SENDs that were not appended yet end with `SendOutcome::Moved`, and the shards that own the senders' connections
    /// retry them. SENDs that were appended but not acked yet end with `SendOutcome::Unknown`. Waiting reads fail.
    pub(super) fn step_down(&mut self, ctx: &mut Router, index: u32) {
        let channel = &mut self.slab[index as usize];
        if !core::mem::replace(&mut channel.replica.leading, false) {
            return;
        }
        channel.fanout.clear();
        self.abandon_sends(ctx, index);
        self.fail_reads(ctx, index);
    }

    /// Steps down and drops the Raft group, because the channel stops after a failure.
    pub(in crate::channel) fn stop_replica(&mut self, ctx: &mut Router, index: u32) {
        self.step_down(ctx, index);
        let channel = &mut self.slab[index as usize];
        self.copies.report_lagging(channel, channel.followers_below(channel.hw()));
        channel.replica.group = None;
    }
}
