//! Selects the nodes that simulated clients and backends connect to, and tracks the status of the cluster.
//!
//! The status consists of the slot leaders and the links between nodes. Only fault injection and the oracles use it.
//! Clients and backends do not know which node leads a slot.

use super::World;
use super::process::SimShard;
use super::triggers::PhaseSite;
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use wukong_check::history::cluster::ForwardedSend;
use wukong_check::history::payloads::tag;
use wukong_check::history::{ConnIx, Event as HistoryEvent, NodeSet};
use wukong_check::scenario::phase::ProtocolPhase;
use wukong_core::Input;
use wukong_core::ids::{NodeId, ShardAddr, SlotId, slot_of};
use wukong_core::link::shard_msg::{Clocks, decode};
use wukong_core::link::{read_acks, read_block};
use wukong_core::observation::ShardMsgTrace;
use wukong_core::shard_msg::{Notification, SendOutcome, ShardMsg, ShardResponse, Work};
use wukong_proto::peer::{Group, GroupItem, GroupMessage, ItemKind, decode_frame};

/// ID of the node with index 0.
pub(super) const FIRST_NODE_ID: u16 = 7;

/// Returns the index in `World::nodes` of the first host with this node ID. After a replacement, a second host has the
/// same ID, so use `World::host_at` or `World::peer_host` in code that runs with membership changes.
#[must_use]
pub fn node_index(id: NodeId) -> usize {
    usize::from(id.0 - FIRST_NODE_ID)
}

impl<M: SimStateMachine> World<M> {
    /// Returns the node that leads `slot`, or `None` if it has no leader. A deposed leader may not have stepped down
    /// yet, so if several nodes claim leadership, one is picked at random.
    pub(crate) fn pick_slot_leader(&mut self, slot: SlotId) -> Option<usize> {
        if self.nodes.len() == 1 {
            return Some(0);
        }
        let leaders: Vec<usize> = (0..self.nodes.len()).filter(|n| self.nodes[*n].serves(slot)).collect();
        (!leaders.is_empty()).then(|| *self.rng.clients.pick(&leaders))
    }

    /// Records in the history which slots node `n` has started or stopped leading.
    pub(super) fn record_leadership_changes(&mut self, n: usize) {
        if self.nodes.len() == 1 {
            return;
        }
        for slot in (0..self.scenario.node.slots).map(SlotId) {
            let serves = self.nodes[n].serves(slot);
            let served_before = self.nodes[n].served_slots.contains(&slot);
            if serves == served_before {
                continue;
            }
            self.nodes[n].served_slots.retain(|s| *s != slot);
            self.nodes[n].served_slots.extend(serves.then_some(slot));
            self.coverage.hit(if serves { "slot leadership gained" } else { "slot leadership lost" });
            self.history.leader_changes.push((self.now, slot.0, n as u8, serves));
            self.record_event(HistoryEvent::Leadership { slot: slot.0, node: n as u8, on: serves });
            if serves {
                self.check_applied_before_serving(n, slot);
                let mut leaders = self.history.leader_changes_of(slot.0).filter(|(.., gained)| *gained);
                let previous = leaders.nth_back(1).map(|(_, node, _)| usize::from(node)).filter(|node| *node != n);
                drop(leaders);
                self.on_slot_phase(ProtocolPhase::Elected, n, slot, previous);
            }
            self.record_cluster_status();
        }
    }

    /// If `input` is `PeerUp` or `PeerDown`, updates the shard's `linked_peers` and the cluster status. Called just
    /// before the shard handles `input`. A `PeerFrame` is only logged.
    pub(super) fn observe_link_input(&mut self, n: usize, shard: u8, input: &Input) {
        let (node, incarnation, up) = match input {
            Input::PeerUp { peer } => (peer.node, peer.incarnation, true),
            Input::PeerDown { node, incarnation, .. } => (*node, *incarnation, false),
            Input::PeerFrame { node, incarnation, frame } if self.is_event_log_enabled() => {
                return self.log_link_items(self.host_of_process(*node, *incarnation), n, frame);
            }
            _ => return,
        };
        let other = self.host_of_process(node, incarnation);
        let incarnation = incarnation.0;
        self.log_event(format_args!(
            "n{n} shard {shard}: link to n{other} (incarnation {incarnation}) is {}",
            if up { "up" } else { "down" }
        ));
        // Record the loss of a link to a process that is still running.
        if self.nodes[n].process.shards[usize::from(shard)].linked_peers.contains(&(other, incarnation))
            && self.is_alive(other, incarnation)
        {
            self.history.cluster.link_drops.push((self.now, n as u8, other as u8));
        }
        // A new link replaces the previous link to the same node ID, even if the shard received no `PeerDown` for the
        // previous link.
        let same_id: NodeSet = (0..self.nodes.len()).filter(|host| self.node_replica(*host).node == node).collect();
        self.nodes[n].process.shards[usize::from(shard)]
            .linked_peers
            .retain(|peer| if up { !same_id.contains(peer.0) } else { *peer != (other, incarnation) });
        self.record_cluster_status();
        if up {
            self.nodes[n].process.shards[usize::from(shard)].linked_peers.push((other, incarnation));
            let site = PhaseSite { node: n, shard, slot: None, peer: Some(other) };
            self.start_waiting_faults(ProtocolPhase::LinkUp, site);
            self.record_cluster_status();
        }
    }

