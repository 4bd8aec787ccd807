//! What a plugin prints goes to the server's log, under the name of its file. The last lines are also kept for the console.

use super::limits::{LINE_MAX, LINES_KEPT, LINES_PER_SECOND, OUTPUT_PER_SECOND};
use super::rate::Rate;
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use tokio::io::{AsyncBufReadExt, AsyncReadExt, BufReader};
use tokio::net::unix::pipe;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// Something that a plugin printed.
#[derive(Clone, Serialize, Deserialize)]
pub struct Line {
    at_ms: u64,
    pub(super) text: String,
}

/// What the processes of one file did.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Journal {
    pub(super) starts: u64,
    pub(super) output: VecDeque<Line>,
}

impl Journal {
    fn keep(&mut self, text: String) {
        if self.output.len() == LINES_KEPT {
            self.output.pop_front();
        }
        self.output.push_back(Line { at_ms: wall_ms(), text });
    }
}

/// One line of bounded length, without what would steer a terminal.
pub fn printable(bytes: &[u8]) -> String {
    String::from_utf8_lossy(&bytes[..bytes.len().min(LINE_MAX)]).trim_end().replace(char::is_control, " ")
}

/// Until nobody has the other end any more.
pub async fn log(file: String, output: pipe::Receiver, journal: Arc<Mutex<Journal>>) {
    let (mut lines, mut bytes) = (Rate::per_second(LINES_PER_SECOND), Rate::per_second(OUTPUT_PER_SECOND));
    let (mut output, mut line, mut dropping) = (BufReader::new(output), Vec::new(), false);
    while let Ok(mut read @ 1..) = (&mut output).take(LINE_MAX as u64).read_until(b'\n', &mut line).await {
        if lines.take(1) {
            dropping = false;
            let text = printable(&line);
            tracing::info!(target: "plugin", "{file}: {text}");
            lock(&journal).keep(text);
        } else {
            if !std::mem::replace(&mut dropping, true) {
                tracing::warn!(target: "plugin", "{file} prints more than {LINES_PER_SECOND} lines a second: the rest is dropped");
            }
            // All at once, or a flood of empty lines would keep the thread busy.
            let buffered = output.buffer().len();
            output.consume(buffered);
            read += buffered;
        }
        line.clear();
        bytes.pace(read).await;
    }
}
