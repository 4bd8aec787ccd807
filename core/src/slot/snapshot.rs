//! Sends a slot snapshot to a follower that needs log entries that were already compacted (cluster-and-raft 4.15).
//!
//! A snapshot consists of the slot's rows in the `meta` column family as of one log position, its *base*. The follower
//! requests the rows in *chunks*. The leader reads them from a *storage snapshot*, so the slot keeps applying entries.
//!
//! The store takes that snapshot some time after the request, when the slot may have applied more entries. The base is
//! therefore the `APPLIED` row of the storage snapshot, which is written in the same batch as the rows of an entry.

use super::SlotLoad;
use super::group::WaiterOutcomes;
use super::limits;
use super::slots::{Slot, SlotPhase, Slots};
use crate::ctx::Ctx;
use crate::ids::{Epoch, Position, SlotId};
use crate::instrument::Site;
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::raft::message::Snapshot;
use crate::router::Router;
use crate::store::rows::{AppliedIndex, CorruptRow, RowReader, append_checksum};
use crate::store::{Family, Query, QueryResult, SnapshotAccess, SnapshotOp, keys};
use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;

const CHUNK_FORMAT: u8 = 1;

/// Snapshot work that is queued during a step of the Raft group and runs after that step.
#[derive(Clone, Debug)]
pub(super) enum SnapshotTask {
    /// Start a snapshot for this follower.
    Start(Replica),
    /// Read the chunk at byte `offset` of snapshot `id` for the follower `to`.
    ReadChunk { to: Replica, id: u64, offset: u64 },
    /// Report to the Raft group the result of a received chunk that needed no write. `outcome` is `Err` if the chunk is
    /// corrupt, and `Ok(false)` if it is empty and is not the last chunk.
    ChunkHandled { id: u64, outcome: Result<bool, ()> },
}

/// The start of a chunk.
#[derive(Clone, Debug)]
struct ChunkStart {
    /// The number of earlier chunks.
    index: u64,
    /// The byte offset in the snapshot.
    offset: u64,
    /// The lowest row key that the chunk can contain.
    key: Bytes,
}

/// A snapshot that is being sent to one follower. Only [`Slot::end_snapshot`] may drop it.
#[derive(Clone, Debug)]
pub(super) struct OutgoingSnapshot {
    id: u64,
    to: Replica,
    /// The leader epoch in which the snapshot started.
    epoch: Epoch,
    /// Whether the store has taken the storage snapshot. Until then, it cannot be read or released.
    is_taken: bool,
    /// The start of the most recently requested chunk.
    chunk: ChunkStart,
    /// The start of the following chunk, or `None` until the current chunk is built.
    next: Option<ChunkStart>,
    /// The time at which the snapshot is abandoned unless another chunk is requested.
    idle_deadline: Instant,
    /// The time at which the snapshot is abandoned in any case.
    expires_at: Instant,
}

/// The position of a requested offset relative to the current chunk.
enum SeekResult {
    /// The offset is the start of the current chunk, so the leader can read that chunk.
    Current,
    /// The follower has already received the chunk at this offset, so the request is outdated.
    Past,
    /// This snapshot cannot serve the offset, so a new snapshot is needed.
    Unknown,
}

impl OutgoingSnapshot {
    /// Queues an operation on the storage snapshot.
    fn load(&self, ctx: &mut Ctx, slot: SlotId, op: SnapshotOp, query: Option<Query>) {
        let access = SnapshotAccess { slot, id: self.id, op };
        ctx.load(SlotLoad::Snapshot { access, offset: self.chunk.offset }, query);
    }

    /// Classifies a requested offset. If it is the start of the next chunk, advances to that chunk.
    fn seek(&mut self, offset: u64) -> SeekResult {
        if let Some(next) = self.next.take_if(|n| n.offset == offset) {
            self.chunk = next;
        }
        match offset {
            requested if requested == self.chunk.offset => SeekResult::Current,
            // A follower that asks for offset 0 again has restarted the transfer, and gets a newer snapshot.
            0 => SeekResult::Unknown,
            requested if requested < self.chunk.offset => SeekResult::Past,
            _ => SeekResult::Unknown,
        }
    }
}

