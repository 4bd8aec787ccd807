//! The queue of SENDs whose channel is not in memory yet. `activation_limiter.rs` decides when to serve it.
//!
//! The waiting SENDs of one sender to one channel share a *ticket*. A ticket passes two stages:
//!
//! 1. It waits in its sender's *backlog* while the sender uses its whole share of the shard's activations. One sender's
//!    burst therefore neither delays other senders nor causes their SENDs to be rejected.
//! 2. It is *eligible*, and waits for a free activation together with the eligible tickets of all other senders.

use crate::channel::limits;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId, slot_of};
use crate::map::{BTreeMap, BTreeSet};
use crate::shard_msg::SendEvent;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use smallvec::SmallVec;
use wukong_proto::Text;

/// The waiting SENDs of one sender to one channel.
#[derive(Clone, Debug)]
pub(super) struct Ticket {
    /// The channel to activate.
    pub channel: ChannelKey,
    /// The slot of `channel`.
    pub slot: SlotId,
    sender: Text,
    /// The SENDs in arrival order, each with its arrival number.
    sends: SmallVec<[(u64, Box<SendEvent>); 1]>,
    /// The deadline of the first SEND.
    pub deadline: Instant,
    /// Whether one of the SENDs comes from an API call.
    from_api: bool,
    /// The time at which the ticket became eligible. `NEVER` while it is in its sender's backlog.
    eligible_at: Instant,
}

impl Ticket {
    /// Returns the SENDs in arrival order.
    pub fn into_sends(self) -> impl Iterator<Item = Box<SendEvent>> {
        self.sends.into_iter().map(|(_, event)| event)
    }

    /// Returns the number of activations that the ticket's sender may use at a time.
    fn sender_share(&self, ctx: &Ctx) -> usize {
        let half = (ctx.config.activations_max / 2).max(1);
        if self.from_api { half } else { half.min(ctx.config.page_sizes.channel_opens as usize) }
    }
}

/// One sender's use of its share of the activations.
#[derive(Clone, Debug, Default)]
struct SenderUsage {
    /// The number of the sender's eligible tickets plus the number of its activations in flight.
    used: usize,
    /// The number of the sender's SENDs in the queue.
    send_count: usize,
    /// The IDs of the tickets that wait for the share.
    backlog: BTreeSet<u64>,
}

/// The SENDs of one shard that wait for the activation of their channel.
#[derive(Clone, Debug, Default)]
pub(super) struct ActivationQueue {
    /// The tickets by ID, which is the arrival number of a ticket's first SEND.
    tickets: BTreeMap<u64, Ticket>,
    /// The ticket IDs by channel and sender.
    by_channel: BTreeMap<(ChannelKey, Text), u64>,
    /// The eligible tickets, as (`Ticket::eligible_at`, ID).
    eligible: BTreeSet<(Instant, u64)>,
    /// The senders that have a ticket or an activation in flight.
    senders: BTreeMap<Text, SenderUsage>,
    /// The number of SENDs in all tickets.
    send_count: usize,
    /// The total size of these SENDs in bytes.
    bytes: usize,
    /// The arrival number of the newest SEND.
    last_number: u64,
    /// The time until which the shard counts as overloaded. See [`Self::find_overdue`].
    overloaded_until: Instant,
}

impl ActivationQueue {
    /// Returns the number of waiting SENDs.
    pub const fn len(&self) -> usize {
        self.send_count
    }

    /// Returns the number of senders that have a waiting SEND or an activation in flight.
    pub fn sender_count(&self) -> usize {
        self.senders.len()
    }

    /// Returns whether `event` may be queued. The second half of the capacity is reserved for senders that have no SEND
    /// in the queue, so that one sender cannot fill it.
    pub fn has_capacity(&self, ctx: &Ctx, event: &SendEvent) -> bool {
        let bytes_max = ctx.write_queue_bytes_max();
        let is_below = |divisor: usize| {
            self.send_count < limits::ACTIVATION_QUEUE_MAX / divisor && self.bytes < bytes_max / divisor
        };
        is_below(2) || (is_below(1) && self.senders.get(&event.from_uid).is_none_or(|usage| usage.send_count == 0))
    }

    /// Returns whether a client's SEND has recently timed out in this queue.
    pub fn is_overloaded(&self, ctx: &Ctx) -> bool {
        ctx.now.mono < self.overloaded_until
    }

    /// Queues a SEND to `channel`.
    pub fn push(&mut self, ctx: &Ctx, channel: ChannelKey, event: Box<SendEvent>) {
        self.last_number += 1;
        self.send_count += 1;
        let usage = self.senders.entry(event.from_uid.clone()).or_default();
        usage.send_count += 1;
        self.bytes += event.size();
        let number = self.last_number;
        let sender = event.from_uid.clone();
        let id = *self.by_channel.entry((channel.clone(), sender.clone())).or_insert(number);
        let ticket = self.tickets.entry(id).or_insert_with(|| Ticket {
            slot: slot_of(&channel.id, ctx.config.slots),
            channel,
            sender: sender.clone(),
            sends: SmallVec::new(),
            deadline: event.deadline,
            from_api: false,
            eligible_at: Instant::NEVER,
        });
        ticket.from_api |= event.conn.id.call().is_some();
        ticket.sends.push((number, event));
        if id == number {
            usage.backlog.insert(id);
            self.promote(ctx, &sender);
        }
    }

