//! The server's side of one TLS connection. `tokio-rustls` would compute the handshake on the thread that polls, and read for as long
//! as ciphertext comes without plaintext. With either a stranger could hold up a shard.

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

pub(super) struct TlsSession {
    pub tcp: TcpStream,
    credentials: Arc<Credentials>,
    source: Network,
    state: State,
    /// Ciphertext that was read together with the header of a proxy.
    initial_bytes: Bytes,
    /// Ciphertext that no plaintext has accounted for.
    overhead: usize,
}

enum State {
    New,
    Local(Box<ServerConnection>),
    /// A worker has it, or will. The socket stays here, so that its file is free as soon as the port gives it up.
    Offloaded(JobHandle<(Box<ServerConnection>, Option<rustls::Error>)>),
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

    pub fn replay_initial_bytes(&mut self, client: IpAddr, initial_bytes: Vec<u8>) {
        (self.source, self.initial_bytes) = (Network::from_ip(client), initial_bytes.into());
    }

    pub fn has_output(&self) -> bool {
        matches!(&self.state, State::Local(tls) if tls.wants_write())
    }

    /// Ready when the handshake is done. Reads once at most.
    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::New => {
                let mut tls = ServerConnection::new(self.credentials.server_config()).map_err(io::Error::other)?;
                tls.set_buffer_limit(Some(OUTPUT_BUFFER_MAX));
                self.state = State::Local(Box::new(tls));
            }
            State::Offloaded(job) => {
                let Some((tls, error)) = ready!(job.poll(cx)) else {
                    return Poll::Ready(Err(self.fail(cx, "nobody computes its handshake")));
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

    /// Has a worker go on with the handshake, and wake this task.
    fn offload_handshake(&mut self, cx: &Context<'_>) {
        let State::Local(mut tls) = std::mem::replace(&mut self.state, State::Failed) else { return };
        // Neither a hello in pieces nor one that has to be repeated gets ahead: the server has not signed yet.
        let has_signed =
            tls.negotiated_key_exchange_group().is_some() || tls.protocol_version() == Some(ProtocolVersion::TLSv1_2);
        let priority = if has_signed { JobPriority::InProgress } else { JobPriority::New(self.source) };
        self.state = State::Offloaded(self.credentials.workers.submit(priority, cx.waker().clone(), move || {
            let error = tls.process_new_packets().err();
            (tls, error)
        }));
    }

    /// Reads once. 0: the peer has closed.
    fn poll_ciphertext(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.overhead > OVERHEAD_MAX {
            return Poll::Ready(Err(self.fail(cx, "it sends much and says nothing")));
        }
        let tls = self.state.connection()?;
        let read = if self.initial_bytes.is_empty() {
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
        // The alert, as far as the kernel takes it.
        let _ = self.poll_flush(cx);
        self.state = State::Failed;
        io::Error::new(ErrorKind::InvalidData, format!("{}{reason}", explain::PREFIX))
    }

    /// Moves what is decrypted into `buf`. False: there is nothing yet.
    fn read_plaintext(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<bool> {
        let (mut reader, before) = (self.state.connection()?.reader(), buf.remaining());
        while buf.remaining() > 0 {
            let chunk = match reader.fill_buf() {
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(buf.remaining() < before),
                // Few clients announce their end, and each protocol above knows where its messages end.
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
        // The end of the handshake may still have to leave. Reading does not wait for that.
        let _ = self.poll_flush(cx)?;
        let (mut bytes, mut reads) = (0, 0);
        while !self.read_plaintext(buf)? {
            if bytes >= CIPHERTEXT_PER_POLL || reads == READS_PER_POLL {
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

/// A socket as rustls wants it: `WouldBlock` means that the waker is set.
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
