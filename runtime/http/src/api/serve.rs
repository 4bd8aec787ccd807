//! The accept loop of the HTTP API, with its time-outs.

use super::guests::{Guests, Seat};
use super::long::Taker;
use super::secure;
use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::time::Sleep;
use wukong_net::tls::{Credentials, Socket};

/// Time-outs of a connection.
#[derive(Clone, Copy)]
struct Times {
    /// From the start of the connection, later from the first byte of a request, to the end of its head.
    head: Duration,
    /// Between requests; longer than most clients' pools keep theirs.
    keep_alive: Duration,
    /// An answer of which nothing can be written for so long is not waited for.
    write: Duration,
}

/// The default time that a client has to send the head of a request.
pub const HEAD_TIMEOUT: Duration = Duration::from_secs(10);
const TIMES: Times = Times { head: HEAD_TIMEOUT, keep_alive: Duration::from_secs(75), write: Duration::from_secs(30) };
const HEAD_BYTES_MAX: usize = 64 * 1024;
/// How long requests in flight may take when the node stops.
const STOP: Duration = Duration::from_secs(2);
/// How long accepting rests after it failed for want of file descriptors.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves until `stop` becomes true, then lets requests in flight finish, for a while. At most so many connections are open.
/// With credentials the port speaks HTTPS.
pub async fn serve(
    listener: TcpListener,
    tls: Option<Arc<Credentials>>,
    router: Router,
    connections_max: usize,
    head_timeout: Duration,
    stop: watch::Receiver<bool>,
) {
    serve_with(listener, tls, router, connections_max, stop, Times { head: head_timeout, ..TIMES }).await;
}

async fn serve_with(
    listener: TcpListener,
    tls: Option<Arc<Credentials>>,
    router: Router,
    connections_max: usize,
    stop: watch::Receiver<bool>,
    times: Times,
) {
    // One more is open while another leaves for it.
    let guests = Guests::new(connections_max.saturating_sub(1));
    tokio::select! {
        biased;
        () = stopped(stop.clone()) => {}
        () = accept(&listener, tls, &router, &guests, &stop, times) => {}
    }
    drop(listener);
    if tokio::time::timeout(STOP, guests.gone()).await.is_err() {
        tracing::debug!("HTTP connections are cut off");
    }
}

async fn accept(
    listener: &TcpListener,
    tls: Option<Arc<Credentials>>,
    router: &Router,
    guests: &Arc<Guests>,
    stop: &watch::Receiver<bool>,
    times: Times,
) {
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let seat = Arc::new(guests.admit(peer.ip()).await);
                tokio::spawn(connection(stream, tls.clone(), seat, router.clone(), stop.clone(), times));
            }
            Err(e) => {
                tracing::debug!("HTTP accept: {e}");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}

async fn connection(
    stream: TcpStream,
    tls: Option<Arc<Credentials>>,
    seat: Arc<Seat>,
    router: Router,
    stop: watch::Receiver<bool>,
    times: Times,
) {
    let _ = stream.set_nodelay(true);
    let (socket, router) = match tls {
        None => (Socket::new(stream, seat.peer, None), router),
        Some(tls) => tokio::select! {
            received = tokio::time::timeout(times.head, secure::receive(stream, tls, router)) => {
                let Ok(Ok(received)) = received else { return };
                received
            }
            () = seat.told_to_leave() => return,
            () = stopped(stop.clone()) => return,
        },
    };
    requests(socket, seat, router, stop, times).await;
}

