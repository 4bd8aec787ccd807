//! An in-memory cluster for the `shard` fuzz target. It takes the place of the runtime: it executes each shard output
//! and passes the result back to the shard.
//!
//! Operations normally complete immediately. The fuzz input can also *hold* some kinds of operations (see
//! [`HoldFlags`]) and complete them later. A *persist* is a storage write, and a *load* is a storage read.

use crate::chat::ResponseIds;
use crate::frames::ClientProtocol;
use crate::hooks;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use wukong_core::api::ApiRequest;
use wukong_core::api::hooks::{HookCall, HookResult};
use wukong_core::config::HookConfig;
use wukong_core::error::StoreFault;
use wukong_core::ids::{CallId, ConnId, HookId, Incarnation, LinkEnd, NodeId, OpId, PeerProcess, ShardId, StoreId};
use wukong_core::link::WIRE_VERSION;
use wukong_core::raft::config::Replica;
use wukong_core::rng::Seed;
use wukong_core::shard_msg::ShardMsg;
use wukong_core::store::topology::Topology;
use wukong_core::store::{HeldSnapshots, Load, MemoryStore};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{BootInfo, CloseCause, Completion, Effect, Input, Output, Shard, ShardConfig, Transport};
use wukong_proto::{Decoder, Frame};

/// Maximum number of steps in `run_until_idle`. Reaching it indicates a livelock.
const STEPS_MAX: usize = 200_000;
const START_WALL_MS: u64 = 1_700_000_000_000;
/// One second in nanoseconds.
const SECOND: u64 = 1_000_000_000;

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

/// One node: its disk and its running shards.
#[derive(Clone)]
struct Process {
    disk: MemoryStore,
    snapshots: HeldSnapshots,
    incarnation: u64,
    shards: Vec<Shard>,
}

/// An open client connection.
#[derive(Clone)]
pub struct Conn {
    pub node: usize,
    shard: usize,
    pub protocol: ClientProtocol,
    decoder: Decoder,
    /// Bytes written to the client that have not been reported to the shard with `Input::ConnDrained` yet.
    unread_bytes: u32,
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

/// Index of a node and index of a shard within it.
type ShardIndex = (usize, usize);

/// The nodes, their client connections and all operations in flight.
#[derive(Clone)]
pub struct Cluster {
    setup: ClusterSetup,
    processes: Vec<Process>,
    now: Now,
    pub hold: HoldFlags,
    persists: VecDeque<(ShardIndex, OpId)>,
    loads: VecDeque<(ShardIndex, OpId, Load)>,
    /// Undelivered shard messages as (source shard, index of the target shard on the same node, message).
    shard_msgs: VecDeque<(ShardIndex, usize, ShardMsg)>,
    /// Undelivered frames as (source node, target node, frame).
    frames: VecDeque<(usize, usize, Bytes)>,
    hooks: VecDeque<(ShardIndex, HookId, Box<HookCall>)>,
    pub conns: BTreeMap<u64, Conn>,
    conns_opened: u64,
    links_opened: u64,
    /// The node of each API call that has no response yet, by call ID.
    calls: BTreeMap<u64, usize>,
    calls_started: u64,
    /// `(message_id, message_seq)` of the most recent RECVs, newest first.
    pub recent_recvs: Vec<(i64, u64)>,
    pub response_ids: ResponseIds,
}

fn replica(node: usize) -> Replica {
    Replica { node: NodeId(node as u16 + 1), store: StoreId(node as u128 + 7) }
}

impl Cluster {
    /// Starts the nodes and runs them until all shards are ready.
    pub fn new(setup: ClusterSetup) -> Self {
        let process = |_| Process {
            disk: MemoryStore::default(),
            snapshots: HeldSnapshots::default(),
            incarnation: 0,
            shards: Vec::new(),
        };
        let mut cluster = Self {
            setup,
            processes: (0..setup.nodes).map(process).collect(),
            now: Now { mono: Instant(0), wall: WallTime(START_WALL_MS) },
            hold: HoldFlags::default(),
            persists: VecDeque::new(),
            loads: VecDeque::new(),
            shard_msgs: VecDeque::new(),
            frames: VecDeque::new(),
            hooks: VecDeque::new(),
            conns: BTreeMap::new(),
            conns_opened: 0,
            links_opened: 0,
            calls: BTreeMap::new(),
            calls_started: 0,
            recent_recvs: Vec::new(),
            response_ids: ResponseIds::default(),
        };
        (0..usize::from(setup.nodes)).for_each(|n| cluster.start(n));
        for _ in 0..100 {
            cluster.advance_time(SECOND / 10, 100);
        }
        assert!(cluster.shards().all(|s| s.view().is_ready()), "all shards must be ready after the initial elections");
        cluster
    }

    fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.processes.iter().flat_map(|p| &p.shards)
    }

    /// Starts `node`, or restarts it if it is running. All of the node's writes survive a restart, even those that have
    /// not completed. Its connections and its other pending operations are dropped.
    pub fn start(&mut self, node: usize) {
        let previous_incarnation = self.processes[node].incarnation;
        self.persists.retain(|(at, _)| at.0 != node);
        self.loads.retain(|(at, ..)| at.0 != node);
        self.shard_msgs.retain(|(at, ..)| at.0 != node);
        self.frames.retain(|(from, to, _)| *from != node && *to != node);
        self.hooks.retain(|(at, ..)| at.0 != node);
        self.conns.retain(|_, c| c.node != node);
        self.calls.retain(|_, at| *at != node);
        let Replica { node: id, store } = replica(node);
        let boot = BootInfo { store, incarnation: Incarnation(previous_incarnation + 1) };
        let members: Vec<_> = (0..self.setup.nodes.into()).map(|n| (replica(n), format!("n{n}"))).collect();
        let shards = (0..self.setup.shards).map(|shard| {
            let config = ShardConfig {
                node: id,
                shard: ShardId(shard),
                shards: self.setup.shards,
                slots: 2,
                read_receipts: true,
                token_auth: self.setup.token_auth,
                person_whitelist: self.setup.person_whitelist,
                topology: (members.len() > 1).then(|| Topology::bootstrap(&members, 2, 3)),
                overlay_rows_max: if self.setup.minimal_caches { 0 } else { 4_096 },
                dedup_bytes_max: if self.setup.minimal_caches { 0 } else { 1 << 20 },
                slot_log_suffix: if self.setup.minimal_caches { 2 } else { 10_000 },
                hooks: if self.setup.hooks_enabled { hooks::default_config() } else { HookConfig::default() },
                ..ShardConfig::default()
            };
            let jitter = [(node as u8 * 16 + shard).wrapping_add((previous_incarnation as u8).wrapping_mul(37)); 32];
            Shard::new(config, boot, Seed { keys: [shard + 1; 32], jitter }, self.now)
                .expect("shard configuration is valid")
        });
        let shards = shards.collect();
        let process = &mut self.processes[node];
        (process.shards, process.incarnation) = (shards, previous_incarnation + 1);
        for other in (0..self.processes.len()).filter(|o| *o != node) {
            if previous_incarnation != 0 {
                self.link_down(other, node);
            }
            self.link_up(other, node);
        }
        self.run_until_idle();
    }

    /// Reports a new link between nodes `a` and `b` to both of them.
    pub fn link_up(&mut self, a: usize, b: usize) {
        self.links_opened += 1;
        let link = self.links_opened;
        for (at, node) in [(a, b), (b, a)] {
            let Replica { node: id, store } = replica(node);
            let incarnation = Incarnation(self.processes[node].incarnation);
            // Incarnation 0 means that the node has not started yet.
            if incarnation.0 != 0 {
                let peer = PeerProcess {
                    node: id,
                    store,
                    incarnation,
                    shards: self.setup.shards,
                    wire_version: WIRE_VERSION,
                    link,
                };
                self.broadcast(at, &Input::PeerUp { peer });
            }
        }
    }

