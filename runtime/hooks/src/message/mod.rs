//! Converts stored messages, and the pages and conversations that contain them, to the JSON types of [`wukong_types`]
//! (http-api 2.7). Webhooks and the HTTP API share these conversions.
//!
//! A *person channel* is the chat between two users. Its stored id contains both uids (`bob@alice`), but the JSON shows
//! only one of them.

pub mod placeholder;
pub mod reactions;
pub mod report;
pub mod stream;
pub mod update;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use placeholder::{PageItem, placeholder_json};
use serde::Serialize;
use std::cell::RefCell;
use std::io;
use update::{revision_fields, write_revision};
use wukong_api::api::{Conversation, ConversationState, Events, MessagePage};
use wukong_api::ids::channel::{SYSTEM_UID, split};
use wukong_api::ids::channel_type;
use wukong_api::rng::RngStream;
use wukong_api::store::Record;
use wukong_proto::Text;
use wukong_types::conversations::ConversationItem;
use wukong_types::conversations::settings::ConversationSettings;
use wukong_types::messages::{Header, Message, Page};

/// Creates the JSON form of `record`, without stream fields. `stored_id` is the channel id as stored, such as
/// `bob@alice` for a person channel.
#[must_use]
pub fn message_json<'a>(record: &'a Record, stored_id: &'a str, channel_type: u8) -> Message<'a> {
    let from_uid = if record.from_uid == SYSTEM_UID { "" } else { record.from_uid.as_str() };
    Message {
        header: Header {
            no_persist: u8::from(record.flags.no_persist()),
            red_dot: u8::from(record.flags.red_dot()),
            sync_once: u8::from(record.flags.sync_once()),
        },
        setting: record.setting.0,
        message_id: record.message_id,
        message_idstr: record.message_id.to_string(),
        client_msg_no: record.client_msg_no.as_str().into(),
        message_seq: record.seq,
        from_uid: from_uid.into(),
        channel_id: display_channel_id(stored_id, channel_type, from_uid).into(),
        channel_type,
        topic: record.topic.as_str().into(),
        expire: record.expire,
        timestamp: record.timestamp(),
        payload: STANDARD.encode(&record.payload),
        revision: record.revision().map(revision_fields),
        ..Message::default()
    }
}

/// Appends the message as JSON without the closing brace, so that the caller can add fields. The fields are the
/// same as those that [`message_json`] produces, with one exception: for a message from a user to themselves,
/// `channel_id` is the stored id.
///
/// Every message of a `msg.notify` webhook is encoded here, so speed matters. The JSON is written by hand because
/// serde spent most of its time escaping the field names and the base64 payload.
///
/// # Errors
/// Not expected to fail, because it only writes to memory.
pub fn write_unclosed(out: &mut Vec<u8>, record: &Record, stored_id: &Text, channel_type: u8) -> io::Result<()> {
    let channel_id = notify_channel_id(stored_id.as_bytes(), channel_type, record.from_uid.as_bytes());
    write_fields(out, record, channel_id, channel_type)
}

