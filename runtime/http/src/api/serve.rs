//! The HTTP server: accepts connections, enforces their timeouts, and shuts down gracefully.
//!
//! Each connection holds a permit from the `ConnLimiter`. A connection can be *evicted* (closed) to admit a new
//! connection at the limit, or to free the memory of a response that its client reads too slowly.

use super::conn_limiter::{ConnLimiter, ConnPermit};
use super::streaming::ResponseOwner;
use super::{HttpService, https};
use axum::body::Body;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use std::convert::Infallible;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::{Instant, Sleep};
use wukong_net::io_threads::IoThreads;
use wukong_net::tls::{Credentials, MaybeTlsStream};

/// The timeouts of one connection.
#[derive(Clone, Copy)]
struct Timeouts {
    /// The maximum time to receive a request head (the request line and headers). For the first request, the timer
    /// starts when the connection is accepted. For a later request, it starts at the first byte.
    head: Duration,
    /// The maximum idle time between requests. The default is longer than the idle timeout of most client connection
    /// pools, so that the client normally closes the connection first.
    keep_alive: Duration,
    /// The maximum time that a write of the response may stay blocked because the client is not reading.
    write: Duration,
}

/// The default maximum time for a client to send the request head (the request line and headers).
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const DEFAULT_TIMEOUTS: Timeouts =
    Timeouts { head: HEAD_TIMEOUT, keep_alive: Duration::from_secs(75), write: Duration::from_secs(30) };
/// The maximum size of hyper's connection buffer, which limits the size of a request head.
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// How long in-flight requests may continue after shutdown starts.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
/// The delay after `accept` fails, for example because file descriptors are exhausted.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);

/// Serves `router` on `listener` until `shutdown` becomes `true` or its sender is dropped. In-flight requests then have
/// up to 2 seconds to finish.
///
/// At most `connections_max` connections are open at a time. If `tls` is set, the port serves HTTPS. The caller's
/// thread accepts the connections, and `threads` serve them.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Arc<Credentials>>,
    router: impl Into<HttpService>,
    connections_max: usize,
    head_timeout: Duration,
    threads: IoThreads,
    shutdown: watch::Receiver<bool>,
) {
    serve_with_timeouts(
        listener,
        tls,
        router.into(),
        connections_max,
        threads,
        shutdown,
        Timeouts { head: head_timeout, ..DEFAULT_TIMEOUTS },
    )
    .await;
}

async fn serve_with_timeouts(
    listener: TcpListener,
    tls: Option<Arc<Credentials>>,
    router: HttpService,
    connections_max: usize,
    threads: IoThreads,
    shutdown: watch::Receiver<bool>,
    timeouts: Timeouts,
) {
    // Reserve one of the `connections_max` connections for the accept loop: a newly accepted connection is already open
    // while it waits for a permit.
    let limiter = ConnLimiter::new(connections_max.saturating_sub(1));
    tokio::select! {
        biased;
        () = wait_for_shutdown(shutdown.clone()) => {}
        () = accept_loop(&listener, tls, &router, &limiter, &threads, &shutdown, timeouts) => {}
    }
    drop(listener);
    if tokio::time::timeout(SHUTDOWN_TIMEOUT, limiter.wait_until_empty()).await.is_err() {
        tracing::debug!("HTTP connections are still open after the shutdown timeout");
    }
}

async fn accept_loop(
    listener: &TcpListener,
    tls: Option<Arc<Credentials>>,
    router: &HttpService,
    limiter: &Arc<ConnLimiter>,
    threads: &IoThreads,
    shutdown: &watch::Receiver<bool>,
    timeouts: Timeouts,
) {
    loop {
        // A socket must be registered with the runtime of the thread that serves it.
        match listener.accept().await.and_then(|(stream, peer)| Ok((stream.into_std()?, peer))) {
            Ok((stream, peer)) => {
                let permit = Arc::new(limiter.acquire(peer.ip()).await);
                threads.spawn(handle_connection(
                    stream,
                    tls.clone(),
                    permit,
                    router.clone(),
                    shutdown.clone(),
                    timeouts,
                ));
            }
            Err(e) => {
                tracing::debug!(error = %e, "failed to accept an HTTP connection");
                tokio::time::sleep(ACCEPT_BACKOFF).await;
            }
        }
    }
}

