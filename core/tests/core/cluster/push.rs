//! A group talks while its readers, their slots and its own slot are spread over three nodes (semantics 5.9).

use super::{Cluster, TICK, plant};
use crate::support::{SECOND, group_send};
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange, SendRequest};
use wukong_core::ids::{CallId, ChannelKey, SlotId, slot_of};
use wukong_core::mutants::Mutant;
use wukong_core::store::lists::List;
use wukong_core::{Input, limits};
use wukong_proto::{Flags, ReasonCode, Text};

const READERS: u64 = 24;
const WRITER: u64 = 100;

/// Reader `r` has connection `r` at node `r % 3`. The writer is where the group is led.
struct Talk {
    c: Cluster,
    home: usize,
    said: u64,
}

impl Talk {
    /// With few `members` in a page the group is walked.
    fn new(members: u32, mutant: Option<Mutant>) -> Self {
        let mut c = Cluster::with(3, 2, |config| {
            (config.slots, config.mail_credit) = (12, limits::CONNS_PER_UID);
            (config.pages.members, config.pages.push) = (members, 3);
            plant(config, mutant);
        });
        c.pass(5 * SECOND);
        let mut talk = Self { c, home: 0, said: 0 };
        assert!((0..3).all(|n| (0..12).any(|slot| talk.leader(SlotId(slot)) == n)), "every node leads something");
        talk.home = talk.leader(slot_of("g", 12));
        let (c, home) = (&mut talk.c, talk.home);
        let change = ListChange::Add((1..=READERS).chain([WRITER]).map(|r| format!("u{r}").as_str().into()).collect());
        let request =
            ApiRequest::ChangeList { channel: ChannelKey { id: "g".into(), kind: 2 }, list: List::Members, change };
        let shard = c.node(home).home("g");
        c.node(home).input(shard, Input::Call { call: CallId(1), request });
        c.node(home).connect(0, WRITER, &format!("u{WRITER}"), "d");
        (1..=READERS).for_each(|r| c.node(r as usize % 3).connect(r as usize % 2, r, &format!("u{r}"), "d"));
        c.pass(3 * SECOND);
        assert_eq!(c.node(home).answers.pop(), Some(ApiAnswer::Done));
        talk
    }

    fn leader(&mut self, slot: SlotId) -> usize {
        let leads =
            |n: &usize| self.c.node(*n).shards.iter().flatten().any(|s| s.view().slot_served(slot) == Some(true));
        (0..3).find(leads).expect("a leader")
    }

    fn say(&mut self, count: u64) {
        for _ in 0..count {
            self.said += 1;
            self.c.node(self.home).bytes(WRITER, &group_send("g", &format!("m{}", self.said)));
            self.c.pass(TICK);
        }
    }

    fn count(&self, name: &str) -> u64 {
        let shards = self.c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten());
        shards.map(|s| s.view().counters().iter().find(|(of, _)| *of == name).expect("a counter").1).sum()
    }

    /// The reader has had everything, without a gap, and nothing twice that is not marked. Returns how many RECVs were marked.
    fn has_all(&mut self, r: u64) -> usize {
        let (recvs, mut last) = (self.c.node(r as usize % 3).recvs(r), 0);
        for (seq, dup) in &recvs {
            assert!(*seq == last + 1 || *dup && *seq <= last, "reader {r}: {recvs:?}");
            last = last.max(*seq);
        }
        assert_eq!(last, self.said, "reader {r}");
        recvs.iter().filter(|(_, dup)| *dup).count()
    }

    fn comes_to_rest(&mut self) {
        self.c.pass(6 * SECOND);
        for shard in self.c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()) {
            let left = shard.view().under_way();
            assert!(!left.iter().any(|(what, _)| what.contains("push") || what.contains("credit")), "{left:?}");
        }
    }
}

#[test]
fn a_push_goes_once_to_each_node_and_once_to_each_reader() {
    let mut talk = Talk::new(512, None);
    talk.say(1);
    talk.c.pass(SECOND);
    talk.say(19);
    talk.comes_to_rest();
    assert_eq!((1..=READERS).map(|r| talk.has_all(r)).sum::<usize>(), 0);
    assert_eq!(talk.count("pushes_far"), 2 * 20);
}

