//! A *row repair* replaces corrupt rows in place, when they block a move or the repair of a store.
//!
//! In each *round*, the slot's leader lets one member after the other, the *target*, read its channel logs:
//!
//! - A corrupt message is overwritten with the copy of any other member (`channel/copy/repair.rs`).
//! - An undecodable head row is deleted with its log while a store is under repair. A pass then copies the channel.
//! - If that is not safe, or during a move, the head row is rebuilt from its log (`channel/copy/rebuild.rs`).
//!
//! # Why a head row may be deleted
//!
//! The target then forgets entries that it has acknowledged. It first confirms that it cannot load the channel, so it
//! acknowledges no more. After that, a quorum without the target must report equal, quiesced logs. Each committed entry
//! is in one of these logs, and therefore in all. The leader must be the target or in that quorum, so that it has no
//! other entry for which it still counts the target. No promise is lost, because the slot stores the epoch.
//! Finally, each message must be readable in that quorum, because the target's log could have its last intact copy.

use super::pass::PassWork;
use super::{BulkSync, BulkSyncTimer, SyncEnv, limits};
use crate::ctx::Ctx;
use crate::ids::{ChannelKey, Epoch, SlotId};
use crate::link::bulk_sync::{
    HeadStatus, HeadSummary, RowCopy, RowOp, RowResult, SyncRequest, SyncResponse, VerifyCursor,
};
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::time::Instant;
use alloc::string::String;
use alloc::vec::Vec;
use alloc::{format, vec};
use bytes::Bytes;
use core::time::Duration;

/// The quiesced head rows of one channel. `None` if that replica has no log.
type SourceHeads = Vec<(Replica, Option<HeadSummary>)>;

/// The next request of a round.
#[derive(Clone, Debug)]
enum RepairStep {
    /// The target reads its logs from this position.
    Scan(VerifyCursor),
    /// A source reads the message with this seq.
    Read(ChannelKey, u64),
    /// The target overwrites the message with this seq.
    Write(ChannelKey, u64, Option<RowCopy>),
    /// The target confirms that it cannot load the channel.
    CheckHead(ChannelKey),
    /// A source reads its head row. Also holds the quiesced rows of the previous sources.
    CompareHeads(ChannelKey, SourceHeads),
    /// A source in the quorum reads these seqs, or the whole log if `None`.
    VerifyLog(ChannelKey, SourceHeads, Option<(u64, u64)>),
    /// The target deletes its head row and its log.
    DeleteHead(ChannelKey),
    /// A source reads its whole head row.
    ReadHead(ChannelKey),
    /// The target confirms that it has applied the deletions of its log, before it gets this copy.
    CheckApplied(ChannelKey, RowCopy),
    /// The target rebuilds its head row with this copy.
    RebuildHead(ChannelKey, RowCopy),
}

const FIRST_STEP: RepairStep = RepairStep::Scan(VerifyCursor::Logs { from: None, seqs: None });

/// The row repair of one slot.
#[derive(Clone, Debug)]
pub(super) struct RowRepair {
    slot: SlotId,
    epoch: Epoch,
    /// The members that remain in the round, with the current target last. Empty between two rounds.
    targets: Vec<Replica>,
    /// The members that have not responded for the current row, with the current source last.
    sources: Vec<Replica>,
    step: RepairStep,
    /// The last seq that the scan reads in the current channel.
    last_seq: u64,
    /// The leader's applied index when the scan last found a corrupt row.
    applied_min: u64,
    /// The recipient and the ID of the request in flight, if any.
    pub request: Option<(Replica, u64)>,
    /// The timeout of the request in flight, or else the time of the next request. `NEVER` if no round is needed.
    due_at: Instant,
    /// The delay before the next round.
    delay: Duration,
}

/// The attempts to unblock each slot since its last progress. An *attempt* is a round, or a leadership in which the
/// slot was blocked. The counts outlast a leadership, because corrupt voters take turns.
#[derive(Clone, Debug, Default)]
pub(super) struct RepairAttempts {
    /// The version of the topology for which `counts` is valid.
    topology_version: u64,
    counts: BTreeMap<SlotId, u64>,
}

impl RepairAttempts {
    fn count(&self, ctx: &Ctx, slot: SlotId) -> u64 {
        self.counts.get(&slot).copied().filter(|_| self.topology_version == topology_version(ctx)).unwrap_or(0)
    }

