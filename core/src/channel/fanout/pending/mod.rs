//! Tracks the pushes of one channel until the slots of all recipients have accepted them (semantics 5.9).
//!
//! A *push* is a batch of messages. It is sent along a slot's *route* (the slot's leader and epoch), and the slot's
//! leader responds with an ack. The members of a large channel are read in *pages*, and the push is sent once for each
//! page. A slot has *missed* a push if the push could not be sent to it or was not accepted. Sending a push
//! needs *credit*, which provides backpressure between shards.
//!
//! One rule preserves the message order. A push is sent to a slot only if the slot has missed no earlier push, and all
//! earlier unacked pushes to that slot used the same route. A route that loses one push also loses all later ones. A
//! later message therefore cannot overtake an earlier one that must be sent again.

mod acks;
mod memory;
mod safety;

use super::floors::MemberFloors;
use super::recipients::{PushTargets, slots_of};
use crate::channel::ChannelRun;
use crate::channel::limits;
use crate::ctx::Ctx;
use crate::ids::{ConnRef, Epoch, Feed, ShardAddr, ShardId, SlotId, SlotSet};
use crate::instrument::{SimOnly, Site};
use crate::map::BTreeMap;
use crate::route::Route;
use crate::router::Router;
use crate::shard_msg::{ChannelRef, Deliveries, Push, PushId, PushRecipients, SlotRecipients, Uids, Work, WorkClass};
use crate::store::hooks::OfflineRecipient;
use crate::time::Instant;
use acks::{AwaitedAcks, PausedSlot};
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::ops::Range;
use smallvec::SmallVec;
use wukong_proto::Text;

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
    /// The outstanding acks. If the push is split, both parts wait for them.
    awaited_acks: SmallVec<[AwaitedAcks; 1]>,
    unaccepted_pages: SimOnly<safety::UnacceptedPages>,
}

/// The channel that sends a push.
#[derive(Clone, Copy, Debug)]
pub(super) struct PushSource<'a> {
    pub channel: ChannelRef,
    pub slot: SlotId,
    /// The visitor, if this is a customer service channel or a visitors channel. The visitor is always part of the
    /// first page of members, although the pages are otherwise in uid order.
    pub visitor: Option<&'a str>,
    /// The floors of the recipients, or `None` if they have none.
    pub floors: Option<&'a MemberFloors>,
}

/// The queue of pushes that at least one slot has not accepted yet.
#[derive(Clone, Debug, Default)]
pub(super) struct PendingPushes {
    /// The pushes, sorted by number.
    pushes: VecDeque<PendingPush>,
    next_number: u64,
    /// Whether the pushes are addressed directly to users.
    has_no_channel: bool,
    /// For each slot that has missed a push: a lower bound on the number of the oldest push that it missed.
    first_missed: BTreeMap<SlotId, u64>,
    /// The routes that the unacked pushes used, indexed by slot. Not valid for the slots in `paused`. `None` until
    /// the first push is sent.
    routes: Option<Arc<[Route]>>,
    /// The slots that get no pushes for now.
    paused: BTreeMap<SlotId, PausedSlot>,
    /// The number of the push that is being sent, and the slots to which it is being sent.
    current: Option<(u64, SlotSet)>,
    /// The remote shards whose credit was offered to the channel while it was reading members. The next push to each of
    /// them needs no credit, because other waiters use it up before the members are loaded.
    reservations: Vec<ShardAddr>,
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
pub(super) fn relay_for(ctx: &Router, leader: ShardAddr) -> ShardAddr {
    let remote_peer = if ctx.is_local(leader) { None } else { ctx.peer(leader.node()) };
    remote_peer.map_or(leader, |peer| leader.with_shard(ShardId(ctx.me().id().0 % peer.shards.max(1))))
}

impl PendingPush {
    /// Returns the slots to which the push must still be sent.
    pub const fn missing_slots(&self) -> &SlotSet {
        &self.missing_slots
    }

    /// Returns the members in `uids` to whom this push was not sent yet. All of `uids` belong to `slot`.
    ///
    /// If any page was already sent, `visitor` is omitted, because the first page includes the visitor.
    fn unsent_uids(&self, slot: SlotId, uids: &Uids, visitor: Option<&str>) -> Uids {
        let Some(last) = self.sent_up_to.get(&slot).filter(|last| !last.is_empty()) else { return uids.clone() };
        uids.iter().filter(|uid| *uid > last && Some(uid.as_str()) != visitor).cloned().collect()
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
        self.has_missed() || self.is_full() || !self.paused.is_empty()
    }

