//! Scenarios (the input of a run), histories (the record of a run) and the oracles that check a history against the
//! guarantees of docs/spec.
//!
//! This crate depends neither on the simulator nor on the server's state machines. docs/internals/simulation.md
//! describes how to add an oracle.
#![forbid(unsafe_code)]

pub mod clock;
pub mod external;
pub mod generations;
pub mod history;
pub mod oracle;
pub mod rng;
pub mod scenario;
