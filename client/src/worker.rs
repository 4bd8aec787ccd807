//! The task behind a [`Client`](crate::Client): it has the connection, and makes a new one when it must.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wukong_proto::{EncodeError, Frame, ReasonCode, Recv, SendAck, Text};

use crate::client::{EndReason, Notification, SendError, SharedState};
use crate::connection::{ConnectError, Connection};
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, DEDUP_IDS_MAX, PING_INTERVAL, PONG_TIMEOUT};
use crate::message::{Draft, Receipt, StreamedText};
use crate::session::{Event, Login, OutgoingMessage};
use crate::sys::random;

/// Somebody who waits for the fate of a message, and the place that it takes.
#[derive(Debug)]
pub(crate) struct SendWaiter {
    pub result_tx: oneshot::Sender<Result<Receipt, SendError>>,
    pub _permit: OwnedSemaphorePermit,
}

#[derive(Debug)]
pub(crate) enum Command {
    Send(Draft, SendWaiter),
    /// The program is done with this message.
    Ack(Recv),
}

/// A notice, and what is to be acknowledged once the program is done with it.
#[derive(Debug)]
pub(crate) struct InboxItem {
    pub notification: Notification,
    pub recv: Option<Recv>,
}

/// Why a connection is over.
enum CloseReason {
    /// It broke.
    Lost(String),
    /// The server wants no other.
    Ended(EndReason),
    /// The program has dropped both halves.
    Dropped,
}

pub(crate) struct Worker {
    addr: String,
    login: Login,
    commands: mpsc::UnboundedReceiver<Command>,
    inbox: mpsc::Sender<InboxItem>,
    shared: Arc<SharedState>,
    /// By client seq, so in the order in which they were sent.
    unacked: BTreeMap<u32, (Draft, SendWaiter)>,
    last_seq: u32,
    dedup: DedupCache,
    backoff: Duration,
}

impl Worker {
    pub fn new(
        addr: &str,
        login: Login,
        commands: mpsc::UnboundedReceiver<Command>,
        inbox: mpsc::Sender<InboxItem>,
        shared: Arc<SharedState>,
    ) -> Worker {
        Worker {
            addr: addr.to_owned(),
            login,
            commands,
            inbox,
            shared,
            unacked: BTreeMap::new(),
            last_seq: 0,
            dedup: DedupCache::default(),
            backoff: Duration::ZERO,
        }
    }

    pub async fn run(mut self, mut connection: Connection) {
        loop {
            let connected_at = Instant::now();
            let mut close_reason = self.serve(&mut connection).await;
            if connected_at.elapsed() > BACKOFF_MAX {
                self.backoff = Duration::ZERO;
            }
            if let CloseReason::Lost(reason) = close_reason {
                self.notify(Notification::Disconnected(reason), None);
                match self.reconnect().await {
                    Ok(new_connection) => {
                        connection = new_connection;
                        self.notify(Notification::Connected, None);
                        continue;
                    }
                    Err(error) => close_reason = error,
                }
            }
            if let CloseReason::Ended(end_reason) = close_reason {
                // Before the channels close, so that whoever sees them closed finds the reason.
                let _ = self.shared.end_reason.set(end_reason);
            }
            return;
        }
    }

    /// Serves both ends until the connection is over.
    async fn serve(&mut self, connection: &mut Connection) -> CloseReason {
        let seqs: Vec<u32> = self.unacked.keys().copied().collect();
        seqs.into_iter().for_each(|seq| self.send_unacked(seq, connection));
        let mut ping_at = Instant::now() + PING_INTERVAL;
        let mut pong_deadline: Option<Instant> = None;
        loop {
            tokio::select! {
                event = connection.next() => {
                    // Whatever comes shows that it lives: the answer to the ping may be behind much else.
                    pong_deadline = None;
                    match event {
                        Ok(Event::SendAck(ack)) => self.on_ack(ack),
                        Ok(Event::Other(Frame::Event(event))) => self.on_event(&event.data),
                        Ok(Event::Recv(recv)) => self.on_recv(&recv, connection),
                        Ok(Event::Disconnect { reason, text }) => {
                            return CloseReason::Ended(EndReason::Kicked { reason, text: text.as_str().to_owned() });
                        }
                        Ok(_) => {}
                        Err(error) => return CloseReason::Lost(error.to_string()),
                    }
                }
                command = self.commands.recv() => {
                    let Some(command) = command else {
                        // The last acknowledgements; a server that takes no more can do without.
                        let _ = timeout(PONG_TIMEOUT, connection.flush()).await;
                        return CloseReason::Dropped;
                    };
                    self.on_command(command, Some(connection));
                    // What else was said meanwhile shares the write.
                    while let Ok(command) = self.commands.try_recv() {
                        self.on_command(command, Some(connection));
                    }
                }
                () = sleep_until(pong_deadline.unwrap_or(ping_at)) => {
                    if pong_deadline.is_some() {
                        return CloseReason::Lost("it does not answer".to_owned());
                    }
                    connection.ping();
                    let now = Instant::now();
                    (ping_at, pong_deadline) = (now + PING_INTERVAL, Some(now + PONG_TIMEOUT));
                }
            }
        }
    }

