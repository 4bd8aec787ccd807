//! The storage format of a chat message (docs/internals/storage.md).
//!
//! An encoded [`Record`] is both the value of a log row and the replicated log entry. The channel and the seq are part
//! of the row's key. The value has this layout, where brackets mark optional fields:
//!
//! ```text
//! u8 format=1 | u8 flags | u8 setting | u8 field_mask | u64 epoch | i64 message_id | u64 timestamp_ms |
//! u32 client_seq | [u32 expire] | [i64 drift_ms] | text16 from_uid | text16 client_msg_no | [text16 topic] |
//! [text16 stream_no] | [u64 sent_hash] | [u16 count, text16 uid ...] | payload | u32 crc32
//! ```
//!
//! `text16` is a `u16` length followed by UTF-8 text. The list of uids is the *audience*: the users, besides the
//! sender, who may see a restricted message. Bits 0 to 5 of `field_mask` indicate that `expire`, `topic`, `stream_no`,
//! `drift_ms`, `sent_hash` and the audience are present. Bit 6 marks a message that a plugin sent, and bit 7 marks an
//! imported message. Bit 7 of `flags` holds [`Record::by_backend`], and bit 6 [`Record::is_silent`].

use super::rows::{self, CorruptRow};
use super::updates::Revision;
use alloc::boxed::Box;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use wukong_base::ids::{Epoch, ID_EPOCH_MS};
use wukong_proto::{Flags, Setting, Text};

const FORMAT: u8 = 1;
// The bits of the `field_mask` byte.
const EXPIRE: u8 = 1;
const TOPIC: u8 = 2;
const STREAM_NO: u8 = 4;
const DRIFT: u8 = 8;
const SENT_HASH: u8 = 16;
const AUDIENCE: u8 = 32;
const BY_PLUGIN: u8 = 64;
const IMPORTED: u8 = 128;
// The bits of the `flags` byte that no frame uses.
const SILENT: u8 = 64;
const BY_BACKEND: u8 = 128;

/// The fields that an imported message keeps from the server that originally stored it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ImportSource {
    /// The seq of the message on the source server.
    pub seq: u64,
    /// The message id on the source server.
    pub message_id: i64,
    /// The original send time in Unix milliseconds.
    pub timestamp_ms: u64,
    /// The uid of the original sender.
    pub from_uid: Text,
}

/// Rarely used fields of a message. They are allocated separately to keep [`Record`] small.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Extras {
    /// The [`dedup_hash`] of the original payload, if an interceptor (a hook that runs before a message is accepted)
    /// changed the payload. The hash is needed to recognize a resend of the message (semantics 9.2.4).
    pub sent_hash: Option<u64>,
    /// The users, besides the sender, who may see the message, sorted. Empty means all channel members.
    pub audience: Vec<Text>,
    /// Whether a plugin sent the message. Such messages are not delivered to bots, which prevents reply loops.
    pub by_plugin: bool,
    /// Whether the message was imported from another server. See [`Record::is_imported`].
    pub imported: bool,
    /// The fields that an imported message had on its source server. When the message is appended to the log, its
    /// original id and timestamp are copied into the [`Record`], and `original` becomes `None`.
    pub original: Option<Box<ImportSource>>,
    /// The version of an edited or recalled message. A read sets it, and a log row never has it.
    pub revision: Option<Revision>,
}

impl Extras {
    /// Converts the fields into the value for [`Record::extras`]. Returns `None` if no field is set. `original` does
    /// not count, because it is never stored.
    #[must_use]
    pub fn into_non_empty(self) -> Option<Arc<Self>> {
        (self.field_mask() != 0 || self.revision.is_some()).then(|| Arc::new(self))
    }

    /// Returns an upper bound on the encoded size in bytes.
    #[must_use]
    pub fn size(&self) -> usize {
        // 8 bytes for `sent_hash` and 2 for the number of uids.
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
            let count = u16::try_from(self.audience.len()).expect("audience exceeds 65535 uids");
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
            ..Self::default()
        })
    }
}