#[test]
fn a_node_that_stands_still_stops_nobody_and_its_slots_catch_up_from_the_log() {
    node_stands_still(None);
}

fn node_stands_still(mutant: Option<Mutant>) {
    for members in [512, 5] {
        let mut talk = Talk::new(members, mutant);
        let still = (talk.home + 1) % 3;
        let elsewhere = (1..=READERS).filter(|r| *r as usize % 3 != still);
        let (late, prompt): (Vec<u64>, Vec<u64>) =
            elsewhere.partition(|r| talk.leader(slot_of(format!("u{r}"), 12)) == still);
        assert!(!late.is_empty() && !prompt.is_empty());
        talk.say(5);
        talk.c.freeze(still);
        talk.say(limits::CONNS_PER_UID as u64 + 40);
        assert_eq!(prompt.iter().map(|r| talk.has_all(*r)).sum::<usize>(), 0);
        // Slots that get their leaders at different times each read for themselves: the count would depend on the jitter of elections.
        talk.c.node(talk.home).hold_loads = true;
        talk.c.pass(SECOND);
        talk.c.crash(still);
        talk.c.pass(SECOND / 4);
        talk.c.node(talk.home).hold_loads = false;
        talk.comes_to_rest();
        for r in late {
            assert!(talk.has_all(r) < talk.said as usize - 30, "what never left is not marked");
        }
        assert!(prompt.iter().all(|r| talk.c.node(*r as usize % 3).recvs(*r).is_empty()), "others are not troubled");
        let from_log = talk.count("pushes_from_log");
        assert!((1..talk.said).contains(&from_log), "{from_log} of {}, pages of {members}", talk.said);
    }
}

#[test]
fn what_an_owner_has_not_taken_is_pushed_by_the_next_leaders() {
    for members in [512, 5] {
        let mut talk = Talk::new(members, None);
        let (home, owner) = (talk.home, (talk.home + 1) % 3);
        talk.say(5);
        talk.c.cut.insert((home.min(owner), home.max(owner)));
        talk.say(30);
        talk.c.crash(home);
        talk.comes_to_rest();
        for r in (1..=READERS).filter(|r| *r as usize % 3 != home) {
            talk.has_all(r);
        }
    }
}

#[test]
fn what_an_owner_has_not_taken_outlives_the_leader_of_the_readers_slot() {
    readers_leader_dies(None);
}

fn readers_leader_dies(mutant: Option<Mutant>) {
    for (owner, leader) in [(1, 2), (2, 1)] {
        let mut talk = Talk::new(512, mutant);
        let (owner, leader) = ((talk.home + owner) % 3, (talk.home + leader) % 3);
        talk.say(1);
        talk.c.pass(SECOND);
        talk.c.delayed.insert((leader, owner));
        talk.say(10);
        talk.c.crash(leader);
        talk.comes_to_rest();
        for r in (1..=READERS).filter(|r| *r as usize % 3 == owner) {
            talk.has_all(r);
        }
    }
}

#[test]
fn long_messages_of_one_push_do_not_cross_a_link_for_each_reader() {
    const LONG: usize = 530_000;
    let mut c = Cluster::new(3, 1);
    let leader = c.gateway();
    let owner = (leader + 1) % 3;
    (1..=8).for_each(|r| c.connected(owner, r, &format!("u{r}")));
    let change = ListChange::Add((1..=8).map(|r| format!("u{r}").as_str().into()).collect());
    let request =
        ApiRequest::ChangeList { channel: ChannelKey { id: "g".into(), kind: 2 }, list: List::Members, change };
    c.node(leader).input(0, Input::Call { call: CallId(1), request });
    c.pass(SECOND);
    let before = c.carried;
    for _ in 0..2 {
        let (payload, flags) =
            (vec![b'x'; LONG].into(), wukong_proto::Flags::default().with(wukong_proto::Flags::NO_PERSIST));
        let send = SendRequest { channel_id: "g".into(), channel_type: 2, payload, flags, ..SendRequest::default() };
        c.node(leader).feed(0, Input::Call { call: CallId(1), request: ApiRequest::Send(Box::new(send)) });
    }
    c.pass(SECOND);
    assert!((1..=8).all(|r| c.node(owner).recvs(r).len() == 2));
    assert!(c.carried - before < 5 * LONG, "{} bytes", c.carried - before);
}

