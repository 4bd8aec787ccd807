//! The production transport between nodes, which uses gRPC.
//!
//! `build.rs` generates the client and the server from `proto/protobuf/peer_service.proto`. Messages are opaque bytes
//! here. The `proto` and `core` crates decode them.

use super::fragments::{FRAGMENT_BYTES_MAX, Reassembler, split_fragment};
use super::tls_connector::{Connector, may_lack_tls, requires_tls};
use super::{Listener, PeerStream, ReceiveError, StreamHandler, dns};
use crate::grpc::sanitize_response;
use crate::io_threads::IoThreads;
use crate::peers::queue::SendQueue;
use crate::peers::unauthenticated::{InboundConn, UnauthenticatedConns};
use crate::peers::{CONNECT_TIMEOUT, HANDSHAKE_QUEUE_BYTES, HTTP2_PING_TIMEOUT, HTTP2_WINDOW_BYTES, KEEPALIVE_TIMEOUT};
use crate::tls::{self, Credentials, explain};
use bytes::Bytes;
use generated::Fragment;
use generated::peer_client::PeerClient;
use generated::peer_server::{Peer, PeerServer};
use hyper_util::rt::TokioIo;
use std::future::poll_fn;
use std::io;
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{Instant, sleep};
use tonic::codegen::BoxStream;
use tonic::codegen::tokio_stream::{self, Stream, StreamExt};
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Request, Response, Status, Streaming};
use wukong_proto::ForeignProtocol;

mod generated {
    tonic::include_proto!("wukong.peer");
}

/// Maximum size of an encoded [`Fragment`] in bytes.
const ENCODED_FRAGMENT_MAX: usize = FRAGMENT_BYTES_MAX + 16;
/// Maximum size of an HTTP/2 frame in bytes. Each frame takes one write, so a frame holds all that tonic combines: up
/// to 32 KiB, plus one fragment.
const HTTP2_FRAME_BYTES_MAX: u32 = (32 * 1024 + ENCODED_FRAGMENT_MAX) as u32;
/// Maximum number of HTTP/2 streams per connection. One is enough, because each stream has its own connection.
const STREAMS_PER_CONNECTION: u32 = 1;
/// Maximum HTTP/2 header list size in bytes. The headers that a node sends need only a few hundred bytes.
const HEADER_BYTES_MAX: u32 = 4 * 1024;
/// Delay after a failed accept, which is usually caused by a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between log lines about failed accepts.
const ACCEPT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The receiving half of a stream.
pub(in crate::peers) struct Incoming {
    fragments: Streaming<Fragment>,
    pub(super) reassembler: Reassembler,
    /// Keeps the connection of a dialed stream open. `None` for an accepted stream.
    _channel: Option<Channel>,
}

impl Incoming {
    /// Returns the next message, an error, or `None` at the end of the stream.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReceiveError>>> {
        loop {
            let result = match ready!(Pin::new(&mut self.fragments).poll_next(cx)) {
                None => return Poll::Ready(None),
                Some(Err(status)) => Err(ReceiveError::Transport(status_text(&status))),
                Some(Ok(Fragment { data, more })) => self.reassembler.push(data, more),
            };
            if let Some(result) = result.transpose() {
                return Poll::Ready(Some(result));
            }
        }
    }
}

/// Opens a stream to `addr` (`host:port`) on a new connection. The stream sends the messages that are queued in `out`.
/// Does not wait for the peer's first message.
///
/// # Errors
/// Fails if the connection or the stream cannot be opened.
pub(in crate::peers) async fn dial(
    addr: &str,
    tls: Option<&Arc<Credentials>>,
    out: Arc<SendQueue>,
) -> io::Result<Incoming> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}"))
        .map_err(|e| io::Error::other(format!("invalid address {addr}: {e}")))?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .max_frame_size(HTTP2_FRAME_BYTES_MAX)
        .initial_stream_window_size(HTTP2_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_WINDOW_BYTES)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keep_alive_interval(KEEPALIVE_TIMEOUT / 3)
        .keep_alive_timeout(HTTP2_PING_TIMEOUT)
        .keep_alive_while_idle(true);
    let plaintext = tower::service_fn(|uri| async { dns::connect(uri).await.map(TokioIo::new) });
    let channel = match tls {
        Some(tls) => match endpoint.connect_with_connector(Connector { tls: tls.clone(), addr: addr.to_owned() }).await
        {
            Err(error) if tls.allows_plaintext && may_lack_tls(&error) => {
                endpoint.connect_with_connector(plaintext).await
            }
            result => result,
        },
        None => endpoint.connect_with_connector(plaintext).await,
    };
    let result = open_stream(channel.map_err(|e| io::Error::other(root_cause(&e)))?, out).await;
    if result.is_err() && tls.is_none() && requires_tls(endpoint.uri().clone()).await {
        return Err(io::Error::other(explain::TLS_ONLY_REMOTE));
    }
    result
}

