//! Tests the per-user rate limits and the limit on the total size of output buffers. A user who exceeds a rate limit is
//! *throttled* instead of rejected: the server pauses reading from the user's connection. Other users are not affected.

use crate::support::*;
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ChangeSystemUids, ListChange, SendRequest};
use wukong_core::config::{AddressLimits, ShardLimits, UserLimits};
use wukong_core::conn::limits::PINGS_PER_SECOND;
use wukong_core::ids::{ChannelKey, ConnId};
use wukong_core::store::lists::ListKind;
use wukong_core::{CloseReason, Input, ShardConfig};
use wukong_proto::{Frame, ReasonCode};

const ALICE: u64 = 1;
const BOB: u64 = 2;
const ALICE_SECOND_CONN: u64 = 3;

/// A rate of 0 means no limit. `burst` is the number of seconds' worth of each rate that may be used at once.
const UNLIMITED: UserLimits = UserLimits::NONE;

fn node_with_user_limits(shards: u8, user_limits: UserLimits) -> Node {
    let mut n = Node::new(ShardConfig { user_limits, ..config(shards) });
    n.log_in(0, ALICE, "alice");
    n.log_in(usize::from(shards) - 1, BOB, "bob");
    n
}

/// Sends one message for each of `numbers`, all in one input.
fn send_many(n: &mut Node, conn: u64, to: &dyn Fn(u64) -> String, numbers: std::ops::Range<u64>, payload: &str) {
    let frames: Vec<u8> = numbers.flat_map(|i| send_frame(&to(i), &format!("{conn} {i}"), payload).to_vec()).collect();
    n.send_bytes(conn, &frames);
}

/// Takes the connection's frames and returns the number of SENDACKs. Asserts that all of them report success.
fn count_acks(n: &mut Node, conn: u64) -> usize {
    let is_ack = |f: Frame| match f {
        Frame::SendAck(ack) => {
            assert_eq!(ack.reason, ReasonCode::SUCCESS);
            true
        }
        _ => false,
    };
    n.take_frames(conn).into_iter().filter_map(|f| is_ack(f).then_some(())).count()
}

/// Returns whether the shard accepts more input from the connection. It does not while the connection is paused by a
/// rate limit.
fn wants_bytes(n: &Node, shard: usize, conn: u64) -> bool {
    n.shards[shard].as_ref().unwrap().wants_bytes(ConnId(conn))
}

/// Advances time by `count` seconds and returns the number of acks in each second.
fn acks_per_second(n: &mut Node, conn: u64, count: usize) -> Vec<usize> {
    let run_one_second = |n: &mut Node| {
        (0..10)
            .map(|_| {
                n.advance(SECOND / 10);
                count_acks(n, conn)
            })
            .sum()
    };
    (0..count).map(|_| run_one_second(n)).collect()
}

#[test]
fn sends_beyond_burst_are_throttled_to_rate_limit() {
    for shards in [1, 4] {
        let mut n = node_with_user_limits(shards, UserLimits { messages: 20, ..UNLIMITED });
        n.advance(SECOND);
        send_many(&mut n, ALICE, &|_| "bob".into(), 0..300, "hello");
        // The rate limit is tracked by the user's authority (the shard responsible for the user). All SENDs of one
        // socket read may be accepted before that shard throttles the connection.
        let immediate_acks = count_acks(&mut n, ALICE);
        assert!(immediate_acks >= 20, "{immediate_acks}");
        assert!(!wants_bytes(&n, 0, ALICE), "the shard must stop reading from the socket");
        // Other users are not throttled.
        n.send(BOB, "alice", "mine", "hello");
        assert_eq!(count_acks(&mut n, BOB), 1);
        let later_acks = acks_per_second(&mut n, ALICE, 20);
        assert_eq!(immediate_acks + later_acks.iter().sum::<usize>(), 300, "{later_acks:?}");
        // A client that keeps sending reaches the configured rate.
        let mut numbers = (1_000..).step_by(10);
        let mut acks_in_30s = 0;
        for _ in 0..300 {
            if wants_bytes(&n, 0, ALICE) {
                let from = numbers.next().unwrap();
                send_many(&mut n, ALICE, &|_| "bob".into(), from..from + 10, "hello");
            }
            n.advance(SECOND / 10);
            acks_in_30s += count_acks(&mut n, ALICE);
        }
        assert!((550..=680).contains(&acks_in_30s), "{acks_in_30s} acks in 30 s with a limit of 20/s");
        assert_eq!(n.counter("sendacks_refused"), 0);
        assert!(n.counter("connections_paused") > 0);
    }
}