    fn record(&mut self, ctx: &Ctx, slot: SlotId) {
        if self.topology_version != topology_version(ctx) {
            *self = Self { topology_version: topology_version(ctx), counts: BTreeMap::new() };
        }
        *self.counts.entry(slot).or_default() += 1;
    }

    /// Records that rows of `slot` were copied or replaced.
    pub fn on_progress(&mut self, slot: SlotId) {
        self.counts.remove(&slot);
    }
}

fn topology_version(ctx: &Ctx) -> u64 {
    ctx.config.topology.as_ref().map_or(0, |topology| topology.version)
}

fn is_store_under_repair(env: &SyncEnv) -> bool {
    env.ctx.config.topology.as_ref().is_some_and(|topology| topology.store_under_repair().is_some())
}

/// Returns whether a move of `slot` or the repair of a store is in progress.
fn is_changing(env: &SyncEnv, slot: SlotId) -> bool {
    let placement = env.ctx.config.topology.as_ref().and_then(|topology| topology.placement(slot));
    placement.is_some_and(|placement| placement.is_moving()) || is_store_under_repair(env)
}

/// Returns the channel ID that directly follows `id` in key order, which is by length and then by bytes.
fn next_id(id: &str) -> String {
    let same_length = id.char_indices().rev().find_map(|(at, c)| {
        let next = (c..=char::MAX).nth(1)?;
        let padding = "\0".repeat(id.len().checked_sub(at + next.len_utf8())?);
        Some(format!("{}{next}{padding}", id.get(..at)?))
    });
    same_length.unwrap_or_else(|| "\0".repeat(id.len() + 1))
}

/// Continues the scan with the next channel in key order. Returns `None` if no valid key follows.
fn skip_channel(channel: ChannelKey) -> Option<RepairStep> {
    let id = if channel.kind == u8::MAX { next_id(&channel.id).into() } else { channel.id };
    let next = ChannelKey { id, kind: channel.kind.wrapping_add(1) };
    (next.id.len() <= limits::LINK_CHANNEL_ID_MAX)
        .then_some(RepairStep::Scan(VerifyCursor::Logs { from: Some(next), seqs: None }))
}

impl RowRepair {
    const fn new(slot: SlotId, epoch: Epoch) -> Self {
        Self {
            slot,
            epoch,
            targets: Vec::new(),
            sources: Vec::new(),
            step: FIRST_STEP,
            last_seq: 0,
            applied_min: 0,
            request: None,
            due_at: Instant::NEVER,
            delay: limits::ROW_REPAIR_DELAY_MIN,
        }
    }

    /// Returns whether a round is in progress.
    pub const fn is_running(&self) -> bool {
        !self.targets.is_empty()
    }

    /// Returns the reachable members other than the target.
    fn other_members(&self, env: &SyncEnv) -> Vec<Replica> {
        let members = env.slots.membership(self.slot).into_iter().flat_map(|config| config.members());
        let reachable = members.filter(|member| *member == env.ctx.replica() || env.ctx.is_linked_to(*member));
        reachable.filter(|member| self.targets.last() != Some(member)).collect()
    }

    /// Returns the request for the current step and its recipient, or `None` if there is no recipient.
    fn next_request(&self) -> Option<(Replica, SyncRequest)> {
        let target = *self.targets.last()?;
        let source = self.sources.last().copied();
        Some(match self.step.clone() {
            RepairStep::Scan(cursor) => (target, SyncRequest::Verify { cursor, applied_min: 0 }),
            RepairStep::Read(channel, seq) => (source?, SyncRequest::Row(channel, RowOp::Read(seq))),
            RepairStep::Write(channel, seq, copy) => (target, SyncRequest::Row(channel, RowOp::Write(seq, copy))),
            RepairStep::CheckHead(channel) => (target, SyncRequest::Row(channel, RowOp::CheckHead)),
            RepairStep::CompareHeads(channel, _) => {
                (source?, SyncRequest::GetHeads { channels: vec![channel], applied_min: 0 })
            }
            RepairStep::VerifyLog(channel, _, seqs) => {
                let cursor = VerifyCursor::Logs { from: Some(channel), seqs };
                (source?, SyncRequest::Verify { cursor, applied_min: 0 })
            }
            RepairStep::DeleteHead(channel) => (target, SyncRequest::Row(channel, RowOp::DeleteHead)),
            RepairStep::ReadHead(channel) => (source?, SyncRequest::Row(channel, RowOp::ReadHead)),
            RepairStep::CheckApplied(channel, _) => {
                (target, SyncRequest::GetHeads { channels: vec![channel], applied_min: self.applied_min })
            }
            RepairStep::RebuildHead(channel, copy) => (target, SyncRequest::Row(channel, RowOp::RebuildHead(copy))),
        })
    }

