//! The server side of one TLS connection.
//!
//! `tokio-rustls` is not used here for two reasons. It runs the handshake on the polling thread, and it keeps reading
//! as long as the incoming ciphertext yields no plaintext. An unauthenticated client could use either behavior to stall
//! a shard's event loop.

use super::limits::{CIPHERTEXT_PER_POLL, OUTPUT_BUFFER_MAX, OVERHEAD_MAX, OVERHEAD_PER_BYTE, READS_PER_POLL};
use super::workers::{JobHandle, JobPriority};
use super::{Credentials, explain};
use bytes::{Buf, Bytes};
use rustls::{ProtocolVersion, ServerConnection};
use std::io::{self, BufRead, ErrorKind, IoSlice, Read, Write};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use wukong_api::network::Network;

/// An accepted TLS connection whose handshake runs on worker threads.
pub(super) struct TlsSession {
    pub tcp: TcpStream,
    credentials: Arc<Credentials>,
    /// The client's IPv4 address or IPv6 /64 prefix. Used to schedule handshakes fairly between addresses.
    source: Network,
    state: State,
    /// Ciphertext that the caller read while it looked for a PROXY protocol header, and that has not been passed to
    /// rustls yet.
    initial_bytes: Bytes,
    /// Bytes of ciphertext received, minus [`OVERHEAD_PER_BYTE`] for each byte of plaintext read. The session fails if
    /// this exceeds [`OVERHEAD_MAX`].
    overhead: usize,
}

/// The state of a session. It determines whether the session or a handshake job owns the rustls connection.
enum State {
    /// The rustls connection has not been created yet.
    New,
    /// The session owns the rustls connection.
    Local(Box<ServerConnection>),
    /// The rustls connection is in a handshake job, which is queued or running. The socket stays with the session, so
    /// that its file descriptor is released as soon as the session is dropped.
    Offloaded(JobHandle<(Box<ServerConnection>, Option<rustls::Error>)>),
    /// The session has failed or was shut down during the handshake.
    Failed,
}

impl State {
    fn connection(&mut self) -> io::Result<&mut ServerConnection> {
        if let Self::Local(tls) = self { Ok(tls) } else { Err(ErrorKind::NotConnected.into()) }
    }
}

impl TlsSession {
    pub fn new(tcp: TcpStream, peer: IpAddr, credentials: Arc<Credentials>) -> Self {
        Self {
            tcp,
            credentials,
            source: Network::from_ip(peer),
            state: State::New,
            initial_bytes: Bytes::new(),
            overhead: 0,
        }
    }

    /// Takes the ciphertext that the caller read while it looked for a PROXY protocol header. rustls receives these
    /// bytes before any further bytes from the socket. `client` replaces the address that was passed to `new`.
    pub fn replay_initial_bytes(&mut self, client: IpAddr, initial_bytes: Vec<u8>) {
        self.source = Network::from_ip(client);
        self.initial_bytes = initial_bytes.into();
    }

    pub fn has_output(&self) -> bool {
        matches!(&self.state, State::Local(tls) if tls.wants_write())
    }

