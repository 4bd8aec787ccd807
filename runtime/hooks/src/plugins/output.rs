//! Copies the stdout and stderr of a plugin to the server log, tagged with the plugin's file name. The most recent
//! lines are also kept in memory, so that the web console can show them.

use super::limits::{LINE_BYTES_MAX, LINES_PER_SECOND, OUTPUT_BYTES_PER_SECOND, OUTPUT_HISTORY_LINES};
use super::rate_limiter::RateLimiter;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// One line of plugin output.
#[derive(Clone, Serialize, Deserialize)]
pub struct OutputLine {
    at_ms: u64,
    pub(super) text: String,
}

/// The number of times that one plugin file was started, and the most recent output of its processes.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct ProcessLog {
    pub(super) starts: u64,
    pub(super) output: VecDeque<OutputLine>,
}

impl ProcessLog {
    fn push_line(&mut self, text: String) {
        if self.output.len() == OUTPUT_HISTORY_LINES {
            self.output.pop_front();
        }
        self.output.push_back(OutputLine { at_ms: wall_ms(), text });
    }
}

/// Converts bytes from a plugin to a single line of bounded length. Control characters are replaced, so that the text
/// cannot contain terminal escape sequences.
pub fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(LINE_BYTES_MAX)]).trim_end().replace(char::is_control, " ")
}

/// Logs the output of a plugin, with rate limits, until all writers have closed the pipe.
pub async fn log_output(file: String, output: pipe::Receiver, process_log: Arc<Mutex<ProcessLog>>) {
    let (mut line_limiter, mut byte_limiter) =
        (RateLimiter::per_second(LINES_PER_SECOND), RateLimiter::per_second(OUTPUT_BYTES_PER_SECOND));
    let (mut output, mut line, mut dropping) = (BufReader::new(output), Vec::new(), false);
    while let Ok(mut bytes_read @ 1..) = (&mut output).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).await {
        if line_limiter.try_acquire(1) {
            dropping = false;
            let text = printable(&line);
            tracing::info!(target: "plugin", file = %file, line = %text, "plugin output");
            lock(&process_log).push_line(text);
        } else {
            if !std::mem::replace(&mut dropping, true) {
                tracing::warn!(
                    target: "plugin",
                    file = %file,
                    lines_per_second = LINES_PER_SECOND,
                    "plugin output exceeds the rate limit; dropping lines"
                );
            }
            // Discard all buffered output at once. If lines were dropped one at a time, a flood of empty lines could
            // keep the plugin thread busy.
            let buffered = output.buffer().len();
            output.consume(buffered);
            bytes_read += buffered;
        }
        line.clear();
        byte_limiter.throttle(bytes_read).await;
    }
}
