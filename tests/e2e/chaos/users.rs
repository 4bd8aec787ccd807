//! Simulated users that behave like a correct client app. When a connection fails, they reconnect to another node and
//! resend unacknowledged messages with the same `client_msg_no`. Once after each login, they *sync* their channels,
//! that is, fetch missed messages through the HTTP API.

use super::expected_state::{ExpectedState, MessageKey, USERS, Violation, uid};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, timeout};
use wukong_client::{Api, Connection, Event, HistoryRange, Login, ReasonCode, Recv, RecvError, SendAck};
use wukong_tests::support::Server;

/// A user switches to another node if a login or a ping gets no response within this time.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Interval between pings, and between retries of a rejected message or a failed sync.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);
const PAGE_SIZE: u32 = 500;

/// State that is shared by the user tasks and the thread that injects faults.
pub struct SharedState {
    expected: Mutex<ExpectedState>,
    /// A notification on this `watch` channel makes every user write a new message to each of their chat channels
    /// immediately. This keeps measurements, such as the failover time, independent of the message rate.
    pub write_trigger: watch::Sender<()>,
    /// The TCP address and an HTTP API client for each node.
    nodes: Vec<(String, Api)>,
}

impl SharedState {
    /// Creates the state for users who connect to any of `servers`, which need not be running.
    pub fn new<'a>(servers: impl Iterator<Item = &'a Server>) -> SharedState {
        let nodes = servers.map(|node| (node.tcp(), Api::new(&node.http()))).collect();
        SharedState { expected: Mutex::new(ExpectedState::new()), write_trigger: watch::Sender::default(), nodes }
    }

    pub fn expected(&self) -> MutexGuard<'_, ExpectedState> {
        self.expected.lock().expect("mutex is not poisoned")
    }
}

/// Runs one user, who writes a message every `write_interval`.
pub async fn run_user(shared: Arc<SharedState>, user: usize, write_interval: Duration) {
    let (login, channels) = (Login::new(&uid(user)), shared.expected().user_channels(user));
    // Even and odd users cycle through the nodes in opposite directions. Otherwise, all users would end up on one node.
    for node in (user..).step_by(1 + user % 2).map(|n| n % shared.nodes.len()) {
        if let Ok(Ok(connection)) = timeout(RESPONSE_TIMEOUT, Connection::open(&shared.nodes[node].0, &login)).await {
            shared.expected().report.logins += 1;
            let sync_tasks: Vec<_> = channels
                .iter()
                .map(|channel| tokio::spawn(sync_channel(shared.clone(), node, user, *channel)))
                .collect();
            let (unacked, refused, received) = Default::default();
            let mut session = UserSession { shared: &shared, user, connection, unacked, refused, received };
            match session.run(&channels, write_interval).await {
                Err(RecvError::Closed(_)) => shared.expected().on_conn_closed(node, session.unacked.into_values()),
                Err(RecvError::Protocol(error)) => shared.expected().report.add(Violation::Altered, error.to_string()),
                Ok(()) => {}
            }
            sync_tasks.iter().for_each(tokio::task::JoinHandle::abort);
        }
        sleep(RECONNECT_DELAY).await;
    }
}

/// Fetches the channel's existing messages, starting at the first one that the user is missing. There is no further
/// sync on this connection, so the server must push all later messages.
async fn sync_channel(shared: Arc<SharedState>, node: usize, user: usize, channel: usize) {
    let target = shared.expected().channels[channel].for_viewer(user);
    loop {
        let range = HistoryRange::From(shared.expected().channels[channel].members[&user].known_seqs.watermark + 1);
        let Ok(page) = shared.nodes[node].1.history(&uid(user), &target, range, PAGE_SIZE).await else {
            sleep(RETRY_INTERVAL).await;
            continue;
        };
        page.messages.iter().for_each(|message| shared.expected().on_delivery(user, message));
        if !page.more {
            return;
        }
    }
}

