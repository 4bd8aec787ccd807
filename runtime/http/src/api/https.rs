//! A port with HTTPS. Its own machine may still speak plain HTTP to it, as commands, probes and plugins do: that crosses no network.

use super::response;
use axum::Router;
use axum::http::{HeaderValue, StatusCode, header};
use serde_json::json;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use wukong_net::tls::{Credentials, MaybeTlsStream};

/// The first byte of every TLS connection.
const TLS_HANDSHAKE_BYTE: u8 = 0x16;

/// Waits for the first byte. Returns how the connection is to be read, and what answers it.
pub(super) async fn detect_tls(
    stream: TcpStream,
    tls: Arc<Credentials>,
    router: Router,
) -> io::Result<(MaybeTlsStream, Router)> {
    let (peer, mut first_byte) = (stream.peer_addr()?.ip(), [0]);
    stream.peek(&mut first_byte).await?;
    let tls = (first_byte == [TLS_HANDSHAKE_BYTE]).then_some(tls);
    let router = if tls.is_some() || peer == stream.local_addr()?.ip() { router } else { https_required_router() };
    Ok((MaybeTlsStream::new(stream, peer, tls), router))
}

/// No redirection: a back end would follow it, and go on sending its token in clear first.
fn https_required_router() -> Router {
    Router::new().fallback(|| async {
        let body = json!({"msg": "this port wants TLS: begin the address with https://", "status": 400});
        let mut response = response::json(StatusCode::BAD_REQUEST, &body);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    })
}
