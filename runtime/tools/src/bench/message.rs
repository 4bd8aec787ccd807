//! Generates the `client_msg_no` and the payload of each benchmark message.

use aes::Aes128;
use aes::cipher::{BlockDecrypt, BlockEncrypt, KeyInit};
use wukong_proto::Text;

use super::corpus::{VOCABULARY_SIZE, Word};
use super::rng::Rng;

/// Derives the `client_msg_no`s and payloads of one run from a random key.
///
/// A `client_msg_no` is the AES encryption of the run ID, channel index and message number, formatted as a UUID. It
/// looks random, so it takes as much disk space after compression as the UUID of a real client. The load generator can
/// still decrypt it to identify the message.
#[derive(Clone, Debug)]
pub struct MessageFactory {
    cipher: Aes128,
    seed: u64,
    run_id: u32,
    /// If `true`, payloads are text messages. Otherwise they are incompressible bytes.
    is_text: bool,
}

impl MessageFactory {
    /// Creates the factory for the run identified by `key`, which should be random.
    #[must_use]
    pub fn new(key: [u8; 16]) -> MessageFactory {
        let [a, b, c, d, rest @ ..] = key;
        let seed = u64::from_be_bytes(*rest.first_chunk().expect("12 bytes remain after the run ID"));
        MessageFactory {
            cipher: Aes128::new(&key.into()),
            seed,
            run_id: u32::from_be_bytes([a, b, c, d]),
            is_text: false,
        }
    }

    /// Makes each payload the JSON of a text message, whose words follow Zipf's law. A payload then needs at least 23
    /// bytes.
    #[must_use]
    pub fn with_text_payloads(self) -> MessageFactory {
        MessageFactory { is_text: true, ..self }
    }

    /// Returns the run's random ID as 8 hex digits. It makes uids and channel IDs unique across runs.
    #[must_use]
    pub fn run_id(&self) -> String {
        format!("{:08x}", self.run_id)
    }

    /// Returns the `client_msg_no` of message `no` in channel `channel_index`.
    #[must_use]
    pub fn client_msg_no(&self, channel_index: u32, no: u64) -> Text {
        let mut block = [0; 16];
        block[..4].copy_from_slice(&self.run_id.to_be_bytes());
        block[4..8].copy_from_slice(&channel_index.to_be_bytes());
        block[8..].copy_from_slice(&no.to_be_bytes());
        let mut block = block.into();
        self.cipher.encrypt_block(&mut block);
        let mut text = Vec::with_capacity(36);
        for (i, byte) in block.iter().enumerate() {
            if matches!(i, 4 | 6 | 8 | 10) {
                text.push(b'-');
            }
            text.push(b"0123456789abcdef"[usize::from(byte >> 4)]);
            text.push(b"0123456789abcdef"[usize::from(byte & 15)]);
        }
        String::from_utf8(text).expect("hex digits are valid UTF-8").into()
    }

    /// Decodes a `client_msg_no` into (channel index, message number). Returns `None` if it is not from this run.
    #[must_use]
    pub fn parse_client_msg_no(&self, client_msg_no: &[u8]) -> Option<(u32, u64)> {
        let mut block = [0_u8; 16];
        let mut digits = client_msg_no.iter().filter(|b| **b != b'-').map(|b| char::from(*b).to_digit(16));
        for byte in &mut block {
            *byte = (digits.next()?? << 4 | digits.next()??) as u8;
        }
        let mut block = block.into();
        self.cipher.decrypt_block(&mut block);
        let [run_id, channel_index] = [0, 4].map(|at| u32::from_be_bytes(*block[at..].first_chunk().expect("4 bytes")));
        let no = u64::from_be_bytes(*block[8..].first_chunk().expect("8 bytes"));
        (digits.next().is_none() && run_id == self.run_id).then_some((channel_index, no))
    }

    /// Fills `out` with the payload of message `no` in channel `channel_index`.
    pub fn fill_payload(&self, channel_index: u32, no: u64, out: &mut [u8]) {
        let mut state = mix(self.seed ^ u64::from(channel_index) << 40 ^ no);
        if self.is_text {
            return fill_text(Rng::new(state), out);
        }
        for chunk in out.chunks_mut(8) {
            state = state.wrapping_add(0x9E37_79B9_7F4A_7C15);
            chunk.copy_from_slice(&mix(state).to_le_bytes()[..chunk.len()]);
        }
    }
}

fn fill_text(mut rng: Rng, out: &mut [u8]) {
    let mut text = String::from(r#"{"type":1,"content":""#);
    while text.len() < out.len() {
        text += &Word { chinese: false, rank: rng.zipf(VOCABULARY_SIZE - 1) }.text();
        text.push(' ');
    }
    text.truncate(out.len().saturating_sub(2));
    text += "\"}";
    out.copy_from_slice(&text.as_bytes()[..out.len()]);
}

/// The SplitMix64 finalizer.
fn mix(mut z: u64) -> u64 {
    z = (z ^ z >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ z >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ z >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_msg_no_round_trips_only_within_its_run() {
        let (ours, other) = (MessageFactory::new([7; 16]), MessageFactory::new([8; 16]));
        let mut seen = std::collections::BTreeSet::new();
        for channel_index in [0, 1, 999, u32::MAX] {
            for no in [0, 1, 1 << 40] {
                let client_msg_no = ours.client_msg_no(channel_index, no);
                assert_eq!(client_msg_no.len(), 36);
                assert_eq!(ours.parse_client_msg_no(client_msg_no.as_bytes()), Some((channel_index, no)));
                assert_eq!(other.parse_client_msg_no(client_msg_no.as_bytes()), None);
                assert!(seen.insert(client_msg_no));
            }
        }
        for foreign in ["", "hello", "c0ffee", "00000000-0000-0000-0000-0000000000001"] {
            assert_eq!(ours.parse_client_msg_no(foreign.as_bytes()), None);
        }
    }

    #[test]
    fn text_payload_is_text_message_of_exact_size() {
        let mut out = [0; 64];
        MessageFactory::new([7; 16]).with_text_payloads().fill_payload(1, 2, &mut out);
        let message: serde_json::Value = serde_json::from_slice(&out).unwrap();
        assert_eq!(message["type"], 1);
        assert_eq!(message["content"].as_str().unwrap().split(' ').count(), 6, "{message}");
    }

    #[test]
    fn payloads_are_deterministic_and_distinct() {
        let messages = MessageFactory::new([7; 16]);
        let payload = |channel_index, no| {
            let mut out = [0; 37];
            messages.fill_payload(channel_index, no, &mut out);
            out
        };
        assert_eq!(payload(1, 2), payload(1, 2));
        assert_ne!(payload(1, 2), payload(1, 3));
        assert_ne!(payload(1, 2)[..8], payload(2, 2)[..8]);
        assert!(payload(1, 2)[32..].iter().any(|b| *b != 0));
    }
}
