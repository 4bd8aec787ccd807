//! Runs a `sim` scenario against the production runtime, on the deterministic executor madsim.
//!
//! The simulator's `World` provides the clients, faults, disks and oracles, while production reactors (event loops) run
//! the shards. The [`Bridge`] connects the two, and keeps `World` behind a mutex that is only held briefly. One task,
//! the bridge's event loop, advances `World` to the current simulated time. The same task executes the
//! `RuntimeCommand`s that `World` queues, such as killing a node or opening a connection. The nodes report to `World`
//! through `ObservedShard` (shard inputs and outputs) and `DiskHandle` (disk operations).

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
use wukong_core::ids::{Incarnation, ShardId};
use wukong_core::store::{Load, WriteBatch};
use wukong_net::inbox::{Control, PendingCall};

/// Minimum delay between the exit of a process and its restart.
const RESTART_DELAY_MIN: Duration = Duration::from_millis(5);

/// The simulator's `World` without real shards. The production runtime executes the shards, and `World` holds only a
/// copy of each shard's status (a `ShardMirror`).
pub type World = crate::world::World<ShardMirror>;

/// Shared handle through which the madsim tasks of a run access its `World`.
pub struct Bridge {
    world: Mutex<World>,
    /// The madsim instant that corresponds to time 0 in `World`.
    start: Instant,
    /// Wakes the event loop when a command is queued or an earlier event is scheduled.
    wakeup: Notify,
    /// Queue of client-to-server bytes for each open client connection.
    conn_senders: Mutex<BTreeMap<ConnIx, mpsc::UnboundedSender<Bytes>>>,
    /// Client connections by the address of the client's socket. Entries are never removed.
    conns_by_address: Mutex<BTreeMap<SocketAddr, ConnIx>>,
}

impl Bridge {
    /// Creates the `World` for `scenario`. Its clock starts at the current madsim time.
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

    /// Advances `World` to the current simulated time and calls `f` on it. Wakes the event loop if a command is queued,
    /// or if `f` scheduled an event that is earlier than all other events of `World`.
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

    /// Returns the client connection whose socket has or had the address `peer`, if any. An address is never assigned
    /// to a second connection.
    #[must_use]
    pub fn conn_for_address(&self, peer: SocketAddr) -> Option<ConnIx> {
        lock(&self.conns_by_address).get(&peer).copied()
    }

    /// Returns `true` if the client connection with the address `peer` is still open.
    #[must_use]
    pub fn is_conn_open(&self, peer: SocketAddr) -> bool {
        self.conn_for_address(peer).is_some_and(|conn| lock(&self.conn_senders).contains_key(&conn))
    }

    fn to_instant(&self, ns: u64) -> Instant {
        self.start + Duration::from_nanos(ns)
    }

    /// Processes the events of `World` and executes the commands that `World` queues, until the run is finished.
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
        let handle = Handle::current();
        let net = NetSim::current();
        match command {
            RuntimeCommand::Start(node) => {
                let bridge = self.clone();
                let cluster = cluster.clone();
                tokio::spawn(async move { bridge.start_process(node, &cluster).await });
            }
            RuntimeCommand::Kill(node) => {
                *lock(&cluster.hosts[node].process) = None;
                handle.kill(cluster.madsim_id(node));
            }
            RuntimeCommand::Shutdown(node) => cluster.send_control(node, || Control::Shutdown),
            RuntimeCommand::DiskSpace { node, low } => cluster.send_control(node, || Control::DiskSpace { low }),
            RuntimeCommand::Pause(node, resume_at) => {
                let madsim_id = cluster.madsim_id(node);
                let resume_at = self.to_instant(resume_at);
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
                    // The send fails only if the connection has ended. The bytes are then dropped.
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

    /// Starts a new process on `node` after `RESTART_DELAY_MIN`, unless this is the node's first incarnation. Does
    /// nothing if `World` kills the node or starts a newer incarnation during that delay.
    async fn start_process(&self, node: usize, cluster: &cluster::Cluster) {
        let running_incarnation = |w: &mut World| w.is_up(node).then(|| w.incarnation(node));
        let expected = self.with_world(running_incarnation);
        // `None` means that the node is down again. The first incarnation needs no restart, because madsim starts it
        // when the host is created.
        if expected <= Some(1) {
            return;
        }
        sleep(RESTART_DELAY_MIN).await;
        if self.with_world(running_incarnation) == expected {
            Handle::current().restart(cluster.madsim_id(node));
        }
    }

    /// Runs one client connection until it ends.
    async fn run_conn(&self, conn: ConnIx, addr: SocketAddr, outgoing: mpsc::UnboundedReceiver<Bytes>) {
        // The client sees end of stream, whether the connection closed normally or failed.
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
        // Each client address must identify one connection for the whole run, because a stalled server may accept an
        // old connection much later. If madsim assigns an address that was already used, connect again. The duplicate
        // sockets stay open meanwhile, so that madsim must choose a different address.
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

/// Runs the scenario of `bridge` to completion, then runs the oracles. Must be called in a dedicated madsim runtime.
pub async fn run_scenario(cluster: Arc<cluster::Cluster>, bridge: Arc<Bridge>) -> Outcome {
    let client_host = Handle::current().create_node().name("clients").ip(Ipv4Addr::new(10, 0, 1, 1).into()).build();
    // The event loop returns when the run is finished.
    let _ = tokio::spawn(bridge.clone().run_event_loop(cluster.clone(), client_host)).await;
    let mut outcome = cluster.finish();
    let world_outcome = finish(&mut lock(&bridge.world));
    outcome.violations.extend(world_outcome.violations.iter().map(ToString::to_string));
    outcome.starts = world_outcome.coverage.starts;
    outcome.acked = world_outcome.acked;
    outcome.checks = world_outcome.checks.iter().map(|(_, cases)| cases.checked).sum();
    outcome.coverage = world_outcome.coverage;
    outcome.external = world_outcome.external;
    outcome
}

/// Access to the simulated disk of a node, on behalf of one process incarnation.
pub struct DiskHandle {
    /// The bridge whose `World` owns the disk.
    pub bridge: Arc<Bridge>,
    /// Index of the node, starting at 0.
    pub node: usize,
    /// Incarnation of the process. All operations fail once this incarnation has exited.
    pub incarnation: u64,
}

impl DiskHandle {
    /// Calls `f` if this process is still running, and returns `default` otherwise. madsim may still poll the tasks of
    /// a killed process within the same simulated instant, and those tasks must not affect the disk.
    fn with_world_or<T>(&self, default: T, f: impl FnOnce(&mut World) -> T) -> T {
        self.bridge.with_world(|w| if w.is_running(self.node, self.incarnation) { f(w) } else { default })
    }
}

impl DiskBackend for DiskHandle {
    fn write(&self, shard: ShardId, batch: &WriteBatch) -> Result<u64, StoreFault> {
        self.with_world_or(Err(StoreFault::Io), |w| w.write_batch(self.node, shard.0, batch))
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
