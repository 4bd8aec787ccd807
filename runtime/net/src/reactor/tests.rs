//! Tests the reactor (a shard's event loop) with real sockets and an echo state machine.

use super::keepalive::KEEPALIVE_INTERVAL;
use super::listen::{Acceptor, bind};
use super::{HANDSHAKE_TIMEOUT, ReactorParts, thread};
use crate::inbox::{Control, Inbox, ShardMetrics};
use futures_util::{SinkExt, StreamExt};
use std::collections::{BTreeMap, VecDeque};
use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpStream};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};
use tokio::sync::{oneshot, watch};
use tokio_tungstenite::tungstenite::protocol::frame::coding::CloseCode;
use tokio_tungstenite::tungstenite::{Bytes as WsBytes, Message};
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::StoreFault;
use wukong_api::ids::{ConnId, OpId, ShardId};
use wukong_api::observation::Observation;
use wukong_api::shard_msg::{ShardMsg, WorkClass};
use wukong_api::state_machine::{LifecycleState, MetricsSnapshot, StateMachine, Store};
use wukong_api::store::{Load, WriteBatch};
use wukong_api::time::Now;
use wukong_api::{CloseCause, CloseReason, Completion, Effect, Input, Output, PersistClass, Transport};
use wukong_util::clock::Clock;

/// Time limit for each wait, so that a test fails instead of hanging.
const TIMEOUT: Duration = Duration::from_secs(60);
const SOCKETS_MAX: usize = 250;
/// The echo state machine stops accepting input when a connection has this many unsent bytes.
const UNSENT_BYTES_MAX: usize = 1 << 20;
/// The counters of [`Echo`]. They are reported even when 0, so that a test can tell a misspelled name from a counter
/// that was never incremented.
const ECHO_COUNTERS: [&str; 4] = ["closed_peer", "closed_requested", "closed_transport", "keepalives"];

/// A state machine that echoes its input. A few inputs that start with `!` are commands.
#[derive(Default)]
struct Echo {
    shard: ShardId,
    out: VecDeque<Output>,
    /// Number of bytes that are not yet written, per connection.
    unsent_bytes: BTreeMap<u64, usize>,
    /// The connections that sent `!shard_msg` and are waiting for the other shard's response.
    awaiting_shard_msg: VecDeque<ConnId>,
    /// Counts closed connections by cause, and empty inputs as `keepalives`.
    counters: BTreeMap<&'static str, u64>,
    now: Now,
    deadline: Option<wukong_api::time::Instant>,
    /// The connection that sent `!later` or `!backlog` and is waiting for `deadline`.
    awaiting_deadline: Option<ConnId>,
    /// Whether `deadline` expires when the outputs are polled next.
    has_backlog: bool,
    stopped: bool,
    /// The connection that sent `!hold`. It is not read until another connection sends `!release`.
    paused: Option<ConnId>,
}

/// Builds a shard message for the round-trip test. `Credit` is only a carrier for a number here: a `count` of 7 marks
/// the request, and 8 marks the response.
fn credit_msg(count: u32) -> ShardMsg {
    ShardMsg::Credit { class: WorkClass::Admit, count }
}

impl Echo {
    fn send(&mut self, conn: ConnId, bytes: bytes::Bytes) {
        *self.unsent_bytes.entry(conn.0).or_default() += bytes.len();
        self.out.push_back(Output::Write { conn, frames: [bytes].into_iter().collect() });
    }

