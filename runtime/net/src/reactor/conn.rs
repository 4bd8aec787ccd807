//! The reactor's state for one client socket: its output queue, its protocol layer and its close phase.
//!
//! The reactor is a shard's event loop. It does the socket I/O for the shard's sans-IO state machine. When a socket
//! becomes readable or writable, its waker puts the connection on the reactor's *ready list*.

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

/// Maximum number of chunks in one vectored write.
const CHUNKS_PER_WRITE: usize = 64;
/// When an output queue becomes empty, it is deallocated if its capacity exceeds this number of chunks.
const IDLE_QUEUE_CAPACITY_MAX: usize = 8;

/// The protocol that is currently being read from a socket.
pub(super) enum Layer {
    /// The initial layer of every connection. The peer has sent nothing yet, or only part of a PROXY protocol header
    /// (the optional header in which a proxy reports the client's address).
    ProxyHeader(Box<ProxyHeaderParser>),
    /// A TCP client. Bytes pass to and from the state machine unchanged.
    Raw,
    /// The WebSocket upgrade request is being received. The state machine does not know the connection yet.
    WsHandshake(Box<ws::Handshake>),
    /// An open WebSocket. It holds a decoder only while a message is partially received.
    WebSocket(Option<Box<ws::Decoder>>),
}

/// The progress of closing a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ConnPhase {
    /// The connection is not being closed.
    Open,
    /// Reading has stopped. The queued output is written, and then the write side is shut down.
    Flushing,
    /// The write side is shut down. Input is discarded until the peer closes too.
    ///
    /// Closing the socket while input is unread or still arriving would make the kernel send a TCP reset. The peer
    /// could then lose the data that was written last.
    Lingering,
}

/// One entry of the output queue.
struct WriteChunk {
    /// The WebSocket frame header to write before `body`. Empty for TCP and for the reactor's own output.
    header: ws::EncodedHeader,
    body: Bytes,
    /// Whether `body` is a frame from the state machine. If so, its written bytes are reported to the state machine as
    /// `ConnDrained`.
    is_from_state_machine: bool,
}

impl WriteChunk {
    #[inline]
    fn len(&self) -> usize {
        self.header.as_bytes().len() + self.body.len()
    }
}

/// One client socket.
pub(super) struct Conn {
    pub id: ConnId,
    /// The client's address. Behind a trusted proxy, this is the address that the proxy reported.
    pub peer: SocketAddr,
    pub layer: Layer,
    pub phase: ConnPhase,
    /// Whether the state machine knows the connection: it has received `ConnOpened` but not yet `ConnClosed`.
    pub registered: bool,
    /// Whether the connection is on the reactor's `dirty` list, waiting to be flushed.
    pub dirty: bool,
    /// Whether reading is suspended because the state machine applies backpressure. The connection is then on the
    /// reactor's `paused` list (backpressure on all connections) or `stalled` list (on this connection only).
    pub paused: bool,
    stream: MaybeTlsStream,
    key_waker: Arc<KeyWaker>,
    waker: Waker,
    /// The time of the last write to the socket.
    pub last_write: Instant,
    /// The output queue.
    out: VecDeque<WriteChunk>,
    /// Number of bytes of the first chunk in `out` that have been written.
    write_offset: usize,
    /// Whether `out` may hold a pong that has not been written yet.
    pong_pending: bool,
}

/// The result of [`Conn::flush`].
pub(super) struct FlushResult {
    /// Number of written bytes that belong to frames from the state machine. The caller reports them as `ConnDrained`.
    pub drained_bytes: usize,
    /// Total number of bytes written, including WebSocket headers and control frames.
    pub bytes: usize,
    /// Number of successful write calls.
    pub writes: u64,
    /// `Ok(true)` if all output was written, `Ok(false)` if the socket would block, and `Err` if the connection failed.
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

    /// Returns `true` if the connection is open but not yet registered with the state machine.
    #[inline]
    pub fn is_in_handshake(&self) -> bool {
        !self.registered && self.phase == ConnPhase::Open
    }

    /// Rearms the connection's waker, so that its next wake-up puts the connection on the reactor's ready list again.
    /// Must be called before the socket is polled.
    #[inline]
    pub fn rearm(&self) {
        self.key_waker.rearm();
    }

    /// Puts the connection on the reactor's ready list, as if its socket had become ready.
    #[inline]
    pub fn mark_ready(&self) {
        self.key_waker.mark_ready();
    }

    #[inline]
    pub fn has_output(&self) -> bool {
        !self.out.is_empty() || self.stream.has_output()
    }

    /// Handles the bytes that were read while looking for a PROXY header and that are not part of such a header. With
    /// TLS, passes them to the TLS session and returns an empty vector. Without TLS, returns them unchanged.
    #[inline]
    pub fn replay_initial_bytes(&mut self, initial_bytes: Vec<u8>) -> Vec<u8> {
        self.stream.replay_initial_bytes(self.peer.ip(), initial_bytes)
    }

