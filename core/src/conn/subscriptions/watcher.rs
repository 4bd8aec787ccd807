//! Follows one channel for all subscribers of this shard.
//!
//! A watcher has at most one request in flight, and repeats these steps:
//!
//! 1. It fetches the deliveries that the channel authority has queued in its *watch*.
//! 2. If the watch or a subscriber is new, it reads the end of the log.
//! 3. It authorizes the new subscribers, or all subscribers if the permissions may have changed.
//! 4. It writes the deliveries. Stored messages that the watch did not have are read from the log.
//!
//! Step 4 writes only messages that were committed before step 3. A user who has lost access therefore gets no later
//! message. Step 4 also waits at a subscriber who may have missed a kick, until that session is confirmed or closed.
//! For a user's command, it waits until it knows whether the subscriber has blocked that user (`blocks.rs`).

use super::blocks::{BlockCache, BlockChecks, blockable_sender};
use super::subscriber::{Subscriber, SubscriberState};
use super::{Subscriptions, limits};
use crate::conn::presence::OwnerPresence;
use crate::conn::{ConnRun, ConnTimer, Conns};
use crate::ctx::{Ctx, TimerState};
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnId, slot_of};
use crate::limits::RECIPIENTS_PER_RATE_UNIT;
use crate::map::BTreeMap;
use crate::pusher::BlockVerdict;
use crate::route::Route;
use crate::router::Router;
use crate::shard_msg::watch::{WatchBatch, WatchCursor, WatchOp, WatchRequest, WatchResponse};
use crate::shard_msg::{
    ContactMetadata, Delivery, Notification, ReadJob, ReadKind, ReadResponse, Reader, ShardRequest,
};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// The event that lets a watcher continue.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Wait {
    /// The watcher's turn in the run queue.
    Turn,
    /// A lease from the leader of the next subscriber's slot, or the end of that subscriber's session.
    Lease,
    /// The results of the checks whether the next subscribers have blocked the sender of a command.
    Blocks,
    /// The response to a fetch.
    Batch,
    /// The end of the log.
    End,
    /// The authorization of these connections.
    Reasons(Vec<ConnId>),
    /// A page of the missed messages up to this seq.
    Page(u64),
    /// The end of the delay after a failed request.
    Retry,
}

/// The work for one delivery and one page of subscribers.
struct Writes {
    delivery: Arc<Delivery>,
    /// The connections that get the delivery.
    conns: Vec<ConnId>,
    /// The connections to close, because a stored command is [`BlockVerdict::Unreadable`] for them.
    to_close: Vec<ConnId>,
    /// The number of events that this work counts as.
    events: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Watcher {
    id: u64,
    pub channel: ChannelKey,
    pub subscribers: BTreeMap<ConnId, Subscriber>,
    /// `None` while the watcher is idle.
    wait: Option<Wait>,
    /// When the current request was first sent. `None` if the last request succeeded.
    requested_at: Option<Instant>,
    timer: TimerState,
    cursor: Option<WatchCursor>,
    /// The route of the channel's slot at the last fetch.
    route: Route,
    needs_fetch: bool,
    needs_end: bool,
    /// Whether the last fetch started a new watch.
    is_new_watch: bool,
    /// The connections that have subscribed since the last fetch.
    joining: Vec<ConnId>,
    /// The connections to authorize before the next delivery.
    to_authorize: Vec<ConnId>,
    /// The seq up to which the stored messages have been added to `ready`.
    position: u64,
    /// The seq that `position` must reach before the next fetch.
    target: u64,
    /// The fetched deliveries. Messages may be missing before and between them.
    fetched: VecDeque<Arc<Delivery>>,
    /// The deliveries to write.
    ready: VecDeque<Arc<Delivery>>,
    /// The lowest connection id that has not been offered the first delivery of `ready`.
    next_conn: ConnId,
    /// The latest checks for the first delivery of `ready`.
    block_checks: BlockChecks,
}

impl Watcher {
    pub fn new(id: u64, channel: ChannelKey) -> Self {
        Self {
            id,
            channel,
            subscribers: BTreeMap::new(),
            wait: None,
            requested_at: None,
            timer: TimerState::default(),
            cursor: None,
            route: Route::default(),
            needs_fetch: false,
            needs_end: false,
            is_new_watch: false,
            joining: Vec::new(),
            to_authorize: Vec::new(),
            position: 0,
            target: 0,
            fetched: VecDeque::new(),
            ready: VecDeque::new(),
            next_conn: ConnId(0),
            block_checks: BlockChecks::default(),
        }
    }

