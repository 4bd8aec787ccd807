//! A *pass*: the comparison of all channels of one slot between the leader and one other replica, the *member*.
//!
//! The *scan* merges the head rows of both replicas one page at a time, and handles each channel in one of these ways:
//!
//! | Leader and member | Action |
//! |---|---|
//! | Both are quiesced with the same log end. | None. |
//! | Both are quiesced, or one has no log. | The greater log is copied to the other replica. |
//! | The channel is active on the leader. | The channel is *delegated* to its Raft group. |
//! | One is dirty, or the logs have diverged. | The channel is woken and delegated. |
//! | A row is unreadable. | The channel is *deferred*. |
//!
//! A pass does not lose its progress. A request that fails is repeated with backoff. A channel whose copy or delegation
//! fails, or in which the member misses entries later, is deferred too: the pass compares only that channel again. The
//! pass is complete when no channel remains.
//!
//! During a move, a stuck pass with a member that is low on disk space becomes *one-way*: it skips the writes to the
//! member. It never completes, but it *collects* each channel: the leader gets the member's committed entries.
//!
//! `barrier.rs` depends on what a complete pass guarantees. Read its argument before you change one of these rules.

use super::delegation::Delegations;
use super::heads::key_order;
use super::retry::{Backoff, Rechecks};
use super::safety::{ScanMonitor, unproven_channels};
use super::validate::SlotScope;
use super::{SyncEnv, limits};
use crate::channel::RaftProgress;
use crate::ids::ChannelKey;
use crate::instrument::SimOnly;
use crate::link::bulk_sync::{CopyCursor, CopyError, HeadStatus, HeadSummary, LogPart, SyncRequest, SyncResponse};
use crate::map::BTreeSet;
use crate::raft::config::Replica;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::cmp::Ordering;

/// One of the two replicas of a pass.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Leader,
    Member,
}

impl Side {
    const fn other(self) -> Self {
        match self {
            Self::Leader => Self::Member,
            Self::Member => Self::Leader,
        }
    }
}

/// A part whose write is in flight.
#[derive(Clone, Debug)]
struct SentPart {
    /// The position at which the part starts.
    cursor: CopyCursor,
    /// The position of the channel's next part, or `None` if this part is the last.
    next: Option<CopyCursor>,
    bytes: u64,
    /// Whether the part has more than epoch markers.
    has_entries: bool,
}

/// The response that a pass waits for.
#[derive(Clone, Debug)]
enum Awaited {
    /// The leader's head rows for this request.
    LeaderHeads(SyncRequest),
    /// The member's head rows for this request. Also holds the leader's rows, each with `true` if the channel was
    /// active when it was read.
    MemberHeads(SyncRequest, Vec<(HeadSummary, bool)>),
    /// A chunk for this target.
    Parts(Side),
    /// The results of writing these parts at this target.
    Written(Side, Vec<SentPart>),
}

/// The work that a pass has done since its owner last took this value.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct PassWork {
    /// The number of channels whose head rows were compared.
    pub channels_compared: u64,
    /// The number of channels whose last part was written.
    pub channels_copied: u64,
    /// The number of channels that were woken for a repair by their Raft groups.
    pub channels_woken: u64,
    /// The size in bytes of the written parts.
    pub bytes_copied: u64,
    /// The size in bytes of the parts that were read, whether or not they were written.
    pub bytes_read: u64,
    /// The bytes to charge against the sync rate for CPU use, in addition to `bytes_read`.
    pub cost: u64,
    /// Whether an idle channel had different messages on the two replicas.
    pub has_difference: bool,
    /// Whether messages were copied to the leader, so that other replicas may miss them.
    pub has_changed_leader: bool,
}

/// The state of one pass.
#[derive(Clone, Debug)]
pub(super) struct Pass {
    member: Replica,
    scope: SlotScope,
    /// The index up to which the member must have applied the slot's log.
    applied_min: u64,
    /// The last compared channel, or `None` before the first page and after the last.
    after: Option<ChannelKey>,
    /// Whether the scan has pages left.
    pub is_scanning: bool,
    /// Whether the scheduler has admitted the pass, so that it may send requests.
    pub is_running: bool,
    /// The earliest time at which the pass may run again.
    resume_at: Instant,
    request_backoff: Backoff,
    awaited: Option<Awaited>,
    /// The copies that remain from the current page, indexed by the [`Side`] of their target.
    copies: [VecDeque<CopyCursor>; 2],
    /// The number of channels to request for the next chunk.
    chunk_channels: usize,
    delegations: Delegations,
    rechecks: Rechecks,
    /// Whether the member may have missed entries of channels that were not deferred, so that the slot must be scanned
    /// again.
    pub has_failed: bool,
    /// Whether the pass has skipped a write to the member.
    pub is_one_way: bool,
    /// The work that the scheduler has not counted yet.
    pub work: PassWork,
    monitor: SimOnly<ScanMonitor>,
}

