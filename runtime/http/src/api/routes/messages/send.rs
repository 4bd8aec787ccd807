//! Routes that backends use to send messages and to fetch and acknowledge commands (http-api 4.1 to 4.4).
//!
//! A *command* is a message with the `sync_once` flag. It is meant for the client application, not for the user. Unless
//! `no_persist` is also set, `/message/sync` returns the command until it is acknowledged.

use crate::api::routes::prelude::*;
use crate::api::streaming;
use axum::http::StatusCode;
use std::time::Duration;
use wukong_api::api::{CommandAck, CommandPage, CommandSync, SendBatch, SendRequest, SendResult, Validate};
use wukong_api::error::Refusal;
use wukong_api::ids::channel::command_id;
use wukong_api::limits;
use wukong_api::store::record::payload_hash;
use wukong_hooks::message::{message_with_events, msg_no_or_generate};
use wukong_proto::{ReasonCode, Setting};
use wukong_types::messages::Message;
use wukong_types::messages::send::{SendBatchResponse, SendOutcome, SendResponse};

/// The default number of commands in a `/message/sync` response.
const COMMAND_LIMIT_DEFAULT: u32 = 200;

pub fn routes() -> Vec<Route> {
    routes! { "Messages":
        send_message,
        sync_commands,
        ack_commands,
        send_batch,
    }
}

async fn send_message(
    api: ApiState,
    Query(query): Query<op::SendMessage>,
    Call { body, .. }: Call<op::SendMessage>,
) -> HandlerResult<SendResponse> {
    // A request without a `channel_id` is a command to the users in `subscribers`. Such a command always gets a
    // generated `client_msg_no` (http-api 4.1), so a retry cannot be deduplicated.
    let has_channel = !body.channel_id.trim().is_empty();
    let client_msg_no = msg_no_or_generate(if has_channel { &body.client_msg_no } else { "" });
    let dedup_key = has_channel.then(|| client_msg_no.clone());
    let from_uid = [body.from_uid, body.sender_uid].into_iter().find(|uid| !uid.trim().is_empty());
    let mut request = SendRequest {
        check: body.check,
        from_plugin: false,
        from_uid: from_uid.unwrap_or_default().into(),
        channel_id: body.channel_id.into(),
        channel_type: body.channel_type,
        subscribers: body.subscribers.0,
        flags: body.flags.into(),
        setting: if body.is_stream == 1 { Setting(body.setting).with(Setting::STREAM) } else { Setting(body.setting) },
        client_msg_no,
        expire: body.expire,
        topic: body.topic.into(),
        payload: body.payload.0.into(),
        wait: query.wait.map_or(body.wait.unwrap_or(true), |wait| wait != "0" && wait != "false"),
    };
    request.normalize_and_check()?;
    check_in_cluster(&api)?;
    let timeout = api.settings.send_wait_timeout;
    let SendResult { message_id, seq: message_seq, client_msg_no, reason } =
        api.core.request(request, timeout).await.map_err(|refusal| match refusal {
            Refusal::Timeout => unknown_outcome_error(dedup_key, timeout),
            other => other.into(),
        })?;
    let data =
        SendOutcome { message_id, message_idstr: message_id.to_string(), message_seq, client_msg_no, reason: reason.0 };
    Ok(Json::new(&SendResponse { status: 200, flat: data.clone(), data }))
}

/// Fails with HTTP 503 on a node that has failed the store check or is retired. That node reaches no slot leader, so a
/// message would only time out.
fn check_in_cluster(api: &Api) -> Result<(), HttpError> {
    if !api.core.health().has_failed_store_check() && !api.core.member_state().is_retired() {
        return Ok(());
    }
    let id = api.node_id;
    Err(HttpError::with_code(
        StatusCode::SERVICE_UNAVAILABLE,
        format!("node {id} stays out of the cluster (see /readyz), so nothing was sent; try another node"),
    ))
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

async fn send_batch(api: ApiState, Call { body, .. }: Call<op::SendBatch>) -> HandlerResult<SendBatchResponse> {
    if body.check {
        return Err(HttpError::new(
            "check is not supported for batches; call /message/send with check for each recipient",
        ));
    }
    check_in_cluster(&api)?;
    let from_uid = body.from_uid.0;
    let subscribers = body.subscribers.0;
    let request = SendBatch { from_uid, subscribers, flags: body.flags.into(), payload: body.payload.0.into() };
    let failures = call_shard(&api, request).await?;
    let (fail_uids, reason) = failures.iter().map(|(uid, reason)| (uid.to_string(), reason_name(*reason))).unzip();
    Ok(Json::new(&SendBatchResponse { fail_uids, reason }))
}

fn reason_name(reason: ReasonCode) -> String {
    reason.name().map_or_else(|| format!("reason {reason}"), str::to_owned)
}

fn device_hash(device_id: &str) -> Option<u64> {
    (!device_id.is_empty()).then(|| payload_hash(device_id.as_bytes()))
}

async fn sync_commands(
    api: ApiState,
    Call { subject, body, .. }: Call<op::SyncCommands>,
) -> HandlerResult<Array<Message<'static>>> {
    let limit = match body.limit {
        ..0 => return Err(HttpError::new("limit must not be negative")),
        0 => COMMAND_LIMIT_DEFAULT,
        n => n.min(limits::SYNC_MESSAGES_MAX) as u32,
    };
    if !api.settings.command_sync {
        return Ok(Json::new(&Array(Vec::new())));
    }
    let device = device_hash(&body.device_id);
    let (CommandPage { commands, events }, reservation) =
        streaming::call_with_reservation(&api, CommandSync { uid: subject.uid.0, limit, device }).await?;
    let messages = commands.into_iter().map(move |(channel, record)| {
        streaming::encode(&message_with_events(&record, &command_id(&channel.id), channel.kind, &events, true))
    });
    Ok(streaming::json_list(&Array(Vec::new()), messages, reservation))
}

async fn ack_commands(api: ApiState, call: Result<Call<op::AckCommands>, HttpError>) -> HandlerResult {
    if !api.settings.command_sync {
        // Like upstream, do not validate the body if command sync is disabled.
        return Ok(ok());
    }
    let Call { subject, body, .. } = call?;
    if body.last_message_seq == 0 {
        return Err(HttpError::new("last_message_seq is required"));
    }
    call_ok(&api, CommandAck { uid: subject.uid.0, device: device_hash(&body.device_id) }).await
}
