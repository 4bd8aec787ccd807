//! Follows each log row on each node: its write, its sync, its commit, and its loss or deletion.

use super::{Entry, Kind};
use crate::state_machine::{ChannelStatus, SimStateMachine};
use crate::world::World;
use crate::world::ground_truth::{channel_head, channels_on_disk};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet};
use wukong_check::history::Subject;
use wukong_core::ids::{ChannelKey, slot_of};
use wukong_core::store::keys::{self, table};
use wukong_core::store::rows::{ChannelHead, RowFormat};
use wukong_core::store::{Family, Record, Write, WriteBatch};

/// With more watched replicas than this, idle ones are no longer polled after each step.
const WATCHED_MAX: usize = 30;
/// Maximum number of subjects for a range of seqs. The log of a restored channel skips millions of seqs.
const SEQS_MAX: usize = 1_000;

/// A log row on a disk.
#[derive(Clone, Debug)]
struct LogRow {
    /// The seq, the channel and the message, as the entries show them.
    name: String,
    subjects: Vec<Subject>,
}

/// A replica whose status is polled.
#[derive(Debug, Default)]
struct Replica {
    /// The latest status. `None` while the replica is not in memory.
    status: Option<ChannelStatus>,
    /// The highest seq that the node has written.
    written: u64,
    /// The `distributed` watermark in the latest head row.
    stored_distributed: u64,
}

/// The log rows and replicas of all nodes. Each key starts with the index of the node.
#[derive(Debug, Default)]
pub struct LogTracker {
    rows: BTreeMap<(usize, Vec<u8>), LogRow>,
    /// The keys of the rows that are not synced, with the numbers of their batches.
    unsynced: Vec<(usize, Vec<u8>, u64)>,
    /// The channel of each prefix of log keys.
    channels: BTreeMap<(usize, Vec<u8>), ChannelKey>,
    replicas: BTreeMap<(usize, ChannelKey), Replica>,
    watched: BTreeSet<(usize, ChannelKey)>,
    /// The messages that some node has written.
    written_ids: BTreeSet<i64>,
}

/// Returns the part of a log key that identifies the channel. The seq takes the last 8 bytes.
fn log_prefix(key: &[u8]) -> Vec<u8> {
    key[..key.len().saturating_sub(8)].to_vec()
}

impl LogTracker {
    /// Returns the entries for the rows that were synced or lost, and for the replicas that have changed.
    pub(super) fn poll<M: SimStateMachine>(&mut self, world: &World<M>) -> Vec<Entry> {
        let mut entries = Vec::new();
        self.unsynced.retain(|(n, key, batch_no)| {
            let disk = &world.nodes[*n].storage.disk;
            let Some(row) = self.rows.get(&(*n, key.clone())) else { return false };
            let (kind, text) = match disk.row(Family::Log, key) {
                Some(_) if *batch_no > disk.synced() => return true,
                Some(_) => (Kind::Detail, format!("has {} durably on disk", row.name)),
                None => (Kind::Loss, format!("loses {}, which was not synced", row.name)),
            };
            entries.push(Entry::new(kind, text).on(*n).about(row.subjects.clone()));
            false
        });
        let has_too_many = self.watched.len() > WATCHED_MAX;
        self.watched.retain(|id @ (n, key)| {
            let process = &world.nodes[*n].process;
            let status = process.shards.iter().find_map(|shard| shard.machine.channel_status(key));
            let replica = self.replicas.entry(id.clone()).or_default();
            let previous = std::mem::replace(&mut replica.status, status);
            if process.up && previous != status {
                entries.extend(describe_replica(key, previous, status).into_iter().map(|entry| entry.on(*n)));
            }
            !has_too_many || status.is_some_and(|status| status.committed < replica.written)
        });
        entries
    }
}

fn describe_replica(key: &ChannelKey, old: Option<ChannelStatus>, new: Option<ChannelStatus>) -> Vec<Entry> {
    let channel = &key.id;
    let change = |text: String| vec![Entry::new(Kind::Channel, text).about([Subject::Channel(channel.clone())])];
    let Some(ChannelStatus { committed, distributed, is_leader }) = new else {
        return change(format!("unloads {channel} from memory"));
    };
    let old = old.unwrap_or_default();
    if is_leader && !old.is_leader {
        return change(format!(
            "starts to lead {channel}: committed up to seq {committed}, distributed up to {distributed}"
        ));
    }
    let advance = |verb: &str, from: u64, to: u64| {
        let seqs = (from + 1..=to).take(SEQS_MAX).map(|seq| Subject::Seq(channel.clone(), seq));
        (from < to).then(|| Entry::new(Kind::Detail, format!("{verb} {channel} up to seq {to}")).about(seqs))
    };
    let commit = advance(if is_leader { "commits" } else { "learns of the commit of" }, old.committed, committed);
    let distribution = advance("has distributed", old.distributed, distributed).filter(|_| is_leader);
    commit.into_iter().chain(distribution).collect()
}

