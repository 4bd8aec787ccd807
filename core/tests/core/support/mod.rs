//! The test harness. [`Node`] runs one or more shards in memory with one shared disk and simulated clients. To control
//! the order of events, a test can *hold* writes, loads (storage reads) and shard messages, and complete them later.

#![allow(dead_code)]

use bytes::{Bytes, BytesMut};
use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use wukong_core::api::hooks::HookCall;
use wukong_core::api::{ApiRequest, ApiResponse, MessageSync, RequestSpec, ResponseData};
use wukong_core::error::StoreFault;
use wukong_core::ids::{
    Address, CallId, ChannelKey, ConnId, HookId, Incarnation, NodeId, OpId, PeerProcess, ShardAddr, ShardId, StoreId,
    shard_of, slot_of,
};
use wukong_core::observation::Observation;
use wukong_core::rng::Seed;
use wukong_core::shard_msg::store_check::{CheckFrame, CheckMsg};
use wukong_core::shard_msg::{ShardMsg, ShardRequest};
use wukong_core::store::rows::{GenerationRow, RowFormat};
use wukong_core::store::topology::Topology;
use wukong_core::store::{Family, HeldSnapshots, Load, Query, Snapshot, WriteBatch, execute_load, keys};
use wukong_core::tables::Command;
use wukong_core::tables::channel::ChannelCommand;
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{
    BootInfo, CloseCause, CloseReason, Completion, Effect, Input, Output, Shard, ShardConfig, Transport,
};
use wukong_proto::{Connect, Decoder, Flags, Frame, ReasonCode, Send, Setting, Text, encode_connect, encode_send};

pub use wukong_core::store::MemoryStore as Disk;

/// One second in nanoseconds.
pub const SECOND: u64 = 1_000_000_000;
/// The wall clock at the first boot, in Unix milliseconds.
pub const START_WALL_MS: u64 = 1_700_000_000_000;

/// A view of the disk on which reads fail for keys that start with `unreadable_prefix`.
struct FaultyDiskView<'a> {
    disk: Cow<'a, Disk>,
    unreadable_prefix: Option<&'a (Family, Vec<u8>)>,
    failing_scans: Option<&'a (Family, Vec<u8>)>,
    corrupt_rows: &'a [(Family, Vec<u8>)],
    corrupt_block: Option<&'a [Vec<u8>; 2]>,
}

impl FaultyDiskView<'_> {
    fn is_corrupt(&self, family: Family, key: &[u8]) -> bool {
        self.corrupt_rows.iter().any(|row| row.0 == family && row.1 == key)
    }
}

impl Snapshot for FaultyDiskView<'_> {
    fn get(&self, family: Family, key: &[u8]) -> Result<Option<Bytes>, StoreFault> {
        match self.unreadable_prefix {
            Some((f, prefix)) if *f == family && key.starts_with(prefix) => Err(StoreFault::Corrupt),
            _ if self.is_corrupt(family, key) => Err(StoreFault::Corrupt),
            _ => self.disk.get(family, key),
        }
    }

    fn scan(
        &self,
        family: Family,
        from: &[u8],
        to: &[u8],
        reverse: bool,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), StoreFault> {
        let mut failing = self.unreadable_prefix.into_iter().chain(self.failing_scans);
        if failing.any(|(f, prefix)| *f == family && from.starts_with(prefix)) {
            return Err(StoreFault::Io);
        }
        if family == Family::Log && self.corrupt_block.is_some_and(|[first, last]| from <= &last[..] && &first[..] < to)
        {
            return Err(StoreFault::Corrupt);
        }
        let mut is_corrupt = false;
        self.disk.scan(family, from, to, reverse, &mut |key, row| {
            is_corrupt = self.is_corrupt(family, key);
            !is_corrupt && visit(key, row)
        })?;
        if is_corrupt { Err(StoreFault::Corrupt) } else { Ok(()) }
    }
}

