//! The fault `bit-rot`, which corrupts single rows of a disk, and its checks (LAST-COPY, BIT-ROT).
//!
//! A row stays corrupt across restarts, until the server overwrites or deletes it. A process learns of the corruption
//! only from a read that touches the row, or from the scrub.
//!
//! The fault spares each row whose corruption the cluster is not designed to survive (docs/internals/membership.md).

use super::ground_truth::{channel_head, channels_on_disk};
use super::quorums::{CommittedMessage, ReplicaLog};
use super::{Event, Phase, World};
use crate::disk::Corruption;
use crate::state_machine::SimStateMachine;
use crate::world::timeline::Kind;
use bytes::Bytes;
use wukong_check::clock::SEC;
use wukong_check::history::NodeSet;
use wukong_check::history::cluster::FaultSite;
use wukong_check::scenario::fault::{CorruptData, FaultFields, FaultKind};
use wukong_core::Input;
use wukong_core::api::ApiResponse;
use wukong_core::error::{Refusal, StoreFault};
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::{Family, Record, Write, WriteBatch};

/// Maximum number of rows that one fault corrupts.
const ROWS_MAX: usize = 256;
/// Time after it has found corruption within which a process must have given up all slots, in nanoseconds.
const RESIGN_TIMEOUT: u64 = 5 * SEC;

/// A committed message and its channel.
pub(super) type ChannelMessage = (ChannelKey, CommittedMessage);

impl<M: SimStateMachine> World<M> {
    /// Runs the `bit-rot` fault `f` at node `n`.
    pub(super) fn start_bit_rot(&mut self, n: usize, f: &FaultFields) {
        let corruption = if f.garbled { Corruption::Garbled } else { Corruption::Unreadable };
        match f.data {
            CorruptData::Messages => self.corrupt_messages(n, f.share, corruption),
            CorruptData::Heads => self.corrupt_heads(n, f.share, corruption),
            data => self.corrupt_state(n, data, f.share, corruption),
        }
        self.schedule(f.duration.0, Event::Scrub(n));
    }

    /// Returns whether node `n` has a readable head row of `channel`.
    fn has_intact_head(&self, n: usize, channel: &ChannelKey) -> bool {
        let key = keys::head(slot_of(&channel.id, self.scenario.node.slots), channel);
        !self.nodes[n].storage.disk.is_corrupt(Family::Raft, &key)
    }

    /// Returns whether the head row of `channel` on node `n` is durable, and could be rebuilt. `is_log_corrupt` says
    /// whether the log has corrupt messages.
    ///
    /// Another voter's head row must describe the corrupt messages and the deleted ones. A dirty log always needs such
    /// a row, and must be readable.
    fn can_rebuild_head(&self, n: usize, channel: &ChannelKey, is_log_corrupt: bool) -> bool {
        let slots = self.scenario.node.slots;
        let slot = slot_of(&channel.id, slots);
        let disk = &self.nodes[n].storage.disk;
        let Some(head) = channel_head(disk, slots, channel) else { return false };
        let is_durable =
            disk.row(Family::Raft, &keys::head(slot, channel)).is_some_and(|r| r.batch_no <= disk.synced());
        let is_dirty = disk.row(Family::Raft, &keys::dirty(slot, channel)).is_some();
        let needs_description = is_log_corrupt || self.deleted_seqs(channel).last() > 0;
        let is_source = |other: usize| {
            let copy = channel_head(&self.nodes[other].storage.disk, slots, channel);
            other != n
                && self.has_intact_head(other, channel)
                && copy.is_some_and(|copy| !needs_description || copy.distributed >= head.end.index)
        };
        let has_source = self.lasting_voters(slot).iter().all(|set| set.iter().any(is_source));
        is_durable && if is_dirty { has_source && !is_log_corrupt } else { has_source || !needs_description }
    }

