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
pub fn each_slot<T: Send>(doing: &'static str, work: impl Fn(SlotId) -> Result<T> + Sync) -> Result<Vec<T>> {
    let style = ProgressStyle::with_template("{msg} {wide_bar} {pos} of {len} slots, {eta} left");
    let bar = ProgressBar::new(SLOTS.into()).with_style(style.map_err(|e| e.to_string())?).with_message(doing);
    bar.tick();
    let (next, done, told) = (AtomicU16::new(0), Mutex::new(Vec::new()), Mutex::new(Instant::now()));
    let worker = || {
        while let slot @ ..SLOTS = next.fetch_add(1, Ordering::Relaxed) {
            let result = work(SlotId(slot)).inspect_err(|_| next.store(SLOTS, Ordering::Relaxed));
            lock(&done).push((slot, result));
            bar.inc(1);
            let mut told = lock(&told);
            if bar.is_hidden() && told.elapsed() >= limits::PROGRESS_EVERY {
                *told = Instant::now();
                let _ = writeln!(std::io::stderr(), "{doing}: {} of {SLOTS} slots", bar.position());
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
    let mut done = std::mem::take(&mut *lock(&done));
    done.sort_by_key(|(slot, _)| *slot);
    done.into_iter().map(|(_, result)| result).collect()
}

/// Tries until the outcome `is_final`, a few times at most.
pub fn patiently<T>(attempt: impl Fn() -> T, is_final: impl Fn(&T) -> bool) -> T {
    for failed in 0..limits::TRIES - 1 {
        let outcome = attempt();
        if is_final(&outcome) {
            return outcome;
        }
        std::thread::sleep(limits::RETRY_PAUSE * (1 << failed));
    }
    attempt()
}
