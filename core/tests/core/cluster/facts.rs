//! A change that was answered governs what is sent afterwards, also at a node that could not be told (semantics 4.6.9).

use super::{Cluster, TICK, replica};
use crate::support::{SECOND, group_send, transient_send};
use bytes::Bytes;
use wukong_core::Input;
use wukong_core::api::{ApiAnswer, ApiRequest, ListChange};
use wukong_core::counters::Counters;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{CallId, ChannelKey, Incarnation, SlotId, slot_of};
use wukong_core::mutants::Mutant;
use wukong_core::store::lists::List;
use wukong_proto::ReasonCode;

/// Three nodes that have elected their leaders long ago.
pub fn three(slots: u16, shards: u8, mutant: Option<Mutant>) -> Cluster {
    assert!(cfg!(feature = "mutants") || mutant.is_none());
    let mut c = Cluster::with(3, shards, |config| {
        config.slots = slots;
        #[cfg(feature = "mutants")]
        {
            config.mutant = mutant;
        }
    });
    c.pass(7 * SECOND);
    c
}

pub fn leader(c: &Cluster, slot: SlotId) -> Option<usize> {
    let shards = |n: usize| c.nodes[n].iter().flat_map(|node| node.shards.iter().flatten());
    (0..c.nodes.len()).find(|n| shards(*n).any(|shard| shard.view().slot_served(slot) == Some(true)))
}

/// Over all shards that run.
pub fn count(c: &Cluster, of: fn(&Counters) -> u64) -> u64 {
    c.nodes.iter().flatten().flat_map(|node| node.shards.iter().flatten()).map(|s| of(s.view().counters())).sum()
}

/// Time passes until there is something.
pub fn until<T>(c: &mut Cluster, mut found: impl FnMut(&mut Cluster) -> Option<T>) -> T {
    for _ in 0..12 * SECOND / TICK {
        c.run();
        if let Some(found) = found(c) {
            return found;
        }
        c.pass(TICK);
    }
    panic!("nothing within twelve seconds");
}

/// All at once; the answers in any order.
pub fn calls(c: &mut Cluster, at: usize, requests: Vec<ApiRequest>) -> Vec<ApiAnswer> {
    let all = requests.len();
    for (number, request) in (1..).zip(requests) {
        c.node(at).feed(0, Input::Call { call: CallId(number), request });
    }
    until(c, |c| (c.node(at).answers.len() == all).then(|| std::mem::take(&mut c.node(at).answers)))
}

fn change(c: &mut Cluster, at: usize, request: ApiRequest) {
    assert_eq!(calls(c, at, vec![request]), [ApiAnswer::Done]);
}

/// Alice writes to Bob on connection 1 of `holder`, which leads her slot and that of their channel; `source` leads Bob's.
struct Chat {
    c: Cluster,
    holder: usize,
    source: usize,
    alice: String,
    bob: String,
}

impl Chat {
    /// With one slot both nodes are the same. Everything is known and leased at the holder.
    fn new(slots: u16, shards: u8, mutant: Option<Mutant>) -> Self {
        let mut c = three(slots, shards, mutant);
        let at = |key: &str| leader(&c, slot_of(key, slots)).expect("a leader");
        let source = leader(&c, SlotId(0)).expect("a leader");
        let named = |name: &'static str| (0..1_000).map(move |i| format!("{name}{i}"));
        let bob = named("bob").find(|bob| at(bob) == source).expect("a user of that node");
        let fits = |alice: &String| (slots == 1 || at(alice) != source) && at(alice) == at(&compose(alice, &bob));
        let alice = named("alice").find(fits).expect("two nodes that lead slots");
        let holder = at(&alice);
        c.node(holder).connect(0, 1, &alice, "dev");
        until(&mut c, |c| c.node(holder).take(1).pop());
        assert_eq!(c.send(holder, 1, &bob, "first").0, ReasonCode::SUCCESS);
        Self { c, holder, source, alice, bob }
    }

    /// A message that is not stored, so nothing but the verdict stands between it and its answer.
    fn say(&mut self) {
        self.c.node(self.holder).bytes(1, &transient_send(&self.bob, "again"));
    }

    fn verdict(&mut self) -> ReasonCode {
        until(&mut self.c, |c| c.node(self.holder).acks(1).pop()).0
    }

    fn said(&mut self) -> ReasonCode {
        self.say();
        self.verdict()
    }

