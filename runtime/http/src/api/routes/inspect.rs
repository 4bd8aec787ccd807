//! Read-only routes for operators: they list channels and users, locate a message, and report the state of the slots
//! (docs/operations/console.md).

use super::cluster::{remote_node, slot_leaders};
use super::lookups::{CURSOR_SEPARATOR, channel_from_query};
use super::rpc::ApiRpc;
use super::{Api, HandlerResult, HttpError, Params, RouteTable, response, unexpected_response};
use crate::inspect::limits::{PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX, PARAM_BYTES_MAX};
use crate::inspect::{EntityKey, InspectRequest, Inspector, ListPage, ListQuery, LocateResult, MessageQuery};
use axum::extract::State;
use axum::http::Uri;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_api::error::Refusal;
use wukong_api::ids::access;
use wukong_api::ids::channel::peer;
use wukong_api::ids::{SlotId, channel_type, slot_of};
use wukong_api::status::SlotReport;
use wukong_util::limits::SLOTS;

pub(super) fn routes(table: RouteTable) -> RouteTable {
    table
        .get("/channels", |State(api), uri| list(api, uri, InspectRequest::Channels))
        .get("/users", |State(api), uri| list(api, uri, InspectRequest::Users))
        .get("/user/devices", devices)
        .get("/user/membership", membership)
        .get("/message/locate", locate)
        .get("/cluster/slots", slots)
}

pub(super) fn inspector(api: &Api) -> Result<&Inspector, Refusal> {
    api.inspector.as_ref().ok_or(Refusal::Busy)
}

/// Sends `inspection` to the leaders of `slots` and returns one response per leader node. Fails if any of the slots has
/// no leader.
async fn inspect<T: DeserializeOwned>(
    api: &Api,
    slots: Vec<SlotId>,
    inspection: InspectRequest,
) -> Result<Vec<T>, HttpError> {
    let (leaders, mut by_node) = (slot_leaders(api).await.ok_or(Refusal::Busy)?, BTreeMap::<u64, Vec<SlotId>>::new());
    for slot in slots {
        let leader = leaders.get(usize::from(slot.0)).filter(|id| **id != 0);
        let leader =
            leader.ok_or_else(|| HttpError::new(format!("slot {} has no leader; try again in a moment", slot.0)))?;
        by_node.entry(*leader).or_default().push(slot);
    }
    let mut responses = Vec::new();
    for (id, slots) in by_node {
        let response = match remote_node(api, id)? {
            Some((cluster, node)) => cluster.call(node, &ApiRpc::Inspect(slots, inspection.clone())).await?,
            None => inspector(api)?.handle(slots, inspection.clone()).await?,
        };
        responses.push(serde_json::from_value(response).map_err(|_| unexpected_response())?);
    }
    Ok(responses)
}

async fn inspect_all_slots<T: DeserializeOwned>(api: &Api, inspection: InspectRequest) -> Result<Vec<T>, HttpError> {
    inspect(api, (0..SLOTS).map(SlotId).collect(), inspection).await
}

/// Sends `inspection` to the leader of the slot that `id` hashes to.
async fn inspect_slot_of(api: &Api, id: &str, inspection: InspectRequest) -> Result<Value, HttpError> {
    inspect(api, vec![slot_of(id, SLOTS)], inspection).await?.pop().ok_or_else(unexpected_response)
}

/// Parses the query string. Rejects values that are too long to be part of a storage key.
fn parse_params(uri: &Uri) -> Result<Params, HttpError> {
    match Params::from_uri(uri).into_pairs().iter().find(|(_, value)| value.len() > PARAM_BYTES_MAX) {
        Some((name, _)) => Err(HttpError::new(format!("{name} must be at most {PARAM_BYTES_MAX} bytes"))),
        None => Ok(Params::from_uri(uri)),
    }
}

