//! A chat message at rest: the value of a log row, and so the replicated entry itself (docs/internals/storage.md).
//!
//! `u8 format=1 | u8 flags | u8 setting | u8 parts | u64 epoch | i64 message_id | u64 timestamp_ms | u32 client_seq |
//! [u32 expire] | [i64 drift_ms] | text16 from_uid | text16 client_msg_no | [text16 topic] | [text16 stream_no] |
//! [u64 sent_hash] | [u16 count, text16 uid ...] | payload | u32 crc32`.
//! Channel and seq are the row's key. `parts`: bit 0 expire, bit 1 topic, bit 2 stream_no, bit 3 drift_ms, bit 4 sent_hash,
//! bit 5 audience, bit 6 sent by a plugin, bit 7 imported.

use super::rows::{self, CorruptRow};
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, ID_EPOCH_MS};
use wukong_proto::{Flags, Setting, Text};

const FORMAT: u8 = 1;
const EXPIRE: u8 = 1;
const TOPIC: u8 = 2;
const STREAM_NO: u8 = 4;
const DRIFT: u8 = 8;
const SENT_HASH: u8 = 16;
const AUDIENCE: u8 = 32;
const BY_PLUGIN: u8 = 64;
const IMPORTED: u8 = 128;

/// What a message that is being imported keeps of its life at another server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSource {
    pub seq: u64,
    pub message_id: i64,
    pub timestamp_ms: u64,
    pub from_uid: Text,
}

/// What few messages have.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// A checker changed the payload: [`payload_hash`] of the one that was sent, by which a resend is known (semantics 9.2.4).
    pub sent_hash: Option<u64>,
    /// Who may see it beside its sender, sorted. Empty: everybody in the channel.
    pub audience: Vec<Text>,
    pub by_plugin: bool,
    /// See [`Record::is_imported`].
    pub imported: bool,
    /// Only on the way to the log, where these become fields of the record.
    pub original: Option<Box<ImportSource>>,
}

impl Extras {
    /// As a message holds them.
    #[must_use]
    pub fn into_non_empty(self) -> Option<Arc<Self>> {
        (self.field_mask() != 0).then(|| Arc::new(self))
    }

    /// Upper bound of the encoded size.
    #[must_use]
    pub fn size(&self) -> usize {
        10 + self.audience.iter().map(|uid| 2 + uid.len()).sum::<usize>()
    }

    fn field_mask(&self) -> u8 {
        let audience = if self.audience.is_empty() { 0 } else { AUDIENCE };
        let imported = if self.imported { IMPORTED } else { 0 };
        audience | imported | self.sent_hash.map_or(0, |_| SENT_HASH) | if self.by_plugin { BY_PLUGIN } else { 0 }
    }

    fn encode(&self, out: &mut Vec<u8>) {
        if let Some(hash) = self.sent_hash {
            rows::put_u64(hash, out);
        }
        if !self.audience.is_empty() {
            let count = u16::try_from(self.audience.len()).expect("an audience is bounded by limits.rs");
            out.extend_from_slice(&count.to_be_bytes());
            self.audience.iter().for_each(|uid| rows::put_text(out, uid));
        }
    }

    fn decode(field_mask: u8, r: &mut rows::RowReader) -> Result<Self, CorruptRow> {
        let sent_hash = if field_mask & SENT_HASH != 0 { Some(r.u64()?) } else { None };
        let count = if field_mask & AUDIENCE != 0 { r.u16()? } else { 0 };
        let audience = (0..count).map(|_| r.text()).collect::<Result<_, _>>()?;
        Ok(Self {
            sent_hash,
            audience,
            by_plugin: field_mask & BY_PLUGIN != 0,
            imported: field_mask & IMPORTED != 0,
            original: None,
        })
    }
}

/// A stored chat message (semantics 1.13).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// From the row's key.
    pub seq: u64,
    /// Epoch of the leader that appended it.
    pub epoch: Epoch,
    pub message_id: i64,
    /// Wall time of the proposal, milliseconds; clients see seconds.
    pub timestamp_ms: u64,
    /// What steady time was above it; 0 unless the clock was set.
    pub drift_ms: i64,
    pub flags: Flags,
    pub setting: Setting,
    pub client_seq: u32,
    /// Seconds after `timestamp_ms`; 0 = never.
    pub expire: u32,
    pub from_uid: Text,
    pub client_msg_no: Text,
    pub topic: Text,
    pub stream_no: Text,
    #[serde(with = "wukong_base::shared")]
    pub extras: Option<Arc<Extras>>,
    /// Plaintext.
    pub payload: Bytes,
}

