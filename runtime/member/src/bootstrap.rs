//! Makes this node a member of its cluster, at each start and before any shard runs.
//!
//! An empty node bootstraps a new cluster together with other empty nodes, or joins the cluster if it already exists. A
//! node that is already a member waits for one response or error from each peer, to compare settings and to get
//! the latest topology. If that topology has retired its store, the node fails to start, or joins again after a repair.

mod driver;
mod join;
mod status;

use crate::address::{self, StartAddrs};
use crate::{MemberConfig, MemberError, PeerOptions};
use driver::{BootstrapDriver, Membership};
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::sync::watch;
use wukong_api::bootstrap::{
    BACKUP_KEY, BootstrapPlan, BootstrapState, ClusterJoinError, Member, NodeInfo, SKIPPED_SEQS_KEY, SLOT_COUNT_KEY,
    SharedSettings,
};
use wukong_api::ids::NodeId;
use wukong_api::store::cluster::ClusterState;
use wukong_api::store::topology::Topology;
use wukong_dir::dir::{DataDir, restored_from};
use wukong_net::peers::{IncomingRpcs, Listener, RpcTransport, fingerprint};
use wukong_net::tls::Credentials;

/// The peer port of a starting node.
pub struct PeerPort {
    /// The socket. It is closed when the bootstrap ends, so the caller must keep a duplicate for the links.
    pub listener: Listener,
    /// The credentials of the port, if it uses TLS.
    pub tls: Option<Arc<Credentials>>,
    /// The maximum number of unauthenticated connections. It must be the full limit that also applies after startup,
    /// because a peer that finishes bootstrap before this node immediately opens all connections of its link.
    pub unauthenticated_max: usize,
}

/// The results of bootstrap that the rest of the startup needs.
pub struct BootstrapResult {
    /// The state that this node expects to find in the cluster slot, the Raft group that stores the cluster identity
    /// and the shared settings.
    pub state: ClusterState,
    /// The topology that the data directory has stored. It admits this node's store.
    pub topology: Topology,
    /// Whether the topology admits other nodes, and all of them have responded. Otherwise a newer one may exist.
    pub is_topology_confirmed: bool,
    /// The nodes that were already running when they responded.
    pub running_nodes: Vec<NodeId>,
    /// The configured or newly confirmed peer address, which the topology must get. `None` keeps the topology's.
    pub reported_addr: Option<String>,
    /// The info with which this node introduces itself.
    pub info: NodeInfo,
    pub(crate) rpc_transport: Arc<RpcTransport>,
    pub(crate) incoming_rpcs: IncomingRpcs,
}

/// Checks that the data directory can be used with `peers`, which is `None` for a standalone node.
///
/// # Errors
/// The data of a standalone node can only become a cluster of one, because no other replica has it. A cluster member
/// cannot run standalone, because its data would diverge from that of the other members.
pub fn check_directory(dir: &DataDir, peers: Option<&PeerOptions>) -> Result<(), MemberError> {
    dir.check_not_second_cluster()?;
    let path = dir.path().display();
    // A newly restored directory has a database too, but all nodes of the new cluster restore the same one.
    let was_used = dir.has_database() && restored_from(dir.path())?.is_none();
    // A node that names no peers waits for `wukongim init` instead.
    let needs_init = |peers: &PeerOptions| peers.plan != BootstrapPlan::Count(1) && !dir.is_init_requested();
    match (*dir.bootstrap_state() == BootstrapState::Free, peers) {
        (true, Some(peers)) if was_used && needs_init(peers) => Err(MemberError::Cluster(format!(
            "the data directory {path} was used by a standalone node and may contain messages. To create a new cluster \
             from it, run `wukongim init` once. If the cluster already exists, use this node's current data directory \
             or an empty one."
        ))),
        (true, None) if dir.is_init_requested() => Err(MemberError::Cluster(format!(
            "`wukongim init` was run for the data directory {path}, but the node has no cluster secret. Set \
             --cluster-secret, or delete the file INIT in that directory to run standalone."
        ))),
        (false, None) => Err(MemberError::Cluster(format!(
            "the data directory {path} belongs to a cluster and cannot be used standalone. Start the node with its \
             cluster secret as before, or use a separate data directory for a standalone node."
        ))),
        _ => Ok(()),
    }
}

/// Returns the settings that must be equal on all nodes with the same settings revision. While they differ, logins and
/// send permissions depend on which node is the leader (docs/operations/changing-settings.md).
fn shared_settings(config: &MemberConfig<'_>, secret: &str) -> SharedSettings {
    let mask = |token: &str| format!("one with the fingerprint {:016x}", fingerprint(secret, token));
    let token = config.manager_token.map_or_else(|| "not set".to_owned(), mask);
    let mut settings = config.shared_settings.clone();
    settings.extend([("managerToken".to_owned(), token), (SLOT_COUNT_KEY.to_owned(), config.slots.to_string())]);
    settings
}

