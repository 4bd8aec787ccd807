//! Encodes a client's JSON-RPC requests and notifications in the same form as the Easy SDKs, which are upstream
//! WuKongIM's JSON-RPC client libraries (wire-protocol 9.3).
//!
//! Each function appends one top-level JSON object to `out`. An `id` argument is the raw JSON of the request ID,
//! including any quotes.

use alloc::string::String;

use bytes::BytesMut;

use super::writer::{ObjectWriter, object};
use crate::frame::{Connect, Disconnect, Event, RecvAck, Send, Sub};
use crate::text::Text;

/// Appends a request, or a notification if `id` is empty.
fn put(method: &str, id: &Text, out: &mut BytesMut, params: impl FnOnce(&mut ObjectWriter<'_>)) {
    object(out, |request| {
        request.text("method", method);
        request.object("params", params);
        if !id.is_empty() {
            request.json("id", id);
        }
    });
}

/// Appends a `connect` request. A version of 0 is omitted. The client key is never sent, because JSON-RPC has no
/// payload encryption.
pub fn put_connect(id: &Text, connect: &Connect, out: &mut BytesMut) {
    put("connect", id, out, |params| {
        params.text("uid", &connect.uid);
        params.text_if_any("token", &connect.token);
        params.text_if_any("deviceId", &connect.device_id);
        params.number("deviceFlag", connect.device_flag);
        params.number_if_any("clientTimestamp", connect.client_timestamp);
        params.number_if_any("version", connect.version);
    });
}

/// Appends a `send` request with the unencrypted payload in base64.
pub fn put_send(id: &Text, send: &Send, out: &mut BytesMut) {
    put("send", id, out, |params| {
        params.text_if_any("clientMsgNo", &send.client_msg_no);
        params.text("channelId", &send.channel_id);
        params.number("channelType", send.channel_type);
        params.base64("payload", &send.payload);
        params.message_header(send.flags);
        params.setting_if_any(send.setting);
        params.number_if_any("expire", send.expire);
        params.text_if_any("topic", &send.topic);
        params.text_if_any("streamNo", &send.stream_no);
    });
}

/// Appends a `recvack` notification.
pub fn put_recv_ack(ack: &RecvAck, out: &mut BytesMut) {
    put("recvack", &Text::EMPTY, out, |params| {
        params.header_if_any(ack.flags);
        params.digits("messageId", ack.message_id);
        params.number("messageSeq", ack.message_seq);
    });
}

/// Appends a `subscribe` or an `unsubscribe` request.
pub fn put_sub(id: &Text, sub: &Sub, out: &mut BytesMut) {
    put(if sub.action == Sub::SUBSCRIBE { "subscribe" } else { "unsubscribe" }, id, out, |params| {
        params.text_if_any("subNo", &sub.sub_no);
        params.text("channelId", &sub.channel_id);
        params.number("channelType", sub.channel_type);
        params.text_if_any("param", &sub.param);
    });
}

/// Appends an `event` request with the type and the data of `event`, or a notification if `id` is empty.
pub fn put_event_request(id: &Text, event: &Event, out: &mut BytesMut) {
    put("event", id, out, |params| {
        params.text("type", &event.kind);
        params.text("data", &String::from_utf8_lossy(&event.data));
    });
}

/// Appends a `ping` request.
pub fn put_ping(id: &Text, out: &mut BytesMut) {
    put("ping", id, out, |_| {});
}

/// Appends a `disconnect` request, or a notification if `id` is empty.
pub fn put_disconnect_request(id: &Text, disconnect: &Disconnect, out: &mut BytesMut) {
    put("disconnect", id, out, |params| {
        params.number("reasonCode", disconnect.reason.0);
        params.text_if_any("reason", &disconnect.text);
    });
}