/// Handles `GET /channels` and `GET /users`: returns one page, merged from all slots.
async fn list(api: Arc<Api>, uri: Uri, make_inspection: fn(ListQuery) -> InspectRequest) -> HandlerResult {
    let params = parse_params(&uri)?;
    let limit = match params.number("limit") {
        0 => PAGE_SIZE_DEFAULT,
        n => PAGE_SIZE_MAX.min(n),
    };
    let after = params
        .text("after")
        .split_once(CURSOR_SEPARATOR)
        .and_then(|(kind, id)| Some(EntityKey::new(id, kind.parse().ok()?)));
    if after.is_none() && !params.text("after").is_empty() {
        return Err(HttpError::new("after must be the `next` value of the previous page"));
    }
    let pages =
        inspect_all_slots(&api, make_inspection(ListQuery { prefix: params.text("prefix").to_owned(), after, limit }))
            .await?;
    let ListPage { entries, next } = ListPage::merge(pages, limit);
    let next = next.map(|name| format!("{}{CURSOR_SEPARATOR}{}", name.kind, name.id)).unwrap_or_default();
    Ok(response::raw(&json!({"items": entries.into_iter().map(|(_, entry)| entry).collect::<Value>(), "next": next})))
}

/// Handles `GET /user/devices`: lists a user's devices.
async fn devices(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = parse_params(&uri)?;
    let uid = params.required("uid")?;
    Ok(response::raw(&inspect_slot_of(&api, uid, InspectRequest::Devices(uid.to_owned())).await?))
}

/// Handles `GET /user/membership`: reports whether a user is on a channel's member, deny and allow lists, and returns
/// the user's read position in the channel.
async fn membership(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = parse_params(&uri)?;
    let (uid, channel) = (params.required("uid")?, channel_from_query(&params)?);
    let key = access::resolve(uid, &channel.id, channel.kind).map_err(HttpError::new)?;
    // A person channel (a chat between two users) has no lists of its own. Instead, the deny and allow lists of the
    // other user apply to `uid`.
    let lists_owner = peer(&key.id, uid).filter(|_| key.kind == channel_type::PERSON).unwrap_or(key.id.as_str());
    let lists = InspectRequest::Lists { uid: uid.to_owned(), channel: EntityKey::new(lists_owner, key.kind) };
    let Value::Object(mut result) = inspect_slot_of(&api, lists_owner, lists).await? else {
        return Err(unexpected_response());
    };
    let position = InspectRequest::Position { uid: uid.to_owned(), channel: EntityKey::new(&key.id, key.kind) };
    result.insert("position".to_owned(), inspect_slot_of(&api, uid, position).await?);
    Ok(response::raw(&result))
}

/// Handles `GET /message/locate`: finds the channel and seq of a message. The `id` parameter is first tried as a
/// message id and, if nothing matches, as a `client_msg_no`.
async fn locate(State(api): State<Arc<Api>>, uri: Uri) -> HandlerResult {
    let params = parse_params(&uri)?;
    let id = params.required("id")?;
    let mut results: Vec<LocateResult> = match id.parse() {
        Ok(id) => inspect_all_slots(&api, InspectRequest::Message(MessageQuery::Id(id))).await?,
        Err(_) => Vec::new(),
    };
    if results.iter().all(|result| result.items.is_empty()) {
        results = inspect_all_slots(&api, InspectRequest::Message(MessageQuery::ClientMsgNo(id.to_owned()))).await?;
    }
    let complete = results.iter().all(|result| result.complete);
    Ok(response::raw(&LocateResult { items: results.into_iter().flat_map(|result| result.items).collect(), complete }))
}

/// Handles `GET /cluster/slots`: returns the state of each slot as reported by its leader. A slot is omitted if its
/// leader does not respond.
async fn slots(State(api): State<Arc<Api>>) -> HandlerResult {
    let mut reports = inspector(&api)?.slot_reports().await?;
    if let Some(cluster) = &api.cluster {
        reports.extend(
            cluster.call_linked_nodes::<Vec<SlotReport>>(ApiRpc::Slots).await.into_values().flatten().flatten(),
        );
    }
    // Two nodes may report the same slot just after a leader change. Keep the report with the highest epoch.
    reports.sort_by_key(|report| (report.slot, std::cmp::Reverse(report.epoch)));
    reports.dedup_by_key(|report| report.slot);
    let slot_json = |r: &SlotReport| {
        json!({
            "id": r.slot, "leader_id": r.leader, "epoch": r.epoch, "committed": r.committed, "voters": r.voters,
            "behind": r.behind, "moving_to": r.moving_to.map_or(0, |node| node.0),
        })
    };
    Ok(response::raw(&reports.iter().map(slot_json).collect::<Value>()))
}
