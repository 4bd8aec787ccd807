//! Pushes a channel's committed messages to the slots of their recipients.
//!
//! A *delivery* is one message or stream event to distribute, and a *push* is a batch of deliveries. A *target* is one
//! slot with the recipients in that slot. Sending to a target needs *credit* from the target's shard, which provides
//! backpressure. The slot's leader accepts a push by adding it to the leader's *push queue*, and then sends an ack.
//!
//! The `distributed` watermark is the seq up to which every push queue has accepted the messages. *Transient* messages
//! are not stored and have seq 0. If a member list is too large to cache, each push reads it in pages, which is called
//! a *member scan*.
//!
//! This module contains the channel's outgoing queue and the code for a standalone node, where a push cannot fail. In a
//! cluster, `dispatch.rs` drains the same queue.

use super::hook_tasks::PendingHookTasks;
use super::pending::PendingPushes;
use super::recipients::{MemberScan, PushTargets, Recipients, group_by_slot, uids_size};
use super::{Channel, Channels};
use crate::ctx::{Ctx, LoadWaiter, RunKey};
use crate::error::StoreFault;
use crate::hook::offline;
use crate::ids::{ChannelKey, ShardAddr, channel, channel_type};
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{ChannelRef, Deliveries, Delivery, OfflineRecipients, Push, SendEvent, Work, WorkClass};
use crate::store::retention::Deletions;
use crate::store::{Family, Query, QueryResult, Record, keys};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// The placeholder channel of pushes that belong to no channel. It matches no real channel, because activation numbers
/// start at 1.
pub(super) const NO_CHANNEL: ChannelRef = ChannelRef { index: 0, activation: 0 };

/// A push that some of the recipients' push queues have not accepted yet.
#[derive(Clone, Debug)]
struct PushInFlight {
    id: u64,
    /// The highest seq in the push, or 0 if all its messages are transient.
    up_to: u64,
    /// Number of outstanding acks, plus one while a member scan is still sending pages.
    outstanding_acks: u32,
    /// The recipients reported as offline so far.
    offline: Option<Box<OfflineRecipients>>,
}

/// Progress of loading the *redelivery backlog*. The backlog consists of the entries that were appended before this
/// replica became the leader and that recipients may have missed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RedeliveryState {
    /// There is no backlog left to load.
    None,
    /// The backlog is being read. Newer messages wait.
    Loading,
    /// The read failed. The channel's timer retries it.
    LoadFailed,
}

/// A channel's messages and events that wait for distribution, and its pushes in flight.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct OutgoingQueue {
    /// Deliveries that have not been pushed yet.
    queue: VecDeque<Arc<Delivery>>,
    /// Pushes in flight on a standalone node, oldest first.
    pushes: VecDeque<PushInFlight>,
    next_push_id: u64,
    redelivery: RedeliveryState,
    /// `true` while the channel waits for push credit from a local shard.
    waiting_for_credit: bool,
    /// Hook tasks (rows that record pending hook events) that are not committed to the slot yet. `None` until the
    /// channel needs a hook task.
    pub hook_tasks: Option<Box<PendingHookTasks>>,
    /// The last seq of the redelivery backlog. This seq is fixed when redelivery starts. The backlog therefore never
    /// includes entries that this leader appends, even if a new epoch starts while the backlog is being read.
    redelivery_to: u64,
    /// The pushes in flight in a cluster, where `pushes` and `redelivery` are not used. `None` while no push is
    /// pending.
    pub pending: Option<Box<PendingPushes>>,
}

impl Default for OutgoingQueue {
    fn default() -> Self {
        let (queue, pushes) = (VecDeque::new(), VecDeque::new());
        Self {
            queue,
            pushes,
            next_push_id: 1,
            redelivery: RedeliveryState::None,
            waiting_for_credit: false,
            hook_tasks: None,
            redelivery_to: 0,
            pending: None,
        }
    }
}

impl OutgoingQueue {
    pub fn push(&mut self, delivery: Arc<Delivery>) {
        self.queue.push_back(delivery);
    }

    /// Returns the number of deliveries that have not been pushed yet.
    pub fn len(&self) -> usize {
        self.queue.len()
    }

    /// Returns `true` if nothing waits to be sent: there are no new deliveries, and no push must be resent to a slot.
    pub fn is_empty(&self) -> bool {
        self.queue.is_empty() && !self.pending.as_deref().is_some_and(PendingPushes::has_missed)
    }

    /// Returns `true` if every delivery has been pushed and accepted.
    pub fn is_drained(&self) -> bool {
        self.queue.is_empty()
            && self.pushes.is_empty()
            && self.pending.is_none()
            && self.redelivery == RedeliveryState::None
    }