/// Encodes rows as `u8 format | (u32 length | key | u32 length | row)* | u32 crc32`. Keys are written without their
/// 2-byte slot prefix.
pub fn encode_chunk(rows: &BTreeMap<Bytes, Bytes>) -> Bytes {
    let capacity: usize = rows.iter().map(|(k, v)| 8 + k.len() + v.len()).sum();
    let mut out = Vec::with_capacity(capacity + 5);
    out.push(CHUNK_FORMAT);
    for field in rows.iter().flat_map(|(key, row)| [key.slice(2..), row.clone()]) {
        out.extend_from_slice(&(field.len() as u32).to_be_bytes());
        out.extend_from_slice(&field);
    }
    append_checksum(&mut out, 0);
    Bytes::from(out)
}

/// Decodes a chunk into pairs of key and row. The keys have no slot prefix.
pub(super) fn decode_chunk(chunk: &Bytes) -> Result<Vec<(Bytes, Bytes)>, CorruptRow> {
    let mut rest = RowReader::open(chunk, CHUNK_FORMAT)?.rest();
    let mut next_field = || {
        if rest.is_empty() {
            return Ok(None);
        }
        let n = u32::from_be_bytes(rest.get(..4).and_then(|n| n.try_into().ok()).ok_or(CorruptRow)?) as usize;
        if rest.len() - 4 < n {
            return Err(CorruptRow);
        }
        let field = rest.split_to(4 + n).slice(4..);
        Ok(Some(field))
    };
    let mut rows = Vec::new();
    while let Some(key) = next_field()? {
        let row = next_field()?.filter(|_| !key.is_empty()).ok_or(CorruptRow)?;
        rows.push((key, row));
    }
    Ok(rows)
}

impl Slots {
    /// Runs the snapshot tasks that earlier steps of the slot's Raft group queued.
    pub(super) fn run_snapshot_tasks(&mut self, ctx: &mut Router, id: u16) {
        while let Some(task) = self.slots.get_mut(&id).and_then(|s| s.snapshot_tasks.pop_front()) {
            let is_sending = |s: &&Slot| s.id.0 != id && s.outgoing_snapshot.is_some();
            let at_limit = self.slots.values().filter(is_sending).count() >= limits::SNAPSHOTS_OUT_MAX;
            let Self { slots, outcomes, .. } = self;
            let slot = slots.get_mut(&id).expect("the slot exists because it queued this task");
            slot.run_snapshot_task(ctx, outcomes, &task, at_limit);
        }
    }

    /// Handles a completed operation on a storage snapshot. `offset` is the position of the chunk that was read.
    pub fn on_snapshot_load(
        &mut self,
        ctx: &mut Router,
        access: SnapshotAccess,
        offset: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Self { slots, outcomes, .. } = self;
        let Some(slot) = slots.get_mut(&access.slot.0) else { return };
        match access.op {
            SnapshotOp::Take => slot.on_snapshot_taken(ctx, outcomes, results),
            SnapshotOp::Read => slot.on_page(ctx, outcomes, access.id, offset, results),
            SnapshotOp::Release => return,
        }
        self.after_step(ctx, access.slot.0);
    }
}

impl Slot {
    /// Runs one snapshot task. `at_limit` is `true` if other slots are already sending the maximum number of snapshots.
    fn run_snapshot_task(
        &mut self,
        ctx: &mut Router,
        outcomes: &mut WaiterOutcomes,
        task: &SnapshotTask,
        at_limit: bool,
    ) {
        let active = self.outgoing_snapshot.as_mut();
        match *task {
            SnapshotTask::Start(to) => {
                // If no snapshot can start now, the request is dropped. The follower still needs a snapshot, so it
                // causes another request later.
                if active.is_none() && !at_limit {
                    self.start_snapshot(ctx, to);
                }
            }
            SnapshotTask::ReadChunk { to, id, offset } => {
                let seek_result = match active {
                    // The slot sends one snapshot at a time. This follower repeats its request later.
                    Some(sending) if sending.to != to || !sending.is_taken => return,
                    Some(sending) if sending.id == id => sending.seek(offset),
                    // The request names an older snapshot. Respond that it no longer exists, so that the follower
                    // switches to the active one. Starting a new snapshot here would be wrong: two requests in flight
                    // could then replace each other's snapshot indefinitely.
                    Some(_) => return self.step(ctx, outcomes, Input::SnapshotRead { to, id, offset, chunk: None }),
                    None => SeekResult::Unknown,
                };
                match seek_result {
                    SeekResult::Current => self.read_chunk(ctx),
                    SeekResult::Past => {}
                    // The follower restarts the transfer when it learns of the new snapshot.
                    SeekResult::Unknown if !at_limit => self.start_snapshot(ctx, to),
                    // Too many snapshots are being sent. The follower repeats its request later.
                    SeekResult::Unknown => {}
                }
            }
            SnapshotTask::ChunkHandled { id, outcome } => {
                self.step(ctx, outcomes, Input::SnapshotWritten { id, outcome })
            }
        }
    }

