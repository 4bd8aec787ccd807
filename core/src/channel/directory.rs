//! The membership rows of a person channel's participants: a first SENDACK waits until both see the conversation (semantics 6.2.8,
//! INV-34).

use super::append::PendingAck;
use super::{Channel, Channels};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, channel, kind};
use crate::limits;
use crate::shard_msg::{ChannelRef, ShardRequest};
use crate::slot::{SlotWaiter, Slots};
use crate::tables::Command;
use crate::time::Instant;
use alloc::collections::VecDeque;
use smallvec::SmallVec;
use wukong_proto::Text;

/// Whether both participants have their membership row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirectoryState {
    Unknown,
    Waiting { missing: u8 },
    Ready,
}

/// See the module.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Directory {
    state: DirectoryState,
    /// A bit for each participant whose row is asked for and not answered.
    requested_mask: u8,
    pending_acks: VecDeque<PendingAck>,
    /// When membership rows are asked for again.
    retry_at: Instant,
    /// Participants whose row is committed, while others are missing.
    recorded_uids: SmallVec<[Text; 2]>,
}

impl Directory {
    /// Of a channel without participants nothing is ever missing.
    pub fn new(key: &ChannelKey, person_whitelist: bool) -> Self {
        let state = if kind::participants(key, person_whitelist).next().is_some() {
            DirectoryState::Unknown
        } else {
            DirectoryState::Ready
        };
        Self {
            state,
            requested_mask: 0,
            pending_acks: VecDeque::new(),
            retry_at: Instant::NEVER,
            recorded_uids: SmallVec::new(),
        }
    }

    pub fn is_ready(&self) -> bool {
        self.state == DirectoryState::Ready
    }

    /// The slot's tables say that all rows are there.
    pub const fn set_ready(&mut self) {
        self.state = DirectoryState::Ready;
    }

    /// Acks that wait.
    pub fn pending_ack_count(&self) -> usize {
        self.pending_acks.len()
    }

    /// An ack whose entry is committed: it leaves now, or once both participants see the conversation.
    pub fn send_or_defer_ack(&mut self, ctx: &mut Ctx, ack: PendingAck) {
        if self.is_ready() {
            ack.send(ctx);
        } else {
            self.pending_acks.push_back(ack);
        }
    }

    /// When it has something to do.
    pub const fn deadline(&self) -> Instant {
        if matches!(self.state, DirectoryState::Waiting { .. }) { self.retry_at } else { Instant::NEVER }
    }

    /// Time has passed. True: rows are to be asked for again.
    pub fn on_tick(&mut self, now: Instant) -> bool {
        let due = self.retry_at <= now;
        if due {
            // Acks whose owners have answered by now are owed to nobody.
            self.pending_acks.retain(|ack| ack.deadline() > now);
        }
        due
    }

    /// Asks for the rows that are not known to exist. Repeated by the channel's timer, for those that were refused.
    fn request_rows(&mut self, ctx: &mut Ctx, key: &ChannelKey, channel_ref: ChannelRef) {
        let mut missing = 0;
        for (position, uid) in kind::participants(key, ctx.config.person_whitelist).enumerate() {
            if uid == channel::SYSTEM_UID || self.recorded_uids.iter().any(|u| **u == *uid) {
                continue;
            }
            missing += 1;
            if self.requested_mask & (1 << position) != 0 {
                continue;
            }
            self.requested_mask |= 1 << position;
            let reply_to = ctx.local_address(channel_ref);
            ctx.send_to_leader(
                ctx.leader_for_key(uid),
                ShardRequest::Membership { reply_to, uid: Text::from(uid), channel: key.clone() },
            );
        }
        self.state = if missing == 0 { DirectoryState::Ready } else { DirectoryState::Waiting { missing } };
        self.retry_at = if missing > 0 { ctx.now.mono + limits::MEMBERSHIP_RETRY_INTERVAL } else { Instant::NEVER };
    }

    /// A user's row is committed. True: it was the last one that was missing.
    fn on_row_recorded(&mut self, uid: &Text) -> bool {
        let DirectoryState::Waiting { missing } = &mut self.state else { return false };
        if self.recorded_uids.contains(uid) {
            return false;
        }
        self.recorded_uids.push(uid.clone());
        *missing -= 1;
        if *missing > 0 {
            return false;
        }
        self.state = DirectoryState::Ready;
        self.recorded_uids.clear();
        true
    }

    /// This replica does not lead any more, and who leads next does not know whom it owes an ack: they hear that the outcome is unknown.
    pub fn abandon(&mut self, ctx: &mut Ctx) {
        for ack in self.pending_acks.drain(..) {
            ack.send_unknown(ctx);
        }
    }

    /// The acks that waited leave.
    fn send_pending_acks(&mut self, ctx: &mut Ctx) {
        while let Some(ack) = self.pending_acks.pop_front() {
            ack.send(ctx);
        }
    }
}

impl Channels {
    /// A user's membership row is committed, or may not be.
    pub fn on_membership(
        &mut self,
        ctx: &mut Ctx,
        slots: &mut Slots,
        channel_ref: ChannelRef,
        uid: &Text,
        recorded: bool,
    ) {
        let index = channel_ref.index;
        let Some(channel) = self.get(index, channel_ref.activation) else { return };
        if let Some(position) =
            kind::participants(&channel.key, ctx.config.person_whitelist).position(|participant| *participant == **uid)
        {
            channel.directory.requested_mask &= !(1 << position);
        }
        if recorded && channel.directory.on_row_recorded(uid) {
            let (slot, key) = (channel.slot, channel.key.clone());
            // Repeating the rows after a crash is harmless, so nobody waits for this.
            slots.propose(ctx, slot, Command::SetDirectoryReady { channel: key }, SlotWaiter::NoWaiter);
            self.slab[index as usize].directory.send_pending_acks(ctx);
            self.check_open_done(ctx, slots, index);
        }
    }
}

impl Channel {
    /// Sees to it that the participants have their rows.
    pub(super) fn ensure_directory(&mut self, ctx: &mut Ctx, index: u32) {
        if !self.directory.is_ready() {
            let channel_ref = self.to_ref(index);
            self.directory.request_rows(ctx, &self.key, channel_ref);
            self.arm(ctx, index);
        }
    }
}
