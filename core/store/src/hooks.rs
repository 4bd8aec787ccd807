//! Rows that say what is owed to receivers (docs/guide/hooks.md). They are tables of the slots, so whoever leads a slot next has them.

use super::events::LaneStatus;
use super::lists::{get_uids, put_uids};
use super::rows::{CorruptRow, RowFormat, RowReader, get_channel, put_bytes32, put_channel, put_text, put_u64};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, ConnId, ConnRef, Epoch, Feed, FeedKind, Receiver, ShardAddr};
use wukong_proto::Text;

/// Items that are owed to one feed, in order: those of the places `told + 1` to `owed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct HookTask {
    pub feed: Feed,
    pub delivered_to: u64,
    pub pending_to: u64,
    /// Steady milliseconds. No horizon begins before this.
    pub since_ms: u64,
    pub subject: TaskSubject,
}

/// What the places of a debt stand for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TaskSubject {
    /// Seqs of this log; generation 0 is whichever the channel has. `absent`, of an `Offline` feed: who was not online for them.
    Log { channel: ChannelKey, generation: u64, offline: Vec<OfflineRecipient> },
    /// One line for each place.
    Status { uid: Text, lines: Vec<StatusLine> },
    /// Its only place.
    Stream(Box<EndedStream>),
}

/// A recipient who does not count as online.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct OfflineRecipient {
    pub uid: Text,
    /// Device flags of the connections that they have all the same, ascending, each once.
    pub devices: Vec<u8>,
}

/// A connection came or went (semantics 3.5).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatusLine {
    pub conn: ConnRef,
    pub device_flag: u8,
    pub online: bool,
    /// Connections after the change: of that flag, and of the user.
    pub device_online_count: u8,
    pub total_online_count: u8,
}

/// A lane of a message that has come to its end.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedStream {
    /// Stored form.
    pub channel: ChannelKey,
    pub from_uid: Text,
    pub message_id: i64,
    /// Who may see the message beside its sender, sorted. Empty: everybody in the channel.
    pub audience: Vec<Text>,
    pub client_msg_no: Text,
    pub event_key: Text,
    pub status: LaneStatus,
    /// JSON: what its deltas added up to, as `/message/eventsync` has it. May be empty.
    pub snapshot: Bytes,
}

/// What is not tried any more until an operator says so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    pub task: HookTask,
    pub cause: DeadLetterCause,
    /// Wall time, milliseconds.
    pub at_ms: u64,
    /// How the last try ended.
    pub error: Text,
}

/// Why something became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum DeadLetterCause {
    /// It failed alone again and again, while the receiver accepted other things.
    Rejected,
    MaxRetryAge,
    /// The message is damaged on disk.
    Unreadable,
}

impl DeadLetterCause {
    const ALL: [Self; 3] = [Self::Rejected, Self::MaxRetryAge, Self::Unreadable];

    pub(crate) fn get(r: &mut RowReader) -> Result<Self, CorruptRow> {
        Self::ALL.get(usize::from(r.u8()?)).copied().ok_or(CorruptRow)
    }
}

/// How far a channel's log was ever owed to a feed. What is handed on again after a crash is not owed again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FeedCursor {
    pub generation: u64,
    pub seq: u64,
}

/// The connections of a user that a feed was told of, or will be, and whose end it was not.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReportedConns {
    /// Of the slot's leader that had them: they end with it, unless the next one finds them.
    pub epoch: Epoch,
    /// With their device flags.
    pub conns: Vec<(ConnRef, u8)>,
}

impl HookTask {
    /// Places that are owed.
    #[must_use]
    pub const fn remaining(&self) -> u64 {
        self.pending_to - self.delivered_to
    }

    /// Of its row, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        64 + match &self.subject {
            TaskSubject::Log { channel, offline, .. } => {
                channel.id.len() + offline.iter().map(OfflineRecipient::bytes).sum::<usize>()
            }
            TaskSubject::Status { uid, lines } => uid.len() + size_of::<StatusLine>() * lines.len(),
            TaskSubject::Stream(stream) => stream.bytes(),
        }
    }

    /// What it has of the places `after + 1` to `upto`.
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
    /// Of what can be long in it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.snapshot.len() + self.audience.iter().map(|uid| size_of::<Text>() + uid.len()).sum::<usize>()
    }
}

impl OfflineRecipient {
    /// In memory, which is more than on disk.
    #[must_use]
    pub fn bytes(&self) -> usize {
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

/// Stands before an address. Older rows have the number of a shard in its place, and are written again as they were.
const SHARD_ADDR_TAG: u8 = 0xff;

/// A connection and its device flag.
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

/// Appends `u32 count | each`.
pub(crate) fn put_vec<T>(items: &[T], out: &mut Vec<u8>, put: impl Fn(&T, &mut Vec<u8>)) {
    out.extend_from_slice(&(items.len() as u32).to_be_bytes());
    items.iter().for_each(|item| put(item, out));
}

pub(crate) fn get_vec<T>(
    r: &mut RowReader,
    get: impl Fn(&mut RowReader) -> Result<T, CorruptRow>,
) -> Result<Vec<T>, CorruptRow> {
    (0..r.u32()?).map(|_| get(r)).collect()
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
                put_bytes32(out, &s.snapshot);
                put_uids(&s.audience, out);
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
            FeedKind::Stored | FeedKind::Offline => Self::Log {
                channel: get_channel(r)?,
                generation: r.u64()?,
                offline: get_vec(r, |r| Ok(OfflineRecipient { uid: r.text()?, devices: r.bytes16()? }))?,
            },
            FeedKind::Status => Self::Status { uid: r.text()?, lines: get_vec(r, line)? },
            FeedKind::Stream => Self::Stream(Box::new(EndedStream {
                channel: get_channel(r)?,
                from_uid: r.text()?,
                client_msg_no: r.text()?,
                event_key: r.text()?,
                message_id: r.u64()? as i64,
                status: *LaneStatus::ALL.get(usize::from(r.u8()?)).ok_or(CorruptRow)?,
                snapshot: r.bytes32()?,
                audience: get_uids(r)?,
            })),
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
        // Nothing counts so far, so adding to a place never overflows.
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

impl RowFormat for FeedCursor {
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
