//! Passes a SEND to the interceptors. This is the last stage before the append, after authorization and the duplicate
//! check (semantics 9.2.3).
//!
//! An *interceptor* is an external service, such as a plugin, that can reject a message or change its payload.
//!
//! The messages of one sender are checked concurrently but are appended in their original order. They do not block the
//! messages of other senders.
//!
//! An interceptor can take seconds, and the sender may be banned or removed from the channel in the meantime. An
//! allowed message is therefore authorized again. That needs a lookup of the sender's bans, unless the shard knows that
//! the sender has no record.

use super::policy::SendDecision;
use super::queues::AdmittedSend;
use crate::channel::limits;
use crate::channel::{Channel, ChannelRun, Channels};
use crate::hook::intercept::{is_intercepted, is_trusted, to_send_check};
use crate::map::BTreeMap;
use crate::router::{EarlierSends, Router};
use crate::shard_msg::{
    ChannelRef, CheckRequester, ContactCheckRequest, ContactMetadata, InterceptJob, SendEvent, SendOutcome,
    ShardRequest,
};
use crate::store::record::Extras;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// The interceptors' decision: the payload to send, which they may have modified, or the reason for the rejection.
type InterceptResult = Result<Bytes, ReasonCode>;

/// The state of a sender that has messages in an [`InterceptQueue`], or a request for its bans in flight.
#[derive(Clone, Debug, Default)]
struct InterceptedSender {
    /// The value of [`Router::contact_version`] for which `ban` is known. The check by the forwarding shard does not
    /// count, because the sender may have been banned since.
    cache_version: Option<u32>,
    /// The reason with which the sender's ban rejects messages. `None` if the sender is not banned.
    ban: Option<ReasonCode>,
    /// The messages that the interceptors had allowed when `ban` was requested.
    earlier: EarlierSends,
    /// The value of `earlier` for the request for the sender's bans that is in flight.
    loading: Option<EarlierSends>,
    /// Whether the sender's oldest message was allowed, and waits for the data that is needed to authorize it again.
    is_blocked: bool,
}

/// Messages that wait for their own interceptor result, or for the result of an earlier message from the same sender.
#[derive(Clone, Debug, Default)]
pub(super) struct InterceptQueue {
    /// The messages, each with its result. The result is `None` until it arrives.
    sends: VecDeque<(AdmittedSend, Option<InterceptResult>)>,
    senders: BTreeMap<Text, InterceptedSender>,
}

impl InterceptQueue {
    pub fn len(&self) -> usize {
        self.sends.len()
    }

