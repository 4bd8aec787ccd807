//! Users with more conversations than one answer holds, and with more rows than are read at once.

use crate::support::{Node, SECOND, WALL, config};
use std::collections::BTreeSet;
use wukong_core::api::{ApiAnswer, ApiRequest, Conversation, ConversationSync, CursorMove, ListChange, SendRequest};
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ChannelKey};
use wukong_core::pages::Pages;
use wukong_core::store::lists::List;
use wukong_core::{Input, ShardConfig, limits};
use wukong_proto::{Flags, ReasonCode};

const GROUP: u8 = 2;

/// The later a group is named, the earlier its row stands among those of a user.
fn name(i: usize) -> String {
    format!("g{:02}", 99 - i)
}

fn few(shards: u8, conversations_max: u32, rows: u32) -> ShardConfig {
    ShardConfig { conversations_max, pages: Pages { rows, ..Pages::default() }, ..config(shards) }
}

fn join(n: &mut Node, group: &str) {
    let (channel, change) = (ChannelKey { id: group.into(), kind: GROUP }, ListChange::Add(vec!["bob".into()]));
    assert_eq!(n.call(ApiRequest::ChangeList { channel, list: List::Members, change }), ApiAnswer::Done);
}

fn send(n: &mut Node, group: &str, with: SendRequest) {
    let to = SendRequest { channel_id: group.into(), channel_type: GROUP, payload: "x".into(), wait: true, ..with };
    let ApiAnswer::Sent(sent) = n.call(ApiRequest::Send(to.into())) else { panic!("not sent") };
    assert_eq!(sent.reason, ReasonCode::SUCCESS);
    // Ids follow the clock.
    n.pass(SECOND / 100);
}

/// Bob in `count` groups with a message each, the first one written to first.
fn groups(config: ShardConfig, count: usize) -> Node {
    let mut n = Node::new(config);
    (0..count).for_each(|i| join(&mut n, &name(i)));
    (0..count).for_each(|i| send(&mut n, &name(i), SendRequest::default()));
    n
}

fn ask(n: &mut Node, query: ConversationSync) -> Vec<Conversation> {
    match n.call(ApiRequest::ConversationSync(ConversationSync { uid: "bob".into(), ..query })) {
        ApiAnswer::Conversations(list) => list,
        other => panic!("{other:?}"),
    }
}

fn newest() -> ConversationSync {
    ConversationSync { msg_count: 2, ..ConversationSync::default() }
}

fn names(list: &[Conversation]) -> Vec<String> {
    list.iter().map(|c| c.channel_id.to_string()).collect()
}

fn channels(n: &mut Node) -> Vec<String> {
    match n.call(ApiRequest::ConversationChannels { uid: "bob".into() }) {
        ApiAnswer::Channels(list) => list.iter().map(|c| c.id.to_string()).collect(),
        other => panic!("{other:?}"),
    }
}

