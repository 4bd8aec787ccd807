//! Decides which writes a shard still accepts while disk space is low.

use super::{Ctx, limits};
use crate::config::ShardConfig;
use crate::ids::{NodeId, SlotId, SlotSet, slot_of};
use crate::link::Group;
use crate::raft::message::{Item, Message};
use alloc::vec::Vec;

/// The state of the disk space on this node and on the other nodes.
#[derive(Clone, Debug)]
pub struct DiskSpace {
    /// Whether disk space is low. New writes are rejected while this is `true`.
    pub space_low: bool,
    /// The bytes of channel entries that this shard has accepted from other nodes since disk space ran low.
    low_space_bytes: u64,
    /// The moving slots whose leader may exceed the usual limit of these bytes, because a transfer has not helped.
    pub collecting_slots: SlotSet,
    /// The slots in which the voters that have disk space are not a quorum, according to the other nodes' reports.
    pub slots_without_space: SlotSet,
    /// The other nodes that report low disk space.
    pub nodes_without_space: Vec<NodeId>,
    /// [`ShardConfig::reserve_bytes`].
    reserve_bytes: u64,
    /// The number of shards that share the reserve.
    shards: u64,
}

impl DiskSpace {
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self {
            space_low: false,
            low_space_bytes: 0,
            collecting_slots: SlotSet::default(),
            slots_without_space: SlotSet::default(),
            nodes_without_space: Vec::new(),
            reserve_bytes: config.reserve_bytes,
            shards: u64::from(config.shards),
        }
    }

    /// Records whether disk space is low.
    pub const fn set_space_low(&mut self, low: bool) {
        if !core::mem::replace(&mut self.space_low, low) {
            self.low_space_bytes = 0;
        }
    }

    /// Returns whether new messages of `slot` must be rejected for lack of disk space, on this node or for a quorum.
    /// Messages that cannot commit would block the moves that free space.
    pub fn lacks_space(&self, slot: SlotId) -> bool {
        self.space_low || self.slots_without_space.contains(slot)
    }

    /// Returns whether the disk has space for channel entries from other nodes. While space is low, it takes a limited
    /// number of bytes, so that messages that were already accepted can commit.
    pub fn has_space_for_entries(&self) -> bool {
        !self.space_low || self.is_within_reserve(limits::LOW_SPACE_ENTRIES_BYTES)
    }

    /// Returns whether the leader of `slot` may store entries that it lacks beyond [`Self::has_space_for_entries`].
    pub fn has_space_to_collect(&self, slot: SlotId) -> bool {
        self.collecting_slots.contains(slot) && self.is_within_reserve(limits::LOW_SPACE_COLLECT_BYTES)
    }

    /// Returns whether this shard has used at most its share of `node_bytes`, and of a quarter of the reserve. A
    /// compaction step may use half of the reserve, and a memtable flush stores the entries a second time.
    fn is_within_reserve(&self, node_bytes: u64) -> bool {
        let usable_reserve = self.reserve_bytes / 4;
        self.low_space_bytes <= node_bytes.min(usable_reserve) / self.shards
    }

    /// Counts `bytes` toward the limit of [`Self::has_space_for_entries`].
    pub const fn count_entry_bytes(&mut self, bytes: usize) {
        self.low_space_bytes += bytes as u64;
    }
}

impl Ctx {
    /// Returns whether this shard, as a follower in the Raft group `group`, accepts the log items in `message`.
    ///
    /// The leader can commit without this follower, so a slow follower does not slow the leader down. This check is
    /// therefore the only protection for the follower's memory and disk.
    ///
    /// `StoreIo::ready_bytes` is not counted. Those messages wait for a commit in channels that this shard leads, and
    /// that commit needs the other shards to accept entries. If they were counted, two shards that follow each other's
    /// channels could reject each other's entries forever.
    pub fn admit_entries(&mut self, group: &Group, message: &Message) -> bool {
        if self.io.unwritten_bytes() > self.write_queue_bytes_max() {
            return false;
        }
        // Deletions and moves free disk space. They need the slots, and the epoch markers that activate a channel.
        let (true, Group::Channel { channel, .. }, Message::Items { items, .. } | Message::LogItems { items, .. }) =
            (self.disk.space_low, group, message)
        else {
            return true;
        };
        let size =
            |item: &Item| if let Item::Entry(entry) = item { entry.size() + limits::ENTRY_INDEX_BYTES } else { 0 };
        let bytes: usize = items.iter().map(size).sum();
        let is_recovery = matches!(message, Message::LogItems { .. });
        let is_admitted = bytes == 0
            || self.disk.has_space_for_entries()
            || (is_recovery && self.disk.has_space_to_collect(slot_of(&channel.id, self.config.slots)));
        if is_admitted {
            self.disk.count_entry_bytes(bytes);
        }
        is_admitted
    }

    /// Returns whether [`Self::admit_entries`] would admit any entries without counting them.
    pub fn admits_all_entries(&self) -> bool {
        !self.disk.space_low && self.io.unwritten_bytes() <= self.write_queue_bytes_max()
    }
}
