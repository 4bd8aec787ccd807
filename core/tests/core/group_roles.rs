//! Tests groups that users manage, profiles and blocking.

use crate::feeds::{accept_all, node_with_feed, run_receiver};
use crate::receipts::{change_members, erase, key, message, node, row_count, send};
use crate::support::{Node, SECOND, config, group_send};
use bytes::BytesMut;
use wukong_core::api::GroupOp::{Add, Disband, Remove, SetRole, Update};
use wukong_core::api::Role::{Admin, Member, Owner};
use wukong_core::api::hooks::HookItem;
use wukong_core::api::retention::RowSubject;
use wukong_core::api::{
    ApiRequest, ApiResponse, AuthorRule, Authorize, BlockUsers, ChangeGroup, ChangeList, ChannelLocator,
    ConversationSync, CreateFile, CreateGroup, GroupOp, GroupPatch, ListChange, MessageChange, MessageSync,
    ProfilePatch, ReadMembers, ReadProfile, ResponseData, SendRequest, SetChannel, SetUserProfile, UpdateMessage,
    UpdatedMessage,
};
use wukong_core::config::HistoryVisibility;
use wukong_core::error::ErrorCode::{self, ChannelNotAccessible, MemberNotFound, OwnerMustTransfer, RoleRequired};
use wukong_core::error::Refusal;
use wukong_core::ids::{ChannelKey, FeedKind};
use wukong_core::store::Family;
use wukong_core::store::access::Action;
use wukong_core::store::hooks::MemberAction;
use wukong_core::store::keys::table;
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::hints::{Hint, HintTopic};
use wukong_proto::{Actor, Frame, ReasonCode, Text};

/// The members of a new [`Team`], each followed by the number of the role.
pub const INITIAL: &str = "ann1 bob2 cat0 dan0";

pub fn uids(names: &str) -> Vec<Text> {
    names.split_whitespace().map(Text::from).collect()
}

pub fn numbered(range: std::ops::Range<usize>) -> String {
    Vec::from_iter(range.map(|i| format!("u{i}"))).join(" ")
}

pub fn refused(code: ErrorCode) -> ApiResponse {
    ApiResponse::Refused(code.into())
}

pub fn create(owner: &str, request_id: &str, members: &str) -> CreateGroup {
    CreateGroup { owner: owner.into(), request_id: request_id.into(), uids: uids(members), patch: <_>::default() }
}

pub struct Team {
    pub n: Node,
    pub key: ChannelKey,
}

impl Team {
    /// Starts a node on which the backend's list changes need several commands.
    pub fn new() -> Self {
        let mut config = config(2);
        config.page_sizes.command_uids = 2;
        Self::on(Node::new(config))
    }

    fn on(mut n: Node) -> Self {
        // The members are contacts of the owner.
        ["bob", "cat", "dan"].into_iter().for_each(|uid| send(&mut n, message(uid, ("ann", 1))));
        let mut team = Self { key: n.request(create("ann", "team", "bob cat dan")).channel, n };
        team.apply("ann", SetRole(Admin), "bob");
        team.n.advance(SECOND);
        team
    }

    pub fn change(&self, actor: &str, op: GroupOp, names: &str) -> ApiRequest {
        ChangeGroup { actor: Actor::from_login_uid(actor), channel: self.key.clone(), op, uids: uids(names) }.into()
    }

    pub fn call(&mut self, actor: &str, op: GroupOp, names: &str) -> ApiResponse {
        let request = self.change(actor, op, names);
        self.n.call(request)
    }

    #[track_caller]
    pub fn apply(&mut self, actor: &str, op: GroupOp, names: &str) {
        assert_eq!(self.call(actor, op, names), ApiResponse::Done);
    }

    /// Starts the changes while the disk stalls, and returns their responses in any order.
    pub fn race(&mut self, changes: [(&str, GroupOp, &str); 2]) -> Vec<ApiResponse> {
        for (actor, op, names) in changes {
            let (shard, request) = (self.n.shard_for_key(&self.key.id), self.change(actor, op, names));
            assert_eq!(self.n.call_on_shard(shard, request), None);
        }
        self.n.hold_loads = false;
        self.n.release_writes();
        std::mem::take(&mut self.n.responses)
    }

