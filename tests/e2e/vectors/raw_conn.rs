//! A raw connection to the server, over either transport: any bytes out, whole frames in.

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

/// What came within the time given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReadResult {
    Frame(Box<Frame>),
    Closed,
    Timeout,
    /// Bytes that are no frame, or no WebSocket.
    Malformed(String),
}

pub struct RawConn {
    stream: TcpStream,
    ws: Option<WebSocket>,
    decoder: Decoder,
    /// The time at which the most recent write began.
    pub last_write: Instant,
}

impl RawConn {
    pub fn open(server: &Server, transport: Transport, version: u8) -> RawConn {
        let addr = if transport == Transport::Tcp { server.tcp() } else { server.ws() };
        let stream = TcpStream::connect(&addr).expect("the server listens");
        stream.set_nodelay(true).expect("an option");
        let mut conn = RawConn { stream, ws: None, decoder: Decoder::new(version), last_write: Instant::now() };
        if transport == Transport::Ws {
            conn.ws = Some(WebSocket::open(&addr).expect("an address"));
            conn.flush();
            let deadline = Instant::now() + TIMEOUT;
            while !conn.ws.as_ref().is_some_and(WebSocket::is_open) {
                assert!(Instant::now() < deadline, "the upgrade is not answered");
                assert_eq!(conn.read_frame(Duration::from_millis(20)), ReadResult::Timeout, "an answer to nothing");
            }
        }
        conn
    }

    /// Sends bytes; as one message over WebSocket. A server that has closed already is seen by the next read.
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
            self.stream.set_read_timeout(Some(remaining.max(Duration::from_millis(1)))).expect("a time-out");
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

    /// Takes one payload out of the WebSocket; `Nothing` if it gave one to the decoder.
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