    fn on_received(&mut self, conn: ConnId, bytes: bytes::Bytes) {
        match bytes.as_ref() {
            b"!bye" => {
                for _ in 0..64 {
                    self.send(conn, vec![b'.'; 16_384].into());
                }
                self.out.push_back(Output::Close { conn, reason: CloseReason::Kicked });
            }
            b"!shard_msg" => {
                self.awaiting_shard_msg.push_back(conn);
                self.out.push_back(Output::ShardMsg { to: ShardId(1 - self.shard.0), msg: credit_msg(7) });
            }
            b"!later" => {
                self.deadline = Some(self.now.mono + Duration::from_millis(30));
                self.awaiting_deadline = Some(conn);
            }
            b"!backlog" => {
                self.send(conn, "soon".into());
                (self.has_backlog, self.awaiting_deadline) = (true, Some(conn));
            }
            b"!store" => {
                let batch = WriteBatch::new();
                let effect = Effect::Persist { batch, class: PersistClass::Sync };
                self.out.push_back(Output::Start { op: OpId(conn.0), effect });
            }
            b"!hold" => self.paused = Some(conn),
            b"!release" => self.paused = None,
            b"!load" => self.out.push_back(Output::Start { op: OpId(conn.0), effect: Effect::Load(Load::default()) }),
            b"!halt" => self.out.push_back(Output::Observation(Observation::Halted { fault: StoreFault::Io })),
            b"" => *self.counters.entry("keepalives").or_default() += 1,
            _ => self.send(conn, bytes),
        }
    }
}

impl StateMachine for Echo {
    fn handle(&mut self, now: Now, input: Input) {
        self.now = now;
        match input {
            Input::ConnOpened { conn, transport, peer } => {
                self.unsent_bytes.insert(conn.0, 0);
                // The `UPGRADE` request below claims port 99 in `X-Real-Port`. Send such a client its own address as a
                // greeting, so that the test can check which address the reactor reported.
                if transport == Transport::WebSocket && peer.port() == 99 {
                    self.send(conn, peer.to_string().into());
                }
            }
            Input::ConnReceived { conn, bytes } => self.on_received(conn, bytes),
            Input::ConnDrained { conn, bytes } => {
                if let Some(unsent_bytes) = self.unsent_bytes.get_mut(&conn.0) {
                    *unsent_bytes -= bytes as usize;
                }
            }
            Input::ConnClosed { conn, cause } => {
                self.unsent_bytes.remove(&conn.0);
                let name = match cause {
                    CloseCause::Peer => "closed_peer",
                    CloseCause::Requested => "closed_requested",
                    CloseCause::Transport => "closed_transport",
                };
                *self.counters.entry(name).or_default() += 1;
            }
            Input::ShardMsg { from, msg: ShardMsg::Credit { count: 7, .. } } => {
                self.out.push_back(Output::ShardMsg { to: from, msg: credit_msg(8) });
            }
            Input::ShardMsg { .. } => {
                if let Some(conn) = self.awaiting_shard_msg.pop_front() {
                    self.send(conn, "done".into());
                }
            }
            Input::Completed { op, .. } => self.send(ConnId(op.0), "stored".into()),
            Input::Call { call, .. } => self.out.push_back(Output::ApiResponse { call, response: ApiResponse::Done }),
            Input::Deadline => {
                if self.deadline.is_some_and(|deadline| deadline <= now.mono) {
                    self.deadline = None;
                    if let Some(conn) = self.awaiting_deadline.take() {
                        self.send(conn, "late".into());
                    }
                }
            }
            Input::Shutdown => self.stopped = true,
            Input::Hooks(_)
            | Input::Limits(_)
            | Input::Topology(_)
            | Input::HookCompleted { .. }
            | Input::DiskSpace { .. }
            | Input::DataCorrupt
            | Input::Drain
            | Input::PeerUp { .. }
            | Input::PeerDown { .. }
            | Input::PeerFrame { .. } => {}
        }
    }

    fn poll_output(&mut self) -> Option<Output> {
        if std::mem::take(&mut self.has_backlog) {
            self.deadline = Some(self.now.mono);
        }
        self.out.pop_front()
    }

    fn poll_timeout(&self) -> Option<wukong_api::time::Instant> {
        self.deadline
    }

    fn wants_input(&self) -> bool {
        self.unsent_bytes.values().all(|unsent_bytes| *unsent_bytes < UNSENT_BYTES_MAX)
    }

    fn read_capacity(&self, conn: ConnId) -> usize {
        assert!(self.unsent_bytes.contains_key(&conn.0), "read_capacity called for an unknown connection");
        if self.paused == Some(conn) { 0 } else { usize::MAX }
    }

    fn state(&self) -> LifecycleState {
        LifecycleState { ready: true, stopped: self.stopped, ..LifecycleState::default() }
    }

