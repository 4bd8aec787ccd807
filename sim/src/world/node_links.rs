//! Simulates the links between nodes.
//!
//! Each pair of nodes has one link, which has at most one connection at a time. The successive connections of a link
//! are numbered, and such a number is called a *session*. A connection has one FIFO stream for each direction and each
//! [`LinkClass`] (kind of traffic).
//!
//! When a connection ends, all frames in flight are lost. The two ends (also called *sides*) are notified independently
//! of each other, both when a connection is established and when it ends.
//!
//! A partition holds frames back in one direction. If the partition ends before the connection times out, those frames
//! are delivered late.

use super::degraded_links::SizeLimit;
use super::runtime_adapter::RuntimeCommand;
use super::{Event, World};
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use std::collections::VecDeque;
use wukong_check::clock::MS;
use wukong_check::history::fault_windows::stalled_within;
use wukong_core::Input;
use wukong_core::ids::{Incarnation, LinkClass, LinkEnd, PeerProcess};
use wukong_core::link::limits::{LINK_BULK_WINDOW, LINK_STALL_TIMEOUT};

/// A frame in flight between two nodes.
#[derive(Clone, Debug)]
pub struct Packet {
    /// The number of the connection on which the frame was sent. The frame is lost if that connection ends.
    pub session: u64,
    /// The stream that carries the frame.
    pub class: LinkClass,
    /// The encoded frame.
    pub frame: Bytes,
}

/// The link between two nodes.
///
/// Side 0 is the node with the lower index. Direction 0 goes from side 0 to side 1, and direction 1 goes back.
#[derive(Clone, Debug, Default)]
pub struct NodeLink {
    /// Indexes of the two nodes, in ascending order.
    pub endpoints: [usize; 2],
    /// Number of the current or most recent connection. Incremented for each new connection.
    pub session: u64,
    /// `true` while a connection exists.
    pub(crate) up: bool,
    /// For each side, whether it was notified of the current connection.
    pub(crate) notified_up: [bool; 2],
    /// For each side, the incarnation of the other node, as of the last `PeerUp` that this side received.
    pub(crate) peer_incarnation: [u64; 2],
    /// Number of active partitions in each direction.
    pub(crate) partitions: [u32; 2],
    /// Number of active faults in each direction that block only shard messages.
    pub(crate) shard_msg_blocks: [u32; 2],
    /// Shard message frames that are held back by `shard_msg_blocks`, for each direction.
    blocked_shard_msgs: [Vec<Packet>; 2],
    /// The loss of large packets, for each direction.
    pub(super) size_limits: [SizeLimit; 2],
    /// New frames do not arrive before this time, in nanoseconds. Set by a `delay` fault.
    pub stalled_until: u64,
    /// Arrival time of the newest frame for each direction and class. Later frames must not arrive earlier.
    pub(crate) last_arrivals: [[u64; LinkClass::ALL.len()]; 2],
    /// Time at which a frame was last delivered to a node, for each direction, in nanoseconds.
    delivered_at: [u64; 2],
    /// Frames that are held back by a partition, for each direction.
    pub(crate) blocked_packets: [VecDeque<Packet>; 2],
    /// Bytes of the bulk class (snapshots and bulk sync) sent on the current connection, for each direction.
    bulk_bytes: [usize; 2],
    /// The number of the last connection that a shard reset while the link was not partitioned. The ends of that
    /// connection are notified with `LinkEnd::Reset` instead of `LinkEnd::Lost`.
    pub(super) reset_session: u64,
}

impl NodeLink {
    /// Creates a disconnected link between nodes `a` and `b`, where `a < b`.
    #[must_use]
    pub fn new(a: usize, b: usize) -> Self {
        Self { endpoints: [a, b], ..Self::default() }
    }

    pub(crate) const fn is_partitioned(&self) -> bool {
        self.partitions[0] + self.partitions[1] > 0
    }

