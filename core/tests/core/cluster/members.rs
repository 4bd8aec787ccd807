//! Tests that links, readiness, clients, clocks, message ids and hooks follow the topology.
//!
//! In place of the controller, the tests pass each version of the topology to the nodes that it admits.

use super::calls::call;
use super::failover::OK;
use super::leases::{slot_leader, sum_counter};
use super::{Cluster, bootstrap_topology, replica};
use crate::support::{Disk, SECOND, START_WALL_MS, config};
use crate::wrong_clock::{YEAR_MS, clock_state, id_time_ms};
use wukong_core::api::hooks::{HookPayload, HookResult};
use wukong_core::api::{ApiRequest, ApiResponse, ChangeList, ListChange, SetToken, TransferSlot};
use wukong_core::clock::ClockState;
use wukong_core::config::{FeedConfig, HookConfig};
use wukong_core::error::{BootError, Refusal};
use wukong_core::ids::{ChannelKey, FeedKind, Incarnation, Receiver, ShardId, SlotId};
use wukong_core::rng::Seed;
use wukong_core::state_machine::StateMachine;
use wukong_core::status::MemberState;
use wukong_core::store::lists::ListKind;
use wukong_core::store::rows::{Counter, RowFormat};
use wukong_core::store::topology::{ClusterChange, ClusterConditions, NodeState, RetireReason, RetiredStore, Topology};
use wukong_core::store::versions::StoreVersions;
use wukong_core::store::{Family, keys};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{BootInfo, CloseReason, Input, Shard, ShardConfig};

const SLOT: SlotId = SlotId(0);

/// Starts a cluster with one slot, which node 0 leads. The first three nodes are its voters.
fn start(nodes: usize, hooks: HookConfig) -> (Cluster, Topology) {
    let topology = bootstrap_topology(nodes, 1);
    let mut c = Cluster::with_config(nodes, 2, |config| {
        (config.slots, config.topology, config.hooks) = (1, Some(topology.clone()), hooks);
    });
    c.advance(7 * SECOND);
    (c, topology)
}

/// Passes `topology` to node `n` and to the running nodes that it admits, as the controller on node `n` would.
pub(super) fn publish(c: &mut Cluster, n: usize, topology: &Topology) {
    assert!(topology.is_valid());
    for (other, node) in c.nodes.iter_mut().enumerate().filter_map(|(other, node)| Some((other, node.as_mut()?))) {
        if other == n || topology.admits(replica(other)) {
            node.feed(0, Input::Topology(Box::new(topology.clone())));
        }
    }
    c.run_until_idle();
}

pub(super) fn with_state(topology: &Topology, n: usize, state: NodeState) -> Topology {
    let mut next = Topology { version: topology.version + 1, ..topology.clone() };
    next.nodes[n].state = state;
    next
}

/// Returns the next version, in which node `n` is removed.
pub(super) fn without(topology: &Topology, n: usize) -> Topology {
    let mut next = Topology { version: topology.version + 1, ..topology.clone() };
    next.nodes.retain(|record| record.replica != replica(n));
    next.retired.push(RetiredStore { replica: replica(n), reason: RetireReason::Removed });
    next
}

/// Returns the next version, in which node `n` is joining.
fn with_joined(topology: &Topology, n: usize) -> Topology {
    let join = ClusterChange::Join { replica: replica(n), addr: format!("n{n}"), zone: String::new() };
    topology.apply_change(&join, &ClusterConditions::default(), WallTime(START_WALL_MS)).unwrap().unwrap()
}

/// Starts the last node of `topology`, whose system clock is a year ahead. Only that node gets the topology.
fn start_joined_node(c: &mut Cluster, topology: &Topology) {
    let n = c.nodes.len();
    c.nodes.push(None);
    c.disks.push(Disk::default());
    c.stores.push(replica(n).store);
    c.topologies.push(None);
    c.incarnations.push(topology.nodes[n].incarnation_min.0);
    c.start_with(n, |node| {
        node.config.topology = Some(topology.clone());
        node.now.wall.0 += YEAR_MS;
    });
}

fn member_states(c: &mut Cluster, n: usize) -> Vec<MemberState> {
    c.node(n).shards.iter().flatten().map(|shard| shard.state().member).collect()
}

