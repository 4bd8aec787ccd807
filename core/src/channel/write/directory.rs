//! Creates the membership rows of a channel's participants.
//!
//! A *participant* is a user whom the channel ID itself names, such as each of the two users of a person channel. A
//! *membership row* is stored in the user's slot and adds the channel to that user's conversations. The participants'
//! rows together are the channel's *directory*.
//!
//! SENDACKs are held until these rows are committed, so that all participants already see the conversation when the
//! first message is acknowledged (semantics 6.2.8, INV-34).
//!
//! No message counts as distributed before the rows are committed, so a log with a distributed message proves that they
//! exist. Only two kinds of channels store the flag `directory_ready` in their slot instead: a channel without stored
//! messages, and a restored one, whose backup may lack rows of other slots.

use super::append::PendingAck;
use crate::channel::limits;
use crate::channel::{Channel, Channels};
use crate::ids::{ChannelKey, channel, kind};
use crate::router::Router;
use crate::shard_msg::{ChannelRef, ShardRequest};
use crate::slot::{SlotWaiter, Slots};
use crate::tables::Command;
use crate::tables::channel::ChannelCommand;
use crate::time::Instant;
use alloc::collections::VecDeque;
use wukong_base::queue::push_compact;
use wukong_proto::Text;

/// Whether all participants have their membership row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DirectoryState {
    /// The rows have not been requested, and they may or may not exist.
    Unknown,
    /// The rows were requested, and `missing` of them are not confirmed yet.
    Waiting {
        missing: u8,
    },
    Ready,
}

/// Tracks the membership rows of a channel's participants, and holds SENDACKs until all rows exist.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct Directory {
    state: DirectoryState,
    /// One bit for each participant, set while the request for that participant's row is in flight.
    requested_mask: u8,
    /// One bit for each participant, set once that participant's row is committed.
    recorded_mask: u8,
    pending_acks: VecDeque<PendingAck>,
    /// When to request the missing rows again.
    retry_at: Instant,
}

impl Directory {
    /// Creates the state for the channel `key`. A channel without participants is ready immediately.
    pub fn new(key: &ChannelKey) -> Self {
        let state =
            if kind::participants(key).next().is_some() { DirectoryState::Unknown } else { DirectoryState::Ready };
        Self { state, requested_mask: 0, recorded_mask: 0, pending_acks: VecDeque::new(), retry_at: Instant::NEVER }
    }

    pub fn is_ready(&self) -> bool {
        self.state == DirectoryState::Ready
    }

    /// Marks all rows as present.
    pub const fn set_ready(&mut self) {
        self.state = DirectoryState::Ready;
    }

    pub fn release_buffers(&mut self) {
        self.pending_acks.shrink_to_fit();
    }

    pub fn pending_ack_count(&self) -> usize {
        self.pending_acks.len()
    }

    /// Sends the ack of a committed entry, or holds it until all membership rows exist.
    pub fn send_or_defer_ack(&mut self, ctx: &mut Router, ack: PendingAck) {
        if self.is_ready() {
            ack.send(ctx);
        } else {
            push_compact(&mut self.pending_acks, ack);
        }
    }

    /// Returns the time of the next retry, or `Instant::NEVER` if no rows are awaited.
    pub const fn deadline(&self) -> Instant {
        if matches!(self.state, DirectoryState::Waiting { .. }) { self.retry_at } else { Instant::NEVER }
    }

    /// Returns `true` if it is time to request the missing rows again. In that case, also drops the expired acks.
    pub fn on_tick(&mut self, ctx: &mut Router) -> bool {
        let now = ctx.now.mono;
        let due = self.retry_at <= now;
        // The shards that own these connections have already reported a timeout to the clients.
        while due && let Some(ack) = self.pending_acks.pop_front_if(|ack| ack.deadline() <= now) {
            ack.send_unknown(ctx);
        }
        due
    }

