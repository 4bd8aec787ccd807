//! The operator, and the procedures of docs/operations/runbook.md that change a running cluster.

use super::Deployment;
use super::host::{Host, Restriction};
use super::options::{Mistake, NodeOptions};
use anyhow::Result;
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use wukong_core::api::{ChangeCluster, ChangeError, ChangeResponse, ClusterChange};
use wukong_core::ids::NodeId;
use wukong_core::raft::config::Replica;
use wukong_core::store::levels::FEATURE_LEVEL;
use wukong_dir::DataDir;

const REPLACED: &str = "was replaced, and cannot return";
const REMOVED: &str = "was removed from the cluster";
const REPAIRED: &str = "is retired for a repair";

/// A change of a running cluster, or a mistake together with its correction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Procedure {
    /// A node joins, after an attempt with a wrong option.
    JoinAfterMistake,
    /// A node joins, after attempts with restored data and with the ID of a member.
    JoinAfterWrongIdentity,
    /// A member restarts with a wrong option, and then with the right one.
    RestartAfterMistake,
    /// The members restart with a higher settings revision, one at a time.
    ReviseSettings,
    /// A member loses its disk and is replaced by the operator. Then the old disk returns.
    Replace,
    /// A member loses its disk and replaces itself (`cluster.autoReplaceAfter`).
    AutoReplace,
    Repair,
    Remove,
    /// A member moves to another host.
    Move,
    /// The node of a cluster of one moves to another host.
    MoveAlone,
    /// A clone of a running member starts.
    Clone,
    /// A clone of the node of a cluster of one starts.
    CloneAlone,
    /// A member and its clone start at the same time.
    CloneRace,
    /// A member starts from an older copy of its directory.
    OldCopy,
    /// A member starts from a copy that was taken while it was the only node.
    OldCopyAlone,
    /// A member starts empty, reaches no other node, and bootstraps a second cluster.
    SecondCluster,
    /// A new node bootstraps its own cluster, and is then told to join.
    SeparateCluster,
}

impl Procedure {
    pub const ALL: [Self; 17] = [
        Self::JoinAfterMistake,
        Self::Replace,
        Self::Clone,
        Self::RestartAfterMistake,
        Self::OldCopyAlone,
        Self::Repair,
        Self::SecondCluster,
        Self::Move,
        Self::JoinAfterWrongIdentity,
        Self::CloneAlone,
        Self::AutoReplace,
        Self::ReviseSettings,
        Self::OldCopy,
        Self::Remove,
        Self::MoveAlone,
        Self::CloneRace,
        Self::SeparateCluster,
    ];

    pub const fn needs_single_node(self) -> bool {
        matches!(self, Self::MoveAlone | Self::CloneAlone | Self::OldCopyAlone)
    }

    const fn nodes_min(self) -> usize {
        match self {
            Self::Remove => 4,
            Self::Replace
            | Self::AutoReplace
            | Self::Repair
            | Self::SecondCluster
            | Self::OldCopy
            | Self::CloneRace => 3,
            Self::Move | Self::Clone => 2,
            _ => 1,
        }
    }
}

/// The operator's knowledge of the cluster.
pub(super) struct Operator {
    pub deployment: Arc<Deployment>,
    /// The hosts of the nodes that the cluster must have.
    pub members: Vec<Arc<Host>>,
    revision: u64,
    used_ids: RefCell<BTreeSet<NodeId>>,
}

impl Operator {
    pub fn new(deployment: Arc<Deployment>) -> Self {
        Self { deployment, members: Vec::new(), revision: 1, used_ids: RefCell::default() }
    }

