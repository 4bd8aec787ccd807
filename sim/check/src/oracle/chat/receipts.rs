//! Checks RECEIPT: a read receipt never moves back, an acknowledged one is kept, and no user gets a receipt for a
//! message that the user has not marked as read. Only current members are listed (http-api 7.8, 7.9).

use super::access::Permissions;
use super::attributes::check_versions;
use super::{Messages, calls, messages};
use crate::history::chat::{ChatCall, members};
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use wukong_api::api::{ApiRequest, ApiResponse, CursorMove, MoveCursor, ReceiptPage};

const INVARIANT: &str = "RECEIPT";

fn receipt_of(page: &ReceiptPage, uid: &str) -> Option<u64> {
    page.readers.iter().find(|reader| reader.uid == uid).map(|reader| reader.read_seq)
}

/// Returns the lowest and the highest receipt that `uid` can have during `query`.
fn bounds(h: &History, messages: &Messages<'_>, permissions: &Permissions, query: &ChatCall, uid: &str) -> (u64, u64) {
    let in_channel = || messages.values().filter(|message| message.send.channel_type == query.kind);
    let mut lowest = 0;
    let mut highest = 0;
    let mut sends = 0;
    for call in h.chat.calls.iter().filter(|call| call.kind == query.kind && call.started <= query.ended) {
        sends += u64::from(matches!(call.request, ApiRequest::Send(_)));
        let earlier_response = call.response.as_ref().filter(|_| call.ended < query.started);
        if let Some(ApiResponse::Receipts(page)) = earlier_response {
            lowest = lowest.max(receipt_of(page, uid).unwrap_or(0));
        }
        let seq = match &call.request {
            ApiRequest::MarkRead(mark) if call.uid == uid => mark.seq,
            ApiRequest::MoveCursor(MoveCursor { to: CursorMove::Clear, .. }) if call.uid == uid => u64::MAX,
            _ => continue,
        };
        // The call of a removed member succeeds without a receipt.
        let ended = if call.response == Some(ApiResponse::Done) { call.ended } else { u64::MAX };
        let is_member = permissions.is_member(call.kind, uid, call.started, ended);
        if is_member.yes {
            highest = highest.max(seq);
        }
        if is_member.is_certain() && earlier_response == Some(&ApiResponse::Done) {
            let last_seq = in_channel().filter(|m| m.acked_at < call.started).map(|m| m.seq).max().unwrap_or(0);
            lowest = lowest.max(seq.min(last_seq));
        }
    }
    (lowest, highest.min(sends))
}

/// Checks every page of receipts. Returns the number of receipts that had to be listed.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let messages = messages(h);
    let permissions = Permissions::new(h);
    let mut checked = 0;
    let mut reads = Vec::new();
    for call in calls(h) {
        let (ApiRequest::ReadReceipts(query), Some(ApiResponse::Receipts(page))) = (&call.request, &call.response)
        else {
            continue;
        };
        reads.extend(page.readers.iter().map(|reader| (call, (call.kind, &reader.uid), reader.read_seq)));
        let fail = |text: String| violation(INVARIANT, call.ended, format!("{text}, but {query:?} returned {page:?}"));
        let message = messages.values().find(|m| (m.send.channel_type, m.seq) == (call.kind, query.seq));
        let is_member = |uid: &str| permissions.is_member(call.kind, uid, call.started, call.ended);
        let may_be_listed = |uid: &str| {
            is_member(uid).yes && message.map_or(call.uid != uid, |m| m.send.from_uid != uid && m.is_visible_to(uid))
        };
        let valid_readers = page.readers.iter().filter(|r| may_be_listed(&r.uid) && r.read_seq >= query.seq).count();
        if [page.readers.len(), page.count as usize] != [valid_readers; 2] {
            return fail("only members who have read the message are listed and counted".to_owned());
        }
        for uid in members(call.kind).iter().filter(|uid| may_be_listed(uid)) {
            let (lowest, highest) = bounds(h, &messages, &permissions, call, uid);
            let must_be_listed = lowest >= query.seq.max(1) && is_member(uid).is_certain();
            checked += u64::from(must_be_listed);
            if receipt_of(page, uid).map_or(must_be_listed, |seq| !(lowest..=highest).contains(&seq)) {
                return fail(format!("the receipt of {uid} is in {lowest}..={highest}"));
            }
        }
    }
    check_versions(INVARIANT, None, reads).map(|()| checked)
}