    fn block(&mut self, at: usize) {
        let channel = ChannelKey { id: self.bob.as_str().into(), kind: 1 };
        let alice = ListChange::Add(vec![self.alice.as_str().into()]);
        change(&mut self.c, at, ApiRequest::ChangeList { channel, list: List::Denied, change: alice });
    }

    fn make_system(&mut self, add: bool) {
        let uids = vec![self.alice.as_str().into()];
        change(&mut self.c, self.source, ApiRequest::ChangeSystemUids { uids, add });
    }

    /// Nothing passes between the two, and neither is told. Each keeps its majority.
    fn stall(&mut self) {
        self.c.cut.insert((self.holder.min(self.source), self.holder.max(self.source)));
    }

    /// Alice writes during the stall, and then the link is made anew.
    fn said_in_stall(&mut self) -> ReasonCode {
        self.say();
        self.c.run();
        self.c.cut(self.holder, self.source);
        self.c.heal();
        self.verdict()
    }
}

fn intercept(c: &mut Cluster, from: usize, to: usize) -> Vec<Bytes> {
    let frames = &mut c.node(from).frames;
    let taken = frames.iter().filter(|(node, _)| *node == replica(to).node).map(|(_, frame)| frame.clone()).collect();
    frames.retain(|(node, _)| *node != replica(to).node);
    taken
}

fn deliver(c: &mut Cluster, from: usize, to: usize, frames: Vec<Bytes>) {
    let (node, incarnation) = (replica(from).node, Incarnation(c.incarnations[from]));
    for frame in frames {
        let shard = wukong_proto::peer::frame_shard(&frame).expect("a header");
        c.node(to).input(usize::from(shard), Input::PeerFrame { node, incarnation, frame });
    }
}

fn blocked_during_a_stall(mutant: Option<Mutant>) -> ReasonCode {
    let mut chat = Chat::new(8, 2, mutant);
    chat.stall();
    chat.block(chat.source);
    chat.said_in_stall()
}

fn blocked_while_a_lease_is_on_its_way(mutant: Option<Mutant>) -> ReasonCode {
    let mut chat = Chat::new(8, 2, mutant);
    let (holder, source) = (chat.holder, chat.source);
    chat.c.pass(SECOND / 2);
    chat.say();
    let questions = intercept(&mut chat.c, holder, source);
    deliver(&mut chat.c, holder, source, questions);
    let answers = intercept(&mut chat.c, source, holder);
    chat.stall();
    assert_eq!(chat.verdict(), ReasonCode::SUCCESS);
    chat.block(source);
    deliver(&mut chat.c, source, holder, answers);
    chat.said_in_stall()
}

/// The leader of everything stands still, is replaced, and finds a message in its socket before it looks at its timers.
fn blocked_by_the_next_leader(mutant: Option<Mutant>) -> Option<ReasonCode> {
    let mut chat = Chat::new(1, 1, mutant);
    let old = chat.holder;
    let mut paused = chat.c.nodes[old].take().expect("it runs");
    (0..3).filter(|n| *n != old).for_each(|n| chat.c.cut(old, n));
    let new = until(&mut chat.c, |c| leader(c, SlotId(0)));
    chat.block(new);
    paused.now.mono.0 = chat.c.time;
    chat.c.nodes[old] = Some(paused);
    chat.say();
    chat.c.pass(SECOND);
    chat.c.node(old).acks(1).pop().map(|ack| ack.0)
}

#[test]
fn nobody_waits_for_time_while_all_nodes_answer() {
    let mut chat = Chat::new(8, 2, None);
    let renewals = count(&chat.c, |n| n.lease_renewals);
    chat.c.pass(3 * SECOND);
    assert_eq!(count(&chat.c, |n| n.lease_renewals), renewals, "a lease that nobody uses is not renewed");
    let began = chat.c.time;
    assert_eq!(chat.said(), ReasonCode::SUCCESS, "a cold lease refuses nothing");
    assert!(count(&chat.c, |n| n.lease_renewals) > renewals);
    chat.block(chat.holder);
    assert_eq!(chat.said(), ReasonCode::IN_BLACKLIST);
    chat.make_system(true);
    assert_eq!(chat.said(), ReasonCode::SUCCESS);
    assert_eq!(chat.c.time, began);
}

#[test]
fn a_change_outlasts_the_lease_of_a_node_that_hears_nothing() {
    assert_eq!(blocked_during_a_stall(None), ReasonCode::IN_BLACKLIST);
}

#[test]
fn a_late_answer_gives_no_lease() {
    assert_eq!(blocked_while_a_lease_is_on_its_way(None), ReasonCode::IN_BLACKLIST);
}

