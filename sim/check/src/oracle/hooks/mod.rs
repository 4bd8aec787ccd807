//! What receivers are told and checkers are asked. Here is what the oracles of all feeds share: the fate of each thing that was owed.

pub mod checks;
pub mod letters;
pub mod notify;
pub mod offline;
pub mod status;
pub mod streams;
pub mod unhindered;

use super::presence::leads;
use super::{Logs, broken};
use crate::history::hooks::{Exchange, Letter};
use crate::history::troubles::Troubles;
use crate::history::{ChannelIx, Event, History, LinkIx, Violation};
use crate::rng::Rng;
use crate::scenario::hooks::Feed;
use std::collections::BTreeMap;
use wukong_api::api::hooks::Item;
use wukong_api::ids::FeedKind;
use wukong_api::store::hooks::{Absent, Debt, Subject};
use wukong_proto::Text;

/// The least that a receiver can be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact<'a> {
    /// By the id of the message.
    Stored(i64),
    Absent(i64, &'a Text),
    /// A connection came, or went.
    Line(LinkIx, bool),
    /// By `client_msg_no` and event key.
    Ended(&'a Text, &'a Text),
}

/// Of thousands of members who never connect some stand for all.
fn is_followed(h: &History, uid: &Text) -> bool {
    Rng::fork(0, uid, 0).chance(10) || h.users.contains(uid)
}

fn absences<'a>(h: &History, id: i64, to: impl Iterator<Item = &'a Absent>) -> Vec<Fact<'a>> {
    to.filter(|a| is_followed(h, &a.uid)).map(|a| Fact::Absent(id, &a.uid)).collect()
}

fn facts_of<'a>(h: &History, item: &'a Item) -> Vec<Fact<'a>> {
    match item {
        Item::Stored { record, .. } => vec![Fact::Stored(record.message_id)],
        Item::Offline { record, to, .. } => absences(h, record.message_id, to.iter()),
        Item::Status { line, .. } => vec![Fact::Line(line.conn.who.0 as LinkIx, line.online)],
        Item::Stream(ended) => vec![Fact::Ended(&ended.client_msg_no, &ended.event_key)],
    }
}

/// The channel or the user that an item is about.
fn key_of(item: &Item) -> &Text {
    match item {
        Item::Stored { channel, .. } | Item::Offline { channel, .. } => &channel.id,
        Item::Status { uid, .. } => uid,
        Item::Stream(ended) => &ended.channel.id,
    }
}

/// Of a channel that was deleted, those of any generation.
fn facts_in<'a>(h: &History, logs: &Logs, debt: &'a Debt) -> Vec<Fact<'a>> {
    match &debt.subject {
        Subject::Log { channel, absent, .. } => {
            let logs = h.channels.iter().zip(logs).filter(|(c, _)| c.key == *channel);
            let records = logs.flat_map(|(_, log)| log.iter().take(debt.owed as usize).skip(debt.told as usize));
            match debt.feed.kind {
                FeedKind::Stored => records.map(|r| Fact::Stored(r.message_id)).collect(),
                _ => records
                    .flat_map(|r| {
                        absences(
                            h,
                            r.message_id,
                            absent.iter().filter(|a| a.uid != r.from_uid && r.is_visible_to(&a.uid)),
                        )
                    })
                    .collect(),
            }
        }
        Subject::Status { lines, .. } => lines.iter().map(|l| Fact::Line(l.conn.who.0 as LinkIx, l.online)).collect(),
        Subject::Stream(ended) => vec![Fact::Ended(&ended.client_msg_no, &ended.event_key)],
    }
}

/// What became of a fact at one feed.
#[derive(Default)]
struct Fate<'a> {
    calls: Vec<&'a Exchange>,
    /// Whose leader tells it.
    slot: u16,
    /// The number of the item, among all of the feed, by which it was first accepted; and when.
    accepted: Option<(usize, u64)>,
    poison: bool,
    letters: Vec<&'a Letter>,
}

