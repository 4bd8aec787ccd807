//! Observes the messages of the request workload on the disks, and checks that exactly the edited, recalled and deleted
//! ones lose their content (INV-51).

use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::ground_truth::channel_log;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use wukong_check::history::requests::StoredMessage;
use wukong_core::api::retention::Selection;
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::ids::{ChannelKey, SlotId, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::redaction::REDACTED_PAYLOAD;
use wukong_core::store::retention::Deletions;
use wukong_core::store::rows::{LogIdentity, RowFormat};
use wukong_core::store::updates::{UpdateRow, parse_update_seq};
use wukong_core::store::{Family, Record, Write};

impl<M: SimStateMachine> World<M> {
    /// Returns the channel of a log row of node `n`, if it belongs to this workload.
    fn request_channel_of(&self, n: usize, log_key: &[u8]) -> Option<ChannelKey> {
        self.scenario.requests.is_enabled().then_some(())?;
        let slot = SlotId(u16::from_be_bytes(*log_key.first_chunk()?));
        let key = keys::log_identity(slot, keys::parse_log_channel_no(log_key)?);
        let identity = LogIdentity::decode(&self.nodes[n].storage.disk.row(Family::Index, &key)?.value).ok()?;
        Some(identity.channel).filter(|channel| self.requests.owns(channel))
    }

    /// Returns the message ID of each requested edit and recall, and whether the request was acknowledged.
    fn requested_updates(&self) -> impl Iterator<Item = (i64, bool)> {
        self.history.requests.calls.iter().filter_map(|call| {
            let ApiRequest::UpdateMessage(update) = &call.request else { return None };
            Some((update.message_id, matches!(call.response, Some(ApiResponse::Updated(_)))))
        })
    }

    /// Returns whether the erasure of a user was requested, which edits the notices that name the user.
    fn has_requested_user_erasure(&self) -> bool {
        self.history.requests.calls.iter().any(|call| {
            matches!(&call.request, ApiRequest::Delete(deletion) if matches!(deletion.selection, Selection::User(_)))
        })
    }

    /// Records a log row that node `n` has written if it belongs to this workload, and returns `true` in that case.
    pub(in crate::world) fn try_take_request_row(&mut self, n: usize, key: &[u8], record: &Record) -> bool {
        let is_redacted = record.payload == REDACTED_PAYLOAD;
        if is_redacted {
            self.coverage.hit("row redacted");
            let is_erased_notice = record.notice_index().is_some() && self.has_requested_user_erasure();
            if !is_erased_notice && self.requested_updates().all(|(id, _)| id != record.message_id) {
                self.report_violation("INV-51", format!("n{n} redacted a message that was not changed: {record:?}"));
            }
        }
        let Some(channel) = self.request_channel_of(n, key) else { return false };
        if is_redacted || record.is_tombstone() {
            return true;
        }
        let copies = self.history.requests.stored.entry(channel).or_default().entry(record.seq).or_default();
        let at_ms = record.timestamp_ms;
        if let Some(copy) = copies.iter_mut().find(|copy| copy.record.message_id == record.message_id) {
            let (earliest, latest) = copy.timestamp_ms;
            Arc::make_mut(copy).timestamp_ms = (earliest.min(at_ms), latest.max(at_ms));
        } else {
            copies.push(Arc::new(StoredMessage { record: record.clone(), timestamp_ms: (at_ms, at_ms), at: self.now }));
        }
        true
    }

    /// Returns `true` if node `n` deletes messages of this workload with `write`, or prunes a deleted one.
    pub(in crate::world) fn try_take_request_write(&mut self, n: usize, write: &Write) -> bool {
        match *write {
            Write::Put { family: Family::Meta, key, value } if key[2] == table::DELETIONS => {
                let row = Deletions::decode(&Bytes::copy_from_slice(value)).ok();
                let Some(row) = row.filter(|row| self.requests.owns(&row.channel)) else { return false };
                let deleted = self.history.requests.deleted.entry(row.channel).or_default();
                row.seqs.runs().iter().cloned().flatten().for_each(|seq| _ = deleted.entry(seq).or_insert(self.now));
                true
            }
            Write::Delete { family: Family::Log, key } => self.request_channel_of(n, key).is_some_and(|channel| {
                self.history.requests.deleted_seqs(&channel).contains(keys::parse_log_seq(key).unwrap_or_default())
            }),
            _ => false,
        }
    }

    /// Checks that no leader still stores the edited content of a deleted message.
    pub(super) fn check_updates_removed(&mut self) {
        let history = &self.history.requests;
        let leftover = history.deleted.iter().find_map(|(channel, deleted)| {
            let slot = slot_of(&channel.id, self.scenario.node.slots);
            let from = keys::singleton(slot, table::MESSAGE_UPDATE);
            let to = keys::table_end(slot, table::MESSAGE_UPDATE);
            self.nodes[self.newest_leader(slot)?].storage.disk.rows(Family::Meta, &from, &to).find_map(|(key, row)| {
                let seq = parse_update_seq(key).filter(|seq| deleted.contains_key(seq))?;
                let row = UpdateRow::decode(&row.value).ok()?;
                let copies = history.stored.get(channel)?.get(&seq)?;
                copies.iter().any(|copy| copy.record.message_id == row.message_id).then_some(row)
            })
        });
        if let Some(row) = leftover {
            self.report_violation("INV-51", format!("a deleted message still has its update row: {row:?}"));
        }
    }

    /// Describes a voter that still has the original payload of an edited or recalled message, if there is one.
    pub(in crate::world) fn find_replaced_payload(&self) -> Option<String> {
        // Pruning is enabled only together with the retention workload.
        if self.scenario.retention.channels == 0 {
            return None;
        }
        let replaced = BTreeSet::from_iter(self.requested_updates().filter_map(|(id, acked)| acked.then_some(id)));
        self.history.requests.stored.keys().find_map(|key| {
            self.config_for(&key.id).voters.iter().find_map(|n| {
                let log = channel_log(&self.nodes[n].storage.disk, self.scenario.node.slots, key).ok()?;
                let record = log.iter().find(|r| replaced.contains(&r.message_id) && r.payload != REDACTED_PAYLOAD)?;
                Some(format!("n{n} still has the replaced payload of message {} of {}", record.seq, key.id))
            })
        })
    }
}
