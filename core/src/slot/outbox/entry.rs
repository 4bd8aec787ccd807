//! An outbox entry in memory, split into one part per request.

use crate::ctx::Ctx;
use crate::ids::{ChannelKey, SlotId, channel, channel_type, slot_of};
use crate::map::BTreeMap;
use crate::slot::limits;
use crate::store::lists::{MembershipChange, OutboxEntry};
use crate::time::Instant;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The part of an outbox entry that is sent to one target slot in one request.
#[derive(Clone, Debug)]
pub(super) struct OutboxPart {
    /// The slot of `uids`.
    pub target: SlotId,
    /// The channel that the membership rows refer to.
    pub channel: ChannelKey,
    /// The users whose membership rows change, in ascending order.
    pub uids: Vec<Text>,
    /// Whether the target slot has committed the update.
    pub is_recorded: bool,
}

/// An outbox entry that is in memory and not completed yet.
#[derive(Clone, Debug)]
pub(super) struct PendingEntry {
    /// The channel whose list has changed.
    pub channel: ChannelKey,
    /// The change to apply to the membership rows.
    pub membership_change: MembershipChange,
    /// The parts, indexed by `OutboxPartId::part`.
    pub parts: Vec<OutboxPart>,
    /// When this shard applied the list change. `None` if the entry was loaded from disk.
    pub applied_at: Option<Instant>,
    /// The approximate memory use in bytes.
    pub bytes: usize,
    /// The API calls that wait for this entry to complete.
    pub waiting_calls: Vec<u64>,
}

impl PendingEntry {
    pub fn new(ctx: &Ctx, stored: OutboxEntry, applied_at: Option<Instant>) -> Self {
        let OutboxEntry { channel, membership_change, mut uids } = stored;
        uids.sort_unstable();
        let uid_bytes: usize = uids.iter().map(|uid| size_of::<Text>() + uid.len()).sum();
        let parts = split_by_slot(ctx, &channel, uids);
        let bytes = size_of::<Self>() + uid_bytes + parts.len() * (size_of::<OutboxPart>() + channel.id.len());
        Self { channel, membership_change, parts, applied_at, bytes, waiting_calls: Vec::new() }
    }

    /// Returns the target slot of each part that is not recorded yet.
    pub fn pending_targets(&self) -> impl Iterator<Item = SlotId> {
        self.parts.iter().filter(|part| !part.is_recorded).map(|part| part.target)
    }

    /// Returns whether an unrecorded part updates one of the rows of `other`, which belongs to the same channel.
    pub fn has_pending_row_of(&self, other: &OutboxPart) -> bool {
        let pending = self.parts.iter().filter(|part| !part.is_recorded && part.target == other.target);
        pending.flat_map(|part| &part.uids).any(|uid| other.uids.binary_search(uid).is_ok())
    }

    /// Returns whether the target slots have committed all parts.
    pub fn is_recorded(&self) -> bool {
        self.pending_targets().next().is_none()
    }

    /// Returns whether the API call that made the list change may still be waiting for this entry.
    pub fn is_recent(&self, now: Instant) -> bool {
        self.applied_at.is_some_and(|at| now < at + limits::OUTBOX_WAIT_TIMEOUT)
    }
}

/// Returns one part per target slot. If the changed list is a user's own allow or deny list, returns one part per
/// listed uid instead.
fn split_by_slot(ctx: &Ctx, list_owner: &ChannelKey, uids: Vec<Text>) -> Vec<OutboxPart> {
    let slot = |uid: &Text| slot_of(uid, ctx.config.slots);
    if list_owner.kind == channel_type::PERSON {
        // Each listed user has a separate person channel (one-to-one chat) with the user who owns the list.
        let part = |uid: Text| OutboxPart {
            target: slot(&uid),
            channel: ChannelKey { id: channel::compose(&uid, &list_owner.id), kind: list_owner.kind },
            uids: alloc::vec![uid],
            is_recorded: false,
        };
        return uids.into_iter().map(part).collect();
    }
    let mut by_slot: BTreeMap<SlotId, Vec<Text>> = BTreeMap::new();
    for uid in uids {
        by_slot.entry(slot(&uid)).or_default().push(uid);
    }
    let part = |(target, uids)| OutboxPart { target, channel: list_owner.clone(), uids, is_recorded: false };
    by_slot.into_iter().map(part).collect()
}
