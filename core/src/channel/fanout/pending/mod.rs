//! Tracks the pushes of one channel until the slots of all recipients have accepted them (semantics 5.9).
//!
//! A *push* is a batch of messages. It is sent along a slot's *route* (the slot's leader and epoch), and the slot's
//! leader responds with an ack. The members of a large channel are read in *pages*, and the push is sent once for each
//! page. A slot has *missed* a push if the push could not be sent to it or was not accepted. Sending to another node
//! needs *credit*, which provides backpressure between shards.
//!
//! One rule preserves the message order. A push is sent to a slot only if the slot has missed no earlier push, and all
//! earlier unacked pushes to that slot used the same route. A route that loses one push also loses all later ones. A
//! later message therefore cannot overtake an earlier one that must be sent again.

mod memory;

use super::recipients::PushTargets;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, Feed, ShardAddr, ShardId, SlotId, SlotSet, slot_of};
use crate::map::BTreeMap;
use crate::route::Route;
use crate::router::Router;
use crate::shard_msg::{
    ChannelRef, Deliveries, Push, PushAck, PushId, PushOutcome, PushRecipients, SlotRecipients, Uids, Work, WorkClass,
};
use crate::store::hooks::OfflineRecipient;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::Range;
use smallvec::SmallVec;
use wukong_proto::Text;

/// The outstanding acks from one slot for one push.
#[derive(Clone, Copy, Debug)]
struct AwaitedAck {
    slot: SlotId,
    /// The [`PendingPush::number`] that the push had when it was sent. The push may have been split since then.
    number: u64,
    /// The number of recipient pages that are not acked yet.
    pages: u32,
}

/// A batch of messages with the same recipients. Either all messages are stored, or all are transient (not stored).
#[derive(Clone, Debug, Default)]
pub(super) struct PendingPush {
    /// Identifies the push. The queue numbers all of its messages in order, and this is the number of the push's first
    /// message.
    number: u64,
    /// The seqs of the messages. Empty if the messages are transient.
    pub seqs: Range<u64>,
    /// The messages. Empty while they are only in the log.
    pub deliveries: Deliveries,
    /// The recipients that the acks reported as offline, each with the hook feed (the hook receiver and event kind)
    /// that must be told about the recipient.
    pub offline: Vec<(Feed, OfflineRecipient)>,
    /// The recipients of a push that is addressed directly to users and belongs to no channel. Empty for other pushes.
    pub targets: PushTargets,
    /// The time at which `deliveries` was added or last reloaded.
    in_memory_since: Instant,
    /// The seq of each message that was evicted from memory, and the connection that sent it. That connection must not
    /// receive its own message, and the log does not store it.
    origins: Vec<(u64, ConnRef)>,
    /// The slots to which the push still has to be sent.
    missing_slots: SlotSet,
    /// The slots whose users may already have received the push. They get it again as a redelivery.
    maybe_delivered: SlotSet,
    /// For each slot in `missing_slots` that received only some pages: the uid of the last member that those pages
    /// covered.
    sent_up_to: BTreeMap<SlotId, Text>,
    /// Whether the recipients did not fit in one page.
    paged: bool,
    /// Sorted by slot and number.
    awaited_acks: SmallVec<[AwaitedAck; 2]>,
}

/// The state of the unacked pushes to one slot.
#[derive(Clone, Copy, Debug)]
struct SlotInFlight {
    slot: SlotId,
    /// The route that all unacked pushes used.
    route: Route,
    /// The oldest attempt id whose acks are still expected. Acks of earlier attempts are ignored. An *attempt* is one
    /// sending of one page, and attempt ids increase.
    first_attempt: u64,
    /// The number of outstanding acks.
    unacked: u32,
    /// The time at which the outstanding acks are abandoned. Set when an ack reports a failure or the slot's route
    /// changes. While it is set, no more pushes use `route`.
    ack_deadline: Option<Instant>,
}

