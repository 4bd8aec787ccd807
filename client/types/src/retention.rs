//! Retention rules, deletion and erasure (docs/operations/retention.md).

use crate::clock::ClockReport;
use crate::input::Required;
use crate::messages::MessageLists;
use crate::operation::operations;
use crate::{ChannelParam, Empty, Status};
use serde::{Deserialize, Serialize};

operations! {
    /// Returns the global and per-type retention rules, optionally the rule of one channel, and this node's progress.
    GetRetention: Get "/retention" (RetentionQuery) -> RetentionStatus {
        access: BackendOnly,
    }

    /// Sets the retention rule for one channel, one channel type or all channels. The most specific rule applies.
    SetRetentionRule: Post "/retention" (SetRuleRequest) -> Status {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"channel_id":"old","channel_type":9,"max_age_seconds":7776000}"#,
    }

    /// Removes a retention rule.
    RemoveRetentionRule: Post "/retention/remove" (RuleScope) -> Status {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"channel_id":"old","channel_type":9}"#,
    }

    /// Enforces all retention rules now, and responds when the pass has finished.
    RunRetention: Post "/retention/run" (RunRetentionRequest) -> PassStats {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"dry_run":true}"#,
    }

    /// Compacts this node's storage to remove pruned data from its files.
    CompactStorage: Post "/retention/compact" (Empty) -> CompactionReport {
        access: BackendOnly,
        format: StrictJson,
        example: "{}",
    }

    /// Deletes messages of a channel for all users. Select the messages by list, by seq range or by sender.
    DeleteMessages: Post "/message/delete" (DeleteMessagesRequest) -> DeletedMessages {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"channel_id":"old","channel_type":9,"to_seq":7,"dry_run":true}"#,
    }

    /// Erases the messages, commands, lists and retention rule of a channel, and then counts the remaining data.
    EraseChannel: Post "/channel/erase" (EraseChannelRequest) -> EraseReport {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"channel_id":"old","channel_type":9,"dry_run":true}"#,
    }

    /// Erases a user's messages, conversations, devices and list entries, and then counts the remaining data.
    EraseUser: Post "/user/erase" (EraseUserRequest) -> EraseReport {
        access: BackendOnly,
        format: StrictJson,
        example: r#"{"uid":"eve","dry_run":true}"#,
    }
}

/// A channel. The ID of a person channel can also have both uids, as in `ann@bob`.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct TargetParam {
    #[serde(rename = "..channel")]
    pub channel: ChannelParam,
    /// The user on whose behalf the request is made, who must have access to the channel. For a person channel, the
    /// user who is not named in `channel_id`.
    pub login_uid: String,
}

/// The channels to which a rule applies.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RuleScope {
    /// The channel ID. For a person channel, the other user's uid, or both uids in the form `ann@bob`.
    pub channel_id: Option<Required>,
    /// The channel type. Without `channel_id`, the rule applies to all channels of this type. Needed without `all`.
    pub channel_type: u8,
    /// The user on whose behalf the request is made, who must have access to the channel.
    pub login_uid: Option<String>,
    /// The rule applies to all channels.
    pub all: bool,
}

/// The limits of a retention rule. 0 means no limit.
#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct SetRuleRequest {
    #[serde(rename = "..scope")]
    pub scope: RuleScope,
    /// Delete messages that are older than this many seconds.
    pub max_age_seconds: u64,
    /// Keep only this many of the newest messages.
    pub max_count: u64,
    /// Keep only the newest messages whose payloads total at most this many bytes.
    pub max_bytes: u64,
}

