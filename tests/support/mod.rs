//! Test helpers that start real servers, send requests to them, and check the stored messages against the acknowledged
//! ones.

pub mod api;
pub mod backup;
pub mod browser;
pub mod cluster;
pub mod consistency;
mod files;
pub mod full_disk;
pub mod hooks;
pub mod json;
pub mod jwt;
pub mod large_integers;
pub mod monitor;
pub mod openapi;
pub mod pages;
pub mod plugins;
pub mod ports;
pub mod process;
pub mod relay;
pub mod resize;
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

/// Default timeout for an event that must happen. Its only purpose is to turn a hang into a test failure, so it is much
/// longer than even a busy host needs.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// Waits until `condition` returns true. `description` names the awaited event in the panic message.
///
/// # Panics
/// Panics if the condition is not met within [`TIMEOUT`].
pub fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    wait_for(description, TIMEOUT, || condition().then_some(()));
}

/// Calls `poll` every 20 ms until it returns `Some`, and returns that value. `description` names the awaited event in
/// the panic message.
///
/// # Panics
/// Panics if `timeout` expires first.
pub fn wait_for<T>(description: &str, timeout: Duration, mut poll: impl FnMut() -> Option<T>) -> T {
    let deadline = Instant::now() + timeout;
    loop {
        if let Some(value) = poll() {
            return value;
        }
        assert!(Instant::now() < deadline, "timed out after {timeout:?} waiting for {description}");
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Sets a flag on drop. Use it to tell scoped threads to stop even if the test panics. Otherwise `thread::scope` would
/// wait for them forever.
pub struct SetOnDrop<'a>(pub &'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::SeqCst);
    }
}

/// Runs `check` for each case in its own thread. Intended for cases that spend most of their time waiting.
///
/// # Panics
/// Panics if any case panics.
pub fn run_in_parallel<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for (case, check) in cases.into_iter().map(|case| (case, &check)) {
            scope.spawn(move || check(case));
        }
    });
}
