//! The binary layout of each frame body in each version of the client protocol (wire-protocol 3 and 4).
//!
//! Each frame type except PING and PONG has one `read_*` function for the decoder and one `Body` implementation for the
//! encoder. Capitalized field names, such as MsgKey and Expire, are those of the spec.

use bytes::Bytes;

use crate::codes::{Flags, FrameKind, ReasonCode, Setting};
use crate::cursor::{ReadError, Reader};
use crate::frame::{
    ConnAck, Connect, Disconnect, Event, Frame, Recv, RecvAck, Send, SendAck, StreamFields, Sub, SubAck,
};
use crate::text::Text;

/// Bit 0 of the CONNACK header. If it is set, the body starts with a ServerVersion byte.
pub(crate) const HAS_SERVER_VERSION: u8 = 0x01;

fn has_node_id(version: u8) -> bool {
    version >= 4
}

fn has_expire(version: u8) -> bool {
    version >= 3
}

/// Returns `true` if a message seq (the message's sequence number in its channel) takes eight bytes instead of four.
fn has_wide_seq(version: u8) -> bool {
    version >= 6
}

fn has_stream_fields(version: u8) -> bool {
    (2..=4).contains(&version)
}

/// Returns `true` if a SEND has a StreamNo field. Either stream bit indicates the field, because the oldest clients set
/// `Setting::LEGACY_STREAM` instead of `Setting::STREAM`.
fn has_send_stream(version: u8, setting: Setting) -> bool {
    has_stream_fields(version) && (setting.stream() || setting.legacy_stream())
}

/// Returns `true` if a RECV has stream fields. `Setting::LEGACY_STREAM` is ignored, because a server may copy that bit
/// from an old client's SEND into the RECV without adding the fields.
fn has_recv_stream(version: u8, setting: Setting) -> bool {
    has_stream_fields(version) && setting.stream()
}

/// Reads the body of a frame. Any bytes after the last known field are ignored.
pub(crate) fn read(kind: FrameKind, flags: Flags, version: u8, reader: &mut Reader<'_>) -> Result<Frame, ReadError> {
    Ok(match kind {
        FrameKind::Connect => Frame::Connect(read_connect(flags, reader)?),
        FrameKind::ConnAck => Frame::ConnAck(read_conn_ack(flags, version, reader)?),
        FrameKind::Send => Frame::Send(read_send(flags, version, reader)?),
        FrameKind::SendAck => Frame::SendAck(read_send_ack(flags, version, reader)?),
        FrameKind::Recv => Frame::Recv(read_recv(flags, version, reader)?),
        FrameKind::RecvAck => Frame::RecvAck(read_recv_ack(flags, version, reader)?),
        FrameKind::Ping => Frame::Ping,
        FrameKind::Pong => Frame::Pong,
        FrameKind::Disconnect => Frame::Disconnect(read_disconnect(flags, reader)?),
        FrameKind::Sub => Frame::Sub(read_sub(flags, reader)?),
        FrameKind::SubAck => Frame::SubAck(read_sub_ack(flags, reader)?),
        FrameKind::Event => Frame::Event(read_event(flags, reader)?),
    })
}

fn read_seq(version: u8, reader: &mut Reader<'_>) -> Result<u64, ReadError> {
    if has_wide_seq(version) { reader.u64() } else { reader.u32().map(u64::from) }
}

fn read_if<T: Default>(present: bool, read: impl FnOnce() -> Result<T, ReadError>) -> Result<T, ReadError> {
    if present { read() } else { Ok(T::default()) }
}

fn read_connect(flags: Flags, reader: &mut Reader<'_>) -> Result<Connect, ReadError> {
    Ok(Connect {
        flags,
        version: reader.u8()?,
        device_flag: reader.u8()?,
        device_id: reader.str16()?,
        uid: reader.str16()?,
        token: reader.str16()?,
        client_timestamp: reader.i64()?,
        client_key: reader.str16()?,
    })
}

fn read_conn_ack(flags: Flags, version: u8, reader: &mut Reader<'_>) -> Result<ConnAck, ReadError> {
    let has_server_version = flags.0 & HAS_SERVER_VERSION != 0;
    Ok(ConnAck {
        server_version: if has_server_version { Some(reader.u8()?) } else { None },
        time_diff: reader.i64()?,
        reason: ReasonCode(reader.u8()?),
        server_key: reader.str16()?,
        salt: reader.str16()?,
        node_id: read_if(has_node_id(version), || reader.u64())?,
    })
}

fn read_send(flags: Flags, version: u8, reader: &mut Reader<'_>) -> Result<Send, ReadError> {
    let setting = Setting(reader.u8()?);
    let client_seq = reader.u32()?;
    let client_msg_no = reader.str16()?;
    let stream_no = read_if(has_send_stream(version, setting), || reader.str16())?;
    let channel_id = reader.str16()?;
    let channel_type = reader.u8()?;
    let before_connack = has_expire(version) && starts_with_signature(reader.peek_rest());
    Ok(Send {
        flags,
        setting,
        client_seq,
        client_msg_no,
        stream_no,
        channel_id,
        channel_type,
        expire: read_if(has_expire(version) && !before_connack, || reader.u32())?,
        before_connack,
        msg_key: reader.str16()?,
        topic: read_if(setting.topic(), || reader.str16())?,
        payload: reader.rest(),
    })
}

