//! The JSON of message events (wire-protocol 8.8): what a producer's payload says, as far as the server acts on it, and what
//! receivers are told.
//!
//! A payload is the JSON text of any value, or empty. A text snapshot is `{"kind":"text","text":"…"}`, and what is added to it
//! `{"kind":"text","delta":"…"}`; every other value stands for itself.

use bytes::{Bytes, BytesMut};

use crate::jsonrpc::members::{Raw, members};
use crate::jsonrpc::put::{escaped, object};
use crate::text::Text;

/// Whether it is the text of one JSON value.
#[must_use]
pub fn is_json(text: &[u8]) -> bool {
    serde_json::from_slice::<serde::de::IgnoredAny>(text).is_ok()
}

/// The members of an object with these names; nothing is there in any other value.
fn read<'a, const N: usize>(json: &'a Bytes, names: &'static [&'static str; N]) -> [Raw<'a>; N] {
    let text = core::str::from_utf8(json).unwrap_or_default();
    members(json, text, names).unwrap_or([Raw { document: json, json: None }; N])
}

fn of_kind_text(json: &Bytes, name: &'static [&'static str; 2]) -> Option<Text> {
    let [kind, text] = read(json, name);
    if !kind.string().is_ok_and(|kind| kind == "text") {
        return None;
    }
    text.given().and_then(|_| text.string().ok())
}

/// What a payload adds to a text.
#[must_use]
pub fn delta_of(payload: &Bytes) -> Option<Text> {
    of_kind_text(payload, &["kind", "delta"])
}

/// The text of a text snapshot.
#[must_use]
pub fn text_of(snapshot: &Bytes) -> Option<Text> {
    of_kind_text(snapshot, &["kind", "text"])
}

/// The member `cmd` of a command's payload, by which back ends name their commands.
#[must_use]
pub fn command_name(payload: &Bytes) -> Option<Text> {
    let [name] = read(payload, &["cmd"]);
    name.given().and_then(|_| name.string().ok())
}

const TEXT_BEGINS: &[u8] = br#"{"kind":"text","text":""#;
const TEXT_ENDS: &[u8] = br#""}"#;

/// A text as its snapshot.
#[must_use]
pub fn text_snapshot(text: &str) -> Bytes {
    let mut growing = Growing::default();
    growing.add_text(text);
    growing.snapshot()
}

/// A snapshot that payloads are added to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Growing {
    /// Without its end, if it is a text.
    json: BytesMut,
    text: bool,
}

impl Growing {
    /// Goes on from a snapshot; an empty one is none.
    #[must_use]
    pub fn from_snapshot(snapshot: &Bytes) -> Growing {
        let mut growing = Growing::default();
        match text_of(snapshot) {
            Some(text) => growing.add_text(&text),
            None => growing.json.extend_from_slice(snapshot),
        }
        growing
    }

    /// A text is added to the text, every other payload takes the place of what was there. False: the snapshot would be longer than
    /// `most` bytes, and stays as it is.
    pub fn add(&mut self, payload: &Bytes, most: usize) -> bool {
        let Some(text) = delta_of(payload) else {
            let fits = payload.len() <= most;
            if fits {
                *self = Growing { json: BytesMut::from(&payload[..]), text: false };
            }
            return fits;
        };
        if !self.text {
            let mut begun = Growing::default();
            begun.add_text(&text);
            let fits = begun.len() <= most;
            if fits {
                *self = begun;
            }
            return fits;
        }
        let before = self.json.len();
        self.add_text(&text);
        let fits = self.len() <= most;
        if !fits {
            self.json.truncate(before);
        }
        fits
    }

    fn add_text(&mut self, text: &str) {
        if !core::mem::replace(&mut self.text, true) {
            self.json = BytesMut::from(TEXT_BEGINS);
        }
        escaped(&mut self.json, text);
    }

    /// As it is now; empty if there is nothing.
    #[must_use]
    pub fn snapshot(&self) -> Bytes {
        [&self.json[..], if self.text { TEXT_ENDS } else { b"" }].concat().into()
    }

    /// Bytes of the snapshot.
    #[must_use]
    #[allow(clippy::len_without_is_empty, reason = "nobody asks")]
    pub fn len(&self) -> usize {
        self.json.len() + if self.text { TEXT_ENDS.len() } else { 0 }
    }
}

/// What the payload of an event that ends something says.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ending {
    /// A number or its digits; 0 for anything else.
    pub reason: u8,
    /// Empty if there is none.
    pub error: Text,
    /// JSON text; empty if there is none.
    pub snapshot: Bytes,
}

/// Reads the payload of an event that ends something.
#[must_use]
pub fn ending_of(payload: &Bytes) -> Ending {
    let [reason, error, snapshot] = read(payload, &["end_reason", "error", "snapshot"]);
    let digits = || reason.string().ok().and_then(|digits| digits.parse().ok());
    Ending {
        reason: reason.number().ok().or_else(digits).unwrap_or_default(),
        error: error.string().unwrap_or_default(),
        snapshot: snapshot.given().map(|json| payload.slice_ref(json.as_bytes())).unwrap_or_default(),
    }
}

