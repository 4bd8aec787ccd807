//! API calls that read and change channel records, member lists, deny lists, allow lists and system accounts (http-api
//! 6, 8.4, semantics 6.8).
//!
//! A channel's *record* ([`ChannelRecord`]) holds its flags and the current *generation* (version) of each of its
//! lists. A call changes a list by proposing *commands*, which are entries in the slot's Raft log. To replace a list, a
//! call first stores the new entries under a new generation (the *staged* list). Its last command then switches the
//! record to that generation.
//!
//! A list change can also update the users' *membership rows*, which record the channels that each user belongs to.
//! These rows may be in other slots, so they are updated through the slot's *outbox*, a stored queue of updates for
//! other slots.

use super::limits;
use super::{
    CORRUPT, CallEnv, CallState, Execute, StateBox, StepResult, check_outcome, into_pages, into_rows, respond, send,
    wait,
};
use crate::api::{
    ChangeList, ChangeSystemUids, Disband, ListChange, ListEntry, ListPage, ReadChannel, ReadList, SendRequest,
    SetChannel, SystemUids,
};
use crate::config::HistoryVisibility;
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, SlotId, channel, channel_type, kind};
use crate::shard_msg::{Invalidation, ReadKind, ReadResponse};
use crate::slot::SlotWaiter;
use crate::store::lists::{ChannelRecord, ListEntryRow, ListKind, MembershipChange};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::lists::{ListCommand, ListEdit, ListOp};
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

impl Execute for SetChannel {
    /// With strict rules, clearing the `disband` flag starts a new group. That needs the last seq of the old one.
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if !env.ctx.config.access.strict || self.flags.disband || kind::is_two_party(self.channel.kind) {
            return set_record(env, call, self, 0);
        }
        let slot = env.led_slot(env.slot_of(&self.channel.id))?;
        env.load(call, [Query::Get { family: Family::Meta, key: keys::record(slot, &self.channel) }]);
        wait(self)
    }
}

impl CallState for SetChannel {
    fn on_rows(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let record = into_rows(results)?.pop().flatten().map(|row| ChannelRecord::decode(&row)).transpose();
        if !record.map_err(|_| CORRUPT)?.is_some_and(|record| record.flags.disband) {
            return set_record(env, call, *self, 0);
        }
        env.read(call, 0, self.channel.clone(), &Text::EMPTY, ReadKind::END);
        self.wait()
    }

    fn on_read(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, _: u32, response: Box<ReadResponse>) -> StepResult {
        response.result.clone()?;
        set_record(env, call, *self, response.last)
    }
}

fn set_record(env: &mut CallEnv<'_>, call: u64, SetChannel { channel, flags }: SetChannel, floor: u64) -> StepResult {
    let command = ListCommand::SetRecord { channel: channel.clone(), flags, floor, now_ms: env.ctx.now.wall.0 };
    env.propose(call, env.slot_of(&channel.id), Command::Lists(command))?;
    if flags.ban && channel.kind == channel_type::PERSON { wait(Ban(channel)) } else { await_record_change(channel) }
}

/// The state of a call that commits a ban. The value is the key of the user's person channel, whose record stores the
/// ban.
#[derive(Clone, Debug)]
struct Ban(ChannelKey);

impl CallState for Ban {
    /// Waits until the committed ban has made the user's connections unusable.
    fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        env.users.await_kicks(env.ctx, env.slots, SlotWaiter::Call(call), self.0.id.clone());
        await_record_change(self.0)
    }
}

impl Execute for Disband {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { channel } = self;
        let now_ms = env.ctx.now.wall.0;
        let slot = env.slot_of(&channel.id);
        env.propose(call, slot, Command::Lists(ListCommand::Disband { channel: channel.clone(), now_ms }))?;
        await_record_change(channel)
    }
}

/// Waits for a change of the channel's record to be applied.
///
/// Other shards may cache the record, and these caches must be invalidated after the change. A list change ends with
/// that step, so this function reuses it: the new state is an empty list change whose last command has been
/// proposed.
fn await_record_change(channel: ChannelKey) -> StepResult {
    let state = ChangeListCall {
        is_last_command: true,
        ..ChangeListCall::new(channel, ListKind::Allowed, ListChange::Add(Vec::new()))
    };
    wait(state)
}

