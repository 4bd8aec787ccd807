//! What one user costs is bounded, and so is what waits for those who read nothing: others go on, and nobody is refused anything.

use crate::support::*;
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_core::config::{AddressLimits, ShardLimits, UserLimits};
use wukong_core::ids::{ChannelKey, ConnId};
use wukong_core::store::lists::List;
use wukong_core::{CloseReason, ShardConfig, limits};
use wukong_proto::{Frame, ReasonCode};

const ALICE: u64 = 1;
const BOB: u64 = 2;
const AGAIN: u64 = 3;

const NONE: UserLimits = UserLimits { messages: 0, bytes: 0, new_chats: 0, burst: 1 };

fn counter(n: &Node, name: &str) -> u64 {
    let all = n.shards.iter().flatten().flat_map(|s| s.view().counters().iter());
    all.filter(|(other, _)| *other == name).map(|(_, value)| value).sum()
}

fn node(shards: u8, user_limits: UserLimits) -> Node {
    let mut n = Node::new(ShardConfig { user_limits, ..config(shards) });
    n.connected(0, ALICE, "alice");
    n.connected(usize::from(shards) - 1, BOB, "bob");
    n
}

/// All at once.
fn send_many(n: &mut Node, conn: u64, to: &dyn Fn(u64) -> String, numbers: std::ops::Range<u64>, payload: &str) {
    let frames: Vec<u8> = numbers.flat_map(|i| send_frame(&to(i), &format!("{conn} {i}"), payload).to_vec()).collect();
    n.bytes(conn, &frames);
}

/// Answers since the last look: all of them yes.
fn acks(n: &mut Node, conn: u64) -> usize {
    let of = |f: Frame| match f {
        Frame::SendAck(ack) => {
            assert_eq!(ack.reason, ReasonCode::SUCCESS);
            true
        }
        _ => false,
    };
    n.take(conn).into_iter().filter_map(|f| of(f).then_some(())).count()
}

fn wanted(n: &Node, shard: usize, conn: u64) -> bool {
    n.shards[shard].as_ref().unwrap().wants_bytes(ConnId(conn))
}

/// What is answered in each of the next seconds.
fn seconds(n: &mut Node, conn: u64, count: usize) -> Vec<usize> {
    let tenths = |n: &mut Node| {
        (0..10)
            .map(|_| {
                n.pass(SECOND / 10);
                acks(n, conn)
            })
            .sum()
    };
    (0..count).map(|_| tenths(n)).collect()
}

#[test]
fn messages_beyond_the_burst_come_at_the_rate() {
    for shards in [1, 4] {
        let mut n = node(shards, UserLimits { messages: 20, ..NONE });
        n.pass(SECOND);
        send_many(&mut n, ALICE, &|_| "bob".into(), 0..300, "hello");
        // All that was read at once may pass before her user's authority objects.
        let first = acks(&mut n, ALICE);
        assert!(first >= 20, "{first}");
        assert!(!wanted(&n, 0, ALICE), "its bytes stay in the socket");
        // Nobody else waits.
        n.send(BOB, "alice", "mine", "hello");
        assert_eq!(acks(&mut n, BOB), 1);
        let then = seconds(&mut n, ALICE, 20);
        assert_eq!(first + then.iter().sum::<usize>(), 300, "{then:?}");
        // Who goes on writes as many as are allowed.
        let mut numbers = (1_000..).step_by(10);
        let mut in_30_s = 0;
        for _ in 0..300 {
            if wanted(&n, 0, ALICE) {
                let from = numbers.next().unwrap();
                send_many(&mut n, ALICE, &|_| "bob".into(), from..from + 10, "hello");
            }
            n.pass(SECOND / 10);
            in_30_s += acks(&mut n, ALICE);
        }
        assert!((550..=680).contains(&in_30_s), "{in_30_s} at 20 a second");
        assert_eq!(counter(&n, "sendacks_refused"), 0);
        assert!(counter(&n, "connections_paused") > 0);
    }
}

#[test]
fn sends_that_cannot_be_read_cost_as_well() {
    let mut n = node(1, UserLimits { messages: 10, ..NONE });
    n.pass(SECOND);
    let frames: Vec<u8> = (0..100).flat_map(|i| unreadable_send("bob", &i.to_string()).to_vec()).collect();
    n.bytes(ALICE, &frames);
    assert_eq!(n.acks(ALICE)[0].0, ReasonCode::PAYLOAD_DECODE_ERROR);
    assert!(!wanted(&n, 0, ALICE));
    n.bytes(ALICE, &frames);
    n.pass(SECOND);
    assert_eq!(n.acks(ALICE).len(), 1, "one passes between two pauses");
}

