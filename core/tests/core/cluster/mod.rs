//! Multi-node tests. [`Cluster`] connects real shards through an in-memory network.
//!
//! The tests in this file cover slot elections and channel replication. They also check that acknowledged messages
//! survive the crash of any node.

mod admission;
mod bad_stores;
mod bounded_work;
mod bulk_sync;
mod calls;
mod channel_lifecycle;
mod clocks;
mod commit_effects;
mod controller;
mod conversation_sync;
mod drain;
mod erasure;
mod failover;
mod full_disks;
mod hidden_channels;
mod impaired;
mod intact_copies;
mod interrupted_work;
mod invalid_input;
mod lagging_followers;
mod large_groups;
mod leases;
mod levels;
mod link_costs;
mod members;
mod message_costs;
mod move_barrier;
mod moves;
mod operator;
mod outbox;
mod phones;
mod presence;
mod push;
mod quiesced_reads;
mod read_retries;
mod replicas;
mod retention_scan;
mod send_forwarding;
mod sessions;
mod setting_groups;
mod snapshots;
mod state;
mod subscriptions;
mod transfer;
mod unreliable_links;
mod updates;
mod zones;

use crate::support::{Disk, Node, SECOND, START_WALL_MS, config};
use std::collections::BTreeSet;
use wukong_core::api::{ApiRequest, ApiResponse, SetToken};
use wukong_core::ids::channel::compose;
use wukong_core::ids::{
    CallId, ChannelKey, Epoch, Incarnation, LinkEnd, NodeId, PeerProcess, Position, SlotId, StoreId,
};
use wukong_core::link::WIRE_VERSION;
use wukong_core::raft::config::Replica;
use wukong_core::store::rows::{CommitHint, RowFormat, SnapshotRow};
use wukong_core::store::topology::Topology;
use wukong_core::store::{Family, Record, keys};
use wukong_core::{Input, ShardConfig};
use wukong_proto::ReasonCode;

/// The step by which simulated time advances, in nanoseconds.
const TICK: u64 = 5_000_000;

/// Returns the replica of the node with index `n`. Node ids start at 1, and indexes start at 0.
fn replica(n: usize) -> Replica {
    Replica { node: NodeId(n as u16 + 1), store: StoreId(n as u128 + 1) }
}

/// Returns topology version 0 of the first `nodes` nodes, with a replication factor of 3.
fn bootstrap_topology(nodes: usize, slots: u16) -> Topology {
    let members: Vec<_> = (0..nodes).map(|n| (replica(n), format!("n{n}"))).collect();
    Topology::bootstrap(&members, slots, 3)
}

/// A cluster in memory. Frames arrive immediately and in order, unless the link is partitioned or delayed, or the
/// target is down. Nodes are identified by their index.
#[derive(Clone)]
struct Cluster {
    /// The nodes. A node that is down is `None`.
    nodes: Vec<Option<Node>>,
    /// The disks of the nodes that are down. A running node owns its disk.
    disks: Vec<Disk>,
    /// The id of each node's store.
    stores: Vec<StoreId>,
    /// The topology with which each node starts, or `None` for that of `config`.
    topologies: Vec<Option<Topology>>,
    incarnations: Vec<u64>,
    /// Pairs of nodes, lower index first, between which all frames are dropped.
    partitions: BTreeSet<(usize, usize)>,
    /// Directions, as (from, to), in which frames stay queued at the sender.
    delayed: BTreeSet<(usize, usize)>,
    /// Whether bulk sync finds no channels on other replicas and copies none to them, until slot 0 starts a barrier.
    hides_channels: bool,
    config: ShardConfig,
    /// Simulated time in nanoseconds.
    time: u64,
    /// Number of links established so far. It is also the id of the newest link.
    link_count: u64,
    /// Number of frames sent.
    frames_sent: u64,
    /// Total size in bytes of all frames sent.
    bytes_sent: usize,
    raft_traffic: message_costs::RaftTraffic,
}

