//! The dispatcher for one feed on one shard. A *feed* delivers one kind of hook event to one hook receiver, such as a
//! webhook. A single event is an *item*, and a *hook task* records a range of pending items.
//!
//! The dispatcher finds the feed's hook tasks, reads their items, and batches the items into calls to the receiver.
//! [`super::outcome`] handles the results of the calls.
//!
//! An item that fails as the only item of a call is a *poison candidate*. It is retried alone, in calls named *probes*.
//! All other calls are *regular* calls.

use super::HookRun;
use super::backoff::CallThrottle;
use super::limits;
use super::safety::ItemMonitor;
use super::scan::TableScanner;
use super::task_read::{is_expired, is_final, task_items, task_read};
use super::task_state::{TaskSource, TaskTable, item_bytes};
use super::task_updates::TaskUpdates;
use crate::api::hooks::{FeedState, HookCall, HookItem, HookPayload};
use crate::config::FeedConfig;
use crate::ctx::Ctx;
use crate::error::{Refusal, StoreFault};
use crate::ids::{FeedKind, HookId, SlotId};
use crate::instrument::SimOnly;
use crate::map::BTreeMap;
use crate::observation::Observation;
use crate::router::Router;
use crate::shard_msg::{ReadResponse, Reader, ShardRequest};
use crate::slot::Slots;
use crate::store::QueryResult;
use crate::store::hooks::{DeadLetterCause, HookTask};
use crate::store::keys::table;
use crate::store::rows::RowFormat;
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::time::Duration;
use wukong_proto::Text;

/// A call to the receiver that is in flight.
#[derive(Clone, Debug)]
pub(super) struct NotifyCall {
    /// The contents of the call, as (task ID, item count). The call contains that many items from the front of each
    /// task.
    pub parts: Vec<(u64, usize)>,
    pub started_at: Instant,
    /// Value of `CallThrottle::accepted_at` when the call started.
    pub accepted_at: Instant,
    /// Whether the call retries a poison candidate. A probe does not count toward the concurrency limit.
    pub is_probe: bool,
}

/// A channel log read that is in flight.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    task_id: u64,
    item_count: usize,
    started_at: Instant,
    is_probe: bool,
}

/// Delivers the hook tasks of one feed for the slots that this shard leads.
#[derive(Clone, Debug)]
pub(super) struct HookDispatcher {
    pub config: FeedConfig,
    /// Whether the feed is in the current configuration.
    pub enabled: bool,
    pub tasks: TaskTable,
    pub throttle: CallThrottle,
    pub calls: BTreeMap<HookId, NotifyCall>,
    /// The error of the last call, or empty if the call succeeded.
    pub error: Text,
    /// Creation time of the dispatcher. For up to `HOOK_STARTUP_GRACE` after this time, no item of a stored task is
    /// abandoned because of its age. The receiver may still be starting too.
    pub started_at: Instant,
    /// Earliest time for the next `ReceiverHealthy` notification to the other shards.
    pub next_health_report_at: Instant,
    reads: BTreeMap<u64, PendingRead>,
    last_read_id: u64,
    /// Whether a read of the newest task in the read queues has been started since the last regular call. Used only
    /// while [`CallThrottle::newest_first`] is set.
    has_read_newest: bool,
    /// The time until which the next call may wait for more items. Set after a large call on a `FeedKind::Stored` feed,
    /// so that the few messages that did not fit into that call can share a call with later messages.
    fill_deadline: Instant,
    /// Loads the hook tasks that are on disk but not in memory.
    task_scan: TableScanner,
    /// The size in bytes of the offline tasks that were left on disk when they were created, and are not loaded yet.
    backlog_bytes: usize,
    /// For a status feed, finds connections that an earlier slot leader reported as online and that have closed since.
    reported_conns_scan: TableScanner,
    pub monitor: SimOnly<ItemMonitor>,
}

impl HookDispatcher {
    pub fn new(ctx: &Ctx, config: &FeedConfig) -> Self {
        Self {
            config: config.clone(),
            enabled: true,
            tasks: TaskTable::default(),
            throttle: CallThrottle::default(),
            calls: BTreeMap::new(),
            error: Text::EMPTY,
            started_at: ctx.now.mono,
            next_health_report_at: ctx.now.mono,
            reads: BTreeMap::new(),
            last_read_id: 0,
            has_read_newest: false,
            fill_deadline: ctx.now.mono,
            task_scan: TableScanner::default(),
            backlog_bytes: 0,
            reported_conns_scan: TableScanner::default(),
            monitor: SimOnly::default(),
        }
    }

