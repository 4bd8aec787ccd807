//! SENDs at a node that does not lead: one forward, and repeats in their order when the leader is gone.

use super::facts::{count, three};
use super::{Cluster, Family, Record, TICK, plant};
use crate::support::{SECOND, send_frame};
use wukong_core::Input;
use wukong_core::api::ApiRequest;
use wukong_core::config::UserLimits;
use wukong_core::ids::CallId;
use wukong_core::limits::CHANNEL_QUEUE_MAX;
use wukong_core::mutants::Mutant;
use wukong_proto::{Flags, Frame, ReasonCode};

const ALICE: u64 = 1;
const OK: ReasonCode = ReasonCode::SUCCESS;

/// The leader, whose clock is ahead, and the node at which alice has written "first" to bob.
fn chat(mutant: Option<Mutant>) -> (Cluster, usize, usize) {
    let mut c = Cluster::with(3, 1, |config| plant(config, mutant));
    let leader = c.gateway();
    let owner = (leader + 1) % 3;
    c.node(leader).now.wall.0 += 60_000;
    c.node(owner).connect(0, ALICE, "alice", "dev");
    c.pass(SECOND);
    assert_eq!(c.send(owner, ALICE, "bob", "first").0, OK);
    (c, leader, owner)
}

/// Numbers and payloads, all at once.
fn say(c: &mut Cluster, owner: usize, messages: &[(&str, &str)]) {
    let frames: Vec<u8> = messages.iter().flat_map(|(no, text)| send_frame("bob", no, text).to_vec()).collect();
    c.node(owner).bytes(ALICE, &frames);
    c.pass(SECOND / 20);
}

/// Alice gets nothing else: no echo either.
fn acks(c: &mut Cluster, owner: usize) -> Vec<(ReasonCode, u64)> {
    let ack = |frame| match frame {
        Frame::SendAck(ack) => (ack.reason, ack.message_seq),
        other => panic!("{other:?}"),
    };
    c.node(owner).take(ALICE).into_iter().map(ack).collect()
}

fn stored(c: &Cluster, n: usize) -> Vec<String> {
    c.log(n).into_iter().map(|(_, _, payload)| payload).collect()
}

/// Attempts that went to another node, and those that were repeats.
fn attempts(c: &mut Cluster, n: usize) -> (u64, u64) {
    let view = c.node(n).shards[0].as_ref().unwrap().view();
    (view.counters().sends_forwarded, view.counters().sends_repeated)
}

#[test]
fn a_send_takes_one_forward_unless_it_is_behind_a_refusal_that_its_owner_has_not_heard() {
    sends_behind_a_refusal(None);
}

fn sends_behind_a_refusal(mutant: Option<Mutant>) {
    let (mut c, _, owner) = chat(mutant);
    say(&mut c, owner, &[("a", "a"), ("", "b")]);
    assert_eq!((acks(&mut c, owner), attempts(&mut c, owner)), (vec![(OK, 2), (OK, 3)], (3, 0)));
    say(&mut c, owner, &[("a", "another text"), ("", "c"), ("d", "d")]);
    assert_eq!(acks(&mut c, owner)[1..], [(OK, 4), (OK, 5)]);
    assert_eq!(attempts(&mut c, owner), (8, 2));
    assert_eq!(stored(&c, owner), ["first", "a", "b", "c", "d"]);
}

#[test]
fn what_a_dead_leader_left_unanswered_is_stored_once_and_in_order() {
    let (mut c, leader, owner) = chat(None);
    // One reaches the followers' logs, two wait behind it at the leader, and one comes when nobody leads.
    (0..3).for_each(|n| c.node(n).hold = true);
    say(&mut c, owner, &[("a", "a")]);
    say(&mut c, owner, &[("", "in doubt"), ("b", "b")]);
    c.crash(leader);
    say(&mut c, owner, &[("", "c")]);
    (0..3).filter(|n| *n != leader).for_each(|n| c.node(n).release());
    assert_eq!(stored(&c, owner)[..2], ["first", "a"]);
    c.pass(8 * SECOND);
    assert_eq!(acks(&mut c, owner), [(ReasonCode::SYSTEM_ERROR, 0), (OK, 2), (OK, 3), (OK, 4)]);
    assert_eq!(stored(&c, owner), ["first", "a", "b", "c"]);
    let rows = c.node(owner).disk.0.iter().filter(|((family, _), _)| *family == Family::Log);
    assert!(rows.map(|(_, row)| Record::decode(0, &row.clone().into()).unwrap().timestamp_ms).is_sorted());
}

