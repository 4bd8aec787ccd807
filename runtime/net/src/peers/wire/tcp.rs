//! The simulator's transport: fragments over simulated TCP, with one connection per stream. Each fragment follows its
//! `more` flag (one byte) and its length (a big-endian `u32`).

use super::fragments::{Reassembler, split_fragment};
use super::{Listener, PeerStream, ReceiveError, StreamHandler};
use crate::io_threads::IoThreads;
use crate::peers::HANDSHAKE_QUEUE_BYTES;
use crate::peers::queue::SendQueue;
use crate::peers::unauthenticated::{InboundConn, UnauthenticatedConns};
use crate::tls::Credentials;
use bytes::{Buf, BufMut, Bytes, BytesMut};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::time::Instant;

const READ_BUFFER_BYTES: usize = 16 * 1024;
const HEADER_BYTES: usize = 5;

fn encode_message(out: &mut BytesMut, mut message: Bytes) {
    loop {
        let (data, more) = split_fragment(&mut message);
        out.put_u8(more.into());
        out.put_u32(data.len() as u32);
        out.put_slice(&data);
        if !more {
            return;
        }
    }
}

/// Removes the first fragment from `input` and returns its data and `more` flag, or `None` if it is incomplete.
fn take_fragment(input: &mut BytesMut) -> Option<(Bytes, bool)> {
    let [more, length @ ..] = *input.first_chunk::<HEADER_BYTES>()?;
    let length = u32::from_be_bytes(length) as usize;
    (input.len() >= HEADER_BYTES + length).then(|| {
        input.advance(HEADER_BYTES);
        (input.split_to(length).freeze(), more != 0)
    })
}

/// The receiving half of a stream.
pub(in crate::peers) struct Incoming {
    stream: ReadHalf<TcpStream>,
    /// The received bytes that do not form a whole fragment yet.
    input: BytesMut,
    pub(super) reassembler: Reassembler,
    /// The authentication state of an accepted connection. `None` for a dialed connection.
    conn: Option<Arc<InboundConn>>,
}

impl Incoming {
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, ReceiveError>>> {
        loop {
            while let Some((data, more)) = take_fragment(&mut self.input) {
                if let Some(result) = self.reassembler.push(data, more).transpose() {
                    return Poll::Ready(Some(result));
                }
            }
            if self.conn.as_ref().is_some_and(|conn| conn.poll_closed(cx).is_ready()) {
                return Poll::Ready(Some(Err(ReceiveError::Transport("the connection was closed".to_owned()))));
            }
            let mut chunk = [0; READ_BUFFER_BYTES];
            let mut buf = ReadBuf::new(&mut chunk);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(e)) => return Poll::Ready(Some(Err(ReceiveError::Transport(e.to_string())))),
                Poll::Ready(Ok(())) if buf.filled().is_empty() => return Poll::Ready(None),
                Poll::Ready(Ok(())) => {
                    self.input.extend_from_slice(buf.filled());
                    // The result is not needed. A connection that exceeds its byte limit is marked as closed, and a
                    // later iteration detects that with `poll_closed`.
                    let _ = self.conn.as_ref().is_none_or(|conn| conn.on_bytes_received(buf.filled().len()));
                }
            }
        }
    }
}

/// Opens a stream to `addr` (`ip:port`), starts a task that sends the messages of `out`, and returns the receiving
/// half.
///
/// # Errors
/// Fails if the connection cannot be opened.
pub(in crate::peers) async fn dial(
    addr: &str,
    _: Option<&Arc<Credentials>>,
    out: Arc<SendQueue>,
) -> io::Result<Incoming> {
    let stream = TcpStream::connect(addr).await?;
    Ok(split_and_spawn_writer(stream, out, None))
}

/// Accepts streams until the returned future is dropped.
///
/// # Errors
/// Fails if the listener cannot be used.
pub(in crate::peers) async fn serve(
    listener: Listener,
    _: Option<Arc<Credentials>>,
    unauthenticated: Arc<UnauthenticatedConns>,
    on_stream: StreamHandler,
    _: &IoThreads,
) -> io::Result<()> {
    loop {
        let (stream, peer) = listener.accept().await?;
        let conn = unauthenticated.admit(peer.ip(), Instant::now());
        let out = SendQueue::new(HANDSHAKE_QUEUE_BYTES);
        let incoming = split_and_spawn_writer(stream, out.clone(), Some(conn.clone()));
        on_stream(PeerStream { out, incoming }, conn);
    }
}

fn split_and_spawn_writer(stream: TcpStream, out: Arc<SendQueue>, conn: Option<Arc<InboundConn>>) -> Incoming {
    let (stream, write_half) = tokio::io::split(stream);
    tokio::spawn(async move {
        // The error is ignored because the reader sees the failure too.
        let _ = write_loop(write_half, &out).await;
        out.abort();
    });
    Incoming { stream, input: BytesMut::new(), reassembler: Reassembler::new(), conn }
}

/// Writes the queued messages in batches, with one flush per batch, until the queue is closed.
async fn write_loop(mut stream: WriteHalf<TcpStream>, out: &SendQueue) -> io::Result<()> {
    let mut batch = BytesMut::new();
    loop {
        let Some(first) = poll_fn(|cx| out.poll_next(cx)).await else { return Ok(()) };
        encode_message(&mut batch, first);
        poll_fn(|cx| {
            while let Poll::Ready(Some(next)) = out.poll_next(cx) {
                encode_message(&mut batch, next);
            }
            Poll::Ready(())
        })
        .await;
        stream.write_all(&batch).await?;
        // The simulated network sends data only on a flush.
        stream.flush().await?;
        batch.clear();
    }
}