    /// Requests a storage snapshot for the follower `to`, if this replica is the leader.
    fn start_snapshot(&mut self, ctx: &mut Ctx, to: Replica) {
        let Some(epoch) = self.leading_epoch() else { return };
        self.end_snapshot(ctx);
        let sending = OutgoingSnapshot {
            id: ctx.jitter(),
            to,
            epoch,
            is_taken: false,
            chunk: ChunkStart { index: 0, offset: 0, key: keys::applied_rows_range(self.id).0 },
            next: None,
            idle_deadline: Instant::NEVER,
            expires_at: ctx.now.mono + limits::SNAPSHOT_LIFETIME_MAX,
        };
        let applied = Query::Get { family: Family::Meta, key: keys::singleton(self.id, keys::table::APPLIED) };
        sending.load(ctx, self.id, SnapshotOp::Take, Some(applied));
        self.outgoing_snapshot = Some(sending);
    }

    /// Returns the epoch in which this replica leads, or `None` if it does not lead or has stopped.
    fn leading_epoch(&self) -> Option<Epoch> {
        self.group.as_ref().filter(|g| g.is_leader() && self.phase != SlotPhase::Stopped).map(|g| g.epoch())
    }

    /// Offers the snapshot to the follower. `results` holds the `APPLIED` row of the storage snapshot.
    fn on_snapshot_taken(
        &mut self,
        ctx: &mut Router,
        outcomes: &mut WaiterOutcomes,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(sending) = self.outgoing_snapshot.as_mut() else { return };
        sending.is_taken = true;
        sending.idle_deadline = ctx.now.mono + limits::SNAPSHOT_IDLE_TIMEOUT;
        let OutgoingSnapshot { id, to, epoch, .. } = *sending;
        let group = self.group.as_ref().filter(|_| self.leading_epoch() == Some(epoch));
        let row = QueryResult::decode_row::<AppliedIndex>(results.and_then(|mut results| results.pop()));
        // After a failure, the follower's next request starts another snapshot.
        let (Some(group), Ok(row)) = (group, row) else { return self.end_snapshot(ctx) };
        let index = row.map_or(0, |row| row.index);
        if !(group.log().base.index..=self.applied).contains(&index) {
            return self.end_snapshot(ctx);
        }
        let base = Position { epoch: group.log().epoch_of(index), index };
        let (config_index, config) = self.configs.entry_at(base.index).clone();
        // The size is not known in advance, which `u64::MAX` indicates.
        let snapshot = Arc::new(Snapshot { id, base, config, config_index, size: u64::MAX });
        self.snapshot_followers.retain(|(follower, _)| *follower != to);
        self.snapshot_followers.push((to, base.index));
        ctx.counters.slot.snapshots_started += 1;
        // `keep: u64::MAX` prevents the Raft group from compacting its log for this snapshot.
        self.step(ctx, outcomes, Input::SnapshotTaken { snapshot, keep: u64::MAX });
        // A read without a chunk makes the Raft group offer its latest snapshot.
        self.step(ctx, outcomes, Input::SnapshotRead { to, id, offset: 0, chunk: None });
    }

    /// Ends the outgoing snapshot if it is restored or has timed out, or if its leadership has ended. This runs after
    /// every step, including a leader's heartbeat ticks.
    pub(super) fn end_unused_snapshot(&mut self, ctx: &mut Ctx) {
        let Some(sending) = self.outgoing_snapshot.as_ref().filter(|sending| sending.is_taken) else { return };
        let is_needed = self.snapshot_followers.iter().any(|(to, _)| *to == sending.to);
        let is_expired = sending.idle_deadline.min(sending.expires_at) <= ctx.now.mono;
        if !is_needed || is_expired || self.leading_epoch() != Some(sending.epoch) {
            self.end_snapshot(ctx);
        }
    }

    /// Drops the outgoing snapshot, if any, and releases its storage snapshot.
    fn end_snapshot(&mut self, ctx: &mut Ctx) {
        if let Some(sending) = self.outgoing_snapshot.take() {
            debug_assert!(sending.is_taken, "the release could overtake the load that takes the storage snapshot");
            sending.load(ctx, self.id, SnapshotOp::Release, None);
        }
    }