impl Cluster {
    /// Starts a cluster that has as many slots as each node has shards. With a single shard, all users and channels
    /// therefore belong to one slot and have the same leader.
    fn new(nodes: usize, shards: u8) -> Self {
        Self::with_config(nodes, shards, |_| {})
    }

    fn with_config(nodes: usize, shards: u8, configure: impl FnOnce(&mut ShardConfig)) -> Self {
        let mut config = ShardConfig { slots: u16::from(shards), cluster: 42, ..config(shards) };
        config.state = (nodes > 1).then(|| state::initial_state(nodes));
        configure(&mut config);
        if nodes > 1 && config.topology.is_none() {
            config.topology = Some(bootstrap_topology(nodes, config.slots));
        }
        let mut c = Self {
            nodes: (0..nodes).map(|_| None).collect(),
            disks: vec![Disk::default(); nodes],
            stores: (0..nodes).map(|n| replica(n).store).collect(),
            topologies: vec![None; nodes],
            incarnations: vec![0; nodes],
            partitions: BTreeSet::new(),
            delayed: BTreeSet::new(),
            hides_channels: false,
            config,
            time: 0,
            link_count: 0,
            frames_sent: 0,
            bytes_sent: 0,
            raft_traffic: Default::default(),
        };
        (0..nodes).for_each(|n| c.start(n));
        c
    }

    fn start(&mut self, n: usize) {
        self.start_with(n, |_| {});
    }

    fn start_with(&mut self, n: usize, configure: impl FnOnce(&mut Node)) {
        self.incarnations[n] += 1;
        let topology = self.topologies[n].clone().or_else(|| self.config.topology.clone());
        let config = ShardConfig { node: replica(n).node, topology, ..self.config.clone() };
        let disk = std::mem::take(&mut self.disks[n]);
        let mut node = Node::unstarted(disk, self.incarnations[n], config, START_WALL_MS + self.time / 1_000_000);
        node.store = self.stores[n];
        node.now.mono.0 = self.time;
        configure(&mut node);
        node.boot_all();
        self.nodes[n] = Some(node);
        for other in 0..self.nodes.len() {
            self.link_up(n, other);
        }
        self.run_until_idle();
    }

    /// Crashes node `n`. Only durable writes survive.
    fn crash(&mut self, n: usize) {
        let node = self.nodes[n].take().expect("the node must be running");
        self.disks[n] = node.disk;
        if node.topology.is_some() {
            self.topologies[n] = node.topology;
        }
        for other in 0..self.nodes.len() {
            self.link_down(n, other);
        }
        self.run_until_idle();
    }

    fn feed_all_shards(&mut self, n: usize, input: &Input) {
        if let Some(node) = self.nodes[n].as_mut() {
            (0..node.shards.len()).for_each(|s| node.feed(s, input.clone()));
        }
    }

    fn link_up(&mut self, a: usize, b: usize) {
        if a == b
            || self.partitions.contains(&(a.min(b), a.max(b)))
            || self.nodes[a].is_none()
            || self.nodes[b].is_none()
        {
            return;
        }
        self.link_count += 1;
        for (n, peer) in [(a, b), (b, a)] {
            let (node, store) = (replica(peer).node, self.stores[peer]);
            let incarnation = Incarnation(self.incarnations[peer]);
            let peer = PeerProcess {
                node,
                store,
                incarnation,
                shards: self.config.shards,
                wire_version: WIRE_VERSION,
                link: self.link_count,
            };
            self.feed_all_shards(n, &Input::PeerUp { peer });
        }
    }

    fn link_down(&mut self, a: usize, b: usize) {
        for (n, peer) in [(a, b), (b, a)] {
            let incarnation = Incarnation(self.incarnations[peer]);
            self.feed_all_shards(n, &Input::PeerDown { node: replica(peer).node, incarnation, end: LinkEnd::Lost });
        }
    }

    /// Drops all frames between `a` and `b`, and notifies both that the link is down.
    fn partition(&mut self, a: usize, b: usize) {
        self.partitions.insert((a.min(b), a.max(b)));
        self.link_down(a, b);
    }