    fn metrics(&self) -> MetricsSnapshot {
        let unsent_bytes = self.unsent_bytes.values().sum::<usize>() as u64;
        let metric = |name, value| wukong_api::counters::MetricValue { name, help: "", value };
        MetricsSnapshot {
            counters: ECHO_COUNTERS.map(|name| metric(name, self.counters.get(name).copied().unwrap_or(0))).to_vec(),
            gauges: vec![metric("test_unsent_bytes", unsent_bytes)],
            ..MetricsSnapshot::default()
        }
    }
}

/// A store that completes each write through the inbox, and each load synchronously.
struct FakeStore(Arc<Inbox>);

impl Store for FakeStore {
    fn persist(&mut self, op: OpId, _: WriteBatch, _: PersistClass) {
        self.0.push_completions([(op, Completion::Persisted(Ok(())))]);
    }

    fn load(&mut self, _: OpId, _: Load) -> Option<Completion> {
        Some(Completion::Loaded(Ok(Vec::new())))
    }
}

struct Server {
    tcp: SocketAddr,
    websocket: SocketAddr,
    inboxes: Vec<Arc<Inbox>>,
    states: Vec<watch::Receiver<LifecycleState>>,
    threads: Vec<JoinHandle<io::Result<()>>>,
    halted: std::sync::mpsc::Receiver<StoreFault>,
}

impl Server {
    fn start(shards: u8) -> Self {
        Self::start_with(shards, KEEPALIVE_INTERVAL, HANDSHAKE_TIMEOUT)
    }

    fn start_with(shards: u8, keepalive_interval: Duration, handshake_timeout: Duration) -> Self {
        let any_port = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let (tcp_listeners, tcp) = bind::listeners(any_port, usize::from(shards)).unwrap();
        let (ws_listeners, websocket) = bind::listeners(any_port, usize::from(shards)).unwrap();
        let inboxes: Vec<Arc<Inbox>> = (0..shards).map(|_| Arc::default()).collect();
        let (halt_tx, halted) = std::sync::mpsc::channel();
        let (mut states, mut threads) = (Vec::new(), Vec::new());
        for (shard, (tcp, ws)) in (0..shards).zip(tcp_listeners.into_iter().zip(ws_listeners)) {
            let inboxes = inboxes.clone();
            let (state, receiver) = watch::channel(LifecycleState::default());
            let halt_tx = halt_tx.clone();
            states.push(receiver);
            let state_machine = Echo { shard: ShardId(shard), ..Echo::default() };
            let parts = move || {
                Ok(ReactorParts {
                    tls_ports: Vec::new(),
                    shard: ShardId(shard),
                    store: Box::new(FakeStore(inboxes[usize::from(shard)].clone())),
                    clock: Clock::start(),
                    inboxes,
                    tcp: Acceptor::new(tcp)?,
                    websocket: Acceptor::new(ws)?,
                    sockets_max: SOCKETS_MAX,
                    origins: Arc::default(),
                    proxies: Arc::default(),
                    refusal_log: Arc::default(),
                    keepalive_interval,
                    handshake_timeout,
                    peers: None,
                    state,
                    topology: watch::channel(None).0,
                    hooks: None,
                    on_halt: Arc::new(move |_, fault| halt_tx.send(fault).unwrap_or_default()),
                })
            };
            threads.push(thread::spawn(format!("shard-{shard}"), Box::new(state_machine), Box::new(parts)).unwrap());
        }
        Self { tcp, websocket, inboxes, states, threads, halted }
    }

    fn connect(&self) -> TcpStream {
        let stream = TcpStream::connect(self.tcp).unwrap();
        stream.set_nodelay(true).unwrap();
        stream.set_read_timeout(Some(TIMEOUT)).unwrap();
        stream
    }

    fn metrics(&self, shard: usize) -> ShardMetrics {
        let (reply_to, response) = oneshot::channel();
        self.inboxes[shard].push_control(Control::Metrics(reply_to));
        response.blocking_recv().unwrap()
    }

