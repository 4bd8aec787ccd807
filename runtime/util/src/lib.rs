//! Small helpers that several runtime crates share: clocks, access rules, rate limiting, node-wide constants and
//! the size of the host.
//!
//! This crate opens no sockets. It also compiles under `--cfg madsim`, the test build that replaces tokio with a
//! deterministic simulation.

pub mod access;
pub mod clock;
pub mod time_format;
// Public only because the tests of several crates use it.
#[doc(hidden)]
pub mod fuzz;
pub mod limits;
pub mod log_limiter;
pub mod platform;
pub mod resources;
pub mod sync;
pub mod token_bucket;
