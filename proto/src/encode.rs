//! The encoder for the binary client protocol (wire-protocol 2.1 to 2.5).
//!
//! Each frame is encoded in two passes. The first pass measures and validates the body, and the second writes it
//! directly to the caller's buffer. If a function returns an [`EncodeError`], the buffer is unchanged.

use bytes::{Bytes, BytesMut};

use crate::body::{Body, Sink};
use crate::codes::FrameKind;
use crate::frame::{ConnAck, Connect, Disconnect, Event, Frame, Recv, RecvAck, Send, SendAck, Sub, SubAck};
use crate::text::Text;
use crate::{FRAME_BODY_MAX, TEXT_MAX};

/// The reason why a frame cannot be encoded in the requested protocol version. The output buffer is unchanged.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum EncodeError {
    /// A string is longer than [`TEXT_MAX`] bytes.
    #[error("{field} has {len} bytes, which exceeds the limit of {TEXT_MAX}")]
    TextTooLong {
        /// The name of the field that holds the string.
        field: &'static str,
        /// The length of the string in bytes.
        len: usize,
    },
    /// The body is larger than [`FRAME_BODY_MAX`] bytes.
    #[error("frame body of {len} bytes exceeds the limit of {FRAME_BODY_MAX} bytes")]
    BodyTooLarge {
        /// The size of the body in bytes.
        len: usize,
    },
    /// The message seq exceeds `u32::MAX`, but versions below 6 have only four bytes for it. The message must not be
    /// delivered to a client that uses such a version (wire-protocol 4.5).
    #[error("sequence number {seq} requires protocol version 6")]
    SeqTooLarge {
        /// The message seq that does not fit.
        seq: u64,
    },
    /// A RECV has the `STREAM` setting bit but no stream fields. Versions 2 to 4 require the fields if that bit is set.
    #[error("the stream bit is set, but the stream fields are missing")]
    StreamMissing,
}

/// Appends `frame` to `out` in the layout of the given protocol version.
///
/// # Errors
///
/// Returns an [`EncodeError`] and leaves `out` unchanged if the frame exceeds a limit or cannot be represented in
/// `version`.
pub fn encode(frame: &Frame, version: u8, out: &mut BytesMut) -> Result<(), EncodeError> {
    match frame {
        Frame::Connect(body) => emit(body, version, out),
        Frame::ConnAck(body) => emit(body, version, out),
        Frame::Send(body) => emit(body, version, out),
        Frame::SendAck(body) => emit(body, version, out),
        Frame::Recv(body) => emit(body, version, out),
        Frame::RecvAck(body) => emit(body, version, out),
        Frame::Ping => {
            encode_ping(out);
            Ok(())
        }
        Frame::Pong => {
            encode_pong(out);
            Ok(())
        }
        Frame::Disconnect(body) => emit(body, version, out),
        Frame::Sub(body) => emit(body, version, out),
        Frame::SubAck(body) => emit(body, version, out),
        Frame::Event(body) => emit(body, version, out),
    }
}

/// Appends a CONNECT frame. The layout is the same in all versions.
pub fn encode_connect(frame: &Connect, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, 0, out)
}

/// Appends a CONNACK frame in the layout of the negotiated `version`.
pub fn encode_conn_ack(frame: &ConnAck, version: u8, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, version, out)
}

/// Appends a SEND frame in the layout of `version`.
pub fn encode_send(frame: &Send, version: u8, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, version, out)
}

/// Appends a SENDACK frame in the layout of `version`.
pub fn encode_send_ack(frame: &SendAck, version: u8, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, version, out)
}

/// Appends a RECV frame in the layout of `version`. The setting is written unchanged, so the caller must first mask it
/// with [`Setting::for_recv`](crate::Setting::for_recv).
pub fn encode_recv(frame: &Recv, version: u8, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, version, out)
}

/// Appends a RECVACK frame in the layout of `version`.
pub fn encode_recv_ack(frame: &RecvAck, version: u8, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, version, out)
}

