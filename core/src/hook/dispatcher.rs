//! Serves one feed at one shard: finds its debts, reads their items, and makes calls of them. [`super::outcome`] has how calls end.

use super::backoff::CallThrottle;
use super::scan::TableScanner;
use super::task_state::{TaskSource, TaskTable, item_bytes, task_items};
use super::task_updates::TaskUpdates;
use crate::api::hooks::{FeedState, HookCall, HookItem, HookPayload};
use crate::config::FeedConfig;
use crate::ctx::{Ctx, RunKey};
use crate::error::{Refusal, StoreFault};
use crate::ids::{FeedKind, HookId, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::observation::Observation;
use crate::shard_msg::{ReadJob, ReadKind, ReadResponse, Reader, ShardRequest};
use crate::store::QueryResult;
use crate::store::hooks::{DeadLetterCause, HookTask, TaskSubject};
use crate::store::keys::{self, table};
use crate::store::rows::RowFormat;
use crate::tables::hooks::HookChange;
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

/// A call without an answer.
#[derive(Clone, Debug)]
pub(super) struct NotifyCall {
    /// Accounts, and how many of their first items it has.
    pub parts: Vec<(u64, usize)>,
    pub started_at: Instant,
    /// When the receiver had last accepted something then.
    pub accepted_at: Instant,
    /// It has a suspect, and goes beside the others.
    pub is_probe: bool,
}

/// A read of a log without an answer.
#[derive(Clone, Copy, Debug)]
struct PendingRead {
    task_id: u64,
    item_count: usize,
    started_at: Instant,
    is_probe: bool,
}

/// See the module.
#[derive(Clone, Debug)]
pub(super) struct HookDispatcher {
    pub config: FeedConfig,
    /// Its feed is in the configuration.
    pub enabled: bool,
    pub tasks: TaskTable,
    pub throttle: CallThrottle,
    pub calls: BTreeMap<HookId, NotifyCall>,
    /// Why the last call failed; empty if it did not.
    pub error: Text,
    pub started_at: Instant,
    /// When other shards may hear again that the receiver accepts.
    pub next_health_report_at: Instant,
    reads: BTreeMap<u64, PendingRead>,
    last_read_id: u64,
    /// The newest account was read since the last call: see [`CallThrottle::newest_first`].
    has_read_newest: bool,
    /// A call had many stored messages: until then the next one waits to be full.
    fill_deadline: Instant,
    task_scan: TableScanner,
    /// For connections that ended with an earlier leader.
    reported_conns_scan: TableScanner,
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
            reported_conns_scan: TableScanner::default(),
        }
    }

    pub fn on_leadership_won(&mut self, ctx: &Ctx, updates: &mut TaskUpdates, users: &Users, slot: SlotId) {
        self.task_scan.request_scan(slot);
        if users.is_rebuilt(slot) {
            self.on_presence_rebuilt(ctx, updates, users, slot);
        }
    }

    /// Those who are there are recorded first, so that only the others count as ended with the earlier leader.
    pub fn on_presence_rebuilt(&mut self, ctx: &Ctx, updates: &mut TaskUpdates, users: &Users, slot: SlotId) {
        if self.config.feed.kind == FeedKind::Status {
            for uid in users.uids().filter(|uid| ctx.leader_for_key(uid).slot == slot) {
                if ctx.mutant(Mutant::StatusFlapsOnFailover) {
                    updates.add_status(ctx, self.config.feed.to, uid.clone(), None);
                }
                let conns = users.online_conns(uid).map(|p| (p.conn, p.device_flag)).collect();
                updates.add_status_resync(ctx, self.config.feed.to, uid.clone(), conns);
            }
            if ctx.mutant(Mutant::OnlineAfterCrash) {
                return;
            }
            self.reported_conns_scan.request_scan(slot);
        }
    }

    pub fn on_leadership_lost(&mut self, slot: SlotId) {
        self.task_scan.on_leadership_lost(slot);
        self.reported_conns_scan.on_leadership_lost(slot);
        self.tasks.on_leadership_lost(slot);
    }

    /// A slot that is led here applied a change of a debt.
    pub fn on_task_changed(&mut self, ctx: &Ctx, slot: SlotId, key: Bytes, task: Option<HookTask>) {
        self.task_scan.on_changed(&key);
        // Half of the room is for those that wait on disk, or new ones would always be first.
        if task.is_some()
            && 2 * self.tasks.memory_usage() >= ctx.config.page_sizes.hook_tasks as usize
            && !self.tasks.contains(&key)
        {
            return self.task_scan.request_scan(slot);
        }
        self.tasks.sync_row(ctx, slot, key, task);
    }

    pub fn on_rows(
        &mut self,
        ctx: &mut Ctx,
        updates: &mut TaskUpdates,
        table_id: u8,
        results: Option<Vec<QueryResult>>,
    ) {
        let scan = if table_id == table::HOOK_TASK { &mut self.task_scan } else { &mut self.reported_conns_scan };
        let Some((slot, rows)) = scan.on_page(ctx, results) else { return };
        for (key, row) in rows {
            if table_id == table::REPORTED_CONNS {
                keys::hook::parse_reported_conns(&key)
                    .into_iter()
                    .for_each(|uid| updates.add_status(ctx, self.config.feed.to, uid, None));
            } else if !self.tasks.contains(&key) {
                match HookTask::decode(&row) {
                    Ok(task) => self.tasks.sync_row(ctx, slot, key, Some(task)),
                    Err(_) => ctx.observe(Observation::StoreFailed { fault: StoreFault::Corrupt }),
                }
            }
        }
    }

    /// A process that stops begins no more calls, but tells a receiver that is well that its connections have ended.
    fn should_run_during_shutdown(&self) -> bool {
        self.enabled && self.config.feed.kind == FeedKind::Status && self.error.is_empty()
    }

    /// After a run nothing is left for a receiver that is well, unless a call is under way.
    pub fn is_shut_down(&self) -> bool {
        self.calls.is_empty()
    }

    /// Does what is due, and returns when more is.
    pub fn run(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates, shutting_down: bool) -> Instant {
        let (now, feed) = (ctx.now.mono, self.config.feed);
        while let Some(id) = self.calls.keys().next().copied().filter(|_| self.call_deadline() <= now) {
            self.on_result(ctx, updates, id, &super::TIMED_OUT);
        }
        while let Some(read) =
            self.reads.first_entry().filter(|read| read.get().started_at + limits::CALL_TIMEOUT <= now)
        {
            self.tasks.delay(read.remove().task_id, now + limits::READ_RETRY_INTERVAL);
        }
        let mut next_run_at = self.tasks.on_tick(now);
        if self.enabled && (!shutting_down || self.should_run_during_shutdown()) {
            if self.tasks.memory_usage() < ctx.config.page_sizes.hook_tasks as usize {
                next_run_at = next_run_at.min(self.task_scan.load_next_page(ctx, feed, table::HOOK_TASK));
            }
            if !self.reported_conns_scan.is_done() && updates.in_flight() < limits::HOOK_ROWS {
                next_run_at =
                    next_run_at.min(self.reported_conns_scan.load_next_page(ctx, feed, table::REPORTED_CONNS));
            }
            if self.needs_system_accounts(ctx) {
                ctx.wait_for_lease(RunKey::Feeds);
            } else {
                next_run_at =
                    next_run_at.min(self.probe_poison_candidate(ctx, updates)).min(self.start_calls(ctx, updates));
            }
        }
        // A read is slow after the first of these times, and given up after the second.
        let read_deadlines = self
            .reads
            .values()
            .flat_map(|read| [read.started_at + limits::READ_RETRY_INTERVAL, read.started_at + limits::CALL_TIMEOUT]);
        let read_deadline = read_deadlines.filter(|at| *at > now).min().unwrap_or(Instant::NEVER);
        next_run_at.min(read_deadline).min(self.call_deadline())
    }

    /// Bots are not told what system accounts wrote, and arrears may be owed before the shard has heard who these are.
    fn needs_system_accounts(&self, ctx: &mut Ctx) -> bool {
        let is_needed = self.config.bots.is_some() && !self.tasks.by_id.is_empty();
        let is_needed = ctx.mutate(Mutant::BotsNotifiedBeforeSystemUids, is_needed, false);
        is_needed && (ctx.system_uids.is_none() || !ctx.check_system_lease())
    }

    fn call_deadline(&self) -> Instant {
        self.calls.values().next().map_or(Instant::NEVER, |call| call.started_at + self.config.timeout)
    }

    /// One suspect at a time is tried again, alone.
    fn probe_poison_candidate(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates) -> Instant {
        while let Some(task_id) = self.tasks.poison_candidates.front().copied() {
            if self.calls.values().any(|call| call.is_probe) || self.reads.values().any(|read| read.is_probe) {
                break;
            }
            if ctx.now.mono < self.throttle.probe_backoff.retry_at {
                return self.throttle.probe_backoff.retry_at;
            }
            self.tasks.poison_candidates.pop_front();
            if self.tasks.drop_stale_items(task_id) {
                continue;
            }
            match self.tasks.by_id.get(&task_id).and_then(|state| state.items.front()) {
                Some((_, item)) => {
                    self.start_call(ctx, updates, alloc::vec![(task_id, 1)], alloc::vec![item.clone()], true)
                }
                None => drop(self.read_items(ctx, updates, task_id)),
            }
        }
        Instant::NEVER
    }

    fn start_calls(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates) -> Instant {
        let now = ctx.now.mono;
        if ctx.mutant(Mutant::PoisonBlocksFeed)
            && self.tasks.by_id.values().any(|state| state.poison_failures.is_some())
        {
            return Instant::NEVER;
        }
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
            if self.throttle.newest_first
                && !core::mem::replace(&mut self.has_read_newest, true)
                && let Some(task_id) =
                    self.tasks.transient_read_queue.pop_back().or_else(|| self.tasks.read_queue.pop_back())
            {
                self.read_items(ctx, updates, task_id);
            }
            // What is being read may fill the call.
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

    /// Has items in memory for the calls that come next.
    fn read_ahead(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates) {
        let target_items = 2 * self.config.batch_size.max(1) as usize * self.config.concurrency.max(1) as usize;
        // A channel that does not answer keeps no other from being read.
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

    /// Gets the next items of an account. Returns how many are on their way from a log.
    fn read_items(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates, task_id: u64) -> usize {
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return 0 };
        state.stale = false;
        let (is_probe, pending_to) = (state.poison_failures.is_some(), state.pending_to());
        let items = match &state.source {
            TaskSource::Stored {
                task: HookTask { subject: TaskSubject::Log { channel, generation, .. }, .. }, ..
            } => {
                let count_max = if is_probe || state.corrupt_reads > 0 {
                    1
                } else {
                    self.config.batch_size.max(ctx.config.page_sizes.push)
                };
                let (from, to) = (state.delivered_to + 1, pending_to.min(state.delivered_to + u64::from(count_max)));
                let item_count = (to - state.delivered_to) as usize;
                self.last_read_id += 1;
                self.reads
                    .insert(self.last_read_id, PendingRead { task_id, item_count, started_at: ctx.now.mono, is_probe });
                let reply_to = ctx.local_address(Reader::Feed { feed: self.config.feed, read_id: self.last_read_id });
                let kind = ReadKind::Log { generation: *generation, from, to };
                let job = ReadJob { reply_to, channel: channel.clone(), kind, events: false, viewer: Text::EMPTY };
                ctx.send_to_leader(ctx.leader_for_key(&channel.id), ShardRequest::Read(Box::new(job)));
                return item_count;
            }
            TaskSource::Stored { task, .. } => task_items(ctx, &self.config, task, Vec::new()),
            TaskSource::Transient { item, .. } => VecDeque::from([(pending_to, (**item).clone())]),
        };
        self.on_items(ctx, updates, task_id, items, pending_to);
        0
    }

    pub fn on_read(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates, read_id: u64, response: ReadResponse) {
        let Some(PendingRead { task_id, item_count: requested, .. }) = self.reads.remove(&read_id) else { return };
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return };
        let TaskSource::Stored { task, .. } = &state.source else { return };
        if response.result.is_ok() {
            // There are none of a log that was deleted.
            let read_to = response.records.last().map_or(state.delivered_to + requested as u64, |record| record.seq);
            let items = task_items(ctx, &self.config, task, response.records);
            return self.on_items(ctx, updates, task_id, items, read_to);
        }
        state.corrupt_reads += u8::from(response.result == Err(Refusal::Store(StoreFault::Corrupt)));
        if state.corrupt_reads > limits::HOOK_POISON_FAILURES_MAX {
            let up_to = state.delivered_to + 1;
            self.abandon(ctx, updates, task_id, up_to, DeadLetterCause::Unreadable);
        }
        self.tasks.delay(task_id, ctx.now.mono + limits::READ_RETRY_INTERVAL);
    }

    fn on_items(
        &mut self,
        ctx: &Ctx,
        updates: &mut TaskUpdates,
        task_id: u64,
        mut items: VecDeque<(u64, HookItem)>,
        read_to: u64,
    ) {
        let Some(state) = self.tasks.by_id.get_mut(&task_id) else { return };
        while items.pop_front_if(|(position, _)| *position <= state.delivered_to).is_some() {}
        (state.items, state.read_to, state.corrupt_reads) = (items, read_to, 0);
        // Places of which there is nothing to tell.
        let up_to = state.remove_first(0);
        state.advance(ctx, updates, up_to);
        if state.poison_failures.is_some() && !state.items.is_empty() {
            return self.tasks.poison_candidates.push_front(task_id);
        }
        self.tasks.requeue(task_id);
    }

    /// One call of what is ready.
    fn send_ready_batch(&mut self, ctx: &mut Ctx, updates: &mut TaskUpdates) {
        let batch_size = self.throttle.batch_size(&self.config);
        let (mut parts, mut items, mut bytes) =
            (Vec::new(), Vec::with_capacity(batch_size.min(self.tasks.ready.items)), 0);
        while items.len() < batch_size
            && bytes <= limits::HOOK_CALL_BYTES
            && let Some(task_id) = self.tasks.ready.pop(self.throttle.newest_first)
        {
            if self.tasks.drop_stale_items(task_id) {
                continue;
            }
            let Some(state) = self.tasks.by_id.get(&task_id) else { continue };
            let previous_len = items.len();
            for (_, item) in state.items.iter().take(batch_size - previous_len) {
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
            self.start_call(ctx, updates, parts, items, false);
        }
    }

    fn start_call(
        &mut self,
        ctx: &mut Ctx,
        updates: &mut TaskUpdates,
        parts: Vec<(u64, usize)>,
        items: Vec<HookItem>,
        is_probe: bool,
    ) {
        for (task_id, count) in &parts {
            let state = self.tasks.by_id.get_mut(task_id).expect("its items were just taken");
            debug_assert!(!state.in_call && *count > 0, "two calls with items of one debt may arrive in any order");
            debug_assert!(
                !state.is_awaiting_dead_letter(),
                "the next leader would tell what was given up after these items"
            );
            state.in_call = true;
            if ctx.mutant(Mutant::HookCursorAdvancedBeforeResult) {
                state.record_change(ctx, updates, |name| HookChange::MarkDelivered {
                    name,
                    up_to: state.items[count - 1].0,
                });
            }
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

    pub fn state(&self) -> FeedState {
        let pending =
            self.tasks.by_id.values().map(|state| state.pending_to().saturating_sub(state.delivered_to)).sum();
        let (more, counts) = (!self.task_scan.is_done(), self.tasks.counts);
        FeedState { feed: self.config.feed, pending, more, counts, error: self.error.clone() }
    }

    /// Nothing, when all is paid.
    pub fn in_flight(&self) -> usize {
        let scans = usize::from(!self.task_scan.is_done() || !self.reported_conns_scan.is_done());
        self.tasks.by_id.len().max(self.tasks.memory_usage()) + self.calls.len() + scans
    }
}
