//! The event loop (*reactor*) of one shard: a single task that owns the shard's client sockets and drives the shard's
//! sans-IO state machine.
//!
//! Each iteration of the loop is called a *turn*. A turn passes the new inputs to the state machine: messages from
//! other shards, storage completions, frames from other nodes, client bytes and API calls. The turn then *drains*
//! (takes and executes) the state machine's outputs, and writes to each connection in one batch. Finally, the loop
//! sleeps until the next timeout or event. Under load, it waits longer to collect input (see `batching.rs`).
//!
//! There is no task per connection. Each socket has a waker that adds the socket's key to the *ready list* (see
//! [`crate::ready`]). A connection's key is its index in the connection table. An idle connection owns no buffer.
//!
//! The state machine can apply backpressure in two ways. If it accepts no new work at all (connections, client bytes
//! and API calls), sockets and listeners are *paused*. If it accepts no bytes from one particular connection, that
//! connection is *stalled*.

mod batching;
mod conn;
pub mod keepalive;
pub mod listen;
mod proxy_header;
mod receive;
pub mod refusals;
mod sockets;
#[cfg(test)]
mod tests;
#[cfg(not(madsim))]
pub mod thread;
mod write_delay;
pub mod ws;

pub use sockets::node_ordinal_of_conn;

use crate::inbox::{CONNS_PER_PAGE, ConnInfo, ConnPage, Control, Inbox, InboxBatch, ShardMetrics, SharedHookSink};
use crate::peers::Peers;
use crate::ready::{KeyWaker, ReadyList};
use crate::stats::ReactorStats;
use batching::{Batcher, EventCounts};
use conn::Conn;
use keepalive::KeepaliveTimer;
use listen::{Acceptor, Port};
use refusals::{RefusalCause, RefusalLog, quote_untrusted};
use slab::Slab;
use std::collections::{BTreeMap, HashMap, VecDeque};
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::{oneshot, watch};
use tokio::time::Sleep;
use write_delay::WriteDelay;
use wukong_api::api::ApiResponse;
use wukong_api::error::StoreFault;
use wukong_api::ids::{CallId, ChannelKey, ConnId, OpId, ShardId};
use wukong_api::impairment::{Fitness, HealthStatus};
use wukong_api::observation::Observation;
use wukong_api::shard_msg::ShardMsg;
use wukong_api::state_machine::{LifecycleState, StateMachine, Store};
use wukong_api::store::topology::Topology;
use wukong_api::store::{Family, Write};
use wukong_api::time::{Instant, Now};
use wukong_api::{Completion, Effect, Input, Output, Transport};
use wukong_util::access::{Origins, TrustedProxies};
use wukong_util::clock::Clock;
use wukong_util::log_limiter::LogLimiter;

/// Maximum number of ready sockets that are polled per turn. The others are polled in the next turn.
const READY_PER_TURN: usize = 512;
/// Maximum number of API calls that are passed to the state machine per turn.
const CALLS_PER_TURN: usize = 256;
/// Maximum number of times that outputs are drained per turn. One pass may not be enough, because socket writes and
/// synchronous storage reads produce new inputs, and thus more outputs.
const DRAIN_PASSES_MAX: usize = 4;
/// Size of the read buffer that all connections of a reactor share. Received bytes are copied into an allocation of
/// their exact size.
const READ_BUFFER_BYTES: usize = 64 * 1024;
/// The ready list key of the first listener. All connection keys are lower.
const FIRST_LISTENER_KEY: u32 = 1 << 31;
/// Maximum time between turns while there are more stalled connections than one turn can check.
const STALLED_RECHECK_INTERVAL: Duration = Duration::from_millis(5);
/// Maximum time between turns. Tokio's timers do not advance while the host is suspended, so the loop must read its own
/// clock regularly to notice the deadlines that passed during a suspension. Keepalive pings and the log of rejected
/// clients have no timer of their own, so they also rely on this limit.
const SLEEP_MAX: Duration = Duration::from_secs(1);

/// The value of [`ReactorParts::handshake_timeout`] that the server uses.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);

