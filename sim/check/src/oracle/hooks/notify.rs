//! INV-23: every stored message is accepted by each receiver of such messages, once and in the order of its channel, or is a dead letter.
//! That it is committed and unchanged is judged when the call is made (`hooks/receiver.rs`).

use super::{Fact, Fates, Losses, fates, feeds, takes};
use crate::clock::SEC;
use crate::history::{ChannelIx, History, Violation};
use crate::oracle::{Logs, broken};
use crate::scenario::hooks::Feed;
use wukong_api::ids::FeedKind;
use wukong_api::store::Record;

const NAME: &str = "INV-23";
/// A receiver that is well, and is owed something, is called within this, however the others do.
const CALLED: u64 = 3 * SEC;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for feed in feeds(h, FeedKind::Stored) {
        let (fates, losses) = (fates(h, logs, feed), Losses::of(h));
        for (fact, fate) in &fates {
            losses.once(h, NAME, *fact, fate, 1)?;
        }
        for (channel, log) in (0..).zip(logs) {
            judged += log.len() as u64;
            whole(h, feed, &fates, channel, log)?;
        }
        prompt(h, feed, &fates, &losses)?;
    }
    Ok(judged)
}

fn whole(h: &History, feed: &Feed, fates: &Fates<'_>, channel: ChannelIx, log: &[Record]) -> Result<(), Violation> {
    let (mut last, mut poisoned) = (None, false);
    for r in log {
        let wrong = |at, what: &str| {
            broken(NAME, at, format!("{} seq {}, receiver {}: {what}", h.show_channel(channel), r.seq, feed.to))
        };
        let fate = fates.get(&Fact::Stored(r.message_id));
        if !takes(h, feed, channel) {
            match fate {
                Some(_) => return wrong(u64::MAX, "told, although a switch leaves it out"),
                None => continue,
            }
        }
        let Some(fate) = fate.filter(|f| f.is_settled()) else {
            // Of a generation that was deleted.
            if h.generation_of.contains_key(&r.message_id) {
                poisoned = true;
                continue;
            }
            return wrong(u64::MAX, "neither accepted nor a dead letter");
        };
        poisoned |= fate.poison && fate.letters.is_empty();
        let Some((number, at)) = fate.accepted.filter(|_| fate.letters.is_empty()) else { continue };
        if last.replace(number).is_some_and(|before| before > number) {
            return wrong(at, "accepted before an earlier one");
        }
        if !poisoned && is_held_back(h, feed, at) {
            return wrong(at, "it waited for poison that is not ahead of it in its channel");
        }
    }
    Ok(())
}

/// It was accepted only when the receiver was mended.
fn is_held_back(h: &History, feed: &Feed, accepted: u64) -> bool {
    h.hooks.mended.is_some_and(|at| at <= accepted) && h.hooks.calls_of(feed).any(|x| !x.poison.is_empty())
}

/// Until its first failure a feed is never idle for long while it is owed something.
fn prompt(h: &History, feed: &Feed, fates: &Fates<'_>, losses: &Losses) -> Result<(), Violation> {
    let mut busy = 0;
    for x in h.hooks.calls_of(feed).take_while(|x| h.hooks.brisk && x.succeeded()) {
        for fact in x.items().iter().flat_map(|item| super::facts_of(h, item)) {
            let (Fact::Stored(id), 1) = (fact, fates[&fact].calls.len()) else { continue };
            let stored = h.hooks.passed.get(&id).map_or(x.at, |p| p.at);
            if losses.troubles.due(stored.max(busy), CALLED) < x.at {
                return broken(NAME, x.at, format!("receiver {} is well, and waited for {id} since {stored}", feed.to));
            }
        }
        busy = busy.max(x.over());
    }
    Ok(())
}
