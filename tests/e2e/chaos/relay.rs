//! The network between the nodes: each dials each other at a port of ours.

use super::NODES;
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::runtime::Handle;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep_until};

const CHUNK: usize = 16 * 1024;
/// Under way in one direction of a stream. Beyond them the sender has to wait.
const CHUNKS_MAX: usize = 256;

/// What becomes of the bytes from one node to another.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Flow {
    #[default]
    Open,
    Late(Duration),
    /// Nothing arrives, not even the end of a stream, until the flow is another: TCP over a network that drops all.
    Held,
    /// Streams end at once, also new ones.
    Broken,
}

/// See the module. Nodes are named by their index.
#[derive(Default)]
pub struct Relay([[watch::Sender<Flow>; NODES]; NODES]);

impl Relay {
    /// The address at which `from` reaches `to`, which listens at `addr`.
    pub fn listen(&self, runtime: &Handle, from: usize, to: usize, addr: String) -> String {
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a port");
        let own = listener.local_addr().expect("an address").to_string();
        let flows = [self.0[from][to].clone(), self.0[to][from].clone()];
        runtime.spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else { continue };
                tokio::spawn(join(stream, addr.clone(), flows.each_ref().map(watch::Sender::subscribe)));
            }
        });
        own
    }

    pub fn set(&self, from: usize, to: usize, flow: Flow) {
        self.0[from][to].send_replace(flow);
    }

    /// Whether there are streams from each node to each other: links that go past the relay would suffer no fault.
    pub fn carries_all(&self) -> bool {
        (0..NODES).all(|from| (0..NODES).all(|to| from == to || self.0[from][to].receiver_count() > 0))
    }
}

async fn join(mut near: TcpStream, addr: String, [forth, back]: [watch::Receiver<Flow>; 2]) -> io::Result<()> {
    let mut far = TcpStream::connect(addr).await?;
    near.set_nodelay(true)?;
    far.set_nodelay(true)?;
    let ((from_near, to_near), (from_far, to_far)) = (near.split(), far.split());
    let mut flow = forth.clone();
    tokio::select! {
        biased;
        _ = flow.wait_for(|flow| *flow == Flow::Broken) => {}
        _ = async { tokio::join!(carry(from_near, to_far, forth), carry(from_far, to_near, back)) } => {}
    }
    Ok(())
}

async fn carry(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, mut flow: watch::Receiver<Flow>) {
    let (queue, mut queued) = mpsc::channel(CHUNKS_MAX);
    let read = async move {
        let mut buffer = vec![0; CHUNK];
        loop {
            // An empty chunk is the end of the stream.
            let count = from.read(&mut buffer).await.unwrap_or(0);
            if queue.send((Instant::now(), buffer[..count].to_vec())).await.is_err() || count == 0 {
                return;
            }
        }
    };
    let write = async move {
        while let Some((at, chunk)) = queued.recv().await {
            let now = flow.wait_for(|flow| *flow != Flow::Held).await.map(|flow| *flow);
            if let Ok(Flow::Late(by)) = now {
                sleep_until(at + by).await;
            }
            to.write_all(&chunk).await?;
        }
        to.shutdown().await
    };
    let _ = tokio::join!(read, write);
}
