//! Drives the [`Bootstrap`] state machine at each start of a cluster node.
//!
//! Bootstrap is the protocol that forms a cluster from empty nodes. One node, the *bootstrap node*, coordinates it. The
//! result is the [`ClusterIdentity`], which contains the cluster ID and the members.
//!
//! This node exchanges [`NodeInfo`] with its peers until it knows the cluster identity. If this node already knows the
//! identity from an earlier start, it only waits for one response or error from each peer, to compare settings.

use super::{NodeConfig, PeerOptions, StartError, advertise};
use crate::logging::print_line;
use hmac::{Hmac, Mac};
use sha2::Sha256;
use std::collections::{BTreeMap, BTreeSet};
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;
use tokio::task::JoinSet;
use wukong_api::bootstrap::{
    Bootstrap, BootstrapPlan, BootstrapState, ClusterIdentity, ClusterJoinError, Member, NodeInfo, SharedSettings,
};
use wukong_api::store::cluster::ClusterState;
use wukong_backup::{RestoreInfo, restored_from};
use wukong_http::api as http;
use wukong_net::cluster::ClusterRpc;
use wukong_net::peers::{IncomingRpcs, RpcTransport, RpcTransportError};
use wukong_net::rpc;
use wukong_net::tls::{HttpPort, Tls, explain};
use wukong_storage::DataDir;
use wukong_util::clock::Clock;
use wukong_util::limits::SLOTS;

/// Interval between `NodeInfo` requests to one node.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// Timeout of a `NodeInfo` request. A stalled peer delays the start of this node by this long.
const RPC_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of HTTP API connections during bootstrap.
const API_CONNECTIONS_MAX: usize = 32;
/// The key of the settings revision in `NodeInfo::settings`.
const REVISION_KEY: &str = "cluster.settingsRevision";
/// The key in `NodeInfo::settings` whose value names the backup that the node was restored from. All nodes of a new
/// cluster must start from the same backup, or all without one. The key is present only until the cluster is
/// bootstrapped.
const BACKUP_KEY: &str = "backup";
/// The key under which nodes compare the number of seqs that new channels skip.
const SKIPPED_SEQS_KEY: &str = "restore.skippedSeqs";

/// The results of bootstrap that the rest of the startup needs.
pub(super) struct BootstrapResult {
    /// The state that this node expects to find in the cluster slot, the Raft group that stores the members and the
    /// shared settings.
    pub state: ClusterState,
    pub info: NodeInfo,
    pub rpc_transport: Arc<RpcTransport>,
    pub incoming_rpcs: IncomingRpcs,
}

/// Fails if the data directory would switch from standalone mode to cluster mode, or the reverse.
///
/// A standalone node cannot join a cluster, because no other replica has its data. A cluster member cannot run
/// standalone, because its data would diverge from that of the other members.
pub(super) fn check_directory(dir: &DataDir, has_peers: bool) -> Result<(), StartError> {
    let path = dir.path().display();
    // A newly restored directory has a database too, but no server has used it yet, so it may join a cluster.
    let was_used = dir.has_database() && restored_from(dir.path()).map_err(StartError::Restore)?.is_none();
    match dir.bootstrap_state() {
        BootstrapState::Free if has_peers && was_used => Err(StartError::Cluster(format!(
            "the data directory {path} was used by a standalone node and may contain messages. Converting a \
             standalone node to a cluster is not supported yet. Use an empty data directory, or start without \
             --peer, --nodes and --join."
        ))),
        BootstrapState::Promised(_) | BootstrapState::Bootstrapped(_) if !has_peers => {
            Err(StartError::Cluster(format!(
                "the data directory {path} belongs to a cluster and cannot be used standalone. Start the node with \
                 --peer, --nodes or --join as before, or use a separate data directory for a standalone node."
            )))
        }
        _ => Ok(()),
    }
}