#[test]
fn undecryptable_sends_count_toward_rate_limit() {
    let mut n = node_with_user_limits(1, UserLimits { messages: 10, ..UNLIMITED });
    n.advance(SECOND);
    let frames: Vec<u8> = (0..100).flat_map(|i| undecryptable_send("bob", &i.to_string()).to_vec()).collect();
    n.send_bytes(ALICE, &frames);
    assert_eq!(n.take_acks(ALICE)[0].0, ReasonCode::PAYLOAD_DECODE_ERROR);
    assert!(!wants_bytes(&n, 0, ALICE));
    n.send_bytes(ALICE, &frames);
    n.advance(SECOND);
    assert_eq!(n.take_acks(ALICE).len(), 1, "only one SEND must be processed between two pauses");
}

#[test]
fn payload_bytes_count_toward_rate_limit() {
    let mut n = node_with_user_limits(1, UserLimits { bytes: 1_000, ..UNLIMITED });
    n.advance(SECOND);
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..3, &"x".repeat(900));
    let immediate_acks = count_acks(&mut n, ALICE);
    n.send(ALICE, "bob", "one more", "x");
    assert!(immediate_acks == 3 && count_acks(&mut n, ALICE) == 0);
    assert_eq!(acks_per_second(&mut n, ALICE, 3), [1, 0, 0], "a pause must not exceed one second");
}

#[test]
fn strict_throttle_stops_the_batch_that_causes_it() {
    for shards in [1, 4] {
        let mut n = node_with_user_limits(shards, UserLimits { bytes: 1_000, strict: true, ..UNLIMITED });
        n.advance(SECOND);
        send_many(&mut n, ALICE, &|_| "bob".into(), 0..50, &"x".repeat(600));
        assert_eq!(count_acks(&mut n, ALICE), 2);
        assert_eq!(acks_per_second(&mut n, ALICE, 50).iter().sum::<usize>(), 48);
    }
}

#[test]
fn strict_throttle_stops_separate_inputs_on_a_busy_shard() {
    let mut config = ShardConfig { user_limits: UserLimits { bytes: 1_000, strict: true, ..UNLIMITED }, ..config(1) };
    // With one event per turn, the shard still has queued work when the next input arrives.
    config.page_sizes.turn = 1;
    let mut n = Node::new(config);
    n.log_in(0, ALICE, "alice");
    n.advance(SECOND);
    for number in 0..50 {
        let bytes = send_frame("bob", &number.to_string(), &"x".repeat(600)).to_vec().into();
        n.feed(0, Input::ConnReceived { conn: ConnId(ALICE), bytes });
    }
    n.run_until_idle();
    assert_eq!(count_acks(&mut n, ALICE), 2);
    assert_eq!(acks_per_second(&mut n, ALICE, 50).iter().sum::<usize>(), 48);
}

#[test]
fn more_connections_do_not_raise_strict_rate() {
    let mut n = node_with_user_limits(1, UserLimits { bytes: 1_000, strict: true, ..UNLIMITED });
    n.advance(SECOND);
    n.send(ALICE, "bob", "large", &"x".repeat(20_000));
    assert_eq!(count_acks(&mut n, ALICE), 1);
    n.connect(0, ALICE_SECOND_CONN, "alice", "other");
    n.send(ALICE_SECOND_CONN, "bob", "next", "x");
    assert_eq!(acks_per_second(&mut n, ALICE_SECOND_CONN, 8), [0; 8]);
    assert_eq!(acks_per_second(&mut n, ALICE_SECOND_CONN, 3).iter().sum::<usize>(), 1);
}

