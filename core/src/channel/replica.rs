//! The channel as the owner of its replica: inputs in, and what the group wants written, sent, committed and said.

use super::{Channel, Channels, Phase};
use crate::ctx::{Ctx, PersistWaiter};
use crate::error::{Refusal, StoreFault};
use crate::ids::ChannelKey;
use crate::limits;
use crate::mutants::Mutant;
use crate::note::Note;
use crate::output::PersistClass;
use crate::raft::config::Replica;
use crate::raft::group::{Input, Op, Ops, Output, Role};
use crate::raft::journal::Token;
use crate::raft::message::Message;
use crate::raft::succession::Order;
use crate::slot::Slots;
use crate::slot::control::FenceAnswer;
use crate::store::{Family, Query, keys};
use alloc::vec::Vec;
use bytes::Bytes;

impl Channels {
    /// One input of the replica, and everything that follows from it.
    pub(super) fn step(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, input: Input) {
        // Whoever is within a step already goes on with this one when its own outputs are dealt with.
        if self.stepping {
            return self.local.push_back((index, input));
        }
        self.stepping = true;
        self.step_one(ctx, slots, index, input);
        while let Some((index, input)) = self.local.pop_front() {
            self.step_one(ctx, slots, index, input);
        }
        self.stepping = false;
    }

    fn step_one(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, input: Input) {
        let Some(group) = self.slab.get_mut(index as usize).and_then(|c| c.group.as_mut()) else { return };
        let mut out = core::mem::take(&mut ctx.raft_out);
        group.pause(ctx.links.full());
        if !ctx.links.full().is_empty() && group.is_leader() {
            self.paused.insert(index);
        }
        group.step_into(ctx.now.mono, input, &mut out);
        while let Some(output) = out.pop_front() {
            self.output(ctx, slots, index, output);
        }
        ctx.raft_out = out;
        self.after_step(ctx, index);
    }

    /// Hands the newest record to the replica of this node, if that takes part.
    pub(super) fn install(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32) {
        let channel = &mut self.slab[index as usize];
        let Some(a) = channel.control.assignment().cloned() else { return };
        if channel.phase != Phase::Running || a.deleted || !a.is_member(ctx.replica()) {
            return;
        }
        self.enter(ctx, slots, index, a.generation, Input::Assign(a));
    }

    /// An input of the replica of `generation`; what is of an older one is void, a newer one begins a log.
    fn enter(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, generation: u64, input: Input) {
        let channel = &self.slab[index as usize];
        if channel.head.is_void(generation) {
            return;
        }
        // Wherever the slot is led, who settled and left memory goes on in its epoch.
        let input = match input {
            Input::Assign(a) if !channel.leading && channel.head.may_resume(ctx, &a) => Input::Resume(a),
            other => other,
        };
        let known = if channel.group.is_some() { channel.head.row().generation } else { 0 };
        let begins = matches!(&input, Input::Assign(_) | Input::Resume(_))
            || matches!(&input, Input::Message(m) if matches!(m.message, Message::Fence | Message::Begin { .. }));
        if generation > known && begins && slots.hydrated(channel.slot) {
            self.begin_generation(ctx, slots, index, generation);
        } else if generation != known {
            return;
        }
        self.step(ctx, slots, index, input);
    }

    /// Something for the replica of this node: from another node, or from this one as the slot's leader.
    pub(super) fn peer_input(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, generation: u64, input: Input) {
        let channel = &mut self.slab[index as usize];
        if let Input::Message(m) = &input
            && let Message::FenceResp { durable, damaged, .. } = m.message
        {
            let (from, incarnation, epoch) = (m.from, m.from_incarnation, m.epoch);
            let answer = FenceAnswer { from, incarnation, epoch, durable, damaged };
            if let Some(c) = channel.control.controller_of(generation) {
                c.on_fence_answer(answer);
                self.drive(ctx, slots, index);
            }
            return;
        }
        match channel.phase {
            Phase::Loading => channel.loading.keep(generation, input),
            Phase::Stopped => {}
            Phase::Running => self.enter(ctx, slots, index, generation, input),
        }
    }

