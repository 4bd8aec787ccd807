//! Ground truth: what the disk holds, read with the core's own record formats.

use super::World;
use super::process::Node;
use crate::disk::{Disk, Row};
use crate::machine::Machine;
use wukong_check::history::payloads::{payload, tag};
use wukong_check::history::{
    BACK_END, ChannelIx, Cursors, Event as Happened, History, IntentIx, UserIx, Wrong, Wrongs,
};
use wukong_core::ids::channel::SYSTEM_UID;
use wukong_core::ids::{ChannelKey, ChannelNo, SlotId, channel_type, shard_of, slot_of};
use wukong_core::mail::{Mail, Work};
use wukong_core::store::keys::{self, table};
use wukong_core::store::lists::CommandCursor;
use wukong_core::store::record::payload_hash;
use wukong_core::store::rows::{ChannelHead, Format, Membership};
use wukong_core::store::{Family, Record, Write, WriteBatch};
use wukong_core::tables::command::Command;
use wukong_core::tables::user::UserCommand;

/// Nodes that hold a channel.
pub(super) const REPLICAS: usize = 3;

/// Where things are on a disk: forgotten at every start of its process.
#[derive(Debug, Default)]
pub struct Places {
    /// Slot and number of each channel in this store.
    numbers: Vec<Option<(SlotId, ChannelNo)>>,
}

impl Places {
    pub fn restart(&mut self) {
        self.numbers.clear();
    }
}

/// The number and head of a channel.
#[must_use]
pub fn head(disk: &Disk, history: &History, slots: u16, channel: ChannelIx) -> Option<ChannelHead> {
    head_of(disk, slots, &history.channels[channel as usize].key)
}

/// The same by its key.
#[must_use]
pub fn head_of(disk: &Disk, slots: u16, key: &ChannelKey) -> Option<ChannelHead> {
    let row = disk.row(Family::Raft, &keys::head(slot_of(&key.id, slots), key))?;
    ChannelHead::decode(&row.value).ok()
}

/// Channels that have a head row.
#[must_use]
pub fn heads(disk: &Disk, slots: u16) -> Vec<ChannelKey> {
    let of = |slot: u16| {
        let [a, b] = slot.to_be_bytes();
        let (from, to) = ([a, b, table::HEAD], [a, b, table::HEAD + 1]);
        let rows = disk.rows(Family::Raft, &from, &to);
        rows.filter_map(|(k, _)| keys::parse_channel(&bytes::Bytes::copy_from_slice(k))).collect::<Vec<_>>()
    };
    (0..slots).flat_map(of).collect()
}

/// The rows of a channel's log, in order.
///
/// # Errors
/// A row is damaged.
pub fn log_of(disk: &Disk, history: &History, slots: u16, channel: ChannelIx) -> Result<Vec<Record>, String> {
    log_of_key(disk, slots, &history.channels[channel as usize].key)
}

/// The same by its key.
///
/// # Errors
/// A row is damaged.
pub fn log_of_key(disk: &Disk, slots: u16, key: &ChannelKey) -> Result<Vec<Record>, String> {
    let Some(head) = head_of(disk, slots, key) else { return Ok(Vec::new()) };
    let slot = slot_of(&key.id, slots);
    let (from, to) = (keys::log(slot, head.channel_no, 0), keys::log(slot, head.channel_no, u64::MAX));
    disk.rows(Family::Log, &from, &to)
        .map(|(k, row)| {
            let seq = keys::parse_log_seq(k).unwrap_or_default();
            Record::decode(seq, &row.value).map_err(|_| format!("{}: row {seq} is damaged", key.id))
        })
        .collect()
}

fn put<T: Copy + Default>(list: &mut Vec<T>, at: u32, value: T) {
    if list.len() <= at as usize {
        list.resize(at as usize + 1, T::default());
    }
    list[at as usize] = value;
}

impl<M: Machine> World<M> {
    /// Where a node's disk has the log of a channel.
    pub(super) fn number_of(&mut self, n: usize, channel: ChannelIx) -> Option<(SlotId, ChannelNo)> {
        if let Some(Some(place)) = self.nodes[n].places.numbers.get(channel as usize) {
            return Some(*place);
        }
        let slot = slot_of(&self.history.channels[channel as usize].key.id, self.sc.node.slots);
        let no = head(&self.nodes[n].storage.disk, &self.history, self.sc.node.slots, channel)?.channel_no;
        put(&mut self.nodes[n].places.numbers, channel, Some((slot, no)));
        Some((slot, no))
    }

