//! The `/bench/v1` routes, which load generators use to create users and channels in batches (http-api 18.4). They are
//! served only if `bench.apiEnable` is set.

use super::cluster::client_addresses;
use super::members::split_settings;
use super::prelude::*;
use super::users::token_request;
use crate::api::body_budget::BODY_BYTES_MAX;
use crate::api::metrics::shard_totals;
use wukong_api::api::{ChangeList, ListChange, RequestSpec, SetChannel};
use wukong_api::store::lists::ListKind;
use wukong_net::concurrent;
use wukong_types::bench::{
    BATCH_MAX, BatchId, BenchAccepted, BenchCapabilities, BenchFeatures, BenchLimits, BenchSnapshot,
    BenchSubscribersRequest, BenchTarget,
};

const VERSION: &str = "bench/v1";
/// The maximum number of subscribers across all items of a batch.
const SUBSCRIBERS_MAX: usize = 1_000_000;
/// The maximum number of concurrent shard calls for one batch. The calls run concurrently so that their writes can
/// share a disk sync.
const IN_FLIGHT_MAX: usize = 256;

pub(super) fn routes() -> Vec<Route> {
    routes! { "Benchmarks":
        bench_capabilities,
        bench_capacity_target,
        bench_snapshot,
        bench_set_tokens,
        bench_create_channels,
        bench_add_subscribers,
        bench_remove_subscribers,
    }
}

async fn bench_capabilities(_: Call<op::GetBenchCapabilities>) -> Json<BenchCapabilities> {
    let channel_types = vec!["person".to_owned(), "group".to_owned()];
    let supports = BenchFeatures {
        users_tokens_batch: true,
        channels_batch: true,
        channel_subscribers_batch: true,
        channel_subscriber_removals_batch: true,
        snapshot: true,
        channel_types: channel_types.clone(),
        ..BenchFeatures::default()
    };
    let limits = BenchLimits { max_batch_size: BATCH_MAX, max_payload_bytes: BODY_BYTES_MAX };
    Json::new(&BenchCapabilities { enabled: true, version: VERSION.into(), supports, channel_types, limits })
}

async fn bench_capacity_target(api: ApiState, _: Call<op::GetBenchCapacityTarget>) -> Json<BenchTarget> {
    Json::new(&BenchTarget { version: VERSION.into(), gateway: client_addresses(api.addresses.clone()) })
}

async fn bench_snapshot(api: ApiState, _: Call<op::GetBenchSnapshot>) -> Json<BenchSnapshot> {
    let counts = shard_totals(&api).await.by_name.into_iter().map(|(name, count)| (name.to_owned(), count));
    Json::new(&BenchSnapshot { version: VERSION.into(), counts: counts.collect() })
}

/// Returns the response for a batch of `accepted` items. Fails if the batch is empty.
fn accept_batch(id: BatchId, accepted: usize, accepted_subscribers: Option<usize>) -> HandlerResult<BenchAccepted> {
    let run_id = id.run_id.0.to_string();
    let batch_id = id.batch_id.0.to_string();
    let response =
        (accepted > 0).then(|| Json::new(&BenchAccepted { run_id, batch_id, accepted, accepted_subscribers }));
    response.ok_or_else(|| HttpError::new("the batch is empty; add items to it"))
}

/// Executes the requests, at most `IN_FLIGHT_MAX` at a time. Stops at the first error and returns it. Requests that
/// were already submitted may still take effect.
async fn call_all(api: &Api, requests: Vec<impl RequestSpec<Response = ()>>) -> Result<(), HttpError> {
    concurrent::try_map(requests, IN_FLIGHT_MAX, |request| api.core.request(request, super::SHARD_TIMEOUT)).await?;
    Ok(())
}

async fn bench_set_tokens(api: ApiState, Call { body, .. }: Call<op::BenchSetTokens>) -> HandlerResult<BenchAccepted> {
    let users = if body.users.0.is_empty() { body.items.0 } else { body.users.0 };
    let response = accept_batch(body.id, users.len(), None)?;
    call_all(&api, users.into_iter().map(token_request).collect()).await.map(|()| response)
}

async fn bench_create_channels(
    api: ApiState,
    Call { body, .. }: Call<op::BenchCreateChannels>,
) -> HandlerResult<BenchAccepted> {
    let channels = if body.channels.0.is_empty() { body.items.0 } else { body.channels.0 };
    let response = accept_batch(body.id, channels.len(), None)?;
    let mut requests = Vec::new();
    for settings in channels {
        let (channel, flags) = split_settings(settings)?;
        requests.push(SetChannel { channel: channel.reject_reserved_chars()?.into_key(), flags });
    }
    call_all(&api, requests).await.map(|()| response)
}

async fn bench_add_subscribers(
    api: ApiState,
    Call { body, .. }: Call<op::BenchAddSubscribers>,
) -> HandlerResult<BenchAccepted> {
    change_members(&api, body, ListChange::Add).await
}

async fn bench_remove_subscribers(
    api: ApiState,
    Call { body, .. }: Call<op::BenchRemoveSubscribers>,
) -> HandlerResult<BenchAccepted> {
    change_members(&api, body, ListChange::Remove).await
}

async fn change_members(
    api: &Api,
    body: BenchSubscribersRequest,
    make_change: fn(Vec<Text>) -> ListChange,
) -> HandlerResult<BenchAccepted> {
    let mut changes = Vec::new();
    let mut accepted = 0;
    for item in &body.items.0 {
        let item = item.parse("items[]")?;
        if item.reset {
            return Err(HttpError::new(
                "reset is not supported on this route; add the subscribers to a new channel instead",
            ));
        }
        let channel = item.channel.require_type()?.reject_reserved_chars()?.reject_person_channel()?.into_key();
        let uids = item.subscribers.without_blanks();
        accepted += uids.len();
        if accepted > SUBSCRIBERS_MAX {
            return Err(HttpError::new(format!(
                "the batch has more than {SUBSCRIBERS_MAX} subscribers; split it into smaller batches"
            )));
        }
        if !uids.is_empty() {
            changes.push(ChangeList { channel, list: ListKind::Members, change: make_change(uids) });
        }
    }
    let response = accept_batch(body.id, body.items.0.len(), Some(accepted))?;
    call_all(api, changes).await.map(|()| response)
}
