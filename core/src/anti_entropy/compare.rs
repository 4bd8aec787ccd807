//! The slot leader's side of anti-entropy, which finds idle channels whose replicas differ. The leader compares its
//! channel replicas with those of each other member (node) of the slot's Raft group. It wakes the channels that differ,
//! so that replication repairs them.
//!
//! A channel's stored *head row* summarizes its log on one replica. In this file, a *row* is the [`ReplicaSummary`]
//! that is built from a head row. Each channel hashes to a *bucket*, and the *sum* of a bucket is a checksum of its
//! rows. The leader compares the sums first, and then only the rows in the buckets that differ.

use super::head_scan::{HeadScanner, ScanProgress, ScannedChannel};
use super::limits;
use super::{AntiEntropy, AntiEntropyEnv, BucketSums, add_to_sums, bucket_of, empty_sums, with_jitter};
use crate::ids::{ChannelKey, SlotId};
use crate::link::anti_entropy::{AntiEntropyMsg, Buckets, ReplicaState, ReplicaSummary};
use crate::raft::config::Replica;
use crate::store::{QueryResult, keys};
use crate::time::Instant;
use alloc::vec::Vec;

/// The current step of a comparison.
#[derive(Clone, Debug)]
enum Phase {
    /// Reading the local head rows to compute their bucket sums.
    SumLocal,
    /// Waiting for the current member's bucket sums.
    AwaitSums,
    /// Waiting for the current member's rows in the buckets that differ.
    AwaitRows,
    /// Comparing the member's `rows` with the local rows.
    ///
    /// `upto` is the last channel that `rows` covers, or `None` if `rows` covers the rest of the slot. `done` means
    /// that these rows have been compared and the comparison is waiting for `next_step_at`. This wait limits the rate
    /// at which channels are woken.
    CompareRows { rows: Vec<ReplicaSummary>, upto: Option<ChannelKey>, done: bool },
}

/// A comparison in progress between the local replica of one slot and the slot's other members, one member at a time.
#[derive(Clone, Debug)]
pub(super) struct Comparison {
    slot: SlotId,
    /// The ID that requests carry and responses repeat, so that responses to earlier comparisons can be ignored.
    scan_id: u64,
    /// The reachable members that remain to be compared. The last element is the current member.
    ///
    /// Each member is paired with the local bucket sums. These sums include only the channels that both this node and
    /// that member replicate. When the member's sums arrive, they are subtracted from the local sums, so a nonzero
    /// result marks a bucket that differs.
    members: Vec<(Replica, BucketSums)>,
    /// The buckets whose sums differ from those of the current member.
    differing_buckets: Buckets,
    phase: Phase,
    pub scanner: HeadScanner,
    /// When to take the next step, or when the pending request times out. `Instant::NEVER` while a page is loading.
    pub next_step_at: Instant,
}

impl AntiEntropy {
    pub(super) fn tick_comparison(&mut self, env: &mut AntiEntropyEnv) {
        let now = env.ctx.now.mono;
        match self.comparison.as_mut().filter(|c| c.next_step_at <= now).map(|c| &c.phase) {
            Some(Phase::CompareRows { upto: Some(upto), done: true, .. }) => {
                let after = upto.clone();
                self.request_rows(env, Some(after));
            }
            Some(Phase::CompareRows { upto: None, done: true, .. }) => self.next_member(env),
            Some(Phase::SumLocal | Phase::CompareRows { .. }) => self.load_local_page(env),
            // The request timed out. Skip this member until the next comparison.
            Some(Phase::AwaitSums | Phase::AwaitRows) => self.next_member(env),
            None => {}
        }
        if self.comparison.is_none() {
            self.start_next_comparison(env);
        }
    }

    /// Starts the next comparison, if one is due. Among the slots that this shard leads, chooses the one with the
    /// earliest scheduled time.
    fn start_next_comparison(&mut self, env: &mut AntiEntropyEnv) {
        let now = env.ctx.now.mono;
        while let Some((slot, _)) = self.next_scan_at.iter().filter(|(_, at)| **at <= now).min_by_key(|(_, at)| **at) {
            let slot = SlotId(*slot);
            self.next_scan_at.insert(slot.0, Instant::NEVER);
            if !env.slots.leads(slot) {
                continue;
            }
            let ctx = &mut *env.ctx;
            let local = ctx.replica();
            let is_reachable_peer = |r: &&Replica| **r != local && ctx.peer(r.node).is_some_and(|p| p.store == r.store);
            let members = ctx
                .config
                .voters(slot, ctx.store)
                .iter()
                .rev()
                .filter(is_reachable_peer)
                .map(|r| (*r, empty_sums()))
                .collect();
            ctx.counters.anti_entropy.anti_entropy_scans += 1;
            self.comparison = Some(Comparison {
                slot,
                scan_id: self.next_id(),
                members,
                differing_buckets: Buckets::default(),
                phase: Phase::SumLocal,
                scanner: HeadScanner::new(slot, None),
                next_step_at: Instant::NEVER,
            });
            return self.load_local_page(env);
        }
    }

