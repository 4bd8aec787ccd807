//! Fetches earlier messages from the HTTP API, tracks which seqs the chat client has seen, and formats messages for the
//! terminal.

use serde_json::Value;
use std::collections::BTreeSet;
use wukong_client::{Api, ApiError, Channel, HistoryRange, Page};

use super::Args;

/// Fetches up to `limit` messages of a channel, oldest first.
///
/// # Errors
/// Fails if the API is unreachable, rejects the request, or returns an invalid response.
pub async fn fetch_page(args: &Args, channel: &Channel, range: HistoryRange, limit: u32) -> Result<Page, ApiError> {
    let api = Api::new(&args.http).with_manager_token(&args.manager_token);
    api.history(&args.uid, channel, range, limit).await
}

/// The seqs of the messages that the chat client has already shown or skipped. The client uses them to avoid showing a
/// message twice, and to determine where to start fetching missed messages.
#[derive(Debug, Default)]
pub struct SeenSeqs {
    /// All seqs up to and including this one have been seen.
    pub watermark: u64,
    /// The seen seqs above `watermark`. They are kept until the gap before them is filled.
    above_watermark: BTreeSet<u64>,
}

impl SeenSeqs {
    /// Marks `seq` as seen. Returns `false` if it was already seen.
    ///
    /// A message that the server does not store has seq 0 and always counts as new.
    pub fn insert(&mut self, seq: u64) -> bool {
        let is_new = seq == 0 || (seq > self.watermark && self.above_watermark.insert(seq));
        // Move the watermark forward if `seq` has filled a gap.
        self.advance_to(self.watermark);
        is_new
    }

    /// Marks all seqs up to and including `seq` as seen.
    pub fn advance_to(&mut self, seq: u64) {
        self.watermark = self.watermark.max(seq);
        while let Some(first) = self.above_watermark.first().copied().filter(|first| *first <= self.watermark + 1) {
            self.above_watermark.remove(&first);
            self.watermark = self.watermark.max(first);
        }
    }
}

/// Returns the `content` field of a JSON payload, or the whole payload as text if there is no such field. Control
/// characters are replaced, so the result is safe to print.
#[must_use]
pub fn payload_text(payload: &[u8]) -> String {
    let text = match serde_json::from_slice::<Value>(payload) {
        Ok(Value::Object(object)) => match object.get("content").and_then(Value::as_str) {
            Some(content) => content.to_owned(),
            None => Value::Object(object).to_string(),
        },
        _ => String::from_utf8_lossy(payload).into_owned(),
    };
    sanitize(&text)
}

/// Replaces control characters with spaces, so that other users cannot send escape sequences to the terminal.
#[must_use]
pub fn sanitize(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// Formats a Unix time in seconds as `HH:MM:SS` in UTC.
#[must_use]
pub fn format_time(at: i64) -> String {
    jiff::Timestamp::from_second(at).unwrap_or_default().strftime("%T").to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_client::text_payload;

    #[test]
    fn watermark_stops_at_gap_and_later_seqs_are_new_only_once() {
        let mut seen = SeenSeqs::default();
        seen.advance_to(4);
        assert_eq!([3, 5, 7, 7, 0, 0].map(|seq| seen.insert(seq)), [false, true, true, false, true, true]);
        assert_eq!(seen.watermark, 5);
        assert_eq!(([6, 7].map(|seq| seen.insert(seq)), seen.watermark), ([true, false], 7));
    }

    #[test]
    fn payloads_and_times_are_formatted_for_terminal() {
        assert_eq!(payload_text(&text_payload("hi \"你好\"")), "hi \"你好\"");
        assert_eq!(payload_text(br#"{"type":2,"url":"x"}"#), r#"{"type":2,"url":"x"}"#);
        assert_eq!(payload_text(b"plain\x1b[2J"), "plain [2J");
        assert_eq!(payload_text(b"17"), "17");
        assert_eq!(format_time(1_700_000_001), "22:13:21");
    }
}
