//! Tests consent, invitations, links, mutes and bans.

use crate::group_roles::{INITIAL, Team, create, numbered, refused, take_hints, team_with_listeners, uids};
use crate::receipts::{erase, message, row_count, send};
use crate::support::{Node, SECOND, config};
use wukong_core::api::GroupOp::{Accept, Add, Ban, CreateLink, DropInvitation, Join, Mute, Remove, SetRole, Unban};
use wukong_core::api::Role::{Admin, Member, Owner};
use wukong_core::api::retention::RowSubject;
use wukong_core::api::{
    ApiResponse, BlockUsers, ChangeList, ChangePrivacy, Consent, ConsentSubject, GroupOp, ListChange, ListInvitations,
    ModerationPage, PreviewGroup, PrivacyPatch, ReadModeration, RequestConsent, UserChannels,
};
use wukong_core::error::ErrorCode::{self, BannedFromGroup, InvitationNotFound, LinkNotFound, RoleRequired};
use wukong_core::error::Refusal;
use wukong_core::ids::ChannelKey;
use wukong_core::store::keys::table;
use wukong_core::store::lists::ListKind;
use wukong_proto::hints::Hint;
use wukong_proto::{Actor, ReasonCode, Text};

const ACCEPT: GroupOp = Accept { is_ownership: false };
const ACCEPT_OWNERSHIP: GroupOp = Accept { is_ownership: true };

fn invited(names: &str) -> ApiResponse {
    uids(names).into()
}

fn inviters(n: &mut Node, uid: &str) -> Vec<Text> {
    let previews = n.request(ListInvitations { uid: uid.into() });
    previews.into_iter().map(|preview| preview.invitation.unwrap().inviter).collect()
}

fn groups_of(n: &mut Node, uid: &str) -> Vec<ChannelKey> {
    let channels = n.request(UserChannels { uid: uid.into(), after: None, limit: 100 });
    channels.into_iter().filter(|channel| channel.kind == 2).collect()
}

/// Lets the steady clock pass `seconds` without running the timers in between.
fn skip(n: &mut Node, seconds: u64) {
    n.now.mono.0 += seconds * SECOND;
    n.now.wall.0 += seconds * 1_000;
    n.advance(SECOND);
}

fn link(secret: &str, uses: u32) -> GroupOp {
    CreateLink { secret: secret.into(), seconds: 100, uses }
}

impl Team {
    fn join(&mut self, uid: &str, secret: &str) -> ApiResponse {
        self.call(uid, Join { secret: secret.into() }, uid)
    }

    fn moderation(&mut self, viewer: &str, after: &str) -> ModerationPage {
        let viewer = Actor::from_login_uid(viewer);
        self.n.request(ReadModeration { viewer, channel: self.key.clone(), after: after.into() })
    }
}

#[test]
fn non_contact_has_one_group_at_a_time() {
    let mut n = Node::new(config(2));
    let first = n.request(create("eve", "1", "bob"));
    let second = n.request(create("eve", "2", "bob cat"));
    assert_eq!((first.invited, &second.invited), (vec![], &uids("bob")));
    assert_eq!(n.request(create("eve", "2", "bob cat")), second, "a retry has the same response");
    assert_eq!(n.request(create("ann", "1", "bob")).invited, uids(""), "another user has a group too");
    let mut t = Team { n: n.crash_and_restart(), key: first.channel };
    skip(&mut t.n, 100);
    assert_eq!(t.n.request(create("eve", "3", "bob")).invited, uids("bob"));
    t.apply("bob", Remove, "bob");
    assert_eq!(t.n.request(create("eve", "4", "bob")).invited, uids(""));
    assert_eq!((groups_of(&mut t.n, "bob").len(), inviters(&mut t.n, "bob")), (2, uids("eve eve")));
}

#[test]
fn concurrent_additions_by_a_non_contact_give_one_membership() {
    let mut n = Node::new(config(2));
    n.hold_writes = true;
    for id in ["1", "2", "3"] {
        assert_eq!(n.call_on_shard(n.shard_for_key("eve"), create("eve", id, "bob").into()), None);
    }
    n.release_writes();
    n.responses.clear();
    assert_eq!((groups_of(&mut n, "bob").len(), inviters(&mut n, "bob").len()), (1, 2));
}

