//! The shell of one shard: a single async function that owns all its sockets and drives the machine.
//!
//! A turn hands in what arrived (mail, completions, frames of peers, bytes, calls), drains the machine's outputs once, writes once per
//! connection, and sleeps until the machine's timeout or the next event. There is no task per connection: each socket
//! has a waker that puts its key on a list ([`crate::ready`]). An idle connection owns no buffer.

mod conn;
pub mod gather;
pub mod listen;
mod proxy_header;
mod received;
pub mod refusals;
pub mod silence;
mod sockets;
#[cfg(test)]
mod tests;
#[cfg(not(madsim))]
pub mod thread;
pub mod ws;

pub use sockets::rank_of;

use crate::inbox::{Arrived, CONNS_PER_PAGE, ConnPage, ConnSample, Control, HookOutlet, Inbox, ShardSample};
use crate::peers::Peers;
use crate::ready::{KeyWaker, ReadyList};
use crate::stats::ReactorStats;
use conn::Conn;
use gather::{Gather, Rest};
use listen::{Acceptor, Port};
use refusals::{Cause, Refusals, quoted};
use silence::Silence;
use slab::Slab;
use std::collections::{HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Sleep;
use wukong_api::api::ApiAnswer;
use wukong_api::error::StoreFault;
use wukong_api::ids::{CallId, ChannelKey, ConnId, OpId, ShardId};
use wukong_api::machine::{Machine, MachineState, Store};
use wukong_api::mail::Mail;
use wukong_api::note::Note;
use wukong_api::time::{Instant, Now};
use wukong_api::{Completion, Effect, Input, Output, Transport};
use wukong_util::access::{Origins, TrustedProxies};
use wukong_util::clock::Clock;
use wukong_util::told::Told;

/// Sockets looked at in one turn; the others follow in the next.
const READY_PER_TURN: usize = 512;
/// API calls handed in per turn.
const CALLS_PER_TURN: usize = 256;
/// Times that outputs are drained in one turn, because writing or loading gave new inputs.
const PASSES: usize = 4;
/// One buffer per reactor; what was read is copied to its exact size.
const READ_BUFFER: usize = 64 * 1024;
/// Keys of the listeners on the ready list begin here, above those of all connections.
const LISTENERS: u32 = 1 << 31;
/// When the rest of many stalled connections is asked about.
const STALLED_AGAIN: Duration = Duration::from_millis(5);
/// The loop looks at its clock at least this often: the runtime's timers stand still while the machine sleeps.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The server's value of [`Parts::handshake_timeout`].
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Told once when the machine halts; must not return.
pub type HaltHook = Arc<dyn Fn(ShardId, StoreFault) + Send + Sync>;

/// What a reactor is made of, beside its machine.
pub struct Parts<S> {
    pub shard: ShardId,
    pub store: S,
    pub clock: Clock,
    /// The inboxes of all shards of the node, by number.
    pub inboxes: Vec<Arc<Inbox>>,
    pub tcp: Acceptor,
    pub websocket: Acceptor,
    /// The ports with TLS.
    pub secure: Vec<Port>,
    /// Sockets at one time; beyond it those go that have not logged in, else new ones are closed at once.
    pub sockets_max: usize,
    /// The web pages that may open a WebSocket; none listed: all.
    pub origins: Arc<Origins>,
    /// Whose word on a client's address is believed.
    pub proxies: Arc<TrustedProxies>,
    /// One for all shards of a node.
    pub refusals: Arc<Refusals>,
    /// A WebSocket to which nothing was written for so long gets a ping.
    pub silence_max: Duration,
    /// Time limit for the PROXY header, the TLS handshake and the WebSocket upgrade request together.
    pub handshake_timeout: Duration,
    /// Links to other nodes; without them frames for these are dropped.
    pub peers: Option<Peers>,
    /// Without it calls to the outside get no answer.
    pub hooks: Option<HookOutlet>,
    pub state: watch::Sender<MachineState>,
    pub on_halt: HaltHook,
}

struct Listener {
    port: Port,
    wake: Arc<KeyWaker>,
    waker: Waker,
}

/// The loop of one shard.
pub struct Reactor<M, S> {
    shard: ShardId,
    machine: M,
    store: S,
    clock: Clock,
    now: Now,
    inbox: Arc<Inbox>,
    inboxes: Vec<Arc<Inbox>>,
    peers: Option<Peers>,
    hooks: Option<HookOutlet>,
    arrived: Arrived,
    /// The machine took an input since its outputs were last drained.
    undrained: bool,
    stopping: bool,
    exit: bool,
    state: watch::Sender<MachineState>,
    on_halt: HaltHook,
    /// Only where the loop has a thread to itself.
    gather: Option<Gather>,

    listeners: Vec<Listener>,
    /// No accept before this: file descriptors ran out.
    accept_again: Option<Instant>,
    /// When that was last said.
    shortage_told: Option<Instant>,
    conns: Slab<Conn>,
    sockets_max: usize,
    origins: Arc<Origins>,
    proxies: Arc<TrustedProxies>,
    refusals: Arc<Refusals>,
    serial: u64,
    ready: Arc<ReadyList>,
    ready_scratch: Vec<u32>,
    queue: VecDeque<u32>,
    /// Sockets and listeners that wait until the machine takes input again.
    paused: Vec<u32>,
    /// Sockets whose bytes the machine does not want for now.
    stalled: VecDeque<u32>,
    dirty: Vec<u32>,
    credits: Vec<(ConnId, u32)>,
    read_buffer: Vec<u8>,
    /// For the next WebSocket that has none.
    decoder: Option<Box<ws::Decoder>>,
    /// Deadlines in order: each kind has one duration.
    handshakes: VecDeque<(Instant, ConnId)>,
    silence: Silence,
    handshake_timeout: Duration,
    closing: VecDeque<(Instant, ConnId)>,

    calls: HashMap<u64, oneshot::Sender<ApiAnswer>>,
    last_call: u64,
    /// Effects that completed within the call that started them.
    done: Vec<(OpId, Completion)>,
    mail: Vec<Vec<Mail>>,
    timer: Option<Pin<Box<Sleep>>>,
    armed: Instant,
    stats: ReactorStats,
    /// Channels of which the log said that they stopped.
    told: Told<ChannelKey>,
}

impl<M: Machine, S: Store> Reactor<M, S> {
    #[must_use]
    pub fn new(machine: M, parts: Parts<S>) -> Self {
        let ready = Arc::new(ReadyList::default());
        let listener = |(key, port)| {
            let wake = KeyWaker::new(key, &ready);
            // Looked at in the first turn.
            wake.fire();
            Listener { port, waker: Waker::from(wake.clone()), wake }
        };
        let plain = [(parts.tcp, Transport::Tcp), (parts.websocket, Transport::WebSocket)];
        let plain = plain.into_iter().map(|(listener, transport)| Port { listener, transport, tls: None });
        Self {
            listeners: (LISTENERS..).zip(plain.chain(parts.secure)).map(listener).collect(),
            shard: parts.shard,
            machine,
            store: parts.store,
            now: parts.clock.now(),
            clock: parts.clock,
            inbox: parts.inboxes[usize::from(parts.shard.0)].clone(),
            mail: parts.inboxes.iter().map(|_| Vec::new()).collect(),
            inboxes: parts.inboxes,
            peers: parts.peers,
            hooks: parts.hooks,
            arrived: Arrived::default(),
            undrained: true,
            stopping: false,
            exit: false,
            state: parts.state,
            on_halt: parts.on_halt,
            gather: None,
            accept_again: None,
            shortage_told: None,
            conns: Slab::new(),
            sockets_max: parts.sockets_max,
            origins: parts.origins,
            proxies: parts.proxies,
            refusals: parts.refusals,
            serial: 0,
            ready,
            ready_scratch: Vec::new(),
            queue: VecDeque::new(),
            paused: Vec::new(),
            stalled: VecDeque::new(),
            dirty: Vec::new(),
            credits: Vec::new(),
            read_buffer: vec![0; READ_BUFFER],
            decoder: None,
            handshakes: VecDeque::new(),
            silence: Silence::new(parts.silence_max),
            handshake_timeout: parts.handshake_timeout,
            closing: VecDeque::new(),
            calls: HashMap::new(),
            last_call: 0,
            done: Vec::new(),
            timer: None,
            armed: Instant::NEVER,
            stats: ReactorStats::default(),
            told: Told::default(),
        }
    }

    /// The loop has this thread to itself, and may let it sleep.
    #[must_use]
    pub fn alone(mut self) -> Self {
        self.gather = Some(Gather::new(self.now.mono));
        self.inbox.belongs_to(std::thread::current());
        self
    }

    /// Runs until [`Control::Exit`].
    pub async fn run(mut self) {
        poll_fn(|cx| self.turn(cx)).await;
    }

    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        self.inbox.listen(cx.waker());
        self.ready.listen(cx.waker());
        self.now = self.clock.now();
        self.stats.reactor_turns += 1;

        self.take_inbox();
        self.expire();
        if self.looks() {
            self.take_ready();
        }
        self.take_calls();
        if self.machine.poll_timeout().is_some_and(|at| at <= self.now.mono) {
            self.handle(Input::Deadline);
        }
        for _ in 0..PASSES {
            if !self.undrained && self.dirty.is_empty() {
                break;
            }
            self.drain();
            self.flush();
            self.hand_in_results();
        }
        // A shard that had stopped and has something to write again says so before anybody can act on its mail.
        if self.state.borrow().stopped {
            self.publish();
        }
        self.send();
        self.publish();
        if self.exit {
            return Poll::Ready(());
        }
        match self.rest() {
            Some(rest) => gather::pause(cx, rest, self.next_due().since(self.clock.now().mono)),
            None => self.sleep(cx),
        }
        Poll::Pending
    }

    /// Whether this turn looks at the sockets.
    fn looks(&mut self) -> bool {
        let now = self.now.mono;
        self.gather.as_mut().is_none_or(|gather| gather.looks(now)) || self.sockets_wait()
    }

    /// How long to let things gather, if the loop is busy and nothing else is to be done at once.
    fn rest(&mut self) -> Option<Rest> {
        let (now, reads) = (self.clock.now().mono, self.stats.socket_reads);
        self.gather.as_mut()?.rest(now, reads)
    }

    fn handle(&mut self, input: Input) {
        self.undrained = true;
        self.machine.handle(self.now, input);
    }

    fn take_inbox(&mut self) {
        let mut arrived = std::mem::take(&mut self.arrived);
        self.inbox.take(&mut arrived);
        for (from, mail) in arrived.mail.drain(..) {
            self.handle(Input::Mail { from, mail });
        }
        for (op, completion) in arrived.completions.drain(..) {
            self.handle(Input::Completed { op, completion });
        }
        for input in arrived.peers.drain(..) {
            self.handle(input);
        }
        for control in arrived.control.drain(..) {
            match control {
                Control::Stop => self.stop(),
                Control::Space { low } => self.handle(Input::Space { low }),
                Control::Hooks(config) => self.handle(Input::Hooks(config)),
                Control::HookAnswered(id, answer) => self.handle(Input::HookAnswered { id, answer }),
                Control::Limits(limits) => self.handle(Input::Limits(limits)),
                Control::Exit => self.exit = true,
                Control::Sample(to) => {
                    // Whoever asked may have gone.
                    let _ = to.send(self.sample());
                }
                Control::Trail(from, to) => drop(to.send(self.machine.trail(from))),
                Control::Slots(to) => drop(to.send(self.machine.slots_led())),
                Control::Routes(to) => drop(to.send(self.machine.routes())),
                Control::Cluster(to) => drop(to.send(self.machine.cluster())),
                Control::Connections(from, to) => {
                    let _ = to.send(self.connections(from));
                }
            }
        }
        self.arrived = arrived;
    }

    fn stop(&mut self) {
        if !self.stopping {
            self.stopping = true;
            self.listeners.clear();
            self.drop_handshakes();
            self.handle(Input::Stop);
        }
    }

    fn take_calls(&mut self) {
        for _ in 0..CALLS_PER_TURN {
            if self.arrived.calls.is_empty() || !self.machine.wants_input() {
                return;
            }
            let Some(call) = self.arrived.calls.pop_front() else { return };
            self.inbox.call_taken();
            if call.answer.is_closed() {
                continue;
            }
            self.last_call += 1;
            self.calls.insert(self.last_call, call.answer);
            self.handle(Input::Call { call: CallId(self.last_call), request: call.request });
        }
    }

    /// Takes every output of the machine and starts what it asks for.
    fn drain(&mut self) {
        self.undrained = false;
        while let Some(output) = self.machine.poll_output() {
            match output {
                Output::Write { conn, frames } => self.write(conn, frames),
                Output::Close { conn, reason } => self.close_asked(conn, reason),
                Output::Mail { to, mail } => self.mail[usize::from(to.0)].push(mail),
                Output::Start { op, effect: Effect::Persist { batch, class } } => self.store.persist(op, batch, class),
                Output::Start { op, effect: Effect::Load(load) } => {
                    if let Some(completion) = self.store.load(op, load) {
                        self.done.push((op, completion));
                    }
                }
                Output::Answer { call, answer } => {
                    if let Some(to) = self.calls.remove(&call.0) {
                        // The caller may have given up.
                        let _ = to.send(answer);
                    }
                }
                Output::PeerFrame { to, class, frame } => {
                    if let Some(peers) = &mut self.peers {
                        peers.send(to, class, frame);
                    }
                }
                Output::PeerReset { to, incarnation } => {
                    if let Some(peers) = &self.peers {
                        peers.reset(to, incarnation);
                    }
                }
                Output::Hook { id, call } => {
                    if let Some(outlet) = &self.hooks {
                        outlet.clone().call(self.shard, id, call);
                    }
                }
                Output::Note(note) => self.note(&note),
            }
        }
    }

    /// Credits and completions that the last pass gave.
    fn hand_in_results(&mut self) {
        let mut credits = std::mem::take(&mut self.credits);
        for (conn, bytes) in credits.drain(..) {
            self.handle(Input::ConnDrained { conn, bytes });
        }
        self.credits = credits;
        let mut done = std::mem::take(&mut self.done);
        for (op, completion) in done.drain(..) {
            self.handle(Input::Completed { op, completion });
        }
        self.done = done;
    }

    /// Hands over what this turn wrote to other shards and other nodes, each once.
    fn send(&mut self) {
        for (to, mail) in self.inboxes.iter().zip(&mut self.mail) {
            to.mail(self.shard, mail);
        }
        if let Some(peers) = &mut self.peers {
            peers.flush();
        }
    }

    fn note(&mut self, note: &Note) {
        let shard = self.shard.0;
        match note {
            Note::Ready => tracing::info!(shard, "the shard serves"),
            Note::Halted { fault } => {
                tracing::error!(shard, "{fault}: the shard makes no further promise");
                (self.on_halt)(self.shard, *fault);
            }
            Note::StoreFailed { fault } => tracing::error!(shard, "{fault}"),
            Note::MailFailed { node, fault } => {
                tracing::warn!(shard, node = node.0, ?fault, "mail cannot go on: the link is opened anew")
            }
            Note::SlotRestored { slot, applied, .. } => {
                tracing::info!(shard, slot = slot.0, applied, "a slot took a snapshot of its leader");
            }
            Note::ChannelStopped { channel, fault } => {
                if self.told.is_due(channel.clone(), std::time::Instant::now()) {
                    let (id, kind) = (&channel.id, channel.kind);
                    tracing::error!(
                        shard,
                        "channel {id} (type {kind}) refuses everything for now, because of its rows on disk: {fault}"
                    );
                }
            }
            Note::ConnectRefused { conn, uid, fault } => {
                let cause = if fault.is_wrong_token() { Cause::Guess } else { Cause::Login };
                self.turned_away(*conn, cause, format!("uid {}, {fault}", quoted(uid)));
            }
            Note::NoLogin { conn, what } => self.turned_away(*conn, Cause::Protocol, (*what).to_owned()),
            Note::SlotStopped { slot, why } => tracing::error!(shard, slot = slot.0, "a slot stopped: {why}"),
            Note::FeedTurned { .. } | Note::CheckerTurned { .. } | Note::DeadLetter { .. } => {
                self.hooks.iter().for_each(|outlet| outlet.note(self.shard, note));
            }
            other => tracing::debug!(shard, "{other:?}"),
        }
    }

    /// Says in the log why somebody did not get in.
    fn turned_away(&self, conn: ConnId, cause: Cause, particulars: String) {
        if let Some(slot) = self.find(conn) {
            let peer = self.conns[slot as usize].peer.ip();
            self.refusals.report(self.now.mono, cause, peer, particulars);
        }
    }

    /// Tells the world outside when the machine became ready, ceased to be, or has stopped.
    fn publish(&self) {
        let (known, state) = (*self.state.borrow(), self.machine.state());
        if state != known {
            self.state.send_replace(state);
        }
    }

    fn sample(&self) -> ShardSample {
        let mut sample =
            ShardSample { machine: self.machine.sample(), reactor: self.stats.clone(), ..ShardSample::default() };
        self.inbox.sample(&mut sample);
        sample.machine.gauges.push(("sockets", self.conns.len() as u64));
        sample
    }

    /// A page of who is connected: short, so that nobody waits for it.
    fn connections(&self, from: usize) -> ConnPage {
        let end = from.saturating_add(CONNS_PER_PAGE);
        let now = self.now.mono;
        let row = |conn: &Conn| {
            let figures = self.machine.connection(conn.id).filter(|_| conn.known)?;
            let (uptime, idle) = (now.since(figures.opened), now.since(figures.last_active));
            Some(ConnSample { id: conn.id, peer: conn.peer, uptime, idle, figures })
        };
        let rows = (from..end.min(self.conns.capacity())).filter_map(|place| row(self.conns.get(place)?)).collect();
        ConnPage { rows, next: (end < self.conns.capacity()).then_some(end) }
    }

    /// There are sockets that the turn before did not come to, or that may go on.
    fn sockets_wait(&self) -> bool {
        !self.queue.is_empty() || self.machine.wants_input() && !self.paused.is_empty() || self.any_stalled_resumes()
    }

    /// The next instant at which this loop has something to do of its own accord; now when it has already.
    fn next_due(&self) -> Instant {
        if self.undrained || self.sockets_wait() || self.machine.wants_input() && !self.arrived.calls.is_empty() {
            return self.now.mono;
        }
        let front = |list: &VecDeque<(Instant, ConnId)>| list.front().map(|(at, _)| *at);
        let many_stalled = (self.stalled.len() > sockets::STALLED_PER_TURN).then(|| self.now.mono + STALLED_AGAIN);
        [many_stalled, self.machine.poll_timeout(), self.accept_again, front(&self.handshakes), front(&self.closing)]
            .into_iter()
            .flatten()
            .min()
            .unwrap_or(Instant::NEVER)
    }

    /// Sees to it that the loop runs again when it must.
    fn sleep(&mut self, cx: &mut Context<'_>) {
        let now = self.now.mono;
        let due = self.next_due();
        if due <= now {
            cx.waker().wake_by_ref();
            return;
        }
        let due = due.min(now + SLEEP_MAX);
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(SLEEP_MAX)));
        // A timer that fires too early does no harm: it is moved only when it would be late, or has fired.
        if due < self.armed || self.armed <= now {
            timer.as_mut().reset(tokio::time::Instant::now() + due.since(now));
            self.armed = due;
        }
        if timer.as_mut().poll(cx).is_ready() {
            self.armed = Instant(0);
            cx.waker().wake_by_ref();
        }
    }
}
