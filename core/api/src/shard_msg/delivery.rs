//! The messages, stream events and hints that travel from a channel to the connections of its recipients.

use super::SendEvent;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use serde::{Deserialize, Serialize};
use smallvec::SmallVec;
use wukong_base::ids::{ChannelKey, ConnRef};
use wukong_base::time::Instant;
use wukong_proto::hints::Hint;
use wukong_proto::{Event, Text};
use wukong_store::Record;

/// The deliveries of one push, in seq order.
pub type Deliveries = SmallVec<[Arc<Delivery>; 1]>;

/// What a [`Delivery`] carries.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Content {
    /// A message.
    Message(Record),
    /// A stream event, and its message without the payload. The event has the audience and the lifetime of the message.
    Event(Box<Event>, Box<Record>),
    /// A hint. It is delivered even if its message is deleted.
    Hint(HintContent),
}

/// A hint with its recipients.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct HintContent {
    /// The hint.
    pub hint: Hint,
    /// The only users who get the hint. If empty, all recipients of the push do.
    pub viewers: Vec<Text>,
    /// The time of the change in Unix milliseconds.
    pub timestamp_ms: u64,
}

/// A message, a stream event or a hint that is being delivered to its recipients.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Delivery {
    /// The channel, in stored form.
    pub channel: ChannelKey,
    /// What is delivered.
    pub content: Content,
    /// The connection that sent the message and must not receive it. `None` if it is unknown, for example because the
    /// message was read from the log.
    pub origin: Option<ConnRef>,
    /// Whether the message is delivered again after a restart or a change of leader. Recipients may then already have
    /// it.
    pub redelivered: bool,
    /// The deadline of the original SEND, from which the delivery latency is measured. `None` if the message was read
    /// from the log.
    pub deadline: Option<Instant>,
    /// The recipients whose floor hides the message, sorted. Their connections drop the delivery.
    pub hidden_from: Vec<Text>,
}

impl Delivery {
    /// Creates a delivery to all connections of the recipients.
    #[must_use]
    pub const fn new(channel: ChannelKey, content: Content) -> Self {
        Self { channel, content, origin: None, redelivered: false, deadline: None, hidden_from: Vec::new() }
    }

    /// Creates the first delivery of a message. It goes to all connections of the recipients except `origin`.
    #[must_use]
    #[inline]
    pub fn message(channel: ChannelKey, record: Record, origin: Option<ConnRef>) -> Self {
        Self { origin, ..Self::new(channel, Content::Message(record)) }
    }

    /// Creates the first delivery of a message whose SEND is still in flight, with the SEND's origin and deadline.
    #[must_use]
    #[inline]
    pub fn from_send(channel: ChannelKey, record: Record, send: &SendEvent) -> Self {
        Self { deadline: Some(send.deadline), ..Self::message(channel, record, Some(send.conn)) }
    }

    /// Returns the delivered message, or `None` for an event or a hint.
    #[must_use]
    pub const fn record(&self) -> Option<&Record> {
        if let Content::Message(record) = &self.content { Some(record) } else { None }
    }

    /// Returns the delivered message or the message of the event, or `None` for a hint.
    #[must_use]
    pub fn subject(&self) -> Option<&Record> {
        if let Content::Event(_, message) = &self.content { Some(message) } else { self.record() }
    }

    /// Returns the seq of the delivered message, or 0 if the content is not stored.
    #[must_use]
    pub fn seq(&self) -> u64 {
        self.record().map_or(0, |record| record.seq)
    }

    /// Returns the id of the delivered message, or 0 for an event or a hint.
    #[must_use]
    pub fn message_id(&self) -> i64 {
        self.record().map_or(0, |record| record.message_id)
    }

    /// Returns the payload size of the delivered message in bytes, or 0 for an event or a hint.
    #[must_use]
    pub fn payload_len(&self) -> usize {
        self.record().map_or(0, |record| record.payload.len())
    }

    /// Returns the seq of the message that an event or a hint is about, or 0 if there is none.
    #[must_use]
    pub fn event_seq(&self) -> u64 {
        match &self.content {
            Content::Message(_) => 0,
            Content::Event(_, message) => message.seq,
            Content::Hint(content) => content.hint.message_seq(),
        }
    }

    /// Returns the users to whom the content is restricted, apart from its sender. Empty if it is not restricted.
    #[must_use]
    #[inline]
    pub fn audience(&self) -> &[Text] {
        match &self.content {
            Content::Hint(content) => &content.viewers,
            _ => self.subject().map_or(&[], Record::audience),
        }
    }

    /// Returns all users who get restricted content, as [`Record::viewers`] does.
    pub fn viewers(&self) -> impl Iterator<Item = &str> {
        let of_hint = if self.subject().is_none() { self.audience() } else { &[] };
        self.subject().into_iter().flat_map(Record::viewers).chain(of_hint.iter().map(Text::as_str))
    }

    /// Returns the approximate size of the frame that a client receives, in bytes. The estimate includes a margin for
    /// JSON field names and for base64, which makes the payload a third larger.
    #[must_use]
    pub fn size(&self) -> u32 {
        let (texts, data) = match &self.content {
            Content::Message(r) => (r.from_uid.len() + r.client_msg_no.len() + r.topic.len(), r.payload.len()),
            Content::Event(event, message) => (message.from_uid.len(), event.data.len()),
            Content::Hint(_) => (self.channel.id.len(), 128),
        };
        (256 + 2 * (texts + self.channel.id.len()) + data * 3 / 2) as u32
    }
}