#[test]
fn reservation_holds_until_the_change_of_its_group_must_have_ended() {
    let mut n = Node::new(config(2));
    let request = |id: &str| RequestConsent {
        uid: "bob".into(),
        inviter: "eve".into(),
        channel: ChannelKey { id: id.into(), kind: 2 },
        subject: ConsentSubject::Membership(0),
    };
    assert_eq!(["first", "second"].map(|id| n.request(request(id))), [Consent::Given, Consent::NeedsInvitation]);
    skip(&mut n, 60);
    assert_eq!(n.request(request("third")), Consent::Given);
}

#[test]
fn only_the_users_own_message_or_acceptance_makes_a_contact() {
    let mut n = Node::new(config(2));
    n.request(create("eve", "1", "bob cat dan"));
    send(&mut n, message("eve", ("bob", 1)));
    send(&mut n, message("cat", ("eve", 1)));
    send(&mut n, message("eve", ("cat", 1)));
    let second = n.request(create("eve", "2", "bob cat dan"));
    assert_eq!(second.invited, uids("bob dan"));
    let mut t = Team { n, key: second.channel };
    t.apply("dan", ACCEPT, "dan");
    assert_eq!(t.n.request(create("eve", "3", "bob cat dan")).invited, uids("bob"));
    let patch = PrivacyPatch { requires_invitations: Some(true), ..PrivacyPatch::default() };
    t.n.request(ChangePrivacy { uid: "cat".into(), patch });
    assert_eq!(t.n.request(create("eve", "4", "cat dan")).invited, uids("cat"));
}

#[test]
fn leaving_is_final_until_the_user_accepts() {
    let mut t = team_with_listeners();
    t.apply("cat", Remove, "cat");
    take_hints(&mut t.n);
    assert_eq!(t.call("bob", Add, "cat"), invited("cat"));
    assert_eq!(t.send("ann"), ReasonCode::SUCCESS);
    assert_eq!(t.n.take_recvs(1), []);
    assert_eq!(t.call("bob", Add, "cat"), invited("cat"));
    assert_eq!(take_hints(&mut t.n), [vec![Hint::InvitationsChanged], vec![], vec![]]);
    assert_eq!(groups_of(&mut t.n, "cat"), []);
    t.apply("cat", DropInvitation, "cat");
    assert_eq!(t.call("cat", ACCEPT, "cat"), refused(InvitationNotFound));
    t.call("bob", Add, "cat");
    t.n = t.n.crash_and_restart();
    (0..2).for_each(|_| t.apply("cat", ACCEPT, "cat"));
    assert_eq!((t.members().as_str(), inviters(&mut t.n, "cat")), (INITIAL, vec![]));
    // The backend needs no consent.
    t.apply("cat", Remove, "cat");
    t.apply("", Add, "cat");
    assert_eq!(t.members(), INITIAL);
}

#[test]
fn invitation_ends_with_its_time_or_the_role_of_the_inviter() {
    let mut t = Team::new();
    t.apply("cat", Remove, "cat");
    t.call("bob", Add, "cat");
    t.apply("ann", SetRole(Member), "bob");
    assert_eq!(t.call("cat", ACCEPT, "cat"), refused(InvitationNotFound));
    t.call("ann", Add, "cat");
    assert_eq!(t.call("bob", DropInvitation, "cat"), refused(RoleRequired));
    skip(&mut t.n, 29 * 86_400);
    assert_eq!(inviters(&mut t.n, "cat"), uids("ann"));
    skip(&mut t.n, 86_400);
    assert_eq!(t.call("cat", ACCEPT, "cat"), refused(InvitationNotFound));
    assert_eq!(inviters(&mut t.n, "cat"), uids(""));
    assert_eq!(row_count(&t.n, table::INVITATION_LIST), 0, "the read has removed the obsolete entry");
}

