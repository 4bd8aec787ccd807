//! What is refused when there is too much of something: connections of one address, messages on a full disk; and what counts
//! as a sign of life.

use crate::support::*;
use wukong_core::api::{ApiAnswer, ApiRequest, SendRequest};
use wukong_core::config::AddressLimits;
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::ids::ChannelKey;
use wukong_core::store::lists::ChannelFlags;
use wukong_core::{CloseReason, Input, ShardConfig, limits};
use wukong_proto::{Frame, ReasonCode};

fn counter(n: &Node, name: &str) -> u64 {
    let all = n.shards.iter().flatten().flat_map(|s| s.view().counters().iter());
    all.filter(|(other, _)| *other == name).map(|(_, value)| value).sum()
}

fn limited(address_limits: AddressLimits) -> Node {
    Node::new(ShardConfig { address_limits, ..config(1) })
}

#[test]
fn an_address_that_connects_too_fast_is_closed_and_counted() {
    let mut n = limited(AddressLimits { connects_per_second: 2, connect_burst: 3, unauthenticated: 0 });
    for conn in 1..=5 {
        n.open_from(0, conn, "10.0.0.1:9");
    }
    n.open_from(0, 6, "10.0.0.2:9");
    assert_eq!(n.closed.keys().copied().collect::<Vec<_>>(), [4, 5]);
    assert_eq!(n.closed[&4], CloseReason::TooMany);
    assert_eq!(counter(&n, "connections_over_address_rate"), 2);
    n.pass(SECOND);
    for conn in 7..=9 {
        n.open_from(0, conn, "10.0.0.1:9");
    }
    assert_eq!(n.closed.keys().copied().collect::<Vec<_>>(), [4, 5, 9], "two more after a second");
}

#[test]
fn connections_that_do_not_log_in_are_bounded_and_logging_in_makes_room() {
    let mut n = limited(AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 2 });
    n.open_from(0, 1, "[2001:db8::1]:9");
    n.open_from(0, 2, "[2001:db8::2]:9");
    n.open_from(0, 3, "[2001:db8::3]:9");
    assert_eq!(n.closed.get(&1), Some(&CloseReason::TooMany), "a /64 counts as one: who has waited longest goes");
    assert_eq!((n.closed.get(&2), n.closed.get(&3)), (None, None));
    assert_eq!(counter(&n, "connections_over_address_unauthenticated"), 1);
    n.bytes(2, &connect_frame("ann", "dev", ""));
    assert!(matches!(n.take(2).as_slice(), [Frame::ConnAck(_)]));
    n.open_from(0, 4, "[2001:db8::4]:9");
    assert_eq!(n.closed.get(&3), None, "one logged in");
    n.close(3);
    n.open_from(0, 5, "[2001:db8::5]:9");
    assert_eq!(n.closed.get(&4), None, "one left");
    // Those that never say anything are closed in time, and are forgotten.
    n.pass(6 * SECOND);
    assert_eq!(n.closed.get(&5), Some(&CloseReason::FirstFrameTimeout));
    n.open_from(0, 6, "[2001:db8::6]:9");
    assert_eq!(n.closed.get(&6), None);
}

#[test]
fn the_defaults_hurt_nobody_behind_one_address() {
    let mut n = Node::new(config(2));
    for conn in 1..=5_000 {
        n.open(conn as usize % 2, conn);
    }
    assert!(n.closed.is_empty());
}

/// A WebSocket ping, and a part of a message, reach the core as no bytes.
#[test]
fn a_sign_of_life_without_bytes_keeps_a_connection() {
    let mut n = Node::new(config(1));
    n.connected(0, 1, "ann");
    n.connected(0, 2, "bob");
    for _ in 0..4 {
        n.pass(100 * SECOND);
        n.bytes(1, &[]);
    }
    assert_eq!((n.closed.get(&1), n.closed.get(&2)), (None, Some(&CloseReason::Idle)));
    n.pass(181 * SECOND);
    assert_eq!(n.closed.get(&1), Some(&CloseReason::Idle));
    // It does not keep a connection that has not logged in.
    n.open(0, 3);
    for _ in 0..6 {
        n.pass(SECOND);
        n.bytes(3, &[]);
    }
    assert_eq!(n.closed.get(&3), Some(&CloseReason::FirstFrameTimeout));
}

fn space(n: &mut Node, low: bool) {
    (0..n.shards.len()).for_each(|shard| n.input(shard, Input::Space { low }));
}