    /// Runs `procedure`, and waits until the cluster is complete again.
    pub async fn run(&mut self, procedure: Procedure) -> Result<()> {
        let deployment = self.deployment.clone();
        self.grow_to(procedure.nodes_min()).await?;
        let mut candidates = self.members.clone();
        if procedure == Procedure::OldCopy {
            // Without a replica, a node stores no messages, so its older copy lacks nothing and may serve.
            for host in candidates.extract_if(.., |host| !host.process().is_some_and(|p| p.has_message_replica())) {
                deployment.log(format_args!("{host} has no replica of a slot with messages"));
            }
        }
        let host = deployment.pick(&candidates);
        deployment.log(format_args!("procedure {procedure:?} with {host}"));
        match procedure {
            Procedure::JoinAfterMistake => deployment.with_faults(self.join_after_mistake()).await?,
            Procedure::JoinAfterWrongIdentity => deployment.with_faults(self.join_after_wrong_identity(&host)).await?,
            Procedure::RestartAfterMistake => deployment.with_faults(self.restart_after_mistake(&host)).await?,
            Procedure::ReviseSettings => deployment.with_faults(self.revise_settings()).await?,
            Procedure::Replace => self.replace_disk(&host).await?,
            Procedure::AutoReplace => deployment.with_faults(self.lose_disk(&host, Some(Duration::from_secs(2)))).await,
            Procedure::Repair => deployment.with_faults(self.repair(&host)).await?,
            Procedure::Remove => deployment.with_faults(self.remove(&host)).await?,
            Procedure::Move => deployment.with_faults(self.move_member(&host)).await?,
            Procedure::MoveAlone => deployment.with_faults(self.move_only_node(&host)).await?,
            // The other procedures have no further faults, because of KI-48, KI-320 and KI-394.
            Procedure::Clone | Procedure::CloneAlone => self.start_clone(&host).await?,
            Procedure::CloneRace => self.start_with_clone(&host).await?,
            Procedure::OldCopy | Procedure::OldCopyAlone => self.start_old_copy(&host).await?,
            Procedure::SecondCluster => self.create_second_cluster(&host).await?,
            Procedure::SeparateCluster => self.create_separate_cluster().await?,
        }
        self.wait_until_complete().await?;
        self.check_rpcs().await
    }

    /// Returns a random ID, so that a new node may have a lower one than the members. That decides which node dials.
    pub fn unused_id(&self) -> NodeId {
        let mut ids = std::iter::repeat_with(|| NodeId(self.deployment.between(1, 99) as u16));
        ids.find(|id| self.used_ids.borrow_mut().insert(*id)).expect("the iterator is endless")
    }

    pub fn new_options(&self, id: NodeId, host: &Host) -> NodeOptions {
        NodeOptions::new(id, host, self.deployment.pick(&[1, 1, 2]), self.revision)
    }

    /// Returns a new host, and options with which it joins through one member or through a list of all.
    fn plan_joiner(&self) -> (Arc<Host>, NodeOptions) {
        let host = self.deployment.add_host();
        let options = self.new_options(self.unused_id(), &host);
        let mut list = Vec::from_iter(self.members.iter().map(|host| (host.options().id, host.clone())));
        list.sort_by_key(|(id, _)| *id);
        let seed = [self.deployment.pick(&self.members)];
        (host, if self.deployment.chance(300) { options.with_list(&list) } else { options.with_join(&seed) })
    }

    /// Waits until all members are ready and linked, and have stored a topology of just these members.
    pub async fn wait_until_complete(&self) -> Result<()> {
        let is_complete = || {
            let processes: Vec<_> = self.members.iter().map(|host| host.process()).collect::<Option<_>>()?;
            let topology = processes[0].cluster.topology();
            let are_ready = self.members.iter().zip(&processes).all(|(host, process)| {
                let record = topology.node(process.replica().node);
                process.is_ready()
                    && process.cluster.topology().version == topology.version
                    && process.cluster.unlinked_nodes().is_empty()
                    && record.is_some_and(|record| record.replica == process.replica() && record.addr == host.addr)
            });
            Some(are_ready && topology.nodes.len() == processes.len() && !topology.has_unfinished_work())
        };
        self.deployment.wait_for("a complete cluster", || is_complete() == Some(true)).await?;
        self.deployment.log(format_args!("the cluster is complete"));
        self.members.iter().for_each(|host| host.state().allowed_exits.clear());
        let mut levels = self.members.iter().filter_map(|host| Some(host.process()?.core.feature_level()));
        if !self.deployment.plan.formation.has_data() && levels.all(|level| level < FEATURE_LEVEL) {
            self.deployment.recorder.report_violation("LEVEL the new cluster lacks the highest feature level");
        }
        Ok(())
    }

    /// Starts the missing nodes at the same time.
    pub async fn grow_to(&mut self, count: usize) -> Result<()> {
        if self.members.len() >= count {
            return Ok(());
        }
        for (host, options) in Vec::from_iter((self.members.len()..count).map(|_| self.plan_joiner())) {
            self.add_member(host, options);
        }
        self.deployment.with_faults(async {}).await;
        self.wait_until_complete().await
    }

