//! Holds back each new link until the stores at both of its ends have passed the store check (`cluster/store_check/`),
//! and the topology admits both.
//!
//! The rest of the shard sees a link only while it is *open*. A store that is an older copy or is retired therefore
//! takes part in no protocol between nodes, and none of these protocols needs a rule for it.

use super::{Shard, limits};
use crate::ids::{Incarnation, LinkEnd, NodeId, PeerProcess};
use crate::map::BTreeMap;
use crate::output::Output;
use crate::shard_msg::store_check::{CheckEvent, CheckFrame, LinkIdentity};
use alloc::vec::Vec;
use bytes::Bytes;

/// A link that the runtime has connected.
#[derive(Clone, Debug)]
struct GatedLink {
    peer: PeerProcess,
    is_open: bool,
    /// The frames that arrived before the link opened, because the peer opened its end first.
    held: Vec<Bytes>,
    /// The total size of `held` in bytes.
    held_bytes: usize,
}

/// The connected links of a shard.
#[derive(Clone, Debug, Default)]
pub(super) struct LinkGate {
    links: BTreeMap<NodeId, GatedLink>,
    /// The links that have passed the check and are not open yet. The result from shard 0 can arrive before this
    /// shard's `Input::PeerUp`.
    passed: BTreeMap<NodeId, LinkIdentity>,
}

impl Shard {
    /// Handles `Input::PeerUp`. The new link replaces any link to the same node, except one to a newer process.
    pub(super) fn on_link_connected(&mut self, peer: PeerProcess) {
        if let Some(previous) = self.link_gate.links.get(&peer.node).map(|link| link.peer) {
            if previous.store == peer.store && previous.incarnation > peer.incarnation {
                return;
            }
            let is_same_process = (previous.store, previous.incarnation) == (peer.store, peer.incarnation);
            self.close_link(peer.node, if is_same_process { LinkEnd::Reset } else { LinkEnd::Lost });
        }
        self.link_gate.links.insert(peer.node, GatedLink { peer, is_open: false, held: Vec::new(), held_bytes: 0 });
        self.store_check.on_link_up(&mut self.ctx, peer);
        self.open_link_if_passed(peer.node);
    }

    /// Handles `Input::PeerDown`.
    pub(super) fn on_link_disconnected(&mut self, node: NodeId, incarnation: Incarnation, end: LinkEnd) {
        if self.link_gate.links.get(&node).is_some_and(|link| link.peer.incarnation == incarnation) {
            self.close_link(node, end);
            self.link_gate.links.remove(&node);
            self.store_check.on_link_down(&mut self.ctx, node);
        }
    }

    /// Handles `Input::PeerFrame`.
    pub(super) fn on_link_frame(&mut self, node: NodeId, incarnation: Incarnation, frame: Bytes) {
        let link = self.link_gate.links.get_mut(&node).filter(|link| link.peer.incarnation == incarnation);
        match link {
            Some(_) if CheckFrame::matches(&frame) => {
                if let Some(topology) = self.store_check.on_frame(&mut self.ctx, node, &frame) {
                    self.learn_topology(topology);
                }
            }
            None if CheckFrame::matches(&frame) => {}
            Some(link) if !link.is_open => {
                link.held_bytes += frame.len();
                link.held.push(frame);
                if link.held_bytes > limits::LINK_HELD_BYTES_MAX {
                    link.held = Vec::new();
                    link.held_bytes = 0;
                    self.ctx.push_output(Output::PeerReset { to: node, incarnation });
                }
            }
            // The links count and drop a frame that belongs to no open link.
            _ => self.on_peer_frame(node, incarnation, &frame),
        }
    }

    /// Handles a message of the store check from a shard of this node.
    pub(super) fn on_check_event(&mut self, event: CheckEvent) {
        match event {
            CheckEvent::Written => self.store_check.on_written(),
            CheckEvent::Verified(is_verified) => self.slots.set_store_verified(&mut self.ctx, is_verified),
            CheckEvent::PluginVersion(version) => self.update_settings(|ctx| ctx.hooks.linked_plugin_version = version),
            CheckEvent::SettingsVerified => self.update_settings(|ctx| ctx.hooks.are_settings_verified = true),
            CheckEvent::Passed(peer) => {
                self.link_gate.passed.insert(peer.node, peer);
                self.open_link_if_passed(peer.node);
            }
            CheckEvent::Failed(node) => {
                self.link_gate.passed.remove(&node);
                self.close_link(node, LinkEnd::Lost);
            }
        }
    }

    /// Closes the links that the topology no longer admits, and opens those that have waited for their admission.
    pub(super) fn update_links(&mut self) {
        for peer in self.link_gate.links.values().map(|link| link.peer).collect::<Vec<_>>() {
            if self.ctx.members.admits_link(&peer) {
                self.open_link_if_passed(peer.node);
            } else {
                self.close_link(peer.node, LinkEnd::Lost);
            }
        }
    }

    fn open_link_if_passed(&mut self, node: NodeId) {
        let LinkGate { links, passed } = &mut self.link_gate;
        let members = &self.ctx.members;
        let may_open = |peer: &PeerProcess| passed.get(&node) == Some(&(*peer).into()) && members.admits_link(peer);
        let Some(link) = links.get_mut(&node).filter(|link| !link.is_open && may_open(&link.peer)) else { return };
        passed.remove(&node);
        link.is_open = true;
        link.held_bytes = 0;
        let peer = link.peer;
        let held = core::mem::take(&mut link.held);
        self.on_peer_up(peer);
        for frame in held {
            self.on_peer_frame(node, peer.incarnation, &frame);
        }
    }

    /// Closes the link to `node` if it is open.
    pub(super) fn close_link(&mut self, node: NodeId, end: LinkEnd) {
        if let Some(link) = self.link_gate.links.get_mut(&node).filter(|link| link.is_open) {
            link.is_open = false;
            let incarnation = link.peer.incarnation;
            self.on_peer_down(node, incarnation, end);
        }
    }
}
