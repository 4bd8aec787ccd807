//! A machine that talks to its peers and nothing else: it counts what it sends on each stream, and judges what arrives.
//!
//! It stands for the shard as long as links are what is tested: within one link nothing is lost, doubled or out of
//! order; up and down come in pairs; incarnations never go back.

use super::recorder::{ShardLocation, TraceRecorder};
use super::store::lock;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use wukong_check::rng::Rng;
use wukong_core::ids::{ConnId, Incarnation, LinkClass, NodeId, PeerProcess, StoreId};
use wukong_core::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use wukong_core::time::{Instant, Now};
use wukong_core::{Input, Output};

/// ms between two rounds of frames.
const SEND_INTERVAL_MS: (u64, u64) = (2, 60);
const HEADER_BYTES: usize = 4 + 3 * 8;

/// What all counters of a run did together.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkStats {
    pub ups: u64,
    pub downs: u64,
    pub frames_sent: u64,
    pub frames_arrived: u64,
    /// Frames that the sender meant for an earlier process here.
    pub stale_frames: u64,
}

impl LinkStats {
    pub fn merge(&mut self, other: &Self) {
        self.ups += other.ups;
        self.downs += other.downs;
        self.frames_sent += other.frames_sent;
        self.frames_arrived += other.frames_arrived;
        self.stale_frames += other.stale_frames;
    }
}

struct Link {
    process: PeerProcess,
    /// Next number by class and sending shard.
    expected: BTreeMap<(LinkClass, u8), u64>,
}

pub struct LinkTester {
    location: ShardLocation,
    recorder: Arc<TraceRecorder>,
    link_stats: Arc<Mutex<LinkStats>>,
    rng: Rng,
    links: BTreeMap<NodeId, Link>,
    newest_incarnations: BTreeMap<StoreId, Incarnation>,
    /// Numbers given so far, by node, class and receiving shard.
    next_seqs: BTreeMap<(NodeId, LinkClass, u8), u64>,
    next_send_at: Instant,
    outputs: VecDeque<Output>,
    /// The planted bug.
    swap_frames: bool,
}

impl LinkTester {
    #[must_use]
    pub fn new(
        location: ShardLocation,
        recorder: Arc<TraceRecorder>,
        link_stats: Arc<Mutex<LinkStats>>,
        rng: Rng,
        swap_frames: bool,
    ) -> Self {
        Self {
            location,
            recorder,
            link_stats,
            rng,
            links: BTreeMap::new(),
            newest_incarnations: BTreeMap::new(),
            next_seqs: BTreeMap::new(),
            next_send_at: Instant(0),
            outputs: VecDeque::new(),
            swap_frames,
        }
    }

    fn report_violation(&self, message: impl std::fmt::Display) {
        let ShardLocation { node, incarnation, shard } = self.location;
        self.recorder.report_violation(format!("LINK n{node}.{incarnation}/{shard}: {message}"));
    }

    fn on_peer_up(&mut self, process: PeerProcess) {
        lock(&self.link_stats).ups += 1;
        let newest = self.newest_incarnations.entry(process.store).or_default();
        if process.incarnation < *newest {
            let newest = *newest;
            self.report_violation(format_args!(
                "start {} of node {} after {newest}",
                process.incarnation, process.node
            ));
        } else {
            *newest = process.incarnation;
        }
        let link = Link { process, expected: BTreeMap::new() };
        if self.links.insert(process.node, link).is_some() {
            self.report_violation(format_args!("node {} is up twice", process.node));
        }
    }

    fn on_peer_down(&mut self, node: NodeId, incarnation: Incarnation) {
        lock(&self.link_stats).downs += 1;
        match self.links.remove(&node) {
            Some(link) if link.process.incarnation == incarnation => {}
            Some(link) => self.report_violation(format_args!("down {node}.{incarnation}, up was {:?}", link.process)),
            None => self.report_violation(format_args!("down {node}.{incarnation} without up")),
        }
    }

