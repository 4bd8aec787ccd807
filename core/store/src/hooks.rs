//! Rows that say what is owed to receivers (docs/hooks.md). They are tables of the slots, so whoever leads a slot next has them.

use super::events::Status;
use super::lists::{get_uids, put_uids};
use super::rows::{Damaged, Format, Row, get_channel, put_channel, put_long, put_text, put_u64};
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{ChannelKey, ConnId, ConnRef, Epoch, Feed, FeedKind, Receiver, ShardAddr};
use wukong_proto::Text;

/// Items that are owed to one feed, in order: those of the places `told + 1` to `owed`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Debt {
    pub feed: Feed,
    pub told: u64,
    pub owed: u64,
    /// Steady milliseconds. No horizon begins before this.
    pub since_ms: u64,
    pub subject: Subject,
}

/// What the places of a debt stand for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Subject {
    /// Seqs of this log; generation 0 is whichever the channel has. `absent`, of an `Offline` feed: who was not online for them.
    Log { channel: ChannelKey, generation: u64, absent: Vec<Absent> },
    /// One line for each place.
    Status { uid: Text, lines: Vec<StatusLine> },
    /// Its only place.
    Stream(Box<EndedStream>),
}

/// A recipient who does not count as online.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Absent {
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
    pub of_flag: u8,
    pub of_user: u8,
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
    pub status: Status,
    /// JSON: what its deltas added up to, as `/message/eventsync` has it. May be empty.
    pub snapshot: Bytes,
}

/// What is not tried any more until an operator says so.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeadLetter {
    pub debt: Debt,
    pub cause: Cause,
    /// Wall time, milliseconds.
    pub at_ms: u64,
    /// How the last try ended.
    pub error: Text,
}

/// Why something became a dead letter.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Cause {
    /// It failed alone again and again, while the receiver accepted other things.
    Rejected,
    Horizon,
    /// The message is damaged on disk.
    Unreadable,
}

impl Cause {
    const ALL: [Self; 3] = [Self::Rejected, Self::Horizon, Self::Unreadable];

    pub(crate) fn get(r: &mut Row) -> Result<Self, Damaged> {
        Self::ALL.get(usize::from(r.u8()?)).copied().ok_or(Damaged)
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
pub struct Reported {
    /// Of the slot's leader that had them: they end with it, unless the next one finds them.
    pub epoch: Epoch,
    /// With their device flags.
    pub conns: Vec<(ConnRef, u8)>,
}

impl Debt {
    /// Places that are owed.
    #[must_use]
    pub const fn left(&self) -> u64 {
        self.owed - self.told
    }

    /// Of its row, about.
    #[must_use]
    pub fn bytes(&self) -> usize {
        64 + match &self.subject {
            Subject::Log { channel, absent, .. } => channel.id.len() + absent.iter().map(Absent::bytes).sum::<usize>(),
            Subject::Status { uid, lines } => uid.len() + size_of::<StatusLine>() * lines.len(),
            Subject::Stream(stream) => stream.bytes(),
        }
    }

    /// What it has of the places `after + 1` to `upto`.
    #[must_use]
    pub fn part(mut self, after: u64, upto: u64) -> Option<Self> {
        let (told, owed) = (after.max(self.told), upto.min(self.owed));
        if told >= owed {
            return None;
        }
        if let Subject::Status { lines, .. } = &mut self.subject {
            lines.truncate((owed - self.told) as usize);
            lines.drain(..(told - self.told) as usize);
        }
        Some(Self { told, owed, ..self })
    }
}

impl EndedStream {
    /// Of what can be long in it.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.snapshot.len() + self.audience.iter().map(|uid| size_of::<Text>() + uid.len()).sum::<usize>()
    }
}

impl Absent {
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

fn get_feed(r: &mut Row) -> Result<Feed, Damaged> {
    Ok(Feed { to: Receiver(r.u16()?), kind: *FeedKind::ALL.get(usize::from(r.u8()?)).ok_or(Damaged)? })
}

/// Stands before an address. Older rows have the number of a shard in its place, and are written again as they were.
const ADDRESSED: u8 = 0xff;

/// A connection and its device flag.
pub(crate) fn put_conn((conn, flag): &(ConnRef, u8), out: &mut Vec<u8>) {
    match u8::try_from(conn.shard.0) {
        Ok(number) if number < ADDRESSED => out.push(number),
        _ => {
            out.push(ADDRESSED);
            put_u64(conn.shard.0, out);
        }
    }
    put_u64(conn.who.0, out);
    out.push(*flag);
}

pub(crate) fn get_conn(r: &mut Row) -> Result<(ConnRef, u8), Damaged> {
    let shard = match r.u8()? {
        ADDRESSED => Some(r.u64()?).filter(|addr| *addr >= ADDRESSED.into()).ok_or(Damaged)?,
        number => number.into(),
    };
    Ok((ConnRef { shard: ShardAddr(shard), who: ConnId(r.u64()?) }, r.u8()?))
}

/// Appends `u32 count | each`.
pub(crate) fn put_all<T>(all: &[T], out: &mut Vec<u8>, put: impl Fn(&T, &mut Vec<u8>)) {
    out.extend_from_slice(&(all.len() as u32).to_be_bytes());
    all.iter().for_each(|one| put(one, out));
}

pub(crate) fn get_all<T>(r: &mut Row, get: impl Fn(&mut Row) -> Result<T, Damaged>) -> Result<Vec<T>, Damaged> {
    (0..r.u32()?).map(|_| get(r)).collect()
}

impl Subject {
    fn put(&self, out: &mut Vec<u8>) {
        match self {
            Self::Log { channel, generation, absent } => {
                put_channel(channel, out);
                put_u64(*generation, out);
                put_all(absent, out, |a, out| {
                    put_text(out, &a.uid);
                    put_text(out, &a.devices);
                });
            }
            Self::Status { uid, lines } => {
                put_text(out, uid);
                put_all(lines, out, |line, out| {
                    put_conn(&(line.conn, line.device_flag), out);
                    out.extend_from_slice(&[u8::from(line.online), line.of_flag, line.of_user]);
                });
            }
            Self::Stream(s) => {
                put_channel(&s.channel, out);
                [&s.from_uid, &s.client_msg_no, &s.event_key].into_iter().for_each(|text| put_text(out, text));
                put_u64(s.message_id as u64, out);
                out.push(s.status as u8);
                put_long(out, &s.snapshot);
                put_uids(&s.audience, out);
            }
        }
    }

