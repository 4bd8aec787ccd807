//! The simulator's one world over production nodes: its clients, scenario and oracles, while reactors run the shards.
//!
//! The world stays one value behind a lock, taken for an instant only. Its heap holds clients, faults and checks; a task runs it to
//! the simulated time and carries out its orders. Machines and disks of nodes tell it what happens ([`ObservedShard`], [`DiskHandle`]).
//!
//! [`ObservedShard`]: super::watch::Watched

use super::cluster::{self, Outcome};
use super::store::{DiskBackend, lock};
use crate::run::finish;
use crate::world::runtime_adapter::{RuntimeAdapter, RuntimeCommand, ShardMirror};
use crate::world::{Phase, RunOptions};
use bytes::Bytes;
use madsim::net::NetSim;
use madsim::runtime::{Handle, NodeHandle};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::{Notify, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until};
use wukong_check::history::ConnIx;
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_core::Completion;
use wukong_core::error::StoreFault;
use wukong_core::ids::Incarnation;
use wukong_core::store::{Load, WriteBatch};
use wukong_net::inbox::{Control, PendingCall};

/// Between the end of a process and the next start, at least.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(5);

/// The world, whose shards somebody else runs.
pub type World = crate::world::World<ShardMirror>;

/// See the module.
pub struct Bridge {
    world: Mutex<World>,
    start: Instant,
    /// There are orders, or an event that comes earlier.
    wakeup: Notify,
    /// What goes up the connections of clients.
    conn_senders: Mutex<BTreeMap<ConnIx, mpsc::UnboundedSender<Bytes>>>,
    /// Connections by the client's address.
    conns_by_address: Mutex<BTreeMap<SocketAddr, ConnIx>>,
}

impl Bridge {
    #[must_use]
    pub fn new(scenario: Scenario) -> Arc<Self> {
        Arc::new(Self {
            world: Mutex::new(World::with_runtime(scenario, RunOptions::default(), Some(RuntimeAdapter::default()))),
            start: Instant::now(),
            wakeup: Notify::new(),
            conn_senders: Mutex::default(),
            conns_by_address: Mutex::default(),
        })
    }

    /// Looks at the world, or changes it, as it is now.
    pub fn with_world<T>(&self, f: impl FnOnce(&mut World) -> T) -> T {
        let mut world = lock(&self.world);
        world.run_until(self.start.elapsed().as_nanos() as u64);
        let next = world.next_event_at();
        let result = f(&mut world);
        let has_earlier_event = world.next_event_at().is_some_and(|at| next.is_none_or(|next| at < next));
        if has_earlier_event || world.runtime.as_ref().is_some_and(|s| !s.commands.is_empty()) {
            self.wakeup.notify_one();
        }
        result
    }

    /// The connection of a client, by its address.
    #[must_use]
    pub fn conn_for_address(&self, peer: SocketAddr) -> Option<ConnIx> {
        lock(&self.conns_by_address).get(&peer).copied()
    }

    /// Whether the client still has the connection that was the first to come from this address.
    #[must_use]
    pub fn is_conn_open(&self, peer: SocketAddr) -> bool {
        self.conn_for_address(peer).is_some_and(|conn| lock(&self.conn_senders).contains_key(&conn))
    }

    fn to_instant(&self, ns: u64) -> Instant {
        self.start + Duration::from_nanos(ns)
    }

    /// Runs the heap and carries out what the world wants, until the run is over.
    async fn run_event_loop(self: Arc<Self>, cluster: Arc<cluster::Cluster>, client_host: NodeHandle) {
        loop {
            let (commands, next, finished) = self.with_world(|w| {
                let commands = w.runtime.as_mut().map(|s| std::mem::take(&mut s.commands)).unwrap_or_default();
                (commands, w.next_event_at(), w.phase == Phase::Finished)
            });
            for command in commands {
                self.execute(command, &cluster, &client_host);
            }
            let Some(next) = next.filter(|_| !finished) else { return };
            tokio::select! {
                biased;
                () = self.wakeup.notified() => {}
                () = sleep_until(self.to_instant(next)) => {}
            }
        }
    }

