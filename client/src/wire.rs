//! A [`Session`] over TCP or WebSocket, without IO: what a socket received goes in, events and what it has to write
//! come out.

use std::convert::Infallible;
use std::fmt;

use bytes::{Bytes, BytesMut};
use wukong_proto::{EncodeError, Recv};

use crate::session::{Event, Login, OutgoingMessage, ProtocolError, Session};
use crate::ws::{WebSocket, WsError};

/// How the frames of the protocol travel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// One after the other on the stream.
    Tcp,
    /// In the binary messages of a WebSocket.
    WebSocket,
}

/// Why a connection is of no further use, apart from its socket.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WireError {
    /// The server broke the protocol.
    Protocol(ProtocolError),
    /// The WebSocket ended, or never was one.
    WebSocket(WsError),
}

impl fmt::Display for WireError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            WireError::Protocol(error) => error.fmt(f),
            WireError::WebSocket(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for WireError {}

impl From<ProtocolError> for WireError {
    fn from(error: ProtocolError) -> WireError {
        WireError::Protocol(error)
    }
}

impl From<WsError> for WireError {
    fn from(error: WsError) -> WireError {
        WireError::WebSocket(error)
    }
}

/// Why a connection cannot begin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartError {
    /// A member of the login is too long for the wire.
    Login(EncodeError),
    /// The address cannot stand in a request.
    Address(WsError),
}

impl fmt::Display for StartError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            StartError::Login(error) => write!(f, "the login does not fit the wire: {error}"),
            StartError::Address(error) => error.fmt(f),
        }
    }
}

impl std::error::Error for StartError {}

/// The client's side of one connection.
#[derive(Debug)]
pub struct Wire {
    session: Session,
    socket: Option<WebSocket>,
    out: BytesMut,
}

impl Wire {
    /// Begins to log in: what has to be written is in [`out`](Wire::out). `host` is the `host:port` that was connected
    /// to, `secret` 32 random bytes, `now_ms` the time since 1970.
    ///
    /// # Errors
    /// The login or the address is impossible.
    pub fn start(
        transport: Transport,
        host: &str,
        login: &Login,
        secret: [u8; 32],
        now_ms: i64,
    ) -> Result<Wire, StartError> {
        let mut out = BytesMut::new();
        let session = Session::start(login, secret, now_ms, &mut out).map_err(StartError::Login)?;
        let socket = match transport {
            Transport::Tcp => None,
            Transport::WebSocket => {
                let mut socket = WebSocket::open(host).map_err(StartError::Address)?;
                socket.write(out.split().freeze());
                Some(socket)
            }
        };
        Ok(Wire { session, socket, out })
    }

    /// The session: whether it is open, and which version it has.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// What is to be written to the socket; take it away as it is written.
    pub fn output_buffer(&mut self) -> &mut BytesMut {
        self.socket.as_mut().map_or(&mut self.out, WebSocket::output_buffer)
    }

    /// Hands in received bytes.
    pub fn feed(&mut self, bytes: &[u8]) {
        match &mut self.socket {
            None => self.session.feed(Bytes::copy_from_slice(bytes)),
            Some(socket) => socket.feed(bytes),
        }
    }

    /// The next event; none if more bytes are needed.
    ///
    /// # Errors
    /// The connection is of no further use.
    pub fn poll(&mut self) -> Result<Option<Event>, WireError> {
        loop {
            if let Some(event) = self.session.poll()? {
                return Ok(Some(event));
            }
            match self.socket.as_mut().map(WebSocket::poll).transpose()?.flatten() {
                Some(payload) => self.session.feed(payload),
                None => return Ok(None),
            }
        }
    }

    /// Queues a SEND. To be called once the session is open.
    ///
    /// # Errors
    /// A text or the payload is too long for the wire; nothing was queued.
    pub fn send(&mut self, message: &OutgoingMessage<'_>) -> Result<(), EncodeError> {
        self.queue(|session, out| session.send(message, out))
    }

    /// Queues the RECVACK of `recv`.
    ///
    /// # Errors
    /// The sequence number does not fit the version, which no received one does.
    pub fn recv_ack(&mut self, recv: &Recv) -> Result<(), EncodeError> {
        self.queue(|session, out| session.recv_ack(recv, out))
    }

    /// Queues a PING, which a [`Event::Pong`] answers.
    pub fn ping(&mut self) {
        let Ok(()) = self.queue(|session, out| {
            session.ping(out);
            Ok::<(), Infallible>(())
        });
    }

    /// Queues bytes of the caller, whatever they are.
    pub fn queue_raw(&mut self, bytes: &[u8]) {
        let Ok(()) = self.queue(|_, out| {
            out.extend_from_slice(bytes);
            Ok::<(), Infallible>(())
        });
    }

    fn queue<E>(&mut self, write: impl FnOnce(&Session, &mut BytesMut) -> Result<(), E>) -> Result<(), E> {
        write(&self.session, &mut self.out)?;
        if let Some(socket) = &mut self.socket {
            socket.write(self.out.split().freeze());
        }
        Ok(())
    }
}
