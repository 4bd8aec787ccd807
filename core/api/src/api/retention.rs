//! Calls that delete (docs/retention.md). Long work is cut into steps, each a call with a bounded cost whose answer says how to go on.
//! Any step may be repeated, and work that was broken off may be begun again.

use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, SlotId, slot_of};
use wukong_proto::Text;
use wukong_store::lists::List;
use wukong_store::retention::{Deletions, Rule};

/// Channels are in stored form.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionRequest {
    /// The rule of a channel. With an empty id: of its type, or with type 0 of all. `None` removes it.
    SetRule { scope: ChannelKey, rule: Option<Rule> },
    /// The rules whose scope has this id.
    Rules { id: Text },
    /// One step.
    Delete(Deletion),
    /// Whether this node leads the slot, and how many logs its shard has yet to prune.
    Local { slot: SlotId },
    /// A page of what is deleted in a slot, from this generation on.
    Deletions { slot: SlotId, from: u64 },
    /// Which lists name this user, of a page of the slot's channels.
    Lists { slot: SlotId, uid: Text, after: Option<ChannelKey> },
    /// Removes a user's devices, and a page of their conversations. Those stay that are named after them, like a chat of two.
    Forget { uid: Text, after: Option<ChannelKey>, dry_run: bool },
}

/// The answer to the request of the same name. `next`: what to ask with for the next page.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RetentionAnswer {
    /// By channel type.
    Rules(Vec<(u8, Rule)>),
    /// To be asked again until it [is done](Deletion::is_done).
    Delete(Deletion),
    Local {
        leads: bool,
        unpruned: u64,
    },
    Deletions {
        page: Vec<Deletions>,
        next: Option<u64>,
    },
    Lists {
        on: Vec<(ChannelKey, List)>,
        next: Option<ChannelKey>,
    },
    Forget {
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
            Self::Rules { id } | Self::Forget { uid: id, .. } => slot_of(id, slots),
            Self::Local { slot } | Self::Deletions { slot, .. } | Self::Lists { slot, .. } => *slot,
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
    Named {
        seqs: Vec<u64>,
        ids: Vec<i64>,
        client_msg_nos: Vec<Text>,
    },
    Sender(Text),
    /// Those that have expired or are beyond the channel's rule, which is this one if it has none; but none that is still owed to anybody.
    Rule(Rule),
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
    pub held: bool,
    pub progress: Progress,
}

impl Deletion {
    #[must_use]
    pub fn new(channel: ChannelKey, selection: Selection) -> Self {
        Self { channel, selection, dry_run: false, count: 0, held: false, progress: Progress::default() }
    }

    /// No read that begins from now on returns what it has deleted.
    #[must_use]
    pub fn is_done(&self) -> bool {
        self.progress.stage == Stage::Done
    }
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub stage: Stage,
    pub generation: u64,
    /// The seqs that are still to be looked at, both included.
    pub from: u64,
    pub to: u64,
    /// The rule that is enforced, and the seq up to which its count or its bytes keep nothing.
    pub rule: Rule,
    pub cut: u64,
    /// The rule keeps a message below `from`; one of those will expire.
    pub kept: bool,
    pub kept_expiring: bool,
    /// `to` lies below all that is owed to receivers.
    pub knows_debts: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Stage {
    #[default]
    Begin,
    /// The messages above this seq are so many, and have so many bytes.
    Weigh {
        seq: u64,
        count: u64,
        bytes: u64,
    },
    /// A table of what is owed is gone through, behind this key without its slot and table.
    Debts {
        table: usize,
        after: Bytes,
    },
    Scan,
    /// A former leader of the slot may still serve reads.
    Fence,
    Done,
}
