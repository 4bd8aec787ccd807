//! Tests that a store that is an older copy takes no part in the cluster, and that reads avoid corrupt data.

use super::impaired::impairments;
use super::leases::{call_all, slot_leader, sum_counter};
use super::{Cluster, Family, SlotId, TICK, keys, moves};
use crate::support::{Disk, SECOND};
use wukong_core::api::{ApiRequest, ApiResponse, MessageSync, SendRequest};
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::impairment::Impairment;
use wukong_core::limits::STORE_CHECK_WAIT;
use wukong_core::store::rows::{RowFormat, append_checksum};
use wukong_core::store::versions::StoreVersions;
use wukong_proto::{Actor, ReasonCode};

/// The node whose disk the tests roll back.
const VICTIM: usize = 1;

/// Starts three nodes with one slot, which node 0 leads. The slot is on shard 0 of two.
fn start_cluster() -> Cluster {
    let mut c = Cluster::with_config(3, 2, |config| (config.slots, config.store_check_wait) = (1, STORE_CHECK_WAIT));
    c.advance(7 * SECOND);
    send(&mut c, 0);
    c
}

/// Sends a message through node `n`, and waits until the store versions cover it.
fn send(c: &mut Cluster, n: usize) {
    let (from_uid, channel_id, payload) = ("alice".into(), "bob".into(), "hello".into());
    let send = SendRequest { from_uid, channel_id, channel_type: 1, payload, wait: true, ..SendRequest::default() };
    let responses = call_all(c, n, vec![ApiRequest::Send(Box::new(send))]);
    assert!(matches!(&responses[..], [ApiResponse::Sent(sent)] if sent.reason == ReasonCode::SUCCESS), "{responses:?}");
    c.advance(SECOND);
}

/// Returns the number of messages that a read through node `n` returns.
fn read(c: &mut Cluster, n: usize) -> Result<usize, Refusal> {
    let actor = Actor::from_login_uid("alice");
    let channel_id = "bob".into();
    let sync = MessageSync { channel_id, channel_type: 1, ..MessageSync::new(actor) };
    match call_all(c, n, vec![ApiRequest::MessageSync(sync)]).remove(0) {
        ApiResponse::Messages(page) => Ok(page.messages.len()),
        ApiResponse::Refused(refusal) => Err(refusal),
        other => panic!("{other:?}"),
    }
}

fn versions_key() -> (Family, Vec<u8>) {
    (Family::Raft, keys::singleton(keys::NODE_SLOT, keys::table::STORE_VERSIONS).to_vec())
}

fn is_marked(c: &mut Cluster, n: usize) -> bool {
    StoreVersions::decode(&c.node(n).disk.0[&versions_key()].clone().into()).unwrap().is_rolled_back
}

/// Asserts that the victim knows that it is an older copy, and has sent no Raft message.
fn assert_excluded(c: &mut Cluster) {
    c.advance(10 * SECOND);
    assert!(is_marked(c, VICTIM) && !c.node(VICTIM).is_ready());
    assert_no_link_used(c);
}

fn assert_no_link_used(c: &mut Cluster) {
    let mut metrics = c.node(VICTIM).shards.iter().flatten().map(|shard| shard.view().metrics());
    assert!(metrics.all(|metrics| metrics.links.is_empty()), "the older copy has used a link");
}

/// Stops the victim and replaces its disk with `disk`. Returns the previous disk.
fn exchange_disk(c: &mut Cluster, disk: Disk) -> Disk {
    c.crash(VICTIM);
    std::mem::replace(&mut c.disks[VICTIM], disk)
}

/// Returns a cluster in which the second of two messages is only on node 0. Node 2 was down when it was sent, and the
/// victim was rolled back. Both are down. Also returns the victim's newest disk.
fn lose_second_message() -> (Cluster, Disk) {
    let mut c = start_cluster();
    c.crash(2);
    let copy = c.node(VICTIM).disk.clone();
    send(&mut c, 0);
    let newest = exchange_disk(&mut c, copy);
    (c, newest)
}

