//! Builds the pooled HTTP/1.1 and HTTP/2 clients for calls to backends, with optional TLS.

use super::address::{Address, Protocol};
use super::limits::{CONNECT_TIMEOUT, GRPC_IDLE_TIMEOUT, GRPC_KEEPALIVE, HTTP_IDLE_TIMEOUT};
use super::settings::Settings;
use bytes::Bytes;
use http_body_util::Full;
use hyper::Uri;
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::{self, connect::HttpConnector};
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use std::task::{Context, Poll};
use std::time::Duration;
use tonic::codegen::{BoxFuture, Service, StdError};
use wukong_client::tls::{self, Verifier};
use wukong_net::tls::read_certificates;

/// The setting that holds the trusted certificates.
const CA_SETTING: &str = "webhook.caFile";

/// An HTTP client with a connection pool. It resends a request only if the connection closed before any part of the
/// request was written.
pub type Client = legacy::Client<Connector, Full<Bytes>>;

/// Builds the TLS configuration. It trusts the certificates in `webhook.caFile` if that is set, and otherwise the
/// system's root certificates. The system's roots are not loaded if no backend uses TLS.
pub fn tls_config(settings: &Settings) -> Result<ClientConfig, String> {
    let Some(path) = &settings.ca_file else {
        return tls::client_config(settings.receivers.iter().any(|(address, _)| address.has_tls()))
            .map_err(|e| format!("cannot call a backend over TLS: {e}, or set {CA_SETTING}."));
    };
    read_certificates(path)
        .and_then(|certificates| Verifier::new(certificates).map_err(|e| e.to_string()))
        .and_then(Verifier::into_client_config)
        .map_err(|e| format!("cannot use {CA_SETTING} {}: {e}.", path.display()))
}

/// Returns the innermost cause of a failed call. For a TLS error, the text includes the remedy.
pub fn describe_error(error: &(dyn std::error::Error + 'static)) -> String {
    tls::describe_error(error, CA_SETTING)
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