/// A retention rule, with the limits of `POST /retention`.
#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct Rule {
    /// Empty if the rule is not for a single channel.
    pub channel_id: String,
    /// 0 if the rule applies to all channels.
    pub channel_type: u8,
    pub max_age_seconds: u64,
    pub max_count: u64,
    pub max_bytes: u64,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RetentionQuery {
    /// Also return the rule of this channel.
    pub channel_id: Option<String>,
    /// The type of that channel.
    pub channel_type: u8,
    /// For a person channel, the uid of the user who is not named in `channel_id`.
    pub login_uid: String,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct RetentionStatus {
    pub rules: Vec<Rule>,
    /// The number of logs on this node that may still contain rows of deleted messages.
    pub unpruned: u64,
    /// The result of this node's last retention pass. Null before the first pass.
    #[schema(required)]
    pub last_pass: Option<PassStats>,
    pub clock: ClockReport,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RunRetentionRequest {
    /// Only count the messages and delete nothing.
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeleteMessagesRequest {
    #[serde(rename = "..target")]
    pub target: TargetParam,
    #[serde(rename = "..lists")]
    pub lists: MessageLists,
    /// The first seq of the range to delete. Default: 1.
    pub from_seq: u64,
    /// The last seq of the range to delete. Needed without a list or `from_uid`.
    pub to_seq: u64,
    /// Delete only messages from this sender. Without a list, delete all of them. For `client_msg_nos`, the default is
    /// `login_uid`.
    pub from_uid: String,
    /// Only count the messages and delete nothing.
    pub dry_run: bool,
}

#[derive(Serialize, Deserialize, utoipa::ToSchema)]
pub struct DeletedMessages {
    /// The number of messages that were deleted, or that would be deleted in a dry run.
    pub messages: u64,
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EraseChannelRequest {
    #[serde(rename = "..target")]
    pub target: TargetParam,
    /// Only count the data and delete nothing.
    pub dry_run: bool,
}

#[derive(Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EraseUserRequest {
    /// The user's uid.
    pub uid: Required,
    /// Only count the data and delete nothing.
    pub dry_run: bool,
}

/// The result of one retention pass over the channels.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct PassStats {
    /// The number of channels that were checked.
    pub channels: u64,
    /// `true` if the pass only counted the messages that it would delete.
    pub dry_run: bool,
    /// The number of messages that were deleted, or would be deleted in a dry run.
    pub deleted: u64,
    /// The number of these messages that were in a dead letter, so that a hook receiver will never get them.
    pub undelivered: u64,
    /// The number of channels that keep more messages than their rule allows, because a hook receiver (such as a
    /// webhook) has not received these messages yet.
    pub blocked_by_hooks: u64,
    /// The number of channels in which no message could be deleted by age, because the node that leads the channel does
    /// not trust its clock.
    pub blocked_by_clock: u64,
    /// The number of channels and slots that could not be processed.
    pub failed: u64,
    /// The last error. Empty if there was none.
    pub error: String,
    /// The duration of the pass in milliseconds.
    pub took_ms: u64,
}

/// The result of a compaction of one node.
#[derive(Clone, Copy, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct CompactionReport {
    /// The total size of the SST and blob files before the compaction, in bytes.
    pub bytes_before: u64,
    /// The total size of the SST and blob files after the compaction, in bytes.
    pub bytes_after: u64,
    /// The number of channel logs that still had rows of deleted messages when the database was compacted. If it is not
    /// 0, these messages are still in the files, and the compaction must be repeated later.
    pub unpruned: u64,
}

/// The amount of data that an erasure deleted, or would delete in a dry run.
#[derive(Clone, Debug, Default, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EraseStats {
    /// The number of messages, including command messages (messages sent with `sync_once`).
    pub messages: u64,
    /// The number of entries in member, deny and allow lists.
    pub list_entries: u64,
    /// The number of the user's conversations. Conversations in which the user is a fixed participant, such as person
    /// channels, are neither erased nor counted. Always 0 when erasing a channel.
    pub conversations: u64,
    /// The number of the user's devices. Always 0 when erasing a channel.
    pub devices: u64,
    /// The number of rows that hold the streamed text of a message or name the sender of a stream.
    pub streams: u64,
    /// The number of read receipts, activations and settings of conversations, and bindings of command channels.
    /// For a user, it includes the user's reactions.
    pub read_state: u64,
}

/// The data of a channel or a user that still exists. An erasure is complete if all counts are 0.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct RemainingData {
    /// The data in the database.
    #[serde(flatten)]
    pub stored: EraseStats,
    /// The number of entries in the search indexes of all nodes that responded.
    pub search_entries: u64,
    /// The number of nodes whose search index could not be checked, for example because they are down.
    pub unchecked_nodes: usize,
}

/// The response to an erasure.
#[derive(Clone, Debug, Serialize, Deserialize, utoipa::ToSchema)]
pub struct EraseReport {
    /// The data that was erased.
    pub erased: EraseStats,
    /// The data that a second scan has found.
    pub left: RemainingData,
}