    /// Drops all queued deliveries and pushes, for example on leadership loss. The next leader redelivers the stored
    /// messages.
    pub fn clear(&mut self) {
        self.queue.clear();
        self.hook_tasks = None;
        self.pending = None;
        self.pushes.clear();
        self.redelivery = RedeliveryState::None;
    }

    /// Returns `true` unless the channel waits for credit, for its redelivery backlog, or for hook tasks to be
    /// committed.
    pub fn can_push(&self) -> bool {
        !self.waiting_for_credit
            && self.redelivery == RedeliveryState::None
            && !self.hook_tasks.as_deref().is_some_and(PendingHookTasks::is_full)
    }

    /// Returns how many committed deliveries at the front of the queue have the same recipients and fit in one push.
    fn batch_len(&self, ctx: &Ctx, hw: u64) -> usize {
        let committed = self.queue.iter().take(ctx.config.page_sizes.push as usize).take_while(|d| d.record.seq <= hw);
        if ctx.has_mutant(Mutant::AudienceMessagePushedToAll) && self.next_with_audience().is_none() {
            return committed.count();
        }
        match self.next_with_audience() {
            Some(first) => committed.take_while(|d| d.record.viewers().eq(first.viewers())).count(),
            None => committed.take_while(|d| d.record.audience().is_empty()).count(),
        }
    }

    /// Returns the next message if it has an *audience*, that is, an explicit list of the users who may see it. Such a
    /// message goes to all users in its audience, whether or not they are members (semantics 4.11.7).
    pub fn next_with_audience(&self) -> Option<&Record> {
        self.queue.front().map(|d| &d.record).filter(|record| !record.audience().is_empty())
    }

    /// Like `batch_len`, but does not mix stored and transient deliveries, because only stored ones can be read again
    /// from the log.
    pub fn uniform_batch_len(&self, ctx: &Ctx, hw: u64) -> usize {
        let is_stored = self.queue.front().is_some_and(|d| d.record.seq > 0);
        self.queue.iter().take(self.batch_len(ctx, hw)).take_while(|d| (d.record.seq > 0) == is_stored).count()
    }

    pub fn take(&mut self, count: usize) -> Deliveries {
        self.queue.drain(..count).collect()
    }

    /// Makes the channel wait if push credit is missing for a target's shard on this node. Returns `true` if the
    /// channel is waiting.
    ///
    /// Missing credit for a shard on another node never blocks the channel. The push is sent to that shard later
    /// instead.
    pub fn wait_if_no_credit(&mut self, ctx: &mut Ctx, index: u32, targets: &PushTargets) -> bool {
        if let Some(blocked_shard) = local_shard_without_credit(ctx, targets) {
            self.waiting_for_credit = true;
            if ctx.has_mutant(Mutant::PushDroppedWithoutCredit) {
                return true;
            }
            ctx.wait_for_credit(blocked_shard, WorkClass::Push, RunKey::ChannelCredit(index));
        }
        self.waiting_for_credit
    }

    /// Moves `count` deliveries into a new push that expects `outstanding_acks` acks. Returns the push ID and the
    /// deliveries.
    fn start_push(&mut self, ctx: &Ctx, count: usize, outstanding_acks: u32) -> (u64, Deliveries) {
        let deliveries = self.take(count);
        // Transient deliveries have seq 0.
        let up_to = deliveries.iter().map(|d| d.record.seq).max().unwrap_or(0);
        let id = self.next_push_id;
        self.next_push_id += 1;
        let outstanding_acks = ctx.mutate(Mutant::DistributedOnSend, outstanding_acks, 0);
        self.pushes.push_back(PushInFlight { id, up_to, outstanding_acks, offline: None });
        (id, deliveries)
    }

    /// Records that one target accepted a push, or one page of it.
    fn on_accepted(&mut self, push_id: u64, offline: Option<Box<OfflineRecipients>>) {
        if let Some(p) = self.pushes.iter_mut().find(|p| p.id == push_id) {
            p.outstanding_acks = p.outstanding_acks.saturating_sub(1);
            OfflineRecipients::merge(&mut p.offline, offline);
        }
    }

    /// Removes and returns the oldest push if every push queue has accepted it.
    fn pop_accepted(&mut self) -> Option<PushInFlight> {
        self.pushes.pop_front_if(|p| p.outstanding_acks == 0)
    }

