//! A client that sends arbitrary bytes over TCP or WebSocket.

use bytes::BytesMut;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use tungstenite::protocol::frame::Frame;
use tungstenite::protocol::frame::coding::{Data, OpCode};
use wukong_proto::{Connect, encode_connect};
use wukong_tests::support::{Server, TIMEOUT};

/// A connection to one of the server's client ports.
pub struct RawClient(pub TcpStream);

impl RawClient {
    pub fn tcp(server: &Server) -> RawClient {
        let stream = TcpStream::connect(server.tcp()).expect("connect");
        stream.set_read_timeout(Some(Duration::from_millis(20))).expect("set the timeout");
        RawClient(stream)
    }

    /// Opens a WebSocket connection, with the extra `headers` in the upgrade request.
    pub fn websocket(server: &Server, headers: &str) -> RawClient {
        RawClient::websocket_via_proxy(server, b"", headers)
    }

    /// Sends `proxy_header`, then opens a WebSocket connection with the extra `headers`.
    pub fn websocket_via_proxy(server: &Server, proxy_header: &[u8], headers: &str) -> RawClient {
        let mut stream = TcpStream::connect(server.ws()).expect("connect");
        stream.set_read_timeout(Some(TIMEOUT)).expect("set the timeout");
        let request = format!(
            "GET / HTTP/1.1\r\nHost: x\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Version: 13\r\n\
             Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n{headers}\r\n"
        );
        stream.write_all(&[proxy_header, request.as_bytes()].concat()).expect("send the upgrade request");
        let mut response = Vec::new();
        while !response.ends_with(b"\r\n\r\n") {
            let mut byte = [0];
            stream.read_exact(&mut byte).expect("read the upgrade response");
            response.push(byte[0]);
        }
        assert!(response.starts_with(b"HTTP/1.1 101 "), "{}", String::from_utf8_lossy(&response));
        stream.set_read_timeout(Some(Duration::from_millis(20))).expect("set the timeout");
        RawClient(stream)
    }

    /// Writes `bytes`. Returns `false` if the write fails, for example because the server closed the connection.
    pub fn send_raw(&mut self, bytes: &[u8]) -> bool {
        self.0.write_all(bytes).is_ok()
    }

    /// Sends `payload` as a binary WebSocket message. Returns `false` if the write fails.
    pub fn send_ws_message(&mut self, payload: &[u8]) -> bool {
        let mut frame = Frame::message(payload.to_vec(), OpCode::Data(Data::Binary), true);
        frame.header_mut().mask = Some([1, 2, 3, 4]);
        let mut out = Vec::new();
        frame.format(&mut out).expect("encode the frame");
        self.send_raw(&out)
    }

    /// Returns the next bytes from the server, or `None` if it closes the connection or sends nothing within
    /// [`TIMEOUT`].
    pub fn read_response(&mut self) -> Option<Vec<u8>> {
        let deadline = Instant::now() + TIMEOUT;
        let mut chunk = [0; 1_024];
        while Instant::now() < deadline {
            match self.0.read(&mut chunk) {
                Ok(n @ 1..) => return Some(chunk[..n].to_vec()),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted) => {}
                Ok(0) | Err(_) => return None,
            }
        }
        None
    }

    /// Returns all bytes that the server sends until it closes the connection, or `None` if the connection is still
    /// open after [`TIMEOUT`].
    pub fn read_until_closed(&mut self) -> Option<Vec<u8>> {
        let deadline = Instant::now() + TIMEOUT;
        let (mut received, mut chunk) = (Vec::new(), [0; 1_024]);
        while Instant::now() < deadline {
            match self.0.read(&mut chunk) {
                Ok(0) => return Some(received),
                Ok(n) => received.extend_from_slice(&chunk[..n]),
                Err(e) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {}
                Err(_) => return Some(received),
            }
        }
        None
    }
}

/// Encodes a CONNECT frame for protocol version 5, with device flag 0.
pub fn connect_frame(uid: &str, token: &str) -> BytesMut {
    connect_frame_with_flag(uid, token, 0)
}

/// Encodes a CONNECT frame for protocol version 5, with the given device flag.
pub fn connect_frame_with_flag(uid: &str, token: &str, device_flag: u8) -> BytesMut {
    let connect = Connect {
        version: 5,
        device_flag,
        uid: uid.into(),
        token: token.into(),
        device_id: "a device".into(),
        client_key: "CQAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAAA=".into(),
        ..Connect::default()
    };
    let mut out = BytesMut::new();
    encode_connect(&connect, &mut out).expect("encode CONNECT");
    out
}