    fn on_response(&mut self, env: &SyncEnv, response: SyncResponse) {
        let step = core::mem::replace(&mut self.step, FIRST_STEP);
        match self.next_step(env, step, response) {
            Some(next) => self.step = next,
            None => _ = self.targets.pop(),
        }
        self.request = None;
        self.due_at = if self.is_running() { env.ctx.now.mono } else { Instant::NEVER };
    }

    /// Returns the step that follows `step`, or `None` to continue with the next target.
    fn next_step(&mut self, env: &SyncEnv, step: RepairStep, response: SyncResponse) -> Option<RepairStep> {
        let result = if let SyncResponse::Row(result) = &response { Some(result.clone()) } else { None };
        match (step, result) {
            (RepairStep::Scan(_), _) => self.on_scanned(env, response),
            (RepairStep::Read(channel, seq), result) => {
                self.sources.pop();
                let copy = if let Some(RowResult::Copy(copy)) = result { Some(copy) } else { None };
                Some(RepairStep::Write(channel, seq, copy))
            }
            (RepairStep::Write(channel, seq, copy), result) => match result? {
                RowResult::Rejected if !self.sources.is_empty() => Some(RepairStep::Read(channel, seq)),
                _ if seq >= self.last_seq => skip_channel(channel),
                // Corrupt rows are usually adjacent, and a scan needs several loads to find one. But a row that needed
                // no copy is deleted, and only a scan skips the deleted seqs that follow.
                RowResult::Done if copy.is_some() => {
                    self.sources = self.other_members(env);
                    Some(RepairStep::Read(channel, seq + 1))
                }
                _ => {
                    let seqs = Some((seq + 1, self.last_seq));
                    Some(RepairStep::Scan(VerifyCursor::Logs { from: Some(channel), seqs }))
                }
            },
            (RepairStep::CheckHead(channel), result) => match result? {
                RowResult::Done if is_store_under_repair(env) => Some(RepairStep::CompareHeads(channel, Vec::new())),
                RowResult::Done => Some(self.start_rebuild(env, channel)),
                // The scan has failed on a whole page of head rows, so it cannot continue.
                RowResult::Intact => None,
                _ => skip_channel(channel),
            },
            (RepairStep::CompareHeads(channel, mut heads), _) => {
                let source = self.sources.pop()?;
                if let SyncResponse::Heads { mut rows, .. } = response
                    && rows.iter().all(|row| row.status == HeadStatus::Quiesced)
                {
                    heads.push((source, rows.pop()));
                }
                match (self.is_on_quorum(env, &heads), self.sources.is_empty()) {
                    (true, _) => {
                        let (_, last) = heads.last()?;
                        self.sources = heads.iter().filter(|(_, head)| head == last).map(|(from, _)| *from).collect();
                        Some(RepairStep::VerifyLog(channel, heads, None))
                    }
                    (false, false) => Some(RepairStep::CompareHeads(channel, heads)),
                    (false, true) => Some(self.start_rebuild(env, channel)),
                }
            }
            (RepairStep::VerifyLog(channel, heads, _), _) => self.on_log_verified(env, channel, heads, response),
            (RepairStep::DeleteHead(channel), _) | (RepairStep::RebuildHead(channel, _), Some(RowResult::Done)) => {
                skip_channel(channel)
            }
            (RepairStep::ReadHead(channel), Some(RowResult::Copy(copy))) => {
                Some(RepairStep::CheckApplied(channel, copy))
            }
            (RepairStep::CheckApplied(channel, copy), _) => match response {
                SyncResponse::Heads { .. } => Some(RepairStep::RebuildHead(channel, copy)),
                _ => skip_channel(channel),
            },
            (RepairStep::ReadHead(channel) | RepairStep::RebuildHead(channel, _), _) => match self.sources.pop() {
                Some(_) => Some(self.next_copy(channel)),
                None => skip_channel(channel),
            },
        }
    }

