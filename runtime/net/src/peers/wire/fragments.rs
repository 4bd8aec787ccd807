//! Splits the messages of a stream into fragments, and reassembles them.
//!
//! The message size limit rises from [`HANDSHAKE_MAX`] to [`FRAME_MAX`] when the peer authenticates. Tonic cannot
//! change its limit during a stream, so it carries small fragments, and this module enforces the message limit.

use super::ReceiveError;
use crate::peers::{FRAME_MAX, HANDSHAKE_MAX};
use bytes::{Bytes, BytesMut};

/// Maximum number of message bytes in one fragment.
pub(super) const FRAGMENT_BYTES_MAX: usize = 32 * 1024;

/// Removes the next fragment from the start of `message`. Also returns whether more fragments follow.
pub(super) fn split_fragment(message: &mut Bytes) -> (Bytes, bool) {
    let more = message.len() > FRAGMENT_BYTES_MAX;
    (if more { message.split_to(FRAGMENT_BYTES_MAX) } else { std::mem::take(message) }, more)
}

/// Joins the received fragments of a stream into messages.
#[derive(Debug)]
pub(in crate::peers) struct Reassembler {
    /// The fragments of the incomplete message.
    partial: BytesMut,
    /// The length of the last message that had several fragments.
    last_len: usize,
    message_bytes_max: usize,
}

impl Reassembler {
    /// Creates a reassembler for an unauthenticated stream, which accepts messages of at most [`HANDSHAKE_MAX`] bytes.
    pub fn new() -> Self {
        Self { partial: BytesMut::new(), last_len: 0, message_bytes_max: HANDSHAKE_MAX }
    }

    /// Raises the message size limit to [`FRAME_MAX`].
    pub fn mark_authenticated(&mut self) {
        self.message_bytes_max = FRAME_MAX;
    }

    /// Adds a fragment, and returns the message unless `more` fragments follow.
    ///
    /// The message never shares the memory of `data`. Tonic can then reuse its receive buffer. Otherwise it would
    /// allocate a new one for almost every fragment, at twice the size, and copy the fragment there.
    ///
    /// # Errors
    /// Fails if the message exceeds the size limit.
    pub fn push(&mut self, data: Bytes, more: bool) -> Result<Option<Bytes>, ReceiveError> {
        if self.partial.len() + data.len() > self.message_bytes_max {
            return Err(ReceiveError::TooLarge(self.message_bytes_max));
        }
        if self.partial.is_empty() && !more {
            return Ok(Some(Bytes::copy_from_slice(&data)));
        }
        if self.partial.is_empty() {
            self.partial.reserve(if self.last_len > 2 * data.len() { 4 * data.len() } else { 2 * data.len() });
        }
        self.partial.extend_from_slice(&data);
        self.last_len = self.partial.len();
        Ok((!more).then(|| std::mem::take(&mut self.partial).freeze()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn transfer(reassembler: &mut Reassembler, mut message: Bytes) -> Result<Bytes, ReceiveError> {
        loop {
            let (data, more) = split_fragment(&mut message);
            assert!(data.len() <= FRAGMENT_BYTES_MAX);
            if let Some(received) = reassembler.push(data, more)? {
                return Ok(received);
            }
        }
    }

    #[test]
    fn messages_round_trip_with_any_size() {
        let mut reassembler = Reassembler::new();
        reassembler.mark_authenticated();
        for size in [3, 0, FRAGMENT_BYTES_MAX, FRAGMENT_BYTES_MAX + 1, 0, 3 * FRAGMENT_BYTES_MAX, 5] {
            let message: Bytes = (0..size).map(|n| (n % 251) as u8).collect();
            assert_eq!(transfer(&mut reassembler, message.clone()), Ok(message));
        }
    }

    #[test]
    fn message_does_not_retain_the_receive_buffer() {
        let buffer = Bytes::from(vec![1_u8; 64]);
        let message = transfer(&mut Reassembler::new(), buffer.slice(..8)).unwrap();
        assert!(buffer.is_unique());
        assert_eq!(message, buffer.slice(..8));
    }

    #[test]
    fn message_size_is_limited_before_and_after_authentication() {
        let accepts = |is_authenticated, size| {
            let mut reassembler = Reassembler::new();
            if is_authenticated {
                reassembler.mark_authenticated();
            }
            transfer(&mut reassembler, vec![0; size].into()).is_ok()
        };
        assert!(accepts(false, HANDSHAKE_MAX) && !accepts(false, HANDSHAKE_MAX + 1));
        assert!(accepts(true, FRAME_MAX) && !accepts(true, FRAME_MAX + 1));
    }
}
