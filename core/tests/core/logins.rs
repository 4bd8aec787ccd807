//! Who is let in, what a stranger may hold and do until then, and that strangers disturb nobody whom they name.

use crate::support::*;
use core::time::Duration;
use wukong_core::api::{ApiAnswer, ApiRequest};
use wukong_core::config::AddressLimits;
use wukong_core::{CloseReason, ShardConfig, limits};
use wukong_proto::{Frame, ReasonCode, Text};

fn counter(n: &Node, name: &str) -> u64 {
    let all = n.shards.iter().flatten().flat_map(|s| s.view().counters().iter());
    all.filter(|(other, _)| *other == name).map(|(_, value)| value).sum()
}

fn tokens(manager: Option<&str>) -> Node {
    Node::new(ShardConfig { token_auth: true, manager_token: manager.map(Text::from), ..config(1) })
}

fn register(n: &mut Node, uid: &str, flag: u8, token: &str, level: u8) {
    let (uid, token) = (Text::from(uid), Text::from(token));
    let request = ApiRequest::SetToken { uid, token, device_flag: flag, device_level: level };
    assert_eq!(n.call(request), ApiAnswer::Done);
}

/// The reason of the CONNACK, if one has come.
fn answer(n: &mut Node, conn: u64) -> Option<ReasonCode> {
    match n.take(conn).as_slice() {
        [] => None,
        [Frame::ConnAck(ack)] => Some(ack.reason),
        other => panic!("{other:?}"),
    }
}

fn log_in(n: &mut Node, conn: u64, uid: &str, token: &str) -> Option<ReasonCode> {
    n.open(0, conn);
    n.bytes(conn, &connect_frame(uid, &format!("dev{conn}"), token));
    answer(n, conn)
}

const IN: Option<ReasonCode> = Some(ReasonCode::SUCCESS);
const OUT: Option<ReasonCode> = Some(ReasonCode::AUTH_FAIL);

#[test]
fn nobody_is_the_manager_without_the_managers_token() {
    for (configured, given, expected) in [
        (None, "", OUT),
        (None, "anything", OUT),
        (Some(""), "", OUT),
        (Some("secret"), "", OUT),
        (Some("secret"), "secres", OUT),
        (Some("secret"), "secret", IN),
    ] {
        for token_auth in [false, true] {
            let manager_token = configured.map(Text::from);
            let mut n = Node::new(ShardConfig { token_auth, manager_token, ..config(1) });
            assert_eq!(log_in(&mut n, 1, "____manager", given), expected, "{configured:?} {given:?}");
        }
    }
}

#[test]
fn a_visitor_needs_the_token_that_was_registered() {
    let mut n = tokens(None);
    assert_eq!(log_in(&mut n, 1, "v1___vstr", ""), IN, "none is needed where none is registered");
    // The frames of these tests come from device flag 0.
    register(&mut n, "v2___vstr", 0, "right", 0);
    assert_eq!(log_in(&mut n, 2, "v2___vstr", ""), OUT);
    assert_eq!(log_in(&mut n, 3, "v2___vstr", "wrong"), OUT);
    assert_eq!(log_in(&mut n, 4, "v2___vstr", "right"), IN);
    // A stranger cannot choose a device that no token was given to.
    register(&mut n, "v3___vstr", 1, "right", 0);
    assert_eq!(log_in(&mut n, 5, "v3___vstr", ""), OUT);
    assert_eq!(log_in(&mut n, 6, "v3___vstr", "right"), OUT);
    // Whoever was signed out stays out.
    assert_eq!(n.call(ApiRequest::QuitDevices { uid: "v2___vstr".into(), flags: vec![0, 1, 2] }), ApiAnswer::Done);
    assert_eq!(log_in(&mut n, 7, "v2___vstr", "right"), OUT);
    assert_eq!(log_in(&mut n, 8, "v2___vstr", ""), OUT);
    // While tokens are not asked for, they are not asked for.
    let mut n = Node::new(config(1));
    register(&mut n, "v2___vstr", 0, "right", 0);
    assert_eq!(log_in(&mut n, 1, "v2___vstr", ""), IN);
}

