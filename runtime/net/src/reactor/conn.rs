//! One socket: what waits to be written, the WebSocket layer if it has one, and how far its end has come.

use super::proxy_header::ProxyHeaderParser;
use super::ws;
use crate::ready::KeyWaker;
use crate::tls::MaybeTlsStream;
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
const CHUNKS_PER_WRITE: usize = 64;
/// A larger queue is given back to the allocator when it runs empty.
const IDLE_QUEUE_CAPACITY_MAX: usize = 8;

/// What travels over the socket.
pub(super) enum Layer {
    /// Nothing has arrived yet, or a part of a header of the PROXY protocol.
    ProxyHeader(Box<ProxyHeaderParser>),
    Raw,
    /// The upgrade request is arriving; the machine does not know this connection yet.
    WsHandshake(Box<ws::Handshake>),
    /// The decoder is there while a part of a message is.
    WebSocket(Option<Box<ws::Decoder>>),
}

/// How far the end of a connection has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnPhase {
    Open,
    /// Nothing is read any more; what waits is written, then the write side is closed.
    Flushing,
    /// The write side is closed; what the peer still sends is thrown away until it closes too. Closing at once
    /// would make the kernel send a reset, which can overtake what was written last.
    Lingering,
}

/// Bytes to be written as one unit.
struct WriteChunk {
    header: ws::EncodedHeader,
    body: Bytes,
    /// The body is a frame of the machine, which wants its credit back.
    returns_credit: bool,
}

impl WriteChunk {
    #[inline]
    fn len(&self) -> usize {
        self.header.as_bytes().len() + self.body.len()
    }
}

pub(super) struct Conn {
    pub id: ConnId,
    pub peer: SocketAddr,
    pub layer: Layer,
    pub phase: ConnPhase,
    /// The machine was told `ConnOpened` and not yet `ConnClosed`.
    pub registered: bool,
    /// On the reactor's list of connections with something new to write.
    pub dirty: bool,
    /// On the reactor's list of connections that wait until the machine takes input again.
    pub paused: bool,
    stream: MaybeTlsStream,
    key_waker: Arc<KeyWaker>,
    waker: Waker,
    /// When something was last written.
    pub last_write: Instant,
    out: VecDeque<WriteChunk>,
    /// How much of the first piece has been written.
    write_offset: usize,
    pong_pending: bool,
}

/// What a flush did.
pub(super) struct FlushResult {
    /// Bytes of the machine's frames that left.
    pub credit: usize,
    pub bytes: usize,
    pub writes: u64,
    /// Empty, the kernel takes no more for now, or the connection broke.
    pub outcome: io::Result<bool>,
}

impl Conn {
    pub fn new(
        id: ConnId,
        peer: SocketAddr,
        layer: Layer,
        stream: MaybeTlsStream,
        key_waker: Arc<KeyWaker>,
        now: Instant,
    ) -> Self {
        let waker = Waker::from(key_waker.clone());
        Self {
            id,
            peer,
            layer,
            phase: ConnPhase::Open,
            registered: false,
            dirty: false,
            paused: false,
            stream,
            key_waker,
            waker,
            last_write: now,
            out: VecDeque::new(),
            write_offset: 0,
            pong_pending: false,
        }
    }

    /// The machine is still to hear of it.
    #[inline]
    pub fn is_in_handshake(&self) -> bool {
        !self.registered && self.phase == ConnPhase::Open
    }

    /// The reactor looks at this connection now.
    #[inline]
    pub fn rearm(&self) {
        self.key_waker.rearm();
    }

    /// Puts the connection on the ready list, as its socket would.
    #[inline]
    pub fn mark_ready(&self) {
        self.key_waker.mark_ready();
    }

    #[inline]
    pub fn has_output(&self) -> bool {
        !self.out.is_empty() || self.stream.has_output()
    }

    /// Takes what came behind the header of a proxy, or in its place. Gives it back unless it is for TLS.
    #[inline]
    pub fn replay_initial_bytes(&mut self, initial_bytes: Vec<u8>) -> Vec<u8> {
        self.stream.replay_initial_bytes(self.peer.ip(), initial_bytes)
    }

    /// A frame of the machine.
    #[inline]
    pub fn push_frame(&mut self, body: Bytes) {
        let header = match self.layer {
            Layer::ProxyHeader(_) | Layer::Raw => ws::EncodedHeader::default(),
            _ => ws::data_header(&body),
        };
        let chunk = WriteChunk { header, body, returns_credit: true };
        if chunk.len() > 0 {
            self.out.push_back(chunk);
        }
    }

