//! The incremental decoder for the binary client protocol (wire-protocol 2.3 to 2.6).
//!
//! A frame consists of a header byte (type and flags), the *Remaining Length* (the size of the body, as a varint) and
//! the body. PING and PONG consist of the header byte only.
//!
//! This module splits a byte stream into frames and parses their headers. The `body` module parses the bodies.

use alloc::vec::Vec;

use bytes::Bytes;

use crate::body;
use crate::codes::{Flags, FrameKind};
use crate::cursor::{ReadError, Reader};
use crate::frame::Frame;
use crate::{FRAME_BODY_MAX, TEXT_MAX};

/// A framing or layout error in received bytes. The decoder cannot resynchronize, so the connection must be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error)]
pub enum Violation {
    /// The frame type is one of the reserved values: 0, 13, 14 or 15.
    #[error("invalid frame type {nibble}")]
    ReservedType {
        /// The high four bits of the header byte.
        nibble: u8,
    },
    /// The Remaining Length varint is longer than four bytes.
    #[error("{kind}: remaining length field is longer than 4 bytes")]
    LengthTooLong {
        /// The type of the invalid frame.
        kind: FrameKind,
    },
    /// The Remaining Length exceeds [`FRAME_BODY_MAX`].
    #[error("{kind}: remaining length {len} exceeds the limit of {FRAME_BODY_MAX} bytes")]
    FrameTooLarge {
        /// The type of the invalid frame.
        kind: FrameKind,
        /// The declared size of the body in bytes.
        len: u32,
    },
    /// The body ends before or inside a required field.
    #[error("{kind}: body is truncated in the field at offset {at}")]
    Truncated {
        /// The type of the invalid frame.
        kind: FrameKind,
        /// Byte offset of the field in the body.
        at: u32,
    },
    /// The length prefix of a string exceeds [`TEXT_MAX`].
    #[error("{kind}: string at body offset {at} exceeds the limit of {TEXT_MAX} bytes")]
    TextTooLong {
        /// The type of the invalid frame.
        kind: FrameKind,
        /// Byte offset of the field in the body.
        at: u32,
    },
    /// A string is not valid UTF-8.
    #[error("{kind}: string at body offset {at} is not valid UTF-8")]
    InvalidUtf8 {
        /// The type of the invalid frame.
        kind: FrameKind,
        /// Byte offset of the field in the body.
        at: u32,
    },
}

impl Violation {
    /// Returns a stable snake_case name of the variant, for use in counters.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Violation::ReservedType { .. } => "reserved_type",
            Violation::LengthTooLong { .. } => "length_too_long",
            Violation::FrameTooLarge { .. } => "frame_too_large",
            Violation::Truncated { .. } => "truncated",
            Violation::TextTooLong { .. } => "text_too_long",
            Violation::InvalidUtf8 { .. } => "invalid_utf8",
        }
    }

    fn in_body(kind: FrameKind, error: ReadError) -> Violation {
        match error {
            ReadError::Truncated { at } => Violation::Truncated { kind, at },
            ReadError::TextTooLong { at } => Violation::TextTooLong { kind, at },
            ReadError::InvalidUtf8 { at } => Violation::InvalidUtf8 { kind, at },
        }
    }
}

/// The parsed fixed header of a frame.
#[derive(Clone, Copy)]
struct Header {
    kind: FrameKind,
    flags: Flags,
    /// Size of the header in bytes, including the Remaining Length.
    header_len: usize,
    /// Size of the header plus the body in bytes.
    frame_len: usize,
}

/// Parses the fixed header (wire-protocol 2.1 and 2.3). Returns `None` if the header is incomplete.
fn parse_header(bytes: &[u8]) -> Result<Option<Header>, Violation> {
    let Some((&first, length_bytes)) = bytes.split_first() else {
        return Ok(None);
    };
    let Some(kind) = FrameKind::from_nibble(first >> 4) else {
        return Err(Violation::ReservedType { nibble: first >> 4 });
    };
    let flags = Flags(first & 0x0F);
    if matches!(kind, FrameKind::Ping | FrameKind::Pong) {
        return Ok(Some(Header { kind, flags, header_len: 1, frame_len: 1 }));
    }
    let mut len = 0_usize;
    for (index, &byte) in length_bytes.iter().take(4).enumerate() {
        len |= usize::from(byte & 0x7F) << (7 * index);
        if byte & 0x80 == 0 {
            if len > FRAME_BODY_MAX {
                return Err(Violation::FrameTooLarge { kind, len: u32::try_from(len).unwrap_or(u32::MAX) });
            }
            // The header byte, plus `index + 1` bytes of the varint.
            let header_len = index + 2;
            return Ok(Some(Header { kind, flags, header_len, frame_len: header_len + len }));
        }
    }
    if length_bytes.len() >= 4 { Err(Violation::LengthTooLong { kind }) } else { Ok(None) }
}

