//! Executes API calls on a shard (decisions A2). A call that concerns a user or a channel normally runs on the shard
//! that leads the slot of that user or channel.
//!
//! Each call is a small state machine with a deadline, and is identified by a call number (the `call` parameter). A
//! call advances in steps. A step either responds, or starts an operation and waits for it: for example a load from the
//! local store, a read from a channel authority, or a proposal to a slot. [`Calls`] stores the waiting calls, and runs
//! the next step when the operation completes. Each submodule implements one group of calls, with
//! the traits in `state.rs`.

mod auth;
mod authorize;
mod cluster;
mod commands;
mod conversation_changes;
mod conversation_list;
mod conversations;
mod cursor;
mod deletion;
mod devices;
mod direct_send;
mod event_rows;
mod events;
mod hook_rows;
mod hooks;
mod import;
pub mod limits;
mod list_order;
mod lists;
mod messages;
mod placeholders;
mod readable;
mod receipts;
mod retention;
mod retention_scan;
mod send;
mod send_ban;
mod settings;
mod state;
mod transfer;
mod updates;
mod user_scan;
mod waiters;

pub(crate) use waiters::{CallLoad, CallTimer};

pub use commands::NewestSyncs;
pub use receipts::ReceiptCounters;
pub use send::Ack;

use crate::api::{ApiRequest, ApiResponse, EventResponse, OnlineDevice, RequestSpec};
use crate::conn::id_allocator::MessageIdAllocator;
use crate::ctx::TimerState;
use crate::error::{Refusal, StoreFault};
use crate::hook::Feeds;
use crate::hook::intercept::Interceptors;
use crate::ids::access;
use crate::ids::{Address, CallId, ChannelKey, SlotId};
use crate::map::BTreeMap;
use crate::output::Output;
use crate::router::Router;
use crate::shard_msg::{ContactMetadata, Invalidation, ReadJob, ReadKind, ReadResponse, ShardRequest, ShardResponse};
use crate::slot::grants::LeaseGrants;
use crate::slot::outbox::Outbox;
use crate::slot::{SlotWaiter, Slots};
use crate::store::access::Action;
use crate::store::{Page, Query, QueryResult};
use crate::system::SystemAccounts;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use list_order::ListOrder;
use state::{AwaitInvalidation, AwaitOutcome, CallState, Execute, NextAction, StateBox, StepResult, respond, wait};
use wukong_proto::{ReasonCode, Text};

#[derive(Clone, Debug)]
struct PendingCall {
    reply_to: Address<CallId>,
    state: Box<dyn CallState>,
}

/// The parts of the shard that a call uses while it runs a step.
pub struct CallEnv<'a> {
    pub ctx: &'a mut Router,
    pub slots: &'a mut Slots,
    pub ids: &'a mut MessageIdAllocator,
    pub outbox: &'a mut Outbox,
    pub users: &'a mut Users,
    pub system_accounts: &'a mut SystemAccounts,
    pub grants: &'a mut LeaseGrants,
    pub feeds: &'a Feeds,
    pub interceptors: &'a Interceptors,
    pub newest_syncs: &'a mut NewestSyncs,
    /// The number of channel logs on this shard that still store the rows of deleted messages. Removing these rows is
    /// called *pruning*.
    pub unpruned_logs: usize,
}

/// The API calls in flight on this shard.
#[derive(Clone, Debug, Default)]
pub struct Calls {
    /// The pending calls by call number. Numbers increase in arrival order.
    pending: BTreeMap<u64, PendingCall>,
    /// The deadline and number of each call, earliest first. Entries of finished calls are removed when the timer
    /// fires.
    deadlines: VecDeque<(Instant, u64)>,
    timer: TimerState,
    /// The number of the latest call. Numbers start at 1.
    last_call: u64,
    list_order: ListOrder,
}

fn send_response(ctx: &mut Router, reply_to: Address<CallId>, response: ApiResponse) {
    if reply_to.shard == ctx.me() {
        ctx.push_output(Output::ApiResponse { call: reply_to.id, response });
    } else {
        ctx.respond(reply_to.shard, ShardResponse::Call { call: reply_to.id, response: Box::new(response) });
    }
}

fn invalid_channel() -> Refusal {
    Refusal::invalid("invalid channel_id or channel_type")
}

/// The refusal of a deletion on behalf of a user who has no access to the channel.
const NOT_A_MEMBER: Refusal = Refusal::invalid(
    "login_uid is not a member of this channel, or the channel is disbanded; omit login_uid to make the request as the \
     backend itself",
);

/// Returns the stored key of the channel in a request that is made on behalf of `uid` (see [`access::resolve`]).
fn resolve_channel(uid: &str, channel_id: &str, channel_type: u8) -> Result<ChannelKey, Refusal> {
    access::resolve(uid, channel_id, channel_type).map_err(Refusal::from)
}

