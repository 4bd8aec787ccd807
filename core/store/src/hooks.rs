//! Rows that track pending hook deliveries (docs/guide/hooks.md).
//!
//! A *receiver* is a target of hook calls: a webhook, a plugin or the search index. A *feed* is one kind of event for
//! one receiver, such as stored messages for the webhook. An *item* is one event to deliver. A [`HookTask`] holds
//! pending items and numbers them with consecutive *positions*.
//!
//! The rows belong to the replicated slot tables, so a new slot leader continues the deliveries of the previous one.

use super::events::LaneStatus;
use super::lists::{get_uids, put_uids};
use super::rows::{CorruptRow, RowFormat, RowReader, get_channel, get_vec, put_channel, put_text, put_u64, put_vec};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, ConnId, ConnRef, Epoch, Feed, FeedKind, Receiver, ShardAddr};
use wukong_proto::Text;

/// An ordered range of items that are pending for one feed: the positions `delivered_to + 1..=pending_to`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookTask {
    /// The receiver and the kind of the items.
    pub feed: Feed,
    /// The position just before the first pending item.
    pub delivered_to: u64,
    /// The position of the last pending item. Always greater than `delivered_to`.
    pub pending_to: u64,
    /// The time when the task was enqueued, in milliseconds of the steady clock, which never goes backward. Retries of
    /// an item stop when the item reaches the max retry age. Its age is measured from this time, or from the time of
    /// its message if that is later.
    pub since_ms: u64,
    /// The items that the positions refer to.
    pub subject: TaskSubject,
}

/// The items that the positions of a [`HookTask`] refer to.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskSubject {
    /// Messages in a channel log. Each position is a message seq.
    Log {
        /// The channel that owns the log.
        channel: ChannelKey,
        /// The generation of the log, which distinguishes a recreated channel from its predecessor.
        generation: u64,
        /// The recipients who were offline for these messages. Used only by `Offline` feeds.
        offline: Vec<OfflineRecipient>,
    },
    /// Changes of one user's online status.
    Status {
        /// The user whose status changed.
        uid: Text,
        /// One status event per pending position, oldest first.
        lines: Vec<StatusLine>,
    },
    /// The end of a lane, which is one stream of updates to a message. The task has exactly one position.
    Stream(Box<EndedStream>),
}

/// A recipient of a message who is considered offline.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OfflineRecipient {
    /// The uid of the recipient.
    pub uid: Text,
    /// The device flags of the user's connections, sorted and without duplicates. An offline user can have connections,
    /// because some feeds count a user as online only if a connection has the device level master.
    pub devices: Vec<u8>,
}

/// An online status event: a connection went online or offline (semantics 3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusLine {
    /// The connection whose status changed.
    pub conn: ConnRef,
    /// The device flag of the connection: 0 for app, 1 for web, 2 for PC.
    pub device_flag: u8,
    /// `true` if the connection logged in, `false` if it closed or was kicked.
    pub online: bool,
    /// The number of the user's connections with `device_flag` after the change.
    pub device_online_count: u8,
    /// The total number of the user's connections after the change.
    pub total_online_count: u8,
}

/// A message lane that has ended, as reported to `Stream` feeds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedStream {
    /// The channel of the message, with its stored id. For a person channel (a chat between two users), the stored id
    /// differs from the id that clients use.
    pub channel: ChannelKey,
    /// The uid of the sender of the message.
    pub from_uid: Text,
    /// The id of the message that the lane belongs to.
    pub message_id: i64,
    /// The users, besides the sender, who may see the message, sorted. Empty means all channel members.
    pub audience: Vec<Text>,
    /// The id that the sender gave the message.
    pub client_msg_no: Text,
    /// The key of the lane.
    pub event_key: Text,
    /// The terminal status of the lane.
    pub status: LaneStatus,
    /// The accumulated content of the lane as JSON, in the form that `/message/eventsync` returns. May be empty.
    ///
    /// This field is not stored, so that a task holds no text of a message that is deleted later. The content
    /// is read from the message's event row before each delivery.
    pub snapshot: Bytes,
    /// The generation of the channel's log.
    pub generation: u64,
    /// The seq of the message.
    pub seq: u64,
    /// Whether a part of the lane's content was lost in a crash.
    pub incomplete: bool,
    /// Whether the lane is hidden from the members of the channel.
    pub private: bool,
}

/// Hook items whose delivery was abandoned. They are stored until an operator retries or drops them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    /// The abandoned items.
    pub task: HookTask,
    /// The reason why the delivery was abandoned.
    pub cause: DeadLetterCause,
    /// The time when the delivery was abandoned, in Unix milliseconds.
    pub at_ms: u64,
    /// The error of the last delivery attempt.
    pub error: Text,
}

