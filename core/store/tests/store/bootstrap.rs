//! Randomized tests of the cluster bootstrap protocol, in which nodes with empty data directories exchange their
//! [`NodeInfo`] until they agree on a [`ClusterIdentity`].
//!
//! The runs lose, duplicate and delay messages, crash processes before and after their disk writes, wipe disks, and
//! start more nodes than the cluster needs.

use wukong_base::ids::{NodeId, StoreId};
use wukong_base::rng::RngStream;
use wukong_base::time::Instant;
use wukong_store::bootstrap::{
    AddrStatus, Bootstrap, BootstrapOptions, BootstrapPlan, BootstrapState, ClusterIdentity, ClusterJoinError, Member,
    NodeInfo, SKIPPED_SEQS_KEY, SharedSettings,
};
use wukong_store::cluster::ClusterState;
use wukong_store::limits::{BOOTSTRAP_LISTEN_TIME, BOOTSTRAP_NODE_TIMEOUT};

const SEEDS: u64 = 300;

pub fn list_plan(nodes: &[u16]) -> BootstrapPlan {
    BootstrapPlan::List(nodes.iter().copied().map(NodeId).collect())
}

pub fn node_info(node: u16, store: u128, plan: BootstrapPlan) -> NodeInfo {
    let member = Member { node: NodeId(node), store: StoreId(store), addr: String::new() };
    NodeInfo::new(member, plan, SharedSettings::from([("key".to_owned(), "a".to_owned())]), BootstrapState::Free)
}

/// Starts a process at time 0. A cluster that it bootstraps gets the id of its store.
pub fn boot_with_data(disk: &NodeInfo, has_data: bool) -> Bootstrap {
    boot_with(disk, |options| options.has_data = has_data)
}

pub fn boot_with(disk: &NodeInfo, configure: impl FnOnce(&mut BootstrapOptions)) -> Bootstrap {
    let mut options = BootstrapOptions {
        cluster: disk.member.store.0,
        slots: 2,
        replication_factor: 3,
        has_data: false,
        may_bootstrap_alone: true,
        names_peers: false,
        addr_status: AddrStatus::Accepted,
    };
    configure(&mut options);
    Bootstrap::new(disk.clone(), options, Instant(0)).expect("the plan should match the stored bootstrap state")
}

pub fn boot(disk: &NodeInfo) -> Bootstrap {
    boot_with_data(disk, false)
}

struct World {
    /// For each node, the [`NodeInfo`] on its disk and its running [`Bootstrap`] state machine.
    nodes: Vec<(NodeInfo, Bootstrap)>,
    /// Every `NodeInfo` sent so far. Any of them may be delivered to any node at any time.
    sent: Vec<NodeInfo>,
    /// Every distinct cluster identity that any node has stored.
    identities: Vec<ClusterIdentity>,
    now: Instant,
    rng: RngStream,
    boot: fn(&NodeInfo) -> Bootstrap,
}

impl World {
    fn new(seed: u64, ids: &[u16], boot: fn(&NodeInfo) -> Bootstrap) -> Self {
        let plan = |id| match (seed % 2, id) {
            (0, 1..=3) => list_plan(&[1, 2, 3]),
            (_, 1) => BootstrapPlan::Count(3),
            _ => BootstrapPlan::Join,
        };
        let disks = ids.iter().zip(1..).map(|(id, store)| node_info(*id, store, plan(*id)));
        let nodes = disks.map(|disk| (disk.clone(), boot(&disk))).collect();
        let rng = RngStream::fork(&[7; 32], &seed.to_string());
        Self { nodes, sent: Vec::new(), identities: Vec::new(), now: Instant(0) + BOOTSTRAP_LISTEN_TIME, rng, boot }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.rng.below(bound as u64) as usize
    }

    fn restart(&mut self, at: usize) {
        self.nodes[at].1 = (self.boot)(&self.nodes[at].0);
    }

    fn deliver(&mut self, to: usize, info: &NodeInfo, crash_before_write: bool) -> Result<(), ClusterJoinError> {
        let (disk, process) = &mut self.nodes[to];
        match process.on_node_info(self.now, info)? {
            true if crash_before_write => self.restart(to),
            true => {
                (disk.state, disk.topology) = (process.info().state.clone(), process.info().topology.clone());
                let new = process.identity().filter(|identity| !self.identities.contains(identity));
                self.identities.extend(new.cloned());
            }
            false => {}
        }
        Ok(())
    }