    /// Drops all frames to and from node `n` without reporting its links as down, so the node appears stalled.
    fn freeze(&mut self, n: usize) {
        let others = (0..self.nodes.len()).filter(|o| *o != n);
        self.partitions.extend(others.map(|o| (n.min(o), n.max(o))));
    }

    /// Ends all partitions, including those that `freeze` created, and establishes a new link for each affected pair of
    /// nodes.
    fn heal(&mut self) {
        for (a, b) in std::mem::take(&mut self.partitions) {
            self.link_up(a, b);
        }
    }

    fn run_until_idle(&mut self) {
        let link_count = self.link_count;
        for _ in 0..100_000 {
            assert!(self.link_count < link_count + 10, "livelock: links are reset repeatedly while no time passes");
            let mut progressed = false;
            for from in 0..self.nodes.len() {
                progressed |= self.forward_frames(from);
            }
            if !progressed {
                return;
            }
        }
        panic!("livelock: nodes keep exchanging frames while no time passes");
    }

    /// Runs node `from` until it is idle and forwards its frames. Returns false if no frame left its queue.
    fn forward_frames(&mut self, from: usize) -> bool {
        let Some(node) = self.nodes[from].as_mut() else { return false };
        node.run_until_idle();
        let incarnation = Incarnation(self.incarnations[from]);
        for to in std::mem::take(&mut node.link_resets) {
            let to = usize::from(to.0) - 1;
            self.link_down(from, to);
            self.link_up(from, to);
        }
        let mut progressed = false;
        for (to, frame) in std::mem::take(&mut self.node(from).peer_frames) {
            if self.delayed.contains(&(from, usize::from(to.0) - 1)) {
                self.node(from).peer_frames.push_back((to, frame));
                continue;
            }
            progressed = true;
            self.frames_sent += 1;
            self.bytes_sent += frame.len();
            self.raft_traffic.count(&frame);
            let to = usize::from(to.0) - 1;
            if self.partitions.contains(&(from.min(to), from.max(to))) {
                continue;
            }
            let frame = self.hide_channels(to, frame);
            let shard = wukong_proto::peer::frame_shard(&frame).expect("the frame must have a header");
            let node = replica(from).node;
            if let Some(target) = self.nodes[to].as_mut() {
                target.feed(usize::from(shard), Input::PeerFrame { node, incarnation, frame });
            }
        }
        progressed
    }

    fn advance(&mut self, ns: u64) {
        let end_time = self.time + ns;
        while self.time < end_time {
            self.time += TICK;
            for node in self.nodes.iter_mut().flatten() {
                node.advance(TICK);
            }
            self.run_until_idle();
        }
    }

    /// Waits until one node leads all slots, and returns its index.
    fn wait_for_leader(&mut self) -> usize {
        for _ in 0..40 {
            let leads_all_slots = |n: &Option<Node>| {
                n.as_ref().is_some_and(|n| {
                    n.shards
                        .iter()
                        .flatten()
                        .all(|s| (0..self.config.slots).all(|slot| s.view().leads_slot(SlotId(slot)) != Some(false)))
                })
            };
            if let Some(n) = self.nodes.iter().position(leads_all_slots) {
                return n;
            }
            self.advance(SECOND / 4);
        }
        panic!("no node leads all slots after 10 s");
    }

    fn node(&mut self, n: usize) -> &mut Node {
        self.nodes[n].as_mut().expect("the node must be running")
    }

    /// Returns the rows of all channel logs on node `n` as (seq, message id, payload). The node may be down.
    fn log_rows(&self, n: usize) -> Vec<(u64, i64, String)> {
        let disk = self.nodes[n].as_ref().map_or(&self.disks[n], |n| &n.disk);
        let rows = disk.0.iter().filter(|((family, _), _)| *family == Family::Log);
        rows.map(|((_, key), row)| {
            let seq = keys::parse_log_seq(key).unwrap();
            let record = Record::decode(seq, &row.clone().into()).unwrap();
            (seq, record.message_id, String::from_utf8(record.payload.to_vec()).unwrap())
        })
        .collect()
    }

