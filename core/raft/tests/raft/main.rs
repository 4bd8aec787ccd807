//! Integration tests of Raft: single groups, transcripts (scripts with recorded output), and a comparison with the
//! `raft` crate.

#[path = "../../../../sim/src/raft/barrier.rs"]
mod barrier;
mod compare;
mod group;
mod rng;
mod steady;
mod transcript;
mod transcripts;
