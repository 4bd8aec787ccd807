//! Executes API calls on a shard (decisions A2). A call that concerns a user or a channel normally runs on the shard
//! that leads the slot of that user or channel.
//!
//! Each call is a small state machine with a deadline, and is identified by a call number (the `call` parameter). A
//! call advances in steps. A step either responds, or starts an operation and waits for it: for example a load from the
//! local store, a read from a channel authority, or a proposal to a slot. [`Calls`] stores the waiting calls, and runs
//! the next step when the operation completes. Each submodule implements one group of calls.

mod commands;
mod conversations;
mod cursor;
mod deletion;
mod devices;
mod event_rows;
mod events;
mod hook_rows;
mod hooks;
mod import;
mod lists;
mod messages;
mod placeholders;
mod readable;
mod retention;
mod send;
mod user_scan;

pub use send::Ack;

use crate::api::{ApiRequest, ApiResponse, EventRequest, EventResponse, SendRequest, SendResult};
use crate::conn::id_allocator::MessageIdAllocator;
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::{Refusal, StoreFault};
use crate::hook::Feeds;
use crate::hook::intercept::Interceptors;
use crate::ids::access::{self, Access};
use crate::ids::{Address, CallId, ChannelKey, NodeId, SlotId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::output::Output;
use crate::shard_msg::{Invalidation, ReadJob, ReadKind, ReadResponse, Reader, ShardRequest, ShardResponse};
use crate::slot::grants::LeaseGrants;
use crate::slot::outbox::Outbox;
use crate::slot::{SlotWaiter, Slots};
use crate::store::{Page, Query, QueryResult};
use crate::system::SystemAccounts;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// The state of a pending call, which identifies the operation that it is waiting for.
#[derive(Clone, Debug)]
enum CallState {
    /// Committing a device token.
    SetToken(devices::SetTokenCall),
    /// Clearing the tokens of devices that are signed out.
    QuitDevices(devices::QuitDevicesCall),
    /// Committing a ban of a user. The value is the key of the user's person channel, whose record stores the ban.
    Ban(ChannelKey),
    /// Collecting online devices from slot leaders.
    OnlineStatus(devices::OnlineStatusCall),
    /// Waiting for the call's last operation, such as a slot command, a kick or an event append. The result of that
    /// operation becomes the response.
    AwaitResult,
    /// Waiting for the channel authority to delete this channel.
    DeleteChannel(ChannelKey),
    /// Loading a page of a member list, deny list or allow list.
    ReadList(lists::ReadListCall),
    /// Loading a channel record.
    ReadChannel,
    /// Changing a channel's record, or its member list, deny list or allow list.
    ChangeList(Box<lists::ChangeListCall>),
    /// Waiting for all shards to invalidate their cached copies of changed data.
    Invalidate,
    /// Committing a change of the system accounts, and then reloading them.
    ChangeSystemUids,
    /// Loading the system accounts, because this shard's cached copy is not current.
    ReadSystemUids,
    /// Loading the record that holds the sender's ban flags, for a message that requires permission checks.
    CheckSender(Box<SendRequest>),
    /// Waiting for the ack of a message.
    Send(send::SendCall),
    /// Waiting for the acks of a batch of messages.
    SendBatch(send::SendBatchCall),
    /// Waiting for the acks of imported messages.
    Import { pending_acks: usize },
    /// Reading messages from a channel.
    ReadMessages(messages::ReadMessagesCall),
    /// Building a list of a user's conversations or channels.
    ConversationSync(Box<conversations::ConversationSyncCall>),
    /// Reading a channel's last seq in order to move a read cursor.
    MoveCursor(cursor::MoveCursorCall),
    /// Collecting a user's unacknowledged command messages (messages with the `sync_once` flag). This is a *command
    /// sync*.
    CommandSync(Box<commands::CommandSyncCall>),
    /// Loading this user's `UnackedCommands` row, in order to acknowledge the last command sync.
    CommandAck(Text),
    /// Loading the channels that a user may search.
    ReadableChannels(readable::ReadableChannelsCall),
    /// Loading the `StreamSession` of the message to which an event is appended.
    AppendEvent(Box<EventRequest>),
    /// Reading the event lanes of a message.
    EventSync(events::EventSyncCall),
    /// Counting or removing event rows or stream sessions.
    EventRows(Box<event_rows::EventRowsCall>),
    /// Committing the `StreamSession` of a message that is already stored.
    RegisterStream(SendResult),
    /// Executing an operator request for hooks.
    HookAdmin(Box<hooks::HookAdminStage>),
    /// Executing a retention request other than a message deletion.
    Retention(retention::RetentionStage),
    /// Executing one step of a message deletion.
    DeleteMessages(Box<deletion::DeleteMessagesCall>),
}

#[derive(Clone, Debug)]
struct PendingCall {
    reply_to: Address<CallId>,
    state: CallState,
}

/// The parts of the shard that a call uses while it runs a step.
pub struct CallEnv<'a> {
    pub ctx: &'a mut Ctx,
    pub slots: &'a mut Slots,
    pub ids: &'a mut MessageIdAllocator,
    pub outbox: &'a mut Outbox,
    pub users: &'a mut Users,
    pub system_accounts: &'a mut SystemAccounts,
    pub grants: &'a mut LeaseGrants,
    pub feeds: &'a Feeds,
    pub interceptors: &'a Interceptors,
    /// The number of channel logs on this shard that still store the rows of deleted messages. Removing these rows is
    /// called *pruning*.
    pub unpruned_logs: usize,
}