/// The reason why hook items became a dead letter. The discriminants are stored on disk and must not change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterCause {
    /// The item failed repeatedly when sent on its own, while the receiver accepted other items.
    Rejected,
    /// The delivery still failed after the item had reached the max retry age.
    MaxRetryAge,
    /// The message is corrupt on disk.
    Unreadable,
}

impl DeadLetterCause {
    const ALL: [Self; 3] = [Self::Rejected, Self::MaxRetryAge, Self::Unreadable];

    pub(crate) fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Self::ALL.get(usize::from(r.u8()?)).copied().ok_or(CorruptRow)
    }
}

/// The highest seq of a channel log that was enqueued for a feed.
///
/// After a crash, a channel may process some committed messages again. The cursor prevents these messages from being
/// enqueued twice.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HookCursor {
    /// The generation of the log that `seq` refers to.
    pub generation: u64,
    /// The highest enqueued seq.
    pub seq: u64,
}

/// The connections of a user that a feed considers online: an online event was enqueued for each of them, but no
/// offline event yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportedConns {
    /// The epoch of the slot leader that tracked these connections. The leader of a later epoch reports them as
    /// offline, unless it finds that they are still connected.
    pub epoch: Epoch,
    /// The connections with their device flags.
    pub conns: Vec<(ConnRef, u8)>,
}

impl HookTask {
    /// Returns the number of pending items.
    #[must_use]
    pub const fn remaining(&self) -> u64 {
        self.pending_to - self.delivered_to
    }

    /// Returns the approximate size of the task's row in bytes.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // 64 bytes is an estimate for the fixed-size fields.
        64 + match &self.subject {
            TaskSubject::Log { channel, offline, .. } => {
                channel.id.len() + offline.iter().map(OfflineRecipient::bytes).sum::<usize>()
            }
            TaskSubject::Status { uid, lines } => uid.len() + size_of::<StatusLine>() * lines.len(),
            TaskSubject::Stream(stream) => stream.bytes(),
        }
    }

    /// Returns the channel whose messages the task refers to, or `None` for online status events.
    #[must_use]
    pub fn channel(&self) -> Option<&ChannelKey> {
        match &self.subject {
            TaskSubject::Log { channel, .. } => Some(channel),
            TaskSubject::Stream(stream) => Some(&stream.channel),
            TaskSubject::Status { .. } => None,
        }
    }

    /// Returns the part of the task in the positions `after + 1..=up_to`, or `None` if that part is empty.
    #[must_use]
    pub fn slice(mut self, after: u64, up_to: u64) -> Option<Self> {
        let (delivered_to, pending_to) = (after.max(self.delivered_to), up_to.min(self.pending_to));
        if delivered_to >= pending_to {
            return None;
        }
        if let TaskSubject::Status { lines, .. } = &mut self.subject {
            lines.truncate((pending_to - self.delivered_to) as usize);
            lines.drain(..(delivered_to - self.delivered_to) as usize);
        }
        Some(Self { delivered_to, pending_to, ..self })
    }
}

impl EndedStream {
    fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self {
            channel: get_channel(r)?,
            from_uid: r.text()?,
            client_msg_no: r.text()?,
            event_key: r.text()?,
            message_id: r.u64()? as i64,
            status: *LaneStatus::ALL.get(usize::from(r.u8()?)).ok_or(CorruptRow)?,
            snapshot: Bytes::new(),
            audience: get_uids(r)?,
            generation: r.u64()?,
            seq: r.u64()?,
            incomplete: r.flag()?,
            private: r.flag()?,
        })
    }

    /// Returns the size of the snapshot and the audience in bytes. The other fields are small and are not counted.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.snapshot.len() + self.audience.iter().map(|uid| size_of::<Text>() + uid.len()).sum::<usize>()
    }
}

impl OfflineRecipient {
    /// Returns the approximate size in memory in bytes, which is larger than the encoded size.
    #[must_use]
    pub fn bytes(&self) -> usize {
        // 56 bytes is an estimate for the struct itself.
        56 + self.uid.len() + self.devices.len()
    }
}

fn put_feed(feed: Feed, out: &mut Vec<u8>) {
    out.extend_from_slice(&feed.to.0.to_be_bytes());
    out.push(feed.kind as u8);
}

fn get_feed(r: &mut RowReader) -> Result<Feed, CorruptRow> {
    Ok(Feed { to: Receiver(r.u16()?), kind: *FeedKind::ALL.get(usize::from(r.u8()?)).ok_or(CorruptRow)? })
}

/// The tag byte that precedes a full `u64` shard address.
///
/// An address below this value is encoded as a single byte, without the tag.
const SHARD_ADDR_TAG: u8 = 0xff;

