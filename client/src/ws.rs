//! A sans-IO WebSocket client, which runs the `tungstenite` library over two in-memory buffers.

use std::fmt;
use std::io::{self, Read, Write};

use bytes::{Buf, Bytes, BytesMut};
use tungstenite::client::IntoClientRequest;
use tungstenite::error::ProtocolError;
use tungstenite::handshake::client::ClientHandshake;
use tungstenite::handshake::{HandshakeError, MidHandshake};
use tungstenite::protocol::WebSocketConfig;
use tungstenite::{Error, Message};

use crate::limits::WEBSOCKET_MESSAGE_MAX;

/// The size of tungstenite's read buffer. Reads are usually small, and large buffers would add up over thousands of
/// connections.
const READ_BUFFER_BYTES: usize = 4096;

/// A fatal WebSocket error.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WsError {
    /// The server closed the WebSocket with this close code. The code is 1005 if the server gave none, and 1006 if it
    /// sent no close frame.
    #[error("the server closed the WebSocket with code {0}")]
    Closed(u16),
    /// The handshake failed, or the server violated the WebSocket protocol. The message gives the details.
    #[error("WebSocket protocol error: {0}")]
    Protocol(String),
}

impl From<Error> for WsError {
    fn from(error: Error) -> WsError {
        match error {
            Error::ConnectionClosed | Error::AlreadyClosed => WsError::Closed(1005),
            Error::Http(response) => WsError::Protocol(format!("upgrade rejected with status '{}'", response.status())),
            other => WsError::Protocol(other.to_string()),
        }
    }
}

/// The in-memory stream that tungstenite reads from and writes to.
#[derive(Debug, Default)]
struct Pipe {
    /// Bytes from the socket that tungstenite has not read yet.
    received: BytesMut,
    /// Bytes from tungstenite that the caller has not written to the socket yet.
    out: BytesMut,
}

impl Read for Pipe {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.received.is_empty() {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let len = buf.len().min(self.received.len());
        self.received.copy_to_slice(&mut buf[..len]);
        Ok(len)
    }
}

impl Write for Pipe {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.out.extend_from_slice(buf);
        Ok(buf.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

enum State {
    /// The upgrade handshake is in progress. The `Vec` holds the messages to send when the handshake completes.
    Opening(Box<MidHandshake<ClientHandshake<Pipe>>>, Vec<Message>),
    Open(Box<tungstenite::WebSocket<Pipe>>),
    /// The WebSocket has failed or was closed. The buffer holds output that is still to be written.
    Failed(WsError, BytesMut),
}

/// A sans-IO WebSocket client. It consumes received bytes, and produces message payloads and bytes to write.
pub struct WebSocket {
    state: State,
}

impl fmt::Debug for WebSocket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self.state {
            State::Opening(..) => "WebSocket(opening)",
            State::Open(_) => "WebSocket(open)",
            State::Failed(..) => "WebSocket(failed)",
        })
    }
}