    /// Corrupts `share` per mille of the head rows of node `n` that could be rebuilt.
    fn corrupt_heads(&mut self, n: usize, share: u32, corruption: Corruption) {
        for channel in channels_on_disk(&self.nodes[n].storage.disk, self.scenario.node.slots) {
            let is_corrupt = |message: &ChannelMessage| message.0 == channel && self.intact_row(n, message).is_none();
            let is_log_corrupt = self.corrupted.iter().any(is_corrupt);
            if self.can_rebuild_head(n, &channel, is_log_corrupt) && self.rng.fault.chance(share) {
                self.log_notable(Kind::Fault, Some(n), format_args!("has a corrupt head row of {channel:?}"));
                self.coverage.hit("head row corrupted");
                let key = keys::head(slot_of(&channel.id, self.scenario.node.slots), &channel);
                self.nodes[n].storage.disk.corrupt(Family::Raft, &key, corruption);
            }
        }
    }

    /// Corrupts `share` per mille of the durable rows of the kind `data` on node `n`. That can stop its slots, so the
    /// other nodes must be intact and keep all quorums.
    fn corrupt_state(&mut self, n: usize, data: CorruptData, share: u32, corruption: Corruption) {
        let is_corrupt = |other: usize| other != n && self.nodes[other].storage.disk.has_corrupt_rows();
        if self.membership.members.iter().any(is_corrupt) || !self.survives_any_node() {
            return;
        }
        let family = if data == CorruptData::Tables { Family::Meta } else { Family::Raft };
        let is_selected = |key: &Bytes| match data {
            CorruptData::NodeState => matches!(key[2], table::ID_BLOCK | table::CLOCK),
            CorruptData::SlotState => key[2] <= table::COMMIT_HINT || key[2] == table::DIRTY,
            _ => true,
        };
        let disk = &mut self.nodes[n].storage.disk;
        let rows = disk.all_rows(family).filter(|(key, row)| is_selected(key) && row.batch_no <= disk.synced());
        let selected: Vec<Bytes> = rows.map(|(key, _)| key.clone()).filter(|_| self.rng.fault.chance(share)).collect();
        for key in selected.iter().take(ROWS_MAX) {
            disk.corrupt(family, key, corruption);
            self.coverage.hit("state row corrupted");
        }
        self.log_notable(Kind::Fault, Some(n), format_args!("has {} corrupt rows of {data:?}", selected.len()));
    }

    /// Counts the corrupt rows that node `n` replaces in `batch`, which must not be written yet. Returns whether the
    /// batch deletes a corrupt head row with its log. The other voters must then have all committed messages.
    pub(super) fn observe_row_repairs(&mut self, n: usize, batch: &WriteBatch) -> bool {
        let mut deletes_log = false;
        if self.nodes[n].storage.corruption_fault.is_none() {
            return deletes_log;
        }
        for write in batch {
            let (Write::Put { family, key, .. } | Write::Delete { family, key }) = write else { continue };
            if !self.nodes[n].storage.disk.is_corrupt(family, key) {
                continue;
            }
            match (write, family, key[2]) {
                (Write::Put { value, .. }, Family::Log, _) => self.check_replacement(n, key, value),
                (Write::Put { value, .. }, Family::Raft, table::HEAD) => self.check_new_head(n, key, value),
                (_, Family::Raft, table::HEAD) => {
                    self.coverage.hit("corrupt head row deleted");
                    self.nodes[n].log_locations.clear();
                    self.schedule_quorum_checks(super::triggers::slot_of_key(key));
                    deletes_log = true;
                }
                _ => {}
            }
        }
        deletes_log
    }

