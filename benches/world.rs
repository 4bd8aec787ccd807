//! A benchmark harness that runs one shard with an in-memory store and scripted clients.
//!
//! The harness drives the shard as the real runtime does: it delivers all inputs of a turn (one iteration of the event
//! loop), executes the outputs, and then completes all pending storage writes with a single sync (a simulated fsync). A
//! *round* is one call of [`World::run_round`].

use std::collections::VecDeque;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use wukong_client::session::{Event, Login, OutgoingMessage, Session};
use wukong_core::ids::{ConnId, Incarnation, OpId, StoreId};
use wukong_core::rng::Seed;
use wukong_core::store::{MemoryStore, WriteBatch, execute_load};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{BootInfo, Completion, Effect, Input, Output, PersistClass, Shard, ShardConfig, Transport};
use wukong_proto::{Flags, ReasonCode, Text};

use crate::counting::{AllocStats, count_allocs};

/// Nanoseconds per millisecond.
const MS: u64 = 1_000_000;

/// Counts of the shard's work since the last call to [`World::take_stats`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Allocations made inside the shard.
    pub allocs: AllocStats,
    /// Wall-clock time spent inside the shard. It is only printed, never asserted.
    pub shard_time: Duration,
    /// SENDs that were acknowledged with success.
    pub acked: u64,
    /// RECV frames that clients received.
    pub delivered: u64,
    /// Simulated syncs. Each one completes all writes that were waiting for a sync.
    pub syncs: u64,
    /// The number of syncs that each SENDACK waited for, counted from the start of its round and summed over all
    /// SENDACKs.
    pub syncs_before_acks: u64,
    /// Write batches submitted to storage.
    pub batches: u64,
    /// The total size of the write batches, in bytes.
    pub batch_bytes: u64,
    /// Storage reads that the shard started.
    pub loads: u64,
    /// Socket reads: chunks of client bytes delivered to the shard.
    pub reads: u64,
    /// Socket writes. A vectored write of several frames counts as one.
    pub writes: u64,
    /// Bytes written to sockets.
    pub written_bytes: u64,
}

impl ShardStats {
    /// Returns `count` divided by the number of acknowledged messages, or `count` itself if there are none.
    #[must_use]
    pub fn per_message(&self, count: u64) -> f64 {
        count as f64 / self.acked.max(1) as f64
    }
}

/// One shard together with its in-memory store, simulated clock and clients.
pub struct World {
    shard: Shard,
    disk: MemoryStore,
    /// Heap bytes held by `disk`.
    disk_memory: i64,
    now: Now,
    clients: Vec<Session>,
    /// Writes that the next sync completes.
    awaiting_sync: Vec<OpId>,
    /// Completed storage operations that have not been passed to the shard yet.
    completions: VecDeque<(OpId, Completion)>,
    next_msg_no: u64,
    /// Syncs since the start of the current round.
    round_syncs: u64,
    stats: ShardStats,
    counting_instructions: bool,
    /// If `Some`, write batches are collected here instead of being written to `disk`.
    captured_batches: Option<Vec<WriteBatch>>,
}

/// Runs `work` in a function that is never inlined, so that valgrind can find it by name. `instructions.rs` makes
/// valgrind count only the instructions inside this function.
#[inline(never)]
fn run_in_shard<T>(shard: &mut Shard, work: impl FnOnce(&mut Shard) -> T) -> T {
    work(shard)
}

impl World {
    /// Creates a shard with an empty store and runs it until it is ready.
    ///
    /// # Panics
    /// Panics if the shard does not become ready.
    #[must_use]
    pub fn new() -> World {
        let now = Now { mono: Instant(0), wall: WallTime(1_700_000_000_000) };
        let boot = BootInfo { store: StoreId(7), incarnation: Incarnation(1) };
        let seed = Seed { keys: [1; 32], jitter: [2; 32] };
        let shard = Shard::new(ShardConfig::default(), boot, seed, now).expect("the default config is valid");
        // Use a small timeline (the ring buffer of diagnostic events), so that the measurements include the cost of
        // overwriting old events.
        let shard = shard.with_timeline(2 * wukong_core::limits::TIMELINE_BLOCK_BYTES);
        let mut world = World {
            shard,
            disk: MemoryStore::default(),
            disk_memory: 0,
            now,
            clients: Vec::new(),
            awaiting_sync: Vec::new(),
            completions: VecDeque::new(),
            next_msg_no: 0,
            round_syncs: 0,
            stats: ShardStats::default(),
            counting_instructions: false,
            captured_batches: None,
        };
        world.run_until_idle();
        assert!(world.shard.view().is_ready(), "the shard did not become ready");
        world
    }

    /// Returns the counts since the previous call, and resets them.
    pub fn take_stats(&mut self) -> ShardStats {
        std::mem::take(&mut self.stats)
    }

