//! The chat workload of a runtime simulation whose [`Plan`] has no `sim` scenario to provide the clients. Users connect
//! over the simulated network with the real codec and real encryption.
//!
//! Each user sends numbered messages to random other users, resends its unacknowledged messages on every new
//! connection, and acknowledges the messages that it receives. If a node fails to serve a user, the user reconnects to
//! a random node.

use super::cluster::Cluster;
use super::plan::Plan;
use super::store::lock;
use bytes::{Bytes, BytesMut};
use madsim::runtime::Handle;
use std::net::Ipv4Addr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wukong_check::rng::Rng;
use wukong_client::crypto::KeyPair;
use wukong_client::session::{Event, Login, OutgoingMessage, Session};
use wukong_proto::{Flags, ReasonCode, Recv, SendAck, Text};

const PROTOCOL_VERSION: u8 = 5;
/// A user reconnects if the TCP connection, an expected CONNACK or an expected SENDACK takes longer than this.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(4);
/// A user sends no new messages while at least this many of its messages have no successful SENDACK.
const UNACKED_MAX: usize = 12;

/// A message that a user has sent. The user resends it on each new connection until it is acknowledged.
#[derive(Clone, Debug)]
pub struct Intent {
    /// Index of the sending user.
    pub from: usize,
    /// Index of the receiving user.
    pub to: usize,
    /// Per-sender message number, starting at 1. Together with the sender, it forms the `client_msg_no`.
    pub client_seq: u32,
    /// The sender's `conn_no` when the message was first sent.
    first_conn_no: u64,
    /// `(message_seq, message_id)` from the successful SENDACK, or `None` if there was none yet.
    pub acked: Option<(u64, i64)>,
}

/// State shared by all users of a run.
pub struct ChatState {
    /// Number of users.
    pub users: usize,
    /// All messages of all users, in the order in which they were first sent.
    pub intents: Mutex<Vec<Intent>>,
    /// When set, users send no new messages. They still resend unacknowledged ones.
    pub stop_sending: AtomicBool,
    /// When set, users disconnect and their tasks exit.
    pub finished: AtomicBool,
    /// Number of RECV frames received.
    received: AtomicU64,
    /// Number of SENDACKs with a reason other than success.
    pub refused: AtomicU64,
}

impl Intent {
    /// Returns the `client_msg_no` of the message, which is unique within the run.
    #[must_use]
    pub fn msg_no(&self) -> String {
        format!("u{}-{}", self.from, self.client_seq)
    }

    /// Returns the payload of the message, which names its sender, recipient and number.
    #[must_use]
    pub fn payload(&self) -> Vec<u8> {
        format!("message {} of u{} to u{}", self.client_seq, self.from, self.to).into_bytes()
    }
}

/// Returns the uid of the user with this index, such as `u3`.
#[must_use]
pub fn uid(user: usize) -> String {
    format!("u{user}")
}

impl ChatState {
    /// Creates the initial state for the users of `plan`.
    #[must_use]
    pub fn new(plan: &Plan) -> Self {
        Self {
            users: plan.users,
            intents: Mutex::default(),
            stop_sending: AtomicBool::new(false),
            finished: AtomicBool::new(false),
            received: AtomicU64::new(0),
            refused: AtomicU64::new(0),
        }
    }

    /// Returns the number of acknowledged messages and the number of received messages.
    #[must_use]
    pub fn totals(&self) -> (u64, u64) {
        let acked = lock(&self.intents).iter().filter(|i| i.acked.is_some()).count();
        (acked as u64, self.received.load(Ordering::Relaxed))
    }

    /// Returns the number of messages without a successful SENDACK.
    #[must_use]
    pub fn unacked_count(&self) -> usize {
        lock(&self.intents).iter().filter(|i| i.acked.is_none()).count()
    }

    fn unacked_from(&self, user: usize) -> Vec<Intent> {
        lock(&self.intents).iter().filter(|i| i.from == user && i.acked.is_none()).cloned().collect()
    }

    fn add_intent(&self, from: usize, to: usize, first_conn_no: u64) -> Intent {
        let mut intents = lock(&self.intents);
        let client_seq = intents.iter().filter(|i| i.from == from).count() as u32 + 1;
        let intent = Intent { from, to, client_seq, first_conn_no, acked: None };
        intents.push(intent.clone());
        intent
    }
}

/// Spawns one task per user, all on one dedicated client host.
#[must_use]
pub fn spawn_users(cluster: &Arc<Cluster>) -> Vec<JoinHandle<()>> {
    let client_host = Handle::current().create_node().name("clients").ip(Ipv4Addr::new(10, 0, 1, 1).into()).build();
    (0..cluster.plan.users).map(|user| client_host.spawn(User::new(cluster, user).run())).collect()
}

