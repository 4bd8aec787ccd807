//! The two protocols of clients, decided by a connection's first byte: what it reads, and what is written to it. A JSON-RPC
//! connection is never encrypted, and its requests have ids of their own, which answers repeat (semantics 3.1.6).

use super::{Conns, State};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::ConnId;
use crate::input::Transport;
use crate::limits;
use crate::note::Note;
use alloc::boxed::Box;
use bytes::Bytes;
use core::fmt::Display;
use wukong_proto::jsonrpc::answer::reason_message;
use wukong_proto::jsonrpc::{self, Document, Payloads, Refusal};
use wukong_proto::{ConnAck, Decoder, Disconnect, Event, Frame, ReasonCode, Recv, SendAck, Text, Violation};

/// Decoder of a connection. Binary until the first byte tells otherwise.
#[derive(Clone, Debug)]
pub(super) enum Wire {
    Binary(Decoder),
    Json(Box<Json>),
}

// A binary connection pays nothing for the other protocol.
const _: () = assert!(size_of::<Wire>() == size_of::<Decoder>());

#[derive(Clone, Debug)]
pub(super) struct Json {
    decoder: jsonrpc::Decoder,
    /// Id of the CONNECT that is being answered.
    connect: Text,
    payloads: Payloads,
}

/// How a frame is written.
#[derive(Clone, Copy)]
pub(super) enum Dialect {
    /// At this version.
    Binary(u8),
    Json(Payloads),
}

/// What was read next. A frame comes with the id of its request: the empty text in the binary protocol.
#[allow(clippy::large_enum_variant, reason = "it is taken apart where it is returned")]
pub(super) enum Next {
    Nothing,
    Frame(Frame, Text),
    /// More than a stranger may send.
    TooLong,
    Ignored,
    Refused(Refusal),
    Broken(Violation),
}

impl Wire {
    pub fn binary() -> Self {
        Self::Binary(Decoder::new(wukong_proto::MAX_VERSION))
    }

    pub fn json(transport: Transport) -> Self {
        let decoder = jsonrpc::Decoder::new(transport == Transport::WebSocket);
        Self::Json(Box::new(Json { decoder, connect: Text::EMPTY, payloads: Payloads::Objects }))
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

    pub fn next(&mut self) -> Next {
        match self {
            Self::Binary(decoder) => match decoder.next() {
                Ok(None) => Next::Nothing,
                Ok(Some(frame)) => Next::Frame(frame, Text::EMPTY),
                Err(violation) => Next::Broken(violation),
            },
            Self::Json(json) => match json.decoder.next() {
                Ok(None) => Next::Nothing,
                Ok(Some(Document::Frame(frame, request))) => Next::Frame(frame, request),
                Ok(Some(Document::Ignored)) => Next::Ignored,
                Err(refusal) => Next::Refused(refusal),
            },
        }
    }

    /// The same before the login: whoever is not known yet gets room for a CONNECT, and no more, however it is cut.
    pub fn first(&mut self) -> Next {
        let before = self.buffered();
        let next = self.next();
        let len = match (&next, &*self) {
            (Next::Nothing, Self::Binary(decoder)) => decoder.announced(),
            (Next::Nothing, Self::Json(json)) => json.decoder.buffered(),
            (Next::Frame(..) | Next::Ignored, _) => before - self.buffered(),
            _ => 0,
        };
        if len > limits::STRANGER_BYTES_MAX { Next::TooLong } else { next }
    }

    /// Lets go of what was fed. Only its answer is still to be written.
    pub fn clear(&mut self) {
        match self {
            Self::Binary(decoder) => *decoder = Decoder::new(decoder.version()),
            Self::Json(json) => json.decoder = jsonrpc::Decoder::new(false),
        }
    }

    /// A CONNECT is about to be answered. Returns the version that it asks for: one that names none wants the newest.
    pub fn connecting(&mut self, version: u8, request: Text) -> u8 {
        let Self::Json(json) = self else { return version };
        json.connect = request;
        if version > 0 {
            json.payloads = Payloads::Base64;
            return version;
        }
        wukong_proto::MAX_VERSION
    }

    pub const fn dialect(&self, version: u8) -> Dialect {
        match self {
            Self::Binary(_) => Dialect::Binary(version),
            Self::Json(json) => Dialect::Json(json.payloads),
        }
    }
}

impl Conns {
    /// A document that asks for nothing. As the first one it is no CONNECT.
    pub(super) fn on_ignored(&mut self, ctx: &mut Ctx, id: ConnId) {
        ctx.counters.frames_ignored += 1;
        if self.map.get(&id).is_some_and(|c| c.state == State::AwaitConnect) {
            self.break_off(ctx, id);
        }
    }

