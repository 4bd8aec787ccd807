//! A clock that was wrong and is set right: what came last stays the newest, whichever shard it went through.

use crate::support::{Node, SECOND, WALL, config};
use wukong_core::ShardConfig;
use wukong_core::api::{ApiAnswer, ApiRequest, ConversationSync, SendRequest};
use wukong_proto::ReasonCode;

const HOUR_MS: u64 = 3_600_000;

/// Writes to bob as `from`, by way of the shard of their channel.
fn write(n: &mut Node, from: &str) {
    let to = SendRequest {
        from_uid: from.into(),
        channel_id: "bob".into(),
        channel_type: 1,
        payload: from.as_bytes().to_vec().into(),
        wait: true,
        ..SendRequest::default()
    };
    let ApiAnswer::Sent(sent) = n.call(ApiRequest::Send(to.into())) else { panic!("not sent") };
    assert_eq!(sent.reason, ReasonCode::SUCCESS);
    n.pass(SECOND / 10);
}

fn listed(n: &mut Node, query: ConversationSync) -> Vec<String> {
    let query = ConversationSync { uid: "bob".into(), msg_count: 1, ..query };
    match n.call(ApiRequest::ConversationSync(query)) {
        ApiAnswer::Conversations(list) => list.iter().map(|c| c.channel_id.to_string()).collect(),
        other => panic!("{other:?}"),
    }
}

/// The same process goes on, or another one starts.
fn set_clock(mut n: Node, wall_ms: u64, restart: bool) -> Node {
    n.now.wall.0 = wall_ms;
    if restart { n.crash() } else { n }
}

#[test]
fn the_newest_chat_is_first_after_the_clock_was_ahead() {
    for (shards, restart) in [(1, false), (1, true), (4, false), (4, true)] {
        // An answer that holds all, and one that has to choose.
        for conversations_max in [100, 3] {
            let mut n = Node::new(ShardConfig { conversations_max, ..config(shards) });
            let mut people = Vec::new();
            let round = |n: &mut Node, people: &mut Vec<String>, name: &str| {
                for i in 0..6 {
                    people.insert(0, format!("{name}{i}"));
                    write(n, &people[0]);
                    let expected = &people[..people.len().min(conversations_max as usize)];
                    assert_eq!(listed(n, ConversationSync::default()), expected, "{shards} shards, restart: {restart}");
                }
            };
            round(&mut n, &mut people, "right");
            n = set_clock(n, WALL + HOUR_MS, restart);
            round(&mut n, &mut people, "ahead");
            n = set_clock(n, WALL + 60_000, restart);
            round(&mut n, &mut people, "again");
            // A client that holds all of that is told what is new, by its version and by its seqs.
            let last_seqs: Vec<_> = people.iter().map(|p| (p.as_str().into(), 1, 1)).collect();
            let version = ((WALL + HOUR_MS) * 1_000_000) as i64;
            assert_eq!(
                listed(&mut n, ConversationSync { version, last_seqs: last_seqs.clone(), ..Default::default() }),
                [""; 0]
            );
            for old in ["ahead2", "right3"] {
                write(&mut n, old);
            }
            let lacks = ConversationSync { version, last_seqs, ..Default::default() };
            assert_eq!(listed(&mut n, lacks), ["right3", "ahead2"]);
        }
    }
}
