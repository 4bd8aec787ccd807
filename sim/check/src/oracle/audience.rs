//! INV-15 of reads: a message is stored with the audience that it was sent to, and nobody else is shown it. Pushes are judged by `members`
//! and `events`; that pages and counts are right without what is hidden, by `window`, `found` and `conversations`.

use super::{Logs, broken};
use crate::history::payloads::tag;
use crate::history::{History, Violation};
use std::collections::BTreeSet;
use wukong_api::api::{ApiAnswer, ApiRequest};
use wukong_api::ids::channel::SYSTEM_UID;
use wukong_api::store::Record;
use wukong_proto::Text;

/// Whether a read for this user shows the message.
pub(super) fn sees(uid: &Text, r: &Record) -> bool {
    r.audience().is_empty() || r.audience().contains(uid) || ["", SYSTEM_UID, &r.from_uid].contains(&uid.as_str())
}

pub fn check(h: &History, logs: &Logs) -> Result<u64, Violation> {
    let mut judged = 0;
    for r in logs.iter().flatten().filter(|r| !r.flags.sync_once()) {
        let Some(intent) = tag(&r.payload).and_then(|i| h.intents.get(i as usize)) else { continue };
        let meant: BTreeSet<&str> = intent.only.iter().map(|user| h.users[*user as usize].as_str()).collect();
        judged += u64::from(!meant.is_empty());
        if meant != r.viewers().collect() {
            return broken("INV-15", u64::MAX, format!("{r:?} was meant for {meant:?}"));
        }
    }
    for call in &h.calls {
        let uid = match &call.request {
            ApiRequest::MessageSync(q) => &q.login_uid,
            ApiRequest::FindMessages { at, .. } | ApiRequest::LastMessage { at } => &at.login_uid,
            ApiRequest::ConversationSync(q) => &q.uid,
            _ => continue,
        };
        let leaked = match &call.answer {
            Some(ApiAnswer::Messages(page)) => page.messages.iter().find(|r| !sees(uid, r)),
            Some(ApiAnswer::Conversations(list)) => list.iter().flat_map(|c| &c.recents).find(|r| !sees(uid, r)),
            _ => None,
        };
        if let Some(r) = leaked {
            let what = format!("{uid} is shown seq {}, which is for {:?}: {:?}", r.seq, r.audience(), call.request);
            return broken("INV-15", call.ended.unwrap_or(call.began), what);
        }
    }
    Ok(judged)
}
