//! Commands that a user has not taken (semantics 6.5). Nothing is written per command: every channel that a user is in may have some
//! above their cursor, which only moves when they say that they dealt with them.

use super::several::{Several, last_key, page};
use super::{DAMAGED, Machines, Next, Step, Task, pages, points};
use crate::api::{ApiAnswer, Events};
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, channel, channel_type, kind};
use crate::limits;
use crate::mail::{ReadAnswer, Want};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::events::MessageEvents;
use crate::store::keys::{self, table};
use crate::store::lists::{CommandCursor, HandOut};
use crate::store::rows::{Format, Membership};
use crate::store::{Family, Found, Query, Record};
use crate::tables::Command;
use crate::tables::user::UserCommand;
use alloc::boxed::Box;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_proto::Text;

#[derive(Clone, Debug)]
pub(super) struct CommandSync {
    uid: Text,
    /// Channels of this page of rows that may have commands, and how far they have taken them.
    channels: Vec<(ChannelKey, u64)>,
    /// The last row of that page, if there are more.
    behind: Option<Bytes>,
    reads: Several,
    oldest: Oldest,
    /// Something was handed out before.
    handed: bool,
    /// The answer, while what it hands out is being recorded.
    answer: Vec<(ChannelKey, Record)>,
    events: Events,
}

/// By uid, the newest sync that has handed out. A call that began before it was most likely given up by its caller. If such a sync
/// took its place, or such an acknowledgement counted for it, commands would be passed that nobody got.
#[derive(Clone, Debug, Default)]
pub(super) struct NewestSyncs(BTreeMap<Text, u64>);

impl NewestSyncs {
    /// Forgets those that have overtaken none of the calls that still wait.
    pub fn prune(&mut self, oldest_waiting: Option<u64>) {
        self.0.retain(|_, call| oldest_waiting.is_some_and(|oldest| oldest < *call));
    }

    fn overtook(&self, uid: &Text, call: u64) -> bool {
        self.0.get(uid).is_some_and(|newest| *newest > call)
    }
}

pub(super) fn sync(m: &mut Machines<'_>, call: u64, uid: Text, limit: u32) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let limit = if limit == 0 { limits::COMMANDS_DEFAULT } else { limit.min(limits::COMMANDS_MAX) } as usize;
    let sync = CommandSync {
        uid,
        channels: Vec::new(),
        behind: None,
        reads: Several::default(),
        oldest: Oldest { limit, ..Oldest::default() },
        handed: false,
        answer: Vec::new(),
        events: Events::new(),
    };
    Box::new(sync).load(m, call)
}

impl CommandSync {
    /// The next page of what they are in, and of what they have taken; with the first one, what they were handed out last.
    fn load(self: Box<Self>, m: &mut Machines<'_>, call: u64) -> Step {
        let rows = |table| page(m, table, &self.uid, self.behind.as_ref());
        let mut queries = alloc::vec![rows(table::MEMBERSHIP)?, rows(table::COMMAND_CURSOR)?];
        if self.behind.is_none() {
            queries.push(Query::Get { family: Family::Meta, key: keys::hand_out(m.slot_of(&self.uid), &self.uid) });
        }
        m.load(call, queries);
        Ok(Next::Wait(Task::Commands(self)))
    }