/// Appends a connection and its device flag.
pub(crate) fn put_conn((conn, flag): &(ConnRef, u8), out: &mut Vec<u8>) {
    match u8::try_from(conn.shard.0) {
        Ok(number) if number < SHARD_ADDR_TAG => out.push(number),
        _ => {
            out.push(SHARD_ADDR_TAG);
            put_u64(conn.shard.0, out);
        }
    }
    put_u64(conn.id.0, out);
    out.push(*flag);
}

pub(crate) fn get_conn(r: &mut RowReader) -> Result<(ConnRef, u8), CorruptRow> {
    let shard = match r.u8()? {
        SHARD_ADDR_TAG => Some(r.u64()?).filter(|addr| *addr >= SHARD_ADDR_TAG.into()).ok_or(CorruptRow)?,
        number => number.into(),
    };
    Ok((ConnRef { shard: ShardAddr(shard), id: ConnId(r.u64()?) }, r.u8()?))
}

impl TaskSubject {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Log { channel, generation, offline } => {
                put_channel(channel, out);
                put_u64(*generation, out);
                put_vec(offline, out, |a, out| {
                    put_text(out, &a.uid);
                    put_text(out, &a.devices);
                });
            }
            Self::Status { uid, lines } => {
                put_text(out, uid);
                put_vec(lines, out, |line, out| {
                    put_conn(&(line.conn, line.device_flag), out);
                    out.extend_from_slice(&[u8::from(line.online), line.device_online_count, line.total_online_count]);
                });
            }
            Self::Stream(s) => {
                put_channel(&s.channel, out);
                [&s.from_uid, &s.client_msg_no, &s.event_key].into_iter().for_each(|text| put_text(out, text));
                put_u64(s.message_id as u64, out);
                out.push(s.status as u8);
                put_uids(&s.audience, out);
                [s.generation, s.seq].into_iter().for_each(|n| put_u64(n, out));
                out.extend_from_slice(&[u8::from(s.incomplete), u8::from(s.private)]);
            }
        }
    }

    fn get(kind: FeedKind, r: &mut RowReader) -> Result<Self, CorruptRow> {
        let line = |r: &mut RowReader| {
            let (conn, device_flag) = get_conn(r)?;
            Ok(StatusLine {
                conn,
                device_flag,
                online: r.flag()?,
                device_online_count: r.u8()?,
                total_online_count: r.u8()?,
            })
        };
        Ok(match kind {
            FeedKind::Stored | FeedKind::Offline | FeedKind::Updated => Self::Log {
                channel: get_channel(r)?,
                generation: r.u64()?,
                offline: get_vec(r, |r| Ok(OfflineRecipient { uid: r.text()?, devices: r.bytes16()? }))?,
            },
            FeedKind::Status => Self::Status { uid: r.text()?, lines: get_vec(r, line)? },
            FeedKind::Stream => Self::Stream(Box::new(EndedStream::get(r)?)),
        })
    }
}

impl RowFormat for HookTask {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_feed(self.feed, out);
        [self.delivered_to, self.pending_to, self.since_ms].into_iter().for_each(|n| put_u64(n, out));
        self.subject.put(out);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        let (feed, delivered_to, pending_to, since_ms) = (get_feed(r)?, r.u64()?, r.u64()?, r.u64()?);
        let subject = TaskSubject::get(feed.kind, r)?;
        let item_count = match &subject {
            TaskSubject::Log { .. } => None,
            TaskSubject::Status { lines, .. } => Some(lines.len() as u64),
            TaskSubject::Stream(_) => Some(1),
        };
        // Real positions never reach 2^63. Rejecting such values ensures that later additions cannot overflow.
        let is_valid = delivered_to < pending_to
            && pending_to < 1 << 63
            && item_count.is_none_or(|n| n == pending_to - delivered_to);
        if is_valid { Ok(Self { feed, delivered_to, pending_to, since_ms, subject }) } else { Err(CorruptRow) }
    }
}

impl RowFormat for DeadLetter {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        self.task.encode_body(out);
        out.push(self.cause as u8);
        put_u64(self.at_ms, out);
        put_text(out, &self.error);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { task: HookTask::decode_body(r)?, cause: DeadLetterCause::get(r)?, at_ms: r.u64()?, error: r.text()? })
    }
}

impl RowFormat for HookCursor {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.generation, out);
        put_u64(self.seq, out);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { generation: r.u64()?, seq: r.u64()? })
    }
}

impl RowFormat for ReportedConns {
    const FORMAT: u8 = 1;

    fn encode_body(&self, out: &mut Vec<u8>) {
        put_u64(self.epoch.0, out);
        put_vec(&self.conns, out, put_conn);
    }

    fn decode_body(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Ok(Self { epoch: Epoch(r.u64()?), conns: get_vec(r, get_conn)? })
    }
}
