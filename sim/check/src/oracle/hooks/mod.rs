//! Oracles for hooks: the notifications that receivers get (INV-22, INV-23, ONLINE-STATUS, STREAM-END, DEAD-LETTER) and
//! the calls to interceptors (INV-52).
//!
//! A *feed* is the sequence of events of one kind for one hook receiver. A *hook task* is the server's stored record of
//! events that it still has to deliver. If the server stops retrying them, they become a *dead letter*.
//!
//! This file has the code that the oracles of all feeds share. A hook call contains *items* (events), and each item
//! consists of one or more *facts*, such as "this user was offline for this message". The code splits hook calls and
//! dead letters into facts and tracks the outcome of each fact. It also checks that an accepted fact is not delivered
//! again without cause.

pub mod dead_letters;
pub mod interceptors;
pub mod offline_recipients;
pub mod online_status;
pub mod sendack_latency;
pub mod stored_messages;
pub mod stream_ends;

use super::presence::is_slot_leader;
use super::{Logs, violation};
use crate::history::hooks::{DeadLetterRecord, HookExchange};
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{ChannelIx, ConnIx, Event, History, Violation};
use crate::rng::Rng;
use crate::scenario::hooks::Feed;
use crate::scenario::retention::CHANNEL_PREFIX;
use std::collections::BTreeMap;
use wukong_api::api::hooks::HookItem;
use wukong_api::ids::{ChannelKey, FeedKind};
use wukong_api::store::Record;
use wukong_api::store::hooks::{HookTask, OfflineRecipient, TaskSubject};
use wukong_proto::Text;

/// The smallest unit of information that a receiver is notified of.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fact<'a> {
    /// A message was stored. Holds the message id.
    Stored(i64),
    /// A recipient was offline for a message. Holds the message id and the recipient's uid.
    Offline(i64, &'a Text),
    /// A connection went online (`true`) or offline (`false`).
    Status(ConnIx, bool),
    /// A lane of a streamed message ended. Holds the message id and the lane's key (`event_key`).
    StreamEnded(i64, &'a Text),
}

/// Returns whether the oracles track `uid`.
///
/// Large groups have thousands of members who never connect. The oracles track a fixed sample of these members (10 in
/// 1,000), and all simulated users.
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
        HookItem::Members(_) | HookItem::Report(_) => Vec::new(),
        HookItem::Stream(ended) => vec![Fact::StreamEnded(ended.message_id, &ended.event_key)],
    }
}

/// Returns the channel id or uid that determines the slot of an item.
fn key_of(item: &HookItem) -> &Text {
    match item {
        HookItem::Stored { channel, .. } | HookItem::Offline { channel, .. } => &channel.id,
        HookItem::Status { uid, .. } => uid,
        HookItem::Members(change) => &change.channel.id,
        HookItem::Report(event) => &event.header.reporter,
        HookItem::Stream(ended) => &ended.channel.id,
    }
}

/// Returns the facts that a hook task covers.
fn task_facts<'a>(h: &History, logs: &Logs, task: &'a HookTask) -> Vec<Fact<'a>> {
    match &task.subject {
        TaskSubject::Log { channel, offline, .. } => {
            let logs = h.channels.iter().zip(logs).filter(|(c, _)| c.key == *channel);
            let records =
                logs.flat_map(|(_, log)| log.iter().take(task.pending_to as usize).skip(task.delivered_to as usize));
            let records = records.chain(retention_records(h, channel, task));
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
        TaskSubject::Members(_) | TaskSubject::Report(_) => Vec::new(),
        TaskSubject::Stream(ended) => vec![Fact::StreamEnded(ended.message_id, &ended.event_key)],
    }
}

/// Returns the messages of `task` that were in a hook call, if `channel` belongs to the retention workload. The logs of
/// a run do not include these channels.
fn retention_records<'a>(h: &'a History, channel: &ChannelKey, task: &HookTask) -> impl Iterator<Item = &'a Record> {
    let exchanges = if channel.id.starts_with(CHANNEL_PREFIX) { &h.hooks.exchanges[..] } else { &[] };
    let records = exchanges.iter().flat_map(HookExchange::items).filter_map(|item| match item {
        HookItem::Stored { channel: key, record, .. } | HookItem::Offline { channel: key, record, .. } => {
            (key == channel && (task.delivered_to + 1..=task.pending_to).contains(&record.seq))
                .then_some((record.seq, record))
        }
        _ => None,
    });
    records.collect::<BTreeMap<_, _>>().into_values()
}

/// The delivery history of one fact in one feed.
#[derive(Default)]
struct FactOutcome<'a> {
    /// Calls that included the fact, in order.
    calls: Vec<&'a HookExchange>,
    /// Slot whose leader delivers the fact.
    slot: u16,
    /// The receiver's first acceptance of the fact, as `(position of the item among all items sent in the feed, time of
    /// the call)`. `None` if the receiver never accepted the fact.
    accepted: Option<(usize, u64)>,
    /// Whether the fact was in a poison item, which the simulated receiver rejects on purpose.
    poison: bool,
    /// Dead letters that cover the fact.
    dead_letters: Vec<&'a DeadLetterRecord>,
}

