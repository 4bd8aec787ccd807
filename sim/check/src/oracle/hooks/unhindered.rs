//! INV-52 in time: no receiver delays a SENDACK, and a checker only those of the sender about whom it is asked.

use super::checks::Checks;
use crate::clock::SEC;
use crate::history::troubles::Troubles;
use crate::history::{History, Violation};
use crate::oracle::{Logs, broken, judgements, spans};
use std::collections::BTreeMap;
use wukong_api::config::UserLimits;

/// Brisk machines answer a SEND within this. The longer timeouts of drawn feeds and checkers are above it.
const ANSWERED: u64 = 3 * SEC / 2;

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    if !h.hooks.is_on() || !h.hooks.brisk || h.pace != UserLimits::default() {
        return Ok(0);
    }
    let (checks, troubles, s, all) = (Checks::of(h), Troubles::of(h), spans(h), judgements(h));
    let mut times = BTreeMap::<_, u32>::new();
    all.iter().for_each(|j| *times.entry((j.link, j.intent)).or_default() += 1);
    let mut judged = 0;
    for j in all.iter().filter(|j| j.reason.is_some() && times[&(j.link, j.intent)] == 1) {
        let Some(link) = j.link.filter(|l| !s.frozen[*l as usize] && !h.lagged(*l)) else { continue };
        judged += 1;
        let from = j.from.max(s.connected[link as usize].unwrap_or(0));
        if from + ANSWERED < j.to && troubles.due(from.max(checks.held(j.intent, j.to)), ANSWERED) < j.to {
            let what = format!("message {} on {} waited since {from} for others", j.intent, h.show_link(link));
            return broken("INV-52", j.to, what);
        }
    }
    Ok(judged)
}
