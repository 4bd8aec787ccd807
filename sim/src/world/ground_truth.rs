//! Provides the ground truth for the oracles: what is really on the simulated disks. Decodes rows with the core's own
//! row formats, and records writes in the history.
//!
//! - A channel's *head row* summarizes the channel's log on one node. It also holds the *channel number*, a node-local
//!   ID that is part of the key of each log row.
//! - An *intent* is a message that a simulated client or backend meant to send. Each payload starts with a *tag*, the
//!   index of an intent, so that a stored message can be traced back to its intent.
//! - A *membership row* adds a channel to a user's conversations. A *command cursor row* holds the seq up to which a
//!   user has acknowledged the commands (`sync_once` messages) of a channel.
//! - A *push* carries messages to the shard that holds their recipients' connections. A channel's `distributed`
//!   watermark is the seq up to which no message needs to be pushed again after a crash.

use super::World;
use super::membership::SlotConfig;
use super::process::Node;
use crate::disk::{Disk, Row};
use crate::state_machine::SimStateMachine;
use wukong_check::history::payloads::{payload, tag};
use wukong_check::history::{
    BACKEND, ChannelIx, Event as HistoryEvent, History, NodeSet, SendDefect, UserIx, ViolationFlags,
};
use wukong_core::ids::channel::SYSTEM_UID;
use wukong_core::ids::{ChannelKey, ChannelNo, SlotId, slot_of};
use wukong_core::shard_msg::{ShardMsg, Work};
use wukong_core::store::keys::{self, table};
use wukong_core::store::record::dedup_hash;
use wukong_core::store::rows::{ChannelHead, Membership, RowFormat};
use wukong_core::store::{Family, Record, Write, WriteBatch};
use wukong_core::tables::Command;
use wukong_core::tables::users::UserCommand;

/// Caches the slot and channel number under which one node stores the log of each channel.
///
/// The cache is cleared when the node starts a new process, because a crash may have lost head rows.
#[derive(Debug, Default)]
pub struct LogLocationCache {
    /// The slot and the node-local channel number, indexed by `ChannelIx`. `None` if not cached.
    by_channel: Vec<Option<(SlotId, ChannelNo)>>,
}

impl LogLocationCache {
    /// Invalidates all cached locations.
    pub fn clear(&mut self) {
        self.by_channel.clear();
    }
}

/// Reads the head row of the channel with this key. Returns `None` if the row is missing or corrupt.
#[must_use]
pub fn channel_head(disk: &Disk, slots: u16, key: &ChannelKey) -> Option<ChannelHead> {
    let row = disk.row(Family::Raft, &keys::head(slot_of(&key.id, slots), key))?;
    ChannelHead::decode(&row.value).ok()
}

/// Returns the keys of all channels that have a head row on `disk`.
#[must_use]
pub fn channels_on_disk(disk: &Disk, slots: u16) -> Vec<ChannelKey> {
    let channels_in_slot = |slot: u16| {
        let [a, b] = slot.to_be_bytes();
        let from = [a, b, table::HEAD];
        let to = [a, b, table::HEAD + 1];
        let rows = disk.rows(Family::Raft, &from, &to);
        rows.filter_map(|(k, _)| keys::parse_channel(&bytes::Bytes::copy_from_slice(k))).collect::<Vec<_>>()
    };
    (0..slots).flat_map(channels_in_slot).collect()
}

/// Reads the log of the channel with this key in seq order. The log is empty if the channel has no head row.
///
/// # Errors
/// Returns a description of the first corrupt row.
pub(crate) fn channel_log(disk: &Disk, slots: u16, key: &ChannelKey) -> Result<Vec<Record>, String> {
    let Some(head) = channel_head(disk, slots, key) else { return Ok(Vec::new()) };
    let slot = slot_of(&key.id, slots);
    let from = keys::log(slot, head.channel_no, 0);
    let to = keys::log(slot, head.channel_no, u64::MAX);
    disk.rows(Family::Log, &from, &to)
        .map(|(k, row)| {
            let seq = keys::parse_log_seq(k).unwrap_or_default();
            Record::decode(seq, &row.value).map_err(|_| format!("{}: log row {seq} is corrupt", key.id))
        })
        .collect()
}