    /// Returns the counter or gauge `name`, summed over all shards. Panics if it does not exist.
    fn counter(&self, name: &str) -> u64 {
        (0..self.inboxes.len())
            .map(|shard| {
                let metrics = self.metrics(shard);
                let values = metrics.state_machine.counters.iter().chain(&metrics.state_machine.gauges).copied();
                let found = values.chain(metrics.reactor.iter()).chain(metrics.gauges.iter()).find(|m| m.name == name);
                found.unwrap_or_else(|| panic!("no counter or gauge {name}")).value
            })
            .sum()
    }

    fn wait_for(&self, name: &str, value: u64) {
        let deadline = Instant::now() + TIMEOUT;
        while self.counter(name) != value {
            assert!(Instant::now() < deadline, "{name} is {}, expected {value}", self.counter(name));
            std::thread::sleep(Duration::from_millis(5));
        }
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        for inbox in &self.inboxes {
            inbox.push_control(Control::Exit);
        }
        for thread in self.threads.drain(..) {
            thread.join().expect("a reactor panicked").expect("a reactor failed");
        }
    }
}

fn round_trip(stream: &mut TcpStream, bytes: &[u8]) -> Vec<u8> {
    stream.write_all(bytes).unwrap();
    let mut received = vec![0; bytes.len()];
    stream.read_exact(&mut received).unwrap();
    received
}

fn send_command(stream: &mut TcpStream, command: &[u8], len: usize) -> Vec<u8> {
    stream.write_all(command).unwrap();
    let mut received = vec![0; len];
    stream.read_exact(&mut received).unwrap();
    received
}

#[test]
fn frames_of_one_backlog_share_a_socket_write() {
    let server = Server::start(1);
    assert_eq!(send_command(&mut server.connect(), b"!backlog", 8), b"soonlate");
    assert_eq!(server.metrics(0).reactor.socket_writes, 1);
}

#[test]
fn many_tcp_connections_echo_and_disconnect() {
    let server = Server::start(2);
    let mut streams: Vec<TcpStream> = (0..200).map(|_| server.connect()).collect();
    for round in 0..20_u32 {
        for (i, stream) in streams.iter_mut().enumerate() {
            let text = format!("{round}:{i}:{}", "x".repeat(i * 7));
            assert_eq!(round_trip(stream, text.as_bytes()), text.as_bytes());
        }
    }
    server.wait_for("test_unsent_bytes", 0);
    assert_eq!(server.counter("sockets"), 200);
    assert!((0..2).all(|s| server.metrics(s).reactor.accepted_tcp > 20), "both shards should get connections");
    drop(streams);
    server.wait_for("closed_peer", 200);
    assert_eq!(server.counter("sockets"), 0);
}

#[test]
fn large_echo_survives_partial_writes() {
    let server = Server::start(1);
    let stream = server.connect();
    let bytes: Vec<u8> = (0..8 << 20).map(|i: u32| ((i * 31) >> 3) as u8).collect();
    let mut reader = stream.try_clone().unwrap();
    let expected = bytes.clone();
    let reader_thread = std::thread::spawn(move || {
        let mut received = vec![0; expected.len()];
        reader.read_exact(&mut received).unwrap();
        assert!(received == expected);
    });
    (&stream).write_all(&bytes).unwrap();
    reader_thread.join().unwrap();
    server.wait_for("test_unsent_bytes", 0);
}

#[test]
fn slow_reader_pauses_all_input_until_it_catches_up() {
    let server = Server::start(1);
    let slow = server.connect();
    let mut writer = slow.try_clone().unwrap();
    let total = 24_usize << 20;
    let writer_thread = std::thread::spawn(move || writer.write_all(&vec![b'z'; total]).unwrap());
    let deadline = Instant::now() + TIMEOUT;
    while server.counter("test_unsent_bytes") < UNSENT_BYTES_MAX as u64 {
        assert!(Instant::now() < deadline, "the unsent bytes never reached the limit");
        std::thread::sleep(Duration::from_millis(5));
    }
    // No socket is read while the state machine accepts no input.
    let bytes_read = server.counter("socket_read_bytes");
    std::thread::sleep(Duration::from_millis(100));
    assert_eq!(server.counter("socket_read_bytes"), bytes_read);
    let turns = server.counter("reactor_turns");
    std::thread::sleep(Duration::from_millis(100));
    assert!(server.counter("reactor_turns") - turns < 20, "the loop should sleep while paused");
    let mut waiting = server.connect();
    waiting.write_all(b"hello").unwrap();
    let mut received = vec![0; 1 << 16];
    let mut received_bytes = 0;
    while received_bytes < total {
        let n = (&slow).read(&mut received).unwrap();
        assert!(n > 0 && received[..n].iter().all(|b| *b == b'z'));
        received_bytes += n;
    }
    writer_thread.join().unwrap();
    let mut received = [0; 5];
    waiting.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"hello");
}

