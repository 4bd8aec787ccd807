//! Builds the pooled HTTP/1.1 and HTTP/2 clients for calls to backends, with optional TLS.

use super::SetupError;
use super::address::{Address, Protocol};
use super::limits::{CONNECT_TIMEOUT, GRPC_IDLE_TIMEOUT, GRPC_KEEPALIVE, HTTP_IDLE_TIMEOUT};
use super::settings::Settings;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use reqwest::Client;
use reqwest::header::{AUTHORIZATION, HeaderValue};
use rustls::ClientConfig;
use std::time::Duration;
use wukong_client::http::client_builder;
use wukong_client::tls::{self, Verifier};
use wukong_net::tls::read_certificates;

/// The setting that holds the trusted certificates.
pub const CA_SETTING: &str = "webhook.caFile";

/// Builds the TLS configuration. It trusts the certificates in `webhook.caFile` if that is set, and otherwise the
/// system's root certificates. The system's roots are not loaded if no backend uses TLS.
pub fn tls_config(settings: &Settings) -> Result<ClientConfig, SetupError> {
    let Some(path) = &settings.ca_file else {
        let has_tls = settings.receivers.iter().any(|(address, _)| address.has_tls());
        return tls::client_config(has_tls).map_err(SetupError::SystemRoots);
    };
    let certificates = read_certificates(path).map_err(|e| SetupError::CaFile(path.clone(), e.into()))?;
    Ok(Verifier::new(certificates).map_err(|e| SetupError::CaFile(path.clone(), e.into()))?.into_client_config())
}

/// Returns the innermost cause of a failed call. For a TLS error, the text includes the remedy.
pub fn describe_error(error: &(dyn std::error::Error + 'static)) -> String {
    tls::describe_error(error, CA_SETTING)
}

/// Builds a client that sends the credentials of `address` as Basic authentication. It resends a request only if the
/// backend cannot have processed it.
///
/// `concurrency` only caps the number of idle connections, not the number of calls. `timeout` is the timeout of one
/// call. The client does not enforce it, but allows at most half of it for the DNS lookup, the TCP connection and the
/// TLS handshake together.
pub fn build_client(
    address: &Address,
    mut tls: ClientConfig,
    concurrency: usize,
    timeout: Duration,
) -> Result<Client, SetupError> {
    let is_grpc = address.protocol == Protocol::Grpc;
    tls.alpn_protocols = vec![if is_grpc { "h2" } else { "http/1.1" }.into()];
    let authorization = address.credentials.iter().map(|credentials| {
        let mut value = HeaderValue::try_from(format!("Basic {}", STANDARD.encode(credentials)))
            .expect("base64 is valid in a header");
        value.set_sensitive(true);
        (AUTHORIZATION, value)
    });
    let builder = client_builder(tls)
        .default_headers(authorization.collect())
        .user_agent(concat!("wukongim/", env!("CARGO_PKG_VERSION")))
        .connect_timeout(CONNECT_TIMEOUT.min(timeout / 2))
        .pool_idle_timeout(if is_grpc { GRPC_IDLE_TIMEOUT } else { HTTP_IDLE_TIMEOUT })
        .pool_max_idle_per_host(concurrency)
        .http1_title_case_headers()
        .http2_keep_alive_interval(GRPC_KEEPALIVE.0)
        .http2_keep_alive_timeout(GRPC_KEEPALIVE.1);
    if is_grpc { builder.http2_prior_knowledge() } else { builder }.build().map_err(SetupError::Client)
}
