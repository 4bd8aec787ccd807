//! Tests that a wrong clock on a standalone node neither deletes nor hides messages early, and that message ids follow
//! the time and stay unique (docs/operations/clocks.md).

use crate::support::{Disk, Node, SECOND, START_WALL_MS, config, expiring_send, transient_send};
use std::collections::BTreeSet;
use wukong_core::api::retention::{Deletion, ReadClock, Selection};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::clock::ClockState;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{ChannelKey, ID_EPOCH_MS};
use wukong_core::limits;
use wukong_core::store::Family;
use wukong_core::store::keys::{self, NODE_SLOT, table};
use wukong_core::store::retention::RetentionRule;

pub const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 24 * HOUR_MS;
pub const YEAR_MS: u64 = 365 * DAY_MS;

/// Returns the state of the node's clock, on which all shards must agree.
pub fn clock_state(n: &Node) -> ClockState {
    let states: Vec<_> = n.shards.iter().flatten().map(|shard| shard.view().clock().state).collect();
    assert!(states.iter().all(|state| *state == states[0]), "{states:?}");
    states[0]
}

/// Returns the time in a message id, in Unix milliseconds.
pub const fn id_time_ms(id: i64) -> u64 {
    (id as u64 >> 22) + ID_EPOCH_MS
}

/// Enforces an age limit in the chat of Alice and Bob, and returns the finished deletion. `call` makes an API call.
pub fn enforce_age(age_ms: u64, mut call: impl FnMut(ApiRequest) -> ApiResponse) -> Deletion {
    let channel = ChannelKey { id: compose("alice", "bob"), kind: 1 };
    let mut deletion = Deletion::new(channel, Selection::Rule(RetentionRule { age_ms, ..RetentionRule::default() }));
    while !deletion.is_done() {
        deletion = match call(ApiRequest::from(deletion)) {
            ApiResponse::Deletion(next) => *next,
            other => panic!("{other:?}"),
        };
    }
    deletion
}

/// Returns the request with which an operator confirms a jump.
pub fn confirm_request() -> ApiRequest {
    ApiRequest::ReadClock(ReadClock { confirm: true })
}

/// Removes the row that older versions did not write.
pub fn remove_clock_row(disk: &mut Disk) {
    assert!(disk.0.remove(&(Family::Raft, keys::singleton(NODE_SLOT, table::CLOCK).to_vec())).is_some());
}

/// Sends a message from Alice to Bob on a new connection, and returns its id. `expire` is its lifetime in seconds.
fn send(n: &mut Node, msg_no: u64, expire: u32) -> i64 {
    let conn = msg_no + 1;
    n.log_in(0, conn, "alice");
    n.send_bytes(conn, &expiring_send("bob", &format!("m{msg_no}"), expire));
    n.run_until_idle();
    let id = n.take_acks(conn)[0].2;
    n.close(conn);
    // A rule deletes only messages whose delivery has been recorded.
    (0..3).for_each(|_| n.advance(5 * SECOND));
    id
}

/// Sets the system clock, while the node runs or while it is down.
fn set_clock(mut n: Node, wall_ms: u64, restart: bool) -> Node {
    n.now.wall.0 = wall_ms;
    let mut n = if restart { n.crash_and_restart() } else { n };
    n.advance(SECOND);
    n
}

/// Returns the number of messages that an age limit deletes.
fn delete_older_than(n: &mut Node, age_ms: u64) -> u64 {
    enforce_age(age_ms, |request| n.call(request)).count
}

fn pass_time(n: &mut Node, ms: u64) {
    n.advance(ms * 1_000_000);
}

