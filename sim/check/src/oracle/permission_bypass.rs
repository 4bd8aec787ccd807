//! Checks INV-44: a message is never rejected because of a member, allow or deny list if a system account sent it, or
//! if it was sent through the API without a request for permission checks (`check`).
//!
//! Such a message can still be rejected because of a ban, or because its channel is disbanded.

use super::{Logs, observed_sends, violation};
use crate::history::{BACKEND, History, Violation};

/// Reason codes for a rejection by a channel's lists: SubscriberNotExist, InBlacklist, NotAllowSend and NotInWhitelist.
const LIST_REASONS: [u8; 4] = [3, 4, 11, 13];

pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let mut checked = 0;
    for send in observed_sends(h) {
        let (Some(reason), i) = (send.reason, &h.intents[send.intent as usize]) else { continue };
        let uid = &h.users[i.from as usize];
        let unchecked = i.device == BACKEND && !i.check_permissions;
        let system = unchecked || h.model().is_system(uid, send.from, send.to).is_certain();
        // The restrictions for visitors also apply to a visitor uid that is a system account (semantics 3.2.4).
        let visitor = !unchecked && crate::history::model::verdict::is_visitor(uid);
        if !system || visitor || i.defect != crate::history::SendDefect::None {
            continue;
        }
        checked += 1;
        let shares_msg_no = || {
            h.intents.iter().filter(|o| o.from == i.from && !i.msg_no.is_empty() && o.msg_no == i.msg_no).count() > 1
        };
        // Older protocol versions also use NotAllowSend (11) to report a conflict with another message that has the
        // same `client_msg_no`.
        if LIST_REASONS.contains(&reason) && !(reason == 11 && shares_msg_no()) {
            let message = format!("message {} from system sender {uid} was rejected with reason {reason}", send.intent);
            return violation("INV-44", send.to, message);
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use crate::history::{Event, ViolationFlags};
    use wukong_api::api::ChangeSystemUids;
    use wukong_api::api::{ApiRequest, ApiResponse};

    #[test]
    fn system_senders_bypass_lists() {
        let history_with = |reason, add| {
            let response =
                Event::AckOut { conn: 0, intent: 0, id: 1, seq: 0, reason, violations: ViolationFlags::default() };
            let mut h = history(&[(5, send(0)), (6, response)]);
            let uids = vec!["a".into()];
            add_call(&mut h, 1, 2, ApiRequest::ChangeSystemUids(ChangeSystemUids { uids, add }), ApiResponse::Done);
            h
        };
        for reason in LIST_REASONS {
            assert_violates(check, &history_with(reason, true), &[], "INV-44");
            assert_eq!(check(&history_with(reason, false), &[]), Ok(0));
        }
        assert_passes(check, &history_with(19, true), &[]);
        assert_passes(check, &history_with(24, true), &[]);
    }
}