#[test]
fn a_full_disk_refuses_what_is_new_and_serves_what_is_there() {
    let mut n = Node::new(config(2));
    n.connected(0, 1, "ann");
    n.connected(1, 2, "bob");
    n.send(1, "bob", "first", "one");
    assert_eq!(n.acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 1)]);

    space(&mut n, true);
    let before = n.disk.clone();
    n.send(1, "bob", "second", "two");
    n.send(1, "cat", "cold", "three");
    n.send(1, "bob", "", "without a key");
    let refused = n.acks(1);
    assert_eq!(refused.iter().map(|a| a.0).collect::<Vec<_>>(), [ReasonCode::SYSTEM_ERROR; 3]);
    assert_eq!(n.disk.0, before.0, "nothing was appended, not even to take up a channel");
    // Sent again, what is stored is found.
    n.send(1, "bob", "first", "one");
    assert_eq!(n.acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 1)]);
    assert_eq!(n.history("ann", "bob"), [(1, "one".to_owned())]);
    let token = || ApiRequest::SetToken { uid: "ann".into(), token: "t".into(), device_flag: 1, device_level: 1 };
    assert_eq!(n.call(token()), ApiAnswer::Refused(Refusal::Store(StoreFault::Full)));
    n.connected(0, 3, "dan");
    assert_eq!(counter(&n, "space_refusals"), 4);

    space(&mut n, false);
    n.send(1, "bob", "second", "two");
    assert_eq!(n.acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 2)]);
    assert_eq!(n.call(token()), ApiAnswer::Done);
    assert_eq!(n.history("ann", "bob"), [(1, "one".to_owned()), (2, "two".to_owned())]);
}

/// A message whose key is looked up on disk when space becomes low, and its repetition, are refused together.
#[test]
fn what_is_being_looked_up_when_space_becomes_low_is_refused_once() {
    let mut n = Node::new(ShardConfig { dedup_bytes_max: 0, overlay_rows_max: 0, ..config(1) });
    n.connected(0, 1, "ann");
    n.connected(0, 2, "bob");
    for no in 0..3 {
        n.send(1, "bob", &format!("before {no}"), "x");
    }
    assert_eq!(n.acks(1).len(), 3);
    n.hold_loads = true;
    n.send(1, "bob", "parked", "x");
    n.send(1, "bob", "parked", "x");
    assert!(!n.loads.is_empty(), "its row is being read");
    space(&mut n, true);
    n.hold_loads = false;
    n.run();
    assert_eq!(n.acks(1).iter().map(|a| a.0).collect::<Vec<_>>(), [ReasonCode::SYSTEM_ERROR; 2]);
    space(&mut n, false);
    n.send(1, "bob", "parked", "x");
    assert_eq!(n.acks(1).iter().map(|a| (a.0, a.1)).collect::<Vec<_>>(), [(ReasonCode::SUCCESS, 4)]);
}

/// Fifty back ends go on sending while the disk stands still: what waits for it is bounded, and comes to an end with it.
#[test]
fn what_waits_for_a_standing_disk_is_bounded() {
    let mut n = Node::new(config(16));
    let part = limits::WRITES_WAITING_MAX / 16;
    let payload = bytes::Bytes::from(vec![b'x'; limits::PAYLOAD_MAX]);
    let here = n.home("g");
    let others: Vec<String> = (0..50).map(|i| n.uid_on(here, &format!("g{i}-"))).collect();
    let send = |n: &mut Node, group: &str, payload: &bytes::Bytes| {
        let (channel_id, payload) = (group.into(), payload.clone());
        let to = SendRequest { channel_id, channel_type: 4, payload, wait: true, ..SendRequest::default() };
        n.call_at(here, ApiRequest::Send(to.into()))
    };
    let reason = |answer| match answer {
        Some(ApiAnswer::Sent(sent)) => Some(sent.reason),
        None => None,
        other => panic!("{other:?}"),
    };
    for group in &others {
        let channel = ChannelKey { id: group.as_str().into(), kind: 4 };
        assert_eq!(n.call(ApiRequest::SetChannel { channel, flags: ChannelFlags::default() }), ApiAnswer::Done);
        assert_eq!(reason(send(&mut n, group, &"hi".into())), Some(ReasonCode::SUCCESS));
    }
    n.hold = true;
    let mut taken = 0;
    for round in 0..3 {
        for group in &others {
            match reason(send(&mut n, group, &payload)) {
                None => taken += payload.len(),
                Some(reason) => assert_eq!(reason, ReasonCode::RATE_LIMIT, "round {round}"),
            }
        }
    }
    assert!(taken > part / 2 && taken < part + 2 * payload.len(), "{taken} of {part}");
    assert!(counter(&n, "disk_refusals") > 100);
    // Whatever else would write is refused, too; what only reads is not.
    let flags = ChannelFlags::default();
    let change = ApiRequest::SetChannel { channel: ChannelKey { id: others[0].as_str().into(), kind: 4 }, flags };
    assert_eq!(n.call(change), ApiAnswer::Refused(Refusal::Reason(ReasonCode::RATE_LIMIT)));
    assert!(matches!(n.call(ApiRequest::SystemUids), ApiAnswer::Uids(_)));
    n.release();
    let sent = core::mem::take(&mut n.answers);
    assert_eq!(sent.len(), taken / payload.len(), "what was taken is stored");
    assert!(sent.into_iter().all(|a| reason(Some(a)) == Some(ReasonCode::SUCCESS)));
    assert_eq!(reason(send(&mut n, &others[0], &payload)), Some(ReasonCode::SUCCESS));
}
