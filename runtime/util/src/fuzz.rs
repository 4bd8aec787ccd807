//! Random input for tests of what reads from the network: from a seed, for a set number of rounds, or as long as `make fuzz` says.
//!
//! `fuzz/` must not know the runtime crates, so what it cannot reach is tried here.

use std::time::{Duration, Instant};

/// Rounds of one test when nobody says how long.
const DEFAULT_ROUNDS: u64 = 2_000;
/// Seconds that a test goes on, and the first seed.
const SECONDS_ENV: &str = "WUKONG_FUZZ_SECONDS";
const SEED_ENV: &str = "WUKONG_FUZZ_SEED";

/// Random choices of one round.
pub struct FuzzRng {
    seed: u64,
    state: u64,
}

/// Runs the rounds of a test; a round that fails says its seed.
pub fn run_rounds(name: &str, mut run_round: impl FnMut(&mut FuzzRng)) {
    let env_number = |name| std::env::var(name).ok().and_then(|n| n.parse::<u64>().ok());
    let (first, seconds) = (env_number(SEED_ENV).unwrap_or(1), env_number(SECONDS_ENV));
    let (started, mut seed) = (Instant::now(), first);
    let should_continue = |done: u64| match seconds {
        Some(seconds) => started.elapsed() < Duration::from_secs(seconds),
        None => done < DEFAULT_ROUNDS,
    };
    while should_continue(seed - first) {
        run_round(&mut FuzzRng { seed, state: seed });
        seed += 1;
    }
    println!("fuzz {name}: {} executions in {}s", seed - first, started.elapsed().as_secs());
}

impl FuzzRng {
    /// SplitMix64.
    pub fn u64(&mut self) -> u64 {
        self.state = self.state.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let z = (self.state ^ (self.state >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        z ^ (z >> 31)
    }

    pub fn below(&mut self, n: usize) -> usize {
        (self.u64() % n.max(1) as u64) as usize
    }

    /// Once in so many times.
    pub fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    pub fn one_of<'a, T: ?Sized>(&mut self, choices: &[&'a T]) -> &'a T {
        choices[self.below(choices.len())]
    }

    /// Below `max` bytes.
    pub fn bytes(&mut self, max: usize) -> Vec<u8> {
        (0..self.below(max)).map(|_| self.u64() as u8).collect()
    }

    /// Some bytes become others, go, or are there twice.
    pub fn corrupt(&mut self, bytes: &mut Vec<u8>) {
        for _ in 0..=self.below(3) {
            let (at, to) = (self.below(bytes.len()), self.below(bytes.len() + 1));
            match self.below(4) {
                0 if !bytes.is_empty() => bytes[at] = self.u64() as u8,
                1 if !bytes.is_empty() => bytes[at] ^= 1 << self.below(8),
                2 => drop(bytes.drain(at.min(to)..to)),
                _ => bytes.splice(to..to, self.bytes(4)).for_each(drop),
            }
        }
    }

    /// The bytes in pieces.
    pub fn split_randomly<'a>(&mut self, mut bytes: &'a [u8]) -> Vec<&'a [u8]> {
        // Single bytes of what is long take too long.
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
            eprintln!("repeat it alone: {SEED_ENV}={}", self.seed);
        }
    }
}