    pub fn edit_list(&mut self, change: fn(Vec<Text>) -> ListChange, names: &[&str]) -> String {
        change_members(&mut self.n, (self.key.id.as_str(), 2), change, names);
        self.members()
    }

    pub fn members(&mut self) -> String {
        let read = ReadMembers { viewer: Actor::Backend, channel: self.key.clone(), after: Text::EMPTY, limit: 1_000 };
        let page = self.n.request(read);
        let entries = page.list.entries.iter().map(|e| format!("{}{}", e.uid, page.record.role_of(&e.uid) as u8));
        Vec::from_iter(entries).join(" ")
    }

    fn mute(&mut self, uid: &str) {
        let change = ListChange::Add(uids(uid));
        self.n.request(ChangeList { channel: self.key.clone(), list: ListKind::Denied, change });
    }

    fn set_flags(&mut self, uid: &str, flags: ChannelFlags) {
        self.n.request(SetChannel { channel: key((uid, 1)), flags });
    }

    /// Changes a message as a user, after the time for a change of an own message has passed.
    fn update(&mut self, uid: &str, message_id: i64, change: MessageChange) -> ApiResponse {
        self.n.advance(SECOND);
        let locator = ChannelLocator::new(Actor::from_login_uid(uid), self.key.id.clone(), 2);
        self.n.call(UpdateMessage { locator, message_id, change, author_rule: Some(AuthorRule { window_ms: 1 }) })
    }

    pub fn send(&mut self, uid: &str) -> ReasonCode {
        self.n.request(SendRequest { check: true, ..message(uid, (self.key.id.as_str(), 2)) }).reason
    }
}

#[test]
fn each_operation_needs_its_role() {
    let mut t = Team::new();
    t.apply("ann", SetRole(Admin), "dan");
    for (actor, op, names, code) in [
        ("eve", Add, "eve", ChannelNotAccessible),
        ("eve", Remove, "eve", ChannelNotAccessible),
        ("cat", Add, "eve", RoleRequired),
        ("cat", Remove, "cat bob", RoleRequired),
        ("cat", Update(GroupPatch::default()), "", RoleRequired),
        ("bob", Remove, "ann", RoleRequired),
        ("bob", Remove, "cat dan", RoleRequired),
        ("bob", SetRole(Owner), "bob", RoleRequired),
        ("bob", Disband, "", RoleRequired),
        ("bob", Remove, "cat eve", MemberNotFound),
        ("ann", SetRole(Owner), "eve", MemberNotFound),
        ("ann", Remove, "ann", OwnerMustTransfer),
        ("ann", Remove, "ann cat", OwnerMustTransfer),
        ("", SetRole(Member), "ann", OwnerMustTransfer),
    ] {
        assert_eq!(t.call(actor, op.clone(), names), refused(code), "{actor}: {op:?} {names}");
    }
    assert_eq!(t.members(), "ann1 bob2 cat0 dan2");
    t.apply("dan", Remove, "dan");
    t.apply("", Add, "dan");
    t.apply("ann", SetRole(Owner), "cat");
    t.n = t.n.crash_and_restart();
    assert_eq!(t.members(), "ann2 bob2 cat1 dan0");
    t.apply("cat", Disband, "");
    assert_eq!(t.call("cat", Add, "eve"), refused(ErrorCode::ChannelDisbanded));
    assert_eq!(t.send("cat"), ReasonCode::DISBAND);
    t.apply("cat", Remove, "cat");
}

#[test]
fn role_is_checked_in_log_order() {
    let mut t = Team::new();
    for changes in [
        [("ann", SetRole(Member), "bob"), ("bob", Remove, "dan")],
        [("ann", SetRole(Owner), "cat"), ("ann", SetRole(Owner), "dan")],
    ] {
        t.n.hold_writes = true;
        assert!(t.race(changes).contains(&refused(RoleRequired)));
    }
    assert_eq!(t.members(), "ann2 bob0 cat1 dan0");
}

#[test]
fn slow_addition_precedes_later_removal() {
    let mut t = Team::new();
    t.n.hold_loads = true;
    assert_eq!(t.race([("bob", Add, "eve"), ("ann", Remove, "eve")]), [ApiResponse::Done, ApiResponse::Done]);
    assert_eq!(t.members(), INITIAL);
}