/// Sets `list[index]` to `value`. If the list is too short, first extends it with default values.
fn set_or_grow<T: Copy + Default>(list: &mut Vec<T>, index: u32, value: T) {
    if list.len() <= index as usize {
        list.resize(index as usize + 1, T::default());
    }
    list[index as usize] = value;
}

impl<M: SimStateMachine> World<M> {
    /// Returns the slot and channel number under which node `n` stores the log of `channel`, or `None` if the node has
    /// no head row for it.
    pub(super) fn log_location(&mut self, n: usize, channel: ChannelIx) -> Option<(SlotId, ChannelNo)> {
        if let Some(Some(location)) = self.nodes[n].log_locations.by_channel.get(channel as usize) {
            return Some(*location);
        }
        let key = &self.history.channels[channel as usize].key;
        let slot = slot_of(&key.id, self.scenario.node.slots);
        let channel_no = channel_head(&self.nodes[n].storage.disk, self.scenario.node.slots, key)?.channel_no;
        set_or_grow(&mut self.nodes[n].log_locations.by_channel, channel, Some((slot, channel_no)));
        Some((slot, channel_no))
    }

    pub(super) fn log_row(&mut self, n: usize, channel: ChannelIx, seq: u64) -> Option<&Row> {
        let (slot, channel_no) = self.log_location(n, channel)?;
        self.nodes[n].storage.disk.row(Family::Log, &keys::log(slot, channel_no, seq))
    }

    /// Returns the committed configuration of the slot that a uid or a channel ID hashes to.
    pub(super) fn config_for(&self, key: &str) -> SlotConfig {
        self.slot_config(slot_of(key, self.scenario.node.slots))
    }

    /// Checks that message `id` is stored at `seq` and synced on a majority of the voters of its slot. If it is not,
    /// sets a flag in `violations`.
    ///
    /// Returns the stored message, even if it is not durable, or `None` if no node has it at `seq`.
    ///
    /// A lagging node may hold a different message at `seq`. That is allowed, because the node will truncate its log.
    pub(crate) fn check_message_durable(
        &mut self,
        channel: ChannelIx,
        seq: u64,
        id: i64,
        violations: &mut ViolationFlags,
    ) -> Option<Record> {
        // Two leaders may have stored the same SEND at the same seq with different timestamps. Only equal records count
        // toward the same majority. `versions` therefore holds each distinct record with its encoded row and the nodes
        // that have synced it.
        let mut versions = Vec::<(Record, bytes::Bytes, NodeSet)>::new();
        let mut has_other_record = false;
        for n in 0..self.nodes.len() {
            let synced = self.nodes[n].storage.disk.synced();
            let Some(row) = self.log_row(n, channel, seq) else { continue };
            let copy = if row.batch_no <= synced { NodeSet::default().with(n) } else { NodeSet::default() };
            if let Some((.., synced_copies)) = versions.iter_mut().find(|(_, other, _)| *other == row.value) {
                *synced_copies = *synced_copies | copy;
                continue;
            }
            match Record::decode(seq, &row.value).ok().filter(|r| r.message_id == id) {
                Some(record) => match versions.iter_mut().find(|(other, ..)| *other == record) {
                    Some((.., synced_copies)) => *synced_copies = *synced_copies | copy,
                    None => versions.push((record, row.value.clone(), copy)),
                },
                None => has_other_record = true,
            }
        }
        let config = self.config_for(&self.history.channels[channel as usize].key.id);
        let (found, synced_copies) = versions
            .into_iter()
            .map(|(record, _, synced_copies)| (record, synced_copies))
            .max_by_key(|(_, synced_copies)| (config.is_durable_on(*synced_copies), synced_copies.len()))
            .unzip();
        if found.is_none() {
            violations.0 |= if has_other_record { ViolationFlags::ROW_MISMATCH } else { ViolationFlags::ABSENT };
        } else if !synced_copies.is_some_and(|copies| config.is_durable_on(copies)) {
            violations.0 |= ViolationFlags::NOT_DURABLE;
        }
        found
    }

    /// Returns `true` if message `id` is synced at `seq` on a majority, so that no crash can lose it.
    pub(super) fn is_durable(&mut self, channel: ChannelIx, seq: u64, id: i64) -> bool {
        let mut violations = ViolationFlags::default();
        self.check_message_durable(channel, seq, id, &mut violations).is_some()
            && violations == ViolationFlags::default()
    }