async fn open_stream(channel: Channel, out: Arc<SendQueue>) -> io::Result<Incoming> {
    let transport = tower::util::MapResponse::new(channel.clone(), sanitize_response);
    let mut client = PeerClient::new(transport).max_decoding_message_size(ENCODED_FRAGMENT_MAX);
    let is_grpc = |response: &Response<Streaming<Fragment>>| {
        response.metadata().get("content-type").is_some_and(|value| value == "application/grpc")
    };
    match client.link(Outgoing { out, rest: Bytes::new() }).await {
        Ok(response) if is_grpc(&response) => {
            Ok(Incoming { fragments: response.into_inner(), reassembler: Reassembler::new(), _channel: Some(channel) })
        }
        Err(status) if status.code() != Code::Unimplemented => Err(io::Error::other(status_text(&status))),
        _ => Err(io::Error::other("the address is not the peer port of a node: it does not serve wukong.peer.Peer")),
    }
}

/// Accepts streams until the returned future is dropped, and serves their connections on `threads`.
///
/// Tonic's own accept loop is not used because it retries without a delay when file descriptors run out.
///
/// # Errors
/// Fails if the listener cannot be used.
pub(in crate::peers) async fn serve(
    listener: Listener,
    tls: Option<Arc<Credentials>>,
    unauthenticated: Arc<UnauthenticatedConns>,
    on_stream: StreamHandler,
    threads: &IoThreads,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let mut last_logged: Option<Instant> = None;
    loop {
        // A socket must be registered with the runtime of the thread that serves it.
        match listener.accept().await.and_then(|(stream, peer)| Ok((stream.into_std()?, peer.ip()))) {
            Ok((stream, peer)) => {
                let conn = unauthenticated.admit(peer, Instant::now());
                let task = serve_connection(stream, peer, tls.clone(), conn, on_stream.clone());
                // Wait until the thread has received the connection. Otherwise a flood could use up the file
                // descriptors before the threads have closed the evicted connections.
                let _ = threads.spawn(async { drop(tokio::spawn(task)) }).await;
            }
            Err(e) => {
                if last_logged.is_none_or(|at| at.elapsed() >= ACCEPT_ERROR_LOG_INTERVAL) {
                    last_logged = Some(Instant::now());
                    tracing::warn!(
                        error = %e,
                        "cannot accept connections from other nodes; if file descriptors ran out, raise the limit \
                         (ulimit -n, LimitNOFILE)"
                    );
                }
                sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

/// Passes an accepted connection to tonic, which serves it in a task on the current thread.
async fn serve_connection(
    stream: std::net::TcpStream,
    peer: IpAddr,
    mut tls: Option<Arc<Credentials>>,
    conn: Arc<InboundConn>,
    on_stream: StreamHandler,
) {
    // Frames are small and latency matters. The socket is still usable if setting the option fails.
    let _ = stream.set_nodelay(true);
    let Ok(stream) = TcpStream::from_std(stream) else { return conn.close() };
    if tls.as_ref().is_some_and(|tls| tls.allows_plaintext) {
        // The first byte shows whether the peer uses TLS. The limits on unauthenticated connections end the wait.
        let uses_tls = tokio::select! {
            result = tls::starts_with_tls(&stream) => result.ok(),
            () = poll_fn(|cx| conn.poll_closed(cx)) => None,
        };
        let Some(uses_tls) = uses_tls else { return conn.close() };
        tls = tls.filter(|_| uses_tls);
    }
    let socket = tokio_stream::once(io::Result::Ok(InboundSocket::new(stream, peer, tls, conn)));
    let service = PeerServer::new(LinkService { on_stream }).max_decoding_message_size(ENCODED_FRAGMENT_MAX);
    let server = Server::builder()
        .initial_stream_window_size(HTTP2_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_WINDOW_BYTES)
        .max_frame_size(HTTP2_FRAME_BYTES_MAX)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_TIMEOUT / 3))
        .http2_keepalive_timeout(Some(HTTP2_PING_TIMEOUT));
    if let Err(error) = server.serve_with_incoming(service, socket).await {
        tracing::warn!(%error, "failed to serve a connection to the peer port");
    }
}

/// An accepted socket. Its reads and writes fail once its [`InboundConn`] is closed.
struct InboundSocket {
    stream: tls::MaybeTlsStream,
    /// Whether at least one read has completed. The bytes of the first read are checked for a TLS handshake, in order
    /// to log that the peer uses TLS while this node does not.
    has_read: bool,
    conn: Arc<InboundConn>,
}

impl InboundSocket {
    fn new(stream: TcpStream, peer: IpAddr, tls: Option<Arc<Credentials>>, conn: Arc<InboundConn>) -> Self {
        Self { stream: tls::MaybeTlsStream::new(stream, peer, tls), has_read: false, conn }
    }

    /// Logs `result` if it is a TLS error, because tonic would not report it.
    fn log_tls_error<T>(&self, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(e)) = &result
            && tls::is_tls_error(e)
        {
            self.conn.log_failure(&e.to_string());
        }
        result
    }

    /// Fails if `conn` is closed. Otherwise registers the task to be woken when `conn` is closed.
    fn check_open(&self, cx: &Context<'_>) -> io::Result<()> {
        if self.conn.poll_closed(cx).is_ready() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl Drop for InboundSocket {
    fn drop(&mut self) {
        self.conn.close();
    }
}

impl Connected for InboundSocket {
    type ConnectInfo = Arc<InboundConn>;

    fn connect_info(&self) -> Arc<InboundConn> {
        self.conn.clone()
    }
}

impl AsyncRead for InboundSocket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check_open(cx)?;
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        ready!(self.log_tls_error(read))?;
        if !std::mem::replace(&mut self.has_read, true)
            && ForeignProtocol::guess(&buf.filled()[before..]) == ForeignProtocol::Tls
        {
            self.conn.log_failure(explain::TLS_ONLY_REMOTE);
        }
        let within_limit = self.conn.on_bytes_received(buf.filled().len() - before);
        Poll::Ready(if within_limit { Ok(()) } else { Err(io::ErrorKind::ConnectionAborted.into()) })
    }
}

impl AsyncWrite for InboundSocket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_open(cx)?;
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.log_tls_error(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stream.has_output() {
            self.check_open(cx)?;
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(cx);
        if result.is_pending() {
            self.check_open(cx)?;
        }
        result
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check_open(cx)?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.log_tls_error(written)
    }
}

fn status_text(status: &Status) -> String {
    match (std::error::Error::source(status), status.message()) {
        (Some(source), _) => root_cause(source),
        (None, "") => status.code().to_string(),
        (None, message) => message.to_owned(),
    }
}

/// Returns the text of the innermost error source. The outermost error only says "transport error".
pub(super) fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |&e| e.source()).last().unwrap_or(error).to_string()
}

