//! The protocol of one connection as a state machine: received bytes go in, [`Event`]s and bytes to be written come out.
//!
//! It performs no IO, keeps no time and draws nothing: whoever has a socket, a clock and entropy drives it.
//!
//! ```
//! use bytes::BytesMut;
//! use wukong_client::session::{Login, Session};
//!
//! let mut out = BytesMut::new();
//! let secret = [7; 32]; // 32 random bytes
//! let session = Session::start(&Login::new("alice"), secret, 1_700_000_000_000, &mut out)?;
//! // Write `out` to the socket, hand what arrives to `session.feed`, and ask `session.poll` what it was.
//! assert!(!session.is_open() && !out.is_empty());
//! # Ok::<(), wukong_proto::EncodeError>(())
//! ```

use std::fmt;

use bytes::{Bytes, BytesMut};
use wukong_proto::{
    ConnAck, Connect, Decoder, EncodeError, Flags, Frame, FrameKind, ReasonCode, Recv, RecvAck, Send, SendAck, Setting,
    Text, Violation, encode_connect, encode_ping, encode_recv_ack, encode_send,
};

use crate::crypto::{KeyError, KeyPair, Keys};

/// Who connects, and how.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// The user.
    pub uid: String,
    /// The token stored with POST /user/token; empty where the server asks for none.
    pub token: String,
    /// 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// Names this device; a second connection with the same name replaces the first.
    pub device_id: String,
    /// The protocol version to offer, 1 to [`wukong_proto::MAX_VERSION`].
    pub version: u8,
}

impl Login {
    /// A login of `uid` at the newest version, as an app, without a token.
    #[must_use]
    pub fn new(uid: &str) -> Login {
        Login { uid: uid.to_owned(), version: wukong_proto::MAX_VERSION, ..Login::default() }
    }
}

/// A message to be sent.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingMessage<'a> {
    /// Repeated in the SENDACK.
    pub client_seq: u32,
    /// Names the message for ever: sent again with the same one it is stored once.
    pub client_msg_no: &'a Text,
    /// For person channels the peer's uid.
    pub channel_id: &'a Text,
    /// 1 person, 2 group.
    pub channel_type: u8,
    /// Red dot, sync once, no persist, and the mark of a resend.
    pub flags: Flags,
    /// In clear.
    pub payload: &'a [u8],
}

/// What came from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// CONNECT was accepted; messages may be sent.
    Open {
        /// The negotiated version.
        version: u8,
        /// The node that holds the connection; 0 below version 4.
        node: u64,
        /// Whether payloads are encrypted.
        encrypted: bool,
    },
    /// CONNECT was refused; the server closes.
    Refused(ReasonCode),
    /// The outcome of a SEND.
    SendAck(SendAck),
    /// A message, its signature verified and its payload in clear.
    Recv(Recv),
    /// The answer to a ping.
    Pong,
    /// The server ends the session.
    Disconnect {
        /// 12 when kicked.
        reason: ReasonCode,
        /// For humans; may be empty.
        text: Text,
    },
    /// SUBACK or EVENT.
    Other(Frame),
}

/// The server broke the protocol. The session is of no further use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ProtocolError {
    /// Bytes that are no frame.
    Malformed(Violation),
    /// A frame that does not belong here.
    Unexpected(FrameKind),
    /// CONNACK carries no usable key or salt.
    Keys(KeyError),
    /// CONNACK announces a version higher than the one offered.
    Version(u8),
    /// The signature of a RECV does not match.
    BadSignature {
        /// The message.
        message_id: i64,
    },
    /// The payload of a RECV cannot be decrypted.
    Undecryptable {
        /// The message.
        message_id: i64,
    },
}

impl fmt::Display for ProtocolError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ProtocolError::Malformed(violation) => {
                write!(f, "the server sent bytes that are no frame: {violation}")
            }
            ProtocolError::Unexpected(kind) => write!(f, "the server sent {kind} where it has no place"),
            ProtocolError::Keys(error) => write!(f, "the server's CONNACK is unusable: {error}"),
            ProtocolError::Version(version) => {
                write!(f, "the server chose version {version}, higher than the one offered")
            }
            ProtocolError::BadSignature { message_id } => {
                write!(f, "the signature of message {message_id} does not match")
            }
            ProtocolError::Undecryptable { message_id } => {
                write!(f, "the payload of message {message_id} cannot be decrypted")
            }
        }
    }
}

impl std::error::Error for ProtocolError {}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Connecting,
    Open,
    Refused,
    Failed(ProtocolError),
}

/// A client's side of one connection.
#[derive(Clone, Debug)]
pub struct Session {
    state: State,
    key_pair: KeyPair,
    keys: Option<Keys>,
    decoder: Decoder,
}

impl Session {
    /// Begins a session: appends CONNECT to `out`. `secret` is 32 random bytes, used for this session only.
    ///
    /// # Errors
    /// A field of `login` is too long for the wire.
    pub fn start(login: &Login, secret: [u8; 32], now_ms: i64, out: &mut BytesMut) -> Result<Session, EncodeError> {
        Session::start_with(login, KeyPair::new(secret), now_ms, out)
    }

    /// The same with a key pair that is there already.
    ///
    /// # Errors
    /// A field of `login` is too long for the wire.
    pub fn start_with(
        login: &Login,
        key_pair: KeyPair,
        now_ms: i64,
        out: &mut BytesMut,
    ) -> Result<Session, EncodeError> {
        let connect = Connect {
            flags: Flags::default(),
            version: login.version,
            device_flag: login.device_flag,
            device_id: login.device_id.as_str().into(),
            uid: login.uid.as_str().into(),
            token: login.token.as_str().into(),
            client_timestamp: now_ms,
            client_key: key_pair.public().clone(),
        };
        encode_connect(&connect, out)?;
        Ok(Session { state: State::Connecting, key_pair, keys: None, decoder: Decoder::new(login.version) })
    }