struct User {
    cluster: Arc<Cluster>,
    index: usize,
    rng: Rng,
    keys: KeyPair,
    /// Index of the node to connect to next.
    host_index: usize,
    /// `true` if the login succeeded on the current connection and no SEND was rejected. When a healthy connection
    /// ends, the user reconnects to the same node instead of a random one.
    conn_healthy: bool,
    /// Number of the current connection, starting at 1.
    conn_no: u64,
    /// Start of the wait for the next CONNACK or SENDACK, or `None` if no response is outstanding.
    waiting_since: Option<Instant>,
}

/// An open client connection and its protocol state.
struct Connection {
    stream: TcpStream,
    session: Session,
}

impl User {
    fn new(cluster: &Arc<Cluster>, index: usize) -> Self {
        let mut rng = Rng::fork(cluster.plan.seed, "user", index as u64);
        let keys = KeyPair::new(rng.bytes32());
        let host_index = index % cluster.hosts.len();
        Self {
            cluster: cluster.clone(),
            index,
            rng,
            keys,
            host_index,
            conn_healthy: false,
            conn_no: 0,
            waiting_since: None,
        }
    }

    fn is_finished(&self) -> bool {
        self.cluster.chat.finished.load(Ordering::Relaxed)
    }

    async fn run(mut self) {
        while !self.is_finished() {
            let host = &self.cluster.hosts[self.host_index];
            let addr = host.tcp_addr(self.rng.below(u64::from(host.shards)) as u8);
            if let Ok(Ok(stream)) = timeout(RESPONSE_TIMEOUT, TcpStream::connect(addr)).await {
                // Errors can be ignored: the next connection resends all unacknowledged messages.
                let _ = self.run_conn(stream).await;
            }
            if !self.conn_healthy {
                self.host_index = self.rng.index(self.cluster.hosts.len());
            }
            self.conn_healthy = false;
            sleep(Duration::from_millis(self.rng.between(5, 400))).await;
        }
    }

    /// Logs in and exchanges messages until the connection ends.
    async fn run_conn(&mut self, stream: TcpStream) -> std::io::Result<()> {
        let mut out = BytesMut::new();
        self.conn_no += 1;
        let login = Login { device_id: "d".into(), version: PROTOCOL_VERSION, ..Login::new(&uid(self.index)) };
        let session =
            Session::start_with(&login, self.keys.clone(), 0, &mut out).map_err(|e| self.report_wire_error(&e))?;
        let mut conn = Connection { stream, session };
        self.waiting_since = Some(Instant::now());
        conn.write(&mut out).await?;
        let mut next_send_at = Instant::now();
        let mut buffer = vec![0; 16 * 1024];
        loop {
            let read = tokio::select! {
                biased;
                read = conn.stream.read(&mut buffer) => Some(read?),
                () = sleep_until(next_send_at) => None,
            };
            match read {
                Some(0) => return Ok(()),
                Some(n) => {
                    conn.session.feed(Bytes::copy_from_slice(&buffer[..n]));
                    while let Some(event) = conn.session.poll().map_err(|v| self.report_wire_error(&v))? {
                        if !self.on_event(&conn, event, &mut out) {
                            return Ok(());
                        }
                    }
                }
                None => {
                    next_send_at = Instant::now() + Duration::from_millis(self.rng.around(self.cluster.plan.think_ms));
                    if self.is_finished() || self.waiting_since.is_some_and(|at| at.elapsed() > RESPONSE_TIMEOUT) {
                        return Ok(());
                    }
                    // Occasionally drop the connection, to exercise reconnects.
                    if self.rng.chance(5) {
                        return Ok(());
                    }
                    self.send_messages(&conn, &mut out);
                }
            }
            conn.write(&mut out).await?;
        }
    }

    fn report_wire_error(&self, error: &dyn std::fmt::Debug) -> std::io::Error {
        self.cluster.recorder.report_violation(format!("WIRE u{}: {error:?}", self.index));
        std::io::ErrorKind::InvalidData.into()
    }

    /// Sends a burst of one to four new messages, unless the user is not logged in or must not send now.
    fn send_messages(&mut self, conn: &Connection, out: &mut BytesMut) {
        if !conn.session.is_open() {
            return;
        }
        let chat = &self.cluster.chat;
        if chat.stop_sending.load(Ordering::Relaxed) || chat.unacked_from(self.index).len() >= UNACKED_MAX {
            return;
        }
        for _ in 0..self.rng.between(1, 4) {
            let to = (self.index + 1 + self.rng.index(chat.users - 1)) % chat.users;
            let intent = chat.add_intent(self.index, to, self.conn_no);
            send(&conn.session, &intent, out);
        }
        self.waiting_since.get_or_insert_with(Instant::now);
    }

