//! Deterministic random numbers for the simulator.
//!
//! Each part of the simulator has its own named stream of numbers. Generating an extra number in one stream does not
//! change the numbers in any other stream.

/// A stream of pseudorandom numbers (`SplitMix64`).
#[derive(Clone, Debug)]
pub struct Rng(u64);

/// The increment of the `SplitMix64` state: 2^64 divided by the golden ratio.
const GOLDEN_GAMMA: u64 = 0x9E37_79B9_7F4A_7C15;

/// Scrambles the bits of `z` with the `SplitMix64` output function.
const fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    z ^ (z >> 31)
}

impl Rng {
    /// Creates an unnamed stream from `seed`.
    #[must_use]
    pub const fn new(seed: u64) -> Self {
        Self(mix(seed ^ GOLDEN_GAMMA))
    }

    /// Creates an independent stream for each combination of `seed`, `name` and `number`.
    ///
    /// Changing a `name` changes the run that an existing seed produces.
    #[must_use]
    pub fn fork(seed: u64, name: &str, number: u64) -> Self {
        let mut h = mix(seed);
        for b in name.bytes() {
            h = mix(h ^ u64::from(b)).wrapping_add(GOLDEN_GAMMA);
        }
        Self(mix(h ^ mix(number)))
    }

    /// Returns the next 64 random bits.
    pub const fn u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GOLDEN_GAMMA);
        mix(self.0)
    }

    /// Returns a uniform value in `0..bound`, or 0 if `bound` is 0.
    pub fn below(&mut self, bound: u64) -> u64 {
        ((u128::from(self.u64()) * u128::from(bound)) >> 64) as u64
    }

    /// Returns a uniform index in `0..bound`, or 0 if `bound` is 0.
    pub fn index(&mut self, bound: usize) -> usize {
        self.below(bound as u64) as usize
    }

    /// Returns a uniform value in `from..=to`.
    pub fn between(&mut self, from: u64, to: u64) -> u64 {
        from + self.below(to.saturating_sub(from) + 1)
    }

    /// Returns `true` with probability `per_mille / 1000`.
    pub fn chance(&mut self, per_mille: u32) -> bool {
        per_mille > 0 && self.below(1000) < u64::from(per_mille)
    }

    /// Returns a positive value that is typically near `mean`, with occasional large outliers.
    ///
    /// The value is 1 plus the sum of two uniform values below `mean`. In one of 16 calls on average, the sum is
    /// multiplied by 8.
    pub fn around(&mut self, mean: u64) -> u64 {
        let m = mean.max(1);
        let scale = if self.below(16) == 0 { 8 } else { 1 };
        1 + (self.below(m) + self.below(m)) * scale
    }

    /// Returns a uniformly chosen element of `items`.
    ///
    /// # Panics
    ///
    /// Panics if `items` is empty.
    pub fn pick<'a, T>(&mut self, items: &'a [T]) -> &'a T {
        &items[self.index(items.len())]
    }

    /// Returns an index into `weights`, chosen with a probability proportional to its weight. Returns 0 if all weights
    /// are 0.
    pub fn weighted(&mut self, weights: &[u32]) -> usize {
        let mut remaining = self.below(u64::from(weights.iter().sum::<u32>().max(1))) as u32;
        for (i, w) in weights.iter().enumerate() {
            if remaining < *w {
                return i;
            }
            remaining -= w;
        }
        0
    }

    /// Returns 32 random bytes, for example for a private key.
    pub fn bytes32(&mut self) -> [u8; 32] {
        let mut out = [0; 32];
        for chunk in out.chunks_mut(8) {
            chunk.copy_from_slice(&self.u64().to_le_bytes());
        }
        out
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_differ_by_name_and_are_deterministic() {
        let mut a = Rng::fork(1, "net", 0);
        let mut b = Rng::fork(1, "disk", 0);
        assert_ne!(a.u64(), b.u64());
        assert_eq!(Rng::fork(7, "x", 3).u64(), Rng::fork(7, "x", 3).u64());
        assert!((0..1000).all(|_| (5..=9).contains(&a.between(5, 9))));
        assert!(!b.chance(0) && b.chance(1000));
    }
}