    /// The same from another node. A fence, a leader or the slot brings a replica into memory: a leader that settled does not
    /// know that a follower restarted, or left memory, and goes on where it was. It may have nothing to say but the beat that
    /// confirms a read.
    pub fn on_peer(&mut self, ctx: &mut Ctx, slots: &mut Slots, key: &ChannelKey, generation: u64, input: Input) {
        if ctx.mutant(Mutant::FollowerForgotten)
            && !self.by_key.contains_key(key)
            && let Input::Message(m) = &input
            && !matches!(m.message, Message::Fence | Message::Begin { .. } | Message::Wake)
        {
            return;
        }
        let calls = match &input {
            Input::Message(m) => matches!(
                m.message,
                Message::Fence
                    | Message::Begin { .. }
                    | Message::Wake
                    | Message::Items { .. }
                    | Message::Settle { .. }
                    | Message::Beat { .. }
            ),
            Input::Assign(_) => true,
            _ => false,
        };
        let index = if calls { self.ensure(ctx, slots, key) } else { self.by_key.get(key).copied() };
        if let Some(index) = index {
            self.peer_input(ctx, slots, index, generation, input);
        }
    }

    /// The link to a process broke: no channel waits any longer to be handed over to it.
    pub fn on_peer_down(&mut self, ctx: &mut Ctx, slots: &mut Slots, peer: Replica) {
        let gives_way = |c: &Channel| c.group.as_ref().is_some_and(|g| g.gives_way());
        let waiting: Vec<u32> = self.slab.iter().filter(|(_, c)| gives_way(c)).map(|(i, _)| i as u32).collect();
        for index in waiting {
            self.step(ctx, slots, index, Input::PeerDown { peer, order: Order::Ascending });
        }
    }

    /// Leads, and has something to do; or it is being loaded, and will be seen to.
    #[must_use]
    pub fn is_awake(&self, key: &ChannelKey) -> bool {
        let channel = self.by_key.get(key).map(|i| &self.slab[*i as usize]);
        channel.is_some_and(|c| {
            c.phase == Phase::Loading || (c.leading && c.group.as_ref().is_some_and(|g| !g.is_settled()))
        })
    }

    /// A link that was full is not any more: leaders give their followers what they lack.
    pub fn resume(&mut self, ctx: &mut Ctx, slots: &mut Slots) {
        for index in core::mem::take(&mut self.paused) {
            self.step(ctx, slots, index, Input::Time);
        }
    }

    fn after_step(&mut self, ctx: &mut Ctx, index: u32) {
        let Some(channel) = self.slab.get_mut(index as usize) else { return };
        if channel.head.is_due() {
            // Alone: the epoch's promise, or nothing; rows of a write bring it along.
            channel.write_head(ctx);
        }
        if channel.admission.has_ready() && channel.serves() && !channel.appending() {
            channel.want_flush(ctx, index);
        }
        if ctx.mutant(Mutant::RestOfAppendWaits) && channel.in_flush_list {
            channel.in_flush_list = false;
            ctx.flush_channels.retain(|i| *i != index);
        }
        if channel.leading && (channel.admission.has_queued() || !channel.outgoing.is_empty()) {
            channel.schedule(ctx, index);
        }
        channel.arm(ctx, index);
    }

    fn output(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, output: Output) {
        let channel = &mut self.slab[index as usize];
        match output {
            Output::Send(m) if m.to == ctx.replica() => {
                let generation = channel.head.row().generation;
                self.peer_input(ctx, slots, index, generation, Input::Message(m));
            }
            Output::Send(m) => ctx.post(channel.slot, Some((&channel.key, channel.head.row().generation)), m),
            Output::Persist { token, ops } => self.persist(ctx, index, token, ops),
            Output::ReadLog { request, from, to, max_bytes } => {
                let to = to.min(from + u64::from(ctx.config.pages.append) - 1);
                let page = channel.log_range(from, to, ctx.config.pages.append, max_bytes);
                self.log_reads.begin(ctx, (index, channel.replica, request), from..=to, page);
            }
            Output::Committed { .. } => self.commit(ctx, index),
            Output::ReadReady { ctx: number, index: at } => self.on_confirmed(ctx, index, number, at.is_ok()),
            Output::Role { role: Role::Leader, .. } => {
                self.take_office(ctx, index);
                self.opened(ctx, slots, index);
            }
            Output::Role { .. } => self.lose_office(ctx, index),
            Output::Report(report) => {
                let (slot, key, generation) = (channel.slot, channel.key.clone(), channel.head.row().generation);
                let me = ctx.replica();
                if slots.leads(slot) {
                    self.on_report(ctx, slots, &key, generation, me, report);
                } else if let Some(to) = slots.leader(slot) {
                    ctx.post_report(to, &key, generation, report);
                }
                // Perhaps the epoch is committed now: reads that waited for that are confirmed.
                self.wake_readers(ctx, slots, index);
            }
            Output::Settled { .. } => ctx.counters.channels_settled += 1,
            Output::Alarm(alarm) => ctx.note(Note::RaftAlarm { slot: channel.slot, alarm }),
            // What became of a proposal is seen in the same step, by the commit index, or by the role. There are no snapshots.
            Output::Outcome { .. }
            | Output::ReadSnapshot { .. }
            | Output::WriteSnapshot { .. }
            | Output::SnapshotWanted { .. }
            | Output::Restore { .. } => {}
        }
    }

