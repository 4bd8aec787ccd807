//! Sends a slot snapshot to a follower that needs log entries that were already compacted (cluster-and-raft 4.15).
//!
//! A snapshot consists of the slot's rows in the `meta` column family as of one log position, its *base*. The follower
//! requests the rows in *chunks*, and the leader reads each chunk from disk while the slot keeps applying entries. When
//! an entry changes a row that may still have to be sent, the leader saves the old value as a *preimage* and later
//! sends the preimage instead of the current value.

mod backpressure;

use super::SlotLoad;
use super::group::WaiterOutcomes;
use super::limits;
use super::slots::{Slot, Slots};
use crate::ctx::Ctx;
use crate::ids::{Position, SlotId};
use crate::map::BTreeMap;
use crate::page_sizes::limits::SNAPSHOT_CHUNK_BYTES;
use crate::raft::config::Replica;
use crate::raft::group::Input;
use crate::raft::message::Snapshot;
use crate::router::Router;
use crate::store::rows::{CorruptRow, RowReader, append_checksum};
use crate::store::{Family, Query, QueryResult, keys};
use crate::time::Instant;
use alloc::sync::Arc;
use alloc::vec::Vec;
use backpressure::Backpressure;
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
    /// The byte offset in the snapshot.
    offset: u64,
    /// The lowest row key that the chunk can contain.
    key: Bytes,
}

/// A snapshot that is being sent.
///
/// It serves a single follower, so preimages can be dropped as soon as that follower has received their rows.
#[derive(Clone, Debug)]
pub(super) struct OutgoingSnapshot {
    snapshot: Arc<Snapshot>,
    to: Replica,
    /// The start of the most recently requested chunk.
    chunk: ChunkStart,
    /// The start of the following chunk, or `None` until the current chunk is built.
    next: Option<ChunkStart>,
    /// For each row that has changed and may still be sent, the row's value at the snapshot's base. `None` means that
    /// the row did not exist.
    preimages: BTreeMap<Bytes, Option<Bytes>>,
    /// The total size in bytes of the keys and values in `preimages`.
    preimage_bytes: usize,
    /// The time at which the snapshot is abandoned unless another chunk is requested.
    idle_deadline: Instant,
    backpressure: Backpressure,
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
    /// Saves `old` as the row's value at the snapshot's base. Does nothing if the follower already has the row, or if a
    /// preimage of the row is already saved.
    pub(super) fn save_preimage(&mut self, key: &Bytes, old: Option<&Bytes>) {
        if self.needs_preimage(key) {
            self.preimage_bytes += key.len() + old.map_or(0, Bytes::len);
            self.preimages.insert(key.clone(), old.cloned());
        }
    }

    fn needs_preimage(&self, key: &Bytes) -> bool {
        *key >= self.chunk.key && !self.preimages.contains_key(key)
    }

    /// Returns `true` if the follower has stopped requesting chunks or the preimages exceed their memory limit.
    pub(super) fn is_abandoned(&self, now: Instant) -> bool {
        self.idle_deadline <= now || self.preimage_bytes > limits::SNAPSHOT_PREIMAGE_BYTES_MAX
    }

    /// Classifies a requested offset. If it is the start of the next chunk, advances to that chunk and drops the
    /// preimages before it.
    fn seek(&mut self, offset: u64) -> SeekResult {
        if let Some(next) = self.next.take_if(|n| n.offset == offset) {
            self.preimages = self.preimages.split_off(&next.key);
            self.preimage_bytes = self.preimages.iter().map(|(k, v)| k.len() + v.as_ref().map_or(0, Bytes::len)).sum();
            self.chunk = next;
        }
        match offset {
            requested if requested == self.chunk.offset => SeekResult::Current,
            // A follower that asks for offset 0 again has restarted the transfer. The preimages of the earlier chunks
            // are gone, so it needs a new snapshot.
            0 => SeekResult::Unknown,
            requested if requested < self.chunk.offset => SeekResult::Past,
            _ => SeekResult::Unknown,
        }
    }

    /// Encodes the current chunk. `page` holds the latest rows from the start of the chunk up to the key `end`
    /// (exclusive). Rows that changed after the base are replaced by their preimages.
    ///
    /// Returns the chunk, and `true` if the chunk covers all keys up to `end`. The chunk can end earlier, because rows
    /// that were deleted after the base are added back, and the total can then exceed the chunk's size limits.
    fn build_chunk(&mut self, page: Vec<(Bytes, Bytes)>, end: &Bytes, rows_max: usize) -> (Bytes, bool) {
        let mut rows: BTreeMap<Bytes, Bytes> = page.into_iter().collect();
        let mut reverted = 0;
        for (key, old) in self.preimages.range(self.chunk.key.clone()..end.clone()) {
            match old {
                Some(old) => rows.insert(key.clone(), old.clone()),
                None => rows.remove(key),
            };
            reverted += usize::from(old.is_some());
            // These preimages alone already exceed the row limit, so later keys cannot be part of this chunk.
            if reverted > rows_max {
                break;
            }
        }
        let mut bytes = 0;
        let first_excluded = rows.iter().enumerate().find_map(|(n, (key, row))| {
            bytes += key.len() + row.len();
            (n == rows_max || (n > 0 && bytes > SNAPSHOT_CHUNK_BYTES)).then(|| key.clone())
        });
        if let Some(key) = &first_excluded {
            rows.split_off(key);
        }
        let (chunk, reached_end) = (encode_chunk(&rows), first_excluded.is_none());
        let key = first_excluded.unwrap_or_else(|| end.clone());
        self.next = Some(ChunkStart { offset: self.chunk.offset + chunk.len() as u64, key });
        (chunk, reached_end)
    }
}