impl<M: SimStateMachine> World<M> {
    /// Records the log rows and head rows of a batch that node `n` has just written.
    pub(in crate::world) fn trace_batch(&mut self, n: usize, batch: &WriteBatch, batch_no: u64) {
        // Rows that this batch deletes must not count as lost, so the poll comes after the tracker is updated.
        let Some(mut timeline) = self.timeline.take() else { return };
        let logs = &mut timeline.logs;
        let mut entries = Vec::new();
        for write in batch {
            match write {
                Write::Put { family: Family::Log, key, value } => {
                    entries.extend(self.trace_row(logs, n, key, value));
                    logs.unsynced.push((n, key.to_vec(), batch_no));
                }
                Write::Put { family: Family::Raft, key, value } if key.get(2) == Some(&table::HEAD) => {
                    entries.extend(trace_head(logs, n, key, value));
                }
                Write::Delete { family: Family::Log, key } => {
                    entries.extend(logs.rows.remove(&(n, key.to_vec())).map(describe_deletion));
                }
                Write::DeleteRange { family: Family::Log, from, to } if from < to => {
                    let deleted = logs.rows.extract_if((n, from.to_vec())..(n, to.to_vec()), |_, _| true);
                    entries.extend(deleted.map(|(_, row)| describe_deletion(row)));
                }
                _ => {}
            }
        }
        self.timeline = Some(timeline);
        entries.into_iter().for_each(|entry| self.add_entry(entry.on(n)));
    }

    fn trace_row(&self, logs: &mut LogTracker, n: usize, key: &[u8], value: &[u8]) -> Option<Entry> {
        let seq = keys::parse_log_seq(key)?;
        let record = Record::decode(seq, &Bytes::copy_from_slice(value)).ok()?;
        if !logs.channels.contains_key(&(n, log_prefix(key))) {
            self.find_channels(logs, n);
        }
        let channel = logs.channels.get(&(n, log_prefix(key)))?.clone();
        let (message, subject) = self.name_message(&record.from_uid, &record.client_msg_no, &record.payload);
        let id = channel.id.clone();
        let name = format!("seq {seq} of {id} ({message})");
        let subjects = [Subject::Seq(id.clone(), seq), Subject::Channel(id), Subject::MessageId(record.message_id)];
        let subjects: Vec<_> = subjects.into_iter().chain(subject).collect();
        let kind = if logs.written_ids.insert(record.message_id) { Kind::Message } else { Kind::Detail };
        let epoch = if self.nodes.len() > 1 { format!(" of epoch {}", record.epoch.0) } else { String::new() };
        let entry = Entry::new(kind, format!("writes {name}{epoch}, not synced yet")).about(subjects.clone());
        logs.rows.insert((n, key.to_vec()), LogRow { name, subjects });
        logs.replicas.entry((n, channel.clone())).or_default().written = seq;
        logs.watched.insert((n, channel));
        Some(entry)
    }

    /// Reads the channel of each log from the head rows of node `n`.
    fn find_channels(&self, logs: &mut LogTracker, n: usize) {
        let disk = &self.nodes[n].storage.disk;
        let slots = self.scenario.node.slots;
        for channel in channels_on_disk(disk, slots) {
            let Some(head) = channel_head(disk, slots, &channel) else { continue };
            logs.channels.insert((n, log_prefix(&keys::log(slot_of(&channel.id, slots), head.channel_no, 0))), channel);
        }
    }
}

fn describe_deletion(row: LogRow) -> Entry {
    Entry::new(Kind::Loss, format!("deletes {} from its log", row.name)).about(row.subjects)
}

/// Returns an entry if the head row changes the `distributed` watermark, which limits the redelivery after a crash.
fn trace_head(logs: &mut LogTracker, n: usize, key: &[u8], value: &[u8]) -> Option<Entry> {
    let channel = keys::parse_channel(&Bytes::copy_from_slice(key))?;
    let head = ChannelHead::decode(&Bytes::copy_from_slice(value)).ok()?;
    // A crash can lose a head row, and another channel can then get its number.
    let slot = wukong_core::ids::SlotId(u16::from_be_bytes([key[0], key[1]]));
    logs.channels.insert((n, log_prefix(&keys::log(slot, head.channel_no, 0))), channel.clone());
    let id = channel.id.clone();
    let replica = logs.replicas.entry((n, channel)).or_default();
    let previous = std::mem::replace(&mut replica.stored_distributed, head.distributed);
    let text = format!("writes the head row of {id}: end {}, distributed {}", head.end.index, head.distributed);
    let seqs = (previous + 1..=head.distributed).take(SEQS_MAX).map(|seq| Subject::Seq(id.clone(), seq));
    (previous < head.distributed).then(|| Entry::new(Kind::Detail, text).about(seqs))
}