/// The state of a list change.
///
/// If needed, the call first reads the last seq of the channel and of its *command channel*, the separate log of its
/// `sync_once` messages. It then loads the channel record and proposes one command per batch of uids.
#[derive(Clone, Debug)]
pub(super) struct ChangeListCall {
    channel: ChannelKey,
    list: ListKind,
    change: ListChange,
    /// The number of uids covered by the commands proposed so far.
    uid_offset: usize,
    /// The change to apply to the membership rows of the affected users.
    membership_change: MembershipChange,
    /// The number of outstanding reads of the last seqs of the channel and its command channel.
    pending_reads: u8,
    /// The list generation that the next command edits. If the call replaces the list, this is the generation of the
    /// staged list. That generation is assigned when the first command is applied.
    generation: u64,
    /// The value for [`ListEdit::members_generation`].
    members_generation: u64,
    /// The floor of new members.
    floor: u64,
    /// Whether the last command has been proposed.
    is_last_command: bool,
    /// Whether all commands have been applied.
    is_applied: bool,
    /// The slot log indexes of the applied commands. The call waits until the outbox entries of these commands are
    /// completed.
    outbox_indexes: Vec<u64>,
    /// The message to send to the members of a temporary channel once its member list is stored. A temporary channel is
    /// created for a message that is addressed to a list of uids.
    then_send: Option<Box<SendRequest>>,
    /// When the call gives up on `then_send` if membership rows are still missing. `None` until that wait starts.
    rows_deadline: Option<Instant>,
}

impl Execute for ChangeList {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        ChangeListCall::new(self.channel, self.list, normalize_change(self.change)?).start(env, call)
    }
}

/// A request is its own state while it waits for earlier, conflicting changes.
impl CallState for ChangeList {
    fn is_changing_list(&self) -> bool {
        true
    }

    fn on_unblocked(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        (*self).start(env, call)
    }
}

/// Sorts and deduplicates the uids, removes blank ones, and checks the limits.
fn normalize_change(mut change: ListChange) -> Result<ListChange, Refusal> {
    let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &mut change;
    uids.retain(|u| !u.trim().is_empty());
    uids.sort_unstable();
    uids.dedup();
    if uids.len() > limits::LIST_CHANGE_MAX {
        return Err(Refusal::invalid("too many uids: send at most 100000 per call"));
    }
    if uids.iter().any(|u| u.len() > limits::UID_MAX) {
        return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
    }
    if uids.is_empty() && !matches!(change, ListChange::Set(_)) {
        return Err(Refusal::invalid("at least one non-empty uid is required"));
    }
    Ok(change)
}

impl ChangeListCall {
    fn new(channel: ChannelKey, list: ListKind, change: ListChange) -> Self {
        // `live` is `true` if the change starts memberships. A membership starts when the user is added to a list, and
        // ends on removal. For a deny list it is the reverse.
        let live = match (list, &change) {
            (ListKind::Denied, c) => matches!(c, ListChange::Remove(_)),
            (_, c) => !matches!(c, ListChange::Remove(_)),
        };
        let membership_change =
            MembershipChange { live, unread: list != ListKind::Members, ..MembershipChange::default() };
        Self {
            channel,
            list,
            change,
            uid_offset: 0,
            membership_change,
            pending_reads: 0,
            generation: 0,
            members_generation: 0,
            floor: 0,
            is_last_command: false,
            is_applied: false,
            outbox_indexes: Vec::new(),
            then_send: None,
            rows_deadline: None,
        }
    }

    /// Creates a call that sets the members of a temporary channel and then sends a message to them.
    pub fn with_send(channel: ChannelKey, uids: Vec<Text>, send: SendRequest) -> Result<Self, Refusal> {
        let then_send = Some(Box::new(send));
        Ok(Self { then_send, ..Self::new(channel, ListKind::Members, normalize_change(ListChange::Set(uids))?) })
    }

    fn uids(&self) -> &[Text] {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &self.change;
        uids
    }

    /// Returns whether the last command is proposed and needs no retry. The slot's log then keeps it ahead of later
    /// changes, so these need not wait for its commit.
    ///
    /// This excludes a command that starts a generation, because later changes must load that generation. It also
    /// excludes a removal from the deny list, which is retried if the member list is replaced.
    fn has_proposed_final_edit(&self) -> bool {
        let may_overlap = match self.change {
            ListChange::Add(_) => true,
            ListChange::Remove(_) => self.list != ListKind::Denied,
            ListChange::Set(_) => false,
        };
        may_overlap && self.is_last_command && self.generation != 0
    }

    fn slot(&self, env: &CallEnv<'_>) -> SlotId {
        env.slot_of(&self.channel.id)
    }

