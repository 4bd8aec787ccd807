//! A server of one's own for each test, what to say to it, and the books that tell whether it kept its promises.

pub mod api;
pub mod backup;
pub mod browser;
pub mod cluster;
pub mod consistency;
pub mod full_disk;
pub mod hooks;
pub mod json;
pub mod monitor;
pub mod pages;
pub mod plugins;
pub mod ports;
pub mod process;
pub mod server;
pub mod sync_order;
pub mod temp;
pub mod tls;
pub mod victim;

pub use api::{Api, HttpResponse, StoredMessage};
pub use cluster::Cluster;
pub use consistency::{ConsistencyReport, SenderLog, SentMessage};
pub use json::JsonClient;
pub use ports::Ports;
pub use server::{Options, Server};
pub use temp::TempDir;
pub use victim::Victim;

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// The deadline for something that must happen. It only turns a hang into a failure, so it is far above what a busy
/// machine needs.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `holds` returns true.
///
/// # Panics
/// It does not within [`TIMEOUT`].
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, TIMEOUT, || condition().then_some(()));
}

/// Looks every 20 ms whether `found` gives something.
///
/// # Panics
/// It does not within `most`.
pub fn wait_for<T>(description: &str, timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "waited {timeout:?} for {description}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Sets a flag when it is dropped. It stops scoped threads also when the test panics, which would otherwise hang.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs `check` for all cases at once, for cases that mostly wait.
///
/// # Panics
/// A case panics.
pub fn run_in_parallel<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for (case, check) in cases.into_iter().map(|case| (case, &check)) {
            scope.spawn(move || check(case));
        }
    });
}
