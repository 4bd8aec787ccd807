//! Rules of retention, and the routes that delete (docs/retention.md). Nothing that they do can be undone, so a member that is null or not known
//! is refused: a misspelt `dry_run` must not delete.

use super::{Answer, Api, Failed, Members, Named, Params, Table, answer, done, ok};
use crate::retention::Erased;
use axum::extract::State;
use axum::http::Uri;
use bytes::Bytes;
use serde_json::{Value, json};
use std::sync::Arc;
use wukong_api::api::ApiRequest;
use wukong_api::api::retention::{RetentionRequest, Selection};
use wukong_api::error::Refusal;
use wukong_api::ids::{ChannelKey, channel};
use wukong_api::limits::FIND_MAX;
use wukong_api::store::retention::Rule;
use wukong_proto::Text;

const CHANNEL: &[&str] = &["channel_id", "channel_type", "login_uid"];
const LIMITS: &[&str] = &["max_age_seconds", "max_count", "max_bytes"];

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/retention", state)
        .post("/retention", set_rule)
        .post("/retention/remove", remove_rule)
        .post("/retention/run", run)
        .post("/retention/compact", compact)
        .post("/message/delete", delete)
        .post("/channel/erase", erase_channel)
        .post("/user/erase", erase_user)
}

fn members<'a>(body: &'a [u8], known: &[&[&str]]) -> Result<Members<'a>, Failed> {
    let (m, known) = (Members::parse(body)?, known.concat());
    if let Some(name) = m.names().find(|name| !known.iter().any(|k| k.eq_ignore_ascii_case(name))) {
        return Err(Failed::new(format!("{name:.64} is not known here; this route takes {}", known.join(", "))));
    }
    if let Some(name) = m.names().find(|name| !m.has(name)) {
        return Err(Failed::new(format!("{name} is null: give it a value, or leave it out")));
    }
    Ok(m)
}

fn stored(login_uid: &str, id: &str, kind: u8) -> Result<ChannelKey, Failed> {
    channel::read_form(login_uid, id, kind).map_err(|_| {
        Failed::new("channel_id and channel_type name no channel; a chat of two is named with login_uid, or as ann@bob")
    })
}

fn channel_of(m: &Members) -> Result<ChannelKey, Failed> {
    let named = Named::of(m)?.typed()?;
    stored(&m.text("login_uid")?, &named.id, named.kind)
}

fn scope(m: &Members) -> Result<ChannelKey, Failed> {
    // An id that is empty by mistake must not make a rule for a whole type.
    let names_one = m.has("channel_id") || m.has("login_uid");
    match (names_one, m.u8("channel_type")?, m.boolean("all")?) {
        (true, _, false) => Ok(channel::original(&channel_of(m)?)),
        (false, kind @ 1.., false) | (false, kind @ 0, true) => Ok(ChannelKey { id: Text::EMPTY, kind }),
        _ => Err(Failed::new(
            "say what the rule is for: channel_id and channel_type, channel_type alone, or \"all\": true",
        )),
    }
}

fn shown(id: &str, (kind, rule): (u8, Rule)) -> Value {
    json!({"channel_id": id, "channel_type": kind, "max_age_seconds": rule.age_ms / 1000, "max_count": rule.count, "max_bytes": rule.bytes})
}

/// GET /retention
async fn state(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let (p, retention) = (Params::of(&uri), &api.retention);
    let mut rules: Vec<Value> = retention.rules(Text::EMPTY).await?.into_iter().map(|rule| shown("", rule)).collect();
    if let Some(id) = p.get("channel_id") {
        let key = channel::original(&stored(p.text("login_uid"), id, p.number("channel_type"))?);
        let own = retention.rules(key.id.clone()).await?.into_iter().find(|(kind, _)| *kind == key.kind);
        rules.extend(own.map(|rule| shown(&key.id, rule)));
    }
    let unpruned = retention.unpruned().await?;
    Ok(answer::raw(&json!({"rules": rules, "unpruned": unpruned, "last_pass": retention.last_pass()})))
}

async fn change_rule(api: &Api, scope: ChannelKey, rule: Option<Rule>) -> Answer {
    done(api, ApiRequest::Retention(Box::new(RetentionRequest::SetRule { scope, rule }))).await.map(ok)
}

