//! Read-only routes for operators: they list channels and users, locate a message, and report the state of the slots
//! (docs/operations/console.md).

use super::cluster::{remote_node, wait_for_leaders};
use super::members::lookups::{format_cursor, parse_cursor};
use super::page_size;
use super::prelude::*;
use super::rpc::ApiRpc;
use axum::http::Uri;
use serde::de::DeserializeOwned;
use std::collections::BTreeMap;
use wukong_api::error::Refusal;
use wukong_api::ids::access;
use wukong_api::ids::channel::peer;
use wukong_api::ids::{SlotId, channel_type, slot_of};
use wukong_api::status::SlotReport;
use wukong_net::concurrent;
use wukong_services::inspect::limits::{PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX, PARAM_BYTES_MAX};
use wukong_services::inspect::{EntityKey, InspectRequest, Inspector, ListPage, ListQuery, MessageQuery};
use wukong_types::inspect::{ChannelSummary, Device, LocateResult, Membership, PrefixQuery, SlotStatus, UserSummary};
use wukong_util::limits::SLOTS;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Inspection":
        list_channels.console(&[Read(Channels)]),
        list_users.console(&[Read(Users)]),
        list_devices.console(&[Read(Users)]),
        get_membership.console(&[Read(Users)]),
        locate_message.console(&[Read(Messages)]),
        list_slots.console(&[Read(Cluster)]),
    }
}

pub(super) fn inspector(api: &Api) -> Result<&Inspector, Refusal> {
    api.inspector.as_ref().ok_or(Refusal::Busy)
}

/// Sends `inspection` to the leaders of `slots` and returns one response per leader node.
///
/// A slot that stays without a leader makes the request fail, except for a list. For a list, every reachable node reads
/// its own replica of that slot, if it has one, so the responses can overlap.
async fn inspect<T: DeserializeOwned>(
    api: &Api,
    slots: Vec<SlotId>,
    inspection: InspectRequest,
) -> Result<Vec<T>, HttpError> {
    let is_list = matches!(inspection, InspectRequest::Channels(_) | InspectRequest::Users(_));
    let leaders = wait_for_leaders(api, if is_list { &[] } else { &slots[..] }).await.ok_or(Refusal::Busy)?;
    let mut by_node = BTreeMap::<u64, Vec<SlotId>>::new();
    let linked = api.cluster.iter().flat_map(|cluster| cluster.links()).map(|link| u64::from(link.node.0));
    let reachable: Vec<u64> = linked.chain([api.node_id]).collect();
    for slot in slots {
        let readers = match leaders.get(usize::from(slot.0)).filter(|id| **id != 0) {
            Some(leader) => std::slice::from_ref(leader),
            None if is_list => &reachable[..],
            None => return Err(HttpError::new(format!("slot {} has no leader; try again in a moment", slot.0))),
        };
        readers.iter().for_each(|id| by_node.entry(*id).or_default().push(slot));
    }
    let inspection = &inspection;
    let responses = concurrent::try_map(by_node, concurrent::ALL, |(id, slots)| async move {
        Ok::<_, HttpError>(match remote_node(api, id)? {
            Some((cluster, node)) => cluster.call(node, &ApiRpc::Inspect(slots, inspection.clone())).await?,
            None => inspector(api)?.handle(slots, inspection.clone()).await?,
        })
    });
    responses.await?.into_iter().map(|response| serde_json::from_value(response).map_err(HttpError::new)).collect()
}

async fn inspect_all_slots<T: DeserializeOwned>(api: &Api, inspection: InspectRequest) -> Result<Vec<T>, HttpError> {
    inspect(api, (0..SLOTS).map(SlotId).collect(), inspection).await
}

/// Sends `inspection` to the leader of the slot that `id` hashes to.
async fn inspect_slot_of<T: DeserializeOwned>(api: &Api, id: &str, inspection: InspectRequest) -> Result<T, HttpError> {
    inspect(api, vec![slot_of(id, SLOTS)], inspection).await?.pop().ok_or_else(|| Refusal::Busy.into())
}

/// Rejects query parameters that are too long to be part of a storage key.
fn check_lengths(uri: &Uri) -> Result<(), HttpError> {
    let too_long = query_params(uri).into_iter().find(|(_, value)| value.len() > PARAM_BYTES_MAX);
    too_long.map_or(Ok(()), |(name, _)| Err(HttpError::new(format!("{name} must be at most {PARAM_BYTES_MAX} bytes"))))
}

