//! Basic chat scenarios on a single shard. The tests exchange wire frames with the shard and control when the writes to
//! its in-memory store complete.

use crate::support::Disk;
use bytes::{Bytes, BytesMut};
use std::collections::{BTreeMap, VecDeque};
use wukong_core::api::{ApiRequest, ApiResponse, ConversationSync, MessageSync, SetToken};
use wukong_core::error::StoreFault;
use wukong_core::ids::{CallId, ConnId, Incarnation, OpId, StoreId};
use wukong_core::rng::Seed;
use wukong_core::store::{Family, Load, WriteBatch, execute_load};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{
    BootInfo, CloseCause, CloseReason, Completion, Effect, Input, Output, PersistClass, Shard, ShardConfig, Transport,
};
use wukong_proto::{
    Connect, Decoder, Flags, Frame, ReasonCode, RecvAck, Send, Setting, Text, encode, encode_connect, encode_send,
};

const SECOND: u64 = 1_000_000_000;

/// One shard with its disk and its binary protocol clients.
struct World {
    shard: Shard,
    disk: Disk,
    now: Now,
    /// Writes that have started but are not durable yet, oldest first.
    held_writes: VecDeque<(OpId, WriteBatch)>,
    hold_writes: bool,
    /// Number of completed syncs.
    syncs: usize,
    /// For each connection, its decoder and the received frames that the test has not taken yet.
    inbox: BTreeMap<u64, (Decoder, Vec<Frame>)>,
    closed: BTreeMap<u64, CloseReason>,
    responses: Vec<ApiResponse>,
    loads: VecDeque<(OpId, Load)>,
}

fn config() -> ShardConfig {
    ShardConfig::default()
}

impl World {
    fn boot(disk: Disk, incarnation: u64, config: ShardConfig, wall_ms: u64) -> Self {
        let now = Now { mono: Instant(0), wall: WallTime(wall_ms) };
        let boot = BootInfo { store: StoreId(7), incarnation: Incarnation(incarnation) };
        let seed = Seed { keys: [1; 32], jitter: [2; 32] };
        let shard = Shard::new(config, boot, seed, now).unwrap();
        let mut w = Self {
            shard,
            disk,
            now,
            held_writes: VecDeque::new(),
            hold_writes: false,
            syncs: 0,
            inbox: BTreeMap::new(),
            closed: BTreeMap::new(),
            responses: Vec::new(),
            loads: VecDeque::new(),
        };
        w.run_until_idle();
        assert!(w.shard.view().is_ready(), "the shard must be ready after boot");
        w
    }

    fn new() -> Self {
        Self::boot(Disk::default(), 1, config(), 1_700_000_000_000)
    }

    fn feed_and_run(&mut self, input: Input) {
        self.shard.handle(self.now, input);
        self.run_until_idle();
    }

    /// Executes outputs until none are left. Loads (storage reads) complete immediately. So do writes, unless
    /// `hold_writes` is set.
    fn run_until_idle(&mut self) {
        loop {
            let mut completions = Vec::new();
            while let Some(output) = self.shard.poll_output() {
                match output {
                    Output::Write { conn, frames } => {
                        let (decoder, inbox) =
                            self.inbox.entry(conn.0).or_insert_with(|| (Decoder::new(5), Vec::new()));
                        for f in frames {
                            decoder.feed(f);
                            while let Some(frame) = decoder.next().unwrap() {
                                inbox.push(frame);
                            }
                        }
                    }
                    Output::Close { conn, reason } => {
                        self.closed.insert(conn.0, reason);
                        self.shard.handle(self.now, Input::ConnClosed { conn, cause: CloseCause::Requested });
                    }
                    Output::Start { op, effect: Effect::Persist { batch, class } } => {
                        if self.hold_writes {
                            self.held_writes.push_back((op, batch));
                        } else {
                            self.disk.write(&batch);
                            self.syncs += usize::from(class == PersistClass::Sync);
                            completions.push((op, Completion::Persisted(Ok(()))));
                        }
                    }
                    Output::Start { op, effect: Effect::Load(load) } => self.loads.push_back((op, load)),
                    Output::ApiResponse { response, .. } => self.responses.push(response),
                    Output::ShardMsg { .. } => panic!("unexpected shard message: there is only one shard"),
                    Output::Hook { .. } => panic!("unexpected hook call: no hooks are configured"),
                    Output::PeerFrame { .. } | Output::PeerReset { .. } | Output::Topology(_) => {
                        panic!("unexpected peer output: there is only one node")
                    }
                    Output::Observation(_) => {}
                }
            }
            // A load sees every write that started before it, even if the write has not completed.
            while let Some((op, load)) = self.loads.pop_front() {
                let mut snapshot = self.disk.clone();
                self.held_writes.iter().for_each(|(_, b)| snapshot.write(b));
                completions.push((op, Completion::Loaded(execute_load(&snapshot, &load))));
            }
            if completions.is_empty() {
                if self.shard.poll_timeout().is_some_and(|(deadline, _)| deadline <= self.now.mono) {
                    self.shard.handle(self.now, Input::Deadline);
                    continue;
                }
                return;
            }
            for (op, completion) in completions {
                self.shard.handle(self.now, Input::Completed { op, completion });
            }
        }
    }