    /// Queues a frame from the state machine. On a WebSocket, the frame is sent as one message.
    #[inline]
    pub fn push_frame(&mut self, body: Bytes) {
        let header = match self.layer {
            Layer::ProxyHeader(_) | Layer::Raw => ws::EncodedHeader::default(),
            _ => ws::data_header(&body),
        };
        let chunk = WriteChunk { header, body, is_from_state_machine: true };
        if chunk.len() > 0 {
            self.out.push_back(chunk);
        }
    }

    /// Queues bytes that the reactor itself generated, such as an HTTP response or a WebSocket control frame.
    #[inline]
    pub fn push_raw(&mut self, body: impl Into<Bytes>) {
        self.out.push_back(WriteChunk {
            header: ws::EncodedHeader::default(),
            body: body.into(),
            is_from_state_machine: false,
        });
    }

    /// Queues a pong, unless an earlier pong may still be queued. A flood of pings therefore cannot grow the queue.
    pub fn push_pong(&mut self, frame: Vec<u8>) {
        if !self.pong_pending || self.out.is_empty() {
            self.pong_pending = true;
            self.push_raw(frame);
        }
    }

    /// Discards the queued output, except for a partially written frame. Also sets `SO_LINGER` to zero, so that the
    /// kernel discards its send buffer when the socket is closed.
    pub fn discard_output(&mut self) {
        self.out.truncate(usize::from(self.write_offset > 0));
        self.out.shrink_to_fit();
        #[cfg(not(madsim))]
        let _ = self.stream.tcp().set_zero_linger();
    }

    /// Queues a WebSocket close frame. Does nothing if the connection is not a WebSocket.
    pub fn push_close(&mut self, code: ws::CloseCode) {
        if let Layer::WebSocket(_) = self.layer {
            self.push_raw(ws::close_frame(code));
        }
    }

    /// Reads once into `buf`. On `Pending`, the connection's waker is registered.
    #[inline]
    pub fn poll_read(&mut self, buf: &mut [u8]) -> Poll<io::Result<usize>> {
        let mut buf = ReadBuf::new(buf);
        let mut cx = Context::from_waker(&self.waker);
        // Bypass TLS in two cases: the PROXY header precedes the TLS handshake, and the input of a lingering connection
        // is discarded anyway.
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

    /// Writes until the output queue is empty or the socket would block. In the second case, the connection's waker is
    /// registered.
    pub fn flush(&mut self) -> FlushResult {
        let mut result = FlushResult { drained_bytes: 0, bytes: 0, writes: 0, outcome: Ok(true) };
        while !self.out.is_empty() {
            match self.poll_write() {
                Poll::Ready(Ok(0)) => {
                    result.outcome = Err(io::ErrorKind::WriteZero.into());
                    return result;
                }
                Poll::Ready(Ok(n)) => {
                    result.writes += 1;
                    result.bytes += n;
                    result.drained_bytes += self.advance(n);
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

    /// Flushes the stream, because TLS and the simulated socket send data only on a flush. Returns `Ok(false)` if the
    /// socket would block.
    #[inline]
    fn flush_stream(&mut self) -> io::Result<bool> {
        let mut cx = Context::from_waker(&self.waker);
        match Pin::new(&mut self.stream).poll_flush(&mut cx) {
            Poll::Ready(result) => result.map(|()| true),
            Poll::Pending => Ok(false),
        }
    }

    /// Writes the start of the output queue with one write call. Does not remove the written bytes from the queue.
    fn poll_write(&mut self) -> Poll<io::Result<usize>> {
        // Each chunk needs up to two slices: its header and its body.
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
            // A plain write is faster than a vectored write of one buffer.
            [slice] => Pin::new(&mut self.stream).poll_write(&mut cx, slice),
            slices => Pin::new(&mut self.stream).poll_write_vectored(&mut cx, slices),
        }
    }

    /// Removes `n` written bytes from the output queue. Returns how many of them belong to frames from the state
    /// machine.
    fn advance(&mut self, n: usize) -> usize {
        let mut remaining = n;
        let mut drained_bytes = 0;
        while let Some(chunk) = self.out.front() {
            let header_len = chunk.header.as_bytes().len();
            let consumed = remaining.min(chunk.len() - self.write_offset);
            if chunk.is_from_state_machine {
                let body_bytes = |offset: usize| offset.saturating_sub(header_len);
                drained_bytes += body_bytes(self.write_offset + consumed) - body_bytes(self.write_offset);
            }
            self.write_offset += consumed;
            remaining -= consumed;
            if self.write_offset < chunk.len() {
                break;
            }
            self.write_offset = 0;
            self.out.pop_front();
        }
        drained_bytes
    }

    /// Shuts down the write side of the socket.
    pub fn poll_shutdown(&mut self) -> Poll<io::Result<()>> {
        let mut cx = Context::from_waker(&self.waker);
        Pin::new(&mut self.stream).poll_shutdown(&mut cx)
    }
}