#[test]
fn older_copy_stays_out_until_newest_disk_is_back() {
    let (mut c, newest) = lose_second_message();
    c.start(VICTIM);
    assert_excluded(&mut c);
    // Node 2 cannot tell that the victim is an older copy. Together they would be a majority without the message.
    c.crash(0);
    c.crash(VICTIM);
    c.start(VICTIM);
    c.start(2);
    assert_excluded(&mut c);
    assert_eq!(slot_leader(&c, SlotId(0)), None);

    exchange_disk(&mut c, newest);
    c.start(VICTIM);
    c.advance(10 * SECOND);
    assert_eq!(read(&mut c, VICTIM), Ok(2));
}

#[test]
fn older_copy_is_detected_after_restarts_of_all_nodes() {
    let (mut c, _) = lose_second_message();
    c.crash(0);
    for _ in 0..5 {
        c.start(VICTIM);
        c.advance(6 * SECOND);
        c.crash(VICTIM);
    }
    c.start(VICTIM);
    c.start(0);
    assert_excluded(&mut c);
}

#[test]
fn starting_node_waits_for_the_node_that_can_detect_the_rollback() {
    let (mut c, _) = lose_second_message();
    c.partition(0, VICTIM);
    c.partition(0, 2);
    c.start(2);
    c.advance(6 * SECOND);
    c.start(VICTIM);
    // The longest time until node 0 dials again: a connect timeout and a backoff.
    c.advance(4 * SECOND);
    c.heal();
    assert_excluded(&mut c);
    assert_eq!(read(&mut c, 0), Ok(2));
}

#[test]
fn node_that_started_alone_waits_for_the_other_nodes_after_its_first_link() {
    let (mut c, _) = lose_second_message();
    c.partition(0, VICTIM);
    c.partition(0, 2);
    c.partition(2, VICTIM);
    c.start(2);
    c.start(VICTIM);
    c.advance(10 * SECOND);
    c.partitions.remove(&(VICTIM, 2));
    c.link_up(VICTIM, 2);
    c.advance(4 * SECOND);
    assert_no_link_used(&mut c);
    c.heal();
    assert_excluded(&mut c);
    assert_eq!(read(&mut c, 0), Ok(2));
}

#[test]
fn versions_reach_older_copy_through_a_third_node() {
    let (mut c, _) = lose_second_message();
    c.partition(0, VICTIM);
    c.start(2);
    c.start(VICTIM);
    assert_excluded(&mut c);
}

#[test]
fn older_copy_that_has_joined_leaves_when_it_is_detected() {
    let (mut c, _) = lose_second_message();
    c.crash(0);
    c.start(2);
    c.start(VICTIM);
    c.advance(10 * SECOND);
    assert!(c.node(VICTIM).is_ready(), "no running node can detect the rollback");
    c.partition(0, 2);
    c.start(0);
    c.advance(10 * SECOND);
    assert!(is_marked(&mut c, VICTIM) && !c.node(VICTIM).is_ready());
    assert_eq!(slot_leader(&c, SlotId(0)), None);
}

/// Returns a cluster whose slot has moved from node 0 to node 1. Node 0 is down, and has a disk from the time when it
/// was the only voter.
fn roll_back_former_only_voter() -> Cluster {
    let mut c = moves::start(3, 1, |config| config.store_check_wait = STORE_CHECK_WAIT);
    send(&mut c, 0);
    let copy = (c.node(0).disk.clone(), c.node(0).topology.clone());
    c.start_move(SlotId(0), 0, 1);
    c.finish_moves(SlotId(0), &[1]);
    send(&mut c, 1);
    c.crash(0);
    (c.disks[0], c.topologies[0]) = copy;
    c
}

fn leads_slot(c: &mut Cluster, n: usize) -> bool {
    c.node(n).shards.iter().flatten().any(|shard| shard.view().leads_slot(SlotId(0)) == Some(true))
}

#[test]
fn copy_from_a_cluster_of_one_that_has_learned_of_the_growth_does_not_lead_without_links() {
    let mut c = moves::start(1, 3, |config| config.store_check_wait = STORE_CHECK_WAIT);
    let copy = c.node(0).disk.clone();
    c.change(&wukong_core::api::ClusterChange::SetPaused(false));
    (1..3).for_each(|n| c.join(n));
    c.finish_moves(SlotId(0), &[0, 1, 2]);
    c.advance(SECOND);
    c.crash(0);
    c.disks[0] = copy;
    c.freeze(0);
    c.start(0);
    c.advance(10 * SECOND);
    assert!(!leads_slot(&mut c, 0));
}

