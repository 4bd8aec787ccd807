//! Decodes a client's WebSocket frames.
//!
//! The reactor (a shard's event loop) reads chunks of bytes from the socket. The decoder feeds them to a *context*:
//! tungstenite's `WebSocketContext`, which implements the protocol without owning a socket.

use bytes::Bytes;
use std::io::{self, Cursor, Read, Write};
use tungstenite::protocol::frame::FrameHeader;
use tungstenite::protocol::frame::coding::{CloseCode, OpCode};
use tungstenite::protocol::{Role, WebSocketConfig, WebSocketContext};
use tungstenite::{Error, Message};
use wukong_api::limits;

/// Size in bytes of the context's read buffer. The context takes at most this many bytes from a chunk at a time.
const READ_BUFFER_BYTES: usize = 1024;
/// A decoder is not reused after a frame that is longer than this, because the decoder's buffer never shrinks.
const REUSABLE_FRAME_BYTES_MAX: u64 = 64 * 1024;
/// Maximum size of a client's frame header: 2 fixed bytes, 8 bytes of length and 4 bytes of mask.
const HEADER_BYTES_MAX: usize = 14;

/// A decoded WebSocket message, control frame or error.
#[derive(Debug, PartialEq, Eq)]
pub enum Event {
    /// The payload of a text or binary message. It shares the decoder's buffer.
    Data(Bytes),
    /// A ping. Holds the encoded pong frame to send in response.
    Ping(Vec<u8>),
    /// A pong. It needs no response, but shows that the peer is alive.
    Pong,
    /// A close frame. Holds the encoded close frame to send in response.
    Close(Vec<u8>),
    /// The peer violated the protocol. The connection must be closed with this code.
    Violation(CloseCode),
}

/// Decodes the WebSocket frames of a client. A decoder has no client state between messages, so several clients can use
/// it one after another.
#[derive(Debug)]
pub struct Decoder {
    context: WebSocketContext,
    position: FramePosition,
    /// The current message size limit in bytes.
    message_bytes_max: usize,
}

impl Default for Decoder {
    fn default() -> Self {
        // Do not assemble a message that the state machine would reject as too long.
        let message_bytes_max = limits::INBOUND_BYTES_MAX;
        let config = WebSocketConfig::default()
            .read_buffer_size(READ_BUFFER_BYTES)
            .write_buffer_size(0)
            .max_message_size(Some(message_bytes_max))
            .max_frame_size(Some(message_bytes_max));
        Self {
            context: WebSocketContext::new(Role::Server, Some(config)),
            position: FramePosition::default(),
            message_bytes_max,
        }
    }
}

impl Decoder {
    /// Selects the message size limit, which is lower for unauthenticated clients. A frame above the limit is rejected
    /// as soon as its header arrives.
    pub fn set_unauthenticated(&mut self, unauthenticated: bool) {
        let max = if unauthenticated { limits::UNAUTHENTICATED_BYTES_MAX } else { limits::INBOUND_BYTES_MAX };
        if self.message_bytes_max != max {
            self.message_bytes_max = max;
            self.context.set_config(|c| {
                c.max_message_size = Some(max);
                c.max_frame_size = Some(max);
            });
        }
    }

    /// Decodes `bytes` and returns an event for each message or control frame that is now complete.
    ///
    /// The caller must exhaust the iterator, unless it yields [`Event::Close`] or [`Event::Violation`]. After either of
    /// these events, the caller must stop and discard the decoder.
    pub fn decode<'a>(&'a mut self, bytes: &'a [u8]) -> impl Iterator<Item = Event> + 'a {
        self.position.advance(bytes);
        let mut chunk = ChunkIo { unread: bytes, output: Vec::new() };
        std::iter::from_fn(move || next_event(&mut self.context, &mut chunk))
    }

