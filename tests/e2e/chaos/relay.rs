//! A TCP relay that injects network faults. Each node connects to every other node through a relay port.

use super::NODES;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

const CHUNK_BYTES: usize = 16 * 1024;
/// Maximum number of buffered chunks in one direction of a connection. A full buffer blocks the sender.
const CHUNKS_MAX: usize = 256;

/// How the relay treats the bytes that one node sends to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LinkMode {
    /// Bytes are forwarded immediately.
    #[default]
    Open,
    /// Bytes are forwarded after this delay.
    Delayed(Duration),
    /// Nothing is forwarded until the mode changes. Even the end of the stream is held back. This simulates TCP over a
    /// network that drops all packets.
    Stalled,
    /// Existing and new connections are closed immediately.
    Broken,
}

/// The mode of each direction of each link, indexed by the sending node and then the receiving node.
#[derive(Default)]
pub struct Relay([[watch::Sender<LinkMode>; NODES]; NODES]);

impl Relay {
    /// Starts relaying connections from node `from` to node `to`, which listens on `addr`. Returns the address that
    /// `from` must dial.
    pub fn listen(&self, runtime: &Handle, from: usize, to: usize, addr: String) -> String {
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("bind a relay port");
        let relay_addr = listener.local_addr().expect("get the local address").to_string();
        let modes = [self.0[from][to].clone(), self.0[to][from].clone()];
        runtime.spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                tokio::spawn(relay_connection(stream, addr.clone(), modes.each_ref().map(watch::Sender::subscribe)));
            }
        });
        relay_addr
    }

    pub fn set(&self, from: usize, to: usize, mode: LinkMode) {
        self.0[from][to].send_replace(mode);
    }

    /// Returns `true` if every pair of nodes has a connection through the relay. Faults do not affect a link that
    /// bypasses the relay.
    pub fn relays_all_links(&self) -> bool {
        (0..NODES).all(|from| (0..NODES).all(|to| from == to || self.0[from][to].receiver_count() > 0))
    }
}

async fn relay_connection(
    mut incoming: TcpStream,
    addr: String,
    [forward_mode, reverse_mode]: [watch::Receiver<LinkMode>; 2],
) -> io::Result<()> {
    let mut outgoing = TcpStream::connect(addr).await?;
    incoming.set_nodelay(true)?;
    outgoing.set_nodelay(true)?;
    let ((incoming_reader, incoming_writer), (outgoing_reader, outgoing_writer)) = (incoming.split(), outgoing.split());
    let mut mode = forward_mode.clone();
    tokio::select! {
        biased;
        _ = mode.wait_for(|mode| *mode == LinkMode::Broken) => {}
        _ = async {
            tokio::join!(
                relay_bytes(incoming_reader, outgoing_writer, forward_mode),
                relay_bytes(outgoing_reader, incoming_writer, reverse_mode),
            )
        } => {}
    }
    Ok(())
}

async fn relay_bytes(mut reader: ReadHalf<'_>, mut writer: WriteHalf<'_>, mut mode: watch::Receiver<LinkMode>) {
    let (chunk_tx, mut chunk_rx) = mpsc::channel(CHUNKS_MAX);
    let read = async move {
        let mut buffer = vec![0; CHUNK_BYTES];
        loop {
            // An empty chunk marks the end of the stream.
            let count = reader.read(&mut buffer).await.unwrap_or(0);
            if chunk_tx.send((Instant::now(), buffer[..count].to_vec())).await.is_err() || count == 0 {
                return;
            }
        }
    };
    let write = async move {
        while let Some((read_at, chunk)) = chunk_rx.recv().await {
            let current_mode = mode.wait_for(|mode| *mode != LinkMode::Stalled).await.map(|mode| *mode);
            if let Ok(LinkMode::Delayed(delay)) = current_mode {
                sleep_until(read_at + delay).await;
            }
            writer.write_all(&chunk).await?;
        }
        writer.shutdown().await
    };
    let _ = tokio::join!(read, write);
}
