//! The process of a simulated node. It assembles the production parts in the order of `runtime/src/node/start.rs`.

use super::Deployment;
use super::expected::{FILE_TIMEOUTS, SimBucket};
use super::host::{Host, Restriction};
use super::options::NodeOptions;
use crate::runtime::node::ShardResources;
use crate::runtime::recorder::ShardLocation;
use crate::runtime::store::{Storage, lock};
use anyhow::{Result, bail, ensure};
use futures_util::future::BoxFuture;
use serde_json::Value;
use std::convert::Infallible;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use tokio::net::TcpListener;
use tokio::sync::watch;
use wukong_check::rng::Rng;
use wukong_core::config::FeatureLevels;
use wukong_core::error::Refusal;
use wukong_core::ids::{ShardId, ShardMap};
use wukong_core::limits::STORE_CHECK_WAIT;
use wukong_core::page_sizes::PageSizes;
use wukong_core::raft::config::Replica;
use wukong_core::rng::Seed;
use wukong_core::store::defaults::DefaultsChoice;
use wukong_core::store::levels::stored_level;
use wukong_core::{BootInfo, Shard, ShardConfig};
use wukong_dir::dir::{PLUGINS_FILE, RESTORED_FILE};
use wukong_dir::{DataDir, file};
use wukong_maintenance::file_sweep::FileSweep;
use wukong_maintenance::retention::{NodeData, Residue, Retention, Subject};
use wukong_member::bootstrap::{self, BootstrapResult, PeerPort};
use wukong_member::links::{LinkParts, Links, follow_topology};
use wukong_member::{ClusterFiles, MemberConfig, MemberError, RestoreSummary};
use wukong_net::cluster::{Cluster, ProcessInfo};
use wukong_net::inbox::Inbox;
use wukong_net::io_threads::IoThreads;
use wukong_net::peers::{self, IncomingRpcs, Listener, LocalProcess, PeerLimits};
use wukong_net::rpc;
use wukong_net::shards::{ShardApi, Shards};
use wukong_util::clock::Clock;

/// The delay between two retention passes, and between two sweeps.
const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(2);

/// Handles to a process that has started its shards.
#[derive(Clone)]
pub(super) struct Process {
    pub core: Arc<dyn ShardApi>,
    pub cluster: Arc<Cluster>,
    pub retention: Arc<Retention>,
}

impl Process {
    pub fn is_ready(&self) -> bool {
        self.core.not_ready_reason().is_none()
    }

    pub fn replica(&self) -> Replica {
        self.cluster.info.member.replica()
    }

    /// Returns whether this store has a replica of a slot other than the cluster slot.
    pub fn has_message_replica(&self) -> bool {
        let topology = self.cluster.topology();
        let mut placements = topology.placements().filter(|(slot, _)| *slot != topology.cluster_slot());
        placements.any(|(_, placement)| placement.target.voters.contains(&self.replica()))
    }

    pub fn describe(&self) -> String {
        let topology = self.cluster.topology();
        let states = Vec::from_iter(topology.nodes.iter().map(|record| (record.replica.node.0, record.state)));
        format!(
            "ready {}, topology {} {states:?}, unfinished {}, unlinked {:?}, {:?}",
            self.is_ready(),
            topology.version,
            topology.has_unfinished_work(),
            self.cluster.unlinked_nodes(),
            self.core.health().problem()
        )
    }
}

