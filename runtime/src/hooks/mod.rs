//! Who speaks to back ends for the core (docs/hooks.md). What is owed, and when it is tried again, is decided there.

mod hub;
mod log;
mod past;
pub mod plugins;
pub mod search;
pub mod webhook;

pub use hub::{Answering, Caller, Hub, Part, Threads};
pub use past::PastCall;