#[test]
fn removed_owner_is_followed_by_oldest_admin_or_member() {
    let mut t = Team::new();
    t.apply("ann", Add, "abe zoe");
    t.apply("ann", SetRole(Admin), "zoe");
    assert_eq!(t.edit_list(ListChange::Remove, &["ann"]), "abe0 bob1 cat0 dan0 zoe2");
    assert_eq!(t.edit_list(ListChange::Remove, &["bob", "cat", "zoe"]), "abe0 dan1");
    assert_eq!(t.edit_list(ListChange::Remove, &["abe", "dan"]), "");
    assert_eq!(t.edit_list(ListChange::Add, &["dan"]), "dan0");
}

#[test]
fn successor_who_has_just_left_is_replaced() {
    let mut t = Team::new();
    t.apply("bob", Remove, "bob");
    t.n.hold_writes = true;
    assert_eq!(t.race([("cat", Remove, "cat"), ("", Remove, "ann")]), [ApiResponse::Done, ApiResponse::Done]);
    assert_eq!(t.members(), "dan1");
}

#[test]
fn owner_is_removed_after_the_other_entries_are_lost() {
    let mut t = Team::new();
    t.n.disk.0.retain(|(family, key), _| *family != Family::Meta || key[2] != table::MEMBERS || key.ends_with(b"ann"));
    assert_eq!(t.members(), "ann1");
    assert_eq!(t.edit_list(ListChange::Remove, &["ann", "bob"]), "");
}

#[test]
fn member_who_has_just_joined_follows_the_last_owner() {
    let mut t = Team::new();
    t.apply("ann", Remove, "bob cat dan");
    t.n.hold_writes = true;
    assert_eq!(t.race([("", Add, "eve"), ("", Remove, "ann")]), [ApiResponse::Done, ApiResponse::Done]);
    assert_eq!(t.members(), "eve1");
}

#[test]
fn replaced_list_keeps_only_the_roles_of_those_who_stay() {
    let mut t = Team::new();
    assert_eq!(t.edit_list(ListChange::Set, &["abe", "ann", "bob"]), "abe0 ann1 bob2");
    assert_eq!(t.edit_list(ListChange::Set, &["bob", "cat", "dan"]), "bob1 cat0 dan0");
    assert_eq!(t.edit_list(ListChange::Set, &["ann", "cat"]), "ann0 cat0");
    assert_eq!(t.call("ann", Remove, "ann"), refused(RoleRequired));
    t.apply("", SetRole(Owner), "cat");
    t.apply("ann", Remove, "ann");
}

#[test]
fn failed_replacement_lets_no_outsider_read() {
    let mut team = Team::new();
    let change = ListChange::Set(uids("ann eve fay gus"));
    let request = ChangeList { channel: team.key.clone(), list: ListKind::Members, change };
    team.n.hold_writes = true;
    team.n.call_on_shard(team.n.shard_for_key(&team.key.id), request.into());
    // Only the first of the two commands is stored.
    team.n.sync_next_write();
    let mut n = team.n.crash_and_restart();
    n.advance(30 * SECOND);
    n.log_in(0, 1, "bob");
    n.send_bytes(1, &group_send(&team.key.id, "secret"));
    assert_eq!(n.take_acks(1)[0].0, ReasonCode::SUCCESS);
    let conversations = ["cat", "eve"]
        .map(|uid| n.request(ConversationSync { uid: uid.into(), msg_count: 1, ..ConversationSync::default() }).len());
    assert_eq!(conversations, [2, 0], "cat also has a direct chat");
}

#[test]
fn only_admins_send_to_an_announcement_group() {
    let mut t = Team::new();
    assert_eq!(t.send("cat"), ReasonCode::SUCCESS);
    t.apply("bob", Update(GroupPatch { is_announcement: Some(true), ..GroupPatch::default() }), "");
    t.n.request(SetChannel { channel: t.key.clone(), flags: ChannelFlags::default() });
    assert_eq!(["bob", "cat"].map(|uid| t.send(uid)), [ReasonCode::SUCCESS, ReasonCode::NOT_ALLOW_SEND]);
    t.apply("ann", SetRole(Member), "bob");
    assert_eq!(["ann", "bob"].map(|uid| t.send(uid)), [ReasonCode::SUCCESS, ReasonCode::NOT_ALLOW_SEND]);
}