/// Called once when a shard's state machine halts after a storage fault. The server's callback exits the process.
pub type HaltCallback = Arc<dyn Fn(ShardId, StoreFault) + Send + Sync>;

/// The dependencies and settings of a [`Reactor`], except for its state machine.
pub struct ReactorParts {
    /// The shard that the reactor runs.
    pub shard: ShardId,
    /// Executes the state machine's storage reads and writes.
    pub store: Box<dyn Store>,
    /// Provides the time that is passed to the state machine.
    pub clock: Clock,
    /// The inboxes of all shards of the node, indexed by shard id.
    pub inboxes: Vec<Arc<Inbox>>,
    /// The listener for TCP clients without TLS.
    pub tcp: Acceptor,
    /// The listener for WebSocket clients without TLS.
    pub websocket: Acceptor,
    /// The client ports that use TLS.
    pub tls_ports: Vec<Port>,
    /// Maximum number of open client sockets. At the limit, a closing or unauthenticated connection is evicted to
    /// accept a new one. If there is none, the new connection is closed immediately.
    pub sockets_max: usize,
    /// The browser origins that may open a WebSocket. An empty list allows all origins.
    pub origins: Arc<Origins>,
    /// The proxies that are trusted to report a client's address.
    pub proxies: Arc<TrustedProxies>,
    /// The rate-limited log of rejected clients, shared by all shards of the node.
    pub refusal_log: Arc<RefusalLog>,
    /// The time without a write after which a WebSocket is pinged.
    pub keepalive_interval: Duration,
    /// Time limit between accepting a connection and reporting it to the state machine as `ConnOpened`. The limit
    /// covers the PROXY protocol header and, for a WebSocket, the TLS handshake and the upgrade request.
    pub handshake_timeout: Duration,
    /// The links to other nodes. If `None`, frames for other nodes are dropped.
    pub peers: Option<Peers>,
    /// Executes hook calls, such as calls to webhooks and plugins. If `None`, hook calls are dropped and never
    /// complete.
    pub hooks: Option<SharedHookSink>,
    /// Publishes the state machine's lifecycle state whenever it changes.
    pub state: watch::Sender<LifecycleState>,
    /// Publishes each topology that the state machine outputs. The value is `None` until the first one.
    pub topology: watch::Sender<Option<Arc<Topology>>>,
    /// Called when the state machine halts.
    pub on_halt: HaltCallback,
}

/// A client port and the waker that puts it on the ready list.
struct Listener {
    port: Port,
    key_waker: Arc<KeyWaker>,
    waker: Waker,
}

/// The event loop of one shard. It drives a state machine and executes its storage operations.
///
/// The type is not generic, so it is compiled once and with this crate's optimization level.
pub struct Reactor {
    shard: ShardId,
    state_machine: Box<dyn StateMachine>,
    store: Box<dyn Store>,
    clock: Clock,
    /// The time at the start of the current turn.
    now: Now,
    inbox: Arc<Inbox>,
    inboxes: Vec<Arc<Inbox>>,
    peers: Option<Peers>,
    hooks: Option<SharedHookSink>,
    inbox_batch: InboxBatch,
    /// Whether the state machine has received an input since its outputs were last drained.
    needs_drain: bool,
    shutting_down: bool,
    /// Whether [`Control::Exit`] has been received. The loop then ends after the current turn.
    exit: bool,
    state: watch::Sender<LifecycleState>,
    topology: watch::Sender<Option<Arc<Topology>>>,
    on_halt: HaltCallback,
    /// Under load, delays input so that one turn handles much of it (see [`batching`]). `None` unless the reactor has a
    /// dedicated thread, because batching blocks the thread.
    batcher: Option<Batcher>,
    /// Total number of messages that the shard has stored on a cluster node, as a leader or as a follower.
    replicated_messages: u64,

