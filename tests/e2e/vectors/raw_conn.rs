//! A low-level TCP or WebSocket connection to the server. It writes arbitrary bytes and reads decoded frames.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wukong_client::ws::{WebSocket, WsError};
use wukong_proto::{Decoder, Frame};
use wukong_tests::support::{Server, TIMEOUT};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Tcp,
    Ws,
}

/// The result of [`RawConn::read_frame`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    Frame(Box<Frame>),
    Closed,
    Timeout,
    /// The server sent an invalid frame or violated the WebSocket protocol. Holds the error message.
    Malformed(String),
}

/// A connection that does not validate the bytes that it writes.
pub struct RawConn {
    stream: TcpStream,
    /// The WebSocket state, or `None` for plain TCP.
    ws: Option<WebSocket>,
    decoder: Decoder,
    /// The start time of the most recent write.
    pub last_write: Instant,
}

impl RawConn {
    /// Connects and, for WebSocket, completes the upgrade. `version` is the protocol version used to decode frames.
    pub fn open(server: &Server, transport: Transport, version: u8) -> RawConn {
        let addr = if transport == Transport::Tcp { server.tcp() } else { server.ws() };
        let stream = TcpStream::connect(&addr).expect("failed to connect to the server");
        stream.set_nodelay(true).expect("failed to set TCP_NODELAY");
        let mut conn = RawConn { stream, ws: None, decoder: Decoder::new(version), last_write: Instant::now() };
        if transport == Transport::Ws {
            conn.ws = Some(WebSocket::open(&addr).expect("failed to start the WebSocket handshake"));
            conn.flush();
            let deadline = Instant::now() + TIMEOUT;
            while !conn.ws.as_ref().is_some_and(WebSocket::is_open) {
                assert!(Instant::now() < deadline, "the WebSocket upgrade timed out");
                assert_eq!(
                    conn.read_frame(Duration::from_millis(20)),
                    ReadResult::Timeout,
                    "expected no frame during the upgrade"
                );
            }
        }
        conn
    }

    /// Writes `bytes`, as a single message if the transport is WebSocket.
    ///
    /// Write errors are ignored. If the server has closed the connection, the next read reports it.
    pub fn write(&mut self, bytes: &[u8]) {
        self.last_write = Instant::now();
        match &mut self.ws {
            Some(ws) => {
                ws.write(bytes.to_vec().into());
                self.flush();
            }
            None => drop(self.stream.write_all(bytes)),
        }
    }

    fn flush(&mut self) {
        if let Some(ws) = &mut self.ws {
            let _ = self.stream.write_all(&ws.output_buffer().split());
        }
    }

    /// Waits up to `timeout` for the next frame.
    pub fn read_frame(&mut self, timeout: Duration) -> ReadResult {
        let deadline = Instant::now() + timeout;
        let mut chunk = [0; 8192];
        loop {
            match self.decoder.next() {
                Ok(Some(frame)) => return ReadResult::Frame(Box::new(frame)),
                Ok(None) => {}
                Err(violation) => return ReadResult::Malformed(violation.to_string()),
            }
            if let Some(result) = self.poll_websocket() {
                match result {
                    ReadResult::Timeout => continue,
                    result => return result,
                }
            }
            let remaining = deadline.saturating_duration_since(Instant::now());
            self.stream
                .set_read_timeout(Some(remaining.max(Duration::from_millis(1))))
                .expect("failed to set the read timeout");
            match self.stream.read(&mut chunk) {
                Ok(0) => return ReadResult::Closed,
                Ok(n) => match &mut self.ws {
                    Some(ws) => ws.feed(&chunk[..n]),
                    None => self.decoder.feed(bytes::Bytes::copy_from_slice(&chunk[..n])),
                },
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    if remaining.is_zero() {
                        return ReadResult::Timeout;
                    }
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(_) => return ReadResult::Closed,
            }
        }
    }

    /// Moves the payload of one buffered WebSocket message into the decoder.
    ///
    /// Returns `Some(ReadResult::Timeout)` if a payload was moved. Here, that value is not a real timeout: it tells the
    /// caller to decode again. Any other `Some` is a close or a protocol error. Returns `None` if no complete message
    /// is buffered or the transport is TCP.
    fn poll_websocket(&mut self) -> Option<ReadResult> {
        match self.ws.as_mut()?.poll() {
            Ok(Some(payload)) => {
                self.decoder.feed(payload);
                Some(ReadResult::Timeout)
            }
            Ok(None) => None,
            Err(WsError::Closed(_)) => Some(ReadResult::Closed),
            Err(error) => Some(ReadResult::Malformed(error.to_string())),
        }
    }
}
