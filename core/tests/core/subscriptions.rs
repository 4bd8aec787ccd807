//! Tests SUB and UNSUB on one node (semantics 5.11).

use crate::support::{Node, config};
use bytes::BytesMut;
use wukong_core::ShardConfig;
use wukong_core::api::{ApiResponse, ChangeList, ListChange, MessageSync, SendRequest, SetChannel};
use wukong_core::ids::ChannelKey;
use wukong_core::store::Family;
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::{Actor, Flags, Frame, Send, Setting, Sub, encode_send, encode_sub};

/// The connection of the member `host`.
pub const HOST: u64 = 1;
/// The connection of the user `fan`, who is not a member.
pub const FAN: u64 = 2;
const OTHER: u64 = 3;

fn room() -> ChannelKey {
    ChannelKey { id: "room".into(), kind: 9 }
}

pub fn set_open(allow_stranger: bool) -> SetChannel {
    SetChannel { channel: room(), flags: ChannelFlags { allow_stranger, ..ChannelFlags::default() } }
}

pub fn add_to(list: ListKind, uid: &str) -> ChangeList {
    ChangeList { channel: room(), list, change: ListChange::Add(vec![uid.into()]) }
}

pub fn sub_frame(id: &str, channel_type: u8, action: u8) -> BytesMut {
    let mut out = BytesMut::new();
    encode_sub(&Sub { channel_id: id.into(), channel_type, action, ..Sub::default() }, &mut out).unwrap();
    out
}

/// Makes the host send `count` messages to the room.
pub fn send(n: &mut Node, count: usize, flags: Flags) {
    let (setting, mut out) = (Setting::NO_ENCRYPT, BytesMut::new());
    let send = Send { flags, setting, channel_id: room().id, channel_type: 9, payload: "hi".into(), ..Send::default() };
    encode_send(&send, 5, &mut out).unwrap();
    for _ in 0..count {
        n.send_bytes(HOST, &out);
        n.drain_socket(HOST);
    }
}

/// Takes the new frames, which must all be SUBACKs, as (action, reason).
pub fn take_sub_acks(n: &mut Node, conn: u64) -> Vec<(u8, u8)> {
    let summarize = |frame| match frame {
        Frame::SubAck(ack) => (ack.action, ack.reason.0),
        other => panic!("{other:?}"),
    };
    n.take_frames(conn).into_iter().map(summarize).collect()
}

/// Takes the seqs of the new RECVs, without retries.
pub fn take_seqs(n: &mut Node, conn: u64) -> Vec<u64> {
    n.take_recvs(conn).into_iter().filter(|(_, is_retry)| !is_retry).map(|(seq, _)| seq).collect()
}

fn subscribe(n: &mut Node, conn: u64, id: &str, channel_type: u8) -> u8 {
    n.send_bytes(conn, &sub_frame(id, channel_type, 0));
    let acks = take_sub_acks(n, conn);
    assert_eq!(acks.len(), 1, "{id}: {acks:?}");
    acks[0].1
}

fn subscription_count(n: &Node) -> u64 {
    let gauges = n.shards.iter().flatten().flat_map(|shard| shard.view().metrics().gauges);
    gauges.filter(|gauge| gauge.name == "subscriptions").map(|gauge| gauge.value).sum()
}

/// Returns a node with a live room. The host is on the room's shard, and the fan is on the other one.
fn node_with_room(config: ShardConfig) -> Node {
    let mut n = Node::new(config);
    n.call(set_open(true));
    assert_eq!(n.call(add_to(ListKind::Members, "host")), ApiResponse::Done);
    let shard = n.shard_for_key("room");
    n.log_in(shard, HOST, "host");
    n.log_in(1 - shard, FAN, "fan");
    n
}

fn node_with_subscriber() -> Node {
    let mut n = node_with_room(config(2));
    assert_eq!(subscribe(&mut n, FAN, "room", 9), 1);
    n
}

fn api_message() -> SendRequest {
    let (from_uid, payload) = ("host".into(), "hi".into());
    SendRequest { from_uid, channel_id: room().id, channel_type: 9, payload, wait: true, ..SendRequest::default() }
}

fn history_len(n: &mut Node) -> usize {
    let query =
        MessageSync { channel_id: room().id, channel_type: 9, ..MessageSync::new(Actor::from_login_uid("fan")) };
    n.request(query).messages.len()
}

