//! API calls at their home shard: from request to answer, with a deadline (decisions A2). One file per kind of call.

mod commands;
mod conversations;
mod cursor;
mod deletion;
mod devices;
mod events;
mod hooks;
mod import;
mod lists;
mod messages;
mod readable;
mod retention;
mod send;
mod several;

pub use send::Ack;

use crate::api::retention::Stage;
use crate::api::{ApiAnswer, ApiRequest, EventAnswer, EventRequest, EventSync, SendRequest, Sent};
use crate::conn::ids::Ids;
use crate::ctx::{Ctx, LoadWaiter, Timer};
use crate::error::{Refusal, StoreFault};
use crate::hook::Feeds;
use crate::hook::check::Checks;
use crate::ids::channel::SYSTEM_UID;
use crate::ids::{Address, CallId, ChannelKey, NodeId, SlotId};
use crate::limits;
use crate::mail::{Answer, Forgotten, Question, ReadAnswer, ReadJob, Reader, Want};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::output::Output;
use crate::slot::grants::Grants;
use crate::slot::outbox::Outbox;
use crate::slot::{Slots, Waiter};
use crate::store::{Found, Page, Query};
use crate::system::SystemAccounts;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use crate::user::Users;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::{ReasonCode, Text};

/// What a call is about to do, or waits for.
#[derive(Clone, Debug)]
enum Task {
    SetToken(devices::SetToken),
    Quit(devices::Quit),
    /// The record of a person that bans them.
    Ban(ChannelKey),
    Online(devices::Online),
    /// The command under way is all there is.
    Command,
    Delete(SlotId),
    /// Rows of a list that are read.
    ReadList(lists::ReadList),
    ReadChannel,
    List(Box<lists::ListTask>),
    /// A change of what others remember, until they have forgotten.
    Forget,
    System,
    /// The system accounts, which a new leader still has to read.
    ReadSystem,
    /// A message that is judged by its sender's rights, while their record is read.
    Check(Box<SendRequest>),
    Send(send::Sending),
    Batch(send::Batch),
    Import {
        unanswered: usize,
    },
    Messages(messages::Messages),
    Conversations(Box<conversations::Sync>),
    Cursor(cursor::Cursor),
    Commands(Box<commands::CommandSync>),
    CommandAck(Text),
    Readable(readable::Readable),
    /// An event whose session is being read, and whether a message with an audience was being sent under its number.
    Event(Box<EventRequest>, bool),
    EventSync(Box<EventSync>),
    /// A message that is stored, while its session is.
    Registered(Sent),
    Hooks(Box<hooks::Waiting>),
    Retention(retention::Waiting),
    Deleting(Box<deletion::Deleting>),
}

#[derive(Clone, Debug)]
struct Pending {
    id: Address<CallId>,
    task: Task,
}

/// The machines beside, which calls use.
pub struct Machines<'a> {
    pub ctx: &'a mut Ctx,
    pub slots: &'a mut Slots,
    pub ids: &'a mut Ids,
    pub outbox: &'a mut Outbox,
    pub users: &'a mut Users,
    pub system: &'a mut SystemAccounts,
    pub grants: &'a mut Grants,
    pub feeds: &'a Feeds,
    pub checks: &'a Checks,
    /// Logs that have rows of deleted messages.
    pub unpruned: usize,
}

/// Calls in flight at this shard.
#[derive(Clone, Debug)]
pub struct Calls {
    pending: BTreeMap<u64, Pending>,
    deadlines: VecDeque<(Instant, u64)>,
    for_some: events::ForSome,
    newest_syncs: commands::NewestSyncs,
    timer_at: Instant,
    next: u64,
}

impl Default for Calls {
    fn default() -> Self {
        let (pending, deadlines, for_some, newest_syncs) = Default::default();
        Self { pending, deadlines, for_some, newest_syncs, timer_at: Instant::NEVER, next: 1 }
    }
}

/// How a step of a call ended.
type Step = Result<Next, Refusal>;

/// What comes after a step.
#[derive(Debug)]
enum Next {
    /// The call is answered.
    Answer(ApiAnswer),
    /// It goes on with this.
    Wait(Task),
}

fn reply(ctx: &mut Ctx, to: Address<CallId>, answer: ApiAnswer) {
    if to.shard == ctx.me() {
        ctx.push(Output::Answer { call: to.who, answer });
    } else {
        ctx.answer(to.shard, Answer::Call { call: to.who, answer: Box::new(answer) });
    }
}

