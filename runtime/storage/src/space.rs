//! Monitors the free space on the data directory's disk.
//!
//! The *reserve* is a configured amount of disk space that is kept for memtable flushes and for writes that were
//! already accepted. When the free space falls below the reserve, the monitor notifies the shards. They then reject new
//! messages and other changes until enough space is free again. Space that running compactions still need counts as
//! used, except that a compaction step may use half of the reserve.
//!
//! The monitor has its own thread, because the storage thread may be blocked on the disk or idle for hours.

use crate::self_check::{FreeSpace, free_space};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;
use wukong_util::sync::lock;

/// Interval between measurements. A disk would have to write more than 2.5 GiB/s to use up the default reserve (512
/// MiB) in this time.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// A callback that is called with true when disk space becomes low, and with false when enough space is free again.
pub type OnLowSpace = Box<dyn Fn(bool) + Send>;
/// A callback that receives the number of free bytes after each measurement. It returns the number of bytes that the
/// running compactions still need, and the maximum number that compaction steps use temporarily.
pub type OnMeasure = Box<dyn Fn(u64) -> (u64, u64) + Send>;

#[derive(Default)]
struct MonitorState {
    low: AtomicBool,
    /// Whether a compaction was running when `low` last changed.
    changed_during_compaction: AtomicBool,
    /// The bytes that compaction steps could use at the last measurement.
    step_bytes: AtomicU64,
    available: AtomicU64,
    stop: Mutex<bool>,
    wake: Condvar,
}

/// A handle to the monitor thread. Dropping it stops the thread.
pub(crate) struct SpaceMonitor {
    state: Arc<MonitorState>,
    thread: Option<JoinHandle<()>>,
}

/// The state of the monitor thread.
struct SpacePoller {
    state: Arc<MonitorState>,
    dir: PathBuf,
    reserve: u64,
    free_space_override: Option<PathBuf>,
    on_low_space: OnLowSpace,
    on_measure: OnMeasure,
}

impl SpaceMonitor {
    /// Measures once on the calling thread, calls `on_low_space` if space is low, and starts the monitor thread.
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

    /// Returns the free bytes at the last measurement.
    pub fn available(&self) -> u64 {
        self.state.available.load(Ordering::Relaxed)
    }
}

impl Drop for SpaceMonitor {
    fn drop(&mut self) {
        *lock(&self.state.stop) = true;
        self.state.wake.notify_all();
        // A panic in the thread has already been reported, so the result is ignored.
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
        let measure = || free_bytes(&self.dir, self.free_space_override.as_deref());
        // If the measurement fails, keep the previous state until the next poll.
        let Ok(free) = measure() else { return };
        self.state.available.store(free, Ordering::Relaxed);
        let (pending_bytes, step_bytes) = (self.on_measure)(free);
        // The previous step may have ended after `free` was measured.
        let free = if step_bytes > 0 { free.max(measure().unwrap_or(0)) } else { free };
        let step_bytes = step_bytes.max(self.state.step_bytes.swap(step_bytes, Ordering::Relaxed));
        let was_low = self.state.low.load(Ordering::Relaxed);
        // A compaction takes space only temporarily, so it must not leave a node low that has its reserve again.
        let has_compaction_ended = pending_bytes == 0 && self.state.changed_during_compaction.load(Ordering::Relaxed);
        let required_bytes = match (was_low, has_compaction_ended) {
            (false, _) => self.reserve - step_bytes.min(self.reserve / 2),
            (true, true) => self.reserve,
            (true, false) => recovery_bytes(self.reserve),
        };
        let low = free < pending_bytes + required_bytes;
        if low == was_low {
            return;
        }
        self.state.low.store(low, Ordering::Relaxed);
        self.state.changed_during_compaction.store(pending_bytes > 0, Ordering::Relaxed);
        let free_mib = free >> 20;
        let reserve = self.reserve >> 20;
        if low {
            tracing::warn!(
                free_mib,
                reserve_mib = reserve,
                pending_compaction_mib = pending_bytes >> 20,
                "disk space is low; rejecting new messages and changes. Free some space or enlarge the data \
                 directory's disk; no restart is needed"
            );
        } else {
            tracing::info!(free_mib, "disk space recovered; accepting messages again");
        }
        (self.on_low_space)(low);
    }
}

