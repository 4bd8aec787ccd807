//! Encodes a server's JSON-RPC responses and notifications (wire-protocol 9.2 to 9.4).
//!
//! Each `put_*` function appends to `out` and cannot fail. An `id` argument is the raw JSON of the request ID.
//!
//! A result contains each field in both camelCase and snake_case (`timeDiff` and `time_diff`), even if the value is
//! zero. The reason is that the Easy SDKs (upstream WuKongIM's JSON-RPC client libraries) differ in which spelling they
//! read, and some fail if a field is missing. Notifications omit optional fields that are empty.

use alloc::string::String;
use core::fmt::Display;

use bytes::BytesMut;

use super::payload::{PayloadFormat, as_object};
use super::writer::{ObjectWriter, object};
use super::{Reply, ReplyBody};
use crate::codes::{Flags, ReasonCode};
use crate::frame::{ConnAck, Disconnect, Event, Recv, SendAck, SubAck};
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

/// Appends any response or notification. A RECV uses [`PayloadFormat::Objects`], which current clients expect.
pub fn put_reply(reply: &Reply, out: &mut BytesMut) {
    match &reply.body {
        ReplyBody::ConnAck(ack) => put_conn_ack(&reply.id, ack, out),
        ReplyBody::SendAck(ack) => put_send_ack(&reply.id, ack, out),
        ReplyBody::SubAck(ack) => put_sub_ack(&reply.id, ack, out),
        ReplyBody::Pong => put_pong(&reply.id, out),
        ReplyBody::Error { code, message } => put_error(&reply.id, *code, message, out),
        ReplyBody::Recv(recv) => put_recv(recv, PayloadFormat::Objects, out),
        ReplyBody::Event(event) => put_event(event, out),
        ReplyBody::Disconnect(disconnect) => put_disconnect(disconnect, out),
    }
}

/// Appends the result of a successful CONNECT. Use [`put_error`] for a rejected CONNECT, because clients treat any
/// result as success.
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

/// Appends an error response. `code` is the reason code for a rejected CONNECT, and 0 otherwise. Use [`put_send_ack`]
/// for a rejected SEND.
pub fn put_error(id: &Text, code: i64, message: &dyn Display, out: &mut BytesMut) {
    put_response(id, out, |response| {
        response.object("error", |error| {
            error.number("code", code);
            error.text("message", &alloc::format!("{message}"));
        });
    });
}

/// Returns the error message for a reason code, such as `ReasonAuthFail`, or `Reason99` for an unknown code.
#[must_use]
pub fn reason_message(reason: ReasonCode) -> String {
    reason.name().map_or_else(|| alloc::format!("Reason{}", reason.0), |name| alloc::format!("Reason{name}"))
}

/// Appends the response to a SEND.
///
/// A rejection is written as an error, because clients treat any result as success. The error's `data` object holds the
/// same fields as the `result` object of an accepted SEND.
pub fn put_send_ack(id: &Text, ack: &SendAck, out: &mut BytesMut) {
    put_response(id, out, |response| {
        if ack.reason == ReasonCode::SUCCESS {
            return response.object("result", |result| put_send_ack_fields(ack, result));
        }
        response.object("error", |error| {
            error.number("code", ack.reason.0);
            error.text("message", &reason_message(ack.reason));
            error.object("data", |data| put_send_ack_fields(ack, data));
        });
    });
}

/// Writes the fields of a SENDACK in both spellings.
fn put_send_ack_fields(ack: &SendAck, result: &mut ObjectWriter<'_>) {
    result.header_if_any(ack.flags);
    for [id, seq, reason] in [["messageId", "messageSeq", "reasonCode"], ["message_id", "message_seq", "reason_code"]] {
        result.digits(id, ack.message_id);
        result.number(seq, ack.message_seq);
        result.number(reason, ack.reason.0);
    }
}

/// Appends the response to `subscribe` or `unsubscribe`. A rejection is written as an error, as in [`put_send_ack`].
///
/// If `id` is empty, appends an `unsubscribe` notification, with which the server ends a subscription.
pub fn put_sub_ack(id: &Text, ack: &SubAck, out: &mut BytesMut) {
    let put_fields = |result: &mut ObjectWriter<'_>| {
        for [sub_no, channel_id, channel_type, reason] in [
            ["subNo", "channelId", "channelType", "reasonCode"],
            ["sub_no", "channel_id", "channel_type", "reason_code"],
        ] {
            result.text(sub_no, &ack.sub_no);
            result.text(channel_id, &ack.channel_id);
            result.number(channel_type, ack.channel_type);
            result.number(reason, ack.reason.0);
        }
        result.number("action", ack.action);
    };
    if id.is_empty() {
        return put_notification("unsubscribe", out, put_fields);
    }
    put_response(id, out, |response| {
        if ack.reason == ReasonCode::SUCCESS {
            return response.object("result", put_fields);
        }
        response.object("error", |error| {
            error.number("code", ack.reason.0);
            error.text("message", &reason_message(ack.reason));
            error.object("data", put_fields);
        });
    });
}

/// Appends the response to a ping. It includes `"result":null`, because some clients disconnect if there is no result.
pub fn put_pong(id: &Text, out: &mut BytesMut) {
    put_response(id, out, |response| response.json("result", "null"));
}

/// Appends a `recv` notification with the unencrypted payload in the given format.
pub fn put_recv(recv: &Recv, payload_format: PayloadFormat, out: &mut BytesMut) {
    // Reserve space for the payload in base64, plus an estimated 256 bytes for the other fields.
    out.reserve(256 + recv.payload.len().div_ceil(3) * 4);
    put_notification("recv", out, |params| {
        params.message_header(recv.flags);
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
        match as_object(&recv.payload).filter(|_| payload_format == PayloadFormat::Objects) {
            Some(object) => params.json("payload", object),
            None => params.base64("payload", &recv.payload),
        }
    });
}

/// Appends an `event` notification. The event's JSON data is sent as a string, with invalid UTF-8 replaced by U+FFFD.
pub fn put_event(event: &Event, out: &mut BytesMut) {
    put_notification("event", out, |params| {
        params.header_if_any(event.flags);
        params.text("id", &event.id);
        params.text("type", &event.kind);
        params.number("timestamp", event.timestamp);
        params.text("data", &String::from_utf8_lossy(&event.data));
    });
}

/// Appends a `disconnect` notification.
pub fn put_disconnect(disconnect: &Disconnect, out: &mut BytesMut) {
    put_notification("disconnect", out, |params| {
        params.number("reasonCode", disconnect.reason.0);
        params.text_if_any("reason", &disconnect.text);
    });
}