fn not_served() -> Refusal {
    Refusal::invalid("channel_id or channel_type is not that of a channel")
}

/// The rows of a load of keys, if the store could read them all.
fn points(found: Option<Vec<Found>>) -> Result<Vec<Option<Bytes>>, Refusal> {
    Found::rows(found).map_err(Refusal::Store)
}

/// The pages of a load, if the store could read them all.
fn pages(found: Option<Vec<Found>>) -> Result<Vec<Page>, Refusal> {
    let pages = found.ok_or(StoreFault::Io).and_then(|found| found.into_iter().map(Found::into_page).collect());
    pages.map_err(Refusal::Store)
}

const DAMAGED: Refusal = Refusal::Store(StoreFault::Corrupt);

impl Machines<'_> {
    fn slot_of(&self, key: &str) -> SlotId {
        self.ctx.home(key).slot
    }

    /// The slot takes the command, and the call learns its outcome.
    fn propose(&mut self, call: u64, slot: SlotId, command: Command) -> Result<(), Refusal> {
        if self.ctx.is_disk_behind() {
            self.ctx.counters.disk_refusals += 1;
            return Err(Refusal::Reason(ReasonCode::RATE_LIMIT));
        }
        let taken = self.slots.propose(self.ctx, slot, command, Waiter::Call(call));
        if taken { Ok(()) } else { Err(Refusal::Busy) }
    }

    fn load(&mut self, call: u64, queries: impl IntoIterator<Item = Query>) {
        self.ctx.load(LoadWaiter::Call(call), queries);
    }

    /// Reads a channel as `viewer` sees it. Nobody, and the system, see all of it.
    fn read(&mut self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, want: Want) {
        self.read_for(call, part, channel, viewer, want, false);
    }

    /// The same, with what became of messages that events followed.
    fn read_with_events(&mut self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, want: Want) {
        self.read_for(call, part, channel, viewer, want, true);
    }

    fn read_for(&mut self, call: u64, part: u32, channel: ChannelKey, viewer: &Text, want: Want, events: bool) {
        let viewer = if *viewer == SYSTEM_UID { Text::EMPTY } else { viewer.clone() };
        let (home, back) = (self.ctx.home(&channel.id), self.ctx.here(Reader::Call { call, part }));
        self.ctx.ask(home, Question::Read(Box::new(ReadJob { back, channel, want, events, viewer })));
    }

    /// Every shard forgets what it remembers; then the call is done.
    fn forget(&mut self, call: u64, slot: SlotId, what: &Forgotten) -> Next {
        let waits = self.grants.begin(self.ctx, self.slots, call, slot, what);
        if waits { Next::Wait(Task::Forget) } else { Next::Answer(ApiAnswer::Done) }
    }
}

/// What applying a command means for a call that only wanted it applied.
fn settled(outcome: &Outcome) -> Result<(), Refusal> {
    match outcome {
        Outcome::Done | Outcome::Assigned { .. } | Outcome::Listed { .. } | Outcome::Event(_) | Outcome::Roll(_) => {
            Ok(())
        }
        Outcome::Refused(reason) => Err(Refusal::Reason(*reason)),
        Outcome::Stale => Err(Refusal::Busy),
        Outcome::Unknown => Err(Refusal::Timeout),
        Outcome::Damaged => Err(DAMAGED),
    }
}

impl Calls {
    /// Calls that are not answered.
    pub fn len(&self) -> usize {
        self.pending.len()
    }

    pub fn is_empty(&self) -> bool {
        self.pending.is_empty()
    }

    /// A call arrived.
    pub fn begin(&mut self, m: &mut Machines<'_>, id: Address<CallId>, request: ApiRequest) {
        if self.pending.len() >= limits::CALLS_MAX {
            return reply(m.ctx, id, ApiAnswer::Refused(Refusal::Busy));
        }
        if m.ctx.space_low && request.writes() {
            m.ctx.counters.space_refusals += 1;
            return reply(m.ctx, id, ApiAnswer::Refused(Refusal::Store(StoreFault::Full)));
        }
        let call = self.next;
        self.next += 1;
        let step = self.first_step(m, call, request);
        match step {
            Ok(Next::Wait(task)) => {
                self.pending.insert(call, Pending { id, task });
                let deadline = m.ctx.now.mono + limits::CALL;
                self.deadlines.push_back((deadline, call));
                if self.timer_at == Instant::NEVER {
                    m.ctx.arm(Timer::Calls, &mut self.timer_at, deadline);
                }
            }
            Ok(Next::Answer(answer)) => reply(m.ctx, id, answer),
            Err(refusal) => reply(m.ctx, id, ApiAnswer::Refused(refusal)),
        }
    }