#[test]
fn backpressure_on_one_connection_does_not_block_others() {
    let server = Server::start(1);
    let (mut paused, mut other) = (server.connect(), server.connect());
    paused.write_all(b"!hold").unwrap();
    server.wait_for("socket_reads", 1);
    paused.write_all(b"waits").unwrap();
    for _ in 0..10 {
        assert_eq!(round_trip(&mut other, b"goes on"), b"goes on");
    }
    assert_eq!(server.counter("socket_reads"), 11);
    let turns = server.counter("reactor_turns");
    std::thread::sleep(Duration::from_millis(100));
    assert!(server.counter("reactor_turns") - turns < 10, "the loop should sleep while stalled");
    other.write_all(b"!release").unwrap();
    let mut received = [0; 5];
    paused.read_exact(&mut received).unwrap();
    assert_eq!(&received, b"waits");
}

#[test]
fn connections_over_limit_are_closed_immediately() {
    let server = Server::start(1);
    let mut streams: Vec<TcpStream> = (0..SOCKETS_MAX).map(|_| server.connect()).collect();
    assert!(streams.iter_mut().all(|s| round_trip(s, b"in") == b"in"));
    let refused: Vec<TcpStream> = (0..10).map(|_| server.connect()).collect();
    server.wait_for("refused_too_many_connections", 10);
    assert!(streams.iter_mut().all(|s| round_trip(s, b"in") == b"in"));
    assert!(refused.iter().all(|mut s| matches!(s.read(&mut [0]), Ok(0) | Err(_))));
    drop(streams);
    server.wait_for("sockets", 0);
    assert_eq!(round_trip(&mut server.connect(), b"again"), b"again");
}

#[test]
fn close_flushes_pending_output() {
    let server = Server::start(1);
    let mut stream = server.connect();
    stream.write_all(b"!bye").unwrap();
    let mut received = Vec::new();
    // Input that the server never processes must not turn the close into a TCP reset.
    server.wait_for("socket_reads", 1);
    stream.write_all(b"more").unwrap();
    stream.read_to_end(&mut received).unwrap();
    assert_eq!(received.len(), 64 * 16_384);
    server.wait_for("closed_requested", 1);
    drop(stream);
    server.wait_for("sockets", 0);
    assert_eq!(server.counter("closed_with_unsent_output"), 0);
}

#[test]
fn close_does_not_wait_for_peer_that_never_reads() {
    let server = Server::start(1);
    let streams: Vec<TcpStream> = (0..8).map(|_| server.connect()).collect();
    for mut stream in &streams {
        stream.write_all(b"!bye").unwrap();
    }
    server.wait_for("closed_requested", 8);
    server.wait_for("sockets", 0);
}

#[test]
fn shard_msgs_round_trip_between_shards() {
    let server = Server::start(2);
    for _ in 0..32 {
        let mut stream = server.connect();
        for _ in 0..10 {
            assert_eq!(send_command(&mut stream, b"!shard_msg", 4), b"done");
        }
    }
    let wakes: u64 = (0..2).map(|s| server.metrics(s).reactor.wakes_by_other_shards).sum();
    // There are 320 round trips of two messages each, and each message wakes a shard at most once.
    assert!(wakes > 0 && wakes <= 640, "{wakes} wakes");
}