#[test]
fn bytes_cost_as_well() {
    let mut n = node(1, UserLimits { bytes: 1_000, ..NONE });
    n.pass(SECOND);
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..3, &"x".repeat(900));
    let first = acks(&mut n, ALICE);
    n.send(ALICE, "bob", "one more", "x");
    assert!(first == 3 && acks(&mut n, ALICE) == 0);
    assert_eq!(seconds(&mut n, ALICE, 3), [1, 0, 0], "no pause is longer than a second");
}

#[test]
fn a_message_to_many_readers_costs_more() {
    let mut n = node(2, UserLimits { messages: 20, ..NONE });
    let uids: Vec<_> = (0..80).map(|i| format!("reader {i}")).collect();
    for (i, uid) in uids.iter().enumerate() {
        n.connected(i % 2, 10 + i as u64, uid);
    }
    let members = ["alice"].into_iter().chain(uids.iter().map(String::as_str)).map(Into::into).collect();
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let change = ListChange::Add(members);
    assert_eq!(n.call(ApiRequest::ChangeList { channel, list: List::Members, change }), ApiAnswer::Done);
    let mut said = 0;
    for i in 0..200 {
        if wanted(&n, 0, ALICE) {
            n.bytes(ALICE, &group_send("g", &format!("all {i}")));
            said += 1;
        }
        n.pass(SECOND / 10);
        (0..80).for_each(|i| n.read(10 + i));
    }
    // 80 readers count as 4 or 5 messages.
    assert!((60..=130).contains(&said), "{said} in 20 s");
}

#[test]
fn pings_without_end_are_answered_at_a_pace() {
    let mut n = node(1, NONE);
    n.pass(SECOND);
    n.bytes(ALICE, &[0x70; 1_000]);
    let pongs = |n: &mut Node| n.take(ALICE).len();
    assert_eq!(pongs(&mut n), limits::PINGS_PER_SECOND as usize + 1);
    assert!(!wanted(&n, 0, ALICE));
    (0..200).for_each(|_| n.pass(SECOND / 10));
    assert_eq!((pongs(&mut n), wanted(&n, 0, ALICE)), (1_000 - limits::PINGS_PER_SECOND as usize - 1, true));
}

#[test]
fn new_chats_cost_and_old_ones_do_not() {
    let mut n = node(2, UserLimits { new_chats: 2, ..NONE });
    n.pass(SECOND);
    send_many(&mut n, ALICE, &|i| format!("peer {i}"), 0..4, "hello");
    assert_eq!(acks(&mut n, ALICE), 4);
    n.send(ALICE, "peer 0", "again", "hello");
    assert_eq!(acks(&mut n, ALICE), 0, "it is behind the chats that were opened");
    assert_eq!(seconds(&mut n, ALICE, 2).iter().sum::<usize>(), 1);
    n.pass(5 * SECOND);
    send_many(&mut n, ALICE, &|i| format!("peer {}", i % 4), 10..200, "hello");
    assert_eq!((acks(&mut n, ALICE), wanted(&n, 0, ALICE)), (190, true));
}

#[test]
fn the_connections_of_a_user_share_and_another_one_brings_nothing_new() {
    let mut n = node(1, UserLimits { messages: 10, ..NONE });
    n.connect(0, AGAIN, "alice", "another device");
    n.take(AGAIN);
    n.pass(SECOND);
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..40, "hello");
    assert_eq!(acks(&mut n, ALICE), 40);
    send_many(&mut n, AGAIN, &|_| "bob".into(), 0..2, "hello");
    assert_eq!(acks(&mut n, AGAIN), 2, "it learns with what it sends");
    assert!(!wanted(&n, 0, AGAIN));
    n.close(ALICE);
    n.close(AGAIN);
    assert_eq!(n.shards[0].as_ref().unwrap().view().users_online(), 1);
    n.connect(0, 9, "alice", "dev");
    n.take(9);
    n.send(9, "bob", "first", "hello");
    assert_eq!((acks(&mut n, 9), wanted(&n, 0, 9)), (1, false), "what was used before is not forgotten");
    // In time it is.
    n.close(9);
    n.pass(10 * SECOND);
    n.connect(0, 10, "alice", "dev");
    n.take(10);
    send_many(&mut n, 10, &|_| "bob".into(), 100..109, "hello");
    assert_eq!((acks(&mut n, 10), wanted(&n, 0, 10)), (9, true));
}

#[test]
fn during_a_long_pause_one_message_a_second_passes_and_pings_behind_it_are_answered() {
    let mut n = node(1, UserLimits { messages: 1, ..NONE });
    send_many(&mut n, ALICE, &|_| "bob".into(), 0..90, "hello");
    assert_eq!(acks(&mut n, ALICE), 90, "this pause is a minute and a half");
    n.send(ALICE, "bob", "a", "hello");
    n.bytes(ALICE, &[0x70]);
    n.send(ALICE, "bob", "b", "hello");
    n.pass(SECOND);
    assert!(matches!(n.take(ALICE)[..], [Frame::SendAck(_)]));
    n.pass(SECOND);
    assert!(matches!(n.take(ALICE)[..], [Frame::Pong, Frame::SendAck(_)]));
    // Who is not listened to is not idle.
    send_many(&mut n, ALICE, &|_| "bob".into(), 100..400, "hello");
    for _ in 0..200 {
        n.pass(SECOND);
        n.bytes(BOB, &[0x70]);
    }
    assert!(!n.closed.contains_key(&ALICE));
    assert_eq!(counter(&n, "sendacks_refused"), 0);
}

