//! A small seeded fuzzer for unit tests of code that parses network input.
//!
//! By default, a test runs a fixed number of rounds. Under `make fuzz`, it runs for a given duration instead. Each
//! round has its own seed.
//!
//! The libFuzzer crate in `fuzz/` must not depend on the runtime crates, so the parsers in those crates are fuzzed with
//! this module instead.

use std::time::{Duration, Instant};

/// Number of rounds per test if no duration is set.
const DEFAULT_ROUNDS: u64 = 2_000;
/// Environment variable that sets how many seconds each test runs.
const SECONDS_ENV: &str = "WUKONG_FUZZ_SECONDS";
/// Environment variable that sets the seed of the first round.
const SEED_ENV: &str = "WUKONG_FUZZ_SEED";

/// The random number generator of one round. It prints its seed if the round panics.
pub struct FuzzRng {
    seed: u64,
    rng: fastrand::Rng,
}

/// Calls `run_round` repeatedly with consecutive seeds, then prints `name` and the number of rounds.
pub fn run_rounds(name: &str, mut run_round: impl FnMut(&mut FuzzRng)) {
    let env_number = |name| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let first = env_number(SEED_ENV).unwrap_or(1);
    let seconds = env_number(SECONDS_ENV);
    let started = Instant::now();
    let mut seed = first;
    let should_continue = |done: u64| match seconds {
        Some(seconds) => started.elapsed() < Duration::from_secs(seconds),
        None => done < DEFAULT_ROUNDS,
    };
    while should_continue(seed - first) {
        run_round(&mut FuzzRng { seed, rng: fastrand::Rng::with_seed(seed) });
        seed += 1;
    }
    println!("fuzz {name}: {} executions in {}s", seed - first, started.elapsed().as_secs());
}

impl FuzzRng {
    /// Returns a random number.
    pub fn u64(&mut self) -> u64 {
        self.rng.u64(..)
    }

    /// Returns a number in `0..n`, or 0 if `n` is 0.
    pub fn below(&mut self, n: usize) -> usize {
        self.rng.usize(..n.max(1))
    }

    /// Returns `true` with a probability of 1 in `n`.
    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    /// Returns a random element of `choices`, which must not be empty.
    pub fn one_of<'a, T: ?Sized>(&mut self, choices: &[&'a T]) -> &'a T {
        choices[self.below(choices.len())]
    }

    /// Returns a random number of random bytes: fewer than `max`, or none if `max` is 0.
    pub fn bytes(&mut self, max: usize) -> Vec<u8> {
        (0..self.below(max)).map(|_| self.u64() as u8).collect()
    }

    /// Applies a few random mutations to `bytes`: replacing a byte, flipping a bit, deleting a range or inserting
    /// bytes.
    pub fn corrupt(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.below(3) {
            let at = self.below(bytes.len());
            let to = self.below(bytes.len() + 1);
            match self.below(4) {
                0 if !bytes.is_empty() => bytes[at] = self.u64() as u8,
                1 if !bytes.is_empty() => bytes[at] ^= 1 << self.below(8),
                2 => drop(bytes.drain(at.min(to)..to)),
                _ => bytes.splice(to..to, self.bytes(4)).for_each(drop),
            }
        }
    }

    /// Splits `bytes` into consecutive chunks of random length.
    pub fn split_randomly<'a>(&mut self, mut bytes: &'a [u8]) -> Vec<&'a [u8]> {
        // Very small chunks would make the test too slow for long inputs.
        let longest = if bytes.len() < 2_000 { [1, 4, 64, 4_096][self.below(4)] } else { [64, 4_096][self.below(2)] };
        let mut pieces = Vec::new();
        while !bytes.is_empty() {
            let (piece, rest) = bytes.split_at((1 + self.below(longest)).min(bytes.len()));
            pieces.push(piece);
            bytes = rest;
        }
        pieces
    }
}

impl Drop for FuzzRng {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("to reproduce this failure, set {SEED_ENV}={}", self.seed);
        }
    }
}
