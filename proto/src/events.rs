//! Parses and builds the JSON of message events (wire-protocol 8.8).
//!
//! An event updates a message after it was sent, for example with the next words of a streamed text. The *payload* of
//! an event is any JSON value, or empty. A *snapshot* is the state that results from the payloads so far. The server
//! interprets two forms of JSON and treats all other values as opaque:
//!
//! - `{"kind":"text","text":"…"}` is a text snapshot.
//! - `{"kind":"text","delta":"…"}` is a text delta, which appends to a text snapshot.

use bytes::{Bytes, BytesMut};

use crate::jsonrpc::fields::{RawField, read_fields};
use crate::jsonrpc::writer::{object, put_escaped};
use crate::text::Text;

/// Returns `true` if `text` is exactly one valid JSON value.
#[must_use]
pub fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok()
}

/// Returns the named fields of a JSON object. If `json` is not an object, all fields are absent.
pub(crate) fn fields_or_absent<'a, const N: usize>(
    json: &'a Bytes,
    names: &'static [&'static str; N],
) -> [RawField<'a>; N] {
    let text = core::str::from_utf8(json).unwrap_or_default();
    read_fields(json, text, names).unwrap_or([RawField { document: json, json: None }; N])
}

/// Returns the string field `names[1]` of `json` if the field `names[0]` has the value `"text"`. Returns `None`
/// otherwise, or if `names[1]` is not a string.
fn text_field(json: &Bytes, names: &'static [&'static str; 2]) -> Option<Text> {
    let [kind, text] = fields_or_absent(json, names);
    if !kind.string().is_ok_and(|kind| kind == "text") {
        return None;
    }
    text.non_null().and_then(|_| text.string().ok())
}

/// Returns the text that a text delta appends, or `None` if `payload` is not a text delta.
#[must_use]
pub fn parse_delta(payload: &Bytes) -> Option<Text> {
    text_field(payload, &["kind", "delta"])
}

/// Returns the text of a text snapshot, or `None` if `snapshot` has another form.
#[must_use]
pub fn parse_text(snapshot: &Bytes) -> Option<Text> {
    text_field(snapshot, &["kind", "text"])
}

/// Returns the name of a command message, which is a message with the `sync_once` flag. Backends put the name in the
/// string field `cmd` of the payload. Returns `None` if there is no such field.
#[must_use]
pub fn command_name(payload: &Bytes) -> Option<Text> {
    let [name] = fields_or_absent(payload, &["cmd"]);
    name.non_null().and_then(|_| name.string().ok())
}

const TEXT_PREFIX: &[u8] = br#"{"kind":"text","text":""#;
const TEXT_SUFFIX: &[u8] = br#""}"#;

/// Returns the JSON of a text snapshot that holds `text`.
#[must_use]
pub fn text_snapshot(text: &str) -> Bytes {
    let mut builder = SnapshotBuilder::default();
    builder.add_text(text);
    builder.snapshot()
}

/// Builds a snapshot by applying event payloads in order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotBuilder {
    /// The JSON of the snapshot. A text snapshot lacks `TEXT_SUFFIX` here, so that deltas can be appended in place.
    json: BytesMut,
    /// Whether `json` holds a text snapshot to which deltas can be appended.
    is_text: bool,
    /// The length of the text in UTF-8 bytes, without JSON escapes. 0 if `json` holds no text snapshot.
    text_len: usize,
}

impl SnapshotBuilder {
    /// Creates a builder that continues from an existing snapshot. Empty bytes mean that there is no snapshot yet.
    #[must_use]
    pub fn from_snapshot(snapshot: &Bytes) -> SnapshotBuilder {
        let mut builder = SnapshotBuilder::default();
        match parse_text(snapshot) {
            Some(text) => builder.add_text(&text),
            None => builder.json.extend_from_slice(snapshot),
        }
        builder
    }