    pub fn add(&mut self, ctx: &mut Ctx, conn: ConnId, subscriber: Subscriber) {
        self.subscribers.insert(conn, subscriber);
        self.joining.push(conn);
        self.fetch_soon(ctx);
    }

    pub fn cancel_timer(&mut self, ctx: &mut Ctx) {
        ctx.arm(ConnTimer::Watcher(self.id), &mut self.timer, Instant::NEVER);
    }

    fn fetch_soon(&mut self, ctx: &mut Ctx) {
        self.needs_fetch = true;
        if self.wait.is_none() {
            self.schedule(ctx);
        }
    }

    fn schedule(&mut self, ctx: &mut Ctx) {
        self.wait = Some(Wait::Turn);
        ctx.run_queue.push_back(ConnRun::Watcher(self.id));
    }

    fn current_route(&self, ctx: &Router) -> Route {
        ctx.routes().get(slot_of(&self.channel.id, ctx.config.slots))
    }

    /// Sends the next request. Sends none if deliveries can be written now, or if there is nothing to do.
    fn advance(&mut self, ctx: &mut Router) {
        if self.needs_end {
            return self.read(ctx, Wait::End, ReadKind::END);
        }
        if !self.to_authorize.is_empty() {
            let page = WatchOp::UIDS_MAX.min(ctx.config.page_sizes.members as usize);
            let conns = self.to_authorize.split_off(self.to_authorize.len().saturating_sub(page));
            let with_uid = |conn: ConnId| Some((conn, self.subscribers.get(&conn)?.uid.clone()));
            let (conns, uids) = conns.into_iter().filter_map(with_uid).unzip();
            return self.request(ctx, Wait::Reasons(conns), WatchOp::Authorize(uids));
        }
        while let Some(delivery) = self.fetched.pop_front_if(|d| d.seq().saturating_sub(1) <= self.position) {
            if !(1..=self.position).contains(&delivery.seq()) {
                self.enqueue(delivery);
            }
        }
        if !self.ready.is_empty() {
            return;
        }
        let missed_to = self.fetched.front().map_or(self.target, |delivery| delivery.seq() - 1);
        if self.position < missed_to {
            let start = self.position + 1;
            let end = missed_to.saturating_add(1);
            let limit = u64::from(ctx.config.page_sizes.catch_up);
            let window = ReadKind::Window { start, end, limit, pull_up: true, bytes: limits::PAGE_BYTES };
            self.read(ctx, Wait::Page(missed_to), window);
        } else if core::mem::take(&mut self.needs_fetch) {
            self.route = self.current_route(ctx);
            self.ready = VecDeque::new();
            let fetch = WatchOp::Fetch { owner: ctx.me(), cursor: self.cursor };
            self.request(ctx, Wait::Batch, fetch);
        }
    }

    fn enqueue(&mut self, delivery: Arc<Delivery>) {
        self.position = self.position.max(delivery.seq());
        // The push delivers a message with an audience, also to users who are not members.
        if delivery.audience().is_empty() {
            self.ready.push_back(delivery);
        }
    }

    fn request(&mut self, ctx: &mut Router, wait: Wait, op: WatchOp) {
        let request = WatchRequest { reply_to: ctx.local_address(self.id), channel: self.channel.clone(), op };
        self.send(ctx, wait, ShardRequest::Watch(Box::new(request)));
    }

