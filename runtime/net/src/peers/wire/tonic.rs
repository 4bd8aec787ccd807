//! The one RPC between nodes: `/wukong.peer.Peer/Link (stream bytes) returns (stream bytes)`.
//!
//! A message is its bytes and nothing more: what they mean is decoded in `proto` and `core`. The library carries the HTTP/2 streams.
//! The few bytes around each message are our own, because the library takes one limit of their size for the whole stream, and here
//! a stranger's may be much smaller than those of a node.

use super::framing::{Arrived, frame};
use super::secure::{Connector, wants_tls};
use super::{Accepted, Listener, Wire};
use crate::peers::queue::OutQueue;
use crate::peers::strangers::{Strangers, Visit};
use crate::peers::{CONNECT, SILENCE, WINDOW, limit_of_handshakes};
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
use wukong_proto::Spoken;

const METHOD: &str = "/wukong.peer.Peer/Link";
/// Streams of one connection: each class has a connection of its own.
const STREAMS_PER_CONNECTION: u32 = 1;
/// Bytes of the headers of a request, as HTTP/2 counts them. Those of a node are a few hundred.
const HEADERS_MAX: u32 = 4 * 1024;
/// Messages that leave together are cut about here.
const TOGETHER: usize = 32 * 1024;
/// Room for small messages that leave one by one.
const BUFFER: usize = 8 * 1024;
/// How long accepting rests after it failed for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// A shortage that goes on is told again after this.
const TOLD_AGAIN: Duration = Duration::from_secs(60);

/// The receiving half of a stream.
pub(in crate::peers) struct Incoming {
    body: Body,
    pub(super) arrived: Arrived,
    /// The connection that was dialled for this stream.
    _channel: Option<Channel>,
}

impl Incoming {
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, String>>> {
        loop {
            match self.arrived.message() {
                Ok(None) => {}
                other => return Poll::Ready(other.transpose()),
            }
            match ready!(Pin::new(&mut self.body).poll_frame(cx)) {
                None => return Poll::Ready(None),
                Some(Err(status)) => return Poll::Ready(Some(Err(told(&status)))),
                // What is no data is the end of the stream, with a status that says no more than that.
                Some(Ok(frame)) => frame.data_ref().into_iter().for_each(|data| self.arrived.push(data)),
            }
        }
    }
}

/// Opens a stream to `addr` (host:port) for a class, on a connection of its own. The answer to it is not there yet.
///
/// # Errors
/// No connection; says why.
pub(in crate::peers) async fn dial(
    addr: &str,
    tls: Option<&Arc<Credentials>>,
    _: LinkClass,
    out: Arc<OutQueue>,
) -> Result<Incoming, String> {
    let endpoint = Endpoint::from_shared(format!("http://{addr}")).map_err(|e| format!("{addr} is no address: {e}"))?;
    let endpoint = endpoint
        .connect_timeout(CONNECT)
        .tcp_nodelay(true)
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .http2_max_header_list_size(HEADERS_MAX)
        .http2_keep_alive_interval(SILENCE / 3)
        .keep_alive_timeout(SILENCE)
        .keep_alive_while_idle(true);
    let channel = match tls {
        Some(tls) => endpoint.connect_with_connector(Connector { tls: tls.clone(), addr: addr.to_owned() }).await,
        None => endpoint.connect().await,
    };
    let opened = open(channel.map_err(|e| cause(&e))?, out).await;
    if opened.is_err() && tls.is_none() && wants_tls(addr).await {
        return Err(explain::ONLY_THERE.to_owned());
    }
    opened
}

async fn open(mut channel: Channel, out: Arc<OutQueue>) -> Result<Incoming, String> {
    poll_fn(|cx| channel.poll_ready(cx)).await.map_err(|e| cause(&e))?;
    let request = http::Request::post(METHOD)
        .header(http::header::TE, "trailers")
        .header(http::header::CONTENT_TYPE, GRPC)
        .body(Body::new(Outgoing::new(out, false)))
        .map_err(|e| cause(&e))?;
    let response = channel.call(request).await.map_err(|e| cause(&e))?;
    let status = response.status();
    if status != http::StatusCode::OK {
        return Err(format!("something else than a node answers there: {status}"));
    }
    Ok(Incoming { body: response.into_body(), arrived: Arrived::new(), _channel: Some(channel) })
}

/// Accepts streams until `stop` becomes true.
///
/// # Errors
/// The listener cannot be used.
pub(in crate::peers) async fn serve(
    listener: Listener,
    tls: Option<Arc<Credentials>>,
    strangers: Arc<Strangers>,
    accepted: Accepted,
    mut stop: watch::Receiver<bool>,
) -> io::Result<()> {
    listener.set_nonblocking(true)?;
    let listener = TcpListener::from_std(listener)?;
    let stopped = async move {
        let _ = stop.wait_for(|stop| *stop).await;
    };
    let (sockets, incoming) = mpsc::channel(1);
    let serving = Server::builder()
        .initial_stream_window_size(WINDOW)
        .initial_connection_window_size(WINDOW)
        .max_concurrent_streams(STREAMS_PER_CONNECTION)
        .http2_max_header_list_size(HEADERS_MAX)
        .http2_keepalive_interval(Some(SILENCE / 3))
        .http2_keepalive_timeout(Some(SILENCE))
        .serve_with_incoming_shutdown(PeerServer { accepted }, ReceiverStream::new(incoming), stopped);
    tokio::select! {
        served = serving => served.map_err(io::Error::other),
        () = accept(&listener, tls, &strangers, &sockets) => Ok(()),
    }
}

