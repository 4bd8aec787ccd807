//! What a channel's authority keeps of its record and lists, so that most SENDs are judged without a read (semantics 4.6.9). All of
//! it is void with the change that touches it, before that change is answered.

use super::chain::{self, Flow};
use crate::ctx::{Ctx, LoadWaiter, RunKey};
use crate::hook::check::is_asked;
use crate::ids::channel::original;
use crate::ids::{ChannelKey, SlotId, channel, kind};
use crate::mail::{AskPair, ChannelRef, PairFacts, Question, SendEvent};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::lists::{ChannelFlags, ChannelRecord, List, ListHead};
use crate::store::rows::{Damaged, Format};
use crate::store::{Family, Found, Query, keys};
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::{ReasonCode, Text};

/// What the lists of a channel say of one sender.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SenderFacts {
    pub member: bool,
    pub denied: bool,
    pub allowed: bool,
}

/// What becomes of a SEND, as far as the channel's rules go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Ruling {
    Pass,
    Refuse(ReasonCode),
    /// Something has to be read or renewed first, which was asked for.
    Wait,
    /// Only the lease of the system accounts is missing, which other senders may not need.
    WaitForAccounts,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub(super) struct Policy {
    /// The record was read.
    known: bool,
    exists: bool,
    flags: ChannelFlags,
    lists: [ListHead; 3],
    /// Of types with lists.
    senders: BTreeMap<Text, SenderFacts>,
    /// Of person channels: about the first party of the id as a sender, and about the second.
    pair: [Option<PairFacts>; 2],
    /// Something is being read: the senders, in the order of the load.
    asking: Option<Vec<Text>>,
    /// Raised by every change: what was read before is not kept.
    round: u64,
    asked_in: u64,
}

impl Policy {
    pub fn learn(&mut self, record: Option<&ChannelRecord>) {
        self.known = true;
        self.exists = record.is_some();
        self.flags = record.map_or_else(ChannelFlags::default, |r| r.flags);
        self.lists = record.map_or_else(Default::default, |r| r.lists);
    }

    /// The record or a list changed.
    pub fn touched(&mut self, ctx: &Ctx, record: &ChannelRecord) {
        self.learn(Some(record));
        if ctx.mutant(Mutant::SendersKeptOverChange) {
            return;
        }
        self.senders.clear();
        self.round += 1;
    }

    /// All of it may be otherwise now.
    pub fn forget(&mut self) {
        self.known = false;
        self.senders.clear();
        self.round += 1;
    }

    pub const fn is_known(&self) -> bool {
        self.known
    }

    /// There is a record.
    pub const fn exists(&self) -> bool {
        self.exists
    }

    pub const fn flags(&self) -> &ChannelFlags {
        &self.flags
    }

    pub const fn list(&self, list: List) -> &ListHead {
        &self.lists[list as usize]
    }

    pub fn sender(&self, uid: &Text) -> Option<&SenderFacts> {
        self.senders.get(uid)
    }

    /// About a party of a person channel as a sender.
    pub const fn pair(&self, party: usize) -> Option<PairFacts> {
        self.pair[party]
    }