    /// Logs the Raft and bulk sync messages of a frame that has arrived, except for packed heartbeats and fetches.
    fn log_link_items(&self, from: usize, to: usize, frame: &Bytes) {
        let Ok(frame) = wukong_proto::peer::decode_frame(frame) else { return };
        for item in frame.items.iter().filter_map(|item| item.kind.as_ref()) {
            let log = |part: &dyn std::fmt::Debug| {
                self.log_event(format_args!("link item n{from} > n{to}/{}: {part:?}", frame.shard));
            };
            let mut weight = usize::MAX;
            match item {
                ItemKind::Block(block) => {
                    read_block(block, &mut weight, |record| log(&record)).unwrap_or_else(|error| log(&error))
                }
                ItemKind::Acks(runs) => read_acks(runs).map_while(Result::ok).for_each(|run| log(&run)),
                _ => log(item),
            }
        }
    }

    /// Decodes a batch of shard messages on its way to another node. Records three things in the history: forwarded
    /// SENDs, the responses to forwarded SENDs that were not accepted, and kicks (requests to disconnect a client).
    pub(super) fn record_remote_msgs(&mut self, trace: &ShardMsgTrace, batch: &Bytes) {
        let from = self.host_at(trace.from);
        let to = self.host_at(trace.to);
        for msg in decode(batch, Clocks::default()).unwrap_or_default() {
            self.log_event(format_args!(
                "shard message n{from}/{} > n{to}/{}: {msg:?}",
                trace.from.id(),
                trace.to.id()
            ));
            self.trace_shard_msg(from, trace.to, &msg);
            self.record_forwarding(from, trace.to, &msg);
            self.check_send_leases(trace.to, &msg);
            self.check_head_requests(trace, &msg);
            self.detect_message_phases(trace, &msg);
            if let ShardMsg::Notification(Notification::Kick { conn, .. }) = msg {
                self.history.cluster.kicks.entry(conn.id.0 as ConnIx).or_default().push(self.now);
            }
        }
    }

    /// Records `msg`, which node `from` sends to the shard `target`, if it is a forwarded SEND or the response to one
    /// that was not accepted.
    pub(super) fn record_forwarding(&mut self, from: usize, target: ShardAddr, msg: &ShardMsg) {
        let to = self.host_at(target);
        let mut owner = from;
        if let ShardMsg::Work(Work::ChannelSend(send)) = msg
            && send.forward.is_some()
        {
            owner = self.host_at(send.conn.shard);
            self.check_worker_id(send);
        }
        let at = self.now;
        let slots = self.scenario.node.slots;
        let cluster = &mut self.history.cluster;
        match *msg {
            ShardMsg::Work(Work::ChannelSend(ref send)) => cluster.forwards.extend(send.forward.map(|f| {
                let attempt = (send.conn.shard.0, f.window, f.attempt);
                ForwardedSend {
                    at,
                    id: send.message_id,
                    intent: tag(&send.payload),
                    attempt,
                    slot: send.channel.as_ref().map_or(0, |channel| slot_of(&channel.id, slots).0),
                    position: f.position,
                    owner,
                    from,
                    to,
                }
            })),
            ShardMsg::Response(ShardResponse::Forwarded { window, attempt, position, outcome })
                if !matches!(outcome, SendOutcome::Accepted { .. }) =>
            {
                cluster.not_accepted.insert(((target.0, window, attempt), position), outcome);
            }
            _ => {}
        }
    }

    /// Records the snapshot chunks in a frame of the bulk class that is being sent.
    ///
    /// If a node is down, or if there are only two nodes, a slot may need the snapshot's recipient for its quorum. That
    /// slot is unavailable until the last chunk arrives, so the cluster counts as partitioned at this instant.
    pub(super) fn record_snapshot_chunks(&mut self, frame: &Bytes) {
        for item in decode_frame(frame).map(|frame| frame.items).unwrap_or_default() {
            let Some(ItemKind::Group(GroupItem {
                group: Some(Group::Slot(slot)),
                message: Some(GroupMessage::SnapshotChunk(_)),
                ..
            })) = item.kind
            else {
                continue;
            };
            self.history.cluster.snapshot_chunks.entry(slot as u16).or_default().push(self.now, self.now);
            let needed = self.membership.members | self.slot_config(SlotId(slot as u16)).all_voters();
            if self.nodes.len() == 2 || needed.iter().any(|n| !self.is_up(n)) {
                self.history.cluster.partitioned.set(self.now, true);
                self.record_cluster_status();
            }
        }
    }

    /// Records in the history whether a shard of node `n` has abandoned a leadership transfer in its last turn.
    pub(super) fn record_failed_transfers(&mut self, n: usize, shard: u8) {
        let sim_shard = &mut self.nodes[n].process.shards[usize::from(shard)];
        let failed = sim_shard.machine.counters().shard.slot_transfers_failed;
        if std::mem::replace(&mut sim_shard.transfers_failed, failed) < failed {
            self.history.cluster.failed_transfers.push((self.now, n as u8));
        }
    }

