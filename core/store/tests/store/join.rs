//! Tests the rules for a node that meets an existing cluster.

use crate::bootstrap::{boot, boot_with, boot_with_data, list_plan, node_info};
use wukong_base::ids::{NodeId, StoreId};
use wukong_base::replica::Replica;
use wukong_base::time::{Instant, WallTime};
use wukong_store::bootstrap::{
    AddrStatus, Bootstrap, BootstrapPlan, BootstrapState, ClusterIdentity, ClusterJoinError, JoinRequest, JoinStep,
    NodeInfo, SKIPPED_SEQS_KEY, StartObstacle,
};
use wukong_store::cluster::ClusterState;
use wukong_store::levels::FEATURE_LEVEL;
use wukong_store::limits::{BOOTSTRAP_LISTEN_TIME, PREVIOUS_LINK_WAIT};
use wukong_store::topology::{ClusterChange, ClusterConditions, NodeState, RetireReason, RetiredStore, Topology};

const START: Instant = Instant(0);
/// A time after all timeouts of a start.
const MUCH_LATER: Instant = Instant(3_600_000_000_000);

/// Returns the info of the running node `node` in the cluster `cluster` with these nodes and stores.
fn member(node: u16, cluster: u128, stores: &[(u16, u128)]) -> NodeInfo {
    let infos: Vec<NodeInfo> = stores.iter().map(|(id, store)| node_info(*id, *store, BootstrapPlan::Join)).collect();
    let identity = ClusterIdentity { cluster, members: infos.iter().map(|info| info.member.clone()).collect() };
    let info = infos.into_iter().find(|info| info.member.node.0 == node).unwrap();
    let topology = Some(identity.first_topology(2, 3));
    NodeInfo { state: BootstrapState::Bootstrapped(identity), topology, running: true, ..info }
}

/// Returns the info of `node` in cluster 7, whose nodes 1, 2 and 3 have the stores 11, 12 and 13.
fn real_member(node: u16) -> NodeInfo {
    member(node, 7, &[(1, 11), (2, 12), (3, 13)])
}

fn replica(node: u16, store: u128) -> Replica {
    Replica { node: NodeId(node), store: StoreId(store) }
}

/// Returns the next version of the topology of cluster 7, in which the store of `node` is retired.
fn with_retired(node: u16, reason: RetireReason) -> Topology {
    let mut topology = real_member(1).topology.unwrap();
    let record = &mut topology.nodes[usize::from(node) - 1];
    record.state = NodeState::AwaitingStore;
    topology.retired.push(RetiredStore { replica: record.replica, reason });
    Topology { version: 1, ..topology }
}

fn request(node: u16, store: u128, may_replace: bool) -> JoinRequest {
    let mut info = node_info(node, store, BootstrapPlan::Join);
    info.member.addr = "host:1".into();
    JoinRequest { info, level: FEATURE_LEVEL, zone: String::new(), may_replace }
}

fn after_join(topology: &Topology, request: &JoinRequest) -> Topology {
    let JoinStep::Change(change) = request.next_step(topology, |_| false) else { panic!("the node must not wait") };
    topology.apply_change(&change, &ClusterConditions::default(), WallTime(1)).unwrap().unwrap()
}

#[test]
fn single_node_listens_before_it_bootstraps() {
    let disk = node_info(1, 21, BootstrapPlan::Count(1));
    let mut empty = boot(&disk);
    assert_eq!([START, START + BOOTSTRAP_LISTEN_TIME].map(|now| empty.tick(now)), [false, true]);
    assert!(!empty.tick(START + BOOTSTRAP_LISTEN_TIME), "a node bootstraps only once");
    let mut standalone = boot_with_data(&disk, true);
    assert_eq!([START, START + BOOTSTRAP_LISTEN_TIME].map(|now| standalone.tick(now)), [false, true]);
    assert!(standalone.info().cluster().is_some_and(|(_, topology)| topology.admits(replica(1, 21))));
}