/// Returns `true` if `bytes` starts with a MsgKey field that holds a signature, which is a string of 32 hex digits.
///
/// The caller passes the bytes at which the Expire field of a SEND should start. MsgKey follows Expire, so a match
/// means that the SEND omits Expire (see `Send::before_connack`).
///
/// A valid SEND that has Expire cannot match by accident. In such a SEND, the third and fourth hex digits would be the
/// length prefix of MsgKey. That length would be over 12,000 bytes, and no real MsgKey is that long.
fn starts_with_signature(bytes: &[u8]) -> bool {
    matches!(bytes.split_first_chunk::<34>(), Some(([0, 32, key @ ..], _)) if key.iter().all(u8::is_ascii_hexdigit))
}

fn read_send_ack(flags: Flags, version: u8, reader: &mut Reader<'_>) -> Result<SendAck, ReadError> {
    Ok(SendAck {
        flags,
        message_id: reader.i64()?,
        client_seq: reader.u32()?,
        message_seq: read_seq(version, reader)?,
        reason: ReasonCode(reader.u8()?),
        // Version 6 added this optional field, together with the eight-byte seq.
        client_msg_no: read_if(has_wide_seq(version) && !reader.is_empty(), || reader.str16())?,
    })
}

fn read_recv(flags: Flags, version: u8, reader: &mut Reader<'_>) -> Result<Recv, ReadError> {
    let setting = Setting(reader.u8()?);
    Ok(Recv {
        flags,
        setting,
        msg_key: reader.str16()?,
        from_uid: reader.str16()?,
        channel_id: reader.str16()?,
        channel_type: reader.u8()?,
        expire: read_if(has_expire(version), || reader.u32())?,
        client_msg_no: reader.str16()?,
        stream: read_if(has_recv_stream(version, setting), || {
            Ok(Some(StreamFields { flag: reader.u8()?, no: reader.str16()?, id: reader.u64()? }))
        })?,
        message_id: reader.i64()?,
        message_seq: read_seq(version, reader)?,
        timestamp: reader.i32()?,
        topic: read_if(setting.topic(), || reader.str16())?,
        payload: reader.rest(),
    })
}

fn read_recv_ack(flags: Flags, version: u8, reader: &mut Reader<'_>) -> Result<RecvAck, ReadError> {
    Ok(RecvAck { flags, message_id: reader.i64()?, message_seq: read_seq(version, reader)? })
}

fn read_disconnect(flags: Flags, reader: &mut Reader<'_>) -> Result<Disconnect, ReadError> {
    Ok(Disconnect { flags, reason: ReasonCode(reader.u8()?), text: reader.str16()? })
}

fn read_sub(flags: Flags, reader: &mut Reader<'_>) -> Result<Sub, ReadError> {
    Ok(Sub {
        flags,
        setting: Setting(reader.u8()?),
        sub_no: reader.str16()?,
        channel_id: reader.str16()?,
        channel_type: reader.u8()?,
        action: reader.u8()?,
        param: reader.str16()?,
    })
}

fn read_sub_ack(flags: Flags, reader: &mut Reader<'_>) -> Result<SubAck, ReadError> {
    Ok(SubAck {
        flags,
        sub_no: reader.str16()?,
        channel_id: reader.str16()?,
        channel_type: reader.u8()?,
        action: reader.u8()?,
        reason: ReasonCode(reader.u8()?),
    })
}

fn read_event(flags: Flags, reader: &mut Reader<'_>) -> Result<Event, ReadError> {
    Ok(Event { flags, id: reader.str16()?, kind: reader.str16()?, timestamp: reader.i64()?, data: reader.rest() })
}

/// The destination of a body's fields: either an output buffer, or a counter that measures and validates the body.
pub(crate) trait Sink {
    fn u8(&mut self, value: u8);
    fn u32(&mut self, value: u32);
    fn u64(&mut self, value: u64);
    /// Writes a string with a `u16` length prefix. `name` identifies the field in an `EncodeError`.
    fn str16(&mut self, name: &'static str, text: &Text);
    /// Writes the last field of the body, which has no length prefix.
    fn rest(&mut self, bytes: &Bytes);
    /// Writes a message seq as four bytes, as in versions below 6.
    fn narrow_seq(&mut self, seq: u64);
    /// Reports that the stream bit is set, but the frame has no stream fields.
    fn stream_missing(&mut self);

    /// Writes a message seq in the width that `version` uses.
    fn seq(&mut self, version: u8, seq: u64) {
        if has_wide_seq(version) { self.u64(seq) } else { self.narrow_seq(seq) }
    }

    fn i64(&mut self, value: i64) {
        self.u64(value.cast_unsigned());
    }
}

/// A frame that has a body, which is any frame except PING and PONG.
pub(crate) trait Body {
    const KIND: FrameKind;
    /// Returns the low four bits of the header byte.
    fn header_flags(&self) -> u8;
    /// Writes the fields that exist in `version`, in wire order.
    fn write<S: Sink>(&self, version: u8, sink: &mut S);
}

impl Body for Connect {
    const KIND: FrameKind = FrameKind::Connect;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, _: u8, sink: &mut S) {
        sink.u8(self.version);
        sink.u8(self.device_flag);
        sink.str16("device_id", &self.device_id);
        sink.str16("uid", &self.uid);
        sink.str16("token", &self.token);
        sink.i64(self.client_timestamp);
        sink.str16("client_key", &self.client_key);
    }
}