    fn first_step(&mut self, m: &mut Machines<'_>, call: u64, request: ApiRequest) -> Step {
        request.check_sought()?;
        match request {
            ApiRequest::SetToken { uid, token, device_flag, device_level } => {
                devices::set_token(m, call, uid, token, device_flag, device_level)
            }
            ApiRequest::QuitDevices { uid, flags } => devices::quit(m, call, uid, flags),
            ApiRequest::EndConn { conn, kick } => devices::end(m, conn, kick),
            ApiRequest::OnlineStatus { uids } => devices::online(m, call, uids),
            ApiRequest::ChangeSystemUids { uids, add } => lists::change_system(m, call, uids, add),
            ApiRequest::SystemUids => Ok(lists::system_uids(m, call)),
            ApiRequest::SetChannel { channel, flags } => lists::set_record(m, call, channel, flags),
            ApiRequest::Disband { channel } => lists::disband(m, call, channel),
            ApiRequest::ChangeList { channel, list, change } => lists::change(m, call, channel, list, change),
            ApiRequest::ReadList { channel, list, after, limit } => {
                lists::read_list(m, call, lists::ReadList::new(channel, list, after, limit))
            }
            ApiRequest::ReadChannel { channel } => lists::read_channel(m, call, &channel),
            ApiRequest::Send(send) => {
                let message = events::ForSome::message_of(&send);
                send::send(m, call, *send).inspect(|_| self.for_some.add(message, call))
            }
            ApiRequest::SendBatch { from_uid, subscribers, flags, payload } => {
                send::batch(m, call, &from_uid, &subscribers, flags, &payload)
            }
            ApiRequest::Import { channel, messages } => import::begin(m, call, &channel, messages),
            ApiRequest::MessageSync(query) => messages::sync(m, call, query),
            ApiRequest::FindMessages { at, seqs, ids, client_msg_nos } => {
                messages::find(m, call, &at, Want::Find { seqs, ids, client_msg_nos })
            }
            ApiRequest::LastMessage { at } => messages::last(m, call, &at),
            ApiRequest::ConversationSync(query) => conversations::sync(m, call, query),
            ApiRequest::SyncByChannels { uid, channels, msg_count } => {
                conversations::by_channels(m, call, uid, &channels, msg_count)
            }
            ApiRequest::ConversationChannels { uid } => conversations::channels(m, call, uid),
            ApiRequest::UserChannels { uid, after, limit } => {
                conversations::channels_behind(m, call, uid, after.as_ref(), limit)
            }
            ApiRequest::ReadableChannels { uid, only } => readable::channels(m, call, uid, only),
            ApiRequest::MoveCursor { uid, channel_id, channel_type, to } => {
                cursor::move_cursor(m, call, uid, &channel_id, channel_type, to)
            }
            ApiRequest::CommandSync { uid, limit } => commands::sync(m, call, uid, limit),
            ApiRequest::CommandAck { uid } => commands::ack(m, call, uid),
            ApiRequest::AppendEvent(event) => {
                let early = self.for_some.calls(&event).any(|send| self.pending.contains_key(&send));
                events::append(m, call, event, early)
            }
            ApiRequest::EventSync(query) => events::sync(m, call, query),
            ApiRequest::TransferSlot { slot, to } => stay(m, slot, to),
            ApiRequest::Retention(request) => retention::begin(m, call, *request),
            ApiRequest::Hooks(request) => hooks::begin(m, call, request),
            ApiRequest::DeleteChannel { channel_id, channel_type } => {
                delete_channel(m, call, ChannelKey { id: channel_id, kind: channel_type })
            }
        }
    }

