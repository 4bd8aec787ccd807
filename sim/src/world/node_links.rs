//! Links between nodes: a connection per pair with a stream per direction and class, each first in first out. A connection that
//! ends takes along what is under way; both ends hear of it, each at its own time, and then of the next one.

use super::runtime_adapter::RuntimeCommand;
use super::{Event, World};
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use std::collections::VecDeque;
use wukong_check::clock::MS;
use wukong_core::Input;
use wukong_core::ids::{Incarnation, LinkClass, LinkEnd, PeerProcess};
use wukong_core::limits::{LINK_BULK_WINDOW, LINK_STALL_TIMEOUT};

/// A frame on its way.
#[derive(Clone, Debug)]
pub struct Packet {
    pub session: u64,
    pub class: LinkClass,
    pub frame: Bytes,
}

/// The pair `ends[0] < ends[1]`. Side 0 is the first; direction 0 goes from it to the other.
#[derive(Clone, Debug)]
pub struct NodeLink {
    pub endpoints: [usize; 2],
    /// Rises with each connection.
    pub session: u64,
    /// There is a connection; whether each side was told of it.
    pub(crate) up: bool,
    pub(crate) notified_up: [bool; 2],
    /// The process at the other end, as each side was told.
    pub(crate) peer_incarnation: [u64; 2],
    /// Cuts in force, by direction.
    pub(crate) partitions: [u32; 2],
    /// The same of class Mail alone, and what waits behind them.
    pub(crate) shard_msg_blocks: [u32; 2],
    blocked_shard_msgs: [Vec<Packet>; 2],
    pub stalled_until: u64,
    pub(crate) last_arrivals: [[u64; LinkClass::ALL.len()]; 2],
    pub(crate) blocked_packets: [VecDeque<Packet>; 2],
    /// Bytes of snapshots on this connection, by direction.
    bulk_bytes: [usize; 2],
    /// The last connection whose ends agreed to close it.
    reset_session: u64,
}

impl NodeLink {
    #[must_use]
    pub fn new(a: usize, b: usize) -> Self {
        Self {
            endpoints: [a, b],
            session: 0,
            up: false,
            notified_up: [false; 2],
            peer_incarnation: [0; 2],
            partitions: [0; 2],
            shard_msg_blocks: [0; 2],
            blocked_shard_msgs: Default::default(),
            stalled_until: 0,
            last_arrivals: [[0; LinkClass::ALL.len()]; 2],
            blocked_packets: [VecDeque::new(), VecDeque::new()],
            bulk_bytes: [0; 2],
            reset_session: 0,
        }
    }

    pub(crate) const fn is_partitioned(&self) -> bool {
        self.partitions[0] + self.partitions[1] > 0
    }
}

impl<M: SimStateMachine> World<M> {
    /// The wire of two nodes, and which side of it the first is.
    #[must_use]
    pub fn link_between(&self, a: usize, b: usize) -> (usize, usize) {
        let endpoints = [a.min(b), a.max(b)];
        let index = self.node_links.iter().position(|l| l.endpoints == endpoints).expect("two nodes");
        (index, usize::from(a > b))
    }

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

