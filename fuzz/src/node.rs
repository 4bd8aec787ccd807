//! The cluster of the `shard` fuzz target: a `wukong_testkit::Cluster` with fuzzed clients and output checks.
//!
//! Operations normally complete immediately. The fuzz input can also *hold* some kinds of operations (see
//! [`HoldFlags`]) and complete them later. A *persist* is a storage write, and a *load* is a storage read.

use crate::chat::ResponseIds;
use crate::frames::ClientProtocol;
use crate::hooks;
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_core::api::ApiRequest;
use wukong_core::api::hooks::{HookCall, HookResult};
use wukong_core::error::StoreFault;
use wukong_core::ids::{CallId, ConnId, Incarnation, LinkEnd};
use wukong_core::{CloseCause, Completion, Input, Output, Shard, ShardConfig, Transport};
use wukong_proto::{Decoder, Frame};
use wukong_testkit::{Observer, SECOND, START_WALL_MS, replica};

/// Maximum number of hook calls in `run_until_idle`. Reaching it indicates a livelock.
const HOOK_CALLS_MAX: usize = 200_000;

type Node = wukong_testkit::Node<NodeClients>;

/// The size and configuration of the cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClusterSetup {
    pub nodes: u8,
    pub shards: u8,
    /// Requires a valid token for each login.
    pub token_auth: bool,
    /// Enforces allow lists in person channels.
    pub person_whitelist: bool,
    /// Disables the row cache and the deduplication cache, and keeps only a very short Raft log for each slot.
    pub minimal_caches: bool,
    /// Configures a webhook and an interceptor from the start.
    pub hooks_enabled: bool,
}

impl ClusterSetup {
    fn configure(self, config: &mut ShardConfig) {
        config.slots = 2;
        config.state = None;
        config.read_receipts = true;
        config.token_auth = self.token_auth;
        config.person_whitelist = self.person_whitelist;
        config.overlay_rows_max = if self.minimal_caches { 0 } else { 4_096 };
        config.dedup_bytes_max = if self.minimal_caches { 0 } else { 1 << 20 };
        config.slot_log_suffix = if self.minimal_caches { 2 } else { 10_000 };
        if self.hooks_enabled {
            config.hooks = hooks::default_config();
        }
    }
}

/// A client connection.
#[derive(Clone, Copy)]
pub struct Conn {
    id: ConnId,
    node: usize,
    shard: usize,
    pub protocol: ClientProtocol,
}

/// The client of an open connection.
#[derive(Clone)]
struct Client {
    conn: Conn,
    decoder: Decoder,
    /// Bytes written to the client that have not been reported to the shard with `Input::ConnDrained` yet.
    unread_bytes: u32,
}

/// The clients and API callers of one node. A restart of the node drops them.
#[derive(Clone, Default)]
struct NodeClients {
    clients: BTreeMap<ConnId, Client>,
    /// All connections that the node has accepted.
    opened: BTreeSet<ConnId>,
    /// See [`HoldFlags::client_reads`].
    hold_reads: bool,
    /// The API calls that have no response yet.
    calls: BTreeSet<CallId>,
    /// `(message_id, message_seq)` of the RECVs that the cluster has not collected yet, oldest first.
    recvs: Vec<(i64, u64)>,
}

impl Observer for NodeClients {
    fn on_output(&mut self, output: &mut Output) -> Option<Input> {
        match output {
            Output::Write { conn, frames } => return self.on_write(*conn, frames),
            Output::Close { conn, .. } => {
                assert!(self.opened.contains(conn), "close of connection {conn}, which was never opened");
                self.clients.remove(conn);
            }
            Output::ApiResponse { call, .. } => {
                assert!(
                    self.calls.remove(call),
                    "call {call} must get exactly one response, on the node that received it"
                );
            }
            Output::Topology(topology) => assert!(topology.is_valid(), "a shard adopted an invalid topology"),
            // Formatting the observation must not panic.
            Output::Observation(observation) => assert!(!format!("{observation:?}").is_empty()),
            _ => {}
        }
        None
    }
}

impl NodeClients {
    fn on_write(&mut self, conn: ConnId, frames: &[Bytes]) -> Option<Input> {
        assert!(self.opened.contains(&conn), "write to connection {conn}, which was never opened");
        let client = self.clients.get_mut(&conn)?;
        for frame in frames {
            client.unread_bytes = client.unread_bytes.saturating_add(frame.len() as u32);
            if client.conn.protocol.json {
                continue;
            }
            client.decoder.feed(frame.clone());
            while let Ok(Some(frame)) = client.decoder.next() {
                if let Frame::Recv(recv) = frame {
                    self.recvs.push((recv.message_id, recv.message_seq));
                }
            }
        }
        (!self.hold_reads).then(|| Input::ConnDrained { conn, bytes: std::mem::take(&mut client.unread_bytes) })
    }
}

