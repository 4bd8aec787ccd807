//! The *restored channel*, with which the disks of a run can start.
//!
//! Its log has one lasting message, `expired` expired ones, another lasting one, and `skipped` seqs without rows. The
//! rows are those of `runtime/backup` (`expand.rs` and `seq_skip.rs`), in which skipped seqs equal pruned messages.

use super::model::ChannelModel;
use super::{RetentionWorkload, SENDERS};
use crate::state_machine::SimStateMachine;
use crate::world::World;
use wukong_check::clock::Clock;
use wukong_core::api::{ApiRequest, MessagePage, MessageSync};
use wukong_core::ids::channel::SYSTEM_UID;
use wukong_core::ids::{ChannelNo, Epoch, Position, SlotId, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::retention::Deletions;
use wukong_core::store::rows::{self, ChannelHead, Counter, GenerationRow, HardState, RowFormat};
use wukong_core::store::{Family, Record, WriteBatch};
use wukong_proto::Actor;

/// The position at which the slot's log ended in the backup. Its index is also the channel's generation.
const BASE: Position = Position { epoch: Epoch(3), index: 5 };
/// Age of the restored messages, in milliseconds.
const AGE_MS: u64 = 3_000_000;

/// Returns the rows of the restored channel and of its slot.
fn restored_rows(slot: SlotId, model: &ChannelModel) -> WriteBatch {
    let generation = BASE.index;
    let channel_no = ChannelNo(BASE.index);
    let epoch = BASE.epoch;
    let mut batch = WriteBatch::new();
    let last = model.skipped.start - 1;
    let hw = model.skipped.end - 1;
    let timestamp_ms = Clock::new(0).now(0).wall.0 - AGE_MS;
    let from = SENDERS[0];
    for seq in 1..=last {
        let message_id = seq as i64;
        let expire = u32::from(seq > 1 && seq < last);
        let mut row = Vec::new();
        Record { epoch, message_id, timestamp_ms, expire, from_uid: from.into(), ..Record::default() }.encode(&mut row);
        batch.put(Family::Log, &keys::log(slot, channel_no, seq), &row);
        let location = rows::MessageLocation { channel_no, seq };
        batch.put(Family::Index, &keys::message_id(slot, message_id), &location.to_bytes());
    }
    let end = Position { epoch, index: hw };
    let expiring_to = last - 1;
    let head = ChannelHead { channel_no, generation, epoch, end, hw, distributed: hw, expiring_to, ..<_>::default() };
    let channel = GenerationRow { generation, has_deletions: true, ..GenerationRow::default() };
    let deletions = Deletions { seqs: model.deleted.clone(), ..Deletions::empty(&model.key) };
    let marker = rows::EpochMarkerRow { at: 0 };
    let key = |table| keys::singleton(slot, table);
    batch.put(Family::EpochMarkers, &keys::epoch_marker(slot, channel_no, epoch), &marker.to_bytes());
    batch.put(Family::Index, &keys::sender(slot, channel_no, from), &Counter { value: last }.to_bytes());
    batch.put(Family::Index, &keys::log_identity(slot, channel_no), &head.identity(&model.key).to_bytes());
    batch.put(Family::Meta, &keys::generation_row(slot, &model.key), &channel.to_bytes());
    batch.put(Family::Meta, &keys::deletions(slot, generation), &deletions.to_bytes());
    batch.put(Family::Meta, &key(table::APPLIED), &rows::AppliedIndex { index: BASE.index }.to_bytes());
    batch.put(Family::Raft, &keys::head(slot, &model.key), &head.to_bytes());
    batch.put(Family::Raft, &keys::pruned(slot, generation), &model.deleted.to_bytes());
    batch.put(Family::Raft, &key(table::HARD_STATE), &HardState { epoch: BASE.epoch, ..<_>::default() }.to_bytes());
    batch.put(Family::Raft, &key(table::COMMIT_HINT), &rows::CommitHint { hw: BASE.index, base: BASE }.to_bytes());
    batch.put(Family::Raft, &key(table::NEXT_CHANNEL_NO), &Counter { value: generation + 1 }.to_bytes());
    batch
}

impl ChannelModel {
    pub fn is_restored(&self) -> bool {
        !self.skipped.is_empty()
    }

    /// Checks that a read of the restored channel has returned the next lasting message.
    pub(super) fn check_restored_read(&self, query: &MessageSync, page: &MessagePage) -> Result<(), String> {
        let last = self.skipped.start - 1;
        let seqs = Vec::from_iter(page.messages.iter().map(|record| record.seq));
        let expected = if query.pull_up || query.start > last { last } else { 1 };
        if seqs == [expected] { Ok(()) } else { Err(format!("{query:?} returned {seqs:?} instead of {expected}")) }
    }
}

impl RetentionWorkload {
    /// Builds a request for the restored channel. Kinds 0 and 1 read across the expired messages, kind 2 reads across
    /// the skipped seqs, and all others send a message.
    pub(super) fn restored_request(&mut self, channel: usize, kind: usize, now: u64) -> ApiRequest {
        let ChannelModel { key, skipped, .. } = &self.models[channel];
        let Some(start) = [2, skipped.start - 2, skipped.end - 1].get(kind).copied() else {
            return self.send_request(channel, now);
        };
        // The backend reads, because a history floor may hide the restored messages from the members.
        let query = MessageSync::new(Actor::from_login_uid(SYSTEM_UID));
        MessageSync { channel_id: key.id.clone(), channel_type: key.kind, start, limit: 1, pull_up: kind == 0, ..query }
            .into()
    }
}

impl<M: SimStateMachine> World<M> {
    /// Writes the restored channel, if the scenario has one, to the disks of its slot's first voters.
    pub(crate) fn restore_disks(&mut self) {
        let Some(model) = self.retention.models.iter().find(|model| model.is_restored()) else { return };
        let slot = slot_of(&model.key.id, self.scenario.node.slots);
        let batch = restored_rows(slot, model);
        for n in self.slot_config(slot).voters.iter() {
            let batch_no = self.nodes[n].storage.disk.write(&batch);
            self.nodes[n].storage.disk.sync(batch_no);
        }
    }
}