impl FactOutcome<'_> {
    /// Returns whether the server no longer has to deliver the fact. This is the case if the receiver accepted the
    /// fact, or if the fact is in a dead letter for which the server has not confirmed a retry.
    fn is_complete(&self) -> bool {
        self.accepted.is_some() || self.dead_letters.iter().any(|record| record.retried.is_none() || !record.done)
    }
}

type FactOutcomes<'a> = BTreeMap<Fact<'a>, FactOutcome<'a>>;

/// Returns the outcome of every fact that appears in a call or a dead letter of `feed`.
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

/// Returns the feeds of one kind. Returns nothing if the run stopped before the operator's final listing of dead
/// letters, because the outcomes of the facts are then incomplete.
fn feeds(h: &History, kind: FeedKind) -> impl Iterator<Item = &Feed> {
    h.hooks.feeds.iter().filter(move |f| f.kind == kind && h.hooks.final_listing_at.is_some())
}

/// Returns whether the feed reports the messages of `channel`. A feed can exclude one channel type, and it can exclude
/// command channels (those with an `origin`).
fn includes_channel(h: &History, feed: &Feed, channel: ChannelIx) -> bool {
    let c = &h.channels[channel as usize];
    c.key.kind != feed.exclude_type && (feed.commands || c.origin.is_none())
}

/// The moments at which the server lost in-memory state.
struct StateLosses<'a> {
    faults: ScopedFaults<'a>,
    all: Vec<StateLoss>,
}

/// A leader change, or the exit of a standalone node.
struct StateLoss {
    at: u64,
    /// The slot whose leader changed. `None` for an exit, which affects all slots.
    slot: Option<u16>,
    /// For the exit after a graceful shutdown that finished all its work, the start time of the shutdown.
    drained_since: Option<u64>,
}

impl<'a> StateLosses<'a> {
    fn new(h: &'a History) -> Self {
        let mut all = Vec::new();
        let mut stopping = 0;
        let mut drained = None;
        for (at, event) in &h.events {
            match event {
                Event::Stopping { .. } => stopping = *at,
                Event::Drained => drained = Some(stopping),
                Event::Crash { .. } if h.nodes <= 1 => {
                    all.push(StateLoss { at: *at, slot: None, drained_since: drained.take() })
                }
                Event::Leadership { slot, .. } => {
                    all.push(StateLoss { at: *at, slot: Some(*slot), drained_since: None })
                }
                _ => {}
            }
        }
        Self { faults: ScopedFaults::new(h), all }
    }

    /// Returns the state losses of `slot`.
    fn of(&self, slot: u16) -> impl Iterator<Item = &StateLoss> {
        self.all.iter().filter(move |loss| loss.slot.is_none_or(|changed| changed == slot))
    }

    /// Returns whether a state loss of `slot` may have discarded the result of an operation before it was durable.
    ///
    /// The operation started at `from`, the server knew the result at `known_at`, and persisting the result takes up to
    /// `within` nanoseconds. A graceful shutdown that started after `known_at` does not count, because it persists the
    /// result.
    fn may_discard(&self, slot: u16, from: u64, known_at: u64, within: u64) -> bool {
        let span = from..=self.faults.of(Scope::slot(slot)).deadline(known_at, within);
        self.of(slot).any(|loss| span.contains(&loss.at) && loss.drained_since.is_none_or(|since| since <= known_at))
    }

    /// Checks that an accepted fact is not delivered again without cause.
    ///
    /// A duplicate is allowed if the shard did not get the call's result in time, if the shard lost the result before
    /// it was durable, or if the operator retried a dead letter. `enqueue_count` is the number of times that the server
    /// may have enqueued the fact. Calls from a deposed leader are ignored.
    fn check_no_duplicates(
        &self,
        h: &History,
        invariant: &'static str,
        fact: Fact<'_>,
        outcome: &FactOutcome<'_>,
        enqueue_count: usize,
    ) -> Result<(), Violation> {
        // The times of the acceptances that the server must have remembered.
        let mut durable_acceptances = Vec::new();
        let mut calls = outcome
            .calls
            .iter()
            .filter(|exchange| is_slot_leader(h, outcome.slot, exchange.node(), exchange.at))
            .peekable();
        while let Some(exchange) = calls.next() {
            let retries =
                outcome.dead_letters.iter().filter(|record| record.retried.is_some_and(|at| at <= exchange.at)).count();
            if durable_acceptances.len() >= enqueue_count + retries {
                return violation(
                    invariant,
                    exchange.at,
                    format!(
                        "{:?} got a duplicate of {fact:?}, accepted at {durable_acceptances:?} ns",
                        exchange.call.to
                    ),
                );
            }
            // Stop at the last call, because no duplicate can follow it.
            let Some(last) = calls.peek().and(outcome.calls.last()) else { break };
            // The server may forget an acceptance only if it lost state before the acceptance was durable. To explain a
            // duplicate, a state loss must also lie between this call and the last one.
            let lost = |loss: &StateLoss| (exchange.at..=last.at).contains(&loss.at);
            if exchange.succeeded()
                && !(self.may_discard(outcome.slot, exchange.at, exchange.finished_at(), h.hooks.durable_within)
                    && self.of(outcome.slot).any(lost))
            {
                durable_acceptances.push(exchange.finished_at());
            }
        }
        Ok(())
    }
}