/// The client side of a connection.
#[derive(Clone)]
struct Client {
    shard: usize,
    decoder: Decoder,
    inbox: Vec<Frame>,
    /// The documents that a JSON-RPC client has received. `None` for a binary protocol client.
    documents: Option<Vec<Bytes>>,
    /// Bytes written to the client since the last [`Node::drain_socket`].
    unread_bytes: u32,
}

/// All shards of one node, with their disk, clock and clients.
#[derive(Clone)]
pub struct Node {
    /// The shards. A shard that has not booted is `None`.
    pub shards: Vec<Option<Shard>>,
    pub config: ShardConfig,
    pub store: StoreId,
    pub incarnation: u64,
    pub disk: Disk,
    pub snapshots: HeldSnapshots,
    pub now: Now,
    /// If true, writes stay in `held_writes` until [`Node::sync_next_write`] or [`Node::release_writes`] completes
    /// them.
    pub hold_writes: bool,
    /// Writes that have not completed, as (shard, operation, batch), oldest first.
    pub held_writes: VecDeque<(usize, OpId, WriteBatch)>,
    /// If true, loads stay in `loads` until the test completes them, for example with [`Node::complete_next_load`].
    pub hold_loads: bool,
    /// Loads that have not completed, as (shard, operation, load), oldest first.
    pub loads: VecDeque<(usize, OpId, Load)>,
    /// If true, a load sees the disk as it was when the load started, not as it is when the load completes.
    pub evaluate_loads_early: bool,
    /// The results of pending loads, by (shard, operation), if `evaluate_loads_early` is set.
    early_results: BTreeMap<(usize, OpId), Completion>,
    /// If true, shard messages stay in `shard_msgs` until [`Node::deliver_shard_msg`] delivers them.
    pub hold_shard_msgs: bool,
    /// Undelivered shard messages by (source shard, target shard).
    pub shard_msgs: BTreeMap<(usize, usize), VecDeque<ShardMsg>>,
    /// The key ranges of all completed range queries, as (column family, from, to). A point read of a message is listed
    /// too, with its key as both bounds.
    pub scanned_ranges: Vec<(Family, Bytes, Bytes)>,
    /// Reads fail for keys in this column family that start with this prefix.
    pub unreadable_prefix: Option<(Family, Vec<u8>)>,
    /// Like `unreadable_prefix`, but only range queries fail.
    pub failing_scans: Option<(Family, Vec<u8>)>,
    /// The keys of the rows that fail every read that touches them.
    pub corrupt_rows: Vec<(Family, Vec<u8>)>,
    /// The first and last log key of a corrupt block after a row repair: scans fail in it, and point reads succeed.
    pub corrupt_block: Option<[Vec<u8>; 2]>,
    /// The channel of each `Observation::PushReadFailed`.
    pub failed_push_reads: Vec<ChannelKey>,
    /// Frames that the shards have sent to other nodes, as (target node, frame), oldest first.
    pub peer_frames: VecDeque<(NodeId, Bytes)>,
    /// The peer nodes whose links a shard has asked to reset.
    pub link_resets: Vec<NodeId>,
    /// The latest `Output::Topology`, if there was one.
    pub topology: Option<Topology>,
    clients: BTreeMap<u64, Client>,
    /// The close reason of each closed connection, by connection ID.
    pub closed: BTreeMap<u64, CloseReason>,
    /// API responses that the test has not taken yet, oldest first.
    pub responses: Vec<ApiResponse>,
    /// Hook calls that the test has not completed, as (shard, id, call).
    pub hook_calls: VecDeque<(usize, HookId, HookCall)>,
    /// Number of writes started.
    pub persists: usize,
    /// Number of write batches that requested an immediate sync.
    pub syncs: u64,
    /// Number of rows written or deleted.
    pub rows_written: u64,
    /// Number of point reads and range scans started.
    pub queries: u64,
    /// Number of storage failures that the shards have reported.
    pub store_failures: usize,
    /// The queues that the shards have reported as nearly full, as (pool, queue, length).
    pub queue_warnings: Vec<(&'static str, &'static str, usize)>,
}

