//! Notifies channel leaders that a peer has reconnected or restored a snapshot, so that they contact the peer if it is
//! missing entries (cluster-and-raft 4.19). Quiesced channels are left to bulk sync, which copies them without loading
//! them on the peer.
//!
//! The channels are notified in *pages* of `page_sizes.peer_up` channels, with a delay between pages. If all were
//! notified at once, their Raft messages would delay the heartbeats of the slots, which use the same link to the peer.
//! The peer would also have to load more channels than it can load in one heartbeat interval.
//! A page also ends after `PEER_UP_SCAN_MAX` slab indexes, so the scan of a full shard takes about a second.

use crate::channel::limits;
use crate::channel::{ChannelTimer, Channels};
use crate::ctx::TimerState;
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::router::Router;
use crate::slot::Slots;

/// The progress of the peer-up notifications of one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerUpNotifier {
    /// The slab index of the next channel to notify, for each peer that is up again.
    next_index: BTreeMap<Replica, usize>,
    timer: TimerState,
}

impl PeerUpNotifier {
    /// Returns the number of peers for which notifications are still pending.
    pub fn len(&self) -> usize {
        self.next_index.len()
    }
}

impl Channels {
    /// Starts notifying the channels led by this shard that `peer` is up. The first page of channels is notified
    /// immediately, and the rest on a timer.
    pub fn on_peer_up(&mut self, ctx: &mut Router, slots: &mut Slots, peer: Replica) {
        self.replicas.peer_up.next_index.remove(&peer);
        self.notify_peer_up(ctx, slots, peer, 0);
    }

    /// Notifies the next page of channels about each peer that is up again.
    pub(in crate::channel) fn on_peer_up_timer(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.replicas.peer_up.timer.mark_fired();
        for (peer, from) in core::mem::take(&mut self.replicas.peer_up.next_index) {
            self.notify_peer_up(ctx, slots, peer, from);
        }
    }

    /// Notifies one page of channel leaders, starting at slab index `from`. Arms the timer if more remain.
    fn notify_peer_up(&mut self, ctx: &mut Router, slots: &mut Slots, peer: Replica, from: usize) {
        let mut remaining = ctx.config.page_sizes.peer_up;
        for index in from..self.slab.capacity() {
            let group = self.slab.get(index).filter(|channel| channel.replica.leading).and_then(|c| c.replica.group());
            let needs_notification = group.is_some_and(|group| !group.is_quiesced());
            if (needs_notification && remaining == 0) || index - from == limits::PEER_UP_SCAN_MAX {
                self.replicas.peer_up.next_index.insert(peer, index);
                if !self.replicas.peer_up.timer.is_armed() {
                    let at = ctx.now.mono + limits::PEER_UP_PAGE_INTERVAL;
                    ctx.arm(ChannelTimer::PeerUp, &mut self.replicas.peer_up.timer, at);
                }
                return;
            }
            if needs_notification {
                remaining -= 1;
                self.step(ctx, slots, index as u32, Input::PeerUp(peer));
            }
        }
    }
}
