//! What an operator looks at: all channels and people, where a message lies, how the slots do (docs/console.md).

use super::cluster::{leaders, other};
use super::lookups::{TYPE_END, named};
use super::rpc::ApiRpc;
use super::{Answer, Api, Failed, Params, Table, answer, unexpected};
use crate::inspect::limits::{PAGE, PAGE_MAX, TEXT_MAX};
use crate::inspect::{Inspection, Inspector, Listing, Located, Name, Page, Wanted};
use axum::extract::State;
use axum::http::Uri;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_api::error::Refusal;
use wukong_api::ids::channel::{peer, read_form};
use wukong_api::ids::{SlotId, channel_type, slot_of};
use wukong_api::status::SlotReport;
use wukong_util::limits::SLOTS;

pub(super) fn routes(table: Table) -> Table {
    table
        .get("/channels", |State(api), uri| list(api, uri, Inspection::Channels))
        .get("/users", |State(api), uri| list(api, uri, Inspection::Users))
        .get("/user/devices", devices)
        .get("/user/membership", membership)
        .get("/message/locate", locate)
        .get("/cluster/slots", slots)
}

pub(super) fn inspector(api: &Api) -> Result<&Inspector, Refusal> {
    api.inspector.as_ref().ok_or(Refusal::Busy)
}

/// Asks the leaders of these slots, each once.
async fn inspect<T: DeserializeOwned>(api: &Api, slots: Vec<SlotId>, inspection: Inspection) -> Result<Vec<T>, Failed> {
    let (leaders, mut by_node) = (leaders(api).await.ok_or(Refusal::Busy)?, BTreeMap::<u64, Vec<SlotId>>::new());
    for slot in slots {
        let leader = leaders.get(usize::from(slot.0)).filter(|id| **id != 0);
        let leader =
            leader.ok_or_else(|| Failed::new(format!("slot {} has no leader; try again in a moment", slot.0)))?;
        by_node.entry(*leader).or_default().push(slot);
    }
    let mut answers = Vec::new();
    for (id, slots) in by_node {
        let answer = match other(api, id)? {
            Some((cluster, node)) => cluster.ask(node, &ApiRpc::Inspect(slots, inspection.clone())).await?,
            None => inspector(api)?.answer(slots, inspection.clone()).await?,
        };
        answers.push(serde_json::from_value(answer).map_err(|_| unexpected())?);
    }
    Ok(answers)
}

async fn everywhere<T: DeserializeOwned>(api: &Api, inspection: Inspection) -> Result<Vec<T>, Failed> {
    inspect(api, (0..SLOTS).map(SlotId).collect(), inspection).await
}

async fn in_slot_of(api: &Api, id: &str, inspection: Inspection) -> Result<Value, Failed> {
    inspect(api, vec![slot_of(id, SLOTS)], inspection).await?.pop().ok_or_else(unexpected)
}

/// Parameters that fit into keys.
fn params(uri: &Uri) -> Result<Params, Failed> {
    match Params::of(uri).into_pairs().iter().find(|(_, value)| value.len() > TEXT_MAX) {
        Some((name, _)) => Err(Failed::new(format!("{name} must be at most {TEXT_MAX} bytes"))),
        None => Ok(Params::of(uri)),
    }
}

/// GET /channels and /users
async fn list(api: Arc<Api>, uri: Uri, of: fn(Listing) -> Inspection) -> Answer {
    let p = params(&uri)?;
    let limit = match p.number("limit") {
        0 => PAGE,
        n => PAGE_MAX.min(n),
    };
    let after = p.text("after").split_once(TYPE_END).and_then(|(kind, id)| Some(Name::new(id, kind.parse().ok()?)));
    if after.is_none() && !p.text("after").is_empty() {
        return Err(Failed::new("after must be the `next` of the page before"));
    }
    let pages = everywhere(&api, of(Listing { prefix: p.text("prefix").to_owned(), after, limit })).await?;
    let Page { entries, next } = Page::merge(pages, limit);
    let next = next.map(|name| format!("{}{TYPE_END}{}", name.kind, name.id)).unwrap_or_default();
    Ok(answer::raw(&json!({"items": entries.into_iter().map(|(_, entry)| entry).collect::<Value>(), "next": next})))
}

/// GET /user/devices
async fn devices(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = params(&uri)?;
    let uid = p.needed("uid")?;
    Ok(answer::raw(&in_slot_of(&api, uid, Inspection::Devices(uid.to_owned())).await?))
}

/// GET /user/membership
async fn membership(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = params(&uri)?;
    let (uid, given) = (p.needed("uid")?, named(&p)?);
    let key = read_form(uid, &given.id, given.kind).map_err(|_| Failed::new("this uid can have no such channel_id"))?;
    // Between two people the lists that count are those of the other one.
    let owner = peer(&key.id, uid).filter(|_| key.kind == channel_type::PERSON).unwrap_or(key.id.as_str());
    let lists = Inspection::Lists { uid: uid.to_owned(), channel: Name::new(owner, key.kind) };
    let Value::Object(mut shown) = in_slot_of(&api, owner, lists).await? else { return Err(unexpected()) };
    let position = Inspection::Position { uid: uid.to_owned(), channel: Name::new(&key.id, key.kind) };
    shown.insert("position".to_owned(), in_slot_of(&api, uid, position).await?);
    Ok(answer::raw(&shown))
}

/// GET /message/locate
async fn locate(State(api): State<Arc<Api>>, uri: Uri) -> Answer {
    let p = params(&uri)?;
    let id = p.needed("id")?;
    let mut found: Vec<Located> = match id.parse() {
        Ok(id) => everywhere(&api, Inspection::Message(Wanted::Id(id))).await?,
        Err(_) => Vec::new(),
    };
    if found.iter().all(|at| at.items.is_empty()) {
        found = everywhere(&api, Inspection::Message(Wanted::ClientMsgNo(id.to_owned()))).await?;
    }
    let complete = found.iter().all(|at| at.complete);
    Ok(answer::raw(&Located { items: found.into_iter().flat_map(|at| at.items).collect(), complete }))
}

/// GET /cluster/slots: what each leader says. A slot whose leader does not answer is left out.
async fn slots(State(api): State<Arc<Api>>) -> Answer {
    let mut reports = inspector(&api)?.slots().await?;
    if let Some(cluster) = &api.cluster {
        reports.extend(cluster.ask_linked::<Vec<SlotReport>>(ApiRpc::Slots).await.into_values().flatten().flatten());
    }
    // Two may have answered for a slot that has just moved.
    reports.sort_by_key(|report| (report.slot, std::cmp::Reverse(report.epoch)));
    reports.dedup_by_key(|report| report.slot);
    let row = |r: &SlotReport| {
        json!({
            "id": r.slot, "leader_id": r.leader, "epoch": r.epoch, "committed": r.committed, "voters": r.voters,
            "behind": r.behind, "moving_to": r.moving_to.map_or(0, |node| node.0),
        })
    };
    Ok(answer::raw(&reports.iter().map(row).collect::<Value>()))
}
