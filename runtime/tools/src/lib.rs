//! The commands of `wukongim` that act as clients of a server. They use only its public protocols.
//!
//! - [`mod@bench`]: load generator and benchmarks.
//! - [`chat`]: a chat client for the terminal.
//! - [`import`]: copies the data of an upstream WuKongIM v2 server.

pub mod bench;
pub mod chat;
pub mod import;

/// Formats a count with a regular English noun, for example `1 message` or `2 messages`.
fn pluralize(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
