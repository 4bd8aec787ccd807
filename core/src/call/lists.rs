//! Records and lists of channels, and system accounts (http-api 6, 8.4, semantics 6.8).

use super::{CORRUPT, CallEnv, CallState, NextAction, StepResult, check_outcome, into_pages, into_rows, send};
use crate::api::{ApiResponse, ListChange, ListEntry, SendRequest};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, SlotId, channel, channel_type};
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::{Invalidation, ReadKind, ReadResponse};
use crate::store::lists::{ChannelFlags, ChannelRecord, ListEntryRow, ListKind, MembershipChange};
use crate::store::rows::RowFormat;
use crate::store::{Family, Query, QueryResult, keys};
use crate::tables::lists::{ListCommand, ListEdit, ListOp};
use crate::tables::{Command, Outcome};
use crate::user::Kick;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Whether a record may be kept under this name. The pair of a person channel may have one (http-api 6).
fn check_channel(channel: &ChannelKey) -> Result<(), Refusal> {
    let id = &channel.id;
    if id.trim().is_empty() || id.len() > limits::CHANNEL_ID_MAX {
        return Err(Refusal::invalid("channel_id must be 1 to 255 bytes"));
    }
    if channel.kind == 0 {
        return Err(Refusal::invalid("channel_type must be from 1 to 255"));
    }
    if id.ends_with(channel::CMD_SUFFIX) {
        return Err(Refusal::invalid("a command channel has no record of its own; name its channel"));
    }
    Ok(())
}

pub(super) fn set_record(env: &mut CallEnv<'_>, call: u64, channel: ChannelKey, flags: ChannelFlags) -> StepResult {
    check_channel(&channel)?;
    let now_ms = env.ctx.now.wall.0;
    let slot = env.slot_of(&channel.id);
    env.propose(call, slot, Command::Lists(ListCommand::SetRecord { channel: channel.clone(), flags, now_ms }))?;
    Ok(NextAction::Wait(if flags.ban && channel.kind == channel_type::PERSON {
        CallState::Ban(channel)
    } else {
        record_changed_state(channel)
    }))
}

/// A ban is stored. It is answered when the person's connections are out for good.
pub(super) fn on_banned(env: &mut CallEnv<'_>, call: u64, user: ChannelKey) -> NextAction {
    env.users.kick_for_call(env.ctx, env.slots, call, user.id.clone(), Kick::BAN);
    NextAction::Wait(record_changed_state(user))
}

pub(super) fn disband(env: &mut CallEnv<'_>, call: u64, channel: ChannelKey) -> StepResult {
    check_channel(&channel)?;
    let now_ms = env.ctx.now.wall.0;
    let slot = env.slot_of(&channel.id);
    env.propose(call, slot, Command::Lists(ListCommand::Disband { channel: channel.clone(), now_ms }))?;
    Ok(NextAction::Wait(record_changed_state(channel)))
}

/// A record may be remembered elsewhere, and has to be forgotten like a list.
fn record_changed_state(channel: ChannelKey) -> CallState {
    let state = ChangeListCall {
        is_last_command: true,
        ..ChangeListCall::new(channel, ListKind::Allowed, ListChange::Add(Vec::new()))
    };
    CallState::ChangeList(Box::new(state))
}

/// A change of a list on its way: where the channel ends, then its record, then command after command.
#[derive(Clone, Debug)]
pub(super) struct ChangeListCall {
    channel: ChannelKey,
    list: ListKind,
    change: ListChange,
    /// Uids that commands under way and before have dealt with.
    uid_offset: usize,
    membership_change: MembershipChange,
    /// Reads of the channel's ends that are missing.
    pending_reads: u8,
    /// The generation that the next command is about; of a list that is staged, since its first command.
    generation: u64,
    members_generation: u64,
    /// The last command is under way.
    is_last_command: bool,
    /// Commands that owe membership rows.
    outbox_indexes: Vec<u64>,
    /// What is sent to the list once it is there.
    then_send: Option<Box<SendRequest>>,
}

