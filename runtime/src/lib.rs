//! The `wukongim` server. This crate provides the command line, and assembles a node from the runtime crates and from
//! `wukong-core`, which contains the sans-IO server logic.
//!
//! - [`node`]: starts and stops storage, shards, listeners, hooks and the HTTP API.
//! - `cli`: commands, flags and the configuration file.
//! - [`recorder`]: records the inputs of the shards for replay.
//!
//! The other runtime crates are in the sibling directories of `src`. None of them depends on `wukong-core`, so a change
//! to `wukong-core` does not recompile them.

mod cli;
mod logging;
pub mod node;
pub mod recorder;
mod systemd;

pub use cli::main;
