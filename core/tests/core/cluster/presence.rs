//! Tests that a client connection survives a leader change in its user's slot, unless the client may have missed a
//! message (semantics 3.8).
//!
//! The *owner* is the node that holds the connection's socket. The slot leader keeps a *registry* of the connections in
//! memory. A new leader rebuilds the registry by asking the owners, which is called a *presence resync*.

use super::Cluster;
use super::leases::call_all;
use crate::support::SECOND;
use wukong_core::CloseReason;
use wukong_core::api::{ApiRequest, ApiResponse, QuitDevices, SetToken, TransferSlot};
use wukong_core::ids::{SlotId, slot_of};
use wukong_proto::{Frame, ReasonCode};

const BOB: u64 = 1;
const OTHER_CONN: u64 = 2;

/// Starts a cluster with Bob logged in on a follower. Returns the cluster and the indexes of the leader, Bob's node and
/// the third node.
fn cluster_with_bob() -> (Cluster, [usize; 3]) {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    let nodes = [leader, (leader + 1) % 3, (leader + 2) % 3];
    c.log_in(nodes[1], BOB, "bob");
    (c, nodes)
}

fn users_online(c: &mut Cluster, n: usize) -> usize {
    c.node(n).shards.iter().flatten().map(|shard| shard.view().users_online()).sum()
}

/// Returns the close reason, or `None` if the connection is open. Asserts that the client received no frame.
fn close_reason(c: &mut Cluster, n: usize, conn: u64) -> Option<CloseReason> {
    assert_eq!(c.node(n).take_frames(conn), []);
    c.node(n).closed.get(&conn).copied()
}

/// Drops all frames between `a` and `b` without notifying either.
fn stall_link(c: &mut Cluster, a: usize, b: usize) {
    c.partitions.insert((a.min(b), a.max(b)));
}

#[test]
fn connection_and_pending_login_survive_leader_crash() {
    let (mut c, [leader, owner, third]) = cluster_with_bob();
    assert_eq!([leader, owner, third].map(|n| users_online(&mut c, n)), [1, 0, 0]);
    c.node(third).connect(0, OTHER_CONN, "alice", "dev");
    c.crash(leader);
    let new_leader = c.wait_for_leader();
    c.advance(10 * SECOND);
    assert!(
        matches!(&c.node(third).take_frames(OTHER_CONN)[..], [Frame::ConnAck(ack)] if ack.reason == ReasonCode::SUCCESS)
    );
    assert_eq!((users_online(&mut c, new_leader), close_reason(&mut c, owner, BOB)), (2, None));
    assert_eq!(c.send_acked(third, OTHER_CONN, "bob", "hello").0, ReasonCode::SUCCESS);
    c.advance(SECOND);
    assert_eq!(c.node(owner).take_recvs(BOB), [(1, false)]);
}

#[test]
fn connection_dropped_from_registry_is_closed_by_old_or_new_leader() {
    for leader_crashes in [false, true] {
        let (mut c, [leader, owner, third]) = cluster_with_bob();
        c.log_in(third, OTHER_CONN, "alice");
        c.partition(leader, owner);
        c.advance(SECOND / 10);
        assert_eq!((users_online(&mut c, leader), close_reason(&mut c, owner, BOB)), (1, None));
        if leader_crashes {
            c.crash(leader);
        }
        c.heal();
        c.wait_for_leader();
        c.advance(SECOND / 2);
        assert_eq!(
            (close_reason(&mut c, owner, BOB), close_reason(&mut c, third, OTHER_CONN)),
            (Some(CloseReason::Partitioned), None)
        );
    }
}

#[test]
fn newer_login_wins_even_if_kick_was_lost() {
    let (mut c, [leader, owner, third]) = cluster_with_bob();
    stall_link(&mut c, leader, owner);
    c.log_in(third, OTHER_CONN, "bob");
    c.crash(leader);
    c.wait_for_leader();
    c.advance(3 * SECOND);
    assert_eq!(
        (close_reason(&mut c, owner, BOB), close_reason(&mut c, third, OTHER_CONN)),
        (Some(CloseReason::Kicked), None)
    );
}

