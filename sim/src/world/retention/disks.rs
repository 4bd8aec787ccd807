//! Checks the retention invariant (INV-51) on the disks.
//!
//! Deleting a message only marks its seq as deleted. Each replica later *prunes* the message, that is, removes its row.
//! A replica may prune only messages that are deleted and already distributed (pushed to their recipients). By the end
//! of the run, it must have pruned all deleted messages.

use super::INVARIANT;
use super::model::ChannelModel;
use crate::disk::Disk;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::ground_truth::{channel_head, channel_log};
use crate::world::triggers::slot_of_key;
use bytes::Bytes;
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::store::hooks::DeadLetter;
use wukong_core::store::keys::{self, table};
use wukong_core::store::retention::{Deletions, SeqSet};
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::{Family, Record, Write, WriteBatch};

impl<M: SimStateMachine> World<M> {
    /// Returns the seqs of a channel whose deletion at least one node has applied.
    pub(crate) fn deleted_seqs(&self, key: &ChannelKey) -> SeqSet {
        self.retention
            .models
            .iter()
            .find(|model| model.key == *key)
            .map(|model| model.deleted.clone())
            .unwrap_or_else(|| self.history.requests.deleted_seqs(key))
    }

    /// Returns `true` if the channel belongs to the retention workload.
    pub(crate) fn is_retention_channel(&self, key: &ChannelKey) -> bool {
        self.retention.models.iter().any(|model| model.key == *key)
    }

    /// Checks the deletions and the pruning in a batch that node `n` has written.
    pub(crate) fn check_retention_batch(&mut self, n: usize, batch: &WriteBatch) {
        let has_retention = !self.retention.models.is_empty();
        for write in
            batch.iter().take(if has_retention || self.scenario.requests.is_enabled() { usize::MAX } else { 0 })
        {
            if self.try_take_request_write(n, &write) || !has_retention {
                continue;
            }
            if let Err(message) = self.check_retention_write(n, write) {
                self.report_violation(INVARIANT, format!("n{n}: {message}"));
            }
        }
    }

    /// Returns the model and the head row of the channel that a log key on node `n` belongs to. Returns `None` if the
    /// channel is not part of the retention workload.
    fn model_for_log_key(&mut self, n: usize, key: &[u8]) -> Option<(&mut ChannelModel, ChannelHead)> {
        let disk = &self.nodes[n].storage.disk;
        let slots = self.scenario.node.slots;
        self.retention.models.iter_mut().find_map(|model| {
            let head = channel_head(disk, slots, &model.key)?;
            // The first 10 bytes of a log key are the slot and the channel number.
            (keys::log(slot_of(&model.key.id, slots), head.channel_no, 0)[..10] == key[..10]).then_some((model, head))
        })
    }

    fn check_retention_write(&mut self, n: usize, write: Write) -> Result<(), String> {
        match write {
            Write::Put { family: Family::Meta, key, value } if key[2] == table::DELETIONS => {
                let row = Deletions::decode(&Bytes::copy_from_slice(value)).map_err(|_| "corrupt deletions row")?;
                let check_ages = self.must_delete_by_true_age();
                let model = self.retention.models.iter_mut().find(|model| model.key == row.channel);
                model.ok_or("deletions row for a channel outside the retention workload")?.on_deletions_applied(
                    &mut self.coverage,
                    &row.seqs,
                    self.now,
                    check_ages,
                )?;
            }
            Write::Put { family: Family::Meta, key, value } if key[2] == table::DEAD_LETTER => {
                let row = DeadLetter::decode(&Bytes::copy_from_slice(value)).map_err(|_| "corrupt dead letter")?;
                self.retention.models.iter_mut().for_each(|model| model.on_dead_letter(&mut self.coverage, &row.task));
            }
            Write::Put { family: Family::Log, key, value } => {
                let seq = keys::parse_log_seq(key).unwrap_or_default();
                let uncommitted = self.model_for_log_key(n, key).filter(|(_, head)| seq > head.hw);
                let head_key = uncommitted.map(|(model, _)| keys::head(slot_of_key(key), &model.key));
                let disk = &self.nodes[n].storage.disk;
                let is_rebuilt = head_key.is_some_and(|head_key| disk.was_corrupted(Family::Raft, &head_key));
                let is_repair = is_rebuilt || disk.was_corrupted(Family::Log, key);
                let Some((model, head)) = self.model_for_log_key(n, key) else { return Ok(()) };
                let record = Record::decode(seq, &Bytes::copy_from_slice(value)).map_err(|_| "corrupt log row")?;
                let longest = model.written_sizes.entry(seq).or_default();
                *longest = (record.payload.len() as u64).max(*longest);
                // A row repair replaces a deleted message even if the replica does not know that it is distributed.
                // Its tombstone is then replicated like any other entry.
                if record.is_tombstone() && is_repair && model.deleted.contains(seq) {
                    model.repair_tombstones.push(seq);
                } else if record.is_tombstone() && !model.repair_tombstones.contains(&seq) {
                    // A follower receives a tombstone in place of a message that the leader has pruned, so the rules
                    // for pruning apply.
                    check_prunable(model, &head, seq)?;
                    let is_skipped = model.skipped.contains(&seq);
                    self.coverage.hit("follower stored tombstone");
                    self.retention.skipped_rows += u64::from(is_skipped);
                    if is_skipped && self.retention.skipped_rows == super::cost::SKIPPED_ROWS_MAX + 1 {
                        self.report_violation("COST", format!("n{n} stores skipped seqs one by one, such as {seq}"));
                    }
                }
            }
            Write::Delete { family: Family::Log, key } => {
                let (model, head) =
                    self.model_for_log_key(n, key).ok_or("pruned a row of a channel outside the retention workload")?;
                check_prunable(model, &head, keys::parse_log_seq(key).unwrap_or_default())?;
                self.coverage.hit("rows pruned");
            }
            _ => {}
        }
        Ok(())
    }

