//! The links to other nodes: their lifecycle, and the Raft and bulk sync traffic that they carry. `remote.rs`
//! handles the shard messages on these links.

use super::Router;
use super::runs::LinkRuns;
use crate::ids::{ChannelKey, Incarnation, NodeId, PeerProcess, ShardAddr, SlotId};
use crate::instrument::Site;
use crate::link::shard_msg::ShardLinks;
use crate::link::{self, Group, Item, Links};
use crate::observation::Observation;
use crate::output::Output;
use crate::raft::config::Replica;
use crate::raft::message::Envelope;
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
        self.peer(peer.node) == Some(&peer)
    }

    /// Opens the link for shard messages to `peer`, with full credit.
    pub fn open_shard_link(&mut self, peer: PeerProcess) {
        self.shard_links.on_link_up(peer);
        self.runs.extend(peer.addrs().map(LinkRuns::new));
        self.open_credit_windows(peer.addrs());
    }

    /// Closes the link for Raft traffic. Returns the process if a link for shard messages to it must be closed too.
    pub fn on_peer_down(&mut self, node: NodeId, incarnation: Incarnation) -> Option<ShardAddr> {
        self.links.on_link_down(node, incarnation);
        self.linked_process(node).filter(|process| process.incarnation() == incarnation)
    }

    /// Makes `process` unreachable for shard messages. The caller must then call [`Self::remove_routes_to`].
    pub fn close_shard_link(&mut self, process: ShardAddr) {
        self.runs.retain(|runs| !runs.to.is_same_process(process));
        self.close_credit_windows(process);
        self.shared_uids.on_link_down(process);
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
        self.send_raft_item(envelope.to.node, slot, Item::Group { group, envelope });
    }

    /// Like [`Self::send_item`], for a message of a Raft group.
    #[inline]
    pub fn send_raft_item(&mut self, node: NodeId, slot: SlotId, item: Item) {
        if !self.ctx.instruments.inject(Site::RaftMessageDropped, slot) {
            self.links.send(node, slot, item);
        }
    }

    /// Returns the process at `node` if a link to it is open.
    pub fn peer(&self, node: NodeId) -> Option<&PeerProcess> {
        self.links.process(node)
    }

    /// Returns whether a link is open to the store of `member`, and not only to another store of its node.
    pub fn is_linked_to(&self, member: Replica) -> bool {
        self.peer(member.node).is_some_and(|peer| peer.store == member.store)
    }

    /// Returns the shard that hosts `slot` on the node of `voter`. Returns `None` if there is no link to that node, or
    /// if the node's store (data directory) is no longer the one that `voter` names.
    pub fn voter_shard(&self, voter: Replica, slot: SlotId) -> Option<ShardAddr> {
        let peer = self.peer(voter.node).filter(|peer| peer.store == voter.store)?;
        Some(self.linked_process(voter.node)?.with_shard(peer.shard_map().shard_of(slot)))
    }

    /// Emits frames for the messages queued for peers, as far as the flow control of the links allows.
    pub fn flush_links(&mut self) {
        debug_assert!(!self.runs.iter().any(LinkRuns::is_open), "a run misses the frames of its turn");
        let mut out = core::mem::take(&mut self.link_out);
        self.links.set_feature_level(self.ctx.feature_level());
        self.shard_links.set_feature_level(self.ctx.feature_level());
        let records_acked = self.links.counters().records_acked;
        self.links.flush(self.ctx.now.mono, &mut out);
        cover!(self.ctx, "several records acknowledged", self.links.counters().records_acked > records_acked + 1);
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
}
