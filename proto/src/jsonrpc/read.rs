//! Parses one JSON-RPC document (a top-level JSON value) from a client into the equivalent [`Frame`] of the binary
//! protocol (wire-protocol 9.1 and 9.2).

use bytes::Bytes;

use super::fields::{InvalidValue, RawField, read_fields};
use super::{Document, ErrorKind, RequestError};
use crate::codes::ReasonCode;
use crate::frame::{Connect, Disconnect, Event, Frame, RecvAck, Send, Sub};
use crate::mark_read;
use crate::text::Text;

/// The maximum length of a request ID, in bytes of raw JSON.
pub const ID_MAX: usize = 255;

/// The maximum length in bytes of an unknown method name that is echoed in the error response. A longer name is
/// omitted.
pub const METHOD_NAME_MAX: usize = 64;

/// Parses one document, which must have no surrounding whitespace.
pub fn read(document: &Bytes) -> Result<Document, RequestError> {
    let syntax = RequestError { id: Text::EMPTY, kind: ErrorKind::Syntax };
    let json = core::str::from_utf8(document).map_err(|_| syntax.clone())?;
    if json.starts_with('[') {
        return Err(RequestError { id: Text::EMPTY, kind: ErrorKind::Batch });
    }
    let envelope = read_fields(document, json, &["jsonrpc", "id", "method", "params", "result", "error"]);
    let [version, id, method, params, result, error] = envelope.ok_or(syntax)?;
    let id = read_id(id).map_err(|kind| RequestError { id: Text::EMPTY, kind })?;
    let reject = |kind| RequestError { id: id.clone(), kind };
    if version.non_null().is_some() && !version.text().is_ok_and(|v| v == "2.0") {
        return Err(reject(ErrorKind::Version));
    }
    if method.non_null().is_none() {
        // The server sends no requests, so it ignores a response from the client.
        let is_response = result.json.is_some() || error.json.is_some();
        return if is_response && !id.is_empty() {
            Ok(Document::Ignored)
        } else {
            Err(reject(ErrorKind::InvalidEnvelope))
        };
    }
    let method = method.text().map_err(|InvalidValue| reject(ErrorKind::InvalidEnvelope))?;
    match read_frame(&method, params, !id.is_empty()) {
        Ok(Some(frame)) => Ok(Document::Frame(frame, id)),
        Ok(None) => Ok(Document::Ignored),
        Err(kind) => Err(reject(kind)),
    }
}

/// Validates a request ID and returns its raw JSON. The ID must be a string or a number of at most [`ID_MAX`] bytes.
/// Returns an empty text if the ID is absent or null.
pub(super) fn read_id(id: RawField<'_>) -> Result<Text, ErrorKind> {
    let Some(json) = id.non_null() else { return Ok(Text::EMPTY) };
    let is_valid = json.len() <= ID_MAX && json.starts_with(|c: char| c == '"' || c == '-' || c.is_ascii_digit());
    if is_valid { Ok(id.slice(json)) } else { Err(ErrorKind::Id) }
}

/// Converts a method and its parameters into a frame. Returns `None` if the document must be ignored. `is_request` is
/// `false` for a notification.
fn read_frame(method: &str, params: RawField<'_>, is_request: bool) -> Result<Option<Frame>, ErrorKind> {
    Ok(Some(match (method, is_request) {
        ("connect" | "send" | "subscribe" | "unsubscribe" | "markRead", false) => return Err(ErrorKind::NoId),
        ("connect", true) => Frame::Connect(connect(params)?),
        ("send", true) => Frame::Send(send(params)?),
        ("recvack", _) => match recv_ack(params)? {
            Some(ack) => Frame::RecvAck(ack),
            None => return Ok(None),
        },
        ("subscribe", true) => Frame::Sub(sub(params, Sub::SUBSCRIBE)?),
        ("unsubscribe", true) => Frame::Sub(sub(params, Sub::UNSUBSCRIBE)?),
        ("event", _) => Frame::Event(event(params)?),
        ("markRead", true) => {
            let data = params.slice(params.json.ok_or(ErrorKind::Param("params"))?).into_bytes();
            Frame::Event(Event { kind: Text::from_static(mark_read::REQUEST_TYPE), data, ..Event::default() })
        }
        ("ping", true) => Frame::Ping,
        ("disconnect", _) => Frame::Disconnect(disconnect(params)),
        // Any other notification is ignored, because it has no ID for an error response.
        (_, false) => return Ok(None),
        (other, true) => {
            return Err(ErrorKind::Method(if other.len() <= METHOD_NAME_MAX { other.into() } else { Text::EMPTY }));
        }
    }))
}