    /// Starts counting the shard's instructions for `instructions.rs`. Allocations and time are no longer recorded.
    pub const fn count_instructions(&mut self) {
        self.counting_instructions = true;
    }

    /// Returns the write batches captured since the previous call.
    ///
    /// The first call enables capturing. From then on, batches are not written to the in-memory store. The workload
    /// must therefore not make the shard read data that was written after the first call.
    pub fn take_batches(&mut self) -> Vec<WriteBatch> {
        self.captured_batches.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns the total size of the keys and values in the store, in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.disk.bytes()
    }

    /// Returns the heap bytes held by the in-memory store, or 0 if the counting allocator is not installed.
    #[must_use]
    pub const fn store_memory(&self) -> i64 {
        self.disk_memory
    }

    /// Advances the clock by `duration` without client traffic, and fires the timers that expire.
    pub fn idle_for(&mut self, duration: Duration) {
        let end = self.now.mono.0 + duration.as_nanos() as u64;
        while let Some((at, _)) = self.shard.poll_timeout().filter(|(at, _)| at.0 <= end) {
            let elapsed = at.0.saturating_sub(self.now.mono.0);
            self.now.mono.0 += elapsed;
            self.now.wall.0 += elapsed / MS;
            self.run_until_idle();
        }
        self.now.mono.0 = end;
    }

    /// Connects a client, logs it in as `uid`, and returns the index of the connection.
    ///
    /// # Panics
    /// Panics if the shard rejects the login.
    pub fn connect(&mut self, uid: &str) -> usize {
        let conn = self.clients.len();
        let mut secret = [0x55; 32];
        secret[..8].copy_from_slice(&(conn as u64).to_le_bytes());
        let login = Login { device_id: format!("{uid}-1"), version: 5, ..Login::new(uid) };
        let mut out = BytesMut::new();
        self.clients
            .push(Session::start(&login, secret, 1_700_000_000_000, &mut out).expect("CONNECT should fit in a frame"));
        let peer = ([127, 0, 0, 1], 1).into();
        self.handle_input(Input::ConnOpened { conn: ConnId(conn as u64), transport: Transport::Tcp, peer });
        self.receive_bytes(conn, out.freeze());
        self.run_until_idle();
        assert!(self.clients[conn].is_open(), "login failed for {uid}");
        conn
    }

    /// Advances the clock by 1 ms and sends one message for each (connection, recipient uid) in `senders`, all in one
    /// turn. Then runs the shard until it is idle, which includes handling the RECVACKs.
    pub fn run_round(&mut self, senders: &[(usize, Text)], payload: &[u8]) {
        self.round_syncs = 0;
        self.now.mono.0 += MS;
        self.now.wall.0 += 1;
        for (conn, to) in senders {
            self.next_msg_no += 1;
            let msg_no = self.next_msg_no;
            let message = OutgoingMessage {
                client_seq: msg_no as u32,
                client_msg_no: &format!("{msg_no:08x}-aaaa-4bbb-8ccc-{:012x}", msg_no.wrapping_mul(0x9E37_79B9)).into(),
                channel_id: to,
                channel_type: 1,
                flags: Flags::RED_DOT,
                payload,
            };
            let mut out = BytesMut::new();
            self.clients[*conn].send(&message, &mut out).expect("SEND should fit in a frame");
            self.receive_bytes(*conn, out.freeze());
        }
        self.run_until_idle();
    }

    fn receive_bytes(&mut self, conn: usize, bytes: Bytes) {
        self.stats.reads += 1;
        self.handle_input(Input::ConnReceived { conn: ConnId(conn as u64), bytes });
    }

    fn handle_input(&mut self, input: Input) {
        let now = self.now;
        self.with_shard(|shard| shard.handle(now, input));
    }

    fn poll(&mut self) -> Option<Output> {
        self.with_shard(Shard::poll_output)
    }

    /// Runs `work` on the shard and measures it: either its instructions, or its allocations and time.
    fn with_shard<T>(&mut self, work: impl FnOnce(&mut Shard) -> T) -> T {
        if self.counting_instructions {
            return run_in_shard(&mut self.shard, work);
        }
        let (shard, start) = (&mut self.shard, std::time::Instant::now());
        let (result, allocs) = count_allocs(|| work(shard));
        self.stats.allocs += allocs;
        self.stats.shard_time += start.elapsed();
        result
    }