pub(super) fn change_list(
    env: &mut CallEnv<'_>,
    call: u64,
    channel: ChannelKey,
    list: ListKind,
    change: ListChange,
) -> StepResult {
    check_channel(&channel)?;
    if channel.kind == channel_type::PERSON && list == ListKind::Members {
        return Err(Refusal::invalid("a person channel has no members; its lists are kept under the uid"));
    }
    ChangeListCall::new(channel, list, normalize_change(change)?).start(env, call)
}

/// Each uid once, and none that cannot be one.
fn normalize_change(mut change: ListChange) -> Result<ListChange, Refusal> {
    let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &mut change;
    uids.retain(|u| !u.trim().is_empty());
    uids.sort_unstable();
    uids.dedup();
    if uids.len() > limits::LIST_CHANGE_MAX {
        return Err(Refusal::invalid("at most 100000 uids may be given at once; send the rest with another call"));
    }
    if uids.iter().any(|u| u.len() > limits::UID_MAX) {
        return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
    }
    if uids.is_empty() && !matches!(change, ListChange::Set(_)) {
        return Err(Refusal::invalid("at least one uid is wanted"));
    }
    Ok(change)
}

impl ChangeListCall {
    fn new(channel: ChannelKey, list: ListKind, change: ListChange) -> Self {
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
            is_last_command: false,
            outbox_indexes: Vec::new(),
            then_send: None,
        }
    }

    /// The members of a temporary channel, and then what is sent to them.
    pub fn with_send(channel: ChannelKey, uids: Vec<Text>, send: SendRequest) -> Result<Self, Refusal> {
        let then_send = Some(Box::new(send));
        Ok(Self { then_send, ..Self::new(channel, ListKind::Members, normalize_change(ListChange::Set(uids))?) })
    }

    fn uids(&self) -> &[Text] {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &self.change;
        uids
    }

    fn slot(&self, env: &CallEnv<'_>) -> SlotId {
        env.slot_of(&self.channel.id)
    }

    /// New rows begin read up to the channel's end (6.2.2): it is asked for first.
    pub fn start(mut self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        if !env.slots.leads(self.slot(env)) {
            return Err(Refusal::Busy);
        }
        let needs_end_seqs =
            self.list != ListKind::Allowed && self.channel.kind != channel_type::PERSON && self.membership_change.live;
        if !needs_end_seqs {
            return self.load_record(env, call);
        }
        let command_channel = ChannelKey { id: channel::command_id(&self.channel.id), kind: self.channel.kind };
        for (part, channel) in [self.channel.clone(), command_channel].into_iter().enumerate() {
            env.read(call, part as u32, channel, &Text::EMPTY, ReadKind::END);
        }
        self.pending_reads = 2;
        Ok(NextAction::Wait(CallState::ChangeList(Box::new(self))))
    }

    pub fn on_read(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        part: u32,
        response: &ReadResponse,
    ) -> StepResult {
        response.result.clone()?;
        if part == 0 {
            self.membership_change.last_seq = response.last;
        } else {
            self.membership_change.last_command_seq = response.last;
        }
        self.pending_reads = self.pending_reads.saturating_sub(1);
        if self.pending_reads > 0 {
            Ok(NextAction::Wait(CallState::ChangeList(self)))
        } else {
            self.load_record(env, call)
        }
    }

    /// Reads the record, which names the lists in force.
    fn load_record(self, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let key = keys::record(self.slot(env), &self.channel);
        env.load(call, [Query::Get { family: Family::Meta, key }]);
        Ok(NextAction::Wait(CallState::ChangeList(Box::new(self))))
    }

    pub fn on_record(
        mut self: Box<Self>,
        env: &mut CallEnv<'_>,
        call: u64,
        results: Option<Vec<QueryResult>>,
    ) -> StepResult {
        let record = into_rows(results)?.pop().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
        let record = record.map_err(|_| CORRUPT)?.unwrap_or_default();
        let has_same_members =
            self.then_send.is_some() && record.list(ListKind::Members).count == self.uids().len() as u64;
        if has_same_members {
            // The name of the channel is the hash of its members: they are there since an earlier command.
            self.is_last_command = true;
            return self.finish_after_outbox(env, call);
        }
        self.members_generation = record.list(ListKind::Members).generation;
        if !matches!(self.change, ListChange::Set(_)) {
            self.generation = record.list(self.list).generation;
        }
        self.propose_next_edit(env, call)
    }

    /// The next command.
    fn propose_next_edit(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let from = self.uid_offset;
        let to = self.uids().len().min(from + env.ctx.config.page_sizes.command_uids as usize);
        let last = to == self.uids().len();
        let op = match &self.change {
            ListChange::Add(_) => ListOp::Add,
            ListChange::Remove(_) => ListOp::Remove,
            ListChange::Set(_) => {
                let first = from == 0;
                let last = env.ctx.mutate(Mutant::ListReplaceNotAtomic, last, last || first);
                ListOp::Set { staged_by: call, first, last }
            }
        };
        let uids = self.uids()[from..to].iter().map(Text::detached).collect();
        let edit = ListEdit {
            channel: self.channel.clone(),
            list: self.list,
            op,
            generation: self.generation,
            members_generation: if self.list == ListKind::Denied && op == ListOp::Remove {
                self.members_generation
            } else {
                0
            },
            membership_change: self.membership_change,
            now_ms: env.ctx.now.wall.0,
            uids,
        };
        (self.uid_offset, self.is_last_command) = (to, last);
        if env.ctx.mutant(Mutant::ListEditSkipsOne) && !last {
            self.uid_offset += 1;
        }
        let result = env.propose(call, self.slot(env), Command::Lists(ListCommand::Edit(edit)));
        // Half way, any other refusal would say that nothing was done.
        result.map_err(|refusal| if from > 0 { Refusal::Timeout } else { refusal })?;
        Ok(NextAction::Wait(CallState::ChangeList(self)))
    }

    pub fn on_applied(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64, outcome: &Outcome) -> StepResult {
        match outcome {
            Outcome::Stale if !matches!(self.change, ListChange::Set(_)) => {
                // The list began anew under our hands: look again, and repeat what did not happen.
                let page_size = env.ctx.config.page_sizes.command_uids as usize;
                self.uid_offset = self.uid_offset.saturating_sub(1) / page_size * page_size;
                self.is_last_command = false;
                return self.load_record(env, call);
            }
            Outcome::Stale => return Err(Refusal::invalid("the list was replaced by another call at the same time")),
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

    /// Everything is committed. Rows in other slots, and what other shards remember, come before the answer.
    pub fn finish_after_outbox(mut self: Box<Self>, env: &mut CallEnv<'_>, call: u64) -> StepResult {
        let slot = self.slot(env);
        while let Some(index) = self.outbox_indexes.pop() {
            if env.outbox.add_waiting_call(slot, index, call) {
                return Ok(NextAction::Wait(CallState::ChangeList(self)));
            }
        }
        if let Some(send) = self.then_send.take() {
            return send::send_to_temp_channel(env, call, self.channel.clone(), *send);
        }
        let is_person = self.channel.kind == channel_type::PERSON;
        let invalidation =
            if is_person { Invalidation::User(self.channel.id.clone()) } else { Invalidation::FormerLeader };
        Ok(env.invalidate(call, slot, &invalidation))
    }
}

/// A page of a list that is read: the record first, which names the list in force, then its rows.
#[derive(Clone, Debug)]
pub(super) struct ReadListCall {
    channel: ChannelKey,
    list: ListKind,
    after: Text,
    limit: u32,
    /// The list whose rows are on their way.
    generation: Option<u64>,
}

impl ReadListCall {
    pub fn new(channel: ChannelKey, list: ListKind, after: Text, limit: u32) -> Self {
        let limit = limit.clamp(1, limits::LIST_PAGE_MAX);
        Self { channel, list, after, limit, generation: None }
    }

    fn record_query(&self, env: &CallEnv<'_>) -> Query {
        Query::Get { family: Family::Meta, key: keys::record(env.slot_of(&self.channel.id), &self.channel) }
    }

    pub fn on_rows(mut self, env: &mut CallEnv<'_>, call: u64, results: Option<Vec<QueryResult>>) -> StepResult {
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
            return Ok(NextAction::Respond(ApiResponse::List { entries, more }));
        }
        // The rows of a list that another one took the place of may be swept by the time they are read: the record is read with
        // them, in one snapshot, and says whether they are those of the list in force.
        self.generation = Some(generation);
        let slot = env.slot_of(&self.channel.id);
        let (from, to) = keys::list_range(slot, &self.channel, self.list, generation, &self.after);
        let (rows_max, bytes_max) = (self.limit, limits::SYNC_BYTES_MAX);
        let range_query = Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false };
        env.load(call, [self.record_query(env), range_query]);
        Ok(NextAction::Wait(CallState::ReadList(self)))
    }
}