    pub(super) fn log_row(&mut self, n: usize, channel: ChannelIx, seq: u64) -> Option<&Row> {
        let (slot, no) = self.number_of(n, channel)?;
        self.nodes[n].storage.disk.row(Family::Log, &keys::log(slot, no, seq))
    }

    /// Replicas of anything that are enough.
    #[must_use]
    pub fn majority(&self) -> usize {
        self.nodes.len().min(REPLICAS) / 2 + 1
    }

    /// Compares the rows of all disks with what is about to be said of them: enough of them must have this one for good, and one that
    /// has not heard may have another, which it will cut. The row, for further questions.
    pub(crate) fn judge_row(&mut self, channel: ChannelIx, seq: u64, id: i64, wrong: &mut Wrongs) -> Option<Record> {
        // Of a log that was deleted perhaps nothing is left; what was committed of it may still be on its way.
        if let Some(record) = self.replicas.gone(id) {
            wrong.0 |= if record.seq == seq { 0 } else { Wrongs::OTHER_ROW };
            return Some(record.clone());
        }
        // Two leaders may have stored one SEND at the same seq, each with its own time: only equal rows count together.
        let (mut rows, mut others) = (Vec::<(Record, bytes::Bytes, usize)>::new(), false);
        for n in 0..self.nodes.len() {
            let synced = self.nodes[n].storage.disk.synced();
            let Some(row) = self.log_row(n, channel, seq) else { continue };
            let is_synced = row.batch <= synced;
            if let Some((.., durable)) = rows.iter_mut().find(|(_, known, _)| *known == row.value) {
                *durable += usize::from(is_synced);
                continue;
            }
            match Record::decode(seq, &row.value).ok().filter(|r| r.message_id == id) {
                Some(record) => match rows.iter_mut().find(|(known, ..)| *known == record) {
                    Some((.., durable)) => *durable += usize::from(is_synced),
                    None => rows.push((record, row.value.clone(), usize::from(is_synced))),
                },
                None => others = true,
            }
        }
        let (found, durable) =
            rows.into_iter().map(|(record, _, durable)| (record, durable)).max_by_key(|(_, durable)| *durable).unzip();
        if found.is_none() {
            wrong.0 |= if others { Wrongs::OTHER_ROW } else { Wrongs::ABSENT };
        } else if durable < Some(self.majority()) {
            wrong.0 |= Wrongs::NOT_DURABLE;
        }
        found
    }

    /// No crash takes this message back.
    pub(super) fn is_durable(&mut self, channel: ChannelIx, seq: u64, id: i64) -> bool {
        let mut wrong = Wrongs::default();
        self.judge_row(channel, seq, id, &mut wrong).is_some() && wrong == Wrongs::default()
    }

    /// The parties of a channel take part in it: by their rows, or by durable slot entries not applied yet.
    pub(super) fn members_stand(&self, channel: ChannelIx) -> bool {
        let disks = |user| (0..self.nodes.len()).filter(|n| self.member_stands_on(*n, channel, user)).count();
        self.history.channels[channel as usize].users.iter().all(|user| disks(*user) >= self.majority())
    }

    fn member_stands_on(&self, n: usize, channel: ChannelIx, user: UserIx) -> bool {
        // Of several nodes the logs may be short: then only the row says that somebody took part who has been removed since.
        let ended = self.nodes.len() > 1;
        // Of commands it is enough that they have taken none.
        let commands = self.history.channels[channel as usize].origin.is_some();
        let channel = self.history.origin(channel);
        let c = &self.history.channels[channel as usize];
        // With allow lists a person's row comes with their list.
        let later = c.key.kind == channel_type::PERSON && self.sc.node.allowing;
        if later || c.key.kind == channel_type::VISITORS {
            return true;
        }
        let uid = &self.history.users[user as usize];
        let slot = slot_of(uid, self.sc.node.slots);
        let row = |key: bytes::Bytes| self.nodes[n].storage.disk.row(Family::Meta, &key);
        let cursor = row(keys::command_cursor(slot, uid, &c.key));
        let member = row(keys::membership(slot, uid, &c.key));
        **uid == *SYSTEM_UID
            || (commands && cursor.is_some())
            || member.and_then(|r| Membership::decode(&r.value).ok()).is_some_and(|m| m.live || ended)
            || self.entry_stands(n, slot, uid, channel)
    }

