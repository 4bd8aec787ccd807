//! What a plugin prints goes to the server's log, under the name of its file. The last lines are also kept for the console.

use super::limits::{LINE_BYTES_MAX, LINES_PER_SECOND, OUTPUT_BYTES_PER_SECOND, OUTPUT_HISTORY_LINES};
use super::rate_limiter::RateLimiter;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// Something that a plugin printed.
#[derive(Clone, Serialize, Deserialize)]
pub struct OutputLine {
    at_ms: u64,
    pub(super) text: String,
}

/// What the processes of one file did.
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

/// One line of bounded length, without what would steer a terminal.
pub fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(LINE_BYTES_MAX)]).trim_end().replace(char::is_control, " ")
}

/// Until nobody has the other end any more.
pub async fn log_output(file: String, output: pipe::Receiver, process_log: Arc<Mutex<ProcessLog>>) {
    let (mut line_limiter, mut byte_limiter) =
        (RateLimiter::per_second(LINES_PER_SECOND), RateLimiter::per_second(OUTPUT_BYTES_PER_SECOND));
    let (mut output, mut line, mut dropping) = (BufReader::new(output), Vec::new(), false);
    while let Ok(mut bytes_read @ 1..) = (&mut output).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).await {
        if line_limiter.try_acquire(1) {
            dropping = false;
            let text = printable(&line);
            tracing::info!(target: "plugin", "{file}: {text}");
            lock(&process_log).push_line(text);
        } else {
            if !std::mem::replace(&mut dropping, true) {
                tracing::warn!(target: "plugin", "{file} prints more than {LINES_PER_SECOND} lines a second: the rest is dropped");
            }
            // All at once, or a flood of empty lines would keep the thread busy.
            let buffered = output.buffer().len();
            output.consume(buffered);
            bytes_read += buffered;
        }
        line.clear();
        byte_limiter.throttle(bytes_read).await;
    }
}
