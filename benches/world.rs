//! A benchmark harness that runs one shard on a [`Node`] with scripted clients, and measures it.
//!
//! In each turn (one iteration of the event loop), the node delivers all inputs, executes the outputs, and then
//! completes all pending storage writes with a single sync (a simulated fsync). A *round* is one call of
//! [`World::run_round`].

use std::time::Duration;

use bytes::{Bytes, BytesMut};
use wukong_client::session::{Event, Login, OutgoingMessage, Session};
use wukong_core::ids::{ConnId, Incarnation};
use wukong_core::rng::Seed;
use wukong_core::store::{MemoryStore, WriteBatch};
use wukong_core::{BootInfo, Effect, Input, Output, PersistClass, Shard, ShardConfig, Transport};
use wukong_proto::{Flags, ReasonCode, Text};
use wukong_testkit::{Node, Observer, START_WALL_MS};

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

/// Plays the clients of the shard, and counts its work.
#[derive(Default)]
struct Meter {
    clients: Vec<Session>,
    /// RECVACKs that have not been passed to the shard yet, as (connection, bytes).
    replies: Vec<(usize, Bytes)>,
    /// Whether a write of the current turn has requested a sync.
    needs_sync: bool,
    /// Syncs since the start of the current round.
    round_syncs: u64,
    stats: ShardStats,
    counting_instructions: bool,
    /// If `Some`, write batches are collected here instead of being written to the store.
    captured_batches: Option<Vec<WriteBatch>>,
}

/// Runs `work` in a function that is never inlined, so that valgrind can find it by name. `instructions.rs` makes
/// valgrind count only the instructions inside this function.
#[inline(never)]
fn run_in_shard<T>(work: impl FnOnce() -> T) -> T {
    work()
}

impl Observer for Meter {
    fn on_output(&mut self, output: &mut Output) -> Option<Input> {
        match output {
            Output::Write { conn, frames } => {
                let size: usize = frames.iter().map(Bytes::len).sum();
                self.stats.writes += 1;
                self.stats.written_bytes += size as u64;
                for frame in std::mem::take(frames) {
                    self.client_receive(conn.0 as usize, frame);
                }
                return Some(Input::ConnDrained { conn: *conn, bytes: size as u32 });
            }
            Output::Start { effect: Effect::Persist { batch, class }, .. } => {
                self.stats.batches += 1;
                self.stats.batch_bytes += batch.bytes() as u64;
                // In the real storage layer, a lazy write waits to share the sync of other writes. The harness counts
                // no sync for it.
                self.needs_sync |= *class == PersistClass::Sync;
                if let Some(captured_batches) = &mut self.captured_batches {
                    captured_batches.push(std::mem::take(batch));
                }
            }
            Output::Start { effect: Effect::Load(_), .. } => self.stats.loads += 1,
            Output::Close { conn, reason } => panic!("connection {conn} was closed: {reason:?}"),
            _ => {}
        }
        None
    }

    /// Measures `work`: either its instructions, or its allocations and time.
    fn run_shard<T>(&mut self, work: impl FnOnce() -> T) -> T {
        if self.counting_instructions {
            return run_in_shard(work);
        }
        let start = std::time::Instant::now();
        let (result, allocs) = count_allocs(work);
        self.stats.allocs += allocs;
        self.stats.shard_time += start.elapsed();
        result
    }
}

impl Meter {
    /// Delivers a frame to a client. If it is a RECV, appends the client's RECVACK to `replies`.
    fn client_receive(&mut self, conn: usize, frame: Bytes) {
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
                    self.replies.push((conn, out.freeze()));
                }
                Event::Open { .. } => {}
                other => panic!("unexpected client event: {other:?}"),
            }
        }
    }
}

/// One shard together with its in-memory store, simulated clock and clients.
pub struct World {
    node: Node<Meter>,
    next_msg_no: u64,
}

impl World {
    /// Creates a shard with an empty store and runs it until it is ready.
    ///
    /// # Panics
    /// Panics if the shard does not become ready.
    #[must_use]
    pub fn new() -> World {
        let mut node = Node::unstarted(MemoryStore::default(), 1, ShardConfig::default(), START_WALL_MS);
        let boot = BootInfo { store: node.store, incarnation: Incarnation(node.incarnation) };
        let seed = Seed { keys: [1; 32], jitter: [2; 32] };
        let shard = Shard::new(node.config.clone(), boot, seed, node.now).expect("the default config is valid");
        // Use a small timeline (the ring buffer of diagnostic events), so that the measurements include the cost of
        // overwriting old events.
        node.shards[0] = Some(shard.with_timeline(2 * wukong_core::limits::TIMELINE_BLOCK_BYTES));
        let mut world = World { node, next_msg_no: 0 };
        world.run_until_idle();
        assert!(world.node.is_ready(), "the shard did not become ready");
        world
    }