/// Returns the rows of a load of `Get` queries, or a store error if any query failed.
fn into_rows(results: Option<Vec<QueryResult>>) -> Result<Vec<Option<Bytes>>, Refusal> {
    QueryResult::rows(results).map_err(Refusal::Store)
}

/// Returns the pages of a load of `Range` queries, or a store error if any query failed.
fn into_pages(results: Option<Vec<QueryResult>>) -> Result<Vec<Page>, Refusal> {
    let pages =
        results.ok_or(StoreFault::Io).and_then(|results| results.into_iter().map(QueryResult::into_page).collect());
    pages.map_err(Refusal::Store)
}

const CORRUPT: Refusal = Refusal::Store(StoreFault::Corrupt);

impl CallEnv<'_> {
    fn slot_of(&self, key: &str) -> SlotId {
        self.ctx.leader_for_key(key).slot
    }

    /// Returns `slot`. Fails with `Busy` if this shard does not lead it.
    fn led_slot(&self, slot: SlotId) -> Result<SlotId, Refusal> {
        if self.slots.leads(slot) { Ok(slot) } else { Err(Refusal::Busy) }
    }

    /// Proposes `command` to `slot`. The outcome is passed to [`CallState::on_applied`].
    ///
    /// Fails with `RATE_LIMIT` if the write queue is full, and with `Busy` if the slot does not accept the proposal.
    fn propose(&mut self, call: u64, slot: SlotId, command: Command) -> Result<(), Refusal> {
        self.ctx.require_level(command.min_level())?;
        if self.ctx.is_write_queue_full() {
            self.ctx.counters.overload.disk_refusals += 1;
            return Err(Refusal::Reason(ReasonCode::RATE_LIMIT));
        }
        let accepted = self.slots.propose(self.ctx, slot, command, SlotWaiter::Call(call));
        if accepted { Ok(()) } else { Err(Refusal::Busy) }
    }

    /// Loads rows from the local store. The results are passed to [`CallState::on_rows`].
    fn load(&mut self, call: u64, queries: impl IntoIterator<Item = Query>) {
        let mut queries = queries.into_iter().peekable();
        // A call can outlast this node's replica of its slot. All rows would then seem to be missing.
        let lacks_rows = queries.peek().and_then(Query::slot).is_some_and(|slot| self.slots.lacks_rows(slot));
        self.ctx.load(if lacks_rows { CallLoad::NoReplica { call } } else { CallLoad::Rows { call } }, queries);
    }

    /// Requests a read of `channel` from its authority. The response contains only messages that the user `viewer` may
    /// see (decisions D21). If `viewer` is empty or the system uid, no message is hidden.
    ///
    /// The response is passed to [`CallState::on_read`] together with `part`, which distinguishes the reads of one
    /// call.
    fn read(&mut self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, kind: ReadKind) {
        self.send_read(self.read_job(call, part, channel, viewer, kind));
    }

    /// Reads a channel like [`Self::read`], and includes the event summaries of the messages.
    fn read_with_events(&mut self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, kind: ReadKind) {
        self.send_read(ReadJob { events: true, ..self.read_job(call, part, channel, viewer, kind) });
    }

    /// Builds the request that [`Self::read`] sends.
    fn read_job(&self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, kind: ReadKind) -> ReadJob {
        self.job_for(Action::Read, (call, part), channel, viewer, kind)
    }

    fn send_read(&mut self, job: ReadJob) {
        let leader = self.ctx.leader_for_key(&job.channel.id);
        self.ctx.send_to_leader(leader, ShardRequest::Read(Box::new(job)));
    }

    /// Like [`Self::send_read`], but saves the cost of a leader request if the channel's authority is in this process.
    /// Returns `true` in that case. Such a read is not retried at the slot's next leader, so if it fails, the caller
    /// must repeat it with `send_read`.
    fn send_read_direct_if_local(&mut self, job: ReadJob) -> bool {
        let leader = self.ctx.leader_for_key(&job.channel.id);
        let request = ShardRequest::Read(Box::new(job));
        let is_direct = self.ctx.is_local(leader.shard) && !request.reads_slot();
        if is_direct {
            self.ctx.send_request(leader.shard, request);
        } else {
            self.ctx.send_to_leader(leader, request);
        }
        is_direct
    }

    /// Invalidates cached data on all shards, and ends the call once no stale copy can be used.
    fn invalidate(&mut self, call: u64, slot: SlotId, invalidation: &Invalidation) -> StepResult {
        let must_wait = self.grants.start_invalidation(self.ctx, self.slots, call, slot, invalidation);
        if must_wait { wait(AwaitInvalidation) } else { respond(()) }
    }
}

