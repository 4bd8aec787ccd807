//! Builds the pooled HTTP/1.1 and HTTP/2 clients for calls to backends, with optional TLS.

use super::address::{Address, Protocol};
use super::limits::{CONNECT_TIMEOUT, GRPC_IDLE_TIMEOUT, GRPC_KEEPALIVE, HTTP_IDLE_TIMEOUT};
use super::settings::Settings;
use bytes::Bytes;
use http_body_util::Full;
use hyper::Uri;
use hyper_rustls::{ConfigBuilderExt, HttpsConnector};
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::pki_types::{CertificateDer, pem::PemObject};
use rustls::{ClientConfig, RootCertStore};
use std::path::Path;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::codegen::{BoxFuture, Service, StdError};

/// An HTTP client with a connection pool. It resends a request only if the connection closed before any part of the
/// request was written.
pub type Client = legacy::Client<Connector, Full<Bytes>>;

/// Builds the TLS configuration. It trusts the certificates in `webhook.caFile` if that is set, and otherwise the
/// system's root certificates. The system's roots are not loaded if no backend uses TLS.
pub fn tls_config(settings: &Settings) -> Result<ClientConfig, String> {
    #[allow(deprecated, reason = "ring has no post-quantum key exchange, but other providers build too slowly")]
    let provider = rustls::crypto::ring::default_provider();
    let builder = ClientConfig::builder_with_provider(provider.into())
        .with_safe_default_protocol_versions()
        .map_err(|e| format!("failed to set up TLS: {e}."))?;
    let builder = match &settings.ca_file {
        Some(path) => builder.with_root_certificates(load_root_certs(path).map_err(|e| {
            format!("cannot use webhook.caFile {}: {e}. Specify a file with PEM certificates.", path.display())
        })?),
        None if settings.receivers.iter().any(|(address, _)| address.has_tls()) => {
            builder.with_native_roots().map_err(|e| {
                format!("cannot call a backend over TLS: {e}. Install ca-certificates, or set webhook.caFile.")
            })?
        }
        // No backend uses TLS, so the system does not need to have root certificates.
        None => builder.with_root_certificates(RootCertStore::empty()),
    };
    Ok(builder.with_no_client_auth())
}

fn load_root_certs(path: &Path) -> Result<RootCertStore, StdError> {
    let mut roots = RootCertStore::empty();
    for certificate in CertificateDer::pem_file_iter(path)? {
        roots.add(certificate?)?;
    }
    if roots.is_empty() { Err("the file contains no certificate".into()) } else { Ok(roots) }
}

/// Builds a client. `concurrency` only caps the number of idle connections, not the number of calls. `timeout` is the
/// timeout of one call. The client does not enforce it, but allows at most half of it for connecting.
pub fn build_client(address: &Address, mut tls: ClientConfig, concurrency: usize, timeout: Duration) -> Client {
    let is_grpc = address.protocol == Protocol::Grpc;
    let connect_timeout = CONNECT_TIMEOUT.min(timeout / 2);
    let mut tcp = HttpConnector::new();
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    // hyper divides this timeout among the host's IP addresses, so that an unreachable address leaves time for the
    // next.
    tcp.set_connect_timeout(Some(connect_timeout));
    tls.alpn_protocols = vec![if is_grpc { "h2" } else { "http/1.1" }.into()];
    legacy::Client::builder(TokioExecutor::new())
        .timer(TokioTimer::new())
        .pool_timer(TokioTimer::new())
        .pool_idle_timeout(if is_grpc { GRPC_IDLE_TIMEOUT } else { HTTP_IDLE_TIMEOUT })
        .pool_max_idle_per_host(concurrency)
        .http1_title_case_headers(true)
        .http2_only(is_grpc)
        .http2_keep_alive_interval(GRPC_KEEPALIVE.0)
        .http2_keep_alive_timeout(GRPC_KEEPALIVE.1)
        .build(Connector { inner: (tcp, tls).into(), connect_timeout })
}

/// A connector with one deadline for the DNS lookup, the TCP connection and the TLS handshake together.
#[derive(Clone)]
pub struct Connector {
    inner: HttpsConnector<HttpConnector>,
    connect_timeout: Duration,
}

impl Service<Uri> for Connector {
    type Response = <HttpsConnector<HttpConnector> as Service<Uri>>::Response;
    type Error = StdError;
    type Future = BoxFuture<Self::Response, StdError>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), StdError>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let connecting = tokio::time::timeout(self.connect_timeout, self.inner.call(uri));
        Box::pin(async { connecting.await? })
    }
}
