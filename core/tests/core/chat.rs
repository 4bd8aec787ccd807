//! Basic chat scenarios on a single shard. The tests exchange wire frames with the shard and control when the writes to
//! its in-memory store complete.

use crate::support::{Disk, Node, SECOND, config, connect_frame, send_frame};
use bytes::BytesMut;
use wukong_core::api::{ApiRequest, ApiResponse, ConversationSync, SetToken};
use wukong_core::error::StoreFault;
use wukong_core::store::Family;
use wukong_core::{CloseReason, Completion, Input};
use wukong_proto::{Frame, ReasonCode, RecvAck, encode};

/// Sends a CONNECT on a new connection, and returns the reason of the CONNACK.
fn connect(n: &mut Node, conn: u64, uid: &str, device: &str, token: &str) -> ReasonCode {
    n.open(0, conn);
    n.send_bytes(conn, &connect_frame(uid, device, token));
    match n.take_frames(conn).as_slice() {
        [Frame::ConnAck(ack)] => ack.reason,
        other => panic!("expected one CONNACK, got {other:?}"),
    }
}

/// Takes the connection's only new frame, which must be a SENDACK. Returns (reason, seq, message id).
fn take_ack(n: &mut Node, conn: u64) -> (ReasonCode, u64, i64) {
    assert!(n.hook_calls.is_empty(), "no hooks are configured");
    assert!(n.peer_frames.is_empty() && n.link_resets.is_empty() && n.topology.is_none(), "there is only one node");
    match n.take_frames(conn).as_slice() {
        [Frame::SendAck(a)] => (a.reason, a.message_seq, a.message_id),
        other => panic!("expected one SENDACK, got {other:?}"),
    }
}

#[test]
fn messages_reach_online_user_and_offline_user_syncs_later() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.log_in(0, 2, "bob");
    w.send(1, "bob", "n1", "hi");
    let (reason, seq, id) = take_ack(&mut w, 1);
    assert_eq!((reason, seq), (ReasonCode::SUCCESS, 1));
    match w.take_frames(2).as_slice() {
        [Frame::Recv(r)] => {
            assert_eq!((&*r.from_uid, &*r.channel_id, r.message_seq, r.message_id), ("alice", "alice", 1, id));
            assert!(r.flags.red_dot() && !r.msg_key.is_empty());
        }
        other => panic!("{other:?}"),
    }
    w.send(2, "alice", "n2", "hello");
    assert_eq!(take_ack(&mut w, 2).1, 2);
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
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.log_in(0, 2, "bob");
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
    w.release_writes();
    w.hold_writes = true;
    w.send(1, "bob", "n2", "warm");
    w.sync_next_write();
    assert_eq!(take_ack(&mut w, 1).1, 2, "a send to an active channel must need only one sync round");
}

#[test]
fn resend_returns_stored_ack_even_after_crash() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.send(1, "bob", "n1", "hi");
    let first = take_ack(&mut w, 1);
    w.send(1, "bob", "n1", "hi");
    assert_eq!(take_ack(&mut w, 1), first, "the resend must be deduplicated from memory");
    w.send(1, "bob", "n1", "something else");
    assert_eq!(
        take_ack(&mut w, 1).0,
        ReasonCode::NOT_ALLOW_SEND,
        "protocol 5 must report IdempotencyConflict as NOT_ALLOW_SEND"
    );
    let mut w = w.crash_and_restart();
    w.log_in(0, 1, "alice");
    w.send(1, "bob", "n1", "hi");
    assert_eq!(take_ack(&mut w, 1), first, "the resend must be deduplicated from the log");
    w.send(1, "bob", "n2", "next");
    assert_eq!(take_ack(&mut w, 1).1, 2, "a seq must not be reused");
    assert_eq!(w.history("alice", "bob").len(), 2);
}

#[test]
fn unsynced_message_is_not_acked_and_is_lost_in_crash() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.send(1, "bob", "n1", "kept");
    w.take_frames(1);
    w.hold_writes = true;
    w.send(1, "bob", "n2", "lost");
    assert!(w.take_frames(1).is_empty());
    let mut w = w.crash_and_restart();
    w.log_in(0, 1, "alice");
    assert_eq!(w.history("alice", "bob"), [(1, "kept".into())]);
    w.send(1, "bob", "n2", "lost");
    assert_eq!(take_ack(&mut w, 1).1, 2);
}

#[test]
fn write_failure_halts_shard_and_stops_all_output() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.hold_writes = true;
    w.send(1, "bob", "n1", "hi");
    let (_, op, _) = w.held_writes.pop_front().unwrap();
    w.feed_and_run(0, Input::Completed { op, completion: Completion::Persisted(Err(StoreFault::Io)) });
    assert!(w.shards[0].as_ref().unwrap().view().is_halted());
    // 0x70 is a PING frame.
    w.send_bytes(1, &[0x70]);
    assert!(w.take_frames(1).is_empty(), "a halted shard must not send even a PONG");
}