async fn handle_connection(
    stream: std::net::TcpStream,
    tls: Option<Arc<Credentials>>,
    permit: Arc<ConnPermit>,
    router: HttpService,
    shutdown: watch::Receiver<bool>,
    timeouts: Timeouts,
) {
    let _ = stream.set_nodelay(true);
    let stream = match TcpStream::from_std(stream) {
        Ok(stream) => stream,
        Err(error) => return tracing::debug!(%error, "failed to register an HTTP connection"),
    };
    let (socket, router) = match tls {
        None => (MaybeTlsStream::new(stream, permit.peer, None), router),
        Some(tls) => tokio::select! {
            detected = tokio::time::timeout(timeouts.head, https::detect_tls(stream, tls, router)) => {
                // Close the connection if the client sends nothing in time, or if TLS detection fails.
                let Ok(Ok(detected)) = detected else { return };
                detected
            }
            () = permit.wait_for_eviction() => return,
            () = wait_for_shutdown(shutdown.clone()) => return,
        },
    };
    serve_requests(socket, permit, router, shutdown, timeouts).await;
}

async fn serve_requests(
    stream: MaybeTlsStream,
    permit: Arc<ConnPermit>,
    router: HttpService,
    shutdown: watch::Receiver<bool>,
    timeouts: Timeouts,
) {
    let busy = Arc::new(AtomicBool::new(false));
    let io = TokioIo::new(TimeoutStream::new(stream, busy.clone(), timeouts));
    let service_permit = permit.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        busy.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(service_permit.clone());
        let router = router.clone();
        let busy = busy.clone();
        let permit = service_permit.clone();
        async move {
            let response = router.handle(request.map(Body::new)).await;
            // A streamed response must know its connection, so that the connection can be evicted if the client is too
            // slow.
            if let Some(owner) = response.extensions().get::<ResponseOwner>() {
                owner.set(&permit);
            }
            busy.store(false, Ordering::Relaxed);
            permit.finish_request();
            Ok::<_, Infallible>(response)
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(timeouts.keep_alive)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(io, service);
    tokio::pin!(connection);
    let result = tokio::select! {
        biased;
        result = connection.as_mut() => result,
        () = permit.wait_for_eviction() => {
            tracing::debug!("evicting an idle or slow HTTP connection");
            return;
        }
        () = wait_for_shutdown(shutdown) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(e) = result {
        tracing::debug!(error = ?e, "HTTP connection closed with an error");
    }
}

async fn wait_for_shutdown(mut shutdown: watch::Receiver<bool>) {
    // A dropped sender also means shutdown.
    let _ = shutdown.wait_for(|shutdown| *shutdown).await;
}

/// A stream that enforces the head timeout on reads and the write timeout on writes.
///
/// hyper has a single timeout that covers both waiting for the next request and reading its head. That timeout is set
/// to `Timeouts::keep_alive`, so this stream has to enforce the shorter `Timeouts::head`.
struct TimeoutStream {
    stream: MaybeTlsStream,
    /// Whether a request is being handled. The head timeout does not apply during that time.
    busy: Arc<AtomicBool>,
    timeouts: Timeouts,
    /// The time by which the current request head must be complete. `None` if no head is being received.
    head_deadline: Option<Instant>,
    /// The timer for `head_deadline`. Most heads arrive in one read, so it is created only when a read has to wait.
    head_timer: Option<Pin<Box<Sleep>>>,
    write_timer: Option<Pin<Box<Sleep>>>,
}

impl TimeoutStream {
    fn new(stream: MaybeTlsStream, busy: Arc<AtomicBool>, timeouts: Timeouts) -> Self {
        let head_deadline = Some(Instant::now() + timeouts.head);
        Self { stream, busy, timeouts, head_deadline, head_timer: None, write_timer: None }
    }

    /// Fails a write that has been pending for the write timeout. Any progress resets the timer.
    fn apply_write_timeout<T>(&mut self, cx: &mut Context<'_>, result: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if result.is_ready() {
            self.write_timer = None;
            return result;
        }
        let write_timeout = self.timeouts.write;
        let timer = self.write_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep(write_timeout)));
        if timer.as_mut().poll(cx).is_ready() { Poll::Ready(Err(io::ErrorKind::TimedOut.into())) } else { result }
    }
}