    /// Records that one page of a push was sent to `target_count` targets.
    fn add_page(&mut self, push_id: u64, target_count: usize, is_last_page: bool) {
        if let Some(p) = self.pushes.iter_mut().find(|p| p.id == push_id) {
            p.outstanding_acks += target_count as u32;
            // A member scan starts with a count of 1, so that the push cannot complete between pages. Remove that 1
            // after the last page.
            p.outstanding_acks = p.outstanding_acks.saturating_sub(u32::from(is_last_page));
        }
    }
}

impl Channels {
    /// Pushes committed messages as long as there is credit for the target shards.
    pub(super) fn distribute(&mut self, ctx: &mut Ctx, index: u32) {
        if !ctx.config.is_standalone() {
            return self.dispatch(ctx, index);
        }
        let channel = &mut self.slab[index as usize];
        while channel.outgoing.can_push() && channel.step_distribution(ctx, index) {}
    }

    /// Resumes distribution for a channel whose push credit has arrived.
    ///
    /// Always returns 1, so that the shard's run loop counts this call as one handled event.
    pub fn on_local_credit(&mut self, ctx: &mut Ctx, index: u32) -> usize {
        if let Some(channel) = self.slab.get_mut(index as usize) {
            channel.outgoing.waiting_for_credit = false;
            self.distribute(ctx, index);
        }
        1
    }

    /// Handles the ack of one target for a push on a standalone node. `offline` lists the recipients that were offline.
    pub fn on_push_accepted(
        &mut self,
        ctx: &mut Ctx,
        channel_ref: ChannelRef,
        push_id: u64,
        offline: Option<Box<OfflineRecipients>>,
    ) {
        if channel_ref == NO_CHANNEL {
            return on_accepted_without_channel(ctx, push_id, offline);
        }
        let Some(channel) = self.get(channel_ref.index, channel_ref.activation) else {
            return;
        };
        channel.outgoing.on_accepted(push_id, offline);
        channel.advance_distributed(ctx, channel_ref.index);
    }

    /// Queues a loaded page of the redelivery backlog, and starts loading the next page if there is one.
    ///
    /// `results` is `None` if the read failed. A corrupt row stops the channel; other failures are retried.
    pub fn on_redelivery_loaded(
        &mut self,
        ctx: &mut Ctx,
        index: u32,
        replica_instance: u64,
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(channel) =
            self.get_by_instance(index, replica_instance).filter(|c| c.outgoing.redelivery == RedeliveryState::Loading)
        else {
            return;
        };
        let last_seq = channel.outgoing.redelivery_to;
        let fault = QueryResult::fault(results.as_deref());
        let records = decode_records(results);
        // Retry the read if possible, because stopping the channel would drop its outgoing queue. Only that queue
        // records which connection sent each newer message. Without it, those messages would also be pushed to the
        // connections that sent them.
        let is_retryable = fault != StoreFault::Corrupt;
        let is_retryable = ctx.mutate(Mutant::RedeliveryReadErrorStopsChannel, is_retryable, false);
        if records.is_none() && is_retryable {
            channel.outgoing.redelivery = RedeliveryState::LoadFailed;
            channel.retry_at = channel.retry_at.min(ctx.now.mono + limits::READ_RETRY_INTERVAL);
            return channel.arm(ctx, index);
        }
        let Some(records) = records else { return self.stop(ctx, index, Some(fault)) };
        // Newer messages may have been committed in the meantime. Insert the backlog before them.
        let insert_at = channel.outgoing.queue.iter().take_while(|d| d.redelivered).count();
        let mut next_seq = last_seq + 1;
        for (position, record) in (insert_at..).zip(records.into_iter().filter(|r| r.seq <= last_seq)) {
            next_seq = record.seq + 1;
            let delivery = Delivery { redelivered: true, ..Delivery::message(channel.key.clone(), record, None) };
            channel.outgoing.queue.insert(position, Arc::new(delivery));
        }
        if ctx.has_mutant(Mutant::RedeliveryPageSkipsFirst) && next_seq <= last_seq && next_seq > 1 {
            next_seq += 1;
        }
        if next_seq <= last_seq {
            return channel.load_redelivery(ctx, index, next_seq);
        }
        channel.outgoing.redelivery = RedeliveryState::None;
        channel.schedule(ctx, index);
    }
}