#[test]
fn outsider_reads_nothing_and_joins_without_history() {
    let mut t = Team::new();
    t.send("ann");
    let members =
        ReadMembers { viewer: Actor::from_login_uid("eve"), channel: t.key.clone(), after: Text::EMPTY, limit: 1 };
    assert_eq!(t.n.call(members), refused(ChannelNotAccessible));
    assert_eq!(
        t.n.call(ReadProfile { viewer: Actor::from_login_uid("eve"), channel: t.key.clone() }),
        refused(ChannelNotAccessible)
    );
    t.apply("bob", Add, "eve");
    let locator = ChannelLocator::new(Actor::from_login_uid("eve"), t.key.id.clone(), 2);
    assert_eq!(t.n.request(Authorize { locator, action: Action::Read }).0, 3, "two notices and the message");
}

#[test]
fn repeated_creation_changes_nothing_and_uses_no_quota() {
    let mut t = Team::new();
    for i in 1..20 {
        assert_eq!(t.n.request(create("ann", "team", "eve")).channel, t.key);
        assert_ne!(t.n.request(create("ann", &i.to_string(), "")).channel, t.key);
    }
    assert_eq!(t.n.call(create("ann", "more", "")), refused(ErrorCode::TooManyGroups));
    assert_ne!(t.n.request(create("bob", "team", "")).channel, t.key);
    assert_eq!(t.members(), INITIAL);
    t.n.now.wall.0 += 86_400_000;
    t.n.request(create("ann", "more", ""));
}

#[test]
fn request_beyond_a_limit_changes_nothing() {
    let mut t = Team::new();
    (0..4).for_each(|i| t.apply("ann", Add, &numbered(100 * i..100 * i + 100)));
    assert_eq!(t.call("ann", Add, &numbered(500..597)), refused(ErrorCode::GroupFull));
    t.apply("ann", Add, &numbered(400..496));
    t.apply("", Add, "eve");
    (0..19).for_each(|i| t.apply("ann", SetRole(Admin), &format!("u{i}")));
    assert_eq!(t.call("ann", SetRole(Admin), "eve"), refused(ErrorCode::TooManyAdmins));
    let block = |i: usize| BlockUsers { uid: "ann".into(), uids: uids(&numbered(100 * i..100 * i + 100)) };
    (0..10).chain([0]).for_each(|i| t.n.request(block(i)));
    assert_eq!(t.n.call(block(10)), refused(ErrorCode::TooManyBlocked));
}

#[test]
fn blocks_and_bans_prevent_invitations() {
    let mut t = Team::new();
    t.n.request(BlockUsers { uid: "eve".into(), uids: uids("bob") });
    assert_eq!(t.call("bob", Add, "eve fay"), refused(ErrorCode::UserNotReachable));
    assert_eq!(t.n.call(create("bob", "own", "eve")), refused(ErrorCode::UserNotReachable));
    t.n.request(crate::directory::show_status("eve", wukong_core::api::OnlineVisibility::All));
    let views = ["ann", "bob"]
        .map(|uid| t.n.request(ReadProfile { viewer: Actor::from_login_uid(uid), channel: key(("eve", 1)) }));
    assert_eq!(views.map(|view| view.is_reachable), [true, false]);
    t.n.request(SetChannel { channel: key(("bob", 1)), flags: ChannelFlags { send_ban: true, ..<_>::default() } });
    assert_eq!(t.call("bob", Add, "fay"), ApiResponse::Refused(Refusal::Reason(ReasonCode::SEND_BAN)));
    t.n.request(SetChannel { channel: t.key.clone(), flags: ChannelFlags { ban: true, ..<_>::default() } });
    assert_eq!(t.call("ann", Add, "fay"), ApiResponse::Refused(Refusal::Reason(ReasonCode::BAN)));
    assert_eq!(t.members(), INITIAL);
}

#[test]
fn banned_user_cannot_be_added_by_a_user() {
    let mut t = Team::new();
    t.set_flags("eve", ChannelFlags { ban: true, ..<_>::default() });
    assert_eq!(t.call("ann", Add, "eve fay"), refused(ErrorCode::UserNotReachable));
    assert_eq!(t.members(), INITIAL);
}