/// Returns a truncated HMAC of `text`. Nodes use it to compare values without revealing them to anyone who lacks
/// `secret`.
pub(super) fn fingerprint(secret: &str, text: &str) -> u64 {
    // HMAC accepts keys of any length.
    let mac = Hmac::<Sha256>::new_from_slice(secret.as_bytes()).unwrap_or_else(|_| unreachable!());
    let digest = mac.chain_update("setting ").chain_update(text).finalize().into_bytes();
    digest.iter().take(8).fold(0, |sum, byte| sum << 8 | u64::from(*byte))
}

/// Returns the settings that must be equal on all nodes. Otherwise, logins, send permissions and search results would
/// depend on which node is the leader.
fn shared_settings(config: &NodeConfig, secret: &str) -> SharedSettings {
    let mask = |token: &String| format!("one with the fingerprint {:016x}", fingerprint(secret, token));
    let settings = [
        ("tokenAuthOn", config.token_auth.to_string()),
        ("whitelistOffOfPerson", (!config.person_whitelist).to_string()),
        ("managerUID", config.manager_uid.clone()),
        ("managerToken", config.manager_token.as_ref().map_or_else(|| "not set".to_owned(), mask)),
        ("cluster.slotCount", SLOTS.to_string()),
        ("search.on", config.search.to_string()),
        ("plugin.failClosed", format!("{:?}", BTreeSet::from_iter(&config.plugins.fail_closed))),
    ];
    // Compare only whether each hook receiver is configured, not its address, because each node may call its own local
    // backend.
    let receivers = ["beforeSend", "tokenCheck", "datasource"]
        .map(|name| (name, if config.webhooks.has_receiver(name) { "set" } else { "not set" }.to_owned()));
    settings.into_iter().chain(receivers).map(|(key, value)| (key.to_owned(), value)).collect()
}

/// Runs until this node is a member of a bootstrapped cluster. Meanwhile, serves node RPCs on `peer_port` and health
/// probes on `api_port`. The future is safe to cancel at any time.
///
/// `unauthenticated_max` limits the unauthenticated connections on the peer port. The caller passes the full limit that
/// also applies after startup. A lower one would not be enough: a peer that finishes bootstrap before this node
/// immediately opens all connections of its link to this node.
pub(super) async fn run(
    config: &NodeConfig,
    options: &PeerOptions,
    dir: &mut DataDir,
    [peer_port, api_port]: [&TcpListener; 2],
    tls: &Tls,
    unauthenticated_max: usize,
    seed: [u8; 32],
) -> Result<BootstrapResult, StartError> {
    let listen_error = |e| StartError::Cluster(format!("failed to listen during cluster bootstrap: {e}."));
    let bound = peer_port.local_addr().map_err(listen_error)?;
    let addr = match (&options.addr, options.join.first()) {
        (Some(configured), _) => configured.clone(),
        (None, Some(bootstrap_node)) => advertise::reachable_addr_via(bootstrap_node, bound).await.to_string(),
        (None, None) => advertise::reachable_addr(bound).to_string(),
    };
    let member = Member { node: config.node_id, store: dir.identity().store, addr };
    let mut settings = shared_settings(config, &options.secret);
    // All replicas of a new channel must start its log at the same seq.
    let skipped_seqs = RestoreInfo::read(dir.path()).map_err(StartError::Restore)?.history().skipped_seqs;
    settings.insert(SKIPPED_SEQS_KEY.to_owned(), skipped_seqs.to_string());
    let mut info = NodeInfo::new(member, options.plan.clone(), settings.clone(), dir.bootstrap_state().clone());
    // Two nodes open a link only if their settings are equal. The revision is added to these settings, so all linked
    // nodes have the same revision. The cluster therefore stores the same revision whichever node is the leader.
    info.settings.insert(REVISION_KEY.to_owned(), config.settings_revision.to_string());
    if !matches!(dir.bootstrap_state(), BootstrapState::Bootstrapped(_)) {
        let backup = restored_from(dir.path()).map_err(StartError::Restore)?;
        info.settings
            .insert(BACKUP_KEY.to_owned(), backup.map_or("no data".to_owned(), |name| format!("backup {name}")));
    }
    let bootstrap = Bootstrap::new(info, dir.identity().cluster.0)?;
    let (rpc_transport, mut incoming_rpcs) = RpcTransport::new(options.secret.as_bytes(), &seed, tls.cluster.clone());
    let (status, status_receiver) = watch::channel("the node is starting".to_owned());
    let mut driver =
        BootstrapDriver { bootstrap, options, dir, clock: Clock::start(), responses: BTreeMap::new(), status };
    let (peer_port, api_port) =
        (peer_port.try_clone().map_err(listen_error)?, api_port.try_clone().map_err(listen_error)?);
    let cluster_identity = tokio::select! {
        cluster_identity = driver.run(&rpc_transport, &mut incoming_rpcs) => cluster_identity?,
        Err(e) = rpc_transport.clone().serve_rpc_only(peer_port, unauthenticated_max) => return Err(listen_error(e)),
        Err(e) = http::serve_during_startup(
            api_port,
            tls.https_credentials(HttpPort::Api),
            API_CONNECTIONS_MAX,
            status_receiver,
        ) => return Err(listen_error(e)),
    };
    let mut info = driver.bootstrap.info().clone();
    info.settings.remove(BACKUP_KEY);
    dir.check_cluster(config.cluster)?;
    Ok(BootstrapResult {
        state: ClusterState::new(cluster_identity, config.settings_revision, settings),
        info,
        rpc_transport,
        incoming_rpcs,
    })
}

