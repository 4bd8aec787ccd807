//! The two protocols of clients, decided by a connection's first byte: what it reads, and what is written to it. A JSON-RPC
//! connection is never encrypted, and its requests have ids of their own, which answers repeat (semantics 3.1.6).

use super::{ConnState, Conns};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::input::Transport;
use crate::limits;
use crate::observation::Observation;
use alloc::boxed::Box;
use bytes::Bytes;
use core::fmt::Display;
use wukong_proto::jsonrpc::response::reason_message;
use wukong_proto::jsonrpc::{self, Document, PayloadFormat, RequestError};
use wukong_proto::{ConnAck, Decoder, Disconnect, Event, Frame, ReasonCode, Recv, SendAck, Text, Violation};

/// Decoder of a connection. Binary until the first byte tells otherwise.
#[derive(Clone, Debug)]
pub(super) enum ConnDecoder {
    Binary(Decoder),
    Json(Box<JsonState>),
}

// A binary connection pays nothing for the other protocol.
const _: () = assert!(size_of::<ConnDecoder>() == size_of::<Decoder>());

#[derive(Clone, Debug)]
pub(super) struct JsonState {
    decoder: jsonrpc::Decoder,
    /// Id of the CONNECT that is being answered.
    connect_request_id: Text,
    payload_format: PayloadFormat,
}

/// How a frame is written.
#[derive(Clone, Copy)]
pub(super) enum WireFormat {
    /// At this version.
    Binary(u8),
    Json(PayloadFormat),
}

/// What was read next. A frame comes with the id of its request: the empty text in the binary protocol.
#[allow(clippy::large_enum_variant, reason = "it is taken apart where it is returned")]
pub(super) enum DecodeResult {
    Incomplete,
    Frame(Frame, Text),
    /// More than a stranger may send.
    TooLong,
    Ignored,
    InvalidRequest(RequestError),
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

    /// The negotiated version, which the layout of frames depends on.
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

    /// The same before the login: whoever is not known yet gets room for a CONNECT, and no more, however it is cut.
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

    /// Lets go of what was fed. Only its answer is still to be written.
    pub fn clear(&mut self) {
        match self {
            Self::Binary(decoder) => *decoder = Decoder::new(decoder.version()),
            Self::Json(json) => json.decoder = jsonrpc::Decoder::new(false),
        }
    }

    /// A CONNECT is about to be answered. Returns the version that it asks for: one that names none wants the newest.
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
    /// A document that asks for nothing. As the first one it is no CONNECT.
    pub(super) fn on_ignored(&mut self, ctx: &mut Ctx, id: ConnId) {
        ctx.counters.frames_ignored += 1;
        if self.map.get(&id).is_some_and(|c| c.state == ConnState::AwaitConnect) {
            self.close_for_violation(ctx, id);
        }
    }

    /// A document that cannot be acted on: it is answered and dropped. Over TCP nobody can tell where the next one begins
    /// (wire-protocol 9.4).
    pub(super) fn on_request_error(&mut self, ctx: &mut Ctx, id: ConnId, error: &RequestError) {
        let Some(conn) = self.map.get(&id) else {
            return;
        };
        let awaits_connect = conn.state == ConnState::AwaitConnect;
        let should_close = awaits_connect || conn.transport == Transport::Tcp;
        ctx.counters.frames_ignored += 1;
        if !awaits_connect || !error.id.is_empty() {
            self.put_error(ctx, id, &error.id, 0, &error.kind);
        }
        if should_close {
            self.close_for_violation(ctx, id);
        }
    }

    /// A frame that has no place here.
    pub(super) fn on_unexpected_frame(&mut self, ctx: &mut Ctx, id: ConnId, request_id: &Text) {
        if !request_id.is_empty() {
            self.put_error(ctx, id, request_id, 0, &"a session begins with connect, and with one only");
        }
        self.close_for_violation(ctx, id);
    }

    fn close_for_violation(&mut self, ctx: &mut Ctx, id: ConnId) {
        if self.map.get(&id).is_some_and(|c| c.state == ConnState::AwaitConnect) {
            ctx.observe(Observation::InvalidHandshake {
                conn: id,
                description: "something else than connect, with which a session begins",
            });
        }
        ctx.counters.violations += 1;
        self.close(ctx, id, CloseReason::Violation);
    }

