//! Runs the production runtime (reactors, links, bootstrap, node RPC and maintenance jobs) with the simulator's disk on
//! madsim, a deterministic replacement for tokio.
//!
//! This module is compiled only with `--cfg madsim`. See docs/internals/simulation.md for how to run it and what it can
//! detect.

mod bridge;
pub mod cli;
mod cluster;
pub mod compare;
pub mod deployment;
mod link_tester;
mod node;
mod observed_shard;
pub mod plan;
mod recorder;
mod store;