#[test]
fn untrusted_payload_is_limited_to_one_second_of_the_byte_rate() {
    for (bytes, size, expected) in [
        (1 << 16, 1 << 16, ReasonCode::SUCCESS),
        (1 << 16, 100_000, ReasonCode::NOT_ALLOW_SEND),
        (100_000, 100_000, ReasonCode::SUCCESS),
    ] {
        let mut n = node_with_user_limits(1, UserLimits { bytes, ..UserLimits::STRICT });
        n.send(ALICE, "bob", "large", &"x".repeat(size));
        assert!(matches!(&n.take_frames(ALICE)[..], [Frame::SendAck(ack)] if ack.reason == expected), "{bytes} {size}");
    }
}

#[test]
fn untrusted_sender_is_charged_for_the_bytes_to_each_connection() {
    for (size, is_throttled) in [(100, false), (60_000, true)] {
        let mut n = node_with_user_limits(1, UserLimits { messages: 5, strict: true, ..UNLIMITED });
        for conn in 10..30 {
            n.connect(0, conn, if conn < 20 { "alice" } else { "bob" }, &conn.to_string());
        }
        n.advance(SECOND);
        n.send(ALICE, "bob", "one", &"x".repeat(size));
        assert_eq!(wants_bytes(&n, 0, ALICE), !is_throttled, "{size}");
    }
}

#[test]
fn pings_of_short_connections_count_toward_strict_rate() {
    let mut n = node_with_user_limits(1, UserLimits { messages: 100, strict: true, ..UNLIMITED });
    n.advance(SECOND);
    for conn in 10..17 {
        n.log_in(0, conn, "eve");
        assert_eq!(wants_bytes(&n, 0, conn), conn < 16, "{conn}");
        // One more PING would cause a regular report.
        n.send_bytes(conn, &[0x70; 19]);
        n.close(conn);
    }
}

#[test]
fn new_connection_of_throttled_user_passes_no_buffered_frame() {
    let mut n = node_with_user_limits(1, UserLimits { bytes: 1_000, strict: true, ..UNLIMITED });
    n.advance(SECOND);
    n.send(ALICE, "bob", "large", &"x".repeat(20_000));
    let mut bytes = connect_frame("alice", "other", "");
    bytes.extend_from_slice(&[0x70; 5]);
    n.open(0, ALICE_SECOND_CONN);
    n.send_bytes(ALICE_SECOND_CONN, &bytes);
    assert!(matches!(n.take_frames(ALICE_SECOND_CONN)[..], [Frame::ConnAck(_)]));
}

#[test]
fn ignored_frames_and_surplus_recvacks_count_toward_strict_rate() {
    let recvack = |header: u8| [vec![header, 12], vec![0; 12]].concat();
    let pong = vec![0x80];
    for (frame, free) in [(recvack(0x60), 8), (recvack(0x61), 8), (pong, 0)] {
        let mut n = node_with_user_limits(1, UserLimits { messages: 5, strict: true, ..UNLIMITED });
        n.advance(SECOND);
        send_many(&mut n, ALICE, &|_| "bob".into(), 0..8, "hello");
        assert_eq!(acks_per_second(&mut n, ALICE, 1), [8]);
        n.send_bytes(BOB, &frame.repeat(free + 5));
        assert!(wants_bytes(&n, 0, BOB), "{frame:?}");
        n.send_bytes(BOB, &frame);
        assert!(!wants_bytes(&n, 0, BOB), "{frame:?}");
    }
}

#[test]
fn logins_of_one_user_have_a_strict_rate() {
    let mut n = node_with_user_limits(1, UserLimits::STRICT);
    for conn in 100..228 {
        n.log_in(0, conn, "eve");
        n.close(conn);
    }
    n.connect(0, 10, "eve", "dev");
    assert!(n.take_frames(10).is_empty(), "the login must wait for its retry");
    n.log_in(0, 11, "ann");
    n.advance(SECOND / 10);
    n.log_in(0, 12, "eve");
}