pub fn config(shards: u8) -> ShardConfig {
    ShardConfig { shards, ..ShardConfig::default() }
}

impl Node {
    pub fn new(config: ShardConfig) -> Self {
        let mut n = Self::unstarted(Disk::default(), 1, config, START_WALL_MS);
        n.boot_all();
        assert!(n.is_ready(), "every shard must be ready after boot");
        n
    }

    /// Creates a node without booting any shard.
    pub fn unstarted(disk: Disk, incarnation: u64, config: ShardConfig, wall_ms: u64) -> Self {
        Self {
            shards: (0..config.shards).map(|_| None).collect(),
            store: StoreId(7),
            config,
            incarnation,
            disk,
            now: Now { mono: Instant(0), wall: WallTime(wall_ms) },
            snapshots: HeldSnapshots::default(),
            hold_writes: false,
            held_writes: VecDeque::new(),
            hold_loads: false,
            loads: VecDeque::new(),
            evaluate_loads_early: false,
            early_results: BTreeMap::new(),
            hold_shard_msgs: false,
            shard_msgs: BTreeMap::new(),
            scanned_ranges: Vec::new(),
            unreadable_prefix: None,
            failing_scans: None,
            corrupt_rows: Vec::new(),
            corrupt_block: None,
            failed_push_reads: Vec::new(),
            peer_frames: VecDeque::new(),
            link_resets: Vec::new(),
            topology: None,
            clients: BTreeMap::new(),
            closed: BTreeMap::new(),
            responses: Vec::new(),
            hook_calls: VecDeque::new(),
            persists: 0,
            syncs: 0,
            rows_written: 0,
            queries: 0,
            store_failures: 0,
            queue_warnings: Vec::new(),
        }
    }

    pub fn boot(&mut self, shard: usize) {
        let boot = BootInfo { store: self.store, incarnation: Incarnation(self.incarnation) };
        // Vary the timer jitter by node and incarnation, so that elections do not always have the same winner.
        let process_salt = (16 * self.store.0 as u8) ^ (self.incarnation as u8).wrapping_mul(37);
        let jitter = [(101 + shard as u8).wrapping_add(process_salt); 32];
        let seed = Seed { keys: [1 + shard as u8; 32], jitter };
        let config = ShardConfig { shard: ShardId(shard as u8), ..self.config.clone() };
        self.shards[shard] = Some(Shard::new(config, boot, seed, self.now).unwrap());
        self.run_until_idle();
    }

    pub fn boot_all(&mut self) {
        (0..self.shards.len()).for_each(|s| self.boot(s));
    }

    pub fn is_ready(&self) -> bool {
        self.shards.iter().all(|s| s.as_ref().is_some_and(|s| s.view().is_ready()))
    }

    /// Boots a new incarnation on the same disk. Held writes are lost.
    pub fn crash_and_restart(self) -> Self {
        let mut n = Self::unstarted(self.disk, self.incarnation + 1, self.config, self.now.wall.0);
        n.boot_all();
        n
    }

    /// Passes an input to a shard without polling the shard's outputs. This is realistic, because the runtime may also
    /// pass many inputs before it polls.
    pub fn feed(&mut self, shard: usize, input: Input) {
        if let Some(s) = &mut self.shards[shard] {
            s.handle(self.now, input);
        }
    }

    pub fn feed_and_run(&mut self, shard: usize, input: Input) {
        self.feed(shard, input);
        self.run_until_idle();
    }

    /// Opens a link to a peer that the test plays itself, and passes the store check on its behalf.
    pub fn link_fake_peer(&mut self, peer: PeerProcess) {
        (0..self.shards.len()).for_each(|shard| self.feed(shard, Input::PeerUp { peer }));
        for msg in [CheckMsg::Versions(Vec::new()), CheckMsg::Passed] {
            let frame = CheckFrame { to: Incarnation(self.incarnation), link: peer.link, msg }.encode();
            self.feed_and_run(0, Input::PeerFrame { node: peer.node, incarnation: peer.incarnation, frame });
        }
        self.peer_frames.retain(|(to, frame)| *to != peer.node || !CheckFrame::matches(frame));
    }

