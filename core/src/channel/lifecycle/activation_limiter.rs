//! Admission control for SENDs to channels that their authority does not lead in memory (semantics 2.3.5).
//!
//! Activating a channel costs several times as much as a message to a channel in memory. Without a limit, the
//! activations of an overloaded shard slow each other down until their SENDs time out. A shard therefore runs a limited
//! number of them, and each holds a [`Permit`]. Further SENDs wait in `activation_queue.rs`, before any load or
//! proposal, so a SEND that is rejected there leaves nothing behind. SENDs to managed channels (`control.rs`) never
//! wait here. A channel that is in memory only as a follower needs a permit, because its new leader must recover it.
//!
//! A permit is held until the work that the first SEND causes is done: the channel exists, the participants have their
//! membership rows, the message is committed and pushed, and the followers have stored it. Each of these steps
//! therefore slows down admission instead of accumulating work. `memory_limit.rs` does the same for quiescing.

use super::activation_queue::ActivationQueue;
use crate::channel::limits;
use crate::channel::{Channel, ChannelTimer, Channels};
use crate::ctx::TimerState;
use crate::ids::{ChannelKey, NodeId};
use crate::map::BTreeSet;
use crate::pools::Handler;
use crate::raft::group::RaftGroup;
use crate::raft::leader::Progress;
use crate::rate_limit::{NEW_CHAT_BYTES, has_byte_budget};
use crate::router::{Router, ack_unstored};
use crate::shard_msg::{ChannelRef, Notification, SendEvent, SendOutcome};
use crate::slot::Slots;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use wukong_proto::{ReasonCode, Text};

/// The step that an activation waits for.
#[derive(Clone, Copy, Debug)]
enum Stage {
    /// The channel has not appended its first SENDs yet.
    Append,
    /// The entries up to this seq must be committed and pushed, and the membership rows must exist.
    Commit(u64),
    /// The followers must store the entries up to this seq.
    Followers(u64),
}

/// An activation in flight.
#[derive(Clone, Debug)]
struct Permit {
    channel: ChannelRef,
    /// The sender toward whose share the activation counts.
    sender: Text,
    stage: Stage,
    /// The time at which the permit is released even if the activation is not done. A channel that waits for an
    /// unavailable node causes no work, and must not block other channels.
    deadline: Instant,
}

/// The activations that SENDs cause on one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct ActivationLimiter {
    queue: ActivationQueue,
    /// The permits, in the order in which they are checked.
    permits: VecDeque<Permit>,
    /// The nodes that activations do not wait for, because they missed `limits::ACTIVATION_FOLLOWER_TIMEOUT` and have
    /// not kept up since. A node with a hung disk therefore does not limit the other nodes.
    stalled_followers: BTreeSet<NodeId>,
    timer: TimerState,
}

impl ActivationLimiter {
    /// Returns a measure of the pending work, which is 0 when no SEND waits and no activation is in flight.
    pub fn in_flight(&self) -> usize {
        self.queue.len() + self.permits.len() + self.queue.sender_count()
    }

    /// Returns whether `channel` has recent entries that a follower is still expected to store. A follower that is
    /// disconnected or stalled does not count.
    pub fn awaits_follower(&self, ctx: &Router, channel: &Channel) -> bool {
        let is_awaited = |follower: &Progress| {
            follower.durable.index < channel.last_seq() && !self.stalled_followers.contains(&follower.peer.node)
        };
        ctx.now.mono < channel.last_active + limits::ACTIVATION_FOLLOWER_TIMEOUT
            && channel.replica.group().is_some_and(|group| connected_followers(ctx, group).any(is_awaited))
    }
}

/// Returns the progress of the connected followers of `group`. A learner counts only after it has responded, because it
/// takes no part in channels while it receives the slot's log.
fn connected_followers<'a>(ctx: &'a Router, group: &'a RaftGroup) -> impl Iterator<Item = &'a Progress> {
    group.peer_progress().iter().filter(move |follower| {
        ctx.is_linked_to(follower.peer) && (follower.last_seen.is_some() || group.membership().is_voter(follower.peer))
    })
}

