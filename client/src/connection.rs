//! A single connection to a server, over TCP or WebSocket.
//!
//! A [`Connection`] exposes every protocol event. It does not reconnect, ping or acknowledge messages automatically.
//! Most applications should use [`Client`](crate::Client), which is built on it.

use std::io;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;
use wukong_proto::hints::HintTopic;
use wukong_proto::{EncodeError, Flags, ReasonCode, Recv, Text};

use crate::address::Address;
use crate::limits::{CONNECT_TIMEOUT, READ_BUFFER_BYTES};
use crate::message::Channel;
use crate::session::{Event, Login, OutgoingMessage};
use crate::sys::{random, wall_ms};
use crate::wire::{StartError, Wire, WireError};
use crate::ws::WsError;

/// An error while connecting or logging in.
#[derive(Debug, thiserror::Error)]
pub enum ConnectError {
    /// The address is invalid. The message describes the expected format.
    #[error("{0}")]
    Address(String),
    /// The TCP connection could not be established.
    #[error("failed to connect to the server: {0}")]
    Unreachable(io::Error),
    /// The server rejected the login with this reason code.
    #[error(
        "the server rejected the login: {}",
        if *.0 == ReasonCode::AUTH_FAIL { "wrong or missing token".to_owned() } else { .0.to_string() }
    )]
    Refused(ReasonCode),
    /// The server closed the connection before it responded. The server may have a temporary failure or be shutting
    /// down.
    #[error("the server closed the connection during login")]
    ClosedWithoutResponse,
    /// The login did not complete within [`CONNECT_TIMEOUT`].
    #[error("login timed out after {} s", CONNECT_TIMEOUT.as_secs())]
    TimedOut,
    /// The response violates the protocol, for example because another service listens on the port.
    #[error(transparent)]
    Protocol(WireError),
    /// A field of the login exceeds a protocol limit.
    #[error("failed to encode the login: {0}")]
    Login(EncodeError),
}

impl ConnectError {
    /// Returns `true` if a later retry with the same login may succeed.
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

/// An error while receiving. The connection cannot be used afterward.
#[derive(Debug, thiserror::Error)]
pub enum RecvError {
    /// The server closed the connection, or an I/O error occurred.
    #[error("{}", describe_close(.0))]
    Closed(io::Error),
    /// The server violated the protocol.
    #[error(transparent)]
    Protocol(WireError),
}

fn describe_close(error: &io::Error) -> String {
    match error.kind() {
        io::ErrorKind::UnexpectedEof => "the server closed the connection".to_owned(),
        _ => format!("connection lost: {error}"),
    }
}

impl From<WireError> for RecvError {
    fn from(error: WireError) -> RecvError {
        match error {
            WireError::WebSocket(WsError::Closed(_)) => RecvError::Closed(io::ErrorKind::UnexpectedEof.into()),
            error => RecvError::Protocol(error),
        }
    }
}

/// A logged-in connection that exposes every protocol event and does not reconnect.
#[derive(Debug)]
pub struct Connection {
    stream: TcpStream,
    wire: Wire,
    read_buffer: Box<[u8]>,
    /// The `client_seq` of the last message that `send` queued.
    last_client_seq: u32,
    node: u64,
    encrypted: bool,
}

impl Connection {
    /// Connects to `addr`, logs in and waits for the server's response. `addr` is `host:port` or `tcp://host:port` for
    /// TCP, or `ws://host:port` for WebSocket.
    ///
    /// # Errors
    ///
    /// Returns a [`ConnectError`] if the address is invalid, or if the server is unreachable or rejects the login.
    pub async fn open(addr: &str, login: &Login) -> Result<Connection, ConnectError> {
        let address: Address = addr.parse()?;
        timeout(CONNECT_TIMEOUT, Connection::log_in(&address, login)).await.unwrap_or(Err(ConnectError::TimedOut))
    }

    async fn log_in(address: &Address, login: &Login) -> Result<Connection, ConnectError> {
        let stream = TcpStream::connect(&address.host).await.map_err(ConnectError::Unreachable)?;
        stream.set_nodelay(true).map_err(ConnectError::Unreachable)?;
        let wire = Wire::start(address.transport, &address.host, login, random(), wall_ms())?;
        let read_buffer = vec![0; READ_BUFFER_BYTES].into_boxed_slice();
        let mut connection = Connection { stream, wire, read_buffer, last_client_seq: 0, node: 0, encrypted: false };
        match connection.next().await {
            Ok(Event::Open { encrypted, node, .. }) => {
                connection.encrypted = encrypted;
                connection.node = node;
                Ok(connection)
            }
            Ok(Event::Refused(reason) | Event::Disconnect { reason, .. }) => Err(ConnectError::Refused(reason)),
            Ok(_) => unreachable!("a session reports no other event before the login result"),
            Err(RecvError::Closed(_)) => Err(ConnectError::ClosedWithoutResponse),
            Err(RecvError::Protocol(error)) => Err(ConnectError::Protocol(error)),
        }
    }

