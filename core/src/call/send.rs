//! Messages that a back end sends (http-api 4.1, 4.2, semantics 4.11). They take the way of everybody's, with a call in the place of
//! the connection.

use super::lists::ListTask;
use super::{DAMAGED, Machines, Next, Step, Task, events, points};
use crate::api::{ApiAnswer, SendRequest, Sent, check_batch};
use crate::channel::distribute;
use crate::conn::chain::{Flow, run_chain};
use crate::error::Refusal;
use crate::ids::{ChannelKey, ConnId, channel, channel_type};
use crate::mail::SendEvent;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::events::StreamSession;
use crate::store::lists::ChannelRecord;
use crate::store::record::Extras;
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, keys};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{Flags, ReasonCode, Setting, Text};

/// What became of one message.
#[derive(Clone, Copy, Debug)]
pub struct Ack {
    /// Given at the call.
    pub owed_id: i64,
    /// That of the stored message.
    pub message_id: i64,
    pub seq: u64,
    pub reason: ReasonCode,
}

#[derive(Clone, Debug)]
pub(super) struct Sending {
    client_msg_no: Text,
    /// Events may follow: the channel as its sender named it, and what is remembered for them.
    stream: Option<(ChannelKey, StreamSession)>,
}

#[derive(Clone, Debug)]
pub(super) struct Batch {
    /// By the ids that the messages were given.
    waiting: BTreeMap<i64, Text>,
    failed: Vec<(Text, ReasonCode)>,
}

pub(super) fn send(m: &mut Machines<'_>, call: u64, send: SendRequest) -> Step {
    send.check()?;
    if send.check {
        return read_sender(m, call, send);
    }
    if !send.channel_id.is_empty() {
        return one(m, call, log_of(&send)?, send);
    }
    if send.flags.no_persist() {
        let mut event = event(m, call, None, &send)?;
        let (message_id, client_msg_no) = (event.message_id, event.client_msg_no.clone());
        let reason = distribute::push_to(m.ctx, &send.subscribers, &mut event);
        m.ctx.answered(message_id, (message_id, 0), reason, None);
        return Ok(Next::Answer(ApiAnswer::Sent(Sent { message_id, seq: 0, client_msg_no, reason })));
    }
    let channel = ChannelKey { id: channel::of_list(&send.subscribers), kind: channel_type::TEMP };
    let uids = send.subscribers.clone();
    ListTask::then_send(channel, uids, SendRequest { subscribers: Vec::new(), ..send })?.begin(m, call)
}

/// The channel in whose log it belongs.
fn log_of(send: &SendRequest) -> Result<ChannelKey, Refusal> {
    let stored = channel::stored(&sender(send), &send.channel_id, send.channel_type);
    let mut channel = stored.map_err(|_| Refusal::invalid("channel_id or channel_type is not valid"))?;
    if send.flags.sync_once() && send.channel_type != channel_type::TEMP {
        channel.id = channel::command(&channel.id);
    }
    Ok(channel)
}

/// A message with `check` begins where a client's does: at the home of its sender (semantics 4.11.8).
fn read_sender(m: &mut Machines<'_>, call: u64, send: SendRequest) -> Step {
    let from = sender(&send);
    let slot = m.slot_of(&from);
    if !m.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    m.load(call, [Query::Get { family: Family::Meta, key: keys::record(slot, &channel::person(&from)) }]);
    Ok(Next::Wait(Task::Check(Box::new(send))))
}

/// The sender's own record was read.
pub(super) fn on_sender(m: &mut Machines<'_>, call: u64, send: SendRequest, found: Option<Vec<Found>>) -> Step {
    let record = points(found)?.pop().flatten().map(|row| ChannelRecord::decode(&row));
    let flags = record.transpose().map_err(|_| DAMAGED)?.unwrap_or_default().flags;
    let mut event = event(m, call, Some(log_of(&send)?), &send)?;
    // No stage asks for it: who is banned has no connection to send on.
    let banned = flags.ban;
    let banned = m.ctx.plant(Mutant::CheckSparesBanned, banned, false);
    let flow = if banned { Flow::Stop(ReasonCode::BAN) } else { run_chain(m.ctx, flags.send_ban, &mut event) };
    let Flow::Stop(reason) = flow else { return hand_on(m, event, &send) };
    let SendEvent { message_id, client_msg_no, .. } = event;
    m.ctx.answered(message_id, (message_id, 0), reason, None);
    Ok(Next::Answer(ApiAnswer::Sent(Sent { message_id, seq: 0, client_msg_no, reason })))
}

/// The members of the temporary channel are there: the command follows.
pub(super) fn to_list(m: &mut Machines<'_>, call: u64, channel: ChannelKey, send: SendRequest) -> Step {
    let id = channel::command(&channel.id);
    let send = SendRequest { channel_id: channel.id, channel_type: channel.kind, ..send };
    one(m, call, ChannelKey { id, kind: channel.kind }, send)
}

fn one(m: &mut Machines<'_>, call: u64, channel: ChannelKey, send: SendRequest) -> Step {
    let event = event(m, call, Some(channel), &send)?;
    hand_on(m, event, &send)
}

