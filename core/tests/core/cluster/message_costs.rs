//! Upper bounds on the work that one message causes in a cluster of three nodes, for each state of its channel.
//!
//! The counts include the deferred work, such as quiescing. Each message is sent alone, so no two messages share a
//! sync or a frame. If you raise a bound, document the reason.

use super::{Cluster, TICK};
use crate::support::SECOND;
use bytes::Bytes;
use wukong_core::link::{read_acks, read_block};
use wukong_proto::ReasonCode;
use wukong_proto::peer::{self, Group, GroupMessage, ItemKind};

/// The number of channels. Each is a chat between the sender and another user.
const CHANNELS: u64 = 40;
const SENDER: u64 = 1;

/// The numbers of Raft messages that the nodes have sent.
#[derive(Default)]
struct RaftTraffic {
    /// Messages of channel groups, including each one that a block or its acknowledgment stands for.
    channel_messages: u64,
    /// Copies of slot log entries.
    slot_entries: u64,
}

impl RaftTraffic {
    /// Counts the messages in `frame`, unless it carries shard messages.
    fn count(&mut self, frame: &Bytes) {
        for item in peer::decode_frame(frame).into_iter().flat_map(|frame| frame.items) {
            let mut weight = usize::MAX;
            match &item.kind {
                Some(ItemKind::Block(block)) => read_block(block, &mut weight, |_| self.channel_messages += 1).unwrap(),
                Some(ItemKind::Acks(runs)) => {
                    read_acks(runs).for_each(|run| self.channel_messages += run.unwrap().count)
                }
                _ => {}
            }
            let Some(ItemKind::Group(item)) = item.kind else { continue };
            match (item.group, item.message) {
                (Some(Group::Channel(_)), _) => self.channel_messages += 1,
                (_, Some(GroupMessage::Items(items))) => self.slot_entries += items.items.0.len() as u64,
                _ => {}
            }
        }
    }
}

/// The work per message, summed over all nodes.
#[derive(Clone, Copy, Debug)]
struct Cost {
    /// Rows written or deleted.
    rows: f64,
    /// Point reads and range scans.
    reads: f64,
    /// Write batches that requested an immediate sync.
    syncs: f64,
    /// Raft messages of the channel's group.
    raft_messages: f64,
    /// Copies of slot log entries sent to followers.
    slot_entries: f64,
}

impl Cost {
    const fn fields(self) -> [f64; 5] {
        [self.rows, self.reads, self.syncs, self.raft_messages, self.slot_entries]
    }

    #[track_caller]
    fn assert_at_most(self, bound: Self) {
        assert!(self.fields().iter().zip(bound.fields()).all(|(a, b)| *a <= b), "{self:?} exceeds {bound:?}");
    }
}

struct Fixture {
    cluster: Cluster,
    leader: usize,
    sent: u64,
}

impl Fixture {
    fn new() -> Self {
        let mut cluster = Cluster::new(3, 1);
        cluster.frame_log = Some(Vec::new());
        cluster.advance(6 * SECOND);
        let leader = cluster.wait_for_leader();
        cluster.log_in(leader, SENDER, "alice");
        Self { cluster, leader, sent: 0 }
    }

    /// Sends one message to each channel, and then waits for `pause` nanoseconds.
    fn send_round(&mut self, pause: u64) {
        for channel in 0..CHANNELS {
            self.sent += 1;
            let ack = self.cluster.send_acked(self.leader, SENDER, &format!("u{channel}"), &format!("m{}", self.sent));
            assert_eq!(ack.0, ReasonCode::SUCCESS);
        }
        self.cluster.advance(pause);
    }

    fn totals(&self) -> [u64; 5] {
        let sum = |count: fn(&crate::support::Node) -> u64| self.cluster.nodes.iter().flatten().map(count).sum();
        let mut traffic = RaftTraffic::default();
        self.cluster.frame_log.iter().flatten().for_each(|frame| traffic.count(frame));
        [sum(|n| n.rows_written), sum(|n| n.queries), sum(|n| n.syncs), traffic.channel_messages, traffic.slot_entries]
    }