/// Appends a PING frame. A server must never send one, because some clients expect a length after the header byte
/// (wire-protocol 4.7).
pub fn encode_ping(out: &mut BytesMut) {
    out.extend_from_slice(&[(FrameKind::Ping as u8) << 4]);
}

/// Appends a PONG frame, which is a single byte.
pub fn encode_pong(out: &mut BytesMut) {
    out.extend_from_slice(&[(FrameKind::Pong as u8) << 4]);
}

/// Appends a DISCONNECT frame. The layout is the same in all versions.
pub fn encode_disconnect(frame: &Disconnect, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, 0, out)
}

/// Appends a SUB frame. The layout is the same in all versions.
pub fn encode_sub(frame: &Sub, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, 0, out)
}

/// Appends a SUBACK frame. The layout is the same in all versions.
pub fn encode_sub_ack(frame: &SubAck, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, 0, out)
}

/// Appends an EVENT frame. The layout is the same in all versions, but clients below version 5 cannot decode it.
pub fn encode_event(frame: &Event, out: &mut BytesMut) -> Result<(), EncodeError> {
    emit(frame, 0, out)
}

/// Measures and validates the body, then appends the header and the body.
fn emit<B: Body>(frame: &B, version: u8, out: &mut BytesMut) -> Result<(), EncodeError> {
    let mut counter = SizeCounter::default();
    frame.write(version, &mut counter);
    if let Some(error) = counter.error {
        return Err(error);
    }
    if counter.len > FRAME_BODY_MAX {
        return Err(EncodeError::BodyTooLarge { len: counter.len });
    }
    // The header takes at most five bytes: one for the type and flags, and four for the length.
    out.reserve(5 + counter.len);
    out.extend_from_slice(&[(B::KIND as u8) << 4 | frame.header_flags() & 0x0F]);
    put_length(counter.len, out);
    let body_start = out.len();
    frame.write(version, out);
    debug_assert_eq!(out.len() - body_start, counter.len);
    Ok(())
}

/// Appends the length of the body (the Remaining Length field) as the shortest possible varint (wire-protocol 2.3).
fn put_length(mut len: usize, out: &mut BytesMut) {
    while len > 0x7F {
        out.extend_from_slice(&[(len & 0x7F) as u8 | 0x80]);
        len >>= 7;
    }
    out.extend_from_slice(&[len as u8]);
}

/// The sink of the first pass. It counts the bytes of the body and records the first validation error.
#[derive(Default)]
struct SizeCounter {
    len: usize,
    error: Option<EncodeError>,
}

impl Sink for SizeCounter {
    fn u8(&mut self, _: u8) {
        self.len += 1;
    }

    fn u32(&mut self, _: u32) {
        self.len += 4;
    }

    fn u64(&mut self, _: u64) {
        self.len += 8;
    }

    fn str16(&mut self, field: &'static str, text: &Text) {
        self.len += 2 + text.len();
        if text.len() > TEXT_MAX {
            self.error.get_or_insert(EncodeError::TextTooLong { field, len: text.len() });
        }
    }

    fn rest(&mut self, bytes: &Bytes) {
        self.len += bytes.len();
    }

    fn narrow_seq(&mut self, seq: u64) {
        self.len += 4;
        if seq > u64::from(u32::MAX) {
            self.error.get_or_insert(EncodeError::SeqTooLarge { seq });
        }
    }

    fn stream_missing(&mut self) {
        self.error.get_or_insert(EncodeError::StreamMissing);
    }
}

/// The sink of the second pass. `SizeCounter` has already validated the fields, so the casts cannot truncate.
// Unlike the methods of `BufMut`, `extend_from_slice` is inlined, so an integer needs no call of `memcpy`.
impl Sink for BytesMut {
    fn u8(&mut self, value: u8) {
        self.extend_from_slice(&[value]);
    }

    fn u32(&mut self, value: u32) {
        self.extend_from_slice(&value.to_be_bytes());
    }

