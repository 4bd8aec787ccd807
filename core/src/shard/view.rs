//! What others may see of a shard: nothing here changes it.

use super::Shard;
use crate::conn::figures::ConnFigures;
use crate::counters::Counters;
use crate::ids::{ChannelKey, ConnId, ConnRef, SlotId};
use crate::link::LinkCounters;
use crate::link::mail::MailCounters;
use crate::meters::{FrameBytes, Meters};
use crate::slot::SlotReport;
use crate::slot::cluster::ClusterReport;
use crate::trail::Trail;

/// A cheap read-only look at a shard.
#[derive(Clone, Copy)]
pub struct ShardView<'a> {
    pub(super) shard: &'a Shard,
}

impl<'a> ShardView<'a> {
    /// All slots lead and calls are served. It ceases to hold while the node is cut off from a majority.
    #[must_use]
    pub fn ready(&self) -> bool {
        self.shard.ready && !self.shard.conns.is_cut_off()
    }

    /// A graceful stop has finished: no SEND and no call is owed its answer, all connections are closed or have had their time for it,
    /// nothing waits for the disk, and what was handed on is written down, unless the grace was too short for that.
    #[must_use]
    pub fn stopped(&self) -> bool {
        let s = self.shard;
        let late = s.stopping.is_some_and(|end| s.ctx.now.mono >= end);
        (late || (s.sealed() && s.calls.is_empty() && s.ctx.asks.calls() == 0 && s.feeds.has_stopped()))
            && s.stopping.is_some()
            && (s.conns.is_empty() || s.stopping.is_some_and(|end| s.ctx.now.mono >= end + crate::limits::STOP_CLOSE))
            && s.has_written()
            && s.ctx.outputs_waiting() == 0
    }

    /// What was handed on is written down, and on disk: the next process has nothing to hand on again. A write that failed has left
    /// nothing to wait for, and nothing on disk.
    #[must_use]
    pub fn sealed(&self) -> bool {
        self.shard.sealed() && self.shard.ctx.store_idle() && !self.shard.ctx.halted
    }

    /// A write failed: the shard makes no further promise and the process must end.
    #[must_use]
    pub fn halted(&self) -> bool {
        self.shard.ctx.halted
    }

    /// The node differs from the stored state of its cluster, and the process must end. [`Self::cluster`] says why.
    #[must_use]
    pub fn unfit(&self) -> bool {
        self.shard.cluster.as_ref().is_some_and(|cluster| cluster.unfit().is_some())
    }

    /// The cluster's slot, if it is at this shard.
    #[must_use]
    pub fn cluster(&self) -> Option<ClusterReport> {
        Some(self.shard.cluster.as_ref()?.report(&self.shard.ctx, &self.shard.slots))
    }

    /// Latencies and refusals.
    #[must_use]
    pub const fn meters(&self) -> &'a Meters {
        &self.shard.ctx.meters
    }

    /// Bytes by kind of frame.
    #[must_use]
    pub const fn frame_bytes(&self) -> &'a FrameBytes {
        &self.shard.ctx.frame_bytes
    }

    /// What it did lately.
    #[must_use]
    pub const fn trail(&self) -> &'a Trail {
        &self.shard.ctx.trail
    }

    /// The slots that this shard leads.
    pub fn slots_led(&self) -> impl Iterator<Item = SlotReport> {
        let s = self.shard;
        (0..s.ctx.config.slots).map(SlotId).filter_map(|slot| s.slots.report(&s.ctx, slot, s.transfers.target(slot)))
    }

    /// Open sockets.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.shard.conns.len()
    }

    /// Of these, how many read too slowly: too much waits to be written to them.
    #[must_use]
    pub fn lagging(&self) -> usize {
        self.shard.conns.lagging()
    }

    /// Connections that have missed something and will still get it. Looks at all of them: not for every turn.
    #[must_use]
    pub fn catching_up(&self) -> usize {
        self.shard.conns.catching_up()
    }

    /// Bytes that wait to be written to them.
    #[must_use]
    pub fn backlog(&self) -> usize {
        self.shard.conns.backlog()
    }

    /// One of them, if it is authenticated.
    #[must_use]
    pub fn connection(&self, id: ConnId) -> Option<ConnFigures> {
        self.shard.conns.figures(id)
    }

    /// Users with at least one authenticated connection, by user authority.
    #[must_use]
    pub fn users_online(&self) -> usize {
        self.shard.users.online()
    }

    /// The connections that the registries of this shard name.
    pub fn registered(&self) -> impl Iterator<Item = ConnRef> {
        let users = &self.shard.users;
        users.uids().flat_map(|uid| users.entries(uid)).map(|entry| entry.conn)
    }

    /// Channels in memory.
    #[must_use]
    pub fn channels(&self) -> usize {
        self.shard.channels.len()
    }

    /// Bytes of messages that are being written and are in memory only: they go when nobody adds to them for long.
    #[must_use]
    pub fn stream_bytes(&self) -> usize {
        self.shard.channels.stream_bytes()
    }

    /// (committed seq, distributed seq) of a channel that is in memory and serves.
    #[must_use]
    pub fn channel(&self, key: &ChannelKey) -> Option<(u64, u64)> {
        self.shard.channels.look(key)
    }

    /// The generation of a channel that is in memory.
    #[must_use]
    pub fn channel_generation(&self, key: &ChannelKey) -> Option<u64> {
        self.shard.channels.generation(key)
    }

    /// Who leads each slot, as far as this shard was told.
    #[must_use]
    pub fn routes(&self) -> &'a crate::route::Routes {
        &self.shard.ctx.routes
    }

    /// Whether this replica leads a channel.
    #[must_use]
    pub fn channel_led(&self, key: &ChannelKey) -> bool {
        self.shard.channels.leads(key)
    }

    /// Whether a slot of this shard is led by it and serves; None: it belongs to another shard.
    #[must_use]
    pub fn slot_served(&self, slot: SlotId) -> Option<bool> {
        self.shard.slots.hosts(slot).then(|| self.shard.slots.leads(slot))
    }

    #[must_use]
    pub fn mail_counters(&self) -> &'a MailCounters {
        self.shard.ctx.mail_links.counters()
    }

    #[must_use]
    pub fn link_counters(&self) -> &'a LinkCounters {
        self.shard.ctx.links.counters()
    }

    #[must_use]
    pub fn counters(&self) -> &'a Counters {
        &self.shard.ctx.counters
    }
}
