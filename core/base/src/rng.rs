//! Deterministic random numbers for the core.
//!
//! The core has no source of entropy. It receives a [`Seed`] as input and derives independent, named ChaCha streams
//! from it.

use rand_chacha::ChaCha12Rng;
use rand_chacha::rand_core::{RngCore, SeedableRng};

/// The two root seeds of a shard.
#[derive(Clone)]
pub struct Seed {
    /// The seed for secrets, such as session keys. It is never recorded in plaintext.
    pub keys: [u8; 32],
    /// The seed for values that are not key material, such as timer jitter and hash seeds.
    pub jitter: [u8; 32],
}

impl core::fmt::Debug for Seed {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        f.write_str("Seed(..)")
    }
}

/// A deterministic stream of random numbers.
#[derive(Clone, Debug)]
pub struct RngStream(ChaCha12Rng);

impl RngStream {
    /// Derives the stream called `name` from `root`.
    ///
    /// Streams with different names are independent, so drawing more numbers from one never changes another.
    #[must_use]
    pub fn fork(root: &[u8; 32], name: &str) -> Self {
        let mut seed = *root;
        let crc = crc32fast::hash(name.as_bytes());
        let mut rng = ChaCha12Rng::from_seed(seed);
        rng.set_stream(u64::from(crc));
        rng.fill_bytes(&mut seed);
        Self(ChaCha12Rng::from_seed(seed))
    }

    /// Returns the next uniformly distributed `u64`.
    pub fn u64(&mut self) -> u64 {
        self.0.next_u64()
    }

    /// Fills `out` with random bytes.
    pub fn fill(&mut self, out: &mut [u8]) {
        self.0.fill_bytes(out);
    }

    /// Returns a random number in `0..bound`. `bound` must be positive.
    ///
    /// The method uses a widening multiplication, whose bias is negligible if `bound` is much smaller than 2^64.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.u64()) * u128::from(bound)) >> 64) as u64
    }
}
