//! Passes a SEND to the interceptors. This is the last stage before the append, after authorization and the duplicate
//! check (semantics 9.2.3).
//!
//! An *interceptor* is an external service, such as a plugin, that can reject a message or change its payload.
//!
//! The messages of one sender are checked concurrently but are appended in their original order. They do not block the
//! messages of other senders.

use super::admission::AdmittedSend;
use crate::api::hooks::SendCheck;
use crate::channel::Channels;
use crate::channel::limits;
use crate::hook::intercept::is_intercepted;
use crate::router::Router;
use crate::shard_msg::{ChannelRef, InterceptJob, SendEvent, ShardRequest};
use crate::store::record::Extras;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// The interceptors' decision: the payload to send, which they may have modified, or the reason for the rejection.
type InterceptResult = Result<Bytes, ReasonCode>;

/// Messages that wait for their own interceptor result, or for the result of an earlier message from the same sender.
/// The result is `None` until it arrives.
#[derive(Clone, Debug, Default)]
pub(super) struct InterceptQueue(VecDeque<(AdmittedSend, Option<InterceptResult>)>);

impl InterceptQueue {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = AdmittedSend> {
        self.0.drain(..).map(|(a, _)| a)
    }

    /// Returns whether `sender` has at least `INTERCEPT_PER_CHANNEL_MAX` messages in this queue. The limit applies to
    /// all of a user's connections together, so that one user cannot fill the queue.
    fn is_full_for(&self, sender: &Text) -> bool {
        let limit = limits::INTERCEPT_PER_CHANNEL_MAX;
        self.0.len() >= limit && self.0.iter().filter(|(a, _)| a.event.from_uid == *sender).count() >= limit
    }

    fn first_position_of(&self, sender: &Text) -> Option<usize> {
        self.0.iter().position(|(a, _)| a.event.from_uid == *sender)
    }

    /// Stores the result for a message and returns its sender. Returns `None` if the message is no longer queued.
    fn set_result(&mut self, message_id: i64, result: InterceptResult) -> Option<Text> {
        let position = self.0.iter().position(|(a, _)| a.event.message_id == message_id);
        let (admitted, stored_result) = self.0.get_mut(position?)?;
        *stored_result = Some(result);
        Some(admitted.event.from_uid.clone())
    }

    /// Removes and returns the oldest message of `sender` if its result has arrived.
    fn pop_completed(&mut self, sender: &Text) -> Option<(AdmittedSend, InterceptResult)> {
        let position = self.first_position_of(sender);
        let result = self.0[position?].1.take()?;
        Some((self.0.remove(position?)?.0, result))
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
                return self.refuse_send(ctx, index, admitted, ReasonCode::RATE_LIMIT);
            }
            let job = InterceptJob {
                reply_to: ctx.local_address(channel.to_ref(index)),
                deadline: admitted.event.deadline,
                message: to_send_check(&mut admitted.event),
            };
            ctx.send_request(ctx.me(), ShardRequest::Intercept(Box::new(job)));
            None
        } else if channel.write.admission.intercepting.first_position_of(&admitted.event.from_uid).is_some() {
            Some(Ok(admitted.event.payload.clone()))
        } else {
            return self.accept_send(ctx, index, admitted);
        };
        channel.write.admission.intercepting.0.push_back((admitted, result));
    }

    /// Handles the interceptors' result for one message.
    ///
    /// Accepts or rejects the sender's queued messages in order, up to the first one that has no result yet.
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
        while let Some((admitted, result)) =
            self.slab[channel_ref.index as usize].write.admission.intercepting.pop_completed(&sender)
        {
            match result {
                Ok(payload) if admitted.event.deadline > ctx.now.mono => {
                    self.accept_send(ctx, channel_ref.index, with_payload(admitted, payload))
                }
                // The deadline has passed, so the shard that owns the connection has already responded to the client.
                Ok(_) => self.refuse_send(ctx, channel_ref.index, admitted, ReasonCode::SYSTEM_ERROR),
                Err(reason) => self.refuse_send(ctx, channel_ref.index, admitted, reason),
            }
        }
    }
}

/// Builds the request for the interceptors. Moves the device information out of `event`.
fn to_send_check(event: &mut SendEvent) -> SendCheck {
    SendCheck {
        message_id: event.message_id,
        from_uid: event.from_uid.clone(),
        channel_id: event.channel_id.clone(),
        channel_type: event.channel_type,
        flags: event.flags,
        setting: event.setting,
        client_msg_no: event.client_msg_no.clone(),
        topic: event.topic.clone(),
        payload: event.payload.clone(),
        device: event.device.take().map(|device| *device),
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
