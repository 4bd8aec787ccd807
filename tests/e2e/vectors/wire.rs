//! A raw connection to the server, over either transport: any bytes out, whole frames in.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use wukong_client::ws::{WebSocket, WsFault};
use wukong_proto::{Decoder, Frame};
use wukong_tests::support::{Server, TIMEOUT};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Transport {
    Tcp,
    Ws,
}

/// What came within the time given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Got {
    Frame(Box<Frame>),
    Closed,
    Nothing,
    /// Bytes that are no frame, or no WebSocket.
    Nonsense(String),
}

pub struct Wire {
    stream: TcpStream,
    ws: Option<WebSocket>,
    decoder: Decoder,
    /// The time at which the most recent write began.
    pub last_write: Instant,
}

impl Wire {
    pub fn open(server: &Server, transport: Transport, version: u8) -> Wire {
        let addr = if transport == Transport::Tcp { server.tcp() } else { server.ws() };
        let stream = TcpStream::connect(&addr).expect("the server listens");
        stream.set_nodelay(true).expect("an option");
        let mut wire = Wire { stream, ws: None, decoder: Decoder::new(version), last_write: Instant::now() };
        if transport == Transport::Ws {
            wire.ws = Some(WebSocket::open(&addr).expect("an address"));
            wire.flush();
            let deadline = Instant::now() + TIMEOUT;
            while !wire.ws.as_ref().is_some_and(WebSocket::is_open) {
                assert!(Instant::now() < deadline, "the upgrade is not answered");
                assert_eq!(wire.next(Duration::from_millis(20)), Got::Nothing, "an answer to nothing");
            }
        }
        wire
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
            let _ = self.stream.write_all(&ws.out().split());
        }
    }

    pub fn next(&mut self, most: Duration) -> Got {
        let deadline = Instant::now() + most;
        let mut chunk = [0; 8192];
        loop {
            match self.decoder.next() {
                Ok(Some(frame)) => return Got::Frame(Box::new(frame)),
                Ok(None) => {}
                Err(violation) => return Got::Nonsense(violation.to_string()),
            }
            if let Some(got) = self.unwrap() {
                match got {
                    Got::Nothing => continue,
                    got => return got,
                }
            }
            let left = deadline.saturating_duration_since(Instant::now());
            self.stream.set_read_timeout(Some(left.max(Duration::from_millis(1)))).expect("a time-out");
            match self.stream.read(&mut chunk) {
                Ok(0) => return Got::Closed,
                Ok(n) => match &mut self.ws {
                    Some(ws) => ws.feed(&chunk[..n]),
                    None => self.decoder.feed(bytes::Bytes::copy_from_slice(&chunk[..n])),
                },
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    if left.is_zero() {
                        return Got::Nothing;
                    }
                }
                Err(e) if e.kind() == ErrorKind::Interrupted => {}
                Err(_) => return Got::Closed,
            }
        }
    }

    /// Takes one payload out of the WebSocket; `Nothing` if it gave one to the decoder.
    fn unwrap(&mut self) -> Option<Got> {
        match self.ws.as_mut()?.poll() {
            Ok(Some(payload)) => {
                self.decoder.feed(payload);
                Some(Got::Nothing)
            }
            Ok(None) => None,
            Err(WsFault::Closed(_)) => Some(Got::Closed),
            Err(fault) => Some(Got::Nonsense(fault.to_string())),
        }
    }
}
