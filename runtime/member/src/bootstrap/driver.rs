//! Performs the I/O for the [`Bootstrap`] state machine: node RPCs, timer ticks and writes to the data directory.

use super::join::{Admitted, JOIN_INTERVAL, JoinAttempts};
use super::status::{self, Responses};
use crate::address::StartAddrs;
use crate::{MemberConfig, MemberError, PeerOptions};
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{MissedTickBehavior, interval};
use wukong_api::bootstrap::{
    AddrStatus, BACKUP_KEY, Bootstrap, BootstrapOptions, BootstrapState, ClusterIdentity, ClusterJoinError, NodeInfo,
    SKIPPED_SEQS_KEY, StartObstacle,
};
use wukong_api::ids::NodeId;
use wukong_api::store::topology::Topology;
use wukong_dir::DataDir;
use wukong_net::cluster::ClusterRpc;
use wukong_net::peers::{IncomingRpcs, RpcTransport, RpcTransportError};
use wukong_net::rpc;
use wukong_util::clock::Clock;

/// Interval between `NodeInfo` requests to one node. A node that waits to join uses [`JOIN_INTERVAL`] instead.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a `NodeInfo` request. A stalled peer delays the start of this node by this long.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of addresses that this node contacts.
const CONTACTS_MAX: usize = 64;

/// One run of the state machine, for one store.
pub(super) struct BootstrapDriver<'a> {
    bootstrap: Bootstrap,
    config: &'a MemberConfig<'a>,
    options: &'a PeerOptions,
    dir: &'a mut DataDir,
    clock: Clock,
    /// The addresses to which this node sends its info.
    contacts: BTreeSet<String>,
    responses: Responses,
    join: JoinAttempts,
    addrs: StartAddrs<'a>,
    /// Whether the data directory has a request for `wukongim init`.
    awaits_confirmation: bool,
    /// The current status message, which the health probes of the HTTP API return.
    status: &'a watch::Sender<String>,
}

/// The cluster of this node's store.
pub(super) struct Membership {
    pub identity: ClusterIdentity,
    /// The latest topology that this node or any responding node knows.
    pub topology: Topology,
    /// This node's info.
    pub info: NodeInfo,
    /// Whether the topology admits other nodes, and all of them have responded. Otherwise a newer one may exist.
    pub is_topology_confirmed: bool,
    /// The nodes that were already running when they responded.
    pub running_nodes: Vec<NodeId>,
    /// Whether the options have addresses of peers, and each of them leads to this node.
    pub names_only_itself: bool,
}

impl<'a> BootstrapDriver<'a> {
    /// Creates the driver for the node that `info` describes.
    pub fn new(
        config: &'a MemberConfig<'a>,
        dir: &'a mut DataDir,
        info: NodeInfo,
        addrs: StartAddrs<'a>,
        status: &'a watch::Sender<String>,
    ) -> Result<Self, MemberError> {
        let options = config.peers;
        let mut contacts: BTreeSet<String> = options.named_addrs().cloned().collect();
        contacts.extend(info.topology.iter().flat_map(|topology| options.remote_addrs(topology, config.node_id)));
        if let BootstrapState::Rejoining(addrs) = &info.state {
            contacts.extend(addrs.iter().cloned());
        }
        // If this directory is a copy that needs no other node, the original may still run at the advertised address.
        if info.topology.as_ref().is_some_and(|topology| topology.has_only_voter(info.member.replica())) {
            contacts.insert(info.member.addr.clone());
        }
        let bootstrap_options = BootstrapOptions {
            cluster: dir.identity().cluster.0,
            slots: config.slots,
            replication_factor: options.replication_factor,
            has_data: dir.has_database(),
            may_bootstrap_alone: options.may_bootstrap_alone(dir),
            names_peers: options.named_addrs().next().is_some(),
            addr_status: AddrStatus::new(addrs.current, addrs.stored, dir.confirmed_addr().as_deref()),
        };
        let clock = Clock::start();
        let bootstrap = Bootstrap::new(info, bootstrap_options, clock.now().mono)?;
        let responses = Responses::new();
        let join = JoinAttempts::new();
        Ok(Self {
            bootstrap,
            config,
            options,
            dir,
            clock,
            contacts,
            responses,
            join,
            addrs,
            awaits_confirmation: false,
            status,
        })
    }