#[test]
fn large_fan_out_counts_extra_toward_rate_limit() {
    let mut n = node_with_user_limits(2, UserLimits { messages: 20, ..UNLIMITED });
    let uids: Vec<_> = (0..80).map(|i| format!("reader {i}")).collect();
    for (i, uid) in uids.iter().enumerate() {
        n.log_in(i % 2, 10 + i as u64, uid);
    }
    let members = ["alice"].into_iter().chain(uids.iter().map(String::as_str)).map(Into::into).collect();
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let change = ListChange::Add(members);
    assert_eq!(n.call(ChangeList { channel, list: ListKind::Members, change }), ApiResponse::Done);
    let mut sent = 0;
    for i in 0..200 {
        if wants_bytes(&n, 0, ALICE) {
            n.send_bytes(ALICE, &group_send("g", &format!("all {i}")));
            sent += 1;
        }
        n.advance(SECOND / 10);
        (0..80).for_each(|i| n.drain_socket(10 + i));
    }
    // Every 16 online recipients on a shard cost one extra message. A message to these 80 recipients therefore costs at
    // most 5 extra messages.
    assert!((60..=130).contains(&sent), "{sent} in 20 s");
}

#[test]
fn ping_flood_is_rate_limited() {
    let mut n = node_with_user_limits(1, UNLIMITED);
    n.advance(SECOND);
    // Each 0x70 byte is a PING frame.
    n.send_bytes(ALICE, &[0x70; 1_000]);
    let pongs = |n: &mut Node| n.take_frames(ALICE).len();
    assert_eq!(pongs(&mut n), PINGS_PER_SECOND as usize + 1);
    assert!(!wants_bytes(&n, 0, ALICE));
    (0..200).for_each(|_| n.advance(SECOND / 10));
    assert_eq!((pongs(&mut n), wants_bytes(&n, 0, ALICE)), (1_000 - PINGS_PER_SECOND as usize - 1, true));
}

/// A *new chat* is a channel whose first message is from this user.
#[test]
fn new_chat_limit_does_not_apply_to_existing_chats() {
    let mut n = node_with_user_limits(2, UserLimits { new_chats: 2, ..UNLIMITED });
    n.advance(SECOND);
    send_many(&mut n, ALICE, &|i| format!("peer {i}"), 0..4, "hello");
    assert_eq!(count_acks(&mut n, ALICE), 4);
    n.send(ALICE, "peer 0", "again", "hello");
    assert_eq!(count_acks(&mut n, ALICE), 0, "the SEND must wait for the pause that the new chats caused");
    assert_eq!(acks_per_second(&mut n, ALICE, 2).iter().sum::<usize>(), 1);
    n.advance(5 * SECOND);
    send_many(&mut n, ALICE, &|i| format!("peer {}", i % 4), 10..200, "hello");
    assert_eq!((count_acks(&mut n, ALICE), wants_bytes(&n, 0, ALICE)), (190, true));
}

#[test]
fn rate_limit_is_shared_by_connections_and_survives_reconnect() {
    let mut n = node_with_user_limits(1, UserLimits { messages: 10, ..UNLIMITED });
    n.connect(0, ALICE_SECOND_CONN, "alice", "another device");
    n.take_frames(ALICE_SECOND_CONN);
    n.advance(SECOND);
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..40, "hello");
    assert_eq!(count_acks(&mut n, ALICE), 40);
    send_many(&mut n, ALICE_SECOND_CONN, &|_| "bob".into(), 0..2, "hello");
    assert_eq!(count_acks(&mut n, ALICE_SECOND_CONN), 2, "the second connection must be throttled only after it sends");
    assert!(!wants_bytes(&n, 0, ALICE_SECOND_CONN));
    n.close(ALICE);
    n.close(ALICE_SECOND_CONN);
    assert_eq!(n.shards[0].as_ref().unwrap().view().users_online(), 1);
    n.connect(0, 9, "alice", "dev");
    n.take_frames(9);
    n.send(9, "bob", "first", "hello");
    assert_eq!((count_acks(&mut n, 9), wants_bytes(&n, 0, 9)), (1, false), "the used quota must survive a reconnect");
    // The quota refills over time.
    n.close(9);
    n.advance(10 * SECOND);
    n.connect(0, 10, "alice", "dev");
    n.take_frames(10);
    send_many(&mut n, 10, &|_| "bob".into(), 100..109, "hello");
    assert_eq!((count_acks(&mut n, 10), wants_bytes(&n, 0, 10)), (9, true));
}

