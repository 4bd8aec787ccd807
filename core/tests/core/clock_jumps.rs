//! Tests that the most recent conversation still sorts first when the wall clock jumps forward and is later set back.
//! The test runs with one shard and with several.

use crate::support::{Node, SECOND, START_WALL_MS, config};
use wukong_core::ShardConfig;
use wukong_core::api::{ApiRequest, ApiResponse, ConversationSync, SendRequest};
use wukong_proto::ReasonCode;

const HOUR_MS: u64 = 3_600_000;

/// Sends a message from `from` to Bob through the API, and advances the time by 100 ms.
fn send_to_bob(n: &mut Node, from: &str) {
    let send = SendRequest {
        from_uid: from.into(),
        channel_id: "bob".into(),
        channel_type: 1,
        payload: from.as_bytes().to_vec().into(),
        wait: true,
        ..SendRequest::default()
    };
    let ApiResponse::Sent(sent) = n.call(ApiRequest::Send(send.into())) else { panic!("expected a Sent response") };
    assert_eq!(sent.reason, ReasonCode::SUCCESS);
    n.advance(SECOND / 10);
}

fn conversation_ids(n: &mut Node, query: ConversationSync) -> Vec<String> {
    let query = ConversationSync { uid: "bob".into(), msg_count: 1, ..query };
    match n.call(query) {
        ApiResponse::Conversations(list) => list.iter().map(|c| c.channel_id.to_string()).collect(),
        other => panic!("{other:?}"),
    }
}

/// Sets the wall clock. If `restart` is true, also crashes and restarts the node.
fn set_clock(mut n: Node, wall_ms: u64, restart: bool) -> Node {
    n.now.wall.0 = wall_ms;
    if restart { n.crash_and_restart() } else { n }
}

#[test]
fn newest_conversation_stays_first_after_clock_is_set_back() {
    for (shards, restart) in [(1, false), (1, true), (4, false), (4, true)] {
        // A limit of 100 fits all conversations into the response. A limit of 3 forces the server to select the newest.
        for conversations_max in [100, 3] {
            let mut n = Node::new(ShardConfig { conversations_max, ..config(shards) });
            let mut senders = Vec::new();
            let send_and_check = |n: &mut Node, senders: &mut Vec<String>, prefix: &str| {
                for i in 0..6 {
                    senders.insert(0, format!("{prefix}{i}"));
                    send_to_bob(n, &senders[0]);
                    let expected = &senders[..senders.len().min(conversations_max as usize)];
                    assert_eq!(
                        conversation_ids(n, ConversationSync::default()),
                        expected,
                        "{shards} shards, restart: {restart}"
                    );
                }
            };
            send_and_check(&mut n, &mut senders, "right");
            n = set_clock(n, START_WALL_MS + HOUR_MS, restart);
            send_and_check(&mut n, &mut senders, "ahead");
            n = set_clock(n, START_WALL_MS + 60_000, restart);
            send_and_check(&mut n, &mut senders, "again");
            // An incremental sync with the client's version and seqs returns only conversations that have new messages.
            let mut phone = crate::incremental_sync::Phone::of("bob");
            assert!((0..10).any(|_| phone.sync(&mut n).is_empty()));
            for sender in ["ahead2", "right3"] {
                send_to_bob(&mut n, sender);
            }
            assert_eq!(conversation_ids(&mut n, phone.request()), ["right3", "ahead2"]);
        }
    }
}