    /// Moves the followers that have finished restoring their snapshot to `restored`.
    ///
    /// A follower resumes fetching entries only after its restore has finished. So the restore is complete once the
    /// follower reports a durable position at or above the snapshot's base. Its snapshot then ends, so that the next
    /// follower or slot need not wait for `limits::SNAPSHOT_IDLE_TIMEOUT`.
    pub(super) fn collect_restored(&mut self, restored: &mut Vec<(SlotId, Replica)>) {
        let Some(group) = self.group.as_ref().filter(|_| !self.snapshot_followers.is_empty()) else { return };
        let has_restored =
            |(follower, base): &mut (Replica, u64)| group.peer_durable(*follower).is_some_and(|at| at.index >= *base);
        restored.extend(self.snapshot_followers.extract_if(.., has_restored).map(|(follower, _)| (self.id, follower)));
    }

    fn read_chunk(&mut self, ctx: &mut Ctx) {
        let Some(sending) = self.outgoing_snapshot.as_mut() else { return };
        // With a chance at every chunk, a long snapshot would hardly ever complete.
        if sending.chunk.index == 2 && ctx.instruments.inject(Site::SnapshotReplaced, self.id) {
            let to = sending.to;
            return self.start_snapshot(ctx, to);
        }
        sending.idle_deadline = ctx.now.mono + limits::SNAPSHOT_IDLE_TIMEOUT;
        let range = (sending.chunk.key.clone(), keys::applied_rows_range(self.id).1);
        let rows_max = limits::SNAPSHOT_CHUNK_ROWS.min(ctx.config.page_sizes.snapshot);
        let page = Query::page(Family::Meta, range, rows_max, ctx.config.page_sizes.snapshot_bytes);
        sending.load(ctx, self.id, SnapshotOp::Read, Some(page));
    }

    fn on_page(
        &mut self,
        ctx: &mut Router,
        outcomes: &mut WaiterOutcomes,
        id: u64,
        offset: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let is_current = |sending: &&mut OutgoingSnapshot| sending.id == id && sending.chunk.offset == offset;
        let Some(sending) = self.outgoing_snapshot.as_mut().filter(is_current) else { return };
        // If the load failed, the follower requests the chunk again.
        if results.iter().flatten().any(QueryResult::is_corrupt) {
            // The follower may have an intact copy of the row, which this chunk must not replace.
            let Some(epoch) = self.group.as_ref().map(|group| group.epoch()) else { return };
            self.corrupt_snapshot = self.corrupt_snapshot.filter(|at| at.0 == epoch).or(Some((epoch, ctx.now.mono)));
            return ctx.report_corruption();
        }
        let Ok((rows, more)) = QueryResult::page(results) else { return };
        let next_key = rows.last().map(|(key, _)| keys::after(key));
        let bytes = encode_chunk(&rows.into_iter().collect());
        let index = sending.chunk.index + 1;
        sending.next = next_key.map(|key| ChunkStart { index, offset: offset + bytes.len() as u64, key });
        let to = sending.to;
        let chunk = Some((bytes, !more));
        self.step(ctx, outcomes, Input::SnapshotRead { to, id, offset, chunk });
    }
}

#[cfg(test)]
mod tests {
    use crate::slot::snapshot::*;

    fn rows(pairs: &[(&'static str, &'static str)]) -> BTreeMap<Bytes, Bytes> {
        pairs.iter().map(|(k, v)| (Bytes::from_static(k.as_bytes()), Bytes::from_static(v.as_bytes()))).collect()
    }

    #[test]
    fn chunk_round_trips_and_detects_corruption() {
        let chunk = encode_chunk(&rows(&[("s1alpha", "one"), ("s1beta", "")]));
        let decoded = decode_chunk(&chunk).expect("the chunk is valid");
        assert_eq!(decoded, [("alpha".into(), "one".into()), ("beta".into(), "".into())]);
        assert_eq!(decode_chunk(&encode_chunk(&rows(&[]))), Ok(Vec::new()));
        for at in 0..chunk.len() {
            let mut corrupted = chunk.to_vec();
            corrupted[at] ^= 1;
            assert_eq!(decode_chunk(&Bytes::from(corrupted)), Err(CorruptRow), "byte {at}");
        }
        for end in 0..chunk.len() {
            assert_eq!(decode_chunk(&chunk.slice(..end)), Err(CorruptRow), "truncated at {end}");
        }
    }
}