    /// Makes the oldest held write durable.
    fn sync_next_write(&mut self) {
        let (op, batch) = self.held_writes.pop_front().expect("a write must be held");
        self.disk.write(&batch);
        self.syncs += 1;
        self.feed_and_run(Input::Completed { op, completion: Completion::Persisted(Ok(())) });
    }

    fn sync_all_writes(&mut self) {
        self.hold_writes = false;
        while !self.held_writes.is_empty() {
            self.sync_next_write();
        }
    }

    fn advance(&mut self, ns: u64) {
        self.now.mono.0 += ns;
        self.now.wall.0 += ns / 1_000_000;
        self.feed_and_run(Input::Deadline);
    }

    fn open(&mut self, conn: u64) {
        let peer = "127.0.0.1:1".parse().unwrap();
        self.feed_and_run(Input::ConnOpened { conn: ConnId(conn), transport: Transport::Tcp, peer });
    }

    fn send_bytes(&mut self, conn: u64, bytes: &[u8]) {
        self.feed_and_run(Input::ConnReceived { conn: ConnId(conn), bytes: Bytes::copy_from_slice(bytes) });
    }

    fn connect(&mut self, conn: u64, uid: &str) -> ReasonCode {
        self.connect_as(conn, uid, "dev", "")
    }

    fn connect_as(&mut self, conn: u64, uid: &str, device: &str, token: &str) -> ReasonCode {
        self.open(conn);
        let connect = Connect {
            version: 5,
            device_id: Text::from(device),
            uid: Text::from(uid),
            token: Text::from(token),
            client_key: Text::from("CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA="),
            ..Connect::default()
        };
        let mut out = BytesMut::new();
        encode_connect(&connect, &mut out).unwrap();
        self.send_bytes(conn, &out);
        match self.take_frames(conn).as_slice() {
            [Frame::ConnAck(ack)] => ack.reason,
            other => panic!("expected one CONNACK, got {other:?}"),
        }
    }

    fn send(&mut self, conn: u64, to: &str, msg_no: &str, payload: &str) {
        let frame = send_frame(to, msg_no, payload);
        self.send_bytes(conn, &frame);
    }

    fn take_frames(&mut self, conn: u64) -> Vec<Frame> {
        self.inbox.get_mut(&conn).map(|(_, f)| std::mem::take(f)).unwrap_or_default()
    }

    /// Takes the connection's only new frame, which must be a SENDACK. Returns (reason, seq, message id).
    fn take_ack(&mut self, conn: u64) -> (ReasonCode, u64, i64) {
        match self.take_frames(conn).as_slice() {
            [Frame::SendAck(a)] => (a.reason, a.message_seq, a.message_id),
            other => panic!("expected one SENDACK, got {other:?}"),
        }
    }

    fn call(&mut self, request: ApiRequest) -> ApiResponse {
        self.feed_and_run(Input::Call { call: CallId(1), request });
        self.responses.pop().expect("the call must complete immediately")
    }

    fn history(&mut self, uid: &str, peer: &str) -> Vec<(u64, String)> {
        let query =
            MessageSync { login_uid: uid.into(), channel_id: peer.into(), channel_type: 1, ..MessageSync::default() };
        match self.call(query.into()) {
            ApiResponse::Messages(page) => {
                page.messages.iter().map(|m| (m.seq, String::from_utf8(m.payload.to_vec()).unwrap())).collect()
            }
            other => panic!("{other:?}"),
        }
    }