    fn entry_stands(&self, n: usize, slot: SlotId, uid: &str, channel: ChannelIx) -> bool {
        let key = &self.history.channels[channel as usize].key;
        let synced = self.nodes[n].storage.disk.synced();
        let (from, to) = (keys::slot_entry(slot, 0), keys::table_end(slot, table::ENTRY));
        let entries = self.nodes[n].storage.disk.rows(Family::Raft, &from, &to).rev().take(10_000);
        entries.filter(|(_, row)| row.batch <= synced).any(|(_, row)| {
            let Ok((_, command)) = Command::from_entry(&row.value) else { return false };
            match command {
                Command::UpsertMembership { uid: u, channel: c, .. } => u == *uid && c == *key,
                Command::User(UserCommand::Taken { uid: u, upto, .. }) => {
                    u == *uid && upto.iter().any(|(c, _)| c == key)
                }
                _ => false,
            }
        })
    }

    pub(crate) fn last_acked(&self, channel: ChannelIx) -> u64 {
        self.acked.get(channel as usize).copied().unwrap_or_default()
    }

    pub(super) fn note_acked(&mut self, channel: ChannelIx, seq: u64) {
        let known = self.last_acked(channel);
        put(&mut self.acked, channel, known.max(seq));
    }

    /// What a batch writes to channel logs and heads.
    pub(super) fn note_batch(&mut self, n: usize, batch: &WriteBatch, number: u64) {
        if !self.mode.oracles {
            return;
        }
        for write in batch {
            match write {
                Write::Put { family: Family::Log, key, value } => self.note_log_row(n, key, value, number),
                Write::Put { family: Family::Raft, key, value } if key.get(2) == Some(&table::HEAD) => {
                    self.note_head(n, key, value);
                }
                Write::Put { family: Family::Raft, key, value }
                    if self.history.deletes && key.get(2) == Some(&table::ENTRY) =>
                {
                    self.note_ending(value);
                }
                Write::Delete { family: Family::Raft, .. } | Write::DeleteRange { family: Family::Raft, .. }
                    if self.history.deletes =>
                {
                    self.nodes[n].places.restart();
                }
                _ => {}
            }
        }
    }

    fn note_log_row(&mut self, n: usize, key: &[u8], value: &[u8], batch: u64) {
        let seq = keys::parse_log_seq(key).unwrap_or_default();
        let row = bytes::Bytes::copy_from_slice(value);
        let Ok(record) = Record::decode(seq, &row) else {
            self.happened(Happened::Phantom { batch, what: "a log row that does not decode" });
            return;
        };
        if self.sc.retention.channels > 0 && crate::world::retention::owns(&record) {
            return;
        }
        let place = (SlotId(u16::from_be_bytes([key[0], key[1]])), keys::parse_log_no(key).unwrap_or_default());
        let intent = tag(&record.payload).and_then(|t| self.told_apart(n, t, place));
        let is_known = self.note_payload(record.message_id, &record.payload);
        let known = intent.and_then(|i| self.history.intents.get(i as usize));
        let Some((intent, known)) = intent.zip(known) else {
            self.happened(Happened::Phantom { batch, what: "a payload that no client sent" });
            return;
        };
        let made = known.device == BACK_END && known.no.is_empty() && super::tap_recv::made_up(&record.client_msg_no);
        let no_right = made || known.no == record.client_msg_no;
        let from_right = self.history.users[known.from as usize] == record.from_uid && no_right;
        let sent = payload(tag(&record.payload).unwrap_or_default(), known.bytes);
        let payload_right = is_known && (record.client_msg_no.is_empty() || record.sent_hash() == payload_hash(&sent));
        let allowed = matches!(known.wrong, Wrong::Nothing | Wrong::Conflict);
        match known.channel {
            Some(channel) if from_right && payload_right && allowed => {
                let id = record.message_id;
                if !self.is_copy(n, channel, seq, id) {
                    self.happened(Happened::Stored { channel, seq, intent, id, node: n as u8 });
                }
                self.replicas.grew(n, shard_of(place.0, self.sc.node.shards).0, channel);
            }
            _ if !allowed => self.happened(Happened::Phantom { batch, what: "a message that had to be refused" }),
            _ => self.happened(Happened::Phantom { batch, what: "a message with another sender, key or payload" }),
        }
    }