/// Everything arrives at once, as when a shard is behind: a busy user's messages, and thousands who claim to be that user.
#[test]
fn wrong_logins_do_not_stand_in_the_queue_of_whom_they_name() {
    // The row of the device is in memory, or has to be read for each of them.
    for overlay_rows_max in [limits::OVERLAY_ROWS_MAX, 0] {
        let mut n = Node::new(ShardConfig { token_auth: true, overlay_rows_max, ..config(1) });
        register(&mut n, "ann", 0, "right", 0);
        assert_eq!(log_in(&mut n, 1, "ann", "right"), IN);
        let strangers = 2..2_002;
        for conn in strangers.clone() {
            n.open_from(0, conn, &format!("198.51.{}.{}:9", conn / 256, conn % 256));
        }
        n.hold_loads = true;
        for conn in strangers.clone() {
            n.bytes(conn, &connect_frame("ann", "dev", "wrong"));
            if conn % 20 == 0 {
                n.send(1, "bob", &format!("no {conn}"), "hello");
            }
        }
        n.hold_loads = false;
        n.run();
        let acks = n.acks(1);
        assert_eq!(acks.len(), 100);
        assert!(acks.iter().all(|a| a.0 == ReasonCode::SUCCESS), "{acks:?}");
        assert_eq!(counter(&n, "queue_refusals"), 0);
        assert!(strangers.clone().all(|conn| answer(&mut n, conn) == OUT));
        // Their ends do not disturb either.
        strangers.for_each(|conn| n.close(conn));
        n.send(1, "bob", "last", "hello");
        assert_eq!(n.acks(1).len(), 1);
    }
}

#[test]
fn wrong_logins_of_an_address_slow_down_and_right_ones_do_not() {
    let mut n = tokens(None);
    register(&mut n, "ann", 0, "right", 0);
    for conn in 1..=10 {
        assert_eq!(log_in(&mut n, conn, "ann", "wrong"), OUT, "a household with one wrong app notices nothing");
    }
    for conn in 11..=13 {
        assert_eq!(log_in(&mut n, conn, "ann", "wrong"), None);
    }
    assert_eq!(log_in(&mut n, 14, "ann", "right"), IN, "at once, whatever others there did");
    n.open_from(0, 15, "203.0.113.9:9");
    n.bytes(15, &connect_frame("ann", "dev", "wrong"));
    assert_eq!(answer(&mut n, 15), OUT, "another address has a pace of its own");
    // Nothing else is taken from whoever waits, right or wrong.
    n.bytes(13, &connect_frame("ann", "dev", "right"));
    n.bytes(13, &[0x30; 100]);
    for (second, conn) in (1..).zip(11..=13) {
        assert_eq!(answer(&mut n, conn), None);
        n.pass(SECOND);
        assert_eq!((answer(&mut n, conn), n.closed.get(&conn)), (OUT, None), "{second} s");
    }
    assert_eq!((counter(&n, "logins_slowed"), counter(&n, "connects_refused")), (3, 14));
    // Whoever leaves instead is forgotten, and in time so are the wrong logins.
    assert_eq!(log_in(&mut n, 16, "ann", "wrong"), None);
    n.close(16);
    n.pass(20 * SECOND);
    assert_eq!(log_in(&mut n, 17, "ann", "wrong"), OUT);
    assert!(limits::WRONG_LOGIN_WAIT < Duration::from_secs(5), "clients give up then");
}

