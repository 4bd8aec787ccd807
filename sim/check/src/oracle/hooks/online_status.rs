//! Checks ONLINE-STATUS (INV-31): the status lines of a user match real logins and disconnects, arrive in order, and
//! have correct connection counts.
//!
//! A *status line* tells a hook receiver that one connection went online or offline. Every online line is followed by
//! the offline line of the same connection when that connection ends. After a crash, the offline lines of the lost
//! connections arrive before the user's newer lines. At the end of a run, a receiver therefore knows which users are
//! online.
//!
//! The lines describe changes of the *registry*, which is the list of connections that the leader of the user's slot
//! keeps. Some checks are skipped for a user whose lines may be incomplete, for example because of a dead letter.

use super::{Fact, FactOutcomes, StateLosses, fact_outcomes, feeds};
use crate::history::scope::Scope;
use crate::history::{ConnInfo, ConnIx, History, Violation};
use crate::oracle::presence::{PROPAGATION_TIMEOUT, Presence, is_slot_leader, presences};
use crate::oracle::{Cases, Logs, violation};
use crate::scenario::hooks::Feed;
use std::collections::{BTreeMap, BTreeSet};
use wukong_api::api::hooks::HookItem;
use wukong_api::ids::FeedKind;
use wukong_api::ids::channel::MANAGER_UID;
use wukong_api::limits::{STATUS_BATCH_DELAY, STATUS_LINES_MAX};
use wukong_api::store::hooks::TaskSubject;
use wukong_proto::Text;

const INVARIANT: &str = "ONLINE-STATUS";

/// Checks every status feed. The cases are the distinct status lines.
pub fn check(h: &History, logs: &Logs) -> Result<Cases, Violation> {
    let mut cases = Cases::default();
    for feed in feeds(h, FeedKind::Status) {
        let outcomes = fact_outcomes(h, logs, feed);
        let losses = StateLosses::new(h);
        let presences = presences(h);
        cases += check_order(h, feed, &outcomes, &presences)?;
        // Skip users who may have reached `STATUS_LINES_MAX` (two lines per connection), because the server then drops
        // lines.
        for p in presences.values().filter(|all| 2 * all.len() < STATUS_LINES_MAX).flatten() {
            check_complete(h, &outcomes, &losses, p)?;
            for (fact, outcome) in outcomes.range(Fact::Status(p.conn, false)..=Fact::Status(p.conn, true)) {
                // Each time that the registry drops an open connection, the server may create the connection's lines
                // again.
                losses.check_no_duplicates(h, INVARIANT, *fact, outcome, 1 + p.possible_drops.len())?;
            }
        }
    }
    Ok(cases)
}

/// Processes the accepted status lines as a receiver would, ignoring duplicates, and checks their order and their
/// connection counts. A line counts as exempted if its order and its counts are unknown.
fn check_order(
    h: &History,
    feed: &Feed,
    outcomes: &FactOutcomes<'_>,
    presences: &BTreeMap<&Text, Vec<Presence>>,
) -> Result<Cases, Violation> {
    // Once a user has a dead letter, the receiver misses lines of that user or gets them out of order.
    let dead_letters = h.hooks.dead_letters.values().filter(|record| record.dead_letter.task.feed == feed.id());
    let uids_with_gaps: BTreeSet<&Text> = dead_letters
        .filter_map(|record| {
            if let TaskSubject::Status { uid, .. } = &record.dead_letter.task.subject { Some(uid) } else { None }
        })
        .collect();
    let mut seen = BTreeSet::new();
    let mut online_by_uid = BTreeMap::<&Text, BTreeSet<usize>>::new();
    let mut last_line_by_conn = BTreeMap::new();
    let mut cases = Cases::default();
    let accepted = h.hooks.calls_of(feed).filter(|exchange| exchange.accepted);
    for (exchange, item) in accepted.flat_map(|exchange| exchange.items().iter().map(move |item| (exchange, item))) {
        let fail = |detail: &str| violation(INVARIANT, exchange.at, format!("{detail}: {item:?}"));
        let HookItem::Status { uid, line } = item else { return fail("status feed got an item of another kind") };
        let conn = line.conn.id.0 as usize;
        let all = presences.get(uid).map_or(&[][..], Vec::as_slice);
        let Some(p) = all.iter().find(|p| p.conn as usize == conn && h.conns[conn].flag == line.device_flag) else {
            return fail("status line matches no login");
        };
        if !line.online && exchange.at < p.removed_between.0 && !p.may_have_dropped(exchange.at) {
            return fail("offline line for a connection that is still open");
        }
        // The server may have dropped lines of this user to stay within `STATUS_LINES_MAX`.
        if 2 * all.len() >= STATUS_LINES_MAX {
            continue;
        }
        if is_slot_leader(h, h.slot(uid), exchange.node(), exchange.at) {
            last_line_by_conn.insert(conn, (p, line.online));
        }
        if !seen.insert((conn, line.online)) {
            continue;
        }
        // Skip users with dead letters. Also skip a user if the registry may have dropped one of the
        // user's open connections. That connection can be reported online again, and the new line looks like a
        // duplicate.
        let is_exempt = uids_with_gaps.contains(uid) || all.iter().any(|p| p.may_have_dropped(exchange.at));
        cases.count(is_exempt);
        if is_exempt {
            continue;
        }
        let online_conns = online_by_uid.entry(uid).or_default();
        let is_earlier_process =
            |o: &ConnInfo| o.node() == h.conns[conn].node() && o.incarnation != h.conns[conn].incarnation;
        if line.online && online_conns.iter().any(|other| is_earlier_process(&h.conns[*other])) {
            return fail(&format!("connections {online_conns:?} of an earlier process have no offline line yet"));
        }
        if !if line.online { online_conns.insert(conn) } else { online_conns.remove(&conn) } {
            return fail("offline line without a preceding online line");
        }
        let flag_count = online_conns.iter().filter(|other| h.conns[**other].flag == line.device_flag).count();
        if (usize::from(line.device_online_count), usize::from(line.total_online_count))
            != (flag_count, online_conns.len())
        {
            return fail(&format!("wrong online counts; the lines so far leave {online_conns:?} online"));
        }
    }
    // The last line of each connection must match the connection's final state. `p.ended` is `u64::MAX` if the
    // connection stayed open.
    for (p, online) in last_line_by_conn.into_values().filter(|(p, _)| !has_dead_letter(outcomes, p.conn)) {
        let is_open = p.ended == u64::MAX;
        if if online { had_time_to_report(h, p.ended) } else { is_open } {
            let message = format!("last status line of {} is wrong: online={online}", h.show_conn(p.conn));
            return violation(INVARIANT, u64::MAX, message);
        }
    }
    Ok(cases)
}

