//! Batches of users and channels for load generators (http-api 18.4). They need the setting `bench.apiEnable`.

use crate::ChannelParam;
use crate::cluster::ClientAddresses;
use crate::input::{Lazy, List, Required, Uids};
use crate::members::ChannelSettings;
use crate::users::SetTokenRequest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of items in a batch.
pub const BENCH_BATCH_MAX: usize = 10_000;

pub type Users = List<SetTokenRequest, BENCH_BATCH_MAX>;

pub type Channels = List<ChannelSettings, BENCH_BATCH_MAX>;

/// The items are parsed one by one, so that the limit on all their subscribers also limits the memory.
pub type MemberChanges = List<Lazy<BenchMembers>, BENCH_BATCH_MAX>;

#[derive(Serialize, utoipa::ToSchema)]
pub struct BenchCapabilities {
    pub enabled: bool,
    pub version: String,
    pub supports: BenchFeatures,
    /// A copy of `supports.channel_types`, for older load generators.
    pub channel_types: Vec<String>,
    pub limits: BenchLimits,
}

#[derive(Default, Serialize, utoipa::ToSchema)]
pub struct BenchFeatures {
    pub users_tokens_batch: bool,
    pub channels_batch: bool,
    pub channel_subscribers_batch: bool,
    pub channel_subscriber_removals_batch: bool,
    pub snapshot: bool,
    pub presence_snapshot: bool,
    pub channel_runtime_snapshot: bool,
    pub channel_runtime_probe: bool,
    pub channel_runtime_evict: bool,
    pub channel_runtime_faults: bool,
    pub channel_runtime_activate: bool,
    pub terminal_fence_prepare: bool,
    pub channel_types: Vec<String>,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct BenchLimits {
    pub max_batch_size: usize,
    pub max_payload_bytes: usize,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct BenchTarget {
    pub version: String,
    pub gateway: ClientAddresses,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct BenchSnapshot {
    pub version: String,
    pub counts: BTreeMap<String, u64>,
}

/// The identifiers of a batch, which the response repeats.
#[derive(Deserialize, utoipa::ToSchema)]
pub struct BatchId {
    pub run_id: Required,
    pub batch_id: Required,
}

#[derive(Serialize, utoipa::ToSchema)]
pub struct BenchAccepted {
    pub run_id: String,
    pub batch_id: String,
    /// The number of items.
    pub accepted: usize,
    /// The number of subscribers in all items. Present only for the routes that change subscribers.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schema(nullable = false)]
    pub accepted_subscribers: Option<usize>,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct BenchTokensRequest {
    #[serde(rename = "..id")]
    pub id: BatchId,
    /// Needed without `items`.
    pub users: Users,
    /// Used if `users` is empty.
    pub items: Users,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct BenchChannelsRequest {
    #[serde(rename = "..id")]
    pub id: BatchId,
    /// Needed without `items`.
    pub channels: Channels,
    /// Used if `channels` is empty.
    pub items: Channels,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct BenchSubscribersRequest {
    #[serde(rename = "..id")]
    pub id: BatchId,
    #[schema(value_type = Vec<BenchMembers>, min_items = 1, max_items = 10000)]
    pub items: MemberChanges,
}

#[derive(Deserialize, utoipa::ToSchema)]
pub struct BenchMembers {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    pub subscribers: Uids,
    /// Not supported. Must be false.
    pub reset: bool,
}