#[test]
fn a_change_outlasts_the_memory_of_a_replaced_leader() {
    assert_ne!(blocked_by_the_next_leader(None), Some(ReasonCode::SUCCESS));
}

#[test]
fn system_accounts_that_changed_during_a_stall_are_not_gone_by() {
    let mut chat = Chat::new(8, 2, None);
    chat.block(chat.source);
    assert_eq!(chat.said(), ReasonCode::IN_BLACKLIST);
    for (add, verdict) in [(true, ReasonCode::SUCCESS), (false, ReasonCode::IN_BLACKLIST)] {
        chat.stall();
        chat.make_system(add);
        assert_eq!(chat.said_in_stall(), verdict);
    }
}

/// A group of the holder. Carol is its member, and writes on connection 2 there.
struct Group {
    chat: Chat,
    id: String,
}

impl Group {
    fn new() -> Self {
        let chat = Chat::new(8, 2, None);
        let here = |name: &str| {
            let mut names = (0..1_000).map(|i| format!("{name}{i}"));
            names.find(|key| leader(&chat.c, slot_of(key, 8)) == Some(chat.holder)).expect("a key of that node")
        };
        let (id, carol) = (here("group"), here("carol"));
        let mut group = Self { chat, id };
        group.add(&carol);
        group.chat.c.connected(group.chat.holder, 2, &carol);
        assert_eq!(group.say(2, "before"), [(ReasonCode::SUCCESS, 1)]);
        group
    }

    fn add(&mut self, uid: &str) {
        let (channel, uids) = (ChannelKey { id: self.id.as_str().into(), kind: 2 }, vec![uid.into()]);
        let request = ApiRequest::ChangeList { channel, list: List::Members, change: ListChange::Add(uids) };
        change(&mut self.chat.c, self.chat.holder, request);
    }

    /// The reasons and seqs that the connection gets within a tenth of a second.
    fn say(&mut self, conn: u64, no: &str) -> Vec<(ReasonCode, u64)> {
        let (c, holder) = (&mut self.chat.c, self.chat.holder);
        c.node(holder).bytes(conn, &group_send(&self.id, no));
        c.pass(SECOND / 10);
        c.node(holder).acks(conn).into_iter().map(|(reason, seq, _)| (reason, seq)).collect()
    }

    /// Alice sends twice when the lease of the system accounts is out.
    fn alice_waits(&mut self) {
        self.chat.stall();
        self.chat.c.pass(SECOND);
        assert_eq!([self.say(1, "first"), self.say(1, "second")], [[], []]);
    }
}

#[test]
fn who_waits_for_the_system_accounts_holds_up_nobody_else_in_a_group() {
    let mut group = Group::new();
    group.chat.make_system(true);
    group.alice_waits();
    assert_eq!(group.say(2, "beside"), [(ReasonCode::SUCCESS, 2)]);
    group.chat.c.cut(group.chat.holder, group.chat.source);
    group.chat.c.heal();
    group.chat.c.pass(3 * SECOND);
    assert_eq!(group.say(1, "third"), [3, 4, 5].map(|seq| (ReasonCode::SUCCESS, seq)));
}

#[test]
fn who_becomes_a_member_waits_for_the_system_accounts_no_longer() {
    let mut group = Group::new();
    group.alice_waits();
    group.add(&group.chat.alice.clone());
    group.chat.c.pass(SECOND / 2);
    assert_eq!(group.say(1, "third"), [2, 3, 4].map(|seq| (ReasonCode::SUCCESS, seq)));
}

#[test]
fn sending_goes_on_when_the_slot_of_a_fact_has_its_next_leader() {
    let mut chat = Chat::new(8, 2, None);
    chat.c.crash(chat.source);
    chat.say();
    until(&mut chat.c, |c| leader(c, slot_of(&chat.bob, 8)));
    let led = chat.c.time;
    assert_eq!((chat.verdict(), chat.c.time), (ReasonCode::SUCCESS, led));
}

#[cfg(feature = "mutants")]
#[test]
fn planted_bugs_of_leases_let_a_blocked_sender_through() {
    assert_eq!(blocked_during_a_stall(Some(Mutant::ChangeBeforeLeaseOut)), ReasonCode::SUCCESS);
    assert_eq!(blocked_while_a_lease_is_on_its_way(Some(Mutant::PairLeaseFromArrival)), ReasonCode::SUCCESS);
    assert_eq!(blocked_by_the_next_leader(Some(Mutant::OfficeDoesNotWait)), Some(ReasonCode::SUCCESS));
}
