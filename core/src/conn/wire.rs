//! Decoding and encoding for the two client protocols, binary and JSON-RPC. The first byte of a connection selects the
//! protocol.
//!
//! JSON-RPC connections are never encrypted, and their requests have IDs that the responses must echo (semantics
//! 3.1.6). A *document* is one JSON-RPC request, notification or response. The `put_*` methods encode a frame in the
//! connection's protocol and queue it for writing.

use super::limits;
use super::{ConnState, Conns};
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::input::Transport;
use crate::observation::Observation;
use crate::router::Router;
use alloc::boxed::Box;
use bytes::Bytes;
use core::fmt::Display;
use wukong_proto::jsonrpc::response::reason_message;
use wukong_proto::jsonrpc::{self, Document, PayloadFormat, RequestError};
use wukong_proto::{ConnAck, Decoder, Disconnect, Event, Frame, ReasonCode, Recv, SendAck, Text, Violation};

/// The decoder of a connection. It starts as `Binary` and is replaced if the first byte indicates JSON-RPC.
#[derive(Clone, Debug)]
pub(super) enum ConnDecoder {
    Binary(Decoder),
    Json(Box<JsonState>),
}

// JSON-RPC support must not make binary connections larger.
const _: () = assert!(size_of::<ConnDecoder>() == size_of::<Decoder>());

#[derive(Clone, Debug)]
pub(super) struct JsonState {
    decoder: jsonrpc::Decoder,
    /// The request ID of the CONNECT, stored until the CONNACK is written.
    connect_request_id: Text,
    payload_format: PayloadFormat,
}

/// The encoding of outgoing frames.
#[derive(Clone, Copy)]
pub(super) enum WireFormat {
    /// The binary protocol with this version.
    Binary(u8),
    /// JSON-RPC with this payload encoding.
    Json(PayloadFormat),
}

/// The result of decoding the next frame.
#[allow(clippy::large_enum_variant, reason = "the value is destructured immediately and never stored")]
pub(super) enum DecodeResult {
    /// More bytes are needed.
    Incomplete,
    /// A frame and its JSON-RPC request ID. The ID is empty in the binary protocol.
    Frame(Frame, Text),
    /// The frame exceeds the size limit for unauthenticated connections.
    TooLong,
    /// A JSON-RPC document that requires no action.
    Ignored,
    /// An invalid JSON-RPC request.
    InvalidRequest(RequestError),
    /// A violation of the binary protocol.
    Violation(Violation),
}

impl ConnDecoder {
    pub fn binary() -> Self {
        Self::Binary(Decoder::new(wukong_proto::MAX_VERSION))
    }

    pub fn json(transport: Transport) -> Self {
        let decoder = jsonrpc::Decoder::new(transport == Transport::WebSocket);
        Self::Json(Box::new(JsonState {
            decoder,
            connect_request_id: Text::EMPTY,
            payload_format: PayloadFormat::Objects,
        }))
    }

    pub const fn is_json(&self) -> bool {
        matches!(self, Self::Json(_))
    }

    pub fn buffered(&self) -> usize {
        match self {
            Self::Binary(decoder) => decoder.buffered(),
            Self::Json(json) => json.decoder.buffered(),
        }
    }

    pub fn feed(&mut self, bytes: Bytes) {
        match self {
            Self::Binary(decoder) => decoder.feed(bytes),
            Self::Json(json) => json.decoder.feed(bytes),
        }
    }

    /// Sets the negotiated protocol version, which determines the layout of binary frames.
    pub fn set_version(&mut self, version: u8) {
        if let Self::Binary(decoder) = self {
            decoder.set_version(version);
        }
    }

    pub fn next(&mut self) -> DecodeResult {
        match self {
            Self::Binary(decoder) => match decoder.next() {
                Ok(None) => DecodeResult::Incomplete,
                Ok(Some(frame)) => DecodeResult::Frame(frame, Text::EMPTY),
                Err(violation) => DecodeResult::Violation(violation),
            },
            Self::Json(json) => match json.decoder.next() {
                Ok(None) => DecodeResult::Incomplete,
                Ok(Some(Document::Frame(frame, request_id))) => DecodeResult::Frame(frame, request_id),
                Ok(Some(Document::Ignored)) => DecodeResult::Ignored,
                Err(error) => DecodeResult::InvalidRequest(error),
            },
        }
    }

