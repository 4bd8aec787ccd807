//! The production runtime (reactor, inboxes, links between nodes) under the madsim executor, over the simulator's disk.
//!
//! Compiled with `--cfg madsim` only. docs/internals/simulation.md says how to run it and what it can see.

mod bridge;
mod chat;
mod check;
pub mod cli;
mod cluster;
pub mod compare;
mod link_tester;
mod node;
mod observed_shard;
pub mod plan;
mod recorder;
mod store;
