//! Tests the limits of anonymous visitors (semantics 3.2.6).

use crate::jwt::connack;
use crate::support::*;
use bytes::BytesMut;
use wukong_core::ShardConfig;
use wukong_core::api::SetToken;
use wukong_core::config::AnonymousLimits;
use wukong_core::conn::limits::ANONYMOUS_TOTAL_FACTOR;
use wukong_proto::{ReasonCode, Send, Setting, encode_send};

const NONE: AnonymousLimits = AnonymousLimits::NONE;
const OK: ReasonCode = ReasonCode::SUCCESS;
const LIMITED: ReasonCode = ReasonCode::RATE_LIMIT;
const ADDRESS: &str = "192.0.2.1:9";
const OTHER_ADDRESS: &str = "192.0.2.2:9";

fn node(shards: u8, anonymous_limits: AnonymousLimits) -> Node {
    Node::new(ShardConfig { token_auth: true, anonymous_limits, ..config(shards) })
}

fn log_in_as(n: &mut Node, conn: u64, address: &str, uid: &str, token: &str) -> ReasonCode {
    n.open_from(0, conn, address);
    n.send_bytes(conn, &connect_frame(uid, "device", token));
    connack(n, conn).expect("the login must get a CONNACK")
}

/// Logs in with a new uid.
fn log_in(n: &mut Node, conn: u64, address: &str) -> ReasonCode {
    log_in_as(n, conn, address, &format!("{conn}___vstr"), "any")
}

fn send(n: &mut Node, conn: u64, bytes: usize) -> ReasonCode {
    let (payload, mut frame) = (vec![b'x'; bytes].into(), BytesMut::new());
    let send =
        Send { setting: Setting::NO_ENCRYPT, channel_id: "c".into(), channel_type: 10, payload, ..Send::default() };
    encode_send(&send, 5, &mut frame).unwrap();
    n.send_bytes(conn, &frame);
    // The channel has no members, so its policy rejects the SENDs that pass the limits.
    if n.take_acks(conn)[0].0 == LIMITED { LIMITED } else { OK }
}

#[test]
fn limits_of_a_visitor_outlast_its_connection() {
    for limits in [AnonymousLimits { visitor_messages: 2, ..NONE }, AnonymousLimits { visitor_bytes: 250, ..NONE }] {
        let n = &mut node(1, limits);
        assert_eq!(log_in(n, 1, ADDRESS), OK);
        assert_eq!([(); 3].map(|()| send(n, 1, 100)), [OK, OK, LIMITED]);
        n.close(1);
        assert_eq!([log_in(n, 2, ADDRESS), send(n, 2, 100)], [OK, OK]);
        assert_eq!([log_in_as(n, 3, OTHER_ADDRESS, "1___vstr", ""), send(n, 3, 100)], [OK, LIMITED]);
        n.advance(30 * SECOND);
        assert_eq!([(); 2].map(|()| send(n, 3, 100)), [OK, LIMITED]);
        assert_eq!(n.counter("anonymous_sends_refused"), 3);
    }
}

#[test]
fn new_uids_do_not_raise_the_limits_of_an_address() {
    let same_site = ["[2001:db8:0:1::1]:9", "[2001:db8:0:2::1]:9", "[2001:db8:0:ffff::1]:9", "[2001:db8:1::1]:9"];
    for addresses in [[ADDRESS, ADDRESS, "[::ffff:192.0.2.1]:9", OTHER_ADDRESS], same_site] {
        for limits in [AnonymousLimits { address_messages: 2, ..NONE }, AnonymousLimits { address_bytes: 250, ..NONE }]
        {
            let n = &mut node(1, limits);
            for ((conn, address), expected) in (1..).zip(addresses).zip([OK, OK, LIMITED, OK]) {
                assert_eq!([log_in(n, conn, address), send(n, conn, 100)], [OK, expected], "{address}");
                n.close(conn);
            }
        }
    }
}

#[test]
fn each_shard_refills_its_share_of_an_address() {
    let n = &mut node(2, AnonymousLimits { address_messages: 2, ..NONE });
    assert_eq!(log_in(n, 1, ADDRESS), OK);
    assert_eq!([(); 3].map(|()| send(n, 1, 1)), [OK, OK, LIMITED]);
    n.advance(60 * SECOND);
    assert_eq!([(); 2].map(|()| send(n, 1, 1)), [OK, LIMITED]);
}

#[test]
fn all_addresses_together_have_a_limit() {
    let n = &mut node(1, AnonymousLimits { address_messages: 1, ..NONE });
    for conn in 1..=ANONYMOUS_TOTAL_FACTOR + 1 {
        let expected = if conn <= ANONYMOUS_TOTAL_FACTOR { OK } else { LIMITED };
        assert_eq!([log_in(n, conn, &format!("198.51.100.{conn}:9")), send(n, conn, 1)], [OK, expected]);
    }
}

#[test]
fn connections_of_an_address_are_limited_and_released() {
    let n = &mut node(1, AnonymousLimits { address_conns: 2, ..NONE });
    assert_eq!([1, 2, 3].map(|conn| log_in(n, conn, ADDRESS)), [OK, OK, LIMITED]);
    assert_eq!(log_in(n, 4, OTHER_ADDRESS), OK);
    n.close(1);
    n.close(3);
    assert_eq!([5, 6].map(|conn| log_in(n, conn, ADDRESS)), [OK, LIMITED]);
    assert_eq!(n.counter("anonymous_logins_refused"), 2);
}

#[test]
fn login_above_the_rate_does_not_reach_the_user_authority() {
    let n = &mut node(1, AnonymousLimits { address_logins: 1, ..NONE });
    assert_eq!([log_in(n, 1, ADDRESS), log_in_as(n, 2, ADDRESS, "1___vstr", "")], [OK, LIMITED]);
    n.advance(60 * SECOND);
    assert!(!n.closed.contains_key(&1), "the refused login must not replace the first one");
    assert_eq!(log_in(n, 3, ADDRESS), OK);
}

#[test]
fn users_with_a_token_are_exempt() {
    let n = &mut node(1, AnonymousLimits { address_conns: 1, address_messages: 1, ..NONE });
    assert_eq!([log_in(n, 1, ADDRESS), send(n, 1, 1), send(n, 1, 1)], [OK, OK, LIMITED]);
    n.request(SetToken { uid: "kim___vstr".into(), token: "t".into(), device_flag: 0, device_level: 0 });
    assert_eq!([log_in_as(n, 2, ADDRESS, "kim___vstr", "t"), send(n, 2, 1), send(n, 2, 1)], [OK; 3]);
}
