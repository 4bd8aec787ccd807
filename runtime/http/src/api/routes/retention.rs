//! Routes that manage retention rules and delete data (docs/operations/retention.md).
//!
//! Deletion is irreversible, so the routes that take a body reject unknown and `null` fields. Otherwise, a request with
//! a misspelled `dry_run` field would delete data.

use super::{
    Api, ChannelParam, Fields, HandlerResult, HttpError, Params, RouteTable, call_expect_done, ok_response, response,
};
use crate::retention::EraseStats;
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use wukong_api::api::ApiRequest;
use wukong_api::api::retention::{RetentionRequest, Selection};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, channel};
use wukong_api::limits::FIND_MESSAGES_MAX;
use wukong_api::store::retention::RetentionRule;
use wukong_proto::Text;

const CHANNEL_FIELDS: &[&str] = &["channel_id", "channel_type", "login_uid"];
const LIMIT_FIELDS: &[&str] = &["max_age_seconds", "max_count", "max_bytes"];

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/retention", status)
        .post("/retention", set_rule)
        .post("/retention/remove", remove_rule)
        .post("/retention/run", run)
        .post("/retention/compact", compact)
        .post("/message/delete", delete)
        .post("/channel/erase", erase_channel)
        .post("/user/erase", erase_user)
}

/// Parses a body and rejects fields that are `null` or not in any of the lists in `allowed`.
fn parse_strict<'a>(body: &'a [u8], allowed: &[&[&str]]) -> Result<Fields<'a>, HttpError> {
    let (fields, allowed) = (Fields::parse(body)?, allowed.concat());
    if let Some(name) = fields.names().find(|name| !allowed.iter().any(|k| k.eq_ignore_ascii_case(name))) {
        return Err(HttpError::new(format!("unknown field {name:.64}; this route accepts {}", allowed.join(", "))));
    }
    if let Some(name) = fields.names().find(|name| !fields.has(name)) {
        return Err(HttpError::new(format!("{name} must not be null; set a value or omit the field")));
    }
    Ok(fields)
}

fn resolve_channel(login_uid: &str, id: &str, kind: u8) -> Result<ChannelKey, HttpError> {
    channel::stored_key_for_read(login_uid, id, kind).map_err(|_| {
        HttpError::new(
            "invalid channel_id or channel_type; for a person channel, set login_uid or use an id such as ann@bob",
        )
    })
}

fn parse_channel(fields: &Fields) -> Result<ChannelKey, HttpError> {
    let channel_param = ChannelParam::from_fields(fields)?.require_type()?;
    resolve_channel(&fields.text("login_uid")?, &channel_param.id, channel_param.kind)
}

/// Parses the scope of a rule, that is, the channels to which it applies. In the returned key, an empty id means all
/// channels of the key's type, and an empty id with type 0 means all channels.
fn parse_scope(fields: &Fields) -> Result<ChannelKey, HttpError> {
    // Check whether the fields are present, not whether they are empty. Otherwise, an accidentally empty `channel_id`
    // would create a rule for a whole channel type.
    let has_channel = fields.has("channel_id") || fields.has("login_uid");
    match (has_channel, fields.u8("channel_type")?, fields.boolean("all")?) {
        // A command channel has no rule of its own, so `base_key` maps it to the channel that it belongs to.
        (true, _, false) => Ok(channel::base_key(&parse_channel(fields)?)),
        (false, kind @ 1.., false) | (false, kind @ 0, true) => Ok(ChannelKey { id: Text::EMPTY, kind }),
        _ => Err(HttpError::new(
            "specify the scope of the rule: channel_id and channel_type, only channel_type, or \"all\": true",
        )),
    }
}

fn rule_json(id: &str, (kind, rule): (u8, RetentionRule)) -> Value {
    json!({
        "channel_id": id,
        "channel_type": kind,
        "max_age_seconds": rule.age_ms / 1000,
        "max_count": rule.count,
        "max_bytes": rule.bytes,
    })
}

/// Handles `GET /retention`: returns the global rule and the rules for channel types. If the query specifies a channel,
/// the response also includes that channel's own rule.
///
/// `unpruned` is the number of channel logs on this node that may still contain rows of deleted messages. `last_pass`
/// holds the statistics of the last time that this node enforced the rules.
async fn status(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let (params, retention) = (Params::from_uri(&uri), &api.retention);
    let mut rules: Vec<Value> =
        retention.read_rules(Text::EMPTY).await?.into_iter().map(|rule| rule_json("", rule)).collect();
    if let Some(id) = params.get("channel_id") {
        let key = channel::base_key(&resolve_channel(params.text("login_uid"), id, params.number("channel_type"))?);
        let channel_rule = retention.read_rules(key.id.clone()).await?.into_iter().find(|(kind, _)| *kind == key.kind);
        rules.extend(channel_rule.map(|rule| rule_json(&key.id, rule)));
    }
    let unpruned = retention.count_unpruned().await?;
    Ok(response::raw(&json!({"rules": rules, "unpruned": unpruned, "last_pass": retention.last_pass()})))
}

async fn change_rule(api: &Api, scope: ChannelKey, rule: Option<RetentionRule>) -> HandlerResult {
    call_expect_done(api, ApiRequest::Retention(Box::new(RetentionRequest::SetRule { scope, rule })))
        .await
        .map(ok_response)
}