    /// Handles one session event. Returns `false` if the connection should be closed.
    fn on_event(&mut self, conn: &Connection, event: Event, out: &mut BytesMut) -> bool {
        match event {
            Event::Open { encrypted: true, .. } => self.on_connected(conn, out),
            Event::Open { .. } | Event::Refused(_) => {
                self.cluster.recorder.report_violation(format!("CONNACK u{}: {event:?}", self.index));
                return false;
            }
            Event::SendAck(ack) => return self.on_send_ack(&ack),
            Event::Recv(recv) => self.on_recv(conn, &recv, out),
            Event::Disconnect { .. } => return false,
            Event::Pong | Event::Other(_) => {}
        }
        true
    }

    fn on_connected(&mut self, conn: &Connection, out: &mut BytesMut) {
        self.conn_healthy = true;
        let unacked = self.cluster.chat.unacked_from(self.index);
        unacked.iter().for_each(|intent| send(&conn.session, intent, out));
        self.waiting_since = (!unacked.is_empty()).then(Instant::now);
    }

    /// Checks and records a SENDACK. Returns `false` if the SEND was rejected, in which case the connection should be
    /// closed.
    fn on_send_ack(&mut self, ack: &SendAck) -> bool {
        let chat = &self.cluster.chat;
        if ack.reason != ReasonCode::SUCCESS {
            // The node may be partitioned from the others, so reconnect to a random node.
            self.conn_healthy = false;
            // The message was not stored, or its outcome is unknown. The next connection resends it.
            chat.refused.fetch_add(1, Ordering::Relaxed);
            return false;
        }
        let seq_and_id = (ack.message_seq, ack.message_id);
        let mut intents = lock(&chat.intents);
        match intents.iter_mut().find(|i| i.from == self.index && i.client_seq == ack.client_seq) {
            None => self
                .cluster
                .recorder
                .report_violation(format!("INV-50 u{}: {ack:?} does not match any SEND", self.index)),
            Some(intent) => match intent.acked.replace(seq_and_id) {
                Some(previous) if previous != seq_and_id => {
                    let message =
                        format!("INV-9 {}: acknowledged as {previous:?} and as {seq_and_id:?}", intent.msg_no());
                    self.cluster.recorder.report_violation(message);
                }
                _ => {
                    self.cluster.recorder.record_message(format_args!("{} is acked as {seq_and_id:?}", intent.msg_no()))
                }
            },
        }
        let has_unacked = intents.iter().any(|i| i.from == self.index && i.acked.is_none());
        self.waiting_since = has_unacked.then(Instant::now);
        true
    }

    /// Acknowledges a received message, and checks that it matches a message that was sent.
    fn on_recv(&mut self, conn: &Connection, recv: &Recv, out: &mut BytesMut) {
        let chat = &self.cluster.chat;
        chat.received.fetch_add(1, Ordering::Relaxed);
        let _ = conn.session.recv_ack(recv, out);
        let intents = lock(&chat.intents);
        // The sender may also receive its own message. After a crash, the server redelivers a message to all open
        // connections, including one that the sender opened after it first sent the message.
        let is_for_user = |i: &&Intent| i.to == self.index || i.from == self.index && i.first_conn_no < self.conn_no;
        let intent = intents.iter().filter(is_for_user).find(|i| i.msg_no() == *recv.client_msg_no);
        let is_valid = intent.is_some_and(|i| {
            !recv.msg_key.is_empty()
                && recv.payload[..] == i.payload()[..]
                && *recv.from_uid == uid(i.from)
                && i.acked.is_none_or(|seq_and_id| seq_and_id == (recv.message_seq, recv.message_id))
        });
        if !is_valid {
            self.cluster.recorder.report_violation(format!(
                "INV-17 u{}: invalid RECV {recv:?}; the matching sent message is {intent:?}",
                self.index
            ));
        }
    }
}

impl Connection {
    async fn write(&mut self, out: &mut BytesMut) -> std::io::Result<()> {
        if !out.is_empty() {
            self.stream.write_all(out).await?;
            self.stream.flush().await?;
            out.clear();
        }
        Ok(())
    }
}

fn send(session: &Session, intent: &Intent, out: &mut BytesMut) {
    let message = OutgoingMessage {
        flags: Flags::RED_DOT,
        client_seq: intent.client_seq,
        client_msg_no: &Text::from(intent.msg_no()),
        channel_id: &Text::from(uid(intent.to)),
        channel_type: 1,
        payload: &intent.payload(),
    };
    let _ = session.send(&message, out);
}