/// Runs until this node is a member of a cluster. Meanwhile, serves node RPCs on `port`, and sends the reason for the
/// wait to `status`. `seed` is the RNG seed for handshake nonces. The future is safe to cancel at any time.
///
/// # Errors
/// Fails if the node cannot become a member with this configuration and data directory.
pub async fn run(
    config: &MemberConfig<'_>,
    dir: &mut DataDir,
    port: PeerPort,
    status: &watch::Sender<String>,
    seed: [u8; 32],
) -> Result<BootstrapResult, MemberError> {
    let options = config.peers;
    let bound = port.listener.local_addr().map_err(MemberError::listen)?;
    let (rpc_transport, mut incoming_rpcs) =
        RpcTransport::new(config.node_id, options.secrets.clone(), &seed, port.tls);
    let become_member = async {
        loop {
            leave_retired_store(config, dir)?;
            let info = local_info(config, dir, bound).await?;
            let stored_addr = dir.stored_addr()?;
            let current = address::current(options, stored_addr.as_deref(), bound).await;
            let addrs = StartAddrs { current: &current, stored: stored_addr.as_deref() };
            let driver = BootstrapDriver::new(config, dir, info, addrs, status)?;
            if let Some(membership) = driver.run(&rpc_transport, &mut incoming_rpcs).await?
                && membership.topology.admits(membership.info.member.replica())
            {
                return Ok::<_, MemberError>((membership, current));
            }
        }
    };
    let serve = rpc_transport.clone().serve_rpc_only(port.listener, port.unauthenticated_max);
    let (membership, current_addr) = tokio::select! {
        biased;
        membership = become_member => membership?,
        Err(e) = serve => return Err(MemberError::listen(e)),
    };
    let Membership { identity, topology, mut info, is_topology_confirmed, running_nodes, names_only_itself } =
        membership;
    dir.check_cluster(config.cluster)?;
    let confirmed_addr = dir.confirmed_addr().filter(|addr| *addr == current_addr);
    let reported_addr = options.addr.clone().or(confirmed_addr);
    dir.finish_confirmation(&current_addr)?;
    // The status warns of a node with a `Count` plan, because it can ask no other node at its next start.
    info.plan = if names_only_itself { BootstrapPlan::Count(1) } else { options.plan.clone() };
    info.settings.remove(BACKUP_KEY);
    if let Some(addr) = reported_addr.clone().or_else(|| known_addr(options, dir)) {
        info.member.addr = addr;
    }
    let state = ClusterState::new(identity, config.settings_revision, info.settings.clone());
    Ok(BootstrapResult {
        state,
        topology,
        is_topology_confirmed,
        running_nodes,
        reported_addr,
        info,
        rpc_transport,
        incoming_rpcs,
    })
}

/// Fails if the stored topology has retired the store of `dir`. After a repair, gives `dir` a new store instead.
fn leave_retired_store(config: &MemberConfig<'_>, dir: &mut DataDir) -> Result<(), MemberError> {
    match dir.topology().and_then(|topology| ClusterJoinError::for_retired(&topology, dir.identity().replica())) {
        None => Ok(()),
        Some(ClusterJoinError::Repaired(_)) => {
            let target = dir.archive_store()?;
            (config.print_line)(&format!(
                "cluster     repair: the retired data is now in {}, and this node joins again with a new store.\n\
                 \x20           Delete that directory when `wukongim cluster status` succeeds.",
                target.display()
            ));
            Ok(())
        }
        Some(error) => Err(error.into()),
    }
}

/// Returns the configured peer address of this node, or else the one in its topology.
///
/// A member does not detect its address again, because a wrong result would replace an address that works.
fn known_addr(options: &PeerOptions, dir: &DataDir) -> Option<String> {
    options.addr.clone().or_else(|| Some(dir.topology()?.node(dir.identity().node)?.addr.clone()))
}

/// Returns the info with which this node introduces itself. `bound` is the address of its peer port.
async fn local_info(config: &MemberConfig<'_>, dir: &DataDir, bound: SocketAddr) -> Result<NodeInfo, MemberError> {
    let options = config.peers;
    let addr = match known_addr(options, dir) {
        Some(addr) => addr,
        None => address::detect(options, bound).await,
    };
    let mut settings = shared_settings(config, &options.secrets.current);
    // All replicas of a new channel must start its log at the same seq.
    let skipped_seqs = config.files.read_restore_summary(dir.path())?.skip_setting;
    settings.insert(SKIPPED_SEQS_KEY.to_owned(), skipped_seqs);
    if !matches!(dir.bootstrap_state(), BootstrapState::Bootstrapped(_)) {
        let backup = restored_from(dir.path())?;
        settings.insert(BACKUP_KEY.to_owned(), backup.map_or("no data".to_owned(), |name| format!("backup {name}")));
    }
    let member = Member { node: config.node_id, store: dir.identity().store, addr };
    let plan = if dir.is_init_requested() { BootstrapPlan::Count(1) } else { options.plan.clone() };
    let info = NodeInfo::new(member, plan, settings, dir.bootstrap_state().clone());
    let settings_revision = config.settings_revision;
    let supported_level = config.supported_level;
    let feature_level = dir.feature_level();
    Ok(NodeInfo { settings_revision, supported_level, feature_level, topology: dir.topology(), ..info })
}