pub(super) fn read_list(env: &mut CallEnv<'_>, call: u64, read: ReadListCall) -> StepResult {
    check_channel(&read.channel)?;
    if !env.slots.leads(env.slot_of(&read.channel.id)) {
        return Err(Refusal::Busy);
    }
    env.load(call, [read.record_query(env)]);
    Ok(NextAction::Wait(CallState::ReadList(read)))
}

pub(super) fn read_channel(env: &mut CallEnv<'_>, call: u64, channel: &ChannelKey) -> StepResult {
    check_channel(channel)?;
    let slot = env.slot_of(&channel.id);
    if !env.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    env.load(call, [Query::Get { family: Family::Meta, key: keys::record(slot, channel) }]);
    Ok(NextAction::Wait(CallState::ReadChannel))
}

pub(super) fn on_channel(results: Option<Vec<QueryResult>>) -> StepResult {
    let record = into_rows(results)?.pop().flatten().map(|row| ChannelRecord::decode(&row)).transpose();
    Ok(NextAction::Respond(ApiResponse::Channel(record.map_err(|_| CORRUPT)?.map(Box::new))))
}

pub(super) fn change_system_uids(env: &mut CallEnv<'_>, call: u64, mut uids: Vec<Text>, add: bool) -> StepResult {
    uids.retain(|u| !u.trim().is_empty());
    uids.sort_unstable();
    uids.dedup();
    let existing_count = env.ctx.system_uids.as_ref().map_or(0, |list| list.len());
    if uids.len() > limits::COMMAND_UIDS_MAX || (add && existing_count + uids.len() > limits::SYSTEM_UIDS_MAX) {
        return Err(Refusal::invalid("at most 1000 uids at once, and 10000 system accounts in all"));
    }
    if uids.iter().any(|u| u.len() > limits::UID_MAX) {
        return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
    }
    if uids.is_empty() {
        return Ok(NextAction::Respond(ApiResponse::Done));
    }
    env.propose(call, SlotId(0), Command::Lists(ListCommand::System { uids, add }))?;
    Ok(NextAction::Wait(CallState::ChangeSystemUids))
}

pub(super) fn read_system_uids(env: &mut CallEnv<'_>, call: u64) -> NextAction {
    if !env.ctx.has_current_system_uids() {
        env.system_accounts.read_for_call(env.ctx, call);
        return NextAction::Wait(CallState::ReadSystemUids);
    }
    let uids = env.ctx.system_uids.as_ref().map_or_else(Vec::new, |list| list.to_vec());
    NextAction::Respond(ApiResponse::Uids(uids))
}