    /// Returns whether the slots of `leader` miss a push for lack of credit.
    ///
    /// A channel instead pauses for the credit of a local shard. Pushes without a channel cannot, because one busy
    /// shard would then delay those of all users.
    fn lacks_credit(&self, ctx: &Router, leader: ShardAddr) -> bool {
        (self.has_no_channel || !ctx.is_local(leader)) && !ctx.has_credit(relay_for(ctx, leader), WorkClass::Push)
    }

    /// Makes `key` wait for each shard whose credit a missed push needs.
    pub fn wait_for_missing_credit(&self, ctx: &mut Router, key: ChannelRun) {
        for slot in self.first_missed.keys() {
            let leader = ctx.routes().get(*slot).leader;
            if self.lacks_credit(ctx, leader) {
                ctx.wait_for_credit(relay_for(ctx, leader), WorkClass::Push, key);
            }
        }
    }

    /// Reserves the remote credit that is being offered to a channel that must first read members.
    pub fn reserve_served_credit(&mut self, ctx: &mut Router) {
        if let Some(relay) = ctx.served_remote_push_target().filter(|relay| !self.reservations.contains(relay)) {
            cover!(ctx, "remote credit reserved for a paged push");
            self.reservations.push(relay);
        }
    }

    fn has_reservation(&self, ctx: &Router, leader: ShardAddr) -> bool {
        let relay = relay_for(ctx, leader);
        self.reservations.contains(&relay) && ctx.may_exceed_push_credit(relay)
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
        let number = self.next_number;
        let count = deliveries.len() as u64;
        let first_seq = deliveries.first().map_or(0, |d| d.seq());
        // Transient messages have seq 0, which gives an empty range.
        let seqs = first_seq..deliveries.last().filter(|_| first_seq > 0).map_or(0, |d| d.seq() + 1);
        self.next_number += count.max(seqs.end - seqs.start);
        self.has_no_channel |= !targets.is_empty();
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
        let number = self.next_number;
        let missing_slots = SlotSet::all(ctx.config.slots);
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

    fn mark_missed(&mut self, slot: SlotId, number: u64) {
        let first_missed = self.first_missed.entry(slot).or_insert(number);
        *first_missed = number.min(*first_missed);
    }

    /// Returns whether push `number` may be sent to `slot` now. The ordering rule in the module documentation must
    /// allow it, and the slot must not lack credit, unless it has a reservation.
    fn can_send(&self, ctx: &Router, slot: SlotId, number: u64) -> bool {
        let leader = ctx.routes().get(slot).leader;
        self.first_missed.get(&slot).is_none_or(|first_missed| *first_missed >= number)
            && !self.paused.contains_key(&slot)
            && (!self.lacks_credit(ctx, leader) || self.has_reservation(ctx, leader))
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
        self.update_routes(ctx);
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
        self.update_routes(ctx);
        let push = &mut self.pushes[position];
        let number = push.number;
        let mut missing_slots = core::mem::take(&mut push.missing_slots);
        push.paged |= all_targets.is_none();
        if let Some(all_targets) = all_targets {
            missing_slots = missing_slots.intersection(&slots_of(all_targets));
        }
        let ready: SlotSet = missing_slots.iter().filter(|slot| self.can_send(ctx, *slot, number)).collect();
        missing_slots.remove_all(&ready);
        ctx.counters.channel.pushes_deferred += u64::from(!missing_slots.is_empty());
        missing_slots.iter().for_each(|slot| self.mark_missed(slot, number));
        self.pushes[position].missing_slots = missing_slots;
        self.pushes[position].check_resend(&ready);
        self.current = Some((number, ready));
        self.is_sending()
    }

    /// Returns whether the current push is still being sent to at least one slot.
    pub fn is_sending(&self) -> bool {
        self.current.as_ref().is_some_and(|(_, slots)| !slots.is_empty())
    }

    /// Stops sending the current push to the slots of `page` that cannot receive it now. A later retry continues after
    /// the member `after`, who is the last one of the previous page.
    pub fn skip_blocked_slots(&mut self, ctx: &Router, page: &PushTargets, visitor: Option<&str>, after: &Text) {
        self.update_routes(ctx);
        let Some((number, mut slots)) = self.current.take() else { return };
        let position = self.position_of(number);
        for (slot, uids) in page {
            if slots.contains(*slot)
                && !self.can_send(ctx, *slot, number)
                && !self.pushes[position].unsent_uids(*slot, uids, visitor).is_empty()
            {
                slots.remove(*slot);
                self.mark_missed(*slot, number);
                self.pushes[position].missing_slots.insert(*slot);
                let sent_up_to = self.pushes[position].sent_up_to.entry(*slot).or_default();
                *sent_up_to = after.max(sent_up_to).clone();
            }
        }
        self.current = Some((number, slots));
    }

    /// Sends the current push to one page of its recipients. The caller must have called [`Self::start_send`] or
    /// [`Self::skip_blocked_slots`] just before.
    ///
    /// Each local shard and each remote node gets at most one shard message.
    pub fn send_page(&mut self, ctx: &mut Router, source: PushSource<'_>, page: &PushTargets) {
        let Some((number, slots)) = &self.current else { return };
        let number = *number;
        let position = self.position_of(number);
        let attempt = ctx.pushes.next_attempt_id();
        let push = &mut self.pushes[position];
        let mut sent = SlotSet::default();
        let mut lost = None;
        let mut msgs: SmallVec<[(ShardAddr, PushRecipients); 2]> = SmallVec::new();
        for (slot, uids) in page.iter().filter(|(slot, _)| slots.contains(*slot)) {
            let slot = *slot;
            let uids = push.unsent_uids(slot, uids, source.visitor);
            let route = ctx.routes().get(slot);
            if uids.is_empty() {
                continue;
            }
            sent.insert(slot);
            push.record_page(ctx, (slot, attempt), &uids, source.visitor);
            let may_be_lost = push.paged && lost.is_none() && !ctx.is_local(route.leader);
            if may_be_lost && ctx.instruments.inject(Site::PushPageLost, slot) {
                lost = Some(slot);
                continue;
            }
            let to = relay_for(ctx, route.leader);
            let at = msgs.iter().position(|(other, _)| *other == to).unwrap_or_else(|| {
                msgs.push((to, PushRecipients::with_capacity(page.len() / usize::from(ctx.config.shards))));
                msgs.len() - 1
            });
            let redelivered = push.maybe_delivered.contains(slot);
            msgs[at].1.push(SlotRecipients { slot, epoch: route.epoch, redelivered, uids });
        }
        if !sent.is_empty() {
            push.awaited_acks.push(AwaitedAcks { attempt, slots: sent });
        }
        let id = PushId { reply_to: ctx.local_address(source.channel), number, attempt };
        let source_route = ctx.routes().get(source.slot);
        let with_floors = source.floors.map(|floors| {
            let mut deliveries = push.deliveries.clone();
            deliveries.iter_mut().for_each(|delivery| floors.apply(delivery));
            deliveries
        });
        let source = (source.slot, if source_route.leader == ctx.me() { source_route.epoch } else { Epoch(0) });
        for (to, recipients) in msgs {
            ctx.counters.channel.pushes_remote += u64::from(!ctx.is_local(to));
            let deliveries = with_floors.as_ref().unwrap_or(&push.deliveries).clone();
            let boxed = ctx.spare_boxes.box_push(Push { id, source, recipients, deliveries });
            if self.reservations.contains(&to) {
                ctx.send_reserved_work(to, Work::Push(boxed));
            } else {
                ctx.send_work(to, Work::Push(boxed));
            }
        }
        lost.into_iter().for_each(|slot| self.pause(ctx, slot));
    }

    /// Ends the current push after its last page was sent. If the queue uses too much memory and the push's messages
    /// are stored, drops them from memory. They can be reloaded from the log.
    pub fn finish_send(&mut self, ctx: &Router) {
        let Some((number, slots)) = self.current.take() else { return };
        self.reservations
            .retain(|relay| slots.iter().all(|slot| relay_for(ctx, ctx.routes().get(slot).leader) != *relay));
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
        self.send_page(ctx, source, all_targets);
        self.finish_send(ctx);
    }

    /// Removes and returns the oldest push if every slot has accepted it.
    pub fn pop_accepted(&mut self) -> Option<PendingPush> {
        self.remove_if_accepted(0)
    }

    /// Removes and returns push `number` if every slot has accepted it. Not for stored messages, which must leave the
    /// queue in order.
    pub fn remove_accepted(&mut self, number: u64) -> Option<PendingPush> {
        let position = self.pushes.binary_search_by_key(&number, |push| push.number).ok()?;
        self.remove_if_accepted(position)
    }

    fn remove_if_accepted(&mut self, position: usize) -> Option<PendingPush> {
        let push = self.pushes.get(position)?;
        let is_current = self.current.as_ref().is_some_and(|(number, _)| *number == push.number);
        if is_current || !push.missing_slots.is_empty() || !push.awaited_acks.is_empty() {
            return None;
        }
        self.bytes -= push.bytes();
        self.offline_count -= push.offline.len();
        self.pushes.remove(position)
    }
}
