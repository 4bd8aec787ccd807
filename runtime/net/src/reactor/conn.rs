//! One socket: what waits to be written, the WebSocket layer if it has one, and how far its end has come.

use super::proxy_header::Beginning;
use super::ws;
use crate::ready::KeyWaker;
use crate::tls::Socket;
use bytes::Bytes;
use std::collections::VecDeque;
use std::io::{self, IoSlice};
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use wukong_api::ids::ConnId;
use wukong_api::time::Instant;

/// Pieces of one vectored write.
const PIECES_PER_WRITE: usize = 64;
/// A larger queue is given back to the allocator when it runs empty.
const QUEUE_KEPT: usize = 8;

/// What travels over the socket.
pub(super) enum Layer {
    /// Nothing has arrived yet, or a part of a header of the PROXY protocol.
    Beginning(Box<Beginning>),
    Raw,
    /// The upgrade request is arriving; the machine does not know this connection yet.
    Handshake(Box<ws::Handshake>),
    /// The decoder is there while a part of a message is.
    Web(Option<Box<ws::Decoder>>),
}

/// How far the end of a connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    Open,
    /// Nothing is read any more; what waits is written, then the write side is closed.
    Flushing,
    /// The write side is closed; what the peer still sends is thrown away until it closes too. Closing at once
    /// would make the kernel send a reset, which can overtake what was written last.
    Lingering,
}

/// Bytes to be written as one unit.
struct Piece {
    head: ws::Head,
    body: Bytes,
    /// The body is a frame of the machine, which wants its credit back.
    credit: bool,
}

impl Piece {
    #[inline]
    fn len(&self) -> usize {
        self.head.as_bytes().len() + self.body.len()
    }
}

pub(super) struct Conn {
    pub id: ConnId,
    pub peer: SocketAddr,
    pub layer: Layer,
    pub phase: Phase,
    /// The machine was told `ConnOpened` and not yet `ConnClosed`.
    pub known: bool,
    /// On the reactor's list of connections with something new to write.
    pub dirty: bool,
    /// On the reactor's list of connections that wait until the machine takes input again.
    pub paused: bool,
    stream: Socket,
    wake: Arc<KeyWaker>,
    waker: Waker,
    /// When something was last written.
    pub wrote: Instant,
    out: VecDeque<Piece>,
    /// How much of the first piece has been written.
    written: usize,
    pong_waits: bool,
}

/// What a flush did.
pub(super) struct Flushed {
    /// Bytes of the machine's frames that left.
    pub credit: usize,
    pub bytes: usize,
    pub calls: u64,
    /// Empty, the kernel takes no more for now, or the connection broke.
    pub outcome: io::Result<bool>,
}

impl Conn {
    pub fn new(id: ConnId, peer: SocketAddr, layer: Layer, stream: Socket, wake: Arc<KeyWaker>, now: Instant) -> Self {
        let waker = Waker::from(wake.clone());
        Self {
            id,
            peer,
            layer,
            phase: Phase::Open,
            known: false,
            dirty: false,
            paused: false,
            stream,
            wake,
            waker,
            wrote: now,
            out: VecDeque::new(),
            written: 0,
            pong_waits: false,
        }
    }

    /// The machine is still to hear of it.
    #[inline]
    pub fn is_new(&self) -> bool {
        !self.known && self.phase == Phase::Open
    }

    /// The reactor looks at this connection now.
    #[inline]
    pub fn rearm(&self) {
        self.wake.rearm();
    }

    /// Puts the connection on the ready list, as its socket would.
    #[inline]
    pub fn fire(&self) {
        self.wake.fire();
    }

    #[inline]
    pub fn has_output(&self) -> bool {
        !self.out.is_empty() || self.stream.has_output()
    }

    /// Takes what came behind the header of a proxy, or in its place. Gives it back unless it is for TLS.
    #[inline]
    pub fn begin(&mut self, first: Vec<u8>) -> Vec<u8> {
        self.stream.begin(self.peer.ip(), first)
    }

    /// A frame of the machine.
    #[inline]
    pub fn push_frame(&mut self, body: Bytes) {
        let head = match self.layer {
            Layer::Beginning(_) | Layer::Raw => ws::Head::default(),
            _ => ws::data_head(&body),
        };
        let piece = Piece { head, body, credit: true };
        if piece.len() > 0 {
            self.out.push_back(piece);
        }
    }

    /// Bytes of the shell's own.
    #[inline]
    pub fn push_own(&mut self, body: impl Into<Bytes>) {
        self.out.push_back(Piece { head: ws::Head::default(), body: body.into(), credit: false });
    }

    /// Answers a ping; while an answer waits to be written, more pings are not answered.
    pub fn push_pong(&mut self, frame: Vec<u8>) {
        if !self.pong_waits || self.out.is_empty() {
            self.pong_waits = true;
            self.push_own(frame);
        }
    }

