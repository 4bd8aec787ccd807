//! The server's side of one TLS connection. `tokio-rustls` would compute the handshake on the thread that polls, and read for as long
//! as ciphertext comes without plaintext. With either a stranger could hold up a shard.

use super::limits::{CIPHERTEXT_PER_POLL, OVERHEAD_MAX, OVERHEAD_PER_BYTE, READS_PER_POLL, UNWRITTEN_MAX};
use super::workers::{Ticket, Turn};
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

pub(super) struct Session {
    pub tcp: TcpStream,
    credentials: Arc<Credentials>,
    from: Network,
    state: State,
    /// Ciphertext that was read together with the header of a proxy.
    first: Bytes,
    /// Ciphertext that no plaintext has accounted for.
    overhead: usize,
}

enum State {
    New,
    Here(Box<ServerConnection>),
    /// A worker has it, or will. The socket stays here, so that its file is free as soon as the port gives it up.
    Away(Ticket<(Box<ServerConnection>, Option<rustls::Error>)>),
    Failed,
}

impl State {
    fn here(&mut self) -> io::Result<&mut ServerConnection> {
        if let Self::Here(tls) = self { Ok(tls) } else { Err(ErrorKind::NotConnected.into()) }
    }
}

impl Session {
    pub fn new(tcp: TcpStream, peer: IpAddr, credentials: Arc<Credentials>) -> Self {
        Self { tcp, credentials, from: Network::of(peer), state: State::New, first: Bytes::new(), overhead: 0 }
    }

    pub fn begin(&mut self, client: IpAddr, first: Vec<u8>) {
        (self.from, self.first) = (Network::of(client), first.into());
    }

    pub fn has_output(&self) -> bool {
        matches!(&self.state, State::Here(tls) if tls.wants_write())
    }