/// A payload with the member `snapshot` before its others. What is no object has no members, and stays as it is.
#[must_use]
pub fn with_snapshot(payload: &Bytes, snapshot: &Bytes) -> Bytes {
    let rest = payload.trim_ascii_start();
    let others = match rest.split_first() {
        Some((b'{', others)) => others.trim_ascii_start(),
        None => b"}",
        Some(_) if rest.trim_ascii_end() == b"null" => b"}",
        Some(_) => return payload.clone(),
    };
    let comma: &[u8] = if others.first() == Some(&b'}') { b"" } else { b"," };
    [b"{\"snapshot\":", &snapshot[..], comma, others].concat().into()
}

/// What receivers are told of an event: the Data of an EVENT.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[allow(missing_docs, reason = "the members that are written, by their names")]
pub struct Told {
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

impl Told {
    /// The JSON text.
    #[must_use]
    pub fn to_json(&self) -> Bytes {
        let mut out = BytesMut::with_capacity(256 + self.payload.len());
        object(&mut out, |told| {
            told.text("client_msg_no", &self.client_msg_no);
            told.text("channel_id", &self.channel_id);
            told.number("channel_type", self.channel_type);
            told.text("from_uid", &self.from_uid);
            told.number("message_id", self.message_id);
            told.text("event_key", &self.event_key);
            told.number("msg_event_seq", self.msg_event_seq);
            told.text("stream_status", self.stream_status);
            told.text_if_any("visibility", &self.visibility);
            if let Some(payload) = core::str::from_utf8(&self.payload).ok().filter(|json| !json.is_empty()) {
                told.json("payload", payload);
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
    fn texts_are_told_from_other_payloads() {
        assert_eq!(delta_of(&json(r#"{"kind":"text","delta":"a\n\"b"}"#)), Some("a\n\"b".into()));
        assert_eq!(delta_of(&json(r#"{"kind":"text","delta":""}"#)), Some(Text::EMPTY));
        for other in [r#"{"kind":"json","delta":"a"}"#, r#"{"kind":"text"}"#, r#"{"kind":"text","delta":1}"#, "[]", ""]
        {
            assert_eq!(delta_of(&json(other)), None, "{other}");
        }
        let snapshot = text_snapshot("a\n\"b</p>");
        assert_eq!(text_of(&snapshot), Some("a\n\"b</p>".into()));
        assert_eq!(text_of(&json("7")), None);
    }

    #[test]
    fn texts_grow_and_other_payloads_take_their_place() {
        let mut growing = Growing::from_snapshot(&text_snapshot("<a"));
        assert!(growing.add(&json(r#"{"kind":"text","delta":"\"\\ b"}"#), 100));
        assert_eq!((text_of(&growing.snapshot()), growing.len()), (Some("<a\"\\ b".into()), growing.snapshot().len()));
        let before = growing.clone();
        for longer in [r#"{"kind":"text","delta":"0123456789"}"#, "[0123456789012345678901234567890123456789]"] {
            assert!(!growing.add(&json(longer), 40));
            assert_eq!(growing, before);
        }
        assert!(growing.add(&json("[1]"), 3));
        assert_eq!(growing.snapshot(), json("[1]"));
        assert!(growing.add(&json(r#"{"kind":"text","delta":"c"}"#), 100));
        assert_eq!(text_of(&growing.snapshot()), Some("c".into()));
        assert_eq!(Growing::from_snapshot(&Bytes::new()).snapshot(), Bytes::new());
    }

    #[test]
    fn an_ending_is_read_leniently() {
        let full = ending_of(&json(r#"{"end_reason":"3","error":"out of tokens","snapshot":{"a":[1]}}"#));
        assert_eq!((full.reason, &*full.error, &full.snapshot[..]), (3, "out of tokens", &b"{\"a\":[1]}"[..]));
        assert_eq!(ending_of(&json(r#"{"end_reason":4}"#)).reason, 4);
        for other in ["", "null", "3", r#"{"end_reason":300}"#, r#"{"end_reason":{},"error":null}"#] {
            assert_eq!(ending_of(&json(other)), Ending::default(), "{other}");
        }
    }

    #[test]
    fn a_snapshot_joins_the_other_members() {
        let with = |payload| with_snapshot(&json(payload), &json("1"));
        assert_eq!(with(r#"{"a":2}"#), json(r#"{"snapshot":1,"a":2}"#));
        for none in ["", "null", "{}", " { } "] {
            assert!([&b"{\"snapshot\":1}"[..], b"{\"snapshot\":1} "].contains(&&with(none)[..]), "{none}");
        }
        assert_eq!(with("[1]"), json("[1]"));
    }

    #[test]
    fn receivers_are_told_in_json() {
        let told = Told { client_msg_no: "m\"1".into(), stream_status: "open", payload: json("{}"), ..Told::default() };
        let read: serde_json::Value = serde_json::from_slice(&told.to_json()).unwrap();
        assert_eq!((&read["client_msg_no"], &read["stream_status"]), (&"m\"1".into(), &"open".into()));
        assert!(read.get("visibility").is_none() && read["payload"].is_object());
    }
}