    fn crash_and_restart(self, incarnation: u64) -> Self {
        // Held writes are lost. Completed writes survive.
        Self::boot(self.disk, incarnation, config(), self.now.wall.0)
    }
}

fn send_frame(to: &str, msg_no: &str, payload: &str) -> BytesMut {
    let send = Send {
        flags: Flags::RED_DOT,
        setting: Setting::NO_ENCRYPT,
        client_seq: 1,
        client_msg_no: Text::from(msg_no),
        channel_id: Text::from(to),
        channel_type: 1,
        payload: Bytes::copy_from_slice(payload.as_bytes()),
        ..Send::default()
    };
    let mut out = BytesMut::new();
    encode_send(&send, 5, &mut out).unwrap();
    out
}

#[test]
fn messages_reach_online_user_and_offline_user_syncs_later() {
    let mut w = World::new();
    assert_eq!(w.connect(1, "alice"), ReasonCode::SUCCESS);
    assert_eq!(w.connect(2, "bob"), ReasonCode::SUCCESS);
    w.send(1, "bob", "n1", "hi");
    let (reason, seq, id) = w.take_ack(1);
    assert_eq!((reason, seq), (ReasonCode::SUCCESS, 1));
    match w.take_frames(2).as_slice() {
        [Frame::Recv(r)] => {
            assert_eq!((&*r.from_uid, &*r.channel_id, r.message_seq, r.message_id), ("alice", "alice", 1, id));
            assert!(r.flags.red_dot() && !r.msg_key.is_empty());
        }
        other => panic!("{other:?}"),
    }
    w.send(2, "alice", "n2", "hello");
    assert_eq!(w.take_ack(2).1, 2);
    w.send(1, "carol", "n3", "are you there?");
    w.take_frames(1);
    assert_eq!(w.history("carol", "alice"), [(1, "are you there?".into())]);
    assert_eq!(w.history("bob", "alice"), [(1, "hi".into()), (2, "hello".into())]);
    let query = ConversationSync { uid: "carol".into(), msg_count: 5, ..ConversationSync::default() };
    let ApiResponse::Conversations(list) = w.call(ApiRequest::ConversationSync(query)) else { panic!() };
    assert_eq!(list.len(), 1);
    assert_eq!((&*list[0].channel_id, list[0].unread, list[0].recents.len()), ("alice", 1, 1));
}

#[test]
fn ack_is_sent_only_after_write_is_durable() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.connect(2, "bob");
    w.hold_writes = true;
    let before = w.syncs;
    w.send(1, "bob", "n1", "hi");
    let mut rounds = 0;
    while w.take_frames(1).is_empty() {
        assert!(w.take_frames(2).is_empty(), "a message must not be delivered before it is committed");
        assert!(rounds < 5, "no ack after 5 sync rounds");
        // In one sync round, all held writes become durable.
        for _ in 0..w.held_writes.len() {
            w.sync_next_write();
        }
        rounds += 1;
    }
    // The first round creates the channel and the participants' rows. The second round appends the message.
    assert_eq!(rounds, 2);
    assert!(w.syncs > before);
    w.sync_all_writes();
    w.hold_writes = true;
    w.send(1, "bob", "n2", "warm");
    w.sync_next_write();
    assert_eq!(w.take_ack(1).1, 2, "a send to an active channel must need only one sync round");
}

#[test]
fn resend_returns_stored_ack_even_after_crash() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.send(1, "bob", "n1", "hi");
    let first = w.take_ack(1);
    w.send(1, "bob", "n1", "hi");
    assert_eq!(w.take_ack(1), first, "the resend must be deduplicated from memory");
    w.send(1, "bob", "n1", "something else");
    assert_eq!(
        w.take_ack(1).0,
        ReasonCode::NOT_ALLOW_SEND,
        "protocol 5 must report IdempotencyConflict as NOT_ALLOW_SEND"
    );
    let mut w = w.crash_and_restart(2);
    w.connect(1, "alice");
    w.send(1, "bob", "n1", "hi");
    assert_eq!(w.take_ack(1), first, "the resend must be deduplicated from the log");
    w.send(1, "bob", "n2", "next");
    assert_eq!(w.take_ack(1).1, 2, "a seq must not be reused");
    assert_eq!(w.history("alice", "bob").len(), 2);
}