/// Returns whether a status line of `conn` is in a dead letter for which the server has not confirmed a retry.
fn has_dead_letter(outcomes: &FactOutcomes<'_>, conn: ConnIx) -> bool {
    let both = outcomes.range(Fact::Status(conn, false)..=Fact::Status(conn, true));
    both.flat_map(|(_, outcome)| &outcome.dead_letters).any(|record| record.retried.is_none() || !record.done)
}

/// Returns whether the run lasted long enough to report an event that happened at `at`.
fn had_time_to_report(h: &History, at: u64) -> bool {
    h.hooks.final_listing_at.is_some_and(|end| at.saturating_add(PROPAGATION_TIMEOUT) < end)
}

/// Checks that the online line and the offline line of a connection were reported, unless a line may have been lost for
/// a valid reason.
fn check_complete(
    h: &History,
    outcomes: &FactOutcomes<'_>,
    losses: &StateLosses<'_>,
    p: &Presence,
) -> Result<(), Violation> {
    // When the operator retries a dead letter, the server omits the lines that no longer match the connection's state.
    let outdated = |online: bool| online && p.ended < u64::MAX || !p.possible_drops.is_empty();
    let is_reported = |online| {
        outcomes
            .get(&Fact::Status(p.conn, online))
            .is_some_and(|f| f.is_complete() || !f.dead_letters.is_empty() && outdated(online))
    };
    let record_delay = h.hooks.durable_within + STATUS_BATCH_DELAY.as_nanos() as u64;
    // The manager account can log in while the node is still starting. It may disconnect before the node leads the
    // account's slot, and then no line is created.
    let uid = &h.users[h.conns[p.conn as usize].user as usize];
    let windows = losses.faults.of(Scope::conn(h, p.conn));
    let left_during_startup =
        |at| *uid == *MANAGER_UID && p.removed_between.0 <= windows.deadline(at, 0) && at < windows.deadline(at, 0);
    // A line can be lost if the slot's leader fails before the line is durable. In a cluster, the new leader's presence
    // resync recreates the line if the connection is still open.
    let line_survives = |at| {
        (h.is_cluster() && p.ended == u64::MAX)
            || !(losses.may_discard(h.slot(uid), p.opened, at, record_delay)
                || h.cluster.unstable.overlaps(p.opened, at))
    };
    let is_required = |at: &u64| had_time_to_report(h, *at) && !left_during_startup(*at) && line_survives(*at);
    if let Some(at) = p.connected.filter(is_required).filter(|_| !is_reported(true)) {
        return violation(INVARIANT, at, format!("{} has no online line", h.show_conn(p.conn)));
    }
    if is_reported(true) && had_time_to_report(h, p.ended) && !is_reported(false) {
        return violation(INVARIANT, p.ended, format!("{} has no offline line", h.show_conn(p.conn)));
    }
    Ok(())
}
