//! Checks INV-34: a user who has been a member of a channel for five seconds has a live membership row. Five seconds
//! after the membership ends, the user has no live row. Both rules also hold across crashes.
//!
//! A *membership row* is stored in the user's slot and links the user to a channel. The row is *live* while the user is
//! a member. The oracle observes the rows through the API calls that list a user's channels.
//!
//! Both users of a person channel must have a row when the first SENDACK is sent. `sim/src/world/tap.rs` checks that
//! during the run.

use super::{Cases, Logs, violation};
use crate::history::model::Completion;
use crate::history::model::OUTBOX_DELAY_MAX;
use crate::history::scope::{Scope, ScopedFaults};
use crate::history::{Channel, ChannelIx, History, Violation};
use wukong_api::api::{ApiRequest, ApiResponse, ConversationChannels, UserChannels};
use wukong_api::ids::{ChannelKey, channel_type as t};

/// Computes how far membership rows may lag behind changes of member lists. A change reaches the rows asynchronously,
/// through the outbox, which is a durable queue of updates for other slots.
///
/// A change needs five seconds in which no fault touches the slots of the channel and the user. Until then, the row may
/// or may not reflect the change.
pub(super) struct OutboxLag<'a>(ScopedFaults<'a>);

impl<'a> OutboxLag<'a> {
    pub fn new(h: &'a History) -> Self {
        Self(ScopedFaults::new(h))
    }

    /// Returns a time such that all list changes of `channel` made up to that time must be visible in the row of `uid`
    /// at time `at`.
    pub fn applied_up_to(&self, h: &History, channel: ChannelIx, uid: &str, at: u64) -> u64 {
        self.0.of(Scope::channel(h, channel) | Scope::key(h, uid)).completed_before(at, OUTBOX_DELAY_MAX)
    }
}

pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let outbox_lag = OutboxLag::new(h);
    let mut cases = Cases::default();
    for call in &h.calls {
        let Some(ApiResponse::Channels(list)) = &call.response else { continue };
        let (uid, limit) = match &call.request {
            ApiRequest::ConversationChannels(ConversationChannels { uid }) => (uid, h.conversations_max),
            ApiRequest::UserChannels(UserChannels { uid, limit: super::pagination::FULL_LIST_LIMIT, .. }) => {
                (uid, None)
            }
            _ => continue,
        };
        let at = call.ended.unwrap_or(call.started);
        for (channel, low, _) in &call.bounds {
            let c = &h.channels[*channel as usize];
            let listed = list.contains(&c.key);
            let since = outbox_lag.applied_up_to(h, *channel, uid, call.started);
            let Some(live) = has_live_row(h, c, uid, (since, at), *low) else {
                let without_faults = (call.started.saturating_sub(OUTBOX_DELAY_MAX), at);
                cases.exempted += u64::from(has_live_row(h, c, uid, without_faults, *low).is_some());
                continue;
            };
            // The response may have been cut off at the limit.
            if live && limit.is_some_and(|limit| list.len() >= limit) {
                continue;
            }
            cases.checked += 1;
            if live != listed {
                let name = h.show_channel(*channel);
                let message = if live { "has no membership row" } else { "still has a membership row" };
                return violation("INV-34", at, format!("{uid} {message} for {name}"));
            }
        }
    }
    Ok(cases)
}

/// Returns whether `uid` has a live row for the channel during all of `from..=to`, or `None` if that is uncertain.
///
/// `acked` is the channel's last acknowledged seq.
fn has_live_row(
    h: &History,
    c: &Channel,
    uid: &wukong_proto::Text,
    (from, to): (u64, u64),
    acked: u64,
) -> Option<bool> {
    let is_party = c.users.iter().any(|u| h.users[*u as usize] == *uid);
    let state = match c.key.kind {
        t::TEMP => return None,
        // The first message creates the rows of the users whom the channel id names.
        _ if is_party => return (acked > 0).then_some(true),
        t::PERSON | t::AGENT => return None,
        _ => h.model().row(&c.key, uid, Completion::Response, from, to),
    };
    match (state.live.yes, state.live.no) {
        (true, false) => Some(true),
        (false, true) => Some(false),
        _ => None,
    }
}

/// Returns whether channels of this type have membership rows that make them appear in a user's conversations.
#[must_use]
pub(super) fn has_rows(key: &ChannelKey) -> bool {
    // The simulated backend uses temporary channels only for commands to a list of users.
    key.kind != t::TEMP
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::clock::SEC;
    use crate::history::Event;
    use wukong_api::api::ListChange;

    fn history_with(at: u64, listed: bool, crash: bool) -> History {
        let mut h = history(&[]);
        let channel = add_group(&mut h);
        change_members(&mut h, 20, 21, ListChange::Remove(vec!["a".into()]));
        if crash {
            let crash = Event::Crash { node: 0, last_surviving_batch: 0 };
            h.events.extend([(0, Event::Ready), ((at - 6) * SEC, crash), ((at - 2) * SEC, Event::Ready)]);
        }
        let list = if listed { vec![h.channels[channel as usize].key.clone()] } else { Vec::new() };
        add_call(
            &mut h,
            at,
            at,
            ApiRequest::ConversationChannels(ConversationChannels { uid: "a".into() }),
            ApiResponse::Channels(list),
        );
        h.calls.last_mut().unwrap().bounds = vec![(channel, 0, 0)];
        h
    }

    #[test]
    fn membership_rows_follow_member_list() {
        assert_passes(check, &history_with(10, true, false), &[]);
        assert_violates(check, &history_with(10, false, false), &[], "INV-34");
        // A restart does not affect a row that was written long before it.
        assert_violates(check, &history_with(19, false, true), &[], "INV-34");
        // The row is unknown until the server has run for five seconds after a list change.
        for listed in [true, false] {
            assert_eq!(check(&history_with(4, listed, false), &[]), Ok(Cases::default()));
            assert_exempts(check, &history_with(30, listed, true), &[]);
            assert_eq!(check(&history_with(23, listed, false), &[]), Ok(Cases::default()));
        }
        assert_passes(check, &history_with(30, false, false), &[]);
        assert_violates(check, &history_with(30, true, false), &[], "INV-34");
    }
}
