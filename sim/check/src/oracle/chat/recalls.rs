//! Checks RECALL: after a recall is acknowledged, no read, frame or hook call has the message's earlier content or its
//! stream text (semantics 6.10.2).
//!
//! A node that is unreachable during the recall learns of it only afterward. Until then, its frames are exempt.

use super::{hook_record, messages, read_records, streamed_message};
use crate::clock::SEC;
use crate::history::fault_windows::FaultWindows;
use crate::history::{History, Violation};
use crate::oracle::{Cases, Logs, violation};
use wukong_api::api::hooks::HookItem;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::error::Refusal;
use wukong_api::store::updates::RECALLED_PAYLOAD;
use wukong_proto::Frame;

/// The path on which data of a message left the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Path {
    Read,
    StreamCall,
    Frame,
    Hook,
}

/// Returns each output about a message as `(path, start time, message ID, whether it has content)`.
fn outputs(h: &History) -> Vec<(Path, u64, i64, bool)> {
    let reads = read_records(h).map(|(call, r)| {
        let has_text = match &call.response {
            Some(ApiResponse::Messages(page)) => page.events.contains_key(&r.message_id),
            Some(ApiResponse::Updates(page)) => page.events.contains_key(&r.message_id),
            _ => false,
        };
        (Path::Read, call.started, r.message_id, has_text || r.payload != RECALLED_PAYLOAD)
    });
    let stream_calls = h.chat.calls.iter().filter_map(|call| {
        let id = match &call.request {
            ApiRequest::AppendEvent(event) => event.message_id,
            ApiRequest::EventSync(query) => query.for_message_id,
            _ => return None,
        };
        let has_content = match call.response.as_ref()? {
            ApiResponse::Event(_) => true,
            ApiResponse::Events(page) => !page.lanes.is_empty(),
            ApiResponse::Refused(Refusal::MessageGone) => false,
            _ => return None,
        };
        Some((Path::StreamCall, call.started, id, has_content))
    });
    let frames = h.chat.frames.iter().filter_map(|(at, _, frame)| match frame {
        Frame::Recv(recv) => Some((Path::Frame, *at, recv.message_id, recv.payload != RECALLED_PAYLOAD)),
        Frame::Event(event) => Some((Path::Frame, *at, streamed_message(h, event)?, true)),
        _ => None,
    });
    let hooks = h.chat.hook_items.iter().filter_map(|hook| match &hook.item {
        HookItem::Stream(ended) => Some((Path::Hook, hook.at, ended.message_id, true)),
        item => hook_record(item).map(|r| (Path::Hook, hook.at, r.message_id, r.payload != RECALLED_PAYLOAD)),
    });
    reads.chain(stream_calls).chain(frames).chain(hooks).collect()
}

/// Checks each output about a message that started after the acknowledgment of its recall.
pub fn check(h: &History, _: &Logs) -> Result<Cases, Violation> {
    let messages = messages(h);
    let windows = FaultWindows::whole_run(h);
    let mut cases = Cases::default();
    for (path, at, id, has_content) in outputs(h) {
        let acks = messages.get(&id).into_iter().flat_map(|message| message.acks());
        let recalls = acks.filter(|(call, revision)| revision.is_recalled && call.ended < at).map(|(call, _)| call);
        let Some(recall) = recalls.min_by_key(|call| call.ended) else { continue };
        let is_exempt = path == Path::Frame
            && windows.is_disrupted(recall.started, recall.ended)
            && at <= windows.deadline(recall.ended, SEC);
        cases.count(is_exempt);
        if has_content && !is_exempt {
            let text = format!("message {id} was recalled at {} ns, but a {path:?} has its content", recall.ended);
            return violation("RECALL", at, text);
        }
    }
    Ok(cases)
}