    /// Applies a payload:
    ///
    /// - A text delta is appended to the current text. If there is no current text, the delta replaces the snapshot
    ///   with a new text snapshot.
    /// - Any other payload replaces the snapshot. If it is a text snapshot, its text becomes the current text.
    ///
    /// Returns `false` and leaves the snapshot unchanged if the result would exceed `bytes_max` bytes.
    pub fn add(&mut self, payload: &Bytes, bytes_max: usize) -> bool {
        let Some(text) = parse_delta(payload) else {
            let replacement = SnapshotBuilder::from_snapshot(payload);
            let fits = replacement.len() <= bytes_max;
            if fits {
                *self = replacement;
            }
            return fits;
        };
        if !self.is_text {
            let mut fresh = SnapshotBuilder::default();
            fresh.add_text(&text);
            let fits = fresh.len() <= bytes_max;
            if fits {
                *self = fresh;
            }
            return fits;
        }
        let before = self.json.len();
        self.add_text(&text);
        let fits = self.len() <= bytes_max;
        if !fits {
            self.json.truncate(before);
            self.text_len -= text.len();
        }
        fits
    }

    fn add_text(&mut self, text: &str) {
        if !core::mem::replace(&mut self.is_text, true) {
            self.json = BytesMut::from(TEXT_PREFIX);
        }
        put_escaped(&mut self.json, text);
        self.text_len += text.len();
    }

    /// Returns the length of the current text in UTF-8 bytes, or 0 if the snapshot is not a text snapshot.
    #[must_use]
    pub const fn text_len(&self) -> usize {
        self.text_len
    }

    /// Returns the JSON of the current snapshot, or empty bytes if there is none.
    #[must_use]
    pub fn snapshot(&self) -> Bytes {
        [&self.json[..], if self.is_text { TEXT_SUFFIX } else { b"" }].concat().into()
    }

    /// Returns the size of the current snapshot in bytes.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "no caller needs `is_empty`")]
    pub fn len(&self) -> usize {
        self.json.len() + if self.is_text { TEXT_SUFFIX.len() } else { 0 }
    }
}

/// The payload fields of a terminal event, which is an event that ends a stream, such as `stream.close` or
/// `stream.error`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndPayload {
    /// The field `end_reason`, given as a number or a decimal string. 0 if it is absent or invalid.
    pub reason: u8,
    /// The field `error`. Empty if it is absent or not a string.
    pub error: Text,
    /// The raw JSON of the field `snapshot`. Empty if it is absent or null.
    pub snapshot: Bytes,
}

/// Parses the payload of a terminal event. Absent and invalid fields get their default values.
#[must_use]
pub fn parse_end_payload(payload: &Bytes) -> EndPayload {
    let [reason, error, snapshot] = fields_or_absent(payload, &["end_reason", "error", "snapshot"]);
    let digits = || reason.string().ok().and_then(|digits| digits.parse().ok());
    EndPayload {
        reason: reason.number().ok().or_else(digits).unwrap_or_default(),
        error: error.string().unwrap_or_default(),
        snapshot: snapshot.non_null().map(|json| payload.slice_ref(json.as_bytes())).unwrap_or_default(),
    }
}

/// The content of an EVENT frame's Data field, which recipients get as a JSON object (wire-protocol 8.8).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventData {
    /// The `client_msg_no` of the message that the event updates.
    pub client_msg_no: Text,
    /// The ID of the message's channel.
    pub channel_id: Text,
    /// The type of the message's channel (wire-protocol 6.4).
    pub channel_type: u8,
    /// The uid of the sender.
    pub from_uid: Text,
    /// The ID of the message that the event updates.
    pub message_id: i64,
    /// The name of the event's *lane*. A message can have several lanes, and each is an independent stream of events.
    pub event_key: Text,
    /// The sequence number of the event, from a counter that all lanes of the message share. Only events that are
    /// stored on disk get a new number. A delta repeats the number of its lane's last stored event.
    pub msg_event_seq: u64,
    /// The status of the lane after this event, such as `open`.
    pub stream_status: &'static str,
    /// Whether a part of the lane's content was lost in a crash of the server. Omitted from the JSON if `false`.
    pub incomplete: bool,
    /// The length in UTF-8 bytes of the lane's text after this event. A recipient whose text has another length has
    /// missed an event. Omitted from the JSON if 0.
    pub text_bytes: u64,
    /// The visibility that the backend specified for the event, such as `public`. Omitted from the JSON if empty.
    pub visibility: Text,
    /// The raw JSON of the event's payload. Omitted from the JSON if empty.
    pub payload: Bytes,
}

