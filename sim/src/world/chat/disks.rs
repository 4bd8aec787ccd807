//! Observes the deletions of the chat workload on the disks.

use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::ground_truth::channel_head_by_key;
use bytes::Bytes;
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::retention::{Deletions, SeqSet};
use wukong_core::store::rows::RowFormat;
use wukong_core::store::updates::{UpdateRow, parse_update_seq};
use wukong_core::store::{Family, Write};

impl<M: SimStateMachine> World<M> {
    fn is_chat_channel(&self, key: &ChannelKey) -> bool {
        self.chat.channels.iter().any(|channel| channel.key == *key)
    }

    /// Returns the deleted seqs of a channel. The set is empty if the channel does not belong to this workload.
    pub(in crate::world) fn deleted_chat_seqs(&self, key: &ChannelKey) -> SeqSet {
        self.history.chat.deleted.get(&key.kind).filter(|_| self.is_chat_channel(key)).cloned().unwrap_or_default()
    }

    /// Returns `true` if node `n` deletes messages of this workload with `write`, or prunes a deleted one.
    pub(in crate::world) fn try_take_chat_write(&mut self, n: usize, write: &Write) -> bool {
        match *write {
            Write::Put { family: Family::Meta, key, value } if key[2] == table::DELETIONS => {
                let row = Deletions::decode(&Bytes::copy_from_slice(value)).ok();
                let Some(row) = row.filter(|row| self.is_chat_channel(&row.channel)) else { return false };
                let deleted = self.history.chat.deleted.entry(row.channel.kind).or_default();
                *deleted = deleted.union(&row.seqs);
                true
            }
            Write::Delete { family: Family::Log, key } => self.chat.channels.iter().any(|channel| {
                let slots = self.scenario.node.slots;
                let seq = keys::parse_log_seq(key).unwrap_or_default();
                let head = channel_head_by_key(&self.nodes[n].storage.disk, slots, &channel.key);
                head.is_some_and(|head| keys::log(slot_of(&channel.key.id, slots), head.channel_no, seq)[..] == *key)
                    && self.history.chat.is_deleted(channel.key.kind, seq)
            }),
            _ => false,
        }
    }

    /// Checks that no leader still stores the edited content of a deleted message.
    pub(super) fn check_updates_removed(&mut self) {
        let leftover = self.chat.channels.iter().find_map(|channel| {
            let slot = slot_of(&channel.key.id, self.scenario.node.slots);
            let from = keys::singleton(slot, table::MESSAGE_UPDATE);
            let to = keys::table_end(slot, table::MESSAGE_UPDATE);
            self.nodes[self.newest_leader(slot)?].storage.disk.rows(Family::Meta, &from, &to).find_map(|(key, row)| {
                let seq = parse_update_seq(key)?;
                let row = UpdateRow::decode(&row.value).ok()?;
                let is_deleted = self.history.chat.is_deleted(channel.key.kind, seq);
                (is_deleted && channel.messages.get(&seq)?.id == row.message_id).then_some(row)
            })
        });
        if let Some(row) = leftover {
            self.report_violation("INV-51", format!("a deleted message still has its update row: {row:?}"));
        }
    }
}
