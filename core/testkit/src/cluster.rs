//! Connects several nodes through an in-memory network.

use crate::node::{Node, Observer, SECOND, START_WALL_MS};
use bytes::Bytes;
use std::collections::BTreeSet;
use wukong_core::bootstrap::{ClusterIdentity, Member};
use wukong_core::ids::{Incarnation, LinkEnd, NodeId, PeerProcess, SlotId, StoreId};
use wukong_core::link::WIRE_VERSION;
use wukong_core::raft::config::Replica;
use wukong_core::store::cluster::ClusterState;
use wukong_core::store::topology::Topology;
use wukong_core::store::{Family, MemoryStore, Record, keys};
use wukong_core::{Input, ShardConfig};

/// The step by which simulated time advances, in nanoseconds.
pub const TICK: u64 = 5_000_000;

/// Returns the replica of the node with index `n`. Node ids start at 1, and indexes start at 0.
pub fn replica(n: usize) -> Replica {
    Replica { node: NodeId(n as u16 + 1), store: StoreId(n as u128 + 1) }
}

/// Returns topology version 0 of the first `nodes` nodes, with a replication factor of 3.
pub fn bootstrap_topology(nodes: usize, slots: u16) -> Topology {
    let members: Vec<_> = (0..nodes).map(|n| (replica(n), format!("n{n}"))).collect();
    Topology::bootstrap(&members, slots, 3)
}

/// Returns the state with which a cluster of the first `nodes` nodes is bootstrapped.
pub fn initial_state(nodes: usize) -> ClusterState {
    let member = |n| Member { node: replica(n).node, store: replica(n).store, addr: format!("n{n}") };
    let identity = ClusterIdentity { cluster: 42, members: (0..nodes).map(member).collect() };
    ClusterState::new(identity, 1, [("search.on".into(), "false".into())].into())
}

/// A cluster in memory. Frames arrive immediately and in order, unless the link is partitioned or delayed, or the
/// target is down. Nodes are identified by their index.
#[derive(Clone)]
pub struct Cluster<O> {
    /// The nodes. A node that is down is `None`.
    pub nodes: Vec<Option<Node<O>>>,
    /// The disks of the nodes that are down. A running node owns its disk.
    pub disks: Vec<MemoryStore>,
    /// The id of each node's store.
    pub stores: Vec<StoreId>,
    /// The topology with which each node starts, or `None` for that of `config`.
    pub topologies: Vec<Option<Topology>>,
    /// The latest incarnation of each node, or 0 before its first start.
    pub incarnations: Vec<u64>,
    /// Pairs of nodes, lower index first, between which all frames are dropped.
    pub partitions: BTreeSet<(usize, usize)>,
    /// Directions, as (from, to), in which frames stay queued at the sender.
    pub delayed: BTreeSet<(usize, usize)>,
    /// Changes each frame before it arrives. The arguments are the cluster, the target node and the frame.
    pub frame_filter: Option<fn(&mut Self, usize, Bytes) -> Bytes>,
    /// The configuration with which each node starts, except for its node ID.
    pub config: ShardConfig,
    /// Simulated time in nanoseconds.
    pub time: u64,
    /// Number of links established so far. It is also the id of the newest link.
    pub link_count: u64,
    /// Number of frames sent.
    pub frames_sent: u64,
    /// Total size in bytes of all frames sent.
    pub bytes_sent: usize,
    /// If `Some`, collects all frames sent.
    pub frame_log: Option<Vec<Bytes>>,
}

impl<O: Observer> Cluster<O> {
    /// Starts a cluster that has as many slots as each node has shards. With a single shard, all users and channels
    /// therefore belong to one slot and have the same leader.
    pub fn new(nodes: usize, shards: u8) -> Self {
        Self::with_config(nodes, shards, |_| {})
    }

    /// Like [`Self::new`], with changes to the configuration.
    pub fn with_config(nodes: usize, shards: u8, configure: impl FnOnce(&mut ShardConfig)) -> Self {
        let mut config = ShardConfig { shards, slots: u16::from(shards), cluster: 42, ..ShardConfig::default() };
        config.state = (nodes > 1).then(|| initial_state(nodes));
        configure(&mut config);
        if nodes > 1 && config.topology.is_none() {
            config.topology = Some(bootstrap_topology(nodes, config.slots));
        }
        let mut c = Self {
            nodes: (0..nodes).map(|_| None).collect(),
            disks: vec![MemoryStore::default(); nodes],
            stores: (0..nodes).map(|n| replica(n).store).collect(),
            topologies: vec![None; nodes],
            incarnations: vec![0; nodes],
            partitions: BTreeSet::new(),
            delayed: BTreeSet::new(),
            frame_filter: None,
            config,
            time: 0,
            link_count: 0,
            frames_sent: 0,
            bytes_sent: 0,
            frame_log: None,
        };
        (0..nodes).for_each(|n| c.start(n));
        c
    }

