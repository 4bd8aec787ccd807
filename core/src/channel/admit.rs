//! From the queue to the append: the chain, then dedup, which may have to look on disk (semantics 4.8).
//!
//! An event that is parked, or set aside until the system accounts are known, holds back later events of its own sender; others pass.
//! So per sender the order of the log is the order of arrival (INV-42).

use super::admission::{Admitted, Lookup, Parked};
use super::append::Promise;
use super::dedup::{Fingerprint, Known, Stored};
use super::policy::Ruling;
use super::{Channel, Channels};
use crate::ctx::{Ctx, LoadWaiter, answer_unstored};
use crate::mail::{Delivery, SendEvent, SendOutcome};
use crate::mutants::Mutant;
use crate::store::record::payload_hash;
use crate::store::{Family, Found, Query, keys};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// What became of an event at the dedup step.
enum Verdict {
    /// Fresh: append it.
    Append(Admitted),
    /// Memory cannot tell: look at this row.
    Look(Admitted, Bytes),
    /// Answered, attached to an entry in flight, or refused.
    Dealt,
}

impl Channels {
    /// Admits what is queued, as far as it may go. Returns the events handled.
    pub(super) fn admit_queue(&mut self, ctx: &mut Ctx, index: u32) -> usize {
        let mut handled = 0;
        let mut queries = Vec::new();
        self.slab[index as usize].admission.review_aside(ctx, index);
        loop {
            let channel = &mut self.slab[index as usize];
            if channel.admission.waits_for_loads(ctx) {
                break;
            }
            if handled >= ctx.config.pages.drain as usize {
                channel.schedule(ctx, index);
                break;
            }
            let Some(event) = channel.admission.pop() else {
                break;
            };
            handled += 1;
            if event.deadline <= ctx.now.mono {
                // Its owner has answered already; not storing it keeps the outcome definite.
                answer_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
                continue;
            }
            if event.original().is_some() {
                self.admit_imported(ctx, index, event);
                continue;
            }
            if channel.admission.has_aside(&event.from_uid) {
                channel.admission.set_aside(ctx, event);
                continue;
            }
            let (at, queued) = (channel.at(index), channel.admission.queued());
            match channel.policy.judge(ctx, (channel.slot, &channel.key), at, &event, queued) {
                Ruling::Pass => {}
                Ruling::Refuse(reason) => {
                    answer_unstored(ctx, &event, reason);
                    continue;
                }
                Ruling::WaitForAccounts => {
                    channel.admission.set_aside(ctx, event);
                    continue;
                }
                // What was asked for is on its way; nothing overtakes the event that waits for it.
                Ruling::Wait => {
                    self.slab[index as usize].admission.put_back(event);
                    break;
                }
            }
            if is_transient(ctx, &event) {
                self.ask_and_take(ctx, index, Admitted { event, key: None, payload_hash: 0 });
                continue;
            }
            let admitted = self.prepare(index, event);
            self.pass(ctx, index, admitted, &mut queries);
        }
        self.start_load(ctx, index, queries);
        handled
    }

    pub(super) fn prepare(&self, index: u32, event: Box<SendEvent>) -> Admitted {
        let channel = &self.slab[index as usize];
        let id = (channel.slot.0, channel.no().0);
        let key = (!event.client_msg_no.is_empty())
            .then(|| self.dedup.fingerprint(id, &event.from_uid, &event.client_msg_no));
        let payload_hash = payload_hash(&event.payload);
        Admitted { event, key, payload_hash }
    }

    /// Sends one event on, or parks it: on the load being gathered, or behind its sender's earlier ones.
    fn pass(&mut self, ctx: &mut Ctx, index: u32, admitted: Admitted, queries: &mut Vec<Query>) {
        match self.dedup_step(ctx, index, admitted) {
            Verdict::Append(admitted) => {
                let channel = &mut self.slab[index as usize];
                if let Some(admitted) = channel.admission.line_up(admitted) {
                    self.ask_and_take(ctx, index, admitted);
                }
            }
            Verdict::Look(admitted, key) => {
                if ctx.mutant(Mutant::SendackDroppedOnPark) {
                    if let Some(key) = admitted.key {
                        self.dedup.abandon(key);
                    }
                    return;
                }
                queries.push(Query::Get { family: Family::Index, key });
                self.slab[index as usize].admission.park(admitted);
            }
            Verdict::Dealt => {}
        }
    }