    /// Returns whether the control stream works, on which the two ends agree on a reset.
    pub(super) fn can_agree_on_reset(&self) -> bool {
        self.up && !self.is_partitioned() && !self.size_limits.iter().any(|limit| limit.is_stalled(LinkClass::Control))
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns the index of the link between nodes `a` and `b`, and the side that `a` is on.
    ///
    /// # Panics
    /// Panics if `a` equals `b`, or if either node does not exist.
    #[must_use]
    pub fn link_between(&self, a: usize, b: usize) -> (usize, usize) {
        let endpoints = [a.min(b), a.max(b)];
        let index = self
            .node_links
            .iter()
            .position(|l| l.endpoints == endpoints)
            .expect("a link exists between any two different nodes");
        (index, usize::from(a > b))
    }

    /// Schedules a connection attempt between node `n` and every other node. Does nothing under the production runtime,
    /// which opens its own connections.
    pub(super) fn dial_all(&mut self, n: usize) {
        if self.runtime.is_some() {
            return;
        }
        for other in (0..self.nodes.len()).filter(|o| *o != n) {
            let link = self.link_between(n, other).0;
            let delay = self.rng.net.below(20 * MS);
            self.schedule(delay, Event::Dial { link });
        }
    }

    /// Establishes a connection, unless one exists, the link is partitioned, a node is down, or the handshake fails.
    pub(super) fn dial(&mut self, link: usize) {
        let l = &self.node_links[link];
        let is_due = !l.up && !l.is_partitioned();
        let endpoints = l.endpoints;
        if !is_due || !endpoints.iter().all(|n| self.is_up(*n)) || !self.run_handshake(endpoints) {
            return;
        }
        let l = &mut self.node_links[link];
        l.up = true;
        l.session += 1;
        l.notified_up = [false; 2];
        l.bulk_bytes = [0; 2];
        let session = l.session;
        for side in 0..2 {
            let at = self.now + self.rng.net.around(self.scenario.time.link.0);
            // No frame may arrive before the receiving end is notified of the connection.
            self.node_links[link].last_arrivals[1 - side] = [at; LinkClass::ALL.len()];
            self.heap.push(at, Event::LinkUp { link, session, side });
        }
    }

    pub(super) fn on_link_up(&mut self, link: usize, session: u64, side: usize) {
        let l = &mut self.node_links[link];
        if l.session != session || !l.up {
            return;
        }
        l.notified_up[side] = true;
        let local = l.endpoints[side];
        let remote = l.endpoints[1 - side];
        l.peer_incarnation[side] = self.nodes[remote].process.incarnation;
        let replica = self.node_replica(remote);
        let peer = PeerProcess {
            node: replica.node,
            store: replica.store,
            incarnation: Incarnation(self.incarnation(remote)),
            shards: self.scenario.node.shards,
            shard_period: self.nodes[remote].shard_map.period,
            wire_version: wukong_core::link::WIRE_VERSION,
            link: session,
        };
        self.deliver_to_all_shards(local, &Input::PeerUp { peer });
    }

    /// Notifies one side that a connection has ended, unless that side already knows of a newer connection.
    pub(super) fn on_link_down(&mut self, link: usize, session: u64, side: usize) {
        let l = &mut self.node_links[link];
        if l.session != session && l.notified_up[side] {
            self.coverage.hit("link up without link down");
            return;
        }
        let local = l.endpoints[side];
        let remote = l.endpoints[1 - side];
        let peer_incarnation = l.peer_incarnation[side];
        let incarnation = Incarnation(peer_incarnation);
        let end = if l.reset_session == session { LinkEnd::Reset } else { LinkEnd::Lost };
        self.deliver_to_all_shards(local, &Input::PeerDown { node: self.node_replica(remote).node, incarnation, end });
    }

    fn deliver_to_all_shards(&mut self, n: usize, input: &Input) {
        if self.nodes[n].process.up {
            for shard in 0..self.scenario.node.shards {
                self.deliver_input(n, shard, input.clone());
            }
        }
    }

    /// Ends the current connection. Each end that knows of the connection is notified within `delay_max` nanoseconds.
    /// If `redial` is set, schedules a new connection attempt.
    pub(super) fn break_link(&mut self, link: usize, delay_max: u64, redial: bool) {
        let l = &mut self.node_links[link];
        if !l.up {
            return;
        }
        l.up = false;
        l.size_limits.iter_mut().for_each(|limit| limit.held.clear());
        l.blocked_shard_msgs.iter_mut().for_each(Vec::clear);
        l.blocked_packets.iter_mut().for_each(VecDeque::clear);
        let session = l.session;
        let notified_up = l.notified_up;
        for (side, was_notified) in notified_up.into_iter().enumerate() {
            if was_notified {
                let delay = self.rng.net.below(delay_max);
                self.schedule(delay, Event::LinkDown { link, session, side });
            }
        }
        if redial {
            let delay = self.rng.net.around(delay_max + 20 * MS);
            self.schedule(delay, Event::Dial { link });
        }
    }

    /// Handles a request from a shard of node `n` to reset its link to node `to`. Ignores the request unless `n` knows
    /// of a connection to this `incarnation` of `to`. Reports a violation if neither overload nor a recent fault of
    /// one of the two nodes explains the reset.
    pub(super) fn on_peer_reset(&mut self, n: usize, to: usize, incarnation: Incarnation) {
        let (link, side) = self.link_between(n, to);
        if self.node_links[link].notified_up[side] && self.node_links[link].peer_incarnation[side] == incarnation.0 {
            self.coverage.hit("link reset by shard");
            let since = self.now.saturating_sub(LINK_STALL_TIMEOUT.as_nanos() as u64);
            let had_recent_fault =
                [n, to].iter().any(|node| self.history.faults_of(*node as u8).any(|(.., end)| end >= since));
            let was_stalled =
                [n, to].iter().any(|node| stalled_within(&self.history, *node as u8, since, self.now) > 0);
            if self.node_links[link].up && !had_recent_fault && !was_stalled {
                let message = format!("n{n} reset its link to n{to} without a recent fault or overload");
                self.report_violation("LINK", message);
            }
            let l = &mut self.node_links[link];
            if l.can_agree_on_reset() {
                l.reset_session = l.session;
            }
            self.break_link(link, MS, true);
        }
    }

    pub(super) fn send_peer_frame(&mut self, n: usize, to: usize, class: LinkClass, frame: Bytes) {
        self.check_sender_store(n, &frame);
        let (link, side) = self.link_between(n, to);
        // A frame is lost if there is no connection, or if the sender does not know of it yet.
        if !self.node_links[link].up || !self.node_links[link].notified_up[side] {
            return;
        }
        let latency = self.scenario.time.link.0 * self.latency_factor();
        let mut at = self.now + self.rng.net.around(latency);
        let l = &mut self.node_links[link];
        at = at.max(l.stalled_until).max(l.last_arrivals[side][class as usize]);
        l.last_arrivals[side][class as usize] = at;
        if class == LinkClass::Bulk {
            l.bulk_bytes[side] += frame.len();
            if l.bulk_bytes[side] > LINK_BULK_WINDOW {
                self.coverage.hit("snapshot exceeded link window");
            }
            self.record_snapshot_chunks(&frame);
        }
        let packet = Packet { session: self.node_links[link].session, class, frame };
        self.heap.push(at, Event::LinkFrame { link, side, packet });
    }

    pub(super) fn on_link_frame(&mut self, link: usize, side: usize, packet: Packet) {
        if !self.node_links[link].up || self.node_links[link].session != packet.session {
            return;
        }
        let Some(packet) = self.pass_size_limit(link, side, packet) else { return };
        self.deliver_unless_blocked(link, side, packet);
    }

    fn deliver_unless_blocked(&mut self, link: usize, side: usize, packet: Packet) {
        let l = &mut self.node_links[link];
        if l.shard_msg_blocks[side] > 0 && packet.class.carries_shard_msgs() {
            return l.blocked_shard_msgs[side].push(packet);
        }
        if l.partitions[side] > 0 || !l.blocked_packets[side].is_empty() {
            return l.blocked_packets[side].push_back(packet);
        }
        self.deliver_peer_frame(link, side, packet.frame);
    }

    fn deliver_peer_frame(&mut self, link: usize, side: usize, frame: Bytes) {
        let l = &mut self.node_links[link];
        l.delivered_at[side] = self.now;
        let from = l.endpoints[side];
        let to = l.endpoints[1 - side];
        let incarnation = Incarnation(l.peer_incarnation[1 - side]);
        let Some(shard) = wukong_proto::peer::frame_shard(&frame) else {
            return self.report_violation("LINK", format!("n{from} sent n{to} a frame without a header"));
        };
        if self.nodes[to].process.up {
            self.deliver_input(to, shard, Input::PeerFrame { node: self.node_replica(from).node, incarnation, frame });
        }
    }

    /// Returns `true` if node `n` cannot have completed a round trip to another node since the time `since`, because
    /// each of its links has delivered nothing in at least one direction. Returns `false` under the production runtime,
    /// which delivers the frames itself.
    pub(super) fn had_no_round_trip(&self, n: usize, since: u64) -> bool {
        let mut links = self.node_links.iter().filter(|link| link.endpoints.contains(&n));
        self.runtime.is_none() && links.all(|link| link.delivered_at.iter().any(|at| *at < since))
    }

    /// Starts (if `on` is `true`) or ends a partition that blocks all frames from node `a` to node `b`.
    pub(super) fn set_partition(&mut self, a: usize, b: usize, on: bool) {
        let (link, side) = self.link_between(a, b);
        let l = &mut self.node_links[link];
        if on {
            l.partitions[side] += 1;
            if self.send_to_runtime(RuntimeCommand::Partition { from: a, to: b, on }) {
                return;
            }
            let l = &self.node_links[link];
            let session = l.session;
            // The ends detect the partition only if it lasts longer than this random timeout.
            let delay = self.rng.net.between(50 * MS, 3_000 * MS);
            return self.schedule(delay, Event::LinkTimeout { link, session });
        }
        l.partitions[side] = l.partitions[side].saturating_sub(1);
        if l.partitions[side] > 0 || self.send_to_runtime(RuntimeCommand::Partition { from: a, to: b, on }) {
            return;
        }
        let l = &self.node_links[link];
        if l.up {
            self.coverage.hit("partition not detected");
            while let Some(packet) = self.node_links[link].blocked_packets[side].pop_front() {
                self.deliver_peer_frame(link, side, packet.frame);
            }
        } else {
            let delay = self.rng.net.below(200 * MS);
            self.schedule(delay, Event::Dial { link });
        }
    }

    /// Starts (if `on` is `true`) or stops blocking shard messages from node `a` to node `b`. The link stays up, so
    /// only the shards can detect this fault.
    pub(super) fn set_shard_msgs_blocked(&mut self, a: usize, b: usize, on: bool) {
        let (link, side) = self.link_between(a, b);
        let l = &mut self.node_links[link];
        l.shard_msg_blocks[side] =
            if on { l.shard_msg_blocks[side] + 1 } else { l.shard_msg_blocks[side].saturating_sub(1) };
        // These frames have passed the size limit. Passing it again would put them behind newer frames that it holds.
        for packet in std::mem::take(&mut l.blocked_shard_msgs[side]) {
            self.deliver_unless_blocked(link, side, packet);
        }
    }

    /// Ends the connection if the link is still partitioned, because the ends have received nothing for too long.
    pub(super) fn on_link_timeout(&mut self, link: usize, session: u64) {
        if self.node_links[link].session == session && self.node_links[link].is_partitioned() {
            self.break_link(link, 500 * MS, false);
        }
    }

    /// Ends all connections of node `n` after its process has ended.
    pub(super) fn break_all_links(&mut self, n: usize) {
        for other in (0..self.nodes.len()).filter(|o| *o != n) {
            let link = self.link_between(n, other).0;
            // In 70% of the cases, the peer notices the end of the process within 3 ms. Otherwise, it takes up to 3 s.
            let delay = if self.rng.net.chance(700) { 3 * MS } else { 3_000 * MS };
            self.break_link(link, delay, false);
        }
    }
}