    /// Returns the negotiated protocol version.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.wire.session().version()
    }

    /// Returns `true` if payloads are encrypted in transit.
    #[must_use]
    pub fn is_encrypted(&self) -> bool {
        self.encrypted
    }

    /// Returns the ID of the node that accepted the connection, or 0 below protocol version 4.
    #[must_use]
    pub fn node(&self) -> u64 {
        self.node
    }

    /// Queues a message to a user (channel type 1) or a group (channel type 2). Returns the `client_seq` that its
    /// SENDACK will echo.
    ///
    /// Queued frames are written by [`next`](Connection::next) and [`flush`](Connection::flush).
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] if a field or the payload exceeds a protocol limit.
    pub fn send(
        &mut self,
        to: &str,
        channel_type: u8,
        client_msg_no: &str,
        payload: &[u8],
    ) -> Result<u32, EncodeError> {
        let client_seq = self.last_client_seq.wrapping_add(1);
        self.queue(&OutgoingMessage {
            client_seq,
            client_msg_no: &Text::from(client_msg_no),
            channel_id: &Text::from(to),
            channel_type,
            flags: Flags::RED_DOT,
            payload,
        })?;
        self.last_client_seq = client_seq;
        Ok(client_seq)
    }

    /// Queues a message with the caller's choice of `client_seq` and flags.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] if a field or the payload exceeds a protocol limit.
    pub fn queue(&mut self, message: &OutgoingMessage<'_>) -> Result<(), EncodeError> {
        self.wire.send(message)
    }

    /// Queues the acknowledgment of a received message. The server redelivers messages that are not acknowledged.
    ///
    /// # Errors
    ///
    /// Fails if the message seq is too large for the protocol version. This cannot happen for a message that was
    /// received on this connection.
    pub fn recv_ack(&mut self, recv: &Recv) -> Result<(), EncodeError> {
        self.wire.recv_ack(recv)
    }

    /// Queues a SUB for an open channel. The SUBACK echoes `sub_no`, and arrives as [`Event::Other`].
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] if a field exceeds a protocol limit.
    pub fn subscribe(&mut self, sub_no: &str, channel: &Channel) -> Result<(), EncodeError> {
        self.wire.queue(|session, out| session.subscribe(sub_no, &channel.id, channel.kind, out))
    }

    /// Queues an UNSUB. The SUBACK echoes `sub_no`, and arrives as [`Event::Other`].
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] if a field exceeds a protocol limit.
    pub fn unsubscribe(&mut self, sub_no: &str, channel: &Channel) -> Result<(), EncodeError> {
        self.wire.queue(|session, out| session.unsubscribe(sub_no, &channel.id, channel.kind, out))
    }

    /// Queues the opt-in to the hints of `topic`. They arrive as [`Event::Other`], and need protocol version 5.
    pub fn enable_hints(&mut self, topic: HintTopic) {
        // The frame is constant and within all limits.
        let _ = self.wire.queue(|session, out| session.enable_hints(topic, out));
    }

    /// Queues a ping. The response arrives as [`Event::Pong`]. Servers close connections that are idle for a few
    /// minutes.
    pub fn ping(&mut self) {
        self.wire.ping();
    }

    /// Queues raw bytes without validation, for tests that violate the protocol on purpose.
    pub fn queue_raw(&mut self, bytes: &[u8]) {
        self.wire.queue_raw(bytes);
    }

    /// Writes all queued frames to the socket. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the connection is lost.
    pub async fn flush(&mut self) -> io::Result<()> {
        while !self.wire.output_buffer().is_empty() {
            self.stream.write_buf(self.wire.output_buffer()).await?;
        }
        Ok(())
    }

    /// Waits for the next event, and writes queued frames while it waits. This method is cancel safe.
    ///
    /// # Errors
    ///
    /// Returns a [`RecvError`] if the connection is lost or the server violates the protocol. All events that arrived
    /// before the error are returned first.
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
                    // Ignore the write error. A later read reports why the connection failed.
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