    /// Checks that node `n` replaces the corrupt head row `key` with one that covers all its committed entries.
    /// Deleted seqs at the end of the log may become uncommitted.
    fn check_new_head(&mut self, n: usize, key: &[u8], value: &[u8]) {
        self.coverage.hit("corrupt head row replaced");
        let old = self.nodes[n].storage.disk.row(Family::Raft, key).and_then(|r| ChannelHead::decode(&r.value).ok());
        let new = ChannelHead::decode(&Bytes::copy_from_slice(value)).ok();
        let deleted = self.deleted_seqs(&keys::parse_channel(&Bytes::copy_from_slice(key)).unwrap_or_default());
        let covered_to = |new: &ChannelHead| new.end.index.min(deleted.first_outside(new.hw + 1) - 1);
        if old.as_ref().zip(new.as_ref()).is_none_or(|(old, new)| covered_to(new) < old.hw) {
            self.report_violation("BIT-ROT", format!("n{n} replaces the corrupt {old:?} with {new:?}"));
        }
    }

    /// Checks that node `n` replaces the corrupt log row `key` with the same message, or with a tombstone.
    fn check_replacement(&mut self, n: usize, key: &[u8], value: &[u8]) {
        self.coverage.hit("corrupt message replaced");
        let seq = keys::parse_log_seq(key).unwrap_or_default();
        let old = self.nodes[n].storage.disk.row(Family::Log, key).and_then(|row| Record::decode(seq, &row.value).ok());
        let new = Record::decode(seq, &Bytes::copy_from_slice(value)).ok();
        let is_same = |(old, new): (&Record, &Record)| {
            old.epoch == new.epoch && (old.message_id == new.message_id || new.is_tombstone())
        };
        if !old.as_ref().zip(new.as_ref()).is_some_and(is_same) {
            self.report_violation("BIT-ROT", format!("n{n} replaces the corrupt {old:?} with {new:?}"));
        }
    }

    /// Returns the key of the row if node `n` has a durable and readable copy of the message.
    fn intact_row(&self, n: usize, (channel, message): &ChannelMessage) -> Option<[u8; 18]> {
        let disk = &self.nodes[n].storage.disk;
        let slots = self.scenario.node.slots;
        let head = channel_head(disk, slots, channel)?;
        let key = keys::log(slot_of(&channel.id, slots), head.channel_no, message.seq);
        let is_synced = disk.row(Family::Log, &key)?.batch_no <= disk.synced();
        (is_synced
            && ReplicaLog::read(disk, slots, channel, *message).has_message
            && !disk.is_corrupt(Family::Log, &key))
        .then_some(key)
    }

    /// Corrupts `share` per mille of the committed messages of node `n`. Spares a message unless every current and
    /// planned set of voters keeps an intact copy, because a row may always fail right after it was verified.
    pub(super) fn corrupt_messages(&mut self, n: usize, share: u32, corruption: Corruption) {
        let sent = self.replicas.commits().map(|(c, message)| (self.history.channels[c as usize].key.clone(), message));
        let mut messages: Vec<ChannelMessage> = sent.chain(self.retention.acked_messages()).collect();
        messages.retain(|(channel, _)| self.has_intact_head(n, channel) || self.can_rebuild_head(n, channel, true));
        messages.retain(|_| self.rng.fault.chance(share));
        for message in messages.into_iter().take(ROWS_MAX) {
            let has_copy = |set: &NodeSet| set.iter().any(|o| o != n && self.intact_row(o, &message).is_some());
            let is_safe = self.lasting_voters(slot_of(&message.0.id, self.scenario.node.slots)).iter().all(has_copy);
            if let Some(key) = self.intact_row(n, &message).filter(|_| is_safe) {
                self.log_notable(Kind::Fault, Some(n), format_args!("has a corrupt row of {message:?}"));
                self.coverage.hit("row corrupted");
                self.nodes[n].storage.disk.corrupt(Family::Log, &key, corruption);
                self.history.hooks.corrupted_at.entry(message.0.clone()).or_insert(self.now);
                self.corrupted.push(message);
            }
        }
    }

    /// Returns whether node `n` has an intact copy of a message that is corrupt elsewhere.
    pub(super) fn has_needed_copy(&self, n: usize) -> bool {
        let is_corrupt = |other: usize| other != n && self.nodes[other].storage.disk.has_corrupt_rows();
        self.membership.members.iter().any(is_corrupt) && self.corrupted.iter().any(|m| self.intact_row(n, m).is_some())
    }