    /// Runs `steps` random steps and returns the number of join errors. If `wipes` is true, a step may also wipe a
    /// node's disk. A node that gets a join error is restarted, as a service manager would do.
    fn run_with_faults(&mut self, steps: usize, wipes: bool) -> usize {
        let mut refused = 0;
        for _ in 0..steps {
            let (from, to) = (self.below(self.nodes.len()), self.below(self.nodes.len()));
            self.sent.push(self.nodes[from].1.info().clone());
            match self.below(100) {
                0..3 => self.restart(to),
                3 if wipes => {
                    self.nodes[to].0.member.store = StoreId(self.rng.u64().into());
                    (self.nodes[to].0.state, self.nodes[to].0.topology) = (BootstrapState::Free, None);
                    self.restart(to);
                }
                3..8 => self.now = self.now + BOOTSTRAP_NODE_TIMEOUT / 3,
                sample => {
                    let index = if sample < 30 { self.below(self.sent.len()) } else { self.sent.len() - 1 };
                    let info = self.sent[index].clone();
                    if self.deliver(to, &info, sample % 8 == 0).is_err() {
                        refused += 1;
                        self.restart(to);
                    }
                }
            }
        }
        refused
    }

    /// Sends the current [`NodeInfo`] of each of the first three nodes to all three, and repeats this for four rounds.
    fn run_fault_free(&mut self) {
        for (from, to) in (0..4 * 9).map(|n| (n / 3 % 3, n % 3)) {
            let info = self.nodes[from].1.info().clone();
            assert_eq!(self.deliver(to, &info, false), Ok(()));
        }
    }

    /// Returns `true` if a store (data directory) is a member of two different cluster identities.
    fn has_bootstrapped_twice(&self) -> bool {
        let stores: Vec<StoreId> = self.identities.iter().flat_map(|c| &c.members).map(|m| m.store).collect();
        (0..stores.len()).any(|n| stores[..n].contains(&stores[n]))
    }
}

fn faulty_runs(boot: fn(&NodeInfo) -> Bootstrap) -> impl Iterator<Item = World> {
    (0..SEEDS).map(move |seed| {
        // A repeated id means that two nodes were configured with the same node id.
        let node_sets: [&[u16]; 3] = [&[1, 2, 3], &[1, 1, 2, 3], &[1, 2, 2, 3, 4]];
        let mut world = World::new(seed, node_sets[seed as usize % 3], boot);
        world.run_with_faults(500, true);
        world
    })
}

#[test]
fn three_nodes_bootstrap_one_cluster_despite_loss_and_crashes() {
    for seed in 0..SEEDS {
        let mut world = World::new(seed, &[1, 2, 3], boot);
        assert_eq!(world.run_with_faults(seed as usize / 2, false), 0, "seed {seed}");
        world.run_fault_free();
        assert_eq!(world.identities.len(), 1, "seed {seed}");
        assert!(world.nodes.iter().all(|(disk, _)| boot(disk).identity() == world.identities.first()), "seed {seed}");
    }
}

#[test]
fn no_store_belongs_to_two_cluster_identities() {
    let mut bootstrapped = 0;
    for (seed, world) in faulty_runs(boot).enumerate() {
        assert!(!world.has_bootstrapped_twice(), "seed {seed}: {:?}", world.identities);
        bootstrapped += u64::from(!world.identities.is_empty());
    }
    assert!(bootstrapped > SEEDS / 4, "only {bootstrapped} runs completed the bootstrap");
}

