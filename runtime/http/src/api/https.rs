//! Detects whether a connection to an HTTPS port uses TLS.
//!
//! Clients on the same host, such as CLI commands, health probes and plugins, may use plain HTTP, because their traffic
//! does not cross a network. Plain HTTP from other hosts is rejected.

use super::{HttpError, HttpService};
use axum::Router;
use axum::http::header;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use wukong_net::tls::{Credentials, MaybeTlsStream, starts_with_tls};

/// Peeks at the first byte to detect TLS. Returns the wrapped stream and the router to serve it with. A remote client
/// without TLS gets a router that rejects every request.
pub(super) async fn detect_tls(
    stream: TcpStream,
    tls: Arc<Credentials>,
    router: HttpService,
) -> io::Result<(MaybeTlsStream, HttpService)> {
    let peer = stream.peer_addr()?.ip();
    let tls = starts_with_tls(&stream).await?.then_some(tls);
    // A client on the same host is recognized by its IP address, which equals the address that it connected to.
    let router =
        if tls.is_some() || peer == stream.local_addr()?.ip() { router } else { https_required_router().into() };
    Ok((MaybeTlsStream::new(stream, peer, tls), router))
}

/// Returns a router that rejects every request with 400.
///
/// It does not redirect to HTTPS. A backend would follow the redirect, so the misconfiguration would go unnoticed, and
/// every request would first send the token in plaintext.
fn https_required_router() -> Router {
    Router::new().fallback(|| async {
        ([(header::CONNECTION, "close")], HttpError::new("this port requires TLS; use an https:// URL"))
    })
}