    /// Handles the shards' outputs, the expired timers and all work that is not held, until nothing is left. The clock
    /// does not advance.
    pub fn run_until_idle(&mut self) {
        while self.run_once() {}
    }

    /// Runs one iteration of [`Self::run_until_idle`]. Returns `false` if there was nothing to do.
    pub fn run_once(&mut self) -> bool {
        let mut progressed = false;
        for s in 0..self.shards.len() {
            while let Some(output) = self.shards[s].as_mut().and_then(Shard::poll_output) {
                progressed = true;
                self.handle_output(s, output);
            }
        }
        if !self.hold_loads {
            while self.complete_next_load() {
                progressed = true;
            }
        }
        if !self.hold_writes {
            while let Some((s, op, _)) = self.held_writes.pop_front() {
                progressed = true;
                let completion = Completion::Persisted(Ok(()));
                self.feed(s, Input::Completed { op, completion });
            }
        }
        if !self.hold_shard_msgs {
            let pairs: Vec<_> = self.shard_msgs.keys().copied().collect();
            for (from, to) in pairs {
                while self.shards[to].is_some() && self.feed_shard_msg(from, to) {
                    progressed = true;
                }
            }
        }
        for s in 0..self.shards.len() {
            let timeout = self.shards[s].as_ref().and_then(Shard::poll_timeout);
            if timeout.is_some_and(|(deadline, _)| deadline <= self.now.mono) {
                progressed = true;
                self.feed(s, Input::Deadline);
            }
        }
        progressed
    }

    fn handle_output(&mut self, s: usize, output: Output) {
        match output {
            Output::Write { conn, frames } => {
                let c = self.clients.get_mut(&conn.0).expect("the connection must have been opened");
                for f in frames {
                    c.unread_bytes += f.len() as u32;
                    if let Some(documents) = &mut c.documents {
                        documents.push(f);
                        continue;
                    }
                    c.decoder.feed(f);
                    while let Some(frame) = c.decoder.next().unwrap() {
                        c.inbox.push(frame);
                    }
                }
            }
            Output::Close { conn, reason } => {
                self.closed.insert(conn.0, reason);
                let cause = CloseCause::Requested;
                self.feed(s, Input::ConnClosed { conn, cause });
            }
            Output::ShardMsg { to, msg } => {
                let pair = (s, usize::from(to.0));
                self.shard_msgs.entry(pair).or_default().push_back(msg);
            }
            Output::Start { op, effect: Effect::Persist { batch, class } } => {
                self.persists += 1;
                self.syncs += u64::from(class == wukong_core::PersistClass::Sync);
                self.rows_written += batch.iter().count() as u64;
                if !self.hold_writes {
                    self.disk.write(&batch);
                }
                self.held_writes.push_back((s, op, batch));
            }
            Output::Start { op, effect: Effect::Load(load) } => {
                self.queries += load.queries.len() as u64;
                if self.evaluate_loads_early {
                    let completion = self.evaluate_load(&load);
                    self.early_results.insert((s, op), completion);
                }
                self.loads.push_back((s, op, load));
            }
            Output::ApiResponse { response, .. } => self.responses.push(response),
            Output::PeerFrame { to, frame, .. } => self.peer_frames.push_back((to, frame)),
            Output::Hook { id, call } => self.hook_calls.push_back((s, id, *call)),
            Output::PeerReset { to, .. } => self.link_resets.push(to),
            Output::Topology(topology) => self.topology = Some(*topology),
            Output::Observation(Observation::StoreFailed { .. }) => self.store_failures += 1,
            Output::Observation(Observation::QueueNearlyFull { pool, queue, length, .. }) => {
                self.queue_warnings.push((pool, queue, length));
            }
            Output::Observation(Observation::PushReadFailed { channel, .. }) => self.failed_push_reads.push(channel),
            Output::Observation(_) => {}
        }
    }

