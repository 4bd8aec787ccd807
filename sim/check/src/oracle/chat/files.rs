//! Checks FILES: no linked file is deleted or hidden, and no file is served before its message or after its recall.

use super::{Message, Messages, calls, messages};
use crate::history::chat::ChatCall;
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use wukong_api::api::{ApiRequest, ApiResponse, FileState};

const INVARIANT: &str = "FILES";

/// Returns the attempts to send the file. The workload's payloads start with the id.
fn sends<'a>(h: &'a History, id: &'a str) -> impl Iterator<Item = &'a ChatCall> {
    calls(h).filter(move |c| matches!(&c.request, ApiRequest::Send(send) if send.payload.starts_with(id.as_bytes())))
}

/// Returns the message of the file. Returns `None` if there is none, or if a resend after a deletion may have stored
/// a second one, so that either may be linked.
fn only_message<'a, 'b>(h: &History, messages: &'a Messages<'b>, id: &str) -> Option<&'a Message<'b>> {
    let mut matching = messages.values().filter(|message| message.send.payload.starts_with(id.as_bytes()));
    let message = matching.next()?;
    let kind = message.send.channel_type;
    let is_acked = |seq| messages.values().any(|other| (other.send.channel_type, other.seq) == (kind, seq));
    let may_have_copy =
        sends(h, id).count() > 1 && (1..message.seq).any(|seq| h.chat.is_deleted(kind, seq) && !is_acked(seq));
    (matching.next().is_none() && !may_have_copy).then_some(message)
}

/// Returns whether a sweep of the file had started by `at`. It may have found the file unused.
fn may_be_swept(h: &History, id: &str, at: u64) -> bool {
    calls(h).any(|call| {
        let is_sweep = matches!(&call.request, ApiRequest::CheckFile(check) if check.id == id && check.sweep.is_some());
        is_sweep && call.started <= at
    })
}

/// Checks every state of a file. Returns the number of those for which only one answer was correct.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let mut checked = 0;
    for call in calls(h) {
        let (ApiRequest::CheckFile(request), Some(ApiResponse::FileState(state))) = (&call.request, &call.response)
        else {
            continue;
        };
        let id: &str = &request.id;
        let must_be_available = match only_message(h, &messages, id) {
            _ if **state == FileState::Scanning => continue,
            _ if sends(h, id).all(|send| send.started > call.ended) => false,
            Some(m) if m.acks().any(|(ack, revision)| revision.is_recalled && ack.ended < call.started) => false,
            Some(m) if !m.is_lasting() || m.may_be_recalled(call.ended) || may_be_swept(h, id, m.acked_at) => continue,
            Some(m) if m.acked_at < call.started => true,
            _ => continue,
        };
        if matches!(**state, FileState::Available { .. }) != must_be_available {
            return violation(INVARIANT, call.ended, format!("{request:?} returned {state:?}"));
        }
        checked += 1;
    }
    Ok(checked)
}