    /// Returns `true` if a crash cannot lose the memberships of the participants of `channel`, such as the two users of
    /// a person channel. This must hold when the channel's first message is acknowledged.
    ///
    /// Each membership must be on a majority of the voters of its slot. A node has it if the node stores the
    /// membership row, or a durable entry of the slot's Raft log that will create the row.
    pub(super) fn has_durable_memberships(&self, channel: ChannelIx) -> bool {
        self.history.channels[channel as usize].users.iter().all(|user| {
            let copies = (0..self.nodes.len()).filter(|n| self.has_membership_on(*n, channel, *user)).collect();
            self.config_for(&self.history.users[*user as usize]).is_durable_on(copies)
        })
    }

    /// Returns `true` if node `n` has the membership of `user` in `channel`, or if no such membership is required.
    fn has_membership_on(&self, n: usize, channel: ChannelIx, user: UserIx) -> bool {
        // The membership may have been removed again since it was created. In a cluster, or after a `TruncateLog` call,
        // the log entry that created it may be gone too, so a row that is marked as removed also counts.
        let accepts_removed_row =
            self.nodes.len() > 1 || self.scenario.registers.count > 0 || self.scenario.retention.channels > 0;
        // For a command channel, a command cursor row is sufficient.
        let is_command_channel = self.history.channels[channel as usize].origin.is_some();
        let channel = self.history.origin(channel);
        let c = &self.history.channels[channel as usize];
        let uid = &self.history.users[user as usize];
        let slot = slot_of(uid, self.scenario.node.slots);
        let row = |key: bytes::Bytes| self.nodes[n].storage.disk.row(Family::Meta, &key);
        let cursor = row(keys::command_cursor(slot, uid, &c.key));
        let member = row(keys::membership(slot, uid, &c.key));
        **uid == *SYSTEM_UID
            || (is_command_channel && cursor.is_some())
            || member.and_then(|r| Membership::decode(&r.value).ok()).is_some_and(|m| m.live || accepts_removed_row)
            || self.has_membership_in_slot_log(n, slot, uid, channel)
    }

    /// Returns `true` if the Raft log of `slot` on node `n` has a durable entry that shows that `uid` takes part in
    /// `channel`. Searches only the last 10,000 entries.
    fn has_membership_in_slot_log(&self, n: usize, slot: SlotId, uid: &str, channel: ChannelIx) -> bool {
        let key = &self.history.channels[channel as usize].key;
        let synced = self.nodes[n].storage.disk.synced();
        let from = keys::slot_entry(slot, 0);
        let to = keys::table_end(slot, table::ENTRY);
        let entries = self.nodes[n].storage.disk.rows(Family::Raft, &from, &to).rev().take(10_000);
        entries.filter(|(_, row)| row.batch_no <= synced).any(|(_, row)| {
            let Ok((_, command)) = Command::from_entry(&row.value) else { return false };
            match command {
                Command::User(UserCommand::AddParticipants { participants, .. }) => {
                    participants.iter().any(|(u, c)| *u == *uid && c == key)
                }
                Command::User(UserCommand::AckCommands { uid: u, up_to, .. }) => {
                    u == *uid && up_to.iter().any(|(c, _)| c == key)
                }
                _ => false,
            }
        })
    }

    /// Returns the highest acknowledged seq of `channel`, or 0 if there is none.
    pub(crate) fn last_acked(&self, channel: ChannelIx) -> u64 {
        self.acked_seqs.get(channel as usize).copied().unwrap_or_default()
    }

    pub(super) fn record_acked(&mut self, channel: ChannelIx, seq: u64) {
        let last_acked = self.last_acked(channel);
        set_or_grow(&mut self.acked_seqs, channel, last_acked.max(seq));
    }

    /// Inspects a write batch that node `n` has written. Checks its log rows and head rows, and records the stored
    /// messages.
    pub(super) fn observe_batch(&mut self, n: usize, batch: &WriteBatch, batch_no: u64) {
        if !self.options.oracles {
            return;
        }
        for write in batch {
            match write {
                Write::Put { family: Family::Log, key, value } => self.observe_log_row(n, key, value, batch_no),
                Write::Put { family: Family::Raft, key, value } if key.get(2) == Some(&table::HEAD) => {
                    self.observe_head(n, key, value);
                    self.observe_channel_row(key);
                }
                Write::Put { family: Family::Meta, key, .. } if key.get(2) == Some(&table::GENERATION) => {
                    self.observe_channel_row(key);
                }
                _ => {}
            }
        }
    }

