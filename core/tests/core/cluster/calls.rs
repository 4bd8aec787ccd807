//! Calls are handed to any node, and are answered once, whatever becomes of the leader of their slot.

use super::{Cluster, TICK, plant};
use crate::support::SECOND;
use wukong_core::Input;
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange, MessageSync, SendRequest};
use wukong_core::counters::Counters;
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ChannelKey};
use wukong_core::mutants::Mutant;
use wukong_core::store::lists::List;
use wukong_proto::{ReasonCode, Text};

fn team() -> ChannelKey {
    ChannelKey { id: Text::from("team"), kind: 2 }
}

fn add(uids: Vec<Text>) -> ApiRequest {
    ApiRequest::ChangeList { channel: team(), list: List::Members, change: ListChange::Add(uids) }
}

pub fn send(no: &str, payload: &str) -> ApiRequest {
    ApiRequest::Send(Box::new(SendRequest {
        from_uid: Text::from("alice"),
        channel_id: Text::from("bob"),
        channel_type: 1,
        client_msg_no: Text::from(no),
        payload: payload.to_owned().into(),
        wait: true,
        ..SendRequest::default()
    }))
}

fn is_stored(answer: &ApiAnswer) -> bool {
    matches!(answer, ApiAnswer::Sent(sent) if sent.reason == ReasonCode::SUCCESS)
}

/// To the first shard, whatever its home is.
fn begin(c: &mut Cluster, n: usize, request: ApiRequest) {
    c.node(n).input(0, Input::Call { call: CallId(1), request });
}

fn answers(c: &mut Cluster, n: usize, count: usize) -> Vec<ApiAnswer> {
    for _ in 0..11 * SECOND / TICK {
        c.run();
        if c.node(n).answers.len() >= count {
            break;
        }
        c.pass(TICK);
    }
    assert_eq!(c.node(n).answers.len(), count);
    std::mem::take(&mut c.node(n).answers)
}

fn call(c: &mut Cluster, n: usize, request: ApiRequest) -> ApiAnswer {
    begin(c, n, request);
    answers(c, n, 1).remove(0)
}

fn count(c: &Cluster, of: fn(&Counters) -> u64) -> u64 {
    c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()).map(|s| of(s.view().counters())).sum()
}

/// Three nodes with one slot: its leader, and another node.
fn led(mutant: Option<Mutant>) -> (Cluster, usize, usize) {
    let mut c = Cluster::with(3, 1, |config| plant(config, mutant));
    c.pass(5 * SECOND);
    let leader = c.gateway();
    (c, leader, (leader + 1) % 3)
}

#[test]
fn every_new_member_has_the_conversation_at_every_node_after_one_forward() {
    let mut c = Cluster::new(3, 4);
    c.pass(5 * SECOND);
    let uids: Vec<Text> = (0..30).map(|i| Text::from(format!("user{i}"))).collect();
    assert_eq!(call(&mut c, 1, add(uids.clone())), ApiAnswer::Done);
    let before = count(&c, |n| n.calls_forwarded);
    for (uid, n) in uids.iter().flat_map(|uid| (0..3).map(move |n| (uid, n))) {
        let channels = call(&mut c, n, ApiRequest::ConversationChannels { uid: uid.clone() });
        assert_eq!(channels, ApiAnswer::Channels(vec![team()]), "{uid} at node {n}");
    }
    assert_eq!(count(&c, |n| n.calls_forwarded) - before, 60, "two of three nodes do not lead");
    assert_eq!(call(&mut c, 2, ApiRequest::OnlineStatus { uids }), ApiAnswer::Online(Vec::new()));
    assert_eq!(count(&c, |n| n.questions_repeated), 0);
    for shard in c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()) {
        let open = shard.view().under_way();
        assert!(!open.iter().any(|(what, _)| what.contains("questions")), "{open:?}");
    }
}

#[test]
fn only_what_is_safe_is_asked_of_the_next_leader_and_in_its_order() {
    lost_leader(None);
}

