//! Messages from a back end (http-api 4.1 to 4.4).

use super::super::long;
use super::{Answer, Api, Failed, Members, Params, Table, answer, ask, ask_within, done, unexpected};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::{ApiAnswer, ApiRequest, SendRequest, Sent};
use wukong_api::error::Refusal;
use wukong_api::ids::ChannelKey;
use wukong_api::ids::channel::command;
use wukong_api::limits;
use wukong_api::store::Record;
use wukong_hooks::message::{Message, numbered};
use wukong_proto::{Flags, ReasonCode, Setting, Text};

/// Commands of one answer when the caller gives no limit.
const COMMANDS_DEFAULT: u32 = 200;

pub(super) fn routes(table: Table) -> Table {
    table
        .post("/message/send", send)
        .post("/message/sendbatch", send_batch)
        .post("/message/sync", command_sync)
        .post("/message/syncack", command_ack)
}

/// The flags of the member `header`, and of the members beside it that newer callers use instead.
pub(super) fn flags(m: &Members) -> Result<Flags, Failed> {
    let header = m.child("header")?;
    let mut flags = Flags::default();
    for (name, flag) in
        [("no_persist", Flags::NO_PERSIST), ("red_dot", Flags::RED_DOT), ("sync_once", Flags::SYNC_ONCE)]
    {
        // Newer callers write truth values.
        if header.boolean(name)? || m.boolean(name)? {
            flags = flags.with(flag);
        }
    }
    Ok(flags)
}

/// POST /message/send
pub async fn send(State(api): State<Arc<Api>>, uri: Uri, body: Bytes) -> Answer {
    let (m, p) = (Members::parse(&body)?, Params::of(&uri));
    let request = send_request(&m, &p)?;
    let known_by = (!request.channel_id.trim().is_empty()).then(|| request.client_msg_no.clone());
    let timeout = api.settings.outcome_timeout;
    let sent =
        ask_within(&api, ApiRequest::Send(Box::new(request)), timeout).await.map_err(|refusal| match refusal {
            Refusal::Timeout => unknown_outcome(known_by, timeout),
            other => other.into(),
        })?;
    match sent {
        ApiAnswer::Sent(sent) => Ok(answer::raw(&Outcome::from(&sent))),
        ApiAnswer::Done => Ok(answer::ok()),
        _ => Err(unexpected()),
    }
}

/// `known_by`: the number by which its channel would know the message again.
fn unknown_outcome(known_by: Option<Text>, timeout: Duration) -> Failed {
    let remedy = known_by.map_or_else(
        || "sent again, it may come twice".to_owned(),
        |no| format!("send it again with the same client_msg_no, {no}"),
    );
    Failed::new(format!(
        "no outcome within {} s, or the node that had the message was lost; whether it is stored is unknown: {remedy}",
        timeout.as_secs_f64()
    ))
}

fn send_request(m: &Members, p: &Params) -> Result<SendRequest, Failed> {
    // Newer callers have another name for it.
    let from_uid = [m.text("from_uid")?, m.text("sender_uid")?].into_iter().find(|uid| !uid.trim().is_empty());
    let mut setting = Setting(m.u8("setting")?);
    if m.flag("is_stream")? {
        setting = setting.with(Setting::STREAM);
    }
    let (channel_id, given) = (m.text("channel_id")?, m.text("client_msg_no")?);
    // Commands to a list have numbers of the server's own (http-api 4.1).
    let client_msg_no = numbered(if channel_id.trim().is_empty() { "" } else { &given });
    Ok(SendRequest {
        check: m.boolean("check")?,
        by_plugin: false,
        from_uid: Text::from(from_uid.unwrap_or_default()),
        channel_id: Text::from(channel_id),
        channel_type: m.u8("channel_type")?,
        subscribers: m.texts("subscribers", limits::LIST_CHANGE_MAX)?,
        flags: flags(m)?,
        setting,
        client_msg_no,
        expire: m.u32("expire")?,
        topic: Text::from(m.text("topic")?),
        payload: m.bytes("payload")?.into(),
        wait: waits(m, p)?,
    })
}

/// Whether to answer once the outcome is known, which is what is done unless the caller says `wait=0`.
fn waits(m: &Members, p: &Params) -> Result<bool, Failed> {
    match p.get("wait") {
        Some(told) => Ok(!matches!(told, "0" | "false")),
        None => Ok(!m.has("wait") || m.boolean("wait")?),
    }
}

/// What became of a message, for callers of every generation: flat, and within `data`.
#[derive(Serialize)]
struct Outcome<'a> {
    status: u16,
    #[serde(flatten)]
    flat: Fate<'a>,
    data: Fate<'a>,
}

#[derive(Clone, Copy, Serialize)]
struct Fate<'a> {
    message_id: i64,
    message_seq: u64,
    client_msg_no: &'a str,
    reason: u8,
}

impl<'a> From<&'a Sent> for Outcome<'a> {
    fn from(sent: &'a Sent) -> Self {
        let fate = Fate {
            message_id: sent.message_id,
            message_seq: sent.seq,
            client_msg_no: sent.client_msg_no.as_str(),
            reason: sent.reason.0,
        };
        Self { status: 200, flat: fate, data: fate }
    }
}

/// POST /message/sendbatch
pub async fn send_batch(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    if m.boolean("check")? {
        return Err(Failed::new("a batch cannot be checked: call /message/send with check for each recipient"));
    }
    let request = ApiRequest::SendBatch {
        from_uid: Text::from(m.text("from_uid")?),
        subscribers: m.texts("subscribers", limits::LIST_CHANGE_MAX)?,
        flags: flags(&m)?,
        payload: m.bytes("payload")?.into(),
    };
    match ask(&api, request).await? {
        ApiAnswer::SentBatch(failed) => {
            let uids: Vec<&str> = failed.iter().map(|(uid, _)| uid.as_str()).collect();
            let reasons: Vec<String> = failed.iter().map(|(_, reason)| in_words(*reason)).collect();
            Ok(answer::raw(&json!({"fail_uids": uids, "reason": reasons})))
        }
        _ => Err(unexpected()),
    }
}

fn in_words(reason: ReasonCode) -> String {
    reason.name().map_or_else(|| format!("reason {reason}"), str::to_owned)
}

/// POST /message/sync
pub async fn command_sync(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = Members::parse(&body)?;
    let uid = Text::from(m.needed("uid")?);
    let limit = match m.i64("limit")? {
        ..0 => return Err(Failed::new("limit must not be negative")),
        0 => COMMANDS_DEFAULT,
        n => n.min(limits::SYNC_MESSAGES_MAX) as u32,
    };
    if !api.settings.command_sync {
        return Ok(answer::raw(&json!([])));
    }
    match long::ask_for_messages(&api, ApiRequest::CommandSync { uid, limit }).await? {
        (ApiAnswer::Commands(commands, events), held) => {
            let text = move |(at, r): (ChannelKey, Record)| {
                long::element(&Message::with(&r, &command(&at.id), at.kind, &events, true))
            };
            Ok(long::list("[", commands.into_iter().map(text), "]", held))
        }
        _ => Err(unexpected()),
    }
}

/// POST /message/syncack
pub async fn command_ack(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    if !api.settings.command_sync {
        // The reference does not look at the body then.
        return Ok(answer::ok());
    }
    let m = Members::parse(&body)?;
    let uid = Text::from(m.needed("uid")?);
    if m.u64("last_message_seq")? == 0 {
        return Err(Failed::new("last_message_seq is required"));
    }
    done(&api, ApiRequest::CommandAck { uid }).await.map(super::ok)
}