    /// Records that the channel exists whose head row or slot row has this `key`.
    fn observe_channel_row(&mut self, key: &[u8]) {
        if let Some(channel) = keys::parse_channel(&bytes::Bytes::copy_from_slice(key)) {
            self.history.channels_created_at.entry(channel).or_insert(self.now);
        }
    }

    /// Checks that a written log row matches a message that was really sent. Records a mismatch as a `PhantomRow`
    /// event, and the first copy of a valid message as a `Stored` event.
    fn observe_log_row(&mut self, n: usize, key: &[u8], value: &[u8], batch: u64) {
        let seq = keys::parse_log_seq(key).unwrap_or_default();
        let row = bytes::Bytes::copy_from_slice(value);
        let Ok(record) = Record::decode(seq, &row) else {
            self.record_event(HistoryEvent::PhantomRow { batch, reason: "data that cannot be decoded" });
            return;
        };
        // These workloads have no intents. They check their own messages.
        if self.try_take_request_row(n, key, &record)
            || (self.scenario.retention.channels > 0 && super::retention::is_workload_record(&record))
            || super::registers::is_workload_record(&record)
        {
            return;
        }
        let slot = SlotId(u16::from_be_bytes([key[0], key[1]]));
        let intent = tag(&record.payload);
        let is_valid_payload = self.check_payload(record.message_id, &record.payload);
        let intent_info = intent.and_then(|i| self.history.intents.get(i as usize));
        let Some((intent, intent_info)) = intent.zip(intent_info) else {
            self.record_event(HistoryEvent::PhantomRow { batch, reason: "a payload that no client sent" });
            return;
        };
        // If a backend sends a message without a `client_msg_no`, the server generates one.
        let has_server_generated_msg_no = intent_info.device == BACKEND
            && intent_info.msg_no.is_empty()
            && super::tap_recv::is_generated_msg_no(&record.client_msg_no);
        let msg_no_ok = has_server_generated_msg_no || intent_info.msg_no == record.client_msg_no;
        let sender_ok = self.history.users[intent_info.from as usize] == record.from_uid && msg_no_ok;
        let sent_payload = payload(intent, intent_info.bytes);
        let payload_ok =
            is_valid_payload && (record.client_msg_no.is_empty() || record.sent_hash() == dedup_hash(&sent_payload));
        let may_be_stored = matches!(intent_info.defect, SendDefect::None | SendDefect::Conflict);
        match intent_info.channel {
            Some(channel) if sender_ok && payload_ok && may_be_stored => {
                let id = record.message_id;
                if !self.is_stored_elsewhere(n, channel, seq, id) {
                    self.record_event(HistoryEvent::Stored { channel, seq, intent, id, node: n as u8 });
                }
                // A row repair takes its copy from any member.
                let is_repair = self.nodes[n].storage.disk.was_corrupted(Family::Log, key);
                if !self.history.exempts("FENCE: row repair", is_repair) {
                    self.check_fence(n, channel, slot, &record, batch);
                }
                self.replicas.watch(n, self.nodes[n].shard_map.shard_of(slot).0, channel);
            }
            _ if !may_be_stored => self
                .record_event(HistoryEvent::PhantomRow { batch, reason: "a message that should have been rejected" }),
            _ => self.record_event(HistoryEvent::PhantomRow {
                batch,
                reason: "a message with the wrong sender, client_msg_no or payload",
            }),
        }
    }

    /// Returns `true` if a node other than `n` already has message `id` at `seq`. In that case, `n` is a follower that
    /// is only replicating the message, possibly long after the message was first stored.
    fn is_stored_elsewhere(&mut self, n: usize, channel: ChannelIx, seq: u64, id: i64) -> bool {
        (0..self.nodes.len()).filter(|other| *other != n).any(|other| {
            let row = self.log_row(other, channel, seq).map(|row| Record::decode(seq, &row.value));
            row.is_some_and(|r| r.is_ok_and(|r| r.message_id == id))
        })
    }

