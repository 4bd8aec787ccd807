//! The state in which a sync has last seen a conversation (`core/src/chat/conversations/versions.rs`).

use crate::rows::codec::message;
use serde::{Deserialize, Serialize};

/// A point in the history of a slot's leader, which can tell whether a channel may have changed since then.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChangeMark {
    /// The epoch of the leader.
    pub epoch: u64,
    /// The number of channel changes that the leader's shard had counted.
    pub count: u64,
}

message!(ChangeMark { 1 epoch, 2 count });

/// A version of a conversation, with hashes of the state that it stands for. Versions are Unix microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SyncStamp {
    /// The version, or 0 if no sync has seen the conversation.
    pub version: u64,
    /// A hash of the user's own state.
    pub user_hash: u64,
    /// A hash of the channel's state, as the user sees it.
    pub channel_hash: u64,
    /// The seq of the newest visible message, or 0 if there is none.
    pub seq: u64,
    /// A hash of the changes of that message. 0 if it is unchanged and the last one in the log.
    pub message_hash: u64,
    /// The version in which `message_hash` has changed, or 0 if that hash is 0.
    pub message_version: u64,
    /// The start of the channel's read. `None` if each sync must read the channel.
    pub mark: Option<ChangeMark>,
}

message!(SyncStamp { 1 version, 2 user_hash, 3 channel_hash, 4 seq, 5 message_hash, 6 message_version, 7 mark });
