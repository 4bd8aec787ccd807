//! The background task of a [`Client`](crate::Client).
//!
//! The task owns the connection. It sends pings, reconnects with exponential backoff, resends unacknowledged messages
//! and filters duplicate deliveries.

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{OwnedSemaphorePermit, mpsc, oneshot};
use tokio::time::{Instant, sleep, sleep_until, timeout};
use wukong_proto::hints::HintTopic;
use wukong_proto::{EncodeError, Frame, ReasonCode, Recv, SendAck, SubAck, Text};

use crate::client::{EndReason, Notification, SendError, SharedState};
use crate::connection::{ConnectError, Connection};
use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, DEDUP_IDS_MAX, PING_INTERVAL, PONG_TIMEOUT};
use crate::message::{Draft, Receipt};
use crate::session::{Event, Login, OutgoingMessage};
use crate::stream::OpenStreams;
use crate::subscriptions::{SubRequest, Subscriptions};
use crate::sys::random;

/// A caller that waits in `Client::send`. Holds the channel for the result, and the permit that counts the caller's
/// message toward `UNACKED_SENDS_MAX`.
#[derive(Debug)]
pub(crate) struct SendWaiter {
    pub result_tx: oneshot::Sender<Result<Receipt, SendError>>,
    pub _permit: OwnedSemaphorePermit,
}

/// A request from the `Client` or the `Inbox` to the worker.
#[derive(Debug)]
pub(crate) enum Command {
    Send(Draft, SendWaiter),
    /// Acknowledges a message that the application has processed.
    Ack(Recv),
    Sub(SubRequest),
    EnableHints(HintTopic),
    SetToken(String),
}

/// A notification in the inbox.
#[derive(Debug)]
pub(crate) struct InboxItem {
    pub notification: Notification,
    /// The message to acknowledge after the application has processed the notification, if any.
    pub recv: Option<Recv>,
}

/// The reason why a connection ended.
enum CloseReason {
    /// The connection failed or timed out, so the worker reconnects.
    Lost(String),
    /// The server ended the session or rejected the login, so the worker stops.
    Ended(EndReason),
    /// The application dropped the `Inbox` and all clones of the `Client`.
    Dropped,
}