    pub fn sends(&self) -> impl Iterator<Item = &AdmittedSend> {
        self.sends.iter().map(|(admitted, _)| admitted)
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = AdmittedSend> {
        self.senders.retain(|_, sender| sender.loading.is_some());
        self.senders.values_mut().for_each(|sender| sender.is_blocked = false);
        self.sends.drain(..).map(|(a, _)| a)
    }

    /// Fails the oldest message of each blocked sender, because the data to authorize it could not be read.
    pub fn fail_blocked(&mut self) {
        self.blocked_senders().iter().for_each(|sender| self.fail_oldest(sender));
    }

    fn fail_oldest(&mut self, sender: &Text) {
        if let Some(position) = self.first_position_of(sender) {
            self.sends[position].1 = Some(Err(ReasonCode::SYSTEM_ERROR));
        }
    }

    /// Returns the blocked senders, except those that wait for the response to a request for their bans.
    fn blocked_senders(&self) -> Vec<Text> {
        let blocked = self.senders.iter().filter(|(_, sender)| sender.is_blocked && sender.loading.is_none());
        blocked.map(|(uid, _)| uid.clone()).collect()
    }

    /// Removes the state of `sender` if it has neither messages nor a request in flight.
    fn remove_if_unused(&mut self, sender: &Text) {
        if self.first_position_of(sender).is_none() && self.senders.get(sender).is_some_and(|s| s.loading.is_none()) {
            self.senders.remove(sender);
        }
    }

    /// Returns whether `sender` has at least `INTERCEPT_PER_CHANNEL_MAX` messages in this queue. The limit applies to
    /// all of a user's connections together, so that one user cannot fill the queue.
    fn is_full_for(&self, sender: &Text) -> bool {
        let limit = limits::INTERCEPT_PER_CHANNEL_MAX;
        self.sends.len() >= limit && self.sends.iter().filter(|(a, _)| a.event.from_uid == *sender).count() >= limit
    }

    fn first_position_of(&self, sender: &Text) -> Option<usize> {
        self.sends.iter().position(|(a, _)| a.event.from_uid == *sender)
    }

    /// Stores the result for a message and returns its sender. Returns `None` if the message is no longer queued.
    fn set_result(&mut self, message_id: i64, result: InterceptResult) -> Option<Text> {
        let position = self.sends.iter().position(|(a, _)| a.event.message_id == message_id);
        let (admitted, stored_result) = self.sends.get_mut(position?)?;
        *stored_result = Some(result);
        Some(admitted.event.from_uid.clone())
    }

    /// Removes and returns the oldest message of `sender` if its result has arrived.
    fn pop_completed(&mut self, sender: &Text) -> Option<(AdmittedSend, InterceptResult)> {
        let position = self.first_position_of(sender);
        let result = self.sends[position?].1.take()?;
        Some((self.sends.remove(position?)?.0, result))
    }
}

impl Channels {
    /// Passes a new message to the interceptors if any apply to it, and otherwise accepts it.
    ///
    /// A message that needs no interception still waits for earlier messages of its sender, to preserve their order.
    #[inline]
    pub(super) fn intercept_and_accept(&mut self, ctx: &mut Router, index: u32, mut admitted: AdmittedSend) {
        let channel = &mut self.slab[index as usize];
        let result = if is_intercepted(ctx, &admitted.event) {
            if channel.write.admission.intercepting.is_full_for(&admitted.event.from_uid) {
                ctx.counters.overload.queue_refusals += 1;
                return self.fail_send(ctx, index, admitted, SendOutcome::QueueFull);
            }
            // Renew the lease that the second authorization needs for the sender's bans.
            let uid = &admitted.event.from_uid;
            ctx.check_lease(ctx.leader_for_key(uid).shard);
            // A user without a record has no ban.
            let cache_version = ctx.cached_contact(uid).map(|contact| contact.cache_version);
            let sender = InterceptedSender { cache_version, ..InterceptedSender::default() };
            let sender = channel.write.admission.intercepting.senders.entry(uid.clone()).or_insert(sender);
            // A retried SEND keeps its message ID, but needs a lookup from after its new interceptor call.
            for earlier in sender.loading.iter_mut().chain([&mut sender.earlier]) {
                earlier.remove(&admitted.event);
            }
            let job = InterceptJob {
                reply_to: ctx.local_address(CheckRequester::Channel(channel.to_ref(index))),
                deadline: admitted.event.deadline,
                is_trusted: is_trusted(ctx, &admitted.event),
                message: to_send_check(&mut admitted.event),
            };
            ctx.send_request(ctx.me(), ShardRequest::Intercept(Box::new(job)));
            None
        } else if channel.write.admission.intercepting.first_position_of(&admitted.event.from_uid).is_some() {
            Some(Ok(admitted.event.payload.clone()))
        } else {
            return self.accept_send(ctx, index, admitted);
        };
        channel.write.admission.intercepting.sends.push_back((admitted, result));
    }

    /// Handles the interceptors' result for one message.
    pub fn on_intercepted(
        &mut self,
        ctx: &mut Router,
        channel_ref: ChannelRef,
        message_id: i64,
        result: InterceptResult,
    ) {
        let Some(channel) = self.get(channel_ref.index, channel_ref.activation) else { return };
        let Some(sender) = channel.write.admission.intercepting.set_result(message_id, result) else { return };
        channel.schedule(ctx, channel_ref.index);
        self.release_intercepted(ctx, channel_ref.index, &sender);
    }

    /// Returns a message to its owner, because the interceptors' queue had no capacity for it.
    pub fn on_intercept_queue_full(&mut self, ctx: &mut Router, channel_ref: ChannelRef, message_id: i64) {
        let Some(channel) = self.get(channel_ref.index, channel_ref.activation) else { return };
        let sends = &mut channel.write.admission.intercepting.sends;
        let position = sends.iter().position(|(admitted, _)| admitted.event.message_id == message_id);
        let Some((admitted, _)) = position.and_then(|position| sends.remove(position)) else { return };
        let sender = admitted.event.from_uid.clone();
        channel.schedule(ctx, channel_ref.index);
        self.fail_send(ctx, channel_ref.index, admitted, SendOutcome::QueueFull);
        self.release_intercepted(ctx, channel_ref.index, &sender);
    }

    /// Continues with the allowed messages that had to wait before they could be authorized again.
    #[inline]
    pub(super) fn retry_intercepted(&mut self, ctx: &mut Router, index: u32) {
        let queue = &self.slab[index as usize].write.admission.intercepting;
        if !queue.senders.is_empty() {
            queue.blocked_senders().iter().for_each(|sender| self.release_intercepted(ctx, index, sender));
        }
    }