/// Converts the outcome of a slot command to a result, for calls that only need to know whether the command was
/// applied.
fn check_outcome(outcome: &Outcome) -> Result<(), Refusal> {
    match outcome {
        Outcome::Done
        | Outcome::Generation { .. }
        | Outcome::ListEdited { .. }
        | Outcome::Event(_)
        | Outcome::ReadSeqs(_)
        | Outcome::PresenceWatermarks(_) => Ok(()),
        Outcome::Refused(reason) => Err(Refusal::Reason(*reason)),
        Outcome::Updated(result) => result.map(|_| ()).map_err(Refusal::Coded),
        Outcome::SendBan(result) => result.map(|_| ()).map_err(Refusal::Coded),
        Outcome::Stale => Err(Refusal::Busy),
        Outcome::Unknown => Err(Refusal::Timeout),
        Outcome::Corrupt => Err(CORRUPT),
    }
}

macro_rules! define_execute {
    ($($name:ident $((Box<$boxed:ty>))?,)*) => {
        /// Validates a request and runs the first step of its call.
        fn execute(env: &mut CallEnv<'_>, call: u64, request: ApiRequest) -> StepResult {
            match request {
                $(ApiRequest::$name(request) => request.check().and_then(|()| request.start(env, call)),)*
            }
        }
    };
}

wukong_api::with_api_requests!(define_execute);

impl Calls {
    /// Returns the number of pending calls.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// Starts a call. Exactly one response is sent to `reply_to`, at the latest after `limits::CALL_TIMEOUT`.
    pub fn start(&mut self, env: &mut CallEnv<'_>, reply_to: Address<CallId>, request: ApiRequest) {
        if self.pending.len() >= limits::CALLS_MAX {
            return send_response(env.ctx, reply_to, ApiResponse::Refused(Refusal::Busy));
        }
        if env.ctx.space_low && request.properties().is_write {
            env.ctx.counters.overload.space_refusals += 1;
            return send_response(env.ctx, reply_to, ApiResponse::Refused(Refusal::Store(StoreFault::Full)));
        }
        self.last_call += 1;
        let call = self.last_call;
        let result = match request {
            ApiRequest::ChangeList(change) if self.list_order.add(call, &change) => {
                change.check().and_then(|()| wait(change))
            }
            request => execute(env, call, request),
        };
        if matches!(result, Ok(NextAction::Wait(_))) {
            let deadline = env.ctx.now.mono + limits::CALL_TIMEOUT;
            self.deadlines.push_back((deadline, call));
            env.ctx.arm_by(CallTimer::Deadlines, &mut self.timer, deadline);
        }
        self.finish_step(env.ctx, call, reply_to, result);
    }

    /// Keeps a call pending or responds to it, depending on the `result` of its step.
    fn finish_step(&mut self, ctx: &mut Router, call: u64, reply_to: Address<CallId>, result: StepResult) {
        if !matches!(&result, Ok(NextAction::Wait(state)) if state.is_changing_list()) {
            self.list_order.finish(call);
        }
        match result {
            Ok(NextAction::Wait(state)) => {
                self.pending.insert(call, PendingCall { reply_to, state });
            }
            Ok(NextAction::Respond(response)) => send_response(ctx, reply_to, response),
            Err(refusal) => send_response(ctx, reply_to, ApiResponse::Refused(refusal)),
        }
    }

    /// Starts the list changes that no longer wait for earlier ones, or rejects them if their deadline is near.
    fn start_unblocked(&mut self, env: &mut CallEnv<'_>) {
        while let Some(call) = self.list_order.unblocked.pop_front() {
            if let Some(PendingCall { reply_to, state }) = self.pending.remove(&call) {
                let index = self.deadlines.binary_search_by_key(&call, |(_, call)| *call);
                let deadline = index.map_or(Instant::NEVER, |index| self.deadlines[index].0);
                let has_time = env.ctx.now.mono + limits::LIST_CHANGE_TIME_MIN <= deadline;
                let result = if has_time { state.on_unblocked(env, call) } else { Err(Refusal::Busy) };
                self.finish_step(env.ctx, call, reply_to, result);
            }
        }
    }

    /// Ends overdue calls with [`Refusal::Timeout`], which means that their outcome is unknown.
    pub fn on_timer(&mut self, ctx: &mut Router, newest_syncs: &mut NewestSyncs) {
        self.timer.mark_fired();
        newest_syncs.prune(self.pending.keys().next().copied());
        while let Some((deadline, call)) = self.deadlines.front().copied() {
            if deadline > ctx.now.mono {
                if self.pending.contains_key(&call) {
                    ctx.arm(CallTimer::Deadlines, &mut self.timer, deadline);
                    return;
                }
            } else if let Some(expired) = self.pending.remove(&call) {
                // A proposed command can still be applied, so conflicting changes keep waiting for its outcome.
                if !expired.state.awaits_last_list_command() {
                    self.list_order.finish(call);
                }
                send_response(ctx, expired.reply_to, ApiResponse::Refused(Refusal::Timeout));
            }
            self.deadlines.pop_front();
        }
    }

