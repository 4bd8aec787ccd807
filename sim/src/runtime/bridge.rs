//! The simulator's one world over production nodes: its clients, scenario and oracles, while reactors run the shards.
//!
//! The world stays one value behind a lock, taken for an instant only. Its heap holds clients, faults and checks; a task runs it to
//! the simulated time and carries out its orders. Machines and disks of nodes tell it what happens ([`Watched`], [`Shelf`]).
//!
//! [`Watched`]: super::watch::Watched

use super::store::{Medium, lock};
use super::world::{self, Outcome};
use crate::run::finish;
use crate::world::shell::{Order, Shell, Standing};
use crate::world::{Mode, Phase};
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
use wukong_check::history::LinkIx;
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_core::Completion;
use wukong_core::error::StoreFault;
use wukong_core::ids::Incarnation;
use wukong_core::store::{Load, WriteBatch};
use wukong_net::inbox::{Call, Control};

/// Between the end of a process and the next start, at least.
const DOWN: Duration = Duration::from_millis(5);

/// The world, whose shards somebody else runs.
pub type World = crate::world::World<Standing>;

/// See the module.
pub struct Bridge {
    world: Mutex<World>,
    start: Instant,
    /// There are orders, or an event that comes earlier.
    bell: Notify,
    /// What goes up the connections of clients.
    lines: Mutex<BTreeMap<LinkIx, mpsc::UnboundedSender<Bytes>>>,
    /// Connections by the client's address.
    by_address: Mutex<BTreeMap<SocketAddr, LinkIx>>,
}

impl Bridge {
    #[must_use]
    pub fn new(scenario: Scenario) -> Arc<Self> {
        Arc::new(Self {
            world: Mutex::new(World::with(scenario, Mode::default(), Some(Shell::default()))),
            start: Instant::now(),
            bell: Notify::new(),
            lines: Mutex::default(),
            by_address: Mutex::default(),
        })
    }

    /// Looks at the world, or changes it, as it is now.
    pub fn with<T>(&self, look: impl FnOnce(&mut World) -> T) -> T {
        let mut world = lock(&self.world);
        world.run_to(self.start.elapsed().as_nanos() as u64);
        let next = world.next_at();
        let seen = look(&mut world);
        let earlier = world.next_at().is_some_and(|at| next.is_none_or(|next| at < next));
        if earlier || world.shell.as_ref().is_some_and(|s| !s.orders.is_empty()) {
            self.bell.notify_one();
        }
        seen
    }

    /// The connection of a client, by its address.
    #[must_use]
    pub fn line_of(&self, peer: SocketAddr) -> Option<LinkIx> {
        lock(&self.by_address).get(&peer).copied()
    }

    /// Whether the client still has the connection that was the first to come from this address.
    #[must_use]
    pub fn is_held(&self, peer: SocketAddr) -> bool {
        self.line_of(peer).is_some_and(|link| lock(&self.lines).contains_key(&link))
    }

    fn at(&self, ns: u64) -> Instant {
        self.start + Duration::from_nanos(ns)
    }

    /// Runs the heap and carries out what the world wants, until the run is over.
    async fn direct(self: Arc<Self>, hull: Arc<world::World>, people: NodeHandle) {
        loop {
            let (orders, next, over) = self.with(|w| {
                let orders = w.shell.as_mut().map(|s| std::mem::take(&mut s.orders)).unwrap_or_default();
                (orders, w.next_at(), w.phase == Phase::Over)
            });
            for order in orders {
                self.carry_out(order, &hull, &people);
            }
            let Some(next) = next.filter(|_| !over) else { return };
            tokio::select! {
                biased;
                () = self.bell.notified() => {}
                () = sleep_until(self.at(next)) => {}
            }
        }
    }

    fn carry_out(self: &Arc<Self>, order: Order, hull: &Arc<world::World>, people: &NodeHandle) {
        hull.tape.say(format_args!("{order:?}"));
        let (handle, net) = (Handle::current(), NetSim::current());
        match order {
            Order::Start(node) => {
                let (bridge, hull) = (self.clone(), hull.clone());
                tokio::spawn(async move { bridge.start(node, &hull).await });
            }
            Order::Kill(node) => {
                *lock(&hull.sites[node].process) = None;
                handle.kill(hull.machine(node));
            }
            Order::Stop(node) => hull.tell(node, || Control::Stop),
            Order::Space { node, low } => hull.tell(node, || Control::Space { low }),
            Order::Pause(node, until) => {
                let (machine, until) = (hull.machine(node), self.at(until));
                handle.pause(machine);
                tokio::spawn(async move {
                    sleep_until(until).await;
                    Handle::current().resume(machine);
                });
            }
            Order::Cut { from, to, on: true } => net.clog_link(hull.machine(from), hull.machine(to)),
            Order::Cut { from, to, on: false } => net.unclog_link(hull.machine(from), hull.machine(to)),
            Order::Reset(a, b) => {
                let other = lock(&hull.sites[b].process).as_ref().map(|p| p.life);
                let peers = lock(&hull.sites[a].process).as_ref().and_then(|p| p.peers.clone());
                if let (Some(life), Some(peers)) = (other, peers) {
                    peers.reset(hull.replica(b).node, Incarnation(life));
                }
            }
            Order::Latency(times) => {
                let (low, high) = hull.plan.latency;
                let range = Duration::from_micros(low * times)..Duration::from_micros(high * times);
                net.update_config(|c| c.send_latency = range);
            }
            Order::Open(link) => {
                let (to, from) = mpsc::unbounded_channel();
                lock(&self.lines).insert(link, to);
                let (node, shard) = self.with(|w| (w.links[link as usize].node, w.links[link as usize].shard));
                let addr = hull.sites[node].tcp(shard);
                let bridge = self.clone();
                people.spawn(async move { bridge.line(link, addr, from).await });
            }
            Order::Write(link, bytes) => {
                if let Some(line) = lock(&self.lines).get(&link) {
                    // A connection that broke takes nothing more.
                    let _ = line.send(bytes);
                }
            }
            Order::HangUp(link) => drop(lock(&self.lines).remove(&link)),
            Order::Call { node, shard, call, request } => {
                let inbox = lock(&hull.sites[node].process).as_ref().map(|p| p.inboxes[usize::from(shard)].clone());
                let (answer, answered) = oneshot::channel();
                let asked = inbox.is_some_and(|inbox| inbox.call(Call { request, answer }).is_ok());
                let bridge = self.clone();
                tokio::spawn(async move {
                    match answered.await {
                        Ok(answer) if asked => bridge.with(|w| w.answered(call, answer)),
                        _ => bridge.with(|w| w.call_lost(call)),
                    }
                });
            }
        }
    }

