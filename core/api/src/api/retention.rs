//! API requests that manage retention rules and delete data (docs/operations/retention.md).
//!
//! Long operations are split into steps. Each step is one request with a bounded cost, and its response says how to
//! continue. Any step may be retried, and an interrupted operation may be restarted.
//!
//! All channel ids are in *stored form*, which is the same for all users, for example `bob@alice` for a person channel.
//! A channel's *generation* is a number that distinguishes it from an earlier, deleted channel with the same id.
//!
//! A *hook receiver* is a webhook, a plugin or the search index. A *hook task* records the messages that still have to
//! be delivered to a receiver, and a *dead letter* records those whose delivery is no longer retried.

use crate::clock::ClockStatus;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId, slot_of};
use wukong_proto::Text;
use wukong_store::lists::ListKind;
use wukong_store::retention::{RetentionRule, SeqSet};

/// A request about retention or deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "the API types hold this enum in a box")]
pub enum RetentionRequest {
    /// Sets or removes a retention rule.
    SetRule {
        /// The channel that the rule applies to. An empty id selects all channels of the type, and an empty id with
        /// type 0 selects all channels.
        scope: ChannelKey,
        /// The new rule. `None` removes the rule.
        rule: Option<RetentionRule>,
    },
    /// Reads the rules whose scope has the given channel id.
    Rules {
        /// The channel id. Empty selects the rules for channel types and the rule for all channels.
        id: Text,
    },
    /// Runs one step of a deletion.
    Delete(Deletion),
    /// Reports whether this node leads a slot, and how many channel logs the slot's shard still has to prune. Pruning
    /// removes the rows of deleted messages from storage.
    LocalStatus {
        /// The slot to report on.
        slot: SlotId,
    },
    /// Reads which messages of some channels are deleted. The search index uses this to follow deletions.
    LogStates {
        /// The slot of the channels.
        slot: SlotId,
        /// The channels to report on, at most [`LOG_STATES_MAX`](wukong_base::limits::LOG_STATES_MAX).
        channels: Vec<ChannelKey>,
    },
    /// Scans one page of a slot's channels for member lists, deny lists and allow lists that contain a user.
    Lists {
        /// The slot to scan.
        slot: SlotId,
        /// The user to search for.
        uid: Text,
        /// The `next` of the previous response, or `None` for the first page.
        after: Option<ChannelKey>,
    },
    /// Removes a user's devices and one page of the user's conversations.
    ///
    /// Conversations whose channel id contains the uid, such as person channels, are kept.
    EraseUser {
        /// The user to erase.
        uid: Text,
        /// The `next` of the previous response, or `None` for the first page.
        after: Option<ChannelKey>,
        /// If `true`, only counts what would be removed.
        dry_run: bool,
    },
    /// Scans one page of a slot's hook tasks and dead letters, and removes the copies of stream text that older server
    /// versions stored in them.
    RemoveStreamText {
        /// The slot to scan.
        slot: SlotId,
        /// The `next` of the previous response, or `None` for the first page.
        after: Option<HookRowPosition>,
    },
    /// Reads the index of the last entry that a slot's leader has applied.
    AppliedIndex {
        /// The slot to query.
        slot: SlotId,
    },
    /// Removes applied entries from this node's log of a slot, because they can contain deleted stream text and old
    /// tokens. A replica that still needs these entries receives a snapshot instead.
    TruncateLog {
        /// The slot whose log is truncated.
        slot: SlotId,
        /// The index of the last entry to remove. Entries that are not applied yet are never removed.
        up_to: u64,
    },
    /// Reports the status of this node's clock.
    Clock {
        /// If `true`, also confirms a forward jump of the clock. The status changes once the confirmation is durable.
        confirm: bool,
    },
    /// Counts or removes one page of the rows that store message events or stream sessions.
    EventRows(EventRowScan),
}

/// Selects the rows of a [`RetentionRequest::EventRows`] request.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EventRowScan {
    /// The slot to scan.
    pub slot: SlotId,
    /// `true` scans the stream sessions, which name the senders of streams. `false` scans the event rows.
    pub sessions: bool,
    /// The channel in the keys of the rows, or `None` for all channels of the slot.
    pub channel: Option<ChannelKey>,
    /// If not empty, selects only the rows of this user's messages, and of channels whose id contains this uid.
    pub uid: Text,
    /// The `next` of the previous response, or empty for the first page.
    pub after: Bytes,
    /// If `true`, only counts the rows.
    pub dry_run: bool,
}