#[test]
fn block_prevents_a_promotion_but_no_demotion() {
    let mut t = Team::new();
    t.n.request(BlockUsers { uid: "bob".into(), uids: uids("ann") });
    assert_eq!(t.call("ann", SetRole(Owner), "bob"), refused(ErrorCode::UserNotReachable));
    t.apply("ann", SetRole(Member), "bob");
    assert_eq!(t.call("ann", SetRole(Admin), "bob"), refused(ErrorCode::UserNotReachable));
    t.apply("", SetRole(Admin), "bob");
}

#[test]
fn ownership_is_not_given_to_a_banned_or_muted_member() {
    let mut t = Team::new();
    t.mute("cat");
    t.set_flags("dan", ChannelFlags { send_ban: true, ..<_>::default() });
    for (actor, uid) in [("ann", "cat"), ("ann", "dan"), ("", "cat")] {
        assert_eq!(t.call(actor, SetRole(Owner), uid), refused(ErrorCode::MemberRestricted));
    }
    assert_eq!(t.call("eve", SetRole(Owner), "cat"), refused(ChannelNotAccessible), "an outsider learns nothing");
    t.set_flags("eve", ChannelFlags { ban: true, ..<_>::default() });
    assert_eq!(t.call("ann", SetRole(Owner), "eve"), refused(MemberNotFound), "the ban of an outsider stays private");
    assert_eq!(t.members(), INITIAL);
}

#[test]
fn successor_is_neither_banned_nor_muted_if_possible() {
    let ban = ChannelFlags { ban: true, ..<_>::default() };
    for (banned, muted, removed, expected) in [
        ("bob", "", &["ann"][..], "bob2 cat1 dan0"),
        ("cat", "bob", &["ann"], "bob2 cat0 dan1"),
        // The owner is in the second command.
        ("bob", "", &["a1", "a2", "ann"], "bob2 cat1 dan0"),
        ("bob cat", "dan", &["ann"], "bob1 cat0 dan0"),
    ] {
        let mut t = Team::new();
        uids(banned).iter().for_each(|uid| t.set_flags(uid, ban));
        uids(muted).iter().for_each(|uid| t.mute(uid));
        assert_eq!(t.edit_list(ListChange::Remove, removed), expected);
    }
}

#[test]
fn higher_role_recalls_a_message_at_any_time() {
    let mut t = Team::new();
    t.apply("ann", SetRole(Admin), "dan");
    let denied = || refused(ErrorCode::EditNotAllowed);
    let ids = ["ann", "bob", "cat", "cat", ""].map(|uid| t.n.request(message(uid, (&t.key.id, 2))).message_id);
    let [by_owner, by_admin, by_member, by_leaver, by_system] = ids;
    for (actor, id) in [("bob", by_owner), ("dan", by_admin), ("cat", by_admin), ("ann", by_system)] {
        assert_eq!(t.update(actor, id, MessageChange::Recall), denied(), "{actor}");
    }
    let (request_id, payload) = ("1".into(), "new".into());
    let edit = MessageChange::Edit { expected_version: 0, expected_content_epoch: 0, request_id, payload };
    assert_eq!(t.update("ann", by_member, edit), denied());
    t.mute("dan");
    let response = t.update("dan", by_member, MessageChange::Recall);
    assert_eq!(response, ApiResponse::Refused(Refusal::Reason(ReasonCode::IN_BLACKLIST)));
    t.apply("cat", Remove, "cat");
    for (actor, id) in [("ann", by_admin), ("bob", by_member), ("ann", by_leaver)] {
        let response = t.update(actor, id, MessageChange::Recall);
        assert!(UpdatedMessage::from_response(response).is_some_and(|message| message.revision.is_recalled));
    }
}

#[test]
fn user_cannot_show_later_members_what_was_sent_under_a_hidden_history() {
    let show_all = || Update(GroupPatch { history: Some(HistoryVisibility::All), ..<_>::default() });
    for (actor, expected) in [("bob", &[4, 5, 6][..]), ("", &[1, 2, 3, 4, 5, 6])] {
        let mut t = Team::new();
        // The seqs 1, 2 and 6 are notices. The repetition finds the history open, and must not hide the second message.
        for _ in 0..2 {
            t.send("ann");
            t.apply(actor, show_all(), "");
        }
        t.send("ann");
        t.apply("bob", Add, "eve");
        let sync = MessageSync::new(Actor::from_login_uid("eve"));
        let page = t.n.request(MessageSync { channel_id: t.key.id.clone(), channel_type: 2, ..sync });
        assert_eq!(Vec::from_iter(page.messages.iter().map(|message| message.seq)), expected);
    }
}

