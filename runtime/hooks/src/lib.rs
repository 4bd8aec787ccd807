//! Delivers hook calls from the shards to their receivers: webhooks, plugins and the search index
//! (docs/guide/hooks.md).
//!
//! The shards decide which calls are pending and when to retry them. This crate makes the calls. The [`message`] module
//! builds the JSON form of a message, which both webhooks and the HTTP API use.

mod call_history;
mod event_names;
mod hub;
mod limits;
mod log;
pub mod message;
pub mod notifications;
pub mod plugins;
pub mod webhook;

pub use call_history::CallRecord;
pub use hub::{CallFuture, ConfigSource, HookCaller, Hub, HubThreads, default_name};
pub use limits::RECOVERY_DELAY;