    /// Another node has this row already: a follower is given it, perhaps long after the message was stored.
    fn is_copy(&mut self, n: usize, channel: ChannelIx, seq: u64, id: i64) -> bool {
        (0..self.nodes.len()).filter(|other| *other != n).any(|other| {
            let row = self.log_row(other, channel, seq).map(|row| Record::decode(seq, &row.value));
            row.is_some_and(|r| r.is_ok_and(|r| r.message_id == id))
        })
    }

    /// The intent of a tag: messages of a batch share it, and differ by their channel.
    fn told_apart(&mut self, n: usize, tag: IntentIx, place: (SlotId, ChannelNo)) -> Option<IntentIx> {
        let batch = self.history.intents.get(tag as usize)?.batch;
        (tag..tag + batch.max(1)).find(|i| {
            let channel = self.history.intents[*i as usize].channel;
            batch == 0 || channel.is_some_and(|c| self.number_of(n, c) == Some(place))
        })
    }

    /// Rows of users that a batch is about to write over others.
    pub(super) fn note_rows(&mut self, n: usize, batch: &WriteBatch) {
        if !self.mode.oracles {
            return;
        }
        for write in batch {
            let Write::Put { family: Family::Meta, key, value } = write else { continue };
            let moved = match key.get(2) {
                Some(&table::MEMBERSHIP) => self.row_moves(n, key, value),
                Some(&table::COMMAND_CURSOR) => self.taken_moves(n, key, value),
                _ => None,
            };
            if let Some(event) = moved {
                self.happened(event);
            }
        }
    }

    /// Whose row of which channel a key is.
    fn row_of(&self, key: &[u8]) -> Option<(UserIx, ChannelIx)> {
        let n = usize::from(u16::from_be_bytes([*key.get(3)?, *key.get(4)?]));
        let uid = core::str::from_utf8(key.get(5..5 + n)?).ok()?;
        let channel = keys::parse_membership(&bytes::Bytes::copy_from_slice(key), uid)?;
        Some((self.history.user_ix(uid)?, *self.history.channel_of.get(&channel.id)?))
    }

    fn row_moves(&self, n: usize, key: &[u8], value: &[u8]) -> Option<Happened> {
        let read = |row: &[u8]| {
            let m = Membership::decode(&bytes::Bytes::copy_from_slice(row)).ok()?;
            Some(Cursors { live: m.live, join: m.join_seq, read: m.read_seq, deleted: m.deleted_to })
        };
        let (old, new) = (read(&self.nodes[n].storage.disk.row(Family::Meta, key)?.value)?, read(value)?);
        let (user, channel) = self.row_of(key)?;
        let last = self.bounds(channel).1;
        (old != new).then_some(Happened::RowMoved { user, channel, old, new, last })
    }

    fn taken_moves(&self, n: usize, key: &[u8], value: &[u8]) -> Option<Happened> {
        let read = |row: &[u8]| CommandCursor::decode(&bytes::Bytes::copy_from_slice(row)).ok().map(|c| c.taken);
        let (old, new) = (read(&self.nodes[n].storage.disk.row(Family::Meta, key)?.value)?, read(value)?);
        let (user, channel) = self.row_of(key)?;
        (old != new).then_some(Happened::TakenMoved { user, channel, old, new })
    }

