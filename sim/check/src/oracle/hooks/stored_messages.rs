//! Checks INV-23: each feed of stored messages delivers every message to its hook receiver in channel order, or turns
//! the message into a dead letter. An accepted message may be delivered again only if the server could not know or
//! record that it was accepted, or if the simulated operator retries a dead letter. A feed
//! must skip expired messages, and the messages of channels that its configuration excludes.
//!
//! Expiry excuses a missing message only if the message can have expired before the feed moved past it. The feed has
//! moved past it when a later message of the channel is accepted, and at the latest when the feeds are drained.
//!
//! A *poison item* is a message that the simulated receiver rejects until the receiver is repaired at the end of the
//! run. It may block only the later messages of its own channel.
//!
//! `sim/src/world/hooks/receiver.rs` checks at the time of each call that the message is committed, unchanged and not
//! expired.

use super::{Fact, FactOutcomes, StateLosses, fact_outcomes, feeds, includes_channel};
use crate::clock::SEC;
use crate::history::fault_windows::FaultWindows;
use crate::history::{ChannelIx, History, Violation};
use crate::oracle::{Cases, Logs, violation};
use crate::scenario::hooks::Feed;
use wukong_api::ids::FeedKind;
use wukong_api::store::Record;

const INVARIANT: &str = "INV-23";
/// Maximum delay before a healthy receiver with pending items is called, even if other receivers are failing.
const CALL_DELAY_MAX: u64 = 3 * SEC;

/// Checks every feed of stored messages. Returns the number of messages that it checked, summed over the feeds.
pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for feed in feeds(h, FeedKind::Stored) {
        let outcomes = fact_outcomes(h, logs, feed);
        let losses = StateLosses::new(h);
        for (fact, outcome) in &outcomes {
            // The server enqueues each message once.
            losses.check_no_duplicates(h, INVARIANT, *fact, outcome, 1)?;
        }
        for (channel, log) in (0..).zip(logs) {
            checked += log.len() as u64;
            check_channel(h, feed, &outcomes, channel, log)?;
        }
    }
    Ok(checked)
}

/// Checks that the messages of one channel were all delivered, in order, unless the feed excludes the channel.
fn check_channel(
    h: &History,
    feed: &Feed,
    outcomes: &FactOutcomes<'_>,
    channel: ChannelIx,
    log: &[Record],
) -> Result<(), Violation> {
    let mut last = None;
    let mut may_follow_poison = false;
    // The messages since the last accepted one that only their expiry can excuse.
    let mut skipped: Vec<&Record> = Vec::new();
    for r in log {
        let fail = |at, detail: &str| {
            violation(
                INVARIANT,
                at,
                format!("{} seq {}, receiver {}: {detail}", h.show_channel(channel), r.seq, feed.to),
            )
        };
        let outcome = outcomes.get(&Fact::Stored(r.message_id));
        if !includes_channel(h, feed, channel) {
            match outcome {
                Some(_) => return fail(u64::MAX, "delivered although the feed excludes the channel"),
                None => continue,
            }
        }
        let Some(outcome) = outcome.filter(|f| f.is_complete()) else {
            if !r.is_expired(h.hooks.final_wall_max_ms) {
                return fail(u64::MAX, "neither accepted nor a dead letter");
            }
            may_follow_poison |= outcome.is_some_and(|outcome| outcome.poison);
            // Later messages overtake a dead letter, whose message may expire until the operator retries it.
            if outcome.is_none_or(|outcome| outcome.dead_letters.is_empty()) {
                skipped.push(r);
            }
            continue;
        };
        may_follow_poison |= outcome.poison && outcome.dead_letters.is_empty();
        let Some((number, at)) = outcome.accepted.filter(|_| outcome.dead_letters.is_empty()) else { continue };
        if last.replace(number).is_some_and(|previous| previous > number) {
            return fail(at, "accepted before an earlier message");
        }
        let wall_max_ms = outcome.calls.iter().find(|call| call.accepted).map_or(u64::MAX, |call| call.wall_max_ms);
        if let Some(unexpired) = skipped.iter().find(|earlier| !earlier.is_expired(wall_max_ms)) {
            return fail(at, &format!("accepted although seq {} was neither accepted nor expired", unexpired.seq));
        }
        skipped.clear();
        if !may_follow_poison && was_blocked_by_poison(h, feed, at) {
            return fail(at, "blocked by a poison item that does not precede it in its channel");
        }
    }
    Ok(())
}