fn withdrawn_peers(c: &mut Cluster, n: usize) -> Vec<u16> {
    c.node(n).shards[0].as_ref().unwrap().withdrawn_peers().iter().map(|node| node.0).collect()
}

#[test]
fn cluster_of_one_admits_nodes_with_wrong_clocks_and_does_not_depend_on_them() {
    let (mut c, mut topology) = start(1, HookConfig::default());
    c.log_in(0, 1, "alice");
    let (reason, _, first_id) = c.send_acked(0, 1, "bob", "alone");
    assert_eq!(reason, OK, "a voter without peers must grant leases");

    let mut ids = vec![first_id];
    for n in [1, 2] {
        topology = with_joined(&topology, n);
        start_joined_node(&mut c, &topology);
        c.advance(3 * SECOND);
        assert_eq!(c.node(0).topology.as_ref(), Some(&topology), "node 0 must learn of the new node from that node");
        assert_eq!((c.node(n).is_ready(), member_states(&mut c, n)), (false, vec![MemberState::Joining; 2]));
        assert_eq!(withdrawn_peers(&mut c, 0), [replica(n).node.0]);

        topology = with_state(&topology, n, NodeState::Active);
        publish(&mut c, 0, &topology);
        c.log_in(n, 1, &format!("user{n}"));
        let (reason, _, id) = c.send_acked(n, 1, "bob", "joined");
        assert!(reason == OK && id_time_ms(id).abs_diff(START_WALL_MS + c.time / 1_000_000) < 1_000, "{reason:?} {id}");
        ids.push(id);
    }
    assert_eq!(ids.iter().map(|id| (id >> 12) & 1023).collect::<Vec<_>>(), [1, 1023, 1022], "the worker ids");
    let states: Vec<_> = c.nodes.iter().flatten().map(clock_state).collect();
    assert_eq!(states, [ClockState::Trusted, ClockState::Outlier, ClockState::Outlier]);

    // The new nodes have no vote, so node 0 needs neither of them.
    (1..3).for_each(|n| c.crash(n));
    c.advance(10 * SECOND);
    assert!(c.node(0).is_ready());
    assert_eq!(c.send_acked(0, 1, "bob", "alone again").0, OK);
}

#[test]
fn new_node_does_not_store_wrong_date_of_unconfirmed_peer() {
    let (mut c, topology) = start(3, HookConfig::default());
    (0..3).for_each(|n| c.crash(n));
    c.start(0);
    c.start_with(1, |node| node.now.wall.0 += YEAR_MS);
    c.advance(3 * SECOND);
    // The new node reaches only the node with the wrong date.
    c.partitions.insert((0, 3));
    start_joined_node(&mut c, &with_joined(&topology, 3));
    c.advance(3 * SECOND);
    assert_eq!(clock_state(c.node(3)), ClockState::Unconfirmed);
    let row = c.node(3).disk.0[&(Family::Raft, keys::id_block(ShardId(0)).to_vec())].clone();
    let reserved_ms = Counter::decode(&row.into()).unwrap().value;
    assert!(reserved_ms.abs_diff(START_WALL_MS) < 60_000, "ids are reserved until {reserved_ms}");
}

#[test]
fn store_does_not_start_below_its_lowest_incarnation() {
    let topology = with_joined(&bootstrap_topology(1, 1), 1);
    let lowest = topology.nodes[1].incarnation_min.0;
    let config = ShardConfig { node: replica(1).node, slots: 1, topology: Some(topology), ..config(1) };
    let boot = BootInfo { store: replica(1).store, incarnation: Incarnation(1) };
    let (seed, now) =
        (Seed { keys: [1; 32], jitter: [2; 32] }, Now { mono: Instant(0), wall: WallTime(START_WALL_MS) });
    assert_eq!(Shard::new(config, boot, seed, now).err(), Some(BootError::IncarnationTooLow(1, lowest)));
}