impl Permit {
    /// Advances the stage as far as the state of `channel` allows. Returns `true` if the permit can be released.
    fn advance(&mut self, ctx: &Router, channel: &Channel, stalled_followers: &mut BTreeSet<NodeId>) -> bool {
        let now = ctx.now.mono;
        let write = &channel.write;
        if !channel.lifecycle.is_managed() || channel.lifecycle.is_stopped() {
            return true;
        }
        // Until the replica leads, `last_appended` can stem from an earlier leadership.
        let has_appended = channel.replica.is_leader() && write.last_appended() > 0;
        // The SENDs may also have been rejected, or may wait for an interceptor, which has its own limits.
        if matches!(self.stage, Stage::Append) && (has_appended || write.is_idle() || write.is_intercepting()) {
            self.stage = Stage::Commit(write.last_appended());
        }
        if let Stage::Commit(seq) = self.stage
            && write.has_directory()
            && channel.hw() >= seq
            && (channel.fanout.is_empty() || channel.distributed() >= seq)
        {
            self.stage = Stage::Followers(seq);
            self.deadline = now + limits::ACTIVATION_FOLLOWER_TIMEOUT;
        }
        let Stage::Followers(seq) = self.stage else { return self.deadline <= now };
        let Some(group) = channel.replica.group().filter(|_| seq > 0) else { return true };
        let mut is_done = true;
        for Progress { peer, durable, .. } in connected_followers(ctx, group) {
            if durable.index >= seq {
                stalled_followers.remove(&peer.node);
            } else if self.deadline <= now {
                stalled_followers.insert(peer.node);
            } else {
                is_done &= stalled_followers.contains(&peer.node);
            }
        }
        is_done
    }
}

impl Channels {
    /// Returns the number of activations in flight that SENDs have caused.
    #[must_use]
    pub fn activation_count(&self) -> usize {
        self.activations.limiter.permits.len()
    }

    /// Returns the number of SENDs that wait for the activation of their channel.
    #[must_use]
    pub const fn waiting_send_count(&self) -> usize {
        self.activations.limiter.queue.len()
    }