async fn requests(stream: Socket, seat: Arc<Seat>, router: Router, stop: watch::Receiver<bool>, times: Times) {
    let busy = Arc::new(AtomicBool::new(false));
    let io = TokioIo::new(Guarded::new(stream, busy.clone(), times));
    let router = TowerToHyperService::new(router);
    let sits = seat.clone();
    let service = service_fn(move |mut request: Request<Incoming>| {
        busy.store(true, Ordering::Relaxed);
        request.extensions_mut().insert(sits.clone());
        let (answer, busy, seat) = (router.call(request), busy.clone(), sits.clone());
        async move {
            let answer = answer.await;
            if let Ok(answer) = &answer
                && let Some(taker) = answer.extensions().get::<Taker>()
            {
                taker.is(&seat);
            }
            busy.store(false, Ordering::Relaxed);
            seat.answered();
            answer
        }
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(times.keep_alive)
        .max_buf_size(HEAD_BYTES_MAX)
        .serve_connection(io, service);
    tokio::pin!(connection);
    let ended = tokio::select! {
        biased;
        ended = connection.as_mut() => ended,
        () = seat.told_to_leave() => {
            tracing::debug!("an idle or slow HTTP connection makes room for others");
            return;
        }
        () = stopped(stop) => {
            connection.as_mut().graceful_shutdown();
            connection.await
        }
    };
    if let Err(e) = ended {
        tracing::debug!("an HTTP connection ended early: {e:?}");
    }
}

async fn stopped(mut stop: watch::Receiver<bool>) {
    // The sender gone means the same.
    let _ = stop.wait_for(|stop| *stop).await;
}

/// A stream whose reads fail when a request's head takes too long, and whose writes fail when the client takes nothing. The server
/// library has one time-out for both the head and the wait for the next request, and idle connections may wait longer.
struct Guarded {
    stream: Socket,
    /// A request is being answered.
    busy: Arc<AtomicBool>,
    times: Times,
    head: Option<Pin<Box<Sleep>>>,
    write: Option<Pin<Box<Sleep>>>,
}

impl Guarded {
    fn new(stream: Socket, busy: Arc<AtomicBool>, times: Times) -> Self {
        let head = Some(Box::pin(tokio::time::sleep(times.head)));
        Self { stream, busy, times, head, write: None }
    }

    /// Lets a write that waits fail after a while; one that gets on begins anew.
    fn guard<T>(&mut self, cx: &mut Context<'_>, written: Poll<io::Result<T>>) -> Poll<io::Result<T>> {
        if written.is_ready() {
            self.write = None;
            return written;
        }
        let write = self.times.write;
        let timer = self.write.get_or_insert_with(|| Box::pin(tokio::time::sleep(write)));
        if timer.as_mut().poll(cx).is_ready() { Poll::Ready(Err(io::ErrorKind::TimedOut.into())) } else { written }
    }
}

impl AsyncRead for Guarded {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let before = buf.filled().len();
        let read = Pin::new(&mut self.stream).poll_read(cx, buf);
        if self.busy.load(Ordering::Relaxed) {
            self.head = None;
            return read;
        }
        if buf.filled().len() > before && self.head.is_none() {
            self.head = Some(Box::pin(tokio::time::sleep(self.times.head)));
        }
        if self.head.as_mut().is_some_and(|timer| timer.as_mut().poll(cx).is_ready()) {
            return Poll::Ready(Err(io::ErrorKind::TimedOut.into()));
        }
        read
    }
}

impl AsyncWrite for Guarded {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write(cx, buf);
        self.guard(cx, written)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.stream.has_output() {
            // That is no progress of a write that waits.
            return Poll::Ready(Ok(()));
        }
        let flushed = Pin::new(&mut self.stream).poll_flush(cx);
        self.guard(cx, flushed)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let closed = Pin::new(&mut self.stream).poll_shutdown(cx);
        self.guard(cx, closed)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.stream).poll_write_vectored(cx, bufs);
        self.guard(cx, written)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::routing::get;
    use std::io::{Read, Write};
    use std::net::{Ipv4Addr, SocketAddr};
    use std::time::Instant;

    const HOUR: Duration = Duration::from_secs(3_600);
    /// Each test shortens the time that it is about, so that no other can end its connection.
    const ENDLESS: Times = Times { head: HOUR, keep_alive: HOUR, write: HOUR };

    /// A server of eight connections, whose `/large` answers with 16 MiB.
    fn start(times: Times) -> (SocketAddr, watch::Sender<bool>) {
        let listener = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        listener.set_nonblocking(true).unwrap();
        let at = listener.local_addr().unwrap();
        let (stop, stopped) = watch::channel(false);
        let router = Router::new()
            .route("/small", get(|| async { "ok" }))
            .route("/large", get(|| async { vec![b'x'; 16 << 20] }));
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                serve_with(TcpListener::from_std(listener).unwrap(), None, router, 8, stopped, times).await;
            });
        });
        (at, stop)
    }

    fn connect(at: SocketAddr) -> std::net::TcpStream {
        let stream = std::net::TcpStream::connect(at).unwrap();
        stream.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
        stream
    }

    /// How many bytes the server says before it closes.
    fn until_closed(stream: &mut std::net::TcpStream) -> usize {
        let (mut total, mut buffer) = (0, [0; 65_536]);
        loop {
            match stream.read(&mut buffer) {
                Ok(n) if n > 0 => total += n,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => panic!("it stays open"),
                _ => return total,
            }
        }
    }

    const MS: fn(u64) -> Duration = Duration::from_millis;

    #[test]
    fn heads_that_come_slowly_are_not_waited_for() {
        let (at, _stop) = start(Times { head: MS(400), ..ENDLESS });
        let begin = Instant::now();
        until_closed(&mut connect(at));
        assert!(MS(400) <= begin.elapsed(), "nothing at all: {:?}", begin.elapsed());

        let begin = Instant::now();
        let mut slow = connect(at);
        for byte in b"GET /small HTTP/1.1\r\nHost: x\r\nX: ".iter().cycle() {
            if slow.write_all(&[*byte]).is_err() {
                break;
            }
            assert!(begin.elapsed() < MS(60_000), "each byte restarts the timeout");
            std::thread::sleep(MS(20));
        }
        assert!(MS(400) <= begin.elapsed(), "byte by byte: {:?}", begin.elapsed());
    }

    /// Sends a request for `/small` and checks the response.
    fn get_small(stream: &mut std::net::TcpStream) {
        stream.write_all(b"GET /small HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        let mut response = [0; 512];
        let n = stream.read(&mut response).unwrap();
        assert!(response[..n].starts_with(b"HTTP/1.1 200 "), "{:?}", String::from_utf8_lossy(&response[..n]));
    }

    #[test]
    fn idle_connection_outlives_the_head_timeout() {
        let (at, _stop) = start(Times { head: MS(2_000), ..ENDLESS });
        let mut stream = connect(at);
        get_small(&mut stream);
        std::thread::sleep(MS(2_500));
        get_small(&mut stream);
    }

    #[test]
    fn idle_connection_is_closed_after_the_keep_alive_timeout() {
        let (at, _stop) = start(Times { keep_alive: MS(2_000), ..ENDLESS });
        let mut stream = connect(at);
        let begin = Instant::now();
        get_small(&mut stream);
        until_closed(&mut stream);
        assert!(MS(2_000) <= begin.elapsed(), "{:?}", begin.elapsed());
    }

    #[test]
    fn there_is_always_a_place_for_one_more() {
        let (at, _stop) = start(ENDLESS);
        let ask = |stream: &mut std::net::TcpStream| {
            stream.write_all(b"GET /small HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
            let mut answer = [0; 512];
            stream.read(&mut answer).unwrap() > 0
        };
        let mut held: Vec<std::net::TcpStream> = Vec::new();
        for n in 0..=40 {
            let mut next = connect(at);
            assert!(n % 2 == 1 || ask(&mut next), "connection {n}");
            held.push(next);
        }
        let open: Vec<bool> = held
            .iter_mut()
            .map(|stream| {
                stream.set_nonblocking(true).unwrap();
                stream.read(&mut [0; 1]).is_err_and(|e| e.kind() == io::ErrorKind::WouldBlock)
            })
            .collect();
        assert_eq!(open.iter().position(|open| *open), Some(34), "the youngest seven stay: {open:?}");
        assert!(open[34..].iter().all(|open| *open), "{open:?}");
    }

    #[test]
    fn an_answer_that_nobody_takes_is_given_up() {
        let (at, _stop) = start(Times { write: MS(2_000), ..ENDLESS });
        let begin = Instant::now();
        let mut lazy = connect(at);
        lazy.write_all(b"GET /large HTTP/1.1\r\nHost: x\r\n\r\n").unwrap();
        // Writing fails once the server has closed the connection. Empty lines between requests are ignored.
        while lazy.write_all(b"\r\n").is_ok() {
            assert!(begin.elapsed() < MS(60_000), "the connection stays open");
            std::thread::sleep(MS(50));
        }
        assert!(MS(2_000) <= begin.elapsed(), "{:?}", begin.elapsed());
        let got = until_closed(&mut lazy);
        assert!(got < 16 << 20, "all of it was kept: {got}");
        // Whoever reads gets it all.
        let mut reads = connect(at);
        reads.write_all(b"GET /large HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").unwrap();
        let got = until_closed(&mut reads);
        assert!(got > 16 << 20, "{got}");
    }
}
