//! One shard, a store in memory and clients, in the rhythm of the real shell: all inputs of a wake-up, one drain, one
//! sync for everything that waits for the disk.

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

const MS: u64 = 1_000_000;

/// What the shard did since the tally was last taken.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardStats {
    /// Allocations inside the shard, and the time spent there (for printing only).
    pub allocs: AllocStats,
    pub shard_time: Duration,
    /// Accepted SENDs.
    pub acked: u64,
    /// RECVs that clients saw.
    pub delivered: u64,
    /// Rounds of the storage thread that something waited for.
    pub syncs: u64,
    /// Syncs of its round that each SENDACK came after, summed up.
    pub syncs_before_acks: u64,
    /// Batches handed to the storage thread, and their bytes.
    pub batches: u64,
    pub batch_bytes: u64,
    /// Loads started.
    pub loads: u64,
    /// Chunks handed in and vectored writes done: one read and one write of a socket each.
    pub reads: u64,
    pub writes: u64,
    /// Bytes of those writes.
    pub written_bytes: u64,
}

impl ShardStats {
    /// A count per accepted message.
    #[must_use]
    pub fn per_message(&self, count: u64) -> f64 {
        count as f64 / self.acked.max(1) as f64
    }
}

/// A shard and its surroundings.
pub struct World {
    shard: Shard,
    disk: MemoryStore,
    /// Memory of `disk`.
    disk_memory: i64,
    now: Now,
    clients: Vec<Session>,
    awaiting_sync: Vec<OpId>,
    completions: VecDeque<(OpId, Completion)>,
    next_msg_no: u64,
    /// Syncs since the round began.
    round_syncs: u64,
    stats: ShardStats,
    counting_instructions: bool,
    captured_batches: Option<Vec<WriteBatch>>,
}

/// What the shard does, by a name that valgrind is told: it counts from entry to return.
#[inline(never)]
fn run_in_shard<T>(shard: &mut Shard, work: impl FnOnce(&mut Shard) -> T) -> T {
    work(shard)
}

impl World {
    /// A shard that just became ready on an empty store.
    ///
    /// # Panics
    /// It does not become ready.
    #[must_use]
    pub fn new() -> World {
        let now = Now { mono: Instant(0), wall: WallTime(1_700_000_000_000) };
        let boot = BootInfo { store: StoreId(7), incarnation: Incarnation(1) };
        let seed = Seed { keys: [1; 32], jitter: [2; 32] };
        let shard = Shard::new(ShardConfig::default(), boot, seed, now).expect("the default configuration is possible");
        // Small, so that the gates also count what it costs to write over old steps.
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
        assert!(world.shard.view().is_ready(), "the shard does not become ready");
        world
    }

    /// The counts since the last call.
    pub fn take_stats(&mut self) -> ShardStats {
        std::mem::take(&mut self.stats)
    }

    /// What the shard does from now on is visible to `instructions.rs`.
    pub const fn count_instructions(&mut self) {
        self.counting_instructions = true;
    }

    /// The batches since the last call. From the first call on they are not written to the store in memory: nothing of them may
    /// be read again.
    pub fn take_batches(&mut self) -> Vec<WriteBatch> {
        self.captured_batches.replace(Vec::new()).unwrap_or_default()
    }

    /// Keys and values in the store, in bytes.
    #[must_use]
    pub fn stored_bytes(&self) -> usize {
        self.disk.bytes()
    }

    /// Memory that the store in memory holds, in bytes: zero where allocations are not counted.
    #[must_use]
    pub const fn store_memory(&self) -> i64 {
        self.disk_memory
    }

    /// Time in which nobody sends anything.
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

    /// Connects a user; returns the number of the connection.
    ///
    /// # Panics
    /// The shard refuses.
    pub fn connect(&mut self, uid: &str) -> usize {
        let conn = self.clients.len();
        let mut secret = [0x55; 32];
        secret[..8].copy_from_slice(&(conn as u64).to_le_bytes());
        let login = Login { device_id: format!("{uid}-1"), version: 5, ..Login::new(uid) };
        let mut out = BytesMut::new();
        self.clients.push(Session::start(&login, secret, 1_700_000_000_000, &mut out).expect("a short login"));
        let peer = ([127, 0, 0, 1], 1).into();
        self.handle_input(Input::ConnOpened { conn: ConnId(conn as u64), transport: Transport::Tcp, peer });
        self.receive_bytes(conn, out.freeze());
        self.run_until_idle();
        assert!(self.clients[conn].is_open(), "{uid} did not get in");
        conn
    }

    /// A wake-up in which each of `senders` sends one message to the user named beside it, then everything that
    /// follows from it, RECVACKs included.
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
            self.clients[*conn].send(&message, &mut out).expect("a short message");
            self.receive_bytes(*conn, out.freeze());
        }
        self.run_until_idle();
    }

    fn receive_bytes(&mut self, conn: usize, receive_bytes: Bytes) {
        self.stats.reads += 1;
        self.handle_input(Input::ConnReceived { conn: ConnId(conn as u64), bytes: receive_bytes });
    }

    fn handle_input(&mut self, input: Input) {
        let now = self.now;
        self.with_shard(|shard| shard.handle(now, input));
    }

    fn poll(&mut self) -> Option<Output> {
        self.with_shard(Shard::poll_output)
    }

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

    /// Until nothing happens any more.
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
                // Everything gathered while the last sync ran is in the next one.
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

    /// Whether handing in replies caused anything; executes the first of it.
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
                    // Completes with a later sync; nothing waits for it here.
                    PersistClass::Lazy => self.completions.push_back((op, Completion::Persisted(Ok(())))),
                }
            }
            Output::Start { op, effect: Effect::Load(load) } => {
                self.stats.loads += 1;
                let result = execute_load(&self.disk, &load);
                self.completions.push_back((op, Completion::Loaded(result)));
            }
            Output::Close { conn, reason } => panic!("connection {conn} was closed: {reason:?}"),
            Output::ShardMsg { .. } => panic!("one shard sends no mail"),
            Output::ApiResponse { .. }
            | Output::PeerFrame { .. }
            | Output::PeerReset { .. }
            | Output::Hook { .. }
            | Output::Observation(_) => {}
        }
    }

    /// A client reads a frame, and answers a RECV.
    fn client_receive(&mut self, conn: usize, frame: Bytes, replies: &mut Vec<(usize, Bytes)>) {
        let session = &mut self.clients[conn];
        session.feed(frame);
        while let Some(event) = session.poll().expect("the shard speaks the protocol") {
            match event {
                Event::SendAck(ack) => {
                    assert_eq!(ack.reason, ReasonCode::SUCCESS, "a SEND was refused");
                    self.stats.acked += 1;
                    self.stats.syncs_before_acks += self.round_syncs;
                }
                Event::Recv(recv) => {
                    self.stats.delivered += 1;
                    let mut out = BytesMut::new();
                    session.recv_ack(&recv, &mut out).expect("a seq that was received");
                    replies.push((conn, out.freeze()));
                }
                Event::Open { .. } => {}
                other => panic!("unexpected: {other:?}"),
            }
        }
    }
}

impl Default for World {
    fn default() -> World {
        World::new()
    }
}

/// `count` pairs of connected users; each sender with the user it writes to. Every channel has one message.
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