/// The channel that sends a push.
#[derive(Clone, Copy, Debug)]
pub(super) struct PushSource<'a> {
    pub channel: ChannelRef,
    pub slot: SlotId,
    /// The visitor, if this is a customer service channel or a visitors channel. The visitor is always part of the
    /// first page of members, although the pages are otherwise in uid order.
    pub visitor: Option<&'a str>,
}

/// The queue of pushes that at least one slot has not accepted yet.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingPushes {
    /// The pushes, sorted by number.
    pushes: VecDeque<PendingPush>,
    next_number: u64,
    /// For each slot that has missed a push: a lower bound on the number of the oldest push that it missed.
    first_missed: BTreeMap<SlotId, u64>,
    /// The slots to which pushes were sent, in ascending order.
    in_flight: Vec<SlotInFlight>,
    /// The number of the push that is being sent, and the slots to which it is being sent.
    current: Option<(u64, SlotSet)>,
    /// The id of the log load in flight, and the number of the push that it is for.
    loading: Option<(u64, u64)>,
    /// The earliest time at which a failed load may be retried.
    retry_at: Instant,
    /// The total size of the deliveries and targets in memory, in bytes.
    bytes: usize,
    /// The total number of offline recipients in all pushes.
    offline_count: usize,
}

/// Returns the shard to which pushes for the slot leader `leader` are sent.
///
/// A leader on this node receives them directly. All pushes from this shard to a remote node go through the same relay
/// shard on that node, so that they cannot be reordered.
fn relay_for(ctx: &Router, leader: ShardAddr) -> ShardAddr {
    let remote_peer = ctx.peer(leader.node()).filter(|_| !ctx.is_local(leader));
    remote_peer.map_or(leader, |peer| leader.with_shard(ShardId(ctx.me().id().0 % peer.shards.max(1))))
}

fn is_out_of_remote_credit(ctx: &Router, leader: ShardAddr) -> bool {
    !ctx.is_local(leader) && !ctx.has_credit(relay_for(ctx, leader), WorkClass::Push)
}

impl PendingPush {
    /// Returns the members in `uids` to whom this push was not sent yet. All of `uids` belong to `slot`.
    ///
    /// If any page was already sent, `visitor` is omitted, because the first page includes the visitor.
    fn unsent_uids(&self, slot: SlotId, uids: &Uids, visitor: Option<&str>) -> Uids {
        let Some(last) = self.sent_up_to.get(&slot).filter(|last| !last.is_empty()) else { return uids.clone() };
        uids.iter().filter(|uid| *uid > last && Some(uid.as_str()) != visitor).cloned().collect()
    }

    /// Searches `awaited_acks`. Returns the position of the entry, or as the error the position at which to insert it.
    fn find_awaited_ack(&self, slot: SlotId, number: u64) -> Result<usize, usize> {
        self.awaited_acks.binary_search_by_key(&(slot, number), |a| (a.slot, a.number))
    }

    /// Counts one ack from `slot` for the push that had the number `number` when it was sent. Returns `false` if no
    /// such ack is expected.
    fn take_awaited_ack(&mut self, slot: SlotId, number: u64) -> bool {
        let Ok(position) = self.find_awaited_ack(slot, number) else { return false };
        self.awaited_acks[position].pages -= 1;
        if self.awaited_acks[position].pages == 0 {
            self.awaited_acks.remove(position);
        }
        true
    }
}

impl PendingPushes {
    pub fn len(&self) -> usize {
        self.pushes.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pushes.is_empty()
    }

    /// Returns whether any slot has missed a push.
    pub fn has_missed(&self) -> bool {
        !self.first_missed.is_empty()
    }

    /// Returns whether the queue needs the timer, because acks alone will not let it make progress.
    pub fn needs_timer(&self) -> bool {
        self.has_missed() || self.is_full() || self.in_flight.iter().any(|f| f.ack_deadline.is_some())
    }

