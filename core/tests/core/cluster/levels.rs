//! Tests feature levels: upgrades, rollbacks, and the races between them.

use super::state::cluster_report;
use super::*;
use wukong_core::api::{ChangeCluster, ChangeResponse, ClusterChange, ResponseData};
use wukong_core::bootstrap::ClusterJoinError;
use wukong_core::config::FeatureLevels;
use wukong_core::error::Refusal;
use wukong_core::state_machine::StateMachine;
use wukong_core::store::levels::{NodeLevels, stored_level};

const RAISED: ChangeResponse = ChangeResponse::Upgraded { from: 1, to: 2 };
const TOO_OLD: Option<ClusterJoinError> = Some(ClusterJoinError::UnsupportedLevel { supported: 1, stored: 2 });

const fn levels(supported: u16, stored: u16) -> FeatureLevels {
    FeatureLevels { supported, stored, initial: stored }
}

/// Starts three nodes at level 1. Shard 0 has the cluster slot.
fn cluster(shards: u8, supported: u16) -> Cluster {
    let mut c = Cluster::with_config(3, shards, |config| config.levels = levels(supported, 1));
    c.advance(3 * SECOND);
    c
}

fn restart(c: &mut Cluster, n: usize, supported: u16) {
    if c.nodes[n].is_some() {
        c.crash(n);
    }
    c.config.levels = levels(supported, stored_level(&c.disks[n]).unwrap());
    c.start(n);
    c.advance(4 * SECOND);
}

fn request(dry_run: bool) -> ApiRequest {
    ChangeCluster { change: ClusterChange::Upgrade, dry_run }.into()
}

fn controller(c: &Cluster) -> usize {
    usize::from(c.newest_cluster_report().leader.expect("the cluster slot must have a leader").0) - 1
}

fn upgrade(c: &mut Cluster, dry_run: bool) -> ChangeResponse {
    let n = controller(c);
    ChangeResponse::from_response(leases::call_all(c, n, vec![request(dry_run)]).remove(0)).unwrap()
}

fn rejection(c: &mut Cluster) -> String {
    let ChangeResponse::Rejected(error) = upgrade(c, false) else { panic!("the upgrade must be rejected") };
    error.to_string()
}

#[track_caller]
fn assert_level(node: &Node, level: u16) {
    node.shards.iter().flatten().for_each(|shard| assert_eq!(shard.state().feature_level, level));
    assert_eq!(stored_level(&node.disk), Ok(level));
}

fn recorded(c: &mut Cluster, n: usize) -> Option<u16> {
    let key = (Family::Meta, keys::singleton(SlotId(c.config.slots), keys::table::NODE_LEVELS).to_vec());
    NodeLevels::decode(&c.node(0).disk.0[&key].clone().into()).unwrap().get(replica(n))
}

#[test]
fn upgrade_needs_every_node_and_is_idempotent() {
    let mut c = cluster(2, 1);
    assert_eq!(upgrade(&mut c, false), ChangeResponse::Upgraded { from: 1, to: 1 });
    restart(&mut c, 0, 2);
    let error = rejection(&mut c);
    assert!(error.contains("Node 2 supports only level 1") && error.contains("Node 3 supports only"), "{error}");
    (1..3).for_each(|n| restart(&mut c, n, 2));
    assert_eq!((upgrade(&mut c, true), recorded(&mut c, 1)), (RAISED, Some(2)));
    c.crash(1);
    c.advance(3 * SECOND);
    assert!(rejection(&mut c).contains("Node 2 is unreachable"));
    restart(&mut c, 1, 1);
    assert_eq!(recorded(&mut c, 1), None, "the rollback must be recorded");
    restart(&mut c, 1, 2);
    (0..3).for_each(|n| assert_level(c.node(n), 1));
    assert_eq!(upgrade(&mut c, false), RAISED);
    (0..3).for_each(|n| assert_level(c.node(n), 2));
    assert_eq!(upgrade(&mut c, false), ChangeResponse::Upgraded { from: 2, to: 2 });
}

