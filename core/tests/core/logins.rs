//! Tests login authentication and the limits on unauthenticated connections. A failed login with a user's uid must not
//! affect that user.

use crate::support::*;
use core::time::Duration;
use wukong_core::api::{ApiRequest, ApiResponse, OnlineStatus, QuitDevices, SetToken};
use wukong_core::config::AddressLimits;
use wukong_core::config::limits::OVERLAY_ROWS_MAX;
use wukong_core::conn::limits::{FAILED_LOGIN_DELAY_MAX, MANAGER_GUESS_INTERVAL};
use wukong_core::ids::slot_of;
use wukong_core::store::{Family, keys};
use wukong_core::{CloseReason, ShardConfig, limits};
use wukong_proto::{Frame, ReasonCode, Text};

fn node_with_token_auth(manager: Option<&str>) -> Node {
    Node::new(ShardConfig { token_auth: true, manager_token: manager.map(Text::from), ..config(1) })
}

fn set_token(n: &mut Node, uid: &str, flag: u8, token: &str, level: u8) {
    let (uid, token) = (Text::from(uid), Text::from(token));
    let request = ApiRequest::SetToken(SetToken { uid, token, device_flag: flag, device_level: level });
    assert_eq!(n.call(request), ApiResponse::Done);
}

/// Returns the reason code of the CONNACK, or `None` if none has arrived.
fn take_connack(n: &mut Node, conn: u64) -> Option<ReasonCode> {
    match n.take_frames(conn).as_slice() {
        [] => None,
        [Frame::ConnAck(ack)] => Some(ack.reason),
        other => panic!("{other:?}"),
    }
}

fn try_log_in(n: &mut Node, conn: u64, uid: &str, token: &str) -> Option<ReasonCode> {
    n.open(0, conn);
    n.send_bytes(conn, &connect_frame(uid, &format!("dev{conn}"), token));
    take_connack(n, conn)
}

const ACCEPTED: Option<ReasonCode> = Some(ReasonCode::SUCCESS);
const REJECTED: Option<ReasonCode> = Some(ReasonCode::AUTH_FAIL);

#[test]
fn corrupt_token_row_is_a_server_error_and_not_a_wrong_token() {
    let mut n = node_with_token_auth(None);
    set_token(&mut n, "ann", 0, "secret", 0);
    n.advance(SECOND);
    let key = keys::device(slot_of("ann", n.config.slots), "ann", 0);
    let mut n = n.crash_and_restart();
    n.disk.0.get_mut(&(Family::Meta, key.to_vec())).unwrap()[4] ^= 1;
    // The second login finds the row in the cache.
    for conn in 1..3 {
        assert_eq!(try_log_in(&mut n, conn, "ann", "secret"), None);
        (0..100).for_each(|_| n.advance(SECOND / 10));
        assert_eq!(n.closed.get(&conn), Some(&CloseReason::ConnectUnavailable));
    }
}

#[test]
fn manager_login_requires_manager_token() {
    for (configured, presented, expected) in [
        (None, "", REJECTED),
        (None, "anything", REJECTED),
        (Some(""), "", REJECTED),
        (Some("secret"), "", REJECTED),
        (Some("secret"), "secres", REJECTED),
        (Some("secret"), "secret", ACCEPTED),
    ] {
        for token_auth in [false, true] {
            let manager_token = configured.map(Text::from);
            let mut n = Node::new(ShardConfig { token_auth, manager_token, ..config(1) });
            assert_eq!(try_log_in(&mut n, 1, "____manager", presented), expected, "{configured:?} {presented:?}");
        }
    }
}

#[test]
fn manager_logs_in_with_either_token_during_rotation() {
    let (manager_token, accepted_manager_token) = (Some(Text::from("old")), Some(Text::from("new")));
    let mut n = Node::new(ShardConfig { manager_token, accepted_manager_token, ..config(1) });
    assert_eq!(try_log_in(&mut n, 1, "____manager", "other"), REJECTED);
    assert_eq!(try_log_in(&mut n, 2, "____manager", "old"), ACCEPTED);
    assert_eq!(try_log_in(&mut n, 3, "____manager", "new"), ACCEPTED);
}