    /// A document that cannot be acted on: it is answered and dropped. Over TCP nobody can tell where the next one begins
    /// (wire-protocol 9.4).
    pub(super) fn on_refusal(&mut self, ctx: &mut Ctx, id: ConnId, refusal: &Refusal) {
        let Some(conn) = self.map.get(&id) else {
            return;
        };
        let new = conn.state == State::AwaitConnect;
        let ends = new || conn.transport == Transport::Tcp;
        ctx.counters.frames_ignored += 1;
        if !new || !refusal.id.is_empty() {
            self.put_error(ctx, id, &refusal.id, 0, &refusal.fault);
        }
        if ends {
            self.break_off(ctx, id);
        }
    }

    /// A frame that has no place here.
    pub(super) fn on_misplaced(&mut self, ctx: &mut Ctx, id: ConnId, request: &Text) {
        if !request.is_empty() {
            self.put_error(ctx, id, request, 0, &"a session begins with connect, and with one only");
        }
        self.break_off(ctx, id);
    }

    fn break_off(&mut self, ctx: &mut Ctx, id: ConnId) {
        if self.map.get(&id).is_some_and(|c| c.state == State::AwaitConnect) {
            ctx.note(Note::NoLogin { conn: id, what: "something else than connect, with which a session begins" });
        }
        ctx.counters.violations += 1;
        self.close(ctx, id, CloseReason::Violation);
    }

    fn put_error(&mut self, ctx: &mut Ctx, id: ConnId, request: &Text, code: i64, message: &dyn Display) -> u64 {
        self.put(ctx, id, |out| jsonrpc::put_error(request, code, message, out))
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
        let Wire::Json(json) = &mut conn.wire else {
            ctx.frame_bytes.connack_bytes +=
                self.encode(ctx, id, |out| wukong_proto::encode_conn_ack(ack, version, out));
            return;
        };
        let request = core::mem::take(&mut json.connect);
        ctx.frame_bytes.connack_bytes += if ack.reason == ReasonCode::SUCCESS {
            self.put(ctx, id, |out| jsonrpc::put_connected(&request, ack, out))
        } else {
            self.put_error(ctx, id, &request, ack.reason.0.into(), &reason_message(ack.reason))
        };
    }

    /// `ack` has what is echoed in place of the client_msg_no: of a JSON-RPC client that is the id of its request.
    pub(super) fn put_send_ack(&mut self, ctx: &mut Ctx, id: ConnId, ack: &SendAck, dialect: Dialect) {
        ctx.frame_bytes.sendack_bytes += match dialect {
            Dialect::Binary(version) => self.encode(ctx, id, |out| wukong_proto::encode_send_ack(ack, version, out)),
            Dialect::Json(_) => self.put(ctx, id, |out| jsonrpc::put_sent(&ack.client_msg_no, ack, out)),
        };
    }

    pub(super) fn put_pong(&mut self, ctx: &mut Ctx, id: ConnId, request: &Text) {
        // Only a JSON-RPC ping has an id, and without one it is ignored.
        ctx.frame_bytes.pong_bytes += if request.is_empty() {
            self.put(ctx, id, wukong_proto::encode_pong)
        } else {
            self.put(ctx, id, |out| jsonrpc::put_pong(request, out))
        };
    }

    pub(super) fn put_recv(&mut self, ctx: &mut Ctx, id: ConnId, recv: &Recv, dialect: Dialect) {
        ctx.frame_bytes.recv_bytes += match dialect {
            Dialect::Binary(version) => self.encode(ctx, id, |out| wukong_proto::encode_recv(recv, version, out)),
            Dialect::Json(payloads) => self.put(ctx, id, |out| jsonrpc::put_recv(recv, payloads, out)),
        };
    }

    /// Clients of old versions fail on what they do not know (wire-protocol 8.8).
    pub(super) fn put_event(&mut self, ctx: &mut Ctx, id: ConnId, event: &Event) {
        let Some(dialect) = self.map.get(&id).map(|c| c.dialect()) else {
            return;
        };
        match dialect {
            Dialect::Binary(..5) => return,
            Dialect::Binary(_) => self.encode(ctx, id, |out| wukong_proto::encode_event(event, out)),
            Dialect::Json(_) => self.put(ctx, id, |out| jsonrpc::put_event(event, out)),
        };
        ctx.counters.events_told += 1;
    }

    pub(super) fn put_disconnect(&mut self, ctx: &mut Ctx, id: ConnId, disconnect: &Disconnect, dialect: Dialect) {
        match dialect {
            Dialect::Binary(_) => self.encode(ctx, id, |out| wukong_proto::encode_disconnect(disconnect, out)),
            Dialect::Json(_) => self.put(ctx, id, |out| jsonrpc::put_disconnect(disconnect, out)),
        };
    }
}
