//! Records and lists of channels, and system accounts (http-api 6, 8.4, semantics 6.8).

use super::{DAMAGED, Machines, Next, Step, Task, pages, points, send, settled};
use crate::api::{ApiAnswer, ListChange, ListEntry, SendRequest};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, SlotId, channel, channel_type};
use crate::limits;
use crate::mail::{Forgotten, ReadAnswer, Want};
use crate::mutants::Mutant;
use crate::store::lists::{ChannelFlags, ChannelRecord, Join, List, Listed};
use crate::store::rows::Format;
use crate::store::{Family, Found, Query, keys};
use crate::tables::lists::{ListCommand, ListEdit, ListOp};
use crate::tables::{Command, Outcome};
use crate::user::Kick;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::Text;

/// Whether a record may be kept under this name. The pair of a person channel may have one (http-api 6).
fn check(channel: &ChannelKey) -> Result<(), Refusal> {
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

pub(super) fn set_record(m: &mut Machines<'_>, call: u64, channel: ChannelKey, flags: ChannelFlags) -> Step {
    check(&channel)?;
    let now_ms = m.ctx.now.wall.0;
    let slot = m.slot_of(&channel.id);
    m.propose(call, slot, Command::Lists(ListCommand::SetRecord { channel: channel.clone(), flags, now_ms }))?;
    Ok(Next::Wait(if flags.ban && channel.kind == channel_type::PERSON {
        Task::Ban(channel)
    } else {
        flagged(channel)
    }))
}

/// A ban is stored. It is answered when the person's connections are out for good.
pub(super) fn banned(m: &mut Machines<'_>, call: u64, person: ChannelKey) -> Next {
    m.users.kick_for(m.ctx, m.slots, call, person.id.clone(), Kick::BAN);
    Next::Wait(flagged(person))
}

pub(super) fn disband(m: &mut Machines<'_>, call: u64, channel: ChannelKey) -> Step {
    check(&channel)?;
    let now_ms = m.ctx.now.wall.0;
    let slot = m.slot_of(&channel.id);
    m.propose(call, slot, Command::Lists(ListCommand::Disband { channel: channel.clone(), now_ms }))?;
    Ok(Next::Wait(flagged(channel)))
}

/// A record may be remembered elsewhere, and has to be forgotten like a list.
fn flagged(channel: ChannelKey) -> Task {
    let list = ListTask { done: true, ..ListTask::new(channel, List::Allowed, ListChange::Add(Vec::new())) };
    Task::List(Box::new(list))
}

/// A change of a list on its way: where the channel ends, then its record, then command after command.
#[derive(Clone, Debug)]
pub(super) struct ListTask {
    channel: ChannelKey,
    list: List,
    change: ListChange,
    /// Uids that commands under way and before have dealt with.
    at: usize,
    join: Join,
    /// Reads of the channel's ends that are missing.
    reads: u8,
    /// The generation that the next command is about; of a list that is staged, since its first command.
    generation: u64,
    members: u64,
    /// The last command is under way.
    done: bool,
    /// Commands that owe membership rows.
    owed: Vec<u64>,
    /// What is sent to the list once it is there.
    then: Option<Box<SendRequest>>,
}

pub(super) fn change(m: &mut Machines<'_>, call: u64, channel: ChannelKey, list: List, change: ListChange) -> Step {
    check(&channel)?;
    if channel.kind == channel_type::PERSON && list == List::Members {
        return Err(Refusal::invalid("a person channel has no members; its lists are kept under the uid"));
    }
    ListTask::new(channel, list, tidy(change)?).begin(m, call)
}

/// Each uid once, and none that cannot be one.
fn tidy(mut change: ListChange) -> Result<ListChange, Refusal> {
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

impl ListTask {
    fn new(channel: ChannelKey, list: List, change: ListChange) -> Self {
        let live = match (list, &change) {
            (List::Denied, c) => matches!(c, ListChange::Remove(_)),
            (_, c) => !matches!(c, ListChange::Remove(_)),
        };
        let join = Join { live, unread: list != List::Members, ..Join::default() };
        Self {
            channel,
            list,
            change,
            at: 0,
            join,
            reads: 0,
            generation: 0,
            members: 0,
            done: false,
            owed: Vec::new(),
            then: None,
        }
    }

    /// The members of a temporary channel, and then what is sent to them.
    pub fn then_send(channel: ChannelKey, uids: Vec<Text>, send: SendRequest) -> Result<Self, Refusal> {
        let then = Some(Box::new(send));
        Ok(Self { then, ..Self::new(channel, List::Members, tidy(ListChange::Set(uids))?) })
    }

    fn uids(&self) -> &[Text] {
        let (ListChange::Add(uids) | ListChange::Remove(uids) | ListChange::Set(uids)) = &self.change;
        uids
    }

    fn slot(&self, m: &Machines<'_>) -> SlotId {
        m.slot_of(&self.channel.id)
    }

    /// New rows begin read up to the channel's end (6.2.2): it is asked for first.
    pub fn begin(mut self, m: &mut Machines<'_>, call: u64) -> Step {
        if !m.slots.leads(self.slot(m)) {
            return Err(Refusal::Busy);
        }
        let rows = self.list != List::Allowed && self.channel.kind != channel_type::PERSON && self.join.live;
        if !rows {
            return self.look(m, call);
        }
        let command = ChannelKey { id: channel::command(&self.channel.id), kind: self.channel.kind };
        for (part, channel) in [self.channel.clone(), command].into_iter().enumerate() {
            m.read(call, part as u32, channel, &Text::EMPTY, Want::END);
        }
        self.reads = 2;
        Ok(Next::Wait(Task::List(Box::new(self))))
    }

    pub fn on_read(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, part: u32, answer: &ReadAnswer) -> Step {
        answer.result.clone()?;
        if part == 0 {
            self.join.last = answer.last;
        } else {
            self.join.last_command = answer.last;
        }
        self.reads = self.reads.saturating_sub(1);
        if self.reads > 0 { Ok(Next::Wait(Task::List(self))) } else { self.look(m, call) }
    }

    /// Reads the record, which names the lists in force.
    fn look(self, m: &mut Machines<'_>, call: u64) -> Step {
        let key = keys::record(self.slot(m), &self.channel);
        m.load(call, [Query::Get { family: Family::Meta, key }]);
        Ok(Next::Wait(Task::List(Box::new(self))))
    }

    pub fn on_record(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) -> Step {
        let record = points(found)?.pop().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
        let record = record.map_err(|_| DAMAGED)?.unwrap_or_default();
        let same = self.then.is_some() && record.list(List::Members).count == self.uids().len() as u64;
        if same {
            // The name of the channel is the hash of its members: they are there since an earlier command.
            self.done = true;
            return self.paid(m, call);
        }
        self.members = record.list(List::Members).generation;
        if !matches!(self.change, ListChange::Set(_)) {
            self.generation = record.list(self.list).generation;
        }
        self.edit(m, call)
    }

    /// The next command.
    fn edit(mut self: Box<Self>, m: &mut Machines<'_>, call: u64) -> Step {
        let from = self.at;
        let to = self.uids().len().min(from + m.ctx.config.pages.command_uids as usize);
        let last = to == self.uids().len();
        let op = match &self.change {
            ListChange::Add(_) => ListOp::Add,
            ListChange::Remove(_) => ListOp::Remove,
            ListChange::Set(_) => {
                let first = from == 0;
                let last = m.ctx.plant(Mutant::SetVisibleHalfWay, last, last || first);
                ListOp::Set { by: call, first, last }
            }
        };
        let uids = self.uids()[from..to].iter().map(Text::detached).collect();
        let edit = ListEdit {
            channel: self.channel.clone(),
            list: self.list,
            op,
            generation: self.generation,
            members: if self.list == List::Denied && op == ListOp::Remove { self.members } else { 0 },
            join: self.join,
            now_ms: m.ctx.now.wall.0,
            uids,
        };
        (self.at, self.done) = (to, last);
        if m.ctx.mutant(Mutant::ListEditSkipsOne) && !last {
            self.at += 1;
        }
        let taken = m.propose(call, self.slot(m), Command::Lists(ListCommand::Change(edit)));
        // Half way, any other refusal would say that nothing was done.
        taken.map_err(|why| if from > 0 { Refusal::Timeout } else { why })?;
        Ok(Next::Wait(Task::List(self)))
    }

    pub fn applied(mut self: Box<Self>, m: &mut Machines<'_>, call: u64, outcome: &Outcome) -> Step {
        match outcome {
            Outcome::Stale if !matches!(self.change, ListChange::Set(_)) => {
                // The list began anew under our hands: look again, and repeat what did not happen.
                let page = m.ctx.config.pages.command_uids as usize;
                self.at = self.at.saturating_sub(1) / page * page;
                self.done = false;
                return self.look(m, call);
            }
            Outcome::Stale => return Err(Refusal::invalid("the list was replaced by another call at the same time")),
            Outcome::Listed { generation, index } => {
                self.generation = *generation;
                self.owed.push(*index);
            }
            other => settled(other)?,
        }
        if !self.done {
            return self.edit(m, call);
        }
        self.paid(m, call)
    }

    /// Everything is committed. Rows in other slots, and what other shards remember, come before the answer.
    pub fn paid(mut self: Box<Self>, m: &mut Machines<'_>, call: u64) -> Step {
        let slot = self.slot(m);
        while let Some(index) = self.owed.pop() {
            if m.outbox.wait(slot, index, call) {
                return Ok(Next::Wait(Task::List(self)));
            }
        }
        if let Some(send) = self.then.take() {
            return send::to_list(m, call, self.channel.clone(), *send);
        }
        let is_person = self.channel.kind == channel_type::PERSON;
        let what = if is_person { Forgotten::Person(self.channel.id.clone()) } else { Forgotten::FormerLeader };
        Ok(m.forget(call, slot, &what))
    }
}

/// A page of a list that is read: the record first, which names the list in force, then its rows.
#[derive(Clone, Debug)]
pub(super) struct ReadList {
    channel: ChannelKey,
    list: List,
    after: Text,
    limit: u32,
    /// The list whose rows are on their way.
    generation: Option<u64>,
}

impl ReadList {
    pub fn new(channel: ChannelKey, list: List, after: Text, limit: u32) -> Self {
        let limit = limit.clamp(1, limits::LIST_PAGE_MAX);
        Self { channel, list, after, limit, generation: None }
    }

    fn record(&self, m: &Machines<'_>) -> Query {
        Query::Get { family: Family::Meta, key: keys::record(m.slot_of(&self.channel.id), &self.channel) }
    }

    pub fn on_rows(mut self, m: &mut Machines<'_>, call: u64, found: Option<Vec<Found>>) -> Step {
        let mut found = found.ok_or(Refusal::Store(StoreFault::Io))?;
        let rows = found.split_off(found.len().min(1));
        let record = points(Some(found))?.pop().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
        let generation = record.map_err(|_| DAMAGED)?.unwrap_or_default().list(self.list).generation;
        if self.generation == Some(generation) {
            let (rows, more) = pages(Some(rows))?.pop().ok_or(DAMAGED)?;
            let entry = |(key, row)| {
                let uid = keys::parse_listed(&key, &self.channel)?;
                Some(ListEntry { uid, since_ms: Listed::decode(&row).ok()?.since_ms })
            };
            let entries = rows.into_iter().map(entry).collect::<Option<Vec<_>>>().ok_or(DAMAGED)?;
            return Ok(Next::Answer(ApiAnswer::List { entries, more }));
        }
        // The rows of a list that another one took the place of may be swept by the time they are read: the record is read with
        // them, in one snapshot, and says whether they are those of the list in force.
        self.generation = Some(generation);
        let slot = m.slot_of(&self.channel.id);
        let (from, to) = keys::listed_range(slot, &self.channel, self.list, generation, &self.after);
        let (rows_max, bytes_max) = (self.limit, limits::SYNC_BYTES_MAX);
        let rows = Query::Range { family: Family::Meta, from, to, rows_max, bytes_max, reverse: false };
        m.load(call, [self.record(m), rows]);
        Ok(Next::Wait(Task::ReadList(self)))
    }
}

pub(super) fn read_list(m: &mut Machines<'_>, call: u64, read: ReadList) -> Step {
    check(&read.channel)?;
    if !m.slots.leads(m.slot_of(&read.channel.id)) {
        return Err(Refusal::Busy);
    }
    m.load(call, [read.record(m)]);
    Ok(Next::Wait(Task::ReadList(read)))
}

pub(super) fn read_channel(m: &mut Machines<'_>, call: u64, channel: &ChannelKey) -> Step {
    check(channel)?;
    let slot = m.slot_of(&channel.id);
    if !m.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    m.load(call, [Query::Get { family: Family::Meta, key: keys::record(slot, channel) }]);
    Ok(Next::Wait(Task::ReadChannel))
}

pub(super) fn on_channel(found: Option<Vec<Found>>) -> Step {
    let record = points(found)?.pop().flatten().map(|row| ChannelRecord::decode(&row)).transpose();
    Ok(Next::Answer(ApiAnswer::Channel(record.map_err(|_| DAMAGED)?.map(Box::new))))
}

pub(super) fn change_system(m: &mut Machines<'_>, call: u64, mut uids: Vec<Text>, add: bool) -> Step {
    uids.retain(|u| !u.trim().is_empty());
    uids.sort_unstable();
    uids.dedup();
    let known = m.ctx.system_uids.as_ref().map_or(0, |l| l.len());
    if uids.len() > limits::COMMAND_UIDS_MAX || (add && known + uids.len() > limits::SYSTEM_UIDS_MAX) {
        return Err(Refusal::invalid("at most 1000 uids at once, and 10000 system accounts in all"));
    }
    if uids.iter().any(|u| u.len() > limits::UID_MAX) {
        return Err(Refusal::invalid("a uid must be 1 to 120 bytes"));
    }
    if uids.is_empty() {
        return Ok(Next::Answer(ApiAnswer::Done));
    }
    m.propose(call, SlotId(0), Command::Lists(ListCommand::System { uids, add }))?;
    Ok(Next::Wait(Task::System))
}

pub(super) fn system_uids(m: &mut Machines<'_>, call: u64) -> Next {
    if !m.ctx.knows_system() {
        m.system.ask(m.ctx, call);
        return Next::Wait(Task::ReadSystem);
    }
    let uids = m.ctx.system_uids.as_ref().map_or_else(Vec::new, |l| l.to_vec());
    Next::Answer(ApiAnswer::Uids(uids))
}