    /// Returns `true` if the last chunk ended at a message boundary, so that dropping the decoder loses no data.
    #[inline]
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.position.remaining == 0 && self.position.header_len == 0 && !self.position.in_message
    }

    /// Returns `true` if the decoder is idle and its buffer is small, so that the decoder can be kept and used for any
    /// client.
    #[inline]
    #[must_use]
    pub fn is_reusable(&self) -> bool {
        self.is_idle() && self.position.longest_frame <= REUSABLE_FRAME_BYTES_MAX
    }
}

fn next_event(context: &mut WebSocketContext, chunk: &mut ChunkIo<'_>) -> Option<Event> {
    let event = match context.read(chunk) {
        Ok(message @ (Message::Text(_) | Message::Binary(_))) => Event::Data(message.into_data()),
        Ok(Message::Ping(_)) => match context.flush(chunk) {
            Ok(()) => Event::Ping(std::mem::take(&mut chunk.output)),
            Err(e) => Event::Violation(close_code(&e)),
        },
        // Tungstenite never returns `Message::Frame` from a read.
        Ok(Message::Pong(_) | Message::Frame(_)) => Event::Pong,
        Ok(Message::Close(_)) => match context.flush(chunk) {
            Ok(()) | Err(Error::ConnectionClosed) => Event::Close(std::mem::take(&mut chunk.output)),
            Err(e) => Event::Violation(close_code(&e)),
        },
        Err(Error::Io(e)) if e.kind() == io::ErrorKind::WouldBlock => return None,
        Err(e) => Event::Violation(close_code(&e)),
    };
    Some(event)
}

fn close_code(error: &Error) -> CloseCode {
    match error {
        Error::Utf8(_) => CloseCode::Invalid,
        Error::Capacity(_) => CloseCode::Size,
        _ => CloseCode::Protocol,
    }
}

/// An in-memory socket for the context. Reads return the received chunk, and writes collect the context's responses.
struct ChunkIo<'a> {
    unread: &'a [u8],
    output: Vec<u8>,
}

impl Read for ChunkIo<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        if self.unread.is_empty() { Err(io::ErrorKind::WouldBlock.into()) } else { self.unread.read(buf) }
    }
}

impl Write for ChunkIo<'_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        self.output.write(buf)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Tracks frame and message boundaries in the received bytes.
///
/// Tungstenite does not expose whether its context holds a partial message. Without that information, every connection
/// would have to keep a context and its buffer.
#[derive(Debug, Default)]
struct FramePosition {
    /// The bytes of an incomplete frame header. The first `header_len` bytes are valid.
    header: [u8; HEADER_BYTES_MAX],
    header_len: usize,
    /// Number of payload bytes of the current frame that have not arrived yet.
    remaining: u64,
    /// Whether the last data frame was a non-final fragment of its message.
    in_message: bool,
    /// The largest payload length seen so far, in bytes.
    longest_frame: u64,
}