    fn read(&mut self, ctx: &mut Router, wait: Wait, kind: ReadKind) {
        let reply_to = ctx.local_address(Reader::Watcher { watcher: self.id });
        let channel = self.channel.clone();
        let job = ReadJob::new(reply_to, channel, kind);
        self.send(ctx, wait, ShardRequest::Read(Box::new(job)));
    }

    fn send(&mut self, ctx: &mut Router, wait: Wait, request: ShardRequest) {
        self.wait = Some(wait);
        self.requested_at.get_or_insert(ctx.now.mono);
        ctx.send_to_leader(ctx.leader_for_key(&self.channel.id), request);
    }

    fn on_success(&mut self, ctx: &mut Ctx) {
        self.requested_at = None;
        self.schedule(ctx);
    }

    fn on_batch(&mut self, ctx: &mut Ctx, batch: WatchBatch) {
        ctx.counters.conn.subscription_resyncs += u64::from(batch.is_new && self.cursor.is_some());
        self.cursor = Some(batch.cursor);
        self.is_new_watch = batch.is_new;
        // A new leader pushes the messages of its predecessor without queuing them in the watch.
        self.target = self.target.max(batch.distributed);
        self.fetched = batch.deliveries.into_iter().collect();
        self.needs_end = batch.is_new || !self.joining.is_empty();
        self.to_authorize = core::mem::take(&mut self.joining);
        for conn in &self.to_authorize {
            self.subscribers.entry(*conn).and_modify(|subscriber| subscriber.state = SubscriberState::Authorizing);
        }
        if batch.is_new || batch.permissions_changed {
            self.to_authorize = self.subscribers.keys().copied().collect();
        }
        ctx.arm_by(ConnTimer::Watcher(self.id), &mut self.timer, ctx.now.mono + limits::RENEW_INTERVAL);
    }

    fn on_end(&mut self, last_seq: u64) {
        self.needs_end = false;
        for conn in &self.to_authorize {
            let subscriber = self.subscribers.get_mut(conn).filter(|s| s.state == SubscriberState::Authorizing);
            subscriber.into_iter().for_each(|subscriber| subscriber.start_after(last_seq));
        }
        if self.subscribers.values().all(|subscriber| subscriber.state != SubscriberState::Active) {
            self.position = self.position.max(last_seq);
        } else if self.is_new_watch {
            self.target = self.target.max(last_seq);
        }
    }

    fn on_page(&mut self, missed_to: u64, response: ReadResponse) {
        if response.records.is_empty() {
            // The remaining messages are deleted or have expired.
            self.position = missed_to;
        }
        for record in response.records {
            self.enqueue(Arc::new(Delivery::message(self.channel.clone(), record, None)));
        }
    }

    /// Offers the first ready delivery to the next page of subscribers.
    fn next_writes(&mut self, ctx: &mut Router, presence: &OwnerPresence, blocks: &mut BlockCache) -> Option<Writes> {
        let delivery = Arc::clone(self.ready.front()?);
        let cost = crate::pusher::delivery_events(&delivery);
        let sender = blockable_sender(ctx, &delivery).cloned();
        let mut writes = Writes { delivery, conns: Vec::new(), to_close: Vec::new(), events: 0 };
        let seq = writes.delivery.seq();
        for (conn, subscriber) in self.subscribers.range_mut(self.next_conn..) {
            self.next_conn = *conn;
            if writes.events >= ctx.config.page_sizes.drain as usize {
                return Some(writes);
            }
            writes.events += cost;
            let is_active = subscriber.state == SubscriberState::Active;
            if is_active && presence.may_have_missed_kick(ctx, subscriber.slot, *conn) {
                self.wait = Some(Wait::Lease);
                return Some(writes);
            }
            let mut verdict = BlockVerdict::Allowed;
            if let Some(sender) = sender.as_ref().filter(|_| is_active) {
                let known = self.block_checks.verdict(ctx, blocks, (&subscriber.uid, subscriber.slot), sender);
                let Some(known) = known else {
                    self.check_blocks(ctx, blocks, (&writes.delivery, sender));
                    return Some(writes);
                };
                verdict = known;
            }
            if subscriber.accept_watched(seq) && writes.delivery.origin != Some(ctx.local_address(*conn)) {
                match verdict {
                    BlockVerdict::Allowed => writes.conns.push(*conn),
                    BlockVerdict::Unreadable if seq > 0 => writes.to_close.push(*conn),
                    BlockVerdict::Unreadable | BlockVerdict::Blocked => {}
                }
            }
        }
        self.finish_delivery(ctx, &writes.delivery);
        Some(writes)
    }

