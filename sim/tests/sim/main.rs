//! Integration tests of the simulator, in one binary. `../runtime.rs` is separate because it needs `--cfg madsim`.

mod hooks;
#[cfg(feature = "mutants")]
mod planted;
mod raft;
mod scenarios;
mod several;
mod world;
