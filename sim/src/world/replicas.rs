//! What several nodes hold of the same thing: what one of them calls committed stays, and in the end they are equal.

use super::World;
use super::process::AUDIT_EVERY;
use super::truth::{REPLICAS, head_of, heads, log_of};
use crate::machine::{ChannelLook, Machine};
use bytes::Bytes;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::clock::SEC;
use wukong_check::generations::Ended;
use wukong_check::history::{ChannelIx, Event as Happened, Wrongs};
use wukong_core::ids::{ChannelKey, ChannelNo, SlotId, slot_of};
use wukong_core::store::rows::{Applied, Assignment, Format};
use wukong_core::store::{Family, Record, Write, WriteBatch, keys};
use wukong_core::tables::Command;
use wukong_core::tables::assignment::AssignCommand;

/// After the last word all replicas are equal within this: clients hear that something failed and send it again, channels settle, and
/// settled ones are compared three times.
pub(super) const ALIKE: u64 = 60 * SEC + 3 * AUDIT_EVERY.as_secs() * SEC;
/// A slot's rows are compared whenever so many more entries are applied.
const APPLIED_EVERY: u64 = 16;

/// A channel that is deleted and made anew begins another log, with seqs from 1.
pub type Generation = (ChannelIx, u64);

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Replicas {
    /// By node: channels whose log has grown there, and is not known to be committed to its end; each behind its shard, and with what
    /// was last seen of it.
    open: Vec<BTreeMap<(u8, ChannelIx), Option<ChannelLook>>>,
    /// The same: up to where it has called each generation committed.
    said: Vec<BTreeMap<Generation, u64>>,
    /// What was committed, in order.
    committed: BTreeMap<Generation, Vec<Record>>,
    /// Where each committed message is, by its id.
    home: BTreeMap<i64, Generation>,
    /// Channels are deleted in this run.
    deletes: bool,
    /// Generations that somebody proposed to end: perhaps nothing is left of them. Each with the time of that.
    ended: BTreeMap<Generation, u64>,
    /// By node: which generation a log of this number is.
    logs: Vec<BTreeMap<(SlotId, ChannelNo), Generation>>,
    /// What a slot's rows are once so much is applied.
    applied: BTreeMap<(u16, u64), u32>,
    /// By slot and node: when a snapshot was last put in place. Until then the node takes no part in the slot's channels.
    pub(super) restored: BTreeMap<(SlotId, usize), u64>,
}

impl Replicas {
    #[must_use]
    pub fn new(nodes: usize, deletes: bool) -> Self {
        Self {
            deletes,
            open: vec![BTreeMap::new(); nodes],
            said: vec![BTreeMap::new(); nodes],
            logs: vec![BTreeMap::new(); nodes],
            ..Self::default()
        }
    }

    /// A message of a generation that may be gone, if it was committed.
    pub(super) fn gone(&self, id: i64) -> Option<&Record> {
        let home = self.home.get(&id).filter(|home| self.ended.contains_key(home))?;
        self.committed[home].iter().find(|r| r.message_id == id)
    }

    /// The generations that may be over.
    #[must_use]
    pub fn over(&self) -> Vec<Ended> {
        let log = |home| self.committed.get(home).cloned().unwrap_or_default();
        self.ended.iter().map(|(home, at)| Ended { channel: home.0, at: *at, log: log(home) }).collect()
    }

    /// A head row names the log of a generation.
    pub(super) fn names(&mut self, n: usize, log: (SlotId, ChannelNo), home: Generation) {
        self.logs[n].insert(log, home);
    }

    /// The next message of a generation is committed.
    fn commits(&mut self, home: Generation, record: Record) {
        self.home.insert(record.message_id, home);
        self.committed.entry(home).or_default().push(record);
    }

    /// Whether the replica at this shard is looked at after each turn.
    pub(super) fn is_open(&self, n: usize, shard: u8, channel: ChannelIx) -> bool {
        self.open[n].contains_key(&(shard, channel))
    }