impl AsyncRead for TimeoutStream {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let filled_before = buf.filled().len();
        let result = Pin::new(&mut self.stream).poll_read(cx, buf);
        if self.busy.load(Ordering::Relaxed) {
            self.head_deadline = None;
            self.head_timer = None;
            return result;
        }
        if buf.filled().len() > filled_before && self.head_deadline.is_none() {
            self.head_deadline = Some(Instant::now() + self.timeouts.head);
        }
        if let Some(deadline) = self.head_deadline.filter(|_| result.is_pending() || self.head_timer.is_some()) {
            let timer = self.head_timer.get_or_insert_with(|| Box::pin(tokio::time::sleep_until(deadline)));
            if timer.as_mut().poll(cx).is_ready() {
                return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
            }
        }
        result
    }
}

impl AsyncWrite for TimeoutStream {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.apply_write_timeout(cx, result)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.stream.has_output() {
            // A flush with nothing to write is not progress, so it must not reset the write timer.
            return Poll::Ready(Ok(()));
        }
        let result = Pin::new(&mut self.stream).poll_flush(cx);
        self.apply_write_timeout(cx, result)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let result = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.apply_write_timeout(cx, result)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let result = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.apply_write_timeout(cx, result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::Router;
    use axum::routing::get;
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, SocketAddr};
    use std::time::Instant;

    const HOUR: Duration = Duration::from_secs(3_600);
    /// Each test shortens only the timeout under test, so that no other timeout can close its connection.
    const LONG_TIMEOUTS: Timeouts = Timeouts { head: HOUR, keep_alive: HOUR, write: HOUR };

