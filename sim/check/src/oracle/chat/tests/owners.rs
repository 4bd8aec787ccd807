//! Tests the oracle of group owners.

use super::*;
use wukong_api::api::{ChangeGroup, GroupOp, ListEntry, ListPage, MemberPage, ReadMembers, Role};
use wukong_api::store::lists::ChannelRecord;
use wukong_api::store::roles::GroupRoles;

/// Returns a history in which "a" is the owner, `actor` transfers the group, and `holders` then have the roles.
fn transfer(actor: &str, holders: &[&str]) -> History {
    let channel = ChannelKey { id: "g".into(), kind: 2 };
    let page = |version, holders: &[&str]| {
        let roles = GroupRoles { holders: holders.iter().copied().map(Text::from).collect(), staged: Vec::new() };
        let record = ChannelRecord { version, roles: Some(Box::new(roles)), ..ChannelRecord::default() };
        let entries = ["a", "b"].map(|uid| ListEntry { uid: uid.into(), since_ms: 0 }).into();
        MemberPage { record, list: ListPage { entries, more: false } }
    };
    let read = ReadMembers { viewer: "a".into(), channel: channel.clone(), after: Text::EMPTY, limit: 10 };
    let change =
        ChangeGroup { actor: actor.into(), channel, op: GroupOp::SetRole(Role::Owner), uids: vec!["b".into()] };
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