    listeners: Vec<Listener>,
    /// The time at which accepting resumes after an error such as a lack of file descriptors. `None` if accepting is
    /// not paused.
    accept_retry_at: Option<Instant>,
    /// The time at which an accept error was last logged.
    accept_error_logged_at: Option<Instant>,
    /// The connection table.
    conns: Slab<Conn>,
    sockets_max: usize,
    origins: Arc<Origins>,
    proxies: Arc<TrustedProxies>,
    refusal_log: Arc<RefusalLog>,
    /// Number of connections accepted so far. Used to make connection ids unique.
    conn_counter: u64,
    ready: Arc<ReadyList>,
    /// A reusable buffer for taking the keys from `ready`.
    ready_scratch: Vec<u32>,
    /// The keys of the ready sockets and listeners that have not been polled yet.
    ready_queue: VecDeque<u32>,
    /// The keys of the sockets and listeners that are not polled because the state machine currently accepts no new
    /// work.
    paused: Vec<u32>,
    /// The keys of the connections that are not read because the state machine applies backpressure to them
    /// individually.
    stalled: VecDeque<u32>,
    /// The keys of the connections that need a flush.
    dirty: Vec<u32>,
    write_delay: WriteDelay,
    /// For each recent flush: the connection, and how many bytes of the state machine's frames were written to it.
    /// These numbers have not been reported to the state machine as `ConnDrained` yet.
    drained_bytes: Vec<(ConnId, u32)>,
    read_buffer: Vec<u8>,
    /// An idle decoder, kept for the next WebSocket that needs one.
    spare_decoder: Option<Box<ws::Decoder>>,
    /// The handshake deadline of each connection that could not be reported to the state machine immediately after it
    /// was accepted. Ids increase and all entries have the same timeout, so the first entry is the first to expire.
    handshake_deadlines: BTreeMap<ConnId, Instant>,
    keepalive: KeepaliveTimer,
    handshake_timeout: Duration,
    /// The deadline of each closing connection. The queue is sorted because all entries have the same timeout.
    close_deadlines: VecDeque<(Instant, ConnId)>,

    /// The response senders of the API calls that the state machine is executing, by call id.
    pending_calls: HashMap<u64, oneshot::Sender<ApiResponse>>,
    last_call_id: u64,
    /// The results of the loads (storage reads) that the store completed synchronously.
    inline_completions: Vec<(OpId, Completion)>,
    /// The shard messages produced in this turn, indexed by destination shard.
    outgoing_msgs: Vec<Vec<ShardMsg>>,
    timer: Option<Pin<Box<Sleep>>>,
    /// The time at which `timer` fires.
    timer_deadline: Instant,
    stats: ReactorStats,
    /// Rate-limits the log line for [`Observation::ChannelStopped`], per channel.
    channel_log_limiter: LogLimiter<ChannelKey>,
    /// Rate-limits the log line for [`Observation::RaftAlarm`], per slot number.
    alarm_log_limiter: LogLimiter<u16>,
}

impl Reactor {
    /// Creates a reactor for `state_machine`. It does nothing until [`Self::run`] is awaited.
    #[must_use]
    pub fn new(state_machine: Box<dyn StateMachine>, parts: ReactorParts) -> Self {
        let ready = Arc::new(ReadyList::default());
        let new_listener = |(key, port)| {
            let key_waker = KeyWaker::new(key, &ready);
            // Poll the listener in the first turn.
            key_waker.mark_ready();
            Listener { port, waker: Waker::from(key_waker.clone()), key_waker }
        };
        let plaintext_ports = [(parts.tcp, Transport::Tcp), (parts.websocket, Transport::WebSocket)];
        let plaintext_ports =
            plaintext_ports.into_iter().map(|(listener, transport)| Port { listener, transport, tls: None });
        Self {
            listeners: (FIRST_LISTENER_KEY..).zip(plaintext_ports.chain(parts.tls_ports)).map(new_listener).collect(),
            shard: parts.shard,
            state_machine,
            store: parts.store,
            now: parts.clock.now(),
            clock: parts.clock,
            inbox: parts.inboxes[usize::from(parts.shard.0)].clone(),
            outgoing_msgs: parts.inboxes.iter().map(|_| Vec::new()).collect(),
            inboxes: parts.inboxes,
            peers: parts.peers,
            hooks: parts.hooks,
            inbox_batch: InboxBatch::default(),
            needs_drain: true,
            shutting_down: false,
            exit: false,
            state: parts.state,
            topology: parts.topology,
            on_halt: parts.on_halt,
            batcher: None,
            replicated_messages: 0,
            accept_retry_at: None,
            accept_error_logged_at: None,
            conns: Slab::new(),
            sockets_max: parts.sockets_max,
            origins: parts.origins,
            proxies: parts.proxies,
            refusal_log: parts.refusal_log,
            conn_counter: 0,
            ready,
            ready_scratch: Vec::new(),
            ready_queue: VecDeque::new(),
            paused: Vec::new(),
            stalled: VecDeque::new(),
            dirty: Vec::new(),
            write_delay: WriteDelay::default(),
            drained_bytes: Vec::new(),
            read_buffer: vec![0; READ_BUFFER_BYTES],
            spare_decoder: None,
            handshake_deadlines: BTreeMap::new(),
            keepalive: KeepaliveTimer::new(parts.keepalive_interval),
            handshake_timeout: parts.handshake_timeout,
            close_deadlines: VecDeque::new(),
            pending_calls: HashMap::new(),
            last_call_id: 0,
            inline_completions: Vec::new(),
            timer: None,
            timer_deadline: Instant::NEVER,
            stats: ReactorStats::default(),
            channel_log_limiter: LogLimiter::default(),
            alarm_log_limiter: LogLimiter::default(),
        }
    }

