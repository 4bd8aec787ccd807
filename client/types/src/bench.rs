//! Batches of users and channels for load generators (http-api 18.4). They need the setting `bench.apiEnable`.

use crate::ChannelParam;
use crate::cluster::ClientAddresses;
use crate::input::{Lazy, List, Required, Uids};
use crate::members::ChannelSettings;
use crate::operation::operations;
use crate::users::SetTokenRequest;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// The maximum number of items in a batch.
pub const BATCH_MAX: usize = 10_000;

operations! {
    /// Lists the supported features and limits.
    GetBenchCapabilities: Get "/bench/v1/capabilities" (()) -> BenchCapabilities {
        access: BackendOnly,
    }

    /// Returns the addresses that clients connect to.
    GetBenchCapacityTarget: Get "/bench/v1/capacity-target" (()) -> BenchTarget {
        access: BackendOnly,
    }

    /// Returns this node's counters and gauges, summed over its shards.
    GetBenchSnapshot: Get "/bench/v1/snapshot" (()) -> BenchSnapshot {
        access: BackendOnly,
    }

    /// Sets the tokens of a batch of users.
    BenchSetTokens: Post "/bench/v1/users/tokens" (BenchTokensRequest) -> BenchAccepted {
        access: BackendOnly,
        example: r#"{"run_id":"r","batch_id":"b","users":[{"uid":"u","token":"t"}]}"#,
    }

    /// Creates or updates a batch of channels.
    BenchCreateChannels: Post "/bench/v1/channels" (BenchChannelsRequest) -> BenchAccepted {
        access: BackendOnly,
        example: r#"{"run_id":"r","batch_id":"b","channels":[{"channel_id":"g","channel_type":2}]}"#,
    }

    /// Adds members to a batch of channels.
    BenchAddSubscribers: Post "/bench/v1/channels/subscribers" (BenchSubscribersRequest) -> BenchAccepted {
        access: BackendOnly,
        example: r#"{"run_id":"r","batch_id":"b","items":[{"channel_id":"g","channel_type":2,"subscribers":["u"]}]}"#,
    }

    /// Removes members from a batch of channels.
    BenchRemoveSubscribers: Post "/bench/v1/channels/subscribers/remove" (BenchSubscribersRequest) -> BenchAccepted {
        access: BackendOnly,
        example: r#"{"run_id":"r","batch_id":"b","items":[{"channel_id":"g","channel_type":2,"subscribers":["u"]}]}"#,
    }
}

type Users = List<SetTokenRequest, BATCH_MAX>;

type Channels = List<ChannelSettings, BATCH_MAX>;

/// The items are parsed one by one, so that the limit on all their subscribers also limits the memory.
type MemberChanges = List<Lazy<BenchMembers>, BATCH_MAX>;

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchCapabilities {
    pub enabled: bool,
    pub version: String,
    pub supports: BenchFeatures,
    /// A copy of `supports.channel_types`, for older load generators.
    pub channel_types: Vec<String>,
    pub limits: BenchLimits,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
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

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchLimits {
    pub max_batch_size: usize,
    pub max_payload_bytes: usize,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchTarget {
    pub version: String,
    pub gateway: ClientAddresses,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchSnapshot {
    pub version: String,
    pub counts: BTreeMap<String, u64>,
}

/// The identifiers of a batch, which the response repeats.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BatchId {
    pub run_id: Required,
    pub batch_id: Required,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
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

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchTokensRequest {
    #[serde(rename = "..id")]
    pub id: BatchId,
    /// Needed without `items`.
    pub users: Users,
    /// Used if `users` is empty.
    pub items: Users,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchChannelsRequest {
    #[serde(rename = "..id")]
    pub id: BatchId,
    /// Needed without `items`.
    pub channels: Channels,
    /// Used if `channels` is empty.
    pub items: Channels,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchSubscribersRequest {
    #[serde(rename = "..id")]
    pub id: BatchId,
    #[schema(value_type = Vec<BenchMembers>, min_items = 1, max_items = 10000)]
    pub items: MemberChanges,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct BenchMembers {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    pub subscribers: Uids,
    /// Not supported. Must be false.
    pub reset: bool,
}
