//! Tests resource limits (connections per address, low disk space, the write queue) and the idle timeout.

use crate::support::*;
use wukong_core::api::{ApiRequest, ApiResponse, SendRequest, SetChannel, SetToken, SystemUids};
use wukong_core::config::AddressLimits;
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::ids::ChannelKey;
use wukong_core::store::lists::ChannelFlags;
use wukong_core::{CloseReason, Input, ShardConfig, limits};
use wukong_proto::{Frame, ReasonCode};

fn node_with_address_limits(address_limits: AddressLimits) -> Node {
    Node::new(ShardConfig { address_limits, ..config(1) })
}

#[test]
fn connections_over_address_rate_limit_are_closed_and_counted() {
    let mut n =
        node_with_address_limits(AddressLimits { connects_per_second: 2, connect_burst: 3, unauthenticated: 0 });
    for conn in 1..=5 {
        n.open_from(0, conn, "10.0.0.1:9");
    }
    n.open_from(0, 6, "10.0.0.2:9");
    assert_eq!(n.closed.keys().copied().collect::<Vec<_>>(), [4, 5]);
    assert_eq!(n.closed[&4], CloseReason::TooMany);
    assert_eq!(n.counter("connections_over_address_rate"), 2);
    n.advance(SECOND);
    for conn in 7..=9 {
        n.open_from(0, conn, "10.0.0.1:9");
    }
    assert_eq!(
        n.closed.keys().copied().collect::<Vec<_>>(),
        [4, 5, 9],
        "two more connections must be accepted after one second"
    );
}

#[test]
fn unauthenticated_connections_per_address_are_limited() {
    let mut n =
        node_with_address_limits(AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 2 });
    n.open_from(0, 1, "[2001:db8::1]:9");
    n.open_from(0, 2, "[2001:db8::2]:9");
    n.open_from(0, 3, "[2001:db8::3]:9");
    assert_eq!(
        n.closed.get(&1),
        Some(&CloseReason::TooMany),
        "addresses in one /64 must share the limit, and the oldest connection must be closed"
    );
    assert_eq!((n.closed.get(&2), n.closed.get(&3)), (None, None));
    assert_eq!(n.counter("connections_over_address_unauthenticated"), 1);
    n.send_bytes(2, &connect_frame("ann", "dev", ""));
    assert!(matches!(n.take_frames(2).as_slice(), [Frame::ConnAck(_)]));
    n.open_from(0, 4, "[2001:db8::4]:9");
    assert_eq!(n.closed.get(&3), None, "a login must free capacity");
    n.close(3);
    n.open_from(0, 5, "[2001:db8::5]:9");
    assert_eq!(n.closed.get(&4), None, "a closed connection must free capacity");
    // Connections that send nothing time out, which also frees capacity.
    n.advance(6 * SECOND);
    assert_eq!(n.closed.get(&5), Some(&CloseReason::FirstFrameTimeout));
    n.open_from(0, 6, "[2001:db8::6]:9");
    assert_eq!(n.closed.get(&6), None);
}

#[test]
fn default_limits_allow_many_clients_behind_one_address() {
    let mut n = Node::new(config(2));
    for conn in 1..=5_000 {
        n.open(conn as usize % 2, conn);
    }
    assert!(n.closed.is_empty());
}

/// A WebSocket ping or a partial WebSocket message reaches the shard as an *empty read*, which is an input of zero
/// bytes.
#[test]
fn empty_read_resets_idle_timeout_only_after_login() {
    let mut n = Node::new(config(1));
    n.log_in(0, 1, "ann");
    n.log_in(0, 2, "bob");
    for _ in 0..4 {
        n.advance(100 * SECOND);
        n.send_bytes(1, &[]);
    }
    assert_eq!((n.closed.get(&1), n.closed.get(&2)), (None, Some(&CloseReason::Idle)));
    n.advance(181 * SECOND);
    assert_eq!(n.closed.get(&1), Some(&CloseReason::Idle));
    // Empty reads do not keep an unauthenticated connection open.
    n.open(0, 3);
    for _ in 0..6 {
        n.advance(SECOND);
        n.send_bytes(3, &[]);
    }
    assert_eq!(n.closed.get(&3), Some(&CloseReason::FirstFrameTimeout));
}

fn set_low_disk_space(n: &mut Node, low: bool) {
    (0..n.shards.len()).for_each(|shard| n.feed_and_run(shard, Input::DiskSpace { low }));
}

