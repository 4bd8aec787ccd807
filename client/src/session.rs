//! The client side of the binary protocol as a sans-IO state machine. It consumes received bytes, and produces
//! [`Event`]s and bytes to send.
//!
//! The caller provides the socket, the current time and the random bytes.
//!
//! ```
//! use bytes::BytesMut;
//! use wukong_client::session::{Login, Session};
//!
//! let mut out = BytesMut::new();
//! let secret = [7; 32]; // Use 32 random bytes in real code.
//! let session = Session::start(&Login::new("alice"), secret, 1_700_000_000_000, &mut out)?;
//! // Write `out` to the socket, pass received bytes to `session.feed`, and get events from `session.poll`.
//! assert!(!session.is_open() && !out.is_empty());
//! # Ok::<(), wukong_proto::EncodeError>(())
//! ```

use bytes::{Bytes, BytesMut};
use wukong_proto::hints::HintTopic;
use wukong_proto::{
    ConnAck, Connect, Decoder, EncodeError, Flags, Frame, FrameKind, ReasonCode, Recv, RecvAck, Send, SendAck, Setting,
    Sub, Text, Violation, encode_connect, encode_event, encode_ping, encode_recv_ack, encode_send, encode_sub,
};

use crate::crypto::{KeyError, KeyPair, Keys};

/// The credentials and options for a login.
#[derive(Clone, Debug, Default)]
pub struct Login {
    /// The ID of the user who logs in.
    pub uid: String,
    /// The token that was registered with `POST /user/token`. May be empty if the server does not require tokens.
    pub token: String,
    /// The device type: 0 app, 1 web, 2 PC.
    pub device_flag: u8,
    /// Identifies the device. A new connection with the same non-empty ID replaces the previous one.
    pub device_id: String,
    /// The protocol version to request, from 1 to [`wukong_proto::MAX_VERSION`].
    pub version: u8,
}

impl Login {
    /// Creates a login for `uid` with the newest protocol version, the device type app, and no token.
    #[must_use]
    pub fn new(uid: &str) -> Login {
        Login { uid: uid.to_owned(), version: wukong_proto::MAX_VERSION, ..Login::default() }
    }
}

/// The fields of a SEND frame that the caller chooses.
#[derive(Clone, Copy, Debug)]
pub struct OutgoingMessage<'a> {
    /// A number that the SENDACK echoes, so that the caller can match it to this message.
    pub client_seq: u32,
    /// The idempotency key. If a message is resent with the same key, the server stores it only once.
    pub client_msg_no: &'a Text,
    /// The destination channel. In a person channel, this is the recipient's uid.
    pub channel_id: &'a Text,
    /// The channel type, such as 1 for a person channel or 2 for a group.
    pub channel_type: u8,
    /// The header flags, such as [`Flags::RED_DOT`].
    pub flags: Flags,
    /// The unencrypted content of the message.
    pub payload: &'a [u8],
}

/// An event that a [`Session`] produces for a frame from the server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// The server accepted the login. Messages can now be sent.
    Open {
        /// The negotiated protocol version.
        version: u8,
        /// The ID of the node that accepted the connection, or 0 below protocol version 4.
        node: u64,
        /// Whether payloads are encrypted in transit.
        encrypted: bool,
    },
    /// The server rejected the login with this reason code, and will close the connection.
    Refused(ReasonCode),
    /// The result of a SEND.
    SendAck(SendAck),
    /// A received message. On an encrypted session, its signature is verified and its payload is decrypted.
    Recv(Recv),
    /// The response to a ping.
    Pong,
    /// The server is ending the session.
    Disconnect {
        /// The reason code, such as [`ReasonCode::CONNECT_KICK`].
        reason: ReasonCode,
        /// A human-readable explanation. May be empty.
        text: Text,
    },
    /// A SUBACK or EVENT frame, which the session does not interpret.
    Other(Frame),
}

/// A protocol violation by the server. The session cannot be used afterward.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProtocolError {
    /// The received bytes are not a valid frame.
    #[error("the server sent a malformed frame: {0}")]
    Malformed(Violation),
    /// A frame of this type is not allowed in the current state.
    #[error("the server sent an unexpected {0} frame")]
    Unexpected(FrameKind),
    /// The public key or the salt in CONNACK is invalid.
    #[error("the server sent an invalid CONNACK: {0}")]
    Keys(KeyError),
    /// CONNACK selects this version, which is higher than the requested one.
    #[error("the server selected protocol version {0}, which is higher than requested")]
    Version(u8),
    /// The signature of a RECV is invalid.
    #[error("message {message_id} has an invalid signature")]
    BadSignature {
        /// The ID of the affected message.
        message_id: i64,
    },
    /// The payload of a RECV cannot be decrypted.
    #[error("failed to decrypt the payload of message {message_id}")]
    Undecryptable {
        /// The ID of the affected message.
        message_id: i64,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    Connecting,
    Open,
    Refused,
    Failed(ProtocolError),
}

/// The client's protocol state for one connection.
#[derive(Clone, Debug)]
pub struct Session {
    state: State,
    key_pair: KeyPair,
    /// The session keys. `None` before CONNACK, or if the server does not encrypt payloads.
    keys: Option<Keys>,
    decoder: Decoder,
}