    /// Completes the oldest load. Returns false if there is none. A load sees every write that started before it, even
    /// a write that is still held.
    pub fn complete_next_load(&mut self) -> bool {
        self.complete_load_at(0)
    }

    /// Completes the load at `index` in `loads`. Returns false if there is none.
    pub fn complete_load_at(&mut self, index: usize) -> bool {
        let Some((s, op, load)) = self.loads.remove(index) else {
            return false;
        };
        for query in &load.queries {
            match query {
                Query::Range { family, from, to, .. } => self.scanned_ranges.push((*family, from.clone(), to.clone())),
                Query::Get { family: Family::Log, key } => {
                    self.scanned_ranges.push((Family::Log, key.clone(), key.clone()));
                }
                Query::Get { .. } => {}
            }
        }
        let early_result = self.early_results.remove(&(s, op));
        let completion = early_result.unwrap_or_else(|| self.evaluate_load(&load));
        self.feed(s, Input::Completed { op, completion });
        true
    }

    /// Fails all held loads with an I/O error.
    pub fn fail_loads(&mut self) {
        for (s, op, _) in core::mem::take(&mut self.loads) {
            self.feed(s, Input::Completed { op, completion: Completion::Loaded(Err(StoreFault::Io)) });
        }
        self.run_until_idle();
    }

    fn evaluate_load(&mut self, load: &Load) -> Completion {
        let mut disk = Cow::Borrowed(&self.disk);
        if self.hold_writes {
            self.held_writes.iter().for_each(|(_, _, b)| disk.to_mut().write(b));
        }
        let held = match self.snapshots.select(load, |slot| Disk::copy_meta_rows(&*disk, slot)) {
            Ok(held) => held,
            Err(fault) => return Completion::Loaded(Err(fault)),
        };
        let disk = held.as_deref().map_or(disk, Cow::Borrowed);
        let (unreadable_prefix, failing_scans) = (self.unreadable_prefix.as_ref(), self.failing_scans.as_ref());
        let (corrupt_rows, corrupt_block) = (&self.corrupt_rows[..], self.corrupt_block.as_ref());
        Completion::Loaded(execute_load(
            &FaultyDiskView { disk, unreadable_prefix, failing_scans, corrupt_rows, corrupt_block },
            load,
        ))
    }

    /// Makes the oldest held write durable.
    pub fn sync_next_write(&mut self) {
        let (s, op, batch) = self.held_writes.pop_front().expect("a write must be held");
        self.disk.write(&batch);
        let completion = Completion::Persisted(Ok(()));
        self.feed_and_run(s, Input::Completed { op, completion });
    }

    /// Makes all held writes durable at once and stops holding writes.
    pub fn release_writes(&mut self) {
        self.hold_writes = false;
        for (s, op, batch) in core::mem::take(&mut self.held_writes) {
            self.disk.write(&batch);
            let completion = Completion::Persisted(Ok(()));
            self.feed(s, Input::Completed { op, completion });
        }
        self.run_until_idle();
    }

    pub fn feed_shard_msg(&mut self, from: usize, to: usize) -> bool {
        let Some(msg) = self.shard_msgs.get_mut(&(from, to)).and_then(VecDeque::pop_front) else {
            return false;
        };
        let from = ShardId(from as u8);
        self.feed(to, Input::ShardMsg { from, msg });
        true
    }

    /// Delivers the oldest shard message from shard `from` to shard `to`. Returns whether a message was delivered.
    pub fn deliver_shard_msg(&mut self, from: usize, to: usize) -> bool {
        let delivered = self.shards[to].is_some() && self.feed_shard_msg(from, to);
        self.run_until_idle();
        delivered
    }

    /// Advances the clock of all shards by `ns` nanoseconds in one step.
    pub fn advance(&mut self, ns: u64) {
        self.now.mono.0 += ns;
        self.now.wall.0 += ns / 1_000_000;
        for s in 0..self.shards.len() {
            self.feed(s, Input::Deadline);
        }
        self.run_until_idle();
    }