#[test]
fn full_disk_rejects_writes_and_serves_reads() {
    let mut n = Node::new(config(2));
    n.log_in(0, 1, "ann");
    n.log_in(1, 2, "bob");
    n.send(1, "bob", "first", "one");
    assert_eq!(n.take_acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 1)]);

    set_low_disk_space(&mut n, true);
    let before = n.disk.clone();
    n.send(1, "bob", "second", "two");
    n.send(1, "cat", "cold", "three");
    n.send(1, "bob", "", "without a key");
    let refused = n.take_acks(1);
    assert_eq!(refused.iter().map(|a| a.0).collect::<Vec<_>>(), [ReasonCode::SYSTEM_ERROR; 3]);
    assert_eq!(n.disk.0, before.0, "nothing must be written, not even to create a channel");
    // A resend of a stored message still succeeds.
    n.send(1, "bob", "first", "one");
    assert_eq!(n.take_acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 1)]);
    assert_eq!(n.history("ann", "bob"), [(1, "one".to_owned())]);
    let token =
        || ApiRequest::SetToken(SetToken { uid: "ann".into(), token: "t".into(), device_flag: 1, device_level: 1 });
    assert_eq!(n.call(token()), ApiResponse::Refused(Refusal::Store(StoreFault::Full)));
    n.log_in(0, 3, "dan");
    assert_eq!(n.counter("space_refusals"), 4);

    set_low_disk_space(&mut n, false);
    n.send(1, "bob", "second", "two");
    assert_eq!(n.take_acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 2)]);
    assert_eq!(n.call(token()), ApiResponse::Done);
    assert_eq!(n.history("ann", "bob"), [(1, "one".to_owned()), (2, "two".to_owned())]);
}

/// Disk space runs low while the shard reads from disk to check whether a message is a duplicate. The message and its
/// resend must each be rejected once.
#[test]
fn send_in_dedup_lookup_is_rejected_once_when_disk_space_gets_low() {
    let mut n = Node::new(ShardConfig { dedup_bytes_max: 0, overlay_rows_max: 0, ..config(1) });
    n.log_in(0, 1, "ann");
    n.log_in(0, 2, "bob");
    for msg_no in 0..3 {
        n.send(1, "bob", &format!("before {msg_no}"), "x");
    }
    assert_eq!(n.take_acks(1).len(), 3);
    n.hold_loads = true;
    n.send(1, "bob", "parked", "x");
    n.send(1, "bob", "parked", "x");
    assert!(!n.loads.is_empty(), "the dedup lookup must be in flight");
    set_low_disk_space(&mut n, true);
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!(n.take_acks(1).iter().map(|a| a.0).collect::<Vec<_>>(), [ReasonCode::SYSTEM_ERROR; 2]);
    set_low_disk_space(&mut n, false);
    n.send(1, "bob", "parked", "x");
    assert_eq!(n.take_acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 4)]);
}

/// A backend keeps sending to 50 channels while the disk is stalled. The size of the write queue must stay bounded, and
/// the accepted sends must complete when the disk resumes.
#[test]
fn write_queue_is_bounded_during_disk_stall() {
    check_write_queue_limit(config(16));
    check_write_queue_limit(ShardConfig { queue_divisor: 4, ..config(4) });
}

fn check_write_queue_limit(config: ShardConfig) {
    let mut n = Node::new(config);
    let shard_limit = limits::WRITE_QUEUE_BYTES_MAX / 16;
    let payload = bytes::Bytes::from(vec![b'x'; limits::PAYLOAD_MAX]);
    let shard = n.shard_for_key("g");
    let groups: Vec<String> = (0..50).map(|i| n.uid_on_shard(shard, &format!("g{i}-"))).collect();
    // Each message has another sender. After a rejection, the next message of the same sender would wait in its send
    // window, and would not reach the write queue.
    let mut senders = 0..;
    let mut send = |n: &mut Node, group: &str, payload: &bytes::Bytes| {
        let from_uid = format!("u{}", senders.next().unwrap()).into();
        let (channel_id, payload) = (group.into(), payload.clone());
        let request =
            SendRequest { from_uid, channel_id, channel_type: 4, payload, wait: true, ..SendRequest::default() };
        n.call_on_shard(shard, ApiRequest::Send(request.into()))
    };
    let reason = |response| match response {
        Some(ApiResponse::Sent(sent)) => Some(sent.reason),
        None => None,
        other => panic!("{other:?}"),
    };
    for group in &groups {
        let channel = ChannelKey { id: group.as_str().into(), kind: 4 };
        assert_eq!(n.call(SetChannel { channel, flags: ChannelFlags::default() }), ApiResponse::Done);
        assert_eq!(reason(send(&mut n, group, &"hi".into())), Some(ReasonCode::SUCCESS));
    }
    n.hold_writes = true;
    let mut accepted_bytes = 0;
    for round in 0..3 {
        for group in &groups {
            match reason(send(&mut n, group, &payload)) {
                None => accepted_bytes += payload.len(),
                Some(reason) => assert_eq!(reason, ReasonCode::RATE_LIMIT, "round {round}"),
            }
        }
    }
    assert!(
        accepted_bytes > shard_limit / 2 && accepted_bytes < shard_limit + 2 * payload.len(),
        "{accepted_bytes} of {shard_limit}"
    );
    assert!(n.counter("disk_refusals") > 100);
    // Other writes are rejected too. Reads still succeed.
    let flags = ChannelFlags::default();
    let change =
        ApiRequest::SetChannel(SetChannel { channel: ChannelKey { id: groups[0].as_str().into(), kind: 4 }, flags });
    assert_eq!(n.call(change), ApiResponse::Refused(Refusal::Reason(ReasonCode::RATE_LIMIT)));
    assert!(matches!(n.call(SystemUids), ApiResponse::Uids(_)));
    n.release_writes();
    let sent = core::mem::take(&mut n.responses);
    assert_eq!(sent.len(), accepted_bytes / payload.len(), "every accepted send must complete");
    assert!(sent.into_iter().all(|a| reason(Some(a)) == Some(ReasonCode::SUCCESS)));
    assert_eq!(reason(send(&mut n, &groups[0], &payload)), Some(ReasonCode::SUCCESS));
}

