//! Checks DEAD-LETTER: every dead letter is justified, and it remains until the operator retries or drops it.
//!
//! A *dead letter* holds hook events that the server has stopped retrying. An *item* is one event in a hook call, and a
//! *fact* is the smallest part of an item that the oracles track. A dead letter is justified if its item exceeded the
//! max retry age, or failed five times in single-item calls while the receiver accepted other items. Conversely, a
//! *poison item*, which the simulated receiver rejects on purpose, must not be retried forever. The oracle checks this
//! last rule only for stored messages.
//!
//! The oracles of the individual feeds check that no item is abandoned without a dead letter.

use super::offline_recipients::stays_recipient;
use super::{Fact, FactOutcome, fact_outcomes, task_facts};
use crate::history::hooks::{DeadLetterRecord, HookExchange};
use crate::history::{History, Violation};
use crate::oracle::{Logs, first_read_times, violation};
use crate::scenario::hooks::Feed;
use wukong_api::api::hooks::HookResult;
use wukong_api::limits::HOOK_POISON_FAILURES_MAX;
use wukong_api::store::hooks::{DeadLetterCause, TaskSubject};

const INVARIANT: &str = "DEAD-LETTER";

/// Checks the dead letters of a run. Returns their number, or 0 if the run stopped before the operator's final listing
/// of dead letters.
pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let Some(end) = h.hooks.final_listing_at else { return Ok(0) };
    for (id, record) in &h.hooks.dead_letters {
        let remains = h.hooks.remaining_dead_letters.contains(id);
        let removal_requested = record.dropped || record.retried.is_some();
        // A dead letter may disappear only if the operator requested that. It must be gone if the server confirmed the
        // request.
        if if remains { record.done } else { !removal_requested } {
            return violation(
                INVARIANT,
                end,
                format!(
                    "dead letter {id} {}: {record:?}",
                    if remains { "remains after its removal" } else { "disappeared" }
                ),
            );
        }
    }
    let first_read_at = first_read_times(h);
    for feed in
        h.hooks.feeds.iter().filter(|f| {
            f.poison > 0 || h.hooks.dead_letters.values().any(|record| record.dead_letter.task.feed == f.id())
        })
    {
        let outcomes = fact_outcomes(h, logs, feed);
        if let Some((fact, _)) =
            outcomes.iter().find(|(fact, outcome)| matches!(fact, Fact::Stored(_)) && is_overdue(h, feed, outcome))
        {
            return violation(INVARIANT, end, format!("{fact:?} is still retried but should be a dead letter"));
        }
        let is_accepted = |exchange: &&HookExchange| matches!(exchange.result, Some((_, HookResult::Accepted)));
        let accepted_calls: Vec<&HookExchange> = h.hooks.calls_of(feed).filter(is_accepted).collect();
        for (id, record) in h.hooks.dead_letters.iter().filter(|(_, record)| record.dead_letter.task.feed == feed.id())
        {
            let facts = task_facts(h, logs, &record.dead_letter.task);
            let is_justified = |fact: &Fact<'_>| match record.dead_letter.cause {
                DeadLetterCause::Rejected if may_be_omitted(h, &first_read_at, *fact) => true,
                DeadLetterCause::Rejected => {
                    count_failures(&outcomes[fact], &accepted_calls, record.created_by)
                        >= usize::from(HOOK_POISON_FAILURES_MAX)
                }
                DeadLetterCause::MaxRetryAge => {
                    exceeds_max_retry_age(h, feed, record, earliest_pending_time(h, &first_read_at, *fact))
                }
                DeadLetterCause::Unreadable => has_waited_for_repair(h, feed, record),
            };
            if let Some(fact) = facts.iter().find(|f| !is_justified(f)) {
                let message = format!("dead letter {id} is not justified for {fact:?}: {:?}", record.dead_letter);
                return violation(INVARIANT, record.created_by, message);
            }
        }
    }
    Ok(h.hooks.dead_letters.len() as u64)
}

/// Returns whether the calls for a hook task may have omitted `fact`, because its recipient had left the channel.
fn may_be_omitted(h: &History, first_read_at: &[u64], fact: Fact<'_>) -> bool {
    let Fact::Offline(id, uid) = fact else { return false };
    h.hooks.passed.get(&id).is_some_and(|p| !stays_recipient(h, p.intent, uid, first_read_at[p.intent as usize]))
}

/// Counts the failed single-item calls for a fact that were made no later than `created_by`, the latest time at which
/// the dead letter may have been created.
///
/// A failure counts only if the receiver has accepted another call from the same process since the previous counted
/// failure.
fn count_failures(outcome: &FactOutcome<'_>, accepted_calls: &[&HookExchange], created_by: u64) -> usize {
    let failed = |exchange: &&&HookExchange| matches!(exchange.timely_result(), None | Some(HookResult::Failed(_)));
    let single_item_calls: Vec<_> = outcome
        .calls
        .iter()
        .filter(|exchange| exchange.at <= created_by && exchange.items().len() == 1)
        .filter(failed)
        .collect();
    let mut failures = 0;
    let mut since = 0;
    for (i, exchange) in single_item_calls.iter().enumerate() {
        // A shard may notice a timeout late, at any time up to the next call.
        let noticed = if exchange.timely_result().is_some() {
            exchange.finished_at()
        } else {
            single_item_calls.get(i + 1).map_or(created_by, |next| next.at)
        };
        let mut results =
            accepted_calls.iter().filter(|n| n.process == exchange.process).filter_map(|n| n.result.as_ref());
        if results.any(|(at, _)| (since..=noticed).contains(at)) {
            failures += 1;
            since = exchange.at;
        }
    }
    failures
}