    /// Logs in and waits for a successful CONNACK.
    fn log_in(&mut self, n: usize, conn: u64, uid: &str) {
        self.node(n).connect(0, conn, uid, "dev");
        for _ in 0..1_000 {
            self.run_until_idle();
            if let [wukong_proto::Frame::ConnAck(ack)] = &self.node(n).take_frames(conn)[..] {
                return assert_eq!(ack.reason, ReasonCode::SUCCESS);
            }
            self.advance(TICK);
        }
        panic!("{uid}: timed out waiting for the CONNACK");
    }

    /// Sends a message with `msg_no` as its payload and waits for the SENDACK. Returns (reason, seq, message id).
    fn send_acked(&mut self, node_index: usize, conn: u64, to: &str, msg_no: &str) -> (ReasonCode, u64, i64) {
        self.node(node_index).send(conn, to, msg_no, msg_no);
        for _ in 0..2_400 {
            self.run_until_idle();
            if let Some(ack) = self.node(node_index).take_acks(conn).first() {
                return *ack;
            }
            self.advance(TICK);
        }
        panic!("{msg_no}: timed out waiting for the SENDACK");
    }
}

#[test]
fn acked_messages_are_replicated_to_all_three_nodes() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    for i in 1..=20 {
        let ack = c.send_acked(leader, 1, "bob", &format!("m{i}"));
        assert_eq!((ack.0, ack.1), (ReasonCode::SUCCESS, i));
    }
    c.advance(SECOND);
    assert_eq!(c.log_rows(0).len(), 20);
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
}

#[test]
fn leader_crashes_do_not_lose_duplicate_or_reorder_acked_messages() {
    let mut c = Cluster::new(3, 1);
    let mut acked = Vec::new();
    for round in 0..6 {
        let leader = c.wait_for_leader();
        let conn = 10 + round;
        c.log_in(leader, conn, "alice");
        for i in 0..5 {
            let msg_no = format!("r{round}-{i}");
            let (reason, seq, id) = c.send_acked(leader, conn, "bob", &msg_no);
            assert_eq!(reason, ReasonCode::SUCCESS, "{msg_no}");
            acked.push((seq, id, msg_no));
        }
        // A resend gets the same ack.
        let (seq, id, msg_no) = acked[acked.len() - 3].clone();
        assert_eq!(c.send_acked(leader, conn, "bob", &msg_no), (ReasonCode::SUCCESS, seq, id));
        c.crash(leader);
        c.advance(SECOND * 4);
        c.start(leader);
        c.advance(SECOND);
    }
    let seqs: Vec<u64> = acked.iter().map(|(seq, ..)| *seq).collect();
    assert_eq!(seqs, (1..=30).collect::<Vec<u64>>());
    c.advance(SECOND * 5);
    for n in 0..3 {
        assert_eq!(c.log_rows(n), acked, "node {n}");
    }
}

#[test]
fn partitioned_leader_acks_nothing() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "before").1, 1);
    let others: Vec<usize> = (0..3).filter(|n| *n != leader).collect();
    others.iter().for_each(|n| c.partition(leader, *n));
    c.node(leader).send(1, "bob", "alone", "alone");
    c.advance(SECOND * 4);
    let acks = c.node(leader).take_acks(1);
    assert!(acks.iter().all(|a| a.0 != ReasonCode::SUCCESS), "{acks:?}");
    let new_leader = c.wait_for_leader();
    assert_ne!(new_leader, leader, "the majority must elect a new leader");
    c.log_in(new_leader, 2, "alice");
    assert_eq!(c.send_acked(new_leader, 2, "bob", "after").1, 2);
    c.heal();
    c.advance(SECOND * 5);
    let payloads: Vec<String> = c.log_rows(leader).into_iter().map(|(.., payload)| payload).collect();
    assert_eq!(
        payloads,
        ["before", "after", "alone"],
        "the uncommitted entry must be truncated, then resent by the connection's owner"
    );
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
}

