//! The local replica of a channel: its Raft group and the rows in which it is stored.
//!
//! The other modules of `channel` can read the group and the head row (the stored summary of the log). They change
//! them only through inputs to the group and through the methods of this module.

mod head;
mod lag;
mod log_reads;
mod peer_up;
mod prefetch;
mod reconfigure;
mod resends;
mod restore;
mod rows;
mod steady;
mod step;

pub(super) use head::start_head_load;
pub(super) use rows::write_message_rows;

use super::{Channel, Channels};
use crate::ctx::{Ctx, PersistWaiter, WaitQueue};
use crate::ids::{ChannelKey, ChannelNo, NodeId};
use crate::instrument::{RaftMonitor, SimOnly};
use crate::map::BTreeMap;
use crate::output::PersistClass;
use crate::raft::group::{GroupConfig, Input, Mode, RaftGroup};
use crate::raft::message::Envelope;
use crate::store::Record;
use crate::store::rows::{CorruptRow, LogCheckpoint};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use bytes::{Bytes, BytesMut};
use head::HeadState;
use lag::LagCheck;
use log_reads::FollowerReads;
use peer_up::PeerUpNotifier;
use reconfigure::ConfigNotifier;
use resends::ResendQueue;
use restore::LogTail;
use rows::RowEncoder;

/// The replica of one channel.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct ReplicaState {
    /// The Raft group. `None` until the log is loaded, and while the channel has no log.
    group: Option<Box<RaftGroup>>,
    /// The resend deadline that the [`ResendQueue`] watches, or `Instant::NEVER`.
    watched_resend: Instant,
    /// The number of writes in flight. The log must not be reloaded before they finish, because a reload treats every
    /// entry that it finds as durable.
    writes_in_flight: u32,
    /// Whether this replica is the leader of the channel.
    leading: bool,
    head: HeadState,
    /// The part of the log that has been read so far, while the channel is loading.
    tail: LogTail,
    /// Raft messages that arrived during loading, each with the channel generation that it is addressed to.
    buffered_inputs: VecDeque<(u64, Envelope)>,
    lag_check: LagCheck,
    monitor: SimOnly<RaftMonitor>,
}

/// The state that the replicas of one shard share.
#[derive(Clone, Debug, Default)]
pub(super) struct ReplicaDriver {
    /// The Raft configuration of all groups. `None` until the first group is created.
    group_config: Option<Arc<GroupConfig>>,
    /// Whether `Channels::step`, which passes an input to a Raft group, is running.
    stepping: bool,
    /// Raft inputs that arose during a step, each with its channel's index. They are processed after the step's
    /// outputs.
    deferred_inputs: VecDeque<(u32, Input)>,
    row_encoder: RowEncoder,
    /// A reusable buffer for the keys that are built for each entry.
    scratch: BytesMut,
    /// For each peer, the channel leaders that may have paused replication because the link to it was full.
    paused: BTreeMap<NodeId, WaitQueue>,
    resends: ResendQueue,
    peer_up: PeerUpNotifier,
    config_notifier: ConfigNotifier,
    log_reads: FollowerReads,
}

impl ReplicaDriver {
    /// Returns labeled counts of the work that is in flight or queued.
    pub fn in_flight_counts(&self) -> [(&'static str, usize); 4] {
        let (active, queued) = self.log_reads.in_flight_counts();
        [
            ("pending peer-up notifications", self.peer_up.len()),
            ("pending configuration notifications", self.config_notifier.len()),
            ("active log reads for followers", active),
            ("queued log reads for followers", queued),
        ]
    }

    /// Returns the log row of `record`, which is also the body of its Raft entry.
    pub fn encode_row(&mut self, record: &Record) -> Bytes {
        self.row_encoder.encode(record)
    }

    fn group_config(&mut self, ctx: &Ctx) -> Arc<GroupConfig> {
        Arc::clone(self.group_config.get_or_insert_with(|| Arc::new(ctx.group_config(Mode::Inherited))))
    }
}

impl Default for ReplicaState {
    /// Creates a replica that is not loaded yet.
    fn default() -> Self {
        Self {
            group: None,
            watched_resend: Instant::NEVER,
            writes_in_flight: 0,
            leading: false,
            head: HeadState::default(),
            tail: LogTail::default(),
            buffered_inputs: VecDeque::new(),
            lag_check: LagCheck::default(),
            monitor: SimOnly::default(),
        }
    }
}

impl ReplicaState {
    /// Returns the Raft group, or `None` until the log is loaded and while the channel has no log.
    pub fn group(&self) -> Option<&RaftGroup> {
        self.group.as_deref()
    }