/// Parses the body of `frame`, which must hold exactly one frame, including its header.
fn parse(frame: &Bytes, header: Header, version: u8) -> Result<Frame, Violation> {
    let mut reader = Reader::with_offset(frame, header.header_len);
    body::read(header.kind, header.flags, version, &mut reader).map_err(|error| Violation::in_body(header.kind, error))
}

/// Decodes the first frame in `bytes`. Returns the frame and its size in bytes, or `None` if the frame is incomplete.
///
/// # Errors
///
/// Returns a [`Violation`] if the frame is malformed.
pub fn decode_one(bytes: &Bytes, version: u8) -> Result<Option<(Frame, usize)>, Violation> {
    match parse_header(bytes)? {
        Some(header) if bytes.len() >= header.frame_len => {
            let frame = parse(&bytes.slice(..header.frame_len), header, version)?;
            Ok(Some((frame, header.frame_len)))
        }
        _ => Ok(None),
    }
}

/// Decodes frames from a byte stream that arrives in arbitrary chunks (wire-protocol 2.6).
///
/// Call [`feed`](Self::feed) with a chunk, then call [`next`](Self::next) until it returns `None` or an error.
///
/// A frame that lies within one chunk shares the chunk's memory. A frame that spans chunks is copied into a buffer,
/// which grows with the received bytes rather than with the declared length. The decoder holds no heap memory while
/// nothing is buffered.
#[derive(Clone, Debug)]
pub struct Decoder {
    version: u8,
    /// The start of a frame that spans chunks. Between calls to `next`, this is never a complete frame.
    partial: Vec<u8>,
    /// The unread part of the current chunk, which follows `partial` in the stream.
    chunk: Bytes,
    /// Bytes that were fed before `chunk` was fully read. They follow `chunk` in the stream.
    backlog: Vec<u8>,
    /// The violation that stopped the decoder, if any.
    failed: Option<Violation>,
}

impl Decoder {
    /// Creates a decoder for the given protocol version. Before the version is negotiated, any value works, because
    /// CONNECT has the same layout in all versions.
    #[must_use]
    pub fn new(version: u8) -> Decoder {
        Decoder { version, partial: Vec::new(), chunk: Bytes::new(), backlog: Vec::new(), failed: None }
    }

    /// Sets the protocol version for all frames that `next` has not returned yet, including buffered ones.
    pub fn set_version(&mut self, version: u8) {
        self.version = version;
    }

    /// Returns the protocol version that the decoder uses.
    #[must_use]
    pub fn version(&self) -> u8 {
        self.version
    }

    /// Returns the number of bytes that were fed but not yet returned as frames.
    #[must_use]
    pub fn buffered(&self) -> usize {
        self.partial.len() + self.chunk.len() + self.backlog.len()
    }

    /// Returns the total size in bytes of the partially received frame, according to its header. Returns 0 if there is
    /// no such frame or its header is incomplete.
    #[must_use]
    pub fn declared_len(&self) -> usize {
        parse_header(&self.partial).ok().flatten().map_or(0, |header| header.frame_len)
    }

    /// Appends received bytes to the input. The bytes are copied only if earlier input is still waiting for `next`.
    /// Does nothing after `next` has returned a [`Violation`].
    pub fn feed(&mut self, bytes: Bytes) {
        if self.failed.is_some() {
            return;
        }
        if self.chunk.is_empty() && self.backlog.is_empty() {
            self.chunk = bytes;
        } else {
            self.backlog.extend_from_slice(&bytes);
        }
    }

    /// Returns the next frame, or `None` if more bytes are needed.
    ///
    /// # Errors
    ///
    /// Returns a [`Violation`] if the frame is malformed. All later calls return the same violation.
    #[allow(clippy::should_implement_trait, reason = "unlike an iterator, the decoder resumes after `feed`")]
    pub fn next(&mut self) -> Result<Option<Frame>, Violation> {
        if let Some(violation) = self.failed {
            return Err(violation);
        }
        let result = self.advance();
        if let Err(violation) = result {
            *self = Decoder { failed: Some(violation), ..Decoder::new(self.version) };
        }
        result
    }

    fn advance(&mut self) -> Result<Option<Frame>, Violation> {
        loop {
            if self.chunk.is_empty() {
                self.chunk = Bytes::from(core::mem::take(&mut self.backlog));
                if self.chunk.is_empty() {
                    return Ok(None);
                }
            }
            if self.partial.is_empty() {
                match parse_header(&self.chunk)? {
                    Some(header) if self.chunk.len() >= header.frame_len => {
                        let frame = self.take_chunk(header.frame_len);
                        return parse(&frame, header, self.version).map(Some);
                    }
                    header => self.buffer_partial(self.chunk.len(), header),
                }
            } else {
                let header = parse_header(&self.partial)?;
                // An incomplete header is copied one byte at a time. Its length is not known in advance, and copying
                // more could take bytes of the next frame.
                let missing = header.map_or(1, |header| header.frame_len - self.partial.len());
                self.buffer_partial(missing.min(self.chunk.len()), header);
            }
            match parse_header(&self.partial)? {
                Some(header) if self.partial.len() == header.frame_len => {
                    let frame = Bytes::from(core::mem::take(&mut self.partial));
                    return parse(&frame, header, self.version).map(Some);
                }
                _ => {}
            }
        }
    }

