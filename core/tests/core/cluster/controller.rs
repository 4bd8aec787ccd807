//! Tests the controller with real shards: requests, reports, and changes of the nodes from start to end.

use super::interrupted_work::has_rows;
use super::leases::call_all;
use super::members::accept_hook_calls;
use super::state::cluster_report;
use super::*;
use std::collections::BTreeSet;
use wukong_core::api::{
    ChangeCluster, ChangeError, ChangeList, ChangeResponse, ClusterChange, ConversationChannels, ListChange,
};
use wukong_core::config::FeedConfig;
use wukong_core::ids::{FeedKind, Receiver, StoreId, slot_of};
use wukong_core::status::MemberState;
use wukong_core::store::lists::ListKind;
use wukong_core::store::topology::{NodeState, RetireReason};

const PAUSE: ClusterChange = ClusterChange::SetPaused(true);

/// Starts a cluster with two shards per node and six slots, so shard 0 has the cluster slot. Even
/// a single node gets a cluster slot.
fn start(nodes: usize) -> Cluster {
    let mut c = Cluster::with_config(nodes, 2, |config| {
        config.slots = 6;
        (config.state, config.topology) = (Some(initial_state(nodes)), Some(bootstrap_topology(nodes, 6)));
    });
    c.advance(5 * SECOND);
    c
}

fn topology(c: &mut Cluster, n: usize) -> Topology {
    cluster_report(c, n).topology
}

/// Returns the node that node 0 knows as the leader of the cluster slot.
fn leader(c: &mut Cluster) -> usize {
    usize::from(cluster_report(c, 0).leader.expect("the cluster slot must have a leader").0) - 1
}

/// Passes a request to node `n`, and waits for the response.
fn request(c: &mut Cluster, n: usize, change: ClusterChange, dry_run: bool) -> ApiResponse {
    let request = ApiRequest::from(ChangeCluster { change, dry_run });
    let shard = request.target_shard(c.config.slots, c.config.shard_map());
    c.node(n).feed(usize::from(shard.0), Input::Call { call: CallId(1), request });
    for _ in 0..2_000 {
        c.advance(TICK);
        if let Some(response) = c.node(n).responses.pop() {
            return response;
        }
    }
    panic!("the request got no response");
}

/// Waits until node 0 shows no unfinished work, and returns its topology.
fn finish(c: &mut Cluster) -> Topology {
    for _ in 0..120 {
        c.advance(SECOND / 2);
        let report = cluster_report(c, 0);
        if report.topology.status(&report.conditions).pending.is_empty() {
            return report.topology;
        }
    }
    let report = cluster_report(c, 0);
    panic!("unfinished after 60 s: {:?}", report.topology.status(&report.conditions));
}

/// Stores one message in each of ten channels.
fn send_messages(c: &mut Cluster) {
    c.log_in(0, 1, "alice");
    for n in 0..10 {
        assert_eq!(c.send_acked(0, 1, &format!("user{n}"), &format!("m{n}")).0, ReasonCode::SUCCESS);
    }
}

fn messages(c: &Cluster, n: usize) -> BTreeSet<(u64, i64, String)> {
    c.log_rows(n).into_iter().collect()
}

#[test]
fn only_the_leader_commits_a_change_and_it_survives_a_restart_with_a_stale_topology() {
    let mut c = start(3);
    let n = leader(&mut c);
    let not_controller = ChangeResponse::Rejected(ChangeError::NotController(Some(replica(n).node)));
    assert_eq!(request(&mut c, (n + 1) % 3, PAUSE, false), ApiResponse::from(not_controller));
    assert!(matches!(request(&mut c, n, PAUSE, true), ApiResponse::ClusterChanged(_)));
    assert_eq!(topology(&mut c, n).version, 0, "neither a dry run nor an idle controller may change the topology");

    let paused = c.change(&PAUSE);
    assert_eq!((paused.version, paused.is_paused, c.change(&PAUSE).version), (1, true, 1));
    c.advance(SECOND);
    for n in 0..3 {
        assert_eq!(c.node(n).topology.as_ref(), Some(&paused), "node {n} must pass the topology to its runtime");
    }
    (0..3).for_each(|n| c.crash(n));
    c.topologies.fill(None);
    (0..3).for_each(|n| c.start(n));
    c.advance(5 * SECOND);
    assert!((0..3).all(|n| topology(&mut c, n) == paused));
}