    /// Activates the channel `key` for a SEND as soon as the limits allow it. The channel must not be managed.
    pub(in crate::channel) fn request_activation(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        key: ChannelKey,
        event: Box<SendEvent>,
    ) {
        // In both cases the channel would not accept the SEND, so it need not be loaded.
        if event.deadline <= ctx.now.mono {
            return ack_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
        if ctx.is_after_gap(&event) {
            return ctx.finish_send(&event, SendOutcome::OutOfOrder);
        }
        if !self.activations.limiter.queue.has_capacity(ctx, &event) {
            // The owner holds a client's SEND during a burst, because the mobile SDKs would not resend it.
            if event.conn.id.call().is_none() && !self.activations.limiter.queue.is_overloaded(ctx) {
                ctx.counters.overload.queue_refusals += 1;
                return ctx.finish_send(&event, SendOutcome::QueueFull);
            }
            return reject(ctx, &event);
        }
        self.activations.limiter.queue.push(ctx, key, event);
        self.start_activations(ctx, slots);
    }

    /// Passes the waiting SENDs of the channel `key` to that channel, which activates it if necessary.
    #[inline]
    pub(in crate::channel) fn release_waiting_sends(&mut self, ctx: &mut Router, slots: &mut Slots, key: &ChannelKey) {
        if self.waiting_send_count() > 0 {
            for (_, event) in self.activations.limiter.queue.take_channel(ctx, key) {
                self.enqueue_send(ctx, slots, event);
            }
        }
    }

    /// Runs at the end of every turn. Releases the permits of finished activations, frees memory, and starts the
    /// activations for which there is capacity now.
    pub(in crate::channel) fn advance_activations(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.release_permits(ctx);
        self.start_activations(ctx, slots);
        let needs_memory = self.reclaim_memory(ctx, slots);
        let limiter = &mut self.activations.limiter;
        if needs_memory || limiter.in_flight() > 0 {
            let at = ctx.now.mono + limits::ACTIVATION_TICK.min(ctx.config.timeouts.activation_wait);
            ctx.arm_by(ChannelTimer::Activations, &mut limiter.timer, at);
        } else {
            ctx.arm(ChannelTimer::Activations, &mut limiter.timer, Instant::NEVER);
        }
    }

    /// Rejects the overdue SENDs. The end of the turn does all other work, and arms the timer again.
    pub(in crate::channel) fn on_activations_timer(&mut self, ctx: &mut Router) {
        self.activations.limiter.timer.mark_fired();
        for id in self.activations.limiter.queue.find_overdue(ctx) {
            self.reject_ticket(ctx, id);
        }
    }

    /// Returns the waiting SENDs to their owners if this shard no longer serves their slot, or is transferring it.
    pub fn return_waiting_sends(&mut self, ctx: &mut Router, slots: &Slots) {
        let queue = &mut self.activations.limiter.queue;
        for id in queue.find(|ticket| !slots.leads(ticket.slot) || slots.is_redirecting_sends(ticket.slot)) {
            for event in queue.remove(ctx, id).into_iter().flat_map(|ticket| ticket.into_sends()) {
                ctx.finish_send(&event, SendOutcome::Moved);
            }
        }
    }

    fn reject_ticket(&mut self, ctx: &mut Router, id: u64) {
        if let Some(ticket) = self.activations.limiter.queue.remove(ctx, id) {
            ticket.into_sends().for_each(|event| reject(ctx, &event));
        }
    }

    /// Checks the permits in round-robin order, until `limits::ACTIVATION_SCAN_MAX` of them were found in use.
    fn release_permits(&mut self, ctx: &Router) {
        let ActivationLimiter { queue, permits, stalled_followers, .. } = &mut self.activations.limiter;
        let mut in_use = 0;
        while in_use < limits::ACTIVATION_SCAN_MAX.min(permits.len())
            && let Some(mut permit) = permits.pop_front()
        {
            let ChannelRef { index, activation } = permit.channel;
            let channel = self.slab.get(index as usize).filter(|channel| channel.activation == activation);
            if channel.is_none_or(|channel| permit.advance(ctx, channel, stalled_followers)) {
                queue.release_share(ctx, &permit.sender);
            } else {
                permits.push_back(permit);
                in_use += 1;
            }
        }
    }

    fn start_activations(&mut self, ctx: &mut Router, slots: &mut Slots) {
        while self.activation_count() < ctx.config.activations_max
            && let Some((id, ticket)) = self.activations.limiter.queue.next(ctx)
        {
            let key = ticket.channel.clone();
            if ticket.deadline <= ctx.now.mono {
                self.reject_ticket(ctx, id);
            } else if self.is_managed(&key) {
                // A read or a repair has activated the channel in the meantime.
                self.release_waiting_sends(ctx, slots, &key);
            } else if self.by_key.contains_key(&key) || self.ensure_capacity(ctx, true) {
                self.start_activation(ctx, slots, id, &key);
            } else {
                return;
            }
        }
    }

    /// Activates the channel `key` of the ticket `id`.
    fn start_activation(&mut self, ctx: &mut Router, slots: &mut Slots, id: u64, key: &ChannelKey) {
        let sender = self.activations.limiter.queue.acquire_share(id).expect("an eligible ticket has a sender");
        self.release_waiting_sends(ctx, slots, key);
        let limiter = &mut self.activations.limiter;
        // The SENDs may have been rejected instead, for example because the disk has become full.
        let Some(&index) = self.by_key.get(key) else { return limiter.queue.release_share(ctx, &sender) };
        let channel = self.slab[index as usize].to_ref(index);
        let deadline = ctx.now.mono + limits::ACTIVATION_TIMEOUT;
        limiter.permits.push_back(Permit { channel, sender, stage: Stage::Append, deadline });
    }
}

/// Rejects a SEND with `RateLimit` because its channel could not be activated in time.
fn reject(ctx: &mut Router, event: &SendEvent) {
    ctx.counters.overload.queue_refusals += 1;
    ctx.counters.channel.activation_refusals += 1;
    ctx.count_error(Handler::ChannelEnqueue);
    ack_unstored(ctx, event, ReasonCode::RATE_LIMIT);
}

impl Channel {
    /// Charges the creation of this channel to the rate limit of the client that sent its first message. Does nothing
    /// if the channel already exists, or if that message comes from an API call.
    pub(super) fn charge_new_chat(&self, ctx: &mut Router) {
        let first_send = self.write.first_queued().filter(|event| event.conn.id.call().is_none());
        if let Some(event) = first_send.filter(|_| self.lifecycle.control.is_new()) {
            let to = ctx.leader_for_key(&event.from_uid).shard;
            ctx.notify(to, Notification::NewChat { conn: event.conn, uid: event.from_uid.clone() });
            // The owner charges nothing for a transient message.
            if event.flags.no_persist() && has_byte_budget(ctx) && !ctx.is_system_uid(&event.from_uid) {
                ctx.notify(to, Notification::StoredBytes { uid: event.from_uid.clone(), bytes: NEW_CHAT_BYTES });
            }
        }
    }
}
