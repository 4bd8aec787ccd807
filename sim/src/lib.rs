//! The deterministic simulator. It runs the server's shards (the sans-IO core) through crashes, lost writes, network
//! faults and clock jumps. It records a history of each run and passes the history to the oracles of `wukong-check`.
//! The manual is docs/internals/simulation.md.
#![forbid(unsafe_code)]

// Under madsim, `tokio` is the replacement crate that uses simulated time and a simulated network.
#[cfg(madsim)]
extern crate madsim_tokio as tokio;

pub mod cli;
pub mod disk;
pub mod edge_cases;
pub mod hash;
pub mod heap;
pub mod page;
pub mod panics;
pub mod raft;
pub mod register_kind;
pub mod report;
pub mod run;
#[cfg(madsim)]
pub mod runtime;
pub mod sometimes;
pub mod state_machine;
pub mod variants;
pub mod world;