/// Commits an upgrade while one node receives nothing, and then crashes that node. Returns the node.
fn upgrade_with_stalled_node(c: &mut Cluster) -> usize {
    let leader = controller(c);
    let stalled = (leader + 1) % 3;
    c.freeze(stalled);
    c.node(leader).feed(0, Input::Call { call: CallId(1), request: request(false) });
    c.advance(SECOND / 2);
    assert_level(c.node(leader), 2);
    assert_eq!(c.node(leader).responses, [], "the response must wait for all linked nodes");
    c.crash(stalled);
    c.heal();
    c.advance(2 * SECOND);
    assert_eq!(c.node(leader).responses.pop(), Some(RAISED.into()));
    stalled
}

#[test]
fn node_that_is_rolled_back_during_upgrade_stores_nothing_and_must_exit() {
    let mut c = cluster(1, 2);
    let old = upgrade_with_stalled_node(&mut c);
    restart(&mut c, old, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "m1").0, ReasonCode::SUCCESS);
    c.advance(SECOND);
    assert_eq!((cluster_report(&mut c, old).join_error, c.log_rows(old).len()), (TOO_OLD, 0));
    assert_level(c.node(old), 1);
    restart(&mut c, old, 2);
    assert_level(c.node(old), 2);
    c.wait_for(20, |c| c.log_rows(old).len() == 1);
}

#[test]
fn node_learns_level_from_any_peer_before_its_cluster_slot_has_it() {
    let mut c = cluster(2, 2);
    let leader = controller(&c);
    let late = upgrade_with_stalled_node(&mut c);
    c.partition(leader, late);
    c.start(late);
    assert_eq!(cluster_report(&mut c, late).stored.unwrap().level, 1);
    assert_level(c.node(late), 2);
}

#[test]
fn old_node_that_is_admitted_after_upgrade_must_exit() {
    let mut c = cluster(1, 2);
    assert_eq!(upgrade(&mut c, false), RAISED);
    c.config.levels = levels(1, 1);
    c.join(3);
    c.advance(3 * SECOND);
    let report = cluster_report(&mut c, 3);
    assert_eq!((report.join_error, report.stored), (TOO_OLD, None));
}

#[test]
fn standalone_upgrade_responds_when_level_is_durable() {
    let mut node = Node::new(ShardConfig { levels: levels(2, 1), ..config(2) });
    assert_eq!(node.call(request(true)), RAISED.into());
    assert_level(&node, 1);
    node.hold_writes = true;
    assert_eq!([(); 2].map(|()| node.call_on_shard(0, request(false))), [None, None]);
    node.release_writes();
    assert_eq!(node.responses, [RAISED.into(), ChangeResponse::Upgraded { from: 2, to: 2 }.into()]);
    assert_level(&node, 2);
}

#[test]
fn new_store_is_marked_with_its_initial_level() {
    assert_level(&Node::new(ShardConfig { levels: FeatureLevels { initial: 2, ..levels(3, 1) }, ..config(2) }), 2);
}

/// At level 0, every request and every command is above the active level.
#[test]
fn request_and_command_above_active_level_are_refused() {
    let mut node = Node::new(ShardConfig { levels: levels(1, 0), ..config(1) });
    let refused = ApiResponse::Refused(Refusal::FeatureLevelTooLow { required: 1, active: 0 });
    let read = wukong_core::api::retention::ReadClock { confirm: false };
    assert_eq!(node.call(read), refused);
    assert_eq!(node.counter("slot_entries"), 0, "the slots must not store their presence watermarks");
    node.call(request(false));
    let write = SetToken { uid: "u".into(), token: "t".into(), device_flag: 1, device_level: 0 };
    assert_eq!(node.call(write), ApiResponse::Done);
}