    fn start_load(&mut self, ctx: &mut Ctx, index: u32, mut queries: Vec<Query>) {
        if queries.is_empty() {
            return;
        }
        ctx.counters.dedup_loads += queries.len() as u64;
        let channel = &mut self.slab[index as usize];
        let behind = channel.group.as_ref().is_some_and(|g| g.durable().index < g.hw());
        let behind = ctx.plant(Mutant::CommitTakenForDurable, behind, false);
        if behind {
            // Others made entries committed that are not durable here, and memory may have forgotten their keys: the load has to
            // see writes in flight, which one of index rows alone need not. This answer is not looked at.
            queries.push(Query::Get { family: Family::Raft, key: keys::dirty(channel.slot, &channel.key) });
        }
        let load = channel.admission.begin_load();
        ctx.load(LoadWaiter::ChannelDedup(index, channel.activation, load), queries);
    }

    fn dedup_step(&mut self, ctx: &mut Ctx, index: u32, a: Admitted) -> Verdict {
        let Some(key) = a.key else {
            return Verdict::Append(a);
        };
        match self.dedup.get(key) {
            Some(Known::Pending { payload_hash }) if payload_hash == a.payload_hash => {
                ctx.counters.dedup_hits += 1;
                self.slab[index as usize].admission.attach(key, a.event);
                return Verdict::Dealt;
            }
            Some(Known::Pending { .. }) => {
                answer_unstored(ctx, &a.event, ReasonCode::IDEMPOTENCY_CONFLICT);
                return Verdict::Dealt;
            }
            Some(Known::Committed(stored)) => {
                self.answer_repeat(ctx, index, a.event, a.payload_hash, stored);
                return Verdict::Dealt;
            }
            None => {}
        }
        let channel = &self.slab[index as usize];
        let believed = channel.admission.is_new(ctx, &self.dedup, key);
        self.dedup.begin(key, a.payload_hash);
        if believed {
            return Verdict::Append(a);
        }
        let row = keys::dedup(channel.slot, channel.no(), &a.event.from_uid, &a.event.client_msg_no);
        Verdict::Look(a, row)
    }

    /// A resend of what is already in the log: the stored id and seq, and nothing else happens (4.8.3).
    fn answer_repeat(&mut self, ctx: &mut Ctx, index: u32, event: Box<SendEvent>, hash: u64, stored: Stored) {
        if hash != stored.payload_hash {
            return answer_unstored(ctx, &event, ReasonCode::IDEMPOTENCY_CONFLICT);
        }
        ctx.counters.dedup_hits += 1;
        let promise = Promise::of(&event, stored.message_id, stored.seq);
        let channel = &mut self.slab[index as usize];
        if stored.seq > channel.hw() {
            channel.appended.hold_late(promise);
        } else {
            channel.directory.promise(ctx, promise);
        }
    }

    /// Dedup rows were read; `None` = the store could not.
    pub fn on_dedup_rows(&mut self, ctx: &mut Ctx, index: u32, activation: u64, load: u64, found: Option<Vec<Found>>) {
        let Some(channel) = self.get(index, activation) else { return };
        if ctx.mutant(Mutant::FailedLookupCounted) && found.iter().flatten().any(|f| !f.is_readable()) {
            channel.admission.begin_load();
        }
        let mut blocked: Vec<Text> = Vec::new();
        for p in channel.admission.end_load(load, found) {
            if let Some(p) = self.slab[index as usize].admission.park_again(p, &mut blocked) {
                self.release(ctx, index, p);
            }
        }
        self.slab[index as usize].schedule(ctx, index);
    }

