//! Routes that backends use to send messages and to fetch and acknowledge commands (http-api 4.1 to 4.4).
//!
//! A *command* is a message with the `sync_once` flag. It is meant for the client application, not for the user. Unless
//! `no_persist` is also set, `/message/sync` returns the command until it is acknowledged.

use super::super::streaming;
use super::{
    Api, Fields, HandlerResult, HttpError, Params, RouteTable, call_expect_done, call_shard, call_shard_with_timeout,
    response, unexpected_response,
};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde::Serialize;
use serde_json::json;
use std::sync::Arc;
use std::time::Duration;
use wukong_api::api::{ApiRequest, ApiResponse, SendRequest, SendResult};
use wukong_api::error::Refusal;
use wukong_api::ids::ChannelKey;
use wukong_api::ids::channel::command_id;
use wukong_api::limits;
use wukong_api::store::Record;
use wukong_hooks::message::{Message, msg_no_or_generate};
use wukong_proto::{Flags, ReasonCode, Setting, Text};

/// The default number of commands in a `/message/sync` response.
const COMMAND_LIMIT_DEFAULT: u32 = 200;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .post("/message/send", send)
        .post("/message/sendbatch", send_batch)
        .post("/message/sync", command_sync)
        .post("/message/syncack", command_ack)
}

/// Parses the message flags from the `header` object. Also accepts them as top-level fields, which is how callers
/// written for upstream v3 send them.
pub(super) fn parse_flags(fields: &Fields) -> Result<Flags, HttpError> {
    let header = fields.object("header")?;
    let mut flags = Flags::default();
    for (name, flag) in
        [("no_persist", Flags::NO_PERSIST), ("red_dot", Flags::RED_DOT), ("sync_once", Flags::SYNC_ONCE)]
    {
        // Callers written for upstream v3 send JSON booleans instead of 0 and 1. `boolean` accepts both forms.
        if header.boolean(name)? || fields.boolean(name)? {
            flags = flags.with(flag);
        }
    }
    Ok(flags)
}

/// Handles `POST /message/send`: sends a message and, by default, waits for the outcome.
pub async fn send(State(api): State<Arc<Api>>, uri: Uri, body: Bytes) -> HandlerResult {
    let (fields, params) = (Fields::parse(&body)?, Params::from_uri(&uri));
    let request = parse_send_request(&fields, &params)?;
    // Without a `channel_id`, the caller's `client_msg_no` is ignored, so a retry cannot be deduplicated.
    let dedup_key = (!request.channel_id.trim().is_empty()).then(|| request.client_msg_no.clone());
    let timeout = api.settings.send_wait_timeout;
    let response =
        call_shard_with_timeout(&api, ApiRequest::Send(Box::new(request)), timeout).await.map_err(|refusal| {
            match refusal {
                Refusal::Timeout => unknown_outcome_error(dedup_key, timeout),
                other => other.into(),
            }
        })?;
    match response {
        ApiResponse::Sent(result) => Ok(response::raw(&SendResponse::from(&result))),
        ApiResponse::Done => Ok(response::ok()),
        _ => Err(unexpected_response()),
    }
}

/// Builds the error for a message whose outcome is unknown.
///
/// `dedup_key` is the `client_msg_no` with which the channel would deduplicate a retry, or `None` if a retry is not
/// deduplicated. The error text ends with this key.
fn unknown_outcome_error(dedup_key: Option<Text>, timeout: Duration) -> HttpError {
    let remedy = dedup_key.map_or_else(
        || "a retry may deliver it twice".to_owned(),
        |client_msg_no| format!("retry with the same client_msg_no: {client_msg_no}"),
    );
    HttpError::new(format!(
        "no outcome within {} s, or the node handling the message failed; it may or may not be stored; {remedy}",
        timeout.as_secs_f64()
    ))
}

fn parse_send_request(fields: &Fields, params: &Params) -> Result<SendRequest, HttpError> {
    // Callers written for upstream v3 send `sender_uid` instead of `from_uid`.
    let from_uid =
        [fields.text("from_uid")?, fields.text("sender_uid")?].into_iter().find(|uid| !uid.trim().is_empty());
    let mut setting = Setting(fields.u8("setting")?);
    if fields.flag("is_stream")? {
        setting = setting.with(Setting::STREAM);
    }
    let (channel_id, requested_msg_no) = (fields.text("channel_id")?, fields.text("client_msg_no")?);
    // A request without a `channel_id` is a command to the users in `subscribers`. Such a command always gets a
    // generated `client_msg_no` (http-api 4.1).
    let client_msg_no = msg_no_or_generate(if channel_id.trim().is_empty() { "" } else { &requested_msg_no });
    Ok(SendRequest {
        check: fields.boolean("check")?,
        from_plugin: false,
        from_uid: Text::from(from_uid.unwrap_or_default()),
        channel_id: Text::from(channel_id),
        channel_type: fields.u8("channel_type")?,
        subscribers: fields.texts("subscribers", limits::LIST_CHANGE_MAX)?,
        flags: parse_flags(fields)?,
        setting,
        client_msg_no,
        expire: fields.u32("expire")?,
        topic: Text::from(fields.text("topic")?),
        payload: fields.bytes("payload")?.into(),
        wait: should_wait(fields, params)?,
    })
}