    /// Reads the head row of the next source. After the last one, the target tries without a copy.
    fn next_copy(&self, channel: ChannelKey) -> RepairStep {
        if self.sources.is_empty() {
            return RepairStep::CheckApplied(channel, RowCopy { generation: 0, row: Bytes::new() });
        }
        RepairStep::ReadHead(channel)
    }

    fn start_rebuild(&mut self, env: &SyncEnv, channel: ChannelKey) -> RepairStep {
        self.sources = self.other_members(env);
        self.next_copy(channel)
    }

    fn on_scanned(&mut self, env: &SyncEnv, response: SyncResponse) -> Option<RepairStep> {
        let SyncResponse::Verified { next, is_corrupt, .. } = response else { return None };
        if !is_corrupt {
            return next.map(RepairStep::Scan);
        }
        let VerifyCursor::Logs { from: Some(channel), seqs } = next? else { return None };
        self.sources = self.other_members(env);
        self.applied_min = env.slots.applied_index(self.slot);
        let Some((seq, last_seq)) = seqs else { return Some(RepairStep::CheckHead(channel)) };
        self.last_seq = last_seq;
        Some(RepairStep::Read(channel, seq))
    }

    /// Continues until the sources have read past `channel`. The next source takes over at a corrupt row.
    fn on_log_verified(
        &mut self,
        env: &SyncEnv,
        channel: ChannelKey,
        heads: SourceHeads,
        response: SyncResponse,
    ) -> Option<RepairStep> {
        let SyncResponse::Verified { next, is_corrupt, .. } = response else { return skip_channel(channel) };
        match next {
            Some(VerifyCursor::Logs { from: Some(from), seqs }) if from == channel => {
                self.sources.pop_if(|_| is_corrupt);
                if self.sources.is_empty() {
                    return Some(self.start_rebuild(env, channel));
                }
                Some(RepairStep::VerifyLog(channel, heads, seqs))
            }
            _ if self.is_on_quorum(env, &heads) => Some(RepairStep::DeleteHead(channel)),
            _ => skip_channel(channel),
        }
    }

    /// Returns whether a quorum has the last of `heads`, including the leader unless it is the target.
    fn is_on_quorum(&self, env: &SyncEnv, heads: &[(Replica, Option<HeadSummary>)]) -> bool {
        let (Some((_, last)), me) = (heads.last(), env.ctx.replica()) else { return false };
        let has_log = |member: Replica| heads.iter().any(|(source, head)| *source == member && head == last);
        let group = env.slots.group(self.slot).filter(|group| group.is_config_committed());
        (has_log(me) || self.targets.last() == Some(&me)) && group.is_some_and(|g| g.membership().has_quorum(has_log))
    }
}

impl BulkSync {
    /// Returns whether repeated attempts to unblock `slot` have changed nothing. They continue nevertheless.
    pub fn has_exhausted_repairs(&self, ctx: &Ctx, slot: SlotId) -> bool {
        self.repair_attempts.count(ctx, slot) >= limits::ROW_REPAIR_ATTEMPTS
    }