    /// Returns the cost per message of `rounds` calls of [`Self::send_round`].
    fn measure(&mut self, rounds: u64, pause: u64) -> Cost {
        let before = self.totals();
        (0..rounds).for_each(|_| self.send_round(pause));
        let after = self.totals();
        let [rows, reads, syncs, raft_messages, slot_entries] =
            std::array::from_fn(|i| (after[i] - before[i]) as f64 / (rounds * CHANNELS) as f64);
        Cost { rows, reads, syncs, raft_messages, slot_entries }
    }

    fn resident_channels(&self) -> usize {
        self.cluster.nodes.iter().flatten().flat_map(|n| n.shards.iter().flatten()).map(|s| s.view().channels()).sum()
    }
}

#[test]
fn message_to_busy_channel_needs_four_raft_messages() {
    let mut f = Fixture::new();
    (0..2).for_each(|_| f.send_round(TICK));
    let bound = Cost { rows: 10.5, reads: 0.0, syncs: 3.1, raft_messages: 4.0, slot_entries: 0.0 };
    f.measure(20, SECOND / 5).assert_at_most(bound);
}

#[test]
fn only_the_leader_writes_its_head_row_after_a_short_pause() {
    let mut f = Fixture::new();
    (0..2).for_each(|_| f.send_round(3 * SECOND));
    // Nine rows for the message, and the leader's head and sender rows.
    let rows = f.measure(10, 3 * SECOND).rows;
    assert!((11.0..12.2).contains(&rows), "{rows}");
}

#[test]
fn message_to_new_channel_has_bounded_cost() {
    let bound = Cost { rows: 52.0, reads: 23.0, syncs: 11.5, raft_messages: 8.0, slot_entries: 4.0 };
    Fixture::new().measure(1, 12 * SECOND).assert_at_most(bound);
}

#[test]
fn message_to_quiesced_channel_needs_no_read() {
    let mut f = Fixture::new();
    f.send_round(12 * SECOND);
    let bound = Cost { rows: 21.5, reads: 0.0, syncs: 3.5, raft_messages: 8.0, slot_entries: 0.0 };
    f.measure(1, 12 * SECOND).assert_at_most(bound);
}

#[test]
fn message_to_evicted_channel_needs_one_load_per_replica() {
    let mut f = Fixture::new();
    f.send_round(40 * SECOND);
    f.cluster.node(f.leader).send_bytes(SENDER, &[0x70]);
    f.cluster.advance(30 * SECOND);
    assert_eq!(f.resident_channels(), 0);
    f.cluster.nodes.iter_mut().flatten().for_each(|node| node.scanned_ranges.clear());
    let bound = Cost { rows: 21.5, reads: 13.0, syncs: 3.5, raft_messages: 8.0, slot_entries: 0.0 };
    f.measure(1, 12 * SECOND).assert_at_most(bound);
    assert!(f.cluster.nodes.iter().flatten().all(|node| node.scanned_ranges.is_empty()), "a wake-up scanned rows");
}

#[test]
fn first_message_after_restart_needs_no_slot_entry() {
    let mut f = Fixture::new();
    f.send_round(12 * SECOND);
    (0..3).for_each(|n| f.cluster.crash(n));
    (0..3).for_each(|n| f.cluster.start(n));
    f.cluster.advance(10 * SECOND);
    f.leader = f.cluster.wait_for_leader();
    f.cluster.log_in(f.leader, SENDER, "alice");
    let bound = Cost { rows: 28.0, reads: 14.0, syncs: 3.5, raft_messages: 12.0, slot_entries: 0.0 };
    f.measure(1, 12 * SECOND).assert_at_most(bound);
}

#[test]
fn busy_pusher_sends_no_heartbeats_of_its_own() {
    let mut f = Fixture::new();
    f.send_round(SECOND);
    let confirmations = |f: &mut Fixture| {
        f.cluster.node(f.leader).shards[0].as_ref().unwrap().view().counters().slot.slot_confirmations
    };
    // The rounds arrive more often than the pusher checks its pushes, so each check finds a busy shard.
    let before = confirmations(&mut f);
    (0..100).for_each(|_| f.send_round(2 * TICK));
    assert_eq!(confirmations(&mut f), before);
    let key = super::ChannelKey { id: super::compose("alice", "u0"), kind: 1 };
    let (hw, distributed) = f.cluster.node(f.leader).shards[0].as_ref().unwrap().view().channel_seqs(&key).unwrap();
    assert!(hw - distributed <= 15, "the periodic heartbeats confirmed only {distributed} of {hw} pushes");
}