impl Record {
    /// What a follower is given in the place of a deleted message whose row has gone. It has no index rows, and nobody reads it.
    #[must_use]
    pub fn tombstone(seq: u64, epoch: Epoch) -> Self {
        Self { seq, epoch, ..Self::default() }
    }

    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.message_id == 0 && self.from_uid.is_empty()
    }

    /// Upper bound of the encoded size, for batch limits.
    #[must_use]
    pub fn size(&self) -> usize {
        56 + self.from_uid.len()
            + self.client_msg_no.len()
            + self.topic.len()
            + self.stream_no.len()
            + self.payload.len()
            + self.extras.as_ref().map_or(0, |e| e.size())
    }

    /// Who may see it beside its sender, sorted. Empty: everybody in the channel.
    #[must_use]
    pub fn audience(&self) -> &[Text] {
        self.extras.as_ref().map_or(&[], |e| &e.audience)
    }

    /// Another server has delivered it and told of it: it is pushed to nobody, and no receiver but search hears of it.
    #[must_use]
    pub fn is_imported(&self) -> bool {
        self.extras.as_ref().is_some_and(|e| e.imported)
    }

    /// Its audience and its sender, each once; nobody if it is for everybody.
    pub fn viewers(&self) -> impl Iterator<Item = &str> {
        let audience = self.audience();
        let add_sender = !audience.is_empty() && audience.binary_search(&self.from_uid).is_err();
        audience.iter().chain(add_sender.then_some(&self.from_uid)).map(Text::as_str)
    }

    /// Whether this member of its channel may see it.
    #[must_use]
    pub fn is_visible_to(&self, uid: &Text) -> bool {
        self.audience().is_empty() || self.from_uid == *uid || self.audience().binary_search(uid).is_ok()
    }

    /// [`payload_hash`] of the payload as its sender sent it.
    #[must_use]
    pub fn sent_hash(&self) -> u64 {
        self.extras.as_ref().and_then(|e| e.sent_hash).unwrap_or_else(|| payload_hash(&self.payload))
    }

    /// Seconds since the epoch, as the wire carries it.
    #[must_use]
    pub const fn timestamp(&self) -> i32 {
        (self.timestamp_ms / 1000) as i32
    }

    /// Steady milliseconds, which do not go back with the clock.
    #[must_use]
    pub const fn steady_ms(&self) -> u64 {
        self.timestamp_ms.saturating_add_signed(self.drift_ms)
    }

    /// When it came, to compare messages of different channels: milliseconds, then its id. Servers before drift was kept had ids that
    /// knew better than a clock that was put back; others are not above steady time.
    #[must_use]
    pub fn order_key(&self) -> (u64, i64) {
        let by_id = ((self.message_id as u64) >> 22) + ID_EPOCH_MS;
        (self.steady_ms().max(by_id), self.message_id)
    }

    /// Its lifetime is over; it is hidden from sync and push (semantics 4.7).
    #[must_use]
    pub const fn is_expired(&self, now_ms: u64) -> bool {
        self.expire != 0 && self.timestamp_ms.saturating_add((self.expire as u64) * 1000) < now_ms
    }

    /// Which of the fields that may be left out are there.
    fn field_mask(&self) -> u8 {
        let expire = if self.expire != 0 { EXPIRE } else { 0 };
        let topic = if self.topic.is_empty() { 0 } else { TOPIC };
        let drift = if self.drift_ms != 0 { DRIFT } else { 0 };
        let extras = self.extras.as_ref().map_or(0, |e| e.field_mask());
        expire | topic | drift | extras | if self.stream_no.is_empty() { 0 } else { STREAM_NO }
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let field_mask = self.field_mask();
        out.extend_from_slice(&[FORMAT, self.flags.0, self.setting.0, field_mask]);
        out.extend_from_slice(&self.epoch.0.to_be_bytes());
        out.extend_from_slice(&self.message_id.to_be_bytes());
        out.extend_from_slice(&self.timestamp_ms.to_be_bytes());
        out.extend_from_slice(&self.client_seq.to_be_bytes());
        if field_mask & EXPIRE != 0 {
            out.extend_from_slice(&self.expire.to_be_bytes());
        }
        if field_mask & DRIFT != 0 {
            out.extend_from_slice(&self.drift_ms.to_be_bytes());
        }
        rows::put_text(out, &self.from_uid);
        rows::put_text(out, &self.client_msg_no);
        if field_mask & TOPIC != 0 {
            rows::put_text(out, &self.topic);
        }
        if field_mask & STREAM_NO != 0 {
            rows::put_text(out, &self.stream_no);
        }
        if let Some(extras) = &self.extras {
            extras.encode(out);
        }
        out.extend_from_slice(&self.payload);
        rows::append_checksum(out, start);
    }

    /// # Errors
    /// The row fails its checksum or has a format this version does not know.
    pub fn decode(seq: u64, row: &Bytes) -> Result<Self, CorruptRow> {
        Self::read(seq, rows::RowReader::open(row, FORMAT)?)
    }

    /// Rows from `first` on that this process wrote and has kept in memory: their checksums are not looked at.
    pub fn decode_unchecked(first: u64, encoded_rows: &[Bytes]) -> Result<Vec<Self>, CorruptRow> {
        // They have left the caches. In a loop that does nothing else the processor fetches many at once.
        if encoded_rows.iter().filter(|row| row.first() == Some(&FORMAT)).count() < encoded_rows.len() {
            return Err(CorruptRow);
        }
        let mut records = Vec::with_capacity(encoded_rows.len());
        for (seq, row) in (first..).zip(encoded_rows) {
            records.push(Self::read(seq, rows::RowReader::open_unchecked(row, FORMAT)?)?);
        }
        Ok(records)
    }

    fn read(seq: u64, mut r: rows::RowReader) -> Result<Self, CorruptRow> {
        let (flags, setting, field_mask) = (Flags(r.u8()?), Setting(r.u8()?), r.u8()?);
        let record = Self {
            seq,
            flags,
            setting,
            epoch: Epoch(r.u64()?),
            message_id: r.u64()? as i64,
            timestamp_ms: r.u64()?,
            client_seq: r.u32()?,
            expire: if field_mask & EXPIRE != 0 { r.u32()? } else { 0 },
            drift_ms: if field_mask & DRIFT != 0 { r.u64()? as i64 } else { 0 },
            from_uid: r.text()?,
            client_msg_no: r.text()?,
            topic: if field_mask & TOPIC != 0 { r.text()? } else { Text::default() },
            stream_no: if field_mask & STREAM_NO != 0 { r.text()? } else { Text::default() },
            extras: if field_mask >= SENT_HASH { Extras::decode(field_mask, &mut r)?.into_non_empty() } else { None },
            payload: r.rest(),
        };
        if record.field_mask() == field_mask { Ok(record) } else { Err(CorruptRow) }
    }
}

