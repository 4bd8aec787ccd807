//! INV-4 of batches: everybody whom the answer does not name was sent to, once.

use super::{Logs, broken};
use crate::history::payloads::tag;
use crate::history::{History, Violation};
use std::collections::BTreeMap;
use wukong_api::api::{ApiAnswer, ApiRequest};

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut stored: BTreeMap<u32, u32> = BTreeMap::new();
    for (channel, log) in logs.iter().enumerate() {
        // A channel that is made anew knows nothing of what it held before.
        let mut here: BTreeMap<u32, u32> = BTreeMap::new();
        for i in log.iter().filter_map(|r| h.intent_of(tag(&r.payload)?, Some(channel as u32))) {
            *here.entry(i).or_default() += 1;
        }
        for (i, times) in here {
            stored.entry(i).and_modify(|most| *most = times.max(*most)).or_insert(times);
        }
    }
    let mut judged = 0;
    for call in &h.calls {
        let (ApiRequest::SendBatch { subscribers, .. }, Some(ApiAnswer::SentBatch(failed)), Some(first)) =
            (&call.request, &call.answer, call.intent)
        else {
            continue;
        };
        for (i, uid) in (first..).zip(subscribers) {
            judged += 1;
            let times = stored.get(&i).copied().unwrap_or_default();
            let refused = failed.iter().find(|(f, _)| f == uid);
            let right = match refused {
                None => times == 1,
                // Of an unknown outcome nothing is known.
                Some((_, reason)) => times == 0 || reason.0 == 15,
            };
            if !right {
                let at = call.ended.unwrap_or(call.began);
                let what =
                    format!("a batch to {uid}: stored {times} times, and answered {:?}", refused.map(|(_, r)| r));
                return broken("INV-4", at, what);
            }
        }
    }
    Ok(judged)
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use bytes::Bytes;
    use wukong_proto::{Flags, ReasonCode};

    #[test]
    fn nobody_of_a_batch_is_forgotten() {
        let told = |failed: Vec<_>| {
            let mut h = history(&[]);
            h.intents[0].batch = 1;
            let request = ApiRequest::SendBatch {
                from_uid: "a".into(),
                subscribers: vec!["b".into()],
                flags: Flags::default(),
                payload: Bytes::new(),
            };
            call(&mut h, 1, 2, request, ApiAnswer::SentBatch(failed));
            h.calls[0].intent = Some(0);
            h
        };
        let failed = |reason| vec![("b".into(), reason)];
        fine(check, &told(vec![]), &log(1));
        broken_by(check, &told(vec![]), &log(0), "INV-4");
        fine(check, &told(failed(ReasonCode::BAN)), &log(0));
        fine(check, &told(failed(ReasonCode::SYSTEM_ERROR)), &log(1));
        broken_by(check, &told(failed(ReasonCode::BAN)), &log(1), "INV-4");
    }
}