/// Returns whether a message that was accepted at `accepted_at` had to wait for a poison item. This is the case if the
/// feed had poison items and the message was accepted only after the repair. The simulator delays the repair until the
/// receivers have been sent only poison items for a long time, so a message that is not blocked is accepted earlier.
fn was_blocked_by_poison(h: &History, feed: &Feed, accepted_at: u64) -> bool {
    h.hooks.repaired_at.is_some_and(|at| at <= accepted_at)
        && h.hooks.calls_of(feed).any(|exchange| !exchange.poison.is_empty())
}

/// Checks that a feed with pending items never goes without a call for longer than `CALL_DELAY_MAX`. The check applies
/// only to runs with low latencies and default page sizes (`normal_speed`), and ends at the feed's first failed call.
pub fn check_latency(h: &History, logs: &Logs) -> Result<Cases, Violation> {
    // A message is reported after all slots and nodes have accepted its push (semantics 5.9.3), so every fault counts.
    let windows = FaultWindows::whole_run(h);
    let mut cases = Cases::default();
    for feed in feeds(h, FeedKind::Stored).filter(|_| h.hooks.normal_speed) {
        cases += check_feed_latency(h, feed, &fact_outcomes(h, logs, feed), &windows)?;
    }
    Ok(cases)
}

fn check_feed_latency(
    h: &History,
    feed: &Feed,
    outcomes: &FactOutcomes<'_>,
    windows: &FaultWindows,
) -> Result<Cases, Violation> {
    let mut busy_until = 0;
    let mut cases = Cases::default();
    for exchange in h.hooks.calls_of(feed).take_while(|exchange| exchange.succeeded()) {
        for fact in exchange.items().iter().flat_map(|item| super::item_facts(h, item)) {
            // Check only messages that were sent in exactly one call.
            let (Fact::Stored(id), 1) = (fact, outcomes[&fact].calls.len()) else { continue };
            let stored = h.hooks.passed.get(&id).map_or(exchange.at, |p| p.at);
            cases.count(windows.may_affect(stored, exchange.at));
            if windows.deadline(stored.max(busy_until), CALL_DELAY_MAX) < exchange.at {
                let message = format!("healthy receiver {} got id {id} late; stored at {stored} ns", feed.to);
                return violation(INVARIANT, exchange.at, message);
            }
        }
        busy_until = busy_until.max(exchange.finished_at());
    }
    Ok(cases)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::hooks::HookExchange;
    use crate::oracle::synthetic::{assert_passes, assert_violates, history, log};
    use std::time::Duration;
    use wukong_api::api::hooks::{HookCall, HookItem, HookPayload};

    /// Returns a history and a log of two messages. The message at `expiring_index` expires after 5,000 ms and is never
    /// delivered. The other message is accepted at `accepted_ms`, and the feeds are drained at `drained_ms`.
    fn run_with_skipped(expiring_index: usize, accepted_ms: u64, drained_ms: u64) -> (History, Vec<Vec<Record>>) {
        let (mut h, mut logs) = (history(&[]), log(2));
        logs[0][expiring_index].expire = 5;
        let feed = Feed { kind: FeedKind::Stored, exclude_type: 0, ..Feed::default() };
        let (channel, record) = (h.channels[0].key.clone(), logs[0][1 - expiring_index].clone());
        let items = vec![HookItem::Stored { channel, generation: 1, record }];
        let payload = HookPayload::Notify { feed: feed.id(), items };
        h.hooks.exchanges.push(HookExchange {
            process: 1,
            shard: 0,
            at: SEC,
            wall_max_ms: accepted_ms,
            call: HookCall { to: feed.id().to, timeout: Duration::from_secs(1), payload },
            accepted: true,
            poison: Vec::new(),
            result: None,
        });
        h.hooks.feeds.push(feed);
        (h.hooks.final_listing_at, h.hooks.final_wall_max_ms) = (Some(2 * SEC), drained_ms);
        (h, logs)
    }

    #[test]
    fn later_message_may_be_accepted_only_after_skipped_message_has_expired() {
        let (h, logs) = run_with_skipped(0, 5_001, 60_000);
        assert_passes(check, &h, &logs);
        let (h, logs) = run_with_skipped(0, 5_000, 60_000);
        assert_violates(check, &h, &logs, INVARIANT);
    }

    #[test]
    fn last_message_may_be_skipped_only_if_it_expires_before_feeds_are_drained() {
        let (h, logs) = run_with_skipped(1, 1_000, 5_001);
        assert_passes(check, &h, &logs);
        let (h, logs) = run_with_skipped(1, 1_000, 5_000);
        assert_violates(check, &h, &logs, INVARIANT);
    }
}
