//! Handles cluster events: links going up and down, frames from peers, and changes of slot leadership.
//!
//! A *peer* is the server process on another node, and a *link* is the connection to a peer. A link carries both Raft
//! traffic and shard messages.

use super::Shard;
use crate::channel::dirty;
use crate::channel::limits::PREFETCH_CHANNELS;
use crate::cluster::bulk_sync::SyncEnv;
use crate::cluster::clock_monitor::ClockMonitor;
use crate::ids::Epoch;
use crate::ids::ShardAddr;
use crate::ids::{Incarnation, LinkClass, LinkEnd, NodeId, PeerProcess, SlotId, slot_of};
use crate::link::{Group, Item};
use crate::raft::config::Replica;
use crate::raft::steady::SteadyInput;
use crate::route::Route;
use crate::shard_msg::Notification;
use crate::tables::Outcome;
use alloc::vec::Vec;
use bytes::Bytes;

impl Shard {
    pub(super) fn on_peer_up(&mut self, peer: PeerProcess) {
        if self.ctx.on_peer_up(peer) {
            self.on_link_up(peer);
        }
        self.slots.on_peer_up(&mut self.ctx, peer);
        self.channels.on_peer_up(&mut self.ctx, &mut self.slots, Replica { node: peer.node, store: peer.store });
        self.handle_slot_events();
    }

    pub(super) fn on_peer_down(&mut self, node: NodeId, incarnation: Incarnation, end: LinkEnd) {
        let peer_store = self.ctx.peer(node).filter(|peer| peer.incarnation == incarnation).map(|peer| peer.store);
        if let Some(process) = self.ctx.on_peer_down(node, incarnation) {
            self.health.on_link_down(node, end);
            self.on_link_down(process);
        }
        // Start elections only if the link was lost. After a deliberate reset, the peer is still alive and will
        // reconnect.
        if let Some(store) = peer_store.filter(|_| end == LinkEnd::Lost) {
            self.slots.on_peer_down(&mut self.ctx, Replica { node, store });
        }
        self.handle_slot_events();
    }

    pub(super) fn on_peer_frame(&mut self, node: NodeId, incarnation: Incarnation, frame: &Bytes) {
        if !self.accept_frame_level(node, incarnation, frame) {
            return;
        }
        if wukong_proto::peer::frame_class(frame)
            .and_then(LinkClass::from_u8)
            .is_some_and(LinkClass::carries_shard_msgs)
        {
            return self.on_shard_msg_frame(node, frame);
        }
        let mut items = core::mem::take(&mut self.link_items);
        self.ctx.receive_items(node, incarnation, frame, &mut items);
        let mut rest = items.drain(..);
        while !rest.as_slice().is_empty() {
            self.channels.prefetch_for_items(rest.as_slice());
            rest.by_ref().take(PREFETCH_CHANNELS).for_each(|item| self.on_link_item(item));
        }
        drop(rest);
        self.link_items = items;
        self.handle_slot_events();
    }

    fn on_shard_msg_frame(&mut self, node: NodeId, frame: &Bytes) {
        self.health.on_frame(node);
        let Some((from, msgs)) = self.ctx.receive_remote(node, frame) else { return };
        for msg in msgs {
            self.on_shard_msg(from, msg);
        }
    }

    fn on_link_item(&mut self, item: Item) {
        let Self { ctx, channels, slots, .. } = self;
        match item {
            Item::Append { ref channel, generation, ref append } => {
                let input = SteadyInput::Append(append);
                if !(ctx.admits_all_entries() && channels.on_steady_message(ctx, slots, channel, generation, input)) {
                    self.on_link_item(item.into_general());
                }
            }
            Item::Ack { ref channel, generation, ref ack } => {
                if !channels.on_steady_message(ctx, slots, channel, generation, SteadyInput::Ack(ack)) {
                    self.on_link_item(item.into_general());
                }
            }
            // This follower has no capacity for more entries. Drop the message. The leader will send the entries again.
            Item::Group { ref group, ref envelope }
                if item.class() == LinkClass::Data && !ctx.admit_entries(group, &envelope.message) =>
            {
                ctx.counters.shard.entries_deferred += 1;
                if let Group::Channel { channel, .. } = group {
                    let slot = slot_of(&channel.id, ctx.config.slots);
                    self.bulk_sync.report_missed(&mut SyncEnv { ctx, slots, channels }, slot, channel);
                }
            }
            Item::Group { group: Group::Slot(slot), envelope } => slots.on_peer_message(ctx, slot, envelope),
            Item::Group { group: Group::Channel { channel, generation }, envelope } => {
                channels.on_peer_message(ctx, slots, &channel, generation, envelope);
            }
            Item::BulkSync { slot, from, epoch, msg } => {
                self.bulk_sync.on_message(&mut SyncEnv { ctx, slots, channels }, slot, from, epoch, msg);
            }
            // Pings are unused here: the links track liveness, and load-based placement is not implemented yet.
            Item::Ping(_) => {}
        }
    }