#[test]
fn the_server_itself_and_system_accounts_are_not_slowed_down() {
    let mut n = node(1, UserLimits { messages: 1, new_chats: 1, ..NONE });
    let uids = vec!["alice".into()];
    let change = wukong_core::api::ApiRequest::ChangeSystemUids { add: true, uids };
    assert_eq!(n.call(change), wukong_core::api::ApiAnswer::Done);
    send_many(&mut n, ALICE, &|i| format!("peer {}", i % 20), 0..300, "hello");
    assert_eq!((acks(&mut n, ALICE), wanted(&n, 0, ALICE)), (300, true));
}

#[test]
fn beyond_the_sum_of_what_waits_the_largest_goes() {
    let most = 40_000;
    let mut n = Node::new(ShardConfig { backlog_max: most, user_limits: NONE, ..config(1) });
    n.connected(0, ALICE, "alice");
    for i in 0..10 {
        n.connected(0, 10 + i, &format!("reader {i}"));
    }
    let backlog = |n: &Node| n.shards[0].as_ref().unwrap().view().backlog();
    // The last one is written to twice as often.
    for i in 0..2_000 {
        let to = format!("reader {}", (i % 11).min(9));
        n.send(ALICE, &to, &format!("{i}"), "something to read");
        n.read(ALICE);
        assert!(backlog(&n) <= most, "after {i}");
        if !n.closed.is_empty() {
            break;
        }
    }
    assert_eq!(n.closed.into_iter().collect::<Vec<_>>(), [(19, CloseReason::Backlog)]);
}

#[test]
fn who_reads_is_never_closed_for_others() {
    let mut n = Node::new(ShardConfig { backlog_max: 10_000, user_limits: NONE, ..config(1) });
    n.connected(0, ALICE, "alice");
    n.connected(0, BOB, "bob");
    for i in 0..20 {
        n.connected(0, 10 + i, &format!("reader {i}"));
        n.read(10 + i);
    }
    for i in 0..2_000 {
        let to = if i % 2 == 0 { "bob".into() } else { format!("reader {}", i % 20) };
        n.send(ALICE, &to, &format!("{i}"), "something to read");
        n.read(ALICE);
        n.read(BOB);
        n.take(BOB);
    }
    assert!(n.closed.len() >= 5 && n.closed.keys().all(|c| *c >= 10), "{:?}", n.closed);
    assert!(n.closed.values().all(|r| *r == CloseReason::Backlog));
    assert_eq!(counter(&n, "connections_over_backlog"), n.closed.len() as u64);
    // When all have read, nothing waits.
    for c in (10..30).filter(|c| !n.closed.contains_key(c)).collect::<Vec<_>>() {
        n.read(c);
    }
    assert_eq!(n.shards[0].as_ref().unwrap().view().backlog(), 0);
}

fn set_limits(n: &mut Node, user: UserLimits, backlog_max: usize) {
    let limits = ShardLimits { address: AddressLimits::default(), user, backlog_max };
    (0..n.shards.len()).for_each(|shard| n.input(shard, wukong_core::Input::Limits(limits)));
}

#[test]
fn a_new_rate_holds_at_once_and_forgives_what_the_old_one_charged() {
    for shards in [1, 4] {
        let mut n = node(shards, NONE);
        let low = UserLimits { bytes: 1, ..NONE };
        set_limits(&mut n, low, 1 << 20);
        n.send(ALICE, "bob", "dear", &"x".repeat(900));
        assert_eq!((acks(&mut n, ALICE), wanted(&n, 0, ALICE)), (1, false));
        send_many(&mut n, ALICE, &|_| "bob".into(), 0..50, "hello");
        set_limits(&mut n, low, 1 << 20);
        assert_eq!(seconds(&mut n, ALICE, 2), [1, 1], "the same rate forgives nothing");
        set_limits(&mut n, UserLimits { bytes: 1_000, ..NONE }, 1 << 20);
        assert_eq!(seconds(&mut n, ALICE, 2), [48, 0]);
        assert!(wanted(&n, 0, ALICE));
    }
}

#[test]
fn a_lower_sum_of_what_may_wait_closes_the_largest_at_once() {
    let mut n = node(1, NONE);
    // Less than a step of the first limit.
    n.send(ALICE, "bob", "1", &"x".repeat(900));
    n.read(ALICE);
    set_limits(&mut n, NONE, 500);
    assert_eq!(n.closed.into_iter().collect::<Vec<_>>(), [(BOB, CloseReason::Backlog)]);
}