    fn add_member(&mut self, host: Arc<Host>, options: NodeOptions) {
        self.deployment.start(&host, options);
        self.members.push(host);
    }

    /// Starts `host` with `options`, with which it must not start its shards. Stops it when it has exited with one of
    /// `errors`.
    pub async fn expect_exit(&self, host: &Arc<Host>, options: NodeOptions, errors: &[&'static str]) -> Result<()> {
        self.deployment.start_restricted(host, options, Restriction::NoShards, errors);
        self.stop_after_exits(host, errors, 1).await
    }

    pub async fn stop_after_exits(&self, host: &Arc<Host>, errors: &[&str], count: usize) -> Result<()> {
        let goal = format!("the exit of {host} with {errors:?}");
        self.deployment.wait_for(&goal, || host.count_exits(errors) >= count).await?;
        self.deployment.stop(host).await;
        Ok(())
    }

    pub async fn wait_for_status(&self, host: &Host, text: &'static str) -> Result<()> {
        self.deployment.wait_for(&format!("{text:?} on {host}"), || host.status.borrow().contains(text)).await?;
        self.deployment.count(text);
        Ok(())
    }

    /// Runs `wukongim init`.
    pub async fn request_init(&self, host: &Host) -> Result<()> {
        self.deployment.wait_for("wukongim init", || DataDir::request_init(&host.dir).is_ok()).await
    }

    /// Starts a node that must wait for `wukongim init`, and then runs that command.
    pub async fn start_after_confirmation(&self, host: &Arc<Host>, options: NodeOptions) -> Result<()> {
        self.deployment.start_restricted(host, options, Restriction::NoShards, &[]);
        self.wait_for_status(host, "waiting for confirmation").await?;
        self.deployment.sleep_ms(0, 4_000).await;
        host.state().restriction = Restriction::None;
        // A crash may end the start that the command has confirmed.
        let confirm = || {
            let is_waiting = host.status.borrow().contains("waiting for confirmation");
            if is_waiting && host.process().is_none() {
                let _ = DataDir::request_init(&host.dir);
            }
            host.process().is_some()
        };
        self.deployment.wait_for("the confirmed start", confirm).await
    }

    pub async fn stop_member(&self, host: &Arc<Host>) -> NodeOptions {
        self.deployment.stop(host).await.expect("the service of a member is started")
    }

    /// Requests `change` from any member until the cluster has accepted it.
    async fn change(&self, change: ClusterChange) -> Result<()> {
        let attempt = async || {
            let host = self.deployment.pick(&self.members);
            let cluster = host.process()?.cluster;
            let request = ChangeCluster { change: change.clone(), dry_run: false };
            match host.run(async move { cluster.change(request).await }).await?.ok()? {
                ChangeResponse::Rejected(ChangeError::AlreadyRemoved(_)) | ChangeResponse::Accepted { .. } => Some(()),
                response => {
                    self.deployment.log(format_args!("{host}: {response:?}"));
                    None
                }
            }
        };
        self.deployment.retry(&format!("{change:?}"), attempt).await
    }

    pub async fn replace(&self, store: Replica) -> Result<()> {
        self.change(ClusterChange::Replace { node: store.node, store: Some(store.store) }).await
    }

    /// Returns the mistakes in `mistakes` that make a node exit in this cluster.
    fn possible_mistakes(&self, mistakes: &[Mistake]) -> Vec<Mistake> {
        let plan = &self.deployment.plan;
        let is_possible = |mistake: &Mistake| match mistake {
            Mistake::Secret => !plan.uses_names,
            Mistake::OldVersion => !plan.formation.has_data(),
            _ => true,
        };
        mistakes.iter().copied().filter(is_possible).collect()
    }

    async fn join_after_mistake(&mut self) -> Result<()> {
        use Mistake::{ClusterId, DroppedHook, ManagerToken, OldRevision, OldVersion, Secret, Setting};
        let (host, options) = self.plan_joiner();
        let options = options.with_join(&self.members);
        let all = [Setting, ManagerToken, Secret, OldRevision, DroppedHook, OldVersion, ClusterId];
        for mistake in self.possible_mistakes(&all) {
            self.expect_exit(&host, mistake.apply(options.clone()), mistake.errors()).await?;
        }
        self.add_member(host, options);
        Ok(())
    }

    async fn join_after_wrong_identity(&mut self, member: &Host) -> Result<()> {
        let (host, options) = self.plan_joiner();
        host.restore("monday");
        self.expect_exit(&host, options.clone(), &["cannot join the running cluster"]).await?;
        host.wipe();
        let duplicate = NodeOptions { id: member.options().id, ..options.clone() }.with_join(&self.members);
        self.deployment.start_restricted(&host, duplicate, Restriction::NoShards, &[]);
        self.wait_for_status(&host, "is running with another data directory").await?;
        self.deployment.stop(&host).await;
        self.add_member(host, options);
        Ok(())
    }

    async fn restart_after_mistake(&self, host: &Arc<Host>) -> Result<()> {
        let options = self.stop_member(host).await;
        let all = [Mistake::Setting, Mistake::ManagerToken, Mistake::OldRevision, Mistake::OldVersion];
        for mistake in self.possible_mistakes(&all) {
            let wrong = mistake.apply(options.clone());
            self.deployment.start_restricted(host, wrong, Restriction::NotReady, mistake.errors());
            self.stop_after_exits(host, mistake.errors(), 1).await?;
        }
        self.deployment.start(host, options);
        Ok(())
    }

    async fn revise_settings(&mut self) -> Result<()> {
        self.revision += 1;
        for host in &self.members {
            let options = self.stop_member(host).await;
            self.deployment.start(host, options.with_revision(self.revision));
            self.deployment.wait_for("a restarted member", || host.is_ready()).await?;
        }
        Ok(())
    }

    /// Restarts `host` with an empty directory.
    async fn lose_disk(&self, host: &Arc<Host>, auto_replace_after: Option<Duration>) {
        let mut options = self.stop_member(host).await;
        host.wipe();
        // With `cluster.autoInit`, the node could create a second cluster (KI-320).
        options.peers.bootstraps_without_init = false;
        options.peers.auto_replace_after = auto_replace_after;
        self.deployment.start(host, options);
    }

    async fn replace_disk(&self, host: &Arc<Host>) -> Result<()> {
        let deployment = &self.deployment;
        let old_dir = host.copy_dir();
        let old_options = host.options();
        let old_store = host.process().expect("the cluster is complete").replica();
        let replace = async {
            self.lose_disk(host, None).await;
            host.state().restriction = Restriction::NoShards;
            self.wait_for_status(host, "wukongim cluster replace").await?;
            host.state().restriction = Restriction::None;
            self.replace(old_store).await
        };
        deployment.with_faults(replace).await?;
        self.wait_until_complete().await?;
        let other_host = deployment.add_host();
        other_host.put_dir(&old_dir);
        deployment.start_restricted(&other_host, old_options, Restriction::NotReady, &[REPLACED]);
        deployment.with_faults(self.stop_after_exits(&other_host, &[REPLACED], 2)).await
    }

    async fn repair(&self, host: &Arc<Host>) -> Result<()> {
        let Replica { node, store } = host.process().expect("the cluster is complete").replica();
        host.state().allowed_exits.push(REPAIRED);
        self.change(ClusterChange::Repair { node, store: Some(store) }).await?;
        self.deployment.wait_for("a new store", || host.process().is_some_and(|p| p.replica().store != store)).await
    }

    async fn remove(&mut self, host: &Arc<Host>) -> Result<()> {
        host.state().allowed_exits.push(REMOVED);
        self.members.retain(|member| member.number != host.number);
        self.change(ClusterChange::Remove { nodes: vec![host.options().id] }).await?;
        self.stop_after_exits(host, &[REMOVED], 2).await
    }

    /// Checks that each member can make node RPCs to each other one.
    async fn check_rpcs(&self) -> Result<()> {
        for (from, to) in self.members.iter().flat_map(|from| self.members.iter().map(move |to| (from, to))) {
            if from.number != to.number {
                let attempt = async || self.deployment.call_node(from, to.options().id).await;
                self.deployment.retry(&format!("an RPC from {from} to {to}"), attempt).await?;
            }
        }
        Ok(())
    }
}