    /// Checks whether the subscribers from `next_conn` have blocked the sender of `command`.
    fn check_blocks(&mut self, ctx: &mut Router, blocks: &mut BlockCache, command: (&Delivery, &Text)) {
        let subscribers = self.subscribers.range(self.next_conn..).map(|(_, next)| (&next.uid, next.slot));
        self.block_checks = self.block_checks.start_next(ctx, blocks, self.id, command, subscribers);
        self.wait = Some(Wait::Blocks);
    }

    /// Removes `delivery`, the first of `ready`, after it was offered to all subscribers.
    fn finish_delivery(&mut self, ctx: &mut Router, delivery: &Delivery) {
        self.ready.pop_front();
        self.next_conn = ConnId(0);
        self.block_checks = BlockChecks::default();
        // Subscribers count toward the sender's rate limit, as online members do.
        let cost = ctx.config.user_limits.delivery_cost(delivery.payload_len());
        let count = (self.subscribers.len() as u32).saturating_mul(cost);
        if let Some(conn) = delivery.origin.filter(|c| c.id.call().is_none() && count >= RECIPIENTS_PER_RATE_UNIT)
            && let Some(record) = delivery.record()
        {
            let uid = record.from_uid.clone();
            ctx.notify(ctx.leader_for_key(&uid).shard, Notification::FanOut { conn, uid, count });
        }
    }
}

impl Subscriptions {
    /// Makes the watcher `id` fetch, because its watch has changed.
    pub fn on_watch_ready(&mut self, ctx: &mut Ctx, id: u64) {
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.fetch_soon(ctx);
        }
    }

    /// Handles the result of the check with this `index` of the watcher `id`.
    pub fn on_block_checked(&mut self, ctx: &mut Ctx, (id, index): (u64, u32), sender: &Text, result: ContactMetadata) {
        self.blocks.on_response();
        let Some(watcher) = self.watchers.get_mut(&id).filter(|watcher| watcher.wait == Some(Wait::Blocks)) else {
            return;
        };
        watcher.block_checks.on_checked(ctx.now.mono, &mut self.blocks, index, sender, result);
        if watcher.block_checks.is_complete() {
            watcher.schedule(ctx);
        } else if !watcher.block_checks.is_in_flight() {
            watcher.wait = Some(Wait::Retry);
            ctx.arm(ConnTimer::Watcher(id), &mut watcher.timer, ctx.now.mono + limits::RETRY_DELAY);
        }
    }

    /// Renews the watch of the watcher `id`, or repeats its failed request.
    pub(in crate::conn) fn on_timer(&mut self, ctx: &mut Ctx, id: u64) {
        if let Some(watcher) = self.watchers.get_mut(&id) {
            watcher.timer.mark_fired();
            watcher.wait.take_if(|wait| *wait == Wait::Retry);
            watcher.fetch_soon(ctx);
        }
    }

    /// Makes the watchers fetch whose leader has changed or whose link was lost, because no notification will come.
    pub fn on_routes_changed(&mut self, ctx: &mut Router) {
        for watcher in self.watchers.values_mut() {
            if watcher.route != watcher.current_route(ctx) {
                watcher.fetch_soon(ctx);
            }
        }
    }
}

