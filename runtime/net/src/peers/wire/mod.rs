//! The transport for message streams between two nodes: one gRPC method in production, and framed TCP in the simulator.
//!
//! The simulator's replacement for tonic passes objects instead of bytes, so it cannot carry these byte streams. Under
//! `cfg(madsim)`, fragments are sent with a length prefix over simulated TCP instead. The code that uses this module is
//! the same in both builds.

#[cfg(not(madsim))]
mod dns;
mod fragments;
#[cfg(madsim)]
mod tcp;
#[cfg(not(madsim))]
mod tls_connector;
#[cfg(not(madsim))]
mod tonic;

#[cfg(madsim)]
pub(super) use self::tcp::{Incoming, dial, serve};
#[cfg(not(madsim))]
pub(super) use self::tonic::{Incoming, dial, serve};

use super::queue::SendQueue;
use super::unauthenticated::InboundConn;
use bytes::Bytes;
use std::future::poll_fn;
use std::sync::Arc;

/// The listening socket of the peer port.
#[cfg(not(madsim))]
pub type Listener = std::net::TcpListener;
/// The simulated listening socket of the peer port. It is shared, because it has no `try_clone`.
#[cfg(madsim)]
pub type Listener = Arc<::tokio::net::TcpListener>;

/// A callback that receives each inbound stream and the connection that carries it.
pub(super) type StreamHandler = Arc<dyn Fn(PeerStream, Arc<InboundConn>) + Send + Sync>;

/// The reason why no more messages can be received from a stream.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum ReceiveError {
    /// A message is larger than the current limit, which is given in bytes.
    #[error("a message exceeds the limit of {0} bytes")]
    TooLarge(usize),
    /// The connection failed, or the peer violated the protocol. Contains the cause.
    #[error("{0}")]
    Transport(String),
}

/// Both directions of a stream between two nodes.
pub(super) struct PeerStream {
    pub out: Arc<SendQueue>,
    pub incoming: Incoming,
}

impl Incoming {
    /// Raises the message size limit after the peer has authenticated.
    pub fn mark_authenticated(&mut self) {
        self.reassembler.mark_authenticated();
    }

    /// Receives the next message. Returns `None` at the end of the stream.
    ///
    /// # Errors
    /// Fails if the connection fails or a message is invalid.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ReceiveError> {
        poll_fn(|cx| self.poll_next(cx)).await.transpose()
    }
}
