//! Rebuilds the rows that describe one channel's log from the readable rows and messages.

use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;
use wukong_api::ids::{ChannelKey, ChannelNo, Epoch, Position, SlotId};
use wukong_api::limits::{APPEND_ENTRIES_MAX, HEAD_INTERVAL_ENTRIES};
use wukong_api::store::limits::UNCOUNTED_RUNS_MAX;
use wukong_api::store::retention::{Deletions, SeqSet};
use wukong_api::store::rows::{ChannelHead, Counter, EpochMarkerRow, GenerationRow, RowFormat};
use wukong_api::store::{Family, Record, keys};

/// The rows of a slot's tables, keyed by column family number and key.
pub type TableRows = BTreeMap<(u8, Bytes), Bytes>;

/// The readable data of one channel.
#[derive(Default)]
pub struct ChannelSalvage {
    /// The channel's id and type, or `None` if both its generation row and its head row are lost.
    pub key: Option<ChannelKey>,
    pub generation_row: Option<GenerationRow>,
    pub head: Option<ChannelHead>,
    /// Whether the log may extend beyond the end in `head`.
    pub is_dirty: bool,
    /// Whether a message that will be restored was edited or recalled.
    pub has_updates: bool,
    /// Whether reactions to messages of the log are salvaged.
    pub has_reactions: bool,
    /// The highest seq that may be restored, or `None` if there is no limit. Higher seqs may have been deleted.
    pub trusted_to: Option<u64>,
    /// The highest seq that is known to have been used, even if the message itself is lost.
    pub listed_to: u64,
    /// The index of the last entry before each epoch.
    pub epoch_markers: BTreeMap<Epoch, u64>,
    /// The seq of each sender's last message, keyed by the key of the sender row.
    pub senders: BTreeMap<Bytes, u64>,
    /// The seqs of the messages that will be restored.
    present: Vec<Range<u64>>,
    /// The seqs of the silent messages among them.
    silent: Vec<Range<u64>>,
}

fn push_seq(runs: &mut Vec<Range<u64>>, seq: u64) {
    match runs.last_mut() {
        Some(run) if run.end == seq => run.end += 1,
        _ => runs.push(seq..seq + 1),
    }
}

impl ChannelSalvage {
    /// Records a readable message. Returns whether the message may be restored.
    pub fn add_message(&mut self, slot: SlotId, channel_no: ChannelNo, record: &Record) -> bool {
        let seq = record.seq;
        self.listed_to = self.listed_to.max(seq);
        if self.key.is_none() || self.trusted_to.is_some_and(|trusted_to| seq > trusted_to) {
            return false;
        }
        push_seq(&mut self.present, seq);
        if record.is_silent {
            push_seq(&mut self.silent, seq);
        }
        let marker = self.epoch_markers.entry(record.epoch).or_insert(u64::MAX);
        *marker = seq.saturating_sub(1).min(*marker);
        if !record.is_tombstone() {
            let last_seq = self.senders.entry(keys::sender(slot, channel_no, &record.from_uid)).or_default();
            *last_seq = seq.max(*last_seq);
        }
        true
    }

    /// Returns the seqs of the messages that will be restored.
    pub fn present_seqs(&self) -> SeqSet {
        self.present.iter().cloned().collect()
    }

    /// Returns an upper bound on the channel's last seq. `unlisted` is the number of the slot's messages whose channel
    /// and seq are unknown.
    pub fn last_seq_bound(&self, unlisted: u64) -> u64 {
        let known = self.head.as_ref().map_or(0, |head| head.end.index).max(self.listed_to);
        match &self.head {
            Some(_) if !self.is_dirty => known,
            Some(head) => {
                (head.end.index + HEAD_INTERVAL_ENTRIES + APPEND_ENTRIES_MAX as u64).clamp(known, known + unlisted)
            }
            None => known + unlisted,
        }
    }