    /// Executes outputs, completes storage operations and fires expired timers until the shard has no more work.
    fn run_until_idle(&mut self) {
        loop {
            let mut replies = Vec::new();
            while let Some(output) = self.poll() {
                self.execute(output, &mut replies);
            }
            for (conn, bytes) in replies.drain(..) {
                self.receive_bytes(conn, bytes);
            }
            if self.completions.is_empty() && !self.awaiting_sync.is_empty() {
                // Group commit: one sync completes all writes that are waiting.
                self.stats.syncs += 1;
                self.round_syncs += 1;
                let synced = self.awaiting_sync.drain(..).map(|op| (op, Completion::Persisted(Ok(()))));
                self.completions.extend(synced);
            }
            if let Some((op, completion)) = self.completions.pop_front() {
                self.handle_input(Input::Completed { op, completion });
                while let Some((op, completion)) = self.completions.pop_front() {
                    self.handle_input(Input::Completed { op, completion });
                }
            } else if self.shard.poll_timeout().is_some_and(|(at, _)| at <= self.now.mono) {
                self.handle_input(Input::Deadline);
            } else if !self.execute_next_output(&mut replies) {
                return;
            }
        }
    }

    /// Executes the shard's next output and passes the clients' replies (RECVACKs) back to the shard. Returns `false`
    /// if the shard has no output.
    fn execute_next_output(&mut self, replies: &mut Vec<(usize, Bytes)>) -> bool {
        let Some(output) = self.poll() else {
            return false;
        };
        self.execute(output, replies);
        for (conn, bytes) in replies.drain(..) {
            self.receive_bytes(conn, bytes);
        }
        true
    }

    fn execute(&mut self, output: Output, replies: &mut Vec<(usize, Bytes)>) {
        match output {
            Output::Write { conn, frames } => {
                let size: usize = frames.iter().map(Bytes::len).sum();
                self.stats.writes += 1;
                self.stats.written_bytes += size as u64;
                for frame in frames {
                    self.client_receive(conn.0 as usize, frame, replies);
                }
                self.handle_input(Input::ConnDrained { conn, bytes: size as u32 });
            }
            Output::Start { op, effect: Effect::Persist { batch, class } } => {
                self.stats.batches += 1;
                self.stats.batch_bytes += batch.bytes() as u64;
                match &mut self.captured_batches {
                    Some(captured_batches) => captured_batches.push(batch),
                    None => self.disk_memory += count_allocs(|| self.disk.write(&batch)).1.live_bytes,
                }
                match class {
                    PersistClass::Sync => self.awaiting_sync.push(op),
                    // In the real storage layer, a lazy write waits to share the sync of other writes. The harness
                    // counts no sync for it and completes it immediately.
                    PersistClass::Lazy => self.completions.push_back((op, Completion::Persisted(Ok(())))),
                }
            }
            Output::Start { op, effect: Effect::Load(load) } => {
                self.stats.loads += 1;
                let result = execute_load(&self.disk, &load);
                self.completions.push_back((op, Completion::Loaded(result)));
            }
            Output::Close { conn, reason } => panic!("connection {conn} was closed: {reason:?}"),
            Output::ShardMsg { .. } => panic!("unexpected shard message: there is only one shard"),
            // These outputs do not affect the measurements.
            Output::ApiResponse { .. }
            | Output::PeerFrame { .. }
            | Output::PeerReset { .. }
            | Output::Hook { .. }
            | Output::Topology(_)
            | Output::Observation(_) => {}
        }
    }

    /// Delivers a frame to a client. If it is a RECV, appends the client's RECVACK to `replies`.
    fn client_receive(&mut self, conn: usize, frame: Bytes, replies: &mut Vec<(usize, Bytes)>) {
        let session = &mut self.clients[conn];
        session.feed(frame);
        while let Some(event) = session.poll().expect("the shard should send valid frames") {
            match event {
                Event::SendAck(ack) => {
                    assert_eq!(ack.reason, ReasonCode::SUCCESS, "the shard rejected a SEND");
                    self.stats.acked += 1;
                    self.stats.syncs_before_acks += self.round_syncs;
                }
                Event::Recv(recv) => {
                    self.stats.delivered += 1;
                    let mut out = BytesMut::new();
                    session.recv_ack(&recv, &mut out).expect("a received seq should fit in a RECVACK");
                    replies.push((conn, out.freeze()));
                }
                Event::Open { .. } => {}
                other => panic!("unexpected client event: {other:?}"),
            }
        }
    }
}

impl Default for World {
    fn default() -> World {
        World::new()
    }
}

/// Connects `count` pairs of users and sends one message per pair to create its channel.
///
/// Returns the sender's connection index and the recipient's uid for each pair.
#[must_use]
pub fn connect_pairs(world: &mut World, count: usize) -> Vec<(usize, Text)> {
    let pairs: Vec<(usize, Text)> = (0..count)
        .map(|i| {
            let sender = world.connect(&format!("sender{i:05}"));
            world.connect(&format!("receiver{i:05}"));
            (sender, format!("receiver{i:05}").into())
        })
        .collect();
    world.run_round(&pairs, b"the first message");
    pairs
}
