//! Drives a channel's Raft replica: passes inputs to the `RaftGroup` and handles its outputs, such as writes, messages,
//! commits and reports to the slot leader.
//!
//! The replicas do not elect their own leader. The leader of the channel's slot *manages* the group: it stores the
//! *assignment*, which names the channel's leader and replicas, and it runs a *controller*, the state machine that
//! holds the channel's elections. Before the controller chooses a new leader, it sends a *fence*, which makes the
//! replicas reject messages from older epochs.
//!
//! An idle group *quiesces*: it stops its timers and messages. Each node may then *evict* its replica, that is, unload
//! it from memory. A *generation* distinguishes a channel from a deleted one with the same id.

use crate::channel::limits;
use crate::channel::log::SeqRange;
use crate::channel::{Channel, ChannelPersist, Channels};
use crate::ctx::Ctx;
use crate::error::StoreFault;
use crate::ids::ChannelKey;
use crate::output::PersistClass;
use crate::raft::config::Replica;
use crate::raft::fast_election::CampaignOrder;
use crate::raft::group::{Input, Op, Ops, Output, Role};
use crate::raft::journal::WriteToken;
use crate::raft::message::Message;
use crate::router::Router;
use crate::slot::Slots;
use crate::slot::control::FenceResponse;
use alloc::vec::Vec;

impl Channels {
    /// Passes one input to the channel's Raft group and handles all resulting outputs.
    pub(in crate::channel) fn step(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, input: Input) {
        // If this call is nested in another step, queue the input. The outer step processes it after its own outputs.
        if self.replicas.stepping {
            return self.replicas.deferred_inputs.push_back((index, input));
        }
        self.replicas.stepping = true;
        self.step_one(ctx, slots, index, input);
        while let Some((index, input)) = self.replicas.deferred_inputs.pop_front() {
            self.step_one(ctx, slots, index, input);
        }
        self.replicas.stepping = false;
    }

    fn step_one(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, input: Input) {
        let Some(group) = self.slab.get_mut(index as usize).and_then(|c| c.replica.group.as_mut()) else { return };
        let mut out = core::mem::take(&mut ctx.raft_out);
        group.set_paused_nodes(ctx.links().full_peers());
        if !ctx.links().full_peers().is_empty() && group.is_leader() {
            self.replicas.paused.insert(index);
        }
        group.step_into(ctx.now.mono, input, &mut out);
        while let Some(output) = out.pop_front() {
            self.handle_output(ctx, slots, index, output);
        }
        ctx.raft_out = out;
        self.after_step(ctx, index);
    }

    /// Passes an input to the replica of `generation`. An input for an older generation is ignored, and an input for a
    /// newer one may start a new log.
    pub(in crate::channel) fn step_generation(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        generation: u64,
        input: Input,
    ) {
        let channel = &self.slab[index as usize];
        if channel.replica.head.is_stale(generation) {
            return;
        }
        // If this process led the channel and evicted it while it was quiesced, the reloaded replica continues as the
        // leader of the same epoch. This needs no election, even if another node now leads the slot.
        let input = match input {
            Input::Assign(assignment)
                if !channel.replica.leading && channel.replica.head.can_resume(ctx, &assignment) =>
            {
                Input::Resume(assignment)
            }
            other => other,
        };
        let current_generation =
            if channel.replica.group.is_some() { channel.replica.head.row().generation } else { 0 };
        let can_start_log = matches!(&input, Input::Assign(_) | Input::Resume(_))
            || matches!(&input, Input::Message(envelope)
                if matches!(envelope.message, Message::Fence | Message::BeginEpoch { .. }));
        if generation > current_generation && can_start_log && slots.is_loaded(channel.slot) {
            self.start_generation(ctx, slots, index, generation);
        } else if generation != current_generation {
            return;
        }
        self.step(ctx, slots, index, input);
    }

    /// Routes an input to the local replica. A fence response goes to the channel's controller instead. The input comes
    /// from another node, or from this node in its role as the slot leader.
    pub(in crate::channel) fn route_input(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        generation: u64,
        input: Input,
    ) {
        if let Input::Message(envelope) = &input
            && let Message::FenceResp { durable, corrupt, .. } = envelope.message
        {
            let (from, incarnation, epoch) = (envelope.from, envelope.from_incarnation, envelope.epoch);
            let response = FenceResponse { from, incarnation, epoch, durable, corrupt };
            return self.on_fence_response(ctx, slots, index, generation, response);
        }
        // A stopped channel no longer takes part in its Raft group. Dropping an input because the buffer is full is
        // safe, because Raft tolerates lost messages.
        let channel = &mut self.slab[index as usize];
        if channel.lifecycle.is_running() {
            self.step_generation(ctx, slots, index, generation, input);
        } else if channel.lifecycle.is_loading() && channel.replica.buffered_inputs.len() < limits::EARLY_INPUTS_MAX {
            channel.replica.buffered_inputs.push_back((generation, input));
        }
    }