impl Conns {
    /// Runs one step of the watcher `id`, and returns the number of processed events.
    pub(in crate::conn) fn run_watcher(&mut self, ctx: &mut Router, id: u64) -> usize {
        let Some(watcher) = self.subscriptions.watchers.get_mut(&id) else { return 0 };
        watcher.wait = None;
        watcher.advance(ctx);
        let Some(writes) = watcher.next_writes(ctx, &self.presence, &mut self.subscriptions.blocks) else { return 1 };
        match watcher.wait {
            Some(Wait::Lease) => ctx.wait_for_lease(ConnRun::Watcher(id)),
            Some(Wait::Blocks) => {}
            _ => watcher.schedule(ctx),
        }
        ctx.counters.conn.subscription_deliveries += writes.conns.len() as u64;
        for conn in writes.conns {
            self.deliver_or_withhold(ctx, conn, &writes.delivery, false);
        }
        for conn in writes.to_close {
            ctx.counters.conn.lagging_unreadable += 1;
            self.close(ctx, conn, CloseReason::Lagging);
        }
        writes.events
    }

    /// Handles the response to a fetch or an authorization of the watcher `id`.
    pub fn on_watch_response(&mut self, ctx: &mut Router, id: u64, response: WatchResponse) {
        let Some(watcher) = self.subscriptions.watchers.get_mut(&id) else { return };
        let mut decisions = Vec::new();
        match (&watcher.wait, response) {
            (Some(Wait::Batch), WatchResponse::Batch(batch)) => watcher.on_batch(ctx, batch),
            (Some(Wait::Reasons(conns)), WatchResponse::Reasons(reasons)) if conns.len() == reasons.len() => {
                // A connection that has subscribed again in the meantime waits for the next round.
                let is_current =
                    |conn: &ConnId| watcher.subscribers.get(conn).is_some_and(|s| s.state != SubscriberState::Joining);
                decisions.extend(conns.iter().copied().zip(reasons).filter(|(conn, _)| is_current(conn)));
            }
            _ => return self.on_watcher_failed(ctx, id),
        }
        watcher.on_success(ctx);
        for (conn, reason) in decisions {
            self.decide_subscription(ctx, conn, id, reason);
        }
    }

    /// Handles the response to a log read of the watcher `id`.
    pub fn on_watcher_read(&mut self, ctx: &mut Router, id: u64, response: ReadResponse) {
        let Some(watcher) = self.subscriptions.watchers.get_mut(&id) else { return };
        match watcher.wait {
            Some(Wait::End) if response.result.is_ok() => watcher.on_end(response.last),
            Some(Wait::Page(missed_to)) if response.result.is_ok() => watcher.on_page(missed_to, response),
            _ => return self.on_watcher_failed(ctx, id),
        }
        watcher.on_success(ctx);
    }

    /// Schedules the retry of a failed request, and informs the clients if the request has been failing for too long.
    fn on_watcher_failed(&mut self, ctx: &mut Router, id: u64) {
        let Some(watcher) = self.subscriptions.watchers.get_mut(&id) else { return };
        if let Some(Wait::Reasons(conns)) = watcher.wait.replace(Wait::Retry) {
            watcher.to_authorize.extend(conns);
        }
        let now = ctx.now.mono;
        ctx.arm(ConnTimer::Watcher(id), &mut watcher.timer, now + limits::RETRY_DELAY);
        let Some(since) = watcher.requested_at.filter(|since| *since + limits::SUB_TIMEOUT <= now) else { return };
        watcher.joining.clear();
        let states: Vec<_> = watcher.subscribers.iter().map(|(conn, subscriber)| (*conn, subscriber.state)).collect();
        for (conn, state) in states {
            if state != SubscriberState::Active {
                self.decide_subscription(ctx, conn, id, ReasonCode::SYSTEM_ERROR);
            } else if since + limits::STALL_TIMEOUT <= now {
                // SDKs subscribe again after a reconnect, but not after a SUBACK.
                ctx.counters.conn.lagging_unreadable += 1;
                self.close(ctx, conn, CloseReason::Lagging);
            }
        }
    }
}
