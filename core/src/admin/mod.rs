//! The API calls with which operators and the runtime manage the server. [`crate::call`] runs them.

mod cluster;
mod hooks;
mod import;
pub mod retention;
mod settings;
mod transfer;