    /// Decodes the next frame of an unauthenticated connection. Returns `TooLong` if the frame has more than
    /// `UNAUTHENTICATED_BYTES_MAX` bytes, a limit that is large enough for a CONNECT. The result does not depend on how
    /// the frame is split across socket reads.
    pub fn next_unauthenticated(&mut self) -> DecodeResult {
        let before = self.buffered();
        let next = self.next();
        let len = match (&next, &*self) {
            (DecodeResult::Incomplete, Self::Binary(decoder)) => decoder.declared_len(),
            (DecodeResult::Incomplete, Self::Json(json)) => json.decoder.buffered(),
            (DecodeResult::Frame(..) | DecodeResult::Ignored, _) => before - self.buffered(),
            _ => 0,
        };
        if len > limits::UNAUTHENTICATED_BYTES_MAX { DecodeResult::TooLong } else { next }
    }

    /// Discards the buffered input, but keeps the state that is needed to write the CONNACK.
    pub fn clear(&mut self) {
        match self {
            Self::Binary(decoder) => *decoder = Decoder::new(decoder.version()),
            Self::Json(json) => json.decoder = jsonrpc::Decoder::new(false),
        }
    }

    /// Records a CONNECT and returns the protocol version that the client requests.
    ///
    /// A JSON-RPC client that specifies a version gets all payloads as Base64. A JSON-RPC client that specifies none
    /// (`version` is 0) gets the newest version, and payloads that are JSON objects are sent to it inline.
    pub fn on_connect(&mut self, version: u8, request_id: Text) -> u8 {
        let Self::Json(json) = self else { return version };
        json.connect_request_id = request_id;
        if version > 0 {
            json.payload_format = PayloadFormat::Base64;
            return version;
        }
        wukong_proto::MAX_VERSION
    }

    pub const fn wire_format(&self, version: u8) -> WireFormat {
        match self {
            Self::Binary(_) => WireFormat::Binary(version),
            Self::Json(json) => WireFormat::Json(json.payload_format),
        }
    }
}

impl Conns {
    /// Handles a JSON-RPC document that requires no action. Before CONNECT, such a document is a protocol violation.
    pub(super) fn on_ignored(&mut self, ctx: &mut Router, id: ConnId) {
        ctx.counters.conn.frames_ignored += 1;
        if self.map.get(&id).is_some_and(|c| c.state == ConnState::AwaitConnect) {
            self.close_for_violation(ctx, id);
        }
    }

    /// Drops an invalid JSON-RPC request and responds with an error (wire-protocol 9.4). Before CONNECT, only a request
    /// with an ID gets the error.
    ///
    /// The connection is closed if it has not sent CONNECT yet. A plain TCP connection is always closed, because the
    /// start of the next document cannot be found in the byte stream.
    pub(super) fn on_request_error(&mut self, ctx: &mut Router, id: ConnId, error: &RequestError) {
        let Some(conn) = self.map.get(&id) else {
            return;
        };
        let awaits_connect = conn.state == ConnState::AwaitConnect;
        let should_close = awaits_connect || conn.transport == Transport::Tcp;
        ctx.counters.conn.frames_ignored += 1;
        if !awaits_connect || !error.id.is_empty() {
            self.put_error(ctx, id, &error.id, 0, &error.kind);
        }
        if should_close {
            self.close_for_violation(ctx, id);
        }
    }

    /// Closes a connection that sent a frame that is not allowed in its current state. A JSON-RPC request gets an error
    /// response first.
    pub(super) fn on_unexpected_frame(&mut self, ctx: &mut Router, id: ConnId, request_id: &Text) {
        if !request_id.is_empty() {
            self.put_error(ctx, id, request_id, 0, &"send exactly one connect, as the first request");
        }
        self.close_for_violation(ctx, id);
    }

    fn close_for_violation(&mut self, ctx: &mut Router, id: ConnId) {
        if self.map.get(&id).is_some_and(|c| c.state == ConnState::AwaitConnect) {
            ctx.observe(Observation::InvalidHandshake {
                conn: id,
                description: "the first frame is not a valid CONNECT",
            });
        }
        ctx.counters.conn.violations += 1;
        self.close(ctx, id, CloseReason::Violation);
    }