#[test]
fn manager_token_is_not_checked_after_too_many_wrong_guesses() {
    let (mut n, burst) = (node_with_token_auth(Some("secret")), u64::from(limits::MANAGER_GUESS_BURST));
    set_token(&mut n, "ann", 0, "right", 0);
    for conn in 100..100 + 2 * burst {
        assert_eq!(try_log_in(&mut n, conn, "____manager", "secret"), ACCEPTED, "correct tokens must not count");
    }
    for conn in 1..=burst {
        assert_eq!(try_log_in(&mut n, conn, "____manager", "wrong"), REJECTED);
    }
    for (conn, token) in [(20, "wrong"), (21, "secret")] {
        assert_eq!(try_log_in(&mut n, conn, "____manager", token), Some(ReasonCode::RATE_LIMIT));
    }
    assert_eq!(try_log_in(&mut n, 22, "ann", "right"), ACCEPTED, "other users must not be affected");
    n.open_from(0, 23, "203.0.113.9:9");
    n.send_bytes(23, &connect_frame("____manager", "dev", "secret"));
    assert_eq!(take_connack(&mut n, 23), ACCEPTED, "other addresses must not be affected");
    n.advance(MANAGER_GUESS_INTERVAL.as_secs() * SECOND);
    assert_eq!(try_log_in(&mut n, 24, "____manager", "secret"), ACCEPTED);
}

/// A *visitor* is a user whose uid ends in `___vstr`.
#[test]
fn visitor_login_requires_token_once_registered() {
    let mut n = node_with_token_auth(None);
    assert_eq!(
        try_log_in(&mut n, 1, "v1___vstr", ""),
        ACCEPTED,
        "a visitor without a registered token must not need one"
    );
    // `try_log_in` always uses device flag 0.
    set_token(&mut n, "v2___vstr", 0, "right", 0);
    assert_eq!(try_log_in(&mut n, 2, "v2___vstr", ""), REJECTED);
    assert_eq!(try_log_in(&mut n, 3, "v2___vstr", "wrong"), REJECTED);
    assert_eq!(try_log_in(&mut n, 4, "v2___vstr", "right"), ACCEPTED);
    // A client cannot bypass the token check by logging in with a device flag for which no token is registered.
    set_token(&mut n, "v3___vstr", 1, "right", 0);
    assert_eq!(try_log_in(&mut n, 5, "v3___vstr", ""), REJECTED);
    assert_eq!(try_log_in(&mut n, 6, "v3___vstr", "right"), REJECTED);
    // A visitor who was signed out cannot log in again.
    assert_eq!(n.call(QuitDevices { uid: "v2___vstr".into(), flags: vec![0, 1, 2] }), ApiResponse::Done);
    assert_eq!(try_log_in(&mut n, 7, "v2___vstr", "right"), REJECTED);
    assert_eq!(try_log_in(&mut n, 8, "v2___vstr", ""), REJECTED);
    // Tokens are not checked if `token_auth` is off.
    let mut n = Node::new(config(1));
    set_token(&mut n, "v2___vstr", 0, "right", 0);
    assert_eq!(try_log_in(&mut n, 1, "v2___vstr", ""), ACCEPTED);
}

/// A user's SENDs arrive together with 2,000 failing logins for the same uid, as they would on an overloaded shard.
#[test]
fn failed_logins_do_not_fill_queue_of_targeted_user() {
    // The row that stores the token is cached in the first iteration. In the second, the row cache (the overlay) has
    // size 0, so the row is read from disk.
    for overlay_rows_max in [OVERLAY_ROWS_MAX, 0] {
        let mut n = Node::new(ShardConfig { token_auth: true, overlay_rows_max, ..config(1) });
        set_token(&mut n, "ann", 0, "right", 0);
        assert_eq!(try_log_in(&mut n, 1, "ann", "right"), ACCEPTED);
        let impostors = 2..2_002;
        for conn in impostors.clone() {
            n.open_from(0, conn, &format!("198.51.{}.{}:9", conn / 256, conn % 256));
        }
        n.hold_loads = true;
        for conn in impostors.clone() {
            n.send_bytes(conn, &connect_frame("ann", "dev", "wrong"));
            if conn % 20 == 0 {
                n.send(1, "bob", &format!("no {conn}"), "hello");
            }
        }
        n.hold_loads = false;
        n.run_until_idle();
        let acks = n.take_acks(1);
        assert_eq!(acks.len(), 100);
        assert!(acks.iter().all(|a| a.0 == ReasonCode::SUCCESS), "{acks:?}");
        assert_eq!(n.counter("queue_refusals"), 0);
        assert!(impostors.clone().all(|conn| take_connack(&mut n, conn) == REJECTED));
        // Closing these connections does not affect the user either.
        impostors.for_each(|conn| n.close(conn));
        n.send(1, "bob", "last", "hello");
        assert_eq!(n.take_acks(1).len(), 1);
    }
}

