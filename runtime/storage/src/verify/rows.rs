//! Rows of one kind, each judged by itself and by what it names: `raft`, `meta`, `marks`, `index`.

use super::{Channels, Check, Head};
use bytes::Bytes;
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::record::Record;
use wukong_api::store::retention::{Deletions, SeqSet};
use wukong_api::store::rows::{Applied, ChannelHead, Counter, DedupRow, Format, Hint, Mark, Place, Row};
use wukong_api::tables::Command;
use wukong_api::tables::registry::Table;

/// A slot's own log, as it was met.
#[derive(Default)]
pub(super) struct SlotLog {
    base: u64,
    first: Option<u64>,
    last: u64,
    applied: u64,
    snapshot_aside: bool,
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

/// The number at the end of a key.
fn number(key: &[u8], at: usize) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(at..at + 8)?.try_into().ok()?))
}

impl Check<'_> {
    /// Decodes a row; one that cannot be is a problem.
    fn decode<R: Format>(&mut self, what: &str, family: Family, key: &[u8], value: &Bytes) -> Option<R> {
        let row = R::decode(value);
        self.expect(row.is_ok(), || {
            format!("{}: {what}, key {}: its checksum or format is wrong", family.name(), hex(key))
        });
        row.ok()
    }

    /// A row of which its own form is all there is to judge.
    pub(super) fn row(&mut self, slot: SlotId, family: Family, key: &[u8], value: &Bytes) {
        let Some(table) = Table::of(family, key) else {
            self.count("others");
            let sound = value.is_empty() || Row::open(value, value[0]).is_ok();
            return self.expect(sound, || format!("{}: key {}: its checksum is wrong", family.name(), hex(key)));
        };
        self.count(table.name);
        self.expect((table.again)(key, value).is_some(), || {
            let (family, rows) = (family.name(), table.name);
            format!("{family}: a row of the {rows} of slot {slot}, key {}: its checksum or format is wrong", hex(key))
        });
    }

    pub(super) fn raft_row(
        &mut self,
        slot: SlotId,
        key: &[u8],
        value: &Bytes,
        channels: &mut Channels,
        own: &mut SlotLog,
    ) {
        const FAMILY: Family = Family::Raft;
        match (key.get(2).copied(), slot == NODE_SLOT) {
            (Some(table::ENTRY), false) => self.entry(slot, key, value, own),
            (Some(table::HINT), false) => {
                self.count("hints");
                if let Some(hint) = self.decode::<Hint>(&format!("hint of slot {slot}"), FAMILY, key, value) {
                    own.base = hint.base.index;
                }
            }
            (Some(table::HEAD), false) => self.head(slot, key, value, channels),
            (Some(table::DOOMED), false) => {
                self.count("doomed logs");
                match keys::parse_doomed(&Bytes::copy_from_slice(key)) {
                    Some(no) => {
                        channels.doomed.insert(no.0);
                    }
                    None => self.problem(format!("raft: the key {} of a doomed log is too short", hex(key))),
                }
            }
            (byte, _) => {
                own.snapshot_aside |= byte == Some(table::SNAPSHOT);
                self.row(slot, FAMILY, key, value);
            }
        }
    }

    fn head(&mut self, slot: SlotId, key: &[u8], value: &Bytes, channels: &mut Channels) {
        self.count("channels");
        let Some(channel) = keys::parse_channel(&Bytes::copy_from_slice(key)) else {
            return self.problem(format!("raft: the key {} names no channel", hex(key)));
        };
        let (id, kind) = (&channel.id, channel.kind);
        let what = format!("head of channel {id} (type {kind}), slot {slot}");
        let Some(row) = self.decode::<ChannelHead>(&what, Family::Raft, key, value) else { return };
        let (end, hw, distributed) = (row.end.index, row.hw, row.distributed);
        self.expect(hw <= end && distributed <= hw, || {
            format!("raft: {what}: it ends at {end}, {hw} are committed and {distributed} distributed, which cannot be")
        });
        let no = row.channel_no.0;
        let taken =
            channels.heads.insert(no, Head { channel, row, dirty: false, deleted: SeqSet::default(), met: false });
        if let Some(other) = taken {
            self.problem(format!("raft: {what}: its number {no} is that of channel {} too", other.channel.id));
        }
    }

    /// Marks the channels that may hold more than their heads say.
    pub(super) fn dirty(&mut self, slot: SlotId, channels: &mut Channels) {
        for head in channels.heads.values_mut() {
            head.dirty = self.get(Family::Raft, &keys::dirty(slot, &head.channel)).is_some();
        }
    }

    /// Notes which messages may have been pruned. While a snapshot takes the place of the slot's rows, any may that was handed on.
    pub(super) fn deletions(&mut self, slot: SlotId, channels: &mut Channels, own: &SlotLog) {
        for head in channels.heads.values_mut() {
            let row = self.get(Family::Meta, &keys::deletions(slot, head.row.generation));
            let known = row.and_then(|row| Deletions::decode(&row).ok()).map(|row| row.seqs).unwrap_or_default();
            let any = 1..head.row.distributed.saturating_add(1);
            head.deleted = if own.snapshot_aside { std::iter::once(any).collect() } else { known };
        }
    }

    fn entry(&mut self, slot: SlotId, key: &[u8], value: &Bytes, own: &mut SlotLog) {
        self.count("slot entries");
        let Some(index) = number(key, 3) else {
            return self.problem(format!("raft: the key {} of an entry is too short", hex(key)));
        };
        self.expect(Command::from_entry(value).is_ok(), || {
            format!("raft: entry {index} of slot {slot}: its checksum or format is wrong")
        });
        if own.first.is_some() {
            let before = own.last;
            self.expect(index == before + 1, || {
                format!("raft: slot {slot}: entries {} to {} are missing", before + 1, index - 1)
            });
        }
        own.first.get_or_insert(index);
        own.last = index;
    }

    /// The slot's log by what else is known of it.
    pub(super) fn slot_log(&mut self, slot: SlotId, own: &SlotLog) {
        if slot == NODE_SLOT || own.snapshot_aside {
            return;
        }
        let SlotLog { base, first, last, applied, .. } = *own;
        if let Some(first) = first {
            self.expect(first == base + 1, || {
                format!("raft: the log of slot {slot} begins after entry {base}, but its first entry is {first}")
            });
        }
        let end = last.max(base);
        self.expect((base..=end).contains(&applied), || {
            format!("meta: slot {slot} has applied entry {applied}, but its log goes from {base} to {end}")
        });
    }

    pub(super) fn meta_row(&mut self, slot: SlotId, key: &[u8], value: &Bytes, own: &mut SlotLog) {
        if key.get(2) != Some(&table::APPLIED) {
            return self.row(slot, Family::Meta, key, value);
        }
        self.count("applied");
        if let Some(row) = self.decode::<Applied>(&format!("applied index of slot {slot}"), Family::Meta, key, value) {
            own.applied = row.index;
        }
    }

    pub(super) fn mark_row(&mut self, slot: SlotId, key: &[u8], value: &Bytes, channels: &Channels) {
        self.count("marks");
        let Some(ChannelNo(no)) = keys::parse_log_no(key) else {
            return self.problem(format!("marks: the key {} is too short", hex(key)));
        };
        let what = format!("mark of the log with number {no}, slot {slot}");
        let mark = self.decode::<Mark>(&what, Family::Marks, key, value);
        if channels.doomed.contains(&no) {
            return;
        }
        match channels.heads.get(&no) {
            None => self.problem(format!("marks: {what}: no channel has this number")),
            Some(head) => {
                let (end, dirty) = (head.row.end.index, head.dirty);
                self.expect(dirty || mark.is_none_or(|m| m.at <= end), || {
                    format!("marks: {what}: an epoch begins behind the end of the log, which is {end}")
                });
            }
        }
    }

    pub(super) fn index_row(&mut self, slot: SlotId, key: &[u8], value: &Bytes, channels: &Channels) {
        const FAMILY: Family = Family::Index;
        let by_channel = number(key, 3).unwrap_or_default();
        match key.get(2).copied() {
            Some(table::DEDUP) => {
                self.count("dedup rows");
                let what = format!("dedup row of the log with number {by_channel}, slot {slot}");
                let Some(row) = self.decode::<DedupRow>(&what, FAMILY, key, value) else { return };
                if !channels.doomed.contains(&by_channel) {
                    let id = row.message_id;
                    self.points_at(slot, by_channel, row.seq, &what, |record| record.message_id == id);
                }
            }
            Some(table::MESSAGE_ID) => {
                self.count("message ids");
                let id = by_channel as i64;
                let what = format!("place of message id {id}, slot {slot}");
                let Some(row) = self.decode::<Place>(&what, FAMILY, key, value) else { return };
                self.points_at(slot, row.channel_no.0, row.seq, &what, |record| record.message_id == id);
            }
            Some(table::SENDER) => {
                self.count("senders");
                let sender = key.get(11..).unwrap_or_default();
                let uid = String::from_utf8_lossy(sender);
                let what = format!("last message of sender {uid} in the log with number {by_channel}, slot {slot}");
                let Some(row) = self.decode::<Counter>(&what, FAMILY, key, value) else { return };
                if !channels.doomed.contains(&by_channel) && channels.due(by_channel, row.value) == row.value {
                    self.points_at(slot, by_channel, row.value, &what, |record| record.from_uid.as_bytes() == sender);
                }
            }
            Some(table::AUDIENCE) if !channels.doomed.contains(&by_channel) => {
                self.row(slot, FAMILY, key, value);
                let (uid, seq) = keys::parse_audience(key).unwrap_or_default();
                let what = format!("audience row of {:?}, slot {slot}", String::from_utf8_lossy(uid));
                let names = |record: &Record| record.viewers().any(|viewer| uid.is_empty() || viewer.as_bytes() == uid);
                self.points_at(slot, by_channel, seq, &what, names);
            }
            _ => self.row(slot, FAMILY, key, value),
        }
    }

    /// An index row names a message that must be there, and be the one that is meant.
    fn points_at(&mut self, slot: SlotId, no: u64, seq: u64, what: &str, is_meant: impl FnOnce(&Record) -> bool) {
        let found = self.get(Family::Log, &keys::log(slot, ChannelNo(no), seq));
        match found.map(|row| Record::decode(seq, &row)) {
            None => self.problem(format!("index: {what}: message {seq} of the log with number {no} is not there")),
            // Told where the log is read.
            Some(Err(_)) => {}
            Some(Ok(record)) => self.expect(is_meant(&record), || {
                format!("index: {what}: message {seq} of the log with number {no} is another one")
            }),
        }
    }
}