    /// Reports to node `at` that its link to `node` is down.
    pub fn link_down(&mut self, at: usize, node: usize) {
        let incarnation = Incarnation(self.processes[node].incarnation);
        self.broadcast(at, &Input::PeerDown { node: replica(node).node, incarnation, end: LinkEnd::Lost });
    }

    /// Passes `input` to every shard of `node`.
    pub fn broadcast(&mut self, node: usize, input: &Input) {
        for shard in 0..self.processes[node].shards.len() {
            self.handle_input((node, shard), input.clone());
        }
    }

    /// Passes `input` to a shard without polling the shard's outputs. Returns `false`, and drops the input, if the
    /// input is new work (a new connection, bytes from a client or an API call) and the shard does not accept new work
    /// at the moment.
    pub fn handle_input(&mut self, (node, shard): ShardIndex, input: Input) -> bool {
        let shard = &mut self.processes[node].shards[shard];
        if input.is_new_work() && !shard.wants_input() {
            return false;
        }
        shard.handle(self.now, input);
        true
    }

    fn run_unless_held(&mut self) {
        if !self.hold.output_polls {
            self.run_until_idle();
        }
    }

    pub fn open_conn(&mut self, node: usize, shard: u8, transport: Transport, protocol: ClientProtocol) {
        let at = (node, usize::from(shard % self.setup.shards));
        let conn = ConnId(self.conns_opened);
        let peer = std::net::SocketAddr::from(([10, 0, 0, 1], 1));
        if self.handle_input(at, Input::ConnOpened { conn, transport, peer }) {
            self.conns_opened += 1;
            let version = protocol.version.clamp(1, wukong_proto::MAX_VERSION);
            let decoder = Decoder::new(version);
            self.conns.insert(conn.0, Conn { node, shard: at.1, protocol, decoder, unread_bytes: 0 });
        }
        self.run_unless_held();
    }

    /// Returns the ID of the `n`th open connection (wrapping around), or `None` if there is none.
    pub fn pick_conn(&self, n: u8) -> Option<u64> {
        let at = usize::from(n).checked_rem(self.conns.len())?;
        self.conns.keys().nth(at).copied()
    }

    /// Passes `bytes` from connection `id` to its shard. Drops them if the shard does not accept input at the moment.
    pub fn receive_bytes(&mut self, id: u64, bytes: Bytes) {
        let Some(at) = self.conns.get(&id).map(|c| (c.node, c.shard)) else { return };
        let conn = ConnId(id);
        if self.processes[at.0].shards[at.1].wants_bytes(conn) {
            self.handle_input(at, Input::ConnReceived { conn, bytes });
        }
        self.run_unless_held();
    }

