//! The simulator's transport: length-prefixed messages over simulated TCP, with one connection per stream.

use super::framing::{MessageDecoder, encode_message};
use super::{Listener, PeerStream, StreamHandler};
use crate::peers::handshake_queue_bytes;
use crate::peers::queue::SendQueue;
use crate::peers::unauthenticated::{InboundConn, UnauthenticatedConns};
use crate::tls::Credentials;
use bytes::{Bytes, BytesMut};
use std::future::poll_fn;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::io::{AsyncRead, AsyncWriteExt, ReadBuf, ReadHalf, WriteHalf};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::time::Instant;
use wukong_api::ids::LinkClass;

const READ_BUFFER_BYTES: usize = 16 * 1024;

/// The receiving half of a stream.
pub(in crate::peers) struct Incoming {
    stream: ReadHalf<TcpStream>,
    pub(super) decoder: MessageDecoder,
    /// The authentication state of an accepted connection. `None` for a dialed connection.
    conn: Option<Arc<InboundConn>>,
}

impl Incoming {
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, String>>> {
        loop {
            match self.decoder.next_message() {
                Ok(None) => {}
                other => return Poll::Ready(other.transpose()),
            }
            if self.conn.as_ref().is_some_and(|conn| conn.poll_closed(cx).is_ready()) {
                return Poll::Ready(Some(Err("the connection was closed".to_owned())));
            }
            let mut chunk = [0; READ_BUFFER_BYTES];
            let mut buf = ReadBuf::new(&mut chunk);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(e)) => return Poll::Ready(Some(Err(e.to_string()))),
                Poll::Ready(Ok(())) if buf.filled().is_empty() => return Poll::Ready(None),
                Poll::Ready(Ok(())) => {
                    self.decoder.push(buf.filled());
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
/// Returns a description of the failure if the connection cannot be opened.
pub(in crate::peers) async fn dial(
    addr: &str,
    _: Option<&Arc<Credentials>>,
    _: LinkClass,
    out: Arc<SendQueue>,
) -> Result<Incoming, String> {
    let stream = TcpStream::connect(addr).await.map_err(|e| e.to_string())?;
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
    _: watch::Receiver<bool>,
) -> io::Result<()> {
    loop {
        let (stream, peer) = listener.accept().await?;
        let conn = unauthenticated.admit(peer.ip(), Instant::now());
        let out = SendQueue::new(handshake_queue_bytes());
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
    Incoming { stream, decoder: MessageDecoder::new(), conn }
}

/// Writes the queued messages in batches, with one flush per batch, until the queue is closed.
async fn write_loop(mut stream: WriteHalf<TcpStream>, out: &SendQueue) -> io::Result<()> {
    let mut batch = BytesMut::new();
    loop {
        let Some(first) = poll_fn(|cx| out.poll_next(cx)).await else { return Ok(()) };
        encode_message(&mut batch, &first);
        poll_fn(|cx| {
            while let Poll::Ready(Some(next)) = out.poll_next(cx) {
                encode_message(&mut batch, &next);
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
