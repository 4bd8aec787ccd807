//! Executes API calls on a shard (decisions A2). A call that concerns a user or a channel normally runs on the shard
//! that leads the slot of that user or channel.
//!
//! Each call has a deadline and a call number, and advances in steps (`step.rs`). A step either responds, or starts an
//! operation and waits for it: for example a load from the local store (`rows.rs`), a read from a channel authority, or
//! a proposal to a slot. [`Calls`] stores the waiting calls, and runs the next step when the operation completes. The
//! calls themselves are in [`crate::chat`] and [`crate::admin`].

pub(crate) mod authorize;
pub mod limits;
pub(crate) mod list_order;
mod read_batches;
pub(crate) mod rows;
pub(crate) mod step;
mod subcalls;
pub(crate) mod wait;
mod waiters;

pub(crate) use step::{Execute, StepResult, respond};
pub(crate) use waiters::{CallLoad, CallTimer};

pub use read_batches::OutboundBatches;
pub use subcalls::Caller;
pub use wait::{Ack, CallInput};

use crate::api::hooks::SendCheck;
use crate::api::{ApiRequest, ApiResponse, Validate};
use crate::channel::ChangeFilter;
use crate::chat::ChatState;
use crate::conn::id_allocator::MessageIdAllocator;
use crate::ctx::TimerState;
use crate::error::{Refusal, StoreFault};
use crate::hook::Feeds;
use crate::hook::intercept::Interceptors;
use crate::ids::{ChannelKey, SlotId, access};
use crate::map::BTreeMap;
use crate::pusher::Pusher;
use crate::router::Router;
use crate::shard_msg::{
    BatchedRead, CheckRequester, InterceptJob, Invalidation, ReadJob, ReadKind, ReadResponse, ShardRequest,
};
use crate::slot::grants::LeaseGrants;
use crate::slot::outbox::Outbox;
use crate::slot::{SlotWaiter, Slots};
use crate::store::access::Action;
use crate::store::rows::GenerationRow;
use crate::system::SystemAccounts;
use crate::tables::command_list::ListedCommand;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use list_order::{ListHold, ListOrder, ordered_change};
use read_batches::PendingRead;
use step::{Continuation, NextAction, Pending};
use wukong_proto::{Actor, ReasonCode, Text};

#[derive(Clone, Debug)]
struct PendingCall {
    reply_to: Caller,
    next: Box<dyn Continuation>,
    /// `None` if the call delays no list change.
    list_hold: Option<ListHold>,
}

/// The parts of the shard that a call uses while it runs a step.
pub struct CallEnv<'a> {
    /// The number of the running call. [`Calls`] sets it before each step.
    pub call: u64,
    /// The receiver of the running call's response.
    pub caller: Caller,
    pub batches: &'a mut OutboundBatches,
    /// The first steps of the calls that the running step has spawned.
    pub(crate) spawned: Vec<Box<dyn Continuation>>,
    pub ctx: &'a mut Router,
    pub slots: &'a mut Slots,
    pub ids: &'a mut MessageIdAllocator,
    pub outbox: &'a mut Outbox,
    pub users: &'a mut Users,
    pub system_accounts: &'a mut SystemAccounts,
    pub grants: &'a mut LeaseGrants,
    pub feeds: &'a Feeds,
    pub interceptors: &'a Interceptors,
    pub chat: &'a mut ChatState,
    pub(crate) changes: &'a ChangeFilter,
    pub pusher: &'a Pusher,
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
    /// Like `deadlines`, for the items of pages, which have a shorter timeout.
    page_item_deadlines: VecDeque<(Instant, u64)>,
    page_items_timer: TimerState,
    /// The number of the latest call. Numbers start at 1.
    last_call: u64,
    list_order: ListOrder,
}

pub(crate) fn invalid_channel() -> Refusal {
    Refusal::invalid("invalid channel_id or channel_type")
}

/// The refusal of a deletion on behalf of a user who has no access to the channel.
pub(crate) const NOT_A_MEMBER: Refusal = Refusal::invalid(
    "login_uid is not a member of this channel, or the channel is disbanded; omit login_uid to make the request as the \
     backend itself",
);

/// Returns the stored key of the channel in a request that is made on behalf of `uid` (see [`access::resolve`]).
pub(crate) fn resolve_channel(uid: &str, channel_id: &str, channel_type: u8) -> Result<ChannelKey, Refusal> {
    access::resolve(uid, channel_id, channel_type).map_err(Refusal::from)
}

/// Returns the generation of a channel's log, or 0 if the channel has no log.
pub(crate) fn live_generation(row: Option<GenerationRow>) -> u64 {
    row.map_or(0, |row| row.generation)
}

