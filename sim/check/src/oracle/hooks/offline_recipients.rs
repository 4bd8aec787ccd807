//! Checks INV-22: every recipient who was certainly offline for a message is reported to each offline feed, or is in a
//! dead letter. A user who was certainly online, or who is not a recipient, is never reported. A report is repeated
//! only with a cause, such as a lost response.
//!
//! By default, a user counts as online only with a connection of the master device level. No report is required for a
//! message that can expire or that the feed's filters exclude, or for a recipient who may have left the channel since.
//!
//! An *intent* is a message that a client or backend wanted to send, together with all its retries. The exact time at
//! which the server checked a recipient is unknown, so conditions have the three-valued type `Maybe`.

use super::{Fact, FactOutcomes, StateLosses, fact_outcomes, feeds, includes_channel, is_sampled};
use crate::clock::SEC;
use crate::history::model::Maybe;
use crate::history::payloads::tag;
use crate::history::scope::Scope;
use crate::history::{Event, History, IntentIx, Violation};
use crate::oracle::presence::{Presence, is_slot_leader, presences};
use crate::oracle::{Cases, Logs, first_read_times, is_recipient, violation};
use crate::scenario::hooks::Feed;
use crate::scenario::retention::CHANNEL_PREFIX;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::HookItem;
use wukong_api::api::{ApiRequest, ChangeList, ListChange};
use wukong_api::ids::channel::SYSTEM_UID;
use wukong_api::ids::{ChannelKey, FeedKind, channel_type};
use wukong_api::limits::OFFLINE_RECIPIENTS_MAX;
use wukong_proto::Text;

const INVARIANT: &str = "INV-22";
/// Maximum time from storing a message until the server has determined its offline recipients. It applies only to runs
/// with low latencies and default page sizes (`normal_speed`).
const DISTRIBUTE_TIMEOUT: u64 = 5 * SEC;

/// The data needed to check one offline feed.
struct OfflineOracle<'a> {
    h: &'a History,
    feed: &'a Feed,
    /// Uids that the feed is restricted to. `None` if it reports all users.
    bots: Option<Vec<Text>>,
    outcomes: FactOutcomes<'a>,
    losses: StateLosses<'a>,
    /// The time at which the server first received each intent.
    first_read_at: Vec<u64>,
    /// By uid, the periods in which the user's connections may have counted as online.
    presences: BTreeMap<&'a Text, Vec<Presence>>,
}

/// Checks every offline feed. The cases are the reported recipients and the messages.
pub fn check(h: &History, logs: &Logs) -> Result<Cases, Violation> {
    let mut cases = Cases::default();
    for feed in feeds(h, FeedKind::Offline) {
        let outcomes = fact_outcomes(h, logs, feed);
        let losses = StateLosses::new(h);
        let first_read_at = first_read_times(h);
        let oracle =
            OfflineOracle { h, feed, bots: feed.bot_uids(), outcomes, losses, first_read_at, presences: presences(h) };
        cases.checked += oracle.check_no_false_reports()?;
        oracle.check_no_former_members()?;
        cases += oracle.check_no_missing_reports(logs)?;
    }
    Ok(cases)
}

/// Returns the uids to check: all simulated users, and a sample of the members who never connect.
fn sampled_uids(h: &History) -> BTreeSet<&Text> {
    let listed = h.calls.iter().flat_map(|call| match &call.request {
        ApiRequest::ChangeList(ChangeList { change: ListChange::Add(uids) | ListChange::Set(uids), .. }) => &uids[..],
        _ => &[],
    });
    listed.filter(|uid| is_sampled(h, uid)).chain(&h.users).collect()
}

/// Returns the item's channel if the item's list of offline recipients is full. The remaining recipients may then be in
/// another item.
///
/// A list that is one entry below the limit also counts as full, because the server may have removed the sender from
/// it.
fn channel_if_list_full(item: &HookItem) -> Option<&ChannelKey> {
    let HookItem::Offline { channel, to, .. } = item else { return None };
    (to.len() + 1 >= OFFLINE_RECIPIENTS_MAX).then_some(channel)
}

