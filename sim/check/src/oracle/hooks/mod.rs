//! What receivers are told and checkers are asked. Here is what the oracles of all feeds share: the fate of each thing that was owed.

pub mod dead_letters;
pub mod interceptors;
pub mod offline_recipients;
pub mod online_status;
pub mod sendack_latency;
pub mod stored_messages;
pub mod stream_ends;

use super::presence::is_slot_leader;
use super::{Logs, violation};
use crate::history::fault_windows::FaultWindows;
use crate::history::hooks::{DeadLetterRecord, HookExchange};
use crate::history::{ChannelIx, ConnIx, Event, History, Violation};
use crate::rng::Rng;
use crate::scenario::hooks::Feed;
use std::collections::BTreeMap;
use wukong_api::api::hooks::HookItem;
use wukong_api::ids::FeedKind;
use wukong_api::store::hooks::{HookTask, OfflineRecipient, TaskSubject};
use wukong_proto::Text;

/// The least that a receiver can be told.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact<'a> {
    /// By the id of the message.
    Stored(i64),
    Offline(i64, &'a Text),
    /// A connection came, or went.
    Status(ConnIx, bool),
    /// By `client_msg_no` and event key.
    StreamEnded(&'a Text, &'a Text),
}

/// Of thousands of members who never connect some stand for all.
fn is_sampled(h: &History, uid: &Text) -> bool {
    Rng::fork(0, uid, 0).chance(10) || h.users.contains(uid)
}

fn offline_facts<'a>(h: &History, id: i64, to: impl Iterator<Item = &'a OfflineRecipient>) -> Vec<Fact<'a>> {
    to.filter(|a| is_sampled(h, &a.uid)).map(|a| Fact::Offline(id, &a.uid)).collect()
}

fn item_facts<'a>(h: &History, item: &'a HookItem) -> Vec<Fact<'a>> {
    match item {
        HookItem::Stored { record, .. } => vec![Fact::Stored(record.message_id)],
        HookItem::Offline { record, to, .. } => offline_facts(h, record.message_id, to.iter()),
        HookItem::Status { line, .. } => vec![Fact::Status(line.conn.id.0 as ConnIx, line.online)],
        HookItem::Stream(ended) => vec![Fact::StreamEnded(&ended.client_msg_no, &ended.event_key)],
    }
}

/// The channel or the user that an item is about.
fn key_of(item: &HookItem) -> &Text {
    match item {
        HookItem::Stored { channel, .. } | HookItem::Offline { channel, .. } => &channel.id,
        HookItem::Status { uid, .. } => uid,
        HookItem::Stream(ended) => &ended.channel.id,
    }
}

/// Of a channel that was deleted, those of any generation.
fn task_facts<'a>(h: &History, logs: &Logs, task: &'a HookTask) -> Vec<Fact<'a>> {
    match &task.subject {
        TaskSubject::Log { channel, offline, .. } => {
            let logs = h.channels.iter().zip(logs).filter(|(c, _)| c.key == *channel);
            let records =
                logs.flat_map(|(_, log)| log.iter().take(task.pending_to as usize).skip(task.delivered_to as usize));
            match task.feed.kind {
                FeedKind::Stored => records.map(|r| Fact::Stored(r.message_id)).collect(),
                _ => records
                    .flat_map(|r| {
                        offline_facts(
                            h,
                            r.message_id,
                            offline.iter().filter(|a| a.uid != r.from_uid && r.is_visible_to(&a.uid)),
                        )
                    })
                    .collect(),
            }
        }
        TaskSubject::Status { lines, .. } => {
            lines.iter().map(|line| Fact::Status(line.conn.id.0 as ConnIx, line.online)).collect()
        }
        TaskSubject::Stream(ended) => vec![Fact::StreamEnded(&ended.client_msg_no, &ended.event_key)],
    }
}

/// What became of a fact at one feed.
#[derive(Default)]
struct FactOutcome<'a> {
    calls: Vec<&'a HookExchange>,
    /// Whose leader tells it.
    slot: u16,
    /// The number of the item, among all of the feed, by which it was first accepted; and when.
    accepted: Option<(usize, u64)>,
    poison: bool,
    dead_letters: Vec<&'a DeadLetterRecord>,
}

impl FactOutcome<'_> {
    /// The receiver has it, or it is a dead letter that nobody has surely retried.
    fn is_complete(&self) -> bool {
        self.accepted.is_some() || self.dead_letters.iter().any(|record| record.retried.is_none() || !record.done)
    }
}