    /// Routes the inputs that arrived while the channel was loading.
    pub(in crate::channel) fn replay_buffered_inputs(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        for (generation, input) in core::mem::take(&mut self.slab[index as usize].replica.buffered_inputs) {
            self.route_input(ctx, slots, index, generation, input);
        }
    }

    /// Handles an input from another node for the local replica of channel `key`.
    ///
    /// A fence, an assignment or a message from the channel's leader loads the replica into memory. Other inputs are
    /// dropped if the replica is not in memory.
    ///
    /// The leader's messages must load the replica because a follower can restart or be evicted while the group is
    /// quiesced. The leader does not notice this. When it wakes up, it simply continues to replicate, and the follower
    /// receives no new assignment that would load it. Even a heartbeat must load the replica, because a leader that
    /// wakes up just to confirm a read sends nothing but heartbeats.
    pub fn on_peer_input(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: &ChannelKey,
        generation: u64,
        input: Input,
    ) {
        let activates = match &input {
            Input::Message(envelope) => matches!(
                envelope.message,
                Message::Fence
                    | Message::BeginEpoch { .. }
                    | Message::Wake
                    | Message::Items { .. }
                    | Message::Quiesce { .. }
                    | Message::Heartbeat { .. }
            ),
            Input::Assign(_) => true,
            _ => false,
        };
        let index = if activates { self.ensure_loaded(ctx, slots, key) } else { self.by_key.get(key).copied() };
        if let Some(index) = index {
            self.route_input(ctx, slots, index, generation, input);
        }
    }

    /// Aborts the leadership handovers to `peer` after the link to it was lost.
    pub fn on_peer_down(&mut self, ctx: &mut Router, slots: &mut Slots, peer: Replica) {
        let is_handing_over = |c: &Channel| c.replica.group.as_ref().is_some_and(|g| g.is_handing_over());
        let handing_over: Vec<u32> =
            self.slab.iter().filter(|(_, c)| is_handing_over(c)).map(|(i, _)| i as u32).collect();
        for index in handing_over {
            self.step(ctx, slots, index, Input::PeerDown { peer, order: CampaignOrder::Ascending });
        }
    }

    /// Returns whether the channel is being loaded, or this replica leads it and has not quiesced.
    #[must_use]
    pub fn is_active(&self, key: &ChannelKey) -> bool {
        self.find(key).is_some_and(|c| {
            c.lifecycle.is_loading()
                || (c.replica.leading && c.replica.group.as_ref().is_some_and(|g| !g.is_quiesced()))
        })
    }

    /// Makes the group quiesce as soon as it can, without waiting for its idle timeout.
    pub(in crate::channel) fn quiesce(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32) {
        if let Some(group) = self.slab.get_mut(index as usize).and_then(|c| c.replica.group.as_mut()) {
            group.quiesce_soon();
            self.step(ctx, slots, index, Input::Tick);
        }
    }

    /// Resumes replication in the channels that paused because too much data was queued on the link to a peer. Called
    /// when a link has capacity again.
    pub fn resume_paused(&mut self, ctx: &mut Router, slots: &mut Slots) {
        for index in core::mem::take(&mut self.replicas.paused) {
            self.step(ctx, slots, index, Input::Tick);
        }
    }

