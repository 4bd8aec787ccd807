//! Checks that the indexes on a disk are consistent with its channel logs: every message has its index rows, and there
//! are no other index rows.
//!
//! There are five kinds of index rows:
//! - An *identity row* names the channel of a log.
//! - An *id row* maps a message ID to the message's log and seq.
//! - A *dedup row* maps a sender and a `client_msg_no` to the message, so that a resend is detected.
//! - An *audience row* marks a message as restricted to certain users, or allows one user to see that message.
//! - A *sender row* holds the seq of the last message that a user sent to a channel.
//!
//! A channel's *head row* summarizes its log. The channel is *dirty* while its head row may be behind the log.

use super::World;
use super::ground_truth::{channel_head, channel_log, channels_on_disk};
use super::triggers::slot_of_key;
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use bytes::Bytes;
use std::collections::BTreeMap;
use wukong_core::ids::slot_of;
use wukong_core::store::rows::{Counter, DedupRow, LogIdentity, MessageLocation, RowFormat};
use wukong_core::store::{Family, keys};

/// The messages of one sender in one channel log.
#[derive(Debug, Default)]
struct SenderSeqs {
    seqs: Vec<u64>,
    /// The lowest seq that the sender row may hold. While the channel is dirty, the sender row need not reflect
    /// messages above the head row's high watermark, because the server reads those messages again when it loads the
    /// channel.
    min_last_seq: u64,
}

/// Identifies an expected index row by its kind and its message. Used to describe a violation.
struct RowOrigin<'a> {
    kind: &'static str,
    channel: &'a str,
    seq: u64,
}

impl std::fmt::Display for RowOrigin<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} of {} seq {}", self.kind, self.channel, self.seq)
    }
}

/// Returns whether an index row is the identity row or an id row of a log that a row repair has deleted. The repair
/// keeps these rows, and marks the log with an empty identity.
fn is_of_deleted_log(disk: &Disk, key: &[u8], value: &Bytes) -> bool {
    let identity = match (key[2], MessageLocation::decode(value)) {
        (keys::table::LOG_IDENTITY, _) => disk.row(Family::Index, key),
        (keys::table::MESSAGE_ID, Ok(location)) => {
            disk.row(Family::Index, &keys::log_identity(slot_of_key(key), location.channel_no))
        }
        _ => None,
    };
    identity.is_some_and(|row| row.value == LogIdentity::default().to_bytes())
}

impl<M: SimStateMachine> World<M> {
    /// Checks the indexes of all nodes at the end of a run. Each node's indexes are also checked whenever its process
    /// ends.
    pub fn check_all_indexes(&mut self) {
        (0..self.nodes.len()).for_each(|n| self.check_indexes(n));
        self.check_row_formats();
    }

    pub(super) fn check_indexes(&mut self, n: usize) {
        if !self.options.oracles {
            return;
        }
        match self.verify_indexes(n) {
            Ok(rows) => *self.coverage.hits.entry("index rows checked").or_default() += rows,
            Err(message) => self.report_violation("INDEX", format!("n{n} {message}")),
        }
    }

