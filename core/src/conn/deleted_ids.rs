//! The ids of recently deleted messages, which a shard must not write to its clients.
//!
//! A copy of a message can wait in the queue of its channel, in a push queue, on a link between nodes, or among the
//! unacknowledged RECVs of a connection. All these paths end at the shard that owns the connection. That shard checks
//! the id before it writes a RECV, so that a deletion does not have to search the queues.

use super::limits;
use crate::ids::{PeerProcess, ShardAddr};
use crate::map::BTreeSet;
use crate::router::Router;
use crate::shard_msg::{Invalidation, ShardRequest};
use crate::store::Record;
use alloc::vec::Vec;

/// The ids of the newest deleted messages that were reported to this shard.
#[derive(Clone, Debug, Default)]
pub struct DeletedIds {
    ids: BTreeSet<i64>,
    /// The highest id in `ids`, or 0. A new message has a higher id, so its push needs no lookup.
    highest: i64,
}

impl DeletedIds {
    /// Adds the `ids` that the shard `from` has reported. Above `DELETED_IDS_MAX`, drops the lowest ids, which belong
    /// to the oldest messages.
    ///
    /// If `from` is on another node, relays the new ids to the remaining nodes, which may have no link to that node. A
    /// shard relays each id at most once.
    pub fn add(&mut self, ctx: &mut Router, from: ShardAddr, ids: &[i64]) {
        let mut new_ids: Vec<i64> = ids.iter().copied().filter(|id| self.ids.insert(*id)).collect();
        while self.ids.len() > limits::DELETED_IDS_MAX {
            self.ids.pop_first();
        }
        self.highest = self.ids.last().copied().unwrap_or(0);
        if !ctx.is_local(from) {
            new_ids.retain(|id| self.ids.contains(id));
            let shards = ctx.all_shards().into_iter().filter(|to| ![from.node(), ctx.config.node].contains(&to.node()));
            let shards: Vec<ShardAddr> = shards.collect();
            send_ids(ctx, shards, &new_ids);
        }
    }

    /// Sends the newest ids to a process that has just been linked, because it may have missed their deletion.
    pub fn send_to(&self, ctx: &mut Router, peer: PeerProcess) {
        let ids: Vec<i64> = self.ids.iter().rev().take(limits::DELETED_IDS_RESENT_MAX).copied().collect();
        send_ids(ctx, peer.addrs(), &ids);
    }

    /// Returns `true` if this shard knows that the message of a delivery is deleted.
    #[must_use]
    pub fn contains(&self, record: &Record) -> bool {
        // A stream event travels in a record with the id of its message but without a seq. Such a record is not a
        // tombstone.
        (record.seq > 0 && record.is_tombstone())
            || (record.message_id <= self.highest && self.ids.contains(&record.message_id))
    }
}

/// Sends `ids` to remote shards. All shards of a node learn the same ids, so each of them informs only a share of
/// `targets`.
fn send_ids(ctx: &mut Router, targets: impl IntoIterator<Item = ShardAddr>, ids: &[i64]) {
    let shard = ctx.config.shard.0;
    let shards = ctx.config.shards;
    for to in targets.into_iter().filter(|to| !ids.is_empty() && to.id().0 % shards == shard) {
        // The call ID 0 means that no API call waits for the acknowledgment.
        let reply_to = ctx.local_address(0);
        let invalidation = Invalidation::Messages(ids.to_vec());
        ctx.send_request(to, ShardRequest::Invalidate { reply_to, invalidation });
    }
}