#[test]
fn only_member_listens_for_a_newer_topology_at_each_start() {
    let disk = member(1, 7, &[(1, 11)]);
    let mut node = boot_with_data(&disk, true);
    assert_eq!([START, START + BOOTSTRAP_LISTEN_TIME].map(|now| node.obstacle(now).is_some()), [true, false]);
    let joiner = request(2, 12, false);
    let topology = Some(after_join(disk.topology.as_ref().unwrap(), &joiner));
    assert_eq!(node.on_node_info(START, &NodeInfo { state: disk.state, topology, ..joiner.info }), Ok(true));
    assert_eq!(node.obstacle(START), None);
}

#[test]
fn node_creates_a_cluster_alone_only_after_init_and_responses_of_its_peers() {
    let disk = node_info(2, 22, BootstrapPlan::Count(1));
    let mut rebuilt = boot_with(&disk, |options| options.may_bootstrap_alone = false);
    assert_eq!((rebuilt.tick(MUCH_LATER), rebuilt.obstacle(MUCH_LATER)), (false, Some(StartObstacle::NotInitialized)));
    for plan in [BootstrapPlan::Join, list_plan(&[1, 2])] {
        let (mut node, peer) = (boot_with(&disk, |options| options.names_peers = true), node_info(1, 21, plan));
        assert_eq!(boot(&peer).on_node_info(START, node.info()), Ok(false));
        assert_eq!((node.on_node_info(MUCH_LATER, &peer), node.tick(MUCH_LATER)), (Ok(false), false));
        node.on_all_peers_responded(false);
        assert_eq!((node.tick(MUCH_LATER), node.obstacle(MUCH_LATER)), (true, None));
    }
}

#[test]
fn only_voter_that_names_peers_does_not_start_without_them() {
    let start = |disk: &NodeInfo| boot_with(disk, |options| (options.has_data, options.names_peers) = (true, true));
    let (alone, joiner) = (member(1, 7, &[(1, 11)]), request(2, 12, false));
    let topology = Some(after_join(alone.topology.as_ref().unwrap(), &joiner));
    let peer = NodeInfo { state: alone.state.clone(), topology: topology.clone(), ..joiner.info };
    for disk in [alone.clone(), NodeInfo { topology, ..alone }] {
        let mut node = start(&disk);
        // One empty node knows nothing about the others.
        assert_eq!(node.on_node_info(START, &node_info(3, 23, BootstrapPlan::Join)), Ok(false));
        assert_eq!(node.obstacle(MUCH_LATER), Some(StartObstacle::PeersSilent));
        node.on_node_info(START, &peer).unwrap();
        assert_eq!(node.obstacle(START), None);
    }
    assert_eq!(start(&real_member(1)).obstacle(START), None, "one voter of three commits nothing by itself");
}

#[test]
fn clone_of_a_linked_node_exits_and_a_restarted_node_only_waits() {
    let (mut node, witness) = (boot(&real_member(1)), NodeId(2));
    let linked = NodeInfo { linked_stores: vec![replica(1, 11)], ..real_member(2) };
    assert_eq!([&linked, &real_member(3)].map(|info| node.on_node_info(START, info)), [Ok(false), Ok(false)]);
    assert_eq!(node.obstacle(START), Some(StartObstacle::StoreLinked(witness)));
    assert_eq!(node.obstacle(MUCH_LATER), None, "the report of a member that has become silent must expire");
    let error = ClusterJoinError::AlreadyRunning { node: NodeId(1), witness };
    assert_eq!(node.clone().on_node_info(MUCH_LATER, &linked), Ok(false), "a frozen member keeps a dead link");
    let mut clone = node.clone();
    let results = [1, 2, 3, 4].map(|n: u32| clone.on_node_info(START + PREVIOUS_LINK_WAIT * n / 4, &linked));
    assert_eq!(results, [Ok(false), Ok(false), Ok(false), Err(error)]);
    assert_eq!((node.on_node_info(START, &real_member(2)), node.obstacle(START)), (Ok(false), None));
}

#[test]
fn empty_node_that_joins_only_itself_asks_for_init_until_it_meets_a_member() {
    let mut node = boot_with(&node_info(1, 21, BootstrapPlan::Join), |options| {
        options.may_bootstrap_alone = false;
        options.names_peers = true;
    });
    assert_eq!(node.obstacle(MUCH_LATER), None);
    node.on_all_peers_responded(true);
    assert_eq!((node.tick(MUCH_LATER), node.obstacle(MUCH_LATER)), (false, Some(StartObstacle::NotInitialized)));
    node.on_node_info(MUCH_LATER, &real_member(2)).unwrap();
    assert_eq!((node.must_join(), node.obstacle(MUCH_LATER)), (true, None));
}