/// Returns the named fields of `params`. A null value counts as an empty object, but an absent `params` is an error.
fn object<'a, const N: usize>(
    params: RawField<'a>,
    names: &'static [&'static str; N],
) -> Result<[RawField<'a>; N], ErrorKind> {
    let json = params.json.ok_or(ErrorKind::Param("params"))?;
    read_fields(params.document, if json == "null" { "{}" } else { json }, names).ok_or(ErrorKind::Param("params"))
}

/// Converts an `InvalidValue` into an error that names the parameter.
fn param<T>(name: &'static str, value: Result<T, InvalidValue>) -> Result<T, ErrorKind> {
    value.map_err(|InvalidValue| ErrorKind::Param(name))
}

fn connect(params: RawField<'_>) -> Result<Connect, ErrorKind> {
    let names = &["uid", "token", "deviceId", "deviceFlag", "clientTimestamp", "version"];
    let [uid, token, device_id, device_flag, timestamp, version] = object(params, names)?;
    // Current clients send no version, and an absent version is parsed as 0. That value must not be clamped to 1,
    // because the server uses it to choose the `PayloadFormat`: clients that specify a version get all payloads as
    // base64.
    let version = match param("version", version.number::<i64>())? {
        0 => 0,
        specified => specified.clamp(1, 255) as u8,
    };
    Ok(Connect {
        version,
        device_flag: param("deviceFlag", device_flag.number())?,
        device_id: param("deviceId", device_id.text())?,
        uid: param("uid", uid.text())?,
        token: param("token", token.text())?,
        client_timestamp: param("clientTimestamp", timestamp.number())?,
        ..Connect::default()
    })
}

fn send(params: RawField<'_>) -> Result<Send, ErrorKind> {
    let names =
        &["clientMsgNo", "channelId", "channelType", "payload", "header", "setting", "expire", "topic", "streamNo"];
    let [client_msg_no, channel_id, channel_type, payload, header, setting, expire, topic, stream_no] =
        object(params, names)?;
    Ok(Send {
        flags: param("header", header.send_header())?,
        setting: param("setting", setting.setting())?,
        client_msg_no: param("clientMsgNo", client_msg_no.text())?,
        stream_no: param("streamNo", stream_no.text())?,
        channel_id: param("channelId", channel_id.text())?,
        channel_type: param("channelType", channel_type.number())?,
        expire: param("expire", expire.number())?,
        topic: param("topic", topic.text())?,
        payload: param("payload", payload.payload())?,
        ..Send::default()
    })
}

fn sub(params: RawField<'_>, action: u8) -> Result<Sub, ErrorKind> {
    let [sub_no, channel_id, channel_type, options] = object(params, &["subNo", "channelId", "channelType", "param"])?;
    Ok(Sub {
        sub_no: param("subNo", sub_no.text())?,
        channel_id: param("channelId", channel_id.text())?,
        channel_type: param("channelType", channel_type.number())?,
        action,
        param: param("param", options.text())?,
        ..Sub::default()
    })
}

/// Parses the parameters of `event`. The data is an object, or a string that contains JSON.
fn event(params: RawField<'_>) -> Result<Event, ErrorKind> {
    let [kind, data] = object(params, &["type", "data"])?;
    let data = match data.non_null() {
        Some(json) if json.starts_with('{') => data.slice(json),
        _ => param("data", data.string())?,
    };
    Ok(Event { kind: param("type", kind.text())?, data: data.into_bytes(), ..Event::default() })
}

/// Parses the parameters of `recvack`. Returns `None` if the message ID is malformed, in which case the acknowledgement
/// is ignored.
fn recv_ack(params: RawField<'_>) -> Result<Option<RecvAck>, ErrorKind> {
    let [header, message_id, message_seq] = object(params, &["header", "messageId", "messageSeq"])?;
    let flags = param("header", header.header())?;
    let message_seq = param("messageSeq", message_seq.number())?;
    Ok(message_id.message_id().ok().map(|message_id| RecvAck { flags, message_id, message_seq }))
}

/// Parses the parameters of `disconnect`. Invalid parameters are ignored, because the session ends in any case.
fn disconnect(params: RawField<'_>) -> Disconnect {
    let fields = object(params, &["reasonCode", "reason"]).ok();
    fields.map_or_else(Disconnect::default, |[reason, text]| Disconnect {
        reason: ReasonCode(reason.number().unwrap_or_default()),
        text: text.text().unwrap_or_default(),
        ..Disconnect::default()
    })
}