    /// Starts loading the hook tasks of a slot that this shard now leads.
    pub fn on_leadership_won(&mut self, ctx: &Router, updates: &mut TaskUpdates, users: &Users, slot: SlotId) {
        self.task_scan.request_scan(slot);
        if users.is_rebuilt(slot) {
            self.on_presence_rebuilt(ctx, updates, users, slot);
        }
    }

    /// Reconciles a status feed, which reports logins and disconnects, with the open connections of the users in
    /// `slot`. Called once this shard, as the slot's new leader, has rebuilt its registry of those connections.
    ///
    /// First, the open connections are recorded under the new leader's epoch. Then a scan finds the connections that
    /// are still recorded under an older epoch, and reports them as closed.
    pub fn on_presence_rebuilt(&mut self, ctx: &Router, updates: &mut TaskUpdates, users: &Users, slot: SlotId) {
        if self.config.feed.kind == FeedKind::Status {
            for uid in users.uids_of_slot(slot) {
                let conns = users.online_conns(uid).map(|p| (p.conn, p.device_flag)).collect();
                updates.add_status_resync(ctx, self.config.feed.to, uid.clone(), conns);
            }
            self.reported_conns_scan.request_scan(slot);
        }
    }

    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.task_scan.on_leadership_lost(slot);
        self.reported_conns_scan.on_leadership_lost(slot);
        self.tasks.on_leadership_lost(slot);
    }

    /// Handles an applied change of a hook task in a slot that this shard leads. `task` is `None` if the row was
    /// deleted.
    pub fn on_task_changed(&mut self, ctx: &Ctx, slot: SlotId, key: Bytes, task: Option<HookTask>) {
        self.task_scan.on_changed(&key);
        if task.is_some() && self.is_memory_half_full(ctx) && self.tasks.id_of(&key).is_none() {
            self.backlog_bytes +=
                task.filter(|task| task.feed.kind == FeedKind::Offline).map_or(0, |task| task.bytes());
            return self.task_scan.request_scan(slot);
        }
        self.tasks.sync_row(ctx, slot, key, task);
    }

    /// Returns whether the tasks in memory use half of the memory limit. A new task is then left on disk for the scan
    /// to find. Otherwise new tasks would starve the older tasks that wait on disk.
    pub const fn is_memory_half_full(&self, ctx: &Ctx) -> bool {
        2 * self.tasks.memory_usage() >= ctx.config.page_sizes.hook_tasks as usize
    }

    /// Returns whether `slot` may have task rows of this feed that are not in memory.
    pub fn may_have_unloaded_rows(&self, slot: SlotId) -> bool {
        self.task_scan.is_scanning(slot)
    }

    /// Handles a page from the scan of the hook task table or of the table of reported connections. `results` is `None`
    /// if the read failed.
    pub fn on_rows(
        &mut self,
        ctx: &mut Router,
        updates: &mut TaskUpdates,
        table_id: u8,
        results: Option<Vec<QueryResult>>,
    ) {
        let scan = if table_id == table::HOOK_TASK { &mut self.task_scan } else { &mut self.reported_conns_scan };
        let Some((slot, rows)) = scan.on_page(ctx, results) else { return };
        for (key, row) in rows {
            if table_id == table::REPORTED_CONNS {
                table::reported_conns::parse(&key)
                    .into_iter()
                    .for_each(|(_, uid)| updates.add_status(ctx, self.config.feed.to, uid, None));
            } else if self.tasks.id_of(&key).is_none() {
                match HookTask::decode(&row) {
                    Ok(task) => {
                        self.backlog_bytes = self.backlog_bytes.saturating_sub(task.bytes());
                        self.tasks.sync_row(ctx, slot, key, Some(task));
                    }
                    Err(_) => ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt }),
                }
            }
        }
    }

    /// Returns whether the feed still starts calls during shutdown. Only a status feed does so, because it must report
    /// the connections that the shutdown closes. It stops if its last call has failed.
    fn should_run_during_shutdown(&self) -> bool {
        self.enabled && self.config.feed.kind == FeedKind::Status && self.error.is_empty()
    }

    /// Returns whether shutdown can proceed. Checking the calls is enough: if the feed has items to send during
    /// shutdown, `run` has already started a call for them.
    pub fn is_shut_down(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the age of each call in flight that has items of `slot`.
    pub fn call_ages(&self, now: Instant, slot: SlotId) -> impl Iterator<Item = Duration> {
        let is_in_slot = move |task_id| self.tasks.by_id.get(&task_id).is_some_and(|state| state.slot() == Some(slot));
        let calls = self.calls.values().filter(move |call| call.parts.iter().any(|(task_id, _)| is_in_slot(*task_id)));
        calls.map(move |call| now.since(call.started_at))
    }

    /// Handles timeouts, and starts the scans, reads and calls that can start now. Returns the time at which `run` must
    /// be called again, or `NEVER`.
    pub fn run(&mut self, ctx: &mut Router, slots: &Slots, updates: &mut TaskUpdates, shutting_down: bool) -> Instant {
        let now = ctx.now.mono;
        let feed = self.config.feed;
        while let Some(id) = self.calls.keys().next().copied().filter(|_| self.call_deadline() <= now) {
            self.on_result(ctx, updates, id, &super::TIMED_OUT);
        }
        while let Some(read) =
            self.reads.first_entry().filter(|read| read.get().started_at + limits::CALL_TIMEOUT <= now)
        {
            self.tasks.delay(read.remove().task_id, now + limits::READ_RETRY_INTERVAL);
        }
        self.limit_backlog(ctx);
        let mut next_run_at = self.tasks.process_deadlines(now).min(self.tasks.unbatch_old_tasks(ctx, updates));
        if self.enabled && (!shutting_down || self.should_run_during_shutdown()) {
            if self.tasks.memory_usage() < ctx.config.page_sizes.hook_tasks as usize {
                next_run_at = next_run_at.min(self.task_scan.load_next_page(ctx, feed, table::HOOK_TASK));
            }
            if !self.reported_conns_scan.is_done() && !updates.is_congested() {
                next_run_at =
                    next_run_at.min(self.reported_conns_scan.load_next_page(ctx, feed, table::REPORTED_CONNS));
            }
            if self.needs_system_accounts(ctx) {
                ctx.wait_for_lease(HookRun::Feeds);
            } else if self.may_have_outdated_items(ctx, slots) {
                cover!(ctx, "feed waited for the clock", !ctx.clock.is_set());
                next_run_at = next_run_at.min(now + limits::LEASE_RENEW_INTERVAL);
            } else {
                next_run_at =
                    next_run_at.min(self.probe_poison_candidate(ctx, updates)).min(self.start_calls(ctx, updates));
                // Tasks that have just been held may need a probe.
                next_run_at = next_run_at.min(self.probe_poison_candidate(ctx, updates));
            }
        }
        // Run again when a read becomes slow (after `READ_RETRY_INTERVAL`, see `read_ahead`) and when it times out
        // (after `CALL_TIMEOUT`).
        let read_deadlines = self
            .reads
            .values()
            .flat_map(|read| [read.started_at + limits::READ_RETRY_INTERVAL, read.started_at + limits::CALL_TIMEOUT]);
        let read_deadline = read_deadlines.filter(|at| *at > now).min().unwrap_or(Instant::NEVER);
        next_run_at.min(read_deadline).min(self.call_deadline())
    }

    /// Tells the channels whether to drop the feed's offline events, and counts the dropped ones as lost.
    fn limit_backlog(&mut self, ctx: &mut Ctx) {
        if self.task_scan.is_done() {
            self.backlog_bytes = 0;
        }
        self.tasks.counts.lost += ctx.hooks.full_feeds.remove(&self.config.feed).unwrap_or(0);
        if self.backlog_bytes > self.config.backlog_bytes_max {
            ctx.hooks.full_feeds.insert(self.config.feed, 0);
        }
    }

    /// Returns whether the feed must wait for the current list of system accounts.
    ///
    /// A feed for bots (see [`FeedConfig::bots`]) must omit messages from system accounts, so it needs that list. The
    /// list may still be missing: after a restart, redelivered messages can create tasks before the list arrives. A
    /// cached list also cannot be used while its lease is not valid.
    fn needs_system_accounts(&self, ctx: &mut Router) -> bool {
        let is_needed = self.config.bots.is_some() && !self.tasks.by_id.is_empty();
        is_needed && (ctx.system_uids().is_none() || !ctx.check_system_lease())
    }

    /// Returns whether the feed must wait because it cannot tell which of its messages are expired or deleted.
    ///
    /// No message counts as expired until the node's clock is set. And if this shard was deposed, a new leader could
    /// have deleted messages that this feed holds in memory. By the time that leader acknowledges the deletion, this
    /// function returns `true`.
    fn may_have_outdated_items(&self, ctx: &Router, slots: &Slots) -> bool {
        let has_messages = self.config.feed.kind != FeedKind::Status && !self.tasks.by_id.is_empty();
        has_messages && (!ctx.clock.is_set() || slots.may_be_deposed(ctx))
    }

    /// Returns the time at which the oldest call in flight times out, or `NEVER` if there is no call.
    fn call_deadline(&self) -> Instant {
        self.calls.values().next().map_or(Instant::NEVER, |call| call.started_at + self.config.timeout)
    }

    /// Retries one poison candidate at a time, in a single-item call. Returns the end of the probe backoff if a probe
    /// has to wait for it, and `NEVER` otherwise.
    fn probe_poison_candidate(&mut self, ctx: &mut Router, updates: &mut TaskUpdates) -> Instant {
        while self.tasks.has_poison_candidate() {
            if self.calls.values().any(|call| call.is_probe) || self.reads.values().any(|read| read.is_probe) {
                break;
            }
            if ctx.now.mono < self.throttle.probe_backoff.retry_at {
                return self.throttle.probe_backoff.retry_at;
            }
            let Some(task_id) = self.tasks.pop_poison_candidate() else { break };
            if self.tasks.defer_if_paused(task_id) || self.tasks.drop_stale_items(ctx, task_id) {
                continue;
            }
            match self.tasks.by_id.get(&task_id).and_then(|state| state.items.front()) {
                Some((_, item)) => self.start_call(ctx, alloc::vec![(task_id, 1)], alloc::vec![item.clone()], true),
                None => drop(self.read_items(ctx, updates, task_id)),
            }
        }
        Instant::NEVER
    }

    /// Starts as many regular calls as the throttle allows. Returns the time at which to try again, or `NEVER`.
    fn start_calls(&mut self, ctx: &mut Router, updates: &mut TaskUpdates) -> Instant {
        let now = ctx.now.mono;
        loop {
            self.read_ahead(ctx, updates);
            let busy =
                self.calls.values().filter(|call| !call.is_probe).count() >= self.throttle.concurrency(&self.config);
            if busy || self.tasks.ready.items == 0 {
                return Instant::NEVER;
            }
            if now < self.throttle.call_backoff.retry_at {
                return self.throttle.call_backoff.retry_at;
            }
            // To send the newest items first, they must be in memory. Read the newest queued task, once per regular
            // call.
            if self.throttle.newest_first
                && !core::mem::replace(&mut self.has_read_newest, true)
                && let Some(task_id) =
                    self.tasks.transient_read_queue.pop_back().or_else(|| self.tasks.read_queue.pop_back())
            {
                self.read_items(ctx, updates, task_id);
            }
            // If the batch is not full, wait briefly for the reads in flight or until `fill_deadline`, because more
            // items may arrive.
            let full = self.tasks.ready.items >= self.throttle.batch_size(&self.config) && !self.throttle.newest_first;
            let linger_until = self.reads.values().next().map_or(now, |read| read.started_at + limits::HOOK_LINGER);
            let is_filling = now < self.fill_deadline && self.error.is_empty() && self.tasks.can_wait_for_more();
            let linger_until = if is_filling { linger_until.max(self.fill_deadline) } else { linger_until };
            if !full && now < linger_until {
                return linger_until;
            }
            self.send_ready_batch(ctx, updates);
        }
    }

    /// Reads items into memory for the next calls. Aims for twice as many items as all concurrent calls can carry.
    fn read_ahead(&mut self, ctx: &mut Router, updates: &mut TaskUpdates) {
        let target_items = 2 * self.config.batch_size.max(1) as usize * self.config.concurrency.max(1) as usize;
        // Slow reads are not counted, so that an unresponsive channel does not block reads of other channels.
        let is_recent = |read: &&PendingRead| ctx.now.mono < read.started_at + limits::READ_RETRY_INTERVAL;
        let mut loading_items: usize = self.reads.values().filter(is_recent).map(|read| read.item_count).sum();
        while self.tasks.ready.items + loading_items < target_items
            && self.tasks.ready.bytes < limits::HOOK_ITEMS_BYTES
            && self.reads.len() < limits::HOOK_READS_MAX
            && let Some(task_id) = self.tasks.next_to_read()
        {
            loading_items += self.read_items(ctx, updates, task_id);
        }
    }

    /// Fetches the next items of a task. Returns the number of items requested from a channel log, or 0 if no log read
    /// was needed.
    fn read_items(&mut self, ctx: &mut Router, updates: &mut TaskUpdates, task_id: u64) -> usize {
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return 0 };
        state.stale = false;
        self.monitor.get_or_create(&ctx.instruments).into_iter().for_each(|monitor| monitor.on_read(task_id));
        let is_probe = state.poison_failures.is_some();
        let pending_to = state.pending_to();
        let items = match &state.source {
            TaskSource::Stored { task, .. } => {
                // After a read has found corrupt data, read one message at a time to identify the corrupt message.
                let count_max = if is_probe || state.corrupt_reads > 0 {
                    1
                } else {
                    self.config.batch_size.max(ctx.config.page_sizes.push)
                };
                let from = state.delivered_to + 1;
                let to = pending_to.min(state.delivered_to + u64::from(count_max));
                let reader = Reader::Feed { feed: self.config.feed, read_id: self.last_read_id + 1 };
                if let Some(job) = task_read(task, from, to, ctx.local_address(reader)) {
                    let item_count = (to - state.delivered_to) as usize;
                    let read = PendingRead { task_id, item_count, started_at: ctx.now.mono, is_probe };
                    self.last_read_id += 1;
                    self.reads.insert(self.last_read_id, read);
                    ctx.send_to_leader(ctx.leader_for_key(&job.channel.id), ShardRequest::Read(Box::new(job)));
                    return item_count;
                }
                task_items(ctx, &self.config, task, ReadResponse::empty(Ok(())))
            }
            TaskSource::Transient { item, .. } if is_expired(ctx, item) => VecDeque::new(),
            TaskSource::Transient { item, .. } => VecDeque::from([(pending_to, (**item).clone())]),
        };
        self.on_items(ctx, updates, task_id, items, pending_to);
        0
    }

    /// Handles the response to a log read. A failed read is retried later. A message that is repeatedly found corrupt
    /// becomes a dead letter. If its slot has other replicas, it first waits for a repair for the max retry age.
    pub fn on_read(&mut self, ctx: &mut Router, updates: &mut TaskUpdates, read_id: u64, response: ReadResponse) {
        let Some(PendingRead { task_id, item_count: requested, .. }) = self.reads.remove(&read_id) else { return };
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return };
        let TaskSource::Stored { slot, task, .. } = &state.source else { return };
        if is_final(&response) {
            // If all messages are deleted, the read returns none. In that case, skip the whole requested range. The
            // position of a stream end is not a seq.
            let last = response.records.last();
            let is_stream = task.feed.kind == FeedKind::Stream;
            let read_to = last.filter(|_| !is_stream).map_or(state.delivered_to + requested as u64, |r| r.seq);
            state.expiring_message = last.filter(|r| is_stream && r.expire > 0).cloned().map(Box::new);
            let items = task_items(ctx, &self.config, task, response);
            return self.on_items(ctx, updates, task_id, items, read_to);
        }
        if response.result == Err(Refusal::Store(StoreFault::Corrupt)) {
            state.corrupt_reads = state.corrupt_reads.saturating_add(1);
            state.corrupt_since = state.corrupt_since.min(ctx.now.mono);
            let placement = ctx.config.topology.as_ref().and_then(|topology| topology.placement(*slot));
            let is_replicated = placement.is_some_and(|placement| placement.holders.len() > 1);
            let awaits_repair = is_replicated && ctx.now.mono.since(state.corrupt_since) < self.config.max_retry_age;
            if state.corrupt_reads > limits::HOOK_POISON_FAILURES_MAX && !awaits_repair {
                let up_to = state.delivered_to + 1;
                self.abandon(ctx, updates, task_id, up_to, DeadLetterCause::Unreadable);
            }
        }
        self.tasks.delay(task_id, ctx.now.mono + limits::READ_RETRY_INTERVAL);
    }

    /// Keeps the items that were read for a task in memory, and requeues the task. Each item comes with its position in
    /// the task, such as a message seq. The read covered the positions up to `read_to`.
    fn on_items(
        &mut self,
        ctx: &Router,
        updates: &mut TaskUpdates,
        task_id: u64,
        mut items: VecDeque<(u64, HookItem)>,
        read_to: u64,
    ) {
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return };
        while items.pop_front_if(|(position, _)| *position <= state.delivered_to).is_some() {}
        state.items = items;
        state.read_to = read_to;
        state.corrupt_reads = 0;
        state.corrupt_since = Instant::NEVER;
        // Positions before the first item have nothing to deliver, so mark them as delivered.
        let up_to = state.remove_first(0);
        state.advance(ctx, updates, up_to);
        if state.poison_failures.is_some() && !state.items.is_empty() {
            return self.tasks.poison_candidates.push_front(task_id);
        }
        self.tasks.requeue(task_id);
    }

    /// Starts one call with items from the ready queue.
    fn send_ready_batch(&mut self, ctx: &mut Router, updates: &mut TaskUpdates) {
        let batch_size = self.throttle.batch_size(&self.config);
        let mut parts = Vec::new();
        let mut items = Vec::with_capacity(batch_size.min(self.tasks.ready.items));
        let mut bytes = 0;
        while items.len() < batch_size
            && bytes <= limits::HOOK_CALL_BYTES
            && let Some(task_id) = self.tasks.ready.pop(self.throttle.newest_first)
        {
            if self.tasks.defer_if_paused(task_id)
                || self.tasks.drop_stale_items(ctx, task_id)
                || self.divert_failing_sender(ctx, updates, task_id)
            {
                continue;
            }
            let Some(state) = self.tasks.by_id.get(&task_id) else { continue };
            let previous_len = items.len();
            let regular = state.items.iter().take_while(|(_, item)| !self.tasks.failing_senders.is_failing(item));
            for (_, item) in regular.take(batch_size - previous_len) {
                bytes += item_bytes(item);
                if bytes > limits::HOOK_CALL_BYTES && !items.is_empty() {
                    break;
                }
                items.push(item.clone());
            }
            match items.len() - previous_len {
                0 => self.tasks.ready.push(task_id, state, true),
                count => parts.push((task_id, count)),
            }
        }
        if self.config.feed.kind == FeedKind::Stored && items.len() >= limits::HOOK_BATCH as usize {
            self.fill_deadline = ctx.now.mono + limits::HOOK_PARTIAL_BATCH_DELAY;
        }
        if !items.is_empty() {
            self.has_read_newest = false;
            self.start_call(ctx, parts, items, false);
        }
    }

    fn start_call(&mut self, ctx: &mut Router, parts: Vec<(u64, usize)>, items: Vec<HookItem>, is_probe: bool) {
        for (task_id, count) in &parts {
            let state =
                self.tasks.by_id.get_mut(task_id).expect("task must exist: its items were just added to the call");
            // A task must be in at most one call, because two concurrent calls could arrive in any order.
            debug_assert!(!state.in_call && *count > 0, "task is already in a call, or has no items in this call");
            // If items of this task were abandoned, the slot must have applied their dead letter by now. Otherwise the
            // next leader could deliver the abandoned items after the items of this call.
            debug_assert!(!state.is_awaiting_dead_letter(), "call started before the task's dead letter was recorded");
            self.monitor.get().into_iter().for_each(|monitor| monitor.on_call(*task_id, state, *count));
            state.in_call = true;
        }
        let feed = self.config.feed;
        let id = ctx.call_hook(HookCall {
            to: feed.to,
            timeout: self.config.timeout,
            payload: HookPayload::Notify { feed, items },
        });
        self.tasks.counts.calls += 1;
        self.calls.insert(
            id,
            NotifyCall { parts, started_at: ctx.now.mono, accepted_at: self.throttle.accepted_at, is_probe },
        );
    }

    /// Returns the feed's status for operators.
    pub fn state(&self) -> FeedState {
        let pending =
            self.tasks.by_id.values().map(|state| state.pending_to().saturating_sub(state.delivered_to)).sum();
        let more = !self.task_scan.is_done();
        let counts = self.tasks.counts;
        FeedState { feed: self.config.feed, pending, more, counts, error: self.error.clone() }
    }

    /// Returns a measure of the pending work, which is 0 when all tasks are completed.
    pub fn in_flight(&self) -> usize {
        let scans = usize::from(!self.task_scan.is_done() || !self.reported_conns_scan.is_done());
        self.tasks.by_id.len().max(self.tasks.memory_usage()) + self.calls.len() + scans
    }
}
