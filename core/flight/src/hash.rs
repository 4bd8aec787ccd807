//! Hashes the outputs of one *drain*, in which the runtime polls a shard until it has no more outputs. A replay uses
//! the hash to check that it produces the same outputs as the recorded run.

use core::fmt::{self, Write as _};
use wukong_core::output::{Effect, Output};
use wukong_core::store::Write;

const FNV_OFFSET: u64 = 0xcbf2_9ce4_8422_2325;
const FNV_PRIME: u64 = 0x0000_0100_0000_01b3;

/// An FNV-1a hash of a sequence of shard outputs. Socket writes and storage batches are hashed as raw bytes, and all
/// other outputs as their `Debug` text.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct OutputHash(u64);

impl Default for OutputHash {
    fn default() -> Self {
        Self(FNV_OFFSET)
    }
}

impl OutputHash {
    /// Returns the hash of the outputs added so far.
    #[must_use]
    pub const fn finish(self) -> u64 {
        self.0
    }

    fn add_bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(FNV_PRIME);
        }
    }

    fn add_u64(&mut self, n: u64) {
        self.add_bytes(&n.to_be_bytes());
    }

    fn add_with_len(&mut self, bytes: &[u8]) {
        self.add_u64(bytes.len() as u64);
        self.add_bytes(bytes);
    }

    /// Adds one output to the hash. The order of the outputs affects the result.
    pub fn add(&mut self, output: &Output) {
        // Each kind of output starts with its own tag (1, 2 or 3), so that different kinds cannot produce the same
        // bytes.
        match output {
            Output::Write { conn, frames } => {
                self.add_u64(1);
                self.add_u64(conn.0);
                self.add_u64(frames.len() as u64);
                for frame in frames {
                    self.add_with_len(frame);
                }
            }
            Output::Start { op, effect: Effect::Persist { batch, class } } => {
                self.add_u64(2);
                self.add_u64(op.0);
                self.add_debug(class);
                self.add_u64(u64::from(batch.len()));
                for write in batch {
                    self.add_write(write);
                }
            }
            other => {
                self.add_u64(3);
                self.add_debug(other);
            }
        }
    }

    fn add_write(&mut self, write: Write<'_>) {
        let (kind, family, a, b) = match write {
            Write::Put { family, key, value } => (0, family, key, value),
            Write::Delete { family, key } => (1, family, key, &[][..]),
            Write::DeleteRange { family, from, to } => (2, family, from, to),
        };
        self.add_u64(kind);
        self.add_u64(family as u64);
        self.add_with_len(a);
        self.add_with_len(b);
    }

    fn add_debug(&mut self, value: &dyn fmt::Debug) {
        // `write_str` never fails.
        let _ = write!(self, "{value:?}");
        // Mark the end of the text, because it has no length prefix.
        self.add_u64(0);
    }
}

impl fmt::Write for OutputHash {
    fn write_str(&mut self, text: &str) -> fmt::Result {
        self.add_bytes(text.as_bytes());
        Ok(())
    }
}