/// The state of the background task.
pub(crate) struct Worker {
    addr: String,
    login: Login,
    commands: mpsc::UnboundedReceiver<Command>,
    inbox: mpsc::Sender<InboxItem>,
    shared: Arc<SharedState>,
    /// The messages that wait for a SENDACK, keyed by `client_seq` and therefore in send order.
    unacked: BTreeMap<u32, (Draft, SendWaiter)>,
    /// The `client_seq` of the most recent message.
    last_client_seq: u32,
    dedup: DedupCache,
    streams: OpenStreams,
    subscriptions: Subscriptions,
    /// The delay before the next reconnect attempt. It is reset to zero when a connection that lasted longer than
    /// `BACKOFF_MAX` ends.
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
            last_client_seq: 0,
            dedup: DedupCache::default(),
            streams: OpenStreams::default(),
            subscriptions: Subscriptions::default(),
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
                self.streams.on_disconnect();
                self.notify_state(Notification::Disconnected(reason));
                match self.reconnect().await {
                    Ok(new_connection) => {
                        connection = new_connection;
                        self.notify_state(Notification::Connected);
                        continue;
                    }
                    Err(error) => close_reason = error,
                }
            }
            if let CloseReason::Ended(end_reason) = close_reason {
                // Set the reason before this task returns and closes its tokio channels. The `Client` and the `Inbox`
                // read the reason when they see a closed channel.
                let _ = self.shared.end_reason.set(end_reason);
            }
            return;
        }
    }

    /// Resends the unacknowledged messages, then handles server events and application commands until the connection
    /// ends.
    async fn serve(&mut self, connection: &mut Connection) -> CloseReason {
        self.subscriptions.restore(connection);
        let seqs: Vec<u32> = self.unacked.keys().copied().collect();
        seqs.into_iter().for_each(|seq| self.send_unacked(seq, connection));
        let mut ping_at = Instant::now() + PING_INTERVAL;
        let mut pong_deadline: Option<Instant> = None;
        loop {
            tokio::select! {
                event = connection.next() => {
                    // Any frame shows that the server is alive. Do not wait for the pong itself, because it may be
                    // queued behind many other frames.
                    pong_deadline = None;
                    match event {
                        Ok(Event::SendAck(ack)) => self.on_send_ack(ack),
                        Ok(Event::Other(Frame::Event(event))) => self.on_event(&event),
                        Ok(Event::Other(Frame::SubAck(ack))) => self.on_sub_ack(&ack),
                        // An application that wants hints enables them, and then gets them as events.
                        Ok(Event::Recv(recv)) if recv.message_id == wukong_proto::hints::HINT_MESSAGE_ID => {}
                        Ok(Event::Recv(recv)) => self.on_recv(&recv, connection),
                        Ok(Event::Disconnect { reason, text }) => {
                            return CloseReason::Ended(EndReason::Kicked { reason, text: text.as_str().to_owned() });
                        }
                        // A pong only has to clear the deadline. The other events are of no interest to the
                        // application.
                        Ok(_) => {}
                        Err(error) => return CloseReason::Lost(error.to_string()),
                    }
                }
                command = self.commands.recv() => {
                    let Some(command) = command else {
                        // Flush the remaining acknowledgments, but do not wait indefinitely for the server to read
                        // them.
                        let _ = timeout(PONG_TIMEOUT, connection.flush()).await;
                        return CloseReason::Dropped;
                    };
                    self.on_command(command, Some(connection));
                    // Batch all other pending commands into the same write.
                    while let Ok(command) = self.commands.try_recv() {
                        self.on_command(command, Some(connection));
                    }
                }
                () = sleep_until(pong_deadline.unwrap_or(ping_at)) => {
                    if pong_deadline.is_some() {
                        return CloseReason::Lost("no response to ping".to_owned());
                    }
                    connection.ping();
                    let now = Instant::now();
                    ping_at = now + PING_INTERVAL;
                    pong_deadline = Some(now + PONG_TIMEOUT);
                }
            }
        }
    }

    /// Reconnects with exponential backoff until an attempt succeeds or fails permanently. The worker keeps accepting
    /// commands while it waits between attempts.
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
            // Add up to 25% jitter, so that clients do not all reconnect at the same time.
            self.backoff = base + base / 4 * u32::from(random::<1>()[0]) / 255;
            match Connection::open(&self.addr, &self.login).await {
                Ok(connection) => return Ok(connection),
                Err(error) if error.is_transient() => {}
                // This address worked before, so the invalid response probably comes from a proxy while the server is
                // down. Keep retrying.
                Err(ConnectError::Protocol(_)) => {}
                Err(error) => return Err(CloseReason::Ended(EndReason::Refused(Arc::new(error)))),
            }
        }
    }

    /// Handles a command. `connection` is `None` while the worker is reconnecting.
    fn on_command(&mut self, command: Command, connection: Option<&mut Connection>) {
        match command {
            Command::Send(draft, waiter) => {
                self.last_client_seq = self.last_client_seq.wrapping_add(1);
                self.unacked.insert(self.last_client_seq, (draft, waiter));
                if let Some(connection) = connection {
                    self.send_unacked(self.last_client_seq, connection);
                }
            }
            Command::Sub(request) => self.subscriptions.start(request, connection),
            Command::SetToken(token) => self.login.token = token,
            Command::EnableHints(topic) => self.subscriptions.enable_hints(topic, connection),
            Command::Ack(recv) => {
                self.dedup.mark_processed(recv.message_id);
                if let Some(connection) = connection {
                    acknowledge(&recv, connection);
                }
            }
        }
    }

    /// Queues an unacknowledged message on `connection`. If the message cannot be encoded, it is removed, and its
    /// sender gets `SendError::TooLong`.
    fn send_unacked(&mut self, client_seq: u32, connection: &mut Connection) {
        let Some((draft, _)) = self.unacked.get(&client_seq) else { return };
        if let Err(error) = queue_draft(draft, client_seq, connection)
            && let Some((_, waiter)) = self.unacked.remove(&client_seq)
        {
            let _ = waiter.result_tx.send(Err(SendError::TooLong(error)));
        }
    }

    fn on_send_ack(&mut self, ack: SendAck) {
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
        // The caller may have dropped its future.
        let _ = waiter.result_tx.send(result);
    }

    fn on_sub_ack(&mut self, ack: &SubAck) {
        if let Some(notification) = self.subscriptions.on_sub_ack(ack) {
            self.notify(notification, None);
        }
    }

    fn on_event(&mut self, event: &wukong_proto::Event) {
        if let Some(notification) = self.subscriptions.on_event(event) {
            self.notify(notification, None);
            return;
        }
        for streamed in self.streams.on_event(&event.kind, &event.data) {
            self.notify(Notification::Streamed(streamed), None);
        }
    }

    fn on_recv(&mut self, recv: &Recv, connection: &mut Connection) {
        if recv.setting.stream() && !recv.flags.dup() {
            self.streams.on_message(recv.message_id);
        }
        match self.dedup.status(recv.message_id) {
            // Ignore the redelivery. The message is acknowledged once the application has processed it.
            DedupStatus::Pending => {}
            DedupStatus::Processed => acknowledge(recv, connection),
            // The application dropped the inbox, so the message is discarded.
            DedupStatus::New if self.inbox.is_closed() => acknowledge(recv, connection),
            DedupStatus::New => {
                // Keep only the fields that the RECVACK needs.
                let ack = Recv {
                    flags: recv.flags,
                    message_id: recv.message_id,
                    message_seq: recv.message_seq,
                    ..Recv::default()
                };
                if self.notify(Notification::Message(recv.into()), Some(ack)) {
                    // Cache the ID only if the inbox accepted the message. A dropped message is not acknowledged, so
                    // the server may redeliver it, and that copy must count as new.
                    self.dedup.add(recv.message_id);
                }
            }
        }
    }

    /// Queues `Connected` or `Disconnected`. If the inbox is full, the application gets the latest of them once the
    /// inbox is empty.
    fn notify_state(&self, notification: Notification) {
        let mut dropped_state = self.shared.lock_dropped_state();
        *dropped_state = (!self.notify(notification.clone(), None)).then_some(notification);
    }

    /// Queues a notification for the application. Returns `false` if it was dropped because the inbox is full or
    /// closed.
    fn notify(&self, notification: Notification, recv: Option<Recv>) -> bool {
        let queued = self.inbox.try_send(InboxItem { notification, recv }).is_ok();
        if !queued {
            self.shared.missed.store(true, Ordering::Relaxed);
        }
        queued
    }
}

fn queue_draft(draft: &Draft, client_seq: u32, connection: &mut Connection) -> Result<(), EncodeError> {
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
    // Encoding can fail only if the protocol version changed since the message was received. The server then redelivers
    // the message.
    let _ = connection.recv_ack(recv);
}

/// The IDs of the most recently received messages, used to detect redeliveries.
#[derive(Default)]
struct DedupCache {
    /// Maps each message ID to whether the application has processed the message.
    processed: HashMap<i64, bool>,
    /// The IDs in arrival order, for evicting the oldest.
    order: VecDeque<i64>,
}

enum DedupStatus {
    /// The message is not in the cache.
    New,
    /// The message was put in the inbox, but the application has not finished processing it.
    Pending,
    /// The application has processed the message, so a redelivery only needs another RECVACK.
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
