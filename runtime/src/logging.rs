//! What an operator reads: the log on the standard error output, and what the start and the stop tell on the standard output.
//!
//! The disk behind an output may be full, and whoever reads it may be gone or have stopped reading. None of that may end the server or
//! keep it from its clients: a line that cannot be written is dropped and counted, and the next one that can be says so.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use std::io::{self, Stderr, Stdout, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};

/// How long a line waits for a reader that is behind. Those that follow a dropped one do not wait.
const PATIENCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
const AT_ONCE: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };
/// A pipe that is ready takes so much without waiting (`PIPE_BUF`).
const PIECE: usize = 4_096;

static LOG: LazyLock<Console<Stderr>> = LazyLock::new(|| Console::new(io::stderr()));
static OUT: LazyLock<Console<Stdout>> = LazyLock::new(|| Console::new(io::stdout()));

/// Tells something on the standard output.
pub fn say(text: &str) {
    OUT.write_lines(format!("{}\n", text.trim_end()).as_bytes());
}

/// Lines and paragraphs, of the log and of the standard output, that could not be written.
#[must_use]
pub fn dropped() -> u64 {
    LOG.dropped.load(Ordering::Relaxed) + OUT.dropped.load(Ordering::Relaxed)
}

/// Takes each event of the log as one write.
pub struct Log;

impl Write for Log {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        LOG.write_lines(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

struct Console<F> {
    output: F,
    /// How long a line waits for a slow reader.
    timeout: Timespec,
    dropped: AtomicU64,
    last: Mutex<Last>,
}

/// How it went lately.
#[derive(Default)]
struct Last {
    /// Dropped since something was written.
    missing: u64,
    /// What was written last ends within a line.
    torn: bool,
}

impl<F: AsFd> Console<F> {
    fn new(output: F) -> Self {
        Self { output, timeout: PATIENCE, dropped: AtomicU64::new(0), last: Mutex::default() }
    }

    fn write_lines(&self, lines: &[u8]) {
        let mut last = self.last.lock().unwrap_or_else(PoisonError::into_inner);
        let patience = if last.missing == 0 { self.timeout } else { AT_ONCE };
        if last.missing > 0 {
            let end = if last.torn { "\n" } else { "" };
            let notice = format!("{end}... {} lines are missing here: they could not be written\n", last.missing);
            let written = self.write(notice.as_bytes(), patience);
            last.torn |= written > 0;
            if written < notice.len() {
                return self.drop_lines(&mut last);
            }
            *last = Last::default();
        }
        let written = self.write(lines, patience);
        if written < lines.len() {
            last.torn = written > 0;
            self.drop_lines(&mut last);
        }
    }

    fn drop_lines(&self, last: &mut Last) {
        last.missing += 1;
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Writes until it would have to wait for longer, or fails; gives how much was written.
    fn write(&self, bytes: &[u8], patience: Timespec) -> usize {
        let mut written = 0;
        while written < bytes.len() {
            let mut ready = [PollFd::new(&self.output, PollFlags::OUT)];
            if !matches!(retry_on_intr(|| poll(&mut ready, Some(&patience))), Ok(1..)) {
                break;
            }
            let piece = &bytes[written..bytes.len().min(written + PIECE)];
            match retry_on_intr(|| rustix::io::write(&self.output, piece)) {
                Ok(n) if n > 0 => written += n,
                _ => break,
            }
        }
        written
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::fs::File;
    use std::io::Read;
    use std::sync::mpsc;
    use std::time::Duration;

    #[test]
    fn a_reader_that_stops_reading_costs_lines_and_no_time() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut console = Console::new(writer);
        let line = |n: usize| format!("line {n} {}\n", "x".repeat(n % 9_000));
        let (done, finished) = mpsc::channel();
        std::thread::spawn(move || {
            for n in 0..1_000 {
                console.write_lines(line(n).as_bytes());
                if *console.dropped.get_mut() > 0 {
                    // From the first dropped line on, a line that waits blocks this thread.
                    console.timeout.tv_sec = 3_600;
                }
            }
            let _ = done.send(console);
        });
        let console = finished.recv_timeout(Duration::from_secs(60)).expect("no line waits after one was dropped");
        let dropped = console.dropped.load(Ordering::Relaxed);
        assert!((500..1_000).contains(&dropped), "{dropped}");
        let written = 1_000 - usize::try_from(dropped).unwrap();

        // It reads again: what follows is whole, and it is said how much is missing.
        let whole: String = (0..written).map(line).collect();
        let mut all = vec![0; whole.len()];
        reader.read_exact(&mut all).unwrap();
        assert!(all == whole.as_bytes(), "what was written is whole");
        console.write_lines(b"again\n");
        drop(console);
        let mut all = whole;
        reader.read_to_string(&mut all).unwrap();
        let end = format!("\n... {dropped} lines are missing here: they could not be written\nagain\n");
        assert!(all.ends_with(&end), "{}", &all[all.len() - 200..]);
    }

    #[test]
    fn a_full_disk_and_a_reader_that_is_gone_cost_each_line() {
        let full = Console::new(File::options().write(true).open("/dev/full").unwrap());
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let gone = Console::new(writer);
        for n in 1..4 {
            full.write_lines(b"a line\n");
            gone.write_lines(b"a line\n");
            let dropped = |count: &AtomicU64| count.load(Ordering::Relaxed);
            assert_eq!((dropped(&full.dropped), dropped(&gone.dropped)), (n, n));
        }
    }
}