/// Handles `POST /retention`: creates or replaces a rule.
async fn set_rule(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = parse_strict(&body, &[CHANNEL_FIELDS, &["all"], LIMIT_FIELDS])?;
    let (age_ms, count, bytes) =
        (fields.u64("max_age_seconds")?.saturating_mul(1000), fields.u64("max_count")?, fields.u64("max_bytes")?);
    change_rule(&api, parse_scope(&fields)?, Some(RetentionRule { age_ms, count, bytes })).await
}

/// Handles `POST /retention/remove`: removes a rule.
async fn remove_rule(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let scope = parse_scope(&parse_strict(&body, &[CHANNEL_FIELDS, &["all"]])?)?;
    change_rule(&api, scope, None).await
}

/// Handles `POST /retention/run`: enforces the rules once in all slots and returns the statistics of that pass.
async fn run(State(api): State<Arc<Api>>) -> HandlerResult {
    let retention = api.retention.clone();
    Ok(response::raw(&api.retention.run_to_completion(async move { Ok(retention.run_pass(true).await) }).await?))
}

/// Handles `POST /retention/compact`: compacts this node's storage, so that rows that were already deleted disappear
/// from its SST files.
async fn compact(State(api): State<Arc<Api>>) -> HandlerResult {
    let retention = api.retention.clone();
    Ok(response::raw(&api.retention.run_to_completion(async move { retention.compact().await }).await?))
}

fn parse_selection(fields: &Fields) -> Result<Selection, HttpError> {
    // A negative seq becomes 0, which matches no message.
    let seqs: Vec<u64> =
        fields.i64s("message_seqs", FIND_MESSAGES_MAX)?.into_iter().map(|seq| seq.max(0).unsigned_abs()).collect();
    let (ids, client_msg_nos) =
        (fields.i64s("message_ids", FIND_MESSAGES_MAX)?, fields.texts("client_msg_nos", FIND_MESSAGES_MAX)?);
    let (from, to, sender) = (fields.u64("from_seq")?, fields.u64("to_seq")?, fields.text("from_uid")?);
    match (seqs.len() + ids.len() + client_msg_nos.len() > 0, from.max(to) > 0, !sender.is_empty()) {
        (true, false, false) => Ok(Selection::Explicit { seqs, ids, client_msg_nos }),
        (false, true, false) if from <= to => Ok(Selection::Range { from, to }),
        (false, false, true) => Ok(Selection::Sender(sender.into())),
        _ => Err(HttpError::new(
            "select messages in exactly one way: by list (message_seqs, message_ids, client_msg_nos), \
             by range (to_seq, optionally with from_seq <= to_seq), or by sender (from_uid)",
        )),
    }
}

/// Handles `POST /message/delete`: deletes the selected messages, or only counts them if `dry_run` is set.
async fn delete(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let delete_fields = ["message_seqs", "message_ids", "client_msg_nos", "from_seq", "to_seq", "from_uid", "dry_run"];
    let fields = parse_strict(&body, &[CHANNEL_FIELDS, &delete_fields])?;
    let (channel, selection, dry_run) =
        (parse_channel(&fields)?, parse_selection(&fields)?, fields.boolean("dry_run")?);
    let retention = api.retention.clone();
    let count =
        api.retention.run_to_completion(async move { retention.delete(channel, selection, dry_run).await }).await?;
    Ok(response::raw(&json!({"messages": count, "dry_run": dry_run})))
}

/// Erases the data unless `dry_run` is set, and then counts the data that remains. `erase(false)` erases the data, and
/// `erase(true)` only counts it.
async fn erase_and_verify<F: Future<Output = Result<EraseStats, Refusal>>>(
    dry_run: bool,
    erase: impl Fn(bool) -> F,
) -> Result<Value, Refusal> {
    let erased = if dry_run { EraseStats::default() } else { erase(false).await? };
    let remaining = erase(true).await?;
    Ok(json!({"erased": erased, "left": remaining}))
}

/// Handles `POST /channel/erase`: deletes a channel and all its data.
async fn erase_channel(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = parse_strict(&body, &[CHANNEL_FIELDS, &["dry_run"]])?;
    let (key, dry_run, retention) = (parse_channel(&fields)?, fields.boolean("dry_run")?, api.retention.clone());
    if key != channel::base_key(&key) {
        return Err(HttpError::new(
            "a command channel is erased with its base channel; use /message/delete to delete only commands",
        ));
    }
    let work = async move { erase_and_verify(dry_run, |dry_run| retention.erase_channel(&key, dry_run)).await };
    Ok(response::raw(&api.retention.run_to_completion(work).await?))
}

/// Handles `POST /user/erase`: deletes a user and the user's data.
async fn erase_user(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = parse_strict(&body, &[&["uid", "dry_run"]])?;
    let (uid, dry_run, retention) =
        (Text::from(fields.required("uid")?), fields.boolean("dry_run")?, api.retention.clone());
    let work = async move { erase_and_verify(dry_run, |dry_run| retention.erase_user(&uid, dry_run)).await };
    Ok(response::raw(&api.retention.run_to_completion(work).await?))
}