    /// Sends this node's `NodeInfo` to all contacts periodically, and responds to the requests of peers.
    ///
    /// Returns when the node has a cluster, each contact has responded or failed at least once, and the state machine
    /// reports no obstacle. Returns `None` if the operator has confirmed the start meanwhile, which needs a new run.
    pub async fn run(
        mut self,
        rpc_transport: &Arc<RpcTransport>,
        incoming_rpcs: &mut IncomingRpcs,
    ) -> Result<Option<Membership>, MemberError> {
        // `busy_addrs` holds the addresses that have a request in flight.
        let mut busy_addrs = BTreeSet::new();
        let mut in_flight = FuturesUnordered::new();
        let mut ticker = interval(POLL_INTERVAL);
        loop {
            // Inbound requests come last, because only their rate has no limit.
            tokio::select! {
                biased;
                _ = ticker.tick() => {
                    if self.awaits_confirmation && self.dir.confirmed_addr().as_deref() == Some(self.addrs.current) {
                        return Ok(None);
                    }
                    if self.bootstrap.tick(self.clock.now().mono) {
                        self.persist()?;
                    }
                    for addr in self.contacts.iter().filter(|addr| busy_addrs.insert(String::clone(addr))) {
                        let request = ClusterRpc::NodeInfo(Box::new(self.bootstrap.info().clone()));
                        let rpc_transport = rpc_transport.clone();
                        let addr = addr.clone();
                        in_flight.push(async move {
                            (rpc::call::<NodeInfo>(&request, &rpc_transport, &addr, None, RPC_TIMEOUT).await, addr)
                        });
                    }
                }
                Some((response, addr)) = in_flight.next() => {
                    self.on_response(&addr, response)?;
                    busy_addrs.remove(&addr);
                }
                Some((identity, response)) = self.join.next_response() => {
                    if let Some(admitted) = self.join.on_response(response)? {
                        self.on_admitted(identity, admitted)?;
                    }
                }
                Some((request, reply_to)) = incoming_rpcs.recv() => {
                    if let Some(ClusterRpc::NodeInfo(info)) = rpc::decode(&request) {
                        self.on_node_info(&info)?;
                        // If the requester has disconnected, it will retry.
                        let _ = reply_to.send(rpc::encode_response(Ok(self.bootstrap.info())));
                    }
                }
            }
            if self.bootstrap.must_join() {
                if ticker.period() != JOIN_INTERVAL {
                    ticker = interval(JOIN_INTERVAL);
                    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
                }
                self.join.send_if_due(&self.bootstrap, &self.responses, self.config, rpc_transport)?;
            }
            let obstacle = self.bootstrap.obstacle(self.clock.now().mono);
            self.update_confirmation_request(obstacle)?;
            match self.bootstrap.info().cluster() {
                // Keep waiting until each address has responded or failed.
                _ if self.responses.len() < self.contacts.len() => {}
                _ if obstacle.is_some() => self.report_status(obstacle),
                Some((identity, topology)) => {
                    self.check_cluster_id(identity, topology)?;
                    self.check_join_addrs(identity, topology)?;
                    let running = self.responses.values().flatten().filter(|info| info.running);
                    return Ok(Some(Membership {
                        identity: identity.clone(),
                        topology: topology.clone(),
                        info: self.bootstrap.info().clone(),
                        is_topology_confirmed: self.is_confirmed(topology),
                        running_nodes: running.map(|info| info.member.node).collect(),
                        names_only_itself: self.names_only_itself(),
                    }));
                }
                None => self.report_status(None),
            }
        }
    }

    /// Lets `wukongim init` confirm the start exactly as long as `obstacle` needs that.
    fn update_confirmation_request(&mut self, obstacle: Option<StartObstacle>) -> Result<(), MemberError> {
        let is_needed = obstacle.is_some_and(StartObstacle::needs_confirmation);
        match (std::mem::replace(&mut self.awaits_confirmation, is_needed), is_needed) {
            (false, true) => Ok(self.dir.ask_for_confirmation(self.addrs.current)?),
            (true, false) => Ok(self.dir.withdraw_confirmation_request()?),
            _ => Ok(()),
        }
    }

    /// Computes [`Membership::names_only_itself`].
    fn names_only_itself(&self) -> bool {
        let store = self.bootstrap.info().member.store;
        let is_own = |addr: &String| matches!(self.responses.get(addr), Some(Ok(info)) if info.member.store == store);
        self.options.named_addrs().next().is_some() && self.options.named_addrs().all(is_own)
    }

    /// Computes [`Membership::is_topology_confirmed`].
    fn is_confirmed(&self, topology: &Topology) -> bool {
        let stores = topology.admitted_nodes().map(|record| record.replica);
        let mut others = stores.filter(|store| store.node != self.config.node_id).peekable();
        let has_responded = |store| self.responses.values().flatten().any(|info| info.member.replica() == store);
        others.peek().is_some() && others.all(has_responded)
    }

