//! Checks INV-38 for lookups of specific messages and of the last message: an acknowledged message is found, and every
//! returned message matches the log.
//!
//! The oracle does not check that a message is found if the message has an expiry, or if it is looked up by message id.

use super::access::{Viewer, possible_viewers};
use super::{Logs, violation};
use crate::history::{History, Violation};
use wukong_api::api::{ApiRequest, ApiResponse, FindMessages, LastMessage, MessagePage};

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for call in &h.calls {
        let (Some(ApiResponse::Messages(page)), Some((channel, low, high))) =
            (&call.response, call.bounds.first().copied())
        else {
            continue;
        };
        let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
        let error = match &call.request {
            ApiRequest::FindMessages(FindMessages { locator, seqs, client_msg_nos, from_uid, .. }) => {
                let viewers = possible_viewers(h, call, locator.actor.login_uid());
                let is_requested = |r: &wukong_api::store::Record| {
                    (from_uid.is_empty() || r.from_uid == *from_uid)
                        && (seqs.contains(&r.seq)
                            || (!r.client_msg_no.is_empty() && client_msg_nos.contains(&r.client_msg_no)))
                };
                let expected = log.iter().filter(|r| {
                    r.seq <= low && r.expire == 0 && is_requested(r) && viewers.iter().all(|viewer| viewer.sees(r))
                });
                let missing = expected.clone().find(|r| !page.messages.iter().any(|m| m == *r));
                let extra = page.messages.iter().find(|r| !from_uid.is_empty() && r.from_uid != *from_uid);
                let missing = missing.map(|r| format!("acked seq {} was not found", r.seq));
                missing.or_else(|| extra.map(|r| format!("returned seq {} of another sender", r.seq)))
            }
            ApiRequest::LastMessage(LastMessage { locator }) => {
                // The response is wrong only if it is wrong for every possible viewer.
                let viewers = possible_viewers(h, call, locator.actor.login_uid()).into_iter();
                viewers.map(|viewer| last_message_error(viewer, page, log, low, high)).min().flatten()
            }
            _ => continue,
        };
        checked += 1;
        let mismatch =
            page.messages.iter().find(|m| (m.seq as usize).checked_sub(1).and_then(|i| log.get(i)) != Some(m));
        let error = error.or_else(|| mismatch.map(|m| format!("returned seq {} differs from the log", m.seq)));
        if let Some(message) = error {
            let at = call.ended.unwrap_or(call.started);
            return violation("INV-38", at, format!("{}: {message} ({:?})", h.show_channel(channel), call.request));
        }
    }
    Ok(checked)
}

/// Checks the response to a last-message request and returns a description of the error, if any.
///
/// During the call, the channel's last seq was in `low..=high`.
fn last_message_error(
    viewer: Viewer<'_>,
    page: &MessagePage,
    log: &[wukong_api::store::Record],
    low: u64,
    high: u64,
) -> Option<String> {
    if viewer.is_outsider {
        // The response must not reveal the channel's last seq.
        let required = log.iter().take(low as usize).rfind(|r| viewer.sees(r)).filter(|r| r.expire == 0);
        let is_valid = page.end == page.messages.first().map_or(0, |r| r.seq)
            && page.messages.iter().all(|r| viewer.sees(r))
            && required.is_none_or(|r| r.seq <= page.end || log.iter().any(|r| r.expire > 0));
        return (!is_valid).then(|| format!("returned last seq {} to a user without access", page.end));
    }
    if !(low..=high.max(low)).contains(&page.end) {
        return Some(format!("returned last seq {}, but the log ended between {low} and {high}", page.end));
    }
    let expected =
        log.get(..page.end as usize).and_then(|log| log.iter().rfind(|r| viewer.sees(r))).filter(|r| r.expire == 0);
    let is_wrong = expected.is_some_and(|r| page.messages.first() != Some(r)) || page.messages.len() > 1;
    is_wrong.then(|| format!("did not return exactly the last visible message up to seq {}", page.end))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::ChannelLocator;
    use wukong_proto::Actor;

    fn history_with(request: ApiRequest, seqs: std::ops::Range<usize>, end: u64) -> History {
        let mut h = history(&[]);
        let messages = log(3)[0][seqs].to_vec();
        add_call(&mut h, 1, 2, request, ApiResponse::Messages(MessagePage { messages, end, ..MessagePage::default() }));
        h.calls[0].bounds = vec![(0, 2, 3)];
        h
    }

    #[test]
    fn lookup_returns_acked_messages() {
        let find = || {
            ApiRequest::FindMessages(FindMessages {
                locator: ChannelLocator::new(Actor::Backend, "", 0),
                seqs: vec![2, 9],
                ids: Vec::new(),
                client_msg_nos: vec!["m0".into()],
                from_uid: "".into(),
            })
        };
        assert_passes(check, &history_with(find(), 0..2, 0), &log(3));
        assert_violates(check, &history_with(find(), 0..1, 0), &log(3), "INV-38");
        assert_violates(check, &history_with(find(), 0..3, 0), &log(2), "INV-38");
        let last = || ApiRequest::LastMessage(LastMessage { locator: ChannelLocator::new(Actor::Backend, "", 0) });
        assert_passes(check, &history_with(last(), 1..2, 2), &log(3));
        assert_violates(check, &history_with(last(), 0..1, 1), &log(3), "INV-38");
        assert_violates(check, &history_with(last(), 1..2, 3), &log(3), "INV-38");
    }
}
