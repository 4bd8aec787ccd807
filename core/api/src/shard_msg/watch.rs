//! The messages with which a shard follows a channel for its subscribed connections (semantics 5.11).
//!
//! The channel authority keeps one *watch* per channel and following shard: a queue of the channel's new deliveries.
//! The following shard fetches that queue when it gets [`Notification::WatchReady`](super::Notification::WatchReady).

use super::Deliveries;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Address, ChannelKey, Epoch, ShardAddr};
use wukong_proto::{ReasonCode, Text};

/// A request of a shard that follows a channel. It may be retried in any order.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WatchRequest {
    /// The requesting watcher.
    pub reply_to: Address<u64>,
    /// The followed channel.
    pub channel: ChannelKey,
    /// The operation.
    pub op: WatchOp,
}

/// The operation of a [`WatchRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WatchOp {
    /// Takes the queued deliveries and renews the watch. Starts a new watch unless `cursor` is the latest one.
    Fetch {
        /// The shard to notify of new deliveries.
        owner: ShardAddr,
        /// The cursor of the previous [`WatchBatch`], or `None` for the first fetch.
        cursor: Option<WatchCursor>,
    },
    /// Decides whether these users may subscribe. Holds at most [`Self::UIDS_MAX`] uids.
    Authorize(Vec<Text>),
}

impl WatchOp {
    /// Maximum number of users in one [`Self::Authorize`].
    pub const UIDS_MAX: usize = 128;
}

/// Identifies a [`WatchBatch`] by the epoch of the slot's leader and a number that is unique on that shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WatchCursor(pub Epoch, pub u64);

/// The response to a [`WatchRequest`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum WatchResponse {
    /// The result of [`WatchOp::Fetch`].
    Batch(WatchBatch),
    /// The result of [`WatchOp::Authorize`]: the SUBACK reason of each user, in request order.
    Reasons(Vec<ReasonCode>),
    /// The request failed and should be repeated later.
    Unavailable,
}

/// The deliveries of a channel since the previous fetch.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WatchBatch {
    /// The cursor for the next fetch.
    pub cursor: WatchCursor,
    /// Whether the watch has just started, so that earlier deliveries and changes of permissions are missing.
    pub is_new: bool,
    /// Whether the subscribers must be authorized again before they get `deliveries`.
    pub permissions_changed: bool,
    /// A seq up to which no later batch has messages, or 0 if the channel is not in memory.
    pub distributed: u64,
    /// The deliveries, in push order.
    #[serde(with = "wukong_base::shared")]
    pub deliveries: Deliveries,
}