    /// Returns the remote shards for which this shard needs credit before it can send missed pushes.
    pub fn shards_without_credit(&self, ctx: &Router) -> impl Iterator<Item = ShardAddr> {
        let leaders = self.first_missed.keys().map(|slot| ctx.routes().get(*slot).leader);
        leaders.filter(|to| ctx.is_reachable(*to) && is_out_of_remote_credit(ctx, *to)).map(|to| relay_for(ctx, to))
    }

    /// Returns the position of the push with this number or, if there is none, of the next push.
    fn position_of(&self, number: u64) -> usize {
        self.pushes.partition_point(|push| push.number < number)
    }

    pub fn get(&self, position: usize) -> &PendingPush {
        &self.pushes[position]
    }

    /// Adds a new push that must be sent to `missing_slots`, and returns its position in the queue. The caller must
    /// then call [`Self::start_send`].
    pub fn add(&mut self, ctx: &Ctx, deliveries: Deliveries, missing_slots: SlotSet, targets: PushTargets) -> usize {
        let (number, count) = (self.next_number, deliveries.len() as u64);
        let first_seq = deliveries.first().map_or(0, |d| d.record.seq);
        // Transient messages have seq 0, which gives an empty range.
        let seqs = first_seq..deliveries.last().filter(|_| first_seq > 0).map_or(0, |d| d.record.seq + 1);
        self.next_number += count.max(seqs.end - seqs.start);
        let push = PendingPush {
            number,
            seqs,
            deliveries,
            targets,
            missing_slots,
            in_memory_since: ctx.now.mono,
            ..PendingPush::default()
        };
        self.bytes += push.bytes();
        self.pushes.push_back(push);
        self.pushes.len() - 1
    }

    /// Adds a range of seqs that earlier channel leaders may not have distributed completely. The leader does not know
    /// which slots received these messages, so all slots get them as a redelivery.
    pub fn add_redelivery(&mut self, ctx: &Ctx, seqs: Range<u64>) {
        let (number, missing_slots) = (self.next_number, SlotSet::all(ctx.config.slots));
        self.next_number += seqs.end - seqs.start;
        missing_slots.iter().for_each(|slot| self.mark_missed(slot, number));
        self.pushes.push_back(PendingPush {
            number,
            seqs,
            maybe_delivered: missing_slots.clone(),
            missing_slots,
            ..PendingPush::default()
        });
    }

    /// Searches `in_flight`. Returns the position of `slot`, or as the error the position at which to insert it.
    fn find_in_flight(&self, slot: SlotId) -> Result<usize, usize> {
        self.in_flight.binary_search_by_key(&slot, |f| f.slot)
    }

    fn mark_missed(&mut self, slot: SlotId, number: u64) {
        let first_missed = self.first_missed.entry(slot).or_insert(number);
        *first_missed = number.min(*first_missed);
    }

    /// Returns whether push `number` may be sent to `slot` now. The ordering rule in the module documentation must
    /// allow it, and there must be credit if the slot's leader is remote.
    fn can_send(&self, ctx: &Router, slot: SlotId, number: u64) -> bool {
        let route = ctx.routes().get(slot);
        let is_route_usable =
            |f: &SlotInFlight| if f.route == route { f.ack_deadline.is_none() } else { f.unacked == 0 };
        self.first_missed.get(&slot).is_none_or(|first_missed| *first_missed >= number)
            && self.find_in_flight(slot).ok().is_none_or(|at| is_route_usable(&self.in_flight[at]))
            && !is_out_of_remote_credit(ctx, route.leader)
    }

    /// Finds the oldest missed pushes that could be sent now.
    ///
    /// Returns two positions in the queue: the oldest such push whose messages are in memory, and the oldest one whose
    /// messages are only in the log. A position is `None` if there is no such push.
    pub fn next_missed(&mut self, ctx: &Router) -> [Option<usize>; 2] {
        let mut oldest = [None; 2];
        if !self.has_missed() {
            return oldest;
        }
        // The number 0 precedes all missed pushes, so this checks only the route and the credit.
        let ready: SlotSet = self.first_missed.keys().copied().filter(|slot| self.can_send(ctx, *slot, 0)).collect();
        for slot in ready.iter() {
            let start = self.first_missed.remove(&slot).map_or(0, |number| self.position_of(number));
            let Some(position) =
                (start..self.len()).find(|position| self.pushes[*position].missing_slots.contains(slot))
            else {
                continue;
            };
            self.first_missed.insert(slot, self.pushes[position].number);
            let oldest = &mut oldest[usize::from(self.pushes[position].deliveries.is_empty())];
            *oldest = Some(oldest.map_or(position, |other| position.min(other)));
        }
        oldest
    }

