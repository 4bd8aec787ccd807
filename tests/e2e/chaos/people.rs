//! Users as a good app serves them: it connects elsewhere, sends again under the same number, and syncs once after each login.

use super::NODES;
use super::books::{Books, Flaw, Name, USERS, uid};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::{Instant, MissedTickBehavior, interval, interval_at, sleep, timeout};
use wukong_client::{Api, Connection, Event, History, Login, ReasonCode, Recv, RecvError, SendAck};
use wukong_tests::support::Cluster;

/// A node that answers no login or ping for so long is left.
const SILENCE_MAX: Duration = Duration::from_secs(5);
/// Between pings, and before a refused message or a failed sync is tried again.
const AGAIN: Duration = Duration::from_millis(500);
const RECONNECT: Duration = Duration::from_millis(50);
const PAGE: u32 = 500;

/// What the users share with each other and with whoever plays the faults.
pub struct Shared {
    books: Mutex<Books>,
    /// Makes everybody write to each of their channels now, so that what is measured does not depend on the rate.
    pub urge: watch::Sender<()>,
    nodes: Vec<(String, Api)>,
}

impl Shared {
    pub fn new(cluster: &Cluster) -> Shared {
        let nodes = cluster.nodes.iter().map(|node| (node.tcp(), Api::new(&node.http()))).collect();
        Shared { books: Mutex::new(Books::new()), urge: watch::Sender::default(), nodes }
    }

    pub fn books(&self) -> MutexGuard<'_, Books> {
        self.books.lock().expect("nobody has panicked")
    }
}

/// One user, who writes a message after each `pause`.
pub async fn live(shared: Arc<Shared>, user: usize, pause: Duration) {
    let (login, rooms) = (Login::new(&uid(user)), shared.books().rooms_of(user));
    // In two directions, or all would gather at one node.
    for node in (user..).step_by(1 + user % 2).map(|n| n % NODES) {
        if let Ok(Ok(connection)) = timeout(SILENCE_MAX, Connection::open(&shared.nodes[node].0, &login)).await {
            shared.books().findings.logins += 1;
            let syncs: Vec<_> =
                rooms.iter().map(|room| tokio::spawn(sync(shared.clone(), node, user, *room))).collect();
            let (unanswered, refused, received) = Default::default();
            let mut visit = Visit { shared: &shared, user, connection, unanswered, refused, received };
            match visit.talk(&rooms, pause).await {
                Err(RecvError::Closed(_)) => shared.books().closed_by(node, visit.unanswered.into_values()),
                Err(RecvError::Protocol(fault)) => shared.books().findings.add(Flaw::Altered, fault.to_string()),
                Ok(()) => {}
            }
            syncs.iter().for_each(tokio::task::JoinHandle::abort);
        }
        sleep(RECONNECT).await;
    }
}

/// Fetches what is there now. All that comes later is owed to the connection.
async fn sync(shared: Arc<Shared>, node: usize, user: usize, room: usize) {
    let channel = shared.books().rooms[room].seen_by(user);
    loop {
        let from = History::From(shared.books().rooms[room].seats[&user].has.end + 1);
        let Ok(page) = shared.nodes[node].1.history(&uid(user), &channel, from, PAGE).await else {
            sleep(AGAIN).await;
            continue;
        };
        page.messages.iter().for_each(|message| shared.books().given(user, message));
        if !page.more {
            return;
        }
    }
}

/// A user at one node, for the life of a connection.
struct Visit<'a> {
    shared: &'a Shared,
    user: usize,
    connection: Connection,
    /// By client seq.
    unanswered: BTreeMap<u32, Name>,
    refused: BTreeSet<Name>,
    /// The seqs of RECVs by room, from the first RECV on.
    received: BTreeMap<usize, BTreeSet<u64>>,
}

impl Visit<'_> {
    /// Ends well when the user gives the node up.
    async fn talk(&mut self, rooms: &[usize], pause: Duration) -> Result<(), RecvError> {
        let open = self.shared.books().open_of(self.user);
        open.into_iter().for_each(|name| self.send(name));
        let (mut heard, mut urge, mut turns) = (Instant::now(), self.shared.urge.subscribe(), rooms.iter().cycle());
        let mut write = interval_at(heard + pause.mul_f64(self.user as f64 / USERS as f64), pause);
        write.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let mut again = interval(AGAIN);
        loop {
            tokio::select! {
                biased;
                event = self.connection.next() => {
                    heard = Instant::now();
                    match event? {
                        Event::SendAck(ack) => self.on_ack(&ack),
                        Event::Recv(recv) => self.on_recv(&recv),
                        _ => {}
                    }
                }
                _ = urge.changed() => rooms.iter().for_each(|room| self.write(*room)),
                _ = again.tick() => {
                    if heard.elapsed() > SILENCE_MAX {
                        return Ok(());
                    }
                    self.connection.ping();
                    std::mem::take(&mut self.refused).into_iter().for_each(|name| self.send(name));
                }
                _ = write.tick() => self.write(*turns.next().expect("a room")),
            }
        }
    }

    fn write(&mut self, room: usize) {
        let name = self.shared.books().write(room, self.user);
        if let Some(name) = name {
            self.send(name);
        }
    }

    fn send(&mut self, name: Name) {
        let to = self.shared.books().sends(name);
        let client_seq = self.connection.send(&to.id, to.kind, &name.to_string(), &name.payload()).expect("it fits");
        self.unanswered.insert(client_seq, name);
    }

    fn on_ack(&mut self, ack: &SendAck) {
        let mut books = self.shared.books();
        match self.unanswered.remove(&ack.client_seq) {
            None => books.findings.add(Flaw::Altered, format!("an answer to nothing: {ack:?}")),
            Some(name) if ack.reason == ReasonCode::SUCCESS => books.acked(name, ack.message_id, ack.message_seq),
            Some(name) => {
                books.refused(name, ack.reason);
                self.refused.insert(name);
            }
        }
    }

    fn on_recv(&mut self, recv: &Recv) {
        self.connection.recv_ack(recv).expect("it fits");
        let mut books = self.shared.books();
        books.given(self.user, &recv.into());
        let (name, seq) = (Name::parse(recv.client_msg_no.as_str()), recv.message_seq);
        let seqs = self.received.entry(name.room).or_default();
        // A push that is made again may bring what is older than the connection.
        if seqs.first() < Some(&seq) && seqs.insert(seq) && seqs.last() > Some(&seq) {
            books
                .findings
                .add(Flaw::Reordered, format!("{} received {name}, seq {seq}, behind a later one", uid(self.user)));
        }
    }
}