#[test]
fn throttled_connection_gets_one_send_per_second_and_pongs() {
    let mut n = node_with_user_limits(1, UserLimits { messages: 1, ..UNLIMITED });
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..90, "hello");
    assert_eq!(
        count_acks(&mut n, ALICE),
        90,
        "all SENDs of the first input must be accepted, although they use up 90 s of quota"
    );
    n.send(ALICE, "bob", "a", "hello");
    n.send_bytes(ALICE, &[0x70]);
    n.send(ALICE, "bob", "b", "hello");
    n.advance(SECOND);
    assert!(matches!(n.take_frames(ALICE)[..], [Frame::SendAck(_)]));
    n.advance(SECOND);
    assert!(matches!(n.take_frames(ALICE)[..], [Frame::Pong, Frame::SendAck(_)]));
    // A paused connection does not hit the idle timeout.
    send_many(&mut n, ALICE, &|_| "bob".into(), 100..400, "hello");
    for _ in 0..200 {
        n.advance(SECOND);
        n.send_bytes(BOB, &[0x70]);
    }
    assert!(!n.closed.contains_key(&ALICE));
    assert_eq!(n.counter("sendacks_refused"), 0);
}

#[test]
fn system_uids_are_not_rate_limited() {
    let mut n = node_with_user_limits(1, UserLimits { messages: 1, new_chats: 1, ..UNLIMITED });
    let uids = vec!["alice".into()];
    let change = ApiRequest::ChangeSystemUids(ChangeSystemUids { add: true, uids });
    assert_eq!(n.call(change), wukong_core::api::ApiResponse::Done);
    send_many(&mut n, ALICE, &|i| format!("peer {}", i % 20), 0..300, "hello");
    assert_eq!((count_acks(&mut n, ALICE), wants_bytes(&n, 0, ALICE)), (300, true));
}

#[test]
fn api_messages_are_neither_rate_limited_nor_charged_to_their_sender() {
    let mut n = node_with_user_limits(1, UserLimits { messages: 5, bytes: 100, new_chats: 2, ..UNLIMITED });
    n.advance(SECOND);
    for from in ["____system", "alice"] {
        for i in 0..30 {
            let (from_uid, channel_id, payload) = (from.into(), format!("peer{i}").into(), "hello".into());
            let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, wait: true, ..Default::default() };
            let response = n.call(ApiRequest::Send(send.into()));
            assert!(matches!(&response, ApiResponse::Sent(sent) if sent.reason == ReasonCode::SUCCESS), "{response:?}");
        }
    }
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..4, "hello");
    assert_eq!((count_acks(&mut n, ALICE), wants_bytes(&n, 0, ALICE)), (4, true));
    send_many(&mut n, ALICE, &|_| "bob".into(), 4..30, "hello");
    assert!(!wants_bytes(&n, 0, ALICE), "the user's own messages must be limited");
}

#[test]
fn largest_output_buffer_is_closed_when_total_exceeds_limit() {
    let output_buffer_max = 40_000;
    let mut n = Node::new(ShardConfig { output_buffer_max, user_limits: UNLIMITED, ..config(1) });
    n.log_in(0, ALICE, "alice");
    for i in 0..10 {
        n.log_in(0, 10 + i, &format!("reader {i}"));
    }
    let buffered_bytes = |n: &Node| n.shards[0].as_ref().unwrap().view().output_buffer_bytes();
    // The last reader gets twice as many messages as the others.
    for i in 0..2_000 {
        let to = format!("reader {}", (i % 11).min(9));
        n.send(ALICE, &to, &format!("{i}"), "something to read");
        n.drain_socket(ALICE);
        assert!(buffered_bytes(&n) <= output_buffer_max, "after {i}");
        if !n.closed.is_empty() {
            break;
        }
    }
    assert_eq!(n.closed.into_iter().collect::<Vec<_>>(), [(19, CloseReason::OutputBufferFull)]);
}

