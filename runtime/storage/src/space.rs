//! Watches the free space on the disk of the data directory. When less than the reserve is left the shards are told to take
//! nothing new; what is left is for what was promised and for flushes. What merges under way will still take counts as taken. They are told
//! again when space is back.
//!
//! A thread of its own looks, because the storage thread may be waiting for the disk, and may have nothing to write for hours.

use crate::queue::lock;
use crate::self_check::{FreeSpace, free_space};
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A fast disk is filled by less than the default reserve in this time.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Told when it changes: true while space is low.
pub type OnLowSpace = Box<dyn Fn(bool) + Send>;
/// Told at each look how many bytes are free. Returns how many of them are spoken for.
pub type OnMeasure = Box<dyn Fn(u64) -> u64 + Send>;

#[derive(Default)]
struct MonitorState {
    low: AtomicBool,
    available: AtomicU64,
    stop: Mutex<bool>,
    wake: Condvar,
}

/// The watch; it ends with its owner.
pub(crate) struct SpaceMonitor {
    state: Arc<MonitorState>,
    thread: Option<JoinHandle<()>>,
}

struct SpacePoller {
    state: Arc<MonitorState>,
    dir: PathBuf,
    reserve: u64,
    free_space_override: Option<PathBuf>,
    on_low_space: OnLowSpace,
    on_measure: OnMeasure,
}

impl SpaceMonitor {
    /// Looks once, tells if space is low, and goes on looking.
    pub fn start(
        dir: PathBuf,
        reserve: u64,
        free_space_override: Option<PathBuf>,
        on_low_space: OnLowSpace,
        on_measure: OnMeasure,
    ) -> io::Result<Self> {
        let state = Arc::<MonitorState>::default();
        let poller = SpacePoller { state: state.clone(), dir, reserve, free_space_override, on_low_space, on_measure };
        poller.poll();
        let thread = thread::Builder::new().name("space".to_owned()).spawn(move || poller.run())?;
        Ok(Self { state, thread: Some(thread) })
    }

    pub fn is_low(&self) -> bool {
        self.state.low.load(Ordering::Relaxed)
    }

    /// Bytes, as of the last look.
    pub fn available(&self) -> u64 {
        self.state.available.load(Ordering::Relaxed)
    }
}

impl Drop for SpaceMonitor {
    fn drop(&mut self) {
        *lock(&self.state.stop) = true;
        self.state.wake.notify_all();
        // A panic there has been reported; nothing waits for it.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl SpacePoller {
    fn run(self) {
        let mut stop = lock(&self.state.stop);
        while !*stop {
            let wait_result = self.state.wake.wait_timeout(stop, POLL_INTERVAL);
            drop(wait_result);
            self.poll();
            stop = lock(&self.state.stop);
        }
    }

    fn poll(&self) {
        let Ok(free) = self.free_bytes() else { return };
        self.state.available.store(free, Ordering::Relaxed);
        let pending_bytes = (self.on_measure)(free);
        let was_low = self.state.low.load(Ordering::Relaxed);
        // Some more than the reserve, so that it does not go to and fro.
        let low = free < pending_bytes + if was_low { self.reserve + self.reserve / 8 } else { self.reserve };
        if low == was_low {
            return;
        }
        self.state.low.store(low, Ordering::Relaxed);
        let (free_mib, reserve) = (free >> 20, self.reserve >> 20);
        if low {
            tracing::warn!(
                "only {free_mib} MiB are free on the disk of the data directory, less than the reserve of {reserve} MiB and the {} MiB that \
                 merging tables will take: messages and changes are refused until there is more. Free some space or enlarge the disk; nothing has to be restarted.",
                pending_bytes >> 20
            );
        } else {
            tracing::info!("{free_mib} MiB are free on the disk of the data directory: messages are taken again");
        }
        (self.on_low_space)(low);
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let overridden =
            self.free_space_override.as_ref().and_then(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
        match overridden {
            Some(free) => Ok(free),
            None => free_space(&self.dir).map(|FreeSpace { available, .. }| available),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn low_space_and_recovery_are_each_reported_once() {
        let dir = std::env::temp_dir();
        let free_space_override = dir.join(format!("wukongim-space-{}", std::process::id()));
        // In one step, or the watch could find the file empty.
        let set_free = |free: u64| {
            let next = free_space_override.with_extension("next");
            fs::write(&next, free.to_string()).and_then(|()| fs::rename(&next, &free_space_override)).unwrap();
        };
        set_free(10);
        let (tx, rx) = channel();
        let on_low_space = Box::new(move |low| tx.send(low).unwrap());
        let compacting_bytes = Arc::<AtomicU64>::default();
        let pending_bytes = Arc::clone(&compacting_bytes);
        let on_measure = Box::new(move |_| pending_bytes.load(Ordering::Relaxed));
        let monitor =
            SpaceMonitor::start(dir, 800, Some(free_space_override.clone()), on_low_space, on_measure).unwrap();
        assert_eq!(
            (rx.try_recv(), monitor.is_low(), monitor.available()),
            (Ok(true), true, 10),
            "told before it serves"
        );
        set_free(810);
        assert!(rx.recv_timeout(3 * POLL_INTERVAL).is_err(), "not enough to go on with");
        set_free(900);
        assert_eq!(rx.recv_timeout(Duration::from_secs(10)), Ok(false));
        set_free(800);
        assert!(rx.recv_timeout(3 * POLL_INTERVAL).is_err());
        compacting_bytes.store(1, Ordering::Relaxed);
        assert_eq!(rx.recv_timeout(Duration::from_secs(10)), Ok(true), "a merge will take what is left");
        set_free(901);
        assert_eq!(rx.recv_timeout(Duration::from_secs(10)), Ok(false));
        drop(monitor);
        assert!(rx.recv().is_err(), "the thread is gone");
        fs::remove_file(&free_space_override).unwrap();
    }
}
