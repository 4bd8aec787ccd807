//! Small helpers that several runtime crates share: clocks, access rules, log rate limiting and node-wide constants.
//!
//! This crate opens no sockets or files, and it also compiles under `--cfg madsim`.

pub mod access;
pub mod clock;
pub mod clock_text;
// Public only because the tests of several crates use it.
#[doc(hidden)]
pub mod garbage;
pub mod limits;
pub mod sync;
pub mod told;
