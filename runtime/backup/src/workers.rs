//! Helpers for the backup commands: parallel processing of slots with a progress bar, and retries with backoff.

use crate::{Result, limits};
use indicatif::{ProgressBar, ProgressStyle};
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Instant;
use wukong_api::ids::SlotId;
use wukong_util::limits::SLOTS;
use wukong_util::sync::lock;

/// Runs `work` for every slot on several threads and returns the results in slot order.
///
/// No new slot is started after an error. `operation` is the label of the progress bar.
pub fn for_each_slot<T: Send>(operation: &'static str, work: impl Fn(SlotId) -> Result<T> + Sync) -> Result<Vec<T>> {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos} of {len} slots, {eta} left");
    let bar = ProgressBar::new(SLOTS.into()).with_style(style.map_err(|e| e.to_string())?).with_message(operation);
    bar.tick();
    let (next, results, last_report) = (AtomicU16::new(0), Mutex::new(Vec::new()), Mutex::new(Instant::now()));
    let worker = || {
        // After an error, `next` is set to `SLOTS`, which stops all workers.
        while let slot @ ..SLOTS = next.fetch_add(1, Ordering::Relaxed) {
            let result = work(SlotId(slot)).inspect_err(|_| next.store(SLOTS, Ordering::Relaxed));
            lock(&results).push((slot, result));
            bar.inc(1);
            let mut last_report = lock(&last_report);
            if bar.is_hidden() && last_report.elapsed() >= limits::PROGRESS_INTERVAL {
                *last_report = Instant::now();
                let _ = writeln!(std::io::stderr(), "{operation}: {} of {SLOTS} slots", bar.position());
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 1..limits::WORKERS {
            // If the spawn fails, the remaining threads do the work.
            let _ = std::thread::Builder::new().spawn_scoped(scope, worker);
        }
        worker();
    });
    bar.finish_and_clear();
    let mut results = std::mem::take(&mut *lock(&results));
    results.sort_by_key(|(slot, _)| *slot);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Calls `attempt` until `is_final` accepts the outcome, at most `ATTEMPTS_MAX` times, with exponential backoff between
/// the calls. Returns the last outcome.
pub fn with_retry<T>(attempt: impl Fn() -> T, is_final: impl Fn(&T) -> bool) -> T {
    for retries in 0..limits::ATTEMPTS_MAX - 1 {
        let outcome = attempt();
        if is_final(&outcome) {
            return outcome;
        }
        std::thread::sleep(limits::RETRY_BACKOFF * (1 << retries));
    }
    attempt()
}
