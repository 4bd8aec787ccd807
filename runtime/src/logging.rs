//! Sets up the log (standard error), and writes the startup and shutdown messages (standard output).
//!
//! An output may be a file on a full disk, or a pipe whose reader has exited or stalled. Such an output must not crash
//! or block the server. A line that cannot be written is therefore dropped and counted, and the next successful write
//! reports the number of dropped lines.

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::retry_on_intr;
use std::fmt;
use std::io::{self, IsTerminal, Stderr, Stdout, Write};
use std::os::fd::AsFd;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};
use tracing::Level;
use tracing::field::Field;
use tracing_subscriber::field::MakeExt as _;
use tracing_subscriber::filter::{FilterExt as _, Targets};
use tracing_subscriber::fmt::format::{FormatFields, Writer, debug_fn};
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;
use tracing_subscriber::{Layer as _, Registry, reload};

/// The target of the events that replace plain output in a JSON log. The log filter does not apply to them.
const STATUS_TARGET: &str = "status";
/// A line break within one message of the startup banner. The next line is indented by the width of the labels.
const CONTINUATION: &str = "\n            ";
/// Time to wait for a slow reader. After a line is dropped, later writes skip this wait, until one of them succeeds.
const WRITE_TIMEOUT: Timespec = Timespec { tv_sec: 0, tv_nsec: 100_000_000 };
const NO_WAIT: Timespec = Timespec { tv_sec: 0, tv_nsec: 0 };
/// The number of bytes that a writable pipe accepts without blocking (`PIPE_BUF`).
const CHUNK_BYTES: usize = 4_096;

static STDERR: LazyLock<LossyWriter<Stderr>> = LazyLock::new(|| LossyWriter::new(io::stderr()));
static STDOUT: LazyLock<LossyWriter<Stdout>> = LazyLock::new(|| LossyWriter::new(io::stdout()));
/// `true` once a JSON log is installed.
static IS_JSON: AtomicBool = AtomicBool::new(false);

/// The format of the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// One line of text per event
    #[default]
    Text,
    /// One JSON object per line, including the startup and shutdown messages
    Json,
}

/// Installs the global log subscriber, which writes to standard error. Returns a handle for changing `filter`.
pub fn init(filter: Targets, format: LogFormat) -> reload::Handle<Targets, Registry> {
    let (filter, handle) = reload::Layer::new(filter);
    // The layer would print its internal errors with `eprintln!`, which panics if standard error is not writable.
    let layer = tracing_subscriber::fmt::layer().with_writer(|| LogWriter).log_internal_errors(false);
    let layer = match format {
        LogFormat::Text => {
            layer.with_ansi(io::stderr().is_terminal()).fmt_fields(escaped_fields()).with_filter(filter).boxed()
        }
        LogFormat::Json => {
            IS_JSON.store(true, Ordering::Relaxed);
            std::panic::set_hook(Box::new(|panic| tracing::error!(target: STATUS_TARGET, %panic, "thread panicked")));
            let status = Targets::new().with_target(STATUS_TARGET, Level::INFO);
            layer.json().flatten_event(true).with_filter(filter.or(status)).boxed()
        }
    };
    tracing_subscriber::registry().with(layer).init();
    handle
}

/// Writes `text` and a newline to standard output. Drops the text if the output is not writable.
///
/// With a JSON log, each message becomes a log event instead. If a message starts with a label and two spaces, the
/// label becomes the event's `topic` field.
pub fn print_line(text: &str) {
    if !IS_JSON.load(Ordering::Relaxed) {
        return STDOUT.write_lines(format!("{}\n", text.trim_end()).as_bytes());
    }
    for line in text.replace(CONTINUATION, " ").lines().map(str::trim).filter(|line| !line.is_empty()) {
        match line.split_once("  ").map_or((None, line), |(topic, text)| (Some(topic), text.trim_start())) {
            (Some(topic), text) if topic.eq_ignore_ascii_case("warning") => {
                tracing::warn!(target: STATUS_TARGET, text, "server warning");
            }
            (topic, text) => tracing::info!(target: STATUS_TARGET, topic, text, "server status"),
        }
    }
}

/// Writes the error that ends the process to standard error, in the format of the log.
pub fn print_error(error: &str) {
    if IS_JSON.load(Ordering::Relaxed) {
        tracing::error!(target: STATUS_TARGET, error, "server failed");
    } else {
        STDERR.write_lines(format!("wukongim: {error}\n").as_bytes());
    }
}

/// Returns the number of dropped writes to standard error and standard output. A multi-line write counts once.
#[must_use]
pub fn dropped_lines() -> u64 {
    STDERR.dropped.load(Ordering::Relaxed) + STDOUT.dropped.load(Ordering::Relaxed)
}

/// Returns a formatter for log fields that escapes control characters. Only the message may span several lines.
///
/// The default formatter escapes only the message, so untrusted text in a `%field` could control the terminal or
/// forge a log line.
fn escaped_fields() -> impl for<'w> FormatFields<'w> + Send + Sync + 'static {
    debug_fn(write_field).delimited(" ")
}

fn write_field(writer: &mut Writer<'_>, field: &Field, value: &dyn fmt::Debug) -> fmt::Result {
    match field.name() {
        "message" => {}
        // Metadata of records from the `log` crate.
        name if name.starts_with("log.") => return Ok(()),
        name => write!(writer, "{name}=")?,
    }
    format!("{value:?}").chars().try_for_each(|c| {
        if c.is_control() && !(c == '\n' && field.name() == "message") {
            write!(writer, "{}", c.escape_default())
        } else {
            writer.write_char(c)
        }
    })
}

