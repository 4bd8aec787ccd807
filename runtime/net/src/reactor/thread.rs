//! Runs each reactor (a shard's event loop) on its own OS thread. In the simulator, a reactor runs as a task of the
//! simulated node instead.

use super::{Reactor, ReactorParts};
use std::io;
use std::thread::JoinHandle;
use wukong_api::state_machine::StateMachine;

/// Tokio's event interval: the number of reactor turns (loop iterations) after which tokio polls for I/O events even if
/// the reactor has more work. With a value of 2, tokio can park the thread directly after a turn that left no work.
/// With 1, tokio would do an extra I/O poll before it parks.
const TURNS_PER_POLL: u32 = 2;

/// Spawns a thread that runs a reactor for `state_machine` until the reactor receives `Control::Exit`. `parts` is
/// called inside the thread's tokio runtime.
///
/// # Errors
/// Fails if the thread or its runtime cannot be created. If `parts` fails, its error is the result of the thread.
pub fn spawn(
    name: String,
    state_machine: Box<dyn StateMachine>,
    parts: Box<dyn FnOnce() -> io::Result<ReactorParts> + Send>,
) -> io::Result<JoinHandle<io::Result<()>>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().event_interval(TURNS_PER_POLL).build()?;
    std::thread::Builder::new().name(name).spawn(move || {
        runtime.block_on(async {
            let reactor = Reactor::new(state_machine, parts()?).with_dedicated_thread();
            // Run the reactor as a spawned task. Waking a task from its own thread needs no system call, unlike waking
            // the future that is passed to `block_on`. The task is `unconstrained` because the reactor limits the work
            // per turn itself, so tokio's cooperative budget would only add overhead.
            let task = tokio::spawn(tokio::task::unconstrained(reactor.run()));
            task.await.map_err(io::Error::other)
        })
    })
}
