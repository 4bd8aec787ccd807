//! The record of the chat workload (`sim/src/world/chat`).
//!
//! The workload has at most one channel of each type, so the type, called `kind`, identifies a channel.

use super::ConnIx;
use std::collections::BTreeMap;
use wukong_api::api::hooks::HookItem;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::{FeedKind, channel_type};
use wukong_api::store::Record;
use wukong_api::store::retention::SeqSet;
use wukong_proto::{Frame, ReasonCode, Text};

/// The prefix of the workload's uids, channel IDs and `client_msg_no` values.
pub const PREFIX: &str = "chat-";
/// The users who are members of no channel.
pub const OUTSIDERS: [&str; 2] = ["chat-x", "chat-y"];
/// The only user who is ever on the deny list of the room.
pub const DENIED_UID: &str = OUTSIDERS[1];
/// The only user who is ever removed from the group.
pub const REMOVED_UID: &str = "chat-b";
/// The only user who is ever on the deny list of the other user of the direct chat.
pub const BLOCKED_UID: &str = "chat-a";
/// The users who join and leave the group with history floors. They use no other channel.
pub const JOINERS: [&str; 3] = ["chat-j", "chat-k", "chat-l"];
/// The prefix of the payloads that the interceptor rejects.
pub const SPAM: &str = "spam";
/// The reason with which the interceptor rejects a payload.
pub const SPAM_REASON: ReasonCode = ReasonCode(200);

/// Returns the initial members of a channel. No other user ever joins it.
#[must_use]
pub const fn members(kind: u8) -> &'static [&'static str] {
    if kind == channel_type::PERSON { &["chat-a", "chat-b"] } else { &["chat-a", "chat-b", "chat-c"] }
}

/// One attempt of an API call.
#[derive(Clone, Debug)]
pub struct ChatCall {
    /// The type of the channel.
    pub kind: u8,
    /// The user for whom the call is made.
    pub uid: Text,
    /// The request. A retry has the same one.
    pub request: ApiRequest,
    /// Time of the request.
    pub started: u64,
    /// Time of the response, or `u64::MAX` if there is none.
    pub ended: u64,
    /// A lower bound of the server's wall clock during the call, in Unix milliseconds.
    pub wall_ms: u64,
    /// The response, if any.
    pub response: Option<ApiResponse>,
}

/// One item of a call to the workload's hook receiver.
#[derive(Clone, Debug)]
pub struct ChatHookItem {
    /// Time of the call.
    pub at: u64,
    /// A lower bound of the server's wall clock at that time, in Unix milliseconds.
    pub wall_ms: u64,
    /// The kind of the feed.
    pub feed: FeedKind,
    /// The reported event.
    pub item: HookItem,
    /// Whether the receiver accepted the call.
    pub is_accepted: bool,
}

/// The messages of one channel on one device, after the last change of the channel.
#[derive(Clone, Debug)]
pub struct FinalCache {
    /// The type of the channel.
    pub kind: u8,
    /// The user of the device.
    pub uid: Text,
    /// The times at which the device got a page of the update feed.
    pub page_times: Vec<u64>,
    /// The messages that the device has read during the run and corrected with the update feed, by seq.
    pub cached: BTreeMap<u64, Record>,
    /// The messages that the device got when it then read the whole channel again, by seq.
    pub reloaded: BTreeMap<u64, Record>,
}

/// The calls, frames and results of the chat workload.
#[derive(Clone, Debug, Default)]
pub struct ChatHistory {
    /// All attempts of API calls, in the order in which they started.
    pub calls: Vec<ChatCall>,
    /// The calls about the group with roles and its users, which are not in `calls`.
    pub role_calls: Vec<ChatCall>,
    /// The SUB, SUBACK, EVENT and decrypted RECV frames of both directions, with the time at which each was written.
    pub frames: Vec<(u64, ConnIx, Frame)>,
    /// The RECV and EVENT frames of the [`JOINERS`], which are not in `frames`.
    pub joiner_frames: Vec<(u64, ConnIx, Frame)>,
    /// The items of all hook calls.
    pub hook_items: Vec<ChatHookItem>,
    /// The seqs whose deletion any node has applied, by channel type.
    pub deleted: BTreeMap<u8, SeqSet>,
    /// The caches of the devices.
    pub caches: Vec<FinalCache>,
    /// Whether the run has recovered from its faults, so that all deliveries must be complete.
    pub is_complete: bool,
}

impl ChatHistory {
    /// Returns whether any node has applied the deletion of a message.
    #[must_use]
    pub fn is_deleted(&self, kind: u8, seq: u64) -> bool {
        self.deleted.get(&kind).is_some_and(|seqs| seqs.contains(seq))
    }
}