#[test]
fn reading_client_is_not_closed_by_total_output_buffer_limit() {
    let mut n = Node::new(ShardConfig { output_buffer_max: 10_000, user_limits: UNLIMITED, ..config(1) });
    n.log_in(0, ALICE, "alice");
    n.log_in(0, BOB, "bob");
    for i in 0..20 {
        n.log_in(0, 10 + i, &format!("reader {i}"));
        n.drain_socket(10 + i);
    }
    for i in 0..2_000 {
        let to = if i % 2 == 0 { "bob".into() } else { format!("reader {}", i % 20) };
        n.send(ALICE, &to, &format!("{i}"), "something to read");
        n.drain_socket(ALICE);
        n.drain_socket(BOB);
        n.take_frames(BOB);
    }
    assert!(n.closed.len() >= 5 && n.closed.keys().all(|c| *c >= 10), "{:?}", n.closed);
    assert!(n.closed.values().all(|r| *r == CloseReason::OutputBufferFull));
    assert_eq!(n.counter("connections_over_output_buffer"), n.closed.len() as u64);
    // The total returns to zero when all clients have read.
    for c in (10..30).filter(|c| !n.closed.contains_key(c)).collect::<Vec<_>>() {
        n.drain_socket(c);
    }
    assert_eq!(n.shards[0].as_ref().unwrap().view().output_buffer_bytes(), 0);
}

fn set_limits(n: &mut Node, user: UserLimits, output_buffer_max: usize) {
    let limits =
        ShardLimits { address: AddressLimits::default(), user, output_buffer_max, sync_rate: n.config.sync_rate };
    (0..n.shards.len()).for_each(|shard| n.feed_and_run(shard, wukong_core::Input::Limits(limits)));
}

#[test]
fn changed_rate_limit_applies_immediately_and_resets_usage() {
    for shards in [1, 4] {
        let mut n = node_with_user_limits(shards, UNLIMITED);
        let low = UserLimits { bytes: 1, ..UNLIMITED };
        set_limits(&mut n, low, 1 << 20);
        n.send(ALICE, "bob", "dear", &"x".repeat(900));
        assert_eq!((count_acks(&mut n, ALICE), wants_bytes(&n, 0, ALICE)), (1, false));
        send_many(&mut n, ALICE, &|_| "bob".into(), 0..50, "hello");
        set_limits(&mut n, low, 1 << 20);
        assert_eq!(acks_per_second(&mut n, ALICE, 2), [1, 1], "setting the same limit must not reset the used quota");
        set_limits(&mut n, UserLimits { bytes: 1_000, ..UNLIMITED }, 1 << 20);
        assert_eq!(acks_per_second(&mut n, ALICE, 2), [48, 0]);
        assert!(wants_bytes(&n, 0, ALICE));
    }
}

#[test]
fn raised_limit_ends_a_throttle_that_the_authority_has_sent_before_its_own_reload() {
    let mut n = Node::new(ShardConfig { user_limits: UserLimits { bytes: 1, ..UNLIMITED }, ..config(2) });
    let uid = n.uid_on_shard(1, "u");
    n.log_in(0, ALICE, &uid);
    let user = UserLimits { bytes: 1_000, ..UNLIMITED };
    let limits =
        ShardLimits { address: <_>::default(), user, output_buffer_max: 1 << 20, sync_rate: n.config.sync_rate };
    n.feed_and_run(0, Input::Limits(limits));
    n.send(ALICE, "bob", "long", &"x".repeat(600));
    assert_eq!((count_acks(&mut n, ALICE), wants_bytes(&n, 0, ALICE)), (1, false));
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..50, "hello");
    n.feed_and_run(1, Input::Limits(limits));
    assert_eq!(acks_per_second(&mut n, ALICE, 2), [50, 0]);
}

#[test]
fn lowering_output_buffer_limit_closes_largest_immediately() {
    let mut n = node_with_user_limits(1, UNLIMITED);
    // The shard tracks buffer sizes in units that grow with the limit. Under the initial limit, Bob's buffer is smaller
    // than one unit. The shard must still find this buffer when the limit is lowered.
    n.send(ALICE, "bob", "1", &"x".repeat(900));
    n.drain_socket(ALICE);
    set_limits(&mut n, UNLIMITED, 500);
    assert_eq!(n.closed.into_iter().collect::<Vec<_>>(), [(BOB, CloseReason::OutputBufferFull)]);
}