impl WebSocket {
    /// Starts a WebSocket handshake with `host` (`host:port`). The upgrade request is placed in
    /// [`output_buffer`](WebSocket::output_buffer).
    ///
    /// # Errors
    ///
    /// Fails if `host` is not valid in a URL.
    pub fn open(host: &str) -> Result<WebSocket, WsError> {
        let request = format!("ws://{host}/").into_client_request()?;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(WEBSOCKET_MESSAGE_MAX))
            .max_frame_size(Some(WEBSOCKET_MESSAGE_MAX));
        let handshake = ClientHandshake::start(Pipe::default(), request, Some(config))?;
        let mut socket = WebSocket { state: State::Opening(Box::new(handshake), Vec::new()) };
        socket.advance_handshake();
        Ok(socket)
    }

    /// Returns `true` if the handshake has completed and the WebSocket has not failed since.
    #[must_use]
    pub fn is_open(&self) -> bool {
        matches!(self.state, State::Open(_))
    }

    /// Returns the bytes to write to the socket. The caller must remove the bytes that it has written.
    pub fn output_buffer(&mut self) -> &mut BytesMut {
        match &mut self.state {
            State::Opening(handshake, _) => &mut handshake.get_mut().get_mut().out,
            State::Open(socket) => &mut socket.get_mut().out,
            State::Failed(_, out) => out,
        }
    }

    /// Buffers received bytes. Call [`poll`](WebSocket::poll) to get the resulting messages.
    pub fn feed(&mut self, bytes: &[u8]) {
        match &mut self.state {
            State::Opening(handshake, _) => handshake.get_mut().get_mut().received.extend_from_slice(bytes),
            State::Open(socket) => socket.get_mut().received.extend_from_slice(bytes),
            State::Failed(..) => {}
        }
    }

    /// Sends `payload` as one binary message. During the handshake, the message is queued.
    pub fn write(&mut self, payload: Bytes) {
        self.send(Message::Binary(payload));
    }

    fn send(&mut self, message: Message) {
        match &mut self.state {
            State::Opening(_, queued) => queued.push(message),
            State::Open(socket) => {
                if let Err(error) = socket.send(message) {
                    self.fail(error);
                }
            }
            State::Failed(..) => {}
        }
    }

    /// Returns the payload of the next text or binary message, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns a [`WsError`] if the WebSocket was closed or has failed. All later calls return the same error.
    pub fn poll(&mut self) -> Result<Option<Bytes>, WsError> {
        self.advance_handshake();
        loop {
            let read = match &mut self.state {
                State::Opening(..) => return Ok(None),
                State::Failed(error, _) => return Err(error.clone()),
                State::Open(socket) => socket.read(),
            };
            match read {
                Ok(message @ (Message::Binary(_) | Message::Text(_))) => return Ok(Some(message.into_data())),
                // These frames carry no application data. tungstenite itself responds to a ping, during the next read.
                Ok(Message::Ping(_) | Message::Pong(_) | Message::Frame(_)) => {}
                Ok(Message::Close(frame)) => self.close(frame.map_or(1005, |frame| frame.code.into())),
                Err(Error::Io(e)) if e.kind() == io::ErrorKind::WouldBlock => return Ok(None),
                Err(error) => self.fail(error),
            }
        }
    }

    /// Continues the handshake with the bytes received so far. Sends the queued messages when it completes.
    fn advance_handshake(&mut self) {
        if !matches!(self.state, State::Opening(..)) {
            return;
        }
        let placeholder = State::Failed(WsError::Closed(1005), BytesMut::new());
        let State::Opening(handshake, queued) = std::mem::replace(&mut self.state, placeholder) else { return };
        match handshake.handshake() {
            Ok((socket, _)) => {
                self.state = State::Open(Box::new(socket));
                queued.into_iter().for_each(|message| self.send(message));
            }
            Err(HandshakeError::Interrupted(handshake)) => self.state = State::Opening(Box::new(handshake), queued),
            Err(HandshakeError::Failure(error)) => self.fail(error),
        }
    }

    /// Handles the server's close frame, which has the close code `code`.
    fn close(&mut self, code: u16) {
        // Flush the response to the server's close frame.
        if let State::Open(socket) = &mut self.state {
            let _ = socket.flush();
        }
        let out = std::mem::take(self.output_buffer());
        self.state = State::Failed(WsError::Closed(code), out);
    }

    fn fail(&mut self, error: Error) {
        let out = std::mem::take(self.output_buffer());
        let error = match error {
            Error::Protocol(ProtocolError::ResetWithoutClosingHandshake) => WsError::Closed(1006),
            error => error.into(),
        };
        self.state = State::Failed(error, out);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tungstenite::handshake::derive_accept_key;

    /// Consumes the upgrade request from `socket` and returns a valid server response.
    fn upgrade_response(socket: &mut WebSocket) -> Vec<u8> {
        let request = String::from_utf8(socket.output_buffer().split().to_vec()).unwrap();
        assert!(request.starts_with("GET / HTTP/1.1\r\nHost: h:1\r\n") && request.ends_with("\r\n\r\n"), "{request}");
        let key =
            request.lines().find_map(|line| line.strip_prefix("Sec-WebSocket-Key: ")).expect("missing key header");
        let accept = derive_accept_key(key.as_bytes());
        let head = "HTTP/1.1 101 Switching Protocols\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n";
        format!("{head}Sec-WebSocket-Accept: {accept}\r\n\r\n").into_bytes()
    }

    #[test]
    fn messages_after_upgrade_decode_at_any_chunk_size() {
        for size in [1, 3, 50, 1000] {
            let mut socket = WebSocket::open("h:1").unwrap();
            socket.write(Bytes::from_static(b"early"));
            let head = upgrade_response(&mut socket);
            // The frames are: the binary message "hi", a ping, a pong, and the header of a 256-byte binary message.
            let mut wire = vec![0x82, 2, b'h', b'i', 0x89, 1, b'p', 0x8A, 0, 0x82, 126, 1, 0];
            wire.extend_from_slice(&[7; 256]);
            let mut payloads = Vec::new();
            // Feed the HTTP response in larger chunks, because tungstenite treats a handshake that arrives in many tiny
            // packets as an attack.
            for chunk in head.chunks(100).chain(wire.chunks(size)) {
                socket.feed(chunk);
                while let Some(payload) = socket.poll().unwrap() {
                    payloads.push(payload);
                }
            }
            assert_eq!(payloads, [Bytes::from_static(b"hi"), Bytes::from(vec![7; 256])]);
            // The output is the masked 5-byte message, followed by a masked pong with a 1-byte payload.
            let out = socket.output_buffer();
            assert_eq!((out.len(), &out[..2], &out[11..13]), (18, &[0x82, 0x85][..], &[0x8A, 0x81][..]));
        }
    }

    #[test]
    fn close_frames_and_protocol_errors_are_reported() {
        let poll = |more: &[u8]| {
            let mut socket = WebSocket::open("h:1").unwrap();
            let head = upgrade_response(&mut socket);
            socket.feed(&[&head, more].concat());
            let result = socket.poll();
            assert_eq!(socket.poll(), result);
            result
        };
        assert_eq!(poll(&[0x88, 2, 3, 0xE8]), Err(WsError::Closed(1000)));
        assert_eq!(poll(&[0x88, 0]), Err(WsError::Closed(1005)));
        // A server must not mask its frames.
        assert!(matches!(poll(&[0x82, 0x80, 0, 0, 0, 0]), Err(WsError::Protocol(_))));
        // The frame length exceeds the size limit.
        assert!(matches!(poll(&[0x82, 127, 1, 0, 0, 0, 0, 0, 0, 0]), Err(WsError::Protocol(_))));
        assert_eq!(poll(&[]), Ok(None));
        let mut socket = WebSocket::open("h:1").unwrap();
        socket.feed(b"HTTP/1.1 404 Not Found\r\n\r\n");
        assert_eq!(socket.poll(), Err(WsError::Protocol("upgrade rejected with status '404 Not Found'".into())));
        assert!(WebSocket::open("no host").is_err());
    }
}