    /// Declares that the reactor is the only user of the current thread. This enables batching, which blocks the
    /// thread for short periods.
    #[must_use]
    pub fn with_dedicated_thread(mut self) -> Self {
        self.batcher = Some(Batcher::new(self.now.mono, self.inboxes.len()));
        self.inbox.set_shard_thread(std::thread::current());
        self
    }

    /// Runs the event loop until it receives [`Control::Exit`].
    pub async fn run(mut self) {
        poll_fn(|cx| self.turn(cx)).await;
    }

    /// Runs one iteration of the event loop. Returns `Ready` when the loop must exit.
    fn turn(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if self.batcher.as_mut().is_some_and(Batcher::awaits_io_poll) {
            return Poll::Pending;
        }
        self.inbox.register_waker(cx.waker());
        self.ready.register_waker(cx.waker());
        self.now = self.clock.now();
        self.stats.reactor_turns += 1;

        let is_tick_turn = self.batcher.as_mut().is_none_or(|batcher| batcher.start_turn(self.now.mono));
        self.process_inbox(is_tick_turn);
        self.process_timeouts();
        if is_tick_turn || self.has_pending_sockets() {
            self.poll_ready_sockets();
        }
        self.process_calls();
        if self.has_due_work() {
            self.handle(Input::Deadline);
        }
        self.process_outputs();
        // `stopped` means that the shard has finished its graceful shutdown. A shard that has published `stopped` may
        // later receive new data to write, and is then no longer stopped. Publish that change before other shards can
        // act on this turn's shard messages. Otherwise, the node could see all shards as stopped while work remains.
        if self.state.borrow().stopped {
            self.publish_state();
        }
        self.flush_outgoing();
        self.publish_state();
        if self.exit {
            return Poll::Ready(());
        }
        self.wait_for_next_turn(cx);
        Poll::Pending
    }

    /// Executes the outputs of the state machine, and passes it the results that are available at once.
    fn process_outputs(&mut self) {
        for _ in 0..DRAIN_PASSES_MAX {
            if !self.needs_drain && self.dirty.is_empty() {
                break;
            }
            self.drain_outputs();
            let is_last_pass = self.write_delay.has_large_frame();
            if !self.exit && self.has_due_work() && self.write_delay.try_extend(self.clock.now().mono) {
                // The input causes another pass, in this turn or the next, so the delayed frames are not forgotten.
                self.handle(Input::Deadline);
            } else {
                self.write_delay = WriteDelay::default();
                self.flush_dirty();
            }
            self.process_results();
            if is_last_pass {
                break;
            }
        }
    }

