//! Whose rows count. Among a majority of a group's replicas the one with the greatest end holds all that was committed, as in an
//! election. That is decided for the slot and for each of its channels apart.

use crate::rows::{Range, Row, Wanted};
use crate::source::{Reader, Source};
use crate::{Result, limits};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use wukong_api::ids::{ChannelKey, Epoch, NodeId, Position, SlotId};
use wukong_api::store::Family;
use wukong_api::store::keys::{self, table};
use wukong_api::store::retention::{Deletions, SeqSet};
use wukong_api::store::rows::{Applied, ChannelHead, Format, Hint};
use wukong_api::tables::{Command, Outcome};

fn nodes<'a>(source: &'a Source<'_>, slot: SlotId) -> impl Iterator<Item = NodeId> + 'a {
    source.cut.replicas.get(usize::from(slot.0)).into_iter().flatten().copied()
}

fn single<T: Format + Default>(reader: &mut Reader<'_>) -> Result<T> {
    reader.last()?.map_or_else(|| Ok(T::default()), |row| row.decode())
}

/// A replica of a slot.
pub struct Slot {
    id: SlotId,
    node: NodeId,
    pub end: Position,
    base: u64,
    applied: u64,
}

impl Slot {
    pub fn best(source: &Source<'_>, id: SlotId) -> Result<Self> {
        let all = nodes(source, id).map(|node| Self::at(source, id, node)).collect::<Result<Vec<_>>>()?;
        let best = all.into_iter().max_by_key(|slot| (slot.end, slot.applied, slot.node == source.cut.node_id));
        best.filter(|slot| slot.applied >= slot.base)
            .ok_or_else(|| format!("slot {id} was just being copied between nodes. Run the command again"))
    }

    fn at(source: &Source<'_>, id: SlotId, node: NodeId) -> Result<Self> {
        let last = |family, table| (node, Range::table(family, id, table).only(Wanted::Last));
        let of_log = [table::HINT, table::MARK, table::ENTRY].map(|table| last(Family::Raft, table));
        let mut reader = source.read([last(Family::Meta, table::APPLIED)].into_iter().chain(of_log));
        let (applied, base) = (single::<Applied>(&mut reader)?.index, single::<Hint>(&mut reader)?.base);
        let mut number = || reader.last()?.map_or(Ok(0), |row| row.number());
        let end = Position { epoch: Epoch(number()?).max(base.epoch), index: number()?.max(base.index) };
        Ok(Self { id, node, end, base: base.index, applied })
    }

    /// Visits the rows of its tables in order, as they are when its whole log is applied.
    pub fn tables(&self, source: &Source<'_>, mut visit: impl FnMut(Row) -> Result<()>) -> Result<()> {
        let mut newer = self.replay(source)?.into_iter().peekable();
        let mut visit = |(key, value): (Bytes, Option<Bytes>)| {
            value.map_or(Ok(()), |value| visit(Row { family: Family::Meta, key, value }))
        };
        let (from, to) = keys::applied_rows(self.id);
        let mut stored = source.read([(self.node, Range::new(Family::Meta, &from, &to))]);
        while let Some(row) = stored.row()? {
            while let Some(before) = newer.next_if(|(key, _)| *key < row.key) {
                visit(before)?;
            }
            visit(newer.next_if(|(key, _)| *key == row.key).unwrap_or((row.key, Some(row.value))))?;
        }
        newer.try_for_each(visit)
    }

    /// Tables reach the disk lazily, so a change that was acknowledged may be in the log alone. Gives the rows that such entries touch.
    fn replay(&self, source: &Source<'_>) -> Result<BTreeMap<Bytes, Option<Bytes>>> {
        let Self { id, node, .. } = *self;
        let broken =
            |index| format!("entry {index} of slot {id} at node {node} is damaged. Run `wukongim check-data` there");
        let (from, to) = (keys::slot_entry(id, self.applied + 1), keys::table_end(id, table::ENTRY));
        let mut entries = source.read([(node, Range::new(Family::Raft, &from, &to))]);
        let mut rows = BTreeMap::new();
        for first in (self.applied + 1..=self.end.index).step_by(limits::REPLAYED_AT_ONCE) {
            let mut commands = Vec::new();
            for index in (first..=self.end.index).take(limits::REPLAYED_AT_ONCE) {
                let entry = entries.row()?.filter(|row| row.number() == Ok(index));
                let (_, command) =
                    entry.and_then(|row| Command::from_entry(&row.value).ok()).ok_or_else(|| broken(index))?;
                commands.push((index, command.reads(id), command));
            }
            let unknown = Vec::from_iter(commands.iter().flat_map(|c| &c.1).filter(|key| !rows.contains_key(*key)));
            let mut stored =
                source.read(unknown.iter().map(|key| (node, Range::new(Family::Meta, key, &keys::after(key)))));
            for key in unknown {
                rows.insert(key.clone(), stored.last()?.map(|row| row.value));
            }
            for (index, reads, command) in commands {
                let applied = command.apply(id, index, &Vec::from_iter(reads.iter().map(|key| rows[key].clone())));
                if applied.outcome == Outcome::Damaged {
                    return Err(broken(index));
                }
                rows.extend(applied.written);
            }
        }
        Ok(rows)
    }
}