impl Pass {
    /// Creates a pass without work. `linked_at` is the time at which the link to the member opened.
    pub fn new(now: Instant, scope: SlotScope, member: Replica, linked_at: Instant, applied_min: u64) -> Self {
        Self {
            member,
            scope,
            applied_min,
            after: None,
            is_scanning: false,
            is_running: false,
            resume_at: now,
            request_backoff: Backoff::default(),
            awaited: None,
            copies: Default::default(),
            chunk_channels: limits::SYNC_CHUNK_CHANNELS_INITIAL,
            delegations: Delegations::new(member, linked_at),
            rechecks: Rechecks::default(),
            has_failed: false,
            is_one_way: false,
            work: PassWork::default(),
            monitor: SimOnly::default(),
        }
    }

    /// Returns whether there is something to compare or copy now.
    fn has_work(&self) -> bool {
        let can_scan =
            self.is_scanning && self.delegations.len() < limits::SYNC_DELEGATED_MAX && !self.rechecks.blocks_scan();
        can_scan || !self.rechecks.due().is_empty() || self.copies.iter().any(|copies| !copies.is_empty())
    }

    /// Returns whether [`Self::next_request`] may be called.
    pub fn has_request(&self) -> bool {
        self.is_running && self.awaited.is_none() && self.has_work()
    }

    /// Returns whether the pass waits for the Raft group of a channel.
    pub fn has_delegations(&self) -> bool {
        self.delegations.len() > 0
    }

    /// Returns whether the request in flight writes to the leader's logs.
    pub const fn is_writing_to_leader(&self) -> bool {
        matches!(self.awaited, Some(Awaited::Written(Side::Leader, _)))
    }

    /// Checks that a channel whose logs may differ is copied, delegated or deferred, unless Raft has replicated it.
    fn check_handled(&self, env: &SyncEnv, channel: &ChannelKey) {
        let is_replicated = match self.delegations.progress(env, channel) {
            RaftProgress::Leading { committed_max, durable, .. } => durable >= Some(committed_max),
            _ => false,
        };
        let is_pending = self.copies.iter().flatten().any(|cursor| cursor.channel == *channel)
            || self.delegations.contains(channel)
            || self.rechecks.deferred().contains(channel);
        assert!(is_replicated || is_pending || self.has_failed, "a pass skips {channel:?}, whose logs may differ");
    }

    /// Checks that the pass has resolved every channel, because it is about to count as complete.
    pub fn check_complete(&self) {
        debug_assert!(
            !self.has_failed && !self.is_one_way && !self.monitor.get().is_some_and(ScanMonitor::is_scanning),
            "a pass completes without a valid scan"
        );
        let pending = self.copies.iter().flatten().count() + self.delegations.len() + self.rechecks.deferred().len();
        debug_assert!(pending == 0 && self.awaited.is_none(), "a pass completes with unresolved channels");
    }

    /// Returns whether no channel remains.
    pub fn is_done(&self) -> bool {
        !self.is_scanning && !self.has_work() && !self.is_running && !self.has_delegations() && self.rechecks.is_empty()
    }

    /// Returns the deferred and the delegated channels, if the pass is complete for all other channels of the slot.
    /// Returns `None` if it is not, or if more than `limits::SYNC_UNRESOLVED_MAX` channels remain.
    pub fn unresolved_channels(&self) -> Option<BTreeSet<ChannelKey>> {
        self.uncollected_channels().filter(|_| !self.is_one_way)
    }

    /// Returns the only channels that the pass has not collected, or `None` if these are unknown or too many.
    pub fn uncollected_channels(&self) -> Option<BTreeSet<ChannelKey>> {
        let deferred = self.rechecks.deferred();
        let is_idle = !self.is_scanning && !self.has_work() && !self.is_running;
        let is_bounded = deferred.len() + self.delegations.len() <= limits::SYNC_UNRESOLVED_MAX;
        if !is_idle || !is_bounded || self.has_failed {
            return None;
        }
        Some(deferred.iter().chain(self.delegations.channels()).cloned().collect())
    }