#[test]
fn original_returns_after_a_clone_with_a_higher_incarnation_was_linked() {
    let mut c = start_cluster();
    let copy = c.node(VICTIM).disk.clone();
    send(&mut c, 0);
    let original = exchange_disk(&mut c, copy);
    c.incarnations[VICTIM] += 5;
    c.start(VICTIM);
    assert_excluded(&mut c);
    exchange_disk(&mut c, original);
    c.incarnations[VICTIM] = 1;
    c.start(VICTIM);
    c.advance(2 * SECOND);
    c.crash(2);
    send(&mut c, VICTIM);
}

#[test]
fn older_copy_of_the_only_voter_never_leads() {
    let mut c = roll_back_former_only_voter();
    // At the second start, the copy is already marked.
    for _ in 0..2 {
        c.partition(0, 1);
        c.partition(0, 2);
        c.start(0);
        c.advance(4 * SECOND);
        assert!(!leads_slot(&mut c, 0));
        c.heal();
        c.advance(10 * SECOND);
        assert!(is_marked(&mut c, 0) && !leads_slot(&mut c, 0));
        c.crash(0);
    }
    assert_eq!(read(&mut c, 1), Ok(2));
}

#[test]
fn older_copy_of_the_only_voter_resigns_when_it_is_detected() {
    let mut c = roll_back_former_only_voter();
    c.partition(0, 1);
    c.partition(0, 2);
    c.start(0);
    c.advance(10 * SECOND);
    assert!(leads_slot(&mut c, 0), "no reachable node can detect the rollback");
    c.heal();
    c.advance(SECOND);
    assert!(is_marked(&mut c, 0) && !leads_slot(&mut c, 0));
}

#[test]
fn operator_can_accept_a_rollback() {
    let (mut c, _) = lose_second_message();
    c.start(VICTIM);
    assert_excluded(&mut c);
    for accept_rollback in [true, false] {
        c.crash(VICTIM);
        c.start_with(VICTIM, |node| node.config.accept_rollback = accept_rollback);
        c.advance(10 * SECOND);
        assert!(!is_marked(&mut c, VICTIM) && c.node(VICTIM).is_ready());
    }
}

#[test]
fn crash_with_unsynced_versions_is_not_a_rollback() {
    let mut c = start_cluster();
    for ticks in (0..120).step_by(8) {
        // The new link makes the victim advance its versions.
        c.partition(0, VICTIM);
        c.heal();
        c.advance(ticks * TICK / 2);
        c.node(VICTIM).hold_writes = true;
        c.advance(ticks * TICK);
        c.crash(VICTIM);
        c.start(VICTIM);
        c.advance(SECOND);
        assert!(!is_marked(&mut c, VICTIM), "after {ticks} ticks");
    }
}

#[test]
fn store_with_corrupt_versions_stays_out_until_operator_accepts_it() {
    let (mut c, _) = lose_second_message();
    c.disks[VICTIM].0.insert(versions_key(), b"corrupt".to_vec());
    c.start(VICTIM);
    c.advance(10 * SECOND);
    assert!(!c.node(VICTIM).is_ready());
    let expected = [Impairment::DataCorrupt, Impairment::StoreUnverified];
    assert_eq!(impairments(&mut c, VICTIM), expected, "the store must not count as an older copy");
    let mut shards = c.node(VICTIM).shards.iter().flatten();
    assert!(shards.all(|shard| shard.view().health().has_failed_store_check()), "API calls must fail at once");
    assert_eq!(slot_leader(&c, SlotId(0)), None);
    c.crash(VICTIM);
    c.start_with(VICTIM, |node| node.config.accept_rollback = true);
    c.advance(15 * SECOND);
    assert!(!is_marked(&mut c, VICTIM) && c.node(VICTIM).is_ready());
}