/// Decodes the results of [`Channel::push_queries`]. A deleted message becomes a tombstone, which lets the push advance
/// `distributed` but is not written to any client. Seqs that a restore skipped or omitted have no row, so the result
/// can have gaps. Returns `None` if the read failed or a row is corrupt.
pub(super) fn decode_records(results: Option<Vec<QueryResult>>) -> Option<Vec<Record>> {
    let mut results = results?.into_iter();
    let (rows, _) = results.next()?.into_page().ok()?;
    let deletions = results.next().map(|row| QueryResult::decode_row::<Deletions>(Some(row))).transpose().ok()?;
    let deleted = deletions.flatten().map(|row| row.seqs).unwrap_or_default();
    let decode = |(key, row): &(Bytes, Bytes)| {
        let record = Record::decode(keys::parse_log_seq(key)?, row).ok()?;
        Some(if deleted.contains(record.seq) { Record::tombstone(record.seq, record.epoch) } else { record })
    };
    rows.iter().map(decode).collect()
}

fn local_shard_without_credit(ctx: &Ctx, targets: &PushTargets) -> Option<ShardAddr> {
    let mut shards = targets.iter().map(|(slot, _)| ctx.slot_leader(*slot).shard);
    shards.find(|to| !ctx.has_credit(*to, WorkClass::Push) && ctx.is_local(*to))
}

/// Pushes a transient command (a message for the client application, not for the user) to exactly the users in `uids`.
/// The command belongs to no channel (semantics 4.11.4).
///
/// Returns `RATE_LIMIT` if the shard's queue of such commands is full or there is no push credit for a local target
/// shard. Otherwise returns `SUCCESS`.
pub fn push_to_users(ctx: &mut Ctx, uids: &[Text], event: &mut SendEvent) -> ReasonCode {
    let targets = group_by_slot(ctx, uids.iter().map(|u| &**u));
    let full = ctx.hook_sources.unsent_pushes.len() >= limits::OUTGOING_ENTRIES_MAX
        || ctx.hook_sources.unsent_push_bytes >= limits::UNSENT_PUSH_BYTES_MAX;
    if full || local_shard_without_credit(ctx, &targets).is_some() {
        ctx.counters.queue_refusals += 1;
        return ReasonCode::RATE_LIMIT;
    }
    let channel = ChannelKey { id: Text::from(channel::ONLINE_CMD), kind: channel_type::TEMP };
    let record = event.take_record(ctx.now.wall, ctx.steady_ms());
    let delivery = Arc::new(Delivery::message(channel, record, None));
    if !ctx.config.is_standalone() {
        ctx.hook_sources.unsent_push_bytes += uids_size(uids) + delivery.size() as usize;
        ctx.hook_sources.unsent_pushes.push_back((uids.to_vec(), delivery));
        ctx.run_queue.push_back(RunKey::PushesWithoutChannel);
        return ReasonCode::SUCCESS;
    }
    let push_id = event.message_id as u64;
    ctx.hook_sources.without_channel.insert(push_id, (targets.len(), None));
    send_push(ctx, &targets, NO_CHANNEL, push_id, &smallvec::smallvec![delivery]);
    ReasonCode::SUCCESS
}

fn on_accepted_without_channel(ctx: &mut Ctx, push_id: u64, offline: Option<Box<OfflineRecipients>>) {
    let Some((remaining, merged)) = ctx.hook_sources.without_channel.get_mut(&push_id) else { return };
    OfflineRecipients::merge(merged, offline);
    *remaining -= 1;
    if *remaining == 0
        && let Some((_, Some(merged))) = ctx.hook_sources.without_channel.remove(&push_id)
    {
        // The push belongs to no channel, so the channel generation is 0.
        offline::report(ctx, &merged, 0);
    }
}

fn send_push(ctx: &mut Ctx, targets: &PushTargets, from: ChannelRef, push_id: u64, deliveries: &Deliveries) {
    for (slot, uids) in targets {
        let (reply_to, uids, deliveries) = (ctx.local_address(from), uids.clone(), deliveries.clone());
        ctx.send_work(
            ctx.slot_leader(*slot).shard,
            Work::Push(Box::new(Push { reply_to, number: push_id, uids, deliveries })),
        );
    }
}

impl Channel {
    /// Starts redelivering the entries above `distributed` that were appended before this replica became the leader.
    pub(super) fn start_redelivery(&mut self, ctx: &mut Ctx, index: u32) {
        if ctx.has_mutant(Mutant::RedeliverySkipped) {
            return;
        }
        if self.distributed() < self.last_seq() {
            self.outgoing.redelivery_to = self.group.as_ref().and_then(|g| g.marker_index()).unwrap_or(0);
            if !ctx.config.is_standalone() {
                let seqs = self.distributed() + 1..self.outgoing.redelivery_to + 1;
                if !seqs.is_empty() {
                    self.outgoing.pending.get_or_insert_default().add_redelivery(ctx, seqs);
                }
                return;
            }
            self.outgoing.redelivery = RedeliveryState::Loading;
            self.load_redelivery(ctx, index, self.distributed() + 1);
        }
    }