/// A stored chat message (semantics 1.13).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    /// The position of the message in the channel log. It is stored in the row's key, not in the value.
    pub seq: u64,
    /// The epoch of the leader that appended the message.
    pub epoch: Epoch,
    /// The cluster-wide unique id of the message. 0 in a [tombstone](Self::tombstone).
    pub message_id: i64,
    /// The time when the message was proposed, in Unix milliseconds. Clients see it in seconds.
    pub timestamp_ms: u64,
    /// The steady clock time of the proposal minus `timestamp_ms`, in milliseconds. The steady clock follows the wall
    /// clock but never goes backward, so this is 0 unless the wall clock was adjusted or the time in the message id is
    /// ahead. See [`Self::steady_ms`] and [`Self::order_key`].
    pub drift_ms: i64,
    /// The flag bits from the header of the SEND frame.
    pub flags: Flags,
    /// The `setting` byte of the SEND frame.
    pub setting: Setting,
    /// Whether the backend sent the message without the checks of a client's SEND. `from_uid` may then not edit it.
    pub by_backend: bool,
    /// Whether the message never counts as unread, because it was sent without the red dot. An imported message counts
    /// in any case, as it did on its source server.
    pub is_silent: bool,
    /// The sequence number that the client gave the SEND frame.
    pub client_seq: u32,
    /// The lifetime of the message in seconds after `timestamp_ms`. 0 means that the message never expires.
    pub expire: u32,
    /// The uid of the sender.
    pub from_uid: Text,
    /// The id that the sender gave the message, used for deduplication. May be empty.
    pub client_msg_no: Text,
    /// The `topic` field of the SEND frame. Empty if there is none.
    pub topic: Text,
    /// The `stream_no` field of the SEND frame. Empty if there is none.
    pub stream_no: Text,
    /// The rarely used fields, or `None` if none of them is set.
    pub extras: Option<Arc<Extras>>,
    /// The application's payload, unencrypted.
    pub payload: Bytes,
}

impl Record {
    /// Creates a tombstone, which is an empty log entry. It takes the place of a deleted message whose row is missing
    /// or corrupt: in replication, in a row repair, and in the rebuild of a head row. A tombstone has no index rows and
    /// is never returned to readers.
    #[must_use]
    pub fn tombstone(seq: u64, epoch: Epoch) -> Self {
        Self { seq, epoch, ..Self::default() }
    }

    /// Returns `true` if the record is a [tombstone](Self::tombstone) rather than a message.
    #[must_use]
    pub fn is_tombstone(&self) -> bool {
        self.message_id == 0 && self.from_uid.is_empty()
    }

    /// Returns an upper bound on the encoded size in bytes, for use in batch size limits.
    #[must_use]
    pub fn size(&self) -> usize {
        // 56 bytes cover the fixed-size fields, the length prefixes of the four texts, and the checksum.
        56 + self.from_uid.len()
            + self.client_msg_no.len()
            + self.topic.len()
            + self.stream_no.len()
            + self.payload.len()
            + self.extras.as_ref().map_or(0, |e| e.size())
    }

    /// Returns the users, besides the sender, who may see the message, sorted. Empty means all channel members.
    #[must_use]
    pub fn audience(&self) -> &[Text] {
        self.extras.as_ref().map_or(&[], |e| &e.audience)
    }

    /// Returns `true` if the message was imported from another server.
    ///
    /// That server has already delivered the message and run its hooks. An imported message is therefore not pushed to
    /// clients, and the search index is the only hook receiver that gets it.
    #[must_use]
    pub fn is_imported(&self) -> bool {
        self.extras.as_ref().is_some_and(|e| e.imported)
    }

    /// Returns the audience and the sender, without duplicates. The iterator is empty if the message has no audience.
    pub fn viewers(&self) -> impl Iterator<Item = &str> {
        let audience = self.audience();
        let add_sender = !audience.is_empty() && audience.binary_search(&self.from_uid).is_err();
        audience.iter().chain(add_sender.then_some(&self.from_uid)).map(Text::as_str)
    }

    /// Returns `true` if the channel member `uid` may see the message.
    #[must_use]
    pub fn is_visible_to(&self, uid: &Text) -> bool {
        self.audience().is_empty() || self.from_uid == *uid || self.audience().binary_search(uid).is_ok()
    }

    /// Returns `true` if `uid` is the only user, besides the sender, who may see the message.
    #[must_use]
    pub fn is_only_for(&self, uid: &Text) -> bool {
        self.audience().iter().filter(|viewer| **viewer != self.from_uid).eq([uid])
    }

