//! Checks the rows in the `raft`, `meta`, `marks` (epoch markers) and `index` column families: each row's encoding, and
//! its references to other rows.
//!
//! A key starts with the slot (2 bytes). In `raft`, `meta` and `index`, byte 2 identifies the table. In the tables that
//! this module parses directly, bytes 3 to 10 hold a log index, a channel number or a message ID.

use super::{HeadEntry, SlotChannels, Verifier};
use bytes::Bytes;
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, NODE_SLOT, table};
use wukong_api::store::record::Record;
use wukong_api::store::retention::{Deletions, SeqSet};
use wukong_api::store::rows::{
    AppliedIndex, ChannelHead, CommitHint, Counter, DedupRow, EpochMarkerRow, LogIdentity, MessageLocation, RowFormat,
    RowReader,
};
use wukong_api::tables::Command;
use wukong_api::tables::Table;

/// The state of a slot's Raft log, collected during the scan.
#[derive(Default)]
pub(super) struct SlotLog {
    /// The index of the last entry that was removed from the start of the log. The log must start at `base + 1`.
    base: u64,
    /// The index of the first entry found, or `None` if the log is empty.
    first: Option<u64>,
    /// The index of the last entry found, or 0 if the log is empty.
    last: u64,
    /// The index of the last entry that was applied to the slot's rows.
    applied: u64,
    /// Whether a Raft snapshot is being installed. If so, the slot's rows may be inconsistent.
    has_staged_snapshot: bool,
}

pub(super) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|b| format!("{b:02x}")).collect()
}

/// Reads a big-endian `u64` at `offset` in `key`.
fn read_u64(key: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_be_bytes(key.get(offset..offset + 8)?.try_into().ok()?))
}

