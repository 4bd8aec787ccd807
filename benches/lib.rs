//! Counts the allocations, syncs, writes and bytes per message of a shard under a scripted load.
//!
//! The counts do not depend on the host or its load, so the tests in `gates/` assert upper bounds on them.
//! `cargo bench -p wukong-benches` prints timings, which no test asserts.

pub mod counting;
pub mod world;
