//! Encodes the JSON bodies of webhook notifications (backend-integration 1.3).

use crate::message::report::report_summary;
use crate::message::{message_json, write_unclosed};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use flate2::{Compression, write::GzEncoder};
use serde::Serialize;
use serde_json::value::RawValue;
use std::collections::BTreeMap;
use std::io::{self, Write};
use wukong_api::api::hooks::HookItem;
use wukong_api::ids::{ChannelKey, channel, channel_type, kind};
use wukong_api::store::Record;
use wukong_api::store::hooks::{EndedStream, MemberChange, OfflineRecipient, StatusLine};
use wukong_net::shards::connection_id;
use wukong_proto::Text;
use wukong_proto::events::parse_text;
use wukong_types::messages::Message;
use wukong_types::reports::ReportSummary;

/// Estimated size in bytes of the JSON field names and numbers of one item. Used to preallocate the body.
const ITEM_OVERHEAD_BYTES: usize = 256;

/// Settings that affect the content of webhook bodies.
#[derive(Clone, Copy, Debug, Default)]
pub struct BodyOptions {
    /// The id of this node, sent as `source_id` in `msg.offline`.
    pub source_id: u16,
    /// Recipient lists with more entries than this are compressed with gzip. 0 disables compression.
    pub compress_above: usize,
    /// If `true`, `msg.offline` lists the online devices of its recipients. A recipient can count as offline and still
    /// have a connection: the webhook may count a user as online only if a connection has the device level *master* (a
    /// primary device).
    pub online_devices: bool,
    /// If `true`, `msg.before_send` has the format of upstream v3.
    pub v3_before_send: bool,
}

#[derive(Serialize)]
#[serde(untagged)]
enum Body<'a> {
    Message(Box<OfflineMessage<'a>>),
    Status(String),
    Stream(StreamEnd<'a>),
    Report(ReportSummary),
}

#[derive(Serialize)]
struct OfflineMessage<'a> {
    #[serde(flatten)]
    message: Message<'a>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscribers: Vec<&'a str>,
    #[serde(flatten)]
    offline: OfflineFields<'a>,
}

#[derive(Serialize)]
struct OfflineFields<'a> {
    to_uids: Vec<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compress: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    compress_to_uids: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    online_devices: Option<BTreeMap<&'a str, &'a [u8]>>,
    source_id: u16,
}

#[derive(Serialize)]
struct StreamEnd<'a> {
    message_id: i64,
    message_idstr: String,
    client_msg_no: &'a str,
    from_uid: &'a str,
    channel_id: &'a str,
    channel_type: u8,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    subscribers: Vec<&'a str>,
    event_key: &'a str,
    stream_status: &'static str,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    incomplete: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    visibility: Option<&'static str>,
    text: String,
    snapshot: Option<&'a RawValue>,
}