    /// Starts node `n` as a new incarnation, and links it to the running nodes.
    pub fn start(&mut self, n: usize) {
        self.start_with(n, |_| {});
    }

    /// Like [`Self::start`], with changes to the node before its shards boot.
    pub fn start_with(&mut self, n: usize, configure: impl FnOnce(&mut Node<O>)) {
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
    pub fn crash(&mut self, n: usize) {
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

    /// Passes `input` to every shard of node `n`, if the node is running.
    pub fn feed_all_shards(&mut self, n: usize, input: &Input) {
        if let Some(node) = self.nodes[n].as_mut() {
            node.feed_all_shards(input);
        }
    }

    /// Reports a new link to nodes `a` and `b`, unless one of them is down or they are partitioned.
    pub fn link_up(&mut self, a: usize, b: usize) {
        if a == b
            || self.partitions.contains(&(a.min(b), a.max(b)))
            || self.nodes[a].is_none()
            || self.nodes[b].is_none()
        {
            return;
        }
        self.link_count += 1;
        for (n, peer) in [(a, b), (b, a)] {
            let map = self.node(peer).config.shard_map();
            let peer = PeerProcess {
                node: replica(peer).node,
                store: self.stores[peer],
                incarnation: Incarnation(self.incarnations[peer]),
                shards: map.shards,
                shard_period: map.period,
                wire_version: WIRE_VERSION,
                link: self.link_count,
            };
            self.feed_all_shards(n, &Input::PeerUp { peer });
        }
    }

    /// Reports to nodes `a` and `b` that their link is down.
    pub fn link_down(&mut self, a: usize, b: usize) {
        for (n, peer) in [(a, b), (b, a)] {
            let incarnation = Incarnation(self.incarnations[peer]);
            self.feed_all_shards(n, &Input::PeerDown { node: replica(peer).node, incarnation, end: LinkEnd::Lost });
        }
    }

    /// Drops all frames between `a` and `b`, and notifies both that the link is down.
    pub fn partition(&mut self, a: usize, b: usize) {
        self.partitions.insert((a.min(b), a.max(b)));
        self.link_down(a, b);
    }

    /// Drops all frames to and from node `n` without reporting its links as down, so the node appears stalled.
    pub fn freeze(&mut self, n: usize) {
        let others = (0..self.nodes.len()).filter(|o| *o != n);
        self.partitions.extend(others.map(|o| (n.min(o), n.max(o))));
    }

    /// Ends all partitions, including those that `freeze` created, and establishes a new link for each affected pair of
    /// nodes.
    pub fn heal(&mut self) {
        for (a, b) in std::mem::take(&mut self.partitions) {
            self.link_up(a, b);
        }
    }

    /// Runs all nodes and forwards their frames until no frame moves. The clock does not advance.
    pub fn run_until_idle(&mut self) {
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
    pub fn forward_frames(&mut self, from: usize) -> bool {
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
            self.frame_log.iter_mut().for_each(|log| log.push(frame.clone()));
            let to = usize::from(to.0) - 1;
            if self.partitions.contains(&(from.min(to), from.max(to))) {
                continue;
            }
            let frame = match self.frame_filter {
                Some(filter) => filter(self, to, frame),
                None => frame,
            };
            let shard = wukong_proto::peer::frame_shard(&frame).expect("the frame must have a header");
            let node = replica(from).node;
            if let Some(target) = self.nodes[to].as_mut() {
                target.feed(usize::from(shard), Input::PeerFrame { node, incarnation, frame });
            }
        }
        progressed
    }

    /// Advances time by `ns` nanoseconds, in steps of [`TICK`].
    pub fn advance(&mut self, ns: u64) {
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
    pub fn wait_for_leader(&mut self) -> usize {
        for _ in 0..40 {
            let leads_all_slots = |n: &Option<Node<O>>| {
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

    /// Returns node `n`, which must be running.
    pub fn node(&mut self, n: usize) -> &mut Node<O> {
        self.nodes[n].as_mut().expect("the node must be running")
    }

    /// Returns the rows of all channel logs on node `n` as (seq, message id, payload). The node may be down.
    pub fn log_rows(&self, n: usize) -> Vec<(u64, i64, String)> {
        let disk = self.nodes[n].as_ref().map_or(&self.disks[n], |n| &n.disk);
        let rows = disk.0.iter().filter(|((family, _), _)| *family == Family::Log);
        rows.map(|((_, key), row)| {
            let seq = keys::parse_log_seq(key).unwrap();
            let record = Record::decode(seq, &row.clone().into()).unwrap();
            (seq, record.message_id, String::from_utf8(record.payload.to_vec()).unwrap())
        })
        .collect()
    }
}
