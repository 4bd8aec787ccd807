//! The HTTP services of a node: the API for backends, the console and the chat page.
//!
//! - [`api`]: the HTTP server, its routes, and the handlers of node RPCs (requests from other nodes).
//! - [`auth`]: checks tokens and passwords, limits wrong guesses, and defines the permissions and sign-outs of the
//!   console.
//! - [`console`] and [`demo`]: the HTTP servers of the console and of the chat page. [`web`] embeds their files.
//! - [`jwt`]: verifies the JWTs of users.
//! - [`metrics`]: the node's metrics in the Prometheus format.
//! - [`monitor`]: metric history, health checks, message timelines and traces.
//! - [`inspect`]: read-only database queries for operators, such as listing channels and users.
//! - [`retention`]: message retention and data erasure.

pub mod api;
pub mod auth;
pub mod console;
pub mod demo;
pub mod inspect;
pub mod jwt;
pub mod metrics;
pub mod monitor;
pub mod retention;
pub mod web;
