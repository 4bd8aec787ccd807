//! The `wukongim` server: assembles a node from the state machines of `wukong-core` and the runtime crates, and
//! provides the command line.
//!
//! - [`node`]: starts and stops storage, shards, listeners, hooks and the HTTP API.
//! - [`cli`]: commands, flags and the configuration file.
//! - [`recorder`]: records the inputs of the shards for replay.
//!
//! The other runtime crates are in the sibling directories of `src`. None of them depends on `wukong-core`, so a change
//! to a state machine recompiles only this crate.

pub mod cli;
mod logging;
pub mod node;
pub mod recorder;
