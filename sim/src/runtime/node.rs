//! Simulated hosts and process startup. This module connects the production reactors (the event loops of the shards)
//! and peer links to the simulated disk and network.
//!
//! If the run executes a `sim` scenario, `Cluster::bridge` is set. The simulator's `World` then provides the disks,
//! incarnation numbers and shard configurations.

use super::bridge::DiskHandle;
use super::cluster::Cluster;
use super::link_tester::LinkTester;
use super::observed_shard::ObservedShard;
use super::plan::RuntimeMutant;
use super::recorder::{RecordedMachine, ShardLocation, TraceRecorder};
use super::store::{DiskBackend, HostDisk, Storage, lock};
use crate::world::process::CLUSTER_ID;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use tokio::net::TcpListener;
use tokio::sync::watch;
use wukong_check::rng::Rng;
use wukong_core::ids::{Incarnation, NodeId, ShardId, ShardMap, StoreId};
use wukong_core::raft::config::Replica;
use wukong_core::rng::Seed;
use wukong_core::state_machine::{LifecycleState, StateMachine};
use wukong_core::store::topology::Topology;
use wukong_core::{BootInfo, Shard};
use wukong_net::inbox::Inbox;
use wukong_net::io_threads::IoThreads;
use wukong_net::peers::{self, LocalProcess, PeerLimits, Peers, PeersConfig, RemotePeer};
use wukong_net::reactor::listen::Acceptor;
use wukong_net::reactor::{HaltCallback, Reactor, ReactorParts};
use wukong_util::access::TrustedProxies;
use wukong_util::clock::Clock;

const TCP_PORT: u16 = 5100;
const WEBSOCKET_PORT: u16 = 5200;
pub(super) const PEER_PORT: u16 = 11110;
const SOCKETS_MAX: usize = 1_000;

/// The simulated host of one node. It outlives the processes that run on it.
pub struct Host {
    /// Node ID, starting at 1.
    pub id: u16,
    /// Number of shards that each process runs.
    pub shards: u8,
    /// The host's disk. In a scenario, `World` holds the disk contents instead, and only the `incarnation` field of
    /// this disk is used.
    pub disk: Arc<HostDisk>,
    /// The running process, or `None` while the node is down.
    pub process: Mutex<Option<Process>>,
}

/// Handles to a running process.
#[derive(Clone)]
pub struct Process {
    /// Number of times that the node has started, including the start of this process.
    pub incarnation: u64,
    /// The inbox of each shard.
    pub inboxes: Vec<Arc<Inbox>>,
    /// The lifecycle state of each shard.
    pub states: Vec<watch::Receiver<LifecycleState>>,
    /// The links to the other nodes, or `None` on a standalone node.
    pub peers: Option<Peers>,
}

impl Host {
    /// Creates a host with an empty disk and no running process.
    #[must_use]
    pub fn new(id: u16, shards: u8) -> Self {
        Self { id, shards, disk: Arc::default(), process: Mutex::default() }
    }

    /// Returns the host's IP address, `10.0.0.<id>`.
    #[must_use]
    pub fn ip(&self) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(10, 0, 0, self.id as u8))
    }

    /// Returns the address on which `shard` accepts TCP clients. Each shard has its own port, because shards cannot
    /// share a madsim listener.
    #[must_use]
    pub fn tcp_addr(&self, shard: u8) -> SocketAddr {
        (self.ip(), TCP_PORT + u16::from(shard)).into()
    }
}

/// Main task of a process on the host with this index. Starts the storage task, the peer links and one reactor per
/// shard, then runs until the process is killed.
pub async fn run_process(cluster: Arc<Cluster>, index: usize) {
    let host = &cluster.hosts[index];
    let incarnation = match &cluster.bridge {
        Some(bridge) => bridge.with_world(|w| w.incarnation(index)),
        None => host.disk.incarnation.load(Ordering::Relaxed) + 1,
    };
    host.disk.incarnation.store(incarnation, Ordering::Relaxed);
    cluster.recorder.record_message(format_args!("n{}.{incarnation} starts", host.id));
    let fork = |name: &str| Rng::fork(cluster.plan.seed, name, u64::from(host.id) << 32 | incarnation);
    let mut secret_rng = fork("secrets");
    let inboxes: Vec<Arc<Inbox>> = (0..host.shards).map(|_| Arc::default()).collect();
    let disk: Arc<dyn DiskBackend> = match cluster.bridge.clone() {
        Some(bridge) => Arc::new(DiskHandle { bridge, node: index, incarnation }),
        None => host.disk.clone(),
    };
    let storage = Storage::new(disk, inboxes.clone(), fork("disk"), cluster.plan.mutant);
    tokio::spawn(storage.clone().run());

    let (shutdown_tx, shutdown_rx) = watch::channel(false);
    let mut peers = None;
    if cluster.hosts.len() > 1 {
        let listener = TcpListener::bind((host.ip(), PEER_PORT)).await.expect("the port is free");
        let links = Peers::new(peers_config(&cluster, index, incarnation, secret_rng.bytes32()), inboxes.clone());
        tokio::spawn(peers::run(links.clone(), Arc::new(listener), IoThreads::default(), shutdown_rx));
        peers = Some(links);
    }

    let resources = ShardResources {
        ip: host.ip(),
        storage,
        clock: Clock::start(),
        inboxes: inboxes.clone(),
        peers: peers.clone(),
        // The simulated hosts all link to each other, so only the shards follow the topology.
        topology: watch::channel(None).0,
        on_halt: halt_callback(&cluster, index),
        recorder: cluster.recorder.clone(),
    };
    let mut states = Vec::new();
    for shard in (0..host.shards).map(ShardId) {
        let location = ShardLocation { node: host.id, incarnation, shard };
        states.push(match cluster.bridge.clone() {
            Some(bridge) => {
                let seed = Seed { keys: secret_rng.bytes32(), jitter: secret_rng.bytes32() };
                let config = bridge.with_world(|w| w.shard_config(index, shard.0));
                let boot = BootInfo { store: cluster.replica(index).store, incarnation: Incarnation(incarnation) };
                let machine =
                    Shard::new(config, boot, seed, resources.clock.now()).expect("shard configuration is valid");
                let machine = ObservedShard::new(machine, bridge, index, incarnation, shard, cluster.plan.mutant);
                resources.spawn_reactor(location, machine).await
            }
            None => {
                let swap_frames = cluster.plan.mutant == Some(RuntimeMutant::OutOfOrder);
                let rng = fork(if shard.0 == 0 { "first counter" } else { "second counter" });
                let machine =
                    LinkTester::new(location, cluster.recorder.clone(), cluster.link_stats.clone(), rng, swap_frames);
                resources.spawn_reactor(location, machine).await
            }
        });
    }
    *lock(&host.process) = Some(Process { incarnation, inboxes, states, peers });
    // Wait until madsim kills the process. `shutdown_tx` must stay alive until then, so that the peer links keep
    // running.
    std::future::pending::<()>().await;
    drop(shutdown_tx);
}