    /// Returns the eligible ticket to serve next, with its ID.
    ///
    /// This is normally the oldest one. Under sustained overload, that order would make every accepted SEND wait for
    /// the maximum time. Once the oldest ticket has used up a twelfth of that time, the newest one is served instead.
    ///
    /// An oldest ticket from an API call is never skipped. Such a ticket is not rejected early, so newer tickets
    /// would overtake it for its whole wait.
    pub fn next(&self, ctx: &Ctx) -> Option<(u64, &Ticket)> {
        let oldest = self.eligible.first()?;
        let is_overloaded = ctx.now.mono.since(oldest.0) > ctx.config.timeouts.activation_wait / 12;
        let skips_oldest = is_overloaded && !self.tickets.get(&oldest.1)?.from_api;
        let (_, id) = if skips_oldest { self.eligible.last()? } else { oldest };
        Some((*id, self.tickets.get(id)?))
    }

    /// Returns the IDs of the tickets that match `predicate`, oldest first.
    pub fn find(&self, predicate: impl Fn(&Ticket) -> bool) -> Vec<u64> {
        self.tickets.iter().filter(|(_, ticket)| predicate(ticket)).map(|(id, _)| *id).collect()
    }

    /// Returns the IDs of the tickets that must be rejected, and updates the overload state.
    ///
    /// The mobile SDKs never resend a rejected message, so a client's ticket waits long enough for a burst to end. If
    /// that wait runs out, the overload is sustained, and tickets are rejected early until the rejections cease.
    ///
    /// The message of an API call waits for as long as it can still be stored in time. So does a ticket in its sender's
    /// backlog, because that wait does not indicate that the shard is overloaded.
    pub fn find_overdue(&mut self, ctx: &Ctx) -> Vec<u64> {
        let now = ctx.now.mono;
        let timeouts = ctx.config.timeouts;
        let short_wait = timeouts.activation_wait / 6;
        let wait = if self.is_overloaded(ctx) { short_wait } else { timeouts.activation_wait };
        let has_waited = |ticket: &Ticket| !ticket.from_api && now.since(ticket.eligible_at.min(now)) >= wait;
        let deadline_min = now + timeouts.send / 5;
        let overdue = self.find(|ticket| has_waited(ticket) || ticket.deadline <= deadline_min);
        if overdue.iter().filter_map(|id| self.tickets.get(id)).any(has_waited) {
            self.overloaded_until = now + short_wait * 2;
        }
        overdue
    }

    /// Removes and returns a ticket.
    pub fn remove(&mut self, ctx: &Ctx, id: u64) -> Option<Ticket> {
        let ticket = self.tickets.remove(&id)?;
        self.by_channel.remove(&(ticket.channel.clone(), ticket.sender.clone()));
        self.send_count -= ticket.sends.len();
        let usage = self.senders.get_mut(&ticket.sender)?;
        usage.send_count -= ticket.sends.len();
        self.bytes -= ticket.sends.iter().map(|(_, event)| event.size()).sum::<usize>();
        usage.backlog.remove(&id);
        usage.used -= usize::from(self.eligible.remove(&(ticket.eligible_at, id)));
        self.promote(ctx, &ticket.sender);
        Some(ticket)
    }

    /// Removes the SENDs of all senders to `channel`, and returns them in arrival order with their arrival numbers.
    pub fn take_channel(&mut self, ctx: &Ctx, channel: &ChannelKey) -> SmallVec<[(u64, Box<SendEvent>); 1]> {
        let first = (channel.clone(), Text::EMPTY);
        let mut sends = SmallVec::<[_; 1]>::new();
        while let Some(((key, _), &id)) = self.by_channel.range(&first..).next()
            && key == channel
            && let Some(ticket) = self.remove(ctx, id)
        {
            sends.extend(ticket.sends);
        }
        sends.sort_unstable_by_key(|(number, _)| *number);
        sends
    }

    /// Counts an activation toward the share of the sender of the ticket `id`, until [`Self::release_share`] is called.
    /// Returns that sender.
    pub fn acquire_share(&mut self, id: u64) -> Option<Text> {
        let sender = &self.tickets.get(&id)?.sender;
        self.senders.get_mut(sender)?.used += 1;
        Some(sender.clone())
    }

    /// Records that an activation of `sender` has ended.
    pub fn release_share(&mut self, ctx: &Ctx, sender: &Text) {
        if let Some(usage) = self.senders.get_mut(sender) {
            usage.used -= 1;
            self.promote(ctx, sender);
        }
    }

    /// Makes tickets from the backlog of `sender` eligible, up to the sender's share.
    fn promote(&mut self, ctx: &Ctx, sender: &Text) {
        let Some(usage) = self.senders.get_mut(sender) else { return };
        while let Some(id) = usage.backlog.first().copied()
            && let Some(ticket) = self.tickets.get_mut(&id)
            && usage.used < ticket.sender_share(ctx)
        {
            usage.backlog.pop_first();
            usage.used += 1;
            ticket.eligible_at = ctx.now.mono;
            self.eligible.insert((ticket.eligible_at, id));
        }
        if usage.used == 0 {
            self.senders.remove(sender);
        }
    }
}