    /// Checks that a replica can read each message that has had a corrupt row. Runs when rows or stores are given up.
    pub(super) fn check_last_copies(&mut self) {
        let is_lost = |message: &ChannelMessage| {
            let slot = slot_of(&message.0.id, self.scenario.node.slots);
            let has_copy = |n: usize| self.intact_row(n, message).is_some() && self.has_replica(n, slot);
            !self.membership.members.iter().any(has_copy) && !self.deleted_seqs(&message.0).contains(message.1.seq)
        };
        if let Some(lost) = self.corrupted.iter().find(|message| is_lost(message)) {
            self.report_violation("LAST-COPY", format!("the cluster has given up the last intact copy of {lost:?}"));
            self.phase = Phase::Finished;
        }
    }

    /// Lets the scrub of node `n` report the corrupt rows, if there are any.
    pub(super) fn scrub(&mut self, n: usize) {
        if self.is_up(n) && self.nodes[n].storage.disk.has_corrupt_rows() {
            self.on_corruption_found(n);
            (0..self.running_shard_count(n)).for_each(|shard| self.deliver_input(n, shard, Input::DataCorrupt));
        }
    }

    /// Records that the store has reported corruption to the process of node `n`, which must then give up its slots.
    pub(super) fn on_corruption_found(&mut self, n: usize) {
        if self.nodes[n].storage.corruption_fault.is_none() {
            self.schedule(RESIGN_TIMEOUT, Event::CheckResigned(n));
        }
        self.open_corruption_window(n);
    }

    /// Opens a fault window of node `n`, which lasts until its process ends.
    pub(super) fn open_corruption_window(&mut self, n: usize) {
        if self.nodes[n].storage.corruption_fault.is_none() {
            self.coverage.hit("corruption found");
            self.nodes[n].storage.corruption_fault = Some(self.history.faults.len());
            self.history.faults.push((FaultKind::BitRot, self.now, u64::MAX));
            self.history.set_fault_site(FaultSite::Node(n as u8));
        }
    }

    /// Returns whether node `n` has found corruption, and nothing keeps the other nodes from taking over.
    fn can_avoid(&self, n: usize) -> bool {
        let is_alone = |fault| !self.history.exempts("BIT-ROT: other fault", !self.is_only_fault(fault));
        self.nodes[n].storage.corruption_fault.is_some_and(is_alone) && self.survives_any_node()
    }

    /// Checks that node `n` leads no slot, if it has found corruption.
    pub(super) fn check_resigned(&mut self, n: usize) {
        if self.can_avoid(n) {
            self.coverage.hit("corrupt node checked");
            if let Some(slot) = (0..self.scenario.node.slots).find(|slot| self.nodes[n].serves(SlotId(*slot))) {
                self.report_violation("BIT-ROT", format!("n{n} has found corrupt data, but still leads slot {slot}"));
            }
        }
    }

    /// Checks that no API call fails because of corrupt data while the other replicas work.
    pub(super) fn check_corruption_avoided(&mut self, response: &ApiResponse) {
        let has_failed = matches!(response, ApiResponse::Refused(Refusal::Store(StoreFault::Corrupt)));
        if has_failed && (0..self.nodes.len()).any(|n| self.can_avoid(n)) {
            self.report_violation("BIT-ROT", "an API call failed although two replicas are intact".to_owned());
        }
    }

    /// Returns the first member that has corrupt rows, or whose process has found some.
    pub(super) fn corrupt_member(&self) -> Option<usize> {
        let mut stores = self.membership.members.iter().map(|n| (n, &self.nodes[n].storage));
        stores.find(|(_, s)| s.corruption_fault.is_some() || s.disk.has_corrupt_rows()).map(|(n, _)| n)
    }
}