/// Returns whether to wait for the outcome of the send before responding. The default is `true`. `wait` in the query
/// takes precedence over `wait` in the body.
fn should_wait(fields: &Fields, params: &Params) -> Result<bool, HttpError> {
    match params.get("wait") {
        Some(value) => Ok(!matches!(value, "0" | "false")),
        None => Ok(!fields.has("wait") || fields.boolean("wait")?),
    }
}

/// The response body of `/message/send`. The outcome appears both at the top level and in `data`, so that callers
/// written for any upstream version can find it.
#[derive(Serialize)]
struct SendResponse<'a> {
    status: u16,
    #[serde(flatten)]
    flat: SendOutcomeJson<'a>,
    data: SendOutcomeJson<'a>,
}

#[derive(Clone, Serialize)]
struct SendOutcomeJson<'a> {
    message_id: i64,
    message_idstr: String,
    message_seq: u64,
    client_msg_no: &'a str,
    reason: u8,
}

impl<'a> From<&'a SendResult> for SendResponse<'a> {
    fn from(result: &'a SendResult) -> Self {
        let outcome = SendOutcomeJson {
            message_id: result.message_id,
            message_idstr: result.message_id.to_string(),
            message_seq: result.seq,
            client_msg_no: result.client_msg_no.as_str(),
            reason: result.reason.0,
        };
        Self { status: 200, flat: outcome.clone(), data: outcome }
    }
}

/// Handles `POST /message/sendbatch`: sends the same message to each of several users, and returns the users for whom
/// it failed.
pub async fn send_batch(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    if fields.boolean("check")? {
        return Err(HttpError::new(
            "check is not supported for batches; call /message/send with check for each recipient",
        ));
    }
    let request = ApiRequest::SendBatch {
        from_uid: Text::from(fields.text("from_uid")?),
        subscribers: fields.texts("subscribers", limits::LIST_CHANGE_MAX)?,
        flags: parse_flags(&fields)?,
        payload: fields.bytes("payload")?.into(),
    };
    match call_shard(&api, request).await? {
        ApiResponse::SentBatch(failures) => {
            let uids: Vec<&str> = failures.iter().map(|(uid, _)| uid.as_str()).collect();
            let reasons: Vec<String> = failures.iter().map(|(_, reason)| reason_name(*reason)).collect();
            Ok(response::raw(&json!({"fail_uids": uids, "reason": reasons})))
        }
        _ => Err(unexpected_response()),
    }
}

fn reason_name(reason: ReasonCode) -> String {
    reason.name().map_or_else(|| format!("reason {reason}"), str::to_owned)
}

/// Handles `POST /message/sync`: returns a user's unacknowledged commands.
pub async fn command_sync(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse(&body)?;
    let uid = Text::from(fields.required("uid")?);
    let limit = match fields.i64("limit")? {
        ..0 => return Err(HttpError::new("limit must not be negative")),
        0 => COMMAND_LIMIT_DEFAULT,
        n => n.min(limits::SYNC_MESSAGES_MAX) as u32,
    };
    if !api.settings.command_sync {
        return Ok(response::raw(&json!([])));
    }
    match streaming::call_with_reservation(&api, ApiRequest::CommandSync { uid, limit }).await? {
        (ApiResponse::Commands(commands, events), reservation) => {
            let encode_message = move |(channel, record): (ChannelKey, Record)| {
                streaming::encode(&Message::with_events(&record, &command_id(&channel.id), channel.kind, &events, true))
            };
            Ok(streaming::json_list("[", commands.into_iter().map(encode_message), "]", reservation))
        }
        _ => Err(unexpected_response()),
    }
}

/// Handles `POST /message/syncack`: acknowledges the commands that the last `/message/sync` returned.
pub async fn command_ack(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    if !api.settings.command_sync {
        // Like upstream, do not validate the body if command sync is disabled.
        return Ok(response::ok());
    }
    let fields = Fields::parse(&body)?;
    let uid = Text::from(fields.required("uid")?);
    if fields.u64("last_message_seq")? == 0 {
        return Err(HttpError::new("last_message_seq is required"));
    }
    call_expect_done(&api, ApiRequest::CommandAck { uid }).await.map(super::ok_response)
}
