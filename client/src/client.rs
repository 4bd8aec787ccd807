//! The high-level chat client: [`Client`] sends messages and [`Inbox`] receives them.
//!
//! A background task, the *worker* (see `worker.rs`), owns the connection. It reconnects automatically, resends
//! unacknowledged messages, and acknowledges the received messages that the application has processed.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, MutexGuard, OnceLock, PoisonError};

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{EncodeError, ReasonCode};

use crate::connection::{ConnectError, Connection};
use crate::limits::{INBOX_MAX, UNACKED_SENDS_MAX};
use crate::message::{Channel, Draft, Message, Receipt};
use crate::session::Login;
use crate::stream::StreamedText;
use crate::subscriptions::{SubRequest, SubscribeError};
use crate::sys;
use crate::worker::{Command, InboxItem, SendWaiter, Worker};

/// An error from [`Client::send`].
#[derive(Clone, Debug, thiserror::Error)]
pub enum SendError {
    /// The server rejected the message with this reason code and did not store it.
    #[error("the server rejected the message: {0}")]
    Refused(ReasonCode),
    /// The server could not determine whether the message was stored. Send the enclosed draft again; the server stores
    /// it only once.
    #[error(
        "the message may or may not be stored: send the same draft again. The server may be overloaded, or a hook may \
         have failed; check the server log"
    )]
    Unknown(Box<Draft>),
    /// A field or the payload exceeds a protocol limit.
    #[error("failed to encode the message: {0}")]
    TooLong(EncodeError),
    /// The client ended before the server responded. The message may or may not be stored.
    #[error("the message may or may not be stored: {0}")]
    Ended(EndReason),
}

impl SendError {
    /// Returns `true` if a later retry with the same [`Draft`] may succeed. A retry never stores the message twice.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, SendError::Unknown(_) | SendError::Refused(ReasonCode::RATE_LIMIT))
    }
}

/// The reason why a client has ended and does not reconnect.
#[derive(Clone, Debug, thiserror::Error)]
pub enum EndReason {
    /// The server ended the session, because the user logged in elsewhere or the backend signed the device out.
    #[error("the server ended the session: {}", if text.is_empty() { reason.to_string() } else { text.clone() })]
    Kicked {
        /// The reason code from the DISCONNECT frame, such as [`ReasonCode::CONNECT_KICK`].
        reason: ReasonCode,
        /// A human-readable explanation. May be empty.
        text: String,
    },
    /// A reconnect failed permanently, because the server rejected the login.
    #[error(transparent)]
    Refused(Arc<ConnectError>),
    /// The application's async runtime shut down.
    #[error("the client was stopped")]
    Stopped,
}

/// A message or a change of the connection state, returned by [`Inbox::next`].
#[derive(Clone, Debug)]
pub enum Notification {
    /// A message was received.
    Message(Message),
    /// A text that was streamed in parts, such as a bot's reply, has ended.
    Streamed(StreamedText),
    /// A message or a read position of the channel has changed. See [`Client::enable_hints`].
    Hint(Channel, Hint),
    /// The server sends the hints of this topic from now on. Fetch the earlier changes. This repeats after a reconnect.
    HintsReady(HintTopic),
    /// The server has ended the subscription to the channel, or has rejected it after a reconnect.
    Unsubscribed(Channel, ReasonCode),
    /// The connection was lost. The string describes the reason. The client reconnects automatically.
    Disconnected(String),
    /// The client has reconnected and is resending its unacknowledged messages.
    ///
    /// Messages that were sent to the user while the client was disconnected are not delivered. Fetch them with
    /// [`Api::history`](crate::Api::history), starting after the last known message of each conversation.
    Connected,
    /// The inbox was full, so some notifications were dropped. Fetch the dropped messages from the history. The latest
    /// `Connected` or `Disconnected` is never dropped.
    Missed,
    /// The client has ended and will not reconnect. This is the last notification.
    Ended(EndReason),
}

/// The state that the worker shares with the `Client` and the `Inbox`.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    /// Set when a notification is dropped, and cleared when the inbox reports `Notification::Missed`.
    pub missed: AtomicBool,
    /// The latest `Connected` or `Disconnected` notification if it did not fit into the inbox, otherwise `None`.
    dropped_state: std::sync::Mutex<Option<Notification>>,
    /// The reason why the worker ended. Unset while it runs, or if the runtime shut down.
    pub end_reason: OnceLock<EndReason>,
}

