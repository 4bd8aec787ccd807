//! API calls that send messages (http-api 4.1, 4.2, semantics 4.11).
//!
//! These messages take the same path as a client's SEND, but the ack goes to the call instead of a connection.
//!
//! A message can later be updated by *events*, such as the pieces of a streamed reply. For a stream message in a person
//! or agent channel, the call also stores a *session* ([`StreamSession`]), so that its events can omit the sender.

use super::direct_send::DirectSend;
use super::events;
use crate::api::{SendBatch, SendRequest, SendResult};
use crate::call::{Ack, CallEnv, Execute, StepResult, respond, wait};
use crate::chat::members::temp_channel::create_temp_channel;
use crate::conn::chain::{StageResult, run_chain};
use crate::error::Refusal;
use crate::hook::intercept::is_intercepted;
use crate::ids::{ChannelKey, ConnId, channel, channel_type, kind};
use crate::map::BTreeMap;
use crate::shard_msg::SendEvent;
use crate::store::events::StreamSession;
use crate::store::record::Extras;
use crate::tables::table;
use alloc::format;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Setting, Text};

/// The state of a call that sends the same payload to several person channels.
#[derive(Clone, Debug)]
struct SendBatchCall {
    /// The recipients of the unacknowledged messages, by [`Ack::ack_id`].
    pending: BTreeMap<i64, Text>,
    /// The recipients whose message was rejected, with the reason.
    failed: Vec<(Text, ReasonCode)>,
}

impl Execute for SendRequest {
    /// Sends one message.
    ///
    /// If the request has no `channel_id`, the message goes to the users in `subscribers`. In that case, a `no_persist`
    /// message is pushed to these users directly. Any other message is sent to a temporary channel whose members are
    /// these users.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if self.check {
            return check_and_send(env, self);
        }
        if !self.channel_id.is_empty() {
            return send_to_channel(env, target_channel(&self)?, self);
        }
        if self.flags.no_persist() {
            let event = build_event(env, None, &self)?;
            return DirectSend { event, uids: self.subscribers }.start(env);
        }
        let uids = self.subscribers;
        let send = Self { subscribers: Vec::new(), ..self };
        create_temp_channel(env, uids, move |env, channel| send_to_temp_channel(env, channel, send))
    }
}

/// Returns the channel whose log stores the message. A *command message* (one with the `sync_once` flag) is stored in a
/// separate log, the *command channel* of the requested channel.
fn target_channel(send: &SendRequest) -> Result<ChannelKey, Refusal> {
    let stored = channel::stored_key_for_send(&sender_uid(send), &send.channel_id, send.channel_type);
    let mut channel = stored.map_err(|_| Refusal::invalid("channel_id or channel_type is not valid"))?;
    if send.flags.sync_once() {
        channel.id = channel::command_id(&channel.id);
    }
    Ok(channel)
}

/// Submits the message if it passes the sender's permission checks (`send.check`). These checks start on the leader of
/// the sender's slot (semantics 4.11.8). Fails with `Busy` if this shard is not that leader.
fn check_and_send(env: &mut CallEnv<'_>, send: SendRequest) -> StepResult {
    let from = sender_uid(&send);
    let slot = env.led_slot_of(&from)?;
    env.load(table::record::get(slot, &channel::person_key(&from))).then(move |env, record| {
        let flags = record.unwrap_or_default().flags;
        let mut event = build_event(env, Some(target_channel(&send)?), &send)?;
        // Check the sender's ban here. `run_chain` checks only the send ban, because it is written for connected
        // clients, and a banned user cannot connect.
        let banned = flags.ban;
        let check_result =
            if banned { StageResult::Reject(ReasonCode::BAN) } else { run_chain(env.ctx, flags.send_ban, &mut event) };
        let StageResult::Reject(reason) = check_result else { return submit(env, event, &send) };
        let SendEvent { message_id, client_msg_no, .. } = event;
        env.ctx.record_send_ack(message_id, (message_id, 0), reason, None);
        respond(SendResult { message_id, seq: 0, client_msg_no, reason })
    })
}

/// Sends a command message to a temporary channel. Called once the channel's member list is stored.
fn send_to_temp_channel(env: &mut CallEnv<'_>, channel: ChannelKey, send: SendRequest) -> StepResult {
    let id = channel::command_id(&channel.id);
    let send = SendRequest { channel_id: channel.id, channel_type: channel.kind, ..send };
    send_to_channel(env, ChannelKey { id, kind: channel.kind }, send)
}

fn send_to_channel(env: &mut CallEnv<'_>, channel: ChannelKey, send: SendRequest) -> StepResult {
    let event = build_event(env, Some(channel), &send)?;
    submit(env, event, &send)
}

/// Forwards the message to the channel authority. The call waits for the ack if the request has `wait` or `check` set,
/// or if the message is a stream or has an audience. Otherwise it waits only until the authority has admitted
/// the message, because no overload limit can reject the message after that.
fn submit(env: &mut CallEnv<'_>, event: SendEvent, send: &SendRequest) -> StepResult {
    let message_id = event.message_id;
    let client_msg_no = event.client_msg_no.clone();
    let waits = send.wait || send.check || send.setting.stream() || !send.subscribers.is_empty();
    // The caller must learn of a rejection by an interceptor.
    let waits = waits || is_intercepted(env.ctx, &event);
    route(env, event, waits)?;
    if !waits {
        // Fail if overload or a fault may have lost the message. A call without `wait` reports no other rejection.
        return wait::SEND_ACK.then(move |_, Ack { message_id, reason, .. }| match reason {
            ReasonCode::RATE_LIMIT => Err(Refusal::Busy),
            ReasonCode::SYSTEM_ERROR => Err(Refusal::Timeout),
            _ => respond(SendResult { message_id, seq: 0, client_msg_no, reason: ReasonCode::SUCCESS }),
        });
    }
    let client_channel = ChannelKey { id: send.channel_id.clone(), kind: send.channel_type };
    let session = || StreamSession { from_uid: sender_uid(send), message_id, ..StreamSession::default() };
    let needs_session = send.setting.stream() && kind::is_two_party(send.channel_type) && !send.flags.no_persist();
    let stream = needs_session.then(|| (client_channel, session()));
    wait::SEND_ACK.then(move |env, Ack { message_id, seq, reason, .. }| {
        let sent = SendResult { message_id, seq, client_msg_no, reason };
        match stream.filter(|_| reason == ReasonCode::SUCCESS) {
            Some((channel, session)) => events::register_stream(env, channel, session, sent),
            None => respond(sent),
        }
    })
}