    /// A row of a log was written.
    pub(super) fn grew(&mut self, n: usize, shard: u8, channel: ChannelIx) {
        self.open[n].insert((shard, channel), None);
    }
}

impl<M: Machine> World<M> {
    fn watches_replicas(&self) -> bool {
        (self.nodes.len() > 1 || self.replicas.deletes) && self.mode.oracles
    }

    /// After a turn of a shard: what its replicas call committed is on enough disks for good, and the same everywhere (INV-2).
    pub(super) fn look_at_replicas(&mut self, n: usize, shard: u8) {
        // What a node whose disk failed has in memory reaches nobody.
        if !self.watches_replicas() || self.nodes[n].storage.has_failed() {
            return;
        }
        let Some(seat) = self.nodes[n].process.seats.get(usize::from(shard)) else { return };
        let open = self.replicas.open[n].range_mut((shard, 0)..=(shard, ChannelIx::MAX));
        let changed = open.filter_map(|((_, channel), seen)| {
            let look = seat.machine.replica(&self.history.channels[*channel as usize].key)?;
            (seen.replace(look) != Some(look)).then_some((*channel, look))
        });
        for (channel, look) in changed.collect::<Vec<_>>() {
            if look.distributed > look.committed {
                let name = self.history.show_channel(channel);
                let what = format!("n{n} {name}: handed on {}, committed {}", look.distributed, look.committed);
                self.violation("INV-14", what);
            }
            let home = (channel, look.generation);
            let before = self.replicas.said[n].get(&home).copied().unwrap_or(0);
            for seq in before + 1..=look.committed {
                self.commits(n, home, seq);
            }
            self.replicas.said[n].insert(home, look.committed.max(before));
            let done = !look.leads || look.distributed == look.committed;
            if done && self.log_row(n, channel, look.committed + 1).is_none() {
                self.replicas.open[n].remove(&(shard, channel));
            }
        }
    }

    fn commits(&mut self, n: usize, home: Generation, seq: u64) {
        let channel = home.0;
        let name = self.history.show_channel(channel);
        let row = self.log_row(n, channel, seq).map(|row| Record::decode(seq, &row.value));
        let Some(Ok(record)) = row else {
            return self.violation("INV-1", format!("n{n} {name}: commits {seq} without having it"));
        };
        let id = record.message_id;
        let known = self.replicas.committed.entry(home).or_default();
        match known.get(seq as usize - 1).map(|r| r.message_id) {
            Some(k) if k != id => {
                self.violation("INV-2", format!("n{n} {name}: seq {seq} is {id} here, committed as {k}"));
            }
            Some(_) => {}
            None => {
                self.replicas.commits(home, record);
                let mut wrong = Wrongs::default();
                self.judge_row(channel, seq, id, &mut wrong);
                // Of a generation that is over it was on enough disks when that was asked.
                if wrong != Wrongs::default() && !self.replicas.ended.contains_key(&home) {
                    self.violation("INV-2", format!("n{n} {name}: commits {seq}: {}", wrong.names()));
                }
            }
        }
    }

    /// A batch is about to be written: it cuts nothing that was committed (INV-3).
    pub(super) fn note_cuts(&mut self, n: usize, batch: &WriteBatch) {
        if !self.watches_replicas() {
            return;
        }
        for write in batch {
            if let Write::Put { family: Family::Raft, key, .. } = write
                && key.get(2) == Some(&keys::table::DOOMED)
            {
                self.note_last_commits(n, key);
            }
            let Write::DeleteRange { family: Family::Log, from, to } = write else { continue };
            let rows = self.nodes[n].storage.disk.rows(Family::Log, from, to);
            let records: Vec<Record> =
                rows.filter_map(|(key, row)| Record::decode(keys::parse_log_seq(key)?, &row.value).ok()).collect();
            if records.is_empty() {
                continue;
            }
            if self.is_doomed(n, from) {
                self.seen.hit("rows of a deleted log went");
                continue;
            }
            self.seen.hit("truncated");
            // A SEND that was repeated to the next leader has the same id in a row that is cut and in one that is committed.
            let home = |r: &Record| {
                let home = self.replicas.home.get(&r.message_id)?;
                (self.replicas.committed[home].get(r.seq as usize - 1) == Some(r)).then_some((*home, r.message_id))
            };
            let lost = records.iter().filter_map(home).find(|(home, _)| !self.replicas.ended.contains_key(home));
            if let Some(((channel, _), id)) = lost {
                let name = self.history.show_channel(channel);
                self.violation("INV-3", format!("n{n} {name}: cuts {id}, which is committed"));
            }
        }
    }