/// What changes while rows are read counts, as if the login had come after it.
#[test]
fn changes_while_a_login_is_judged_count() {
    let mut n = tokens(None);
    register(&mut n, "ann", 0, "old", 1);
    let mut n = n.crash();
    n.boot_all();
    n.hold_loads = true;
    for (conn, token) in [(1, "old"), (2, "new"), (3, "new")] {
        n.open(0, conn);
        n.bytes(conn, &connect_frame("ann", "dev", token));
    }
    n.close(3);
    let logins = n.loads.len();
    let request = ApiRequest::SetToken { uid: "ann".into(), token: "new".into(), device_flag: 0, device_level: 1 };
    assert_eq!(n.call_at(0, request), None);
    // What the change reads comes first.
    while n.loads.len() > logins {
        n.load_at(logins);
        n.run();
    }
    n.hold_loads = false;
    n.run();
    assert_eq!((answer(&mut n, 1), answer(&mut n, 2)), (OUT, IN));
    let online = n.call(ApiRequest::OnlineStatus { uids: vec!["ann".into()] });
    let ApiAnswer::Online(devices) = online else { panic!("{online:?}") };
    assert_eq!(devices.len(), 1, "the one that ended while it was judged is not there");
}

#[test]
fn a_stranger_holds_a_connect_and_no_more() {
    let mut n = tokens(None);
    let long = "t".repeat(2_048);
    register(&mut n, "ann", 0, &long, 0);
    assert_eq!(log_in(&mut n, 1, "ann", &long), IN, "a long token is fine");
    // By its head alone.
    n.open(0, 2);
    n.bytes(2, &[0x10, 0xFF, 0x7F]);
    assert_eq!(n.closed.get(&2), Some(&CloseReason::Violation));
    // Whole, or byte by byte.
    let frame = connect_frame("ann", &"d".repeat(3_000), &"t".repeat(1_500));
    n.open(0, 3);
    n.bytes(3, &frame);
    n.open(0, 4);
    frame.iter().take(4).for_each(|byte| n.bytes(4, &[*byte]));
    assert_eq!(counter(&n, "logins_too_long"), 3);
    assert_eq!((n.closed.get(&3), n.closed.get(&4)), (Some(&CloseReason::Violation), Some(&CloseReason::Violation)));
    // A document that does not end.
    n.open(0, 5);
    n.bytes(5, b"{\"method\":\"connect\",\"params\":{\"uid\":\"");
    for _ in 0..3 {
        n.bytes(5, &[b'a'; 1_300]);
    }
    assert_eq!(n.closed.get(&5), None);
    n.bytes(5, &[b'a'; 1_300]);
    assert_eq!(n.closed.get(&5), Some(&CloseReason::Violation));
    // What comes behind a CONNECT is a member's.
    n.send(1, "bob", "long", &"x".repeat(50_000));
    assert_eq!(n.acks(1).len(), 1);
}

#[test]
fn the_idle_shut_nobody_out() {
    let address_limits = AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 0 };
    let mut n = Node::new(ShardConfig { address_limits, ..config(1) });
    let full = limits::UNAUTHENTICATED_MAX as u64;
    for conn in 1..=full {
        n.open(0, conn);
    }
    assert!(n.closed.is_empty());
    for conn in full + 1..full + 11 {
        assert_eq!(log_in(&mut n, conn, "ann", ""), IN);
    }
    assert_eq!(n.closed.keys().copied().collect::<Vec<_>>(), [1], "one place is enough for ten who log in");
    n.open(0, full + 20);
    n.open(0, full + 21);
    assert_eq!(n.closed.keys().copied().collect::<Vec<_>>(), [1, 2], "who has waited longest goes");
    assert_eq!(counter(&n, "connections_too_many"), 2);
}

fn online_after_a_login_that_was_given_up(config: ShardConfig) -> usize {
    let mut n = Node::new(config);
    n.hold_loads = true;
    n.connect(0, 1, "alice", "phone");
    n.close(1);
    n.hold_loads = false;
    n.run();
    n.shards.iter().flatten().map(|shard| shard.view().users_online()).sum()
}

#[test]
fn a_client_that_goes_while_its_login_is_read_is_not_online() {
    assert_eq!(online_after_a_login_that_was_given_up(config(1)), 0);
}

#[cfg(feature = "mutants")]
#[test]
fn planted_ghost_login_is_caught() {
    let mutant = Some(wukong_core::mutants::Mutant::GhostLogin);
    assert_eq!(online_after_a_login_that_was_given_up(ShardConfig { mutant, ..config(1) }), 1);
}