#[test]
fn sign_out_responds_only_after_it_is_irreversible() {
    for stalled in [false, true] {
        let (mut c, [leader, owner, _]) = cluster_with_bob();
        if stalled {
            // The call would also wait for the leases of a former leader.
            c.advance(4 * SECOND);
            stall_link(&mut c, leader, owner);
        }
        assert_eq!(
            c.node(leader)
                .call_on_shard(0, ApiRequest::QuitDevices(QuitDevices { uid: "bob".into(), flags: vec![0, 1, 2] })),
            None
        );
        c.advance(SECOND / 2);
        if stalled {
            assert_eq!(c.node(leader).responses, []);
            c.partition(leader, owner);
            c.advance(SECOND / 10);
        }
        assert_eq!(c.node(leader).responses, [ApiResponse::Done]);
        c.crash(leader);
        let new_leader = c.wait_for_leader();
        c.advance(2 * SECOND);
        assert_eq!((users_online(&mut c, new_leader), c.node(owner).closed.contains_key(&BOB)), (0, true));
    }
}

#[test]
fn leader_without_quorum_accepts_no_logins() {
    let (mut c, [leader, ..]) = cluster_with_bob();
    c.freeze(leader);
    c.node(leader).connect(0, OTHER_CONN, "alice", "dev");
    c.advance(6 * SECOND);
    assert!(close_reason(&mut c, leader, OTHER_CONN).is_some());
}

#[test]
fn partitioned_node_closes_its_clients_and_recovers() {
    let (mut c, [leader, owner, third]) = cluster_with_bob();
    // A follower learns from the next heartbeat that the cluster state is committed.
    c.advance(SECOND / 2);
    assert!(c.node(owner).is_ready());
    c.partition(owner, leader);
    c.partition(owner, third);
    c.advance(4 * SECOND);
    assert_eq!((c.node(owner).is_ready(), close_reason(&mut c, owner, BOB)), (true, None));
    c.advance(3 * SECOND);
    assert_eq!((c.node(owner).is_ready(), close_reason(&mut c, owner, BOB)), (false, Some(CloseReason::Partitioned)));
    c.node(owner).connect(0, OTHER_CONN, "bob", "dev");
    assert_eq!(close_reason(&mut c, owner, OTHER_CONN), Some(CloseReason::ConnectUnavailable));
    c.heal();
    c.advance(SECOND);
    assert!(c.node(owner).is_ready());
    c.log_in(owner, 3, "bob");
}

#[test]
fn partitioned_node_closes_kicked_connection_early() {
    let (mut c, [leader, owner, third]) = cluster_with_bob();
    // A new master token leaves the connection open for 10 s.
    let request = SetToken { uid: "bob".into(), token: "t".into(), device_flag: 0, device_level: 1 };
    assert_eq!(call_all(&mut c, leader, vec![ApiRequest::SetToken(request)]), [ApiResponse::Done]);
    assert!(matches!(c.node(owner).take_frames(BOB)[..], [Frame::Disconnect(_)]));
    c.partition(owner, leader);
    c.partition(owner, third);
    c.advance(6 * SECOND);
    assert_eq!(close_reason(&mut c, owner, BOB), None);
    c.advance(3 * SECOND / 2);
    assert_eq!(close_reason(&mut c, owner, BOB), Some(CloseReason::Kicked));
}

#[test]
fn node_without_link_to_leader_closes_its_clients_and_recovers() {
    let (mut c, [leader, owner, _]) = cluster_with_bob();
    c.advance(SECOND / 2);
    c.partition(owner, leader);
    c.advance(4 * SECOND);
    assert_eq!((c.node(owner).is_ready(), close_reason(&mut c, owner, BOB)), (true, None));
    c.advance(3 * SECOND);
    assert_eq!((c.node(owner).is_ready(), close_reason(&mut c, owner, BOB)), (false, Some(CloseReason::Partitioned)));
    // The node has also withdrawn, so it returns only after its recovery period.
    c.heal();
    c.advance(7 * SECOND);
    assert!(c.node(owner).is_ready());
    c.log_in(owner, 3, "bob");
}

#[test]
fn push_waits_for_late_presence_resync() {
    let (mut c, [leader, owner, third]) = cluster_with_bob();
    c.log_in(third, OTHER_CONN, "alice");
    c.advance(7 * SECOND);
    c.delayed.extend([(owner, leader), (owner, third)]);
    c.crash(leader);
    c.start(leader);
    assert_eq!(c.send_acked(third, OTHER_CONN, "bob", "hello").0, ReasonCode::SUCCESS);
    c.advance(SECOND / 20);
    c.delayed.clear();
    c.advance(SECOND);
    assert_eq!((c.node(owner).take_recvs(BOB), close_reason(&mut c, owner, BOB)), (vec![(1, false)], None));
}