#[test]
fn changed_address_needs_a_confirmation_of_that_address() {
    for (stored, confirmed, expected) in [
        (Some("new:1"), None, AddrStatus::Accepted),
        (None, None, AddrStatus::Accepted),
        (Some("old:1"), Some("new:1"), AddrStatus::Accepted),
        (Some("old:1"), None, AddrStatus::Unconfirmed),
        (Some("old:1"), Some("other:1"), AddrStatus::Unconfirmed),
        (Some("old:1"), Some(""), AddrStatus::Unconfirmed),
    ] {
        assert_eq!(AddrStatus::new("new:1", stored, confirmed), expected, "{stored:?} {confirmed:?}");
    }
}

fn boot_at_new_address(disk: &NodeInfo, names_peers: bool) -> Bootstrap {
    boot_with(disk, |options| {
        options.has_data = true;
        options.names_peers = names_peers;
        options.addr_status = AddrStatus::Unconfirmed;
    })
}

#[test]
fn only_voter_without_peers_waits_at_a_new_address_until_a_member_responds() {
    let (alone, joiner) = (member(1, 7, &[(1, 11)]), request(2, 12, false));
    let topology = Some(after_join(alone.topology.as_ref().unwrap(), &joiner));
    let peer = NodeInfo { state: alone.state.clone(), topology: topology.clone(), ..joiner.info };
    for disk in [alone.clone(), NodeInfo { topology, ..alone }] {
        for joins_itself in [false, true] {
            let mut node = boot_at_new_address(&disk, joins_itself);
            node.on_all_peers_responded(joins_itself);
            for outsider in [node_info(3, 23, BootstrapPlan::Join), member(3, 8, &[(3, 23)])] {
                assert_eq!(node.on_node_info(START, &outsider), Ok(false));
            }
            assert_eq!(node.obstacle(MUCH_LATER), Some(StartObstacle::AddrUnconfirmed));
            node.on_node_info(START, &peer).unwrap();
            assert_eq!(node.obstacle(START), None);
        }
    }
    assert_eq!(boot_at_new_address(&real_member(1), false).obstacle(START), None, "it commits nothing by itself");
}

#[test]
fn copy_exits_if_its_original_responds() {
    let original = member(1, 7, &[(1, 11)]);
    let starting = NodeInfo { running: false, ..original.clone() };
    assert_eq!(boot(&starting).on_node_info(START, &starting), Ok(false));
    assert_eq!(boot(&starting).on_node_info(START, &original), Err(ClusterJoinError::RunningAt(original.member)));
}

#[test]
fn exactly_one_of_two_clones_remains_however_the_members_are_divided() {
    let stores = [(1, 11), (2, 12), (3, 13), (4, 14), (5, 15)];
    let (clone, members) = (member(3, 7, &stores), [1, 2, 4, 5]);
    let witness = |node| NodeInfo { linked_stores: vec![replica(3, 13)], ..member(node, 7, &stores) };
    // Each member is linked to the first clone (1), to the second one (2), or to neither (0).
    for layout in 1..3_u32.pow(4) {
        let links = |owner| {
            let owned = (0..).zip(members).filter(|(digit, _)| layout / 3_u32.pow(*digit) % 3 == owner);
            Vec::from_iter(owned.map(|(_, node)| NodeId(node)))
        };
        let yields =
            |own, other| links(other).iter().any(|node| clone.must_yield_to_clone(&witness(node.0), &links(own)));
        assert_ne!(yields(1, 2), yields(2, 1), "{:?} {:?}", links(1), links(2));
    }
    assert!(!clone.must_yield_to_clone(&witness(1), &[NodeId(1)]), "the witness may report the link of this process");
    assert!(!clone.must_yield_to_clone(&member(1, 7, &stores), &[]));
}