#[test]
fn only_the_subscribed_connection_receives_and_only_until_unsub() {
    let mut n = node_with_room(config(2));
    n.connect(0, OTHER, "fan", "tablet");
    send(&mut n, 1, Flags::default());
    let rows = n.rows_written;
    assert_eq!(subscribe(&mut n, FAN, "room?quality=high", 9), 1);
    assert_eq!(n.rows_written, rows, "a subscription must not be stored");
    for flags in [Flags::default(), Flags::NO_PERSIST, Flags::NO_PERSIST.with(Flags::SYNC_ONCE), Flags::default()] {
        send(&mut n, 1, flags);
    }
    assert_eq!(take_seqs(&mut n, FAN), [2, 0, 0, 3]);
    n.send_bytes(FAN, &sub_frame("room", 9, 1));
    send(&mut n, 1, Flags::default());
    assert_eq!(take_sub_acks(&mut n, FAN), [(1, 1)]);
    assert_eq!((n.take_recvs(OTHER), subscription_count(&n)), (vec![], 0));
}

#[test]
fn idle_subscription_stays_active_and_ends_with_its_connection() {
    let mut n = node_with_subscriber();
    n.idle_for_secs(600);
    send(&mut n, 1, Flags::NO_PERSIST);
    assert_eq!((take_seqs(&mut n, FAN), n.counter("subscription_resyncs")), (vec![0], 0));
    assert_eq!(subscription_count(&n), 1);
    n.close(FAN);
    assert_eq!(subscription_count(&n), 0);
}

#[test]
fn invalid_sub_gets_its_reason() {
    let mut n = node_with_room(config(2));
    for (id, kind, reason) in
        [("host", 1, 23), ("room", 2, 23), ("", 9, 16), ("room____cmd", 9, 16), ("none", 9, 5), ("none", 7, 5)]
    {
        assert_eq!(subscribe(&mut n, FAN, id, kind), reason, "{id} of type {kind}");
    }
    n.send_bytes(FAN, &sub_frame("room", 9, 2));
    assert_eq!((take_sub_acks(&mut n, FAN), subscription_count(&n)), (vec![(2, 20)], 0));
    for i in 0..=100 {
        n.advance(100_000_000);
        assert_eq!(subscribe(&mut n, FAN, &format!("news{i}"), 6), if i < 100 { 1 } else { 22 });
    }
}

#[test]
fn room_without_allow_stranger_is_private() {
    let mut n = node_with_subscriber();
    n.call(set_open(false));
    send(&mut n, 1, Flags::default());
    assert_eq!(take_sub_acks(&mut n, FAN), [(1, 13)]);
    assert_eq!((subscribe(&mut n, FAN, "room", 9), history_len(&mut n)), (13, 0));
}

#[test]
fn allow_list_keeps_viewers_and_deny_list_closes_history() {
    let mut n = node_with_subscriber();
    n.call(add_to(ListKind::Allowed, "host"));
    send(&mut n, 1, Flags::default());
    assert_eq!((take_seqs(&mut n, FAN), history_len(&mut n)), (vec![1], 1));
    n.call(add_to(ListKind::Denied, "fan"));
    assert_eq!(history_len(&mut n), 0);
}

#[test]
fn lost_permission_ends_subscription_before_the_next_message() {
    let set_flags = |flags| SetChannel { channel: room(), flags };
    for reason in [4, 13, 19, 24] {
        let mut n = node_with_subscriber();
        n.call(add_to(ListKind::Denied, "troll"));
        // The fan's shard learns of the change and of the message together.
        n.hold_shard_msgs = true;
        let (shard, request) = (
            n.shard_for_key("room"),
            match reason {
                4 => add_to(ListKind::Denied, "fan").into(),
                13 => set_open(false).into(),
                _ => set_flags(ChannelFlags { ban: reason == 19, disband: reason == 24, ..Default::default() }).into(),
            },
        );
        n.call_on_shard(shard, request);
        n.call_on_shard(shard, api_message().into());
        n.hold_shard_msgs = false;
        n.run_until_idle();
        assert_eq!(take_sub_acks(&mut n, FAN), [(1, reason)]);
        assert_eq!(subscribe(&mut n, FAN, "room", 9), reason);
    }
}

#[test]
fn restricted_messages_and_stored_commands_are_not_followed() {
    let mut n = node_with_subscriber();
    for uid in ["host", "fan"] {
        n.request(SendRequest { subscribers: vec![uid.into()], ..api_message() });
    }
    send(&mut n, 1, Flags::SYNC_ONCE);
    send(&mut n, 1, Flags::default());
    assert_eq!(take_seqs(&mut n, FAN), [2, 3]);
}

