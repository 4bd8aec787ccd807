//! The HTTP services of a node: the API for backends, the console and the chat page.
//!
//! - [`api`]: the HTTP server, its routes, and the handlers of node RPCs (requests from other nodes).
//! - [`auth`]: checks tokens and passwords, limits wrong guesses, and defines the permissions and sign-outs of the
//!   console.
//! - [`console`] and [`demo`]: the HTTP servers of the console and of the chat page. [`web`] embeds their files.
//! - [`jwt`]: verifies the JWTs of users.

pub mod api;
pub mod auth;
pub mod console;
pub mod demo;
pub mod jwt;
pub mod web;
