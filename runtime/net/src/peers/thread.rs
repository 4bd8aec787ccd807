//! The OS thread that runs all links of a node. In the simulator, the links run as tasks of the simulated node instead.

use super::{Listener, Peers, run};
use std::io;
use std::thread::JoinHandle;
use tokio::sync::watch;

/// Spawns a thread that runs the links until `shutdown` becomes `true`.
///
/// # Errors
/// Fails if the thread or its tokio runtime cannot be created.
pub fn spawn(
    peers: Peers,
    listener: Listener,
    shutdown: watch::Receiver<bool>,
) -> io::Result<JoinHandle<io::Result<()>>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    std::thread::Builder::new().name("peers".to_owned()).spawn(move || runtime.block_on(run(peers, listener, shutdown)))
}