impl SharedState {
    /// Locks `dropped_state`. Holding the lock while using the inbox keeps the connection states in order.
    pub fn lock_dropped_state(&self) -> MutexGuard<'_, Option<Notification>> {
        self.dropped_state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn end_reason(&self) -> EndReason {
        self.end_reason.get().cloned().unwrap_or(EndReason::Stopped)
    }
}

/// The sending half of a logged-in user's client. Clones are cheap and share the connection.
///
/// The connection stays open until all clones and the [`Inbox`] are dropped.
#[derive(Clone, Debug)]
pub struct Client {
    commands: mpsc::UnboundedSender<Command>,
    /// Holds `UNACKED_SENDS_MAX` permits. Each sent message takes one permit until its SENDACK arrives.
    permits: Arc<Semaphore>,
    /// Keeps the messages in order. `send` holds this lock while it waits for a permit and queues its message.
    send_lock: Arc<Mutex<()>>,
    shared: Arc<SharedState>,
    encrypted: bool,
    device_id: Arc<str>,
}

impl Client {
    /// Connects to `addr` and logs in. `addr` is `host:port` for TCP, or `ws://host:port` for WebSocket. Once logged
    /// in, the client reconnects automatically. Must be called within a tokio runtime.
    ///
    /// If `login.device_id` is empty, the client generates a unique one. A reconnect then replaces the previous
    /// connection.
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the server is unreachable or rejects the login. The first attempt is not retried.
    pub async fn connect(addr: &str, mut login: Login) -> Result<(Client, Inbox), ConnectError> {
        if login.device_id.is_empty() {
            login.device_id = sys::new_msg_no();
        }
        let connection = Connection::open(addr, &login).await?;
        let encrypted = connection.is_encrypted();
        let device_id = Arc::from(login.device_id.as_str());
        let (commands, command_rx) = mpsc::unbounded_channel();
        let (item_tx, item_rx) = mpsc::channel(INBOX_MAX);
        let shared = Arc::new(SharedState::default());
        tokio::spawn(Worker::new(addr, login, command_rx, item_tx, shared.clone()).run(connection));
        let inbox = Inbox {
            items: item_rx,
            commands: commands.clone(),
            unacked: None,
            end_reported: false,
            shared: shared.clone(),
        };
        let permits = Arc::new(Semaphore::new(UNACKED_SENDS_MAX));
        Ok((Client { commands, permits, send_lock: Arc::default(), shared, encrypted, device_id }, inbox))
    }

    /// Returns the device ID of the login, or the generated one if the login had none.
    #[must_use]
    pub fn device_id(&self) -> &str {
        &self.device_id
    }

    /// Returns `true` if payloads are encrypted in transit. This server encrypts them for all clients except JSON-RPC
    /// clients.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    /// Sends a text message and waits until the server acknowledges it.
    ///
    /// # Errors
    ///
    /// Fails in the same cases as [`send`](Client::send).
    pub async fn send_text(&self, to: &Channel, text: &str) -> Result<Receipt, SendError> {
        self.send(Draft::text(to, text)).await
    }

    /// Sends a message and waits until the server acknowledges it, resending it after each reconnect. Messages are sent
    /// in the order in which their futures are first polled.
    ///
    /// Dropping the future does not cancel a message that is already queued.
    ///
    /// # Errors
    ///
    /// Returns a [`SendError`] if the message is too large, the server does not accept it, or the client ends before
    /// the response arrives.
    pub async fn send(&self, draft: Draft) -> Result<Receipt, SendError> {
        let ended_error = || SendError::Ended(self.shared.end_reason());
        let (result_tx, result_rx) = oneshot::channel();
        {
            let _guard = self.send_lock.lock().await;
            let permit = self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
            self.commands
                .send(Command::Send(draft, SendWaiter { result_tx, _permit: permit }))
                .map_err(|_| ended_error())?;
        }
        result_rx.await.unwrap_or_else(|_| Err(ended_error()))
    }

