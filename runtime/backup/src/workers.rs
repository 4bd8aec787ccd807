//! Helpers for the backup commands: parallel processing of slots with a progress bar.

use crate::{Result, limits};
use indicatif::{MultiProgress, ProgressBar, ProgressStyle};
use std::io::Write;
use std::sync::atomic::{AtomicU16, Ordering};
use std::sync::{LazyLock, Mutex};
use std::time::Instant;
use wukong_api::ids::SlotId;
use wukong_util::limits::SLOTS;
use wukong_util::sync::lock;

static PROGRESS: LazyLock<MultiProgress> = LazyLock::new(MultiProgress::new);

/// Runs `work` for every slot on several threads and returns the results in slot order.
///
/// No new slot is started after an error. `operation` is the label of the progress bar.
pub fn for_each_slot<T: Send>(operation: &'static str, work: impl Fn(SlotId) -> Result<T> + Sync) -> Result<Vec<T>> {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos} of {len} slots, {eta} left");
    let bar = ProgressBar::new(SLOTS.into()).with_style(style.expect("the template is valid")).with_message(operation);
    let bar = PROGRESS.add(bar);
    bar.tick();
    let next = AtomicU16::new(0);
    let results = Mutex::new(Vec::new());
    let last_report = Mutex::new(Instant::now());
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

/// Prints a line to stderr, above the progress bar if there is one.
pub fn print_notice(line: &str) {
    // Ignore errors: the reader may have closed the pipe.
    let _ = PROGRESS.suspend(|| writeln!(std::io::stderr(), "{line}"));
}