    /// Bytes of the shell's own.
    #[inline]
    pub fn push_raw(&mut self, body: impl Into<Bytes>) {
        self.out.push_back(WriteChunk {
            header: ws::EncodedHeader::default(),
            body: body.into(),
            returns_credit: false,
        });
    }

    /// Answers a ping; while an answer waits to be written, more pings are not answered.
    pub fn push_pong(&mut self, frame: Vec<u8>) {
        if !self.pong_pending || self.out.is_empty() {
            self.pong_pending = true;
            self.push_raw(frame);
        }
    }

    /// Forgets what waits, but for a frame that the client has a part of. What the kernel holds goes with the socket.
    pub fn discard_output(&mut self) {
        self.out.truncate(usize::from(self.write_offset > 0));
        self.out.shrink_to_fit();
        #[cfg(not(madsim))]
        let _ = self.stream.tcp().set_zero_linger();
    }

    /// Ends the stream of frames with a close frame, if there is such a thing on this connection.
    pub fn push_close(&mut self, code: ws::CloseCode) {
        if let Layer::WebSocket(_) = self.layer {
            self.push_raw(ws::close_frame(code));
        }
    }

    /// Reads once into `buf`. Pending: the waker is set.
    #[inline]
    pub fn poll_read(&mut self, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buf = ReadBuf::new(buf);
        let mut cx = Context::from_waker(&self.waker);
        // The header of a proxy comes before TLS, and what is thrown away need not be decrypted.
        let read = if self.stream.has_tls()
            && (matches!(self.layer, Layer::ProxyHeader(_)) || self.phase == ConnPhase::Lingering)
        {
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
    pub fn flush(&mut self) -> FlushResult {
        let mut result = FlushResult { credit: 0, bytes: 0, writes: 0, outcome: Ok(true) };
        while !self.out.is_empty() {
            match self.poll_write() {
                Poll::Ready(Ok(0)) => {
                    result.outcome = Err(io::ErrorKind::WriteZero.into());
                    return result;
                }
                Poll::Ready(Ok(n)) => {
                    result.writes += 1;
                    result.bytes += n;
                    result.credit += self.advance(n);
                }
                Poll::Ready(Err(e)) => {
                    result.outcome = Err(e);
                    return result;
                }
                Poll::Pending => {
                    result.outcome = Ok(false);
                    return result;
                }
            }
        }
        self.pong_pending = false;
        if result.writes > 0 || self.stream.has_output() {
            result.outcome = self.flush_stream();
        }
        if self.out.capacity() > IDLE_QUEUE_CAPACITY_MAX {
            self.out = VecDeque::new();
        }
        result
    }

    /// TLS and the simulated socket deliver nothing before a flush. False: the kernel has not taken all.
    #[inline]
    fn flush_stream(&mut self) -> io::Result<bool> {
        let mut cx = Context::from_waker(&self.waker);
        match Pin::new(&mut self.stream).poll_flush(&mut cx) {
            Poll::Ready(result) => result.map(|()| true),
            Poll::Pending => Ok(false),
        }
    }

    fn poll_write(&mut self) -> Poll<io::Result<usize>> {
        let mut slices = [IoSlice::new(&[]); 2 * CHUNKS_PER_WRITE];
        let mut used = 0;
        let mut skip = self.write_offset;
        for chunk in self.out.iter().take(CHUNKS_PER_WRITE) {
            for part in [chunk.header.as_bytes(), &chunk.body] {
                let skipped = skip.min(part.len());
                skip -= skipped;
                let part = &part[skipped..];
                if !part.is_empty() {
                    slices[used] = IoSlice::new(part);
                    used += 1;
                }
            }
        }
        let mut cx = Context::from_waker(&self.waker);
        match &slices[..used] {
            // The kernel takes one buffer faster than a list of one.
            [slice] => Pin::new(&mut self.stream).poll_write(&mut cx, slice),
            slices => Pin::new(&mut self.stream).poll_write_vectored(&mut cx, slices),
        }
    }

    /// Takes `n` written bytes off the queue; returns how many of them were the machine's.
    fn advance(&mut self, n: usize) -> usize {
        let mut remaining = n;
        let mut credit = 0;
        while let Some(chunk) = self.out.front() {
            let header_len = chunk.header.as_bytes().len();
            let consumed = remaining.min(chunk.len() - self.write_offset);
            if chunk.returns_credit {
                let body_bytes = |offset: usize| offset.saturating_sub(header_len);
                credit += body_bytes(self.write_offset + consumed) - body_bytes(self.write_offset);
            }
            self.write_offset += consumed;
            remaining -= consumed;
            if self.write_offset < chunk.len() {
                break;
            }
            self.write_offset = 0;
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