    /// Describes a message that a retention rule or the message's expiry should have deleted. Returns `None` if there
    /// is no such message.
    pub(super) fn find_unmet_rule(&self) -> Option<String> {
        let overdue = |model: &ChannelModel| {
            Some(format!("{} has not deleted message {}", model.key.id, model.first_overdue(self.must_enforce_ages())?))
        };
        self.retention.models.iter().find_map(overdue)
    }

    /// Describes the first unfinished piece of retention work: a message that should be deleted, a pending API call, an
    /// undelivered hook event, or a disk that differs from the [`ChannelModel`]. Returns `None` if there is none.
    pub(crate) fn pending_retention_work(&self) -> Option<String> {
        let slots = self.scenario.node.slots;
        let check_disks = |model: &ChannelModel| {
            let slot = slot_of(&model.key.id, slots);
            let check_node = |n: usize| {
                Some(format!("n{n} {}", find_disk_mismatch(&self.nodes[n].storage.disk, slots, slot, model)?))
            };
            self.slot_config(slot)
                .voters
                .iter()
                .find_map(check_node)
                .map(|message| format!("{message} of {}", model.key.id))
        };
        let pending_job =
            || self.retention.jobs.values().next().map(|job| format!("{:?} has not completed", job.request));
        let undelivered = || self.retention.models.iter().find_map(|m| m.find_undelivered(&self.scenario.feeds));
        self.find_unmet_rule()
            .or_else(pending_job)
            .or_else(undelivered)
            .or_else(|| self.find_replaced_payload())
            .or_else(|| self.retention.models.iter().find_map(check_disks))
    }
}

fn check_prunable(model: &ChannelModel, head: &ChannelHead, seq: u64) -> Result<(), String> {
    if model.deleted.contains(seq) && seq <= head.distributed {
        return Ok(());
    }
    Err(format!(
        "{} pruned seq {seq}, which is not both deleted and distributed (deleted: {:?}, distributed: {})",
        model.key.id, model.deleted, head.distributed
    ))
}

fn find_disk_mismatch(disk: &Disk, slots: u16, slot: SlotId, model: &ChannelModel) -> Option<String> {
    let log = channel_log(disk, slots, &model.key).unwrap_or_default();
    if let Some(record) = log.iter().find(|record| model.deleted.contains(record.seq)) {
        return Some(format!("still has message {}", record.seq));
    }
    model.acks.iter().find_map(|(seq, ack)| {
        if !model.deleted.contains(*seq) {
            return (!log.iter().any(|r| (r.seq, r.message_id) == (*seq, ack.id)))
                .then(|| format!("is missing message {seq}"));
        }
        let events = disk.row(Family::Meta, &keys::events(slot, &model.key, *seq));
        events.map(|_| format!("still has the events of message {seq}"))
    })
}