    /// Returns whether the retries or the delegations have made no progress for some time.
    pub fn is_stuck(&self, now: Instant) -> bool {
        self.is_one_way
            || self.request_backoff.is_persistent()
            || self.rechecks.is_stuck()
            || self.delegations.has_timed_out(now)
    }

    /// Drops the copies and the delegations that only the member needs. If there are any, the pass becomes one-way.
    pub fn skip_member_writes(&mut self, env: &SyncEnv) {
        self.is_one_way |= self.delegations.remove_collected(env);
        if self.awaited.is_none() {
            self.is_one_way |= !core::mem::take(&mut self.copies[Side::Member as usize]).is_empty();
        }
    }

    /// Returns whether the pass waits for a copy to the leader, or for the leader's recovery of a channel.
    pub fn waits_for_leader(&self, env: &SyncEnv) -> bool {
        let is_starting = |channel| matches!(self.delegations.progress(env, channel), RaftProgress::Starting);
        !self.copies[Side::Leader as usize].is_empty() || self.delegations.channels().any(is_starting)
    }

    /// Returns when [`Self::resume`] is due, or `Instant::NEVER` if the pass is running or only has delegated channels.
    pub fn due_at(&self) -> Instant {
        match (self.is_running, self.has_work()) {
            (true, _) => Instant::NEVER,
            (false, true) => self.resume_at,
            (false, false) => self.resume_at.max(self.rechecks.next_round_at()),
        }
    }

    /// Lets the pass send requests, and starts the next round of deferred channels if that is due.
    pub fn resume(&mut self, now: Instant) {
        self.is_running = true;
        self.rechecks.start_round_if_due(now, |channel| self.delegations.contains(channel));
    }

    /// Lets other passes run if this one has no request to send.
    pub fn pause_if_idle(&mut self, now: Instant) {
        if self.is_running && self.awaited.is_none() && !self.has_work() {
            self.is_running = false;
            self.resume_at = now;
        }
    }

    /// Abandons the request in flight, if any, and pauses. The pass later repeats that page or chunk.
    pub fn retry_request(&mut self, now: Instant) {
        let Some(awaited) = self.awaited.take() else { return };
        if let Awaited::Written(target, parts) = awaited {
            self.copies[target as usize].extend(parts.into_iter().map(|part| part.cursor));
        }
        self.is_running = false;
        self.resume_at = now + self.request_backoff.on_failure();
    }

    /// Records that the member misses entries of `channel`.
    pub fn on_channel_missed(&mut self, now: Instant, channel: ChannelKey) {
        let is_after = |bound: &ChannelKey| key_order(&channel) > key_order(bound);
        let will_be_scanned = match &self.awaited {
            Some(
                Awaited::LeaderHeads(SyncRequest::ListHeads { upto, .. })
                | Awaited::MemberHeads(SyncRequest::ListHeads { upto, .. }, _),
            ) => upto.as_ref().is_some_and(is_after),
            _ => self.is_scanning && self.after.as_ref().is_none_or(is_after),
        };
        if !will_be_scanned && !self.is_one_way {
            self.defer(now, channel);
        }
    }

    fn defer(&mut self, now: Instant, channel: ChannelKey) {
        self.has_failed |= !self.rechecks.defer(now, channel);
    }

    /// Returns the request that starts the next chunk or page. Copies to the leader come first.
    pub fn next_request(&mut self, env: &SyncEnv) -> (Side, SyncRequest) {
        let has_copies = |target: &Side| !self.copies[*target as usize].is_empty();
        let Some(target) = [Side::Leader, Side::Member].into_iter().find(has_copies) else {
            let request = self.heads_request(env.ctx.config.page_sizes.sync_channels as usize);
            if let Some(monitor) = self.monitor.get_or_create(&env.ctx.instruments) {
                monitor.on_request(env.ctx.now.mono, &request);
            }
            self.awaited = Some(Awaited::LeaderHeads(request.clone()));
            return (Side::Leader, request);
        };
        self.chunk_channels = self.chunk_channels.min(env.ctx.config.page_sizes.sync_channels as usize);
        self.awaited = Some(Awaited::Parts(target));
        let cursors = self.copies[target as usize].iter().take(self.chunk_channels).cloned().collect();
        (target.other(), SyncRequest::Read(cursors))
    }