#[test]
fn effects_timers_and_api_calls_complete() {
    let server = Server::start(1);
    let mut stream = server.connect();
    assert_eq!(send_command(&mut stream, b"!store", 6), b"stored");
    assert_eq!(send_command(&mut stream, b"!load", 6), b"stored");
    let started = Instant::now();
    assert_eq!(send_command(&mut stream, b"!later", 4), b"late");
    let elapsed = started.elapsed();
    assert!(elapsed >= Duration::from_millis(30), "{elapsed:?}");
    let (reply_to, response) = oneshot::channel();
    let request = ApiRequest::ConversationSync(wukong_api::api::ConversationSync::default());
    assert!(server.inboxes[0].push_call(crate::inbox::PendingCall { request, reply_to }).is_ok());
    assert_eq!(response.blocking_recv().unwrap(), ApiResponse::Done);
    assert_eq!(server.metrics(0).gauges.calls_waiting, 0);
    stream.write_all(b"!halt").unwrap();
    assert_eq!(server.halted.recv_timeout(TIMEOUT), Ok(StoreFault::Io));
}

#[test]
fn idle_reactor_rarely_wakes() {
    let server = Server::start(1);
    let _streams: Vec<TcpStream> = (0..50).map(|_| server.connect()).collect();
    server.wait_for("sockets", 50);
    let turns = server.counter("reactor_turns");
    std::thread::sleep(Duration::from_millis(300));
    assert!(server.counter("reactor_turns") - turns <= 4);
}

#[test]
fn shutdown_closes_listeners_and_publishes_state() {
    let server = Server::start(1);
    let mut stream = server.connect();
    round_trip(&mut stream, b"x");
    server.inboxes[0].push_control(Control::Shutdown);
    let deadline = Instant::now() + TIMEOUT;
    while !server.states[0].borrow().stopped {
        assert!(Instant::now() < deadline);
        std::thread::sleep(Duration::from_millis(1));
    }
    assert!(TcpStream::connect(server.tcp).is_err());
    assert!(TcpStream::connect(server.websocket).is_err());
}

fn block_on<F: Future>(future: F) -> F::Output {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(future)
}

async fn connect_websocket(server: &Server) -> tokio_tungstenite::WebSocketStream<tokio::net::TcpStream> {
    let stream = tokio::net::TcpStream::connect(server.websocket).await.unwrap();
    tokio_tungstenite::client_async("ws://x/any/path", stream).await.unwrap().0
}

#[test]
fn many_websocket_connections_echo() {
    let server = Server::start(2);
    block_on(async {
        let mut sockets = Vec::new();
        for _ in 0..200 {
            sockets.push(connect_websocket(&server).await);
        }
        for round in 0..5 {
            for (i, socket) in sockets.iter_mut().enumerate() {
                let payload = vec![round as u8; 1 + i * 37];
                socket.send(Message::Binary(WsBytes::from(payload.clone()))).await.unwrap();
                assert_eq!(socket.next().await.unwrap().unwrap(), Message::Binary(WsBytes::from(payload)));
            }
        }
        let socket = &mut sockets[0];
        // A text message reaches the state machine as bytes, and is echoed as a binary message.
        socket.send(Message::text("群")).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::Binary("群".as_bytes().into()));
        socket.send(Message::Ping(WsBytes::from_static(b"p"))).await.unwrap();
        assert_eq!(socket.next().await.unwrap().unwrap(), Message::Pong(WsBytes::from_static(b"p")));
        let mut socket = sockets.pop().unwrap();
        socket.send(Message::binary(vec![1; 200_000])).await.unwrap();
        let mut received = 0;
        while received < 200_000 {
            received += socket.next().await.unwrap().unwrap().into_data().len();
        }
        assert_eq!(received, 200_000);
        socket.close(None).await.unwrap();
        while let Some(Ok(_)) = socket.next().await {}
    });
    server.wait_for("test_unsent_bytes", 0);
    server.wait_for("sockets", 0);
}

#[test]
fn websocket_close_sends_close_code_1000() {
    let server = Server::start(1);
    block_on(async {
        let mut socket = connect_websocket(&server).await;
        socket.send(Message::text("!bye")).await.unwrap();
        let (mut bytes, mut code) = (0, None);
        while let Some(Ok(message)) = socket.next().await {
            match message {
                Message::Close(frame) => code = frame.map(|f| f.code),
                other => bytes += other.into_data().len(),
            }
        }
        assert_eq!((bytes, code), (64 * 16_384, Some(CloseCode::Normal)));
    });
    server.wait_for("closed_requested", 1);
    server.wait_for("sockets", 0);
}