    /// Starts the list change.
    ///
    /// For a new member, all existing messages count as read (semantics 6.2.2). If the change can start memberships,
    /// the call therefore first reads the last seqs of the channel and of its command channel.
    pub fn start(mut self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        env.led_slot(self.slot(env))?;
        let needs_last_seqs =
            self.list != ListKind::Allowed && self.channel.kind != channel_type::PERSON && self.membership_change.live;
        if !needs_last_seqs {
            return self.load_record(env, call);
        }
        let command_channel = ChannelKey { id: channel::command_id(&self.channel.id), kind: self.channel.kind };
        for (part, channel) in [self.channel.clone(), command_channel].into_iter().enumerate() {
            env.read(call, part as u32, channel, &Text::EMPTY, ReadKind::END);
        }
        self.pending_reads = 2;
        wait(self)
    }

    /// Loads the channel record, which holds the current generation of each list.
    fn load_record(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let key = keys::record(self.slot(env), &self.channel);
        env.load(call, [Query::Get { family: Family::Meta, key }]);
        wait(self)
    }

    /// Returns the seq up to which messages are hidden from the users whom this change makes members (semantics 6.2.9).
    fn floor_of_new_members(&self, env: &CallEnv<'_>, record: &ChannelRecord) -> u64 {
        // A user who joins a disbanded group belongs to its successor. Only an import adds the first members that late.
        let has_ended =
            env.ctx.config.access.strict && record.flags.disband && record.list(ListKind::Members).generation > 0;
        match record.flags.history.unwrap_or(env.ctx.config.access.history) {
            _ if self.list != ListKind::Members || !self.membership_change.live => 0,
            HistoryVisibility::Joined => self.membership_change.last_seq,
            HistoryVisibility::All if has_ended => self.membership_change.last_seq,
            // With a floor, a user who rejoins also skips the old group's commands.
            HistoryVisibility::All => record.floors.all_users,
        }
    }

    /// Proposes the command for the next batch of uids.
    fn propose_next_edit(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let from = self.uid_offset;
        let to = self.uids().len().min(from + env.ctx.config.page_sizes.command_uids as usize);
        let last = to == self.uids().len();
        let op = match &self.change {
            ListChange::Add(_) => ListOp::Add,
            ListChange::Remove(_) => ListOp::Remove,
            ListChange::Set(_) => {
                let first = from == 0;
                ListOp::Set { staged_by: call, first, last }
            }
        };
        let uids = self.uids()[from..to].iter().map(Text::detached).collect();
        let edit = ListEdit {
            channel: self.channel.clone(),
            list: self.list,
            op,
            generation: self.generation,
            members_generation: self.members_generation,
            floor: self.floor,
            membership_change: self.membership_change,
            now_ms: env.ctx.now.wall.0,
            uids,
        };
        (self.uid_offset, self.is_last_command) = (to, last);
        let result = env.propose(call, self.slot(env), Command::Lists(ListCommand::Edit(edit)));
        // If earlier batches are already applied, return `Timeout`, which means that the outcome is unknown. Any other
        // refusal would imply that nothing changed.
        result.map_err(|refusal| if from > 0 { Refusal::Timeout } else { refusal })?;
        self.wait()
    }

    /// Finishes the call after all commands are committed.
    ///
    /// Sends `then_send` if it is set. Otherwise waits until the outbox has updated the membership rows in other slots,
    /// or until that wait times out, and then invalidates the caches of other shards.
    fn finish_after_outbox(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if let Some(send) = self.then_send.take() {
            return self.send_after_outbox(env, call, send);
        }
        let slot = self.slot(env);
        self.is_applied = true;
        while let Some(index) = self.outbox_indexes.pop() {
            if env.outbox.add_waiting_call(slot, index, call) {
                return self.wait();
            }
        }
        let is_person = self.channel.kind == channel_type::PERSON;
        let invalidation =
            if is_person { Invalidation::User(self.channel.id.clone()) } else { Invalidation::FormerLeader };
        env.invalidate(call, slot, &invalidation)
    }

    /// Sends the message once the recipients have their membership rows, because a command sync finds the message only
    /// through these rows. The rows may stem from an earlier call for the same recipients.
    ///
    /// Does not wait for a slot without a leader. The users of that slot cannot sync until it has a leader again, and
    /// the outbox then writes their rows.
    fn send_after_outbox(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, send: Box<SendRequest>) -> StepResult {
        // Only the slot's leader knows the pending entries.
        env.led_slot(self.slot(env))?;
        if !env.outbox.wait_for_rows(env.ctx, &self.channel, self.uids(), call) {
            return send::send_to_temp_channel(env, call, self.channel, *send);
        }
        let now = env.ctx.now.mono;
        if now >= *self.rows_deadline.get_or_insert(now + limits::COMMAND_ROWS_TIMEOUT) {
            return Err(refuse_for_outbox(env));
        }
        self.then_send = Some(send);
        self.wait()
    }
}

