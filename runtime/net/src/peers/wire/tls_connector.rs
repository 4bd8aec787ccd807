//! Dials a peer with TLS, and detects whether a peer uses TLS.

use super::dns;
use crate::peers::LINGER_TIMEOUT;
use crate::tls::{Credentials, TlsError, explain};
use hyper::Uri;
use hyper_util::rt::TokioIo;
use std::error::Error;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::codegen::{BoxFuture, Service};

/// The first two bytes of a TLS alert record: the content type and the major version.
const TLS_ALERT_PREFIX: u16 = 0x1503;

/// A tonic connector that opens a TLS connection to one node.
pub(super) struct Connector {
    pub tls: Arc<Credentials>,
    pub addr: String,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = TlsError;
    type Future = BoxFuture<Self::Response, TlsError>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), TlsError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let tls = self.tls.clone();
        let addr = self.addr.clone();
        Box::pin(async move {
            let tcp = dns::connect(uri).await.map_err(TlsError::Connect)?;
            tls.connect(&addr, tcp).await.map(TokioIo::new)
        })
    }
}

/// Returns `true` if the `error` of a [`Connector`] can mean that the peer has no TLS. Such a peer responds in
/// plaintext or resets the connection. A rejected certificate returns `false`, so that plaintext does not hide it.
pub(super) fn may_lack_tls(error: &(dyn Error + 'static)) -> bool {
    std::iter::successors(Some(error), |&e| e.source()).any(|cause| match cause.downcast_ref::<TlsError>() {
        Some(TlsError::Handshake(error)) => explain::is_plaintext(error),
        Some(TlsError::Connect(_)) => true,
        _ => false,
    })
}

/// Returns `true` if `uri` responds to a plaintext HTTP/2 preface with a TLS alert.
///
/// Tonic reports such an alert as a frame size error, which does not help the operator.
pub(super) async fn requires_tls(uri: Uri) -> bool {
    let probe = async {
        let mut stream = dns::connect(uri).await?;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
        stream.read_u16().await
    };
    matches!(tokio::time::timeout(LINGER_TIMEOUT, probe).await, Ok(Ok(TLS_ALERT_PREFIX)))
}
