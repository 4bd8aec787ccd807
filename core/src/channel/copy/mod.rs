//! Copies the logs of idle channels between replicas without activating the channels. `bulk_sync` decides what to copy.
//!
//! A copy is safe for the channel's Raft group because of three rules:
//!
//! - The source is quiesced, so all its entries are committed. Its last epoch markers may be uncommitted, and a later
//!   leader may truncate them on the target too.
//! - The target's log is a prefix of the source's log, and the copy only appends. The result is again a prefix of a log
//!   that a leader wrote. It therefore contains every committed entry below its end, and can be compared with other
//!   logs like any replicated log.
//! - The target's Raft group is not in memory, and cannot load the copied rows before they are durable.

mod rebuild;
mod repair;
mod safety;
mod source;
mod target;

pub(crate) use repair::{RowAction, RowJob};
pub(crate) use source::ChunkReader;
pub(crate) use target::ChunkWriter;

use super::{Channel, ChannelLoad, Channels};
use crate::ids::{ChannelKey, Position, SlotId};
use crate::link::bulk_sync::{HeadStatus, LogPart};
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::store::retention::Deletions;
use crate::store::rows::ChannelHead;
use crate::store::{Family, Query, QueryResult, Record};
use crate::time::Instant;
use alloc::vec::Vec;
use bytes::Bytes;

/// A completed load of a head row, with its results.
type HeldLoad = (ChannelLoad, Option<Vec<QueryResult>>);

/// The state that the channels of one shard share with bulk sync.
#[derive(Clone, Debug, Default)]
pub(super) struct Copies {
    /// The channels to which a chunk is being written. The value is the load of an activation that waits for the write.
    locked: BTreeMap<ChannelKey, Option<HeldLoad>>,
    /// The followers that miss entries of a channel, until bulk sync takes them at the end of the turn.
    lagging: Vec<(SlotId, Replica, ChannelKey)>,
}

impl Copies {
    /// Returns labeled counts of the work that is in flight.
    pub fn in_flight_counts(&self) -> [(&'static str, usize); 1] {
        [("channels being copied", self.locked.len())]
    }

    /// Records that `followers` miss entries of `channel`.
    pub fn report_lagging(&mut self, channel: &Channel, followers: impl IntoIterator<Item = Replica>) {
        self.lagging.extend(followers.into_iter().map(|follower| (channel.slot, follower, channel.key.clone())));
    }
}

/// The state of a channel's Raft group on the slot leader, with the progress of one other replica.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RaftProgress {
    /// The channel is not in memory, or has stopped.
    Absent,
    /// The channel is in memory, but this replica does not lead it yet.
    Starting,
    /// This replica leads the channel.
    Leading {
        /// Whether the group has stopped replicating because it is idle.
        is_quiesced: bool,
        /// A seq that no committed entry exceeds. It is above the commit index while the leader has not committed the
        /// log that it has recovered or loaded.
        committed_max: u64,
        /// The last seq that both replicas have on disk. `None` until the other one has the leader's epoch marker.
        durable: Option<u64>,
        /// The last seq that this replica has on disk.
        own_durable: u64,
    },
}

/// Returns `Quiesced` if `head` is exact and its whole log is committed and distributed, and `Dirty` otherwise.
pub(crate) const fn head_status(head: &ChannelHead, is_dirty: bool) -> HeadStatus {
    if is_dirty || head.distributed < head.end.index { HeadStatus::Dirty } else { HeadStatus::Quiesced }
}

/// Returns whether the target needs its deleted seqs to check `part`.
const fn needs_deletions(part: &LogPart) -> bool {
    part.prev.index + part.rows.len() as u64 != part.last_seq
}

/// Returns the last seq of the deleted and distributed messages that start at `first`, if there are any. `deletions` is
/// the loaded row. A copy omits these seqs in a corrupt block, where even a missing row fails a read.
pub(crate) fn deleted_run_end(deletions: Option<QueryResult>, first: u64, distributed: u64) -> Option<u64> {
    let deleted = QueryResult::decode_row::<Deletions>(deletions).ok()??.seqs;
    Some(deleted.first_outside(first).checked_sub(1)?.min(distributed)).filter(|last| *last >= first)
}

/// Updates `head` with its new last message, which has a row. `hw` is the last committed seq.
fn summarize_message(head: &mut ChannelHead, record: &Record, hw: u64) {
    if !record.audience().is_empty() {
        head.audience_to = head.audience_to.max(record.seq);
    }
    head.record_silence(record.seq, record.is_silent, hw);
    if record.expire > 0 {
        head.expiring_to = head.expiring_to.max(record.seq);
    }
}

const fn get(family: Family, key: Bytes) -> Query {
    Query::Get { family, key }
}

impl Channels {
    /// Returns how far the Raft group of channel `key` has replicated to `member`. Ignores what `member` has reported
    /// before the time `since`.
    pub(crate) fn raft_progress(&self, key: &ChannelKey, member: Replica, since: Instant) -> RaftProgress {
        let Some(channel) = self.find(key).filter(|c| !c.lifecycle.is_stopped()) else { return RaftProgress::Absent };
        let Some(group) = channel.replica.group().filter(|group| group.is_leader()) else {
            return RaftProgress::Starting;
        };
        let is_recent = group.peer_last_seen(member).is_some_and(|at| at >= since);
        let durable = group.peer_durable(member).filter(|end| is_recent && *end != Position::default());
        RaftProgress::Leading {
            is_quiesced: group.is_quiesced(),
            committed_max: group.hw().max(group.marker_index().unwrap_or(0)),
            durable: durable.map(|end| end.index.min(group.durable().index)),
            own_durable: group.durable().index,
        }
    }

    /// Removes and returns a slot replica that misses entries of a channel.
    pub(crate) fn pop_lagging(&mut self) -> Option<(SlotId, Replica, ChannelKey)> {
        self.copies.lagging.pop()
    }

    /// Returns where to hold the loaded head row of the channel at `index`, if a chunk is being written to the channel.
    /// An activation treats every row that it reads as durable, so it must wait for that write.
    pub(super) fn held_head_load(&mut self, index: u32) -> Option<&mut Option<HeldLoad>> {
        self.copies.locked.get_mut(&self.slab.get(index as usize)?.key)
    }
}