    /// Reports to the shard that the client of connection `id` has read all bytes written so far.
    pub fn drain_conn(&mut self, id: u64) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let (at, bytes) = ((conn.node, conn.shard), std::mem::take(&mut conn.unread_bytes));
        self.handle_input(at, Input::ConnDrained { conn: ConnId(id), bytes });
        self.run_unless_held();
    }

    pub fn close_conn(&mut self, id: u64, cause: CloseCause) {
        if let Some(conn) = self.conns.remove(&id) {
            self.handle_input((conn.node, conn.shard), Input::ConnClosed { conn: ConnId(id), cause });
            self.run_unless_held();
        }
    }

    pub fn call(&mut self, node: usize, request: ApiRequest) {
        let shard = usize::from(request.target_shard(2, self.setup.shards).0);
        let call = CallId(self.calls_started);
        self.calls.insert(call.0, node);
        self.calls_started += 1;
        if !self.handle_input((node, shard), Input::Call { call, request }) {
            self.calls.remove(&call.0);
        }
        self.run_unless_held();
    }

    /// Advances the monotonic clock by `ns` nanoseconds, moves the wall clock forward or backward by `wall_ms`, and
    /// fires the expired timers.
    pub fn advance_time(&mut self, ns: u64, wall_ms: i64) {
        self.now.mono.0 += ns;
        // The wall clock is capped at 2^42 ms, which is in the year 2109.
        self.now.wall.0 = self.now.wall.0.saturating_add_signed(wall_ms).min(1 << 42);
        for node in 0..self.processes.len() {
            self.broadcast(node, &Input::Deadline);
        }
        self.run_unless_held();
    }

    /// Runs the cluster until only held operations are left. Panics if that takes more than `STEPS_MAX` steps.
    pub fn run_until_idle(&mut self) {
        for _ in 0..STEPS_MAX {
            if !self.step() {
                return;
            }
        }
        panic!("the shards never become idle");
    }

    /// Handles all outputs, then at most one pending operation of each kind that is not held, then the expired timers.
    /// Returns `false` if there was nothing to do.
    fn step(&mut self) -> bool {
        let mut progressed = false;
        for node in 0..self.processes.len() {
            for shard in 0..self.processes[node].shards.len() {
                while let Some(output) = self.processes[node].shards[shard].poll_output() {
                    progressed = true;
                    self.handle_output((node, shard), output);
                }
            }
        }
        progressed |= !self.hold.loads && self.complete_load(None);
        progressed |= !self.hold.persists && self.complete_persist();
        progressed |= !self.hold.shard_msgs && self.deliver_shard_msg();
        progressed |= !self.hold.hooks && self.complete_hook(0, false, hooks::success_result);
        progressed |= !self.hold.frames && self.deliver_frame(|frame| Some(frame.clone()));
        for node in 0..self.processes.len() {
            for shard in 0..self.processes[node].shards.len() {
                let due = self.processes[node].shards[shard].poll_timeout();
                if due.is_some_and(|(at, _)| at <= self.now.mono) {
                    progressed = true;
                    self.handle_input((node, shard), Input::Deadline);
                }
            }
        }
        progressed
    }

    fn handle_output(&mut self, at: ShardIndex, output: Output) {
        match output {
            Output::Write { conn, frames } => self.on_write(conn, &frames),
            Output::Close { conn, .. } => {
                assert!(conn.0 < self.conns_opened);
                self.conns.remove(&conn.0);
                self.handle_input(at, Input::ConnClosed { conn, cause: CloseCause::Requested });
            }
            Output::ShardMsg { to, msg } => self.shard_msgs.push_back((at, usize::from(to.0), msg)),
            Output::Start { op, effect: Effect::Persist { batch, .. } } => {
                self.processes[at.0].disk.write(&batch);
                self.persists.push_back((at, op));
            }
            Output::Start { op, effect: Effect::Load(load) } => self.loads.push_back((at, op, load)),
            Output::ApiResponse { call, response } => {
                self.response_ids.record(&response);
                assert_eq!(
                    self.calls.remove(&call.0),
                    Some(at.0),
                    "call {call} must get exactly one response, on the node that received it"
                );
            }
            Output::PeerFrame { to, frame, .. } => {
                let to = usize::from(to.0) - 1;
                if to < self.processes.len() {
                    self.frames.push_back((at.0, to, frame));
                }
            }
            Output::Hook { id, call } => self.hooks.push_back((at, id, call)),
            Output::PeerReset { to, incarnation } => {
                self.broadcast(at.0, &Input::PeerDown { node: to, incarnation, end: LinkEnd::Lost });
                let to = usize::from(to.0) - 1;
                if to < self.processes.len() {
                    self.link_up(at.0, to);
                }
            }
            Output::Topology(topology) => assert!(topology.is_valid(), "a shard adopted an invalid topology"),
            // Formatting the observation must not panic.
            Output::Observation(observation) => assert!(!format!("{observation:?}").is_empty()),
        }
    }

    fn on_write(&mut self, id: ConnId, frames: &[Bytes]) {
        assert!(id.0 < self.conns_opened, "write to connection {id}, which was never opened");
        let Some(conn) = self.conns.get_mut(&id.0) else { return };
        for frame in frames {
            conn.unread_bytes = conn.unread_bytes.saturating_add(frame.len() as u32);
            if conn.protocol.json {
                continue;
            }
            conn.decoder.feed(frame.clone());
            while let Ok(Some(frame)) = conn.decoder.next() {
                if let Frame::Recv(recv) = frame {
                    self.recent_recvs.truncate(32);
                    self.recent_recvs.insert(0, (recv.message_id, recv.message_seq));
                }
            }
        }
        if !self.hold.client_reads {
            let (at, bytes) = ((conn.node, conn.shard), std::mem::take(&mut conn.unread_bytes));
            self.handle_input(at, Input::ConnDrained { conn: id, bytes });
        }
    }

    /// Completes the oldest load, or fails it if `fault` is given. Returns `false` if no load is pending.
    pub fn complete_load(&mut self, fault: Option<StoreFault>) -> bool {
        let Some((at, op, load)) = self.loads.pop_front() else { return false };
        let Process { disk, snapshots, .. } = &mut self.processes[at.0];
        let result = fault.map_or(snapshots.execute(disk, &load), Err);
        self.handle_input(at, Input::Completed { op, completion: Completion::Loaded(result) })
    }

    /// Completes the oldest persist successfully. Returns `false` if no persist is pending.
    pub fn complete_persist(&mut self) -> bool {
        let Some((at, op)) = self.persists.pop_front() else { return false };
        self.handle_input(at, Input::Completed { op, completion: Completion::Persisted(Ok(())) })
    }

    /// Completes the `n`th pending hook call (wrapping around) with the result of `respond`. With `duplicate`, the call
    /// stays pending and is completed again later. Returns `false` if no call is pending.
    pub fn complete_hook(&mut self, n: u8, duplicate: bool, respond: impl FnOnce(&HookCall) -> HookResult) -> bool {
        let chosen = usize::from(n).checked_rem(self.hooks.len());
        let Some((at, id, call)) = chosen.and_then(|n| self.hooks.remove(n)) else { return false };
        let result = respond(&call);
        self.hooks.extend(duplicate.then_some((at, id, call)));
        self.handle_input(at, Input::HookCompleted { id, result })
    }

    /// Delivers the oldest shard message. Returns `false` if there is none.
    pub fn deliver_shard_msg(&mut self) -> bool {
        let Some(((node, from), to, msg)) = self.shard_msgs.pop_front() else { return false };
        self.handle_input((node, to), Input::ShardMsg { from: ShardId(from as u8), msg })
    }

    /// Delivers the oldest frame between nodes after applying `transform`. The frame is lost if `transform` returns
    /// `None`. Returns `false` if no frame is queued.
    pub fn deliver_frame(&mut self, transform: impl FnOnce(&Bytes) -> Option<Bytes>) -> bool {
        let Some((from, to, frame)) = self.frames.pop_front() else { return false };
        if let Some(frame) = transform(&frame) {
            self.inject_frame(to, from, frame);
        }
        true
    }

    /// Passes `frame` from node `from` to node `at`. The frame's header selects the shard.
    pub fn inject_frame(&mut self, at: usize, from: usize, frame: Bytes) {
        let shard = wukong_proto::peer::frame_shard(&frame).unwrap_or(0) % self.setup.shards;
        let incarnation = Incarnation(self.processes.get(from).map_or(1, |p| p.incarnation));
        let node = NodeId(from as u16 + 1);
        self.handle_input((at, usize::from(shard)), Input::PeerFrame { node, incarnation, frame });
    }

    /// Releases all held operations. Checks that every call gets a response, that the numbers of channels, connections
    /// and users are bounded, and that a graceful shutdown completes.
    ///
    /// If a storage fault has halted any shard, the check for responses is skipped. A halted shard does not have to
    /// complete the shutdown.
    pub fn finish(mut self) {
        self.hold = HoldFlags::default();
        let nodes = self.processes.len();
        (0..nodes).for_each(|n| self.broadcast(n, &Input::DiskSpace { low: false }));
        self.run_until_idle();
        for seconds in [1, 4, 6] {
            self.advance_time(seconds * SECOND, seconds as i64 * 1_000);
        }
        let halted = self.shards().any(|s| s.view().is_halted());
        assert!(halted || self.calls.is_empty(), "calls {:?} never got a response", self.calls);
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