impl Verifier<'_> {
    /// Decodes a row. If that fails, reports a problem and returns `None`.
    fn decode<R: RowFormat>(&mut self, description: &str, family: Family, key: &[u8], value: &Bytes) -> Option<R> {
        let row = R::decode(value);
        self.expect(row.is_ok(), || {
            format!("{}: {description}, key {}: its checksum or format is wrong", family.name(), hex(key))
        });
        row.ok()
    }

    /// Checks only the checksum and encoding of a row.
    pub(super) fn check_row(&mut self, slot: SlotId, family: Family, key: &[u8], value: &Bytes) {
        let Some(table) = Table::for_key(family, key) else {
            let is_valid = value.is_empty() || RowReader::open(value, value[0]).is_ok();
            return self.expect(is_valid, || format!("{}: key {}: its checksum is wrong", family.name(), hex(key)));
        };
        self.expect((table.reencode)(key, value).is_some(), || {
            let family = family.name();
            let rows = table.name;
            format!("{family}: row in table `{rows}` of slot {slot}, key {}: its checksum or format is wrong", hex(key))
        });
    }

    pub(super) fn check_raft_row(
        &mut self,
        slot: SlotId,
        key: &[u8],
        value: &Bytes,
        channels: &mut SlotChannels,
        slot_log: &mut SlotLog,
    ) {
        const FAMILY: Family = Family::Raft;
        match (key.get(2).copied(), slot == NODE_SLOT) {
            (Some(table::ENTRY), false) => self.check_entry(slot, key, value, slot_log),
            (Some(table::COMMIT_HINT), false) => {
                self.check_row(slot, FAMILY, key, value);
                slot_log.base = CommitHint::decode(value).map_or(0, |hint| hint.base.index);
            }
            (Some(table::HEAD), false) => self.check_head(slot, key, value, channels),
            (table_id, _) => {
                slot_log.has_staged_snapshot |= table_id == Some(table::SNAPSHOT);
                self.check_row(slot, FAMILY, key, value);
            }
        }
    }

    /// Checks a channel's head row (the stored summary of its log), and adds it to `channels`.
    fn check_head(&mut self, slot: SlotId, key: &[u8], value: &Bytes, channels: &mut SlotChannels) {
        let Some(channel) = keys::parse_channel(&Bytes::copy_from_slice(key)) else {
            return self.report_problem(format!("raft: the key {} is not a valid channel key", hex(key)));
        };
        let id = &channel.id;
        let kind = channel.kind;
        let description = format!("head of channel {id} (type {kind}), slot {slot}");
        let Some(row) = self.decode::<ChannelHead>(&description, Family::Raft, key, value) else { return };
        self.expect(ChannelHead::decode_with_checkpoint(value).is_ok(), || {
            format!("raft: {description}: its epoch markers do not match the end of the log")
        });
        let end = row.end.index;
        let hw = row.hw;
        let distributed = row.distributed;
        self.expect(hw <= end && distributed <= hw, || {
            format!(
                "raft: {description}: expected distributed ({distributed}) <= high watermark ({hw}) <= log end \
                 ({end})"
            )
        });
        let channel_no = row.channel_no.0;
        let duplicate = channels
            .heads
            .insert(channel_no, HeadEntry { channel, row, dirty: false, deleted: SeqSet::default(), has_log: false });
        if let Some(other) = duplicate {
            self.report_problem(format!(
                "raft: {description}: channel number {channel_no} is also used by channel {}",
                other.channel.id
            ));
        }
    }

    /// Loads the dirty flag of each channel. The flag means that the head row may be out of date, so the log may extend
    /// beyond the end that the head row records.
    pub(super) fn load_dirty_flags(&mut self, slot: SlotId, channels: &mut SlotChannels) {
        for head in channels.heads.values_mut() {
            head.dirty = self.get(Family::Raft, &keys::dirty(slot, &head.channel)).is_some();
        }
    }

    /// Loads the deleted seqs of each channel. The rows of these messages may have been pruned, so they may be missing
    /// from the log.
    ///
    /// While a Raft snapshot is replacing the slot's rows, the stored deletions are unreliable. All messages up to the
    /// `distributed` watermark (the seq up to which messages have been pushed to their recipients) are then treated as
    /// deleted.
    pub(super) fn load_deletions(&mut self, slot: SlotId, channels: &mut SlotChannels, slot_log: &SlotLog) {
        for head in channels.heads.values_mut() {
            let row = self.get(Family::Meta, &keys::deletions(slot, head.row.generation));
            let recorded = row.and_then(|row| Deletions::decode(&row).ok()).map(|row| row.seqs).unwrap_or_default();
            let distributed_range = 1..head.row.distributed.saturating_add(1);
            head.deleted =
                if slot_log.has_staged_snapshot { std::iter::once(distributed_range).collect() } else { recorded };
        }
    }

    /// Checks that an entry of the slot's Raft log can be decoded and directly follows the previous entry.
    fn check_entry(&mut self, slot: SlotId, key: &[u8], value: &Bytes, slot_log: &mut SlotLog) {
        let Some(index) = read_u64(key, 3) else {
            return self.report_problem(format!("raft: the key {} of an entry is too short", hex(key)));
        };
        let entry = Command::from_entry(value);
        self.expect(entry.is_ok(), || format!("raft: entry {index} of slot {slot}: its checksum or format is wrong"));
        if matches!(entry, Ok((_, Command::Config(_)))) {
            let has_config = self.get(Family::Raft, &keys::slot_config(slot, index)).is_some();
            self.expect(has_config, || format!("raft: entry {index} of slot {slot}: its configuration is missing"));
        }
        if slot_log.first.is_some() {
            let previous = slot_log.last;
            self.expect(index == previous + 1, || {
                format!("raft: slot {slot}: entries {} to {} are missing", previous + 1, index - 1)
            });
        }
        slot_log.first.get_or_insert(index);
        slot_log.last = index;
    }

    /// Checks the bounds of the slot's Raft log against its base and its applied index.
    pub(super) fn check_slot_log(&mut self, slot: SlotId, slot_log: &SlotLog) {
        if slot == NODE_SLOT || slot_log.has_staged_snapshot {
            return;
        }
        let SlotLog { base, first, last, applied, .. } = *slot_log;
        if let Some(first) = first {
            self.expect(first == base + 1, || {
                format!("raft: the log of slot {slot} should start after entry {base}, but its first entry is {first}")
            });
        }
        let end = last.max(base);
        self.expect((base..=end).contains(&applied), || {
            format!("meta: the applied index {applied} of slot {slot} is outside its log range {base} to {end}")
        });
    }

    pub(super) fn check_meta_row(&mut self, slot: SlotId, key: &[u8], value: &Bytes, slot_log: &mut SlotLog) {
        self.check_row(slot, Family::Meta, key, value);
        if key.get(2) == Some(&table::APPLIED) {
            slot_log.applied = AppliedIndex::decode(value).map_or(0, |row| row.index);
        }
    }

    pub(super) fn check_epoch_marker_row(&mut self, slot: SlotId, key: &[u8], value: &Bytes, channels: &SlotChannels) {
        let Some(ChannelNo(channel_no)) = keys::parse_log_channel_no(key) else {
            return self.report_problem(format!("marks: the key {} is too short", hex(key)));
        };
        let description = format!("epoch marker of channel number {channel_no}, slot {slot}");
        let marker = self.decode::<EpochMarkerRow>(&description, Family::EpochMarkers, key, value);
        match channels.heads.get(&channel_no) {
            None => self.report_problem(format!("marks: {description}: no channel has this number")),
            Some(head) => {
                let end = head.row.end.index;
                let dirty = head.dirty;
                self.expect(dirty || marker.is_none_or(|m| m.at <= end), || {
                    format!("marks: {description}: the epoch starts after the end of the log ({end})")
                });
            }
        }
    }

    pub(super) fn check_index_row(&mut self, slot: SlotId, key: &[u8], value: &Bytes, channels: &SlotChannels) {
        const FAMILY: Family = Family::Index;
        // The channel number, or the message ID in the `MESSAGE_ID` table.
        let key_id = read_u64(key, 3).unwrap_or_default();
        match key.get(2).copied() {
            Some(table::DEDUP) => {
                let description = format!("dedup row of channel number {key_id}, slot {slot}");
                let Some(row) = self.decode::<DedupRow>(&description, FAMILY, key, value) else { return };
                let id = row.message_id;
                self.check_index_target(slot, key_id, row.seq, &description, |record| record.message_id == id);
            }
            Some(table::MESSAGE_ID) => {
                let id = key_id as i64;
                let description = format!("location of message id {id}, slot {slot}");
                let Some(row) = self.decode::<MessageLocation>(&description, FAMILY, key, value) else { return };
                // A row repair has deleted this log.
                if !channels.heads.contains_key(&row.channel_no.0)
                    && self.get(FAMILY, &keys::log_identity(slot, row.channel_no))
                        == Some(LogIdentity::default().to_bytes())
                {
                    return;
                }
                self.check_index_target(slot, row.channel_no.0, row.seq, &description, |record| {
                    record.message_id == id
                });
            }
            Some(table::SENDER) => {
                let sender = key.get(11..).unwrap_or_default();
                let uid = String::from_utf8_lossy(sender);
                let description = format!("last message of sender {uid} in channel number {key_id}, slot {slot}");
                let Some(row) = self.decode::<Counter>(&description, FAMILY, key, value) else { return };
                if channels.next_live_seq(key_id, row.value) == row.value {
                    self.check_index_target(slot, key_id, row.value, &description, |record| {
                        record.from_uid.as_bytes() == sender
                    });
                }
            }
            Some(table::AUDIENCE) => {
                self.check_row(slot, FAMILY, key, value);
                let (uid, seq) = keys::parse_audience(key).unwrap_or_default();
                let description = format!("audience row of {:?}, slot {slot}", String::from_utf8_lossy(uid));
                // An audience row names one user who may see a restricted message. The row with an empty uid only marks
                // the message as restricted, so it is valid if the message has any viewer.
                let is_viewer =
                    |record: &Record| record.viewers().any(|viewer| uid.is_empty() || viewer.as_bytes() == uid);
                self.check_index_target(slot, key_id, seq, &description, is_viewer);
            }
            _ => self.check_row(slot, FAMILY, key, value),
        }
    }

    /// Checks the target of an index row: message `seq` must exist and satisfy `is_expected`.
    fn check_index_target(
        &mut self,
        slot: SlotId,
        channel_no: u64,
        seq: u64,
        description: &str,
        is_expected: impl FnOnce(&Record) -> bool,
    ) {
        let found = self.get(Family::Log, &keys::log(slot, ChannelNo(channel_no), seq));
        match found.map(|row| Record::decode(seq, &row)) {
            None => self.report_problem(format!(
                "index: {description}: message {seq} of channel number {channel_no} does not exist"
            )),
            // A corrupt message is reported by the scan of the `log` column family.
            Some(Err(_)) => {}
            Some(Ok(record)) => self.expect(is_expected(&record), || {
                format!(
                    "index: {description}: message {seq} of channel number {channel_no} does not match the index row"
                )
            }),
        }
    }
}