/// Counts and returns the refusal of a call for which the outbox is too far behind.
fn refuse_for_outbox(env: &mut CallEnv<'_>) -> Refusal {
    env.ctx.counters.overload.queue_refusals += 1;
    Refusal::Reason(ReasonCode::RATE_LIMIT)
}

impl CallState for ChangeListCall {
    fn is_changing_list(&self) -> bool {
        !self.is_applied && !self.has_proposed_final_edit()
    }

    fn awaits_last_list_command(&self) -> bool {
        self.is_last_command && !self.is_applied
    }

    /// Stores the last seq of the channel (`part` 0) or of its command channel (`part` 1).
    fn on_read(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        part: u32,
        response: Box<ReadResponse>,
    ) -> StepResult {
        response.result.clone()?;
        if part == 0 {
            self.membership_change.last_seq = response.last;
        } else {
            self.membership_change.last_command_seq = response.last;
        }
        self.pending_reads = self.pending_reads.saturating_sub(1);
        if self.pending_reads > 0 { self.wait() } else { self.load_record(env, call) }
    }

    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let record = into_rows(results)?.pop().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
        let record = record.map_err(|_| CORRUPT)?.unwrap_or_default();
        let has_same_members =
            self.then_send.is_some() && record.list(ListKind::Members).count == self.uids().len() as u64;
        if has_same_members {
            // The id of a temporary channel is the hash of its members, so every call for this channel stores the same
            // list. If the stored list has the expected size, an earlier call has already stored it.
            self.is_last_command = true;
            return self.finish_after_outbox(env, call);
        }
        let has_applied_edits = !self.outbox_indexes.is_empty();
        if !has_applied_edits && env.outbox.is_overloaded(env.ctx, self.uids()) {
            return Err(refuse_for_outbox(env));
        }
        self.floor = self.floor_of_new_members(env, &record);
        let needs_members = match (self.list, &self.change) {
            (ListKind::Denied, ListChange::Remove(_)) => true,
            (ListKind::Members, ListChange::Set(_)) => self.floor > 0 || record.floors.has_member_floors,
            _ => false,
        };
        self.members_generation = if needs_members { record.list(ListKind::Members).generation } else { 0 };
        if !matches!(self.change, ListChange::Set(_)) {
            self.generation = record.list(self.list).generation;
        }
        self.propose_next_edit(env, call)
    }

    fn on_applied(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        match outcome {
            Outcome::Stale if !matches!(self.change, ListChange::Set(_)) => {
                // The list was replaced concurrently. Reload the record and retry the last batch.
                let page_size = env.ctx.config.page_sizes.command_uids as usize;
                self.uid_offset = self.uid_offset.saturating_sub(1) / page_size * page_size;
                self.is_last_command = false;
                return self.load_record(env, call);
            }
            Outcome::Stale => return Err(Refusal::invalid("another call replaced the list concurrently")),
            Outcome::ListEdited { generation, index } => {
                self.generation = *generation;
                self.outbox_indexes.push(*index);
            }
            other => check_outcome(other)?,
        }
        if !self.is_last_command {
            return self.propose_next_edit(env, call);
        }
        self.finish_after_outbox(env, call)
    }

    fn on_outbox_completed(self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        self.finish_after_outbox(env, call)
    }
}

/// The state of a call that reads one page of a list. It loads the channel record to find the current generation, and
/// then the rows of that generation.
#[derive(Clone, Debug)]
struct ReadListCall {
    channel: ChannelKey,
    list: ListKind,
    /// The uid after which the page starts. Empty for the first page.
    after: Text,
    limit: u32,
    /// The generation whose rows are being loaded, or `None` until the record is loaded.
    generation: Option<u64>,
}

impl ReadListCall {
    fn record_query(&self, env: &CallEnv<'_>) -> Query {
        Query::Get { family: Family::Meta, key: keys::record(env.slot_of(&self.channel.id), &self.channel) }
    }
}

