//! A state machine that replaces the shard in order to test the links between nodes.
//!
//! The tester sends numbered frames of every `LinkClass` to every shard of every connected node. It checks these
//! properties:
//!
//! - While a link stays up, no frame is lost, duplicated or reordered.
//! - `PeerUp` and `PeerDown` alternate for each peer.
//! - The incarnation of a peer never decreases.

use super::cluster::Cluster;
use super::recorder::{ShardLocation, TraceRecorder};
use super::store::lock;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::time::sleep;
use wukong_check::rng::Rng;
use wukong_core::ids::{ConnId, Incarnation, LinkClass, NodeId, PeerProcess, StoreId};
use wukong_core::state_machine::{LifecycleState, MetricsSnapshot, StateMachine};
use wukong_core::time::{Instant, Now};
use wukong_core::{Input, Output};

/// Minimum and maximum time between two rounds of frames, in milliseconds.
const SEND_INTERVAL_MS: (u64, u64) = (2, 60);
/// Size of a test frame without its padding: a 4-byte routing header, the incarnations of the sending and the receiving
/// process, and a sequence number.
const HEADER_BYTES: usize = 4 + 3 * 8;
/// Time limit for all links between nodes to come up. It covers the idle timeout that detects a broken link, the
/// maximum reconnect backoff, and a margin for network retransmissions.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// After all links are up, the check watches them for this long to see that they are stable.
const LINK_OBSERVE_TIME: Duration = Duration::from_secs(5);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Counters summed over all link testers of a run.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkStats {
    /// Number of `PeerUp` inputs.
    pub ups: u64,
    /// Number of `PeerDown` inputs.
    pub downs: u64,
    /// Number of frames sent.
    pub frames_sent: u64,
    /// Number of frames received.
    pub frames_arrived: u64,
    /// Number of received frames that were addressed to an earlier incarnation of the receiving node.
    pub stale_frames: u64,
}

impl LinkStats {
    /// Adds the counters of `other` to `self`.
    pub fn merge(&mut self, other: &Self) {
        self.ups += other.ups;
        self.downs += other.downs;
        self.frames_sent += other.frames_sent;
        self.frames_arrived += other.frames_arrived;
        self.stale_frames += other.stale_frames;
    }
}

/// Receive state of a link that is up.
struct Link {
    process: PeerProcess,
    /// Next expected sequence number, by link class and sending shard. The first frame may have any number, because
    /// frames can be lost when the previous link goes down.
    expected: BTreeMap<(LinkClass, u8), u64>,
}

/// Sends numbered frames to all connected peers and checks the frames and link events that it receives.
pub struct LinkTester {
    location: ShardLocation,
    recorder: Arc<TraceRecorder>,
    link_stats: Arc<Mutex<LinkStats>>,
    rng: Rng,
    links: BTreeMap<NodeId, Link>,
    /// The highest incarnation seen so far for each peer, by the peer's store ID.
    newest_incarnations: BTreeMap<StoreId, Incarnation>,
    /// Next sequence number to send, by node, link class and receiving shard.
    next_seqs: BTreeMap<(NodeId, LinkClass, u8), u64>,
    next_send_at: Instant,
    outputs: VecDeque<Output>,
    /// Enables the mutant `RuntimeMutant::OutOfOrder`.
    swap_frames: bool,
}