/// Selects which kinds of operations are held instead of completed immediately.
#[derive(Clone, Copy, Default)]
pub struct HoldFlags {
    pub persists: bool,
    pub loads: bool,
    pub shard_msgs: bool,
    /// Holds the frames between nodes.
    pub frames: bool,
    /// Holds `Input::ConnDrained`, so that clients appear not to read their sockets.
    pub client_reads: bool,
    pub hooks: bool,
    /// Stops polling the outputs after each input, so that a shard receives several inputs in a row.
    pub output_polls: bool,
}

impl HoldFlags {
    fn apply(self, node: &mut Node) {
        node.hold_loads = self.loads;
        node.hold_shard_msgs = self.shard_msgs;
        node.observer.hold_reads = self.client_reads;
        if node.hold_writes && !self.persists {
            node.release_writes();
        }
        node.hold_writes = self.persists;
    }
}

/// The nodes, all of which are running, and the values that the fuzzer has learned from their outputs.
#[derive(Clone)]
pub struct Cluster {
    driver: wukong_testkit::Cluster<NodeClients>,
    hold: HoldFlags,
    wall_ms: u64,
    conns_opened: u64,
    calls_started: u64,
    /// `(message_id, message_seq)` of the most recent RECVs, newest first.
    pub recent_recvs: Vec<(i64, u64)>,
    pub response_ids: ResponseIds,
}

impl Cluster {
    /// Starts the nodes and runs them until all shards are ready.
    pub fn new(setup: ClusterSetup) -> Self {
        let mut cluster = Self {
            driver: wukong_testkit::Cluster::with_config(setup.nodes.into(), setup.shards, |c| setup.configure(c)),
            hold: HoldFlags::default(),
            wall_ms: START_WALL_MS,
            conns_opened: 0,
            calls_started: 0,
            recent_recvs: Vec::new(),
            response_ids: ResponseIds::default(),
        };
        for _ in 0..100 {
            cluster.advance_time(SECOND / 10, 100);
        }
        assert!(cluster.nodes().all(Node::is_ready), "all shards must be ready after the initial elections");
        cluster
    }

    fn nodes(&self) -> impl Iterator<Item = &Node> {
        self.driver.nodes.iter().flatten()
    }

    fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.nodes().flat_map(|node| node.shards.iter().flatten())
    }

    /// Returns the first node, counting from `start` and wrapping around, for which `is_match` returns `true`.
    fn find_node(&mut self, start: usize, is_match: impl Fn(&Node) -> bool) -> Option<usize> {
        (start..self.driver.nodes.len()).chain(0..start).find(|n| is_match(self.driver.node(*n)))
    }

    /// Restarts node `n`. All of its writes survive, even those that have not completed. Its connections, its other
    /// pending operations and the frames for it are dropped.
    pub fn restart(&mut self, n: usize) {
        let node = self.driver.node(n);
        node.held_writes.iter().for_each(|(.., batch)| node.disk.write(batch));
        self.driver.crash(n);
        for other in self.driver.nodes.iter_mut().flatten() {
            other.peer_frames.retain(|(to, _)| *to != replica(n).node);
        }
        self.driver.start_with(n, |node| {
            node.now.wall.0 = self.wall_ms;
            self.hold.apply(node);
        });
        self.run_until_idle();
    }

    /// Replaces the hold flags, and completes the operations that are no longer held.
    pub fn set_hold(&mut self, hold: HoldFlags) {
        self.hold = hold;
        let nodes = if hold.frames { self.driver.nodes.len() } else { 0 };
        self.driver.delayed = (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))).collect();
        self.driver.nodes.iter_mut().flatten().for_each(|node| hold.apply(node));
        self.run_until_idle();
    }

    /// Reports a new link between nodes `a` and `b` to both of them.
    pub fn link_up(&mut self, a: usize, b: usize) {
        self.driver.link_up(a, b);
    }

    /// Reports to node `at` that its link to `node` is down. The other end does not notice.
    pub fn link_down(&mut self, at: usize, node: usize) {
        let incarnation = Incarnation(self.driver.incarnations[node]);
        self.broadcast(at, &Input::PeerDown { node: replica(node).node, incarnation, end: LinkEnd::Lost });
    }

    /// Passes `input` to every shard of `node`.
    pub fn broadcast(&mut self, node: usize, input: &Input) {
        self.driver.feed_all_shards(node, input);
    }

    fn shard(&mut self, node: usize, shard: usize) -> &Shard {
        self.driver.node(node).shards[shard].as_ref().expect("all shards are running")
    }

    fn run_unless_held(&mut self) {
        if !self.hold.output_polls {
            self.run_until_idle();
        }
    }

    /// Opens a connection, unless the shard does not accept new work at the moment.
    pub fn open_conn(&mut self, node: usize, shard: u8, transport: Transport, protocol: ClientProtocol) {
        let shard = usize::from(shard % self.driver.config.shards);
        if self.shard(node, shard).wants_input() {
            let conn = Conn { id: ConnId(self.conns_opened), node, shard, protocol };
            self.conns_opened += 1;
            let decoder = Decoder::new(protocol.version.clamp(1, wukong_proto::MAX_VERSION));
            let node = self.driver.node(node);
            node.observer.opened.insert(conn.id);
            node.observer.clients.insert(conn.id, Client { conn, decoder, unread_bytes: 0 });
            node.feed(shard, Input::ConnOpened { conn: conn.id, transport, peer: ([10, 0, 0, 1], 1).into() });
        }
        self.run_unless_held();
    }

    /// Returns the open connections, oldest first.
    pub fn conns(&self) -> Vec<Conn> {
        let mut conns: Vec<_> = self.nodes().flat_map(|node| node.observer.clients.values().map(|c| c.conn)).collect();
        conns.sort_by_key(|conn| conn.id);
        conns
    }

    /// Passes `bytes` from `conn` to its shard. Drops them if the shard does not accept input at the moment.
    pub fn receive_bytes(&mut self, conn: Conn, bytes: Bytes) {
        let is_open = self.driver.node(conn.node).observer.clients.contains_key(&conn.id);
        let shard = self.shard(conn.node, conn.shard);
        if is_open && shard.wants_input() && shard.wants_bytes(conn.id) {
            self.driver.node(conn.node).feed(conn.shard, Input::ConnReceived { conn: conn.id, bytes });
        }
        self.run_unless_held();
    }

    /// Reports to the shard that the client of `conn` has read all bytes written so far.
    pub fn drain_conn(&mut self, conn: Conn) {
        let node = self.driver.node(conn.node);
        let bytes = node.observer.clients.get_mut(&conn.id).map_or(0, |c| std::mem::take(&mut c.unread_bytes));
        node.feed(conn.shard, Input::ConnDrained { conn: conn.id, bytes });
        self.run_unless_held();
    }

    pub fn close_conn(&mut self, conn: Conn, cause: CloseCause) {
        let node = self.driver.node(conn.node);
        node.observer.clients.remove(&conn.id);
        node.feed(conn.shard, Input::ConnClosed { conn: conn.id, cause });
        self.run_unless_held();
    }

    /// Starts an API call, unless the shard does not accept new work at the moment.
    pub fn call(&mut self, node: usize, request: ApiRequest) {
        let shard = usize::from(request.target_shard(self.driver.config.slots, self.driver.config.shard_map()).0);
        if self.shard(node, shard).wants_input() {
            let call = CallId(self.calls_started);
            self.calls_started += 1;
            let node = self.driver.node(node);
            node.observer.calls.insert(call);
            node.feed(shard, Input::Call { call, request });
        }
        self.run_unless_held();
    }

    /// Advances the monotonic clock by `ns` nanoseconds, moves the wall clock forward or backward by `wall_ms`, and
    /// fires the expired timers.
    pub fn advance_time(&mut self, ns: u64, wall_ms: i64) {
        self.driver.time += ns;
        // The wall clock is capped at 2^42 ms, which is in the year 2109.
        self.wall_ms = self.wall_ms.saturating_add_signed(wall_ms).min(1 << 42);
        for node in self.driver.nodes.iter_mut().flatten() {
            node.now.mono.0 = self.driver.time;
            node.now.wall.0 = self.wall_ms;
            node.feed_all_shards(&Input::Deadline);
        }
        self.run_unless_held();
    }

    /// Runs the cluster until only held operations are left, and collects the new RECVs and responses.
    pub fn run_until_idle(&mut self) {
        let is_idle = (0..HOOK_CALLS_MAX).any(|_| {
            self.driver.run_until_idle();
            self.hold.hooks || !self.complete_hook(0, 0, false, hooks::success_result)
        });
        assert!(is_idle, "the shards never stop calling hooks");
        for node in self.driver.nodes.iter_mut().flatten() {
            node.responses.drain(..).for_each(|response| self.response_ids.record(&response));
            for recv in node.observer.recvs.drain(..) {
                self.recent_recvs.truncate(32);
                self.recent_recvs.insert(0, recv);
            }
        }
    }

    /// Completes a node's oldest load, or fails it if `fault` is given. Like the following methods, this uses the first
    /// node from `start` on that has such an operation.
    pub fn complete_load(&mut self, start: usize, fault: Option<StoreFault>) {
        let Some(n) = self.find_node(start, |node| !node.loads.is_empty()) else { return };
        let node = self.driver.node(n);
        if let Some(fault) = fault
            && let Some((shard, op, _)) = node.loads.pop_front()
        {
            node.feed(shard, Input::Completed { op, completion: Completion::Loaded(Err(fault)) });
        } else {
            node.complete_next_load();
        }
    }

    /// Completes a node's oldest persist successfully.
    pub fn complete_persist(&mut self, start: usize) {
        if let Some(n) = self.find_node(start, |node| !node.held_writes.is_empty()) {
            self.driver.node(n).sync_next_write();
        }
    }

    /// Completes a node's `index`th hook call (wrapping around) with the result of `respond`. With `duplicate`, the
    /// call stays pending and is completed again later. Returns `false` if no call is pending.
    pub fn complete_hook(
        &mut self,
        start: usize,
        index: u8,
        duplicate: bool,
        respond: impl FnOnce(&HookCall) -> HookResult,
    ) -> bool {
        let Some(n) = self.find_node(start, |node| !node.hook_calls.is_empty()) else { return false };
        let node = self.driver.node(n);
        let index = usize::from(index) % node.hook_calls.len();
        let (shard, id, call) = node.hook_calls.remove(index).expect("the index is in range");
        node.feed(shard, Input::HookCompleted { id, result: respond(&call) });
        node.hook_calls.extend(duplicate.then_some((shard, id, call)));
        true
    }

    /// Delivers the oldest message of shard `from`, or else that of the other shard. Only node 0 can have two shards.
    pub fn deliver_shard_msg(&mut self, from: usize) {
        let node = self.driver.node(0);
        if !node.feed_shard_msg(from, 1 - from) {
            node.feed_shard_msg(1 - from, from);
        }
    }

    /// Delivers a node's oldest frame after applying `transform`. The frame is lost if `transform` returns `None`.
    pub fn deliver_frame(&mut self, start: usize, transform: impl FnOnce(&Bytes) -> Option<Bytes>) {
        if let Some(from) = self.find_node(start, |node| !node.peer_frames.is_empty())
            && let Some((to, frame)) = self.driver.node(from).peer_frames.pop_front()
            && let Some(frame) = transform(&frame)
        {
            self.inject_frame(usize::from(to.0) - 1, from, frame);
        }
    }

    /// Passes `frame` from node `from`, which need not exist, to node `at`. The frame's header selects the shard.
    pub fn inject_frame(&mut self, at: usize, from: usize, frame: Bytes) {
        let shard = wukong_proto::peer::frame_shard(&frame).unwrap_or(0) % self.driver.config.shards;
        let incarnation = Incarnation(self.driver.incarnations.get(from).copied().unwrap_or(1));
        self.driver.node(at).feed(shard.into(), Input::PeerFrame { node: replica(from).node, incarnation, frame });
    }

    /// Releases all held operations. Checks that every call gets a response, that the numbers of channels, connections
    /// and users are bounded, and that a graceful shutdown completes.
    ///
    /// If a storage fault has halted any shard, the check for responses is skipped. A halted shard does not have to
    /// complete the shutdown.
    pub fn finish(mut self) {
        self.set_hold(HoldFlags::default());
        let nodes = self.driver.nodes.len();
        (0..nodes).for_each(|n| self.broadcast(n, &Input::DiskSpace { low: false }));
        self.run_until_idle();
        for seconds in [1, 4, 6] {
            self.advance_time(seconds * SECOND, seconds as i64 * 1_000);
        }
        let halted = self.shards().any(|s| s.view().is_halted());
        let calls: Vec<_> = self.nodes().flat_map(|node| &node.observer.calls).collect();
        assert!(halted || calls.is_empty(), "calls {calls:?} never got a response");
        for shard in self.shards() {
            let view = shard.view();
            assert!(view.channels() <= 2_000 && view.connections() as u64 <= self.conns_opened);
            assert!(view.users_online() <= 10_000);
        }
        (0..nodes).for_each(|n| self.broadcast(n, &Input::Shutdown));
        self.run_until_idle();
        self.advance_time(6 * SECOND, 6_000);
        for shard in self.shards().filter(|s| !s.view().is_halted()) {
            assert!(shard.view().is_stopped(), "graceful shutdown did not complete");
        }
    }
}