    /// Advances the handshake, reading from the socket at most once. Returns `Ready(Ok(()))` when the handshake is
    /// complete.
    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::New => {
                let mut tls = ServerConnection::new(self.credentials.server_config()).map_err(io::Error::other)?;
                tls.set_buffer_limit(Some(OUTPUT_BUFFER_MAX));
                self.state = State::Local(Box::new(tls));
            }
            State::Offloaded(job) => {
                let Some((tls, error)) = ready!(job.poll(cx)) else {
                    return Poll::Ready(Err(self.fail(cx, "the handshake worker is not available")));
                };
                self.state = State::Local(tls);
                if let Some(error) = error {
                    return Poll::Ready(Err(self.fail_with_tls_error(cx, &error)));
                }
            }
            State::Local(_) | State::Failed => {}
        }
        if !self.state.connection()?.is_handshaking() {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_flush(cx))?;
        if ready!(self.poll_ciphertext(cx))? == 0 {
            return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
        }
        self.offload_handshake(cx);
        Poll::Pending
    }

    /// Submits the next handshake step to a worker, which wakes this task when the step is done.
    fn offload_handshake(&mut self, cx: &Context<'_>) {
        let State::Local(mut tls) = std::mem::replace(&mut self.state, State::Failed) else { return };
        // A handshake gets priority only after the server has computed its signature, which is the expensive step. The
        // number of steps so far does not count, so a client cannot skip the queue by fragmenting its ClientHello or by
        // forcing a HelloRetryRequest.
        let has_signed =
            tls.negotiated_key_exchange_group().is_some() || tls.protocol_version() == Some(ProtocolVersion::TLSv1_2);
        let priority = if has_signed { JobPriority::InProgress } else { JobPriority::New(self.source) };
        self.state = State::Offloaded(self.credentials.workers.submit(priority, cx.waker().clone(), move || {
            let error = tls.process_new_packets().err();
            (tls, error)
        }));
    }

    /// Reads ciphertext once and returns the number of bytes. 0 means that the peer has closed the connection.
    fn poll_ciphertext(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.overhead > OVERHEAD_MAX {
            return Poll::Ready(Err(self.fail(cx, "the peer sent too much ciphertext without application data")));
        }
        let tls = self.state.connection()?;
        let read = if self.initial_bytes.is_empty() {
            // Release the allocation of the initial bytes, which have all been consumed.
            self.initial_bytes = Bytes::new();
            ready!(result_to_poll(tls.read_tls(&mut SyncAdapter(&mut self.tcp, cx))))?
        } else {
            tls.read_tls(&mut (&mut self.initial_bytes).reader())?
        };
        self.overhead += read;
        Poll::Ready(Ok(read))
    }

    fn fail_with_tls_error(&mut self, cx: &mut Context<'_>, error: &rustls::Error) -> io::Error {
        let reason =
            if self.credentials.is_mutual() { explain::node_error(error) } else { explain::client_error(error) };
        self.fail(cx, &reason)
    }

    fn fail(&mut self, cx: &mut Context<'_>, reason: &str) -> io::Error {
        // Send the pending alert if the socket accepts it without blocking.
        let _ = self.poll_flush(cx);
        self.state = State::Failed;
        io::Error::new(ErrorKind::InvalidData, format!("{}{reason}", super::ERROR_PREFIX))
    }

    /// Moves decrypted bytes into `buf`. Returns `false` if none are available yet. At the end of the stream, returns
    /// `true` even if no bytes were added.
    fn read_plaintext(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<bool> {
        let mut reader = self.state.connection()?.reader();
        let before = buf.remaining();
        while buf.remaining() > 0 {
            let chunk = match reader.fill_buf() {
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(buf.remaining() < before),
                // Treat a missing `close_notify` as a normal end of stream. Few clients send it, and every protocol
                // above TLS detects truncated messages itself.
                Ok([]) | Err(_) => break,
                Ok(chunk) => chunk,
            };
            let len = chunk.len().min(buf.remaining());
            buf.put_slice(&chunk[..len]);
            reader.consume(len);
            self.overhead = self.overhead.saturating_sub(len * OVERHEAD_PER_BYTE);
        }
        Ok(true)
    }

    pub fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_handshake(cx))?;
        // The last handshake message may still be unsent. Try to send it, but do not delay the read.
        let _ = self.poll_flush(cx)?;
        let mut bytes = 0;
        let mut reads = 0;
        while !self.read_plaintext(buf)? {
            if bytes >= CIPHERTEXT_PER_POLL || reads == READS_PER_POLL {
                // Yield, so that one connection cannot keep the thread busy.
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            bytes += ready!(self.poll_ciphertext(cx))?;
            reads += 1;
            if let Err(error) = self.state.connection()?.process_new_packets() {
                return Poll::Ready(Err(self.fail_with_tls_error(cx, &error)));
            }
        }
        Poll::Ready(Ok(()))
    }

    pub fn poll_write(&mut self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        ready!(self.poll_handshake(cx))?;
        ready!(self.poll_flush(cx))?;
        Poll::Ready(self.state.connection()?.writer().write_vectored(bufs))
    }

    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let State::Local(tls) = &mut self.state
            && tls.wants_write()
        {
            if ready!(result_to_poll(tls.write_tls(&mut SyncAdapter(&mut self.tcp, cx))))? == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
        }
        Poll::Ready(Ok(()))
    }

    pub fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Local(tls) => tls.send_close_notify(),
            unfinished => *unfinished = State::Failed,
        }
        ready!(self.poll_flush(cx))?;
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

/// Adapts a `TcpStream` to the `Read` and `Write` traits that rustls needs. A `WouldBlock` error means that the socket
/// returned `Pending` and has registered the task's waker.
struct SyncAdapter<'a, 'w>(&'a mut TcpStream, &'a mut Context<'w>);

fn poll_to_result<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    if let Poll::Ready(result) = poll { result } else { Err(ErrorKind::WouldBlock.into()) }
}

fn result_to_poll<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    if result.as_ref().is_err_and(|e| e.kind() == ErrorKind::WouldBlock) { Poll::Pending } else { Poll::Ready(result) }
}

impl Read for SyncAdapter<'_, '_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let mut buf = ReadBuf::new(buf);
        poll_to_result(Pin::new(&mut *self.0).poll_read(self.1, &mut buf)).map(|()| buf.filled().len())
    }
}

impl Write for SyncAdapter<'_, '_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        poll_to_result(Pin::new(&mut *self.0).poll_write(self.1, buf))
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        poll_to_result(Pin::new(&mut *self.0).poll_write_vectored(self.1, bufs))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
