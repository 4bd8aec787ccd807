//! Parses the JSON-RPC documents (top-level JSON values) that a server sends (wire-protocol 9.2). This is the client's
//! side of the protocol.

use bytes::Bytes;

use super::ErrorKind;
use super::fields::{InvalidValue, RawField, read_fields};
use super::read::read_id;
use crate::codes::ReasonCode;
use crate::frame::{ConnAck, Disconnect, Event, Recv, SendAck, SubAck};
use crate::text::Text;

/// A response or notification from a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Reply {
    /// The raw JSON of the request ID. Empty for a notification, and for an error whose request could not be
    /// identified.
    pub id: Text,
    /// The decoded content of the document.
    pub body: ReplyBody,
}

/// The content of a [`Reply`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReplyBody {
    /// The response to a successful CONNECT.
    ConnAck(ConnAck),
    /// The response to a SEND, whether accepted or rejected. JSON-RPC does not transmit `client_seq`, so that field is
    /// always 0. Use [`Reply::id`] to identify the SEND.
    SendAck(SendAck),
    /// The response to `subscribe` or `unsubscribe`, whether accepted or rejected. Without an ID, a notification that
    /// the server has ended a subscription.
    SubAck(SubAck),
    /// The response to a ping or to an `event` request.
    Pong,
    /// An error response. A rejected SEND is reported as `SendAck` instead.
    Error {
        /// The reason code if a CONNECT was rejected, otherwise 0.
        code: i64,
        /// A human-readable description of the error.
        message: Text,
    },
    /// A notification that delivers a message.
    Recv(Recv),
    /// A notification that delivers a message event.
    Event(Event),
    /// A notification that the server is ending the session.
    Disconnect(Disconnect),
}

/// Parses one document from a server, which is the content of one WebSocket message.
///
/// # Errors
///
/// Returns an [`ErrorKind`] if `document` is not a valid response or notification.
pub fn parse_reply(document: &Bytes) -> Result<Reply, ErrorKind> {
    let json = core::str::from_utf8(document).map_err(|_| ErrorKind::Syntax)?;
    let envelope = read_fields(document, json, &["jsonrpc", "id", "method", "params", "result", "error"]);
    let [version, id, method, params, result, error] = envelope.ok_or(ErrorKind::Syntax)?;
    if !version.text().is_ok_and(|v| v == "2.0") {
        return Err(ErrorKind::Version);
    }
    // A notification must not have an ID, because clients treat any document with an ID as a response.
    // `is_valid_notification` is `None` if the document has no method, which makes it a response.
    let is_valid_notification =
        method.json.is_some().then(|| id.json.is_none() && result.json.is_none() && error.json.is_none());
    let body = match (is_valid_notification, error.json, result.json) {
        (Some(false), _, _) | (None, Some(_), Some(_)) => return Err(ErrorKind::InvalidEnvelope),
        (Some(true), _, _) => read_notification(method, params)?,
        (None, Some(_), None) => read_error(error)?,
        (None, None, Some(json)) if json != "null" => read_result(result)?,
        // This server's pong has a null result. Upstream WuKongIM's pong has neither `result` nor `error`.
        (None, None, _) => ReplyBody::Pong,
    };
    Ok(Reply { id: read_id(id)?, body })
}

/// Returns the named fields of `value`. Fails if `value` is absent or is not an object.
fn object<'a, const N: usize>(
    value: RawField<'a>,
    names: &'static [&'static str; N],
) -> Result<[RawField<'a>; N], ErrorKind> {
    value.json.and_then(|json| read_fields(value.document, json, names)).ok_or(ErrorKind::InvalidEnvelope)
}

fn read_error(error: RawField<'_>) -> Result<ReplyBody, ErrorKind> {
    let [code, message, data] = object(error, &["code", "message", "data"])?;
    // The error for a rejected SEND or SUB has the fields of its ack in `data`.
    if let Ok(ack @ (ReplyBody::SendAck(_) | ReplyBody::SubAck(_))) = read_result(data) {
        return Ok(ack);
    }
    let read = || Ok(ReplyBody::Error { code: code.number()?, message: message.text()? });
    read().map_err(|InvalidValue| ErrorKind::Param("error"))
}

