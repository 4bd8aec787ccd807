//! Runs one shard (the part of a server that runs on one thread) under a scripted load, and counts its allocations,
//! disk syncs, writes and bytes per message.
//!
//! The counts do not depend on the host or its load, so the tests in `gates/` assert upper bounds on them.
//! `cargo bench -p wukong-benches` prints timings, which no test asserts.

pub mod counting;
pub mod world;
