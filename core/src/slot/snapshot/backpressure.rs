//! Applies backpressure to edits and recalls while a slot sends a snapshot (cluster-and-raft 4.15).
//!
//! The row of an edited message holds a whole payload. A few dozen updates could therefore exceed the limit on
//! preimages, and sustained updates would restart the snapshot indefinitely.

use crate::ids::SlotId;
use crate::slot::{Slots, limits};
use crate::time::Instant;
use alloc::vec::Vec;
use bytes::Bytes;

/// The backpressure state of one outgoing snapshot.
#[derive(Clone, Debug)]
pub(super) struct Backpressure {
    /// The log index and the expected preimage size in bytes of each update that may not be applied yet.
    reservations: Vec<(u64, usize)>,
    /// The highest byte offset that the follower has requested.
    offset: u64,
    /// The time at which the follower first requested `offset`, or at which the snapshot started.
    progress_at: Instant,
}

impl Backpressure {
    pub const fn new(now: Instant) -> Self {
        Self { reservations: Vec::new(), offset: 0, progress_at: now }
    }

    /// Records a request for the chunk at byte `offset`. A repeated request is not progress.
    pub const fn on_chunk_requested(&mut self, now: Instant, offset: u64) {
        if offset > self.offset {
            (self.offset, self.progress_at) = (offset, now);
        }
    }
}

impl Slots {
    /// Reserves preimage memory for the slot's next proposal, which overwrites `rows` (key and estimated bytes).
    /// Returns `false` if the caller must not propose it, so that an outgoing snapshot can complete.
    pub fn reserve_preimages(&mut self, now: Instant, id: SlotId, rows: &[(Bytes, usize)]) -> bool {
        let Some(slot) = self.slots.get_mut(&id.0) else { return true };
        let (Some(sending), Some(group)) = (&mut slot.outgoing_snapshot, &slot.group) else { return true };
        let is_stalled = now.since(sending.backpressure.progress_at) >= limits::SNAPSHOT_STALL_TIMEOUT;
        let old_bytes: usize = rows.iter().filter(|(key, _)| sending.needs_preimage(key)).map(|(_, bytes)| bytes).sum();
        // Small updates pass like all other commands, so that one user's large updates do not block other users.
        if is_stalled || sending.is_abandoned(now) || old_bytes <= limits::SNAPSHOT_SMALL_UPDATE_BYTES {
            return true;
        }
        // An applied update already counts in `preimage_bytes`. A rejected proposal has not reached the log.
        let unapplied = slot.applied + 1..group.log().end().index + 1;
        let reservations = &mut sending.backpressure.reservations;
        reservations.retain(|(index, _)| unapplied.contains(index));
        let reserved: usize = reservations.iter().map(|(_, bytes)| bytes).sum();
        let fits = sending.preimage_bytes + reserved + old_bytes <= limits::SNAPSHOT_BACKPRESSURE_BYTES;
        if fits {
            reservations.push((unapplied.end, old_bytes));
        }
        fits
    }
}