    fn load_local_page(&mut self, env: &mut AntiEntropyEnv) {
        let load_id = self.next_id();
        if let Some(c) = self.comparison.as_mut() {
            c.next_step_at = Instant::NEVER;
            c.scanner.load_page(env.ctx, load_id);
        }
    }

    pub(super) fn on_comparison_loaded(&mut self, env: &mut AntiEntropyEnv, results: Option<Vec<QueryResult>>) {
        let Some(c) = self.comparison.as_mut() else { return };
        let rows = if let Phase::CompareRows { rows, .. } = &c.phase { rows.as_slice() } else { &[] };
        match c.scanner.on_loaded(env.ctx, results, rows) {
            ScanProgress::Loading => {}
            ScanProgress::Page { scanned, more } => self.on_page(env, &scanned, more),
            ScanProgress::Unreadable => {
                // A local read failed. Abandon this comparison and try again soon.
                let base_delay = env.ctx.config.anti_entropy_delay;
                let delay = with_jitter(env.ctx, base_delay);
                self.finish_comparison(env, delay);
            }
        }
    }

    fn on_page(&mut self, env: &mut AntiEntropyEnv, scanned: &[ScannedChannel], more: bool) {
        let Some(c) = self.comparison.as_mut() else { return };
        let mut delay = limits::ANTI_ENTROPY_PAGE_INTERVAL;
        if matches!(c.phase, Phase::SumLocal) {
            c.add_local_rows(env, scanned);
        } else {
            delay = delay.max(limits::ANTI_ENTROPY_WAKE_INTERVAL * c.wake_differing(env, scanned));
        }
        c.next_step_at = env.ctx.now.mono + delay;
        if more {
            return;
        }
        match &mut c.phase {
            Phase::CompareRows { done, .. } => *done = true,
            Phase::SumLocal | Phase::AwaitSums | Phase::AwaitRows => self.request_sums(env),
        }
    }

    fn next_member(&mut self, env: &mut AntiEntropyEnv) {
        if let Some(c) = self.comparison.as_mut() {
            c.members.pop();
        }
        self.request_sums(env);
    }

    fn request_sums(&mut self, env: &mut AntiEntropyEnv) {
        let Some(c) = self.comparison.as_mut() else { return };
        let Some((to, _)) = c.members.last().filter(|_| env.slots.leads(c.slot)) else {
            let interval = env.ctx.config.anti_entropy_interval;
            let jitter = with_jitter(env.ctx, interval / 8);
            // A standalone node has no other replicas, so it schedules no further comparison.
            let has_peers = env.ctx.config.replicas.len() > 1;
            return self.finish_comparison(env, if has_peers { interval + jitter } else { core::time::Duration::MAX });
        };
        let (to, slot, scan_id) = (*to, c.slot, c.scan_id);
        (c.phase, c.next_step_at) = (Phase::AwaitSums, env.ctx.now.mono + limits::ANTI_ENTROPY_TIMEOUT);
        env.send(to, slot, scan_id, AntiEntropyMsg::GetSums);
    }

    /// Ends the comparison and schedules the slot's next one after `delay`. `Duration::MAX` schedules none.
    fn finish_comparison(&mut self, env: &mut AntiEntropyEnv, delay: core::time::Duration) {
        let Some(c) = self.comparison.take() else { return };
        let now = env.ctx.now.mono;
        let at = if delay == core::time::Duration::MAX { Instant::NEVER } else { now + delay };
        let scan_at = self.next_scan_at.entry(c.slot.0).or_insert(Instant::NEVER);
        *scan_at = (*scan_at).min(at);
        self.start_next_comparison(env);
    }