    /// Tries until the server is back, and takes what is to be sent meanwhile.
    async fn reconnect(&mut self) -> Result<Connection, CloseReason> {
        loop {
            let wait = sleep(self.backoff);
            tokio::pin!(wait);
            loop {
                tokio::select! {
                    () = &mut wait => break,
                    command = self.commands.recv() => self.on_command(command.ok_or(CloseReason::Dropped)?, None),
                }
            }
            let base = (self.backoff * 2).clamp(BACKOFF_MIN, BACKOFF_MAX);
            // Not everybody who was there comes back at the same instant.
            self.backoff = base + base / 4 * u32::from(random::<1>()[0]) / 255;
            match Connection::open(&self.addr, &self.login).await {
                Ok(connection) => return Ok(connection),
                Err(error) if error.is_transient() => {}
                // There was a server at this address: something answers in its place until it is back, such as a proxy.
                Err(ConnectError::Protocol(_)) => {}
                Err(error) => return Err(CloseReason::Ended(EndReason::Refused(Arc::new(error)))),
            }
        }
    }

    fn on_command(&mut self, command: Command, connection: Option<&mut Connection>) {
        match command {
            Command::Send(draft, waiter) => {
                self.last_seq = self.last_seq.wrapping_add(1);
                self.unacked.insert(self.last_seq, (draft, waiter));
                if let Some(connection) = connection {
                    self.send_unacked(self.last_seq, connection);
                }
            }
            Command::Ack(recv) => {
                self.dedup.mark_processed(recv.message_id);
                if let Some(connection) = connection {
                    acknowledge(&recv, connection);
                }
            }
        }
    }

    /// Sends an unconfirmed message on this connection.
    fn send_unacked(&mut self, client_seq: u32, connection: &mut Connection) {
        let Some((draft, _)) = self.unacked.get(&client_seq) else { return };
        if let Err(error) = queue(draft, client_seq, connection)
            && let Some((_, waiter)) = self.unacked.remove(&client_seq)
        {
            let _ = waiter.result_tx.send(Err(SendError::TooLong(error)));
        }
    }

    fn on_ack(&mut self, ack: SendAck) {
        let Some((draft, waiter)) = self.unacked.remove(&ack.client_seq) else { return };
        let result = match ack.reason {
            ReasonCode::SUCCESS => Ok(Receipt {
                message_id: ack.message_id,
                message_seq: ack.message_seq,
                client_msg_no: draft.client_msg_no,
            }),
            ReasonCode::SYSTEM_ERROR => Err(SendError::Unknown(Box::new(draft))),
            reason => Err(SendError::Refused(reason)),
        };
        // Whoever waited may have gone.
        let _ = waiter.result_tx.send(result);
    }

    fn on_event(&mut self, data: &[u8]) {
        if let Some(streamed) = StreamedText::from_event(data) {
            self.notify(Notification::Streamed(streamed), None);
        }
    }

    fn on_recv(&mut self, recv: &Recv, connection: &mut Connection) {
        match self.dedup.status(recv.message_id) {
            DedupStatus::Pending => {}
            DedupStatus::Processed => acknowledge(recv, connection),
            // The program wants no messages.
            DedupStatus::New if self.inbox.is_closed() => acknowledge(recv, connection),
            DedupStatus::New => {
                let ack = Recv {
                    flags: recv.flags,
                    message_id: recv.message_id,
                    message_seq: recv.message_seq,
                    ..Recv::default()
                };
                if self.notify(Notification::Message(recv.into()), Some(ack)) {
                    self.dedup.add(recv.message_id);
                }
            }
        }
    }

    /// False: nobody will hear of it.
    fn notify(&mut self, notification: Notification, recv: Option<Recv>) -> bool {
        let queued = self.inbox.try_send(InboxItem { notification, recv }).is_ok();
        if !queued {
            self.shared.missed.store(true, Ordering::Relaxed);
        }
        queued
    }
}

fn queue(draft: &Draft, client_seq: u32, connection: &mut Connection) -> Result<(), EncodeError> {
    connection.queue(&OutgoingMessage {
        client_seq,
        client_msg_no: &Text::from(draft.client_msg_no.as_str()),
        channel_id: &Text::from(draft.to.id.as_str()),
        channel_type: draft.to.kind,
        flags: draft.flags,
        payload: &draft.payload,
    })
}

fn acknowledge(recv: &Recv, connection: &mut Connection) {
    // What was received fits the version that it was received with; after a change of version it is sent again.
    let _ = connection.recv_ack(recv);
}

/// The latest messages, by id, and whether the program is done with them.
#[derive(Default)]
struct DedupCache {
    processed: HashMap<i64, bool>,
    order: VecDeque<i64>,
}

enum DedupStatus {
    New,
    Pending,
    Processed,
}

impl DedupCache {
    fn status(&self, id: i64) -> DedupStatus {
        match self.processed.get(&id) {
            None => DedupStatus::New,
            Some(false) => DedupStatus::Pending,
            Some(true) => DedupStatus::Processed,
        }
    }

    fn add(&mut self, id: i64) {
        self.processed.insert(id, false);
        self.order.push_back(id);
        if self.order.len() > DEDUP_IDS_MAX
            && let Some(oldest) = self.order.pop_front()
        {
            self.processed.remove(&oldest);
        }
    }

    fn mark_processed(&mut self, id: i64) {
        if let Some(processed) = self.processed.get_mut(&id) {
            *processed = true;
        }
    }
}
