//! TLS at the ports of a node (docs/operations/tls.md).
//!
//! - A [`Socket`] is an accepted connection with or without TLS. Its handshake is a part of its first reads, so the places and
//!   deadlines that a port has for strangers hold for handshakes too.
//! - What a handshake computes is done by threads of their own (`workers`), never by one that serves connections.
//! - [`Credentials`] are what a port shows and whom it believes. They follow their files (`ports`).
//!
//! Simulated worlds have no TLS: there every socket is plain.

#[cfg(not(madsim))]
mod config;
#[cfg(not(madsim))]
mod credentials;
#[cfg(not(madsim))]
pub mod explain;
#[cfg(not(madsim))]
mod files;
#[cfg(not(madsim))]
mod limits;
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
    files::CertFiles,
    limits::RELOAD_INTERVAL,
};

/// There are none in a simulated world.
#[cfg(madsim)]
pub enum Credentials {}

/// Whether a [`Socket`] failed because of TLS and not of the network. Then the error says why, for the log.
#[must_use]
pub fn is_tls_error(error: &std::io::Error) -> bool {
    error.kind() == std::io::ErrorKind::InvalidData
}