    /// Retries a failed read of the redelivery backlog, starting after the last loaded message.
    pub(super) fn retry_redelivery(&mut self, ctx: &mut Ctx, index: u32) {
        if self.outgoing.redelivery == RedeliveryState::LoadFailed {
            self.outgoing.redelivery = RedeliveryState::Loading;
            let last_loaded = self.outgoing.queue.iter().take_while(|d| d.redelivered).last();
            self.load_redelivery(ctx, index, last_loaded.map_or(self.distributed(), |d| d.record.seq) + 1);
        }
    }

    fn load_redelivery(&self, ctx: &mut Ctx, index: u32, from: u64) {
        let page = self.log_query(from, self.last_seq(), ctx.config.page_sizes.log, limits::APPEND_BYTES_MAX);
        ctx.load(LoadWaiter::ChannelRedelivery(index, self.replica_instance), self.push_queries(page));
    }

    /// Returns the queries that load a `page` of the log for a push: the page, and the deleted seqs if there are any.
    pub(super) fn push_queries(&self, page: Query) -> Vec<Query> {
        let deletions =
            || Query::Get { family: Family::Meta, key: keys::deletions(self.slot, self.head.row().generation) };
        core::iter::once(page).chain(self.head.has_deletions().then(deletions)).collect()
    }

    /// Sends one push. During a member scan, sends to one page of members. Returns `false` if nothing more can be sent
    /// now.
    fn step_distribution(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        if self.members.is_scanning() {
            return self.step_member_scan(ctx, index);
        }
        let count = self.outgoing.batch_len(ctx, self.hw());
        if count == 0 {
            return false;
        }
        let targets = match (self.outgoing.next_with_audience(), self.members.recipients()) {
            (Some(record), _) => group_by_slot(ctx, record.viewers()),
            (None, Recipients::Loading) => return false,
            (None, Recipients::Unknown) => {
                self.members.load(ctx, (self.slot, &self.key), index, &self.policy);
                return false;
            }
            (None, Recipients::Cached(targets, _)) => targets.clone(),
            (None, Recipients::TooMany) => {
                // Start with one outstanding ack, so that the push cannot complete before its last page (see
                // `add_page`).
                let (push_id, deliveries) = self.outgoing.start_push(ctx, count, 1);
                self.members.start_scan(push_id, deliveries, &self.policy);
                self.members.load_next_page(ctx, (self.slot, &self.key), index);
                return false;
            }
        };
        if self.outgoing.wait_if_no_credit(ctx, index, &targets) {
            if ctx.has_mutant(Mutant::PushDroppedWithoutCredit) {
                self.outgoing.queue.drain(..count);
                self.outgoing.waiting_for_credit = false;
                return true;
            }
            return false;
        }
        let (push_id, deliveries) = self.outgoing.start_push(ctx, count, targets.len() as u32);
        send_push(ctx, &targets, self.to_ref(index), push_id, &deliveries);
        // A push without targets gets no ack, so it is already complete.
        self.advance_distributed(ctx, index);
        true
    }

    /// Sends the current push to the loaded page of members and starts loading the next page. Returns `true` if the
    /// push is finished.
    fn step_member_scan(&mut self, ctx: &mut Ctx, index: u32) -> bool {
        let Some(targets) = self.members.scan_mut().and_then(MemberScan::take_page) else { return false };
        if self.outgoing.wait_if_no_credit(ctx, index, &targets) {
            if ctx.has_mutant(Mutant::PageLostWithoutCredit) {
                return false;
            }
            if let Some(scan) = self.members.scan_mut() {
                scan.restore_page(targets);
            }
            return false;
        }
        let channel_ref = self.to_ref(index);
        let Some(scan) = self.members.scan_mut() else { return false };
        let (push_id, is_last_page) = (scan.push_id(), scan.is_last_page());
        send_push(ctx, &targets, channel_ref, push_id, scan.deliveries());
        self.outgoing.add_page(push_id, targets.len(), is_last_page);
        if is_last_page {
            self.members.end_scan();
            self.advance_distributed(ctx, index);
            return true;
        }
        self.members.load_next_page(ctx, (self.slot, &self.key), index);
        false
    }

    fn advance_distributed(&mut self, ctx: &mut Ctx, index: u32) {
        while let Some(push) = self.outgoing.pop_accepted() {
            let tasks = push.offline.map(|offline| offline::report(ctx, &offline, self.head.row().generation));
            self.on_accepted_by_all(ctx, index, push.up_to, tasks.unwrap_or_default());
        }
    }
}
