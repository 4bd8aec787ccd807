//! FORWARD: a SEND takes one forward, from the node that read it. It takes that again only after a trouble, or behind a SEND of the same
//! sender to the same channel that was refused (semantics 4.4.7).

use super::troubles::Troubles;
use super::{Logs, broken, judgements};
use crate::history::{History, IntentIx, Violation};
use std::collections::{BTreeMap, BTreeSet};

const NAME: &str = "FORWARD";

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let troubles = Troubles::of(h);
    let series = |intent: IntentIx| (h.intents[intent as usize].from, h.intents[intent as usize].channel);
    let refused: BTreeSet<_> = judgements(h).iter().filter(|j| j.reason != Some(1)).map(|j| series(j.intent)).collect();
    let mut last = BTreeMap::new();
    for forward in &h.cluster.forwards {
        if forward.from != forward.owner {
            return broken(NAME, forward.at, format!("a node passes on what it has not read: {forward:?}"));
        }
        let Some(before) = last.insert(forward.id, forward) else { continue };
        // The messages of a batch have one intent here, which does not say their channel.
        let behind = refused.contains(&series(forward.intent)) || h.intents[forward.intent as usize].batch > 0;
        if !(troubles.shaken(before.at, forward.at) || behind && before.to == forward.to) {
            return broken(NAME, forward.at, format!("nothing is wrong, and {before:?} is followed by {forward:?}"));
        }
    }
    Ok(h.cluster.forwards.len() as u64)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::cluster::Forward;

    #[test]
    fn only_the_owner_repeats_and_only_for_a_reason() {
        let mut h = History { nodes: 3, ..history(&[]) };
        h.cluster.forwards = vec![Forward { to: 1, ..Forward::default() }; 2];
        broken_by(check, &h, &[], NAME);
        h.cluster.changing.set(0, true);
        fine(check, &h, &[]);
        h.cluster.forwards[1].from = 2;
        broken_by(check, &h, &[], NAME);
    }
}