    /// Inspects a head row that node `n` has written.
    ///
    /// Also checks that the `distributed` watermark is below every message that is still in flight to another shard.
    fn observe_head(&mut self, n: usize, key: &[u8], value: &[u8]) {
        let key = bytes::Bytes::copy_from_slice(key);
        let Some(channel_key) = keys::parse_channel(&key) else { return };
        let Ok(head) = ChannelHead::decode(&bytes::Bytes::copy_from_slice(value)) else { return };
        let Some(channel) = self.history.channel_by_id.get(&channel_key.id).copied() else { return };
        let lowest =
            self.nodes[n].process.pushes_in_flight.iter().filter(|(c, _)| *c == channel).map(|(_, s)| *s).min();
        if let Some(in_flight) = lowest
            && head.distributed >= in_flight
        {
            self.record_event(HistoryEvent::EarlyDistributed { channel, distributed: head.distributed, in_flight });
        }
    }

    /// If `msg` is a push from one shard of node `n` to another, marks its stored messages as in flight.
    pub(super) fn on_push_sent(&mut self, n: usize, msg: &ShardMsg) {
        self.coverage.pushes_between_shards += u64::from(matches!(msg, ShardMsg::Work(Work::Push(_))));
        // With several nodes, a push is not marked as in flight. Its sender may give up on it and push the same
        // messages to another shard, so `distributed` may correctly advance while the first push is still in flight.
        // The delivery oracle (INV-14) checks that the messages arrive.
        if let (ShardMsg::Work(Work::Push(push)), 1) = (msg, self.nodes.len()) {
            for d in push.deliveries.iter().filter(|d| d.seq() > 0) {
                if let Some(channel) = self.history.channel_by_id.get(&d.channel.id) {
                    self.nodes[n].process.pushes_in_flight.push((*channel, d.seq()));
                }
            }
        }
    }

    /// If `msg` is a push, removes its messages from those that are in flight between the shards of node `n`.
    pub(super) fn on_push_arrived(&mut self, n: usize, msg: &ShardMsg) {
        if let ShardMsg::Work(Work::Push(push)) = msg {
            for d in &push.deliveries {
                let channel = self.history.channel_by_id.get(&d.channel.id);
                let index = self.nodes[n]
                    .process
                    .pushes_in_flight
                    .iter()
                    .position(|(c, s)| Some(c) == channel && *s == d.seq());
                if let Some(index) = index {
                    self.nodes[n].process.pushes_in_flight.swap_remove(index);
                }
            }
        }
    }

    /// Returns the highest seq of `channel` that any node has written.
    #[must_use]
    pub(crate) fn last_written(&self, channel: ChannelIx) -> u64 {
        let ends = self
            .nodes
            .iter()
            .map(|node| last_stored_seq(&node.storage.disk, &self.history, self.scenario.node.slots, channel));
        ends.max().unwrap_or_default()
    }

    /// Returns the longest prefix of the log of `channel` in which each record is on a majority of its voters.
    ///
    /// # Errors
    /// Returns a description of the first corrupt row.
    pub(crate) fn majority_log(&self, channel: ChannelIx) -> Result<Vec<Record>, String> {
        let key = &self.history.channels[channel as usize].key;
        let log_on_node = |node: &Node<M>| channel_log(&node.storage.disk, self.scenario.node.slots, key);
        let mut logs = self.nodes.iter().map(log_on_node).collect::<Result<Vec<_>, _>>()?;
        if logs.len() == 1 {
            return Ok(logs.remove(0));
        }
        let config = self.config_for(&key.id);
        let majority_record = |index: usize| {
            let rows = logs.iter().filter_map(|log| log.get(index));
            let is_on_majority = |r: &&Record| {
                config.is_durable_on((0..logs.len()).filter(|n| logs[*n].get(index) == Some(*r)).collect())
            };
            rows.into_iter().find(is_on_majority).cloned()
        };
        Ok((0..).map_while(majority_record).collect())
    }
}

/// Returns the highest seq of `channel` on `disk`, or 0 if the log is empty or missing.
#[must_use]
pub fn last_stored_seq(disk: &Disk, history: &History, slots: u16, channel: ChannelIx) -> u64 {
    let key = &history.channels[channel as usize].key;
    let Some(head) = channel_head(disk, slots, key) else { return 0 };
    let slot = slot_of(&key.id, slots);
    let from = keys::log(slot, head.channel_no, 0);
    let to = keys::log(slot, head.channel_no, u64::MAX);
    let last = disk.rows(Family::Log, &from, &to).next_back();
    last.and_then(|(k, _)| keys::parse_log_seq(k)).unwrap_or_default()
}