#[test]
fn pending_ack_times_out_and_is_not_sent_twice() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.hold_writes = true;
    w.send(1, "bob", "n1", "hi");
    w.advance(9 * SECOND);
    assert!(w.take_frames(1).is_empty());
    w.advance(2 * SECOND);
    assert_eq!(take_ack(&mut w, 1).0, ReasonCode::SYSTEM_ERROR);
    w.release_writes();
    // The requests for the membership rows have timed out too. The channel repeats them within a second.
    w.advance(SECOND);
    assert!(w.take_frames(1).is_empty(), "the late commit must not cause a second ack");
    w.send(1, "bob", "n1", "hi");
    assert_eq!((take_ack(&mut w, 1).1, w.history("alice", "bob").len()), (1, 1), "the message must be stored once");
}

#[test]
fn recv_is_retried_until_acked() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.log_in(0, 2, "bob");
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
    let mut cfg = config(1);
    cfg.token_auth = true;
    let mut w = Node::new(cfg);
    assert_eq!(connect(&mut w, 1, "alice", "d", "tok"), ReasonCode::AUTH_FAIL);
    w.advance(5 * SECOND);
    assert_eq!(w.closed[&1], CloseReason::ConnectRefused);
    let set_token = |token: &str, device_level| {
        ApiRequest::SetToken(SetToken { uid: "alice".into(), token: token.into(), device_flag: 0, device_level })
    };
    assert_eq!(w.call(set_token("tok", 0)), ApiResponse::Done);
    assert_eq!(connect(&mut w, 2, "alice", "d", "tok"), ReasonCode::SUCCESS);
    assert_eq!(w.call(set_token("new", 1)), ApiResponse::Done);
    assert!(matches!(w.take_frames(2).as_slice(), [Frame::Disconnect(d)] if d.reason == ReasonCode::CONNECT_KICK));
    w.advance(11 * SECOND);
    assert_eq!(w.closed[&2], CloseReason::Kicked);
    assert_eq!(connect(&mut w, 3, "alice", "d2", "new"), ReasonCode::SUCCESS);
}

#[test]
fn quiesced_channel_resumes_after_eviction_and_restart() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.send(1, "bob", "n1", "one");
    w.take_frames(1);
    // Wait until the idle channel quiesces (stops its timers) and is evicted from memory.
    for _ in 0..10 {
        // Send a PING to keep the connection open.
        w.send_bytes(1, &[0x70]);
        w.advance(10 * SECOND);
    }
    w.take_frames(1);
    assert_eq!(w.channel_count(), 0, "the channel must be quiesced and evicted");
    // A row in table 0x11 marks a channel as dirty: it may have unfinished work after a crash.
    let dirty_rows = |d: &Disk| d.0.keys().filter(|(f, k)| *f == Family::Raft && k[2] == 0x11).count();
    assert_eq!(dirty_rows(&w.disk), 0);
    assert_eq!(w.history("bob", "alice"), [(1, "one".into())]);
    assert_eq!(w.channel_count(), 0, "reading a quiesced channel must not activate it");
    w.send(1, "bob", "n1", "one");
    assert_eq!(take_ack(&mut w, 1).1, 1, "the resend must be deduplicated from disk");
    w.send(1, "bob", "n2", "two");
    assert_eq!(take_ack(&mut w, 1).1, 2);
    assert_eq!(dirty_rows(&w.disk), 1);
    let mut w = w.crash_and_restart();
    assert_eq!(w.channel_count(), 1, "a dirty channel must be activated at boot");
    w.log_in(0, 1, "alice");
    w.send(1, "bob", "n3", "three");
    assert_eq!(take_ack(&mut w, 1).1, 3);
    assert_eq!(w.history("bob", "alice").len(), 3);
}

#[test]
fn sends_in_one_input_share_one_sync() {
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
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
    let mut w = Node::new(config(1));
    w.log_in(0, 1, "alice");
    w.send(1, "bob", "n1", "x");
    let (_, _, before) = take_ack(&mut w, 1);
    w.now.wall.0 -= 3_600_000;
    let mut w = w.crash_and_restart();
    w.log_in(0, 1, "alice");
    w.send(1, "bob", "n2", "y");
    assert!(take_ack(&mut w, 1).2 > before);
}

#[test]
fn burst_exceeding_credit_is_acked_and_delivered() {
    let mut cfg = config(1);
    cfg.shard_msg_credit = 64;
    let mut w = Node::new(cfg);
    for i in 1..=20 {
        w.log_in(0, i, &format!("a{i}"));
        w.log_in(0, 100 + i, &format!("b{i}"));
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
    w.release_writes();
    for i in 1..=20 {
        assert_eq!(w.take_frames(i).len(), 100, "acks of a{i}");
        assert_eq!(w.take_frames(100 + i).len(), 100, "deliveries to b{i}");
    }
}