fn chunk_rows_max(ctx: &Ctx) -> u32 {
    limits::SNAPSHOT_CHUNK_ROWS.min(ctx.config.page_sizes.snapshot)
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
            let now = ctx.now.mono;
            let is_sending = |s: &&Slot| {
                s.id.0 != id && s.outgoing_snapshot.as_ref().is_some_and(|sending| !sending.is_abandoned(now))
            };
            let at_limit = self.slots.values().filter(is_sending).count() >= limits::SNAPSHOTS_OUT_MAX;
            let Self { slots, outcomes, .. } = self;
            let slot = slots.get_mut(&id).expect("the slot exists because it queued this task");
            slot.run_snapshot_task(ctx, outcomes, &task, at_limit);
        }
    }

    /// Builds the chunk at byte `offset` of an outgoing snapshot from a loaded page of rows, and passes it to the Raft
    /// group. Ignores failed and outdated loads.
    pub fn on_snapshot_page(
        &mut self,
        ctx: &mut Router,
        id: u16,
        snapshot: u64,
        offset: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Self { slots, outcomes, .. } = self;
        if let Some(slot) = slots.get_mut(&id) {
            slot.on_page(ctx, outcomes, snapshot, offset, results);
            self.after_step(ctx, id);
        }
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
        let active = self.outgoing_snapshot.as_mut().filter(|sending| !sending.is_abandoned(ctx.now.mono));
        match *task {
            SnapshotTask::Start(to) => {
                // If no snapshot can start now, the request is dropped. The follower still needs a snapshot, so it
                // causes another request later.
                if active.is_none() && !at_limit {
                    self.start_snapshot(ctx, outcomes, to);
                }
            }
            SnapshotTask::ReadChunk { to, id, offset } => {
                let seek_result = match active {
                    // The slot sends one snapshot at a time. This follower repeats its request later.
                    Some(sending) if sending.to != to => return,
                    Some(sending) if sending.snapshot.id == id => sending.seek(offset),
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
                    SeekResult::Unknown if !at_limit => {
                        self.start_snapshot(ctx, outcomes, to);
                        self.step(ctx, outcomes, Input::SnapshotRead { to, id, offset, chunk: None });
                    }
                    // Too many snapshots are being sent. The follower repeats its request later.
                    SeekResult::Unknown => {}
                }
            }
            SnapshotTask::ChunkHandled { id, outcome } => {
                self.step(ctx, outcomes, Input::SnapshotWritten { id, outcome })
            }
        }
    }

    /// Starts a snapshot at the current applied index, if this replica is the leader.
    fn start_snapshot(&mut self, ctx: &mut Router, outcomes: &mut WaiterOutcomes, to: Replica) {
        let Some(group) = self.group.as_ref().filter(|g| g.is_leader()) else { return };
        let base = Position { epoch: group.log().epoch_of(self.applied), index: self.applied };
        let (config_index, config) = self.configs.entry_at(base.index).clone();
        let id = ctx.jitter();
        // The size is not known in advance, which `u64::MAX` indicates.
        let snapshot = Arc::new(Snapshot { id, base, config, config_index, size: u64::MAX });
        self.outgoing_snapshot = Some(OutgoingSnapshot {
            snapshot: Arc::clone(&snapshot),
            to,
            chunk: ChunkStart { offset: 0, key: keys::applied_rows_range(self.id).0 },
            next: None,
            preimages: BTreeMap::new(),
            preimage_bytes: 0,
            idle_deadline: ctx.now.mono + limits::SNAPSHOT_IDLE_TIMEOUT,
            backpressure: Backpressure::new(ctx.now.mono),
        });
        self.snapshot_followers.retain(|(follower, _)| *follower != to);
        self.snapshot_followers.push((to, base.index));
        ctx.counters.slot.snapshots_started += 1;
        // `keep: u64::MAX` prevents the Raft group from compacting its log for this snapshot.
        self.step(ctx, outcomes, Input::SnapshotTaken { snapshot, keep: u64::MAX });
    }

    /// Returns `true` if a snapshot is being sent to a follower that has not finished restoring it.
    pub(super) fn is_sending_snapshot(&self) -> bool {
        let is_restoring = |sending: &OutgoingSnapshot| self.snapshot_followers.iter().any(|(to, _)| *to == sending.to);
        self.outgoing_snapshot.as_ref().is_some_and(is_restoring)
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
        if !self.is_sending_snapshot() {
            self.outgoing_snapshot = None;
        }
    }

    fn read_chunk(&mut self, ctx: &mut Ctx) {
        let Some(sending) = self.outgoing_snapshot.as_mut() else { return };
        sending.idle_deadline = ctx.now.mono + limits::SNAPSHOT_IDLE_TIMEOUT;
        sending.backpressure.on_chunk_requested(ctx.now.mono, sending.chunk.offset);
        let page = Query::Range {
            family: Family::Meta,
            from: sending.chunk.key.clone(),
            to: keys::applied_rows_range(self.id).1,
            rows_max: chunk_rows_max(ctx),
            bytes_max: ctx.config.page_sizes.snapshot_bytes,
            reverse: false,
        };
        ctx.load(
            SlotLoad::Snapshot { slot: self.id, snapshot_id: sending.snapshot.id, offset: sending.chunk.offset },
            [page],
        );
    }

    fn on_page(
        &mut self,
        ctx: &mut Router,
        outcomes: &mut WaiterOutcomes,
        id: u64,
        offset: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let is_current = |sending: &&mut OutgoingSnapshot| sending.snapshot.id == id && sending.chunk.offset == offset;
        let Some(sending) = self.outgoing_snapshot.as_mut().filter(is_current) else { return };
        // If the load failed, the follower requests the chunk again.
        let Ok((rows, more)) = QueryResult::page(results) else { return };
        let last = rows.last().map(|(k, _)| k.clone()).filter(|_| more);
        let end = last.map_or_else(|| keys::applied_rows_range(self.id).1, |k| keys::after(&k));
        let (bytes, reached_end) = sending.build_chunk(rows, &end, chunk_rows_max(ctx) as usize);
        let to = sending.to;
        let chunk = Some((bytes, reached_end && !more));
        self.step(ctx, outcomes, Input::SnapshotRead { to, id, offset, chunk });
    }
}