#[test]
fn failed_logins_are_delayed_per_address_and_valid_ones_are_not() {
    let mut n = node_with_token_auth(None);
    set_token(&mut n, "ann", 0, "right", 0);
    for conn in 1..=10 {
        assert_eq!(
            try_log_in(&mut n, conn, "ann", "wrong"),
            REJECTED,
            "the first ten failures from an address must not be delayed"
        );
    }
    for conn in 11..=13 {
        assert_eq!(try_log_in(&mut n, conn, "ann", "wrong"), None);
    }
    assert_eq!(
        try_log_in(&mut n, 14, "ann", "right"),
        ACCEPTED,
        "a valid login must not be delayed by other failures from its address"
    );
    n.open_from(0, 15, "203.0.113.9:9");
    n.send_bytes(15, &connect_frame("ann", "dev", "wrong"));
    assert_eq!(take_connack(&mut n, 15), REJECTED, "each address must have its own rate limit");
    // All input is ignored while the rejection is delayed, even a valid CONNECT.
    n.send_bytes(13, &connect_frame("ann", "dev", "right"));
    n.send_bytes(13, &[0x30; 100]);
    for (second, conn) in (1..).zip(11..=13) {
        assert_eq!(take_connack(&mut n, conn), None);
        n.advance(SECOND);
        assert_eq!((take_connack(&mut n, conn), n.closed.get(&conn)), (REJECTED, None), "{second} s");
    }
    assert_eq!((n.counter("logins_delayed"), n.counter("connects_refused")), (3, 14));
    // A client may disconnect during the delay. After 20 s, the earlier failures of the address have expired, so the
    // next rejection is immediate.
    assert_eq!(try_log_in(&mut n, 16, "ann", "wrong"), None);
    n.close(16);
    n.advance(20 * SECOND);
    assert_eq!(try_log_in(&mut n, 17, "ann", "wrong"), REJECTED);
    assert!(FAILED_LOGIN_DELAY_MAX < Duration::from_secs(5), "the delay must be shorter than the clients' 5 s timeout");
}

/// A token changes while the shard is still reading the user's rows from disk to check a login. The new token must
/// apply, as if the login had arrived after the change.
#[test]
fn token_change_or_close_during_login_check_takes_effect() {
    let mut n = node_with_token_auth(None);
    set_token(&mut n, "ann", 0, "old", 1);
    let mut n = n.crash_and_restart();
    n.boot_all();
    n.hold_loads = true;
    for (conn, token) in [(1, "old"), (2, "new"), (3, "new")] {
        n.open(0, conn);
        n.send_bytes(conn, &connect_frame("ann", "dev", token));
    }
    n.close(3);
    let login_loads = n.loads.len();
    let request =
        ApiRequest::SetToken(SetToken { uid: "ann".into(), token: "new".into(), device_flag: 0, device_level: 1 });
    assert_eq!(n.call_on_shard(0, request), None);
    // Complete the loads (disk reads) of the token change before the loads of the logins.
    while n.loads.len() > login_loads {
        n.complete_load_at(login_loads);
        n.run_until_idle();
    }
    n.hold_loads = false;
    n.run_until_idle();
    assert_eq!((take_connack(&mut n, 1), take_connack(&mut n, 2)), (REJECTED, ACCEPTED));
    let online = n.call(OnlineStatus { uids: vec!["ann".into()] });
    let ApiResponse::Online(devices) = online else { panic!("{online:?}") };
    assert_eq!(devices.len(), 1, "a connection that closed during its login check must not be online");
}

