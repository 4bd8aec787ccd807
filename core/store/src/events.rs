//! Rows of message events (semantics 7): of a message what became of its lanes, and who sent it.

use super::lists::{get_uids, put_uids};
use super::rows::{Damaged, Format, Row, put_long, put_text, put_u64};
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::error::Refusal;
use wukong_proto::Text;

/// Where a lane is. Numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum Status {
    /// It was only ever told of, by snapshots or by events of the application's own.
    #[default]
    Told,
    Open,
    Closed,
    Error,
    Cancelled,
}

impl Status {
    pub(super) const ALL: [Self; 5] = [Self::Told, Self::Open, Self::Closed, Self::Error, Self::Cancelled];

    /// Nothing changes it any more.
    #[must_use]
    pub const fn is_terminal(self) -> bool {
        matches!(self, Self::Closed | Self::Error | Self::Cancelled)
    }

    /// As http-api 5 writes it.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Told => "",
            Self::Open => "open",
            Self::Closed => "closed",
            Self::Error => "error",
            Self::Cancelled => "cancelled",
        }
    }
}

/// A lane, as its last event left it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lane {
    pub key: Text,
    pub status: Status,
    /// Deltas were accepted since `snapshot` was written: what they add up to is in the memory of the slot's leader only.
    pub ahead: bool,
    /// Seq of its last event; 0: there were only deltas.
    pub seq: u64,
    pub event_id: Text,
    pub event_type: Text,
    pub visibility: Text,
    /// ms, as the producer says, or when it was proposed.
    pub occurred_at: i64,
    pub end_reason: u8,
    pub error: Text,
    /// JSON text; empty: there is none.
    pub snapshot: Bytes,
}

/// An event that was applied.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AppliedEvent {
    /// Place of its lane.
    pub lane: u8,
    pub id: Text,
    pub seq: u64,
}

/// What became of the lanes of a message.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageEvents {
    /// Seq of the last event; lanes share the counter.
    pub last: u64,
    /// In the order in which they began.
    pub lanes: Vec<Lane>,
    /// The last ones, oldest first: repeated, they change nothing.
    pub applied: Vec<AppliedEvent>,
    /// The id of their message if that has an audience, else 0. Anybody can send another one under its number, and is not shown these.
    pub only_of: u64,
}

impl MessageEvents {
    /// Whether they may be shown with this message, which has their number.
    #[must_use]
    pub const fn go_with(&self, message_id: i64) -> bool {
        self.only_of == 0 || self.only_of == message_id as u64
    }

    #[must_use]
    pub fn lane(&self, key: &str) -> Option<&Lane> {
        self.lanes.iter().find(|l| *l.key == *key)
    }

    /// Bytes of the snapshots.
    #[must_use]
    pub fn bytes(&self) -> usize {
        self.lanes.iter().map(|l| l.snapshot.len()).sum()
    }
}

impl Format for MessageEvents {
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        assert!(self.lanes.len() <= usize::from(u8::MAX), "more lanes than a row may hold");
        put_u64(self.last, out);
        out.push(self.lanes.len() as u8);
        for l in &self.lanes {
            put_text(out, &l.key);
            out.extend_from_slice(&[l.status as u8, u8::from(l.ahead)]);
            put_u64(l.seq, out);
            for text in [&l.event_id, &l.event_type, &l.visibility] {
                put_text(out, text);
            }
            out.extend_from_slice(&l.occurred_at.to_be_bytes());
            out.push(l.end_reason);
            put_text(out, &l.error);
            put_long(out, &l.snapshot);
        }
        out.extend_from_slice(&(self.applied.len() as u16).to_be_bytes());
        for a in &self.applied {
            out.push(a.lane);
            put_text(out, &a.id);
            put_u64(a.seq, out);
        }
        if self.only_of != 0 {
            put_u64(self.only_of, out);
        }
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        let last = r.u64()?;
        let lane = |r: &mut Row| {
            Ok(Lane {
                key: r.text()?,
                status: Status::ALL.get(usize::from(r.u8()?)).copied().ok_or(Damaged)?,
                ahead: r.flag()?,
                seq: r.u64()?,
                event_id: r.text()?,
                event_type: r.text()?,
                visibility: r.text()?,
                occurred_at: r.u64()? as i64,
                end_reason: r.u8()?,
                error: r.text()?,
                snapshot: r.long()?,
            })
        };
        let lanes: Vec<Lane> = (0..r.u8()?).map(|_| lane(r)).collect::<Result<_, _>>()?;
        let applied = |r: &mut Row| {
            let lane = r.u8()?;
            let known = usize::from(lane) < lanes.len();
            if known { Ok(AppliedEvent { lane, id: r.text()?, seq: r.u64()? }) } else { Err(Damaged) }
        };
        let applied = (0..r.u16()?).map(|_| applied(r)).collect::<Result<_, _>>()?;
        Ok(Self { last, lanes, applied, only_of: r.optional(Row::u64)? })
    }
}