    /// Returns the request for up to `channels_max` deferred channels, or else for the next page of the scan.
    fn heads_request(&self, channels_max: usize) -> SyncRequest {
        let applied_min = self.applied_min;
        match self.rechecks.due() {
            [] => SyncRequest::ListHeads { after: self.after.clone(), upto: None, applied_min },
            due => SyncRequest::GetHeads { channels: due.iter().take(channels_max).cloned().collect(), applied_min },
        }
    }

    /// Handles the response to the last request. Returns the request that completes the current page or chunk, if any.
    pub fn on_response(&mut self, env: &mut SyncEnv, response: SyncResponse) -> Option<(Side, SyncRequest)> {
        let now = env.ctx.now.mono;
        match (self.awaited.take()?, response) {
            (Awaited::LeaderHeads(mut request), SyncResponse::Heads { rows, upto }) => {
                if let SyncRequest::ListHeads { upto: member_upto, .. } = &mut request {
                    *member_upto = upto;
                }
                let with_activity = |row: HeadSummary| {
                    let progress = self.delegations.progress(env, &row.channel);
                    (row, matches!(progress, RaftProgress::Leading { is_quiesced: false, .. }))
                };
                let local = rows.into_iter().map(with_activity).collect();
                self.awaited = Some(Awaited::MemberHeads(request.clone(), local));
                return Some((Side::Member, request));
            }
            (Awaited::MemberHeads(request, local), SyncResponse::Heads { rows, upto })
                if self.scope.is_valid_page(&request, &rows, upto.as_ref()) =>
            {
                let unproven = self.monitor.get_mut().map(|monitor| {
                    monitor.on_page(env, (self.scope.slot, self.member), &request, upto.as_ref());
                    unproven_channels(&local, &rows, upto.as_ref())
                });
                self.compare_page(env, local, rows, upto.as_ref());
                unproven.iter().flatten().for_each(|channel| self.check_handled(env, channel));
                if let SyncRequest::GetHeads { channels, .. } = request {
                    self.rechecks.on_compared(channels.len());
                } else {
                    self.is_scanning = upto.is_some();
                    self.after = upto;
                    self.rechecks.start_round_if_due(now, |channel| self.delegations.contains(channel));
                }
            }
            (Awaited::Parts(target), SyncResponse::Parts(parts)) => return self.on_parts(env, target, parts),
            (Awaited::Written(target, parts), SyncResponse::Written(results)) if parts.len() == results.len() => {
                self.on_written(env, target, parts, results)
            }
            (awaited, _) => {
                self.awaited = Some(awaited);
                self.retry_request(now);
                return None;
            }
        }
        self.request_backoff = Backoff::default();
        None
    }

    /// Merges the two pages up to channel `upto`, or to their ends if `upto` is `None`.
    fn compare_page(
        &mut self,
        env: &mut SyncEnv,
        mut local: Vec<(HeadSummary, bool)>,
        remote: Vec<HeadSummary>,
        upto: Option<&ChannelKey>,
    ) {
        local.retain(|(row, _)| upto.is_none_or(|upto| key_order(&row.channel) <= key_order(upto)));
        let mut local = local.into_iter().peekable();
        let mut remote = remote.into_iter().peekable();
        loop {
            let order = match (local.peek(), remote.peek()) {
                (Some((a, _)), Some(b)) => key_order(&a.channel).cmp(&key_order(&b.channel)),
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (None, None) => break,
            };
            let (leader_row, was_active) = local.next_if(|_| order.is_le()).unzip();
            self.compare_channel(env, [leader_row, remote.next_if(|_| order.is_ge())], was_active == Some(true));
        }
    }