pub(crate) const CORRUPT: Refusal = Refusal::Store(StoreFault::Corrupt);

impl CallEnv<'_> {
    pub(crate) fn slot_of(&self, key: &str) -> SlotId {
        self.ctx.leader_for_key(key).slot
    }

    /// Returns `slot`. Fails with `Busy` if this shard does not lead it.
    pub(crate) fn led_slot(&self, slot: SlotId) -> Result<SlotId, Refusal> {
        if self.slots.leads(slot) { Ok(slot) } else { Err(Refusal::Busy) }
    }

    /// Returns the slot of a uid or channel id. Fails with `Busy` if this shard does not lead it.
    pub(crate) fn led_slot_of(&self, key: &str) -> Result<SlotId, Refusal> {
        self.led_slot(self.slot_of(key))
    }

    /// Fails with `RATE_LIMIT` if the write queue is full.
    pub(crate) fn require_write_capacity(&mut self) -> Result<(), Refusal> {
        if self.ctx.is_write_queue_full() {
            self.ctx.counters.overload.disk_refusals += 1;
            return Err(Refusal::Reason(ReasonCode::RATE_LIMIT));
        }
        Ok(())
    }

    /// Proposes `command` to `slot`.
    ///
    /// Fails with `RATE_LIMIT` if the write queue is full, and with `Busy` if the slot does not accept the proposal.
    pub(crate) fn propose(&mut self, slot: SlotId, command: Command) -> Result<Pending<Outcome>, Refusal> {
        self.ctx.require_level(command.min_level())?;
        self.require_write_capacity()?;
        let accepted = self.slots.propose(self.ctx, slot, command, SlotWaiter::Call(self.call));
        if accepted { Ok(wait::APPLIED) } else { Err(Refusal::Busy) }
    }

    /// Like [`Self::propose`], but the command waits for the end of the turn, to share its entry with others.
    pub(crate) fn propose_listed(&mut self, slot: SlotId, command: ListedCommand) -> Result<Pending<Outcome>, Refusal> {
        self.require_write_capacity()?;
        self.slots.propose_listed(self.ctx, slot, command, self.call);
        Ok(wait::APPLIED)
    }

    /// Proposes `command` to a slot that another shard may lead.
    pub(crate) fn propose_at_leader(&mut self, slot: SlotId, command: Command) -> Pending<Outcome> {
        let leader = self.ctx.slot_leader(slot);
        let reply_to = self.ctx.local_address(self.call);
        self.ctx.send_to_leader(leader, ShardRequest::Propose { reply_to, slot, command: Box::new(command) });
        wait::APPLIED
    }

    /// Waits until the applied revocations of `uid` have made the user's connections unusable.
    pub(crate) fn await_kicks(&mut self, uid: Text) -> Pending<Outcome> {
        self.users.await_kicks(self.ctx, self.slots, SlotWaiter::Call(self.call), uid);
        wait::APPLIED
    }

    /// Passes `message` to the interceptors. The result is the payload to use, or the reason for the rejection.
    pub(crate) fn intercept(&mut self, message: SendCheck, is_trusted: bool) -> Pending<Result<Bytes, ReasonCode>> {
        let reply_to = self.ctx.local_address(CheckRequester::Call(self.call));
        let deadline = self.ctx.now.mono + self.ctx.config.timeouts.send;
        let job = InterceptJob { reply_to, message, is_trusted, deadline };
        self.ctx.send_request(self.ctx.me(), ShardRequest::Intercept(Box::new(job)));
        wait::INTERCEPTED
    }

    /// Builds a read of the messages of `channel` that `viewer` may see (decisions D21). No message is hidden from
    /// the backend. `part` distinguishes the concurrent reads of one call.
    pub(crate) fn read_job(&self, part: u32, channel: ChannelKey, viewer: &Actor, kind: ReadKind) -> ReadJob {
        self.job_for(Action::Read, part, channel, viewer, kind)
    }

    /// Reads a channel at its authority.
    pub(crate) fn read(&mut self, job: ReadJob) -> Pending<Box<ReadResponse>> {
        self.send_read(job);
        wait::READ
    }

    /// Reads the last seq of `channel`, without messages.
    pub(crate) fn read_end(&mut self, channel: ChannelKey) -> Pending<Box<ReadResponse>> {
        self.read(self.read_job(0, channel, &Actor::Backend, ReadKind::END))
    }

    /// Starts a read whose response the call gets from [`wait::ANY_READ`].
    pub(crate) fn send_read(&mut self, job: ReadJob) {
        let give_up_at = if self.is_page_item() { self.leader_deadline(limits::CALL_TIMEOUT) } else { Instant::NEVER };
        self.send_read_by(job, give_up_at);
    }

    /// Like [`Self::send_read`], but waits for a missing leader only until `give_up_at`. A job that skips the
    /// confirmation goes to this shard, and fails with `Busy` if it does not lead the channel's slot.
    pub(crate) fn send_read_by(&mut self, job: ReadJob, give_up_at: Instant) {
        if job.skips_confirmation {
            return self.ctx.send_request(self.ctx.me(), ShardRequest::Read(Box::new(job)));
        }
        let slot = self.slot_of(&job.channel.id);
        self.queue_read(slot, BatchedRead::Read(Box::new(job)), give_up_at);
    }

    /// Sends `read` to the leader of `slot` at the end of the turn, if possible in a batch.
    pub(crate) fn queue_read(&mut self, slot: SlotId, read: BatchedRead, give_up_at: Instant) {
        let group = self.caller.read_group(self.call);
        self.batches.push(self.ctx, group, PendingRead { call: self.call, slot, read, give_up_at });
    }

    /// Invalidates cached data on all shards, and ends the call with `data` once no stale copy can be used.
    pub(crate) fn invalidate(
        &mut self,
        slot: SlotId,
        invalidation: &Invalidation,
        data: impl Into<ApiResponse>,
    ) -> StepResult {
        let must_wait = self.grants.start_invalidation(self.ctx, self.slots, self.call, slot, invalidation);
        let response: ApiResponse = data.into();
        if must_wait { wait::INVALIDATED.then_respond(response) } else { respond(response) }
    }
}

