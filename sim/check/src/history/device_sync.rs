//! The record of the device sync workload (`sim/src/world/device_sync`). Users and chats are identified by index.

use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::ConversationSync;
use wukong_api::store::lists::ListKind;

/// The uids of the users.
pub const USERS: [&str; 2] = ["sync-a", "sync-b"];
/// The number of chats. Chat 0 is a group whose members see its whole history.
pub const CHATS: usize = 3;
/// The group that hides earlier messages from new members.
pub const PRIVATE_GROUP: usize = 1;
/// The direct chat of the two users.
pub const DIRECT_CHAT: usize = 2;

/// A change that a user makes in a chat, or that the backend makes for the user. A `u64` is a seq, unless noted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Creates the group.
    Create,
    /// Adds the user to a list (`true`), or removes the user. In the direct chat, the list belongs to the other user.
    SetListed(ListKind, bool),
    /// Sends this payload, with a red dot if `true`. The message gets the next seq.
    Send(Bytes, bool),
    /// Replaces the payload of a message.
    Edit(u64, Bytes),
    /// Recalls a message.
    Recall(u64),
    /// Deletes a message for all users.
    DeleteMessage(u64),
    /// Reads up to a message.
    Read(u64),
    /// Marks this many messages as unread.
    MarkUnread(u64),
    /// Deletes the conversation for the user.
    DeleteConversation,
}

/// An action with all of its attempts.
#[derive(Clone, Debug)]
pub struct ActionRecord {
    /// The user who acts.
    pub user: usize,
    /// The change.
    pub action: Action,
    /// Time of the first attempt.
    pub started: u64,
    /// Time from which the action is known to be in effect, or `u64::MAX`.
    pub ended: u64,
}

/// A conversation as a device shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChatView {
    /// The seq of the message in the preview.
    pub last_seq: u64,
    /// The number on the badge.
    pub unread: u64,
    /// The payloads that the device shows without a further request, by seq.
    pub messages: BTreeMap<u64, Bytes>,
}

/// A conversation sync of a device, together with the reads of the update feeds that follow it.
#[derive(Clone, Debug, Default)]
pub struct SyncRecord {
    /// The index of the device among all devices of the workload.
    pub device: usize,
    /// The user of the device.
    pub user: usize,
    /// Whether the device has cleared its database before the sync.
    pub is_fresh: bool,
    /// Time of the first attempt.
    pub started: u64,
    /// Time of the last response.
    pub ended: u64,
    /// The request.
    pub request: ConversationSync,
    /// The version of each chat that the response has listed or deleted.
    pub returned: BTreeMap<usize, i64>,
    /// The chats that the response has reported as unavailable.
    pub unresolved: BTreeSet<usize>,
    /// The device's conversations afterward, by chat.
    pub views: BTreeMap<usize, ChatView>,
}

/// The actions and syncs of the workload.
#[derive(Clone, Debug, Default)]
pub struct DeviceSyncHistory {
    /// The actions of each chat. An action starts after the previous one has ended.
    pub actions: [Vec<ActionRecord>; CHATS],
    /// The finished syncs, in the order in which they ended.
    pub syncs: Vec<SyncRecord>,
}