    /// Ready when the handshake is done. Reads once at most.
    fn poll_handshake(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::New => {
                let mut tls = ServerConnection::new(self.credentials.server()).map_err(io::Error::other)?;
                tls.set_buffer_limit(Some(UNWRITTEN_MAX));
                self.state = State::Here(Box::new(tls));
            }
            State::Away(ticket) => {
                let Some((tls, error)) = ready!(ticket.poll(cx)) else {
                    return Poll::Ready(Err(self.fail(cx, "nobody computes its handshake")));
                };
                self.state = State::Here(tls);
                if let Some(error) = error {
                    return Poll::Ready(Err(self.refuse(cx, &error)));
                }
            }
            State::Here(_) | State::Failed => {}
        }
        if !self.state.here()?.is_handshaking() {
            return Poll::Ready(Ok(()));
        }
        ready!(self.poll_flush(cx))?;
        if ready!(self.poll_ciphertext(cx))? == 0 {
            return Poll::Ready(Err(ErrorKind::UnexpectedEof.into()));
        }
        self.hand_over(cx);
        Poll::Pending
    }

    /// Has a worker go on with the handshake, and wake this task.
    fn hand_over(&mut self, cx: &Context<'_>) {
        let State::Here(mut tls) = std::mem::replace(&mut self.state, State::Failed) else { return };
        // Neither a hello in pieces nor one that has to be repeated gets ahead: the server has not signed yet.
        let answered =
            tls.negotiated_key_exchange_group().is_some() || tls.protocol_version() == Some(ProtocolVersion::TLSv1_2);
        let turn = if answered { Turn::Answered } else { Turn::New(self.from) };
        self.state = State::Away(self.credentials.workers.submit(turn, cx.waker().clone(), move || {
            let error = tls.process_new_packets().err();
            (tls, error)
        }));
    }

    /// Reads once. 0: the peer has closed.
    fn poll_ciphertext(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<usize>> {
        if self.overhead > OVERHEAD_MAX {
            return Poll::Ready(Err(self.fail(cx, "it sends much and says nothing")));
        }
        let tls = self.state.here()?;
        let read = if self.first.is_empty() {
            self.first = Bytes::new();
            ready!(polled(tls.read_tls(&mut Unblocked(&mut self.tcp, cx))))?
        } else {
            tls.read_tls(&mut (&mut self.first).reader())?
        };
        self.overhead += read;
        Poll::Ready(Ok(read))
    }

    fn refuse(&mut self, cx: &mut Context<'_>, error: &rustls::Error) -> io::Error {
        let why = if self.credentials.is_mutual() { explain::of_node(error) } else { explain::of_client(error) };
        self.fail(cx, &why)
    }

    fn fail(&mut self, cx: &mut Context<'_>, why: &str) -> io::Error {
        // The alert, as far as the kernel takes it.
        let _ = self.poll_flush(cx);
        self.state = State::Failed;
        io::Error::new(ErrorKind::InvalidData, format!("{}{why}", explain::PREFIX))
    }

    /// Moves what is decrypted into `buf`. False: there is nothing yet.
    fn take_plaintext(&mut self, buf: &mut ReadBuf<'_>) -> io::Result<bool> {
        let (mut reader, before) = (self.state.here()?.reader(), buf.remaining());
        while buf.remaining() > 0 {
            let chunk = match reader.fill_buf() {
                Err(e) if e.kind() == ErrorKind::WouldBlock => return Ok(buf.remaining() < before),
                // Few clients announce their end, and each protocol above knows where its messages end.
                Ok([]) | Err(_) => break,
                Ok(chunk) => chunk,
            };
            let taken = chunk.len().min(buf.remaining());
            buf.put_slice(&chunk[..taken]);
            reader.consume(taken);
            self.overhead = self.overhead.saturating_sub(taken * OVERHEAD_PER_BYTE);
        }
        Ok(true)
    }

    pub fn poll_read(&mut self, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_handshake(cx))?;
        // The end of the handshake may still have to leave. Reading does not wait for that.
        let _ = self.poll_flush(cx)?;
        let (mut bytes, mut reads) = (0, 0);
        while !self.take_plaintext(buf)? {
            if bytes >= CIPHERTEXT_PER_POLL || reads == READS_PER_POLL {
                cx.waker().wake_by_ref();
                return Poll::Pending;
            }
            bytes += ready!(self.poll_ciphertext(cx))?;
            reads += 1;
            if let Err(error) = self.state.here()?.process_new_packets() {
                return Poll::Ready(Err(self.refuse(cx, &error)));
            }
        }
        Poll::Ready(Ok(()))
    }

    pub fn poll_write(&mut self, cx: &mut Context<'_>, bufs: &[IoSlice<'_>]) -> Poll<io::Result<usize>> {
        ready!(self.poll_handshake(cx))?;
        ready!(self.poll_flush(cx))?;
        Poll::Ready(self.state.here()?.writer().write_vectored(bufs))
    }

    pub fn poll_flush(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        while let State::Here(tls) = &mut self.state
            && tls.wants_write()
        {
            if ready!(polled(tls.write_tls(&mut Unblocked(&mut self.tcp, cx))))? == 0 {
                return Poll::Ready(Err(ErrorKind::WriteZero.into()));
            }
        }
        Poll::Ready(Ok(()))
    }

    pub fn poll_shutdown(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match &mut self.state {
            State::Here(tls) => tls.send_close_notify(),
            unfinished => *unfinished = State::Failed,
        }
        ready!(self.poll_flush(cx))?;
        Pin::new(&mut self.tcp).poll_shutdown(cx)
    }
}

/// A socket as rustls wants it: `WouldBlock` means that the waker is set.
struct Unblocked<'a, 'w>(&'a mut TcpStream, &'a mut Context<'w>);

fn unpolled<T>(poll: Poll<io::Result<T>>) -> io::Result<T> {
    if let Poll::Ready(result) = poll { result } else { Err(ErrorKind::WouldBlock.into()) }
}

fn polled<T>(result: io::Result<T>) -> Poll<io::Result<T>> {
    if result.as_ref().is_err_and(|e| e.kind() == ErrorKind::WouldBlock) { Poll::Pending } else { Poll::Ready(result) }
}

impl Read for Unblocked<'_, '_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let mut buf = ReadBuf::new(buf);
        unpolled(Pin::new(&mut *self.0).poll_read(self.1, &mut buf)).map(|()| buf.filled().len())
    }
}

impl Write for Unblocked<'_, '_> {
    fn write(&mut self, buf: &[u8]) -> io::Result<usize> {
        unpolled(Pin::new(&mut *self.0).poll_write(self.1, buf))
    }

    fn write_vectored(&mut self, bufs: &[IoSlice<'_>]) -> io::Result<usize> {
        unpolled(Pin::new(&mut *self.0).poll_write_vectored(self.1, bufs))
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