    /// A connection, if there can be one.
    pub(super) fn dial(&mut self, link: usize) {
        let l = &mut self.node_links[link];
        if l.up || l.is_partitioned() || !l.endpoints.iter().all(|n| self.nodes[*n].process.up) {
            return;
        }
        l.up = true;
        l.session += 1;
        (l.notified_up, l.bulk_bytes) = ([false; 2], [0; 2]);
        l.blocked_packets.iter_mut().for_each(VecDeque::clear);
        let session = l.session;
        for side in 0..2 {
            let at = self.now + self.rng.net.around(self.scenario.time.link.0);
            // Nothing arrives before the end knows of the connection.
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
        let (local, remote) = (l.endpoints[side], l.endpoints[1 - side]);
        l.peer_incarnation[side] = self.nodes[remote].process.incarnation;
        let replica = self.node_replica(remote);
        let peer = PeerProcess {
            node: replica.node,
            store: replica.store,
            incarnation: Incarnation(self.incarnation(remote)),
            shards: self.scenario.node.shards,
            wire_version: wukong_core::link::WIRE_VERSION,
            link: session,
        };
        self.deliver_to_all_shards(local, &Input::PeerUp { peer });
    }

    /// An end hears that a connection is over, unless it knows of a newer one.
    pub(super) fn on_link_down(&mut self, link: usize, session: u64, side: usize) {
        let l = &mut self.node_links[link];
        if l.session != session && l.notified_up[side] {
            self.coverage.hit("link up without link down");
            return;
        }
        let (local, remote, peer_incarnation) = (l.endpoints[side], l.endpoints[1 - side], l.peer_incarnation[side]);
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

    /// The connection is over; the ends hear of it within `after` ns.
    pub(super) fn break_link(&mut self, link: usize, delay_max: u64, redial: bool) {
        let l = &mut self.node_links[link];
        if !l.up {
            return;
        }
        l.up = false;
        l.blocked_packets.iter_mut().for_each(VecDeque::clear);
        let (session, notified_up) = (l.session, l.notified_up);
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

    /// A shard finds its link of no use.
    pub(super) fn on_peer_reset(&mut self, n: usize, to: usize, incarnation: Incarnation) {
        let (link, side) = self.link_between(n, to);
        if self.node_links[link].notified_up[side] && self.node_links[link].peer_incarnation[side] == incarnation.0 {
            self.coverage.hit("link reset by shard");
            let since = self.now.saturating_sub(LINK_STALL_TIMEOUT.as_nanos() as u64);
            let had_recent_fault = self.history.faults.iter().any(|(.., end)| *end >= since);
            if self.node_links[link].up && !had_recent_fault && self.history.overloaded_within(since, self.now) == 0 {
                self.report_violation("LINK", format!("n{n} gave up its link to n{to}, and nothing was wrong"));
            }
            let l = &mut self.node_links[link];
            if l.up && !l.is_partitioned() {
                l.reset_session = l.session;
            }
            self.break_link(link, MS, true);
        }
    }

    pub(super) fn send_peer_frame(&mut self, n: usize, to: usize, class: LinkClass, frame: Bytes) {
        let (link, side) = self.link_between(n, to);
        if !self.node_links[link].up || !self.node_links[link].notified_up[side] {
            return;
        }
        let latency = self.scenario.time.link.0 * self.latency_factor;
        let mut at = self.now + self.rng.net.around(latency);
        let l = &mut self.node_links[link];
        at = at.max(l.stalled_until).max(l.last_arrivals[side][class as usize]);
        l.last_arrivals[side][class as usize] = at;
        if class == LinkClass::Bulk {
            l.bulk_bytes[side] += frame.len();
            if l.bulk_bytes[side] > LINK_BULK_WINDOW {
                self.coverage.hit("snapshot exceeded link window");
            }
            self.record_snapshot_transfer();
        }
        let packet = Packet { session: self.node_links[link].session, class, frame };
        self.heap.push(at, Event::LinkFrame { link, side, packet });
    }

    pub(super) fn on_link_frame(&mut self, link: usize, side: usize, packet: Packet) {
        let l = &mut self.node_links[link];
        if !l.up || l.session != packet.session {
            return;
        }
        if l.shard_msg_blocks[side] > 0 && packet.class == LinkClass::ShardMsg {
            return l.blocked_shard_msgs[side].push(packet);
        }
        if l.partitions[side] > 0 || !l.blocked_packets[side].is_empty() {
            return l.blocked_packets[side].push_back(packet);
        }
        self.deliver_peer_frame(link, side, packet.frame);
    }

    fn deliver_peer_frame(&mut self, link: usize, side: usize, frame: Bytes) {
        let l = &self.node_links[link];
        let (from, to) = (l.endpoints[side], l.endpoints[1 - side]);
        let incarnation = Incarnation(l.peer_incarnation[1 - side]);
        let Some(shard) = wukong_proto::peer::frame_shard(&frame) else {
            return self.report_violation("LINK", format!("n{from} sent n{to} a frame without a header"));
        };
        if self.nodes[to].process.up {
            self.deliver_input(to, shard, Input::PeerFrame { node: self.node_replica(from).node, incarnation, frame });
        }
    }

    /// Nothing passes from `a` to `b` any more, or again.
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

    /// No mail passes from `a` to `b` any more, or again. Only the shards can notice that.
    pub(super) fn set_shard_msgs_blocked(&mut self, a: usize, b: usize, on: bool) {
        let (link, side) = self.link_between(a, b);
        let l = &mut self.node_links[link];
        l.shard_msg_blocks[side] =
            if on { l.shard_msg_blocks[side] + 1 } else { l.shard_msg_blocks[side].saturating_sub(1) };
        for packet in std::mem::take(&mut l.blocked_shard_msgs[side]) {
            self.on_link_frame(link, side, packet);
        }
    }

    /// Nothing was heard for long: the ends give the connection up.
    pub(super) fn on_link_timeout(&mut self, link: usize, session: u64) {
        if self.node_links[link].session == session && self.node_links[link].is_partitioned() {
            self.break_link(link, 500 * MS, false);
        }
    }

    /// The process `n` is gone.
    pub(super) fn break_all_links(&mut self, n: usize) {
        for other in (0..self.nodes.len()).filter(|o| *o != n) {
            let link = self.link_between(n, other).0;
            let delay = if self.rng.net.chance(700) { 3 * MS } else { 3_000 * MS };
            self.break_link(link, delay, false);
        }
    }
}