    /// Starts a server with a limit of eight connections. `/large` returns 16 MiB.
    fn start_server(timeouts: Timeouts) -> (SocketAddr, watch::Sender<bool>) {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let addr = listener.local_addr().unwrap();
        let (shutdown, shutdown_rx) = watch::channel(false);
        let router = Router::new()
            .route("/small", get(|| async { "ok" }))
            .route("/large", get(|| async { vec![b'x'; 16 << 20] }));
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let listener = TcpListener::from_std(listener).unwrap();
                serve_with_timeouts(listener, None, router.into(), 8, IoThreads::default(), shutdown_rx, timeouts)
                    .await;
            });
        });
        (addr, shutdown)
    }

    fn connect(addr: SocketAddr) -> std::net::TcpStream {
        let stream = std::net::TcpStream::connect(addr).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream
    }

    /// Reads until the server closes the connection, and returns the number of bytes read.
    fn read_until_closed(stream: &mut std::net::TcpStream) -> usize {
        let (mut total, mut buffer) = (0, [0; 65_536]);
        loop {
            match stream.read(&mut buffer) {
                Ok(n) if n > 0 => total += n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => panic!("the server did not close the connection"),
                _ => return total,
            }
        }
    }

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn slow_request_head_times_out() {
        let (addr, _shutdown) = start_server(Timeouts { head: MS(400), ..LONG_TIMEOUTS });
        let started = Instant::now();
        read_until_closed(&mut connect(addr));
        assert!(MS(400) <= started.elapsed(), "the silent connection was closed too early: {:?}", started.elapsed());

        let started = Instant::now();
        let mut slow = connect(addr);
        for byte in b"GET /small HTTP/1.1\r\nHost: x\r\nX: ".iter().cycle() {
            if slow.write_all(&[*byte]).is_err() {
                break;
            }
            assert!(started.elapsed() < MS(60_000), "received bytes must not restart the head timeout");
            std::thread::sleep(MS(20));
        }
        assert!(MS(400) <= started.elapsed(), "the slow connection was closed too early: {:?}", started.elapsed());
    }

    /// Sends a request for `/small` and checks the response.
    fn get_small(stream: &mut std::net::TcpStream) {
        stream.write_all(b"GET /small HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut response = [0; 512];
        let n = stream.read(&mut response).unwrap();
        assert!(response[..n].starts_with(b"HTTP/1.1 200 "), "{:?}", String::from_utf8_lossy(&response[..n]));
    }

    #[test]
    fn idle_connection_outlives_head_timeout() {
        let (addr, _shutdown) = start_server(Timeouts { head: MS(2_000), ..LONG_TIMEOUTS });
        let mut stream = connect(addr);
        get_small(&mut stream);
        std::thread::sleep(MS(2_500));
        get_small(&mut stream);
    }

    #[test]
    fn idle_connection_is_closed_after_keep_alive_timeout() {
        let (addr, _shutdown) = start_server(Timeouts { keep_alive: MS(2_000), ..LONG_TIMEOUTS });
        let mut stream = connect(addr);
        let started = Instant::now();
        get_small(&mut stream);
        read_until_closed(&mut stream);
        assert!(MS(2_000) <= started.elapsed(), "{:?}", started.elapsed());
    }

    #[test]
    fn new_connection_evicts_oldest_idle_one_at_limit() {
        let (addr, _shutdown) = start_server(LONG_TIMEOUTS);
        let request_succeeds = |stream: &mut std::net::TcpStream| {
            stream.write_all(b"GET /small HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
            let mut buffer = [0; 512];
            stream.read(&mut buffer).unwrap() > 0
        };
        let mut streams: Vec<std::net::TcpStream> = Vec::new();
        for n in 0..=40 {
            let mut stream = connect(addr);
            assert!(n % 2 == 1 || request_succeeds(&mut stream), "connection {n}");
            streams.push(stream);
        }
        let open: Vec<bool> = streams
            .iter_mut()
            .map(|stream| {
                stream.set_nonblocking(true).unwrap();
                stream.read(&mut [0; 1]).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock)
            })
            .collect();
        // The limit is eight, and one of the eight is kept free for the next accept.
        assert_eq!(open.iter().position(|open| *open), Some(34), "only the newest seven should stay open: {open:?}");
        assert!(open[34..].iter().all(|open| *open), "{open:?}");
    }

    #[test]
    fn unread_response_hits_write_timeout() {
        let (addr, _shutdown) = start_server(Timeouts { write: MS(2_000), ..LONG_TIMEOUTS });
        let started = Instant::now();
        let mut stalled = connect(addr);
        stalled.write_all(b"GET /large HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        // Probe the connection with empty lines, which HTTP ignores between requests. Writing fails once the server has
        // closed the connection.
        while stalled.write_all(b"\r\n").is_ok() {
            assert!(started.elapsed() < MS(60_000), "the server did not close the connection");
            std::thread::sleep(MS(50));
        }
        assert!(MS(2_000) <= started.elapsed(), "{:?}", started.elapsed());
        let bytes_read = read_until_closed(&mut stalled);
        assert!(bytes_read < 16 << 20, "the response should be truncated: {bytes_read}");
        // A client that reads normally receives the whole response.
        let mut reader = connect(addr);
        reader.write_all(b"GET /large HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let bytes_read = read_until_closed(&mut reader);
        assert!(bytes_read > 16 << 20, "{bytes_read}");
    }
}
