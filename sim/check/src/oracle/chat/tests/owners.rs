//! Tests the oracle of group owners.

use super::*;
use wukong_api::api::{
    ChangeGroup, ChangeList, GroupOp, ListChange, ListEntry, ListPage, MemberPage, ReadMembers, Role,
};
use wukong_api::store::lists::{ChannelRecord, ListKind};
use wukong_api::store::roles::GroupRoles;
use wukong_proto::Actor;

/// Returns a history in which "a" is the owner, `actor` transfers the group, and `holders` then have the roles.
fn transfer(actor: &str, holders: &[&str]) -> History {
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let page = |version, holders: &[&str]| {
        let roles = GroupRoles { holders: holders.iter().copied().map(Text::from).collect(), staged: Vec::new() };
        let roles = (!holders.is_empty()).then(|| Box::new(roles));
        let record = ChannelRecord { version, roles, ..ChannelRecord::default() };
        let entries = ["a", "b"].map(|uid| ListEntry { uid: uid.into(), since_ms: 0 }).into();
        MemberPage { record, list: ListPage { entries, more: false } }
    };
    let read =
        ReadMembers { viewer: Actor::from_login_uid("a"), channel: channel.clone(), after: Text::EMPTY, limit: 10 };
    let change = ChangeGroup {
        actor: Actor::from_login_uid(actor),
        channel,
        op: GroupOp::SetRole(Role::Owner),
        uids: vec!["b".into()],
    };
    let s = Script::new(GROUP_TYPE).call("a", read.clone(), page(1, &["a"])).call("a", change, ());
    let mut h = s.call("a", read, page(2, holders)).h;
    h.chat.role_calls = std::mem::take(&mut h.chat.calls);
    h
}

#[test]
fn owner_must_be_a_member_whom_the_previous_owner_has_chosen() {
    assert_passes(group_owner::check, &transfer("a", &["b", "a"]), &[]);
    for invalid in [transfer("b", &["b"]), transfer("a", &[]), transfer("a", &["x"]), transfer("a", &["b", "b"])] {
        assert_violates(group_owner::check, &invalid, &[], "ONE-OWNER");
    }
}

#[test]
fn group_loses_its_owner_only_in_a_reset_that_omits_the_owner() {
    let reset = |staying: &str| {
        let (mut h, change) = (transfer("a", &[]), ListChange::Set(vec![staying.into()]));
        let channel = ChannelKey { id: "g".into(), kind: 2 };
        let call = h.chat.role_calls.iter_mut().nth_back(1).unwrap();
        call.request = ChangeList { channel, list: ListKind::Members, change }.into();
        h
    };
    assert_passes(group_owner::check, &reset("b"), &[]);
    assert_violates(group_owner::check, &reset("a"), &[], "ONE-OWNER");
}
