//! Dialling with TLS, and finding out that one should have.

use crate::peers::LINGER_TIMEOUT;
use crate::tls::Credentials;
use hyper::Uri;
use hyper_util::rt::TokioIo;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use tonic::codegen::{BoxFuture, Service};

/// The first two bytes of an alert of TLS.
const TLS_ALERT_PREFIX: u16 = 0x1503;

/// Gives the library its connection to one node.
pub(super) struct Connector {
    pub tls: Arc<Credentials>,
    pub addr: String,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<TlsStream<TcpStream>>;
    type Error = String;
    type Future = BoxFuture<Self::Response, String>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), String>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _: Uri) -> Self::Future {
        let (tls, addr) = (self.tls.clone(), self.addr.clone());
        Box::pin(async move { tls.dial(&addr).await.map(TokioIo::new) })
    }
}

/// Whether the port answers plain HTTP/2 with an alert. The library takes that for a frame of a wrong size, which explains nothing.
pub(super) async fn requires_tls(addr: &str) -> bool {
    let probe = async {
        let mut stream = TcpStream::connect(addr).await?;
        stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n").await?;
        stream.read_u16().await
    };
    matches!(tokio::time::timeout(LINGER_TIMEOUT, probe).await, Ok(Ok(TLS_ALERT_PREFIX)))
}