    /// Handles a new link to `peer`. Until [`Self::on_link_down`] is called, the link delivers shard messages to the
    /// peer in order, without gaps or duplicates.
    fn on_link_up(&mut self, peer: PeerProcess) {
        self.ctx.open_shard_link(peer);
        self.exchange_topology(peer);
        self.bulk_sync.on_link_changed(&mut self.ctx, &self.slots, peer.node);
        self.conns.deleted_ids.send_to(&mut self.ctx, peer);
        if let Some(process) = peer.addrs().next().filter(|_| self.clock_monitor.is_some()) {
            ClockMonitor::probe(&mut self.ctx, process);
        }
        self.conns.resync_presence(&mut self.ctx);
        let slots = self.led_slot_epochs((0..self.ctx.config.slots).map(SlotId));
        for to in peer.addrs() {
            self.ctx.notify(to, Notification::LeaderAnnounced { slots: slots.clone() });
        }
        self.health.on_link_up(&mut self.ctx, &self.slots, peer);
        self.wake_transfers();
        for slot in (0..self.ctx.config.slots).map(SlotId).filter(|slot| self.slots.leads(*slot)) {
            dirty::query_voters(&mut self.ctx, &self.slots, slot, |voter| voter.node == peer.node);
        }
        // Slot 0 stores the system accounts, and its leader must send them to the new peer.
        if self.slots.leads(SlotId(0)) {
            self.system_accounts.read(&mut self.ctx);
        }
    }

    /// Handles the loss of the link to `process`. Shard messages in both directions may have been lost, and no more
    /// will arrive. The same process may be linked again later.
    fn on_link_down(&mut self, process: ShardAddr) {
        self.ctx.close_shard_link(process);
        self.on_nodes_changed();
        self.grants.on_link_down(&self.ctx);
        self.slots.on_shard_link_down(process);
        self.bulk_sync.on_link_changed(&mut self.ctx, &self.slots, process.node());
        self.wake_transfers();
        self.channels.on_heads_link_down(&mut self.ctx, &mut self.slots, process);
        self.channels.drop_remote_dirty(process);
        self.ctx.remove_routes_to(process);
        self.pusher.on_link_down(process);
        self.channels.fail_pushes_to(&mut self.ctx, process);
        self.users.on_link_down(&mut self.ctx, process);
        self.conns.resync_presence(&mut self.ctx);
    }

    /// Updates everything that depends on the routing table, after a slot got a new leader or epoch, or its leader
    /// became unreachable.
    pub(super) fn on_routes_changed(&mut self) {
        self.ctx.on_routes_changed();
        self.pusher.on_routes_changed();
        self.conns.subscriptions.on_routes_changed(&mut self.ctx);
        self.channels.reroute_pushes(&mut self.ctx);
        self.conns.resync_presence(&mut self.ctx);
    }

    /// Handles the outcome of a proposal of presence watermarks. These watermarks identify the connections that may
    /// have missed a push or a kick.
    ///
    /// This is the only place where a slot becomes *synced*. A slot is synced when pushes can rely on its
    /// *registry*, the leader's list of the connections of the slot's users. A new leader syncs the slot after it has
    /// collected those connections from all shards (the presence resync). The leader must sync the slot again whenever
    /// it loses the link to a node that holds such connections.
    pub(super) fn on_presence_watermarks(&mut self, slot: SlotId, epoch: Epoch, outcome: Outcome) {
        let Self { ctx, users, feeds, slots, .. } = self;
        let is_first_sync = !users.is_rebuilt(slot);
        if users.on_watermarks_outcome(ctx, slot, epoch, outcome) && is_first_sync && slots.leads(slot) {
            feeds.on_presence_rebuilt(ctx, users, slot);
        }
    }

    /// Notifies all reachable shards that this shard has started or stopped leading `slot`. Updates this shard's own
    /// routing table immediately.
    ///
    /// Until the node's clock is set, the shard announces nothing, so that it gets no messages to stamp or to read.
    pub(super) fn announce_leadership(&mut self, slot: SlotId) {
        if !self.ctx.clock.is_set() {
            return;
        }
        self.wake_transfers();
        let me = self.ctx.me();
        let notification = match self.slots.authority_epoch(slot) {
            Some(epoch) => {
                self.ctx.update_route(slot, Route { epoch, leader: me });
                Notification::LeaderAnnounced { slots: alloc::vec![(slot, epoch)] }
            }
            None => {
                self.ctx.remove_route(slot, me);
                Notification::LeaderResigned { slot }
            }
        };
        for to in self.ctx.all_shards().into_iter().filter(|to| *to != me) {
            self.ctx.notify(to, notification.clone());
        }
    }

    /// Returns the slots among `candidates` whose leadership this shard announces, each with its epoch.
    pub(super) fn led_slot_epochs(&self, candidates: impl Iterator<Item = SlotId>) -> Vec<(SlotId, Epoch)> {
        let candidates = candidates.filter(|_| self.ctx.clock.is_set());
        candidates.filter_map(|slot| Some((slot, self.slots.authority_epoch(slot)?))).collect()
    }
}