    /// Advances time in steps of one second. Every open client sends a PING every 20 s, and the PONGs are discarded.
    pub fn idle_for_secs(&mut self, seconds: u64) {
        for s in 0..seconds {
            if s % 20 == 0 {
                let open: Vec<u64> = self.clients.keys().copied().collect();
                for c in open.into_iter().filter(|c| !self.closed.contains_key(c)).collect::<Vec<_>>() {
                    // 0x70 is an encoded PING.
                    self.send_bytes(c, &[0x70]);
                }
            }
            self.advance(SECOND);
        }
        for c in self.clients.values_mut() {
            c.inbox.retain(|f| *f != Frame::Pong);
        }
    }

    /// Closes the connection from the client side.
    pub fn close(&mut self, conn: u64) {
        let shard = self.clients[&conn].shard;
        self.closed.insert(conn, CloseReason::PeerDisconnect);
        let (conn, cause) = (ConnId(conn), CloseCause::Peer);
        self.feed_and_run(shard, Input::ConnClosed { conn, cause });
    }

    pub fn open(&mut self, shard: usize, conn: u64) {
        self.open_from(shard, conn, "127.0.0.1:1");
    }

    pub fn open_from(&mut self, shard: usize, conn: u64, peer: &str) {
        self.open_conn(shard, conn, Transport::Tcp, None, peer);
    }

    pub fn open_json(&mut self, shard: usize, conn: u64, transport: Transport) {
        self.open_conn(shard, conn, transport, Some(Vec::new()), "127.0.0.1:1");
    }

    fn open_conn(&mut self, shard: usize, conn: u64, transport: Transport, documents: Option<Vec<Bytes>>, peer: &str) {
        self.clients
            .insert(conn, Client { shard, decoder: Decoder::new(5), inbox: Vec::new(), documents, unread_bytes: 0 });
        let peer = peer.parse().unwrap();
        self.feed_and_run(shard, Input::ConnOpened { conn: ConnId(conn), transport, peer });
    }

    /// Takes the documents written to a JSON-RPC client since the last call.
    pub fn take_documents(&mut self, conn: u64) -> Vec<Bytes> {
        self.clients.get_mut(&conn).and_then(|c| c.documents.as_mut()).map(std::mem::take).unwrap_or_default()
    }

    pub fn send_bytes(&mut self, conn: u64, bytes: &[u8]) {
        let bytes = Bytes::copy_from_slice(bytes);
        let shard = self.clients[&conn].shard;
        let conn = ConnId(conn);
        self.feed_and_run(shard, Input::ConnReceived { conn, bytes });
    }

    /// Opens a connection on `shard` and sends a CONNECT. `conn` must be unique within the node.
    pub fn connect(&mut self, shard: usize, conn: u64, uid: &str, device: &str) {
        self.open(shard, conn);
        let frame = connect_frame(uid, device, "");
        self.send_bytes(conn, &frame);
    }

    /// Connects and asserts that the login succeeds immediately.
    pub fn log_in(&mut self, shard: usize, conn: u64, uid: &str) {
        self.connect(shard, conn, uid, "dev");
        match self.take_frames(conn).as_slice() {
            [Frame::ConnAck(a)] if a.reason == ReasonCode::SUCCESS => {}
            other => panic!("{uid}: {other:?}"),
        }
    }

    /// Sends `payload` to the user `to`. `msg_no` is the `client_msg_no`, by which the server recognizes a resend.
    pub fn send(&mut self, conn: u64, to: &str, msg_no: &str, payload: &str) {
        let frame = send_frame(to, msg_no, payload);
        self.send_bytes(conn, &frame);
    }

    pub fn take_frames(&mut self, conn: u64) -> Vec<Frame> {
        self.clients.get_mut(&conn).map(|c| std::mem::take(&mut c.inbox)).unwrap_or_default()
    }