impl Execute for SendBatch {
    /// Sends `payload` from `from_uid` to each user in `subscribers`, in the person channel of the two users. The
    /// response lists the recipients for which the send failed.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        let Self { ref from_uid, ref subscribers, flags, ref payload } = self;
        let mut batch = SendBatchCall { pending: BTreeMap::new(), failed: Vec::new() };
        for uid in subscribers {
            let send = SendRequest {
                from_uid: from_uid.clone(),
                channel_id: uid.clone(),
                channel_type: channel_type::PERSON,
                flags,
                payload: payload.clone(),
                ..SendRequest::default()
            };
            match channel::stored_key_for_send(&sender_uid(&send), uid, channel_type::PERSON) {
                Err(reason) => batch.failed.push((uid.clone(), reason)),
                Ok(mut channel) => {
                    if flags.sync_once() {
                        channel.id = channel::command_id(&channel.id);
                    }
                    let result = build_event(env, Some(channel), &send).and_then(|e| {
                        let id = e.message_id;
                        route(env, e, true).map(|()| id)
                    });
                    match result {
                        Ok(id) => {
                            batch.pending.insert(id, uid.clone());
                        }
                        // No message id was available, or the message could not be forwarded now.
                        Err(_) => batch.failed.push((uid.clone(), ReasonCode::RATE_LIMIT)),
                    }
                }
            }
        }
        batch.await_acks()
    }
}

fn sender_uid(send: &SendRequest) -> Text {
    if send.from_uid.is_empty() { Text::from(channel::SYSTEM_UID) } else { send.from_uid.clone() }
}

/// Returns the sorted, deduplicated audience of the message. `subscribers` is an audience only if the request also has
/// a `channel_id`.
fn audience(send: &SendRequest) -> Vec<Text> {
    let mut uids = if send.channel_id.is_empty() { Vec::new() } else { send.subscribers.clone() };
    uids.sort_unstable();
    uids.dedup();
    uids
}

/// Allocates a message id and builds the SEND for the channel authority. Fails with `Busy` if no id is available.
pub(crate) fn build_event(
    env: &mut CallEnv<'_>,
    channel: Option<ChannelKey>,
    send: &SendRequest,
) -> Result<SendEvent, Refusal> {
    let message_id = env.ids.next_id(env.ctx).ok_or(Refusal::Busy)?;
    let client_msg_no = if send.client_msg_no.trim().is_empty() {
        // Generate a `client_msg_no` from the message id.
        Text::from(format!("{message_id:032x}0"))
    } else {
        send.client_msg_no.clone()
    };
    let event = SendEvent {
        conn: env.ctx.local_address(ConnId::for_call(env.call)),
        message_id,
        deadline: env.ctx.now.mono + env.ctx.config.timeouts.send,
        from_uid: sender_uid(send),
        channel_id: send.channel_id.clone(),
        channel_type: send.channel_type,
        channel,
        flags: send.flags,
        setting: Setting(send.setting.0),
        client_seq: 0,
        client_msg_no,
        stream_no: Text::default(),
        expire: send.expire,
        topic: send.topic.clone(),
        payload: send.payload.clone(),
        system: !send.check,
        extras: Extras { audience: audience(send), by_plugin: send.from_plugin, ..Extras::default() }.into_non_empty(),
        device: None,
        forward: None,
    };
    env.ctx.record_step(|| event.timeline_step());
    Ok(event)
}

/// Forwards the SEND to the channel authority. `waits` is `true` if the call waits for the ack. Fails with `Busy` if
/// the SEND cannot be forwarded now.
pub(crate) fn route(env: &mut CallEnv<'_>, event: SendEvent, waits: bool) -> Result<(), Refusal> {
    let ctx = &mut *env.ctx;
    let leader = event.channel.as_ref().map(|c| ctx.leader_for_key(&c.id)).filter(|leader| ctx.can_forward(*leader));
    match leader {
        Some(leader) if waits => ctx.forward(leader, event.into()),
        Some(leader) => ctx.forward_reporting_admission(leader, event.into()),
        None => {
            ctx.counters.router.forwards_refused += 1;
            ctx.counters.overload.queue_refusals += 1;
            ctx.record_send_ack(event.message_id, (event.message_id, 0), ReasonCode::RATE_LIMIT, None);
            return Err(Refusal::Busy);
        }
    }
    Ok(())
}

impl SendBatchCall {
    fn await_acks(mut self) -> StepResult {
        if self.pending.is_empty() {
            return respond(self.failed);
        }
        wait::SEND_ACK.then(move |env, ack| {
            let uid = self.pending.remove(&ack.ack_id).ok_or_else(|| env.unexpected_result())?;
            if ack.reason != ReasonCode::SUCCESS {
                self.failed.push((uid, ack.reason));
            }
            self.await_acks()
        })
    }
}
