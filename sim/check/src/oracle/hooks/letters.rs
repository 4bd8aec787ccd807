//! LETTER: a dead letter is earned, by five failures alone while the receiver took other things or by its age, and stays until the
//! operator takes it away. That nothing is given up without one is seen by the oracle of each feed.

use super::{Fact, Fate, facts_in, fates};
use crate::history::hooks::{Exchange, Letter};
use crate::history::{History, Violation};
use crate::oracle::{Logs, broken, first_read};
use crate::scenario::fault::Kind;
use crate::scenario::hooks::Feed;
use wukong_api::api::hooks::HookAnswer;
use wukong_api::limits::HOOK_STRIKES;
use wukong_api::store::hooks::Cause;

const NAME: &str = "LETTER";

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let Some(end) = h.hooks.settled else { return Ok(0) };
    for (id, l) in &h.hooks.letters {
        let (left, asked) = (h.hooks.left.contains(id), l.dropped || l.retried.is_some());
        if if left { l.done } else { !asked } {
            return broken(NAME, end, format!("{id} is {}: {l:?}", if left { "still there" } else { "gone" }));
        }
    }
    let first = first_read(h);
    for feed in
        h.hooks.feeds.iter().filter(|f| f.poison > 0 || h.hooks.letters.values().any(|l| l.letter.debt.feed == f.id()))
    {
        let fates = fates(h, logs, feed);
        if let Some((fact, _)) =
            fates.iter().find(|(fact, fate)| matches!(fact, Fact::Stored(_)) && is_overdue(h, feed, fate))
        {
            return broken(NAME, end, format!("{fact:?} is still tried when it has earned its dead letter"));
        }
        let is_news = |x: &&Exchange| matches!(x.heard, Some((_, HookAnswer::Accepted)));
        let news: Vec<&Exchange> = h.hooks.calls_of(feed).filter(is_news).collect();
        for (id, l) in h.hooks.letters.iter().filter(|(_, l)| l.letter.debt.feed == feed.id()) {
            let facts = facts_in(h, logs, &l.letter.debt);
            let is_earned = |fact: &Fact<'_>| match l.letter.cause {
                Cause::Rejected => strikes(&fates[fact], &news, l.born) >= usize::from(HOOK_STRIKES),
                Cause::Horizon => is_old(h, feed, l, began(h, &first, *fact)),
                // No row is damaged here, and one that cannot be read for a while is not.
                Cause::Unreadable => false,
            };
            // Which generation of a deleted channel is meant nobody outside knows.
            if let Some(fact) = facts.iter().find(|f| !is_earned(f))
                && !(h.deletes && facts.iter().any(is_earned))
            {
                return broken(NAME, l.born, format!("{fact:?} has not earned {id}: {:?}", l.letter));
            }
        }
    }
    Ok(h.hooks.letters.len() as u64)
}

/// Failures alone until `born`, each with an acceptance of its own before it, in the same process.
fn strikes(fate: &Fate<'_>, news: &[&Exchange], born: u64) -> usize {
    let failed = |x: &&&Exchange| matches!(x.answer(), None | Some(HookAnswer::Failed(_)));
    let lone: Vec<_> = fate.calls.iter().filter(|x| x.at <= born && x.items().len() == 1).filter(failed).collect();
    let (mut strikes, mut since) = (0, 0);
    for (i, x) in lone.iter().enumerate() {
        // A shard may notice late that the time is over.
        let noticed = if x.answer().is_some() { x.over() } else { lone.get(i + 1).map_or(born, |next| next.at) };
        let mut heard = news.iter().filter(|n| n.process == x.process).filter_map(|n| n.heard.as_ref());
        if heard.any(|(at, _)| (since..=noticed).contains(at)) {
            (strikes, since) = (strikes + 1, x.at);
        }
    }
    strikes
}

/// Poison of one leader failed alone more often than it may, each time behind a call of that shard that succeeded.
fn is_overdue(h: &History, feed: &Feed, fate: &Fate<'_>) -> bool {
    let Some(first) = fate.calls.first().filter(|_| fate.poison && fate.letters.is_empty()) else { return false };
    let until = h.offices.iter().map(|(at, ..)| *at).find(|at| *at >= first.at).unwrap_or(u64::MAX);
    let here = |x: &&Exchange| (x.process, x.shard) == (first.process, first.shard) && x.at < until;
    let rejected = |x: &Exchange| x.items().len() == 1 && matches!(x.answer(), Some(HookAnswer::Failed(_)));
    let tries: Vec<_> = fate.calls.iter().copied().filter(here).collect();
    let well: Vec<_> = h.hooks.calls_of(feed).filter(here).filter(|x| x.succeeded()).map(Exchange::over).collect();
    let strikes = tries.windows(2).filter(|two| {
        rejected(two[0]) && rejected(two[1]) && well.iter().any(|at| two[0].over() < *at && *at < two[1].at)
    });
    strikes.count() > usize::from(HOOK_STRIKES)
}

/// It was not owed before this.
fn began(h: &History, first: &[u64], fact: Fact<'_>) -> u64 {
    match fact {
        Fact::Stored(id) | Fact::Absent(id, _) => h.hooks.passed.get(&id).map_or(0, |p| first[p.intent as usize]),
        Fact::Line(link, _) => h.links[link as usize].opened,
        Fact::Ended(no, _) => {
            h.intents.iter().position(|i| i.no == *no).map(|i| first[i]).filter(|at| *at < u64::MAX).unwrap_or(0)
        }
    }
}

fn is_old(h: &History, feed: &Feed, l: &Letter, began: u64) -> bool {
    // Over a restart only the calendar says how old something is.
    let jumps = h.faults.iter().any(|(kind, ..)| *kind == Kind::Jump);
    let age = if jumps { l.born } else { l.born.saturating_sub(began) };
    age >= feed.horizon.0 / 100 * 99 && h.hooks.calls_of(feed).any(|x| x.at <= l.born && !x.succeeded())
}
