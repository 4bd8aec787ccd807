//! Routes that manage retention rules and delete data (docs/operations/retention.md).
//!
//! Deletion is irreversible, so the routes that take a body reject unknown and `null` fields. Otherwise, a request with
//! a misspelled `dry_run` field would delete data.

use super::{
    Api, ChannelParam, Fields, HandlerResult, HttpError, Params, RouteTable, call_expect_done, ok_response, response,
};
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use wukong_api::api::retention::{Deletion, RetentionRequest, Selection};
use wukong_api::api::{ApiRequest, ChannelLocator};
use wukong_api::ids::{ChannelKey, access, channel};
use wukong_api::limits::FIND_MESSAGES_MAX;
use wukong_api::store::retention::RetentionRule;
use wukong_hooks::search::Subject;
use wukong_proto::Text;

const CHANNEL_FIELDS: &[&str] = &["channel_id", "channel_type", "login_uid"];
const LIST_FIELDS: &[&str] = &["message_seqs", "message_ids", "message_idstrs", "client_msg_nos"];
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

/// Returns the stored key of a channel. Fails if `login_uid` is a user who has no access to the channel.
async fn authorize_channel(api: &Api, login_uid: &str, id: &str, kind: u8) -> Result<ChannelKey, HttpError> {
    let key = access::resolve(login_uid, id, kind).map_err(HttpError::new)?;
    if !access::is_backend(login_uid) {
        let locator = ChannelLocator { login_uid: login_uid.into(), channel_id: id.into(), channel_type: kind };
        call_expect_done(api, ApiRequest::CheckAccess { locator }).await?;
    }
    Ok(key)
}

async fn parse_channel(api: &Api, fields: &Fields<'_>) -> Result<ChannelKey, HttpError> {
    let channel_param = ChannelParam::from_fields(fields)?.require_type()?;
    authorize_channel(api, &fields.text("login_uid")?, &channel_param.id, channel_param.kind).await
}

