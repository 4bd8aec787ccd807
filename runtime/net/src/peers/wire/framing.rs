//! Messages in a stream of bytes, as gRPC frames them: a zero (not compressed), the length (u32, big-endian), the bytes.

use crate::peers::{FRAME_MAX, HANDSHAKE_MAX};
use bytes::{Buf, BufMut, Bytes, BytesMut};

const HEAD: usize = 5;

/// Bytes of a stream that are no whole message yet. They take the room of what has arrived, not of what was announced.
#[derive(Debug)]
pub(in crate::peers) struct Arrived {
    bytes: BytesMut,
    message_max: usize,
}

impl Arrived {
    /// For a stream whose other side has proved nothing yet: its messages are those of the handshake.
    pub fn new() -> Self {
        Self { bytes: BytesMut::new(), message_max: HANDSHAKE_MAX }
    }

    /// From now on messages of all sizes are taken.
    pub fn prove(&mut self) {
        self.message_max = FRAME_MAX;
    }

    pub fn push(&mut self, data: &[u8]) {
        self.bytes.extend_from_slice(data);
    }

    /// The next whole message.
    ///
    /// # Errors
    /// It cannot be one; says why.
    pub fn message(&mut self) -> Result<Option<Bytes>, String> {
        let Some([compressed, length @ ..]) = self.bytes.first_chunk::<HEAD>() else { return Ok(None) };
        if *compressed != 0 {
            return Err("a compressed message".to_owned());
        }
        let length = u32::from_be_bytes(*length) as usize;
        if length > self.message_max {
            return Err(format!("a message of {length} bytes, and {} are the most", self.message_max));
        }
        if self.bytes.len() < HEAD + length {
            return Ok(None);
        }
        self.bytes.advance(HEAD);
        Ok(Some(self.bytes.split_to(length).freeze()))
    }
}

/// Adds a message to what leaves.
pub(super) fn frame(to: &mut BytesMut, message: &[u8]) {
    to.reserve(HEAD + message.len());
    to.put_u8(0);
    // The queues take no message that is longer than the other side takes.
    to.put_u32(message.len() as u32);
    to.put_slice(message);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_come_back_however_they_are_cut() {
        let mut sent = BytesMut::new();
        for message in [&b"one"[..], b"", b"three"] {
            frame(&mut sent, message);
        }
        assert_eq!(sent[..8], *b"\0\0\0\0\x03one");
        for size in 1..=sent.len() {
            let (mut arrived, mut got) = (Arrived::new(), Vec::new());
            for part in sent.chunks(size) {
                arrived.push(part);
                while let Some(message) = arrived.message().unwrap() {
                    got.push(message);
                }
            }
            assert_eq!(got, [&b"one"[..], b"", b"three"]);
        }
    }

    #[test]
    fn an_announced_size_is_judged_by_its_head() {
        let announced = |length: usize| {
            let mut arrived = Arrived::new();
            arrived.push(&[0]);
            arrived.push(&(length as u32).to_be_bytes());
            arrived
        };
        assert_eq!(announced(HANDSHAKE_MAX).message(), Ok(None));
        assert!(announced(HANDSHAKE_MAX + 1).message().is_err());
        let mut known = announced(FRAME_MAX);
        known.prove();
        assert_eq!(known.message(), Ok(None));
        assert!(known.bytes.capacity() < 1024, "room for what was only announced");
        let mut known = announced(FRAME_MAX + 1);
        known.prove();
        assert!(known.message().is_err());
        let mut compressed = Arrived::new();
        compressed.push(&[1, 0, 0, 0, 0]);
        assert!(compressed.message().is_err());
    }
}