#[test]
fn leaving_node_closes_sockets_gradually_and_keeps_voting() {
    let (mut c, topology) = start(3, HookConfig::default());
    (1..=40).for_each(|conn| c.log_in(1, conn, &format!("u{conn}")));
    let leaving = with_state(&topology, 1, NodeState::Leaving);
    publish(&mut c, 0, &leaving);
    assert!(!c.node(1).is_ready() && c.node(1).closed.is_empty());
    assert_eq!(withdrawn_peers(&mut c, 2), [replica(1).node.0]);
    c.node(1).connect(0, 41, "u41", "dev");
    c.advance(2 * SECOND);
    assert!((5..35).contains(&c.node(1).closed.len()), "{} closed", c.node(1).closed.len());
    c.advance(2 * SECOND);
    for conn in 1..=41 {
        assert_eq!(c.node(1).closed.get(&conn), Some(&CloseReason::NotActive));
        assert_eq!(c.node(1).take_frames(conn), []);
    }

    c.crash(2);
    c.log_in(0, 1, "alice");
    assert_eq!(c.send_acked(0, 1, "bob", "m1").0, OK, "the quorum needs the leaving node");
    publish(&mut c, 0, &with_state(&leaving, 1, NodeState::Active));
    c.log_in(1, 42, "bob");
    c.advance(25 * SECOND);
    assert!(c.node(1).is_ready() && !c.node(1).closed.contains_key(&42), "the removal was canceled");
}

fn known_stores(c: &mut Cluster, n: usize) -> Vec<u16> {
    let key = (Family::Raft, keys::singleton(keys::NODE_SLOT, keys::table::STORE_VERSIONS).to_vec());
    let versions = StoreVersions::decode(&c.node(n).disk.0[&key].clone().into()).unwrap();
    versions.all().iter().map(|known| known.store.node.0).collect()
}

#[test]
fn retired_store_learns_of_its_retirement_and_stops_serving() {
    for was_partitioned in [false, true] {
        let (mut c, topology) = start(3, HookConfig::default());
        c.log_in(2, 1, "alice");
        assert!(known_stores(&mut c, 0).contains(&replica(2).node.0));
        if was_partitioned {
            (0..2).for_each(|n| c.partition(n, 2));
        }
        publish(&mut c, 0, &without(&topology, 2));
        c.heal();
        c.advance(4 * SECOND);
        assert_eq!(member_states(&mut c, 2), [MemberState::Retired(RetireReason::Removed); 2]);
        assert!(!c.node(2).is_ready() && c.node(2).closed.contains_key(&1));
        let set_token = SetToken { uid: "u".into(), token: "t".into(), device_flag: 0, device_level: 0 };
        assert_eq!(c.node(2).call(set_token), ApiResponse::Refused(Refusal::Busy));
        assert!(!known_stores(&mut c, 0).contains(&replica(2).node.0));

        c.log_in(0, 1, "alice");
        assert_eq!(c.send_acked(0, 1, "bob", "m1").0, OK);
        c.advance(SECOND);
        assert_eq!([0, 1, 2].map(|n| c.log_rows(n).len()), [1, 1, 0], "the retired store must have no link");
    }
}

fn transfer_to(c: &mut Cluster, n: usize) {
    assert_eq!(
        call(c, n, ApiRequest::TransferSlot(TransferSlot { slot: SLOT, to: replica(n).node })),
        ApiResponse::Done
    );
}

#[test]
fn new_leader_waits_for_former_leases_only_shortly_after_a_retirement() {
    let (mut c, topology) = start(4, HookConfig::default());
    c.crash(3);
    publish(&mut c, 0, &without(&topology, 3));
    for n in [1, 2] {
        transfer_to(&mut c, n);
        let (channel, change) =
            (ChannelKey { id: "bob".into(), kind: 1 }, ListChange::Add(vec![format!("u{n}").into()]));
        let request = ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Denied, change });
        assert_eq!(call(&mut c, n, request), ApiResponse::Done);
        assert_eq!(sum_counter(&c, |counters| counters.slot.lease_expiry_waits), 1, "only the first change must wait");
        c.advance(SECOND);
    }
}

