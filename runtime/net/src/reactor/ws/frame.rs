//! Encodes the WebSocket frames that the server sends.

use std::io::Cursor;
use tungstenite::Utf8Bytes;
use tungstenite::protocol::CloseFrame;
use tungstenite::protocol::frame::coding::{CloseCode, Data, OpCode};
use tungstenite::protocol::frame::{Frame, FrameHeader};

/// Maximum size of an unmasked frame header: 2 fixed bytes and 8 bytes of length.
const HEADER_BYTES_MAX: usize = 10;

/// The encoded header of a frame that the server sends.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EncodedHeader {
    bytes: [u8; HEADER_BYTES_MAX],
    len: u8,
}

impl EncodedHeader {
    /// Returns the header bytes. The default header is empty.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// Returns the header for sending `body` as a single-frame message.
///
/// The message type is text if `body` starts with `{`, which marks a JSON document, and binary otherwise. In WuKongIM's
/// binary protocol, only a PING packet could start with that byte, and the server never sends that packet.
#[inline]
#[must_use]
pub fn data_header(body: &[u8]) -> EncodedHeader {
    let data = if body.first() == Some(&b'{') { Data::Text } else { Data::Binary };
    let header = FrameHeader { opcode: OpCode::Data(data), ..FrameHeader::default() };
    let mut cursor = Cursor::new([0; HEADER_BYTES_MAX]);
    header.format(body.len() as u64, &mut cursor).expect("the buffer fits the longest header");
    EncodedHeader { len: cursor.position() as u8, bytes: cursor.into_inner() }
}

/// An encoded ping frame with an empty payload.
pub const PING_FRAME: &[u8] = &[0x89, 0];

/// Encodes a close frame with `code` and an empty reason.
#[must_use]
pub fn close_frame(code: CloseCode) -> Vec<u8> {
    let mut out = Vec::new();
    let frame = Frame::close(Some(CloseFrame { code, reason: Utf8Bytes::default() }));
    frame.format(&mut out).expect("writing to a Vec cannot fail");
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn headers_use_shortest_length_encoding() {
        for (len, expected) in [(0, 2), (125, 2), (126, 4), (65_535, 4), (65_536, 10)] {
            assert_eq!(data_header(&vec![0; len]).as_bytes().len(), expected);
        }
        assert_eq!(data_header(&[0x50; 300]).as_bytes(), [0x82, 126, 1, 44]);
        assert_eq!(data_header(&[0x50; 70_000]).as_bytes(), [0x82, 127, 0, 0, 0, 0, 0, 1, 0x11, 0x70]);
        assert_eq!(data_header(b"{}").as_bytes(), [0x81, 2]);
        assert_eq!(EncodedHeader::default().as_bytes(), [0; 0]);
    }

    #[test]
    fn close_frame_contains_close_code() {
        assert_eq!(close_frame(CloseCode::Normal), [0x88, 2, 0x03, 0xE8]);
    }
}