    /// Accepts or rejects the queued messages of `sender` in order, up to the first one that must wait.
    fn release_intercepted(&mut self, ctx: &mut Router, index: u32, sender: &Text) {
        let mut is_blocked = false;
        while !is_blocked
            && let Some((admitted, result)) =
                self.slab[index as usize].write.admission.intercepting.pop_completed(sender)
        {
            let channel = &mut self.slab[index as usize];
            let decision = match result {
                Ok(_) if admitted.event.deadline > ctx.now.mono => channel.reauthorize(ctx, index, &admitted.event),
                // The deadline has passed, so the shard that owns the connection has already responded to the client.
                Ok(_) => SendDecision::Reject(ReasonCode::SYSTEM_ERROR),
                Err(reason) => SendDecision::Reject(reason),
            };
            match (decision, result) {
                (SendDecision::Allow, Ok(payload)) => self.accept_send(ctx, index, with_payload(admitted, payload)),
                (SendDecision::Reject(reason), _) => self.refuse_send(ctx, index, admitted, reason),
                (_, result) => {
                    channel.write.admission.intercepting.sends.push_front((admitted, Some(result)));
                    is_blocked = true;
                }
            }
        }
        let queue = &mut self.slab[index as usize].write.admission.intercepting;
        if let Some(state) = queue.senders.get_mut(sender) {
            state.is_blocked = is_blocked;
        }
        queue.remove_if_unused(sender);
    }
}

impl Channel {
    /// Authorizes a SEND that the interceptors have allowed. If the SEND must wait, the channel runs again when the
    /// missing data has arrived.
    fn reauthorize(&mut self, ctx: &mut Router, index: u32, event: &SendEvent) -> SendDecision {
        let uid = &event.from_uid;
        let channel_ref = self.to_ref(index);
        let InterceptQueue { sends, senders } = &mut self.write.admission.intercepting;
        let waiting = sends.iter();
        let allowed = waiting.filter(|(_, result)| matches!(result, Some(Ok(_)))).map(|(other, _)| &*other.event);
        if let Some(sender) = senders.get_mut(uid).filter(|_| !event.system) {
            let leader = ctx.leader_for_key(uid);
            let cache_version = ctx.contact_version(uid);
            if sender.cache_version != Some(cache_version) && !sender.earlier.contains(ctx, uid, event) {
                if sender.loading.is_none() {
                    let own = allowed.filter(|other| other.from_uid == *uid).chain([event]);
                    sender.loading = Some(EarlierSends::new(ctx, uid, own));
                    let reply_to = ctx.local_address(CheckRequester::Channel(channel_ref));
                    let recipient = uid.clone();
                    let request = ContactCheckRequest {
                        reply_to,
                        recipient,
                        sender: uid.clone(),
                        cache_version,
                        is_ban_check: true,
                        invitations: 0,
                    };
                    ctx.send_to_leader(leader, ShardRequest::ContactCheck(Box::new(request)));
                }
                return SendDecision::Wait;
            }
            if !ctx.check_lease(leader.shard) {
                ctx.wait_for_lease(ChannelRun::Ready { index });
                return SendDecision::Wait;
            }
            if let Some(reason) = sender.ban {
                return SendDecision::Reject(reason);
            }
        }
        self.write.policy.authorize(ctx, (self.slot, &self.key), channel_ref, event, allowed)
    }

    /// Handles the response to the request for the bans of the sender `uid`.
    pub(super) fn on_ban_checked(&mut self, ctx: &mut Router, index: u32, uid: &Text, metadata: ContactMetadata) {
        let queue = &mut self.write.admission.intercepting;
        let Some(sender) = queue.senders.get_mut(uid) else { return };
        let Some(earlier) = sender.loading.take() else { return };
        if metadata.retry_later {
            ctx.wait_for_lease(ChannelRun::Ready { index });
            return queue.remove_if_unused(uid);
        }
        if !metadata.unreadable {
            ctx.cache_contact(uid, metadata);
            sender.cache_version = Some(metadata.cache_version);
            sender.ban = metadata.ban_reason();
            sender.earlier = earlier;
        } else if sender.is_blocked {
            queue.fail_oldest(uid);
        }
        queue.remove_if_unused(uid);
        self.schedule(ctx, index);
    }
}

/// Replaces the payload of `admitted` with the one that the interceptors returned.
///
/// If the payload changed, the hash of the original payload is stored with the message. A resend carries the original
/// payload, and with this hash a replica that has only the log can still recognize the resend (semantics 9.2.4).
fn with_payload(mut admitted: AdmittedSend, payload: Bytes) -> AdmittedSend {
    if payload != admitted.event.payload {
        let extras = admitted.event.extras.as_deref().cloned().unwrap_or_default();
        admitted.event.extras =
            Extras { sent_hash: admitted.key.map(|_| admitted.payload_hash), ..extras }.into_non_empty();
        admitted.event.payload = payload;
    }
    admitted
}
