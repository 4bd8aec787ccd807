//! A JSON-RPC client over WebSocket that says what the Easy SDK says, to the byte (wire-protocol section 9).

use bytes::{Bytes, BytesMut};
use std::io::{self, ErrorKind};
use std::net::TcpStream;
use std::time::{Duration, Instant};
use tungstenite::{Error, Message, WebSocket};
use wukong_client::{ConnectError, Flags, Login, OutgoingMessage, ReasonCode, Recv, Text};
use wukong_proto::jsonrpc::{self, Reply, ReplyBody};
use wukong_proto::{ConnAck, Connect, RecvAck, Send};

const CONNECT_TIMEOUT: Duration = super::TIMEOUT;

/// A JSON-RPC connection.
pub struct JsonClient {
    socket: WebSocket<TcpStream>,
    last_id: u64,
}

impl JsonClient {
    /// Opens a WebSocket to `addr` (`host:port`) and says nothing yet.
    ///
    /// # Errors
    /// There is no server, or it does not speak WebSocket.
    pub fn open(addr: &str) -> Result<JsonClient, ConnectError> {
        let stream = TcpStream::connect(addr).map_err(ConnectError::Unreachable)?;
        stream.set_nodelay(true).map_err(ConnectError::Unreachable)?;
        let opened = tungstenite::client(format!("ws://{addr}/"), stream);
        let (socket, _) = opened.map_err(|e| ConnectError::Unreachable(io::Error::other(e.to_string())))?;
        Ok(JsonClient { socket, last_id: 0 })
    }

    /// Opens a WebSocket, logs in and waits for the result.
    ///
    /// # Errors
    /// There is no server, or it says no.
    ///
    /// # Panics
    /// It answers something else.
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
            Ok(Some(other)) => panic!("no answer to a login: {other:?}"),
        }
    }

    /// Sends a message and returns the id that its result will have.
    ///
    /// # Errors
    /// The connection is gone.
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

    /// Asks for a [`Said::Pong`] and returns the id that it will have.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn ping(&mut self) -> io::Result<Text> {
        self.request(jsonrpc::put_ping)
    }

    /// Tells the server that a message arrived; without it the server sends it again.
    ///
    /// # Errors
    /// The connection is gone.
    pub fn recv_ack(&mut self, recv: &Recv) -> io::Result<()> {
        let flags = recv.flags.without(Flags::DUP);
        let mut out = BytesMut::new();
        jsonrpc::put_recv_ack(&RecvAck { flags, message_id: recv.message_id, message_seq: recv.message_seq }, &mut out);
        self.write_text(&out)
    }

    /// Writes one text message, whatever it holds.
    ///
    /// # Errors
    /// The connection is gone.
    ///
    /// # Panics
    /// It is not UTF-8.
    pub fn write_text(&mut self, text: &[u8]) -> io::Result<()> {
        let text = std::str::from_utf8(text).expect("UTF-8");
        self.socket.send(Message::text(text)).map_err(io::Error::other)
    }

    /// What the server says next; none if nothing came within `most`.
    ///
    /// # Errors
    /// The connection is gone, or what came is no document of a server.
    pub fn recv(&mut self, timeout: Duration) -> io::Result<Option<Reply>> {
        let document = self.recv_text(timeout)?;
        let invalid_data = |fault: jsonrpc::ErrorKind| io::Error::new(ErrorKind::InvalidData, fault.to_string());
        document.map(|d| jsonrpc::parse_reply(&d)).transpose().map_err(invalid_data)
    }

    /// The next text message as it is; none if nothing came within `most`.
    ///
    /// # Errors
    /// The connection is gone.
    ///
    /// # Panics
    /// The server sends a binary message.
    pub fn recv_text(&mut self, timeout: Duration) -> io::Result<Option<Bytes>> {
        let deadline = Instant::now() + timeout;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            // Zero would mean for ever.
            self.socket.get_ref().set_read_timeout(Some(remaining.max(Duration::from_millis(1))))?;
            match self.socket.read() {
                Ok(Message::Text(text)) => return Ok(Some(text.into())),
                Ok(Message::Binary(bytes)) => panic!("a binary message: {bytes:?}"),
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

    /// Writes a request with an id of its own.
    fn request(&mut self, write: impl FnOnce(&Text, &mut BytesMut)) -> io::Result<Text> {
        self.last_id += 1;
        let id = Text::from(format!("\"{}\"", self.last_id));
        let mut out = BytesMut::new();
        write(&id, &mut out);
        self.write_text(&out)?;
        Ok(id)
    }
}
