//! Checks STREAM-END: every lane that has ended is reported once to each stream feed, with the status and text that
//! readers see. A lane that is still open is never reported.
//!
//! A *lane* is one stream of updates to a message, such as the text of an AI reply.

use super::{Fact, StateLosses, fact_outcomes, feeds};
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use std::collections::BTreeMap;
use wukong_api::api::hooks::HookItem;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::FeedKind;
use wukong_api::store::Record;
use wukong_api::store::events::Lane;
use wukong_api::tables::events::FINISH_LANE;

const INVARIANT: &str = "STREAM-END";

/// Returns the lanes found by the message syncs at the end of the run, each with its message and channel type.
fn final_lanes(h: &History) -> BTreeMap<Fact<'_>, (&Lane, &Record, u8)> {
    let mut all = BTreeMap::new();
    for call in h.calls.iter().filter(|c| h.hooks.final_listing_at.is_some_and(|at| c.started >= at)) {
        let (ApiRequest::MessageSync(q), Some(ApiResponse::Messages(page))) = (&call.request, &call.response) else {
            continue;
        };
        for r in &page.messages {
            let lanes = page.events.get(&r.message_id).into_iter().flat_map(|e| &e.lanes);
            all.extend(lanes.map(|lane| (Fact::StreamEnded(&r.client_msg_no, &lane.key), (lane, r, q.channel_type))));
        }
    }
    all
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for feed in feeds(h, FeedKind::Stream) {
        let (outcomes, losses, lanes) = (fact_outcomes(h, logs, feed), StateLosses::new(h), final_lanes(h));
        for (fact, outcome) in &outcomes {
            losses.check_no_duplicates(h, INVARIANT, *fact, outcome, 1)?;
        }
        for (exchange, item) in
            h.hooks.calls_of(feed).flat_map(|exchange| exchange.items().iter().map(move |item| (exchange, item)))
        {
            let HookItem::Stream(e) = item else {
                return violation(INVARIANT, exchange.at, format!("stream feed got an item of another kind: {item:?}"));
            };
            let read = lanes.get(&Fact::StreamEnded(&e.client_msg_no, &e.event_key));
            let matches_final_read = read.is_none_or(|(lane, r, _)| {
                (lane.status, &lane.snapshot, &r.from_uid) == (e.status, &e.snapshot, &e.from_uid)
                    && [0, r.message_id].contains(&e.message_id)
                    && e.audience == r.audience()
            });
            if !matches_final_read || !e.status.is_terminal() || e.channel.kind == feed.exclude_type {
                return violation(
                    INVARIANT,
                    exchange.at,
                    format!("reported {e:?}, but the final read returned {read:?}"),
                );
            }
        }
        for (fact, (lane, _, kind)) in &lanes {
            let is_required = lane.status.is_terminal() && lane.key != *FINISH_LANE && *kind != feed.exclude_type;
            checked += u64::from(is_required);
            if is_required && !outcomes.get(fact).is_some_and(|f| f.is_complete()) {
                return violation(INVARIANT, u64::MAX, format!("receiver {} was not notified of {fact:?}", feed.to));
            }
        }
    }
    Ok(checked)
}
