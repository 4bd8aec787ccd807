//! Messages over the simulated TCP. One connection for each stream.

use super::framing::{Arrived, frame};
use super::{Accepted, Listener, Wire};
use crate::peers::limit_of_handshakes;
use crate::peers::queue::OutQueue;
use crate::peers::strangers::{Strangers, Visit};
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

const READ: usize = 16 * 1024;

/// The receiving half of a stream.
pub(in crate::peers) struct Incoming {
    stream: ReadHalf<TcpStream>,
    pub(super) arrived: Arrived,
    /// Of a connection that was accepted.
    visit: Option<Arc<Visit>>,
}

impl Incoming {
    pub fn poll_next(&mut self, cx: &mut Context<'_>) -> Poll<Option<Result<Bytes, String>>> {
        loop {
            match self.arrived.message() {
                Ok(None) => {}
                other => return Poll::Ready(other.transpose()),
            }
            if self.visit.as_ref().is_some_and(|visit| visit.poll_ended(cx).is_ready()) {
                return Poll::Ready(Some(Err("the connection was closed".to_owned())));
            }
            let mut chunk = [0; READ];
            let mut buf = ReadBuf::new(&mut chunk);
            match Pin::new(&mut self.stream).poll_read(cx, &mut buf) {
                Poll::Pending => return Poll::Pending,
                Poll::Ready(Err(e)) => return Poll::Ready(Some(Err(e.to_string()))),
                Poll::Ready(Ok(())) if buf.filled().is_empty() => return Poll::Ready(None),
                Poll::Ready(Ok(())) => {
                    self.arrived.push(buf.filled());
                    // One that sent too much has ended, which is seen above.
                    let _ = self.visit.as_ref().is_none_or(|visit| visit.took(buf.filled().len()));
                }
            }
        }
    }
}

/// Opens a stream to `addr` (ip:port) for a class.
///
/// # Errors
/// No connection; says why.
pub(in crate::peers) async fn dial(
    addr: &str,
    _: Option<&Arc<Credentials>>,
    _: LinkClass,
    out: Arc<OutQueue>,
) -> Result<Incoming, String> {
    let stream = TcpStream::connect(addr).await.map_err(|e| e.to_string())?;
    Ok(wired(stream, out, None))
}

/// Accepts streams until it is dropped.
///
/// # Errors
/// The listener cannot be used.
pub(in crate::peers) async fn serve(
    listener: Listener,
    _: Option<Arc<Credentials>>,
    strangers: Arc<Strangers>,
    accepted: Accepted,
    _: watch::Receiver<bool>,
) -> io::Result<()> {
    loop {
        let (stream, peer) = listener.accept().await?;
        let visit = strangers.enter(peer.ip(), Instant::now());
        let out = OutQueue::new(limit_of_handshakes());
        let incoming = wired(stream, out.clone(), Some(visit.clone()));
        accepted(Wire { out, incoming }, visit);
    }
}

fn wired(stream: TcpStream, out: Arc<OutQueue>, visit: Option<Arc<Visit>>) -> Incoming {
    let (stream, write) = tokio::io::split(stream);
    tokio::spawn(async move {
        // A stream that broke shows on its reading side.
        let _ = write_all(write, &out).await;
        out.cut();
    });
    Incoming { stream, arrived: Arrived::new(), visit }
}

/// Writes what waits with one flush, until the queue ends.
async fn write_all(mut stream: WriteHalf<TcpStream>, out: &OutQueue) -> io::Result<()> {
    let mut together = BytesMut::new();
    loop {
        let Some(first) = poll_fn(|cx| out.poll_next(cx)).await else { return Ok(()) };
        frame(&mut together, &first);
        poll_fn(|cx| {
            while let Poll::Ready(Some(next)) = out.poll_next(cx) {
                frame(&mut together, &next);
            }
            Poll::Ready(())
        })
        .await;
        stream.write_all(&together).await?;
        // The simulated network delivers nothing before a flush.
        stream.flush().await?;
        together.clear();
    }
}