    fn get(kind: FeedKind, r: &mut Row) -> Result<Self, Damaged> {
        let line = |r: &mut Row| {
            let (conn, device_flag) = get_conn(r)?;
            Ok(StatusLine { conn, device_flag, online: r.flag()?, of_flag: r.u8()?, of_user: r.u8()? })
        };
        Ok(match kind {
            FeedKind::Stored | FeedKind::Offline => Self::Log {
                channel: get_channel(r)?,
                generation: r.u64()?,
                absent: get_all(r, |r| Ok(Absent { uid: r.text()?, devices: r.short()? }))?,
            },
            FeedKind::Status => Self::Status { uid: r.text()?, lines: get_all(r, line)? },
            FeedKind::Stream => Self::Stream(Box::new(EndedStream {
                channel: get_channel(r)?,
                from_uid: r.text()?,
                client_msg_no: r.text()?,
                event_key: r.text()?,
                message_id: r.u64()? as i64,
                status: *Status::ALL.get(usize::from(r.u8()?)).ok_or(Damaged)?,
                snapshot: r.long()?,
                audience: get_uids(r)?,
            })),
        })
    }
}

impl Format for Debt {
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        put_feed(self.feed, out);
        [self.told, self.owed, self.since_ms].into_iter().for_each(|n| put_u64(n, out));
        self.subject.put(out);
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        let (feed, told, owed, since_ms) = (get_feed(r)?, r.u64()?, r.u64()?, r.u64()?);
        let subject = Subject::get(feed.kind, r)?;
        let places = match &subject {
            Subject::Log { .. } => None,
            Subject::Status { lines, .. } => Some(lines.len() as u64),
            Subject::Stream(_) => Some(1),
        };
        // Nothing counts so far, so adding to a place never overflows.
        let sound = told < owed && owed < 1 << 63 && places.is_none_or(|n| n == owed - told);
        if sound { Ok(Self { feed, told, owed, since_ms, subject }) } else { Err(Damaged) }
    }
}

impl Format for DeadLetter {
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        self.debt.body(out);
        out.push(self.cause as u8);
        put_u64(self.at_ms, out);
        put_text(out, &self.error);
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        Ok(Self { debt: Debt::parse(r)?, cause: Cause::get(r)?, at_ms: r.u64()?, error: r.text()? })
    }
}

impl Format for FeedCursor {
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        put_u64(self.generation, out);
        put_u64(self.seq, out);
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        Ok(Self { generation: r.u64()?, seq: r.u64()? })
    }
}

impl Format for Reported {
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        put_u64(self.epoch.0, out);
        put_all(&self.conns, out, put_conn);
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        Ok(Self { epoch: Epoch(r.u64()?), conns: get_all(r, get_conn)? })
    }
}