type FactOutcomes<'a> = BTreeMap<Fact<'a>, FactOutcome<'a>>;

fn fact_outcomes<'a>(h: &'a History, logs: &Logs, feed: &'a Feed) -> FactOutcomes<'a> {
    let mut all = FactOutcomes::new();
    let items = h
        .hooks
        .calls_of(feed)
        .flat_map(|exchange| exchange.items().iter().enumerate().map(move |(i, item)| (exchange, i, item)));
    for (number, (exchange, i, item)) in items.enumerate() {
        for fact in item_facts(h, item) {
            let outcome = all.entry(fact).or_default();
            outcome.calls.push(exchange);
            outcome.slot = h.slot(key_of(item));
            outcome.poison |= exchange.poison.contains(&i);
            outcome.accepted = outcome.accepted.or(exchange.accepted.then_some((number, exchange.at)));
        }
    }
    for record in h.hooks.dead_letters.values().filter(|record| record.dead_letter.task.feed == feed.id()) {
        for fact in task_facts(h, logs, &record.dead_letter.task) {
            all.entry(fact).or_default().dead_letters.push(record);
        }
    }
    all
}

/// None in a run that was stopped before its dead letters were known.
fn feeds(h: &History, kind: FeedKind) -> impl Iterator<Item = &Feed> {
    h.hooks.feeds.iter().filter(move |f| f.kind == kind && h.hooks.final_listing_at.is_some())
}

/// Whether the switches of a feed leave it this channel.
fn includes_channel(h: &History, feed: &Feed, channel: ChannelIx) -> bool {
    let c = &h.channels[channel as usize];
    c.key.kind != feed.exclude_type && (feed.commands || c.origin.is_none())
}

/// When what was in memory only was lost.
struct StateLosses {
    fault_windows: FaultWindows,
    /// Ends of processes and changes of leader; of a graceful stop that left nothing to do, also when it began.
    all: Vec<(u64, Option<u64>)>,
}

impl StateLosses {
    fn new(h: &History) -> Self {
        let (mut all, mut stopping, mut drained) = (Vec::new(), 0, None);
        for (at, event) in &h.events {
            match event {
                Event::Stopping { .. } => stopping = *at,
                Event::Drained => drained = Some(stopping),
                Event::Crash { .. } if h.nodes <= 1 => all.push((*at, drained.take())),
                Event::Leadership { .. } => all.push((*at, None)),
                _ => {}
            }
        }
        Self { fault_windows: FaultWindows::new(h), all }
    }

    /// How many of them may have taken what began at `from`, was known at `known`, and takes `within` to be made durable.
    fn count(&self, from: u64, known_at: u64, within: u64) -> usize {
        let span = from..=self.fault_windows.deadline(known_at, within);
        self.all.iter().filter(|(at, stop)| span.contains(at) && stop.is_none_or(|started| started <= known_at)).count()
    }

    /// What was accepted comes again only if the shard did not hear of that in time, could not record it, or the operator asked for it.
    /// `owed`: how often it may have become owed.
    fn check_no_duplicates(
        &self,
        h: &History,
        invariant: &'static str,
        fact: Fact<'_>,
        outcome: &FactOutcome<'_>,
        enqueue_count: usize,
    ) -> Result<(), Violation> {
        let mut recorded = Vec::new();
        let mut calls = outcome
            .calls
            .iter()
            .filter(|exchange| is_slot_leader(h, outcome.slot, exchange.node(), exchange.at))
            .peekable();
        while let Some(exchange) = calls.next() {
            let retries =
                outcome.dead_letters.iter().filter(|record| record.retried.is_some_and(|at| at <= exchange.at)).count();
            if recorded.len() >= enqueue_count + retries {
                return violation(
                    invariant,
                    exchange.at,
                    format!("{:?} is told {fact:?} again, accepted at {recorded:?}", exchange.call.to),
                );
            }
            let Some(last) = calls.peek().and(outcome.calls.last()) else { break };
            let lost = |(at, _): &(u64, _)| (exchange.at..=last.at).contains(at);
            if exchange.succeeded()
                && !(self.count(exchange.at, exchange.finished_at(), h.hooks.durable_within) > 0
                    && self.all.iter().any(lost))
            {
                recorded.push(exchange.finished_at());
            }
        }
        Ok(())
    }
}
