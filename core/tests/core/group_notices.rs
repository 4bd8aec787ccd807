//! Tests the notices that report a user's changes of a group.

use crate::group_roles::Team;
use crate::receipts::row_count;
use crate::support::SECOND;
use wukong_core::api::GroupOp::{Add, Ban, Disband, Mute, Remove, SetRole, Update};
use wukong_core::api::Role::{Member, Owner};
use wukong_core::api::retention::{Deletion, Selection};
use wukong_core::api::{ConversationSync, GroupOp, GroupPatch, MessageSync, ProfilePatch};
use wukong_core::store::keys::table;
use wukong_proto::notices::Notice;
use wukong_proto::{Actor, ReasonCode};

/// The notices of a new [`Team`].
const INITIAL: [&str; 2] = ["Created ann bob cat dan", "MadeAdmin ann bob"];

fn rename(name: &str) -> GroupOp {
    let profile = ProfilePatch { name: Some(name.into()), ..ProfilePatch::default() };
    Update(GroupPatch { profile, ..GroupPatch::default() })
}

impl Team {
    /// Returns the action, the users and the name of each notice that `viewer` can read. `-` is an erased user.
    fn notices(&mut self, viewer: &str) -> Vec<String> {
        let actor = Actor::from_login_uid(viewer);
        let request =
            MessageSync { channel_id: self.key.id.clone(), channel_type: 2, limit: 100, ..MessageSync::new(actor) };
        let describe = |notice: Notice| {
            let users = Vec::from_iter(notice.users().map(|uid| if uid.is_empty() { "-" } else { uid }));
            format!("{:?} {} {}", notice.action, users.join(" "), notice.name).trim().to_owned()
        };
        self.n.request(request).messages.iter().filter_map(|message| message.notice()).map(describe).collect()
    }

    fn erase_from_log(&mut self, uid: &str, dry_run: bool) -> u64 {
        let mut deletion =
            Deletion { erase: true, dry_run, ..Deletion::new(self.key.clone(), Selection::User(uid.into())) };
        while !deletion.is_done() {
            deletion = self.n.request(deletion);
        }
        deletion.count
    }
}

#[test]
fn each_effective_change_by_a_user_has_one_notice() {
    let mut t = Team::new();
    for (actor, op, names) in [
        ("bob", rename("周末"), ""),
        ("bob", rename("周末"), ""),
        ("", rename("Backend"), ""),
        ("", Add, "fay"),
        ("bob", Add, "cat eve"),
        ("bob", Add, "eve"),
        ("bob", Mute { seconds: 1 }, "fay"),
        ("bob", Ban, "fay gus"),
        ("dan", Remove, "dan"),
        ("ann", SetRole(Member), "bob"),
        ("ann", SetRole(Owner), "cat"),
        ("cat", Disband, ""),
        ("bob", Remove, "bob"),
    ] {
        t.apply(actor, op, names);
    }
    let later = ["Removed bob fay", "Left dan", "MadeMember ann bob", "MadeOwner ann cat", "Disbanded cat", "Left bob"];
    assert_eq!(t.notices("ann"), [&INITIAL[..], &["Renamed bob 周末", "Added bob eve"], &later].concat());
    assert_eq!(t.notices("eve"), [&["Added bob eve"][..], &later].concat());
    assert_eq!(row_count(&t.n, table::PENDING_NOTICE), 0);
}

#[test]
fn notice_starts_the_conversation_and_is_not_unread() {
    let mut t = Team::new();
    t.apply("bob", Add, "eve");
    t.apply("bob", rename("Team"), "");
    let list = t.n.request(ConversationSync { uid: "eve".into(), msg_count: 5, ..<_>::default() });
    assert_eq!(Vec::from_iter(list.iter().map(|entry| (entry.recents.len(), entry.unread))), [(2, 0)]);
}

#[test]
fn notices_are_appended_once_and_in_order_after_a_crash_at_any_write() {
    let expected = [&INITIAL[..], &["Renamed bob a", "Left cat"]].concat();
    let mut recovered = 0;
    for synced_writes in 0..24 {
        let mut t = Team::new();
        t.n.hold_writes = true;
        for request in [t.change("bob", rename("a"), ""), t.change("cat", Remove, "cat")] {
            t.n.call_on_shard(t.n.shard_for_key(&t.key.id), request);
        }
        for _ in 0..synced_writes {
            if !t.n.held_writes.is_empty() {
                t.n.sync_next_write();
                t.n.run_until_idle();
            }
        }
        recovered += row_count(&t.n, table::PENDING_NOTICE).min(1);
        t.n = t.n.crash_and_restart();
        t.n.advance(SECOND);
        let has_left = !t.members().contains("cat");
        let notices = t.notices("ann");
        assert_eq!(notices, expected[..if has_left { 4 } else { notices.len().min(3) }], "{synced_writes} writes");
        assert_eq!(row_count(&t.n, table::PENDING_NOTICE), 0);
    }
    assert!(recovered > 1, "no crash has interrupted a notice");
}

#[test]
fn erasure_removes_its_user_from_the_notices() {
    let mut t = Team::new();
    assert_eq!(t.send("bob"), ReasonCode::SUCCESS);
    t.apply("bob", rename("Bob's club"), "");
    t.apply("ann", Remove, "cat dan");
    assert_eq!([("bob", true), ("cat", true), ("eve", true)].map(|(uid, dry)| t.erase_from_log(uid, dry)), [4, 2, 0]);
    assert_eq!([("bob", false), ("cat", false), ("bob", true)].map(|(uid, dry)| t.erase_from_log(uid, dry)), [4, 2, 0]);
    assert_eq!(t.notices("ann"), ["Created ann - - dan", "MadeAdmin ann -", "Renamed -", "Removed ann - dan"]);
}