    /// Requests the rows that are neither confirmed nor in flight. The channel's timer calls this again to retry
    /// rejected requests.
    fn request_rows(&mut self, ctx: &mut Router, key: &ChannelKey, channel_ref: ChannelRef) {
        let mut missing = 0;
        for (position, uid) in kind::participants(key).enumerate() {
            if uid == channel::SYSTEM_UID || self.recorded_mask & (1 << position) != 0 {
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

    /// Records that the row of the participant at `position` is committed. Returns `true` if no row is missing now.
    fn on_row_recorded(&mut self, position: usize) -> bool {
        let DirectoryState::Waiting { missing } = &mut self.state else { return false };
        if self.recorded_mask & (1 << position) != 0 {
            return false;
        }
        self.recorded_mask |= 1 << position;
        *missing -= 1;
        if *missing > 0 {
            return false;
        }
        self.state = DirectoryState::Ready;
        true
    }

    /// Responds with `SendOutcome::Unknown` for all held acks. Called when the channel stops or this replica loses
    /// leadership. The next leader does not know about these acks, so it cannot send them.
    pub fn abandon(&mut self, ctx: &mut Router) {
        cover!(ctx, "SENDACK abandoned before its membership rows", !self.pending_acks.is_empty());
        for ack in self.pending_acks.drain(..) {
            ack.send_unknown(ctx);
        }
    }

    fn send_pending_acks(&mut self, ctx: &mut Router) {
        while let Some(ack) = self.pending_acks.pop_front() {
            ack.send(ctx);
        }
    }
}

impl Channels {
    /// Handles the response to a membership row request, and sends the held acks once all rows exist.
    ///
    /// `recorded` is `true` if the row of `uid` is committed, and `false` if the request failed or its outcome is
    /// unknown.
    pub fn on_membership(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        channel_ref: ChannelRef,
        uid: &Text,
        recorded: bool,
    ) {
        let index = channel_ref.index;
        let Some(channel) = self.get(index, channel_ref.activation) else { return };
        let position = kind::participants(&channel.key).position(|other| *other == **uid);
        let Some(position) = position else { return };
        channel.write.directory.requested_mask &= !(1 << position);
        if recorded && channel.write.directory.on_row_recorded(position) {
            if channel.needs_directory_flag(ctx) {
                // If this command is lost in a crash, the rows are requested again, which is harmless.
                let command = ChannelCommand::SetDirectoryReady { channel: channel.key.clone() };
                slots.propose(ctx, channel.slot, Command::Channel(command), SlotWaiter::NoWaiter);
            }
            channel.write.directory.send_pending_acks(ctx);
            self.dispatch(ctx, index);
        }
    }
}

impl Channel {
    /// Requests the missing membership rows again if the retry is due.
    pub(in crate::channel) fn on_directory_timer(&mut self, ctx: &mut Router, index: u32) {
        if !self.lifecycle.is_stopped() && self.write.directory.on_tick(ctx) {
            self.ensure_directory(ctx, index);
        }
    }

    /// Returns the seq at which this channel's empty log ends, or `None` if the log comes from a backup.
    fn unrestored_log_start(&self, ctx: &Router) -> Option<u64> {
        let skip = &ctx.config.seq_skip;
        let head = self.replica.head();
        let is_restored = head.exists() && skip.is_restored(self.slot, head.row().generation);
        (!is_restored).then_some(skip.count)
    }

    /// Returns whether the log is not expected to prove that the membership rows exist. If a pending SEND is not stored
    /// after all, the next activation requests the rows again.
    fn needs_directory_flag(&self, ctx: &Router) -> bool {
        self.unrestored_log_start(ctx).is_none_or(|start| self.last_seq() <= start && self.write.is_idle())
    }

    /// Requests the membership rows when this replica becomes the leader, unless its log proves that they exist.
    pub(in crate::channel) fn recover_directory(&mut self, ctx: &mut Router, index: u32) {
        if self.unrestored_log_start(ctx).is_some_and(|start| self.distributed() > start) {
            self.write.directory.set_ready();
        }
        self.ensure_directory(ctx, index);
    }

    /// Requests the participants' membership rows unless they are known to exist.
    pub(in crate::channel) fn ensure_directory(&mut self, ctx: &mut Router, index: u32) {
        if !self.write.directory.is_ready() {
            let channel_ref = self.to_ref(index);
            self.write.directory.request_rows(ctx, &self.key, channel_ref);
            self.arm(ctx, index);
        }
    }
}