/// Appends a stored message as one item of a `msg.notify` or `msg.update` body.
fn write_stored(out: &mut Vec<u8>, channel: &ChannelKey, record: &Record) -> io::Result<()> {
    write_unclosed(out, record, &channel.id, channel.kind)?;
    if !record.audience().is_empty() {
        out.extend_from_slice(br#","subscribers":"#);
        serde_json::to_writer(&mut *out, &record.audience().iter().map(Text::as_str).collect::<Vec<_>>())?;
    }
    out.push(b'}');
    Ok(())
}

/// Appends one item of a `group.members` body.
fn write_member_change(out: &mut Vec<u8>, change: &MemberChange) -> io::Result<()> {
    let item = serde_json::json!({
        "channel_id": change.channel.id.as_str(),
        "channel_type": change.channel.kind,
        "operator_uid": change.actor.login_uid().as_str(),
        "action": change.action,
        "uids": Vec::from_iter(change.uids.iter().map(Text::as_str)),
        "version": change.version,
    });
    Ok(serde_json::to_writer(out, &item)?)
}

impl BodyOptions {
    /// Encodes the body of one call as a JSON array. If the only item is an offline message or the end of a stream, the
    /// body is that item's object, without the array.
    ///
    /// # Errors
    /// Not expected to fail, because it only writes to memory.
    pub fn encode_body(&self, items: &[HookItem]) -> io::Result<Vec<u8>> {
        let size = |item: &HookItem| match item {
            HookItem::Stored { record, .. } | HookItem::Offline { record, .. } => {
                // Base64 makes the payload one third larger.
                ITEM_OVERHEAD_BYTES + record.size() * 4 / 3
            }
            HookItem::Status { .. } | HookItem::Members(_) | HookItem::Report(_) | HookItem::Stream(_) => {
                ITEM_OVERHEAD_BYTES
            }
        };
        let mut out = Vec::with_capacity(items.iter().map(size).sum());
        if let [item @ (HookItem::Offline { .. } | HookItem::Stream(_))] = items {
            return self.write_item(&mut out, item).map(|()| out);
        }
        out.push(b'[');
        for (index, item) in items.iter().enumerate() {
            out.extend((index > 0).then_some(b','));
            self.write_item(&mut out, item)?;
        }
        out.push(b']');
        Ok(out)
    }

    fn write_item(&self, out: &mut Vec<u8>, item: &HookItem) -> io::Result<()> {
        let body = match item {
            HookItem::Stored { channel, record, .. } => return write_stored(out, channel, record),
            HookItem::Offline { channel, record, to: recipients } => {
                let mut message = message_json(record, &channel.id, channel.kind);
                // `message_json` hides the uid of the system account, but `msg.offline` includes it.
                message.from_uid = record.from_uid.as_str().into();
                message.channel_id = addressed_channel_id(channel, &record.from_uid).into();
                let subscribers = record.audience().iter().map(Text::as_str).collect();
                Body::Message(Box::new(OfflineMessage {
                    message,
                    subscribers,
                    offline: self.offline_fields(recipients)?,
                }))
            }
            HookItem::Status {
                uid,
                line: StatusLine { conn, device_flag, online, device_online_count, total_online_count },
            } => {
                let online = u8::from(*online);
                let conn = connection_id(*conn);
                Body::Status(format!("{uid}-{device_flag}-{online}-{conn}-{device_online_count}-{total_online_count}"))
            }
            HookItem::Stream(ended) => Body::Stream(stream_end(ended)),
            HookItem::Members(change) => return write_member_change(out, change),
            HookItem::Report(event) => Body::Report(report_summary(event.id, &event.header)),
        };
        Ok(serde_json::to_writer(out, &body)?)
    }

    fn offline_fields<'a>(&self, recipients: &'a [OfflineRecipient]) -> io::Result<OfflineFields<'a>> {
        let mut to_uids: Vec<&str> = recipients.iter().map(|recipient| recipient.uid.as_str()).collect();
        let mut compress_to_uids = None;
        // The range starts at 1, because a threshold of 0 disables compression.
        if (1..recipients.len()).contains(&self.compress_above) {
            let mut gzip = GzEncoder::new(Vec::new(), Compression::fast());
            gzip.write_all(&serde_json::to_vec(&std::mem::take(&mut to_uids))?)?;
            compress_to_uids = Some(STANDARD.encode(gzip.finish()?));
        }
        let connected = recipients
            .iter()
            .filter(|recipient| !recipient.devices.is_empty())
            .map(|recipient| (recipient.uid.as_str(), recipient.devices.as_slice()));
        Ok(OfflineFields {
            to_uids,
            compress: compress_to_uids.as_ref().map(|_| "gzip"),
            compress_to_uids,
            online_devices: self.online_devices.then(|| connected.collect()),
            source_id: self.source_id,
        })
    }
}

fn stream_end(ended: &EndedStream) -> StreamEnd<'_> {
    StreamEnd {
        message_id: ended.message_id,
        message_idstr: ended.message_id.to_string(),
        client_msg_no: &ended.client_msg_no,
        from_uid: &ended.from_uid,
        channel_id: addressed_channel_id(&ended.channel, &ended.from_uid),
        channel_type: ended.channel.kind,
        subscribers: ended.audience.iter().map(Text::as_str).collect(),
        event_key: &ended.event_key,
        stream_status: ended.status.name(),
        incomplete: ended.incomplete,
        visibility: ended.private.then_some("private"),
        text: parse_text(&ended.snapshot).map(|text| text.to_string()).unwrap_or_default(),
        snapshot: serde_json::from_slice(&ended.snapshot).ok(),
    }
}

/// Returns the channel id as the sender specified it, without the suffix of a command channel. For a person channel,
/// this is the other user's uid. If the sender specified a list of recipients instead of an id,
/// the stored id is returned unchanged.
fn addressed_channel_id<'a>(key: &'a ChannelKey, from_uid: &str) -> &'a str {
    let id = channel::base_id(&key.id);
    match key.kind {
        channel_type::PERSON => channel::peer(id, from_uid).unwrap_or(id),
        channel_type::TEMP if !kind::in_conversations(id, key.kind) => &key.id,
        _ => id,
    }
}
