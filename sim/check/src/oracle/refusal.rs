//! INV-6, INV-13, INV-46: a refusal is earned and names a reason that some state of the back end's changes explains; nobody speaks whom
//! an answered change has silenced; what was refused is not stored.

use super::hooks::checks::Checks;
use super::{Judged, Logs, broken, judgements};
use crate::history::payloads::tag;
use crate::history::{Event, History, Violation};
use std::collections::{BTreeMap, BTreeSet};
use wukong_proto::ReasonCode;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut users_of_key: BTreeMap<_, u32> = BTreeMap::new();
    for i in &h.intents {
        *users_of_key.entry((i.from, i.channel, &i.no)).or_default() += 1;
    }
    let all = judgements(h);
    let checks = Checks::of(h);
    let stored: BTreeSet<u32> = logs
        .iter()
        .enumerate()
        .flat_map(|(c, log)| log.iter().filter_map(move |r| h.intent_of(tag(&r.payload)?, Some(c as u32))))
        .collect();
    let mut times: BTreeMap<u32, u32> = BTreeMap::new();
    let mut allowed: BTreeMap<u32, bool> = BTreeMap::new();
    let mut judged = 0;
    for j in &all {
        *times.entry(j.intent).or_default() += 1;
        let verdict = h.model().verdict(h, j.intent, j.from, j.to);
        *allowed.entry(j.intent).or_default() |= verdict.allows(ReasonCode::SUCCESS);
        let Some(reason) = j.reason.map(ReasonCode) else { continue };
        judged += 1;
        if matches!(reason, ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT) || verdict.allows(reason) {
            continue;
        }
        if verdict.allows(ReasonCode::SUCCESS) && checks.denied(j.intent, reason, j.to) {
            continue;
        }
        let i = &h.intents[j.intent as usize];
        let old = j.link.is_some_and(|l| h.links[l as usize].version < 6);
        let conflict = if old { ReasonCode::NOT_ALLOW_SEND } else { ReasonCode::IDEMPOTENCY_CONFLICT };
        let shared = users_of_key.get(&(i.from, i.channel, &i.no)).is_some_and(|n| *n > 1);
        if shared && reason == conflict && verdict.allows(ReasonCode::SUCCESS) {
            continue;
        }
        let invariant = if reason == ReasonCode::SUCCESS { "INV-46" } else { "INV-13" };
        return broken(invariant, j.to, format!("{}: answered {reason}, possible {:?}", show(h, j), verdict.may));
    }
    for j in &all {
        // Of two SENDs of one intent the second may find that the message in its way came to nothing, or no longer be allowed.
        let refused = j.reason.is_some_and(|r| r != 1) && times.get(&j.intent) == Some(&1);
        let transient = j.reason.is_some_and(|r| matches!(ReasonCode(r), ReasonCode::SYSTEM_ERROR));
        if refused && !transient && stored.contains(&j.intent) {
            return broken("INV-13", j.to, format!("{}: refused with {:?}, and stored", show(h, j), j.reason));
        }
        if stored.contains(&j.intent) && allowed.get(&j.intent) == Some(&false) && !allowed_after_its_answer(h, j) {
            return broken("INV-6", j.to, format!("{}: stored, and never allowed", show(h, j)));
        }
    }
    Ok(judged)
}

/// A SystemError for a link that ended leaves the outcome open (semantics 4.10.5): the SEND may be judged until it is first written.
fn allowed_after_its_answer(h: &History, j: &Judged) -> bool {
    let written = || h.events.iter().find(|(_, e)| matches!(e, Event::Stored { intent, .. } if *intent == j.intent));
    let early = h.is_cluster() && j.to - j.from < super::progress::DEADLINE;
    early
        && j.reason == Some(ReasonCode::SYSTEM_ERROR.0)
        && written().is_some_and(|(at, _)| {
            *at > j.to && h.model().verdict(h, j.intent, j.from, *at).allows(ReasonCode::SUCCESS)
        })
}

fn show(h: &History, j: &Judged) -> String {
    let i = &h.intents[j.intent as usize];
    let channel = i.channel.map_or_else(|| "no channel".into(), |c| h.show_channel(c));
    let on = j.link.map_or_else(|| "by the API".into(), |l| format!("on {}", h.show_link(l)));
    let spent = |at: u64| at as f64 / 1e9;
    format!(
        "message {} of {} to {channel} {on} ({:?}), judged between {:.6} and {:.6} s",
        j.intent,
        h.users[i.from as usize],
        i.wrong,
        spent(j.from),
        spent(j.to)
    )
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::{Wrong, Wrongs};
    use wukong_api::api::ListChange;

    fn refused(reason: u8) -> Event {
        Event::AckOut { link: 0, intent: 0, id: 1, seq: 0, reason, wrong: Wrongs::default() }
    }

    #[test]
    fn refusals_are_final_and_earned() {
        good(check, &[(1, ack(0, 1))], 1);
        good(check, &[(1, refused(15))], 1);
        bad(check, &[(1, refused(4))], 0, "INV-13");
        let mut h = history(&[(1, send(0)), (2, refused(9))]);
        h.intents[0].wrong = Wrong::Signature;
        assert!(check(&h, &log(0)).is_ok());
        broken_by(check, &h, &log(1), "INV-13");
    }

    #[test]
    fn changes_govern_what_comes_after_them() {
        let leaves = |began, ended, answer: Event| {
            let mut h = history(&[(5, send(0)), (6, answer)]);
            group(&mut h);
            members(&mut h, began, ended, ListChange::Remove(vec!["a".into()]));
            h
        };
        let logs = vec![Vec::new(), log(1).remove(0)];
        fine(check, &leaves(2, 3, refused(3)), &[]);
        broken_by(check, &leaves(2, 3, ack(0, 1)), &logs, "INV-46");
        // Both at once: either answer.
        fine(check, &leaves(4, 7, ack(0, 1)), &logs);
        fine(check, &leaves(4, 7, refused(3)), &[]);
        // Not yet.
        broken_by(check, &leaves(8, 9, refused(3)), &[], "INV-13");
        // The wrong reason.
        broken_by(check, &leaves(2, 3, refused(13)), &[], "INV-13");
        // Unanswered, and stored all the same.
        let h = leaves(2, 3, Event::Quiet);
        broken_by(check, &h, &logs, "INV-6");
    }

    #[test]
    fn a_send_of_unknown_outcome_is_judged_until_it_is_written() {
        let joins = |at| {
            let written = Event::Stored { channel: 1, seq: 1, intent: 0, id: 1, node: 0 };
            let mut h = history(&[(5, send(0)), (6, refused(15)), (9, written)]);
            h.nodes = 3;
            group(&mut h);
            members(&mut h, 2, 3, ListChange::Remove(vec!["a".into()]));
            members(&mut h, at, at + 1, ListChange::Add(vec!["a".into()]));
            h
        };
        let logs = vec![Vec::new(), log(1).remove(0)];
        fine(check, &joins(7), &logs);
        broken_by(check, &joins(10), &logs, "INV-6");
    }
}