    /// Starts sending the push at `position` to the slots that are missing it and can receive it now. Returns `false`
    /// if there are no such slots.
    ///
    /// `all_targets` holds all recipients if they fit in one page, and is `None` otherwise.
    pub fn start_send(&mut self, ctx: &mut Router, position: usize, all_targets: Option<&PushTargets>) -> bool {
        let push = &mut self.pushes[position];
        let (number, mut missing_slots) = (push.number, core::mem::take(&mut push.missing_slots));
        push.paged |= all_targets.is_none();
        if let Some(all_targets) = all_targets {
            missing_slots =
                all_targets.iter().map(|(slot, _)| *slot).filter(|slot| missing_slots.contains(*slot)).collect();
        }
        let ready: SlotSet = missing_slots.iter().filter(|slot| self.can_send(ctx, *slot, number)).collect();
        ready.iter().for_each(|slot| missing_slots.remove(slot));
        ctx.counters.channel.pushes_deferred += u64::from(!missing_slots.is_empty());
        missing_slots.iter().for_each(|slot| self.mark_missed(slot, number));
        self.pushes[position].missing_slots = missing_slots;
        self.current = Some((number, ready));
        self.is_sending()
    }

    /// Returns whether the current push is still being sent to at least one slot.
    pub fn is_sending(&self) -> bool {
        self.current.as_ref().is_some_and(|(_, slots)| !slots.is_empty())
    }

    /// Sends the current push to one page of its recipients. The page starts after the member `after`.
    ///
    /// Each local shard and each remote node gets at most one shard message.
    pub fn send_page(&mut self, ctx: &mut Router, source: PushSource<'_>, page: &PushTargets, after: &Text) {
        let Some((number, mut slots)) = self.current.take() else { return };
        let (position, attempt) = (self.position_of(number), ctx.pushes.next_attempt_id());
        let mut msgs: SmallVec<[(ShardAddr, PushRecipients); 2]> = SmallVec::new();
        for (slot, uids) in page {
            let (slot, uids) = (*slot, self.pushes[position].unsent_uids(*slot, uids, source.visitor));
            if !slots.contains(slot) || uids.is_empty() {
                continue;
            }
            if !self.can_send(ctx, slot, number) {
                // Stop sending to this slot, and record the member after which a later retry must continue.
                slots.remove(slot);
                self.mark_missed(slot, number);
                self.pushes[position].missing_slots.insert(slot);
                let sent_up_to = self.pushes[position].sent_up_to.entry(slot).or_default();
                *sent_up_to = after.max(sent_up_to).clone();
                continue;
            }
            let route = ctx.routes().get(slot);
            self.expect_ack(position, slot, route, attempt);
            let slot_recipients = SlotRecipients {
                slot,
                epoch: route.epoch,
                redelivered: self.pushes[position].maybe_delivered.contains(slot),
                uids,
            };
            let to = relay_for(ctx, route.leader);
            match msgs.iter_mut().find(|(other, _)| *other == to) {
                Some((_, recipients)) => recipients.push(slot_recipients),
                None => {
                    let mut recipients = PushRecipients::with_capacity(page.len() / usize::from(ctx.config.shards));
                    recipients.push(slot_recipients);
                    msgs.push((to, recipients));
                }
            }
        }
        self.current = Some((number, slots));
        let (id, source_route) =
            (PushId { reply_to: ctx.local_address(source.channel), number, attempt }, ctx.routes().get(source.slot));
        let source = (source.slot, if source_route.leader == ctx.me() { source_route.epoch } else { Epoch(0) });
        for (to, recipients) in msgs {
            ctx.counters.channel.pushes_remote += u64::from(!ctx.is_local(to));
            let deliveries = self.pushes[position].deliveries.clone();
            ctx.send_work(to, Work::Push(Box::new(Push { id, source, recipients, deliveries })));
        }
    }