impl Body for ConnAck {
    const KIND: FrameKind = FrameKind::ConnAck;

    fn header_flags(&self) -> u8 {
        if self.server_version.is_some() { HAS_SERVER_VERSION } else { 0 }
    }

    fn write<S: Sink>(&self, version: u8, sink: &mut S) {
        if let Some(server_version) = self.server_version {
            sink.u8(server_version);
        }
        sink.i64(self.time_diff);
        sink.u8(self.reason.0);
        sink.str16("server_key", &self.server_key);
        sink.str16("salt", &self.salt);
        if has_node_id(version) {
            sink.u64(self.node_id);
        }
    }
}

impl Body for Send {
    const KIND: FrameKind = FrameKind::Send;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, version: u8, sink: &mut S) {
        sink.u8(self.setting.0);
        sink.u32(self.client_seq);
        sink.str16("client_msg_no", &self.client_msg_no);
        if has_send_stream(version, self.setting) {
            sink.str16("stream_no", &self.stream_no);
        }
        sink.str16("channel_id", &self.channel_id);
        sink.u8(self.channel_type);
        if has_expire(version) && !self.before_connack {
            sink.u32(self.expire);
        }
        sink.str16("msg_key", &self.msg_key);
        if self.setting.topic() {
            sink.str16("topic", &self.topic);
        }
        sink.rest(&self.payload);
    }
}

impl Body for SendAck {
    const KIND: FrameKind = FrameKind::SendAck;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, version: u8, sink: &mut S) {
        sink.i64(self.message_id);
        sink.u32(self.client_seq);
        sink.seq(version, self.message_seq);
        sink.u8(self.reason.0);
        if has_wide_seq(version) && !self.client_msg_no.is_empty() {
            sink.str16("client_msg_no", &self.client_msg_no);
        }
    }
}

impl Body for Recv {
    const KIND: FrameKind = FrameKind::Recv;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, version: u8, sink: &mut S) {
        sink.u8(self.setting.0);
        sink.str16("msg_key", &self.msg_key);
        sink.str16("from_uid", &self.from_uid);
        sink.str16("channel_id", &self.channel_id);
        sink.u8(self.channel_type);
        if has_expire(version) {
            sink.u32(self.expire);
        }
        sink.str16("client_msg_no", &self.client_msg_no);
        if has_recv_stream(version, self.setting) {
            match &self.stream {
                Some(stream) => {
                    sink.u8(stream.flag);
                    sink.str16("stream.no", &stream.no);
                    sink.u64(stream.id);
                }
                None => sink.stream_missing(),
            }
        }
        sink.i64(self.message_id);
        sink.seq(version, self.message_seq);
        sink.u32(self.timestamp.cast_unsigned());
        if self.setting.topic() {
            sink.str16("topic", &self.topic);
        }
        sink.rest(&self.payload);
    }
}

impl Body for RecvAck {
    const KIND: FrameKind = FrameKind::RecvAck;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, version: u8, sink: &mut S) {
        sink.i64(self.message_id);
        sink.seq(version, self.message_seq);
    }
}

impl Body for Disconnect {
    const KIND: FrameKind = FrameKind::Disconnect;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, _: u8, sink: &mut S) {
        sink.u8(self.reason.0);
        sink.str16("text", &self.text);
    }
}

impl Body for Sub {
    const KIND: FrameKind = FrameKind::Sub;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, _: u8, sink: &mut S) {
        sink.u8(self.setting.0);
        sink.str16("sub_no", &self.sub_no);
        sink.str16("channel_id", &self.channel_id);
        sink.u8(self.channel_type);
        sink.u8(self.action);
        sink.str16("param", &self.param);
    }
}

impl Body for SubAck {
    const KIND: FrameKind = FrameKind::SubAck;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, _: u8, sink: &mut S) {
        sink.str16("sub_no", &self.sub_no);
        sink.str16("channel_id", &self.channel_id);
        sink.u8(self.channel_type);
        sink.u8(self.action);
        sink.u8(self.reason.0);
    }
}

impl Body for Event {
    const KIND: FrameKind = FrameKind::Event;

    fn header_flags(&self) -> u8 {
        self.flags.0
    }

    fn write<S: Sink>(&self, _: u8, sink: &mut S) {
        sink.str16("id", &self.id);
        sink.str16("kind", &self.kind);
        sink.i64(self.timestamp);
        sink.rest(&self.data);
    }
}