    fn execute(self: &Arc<Self>, command: RuntimeCommand, cluster: &Arc<cluster::Cluster>, client_host: &NodeHandle) {
        cluster.recorder.record_message(format_args!("{command:?}"));
        let (handle, net) = (Handle::current(), NetSim::current());
        match command {
            RuntimeCommand::Start(node) => {
                let (bridge, cluster) = (self.clone(), cluster.clone());
                tokio::spawn(async move { bridge.start_process(node, &cluster).await });
            }
            RuntimeCommand::Kill(node) => {
                *lock(&cluster.hosts[node].process) = None;
                handle.kill(cluster.madsim_id(node));
            }
            RuntimeCommand::Shutdown(node) => cluster.send_control(node, || Control::Shutdown),
            RuntimeCommand::DiskSpace { node, low } => cluster.send_control(node, || Control::DiskSpace { low }),
            RuntimeCommand::Pause(node, resume_at) => {
                let (madsim_id, resume_at) = (cluster.madsim_id(node), self.to_instant(resume_at));
                handle.pause(madsim_id);
                tokio::spawn(async move {
                    sleep_until(resume_at).await;
                    Handle::current().resume(madsim_id);
                });
            }
            RuntimeCommand::Partition { from, to, on: true } => {
                net.clog_link(cluster.madsim_id(from), cluster.madsim_id(to))
            }
            RuntimeCommand::Partition { from, to, on: false } => {
                net.unclog_link(cluster.madsim_id(from), cluster.madsim_id(to))
            }
            RuntimeCommand::ResetLink(a, b) => {
                let peer_incarnation = lock(&cluster.hosts[b].process).as_ref().map(|p| p.incarnation);
                let peers = lock(&cluster.hosts[a].process).as_ref().and_then(|p| p.peers.clone());
                if let (Some(incarnation), Some(peers)) = (peer_incarnation, peers) {
                    peers.reset(cluster.replica(b).node, Incarnation(incarnation));
                }
            }
            RuntimeCommand::LatencyFactor(factor) => {
                let (low, high) = cluster.plan.latency_us;
                let range = Duration::from_micros(low * factor)..Duration::from_micros(high * factor);
                net.update_config(|c| c.send_latency = range);
            }
            RuntimeCommand::Open(conn) => {
                let (sender, receiver) = mpsc::unbounded_channel();
                lock(&self.conn_senders).insert(conn, sender);
                let (node, shard) = self.with_world(|w| (w.conns[conn as usize].node, w.conns[conn as usize].shard));
                let addr = cluster.hosts[node].tcp_addr(shard);
                let bridge = self.clone();
                client_host.spawn(async move { bridge.run_conn(conn, addr, receiver).await });
            }
            RuntimeCommand::Write(conn, bytes) => {
                if let Some(sender) = lock(&self.conn_senders).get(&conn) {
                    // A connection that broke takes nothing more.
                    let _ = sender.send(bytes);
                }
            }
            RuntimeCommand::Close(conn) => drop(lock(&self.conn_senders).remove(&conn)),
            RuntimeCommand::Call { node, shard, call, request } => {
                let inbox = lock(&cluster.hosts[node].process).as_ref().map(|p| p.inboxes[usize::from(shard)].clone());
                let (reply_to, response_rx) = oneshot::channel();
                let submitted = inbox.is_some_and(|inbox| inbox.push_call(PendingCall { request, reply_to }).is_ok());
                let bridge = self.clone();
                tokio::spawn(async move {
                    match response_rx.await {
                        Ok(response) if submitted => bridge.with_world(|w| w.on_api_response(call, response)),
                        _ => bridge.with_world(|w| w.on_call_lost(call)),
                    }
                });
            }
        }
    }

    /// A process that may run is started, after a moment.
    async fn start_process(&self, node: usize, cluster: &cluster::Cluster) {
        let running_incarnation = |w: &mut World| w.is_up(node).then(|| w.incarnation(node));
        let expected = self.with_world(running_incarnation);
        // The first one starts with its machine.
        if expected <= Some(1) {
            return;
        }
        sleep(RESTART_DELAY_MIN).await;
        if self.with_world(running_incarnation) == expected {
            Handle::current().restart(cluster.madsim_id(node));
        }
    }

