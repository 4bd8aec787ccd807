//! The timers, storage waiters and run keys of channels, and their dispatch.
//!
//! `index` is the position of a channel in the shard's channel table. Indexes are reused, so many keys contain a second
//! number that lets the handler ignore outdated results:
//!
//! - `activation` changes each time a channel is loaded into memory.
//! - `load_id` identifies one load.

use super::Channels;
use super::lifecycle::dirty;
use crate::config::TimerKind;
use crate::ids::{ShardAddr, SlotId};
use crate::raft::journal::WriteToken;
use crate::router::Router;
use crate::shard_msg::watch::WatchRequest;
use crate::slot::Slots;
use crate::store::QueryResult;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// A timer of the channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelTimer {
    /// The next deadline of one channel.
    Deadline { index: u32 },
    /// The oldest resend deadline among the steady appends.
    Resends,
    /// Retries a failed read while pruning deleted messages.
    Prune,
    /// The end of the delay before deleted messages are pruned.
    PruneDelay,
    /// Deadlines of reads that wait for head rows from other nodes.
    Heads,
    /// Saves the buffered text of idle streamed messages, and repeats the lookups of messages that events wait for.
    Streams,
    /// Wakes channels that must commit hook tasks (pending hook events) to their slot.
    HookTasks,
    /// Resends pushes that the slot of the recipients did not accept.
    PendingPushes,
    /// Loads the next group of queued dirty channels into memory.
    Dirty,
    /// Tells the next group of channels that a peer node is reachable again.
    PeerUp,
    /// Rejects the SENDs that have waited too long for an activation, and checks the activations in flight.
    Activations,
    /// Tells the next group of channels that their slot has a new configuration.
    Config,
    /// Drops the watches whose shards no longer have subscribers.
    Watches,
}

impl ChannelTimer {
    /// Returns the kind of deadline that the driver sees.
    pub const fn kind(self) -> TimerKind {
        if matches!(self, Self::Dirty | Self::PeerUp | Self::Config) { TimerKind::Slot } else { TimerKind::Channel }
    }

    /// Calls the handler of the timer.
    pub fn dispatch(self, ctx: &mut Router, channels: &mut Channels, slots: &mut Slots) {
        match self {
            Self::Deadline { index } => channels.on_timer(ctx, slots, index),
            Self::Resends => channels.on_resends_timer(ctx),
            Self::Prune => channels.on_prune_timer(ctx),
            Self::PruneDelay => channels.on_prune_delay_timer(ctx),
            Self::Heads => channels.on_heads_timer(ctx, slots),
            Self::Streams => channels.on_stream_timer(ctx, slots),
            Self::HookTasks => channels.on_hook_tasks_timer(),
            Self::PendingPushes => channels.on_pushes_timer(ctx),
            Self::Dirty => channels.on_dirty_timer(ctx, slots),
            Self::Activations => channels.on_activations_timer(ctx),
            Self::PeerUp => channels.on_peer_up_timer(ctx, slots),
            Self::Watches => channels.on_watches_timer(ctx),
            Self::Config => channels.on_config_timer(ctx, slots),
        }
    }
}

/// A load of the channels. A *page* is one part of a result that is read in several loads.
#[derive(Clone, Debug)]
pub enum ChannelLoad {
    /// A channel's *head row*, which summarizes its log.
    Head { index: u32, activation: u64 },
    /// A channel's metadata rows in its slot, such as its generation.
    Metadata { index: u32, activation: u64 },
    /// The log rows that are needed to load a channel into memory.
    Log { index: u32, activation: u64 },
    /// A page of dirty channels for a slot leader on another node.
    DirtyForLeader { leader: ShardAddr, slot: SlotId },
    /// The rows that determine who may send to a channel.
    Senders { index: u32, activation: u64 },
    /// The rows that show whether one sender is on a user's deny list or allow list.
    ContactCheck { load_id: u64 },
    /// Deduplication lookups.
    Dedup { index: u32, activation: u64, load_id: u64 },
    /// The seqs of a channel's erased messages.
    Erased { index: u32, activation: u64 },
    /// Log entries for a follower. `request` is the Raft group's request number.
    Entries { index: u32, activation: u64, request: u64 },
    /// A page of a channel's members.
    Members { index: u32, load_id: u64 },
    /// Messages that must be pushed again, after a change of the channel's leader or because the slot of some
    /// recipients did not accept the first push.
    MissedPushes { index: u32, load_id: u64 },
    /// Rows for a channel read. `has_log_page` is `true` if they include a page of the channel's log.
    Read { read_id: u64, has_log_page: bool },
    /// A page of the channels that a read must not take from their head rows alone.
    Filter(super::read::FilterScan),
    /// Head rows that another node has requested.
    Heads { load_id: u64 },
    /// A page of the table that records the deleted messages of each channel. It shows which logs must be *pruned*,
    /// that is, have the rows of those messages removed.
    Prune,
    /// Rows needed to prune the log of the channel with this generation.
    PruneRows { slot: SlotId, generation: u64 },
    /// The rows that determine who may subscribe. `generations` are the assumed generations of the lists.
    Subscribers { request: Box<WatchRequest>, generations: Box<super::access_rows::ListGenerations> },
}