/// A position in a scan of a slot's hook tasks and dead letters. The hook tasks come first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookRowPosition {
    /// `true` if the scan has reached the dead letters.
    pub is_dead_letter: bool,
    /// The last key that was scanned, without its slot and table prefix. Empty at the start of a table.
    pub after: Bytes,
}

/// The response to a [`RetentionRequest`]. Each variant belongs to the request variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::large_enum_variant, reason = "the API types hold this enum in a box")]
pub enum RetentionResponse {
    /// The rules, each with its channel type.
    Rules(Vec<(u8, RetentionRule)>),
    /// The state of the deletion after this step. The caller sends it in the next request, until [`Deletion::is_done`]
    /// returns `true`.
    Delete(Deletion),
    /// The status of this node's clock.
    Clock(ClockStatus),
    /// The status of a slot on this node.
    LocalStatus {
        /// Whether this node leads the slot.
        is_leader: bool,
        /// The number of channel logs that the slot's shard still has to prune.
        unpruned: u64,
    },
    /// The states of the first channels of the request, in the same order. If the response omits the last channels to
    /// limit its size, the caller requests them again.
    LogStates(Vec<LogState>),
    /// The result of scanning one page of channels for a user.
    Lists {
        /// The lists that contain the user, each identified by its channel and kind.
        lists: Vec<(ChannelKey, ListKind)>,
        /// The `after` for the next request, or `None` on the last page.
        next: Option<ChannelKey>,
    },
    /// The result of one step of erasing a user.
    EraseUser {
        /// The number of devices removed. Only the first step removes devices.
        devices: u64,
        /// The number of conversations removed in this step.
        conversations: u64,
        /// The `after` for the next request, or `None` on the last page.
        next: Option<ChannelKey>,
    },
    /// The result of scanning one page of hook tasks or dead letters for stream text.
    RemoveStreamText {
        /// The `after` for the next request, or `None` on the last page.
        next: Option<HookRowPosition>,
    },
    /// The index of the last entry that the leader has applied.
    AppliedIndex(u64),
    /// The result of truncating a slot's log.
    TruncateLog {
        /// `true` if the log has no entry up to the requested index. Otherwise the request must be repeated later.
        is_done: bool,
    },
    /// The result of scanning one page of event rows or stream sessions.
    EventRows {
        /// The number of selected rows in the page.
        count: u64,
        /// The `after` for the next request, or `None` on the last page.
        next: Option<Bytes>,
    },
}

/// The current generation of a channel, and the deleted messages of that generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogState {
    /// The generation, or 0 if the channel has no log. All messages of earlier generations are deleted.
    pub generation: u64,
    /// The seqs of the deleted messages.
    pub deleted: SeqSet,
}

impl RetentionRequest {
    /// Returns the slot that serves the request, given the total number of slots.
    pub fn slot(&self, slots: u16) -> SlotId {
        match self {
            Self::SetRule { scope: channel, .. } | Self::Delete(Deletion { channel, .. }) => {
                slot_of(&channel.id, slots)
            }
            Self::Clock { .. } => SlotId(0),
            Self::EventRows(scan) => scan.slot,
            Self::Rules { id } | Self::EraseUser { uid: id, .. } => slot_of(id, slots),
            Self::LocalStatus { slot } | Self::LogStates { slot, .. } | Self::Lists { slot, .. } => *slot,
            Self::RemoveStreamText { slot, .. } | Self::AppliedIndex { slot } | Self::TruncateLog { slot, .. } => *slot,
        }
    }
}

/// Selects the messages to delete. Only messages that exist at the first step of the deletion can be selected.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// A range of seqs.
    Range {
        /// The first seq to delete (inclusive).
        from: u64,
        /// The last seq to delete (inclusive).
        to: u64,
    },
    /// The messages whose seq, id or `client_msg_no` is listed.
    Explicit {
        /// The seqs to delete.
        seqs: Vec<u64>,
        /// The message ids to delete.
        ids: Vec<i64>,
        /// The `client_msg_no` values of the messages to delete.
        client_msg_nos: Vec<Text>,
        /// Only messages of this sender are deleted. Empty means any sender, and is not allowed together with
        /// `client_msg_nos`, because different senders may use the same `client_msg_no`.
        from_uid: Text,
    },
    /// All messages that this user sent.
    Sender(Text),
    /// The messages that have expired or exceed the channel's retention rule. The rule in this variant is the default
    /// for a channel that has no rule of its own.
    ///
    /// Messages that still have to be pushed to their recipients are kept. So are unexpired messages that a hook task
    /// covers. A dead letter does not keep its messages.
    Rule(RetentionRule),
}

