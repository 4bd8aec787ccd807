//! Calls that delete (docs/operations/retention.md). Long work is cut into steps, each a call with a bounded cost whose answer says how to go on.
//! Any step may be repeated, and work that was broken off may be begun again.

use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId, slot_of};
use wukong_proto::Text;
use wukong_store::lists::ListKind;
use wukong_store::retention::{Deletions, RetentionRule};

/// Channels are in stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionRequest {
    /// The rule of a channel. With an empty id: of its type, or with type 0 of all. `None` removes it.
    SetRule { scope: ChannelKey, rule: Option<RetentionRule> },
    /// The rules whose scope has this id.
    Rules { id: Text },
    /// One step.
    Delete(Deletion),
    /// Whether this node leads the slot, and how many logs its shard has yet to prune.
    LocalStatus { slot: SlotId },
    /// A page of what is deleted in a slot, from this generation on.
    Deletions { slot: SlotId, from: u64 },
    /// Which lists name this user, of a page of the slot's channels.
    Lists { slot: SlotId, uid: Text, after: Option<ChannelKey> },
    /// Removes a user's devices, and a page of their conversations. Those stay that are named after them, like a chat of two.
    EraseUser { uid: Text, after: Option<ChannelKey>, dry_run: bool },
}

/// The answer to the request of the same name. `next`: what to ask with for the next page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionResponse {
    /// By channel type.
    Rules(Vec<(u8, RetentionRule)>),
    /// To be asked again until it [is done](Deletion::is_done).
    Delete(Deletion),
    LocalStatus {
        is_leader: bool,
        unpruned: u64,
    },
    Deletions {
        page: Vec<Deletions>,
        next: Option<u64>,
    },
    Lists {
        lists: Vec<(ChannelKey, ListKind)>,
        next: Option<ChannelKey>,
    },
    EraseUser {
        devices: u64,
        conversations: u64,
        next: Option<ChannelKey>,
    },
}

impl RetentionRequest {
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

/// Which messages of a channel go, of those that it has at the first step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Selection {
    /// Both ends included.
    Range {
        from: u64,
        to: u64,
    },
    Explicit {
        seqs: Vec<u64>,
        ids: Vec<i64>,
        client_msg_nos: Vec<Text>,
    },
    Sender(Text),
    /// Those that have expired or are beyond the channel's rule, which is this one if it has none; but none that is still owed to anybody.
    Rule(RetentionRule),
}

/// Messages of one channel on their way out.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Deletion {
    pub channel: ChannelKey,
    pub selection: Selection,
    /// They are only counted.
    pub dry_run: bool,
    /// Messages so far. Those of a step whose answer was lost are not counted.
    pub count: u64,
    /// A rule left messages alone because a receiver has not been told of them.
    pub blocked_by_hooks: bool,
    pub progress: DeletionProgress,
}

impl Deletion {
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

    /// No read that begins from now on returns what it has deleted.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.progress.stage == DeletionStage::Done
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeletionProgress {
    pub stage: DeletionStage,
    pub generation: u64,
    /// The seqs that are still to be looked at, both included.
    pub from: u64,
    pub to: u64,
    /// The rule that is enforced, and the seq up to which its count or its bytes keep nothing.
    pub rule: RetentionRule,
    pub cutoff_seq: u64,
    /// The rule keeps a message below `from`; one of those will expire.
    pub retained: bool,
    pub retained_expiring: bool,
    /// `to` lies below all that is owed to receivers.
    pub hook_tasks_checked: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeletionStage {
    #[default]
    Start,
    /// The messages above this seq are so many, and have so many bytes.
    Measure {
        seq: u64,
        count: u64,
        bytes: u64,
    },
    /// A table of what is owed is gone through, behind this key without its slot and table.
    HookTasks {
        table: usize,
        after: Bytes,
    },
    Scan,
    /// A former leader of the slot may still serve reads.
    Fence,
    Done,
}