    fn expect_ack(&mut self, position: usize, slot: SlotId, route: Route, first_attempt: u64) {
        let fresh = SlotInFlight { slot, route, first_attempt, unacked: 1, ack_deadline: None };
        match self.find_in_flight(slot) {
            Ok(at) if self.in_flight[at].unacked > 0 => self.in_flight[at].unacked += 1,
            Ok(at) => self.in_flight[at] = fresh,
            Err(at) => self.in_flight.insert(at, fresh),
        }
        let push = &mut self.pushes[position];
        match push.find_awaited_ack(slot, push.number) {
            Ok(at) => push.awaited_acks[at].pages += 1,
            Err(at) => push.awaited_acks.insert(at, AwaitedAck { slot, number: push.number, pages: 1 }),
        }
    }

    /// Ends the current push after its last page was sent. If the queue uses too much memory and the push's messages
    /// are stored, drops them from memory. They can be reloaded from the log.
    pub fn finish_send(&mut self) {
        let Some((number, slots)) = self.current.take() else { return };
        let position = self.position_of(number);
        let push = &mut self.pushes[position];
        push.sent_up_to.retain(|slot, _| !slots.contains(*slot));
        if self.bytes > limits::PENDING_PUSH_EVICT_BYTES && !push.seqs.is_empty() {
            self.bytes -= push.evict();
        }
    }

    /// Sends a push whose recipients fit in one page.
    pub fn send_single_page(
        &mut self,
        ctx: &mut Router,
        position: usize,
        source: PushSource<'_>,
        all_targets: &PushTargets,
    ) {
        self.start_send(ctx, position, Some(all_targets));
        self.send_page(ctx, source, all_targets, &Text::default());
        self.finish_send();
    }

    /// Handles an ack. Records the offline recipients if the push was accepted, and marks the push as failed for the
    /// ack's slots otherwise.
    pub fn on_ack(&mut self, ctx: &mut Ctx, ack: PushAck) {
        let PushAck { id, slots, outcome, offline } = ack;
        let mut slots: SlotSet = slots.into_iter().filter(|slot| self.count_ack(ctx, *slot, id, outcome)).collect();
        // The loop handles more than one push only if the acked push was split after it was sent.
        for position in self.position_of(id.number)..self.len() {
            let push = &mut self.pushes[position];
            slots = slots.iter().filter(|slot| push.take_awaited_ack(*slot, id.number)).collect();
            if slots.is_empty() {
                return;
            }
            if outcome != PushOutcome::Accepted {
                slots.iter().for_each(|slot| self.fail_push(ctx, position, slot, outcome));
                continue;
            }
            // Ignore the offline recipients in slots for which another page failed. The retry sends all pages to those
            // slots again, so these recipients would be reported twice.
            let should_count = |slot| {
                slots.contains(slot) && (!push.missing_slots.contains(slot) || push.sent_up_to.contains_key(&slot))
            };
            let before = push.offline.len();
            push.offline
                .extend(offline.iter().filter(|(_, a)| should_count(slot_of(&a.uid, ctx.config.slots))).cloned());
            self.offline_count += push.offline.len() - before;
        }
    }

    /// Counts an ack in the in-flight state of `slot`. Returns `false` if the ack was already abandoned.
    fn count_ack(&mut self, ctx: &Ctx, slot: SlotId, id: PushId, outcome: PushOutcome) -> bool {
        let expects_ack = |f: &&mut SlotInFlight| f.first_attempt <= id.attempt && f.unacked > 0;
        let Some(in_flight) = self.find_in_flight(slot).ok().map(|at| &mut self.in_flight[at]).filter(expects_ack)
        else {
            return false;
        };
        in_flight.unacked -= 1;
        if outcome != PushOutcome::Accepted {
            in_flight.ack_deadline.get_or_insert(ctx.now.mono + limits::PUSH_ACK_GRACE);
        }
        true
    }