#[test]
fn what_an_ended_connection_left_does_not_overtake_a_send_that_ran_out_of_time() {
    // The others come back before "a" is overdue, or between then and the deadline of "b".
    for (outage, left) in [(2 * SECOND, &["first", "a", "b"][..]), (6 * SECOND + SECOND / 5, &["first"])] {
        let (mut c, _, owner) = chat(None);
        let others = [(owner + 1) % 3, (owner + 2) % 3];
        others.iter().for_each(|n| c.crash(*n));
        say(&mut c, owner, &[("a", "a")]);
        c.pass(4 * SECOND);
        say(&mut c, owner, &[("b", "b")]);
        c.node(owner).close(ALICE);
        c.pass(outage);
        others.iter().for_each(|n| c.start(*n));
        c.pass(6 * SECOND);
        assert_eq!(stored(&c, owner), left);
        c.connected(owner, 2, "alice");
        assert_eq!(["a", "b"].map(|no| c.send(owner, 2, "bob", no).1), [2, 3]);
    }
}

#[test]
fn a_leader_that_stands_still_is_not_waited_for() {
    let (mut c, leader, owner) = chat(None);
    c.freeze(leader);
    say(&mut c, owner, &[("a", "a"), ("b", "b")]);
    c.pass(8 * SECOND);
    assert_eq!(acks(&mut c, owner), [(OK, 2), (OK, 3)]);
}

#[test]
fn a_leader_without_space_refuses_a_burst_in_one_round() {
    let (mut c, leader, owner) = chat(None);
    c.tell(leader, &wukong_core::Input::Space { low: true });
    say(&mut c, owner, &[("", "text"); 40]);
    assert_eq!(acks(&mut c, owner), [(ReasonCode::SYSTEM_ERROR, 0); 40]);
    assert_eq!(attempts(&mut c, owner), (41, 0));
}

#[test]
fn what_is_behind_a_rate_limit_gets_one_too_and_no_other_round() {
    burst_behind_a_full_channel(None);
}