    /// Compares the index rows of node `n` with its logs. Returns the number of rows checked, or a description of the
    /// first mismatch.
    fn verify_indexes(&self, n: usize) -> Result<u64, String> {
        let disk = &self.nodes[n].storage.disk;
        let slots = self.scenario.node.slots;
        let channels = channels_on_disk(disk, slots);
        let mut expected: BTreeMap<Bytes, (Bytes, RowOrigin)> = BTreeMap::new();
        let mut senders: BTreeMap<Bytes, SenderSeqs> = BTreeMap::new();
        for channel in &channels {
            let Some(head) = channel_head(disk, slots, channel) else { continue };
            let slot = slot_of(&channel.id, slots);
            let channel_no = head.channel_no;
            let origin = RowOrigin { kind: "identity row", channel: &channel.id, seq: 0 };
            let key = Bytes::copy_from_slice(&keys::log_identity(slot, channel_no));
            expected.insert(key, (head.identity(channel).to_bytes(), origin));
            let is_clean = disk.row(Family::Raft, &keys::dirty(slot, channel)).is_none();
            let sender_rows_exact_to = if is_clean { head.end.index } else { head.hw };
            let deleted = self.deleted_seqs(channel);
            let mut seq = 0;
            for r in channel_log(disk, slots, channel)?.iter().filter(|r| !r.is_tombstone()) {
                let expected_seq = deleted.first_outside(seq + 1);
                seq = r.seq;
                if seq > expected_seq {
                    return Err(format!("{}: gap in the log: found seq {seq}, expected {expected_seq}", channel.id));
                }
                let origin = |kind| RowOrigin { kind, channel: &channel.id, seq };
                if !r.client_msg_no.is_empty() {
                    let row = DedupRow { seq, message_id: r.message_id, payload_hash: r.sent_hash() };
                    let key = keys::dedup(slot, channel_no, &r.from_uid, &r.client_msg_no);
                    // After a message is deleted, a resend of it may overwrite its dedup row. If that resend is then
                    // truncated from the log, the dedup row is removed too.
                    let may_be_missing = deleted.contains(seq) && disk.row(Family::Index, &key).is_none();
                    if !may_be_missing {
                        expected.insert(key, (row.to_bytes(), origin("dedup row")));
                    }
                }
                let key = Bytes::copy_from_slice(&keys::message_id(slot, r.message_id));
                expected.insert(key, (MessageLocation { channel_no, seq }.to_bytes(), origin("id row")));
                if !r.audience().is_empty() {
                    if seq > head.audience_to {
                        return Err(format!("`audience_to` in the head row does not cover the {}", origin("audience")));
                    }
                    // The sender can always see the message. The row with the empty uid marks the message as
                    // restricted.
                    for uid in r.audience().iter().map(|uid| uid.as_str()).chain(["", &r.from_uid]) {
                        expected
                            .insert(keys::audience(slot, channel_no, uid, seq), (Bytes::new(), origin("audience row")));
                    }
                }
                let sender = senders.entry(keys::sender(slot, channel_no, &r.from_uid)).or_default();
                if seq <= sender_rows_exact_to {
                    sender.min_last_seq = seq;
                }
                sender.seqs.push(seq);
            }
            if deleted.last() > 0 {
                // A sender row remains after the sender's messages are deleted, so it may also hold any deleted seq.
                let (from, to) = keys::index_range(slot, keys::table::SENDER, channel_no);
                for (key, _) in disk.rows(Family::Index, &from, &to) {
                    senders.entry(key.clone()).or_default().seqs.extend(deleted.runs().iter().cloned().flatten());
                }
            }
        }
        // A row repair cannot find the index rows of a corrupt message that is deleted.
        let has_dropped_row = disk.corrupted_keys(Family::Log).any(|key| !disk.is_corrupt(Family::Log, key))
            && self.corrupted.iter().any(|(channel, message)| self.deleted_seqs(channel).contains(message.seq));
        let mut matched = 0;
        for (key, row) in disk.all_rows(Family::Index) {
            if key.get(2) == Some(&keys::table::SENDER) {
                let last_seq = Counter::decode(&row.value).map_or(0, |c| c.value);
                if !senders.get(key).is_some_and(|s| last_seq >= s.min_last_seq && s.seqs.contains(&last_seq)) {
                    return Err(format!(
                        "sender row {key:?} has last seq {last_seq}, but the log has {:?}",
                        senders.get(key)
                    ));
                }
            } else if !expected.contains_key(key)
                && self
                    .history
                    .exempts("INDEX: row repair", has_dropped_row || is_of_deleted_log(disk, key, &row.value))
            {
                continue;
            } else if expected.get(key).is_none_or(|(value, _)| *value != row.value) {
                let description = expected.get(key).map_or("nothing".to_owned(), |(_, origin)| origin.to_string());
                return Err(format!("index row {key:?} does not match the log: expected {description}"));
            } else {
                matched += 1;
            }
        }
        let is_missing = |key: &Bytes| disk.row(Family::Index, key).is_none();
        if let Some((key, _)) = senders.iter().find(|(key, s)| s.min_last_seq > 0 && is_missing(key)) {
            return Err(format!("the sender row {key:?} is missing"));
        }
        match expected.iter().find(|(key, _)| matched < expected.len() && is_missing(key)) {
            Some((_, (_, origin))) => Err(format!("the {origin} is missing")),
            None => Ok((expected.len() + senders.len()) as u64),
        }
    }
}