/// Appends the opening brace and the fields of a message that has no stream fields.
fn write_fields(out: &mut Vec<u8>, record: &Record, channel_id: &[u8], channel_type: u8) -> io::Result<()> {
    let from_uid = record.from_uid.as_bytes();
    write_field(out, r#"{"header":{"no_persist":"#, u8::from(record.flags.no_persist()))?;
    write_field(out, r#","red_dot":"#, u8::from(record.flags.red_dot()))?;
    write_field(out, r#","sync_once":"#, u8::from(record.flags.sync_once()))?;
    write_field(out, r#"},"setting":"#, record.setting.0)?;
    out.extend_from_slice(br#","message_id":"#);
    let digits_start = out.len();
    write_field(out, "", record.message_id)?;
    let digits = digits_start..out.len();
    out.extend_from_slice(br#","message_idstr":""#);
    out.extend_from_within(digits);
    write_string_field(out, r#"","client_msg_no":"#, record.client_msg_no.as_bytes())?;
    write_field(out, r#","message_seq":"#, record.seq)?;
    write_string_field(out, r#","from_uid":"#, if from_uid == SYSTEM_UID.as_bytes() { b"" } else { from_uid })?;
    write_string_field(out, r#","channel_id":"#, channel_id)?;
    write_field(out, r#","channel_type":"#, channel_type)?;
    if !record.topic.is_empty() {
        write_string_field(out, r#","topic":"#, record.topic.as_bytes())?;
    }
    write_field(out, r#","expire":"#, record.expire)?;
    write_field(out, r#","timestamp":"#, record.timestamp())?;
    out.extend_from_slice(br#","payload":""#);
    let payload_start = out.len();
    out.resize(payload_start + 4 * record.payload.len().div_ceil(3), 0);
    STANDARD.encode_slice(&record.payload, &mut out[payload_start..]).map_err(io::Error::other)?;
    out.push(b'"');
    Ok(record.revision().map_or(Ok(()), |revision| write_revision(out, revision))?)
}

/// Sets `channel_id` as seen by the user `uid`. In a person channel, that is the other participant, regardless of
/// who sent the message.
#[must_use]
pub fn for_viewer<'a>(message: Message<'a>, uid: &str, stored_id: &'a str) -> Message<'a> {
    Message { channel_id: display_channel_id(stored_id, message.channel_type, uid).into(), ..message }
}

/// Like [`message_json`], but adds the stream fields if `events` has an entry for the message. The entry describes
/// the message's *lanes*, which are streams of updates to the message. If `with_snapshots` is `true`, the stream
/// fields include the accumulated content of each lane.
#[must_use]
pub fn message_with_events<'a>(
    record: &'a Record,
    stored_id: &'a str,
    channel_type: u8,
    events: &'a Events,
    with_snapshots: bool,
) -> Message<'a> {
    let mut message = message_json(record, stored_id, channel_type);
    if let Some(events) = events.get(&record.message_id) {
        stream::add_stream_fields(&mut message, events, with_snapshots);
    }
    message
}

/// Returns the value of the `channel_id` field.
///
/// In a person channel, this is the participant who is not the sender, or the second participant if neither is the
/// sender. An empty `from_uid` means the system user. Other channel ids are returned as stored.
fn display_channel_id<'a>(stored_id: &'a str, channel_type: u8, from_uid: &str) -> &'a str {
    match split(stored_id) {
        Some((first, second)) if channel_type == channel_type::PERSON => {
            let sender = if from_uid.is_empty() { SYSTEM_UID } else { from_uid };
            if second == sender { first } else { second }
        }
        _ => stored_id,
    }
}

/// Like [`display_channel_id`], but works on bytes and is used for `msg.notify`. The result differs in one case, as it
/// does in upstream WuKongIM: a message from a user to themselves keeps the stored channel id.
fn notify_channel_id<'a>(stored_id: &'a [u8], channel_type: u8, from_uid: &[u8]) -> &'a [u8] {
    let mut parts = stored_id.split(|byte| *byte == b'@');
    match (parts.next(), parts.next(), parts.next()) {
        (Some(first), Some(second), None) if channel_type == channel_type::PERSON && first != second => {
            let sender = if from_uid.is_empty() { SYSTEM_UID.as_bytes() } else { from_uid };
            if second == sender { first } else { second }
        }
        _ => stored_id,
    }
}

/// Appends `prefix`, then `value` as JSON.
fn write_field(out: &mut Vec<u8>, prefix: &str, value: impl Serialize) -> serde_json::Result<()> {
    out.extend_from_slice(prefix.as_bytes());
    serde_json::to_writer(out, &value)
}

/// Appends `prefix`, then `text` as a JSON string. As a fast path for typical ids, printable ASCII without quotes or
/// backslashes is copied without UTF-8 validation or escaping.
fn write_string_field(out: &mut Vec<u8>, prefix: &str, text: &[u8]) -> serde_json::Result<()> {
    out.extend_from_slice(prefix.as_bytes());
    if !text.iter().fold(true, |plain, byte| plain & matches!(byte, b' '..=b'~') & !matches!(byte, b'"' | b'\\')) {
        return serde_json::to_writer(out, &String::from_utf8_lossy(text));
    }
    out.push(b'"');
    out.extend_from_slice(text);
    out.push(b'"');
    Ok(())
}

/// Returns `client_msg_no`, or generates a value if it is blank: 32 random hex digits followed by `0` (http-api 2.6).
///
/// The node that receives the API call generates the value. If the channel's leader fails, the receiving node can
/// resend the message with the same value, so that the new leader recognizes a duplicate.
#[must_use]
pub fn msg_no_or_generate(client_msg_no: &str) -> Text {
    thread_local! {
        /// A cryptographic generator, which saves a system call per message.
        static RNG: RefCell<RngStream> = RefCell::new(RngStream::fork(&wukong_client::sys::random(), "client_msg_no"));
    }
    if !client_msg_no.trim().is_empty() {
        return Text::from(client_msg_no);
    }
    let mut bytes = [0; 16];
    RNG.with_borrow_mut(|rng| rng.fill(&mut bytes));
    Text::from(format!("{:032x}0", u128::from_be_bytes(bytes)))
}

/// Creates the JSON form of `page`.
#[must_use]
pub fn page_json(page: &MessagePage) -> Page<'_> {
    let id = page.channel_id.as_str();
    let channel_type = page.channel_type;
    let items = placeholder::merge(&page.messages, |record| record.seq, &page.placeholders);
    let messages = items.into_iter().map(|item| match item {
        PageItem::Message(record) => reactions::with_reactions(
            message_with_events(record, id, channel_type, &page.events, true),
            &page.reactions,
        ),
        PageItem::Placeholder(seq) => placeholder_json(&page.placeholders, channel_type, seq),
    });
    Page { messages: messages.collect(), ..page_without_messages(page) }
}

/// Creates the JSON form of `page` with an empty list of messages, for a caller that streams them.
#[must_use]
pub fn page_without_messages(page: &MessagePage) -> Page<'static> {
    Page {
        start_message_seq: page.start,
        end_message_seq: page.end,
        more: u8::from(page.more),
        deleted_to_seq: Some(page.deleted_to).filter(|seq| *seq > 0),
        messages: Vec::new(),
    }
}

/// Returns the JSON text of a [`ConversationItem`].
///
/// Unless the conversation has events, the text is written by hand, like that of [`write_unclosed`].
///
/// # Errors
/// Not expected to fail, because it only writes to memory.
pub fn encode_conversation(
    conversation: &Conversation,
    settings: Option<ConversationSettings>,
) -> serde_json::Result<Vec<u8>> {
    const FIELDS_BYTES: usize = 400;
    let Conversation { channel_id, stored_id, channel_type, unread, read_to, recents, events, state, .. } =
        conversation;
    if !events.is_empty() || settings.is_some() || *state == ConversationState::Deleted || conversation.floor > 0 {
        return serde_json::to_vec(&ConversationItem { settings, ..conversation_json(conversation) });
    }
    let message_bytes = recents.iter().map(|record| FIELDS_BYTES + record.payload.len() * 4 / 3);
    let mut text = Vec::with_capacity(FIELDS_BYTES + message_bytes.sum::<usize>());
    let out = &mut text;
    let newest = recents.first();
    let timestamp = newest.map_or(0, |r| i64::from(r.timestamp()));
    let version = conversation.version;
    write_string_field(out, r#"{"channel_id":"#, channel_id.as_bytes())?;
    write_field(out, r#","channel_type":"#, channel_type)?;
    write_field(out, r#","unread":"#, unread)?;
    write_field(out, r#","timestamp":"#, timestamp)?;
    write_field(out, r#","last_msg_seq":"#, newest.map_or(0, |r| r.seq))?;
    write_string_field(out, r#","last_client_msg_no":"#, newest.map_or(b"", |r| r.client_msg_no.as_bytes()))?;
    write_field(out, r#","offset_msg_seq":0,"readed_to_msg_seq":"#, read_to)?;
    write_field(out, r#","version":"#, version)?;
    write_field(out, r#","version_str":""#, version)?;
    out.extend_from_slice(br#"","recents":["#);
    for (index, record) in recents.iter().filter(|record| !record.is_tombstone()).enumerate() {
        out.extend((index > 0).then_some(b','));
        let channel_id = display_channel_id(stored_id, *channel_type, &record.from_uid);
        write_fields(out, record, channel_id.as_bytes(), *channel_type).map_err(serde_json::Error::io)?;
        out.push(b'}');
    }
    out.extend_from_slice(b"]}");
    Ok(text)
}

fn conversation_json(conversation: &Conversation) -> ConversationItem<'_> {
    let newest = conversation.recents.first();
    let timestamp = newest.map_or(0, |r| i64::from(r.timestamp()));
    let version = conversation.version;
    ConversationItem {
        channel_id: conversation.channel_id.as_str().into(),
        channel_type: conversation.channel_type,
        unread: conversation.unread,
        timestamp,
        last_msg_seq: newest.map_or(0, |r| r.seq),
        last_client_msg_no: newest.map_or("", |r| r.client_msg_no.as_str()).into(),
        offset_msg_seq: 0,
        readed_to_msg_seq: conversation.read_to,
        version,
        version_str: version.to_string(),
        settings: None,
        is_deleted: (conversation.state == ConversationState::Deleted).then_some(1),
        hidden_to_msg_seq: (conversation.floor > 0).then_some(conversation.floor),
        recents: conversation
            .recents
            .iter()
            .filter(|record| !record.is_tombstone())
            .map(|r| {
                message_with_events(r, &conversation.stored_id, conversation.channel_type, &conversation.events, true)
            })
            .collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::{Value, json, to_value};
    use wukong_api::ids::Epoch;
    use wukong_proto::{Flags, Setting, Text};

    fn record(from: &str) -> Record {
        Record {
            seq: 42,
            extras: None,
            epoch: Epoch(3),
            message_id: 1_783_445_566_778_899_456,
            timestamp_ms: 1_700_000_000_999,
            drift_ms: 0,
            flags: Flags::RED_DOT.with(Flags::SYNC_ONCE),
            setting: Setting(0x80),
            client_seq: 9,
            expire: 60,
            from_uid: Text::from(from),
            client_msg_no: Text::from("c0ffee"),
            topic: Text::default(),
            stream_no: Text::default(),
            payload: b"\x00hi\xff".as_slice().into(),
            by_backend: false,
            is_silent: false,
        }
    }

    #[test]
    fn message_json_has_exact_fields() {
        let expected = json!({
            "header": {"no_persist": 0, "red_dot": 1, "sync_once": 1},
            "setting": 128,
            "message_id": 1_783_445_566_778_899_456_i64,
            "message_idstr": "1783445566778899456",
            "client_msg_no": "c0ffee",
            "message_seq": 42,
            "from_uid": "u1",
            "channel_id": "u2",
            "channel_type": 1,
            "expire": 60,
            "timestamp": 1_700_000_000,
            "payload": "AGhp/w==",
        });
        assert_eq!(to_value(message_json(&record("u1"), "u1@u2", 1)).unwrap(), expected);
        let topic = Record { topic: Text::from("t"), ..record("u1") };
        assert_eq!(to_value(message_json(&topic, "u1@u2", 1)).unwrap()["topic"], json!("t"));
    }

    #[test]
    fn person_message_channel_id_is_recipient() {
        let displayed = |from: &str, stored: &str, channel_type: u8| {
            let value = to_value(message_json(&record(from), stored, channel_type)).unwrap();
            let text = |name: &str| value[name].as_str().unwrap().to_owned();
            (text("from_uid"), text("channel_id"))
        };
        let pair = |a: &str, b: &str| (a.to_owned(), b.to_owned());
        assert_eq!(displayed("a", "a@b", 1), pair("a", "b"));
        assert_eq!(displayed("b", "a@b", 1), pair("b", "a"));
        assert_eq!(displayed("a", "a@a", 1), pair("a", "a"));
        // If neither participant is the sender, the second one is shown.
        assert_eq!(displayed("x", "a@b", 1), pair("x", "b"));
        // A system message shows the user, in either position of the stored id.
        assert_eq!(displayed(SYSTEM_UID, "a@____system", 1), pair("", "a"));
        assert_eq!(displayed(SYSTEM_UID, "____system@a", 1), pair("", "a"));
        assert_eq!(displayed("a", "a@____system", 1), pair("a", SYSTEM_UID));
        // The first case is the command channel (suffix `____cmd`) of a person channel, which stores its `sync_once`
        // messages. The other two are groups, whose ids are shown as stored.
        assert_eq!(displayed("b", "a@b____cmd", 1), pair("b", "b____cmd"));
        assert_eq!(displayed("a", "g@1", 2), pair("a", "g@1"));
        assert_eq!(displayed(SYSTEM_UID, "g", 2), pair("", "g"));
    }

    #[test]
    fn page_echoes_requested_seq_range() {
        let page = MessagePage {
            deleted_to: 0,
            start: 7,
            end: u64::MAX,
            more: true,
            channel_id: Text::from("a@b"),
            channel_type: 1,
            messages: vec![record("a")],
            ..MessagePage::default()
        };
        let value = to_value(page_json(&page)).unwrap();
        assert_eq!(value["start_message_seq"], json!(7));
        assert_eq!(value["end_message_seq"], json!(u64::MAX));
        assert_eq!(value["more"], json!(1));
        assert_eq!(value["messages"].as_array().map(Vec::len), Some(1));
        let empty = to_value(page_json(&MessagePage::default())).unwrap();
        assert_eq!(empty, json!({"start_message_seq": 0, "end_message_seq": 0, "more": 0, "messages": []}));
    }

    #[test]
    fn handwritten_conversation_equals_serialized_one() {
        let escaped = Record { topic: Text::from("\"é\n"), client_msg_no: Text::from("\\"), ..record("b") };
        let omitted = Record { seq: 42, ..Record::default() };
        let message_lists = [vec![], vec![omitted], vec![record("a")], vec![escaped, record(SYSTEM_UID), record("a")]];
        for (stored_id, channel_type) in [("a@b", 1), ("a@a", 1), ("a@____system", 1), ("g@\"", 2)] {
            for recents in message_lists.clone() {
                let (channel_id, stored_id, events) = (Text::from("b\t"), Text::from(stored_id), Events::new());
                let row = Conversation {
                    channel_id,
                    stored_id,
                    channel_type,
                    unread: 2,
                    read_to: 40,
                    floor: 0,
                    recents,
                    events,
                    version: 7,
                    state: ConversationState::Listed,
                };
                let text = String::from_utf8(encode_conversation(&row, None).unwrap()).unwrap();
                assert_eq!(text, serde_json::to_string(&conversation_json(&row)).unwrap());
            }
        }
    }

    #[test]
    fn conversation_uses_fields_of_newest_message() {
        let older = Record { seq: 41, client_msg_no: Text::from("old"), timestamp_ms: 1, ..record("b") };
        let conversation = Conversation {
            channel_id: Text::from("b"),
            stored_id: Text::from("a@b"),
            channel_type: 1,
            unread: 2,
            read_to: 40,
            recents: vec![record("a"), older],
            version: 1_700_000_000_000_000_000,
            ..Conversation::default()
        };
        let mut value = to_value(conversation_json(&conversation)).unwrap();
        let recents = value["recents"].take();
        let seqs: Vec<&Value> = recents.as_array().unwrap().iter().map(|m| &m["message_seq"]).collect();
        assert_eq!(seqs, [42, 41]);
        assert_eq!(
            value,
            json!({
                "channel_id": "b", "channel_type": 1, "unread": 2, "timestamp": 1_700_000_000, "last_msg_seq": 42,
                "last_client_msg_no": "c0ffee", "offset_msg_seq": 0, "readed_to_msg_seq": 40,
                "version": 1_700_000_000_000_000_000_i64, "version_str": "1700000000000000000", "recents": null,
            })
        );
    }

    #[test]
    fn hand_written_json_matches_serde_output() {
        for (flags, from_uid, topic) in
            [(1, "ann", ""), (2, "bob", "a \"b\"\n"), (4, SYSTEM_UID, "话题"), (3, "a\x7f", "t")]
        {
            let record = Record {
                seq: 7,
                message_id: i64::MAX,
                timestamp_ms: 9_000,
                expire: 5,
                flags: wukong_proto::Flags(flags),
                setting: wukong_proto::Setting(8),
                from_uid: from_uid.into(),
                client_msg_no: "n\\1".into(),
                topic: topic.into(),
                payload: vec![0xff; flags.into()].into(),
                ..Record::default()
            };
            let mut out = Vec::new();
            write_unclosed(&mut out, &record, &"ann@bob".into(), 1).unwrap();
            assert_eq!(
                String::from_utf8(out).unwrap() + "}",
                serde_json::to_string(&message_json(&record, "ann@bob", 1)).unwrap()
            );
        }
    }
}
