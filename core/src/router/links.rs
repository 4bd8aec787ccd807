//! The links to other nodes: their lifecycle, and the Raft and anti-entropy traffic that they carry. `remote.rs`
//! handles the shard messages on these links.

use super::Router;
use super::limits;
use crate::ids::{ChannelKey, Incarnation, LinkEnd, NodeId, PeerProcess, ShardAddr, SlotId, slot_of};
use crate::link::shard_msg::ShardLinks;
use crate::link::{self, Group, Item, Links};
use crate::observation::Observation;
use crate::output::Output;
use crate::raft::config::Replica;
use crate::raft::group::Report;
use crate::raft::message::Envelope;
use crate::store::rows::Assignment;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

impl Router {
    /// Returns the links for Raft traffic.
    pub const fn links(&self) -> &Links {
        &self.links
    }

    /// Returns the links for shard messages.
    pub const fn shard_links(&self) -> &ShardLinks {
        &self.shard_links
    }

    /// Opens the link for Raft traffic to `peer`. Returns `false` if the link was refused.
    pub fn on_peer_up(&mut self, peer: PeerProcess) -> bool {
        self.links.on_link_up(peer);
        self.reconnecting_peers.remove(&peer.node);
        self.peer(peer.node) == Some(&peer)
    }

    /// Opens the link for shard messages to `peer`, with full credit.
    pub fn open_shard_link(&mut self, peer: PeerProcess) {
        self.shard_links.on_link_up(peer);
        self.open_credit_windows(peer.addrs());
    }

    /// Closes the link for Raft traffic. Returns the process if a link for shard messages to it must be closed too.
    pub fn on_peer_down(&mut self, node: NodeId, incarnation: Incarnation, end: LinkEnd) -> Option<ShardAddr> {
        if end == LinkEnd::Reset {
            self.expect_reconnect(node, incarnation);
        }
        self.links.on_link_down(node, incarnation);
        self.linked_process(node).filter(|process| process.incarnation() == incarnation)
    }

    /// Makes `process` unreachable for shard messages. The caller must then call [`Self::remove_routes_to`].
    pub fn close_shard_link(&mut self, process: ShardAddr) {
        self.close_credit_windows(process);
        self.drop_lease(process);
    }

    /// Removes the routes to the unreachable `process`, and treats the SENDs and requests in flight to it as lost.
    pub fn remove_routes_to(&mut self, process: ShardAddr) {
        self.routes.clear_leaders_if(|_, leader| leader.is_same_process(process));
        self.on_forwards_link_down(process);
        self.on_requests_link_down(process);
    }

    /// Decodes a frame of Raft traffic from `node`, and appends its items to `items`.
    pub fn receive_items(&mut self, node: NodeId, incarnation: Incarnation, frame: &Bytes, items: &mut Vec<Item>) {
        if let Err(error) = self.links.receive(node, incarnation, frame, items) {
            self.ctx.observe(Observation::PeerFrameInvalid { node, error });
        }
    }

    /// Returns whether a full link has regained capacity since the last call.
    pub fn take_drained(&mut self) -> bool {
        self.links.take_drained()
    }

    /// Sends `item`, which may be lost, to the shard of `node` that hosts `slot`.
    pub fn send_item(&mut self, node: NodeId, slot: SlotId, item: Item) {
        self.links.send(node, slot, item);
    }

    /// Sends a Raft message, which may be lost. If `channel` is `Some((key, generation))`, the message belongs to that
    /// channel's Raft group. Otherwise it belongs to the group of `slot`.
    pub fn send_raft(&mut self, slot: SlotId, channel: Option<(&ChannelKey, u64)>, envelope: Envelope) {
        let group = channel
            .map_or(Group::Slot(slot), |(channel, generation)| Group::Channel { channel: channel.clone(), generation });
        self.links.send(envelope.to.node, slot, Item::Group { group, envelope });
    }

    /// Sends a channel's committed assignment (its leader and replicas) from the slot leader to the replica `to`.
    pub fn send_assign(&mut self, to: Replica, channel: &ChannelKey, assignment: Arc<Assignment>) {
        let slot = slot_of(&channel.id, self.ctx.config.slots);
        self.links.send(to.node, slot, Item::Assign { channel: channel.clone(), assignment });
    }

    /// Asks the channel's `leader` to hand its leadership over to `target`.
    pub fn send_handover(&mut self, leader: Replica, channel: &ChannelKey, generation: u64, target: Replica) {
        let slot = slot_of(&channel.id, self.ctx.config.slots);
        self.links.send(leader.node, slot, Item::Handover { channel: channel.clone(), generation, target });
    }

    /// Sends a report from a channel's leader to the slot leader `to`.
    pub fn send_report(&mut self, to: Replica, channel: &ChannelKey, generation: u64, report: Report) {
        let slot = slot_of(&channel.id, self.ctx.config.slots);
        let from = self.ctx.replica();
        self.links.send(to.node, slot, Item::Report { channel: channel.clone(), generation, from, report });
    }

    /// Returns the process at `node` if a link to it is open.
    pub fn peer(&self, node: NodeId) -> Option<&PeerProcess> {
        self.links.process(node)
    }

    /// Returns whether the process identified by `replica` and `incarnation` counts as running: it is this process, it
    /// is linked, or it is reconnecting after a link reset.
    pub fn is_running(&self, replica: Replica, incarnation: Incarnation) -> bool {
        if replica == self.ctx.replica() {
            return incarnation == self.ctx.incarnation;
        }
        self.live_peer(replica.node).is_some_and(|p| p.store == replica.store && p.incarnation == incarnation)
    }

    /// Emits frames for the messages queued for peers, as far as the flow control of the links allows.
    pub fn flush_links(&mut self) {
        let mut out = core::mem::take(&mut self.link_out);
        self.links.flush(self.ctx.now.mono, &mut out);
        self.shard_links.flush(self.ctx.now.mono, &mut out);
        for output in out.drain(..) {
            self.ctx.push_output(match output {
                link::Output::Frame { to, class, frame } => Output::PeerFrame { to, class, frame },
                link::Output::Reset { node, incarnation } => Output::PeerReset { to: node, incarnation },
            });
        }
        self.link_out = out;
        self.reset_failed_links();
    }

    /// Records that the link to `node` was reset on purpose and is expected to reopen. For the next `LINK_RESET_GRACE`,
    /// [`Self::is_running`] still returns `true` for the peer process.
    fn expect_reconnect(&mut self, node: NodeId, incarnation: Incarnation) {
        if let Some(process) = self.peer(node).filter(|process| process.incarnation == incarnation) {
            self.reconnecting_peers.insert(node, (*process, self.ctx.now.mono + limits::LINK_RESET_GRACE));
        }
    }

    /// Returns the process at `node` if it is linked or its link was reset within the grace period.
    fn live_peer(&self, node: NodeId) -> Option<&PeerProcess> {
        let reconnecting = || self.reconnecting_peers.get(&node).filter(|(_, deadline)| self.ctx.now.mono < *deadline);
        self.peer(node).or_else(|| reconnecting().map(|(process, _)| process))
    }
}
