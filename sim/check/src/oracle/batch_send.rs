//! Checks INV-4 for batch sends, in which one API call sends the same message to several users.
//!
//! The message is stored exactly once for every recipient that the response does not list as failed. It is not stored
//! for a failed recipient, unless the reason is SystemError, which means that the outcome is unknown.

use super::{Logs, violation};
use crate::history::payloads::tag;
use crate::history::{History, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiRequest, ApiResponse, SendBatch};

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut stored: BTreeMap<u32, u32> = BTreeMap::new();
    for (channel, log) in logs.iter().enumerate() {
        let mut counts: BTreeMap<u32, u32> = BTreeMap::new();
        for i in log.iter().filter_map(|r| h.intent_of(tag(&r.payload)?, Some(channel as u32))) {
            *counts.entry(i).or_default() += 1;
        }
        for (i, count) in counts {
            stored.entry(i).and_modify(|count_max| *count_max = count.max(*count_max)).or_insert(count);
        }
    }
    let mut checked = 0;
    for call in &h.calls {
        let (ApiRequest::SendBatch(SendBatch { subscribers, .. }), Some(ApiResponse::SentBatch(failed)), Some(first)) =
            (&call.request, &call.response, call.intent)
        else {
            continue;
        };
        for (i, uid) in (first..).zip(subscribers) {
            checked += 1;
            let count = stored.get(&i).copied().unwrap_or_default();
            let refused = failed.iter().find(|(f, _)| f == uid);
            let is_valid = match refused {
                None => count == 1,
                // With SystemError (15) the outcome is unknown, so any count is valid.
                Some((_, reason)) => count == 0 || reason.0 == 15,
            };
            if !is_valid {
                let at = call.ended.unwrap_or(call.started);
                let message = format!(
                    "batch message to {uid} was stored {count} times; failure in the response: {:?}",
                    refused.map(|(_, r)| r)
                );
                return violation("INV-4", at, message);
            }
        }
    }
    Ok(checked)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use bytes::Bytes;
    use wukong_proto::{Flags, ReasonCode};

    #[test]
    fn batch_is_stored_for_every_recipient_not_refused() {
        let history_with = |failed: Vec<_>| {
            let mut h = history(&[]);
            h.intents[0].batch = 1;
            let request = ApiRequest::SendBatch(SendBatch {
                from_uid: "a".into(),
                subscribers: vec!["b".into()],
                flags: Flags::default(),
                payload: Bytes::new(),
            });
            add_call(&mut h, 1, 2, request, ApiResponse::SentBatch(failed));
            h.calls[0].intent = Some(0);
            h
        };
        let failed = |reason| vec![("b".into(), reason)];
        assert_passes(check, &history_with(vec![]), &log(1));
        assert_violates(check, &history_with(vec![]), &log(0), "INV-4");
        assert_passes(check, &history_with(failed(ReasonCode::BAN)), &log(0));
        assert_passes(check, &history_with(failed(ReasonCode::SYSTEM_ERROR)), &log(1));
        assert_violates(check, &history_with(failed(ReasonCode::BAN)), &log(1), "INV-4");
    }
}