/// Parses the fields of a SUBACK. Returns `None` if there is no `action` or a field is invalid.
fn sub_ack(fields: RawField<'_>) -> Option<SubAck> {
    let [sub_no, channel_id, channel_type, action, reason] =
        object(fields, &["subNo", "channelId", "channelType", "action", "reasonCode"]).ok()?;
    action.non_null()?;
    Some(SubAck {
        sub_no: sub_no.text().ok()?,
        channel_id: channel_id.text().ok()?,
        channel_type: channel_type.number().ok()?,
        action: action.number().ok()?,
        reason: ReasonCode(reason.number().ok()?),
        ..SubAck::default()
    })
}

/// Parses a `result` object. A SUBACK has an `action`, a SENDACK has a `messageId`, and a CONNACK has neither.
fn read_result(result: RawField<'_>) -> Result<ReplyBody, ErrorKind> {
    if let Some(ack) = sub_ack(result) {
        return Ok(ReplyBody::SubAck(ack));
    }
    let [header, id, seq, reason, version, time_diff, node] =
        object(result, &["header", "messageId", "messageSeq", "reasonCode", "serverVersion", "timeDiff", "nodeId"])?;
    let read = || {
        let reason = ReasonCode(reason.number()?);
        if id.json.is_some() {
            let flags = header.header()?;
            let message_id = id.message_id()?;
            let message_seq = seq.number()?;
            return Ok(ReplyBody::SendAck(SendAck { flags, message_id, message_seq, reason, ..SendAck::default() }));
        }
        let server_version = Some(version.number()?).filter(|version| *version != 0);
        let time_diff = time_diff.number()?;
        let node_id = node.number()?;
        Ok(ReplyBody::ConnAck(ConnAck { server_version, time_diff, reason, node_id, ..ConnAck::default() }))
    };
    read().map_err(|InvalidValue| ErrorKind::Param("result"))
}

fn read_notification(method: RawField<'_>, params: RawField<'_>) -> Result<ReplyBody, ErrorKind> {
    let name = method.text().map_err(|InvalidValue| ErrorKind::InvalidEnvelope)?;
    let body = match &*name {
        "recv" => recv(params)?.map(ReplyBody::Recv),
        "event" => event(params)?.map(ReplyBody::Event),
        "unsubscribe" => sub_ack(params).map(ReplyBody::SubAck).ok_or(InvalidValue),
        "disconnect" => {
            let [reason, text] = object(params, &["reasonCode", "reason"])?;
            let read =
                || Ok(Disconnect { reason: ReasonCode(reason.number()?), text: text.text()?, ..Default::default() });
            read().map(ReplyBody::Disconnect)
        }
        _ => return Err(ErrorKind::Method(name)),
    };
    body.map_err(|InvalidValue| ErrorKind::Param("params"))
}

/// Parses the parameters of a `recv` notification. The outer error means that `params` is not an object. The inner
/// error means that a field has an invalid value.
fn recv(params: RawField<'_>) -> Result<Result<Recv, InvalidValue>, ErrorKind> {
    let [
        header,
        setting,
        expire,
        id,
        seq,
        client_msg_no,
        timestamp,
        channel_id,
        channel_type,
        topic,
        from_uid,
        payload,
    ] = object(
        params,
        &[
            "header",
            "setting",
            "expire",
            "messageId",
            "messageSeq",
            "clientMsgNo",
            "timestamp",
            "channelId",
            "channelType",
            "topic",
            "fromUid",
            "payload",
        ],
    )?;
    let read = || {
        Ok(Recv {
            flags: header.header()?,
            setting: setting.setting()?,
            from_uid: from_uid.text()?,
            channel_id: channel_id.text()?,
            channel_type: channel_type.number()?,
            expire: expire.number()?,
            client_msg_no: client_msg_no.text()?,
            message_id: id.message_id()?,
            message_seq: seq.number()?,
            timestamp: timestamp.number()?,
            topic: topic.text()?,
            payload: payload.server_payload()?,
            ..Recv::default()
        })
    };
    Ok(read())
}

/// Parses the parameters of an `event` notification. The outer error means that `params` is not an object. The inner
/// error means that a field has an invalid value.
fn event(params: RawField<'_>) -> Result<Result<Event, InvalidValue>, ErrorKind> {
    let [header, id, kind, timestamp, data] = object(params, &["header", "id", "type", "timestamp", "data"])?;
    let read = || {
        Ok(Event {
            flags: header.header()?,
            id: id.text()?,
            kind: kind.text()?,
            timestamp: timestamp.number()?,
            data: data.string()?.into_bytes(),
        })
    };
    Ok(read())
}
