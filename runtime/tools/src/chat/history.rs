//! Earlier messages of a conversation, asked from the HTTP API.

use serde_json::Value;
use std::collections::BTreeSet;
use wukong_client::{Api, ApiError, Channel, History, Page};

use super::Args;

/// Messages, oldest first.
///
/// # Errors
/// The API is not there or does not answer as specified.
pub async fn page(args: &Args, channel: &Channel, which: History, limit: u32) -> Result<Page, ApiError> {
    let api = Api::new(&args.http).with_manager_token(&args.manager_token);
    api.history(&args.uid, channel, which, limit).await
}

/// Which messages of the conversation have been dealt with, by their seq.
#[derive(Debug, Default)]
pub struct Seen {
    /// All up to this one.
    pub through: u64,
    /// And these behind a gap.
    beyond: BTreeSet<u64>,
}

impl Seen {
    /// False if it was seen before. A message that is not stored has the seq 0, and is always new.
    pub fn note(&mut self, seq: u64) -> bool {
        let is_new = seq == 0 || (seq > self.through && self.beyond.insert(seq));
        self.close(self.through);
        is_new
    }

    /// Nothing more is expected up to `seq`.
    pub fn close(&mut self, seq: u64) {
        self.through = self.through.max(seq);
        while let Some(first) = self.beyond.first().copied().filter(|first| *first <= self.through + 1) {
            self.beyond.remove(&first);
            self.through = self.through.max(first);
        }
    }
}

/// The text of a payload; whatever else it is, as far as it can be shown.
#[must_use]
pub fn text_of(payload: &[u8]) -> String {
    let text = match serde_json::from_slice::<Value>(payload) {
        Ok(Value::Object(object)) => match object.get("content").and_then(Value::as_str) {
            Some(content) => content.to_owned(),
            None => Value::Object(object).to_string(),
        },
        _ => String::from_utf8_lossy(payload).into_owned(),
    };
    printable(&text)
}

/// Nobody else may steer our terminal.
#[must_use]
pub fn printable(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect()
}

/// The time of day in UTC.
#[must_use]
pub fn clock(at: i64) -> String {
    let second = at.rem_euclid(86_400);
    format!("{:02}:{:02}:{:02}", second / 3600, second / 60 % 60, second % 60)
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_client::text_payload;

    #[test]
    fn a_gap_is_asked_for_and_what_lies_behind_it_is_shown_once() {
        let mut seen = Seen::default();
        seen.close(4);
        assert_eq!([3, 5, 7, 7, 0, 0].map(|seq| seen.note(seq)), [false, true, true, false, true, true]);
        assert_eq!(seen.through, 5);
        assert_eq!(([6, 7].map(|seq| seen.note(seq)), seen.through), ([true, false], 7));
    }

    #[test]
    fn texts() {
        assert_eq!(text_of(&text_payload("hi \"你好\"")), "hi \"你好\"");
        assert_eq!(text_of(br#"{"type":2,"url":"x"}"#), r#"{"type":2,"url":"x"}"#);
        assert_eq!(text_of(b"plain\x1b[2J"), "plain [2J");
        assert_eq!(text_of(b"17"), "17");
        assert_eq!(clock(1_700_000_001), "22:13:21");
    }
}
