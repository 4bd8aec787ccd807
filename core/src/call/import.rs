//! Messages of another server, which keep their seqs, ids and times (http-api 21.6). Each goes to its channel as a SEND of the system that
//! names its seq, and is appended there or nowhere. So a call that is repeated, or comes late, stores nothing twice.

use super::send::{Ack, event};
use super::{Machines, Next, Step, Task, not_served};
use crate::api::{ApiAnswer, SendRequest};
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{ChannelKey, ID_EPOCH_MS, channel};
use crate::limits;
use crate::mail::SendEvent;
use crate::store::Record;
use crate::store::record::{Extras, Original};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

pub(super) fn begin(m: &mut Machines<'_>, call: u64, named: &ChannelKey, messages: Vec<Record>) -> Step {
    let channel = channel::read_form("", &named.id, named.kind).map_err(|_| not_served())?;
    if channel.id.ends_with(channel::CMD_SUFFIX) {
        return Err(Refusal::invalid("commands cannot be imported: everybody would take them once more"));
    }
    let (count, bytes) = (messages.len(), messages.iter().map(|r| r.payload.len()).sum::<usize>());
    if !(1..=limits::IMPORT_MESSAGES_MAX).contains(&count) || bytes > limits::IMPORT_BYTES_MAX {
        return Err(Refusal::invalid("messages must be 1 to 500, with at most 4 MiB of payloads together"));
    }
    if messages.windows(2).any(|two| two[0].seq.checked_add(1) != Some(two[1].seq)) {
        return Err(Refusal::invalid("each message_seq must be one above the one before it"));
    }
    if let Some((seq, why)) = messages.iter().find_map(|r| Some((r.seq, fault(m.ctx, r)?))) {
        return Err(Refusal::Invalid(Text::from(format!("message {seq}: {why}"))));
    }
    let events = messages.into_iter().map(|record| send_of(m, call, &channel, record));
    let events = events.collect::<Result<Vec<_>, _>>()?;
    let home = m.ctx.home(&channel.id);
    events.into_iter().for_each(|event| m.ctx.forward(home, Box::new(event)));
    Ok(Next::Wait(Task::Import { unanswered: count }))
}

fn fault(ctx: &Ctx, record: &Record) -> Option<&'static str> {
    // An id of the future would be given once more, and its chat would stay the newest of all.
    let latest_ms = ctx.now.wall.0.max(ID_EPOCH_MS) + limits::IMPORT_AHEAD_MS;
    if record.came().0 > latest_ms {
        return Some("its timestamp, or the time in its message_id, is in the future: set the clocks of both servers");
    }
    if record.flags.no_persist() {
        return Some("what has no_persist is not stored");
    }
    let fits = record.payload.len() <= limits::PAYLOAD_MAX
        && record.from_uid.len() <= limits::UID_MAX
        && record.client_msg_no.len() <= limits::CLIENT_MSG_NO_MAX
        && record.topic.len() <= limits::CHANNEL_ID_MAX;
    (!fits).then_some("payload must be at most 700 KiB, from_uid 120 bytes, client_msg_no and topic 255 bytes")
}

/// All have one sender on their way, since only the SENDs of one sender keep their order.
fn send_of(m: &mut Machines<'_>, call: u64, channel: &ChannelKey, record: Record) -> Result<SendEvent, Refusal> {
    let Record { seq, timestamp_ms, flags, setting, expire, client_msg_no, topic, payload, .. } = record;
    let (channel_id, channel_type) = (channel.id.clone(), channel.kind);
    let send =
        SendRequest { channel_id, channel_type, flags, setting, expire, topic, payload, ..SendRequest::default() };
    let event = event(m, call, Some(channel.clone()), &send)?;
    let message_id = if record.message_id == 0 { event.message_id } else { record.message_id };
    let from_uid = if record.from_uid.is_empty() { event.from_uid.clone() } else { record.from_uid };
    let original = Some(Box::new(Original { seq, message_id, timestamp_ms, from_uid }));
    Ok(SendEvent { client_msg_no, extras: Extras { imported: true, original, ..Extras::default() }.if_any(), ..event })
}

pub(super) fn acked(unanswered: usize, ack: Ack) -> Step {
    match ack.reason {
        ReasonCode::SUCCESS if unanswered > 1 => Ok(Next::Wait(Task::Import { unanswered: unanswered - 1 })),
        ReasonCode::SUCCESS => Ok(Next::Answer(ApiAnswer::Done)),
        ReasonCode::IDEMPOTENCY_CONFLICT => Err(Refusal::invalid(
            "a message_seq is not the next one of the channel: ask /channel/max_message_seq, and go on behind that",
        )),
        // Those before it may be stored.
        _ => Err(Refusal::Timeout),
    }
}