    /// Finishes a Raft step: writes the head row (the stored summary of the log) and schedules further work if needed,
    /// and rearms the channel's timer.
    fn after_step(&mut self, ctx: &mut Ctx, index: u32) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        if channel.replica.head.needs_write() {
            // The step's writes normally include the head row. If the head row still needs a write, for example for the
            // Raft hard state, write it separately.
            channel.write_head(ctx);
        }
        self.writes.request_append_if_ready(channel, index);
        if channel.replica.leading && (channel.write.has_queued() || !channel.fanout.is_empty()) {
            channel.schedule(ctx, index);
        }
        channel.arm(ctx, index);
    }

    fn handle_output(&mut self, ctx: &mut Router, slots: &mut Slots, index: u32, output: Output) {
        let channel = &mut self.slab[index as usize];
        match output {
            Output::Send(envelope) if envelope.to == ctx.replica() => {
                let generation = channel.replica.head.row().generation;
                self.route_input(ctx, slots, index, generation, Input::Message(envelope));
            }
            Output::Send(envelope) => {
                ctx.send_raft(channel.slot, Some((&channel.key, channel.replica.head.row().generation)), envelope)
            }
            Output::Persist { token, ops } => self.persist(ctx, index, token, ops),
            Output::ReadLog { request, from, to, max_bytes } => {
                let to = to.min(from + u64::from(ctx.config.page_sizes.append) - 1);
                let query = channel.log_id().scan(
                    SeqRange::ascending(from, to),
                    ctx.config.page_sizes.append,
                    max_bytes.min(limits::APPEND_BYTES_MAX),
                );
                self.replicas.log_reads.start(ctx, (index, channel.replica.instance, request), from..=to, query);
            }
            Output::Committed { .. } => self.commit(ctx, index),
            Output::ReadReady { ctx: read_id, index: read_index } => {
                self.on_read_index(ctx, slots, index, read_id, read_index.is_ok())
            }
            Output::Role { role: Role::Leader, .. } => {
                self.become_leader(ctx, index);
                self.check_open_done(ctx, slots, index);
            }
            Output::Role { .. } => self.step_down(ctx, index),
            Output::Report(report) => {
                let (slot, key, generation) =
                    (channel.slot, channel.key.clone(), channel.replica.head.row().generation);
                let local = ctx.replica();
                if slots.leads(slot) {
                    self.on_report(ctx, slots, &key, generation, local, report);
                } else if let Some(to) = slots.leader(slot) {
                    ctx.send_report(to, &key, generation, report);
                }
                // The leader sends `Report::Ready` when its epoch marker (the no-op entry of a new leader) is
                // committed. Reads cannot be confirmed before that commit, so retry the reads that are waiting.
                self.retry_reads(ctx, slots, index);
            }
            Output::Quiesced { .. } => ctx.counters.channel.channels_quiesced += 1,
            Output::Alarm(alarm) => ctx.raise_raft_alarm(channel.slot, alarm),
            // `Outcome` is not needed, because the commit index or the role shows the result of a proposal in the same
            // step. The other outputs concern snapshots, which channel groups do not use.
            Output::Outcome { .. }
            | Output::ReadSnapshot { .. }
            | Output::WriteSnapshot { .. }
            | Output::SnapshotNeeded { .. }
            | Output::Restore { .. } => {}
        }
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
        let channel = &mut self.slab[index as usize];
        if channel.replica.head.needs_write() {
            channel.write_head(ctx);
        }
        let channel = &mut self.slab[index as usize];
        channel.replica.writes_in_flight += 1;
        ctx.persist(ChannelPersist::Group { index, replica_instance: channel.replica.instance, token }, class);
    }

    /// Notifies the Raft group that the write `token` is durable. Does nothing if the replica was replaced or evicted.
    pub fn on_persisted(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        index: u32,
        replica_instance: u64,
        token: WriteToken,
    ) {
        let Some(channel) = self.get_by_instance(index, replica_instance) else { return };
        channel.replica.writes_in_flight -= 1;
        self.step(ctx, slots, index, Input::Persisted(token));
        if self.slab.contains(index as usize) {
            self.retry_reads(ctx, slots, index);
        }
    }

    fn become_leader(&mut self, ctx: &mut Ctx, index: u32) {
        let channel = &mut self.slab[index as usize];
        if core::mem::replace(&mut channel.replica.leading, true) {
            return;
        }
        channel.last_active = ctx.now.mono;
        // The channel leader is normally colocated with the slot leader, on the same shard. If this shard does not
        // manage the channel, the slot leader may be on another node.
        channel.replica.non_colocated = !channel.lifecycle.is_managed();
        channel.write.on_become_leader();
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
        self.slab[index as usize].replica.group = None;
    }

    /// Returns the channel at `index` if its replica is still the one with the number `instance`.
    pub(super) fn get_by_instance(&mut self, index: u32, instance: u64) -> Option<&mut Channel> {
        self.slab.get_mut(index as usize).filter(|c| c.replica.instance == instance)
    }
}