    pub(super) fn on_sums(
        &mut self,
        env: &mut AntiEntropyEnv,
        from: Replica,
        scan_id: u64,
        remote_sums: &[(u16, u64)],
    ) {
        let Some(c) = self.comparison.as_mut().filter(|c| c.is_awaiting(from, scan_id)) else { return };
        if !matches!(c.phase, Phase::AwaitSums) {
            return;
        }
        let Some((_, local_sums)) = c.members.last_mut() else { return };
        for (bucket, sum) in remote_sums {
            if let Some(local_sum) = local_sums.get_mut(usize::from(*bucket)) {
                *local_sum = local_sum.wrapping_sub(*sum);
            }
        }
        c.differing_buckets = Buckets::default();
        local_sums
            .iter()
            .enumerate()
            .filter(|(_, difference)| **difference != 0)
            .for_each(|(bucket, _)| c.differing_buckets.insert(bucket));
        if c.differing_buckets.is_empty() {
            return self.next_member(env);
        }
        env.ctx.counters.anti_entropy.anti_entropy_mismatches += 1;
        self.request_rows(env, None);
    }

    fn request_rows(&mut self, env: &mut AntiEntropyEnv, after: Option<ChannelKey>) {
        let Some(c) = self.comparison.as_mut() else { return };
        let Some((to, _)) = c.members.last() else { return };
        let (to, slot, scan_id, buckets) = (*to, c.slot, c.scan_id, c.differing_buckets);
        c.scanner = HeadScanner::new(slot, after.as_ref());
        let deadline = env.ctx.now.mono + limits::ANTI_ENTROPY_TIMEOUT;
        (c.phase, c.next_step_at) = (Phase::AwaitRows, deadline);
        env.send(to, slot, scan_id, AntiEntropyMsg::GetRows { buckets, after });
    }

    pub(super) fn on_rows(
        &mut self,
        env: &mut AntiEntropyEnv,
        from: Replica,
        scan_id: u64,
        rows: Vec<ReplicaSummary>,
        upto: Option<ChannelKey>,
    ) {
        let Some(c) = self.comparison.as_mut().filter(|c| c.is_awaiting(from, scan_id)) else { return };
        if !matches!(c.phase, Phase::AwaitRows) {
            return;
        }
        c.scanner.set_end(upto.as_ref());
        c.phase = Phase::CompareRows { rows, upto, done: false };
        self.load_local_page(env);
    }
}

impl Comparison {
    fn is_awaiting(&self, from: Replica, scan_id: u64) -> bool {
        self.scan_id == scan_id && self.members.last().is_some_and(|(r, _)| *r == from)
    }

    /// Adds each channel in `scanned` to the local sums for every member that also replicates the channel. Skips active
    /// channels, because normal replication already updates their followers.
    fn add_local_rows(&mut self, env: &mut AntiEntropyEnv, scanned: &[ScannedChannel]) {
        let AntiEntropyEnv { ctx, slots, channels } = env;
        let local = ctx.replica();
        for entry in scanned {
            let Some(row) = entry.summarize(ctx, slots, channels).filter(|r| r.state != ReplicaState::Active) else {
                continue;
            };
            self.members
                .iter_mut()
                .filter(|(r, _)| entry.is_shared(local, *r))
                .for_each(|(_, sums)| add_to_sums(sums, &row));
        }
    }

    /// Wakes the channels in `scanned` that differ from the current member's rows, so that replication repairs them.
    /// Returns the number of channels woken.
    fn wake_differing(&mut self, env: &mut AntiEntropyEnv, scanned: &[ScannedChannel]) -> u32 {
        let AntiEntropyEnv { ctx, slots, channels } = env;
        let local = ctx.replica();
        let (Phase::CompareRows { rows, .. }, Some((member, _))) = (&self.phase, self.members.last()) else { return 0 };
        let mut woken = 0;
        for entry in scanned {
            let local_row = entry.summarize(ctx, slots, channels);
            let index = rows.binary_search_by(|r| keys::head(self.slot, &r.channel).cmp(&entry.key));
            let remote_row = index.ok().map(|index| &rows[index]);
            let is_active =
                [local_row.as_ref(), remote_row].into_iter().flatten().any(|r| r.state == ReplicaState::Active);
            let is_compared =
                self.differing_buckets.contains(bucket_of(&entry.channel)) && entry.is_shared(local, *member);
            let differs = is_compared && !is_active && local_row.as_ref() != remote_row;
            if differs {
                ctx.counters.anti_entropy.anti_entropy_channels_woken += 1;
                woken += 1;
                channels.wake_for_repair(ctx, slots, &entry.channel, *member);
            }
        }
        woken
    }
}