/// Returns one page of channels or users, merged from all slots.
async fn list<T: Serialize + DeserializeOwned>(
    api: &Api,
    query: PrefixQuery,
    make_inspection: fn(ListQuery) -> InspectRequest,
) -> HandlerResult<Paged<T>> {
    let limit = page_size(query.limit, PAGE_SIZE_DEFAULT, PAGE_SIZE_MAX);
    let after = parse_cursor(&query.after)?.map(|(id, kind)| EntityKey::new(id, kind));
    let pages = inspect_all_slots(api, make_inspection(ListQuery { prefix: query.prefix, after, limit })).await?;
    let ListPage { entries, next } = ListPage::merge(pages, limit);
    let next = next.map(|key| format_cursor(&key.id, key.kind)).unwrap_or_default();
    Ok(Json::new(&Paged { items: entries.into_iter().map(|(_, entry)| entry).collect(), next }))
}

async fn list_channels(
    api: ApiState,
    uri: Uri,
    Call { body: query, .. }: Call<op::ListChannels>,
) -> HandlerResult<Paged<ChannelSummary>> {
    check_lengths(&uri)?;
    list(&api, query, InspectRequest::Channels).await
}

async fn list_users(
    api: ApiState,
    uri: Uri,
    Call { body: query, .. }: Call<op::ListUsers>,
) -> HandlerResult<Paged<UserSummary>> {
    check_lengths(&uri)?;
    list(&api, query, InspectRequest::Users).await
}

async fn list_devices(
    api: ApiState,
    uri: Uri,
    Call { body: query, .. }: Call<op::ListDevices>,
) -> HandlerResult<Array<Device>> {
    check_lengths(&uri)?;
    Ok(Json::new(&Array(inspect_slot_of(&api, &query.uid.0, InspectRequest::Devices(query.uid.0.to_string())).await?)))
}

async fn get_membership(
    api: ApiState,
    uri: Uri,
    Call { body: query, .. }: Call<op::GetMembership>,
) -> HandlerResult<Membership> {
    check_lengths(&uri)?;
    let uid = query.uid.0.as_str();
    let channel = query.channel.require_type()?.into_key();
    let key = access::resolve(uid, &channel.id, channel.kind).map_err(HttpError::new)?;
    let lists_owner = peer(&key.id, uid).filter(|_| key.kind == channel_type::PERSON).unwrap_or(key.id.as_str());
    let lists = InspectRequest::Lists { uid: uid.to_owned(), channel: EntityKey::new(lists_owner, key.kind) };
    let lists = inspect_slot_of(&api, lists_owner, lists).await?;
    let position = InspectRequest::Position { uid: uid.to_owned(), channel: EntityKey::new(&key.id, key.kind) };
    Ok(Json::new(&Membership { lists, position: inspect_slot_of(&api, uid, position).await? }))
}

async fn locate_message(
    api: ApiState,
    uri: Uri,
    Call { body: query, .. }: Call<op::LocateMessage>,
) -> HandlerResult<LocateResult> {
    check_lengths(&uri)?;
    let id = query.id.0.as_str();
    let mut results: Vec<LocateResult> = match id.parse() {
        Ok(id) => inspect_all_slots(&api, InspectRequest::Message(MessageQuery::Id(id))).await?,
        Err(_) => Vec::new(),
    };
    if results.iter().all(|result| result.items.is_empty()) {
        results = inspect_all_slots(&api, InspectRequest::Message(MessageQuery::ClientMsgNo(id.to_owned()))).await?;
    }
    let complete = results.iter().all(|result| result.complete);
    Ok(Json::new(&LocateResult { items: results.into_iter().flat_map(|result| result.items).collect(), complete }))
}

/// Returns the report of each slot whose leader responds, in slot order.
pub(super) async fn collect_slot_reports(api: &Api) -> Vec<SlotReport> {
    let local = async { inspector(api)?.slot_reports().await };
    let remote = async {
        let Some(cluster) = &api.cluster else { return BTreeMap::new() };
        cluster.call_linked_nodes::<Vec<SlotReport>>(ApiRpc::Slots).await
    };
    let (local, remote) = tokio::join!(local, remote);
    let mut reports = local.unwrap_or_default();
    reports.extend(remote.into_values().flatten().flatten());
    // Two nodes may report the same slot just after a leader change. Keep the report with the highest epoch.
    reports.sort_by_key(|report| (report.slot, std::cmp::Reverse(report.epoch)));
    reports.dedup_by_key(|report| report.slot);
    reports
}

async fn list_slots(api: ApiState, _: Call<op::ListSlots>) -> HandlerResult<Array<SlotStatus>> {
    let slots = collect_slot_reports(&api).await.into_iter().map(|report| {
        let SlotReport { slot, leader, epoch, committed, voters, behind, moving_to, out_of_sync, .. } = report;
        let moving_to = moving_to.map_or(0, |node| node.0);
        let out_of_sync = out_of_sync.iter().map(|p| p.node.0).collect();
        SlotStatus {
            id: slot.0,
            leader_id: leader.0,
            epoch: epoch.0,
            committed,
            voters: voters.iter().map(|node| node.0).collect(),
            behind: behind.iter().map(|node| node.0).collect(),
            out_of_sync,
            moving_to,
        }
    });
    Ok(Json::new(&Array(slots.collect())))
}
