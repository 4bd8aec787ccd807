//! Flight recordings: the inputs of every shard of a run, and a hash of what each drain gave.
//!
//! One file per shard: a [`Header`], then items until the end. An item is an input with its time, or the end of a drain
//! with the hash of its outputs: a shard batches what several inputs caused until it is drained, so a replay has to
//! drain where the run did. Mail is recorded as sender and ordinal only: [`replay`] runs all shards together and takes it
//! from what the sender's replay gives.
//!
//! ```text
//! file    "WKFLIGHT" | u8 format | header | item*
//! header  configuration, store, incarnation, jitter, time | sealed: (keys, manager's token, CRC-32) XOR ChaCha20(key, stream = shard)
//! item    an input with its time, or the hash of a drain
//! ```
//!
//! Values are written as `postcard` writes their types: an input of a new kind costs nothing here, and a changed one a new number of the
//! format. The key of the sealed part lies beside the files (`recorder.key`), so that a recording can be handed on without the secrets of
//! its node. What clients sent, tokens included, is in clear.

mod format;
mod hash;
mod replay;

pub use format::{Encoder, ItemReader, RecordedInput, RecordingError, RecordingItem};
pub use hash::OutputHash;
pub use replay::{Recording, ReplayError, ReplayEvent, ReplaySummary, replay};

use crate::config::{BootInfo, ShardConfig};
use crate::rng::Seed;
use crate::time::Now;
use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

/// The key that a recording's secrets are sealed with.
#[derive(Clone)]
pub struct RecorderKey(pub [u8; 32]);

impl RecorderKey {
    /// The key as `recorder.key` holds it: 64 hexadecimal digits.
    #[must_use]
    pub fn from_hex(text: &str) -> Option<Self> {
        let digits = text.trim().as_bytes();
        if digits.len() != 64 {
            return None;
        }
        let mut key = [0; 32];
        for (byte, pair) in key.iter_mut().zip(digits.chunks_exact(2)) {
            let digit = |at: usize| char::from(pair[at]).to_digit(16);
            *byte = (digit(0)? * 16 + digit(1)?) as u8;
        }
        Some(Self(key))
    }
}

/// What a shard was made from.
#[derive(Clone, Debug)]
pub struct Header {
    pub config: ShardConfig,
    pub boot: BootInfo,
    pub seed: Seed,
    /// The time that was given to `Shard::new`.
    pub started_at: Now,
}

/// Seals and opens. A key is used for one run only, and each shard of it has a stream of its own.
fn apply_keystream(key: &RecorderKey, shard: u8, bytes: &mut [u8]) {
    let mut stream = ChaCha20Rng::from_seed(key.0);
    stream.set_stream(u64::from(shard));
    for chunk in bytes.chunks_mut(4) {
        for (byte, pad) in chunk.iter_mut().zip(stream.next_u32().to_le_bytes()) {
            *byte ^= pad;
        }
    }
}