/// Accepts connections for as long as somebody takes them. The library's own loop would try again at once when files ran out,
/// and again.
async fn accept(
    listener: &TcpListener,
    tls: Option<Arc<Credentials>>,
    strangers: &Arc<Strangers>,
    sockets: &mpsc::Sender<io::Result<Socket>>,
) {
    let mut told: Option<Instant> = None;
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                // Frames are small and answers are waited for. A socket that refuses the option serves all the same.
                let _ = stream.set_nodelay(true);
                let stream = tls::Socket::new(stream, peer.ip(), tls.clone());
                let socket = Socket { stream, heard: false, visit: strangers.enter(peer.ip(), Instant::now()) };
                if sockets.send(Ok(socket)).await.is_err() {
                    return;
                }
            }
            Err(e) => {
                if told.is_none_or(|at| at.elapsed() >= TOLD_AGAIN) {
                    told = Some(Instant::now());
                    tracing::warn!(
                        "cannot accept connections of other nodes: {e}. If files ran out, raise the limit (ulimit -n, LimitNOFILE)."
                    );
                }
                sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

/// An accepted connection, which ends when its visit does.
struct Socket {
    stream: tls::Socket,
    /// Something has been read.
    heard: bool,
    visit: Arc<Visit>,
}

impl Socket {
    /// Logs a failure of TLS, which the library would keep to itself.
    fn told<T>(&self, polled: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if let Poll::Ready(Err(e)) = &polled
            && tls::is_fault(e)
        {
            self.visit.tell(&e.to_string());
        }
        polled
    }

    fn check(&self, cx: &Context<'_>) -> io::Result<()> {
        if self.visit.poll_ended(cx).is_ready() { Err(io::ErrorKind::ConnectionAborted.into()) } else { Ok(()) }
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.visit.end();
    }
}

impl Connected for Socket {
    type ConnectInfo = Arc<Visit>;

    fn connect_info(&self) -> Arc<Visit> {
        self.visit.clone()
    }
}

impl AsyncRead for Socket {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        self.check(cx)?;
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        ready!(self.told(read))?;
        if !std::mem::replace(&mut self.heard, true) && Spoken::of(&buf.filled()[before..]) == Spoken::Tls {
            self.visit.tell(explain::ONLY_THERE);
        }
        let fine = self.visit.took(buf.filled().len() - before);
        Poll::Ready(if fine { Ok(()) } else { Err(io::ErrorKind::ConnectionAborted.into()) })
    }
}

impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.told(written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.stream.has_output() {
            self.check(cx)?;
        }
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(cx);
        if closed.is_pending() {
            self.check(cx)?;
        }
        closed
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.check(cx)?;
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.told(written)
    }
}

fn told(status: &Status) -> String {
    match status.message() {
        "" => status.code().to_string(),
        message => message.to_owned(),
    }
}

/// Only the innermost cause says something to an operator: the outermost one is "transport error".
fn cause(error: &(dyn std::error::Error + 'static)) -> String {
    std::iter::successors(Some(error), |&e| e.source()).last().unwrap_or(error).to_string()
}

const GRPC: &str = "application/grpc";

/// The sending half: what waits, as the body of a request or of an answer.
struct Outgoing {
    out: Arc<OutQueue>,
    buffer: BytesMut,
    /// An answer ends with its status.
    status_owed: bool,
}

impl Outgoing {
    fn new(out: Arc<OutQueue>, answers: bool) -> Self {
        Self { out, buffer: BytesMut::with_capacity(BUFFER), status_owed: answers }
    }
}

impl hyper::body::Body for Outgoing {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        let me = &mut *self;
        let Some(first) = ready!(me.out.poll_next(cx)) else {
            let fine = http::HeaderValue::from_static("0");
            let status = http::HeaderMap::from_iter([(http::HeaderName::from_static("grpc-status"), fine)]);
            return Poll::Ready(std::mem::take(&mut me.status_owed).then(|| Ok(Frame::trailers(status))));
        };
        frame(&mut me.buffer, &first);
        while me.buffer.len() < TOGETHER
            && let Poll::Ready(Some(next)) = me.out.poll_next(cx)
        {
            frame(&mut me.buffer, &next);
        }
        Poll::Ready(Some(Ok(Frame::data(me.buffer.split().freeze()))))
    }
}

impl Drop for Outgoing {
    /// The stream broke: nothing is taken any more.
    fn drop(&mut self) {
        self.out.cut();
    }
}

/// The accepting side.
#[derive(Clone)]
struct PeerServer {
    accepted: Accepted,
}

impl Service<http::Request<Body>> for PeerServer {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        let visit = request.extensions().get::<Arc<Visit>>().cloned();
        let Some(visit) = visit.filter(|_| request.uri().path() == METHOD) else {
            return ready(Ok(Status::unimplemented("there is only Link").into_http()));
        };
        let out = OutQueue::new(limit_of_handshakes());
        let incoming = Incoming { body: request.into_body(), arrived: Arrived::new(), _channel: None };
        (self.accepted)(Wire { out: out.clone(), incoming }, visit);
        let mut response = http::Response::new(Body::new(Outgoing::new(out, true)));
        response.headers_mut().insert(http::header::CONTENT_TYPE, http::HeaderValue::from_static(GRPC));
        ready(Ok(response))
    }
}
