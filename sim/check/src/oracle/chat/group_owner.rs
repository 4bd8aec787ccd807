//! Checks ONE-OWNER: a group has exactly one owner among its members, and only members have roles. An owner loses the
//! group only by transferring it, or through the backend (http-api 6.12).

use crate::history::chat::ChatCall;
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use wukong_api::api::{ApiRequest, ApiResponse, ChangeList, GroupOp, ListChange, MemberPage, Role};
use wukong_api::error::Refusal;
use wukong_proto::Text;

const INVARIANT: &str = "ONE-OWNER";

/// Returns the owner if each holder of a role is a different member.
fn valid_owner(MemberPage { record, list }: &MemberPage) -> Option<&Text> {
    let with_role = list.entries.iter().filter(|entry| record.role_of(&entry.uid) != Role::Member).count();
    if record.roles.as_ref()?.holders.len() == with_role { record.owner() } else { None }
}

/// Returns whether `call` can have ended the ownership of `owner` in `from..=to`.
fn may_depose(call: &ChatCall, owner: &Text, from: u64, to: u64) -> bool {
    let is_entitled = match &call.request {
        ApiRequest::ChangeGroup(change) => change.actor == *owner && change.op == GroupOp::SetRole(Role::Owner),
        ApiRequest::ChangeList(ChangeList { change: ListChange::Remove(uids), .. }) => uids.contains(owner),
        _ => false,
    };
    let may_apply = match call.response {
        Some(ApiResponse::Done) => call.ended >= from,
        Some(ApiResponse::Refused(Refusal::Coded(_))) => false,
        _ => true,
    };
    is_entitled && may_apply && call.started <= to
}

/// Checks every read of the members, and returns their number.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let (calls, mut reads) = (&h.chat.role_calls, Vec::new());
    for call in calls {
        let Some(ApiResponse::Members(page)) = &call.response else { continue };
        let Some(owner) = valid_owner(page) else {
            return violation(INVARIANT, call.ended, format!("the roles do not match the members: {page:?}"));
        };
        reads.push((page.record.version, owner, call));
    }
    reads.sort_by_key(|(version, ..)| *version);
    for (&(_, old, earlier), &(_, new, later)) in reads.iter().zip(reads.iter().skip(1)) {
        if old != new && !calls.iter().any(|call| may_depose(call, old, earlier.started, later.ended)) {
            return violation(INVARIANT, later.ended, format!("{new} has replaced the owner {old} without a transfer"));
        }
    }
    Ok(reads.len() as u64)
}