    /// Decides what to do with one channel. `rows` is indexed by [`Side`], with `None` for a replica without a log.
    fn compare_channel(&mut self, env: &mut SyncEnv, rows: [Option<HeadSummary>; 2], was_active: bool) {
        let Some(HeadSummary { channel, generation, .. }) = rows.iter().flatten().next().cloned() else { return };
        self.work.channels_compared += 1;
        self.work.cost += limits::SYNC_COMPARE_COST;
        let has_status = |status| rows.iter().flatten().any(|row| row.status == status);
        let [leader_end, member_end] = rows.each_ref().map(|row| row.as_ref().map(|row| row.end).unwrap_or_default());
        let is_dirty = has_status(HeadStatus::Dirty);
        if has_status(HeadStatus::Unreadable) {
            return self.defer(env.ctx.now.mono, channel);
        }
        if !is_dirty && leader_end == member_end {
            return;
        }
        let progress = self.delegations.progress(env, &channel);
        if matches!(progress, RaftProgress::Leading { is_quiesced, .. } if was_active || !is_quiesced) {
            return self.delegate(env, channel);
        }
        // If the channel was active but has been evicted since, its rows are outdated and it has no group to delegate
        // to.
        if is_dirty || was_active {
            return self.wake(env, channel);
        }
        self.work.has_difference |= leader_end.index != member_end.index;
        let target = if leader_end < member_end { Side::Leader } else { Side::Member };
        let prev = leader_end.min(member_end);
        self.copies[target as usize].push_back(CopyCursor { channel, generation, prev });
    }

    /// Returns the request that writes a chunk at `target`, unless the source could read none of its parts.
    fn on_parts(
        &mut self,
        env: &mut SyncEnv,
        target: Side,
        results: Vec<Result<LogPart, CopyError>>,
    ) -> Option<(Side, SyncRequest)> {
        let requested = self.copies[target as usize].len().min(self.chunk_channels);
        // Large logs need a chunk of their own. Otherwise each chunk would carry only a few rows of each log.
        let has_fit = results.len() >= requested && results.iter().flatten().all(|part| part.is_last);
        self.chunk_channels = if has_fit { 2 * self.chunk_channels } else { requested.div_ceil(2) };
        let mut parts = Vec::new();
        let mut sent = Vec::new();
        for result in results.into_iter().take(requested) {
            let cursor = self.copies[target as usize].pop_front()?;
            self.work.cost += limits::SYNC_PART_COST;
            self.work.bytes_read += result.as_ref().map_or(0, LogPart::size) as u64;
            match result {
                Ok(part) if self.scope.is_valid_part(&cursor, &part) => {
                    let bytes = part.size() as u64;
                    let has_entries = part.prev.index < part.last_seq;
                    sent.push(SentPart { cursor, next: part.next_cursor(), bytes, has_entries });
                    parts.push(part);
                }
                Ok(_) => self.defer(env.ctx.now.mono, cursor.channel),
                Err(error) => self.on_copy_error(env, cursor.channel, error),
            }
        }
        if parts.is_empty() {
            return None;
        }
        self.awaited = Some(Awaited::Written(target, sent));
        Some((target, SyncRequest::Write(parts)))
    }

    fn on_written(
        &mut self,
        env: &mut SyncEnv,
        target: Side,
        parts: Vec<SentPart>,
        results: Vec<Result<(), CopyError>>,
    ) {
        for (part, result) in parts.into_iter().zip(results) {
            if let Err(error) = result {
                self.on_copy_error(env, part.cursor.channel, error);
                continue;
            }
            self.work.bytes_copied += part.bytes;
            self.work.channels_copied += u64::from(part.next.is_none());
            self.work.has_changed_leader |= target == Side::Leader && part.has_entries;
            self.copies[target as usize].extend(part.next);
        }
    }

    fn on_copy_error(&mut self, env: &mut SyncEnv, channel: ChannelKey, error: CopyError) {
        match error {
            CopyError::NeedsRaft => self.wake(env, channel),
            CopyError::Retry | CopyError::Deleted => self.defer(env.ctx.now.mono, channel),
        }
    }

    fn wake(&mut self, env: &mut SyncEnv, channel: ChannelKey) {
        self.work.channels_woken += 1;
        env.channels.wake_for_repair(env.ctx, env.slots, &channel, self.member);
        self.delegate(env, channel);
    }

    fn delegate(&mut self, env: &SyncEnv, channel: ChannelKey) {
        if !self.delegations.start(env, &channel) {
            self.defer(env.ctx.now.mono, channel);
        }
    }

    /// Removes the delegated channels that are done, and defers the channels whose delegation has failed.
    pub fn check_delegated(&mut self, env: &SyncEnv) {
        for channel in self.delegations.check(env) {
            self.defer(env.ctx.now.mono, channel);
        }
    }
}