    fn on_frame(&mut self, node: NodeId, incarnation: Incarnation, mut frame: Bytes) {
        lock(&self.link_stats).frames_arrived += 1;
        let local = self.location;
        let Some(link) = self.links.get_mut(&node).filter(|l| l.process.incarnation == incarnation) else {
            return self.report_violation(format_args!("a frame of {node}.{incarnation} without a link"));
        };
        let (class, to, from) = (LinkClass::from_u8(frame[1]), frame[2], frame[3]);
        frame.advance(4);
        let (sender_incarnation, receiver_incarnation, seq) = (frame.get_u64(), frame.get_u64(), frame.get_u64());
        let Some(class) = class.filter(|_| to == local.shard.0) else {
            return self.report_violation(format_args!("a frame for shard {to}"));
        };
        let expected = link.expected.insert((class, from), seq + 1);
        if sender_incarnation != incarnation.0 {
            return self.report_violation(format_args!(
                "a frame of start {sender_incarnation} of node {node} on the link of {incarnation}"
            ));
        }
        if receiver_incarnation > local.incarnation {
            return self.report_violation(format_args!("a frame for start {receiver_incarnation}"));
        }
        lock(&self.link_stats).stale_frames += u64::from(receiver_incarnation < local.incarnation);
        if let Some(expected) = expected.filter(|e| *e != seq) {
            self.report_violation(format_args!("{class:?} {seq} of {node}/{from} instead of {expected}"));
        }
    }

    /// Some frames for each shard of each linked node.
    fn send_frames(&mut self, now: Now) {
        let targets: Vec<PeerProcess> = self.links.values().map(|l| l.process).collect();
        for peer in targets {
            for class in LinkClass::ALL {
                for shard in 0..peer.shards {
                    let count = if self.rng.chance(300) { self.rng.between(1, 6) } else { 0 };
                    for _ in 0..count {
                        self.send_frame(&peer, class, shard);
                    }
                    let last = self.outputs.len();
                    if self.swap_frames && count > 1 {
                        self.outputs.swap(last - 2, last - 1);
                    }
                }
            }
        }
        self.next_send_at = now.mono + Duration::from_millis(self.rng.between(SEND_INTERVAL_MS.0, SEND_INTERVAL_MS.1));
    }

    fn send_frame(&mut self, peer: &PeerProcess, class: LinkClass, shard: u8) {
        let seq = self.next_seqs.entry((peer.node, class, shard)).or_default();
        let padding = match class {
            LinkClass::Control => self.rng.below(40),
            LinkClass::Data | LinkClass::ShardMsg => self.rng.below(4_000),
            LinkClass::Bulk => self.rng.below(40_000),
        };
        let mut frame = BytesMut::with_capacity(HEADER_BYTES + padding as usize);
        frame.put_slice(&[1, class as u8, shard, self.location.shard.0]);
        frame.put_u64(self.location.incarnation);
        frame.put_u64(peer.incarnation.0);
        frame.put_u64(*seq);
        frame.put_bytes(0, padding as usize);
        *seq += 1;
        lock(&self.link_stats).frames_sent += 1;
        self.outputs.push_back(Output::PeerFrame { to: peer.node, class, frame: frame.freeze() });
    }
}

impl StateMachine for LinkTester {
    fn handle(&mut self, now: Now, input: Input) {
        match input {
            Input::PeerUp { peer } => self.on_peer_up(peer),
            Input::PeerDown { node, incarnation, .. } => self.on_peer_down(node, incarnation),
            Input::PeerFrame { node, incarnation, frame } => self.on_frame(node, incarnation, frame),
            Input::Deadline if now.mono >= self.next_send_at => self.send_frames(now),
            _ => {}
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        self.outputs.pop_front()
    }

    fn poll_timeout(&self) -> Option<Instant> {
        Some(self.next_send_at)
    }

    fn wants_input(&self) -> bool {
        true
    }

    fn read_capacity(&self, _: ConnId) -> usize {
        usize::MAX
    }

    fn state(&self) -> LifecycleState {
        LifecycleState { ready: true, stopped: false, cluster_mismatch: false }
    }

    fn metrics(&self) -> MetricsSnapshot {
        MetricsSnapshot::default()
    }
}
