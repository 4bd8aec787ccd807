//! A JSON-RPC client over WebSocket. It sends exactly the same bytes as upstream's Easy SDK (wire-protocol section 9).

use bytes::{Bytes, BytesMut};
use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use tungstenite::{Error, Message, WebSocket};
use wukong_client::{ConnectError, Flags, Login, OutgoingMessage, ReasonCode, Recv, Text};
use wukong_proto::jsonrpc::{self, Reply, ReplyBody};
use wukong_proto::{ConnAck, Connect, RecvAck, Send};

const CONNECT_TIMEOUT: Duration = super::TIMEOUT;

/// A blocking JSON-RPC connection over WebSocket.
pub struct JsonClient {
    socket: WebSocket<TcpStream>,
    last_id: u64,
}

impl JsonClient {
    /// Opens a WebSocket to `addr` (`host:port`) without logging in.
    ///
    /// # Errors
    /// Fails if the server is unreachable or the WebSocket handshake fails.
    pub fn open(addr: &str) -> Result<JsonClient, ConnectError> {
        let stream = TcpStream::connect(addr).map_err(ConnectError::Unreachable)?;
        stream.set_nodelay(true).map_err(ConnectError::Unreachable)?;
        let opened = tungstenite::client(format!("ws://{addr}/"), stream);
        let (socket, _) = opened.map_err(|e| ConnectError::Unreachable(io::Error::other(e.to_string())))?;
        Ok(JsonClient { socket, last_id: 0 })
    }

    /// Opens a WebSocket, logs in, and waits for the result.
    ///
    /// # Errors
    /// Fails if the server is unreachable, rejects the login, closes the connection or does not respond in time.
    ///
    /// # Panics
    /// Panics if the first reply is not the response to the login.
    pub fn connect(addr: &str, login: &Login) -> Result<(JsonClient, ConnAck), ConnectError> {
        let mut client = JsonClient::open(addr)?;
        let connect = Connect {
            device_flag: login.device_flag,
            device_id: login.device_id.as_str().into(),
            uid: login.uid.as_str().into(),
            token: login.token.as_str().into(),
            client_timestamp: wukong_client::sys::wall_ms(),
            ..Connect::default()
        };
        let request_id = client.request(|id, out| jsonrpc::put_connect(id, &connect, out));
        let request_id = request_id.map_err(|_| ConnectError::ClosedWithoutResponse)?;
        match client.recv(CONNECT_TIMEOUT) {
            Ok(Some(Reply { id, body: ReplyBody::ConnAck(ack) })) if id == request_id => Ok((client, ack)),
            Ok(Some(Reply { id, body: ReplyBody::Error { code, .. } })) if id == request_id => {
                Err(ConnectError::Refused(ReasonCode(u8::try_from(code).unwrap_or_default())))
            }
            Ok(None) => Err(ConnectError::TimedOut),
            Err(_) => Err(ConnectError::ClosedWithoutResponse),
            Ok(Some(other)) => panic!("unexpected reply to the login: {other:?}"),
        }
    }

    /// Sends a message and returns the request id, which the reply will carry.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub fn send(&mut self, message: &OutgoingMessage<'_>) -> io::Result<Text> {
        let send = Send {
            flags: message.flags,
            client_msg_no: message.client_msg_no.clone(),
            channel_id: message.channel_id.clone(),
            channel_type: message.channel_type,
            payload: Bytes::copy_from_slice(message.payload),
            ..Send::default()
        };
        self.request(|id, out| jsonrpc::put_send(id, &send, out))
    }

    /// Sends a ping and returns the request id, which the [`ReplyBody::Pong`] will carry.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub fn ping(&mut self) -> io::Result<Text> {
        self.request(jsonrpc::put_ping)
    }

    /// Acknowledges a received message, so that the server does not resend it.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    pub fn recv_ack(&mut self, recv: &Recv) -> io::Result<()> {
        let flags = recv.flags.without(Flags::DUP);
        let mut out = BytesMut::new();
        jsonrpc::put_recv_ack(&RecvAck { flags, message_id: recv.message_id, message_seq: recv.message_seq }, &mut out);
        self.write_text(&out)
    }

    /// Writes `text` as one WebSocket text message. It does not have to be valid JSON-RPC.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    ///
    /// # Panics
    /// Panics if `text` is not UTF-8.
    pub fn write_text(&mut self, text: &[u8]) -> io::Result<()> {
        let text = std::str::from_utf8(text).expect("invalid UTF-8");
        self.socket.send(Message::text(text)).map_err(io::Error::other)
    }

    /// Returns the next reply, or `None` if none arrives within `timeout`.
    ///
    /// # Errors
    /// Fails if the connection is closed or the message is not a valid reply.
    pub fn recv(&mut self, timeout: Duration) -> io::Result<Option<Reply>> {
        let document = self.recv_text(timeout)?;
        let invalid_data = |fault: jsonrpc::ErrorKind| io::Error::new(ErrorKind::InvalidData, fault.to_string());
        document.map(|d| jsonrpc::parse_reply(&d)).transpose().map_err(invalid_data)
    }

    /// Returns the next text message unparsed, or `None` if none arrives within `timeout`.
    ///
    /// # Errors
    /// Fails if the connection is closed.
    ///
    /// # Panics
    /// Panics if the server sends a binary message.
    pub fn recv_text(&mut self, timeout: Duration) -> io::Result<Option<Bytes>> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            // `set_read_timeout` does not accept a zero duration.
            self.socket.get_ref().set_read_timeout(Some(remaining.max(Duration::from_millis(1))))?;
            match self.socket.read() {
                Ok(Message::Text(text)) => return Ok(Some(text.into())),
                Ok(Message::Binary(bytes)) => panic!("unexpected binary message: {bytes:?}"),
                // Skip WebSocket control frames, such as pings.
                Ok(_) => {}
                Err(Error::Io(e)) if matches!(e.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut) => {
                    if remaining.is_zero() {
                        return Ok(None);
                    }
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }

    /// Encodes a request with a new id, sends it, and returns the id.
    fn request(&mut self, write: impl FnOnce(&Text, &mut BytesMut)) -> io::Result<Text> {
        self.last_id += 1;
        let id = Text::from(format!("\"{}\"", self.last_id));
        let mut out = BytesMut::new();
        write(&id, &mut out);
        self.write_text(&out)?;
        Ok(id)
    }
}