    /// Runs the next step of a call. Does nothing if the call has already finished or timed out.
    fn resume(
        &mut self,
        env: &mut CallEnv<'_>,
        call: u64,
        step: impl FnOnce(Box<dyn CallState>, &mut CallEnv<'_>) -> StepResult,
    ) {
        let Some(PendingCall { reply_to, state }) = self.pending.remove(&call) else { return };
        let result = step(state, env);
        self.finish_step(env.ctx, call, reply_to, result);
        self.start_unblocked(env);
    }

    /// Resumes a call with the outcome of its slot command.
    pub fn on_applied(&mut self, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) {
        if !self.pending.contains_key(&call) {
            // The call has timed out, but list changes may still wait for this outcome.
            self.list_order.finish(call);
            return self.start_unblocked(env);
        }
        self.resume(env, call, |state, env| state.on_applied(env, call, outcome));
    }

    /// Resumes a call with the results of its load. `None` means that the load failed.
    pub fn on_rows(&mut self, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) {
        self.resume(env, call, |state, env| {
            let result = state.on_rows(env, call, results);
            if result.as_ref().err() == Some(&CORRUPT) {
                env.ctx.report_undecodable_row();
            }
            result
        });
    }

    /// Fails a call that needs the rows of a slot that has moved away. Its earlier steps may have taken effect.
    pub fn on_no_replica(&mut self, env: &mut CallEnv<'_>, call: u64) {
        self.resume(env, call, |_, _| Err(Refusal::Timeout));
    }

    /// Resumes a call with the response to one of its channel reads.
    pub fn on_read(&mut self, env: &mut CallEnv<'_>, call: u64, part: u32, response: Box<ReadResponse>) {
        self.resume(env, call, |state, env| state.on_read(env, call, part, response));
    }

    /// Resumes a call with the result of looking up `uid` in the lists of a user.
    pub fn on_contact(&mut self, env: &mut CallEnv<'_>, call: u64, uid: &Text, found: ContactMetadata) {
        self.resume(env, call, |state, env| state.on_contact(env, call, uid, found));
    }

    /// Resumes a call with the ack of a message that it sent.
    pub fn on_send_ack(&mut self, env: &mut CallEnv<'_>, call: u64, ack: send::Ack) {
        self.resume(env, call, |state, env| state.on_send_ack(env, call, ack));
    }

    /// Resumes a call with the interceptors' result for its message.
    pub fn on_intercepted(&mut self, env: &mut CallEnv<'_>, call: u64, result: Result<Bytes, ReasonCode>) {
        self.resume(env, call, |state, env| state.on_intercepted(env, call, result));
    }

    /// Resumes a call once no shard can use the data that the call invalidated.
    pub fn on_invalidated(&mut self, env: &mut CallEnv<'_>, call: u64) {
        self.resume(env, call, |state, env| state.on_invalidated(env, call));
    }

    /// Resumes a call after the system accounts are loaded. `invalidation` contains the complete list of accounts. A
    /// call that reads the accounts responds with this list. A call that changed the accounts broadcasts it to all
    /// shards.
    pub fn on_system_uids(&mut self, env: &mut CallEnv<'_>, call: u64, invalidation: &Invalidation) {
        self.resume(env, call, |state, env| state.on_system_uids(env, call, invalidation));
    }

    /// Fails a call that waits for the system accounts, after this shard lost the leadership of their slot.
    pub fn on_system_uids_lost(&mut self, env: &mut CallEnv<'_>, call: u64) {
        self.resume(env, call, |_, _| Err(Refusal::Timeout));
    }

    /// Resumes a call that changed a channel's member list, deny list or allow list. The slot's outbox has now updated
    /// the membership rows of the affected users, or the wait for the outbox has timed out.
    pub fn on_outbox_completed(&mut self, env: &mut CallEnv<'_>, call: u64) {
        self.resume(env, call, |state, env| state.on_outbox_completed(env, call));
    }

    /// Resumes an online status query with the response of one slot leader.
    pub fn on_online(&mut self, env: &mut CallEnv<'_>, call: u64, devices: Result<Vec<OnlineDevice>, Refusal>) {
        self.resume(env, call, |state, env| state.on_online(env, call, devices?));
    }

    /// Ends a call that appends a message event, with the response from the channel authority.
    pub fn on_event(&mut self, env: &mut CallEnv<'_>, call: u64, result: Result<EventResponse, Refusal>) {
        self.resume(env, call, |state, env| state.on_event(env, call, result?));
    }
}