    pub const fn head(&self) -> &HeadState {
        &self.head
    }

    pub const fn is_leader(&self) -> bool {
        self.leading
    }

    /// Returns whether a write of the Raft group is in flight.
    pub const fn is_writing(&self) -> bool {
        self.writes_in_flight > 0
    }

    /// Restores the head state from the results of [`start_head_load`]. Returns the checkpoint of a
    /// quiesced log if there is one. Fails if the rows are corrupt.
    pub fn on_head_loaded(
        &mut self,
        rows: &[Option<Bytes>],
        generation_row: Option<&Bytes>,
    ) -> Result<Option<LogCheckpoint>, CorruptRow> {
        self.head.recover(rows[0].as_ref(), rows[1].is_some(), generation_row)
    }

    /// Records that messages of the channel may be deleted, if `has_deletions` is `true`.
    pub const fn record_deletions(&mut self, has_deletions: bool) {
        self.head.record_deletions(has_deletions);
    }

    /// Records in memory that the messages up to `seq` are distributed.
    pub fn advance_distributed(&mut self, seq: u64) {
        self.group.iter_mut().for_each(|group| group.advance_distributed(seq));
    }

    /// Schedules a write of the head row, unless an earlier one is scheduled.
    pub fn schedule_head_flush(&mut self, now: Instant) {
        self.head.schedule_flush(now);
    }
}

impl Channel {
    pub(super) const fn channel_no(&self) -> ChannelNo {
        self.replica.head.row().channel_no
    }

    /// Returns the high watermark: the last seq that this replica knows to be committed.
    pub(super) fn hw(&self) -> u64 {
        self.replica.group().map_or(0, RaftGroup::hw)
    }

    /// Returns the seq of the last entry in the log, committed or not.
    pub(super) fn last_seq(&self) -> u64 {
        self.replica.group().map_or(0, |group| group.log().end().index)
    }

    /// Returns the last seq that was distributed to the recipients.
    pub(super) fn distributed(&self) -> u64 {
        self.replica.group().map_or(0, RaftGroup::distributed)
    }

    /// Adds the head row to the write batch if the stored row does not count all distributed messages as distributed.
    /// Returns whether it did.
    pub(super) fn write_head_if_behind(&mut self, ctx: &mut Ctx) -> bool {
        let is_behind = self.lifecycle.is_running() && self.replica.head.is_behind(self.distributed());
        if is_behind {
            self.write_head(ctx);
        }
        is_behind
    }

    /// Records that a message was deleted or edited. Pruning and redaction wait for the head row, which a follower
    /// would otherwise write much later.
    pub(super) fn on_deletion_or_edit(&mut self, ctx: &mut Ctx, index: u32) {
        self.replica.record_deletions(true);
        if self.replica.head.flush_at() != Instant::NEVER {
            self.replica.head.schedule_flush(ctx.now.mono);
            self.arm(ctx, index);
        }
    }

    /// Runs the scheduled flush of the head row if it is due.
    ///
    /// The flush limits how far the stored `distributed` seq is behind (semantics 4.10.5). The write is lazy: it
    /// tries to share the disk sync of another write.
    pub(super) fn on_head_timer(&mut self, ctx: &mut Ctx) {
        if self.replica.head.take_flush_due(ctx.now.mono) && self.write_head_if_behind(ctx) {
            cover!(
                ctx,
                "head row written after redelivery only",
                self.replica.group().and_then(RaftGroup::marker_index) == Some(self.last_seq())
            );
            ctx.persist(PersistWaiter::SyncOnly, PersistClass::Lazy);
        }
    }
}

impl Channels {
    /// Returns the channel's high watermark (last committed seq) and its last distributed seq.
    ///
    /// Returns `None` if the channel is not in memory or has no Raft group.
    #[must_use]
    pub fn watermarks(&self, key: &ChannelKey) -> Option<(u64, u64)> {
        self.find(key)?.replica.group().map(|group| (group.hw(), group.distributed()))
    }

    /// Returns whether the channel is in memory and this replica is its leader.
    #[must_use]
    pub fn is_leader(&self, key: &ChannelKey) -> bool {
        self.find(key).is_some_and(|channel| channel.replica.leading)
    }
}
