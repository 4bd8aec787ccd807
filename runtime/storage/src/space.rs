//! Watches the free space on the disk of the data directory. When less than the reserve is left the shards are told to take
//! nothing new; what is left is for what was promised and for flushes. What merges under way will still take counts as taken. They are told
//! again when space is back.
//!
//! A thread of its own looks, because the storage thread may be waiting for the disk, and may have nothing to write for hours.

use crate::check::{FreeSpace, free_space};
use crate::queue::lock;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// A fast disk is filled by less than the default reserve in this time.
const EVERY: Duration = Duration::from_millis(200);

/// Told when it changes: true while space is low.
pub type TellSpace = Box<dyn Fn(bool) + Send>;
/// Told at each look how many bytes are free. Returns how many of them are spoken for.
pub type Measured = Box<dyn Fn(u64) -> u64 + Send>;

#[derive(Default)]
struct State {
    low: AtomicBool,
    available: AtomicU64,
    stop: Mutex<bool>,
    wake: Condvar,
}

/// The watch; it ends with its owner.
pub(crate) struct SpaceWatch {
    state: Arc<State>,
    thread: Option<JoinHandle<()>>,
}

struct Watcher {
    state: Arc<State>,
    folder: PathBuf,
    reserve: u64,
    pretend: Option<PathBuf>,
    tell: TellSpace,
    measured: Measured,
}

impl SpaceWatch {
    /// Looks once, tells if space is low, and goes on looking.
    pub fn start(
        folder: PathBuf,
        reserve: u64,
        pretend: Option<PathBuf>,
        tell: TellSpace,
        measured: Measured,
    ) -> io::Result<Self> {
        let state = Arc::<State>::default();
        let watcher = Watcher { state: state.clone(), folder, reserve, pretend, tell, measured };
        watcher.look();
        let thread = thread::Builder::new().name("space".to_owned()).spawn(move || watcher.run())?;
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

impl Drop for SpaceWatch {
    fn drop(&mut self) {
        *lock(&self.state.stop) = true;
        self.state.wake.notify_all();
        // A panic there has been reported; nothing waits for it.
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

impl Watcher {
    fn run(self) {
        let mut stop = lock(&self.state.stop);
        while !*stop {
            let waited = self.state.wake.wait_timeout(stop, EVERY);
            drop(waited);
            self.look();
            stop = lock(&self.state.stop);
        }
    }

    fn look(&self) {
        let Ok(free) = self.free() else { return };
        self.state.available.store(free, Ordering::Relaxed);
        let taken = (self.measured)(free);
        let was = self.state.low.load(Ordering::Relaxed);
        // Some more than the reserve, so that it does not go to and fro.
        let low = free < taken + if was { self.reserve + self.reserve / 8 } else { self.reserve };
        if low == was {
            return;
        }
        self.state.low.store(low, Ordering::Relaxed);
        let (mib, reserve) = (free >> 20, self.reserve >> 20);
        if low {
            tracing::warn!(
                "only {mib} MiB are free on the disk of the data directory, less than the reserve of {reserve} MiB and the {} MiB that \
                 merging tables will take: messages and changes are refused until there is more. Free some space or enlarge the disk; nothing has to be restarted.",
                taken >> 20
            );
        } else {
            tracing::info!("{mib} MiB are free on the disk of the data directory: messages are taken again");
        }
        (self.tell)(low);
    }

    fn free(&self) -> io::Result<u64> {
        let pretended = self.pretend.as_ref().and_then(|file| fs::read_to_string(file).ok()?.trim().parse().ok());
        match pretended {
            Some(free) => Ok(free),
            None => free_space(&self.folder).map(|FreeSpace { available, .. }| available),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::sync::mpsc::channel;

    #[test]
    fn low_space_is_told_once_and_its_return_too() {
        let folder = std::env::temp_dir();
        let pretend = folder.join(format!("wukongim-space-{}", std::process::id()));
        // In one step, or the watch could find the file empty.
        let pretended = |free: u64| {
            let next = pretend.with_extension("next");
            fs::write(&next, free.to_string()).and_then(|()| fs::rename(&next, &pretend)).unwrap();
        };
        pretended(10);
        let (told, heard) = channel();
        let tell = Box::new(move |low| told.send(low).unwrap());
        let merging = Arc::<AtomicU64>::default();
        let taken = Arc::clone(&merging);
        let measured = Box::new(move |_| taken.load(Ordering::Relaxed));
        let watch = SpaceWatch::start(folder, 800, Some(pretend.clone()), tell, measured).unwrap();
        assert_eq!(
            (heard.try_recv(), watch.is_low(), watch.available()),
            (Ok(true), true, 10),
            "told before it serves"
        );
        pretended(810);
        assert!(heard.recv_timeout(3 * EVERY).is_err(), "not enough to go on with");
        pretended(900);
        assert_eq!(heard.recv_timeout(Duration::from_secs(10)), Ok(false));
        pretended(800);
        assert!(heard.recv_timeout(3 * EVERY).is_err());
        merging.store(1, Ordering::Relaxed);
        assert_eq!(heard.recv_timeout(Duration::from_secs(10)), Ok(true), "a merge will take what is left");
        pretended(901);
        assert_eq!(heard.recv_timeout(Duration::from_secs(10)), Ok(false));
        drop(watch);
        assert!(heard.recv().is_err(), "the thread is gone");
        fs::remove_file(&pretend).unwrap();
    }
}
