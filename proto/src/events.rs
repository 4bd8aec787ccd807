//! The JSON of message events (wire-protocol 8.8): what a producer's payload says, as far as the server acts on it, and what
//! receivers are told.
//!
//! A payload is the JSON text of any value, or empty. A text snapshot is `{"kind":"text","text":"…"}`, and what is added to it
//! `{"kind":"text","delta":"…"}`; every other value stands for itself.

use bytes::{Bytes, BytesMut};

use crate::jsonrpc::fields::{RawField, read_fields};
use crate::jsonrpc::writer::{object, put_escaped};
use crate::text::Text;

/// Whether it is the text of one JSON value.
#[must_use]
pub fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok()
}

/// The members of an object with these names; nothing is there in any other value.
fn fields_or_absent<'a, const N: usize>(json: &'a Bytes, names: &'static [&'static str; N]) -> [RawField<'a>; N] {
    let text = core::str::from_utf8(json).unwrap_or_default();
    read_fields(json, text, names).unwrap_or([RawField { document: json, json: None }; N])
}

fn text_field(json: &Bytes, names: &'static [&'static str; 2]) -> Option<Text> {
    let [kind, text] = fields_or_absent(json, names);
    if !kind.string().is_ok_and(|kind| kind == "text") {
        return None;
    }
    text.non_null().and_then(|_| text.string().ok())
}

/// What a payload adds to a text.
#[must_use]
pub fn parse_delta(payload: &Bytes) -> Option<Text> {
    text_field(payload, &["kind", "delta"])
}

/// The text of a text snapshot.
#[must_use]
pub fn parse_text(snapshot: &Bytes) -> Option<Text> {
    text_field(snapshot, &["kind", "text"])
}

/// The member `cmd` of a command's payload, by which back ends name their commands.
#[must_use]
pub fn command_name(payload: &Bytes) -> Option<Text> {
    let [name] = fields_or_absent(payload, &["cmd"]);
    name.non_null().and_then(|_| name.string().ok())
}

const TEXT_PREFIX: &[u8] = br#"{"kind":"text","text":""#;
const TEXT_SUFFIX: &[u8] = br#""}"#;

/// A text as its snapshot.
#[must_use]
pub fn text_snapshot(text: &str) -> Bytes {
    let mut builder = SnapshotBuilder::default();
    builder.add_text(text);
    builder.snapshot()
}

/// A snapshot that payloads are added to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotBuilder {
    /// Without its end, if it is a text.
    json: BytesMut,
    is_text: bool,
}

impl SnapshotBuilder {
    /// Goes on from a snapshot; an empty one is none.
    #[must_use]
    pub fn from_snapshot(snapshot: &Bytes) -> SnapshotBuilder {
        let mut builder = SnapshotBuilder::default();
        match parse_text(snapshot) {
            Some(text) => builder.add_text(&text),
            None => builder.json.extend_from_slice(snapshot),
        }
        builder
    }

    /// A text is added to the text, every other payload takes the place of what was there. False: the snapshot would be longer than
    /// `most` bytes, and stays as it is.
    pub fn add(&mut self, payload: &Bytes, bytes_max: usize) -> bool {
        let Some(text) = parse_delta(payload) else {
            let fits = payload.len() <= bytes_max;
            if fits {
                *self = SnapshotBuilder { json: BytesMut::from(&payload[..]), is_text: false };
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
        }
        fits
    }

    fn add_text(&mut self, text: &str) {
        if !core::mem::replace(&mut self.is_text, true) {
            self.json = BytesMut::from(TEXT_PREFIX);
        }
        put_escaped(&mut self.json, text);
    }

    /// As it is now; empty if there is nothing.
    #[must_use]
    pub fn snapshot(&self) -> Bytes {
        [&self.json[..], if self.is_text { TEXT_SUFFIX } else { b"" }].concat().into()
    }

    /// Bytes of the snapshot.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "nobody asks")]
    pub fn len(&self) -> usize {
        self.json.len() + if self.is_text { TEXT_SUFFIX.len() } else { 0 }
    }
}

/// What the payload of an event that ends something says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EndPayload {
    /// A number or its digits; 0 for anything else.
    pub reason: u8,
    /// Empty if there is none.
    pub error: Text,
    /// JSON text; empty if there is none.
    pub snapshot: Bytes,
}

/// Reads the payload of an event that ends something.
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

/// A payload with the member `snapshot` before its others. What is no object has no members, and stays as it is.
#[must_use]
pub fn with_snapshot(payload: &Bytes, snapshot: &Bytes) -> Bytes {
    let rest = payload.trim_ascii_start();
    let fields = match rest.split_first() {
        Some((b'{', fields)) => fields.trim_ascii_start(),
        None => b"}",
        Some(_) if rest.trim_ascii_end() == b"null" => b"}",
        Some(_) => return payload.clone(),
    };
    let comma: &[u8] = if fields.first() == Some(&b'}') { b"" } else { b"," };
    [b"{\"snapshot\":", &snapshot[..], comma, fields].concat().into()
}

/// What receivers are told of an event: the Data of an EVENT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct EventData {
    pub client_msg_no: Text,
    pub channel_id: Text,
    pub channel_type: u8,
    pub from_uid: Text,
    pub message_id: i64,
    pub event_key: Text,
    pub msg_event_seq: u64,
    pub stream_status: &'static str,
    pub visibility: Text,
    /// JSON text, or empty.
    pub payload: Bytes,
}

impl EventData {
    /// The JSON text.
    #[must_use]
    pub fn to_json(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256 + self.payload.len());
        object(&mut out, |fields| {
            fields.text("client_msg_no", &self.client_msg_no);
            fields.text("channel_id", &self.channel_id);
            fields.number("channel_type", self.channel_type);
            fields.text("from_uid", &self.from_uid);
            fields.number("message_id", self.message_id);
            fields.text("event_key", &self.event_key);
            fields.number("msg_event_seq", self.msg_event_seq);
            fields.text("stream_status", self.stream_status);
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
    fn snapshot_is_inserted_before_other_fields() {
        let with = |payload| with_snapshot(&json(payload), &json("1"));
        assert_eq!(with(r#"{"a":2}"#), json(r#"{"snapshot":1,"a":2}"#));
        for none in ["", "null", "{}", " { } "] {
            assert!([&b"{\"snapshot\":1}"[..], b"{\"snapshot\":1} "].contains(&&with(none)[..]), "{none}");
        }
        assert_eq!(with("[1]"), json("[1]"));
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