    /// Calls that are overdue get their answer: the outcome is unknown.
    pub fn on_timer(&mut self, ctx: &mut Ctx) {
        self.timer_at = Instant::NEVER;
        self.for_some.retain(|call| self.pending.contains_key(&call));
        self.newest_syncs.prune(self.pending.keys().next().copied());
        while let Some((deadline, call)) = self.deadlines.front().copied() {
            if ctx.mutant(Mutant::CallTimerNotRearmed) && deadline > ctx.now.mono {
                return;
            }
            if deadline > ctx.now.mono {
                if self.pending.contains_key(&call) {
                    ctx.arm(Timer::Calls, &mut self.timer_at, deadline);
                    return;
                }
            } else if let Some(p) = self.pending.remove(&call) {
                reply(ctx, p.id, ApiAnswer::Refused(Refusal::Timeout));
            }
            self.deadlines.pop_front();
        }
    }

    /// Goes on with a call that is still waited for.
    fn go_on(
        &mut self,
        m: &mut Machines<'_>,
        call: u64,
        step: impl FnOnce(&mut Self, &mut Machines<'_>, Task) -> Step,
    ) {
        let Some(Pending { id, task }) = self.pending.remove(&call) else { return };
        match step(self, m, task) {
            Ok(Next::Wait(task)) => {
                self.pending.insert(call, Pending { id, task });
            }
            Ok(Next::Answer(answer)) => reply(m.ctx, id, answer),
            Err(refusal) => reply(m.ctx, id, ApiAnswer::Refused(refusal)),
        }
    }

    /// A slot command of a call is applied.
    pub fn on_applied(&mut self, m: &mut Machines<'_>, call: u64, outcome: &Outcome) {
        self.go_on(m, call, |_, m, task| match task {
            Task::SetToken(t) => settled(outcome).map(|()| t.stored(m, call)),
            Task::Quit(q) => settled(outcome).map(|()| q.cleared(m, call)),
            Task::Ban(person) => settled(outcome).map(|()| lists::banned(m, call, person)),
            Task::Commands(sync) => settled(outcome).map(|()| sync.recorded()),
            // The message is stored: Busy would say that nothing was done.
            Task::Registered(_) if *outcome == Outcome::Stale => Err(Refusal::Timeout),
            Task::Registered(sent) => settled(outcome).map(|()| Next::Answer(ApiAnswer::Sent(sent))),
            Task::Retention(waiting) => waiting.applied(outcome),
            Task::Deleting(step) => step.applied(outcome),
            Task::Hooks(_) => hooks::applied(outcome),
            Task::List(list) => list.applied(m, call, outcome),
            Task::System => settled(outcome).map(|()| {
                m.system.ask(m.ctx, call);
                Next::Wait(Task::System)
            }),
            _ => settled(outcome).map(|()| Next::Answer(ApiAnswer::Done)),
        });
    }

    /// Rows of a call were read; `None` = the store could not.
    pub fn on_rows(&mut self, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) {
        self.go_on(m, call, |calls, m, task| match task {
            Task::List(list) => list.on_record(m, call, found),
            Task::ReadList(r) => r.on_rows(m, call, found),
            Task::Hooks(waiting) => waiting.on_rows(m, call, found),
            Task::Retention(waiting) => waiting.on_rows(m, call, found),
            Task::Deleting(step) => step.on_rows(m, call, found),
            Task::Check(request) => send::on_sender(m, call, *request, found),
            Task::ReadChannel => lists::on_channel(found),
            Task::Conversations(sync) => sync.on_rows(m, call, found),
            Task::Commands(sync) => sync.on_rows(m, &mut calls.newest_syncs, call, found),
            Task::Readable(task) => task.on_rows(m, call, found),
            Task::CommandAck(uid) => commands::on_handed(m, &calls.newest_syncs, call, uid, found),
            Task::Event(event, early) => events::on_session(m, call, *event, early, found),
            Task::EventSync(query) => events::on_lanes(&query, found),
            other => Ok(Next::Wait(other)),
        });
    }

    /// One read of a call is done.
    pub fn on_read(&mut self, m: &mut Machines<'_>, call: u64, part: u32, answer: Box<ReadAnswer>) {
        self.go_on(m, call, |calls, m, task| match task {
            Task::Messages(task) => task.on_read(*answer),
            Task::Conversations(sync) => sync.on_read(m, call, part, answer),
            Task::Hooks(waiting) => waiting.on_read(m, call, *answer),
            Task::Deleting(step) => step.on_read(m, call, &answer),
            Task::Cursor(cursor) => cursor.on_read(m, call, &answer),
            Task::List(list) => list.on_read(m, call, part, &answer),
            Task::Commands(sync) => sync.on_read(m, &mut calls.newest_syncs, call, part, *answer),
            other => Ok(Next::Wait(other)),
        });
    }

    /// A message that a call sent is stored, or not.
    pub fn on_send_ack(&mut self, m: &mut Machines<'_>, call: u64, ack: send::Ack) {
        self.go_on(m, call, |_, m, task| match task {
            Task::Send(sending) => Ok(sending.acked(m, call, ack)),
            Task::Import { unanswered } => import::acked(unanswered, ack),
            Task::Batch(batch) => Ok(batch.acked(ack)),
            other => Ok(Next::Wait(other)),
        });
    }

    /// Nobody goes by what a call made void any more.
    pub fn on_forgotten(&mut self, m: &mut Machines<'_>, call: u64) {
        self.go_on(m, call, |_, _, task| match task {
            Task::Deleting(step) => step.go_to(Stage::Done),
            Task::Forget => Ok(Next::Answer(ApiAnswer::Done)),
            other => Ok(Next::Wait(other)),
        });
    }

    /// The system accounts as they are now are on their way to every shard.
    pub fn on_system(&mut self, m: &mut Machines<'_>, call: u64, told: &Forgotten) {
        self.go_on(m, call, |_, m, task| match (task, told) {
            (Task::ReadSystem, Forgotten::System(_, uids)) => Ok(Next::Answer(ApiAnswer::Uids(uids.to_vec()))),
            _ => Ok(m.forget(call, SlotId(0), told)),
        });
    }

    /// Membership rows that a call waited for are recorded, or take too long.
    pub fn on_paid(&mut self, m: &mut Machines<'_>, call: u64) {
        self.go_on(m, call, |_, m, task| match task {
            Task::List(list) => list.paid(m, call),
            other => Ok(Next::Wait(other)),
        });
    }

    /// The leader of a slot said who is online.
    pub fn on_online(
        &mut self,
        m: &mut Machines<'_>,
        call: u64,
        devices: Result<Vec<crate::api::OnlineDevice>, Refusal>,
    ) {
        self.go_on(m, call, |_, _, task| match task {
            Task::Online(online) => Ok(online.told(devices?)),
            other => Ok(Next::Wait(other)),
        });
    }

    /// The authority of a channel dealt with an event.
    pub fn on_event(&mut self, m: &mut Machines<'_>, call: u64, result: Result<EventAnswer, Refusal>) {
        self.go_on(m, call, |_, _, _| result.map(|told| Next::Answer(ApiAnswer::Event(told))));
    }

    /// The authority of a channel that had to go answered.
    pub fn on_deleted(&mut self, m: &mut Machines<'_>, call: u64, result: Result<(), Refusal>) {
        self.go_on(m, call, |_, m, task| match task {
            // A leader that was replaced could still answer a resend from the deleted log.
            Task::Delete(slot) => result.map(|()| m.forget(call, slot, &Forgotten::FormerLeader)),
            other => Ok(Next::Wait(other)),
        });
    }
}

/// A transfer that moves nothing. Those that do are taken by `shard/transfer.rs`.
fn stay(m: &Machines<'_>, slot: SlotId, to: NodeId) -> Step {
    let config = &m.ctx.config;
    let why = if slot.0 >= config.slots {
        alloc::format!("there is no slot {}: choose one from 0 to {}", slot.0, config.slots - 1)
    } else if to == config.node {
        return Ok(Next::Answer(ApiAnswer::Done));
    } else {
        let voters: Vec<u16> = config.voters(slot, m.ctx.store).iter().map(|r| r.node.0).collect();
        alloc::format!("node {} has no replica of slot {}: choose one of {voters:?}", to.0, slot.0)
    };
    Err(Refusal::Invalid(Text::from(why)))
}

fn delete_channel(m: &mut Machines<'_>, call: u64, channel: ChannelKey) -> Step {
    let own = crate::ids::channel::origin(&channel.id);
    let stored = crate::ids::channel::read_form("", own, channel.kind).is_ok_and(|k| *k.id == *own);
    if !stored {
        return Err(not_served());
    }
    let home = m.ctx.home(&channel.id);
    m.ctx.ask(home, Question::Delete { back: m.ctx.here(call), channel });
    Ok(Next::Wait(Task::Delete(home.slot)))
}
