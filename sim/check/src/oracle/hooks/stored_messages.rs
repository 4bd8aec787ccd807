//! INV-23: every stored message is accepted by each receiver of such messages, once and in the order of its channel, or is a dead letter.
//! That it is committed and unchanged is judged when the call is made (`hooks/receiver.rs`).

use super::{Fact, FactOutcomes, StateLosses, fact_outcomes, feeds, includes_channel};
use crate::clock::SEC;
use crate::history::{ChannelIx, History, Violation};
use crate::oracle::{Logs, violation};
use crate::scenario::hooks::Feed;
use wukong_api::ids::FeedKind;
use wukong_api::store::Record;

const INVARIANT: &str = "INV-23";
/// A receiver that is well, and is owed something, is called within this, however the others do.
const CALL_DELAY_MAX: u64 = 3 * SEC;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for feed in feeds(h, FeedKind::Stored) {
        let (outcomes, losses) = (fact_outcomes(h, logs, feed), StateLosses::new(h));
        for (fact, outcome) in &outcomes {
            losses.check_no_duplicates(h, INVARIANT, *fact, outcome, 1)?;
        }
        for (channel, log) in (0..).zip(logs) {
            checked += log.len() as u64;
            check_channel(h, feed, &outcomes, channel, log)?;
        }
        check_latency(h, feed, &outcomes, &losses)?;
    }
    Ok(checked)
}

fn check_channel(
    h: &History,
    feed: &Feed,
    outcomes: &FactOutcomes<'_>,
    channel: ChannelIx,
    log: &[Record],
) -> Result<(), Violation> {
    let (mut last, mut poisoned) = (None, false);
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
                Some(_) => return fail(u64::MAX, "told, although a switch leaves it out"),
                None => continue,
            }
        }
        let Some(outcome) = outcome.filter(|f| f.is_complete()) else {
            // Of a generation that was deleted.
            if h.generation_by_message.contains_key(&r.message_id) {
                poisoned = true;
                continue;
            }
            return fail(u64::MAX, "neither accepted nor a dead letter");
        };
        poisoned |= outcome.poison && outcome.dead_letters.is_empty();
        let Some((number, at)) = outcome.accepted.filter(|_| outcome.dead_letters.is_empty()) else { continue };
        if last.replace(number).is_some_and(|previous| previous > number) {
            return fail(at, "accepted before an earlier one");
        }
        if !poisoned && was_blocked_by_poison(h, feed, at) {
            return fail(at, "it waited for poison that is not ahead of it in its channel");
        }
    }
    Ok(())
}

/// It was accepted only when the receiver was mended.
fn was_blocked_by_poison(h: &History, feed: &Feed, accepted: u64) -> bool {
    h.hooks.repaired_at.is_some_and(|at| at <= accepted)
        && h.hooks.calls_of(feed).any(|exchange| !exchange.poison.is_empty())
}

/// Until its first failure a feed is never idle for long while it is owed something.
fn check_latency(h: &History, feed: &Feed, outcomes: &FactOutcomes<'_>, losses: &StateLosses) -> Result<(), Violation> {
    let mut busy_until = 0;
    for exchange in h.hooks.calls_of(feed).take_while(|exchange| h.hooks.normal_speed && exchange.succeeded()) {
        for fact in exchange.items().iter().flat_map(|item| super::item_facts(h, item)) {
            let (Fact::Stored(id), 1) = (fact, outcomes[&fact].calls.len()) else { continue };
            let stored = h.hooks.passed.get(&id).map_or(exchange.at, |p| p.at);
            if losses.fault_windows.deadline(stored.max(busy_until), CALL_DELAY_MAX) < exchange.at {
                return violation(
                    INVARIANT,
                    exchange.at,
                    format!("receiver {} is well, and waited for {id} since {stored}", feed.to),
                );
            }
        }
        busy_until = busy_until.max(exchange.finished_at());
    }
    Ok(())
}