#[test]
fn empty_node_that_has_met_a_member_never_bootstraps_or_promises() {
    let later = START + BOOTSTRAP_LISTEN_TIME;
    let promised = NodeInfo { state: BootstrapState::Promised(StoreId(21)), ..node_info(4, 24, BootstrapPlan::Join) };
    for plan in [BootstrapPlan::Count(1), BootstrapPlan::Count(2), list_plan(&[1, 4])] {
        let mut node = boot(&node_info(1, 21, plan));
        assert_eq!(node.on_node_info(START, &NodeInfo { running: false, ..real_member(2) }), Ok(false));
        assert_eq!((node.on_node_info(later, &promised), node.tick(later)), (Ok(false), false));
        assert!(node.must_join() && !node.info().is_bootstrap_node());
    }
    let (mut bootstrap_node, mut node) =
        (boot(&node_info(1, 21, BootstrapPlan::Count(2))), boot(&node_info(4, 24, BootstrapPlan::Join)));
    assert_eq!(bootstrap_node.on_node_info(later, node.info()), Ok(false));
    assert_eq!(node.clone().on_node_info(later, bootstrap_node.info()), Ok(true));
    assert_eq!(node.on_node_info(later, &real_member(2)), Ok(false));
    assert_eq!(node.on_node_info(later, bootstrap_node.info()), Ok(false));
}

#[test]
fn node_that_a_bootstrap_leaves_out_makes_no_promise() {
    let mut bootstrap_node = boot(&node_info(1, 11, list_plan(&[1, 2])));
    assert_eq!(bootstrap_node.on_node_info(START, &node_info(2, 12, BootstrapPlan::Join)), Ok(false));
    // The settings of a later joiner differ if the bootstrap starts from a backup.
    let mut left_out = node_info(3, 13, BootstrapPlan::Join);
    left_out.settings.insert("key".into(), "b".into());
    assert_eq!(boot(&left_out).on_node_info(START, bootstrap_node.info()), Ok(false));
}

#[test]
fn admitted_node_takes_identity_and_skipped_seqs_of_cluster() {
    let (peer, mut disk) = (real_member(2), node_info(4, 24, BootstrapPlan::Join));
    disk.settings.insert(SKIPPED_SEQS_KEY.into(), "0".into());
    let (mut node, (identity, topology)) = (boot(&disk), peer.cluster().unwrap());
    assert_eq!(node.on_node_info(START, &peer), Ok(false));
    assert!(!node.join_info().settings.contains_key(SKIPPED_SEQS_KEY));
    assert!(!node.on_admitted(identity.clone(), topology.clone(), "1000"), "that topology does not admit the store");
    assert!(node.on_admitted(identity.clone(), after_join(topology, &request(4, 24, false)), "1000"));
    assert_eq!((node.identity(), node.info().settings[SKIPPED_SEQS_KEY].as_str()), (Some(identity), "1000"));
}

#[test]
fn restored_node_rejects_running_cluster_and_ignores_lone_survivor() {
    let mut node = boot_with_data(&node_info(1, 21, list_plan(&[1, 2])), true);
    assert_eq!(node.on_node_info(START, &NodeInfo { running: false, ..real_member(3) }), Ok(false));
    assert!(node.info().is_bootstrap_node() && !node.must_join());
    assert_eq!(node.on_node_info(START, &real_member(3)), Err(ClusterJoinError::NotEmpty(NodeId(3))));
}

#[test]
fn repaired_node_joins_only_its_former_cluster() {
    let disk = NodeInfo { state: BootstrapState::Rejoining(Vec::new()), ..node_info(1, 7, BootstrapPlan::Count(1)) };
    let mut node = boot(&disk);
    assert!(node.must_join() && !node.tick(START + BOOTSTRAP_LISTEN_TIME));
    assert!(node.joinable_cluster(&real_member(2)).is_some());
    assert!(node.joinable_cluster(&member(2, 8, &[(2, 22)])).is_none());
}

#[test]
fn restarted_member_adopts_only_newer_topology_of_its_own_cluster() {
    // The plan no longer matches the members.
    let mut node = boot(&NodeInfo { plan: list_plan(&[3, 8, 9]), ..real_member(3) });
    let newer = with_retired(3, RetireReason::Replaced);
    let mut foreign = member(2, 8, &[(2, 22)]);
    foreign.topology.as_mut().unwrap().version = 5;
    assert_eq!(node.on_node_info(START, &foreign), Ok(false));
    assert_eq!(node.on_node_info(START, &NodeInfo { topology: foreign.topology, ..real_member(2) }), Ok(false));
    assert_eq!(node.on_node_info(START, &NodeInfo { topology: Some(newer.clone()), ..real_member(2) }), Ok(true));
    assert_eq!(node.on_node_info(START, &real_member(1)), Ok(false));
    assert_eq!(node.info().topology, Some(newer));
}