fn lost_leader(mutant: Option<Mutant>) {
    for dies in [true, false] {
        let (mut c, leader, edge) = led(mutant);
        assert!(is_stored(&call(&mut c, edge, send("0", "first"))));
        c.freeze(leader);
        for request in [send("1", "second"), send("", "in doubt"), ApiRequest::ReadChannel { channel: team() }] {
            begin(&mut c, edge, request);
        }
        c.pass(TICK);
        if dies {
            c.crash(leader);
        }
        begin(&mut c, edge, send("2", "third"));
        let all = answers(&mut c, edge, 4);
        assert_eq!(all.iter().filter(|answer| is_stored(answer)).count(), 2, "{all:?}");
        assert!(
            all.contains(&ApiAnswer::Channel(None)) && all.contains(&ApiAnswer::Refused(Refusal::Timeout)),
            "{all:?}"
        );
        c.pass(SECOND);
        let payloads: Vec<String> = c.log(edge).into_iter().map(|(.., payload)| payload).collect();
        assert_eq!(payloads, ["first", "second", "third"]);
    }
}

#[test]
fn a_command_to_a_list_outlives_its_leader() {
    let (mut c, leader, edge) = led(None);
    let command = SendRequest {
        subscribers: vec!["ann".into(), "bob".into()],
        flags: wukong_proto::Flags::SYNC_ONCE,
        client_msg_no: "1".into(),
        payload: "ring".into(),
        wait: true,
        ..SendRequest::default()
    };
    // It is stored, and the answer dies with the leader.
    c.delayed.insert((leader, edge));
    begin(&mut c, edge, ApiRequest::Send(Box::new(command)));
    c.pass(SECOND / 2);
    assert_eq!((c.log(leader).len(), c.node(edge).answers.len()), (1, 0));
    c.crash(leader);
    c.delayed.clear();
    assert!(is_stored(&answers(&mut c, edge, 1)[0]));
    c.pass(SECOND);
    assert_eq!(c.log(edge).len(), 1);
}

#[test]
fn a_leader_that_stood_still_does_not_answer_by_old_rows() {
    read_at_a_former_leader(None);
}

fn read_at_a_former_leader(mutant: Option<Mutant>) {
    let (mut c, leader, edge) = led(mutant);
    // Its clock stands still with it, so it wakes in the belief that it leads.
    c.freeze(leader);
    let asleep = c.nodes[leader].take();
    c.pass(5 * SECOND);
    assert_eq!(call(&mut c, edge, add(vec![Text::from("alice")])), ApiAnswer::Done);
    c.nodes[leader] = asleep;
    let answer = call(&mut c, leader, ApiRequest::ReadChannel { channel: team() });
    assert!(matches!(answer, ApiAnswer::Refused(Refusal::Busy | Refusal::Timeout)), "{answer:?}");
}

#[test]
fn a_write_that_a_stopping_leader_declines_waits_for_the_next_one() {
    declined_write(None);
}

fn declined_write(mutant: Option<Mutant>) {
    let (mut c, leader, edge) = led(mutant);
    c.tell(leader, &Input::Stop);
    begin(&mut c, edge, send("", "once"));
    c.pass(4 * TICK);
    assert_eq!(count(&c, |n| n.questions_without_leader + n.questions_moved), 1);
    c.crash(leader);
    assert!(is_stored(&answers(&mut c, edge, 1)[0]));
    c.pass(SECOND);
    assert_eq!(c.log(edge).len(), 1);
}

#[test]
fn more_long_calls_and_answers_than_a_link_holds_are_refused_and_the_link_stays() {
    let (mut c, _, other) = led(None);
    let (links, long) = (c.links, send("long", &"x".repeat(700_000)));
    assert!(is_stored(&call(&mut c, other, long.clone())));
    let sync =
        MessageSync { login_uid: "alice".into(), channel_id: "bob".into(), channel_type: 1, ..MessageSync::default() };
    let ApiRequest::Send(mut invalid) = long else { unreachable!() };
    invalid.channel_type = 0;
    for request in [ApiRequest::MessageSync(sync), ApiRequest::Send(invalid)] {
        let served = call(&mut c, other, request.clone());
        (0..450).for_each(|_| begin(&mut c, other, request.clone()));
        assert!(c.node(other).resets.is_empty());
        let all = answers(&mut c, other, 450);
        let count = |which: &ApiAnswer| all.iter().filter(|answer| *answer == which).count();
        assert!((100..450).contains(&count(&served)));
        assert_eq!((count(&served) + count(&ApiAnswer::Refused(Refusal::Busy)), c.links), (450, links));
    }
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_are_caught() {
    use super::catches;
    catches(declined_write, &[Mutant::HintLoop]);
    catches(lost_leader, &[Mutant::AskForgotten, Mutant::WriteAskedTwice]);
    catches(read_at_a_former_leader, &[Mutant::UnconfirmedRead]);
}
