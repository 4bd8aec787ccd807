//! The responding side of anti-entropy, which finds idle channels whose replicas differ. This side scans the node's
//! channel replicas in one slot, so that the slot leader can compare them with its own.
//!
//! A channel's stored *head row* summarizes its log on one replica. In this file, a *row* is the [`ReplicaSummary`]
//! that is built from a head row. Each channel hashes to a *bucket*, and the *sum* of a bucket is a checksum of its
//! rows. The leader requests the sums first, and then the rows in the buckets that differ.

use super::head_scan::{HeadScanner, ScanProgress};
use super::limits;
use super::{AntiEntropy, AntiEntropyEnv, BucketSums, add_to_sums, bucket_of, empty_sums};
use crate::ids::{ChannelKey, SlotId};
use crate::link::anti_entropy::{AntiEntropyMsg, Buckets, ReplicaState, ReplicaSummary};
use crate::raft::config::Replica;
use crate::store::QueryResult;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A request from a slot leader for bucket sums or for rows.
#[derive(Clone, Debug)]
pub(super) struct ScanRequest {
    pub from: Replica,
    pub slot: SlotId,
    pub scan_id: u64,
    /// `None` requests the bucket sums. `Some((buckets, after))` requests the rows in `buckets`. The scan starts after
    /// channel `after`, or at the first channel if `after` is `None`.
    pub row_filter: Option<(Buckets, Option<ChannelKey>)>,
}

/// The request being served, with its partial result.
#[derive(Clone, Debug)]
struct ActiveRequest {
    request: ScanRequest,
    scanner: HeadScanner,
    sums: BucketSums,
    rows: Vec<ReplicaSummary>,
    /// When to load the next page. `Instant::NEVER` while a page is loading.
    next_page_at: Instant,
}

/// Queues requests from slot leaders and serves them one at a time.
#[derive(Clone, Debug, Default)]
pub(super) struct Responder {
    queue: VecDeque<ScanRequest>,
    active: Option<ActiveRequest>,
}

impl Responder {
    pub fn next_page_at(&self) -> Instant {
        self.active.as_ref().map_or(Instant::NEVER, |active| active.next_page_at)
    }
}

impl AntiEntropy {
    pub(super) fn on_request(&mut self, env: &mut AntiEntropyEnv, request: ScanRequest) {
        let queue = &mut self.responder.queue;
        // A new request supersedes a queued one from the same leader for the same slot.
        queue.retain(|queued| (queued.from, queued.slot) != (request.from, request.slot));
        // If the queue is full, drop the request. It will time out at the leader.
        if queue.len() < limits::ANTI_ENTROPY_REQUESTS_MAX {
            queue.push_back(request);
        }
        self.serve_next(env);
    }

    fn serve_next(&mut self, env: &mut AntiEntropyEnv) {
        if self.responder.active.is_some() {
            return;
        }
        let Some(request) = self.responder.queue.pop_front() else { return };
        let after = request.row_filter.as_ref().and_then(|(_, after)| after.as_ref());
        let mut scanner = HeadScanner::new(request.slot, after);
        scanner.load_page(env.ctx, self.next_id());
        self.responder.active = Some(ActiveRequest {
            request,
            scanner,
            sums: empty_sums(),
            rows: Vec::new(),
            next_page_at: Instant::NEVER,
        });
    }

    pub(super) fn tick_responder(&mut self, env: &mut AntiEntropyEnv) {
        let load_id = self.next_id();
        if let Some(active) = self.responder.active.as_mut().filter(|active| active.next_page_at <= env.ctx.now.mono) {
            active.next_page_at = Instant::NEVER;
            active.scanner.load_page(env.ctx, load_id);
        }
    }

    pub(super) fn on_responder_loaded(
        &mut self,
        env: &mut AntiEntropyEnv,
        load_id: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(active) = self.responder.active.as_mut().filter(|active| active.scanner.load_id == load_id) else {
            return;
        };
        let AntiEntropyEnv { ctx, slots, channels } = env;
        let (scanned, more) = match active.scanner.on_loaded(ctx, results, &[]) {
            ScanProgress::Loading => return,
            ScanProgress::Page { scanned, more } => (scanned, more),
            ScanProgress::Unreadable => {
                // Send no response. The request will time out at the leader.
                self.responder.active = None;
                return self.serve_next(env);
            }
        };
        let (local, mut last_channel) = (ctx.replica(), None);
        for entry in scanned {
            let Some(row) = entry.summarize(ctx, slots, channels) else { continue };
            match &active.request.row_filter {
                // This node and the slot leader do not both replicate the channel, so there is nothing to compare.
                _ if !entry.is_shared(local, active.request.from) => {}
                // The sums omit active channels, because normal replication already updates their followers.
                None if row.state == ReplicaState::Active => {}
                None => add_to_sums(&mut active.sums, &row),
                Some((buckets, _)) if buckets.contains(bucket_of(&row.channel)) => active.rows.push(row),
                // The leader did not request this row's bucket.
                Some(_) => {}
            }
            last_channel = Some(entry.channel);
        }
        let is_full = active.rows.len() >= ctx.config.page_sizes.anti_entropy_rows as usize;
        if more && !is_full {
            active.next_page_at = ctx.now.mono + limits::ANTI_ENTROPY_PAGE_INTERVAL;
            return;
        }
        let (to, slot, scan_id) = (active.request.from, active.request.slot, active.request.scan_id);
        let msg = if active.request.row_filter.is_some() {
            AntiEntropyMsg::Rows { rows: core::mem::take(&mut active.rows), upto: last_channel.filter(|_| more) }
        } else {
            let sums = active.sums.iter().enumerate().filter(|(_, sum)| **sum != 0);
            AntiEntropyMsg::Sums(sums.map(|(bucket, sum)| (bucket as u16, *sum)).collect())
        };
        self.responder.active = None;
        env.send(to, slot, scan_id, msg);
        self.serve_next(env);
    }
}