/// A SEND that follows a `RateLimit` rejection waits for the sender's earlier SENDs. If they are slow, it must be
/// rejected early, because a second wait in the channel's queue could end in a timeout (INV-50).
#[test]
fn send_after_rate_limit_is_rejected_if_earlier_sends_are_slow() {
    let mut config = config(1);
    config.user_limits.messages = 0;
    let mut n = Node::new(config);
    let reasons = |n: &mut Node| n.take_acks(1).iter().map(|ack| ack.0).collect::<Vec<_>>();
    n.log_in(0, 1, "ann");
    (2..8).for_each(|conn| n.connect(0, conn, "bob", &format!("dev{conn}")));
    n.send(1, "bob", "", "first");
    assert_eq!(reasons(&mut n), [ReasonCode::SUCCESS]);

    n.hold_writes = true;
    n.send(1, "bob", "", "slow");
    // Bob fills the channel's queue.
    let flood = send_frame("ann", "", "x").repeat(limits::CHANNEL_QUEUE_MAX / 2);
    (2..8).for_each(|conn| n.send_bytes(conn, &flood));
    n.send(1, "bob", "", "rejected");
    n.send(1, "bob", "", "waiting");
    n.advance(5 * SECOND);
    assert!(reasons(&mut n).is_empty(), "the SENDs must wait for the end of a burst");
    n.advance(SECOND);
    assert_eq!(reasons(&mut n), [ReasonCode::RATE_LIMIT; 2]);

    n.release_writes();
    n.advance(SECOND);
    assert_eq!(reasons(&mut n), [ReasonCode::SUCCESS]);
    n.send(1, "bob", "", "later");
    assert_eq!(reasons(&mut n), [ReasonCode::SUCCESS]);
}

#[test]
fn large_message_is_delivered_to_few_recipients_per_turn() {
    let mut n = Node::new(config(1));
    let subscribers: Vec<wukong_proto::Text> = (0..20).map(|i| format!("u{i}").into()).collect();
    (1..).zip(&subscribers).for_each(|(conn, uid)| n.log_in(0, conn, uid));
    let flags = wukong_proto::Flags::NO_PERSIST.with(wukong_proto::Flags::SYNC_ONCE);
    let send = SendRequest { subscribers, flags, payload: vec![b'x'; 64_000].into(), ..SendRequest::default() };
    n.feed(0, wukong_core::Input::Call { call: wukong_core::ids::CallId(1), request: ApiRequest::Send(send.into()) });
    assert!(n.counter("recvs") <= 1, "{}", n.counter("recvs"));
    n.run_until_idle();
    assert_eq!(n.counter("recvs"), 20);
}

#[test]
fn large_deliveries_in_flight_to_another_shard_are_limited_in_bytes() {
    // The only slot is on shard 0, and all connections are on shard 1.
    let mut n = Node::new(ShardConfig { slots: 1, ..config(2) });
    let subscribers: Vec<wukong_proto::Text> = (0..40).map(|i| format!("u{i}").into()).collect();
    (1..).zip(&subscribers).for_each(|(conn, uid)| n.log_in(1, conn, uid));
    let (flags, payload) =
        (wukong_proto::Flags::NO_PERSIST.with(wukong_proto::Flags::SYNC_ONCE), vec![b'x'; limits::PAYLOAD_MAX].into());
    let send = SendRequest { subscribers, flags, payload, ..SendRequest::default() };
    n.hold_shard_msgs = true;
    n.feed_and_run(0, Input::Call { call: wukong_core::ids::CallId(1), request: ApiRequest::Send(send.into()) });
    while n.deliver_shard_msg(0, 1) {}
    assert_eq!(n.counter("recvs"), 1, "one frame exceeds the credit for large deliveries");
    n.hold_shard_msgs = false;
    n.run_until_idle();
    assert_eq!(n.counter("recvs"), 40);
    assert!(n.shards.iter().flatten().all(|shard| shard.view().in_flight().is_empty()));
}