    /// Records the states of all nodes and links, and whether the cluster is partitioned or unstable. Must be called
    /// after every event that may change this status.
    pub(super) fn record_cluster_status(&mut self) {
        let node_count = self.nodes.len();
        if node_count == 1 {
            return;
        }
        for n in 0..node_count {
            let process = &self.nodes[n].process;
            let reached = |s: &SimShard<M>| s.linked_peers.iter().map(|peer| peer.0).collect::<NodeSet>().with(n);
            let in_minority = process.shards.iter().all(|sim_shard| self.is_isolated_with(n, reached(sim_shard)));
            let states = self.history.cluster.nodes.entry(n as u8).or_default();
            states.offline.set(self.now, !process.up || process.stopping);
            states.unready.set(self.now, process.shards.iter().any(|sim_shard| !sim_shard.ready));
            states.recovering.set(self.now, process.shards.iter().any(|sim_shard| sim_shard.recovering));
            // A node that is still starting has no sessions, and does not measure its isolation yet.
            states.minority.set(self.now, process.up && in_minority && process.shards.iter().any(|s| s.was_ready));
            for other in n + 1..node_count {
                let is_linked = self.is_linked(n, other) && self.is_linked(other, n);
                self.history.cluster.unlinked.entry((n as u8, other as u8)).or_default().set(self.now, !is_linked);
            }
        }
        let partitioned = self.is_partitioned();
        let unstable = self.is_unstable();
        let cluster = &mut self.history.cluster;
        if cluster.partitioned.set(self.now, partitioned) | cluster.unstable.set(self.now, unstable) {
            self.log_event(format_args!("cluster status: partitioned={partitioned} unstable={unstable}"));
        }
    }

    /// Returns `true` if all shards of node `a` consider themselves linked to the latest process of node `b`.
    fn is_linked(&self, a: usize, b: usize) -> bool {
        a == b || self.nodes[a].process.shards.iter().all(|s| s.linked_peers.contains(&(b, self.incarnation(b))))
    }

    /// Returns `true` in any of these cases:
    /// - No quorum of some slot is running.
    /// - Two running nodes are not linked.
    fn is_partitioned(&self) -> bool {
        let up: NodeSet = (0..self.nodes.len()).filter(|n| self.is_up(*n)).collect();
        !self.has_all_quorums(up) || !up.iter().all(|a| up.iter().all(|b| self.is_linked(a, b)))
    }

    /// Returns `true` in any of these cases:
    /// - A node is shutting down.
    /// - A shard is not ready, or still considers itself linked to a process that has ended.
    /// - A slot does not have exactly one leader.
    fn is_unstable(&self) -> bool {
        let mut shards = self.nodes.iter().flat_map(|node| &node.process.shards);
        let leaders = |slot| self.nodes.iter().filter(|node| node.served_slots.contains(&SlotId(slot))).count();
        self.nodes.iter().any(|node| node.process.up && node.process.stopping)
            || shards
                .any(|s| !s.ready || s.linked_peers.iter().any(|(n, incarnation)| !self.is_alive(*n, *incarnation)))
            || (0..self.scenario.node.slots).any(|slot| leaders(slot) != 1)
    }

    /// Returns `true` if all members are running. In a cluster, they must also be linked and ready, and every slot must
    /// have exactly one leader.
    pub(super) fn is_cluster_healthy(&self) -> bool {
        let all_running =
            self.membership.members.iter().all(|n| self.is_up(n) && !self.nodes[n].process.is_asked_to_stop());
        all_running && (self.nodes.len() == 1 || !(self.is_partitioned() || self.is_unstable()))
    }

    /// Picks the node to which a device connects: the one that it is pinned to while that node is active, or else a
    /// random one.
    pub(super) fn pick_node_for_device(&mut self, device: u32) -> Option<usize> {
        let pinned = self.devices[device as usize].node.map(|n| n % self.nodes.len());
        pinned.filter(|n| self.is_active_member(*n)).or_else(|| self.pick_inactive_node()).or_else(|| self.pick_node())
    }

    /// Picks a random node that accepts connections, like a client that skips nodes whose port is closed, and nodes
    /// that are not active. Stalled and partitioned nodes look healthy to a client, so they can be picked.
    ///
    /// Returns `None` if no node of a cluster accepts connections. A standalone node is returned even if it is down.
    pub(crate) fn pick_node(&mut self) -> Option<usize> {
        if self.nodes.len() == 1 {
            return Some(0);
        }
        let candidates: Vec<usize> = (0..self.nodes.len())
            .filter(|n| self.is_up(*n) && !self.nodes[*n].process.stopping && self.reports_active(*n))
            .collect();
        (!candidates.is_empty()).then(|| *self.rng.clients.pick(&candidates))
    }

    /// Returns `true` while an `idle` fault pauses clients and backends.
    #[must_use]
    pub(crate) const fn is_workload_paused(&self) -> bool {
        self.idle_faults > 0
    }
}