/// The API calls in flight on this shard.
#[derive(Clone, Debug)]
pub struct Calls {
    /// The pending calls by call number. Numbers increase in arrival order.
    pending: BTreeMap<u64, PendingCall>,
    /// The deadline and number of each call, earliest first. Entries of finished calls are removed when the timer
    /// fires.
    deadlines: VecDeque<(Instant, u64)>,
    /// The number of each user's newest command sync call. It prevents an older call from changing the user's
    /// `UnackedCommands` row.
    newest_syncs: commands::NewestSyncs,
    /// The time for which `Timer::Calls` is armed, or `Instant::NEVER` if it is not armed.
    timer_at: Instant,
    next_call: u64,
}

impl Default for Calls {
    fn default() -> Self {
        let (pending, deadlines, newest_syncs) = Default::default();
        Self { pending, deadlines, newest_syncs, timer_at: Instant::NEVER, next_call: 1 }
    }
}

/// The result of one step of a call. An error ends the call with that refusal.
type StepResult = Result<NextAction, Refusal>;

/// The action to take after a successful step.
#[derive(Debug)]
enum NextAction {
    /// Ends the call with this response.
    Respond(ApiResponse),
    /// Keeps the call pending in this state.
    Wait(CallState),
}

fn respond(ctx: &mut Ctx, reply_to: Address<CallId>, response: ApiResponse) {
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
    "login_uid is not a member of this channel; omit login_uid to make the request as the backend itself",
);

/// Returns the stored key of the channel in a request that is made on behalf of `uid` (see [`access::resolve`]).
fn resolve_channel(uid: &str, channel_id: &str, channel_type: u8) -> Result<ChannelKey, Refusal> {
    access::resolve(uid, channel_id, channel_type).map_err(Refusal::invalid)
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

    /// Proposes `command` to `slot`. The outcome is passed to [`Calls::on_applied`].
    ///
    /// Fails with `RATE_LIMIT` if the write queue is full, and with `Busy` if the slot does not accept the proposal.
    fn propose(&mut self, call: u64, slot: SlotId, command: Command) -> Result<(), Refusal> {
        if self.ctx.is_write_queue_full() {
            self.ctx.counters.disk_refusals += 1;
            return Err(Refusal::Reason(ReasonCode::RATE_LIMIT));
        }
        let accepted = self.slots.propose(self.ctx, slot, command, SlotWaiter::Call(call));
        if accepted { Ok(()) } else { Err(Refusal::Busy) }
    }

    /// Loads rows from the local store. The results are passed to [`Calls::on_rows`].
    fn load(&mut self, call: u64, queries: impl IntoIterator<Item = Query>) {
        self.ctx.load(LoadWaiter::Call(call), queries);
    }

    /// Requests a read of `channel` from its authority. The response contains only messages that the user `viewer` may
    /// see (decisions D21). If `viewer` is empty or the system uid, no message is hidden.
    ///
    /// The response is passed to [`Calls::on_read`] together with `part`, which distinguishes the reads of one call.
    fn read(&mut self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, kind: ReadKind) {
        self.send_read(self.read_job(call, part, channel, viewer, kind));
    }

    /// Reads a channel like [`Self::read`], and includes the event summaries of the messages.
    fn read_with_events(&mut self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, kind: ReadKind) {
        self.send_read(ReadJob { events: true, ..self.read_job(call, part, channel, viewer, kind) });
    }

    /// Builds the request that [`Self::read`] sends.
    fn read_job(&self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, kind: ReadKind) -> ReadJob {
        let access = match Access::of(viewer, &channel) {
            access if access.needs_member_list() && !self.ctx.config.membership_check => Access::Granted,
            access => access,
        };
        let viewer = if access::is_backend(viewer) { Text::EMPTY } else { viewer.clone() };
        let reply_to = self.ctx.local_address(Reader::Call { call, part });
        ReadJob { reply_to, channel, kind, events: false, viewer, access }
    }

    fn send_read(&mut self, job: ReadJob) {
        let leader = self.ctx.leader_for_key(&job.channel.id);
        self.ctx.send_to_leader(leader, ShardRequest::Read(Box::new(job)));
    }

    /// Invalidates cached data on all shards, and ends the call once no stale copy can be used.
    fn invalidate(&mut self, call: u64, slot: SlotId, invalidation: &Invalidation) -> NextAction {
        let must_wait = self.grants.start_invalidation(self.ctx, self.slots, call, slot, invalidation);
        if must_wait { NextAction::Wait(CallState::Invalidate) } else { NextAction::Respond(ApiResponse::Done) }
    }
}