    /// A client's connection, to its end.
    async fn run_conn(&self, conn: ConnIx, addr: SocketAddr, outgoing: mpsc::UnboundedReceiver<Bytes>) {
        // However it ends: the client sees the end.
        let _ = self.connect_and_relay(conn, addr, outgoing).await;
        lock(&self.conn_senders).remove(&conn);
        self.with_world(|w| w.on_client_eof(conn));
    }

    async fn connect_and_relay(
        &self,
        conn: ConnIx,
        addr: SocketAddr,
        mut outgoing: mpsc::UnboundedReceiver<Bytes>,
    ) -> std::io::Result<()> {
        // An address names one connection for ever: a server that stood still may hear of an older one of the same address later. Those
        // that come with an address again are kept until there is another.
        let mut duplicates = Vec::new();
        let mut stream = loop {
            let stream = TcpStream::connect(addr).await?;
            if let Entry::Vacant(entry) = lock(&self.conns_by_address).entry(stream.local_addr()?) {
                entry.insert(conn);
                break stream;
            }
            duplicates.push(stream);
        };
        drop(duplicates);
        let mut buffer = vec![0; 16 * 1024];
        loop {
            tokio::select! {
                biased;
                bytes = outgoing.recv() => match bytes {
                    None => return Ok(()),
                    Some(bytes) => {
                        stream.write_all(&bytes).await?;
                        stream.flush().await?;
                    }
                },
                read = stream.read(&mut buffer) => {
                    let n = read?;
                    if n == 0 {
                        return Ok(());
                    }
                    self.with_world(|w| w.on_client_read(conn, Bytes::copy_from_slice(&buffer[..n])));
                }
            }
        }
    }
}

/// Runs a scenario to its end, within a simulation of its own.
pub async fn run_scenario(cluster: Arc<cluster::Cluster>, bridge: Arc<Bridge>) -> Outcome {
    let client_host = Handle::current().create_node().name("clients").ip(Ipv4Addr::new(10, 0, 1, 1).into()).build();
    // It ends with the run.
    let _ = tokio::spawn(bridge.clone().run_event_loop(cluster.clone(), client_host)).await;
    let mut outcome = cluster.finish();
    let world_outcome = finish(&mut lock(&bridge.world));
    outcome.violations.extend(world_outcome.violations.iter().map(ToString::to_string));
    outcome.starts = world_outcome.coverage.starts;
    (outcome.acked, outcome.received) = (world_outcome.acked, world_outcome.received);
    outcome.checks = world_outcome.checks.iter().map(|(_, n)| n).sum();
    (outcome.coverage, outcome.external) = (world_outcome.coverage, world_outcome.external);
    outcome
}

/// The disk of a node, as its process `life` sees it.
pub struct DiskHandle {
    pub bridge: Arc<Bridge>,
    pub node: usize,
    pub incarnation: u64,
}

impl DiskHandle {
    /// A process that is dead does nothing, although its tasks may still run within this instant.
    fn with_world_or<T>(&self, default: T, f: impl FnOnce(&mut World) -> T) -> T {
        self.bridge.with_world(|w| if w.is_running(self.node, self.incarnation) { f(w) } else { default })
    }
}

impl DiskBackend for DiskHandle {
    fn write(&self, batch: &WriteBatch) -> Result<u64, StoreFault> {
        self.with_world_or(Err(StoreFault::Io), |w| w.write_batch(self.node, batch))
    }

    fn sync_latency(&self, _: &mut Rng) -> Duration {
        self.with_world_or(Duration::ZERO, |w| Duration::from_nanos(w.sync_duration(self.node)))
    }

    fn sync(&self, batch_no: u64) -> Result<(), StoreFault> {
        self.with_world_or(Err(StoreFault::Io), |w| {
            let result = w.sync_to(self.node, batch_no);
            w.on_synced(self.node);
            result
        })
    }

    fn read(&self, load: &Load) -> Completion {
        self.with_world_or(Completion::Loaded(Err(StoreFault::Io)), |w| w.read_with_faults(self.node, load))
    }
}