/// Runs a process on `host`, until it exits with an error.
pub(super) async fn run(deployment: &Arc<Deployment>, host: &Arc<Host>) -> Result<Infallible> {
    let options = host.options();
    let mut rng = Rng::new(deployment.between(0, u64::from(u32::MAX)));
    let mut dir = DataDir::open(&host.dir, options.id, options.cluster)?;
    bootstrap::check_directory(&dir, Some(&options.peers))?;
    let listener = Arc::new(TcpListener::bind(host.peer_socket()).await?);
    let membership = become_member(deployment, host, &mut dir, listener.clone(), rng.bytes32()).await?;
    let config = shard_config(deployment, host, &dir, &membership)?;
    deployment.on_shards_starting(host, &dir);
    if host.state().restriction == Restriction::NoShards {
        deployment.recorder.report_violation(format!("ADMISSION {host} starts its shards, but must wait or exit"));
    }

    let inboxes: Vec<Arc<Inbox>> = (0..options.shards).map(|_| Arc::default()).collect();
    let (topology, adopted_topologies) = watch::channel(None);
    let parts = LinkParts {
        local: local_process(&options, &dir, config.shard_map()),
        options: &options.peers,
        limits: PeerLimits::default(),
        api_addr: String::new(),
        restore_info: Value::Null,
        restore_epoch: 0,
        inboxes: &inboxes,
        adopted_topologies: adopted_topologies.clone(),
        seed: rng.bytes32(),
    };
    let (links, incoming_rpcs) = Links::new(parts, membership);
    tokio::spawn(peers::run(links.peers.clone(), listener, IoThreads::default(), links.shutdown.subscribe()));
    tokio::spawn(serve_rpcs(links.cluster.clone(), incoming_rpcs));
    let storage = Storage::new(host.disk.clone(), inboxes.clone(), Rng::new(rng.below(u64::MAX)), None);
    tokio::spawn(storage.clone().run());
    let resources = ShardResources {
        ip: host.peer_socket().ip(),
        storage,
        clock: Clock::start(),
        inboxes: inboxes.clone(),
        peers: Some(links.peers.clone()),
        topology,
        on_halt: Arc::new(|shard, fault| panic!("shard {shard} has halted: {fault}")),
        recorder: deployment.recorder.clone(),
    };
    let boot = BootInfo { store: dir.identity().store, incarnation: dir.incarnation() };
    let mut states = Vec::new();
    for shard in (0..options.shards).map(ShardId) {
        let seed = Seed { keys: rng.bytes32(), jitter: rng.bytes32() };
        let machine = Shard::new(ShardConfig { shard, ..config.clone() }, boot, seed, resources.clock.now())?;
        let location = ShardLocation { node: host.number.into(), incarnation: boot.incarnation.0, shard };
        states.push(resources.spawn_reactor(location, machine).await);
    }
    let core = Arc::new(Shards { slots: config.slots, shard_map: config.shard_map(), inboxes, states: states.clone() });
    let retention = start_maintenance(deployment, core.clone(), options.shards);
    host.state().process = Some(Process { core, cluster: links.cluster.clone(), retention });

    // One task polls both futures, because tokio wakes the receivers of a `watch` channel in a random order.
    let dir = Arc::new(dir);
    tokio::select! {
        biased;
        error = links.wait_for_error(&states, &dir) => Err(error.into()),
        () = follow_topology(adopted_topologies, dir.clone(), links.cluster.clone()) => bail!("the shards have exited"),
    }
}

async fn become_member(
    deployment: &Deployment,
    host: &Host,
    dir: &mut DataDir,
    listener: Listener,
    seed: [u8; 32],
) -> Result<BootstrapResult, MemberError> {
    let options = host.options();
    let config = MemberConfig {
        node_id: options.id,
        peers: &options.peers,
        cluster: options.cluster,
        slots: deployment.plan.slots,
        shared_settings: &options.settings,
        settings_revision: options.revision,
        manager_token: Some(options.manager_token),
        defaults: &DefaultsChoice::default(),
        supported_level: options.supported_level,
        files: &EmptyFiles,
        print_line: &|line| deployment.log(format_args!("{host}: {line}")),
    };
    let port = PeerPort { listener, tls: None, unauthenticated_max: PeerLimits::default().unauthenticated_max };
    bootstrap::run(&config, dir, port, &host.status, seed).await
}