/// A replica of a channel.
pub struct Channel {
    pub key: ChannelKey,
    pub node: NodeId,
    pub head: ChannelHead,
    pub dirty: bool,
    /// The last seq, which in a dirty log may lie above the head's.
    pub last: u64,
    /// Deleted seqs that the backup leaves out, ascending.
    pub holes: Vec<RangeInclusive<u64>>,
}

/// By generation. That is the index of an entry of their slot, so it is the same at all nodes, and no two channels share it.
pub type Channels = BTreeMap<u64, Channel>;

impl Channel {
    pub fn best(source: &Source<'_>, slot: SlotId) -> Result<Channels> {
        // A head is written with each mark, so its epoch is exact.
        let rank = |c: &Self| (c.head.end.epoch, c.last, c.head.distributed, c.node == source.cut.node_id);
        let mut best = Channels::new();
        for node in nodes(source, slot) {
            for channel in Self::at(source, slot, node)? {
                if best.get(&channel.head.generation).is_none_or(|other| rank(other) < rank(&channel)) {
                    best.insert(channel.head.generation, channel);
                }
            }
        }
        Ok(best)
    }

    fn at(source: &Source<'_>, slot: SlotId, node: NodeId) -> Result<Vec<Self>> {
        let mut reader = source.read([table::DIRTY, table::HEAD].map(|t| (node, Range::table(Family::Raft, slot, t))));
        let (mut dirty, mut channels) = (Vec::new(), Vec::new());
        while let Some(row) = reader.row()? {
            dirty.push(row.key);
        }
        while let Some(row) = reader.row()? {
            let (key, head) =
                (keys::parse_channel(&row.key).ok_or_else(|| row.damaged())?, row.decode::<ChannelHead>()?);
            let dirty = dirty.binary_search(&keys::dirty(slot, &key)).is_ok();
            channels.push(Self { key, node, last: head.end.index, head, dirty, holes: Vec::new() });
        }
        let tails = channels.iter().filter(|c| c.dirty).map(|c| c.log(slot, c.last..=u64::MAX, Wanted::Last));
        let mut tails = source.read(tails);
        for channel in channels.iter_mut().filter(|c| c.dirty) {
            channel.last = tails.last()?.map_or(Ok(channel.last), |row| row.number())?;
        }
        Ok(channels)
    }

    /// Whether or not their rows are still there. Only what is handed on may be missing in a log.
    pub fn leave_out(&mut self, deleted: &Deletions) {
        let gone = deleted.seqs.without(&SeqSet::default(), self.head.distributed.min(self.last));
        self.holes = gone.runs().iter().map(|run| run.start..=run.end - 1).collect();
    }

    /// How many of its messages the backup holds.
    pub fn messages(&self) -> u64 {
        self.holes.iter().fold(self.last, |left, hole| left.saturating_sub(hole.end() + 1 - hole.start()))
    }

    /// Whether it holds all of these.
    pub fn has(&self, seqs: &RangeInclusive<u64>) -> bool {
        let next = self.holes.get(self.holes.partition_point(|hole| hole.end() < seqs.start()));
        *seqs.end() <= self.last && next.is_none_or(|hole| hole.start() > seqs.end())
    }

    /// Where the last seqs of its senders are read. They outlast the messages, so they cannot be derived.
    pub fn senders(&self, slot: SlotId) -> (NodeId, Range) {
        let (from, to) = keys::index_of(slot, table::SENDER, self.head.channel_no);
        (self.node, Range::new(Family::Index, &from, &to))
    }

    /// Where these messages are read.
    pub fn log(&self, slot: SlotId, seqs: RangeInclusive<u64>, wanted: Wanted) -> (NodeId, Range) {
        let key = |seq| keys::log(slot, self.head.channel_no, seq);
        (self.node, Range::new(Family::Log, &key(*seqs.start()), &key(seqs.end().saturating_add(1))).only(wanted))
    }

    /// Where its marks are read.
    pub fn marks(&self, slot: SlotId) -> (NodeId, Range) {
        let key = |epoch| keys::mark(slot, self.head.channel_no, Epoch(epoch));
        (self.node, Range::new(Family::Marks, &key(0), &key(u64::MAX)))
    }
}