/// The parts that the reactors of one process share. Most fields are those of [`ReactorParts`].
pub(super) struct ShardResources {
    /// The IP address of the host.
    pub ip: IpAddr,
    pub storage: Arc<Storage>,
    pub clock: Clock,
    pub inboxes: Vec<Arc<Inbox>>,
    pub peers: Option<Peers>,
    pub topology: watch::Sender<Option<Arc<Topology>>>,
    pub on_halt: HaltCallback,
    pub recorder: Arc<TraceRecorder>,
}

impl ShardResources {
    /// Starts the reactor of the shard at `location`, and returns a receiver for its lifecycle state.
    pub async fn spawn_reactor(
        &self,
        location: ShardLocation,
        machine: impl StateMachine,
    ) -> watch::Receiver<LifecycleState> {
        let shard = location.shard;
        let listen = |first_port: u16| TcpListener::bind((self.ip, first_port + u16::from(shard.0)));
        let tcp = Acceptor::new(listen(TCP_PORT).await.expect("the port is free"));
        let websocket = Acceptor::new(listen(WEBSOCKET_PORT).await.expect("the port is free"));
        let (state, receiver) = watch::channel(LifecycleState::default());
        let parts = ReactorParts {
            shard,
            hooks: None,
            store: Box::new(self.storage.shard_store(shard)),
            clock: self.clock,
            inboxes: self.inboxes.clone(),
            tcp,
            websocket,
            tls_ports: Vec::new(),
            sockets_max: SOCKETS_MAX,
            origins: Arc::default(),
            // Clients connect directly, so no proxy is trusted.
            proxies: Arc::new(TrustedProxies(Some(Vec::new()))),
            refusal_log: Arc::default(),
            keepalive_interval: wukong_net::reactor::keepalive::KEEPALIVE_INTERVAL,
            handshake_timeout: wukong_net::reactor::HANDSHAKE_TIMEOUT,
            peers: self.peers.clone(),
            state,
            topology: self.topology.clone(),
            on_halt: self.on_halt.clone(),
        };
        let machine = RecordedMachine { machine, recorder: self.recorder.clone(), location, spins: Default::default() };
        tokio::spawn(Reactor::new(Box::new(machine), parts).run());
        receiver
    }
}

impl Cluster {
    /// Returns the node ID and store ID of the node with index `node`, which starts at 0.
    #[must_use]
    pub fn replica(&self, node: usize) -> Replica {
        match &self.bridge {
            Some(bridge) => bridge.with_world(|w| w.node_replica(node)),
            None => Replica { node: NodeId(node as u16 + 1), store: StoreId((1 << 64) | (node as u128 + 1)) },
        }
    }
}

/// Returns the callback that runs when a shard halts after a storage failure.
///
/// A scenario can inject disk failures, so a halt is expected in a scenario: the process exits and is restarted.
/// Without a scenario, the disks never fail, so a halt is a violation.
fn halt_callback(cluster: &Arc<Cluster>, index: usize) -> HaltCallback {
    let cluster = cluster.clone();
    Arc::new(move |shard, fault| match &cluster.bridge {
        Some(bridge) => bridge.with_world(|w| w.on_shard_halted(index, shard.0)),
        None => {
            cluster.recorder.report_violation(format!("HALT shard {shard}: {fault}"));
            panic!("shard {shard} halted: {fault}");
        }
    })
}

fn peers_config(cluster: &Cluster, index: usize, incarnation: u64, seed: [u8; 32]) -> PeersConfig {
    let host = &cluster.hosts[index];
    let others = (0..cluster.hosts.len()).filter(|n| *n != index);
    let remote =
        |n: usize| RemotePeer { addr: SocketAddr::new(cluster.hosts[n].ip(), PEER_PORT).to_string(), store: None };
    let shard_map = match &cluster.bridge {
        Some(bridge) => bridge.with_world(|w| w.shard_config(index, 0).shard_map()),
        None => ShardMap::modulo(host.shards),
    };
    PeersConfig {
        admission: peers::Admission::default(),
        local: LocalProcess {
            cluster: CLUSTER_ID,
            node: cluster.replica(index).node,
            store: cluster.replica(index).store,
            incarnation: Incarnation(incarnation),
            shard_map,
        },
        secrets: peers::ClusterSecrets::new("secret of the world"),
        ordinal: index as u8,
        peers: others.map(|n| (cluster.replica(n).node, remote(n))).collect(),
        seed,
        limits: PeerLimits::default(),
    }
}