    /// A log is over. What its leader committed in this very turn was not seen there, and may have been promised.
    fn note_last_commits(&mut self, n: usize, doomed: &[u8]) {
        let slot = SlotId(u16::from_be_bytes([doomed[0], doomed[1]]));
        let Some(no) = keys::parse_doomed(&Bytes::copy_from_slice(doomed)) else { return };
        let Some(home) = self.replicas.logs[n].get(&(slot, no)).copied() else { return };
        let mut seq = self.replicas.committed.get(&home).map_or(0, Vec::len) as u64;
        loop {
            seq += 1;
            let row = self.nodes[n].storage.disk.row(Family::Log, &keys::log(slot, no, seq));
            match row.map(|row| Record::decode(seq, &row.value)) {
                Some(Ok(record)) if self.copies(home, &record) >= self.majority() => {
                    self.replicas.commits(home, record)
                }
                _ => return,
            }
        }
    }

    /// Disks that have this row for good.
    fn copies(&self, home: Generation, record: &Record) -> usize {
        let has = |n: &usize| {
            let disk = &self.nodes[*n].storage.disk;
            let log = self.replicas.logs[*n].iter().find(|(_, of)| **of == home);
            let row = log.and_then(|((slot, no), _)| disk.row(Family::Log, &keys::log(*slot, *no, record.seq)));
            row.is_some_and(|row| {
                let there = Record::decode(record.seq, &row.value);
                row.batch <= disk.synced() && there.is_ok_and(|there| there.message_id == record.message_id)
            })
        };
        (0..self.nodes.len()).filter(has).count()
    }

    /// The log of this key's number is on its way out.
    pub(super) fn is_doomed(&self, n: usize, log_key: &[u8]) -> bool {
        let slot = SlotId(u16::from_be_bytes([log_key[0], log_key[1]]));
        let no = keys::parse_log_no(log_key).unwrap_or_default();
        self.nodes[n].storage.disk.row(Family::Raft, &keys::doomed(slot, no)).is_some()
    }

    /// An entry of a slot's log is written that ends a generation.
    pub(super) fn note_ending(&mut self, value: &[u8]) {
        let Ok((_, Command::Assign { channel, command })) = Command::from_entry(&Bytes::copy_from_slice(value)) else {
            return;
        };
        if let (AssignCommand::Delete { generation, .. }, Some(channel)) =
            (command, self.history.channel_of.get(&channel.id))
            && let Entry::Vacant(new) = self.replicas.ended.entry((*channel, generation))
        {
            new.insert(self.now);
            self.seen.hit("a generation of a channel ended");
        }
    }

