//! The procedures in which a data directory is moved, copied or swapped (docs/internals/membership.md, "Copies of a
//! data directory").

use super::host::{Host, Restriction};
use super::options::NodeOptions;
use super::procedures::Operator;
use crate::runtime::store::lock;
use anyhow::Result;
use std::sync::Arc;

const ALREADY_RUNNING: &str = "is already running on another copy";
const CLONE_LINKED: &str = "is linked to another process of this node";
const SECOND_CLUSTER: &str = "has bootstrapped a second cluster";
const SEPARATE_CLUSTER: &str = "already belongs to a separate cluster";

/// Sets `--peer-addr` to the address of `host`.
fn at_host(mut options: NodeOptions, host: &Host) -> NodeOptions {
    options.peers.addr = Some(host.addr.clone());
    options
}

impl Operator {
    /// Returns a new host with a copy of the directory of `host`.
    fn clone_host(&self, host: &Host) -> Arc<Host> {
        let clone = self.deployment.add_host();
        clone.put_dir(&host.copy_dir());
        clone
    }

    fn set_member_host(&mut self, old: &Host, new: &Arc<Host>) {
        self.members.iter_mut().filter(|member| member.number == old.number).for_each(|member| *member = new.clone());
    }

    /// Restarts the members that have a `--peer` list with `--join`, because the list fixes the addresses.
    async fn drop_peer_lists(&self) -> Result<()> {
        for host in self.members.iter().filter(|host| !host.options().peers.nodes.0.is_empty()) {
            let options = self.stop_member(host).await;
            self.deployment.start(host, options.with_join(&self.members));
        }
        self.wait_until_complete().await
    }

    pub async fn move_member(&mut self, host: &Arc<Host>) -> Result<()> {
        self.drop_peer_lists().await?;
        let options = self.stop_member(host).await;
        let new_host = self.clone_host(host);
        self.set_member_host(host, &new_host);
        self.deployment.start(&new_host, at_host(options, &new_host).with_join(&self.members));
        Ok(())
    }

    pub async fn move_only_node(&mut self, host: &Arc<Host>) -> Result<()> {
        let options = self.stop_member(host).await;
        let new_host = self.clone_host(host);
        self.set_member_host(host, &new_host);
        // A node without `--peer-addr` detects its new address.
        let options = if options.peers.addr.is_some() { at_host(options, &new_host) } else { options };
        self.start_after_confirmation(&new_host, options).await
    }

    pub async fn start_clone(&self, host: &Host) -> Result<()> {
        let clone = self.clone_host(host);
        // The clone of a single node would become ready by itself, which `ONE-PROCESS` reports.
        let restriction = if self.members.len() == 1 { Restriction::None } else { Restriction::NoShards };
        self.deployment.start_restricted(&clone, host.options(), restriction, &[ALREADY_RUNNING]);
        self.stop_after_exits(&clone, &[ALREADY_RUNNING], 1).await
    }

    /// Starts a stopped member and its clone at the same time. One of them must remain.
    pub async fn start_with_clone(&mut self, host: &Arc<Host>) -> Result<()> {
        self.drop_peer_lists().await?;
        let options = self.stop_member(host).await.with_join(&self.members);
        let clones = [host.clone(), self.clone_host(host)];
        for clone in &clones {
            let options = at_host(options.clone(), clone);
            self.deployment.start_restricted(clone, options, Restriction::None, &[ALREADY_RUNNING, CLONE_LINKED]);
        }
        // Equal start times let the streams of the two clones arrive interleaved.
        if self.deployment.chance(500) {
            clones.iter().for_each(|clone| self.deployment.crash(clone, 1));
        }
        let find_loser = || clones.iter().position(|clone| clone.count_exits(&[ALREADY_RUNNING]) > 0);
        self.deployment.wait_for("the exit of a clone", || find_loser().is_some()).await?;
        let loser = find_loser().expect("a clone has exited");
        self.deployment.stop(&clones[loser]).await;
        self.set_member_host(host, &clones[1 - loser]);
        Ok(())
    }

    /// Starts a member from an older copy while it reaches no other node, and puts the newest directory back when the
    /// node has noticed that.
    pub async fn start_old_copy(&mut self, host: &Arc<Host>) -> Result<()> {
        let deployment = self.deployment.clone();
        let was_alone = self.members.len() == 1;
        let old_dir = host.copy_dir();
        self.grow_to(3).await?;
        // The store check misses a copy that lacks only the latest writes (KI-48).
        let acked = || lock(&deployment.expected).acked_count();
        let acked_before = acked();
        deployment.wait_for("newer messages", || acked() >= acked_before + 5).await?;
        deployment.sleep_ms(1_500, 2_000).await;
        let options = self.stop_member(host).await;
        let newest_dir = host.copy_dir();
        host.put_dir(&old_dir);
        // A node that names no peers would serve by itself (KI-347).
        let restriction = if was_alone { Restriction::NoShards } else { Restriction::NotReady };
        deployment.start_restricted(host, options.clone().with_join(&self.members), restriction, &[]);
        let mut ticks = 0..deployment.between(20, 120);
        host.isolate_during(deployment.wait_for("the end of the isolation", || ticks.next().is_none())).await?;
        host.state().restriction = Restriction::NotReady;
        let has_noticed = || host.process().is_some_and(|process| process.core.health().has_failed_store_check());
        deployment.wait_for("the failure of the store check", has_noticed).await?;
        deployment.count("store check failed");
        deployment.stop(host).await;
        host.put_dir(&newest_dir);
        deployment.start(host, options);
        Ok(())
    }

    /// Lets a member bootstrap a second cluster (KI-320), which must end when the first cluster reaches it.
    pub async fn create_second_cluster(&self, host: &Arc<Host>) -> Result<()> {
        let deployment = &self.deployment;
        let options = self.stop_member(host).await;
        let original_dir = host.copy_dir();
        host.wipe();
        let wrong = at_host(options.clone(), host).with_auto_init();
        deployment.start_restricted(host, wrong, Restriction::OtherCluster, &[SECOND_CLUSTER]);
        host.isolate_during(deployment.wait_for("a second cluster", || host.is_ready())).await?;
        for member in self.members.iter().filter(|member| member.number != host.number) {
            deployment.call_node(member, options.id).await;
        }
        // Only the exit after a restart has this text, which comes from the marker file in the data directory.
        self.stop_after_exits(host, &["If this cluster is intended"], 1).await?;
        host.put_dir(&original_dir);
        deployment.start(host, options);
        Ok(())
    }

    /// Creates a cluster of one on a new host, which must then neither join the first cluster nor harm it.
    pub async fn create_separate_cluster(&self) -> Result<()> {
        let deployment = &self.deployment;
        let host = deployment.add_host();
        let options = self.new_options(self.unused_id(), &host);
        deployment.start_restricted(&host, options.clone().with_auto_init(), Restriction::OtherCluster, &[]);
        deployment.wait_for("a separate cluster", || host.is_ready()).await?;
        deployment.stop(&host).await;
        let options = options.with_join(&self.members);
        deployment.start_restricted(&host, options, Restriction::OtherCluster, &[SEPARATE_CLUSTER]);
        if !deployment.plan.uses_names {
            return self.stop_after_exits(&host, &[SEPARATE_CLUSTER], 1).await;
        }
        // A host name may be stale, so the node keeps serving its own cluster.
        deployment.wait_for("the restart of the separate cluster", || host.is_ready()).await?;
        deployment.stop(&host).await;
        Ok(())
    }
}