    /// Fails if the peers agree that they belong to another cluster than `local`. That is the case if at least two
    /// bootstrapped peers responded, all of them have the same cluster ID, and that ID differs from the local one. A
    /// single such peer is not enough, because that peer may be the misconfigured one. Only the nodes of `topology`
    /// count, because the configuration may still name former members.
    fn check_cluster_id(&self, local: &ClusterIdentity, topology: &Topology) -> Result<(), MemberError> {
        let members = self.responses.values().flatten().filter(|info| topology.node(info.member.node).is_some());
        let bootstrapped = members.filter_map(|info| Some((info.member.node.0, info.cluster()?.0.cluster)));
        let (nodes, clusters): (BTreeSet<u16>, BTreeSet<u128>) = bootstrapped.unzip();
        match Vec::from_iter(clusters)[..] {
            [remote_id] if remote_id != local.cluster && nodes.len() > 1 => Err(MemberError::Cluster(format!(
                "the data directory {} belongs to another cluster ({:032x}) than nodes {:?} ({remote_id:032x}). \
                 Start this node with its data directory for that cluster, or correct the peer addresses.",
                self.dir.path().display(),
                local.cluster,
                Vec::from_iter(nodes)
            ))),
            _ => Ok(()),
        }
    }

    /// Reports a `--join` address at which a node of another cluster than `local` has responded.
    ///
    /// Fails only if this node has bootstrapped a cluster that has no other node. In all other cases, `--join` may be
    /// outdated while the cluster is intended, so this function logs a warning.
    fn check_join_addrs(&self, local: &ClusterIdentity, topology: &Topology) -> Result<(), MemberError> {
        for addr in &self.options.join {
            let Some(Ok(info)) = self.responses.get(addr) else { continue };
            if info.cluster().is_none_or(|(remote, _)| remote == local) {
                continue;
            }
            let message = format!(
                "--join names node {} at {addr}, but the data directory {} already belongs to a separate cluster, and \
                 clusters cannot be merged. To keep this node's cluster, remove or correct --join. If this node has \
                 bootstrapped its cluster by mistake, stop it, move the directory to another path, and start it again.",
                info.member.node,
                self.dir.path().display()
            );
            let is_only_node = topology.nodes.len() == 1
                && matches!(&local.members[..], [member] if member.replica() == self.dir.identity().replica());
            // A restored cluster succeeds the old one, whose nodes may still respond.
            let is_restored = self.config.files.read_restore_summary(self.dir.path())?.is_restored;
            if is_only_node && !is_restored && info.running && !may_be_stale(addr) {
                return Err(MemberError::Cluster(message));
            }
            tracing::warn!("{message}");
        }
        Ok(())
    }

    /// Durably stores the bootstrap state, the topology and the feature level of the state machine.
    fn persist(&mut self) -> Result<(), MemberError> {
        let NodeInfo { state, topology, feature_level, .. } = self.bootstrap.info();
        self.dir.set_feature_level(*feature_level);
        Ok(self.dir.set_bootstrap_state(state.clone(), topology.clone())?)
    }

    /// Passes a peer's `NodeInfo` to the state machine. If this node must join that peer's cluster, adds the members to
    /// its contacts.
    fn on_node_info(&mut self, info: &NodeInfo) -> Result<(), MemberError> {
        self.check_defaults(info)?;
        if self.bootstrap.on_node_info(self.clock.now().mono, info).map_err(to_start_error)? {
            self.persist()?;
        }
        if let Some((_, topology)) = self.bootstrap.joinable_cluster(info).filter(|_| self.bootstrap.must_join()) {
            let capacity = CONTACTS_MAX.saturating_sub(self.contacts.len());
            self.contacts.extend(self.options.remote_addrs(topology, self.config.node_id).take(capacity));
        }
        Ok(())
    }

    /// Fails if `other` is a member of this node's cluster that shows that this node has chosen the wrong defaults.
    fn check_defaults(&self, other: &NodeInfo) -> Result<(), MemberError> {
        let cluster = self.bootstrap.joinable_cluster(other).map(|(identity, _)| identity);
        let is_member = cluster.is_some_and(|cluster| self.bootstrap.identity().is_none_or(|own| own == cluster));
        match self.config.defaults.revised_by(other) {
            Some(defaults) if is_member => Err(MemberError::OtherDefaults(Box::new(defaults))),
            _ => Ok(()),
        }
    }

    /// Stores the membership of this node in a running cluster. After a crash before the last write, the next process
    /// repeats the request, and gets the same response.
    fn on_admitted(&mut self, identity: ClusterIdentity, admitted: Admitted) -> Result<(), MemberError> {
        let Admitted { topology, restore_info, plugin_records } = admitted;
        let skip_setting = self.config.files.decode_restore_summary(&restore_info)?.skip_setting;
        if !self.bootstrap.on_admitted(identity, topology, &skip_setting) {
            return Ok(());
        }
        self.config.files.write(self.dir.path(), &restore_info, plugin_records)?;
        self.responses.values().flatten().try_for_each(|info| self.bootstrap.learn_level(info))?;
        self.persist()?;
        (self.config.print_line)("cluster     this node has joined the cluster");
        Ok(())
    }