#[test]
fn unsynced_message_is_not_acked_and_is_lost_in_crash() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.send(1, "bob", "n1", "kept");
    w.take_frames(1);
    w.hold_writes = true;
    w.send(1, "bob", "n2", "lost");
    assert!(w.take_frames(1).is_empty());
    let mut w = w.crash_and_restart(2);
    w.connect(1, "alice");
    assert_eq!(w.history("alice", "bob"), [(1, "kept".into())]);
    w.send(1, "bob", "n2", "lost");
    assert_eq!(w.take_ack(1).1, 2);
}

#[test]
fn write_failure_halts_shard_and_stops_all_output() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.hold_writes = true;
    w.send(1, "bob", "n1", "hi");
    let (op, _) = w.held_writes.pop_front().unwrap();
    w.feed_and_run(Input::Completed { op, completion: Completion::Persisted(Err(StoreFault::Io)) });
    assert!(w.shard.view().is_halted());
    // 0x70 is a PING frame.
    w.send_bytes(1, &[0x70]);
    assert!(w.take_frames(1).is_empty(), "a halted shard must not send even a PONG");
}

#[test]
fn pending_ack_times_out_and_is_not_sent_twice() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.hold_writes = true;
    w.send(1, "bob", "n1", "hi");
    w.advance(9 * SECOND);
    assert!(w.take_frames(1).is_empty());
    w.advance(2 * SECOND);
    assert_eq!(w.take_ack(1).0, ReasonCode::SYSTEM_ERROR);
    w.sync_all_writes();
    // The requests for the membership rows have timed out too. The channel repeats them within a second.
    w.advance(SECOND);
    assert!(w.take_frames(1).is_empty(), "the late commit must not cause a second ack");
    w.send(1, "bob", "n1", "hi");
    assert_eq!((w.take_ack(1).1, w.history("alice", "bob").len()), (1, 1), "the message must be stored once");
}

#[test]
fn recv_is_retried_until_acked() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.connect(2, "bob");
    w.send(1, "bob", "n1", "hi");
    let Some(Frame::Recv(first)) = w.take_frames(2).pop() else { panic!() };
    let ping = [0x70];
    for retry in 1..=5 {
        w.send_bytes(1, &ping);
        w.send_bytes(2, &ping);
        w.advance(66 * SECOND);
        let frames: Vec<_> = w.take_frames(2).into_iter().filter(|f| *f != Frame::Pong).collect();
        match frames.as_slice() {
            [Frame::Recv(r)] => assert!(r.flags.dup() && r.message_id == first.message_id, "retry {retry}"),
            other => panic!("retry {retry}: {other:?}"),
        }
    }
    w.send_bytes(1, &ping);
    w.send_bytes(2, &ping);
    w.advance(66 * SECOND);
    assert_eq!(w.take_frames(2), [Frame::Pong], "retries must stop after five; the client then has to sync");
    w.send(1, "bob", "n2", "again");
    w.send_bytes(1, &ping);
    let Some(Frame::Recv(second)) = w.take_frames(2).pop() else { panic!() };
    let ack = RecvAck { message_id: second.message_id, message_seq: 2, ..RecvAck::default() };
    let mut out = BytesMut::new();
    encode(&Frame::RecvAck(ack), 5, &mut out).unwrap();
    w.send_bytes(2, &out);
    w.advance(66 * SECOND);
    assert!(w.take_frames(2).is_empty());
}

#[test]
fn login_requires_token_and_new_master_token_kicks_client() {
    let mut cfg = config();
    cfg.token_auth = true;
    let mut w = World::boot(Disk::default(), 1, cfg, 1_700_000_000_000);
    assert_eq!(w.connect_as(1, "alice", "d", "tok"), ReasonCode::AUTH_FAIL);
    w.advance(5 * SECOND);
    assert_eq!(w.closed[&1], CloseReason::ConnectRefused);
    let set_token = |token: &str, device_level| {
        ApiRequest::SetToken(SetToken { uid: "alice".into(), token: token.into(), device_flag: 0, device_level })
    };
    assert_eq!(w.call(set_token("tok", 0)), ApiResponse::Done);
    assert_eq!(w.connect_as(2, "alice", "d", "tok"), ReasonCode::SUCCESS);
    assert_eq!(w.call(set_token("new", 1)), ApiResponse::Done);
    assert!(matches!(w.take_frames(2).as_slice(), [Frame::Disconnect(d)] if d.reason == ReasonCode::CONNECT_KICK));
    w.advance(11 * SECOND);
    assert_eq!(w.closed[&2], CloseReason::Kicked);
    assert_eq!(w.connect_as(3, "alice", "d2", "new"), ReasonCode::SUCCESS);
}

