//! The HTTP API of a node that is still bootstrapping or joining its cluster.

use super::HttpError;
use super::routes::probes;
use axum::Router;
use axum::http::{HeaderValue, StatusCode, Uri, header};
use axum::response::IntoResponse;
use std::io;
use std::sync::Arc;
use tokio::sync::watch;
use wukong_net::io_threads::IoThreads;

/// Serves a minimal API for a node that has no shards yet, until the returned future is dropped.
///
/// `/healthz` succeeds. All other requests fail, with the first line of `reason` as the error message.
///
/// # Errors
/// Fails if the listener cannot be made non-blocking or registered with the tokio runtime.
pub async fn serve_during_startup(
    listener: std::net::TcpListener,
    tls: Option<Arc<wukong_net::tls::Credentials>>,
    connections_max: usize,
    reason: watch::Receiver<String>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let handler = move |uri: Uri| {
        let reason = reason.borrow().lines().next().unwrap_or_default().to_owned();
        let mut response = match uri.path() {
            "/healthz" => probes::healthy().into_response(),
            "/health" => probes::unhealthy(reason).into_response(),
            "/readyz" => probes::not_ready(reason).into_response(),
            _ => HttpError::with_code(StatusCode::SERVICE_UNAVAILABLE, reason).into_response(),
        };
        // Close the connection, so that the client's next request can reach the full API once it is running.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        std::future::ready(response)
    };
    let (_shutdown_tx, shutdown) = watch::channel(false);
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let router = Router::new().fallback(handler);
    super::serve(listener, tls, router, connections_max, super::HEAD_TIMEOUT, IoThreads::default(), shutdown).await;
    Ok(())
}