    /// Returns the counts since the previous call, and resets them.
    pub fn take_stats(&mut self) -> ShardStats {
        std::mem::take(&mut self.node.observer.stats)
    }

    /// Starts counting the shard's instructions for `instructions.rs`. Allocations and time are no longer recorded.
    pub const fn count_instructions(&mut self) {
        self.node.observer.counting_instructions = true;
    }

    /// Returns the write batches captured since the previous call.
    ///
    /// The first call enables capturing. From then on, batches are not written to the in-memory store. The workload
    /// must therefore not make the shard read data that was written after the first call.
    pub fn take_batches(&mut self) -> Vec<WriteBatch> {
        self.node.observer.captured_batches.replace(Vec::new()).unwrap_or_default()
    }

    /// Returns the total size of the keys and values in the store, in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.node.disk.bytes()
    }

    /// Returns the heap bytes held by the in-memory store, or 0 if the counting allocator is not installed.
    #[must_use]
    pub fn store_memory(&self) -> i64 {
        count_allocs(|| self.node.disk.clone()).1.live_bytes
    }

    /// Advances the clock by `duration` without client traffic, and fires the timers that expire.
    pub fn idle_for(&mut self, duration: Duration) {
        let end = self.node.now.mono.0 + duration.as_nanos() as u64;
        while let Some((at, _)) =
            self.node.shards[0].as_ref().and_then(Shard::poll_timeout).filter(|(at, _)| at.0 <= end)
        {
            let elapsed = at.0.saturating_sub(self.node.now.mono.0);
            self.node.now.mono.0 += elapsed;
            self.node.now.wall.0 += elapsed / MS;
            self.run_until_idle();
        }
        self.node.now.mono.0 = end;
    }

    /// Connects a client, logs it in as `uid`, and returns the index of the connection.
    ///
    /// # Panics
    /// Panics if the shard rejects the login.
    pub fn connect(&mut self, uid: &str) -> usize {
        let conn = self.node.observer.clients.len();
        let mut secret = [0x55; 32];
        secret[..8].copy_from_slice(&(conn as u64).to_le_bytes());
        let login = Login { device_id: format!("{uid}-1"), version: 5, ..Login::new(uid) };
        let mut out = BytesMut::new();
        let session =
            Session::start(&login, secret, 1_700_000_000_000, &mut out).expect("CONNECT should fit in a frame");
        self.node.observer.clients.push(session);
        let peer = ([127, 0, 0, 1], 1).into();
        self.node.feed(0, Input::ConnOpened { conn: ConnId(conn as u64), transport: Transport::Tcp, peer });
        self.receive_bytes(conn, out.freeze());
        self.run_until_idle();
        assert!(self.node.observer.clients[conn].is_open(), "login failed for {uid}");
        conn
    }

    /// Advances the clock by 1 ms and sends one message for each (connection, recipient uid) in `senders`, all in one
    /// turn. Then runs the shard until it is idle, which includes handling the RECVACKs.
    pub fn run_round(&mut self, senders: &[(usize, Text)], payload: &[u8]) {
        self.node.observer.round_syncs = 0;
        self.node.now.mono.0 += MS;
        self.node.now.wall.0 += 1;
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
            self.node.observer.clients[*conn].send(&message, &mut out).expect("SEND should fit in a frame");
            self.receive_bytes(*conn, out.freeze());
        }
        self.run_until_idle();
    }

    fn receive_bytes(&mut self, conn: usize, bytes: Bytes) {
        self.node.observer.stats.reads += 1;
        self.node.feed(0, Input::ConnReceived { conn: ConnId(conn as u64), bytes });
    }

    /// Runs turns until the shard has no more work, and passes the clients' RECVACKs back to it.
    fn run_until_idle(&mut self) {
        while self.node.run_once() {
            let meter = &mut self.node.observer;
            // Group commit: one sync completes all writes of the turn.
            if std::mem::take(&mut meter.needs_sync) {
                meter.stats.syncs += 1;
                meter.round_syncs += 1;
            }
            for (conn, bytes) in std::mem::take(&mut meter.replies) {
                self.receive_bytes(conn, bytes);
            }
        }
        // The list would count as memory of the shard.
        self.node.scanned_ranges = Vec::new();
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
