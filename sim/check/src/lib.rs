//! Scenarios (the input of a simulation run), histories (the record of a run) and the oracles that check a history
//! against the guarantees in `docs/spec`.
//!
//! This crate depends neither on the simulator nor on the server's core logic, which it checks.
//! `docs/internals/simulation.md` describes how to add an oracle.
#![forbid(unsafe_code)]

pub mod clock;
pub mod external;
pub mod generator;
pub mod history;
mod model;
pub mod oracle;
pub mod rng;
pub mod scenario;