/// A deletion of messages in one channel. Each step returns the updated value, which is the input of the next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The messages to delete.
    pub selection: Selection,
    /// The user on whose behalf the messages are deleted, or empty for the backend itself. The user must have access to
    /// the channel, and messages that are hidden from the user are not deleted.
    pub login_uid: Text,
    /// If `true`, the messages are counted but not deleted.
    pub dry_run: bool,
    /// If `true`, the deletion is part of an erasure: a SEND that reuses the `client_msg_no` of a deleted message is a
    /// new message. Otherwise such a SEND is a resend, which must not bring the message back.
    pub erase: bool,
    /// The number of messages that a deletion by rule deleted while they were in a dead letter. Included in `count`.
    pub undelivered: u64,
    /// The number of messages deleted so far. It omits the messages of a step whose response was lost.
    pub count: u64,
    /// Whether a deletion by rule skipped messages that have not been delivered to a hook receiver yet.
    pub blocked_by_hooks: bool,
    /// Whether a deletion by rule could not check the age of a message, because the node does not trust its clock.
    pub blocked_by_clock: bool,
    /// The position at which the next step continues.
    pub progress: DeletionProgress,
}

impl Deletion {
    /// Creates a deletion that is ready for its first step.
    #[must_use]
    pub fn new(channel: ChannelKey, selection: Selection) -> Self {
        Self {
            channel,
            selection,
            login_uid: Text::EMPTY,
            dry_run: false,
            erase: false,
            undelivered: 0,
            count: 0,
            blocked_by_hooks: false,
            blocked_by_clock: false,
            progress: DeletionProgress::default(),
        }
    }

    /// Returns whether the deletion is complete. If so, no read that starts from now on returns the deleted messages. A
    /// deletion by [`Selection::Rule`] does not give this guarantee, because it skips [`DeletionStage::Fence`].
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.progress.stage == DeletionStage::Done
    }
}

/// The state that a [`Deletion`] carries from one step to the next.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionProgress {
    /// The stage that the next step runs.
    pub stage: DeletionStage,
    /// The channel's generation at the first step. The deletion ends if the generation changes.
    pub generation: u64,
    /// The first seq that remains to be scanned (inclusive).
    pub from: u64,
    /// The last seq that remains to be scanned (inclusive).
    pub to: u64,
    /// The rule that is being enforced. The deletion ends if the channel's rule changes.
    pub rule: RetentionRule,
    /// All messages up to this seq exceed the rule's count limit or byte limit.
    pub cutoff_seq: u64,
    /// Whether the rule is known to keep a message below `from`. If so, the rule keeps all later messages too, and they
    /// are deleted only if their own lifetime (`expire`) has ended.
    pub retained: bool,
    /// Whether a message below `from` was kept but will expire later. If so, future scans for expired messages must not
    /// skip the range from that message on.
    pub retained_expiring: bool,
    /// Whether the [`DeletionStage::HookTasks`] stage has finished, so that the following fields are complete.
    pub hook_tasks_checked: bool,
    /// The lowest seq that a hook receiver still needs, if any. The rule keeps this message and all later ones.
    pub pending_seq: Option<u64>,
    /// The seqs that are in dead letters. Holds at most `DELETE_PAGE` ranges.
    pub dead_lettered: SeqSet,
}

/// The stage of a [`Deletion`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionStage {
    /// Determines the range of seqs to scan.
    #[default]
    Start,
    /// Reads the log backward to find the seq at which the rule's count limit or byte limit is exceeded.
    Measure {
        /// The highest seq that has not been measured yet.
        seq: u64,
        /// The number of messages above `seq`.
        count: u64,
        /// The payload bytes of the messages above `seq`.
        bytes: u64,
    },
    /// Scans the hook tasks for messages that the rule must keep, and the dead letters for messages to report.
    HookTasks(HookRowPosition),
    /// Reads the log page by page and deletes the selected messages.
    Scan,
    /// Waits until no former leader of the slot can still serve reads, because such a leader could return the deleted
    /// messages. Dry runs and deletions by rule skip this stage.
    Fence,
    /// The deletion is complete.
    Done,
}