    /// Waits for more input to accumulate if the node is busy. Otherwise arranges to be woken by the next event.
    fn wait_for_next_turn(&mut self, cx: &mut Context<'_>) {
        let shard = self.stats.socket_reads + self.replicated_messages * batching::EVENTS_PER_REPLICATED_MESSAGE;
        self.inbox.set_external_events(shard);
        let events = || EventCounts { shard, node: self.inboxes.iter().map(|inbox| inbox.external_events()).sum() };
        let now = self.clock.now().mono;
        let Some(wait) = self.batcher.as_mut().and_then(|batcher| batcher.end_turn(now, events)) else {
            return self.schedule_wakeup(cx);
        };
        // Timers that have not expired yet wait for the next turn too, which is at most one tick away.
        let has_work = self.next_deadline() <= self.now.mono;
        self.batcher.iter_mut().for_each(|batcher| batcher.wait(cx, wait, has_work));
    }

    /// Returns `true` if the state machine has a backlog or an expired timer.
    fn has_due_work(&self) -> bool {
        self.state_machine.poll_timeout().is_some_and(|at| at <= self.now.mono)
    }

    fn handle(&mut self, input: Input) {
        self.needs_drain = true;
        self.state_machine.handle(self.now, input);
    }

    /// Handles the inputs in the inbox. The inputs from other nodes are kept for a later turn unless `is_tick_turn`.
    fn process_inbox(&mut self, is_tick_turn: bool) {
        let mut inbox_batch = std::mem::take(&mut self.inbox_batch);
        self.inbox.take_into(&mut inbox_batch);
        for (from, msg) in inbox_batch.shard_msgs.drain(..) {
            self.handle(Input::ShardMsg { from, msg });
        }
        for (op, completion) in inbox_batch.completions.drain(..) {
            self.handle(Input::Completed { op, completion });
        }
        if is_tick_turn {
            inbox_batch.peer_inputs.drain(..).for_each(|input| self.handle(input));
        }
        for control in inbox_batch.control.drain(..) {
            match control {
                Control::Drain => {
                    // A proxy without health checks tries its next node if the connection is refused.
                    self.listeners.clear();
                    self.handle(Input::Drain);
                }
                Control::Shutdown => self.start_shutdown(),
                Control::DiskSpace { low } => self.handle(Input::DiskSpace { low }),
                Control::DataCorrupt => self.handle(Input::DataCorrupt),
                Control::Topology(topology) => self.handle(Input::Topology(topology)),
                Control::Hooks(config) => self.handle(Input::Hooks(config)),
                Control::HookCompleted(id, result) => self.handle(Input::HookCompleted { id, result }),
                Control::Limits(limits) => self.handle(Input::Limits(limits)),
                Control::Exit => self.exit = true,
                Control::Metrics(reply_to) => {
                    // The requester may have stopped waiting.
                    let _ = reply_to.send(self.metrics());
                }
                Control::Timeline(from, reply_to) => drop(reply_to.send(self.state_machine.timeline(from))),
                Control::SlotReports(reply_to) => drop(reply_to.send(self.state_machine.slot_reports())),
                Control::Routes(reply_to) => drop(reply_to.send(self.state_machine.routes())),
                Control::WithdrawnPeers(reply_to) => drop(reply_to.send(self.state_machine.withdrawn_peers())),
                Control::ClusterReport(reply_to) => drop(reply_to.send(self.state_machine.cluster())),
                Control::Connections(from, reply_to) => {
                    let _ = reply_to.send(self.connections(from));
                }
            }
        }
        self.inbox_batch = inbox_batch;
    }

    fn start_shutdown(&mut self) {
        if !self.shutting_down {
            self.shutting_down = true;
            self.listeners.clear();
            self.abort_handshakes();
            self.handle(Input::Shutdown);
        }
    }

    fn process_calls(&mut self) {
        for _ in 0..CALLS_PER_TURN {
            if self.inbox_batch.calls.is_empty() || !self.state_machine.wants_input() {
                return;
            }
            let Some(call) = self.inbox_batch.calls.pop_front() else { return };
            self.inbox.on_call_dequeued();
            if call.reply_to.is_closed() {
                // The caller has stopped waiting, so do not execute the call.
                continue;
            }
            self.last_call_id += 1;
            self.pending_calls.insert(self.last_call_id, call.reply_to);
            self.handle(Input::Call { call: CallId(self.last_call_id), request: call.request });
        }
    }