/// Returns whether a poison item should have become a dead letter but did not.
///
/// This is the case if the receiver rejected the item more than `HOOK_POISON_FAILURES_MAX` times in single-item calls,
/// and accepted another call before each rejection. Only calls from the shard that first sent the item count, and only
/// until the next leader change of the item's slot.
fn is_overdue(h: &History, feed: &Feed, outcome: &FactOutcome<'_>) -> bool {
    let Some(first) = outcome.calls.first().filter(|_| outcome.poison && outcome.dead_letters.is_empty()) else {
        return false;
    };
    let until = h.leader_changes_of(outcome.slot).map(|(at, ..)| at).find(|at| *at >= first.at).unwrap_or(u64::MAX);
    let is_same_leader = |exchange: &&HookExchange| {
        (exchange.process, exchange.shard) == (first.process, first.shard) && exchange.at < until
    };
    let rejected = |exchange: &HookExchange| {
        exchange.items().len() == 1 && matches!(exchange.timely_result(), Some(HookResult::Failed(_)))
    };
    let tries: Vec<_> = outcome.calls.iter().copied().filter(is_same_leader).collect();
    let success_times: Vec<_> = h
        .hooks
        .calls_of(feed)
        .filter(is_same_leader)
        .filter(|exchange| exchange.succeeded())
        .map(HookExchange::finished_at)
        .collect();
    let failures = tries.windows(2).filter(|pair| {
        rejected(pair[0])
            && rejected(pair[1])
            && success_times.iter().any(|at| pair[0].finished_at() < *at && *at < pair[1].at)
    });
    failures.count() > usize::from(HOOK_POISON_FAILURES_MAX)
}

/// Returns a lower bound on the time at which `fact` started to wait for delivery, or 0 if no bound is known.
/// `first_read_at` holds the time at which the server first received each message.
fn earliest_pending_time(h: &History, first_read_at: &[u64], fact: Fact<'_>) -> u64 {
    match fact {
        Fact::Stored(id) | Fact::Offline(id, _) | Fact::StreamEnded(id, _) => {
            h.hooks.passed.get(&id).map_or(0, |p| first_read_at[p.intent as usize])
        }
        Fact::Status(conn, _) => h.conns[conn as usize].opened,
    }
}

/// Returns whether the max retry age justifies a dead letter. Two conditions must hold at the latest time at which the
/// dead letter may have been created: its facts were old enough, and at least one call of the feed had not succeeded.
fn exceeds_max_retry_age(h: &History, feed: &Feed, record: &DeadLetterRecord, pending_since: u64) -> bool {
    // Across a restart, the server measures age by the wall clock. After a clock jump, that age can be wrong,
    // so assume that the facts have been pending since the start of the run.
    let has_clock_jump = h.exempts("dead letter after clock jump", h.has_clock_jump(record.created_by));
    let age = if has_clock_jump { record.created_by } else { record.created_by.saturating_sub(pending_since) };
    // A node that restarts without a majority of the clocks adds its downtime once that majority returns (KI-565).
    let downtime = h.cluster.nodes.values().map(|node| node.offline.duration_within(0, pending_since)).max();
    let was_partitioned = h.cluster.partitioned.overlaps(pending_since, record.created_by);
    // Allow 1% for clock drift.
    let missing = (feed.max_retry_age.0 / 100 * 99).saturating_sub(age);
    (missing == 0 || h.exempts("DEAD-LETTER: KI-565", was_partitioned && downtime >= Some(missing)))
        && h.hooks.calls_of(feed).any(|exchange| exchange.at <= record.created_by && !exchange.succeeded())
}

/// Returns whether the log of a dead letter was corrupted at least the max retry age before. Another replica always has
/// an intact copy, and a temporary read error is not corruption.
fn has_waited_for_repair(h: &History, feed: &Feed, record: &DeadLetterRecord) -> bool {
    let channel = match &record.dead_letter.task.subject {
        TaskSubject::Log { channel, .. } => channel,
        TaskSubject::Stream(stream) => &stream.channel,
        TaskSubject::Status { .. } | TaskSubject::Members(_) | TaskSubject::Report(_) => return false,
    };
    let corrupted_at = h.hooks.corrupted_at.get(channel);
    // Allow 1% for clock drift.
    corrupted_at.is_some_and(|at| record.created_by.saturating_sub(*at) >= feed.max_retry_age.0 / 100 * 99)
}