    /// One parked event of which everything is known.
    fn release(&mut self, ctx: &mut Ctx, index: u32, p: Parked) {
        let Parked { admitted: a, lookup } = p;
        match (lookup, a.key) {
            (Lookup::Fresh, _) if a.event.deadline > ctx.now.mono => self.ask_and_take(ctx, index, a),
            (Lookup::InLog(stored), Some(key)) => {
                // What is not committed may yet be cut off the log, and memory would not hear of that.
                let committed = stored.seq <= self.slab[index as usize].hw();
                let committed = ctx.plant(Mutant::UncommittedKeyKept, committed, true);
                if committed {
                    self.remember(key, stored);
                } else {
                    self.dedup.abandon(key);
                }
                // Repetitions attached to this one meanwhile.
                let same: Vec<_> = self.slab[index as usize].admission.take_attached(key).collect();
                let hash = a.payload_hash;
                self.answer_repeat(ctx, index, a.event, hash, stored);
                for event in same {
                    self.answer_repeat(ctx, index, event, hash, stored);
                }
            }
            // Unreadable, or its owner has answered already: a definite no is better than a late store.
            _ => self.refuse(ctx, index, a, ReasonCode::SYSTEM_ERROR),
        }
    }

    /// A message that is new, and is appended; or not, because there is no space for it, or too much waits for the disk.
    pub(super) fn take(&mut self, ctx: &mut Ctx, index: u32, a: Admitted) {
        // What would be refused anyway is not sent back to come again: each round would get rid of one SEND, and repeat all the others.
        if ctx.is_behind_gap(&a.event) && (is_transient(ctx, &a.event) || !(ctx.space_low || ctx.is_disk_behind())) {
            return self.give_back(ctx, index, a, SendOutcome::Behind);
        }
        if is_transient(ctx, &a.event) {
            return self.slab[index as usize].pass_through(ctx, a.event);
        }
        let space_low = ctx.space_low;
        let space_low = ctx.plant(Mutant::LowSpaceIgnored, space_low, false);
        let reason = if space_low {
            ctx.counters.space_refusals += 1;
            ReasonCode::SYSTEM_ERROR
        } else if ctx.is_disk_behind() {
            ctx.counters.disk_refusals += 1;
            ReasonCode::RATE_LIMIT
        } else {
            return self.slab[index as usize].make_ready(ctx, index, a);
        };
        self.refuse(ctx, index, a, reason);
    }

    /// With its repetitions.
    pub(super) fn refuse(&mut self, ctx: &mut Ctx, index: u32, a: Admitted, reason: ReasonCode) {
        self.give_back(ctx, index, a, SendOutcome::Refused(reason));
    }

    fn give_back(&mut self, ctx: &mut Ctx, index: u32, a: Admitted, outcome: SendOutcome) {
        let Some(key) = a.key else { return ctx.end_send(&a.event, outcome) };
        self.dedup.abandon(key);
        if ctx.mutant(Mutant::KeyKeptWhenRefused) {
            self.dedup.begin(key, a.payload_hash);
        }
        ctx.end_send(&a.event, outcome);
        for event in self.slab[index as usize].admission.take_attached(key) {
            ctx.end_send(&event, outcome);
        }
    }

    /// Keeps a committed key in memory. When memory had to forget, all channels look on disk from now on.
    pub(super) fn remember(&mut self, key: Fingerprint, stored: Stored) {
        if self.dedup.commit(key, stored) {
            for (_, channel) in &mut self.slab {
                channel.admission.doubt_keys();
            }
        }
    }
}

fn is_transient(ctx: &Ctx, event: &SendEvent) -> bool {
    if ctx.mutant(Mutant::PassingStored) {
        return false;
    }
    event.flags.no_persist()
}

impl Channel {
    /// A transient message: acknowledged with seq 0 and handed on at once, never stored (semantics 4.7).
    fn pass_through(&mut self, ctx: &mut Ctx, mut event: Box<SendEvent>) {
        let record = event.take_record(ctx.now.wall, ctx.steady_ms());
        let delivery = Delivery::of_send(self.key.clone(), record, &event);
        self.outgoing.push(Arc::new(delivery));
        answer_unstored(ctx, &event, ReasonCode::SUCCESS);
    }

    fn make_ready(&mut self, ctx: &mut Ctx, index: u32, a: Admitted) {
        self.admission.push_ready(ctx, a);
        self.want_flush(ctx, index);
    }

    /// Appends at the end of the turn, with whatever else is ready by then.
    pub(super) fn want_flush(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.in_flush_list {
            self.in_flush_list = true;
            ctx.flush_channels.push(index);
        }
    }
}