#[test]
fn visitor_creates_no_group_and_sees_no_status() {
    let mut n = node();
    let refusal = ApiResponse::Refused(Refusal::Reason(ReasonCode::NOT_ALLOW_SEND));
    assert_eq!(n.call(create("v___vstr", "spam", "ann")), refusal);
    n.request(crate::directory::show_status("ann", wukong_core::api::OnlineVisibility::All));
    assert!(
        !n.request(ReadProfile { viewer: Actor::from_login_uid("v___vstr"), channel: key(("ann", 1)) }).is_reachable
    );
}

#[test]
fn profile_is_merged_durable_and_erased() {
    let mut n = node();
    let set = |name: Option<&str>, avatar: Option<&str>| {
        let patch = ProfilePatch { name: name.map(Text::from), avatar: avatar.map(Text::from), extra: None };
        SetUserProfile { uid: "ann".into(), patch, by_backend: false }
    };
    n.request(set(Some("Ann"), Some("old")));
    n.request(set(None, Some("")));
    assert!(matches!(n.call(set(Some("x".repeat(129).as_str()), None)), ApiResponse::Refused(Refusal::Invalid(_))));
    let mut n = n.crash_and_restart();
    let profile = n.request(ReadProfile { viewer: Actor::from_login_uid("bob"), channel: key(("ann", 1)) }).profile;
    assert_eq!((profile.name.as_str(), profile.avatar.as_str()), ("Ann", ""));
    erase(&mut n, &RowSubject::User("ann".into()));
    n.advance(SECOND);
    assert_eq!(row_count(&n, table::USER_PROFILE), 0);
}

pub fn team_with_listeners() -> Team {
    let (mut t, mut opt_in) = (Team::new(), BytesMut::new());
    wukong_proto::encode(&Frame::Event(HintTopic::Groups.enable_event(true)), 5, &mut opt_in).unwrap();
    for (conn, uid) in [(1, "cat"), (2, "dan"), (3, "eve")] {
        t.n.log_in(0, conn, uid);
        t.n.send_bytes(conn, &opt_in);
    }
    t
}

/// Returns the new hints of cat, dan and eve.
pub fn take_hints(n: &mut Node) -> [Vec<Hint>; 3] {
    n.advance(SECOND);
    let parse = |frame| if let Frame::Event(event) = frame { Hint::parse(&event) } else { None };
    [1, 2, 3].map(|conn| n.take_frames(conn).into_iter().filter_map(parse).map(|(.., hint)| hint).collect())
}

#[test]
fn hints_reach_members_and_the_removed_user() {
    let mut t = team_with_listeners();
    t.apply("bob", Remove, "dan");
    t.apply("bob", Update(GroupPatch::default()), "");
    let expected = [vec![Hint::MembersChanged, Hint::ChannelUpdated], vec![Hint::MembersChanged], vec![]];
    assert_eq!(take_hints(&mut t.n), expected);
}

#[test]
fn backend_changes_send_hints_while_the_group_has_an_owner() {
    let mut t = team_with_listeners();
    let mut count_hints = |change: fn(Vec<Text>) -> ListChange, names: &[&str]| {
        t.edit_list(change, names);
        take_hints(&mut t.n).map(|hints| hints.len())
    };
    assert_eq!(count_hints(ListChange::Remove, &["dan"]), [1, 1, 0]);
    assert_eq!(count_hints(ListChange::Add, &["eve"]), [1, 0, 1]);
    assert_eq!(count_hints(ListChange::Set, &["dan", "eve"]), [1, 1, 1]);
    assert_eq!(count_hints(ListChange::Add, &["cat"]), [0, 0, 0]);
}

#[test]
fn webhook_reports_each_effective_change_despite_a_crash() {
    let mut t = Team::on(node_with_feed(FeedKind::Members));
    t.n = t.n.crash_and_restart();
    let mut items = run_receiver(&mut t.n, 3, accept_all);
    (0..2).for_each(|_| t.apply("bob", Add, "cat eve"));
    items.extend(run_receiver(&mut t.n, 3, accept_all));
    let events = Vec::from_iter(items.into_iter().map(|item| match item {
        HookItem::Members(change) => (change.action, change.uids),
        other => panic!("unexpected item: {other:?}"),
    }));
    let expected =
        [(MemberAction::Created, "ann bob cat dan"), (MemberAction::MadeAdmin, "bob"), (MemberAction::Added, "eve")];
    assert_eq!(events, expected.map(|(action, names)| (action, uids(names))));
}