/// Converts the outcome of a slot command to a result, for calls that only need to know whether the command was
/// applied.
fn check_outcome(outcome: &Outcome) -> Result<(), Refusal> {
    match outcome {
        Outcome::Done
        | Outcome::Assigned { .. }
        | Outcome::ListEdited { .. }
        | Outcome::Event(_)
        | Outcome::PresenceWatermarks(_) => Ok(()),
        Outcome::Refused(reason) => Err(Refusal::Reason(*reason)),
        Outcome::Stale => Err(Refusal::Busy),
        Outcome::Unknown => Err(Refusal::Timeout),
        Outcome::Corrupt => Err(CORRUPT),
    }
}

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
            return respond(env.ctx, reply_to, ApiResponse::Refused(Refusal::Busy));
        }
        if env.ctx.space_low && request.is_write() {
            env.ctx.counters.space_refusals += 1;
            return respond(env.ctx, reply_to, ApiResponse::Refused(Refusal::Store(StoreFault::Full)));
        }
        let call = self.next_call;
        self.next_call += 1;
        let step = Self::dispatch(env, call, request);
        match step {
            Ok(NextAction::Wait(state)) => {
                self.pending.insert(call, PendingCall { reply_to, state });
                let deadline = env.ctx.now.mono + limits::CALL_TIMEOUT;
                self.deadlines.push_back((deadline, call));
                if self.timer_at == Instant::NEVER {
                    env.ctx.arm(Timer::Calls, &mut self.timer_at, deadline);
                }
            }
            Ok(NextAction::Respond(response)) => respond(env.ctx, reply_to, response),
            Err(refusal) => respond(env.ctx, reply_to, ApiResponse::Refused(refusal)),
        }
    }

    /// Runs the first step of a call.
    fn dispatch(env: &mut CallEnv<'_>, call: u64, request: ApiRequest) -> StepResult {
        request.check_lookup_keys()?;
        match request {
            ApiRequest::SetToken { uid, token, device_flag, device_level } => {
                devices::set_token(env, call, uid, token, device_flag, device_level)
            }
            ApiRequest::QuitDevices { uid, flags } => devices::quit(env, call, uid, flags),
            ApiRequest::CloseConn { conn, kick } => devices::close_conn(env, conn, kick),
            ApiRequest::OnlineStatus { uids } => devices::query_online(env, call, uids),
            ApiRequest::ChangeSystemUids { uids, add } => lists::change_system_uids(env, call, uids, add),
            ApiRequest::SystemUids => Ok(lists::read_system_uids(env, call)),
            ApiRequest::SetChannel { channel, flags } => lists::set_record(env, call, channel, flags),
            ApiRequest::Disband { channel } => lists::disband(env, call, channel),
            ApiRequest::ChangeList { channel, list, change } => lists::change_list(env, call, channel, list, change),
            ApiRequest::ReadList { channel, list, after, limit } => {
                lists::read_list(env, call, lists::ReadListCall::new(channel, list, after, limit))
            }
            ApiRequest::ReadChannel { channel } => lists::read_channel(env, call, &channel),
            ApiRequest::Send(send) => send::send(env, call, *send),
            ApiRequest::SendBatch { from_uid, subscribers, flags, payload } => {
                send::send_batch(env, call, &from_uid, &subscribers, flags, &payload)
            }
            ApiRequest::Import { channel, messages } => import::start(env, call, &channel, messages),
            ApiRequest::MessageSync(query) => messages::start_sync(env, call, query),
            ApiRequest::FindMessages { locator, seqs, ids, client_msg_nos, from_uid } => {
                messages::find(env, call, &locator, ReadKind::Find { seqs, ids, client_msg_nos, from_uid })
            }
            ApiRequest::LastMessage { locator } => messages::read_last(env, call, &locator),
            ApiRequest::CheckAccess { locator } => messages::check_access(env, call, &locator),
            ApiRequest::ConversationSync(query) => conversations::start_sync(env, call, query),
            ApiRequest::SyncByChannels { uid, channels, msg_count } => {
                conversations::sync_by_channels(env, call, uid, &channels, msg_count)
            }
            ApiRequest::ConversationChannels { uid } => conversations::list_channels(env, call, uid),
            ApiRequest::UserChannels { uid, after, limit } => {
                conversations::list_channels_after(env, call, uid, after.as_ref(), limit)
            }
            ApiRequest::ReadableChannels { uid, only_channel } => readable::list_channels(env, call, uid, only_channel),
            ApiRequest::MoveCursor { uid, channel_id, channel_type, to } => {
                cursor::move_cursor(env, call, uid, &channel_id, channel_type, to)
            }
            ApiRequest::CommandSync { uid, limit } => commands::start_sync(env, call, uid, limit),
            ApiRequest::CommandAck { uid } => commands::start_ack(env, call, uid),
            ApiRequest::AppendEvent(event) => events::append(env, call, event),
            ApiRequest::EventSync(query) => events::start_sync(env, call, query),
            ApiRequest::TransferSlot { slot, to } => validate_noop_transfer(env, slot, to),
            ApiRequest::Retention(request) => retention::start(env, call, *request),
            ApiRequest::Hooks(request) => hooks::start(env, call, request),
            ApiRequest::DeleteChannel { channel_id, channel_type } => {
                delete_channel(env, call, ChannelKey { id: channel_id, kind: channel_type })
            }
        }
    }

    /// Ends overdue calls with [`Refusal::Timeout`], which means that their outcome is unknown.
    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.newest_syncs.prune(self.pending.keys().next().copied());
        while let Some((deadline, call)) = self.deadlines.front().copied() {
            if ctx.has_mutant(Mutant::CallTimerNotRearmed) && deadline > ctx.now.mono {
                return;
            }
            if deadline > ctx.now.mono {
                if self.pending.contains_key(&call) {
                    ctx.arm(Timer::Calls, &mut self.timer_at, deadline);
                    return;
                }
            } else if let Some(expired) = self.pending.remove(&call) {
                respond(ctx, expired.reply_to, ApiResponse::Refused(Refusal::Timeout));
            }
            self.deadlines.pop_front();
        }
    }

    /// Runs the next step of a call. Does nothing if the call has already finished or timed out.
    fn resume(
        &mut self,
        env: &mut CallEnv<'_>,
        call: u64,
        step: impl FnOnce(&mut Self, &mut CallEnv<'_>, CallState) -> StepResult,
    ) {
        let Some(PendingCall { reply_to, state }) = self.pending.remove(&call) else { return };
        match step(self, env, state) {
            Ok(NextAction::Wait(state)) => {
                self.pending.insert(call, PendingCall { reply_to, state });
            }
            Ok(NextAction::Respond(response)) => respond(env.ctx, reply_to, response),
            Err(refusal) => respond(env.ctx, reply_to, ApiResponse::Refused(refusal)),
        }
    }

    /// Resumes a call with the outcome of its slot command.
    pub fn on_applied(&mut self, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) {
        self.resume(env, call, |_, env, state| match state {
            CallState::SetToken(set_token) => check_outcome(outcome).map(|()| set_token.on_stored(env, call)),
            CallState::QuitDevices(quit) => check_outcome(outcome).map(|()| quit.on_cleared(env, call)),
            CallState::Ban(user) => check_outcome(outcome).map(|()| lists::on_banned(env, call, user)),
            CallState::CommandSync(sync) => check_outcome(outcome).map(|()| sync.respond()),
            // For a stale command, `check_outcome` would return `Busy`, which tells the client that nothing changed.
            // But the message is already stored, so return `Timeout`, which means that the outcome is unknown.
            CallState::RegisterStream(_) if *outcome == Outcome::Stale => Err(Refusal::Timeout),
            CallState::RegisterStream(sent) => {
                check_outcome(outcome).map(|()| NextAction::Respond(ApiResponse::Sent(sent)))
            }
            CallState::Retention(stage) => stage.on_applied(outcome),
            CallState::DeleteMessages(deletion) => deletion.on_applied(env, call, outcome),
            CallState::EventRows(scan) => scan.on_applied(env, call, outcome),
            CallState::HookAdmin(_) => hooks::on_applied(outcome),
            CallState::ChangeList(list) => list.on_applied(env, call, outcome),
            CallState::ChangeSystemUids => check_outcome(outcome).map(|()| {
                env.system_accounts.read_for_call(env.ctx, call);
                NextAction::Wait(CallState::ChangeSystemUids)
            }),
            _ => check_outcome(outcome).map(|()| NextAction::Respond(ApiResponse::Done)),
        });
    }

    /// Resumes a call with the results of its load. `None` means that the load failed.
    pub fn on_rows(&mut self, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) {
        self.resume(env, call, |calls, env, state| match state {
            CallState::ChangeList(list) => list.on_record(env, call, results),
            CallState::ReadList(read) => read.on_rows(env, call, results),
            CallState::HookAdmin(stage) => stage.on_rows(env, call, results),
            CallState::Retention(stage) => stage.on_rows(env, call, results),
            CallState::DeleteMessages(deletion) => deletion.on_rows(env, call, results),
            CallState::CheckSender(request) => send::on_sender_loaded(env, call, *request, results),
            CallState::ReadChannel => lists::on_channel(results),
            CallState::ConversationSync(sync) => sync.on_rows(env, call, results),
            CallState::CommandSync(sync) => sync.on_rows(env, &mut calls.newest_syncs, call, results),
            CallState::ReadableChannels(readable) => readable.on_rows(env, call, results),
            CallState::CommandAck(uid) => commands::on_unacked_loaded(env, &calls.newest_syncs, call, uid, results),
            CallState::AppendEvent(event) => events::on_session(env, call, *event, results),
            CallState::EventRows(scan) => scan.on_rows(env, call, results),
            // The call is not waiting for a load, so ignore the results. The handlers below also ignore results that
            // the call is not waiting for.
            other => Ok(NextAction::Wait(other)),
        });
    }

    /// Resumes a call with the response to one of its channel reads.
    pub fn on_read(&mut self, env: &mut CallEnv<'_>, call: u64, part: u32, response: Box<ReadResponse>) {
        self.resume(env, call, |calls, env, state| match state {
            CallState::ReadMessages(read) => read.on_read(env, call, *response),
            CallState::ConversationSync(sync) => sync.on_read(env, call, part, response),
            CallState::HookAdmin(stage) => stage.on_read(env, call, *response),
            CallState::DeleteMessages(deletion) => deletion.on_read(env, call, &response),
            CallState::EventSync(sync) => sync.on_read(env, call, *response),
            CallState::MoveCursor(cursor) => cursor.on_read(env, call, &response),
            CallState::ChangeList(list) => list.on_read(env, call, part, &response),
            CallState::CommandSync(sync) => sync.on_read(env, &mut calls.newest_syncs, call, part, *response),
            other => Ok(NextAction::Wait(other)),
        });
    }

    /// Resumes a call with the ack of a message that it sent.
    pub fn on_send_ack(&mut self, env: &mut CallEnv<'_>, call: u64, ack: send::Ack) {
        self.resume(env, call, |_, env, state| match state {
            CallState::Send(send) => Ok(send.on_ack(env, call, ack)),
            CallState::Import { pending_acks } => import::on_ack(pending_acks, ack),
            CallState::SendBatch(batch) => Ok(batch.on_ack(ack)),
            other => Ok(NextAction::Wait(other)),
        });
    }

    /// Resumes a call once no shard can use the data that the call invalidated.
    pub fn on_invalidated(&mut self, env: &mut CallEnv<'_>, call: u64) {
        self.resume(env, call, |_, _, state| match state {
            CallState::DeleteMessages(deletion) => deletion.on_invalidated(),
            CallState::Invalidate => Ok(NextAction::Respond(ApiResponse::Done)),
            other => Ok(NextAction::Wait(other)),
        });
    }

    /// Resumes a call after the system accounts are loaded. `invalidation` contains the complete list of accounts. A
    /// call that reads the accounts responds with this list. A call that changed the accounts broadcasts it to all
    /// shards.
    pub fn on_system_uids(&mut self, env: &mut CallEnv<'_>, call: u64, invalidation: &Invalidation) {
        self.resume(env, call, |_, env, state| match (state, invalidation) {
            (CallState::ReadSystemUids, Invalidation::SystemUids(_, uids)) => {
                Ok(NextAction::Respond(ApiResponse::Uids(uids.to_vec())))
            }
            // Slot 0 stores the system accounts.
            _ => Ok(env.invalidate(call, SlotId(0), invalidation)),
        });
    }

    /// Resumes a call that changed a channel's member list, deny list or allow list. The slot's outbox has now updated
    /// the membership rows of the affected users, or the wait for the outbox has timed out.
    pub fn on_outbox_completed(&mut self, env: &mut CallEnv<'_>, call: u64) {
        self.resume(env, call, |_, env, state| match state {
            CallState::ChangeList(list) => list.finish_after_outbox(env, call),
            other => Ok(NextAction::Wait(other)),
        });
    }

    /// Resumes an online status query with the response of one slot leader.
    pub fn on_online(
        &mut self,
        env: &mut CallEnv<'_>,
        call: u64,
        devices: Result<Vec<crate::api::OnlineDevice>, Refusal>,
    ) {
        self.resume(env, call, |_, _, state| match state {
            CallState::OnlineStatus(online) => Ok(online.on_response(devices?)),
            other => Ok(NextAction::Wait(other)),
        });
    }

    /// Ends a call that appends a message event, with the response from the channel authority.
    pub fn on_event(&mut self, env: &mut CallEnv<'_>, call: u64, result: Result<EventResponse, Refusal>) {
        self.resume(env, call, |_, _, _| result.map(|response| NextAction::Respond(ApiResponse::Event(response))));
    }

    /// Resumes a channel deletion with the channel authority's response.
    pub fn on_deleted(&mut self, env: &mut CallEnv<'_>, call: u64, result: Result<(), Refusal>) {
        self.resume(env, call, |_, env, state| match state {
            CallState::DeleteChannel(channel) => result.map(|()| event_rows::purge_deleted_channel(env, call, channel)),
            other => Ok(NextAction::Wait(other)),
        });
    }
}