fn commands(n: &mut Node, limit: u32) -> Vec<(String, u64)> {
    match n.call(ApiRequest::CommandSync { uid: "bob".into(), limit }) {
        ApiAnswer::Commands(list, _) => list.into_iter().map(|(c, r)| (c.id.to_string(), r.seq)).collect(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_newest_conversations_always_come() {
    for (shards, page) in [(1, 2), (2, 3), (2, 5), (1, 100)] {
        let mut n = groups(few(shards, 4, page), 11);
        let expected: Vec<String> = (7..11).rev().map(name).collect();
        assert_eq!(names(&ask(&mut n, newest())), expected, "{shards} shards, pages of {page}");
        assert_eq!(BTreeSet::from_iter(channels(&mut n)), BTreeSet::from_iter(expected));
        // An old one that is written to comes back.
        send(&mut n, &name(0), SendRequest::default());
        assert_eq!(names(&ask(&mut n, newest()))[..2], [name(0), name(10)]);
    }
}

#[test]
fn pages_reach_all_conversations() {
    for (shards, page) in [(1, 2), (2, 3), (1, 100)] {
        let mut n = groups(few(shards, 4, page), 11);
        let mut all = Vec::new();
        for page in 1..=4 {
            all.extend(names(&ask(&mut n, ConversationSync { page, page_size: 3, ..newest() })));
        }
        assert_eq!(all, (0..11).rev().map(name).collect::<Vec<_>>());
        for page in [5, 6, 50_000, i64::MAX] {
            assert_eq!(ask(&mut n, ConversationSync { page, page_size: 3, ..newest() }), []);
        }
    }
}

#[test]
fn what_shows_nothing_takes_nobodys_place() {
    let mut n = groups(few(2, 4, 3), 11);
    // The newest but one is deleted; the last messages of the one before have a short life, of another one only the last.
    let delete = ApiRequest::MoveCursor {
        uid: "bob".into(),
        channel_id: name(9).as_str().into(),
        channel_type: GROUP,
        to: CursorMove::Delete,
    };
    assert_eq!(n.call(delete), ApiAnswer::Done);
    let short = SendRequest { expire: 1, ..SendRequest::default() };
    send(&mut n, &name(8), short.clone());
    send(&mut n, &name(8), short.clone());
    send(&mut n, &name(2), short);
    n.pass(3 * SECOND);
    let expected = [10, 7, 6, 5].map(name);
    assert_eq!(names(&ask(&mut n, newest())), expected);
    // With more messages asked for, the older ones of that channel count, and stand where they belong.
    let more = ConversationSync { msg_count: 3, ..newest() };
    assert_eq!(names(&ask(&mut n, more)), [10, 8, 7, 6].map(name));
    // What the client holds is not told again, and gives way.
    let last_seqs = vec![(name(10).as_str().into(), GROUP, 1), (name(7).as_str().into(), GROUP, 1)];
    assert_eq!(names(&ask(&mut n, ConversationSync { last_seqs, ..newest() })), [6, 5, 4, 3].map(name));
    let unread = ConversationSync { only_unread: true, ..newest() };
    assert_eq!(names(&ask(&mut n, unread.clone())), expected);
    let read = ApiRequest::MoveCursor {
        uid: "bob".into(),
        channel_id: name(7).as_str().into(),
        channel_type: GROUP,
        to: CursorMove::Clear,
    };
    assert_eq!(n.call(read), ApiAnswer::Done);
    assert_eq!(names(&ask(&mut n, unread)), [10, 6, 5, 4].map(name));
}

#[test]
fn ids_decide_when_the_calendar_goes_back() {
    let mut n = groups(few(1, 2, 2), 4);
    n.now.wall.0 = WALL - 3_600_000;
    send(&mut n, &name(1), SendRequest::default());
    assert_eq!(names(&ask(&mut n, newest())), [1, 3].map(name));
}

#[test]
fn the_first_message_after_a_pause_is_the_newest() {
    // Each shard has ids left from before the pause.
    let mut n = groups(few(4, 4, 3), 11);
    for i in [0, 5, 3, 8, 1] {
        n.pass(60 * SECOND);
        send(&mut n, &name(i), SendRequest::default());
        assert_eq!(names(&ask(&mut n, newest()))[0], name(i));
    }
}

#[test]
fn looking_at_channels_wakes_none() {
    let n = groups(few(1, 3, 4), 40);
    let mut n = n.crash();
    n.idle(80);
    let count = |n: &Node| n.shards[0].as_ref().unwrap().view().counters().channels_activated;
    let (before, loads) = (count(&n), n.shards[0].as_ref().unwrap().view().counters().loads);
    assert_eq!(names(&ask(&mut n, newest())), [39, 38, 37].map(name));
    assert_eq!(count(&n), before, "settled channels are read from disk");
    // Channels of one page are looked at together, whatever their number.
    let loads = n.shards[0].as_ref().unwrap().view().counters().loads - loads;
    assert!(loads <= 3 * 10 + 3, "{loads} loads for ten pages");
}

#[test]
fn one_channel_that_cannot_be_read_fails_the_call() {
    let mut n = groups(few(1, 3, 2), 6).crash();
    n.idle(80);
    let old = ChannelKey { id: name(0).as_str().into(), kind: GROUP };
    let slot = wukong_core::ids::slot_of(&old.id, n.config.slots);
    n.unreadable = Some((wukong_core::store::Family::Raft, wukong_core::store::keys::head(slot, &old).to_vec()));
    let answer = n.call(ApiRequest::ConversationSync(ConversationSync { uid: "bob".into(), ..newest() }));
    assert!(matches!(answer, ApiAnswer::Refused(_)), "{answer:?}");
}

#[test]
fn commands_of_all_channels_are_handed_out_the_oldest_first() {
    for (shards, page) in [(1, 2), (2, 3), (2, 100)] {
        let mut n = Node::new(few(shards, 4, page));
        (0..11).for_each(|i| join(&mut n, &name(i)));
        let command = SendRequest { flags: Flags::SYNC_ONCE, ..SendRequest::default() };
        // One channel is busy, and the others wait only for what is older than theirs.
        for i in [0, 10, 0, 0, 5, 0, 1, 0] {
            send(&mut n, &name(i), command.clone());
        }
        let all = [(0, 1), (10, 1), (0, 2), (0, 3), (5, 1), (0, 4), (1, 1), (0, 5)];
        let told =
            |of: &[(usize, u64)]| of.iter().map(|(i, s)| (format!("{}____cmd", name(*i)), *s)).collect::<Vec<_>>();
        assert_eq!(commands(&mut n, 0), told(&all), "{shards} shards, pages of {page}");
        for part in all.chunks(3) {
            assert_eq!(commands(&mut n, 3), told(part), "until they are acknowledged");
            assert_eq!(commands(&mut n, 3), told(part));
            assert_eq!(n.call(ApiRequest::CommandAck { uid: "bob".into() }), ApiAnswer::Done);
        }
        assert_eq!(commands(&mut n, 0), []);
    }
}

fn seqs(n: &mut Node, limit: u32) -> Vec<u64> {
    commands(n, limit).into_iter().map(|(_, seq)| seq).collect()
}

/// Three commands wait for Bob. A sync for the first of them overtakes this call.
fn overtaken(request: ApiRequest) -> Node {
    let mut n = Node::new(config(1));
    join(&mut n, "team");
    (0..3).for_each(|_| send(&mut n, "team", SendRequest { flags: Flags::SYNC_ONCE, ..SendRequest::default() }));
    n.hold_loads = true;
    n.input(0, Input::Call { call: CallId(7), request });
    let slow = std::mem::take(&mut n.loads);
    n.hold_loads = false;
    assert_eq!(seqs(&mut n, 1), [1]);

    // Past the deadlines of the earlier calls, when what is not needed any more is forgotten.
    n.pass(limits::CALL.as_nanos() as u64 - SECOND / 200);
    n.loads = slow;
    n.run();
    n
}

#[test]
fn a_sync_that_was_overtaken_is_answered_and_records_nothing() {
    let mut n = overtaken(ApiRequest::CommandSync { uid: "bob".into(), limit: 0 });
    assert!(matches!(n.answers.pop(), Some(ApiAnswer::Commands(all, _)) if all.len() == 3));
    assert_eq!(n.call(ApiRequest::CommandAck { uid: "bob".into() }), ApiAnswer::Done);
    assert_eq!(seqs(&mut n, 0), [2, 3]);
}

#[test]
fn an_acknowledgement_does_not_count_for_a_later_sync() {
    let mut n = overtaken(ApiRequest::CommandAck { uid: "bob".into() });
    assert_eq!(n.answers.pop(), Some(ApiAnswer::Refused(Refusal::Busy)));
    assert_eq!(seqs(&mut n, 0), [1, 2, 3]);
}

#[test]
fn system_accounts_are_read_to_the_last() {
    let mut n = Node::new(few(2, 4, 3));
    let uids: Vec<wukong_proto::Text> = (0..10).map(|i| format!("helper{i}").as_str().into()).collect();
    assert_eq!(n.call(ApiRequest::ChangeSystemUids { uids: uids.clone(), add: true }), ApiAnswer::Done);
    assert_eq!(n.call(ApiRequest::SystemUids), ApiAnswer::Uids(uids.clone()));
    let mut n = n.crash();
    assert_eq!(n.call(ApiRequest::SystemUids), ApiAnswer::Uids(uids));
}