#[test]
fn partitioned_leader_does_not_report_a_change_as_already_made() {
    let mut c = start(3);
    let n = leader(&mut c);
    c.freeze(n);
    let response = request(&mut c, n, ClusterChange::SetPaused(false), false);
    let is_accepted =
        matches!(&response, ApiResponse::ClusterChanged(r) if matches!(**r, ChangeResponse::Accepted { .. }));
    assert!(!is_accepted, "{response:?}");
}

#[test]
fn standalone_node_rejects_changes() {
    let response = Node::new(config(2)).request(ChangeCluster { change: PAUSE, dry_run: false });
    assert_eq!(response, ChangeResponse::Rejected(ChangeError::Standalone));
}

#[test]
fn address_and_zone_follow_the_running_process() {
    let mut c = start(3);
    c.crash(2);
    c.start_with(2, |node| (node.config.peer_addr, node.config.zone) = ("moved:1".into(), "b".into()));
    c.advance(3 * SECOND);
    let record = topology(&mut c, 0).nodes.remove(2);
    assert_eq!((record.addr.as_str(), record.zone.as_str()), ("moved:1", "b"));
}

#[test]
fn single_node_with_data_grows_to_three() {
    let mut c = start(1);
    send_messages(&mut c);
    c.join(1);
    assert!(finish(&mut c).slots.iter().all(|placement| placement.target.voters == [replica(0)]));
    c.join(2);
    assert!(finish(&mut c).slots.iter().all(|placement| placement.target.voters.len() == 3));
    assert_eq!(messages(&c, 0).len(), 10);
    assert!((1..3).all(|n| messages(&c, n) == messages(&c, 0)));
}

#[test]
fn new_leader_finishes_the_removal_of_a_dead_node() {
    let mut c = start(3);
    send_messages(&mut c);
    c.join(3);
    finish(&mut c);
    c.crash(2);
    c.advance(3 * SECOND);
    c.change(&ClusterChange::Remove { nodes: vec![replica(2).node] });
    c.advance(TICK);
    let n = leader(&mut c);
    c.crash(n);
    c.start(n);
    assert_eq!(finish(&mut c).retire_reason(replica(2)), Some(RetireReason::Removed));
    for n in [0, 1, 3] {
        assert_eq!(messages(&c, n).len(), 10, "node {n}");
    }
}

#[test]
fn store_under_repair_is_retired_and_learns_of_it() {
    let mut c = start(3);
    send_messages(&mut c);
    c.change(&ClusterChange::Repair { node: replica(2).node, store: None });
    c.advance(10 * SECOND);
    for n in 0..3 {
        assert_eq!(topology(&mut c, n).nodes[2].state, NodeState::AwaitingStore, "node {n}");
    }
    assert_eq!(messages(&c, 2).len(), 10, "a retired store must keep its data");
}

#[test]
fn controller_learns_of_corruption_on_any_shard() {
    let mut c = start(3);
    c.node(2).feed(1, Input::DataCorrupt);
    c.advance(5 * SECOND);
    let conditions = cluster_report(&mut c, 0).conditions;
    assert_eq!([0, 1, 2].map(|n| conditions.report(replica(n)).unwrap().is_corrupt), [false, false, true]);
}

/// The process of a node whose id another process has taken.
struct OtherProcess {
    node: Node,
    store: StoreId,
    incarnation: u64,
}

/// Gives the links of node 2 to `other`, which has been stalled. Stalls the process that had them, and returns it.
fn swap_processes(c: &mut Cluster, mut other: OtherProcess) -> OtherProcess {
    (0..2).for_each(|n| c.partition(n, 2));
    other.node.now = c.node(2).now;
    std::mem::swap(c.node(2), &mut other.node);
    std::mem::swap(&mut c.stores[2], &mut other.store);
    std::mem::swap(&mut c.incarnations[2], &mut other.incarnation);
    c.heal();
    other
}