/// Returns whether `uid` certainly belonged to the channel of `intent` from the time `from` on. The server omits other
/// recipients when it calls the feed, and the time of an omission is unknown.
pub(super) fn stays_recipient(h: &History, intent: IntentIx, uid: &str, from: u64) -> bool {
    h.intents[intent as usize].channel.is_some_and(|channel| {
        let key = &h.channels[h.origin(channel) as usize].key;
        key.kind == channel_type::TEMP || h.model().is_named_or_member(key, uid, (from, u64::MAX)).is_certain()
    })
}

impl OfflineOracle<'_> {
    /// Returns whether `uid` must be reported as offline for a message that was distributed before the time `to`.
    fn should_be_reported(&self, intent: IntentIx, uid: &Text, to: u64) -> Maybe {
        let h = self.h;
        let from = self.first_read_at[intent as usize];
        let i = &h.intents[intent as usize];
        let sender = &h.users[i.from as usize];
        let Some(channel) = i.channel.filter(|c| includes_channel(h, self.feed, *c)) else { return Maybe::NO };
        if uid == sender || *uid == *SYSTEM_UID {
            return Maybe::NO;
        }
        let receives = match h.user_ix(uid) {
            Some(user) => is_recipient(h, intent, user, from, to),
            None if i.audience.is_empty() => {
                h.model().is_member(&h.channels[h.origin(channel) as usize].key, uid, from, to)
            }
            None => Maybe::NO,
        };
        if receives.is_impossible() {
            return Maybe::NO;
        }
        // A feed that is restricted to bots reports only those bots, and not for messages from system accounts.
        let is_selected = self.bots.as_ref().map_or(Maybe::YES, |bots| {
            Maybe::from_bool(bots.contains(uid)).and(h.model().is_system(sender, from, u64::MAX).not())
        });
        let online = self.presences.get(uid).into_iter().flatten().fold(Maybe::NO, |online, p| {
            let mut is_present = p.is_present_within(from, to);
            // During an outage, the cluster may not know about a connection that is open.
            is_present.no |= self.losses.faults.of(Scope::conn(h, p.conn)).has_outage(from, to);
            online.or(is_present.and(p.master.or(Maybe::from_bool(self.feed.any_connection))))
        });
        receives.and(is_selected).and(online.not())
    }

    /// Checks that no call, not even a retry, reports a stored message for a user who had left its channel.
    fn check_no_former_members(&self) -> Result<(), Violation> {
        let h = self.h;
        for exchange in h.hooks.calls_of(self.feed).filter(|_| h.hooks.normal_speed) {
            let during =
                (self.losses.faults.whole_run().completed_before(exchange.at, DISTRIBUTE_TIMEOUT), exchange.at);
            for item in exchange.items() {
                let HookItem::Offline { channel, record, to } = item else { continue };
                let is_for_members = record.seq > 0 && record.audience().is_empty();
                let Some(channel) = h.channel_by_id.get(&channel.id).filter(|_| is_for_members) else { continue };
                let key = &h.channels[h.origin(*channel) as usize].key;
                let mut users = to.iter().map(|offline| &offline.uid).filter(|uid| h.user_ix(uid).is_some());
                if let Some(uid) = users.find(|uid| h.model().is_named_or_member(key, uid, during).is_impossible()) {
                    let message = format!("{uid} had left {}, but was reported offline for seq {}", key.id, record.seq);
                    return violation(INVARIANT, exchange.at, message);
                }
            }
        }
        Ok(())
    }

    /// Checks that every reported user may have been an offline recipient, and is not reported twice without cause.
    fn check_no_false_reports(&self) -> Result<u64, Violation> {
        let h = self.h;
        let mut seen = BTreeSet::new();
        let large_channels: BTreeSet<_> = h
            .hooks
            .calls_of(self.feed)
            .flat_map(|exchange| exchange.items())
            .filter_map(channel_if_list_full)
            .collect();
        for (exchange, item) in
            h.hooks.calls_of(self.feed).flat_map(|exchange| exchange.items().iter().map(move |item| (exchange, item)))
        {
            let HookItem::Offline { channel, record, to } = item else {
                let message = format!("offline feed got an item of another kind: {item:?}");
                return violation(INVARIANT, exchange.at, message);
            };
            // The retention workload checks its own channels.
            if channel.id.starts_with(CHANNEL_PREFIX) {
                continue;
            }
            let intent = tag(&record.payload).filter(|intent| (*intent as usize) < h.intents.len());
            let Some(intent) = intent.filter(|_| !to.is_empty()) else {
                return violation(INVARIANT, exchange.at, format!("unknown message or empty recipient list: {item:?}"));
            };
            // A deposed leader can still distribute `no_persist` messages (seq 0). Its state is stale, so its reports
            // may be wrong.
            let is_from_deposed_leader = record.seq == 0
                && !is_slot_leader(h, h.slot(&channel.id), exchange.node(), self.first_read_at[intent as usize]);
            for uid in to.iter().map(|offline| &offline.uid) {
                let fact = Fact::Offline(record.message_id, uid);
                let Some(outcome) = self.outcomes.get(&fact).filter(|_| seen.insert(fact)) else { continue };
                if *uid == record.from_uid
                    || !record.is_visible_to(uid)
                    || !is_from_deposed_leader && self.should_be_reported(intent, uid, exchange.at).is_impossible()
                {
                    let message =
                        format!("{uid} was reported offline for {} seq {} (message {intent})", channel.id, record.seq);
                    return violation(INVARIANT, exchange.at, format!("{message}, but was online or not a recipient"));
                }
                // The offline recipients of one message may need several lists. If the server loses state after it has
                // stored only some of these lists, it distributes the message again and reports their recipients twice.
                let from = self.first_read_at[intent as usize];
                let later_losses = self.losses.all.iter().filter(|loss| loss.at >= from);
                let repeats = if large_channels.contains(channel) { later_losses.count() } else { 0 };
                self.losses.check_no_duplicates(h, INVARIANT, fact, outcome, 1 + repeats)?;
            }
        }
        Ok(seen.len() as u64)
    }

    /// Checks that every recipient who was certainly offline was reported or is in a dead letter.
    fn check_no_missing_reports(&self, logs: &Logs) -> Result<Cases, Violation> {
        let h = self.h;
        let stored = logs
            .iter()
            .flatten()
            .filter_map(|r| Some((h.hooks.passed.get(&r.message_id)?.at, tag(&r.payload)?, r.message_id, Some(r))));
        // A successful SENDACK (reason 1) with seq 0 identifies a `no_persist` message.
        let no_persist = h.events.iter().filter_map(|(at, event)| match *event {
            Event::AckOut { intent, id, seq: 0, reason: 1, .. } => Some((*at, intent, id, None)),
            _ => None,
        });
        let has_counted_losses = h.hooks.lost.get(&self.feed.id()).is_some_and(|n| *n > 0);
        let uids = sampled_uids(h);
        let mut cases = Cases::default();
        // The recipients of a message may be in all slots, and each slot waits for all nodes (semantics 5.9.3).
        let windows = self.losses.faults.whole_run();
        for (at, intent, id, record) in stored.chain(no_persist).filter(|m| h.intents[m.1 as usize].expire == 0) {
            // The server keeps the report for a `no_persist` message only in memory, and retries it for a minute. Any
            // later fault can lose the report, together with the count of lost reports.
            let may_be_lost = has_counted_losses
                || (!h.fault_free && windows.may_affect(at, u64::MAX))
                || windows.is_disrupted(at, at + DISTRIBUTE_TIMEOUT);
            let is_exempt = record.is_none() && may_be_lost;
            cases.count(is_exempt);
            if is_exempt {
                continue;
            }
            let to = if h.hooks.normal_speed { windows.deadline(at, DISTRIBUTE_TIMEOUT) } else { u64::MAX };
            let seq = record.map_or(0, |r| r.seq);
            for uid in uids.iter().filter(|uid| record.is_none_or(|r| r.is_visible_to(uid))) {
                let missing = match self.outcomes.get(&Fact::Offline(id, uid)) {
                    Some(outcome) if outcome.is_complete() => false,
                    _ => {
                        self.should_be_reported(intent, uid, to).is_certain()
                            && stays_recipient(h, intent, uid, self.first_read_at[intent as usize])
                    }
                };
                if missing {
                    let message = format!("{uid} was offline for message {intent} (id {id}, seq {seq})");
                    let message = format!("{message}, but receiver {} was not notified", self.feed.to);
                    return violation(INVARIANT, at, message);
                }
            }
        }
        Ok(cases)
    }
}