#[test]
fn invitations_and_links_stay_invalid_if_their_author_regains_the_role() {
    let regains: [fn(&mut Team); 3] = [
        |t| [Member, Admin].into_iter().for_each(|role| t.apply("ann", SetRole(role), "bob")),
        |t| {
            t.edit_list(ListChange::Remove, &["bob"]);
            t.edit_list(ListChange::Add, &["bob"]);
            t.apply("", SetRole(Admin), "bob");
        },
        |t| {
            t.apply("ann", SetRole(Member), "bob");
            assert_eq!(t.edit_list(ListChange::Remove, &["ann"]), "bob1 dan0");
        },
    ];
    for regain in regains {
        let mut t = Team::new();
        t.apply("cat", Remove, "cat");
        t.call("bob", Add, "cat");
        t.apply("bob", link("x", 9), "");
        regain(&mut t);
        assert_eq!(inviters(&mut t.n, "cat"), uids(""));
        assert_eq!([t.call("cat", ACCEPT, "cat"), t.join("eve", "x")], [InvitationNotFound, LinkNotFound].map(refused));
        assert_eq!(t.call("bob", Add, "cat"), invited("cat"));
        t.apply("cat", ACCEPT, "cat");
    }
}

#[test]
fn owner_who_becomes_an_admin_loses_only_the_offers_of_the_ownership() {
    let mut t = Team::new();
    t.apply("cat", Remove, "cat");
    assert_eq!(t.call("ann", Add, "cat eve"), invited("cat"));
    assert_eq!(t.call("ann", SetRole(Owner), "eve"), invited("eve"));
    ["bob", "ann"].into_iter().for_each(|uid| t.apply("", SetRole(Owner), uid));
    assert_eq!(t.call("eve", ACCEPT_OWNERSHIP, "eve"), refused(InvitationNotFound));
    t.apply("cat", ACCEPT, "cat");
}

#[test]
fn block_and_erasure_remove_the_invitations_of_a_user() {
    let mut n = Node::new(config(2));
    for (owner, id) in [("eve", "1"), ("eve", "2"), ("ann", "1"), ("ann", "2")] {
        n.request(create(owner, id, "bob"));
    }
    n.request(BlockUsers { uid: "bob".into(), uids: uids("eve") });
    assert_eq!(inviters(&mut n, "bob"), uids("ann"));
    erase(&mut n, &RowSubject::User("ann".into()));
    assert_eq!((inviters(&mut n, "bob"), row_count(&n, table::INVITATION)), (vec![], 1));
}

#[test]
fn invitations_are_limited_per_recipient_but_do_not_exclude_contacts() {
    let mut n = Node::new(config(2));
    let full = ApiResponse::Refused(Refusal::CodedForUser(ErrorCode::InvitationsFull, "bob".into()));
    let mut last = None;
    for owner in numbered(0..20).split(' ') {
        (0..6).for_each(|id| last = Some(n.request(create(owner, &id.to_string(), "bob")).channel));
        assert_eq!(n.call(create(owner, "more", "bob cat")), full);
    }
    assert_eq!(groups_of(&mut n, "cat"), []);
    n.request(create("eve", "1", "bob"));
    assert_eq!(n.call(create("eve", "2", "bob")), full);
    let mut t = Team { n, key: last.unwrap() };
    t.apply("bob", DropInvitation, "bob");
    skip(&mut t.n, 60);
    assert_eq!(t.n.request(create("eve", "2", "bob")).invited, uids("bob"));
    send(&mut t.n, message("bob", ("ann", 1)));
    t.key = t.n.request(create("ann", "1", "bob")).channel;
    t.apply("bob", Remove, "bob");
    assert_eq!(t.call("ann", Add, "bob"), invited("bob"));
}

