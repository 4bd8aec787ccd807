//! Tests the restrictions on the changes that users make themselves.

use super::*;
use std::time::Duration;
use wukong_core::api::hooks::HookResult;
use wukong_core::api::{AuthorRule, ChangeList, ListChange, SetChannel};
use wukong_core::config::{ChannelTypes, Interceptor};
use wukong_core::ids::{ChannelKey, Receiver};
use wukong_core::store::lists::{ChannelFlags, ListKind};
use wukong_proto::ReasonCode;

fn by_user(request: UpdateMessage) -> UpdateMessage {
    UpdateMessage { author_rule: Some(AuthorRule { window_ms: 1_000_000 }), ..request }
}

/// Sends a message with the permission checks of Alice, who may therefore edit it. Returns its id.
fn send_as_user(n: &mut Node) -> i64 {
    n.request(SendRequest { check: true, ..message("own") }).message_id
}

#[test]
fn user_may_recall_but_not_edit_content_of_the_backend() {
    let mut n = Node::new(config(2));
    let (sent, edited) = (n.request(message("notice")).message_id, send_as_user(&mut n));
    n.request(edit(edited, 0, "moderated"));
    let mut n = n.crash_and_restart();
    for (id, version) in [(sent, 0), (edited, 1)] {
        assert_eq!(n.call(by_user(edit(id, version, "a"))), refused(ErrorCode::EditNotAllowed));
        assert!(n.request(by_user(recall(id))).revision.is_recalled);
    }
}

#[test]
fn user_changes_only_own_messages_within_window() {
    let mut n = Node::new(config(2));
    let id = send_as_user(&mut n);
    // The edit must load the evicted channel again.
    n.idle_for_secs(900);
    assert_eq!(n.channel_count(), 0);
    let result = n.request(by_user(edit(id, 0, "a")));
    n.idle_for_secs(101);
    for request in [edit(id, 1, "b"), recall(id)].map(by_user) {
        let foreign = UpdateMessage { locator: chat("bob"), ..request.clone() };
        assert_eq!(n.call(foreign), refused(ErrorCode::EditNotAllowed));
        assert_eq!(n.call(request), refused(ErrorCode::EditWindowExpired));
    }
    assert_eq!(n.request(by_user(edit(id, 0, "a"))), result, "a retry must succeed after the window");
    assert_eq!(n.history("bob", "alice"), [(1, "a".into())]);
}

#[test]
fn user_who_may_not_send_may_not_edit_but_may_recall() {
    let user = |uid: &str| ChannelKey { id: uid.into(), kind: 1 };
    let flags =
        |ban| SetChannel { channel: user("alice"), flags: ChannelFlags { ban, send_ban: !ban, ..Default::default() } };
    let deny =
        ChangeList { channel: user("bob"), list: ListKind::Denied, change: ListChange::Add(vec!["alice".into()]) };
    for (restriction, reason) in [
        (ApiRequest::from(flags(true)), ReasonCode::BAN),
        (flags(false).into(), ReasonCode::SEND_BAN),
        (deny.into(), ReasonCode::IN_BLACKLIST),
    ] {
        let mut n = Node::new(config(3));
        let id = send_as_user(&mut n);
        n.request(by_user(edit(id, 0, "a")));
        assert_eq!(n.call(restriction), ApiResponse::Done);
        assert_eq!(n.call(by_user(edit(id, 1, "b"))), ApiResponse::Refused(Refusal::Reason(reason)));
        assert_eq!(n.request(edit(id, 1, "by the backend")).revision.version, 2);
        assert!(n.request(by_user(recall(id))).revision.is_recalled);
    }
}

#[test]
fn interceptor_rejects_or_rewrites_edit_of_user() {
    let (mut config, timeout, fail_open) = (config(1), Duration::from_secs(1), ChannelTypes::Only(Vec::new()));
    let (receiver, channel_types) = (Receiver::BEFORE_SEND, ChannelTypes::ALL);
    config.hooks.interceptors =
        vec![Interceptor { receiver, timeout, concurrency: 8, channel_types, fail_open, checks_trusted: false }];
    let mut n = Node::new(config);
    start(&mut n, SendRequest { check: true, ..message("own") });
    let (shard, id, _) = n.hook_calls.pop_front().expect("the interceptor must be called");
    n.feed_and_run(shard, Input::HookCompleted { id, result: HookResult::Allowed(None) });
    let Some(ApiResponse::Sent(sent)) = n.responses.pop() else { panic!("the message must be sent") };
    let request = by_user(edit(sent.message_id, 0, "rude"));
    n.log_in(0, 1, "bob");
    let verdicts = [HookResult::Denied(ReasonCode::NOT_ALLOW_SEND), HookResult::Allowed(Some("****".into()))];
    let [denied, allowed] = verdicts.map(|result| {
        start(&mut n, request.clone());
        let (shard, id, call) = n.hook_calls.pop_front().expect("the interceptor must be called");
        assert!(format!("{call:?}").contains("rude"), "{call:?}");
        n.feed_and_run(shard, Input::HookCompleted { id, result });
        n.responses.pop().expect("the call must end")
    });
    assert_eq!(denied, ApiResponse::Refused(Refusal::Reason(ReasonCode::NOT_ALLOW_SEND)));
    assert_eq!(n.call(request), allowed, "a retry must not call the interceptor");
    assert_eq!(n.history("bob", "alice"), [(1, "****".into())]);
    assert_eq!(n.take_frames(1), [], "the check must not be delivered as a message");
}

#[test]
fn only_backend_and_system_accounts_write_system_messages_in_strict_mode() {
    const NOTICE: &str = r#"{"type":1000}"#;
    let mut config = config(2);
    config.access = wukong_core::config::AccessRules::new(true);
    let mut n = Node::new(config);
    n.log_in(1, 1, "alice");
    n.send(1, "bob", "text", r#"{"type":1}"#);
    let id = n.take_acks(1)[0].2;
    assert_eq!(n.request(message(NOTICE)).reason, ReasonCode::SUCCESS);
    let refusal = ApiResponse::Refused(Refusal::Reason(ReasonCode::NOT_ALLOW_SEND));
    for (add, reason) in [(false, ReasonCode::NOT_ALLOW_SEND), (true, ReasonCode::SUCCESS)] {
        n.request(wukong_core::api::ChangeSystemUids { uids: vec!["alice".into()], add });
        n.send(1, "bob", "notice", NOTICE);
        assert_eq!(n.take_acks(1)[0].0, reason);
        assert_eq!(
            n.request(SendRequest { check: true, client_msg_no: "api".into(), ..message(NOTICE) }).reason,
            reason
        );
        let response = n.call(by_user(edit(id, 0, NOTICE)));
        assert!(if add { matches!(response, ApiResponse::Updated(_)) } else { response == refusal }, "{response:?}");
    }
}