#[test]
fn member_who_subscribes_gets_one_copy_and_no_echo() {
    // If the member's slot is on the other shard, the held push arrives after the copy of the subscription.
    for slot_shard in 0..2 {
        let mut n = node_with_room(config(2));
        let uid = n.uid_on_shard(slot_shard, "member");
        n.call(add_to(ListKind::Members, &uid));
        n.log_in(n.shard_for_key("room"), OTHER, &uid);
        assert_eq!([HOST, OTHER].map(|conn| subscribe(&mut n, conn, "room", 9)), [1, 1]);
        send(&mut n, 1, Flags::NO_PERSIST);
        n.hold_shard_msgs = true;
        send(&mut n, 2, Flags::default());
        assert_eq!(take_seqs(&mut n, OTHER), [0, 1, 2]);
        n.hold_shard_msgs = false;
        n.run_until_idle();
        n.send_bytes(OTHER, &sub_frame("room", 9, 1));
        send(&mut n, 1, Flags::default());
        assert_eq!((n.take_recvs(OTHER), n.take_recvs(HOST)), (vec![(3, false)], vec![]));
    }
}

#[test]
fn pipelined_subs_are_answered_in_order_and_the_last_one_wins() {
    for (actions, seqs) in [([0, 0, 1], vec![]), ([0, 1, 0], vec![1])] {
        let mut n = node_with_room(config(2));
        n.send_bytes(FAN, &actions.map(|action| sub_frame("room", 9, action).to_vec()).concat());
        assert_eq!(take_sub_acks(&mut n, FAN), actions.map(|action| (action, 1)));
        send(&mut n, 1, Flags::default());
        assert_eq!(take_seqs(&mut n, FAN), seqs);
    }
}

#[test]
fn slow_subscriber_delays_no_send_and_catches_up() {
    let mut n = node_with_room(ShardConfig { outbound_lagging: 2_000, outbound_max: 20_000, ..config(2) });
    assert_eq!(subscribe(&mut n, FAN, "room", 9), 1);
    send(&mut n, 50, Flags::default());
    assert_eq!((n.take_acks(HOST).len(), n.counter("connections_lagged")), (50, 1));
    (0..50).for_each(|_| n.drain_socket(FAN));
    assert_eq!(take_seqs(&mut n, FAN), Vec::from_iter(1..=50));
}

#[test]
fn stalled_shard_catches_up_from_the_log() {
    let mut n = node_with_subscriber();
    n.hold_shard_msgs = true;
    for _ in 0..12 {
        let request = SendRequest { payload: vec![b'x'; 100_000].into(), ..api_message() };
        assert!(n.call_on_shard(n.shard_for_key("room"), request.into()).is_some());
    }
    n.hold_shard_msgs = false;
    (0..12).for_each(|_| n.drain_socket(FAN));
    assert_eq!((take_seqs(&mut n, FAN), n.counter("subscription_resyncs")), (Vec::from_iter(1..=12), 1));
}

#[test]
fn unreadable_permissions_fail_new_subs_and_then_close_subscribers() {
    let mut n = node_with_subscriber();
    n.log_in(1 - n.shard_for_key("room"), OTHER, "other");
    n.unreadable_prefix = Some((Family::Meta, Vec::new()));
    n.send_bytes(OTHER, &sub_frame("room", 9, 0));
    n.idle_for_secs(7);
    assert_eq!((take_sub_acks(&mut n, OTHER), n.closed.len()), (vec![(0, 15)], 0));
    n.idle_for_secs(60);
    assert_eq!(n.closed.get(&FAN), Some(&wukong_core::CloseReason::Lagging));
}

#[test]
fn shard_messages_do_not_grow_with_the_number_of_subscribers() {
    let costs = [1, 500].map(|count| {
        let mut n = node_with_room(config(2));
        for conn in 10..10 + count {
            n.log_in(1 - n.shard_for_key("room"), conn, &format!("u{conn}"));
            assert_eq!(subscribe(&mut n, conn, "room", 9), 1);
        }
        let before = n.counter("shard_msgs_out");
        n.request(api_message());
        assert!((10..10 + count).all(|conn| take_seqs(&mut n, conn) == [1]));
        n.counter("shard_msgs_out") - before
    });
    assert_eq!(costs[0], costs[1]);
}

#[test]
fn connections_of_one_user_share_a_subscription_limit() {
    let mut n = Node::new(config(1));
    (1..=6).for_each(|conn| n.connect(0, conn, "eve", &conn.to_string()));
    for conn in 1..=6 {
        n.take_frames(conn);
        let accepted = (0..100).filter(|i| subscribe(&mut n, conn, &format!("{conn}-{i}"), 6) == 1).count();
        assert_eq!(accepted, if conn < 6 { 100 } else { 0 });
    }
    n.log_in(0, 7, "bob");
    assert_eq!([6, 7].map(|conn| subscribe(&mut n, conn, "news", 6)), [22, 1]);
    n.close(1);
    assert_eq!(subscribe(&mut n, 6, "news", 6), 1);
}