#[test]
fn deletion_sends_a_hint_if_the_group_has_an_owner() {
    for (member, count) in [("ann", 1), ("abe", 0)] {
        let mut t = team_with_listeners();
        t.edit_list(ListChange::Set, &[member, "cat"]);
        take_hints(&mut t.n);
        t.n.request(wukong_core::api::Disband { channel: t.key.clone() });
        assert_eq!(take_hints(&mut t.n), [vec![Hint::ChannelUpdated; count], vec![], vec![]]);
    }
}

#[test]
fn invitations_count_as_new_chats_of_their_actor() {
    let mut config = config(2);
    (config.user_limits.new_chats, config.user_limits.burst) = (10, 1);
    let mut t = Team::on(Node::new(config));
    t.n.request(create("bob", "large", &numbered(0..30)));
    assert_eq!(t.call("bob", Add, "eve"), refused(ErrorCode::TooManyInvitations));
    assert_eq!(t.n.call(create("bob", "next", &numbered(0..100))), refused(ErrorCode::TooManyInvitations));
    assert_eq!(t.members(), INITIAL);
    t.apply("bob", Update(GroupPatch::default()), "");
    t.apply("ann", Add, "fay");
    t.apply("", Add, "gus");
    t.n.idle_for_secs(3);
    t.apply("bob", Add, &numbered(30..60));
    assert_eq!(t.call("bob", Add, "eve"), refused(ErrorCode::TooManyInvitations));
}

#[test]
fn denied_admin_can_only_leave() {
    let mut t = Team::new();
    t.n.request(ChangeList { channel: t.key.clone(), list: ListKind::Denied, change: ListChange::Add(uids("bob")) });
    for (op, names) in [(Add, "eve"), (Remove, "cat"), (Update(GroupPatch::default()), "")] {
        assert_eq!(t.call("bob", op, names), ApiResponse::Refused(Refusal::Reason(ReasonCode::IN_BLACKLIST)));
    }
    t.apply("ann", Add, "eve");
    t.apply("bob", Remove, "bob");
}

fn set_profile(name: &str, avatar: &str) -> SetUserProfile {
    let patch = ProfilePatch { name: Some(name.into()), avatar: Some(avatar.into()), extra: None };
    SetUserProfile { uid: "ann".into(), patch, by_backend: false }
}

#[test]
fn send_ban_prevents_a_new_name_or_avatar() {
    let (mut n, banned) = (node(), ApiResponse::Refused(Refusal::Reason(ReasonCode::SEND_BAN)));
    n.request(set_profile("Ann", "https://host/a"));
    n.request(SetChannel { channel: key(("ann", 1)), flags: ChannelFlags { send_ban: true, ..<_>::default() } });
    assert_eq!(n.call(set_profile("Spam", "")), banned);
    let upload = CreateFile::new(ChannelLocator::new(Actor::from_login_uid("ann"), "", 0));
    let file = CreateFile { is_avatar: true, size: 1, daily_quota: 9, content_type: "image/png".into(), ..upload };
    assert_eq!(n.call(file), banned);
    n.request(set_profile("Ann", ""));
    n.request(SetUserProfile { by_backend: true, ..set_profile("Banned", "") });
}

#[test]
fn profile_rejects_scripts_and_control_characters() {
    let mut n = node();
    for (name, avatar) in [("A\nB", ""), ("", "javascript:x"), ("", " Data:x"), ("", "https://host/\n")] {
        assert!(matches!(n.call(set_profile(name, avatar)), ApiResponse::Refused(Refusal::Invalid(_))), "{avatar}");
    }
}

#[test]
fn avatar_path_may_contain_colons() {
    let mut n = node();
    for avatar in ["/a?t=1:2", "a/b:c", "a?t=1:2", "a#b:c", "https://host:1/a:b"] {
        n.request(set_profile("", avatar));
    }
    assert!(matches!(n.call(set_profile("", "javascript://a")), ApiResponse::Refused(Refusal::Invalid(_))));
}