/// Responds to a request to transfer a slot's leadership, if there is nothing to transfer: the request is invalid, or
/// its target is this node. All other transfer requests are handled in `shard/transfer.rs`.
fn validate_noop_transfer(env: &CallEnv<'_>, slot: SlotId, to: NodeId) -> StepResult {
    let config = &env.ctx.config;
    let message = if slot.0 >= config.slots {
        alloc::format!("there is no slot {}: choose one from 0 to {}", slot.0, config.slots - 1)
    } else if to == config.node {
        return Ok(NextAction::Respond(ApiResponse::Done));
    } else {
        let voters: Vec<u16> = config.voters(slot, env.ctx.store).iter().map(|replica| replica.node.0).collect();
        alloc::format!("node {} has no replica of slot {}: choose one of {voters:?}", to.0, slot.0)
    };
    Err(Refusal::Invalid(Text::from(message)))
}

/// Validates the channel key, and asks the channel authority to delete the channel.
fn delete_channel(env: &mut CallEnv<'_>, call: u64, channel: ChannelKey) -> StepResult {
    let base_id = crate::ids::channel::base_id(&channel.id);
    let is_valid =
        crate::ids::channel::stored_key_for_read("", base_id, channel.kind).is_ok_and(|key| *key.id == *base_id);
    if !is_valid {
        return Err(invalid_channel());
    }
    let leader = env.ctx.leader_for_key(&channel.id);
    let reply_to = env.ctx.local_address(call);
    env.ctx.send_to_leader(leader, ShardRequest::Delete { reply_to, channel: channel.clone() });
    Ok(NextAction::Wait(CallState::DeleteChannel(channel)))
}
