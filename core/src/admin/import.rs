//! Imports messages from another server, preserving their seqs (sequence numbers), ids and timestamps (http-api 21.6).
//!
//! Each message is forwarded as a SEND from the system uid to the *channel authority*, the shard that leads the
//! channel's slot. The SEND specifies the seq, and the channel appends the message at exactly that seq or not at all. A
//! retried or delayed call therefore never stores a duplicate.

use crate::api::{Import, SendRequest};
use crate::call::{CallEnv, Execute, StepResult, invalid_channel, limits, respond, wait};
use crate::chat::messages::send::build_event;
use crate::config::HistoryVisibility;
use crate::ctx::Ctx;
use crate::error::Refusal;
use crate::ids::{ChannelKey, ID_EPOCH_MS, channel, kind};
use crate::shard_msg::SendEvent;
use crate::store::Record;
use crate::store::record::{Extras, ImportSource};
use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// Maximum time in milliseconds by which the clock of the server that exported the messages may be ahead of the local
/// clock.
const IMPORT_CLOCK_SKEW_MAX_MS: u64 = 5_000;

impl Execute for Import {
    /// Validates `messages`, which must have consecutive seqs, and forwards them to the channel authority.
    fn start(self, env: &mut CallEnv<'_>) -> StepResult {
        if env.ctx.config.access.history == HistoryVisibility::Joined {
            return Err(Refusal::invalid(
                "access.history is joined, which would hide the imported messages from the imported members; set it to \
                 all until the import is complete",
            ));
        }
        let Self { channel: client_channel, messages } = self;
        let channel =
            channel::stored_key_for_read("", &client_channel.id, client_channel.kind).map_err(|_| invalid_channel())?;
        if channel.id.ends_with(channel::CMD_SUFFIX) {
            return Err(Refusal::invalid(
                "command messages cannot be imported, because all users would receive them again",
            ));
        }
        let count = messages.len();
        let bytes = messages.iter().map(|r| r.payload.len()).sum::<usize>();
        if !(1..=limits::IMPORT_MESSAGES_MAX).contains(&count) || bytes > limits::IMPORT_BYTES_MAX {
            return Err(Refusal::invalid(
                "messages must contain 1 to 500 entries, with at most 4 MiB of payload in total",
            ));
        }
        if messages.windows(2).any(|pair| pair[0].seq.checked_add(1) != Some(pair[1].seq)) {
            return Err(Refusal::invalid("message_seq values must be consecutive and ascending"));
        }
        if let Some((seq, reason)) =
            messages.iter().find_map(|r| Some((r.seq, validation_error(env.ctx, &channel, r)?)))
        {
            return Err(Refusal::Invalid(Text::from(format!("message {seq}: {reason}"))));
        }
        let events = messages.into_iter().map(|record| to_send_event(env, &channel, record));
        let events = events.collect::<Result<Vec<_>, _>>()?;
        let leader = env.ctx.leader_for_key(&channel.id);
        events.into_iter().for_each(|event| env.ctx.forward(leader, Box::new(event)));
        await_acks(count)
    }
}

/// Returns the reason why `record` cannot be imported, or `None` if it is valid.
fn validation_error(ctx: &Ctx, channel: &ChannelKey, record: &Record) -> Option<&'static str> {
    // Reject times in the future. Message ids contain their creation time, so this server could later allocate the same
    // id. A message from the future would also keep its conversation at the top of the conversation list.
    let latest_ms = ctx.now.wall.0.max(ID_EPOCH_MS) + IMPORT_CLOCK_SKEW_MAX_MS;
    if record.order_key().0 > latest_ms {
        return Some("the timestamp or the time in message_id is in the future: check the clocks of both servers");
    }
    if record.flags.no_persist() {
        return Some("a message with no_persist cannot be imported");
    }
    let audience = record.audience();
    let audience_max = if kind::supports_audience(channel.kind) { limits::AUDIENCE_MAX } else { 0 };
    if audience.len() > audience_max || audience.iter().any(|uid| channel::check_uid(uid).is_err()) {
        return Some("subscribers must contain at most 1000 valid uids, and none for channel_type 1 or 11");
    }
    let is_within_limits = record.payload.len() <= limits::PAYLOAD_MAX
        && record.from_uid.len() <= limits::UID_MAX
        && record.client_msg_no.len() <= limits::CLIENT_MSG_NO_MAX
        && record.topic.len() <= limits::CHANNEL_ID_MAX;
    (!is_within_limits)
        .then_some("payload must be at most 700 KiB, from_uid 120 bytes, client_msg_no and topic 255 bytes")
}

/// Converts an imported message to a SEND.
///
/// The channel preserves the order of SENDs only per sender, so all imported messages use the system uid as their
/// sender. The real sender is carried in [`ImportSource`].
fn to_send_event(env: &mut CallEnv<'_>, channel: &ChannelKey, record: Record) -> Result<SendEvent, Refusal> {
    let subscribers = record.audience().to_vec();
    let Record { seq, timestamp_ms, flags, setting, expire, client_msg_no, topic, payload, .. } = record;
    let channel_id = channel.id.clone();
    let channel_type = channel.kind;
    let send = SendRequest {
        channel_id,
        channel_type,
        subscribers,
        flags,
        setting,
        expire,
        topic,
        payload,
        ..SendRequest::default()
    };
    let event = build_event(env, Some(channel.clone()), &send)?;
    let message_id = if record.message_id == 0 { event.message_id } else { record.message_id };
    let from_uid = if record.from_uid.is_empty() { event.from_uid.clone() } else { record.from_uid };
    let original = Some(Box::new(ImportSource { seq, message_id, timestamp_ms, from_uid }));
    Ok(SendEvent {
        client_msg_no,
        extras: Extras { imported: true, original, ..event.extras.as_deref().cloned().unwrap_or_default() }
            .into_non_empty(),
        ..event
    })
}

/// Ends the call once `count` more messages are stored.
fn await_acks(count: usize) -> StepResult {
    wait::SEND_ACK.then(move |_, ack| match ack.reason {
        ReasonCode::SUCCESS if count > 1 => await_acks(count - 1),
        ReasonCode::SUCCESS => respond(()),
        ReasonCode::IDEMPOTENCY_CONFLICT => Err(Refusal::invalid(
            "message_seq is not the channel's next seq: query /channel/max_message_seq and continue after that seq",
        )),
        // Earlier messages may already be stored. `Timeout` tells the caller that the outcome is unknown.
        _ => Err(Refusal::Timeout),
    })
}
