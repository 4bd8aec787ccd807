//! A port with HTTPS. Its own machine may still speak plain HTTP to it, as commands, probes and plugins do: that crosses no network.

use super::answer;
use axum::Router;
use axum::http::{HeaderValue, StatusCode, header};
use serde_json::json;
use std::io;
use std::sync::Arc;
use tokio::net::TcpStream;
use wukong_net::tls::{Credentials, Socket};

/// The first byte of every TLS connection.
const HANDSHAKE: u8 = 0x16;

/// Waits for the first byte. Returns how the connection is to be read, and what answers it.
pub(super) async fn receive(stream: TcpStream, tls: Arc<Credentials>, router: Router) -> io::Result<(Socket, Router)> {
    let (peer, mut first) = (stream.peer_addr()?.ip(), [0]);
    stream.peek(&mut first).await?;
    let tls = (first == [HANDSHAKE]).then_some(tls);
    let router = if tls.is_some() || peer == stream.local_addr()?.ip() { router } else { refusing() };
    Ok((Socket::new(stream, peer, tls), router))
}

/// No redirection: a back end would follow it, and go on sending its token in clear first.
fn refusing() -> Router {
    Router::new().fallback(|| async {
        let why = json!({"msg": "this port wants TLS: begin the address with https://", "status": 400});
        let mut response = answer::json(StatusCode::BAD_REQUEST, &why);
        response.headers_mut().insert(header::CONNECTION, HeaderValue::from_static("close"));
        response
    })
}