    fn u64(&mut self, value: u64) {
        self.extend_from_slice(&value.to_be_bytes());
    }

    fn str16(&mut self, _: &'static str, text: &Text) {
        self.extend_from_slice(&(text.len() as u16).to_be_bytes());
        self.extend_from_slice(text.as_bytes());
    }

    fn rest(&mut self, bytes: &Bytes) {
        self.extend_from_slice(bytes);
    }

    fn narrow_seq(&mut self, seq: u64) {
        self.extend_from_slice(&(seq as u32).to_be_bytes());
    }

    // The first pass has already rejected such a frame, so this is never called.
    fn stream_missing(&mut self) {}
}

#[cfg(test)]
mod tests {
    use alloc::vec;

    use super::*;
    use crate::codes::Setting;
    use crate::frame::StreamFields;

    fn text(len: usize) -> Text {
        Text::try_from(Bytes::from(vec![b'x'; len])).unwrap()
    }

    #[test]
    fn limits_are_inclusive_and_errors_write_nothing() {
        let mut out = BytesMut::from(&b"kept"[..]);
        let refused = encode_disconnect(&Disconnect { text: text(TEXT_MAX + 1), ..Default::default() }, &mut out);
        assert_eq!(refused, Err(EncodeError::TextTooLong { field: "text", len: TEXT_MAX + 1 }));

        let fixed_fields_len = 30;
        let mut recv =
            Recv { payload: Bytes::from(vec![0; FRAME_BODY_MAX - fixed_fields_len + 1]), ..Default::default() };
        let too_large = EncodeError::BodyTooLarge { len: FRAME_BODY_MAX + 1 };
        assert_eq!(encode_recv(&recv, 5, &mut out), Err(too_large));
        recv.message_seq = 1 << 32;
        assert_eq!(encode_recv(&recv, 5, &mut out), Err(EncodeError::SeqTooLarge { seq: 1 << 32 }));
        let ack = SendAck { message_seq: 1 << 32, ..Default::default() };
        assert_eq!(encode_send_ack(&ack, 5, &mut out), Err(EncodeError::SeqTooLarge { seq: 1 << 32 }));
        assert_eq!(out, "kept");

        encode_send_ack(&ack, 6, &mut out).unwrap();
        let before = out.len();
        recv.message_seq = 1;
        recv.payload.truncate(FRAME_BODY_MAX - fixed_fields_len);
        encode_recv(&recv, 5, &mut out).unwrap();
        assert!(out[before..].starts_with(&[0x50, 0x80, 0x80, 0x40]));
        assert_eq!(out.len() - before, FRAME_BODY_MAX + 4);
    }

    #[test]
    fn stream_fields_depend_on_setting_bit_and_version() {
        let mut out = BytesMut::new();
        let mut recv = Recv { setting: Setting::STREAM, ..Default::default() };
        encode_recv(&recv, 1, &mut out).unwrap();
        encode_recv(&recv, 5, &mut out).unwrap();
        out.clear();
        assert_eq!(encode_recv(&recv, 4, &mut out), Err(EncodeError::StreamMissing));
        assert!(out.is_empty());
        recv.stream = Some(StreamFields::default());
        encode_recv(&recv, 4, &mut out).unwrap();
        let len_with_stream = out.split().len();
        recv.setting = Setting::LEGACY_STREAM;
        encode_recv(&recv, 4, &mut out).unwrap();
        assert_eq!(len_with_stream - out.len(), 11);
    }

    #[test]
    fn lengths_are_minimal() {
        for (len, bytes) in [
            (0, &[0x00][..]),
            (127, &[0x7F]),
            (128, &[0x80, 0x01]),
            (321, &[0xC1, 0x02]),
            (16_383, &[0xFF, 0x7F]),
            (16_384, &[0x80, 0x80, 0x01]),
            (FRAME_BODY_MAX, &[0x80, 0x80, 0x40]),
        ] {
            let mut out = BytesMut::new();
            put_length(len, &mut out);
            assert_eq!(out, bytes);
        }
    }
}
