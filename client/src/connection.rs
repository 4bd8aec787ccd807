//! One connection to a server, as long as it lasts.
//!
//! [`Client`](crate::Client) stands on it and is what most programs want. A [`Connection`] shows each event of the
//! protocol as it comes, and does nothing by itself.

use std::fmt;
use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use wukong_proto::{EncodeError, Flags, ReasonCode, Recv, Text};

use crate::address::Address;
use crate::limits::{CONNECT_TIMEOUT, READ_BUFFER_BYTES};
use crate::session::{Event, Login, OutgoingMessage};
use crate::sys::{random, wall_ms};
use crate::wire::{StartError, Wire, WireError};
use crate::ws::WsError;

/// Why there is no connection.
#[derive(Debug)]
pub enum ConnectError {
    /// The address is none; the text says what is expected.
    Address(String),
    /// No server can be reached.
    Unreachable(io::Error),
    /// The server refused the login.
    Refused(ReasonCode),
    /// The server closed the connection without an answer: a fault of its own that will pass, or it is stopping.
    ClosedWithoutResponse,
    /// The server did not answer in time.
    TimedOut,
    /// What answers is not this protocol.
    Protocol(WireError),
    /// The login cannot be put on the wire.
    Login(EncodeError),
}

impl fmt::Display for ConnectError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConnectError::Address(message) => f.write_str(message),
            ConnectError::Unreachable(error) => write!(f, "no server can be reached: {error}"),
            ConnectError::Refused(ReasonCode::AUTH_FAIL) => {
                f.write_str("the server refused the login: wrong or missing token")
            }
            ConnectError::Refused(reason) => write!(f, "the server refused the login: {reason}"),
            ConnectError::ClosedWithoutResponse => f.write_str("the server closed the connection without an answer"),
            ConnectError::TimedOut => write!(f, "the server did not answer within {} s", CONNECT_TIMEOUT.as_secs()),
            ConnectError::Protocol(error) => error.fmt(f),
            ConnectError::Login(error) => write!(f, "the login does not fit the wire: {error}"),
        }
    }
}

impl std::error::Error for ConnectError {}

impl ConnectError {
    /// Whether the same login may succeed later.
    #[must_use]
    pub fn is_transient(&self) -> bool {
        matches!(self, ConnectError::Unreachable(_) | ConnectError::ClosedWithoutResponse | ConnectError::TimedOut)
    }
}

impl From<StartError> for ConnectError {
    fn from(error: StartError) -> ConnectError {
        match error {
            StartError::Login(error) => ConnectError::Login(error),
            StartError::Address(error) => ConnectError::Address(error.to_string()),
        }
    }
}

/// Why nothing more can be received.
#[derive(Debug)]
pub enum RecvError {
    /// The connection is gone.
    Closed(io::Error),
    /// The server broke the protocol.
    Protocol(WireError),
}

impl fmt::Display for RecvError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RecvError::Closed(e) if e.kind() == io::ErrorKind::UnexpectedEof => {
                f.write_str("the server closed the connection")
            }
            RecvError::Closed(error) => write!(f, "the connection broke: {error}"),
            RecvError::Protocol(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for RecvError {}

impl From<WireError> for RecvError {
    fn from(error: WireError) -> RecvError {
        match error {
            WireError::WebSocket(WsError::Closed(_)) => RecvError::Closed(io::ErrorKind::UnexpectedEof.into()),
            error => RecvError::Protocol(error),
        }
    }
}

/// A logged-in connection.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    wire: Wire,
    read_buffer: Box<[u8]>,
    last_seq: u32,
    node: u64,
    encrypted: bool,
}

impl Connection {
    /// Connects to `addr`, logs in and waits for the server's yes. `addr` is `host:port` or `tcp://host:port`, or
    /// `ws://host:port` for a WebSocket.
    ///
    /// # Errors
    /// There is no server, or it says no.
    pub async fn open(addr: &str, login: &Login) -> Result<Connection, ConnectError> {
        let address: Address = addr.parse().map_err(ConnectError::Address)?;
        timeout(CONNECT_TIMEOUT, Connection::log_in(&address, login)).await.unwrap_or(Err(ConnectError::TimedOut))
    }

