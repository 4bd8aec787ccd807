//! A user's client that stays: it connects again, repeats what was not confirmed, and acknowledges what was handed over.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use tokio::sync::mpsc::error::TryRecvError;
use tokio::sync::{Mutex, Semaphore, mpsc, oneshot};
use wukong_proto::{EncodeError, ReasonCode};

use crate::connection::{ConnectError, Connection};
use crate::fresh;
use crate::limits::{INBOX_MAX, UNCONFIRMED_MAX};
use crate::message::{Channel, Draft, Message, Receipt, Streamed};
use crate::session::Login;
use crate::worker::{Command, Parcel, Receipted, Worker};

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
    Ended(Ended),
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
            SendError::Ended(ended) => write!(f, "whether the message was stored is unknown: {ended}"),
        }
    }
}

impl std::error::Error for SendError {}

/// Why a client does not connect again.
#[derive(Clone, Debug)]
pub enum Ended {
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

impl fmt::Display for Ended {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Ended::Kicked { reason, text } if text.is_empty() => write!(f, "the server ended the session: {reason}"),
            Ended::Kicked { text, .. } => write!(f, "the server ended the session: {text}"),
            Ended::Refused(error) => error.fmt(f),
            Ended::Stopped => f.write_str("the client was stopped"),
        }
    }
}

impl std::error::Error for Ended {}

/// What an [`Inbox`] tells.
#[derive(Clone, Debug)]
pub enum Notice {
    /// A message came.
    Message(Message),
    /// A text that was streamed into a message, such as the answer of a bot, has ended.
    Streamed(Streamed),
    /// The connection is gone, and why. The client connects again by itself.
    Disconnected(String),
    /// The client is connected again, and has sent once more what was not confirmed. What others wrote meanwhile is in
    /// the history only: ask [`Api::history`](crate::Api::history) for what follows the last message of each conversation.
    Connected,
    /// So many notices waited for the program that some were dropped. What they said is in the history.
    Missed,
    /// The client ended, and will not connect again.
    Ended(Ended),
}

/// What both halves and the worker know of each other.
#[derive(Debug, Default)]
pub(crate) struct Shared {
    pub missed: AtomicBool,
    pub ended: OnceLock<Ended>,
}

impl Shared {
    fn ended(&self) -> Ended {
        self.ended.get().cloned().unwrap_or(Ended::Stopped)
    }
}

/// A logged-in user: the half that sends. Copies are cheap, and share the connection.
///
/// The connection stays until the last copy and the [`Inbox`] are dropped.
#[derive(Clone, Debug)]
pub struct Client {
    commands: mpsc::UnboundedSender<Command>,
    room: Arc<Semaphore>,
    /// Whoever waits for room; others come after.
    turn: Arc<Mutex<()>>,
    shared: Arc<Shared>,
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
            login.device_id = fresh::msg_no();
        }
        let connection = Connection::open(addr, &login).await?;
        let encrypted = connection.is_encrypted();
        let (commands, taken) = mpsc::unbounded_channel();
        let (parcels, inbox) = mpsc::channel(INBOX_MAX);
        let shared = Arc::new(Shared::default());
        tokio::spawn(Worker::new(addr, login, taken, parcels, shared.clone()).run(connection));
        let inbox =
            Inbox { parcels: inbox, commands: commands.clone(), handed: None, told: false, shared: shared.clone() };
        let room = Arc::new(Semaphore::new(UNCONFIRMED_MAX));
        Ok((Client { commands, room, turn: Arc::default(), shared, encrypted }, inbox))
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
    pub async fn say(&self, to: &Channel, text: &str) -> Result<Receipt, SendError> {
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
        let ended = || SendError::Ended(self.shared.ended());
        let (answer, receipt) = oneshot::channel();
        {
            let _turn = self.turn.lock().await;
            let room = self.room.clone().acquire_owned().await.expect("the semaphore is never closed");
            self.commands.send(Command::Send(draft, Receipted { answer, _room: room })).map_err(|_| ended())?;
        }
        receipt.await.unwrap_or_else(|_| Err(ended()))
    }
}

/// What comes to a logged-in user.
///
/// A message counts as received when the program asks for what follows it: until then the server would send it again to
/// this connection.
#[derive(Debug)]
pub struct Inbox {
    parcels: mpsc::Receiver<Parcel>,
    commands: mpsc::UnboundedSender<Command>,
    /// The message that the program has, and will be done with when it asks for the next.
    handed: Option<wukong_proto::Recv>,
    told: bool,
    shared: Arc<Shared>,
}

impl Inbox {
    /// Waits for the next notice; none after [`Notice::Ended`]. A future that is dropped before its end has lost nothing.
    pub async fn next(&mut self) -> Option<Notice> {
        if let Some(recv) = self.handed.take() {
            // A worker that has ended needs no acknowledgement.
            let _ = self.commands.send(Command::Done(recv));
        }
        let parcel = match self.parcels.try_recv() {
            Ok(parcel) => Some(parcel),
            Err(_) if self.shared.missed.swap(false, Ordering::Relaxed) => return Some(Notice::Missed),
            Err(TryRecvError::Disconnected) => None,
            Err(TryRecvError::Empty) => self.parcels.recv().await,
        };
        match parcel {
            Some(parcel) => {
                self.handed = parcel.recv;
                Some(parcel.notice)
            }
            None if self.told => None,
            None => {
                self.told = true;
                Some(Notice::Ended(self.shared.ended()))
            }
        }
    }

    /// Waits for the next message, whatever happens to the connection meanwhile; none when the client has ended.
    pub async fn message(&mut self) -> Option<Message> {
        loop {
            if let Notice::Message(message) = self.next().await? {
                return Some(message);
            }
        }
    }
}