    /// Reports to the shard that the client has read all bytes written so far. Without this call, the connection's
    /// output buffer only grows.
    pub fn drain_socket(&mut self, conn: u64) {
        let c = self.clients.get_mut(&conn).expect("the connection must have been opened");
        let (shard, bytes) = (c.shard, std::mem::take(&mut c.unread_bytes));
        self.feed_and_run(shard, Input::ConnDrained { conn: ConnId(conn), bytes });
    }

    /// Takes the new SENDACKs as (reason, seq, message id). Other frames are dropped.
    pub fn take_acks(&mut self, conn: u64) -> Vec<(ReasonCode, u64, i64)> {
        self.take_frames(conn)
            .iter()
            .filter_map(|f| match f {
                Frame::SendAck(a) => Some((a.reason, a.message_seq, a.message_id)),
                _ => None,
            })
            .collect()
    }

    /// Takes the new RECVs as (seq, DUP flag). Other frames are dropped.
    pub fn take_recvs(&mut self, conn: u64) -> Vec<(u64, bool)> {
        self.take_frames(conn)
            .iter()
            .filter_map(|f| match f {
                Frame::Recv(r) => Some((r.message_seq, r.flags.dup())),
                _ => None,
            })
            .collect()
    }

    /// Starts an API call on `shard` and runs until idle. Removes and returns the newest response, or returns `None` if
    /// there is none yet.
    pub fn call_on_shard(&mut self, shard: usize, request: ApiRequest) -> Option<ApiResponse> {
        let call = CallId(1);
        self.feed_and_run(shard, Input::Call { call, request });
        self.responses.pop()
    }

    /// Makes an API call on the shard that is responsible for it. Panics if the call does not complete immediately.
    pub fn call(&mut self, request: impl Into<ApiRequest>) -> ApiResponse {
        let request = request.into();
        let shard = request.target_shard(self.config.slots, self.config.shards);
        self.call_on_shard(usize::from(shard.0), request).expect("the call must complete immediately")
    }

    /// Makes a call that must succeed, and returns its typed response.
    pub fn request<R: RequestSpec>(&mut self, request: R) -> R::Response {
        let response = self.call(request);
        R::Response::from_response(response.clone()).unwrap_or_else(|| panic!("unexpected response: {response:?}"))
    }

    /// Proposes the slot command that deletes a channel. No request creates this command, but a stored slot log may
    /// contain it. Does nothing if the channel has no generation row.
    pub fn propose_channel_deletion(&mut self, channel: &ChannelKey) {
        let (slot, shard) = (slot_of(&channel.id, self.config.slots), self.shard_for_key(&channel.id));
        let Some(row) = self.disk.0.get(&(Family::Meta, keys::generation_row(slot, channel).to_vec())) else { return };
        let generation = GenerationRow::decode(&row.clone().into()).unwrap().generation;
        let command = Box::new(Command::Channel(ChannelCommand::Delete { channel: channel.clone(), generation }));
        let from = ShardId(shard as u8);
        let reply_to = Address { shard: ShardAddr::new(self.config.node, Incarnation(self.incarnation), from), id: 0 };
        let msg = ShardMsg::Request(ShardRequest::Propose { reply_to, slot, command });
        self.feed_and_run(shard, Input::ShardMsg { from, msg });
    }

