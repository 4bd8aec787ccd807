//! Fuzz targets for the decoders and for a whole shard.
//!
//! `cargo test -p wukong-fuzz` replays the committed corpus. `make fuzz` searches for new inputs with libFuzzer.

mod calls;
mod chat;
mod frames;
mod hooks;
mod input;
mod node;
pub mod targets;
