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

use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId, slot_of};
use wukong_proto::Text;
use wukong_store::lists::ListKind;
use wukong_store::retention::{Deletions, RetentionRule};

/// A request about retention or deletion.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
    /// Reads one page of the deleted seq ranges of a slot's channels.
    Deletions {
        /// The slot to read.
        slot: SlotId,
        /// The lowest channel generation to return. The page is sorted by generation.
        from: u64,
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
}

/// The response to a [`RetentionRequest`]. Each variant belongs to the request variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionResponse {
    /// The rules, each with its channel type.
    Rules(Vec<(u8, RetentionRule)>),
    /// The state of the deletion after this step. The caller sends it in the next request, until [`Deletion::is_done`]
    /// returns `true`.
    Delete(Deletion),
    /// The status of a slot on this node.
    LocalStatus {
        /// Whether this node leads the slot.
        is_leader: bool,
        /// The number of channel logs that the slot's shard still has to prune.
        unpruned: u64,
    },
    /// One page of deleted seq ranges.
    Deletions {
        /// One entry per channel generation that has deletions.
        page: Vec<Deletions>,
        /// The `from` for the next request, or `None` on the last page.
        next: Option<u64>,
    },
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
}

impl RetentionRequest {
    /// Returns the slot that serves the request, given the total number of slots.
    pub fn slot(&self, slots: u16) -> SlotId {
        match self {
            Self::SetRule { scope: channel, .. } | Self::Delete(Deletion { channel, .. }) => {
                slot_of(&channel.id, slots)
            }
            Self::Rules { id } | Self::EraseUser { uid: id, .. } => slot_of(id, slots),
            Self::LocalStatus { slot } | Self::Deletions { slot, .. } | Self::Lists { slot, .. } => *slot,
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
    },
    /// All messages that this user sent.
    Sender(Text),
    /// The messages that have expired or exceed the channel's retention rule. The rule in this variant is the default
    /// for a channel that has no rule of its own.
    ///
    /// Messages that still have to be delivered to a recipient or a hook receiver are kept.
    Rule(RetentionRule),
}

/// A deletion of messages in one channel. Each step returns the updated value, which is the input of the next step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// The messages to delete.
    pub selection: Selection,
    /// If `true`, the messages are counted but not deleted.
    pub dry_run: bool,
    /// The number of messages deleted so far. It omits the messages of a step whose response was lost.
    pub count: u64,
    /// Whether a deletion by rule skipped messages that have not been delivered to a hook receiver yet.
    pub blocked_by_hooks: bool,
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
            dry_run: false,
            count: 0,
            blocked_by_hooks: false,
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
    /// Whether the [`DeletionStage::HookTasks`] stage has finished, so that no hook receiver needs a message up to
    /// `to`.
    pub hook_tasks_checked: bool,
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
    /// Scans the tables of hook tasks and dead letters for messages that a hook receiver still needs. Lowers
    /// [`DeletionProgress::to`] so that these messages are kept.
    HookTasks {
        /// The index of the current table in the sequence of tables to scan.
        table: usize,
        /// The last key that was scanned, without its slot and table prefix. Empty at the start of a table.
        after: Bytes,
    },
    /// Reads the log page by page and deletes the selected messages.
    Scan,
    /// Waits until no former leader of the slot can still serve reads, because such a leader could return the deleted
    /// messages. Dry runs and deletions by rule skip this stage.
    Fence,
    /// The deletion is complete.
    Done,
}
