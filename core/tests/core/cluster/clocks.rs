//! Tests that the nodes of a cluster compare their clocks, and that a wrong clock neither deletes, hides nor misorders
//! messages (docs/operations/clocks.md).

use super::Cluster;
use super::calls::call;
use super::moves::{self, SLOT};
use crate::support::{SECOND, START_WALL_MS};
use crate::wrong_clock::{DAY_MS, HOUR_MS, YEAR_MS, clock_state, confirm_request, enforce_age};
use crate::wrong_clock::{id_time_ms, remove_clock_row};
use wukong_core::api::{ApiRequest, ApiResponse, MessageSync, SendRequest, TransferSlot};
use wukong_core::clock::ClockState::{self, Jumped, Outlier, Trusted, Unconfirmed};
use wukong_core::ids::{ShardId, SlotId};
use wukong_core::store::rows::{ClockRow, Counter, Downtime, RowFormat};
use wukong_core::store::{Family, Record, keys};
use wukong_proto::Actor;

fn start(nodes: usize) -> Cluster {
    let mut c = Cluster::new(nodes, 1);
    c.advance(5 * SECOND);
    c
}

const fn true_ms(c: &Cluster) -> u64 {
    START_WALL_MS + c.time / 1_000_000
}

fn states(c: &Cluster) -> Vec<ClockState> {
    c.nodes.iter().flatten().map(clock_state).collect()
}

/// Sets the system clocks of `nodes` to the true time plus `offset_ms`, while these nodes run or while they are down.
fn set_clocks(c: &mut Cluster, nodes: &[usize], offset_ms: i64, restart: bool) {
    let wall_ms = true_ms(c).saturating_add_signed(offset_ms);
    if restart {
        nodes.iter().for_each(|n| c.crash(*n));
        nodes.iter().for_each(|n| c.start_with(*n, |node| node.now.wall.0 = wall_ms));
    } else {
        nodes.iter().for_each(|n| c.node(*n).now.wall.0 = wall_ms);
    }
    c.advance(5 * SECOND);
}

/// Makes node `n` the leader, and has it store a message with a lifetime of one hour. Returns that message.
fn send_at(c: &mut Cluster, n: usize) -> Record {
    let request = ApiRequest::TransferSlot(TransferSlot { slot: SlotId(0), to: super::replica(n).node });
    assert_eq!(call(c, n, request), ApiResponse::Done);
    let send = SendRequest {
        from_uid: "alice".into(),
        channel_id: "bob".into(),
        channel_type: 1,
        payload: b"x".to_vec().into(),
        expire: 3_600,
        wait: true,
        ..SendRequest::default()
    };
    let ApiResponse::Sent(sent) = call(c, n, ApiRequest::Send(send.into())) else { panic!("the send failed") };
    let record = history(c, n).pop().expect("the new message must be visible");
    assert_eq!(record.message_id, sent.message_id);
    record
}

fn history(c: &mut Cluster, n: usize) -> Vec<Record> {
    let sync =
        MessageSync { channel_id: "alice".into(), channel_type: 1, ..MessageSync::new(Actor::from_login_uid("bob")) };
    let ApiResponse::Messages(page) = call(c, n, ApiRequest::MessageSync(sync)) else { panic!("the sync failed") };
    page.messages
}

/// Enforces an age limit. Returns the number of deleted messages, and whether the clock prevented a decision.
fn delete_older_than(c: &mut Cluster, n: usize, age_ms: u64) -> (u64, bool) {
    c.advance(10 * SECOND);
    let deletion = enforce_age(age_ms, |request| call(c, n, request));
    (deletion.count, deletion.blocked_by_clock)
}

fn stored_downtime(c: &mut Cluster, n: usize) -> Downtime {
    let key = keys::singleton(keys::NODE_SLOT, keys::table::CLOCK).to_vec();
    ClockRow::decode(&c.node(n).disk.0[&(Family::Raft, key)].clone().into()).unwrap().downtime
}

fn assert_has_true_time(c: &Cluster, record: &Record) {
    for time_ms in [record.timestamp_ms, record.order_key().0] {
        assert!(time_ms.abs_diff(true_ms(c)) < 1_000, "{record:?} at {}", true_ms(c));
    }
}

#[test]
fn outlier_serves_with_majority_time_and_deletes_nothing_by_age() {
    for offset_ms in [YEAR_MS as i64, -(YEAR_MS as i64), 8 * HOUR_MS as i64] {
        for restart in [true, false] {
            let mut c = start(3);
            send_at(&mut c, 0);
            set_clocks(&mut c, &[1], offset_ms, restart);
            assert_eq!(states(&c), [Trusted, Outlier, Trusted]);
            assert_eq!(c.node(1).shards[0].as_ref().unwrap().view().clock().offset_ms, offset_ms);
            let record = send_at(&mut c, 1);
            assert_has_true_time(&c, &record);
            assert_eq!((delete_older_than(&mut c, 1, HOUR_MS), history(&mut c, 1).len()), ((0, true), 2));

            set_clocks(&mut c, &[1], 0, restart);
            assert_eq!(states(&c), [Trusted; 3]);
            let record = send_at(&mut c, 1);
            assert_has_true_time(&c, &record);
            assert!(id_time_ms(record.message_id).abs_diff(true_ms(&c)) < 1_000, "the stored time is wrong");
            assert_eq!(delete_older_than(&mut c, 1, HOUR_MS), (0, false));
            assert_eq!(delete_older_than(&mut c, 1, 1_000), (3, false));
        }
    }
}