#[test]
fn late_delivery_from_former_leader_is_dropped() {
    let (mut c, [leader, owner, third]) = cluster_with_bob();
    c.log_in(third, OTHER_CONN, "alice");
    c.advance(7 * SECOND);
    c.delayed.insert((leader, owner));
    assert_eq!(c.send_acked(third, OTHER_CONN, "bob", "first").1, 1);
    c.advance(SECOND / 20);
    c.partition(leader, third);
    assert_eq!(c.send_acked(third, OTHER_CONN, "bob", "second").1, 2);
    c.advance(SECOND / 20);
    c.delayed.clear();
    c.advance(3 * SECOND);
    // Each pair is (seq, DUP flag).
    assert_eq!(c.node(owner).take_recvs(BOB), [(1, true), (2, false)]);
}

/// Regression test: an owner queued the whole list of its connections at once, which could overflow the link's queue.
#[test]
fn presence_resync_has_one_page_in_flight() {
    const CONNS: u64 = 20;
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.presence = 2);
    let leader = c.wait_for_leader();
    let (owner, next_leader) = ((leader + 1) % 3, (leader + 2) % 3);
    let device = "d".repeat(1_000);
    (1..=CONNS).for_each(|conn| c.node(owner).connect(0, conn, &format!("u{conn}"), &device));
    c.advance(7 * SECOND);
    assert_eq!(users_online(&mut c, leader), CONNS as usize);
    c.delayed.insert((owner, next_leader));
    let transfer = TransferSlot { slot: SlotId(0), to: super::replica(next_leader).node };
    c.node(leader).call_on_shard(0, transfer.into());
    c.advance(SECOND / 2);
    let queued: usize = c.node(owner).peer_frames.iter().map(|(_, frame)| frame.len()).sum();
    assert!((2_000..6_000).contains(&queued), "{queued} bytes");
    // One connection closes after its page was sent, and one before.
    [1, CONNS].into_iter().for_each(|conn| c.node(owner).close(conn));
    c.delayed.clear();
    c.advance(SECOND);
    assert_eq!([leader, next_leader].map(|n| users_online(&mut c, n)), [0, CONNS as usize - 2]);
}

#[test]
fn slow_presence_resync_that_makes_progress_closes_no_connection() {
    const CONNS: u64 = 20;
    let mut c = Cluster::with_config(3, 1, |config| config.page_sizes.presence = 2);
    let leader = c.wait_for_leader();
    let (owner, next_leader) = ((leader + 1) % 3, (leader + 2) % 3);
    (1..=CONNS).for_each(|conn| c.node(owner).connect(0, conn, &format!("u{conn}"), "dev"));
    c.advance(7 * SECOND);
    c.delayed.insert((owner, next_leader));
    let transfer = TransferSlot { slot: SlotId(0), to: super::replica(next_leader).node };
    c.node(leader).call_on_shard(0, transfer.into());
    // Each of the ten pages takes a round trip of a third of a second.
    for direction in [(owner, next_leader), (next_leader, owner)].repeat(10) {
        c.delayed = [direction].into();
        c.advance(SECOND / 6);
    }
    c.delayed.clear();
    c.advance(SECOND / 2);
    let online: usize = (0..3).map(|n| users_online(&mut c, n)).sum();
    assert_eq!((c.node(owner).closed.len(), online), (0, CONNS as usize));
}

#[test]
fn slot_transfer_drops_only_users_of_that_slot() {
    // Node 0 leads slots 0 and 3.
    let mut c = super::leases::three_node_cluster(4, 1);
    let uids = |slot| (0..).map(|n| format!("u{n}")).filter(move |uid| slot_of(uid, 4) == SlotId(slot));
    (1..).zip(uids(0).take(4).chain(uids(3).take(2))).for_each(|(conn, uid)| c.log_in(2, conn, &uid));
    c.node(2).close(2);
    c.node(0).call_on_shard(0, TransferSlot { slot: SlotId(0), to: super::replica(1).node }.into());
    c.advance(SECOND);
    assert_eq!([0, 1].map(|n| users_online(&mut c, n)), [2, 3]);
}