#[cfg(test)]
mod tests {
    use crate::raft::config::Config;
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

    fn key(k: &'static str) -> Bytes {
        Bytes::from_static(k.as_bytes())
    }

    fn outgoing() -> OutgoingSnapshot {
        let config = Arc::new(Config::with_voters(Vec::new()));
        let snapshot = Snapshot { id: 1, base: Position::default(), config, config_index: 0, size: u64::MAX };
        OutgoingSnapshot {
            snapshot: Arc::new(snapshot),
            to: Replica::default(),
            chunk: ChunkStart { offset: 0, key: key("s1") },
            next: None,
            preimages: BTreeMap::new(),
            preimage_bytes: 0,
            idle_deadline: Instant::NEVER,
            backpressure: Backpressure::new(Instant(0)),
        }
    }

    #[test]
    fn rows_deleted_after_base_are_sent_in_bounded_chunks() {
        for (row_bytes, rows_max, chunks) in [(100_000, 4_096, 8), (1, 3, 14), (600_000, 4_096, 40)] {
            let (mut sending, mut received) = (outgoing(), Vec::new());
            let row = Bytes::from(alloc::vec![0; row_bytes]);
            (0..40).for_each(|n| sending.save_preimage(&Bytes::from(alloc::vec![b's', b'1', n]), Some(&row)));
            let mut offset = 0;
            for remaining in (0..chunks).rev() {
                assert!(matches!(sending.seek(offset), SeekResult::Current));
                let (chunk, reached_end) = sending.build_chunk(Vec::new(), &key("s2"), rows_max);
                assert!(
                    chunk.len() < crate::link::limits::LINK_ITEM_MAX && reached_end == (remaining == 0),
                    "{row_bytes}: {remaining} left"
                );
                received.extend(decode_chunk(&chunk).expect("the chunk is valid").iter().map(|(key, _)| key[0]));
                offset += chunk.len() as u64;
            }
            assert!(received.into_iter().eq(0..40));
        }
    }

    #[test]
    fn chunk_contains_rows_as_of_snapshot_base() {
        let mut sending = outgoing();
        sending.save_preimage(&key("s1b"), Some(&key("old")));
        sending.save_preimage(&key("s1b"), Some(&key("newer")));
        sending.save_preimage(&key("s1c"), None);
        sending.save_preimage(&key("s1x"), Some(&key("later")));
        let page = [("s1a", "same"), ("s1b", "newest"), ("s1c", "made since")];
        let (chunk, _) = sending.build_chunk(rows(&page).into_iter().collect(), &key("s1d"), 3);
        assert_eq!(
            decode_chunk(&chunk).expect("the chunk is valid"),
            [(key("a"), key("same")), (key("b"), key("old"))]
        );
        let next = chunk.len() as u64;
        assert!(
            matches!(sending.seek(0), SeekResult::Current) && matches!(sending.seek(next + 1), SeekResult::Unknown)
        );
        assert!(matches!(sending.seek(next), SeekResult::Current), "the next chunk");
        assert_eq!(sending.preimages.len(), 1, "preimages of received rows must be dropped");
        assert!(matches!(sending.seek(1), SeekResult::Past) && matches!(sending.seek(0), SeekResult::Unknown));
    }
}
