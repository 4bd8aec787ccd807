//! The ways in which an operator creates a cluster, including those that begin with a mistake.

use super::host::{Host, Restriction};
use super::options::{Mistake, NodeOptions};
use super::procedures::Operator;
use crate::runtime::store::lock;
use anyhow::Result;
use std::sync::Arc;
use wukong_core::bootstrap::BootstrapState;
use wukong_core::ids::NodeId;

const PROMISED_ELSEWHERE: &str = "has already promised to join a bootstrap";
const DUPLICATE_ID: &str = "is already in use at";
const PLAN_MISMATCH: &str = "is configured with a different set of nodes";

/// A way to create a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Formation {
    /// Two to five nodes, with a `--peer` list or with `--nodes` and `--join`.
    Plain,
    /// One more node than `--nodes` says, which joins afterwards.
    ExtraNode,
    /// A node loses its disk during the bootstrap.
    LostDisk,
    /// Two nodes have `--nodes`, and the others name both in `--join`.
    TwoBootstrapNodes,
    /// A node first has a wrong option.
    WrongOption(Mistake),
    /// Two nodes first have the same ID.
    DuplicateId,
    /// A node first has another `--peer` list.
    WrongList,
    /// A node first has another ID than the `--peer` list gives its address.
    WrongId,
    /// All nodes start from a backup, one of them first from another backup.
    Restored,
    /// `wukongim init` on one stopped node, which then has the same `--peer` list as the others.
    InitWithList,
    /// `wukongim init` on a waiting node that names no peers.
    Confirmed,
    /// `wukongim init` on a waiting node whose `--join` leads only to itself.
    JoinsItself,
    /// One node with `cluster.autoInit`.
    AutoInit,
    /// A standalone node becomes a cluster of one.
    FromStandalone,
}

impl Formation {
    /// The formations that seeds rotate through, some of them twice. The length is coprime to that of `Procedure::ALL`.
    pub const ALL: [Self; 19] = [
        Self::Plain,
        Self::ExtraNode,
        Self::LostDisk,
        Self::TwoBootstrapNodes,
        Self::WrongOption(Mistake::Setting),
        Self::DuplicateId,
        Self::Restored,
        Self::InitWithList,
        Self::WrongOption(Mistake::OldRevision),
        Self::Plain,
        Self::WrongList,
        Self::LostDisk,
        Self::TwoBootstrapNodes,
        Self::WrongOption(Mistake::Secret),
        Self::ExtraNode,
        Self::WrongId,
        Self::JoinsItself,
        Self::FromStandalone,
        Self::Confirmed,
    ];
    pub const SINGLE_NODE: [Self; 3] = [Self::Confirmed, Self::AutoInit, Self::FromStandalone];

    /// Returns whether the node exits only if it has IP addresses. With host names, which may be stale, it waits.
    pub const fn needs_ip_addrs(self) -> bool {
        matches!(self, Self::WrongId | Self::WrongOption(Mistake::Secret))
    }

    /// Returns whether the first nodes start with a database, which keeps the first feature level.
    pub const fn has_data(self) -> bool {
        matches!(self, Self::Restored | Self::FromStandalone)
    }
}

/// The first nodes of a cluster. The first one is the bootstrap node.
type BootstrapNodes = Vec<(Arc<Host>, NodeOptions)>;

impl Operator {
    /// Creates the cluster, and waits until it is complete.
    pub async fn form_cluster(&mut self, formation: Formation) -> Result<()> {
        let deployment = self.deployment.clone();
        deployment.with_faults(self.start_formation(formation)).await?;
        self.wait_until_complete().await
    }