/// The state of a user for the lifetime of one connection.
struct UserSession<'a> {
    shared: &'a SharedState,
    user: usize,
    connection: Connection,
    /// The messages that are waiting for a SENDACK, by client seq.
    unacked: BTreeMap<u32, MessageKey>,
    /// Rejected messages, which are resent on the next retry tick.
    refused: BTreeSet<MessageKey>,
    /// The seqs of the RECVs on this connection, by channel.
    received: BTreeMap<usize, BTreeSet<u64>>,
}

impl UserSession<'_> {
    /// Runs the session until the connection fails. Returns `Ok` if the node stops responding, and `Err` if the
    /// connection is closed or the node violates the protocol.
    async fn run(&mut self, channels: &[usize], write_interval: Duration) -> Result<(), RecvError> {
        let unacked = self.shared.expected().unacked_messages(self.user);
        unacked.into_iter().for_each(|key| self.send(key));
        let (mut last_received, mut write_trigger, mut round_robin) =
            (Instant::now(), self.shared.write_trigger.subscribe(), channels.iter().cycle());
        let mut write_timer =
            interval_at(last_received + write_interval.mul_f64(self.user as f64 / USERS as f64), write_interval);
        write_timer.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut retry_timer = interval(RETRY_INTERVAL);
        loop {
            tokio::select! {
                biased;
                event = self.connection.next() => {
                    last_received = Instant::now();
                    match event? {
                        Event::SendAck(ack) => self.on_ack(&ack),
                        Event::Recv(recv) => self.on_recv(&recv),
                        _ => {}
                    }
                }
                _ = write_trigger.changed() => channels.iter().for_each(|channel| self.write(*channel)),
                _ = retry_timer.tick() => {
                    if last_received.elapsed() > RESPONSE_TIMEOUT {
                        return Ok(());
                    }
                    self.connection.ping();
                    std::mem::take(&mut self.refused).into_iter().for_each(|key| self.send(key));
                }
                _ = write_timer.tick() => self.write(*round_robin.next().expect("the user has a channel")),
            }
        }
    }

    fn write(&mut self, channel: usize) {
        let key = self.shared.expected().new_message(channel, self.user);
        if let Some(key) = key {
            self.send(key);
        }
    }

    fn send(&mut self, key: MessageKey) {
        let target = self.shared.expected().on_send(key);
        let client_seq =
            self.connection.send(&target.id, target.kind, &key.to_string(), &key.payload()).expect("encode SEND");
        self.unacked.insert(client_seq, key);
    }

    fn on_ack(&mut self, ack: &SendAck) {
        let mut expected = self.shared.expected();
        match self.unacked.remove(&ack.client_seq) {
            None => expected.report.add(Violation::Altered, format!("SENDACK for an unknown client seq: {ack:?}")),
            Some(key) if ack.reason == ReasonCode::SUCCESS => expected.on_ack(key, ack.message_id, ack.message_seq),
            Some(key) => {
                expected.on_refusal(key, ack.reason);
                self.refused.insert(key);
            }
        }
    }

    fn on_recv(&mut self, recv: &Recv) {
        self.connection.recv_ack(recv).expect("encode RECVACK");
        let mut expected = self.shared.expected();
        let seq = recv.message_seq;
        let Some(key) = expected.check_not_history(&uid(self.user), recv.client_msg_no.as_str(), seq) else { return };
        expected.on_delivery(self.user, &recv.into());
        let seqs = self.received.entry(key.channel).or_default();
        // Report a new seq that arrives after a higher one. Seqs below the lowest seq of this connection are ignored,
        // because the server may redeliver messages that are older than the connection.
        if seqs.first() < Some(&seq) && seqs.insert(seq) && seqs.last() > Some(&seq) {
            expected
                .report
                .add(Violation::Reordered, format!("{} received {key} (seq {seq}) after a higher seq", uid(self.user)));
        }
    }
}