const UPGRADE: &str = "GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nX-Forwarded-For: \
    10.9.8.7\r\n\
    X-Real-Port: 99\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n";

/// Opens a WebSocket with `UPGRADE`. The server then sends a greeting: a 2-byte frame header and the 11 bytes of
/// `10.9.8.7:99`.
fn upgrade(server: &Server) -> TcpStream {
    let mut stream = TcpStream::connect(server.websocket).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    stream.write_all(UPGRADE.as_bytes()).unwrap();
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).unwrap();
        head.push(byte[0]);
    }
    assert!(head.starts_with(b"HTTP/1.1 101 "));
    stream
}

#[test]
fn forwarded_address_is_used_and_violation_closes_with_1002() {
    let server = Server::start(1);
    let mut stream = upgrade(&server);
    let mut greeting = [0; 2 + 11];
    stream.read_exact(&mut greeting).unwrap();
    assert_eq!(&greeting[2..], b"10.9.8.7:99");
    // An unmasked frame.
    stream.write_all(&[0x82, 1, b'x']).unwrap();
    let mut rest = Vec::new();
    stream.read_to_end(&mut rest).unwrap();
    // A close frame with code 1002 (protocol error).
    assert_eq!(rest, [0x88, 2, 0x03, 0xEA]);
    server.wait_for("closed_transport", 1);
    assert_eq!(server.counter("websocket_violations"), 1);
}

#[test]
fn fragmented_messages_of_different_connections_do_not_mix() {
    let server = Server::start(1);
    let mut streams = [(); 3].map(|()| upgrade(&server));
    for stream in &mut streams {
        stream.read_exact(&mut [0; 2 + 11]).unwrap();
    }
    // A text message in two frames with a ping between them. The mask is zero. The last payload byte is sent later.
    let parts: [&[u8]; 5] = [&[0x01], &[0x83, 0, 0, 0, 0, b'a'], b"b", b"c\x89\x80\0\0\0\0", b"\x80\x81\0\0\0\0"];
    for (round, part) in (1..).zip(parts) {
        for stream in &mut streams {
            stream.write_all(part).unwrap();
        }
        server.wait_for("socket_reads", 3 * (1 + round));
    }
    // Each of the five reads per connection yields one empty input, which `Echo` counts in `keepalives`: four for the
    // incomplete message, and one for the ping.
    server.wait_for("keepalives", 3 * 5);
    for (stream, last) in streams.iter_mut().zip(*b"xyz") {
        stream.write_all(&[last]).unwrap();
        let mut responses = [0; 2 + 6];
        stream.read_exact(&mut responses).unwrap();
        assert_eq!(responses, [0x8A, 0, 0x82, 4, b'a', b'b', b'c', last]);
    }
    assert_eq!(server.counter("websocket_violations"), 0);
}

#[test]
fn idle_websocket_receives_pings() {
    let (interval, started) = (Duration::from_secs(1), Instant::now());
    let server = Server::start_with(1, interval, HANDSHAKE_TIMEOUT);
    let (mut idle, mut busy) = (upgrade(&server), upgrade(&server));
    let mut tcp = server.connect();
    for stream in [&mut idle, &mut busy] {
        stream.read_exact(&mut [0; 2 + 11]).unwrap();
    }
    let deadline = Instant::now() + Duration::from_secs(4);
    let (mut previous_send, mut busy_pings) = (started, 0);
    while Instant::now() < deadline {
        // Send a one-byte message and read its echo.
        let sent_at = Instant::now();
        busy.write_all(&[0x82, 0x81, 0, 0, 0, 0, b'x']).unwrap();
        let mut echo = [0; 3];
        busy.read_exact(&mut echo[..2]).unwrap();
        // On an overloaded host, even the busy connection may have been idle for a whole interval. Skip the pings
        // (0x89) that it then receives.
        while echo[..2] == [0x89, 0] && previous_send.elapsed() >= interval {
            busy_pings += 1;
            busy.read_exact(&mut echo[..2]).unwrap();
        }
        busy.read_exact(&mut echo[2..]).unwrap();
        assert_eq!(echo, [0x82, 1, b'x'], "an active connection should not be pinged");
        previous_send = sent_at;
        std::thread::sleep(Duration::from_millis(50));
    }
    drop(busy);
    let mut ping = [0; 2];
    idle.read_exact(&mut ping).unwrap();
    assert_eq!(ping, [0x89, 0]);
    // At most one ping per second for the idle connection, plus the pings that the busy one received.
    let pings = server.counter("websocket_pings");
    assert!((1..=started.elapsed().as_secs() + busy_pings).contains(&pings), "{pings}");
    // Send a pong.
    idle.write_all(&[0x8A, 0x80, 0, 0, 0, 0]).unwrap();
    server.wait_for("keepalives", 1);
    tcp.set_read_timeout(Some(Duration::from_millis(1))).unwrap();
    assert!(tcp.read(&mut [0]).is_err(), "a TCP connection should not be pinged");
}