#[test]
fn channel_leader_follows_slot_leader_after_cluster_restart() {
    for restarts in 1..=6 {
        let mut c = Cluster::new(3, 1);
        let leader = c.wait_for_leader();
        c.log_in(leader, 1, "alice");
        assert_eq!(c.send_acked(leader, 1, "bob", "before").1, 1);
        for _ in 0..restarts {
            (0..3).for_each(|n| c.crash(n));
            c.advance(SECOND / 10);
            (0..3).for_each(|n| c.start(n));
            let leader = c.wait_for_leader();
            c.log_in(leader, 2, "alice");
            let started = c.time;
            assert_eq!(c.send_acked(leader, 2, "bob", "before").1, 1);
            assert!(
                c.time - started < SECOND,
                "{restarts} restarts: the ack took {} ms",
                (c.time - started) / 1_000_000
            );
        }
    }
}

#[test]
fn stalled_leader_with_open_links_is_replaced() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "before").1, 1);
    c.advance(SECOND);
    c.freeze(leader);
    c.advance(SECOND * 8);
    let new_leader = c.wait_for_leader();
    assert_ne!(new_leader, leader, "another node must lead the slot");
    c.log_in(new_leader, 2, "alice");
    assert_eq!(c.send_acked(new_leader, 2, "bob", "after").1, 2, "the new leader must also take over the channel");
    c.heal();
    c.advance(SECOND * 3);
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
    assert_eq!(c.log_rows(leader).len(), 2);
}

/// Simulates a crash during a snapshot restore. The log already starts at the snapshot's position, but the snapshot's
/// rows are only *staged*: they are stored separately and not yet copied to the slot's tables. After the restart, the
/// node must apply the staged rows before it serves requests.
#[test]
fn staged_snapshot_is_restored_at_boot() {
    let token = |n: &Node| n.disk.0.get(&(Family::Meta, keys::device(SlotId(0), "u", 1).to_vec())).cloned();
    let mut source_node = Node::new(ShardConfig { slots: 1, ..config(1) });
    let set_token =
        ApiRequest::SetToken(SetToken { uid: "u".into(), token: "t".into(), device_flag: 1, device_level: 0 });
    assert_eq!(source_node.call(set_token), ApiResponse::Done);
    let row = token(&source_node).expect("the token must be stored");

    let base = Position { epoch: Epoch(4), index: 70 };
    let staged_key = keys::snapshot_row(SlotId(0), &keys::device(SlotId(0), "u", 1)[2..]);
    let snapshot_row = SnapshotRow { base }.to_bytes();
    let singleton_key = |table| keys::singleton(SlotId(0), table).to_vec();
    let put = |disk: &mut Disk, family, key: Vec<u8>, row: &[u8]| disk.0.insert((family, key), row.to_vec());
    let mut disk = Disk::default();
    put(&mut disk, Family::Raft, singleton_key(keys::table::COMMIT_HINT), &CommitHint { hw: 70, base }.to_bytes());
    put(&mut disk, Family::Raft, staged_key.to_vec(), &row);
    put(&mut disk, Family::Meta, keys::device(SlotId(0), "gone", 1).to_vec(), b"a row of before");
    let boot = |disk: Disk| {
        let mut node = Node::unstarted(disk, 1, ShardConfig { slots: 1, ..config(1) }, START_WALL_MS);
        node.boot_all();
        node.run_until_idle();
        node
    };
    let leads_slot = |n: &Node| n.shards[0].as_ref().and_then(|s| s.view().leads_slot(SlotId(0)));
    assert_eq!(
        leads_slot(&boot(disk.clone())),
        Some(false),
        "the slot must stop if the last snapshot chunk is missing"
    );

    put(&mut disk, Family::Raft, singleton_key(keys::table::SNAPSHOT), &snapshot_row);
    let node = boot(disk);
    assert_eq!((leads_slot(&node), token(&node).as_deref()), (Some(true), Some(&row[..])));
    let rows = |family| node.disk.0.keys().filter(|(f, _)| *f == family).map(|(_, k)| k.clone()).collect::<Vec<_>>();
    assert_eq!(rows(Family::Meta).len(), 3, "only the token, the applied index and the presence row must remain");
    // 0x06 and 0x07 are the tables `SNAPSHOT` and `SNAPSHOT_ROW`.
    assert!(!rows(Family::Raft).iter().any(|k| [0x06, 0x07].contains(&k[2])), "the staged snapshot must be removed");
}