#[test]
fn forward_jump_suspends_deletion_across_restarts_until_clock_is_corrected() {
    for (jump_ms, restart) in [(YEAR_MS, true), (YEAR_MS, false), (2 * HOUR_MS, false)] {
        let mut n = Node::new(config(2));
        send(&mut n, 0, 0);
        send(&mut n, 1, 600);
        n = set_clock(n, START_WALL_MS + jump_ms, restart);
        for _ in 0..3 {
            assert_eq!(clock_state(&n), ClockState::Jumped);
            let deletion = enforce_age(HOUR_MS, |request| n.call(request));
            assert_eq!((deletion.count, deletion.blocked_by_clock, n.history("bob", "alice").len()), (0, true, 2));
            n = n.crash_and_restart();
        }
        n = set_clock(n, START_WALL_MS + 120_000, restart);
        assert_eq!((clock_state(&n), delete_older_than(&mut n, HOUR_MS)), (ClockState::Trusted, 0));
        assert!(id_time_ms(send(&mut n, 2, 0)).abs_diff(START_WALL_MS + 120_000) < 5_000, "the stored time is wrong");
        pass_time(&mut n, 2 * HOUR_MS);
        assert_eq!(delete_older_than(&mut n, HOUR_MS), 3);
    }
}

#[test]
fn confirmation_resumes_deletion_and_keeps_messages_sent_since_the_jump() {
    let mut n = Node::new(config(2));
    send(&mut n, 0, 0);
    n = set_clock(n, START_WALL_MS + 60 * DAY_MS, true);
    send(&mut n, 1, 0);
    n.hold_writes = true;
    n.call(confirm_request());
    assert_eq!(clock_state(&n), ClockState::Jumped, "a confirmation must not take effect before it is durable");
    n.release_writes();
    assert_eq!(clock_state(&n), ClockState::Trusted);
    n = n.crash_and_restart();
    assert_eq!((clock_state(&n), delete_older_than(&mut n, 30 * DAY_MS)), (ClockState::Trusted, 1));
    assert_eq!(n.history("bob", "alice")[0].0, 2);
}

#[test]
fn long_weekend_after_idle_month_needs_no_confirmation() {
    let mut n = Node::new(config(1));
    send(&mut n, 0, 0);
    (0..30).for_each(|_| pass_time(&mut n, DAY_MS));
    let back_at_ms = n.now.wall.0 + 3 * DAY_MS + 20 * HOUR_MS;
    n = set_clock(n, back_at_ms, true);
    assert_eq!((clock_state(&n), delete_older_than(&mut n, 29 * DAY_MS)), (ClockState::Trusted, 1));
}

#[test]
fn date_that_looks_like_downtime_deletes_nothing_early() {
    let mut n = Node::new(config(2));
    send(&mut n, 0, 0);
    pass_time(&mut n, DAY_MS);
    send(&mut n, 1, 0);
    for error_ms in [DAY_MS, 2 * DAY_MS, 0] {
        let wrong_ms = n.now.wall.0 + error_ms;
        n = set_clock(n, wrong_ms, true);
        assert_eq!((clock_state(&n), delete_older_than(&mut n, 25 * HOUR_MS)), (ClockState::Trusted, 0));
    }
    send(&mut n, 2, 0);
    for (hours, deleted) in [(2, 1), (22, 0), (2, 2)] {
        pass_time(&mut n, hours * HOUR_MS);
        assert_eq!(delete_older_than(&mut n, 25 * HOUR_MS), deleted);
    }
}

#[test]
fn corrupt_clock_row_deletes_nothing_early() {
    let mut n = Node::new(config(2));
    send(&mut n, 0, 0);
    n = set_clock(n, START_WALL_MS + DAY_MS, true);
    send(&mut n, 1, 0);
    n.disk.0.get_mut(&(Family::Raft, keys::singleton(NODE_SLOT, table::CLOCK).to_vec())).unwrap().clear();
    n = n.crash_and_restart();
    for deleted in [0, 2] {
        pass_time(&mut n, 2 * HOUR_MS);
        assert_eq!(delete_older_than(&mut n, 3 * HOUR_MS), deleted);
    }
}

#[test]
fn data_of_older_version_is_protected_at_first_start() {
    for (downtime_ms, state) in [(DAY_MS, ClockState::Trusted), (YEAR_MS, ClockState::Jumped)] {
        let mut n = Node::new(config(2));
        send(&mut n, 0, 0);
        remove_clock_row(&mut n.disk);
        n = set_clock(n, START_WALL_MS + downtime_ms, true).crash_and_restart();
        assert_eq!((clock_state(&n), delete_older_than(&mut n, 30 * DAY_MS)), (state, 0));
    }
}