#[test]
fn plain_http_on_websocket_port_gets_426() {
    let server = Server::start(1);
    let mut stream = TcpStream::connect(server.websocket).unwrap();
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    assert!(text.starts_with("HTTP/1.1 426 ") && text.contains("5001"), "{text}");
    server.wait_for("websocket_handshakes_refused", 1);
    server.wait_for("sockets", 0);
}

/// A benchmark. Run it with `cargo test --release -p wukong-net throughput -- --nocapture`.
#[test]
fn echo_throughput() {
    let server = Server::start(1);
    let (connections, window) = (50, 16);
    let duration = Duration::from_millis(if cfg!(debug_assertions) { 200 } else { 3_000 });
    let deadline = Instant::now() + duration;
    let mut streams: Vec<TcpStream> = (0..connections).map(|_| server.connect()).collect();
    for in_flight in [1, window] {
        let (mut messages, deadline) = (0_u64, deadline + duration * u32::from(in_flight > 1));
        let started = Instant::now();
        let mut buffer = [0_u8; 64 * 64];
        while Instant::now() < deadline {
            for stream in &mut streams {
                stream.write_all(&buffer[..64 * in_flight]).unwrap();
            }
            for stream in &mut streams {
                stream.read_exact(&mut buffer[..64 * in_flight]).unwrap();
            }
            messages += (connections * in_flight) as u64;
        }
        let rate = messages as f64 / started.elapsed().as_secs_f64();
        println!("{connections} connections, {in_flight} in flight, 64 B: {rate:.0} messages/s");
    }
}

#[test]
fn incomplete_websocket_upgrade_times_out() {
    let timeout = Duration::from_millis(500);
    let server = Server::start_with(1, KEEPALIVE_INTERVAL, timeout);
    let started = Instant::now();
    let mut slow = TcpStream::connect(server.websocket).unwrap();
    slow.set_read_timeout(Some(Duration::from_millis(50))).unwrap();
    // Sending bytes slowly does not extend the timeout. The last header never ends. At one byte per 50 ms, the bytes
    // would last for 30 seconds.
    let mut bytes = b"GET / HTTP/1.1\r\nHost: x\r\nX: ".iter().copied().chain([b'x'; 600]);
    let closed_at = loop {
        let _ =
            slow.write_all(&[bytes.next().expect("the server should close the connection before the bytes run out")]);
        match slow.read(&mut [0; 64]) {
            Ok(0) => break Instant::now(),
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => {}
            Err(_) => break Instant::now(),
            Ok(_) => panic!("the server responded to an incomplete request"),
        }
    };
    let elapsed = closed_at - started;
    assert!(elapsed >= timeout * 4 / 5, "{elapsed:?}");
    server.wait_for("websocket_handshakes_timed_out", 1);
    server.wait_for("sockets", 0);
}

#[test]
fn completed_upgrades_do_not_close_a_slow_handshake() {
    let server = Server::start_with(1, KEEPALIVE_INTERVAL, Duration::from_secs(600));
    let _slow = TcpStream::connect(server.websocket).unwrap();
    for _ in 0..=super::sockets::HANDSHAKES_MAX {
        upgrade(&server);
    }
    assert_eq!(server.counter("websocket_handshakes_timed_out"), 0);
    server.wait_for("sockets", 1);
}