    /// Returns the [`dedup_hash`] of the payload as it was sent, before any interceptor changed it.
    #[must_use]
    pub fn sent_hash(&self) -> u64 {
        self.extras.as_ref().and_then(|e| e.sent_hash).unwrap_or_else(|| dedup_hash(&self.payload))
    }

    /// Returns the timestamp in Unix seconds, as the wire protocol encodes it.
    #[must_use]
    pub const fn timestamp(&self) -> i32 {
        (self.timestamp_ms / 1000) as i32
    }

    /// Returns the timestamp in milliseconds of the steady clock, which does not go backward when the wall clock is set
    /// back.
    #[must_use]
    pub const fn steady_ms(&self) -> u64 {
        self.timestamp_ms.saturating_add_signed(self.drift_ms)
    }

    /// Returns a key that orders messages of different channels by arrival: the time in milliseconds, then the message
    /// id.
    ///
    /// The time is [`Self::steady_ms`]. For imported messages and for those without a `drift_ms`, it is the time in the
    /// message id if that is later. Older server versions did not store `drift_ms`. If they stored a message after the
    /// wall clock was set back, its `timestamp_ms` is too early, and only its id has the steady clock time.
    #[must_use]
    pub fn order_key(&self) -> (u64, i64) {
        let id_time_ms = if self.drift_ms == 0 || self.is_imported() { self.id_time_ms() } else { 0 };
        (self.steady_ms().max(id_time_ms), self.message_id)
    }

    /// Returns the time in the message id, in Unix milliseconds.
    #[must_use]
    pub const fn id_time_ms(&self) -> u64 {
        // The bits above the lowest 22 hold the milliseconds since `ID_EPOCH_MS` (semantics 4.9.1).
        ((self.message_id as u64) >> 22) + ID_EPOCH_MS
    }

    /// Returns `true` if the message has expired at `now_ms` (Unix milliseconds). The server decides through
    /// `AgeClock::has_expired` instead, which also handles wrong clocks.
    #[must_use]
    pub const fn is_expired(&self, now_ms: u64) -> bool {
        self.expire != 0 && self.timestamp_ms.saturating_add((self.expire as u64) * 1000) < now_ms
    }

    /// Returns the bit mask of the optional fields that are present.
    fn field_mask(&self) -> u8 {
        let expire = if self.expire != 0 { EXPIRE } else { 0 };
        let topic = if self.topic.is_empty() { 0 } else { TOPIC };
        let drift = if self.drift_ms != 0 { DRIFT } else { 0 };
        let extras = self.extras.as_ref().map_or(0, |e| e.field_mask());
        expire | topic | drift | extras | if self.stream_no.is_empty() { 0 } else { STREAM_NO }
    }