#[test]
fn incompatible_node_gets_specific_join_error() {
    let now = Instant(0) + BOOTSTRAP_LISTEN_TIME;
    let join_error = |own: NodeInfo, other: &NodeInfo| boot(&own).on_node_info(now, other).err();
    let mut bootstrap_node = boot(&node_info(1, 1, list_plan(&[1, 2, 3])));
    assert_eq!(bootstrap_node.on_node_info(Instant(0), &node_info(2, 2, BootstrapPlan::Join)), Ok(false));
    assert!(matches!(
        join_error(node_info(2, 9, BootstrapPlan::Join), bootstrap_node.info()),
        Some(ClusterJoinError::DuplicateNodeId(_))
    ));
    assert_eq!(
        join_error(node_info(3, 9, list_plan(&[1, 3])), bootstrap_node.info()),
        Some(ClusterJoinError::PlanMismatch(NodeId(1)))
    );
    let mut mismatched = node_info(3, 9, BootstrapPlan::Join);
    mismatched.settings.insert("key".to_owned(), "b".to_owned());
    assert!(matches!(join_error(mismatched, bootstrap_node.info()), Some(ClusterJoinError::SettingMismatch { .. })));
    bootstrap_node.tick(Instant(0) + BOOTSTRAP_NODE_TIMEOUT);
    assert_eq!(
        join_error(node_info(2, 9, BootstrapPlan::Join), bootstrap_node.info()),
        None,
        "node id 2 must be available again after the first node 2 timed out"
    );

    let promised = NodeInfo { state: BootstrapState::Promised(StoreId(1)), ..node_info(2, 2, BootstrapPlan::Join) };
    assert_eq!(
        join_error(node_info(1, 9, BootstrapPlan::Count(3)), &promised),
        Some(ClusterJoinError::PromisedElsewhere(NodeId(2)))
    );
}

fn settings(value: &str, skipped_seqs: &str) -> SharedSettings {
    [("key", value), (SKIPPED_SEQS_KEY, skipped_seqs)].map(|(key, value)| (key.to_owned(), value.to_owned())).into()
}

#[test]
fn restarted_member_may_differ_from_running_node_only_with_another_revision() {
    let mut world = World::new(0, &[1, 2, 3], boot);
    world.run_fault_free();
    // The running node has revision 2, and the cluster has stored revision 1.
    let peer = world.nodes[0].0.clone();
    let peer =
        NodeInfo { settings: settings("a", "0"), settings_revision: 2, stored_revision: 1, running: true, ..peer };
    let restart = |settings_revision, settings| {
        let info = NodeInfo { settings, settings_revision, ..world.nodes[1].0.clone() };
        boot(&info).on_node_info(Instant(0), &peer).err()
    };
    assert_eq!([1, 3].map(|revision| restart(revision, settings("b", "0"))), [None, None]);
    assert_eq!(restart(2, settings("a", "0")), None);
    assert_eq!(restart(0, settings("a", "0")), Some(ClusterJoinError::OldRevision(1)));
    for (revision, settings) in [(2, settings("b", "0")), (3, settings("a", "7"))] {
        assert!(matches!(restart(revision, settings), Some(ClusterJoinError::SettingMismatch { .. })));
    }
}

#[test]
fn node_that_lacks_hook_of_running_node_is_rejected_with_any_later_revision() {
    let mut world = World::new(0, &[1, 2, 3], boot);
    world.run_fault_free();
    let info = |n: usize, settings_revision, value: &str| {
        let settings = [("msg.notify".into(), value.into())].into();
        NodeInfo { settings, settings_revision, ..world.nodes[n].0.clone() }
    };
    let peer = NodeInfo { running: true, ..info(0, 1, "set") };
    let restart = |revision, value| boot(&info(1, revision, value)).on_node_info(Instant(0), &peer).err();
    assert_eq!(restart(7, "not set"), Some(ClusterJoinError::HookMissing("msg.notify".into())));
    assert_eq!(restart(7, "removed"), None);
    assert_eq!(restart(0, "not set"), None, "the hook is still being added");
}

#[test]
fn new_cluster_needs_equal_revisions() {
    let bootstrap_node = boot(&node_info(1, 1, BootstrapPlan::Count(3)));
    let revised = NodeInfo { settings_revision: 1, ..node_info(2, 2, BootstrapPlan::Join) };
    assert_eq!(
        boot(&revised).on_node_info(Instant(0), bootstrap_node.info()).err(),
        Some(ClusterJoinError::RevisionMismatch { node: NodeId(1), local: 1, remote: 0 })
    );
}

#[test]
fn higher_revision_changes_only_settings_that_are_not_fixed() {
    let state =
        |revision, settings| ClusterState::new(ClusterIdentity { cluster: 1, members: Vec::new() }, revision, settings);
    let check = |revision, settings| state(revision, settings).check(&state(1, self::settings("a", "0")));
    assert_eq!(check(2, settings("b", "0")), Ok(()));
    assert_eq!(check(0, settings("a", "0")), Err(ClusterJoinError::OldRevision(1)));
    assert!(matches!(check(1, settings("b", "0")), Err(ClusterJoinError::StoredSettingMismatch { .. })));
    assert!(matches!(check(2, settings("a", "7")), Err(ClusterJoinError::FixedSettingMismatch { .. })));
}