    /// Forgets what waits, but for a frame that the client has a part of. What the kernel holds goes with the socket.
    pub fn discard_output(&mut self) {
        self.out.truncate(usize::from(self.written > 0));
        self.out.shrink_to_fit();
        #[cfg(not(madsim))]
        let _ = self.stream.tcp().set_zero_linger();
    }

    /// Ends the stream of frames with a close frame, if there is such a thing on this connection.
    pub fn push_close(&mut self, code: ws::CloseCode) {
        if let Layer::Web(_) = self.layer {
            self.push_own(ws::close_frame(code));
        }
    }

    /// Reads once into `buf`. Pending: the waker is set.
    #[inline]
    pub fn poll_read(&mut self, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buf = ReadBuf::new(buf);
        let mut cx = Context::from_waker(&self.waker);
        // The header of a proxy comes before TLS, and what is thrown away need not be decrypted.
        let read =
            if self.stream.has_tls() && (matches!(self.layer, Layer::Beginning(_)) || self.phase == Phase::Lingering) {
                Pin::new(self.stream.tcp()).poll_read(&mut cx, &mut buf)
            } else {
                Pin::new(&mut self.stream).poll_read(&mut cx, &mut buf)
            };
        match read {
            Poll::Ready(Ok(())) => Poll::Ready(Ok(buf.filled().len())),
            Poll::Ready(Err(e)) => Poll::Ready(Err(e)),
            Poll::Pending => Poll::Pending,
        }
    }

    /// Writes until nothing waits or the kernel takes no more, which sets the waker.
    pub fn flush(&mut self) -> Flushed {
        let mut flushed = Flushed { credit: 0, bytes: 0, calls: 0, outcome: Ok(true) };
        while !self.out.is_empty() {
            match self.poll_write() {
                Poll::Ready(Ok(0)) => {
                    flushed.outcome = Err(io::ErrorKind::WriteZero.into());
                    return flushed;
                }
                Poll::Ready(Ok(n)) => {
                    flushed.calls += 1;
                    flushed.bytes += n;
                    flushed.credit += self.written(n);
                }
                Poll::Ready(Err(e)) => {
                    flushed.outcome = Err(e);
                    return flushed;
                }
                Poll::Pending => {
                    flushed.outcome = Ok(false);
                    return flushed;
                }
            }
        }
        self.pong_waits = false;
        if flushed.calls > 0 || self.stream.has_output() {
            flushed.outcome = self.push_out();
        }
        if self.out.capacity() > QUEUE_KEPT {
            self.out = VecDeque::new();
        }
        flushed
    }

    /// TLS and the simulated socket deliver nothing before a flush. False: the kernel has not taken all.
    #[inline]
    fn push_out(&mut self) -> io::Result<bool> {
        let mut cx = Context::from_waker(&self.waker);
        match Pin::new(&mut self.stream).poll_flush(&mut cx) {
            Poll::Ready(flushed) => flushed.map(|()| true),
            Poll::Pending => Ok(false),
        }
    }

    fn poll_write(&mut self) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); 2 * PIECES_PER_WRITE];
        let mut used = 0;
        let mut skip = self.written;
        for piece in self.out.iter().take(PIECES_PER_WRITE) {
            for part in [piece.head.as_bytes(), &piece.body] {
                let cut = skip.min(part.len());
                skip -= cut;
                let part = &part[cut..];
                if !part.is_empty() {
                    slices[used] = IoSlice::new(part);
                    used += 1;
                }
            }
        }
        let mut cx = Context::from_waker(&self.waker);
        match &slices[..used] {
            // The kernel takes one buffer faster than a list of one.
            [one] => Pin::new(&mut self.stream).poll_write(&mut cx, one),
            slices => Pin::new(&mut self.stream).poll_write_vectored(&mut cx, slices),
        }
    }

    /// Takes `n` written bytes off the queue; returns how many of them were the machine's.
    fn written(&mut self, n: usize) -> usize {
        let mut left = n;
        let mut credit = 0;
        while let Some(piece) = self.out.front() {
            let head = piece.head.as_bytes().len();
            let take = left.min(piece.len() - self.written);
            if piece.credit {
                let body = |at: usize| at.saturating_sub(head);
                credit += body(self.written + take) - body(self.written);
            }
            self.written += take;
            left -= take;
            if self.written < piece.len() {
                break;
            }
            self.written = 0;
            self.out.pop_front();
        }
        credit
    }

    /// Closes the write side.
    pub fn poll_shutdown(&mut self) -> Poll<io::Result<()>> {
        let mut cx = Context::from_waker(&self.waker);
        Pin::new(&mut self.stream).poll_shutdown(&mut cx)
    }
}
