//! TLS for all ports of a node (docs/operations/tls.md).
//!
//! - A [`MaybeTlsStream`] is an accepted connection with or without TLS. The handshake runs as part of its first reads,
//!   so a port's limits and timeouts for unauthenticated connections also cover the handshake.
//! - The cryptography of inbound handshakes runs on worker threads (module `workers`), never on a thread that serves
//!   connections.
//! - [`Credentials`] hold a port's certificate and trusted CAs. Module `config` reloads them when their files change.
//!
//! The simulator does not support TLS, so all simulated sockets are plaintext.

#[cfg(not(madsim))]
mod config;
#[cfg(not(madsim))]
mod credentials;
#[cfg(not(madsim))]
mod error;
#[cfg(not(madsim))]
pub mod explain;
#[cfg(not(madsim))]
mod files;
#[cfg(not(madsim))]
mod limits;
#[cfg(not(madsim))]
mod node_verifier;
#[cfg(not(madsim))]
mod session;
mod stream;
#[cfg(not(madsim))]
mod workers;

pub use stream::MaybeTlsStream;
#[cfg(not(madsim))]
pub use {
    config::{HttpPort, Tls, TlsConfig},
    credentials::Credentials,
    error::{PemFileError, TlsError},
    files::{CertFiles, read_certificates},
    limits::RELOAD_INTERVAL,
    stream::starts_with_tls,
};

/// The prefix of every message about a failed TLS connection.
pub const ERROR_PREFIX: &str = "TLS: ";

/// An uninhabited placeholder, because the simulator does not support TLS.
#[cfg(madsim)]
pub enum Credentials {}

/// Returns `true` if an error from a [`MaybeTlsStream`] is a TLS error rather than a network error. The text of a TLS
/// error is suitable for the log.
#[must_use]
pub fn is_tls_error(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::InvalidData
}