    pub fn on_rows(
        mut self: Box<Self>,
        m: &mut Machines<'_>,
        newest: &mut NewestSyncs,
        call: u64,
        found: Option<Vec<Found>>,
    ) -> Step {
        let mut found = found.ok_or(Refusal::Store(StoreFault::Io))?;
        if self.behind.is_none() {
            self.handed = points(Some(found.pop().into_iter().collect()))?.pop().flatten().is_some();
        }
        let mut pages = pages(Some(found))?.into_iter();
        let (Some((memberships, more)), Some((cursors, more_cursors))) = (pages.next(), pages.next()) else {
            return Err(DAMAGED);
        };
        // Both tables have one order. What lies behind the end of the shorter page is read again with the next one.
        let ends = [last_key(m, &memberships, more)?, last_key(m, &cursors, more_cursors)?];
        self.behind = ends.into_iter().flatten().min_by(|a, b| a[3..].cmp(&b[3..]));
        let behind = self.behind.clone();
        let here = |(key, _): &(Bytes, Bytes)| behind.as_ref().is_none_or(|end| key[3..] <= end[3..]);
        let mut taken: BTreeMap<ChannelKey, u64> = BTreeMap::new();
        for (key, row) in cursors.into_iter().filter(here) {
            let channel = keys::parse_membership(&key, &self.uid).ok_or(DAMAGED)?;
            taken.insert(channel, CommandCursor::decode(&row).map_err(|_| DAMAGED)?.taken);
        }
        let mut candidates: BTreeMap<ChannelKey, u64> = BTreeMap::new();
        for (key, row) in memberships.into_iter().filter(here) {
            let channel = keys::parse_membership(&key, &self.uid).ok_or(DAMAGED)?;
            if Membership::decode(&row).map_err(|_| DAMAGED)?.live && channel.kind != channel_type::LIVE {
                candidates.insert(channel.clone(), taken.get(&channel).copied().unwrap_or(0));
            }
        }
        // Who needs no membership may have got commands before anything else.
        let own = |c: &ChannelKey| kind::participants(c, false).any(|p| *p == *self.uid);
        candidates.extend(taken.into_iter().filter(|(c, _)| own(c)));
        self.channels = candidates.into_iter().collect();
        self.reads = Several::default();
        self.go_on(m, newest, call)
    }

    /// Reads what is left of this page, then the next one.
    fn go_on(mut self: Box<Self>, m: &mut Machines<'_>, newest: &mut NewestSyncs, call: u64) -> Step {
        while let Some(at) = self.reads.next(&m.ctx.config.pages, self.channels.len()) {
            let (channel, taken) = &self.channels[at];
            let command = ChannelKey { id: channel::command(&channel.id), kind: channel.kind };
            let (limit, bytes) = (self.oldest.limit as u64, limits::COMMAND_READ_BYTES);
            let want = Want::Window { start: taken + 1, end: 0, limit, up: true, bytes };
            m.read_with_events(call, at as u32, command, &self.uid, want);
        }
        if !self.reads.done(self.channels.len()) {
            return Ok(Next::Wait(Task::Commands(self)));
        }
        if self.behind.is_some() {
            return self.load(m, call);
        }
        let upto = core::mem::take(&mut self.oldest).hand_out(&mut self.answer, &mut self.events);
        if newest.overtook(&self.uid, call) {
            // As if it had been first, and the later one had replaced what it recorded.
            return Ok(self.recorded());
        }
        let uid = self.uid.detached();
        let next = self.hand_out(m, call, HandOut { upto })?;
        newest.0.insert(uid, call);
        Ok(next)
    }

    pub fn on_read(
        mut self: Box<Self>,
        m: &mut Machines<'_>,
        newest: &mut NewestSyncs,
        call: u64,
        part: u32,
        answer: ReadAnswer,
    ) -> Step {
        // A part that cannot be read would look like a channel without commands.
        answer.result.clone()?;
        self.reads.answered(answer.bytes());
        if let Some((channel, _)) = self.channels.get(part as usize) {
            self.oldest.add(channel, answer);
        }
        self.go_on(m, newest, call)
    }

    /// What is handed out is recorded before it is, so that its acknowledgement means something after a crash, too.
    fn hand_out(self: Box<Self>, m: &mut Machines<'_>, call: u64, handed: HandOut) -> Step {
        if handed.upto.is_empty() && !self.handed {
            return Ok(self.recorded());
        }
        let uid = self.uid.clone();
        m.propose(call, m.slot_of(&uid), Command::User(UserCommand::HandOut { uid, handed }))?;
        Ok(Next::Wait(Task::Commands(self)))
    }

    pub fn recorded(self) -> Next {
        Next::Answer(ApiAnswer::Commands(self.answer, self.events))
    }
}

/// A command that may be handed out.
#[derive(Clone, Debug)]
struct Waiting {
    /// When it came, or a younger one before it in its channel: no channel is handed out with gaps.
    came: (u64, i64),
    /// Its channel in `Oldest::channels`.
    of: usize,
    record: Record,
    events: Option<Box<MessageEvents>>,
}

/// The oldest commands of all that were read so far. Those of a busy channel hold up others until they are dealt with, not for ever.
#[derive(Clone, Debug, Default)]
struct Oldest {
    limit: usize,
    commands: Vec<Waiting>,
    bytes: usize,
    /// A channel has more than was read at once: what is younger than the last of these waits for the others.
    until: Option<(u64, i64)>,
    /// Where something was read: how many commands, and up to which seq all was looked at.
    channels: Vec<(ChannelKey, usize, u64)>,
}

