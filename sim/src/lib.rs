//! The simulator: worlds in which the same core runs through crashes, lost writes and clock trouble, and the oracles
//! that judge what clients saw. docs/simulation.md is its manual.
#![forbid(unsafe_code)]

// The one that knows the time and the network of a simulated world.
#[cfg(madsim)]
extern crate madsim_tokio as tokio;

pub mod cli;
pub mod client;
pub mod clock;
pub mod cluster;
pub mod corners;
pub mod disk;
pub mod external;
pub mod generations;
pub mod hash;
pub mod heap;
pub mod history;
pub mod hooks;
pub mod machine;
pub mod model;
pub mod oracle;
pub mod raft;
pub mod report;
pub mod retention;
pub mod rng;
pub mod run;
#[cfg(madsim)]
pub mod runtime;
pub mod scenario;
pub mod sometimes;
pub mod stub;
pub mod world;