    /// Judges a SEND with what is known.
    pub fn judge<'a>(
        &mut self,
        ctx: &mut Ctx,
        (slot, key): (SlotId, &ChannelKey),
        at: ChannelRef,
        event: &SendEvent,
        queued: impl Iterator<Item = &'a SendEvent>,
    ) -> Ruling {
        let judged = chain::Judged {
            key,
            from_uid: &event.from_uid,
            system: event.system || ctx.is_system(&event.from_uid),
            policy: self,
            person_whitelist: ctx.config.person_whitelist,
            ctx,
        };
        let flow = chain::judge(&judged);
        // Also before a question, so that both share a round trip.
        let unleased = if ctx.config.alone() { None } else { wait_for_leases(ctx, (slot, key), event, flow) };
        match (flow, unleased) {
            (Flow::Ask, _) => {
                self.ask(ctx, (slot, key), at, &event.from_uid, queued);
                Ruling::Wait
            }
            (_, Some(wait)) => {
                ctx.wait_lease(RunKey::Channel(at.index));
                wait
            }
            (Flow::Pass | Flow::Continue, None) => Ruling::Pass,
            (Flow::Stop(reason), None) => Ruling::Refuse(reason),
        }
    }

    /// Reads what judging `first`, and whoever else is queued, needs.
    fn ask<'a>(
        &mut self,
        ctx: &mut Ctx,
        (slot, key): (SlotId, &ChannelKey),
        at: ChannelRef,
        first: &Text,
        queued: impl Iterator<Item = &'a SendEvent>,
    ) {
        if self.asking.is_some() {
            return;
        }
        self.asked_in = self.round;
        let own = original(key);
        if !self.known {
            self.asking = Some(Vec::new());
            let record = Query::Get { family: Family::Meta, key: keys::record(slot, &own) };
            return ctx.load(LoadWaiter::ChannelSenders(at.index, at.activation), [record]);
        }
        if kind::of(key.kind).rule == kind::Rule::Person {
            return self.ask_pair(ctx, key, at, first);
        }
        let mut senders = alloc::vec![first.clone()];
        for event in queued.take(ctx.config.pages.drain as usize) {
            if !self.senders.contains_key(&event.from_uid) && !senders.contains(&event.from_uid) {
                senders.push(event.from_uid.clone());
            }
        }
        let row = |uid: &Text, list| {
            let key = keys::listed(slot, &own, list, self.list(list).generation, uid);
            Query::Get { family: Family::Meta, key }
        };
        let rows: Vec<Query> = senders.iter().flat_map(|u| List::ALL.map(|list| row(u, list))).collect();
        ctx.load(LoadWaiter::ChannelSenders(at.index, at.activation), rows);
        self.asking = Some(senders);
    }

    fn ask_pair(&mut self, ctx: &mut Ctx, key: &ChannelKey, at: ChannelRef, sender: &Text) {
        let Some(person) = channel::peer(channel::origin(&key.id), sender) else { return };
        let (home, stamp) = (ctx.home(person), ctx.person_stamp(person));
        let back = ctx.here(at);
        let ask = AskPair { back, person: Text::from(person), sender: sender.detached(), stamp };
        self.asking = Some(Vec::new());
        ctx.ask(home, Question::Pair(Box::new(ask)));
    }

    /// The rows were read; `None` = the store could not: judged SENDs are refused, and asked about again with the next one.
    pub fn on_senders(&mut self, ctx: &Ctx, found: Option<Vec<Found>>) -> Result<(), ()> {
        let Some(senders) = self.asking.take() else { return Ok(()) };
        let Ok(rows) = Found::rows(found) else { return Err(()) };
        if self.asked_in != self.round {
            // Void meanwhile: asked again by whoever waits.
            return Ok(());
        }
        if !self.known {
            let record = rows.first().cloned().flatten().map(|r| ChannelRecord::decode(&r)).transpose();
            return record.map(|r| self.learn(r.as_ref())).map_err(|Damaged| ());
        }
        if self.senders.len() + senders.len() > ctx.config.pages.senders as usize {
            self.senders.clear();
        }
        for (uid, row) in senders.into_iter().zip(rows.chunks_exact(3)) {
            let facts = SenderFacts { member: row[0].is_some(), denied: row[1].is_some(), allowed: row[2].is_some() };
            self.senders.insert(uid.detached(), facts);
        }
        Ok(())
    }

    /// What a person's lists say of the sender.
    pub fn on_pair(&mut self, key: &ChannelKey, sender: &Text, pair: PairFacts) -> Result<(), ()> {
        self.asking = None;
        if pair.unreadable {
            return Err(());
        }
        if let Some((a, _)) = kind::pair(key).filter(|_| !pair.later) {
            self.pair[usize::from(a != &**sender)] = Some(pair);
        }
        Ok(())
    }
}

/// `None`: all that a verdict rests on still holds. Every lease that it needs is renewed, also when an earlier one is cold.
fn wait_for_leases(ctx: &mut Ctx, (slot, key): (SlotId, &ChannelKey), event: &SendEvent, flow: Flow) -> Option<Ruling> {
    // The channel's own record and lists are old, too, once its slot has another leader.
    let mut holds = ctx.lease_holds(ctx.config.node) && ctx.home_of(slot).shard == ctx.me();
    if event.system {
        return (!holds).then_some(Ruling::Wait);
    }
    let is_person = kind::of(key.kind).rule == kind::Rule::Person;
    let person = is_person.then(|| channel::peer(channel::origin(&key.id), &event.from_uid)).flatten();
    let exempt = ctx.is_system(&event.from_uid) || person.is_some_and(|uid| ctx.is_system(uid));
    if let Some(person) = person.filter(|_| !exempt) {
        holds &= ctx.lease_holds(ctx.home(person).shard.node());
    }
    // What passes anyway does not depend on who is a system account, so the leader of slot 0 does not hold up everybody.
    let lacks_accounts = (exempt || matches!(flow, Flow::Stop(_)) || is_asked(ctx, event)) && !ctx.system_holds();
    if holds { lacks_accounts.then_some(Ruling::WaitForAccounts) } else { Some(Ruling::Wait) }
}
