//! ENDED: every lane that has come to its end is told once, as readers see it, and none that is open.

use super::{Fact, Losses, fates, feeds};
use crate::history::{History, Violation};
use crate::oracle::{Logs, broken};
use std::collections::BTreeMap;
use wukong_api::api::hooks::Item;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::ids::FeedKind;
use wukong_api::store::Record;
use wukong_api::store::events::Lane;
use wukong_api::tables::events::FINISH;

const NAME: &str = "ENDED";

/// Lanes as they were read in the end, with their message and the type of its channel.
fn lanes(h: &History) -> BTreeMap<Fact<'_>, (&Lane, &Record, u8)> {
    let mut all = BTreeMap::new();
    for call in h.calls.iter().filter(|c| h.hooks.settled.is_some_and(|at| c.began >= at)) {
        let (ApiRequest::MessageSync(q), Some(ApiAnswer::Messages(page))) = (&call.request, &call.answer) else {
            continue;
        };
        for r in &page.messages {
            let lanes = page.events.get(&r.message_id).into_iter().flat_map(|e| &e.lanes);
            all.extend(lanes.map(|lane| (Fact::Ended(&r.client_msg_no, &lane.key), (lane, r, q.channel_type))));
        }
    }
    all
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for feed in feeds(h, FeedKind::Stream) {
        let (fates, losses, lanes) = (fates(h, logs, feed), Losses::of(h), lanes(h));
        for (fact, fate) in &fates {
            losses.once(h, NAME, *fact, fate, 1)?;
        }
        for (x, item) in h.hooks.calls_of(feed).flat_map(|x| x.items().iter().map(move |item| (x, item))) {
            let Item::Stream(e) = item else { return broken(NAME, x.at, format!("of another kind: {item:?}")) };
            let read = lanes.get(&Fact::Ended(&e.client_msg_no, &e.event_key));
            let same = read.is_none_or(|(lane, r, _)| {
                (lane.status, &lane.snapshot, &r.from_uid) == (e.status, &e.snapshot, &e.from_uid)
                    && [0, r.message_id].contains(&e.message_id)
                    && e.audience == r.audience()
            });
            if !same || !e.status.is_terminal() || e.channel.kind == feed.without {
                return broken(NAME, x.at, format!("told {e:?}, and readers see {read:?}"));
            }
        }
        for (fact, (lane, _, kind)) in &lanes {
            let is_owed = lane.status.is_terminal() && lane.key != *FINISH && *kind != feed.without;
            judged += u64::from(is_owed);
            if is_owed && !fates.get(fact).is_some_and(|f| f.is_settled()) {
                return broken(NAME, u64::MAX, format!("receiver {} is not told {fact:?}", feed.to));
            }
        }
    }
    Ok(judged)
}
