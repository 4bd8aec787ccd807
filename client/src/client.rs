//! A user's client that stays: it connects again, repeats what was not confirmed, and acknowledges what was handed over.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use wukong_proto::{EncodeError, ReasonCode};

use crate::connection::{ConnectError, Connection};
use crate::limits::{INBOX_MAX, UNACKED_SENDS_MAX};
use crate::message::{Channel, Draft, Message, Receipt, StreamedText};
use crate::session::Login;
use crate::sys;
use crate::worker::{Command, InboxItem, SendWaiter, Worker};

/// Why a message has no receipt.
#[derive(Clone, Debug)]
pub enum SendError {
    /// The server refused it, and told why. It is not stored.
    Refused(ReasonCode),
    /// The server could not say whether it was stored. Send this draft again: it will be stored once.
    Unknown(Box<Draft>),
    /// A name or the payload is too long for the wire.
    TooLong(EncodeError),
    /// The client ended first, and it is unknown whether the message was stored.
    Ended(EndReason),
}

impl SendError {
    /// Whether the same [`Draft`] may be accepted a little later. It is stored once, however often it is sent.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, SendError::Unknown(_) | SendError::Refused(ReasonCode::RATE_LIMIT))
    }
}

impl fmt::Display for SendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SendError::Refused(reason) => write!(f, "the server refused the message: {reason}"),
            SendError::Unknown(_) => f.write_str(
                "the server could not say whether the message was stored (it may be overloaded, or a hook may have failed; its log \
                 tells): send the same draft again",
            ),
            SendError::TooLong(error) => write!(f, "the message does not fit the wire: {error}"),
            SendError::Ended(reason) => write!(f, "whether the message was stored is unknown: {reason}"),
        }
    }
}

impl std::error::Error for SendError {}

/// Why a client does not connect again.
#[derive(Clone, Debug)]
pub enum EndReason {
    /// The server ended the session: the user logged in elsewhere, or the back end wants this device out.
    Kicked {
        /// 12 when kicked.
        reason: ReasonCode,
        /// For people; may be empty.
        text: String,
    },
    /// The server refused to let the user in again.
    Refused(Arc<ConnectError>),
    /// The program's async runtime stopped.
    Stopped,
}

impl fmt::Display for EndReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            EndReason::Kicked { reason, text } if text.is_empty() => {
                write!(f, "the server ended the session: {reason}")
            }
            EndReason::Kicked { text, .. } => write!(f, "the server ended the session: {text}"),
            EndReason::Refused(error) => error.fmt(f),
            EndReason::Stopped => f.write_str("the client was stopped"),
        }
    }
}

impl std::error::Error for EndReason {}

/// What an [`Inbox`] tells.
#[derive(Clone, Debug)]
pub enum Notification {
    /// A message came.
    Message(Message),
    /// A text that was streamed into a message, such as the answer of a bot, has ended.
    Streamed(StreamedText),
    /// The connection is gone, and why. The client connects again by itself.
    Disconnected(String),
    /// The client is connected again, and has sent once more what was not confirmed. What others wrote meanwhile is in
    /// the history only: ask [`Api::history`](crate::Api::history) for what follows the last message of each conversation.
    Connected,
    /// So many notices waited for the program that some were dropped. What they said is in the history.
    Missed,
    /// The client ended, and will not connect again.
    Ended(EndReason),
}

/// What both halves and the worker know of each other.
#[derive(Debug, Default)]
pub(crate) struct SharedState {
    pub missed: AtomicBool,
    pub end_reason: OnceLock<EndReason>,
}

impl SharedState {
    fn end_reason(&self) -> EndReason {
        self.end_reason.get().cloned().unwrap_or(EndReason::Stopped)
    }
}

/// A logged-in user: the half that sends. Copies are cheap, and share the connection.
///
/// The connection stays until the last copy and the [`Inbox`] are dropped.
#[derive(Clone, Debug)]
pub struct Client {
    commands: mpsc::UnboundedSender<Command>,
    permits: Arc<Semaphore>,
    /// Whoever waits for room; others come after.
    send_lock: Arc<Mutex<()>>,
    shared: Arc<SharedState>,
    encrypted: bool,
}

impl Client {
    /// Logs in at `addr`: `host:port`, or `ws://host:port` for a WebSocket. From then on the client connects again
    /// whenever it has to. To be called within a tokio runtime.
    ///
    /// Without a `device_id` in `login` the client is a device of its own, which no other login of the user replaces.
    ///
    /// # Errors
    /// There is no server, or it says no.
    pub async fn connect(addr: &str, mut login: Login) -> Result<(Client, Inbox), ConnectError> {
        if login.device_id.is_empty() {
            login.device_id = sys::new_msg_no();
        }
        let connection = Connection::open(addr, &login).await?;
        let encrypted = connection.is_encrypted();
        let (commands, command_rx) = mpsc::unbounded_channel();
        let (item_tx, inbox) = mpsc::channel(INBOX_MAX);
        let shared = Arc::new(SharedState::default());
        tokio::spawn(Worker::new(addr, login, command_rx, item_tx, shared.clone()).run(connection));
        let inbox = Inbox {
            items: inbox,
            commands: commands.clone(),
            unacked: None,
            end_reported: false,
            shared: shared.clone(),
        };
        let permits = Arc::new(Semaphore::new(UNACKED_SENDS_MAX));
        Ok((Client { commands, permits, send_lock: Arc::default(), shared, encrypted }, inbox))
    }

    /// Whether the server encrypts messages on their way. It does for every client but those of JSON-RPC.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    /// Sends a text, and waits until the server has it for certain.
    ///
    /// # Errors
    /// As for [`send`](Client::send).
    pub async fn send_text(&self, to: &Channel, text: &str) -> Result<Receipt, SendError> {
        self.send(Draft::text(to, text)).await
    }

    /// Sends a message, and waits until the server has it for certain, over as many connections as that takes. Messages
    /// go out in the order in which their futures are first polled.
    ///
    /// Dropping the future does not call the message back.
    ///
    /// # Errors
    /// The server refuses the message, or the client ends before the answer.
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
}

/// What comes to a logged-in user.
///
/// A message counts as received when the program asks for what follows it: until then the server would send it again to
/// this connection.
#[derive(Debug)]
pub struct Inbox {
    items: mpsc::Receiver<InboxItem>,
    commands: mpsc::UnboundedSender<Command>,
    /// The message that the program has, and will be done with when it asks for the next.
    unacked: Option<wukong_proto::Recv>,
    end_reported: bool,
    shared: Arc<SharedState>,
}

impl Inbox {
    /// Waits for the next notice; none after [`Notice::Ended`]. A future that is dropped before its end has lost nothing.
    pub async fn next(&mut self) -> Option<Notification> {
        if let Some(recv) = self.unacked.take() {
            // A worker that has ended needs no acknowledgement.
            let _ = self.commands.send(Command::Ack(recv));
        }
        let item = match self.items.try_recv() {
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

    /// Waits for the next message, whatever happens to the connection meanwhile; none when the client has ended.
    pub async fn next_message(&mut self) -> Option<Message> {
        loop {
            if let Notification::Message(message) = self.next().await? {
                return Some(message);
            }
        }
    }
}
