//! The HTTP services of a node: the API for backends, the console and the chat page.
//!
//! - [`api`]: the HTTP server, its routes, and the handlers of node RPCs.
//! - [`console`] and [`demo`]: the ports of the console and of the chat page. [`web`] embeds their files.
//! - [`metrics`]: the Prometheus format.
//! - [`monitor`]: metric history, health checks, message timelines and traces.
//! - [`inspect`]: store reads for the console.
//! - [`retention`]: message retention and data erasure.

pub mod api;
pub mod console;
pub mod demo;
pub mod inspect;
pub mod metrics;
pub mod monitor;
pub mod retention;
pub mod web;
