//! Checks the channel logs of a slot: each message must be valid and indexed, only deleted messages may be missing, and
//! each log must end at the seq recorded in its head row.
//!
//! The *head row* is the stored summary of a channel's log. A channel is marked as *dirty* while its head row may be
//! out of date. Its log may then extend beyond the end that the head row records.

use super::{SlotChannels, Verifier, rows};
use bytes::{Bytes, BytesMut};
use wukong_api::ids::{ChannelNo, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys;
use wukong_api::store::record::Record;
use wukong_api::store::rows::{MessageLocation, RowFormat};

/// The range of seqs that has been read so far from the current channel log.
#[derive(Clone, Copy)]
struct LogCursor {
    channel_no: u64,
    first: u64,
    last: u64,
}

impl Verifier<'_> {
    pub(super) fn check_channel_logs(&mut self, slot: SlotId, channels: &mut SlotChannels) {
        let mut current: Option<LogCursor> = None;
        self.scan(slot, Family::Log, |verifier, key, value| {
            let (Some(ChannelNo(channel_no)), Some(seq)) = (keys::parse_log_channel_no(key), keys::parse_log_seq(key))
            else {
                return verifier.report_problem(format!("log: the key {} is too short", rows::hex(key)));
            };
            // A follower can receive the tombstone that ends a pruned range before it applies the deletion.
            let awaits_deletion = channels.next_live_seq(channel_no, seq) == seq
                && current.is_none_or(|log| (log.channel_no, log.last + 1) != (channel_no, seq))
                && Record::decode(seq, value).is_ok_and(|record| record.is_tombstone());
            match &mut current {
                Some(log) if log.channel_no == channel_no => {
                    let next_expected = channels.next_live_seq(channel_no, log.last + 1);
                    verifier.expect(seq <= next_expected || awaits_deletion, || {
                        format!(
                            "log: {}: messages {next_expected} to {} are missing",
                            channels.describe_log(slot, channel_no),
                            seq - 1
                        )
                    });
                    log.last = seq;
                }
                _ => {
                    let first = if awaits_deletion { 1 } else { seq };
                    let ended = current.replace(LogCursor { channel_no, first, last: seq });
                    ended.into_iter().for_each(|log| verifier.check_log_end(slot, log, channels));
                }
            }
            verifier.check_message(slot, channel_no, seq, value, channels);
        });
        current.into_iter().for_each(|log| self.check_log_end(slot, log, channels));
        // The scan does not visit empty logs. An empty log is valid only if the channel has no undeleted messages.
        let empty =
            channels.heads.values().filter(|head| !head.has_log && head.row.end.index > head.deleted.prefix_end());
        let problems: Vec<String> = empty
            .map(|head| {
                let channel_no = head.row.channel_no.0;
                let end = head.row.end.index;
                format!("log: {}: expected {end} messages, but found none", channels.describe_log(slot, channel_no))
            })
            .collect();
        problems.into_iter().for_each(|text| self.report_problem(text));
    }

    /// Checks the encoding of one message, and that its index rows exist.
    fn check_message(&mut self, slot: SlotId, channel_no: u64, seq: u64, value: &Bytes, channels: &SlotChannels) {
        let Ok(record) = Record::decode(seq, value) else {
            return self.report_problem(format!(
                "log: {}: the checksum or format of message {seq} is wrong",
                channels.describe_log(slot, channel_no)
            ));
        };
        // A tombstone is an empty entry that replaces a pruned message, so it has no index rows.
        if record.is_tombstone() {
            return;
        }
        let name = || channels.describe_log(slot, channel_no);
        let location = self.get(Family::Index, &keys::message_id(slot, record.message_id));
        let location = location.map(|row| MessageLocation::decode(&row));
        // A corrupt index row is reported by the scan of the `index` column family.
        let found = matches!(&location, Some(Ok(p)) if p.channel_no.0 == channel_no && p.seq == seq)
            || matches!(location, Some(Err(_)));
        self.expect(found, || {
            format!("index: {}: message {seq} cannot be found by its id {}", name(), record.message_id)
        });
        // A message with an audience is visible only to certain users. It needs one audience row in the index for each
        // of them, and one that marks the message as restricted.
        if let Some(head) = channels.heads.get(&channel_no).filter(|_| !record.audience().is_empty()) {
            let has_audience_rows = keys::audience_keys(slot, ChannelNo(channel_no), &record)
                .all(|key| self.get(Family::Index, &key).is_some());
            self.expect(has_audience_rows, || format!("index: {}: message {seq} is missing an audience row", name()));
            self.expect(seq <= head.row.audience_to, || {
                format!("raft: {}: the head does not record that message {seq} has an audience", name())
            });
        }
        // A dedup row maps a sender and a `client_msg_no` to the stored message. Several imported messages may share
        // one dedup row, and deleting one of those messages may have removed the row. Imported messages therefore do
        // not need a dedup row.
        let needs_dedup_row = !record.client_msg_no.is_empty() && !record.is_imported();
        if needs_dedup_row && channels.next_live_seq(channel_no, seq) == seq {
            let mut key = BytesMut::new();
            keys::dedup_into(&mut key, slot, ChannelNo(channel_no), &record.from_uid, &record.client_msg_no);
            let exists = self.get(Family::Index, &key).is_some();
            self.expect(exists, || {
                format!("index: {}: message {seq} has no dedup row, so a retry would store a duplicate", name())
            });
        }
    }

    /// Checks the first and last seq of a completely scanned log against its head row.
    fn check_log_end(&mut self, slot: SlotId, log: LogCursor, channels: &mut SlotChannels) {
        self.count("logs");
        let LogCursor { channel_no, first, last } = log;
        let name = channels.describe_log(slot, channel_no);
        let Some(head) = channels.heads.get_mut(&channel_no) else {
            return self.report_problem(format!("log: {name}: no channel has this number"));
        };
        head.has_log = true;
        let end = head.row.end.index;
        let dirty = head.dirty;
        let deleted_up_to = head.deleted.prefix_end();
        let next_expected = head.deleted.first_outside(last + 1);
        self.expect(first <= deleted_up_to + 1, || {
            format!("log: {name}: messages {} to {} are missing", deleted_up_to + 1, first - 1)
        });
        self.expect(next_expected > end, || format!("log: {name}: messages {next_expected} to {end} are missing"));
        self.expect(dirty || last <= end, || {
            format!(
                "raft: {name}: the channel is not dirty and its head row ends at {end}, but the last message is {last}"
            )
        });
    }
}

impl SlotChannels {
    /// Returns the first seq at or after `seq` that is not deleted in the channel.
    pub(super) fn next_live_seq(&self, channel_no: u64, seq: u64) -> u64 {
        self.heads.get(&channel_no).map_or(seq, |head| head.deleted.first_outside(seq))
    }

    /// Describes a channel log for use in the text of a reported problem.
    fn describe_log(&self, slot: SlotId, channel_no: u64) -> String {
        match self.heads.get(&channel_no) {
            Some(head) => {
                format!(
                    "channel {} (type {}), slot {slot}, channel number {channel_no}",
                    head.channel.id, head.channel.kind
                )
            }
            None => format!("channel number {channel_no}, slot {slot}"),
        }
    }
}
