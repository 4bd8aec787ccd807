//! Runs each reactor on its own OS thread. In the simulator, a reactor runs as a task of the simulated node instead.

use super::{Reactor, ReactorParts};
use std::io;
use std::thread::JoinHandle;
use wukong_api::state_machine::{StateMachine, Store};

/// Tokio's event interval: the number of turns between I/O polls while the reactor never sleeps. With a value of 2,
/// tokio parks directly after a turn that left no work, without an extra I/O poll first.
const TURNS_PER_POLL: u32 = 2;

/// Spawns a thread that drives `state_machine` until it receives `Control::Exit`. `parts` is called inside the thread's
/// tokio runtime.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created. An error from `parts` is returned by the thread.
pub fn spawn<M, S, F>(name: String, state_machine: M, parts: F) -> io::Result<JoinHandle<io::Result<()>>>
where
    M: StateMachine,
    S: Store,
    F: FnOnce() -> io::Result<ReactorParts<S>> + Send + 'static,
{
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().event_interval(TURNS_PER_POLL).build()?;
    std::thread::Builder::new().name(name).spawn(move || {
        runtime.block_on(async {
            let reactor = Reactor::new(state_machine, parts()?).with_dedicated_thread();
            // Spawn a task, because waking a task from its own thread needs no system call, unlike waking the root
            // future. The reactor limits the work per turn itself, so tokio's cooperative budget would only add
            // overhead.
            let task = tokio::spawn(tokio::task::unconstrained(reactor.run()));
            task.await.map_err(io::Error::other)
        })
    })
}