#[test]
fn quiesced_channel_resumes_after_eviction_and_restart() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.send(1, "bob", "n1", "one");
    w.take_frames(1);
    // Wait until the idle channel quiesces (stops its timers) and is evicted from memory.
    for _ in 0..10 {
        // Send a PING to keep the connection open.
        w.send_bytes(1, &[0x70]);
        w.advance(10 * SECOND);
    }
    w.take_frames(1);
    assert_eq!(w.shard.view().channels(), 0, "the channel must be quiesced and evicted");
    // A row in table 0x11 marks a channel as dirty: it may have unfinished work after a crash.
    let dirty_rows = |d: &Disk| d.0.keys().filter(|(f, k)| *f == Family::Raft && k[2] == 0x11).count();
    assert_eq!(dirty_rows(&w.disk), 0);
    assert_eq!(w.history("bob", "alice"), [(1, "one".into())]);
    assert_eq!(w.shard.view().channels(), 0, "reading a quiesced channel must not activate it");
    w.send(1, "bob", "n1", "one");
    assert_eq!(w.take_ack(1).1, 1, "the resend must be deduplicated from disk");
    w.send(1, "bob", "n2", "two");
    assert_eq!(w.take_ack(1).1, 2);
    assert_eq!(dirty_rows(&w.disk), 1);
    let mut w = w.crash_and_restart(2);
    assert_eq!(w.shard.view().channels(), 1, "a dirty channel must be activated at boot");
    w.connect(1, "alice");
    w.send(1, "bob", "n3", "three");
    assert_eq!(w.take_ack(1).1, 3);
    assert_eq!(w.history("bob", "alice").len(), 3);
}

#[test]
fn sends_in_one_input_share_one_sync() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.send(1, "bob", "n0", "first");
    w.take_frames(1);
    let before = w.syncs;
    let mut frames = BytesMut::new();
    for i in 1..=50 {
        frames.extend_from_slice(&send_frame("bob", &format!("n{i}"), "x"));
    }
    w.send_bytes(1, &frames);
    let acks = w.take_frames(1);
    assert_eq!(acks.len(), 50);
    assert_eq!(w.syncs - before, 1);
}

#[test]
fn message_ids_stay_unique_when_clock_jumps_back_across_restart() {
    let mut w = World::new();
    w.connect(1, "alice");
    w.send(1, "bob", "n1", "x");
    let (_, _, before) = w.take_ack(1);
    let disk = w.disk.clone();
    let mut w = World::boot(disk, 2, config(), 1_700_000_000_000 - 3_600_000);
    w.connect(1, "alice");
    w.send(1, "bob", "n2", "y");
    assert!(w.take_ack(1).2 > before);
}

#[test]
fn burst_exceeding_credit_is_acked_and_delivered() {
    let mut cfg = config();
    cfg.shard_msg_credit = 64;
    let mut w = World::boot(Disk::default(), 1, cfg, 1_700_000_000_000);
    for i in 1..=20 {
        w.connect(i, &format!("a{i}"));
        w.connect(100 + i, &format!("b{i}"));
    }
    w.hold_writes = true;
    for i in 1..=20 {
        let mut frames = BytesMut::new();
        for n in 1..=100 {
            frames.extend_from_slice(&send_frame(&format!("b{i}"), &format!("n{n}"), "x"));
        }
        w.send_bytes(i, &frames);
    }
    for _ in 0..50 {
        if !w.held_writes.is_empty() {
            w.sync_next_write();
        }
    }
    w.sync_all_writes();
    for i in 1..=20 {
        assert_eq!(w.take_frames(i).len(), 100, "acks of a{i}");
        assert_eq!(w.take_frames(100 + i).len(), 100, "deliveries to b{i}");
    }
}