    fn put_error(&mut self, ctx: &mut Ctx, id: ConnId, request_id: &Text, code: i64, message: &dyn Display) -> u64 {
        self.put(ctx, id, |out| jsonrpc::put_error(request_id, code, message, out))
    }

    /// Writes what can always be written. Returns its length.
    fn put(&mut self, ctx: &mut Ctx, id: ConnId, write: impl FnOnce(&mut bytes::BytesMut)) -> u64 {
        self.encode(ctx, id, |out| {
            write(out);
            Ok::<(), ()>(())
        })
    }

    pub(super) fn put_conn_ack(&mut self, ctx: &mut Ctx, id: ConnId, ack: &ConnAck) {
        let Some(conn) = self.map.get_mut(&id) else {
            return;
        };
        let version = conn.version;
        let ConnDecoder::Json(json) = &mut conn.decoder else {
            ctx.frame_bytes.connack_bytes +=
                self.encode(ctx, id, |out| wukong_proto::encode_conn_ack(ack, version, out));
            return;
        };
        let request_id = core::mem::take(&mut json.connect_request_id);
        ctx.frame_bytes.connack_bytes += if ack.reason == ReasonCode::SUCCESS {
            self.put(ctx, id, |out| jsonrpc::put_conn_ack(&request_id, ack, out))
        } else {
            self.put_error(ctx, id, &request_id, ack.reason.0.into(), &reason_message(ack.reason))
        };
    }

    /// `ack` has what is echoed in place of the client_msg_no: of a JSON-RPC client that is the id of its request.
    pub(super) fn put_send_ack(&mut self, ctx: &mut Ctx, id: ConnId, ack: &SendAck, format: WireFormat) {
        ctx.frame_bytes.sendack_bytes += match format {
            WireFormat::Binary(version) => self.encode(ctx, id, |out| wukong_proto::encode_send_ack(ack, version, out)),
            WireFormat::Json(_) => self.put(ctx, id, |out| jsonrpc::put_send_ack(&ack.client_msg_no, ack, out)),
        };
    }

    pub(super) fn put_pong(&mut self, ctx: &mut Ctx, id: ConnId, request_id: &Text) {
        // Only a JSON-RPC ping has an id, and without one it is ignored.
        ctx.frame_bytes.pong_bytes += if request_id.is_empty() {
            self.put(ctx, id, wukong_proto::encode_pong)
        } else {
            self.put(ctx, id, |out| jsonrpc::put_pong(request_id, out))
        };
    }

    pub(super) fn put_recv(&mut self, ctx: &mut Ctx, id: ConnId, recv: &Recv, format: WireFormat) {
        ctx.frame_bytes.recv_bytes += match format {
            WireFormat::Binary(version) => self.encode(ctx, id, |out| wukong_proto::encode_recv(recv, version, out)),
            WireFormat::Json(payload_format) => self.put(ctx, id, |out| jsonrpc::put_recv(recv, payload_format, out)),
        };
    }

    /// Clients of old versions fail on what they do not know (wire-protocol 8.8).
    pub(super) fn put_event(&mut self, ctx: &mut Ctx, id: ConnId, event: &Event) {
        let Some(format) = self.map.get(&id).map(|c| c.wire_format()) else {
            return;
        };
        match format {
            WireFormat::Binary(..5) => return,
            WireFormat::Binary(_) => self.encode(ctx, id, |out| wukong_proto::encode_event(event, out)),
            WireFormat::Json(_) => self.put(ctx, id, |out| jsonrpc::put_event(event, out)),
        };
        ctx.counters.events_sent += 1;
    }

    pub(super) fn put_disconnect(&mut self, ctx: &mut Ctx, id: ConnId, disconnect: &Disconnect, format: WireFormat) {
        match format {
            WireFormat::Binary(_) => self.encode(ctx, id, |out| wukong_proto::encode_disconnect(disconnect, out)),
            WireFormat::Json(_) => self.put(ctx, id, |out| jsonrpc::put_disconnect(disconnect, out)),
        };
    }
}
