//! Reports the progress of an import stage.

use super::{limits, print_line};
use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};
use std::sync::atomic::{AtomicU64, Ordering};

/// Shows a progress bar on a terminal, and otherwise prints a progress line periodically.
pub struct Progress {
    bar: ProgressBar,
    /// The number of `PROGRESS_LINE_INTERVAL`s that had passed when the last progress line was printed.
    last_printed_interval: AtomicU64,
}

impl Progress {
    /// Starts reporting progress. If `total` is `None`, only a count is shown.
    pub fn new(label: &str, total: Option<u64>) -> Self {
        let (bar, template) = match total {
            Some(total) => (ProgressBar::new(total), "{msg:31} {wide_bar} {human_pos}/{human_len}, {eta} left"),
            None => (ProgressBar::no_length(), "{msg:31} {human_pos}"),
        };
        let style = ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
        let bar = bar.with_style(style).with_message(label.to_owned()).with_finish(ProgressFinish::AndClear);
        bar.tick();
        Self { bar, last_printed_interval: AtomicU64::new(0) }
    }

    /// Advances the progress by `count`. Without a terminal, also prints a progress line if one is due.
    pub fn add(&self, count: u64) {
        self.bar.inc(count);
        let interval = self.bar.elapsed().as_secs() / limits::PROGRESS_LINE_INTERVAL.as_secs();
        if self.bar.is_hidden() && self.last_printed_interval.fetch_max(interval, Ordering::Relaxed) < interval {
            let total = self.bar.length().map(|total| format!(" of {total}")).unwrap_or_default();
            print_line(format!("{}: {}{total}", self.bar.message(), self.bar.position()));
        }
    }

    /// Removes the bar and prints the final count and the elapsed time.
    pub fn finish(self) {
        self.bar.finish_and_clear();
        print_line(format!(
            "{}: {} in {:.1} s",
            self.bar.message(),
            self.bar.position(),
            self.bar.elapsed().as_secs_f64()
        ));
    }
}