#[test]
fn new_leader_waits_for_former_leases_if_another_node_admits_a_store_that_it_does_not_know() {
    for has_unknown_store in [false, true] {
        let (mut c, topology) = start(3, HookConfig::default());
        transfer_to(&mut c, 1);
        if has_unknown_store {
            // The former leader may have granted a lease to the new node.
            c.node(0).feed_and_run(0, Input::Topology(Box::new(with_joined(&topology, 3))));
        }
        let (channel, change) = (ChannelKey { id: "bob".into(), kind: 1 }, ListChange::Add(vec!["alice".into()]));
        let request = ApiRequest::ChangeList(ChangeList { channel, list: ListKind::Denied, change });
        assert_eq!(call(&mut c, 1, request), ApiResponse::Done);
        assert_eq!(sum_counter(&c, |counters| counters.slot.lease_expiry_waits), u64::from(has_unknown_store));
    }
}

fn search_feeds(ordinals: &[u8]) -> HookConfig {
    let feeds = ordinals.iter().map(|ordinal| FeedConfig::new(Receiver::search(*ordinal), FeedKind::Stored));
    HookConfig { feeds: feeds.collect(), ..HookConfig::default() }
}

fn configure_hooks(c: &mut Cluster, hooks: HookConfig) {
    let input = Input::Hooks(Box::new(hooks));
    (0..c.nodes.len()).for_each(|n| c.feed_all_shards(n, &input));
}

/// Returns the number of hook tasks on node 1 for each of the first four search indexes.
fn task_counts(c: &mut Cluster) -> [usize; 4] {
    [0, 1, 2, 3].map(|ordinal| {
        let (from, to) = keys::hook::receiver_tasks(SLOT, Receiver::search(ordinal));
        c.node(1).disk.0.range((Family::Meta, from.to_vec())..(Family::Meta, to.to_vec())).count()
    })
}

#[test]
fn search_index_is_added_at_run_time_and_loses_its_tasks_with_its_node() {
    let (mut c, topology) = start(4, search_feeds(&[0]));
    c.log_in(0, 1, "alice");
    configure_hooks(&mut c, search_feeds(&[0, 2, 3]));
    (0..5).for_each(|i| assert_eq!(c.send_acked(0, 1, &format!("u{i}"), "text").0, OK));
    // The tasks leave their batches after 5 s.
    c.advance(7 * SECOND);
    assert_eq!(task_counts(&mut c), [5, 0, 5, 5]);

    // The node of index 2 stays, so its tasks wait although its feed is no longer configured.
    c.crash(3);
    publish(&mut c, 0, &without(&topology, 3));
    configure_hooks(&mut c, search_feeds(&[0]));
    c.advance(5 * SECOND);
    assert_eq!(task_counts(&mut c), [5, 0, 5, 5], "a leader must wait, because its topology may be stale");
    c.advance(7 * SECOND);
    assert_eq!(task_counts(&mut c), [5, 0, 5, 0]);
}

/// Accepts all hook calls in flight, and returns the number of their items.
pub(super) fn accept_hook_calls(c: &mut Cluster) -> usize {
    let mut count = 0;
    for node in c.nodes.iter_mut().flatten() {
        while let Some((shard, id, call)) = node.hook_calls.pop_front() {
            let HookPayload::Notify { items, .. } = call.payload else { panic!("expected a Notify call") };
            count += items.len();
            node.feed(shard, Input::HookCompleted { id, result: HookResult::Accepted });
        }
    }
    count
}

#[test]
fn leadership_transfer_repeats_no_hook_call() {
    let feeds = vec![FeedConfig::new(Receiver::WEBHOOK, FeedKind::Stored)];
    let (mut c, _) = start(3, HookConfig { feeds, ..HookConfig::default() });
    c.log_in(0, 1, "alice");
    // The second message waits for the call of the first one. Its own call is in flight when the transfer starts.
    for msg_no in ["m1", "m2"] {
        assert_eq!(c.send_acked(0, 1, "bob", msg_no).0, OK);
        c.advance(SECOND);
    }
    let mut delivered = accept_hook_calls(&mut c);
    c.advance(SECOND / 20);
    assert_eq!((delivered, c.node(0).hook_calls.len()), (1, 1));
    assert_eq!(c.node(0).call_on_shard(0, TransferSlot { slot: SLOT, to: replica(1).node }.into()), None);
    for _ in 0..30 {
        c.advance(SECOND / 10);
        delivered += accept_hook_calls(&mut c);
    }
    assert_eq!((slot_leader(&c, SLOT), delivered), (Some(1), 2));
}