    /// A process that may run is started, after a moment.
    async fn start(&self, node: usize, hull: &world::World) {
        let life = |w: &mut World| w.is_up(node).then(|| w.life(node));
        let wanted = self.with(life);
        // The first one starts with its machine.
        if wanted <= Some(1) {
            return;
        }
        sleep(DOWN).await;
        if self.with(life) == wanted {
            Handle::current().restart(hull.machine(node));
        }
    }

    /// A client's connection, to its end.
    async fn line(&self, link: LinkIx, addr: SocketAddr, out: mpsc::UnboundedReceiver<Bytes>) {
        // However it ends: the client sees the end.
        let _ = self.talk(link, addr, out).await;
        lock(&self.lines).remove(&link);
        self.with(|w| w.hung_up(link));
    }

    async fn talk(
        &self,
        link: LinkIx,
        addr: SocketAddr,
        mut out: mpsc::UnboundedReceiver<Bytes>,
    ) -> std::io::Result<()> {
        // An address names one connection for ever: a server that stood still may hear of an older one of the same address later. Those
        // that come with an address again are kept until there is another.
        let mut again = Vec::new();
        let mut stream = loop {
            let stream = TcpStream::connect(addr).await?;
            if let Entry::Vacant(free) = lock(&self.by_address).entry(stream.local_addr()?) {
                free.insert(link);
                break stream;
            }
            again.push(stream);
        };
        drop(again);
        let mut buffer = vec![0; 16 * 1024];
        loop {
            tokio::select! {
                biased;
                bytes = out.recv() => match bytes {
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
                    self.with(|w| w.delivered(link, Bytes::copy_from_slice(&buffer[..n])));
                }
            }
        }
    }
}

/// Runs a scenario to its end, within a simulation of its own.
pub async fn play(hull: Arc<world::World>, bridge: Arc<Bridge>) -> Outcome {
    let people = Handle::current().create_node().name("people").ip(Ipv4Addr::new(10, 0, 1, 1).into()).build();
    // It ends with the run.
    let _ = tokio::spawn(bridge.clone().direct(hull.clone(), people)).await;
    let mut outcome = hull.outcome();
    let played = finish(&mut lock(&bridge.world));
    outcome.violations.extend(played.violations.iter().map(ToString::to_string));
    outcome.starts = played.seen.starts;
    (outcome.acked, outcome.received) = (played.acked, played.received);
    outcome.judged = played.judged.iter().map(|(_, n)| n).sum();
    (outcome.seen, outcome.external) = (played.seen, played.external);
    outcome
}

/// The disk of a node, as its process `life` sees it.
pub struct Shelf {
    pub bridge: Arc<Bridge>,
    pub node: usize,
    pub life: u64,
}

impl Shelf {
    /// A process that is dead does nothing, although its tasks may still run within this instant.
    fn with<T>(&self, otherwise: T, act: impl FnOnce(&mut World) -> T) -> T {
        self.bridge.with(|w| if w.runs(self.node, self.life) { act(w) } else { otherwise })
    }
}

impl Medium for Shelf {
    fn write(&self, batch: &WriteBatch) -> Result<u64, StoreFault> {
        self.with(Err(StoreFault::Io), |w| w.take_batch(self.node, batch))
    }

    fn sync_time(&self, _: &mut Rng) -> Duration {
        self.with(Duration::ZERO, |w| Duration::from_nanos(w.sync_takes(self.node)))
    }

    fn sync(&self, number: u64) -> Result<(), StoreFault> {
        self.with(Err(StoreFault::Io), |w| {
            let done = w.sync_to(self.node, number);
            w.synced(self.node);
            done
        })
    }

    fn read(&self, load: &Load) -> Completion {
        self.with(Completion::Loaded(Err(StoreFault::Io)), |w| w.read(self.node, load))
    }
}
