//! Checks ONE-OWNER: a group has one owner among its members, and only members have roles. An owner loses the group
//! only by transferring it, by leaving it after disbanding, or through the backend. Only a reset of the member list
//! leaves a group without an owner (http-api 6.12).

use crate::history::chat::ChatCall;
use crate::history::{History, Violation};
use crate::oracle::{Logs, violation};
use wukong_api::api::{ApiRequest, ApiResponse, ChangeList, GroupOp, ListChange, MemberPage, Role};
use wukong_api::error::Refusal;
use wukong_proto::Text;

const INVARIANT: &str = "ONE-OWNER";

/// Returns whether each holder of a role is a different member.
fn has_valid_roles(MemberPage { record, list }: &MemberPage) -> bool {
    let with_role = list.entries.iter().filter(|entry| record.role_of(&entry.uid) != Role::Member).count();
    record.roles.as_ref().is_none_or(|roles| with_role > 0 && roles.holders.len() == with_role)
}

/// Returns whether `call` can have taken effect in `from..=to`.
fn may_apply(call: &ChatCall, from: u64, to: u64) -> bool {
    let is_rejected = matches!(call.response, Some(ApiResponse::Refused(Refusal::Coded(_))));
    let is_earlier = call.response == Some(ApiResponse::Done) && call.ended < from;
    !is_rejected && !is_earlier && call.started <= to
}

/// Returns whether `request` can replace `owner`, which is `None` for a group without an owner.
fn may_depose(request: &ApiRequest, owner: Option<&Text>, is_disbanded: bool) -> bool {
    match (request, owner) {
        (ApiRequest::ChangeGroup(change), _) if change.op == GroupOp::SetRole(Role::Owner) => {
            change.actor.is_backend() || change.actor.uid() == owner
        }
        (ApiRequest::ChangeGroup(change), Some(owner)) => {
            is_disbanded && change.op == GroupOp::Remove && change.actor.is_user(owner) && change.uids.contains(owner)
        }
        (ApiRequest::ChangeList(ChangeList { change: ListChange::Remove(uids), .. }), Some(owner)) => {
            uids.contains(owner)
        }
        (ApiRequest::ChangeList(ChangeList { change: ListChange::Set(uids), .. }), Some(owner)) => {
            !uids.contains(owner)
        }
        _ => false,
    }
}

/// Checks every read of the members, and returns their number.
pub fn check(h: &History, _: &Logs) -> Result<u64, Violation> {
    let calls = &h.chat.role_calls;
    let mut reads = Vec::new();
    for call in calls {
        let Some(ApiResponse::Members(page)) = &call.response else { continue };
        if !has_valid_roles(page) {
            return violation(INVARIANT, call.ended, format!("the roles do not match the members: {page:?}"));
        }
        reads.push((&page.record, call));
    }
    reads.sort_by_key(|(record, _)| record.version);
    if let Some((record, call)) = reads.first().filter(|(record, _)| record.owner().is_none()) {
        return violation(INVARIANT, call.ended, format!("the new group has no owner: {record:?}"));
    }
    for (&(before, earlier), &(after, later)) in reads.iter().zip(reads.iter().skip(1)) {
        let any_request = |test: &dyn Fn(&ApiRequest) -> bool| {
            calls.iter().any(|call| may_apply(call, earlier.started, later.ended) && test(&call.request))
        };
        let is_disbanded = before.flags.disband
            || any_request(&|r: &ApiRequest| matches!(r, ApiRequest::ChangeGroup(c) if c.op == GroupOp::Disband));
        let is_reset =
            |r: &ApiRequest| matches!(r, ApiRequest::ChangeList(ChangeList { change: ListChange::Set(_), .. }));
        let old = before.owner();
        let new = after.owner();
        let is_allowed = any_request(&|r: &ApiRequest| may_depose(r, old, is_disbanded))
            && (new.is_some() || any_request(&is_reset));
        if old != new && !is_allowed {
            return violation(INVARIANT, later.ended, format!("no request explains the owner {new:?} after {old:?}"));
        }
    }
    Ok(reads.len() as u64)
}