/// Parses the scope of a rule, that is, the channels to which it applies. In the returned key, an empty id means all
/// channels of the key's type, and an empty id with type 0 means all channels.
async fn parse_scope(api: &Api, fields: &Fields<'_>) -> Result<ChannelKey, HttpError> {
    // Check whether the fields are present, not whether they are empty. Otherwise, an accidentally empty `channel_id`
    // would create a rule for a whole channel type.
    let has_channel = fields.has("channel_id") || fields.has("login_uid");
    match (has_channel, fields.u8("channel_type")?, fields.boolean("all")?) {
        // A command channel has no rule of its own, so `base_key` maps it to the channel that it belongs to.
        (true, _, false) => Ok(channel::base_key(&parse_channel(api, fields).await?)),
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
/// holds the statistics of the last time that this node enforced the rules. `clock` shows whether deletion by age is
/// suspended on this node.
async fn status(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let (params, retention) = (Params::from_uri(&uri), &api.retention);
    let mut rules: Vec<Value> =
        retention.read_rules(Text::EMPTY).await?.into_iter().map(|rule| rule_json("", rule)).collect();
    if let Some(id) = params.get("channel_id") {
        let key = authorize_channel(&api, params.text("login_uid"), id, params.number("channel_type")).await?;
        let key = channel::base_key(&key);
        let channel_rule = retention.read_rules(key.id.clone()).await?.into_iter().find(|(kind, _)| *kind == key.kind);
        rules.extend(channel_rule.map(|rule| rule_json(&key.id, rule)));
    }
    let unpruned = retention.count_unpruned().await?;
    let clock = super::clock::status_json(super::clock::status(&api).await);
    let last_pass = retention.last_pass();
    Ok(response::raw(&json!({"rules": rules, "unpruned": unpruned, "last_pass": last_pass, "clock": clock})))
}

async fn change_rule(api: &Api, scope: ChannelKey, rule: Option<RetentionRule>) -> HandlerResult {
    call_expect_done(api, ApiRequest::Retention(Box::new(RetentionRequest::SetRule { scope, rule })))
        .await
        .map(ok_response)
}

/// Handles `POST /retention`: creates or replaces a rule.
async fn set_rule(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse_strict(&body, &[CHANNEL_FIELDS, &["all"], LIMIT_FIELDS])?;
    let (age_ms, count, bytes) =
        (fields.u64("max_age_seconds")?.saturating_mul(1000), fields.u64("max_count")?, fields.u64("max_bytes")?);
    change_rule(&api, parse_scope(&api, &fields).await?, Some(RetentionRule { age_ms, count, bytes })).await
}

/// Handles `POST /retention/remove`: removes a rule.
async fn remove_rule(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let scope = parse_scope(&api, &Fields::parse_strict(&body, &[CHANNEL_FIELDS, &["all"]])?).await?;
    change_rule(&api, scope, None).await
}

/// Handles `POST /retention/run`: enforces the rules once in all slots and returns the statistics of that pass.
/// With `dry_run`, the pass only counts the messages.
async fn run(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let dry_run = !body.is_empty() && Fields::parse_strict(&body, &[&["dry_run"]])?.boolean("dry_run")?;
    let retention = api.retention.clone();
    Ok(response::raw(
        &api.retention.run_to_completion(async move { Ok(retention.run_pass(true, dry_run).await) }).await?,
    ))
}

/// Handles `POST /retention/compact`: compacts this node's storage, so that rows that were already deleted disappear
/// from its files.
async fn compact(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    if !body.is_empty() {
        Fields::parse_strict(&body, &[])?;
    }
    let retention = api.retention.clone();
    Ok(response::raw(&api.retention.run_to_completion(async move { retention.compact().await }).await?))
}

fn parse_selection(fields: &Fields) -> Result<Selection, HttpError> {
    // A negative seq becomes 0, which matches no message.
    let seqs: Vec<u64> =
        fields.i64s("message_seqs", FIND_MESSAGES_MAX)?.into_iter().map(|seq| seq.max(0).unsigned_abs()).collect();
    let (ids, client_msg_nos) =
        (fields.message_ids("message_ids", FIND_MESSAGES_MAX)?, fields.texts("client_msg_nos", FIND_MESSAGES_MAX)?);
    let (from, to, sender) = (fields.u64("from_seq")?, fields.u64("to_seq")?, fields.text("from_uid")?);
    match (seqs.len() + ids.len() + client_msg_nos.len() > 0, from.max(to) > 0, !sender.is_empty()) {
        (true, false, has_sender) => {
            // A `client_msg_no` identifies a message only together with its sender. By default, that is `login_uid`.
            let from_uid = if has_sender || client_msg_nos.is_empty() { sender } else { fields.text("login_uid")? };
            Ok(Selection::Explicit { seqs, ids, client_msg_nos, from_uid: from_uid.into() })
        }
        (false, true, false) if from <= to => Ok(Selection::Range { from, to }),
        (false, false, true) => Ok(Selection::Sender(sender.into())),
        _ => Err(HttpError::new(
            "select messages in exactly one way: by list (message_seqs, message_ids, client_msg_nos; optionally \
             with from_uid), by range (to_seq, optionally with from_seq <= to_seq), or by sender (from_uid)",
        )),
    }
}

/// Handles `POST /message/delete`: deletes the selected messages, or only counts them if `dry_run` is set.
async fn delete(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields =
        Fields::parse_strict(&body, &[CHANNEL_FIELDS, LIST_FIELDS, &["from_seq", "to_seq", "from_uid", "dry_run"]])?;
    let (channel, selection, dry_run) =
        (parse_channel(&api, &fields).await?, parse_selection(&fields)?, fields.boolean("dry_run")?);
    let (login_uid, retention) = (Text::from(fields.text("login_uid")?), api.retention.clone());
    let deletion = Deletion { login_uid, dry_run, ..Deletion::new(channel, selection) };
    let count = api.retention.run_to_completion(async move { retention.run_deletion(deletion).await }).await?;
    Ok(response::raw(&json!({"messages": count, "dry_run": dry_run})))
}

/// Handles `POST /channel/erase`: deletes a channel and all its data.
async fn erase_channel(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse_strict(&body, &[CHANNEL_FIELDS, &["dry_run"]])?;
    let (key, dry_run, retention) =
        (parse_channel(&api, &fields).await?, fields.boolean("dry_run")?, api.retention.clone());
    if key != channel::base_key(&key) {
        return Err(HttpError::new(
            "a command channel is erased with its base channel; use /message/delete to delete only commands",
        ));
    }
    let work = async move { retention.erase_and_verify(Subject::Channel(key), dry_run).await };
    Ok(response::raw(&api.retention.run_to_completion(work).await?))
}

/// Handles `POST /user/erase`: deletes a user and the user's data.
async fn erase_user(State(api): State<Arc<Api>>, body: Bytes) -> HandlerResult {
    let fields = Fields::parse_strict(&body, &[&["uid", "dry_run"]])?;
    let (uid, dry_run, retention) =
        (Text::from(fields.required("uid")?), fields.boolean("dry_run")?, api.retention.clone());
    let work = async move { retention.erase_and_verify(Subject::User(uid), dry_run).await };
    Ok(response::raw(&api.retention.run_to_completion(work).await?))
}