#[test]
fn replicas_drop_log_of_deleted_channel() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    for i in 1..=5 {
        assert_eq!(c.send_acked(leader, 1, "bob", &format!("old{i}")).1, i);
    }
    c.advance(SECOND);
    let offline = (leader + 1) % 3;
    c.crash(offline);
    assert_eq!(c.log_rows(offline).len(), 5);
    c.advance(SECOND);
    c.node(leader).propose_channel_deletion(&ChannelKey { id: compose("alice", "bob"), kind: 1 });
    c.advance(SECOND);
    assert_eq!(c.log_rows(leader), []);
    c.start(offline);
    c.advance(SECOND * 3);
    for n in 0..3 {
        let remaining = c.node(n).disk.0.keys().filter(|(family, key)| match family {
            Family::Log | Family::Index | Family::EpochMarkers => true,
            Family::Raft => (keys::table::HEAD..=keys::table::OBSOLETE_LOG).contains(&key[2]),
            Family::Meta => false,
        });
        assert_eq!(remaining.collect::<Vec<_>>(), Vec::<&(Family, Vec<u8>)>::new(), "node {n}");
    }
}

#[test]
fn bulk_sync_repairs_replica_that_missed_quiesced_writes() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "m1").1, 1);
    // Let the channel quiesce (become idle) first. Otherwise the channel would still be marked as dirty on the node
    // that crashes. After its restart, that node would report the channel, and the channel would be repaired without
    // bulk sync.
    c.advance(SECOND * 12);
    let offline = (leader + 1) % 3;
    c.crash(offline);
    for i in 2..=6 {
        assert_eq!(c.send_acked(leader, 1, "bob", &format!("m{i}")).1, i);
    }
    // The channel quiesces again. The other nodes then restart, which loses their in-memory record that the offline
    // node is lagging.
    c.advance(SECOND * 25);
    for n in (0..3).filter(|n| *n != offline) {
        c.crash(n);
        c.start(n);
        c.advance(SECOND * 4);
    }
    assert_eq!(c.log_rows(offline).len(), 1);
    c.start(offline);
    c.advance(SECOND * 3);
    assert_eq!(c.log_rows(offline).len(), 6);
    assert_eq!((c.log_rows(0), c.log_rows(0)), (c.log_rows(1), c.log_rows(2)));
}

#[test]
fn stopped_slot_leaves_no_expired_timer() {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    let follower = (leader + 1) % 3;
    // On the follower, corrupt a row that the next command reads.
    let channel = ChannelKey { id: "u".into(), kind: 1 };
    let row = (Family::Meta, keys::record(SlotId(0), &channel).to_vec());
    c.node(follower).disk.0.insert(row, b"corrupt".to_vec());
    let request =
        ApiRequest::SetToken(SetToken { uid: "u".into(), token: "t".into(), device_flag: 0, device_level: 1 });
    c.node(leader).feed(0, Input::Call { call: CallId(1), request });
    // Advance by half a heartbeat interval, so that the election timers are not due yet.
    c.advance(50_000_000);
    assert_eq!(c.node(leader).responses.pop(), Some(ApiResponse::Done));
    let mut now = c.node(follower).now;
    let mut shard = c.node(follower).shards[0].clone().expect("the shard must be running");
    now.mono.0 += 60 * SECOND;
    for _ in 0..100 {
        shard.handle(now, Input::Deadline);
        while shard.poll_output().is_some() {}
    }
    assert!(shard.poll_timeout().is_none_or(|(at, _)| at > now.mono), "{:?}", shard.poll_timeout());
}