    /// Queues a JSON-RPC error response and returns its length in bytes. `code` is a reason code, or 0 if none applies.
    pub(super) fn put_error(
        &mut self,
        ctx: &mut Router,
        id: ConnId,
        request_id: &Text,
        code: i64,
        message: &dyn Display,
    ) -> u64 {
        self.put(ctx, id, |out| jsonrpc::put_error(request_id, code, message, out))
    }

    /// Encodes and queues a frame whose encoding cannot fail. Returns its length in bytes.
    fn put(&mut self, ctx: &mut Router, id: ConnId, write: impl FnOnce(&mut bytes::BytesMut)) -> u64 {
        self.encode(ctx, id, |out| {
            write(out);
            Ok::<(), ()>(())
        })
    }

    pub(super) fn put_conn_ack(&mut self, ctx: &mut Router, id: ConnId, ack: &ConnAck) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        let version = conn.version;
        let ConnDecoder::Json(json) = &mut conn.decoder else {
            ctx.counters.conn.connack_bytes +=
                self.encode(ctx, id, |out| wukong_proto::encode_conn_ack(ack, version, out));
            return;
        };
        let request_id = core::mem::take(&mut json.connect_request_id);
        ctx.counters.conn.connack_bytes += if ack.reason == ReasonCode::SUCCESS {
            self.put(ctx, id, |out| jsonrpc::put_conn_ack(&request_id, ack, out))
        } else {
            self.put_error(ctx, id, &request_id, ack.reason.0.into(), &reason_message(ack.reason))
        };
    }

    /// Writes a SENDACK. On a JSON-RPC connection, `ack.client_msg_no` must hold the request ID.
    pub(super) fn put_send_ack(&mut self, ctx: &mut Router, id: ConnId, ack: &SendAck, format: WireFormat) {
        ctx.counters.conn.sendack_bytes += match format {
            WireFormat::Binary(version) => self.encode(ctx, id, |out| wukong_proto::encode_send_ack(ack, version, out)),
            WireFormat::Json(_) => self.put(ctx, id, |out| jsonrpc::put_send_ack(&ack.client_msg_no, ack, out)),
        };
    }

    pub(super) fn put_pong(&mut self, ctx: &mut Router, id: ConnId, request_id: &Text) {
        // An empty ID means the binary protocol. A binary PING has no request ID, and the JSON-RPC decoder ignores a
        // ping without an ID.
        ctx.counters.conn.pong_bytes += if request_id.is_empty() {
            self.put(ctx, id, wukong_proto::encode_pong)
        } else {
            self.put(ctx, id, |out| jsonrpc::put_pong(request_id, out))
        };
    }

    pub(super) fn put_recv(&mut self, ctx: &mut Router, id: ConnId, recv: &Recv, format: WireFormat) {
        ctx.counters.conn.recv_bytes += match format {
            WireFormat::Binary(version) => self.encode(ctx, id, |out| wukong_proto::encode_recv(recv, version, out)),
            WireFormat::Json(payload_format) => self.put(ctx, id, |out| jsonrpc::put_recv(recv, payload_format, out)),
        };
    }

    /// Writes an EVENT. Skips binary clients below version 5, which fail on unknown frame types (wire-protocol 8.8).
    pub(super) fn put_event(&mut self, ctx: &mut Router, id: ConnId, event: &Event) {
        let Some(format) = self.map.get(&id).map(|c| c.wire_format()) else {
            return;
        };
        match format {
            WireFormat::Binary(..5) => return,
            WireFormat::Binary(_) => self.encode(ctx, id, |out| wukong_proto::encode_event(event, out)),
            WireFormat::Json(_) => self.put(ctx, id, |out| jsonrpc::put_event(event, out)),
        };
        ctx.counters.conn.events_sent += 1;
    }

    pub(super) fn put_disconnect(&mut self, ctx: &mut Router, id: ConnId, disconnect: &Disconnect, format: WireFormat) {
        match format {
            WireFormat::Binary(_) => self.encode(ctx, id, |out| wukong_proto::encode_disconnect(disconnect, out)),
            WireFormat::Json(_) => self.put(ctx, id, |out| jsonrpc::put_disconnect(disconnect, out)),
        };
    }
}
