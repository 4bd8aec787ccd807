//! The stream type for accepted connections, which hides whether a port uses TLS.

use super::Credentials;
#[cfg(not(madsim))]
use super::session::TlsSession;
use std::io::{self, IoSlice};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;

/// The first byte of every TLS connection.
#[cfg(not(madsim))]
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// Waits for the first byte of an accepted connection without consuming it. Returns `true` if that byte starts a TLS
/// handshake.
///
/// # Errors
/// Fails if the connection fails.
#[cfg(not(madsim))]
pub async fn starts_with_tls(stream: &TcpStream) -> io::Result<bool> {
    let mut first_byte = [0];
    stream.peek(&mut first_byte).await?;
    Ok(first_byte == [TLS_HANDSHAKE_BYTE])
}

/// An accepted TCP connection, with or without TLS. Callers read and write plaintext, and must flush to make sure that
/// written data is sent.
pub struct MaybeTlsStream(StreamKind);

enum StreamKind {
    Plain(TcpStream),
    #[cfg(not(madsim))]
    Tls(Box<TlsSession>),
}

// TLS support must not increase the memory that a plaintext connection uses.
const _: () = assert!(size_of::<MaybeTlsStream>() == size_of::<TcpStream>());

// Matches on a `StreamKind`. The first arm handles plaintext and the second handles TLS. Simulator builds omit the
// second arm.
macro_rules! by_kind {
    ($kind:expr, $stream:pat => $plain:expr, $session:ident => $tls:expr) => {
        match $kind {
            StreamKind::Plain($stream) => $plain,
            #[cfg(not(madsim))]
            StreamKind::Tls($session) => $tls,
        }
    };
}

#[cfg_attr(madsim, allow(unused_variables, clippy::match_single_binding, clippy::infallible_destructuring_match))]
impl MaybeTlsStream {
    /// Wraps `stream`, using TLS if `tls` is set. `peer` is used to schedule handshakes fairly between addresses.
    #[must_use]
    pub fn new(stream: TcpStream, peer: IpAddr, tls: Option<Arc<Credentials>>) -> Self {
        Self(match tls {
            #[cfg(not(madsim))]
            Some(credentials) => StreamKind::Tls(Box::new(TlsSession::new(stream, peer, credentials))),
            _ => StreamKind::Plain(stream),
        })
    }

    /// Returns `true` if the connection uses TLS.
    #[inline]
    #[must_use]
    pub fn has_tls(&self) -> bool {
        by_kind!(&self.0, _ => false, _session => true)
    }

    /// Returns the underlying TCP stream, for I/O before the TLS handshake or after the TLS session has ended.
    #[inline]
    pub fn tcp(&mut self) -> &mut TcpStream {
        by_kind!(&mut self.0, stream => stream, session => &mut session.tcp)
    }

    /// Handles bytes that the caller has already read from [`Self::tcp`] while it looked for a PROXY protocol header.
    /// `client` is the client's address, which replaces the `peer` that was passed to [`Self::new`].
    ///
    /// With TLS, passes the bytes to the session and returns an empty vector. Without TLS, returns them unchanged.
    pub fn replay_initial_bytes(&mut self, client: IpAddr, initial_bytes: Vec<u8>) -> Vec<u8> {
        by_kind!(&mut self.0, _ => initial_bytes, session => {
            session.replay_initial_bytes(client, initial_bytes);
            Vec::new()
        })
    }

    /// Returns `true` if buffered ciphertext is waiting for a flush.
    #[inline]
    #[must_use]
    pub fn has_output(&self) -> bool {
        by_kind!(&self.0, _ => false, session => session.has_output())
    }
}

impl AsyncRead for MaybeTlsStream {
    #[inline]
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        by_kind!(&mut self.0, stream => Pin::new(stream).poll_read(cx, buf), session => session.poll_read(cx, buf))
    }
}

impl AsyncWrite for MaybeTlsStream {
    #[inline]
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        by_kind!(
            &mut self.0,
            stream => Pin::new(stream).poll_write(cx, buf),
            session => session.poll_write(cx, &[IoSlice::new(buf)])
        )
    }

    #[inline]
    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        by_kind!(
            &mut self.0,
            stream => Pin::new(stream).poll_write_vectored(cx, bufs),
            session => session.poll_write(cx, bufs)
        )
    }

    #[inline]
    fn is_write_vectored(&self) -> bool {
        by_kind!(&self.0, stream => stream.is_write_vectored(), _session => true)
    }

    #[inline]
    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        by_kind!(&mut self.0, stream => Pin::new(stream).poll_flush(cx), session => session.poll_flush(cx))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        by_kind!(&mut self.0, stream => Pin::new(stream).poll_shutdown(cx), session => session.poll_shutdown(cx))
    }
}