impl ChannelLoad {
    /// Returns whether the rows may be returned to a client.
    pub const fn serves_read(&self) -> bool {
        matches!(self, Self::Read { .. })
    }

    /// Returns whether the channel reports the undecodable rows of the loaded pages itself.
    pub const fn checks_pages(&self) -> bool {
        matches!(self, Self::Entries { .. } | Self::Read { has_log_page: true, .. })
    }

    /// Returns whether this is a deduplication lookup. `Ctx::flush_store` submits those separately.
    pub const fn is_dedup_lookup(&self) -> bool {
        matches!(self, Self::Dedup { .. })
    }

    /// Passes the results to their handler. `results` is `None` if the load failed.
    pub fn dispatch(
        self,
        ctx: &mut Router,
        channels: &mut Channels,
        slots: &mut Slots,
        results: Option<Vec<QueryResult>>,
    ) {
        if let Self::Head { index, .. } = self
            && let Some(held) = channels.held_head_load(index)
        {
            *held = Some((self, results));
            return;
        }
        match self {
            Self::Head { index, activation } => channels.on_head_loaded(ctx, slots, index, activation, results),
            Self::Metadata { index, activation } => channels.on_metadata_loaded(ctx, slots, index, activation, results),
            Self::Log { index, activation } => channels.on_log_loaded(ctx, slots, index, activation, results),
            Self::DirtyForLeader { leader, slot } => dirty::on_request_loaded(ctx, leader, slot, results),
            Self::Senders { index, activation } => channels.on_policy_loaded(ctx, index, activation, results),
            Self::ContactCheck { load_id } => channels.on_contact_rows_loaded(ctx, load_id, results),
            Self::Dedup { index, activation, load_id } => {
                channels.on_dedup_loaded(ctx, index, activation, load_id, results)
            }
            Self::Erased { index, activation } => channels.on_erased_loaded(ctx, index, activation, results),
            Self::Entries { index, activation, request } => {
                channels.on_entries_loaded(ctx, slots, (index, activation, request), results)
            }
            Self::Members { index, load_id } => channels.on_members_loaded(ctx, index, load_id, results),
            Self::Subscribers { request, generations } => {
                Channels::on_subscribers_loaded(ctx, slots, request, *generations, results)
            }
            Self::MissedPushes { index, load_id } => channels.on_missed_loaded(ctx, index, load_id, results),
            Self::Read { read_id, .. } => channels.on_read_loaded(ctx, slots, read_id, results),
            Self::Filter(scan) => channels.filters.on_page(ctx, scan, results),
            Self::Heads { load_id } => channels.on_heads_loaded(ctx, load_id, results),
            Self::Prune => channels.on_prune_list_loaded(ctx, results),
            Self::PruneRows { slot, generation } => channels.on_prune_rows_loaded(ctx, (slot, generation), results),
        }
    }
}

/// A write of a channel.
#[derive(Clone, Debug)]
pub enum ChannelPersist {
    /// A write of the Raft group. `token` identifies the write to the group.
    Group { index: u32, activation: u64, token: WriteToken },
}

impl ChannelPersist {
    /// Calls the handler of the completed write.
    pub fn dispatch(self, ctx: &mut Router, channels: &mut Channels, slots: &mut Slots) {
        let Self::Group { index, activation, token } = self;
        channels.on_persisted(ctx, slots, index, activation, token);
    }
}

/// Queued work of the channels.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ChannelRun {
    /// A channel that has work.
    Ready { index: u32 },
    /// A channel that has received the credit that it waited for.
    Credit { index: u32 },
    /// Hints and transient commands that are addressed directly to users, not to a channel.
    PushesWithoutChannel,
}

impl ChannelRun {
    /// Runs the work and returns the number of processed events.
    pub fn dispatch(self, ctx: &mut Router, channels: &mut Channels, slots: &mut Slots) -> usize {
        match self {
            Self::Ready { index } => channels.run(ctx, slots, index),
            Self::Credit { index } => {
                channels.dispatch(ctx, index);
                1
            }
            Self::PushesWithoutChannel => channels.dispatch_without_channel(ctx),
        }
    }
}