    /// Records that `slot` did not accept the push at `position`. The push is normally sent again later. A transient
    /// push is abandoned instead if it has expired or may already have been delivered.
    fn fail_push(&mut self, ctx: &mut Ctx, position: usize, slot: SlotId, outcome: PushOutcome) {
        let push = &mut self.pushes[position];
        // If the push had several pages, the slot may have accepted another page.
        let (number, maybe_delivered) = (push.number, outcome == PushOutcome::Unknown || push.paged);
        if let Some((_, slots)) = self.current.as_mut().filter(|(current, _)| *current == number) {
            slots.remove(slot);
        }
        push.sent_up_to.remove(&slot);
        // Transient messages are delivered at most once (INV-12).
        if push.seqs.is_empty() && (maybe_delivered || push.deliveries.is_empty()) {
            ctx.counters.pusher.pushes_abandoned += 1;
            return push.missing_slots.remove(slot);
        }
        ctx.counters.channel.pushes_retried += 1;
        self.offline_count -= push.offline.extract_if(.., |(_, a)| slot_of(&a.uid, ctx.config.slots) == slot).count();
        push.missing_slots.insert(slot);
        if maybe_delivered {
            push.maybe_delivered.insert(slot);
        }
        self.mark_missed(slot, number);
    }

    /// Stops waiting for acks from the slots that match `predicate`. Their pushes fail with an unknown outcome.
    fn abandon_acks(&mut self, ctx: &mut Ctx, predicate: impl Fn(&SlotInFlight) -> bool) {
        let slots: SlotSet = self.in_flight.iter().filter(|f| predicate(f)).map(|f| f.slot).collect();
        if slots.is_empty() {
            return;
        }
        self.in_flight.retain(|f| !slots.contains(f.slot));
        for position in 0..self.len() {
            for awaited in core::mem::take(&mut self.pushes[position].awaited_acks) {
                if slots.contains(awaited.slot) {
                    self.fail_push(ctx, position, awaited.slot, PushOutcome::Unknown);
                } else {
                    self.pushes[position].awaited_acks.push(awaited);
                }
            }
        }
    }

    /// Abandons the acks that are awaited from the node process `process`, because the link to it is down.
    pub fn on_link_down(&mut self, ctx: &mut Ctx, process: ShardAddr) {
        self.abandon_acks(ctx, |f| f.route.leader.is_same_process(process));
    }

    /// Starts a short grace period for the acks of each slot whose route has changed.
    ///
    /// In this period the former slot leader can report which pushes it did not deliver. No user has received those
    /// pushes, so they can be resent without the redelivery mark, even if they are transient.
    pub fn on_routes_changed(&mut self, ctx: &Router) {
        for in_flight in self.in_flight.iter_mut().filter(|f| f.route != ctx.routes().get(f.slot)) {
            in_flight.ack_deadline.get_or_insert(ctx.now.mono + limits::PUSH_ACK_GRACE);
        }
    }

    pub fn on_timer(&mut self, ctx: &mut Router) {
        let now = ctx.now.mono;
        self.abandon_acks(ctx, |f| f.ack_deadline.is_some_and(|deadline| deadline <= now));
        self.compact(ctx);
    }

    /// Removes and returns the oldest push if every slot has accepted it.
    pub fn pop_accepted(&mut self) -> Option<PendingPush> {
        let current = self.current.as_ref().map(|(number, _)| *number);
        let push = self
            .pushes
            .pop_front_if(|p| p.missing_slots.is_empty() && p.awaited_acks.is_empty() && Some(p.number) != current)?;
        self.bytes -= push.bytes();
        self.offline_count -= push.offline.len();
        Some(push)
    }
}