#[test]
fn input_before_login_is_limited_to_one_small_connect() {
    let mut n = node_with_token_auth(None);
    let long_token = "t".repeat(16_384);
    set_token(&mut n, "ann", 0, &long_token, 0);
    assert_eq!(try_log_in(&mut n, 1, "ann", &long_token), ACCEPTED, "a long token must be accepted");
    // An oversized CONNECT is rejected as soon as its header arrives. This header declares a body of 32,768 bytes.
    n.open(0, 2);
    n.send_bytes(2, &[0x10, 0x80, 0x80, 0x02]);
    assert_eq!(n.closed.get(&2), Some(&CloseReason::Violation));
    // Such a CONNECT is rejected whether it arrives whole or byte by byte.
    let frame = connect_frame("ann", &"d".repeat(3_000), &"t".repeat(17_500));
    n.open(0, 3);
    n.send_bytes(3, &frame);
    n.open(0, 4);
    frame.iter().take(4).for_each(|byte| n.send_bytes(4, &[*byte]));
    assert_eq!(n.counter("logins_too_large"), 3);
    assert_eq!((n.closed.get(&3), n.closed.get(&4)), (Some(&CloseReason::Violation), Some(&CloseReason::Violation)));
    // The limit also applies to an unterminated JSON document.
    n.open(0, 5);
    n.send_bytes(5, b"{\"method\":\"connect\",\"params\":{\"uid\":\"");
    for _ in 0..3 {
        n.send_bytes(5, &[b'a'; 6_000]);
    }
    assert_eq!(n.closed.get(&5), None);
    n.send_bytes(5, &[b'a'; 6_000]);
    assert_eq!(n.closed.get(&5), Some(&CloseReason::Violation));
    // The limit no longer applies after login.
    n.send(1, "bob", "long", &"x".repeat(50_000));
    assert_eq!(n.take_acks(1).len(), 1);
}

#[test]
fn number_of_incomplete_connects_is_limited() {
    let address_limits = AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 0 };
    let mut n = Node::new(ShardConfig { address_limits, ..config(1) });
    let frame = connect_frame("ann", "phone", &"t".repeat(16_384));
    n.open(0, 1);
    n.open(0, 2);
    frame.chunks(4_096).for_each(|chunk| n.send_bytes(2, chunk));
    for conn in 3..3 + wukong_core::conn::limits::FRAGMENTED_CONNECTS_MAX as u64 + 2 {
        n.open_from(0, conn, if conn == 3 { "192.0.2.1:1" } else { "127.0.0.1:1" });
        // The runtime reports a part of a WebSocket message as empty input.
        n.send_bytes(conn, if conn % 2 == 0 { &frame[..100] } else { &[] });
    }
    assert_eq!(Vec::from_iter(n.closed.keys().copied()), [4, 5], "1 is idle, 2 has logged in, 3 has another address");
}

#[test]
fn idle_unauthenticated_connections_do_not_block_logins() {
    let address_limits = AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 0 };
    let mut n = Node::new(ShardConfig { address_limits, ..config(1) });
    let conns_max = limits::UNAUTHENTICATED_MAX as u64;
    for conn in 1..=conns_max {
        n.open(0, conn);
    }
    assert!(n.closed.is_empty());
    for conn in conns_max + 1..conns_max + 11 {
        assert_eq!(try_log_in(&mut n, conn, "ann", ""), ACCEPTED);
    }
    assert_eq!(
        n.closed.keys().copied().collect::<Vec<_>>(),
        [1],
        "one eviction must be enough for ten consecutive logins"
    );
    n.open(0, conns_max + 20);
    n.open(0, conns_max + 21);
    assert_eq!(
        n.closed.keys().copied().collect::<Vec<_>>(),
        [1, 2],
        "the oldest unauthenticated connection must be closed"
    );
    assert_eq!(n.counter("connections_too_many"), 2);
}

/// Closes a connection while its login is being checked. Returns the number of users online afterwards.
fn online_after_abandoned_login(config: ShardConfig) -> usize {
    let mut n = Node::new(config);
    n.hold_loads = true;
    n.connect(0, 1, "alice", "phone");
    n.close(1);
    n.hold_loads = false;
    n.run_until_idle();
    n.shards.iter().flatten().map(|shard| shard.view().users_online()).sum()
}

#[test]
fn client_disconnecting_during_login_is_not_online() {
    assert_eq!(online_after_abandoned_login(config(1)), 0);
}

#[test]
fn logins_beyond_credit_proceed_when_it_returns() {
    let mut n = Node::new(ShardConfig { shard_msg_credit: 1, ..config(2) });
    n.hold_shard_msgs = true;
    for conn in 1..=6 {
        let uid = n.uid_on_shard(1, &format!("user{conn}-"));
        assert_eq!(try_log_in(&mut n, conn, &uid, "token"), None);
    }
    n.close(3);
    (0..4).for_each(|_| n.advance(SECOND));
    n.hold_shard_msgs = false;
    n.run_until_idle();
    assert_eq!([1, 2, 4, 5, 6].map(|conn| take_connack(&mut n, conn)), [ACCEPTED; 5]);
}