    /// Follows an open channel, such as a live room, without becoming a member. Its later messages arrive in the
    /// [`Inbox`]. The client subscribes again after each reconnect.
    ///
    /// # Errors
    ///
    /// Returns a [`SubscribeError`] if the channel is not open to the user, or if the client ends first.
    pub async fn subscribe(&self, channel: &Channel) -> Result<(), SubscribeError> {
        self.change_subscription(channel, true).await
    }

    /// Stops following a channel.
    ///
    /// # Errors
    ///
    /// Returns a [`SubscribeError`] if the channel is invalid, or if the client ends first.
    pub async fn unsubscribe(&self, channel: &Channel) -> Result<(), SubscribeError> {
        self.change_subscription(channel, false).await
    }

    async fn change_subscription(&self, channel: &Channel, is_subscribe: bool) -> Result<(), SubscribeError> {
        let (result_tx, result_rx) = oneshot::channel();
        let permit = self.permits.clone().acquire_owned().await.expect("the semaphore is never closed");
        let request = SubRequest { channel: channel.clone(), is_subscribe, result_tx, _permit: permit };
        // If the worker has ended, this drops `result_tx`.
        let _ = self.commands.send(Command::Sub(request));
        match result_rx.await {
            Ok(ReasonCode::SUCCESS) => Ok(()),
            Ok(reason) => Err(SubscribeError::Refused(reason)),
            Err(_) => Err(SubscribeError::Ended(self.shared.end_reason())),
        }
    }

    /// Requests [`Notification::Hint`] for `topic`, on this and all later connections. The server confirms with
    /// [`Notification::HintsReady`]. Hints can be lost, so [`UserApi`](crate::UserApi) has the authoritative state.
    pub fn enable_hints(&self, topic: HintTopic) {
        // If the worker has ended, the inbox reports that.
        let _ = self.commands.send(Command::EnableHints(topic));
    }

    /// Sets the token for later reconnects. [`UserApi::renew_session`](crate::UserApi::renew_session) keeps the current
    /// connection open.
    pub fn set_token(&self, token: &str) {
        let _ = self.commands.send(Command::SetToken(token.to_owned()));
    }
}

/// The receiving half of a logged-in user's client.
///
/// The client acknowledges a message when the application requests the next notification. Until then, the server may
/// deliver the message again on the same connection. The client filters out such duplicates.
#[derive(Debug)]
pub struct Inbox {
    items: mpsc::Receiver<InboxItem>,
    commands: mpsc::UnboundedSender<Command>,
    /// The most recently returned message. The next call to `next` acknowledges it.
    unacked: Option<wukong_proto::Recv>,
    /// Whether `Notification::Ended` was already returned.
    end_reported: bool,
    shared: Arc<SharedState>,
}

impl Inbox {
    /// Acknowledges the previous message and waits for the next notification. Returns `None` after
    /// [`Notification::Ended`].
    ///
    /// This method is cancel safe.
    pub async fn next(&mut self) -> Option<Notification> {
        if let Some(recv) = self.unacked.take() {
            // If the worker has ended, there is no connection to acknowledge on.
            let _ = self.commands.send(Command::Ack(recv));
        }
        let queued = {
            let mut dropped_state = self.shared.lock_dropped_state();
            let state_item = |notification| InboxItem { notification, recv: None };
            self.items.try_recv().or_else(|error| dropped_state.take().map(state_item).ok_or(error))
        };
        let item = match queued {
            Ok(item) => Some(item),
            Err(_) if self.shared.missed.swap(false, Ordering::Relaxed) => return Some(Notification::Missed),
            Err(TryRecvError::Disconnected) => None,
            Err(TryRecvError::Empty) => self.items.recv().await,
        };
        match item {
            Some(item) => {
                self.unacked = item.recv;
                Some(item.notification)
            }
            None if self.end_reported => None,
            None => {
                self.end_reported = true;
                Some(Notification::Ended(self.shared.end_reason()))
            }
        }
    }

    /// Waits for the next message and skips all other notifications. Returns `None` once the client has ended.
    pub async fn next_message(&mut self) -> Option<Message> {
        loop {
            if let Notification::Message(message) = self.next().await? {
                return Some(message);
            }
        }
    }
}