impl FramePosition {
    fn advance(&mut self, mut bytes: &[u8]) {
        loop {
            let skipped = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(bytes.len());
            self.remaining -= skipped as u64;
            bytes = &bytes[skipped..];
            if bytes.is_empty() {
                return;
            }
            let before = self.header_len;
            let copied = bytes.len().min(HEADER_BYTES_MAX - before);
            self.header_len += copied;
            self.header[before..self.header_len].copy_from_slice(&bytes[..copied]);
            let mut cursor = Cursor::new(&self.header[..self.header_len]);
            // If the header is incomplete, all of `bytes` has been copied to `self.header`, so there is nothing more to
            // do. If the header is invalid, the context will report the error.
            let Ok(Some((header, len))) = FrameHeader::parse(&mut cursor) else { return };
            bytes = &bytes[cursor.position() as usize - before..];
            self.header_len = 0;
            self.remaining = len;
            self.longest_frame = self.longest_frame.max(len);
            if let OpCode::Data(_) = header.opcode {
                self.in_message = !header.is_final;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reactor::ws::data_header;

    const FIN: u8 = 0x80;
    const TEXT: u8 = 0x1;
    const BINARY: u8 = 0x2;
    const CLOSE: u8 = 0x8;
    const PING: u8 = 0x9;
    const PONG: u8 = 0xA;
    const MASKED: u8 = 0x80;

    /// Builds a masked client frame.
    fn client_frame(first_byte: u8, payload: &[u8]) -> Vec<u8> {
        let mut out = data_header(payload).as_bytes().to_vec();
        out[0] = first_byte;
        out[1] |= MASKED;
        let mask = [0xA1, 0x02, 0x73, 0x44];
        out.extend_from_slice(&mask);
        out.extend(payload.iter().zip(mask.iter().cycle()).map(|(b, m)| b ^ m));
        out
    }

    /// Decodes `bytes` in chunks. Returns all events up to and including the first one that closes the connection.
    fn decode(bytes: &[u8], chunk_size: usize) -> Vec<Event> {
        let (mut decoder, mut events) = (Decoder::default(), Vec::new());
        for chunk in bytes.chunks(chunk_size) {
            for event in decoder.decode(chunk) {
                let is_last = matches!(event, Event::Close(_) | Event::Violation(_));
                events.push(event);
                if is_last {
                    return events;
                }
            }
        }
        events
    }

    fn last_event(frames: &[Vec<u8>]) -> Option<Event> {
        let bytes = frames.concat();
        let mut events = decode(&bytes, bytes.len());
        assert_eq!(events, decode(&bytes, 1));
        assert_eq!(events, decode(&bytes, 3));
        events.pop()
    }

    #[test]
    fn messages_are_decoded_with_any_chunk_size() {
        let big = vec![7_u8; 70_000];
        let bytes = [
            client_frame(FIN | BINARY, b"one"),
            client_frame(TEXT, "群".as_bytes().split_at(1).0),
            client_frame(FIN | PING, b"are you there"),
            client_frame(FIN, "群".as_bytes().split_at(1).1),
            client_frame(FIN | BINARY, b""),
            client_frame(FIN | PONG, b""),
            client_frame(FIN | BINARY, &big),
            client_frame(FIN | BINARY, &big[..300]),
            client_frame(FIN | CLOSE, &[0x03, 0xE8, b'x']),
        ]
        .concat();
        for chunk_size in [1, 2, 3, 7, 64, 4_096, bytes.len()] {
            let expected = [
                Event::Data(Bytes::from_static(b"one")),
                Event::Ping([b"\x8A\x0D".as_slice(), b"are you there"].concat()),
                Event::Data("群".into()),
                Event::Data(Bytes::new()),
                Event::Pong,
                Event::Data(big.clone().into()),
                Event::Data(big[..300].to_vec().into()),
                Event::Close(b"\x88\x03\x03\xE8x".to_vec()),
            ];
            assert!(decode(&bytes, chunk_size) == expected, "chunk size {chunk_size}");
        }
    }

    #[test]
    fn protocol_violations_are_rejected() {
        let mut unmasked = client_frame(FIN | BINARY, b"x");
        unmasked[1] &= !MASKED;
        let cases: &[&[Vec<u8>]] = &[
            &[unmasked],
            &[client_frame(FIN | 0x40 | BINARY, b"x")],
            &[client_frame(FIN | 0x3, b"x")],
            &[client_frame(FIN | 0xB, b"x")],
            &[client_frame(PING, b"x")],
            &[client_frame(FIN | PING, &[0; 126])],
            &[client_frame(FIN, b"x")],
            &[client_frame(BINARY, b"x"), client_frame(FIN | TEXT, b"y")],
            &[client_frame(FIN | CLOSE, b"x")],
        ];
        for frames in cases {
            assert_eq!(last_event(frames), Some(Event::Violation(CloseCode::Protocol)), "{frames:x?}");
        }
        let invalid = Some(Event::Violation(CloseCode::Invalid));
        assert_eq!(last_event(&[client_frame(FIN | TEXT, b"\xff")]), invalid);
        assert_eq!(last_event(&[client_frame(TEXT, b"\xe7"), client_frame(FIN, b"")]), invalid);
        assert_eq!(last_event(&[client_frame(FIN | CLOSE, b"\x03\xe8\xff")]), invalid);
        assert_eq!(last_event(&[client_frame(FIN | CLOSE, b"")]), Some(Event::Close(vec![0x88, 0])));
        // 1005 is a reserved code that a peer must not send.
        let Some(Event::Close(close_frame)) = last_event(&[client_frame(FIN | CLOSE, &1005_u16.to_be_bytes())]) else {
            panic!()
        };
        assert_eq!((close_frame[0], &close_frame[2..4]), (0x88, &1002_u16.to_be_bytes()[..]));
    }

    #[test]
    fn oversized_message_is_rejected_from_its_header() {
        let max = limits::INBOUND_BYTES_MAX;
        let too_long = |len: u64| [&[0x82, 0xFF], &len.to_be_bytes()[..], &[1, 2, 3, 4]].concat();
        let refused = Some(Event::Violation(CloseCode::Size));
        assert_eq!(last_event(&[too_long(max as u64 + 1)]), refused);
        assert_eq!(last_event(&[too_long(u64::MAX)]), refused);
        let half = vec![0; max / 2 + 1];
        let bytes = [client_frame(BINARY, &half), client_frame(FIN, &half)].concat();
        assert_eq!(decode(&bytes, 65_536), [Event::Violation(CloseCode::Size)]);
        let longest = vec![5; max];
        assert!(decode(&client_frame(FIN | BINARY, &longest), 65_536) == [Event::Data(longest.into())]);
    }

    #[test]
    fn message_size_limit_is_lower_before_login() {
        let max = limits::UNAUTHENTICATED_BYTES_MAX;
        let (longest, longer) =
            (client_frame(FIN | BINARY, &vec![1; max]), client_frame(FIN | BINARY, &vec![1; max + 1]));
        let mut decoder = Decoder::default();
        decoder.set_unauthenticated(true);
        assert_eq!(decoder.decode(&longest).count(), 1);
        decoder.set_unauthenticated(false);
        assert_eq!(decoder.decode(&longer).count(), 1);
        decoder.set_unauthenticated(true);
        assert_eq!(decoder.decode(&longer[..8]).next(), Some(Event::Violation(CloseCode::Size)));
        // The limit applies to the sum of a message's fragments.
        let mut decoder = Decoder::default();
        decoder.set_unauthenticated(true);
        assert_eq!(decoder.decode(&client_frame(BINARY, &vec![1; max])).count(), 0);
        assert_eq!(decoder.decode(&client_frame(FIN, b"x")).next(), Some(Event::Violation(CloseCode::Size)));
    }

    #[test]
    fn decoder_is_idle_only_between_messages() {
        let messages = [
            client_frame(FIN | BINARY, &[1; 200]),
            [client_frame(TEXT, b"a"), client_frame(FIN | PING, b""), client_frame(0, b"b"), client_frame(FIN, b"c")]
                .concat(),
            client_frame(FIN | BINARY, b""),
        ];
        let mut decoder = Decoder::default();
        for message in &messages {
            for (index, byte) in message.iter().enumerate() {
                decoder.decode(&[*byte]).for_each(drop);
                assert_eq!(decoder.is_idle(), index + 1 == message.len(), "byte {index} of {message:x?}");
            }
        }
        assert!(decoder.is_reusable());
        decoder.decode(&client_frame(FIN | BINARY, &vec![1; REUSABLE_FRAME_BYTES_MAX as usize + 1])).for_each(drop);
        assert!(decoder.is_idle() && !decoder.is_reusable());
    }
}
