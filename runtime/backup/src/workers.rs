//! How the commands work: on several slots at once, showing how far they are, and asking again when an answer fails.

use crate::{Result, limits};
use indicatif::{ProgressBar, ProgressStyle};
use std::io::Write;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU16, Ordering};
use std::time::Instant;
use wukong_api::ids::SlotId;
use wukong_util::limits::SLOTS;
use wukong_util::sync::lock;

/// What `work` gives for each slot, in their order. After an error no other slot is begun.
pub fn for_each_slot<T: Send>(operation: &'static str, work: impl Fn(SlotId) -> Result<T> + Sync) -> Result<Vec<T>> {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos} of {len} slots, {eta} left");
    let bar = ProgressBar::new(SLOTS.into()).with_style(style.map_err(|e| e.to_string())?).with_message(operation);
    bar.tick();
    let (next, results, last_report) = (AtomicU16::new(0), Mutex::new(Vec::new()), Mutex::new(Instant::now()));
    let worker = || {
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
            // Without it the others do its part.
            let _ = std::thread::Builder::new().spawn_scoped(scope, worker);
        }
        worker();
    });
    bar.finish_and_clear();
    let mut results = std::mem::take(&mut *lock(&results));
    results.sort_by_key(|(slot, _)| *slot);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Tries until the outcome `is_final`, a few times at most.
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