#[test]
fn idle_cluster_writes_no_versions() {
    let mut c = start_cluster();
    c.advance(15 * SECOND);
    let before = sum_counter(&c, |counters| counters.store.persists);
    c.advance(15 * SECOND);
    assert_eq!(sum_counter(&c, |counters| counters.store.persists), before);
}

/// Makes the messages on node `n` fail their checksums.
fn corrupt_messages(c: &mut Cluster, n: usize) {
    let rows = c.node(n).disk.0.iter_mut().filter(|((family, _), _)| *family == Family::Log);
    rows.for_each(|(_, row)| row[1] ^= 1);
}

#[test]
fn read_that_meets_corruption_is_served_by_the_next_leader() {
    let mut c = start_cluster();
    c.advance(15 * SECOND);
    corrupt_messages(&mut c, 0);
    assert_eq!(read(&mut c, 2), Ok(1));
    // Node 0 is the preferred leader, but must not get the slot back.
    for _ in 0..30 {
        c.advance(SECOND);
        assert!(matches!(slot_leader(&c, SlotId(0)), Some(1 | 2)));
    }
    send(&mut c, 2);
    assert_eq!(read(&mut c, 2), Ok(2));
}

#[test]
fn read_is_served_by_the_only_healthy_voter() {
    let mut c = start_cluster();
    c.advance(15 * SECOND);
    for n in [1, 0] {
        corrupt_messages(&mut c, n);
        c.feed_all_shards(n, &wukong_core::Input::DataCorrupt);
        c.advance(5 * SECOND);
    }
    assert_eq!(slot_leader(&c, SlotId(0)), Some(0));
    assert_eq!(read(&mut c, 2), Ok(1));
}

#[test]
fn invalid_row_with_correct_checksum_impairs_no_node() {
    let mut c = start_cluster();
    c.advance(15 * SECOND);
    for n in 0..3 {
        for (_, row) in c.node(n).disk.0.iter_mut().filter(|((family, _), _)| *family == Family::Log) {
            // No version writes this row format.
            *row = vec![0xee];
            append_checksum(row, 0);
        }
    }
    assert_eq!(read(&mut c, 2), Err(Refusal::Store(StoreFault::Corrupt)));
    c.advance(5 * SECOND);
    assert!((0..3).all(|n| impairments(&mut c, n).is_empty()));
    assert_eq!(slot_leader(&c, SlotId(0)), Some(0));
}

#[test]
fn node_gives_up_its_slots_when_a_background_check_finds_corruption() {
    let mut c = start_cluster();
    c.advance(15 * SECOND);
    assert_eq!(slot_leader(&c, SlotId(0)), Some(0));
    c.feed_all_shards(0, &wukong_core::Input::DataCorrupt);
    c.advance(15 * SECOND);
    assert_eq!(impairments(&mut c, 0), [Impairment::DataCorrupt]);
    assert!(matches!(slot_leader(&c, SlotId(0)), Some(1 | 2)));
}

#[test]
fn replica_catches_up_although_the_leader_has_a_corrupt_copy() {
    // Bulk sync copies a channel that is idle. The leader of an active channel reads its log for the follower.
    for is_active in [false, true] {
        let mut c = start_cluster();
        c.crash(2);
        send(&mut c, 0);
        c.advance(90 * SECOND);
        corrupt_messages(&mut c, 0);
        if is_active {
            send(&mut c, 0);
        }
        c.start(2);
        c.advance(30 * SECOND);
        assert_eq!(c.log_rows(2).len(), 2 + usize::from(is_active), "is_active: {is_active}");
        assert!(matches!(slot_leader(&c, SlotId(0)), Some(1 | 2)), "is_active: {is_active}");
    }
}

#[test]
fn read_fails_instead_of_returning_nothing_if_all_replicas_are_corrupt() {
    let mut c = start_cluster();
    c.advance(15 * SECOND);
    (0..3).for_each(|n| corrupt_messages(&mut c, n));
    for _ in 0..3 {
        let ready = (0..3).find(|n| c.node(*n).is_ready()).expect("a node must keep serving");
        assert_eq!(read(&mut c, ready), Err(Refusal::Store(StoreFault::Corrupt)));
        c.advance(5 * SECOND);
    }
}