    /// Hands in received bytes.
    pub fn feed(&mut self, bytes: Bytes) {
        self.decoder.feed(bytes);
    }

    /// The next event; none if more bytes are needed.
    ///
    /// # Errors
    /// The server broke the protocol; every later call says so again.
    pub fn poll(&mut self) -> Result<Option<Event>, ProtocolError> {
        if let State::Failed(error) = &self.state {
            return Err(error.clone());
        }
        let result = match self.decoder.next() {
            Ok(None) => Ok(None),
            Ok(Some(frame)) => self.on_frame(frame).map(Some),
            Err(violation) => Err(ProtocolError::Malformed(violation)),
        };
        if let Err(error) = &result {
            self.state = State::Failed(error.clone());
        }
        result
    }

    /// In place of [`feed`](Session::feed) and [`poll`](Session::poll), for whoever has decoded the frame already.
    ///
    /// # Errors
    /// The server broke the protocol.
    pub fn on_frame(&mut self, frame: Frame) -> Result<Event, ProtocolError> {
        match (frame, &self.state) {
            (Frame::ConnAck(ack), State::Connecting) => self.on_conn_ack(&ack),
            (Frame::SendAck(ack), State::Open) => Ok(Event::SendAck(ack)),
            (Frame::Recv(recv), State::Open) => self.on_recv(recv),
            (Frame::Pong, State::Open) => Ok(Event::Pong),
            (Frame::Disconnect(d), _) => Ok(Event::Disconnect { reason: d.reason, text: d.text.detached() }),
            (frame @ (Frame::SubAck(_) | Frame::Event(_)), State::Open) => Ok(Event::Other(frame)),
            (frame, _) => Err(ProtocolError::Unexpected(frame.kind())),
        }
    }

    fn on_conn_ack(&mut self, ack: &ConnAck) -> Result<Event, ProtocolError> {
        if ack.reason != ReasonCode::SUCCESS {
            self.state = State::Refused;
            return Ok(Event::Refused(ack.reason));
        }
        let offered = self.decoder.version();
        let version = ack.server_version.unwrap_or(offered);
        if version > offered {
            return Err(ProtocolError::Version(version));
        }
        self.decoder.set_version(version);
        if !ack.server_key.is_empty() || !ack.salt.is_empty() {
            self.keys = Some(self.key_pair.derive_keys(&ack.server_key, &ack.salt).map_err(ProtocolError::Keys)?);
        }
        self.state = State::Open;
        Ok(Event::Open { version, node: ack.node_id, encrypted: self.keys.is_some() })
    }

    fn on_recv(&mut self, mut recv: Recv) -> Result<Event, ProtocolError> {
        // A server that honours NoEncrypt in RECV says so in the setting and leaves the signature empty.
        let is_plaintext = recv.setting.no_encrypt() && recv.msg_key.is_empty();
        if let (Some(keys), false) = (&self.keys, is_plaintext) {
            if !keys.has_valid_signature(&recv) {
                return Err(ProtocolError::BadSignature { message_id: recv.message_id });
            }
            let undecryptable = ProtocolError::Undecryptable { message_id: recv.message_id };
            recv.payload = keys.decrypt(&recv.payload).map_err(|_| undecryptable)?.into();
        }
        Ok(Event::Recv(recv))
    }

    /// Whether messages may be sent.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// The version in use.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.decoder.version()
    }

    /// Appends a SEND to `out`, encrypted and signed where the session has keys. To be called once the session is open.
    ///
    /// # Errors
    /// A text or the payload is too long for the wire; nothing was appended.
    pub fn send(&self, message: &OutgoingMessage<'_>, out: &mut BytesMut) -> Result<(), EncodeError> {
        let frame = Send {
            flags: message.flags,
            setting: Setting::default(),
            client_seq: message.client_seq,
            client_msg_no: message.client_msg_no.clone(),
            channel_id: message.channel_id.clone(),
            channel_type: message.channel_type,
            ..Send::default()
        };
        self.send_frame(frame, message.payload, out)
    }

    /// The same for a SEND with more than [`Outgoing`] says, such as a lifetime. `payload`, in clear, takes the place of the frame's.
    ///
    /// # Errors
    /// A text or the payload is too long for the wire; nothing was appended.
    pub fn send_frame(&self, mut frame: Send, payload: &[u8], out: &mut BytesMut) -> Result<(), EncodeError> {
        if let Some(keys) = &self.keys {
            keys.seal(&mut frame, payload);
        } else {
            frame.payload = Bytes::copy_from_slice(payload);
        }
        encode_send(&frame, self.version(), out)
    }

    /// Appends the RECVACK of `recv` to `out`, with the flags that the published SDK repeats.
    ///
    /// # Errors
    /// The sequence number does not fit the version, which no received one does.
    pub fn recv_ack(&self, recv: &Recv, out: &mut BytesMut) -> Result<(), EncodeError> {
        let flags = recv.flags.without(Flags::DUP);
        let ack = RecvAck { flags, message_id: recv.message_id, message_seq: recv.message_seq };
        encode_recv_ack(&ack, self.version(), out)
    }

    /// Appends a PING to `out`.
    pub fn ping(&self, out: &mut BytesMut) {
        encode_ping(out);
    }
}

#[cfg(test)]
#[path = "session_tests.rs"]
mod tests;