/// POST /retention
async fn set_rule(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = members(&body, &[CHANNEL, &["all"], LIMITS])?;
    let (age_ms, count, bytes) =
        (m.u64("max_age_seconds")?.saturating_mul(1000), m.u64("max_count")?, m.u64("max_bytes")?);
    change_rule(&api, scope(&m)?, Some(Rule { age_ms, count, bytes })).await
}

/// POST /retention/remove
async fn remove_rule(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let scope = scope(&members(&body, &[CHANNEL, &["all"]])?)?;
    change_rule(&api, scope, None).await
}

/// POST /retention/run
async fn run(State(api): State<Arc<Api>>) -> Answer {
    let retention = api.retention.clone();
    Ok(answer::raw(&api.retention.to_the_end(async move { Ok(retention.pass(true).await) }).await?))
}

/// POST /retention/compact
async fn compact(State(api): State<Arc<Api>>) -> Answer {
    let retention = api.retention.clone();
    Ok(answer::raw(&api.retention.to_the_end(async move { retention.compact().await }).await?))
}

fn selection(m: &Members) -> Result<Selection, Failed> {
    let seqs: Vec<u64> = m.i64s("message_seqs", FIND_MAX)?.into_iter().map(|seq| seq.max(0).unsigned_abs()).collect();
    let (ids, client_msg_nos) = (m.i64s("message_ids", FIND_MAX)?, m.texts("client_msg_nos", FIND_MAX)?);
    let (from, to, sender) = (m.u64("from_seq")?, m.u64("to_seq")?, m.text("from_uid")?);
    match (seqs.len() + ids.len() + client_msg_nos.len() > 0, from.max(to) > 0, !sender.is_empty()) {
        (true, false, false) => Ok(Selection::Named { seqs, ids, client_msg_nos }),
        (false, true, false) if from <= to => Ok(Selection::Range { from, to }),
        (false, false, true) => Ok(Selection::Sender(sender.into())),
        _ => Err(Failed::new(
            "name the messages in one of three ways: message_seqs, message_ids and client_msg_nos; to_seq, with a from_seq that is \
             not above it; or from_uid",
        )),
    }
}

/// POST /message/delete
async fn delete(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let own = ["message_seqs", "message_ids", "client_msg_nos", "from_seq", "to_seq", "from_uid", "dry_run"];
    let m = members(&body, &[CHANNEL, &own])?;
    let (channel, selection, dry_run) = (channel_of(&m)?, selection(&m)?, m.boolean("dry_run")?);
    let retention = api.retention.clone();
    let count = api.retention.to_the_end(async move { retention.delete(channel, selection, dry_run).await }).await?;
    Ok(answer::raw(&json!({"messages": count, "dry_run": dry_run})))
}

/// Erases unless it is a dry run, and then looks again.
async fn proof<F: Future<Output = Result<Erased, Refusal>>>(
    dry_run: bool,
    walk: impl Fn(bool) -> F,
) -> Result<Value, Refusal> {
    let erased = if dry_run { Erased::default() } else { walk(false).await? };
    let left = walk(true).await?;
    Ok(json!({"erased": erased, "left": left}))
}

/// POST /channel/erase
async fn erase_channel(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = members(&body, &[CHANNEL, &["dry_run"]])?;
    let (key, dry_run, retention) = (channel_of(&m)?, m.boolean("dry_run")?, api.retention.clone());
    if key != channel::original(&key) {
        return Err(Failed::new("commands are erased with their channel; /message/delete deletes them alone"));
    }
    let work = async move { proof(dry_run, |dry_run| retention.erase_channel(&key, dry_run)).await };
    Ok(answer::raw(&api.retention.to_the_end(work).await?))
}

/// POST /user/erase
async fn erase_user(State(api): State<Arc<Api>>, body: Bytes) -> Answer {
    let m = members(&body, &[&["uid", "dry_run"]])?;
    let (uid, dry_run, retention) = (Text::from(m.needed("uid")?), m.boolean("dry_run")?, api.retention.clone());
    let work = async move { proof(dry_run, |dry_run| retention.erase_user(&uid, dry_run)).await };
    Ok(answer::raw(&api.retention.to_the_end(work).await?))
}