impl Session {
    /// Starts a session and appends its CONNECT frame to `out`. `secret` must be 32 random bytes that no other session
    /// uses. `now_ms` is the current time in Unix milliseconds.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] if a field of `login` exceeds a protocol limit.
    pub fn start(login: &Login, secret: [u8; 32], now_ms: i64, out: &mut BytesMut) -> Result<Session, EncodeError> {
        Session::start_with(login, KeyPair::new(secret), now_ms, out)
    }

    /// Starts a session like [`start`](Session::start), but with an existing key pair.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] if a field of `login` exceeds a protocol limit.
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

    /// Buffers received bytes. Call [`poll`](Session::poll) to get the resulting events.
    pub fn feed(&mut self, bytes: Bytes) {
        self.decoder.feed(bytes);
    }

    /// Returns the next event, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns a [`ProtocolError`] if the server violated the protocol. All later calls return the same error.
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

    /// Processes a frame that the caller has already decoded. This is an alternative to [`feed`](Session::feed) and
    /// [`poll`](Session::poll).
    ///
    /// # Errors
    ///
    /// Returns a [`ProtocolError`] if the frame violates the protocol.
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
        // A server may send a RECV unencrypted by setting the NoEncrypt bit and leaving the signature empty. The bit
        // alone is not enough, because upstream v2 also sets it on encrypted payloads (wire-protocol 7.4).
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

    /// Returns `true` if the login succeeded and messages can be sent.
    #[must_use]
    pub fn is_open(&self) -> bool {
        self.state == State::Open
    }

    /// Returns the negotiated protocol version, or the requested one before CONNACK.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.decoder.version()
    }

    /// Appends a SEND frame to `out`. The frame is encrypted and signed if the session has keys. Call this only when
    /// the session is open.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] and leaves `out` unchanged if a field or the payload exceeds a protocol limit.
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

    /// Appends a SEND frame like [`send`](Session::send), but allows fields that [`OutgoingMessage`] lacks, such as
    /// `expire`. The unencrypted `payload` replaces `frame.payload`.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] and leaves `out` unchanged if a field or the payload exceeds a protocol limit.
    pub fn send_frame(&self, mut frame: Send, payload: &[u8], out: &mut BytesMut) -> Result<(), EncodeError> {
        if let Some(keys) = &self.keys {
            keys.seal(&mut frame, payload);
        } else {
            frame.payload = Bytes::copy_from_slice(payload);
        }
        encode_send(&frame, self.version(), out)
    }

    /// Appends the RECVACK for `recv` to `out`. As in the WuKongIM SDK, the RECVACK has all flags of the RECV except
    /// DUP, which marks a redelivery.
    ///
    /// # Errors
    ///
    /// Fails if the message seq is too large for the protocol version. This cannot happen for a message that this
    /// session received.
    pub fn recv_ack(&self, recv: &Recv, out: &mut BytesMut) -> Result<(), EncodeError> {
        let flags = recv.flags.without(Flags::DUP);
        let ack = RecvAck { flags, message_id: recv.message_id, message_seq: recv.message_seq };
        encode_recv_ack(&ack, self.version(), out)
    }

    /// Appends a SUB that follows an open channel until this connection closes. The result arrives as an
    /// [`Event::Other`] with a SUBACK that echoes `sub_no`.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] and leaves `out` unchanged if a field exceeds a protocol limit.
    pub fn subscribe(
        &self,
        sub_no: &str,
        channel_id: &str,
        channel_type: u8,
        out: &mut BytesMut,
    ) -> Result<(), EncodeError> {
        let sub_no = sub_no.into();
        let channel_id = channel_id.into();
        encode_sub(&Sub { sub_no, channel_id, channel_type, action: Sub::SUBSCRIBE, ..Sub::default() }, out)
    }

    /// Appends a SUB that ends a subscription.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] and leaves `out` unchanged if a field exceeds a protocol limit.
    pub fn unsubscribe(
        &self,
        sub_no: &str,
        channel_id: &str,
        channel_type: u8,
        out: &mut BytesMut,
    ) -> Result<(), EncodeError> {
        let sub_no = sub_no.into();
        let channel_id = channel_id.into();
        encode_sub(&Sub { sub_no, channel_id, channel_type, action: Sub::UNSUBSCRIBE, ..Sub::default() }, out)
    }

    /// Appends the EVENT that opts this connection in to the hints of `topic`. Hints need protocol version 5. They
    /// arrive as [`Event::Other`], and [`Hint::parse`](wukong_proto::hints::Hint::parse) decodes them.
    ///
    /// # Errors
    ///
    /// Returns an [`EncodeError`] if the frame cannot be encoded.
    pub fn enable_hints(&self, topic: HintTopic, out: &mut BytesMut) -> Result<(), EncodeError> {
        encode_event(&topic.enable_event(true), out)
    }

    /// Appends a PING to `out`.
    pub fn ping(&self, out: &mut BytesMut) {
        encode_ping(out);
    }
}

#[cfg(test)]
#[path = "session_tests.rs"]
mod tests;