#[test]
fn two_nodes_that_disagree_keep_serving_and_delete_nothing_by_age() {
    for offset_ms in [YEAR_MS as i64, -(YEAR_MS as i64), 200 * YEAR_MS as i64] {
        // In a cluster of three, the third node is down. Without `restart_both`, node 0 still has a confirmed time.
        for (size, restart_both) in [(2, false), (2, true), (3, false), (3, true)] {
            let mut c = start(size);
            send_at(&mut c, 0);
            (2..size).for_each(|n| c.crash(n));
            c.advance(61 * SECOND);
            let wall_ms = true_ms(&c).saturating_add_signed(offset_ms);
            c.crash(1);
            if restart_both {
                c.crash(0);
                c.start(0);
            }
            c.start_with(1, |node| node.now.wall.0 = wall_ms);
            c.advance(8 * SECOND);
            assert_eq!(states(&c), [Unconfirmed; 2]);
            let record = send_at(&mut c, 1);
            assert!(record.timestamp_ms.abs_diff(true_ms(&c)) < 1_000, "{record:?}");
            assert_eq!((delete_older_than(&mut c, 1, 1_000), history(&mut c, 1).len()), ((0, true), 2));

            set_clocks(&mut c, &[1], 0, false);
            assert_eq!((states(&c), delete_older_than(&mut c, 1, HOUR_MS)), (vec![Trusted; 2], (0, false)));
        }
    }
}

#[test]
fn partitioned_node_does_not_follow_its_own_jump() {
    let mut c = start(3);
    c.partition(0, 1);
    c.partition(1, 2);
    c.advance(62 * SECOND);
    set_clocks(&mut c, &[1], YEAR_MS as i64, false);
    assert_eq!(states(&c), [Trusted, Unconfirmed, Trusted]);
    c.heal();
    set_clocks(&mut c, &[1], 0, true);
    let record = send_at(&mut c, 1);
    assert_has_true_time(&c, &record);
}

#[test]
fn jump_of_all_clocks_needs_one_confirmation() {
    for (jump_ms, restart) in [(60 * DAY_MS as i64, true), (2 * HOUR_MS as i64, false)] {
        let mut c = start(3);
        send_at(&mut c, 0);
        set_clocks(&mut c, &[0, 1, 2], jump_ms, restart);
        assert_eq!(states(&c), [Jumped; 3]);
        set_clocks(&mut c, &[2], jump_ms, true);
        assert_eq!(states(&c), [Jumped; 3], "the restart of a node must not end the suspension");
        send_at(&mut c, 0);
        assert_eq!(delete_older_than(&mut c, 0, HOUR_MS), (0, true));
        call(&mut c, 1, confirm_request());
        c.advance(3 * SECOND);
        assert_eq!((states(&c), delete_older_than(&mut c, 0, HOUR_MS)), (vec![Trusted; 3], (1, false)));
    }
}

#[test]
fn date_that_looks_like_downtime_deletes_nothing_on_any_leader() {
    let mut c = start(3);
    send_at(&mut c, 0);
    set_clocks(&mut c, &[0, 1, 2], DAY_MS as i64, true);
    for n in 0..3 {
        send_at(&mut c, n);
        assert_eq!(delete_older_than(&mut c, n, HOUR_MS), (0, false));
    }
}

#[test]
fn node_added_after_start_with_wrong_date_deletes_nothing_early() {
    let mut c = moves::start(3, 3, |_| {});
    send_at(&mut c, 0);
    set_clocks(&mut c, &[0, 1, 2], DAY_MS as i64, true);
    c.join(3);
    set_clocks(&mut c, &[3], DAY_MS as i64, false);
    c.start_move(SLOT, 2, 3);
    c.wait_for(40, |c| c.has_voters(SLOT, &[0, 1, 3]));
    c.advance(3 * SECOND);
    send_at(&mut c, 3);
    assert_eq!(delete_older_than(&mut c, 3, HOUR_MS), (0, false));
    assert_eq!(super::leases::slot_leader(&c, SLOT), Some(3));
    assert!(stored_downtime(&mut c, 3).total_ms.abs_diff(DAY_MS) < 60_000, "the day must count once");
    assert_eq!(delete_older_than(&mut c, 3, 1_000), (2, false));
}

#[test]
fn node_that_was_down_for_weeks_needs_no_confirmation() {
    let mut c = start(3);
    c.crash(2);
    c.nodes.iter_mut().flatten().for_each(|node| node.advance(20 * DAY_MS * 1_000_000));
    c.time += 20 * DAY_MS * 1_000_000;
    c.advance(3 * SECOND);
    c.start(2);
    c.advance(3 * SECOND);
    assert_eq!(states(&c), [Trusted; 3]);
    assert_eq!([0, 1, 2].map(|n| stored_downtime(&mut c, n)), [Downtime::NONE; 3], "deletion must not be delayed");
}

#[test]
fn ids_that_older_version_reserved_in_the_future_do_not_affect_order() {
    let mut c = start(3);
    (0..3).for_each(|n| c.crash(n));
    c.disks.iter_mut().for_each(remove_clock_row);
    let reserved_ms = true_ms(&c) + YEAR_MS;
    let row = Counter { value: reserved_ms }.to_bytes().to_vec();
    c.disks[1].0.insert((Family::Raft, keys::id_block(ShardId(0)).to_vec()), row);
    (0..3).for_each(|n| c.start(n));
    for _ in 0..2 {
        c.advance(5 * SECOND);
        let record = send_at(&mut c, 1);
        assert_eq!(states(&c), [Trusted; 3]);
        assert_has_true_time(&c, &record);
        assert!(id_time_ms(record.message_id) >= reserved_ms, "an id below the reservation could be a duplicate");
        set_clocks(&mut c, &[0, 1, 2], 0, true);
    }
}