    /// Returns the messages between `uid` and `peer` as (seq, payload).
    pub fn history(&mut self, uid: &str, peer: &str) -> Vec<(u64, String)> {
        let query = MessageSync {
            login_uid: uid.into(),
            channel_id: peer.into(),
            channel_type: 1,
            limit: 10_000,
            ..MessageSync::default()
        };
        match self.call(query) {
            ApiResponse::Messages(page) => {
                page.messages.iter().map(|m| (m.seq, String::from_utf8(m.payload.to_vec()).unwrap())).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    /// Returns the number of channels in memory, summed over all running shards.
    pub fn channel_count(&self) -> usize {
        self.shards.iter().flatten().map(|s| s.view().channels()).sum()
    }

    /// Returns the counter `name`, summed over all running shards. Panics if there is no such counter.
    pub fn counter(&self, name: &str) -> u64 {
        let counters = self.shards.iter().flatten().flat_map(|s| s.view().counters().iter());
        let values = counters.filter(|counter| counter.name == name).map(|counter| counter.value);
        values.reduce(|a, b| a + b).unwrap_or_else(|| panic!("unknown counter {name}"))
    }

    /// Returns the index of the shard that hosts the slot of `key`.
    pub fn shard_for_key(&self, key: &str) -> usize {
        usize::from(shard_of(slot_of(key, self.config.slots), self.config.shards).0)
    }

    /// Returns a uid that starts with `prefix` and whose slot is hosted by `shard`. That shard is then the user's
    /// authority.
    pub fn uid_on_shard(&self, shard: usize, prefix: &str) -> String {
        (0..).map(|i| format!("{prefix}{i}")).find(|u| self.shard_for_key(u) == shard).unwrap()
    }
}

pub fn connect_frame(uid: &str, device: &str, token: &str) -> BytesMut {
    connect_frame_with_flag(0, uid, device, token)
}

pub fn connect_frame_with_flag(device_flag: u8, uid: &str, device: &str, token: &str) -> BytesMut {
    versioned_connect_frame(5, device_flag, uid, device, token)
}

/// Encodes the CONNECT of the Flutter SDK 1.7.9. Without streams, its other frames equal those of version 5.
pub fn flutter_connect_frame(uid: &str) -> BytesMut {
    versioned_connect_frame(4, 0, uid, "0123456789abcdef0123456789abcdefF", "token")
}

fn versioned_connect_frame(version: u8, device_flag: u8, uid: &str, device: &str, token: &str) -> BytesMut {
    let connect = Connect {
        version,
        device_flag,
        device_id: Text::from(device),
        uid: Text::from(uid),
        token: Text::from(token),
        // A valid X25519 public key, in base64.
        client_key: Text::from("CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="),
        ..Connect::default()
    };
    let mut out = BytesMut::new();
    encode_connect(&connect, &mut out).unwrap();
    out
}

pub fn send_frame(to: &str, msg_no: &str, payload: &str) -> BytesMut {
    send_frame_with_seq(1, to, msg_no, payload)
}

pub fn send_frame_with_seq(client_seq: u32, to: &str, msg_no: &str, payload: &str) -> BytesMut {
    encode_to_bytes(Send { client_seq, ..plain_send(to, msg_no, payload) })
}

/// Encodes a SEND to a group, with `msg_no` as its payload.
pub fn group_send(to: &str, msg_no: &str) -> BytesMut {
    encode_to_bytes(Send { channel_type: 2, ..plain_send(to, msg_no, msg_no) })
}

/// Encodes a SEND that is delivered but not stored.
pub fn transient_send(to: &str, msg_no: &str) -> BytesMut {
    encode_to_bytes(Send { flags: Flags::NO_PERSIST, ..plain_send(to, msg_no, "x") })
}

/// Encodes a SEND whose message expires after `expire` seconds, or never if `expire` is 0.
pub fn expiring_send(to: &str, msg_no: &str, expire: u32) -> BytesMut {
    encode_to_bytes(Send { expire, ..plain_send(to, msg_no, "x") })
}

/// Encodes a SEND that is marked as encrypted but has a plaintext payload.
pub fn undecryptable_send(to: &str, msg_no: &str) -> BytesMut {
    encode_to_bytes(Send { setting: Setting::default(), ..plain_send(to, msg_no, "x") })
}

fn plain_send(to: &str, msg_no: &str, payload: &str) -> Send {
    Send {
        flags: Flags::RED_DOT,
        setting: Setting::NO_ENCRYPT,
        client_msg_no: Text::from(msg_no),
        channel_id: Text::from(to),
        channel_type: 1,
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        ..Send::default()
    }
}

fn encode_to_bytes(send: Send) -> BytesMut {
    let mut out = BytesMut::new();
    encode_send(&send, 5, &mut out).unwrap();
    out
}