impl LinkTester {
    /// Creates a tester for the shard at `location`. If `swap_frames` is `true`, the tester reorders its frames on
    /// purpose, to verify that the checks detect this.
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
                "incarnation {} of node {} came up after the newer incarnation {newest}",
                process.incarnation, process.node
            ));
        } else {
            *newest = process.incarnation;
        }
        let link = Link { process, expected: BTreeMap::new() };
        if self.links.insert(process.node, link).is_some() {
            self.report_violation(format_args!("second PeerUp for node {} without a PeerDown", process.node));
        }
    }

    fn on_peer_down(&mut self, node: NodeId, incarnation: Incarnation) {
        lock(&self.link_stats).downs += 1;
        match self.links.remove(&node) {
            Some(link) if link.process.incarnation == incarnation => {}
            Some(link) => self.report_violation(format_args!(
                "PeerDown for {node}.{incarnation}, but the link is to {:?}",
                link.process
            )),
            None => self.report_violation(format_args!("PeerDown for {node}.{incarnation} without a PeerUp")),
        }
    }

    fn on_frame(&mut self, node: NodeId, incarnation: Incarnation, mut frame: Bytes) {
        lock(&self.link_stats).frames_arrived += 1;
        let local = self.location;
        let Some(link) = self.links.get_mut(&node).filter(|l| l.process.incarnation == incarnation) else {
            return self
                .report_violation(format_args!("received a frame from {node}.{incarnation}, which has no link"));
        };
        // The routing header holds the link class, the receiving shard and the sending shard in bytes 1 to 3.
        let class = LinkClass::from_u8(frame[1]);
        let to = frame[2];
        let from = frame[3];
        frame.advance(4);
        let sender_incarnation = frame.get_u64();
        let receiver_incarnation = frame.get_u64();
        let seq = frame.get_u64();
        let Some(class) = class.filter(|_| to == local.shard.0) else {
            return self
                .report_violation(format_args!("received a frame with an invalid class or the wrong shard ({to})"));
        };
        let expected = link.expected.insert((class, from), seq + 1);
        if sender_incarnation != incarnation.0 {
            return self.report_violation(format_args!(
                "received a frame from incarnation {sender_incarnation} of node {node} on the link to {incarnation}"
            ));
        }
        if receiver_incarnation > local.incarnation {
            return self
                .report_violation(format_args!("received a frame for future incarnation {receiver_incarnation}"));
        }
        lock(&self.link_stats).stale_frames += u64::from(receiver_incarnation < local.incarnation);
        if let Some(expected) = expected.filter(|e| *e != seq) {
            self.report_violation(format_args!(
                "received {class:?} frame {seq} from {node}/{from} instead of {expected}"
            ));
        }
    }

    /// Sends a random number of frames of each class to each shard of each connected peer.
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
            LinkClass::Data | LinkClass::ShardMsg | LinkClass::LargeResponse => self.rng.below(4_000),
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
        LifecycleState { ready: true, ..LifecycleState::default() }
    }

    fn metrics(&self) -> MetricsSnapshot {
        MetricsSnapshot::default()
    }
}

/// Checks that every node has a stable link to the current incarnation of every other node, and that at least one frame
/// arrives in the cluster. Also checks that no running process has dropped frames or seen a protocol violation on its
/// links.
pub async fn check_links(cluster: &Arc<Cluster>) {
    let deadline = tokio::time::Instant::now() + RECONNECT_TIMEOUT;
    while let Some(missing) = find_missing_link(cluster) {
        if tokio::time::Instant::now() > deadline {
            return cluster
                .recorder
                .report_violation(format!("LIVENESS {missing} {RECONNECT_TIMEOUT:?} after the last fault"));
        }
        sleep(POLL_INTERVAL).await;
    }
    let before = lock(&cluster.link_stats).frames_arrived;
    sleep(LINK_OBSERVE_TIME).await;
    let after = lock(&cluster.link_stats).frames_arrived;
    if let Some(missing) = find_missing_link(cluster) {
        cluster.recorder.report_violation(format!("LIVENESS {missing}, although no fault was active"));
    }
    if after == before {
        cluster.recorder.report_violation("LIVENESS no frame arrived while all links were up");
    }
    for host in &cluster.hosts {
        let stats = lock(&host.process).as_ref().and_then(|p| p.peers.as_ref().map(|p| p.stats()));
        if let Some(stats) = stats.filter(|s| s.peer_frames_dropped + s.peer_control_overflows + s.peer_violations > 0)
        {
            cluster.recorder.report_violation(format!("LINK n{}: {stats:?}", host.id));
        }
    }
}

/// Describes the first missing link, or returns `None` if all links are up.
fn find_missing_link(cluster: &Cluster) -> Option<String> {
    for host in &cluster.hosts {
        let Some(process) = lock(&host.process).clone() else { return Some(format!("n{} is not running", host.id)) };
        let status = process.peers.map_or_else(Vec::new, |p| p.status());
        for other in cluster.hosts.iter().filter(|s| s.id != host.id) {
            let incarnation = other.disk.incarnation.load(Ordering::Relaxed);
            let link_status = status.iter().find(|s| s.node == NodeId(other.id));
            let up = link_status.and_then(|s| s.up);
            if up.is_none_or(|p| p.incarnation.0 != incarnation || p.shards != other.shards) {
                return Some(format!(
                    "n{} has no link to n{}.{incarnation} (link status: {link_status:?})",
                    host.id, other.id
                ));
            }
        }
    }
    None
}