    /// Schedules a round for each blocked slot, and sends the requests that are due.
    pub(super) fn run_row_repairs(&mut self, env: &mut SyncEnv) {
        let now = env.ctx.now.mono;
        let epoch_of = |slot| env.slots.serving_epoch(slot).filter(|_| !self.is_stopping && is_changing(env, slot));
        self.row_repairs.retain(|slot, repair| {
            let is_current = epoch_of(*slot) == Some(repair.epoch);
            if !is_current && is_changing(env, *slot) {
                self.repair_attempts.record(env.ctx, *slot);
            }
            is_current
        });
        let stalled = self.replicas.iter().filter(|((slot, _), r)| {
            r.active.as_ref().is_some_and(|a| a.pass.is_stuck(now)) || env.slots.corrupt_snapshot_at(*slot).is_some()
        });
        let failed = self.verifications.iter().filter(|(_, verification)| verification.has_failed());
        for slot in stalled.map(|((slot, _), _)| *slot).chain(failed.map(|(slot, _)| *slot)) {
            let Some(epoch) = epoch_of(slot) else { continue };
            // If the voters take turns, each turn could end before a delayed round starts.
            let due_at = if self.repair_attempts.count(env.ctx, slot) > 0 { now } else { Instant::NEVER };
            let repair =
                self.row_repairs.entry(slot).or_insert_with(|| RowRepair { due_at, ..RowRepair::new(slot, epoch) });
            if repair.due_at == Instant::NEVER {
                repair.due_at = now + repair.delay;
                repair.delay = (2 * repair.delay).min(limits::ROW_REPAIR_DELAY_MAX);
            }
        }
        for slot in self.row_repairs.keys().copied().collect::<Vec<SlotId>>() {
            let in_flight = self.row_repairs.values().filter(|other| other.slot != slot && other.request.is_some());
            // The next response or timeout calls this function again.
            if in_flight.count() >= limits::VERIFY_REQUESTS_MAX {
                continue;
            }
            let due_at = |sync: &Self| sync.row_repairs[&slot].due_at.max(sync.next_request_at);
            if due_at(self) <= now {
                self.send_repair_request(env, slot);
            }
            let at = due_at(self);
            env.ctx.arm_by(BulkSyncTimer, &mut self.timer, at);
        }
    }

    fn send_repair_request(&mut self, env: &mut SyncEnv, slot: SlotId) {
        let Some(repair) = self.row_repairs.get_mut(&slot) else { return };
        if !repair.is_running() {
            repair.targets = repair.other_members(env);
        }
        let Some((to, request)) = repair.next_request().filter(|_| repair.request.is_none()) else {
            return self.on_repair_response(env, slot, SyncResponse::Unavailable);
        };
        self.last_request_id += 1;
        let request_id = self.last_request_id;
        let epoch = repair.epoch;
        repair.request = Some((to, request_id));
        repair.due_at = env.ctx.now.mono + limits::SYNC_PROGRESS_TIMEOUT;
        self.request_from(env, (slot, to), epoch, request_id, request);
    }

    /// Handles the response to the request of the row repair of `slot`, or its timeout.
    pub(super) fn on_repair_response(&mut self, env: &mut SyncEnv, slot: SlotId, response: SyncResponse) {
        let Some(repair) = self.row_repairs.get_mut(&slot) else { return };
        let cost = match (&response, &repair.step) {
            (SyncResponse::Verified { cost, .. }, _) => limits::VERIFY_PAGE_COST_MAX.min(*cost),
            (_, RepairStep::Write(_, _, Some(copy))) => copy.row.len() as u64,
            _ => limits::VERIFY_LOAD_COST,
        };
        let was_deleting = matches!(repair.step, RepairStep::DeleteHead(_));
        if response == SyncResponse::Row(RowResult::Done) && !matches!(repair.step, RepairStep::CheckHead(_)) {
            self.repair_attempts.on_progress(slot);
        }
        repair.on_response(env, response);
        if !repair.is_running() {
            self.repair_attempts.record(env.ctx, slot);
        }
        if let (RepairStep::DeleteHead(channel), Some(target)) = (&repair.step, repair.targets.last()) {
            env.channels.forget_acks(channel, *target);
        }
        // No earlier result counts for a target that loses a log, even if its response is late.
        if was_deleting || matches!(repair.step, RepairStep::DeleteHead(_)) {
            self.verifications.entry(slot).and_modify(super::Verification::restart);
            let replicas = self.replicas.iter_mut().filter(|(id, _)| id.0 == slot);
            replicas.for_each(|(_, replica)| replica.on_link_changed(env.ctx, env.slots));
        }
        self.charge(env.ctx, PassWork { cost, ..PassWork::default() }, true);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scan_continues_after_highest_channel_type() {
        for (id, next) in [("ab", "ac"), ("a\x7f", "b\0"), ("\x7f\x7f", "\u{80}"), ("\x7f", "\0\0")] {
            let step = skip_channel(ChannelKey { id: id.into(), kind: u8::MAX });
            let Some(RepairStep::Scan(VerifyCursor::Logs { from, .. })) = step else { panic!("scan ends at {id:?}") };
            assert_eq!(from, Some(ChannelKey { id: next.into(), kind: 0 }));
        }
    }
}
