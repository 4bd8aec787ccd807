//! Checks the steps of the safety argument in `barrier.rs` that concern one pass, in an instrumented shard.
//!
//! The simulator checks the result of each pass on the disks, and `slot/safety.rs` checks the stages of the barrier.

use super::SyncEnv;
use super::heads::key_order;
use super::jobs::Requester;
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, NodeId, OpId, SlotId};
use crate::instrument::DiskFact;
use crate::link::bulk_sync::{HeadStatus, HeadSummary, SyncRequest, SyncResponse};
use crate::map::{BTreeMap, BTreeSet};
use crate::raft::config::Replica;
use crate::time::Instant;

/// The first storage operation of each job in progress, by requester, slot and request ID.
#[derive(Clone, Debug, Default)]
pub(super) struct JobMonitor(BTreeMap<(NodeId, SlotId, u64), OpId>);

impl JobMonitor {
    /// Records that the job for `from` has started, unless that is known.
    pub fn on_step(&mut self, ctx: &Ctx, from: Requester) {
        self.0.entry((from.node, from.slot, from.request_id)).or_insert(ctx.io.next_op());
    }

    /// Checks that head rows are listed only in the leader's epoch, and are durable before the last page is returned.
    pub fn on_response(&mut self, env: &mut SyncEnv, from: Requester, response: &SyncResponse) {
        let first_op = self.0.remove(&(from.node, from.slot, from.request_id));
        let SyncResponse::Heads { upto, .. } = response else { return };
        let epoch = env.slots.group(from.slot).map(|group| group.epoch());
        assert_eq!(epoch, Some(from.epoch), "a replica lists its head rows outside the leader's epoch");
        assert!(!env.slots.lacks_rows(from.slot), "a replica lists its head rows before it has caught up");
        env.ctx.instruments.claim("lists its head rows", from.slot, || DiskFact::Epoch(from.epoch));
        let is_synced = first_op.is_none_or(|op| env.ctx.io.has_written_before(op));
        assert!(upto.is_some() || is_synced, "a replica returns its last page of head rows before they are durable");
    }
}

/// The progress of the scans of one pass.
#[derive(Clone, Debug, Default)]
pub(super) struct ScanMonitor {
    /// The time of the request for the first page of the current scan.
    started_at: Instant,
    /// The last channel that the pages of the current scan cover, or `None` between two scans.
    covered: Option<ChannelKey>,
}

impl ScanMonitor {
    /// Checks that `request` continues the scan without a gap.
    pub fn on_request(&mut self, now: Instant, request: &SyncRequest) {
        if let SyncRequest::ListHeads { after, .. } = request {
            assert_eq!(*after, self.covered, "a scan skips channels");
            self.started_at = if after.is_none() { now } else { self.started_at };
        }
    }

    /// Records that both replicas have returned their head rows for `request`, up to the channel `upto`.
    pub fn on_page(
        &mut self,
        env: &mut SyncEnv,
        (slot, member): (SlotId, Replica),
        request: &SyncRequest,
        upto: Option<&ChannelKey>,
    ) {
        if matches!(request, SyncRequest::ListHeads { .. }) {
            self.covered = upto.cloned();
            if upto.is_none() {
                env.slots.record_scan(slot, member, self.started_at, env.ctx.now.mono);
            }
        }
    }

    /// Returns whether a scan has pages left.
    pub const fn is_scanning(&self) -> bool {
        self.covered.is_some()
    }
}

/// Returns the channels up to `upto` for which two pages of head rows do not prove that the logs are equal.
pub(super) fn unproven_channels(
    local: &[(HeadSummary, bool)],
    remote: &[HeadSummary],
    upto: Option<&ChannelKey>,
) -> BTreeSet<ChannelKey> {
    let mut by_channel: BTreeMap<&ChannelKey, (&HeadSummary, bool)> = BTreeMap::new();
    for row in local.iter().map(|(row, _)| row).chain(remote) {
        let is_equal = by_channel.get(&row.channel).map_or(row.end.index == 0, |(other, _)| *other == row);
        by_channel.insert(&row.channel, (row, is_equal && row.status == HeadStatus::Quiesced));
    }
    by_channel.retain(|key, (_, is_proven)| !*is_proven && upto.is_none_or(|upto| key_order(key) <= key_order(upto)));
    by_channel.into_keys().cloned().collect()
}
