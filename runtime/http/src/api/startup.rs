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
use wukong_types::op;
use wukong_types::operation::Operation;

/// Serves a minimal API for a node that has no shards yet, until the returned future is dropped. A connection that
/// is being served by then stays open until its response or its timeout.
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
    let (shutdown_tx, shutdown) = watch::channel(false);
    let handler = move |uri: Uri| {
        // The connections share the sender through this handler. If it were dropped with the future, they would close
        // without reading their requests, and a liveness probe would fail.
        let _shutdown_tx = &shutdown_tx;
        let reason = reason.borrow().lines().next().unwrap_or_default().to_owned();
        let mut response = match uri.path() {
            op::GetLiveness::PATH => probes::healthy().into_response(),
            op::GetHealth::PATH => probes::unhealthy(reason).into_response(),
            op::GetReadiness::PATH => probes::not_ready(reason).into_response(),
            _ => HttpError::with_code(StatusCode::SERVICE_UNAVAILABLE, reason).into_response(),
        };
        // Close the connection, so that the client's next request can reach the full API once it is running.
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        std::future::ready(response)
    };
    let listener = tokio::net::TcpListener::from_std(listener)?;
    let router = Router::new().fallback(handler);
    super::serve(listener, tls, router, connections_max, super::HEAD_TIMEOUT, IoThreads::default(), shutdown).await;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    async fn assert_live(mut stream: TcpStream) {
        stream.write_all(b"GET /healthz HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
        let mut response = String::new();
        stream.read_to_string(&mut response).await.unwrap();
        assert!(response.starts_with("HTTP/1.1 200 "), "{response:?}");
    }

    #[tokio::test]
    async fn accepted_connection_gets_a_response_after_startup_has_ended() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let addr = listener.local_addr().unwrap();
        let server = tokio::spawn(serve_during_startup(listener, None, 8, watch::channel(String::new()).1));
        let accepted = TcpStream::connect(addr).await.unwrap();
        // The server accepts connections in order, so this response shows that it has the first one.
        assert_live(TcpStream::connect(addr).await.unwrap()).await;
        server.abort();
        assert!(server.await.unwrap_err().is_cancelled());
        tokio::task::yield_now().await;
        assert_live(accepted).await;
    }
}