/// Performs the I/O for [`Bootstrap`]: node RPCs, timer ticks and writes to the data directory.
struct BootstrapDriver<'a> {
    bootstrap: Bootstrap,
    options: &'a PeerOptions,
    dir: &'a mut DataDir,
    clock: Clock,
    /// The last response or error from each address.
    responses: BTreeMap<String, Result<NodeInfo, RpcTransportError>>,
    /// The current status message, which the health probes of the HTTP API return.
    status: watch::Sender<String>,
}

impl BootstrapDriver<'_> {
    /// Sends this node's `NodeInfo` to all known peer addresses periodically, and responds to the requests of peers.
    /// Returns when the cluster identity is known and each address has responded or failed at least once.
    async fn run(
        &mut self,
        rpc_transport: &Arc<RpcTransport>,
        incoming_rpcs: &mut IncomingRpcs,
    ) -> Result<ClusterIdentity, StartError> {
        let listed = self
            .bootstrap
            .identity()
            .map_or_else(|| self.options.nodes.clone(), |c| self.options.remote_members(c, self.dir.identity().node));
        let contacts: BTreeSet<String> =
            listed.into_iter().map(|(_, addr)| addr).chain(self.options.join.clone()).collect();
        // `idle_addrs` holds the addresses that have no request in flight.
        let (mut idle_addrs, mut in_flight, mut ticker) =
            (contacts.clone(), JoinSet::new(), tokio::time::interval(POLL_INTERVAL));
        loop {
            tokio::select! {
                _ = ticker.tick() => {
                    self.bootstrap.tick(self.clock.now().mono);
                    for addr in std::mem::take(&mut idle_addrs) {
                        let request = ClusterRpc::NodeInfo(Box::new(self.bootstrap.info().clone()));
                        let rpc_transport = rpc_transport.clone();
                        in_flight.spawn(async move {
                            (rpc::call::<NodeInfo>(&request, &rpc_transport, &addr, RPC_TIMEOUT).await, addr)
                        });
                    }
                }
                Some(Ok((response, addr))) = in_flight.join_next() => {
                    self.on_response(&addr, response)?;
                    idle_addrs.insert(addr);
                }
                Some((request, reply_to)) = incoming_rpcs.recv() => {
                    if let Some(ClusterRpc::NodeInfo(info)) = rpc::decode(&request) {
                        self.on_node_info(&info)?;
                        // If the requester has disconnected, it will retry.
                        let _ = reply_to.send(rpc::encode_response(Ok(self.bootstrap.info())));
                    }
                }
            }
            match self.bootstrap.identity() {
                // Keep waiting until each address has responded or failed.
                _ if self.responses.len() < contacts.len() => {}
                Some(cluster_identity) => {
                    return self.check_cluster_id(cluster_identity).map(|()| cluster_identity.clone());
                }
                None => self.report_status(),
            }
        }
    }

    /// Fails if the peers agree that they belong to another cluster than `local`. That is the case if at least two
    /// bootstrapped peers responded, all of them have the same cluster ID, and that ID differs from the local one. A
    /// single such peer is not enough, because that peer may be the misconfigured one.
    fn check_cluster_id(&self, local: &ClusterIdentity) -> Result<(), StartError> {
        let bootstrapped = self.responses.values().flatten().filter_map(|info| match &info.state {
            BootstrapState::Bootstrapped(cluster_identity) => Some((info.member.node.0, cluster_identity.cluster)),
            _ => None,
        });
        let (nodes, clusters): (BTreeSet<u16>, BTreeSet<u128>) = bootstrapped.unzip();
        match Vec::from_iter(clusters)[..] {
            [remote_id] if remote_id != local.cluster && nodes.len() > 1 => Err(StartError::Cluster(format!(
                "the data directory {} belongs to another cluster ({:032x}) than nodes {:?} ({remote_id:032x}). \
                 Start this node with its data directory for that cluster, or correct the peer addresses.",
                self.dir.path().display(),
                local.cluster,
                Vec::from_iter(nodes)
            ))),
            _ => Ok(()),
        }
    }

    /// Passes a peer's `NodeInfo` to the state machine and persists any change of the bootstrap state.
    fn on_node_info(&mut self, info: &NodeInfo) -> Result<(), StartError> {
        if let Some(state) = self.bootstrap.on_node_info(self.clock.now().mono, info).map_err(to_start_error)? {
            self.dir.set_bootstrap_state(state.clone())?;
        }
        Ok(())
    }

    /// Handles the response or error from the peer at `addr`. Fails if the response shows that this node is
    /// misconfigured.
    fn on_response(&mut self, addr: &str, response: Result<NodeInfo, RpcTransportError>) -> Result<(), StartError> {
        let lowest_id_addr = self.options.nodes.iter().min().map(|(_, addr)| addr);
        let is_from_bootstrap_node = !self.bootstrap.info().is_bootstrap_node()
            && self.options.join.iter().chain(lowest_id_addr).any(|candidate| candidate == addr);
        let listed = self.options.nodes.iter().find(|(_, candidate)| candidate == addr);
        match &response {
            // Once the cluster is bootstrapped, the stored identity proves that the node ID is right. The address is
            // then stale, as with DNS after pods have moved, and the link opens when the address is right again.
            Ok(info)
                if info.member == self.bootstrap.info().member
                    && listed.is_some()
                    && self.bootstrap.identity().is_none() =>
            {
                let (local_id, listed) = (info.member.node, listed.map_or(0, |(id, _)| id.0));
                return Err(StartError::Cluster(format!(
                    "this is node {local_id}, but the peer list assigns its address {addr} to node {listed}. \
                     Start it with --node-id {listed}, or correct the list."
                )));
            }
            Ok(info) => self.on_node_info(info)?,
            // The bootstrap node's secret is authoritative, so this node has the wrong secret. If the mismatch is with
            // any other peer, either side could be wrong, and the next arm retries.
            Err(error @ RpcTransportError::SecretMismatch)
                if is_from_bootstrap_node && self.bootstrap.identity().is_none() =>
            {
                return Err(StartError::Cluster(format!("cannot join the node at {addr}: {error}.")));
            }
            // Other errors are retried at the next tick, and `report_status` shows them.
            Err(_) => {}
        }
        self.responses.insert(addr.to_owned(), response);
        Ok(())
    }

    /// Describes which nodes the bootstrap is waiting for. If the description has changed, prints it and passes it to
    /// the health probes.
    fn report_status(&self) {
        let mut infos = [self.bootstrap.info()].into_iter().chain(self.responses.values().flatten());
        let bootstrap_node = infos.find(|info| info.is_bootstrap_node());
        let waiting_for = match (bootstrap_node, &self.options.plan) {
            (Some(bootstrap_node), _) => describe_missing(bootstrap_node),
            (None, BootstrapPlan::List(nodes)) => format!("node {}, the bootstrap node", nodes[0]),
            (None, _) => "the bootstrap node (--join must point to the node started with --nodes)".to_owned(),
        };
        let message = format!("the cluster is not bootstrapped yet: waiting for {waiting_for}");
        // Hide the connection error of a node that the bootstrap node has already discovered, because that node is
        // running.
        let is_missing =
            |addr: &str| !bootstrap_node.is_some_and(|info| info.discovered.iter().any(|m| m.addr == addr));
        let errors = self.responses.iter().filter_map(|(addr, response)| {
            let error = response
                .as_ref()
                .err()
                .filter(|error| **error == RpcTransportError::SecretMismatch || is_missing(addr))?;
            Some(format!("\n            {addr}: {error}{}", remedy(error)))
        });
        let message = errors.fold(message, |text, line| text + &line);
        if *self.status.borrow() != message {
            print_line(&format!("cluster     {message}"));
            self.status.send_replace(message);
        }
    }
}