#[test]
fn message_stamped_with_wrong_date_lives_out_its_true_age() {
    for wrong_ms in [START_WALL_MS + YEAR_MS, START_WALL_MS - YEAR_MS] {
        let mut n = Node::new(config(1));
        send(&mut n, 0, 0);
        // The node returns from three days of downtime with a wrong date, so it cannot measure the downtime.
        n = set_clock(n, wrong_ms, true);
        send(&mut n, 1, 0);
        n = set_clock(n, START_WALL_MS + 3 * DAY_MS, false);
        pass_time(&mut n, DAY_MS + HOUR_MS);
        assert_eq!((clock_state(&n), delete_older_than(&mut n, DAY_MS)), (ClockState::Trusted, 1));
        pass_time(&mut n, 3 * DAY_MS);
        assert_eq!(delete_older_than(&mut n, DAY_MS), 1);
    }
}

#[test]
fn lifetime_is_measured_with_steady_clock_during_and_after_jump() {
    let mut n = Node::new(config(1));
    send(&mut n, 0, 100);
    n = set_clock(n, START_WALL_MS + YEAR_MS, false);
    send(&mut n, 1, 200);
    assert_eq!(n.history("bob", "alice").len(), 2);
    pass_time(&mut n, 100_000);
    assert_eq!(n.history("bob", "alice").len(), 1);
    n = set_clock(n, START_WALL_MS + 131_000, false);
    assert_eq!(n.history("bob", "alice").len(), 1);
    pass_time(&mut n, 100_000);
    assert_eq!(n.history("bob", "alice").len(), 0);
}

#[test]
fn message_from_the_future_does_not_keep_later_messages() {
    let mut n = Node::unstarted(Disk::default(), 1, config(1), START_WALL_MS + YEAR_MS);
    n.boot_all();
    send(&mut n, 0, 0);
    n = set_clock(n, START_WALL_MS, true);
    send(&mut n, 1, 0);
    pass_time(&mut n, 2 * DAY_MS);
    assert_eq!(delete_older_than(&mut n, DAY_MS), 1);
    assert_eq!(n.history("bob", "alice")[0].0, 1);
}

#[test]
fn ids_on_quiet_server_are_current_and_need_no_extra_sync() {
    let mut n = Node::new(config(1));
    send(&mut n, 0, 0);
    for (msg_no, pause_ms) in (1..).zip([2_000, 147_000, 5 * HOUR_MS, 2_000]) {
        pass_time(&mut n, pause_ms);
        let (conn, sent_at_ms) = (100 + msg_no, n.now.wall.0);
        n.log_in(0, conn, "alice");
        let stored = n.counter("sends");
        n.hold_writes = true;
        n.send(conn, "bob", &format!("quiet{msg_no}"), "x");
        n.run_until_idle();
        assert_eq!(n.counter("sends"), stored + 1, "the SEND must get an id without waiting for the disk");
        n.release_writes();
        assert_eq!(id_time_ms(n.take_acks(conn)[0].2), sent_at_ms);
        n.close(conn);
    }
}

#[test]
fn idle_server_stores_its_time_twice_per_hour() {
    let mut n = Node::new(config(2));
    let before = n.persists;
    (0..120).for_each(|_| n.advance(60 * SECOND));
    assert_eq!(n.persists - before, 4);
}

/// Each process sends a transient message at the same apparent time, and crashes before its reservation is durable.
#[test]
fn ids_stay_unique_when_every_process_sees_the_same_time() {
    let (mut n, mut ids) = (Node::new(config(1)), BTreeSet::new());
    for restart in 1..=2 * limits::ID_LEASES as u64 {
        // Starting ten seconds later each time keeps the node clear of its previous block.
        n = set_clock(n, START_WALL_MS + restart * 10_000, true);
        pass_time(&mut n, 600_000 - restart * 10_000);
        let durable = n.disk.clone();
        n.log_in(0, 1, "alice");
        n.send_bytes(1, &transient_send("bob", "t"));
        n.run_until_idle();
        let id = n.take_acks(1)[0].2;
        assert!(ids.insert(id), "id {id} was used twice");
        assert_eq!(id_time_ms(id) == n.now.wall.0, restart < limits::ID_LEASES as u64, "restart {restart}");
        n.disk = durable;
    }
}
