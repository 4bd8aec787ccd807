//! Checks the `IDENTITY` files of all hosts, whenever a process starts its shards or ends, or a write has failed.

use super::Deployment;
use super::host::{Host, Restriction};
use crate::runtime::store::lock;
use anyhow::{Result, ensure};
use std::collections::BTreeMap;
use wukong_core::bootstrap::{BootstrapState, ClusterIdentity};
use wukong_core::ids::StoreId;
use wukong_core::store::topology::Topology;
use wukong_dir::DataDir;

/// The contents of an `IDENTITY` file.
pub(super) struct IdentityFile {
    pub store: StoreId,
    pub state: BootstrapState,
    pub topology: Option<Topology>,
}

impl Host {
    /// Returns the text of the `IDENTITY` file, or `None` if there is none. Needs no lock.
    pub fn identity_text(&self) -> Option<String> {
        std::fs::read_to_string(self.dir.join("IDENTITY")).ok()
    }

    pub fn identity_file(&self) -> Option<IdentityFile> {
        let text = self.identity_text()?;
        let field = |name: &str| text.lines().find_map(|line| line.strip_prefix(name));
        Some(IdentityFile {
            store: StoreId(u128::from_str_radix(field("store ")?, 16).expect("the store ID is valid")),
            state: field("standing ").map_or_else(<_>::default, |json| serde_json::from_str(json).expect("valid JSON")),
            topology: field("topology ").map(|json| serde_json::from_str(json).expect("valid JSON")),
        })
    }
}

/// The bootstrap states, cluster identity and topologies that the data directories have stored so far.
#[derive(Default)]
pub(super) struct Identities {
    states: BTreeMap<StoreId, BootstrapState>,
    cluster: Option<ClusterIdentity>,
    topologies: BTreeMap<u64, Topology>,
}

impl Identities {
    fn record(&mut self, IdentityFile { store, state, topology }: IdentityFile) -> Result<()> {
        let previous = self.states.insert(store, state.clone()).unwrap_or_default();
        let is_allowed = match (&previous, &state) {
            (BootstrapState::Free, _) | (BootstrapState::Rejoining(_), BootstrapState::Bootstrapped(_)) => true,
            // A store that the bootstrap has left out joins the cluster, whichever node has bootstrapped it.
            (BootstrapState::Promised(promisee), BootstrapState::Bootstrapped(identity)) => {
                !has_store(identity, store) || has_store(identity, *promisee)
            }
            _ => previous == state,
        };
        ensure!(is_allowed, "PROMISE the store {store:?} has changed from {previous:?} to {state:?}");
        if let BootstrapState::Bootstrapped(identity) = state {
            let first = self.cluster.get_or_insert_with(|| identity.clone());
            ensure!(*first == identity, "ONE-CLUSTER there are two clusters: {first:?} and {identity:?}");
        }
        if let Some(topology) = topology {
            let version = topology.version;
            let first = self.topologies.entry(version).or_insert_with(|| topology.clone());
            ensure!(*first == topology, "TOPOLOGY version {version} is both {first:?} and {topology:?}");
        }
        Ok(())
    }

    /// Checks that the first members of the cluster are durably bound to it.
    fn check_promises(&self) -> Result<()> {
        let Some(identity) = &self.cluster else { return Ok(()) };
        for member in &identity.members {
            let state = self.states.get(&member.store);
            let is_bound = match state {
                Some(BootstrapState::Promised(promisee)) => has_store(identity, *promisee),
                state => matches!(state, Some(BootstrapState::Bootstrapped(_))),
            };
            ensure!(is_bound, "PROMISE the cluster has node {}, whose directory says {state:?}", member.node);
        }
        Ok(())
    }
}

fn has_store(identity: &ClusterIdentity, store: StoreId) -> bool {
    identity.members.iter().any(|member| member.store == store)
}

impl Deployment {
    /// Records the `IDENTITY` file of `host`, and checks that it knows each store to which the process has a link.
    pub(super) fn inspect_dir(&self, host: &Host) {
        if host.state().restriction == Restriction::OtherCluster {
            return;
        }
        let Some(file) = host.identity_file() else { return };
        for link in host.process().map(|process| process.cluster.links()).unwrap_or_default() {
            let is_linked = |store: StoreId| store == link.store;
            let is_known = file.topology.as_ref().is_some_and(|topology| {
                topology.nodes.iter().any(|record| is_linked(record.replica.store))
                    || topology.retired.iter().any(|retired| is_linked(retired.replica.store))
            });
            if !is_known {
                let node = link.node;
                self.recorder
                    .report_violation(format!("TOPOLOGY {host} is linked to node {node}, but has not stored it"));
            }
        }
        self.report(lock(&self.identities).record(file));
    }

    /// Checks the files of all hosts when `host` is about to start its shards on `dir`.
    pub(super) fn on_shards_starting(&self, host: &Host, dir: &DataDir) {
        self.log(format_args!("{host}: starts its shards, {:?}", dir.incarnation()));
        if host.state().restriction == Restriction::OtherCluster {
            return self.count("exemption: second cluster by the operator");
        }
        if host.identity_file().is_none_or(|file| file.topology.is_none()) {
            self.recorder.report_violation(format!("PROMISE {host} starts its shards, but has not stored its cluster"));
        }
        self.hosts().iter().for_each(|host| self.inspect_dir(host));
        self.report(lock(&self.identities).check_promises());
    }

    pub(super) fn report(&self, check: Result<()>) {
        if let Err(violation) = check {
            self.recorder.report_violation(violation.to_string());
        }
    }
}