/// Who sent a message that events follow. The key names the channel as they do, so that they are found by whoever does not name them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StreamSession {
    pub from_uid: Text,
    pub message_id: i64,
    /// Who is told of its events beside its sender, sorted. Empty: everybody in the channel.
    pub audience: Vec<Text>,
    pub must_name: MustName,
}

/// What tells the events of a message from those of a later one that has its number and other readers. Numbers are stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[repr(u8)]
pub enum MustName {
    /// There is no such message.
    #[default]
    Nothing,
    SenderOrId,
    /// Both are of one sender.
    Id,
}

impl MustName {
    fn get(r: &mut Row) -> Result<Self, Damaged> {
        [Self::Nothing, Self::SenderOrId, Self::Id].get(usize::from(r.u8()?)).copied().ok_or(Damaged)
    }
}

/// The answer to an event that could reach the readers of another message.
pub const NUMBER_TAKEN: Refusal = Refusal::invalid(
    "with subscribers, only the first message of a client_msg_no takes events: \
     name its from_uid and message_id, or send yours again with a client_msg_no of its own",
);

impl StreamSession {
    /// No message with an audience has its number.
    fn is_public(&self) -> bool {
        self.audience.is_empty() && self.must_name == MustName::Nothing
    }

    /// The session once `later` was sent under its number. Lanes go by the number, so where readers differ the first message keeps them.
    pub(crate) fn followed_by(self, later: &Self) -> Self {
        if self.is_public() && later.is_public() {
            return later.clone();
        }
        let must_name = if later.from_uid != self.from_uid {
            MustName::SenderOrId
        } else if later.message_id != self.message_id && later.audience != self.audience {
            MustName::Id
        } else {
            MustName::Nothing
        };
        Self { must_name: must_name.max(self.must_name), ..self }
    }

    /// Whether an event that says this of its message may be added. Empty and 0 say nothing.
    pub fn takes(&self, from_uid: &Text, message_id: i64) -> bool {
        let (by_sender, by_id) = (*from_uid == self.from_uid, message_id == self.message_id);
        let named = match self.must_name {
            MustName::Nothing => true,
            MustName::SenderOrId => by_sender || by_id,
            MustName::Id => by_id,
        };
        self.is_public() || (named && (by_sender || from_uid.is_empty()))
    }
}

impl Format for StreamSession {
    const FORMAT: u8 = 1;

    fn body(&self, out: &mut Vec<u8>) {
        put_text(out, &self.from_uid);
        out.extend_from_slice(&self.message_id.to_be_bytes());
        if !self.is_public() {
            put_uids(&self.audience, out);
            out.push(self.must_name as u8);
        }
    }

    fn parse(r: &mut Row) -> Result<Self, Damaged> {
        let (from_uid, message_id) = (r.text()?, r.u64()? as i64);
        let (audience, must_name) = r.optional(|r| Ok((get_uids(r)?, MustName::get(r)?)))?;
        Ok(Self { from_uid, message_id, audience, must_name })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rows_survive_the_disk() {
        let lane = Lane {
            key: "main".into(),
            status: Status::Error,
            seq: 3,
            event_id: "e".into(),
            occurred_at: -5,
            end_reason: 7,
            error: "why".into(),
            snapshot: Bytes::from_static(b"{}"),
            ..Lane::default()
        };
        let applied = alloc::vec![AppliedEvent { lane: 0, id: "e".into(), seq: 3 }];
        let events = MessageEvents { last: 3, lanes: alloc::vec![lane], applied, only_of: 7 };
        assert_eq!(MessageEvents::decode(&events.to_bytes()), Ok(events.clone()));
        let of_no_lane = MessageEvents { lanes: Vec::new(), ..events };
        assert_eq!(MessageEvents::decode(&of_no_lane.to_bytes()), Err(Damaged));
        let session = StreamSession {
            from_uid: "bot".into(),
            message_id: -1,
            audience: alloc::vec!["a".into()],
            must_name: MustName::Id,
        };
        assert_eq!(StreamSession::decode(&session.to_bytes()), Ok(session));
    }
}
