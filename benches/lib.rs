//! What a message costs, counted: allocations, syncs, writes and bytes of a shard under a scripted load.
//!
//! Counts do not depend on the machine or on who else uses it, so tests may bound them (`gates/`); times are printed
//! by `cargo bench -p wukong-benches` and never asserted.

pub mod counting;
pub mod world;
