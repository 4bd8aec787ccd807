//! A pseudo-random number generator with a fixed seed, so that every run of a workload applies the same load.

/// A linear congruential generator.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Default for Rng {
    fn default() -> Rng {
        Rng(1)
    }
}

impl Rng {
    /// Creates a generator whose numbers depend on `seed`.
    #[must_use]
    pub fn new(seed: u64) -> Rng {
        Rng(seed)
    }

    /// Returns a number in `0.0..1.0`.
    pub fn fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (self.0 >> 32) as f64 / (1_u64 << 32) as f64
    }

    /// Returns a number in `0..end`. All numbers are equally likely.
    pub fn below(&mut self, end: usize) -> usize {
        (self.fraction() * end as f64) as usize
    }

    /// Returns a number in `0..end`. The distribution is log-uniform, which approximates Zipf's law: the probability of
    /// `n` is proportional to about `1 / (n + 1)`.
    pub fn zipf(&mut self, end: usize) -> usize {
        ((end + 1) as f64).powf(self.fraction()) as usize - 1
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zipf_reaches_every_rank_and_prefers_the_first() {
        let (mut rng, mut counts) = (Rng::default(), [0; 100]);
        (0..100_000).for_each(|_| counts[rng.zipf(100)] += 1);
        // The expected shares are ln(2) / ln(101) = 15 % and ln(101 / 100) / ln(101) = 0.22 %.
        assert!((14_500..15_500).contains(&counts[0]) && (150..300).contains(&counts[99]), "{counts:?}");
    }
}