    /// Takes all outputs of the state machine and executes them.
    fn drain_outputs(&mut self) {
        self.needs_drain = false;
        while let Some(output) = self.state_machine.poll_output() {
            match output {
                Output::Write { conn, frames } => self.write(conn, frames),
                Output::Close { conn, reason } => self.on_close_requested(conn, reason),
                Output::ShardMsg { to, msg } => self.outgoing_msgs[usize::from(to.0)].push(msg),
                Output::Start { op, effect: Effect::Persist { batch, class } } => {
                    if self.peers.is_some() {
                        let is_message = |write: &Write<'_>| matches!(write, Write::Put { family: Family::Log, .. });
                        self.replicated_messages += batch.iter().filter(is_message).count() as u64;
                    }
                    self.store.persist(op, batch, class);
                }
                Output::Start { op, effect: Effect::Load(load) } => {
                    if let Some(completion) = self.store.load(op, load) {
                        self.inline_completions.push((op, completion));
                    }
                }
                Output::ApiResponse { call, response } => {
                    if let Some(reply_to) = self.pending_calls.remove(&call.0) {
                        // The caller may have stopped waiting.
                        let _ = reply_to.send(response);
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
                    if let Some(sink) = &self.hooks {
                        sink.clone().call(self.shard, id, call);
                    }
                }
                Output::Topology(topology) => drop(self.topology.send_replace(Some(topology.into()))),
                Output::Observation(observation) => {
                    if let (Observation::PeerRolledBack { node }, Some(peers)) = (&observation, &self.peers) {
                        peers.mark_rolled_back(*node);
                    }
                    self.log_observation(&observation);
                }
            }
        }
    }

    /// Passes the results of the last drain pass to the state machine: the numbers of bytes written to sockets, and the
    /// loads that completed synchronously.
    fn process_results(&mut self) {
        let mut drained_bytes = std::mem::take(&mut self.drained_bytes);
        for (conn, bytes) in drained_bytes.drain(..) {
            self.handle(Input::ConnDrained { conn, bytes });
        }
        self.drained_bytes = drained_bytes;
        let mut inline_completions = std::mem::take(&mut self.inline_completions);
        for (op, completion) in inline_completions.drain(..) {
            self.handle(Input::Completed { op, completion });
        }
        self.inline_completions = inline_completions;
    }

    /// Sends this turn's shard messages and peer frames, as one batch per destination.
    fn flush_outgoing(&mut self) {
        for (inbox, msgs) in self.inboxes.iter().zip(&mut self.outgoing_msgs) {
            inbox.push_shard_msgs(self.shard, msgs);
        }
        if let Some(peers) = &mut self.peers {
            peers.flush();
        }
    }

    fn log_observation(&mut self, observation: &Observation) {
        let shard = self.shard.0;
        match observation {
            Observation::Ready => tracing::info!(shard, "shard is ready"),
            Observation::Halted { fault } => {
                tracing::error!(shard, %fault, "shard halted after a storage fault; it acknowledges no more writes");
                (self.on_halt)(self.shard, *fault);
            }
            Observation::StoreFailed { fault } => tracing::error!(shard, %fault, "storage operation failed"),
            Observation::ShardLinkFailed { node, fault } => {
                tracing::warn!(shard, node = node.0, ?fault, "shard link failed; resetting the link to the node")
            }
            Observation::SlotRestored { slot, applied, .. } => {
                tracing::info!(shard, slot = slot.0, applied, "slot installed a snapshot from its leader");
            }
            Observation::ReplicaCreated { slot } => tracing::info!(shard, slot = slot.0, "slot replica created"),
            Observation::ReplicaDeleted { slot } => tracing::info!(shard, slot = slot.0, "slot replica deleted"),
            Observation::ChannelStopped { channel, fault } => {
                if self.channel_log_limiter.should_log(channel.clone(), std::time::Instant::now()) {
                    let id = &channel.id;
                    let kind = channel.kind;
                    tracing::error!(
                        shard,
                        channel = %id,
                        channel_type = %kind,
                        %fault,
                        "failed to read channel data; rejecting requests for this channel until it can be read"
                    );
                }
            }
            Observation::PushReadFailed { channel, fault } => {
                if self.channel_log_limiter.should_log(channel.clone(), std::time::Instant::now()) {
                    tracing::error!(
                        shard,
                        channel = %channel.id,
                        channel_type = %channel.kind,
                        %fault,
                        "failed to read a channel's members or undelivered messages; delivery waits for a retry"
                    );
                }
            }
            Observation::StoreRolledBack { witness } => tracing::error!(
                reported_by = witness.map(|node| node.0),
                "the data directory is an older copy and lacks acknowledged writes, so this node stays out of the \
                 cluster. Stop it and put the newest directory back. If that directory is lost, see \"A node starts \
                 from an older copy\" in docs/operations/cluster.md"
            ),
            Observation::StoreVersionsCorrupt => tracing::error!(
                "the stored state of the store check is corrupt, so this node cannot prove that its data is current \
                 and stays out of the cluster. See \"A node has corrupt data\" in docs/operations/cluster.md"
            ),
            Observation::PeerRolledBack { node } => tracing::error!(
                node = node.0,
                "the data directory of another node is an older copy or corrupt, so that node is not used; see its log"
            ),
            Observation::RaftAlarm { slot, alarm } => {
                if self.alarm_log_limiter.should_log(slot.0, std::time::Instant::now()) {
                    tracing::error!(
                        shard,
                        slot = slot.0,
                        ?alarm,
                        "Raft invariant violated; acknowledged data may be lost; check whether a node's disk was \
                         rolled back or has lost writes"
                    );
                }
            }
            Observation::ConnectRefused { conn, uid, fault } => {
                let cause = if fault.is_wrong_token() { RefusalCause::WrongToken } else { RefusalCause::LoginFailed };
                self.log_refusal(*conn, cause, format!("uid {}, {fault}", quote_untrusted(uid)));
            }
            Observation::InvalidHandshake { conn, description } => {
                self.log_refusal(*conn, RefusalCause::InvalidHandshake, (*description).to_owned())
            }
            Observation::ClockChanged { from, status } => match wukong_util::clock::describe_problem(*status) {
                Some(_) if wukong_util::clock::is_awaiting_peers(*from, *status) => {
                    tracing::info!("waiting for a majority of the nodes to confirm the clock")
                }
                Some(problem) => tracing::warn!(state = ?status.state, %problem, "the clock is not trusted"),
                None if *from == wukong_api::clock::ClockState::Starting => {}
                None => tracing::info!("the clock is trusted; deletion by age has resumed"),
            },
            Observation::HealthChanged { status } => log_health(*status),
            Observation::SlotStopped { slot, reason } => {
                tracing::error!(shard, slot = slot.0, %reason, "slot stopped; run `wukongim check-data` on this node")
            }
            Observation::QueueNearlyFull { pool, queue, length, capacity, channel } => {
                let (channel, channel_type) = channel.as_ref().map(|key| (key.id.as_str(), key.kind)).unzip();
                tracing::warn!(shard, pool, queue, length, capacity, channel, channel_type, "queue is nearly full");
            }
            Observation::FeedHealthChanged { .. }
            | Observation::InterceptorHealthChanged { .. }
            | Observation::DeadLetter { .. } => {
                self.hooks.iter().for_each(|sink| sink.log_observation(self.shard, observation));
            }
            other => tracing::debug!(shard, observation = ?other, "state machine observation"),
        }
    }

    /// Reports a rejected client to the refusal log. Does nothing if the connection is already gone.
    fn log_refusal(&self, conn: ConnId, cause: RefusalCause, details: String) {
        if let Some(index) = self.conn_index(conn) {
            let peer = self.conns[index as usize].peer.ip();
            self.refusal_log.report(self.now.mono, cause, peer, details);
        }
    }

    /// Publishes the state machine's lifecycle state if it has changed.
    fn publish_state(&self) {
        let published = *self.state.borrow();
        let state = self.state_machine.state();
        if state != published {
            self.state.send_replace(state);
        }
    }

    fn metrics(&self) -> ShardMetrics {
        let mut metrics = ShardMetrics {
            state_machine: self.state_machine.metrics(),
            reactor: self.stats.clone(),
            at: self.now.mono,
            ..ShardMetrics::default()
        };
        self.inbox.fill_metrics(&mut metrics);
        metrics.gauges.sockets = self.conns.len() as u64;
        metrics
    }

    /// Returns one page of authenticated connections, starting at index `from` of the connection table. Pages are small
    /// so that building one does not delay the loop.
    fn connections(&self, from: usize) -> ConnPage {
        let end = from.saturating_add(CONNS_PER_PAGE);
        let now = self.now.mono;
        let conn_info = |conn: &Conn| {
            let stats = self.state_machine.connection(conn.id).filter(|_| conn.registered)?;
            let uptime = now.since(stats.opened);
            let idle = now.since(stats.last_active);
            Some(ConnInfo { id: conn.id, peer: conn.peer, uptime, idle, stats })
        };
        let rows =
            (from..end.min(self.conns.capacity())).filter_map(|index| conn_info(self.conns.get(index)?)).collect();
        ConnPage { rows, next: (end < self.conns.capacity()).then_some(end) }
    }

    /// Returns `true` if ready sockets are left over from the previous turn, or if paused or stalled sockets can
    /// resume.
    fn has_pending_sockets(&self) -> bool {
        !self.ready_queue.is_empty()
            || self.state_machine.wants_input() && !self.paused.is_empty()
            || self.has_resumable_stalled()
    }

    /// Returns the time at which the loop must run again even without an event. Returns the current time if work is
    /// already pending.
    fn next_deadline(&self) -> Instant {
        if self.needs_drain
            || self.has_pending_sockets()
            || self.state_machine.wants_input() && !self.inbox_batch.calls.is_empty()
        {
            return self.now.mono;
        }
        let front = |deadlines: &VecDeque<(Instant, ConnId)>| deadlines.front().map(|(at, _)| *at);
        let stalled_recheck_at =
            (self.stalled.len() > sockets::STALLED_PER_TURN).then(|| self.now.mono + STALLED_RECHECK_INTERVAL);
        [
            stalled_recheck_at,
            self.state_machine.poll_timeout(),
            self.accept_retry_at,
            self.handshake_deadlines.first_key_value().map(|(_, at)| *at),
            front(&self.close_deadlines),
        ]
        .into_iter()
        .flatten()
        .min()
        .unwrap_or(Instant::NEVER)
    }

    /// Arranges for the loop to be woken at its next deadline.
    fn schedule_wakeup(&mut self, cx: &mut Context<'_>) {
        let now = self.now.mono;
        let deadline = self.next_deadline();
        if deadline <= now {
            cx.waker().wake_by_ref();
            return;
        }
        let deadline = deadline.min(now + SLEEP_MAX);
        let timer = self.timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(SLEEP_MAX)));
        // An early wake-up is harmless, so reset the timer only if it would fire too late or has already fired.
        if deadline < self.timer_deadline || self.timer_deadline <= now {
            timer.as_mut().reset(tokio::time::Instant::now() + deadline.since(now));
            self.timer_deadline = deadline;
        }
        if timer.as_mut().poll(cx).is_ready() {
            // Record that the timer has fired, so that the next call resets it.
            self.timer_deadline = Instant(0);
            cx.waker().wake_by_ref();
        }
    }
}

/// Logs a change of the node's impairments.
fn log_health(HealthStatus { condition, withdrawn }: HealthStatus) {
    let reason = condition.active;
    match condition.fitness() {
        Fitness::Impaired if withdrawn && reason.needs_repair() => tracing::error!(
            %reason,
            "the node is impaired; moving its slots and clients to other nodes. It does not return by itself; the \
             earlier errors in this log give the remedy"
        ),
        Fitness::Impaired if withdrawn => tracing::error!(
            %reason,
            "the node is impaired; moving its slots and clients to other nodes. It returns by itself when the cause is \
             removed"
        ),
        Fitness::Impaired => {
            tracing::error!(%reason, "the node is impaired; it keeps serving because too few other nodes are healthy")
        }
        Fitness::Recovering => tracing::info!(withdrawn, "the impairment has ended; waiting for the recovery period"),
        Fitness::Healthy => tracing::info!("the node is no longer impaired"),
    }
}