    /// A batch is written: where as much of a slot's log is applied its rows are the same on every node.
    pub(super) fn note_applied(&mut self, n: usize, batch: &WriteBatch) {
        if !self.watches_replicas() {
            return;
        }
        let applied = |write: Write| match write {
            Write::Put { family: Family::Meta, key, value } if key.get(2) == Some(&keys::table::APPLIED) => {
                let slot = SlotId(u16::from_be_bytes([key[0], key[1]]));
                Some((slot, Applied::decode(&Bytes::copy_from_slice(value)).ok()?.index))
            }
            _ => None,
        };
        // Of several in one batch the last one counts.
        let last: BTreeMap<SlotId, u64> = batch.iter().filter_map(applied).collect();
        if last.contains_key(&SlotId(self.sc.node.slots)) {
            self.check_state(n);
        }
        for (slot, index) in last.into_iter().filter(|(_, index)| index.is_multiple_of(APPLIED_EVERY)) {
            let hash = self.hash_of_slot(n, slot);
            if *self.replicas.applied.entry((slot.0, index)).or_insert(hash) != hash {
                let what = format!("n{n} slot {}: applied {index}, and has other rows than others had", slot.0);
                self.violation("MACHINE", what);
            }
        }
    }

    fn hash_of_slot(&self, n: usize, slot: SlotId) -> u32 {
        let (from, to) = keys::applied_rows(slot);
        let mut hash = crc32fast::Hasher::new();
        for (key, row) in self.nodes[n].storage.disk.rows(Family::Meta, &from, &to) {
            hash.update(key);
            hash.update(&row.value);
        }
        hash.finalize()
    }

    /// The first row of a slot that node `n` has otherwise than node `one`.
    fn other_row(&self, one: usize, n: usize, slot: SlotId) -> Option<String> {
        let (from, to) = keys::applied_rows(slot);
        let rows = |n: usize| self.nodes[n].storage.disk.rows(Family::Meta, &from, &to).map(|(k, row)| (k, &row.value));
        if rows(one).eq(rows(n)) {
            return None;
        }
        let (first, other): (BTreeMap<_, _>, BTreeMap<_, _>) = (rows(one).collect(), rows(n).collect());
        let key = first.keys().chain(other.keys()).filter(|key| first.get(*key) != other.get(*key)).min()?;
        let applied = |n: usize| {
            let row = self.nodes[n].storage.disk.row(Family::Meta, &keys::single(slot, keys::table::APPLIED));
            row.and_then(|row| Applied::decode(&row.value).ok()).map_or(0, |a| a.index)
        };
        let show =
            |n: usize, rows: &BTreeMap<_, _>| format!("{:?} at n{n}, which applied {}", rows.get(key), applied(n));
        Some(format!("row {key:?} of slot {} is {} and {}", slot.0, show(one, &first), show(n, &other)))
    }

    /// Rows of a deleted log that a disk still holds.
    fn left_behind(&self, n: usize) -> Option<String> {
        if !self.replicas.deletes {
            return None;
        }
        let (disk, slots) = (&self.nodes[n].storage.disk, self.sc.node.slots);
        let place = |key: ChannelKey| Some((slot_of(&key.id, slots).0, head_of(disk, slots, &key)?.channel_no));
        let known: BTreeSet<(u16, ChannelNo)> = heads(disk, slots).into_iter().filter_map(place).collect();
        let part = |key: &Bytes| (u16::from_be_bytes([key[0], key[1]]), keys::parse_log_no(key).unwrap_or_default());
        let strange = |family| disk.all(family).map(|(key, _)| part(key)).find(|at| !known.contains(at));
        let left = strange(Family::Log).or_else(|| strange(Family::Marks))?;
        Some(format!("n{n} has rows of log {left:?}, which is nobody's"))
    }

    /// Whether the node's own record says that its log is deleted. If that came in a snapshot, the log stays until anti-entropy finds it.
    fn holds_void(&self, n: usize, channel: ChannelIx) -> bool {
        let (disk, slots) = (&self.nodes[n].storage.disk, self.sc.node.slots);
        let key = &self.history.channels[channel as usize].key;
        let row = disk.row(Family::Meta, &keys::assignment(slot_of(&key.id, slots), key));
        let record = row.and_then(|row| Assignment::decode(&row.value).ok());
        head_of(disk, slots, key).zip(record).is_some_and(|(head, record)| head.generation <= record.void())
    }