    /// Removes and returns the first `len` bytes of the chunk. If no bytes remain, the decoder drops its reference to
    /// the chunk's memory.
    fn take_chunk(&mut self, len: usize) -> Bytes {
        if len == self.chunk.len() { core::mem::take(&mut self.chunk) } else { self.chunk.split_to(len) }
    }

    /// Moves `len` bytes from the chunk to the end of `partial`. The capacity of `partial` grows to at most twice the
    /// number of bytes that it holds. A header that declares a large frame therefore cannot cause a large allocation by
    /// itself.
    fn buffer_partial(&mut self, len: usize, header: Option<Header>) {
        let bytes = self.take_chunk(len);
        let needed = self.partial.len() + bytes.len();
        if needed > self.partial.capacity() {
            let frame_len = header.map_or(needed, |header| header.frame_len);
            self.partial.reserve_exact(frame_len.min(2 * needed) - self.partial.len());
        }
        self.partial.extend_from_slice(&bytes);
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::ToString;
    use alloc::vec;

    use super::*;

    fn drain(decoder: &mut Decoder) -> Vec<Frame> {
        let mut frames = Vec::new();
        while let Some(frame) = decoder.next().unwrap() {
            frames.push(frame);
        }
        frames
    }

    fn is_heap_free(decoder: &Decoder) -> bool {
        decoder.partial.capacity() == 0 && decoder.backlog.capacity() == 0 && decoder.chunk.is_empty()
    }

    const RECVACK: [u8; 14] = [0x62, 12, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 42];

    #[test]
    fn complete_frames_share_chunk_memory() {
        let mut bytes = vec![0x70];
        bytes.extend_from_slice(&[0xC0, 16, 0, 1, b'i', 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, b'{', b' ', b'}']);
        let chunk = Bytes::from(bytes);
        let mut decoder = Decoder::new(5);
        decoder.feed(chunk.clone());
        let frames = drain(&mut decoder);
        let [Frame::Ping, Frame::Event(event)] = &frames[..] else { panic!("{frames:?}") };
        assert_eq!(event.id, "i");
        assert_eq!(event.data.as_ptr(), chunk[16..].as_ptr());
        assert!(is_heap_free(&decoder));
        drop(frames);
        assert!(chunk.is_unique(), "the decoder must release the chunk");
    }

    #[test]
    fn reassembled_frame_frees_buffer() {
        let mut decoder = Decoder::new(5);
        for (index, byte) in RECVACK.iter().enumerate() {
            assert_eq!(decoder.buffered(), index);
            decoder.feed(Bytes::copy_from_slice(&[*byte]));
            let frames = drain(&mut decoder);
            assert_eq!(frames.len(), usize::from(index + 1 == RECVACK.len()));
        }
        assert!(is_heap_free(&decoder));
    }

    #[test]
    fn declared_length_is_not_preallocated() {
        let mut decoder = Decoder::new(5);
        decoder.feed(Bytes::from_static(&[0x30, 0x80, 0x80, 0x40, 1, 2, 3]));
        assert_eq!(decoder.next(), Ok(None));
        assert_eq!(decoder.partial.capacity(), 14);
        assert_eq!(decoder.declared_len(), FRAME_BODY_MAX + 4);
        for fed in 8..100_000_usize {
            decoder.feed(Bytes::from_static(&[0]));
            assert_eq!(decoder.next(), Ok(None));
            assert!(decoder.buffered() == fed && decoder.partial.capacity() <= 2 * fed);
        }
        decoder.feed(Bytes::from(vec![0; FRAME_BODY_MAX + 4 - decoder.buffered() - 1]));
        assert_eq!(decoder.next(), Ok(None));
        assert_eq!(decoder.partial.capacity(), FRAME_BODY_MAX + 4);
        decoder.feed(Bytes::from_static(&[0, 0x70]));
        assert!(matches!(decoder.next(), Ok(Some(Frame::Send(_)))));
        assert_eq!(decoder.next(), Ok(Some(Frame::Ping)));
        assert!(is_heap_free(&decoder));
    }

    #[test]
    fn chunks_may_be_fed_ahead_of_reading() {
        let mut decoder = Decoder::new(5);
        let stream = [&RECVACK[..], &[0x70], &RECVACK[..]].concat();
        for chunk in stream.chunks(3) {
            decoder.feed(Bytes::copy_from_slice(chunk));
        }
        assert_eq!(decoder.buffered(), stream.len());
        let kinds: Vec<_> = drain(&mut decoder).iter().map(Frame::kind).collect();
        assert_eq!(kinds, [FrameKind::RecvAck, FrameKind::Ping, FrameKind::RecvAck]);
        assert!(is_heap_free(&decoder));
    }

    #[test]
    fn paused_reader_preserves_frame_order() {
        let mut decoder = Decoder::new(5);
        let stream = [&[0x70, 0x80], &RECVACK[..], &[0x80, 0x70]].concat();
        let mut kinds = Vec::new();
        for chunk in stream.chunks(4) {
            decoder.feed(Bytes::copy_from_slice(chunk));
            kinds.extend(decoder.next().unwrap().iter().map(Frame::kind));
        }
        kinds.extend(drain(&mut decoder).iter().map(Frame::kind));
        use FrameKind::{Ping, Pong, RecvAck};
        assert_eq!(kinds, [Ping, Pong, RecvAck, Pong, Ping]);
        assert!(is_heap_free(&decoder));

        // The current chunk ends at a frame boundary while the backlog is not empty.
        decoder.feed(Bytes::from_static(&[0x70]));
        decoder.feed(Bytes::from_static(&[0x80]));
        assert_eq!(decoder.next(), Ok(Some(Frame::Ping)));
        decoder.feed(Bytes::from_static(&[0x70]));
        assert_eq!(drain(&mut decoder), [Frame::Pong, Frame::Ping]);
    }

    #[test]
    fn split_header_does_not_consume_next_frame() {
        let truncated = Violation::Truncated { kind: FrameKind::Disconnect, at: 0 };
        let mut decoder = Decoder::new(5);
        decoder.feed(Bytes::from_static(&[0x70, 0x90]));
        assert_eq!(decoder.next(), Ok(Some(Frame::Ping)));
        assert_eq!(decoder.next(), Ok(None));
        decoder.feed(Bytes::from_static(&[0x00, 0x70, 0x70]));
        assert_eq!(decoder.next(), Err(truncated));
    }

    #[test]
    fn violation_is_final_and_follows_earlier_frames() {
        let mut decoder = Decoder::new(5);
        decoder.feed(Bytes::from_static(&[0x7F, 0x80, 0x00, 0x70]));
        assert_eq!(decoder.next(), Ok(Some(Frame::Ping)));
        assert_eq!(decoder.next(), Ok(Some(Frame::Pong)));
        let violation = Violation::ReservedType { nibble: 0 };
        assert_eq!(decoder.next(), Err(violation));
        decoder.feed(Bytes::from_static(&[0x70]));
        assert_eq!(decoder.next(), Err(violation));
        assert_eq!((decoder.buffered(), decoder.version()), (0, 5));
        assert!(is_heap_free(&decoder));
        assert_eq!(violation.to_string(), "invalid frame type 0");
    }

    #[test]
    fn version_change_applies_to_buffered_frames() {
        let mut decoder = Decoder::new(5);
        let mut long = RECVACK.to_vec();
        long[1] = 16;
        long.extend_from_slice(&[0, 0, 0, 7]);
        decoder.feed(Bytes::from([&RECVACK[..], &long[..]].concat()));
        let Ok(Some(Frame::RecvAck(first))) = decoder.next() else { panic!("expected a RECVACK") };
        decoder.set_version(6);
        let Ok(Some(Frame::RecvAck(second))) = decoder.next() else { panic!("expected a RECVACK") };
        assert_eq!((first.message_seq, second.message_seq), (42, (42 << 32) | 7));
    }

    #[test]
    fn remaining_length_is_validated() {
        let kind = FrameKind::Send;
        let one = |bytes: &'static [u8]| decode_one(&Bytes::from_static(bytes), 5);
        assert_eq!(one(&[]), Ok(None));
        assert_eq!(one(&[0x30, 0x80, 0x80, 0x80]), Ok(None));
        assert_eq!(one(&[0x30, 0x80, 0x80, 0x80, 0x80]), Err(Violation::LengthTooLong { kind }));
        assert_eq!(one(&[0x30, 0x81, 0x80, 0x40]), Err(Violation::FrameTooLarge { kind, len: 1_048_577 }));
        assert_eq!(one(&[0x30, 0xFF, 0xFF, 0xFF, 0x7F]), Err(Violation::FrameTooLarge { kind, len: 268_435_455 }));
        assert_eq!(one(&[0x30, 0x80, 0x80, 0xC0, 0x00]), Ok(None));
        assert_eq!(one(&[0x30, 0x00]), Err(Violation::Truncated { kind, at: 0 }));
    }
}