impl EventData {
    /// Serializes the fields as a JSON object.
    #[must_use]
    pub fn to_json(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256 + self.payload.len());
        object(&mut out, |fields| {
            fields.text("client_msg_no", &self.client_msg_no);
            fields.text("channel_id", &self.channel_id);
            fields.number("channel_type", self.channel_type);
            fields.text("from_uid", &self.from_uid);
            fields.number("message_id", self.message_id);
            fields.digits("message_idstr", self.message_id);
            fields.text("event_key", &self.event_key);
            fields.number("msg_event_seq", self.msg_event_seq);
            fields.text("stream_status", self.stream_status);
            if self.incomplete {
                fields.json("incomplete", "true");
            }
            if self.text_bytes > 0 {
                fields.number("text_bytes", self.text_bytes);
            }
            fields.text_if_any("visibility", &self.visibility);
            if let Some(payload) = core::str::from_utf8(&self.payload).ok().filter(|json| !json.is_empty()) {
                fields.json("payload", payload);
            }
        });
        out.freeze()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn json(text: &'static str) -> Bytes {
        Bytes::from_static(text.as_bytes())
    }

    #[test]
    fn text_payloads_are_distinguished_from_others() {
        assert_eq!(parse_delta(&json(r#"{"kind":"text","delta":"a\n\"b"}"#)), Some("a\n\"b".into()));
        assert_eq!(parse_delta(&json(r#"{"kind":"text","delta":""}"#)), Some(Text::EMPTY));
        for other in [r#"{"kind":"json","delta":"a"}"#, r#"{"kind":"text"}"#, r#"{"kind":"text","delta":1}"#, "[]", ""]
        {
            assert_eq!(parse_delta(&json(other)), None, "{other}");
        }
        let snapshot = text_snapshot("a\n\"b</p>");
        assert_eq!(parse_text(&snapshot), Some("a\n\"b</p>".into()));
        assert_eq!(parse_text(&json("7")), None);
    }

    #[test]
    fn text_deltas_append_and_other_payloads_replace() {
        let mut builder = SnapshotBuilder::from_snapshot(&text_snapshot("<a"));
        assert!(builder.add(&json(r#"{"kind":"text","delta":"\"\\ b"}"#), 100));
        assert_eq!(
            (parse_text(&builder.snapshot()), builder.len()),
            (Some("<a\"\\ b".into()), builder.snapshot().len())
        );
        let before = builder.clone();
        for longer in [r#"{"kind":"text","delta":"0123456789"}"#, "[0123456789012345678901234567890123456789]"] {
            assert!(!builder.add(&json(longer), 40));
            assert_eq!(builder, before);
        }
        assert!(builder.add(&json("[1]"), 3));
        assert_eq!(builder.snapshot(), json("[1]"));
        assert!(builder.add(&json(r#"{"kind":"text","delta":"c"}"#), 100));
        assert_eq!(parse_text(&builder.snapshot()), Some("c".into()));
        assert_eq!(SnapshotBuilder::from_snapshot(&Bytes::new()).snapshot(), Bytes::new());
    }

    #[test]
    fn end_payload_is_parsed_leniently() {
        let full = parse_end_payload(&json(r#"{"end_reason":"3","error":"out of tokens","snapshot":{"a":[1]}}"#));
        assert_eq!((full.reason, &*full.error, &full.snapshot[..]), (3, "out of tokens", &b"{\"a\":[1]}"[..]));
        assert_eq!(parse_end_payload(&json(r#"{"end_reason":4}"#)).reason, 4);
        for other in ["", "null", "3", r#"{"end_reason":300}"#, r#"{"end_reason":{},"error":null}"#] {
            assert_eq!(parse_end_payload(&json(other)), EndPayload::default(), "{other}");
        }
    }

    #[test]
    fn text_delta_appends_to_text_snapshot_from_earlier_payload() {
        let mut builder = SnapshotBuilder::default();
        assert!(builder.add(&text_snapshot("a"), 100) && builder.add(&json(r#"{"kind":"text","delta":"b"}"#), 100));
        assert_eq!(builder.snapshot(), text_snapshot("ab"));
    }

    #[test]
    fn event_data_serializes_to_json() {
        let data = EventData {
            client_msg_no: "m\"1".into(),
            stream_status: "open",
            payload: json("{}"),
            ..EventData::default()
        };
        let parsed: serde_json::Value = serde_json::from_slice(&data.to_json()).unwrap();
        assert_eq!((&parsed["client_msg_no"], &parsed["stream_status"]), (&"m\"1".into(), &"open".into()));
        assert!(parsed.get("visibility").is_none() && parsed["payload"].is_object());
    }
}