/// Converts `error` to a `StartError`. Three setting mismatches get their own messages: a different backup, a different
/// number of skipped seqs and an old settings revision.
fn to_start_error(error: ClusterJoinError) -> StartError {
    match error {
        ClusterJoinError::SettingMismatch { node, key, local, remote } if key == BACKUP_KEY => {
            StartError::Cluster(format!(
                "this node begins with {local}, and node {node} with {remote}. Restore the same backup into an empty \
                 data directory for every node of the new cluster."
            ))
        }
        ClusterJoinError::SettingMismatch { node, key, local, remote } if key == SKIPPED_SEQS_KEY => {
            StartError::Cluster(format!(
                "the number of skipped seqs is {local} on this node, and {remote} on node {node}. Restore the backup \
                 with the same --seq-skip for every node of the new cluster."
            ))
        }
        other => detect_old_revision(other).into(),
    }
}

/// Returns `OldRevision` if `error` says that this node's settings revision is lower than the peer's, because that
/// mismatch has its own remedy. Returns any other error unchanged.
fn detect_old_revision(error: ClusterJoinError) -> ClusterJoinError {
    let ClusterJoinError::SettingMismatch { key, local, remote, .. } = &error else { return error };
    match (local.parse::<u64>(), remote.parse()) {
        (Ok(local_revision), Ok(remote_revision)) if key == REVISION_KEY && local_revision < remote_revision => {
            ClusterJoinError::OldRevision(remote_revision)
        }
        _ => error,
    }
}

/// Returns a hint to append to `error`, or an empty string if the error already explains itself.
fn remedy(error: &RpcTransportError) -> &'static str {
    match error {
        RpcTransportError::SecretMismatch => "",
        RpcTransportError::Failed(error) if error.starts_with(explain::PREFIX) => "",
        RpcTransportError::Failed(_) => {
            " (check that the node is running and that this is its peer port, 11110 by default)"
        }
    }
}

/// Describes the nodes that `bootstrap_node` is still waiting for.
fn describe_missing(bootstrap_node: &NodeInfo) -> String {
    let discovered: Vec<u16> = bootstrap_node.discovered.iter().map(|m| m.node.0).collect();
    match (&bootstrap_node.plan, bootstrap_node.plan.size().unwrap_or(0).saturating_sub(discovered.len())) {
        (_, 0) => format!("nodes {discovered:?} to agree"),
        (BootstrapPlan::List(nodes), _) => {
            let absent = nodes.iter().filter(|node| !discovered.contains(&node.0));
            absent.map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ")
        }
        (_, remaining) => format!(
            "{remaining} more in addition to nodes {discovered:?}; start them with --join {}",
            bootstrap_node.member.addr
        ),
    }
}