impl CallState for ReadListCall {
    fn on_rows(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let mut results = results.ok_or(Refusal::Store(StoreFault::Io))?;
        let range_results = results.split_off(results.len().min(1));
        let record = into_rows(Some(results))?.pop().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
        let generation = record.map_err(|_| CORRUPT)?.unwrap_or_default().list(self.list).generation;
        if self.generation == Some(generation) {
            let (rows, more) = into_pages(Some(range_results))?.pop().ok_or(CORRUPT)?;
            let parse_entry = |(key, row)| {
                let uid = keys::parse_list_entry(&key, &self.channel)?;
                Some(ListEntry { uid, since_ms: ListEntryRow::decode(&row).ok()?.since_ms })
            };
            let entries = rows.into_iter().map(parse_entry).collect::<Option<Vec<_>>>().ok_or(CORRUPT)?;
            return respond(ListPage { entries, more });
        }
        cover!(env.ctx, "list replaced during its read", self.generation.is_some());
        // Another call may replace the list, and a background task may then remove the old rows before this call loads
        // them. Load the record again in the same storage snapshot as the rows, to verify that the rows belong to the
        // current generation.
        self.generation = Some(generation);
        let slot = env.slot_of(&self.channel.id);
        let (from, to) = keys::list_range(slot, &self.channel, self.list, generation, &self.after);
        let (rows_max, bytes_max) = (self.limit, limits::SYNC_BYTES_MAX);
        let range_query = Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false };
        env.load(call, [self.record_query(env), range_query]);
        self.wait()
    }
}

impl Execute for ReadList {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { channel, list, after, limit } = self;
        let read =
            ReadListCall { channel, list, after, limit: limit.clamp(1, limits::LIST_PAGE_MAX), generation: None };
        env.led_slot(env.slot_of(&read.channel.id))?;
        env.load(call, [read.record_query(env)]);
        wait(read)
    }
}

impl Execute for ReadChannel {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let channel = &self.channel;
        let slot = env.led_slot(env.slot_of(&channel.id))?;
        env.load(call, [Query::Get { family: Family::Meta, key: keys::record(slot, channel) }]);
        wait(self)
    }
}

impl CallState for ReadChannel {
    fn on_rows(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, results: Option<Vec<QueryResult>>) -> StepResult {
        let record = into_rows(results)?.pop().flatten().map(|row| ChannelRecord::decode(&row)).transpose();
        respond(record.map_err(|_| CORRUPT)?.map(Box::new))
    }
}

impl Execute for ChangeSystemUids {
    /// Adds `uids` to the system accounts if `add` is `true`, and removes them otherwise. Slot 0 stores the accounts.
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let Self { mut uids, add } = self;
        uids.retain(|u| !u.trim().is_empty());
        uids.sort_unstable();
        uids.dedup();
        let existing_count = env.ctx.system_uids().map_or(0, |list| list.len());
        if uids.len() > limits::COMMAND_UIDS_MAX || (add && existing_count + uids.len() > limits::SYSTEM_UIDS_MAX) {
            return Err(Refusal::invalid(
                "too many uids: the limits are 1000 per call and 10000 system accounts in total",
            ));
        }
        if uids.iter().any(|u| u.len() > limits::UID_MAX) {
            return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
        }
        if uids.is_empty() {
            return respond(());
        }
        env.propose(call, SlotId(0), Command::Lists(ListCommand::System { uids, add }))?;
        wait(ChangeSystemUidsCall)
    }
}

/// The state of a call that commits a change of the system accounts, reloads them, and sends them to all shards.
#[derive(Clone, Debug)]
struct ChangeSystemUidsCall;

impl CallState for ChangeSystemUidsCall {
    fn on_applied(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        check_outcome(outcome)?;
        env.system_accounts.read_for_call(env.ctx, call)?;
        self.wait()
    }

    fn on_system_uids(self: Box<Self>, env: &mut CallEnv<'_>, call: u64, invalidation: &Invalidation) -> StepResult {
        env.invalidate(call, SlotId(0), invalidation)
    }
}

impl Execute for SystemUids {
    fn start(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if !env.ctx.has_current_system_uids() {
            env.system_accounts.read_for_call(env.ctx, call)?;
            return wait(self);
        }
        let uids = env.ctx.system_uids().map_or_else(Vec::new, |list| list.to_vec());
        respond(uids)
    }
}

impl CallState for SystemUids {
    fn on_system_uids(self: Box<Self>, _: &mut CallEnv<'_>, _: u64, invalidation: &Invalidation) -> StepResult {
        if let Invalidation::SystemUids(_, uids) = invalidation { respond(uids.to_vec()) } else { self.wait() }
    }
}
