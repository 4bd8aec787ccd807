//! Copies the stdout and stderr of a plugin to the server log, tagged with the plugin's file name. The most recent
//! lines are also kept in memory, so that the web console can show them.

use super::limits::{BURST, LINE_BYTES_MAX, LINES_PER_SECOND, OUTPUT_BYTES_PER_SECOND, OUTPUT_HISTORY_LINES};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Instant;
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe;
use wukong_types::hooks::plugins;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;
use wukong_util::token_bucket::TokenBucket;

/// One line of plugin output.
#[derive(Clone)]
pub struct OutputLine {
    at_ms: u64,
    text: String,
    /// `true` if the text does not begin at the start of a line, because the line was split or partly dropped.
    starts_inside_line: bool,
    /// `true` if the text does not end with the end of a line.
    ends_inside_line: bool,
}

impl OutputLine {
    /// Replaces `secret` with `mask`. Also masks each line of a secret that has several lines, and the part of a secret
    /// that is left where a long line was split.
    pub(super) fn mask(&mut self, secret: &str, mask: &str) {
        let lines = secret.lines().map(|line| line.trim().replace(char::is_control, " "));
        for secret in lines.filter(|line| !line.is_empty()) {
            let text = self.text.replace(&secret, mask);
            // A split inside a character leaves replacement characters.
            let mut rest = text.trim_matches(char::REPLACEMENT_CHARACTER);
            let mut before = "";
            let mut after = "";
            let offsets = || secret.char_indices().map(|(at, _)| at).skip(1);
            if self.starts_inside_line {
                let tail = offsets().find_map(|at| rest.strip_prefix(&secret[at..]));
                let is_middle = !rest.is_empty() && secret.contains(rest);
                if let Some(tail) = if is_middle { Some("") } else { tail } {
                    before = mask;
                    rest = tail;
                }
            }
            let longest_head = || offsets().filter_map(|at| rest.strip_suffix(secret[..at].trim_end())).last();
            if let Some(head) = self.ends_inside_line.then(longest_head).flatten() {
                rest = head;
                after = mask;
            }
            self.text = format!("{before}{rest}{after}");
            self.text.truncate(self.text.floor_char_boundary(2 * LINE_BYTES_MAX));
        }
    }
}

/// The number of times that one plugin file was started, and the most recent output of its processes.
#[derive(Clone, Default)]
pub struct ProcessLog {
    pub(super) starts: u64,
    pub(super) output: VecDeque<OutputLine>,
}

impl ProcessLog {
    fn push_line(&mut self, line: OutputLine) {
        if self.output.len() == OUTPUT_HISTORY_LINES {
            self.output.pop_front();
        }
        self.output.push_back(line);
    }
}

impl From<ProcessLog> for plugins::ProcessLog {
    fn from(log: ProcessLog) -> Self {
        let lines = log.output.into_iter().map(|OutputLine { at_ms, text, .. }| plugins::OutputLine { at_ms, text });
        Self { starts: log.starts, output: lines.collect() }
    }
}

/// Converts bytes from a plugin to a single line of bounded length. Control characters are replaced, so that the text
/// cannot contain terminal escape sequences.
pub fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(LINE_BYTES_MAX)]).trim_end().replace(char::is_control, " ")
}

/// Logs the output of a plugin, with rate limits, until all writers have closed the pipe.
pub async fn log_output(file: String, output: pipe::Receiver, process_log: Arc<Mutex<ProcessLog>>) {
    let mut line_limiter = TokenBucket::new(LINES_PER_SECOND, BURST, Instant::now());
    let mut byte_limiter = TokenBucket::new(OUTPUT_BYTES_PER_SECOND, BURST, Instant::now());
    let mut output = BufReader::new(output);
    let mut line = Vec::new();
    let mut dropping = false;
    let mut ends_inside_line = false;
    while let Ok(mut bytes_read @ 1..) = (&mut output).take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line).await {
        let starts_inside_line = std::mem::replace(&mut ends_inside_line, !line.ends_with(b"\n"));
        if line_limiter.try_acquire(Instant::now()) {
            // A flood gets one line through per token, which must not repeat the warning.
            dropping &= line_limiter.refill_time(Instant::now()) > BURST / 2;
            let text = printable(&line);
            tracing::info!(target: "plugin", file = %file, line = %text, "plugin output");
            lock(&process_log).push_line(OutputLine { at_ms: wall_ms(), text, starts_inside_line, ends_inside_line });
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
            ends_inside_line = output.buffer().last().map_or(ends_inside_line, |last| *last != b'\n');
            output.consume(buffered);
            bytes_read += buffered;
        }
        line.clear();
        throttle(&mut byte_limiter, bytes_read as u32).await;
    }
}

/// Takes `tokens` from `bucket`, and waits if it lacked them.
pub(super) async fn throttle(bucket: &mut TokenBucket, tokens: u32) {
    let now = Instant::now();
    bucket.charge(tokens, BURST, now);
    if !bucket.delay(now).is_zero() {
        tokio::time::sleep(bucket.delay(now)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn masked(bytes: &[u8], secret: &str, starts_inside_line: bool, ends_inside_line: bool) -> String {
        let mut line = OutputLine { at_ms: 0, text: printable(bytes), starts_inside_line, ends_inside_line };
        line.mask(secret, "***");
        line.text
    }

    #[test]
    fn secret_is_masked_wherever_its_line_is_split() {
        let (line, secret) = ("key=SÉC RET;\n", "SÉC RET");
        for at in 1..line.len() {
            let (first, second) = line.as_bytes().split_at(at);
            let shown = masked(first, secret, false, true) + &masked(second, secret, true, false);
            assert!(shown.starts_with("key=*") && !shown.contains(char::is_uppercase), "split at {at}: {shown}");
        }
        assert_eq!(masked(b"C R", secret, true, true), "***");
        assert_eq!(masked(b"RET and S", secret, false, false), "RET and S");
        assert_eq!(masked(b"  second line\n", "first line\nsecond line", false, false), "  ***");
    }
}