    /// Whether node `n` installed a snapshot and still holds a deleted log, in a cluster without anti-entropy. A node
    /// that applies the deletion from the slot's log must remove the channel's log by itself.
    pub(super) fn keeps_deleted_log(&self, n: usize, channel: ChannelIx) -> bool {
        !self.sc.node.audit && self.restored_after(n, channel, 0) && self.holds_void(n, channel)
    }

    /// The channels of which every replica must get all entries. Without anti-entropy, nothing but a new message wakes one that
    /// settled while somebody was away.
    pub(super) fn repaired_channels(&self) -> BTreeSet<ChannelIx> {
        if self.sc.node.audit || self.nodes.len() == 1 {
            return (0..self.history.channels.len() as ChannelIx).collect();
        }
        let events = self.history.events.iter().rev().take_while(|(_, event)| *event != Happened::Quiet);
        let stored = events.filter_map(|(at, event)| match *event {
            Happened::Stored { channel, .. } => Some((*at, channel)),
            _ => None,
        });
        let all_there = |at, channel| !(0..self.nodes.len()).any(|n| self.restored_after(n, channel, at));
        stored.filter(|(at, channel)| all_there(*at, *channel)).map(|(_, channel)| channel).collect()
    }

    fn restored_after(&self, n: usize, channel: ChannelIx, at: u64) -> bool {
        let slot = slot_of(&self.history.channels[channel as usize].key.id, self.sc.node.slots);
        self.replicas.restored.get(&(slot, n)).is_some_and(|restored| *restored > at)
    }

    /// Another node has crashed since this message was stored, or this one was still busy with a snapshot when the faults were over. A leader
    /// calls who lacks it only as long as it remembers that.
    pub(super) fn may_be_forgotten(&self, n: usize, of: ChannelIx, lacks: u64) -> bool {
        let is_it =
            |event: &Happened| matches!(*event, Happened::Stored { channel, seq, .. } if channel == of && seq == lacks);
        let mut since = self.history.events.iter().skip_while(|(_, event)| !is_it(event)).peekable();
        let quiet = self.history.events.iter().rfind(|(_, event)| *event == Happened::Quiet).map_or(0, |(at, _)| *at);
        since.peek().is_some_and(|(at, _)| self.restored_after(n, of, quiet.max(*at)))
            || since.any(|(_, event)| matches!(*event, Happened::Crash { node, .. } if usize::from(node) != n))
    }

    /// Something that the nodes do not have in common yet.
    pub(super) fn unlike(&self) -> Option<String> {
        if let Some(left) = self.retention_left() {
            return Some(left);
        }
        if !self.watches_replicas() {
            return None;
        }
        if let Some(left) = (0..self.nodes.len()).find_map(|n| self.left_behind(n)) {
            return Some(left);
        }
        let differs = |(slot, hosts): (u16, &Vec<usize>)| {
            hosts.iter().skip(1).find_map(|n| self.other_row(hosts[0], *n, SlotId(slot)))
        };
        let row = (0..).zip(&self.placement).find_map(differs).or_else(|| self.lacks_state());
        if row.is_some() {
            return row;
        }
        self.repaired_channels().into_iter().find_map(|channel| {
            let ids = |n: usize| {
                if !self.sc.node.audit && self.holds_void(n, channel) {
                    return Vec::new();
                }
                let log = log_of(&self.nodes[n].storage.disk, &self.history, self.sc.node.slots, channel);
                log.unwrap_or_default().into_iter().map(|r| r.message_id).collect::<Vec<_>>()
            };
            let all: Vec<Vec<i64>> = (0..self.nodes.len()).map(ids).collect();
            let ends: Vec<usize> = all.iter().map(Vec::len).collect();
            let longest = all.iter().max_by_key(|log| log.len())?;
            let equal = all.iter().filter(|log| *log == longest).count();
            let enough = longest.is_empty() || equal >= self.nodes.len().min(REPLICAS);
            (!enough).then(|| format!("the logs of {} end at {ends:?}", self.history.show_channel(channel)))
        })
    }
}