/// The sending half of a stream, which drains the send queue. Tonic combines the available fragments into one write.
struct Outgoing {
    out: Arc<SendQueue>,
    /// The part of the current message that is not sent yet.
    rest: Bytes,
}

impl Stream for Outgoing {
    type Item = Fragment;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Fragment>> {
        if self.rest.is_empty() {
            let Some(message) = ready!(self.out.poll_next(cx)) else { return Poll::Ready(None) };
            self.rest = message;
        }
        let (data, more) = split_fragment(&mut self.rest);
        Poll::Ready(Some(Fragment { data, more }))
    }
}

impl Drop for Outgoing {
    /// Aborts the send queue. Tonic drops this value when the stream has ended or failed, so no queued message can be
    /// sent any more.
    fn drop(&mut self) {
        self.out.abort();
    }
}

/// The gRPC service that passes each inbound stream to a [`StreamHandler`].
struct LinkService {
    on_stream: StreamHandler,
}

#[tonic::async_trait]
impl Peer for LinkService {
    type LinkStream = BoxStream<Fragment>;

    async fn link(&self, request: Request<Streaming<Fragment>>) -> Result<Response<Self::LinkStream>, Status> {
        let conn = request.extensions().get::<Arc<InboundConn>>().cloned();
        let conn = conn.ok_or_else(|| Status::internal("the request has no connection"))?;
        let out = SendQueue::new(HANDSHAKE_QUEUE_BYTES);
        let incoming = Incoming { fragments: request.into_inner(), reassembler: Reassembler::new(), _channel: None };
        (self.on_stream)(PeerStream { out: out.clone(), incoming }, conn);
        Ok(Response::new(Box::pin(Outgoing { out, rest: Bytes::new() }.map(Ok))))
    }
}
