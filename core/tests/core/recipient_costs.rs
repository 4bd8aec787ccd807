//! Tests that the typing commands and the expiring messages of an untrusted sender do not raise the costs of a
//! recipient's requests.

use crate::receipts::{Chat, change_members, message, send};
use crate::support::{Node, SECOND, config};
use wukong_core::ShardConfig;
use wukong_core::api::{CommandSync, ConversationSync, CountUnread, ListChange, SendRequest};
use wukong_core::config::{AccessRules, UserLimits};
use wukong_core::store::Family;
use wukong_proto::{Flags, ReasonCode, Send};
use wukong_testkit::{encode_to_bytes, plain_send};

/// The chats in which Eve reaches Bob.
const CHATS: [Chat<'static>; 2] = [("bob", 1), ("g", 2)];

fn node() -> Node {
    let access = AccessRules::new(true);
    let mut n = Node::new(ShardConfig { access, user_limits: UserLimits::STRICT, ..config(2) });
    change_members(&mut n, CHATS[1], ListChange::Add, &["bob", "eve"]);
    n
}

fn send_many(n: &mut Node, chat: Chat<'_>, count: usize, expire: u32) {
    for _ in 0..count {
        send(n, SendRequest { flags: Flags::RED_DOT, check: true, expire, ..message("eve", chat) });
    }
}

/// Returns the result of `read`, and the number of its queries.
fn count_queries<T>(n: &mut Node, read: impl FnOnce(&mut Node) -> T) -> (T, u64) {
    let before = n.queries;
    (read(n), n.queries - before)
}

fn badge(n: &mut Node) -> u64 {
    n.request(CountUnread { uid: "bob".into(), include_muted: true }).unread
}

/// Returns the seq of the newest message and the unread count of each of Bob's conversations.
fn full_sync(n: &mut Node) -> Vec<(u64, u64)> {
    let list = n.request(ConversationSync { uid: "bob".into(), msg_count: 1, ..ConversationSync::default() });
    list.iter().map(|conversation| (conversation.recents[0].seq, conversation.unread)).collect()
}

#[test]
fn typing_command_is_delivered_but_never_stored() {
    let mut n = node();
    n.log_in(0, 1, "eve");
    n.log_in(1, 2, "bob");
    for (id, channel_type) in CHATS {
        for flags in [Flags::SYNC_ONCE, Flags::RED_DOT] {
            let typing = plain_send(id, "", r#"{"type":99,"cmd":"typing"}"#);
            n.send_bytes(1, &encode_to_bytes(Send { channel_type, flags, ..typing }));
            assert!(matches!(n.take_acks(1)[..], [(ReasonCode::SUCCESS, 0, _)]));
            assert_eq!(n.take_recvs(2), [(0, false)]);
        }
    }
    assert_eq!(n.disk.0.keys().filter(|(family, _)| *family == Family::Log).count(), 0);
    assert!(n.request(CommandSync { uid: "bob".into(), limit: 0, device: None }).commands.is_empty());
    assert_eq!((badge(&mut n), full_sync(&mut n)), (0, vec![]));
}

#[test]
fn unread_count_stays_cached_until_a_message_expires() {
    for chat in CHATS {
        let mut n = node();
        [0, 60, 30].into_iter().for_each(|expire| send_many(&mut n, chat, 1, expire));
        for expected in [3, 2, 1] {
            assert_eq!(badge(&mut n), expected);
            n.advance(SECOND);
            assert_eq!(count_queries(&mut n, badge), (expected, 0), "{chat:?}");
            n.advance(30 * SECOND);
        }
    }
}

#[test]
fn cost_of_an_unread_count_does_not_grow_with_the_expiring_messages() {
    for chat in CHATS {
        let mut n = node();
        let [few, many] = [300, 1_900].map(|count| {
            send_many(&mut n, chat, count, 86_400);
            full_sync(&mut n);
            count_queries(&mut n, full_sync)
        });
        assert_eq!((few.0, many.0), (vec![(300, 300)], vec![(2_200, 2_200)]));
        assert_eq!(few.1, many.1, "{chat:?}");
    }
}

#[test]
fn expired_messages_are_skipped_only_once() {
    for chat in CHATS {
        let mut n = node();
        send_many(&mut n, chat, 1, 0);
        let [few, many] = [300, 1_500].map(|count| {
            send_many(&mut n, chat, count, 1);
            n.advance(2 * SECOND);
            assert_eq!(full_sync(&mut n), [(1, 1)]);
            count_queries(&mut n, full_sync)
        });
        assert_eq!(few, many, "{chat:?}");
        assert_eq!(many.0, [(1, 1)]);
    }
}