    async fn log_in(address: &Address, login: &Login) -> Result<Connection, ConnectError> {
        let stream = TcpStream::connect(&address.host).await.map_err(ConnectError::Unreachable)?;
        stream.set_nodelay(true).map_err(ConnectError::Unreachable)?;
        let wire = Wire::start(address.transport, &address.host, login, random(), wall_ms())?;
        let read_buffer = vec![0; READ_BUFFER_BYTES].into_boxed_slice();
        let mut connection = Connection { stream, wire, read_buffer, last_seq: 0, node: 0, encrypted: false };
        match connection.next().await {
            Ok(Event::Open { encrypted, node, .. }) => {
                (connection.encrypted, connection.node) = (encrypted, node);
                Ok(connection)
            }
            Ok(Event::Refused(reason) | Event::Disconnect { reason, .. }) => Err(ConnectError::Refused(reason)),
            Ok(_) => unreachable!("the session opens before anything else"),
            Err(RecvError::Closed(_)) => Err(ConnectError::ClosedWithoutResponse),
            Err(RecvError::Protocol(error)) => Err(ConnectError::Protocol(error)),
        }
    }

    /// The negotiated version.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.wire.session().version()
    }

    /// Whether payloads are encrypted.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    /// The node that holds the connection; 0 below version 4.
    #[must_use]
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Queues a message to a person (a uid, type 1) or a group (type 2), and returns the client seq that its SENDACK
    /// repeats. [`next`](Connection::next) and [`flush`](Connection::flush) write what is queued.
    ///
    /// # Errors
    /// A text or the payload is too long for the wire.
    pub fn send(
        &mut self,
        to: &str,
        channel_type: u8,
        client_msg_no: &str,
        payload: &[u8],
    ) -> Result<u32, EncodeError> {
        let client_seq = self.last_seq.wrapping_add(1);
        self.queue(&OutgoingMessage {
            client_seq,
            client_msg_no: &Text::from(client_msg_no),
            channel_id: &Text::from(to),
            channel_type,
            flags: Flags::RED_DOT,
            payload,
        })?;
        self.last_seq = client_seq;
        Ok(client_seq)
    }

    /// The same with everything chosen by the caller.
    ///
    /// # Errors
    /// A text or the payload is too long for the wire.
    pub fn queue(&mut self, message: &OutgoingMessage<'_>) -> Result<(), EncodeError> {
        self.wire.send(message)
    }

    /// Queues the acknowledgement of a message; without it the server sends the message again.
    ///
    /// # Errors
    /// The sequence number does not fit the version, which no received one does.
    pub fn recv_ack(&mut self, recv: &Recv) -> Result<(), EncodeError> {
        self.wire.recv_ack(recv)
    }

    /// Queues a ping, which [`Event::Pong`] answers. Servers take a client for dead that is silent for minutes.
    pub fn ping(&mut self) {
        self.wire.ping();
    }

    /// Queues bytes as they are, for whoever breaks the protocol on purpose.
    pub fn queue_raw(&mut self, bytes: &[u8]) {
        self.wire.queue_raw(bytes);
    }

    /// Writes what is queued. A future that is dropped before its end has lost nothing.
    ///
    /// # Errors
    /// The connection is gone.
    pub async fn flush(&mut self) -> io::Result<()> {
        while !self.wire.output_buffer().is_empty() {
            self.stream.write_buf(self.wire.output_buffer()).await?;
        }
        Ok(())
    }

    /// Waits for the next event, and writes meanwhile what is queued. A future that is dropped before its end has lost
    /// nothing.
    ///
    /// # Errors
    /// The connection is gone. Events received before that were returned before.
    pub async fn next(&mut self) -> Result<Event, RecvError> {
        loop {
            if let Some(event) = self.wire.poll()? {
                return Ok(event);
            }
            let (mut reader, mut writer) = self.stream.split();
            let out = self.wire.output_buffer();
            let has_output = !out.is_empty();
            let read = tokio::select! {
                read = reader.read(&mut self.read_buffer) => read.map_err(RecvError::Closed)?,
                written = writer.write_buf(out), if has_output => {
                    // Why a connection broke is told by the read that follows.
                    if written.is_err() {
                        out.clear();
                    }
                    continue;
                }
            };
            match read {
                0 => return Err(RecvError::Closed(io::ErrorKind::UnexpectedEof.into())),
                n => self.wire.feed(&self.read_buffer[..n]),
            }
        }
    }
}