    async fn start_formation(&mut self, formation: Formation) -> Result<()> {
        let deployment = self.deployment.clone();
        let has_list = deployment.chance(500);
        match formation {
            Formation::Plain => {
                let bootstrap_nodes = self.plan_bootstrap_nodes(deployment.pick(&[2, 3, 3, 4, 5]), has_list);
                self.start_all(&bootstrap_nodes, &[]);
            }
            Formation::ExtraNode => {
                let mut bootstrap_nodes = self.plan_bootstrap_nodes(deployment.pick(&[3, 4]), false);
                bootstrap_nodes[0].1 = bootstrap_nodes[0].1.clone().with_count(bootstrap_nodes.len() - 1);
                self.start_all(&bootstrap_nodes, &[]);
            }
            Formation::LostDisk => self.form_with_lost_disk(has_list).await?,
            Formation::TwoBootstrapNodes => self.form_with_two_bootstrap_nodes().await?,
            Formation::WrongOption(mistake) => {
                let bootstrap_nodes = self.plan_bootstrap_nodes(3, has_list);
                self.form_after_mistake(
                    &bootstrap_nodes,
                    mistake.apply(bootstrap_nodes[2].1.clone()),
                    mistake.errors(),
                )
                .await?;
            }
            Formation::DuplicateId => {
                let bootstrap_nodes = self.plan_bootstrap_nodes(3, false);
                let wrong =
                    NodeOptions { id: bootstrap_nodes[deployment.pick(&[0, 1])].1.id, ..bootstrap_nodes[2].1.clone() };
                self.form_after_mistake(&bootstrap_nodes, wrong, &[DUPLICATE_ID]).await?;
            }
            Formation::WrongList => {
                let bootstrap_nodes = self.plan_bootstrap_nodes(3, true);
                let wrong =
                    bootstrap_nodes[2].1.clone().with_list(&peer_list([&bootstrap_nodes[0], &bootstrap_nodes[2]]));
                self.form_after_mistake(&bootstrap_nodes, wrong, &[PLAN_MISMATCH]).await?;
            }
            Formation::WrongId => {
                let bootstrap_nodes = self.plan_bootstrap_nodes(3, true);
                let wrong =
                    self.new_options(self.unused_id(), &bootstrap_nodes[2].0).with_list(&peer_list(&bootstrap_nodes));
                self.form_after_mistake(&bootstrap_nodes, wrong, &["the peer list assigns its address"]).await?;
            }
            Formation::Restored => {
                let bootstrap_nodes = self.plan_bootstrap_nodes(3, has_list);
                bootstrap_nodes.iter().for_each(|(host, _)| host.restore("monday"));
                bootstrap_nodes[2].0.restore("tuesday");
                self.start_all(&bootstrap_nodes[..2], &[]);
                self.expect_exit(&bootstrap_nodes[2].0, bootstrap_nodes[2].1.clone(), &["Restore the same backup"])
                    .await?;
                bootstrap_nodes[2].0.restore("monday");
                self.start_all(&bootstrap_nodes[2..], &[]);
            }
            Formation::InitWithList => {
                let bootstrap_nodes = self.plan_bootstrap_nodes(3, true);
                self.request_init(&deployment.pick(&bootstrap_nodes).0).await?;
                self.start_all(&bootstrap_nodes, &[]);
            }
            Formation::Confirmed | Formation::JoinsItself | Formation::AutoInit | Formation::FromStandalone => {
                self.form_alone(formation).await?;
            }
        }
        Ok(())
    }

    /// Adds `count` hosts to the members, and returns their correct options.
    fn plan_bootstrap_nodes(&mut self, count: usize, has_list: bool) -> BootstrapNodes {
        let mut ids = Vec::from_iter((0..count).map(|_| self.unused_id()));
        if has_list {
            ids.sort_unstable();
        }
        let list = Vec::from_iter(ids.into_iter().map(|id| (id, self.deployment.add_host())));
        self.members.extend(list.iter().map(|(_, host)| host.clone()));
        let options = |(index, (id, host)): (usize, &(NodeId, Arc<Host>))| {
            let options = self.new_options(*id, host);
            let options = match index {
                _ if has_list => options.with_list(&list),
                0 => options.with_count(count),
                _ => options.with_join(&self.members[..1]),
            };
            (host.clone(), options)
        };
        list.iter().enumerate().map(options).collect()
    }

