//! Tells the checks of the disks which messages the workload has deleted or updated.

use super::DeviceSyncWorkload;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use crate::world::ground_truth::channel_head_by_key;
use bytes::Bytes;
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::retention::{Deletions, SeqSet};
use wukong_core::store::rows::RowFormat;
use wukong_core::store::{Family, Write};

impl DeviceSyncWorkload {
    /// Returns the seqs whose deletion was requested, or `None` if the channel does not belong to this workload.
    pub fn deleted_seqs(&self, key: &ChannelKey) -> Option<SeqSet> {
        let messages = (1_u64..).zip(&self.chats.iter().find(|chat| chat.key == *key)?.messages);
        Some(messages.filter(|(_, message)| message.is_deleted).map(|(seq, _)| seq..seq + 1).collect())
    }

    /// Returns whether this workload has requested an edit or a recall of the message.
    pub fn has_updated(&self, message_id: i64) -> bool {
        self.chats.iter().flat_map(|chat| &chat.messages).any(|message| message.id == message_id && message.version > 0)
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns `true` if node `n` deletes messages of this workload with `write`, or prunes a deleted one.
    pub(in crate::world) fn is_device_sync_deletion(&self, n: usize, write: &Write) -> bool {
        let workload = &self.device_sync;
        let slots = self.scenario.node.slots;
        workload.chats.iter().any(|chat| match *write {
            Write::Put { family: Family::Meta, key, value } if key[2] == table::DELETIONS => {
                Deletions::decode(&Bytes::copy_from_slice(value)).is_ok_and(|row| row.channel == chat.key)
            }
            Write::Delete { family: Family::Log, key } => {
                let seq = keys::parse_log_seq(key).unwrap_or_default();
                let head = channel_head_by_key(&self.nodes[n].storage.disk, slots, &chat.key);
                head.is_some_and(|head| keys::log(slot_of(&chat.key.id, slots), head.channel_no, seq)[..] == *key)
                    && workload.deleted_seqs(&chat.key).is_some_and(|seqs| seqs.contains(seq))
            }
            _ => false,
        })
    }
}