#[test]
fn process_of_a_replaced_store_stores_nothing_while_its_successor_runs() {
    let mut c = start(3);
    c.log_in(2, 1, "alice");
    let (_, _, old_id) = c.send_acked(2, 1, "bob", "m1");
    (0..2).for_each(|n| c.partition(n, 2));
    let node = c.nodes[2].take().unwrap();
    let mut old = OtherProcess { node, store: c.stores[2], incarnation: c.incarnations[2] };
    c.heal();
    c.change(&ClusterChange::Replace { node: replica(2).node, store: None });
    c.wipe(2);
    c.join(2);
    finish(&mut c);
    c.log_in(2, 1, "alice");
    let (_, _, new_id) = c.send_acked(2, 1, "bob", "m2");
    assert_eq!([old_id, new_id].map(|id| (id >> 12) & 1023), [3, 1023], "the worker ids");

    old.node.send(1, "bob", "stale", "stale");
    let new = swap_processes(&mut c, old);
    c.advance(4 * SECOND);
    let retired = MemberState::Retired(RetireReason::Replaced);
    assert!(c.node(2).shards.iter().flatten().all(|shard| shard.view().member_state() == retired));
    assert!(c.node(2).closed.contains_key(&1));

    swap_processes(&mut c, new);
    c.advance(5 * SECOND);
    c.log_in(2, 2, "alice");
    assert_eq!(c.send_acked(2, 2, "bob", "m3").0, ReasonCode::SUCCESS);
    c.advance(3 * SECOND);
    for n in 0..3 {
        let payloads: Vec<String> = messages(&c, n).into_iter().map(|(.., payload)| payload).collect();
        assert_eq!(payloads, ["m1", "m2", "m3"], "node {n}");
    }
}

#[test]
fn hook_tasks_and_outbox_entries_move_with_their_only_replica() {
    // Node 0 has the only replica of slot 0, and node 1 that of slot 1.
    let members: Vec<_> = (0..3).map(|n| (replica(n), format!("n{n}"))).collect();
    let mut c = Cluster::with_config(3, 1, |config| {
        (config.slots, config.topology) = (2, Some(Topology::bootstrap(&members, 2, 1)));
        config.hooks.feeds = vec![FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored)];
    });
    c.advance(5 * SECOND);
    c.change(&PAUSE);
    let names = || (0..1_000).map(|n| format!("k{n}"));
    let bob = names().find(|bob| slot_of(compose("alice", bob), 2) == SlotId(0)).unwrap();
    let [group, member] = [0, 1].map(|slot| names().rfind(|name| slot_of(name, 2) == SlotId(slot)).unwrap());
    c.log_in(0, 1, "alice");
    c.send_acked(0, 1, &bob, "m1");
    c.advance(SECOND);
    assert_eq!(accept_hook_calls(&mut c), 1);
    for msg_no in ["m2", "m3"] {
        assert_eq!(c.send_acked(0, 1, &bob, msg_no).0, ReasonCode::SUCCESS);
    }
    c.advance(SECOND);
    c.crash(1);
    let (channel, change) =
        (ChannelKey { id: group.as_str().into(), kind: 2 }, ListChange::Add(vec![member.as_str().into()]));
    call_all(&mut c, 0, vec![ChangeList { channel, list: ListKind::Members, change }.into()]);
    c.advance(SECOND);
    assert!(has_rows(&mut c, keys::table::OUTBOX));

    c.start_move(SlotId(0), 0, 2);
    let mut delivered = 0;
    for step in 0..300 {
        if step == 100 {
            assert!(c.has_voters(SlotId(0), &[2]) && !has_rows(&mut c, keys::table::OUTBOX));
            c.start(1);
        }
        // The receiver gets no further call of node 0.
        c.node(0).hook_calls.clear();
        delivered += accept_hook_calls(&mut c);
        c.advance(SECOND / 10);
    }
    assert_eq!(delivered, 2, "the new leader must send the pending events once, and not the delivered one");
    let responses = call_all(&mut c, 0, vec![ConversationChannels { uid: member.as_str().into() }.into()]);
    assert!(matches!(&responses[..], [ApiResponse::Channels(list)] if list.len() == 1), "{responses:?}");
}