/// Opens the database, and returns the configuration of shard 0.
fn shard_config(deployment: &Deployment, host: &Host, dir: &DataDir, member: &BootstrapResult) -> Result<ShardConfig> {
    let options = host.options();
    if !dir.has_database() {
        host.create_database();
    }
    // The marker exists only until the first start after a restore.
    let _ = std::fs::remove_file(host.dir.join(RESTORED_FILE));
    let stored = stored_level(&*lock(&host.disk.contents))?;
    ensure!(stored <= options.supported_level, "the data directory uses feature level {stored}");
    Ok(ShardConfig {
        node: options.id,
        shards: options.shards,
        slots: deployment.plan.slots,
        topology: dir.topology(),
        peer_addr: member.reported_addr.clone().unwrap_or_default(),
        cluster: member.state.identity.cluster,
        state: Some(member.state.clone()),
        levels: FeatureLevels { supported: options.supported_level, stored, initial: member.info.feature_level },
        store_check_wait: STORE_CHECK_WAIT,
        dedup_bytes_max: 64 << 10,
        // The maintenance jobs must need several pages.
        page_sizes: PageSizes { rows: 2, delete: 2, hook_rows: 2, ..PageSizes::default() },
        ..ShardConfig::default()
    })
}

fn local_process(options: &NodeOptions, dir: &DataDir, shard_map: ShardMap) -> LocalProcess {
    let identity = dir.identity();
    let incarnation = dir.incarnation();
    LocalProcess { cluster: identity.cluster.0, node: options.id, store: identity.store, incarnation, shard_map }
}

/// Serves the node RPCs. The `api_addr` in a [`ProcessInfo`] names the store, so that the caller can check it.
async fn serve_rpcs(cluster: Arc<Cluster>, requests: IncomingRpcs) {
    let info = ProcessInfo {
        addresses: <_>::default(),
        intranet_tcp_addr: String::new(),
        api_addr: cluster.info.member.store.0.to_string(),
        version: String::new(),
        uptime: String::new(),
        connections: 0,
        clock: <_>::default(),
        error: String::new(),
        impairment: None,
        settings: <_>::default(),
        names_no_peers: false,
    };
    let handle = |request: bytes::Bytes| {
        let cluster = cluster.clone();
        let info = info.clone();
        let request = rpc::decode(&request).expect("the simulated nodes send only requests about the cluster");
        async move { cluster.handle_rpc(request, async { info }, || Value::Null).await }
    };
    cluster.clone().serve_rpc(requests, handle).await;
}

fn start_maintenance(deployment: &Arc<Deployment>, core: Arc<dyn ShardApi>, shards: u8) -> Arc<Retention> {
    let slots = deployment.plan.slots;
    let retention = Retention::new(core.clone(), slots, shards, EmptyFiles);
    tokio::spawn(retention.clone().run_periodically(MAINTENANCE_INTERVAL));
    let bucket = SimBucket(deployment.clone());
    tokio::spawn(async move {
        let interval = MAINTENANCE_INTERVAL;
        FileSweep { core: &*core, slots, timeouts: FILE_TIMEOUTS, interval, bucket: &bucket }.run_periodically().await;
    });
    retention
}

/// The files of a node without a restore history, plugins, RocksDB files and a search index.
struct EmptyFiles;

impl ClusterFiles for EmptyFiles {
    fn read_restore_summary(&self, _: &Path) -> Result<RestoreSummary, MemberError> {
        self.decode_restore_summary(&Value::Null)
    }

    fn decode_restore_summary(&self, _: &Value) -> Result<RestoreSummary, MemberError> {
        Ok(RestoreSummary { skip_setting: "0".to_owned(), is_restored: false })
    }

    fn write(&self, dir: &Path, _: &Value, _: Value) -> Result<(), MemberError> {
        Ok(file::write_atomic(dir, PLUGINS_FILE, b"")?)
    }
}

impl NodeData for EmptyFiles {
    fn compact_database(&self) -> BoxFuture<'_, Result<[u64; 2], Refusal>> {
        Box::pin(async { Ok([0, 0]) })
    }

    fn prune_index(&self, _: bool) -> BoxFuture<'_, Result<(), Refusal>> {
        Box::pin(async { Ok(()) })
    }

    fn purge_indexes(&self, _: Subject) -> BoxFuture<'_, Result<Residue, Refusal>> {
        Box::pin(async { Ok(Residue::default()) })
    }
}
