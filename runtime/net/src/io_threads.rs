//! A pool of threads that serve connections, such as those of the HTTP API or of the links between nodes.
//!
//! Each thread has its own single-threaded tokio runtime, and a connection stays on one thread. Unlike work stealing,
//! this adds no wake-ups, and a pool with one thread costs the same as a single runtime.

use std::sync::Arc;
#[cfg(not(madsim))]
use std::sync::atomic::{AtomicUsize, Ordering};
#[cfg(not(madsim))]
use std::{io, thread};
#[cfg(not(madsim))]
use tokio::runtime::{Builder, Handle, Runtime};
use tokio::task::JoinHandle;

/// The number of file descriptors that the runtime of one thread holds.
pub const FILES_PER_THREAD: usize = 4;

/// A handle that distributes tasks among the threads of a pool.
///
/// The default value has no threads of its own, and runs each task on the caller's runtime. The simulator supports only
/// that value.
#[derive(Clone, Debug, Default)]
pub struct IoThreads(#[cfg_attr(madsim, expect(dead_code))] Arc<Runtimes>);

#[derive(Debug, Default)]
struct Runtimes {
    #[cfg(not(madsim))]
    handles: Vec<Handle>,
    /// The number of tasks spawned so far.
    #[cfg(not(madsim))]
    spawned: AtomicUsize,
}

/// A guard that aborts a task when the guard is dropped.
pub(crate) struct TaskGuard<T>(pub JoinHandle<T>);

impl<T> Drop for TaskGuard<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl IoThreads {
    /// Spawns `task` on the next thread in round-robin order.
    pub fn spawn<T: Send + 'static>(&self, task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
        #[cfg(not(madsim))]
        if let Runtimes { handles, spawned } = &*self.0
            && !handles.is_empty()
        {
            return handles[spawned.fetch_add(1, Ordering::Relaxed) % handles.len()].spawn(task);
        }
        tokio::spawn(task)
    }
}

#[cfg(not(madsim))]
impl IoThreads {
    /// Starts `count` threads (at least one), named `NAME-0`, `NAME-1` and so on. The first thread runs `main`. When
    /// `main` ends, all threads drop their tasks and exit. The returned handle then yields the result of `main`.
    ///
    /// # Errors
    /// Fails if a thread or its runtime cannot be created.
    pub fn start<F: Future<Output = io::Result<()>>>(
        name: &str,
        count: u8,
        main: impl FnOnce(Self) -> F + Send + 'static,
    ) -> io::Result<thread::JoinHandle<io::Result<()>>> {
        let new_runtime = || Builder::new_current_thread().thread_name(format!("{name}-blocking")).enable_all().build();
        let first = new_runtime()?;
        let others = (1..count).map(|_| new_runtime()).collect::<io::Result<Vec<Runtime>>>()?;
        let handles: Vec<Handle> =
            [&first].into_iter().chain(&others).map(|runtime| runtime.handle().clone()).collect();
        handles.iter().for_each(|handle| drop(handle.spawn(crate::wake_queue::WakeQueue::run())));
        let pool = Self(Arc::new(Runtimes { handles, spawned: AtomicUsize::new(0) }));
        let mut stop_signals = Vec::new();
        let mut threads = Vec::new();
        for (n, runtime) in (1..).zip(others) {
            let (stop_signal, stopped) = tokio::sync::oneshot::channel::<()>();
            threads.push(thread::Builder::new().name(format!("{name}-{n}")).spawn(move || runtime.block_on(stopped))?);
            stop_signals.push(stop_signal);
        }
        thread::Builder::new().name(format!("{name}-0")).spawn(move || {
            let result = first.block_on(main(pool));
            drop((stop_signals, first));
            let panics = threads.into_iter().filter_map(|thread| thread.join().err()).count();
            if panics > 0 { Err(io::Error::other("a thread of the pool panicked")) } else { result }
        })
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn tasks_rotate_among_threads_and_are_dropped_at_exit() {
        let token = Arc::new(());
        let held = token.clone();
        let main = |threads: IoThreads| async move {
            let mut names = Vec::new();
            for _ in 0..4 {
                names.extend(threads.spawn(async { thread::current().name().map(str::to_owned) }).await?);
            }
            assert_eq!(names, ["test-0", "test-1", "test-2", "test-0"]);
            let hold_forever = |held: Arc<()>| async move { (std::future::pending::<()>().await, held) };
            (0..3).for_each(|_| drop(threads.spawn(hold_forever(held.clone()))));
            Ok(())
        };
        IoThreads::start("test", 3, main).unwrap().join().unwrap().unwrap();
        assert_eq!(Arc::strong_count(&token), 1);
    }
}
