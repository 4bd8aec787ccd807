//! Combines a [`Session`] with its transport, TCP or WebSocket, without performing I/O.
//!
//! A [`Wire`] consumes the bytes that a socket received, and produces events and bytes to write.

use std::convert::Infallible;

use bytes::{Bytes, BytesMut};
use wukong_proto::{EncodeError, Recv};

use crate::session::{Event, Login, OutgoingMessage, ProtocolError, Session};
use crate::ws::{WebSocket, WsError};

/// The transport that carries the protocol frames.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    /// Frames are written directly to the TCP stream.
    Tcp,
    /// Frames are sent in binary WebSocket messages.
    WebSocket,
}

/// A fatal connection error other than a socket error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WireError {
    /// The server violated the chat protocol.
    #[error(transparent)]
    Protocol(#[from] ProtocolError),
    /// The WebSocket was closed, or its handshake or framing failed.
    #[error(transparent)]
    WebSocket(#[from] WsError),
}

/// An error from [`Wire::start`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StartError {
    /// A field of the login exceeds a protocol limit.
    #[error("failed to encode the login: {0}")]
    Login(EncodeError),
    /// The address is not valid in a WebSocket upgrade request.
    #[error(transparent)]
    Address(WsError),
}

/// The sans-IO client side of one connection, including its transport framing.
#[derive(Debug)]
pub struct Wire {
    session: Session,
    /// The WebSocket layer, or `None` for plain TCP.
    websocket: Option<WebSocket>,
    /// The encoded frames. With TCP, this is the output buffer. With WebSocket, it is only a temporary buffer: each
    /// frame is moved to `websocket` immediately.
    out: BytesMut,
}

impl Wire {
    /// Starts the login. The caller must then write [`output_buffer`](Wire::output_buffer) to the socket.
    ///
    /// `host` is the `host:port` of the server, `secret` is 32 random bytes, and `now_ms` is the current time in Unix
    /// milliseconds.
    ///
    /// # Errors
    ///
    /// Returns a [`StartError`] if `login` or `host` is invalid.
    pub fn start(
        transport: Transport,
        host: &str,
        login: &Login,
        secret: [u8; 32],
        now_ms: i64,
    ) -> Result<Wire, StartError> {
        let mut out = BytesMut::new();
        let session = Session::start(login, secret, now_ms, &mut out).map_err(StartError::Login)?;
        let websocket = match transport {
            Transport::Tcp => None,
            Transport::WebSocket => {
                let mut websocket = WebSocket::open(host).map_err(StartError::Address)?;
                websocket.write(out.split().freeze());
                Some(websocket)
            }
        };
        Ok(Wire { session, websocket, out })
    }

    /// Returns the session, to query its state and protocol version.
    #[must_use]
    pub fn session(&self) -> &Session {
        &self.session
    }

    /// Returns the bytes to write to the socket. The caller must remove the bytes that it has written.
    pub fn output_buffer(&mut self) -> &mut BytesMut {
        self.websocket.as_mut().map_or(&mut self.out, WebSocket::output_buffer)
    }

    /// Buffers received bytes. Call [`poll`](Wire::poll) to get the resulting events.
    pub fn feed(&mut self, bytes: &[u8]) {
        match &mut self.websocket {
            None => self.session.feed(Bytes::copy_from_slice(bytes)),
            Some(websocket) => websocket.feed(bytes),
        }
    }

    /// Returns the next event, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns a [`WireError`] if the connection can no longer be used.
    pub fn poll(&mut self) -> Result<Option<Event>, WireError> {
        loop {
            if let Some(event) = self.session.poll()? {
                return Ok(Some(event));
            }
            match self.websocket.as_mut().map(WebSocket::poll).transpose()?.flatten() {
                Some(payload) => self.session.feed(payload),
                None => return Ok(None),
            }
        }
    }

    /// Queues a SEND frame. Call this only when the session is open.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] and queues nothing if a field or the payload exceeds a protocol limit.
    pub fn send(&mut self, message: &OutgoingMessage<'_>) -> Result<(), EncodeError> {
        self.queue(|session, out| session.send(message, out))
    }

    /// Queues the RECVACK for `recv`.
    ///
    /// # Errors
    ///
    /// Fails if the message seq is too large for the protocol version. This cannot happen for a message that was
    /// received on this connection.
    pub fn recv_ack(&mut self, recv: &Recv) -> Result<(), EncodeError> {
        self.queue(|session, out| session.recv_ack(recv, out))
    }

    /// Queues a PING frame. The response arrives as [`Event::Pong`].
    pub fn ping(&mut self) {
        let Ok(()) = self.queue(|session, out| {
            session.ping(out);
            Ok::<(), Infallible>(())
        });
    }

    /// Queues raw bytes in place of a frame, without validation.
    pub fn queue_raw(&mut self, bytes: &[u8]) {
        let Ok(()) = self.queue(|_, out| {
            out.extend_from_slice(bytes);
            Ok::<(), Infallible>(())
        });
    }

    /// Calls `write` to encode a frame, and wraps the result in a WebSocket message if the transport requires it.
    pub(crate) fn queue<E>(&mut self, write: impl FnOnce(&Session, &mut BytesMut) -> Result<(), E>) -> Result<(), E> {
        write(&self.session, &mut self.out)?;
        if let Some(websocket) = &mut self.websocket {
            websocket.write(self.out.split().freeze());
        }
        Ok(())
    }
}