/// Returns the free bytes on the disk of `dir`, or the number in the file `free_space_override` if that exists.
pub(crate) fn free_bytes(dir: &Path, free_space_override: Option<&Path>) -> io::Result<u64> {
    match free_space_override.and_then(|file| fs::read_to_string(file).ok()?.trim().parse().ok()) {
        Some(free) => Ok(free),
        None => free_space(dir).map(|FreeSpace { available, .. }| available),
    }
}

/// Returns the free bytes at which low space ends. This is more than the reserve, so that the state does not flap.
pub(crate) const fn recovery_bytes(reserve: u64) -> u64 {
    reserve + reserve / 8
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::ScratchDir;
    use std::sync::mpsc::channel;

    #[test]
    fn compaction_step_may_use_half_of_the_reserve() {
        let dir = ScratchDir::new();
        let file = dir.join("free");
        for (free, pending, step, is_low) in
            [(800_u64, 400_u64, 400_u64, false), (500, 100, 400, false), (799, 100, 100, true), (999, 600, 600, true)]
        {
            fs::write(&file, free.to_string()).unwrap();
            let on_measure: OnMeasure = Box::new(move |_| (pending, step));
            let monitor = SpaceMonitor::start(PathBuf::new(), 800, Some(file.clone()), Box::new(|_| ()), on_measure);
            assert_eq!(monitor.unwrap().is_low(), is_low, "{free} bytes are free");
        }
    }

    #[test]
    fn consecutive_steps_are_not_counted_together() {
        let dir = ScratchDir::new();
        let (file, measured) = (dir.join("free"), Some(dir.join("free")));
        fs::write(&file, "400").unwrap();
        let start_next_step: OnMeasure = Box::new(move |_| fs::write(&file, "800").map(|()| (400, 400)).unwrap());
        let monitor = SpaceMonitor::start(PathBuf::new(), 800, measured, Box::new(|_| ()), start_next_step);
        assert!(!monitor.unwrap().is_low());
    }

    #[test]
    fn low_space_and_recovery_are_each_reported_once() {
        let dir = std::env::temp_dir();
        let free_space_override = dir.join(format!("wukongim-space-{}", std::process::id()));
        // Replace the file atomically, so that the monitor never reads an empty file.
        let set_free = |free: u64| {
            let next = free_space_override.with_extension("next");
            fs::write(&next, free.to_string()).and_then(|()| fs::rename(&next, &free_space_override)).unwrap();
        };
        set_free(10);
        let (tx, rx) = channel();
        let on_low_space = Box::new(move |low| tx.send(low).unwrap());
        let compacting_bytes = Arc::<AtomicU64>::default();
        let pending_bytes = Arc::clone(&compacting_bytes);
        let on_measure = Box::new(move |_| (pending_bytes.load(Ordering::Relaxed), 0));
        let monitor =
            SpaceMonitor::start(dir, 800, Some(free_space_override.clone()), on_low_space, on_measure).unwrap();
        assert_eq!(
            (rx.try_recv(), monitor.is_low(), monitor.available()),
            (Ok(true), true, 10),
            "low space must be reported before `start` returns"
        );
        set_free(810);
        assert!(rx.recv_timeout(3 * POLL_INTERVAL).is_err(), "recovery must require 1/8 more than the reserve");
        set_free(900);
        assert_eq!(rx.recv_timeout(Duration::from_secs(10)), Ok(false));
        set_free(800);
        assert!(rx.recv_timeout(3 * POLL_INTERVAL).is_err());
        compacting_bytes.store(1, Ordering::Relaxed);
        assert_eq!(
            rx.recv_timeout(Duration::from_secs(10)),
            Ok(true),
            "pending compaction output must count as used space"
        );
        set_free(901);
        assert_eq!(rx.recv_timeout(Duration::from_secs(10)), Ok(false));
        set_free(810);
        for (bytes, low) in [(100, true), (0, false)] {
            compacting_bytes.store(bytes, Ordering::Relaxed);
            assert_eq!(rx.recv_timeout(Duration::from_secs(10)), Ok(low), "low space must end with its compaction");
        }
        drop(monitor);
        assert!(rx.recv().is_err(), "the monitor thread must have exited");
        fs::remove_file(&free_space_override).unwrap();
    }
}