/// The reason with which the back end is answered.
fn post(c: &mut Cluster, n: usize, send: SendRequest) -> ReasonCode {
    c.node(n).input(0, Input::Call { call: CallId(1), request: ApiRequest::Send(Box::new(send)) });
    c.run();
    match c.node(n).answers.pop() {
        Some(ApiAnswer::Sent(sent)) => sent.reason,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_flood_for_a_far_owner_closes_its_own_readers_only() {
    let mut c = Cluster::with(3, 1, |config| config.mail_credit = limits::CONNS_PER_UID);
    let home = c.gateway();
    let owner = (home + 1) % 3;
    c.connected(owner, 1, "flooded");
    c.connected(owner, 2, "calm");
    c.delayed.insert((home, owner));
    let long = bytes::Bytes::from(vec![b'x'; limits::PAYLOAD_MAX]);
    let mut write = |from: usize, to: &str, bytes, flags| {
        let (from_uid, payload) = (format!("u{from}").as_str().into(), long.slice(..bytes));
        let send =
            SendRequest { from_uid, channel_id: to.into(), channel_type: 1, payload, flags, ..Default::default() };
        assert_eq!(post(&mut c, home, send), ReasonCode::SUCCESS);
    };
    let (stored, transient) = (Flags::default(), Flags::default().with(Flags::NO_PERSIST));
    // Short ones use up the credit, and long ones, which count for a MiB each, fill the queue.
    (0..limits::CONNS_PER_UID).for_each(|_| write(0, "flooded", 1, transient));
    (0..limits::OWNER_BACKLOG_BYTES >> 20).for_each(|n| write(n / 4, "flooded", long.len(), transient));
    (0..2).for_each(|_| write(0, "flooded", limits::OWNER_RESERVE_CHANNEL_BYTES, stored));
    (0..3).for_each(|_| write(0, "calm", 100, stored));
    c.pass(SECOND / 4);
    let before = c.carried;
    c.delayed.clear();
    c.pass(SECOND);
    assert_eq!(c.node(owner).closed.keys().collect::<Vec<_>>(), [&1]);
    assert_eq!(c.node(owner).recvs(2), [(1, false), (2, false), (3, false)]);
    assert!(c.carried - before < 4 * long.len(), "what waited for the closed one does not travel");
    Talk { c, home, said: 0 }.comes_to_rest();
}

#[test]
fn commands_without_a_channel_are_refused_when_their_payloads_or_recipients_pile_up() {
    for (bytes, others) in [(limits::PAYLOAD_MAX, 0), (1, 5_000)] {
        let mut c = Cluster::new(3, 1);
        let home = c.gateway();
        c.connected(home, 1, "bob");
        let subscribers = [vec!["bob".into()], vec![Text::from("u".repeat(limits::UID_MAX)); others]].concat();
        let (payload, flags) =
            (vec![b'x'; bytes].into(), Flags::default().with(Flags::NO_PERSIST).with(Flags::SYNC_ONCE));
        let send = SendRequest { subscribers, payload, flags, ..SendRequest::default() };
        // While no time passes, no push is accepted.
        let most = (limits::UNPUSHED_BYTES_MAX + limits::PENDING_BYTES_MAX) / (bytes + others * limits::UID_MAX);
        let refused = (0..most).position(|_| post(&mut c, home, send.clone()) == ReasonCode::RATE_LIMIT);
        assert!(refused > Some(most / 2), "{refused:?} of {most}");
        c.pass(SECOND);
        assert_eq!(post(&mut c, home, send), ReasonCode::SUCCESS);
        Talk { c, home, said: 0 }.comes_to_rest();
    }
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_are_caught() {
    use super::catches;
    catches(node_stands_still, &[Mutant::FarCreditWaits, Mutant::LackingSlotsForgotten]);
    catches(readers_leader_dies, &[Mutant::AcceptedBeforeOwner]);
}