    fn start_all(&self, bootstrap_nodes: &[(Arc<Host>, NodeOptions)], allowed_exits: &[&'static str]) {
        for (host, options) in bootstrap_nodes {
            self.deployment.start_restricted(host, options.clone(), Restriction::None, allowed_exits);
        }
    }

    /// Starts the last of three nodes with the options `wrong`, until some node has exited with one of `errors`.
    async fn form_after_mistake(
        &self,
        bootstrap_nodes: &BootstrapNodes,
        wrong: NodeOptions,
        errors: &[&'static str],
    ) -> Result<()> {
        let (host, options) = &bootstrap_nodes[2];
        // Of two nodes with the same ID, either one may exit.
        self.start_all(&bootstrap_nodes[..2], if errors == [DUPLICATE_ID] { errors } else { &[] });
        self.deployment.start_restricted(host, wrong, Restriction::NoShards, errors);
        self.deployment.wait_for("an exit", || self.members.iter().any(|host| host.count_exits(errors) > 0)).await?;
        self.deployment.stop(host).await;
        self.deployment.start(host, options.clone());
        Ok(())
    }

    async fn form_alone(&mut self, formation: Formation) -> Result<()> {
        let (host, options) = self.plan_bootstrap_nodes(1, false).remove(0);
        let options = match formation {
            Formation::AutoInit => {
                self.deployment.start(&host, options.with_auto_init());
                return Ok(());
            }
            Formation::JoinsItself => options.with_join(&self.members),
            Formation::FromStandalone => {
                drop(wukong_dir::DataDir::open(&host.dir, options.id, None)?);
                host.create_database();
                self.expect_exit(&host, options.clone().with_count(3), &["was used by a standalone node"]).await?;
                options
            }
            _ => options,
        };
        self.start_after_confirmation(&host, options).await
    }

    async fn form_with_lost_disk(&mut self, has_list: bool) -> Result<()> {
        let deployment = self.deployment.clone();
        let bootstrap_nodes = self.plan_bootstrap_nodes(3, has_list);
        let errors = [PROMISED_ELSEWHERE, DUPLICATE_ID];
        self.start_all(&bootstrap_nodes, &errors);
        deployment.wait_for("a promise", || self.members.iter().any(|host| is_bound(host))).await?;
        deployment.sleep_ms(0, 300).await;
        let (host, options) = deployment.pick(&bootstrap_nodes);
        deployment.stop(&host).await;
        let lost = host.identity_file();
        host.wipe();
        // If the only copy of the identity is lost, no node has served with a majority, and the cluster never existed.
        if lost.as_ref().is_some_and(|file| file.topology.is_some()) && !self.has_stored_cluster() {
            return self.start_over(&bootstrap_nodes).await;
        }
        deployment.start_restricted(&host, options.clone(), Restriction::None, &errors);
        self.wait_for_cluster_or_conflict().await?;
        if !self.has_stored_cluster() {
            return self.start_over(&bootstrap_nodes).await;
        }
        let topology = self.members.iter().find_map(|host| host.identity_file()?.topology);
        let admitted = topology.and_then(|topology| Some(topology.node(options.id)?.replica));
        match admitted.filter(|replica| lost.is_some_and(|file| file.store == replica.store)) {
            Some(replica) => self.replace(replica).await,
            None => Ok(()),
        }
    }

    async fn form_with_two_bootstrap_nodes(&mut self) -> Result<()> {
        let mut bootstrap_nodes = self.plan_bootstrap_nodes(4, false);
        for (index, (_, options)) in bootstrap_nodes.iter_mut().enumerate() {
            let wrong = options.clone();
            *options = if index < 2 { wrong.with_count(3) } else { wrong.with_join(&self.members[..2]) };
        }
        self.start_all(&bootstrap_nodes, &[PROMISED_ELSEWHERE]);
        self.wait_for_cluster_or_conflict().await?;
        self.deployment.sleep_ms(0, 2_000).await;
        for host in &self.members {
            self.deployment.stop(host).await;
        }
        let has_cluster = self.has_stored_cluster();
        for (index, (_, options)) in bootstrap_nodes.iter_mut().enumerate() {
            let wrong = options.clone();
            *options = if index == 0 && !has_cluster { wrong.with_count(4) } else { wrong.with_join(&self.members) };
        }
        if has_cluster {
            self.start_all(&bootstrap_nodes, &[]);
            return Ok(());
        }
        self.start_over(&bootstrap_nodes).await
    }

    async fn wait_for_cluster_or_conflict(&self) -> Result<()> {
        let has_conflict = || self.members.iter().any(|host| host.count_exits(&[PROMISED_ELSEWHERE]) > 0);
        let has_cluster = || self.members.iter().any(|host| host.process().is_some());
        self.deployment.wait_for("a cluster or a conflict", || has_conflict() || has_cluster()).await
    }

    fn has_stored_cluster(&self) -> bool {
        self.members.iter().any(|host| host.identity_file().is_some_and(|file| file.topology.is_some()))
    }

    /// Empties all data directories and starts again, as the error about a promise tells the operator to do.
    async fn start_over(&self, bootstrap_nodes: &BootstrapNodes) -> Result<()> {
        self.deployment.count("bootstrap started over");
        for (host, _) in bootstrap_nodes {
            self.deployment.stop(host).await;
            host.wipe();
        }
        *lock(&self.deployment.identities) = <_>::default();
        self.start_all(bootstrap_nodes, &[]);
        Ok(())
    }
}

fn peer_list<'a>(bootstrap_nodes: impl IntoIterator<Item = &'a (Arc<Host>, NodeOptions)>) -> Vec<(NodeId, Arc<Host>)> {
    bootstrap_nodes.into_iter().map(|(host, options)| (options.id, host.clone())).collect()
}

fn is_bound(host: &Host) -> bool {
    host.identity_file().is_some_and(|file| file.state != BootstrapState::Free)
}