#[test]
fn inviters_cause_one_check_of_a_full_list_per_minute() {
    let mut n = Node::new(config(2));
    let full = ApiResponse::Refused(Refusal::CodedForUser(ErrorCode::InvitationsFull, "bob".into()));
    for owner in numbered(0..20).split(' ') {
        (0..6).for_each(|id| drop(n.request(create(owner, &id.to_string(), "bob"))));
    }
    n.request(create("eve", "1", "bob"));
    for _ in 0..2 {
        skip(&mut n, 60);
        let [first, second] = [(); 2].map(|()| {
            let before = n.queries;
            assert_eq!(n.call(create("eve", "2", "bob")), full);
            n.queries - before
        });
        assert!(first > 100 && second < 50, "{first} and {second} queries");
    }
}

#[test]
fn invitations_are_listed_while_a_group_gets_a_new_member_list() {
    let mut n = Node::new(config(2));
    n.request(create("eve", "1", "bob"));
    let channel = n.request(create("eve", "2", "bob")).channel;
    for loads_before in 0..3 {
        let mut n = n.clone();
        n.hold_loads = true;
        assert_eq!(n.call_on_shard(0, ListInvitations { uid: "bob".into() }.into()), None);
        for _ in 0..loads_before {
            n.complete_next_load();
            n.run_until_idle();
        }
        let held = std::mem::take(&mut n.loads);
        n.hold_loads = false;
        let change = ListChange::Set(uids("eve cat"));
        n.request(ChangeList { channel: channel.clone(), list: ListKind::Members, change });
        n.loads = held;
        n.complete_next_load();
        n.run_until_idle();
        let response = n.responses.pop();
        assert!(matches!(&response, Some(ApiResponse::Invitations(list)) if list.len() == 1), "{response:?}");
    }
}

#[test]
fn user_without_the_role_writes_nothing_to_other_users() {
    let mut t = Team::new();
    let rows = |t: &Team| [table::CONTACT, table::INVITATION_LIST].map(|table| row_count(&t.n, table));
    let before = rows(&t);
    assert_eq!(t.call("cat", Add, "eve"), refused(RoleRequired));
    assert_eq!(t.call("eve", Add, "fay"), refused(ErrorCode::ChannelNotAccessible));
    assert_eq!(rows(&t), before);
    let memberships = row_count(&t.n, table::MEMBERSHIP);
    t.apply("bob", Ban, "eve fay");
    assert_eq!(row_count(&t.n, table::MEMBERSHIP), memberships);
}

#[test]
fn ownership_from_a_non_contact_needs_an_acceptance() {
    let mut t = Team::new();
    t.apply("ann", Add, "eve");
    assert_eq!(t.call("ann", SetRole(Owner), "eve"), invited("eve"));
    assert_eq!(t.members(), "ann1 bob2 cat0 dan0 eve0");
    assert_eq!(t.call("dan", ACCEPT_OWNERSHIP, "dan"), refused(InvitationNotFound));
    t.apply("bob", Mute { seconds: 10 }, "eve");
    assert_eq!(t.call("eve", ACCEPT_OWNERSHIP, "eve"), refused(ErrorCode::MemberRestricted));
    assert_eq!(t.call("ann", SetRole(Owner), "eve"), refused(ErrorCode::MemberRestricted));
    skip(&mut t.n, 10);
    t.apply("eve", ACCEPT_OWNERSHIP, "eve");
    assert_eq!(t.members(), "ann2 bob2 cat0 dan0 eve1");
}

#[test]
fn member_who_is_muted_during_the_transfer_does_not_become_the_owner() {
    let mut t = Team::new();
    t.apply("ann", Add, "eve");
    t.call("ann", SetRole(Owner), "eve");
    t.n.hold_writes = true;
    let responses = t.race([("eve", ACCEPT_OWNERSHIP, "eve"), ("bob", Mute { seconds: 60 }, "eve")]);
    assert!(responses.contains(&refused(ErrorCode::MemberRestricted)), "{responses:?}");
    assert_eq!(t.members(), "ann1 bob2 cat0 dan0 eve0");
}

#[test]
fn repeated_creation_reveals_no_invitation_of_another_admin() {
    let mut t = Team::new();
    t.apply("dan", Remove, "dan");
    assert_eq!(t.call("bob", Add, "dan"), invited("dan"));
    assert_eq!(t.n.request(create("ann", "team", "dan")).invited, uids(""));
}