/// Converts the outcome of a slot command to a result, for calls that only need to know whether the command was
/// applied.
pub(crate) fn check_outcome(outcome: &Outcome) -> Result<(), Refusal> {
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
        Outcome::Rejected(code) => Err(Refusal::Coded(*code)),
        Outcome::Stale => Err(Refusal::Busy),
        Outcome::Unknown => Err(Refusal::Timeout),
        Outcome::Corrupt => Err(CORRUPT),
    }
}

macro_rules! define_execute {
    ($($name:ident,)*) => {
        /// Validates a request and runs the first step of its call.
        fn execute(env: &mut CallEnv<'_>, request: ApiRequest) -> StepResult {
            match request {
                $(ApiRequest::$name(request) => request.check().and_then(|()| request.start(env)),)*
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

    /// Returns whether the call with this number has not ended.
    pub fn is_pending(&self, call: u64) -> bool {
        self.pending.contains_key(&call)
    }

    /// Starts a call. Exactly one response is sent to `reply_to`, at the latest after `limits::CALL_TIMEOUT`.
    pub fn start(&mut self, env: &mut CallEnv<'_>, reply_to: Caller, request: ApiRequest) {
        if self.pending.len() >= reply_to.calls_max() {
            return reply_to.respond(env.ctx, ApiResponse::Refused(Refusal::Busy));
        }
        if env.ctx.disk.space_low && request.properties().is_write {
            env.ctx.counters.overload.space_refusals += 1;
            return reply_to.respond(env.ctx, ApiResponse::Refused(Refusal::Store(StoreFault::Full)));
        }
        self.assign_number(env, reply_to);
        let result = match request {
            ApiRequest::ChangeList(change) if self.list_order.add(env, &change) => {
                let unblocked = wait::UNBLOCKED.holding_list(ListHold::UntilDeadline);
                change.check().and_then(|()| unblocked.then(move |env, ()| change.start(env)))
            }
            request if ordered_change(&request).is_some_and(|change| self.list_order.add(env, &change)) => {
                wait::UNBLOCKED.holding_list(ListHold::UntilDeadline).then(move |env, ()| execute(env, request))
            }
            request => execute(env, request),
        };
        self.finish_first_step(env, reply_to, result);
    }

    fn assign_number(&mut self, env: &mut CallEnv<'_>, reply_to: Caller) {
        self.last_call += 1;
        env.call = self.last_call;
        env.caller = reply_to;
    }

    /// Sets the deadline of the new call.
    fn finish_first_step(&mut self, env: &mut CallEnv<'_>, reply_to: Caller, result: StepResult) {
        let call = env.call;
        let is_pending = matches!(result, Ok(NextAction::Wait(..)));
        if is_pending && matches!(reply_to, Caller::Page(_)) {
            let deadline = env.ctx.now.mono + limits::PAGE_ITEM_TIMEOUT;
            self.page_item_deadlines.push_back((deadline, call));
            env.ctx.arm_by(CallTimer::PageItems, &mut self.page_items_timer, deadline);
        } else if is_pending {
            let deadline = env.ctx.now.mono + limits::CALL_TIMEOUT;
            self.deadlines.push_back((deadline, call));
            env.ctx.arm_by(CallTimer::Deadlines, &mut self.timer, deadline);
        }
        self.finish_step(env, call, reply_to, result);
    }

    /// Keeps a call pending or responds to it, depending on the `result` of its step. Then starts the spawned calls.
    fn finish_step(&mut self, env: &mut CallEnv<'_>, call: u64, reply_to: Caller, result: StepResult) {
        if !matches!(result, Ok(NextAction::Wait(_, Some(_)))) {
            self.list_order.finish(call);
        }
        match result {
            Ok(NextAction::Wait(next, list_hold)) => {
                self.pending.insert(call, PendingCall { reply_to, next, list_hold });
            }
            Ok(NextAction::Respond(response)) => reply_to.respond(env.ctx, response),
            Err(refusal) => reply_to.respond(env.ctx, ApiResponse::Refused(refusal)),
        }
        self.start_spawned(env);
    }

    /// Starts the calls that the last step or timer has spawned.
    fn start_spawned(&mut self, env: &mut CallEnv<'_>) {
        while let Some(first) = env.spawned.pop() {
            if self.pending.len() < Caller::Spawned.calls_max() {
                self.assign_number(env, Caller::Spawned);
                let result = first.resume(env, CallInput::Unblocked);
                self.finish_first_step(env, Caller::Spawned, result);
            }
        }
    }

    /// Starts the list changes that no longer wait for earlier ones, or rejects them if their deadline is near.
    fn start_unblocked(&mut self, env: &mut CallEnv<'_>) {
        while let Some(call) = self.list_order.unblocked.pop_front() {
            let index = self.deadlines.binary_search_by_key(&call, |(_, call)| *call);
            let deadline = index.map_or(Instant::NEVER, |index| self.deadlines[index].0);
            let has_time = env.ctx.now.mono + limits::LIST_CHANGE_TIME_MIN <= deadline;
            self.run_step(env, call, if has_time { CallInput::Unblocked } else { CallInput::Aborted(Refusal::Busy) });
        }
    }

    /// Ends overdue calls with [`Refusal::Timeout`], which means that their outcome is unknown.
    pub fn on_timer(&mut self, ctx: &mut Router, chat: &mut ChatState) {
        self.timer.mark_fired();
        chat.newest_syncs.prune(self.pending.keys().next().copied());
        while let Some((deadline, call)) = self.deadlines.front().copied() {
            if deadline > ctx.now.mono {
                if self.pending.contains_key(&call) {
                    ctx.arm(CallTimer::Deadlines, &mut self.timer, deadline);
                    return;
                }
            } else if let Some(expired) = self.pending.remove(&call) {
                if expired.list_hold != Some(ListHold::UntilOutcome) {
                    self.list_order.finish(call);
                }
                expired.reply_to.respond(ctx, ApiResponse::Refused(Refusal::Timeout));
            }
            self.deadlines.pop_front();
        }
    }

    /// Ends the overdue items of pages.
    pub fn on_page_items_timer(&mut self, ctx: &mut Router) {
        self.page_items_timer.mark_fired();
        while let Some((deadline, call)) = self.page_item_deadlines.front().copied() {
            if deadline > ctx.now.mono && self.is_pending(call) {
                return ctx.arm(CallTimer::PageItems, &mut self.page_items_timer, deadline);
            }
            self.page_item_deadlines.pop_front();
            if let Some(expired) = self.pending.remove(&call) {
                expired.reply_to.respond(ctx, ApiResponse::Refused(Refusal::Timeout));
            }
        }
    }

    /// Continues a call with the result of its operation. The call fails if it waits for another kind of result.
    ///
    /// A result is dropped if its call has ended. That is normal after a timeout, and after one of several concurrent
    /// operations has failed.
    pub fn resume(&mut self, env: &mut CallEnv<'_>, call: u64, input: CallInput) {
        if matches!(input, CallInput::Applied(_)) && !self.pending.contains_key(&call) {
            // The call has timed out, but list changes may still wait for this outcome.
            self.list_order.finish(call);
        }
        self.run_step(env, call, input);
        self.start_unblocked(env);
    }

    fn run_step(&mut self, env: &mut CallEnv<'_>, call: u64, input: CallInput) {
        let Some(PendingCall { reply_to, next, .. }) = self.pending.remove(&call) else { return };
        env.call = call;
        env.caller = reply_to;
        let is_load = matches!(input, CallInput::Rows(_));
        let result = match input {
            CallInput::Aborted(refusal) => Err(refusal),
            _ if self.list_order.is_overtaken(env) => Err(Refusal::Timeout),
            input => next.resume(env, input),
        };
        if is_load && result.as_ref().err() == Some(&CORRUPT) {
            env.ctx.report_undecodable_row();
        }
        self.finish_step(env, call, reply_to, result);
    }
}
