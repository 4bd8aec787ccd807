//! The gRPC message framing: a zero byte (not compressed), the length as a big-endian `u32`, and the message bytes.

use crate::peers::{FRAME_MAX, HANDSHAKE_MAX};
use bytes::{Buf, BufMut, Bytes, BytesMut};

const HEADER_BYTES: usize = 5;

/// Splits a byte stream into messages. The buffer grows with the bytes received, not with the length that a header
/// announces.
#[derive(Debug)]
pub(in crate::peers) struct MessageDecoder {
    buffer: BytesMut,
    message_bytes_max: usize,
}

impl MessageDecoder {
    /// Creates a decoder for an unauthenticated stream, which accepts messages of at most [`HANDSHAKE_MAX`] bytes.
    pub fn new() -> Self {
        Self { buffer: BytesMut::new(), message_bytes_max: HANDSHAKE_MAX }
    }

    /// Raises the message size limit to [`FRAME_MAX`].
    pub fn mark_authenticated(&mut self) {
        self.message_bytes_max = FRAME_MAX;
    }

    pub fn push(&mut self, data: &[u8]) {
        self.buffer.extend_from_slice(data);
    }

    /// Returns the next complete message, or `None` if more bytes are needed.
    ///
    /// # Errors
    /// Fails if the message is compressed or exceeds the size limit.
    pub fn next_message(&mut self) -> Result<Option<Bytes>, String> {
        let Some([compressed, length @ ..]) = self.buffer.first_chunk::<HEADER_BYTES>() else { return Ok(None) };
        if *compressed != 0 {
            return Err("compressed messages are not supported".to_owned());
        }
        let length = u32::from_be_bytes(*length) as usize;
        if length > self.message_bytes_max {
            return Err(format!("a message of {length} bytes exceeds the limit of {} bytes", self.message_bytes_max));
        }
        if self.buffer.len() < HEADER_BYTES + length {
            return Ok(None);
        }
        self.buffer.advance(HEADER_BYTES);
        Ok(Some(self.buffer.split_to(length).freeze()))
    }
}

/// Appends `message` and its header to `out`.
pub(super) fn encode_message(out: &mut BytesMut, message: &[u8]) {
    out.reserve(HEADER_BYTES + message.len());
    out.put_u8(0);
    // The cast does not truncate: senders keep messages within the receiver's limit, `FRAME_MAX`.
    out.put_u32(message.len() as u32);
    out.put_slice(message);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_round_trip_with_any_chunk_size() {
        let mut sent = BytesMut::new();
        for message in [&b"one"[..], b"", b"three"] {
            encode_message(&mut sent, message);
        }
        assert_eq!(sent[..8], *b"\0\0\0\0\x03one");
        for size in 1..=sent.len() {
            let (mut decoder, mut decoded) = (MessageDecoder::new(), Vec::new());
            for chunk in sent.chunks(size) {
                decoder.push(chunk);
                while let Some(message) = decoder.next_message().unwrap() {
                    decoded.push(message);
                }
            }
            assert_eq!(decoded, [&b"one"[..], b"", b"three"]);
        }
    }

    #[test]
    fn message_size_is_checked_from_header() {
        let with_length_header = |length: usize| {
            let mut decoder = MessageDecoder::new();
            decoder.push(&[0]);
            decoder.push(&(length as u32).to_be_bytes());
            decoder
        };
        assert_eq!(with_length_header(HANDSHAKE_MAX).next_message(), Ok(None));
        assert!(with_length_header(HANDSHAKE_MAX + 1).next_message().is_err());
        let mut authenticated = with_length_header(FRAME_MAX);
        authenticated.mark_authenticated();
        assert_eq!(authenticated.next_message(), Ok(None));
        assert!(authenticated.buffer.capacity() < 1024, "allocated memory for bytes that were only announced");
        let mut authenticated = with_length_header(FRAME_MAX + 1);
        authenticated.mark_authenticated();
        assert!(authenticated.next_message().is_err());
        let mut compressed = MessageDecoder::new();
        compressed.push(&[1, 0, 0, 0, 0]);
        assert!(compressed.next_message().is_err());
    }
}
