//! INV-38 of reads that name messages: what was acknowledged is found, what is found is what the log holds.

use super::audience::sees;
use super::{Logs, broken};
use crate::history::{History, Violation};
use wukong_api::api::{ApiAnswer, ApiRequest, MessagePage};
use wukong_proto::Text;

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for call in &h.calls {
        let (Some(ApiAnswer::Messages(page)), Some((channel, low, high))) =
            (&call.answer, call.bounds.first().copied())
        else {
            continue;
        };
        let log = logs.get(channel as usize).map(Vec::as_slice).unwrap_or_default();
        let wrong = match &call.request {
            ApiRequest::FindMessages { at, seqs, client_msg_nos, .. } => {
                let asked = |r: &wukong_api::store::Record| {
                    seqs.contains(&r.seq) || (!r.client_msg_no.is_empty() && client_msg_nos.contains(&r.client_msg_no))
                };
                let due = log.iter().filter(|r| r.seq <= low && r.expire == 0 && asked(r) && sees(&at.login_uid, r));
                let missing = due.clone().find(|r| !page.messages.iter().any(|m| m == *r));
                missing.map(|r| format!("seq {} is not found", r.seq))
            }
            ApiRequest::LastMessage { at } => last(&at.login_uid, page, log, low, high),
            _ => continue,
        };
        judged += 1;
        let strange =
            page.messages.iter().find(|m| (m.seq as usize).checked_sub(1).and_then(|i| log.get(i)) != Some(m));
        let wrong = wrong.or_else(|| strange.map(|m| format!("seq {} is not what the log holds", m.seq)));
        if let Some(what) = wrong {
            let at = call.ended.unwrap_or(call.began);
            return broken("INV-38", at, format!("{}: {what} ({:?})", h.show_channel(channel), call.request));
        }
    }
    Ok(judged)
}

fn last(uid: &Text, page: &MessagePage, log: &[wukong_api::store::Record], low: u64, high: u64) -> Option<String> {
    if !(low..=high.max(low)).contains(&page.end) {
        return Some(format!("the last seq is {}, the log was between {low} and {high}", page.end));
    }
    let expected =
        log.get(..page.end as usize).and_then(|log| log.iter().rfind(|r| sees(uid, r))).filter(|r| r.expire == 0);
    let missing = expected.is_some_and(|r| page.messages.first() != Some(r)) || page.messages.len() > 1;
    missing.then(|| format!("the message of the last seq {} is not told", page.end))
}

#[cfg(test)]
mod tests {
    use super::super::synthetic::*;
    use super::*;
    use wukong_api::api::Place;

    fn told(request: ApiRequest, seqs: std::ops::Range<usize>, end: u64) -> History {
        let mut h = history(&[]);
        let messages = log(3)[0][seqs].to_vec();
        call(&mut h, 1, 2, request, ApiAnswer::Messages(MessagePage { messages, end, ..MessagePage::default() }));
        h.calls[0].bounds = vec![(0, 2, 3)];
        h
    }

    #[test]
    fn what_is_there_is_found() {
        let find = || ApiRequest::FindMessages {
            at: Place::default(),
            seqs: vec![2, 9],
            ids: Vec::new(),
            client_msg_nos: vec!["m0".into()],
        };
        fine(check, &told(find(), 0..2, 0), &log(3));
        broken_by(check, &told(find(), 0..1, 0), &log(3), "INV-38");
        broken_by(check, &told(find(), 0..3, 0), &log(2), "INV-38");
        let last = || ApiRequest::LastMessage { at: Place::default() };
        fine(check, &told(last(), 1..2, 2), &log(3));
        broken_by(check, &told(last(), 0..1, 1), &log(3), "INV-38");
        broken_by(check, &told(last(), 1..2, 3), &log(3), "INV-38");
    }
}