impl Oldest {
    fn add(&mut self, channel: &ChannelKey, mut read: ReadAnswer) {
        if read.scanned.1 == 0 {
            return;
        }
        let (of, mut came) = (self.channels.len(), (0, i64::MIN));
        self.channels.push((channel.clone(), read.records.len(), read.scanned.1));
        let cut_short = read.full && read.scanned.1 - read.scanned.0 + 1 < self.limit as u64;
        for record in read.records {
            came = came.max(record.came());
            self.bytes += record.size();
            let events = read.events.remove(&record.message_id);
            self.commands.push(Waiting { came, of, record, events });
        }
        if cut_short && came.0 > 0 {
            self.until = Some(self.until.map_or(came, |until| until.min(came)));
        }
        // Now and then, so that each is moved a few times at most.
        if self.commands.len() >= 2 * self.limit || self.bytes > 2 * limits::SYNC_BYTES_MAX as usize {
            self.cut();
        }
    }

    /// Younger ones go that the answer has no room for; at least one stays.
    fn cut(&mut self) {
        self.commands.sort_unstable_by_key(|c| (c.came, c.record.seq));
        self.bytes = 0;
        let mut stay = 0;
        let until = self.until;
        for c in self.commands.iter().take(self.limit).take_while(|c| until.is_none_or(|until| c.came <= until)) {
            self.bytes += c.record.size();
            if stay > 0 && self.bytes > limits::SYNC_BYTES_MAX as usize {
                self.bytes -= c.record.size();
                break;
            }
            stay += 1;
        }
        self.commands.truncate(stay);
    }

    /// The answer, and how far it goes in each channel.
    fn hand_out(mut self, answer: &mut Vec<(ChannelKey, Record)>, events: &mut Events) -> Vec<(ChannelKey, u64)> {
        self.cut();
        let mut told = alloc::vec![(0, 0); self.channels.len()];
        for c in self.commands {
            told[c.of] = (told[c.of].0 + 1, c.record.seq);
            events.extend(c.events.map(|e| (c.record.message_id, e)));
            let channel = &self.channels[c.of].0;
            answer.push((ChannelKey { id: channel::command(&channel.id), kind: channel.kind }, c.record));
        }
        let upto = |((channel, read, looked), (told, last))| {
            // Hidden ones before the first that is left over are dealt with, too.
            let last = if told == read { looked } else { last };
            (last > 0).then_some((told == 0, channel, last))
        };
        let mut upto: Vec<_> = self.channels.into_iter().zip(told).filter_map(upto).collect();
        // Where all were hidden can wait.
        upto.sort_unstable();
        upto.truncate(limits::HAND_OUT_MAX);
        upto.into_iter().map(|(_, channel, last)| (channel, last)).collect()
    }
}

pub(super) fn ack(m: &mut Machines<'_>, call: u64, uid: Text) -> Step {
    channel::check_uid(&uid).map_err(Refusal::invalid)?;
    let slot = m.slot_of(&uid);
    if !m.slots.leads(slot) {
        return Err(Refusal::Busy);
    }
    m.load(call, [Query::Get { family: Family::Meta, key: keys::hand_out(slot, &uid) }]);
    Ok(Next::Wait(Task::CommandAck(uid)))
}

/// What was handed out was read: it is taken.
pub(super) fn on_handed(
    m: &mut Machines<'_>,
    newest: &NewestSyncs,
    call: u64,
    uid: Text,
    found: Option<Vec<Found>>,
) -> Step {
    if newest.overtook(&uid, call) {
        return Err(Refusal::Busy);
    }
    let row = points(found)?.pop().flatten();
    let Some(handed) = row.map(|r| HandOut::decode(&r)).transpose().map_err(|_| DAMAGED)? else {
        return Ok(Next::Answer(ApiAnswer::Done));
    };
    let mut upto = handed.upto;
    if m.ctx.mutant(Mutant::CommandAckOfAnother) {
        let most = upto.iter().map(|(_, seq)| *seq).max().unwrap_or(0);
        upto.iter_mut().for_each(|(_, seq)| *seq = most);
    }
    m.propose(call, m.slot_of(&uid), Command::User(UserCommand::Taken { uid, upto, handed: true }))?;
    Ok(Next::Wait(Task::Command))
}