#[test]
fn blocked_users_do_not_use_up_the_invitations() {
    let mut n = Node::new(config(2));
    let spammers = numbered(0..20);
    for owner in spammers.split(' ') {
        (0..6).for_each(|id| _ = n.request(create(owner, &id.to_string(), "bob")));
    }
    n.request(BlockUsers { uid: "bob".into(), uids: uids(&spammers) });
    assert_eq!(inviters(&mut n, "bob"), uids(""));
    n.request(create("ann", "1", "bob"));
    assert_eq!(n.request(create("ann", "2", "bob")).invited, uids("bob"));
}

#[test]
fn link_ends_with_its_uses_its_time_a_revocation_or_the_role_of_its_creator() {
    let mut t = Team::new();
    assert_eq!(t.call("cat", link("x", 1), ""), refused(RoleRequired));
    for (uid, secret) in [("ann", "once"), ("ann", "revoked"), ("ann", "late"), ("bob", "bobs")] {
        t.apply(uid, link(secret, 1), "");
    }
    let preview = |secret: &str| PreviewGroup { uid: "eve".into(), channel: t.key.clone(), secret: secret.into() };
    let previews = ["once", "wrong", ""].map(preview).map(|request| t.n.request(request).map(|group| group.members));
    assert_eq!(previews, [Some(4), None, None]);
    t.n.hold_writes = true;
    let join = || Join { secret: "once".into() };
    assert!(t.race([("eve", join(), "eve"), ("fay", join(), "fay")]).contains(&refused(LinkNotFound)));
    assert_eq!(t.join("eve", "once"), ApiResponse::Done, "a retry succeeds");
    t.apply("bob", GroupOp::RevokeLink { secret: "revoked".into() }, "");
    t.apply("ann", SetRole(Member), "bob");
    assert_eq!(Vec::from_iter(t.moderation("ann", "").links.into_iter().map(|link| link.secret)), uids("late"));
    assert_eq!(["revoked", "bobs"].map(|secret| t.join("fay", secret)), [LinkNotFound; 2].map(refused));
    t.apply("ann", SetRole(Admin), "bob");
    assert_eq!(t.join("fay", "bobs"), refused(LinkNotFound));
    skip(&mut t.n, 100);
    assert_eq!(t.join("fay", "late"), refused(LinkNotFound));
    (0..20).for_each(|i| t.apply("ann", link(&i.to_string(), 1), ""));
    assert_eq!(t.call("ann", link("more", 1), ""), refused(ErrorCode::TooManyLinks));
}

#[test]
fn mute_lasts_for_its_time_despite_a_restart_a_rejoin_and_a_replacement() {
    let mut t = Team::new();
    assert_eq!(t.send("cat"), ReasonCode::SUCCESS);
    for (actor, names) in [("bob", "ann"), ("bob", "bob"), ("dan", "cat")] {
        assert_eq!(t.call(actor, Mute { seconds: 60 }, names), refused(RoleRequired));
    }
    t.apply("ann", Mute { seconds: 60 }, "bob cat");
    assert_eq!([t.send("cat"), t.send("dan")], [ReasonCode::IN_BLACKLIST, ReasonCode::SUCCESS]);
    assert_eq!(t.call("bob", Remove, "dan"), ApiResponse::Refused(Refusal::Reason(ReasonCode::IN_BLACKLIST)));
    assert_eq!(["ann", "cat", "dan"].map(|viewer| t.moderation(viewer, "").muted.len()), [2, 1, 0]);
    t.apply("ann", link("x", 9), "");
    t.apply("cat", Remove, "cat");
    assert_eq!(t.join("cat", "x"), ApiResponse::Done);
    assert_eq!(t.send("cat"), ReasonCode::IN_BLACKLIST);
    t.edit_list(ListChange::Set, &["ann", "bob", "cat"]);
    t.n = t.n.crash_and_restart();
    assert_eq!([t.send("cat"), t.send("bob")], [ReasonCode::IN_BLACKLIST; 2]);
    t.apply("ann", Mute { seconds: 0 }, "bob");
    assert_eq!(t.send("bob"), ReasonCode::SUCCESS);
    skip(&mut t.n, 60);
    assert_eq!(t.send("cat"), ReasonCode::SUCCESS);
}

