//! The production transport between nodes, which uses gRPC.
//!
//! The only method is `/wukong.peer.Peer/Link (stream bytes) returns (stream bytes)`.
//!
//! Messages are opaque bytes here. The `proto` and `core` crates decode them. Tonic provides the HTTP/2 streams, but
//! this crate does the message framing itself. The reason is that the message size limit must be much lower until the
//! peer has authenticated, and tonic cannot change the limit during a stream.

use super::framing::{MessageDecoder, encode_message};
use super::tls_connector::{Connector, requires_tls};
use super::{Listener, PeerStream, StreamHandler};
use crate::peers::queue::SendQueue;
use crate::peers::unauthenticated::{InboundConn, UnauthenticatedConns};
use crate::peers::{CONNECT_TIMEOUT, HTTP2_WINDOW_BYTES, KEEPALIVE_TIMEOUT, handshake_queue_bytes};
use crate::tls::{self, Credentials, explain};
use bytes::{Bytes, BytesMut};
use hyper::body::Frame;
use std::convert::Infallible;
use std::future::{Ready, poll_fn, ready};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::tokio_stream::wrappers::ReceiverStream;
use tonic::codegen::{Body as _, Service, http};
use tonic::transport::server::Connected;
use tonic::transport::{Channel, Endpoint, Server};
use wukong_api::ids::LinkClass;
use wukong_proto::ForeignProtocol;

const METHOD: &str = "/wukong.peer.Peer/Link";
/// Maximum number of HTTP/2 streams per connection. One is enough, because each [`LinkClass`] has its own connection.
const STREAMS_PER_CONNECTION: u32 = 1;
/// Maximum HTTP/2 header list size in bytes. The headers that a node sends need only a few hundred bytes.
const HEADER_BYTES_MAX: u32 = 4 * 1024;
/// Queued messages are combined into one write until the write has at least this many bytes.
const WRITE_BATCH_BYTES: usize = 32 * 1024;
/// Initial capacity of the write buffer. Consecutive small writes use parts of the same allocation.
const WRITE_BUFFER_BYTES: usize = 8 * 1024;
/// Delay after a failed accept, which is usually caused by a lack of file descriptors.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// Minimum interval between log lines about failed accepts.
const ACCEPT_ERROR_LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The receiving half of a stream.
pub(in crate::peers) struct Incoming {
    body: Body,
    pub(super) decoder: MessageDecoder,
    /// Keeps the connection of a dialed stream open. `None` for an accepted stream.
    _channel: Option<Channel>,
}

impl Incoming {
    /// Returns the next message, a description of an error, or `None` at the end of the stream.
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, String>>> {
        loop {
            match self.decoder.next_message() {
                Ok(None) => {}
                other => return Poll::Ready(other.transpose()),
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                None => return Poll::Ready(None),
                Some(Err(status)) => return Poll::Ready(Some(Err(status_text(&status)))),
                // A frame without data holds the trailers. They are ignored, because they only say that the stream has
                // ended.
                Some(Ok(frame)) => frame.data_ref().into_iter().for_each(|data| self.decoder.push(data)),
            }
        }
    }
}

/// Opens a stream to `addr` (`host:port`) on a new connection. The stream sends the messages that are queued in `out`.
/// Does not wait for the peer's first message.
///
/// # Errors
/// Returns a description of the failure if the connection or the stream cannot be opened.
pub(in crate::peers) async fn dial(
    addr: &str,
    tls: Option<&Arc<Credentials>>,
    _: LinkClass,
    out: Arc<SendQueue>,
) -> Result<Incoming, String> {
    let endpoint =
        Endpoint::from_shared(format!("http://{addr}")).map_err(|e| format!("invalid address {addr}: {e}"))?;
    let endpoint = endpoint
        .connect_timeout(CONNECT_TIMEOUT)
        .tcp_nodelay(true)
        .initial_stream_window_size(HTTP2_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_WINDOW_BYTES)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keep_alive_interval(KEEPALIVE_TIMEOUT / 3)
        .keep_alive_timeout(KEEPALIVE_TIMEOUT)
        .keep_alive_while_idle(true);
    let channel = match tls {
        Some(tls) => endpoint.connect_with_connector(Connector { tls: tls.clone(), addr: addr.to_owned() }).await,
        None => endpoint.connect().await,
    };
    let result = open_stream(channel.map_err(|e| root_cause(&e))?, out).await;
    if result.is_err() && tls.is_none() && requires_tls(addr).await {
        return Err(explain::TLS_ONLY_REMOTE.to_owned());
    }
    result
}

async fn open_stream(mut channel: Channel, out: Arc<SendQueue>) -> Result<Incoming, String> {
    poll_fn(|cx| channel.poll_ready(cx)).await.map_err(|e| root_cause(&e))?;
    let request = http::Request::post(METHOD)
        .header(http::header::TE, "trailers")
        .header(http::header::CONTENT_TYPE, GRPC_CONTENT_TYPE)
        .body(Body::new(Outgoing::new(out, false)))
        .map_err(|e| root_cause(&e))?;
    let response = channel.call(request).await.map_err(|e| root_cause(&e))?;
    let status = response.status();
    if status != http::StatusCode::OK {
        return Err(format!("the address is not the peer port of a node: HTTP status {status}"));
    }
    Ok(Incoming { body: response.into_body(), decoder: MessageDecoder::new(), _channel: Some(channel) })
}

