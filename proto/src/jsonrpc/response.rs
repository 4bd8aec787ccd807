//! What a server says, one document each: responses with the id of their request, and notifications without one (wire-protocol
//! sections 9.2 to 9.4). Nothing here can fail.
//!
//! The members of results are there twice, as `timeDiff` and as `time_diff`: of the Easy SDKs some read the one and some the other,
//! and some fail where one is missing, though it be zero. Of notifications, optional members are left out when they are empty.

use alloc::string::String;
use core::fmt::Display;

use bytes::BytesMut;

use super::payload::{PayloadFormat, as_object};
use super::writer::{ObjectWriter, object};
use super::{Reply, ReplyBody};
use crate::codes::{Flags, ReasonCode};
use crate::frame::{ConnAck, Disconnect, Event, Recv, SendAck};
use crate::text::Text;

fn put_response(id: &Text, out: &mut BytesMut, write_body: impl FnOnce(&mut ObjectWriter<'_>)) {
    object(out, |response| {
        response.text("jsonrpc", "2.0");
        if !id.is_empty() {
            response.json("id", id);
        }
        write_body(response);
    });
}

fn put_notification(method: &str, out: &mut BytesMut, params: impl FnOnce(&mut ObjectWriter<'_>)) {
    object(out, |notification| {
        notification.text("jsonrpc", "2.0");
        notification.text("method", method);
        notification.object("params", params);
    });
}

/// Appends any document of a server, as today's clients get it.
pub fn put_reply(reply: &Reply, out: &mut BytesMut) {
    match &reply.body {
        ReplyBody::ConnAck(ack) => put_conn_ack(&reply.id, ack, out),
        ReplyBody::SendAck(ack) => put_send_ack(&reply.id, ack, out),
        ReplyBody::Pong => put_pong(&reply.id, out),
        ReplyBody::Error { code, message } => put_error(&reply.id, *code, message, out),
        ReplyBody::Recv(recv) => put_recv(recv, PayloadFormat::Objects, out),
        ReplyBody::Event(event) => put_event(event, out),
        ReplyBody::Disconnect(disconnect) => put_disconnect(disconnect, out),
    }
}

/// Appends the result of a CONNECT that was accepted. A refused one is an error: clients take any result for success.
pub fn put_conn_ack(id: &Text, ack: &ConnAck, out: &mut BytesMut) {
    put_response(id, out, |response| {
        response.object("result", |result| {
            for names in [
                ["serverVersion", "timeDiff", "reasonCode", "nodeId", "serverKey"],
                ["server_version", "time_diff", "reason_code", "node_id", "server_key"],
            ] {
                let [version, time_diff, reason, node, key] = names;
                result.number(version, ack.server_version.unwrap_or_default());
                result.number(time_diff, ack.time_diff);
                result.number(reason, ack.reason.0);
                result.number(node, ack.node_id);
                result.text(key, &ack.server_key);
            }
            result.text("salt", &ack.salt);
            result.header(Flags::default());
        });
    });
}

/// Appends an error. `code` is the reason of a refused CONNECT, else 0. Of a refused SEND see [`put_send_ack`].
pub fn put_error(id: &Text, code: i64, message: &dyn Display, out: &mut BytesMut) {
    put_response(id, out, |response| {
        response.object("error", |error| {
            error.number("code", code);
            error.text("message", &alloc::format!("{message}"));
        });
    });
}

/// The message of an error that carries this reason.
#[must_use]
pub fn reason_message(reason: ReasonCode) -> String {
    reason.name().map_or_else(|| alloc::format!("Reason{}", reason.0), |name| alloc::format!("Reason{name}"))
}

/// Appends the outcome of a SEND. A refusal is an error, with what the result would be as its data: clients take any result for
/// success.
pub fn put_send_ack(id: &Text, ack: &SendAck, out: &mut BytesMut) {
    put_response(id, out, |response| {
        if ack.reason == ReasonCode::SUCCESS {
            return response.object("result", |result| put_outcome(ack, result));
        }
        response.object("error", |error| {
            error.number("code", ack.reason.0);
            error.text("message", &reason_message(ack.reason));
            error.object("data", |data| put_outcome(ack, data));
        });
    });
}

fn put_outcome(ack: &SendAck, result: &mut ObjectWriter<'_>) {
    result.header_if_any(ack.flags);
    for [id, seq, reason] in [["messageId", "messageSeq", "reasonCode"], ["message_id", "message_seq", "reason_code"]] {
        result.digits(id, ack.message_id);
        result.number(seq, ack.message_seq);
        result.number(reason, ack.reason.0);
    }
}

/// Appends the answer to a ping. Without a result some clients hang up.
pub fn put_pong(id: &Text, out: &mut BytesMut) {
    put_response(id, out, |response| response.json("result", "null"));
}

/// Appends a message with its payload in clear.
pub fn put_recv(recv: &Recv, payloads: PayloadFormat, out: &mut BytesMut) {
    out.reserve(256 + recv.payload.len().div_ceil(3) * 4);
    put_notification("recv", out, |params| {
        params.header(recv.flags);
        params.setting_if_any(recv.setting);
        params.number_if_any("expire", recv.expire);
        params.digits("messageId", recv.message_id);
        params.number("messageSeq", recv.message_seq);
        params.text_if_any("clientMsgNo", &recv.client_msg_no);
        params.number("timestamp", recv.timestamp);
        params.text("channelId", &recv.channel_id);
        params.number("channelType", recv.channel_type);
        params.text_if_any("topic", &recv.topic);
        params.text("fromUid", &recv.from_uid);
        match as_object(&recv.payload).filter(|_| payloads == PayloadFormat::Objects) {
            Some(object) => params.json("payload", object),
            None => params.base64("payload", &recv.payload),
        }
    });
}

/// Appends an event. Its JSON travels as a string; what is not UTF-8 is replaced.
pub fn put_event(event: &Event, out: &mut BytesMut) {
    put_notification("event", out, |params| {
        params.header_if_any(event.flags);
        params.text("id", &event.id);
        params.text("type", &event.kind);
        params.number("timestamp", event.timestamp);
        params.text("data", &String::from_utf8_lossy(&event.data));
    });
}

/// Appends the end of the session.
pub fn put_disconnect(disconnect: &Disconnect, out: &mut BytesMut) {
    put_notification("disconnect", out, |params| {
        params.number("reasonCode", disconnect.reason.0);
        params.text_if_any("reason", &disconnect.text);
    });
}
