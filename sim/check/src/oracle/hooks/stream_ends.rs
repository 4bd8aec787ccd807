//! Checks STREAM-END: every lane that has ended is reported to each stream feed, or is in a dead letter. A lane that is
//! still open is never reported, and a report is repeated only with a cause, such as a lost response.
//!
//! A *lane* is one stream of updates to a message, such as the text of an AI reply. A *stream feed* reports the ends of
//! lanes to one hook receiver. A report must have the same status, text and incomplete mark as the lane that the
//! message sync API returns at the end of the run.
//!
//! No report is required for a lane that those final syncs do not return, nor for the reserved `FINISH_LANE`, which
//! only marks the whole message as finished. Lanes in the channel type that a feed excludes must not be reported.

use super::{Fact, StateLosses, fact_outcomes, feeds};
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use std::collections::BTreeMap;
use wukong_api::api::hooks::HookItem;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::FeedKind;
use wukong_api::store::Record;
use wukong_api::store::events::Lane;
use wukong_api::tables::messages::events::FINISH_LANE;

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
            all.extend(lanes.map(|lane| (Fact::StreamEnded(r.message_id, &lane.key), (lane, r, q.channel_type))));
        }
    }
    all
}

/// Checks every stream feed. Returns the number of lanes that had to be reported, summed over the feeds.
pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for feed in feeds(h, FeedKind::Stream) {
        let outcomes = fact_outcomes(h, logs, feed);
        let losses = StateLosses::new(h);
        let lanes = final_lanes(h);
        for (fact, outcome) in &outcomes {
            // The server enqueues the end of each lane once.
            losses.check_no_duplicates(h, INVARIANT, *fact, outcome, 1)?;
        }
        for (exchange, item) in
            h.hooks.calls_of(feed).flat_map(|exchange| exchange.items().iter().map(move |item| (exchange, item)))
        {
            let HookItem::Stream(e) = item else {
                return violation(INVARIANT, exchange.at, format!("stream feed got an item of another kind: {item:?}"));
            };
            let final_lane = lanes.get(&Fact::StreamEnded(e.message_id, &e.event_key));
            let matches_final_lane = final_lane.is_none_or(|(lane, r, _)| {
                (lane.status, &lane.snapshot, &r.from_uid) == (e.status, &e.snapshot, &e.from_uid)
                    && (&r.client_msg_no, r.seq, lane.incomplete, false)
                        == (&e.client_msg_no, e.seq, e.incomplete, e.private)
                    && e.audience == r.audience()
            });
            if !matches_final_lane || !e.status.is_terminal() || e.channel.kind == feed.exclude_type {
                let message = format!("reported {e:?}, but the final read returned {final_lane:?}");
                return violation(INVARIANT, exchange.at, message);
            }
        }
        for (fact, (lane, _, channel_type)) in &lanes {
            let is_required =
                lane.status.is_terminal() && lane.key != *FINISH_LANE && *channel_type != feed.exclude_type;
            checked += u64::from(is_required);
            if is_required && !outcomes.get(fact).is_some_and(|outcome| outcome.is_complete()) {
                // The time `u64::MAX` marks a violation in the final state of the run.
                return violation(INVARIANT, u64::MAX, format!("receiver {} was not notified of {fact:?}", feed.to));
            }
        }
    }
    Ok(checked)
}
