//! Assembles the text of streamed messages from their EVENT frames.
//!
//! The server pushes each part of a text once, and the event that ends the stream does not repeat the text.

use std::collections::BTreeMap;

use serde_json::Value;

use crate::limits::{STREAM_BYTES_MAX, STREAMS_MAX};

/// The text of a stream that has ended. A stream is a text that is added to a message in parts, such as a bot's reply.
/// Only clients that are connected when the stream ends receive this text.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamedText {
    /// The sender's uid.
    pub from: String,
    /// The `client_msg_no` of the message that the stream belongs to.
    pub client_msg_no: String,
    /// The name of the *lane* that ended, usually `main`. A message can have several independent streams, which are
    /// called lanes.
    pub event_key: String,
    /// The text of the lane.
    pub text: String,
    /// `true` if `text` may lack a part, because the client was not connected for the whole stream or the server lost
    /// text in a crash. The channel's history has the stored text.
    pub incomplete: bool,
}

/// The open lanes of one message.
#[derive(Debug, Default)]
struct OpenMessage {
    /// Whether the current connection received the message itself, and therefore also its first event.
    has_start: bool,
    lanes: BTreeMap<String, StreamedText>,
}

/// The streams that are open on the current connection, by message ID.
#[derive(Debug, Default)]
pub(crate) struct OpenStreams(BTreeMap<i64, OpenMessage>);

impl OpenStreams {
    /// Returns the state of a message. At the limit, first forgets the oldest message.
    fn message(&mut self, message_id: i64) -> &mut OpenMessage {
        if self.0.len() >= STREAMS_MAX && !self.0.contains_key(&message_id) {
            self.0.pop_first();
        }
        self.0.entry(message_id).or_default()
    }

    /// Records the first delivery of a stream message.
    pub fn on_message(&mut self, message_id: i64) {
        self.message(message_id).has_start = true;
    }

    /// Marks all open lanes as incomplete, because the server does not resend the events that the client misses.
    pub fn on_disconnect(&mut self) {
        for message in self.0.values_mut() {
            message.has_start = false;
            message.lanes.values_mut().for_each(|lane| lane.incomplete = true);
        }
    }

    /// Applies an event with the type `kind` and the JSON `data`. Returns the lanes that the event has ended.
    pub fn on_event(&mut self, kind: &str, data: &[u8]) -> Vec<StreamedText> {
        let Ok(data) = serde_json::from_slice::<Value>(data) else { return Vec::new() };
        let kind = kind.trim().to_lowercase();
        let message_id = data["message_id"].as_i64().unwrap_or_default();
        let server_lost_text = data["incomplete"] == true;
        if kind == "stream.finish" {
            let lanes = self.0.remove(&message_id).unwrap_or_default().lanes.into_values();
            return lanes
                .map(|lane| StreamedText { incomplete: lane.incomplete || server_lost_text, ..lane })
                .collect();
        }
        let message = self.message(message_id);
        let [from, client_msg_no, event_key] =
            ["from_uid", "client_msg_no", "event_key"].map(|name| data[name].as_str().unwrap_or_default().to_owned());
        let mut lane = message.lanes.remove(&event_key).unwrap_or(StreamedText {
            from,
            client_msg_no,
            event_key,
            text: String::new(),
            incomplete: !message.has_start,
        });
        let payload = &data["payload"];
        let is_end = ["stream.close", "stream.error", "stream.cancel"].contains(&&*kind);
        let (delta, whole) = match &*kind {
            "stream.delta" => (payload["delta"].as_str(), payload["text"].as_str()),
            "stream.snapshot" => (None, payload["text"].as_str()),
            _ => (None, payload["snapshot"]["text"].as_str().filter(|_| is_end)),
        };
        match (delta, whole) {
            (Some(delta), _) if lane.text.len() + delta.len() > STREAM_BYTES_MAX => lane.incomplete = true,
            (Some(delta), _) => lane.text.push_str(delta),
            (None, Some(whole)) => {
                lane.text = whole.to_owned();
                lane.incomplete = false;
            }
            (None, None) => {}
        }
        lane.incomplete |= server_lost_text;
        if is_end {
            return vec![lane];
        }
        // A lane without text, such as one with only custom events, is not reported.
        if !lane.text.is_empty() {
            message.lanes.insert(lane.event_key.clone(), lane);
        }
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// Applies an event to the lane `main` of message 7. Returns the text and `incomplete` of each lane that ended.
    fn apply(streams: &mut OpenStreams, kind: &str, payload: Value) -> Vec<(String, bool)> {
        let mut data = json!({"message_id": 7, "event_key": "main"});
        data["payload"] = payload;
        let ended = streams.on_event(kind, data.to_string().as_bytes());
        ended.into_iter().map(|lane| (lane.text, lane.incomplete)).collect()
    }

    #[test]
    fn deltas_are_joined_until_close_or_finish() {
        for end in ["stream.close", "stream.finish"] {
            let mut streams = OpenStreams::default();
            streams.on_message(7);
            for delta in ["a", "b"] {
                assert!(apply(&mut streams, "stream.delta", json!({"delta": delta})).is_empty());
            }
            assert_eq!(apply(&mut streams, end, Value::Null), [("ab".to_owned(), false)]);
        }
    }

    #[test]
    fn text_with_missed_events_is_incomplete_until_snapshot() {
        for (end, expected) in [(json!({}), ("ac", true)), (json!({"snapshot": {"text": "abc"}}), ("abc", false))] {
            let mut streams = OpenStreams::default();
            streams.on_message(7);
            apply(&mut streams, "stream.delta", json!({"delta": "a"}));
            streams.on_disconnect();
            apply(&mut streams, "stream.delta", json!({"delta": "c"}));
            assert_eq!(apply(&mut streams, "stream.close", end), [(expected.0.to_owned(), expected.1)]);
        }
    }
}
