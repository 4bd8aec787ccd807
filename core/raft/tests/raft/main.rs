//! Integration tests of Raft: transcripts (scripts with recorded output), other scripted cases, and a comparison with
//! the `raft` crate. All of them run on `transcript::world::World`. The tests with random faults are in `sim raft`.

#[path = "../../../../sim/src/raft/barrier.rs"]
mod barrier;
mod compare;
mod group;
mod rng;
#[path = "../../../../sim/src/raft/steady.rs"]
mod steady;
mod transcript;
mod transcripts;