    fn note_head(&mut self, n: usize, key: &[u8], value: &[u8]) {
        let key = bytes::Bytes::copy_from_slice(key);
        let Some(channel_key) = keys::parse_channel(&key) else { return };
        let Ok(head) = ChannelHead::decode(&bytes::Bytes::copy_from_slice(value)) else { return };
        let Some(channel) = self.history.channel_of.get(&channel_key.id).copied() else { return };
        if self.history.deletes {
            let slot = slot_of(&channel_key.id, self.sc.node.slots);
            put(&mut self.nodes[n].places.numbers, channel, Some((slot, head.channel_no)));
            self.replicas.names(n, (slot, head.channel_no), (channel, head.generation));
        }
        let lowest = self.nodes[n].process.pushes.iter().filter(|(c, _)| *c == channel).map(|(_, s)| *s).min();
        if let Some(in_flight) = lowest
            && head.distributed >= in_flight
        {
            self.happened(Happened::EarlyDistributed { channel, distributed: head.distributed, in_flight });
        }
    }

    /// A push is on its way to another shard.
    pub(super) fn push_departs(&mut self, n: usize, mail: &Mail) {
        // In a cluster a push may be given up and accepted elsewhere while it is still on its way: INV-14 judges what comes of that.
        self.seen.pushes_between_shards += u64::from(matches!(mail, Mail::Work(Work::SlotPush(_))));
        if let Mail::Work(Work::Push(push)) = mail {
            self.seen.pushes_between_shards += 1;
            for d in push.deliveries.iter().filter(|d| d.record.seq > 0) {
                if let Some(channel) = self.history.channel_of.get(&d.channel.id) {
                    self.nodes[n].process.pushes.push((*channel, d.record.seq));
                }
            }
        }
    }

    pub(super) fn push_arrives(&mut self, n: usize, mail: &Mail) {
        if let Mail::Work(Work::Push(push)) = mail {
            for d in &push.deliveries {
                let channel = self.history.channel_of.get(&d.channel.id);
                let at =
                    self.nodes[n].process.pushes.iter().position(|(c, s)| Some(c) == channel && *s == d.record.seq);
                if let Some(at) = at {
                    self.nodes[n].process.pushes.swap_remove(at);
                }
            }
        }
    }

    /// Last seq acknowledged, and last seq written, of a channel.
    #[must_use]
    pub(crate) fn bounds(&self, channel: ChannelIx) -> (u64, u64) {
        let ends = self.nodes.iter().map(|node| end_of(&node.storage.disk, &self.history, self.sc.node.slots, channel));
        (self.last_acked(channel), ends.max().unwrap_or_default())
    }
}

impl<M: Machine> World<M> {
    /// The log of a channel: what enough disks hold.
    ///
    /// # Errors
    /// A row is damaged.
    pub fn log(&self, channel: ChannelIx) -> Result<Vec<Record>, String> {
        let of = |node: &Node<M>| log_of(&node.storage.disk, &self.history, self.sc.node.slots, channel);
        let mut all = self.nodes.iter().map(of).collect::<Result<Vec<_>, _>>()?;
        if all.len() == 1 {
            return Ok(all.remove(0));
        }
        let held = |at: usize| {
            let rows = all.iter().filter_map(|log| log.get(at));
            let same = |r: &&Record| all.iter().filter(|log| log.get(at) == Some(*r)).count() >= self.majority();
            rows.into_iter().find(same).cloned()
        };
        Ok((0..).map_while(held).collect())
    }

    /// Channels that any disk has a head row of.
    #[must_use]
    pub fn all_heads(&self) -> Vec<ChannelKey> {
        let mut all: Vec<_> = self.nodes.iter().flat_map(|n| heads(&n.storage.disk, self.sc.node.slots)).collect();
        if self.nodes.len() > 1 {
            all.sort_unstable();
            all.dedup();
        }
        all
    }
}

/// The last seq that a disk holds of a channel.
#[must_use]
pub fn end_of(disk: &Disk, history: &History, slots: u16, channel: ChannelIx) -> u64 {
    let Some(head) = head(disk, history, slots, channel) else { return 0 };
    let slot = slot_of(&history.channels[channel as usize].key.id, slots);
    let (from, to) = (keys::log(slot, head.channel_no, 0), keys::log(slot, head.channel_no, u64::MAX));
    let last = disk.rows(Family::Log, &from, &to).next_back();
    last.and_then(|(k, _)| keys::parse_log_seq(k)).unwrap_or_default()
}