/// Accepts streams until `shutdown` becomes `true`.
///
/// # Errors
/// Fails if the listener cannot be used.
pub(in crate::peers) async fn serve(
    listener: Listener,
    tls: Option<Arc<Credentials>>,
    unauthenticated: Arc<UnauthenticatedConns>,
    on_stream: StreamHandler,
    mut shutdown: watch::Receiver<bool>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let shutdown_signal = async move {
        let _ = shutdown.wait_for(|shutdown| *shutdown).await;
    };
    let (sockets, incoming) = mpsc::channel(1);
    let server = Server::builder()
        .initial_stream_window_size(HTTP2_WINDOW_BYTES)
        .initial_connection_window_size(HTTP2_WINDOW_BYTES)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .http2_max_header_list_size(HEADER_BYTES_MAX)
        .http2_keepalive_interval(Some(KEEPALIVE_TIMEOUT / 3))
        .http2_keepalive_timeout(Some(KEEPALIVE_TIMEOUT))
        .serve_with_incoming_shutdown(PeerServer { on_stream }, ReceiverStream::new(incoming), shutdown_signal);
    tokio::select! {
        result = server => result.map_err(io::Error::other),
        () = accept_loop(&listener, tls, &unauthenticated, &sockets) => Ok(()),
    }
}

/// Accepts connections and sends them to tonic through the channel `sockets`. Returns when that channel is closed.
///
/// Tonic's own accept loop is not used because it retries without a delay when file descriptors run out.
async fn accept_loop(
    listener: &TcpListener,
    tls: Option<Arc<Credentials>>,
    unauthenticated: &Arc<UnauthenticatedConns>,
    sockets: &mpsc::Sender<io::Result<InboundSocket>>,
) {
    let mut last_logged: Option<Instant> = None;
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Frames are small and latency matters. The socket is still usable if setting the option fails.
                let _ = stream.set_nodelay(true);
                let stream = tls::MaybeTlsStream::new(stream, peer.ip(), tls.clone());
                let socket =
                    InboundSocket { stream, has_read: false, conn: unauthenticated.admit(peer.ip(), Instant::now()) };
                if sockets.send(Ok(socket)).await.is_err() {
                    return;
                }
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

/// An accepted socket. Its reads and writes fail once its [`InboundConn`] is closed.
struct InboundSocket {
    stream: tls::MaybeTlsStream,
    /// Whether at least one read has completed. The bytes of the first read are checked for a TLS handshake, in order
    /// to log that the peer uses TLS while this node does not.
    has_read: bool,
    conn: Arc<InboundConn>,
}

impl InboundSocket {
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
    match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    }
}

/// Returns the text of the innermost error source. The outermost error only says "transport error".
fn root_cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |&e| e.source()).last().unwrap_or(error).to_string()
}

const GRPC_CONTENT_TYPE: &str = "application/grpc";

/// The sending half of a stream: an HTTP request or response body that drains the send queue.
struct Outgoing {
    out: Arc<SendQueue>,
    buffer: BytesMut,
    /// Whether the `grpc-status` trailer must still be sent. Only a response has this trailer.
    trailers_pending: bool,
}

impl Outgoing {
    fn new(out: Arc<SendQueue>, is_response: bool) -> Self {
        Self { out, buffer: BytesMut::with_capacity(WRITE_BUFFER_BYTES), trailers_pending: is_response }
    }
}

impl hyper::body::Body for Outgoing {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let this = &mut *self;
        let Some(first) = ready!(this.out.poll_next(cx)) else {
            let status_ok = http::HeaderValue::from_static("0");
            let trailers = http::HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), status_ok)]);
            return Poll::Ready(std::mem::take(&mut this.trailers_pending).then(|| Ok(Frame::trailers(trailers))));
        };
        encode_message(&mut this.buffer, &first);
        while this.buffer.len() < WRITE_BATCH_BYTES
            && let Poll::Ready(Some(next)) = this.out.poll_next(cx)
        {
            encode_message(&mut this.buffer, &next);
        }
        Poll::Ready(Some(Ok(Frame::data(this.buffer.split().freeze()))))
    }
}

impl Drop for Outgoing {
    /// Aborts the send queue. Tonic drops the body when the stream has ended or failed, so no queued message can be
    /// sent any more.
    fn drop(&mut self) {
        self.out.abort();
    }
}

/// The gRPC service that passes each inbound stream to a [`StreamHandler`].
#[derive(Clone)]
struct PeerServer {
    on_stream: StreamHandler,
}

impl Service<http::Request<Body>> for PeerServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let conn = request.extensions().get::<Arc<InboundConn>>().cloned();
        let Some(conn) = conn.filter(|_| request.uri().path() == METHOD) else {
            return ready(Ok(Status::unimplemented("only the Link method is supported").into_http()));
        };
        let out = SendQueue::new(handshake_queue_bytes());
        let incoming = Incoming { body: request.into_body(), decoder: MessageDecoder::new(), _channel: None };
        (self.on_stream)(PeerStream { out: out.clone(), incoming }, conn);
        let mut response = http::Response::new(Body::new(Outgoing::new(out, true)));
        response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(GRPC_CONTENT_TYPE));
        ready(Ok(response))
    }
}