fn burst_behind_a_full_channel(mutant: Option<Mutant>) {
    const CREDIT: usize = wukong_core::limits::CONNS_PER_UID;
    let mut c = Cluster::with(3, 1, |config| {
        config.mail_credit = CREDIT;
        config.user_limits.messages = 0;
        plant(config, mutant);
    });
    let leader = c.gateway();
    let owner = (leader + 1) % 3;
    c.connected(owner, ALICE, "alice");
    for conn in 2..8 {
        c.node(leader).connect(0, conn, "bob", &format!("dev{conn}"));
    }
    c.pass(SECOND);
    assert_eq!(c.send(owner, ALICE, "bob", "first").0, OK);
    // Bob fills the channel while no disk answers.
    (0..3).for_each(|n| c.node(n).hold = true);
    let flood = send_frame("alice", "", "x").repeat(CHANNEL_QUEUE_MAX / 2);
    for conn in 2..8 {
        c.node(leader).bytes(conn, &flood);
        c.pass(SECOND / 100);
    }
    c.delayed.insert((leader, owner));
    say(&mut c, owner, &[("", "refused")]);
    // It has room again when the next ones come. The last of these wait for credit.
    (0..3).for_each(|n| c.node(n).release());
    c.pass(SECOND / 20);
    say(&mut c, owner, &[("", "behind"); 2 * CREDIT]);
    let before = attempts(&mut c, owner);
    assert!((3..2 * CREDIT as u64).contains(&before.0), "{before:?}");
    // The message of a call is of the same series, and is not refused with the others.
    let (from_uid, subscribers) = ("alice".into(), vec!["bob".into()]);
    let request = ApiRequest::SendBatch { from_uid, subscribers, flags: Flags::default(), payload: "call".into() };
    c.node(owner).feed(0, Input::Call { call: CallId(1), request });
    c.pass(SECOND / 20);
    c.delayed.clear();
    c.pass(SECOND);
    let reasons = c.node(owner).take(ALICE).into_iter().filter_map(|frame| match frame {
        Frame::SendAck(ack) => Some(ack.reason),
        _ => None,
    });
    assert_eq!(reasons.collect::<Vec<_>>(), [ReasonCode::RATE_LIMIT; 2 * CREDIT + 1]);
    assert_eq!(attempts(&mut c, owner), (before.0 + 1, 0));
    assert_eq!(stored(&c, leader).last().unwrap(), "call");
    assert_eq!(c.send(owner, ALICE, "bob", "later").0, OK);
    assert!(stored(&c, leader).iter().all(|text| text != "refused" && text != "behind"));
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_are_caught() {
    use super::catches;
    catches(burst_behind_a_full_channel, &[Mutant::RoundsBehindFullChannel]);
    catches(sends_behind_a_refusal, &[Mutant::TakenBehindGap]);
}

#[test]
fn timestamps_do_not_follow_a_clock_that_was_far_ahead() {
    const YEAR: u64 = 365 * 24 * 3_600_000;
    let (mut c, leader, owner) = chat(None);
    c.node(leader).now.wall.0 += YEAR;
    say(&mut c, owner, &[("a", "from the future")]);
    c.node(leader).now.wall.0 -= YEAR;
    say(&mut c, owner, &[("b", "a minute ahead")]);
    c.crash(leader);
    say(&mut c, owner, &[("c", "by the right clock")]);
    c.pass(5 * SECOND);
    let rows = c.node(owner).disk.0.iter().filter(|((family, _), _)| *family == Family::Log);
    let times: Vec<u64> = rows.map(|(_, row)| Record::decode(0, &row.clone().into()).unwrap().timestamp_ms).collect();
    assert!(times[1] >= times[0] + YEAR && times[2] < times[0] + 1_000 && times[3] == times[2], "{times:?}");
}

#[test]
fn a_connection_beyond_its_limits_pauses_before_a_far_authority_has_answered() {
    let user_limits = UserLimits { messages: 5, bytes: 0, new_chats: 0, burst: 1 };
    let mut c = Cluster::with(3, 1, |config| config.user_limits = user_limits);
    let leader = c.gateway();
    let owner = (leader + 1) % 3;
    c.node(owner).connect(0, ALICE, "alice", "dev");
    c.pass(SECOND);
    assert_eq!(c.send(owner, ALICE, "bob", "first").0, OK);
    c.delayed.insert((leader, owner));
    // Her own node refuses these, so no window of unanswered SENDs holds her back.
    let too_long = "n".repeat(wukong_core::limits::CLIENT_MSG_NO_MAX + 1);
    say(&mut c, owner, &[(too_long.as_str(), "x"); 2_000]);
    let answered = acks(&mut c, owner).len();
    assert!((5..=wukong_core::limits::OWED_ACKS_MAX).contains(&answered), "{answered}");
}

/// The payloads that have the seq and the id with which a resend of "x" is acknowledged. Its first leader had stored it alone, found it in
/// its log in a later epoch, and lost it to another message after all.
fn acknowledged_after_two_cuts(mutant: Option<Mutant>) -> Vec<String> {
    let mut c = three(1, 1, mutant);
    let isolate = |c: &mut Cluster| (1..3).for_each(|n| c.cut(0, n));
    let send_x =
        |c: &mut Cluster| c.node(0).feed(0, Input::Call { call: CallId(1), request: super::calls::send("x", "x") });
    c.connected(0, 1, "alice");
    assert_eq!(c.send(0, 1, "bob", "before").1, 1);
    (1..3).for_each(|n| c.freeze(n));
    send_x(&mut c);
    c.run();
    c.nodes.iter_mut().zip(&mut c.disks).for_each(|(node, disk)| *disk = node.take().expect("it runs").disk);
    c.cut.clear();
    (0..3).for_each(|n| c.start(n));
    send_x(&mut c);
    while count(&c, |of| of.dedup_hits) == 0 {
        if !(0..3).any(|n| c.carry(n)) {
            // It is refused until the node is ready.
            if c.node(0).answers.pop().is_some() {
                send_x(&mut c);
            }
            c.time += TICK;
            c.nodes.iter_mut().flatten().for_each(|node| node.pass(TICK));
        }
        assert!(c.time < 20 * SECOND, "the resend finds nothing");
    }
    c.node(0).frames.clear();
    isolate(&mut c);
    c.pass(15 * SECOND);
    c.connected(1, 2, "alice");
    assert_eq!(c.send(1, 2, "bob", "y").1, 2);
    c.heal();
    c.pass(15 * SECOND);
    c.connected(0, 3, "alice");
    let (_, seq, id) = c.send(0, 3, "bob", "x");
    c.log(0).into_iter().filter(|stored| (stored.0, stored.1) == (seq, id)).map(|stored| stored.2).collect()
}

#[test]
fn a_resend_is_not_answered_by_an_entry_that_was_cut_off() {
    assert_eq!(acknowledged_after_two_cuts(None), ["x"]);
    if cfg!(feature = "mutants") {
        assert_eq!(acknowledged_after_two_cuts(Some(Mutant::UncommittedKeyKept)), [""; 0]);
    }
}