/// The writer for `tracing`. Each call to `write` contains one log event. The call never fails.
struct LogWriter;

impl Write for LogWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        STDERR.write_lines(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// A writer that drops lines instead of blocking or failing.
struct LossyWriter<F> {
    output: F,
    /// Time to wait for a slow reader.
    timeout: Timespec,
    /// Total number of dropped writes.
    dropped: AtomicU64,
    state: Mutex<DropState>,
}

/// The drops since the last successful write.
#[derive(Default)]
struct DropState {
    /// Number of writes dropped since the last successful write.
    unreported_drops: u64,
    /// `true` if the last write was partial, so the output ends in the middle of a line.
    is_mid_line: bool,
}

impl<F: AsFd> LossyWriter<F> {
    fn new(output: F) -> Self {
        Self { output, timeout: WRITE_TIMEOUT, dropped: AtomicU64::new(0), state: Mutex::default() }
    }

    /// Writes `lines`, preceded by a notice if earlier lines were dropped.
    fn write_lines(&self, lines: &[u8]) {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let timeout = if state.unreported_drops == 0 { self.timeout } else { NO_WAIT };
        if state.unreported_drops > 0 {
            let line_break = if state.is_mid_line { "\n" } else { "" };
            let count = state.unreported_drops;
            let message = "lines were dropped because the output was not writable";
            let notice = if IS_JSON.load(Ordering::Relaxed) {
                let event = serde_json::json!({"level": "WARN", "message": message, "count": count});
                format!("{line_break}{event}\n")
            } else {
                format!("{line_break}... {count} {message}\n")
            };
            let written = self.write(notice.as_bytes(), timeout);
            state.is_mid_line |= written > 0;
            if written < notice.len() {
                return self.record_drop(&mut state);
            }
            *state = DropState::default();
        }
        let written = self.write(lines, timeout);
        if written < lines.len() {
            state.is_mid_line = written > 0;
            self.record_drop(&mut state);
        }
    }

    fn record_drop(&self, state: &mut DropState) {
        state.unreported_drops += 1;
        self.dropped.fetch_add(1, Ordering::Relaxed);
    }

    /// Writes `bytes` until an error occurs or the output is not writable for `timeout`. Returns the number of bytes
    /// written.
    fn write(&self, bytes: &[u8], timeout: Timespec) -> usize {
        let mut written = 0;
        while written < bytes.len() {
            let mut ready = [PollFd::new(&self.output, PollFlags::OUT)];
            if !matches!(retry_on_intr(|| poll(&mut ready, Some(&timeout))), Ok(1..)) {
                break;
            }
            let chunk = &bytes[written..bytes.len().min(written + CHUNK_BYTES)];
            match retry_on_intr(|| rustix::io::write(&self.output, chunk)) {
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
    fn control_characters_in_fields_are_escaped() {
        let (mut reader, writer) = io::pipe().unwrap();
        let format = tracing_subscriber::fmt().with_ansi(false).fmt_fields(escaped_fields());
        tracing::subscriber::with_default(format.with_writer(Mutex::new(writer)).finish(), || {
            tracing::warn!(channel = %"a\x1b[2J\n", uid = "b", "failed\x07");
        });
        let mut line = String::new();
        reader.read_to_string(&mut line).unwrap();
        assert_eq!(line.split_once(": ").unwrap().1, "failed\\u{7} channel=a\\u{1b}[2J\\n uid=\"b\"\n");
    }

    #[test]
    fn stalled_reader_drops_lines_without_blocking() {
        let (mut reader, writer) = io::pipe().unwrap();
        let mut output = LossyWriter::new(writer);
        let line = |n: usize| format!("line {n} {}\n", "x".repeat(n % 9_000));
        let (done, finished) = mpsc::channel();
        std::thread::spawn(move || {
            for n in 0..1_000 {
                output.write_lines(line(n).as_bytes());
                if *output.dropped.get_mut() > 0 {
                    // After the first drop, writes must not wait. With this long timeout, a write that does wait makes
                    // the test fail.
                    output.timeout.tv_sec = 3_600;
                }
            }
            let _ = done.send(output);
        });
        let output = finished.recv_timeout(Duration::from_secs(60)).expect("writes must not block after a drop");
        let dropped = output.dropped.load(Ordering::Relaxed);
        assert!((500..1_000).contains(&dropped), "{dropped}");
        let written = 1_000 - usize::try_from(dropped).unwrap();

        // The reader resumes. It gets the lines before the first drop, then a notice, then the new line.
        let expected: String = (0..written).map(line).collect();
        let mut received = vec![0; expected.len()];
        reader.read_exact(&mut received).unwrap();
        assert!(received == expected.as_bytes(), "lines before the first drop must be intact");
        output.write_lines(b"again\n");
        drop(output);
        let mut received = expected;
        reader.read_to_string(&mut received).unwrap();
        let expected_end = format!("\n... {dropped} lines were dropped because the output was not writable\nagain\n");
        assert!(received.ends_with(&expected_end), "{}", &received[received.len() - 200..]);
    }

    #[test]
    fn full_disk_and_closed_pipe_count_every_dropped_line() {
        let full = LossyWriter::new(File::options().write(true).open("/dev/full").unwrap());
        let (reader, writer) = io::pipe().unwrap();
        drop(reader);
        let closed = LossyWriter::new(writer);
        for n in 1..4 {
            full.write_lines(b"a line\n");
            closed.write_lines(b"a line\n");
            let dropped = |count: &AtomicU64| count.load(Ordering::Relaxed);
            assert_eq!((dropped(&full.dropped), dropped(&closed.dropped)), (n, n));
        }
    }
}
