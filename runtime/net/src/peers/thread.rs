//! The OS threads that run the links of a node. In the simulator, the links run as tasks of the simulated node instead.

use super::{Listener, Peers, run};
use crate::io_threads::IoThreads;
use std::io;
use std::thread::JoinHandle;
use tokio::sync::watch;

/// Spawns `count` threads that run the links until `shutdown` becomes `true`. Joining the returned handle waits for all
/// of them.
///
/// # Errors
/// Fails if a thread or its tokio runtime cannot be created.
pub fn spawn(
    peers: Peers,
    listener: Listener,
    count: u8,
    shutdown: watch::Receiver<bool>,
) -> io::Result<JoinHandle<io::Result<()>>> {
    IoThreads::start("peers", count, move |threads| run(peers, listener, threads, shutdown))
}