#[test]
fn only_repaired_store_without_successor_archives_its_data() {
    let (store, node) = (replica(3, 13), NodeId(3));
    let error = |topology: &Topology| ClusterJoinError::for_retired(topology, store);
    assert_eq!(error(&with_retired(2, RetireReason::Repaired)), None);
    assert_eq!(error(&with_retired(3, RetireReason::Replaced)), Some(ClusterJoinError::Replaced(node)));
    let mut repaired = with_retired(3, RetireReason::Repaired);
    assert_eq!(error(&repaired), Some(ClusterJoinError::Repaired(node)));
    assert_eq!(error(&after_join(&repaired, &request(3, 23, false))), Some(ClusterJoinError::Replaced(node)));
    repaired.nodes.pop();
    assert_eq!(error(&repaired), Some(ClusterJoinError::Removed(node)));
}

#[test]
fn store_is_replaced_automatically_only_if_unreachable_and_one_at_a_time() {
    let (topology, old) = (real_member(1).topology.unwrap(), replica(3, 13));
    let replace = JoinStep::Change(ClusterChange::Replace { node: old.node, store: Some(old.store) });
    assert_eq!(request(3, 23, true).next_step(&topology, |_| false), replace);
    assert_eq!(request(3, 23, true).next_step(&topology, |store| store == old), JoinStep::IdInUse(old));
    assert_eq!(request(3, 23, false).next_step(&topology, |_| false), JoinStep::AwaitReplace(old));
    let replacing_other = with_retired(2, RetireReason::Replaced);
    assert_eq!(request(3, 23, true).next_step(&replacing_other, |_| false), JoinStep::AwaitReplace(old));
}

#[test]
fn joiner_needs_settings_and_level_of_cluster() {
    let peer = real_member(1);
    let stored = ClusterState::new(peer.cluster().unwrap().0.clone(), 1, peer.settings.clone());
    let check = |revision, value: &str, level| {
        let mut request = JoinRequest { level, ..request(4, 24, false) };
        request.info.settings_revision = revision;
        request.info.settings.insert("key".into(), value.into());
        stored.check_joiner(&request, &NodeInfo { settings_revision: 1, ..peer.clone() })
    };
    assert_eq!([check(1, "a", FEATURE_LEVEL), check(2, "b", FEATURE_LEVEL)], [Ok(()), Ok(())]);
    assert_eq!(check(0, "a", FEATURE_LEVEL), Err(ClusterJoinError::OldRevision(1)));
    assert!(matches!(check(1, "b", FEATURE_LEVEL), Err(ClusterJoinError::SettingMismatch { .. })));
    assert!(matches!(check(1, "a", FEATURE_LEVEL - 1), Err(ClusterJoinError::UnsupportedLevel { .. })));
}

#[test]
fn only_mistaken_second_cluster_stops() {
    let (second, witness) = (member(1, 8, &[(1, 21)]), real_member(2));
    assert!(second.is_second_cluster_of(&witness));
    assert!(member(1, 7, &[(1, 21)]).is_second_cluster_of(&witness), "--cluster-id gives both clusters one id");
    assert!(!real_member(1).is_second_cluster_of(&witness));
    assert!(!real_member(1).is_second_cluster_of(&member(2, 8, &[(1, 21), (2, 22)])), "the original has returned");
    assert!(!second.is_second_cluster_of(&NodeInfo { running: false, ..witness.clone() }));
    assert!(!NodeInfo { restore_epoch: 1, ..second.clone() }.is_second_cluster_of(&witness));
    let mut elsewhere = second.clone();
    elsewhere.member.addr = "other:1".into();
    assert!(!elsewhere.is_second_cluster_of(&witness));
    let joined = NodeInfo { member: node_info(3, 23, BootstrapPlan::Join).member, ..second };
    assert!(!joined.is_second_cluster_of(&witness), "this node has joined its cluster on purpose");
}