    /// Handles the response or error from the peer at `addr`. Fails if the response shows that this node is
    /// misconfigured.
    fn on_response(&mut self, addr: &str, response: Result<NodeInfo, RpcTransportError>) -> Result<(), MemberError> {
        let lowest_id_addr = self.options.nodes.0.values().next();
        let is_from_bootstrap_node = !self.bootstrap.info().is_bootstrap_node()
            && self.options.join.iter().chain(lowest_id_addr).any(|candidate| candidate == addr);
        let listed = self.options.nodes.0.iter().find(|(_, candidate)| *candidate == addr);
        match &response {
            // Once the cluster is bootstrapped, the stored identity proves that the node ID is right. The address is
            // then stale, as with DNS after pods have moved, and the link opens when the address is right again.
            Ok(info)
                if info.member == self.bootstrap.info().member
                    && listed.is_some()
                    && self.bootstrap.identity().is_none() =>
            {
                let local_id = info.member.node;
                let listed = listed.map_or(0, |(id, _)| id.0);
                if !may_be_stale(addr) {
                    return Err(MemberError::Cluster(format!(
                        "this is node {local_id}, but the peer list assigns its address {addr} to node {listed}. \
                         Start it with --node-id {listed}, or correct the list."
                    )));
                }
                let error = format!("the name leads to this node ({local_id}) instead of node {listed}");
                self.responses.insert(addr.to_owned(), Err(RpcTransportError::Failed(error)));
                return Ok(());
            }
            Ok(info) => self.on_node_info(info)?,
            // The bootstrap node's secret is authoritative, so this node has the wrong secret. If the mismatch is with
            // any other peer, either side could be wrong, and the next arm retries.
            Err(error @ RpcTransportError::SecretMismatch)
                if is_from_bootstrap_node && self.bootstrap.identity().is_none() && !may_be_stale(addr) =>
            {
                return Err(MemberError::Cluster(format!("cannot join the node at {addr}: {error}.")));
            }
            // Other errors are retried at the next tick, and the status shows them.
            Err(_) => {}
        }
        self.responses.insert(addr.to_owned(), response);
        if self.options.named_addrs().all(|addr| self.responses.get(addr).is_some_and(Result::is_ok)) {
            self.bootstrap.on_all_peers_responded(self.names_only_itself());
        }
        Ok(())
    }

    /// Describes what this node is waiting for. If the description has changed, prints it and passes it to the health
    /// probes.
    fn report_status(&self, obstacle: Option<StartObstacle>) {
        let message = if self.bootstrap.must_join() {
            status::describe_join(self.join.obstacle(), &self.responses)
        } else if let Some(obstacle) = obstacle.filter(|obstacle| obstacle.needs_confirmation()) {
            status::describe_confirmation(obstacle, self.dir.path(), self.addrs)
        } else if let Some(obstacle) = obstacle {
            let own_addr = &self.bootstrap.info().member.addr;
            let is_peer = |addr: &str| addr != own_addr || self.options.named_addrs().any(|named| named == addr);
            format!("{obstacle}{}", status::list_errors(&self.responses, is_peer))
        } else {
            status::describe_bootstrap(self.bootstrap.info(), self.options, &self.responses)
        };
        if *self.status.borrow() != message {
            (self.config.print_line)(&format!("cluster     {message}"));
            self.status.send_replace(message);
        }
    }
}

/// Converts `error` to a `MemberError`. Two setting mismatches get their own messages: a different backup and a
/// different number of skipped seqs.
fn to_start_error(error: ClusterJoinError) -> MemberError {
    match error {
        ClusterJoinError::SettingMismatch { node, key, local, remote } if key == BACKUP_KEY => {
            MemberError::Cluster(format!(
                "this node begins with {local}, and node {node} with {remote}. Restore the same backup into an empty \
                 data directory for every node of the new cluster."
            ))
        }
        ClusterJoinError::SettingMismatch { node, key, local, remote } if key == SKIPPED_SEQS_KEY => {
            MemberError::Cluster(format!(
                "the number of skipped seqs is {local} on this node, and {remote} on node {node}. Restore the backup \
                 with the same --seq-skip for every node of the new cluster."
            ))
        }
        other => other.into(),
    }
}

/// Returns `true` if `addr` has a host name. The name can lead to the wrong node until DNS has followed a move, so an
/// unexpected response from it does not prove that this node is misconfigured.
fn may_be_stale(addr: &str) -> bool {
    addr.parse::<SocketAddr>().is_err()
}
