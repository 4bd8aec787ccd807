//! FORWARD: a SEND goes from the node that read it to its authority in one forward, and once in a round. It is in another round only
//! after a trouble, or if the authority gave it back because it had not taken an earlier SEND of the same round (semantics 4.4.7).

use super::{Logs, broken};
use crate::history::cluster::Forward;
use crate::history::troubles::Troubles;
use crate::history::{Event, History, Violation};
use std::collections::BTreeMap;
use wukong_api::limits::{TRANSFER_DRAIN, TRANSFER_ELECTION};
use wukong_api::mail::SendOutcome;

const NAME: &str = "FORWARD";

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let troubles = Troubles::of(h);
    let mut last = BTreeMap::new();
    for forward in &h.cluster.forwards {
        if forward.from != forward.owner {
            return broken(NAME, forward.at, format!("a node passes on what it has not read: {forward:?}"));
        }
        let Some(before) = last.insert(forward.id, forward) else { continue };
        let behind = before.to == forward.to && was_behind_gap(h, before, forward.at);
        // A leader that hands its slot over gives SENDs back during the last two steps of its drain.
        let moved = h.cluster.not_taken.get(&(before.round, before.place)) == Some(&SendOutcome::Moved);
        let until = forward.at + if moved { (2 * TRANSFER_DRAIN + TRANSFER_ELECTION).as_nanos() as u64 } else { 0 };
        if before.round == forward.round || !(behind || troubles.shaken(before.at, until)) {
            return broken(NAME, forward.at, format!("for no reason {before:?} is followed by {forward:?}"));
        }
    }
    Ok(h.cluster.forwards.len() as u64)
}

/// `by`: when it had been given back.
fn was_behind_gap(h: &History, forward: &Forward, by: u64) -> bool {
    let (answers, own) = (&h.cluster.not_taken, (forward.round, forward.place));
    // A client's resend that meets its original at the authority shares its outcome, also if that is behind a gap of another round.
    let begins_gap = |f: &Forward| {
        f.round == forward.round
            && f.place <= forward.place
            && answers.contains_key(&(f.round, f.place))
            && is_resend(h, f, by)
    };
    answers.get(&own) == Some(&SendOutcome::Behind)
        && (answers.range((forward.round, 0)..own).any(|(_, outcome)| *outcome != SendOutcome::Behind)
            || h.cluster.forwards.iter().any(begins_gap))
}

fn is_resend(h: &History, forward: &Forward, by: u64) -> bool {
    let is_read = |event: &Event| matches!(*event, Event::SendIn { intent, .. } if Some(intent) == forward.intent);
    h.events.iter().filter(|(at, event)| *at <= by && is_read(event)).count() > 1
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_proto::ReasonCode;

    fn forwarded_in(rounds: [u32; 2]) -> History {
        let mut h = History { nodes: 3, ..history(&[]) };
        h.cluster.forwards = rounds.map(|n| Forward { to: 1, round: (0, 0, n), place: 1, ..Forward::default() }).into();
        h
    }

    #[test]
    fn after_a_trouble_the_owner_repeats_in_another_round() {
        let mut h = forwarded_in([1, 2]);
        broken_by(check, &h, &[], NAME);
        h.cluster.changing.set(0, true);
        fine(check, &h, &[]);
        h.cluster.forwards[1].from = 2;
        broken_by(check, &h, &[], NAME);
        h.cluster.forwards = forwarded_in([1, 1]).cluster.forwards;
        broken_by(check, &h, &[], NAME);
    }

    #[test]
    fn a_resend_may_be_given_back_with_its_original() {
        let mut h = forwarded_in([1, 2]);
        h.cluster.forwards[0].intent = Some(0);
        h.cluster.not_taken = [(((0, 0, 1), 1), SendOutcome::Behind)].into();
        h.events.push((0, send(0)));
        broken_by(check, &h, &[], NAME);
        h.events.push((1, send(0)));
        broken_by(check, &h, &[], NAME);
        h.events.push((0, send(0)));
        fine(check, &h, &[]);
    }

    #[test]
    fn a_refusal_excuses_only_what_was_given_back_behind_it() {
        let (mut h, refused) = (forwarded_in([1, 2]), SendOutcome::Refused(ReasonCode::BAN));
        let [earlier, own, later] = [0, 1, 2].map(|place| ((0, 0, 1), place));
        h.cluster.not_taken = [(earlier, refused)].into();
        broken_by(check, &h, &[], NAME);
        h.cluster.not_taken = [(own, SendOutcome::Behind), (later, refused)].into();
        broken_by(check, &h, &[], NAME);
        h.cluster.not_taken.insert(earlier, refused);
        fine(check, &h, &[]);
    }
}