    /// Adds the channel's rows to `rows`, with every missing message marked as deleted. Returns the seqs of the missing
    /// messages that were not deleted before.
    pub fn write_rows(mut self, (slot, generation): (SlotId, u64), unlisted: u64, rows: &mut TableRows) -> SeqSet {
        let Some(key) = self.key.clone() else { return SeqSet::default() };
        let deletions_key = keys::deletions(slot, generation);
        let stored = rows.get(&(Family::Meta as u8, deletions_key.clone())).and_then(|row| Deletions::decode(row).ok());
        let mut deletions = stored.unwrap_or_else(|| Deletions::empty(&key));
        // The packs omit deleted messages, so the unlisted messages may all follow the last deleted seq.
        self.listed_to = self.listed_to.max(deletions.seqs.last());
        let last_seq = self.last_seq_bound(unlisted);
        let all_seqs = SeqSet::from_iter(std::iter::once(1..last_seq + 1));
        let lost = all_seqs.difference(&self.present_seqs().union(&deletions.seqs), last_seq);
        deletions.seqs = deletions.seqs.union(&lost);
        deletions.has_reactions |= self.has_reactions;
        if deletions.has_reactions {
            deletions.unswept.clone_from(&deletions.seqs);
        }
        // Reads look for edits and recalls only in a log that has a `Deletions` row.
        let channel_no = ChannelNo(generation);
        let has_deletions = deletions.seqs.last() > 0 || self.has_updates || deletions.has_reactions;
        let mut put = |family: Family, key: &[u8], value: Bytes| {
            rows.insert((family as u8, Bytes::copy_from_slice(key)), value);
        };
        if has_deletions {
            put(Family::Meta, &deletions_key, deletions.to_bytes());
        }
        let head = self.rebuild_head(generation, last_seq);
        let new = GenerationRow { generation, is_from_backup: true, ..GenerationRow::default() };
        let needs_sweep = deletions.unswept.last() > 0;
        let generation_row = GenerationRow { has_deletions, needs_sweep, ..self.generation_row.take().unwrap_or(new) };
        put(Family::Meta, &keys::generation_row(slot, &key), generation_row.to_bytes());
        if self.head.is_none() && last_seq == 0 {
            // The channel has no log.
            return lost;
        }
        put(Family::Raft, &keys::head(slot, &key), head.to_bytes());
        if self.is_dirty || head.distributed < last_seq {
            put(Family::Raft, &keys::dirty(slot, &key), Bytes::new());
        }
        self.epoch_markers.entry(head.end.epoch).or_insert(last_seq);
        for (epoch, at) in self.epoch_markers.into_iter().filter(|(epoch, _)| epoch.0 > 0) {
            put(Family::EpochMarkers, &keys::epoch_marker(slot, channel_no, epoch), EpochMarkerRow { at }.to_bytes());
        }
        self.senders.into_iter().for_each(|(key, value)| put(Family::Index, &key, Counter { value }.to_bytes()));
        lost
    }

    /// Returns a head row for a log that ends at `last_seq`.
    fn rebuild_head(&self, generation: u64, last_seq: u64) -> ChannelHead {
        let head = self.head.clone().unwrap_or_else(|| {
            let end_epoch = self.epoch_markers.keys().last().copied().unwrap_or(Epoch(1));
            ChannelHead {
                channel_no: ChannelNo(generation),
                generation,
                epoch: end_epoch,
                end: Position { epoch: end_epoch, index: last_seq },
                // Do not deliver the whole log again.
                distributed: last_seq,
                // Any message may have an audience, so reads must check each one.
                audience_to: last_seq,
                ..ChannelHead::default()
            }
        });
        // A log may have holes only below its high watermark, and a redelivery must end at a row. All replicas restore
        // the same entries, so every entry counts as committed.
        let distributed = if self.present_seqs().contains(last_seq) { head.distributed } else { last_seq };
        let expiring_to = if head.hw < last_seq { last_seq } else { head.expiring_to };
        // Above its high watermark, the stored row may lack silent messages or list truncated ones.
        let mut silent: SeqSet = self.silent.iter().cloned().collect();
        silent.keep_newest_runs(UNCOUNTED_RUNS_MAX, last_seq);
        let end = Position { index: last_seq, ..head.end };
        ChannelHead { end, hw: last_seq, distributed, expiring_to, silent, ..head }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn silent_seqs_come_from_the_messages() {
        let mut head = ChannelHead::default();
        head.record_silence(2, true, 0);
        let key = Some(ChannelKey { id: "g".into(), kind: 2 });
        let mut channel = ChannelSalvage { key, head: Some(head), ..ChannelSalvage::default() };
        for seq in [3, 1, 2] {
            channel.add_message(SlotId(0), ChannelNo(7), &Record { seq, is_silent: seq != 2, ..Record::default() });
        }
        assert_eq!(channel.rebuild_head(7, 3).silent.runs(), [1..2, 3..4]);
    }

    #[test]
    fn unlisted_messages_after_deleted_seqs_count_as_lost() {
        let (slot, key) = (SlotId(0), ChannelKey { id: "g".into(), kind: 2 });
        let deletions = Deletions { seqs: std::iter::once(1..1_001).collect(), ..Deletions::empty(&key) };
        let mut rows = TableRows::from([((Family::Meta as u8, keys::deletions(slot, 7)), deletions.to_bytes())]);
        let channel = ChannelSalvage { key: Some(key), ..ChannelSalvage::default() };
        let lost = channel.write_rows((slot, 7), 10, &mut rows);
        assert_eq!(Vec::from_iter(lost.runs().iter().cloned().flatten()), Vec::from_iter(1_001..=1_010_u64));
    }
}