impl Fate<'_> {
    /// The receiver has it, or it is a dead letter that nobody has surely retried.
    fn is_settled(&self) -> bool {
        self.accepted.is_some() || self.letters.iter().any(|l| l.retried.is_none() || !l.done)
    }
}

type Fates<'a> = BTreeMap<Fact<'a>, Fate<'a>>;

fn fates<'a>(h: &'a History, logs: &Logs, feed: &'a Feed) -> Fates<'a> {
    let mut all = Fates::new();
    let items = h.hooks.calls_of(feed).flat_map(|x| x.items().iter().enumerate().map(move |(i, item)| (x, i, item)));
    for (number, (x, i, item)) in items.enumerate() {
        for fact in facts_of(h, item) {
            let fate = all.entry(fact).or_default();
            fate.calls.push(x);
            fate.slot = h.slot(key_of(item));
            fate.poison |= x.poison.contains(&i);
            fate.accepted = fate.accepted.or(x.accepted.then_some((number, x.at)));
        }
    }
    for letter in h.hooks.letters.values().filter(|l| l.letter.debt.feed == feed.id()) {
        for fact in facts_in(h, logs, &letter.letter.debt) {
            all.entry(fact).or_default().letters.push(letter);
        }
    }
    all
}

/// None in a run that was stopped before its dead letters were known.
fn feeds(h: &History, kind: FeedKind) -> impl Iterator<Item = &Feed> {
    h.hooks.feeds.iter().filter(move |f| f.kind == kind && h.hooks.settled.is_some())
}

/// Whether the switches of a feed leave it this channel.
fn takes(h: &History, feed: &Feed, channel: ChannelIx) -> bool {
    let c = &h.channels[channel as usize];
    c.key.kind != feed.without && (feed.commands || c.origin.is_none())
}

/// When what was in memory only was lost.
struct Losses {
    troubles: Troubles,
    /// Ends of processes and changes of leader; of a graceful stop that left nothing to do, also when it began.
    all: Vec<(u64, Option<u64>)>,
}

impl Losses {
    fn of(h: &History) -> Self {
        let (mut all, mut stopping, mut sealed) = (Vec::new(), 0, None);
        for (at, event) in &h.events {
            match event {
                Event::Stopping { .. } => stopping = *at,
                Event::Sealed => sealed = Some(stopping),
                Event::Crash { .. } if h.nodes <= 1 => all.push((*at, sealed.take())),
                Event::Office { .. } => all.push((*at, None)),
                _ => {}
            }
        }
        Self { troubles: Troubles::of(h), all }
    }

    /// How many of them may have taken what began at `from`, was known at `known`, and takes `within` to be made durable.
    fn count(&self, from: u64, known: u64, within: u64) -> usize {
        let span = from..=self.troubles.due(known, within);
        self.all.iter().filter(|(at, stop)| span.contains(at) && stop.is_none_or(|began| began <= known)).count()
    }

    /// What was accepted comes again only if the shard did not hear of that in time, could not record it, or the operator asked for it.
    /// `owed`: how often it may have become owed.
    fn once(
        &self,
        h: &History,
        name: &'static str,
        fact: Fact<'_>,
        fate: &Fate<'_>,
        owed: usize,
    ) -> Result<(), Violation> {
        let mut recorded = Vec::new();
        let mut calls = fate.calls.iter().filter(|x| leads(h, fate.slot, x.node(), x.at)).peekable();
        while let Some(x) = calls.next() {
            let retries = fate.letters.iter().filter(|l| l.retried.is_some_and(|at| at <= x.at)).count();
            if recorded.len() >= owed + retries {
                return broken(name, x.at, format!("{:?} is told {fact:?} again, accepted at {recorded:?}", x.call.to));
            }
            let Some(last) = calls.peek().and(fate.calls.last()) else { break };
            let lost = |(at, _): &(u64, _)| (x.at..=last.at).contains(at);
            if x.succeeded() && !(self.count(x.at, x.over(), h.hooks.recorded) > 0 && self.all.iter().any(lost)) {
                recorded.push(x.over());
            }
        }
        Ok(())
    }
}
