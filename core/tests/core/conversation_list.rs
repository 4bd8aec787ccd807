//! Tests the paged conversation list, the activation of conversations, and the binding of command channels.

use crate::receipts::{Chat, change_members, erase, key, message, move_cursor, node, row_count, send};
use crate::support::{Node, SECOND};
use wukong_core::api::retention::RowSubject;
use wukong_core::api::{
    ActivateConversation, BindCommands, CommandAck, CommandSync, ConversationPage, CursorMove, ListChange,
    ListConversations, RetryConversations, SendRequest,
};
use wukong_core::limits;
use wukong_core::store::keys::table;
use wukong_proto::Flags;

/// Returns bob's conversations as `id:unread`, followed by the ended ones as `-id`. All page sizes must agree.
fn list(n: &mut Node) -> String {
    let lists = [1, 2, 3, 0].map(|limit| {
        let (mut items, mut deletes, mut after) = (Vec::new(), Vec::new(), None);
        loop {
            let page = n.request(ListConversations { uid: "bob".into(), after, limit });
            items.extend(page.conversations.iter().map(|item| format!("{}:{}", item.channel.id, item.unread)));
            deletes.extend(page.deletes.iter().map(|channel| format!("-{}", channel.id)));
            after = page.next;
            if after.is_none() {
                return [items, deletes].concat().join(" ");
            }
        }
    });
    assert!(lists.iter().all(|list| *list == lists[0]), "{lists:?}");
    lists[0].clone()
}

fn activate(n: &mut Node, (id, channel_type): Chat<'_>) {
    n.advance(SECOND);
    n.request(ActivateConversation { uid: "bob".into(), channel_id: id.into(), channel_type });
}

fn bind(n: &mut Node, (id, channel_type): Chat<'_>, bind: bool) {
    n.request(BindCommands { uid: "bob".into(), channel_id: id.into(), channel_type, bind });
}

fn send_command(n: &mut Node, chat: Chat<'_>) {
    send(n, SendRequest { flags: Flags::SYNC_ONCE, ..message("ann", chat) });
}

fn command_seqs(n: &mut Node) -> Vec<u64> {
    n.request(CommandSync { uid: "bob".into(), limit: 0, device: None })
        .commands
        .iter()
        .map(|(_, record)| record.seq)
        .collect()
}

#[test]
fn list_is_ordered_by_activation_and_reports_ended_memberships() {
    let mut n = node();
    for id in ["a", "b", "c", "d", "e", "f"] {
        change_members(&mut n, (id, 2), ListChange::Add, &["ann", "bob"]);
    }
    ["e", "a", "a", "c", "d", "f"].into_iter().for_each(|id| send(&mut n, message("ann", (id, 2))));
    send(&mut n, message("bob", ("c", 2)));
    assert_eq!(list(&mut n), "a:2 c:0 d:1 e:1 f:1");
    change_members(&mut n, ("d", 2), ListChange::Remove, &["bob"]);
    [("b", 2), ("zoe", 1), ("e", 2), ("d", 2), ("foreign", 2)].into_iter().for_each(|chat| activate(&mut n, chat));
    send(&mut n, message("zoe", ("bob", 1)));
    move_cursor(&mut n, "bob", ("e", 2), CursorMove::Clear);
    let mut n = n.crash_and_restart();
    assert_eq!(list(&mut n), "e:0 zoe:1 b:0 a:2 c:0 f:1 -d");
    move_cursor(&mut n, "bob", ("e", 2), CursorMove::Delete);
    assert_eq!(list(&mut n), "zoe:1 b:0 a:2 c:0 f:1 -d");
    let receipts = row_count(&n, table::RECEIPT) as u32;
    assert_eq!(erase(&mut n, &RowSubject::User("bob".into())), receipts + 2, "zoe and b are activated");
    assert_eq!(erase(&mut n, &RowSubject::User("bob".into())), 0);
    assert_eq!(list(&mut n), "zoe:1");
}

#[test]
fn conversations_beyond_size_limit_are_unresolved_and_can_be_retried() {
    let mut n = node();
    let fitting = ConversationPage::BYTES_MAX / limits::PAYLOAD_MAX;
    for sender in 0..fitting + 2 {
        let payload = vec![b'x'; limits::PAYLOAD_MAX].into();
        send(&mut n, SendRequest { payload, ..message(&format!("u{sender}"), ("bob", 1)) });
    }
    let page = n.request(ListConversations { uid: "bob".into(), ..ListConversations::default() });
    assert_eq!((page.conversations.len(), page.unresolved.len()), (fitting, 2));
    let channels = [&page.unresolved[..], &page.unresolved, &[key(("unknown", 2))]].concat();
    let retry = n.request(RetryConversations { uid: "bob".into(), channels });
    assert_eq!(retry.conversations.into_iter().map(|item| item.channel).collect::<Vec<_>>(), page.unresolved);
    assert_eq!(retry.deletes, [key(("unknown", 2))]);
}

#[test]
fn unbound_channel_is_skipped_until_it_is_bound_again() {
    let (mut n, group) = (node(), ("g", 2));
    change_members(&mut n, group, ListChange::Add, &["ann", "bob"]);
    send_command(&mut n, group);
    bind(&mut n, group, true);
    assert_eq!(command_seqs(&mut n), [1], "a binding must not drop pending commands");
    bind(&mut n, group, false);
    n.request(CommandAck { uid: "bob".into(), device: None });
    send_command(&mut n, group);
    assert!(command_seqs(&mut n).is_empty());
    bind(&mut n, group, true);
    send_command(&mut n, group);
    assert_eq!(command_seqs(&mut n), [3]);
}

#[test]
fn binding_needs_no_membership_but_grants_no_access() {
    let (mut n, private, public) = (node(), ("g", 2), ("news", 6));
    change_members(&mut n, private, ListChange::Add, &["ann"]);
    send_command(&mut n, public);
    for chat in [private, public] {
        bind(&mut n, chat, true);
        send_command(&mut n, chat);
    }
    assert_eq!(command_seqs(&mut n), [2]);
    assert_eq!(erase(&mut n, &RowSubject::User("bob".into())), 2);
    assert_eq!(row_count(&n, table::COMMAND_CURSOR), 1, "only ann's cursor may remain");
}