#[test]
fn ban_removes_a_member_and_closes_every_way_back() {
    let mut t = team_with_listeners();
    t.apply("ann", link("x", 9), "");
    t.apply("dan", Remove, "dan");
    t.call("ann", Add, "dan");
    assert_eq!(t.call("bob", Ban, "ann"), refused(RoleRequired));
    take_hints(&mut t.n);
    t.apply("bob", Ban, "cat dan eve");
    assert_eq!(take_hints(&mut t.n), [vec![Hint::MembersChanged], vec![], vec![]]);
    erase(&mut t.n, &RowSubject::User("cat".into()));
    assert_eq!(t.call("dan", ACCEPT, "dan"), refused(InvitationNotFound));
    assert_eq!(
        [t.join("cat", "x"), t.call("ann", Add, "eve"), t.call("", Add, "eve")],
        [BannedFromGroup; 3].map(refused)
    );
    assert_eq!((t.members().as_str(), t.moderation("bob", "").banned), ("ann1 bob2", uids("cat dan eve")));
    t.apply("bob", Unban, "cat");
    assert_eq!(t.join("cat", "x"), ApiResponse::Done);
}

#[test]
fn member_sync_of_the_backend_skips_banned_users() {
    let mut t = Team::new();
    t.apply("ann", Mute { seconds: 60 }, "dan");
    t.apply("bob", Ban, "cat eve");
    assert_eq!(t.edit_list(ListChange::Add, &["cat", "eve", "fay"]), "ann1 bob2 dan0 fay0");
    assert_eq!(t.edit_list(ListChange::Set, &["ann", "bob", "cat", "dan", "eve", "gus"]), "ann1 bob2 dan0 gus0");
    assert_eq!(["cat", "eve"].map(|uid| groups_of(&mut t.n, uid).len()), [0, 0]);
    assert_eq!([t.send("dan"), t.send("gus")], [ReasonCode::IN_BLACKLIST, ReasonCode::SUCCESS]);
    t.apply("", Unban, "cat");
    assert_eq!(t.edit_list(ListChange::Add, &["cat", "eve"]), "ann1 bob2 cat0 dan0 gus0");
}

#[test]
fn mute_outlasts_a_removal_by_the_backend() {
    let mut t = Team::new();
    t.apply("ann", Mute { seconds: 60 }, "cat dan");
    t.edit_list(ListChange::Set, &["ann", "bob", "cat"]);
    t.edit_list(ListChange::Set, &["ann", "bob", "cat", "dan"]);
    t.edit_list(ListChange::Remove, &["cat"]);
    assert_eq!(t.edit_list(ListChange::Add, &["cat"]), INITIAL);
    assert_eq!([t.send("cat"), t.send("dan")], [ReasonCode::IN_BLACKLIST; 2]);
    skip(&mut t.n, 60);
    assert_eq!([t.send("cat"), t.send("dan")], [ReasonCode::SUCCESS; 2]);
}

#[test]
fn bans_are_limited_and_listed_in_pages() {
    let mut t = Team::new();
    let rows = row_count(&t.n, table::GROUP_USER);
    t.apply("ann", Ban, "eve");
    t.apply("ann", Unban, "eve");
    assert_eq!(row_count(&t.n, table::GROUP_USER), rows);
    (0..50).for_each(|i| t.apply("ann", Ban, &numbered(100 * i..100 * i + 100)));
    assert_eq!(t.call("ann", Ban, "cat"), refused(ErrorCode::TooManyBans));
    assert_eq!(t.members(), INITIAL);
    let mut banned = Vec::new();
    let mut cursor = Some(Text::EMPTY);
    while let Some(after) = cursor {
        let page = t.moderation("ann", &after);
        banned.extend(page.banned);
        cursor = page.next;
    }
    assert!(banned.len() == 5_000 && banned.is_sorted_by(|a, b| a < b));
}
