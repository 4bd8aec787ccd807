//! Flight recordings, which allow a deterministic replay of a node's run.
//!
//! There is one file per shard. It contains a [`Header`] followed by items. An item is one of the following:
//!
//! - An input, with its time.
//! - The end of a *drain*, with the hash of the drained outputs. In a drain, the runtime polls the shard until it has
//!   no more outputs.
//!
//! A shard batches the effects of several inputs until it is drained, so a replay must drain at the same points as the
//! original run.
//!
//! For a message between local shards, only the sender and the message's ordinal number are recorded. [`replay()`] runs
//! all shards together and takes each message from the sender's replayed outputs.
//!
//! ```text
//! file    "WKFLIGHT" | u8 format | header | item*
//! header  config | boot info | jitter seed | start time | secrets
//! secrets (key seed, manager token, CRC-32) XOR ChaCha20(recorder key, stream = shard)
//! item    an input with its time, or the hash of a drain
//! ```
//!
//! Values are serialized with `postcard`, which encodes enum variants by position. Adding a variant at the end of
//! `Input` needs no change here, but changing or reordering existing variants requires a new format version.
//!
//! The key for the secrets is stored in a separate file, `recorder.key`, next to the recordings. A recording can
//! therefore be shared without revealing the node's secrets. Data sent by clients, including tokens, is not encrypted.
#![no_std]
#![forbid(unsafe_code)]
#![deny(clippy::alloc_instead_of_core, clippy::std_instead_of_alloc, clippy::std_instead_of_core)]

extern crate alloc;

mod format;
mod hash;
mod replay;

pub use format::{Encoder, ItemReader, RecordedInput, RecordingError, RecordingItem};
pub use hash::OutputHash;
pub use replay::{Recording, ReplayError, ReplayEvent, ReplaySummary, replay};

use rand_chacha::ChaCha20Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};
use wukong_core::config::{BootInfo, ShardConfig};
use wukong_core::rng::Seed;
use wukong_core::time::Now;

/// The ChaCha20 key that encrypts the secrets in a recording's header.
#[derive(Clone)]
pub struct RecorderKey(pub [u8; 32]);

impl RecorderKey {
    /// Parses the contents of `recorder.key`: 64 hexadecimal digits, with optional surrounding whitespace. Returns
    /// `None` for any other text.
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

/// The arguments of `Shard::new` for the recorded shard.
#[derive(Clone, Debug)]
pub struct Header {
    /// The shard's configuration at startup.
    pub config: ShardConfig,
    /// Identifies the store and the incarnation of the process.
    pub boot: BootInfo,
    /// The seed of the shard's random number generators.
    pub seed: Seed,
    /// The time at which the shard was created.
    pub started_at: Now,
}

/// Encrypts or decrypts `bytes` in place. The keystream is never reused, because each run has its own key and each
/// shard has its own stream.
fn apply_keystream(key: &RecorderKey, shard: u8, bytes: &mut [u8]) {
    let mut stream = ChaCha20Rng::from_seed(key.0);
    stream.set_stream(u64::from(shard));
    for chunk in bytes.chunks_mut(4) {
        for (byte, pad) in chunk.iter_mut().zip(stream.next_u32().to_le_bytes()) {
            *byte ^= pad;
        }
    }
}