/// FNV-1a 64 of a payload (semantics 4.8.3).
#[must_use]
pub fn payload_hash(payload: &[u8]) -> u64 {
    payload.iter().fold(0xcbf2_9ce4_8422_2325, |h, b| (h ^ u64::from(*b)).wrapping_mul(0x0100_0000_01b3))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample() -> Record {
        Record {
            seq: 7,
            epoch: Epoch(3),
            message_id: 1_783_445_566_778_899_456,
            timestamp_ms: 1_700_000_000_123,
            drift_ms: -3_600_000,
            flags: Flags(2),
            setting: Setting(0x88),
            client_seq: 9,
            expire: 60,
            from_uid: Text::from("u1"),
            client_msg_no: Text::from("c0ffee"),
            topic: Text::from("t"),
            stream_no: Text::from("s"),
            extras: None,
            payload: Bytes::from_static(b"hi"),
        }
    }

    #[test]
    fn record_round_trips() {
        let plain =
            || Record { expire: 0, drift_ms: 0, topic: Text::default(), stream_no: Text::default(), ..sample() };
        let extras = Extras {
            sent_hash: Some(0),
            audience: alloc::vec!["a".into(), "b".into()],
            by_plugin: true,
            imported: true,
            original: None,
        };
        for r in [sample(), plain(), Record { extras: extras.into_non_empty(), ..sample() }] {
            let mut row = Vec::new();
            r.encode(&mut row);
            assert!(row.len() <= r.size());
            assert_eq!(Record::decode(7, &Bytes::from(row)), Ok(r));
        }
    }

    #[test]
    fn non_canonical_record_is_rejected() {
        // A part that is there and says nothing.
        for (field_mask, field_bytes) in [(EXPIRE, &[0; 4][..]), (DRIFT, &[0; 8])] {
            let mut row = Vec::new();
            Record { expire: 0, drift_ms: 0, topic: Text::default(), stream_no: Text::default(), ..sample() }
                .encode(&mut row);
            row.truncate(row.len() - 4);
            row[3] = field_mask;
            row.splice(32..32, field_bytes.iter().copied());
            rows::append_checksum(&mut row, 0);
            assert_eq!(Record::decode(7, &Bytes::from(row)), Err(CorruptRow));
        }
        let old = Record { timestamp_ms: u64::MAX, ..sample() };
        assert!(!old.is_expired(u64::MAX), "the end of time is not passed");
    }

    #[test]
    fn any_flipped_bit_is_detected() {
        let mut row = Vec::new();
        sample().encode(&mut row);
        for bit in 0..row.len() * 8 {
            let mut corrupted = row.clone();
            corrupted[bit / 8] ^= 1 << (bit % 8);
            assert!(Record::decode(7, &Bytes::from(corrupted)).is_err(), "bit {bit}");
        }
    }

    #[test]
    fn payload_hash_matches_fnv_test_vectors() {
        assert_eq!(payload_hash(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(payload_hash(b"a"), 0xaf63_dc4c_8601_ec8c);
    }
}