fn hand_on(m: &mut Machines<'_>, event: SendEvent, send: &SendRequest) -> Step {
    let (message_id, client_msg_no) = (event.message_id, event.client_msg_no.clone());
    route(m, event)?;
    let named = ChannelKey { id: send.channel_id.clone(), kind: send.channel_type };
    let session =
        || StreamSession { from_uid: sender(send), message_id, audience: audience(send), ..StreamSession::default() };
    // Events are taken for any message, and without a session they go to everybody.
    let stream = (send.setting.stream() || !send.subscribers.is_empty()).then(|| (named, session()));
    if send.wait || send.check || stream.is_some() {
        return Ok(Next::Wait(Task::Send(Sending { client_msg_no, stream })));
    }
    Ok(Next::Answer(ApiAnswer::Sent(Sent { message_id, seq: 0, client_msg_no, reason: ReasonCode::SUCCESS })))
}

pub(super) fn batch(
    m: &mut Machines<'_>,
    call: u64,
    from_uid: &Text,
    subscribers: &[Text],
    flags: Flags,
    payload: &Bytes,
) -> Step {
    check_batch(from_uid, subscribers, payload)?;
    let mut batch = Batch { waiting: BTreeMap::new(), failed: Vec::new() };
    for uid in subscribers {
        if m.ctx.mutant(Mutant::BatchForgetsOne) && subscribers[1..].last().is_some_and(|u| core::ptr::eq(u, uid)) {
            break;
        }
        let send = SendRequest {
            from_uid: from_uid.clone(),
            channel_id: uid.clone(),
            channel_type: channel_type::PERSON,
            flags,
            payload: payload.clone(),
            ..SendRequest::default()
        };
        match channel::stored(&sender(&send), uid, channel_type::PERSON) {
            Err(reason) => batch.failed.push((uid.clone(), reason)),
            Ok(mut channel) => {
                if flags.sync_once() {
                    channel.id = channel::command(&channel.id);
                }
                let sent = event(m, call, Some(channel), &send).and_then(|e| {
                    let id = e.message_id;
                    route(m, e).map(|()| id)
                });
                match sent {
                    Ok(id) => {
                        batch.waiting.insert(id, uid.clone());
                    }
                    Err(_) => batch.failed.push((uid.clone(), ReasonCode::RATE_LIMIT)),
                }
            }
        }
    }
    Ok(batch.next())
}

fn sender(send: &SendRequest) -> Text {
    if send.from_uid.is_empty() { Text::from(channel::SYSTEM_UID) } else { send.from_uid.clone() }
}

/// `subscribers` beside a channel, as a record holds them.
fn audience(send: &SendRequest) -> Vec<Text> {
    let mut uids = if send.channel_id.is_empty() { Vec::new() } else { send.subscribers.clone() };
    uids.sort_unstable();
    uids.dedup();
    uids
}

/// The message as its channel's authority takes it.
pub(super) fn event(
    m: &mut Machines<'_>,
    call: u64,
    channel: Option<ChannelKey>,
    send: &SendRequest,
) -> Result<SendEvent, Refusal> {
    let message_id = m.ids.next(m.ctx).ok_or(Refusal::Busy)?;
    let client_msg_no = if send.client_msg_no.trim().is_empty() {
        Text::from(format!("{message_id:032x}0"))
    } else {
        send.client_msg_no.clone()
    };
    let event = SendEvent {
        conn: m.ctx.here(ConnId::of_call(call)),
        message_id,
        deadline: m.ctx.now.mono + m.ctx.config.timeouts.send,
        from_uid: sender(send),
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
        extras: Extras { audience: audience(send), by_plugin: send.by_plugin, ..Extras::default() }.if_any(),
        device: None,
        forward: None,
    };
    m.ctx.trail_step(|| event.step());
    Ok(event)
}

fn route(m: &mut Machines<'_>, event: SendEvent) -> Result<(), Refusal> {
    let home = event.channel.as_ref().map(|c| m.ctx.home(&c.id)).filter(|home| m.ctx.may_forward(*home));
    if home.is_none() {
        m.ctx.answered(event.message_id, (event.message_id, 0), ReasonCode::RATE_LIMIT, None);
    }
    m.ctx.forward(home.ok_or(Refusal::Busy)?, event.into());
    Ok(())
}

impl Sending {
    pub fn acked(self, m: &mut Machines<'_>, call: u64, ack: Ack) -> Next {
        let Ack { message_id, seq, reason, .. } = ack;
        let sent = Sent { message_id, seq, client_msg_no: self.client_msg_no, reason };
        match self.stream.filter(|_| reason == ReasonCode::SUCCESS) {
            Some((channel, session)) => events::register(m, call, channel, session, sent),
            None => Next::Answer(ApiAnswer::Sent(sent)),
        }
    }
}

impl Batch {
    pub fn acked(mut self, ack: Ack) -> Next {
        if let Some(uid) = self.waiting.remove(&ack.owed_id)
            && ack.reason != ReasonCode::SUCCESS
        {
            self.failed.push((uid, ack.reason));
        }
        self.next()
    }

    fn next(self) -> Next {
        if self.waiting.is_empty() {
            return Next::Answer(ApiAnswer::SentBatch(self.failed));
        }
        Next::Wait(Task::Batch(self))
    }
}
