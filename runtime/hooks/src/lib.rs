//! Delivers hook calls from the shards to their receivers: webhooks, plugins and the search index (docs/hooks.md).
//!
//! The shards decide which calls are pending and when to retry them. This crate makes the calls.
//! [`message`] is the JSON form of a message, which webhooks and the HTTP API share.

mod event_names;
mod hub;
mod limits;
mod log;
pub mod message;
mod past;
pub mod plugins;
pub mod search;
pub mod webhook;

pub use hub::{Answering, Caller, Hub, Part, Threads};
pub use limits::RECOVERY_DELAY;
pub use past::PastCall;