    fn persist(&mut self, ctx: &mut Ctx, index: u32, token: Token, ops: Ops) {
        let class =
            if ops.iter().all(|op| matches!(op, Op::Hint { .. })) { PersistClass::Lazy } else { PersistClass::Sync };
        for op in ops {
            if self.write(ctx, index, op).is_err() {
                return self.stop(ctx, index, Some(StoreFault::Corrupt));
            }
        }
        let channel = &mut self.slab[index as usize];
        if channel.head.is_due() {
            channel.write_head(ctx);
        }
        if ctx.mutant(Mutant::AckOnPersistStart) {
            self.local.push_back((index, Input::Persisted(token)));
        }
        let channel = &mut self.slab[index as usize];
        channel.writes += 1;
        ctx.persist(PersistWaiter::ChannelGroup(index, channel.replica, token), class);
    }

    /// A write of the replica is durable.
    pub fn on_persisted(&mut self, ctx: &mut Ctx, slots: &mut Slots, index: u32, replica: u64, token: Token) {
        let Some(channel) = self.get_replica(index, replica) else { return };
        channel.writes -= 1;
        if ctx.mutant(Mutant::AckOnPersistStart) {
            return self.wake_readers(ctx, slots, index);
        }
        self.step(ctx, slots, index, Input::Persisted(token));
        if self.slab.contains(index as usize) {
            self.wake_readers(ctx, slots, index);
        }
    }

    /// This replica leads.
    fn take_office(&mut self, ctx: &mut Ctx, index: u32) {
        let channel = &mut self.slab[index as usize];
        if core::mem::replace(&mut channel.leading, true) {
            return;
        }
        channel.last_active = ctx.now.mono;
        channel.stands_in = !channel.control.is_wanted();
        channel.appended.begin();
        channel.begin_arrears(ctx, index);
        channel.schedule(ctx, index);
    }

    /// This replica does not lead, or not any more: what was promised to nobody yet is refused, or of unknown outcome.
    pub(super) fn lose_office(&mut self, ctx: &mut Ctx, index: u32) {
        let channel = &mut self.slab[index as usize];
        if !core::mem::replace(&mut channel.leading, false) {
            return;
        }
        channel.appended.abandon(ctx, &mut self.dedup);
        channel.directory.abandon(ctx);
        channel.admission.refuse_all(ctx, &mut self.dedup, None);
        channel.outgoing.clear();
        channel.members.end_walk();
        channel.admission.doubt_keys();
        self.fail_readers(ctx, index);
    }
}

impl Channel {
    pub(super) fn log_range(&self, from: u64, to: u64, rows_max: u32, bytes_max: usize) -> Query {
        Query::Range {
            family: Family::Log,
            from: Bytes::copy_from_slice(&keys::log(self.slot, self.no(), from)),
            to: Bytes::copy_from_slice(&keys::log(self.slot, self.no(), to.saturating_add(1))),
            rows_max,
            bytes_max: bytes_max.min(limits::APPEND_BYTES_MAX) as u32,
            reverse: false,
        }
    }

    /// What readers are told when it does not serve.
    pub(super) fn refusal(&self) -> Refusal {
        self.fault.filter(|_| self.phase == Phase::Stopped).map_or(Refusal::Busy, Refusal::Store)
    }

    /// Whether the replica takes part in deciding anything now.
    pub(super) fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }
}