    /// Appends the encoded row, including its checksum, to `out`.
    pub fn encode(&self, out: &mut Vec<u8>) {
        let start = out.len();
        let field_mask = self.field_mask();
        let silent = if self.is_silent { SILENT } else { 0 };
        let flags = self.flags.0 & !(BY_BACKEND | SILENT) | silent | if self.by_backend { BY_BACKEND } else { 0 };
        out.extend_from_slice(&[FORMAT, flags, self.setting.0, field_mask]);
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

    /// Decodes a log row. `seq` comes from the row's key.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if the checksum is wrong, the format is unknown or the row is malformed.
    pub fn decode(seq: u64, row: &Bytes) -> Result<Self, CorruptRow> {
        Self::read(seq, rows::RowReader::open(row, FORMAT)?)
    }

    /// Decodes consecutive log rows, starting at seq `first`, without verifying their checksums.
    ///
    /// Use this only for rows that this process encoded and has kept in memory.
    ///
    /// # Errors
    ///
    /// Returns [`CorruptRow`] if a row has an unknown format or is malformed.
    pub fn decode_unchecked(first: u64, encoded_rows: &[Bytes]) -> Result<Vec<Self>, CorruptRow> {
        // The rows are usually no longer in the CPU caches. Reading the first byte of each row in a tight loop lets the
        // CPU fetch many rows in parallel.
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
        let flags = r.u8()?;
        let setting = Setting(r.u8()?);
        let field_mask = r.u8()?;
        let record = Self {
            seq,
            flags: Flags(flags & !(BY_BACKEND | SILENT)),
            is_silent: flags & SILENT != 0,
            by_backend: flags & BY_BACKEND != 0,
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
            // `SENT_HASH` and all higher bits belong to `Extras`.
            extras: if field_mask >= SENT_HASH { Extras::decode(field_mask, &mut r)?.into_non_empty() } else { None },
            payload: r.rest(),
        };
        // Reject a non-canonical row, in which an optional field is present but holds its default value.
        if record.field_mask() == field_mask { Ok(record) } else { Err(CorruptRow) }
    }
}

/// Returns the hash that tells a resend from another payload with the same `client_msg_no` (semantics 4.8.3).
///
/// Every replica hashes every message, so each step takes eight bytes. The result is stored and must not change.
#[must_use]
pub fn dedup_hash(payload: &[u8]) -> u64 {
    let mix = |hash: u64, word: u64| {
        let product = u128::from(hash ^ word) * 0x9e37_79b9_7f4a_7c15;
        (product as u64) ^ ((product >> 64) as u64)
    };
    let (words, rest) = payload.as_chunks::<8>();
    let last = rest.iter().fold(0_u64, |word, byte| (word << 8) | u64::from(*byte));
    let seed = mix(0xcbf2_9ce4_8422_2325, payload.len() as u64);
    mix(words.iter().map(|word| u64::from_le_bytes(*word)).fold(seed, mix), last)
}

/// Returns the 64-bit FNV-1a hash of a name or a payload.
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
            by_backend: false,
            is_silent: true,
        }
    }

    #[test]
    fn record_round_trips() {
        let minimal =
            || Record { expire: 0, drift_ms: 0, topic: Text::default(), stream_no: Text::default(), ..sample() };
        let extras = Extras {
            sent_hash: Some(0),
            audience: alloc::vec!["a".into(), "b".into()],
            by_plugin: true,
            imported: true,
            ..Extras::default()
        };
        for r in [sample(), minimal(), Record { extras: extras.into_non_empty(), ..sample() }] {
            let mut row = Vec::new();
            r.encode(&mut row);
            assert!(row.len() <= r.size());
            assert_eq!(Record::decode(7, &Bytes::from(row)), Ok(r));
        }
    }

    #[test]
    fn non_canonical_record_is_rejected() {
        // An optional field that is present but holds its default value is not canonical.
        for (field_mask, field_bytes) in [(EXPIRE, &[0; 4][..]), (DRIFT, &[0; 8])] {
            let mut row = Vec::new();
            Record { expire: 0, drift_ms: 0, topic: Text::default(), stream_no: Text::default(), ..sample() }
                .encode(&mut row);
            row.truncate(row.len() - 4);
            // Byte 3 is `field_mask`, and the first optional field starts at byte 32.
            row[3] = field_mask;
            row.splice(32..32, field_bytes.iter().copied());
            rows::append_checksum(&mut row, 0);
            assert_eq!(Record::decode(7, &Bytes::from(row)), Err(CorruptRow));
        }
        let at_max_timestamp = Record { timestamp_ms: u64::MAX, ..sample() };
        assert!(!at_max_timestamp.is_expired(u64::MAX), "the expiry time must saturate instead of overflowing");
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
    fn dedup_hash_is_stable_and_depends_on_the_length_and_every_bit() {
        assert_eq!(dedup_hash(b"hello, world"), 0x0784_e2d7_84cc_33e4);
        let mut seen = alloc::collections::BTreeSet::new();
        for len in 0..40_usize {
            let zeros = alloc::vec![0_u8; len];
            assert!(seen.insert(dedup_hash(&zeros)));
            for bit in 0..len * 8 {
                let mut payload = zeros.clone();
                payload[bit / 8] = 1 << (bit % 8);
                assert!(seen.insert(dedup_hash(&payload)), "bit {bit} of {len} bytes");
            }
        }
    }

    #[test]
    fn payload_hash_matches_fnv_test_vectors() {
        assert_eq!(payload_hash(b""), 0xcbf2_9ce4_8422_2325);
        assert_eq!(payload_hash(b"a"), 0xaf63_dc4c_8601_ec8c);
    }
}
