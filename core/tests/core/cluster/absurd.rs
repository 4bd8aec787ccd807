//! Callers and peers say what is well-formed and makes no sense. No shard panics, and the service goes on.

use super::facts::until;
use super::{Cluster, TICK, replica};
use crate::support::SECOND;
use std::sync::Arc;
use std::time::Duration;
use wukong_core::api::hooks::HookRequest;
use wukong_core::api::{ApiAnswer, ApiRequest, EventRequest, EventSync, Place};
use wukong_core::error::Refusal;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{
    Address, CallId, ChannelKey, ConnId, Epoch, Incarnation, PeerProcess, ShardAddr, ShardId, SlotId,
};
use wukong_core::link::mail::{MailLinks, decode};
use wukong_core::link::{Output, WIRE};
use wukong_core::mail::{
    Answer, Ask, AskPair, ChannelRef, Delivery, EventJob, Forward, Mail, Notice, PushId, PushOutcome, Question,
    ReadJob, Reader, Receipt, RollCall, SendEvent, Share, SlotPush, Ticket, Told, Want, Work, WorkClass,
};
use wukong_core::store::Record;
use wukong_core::store::lists::List;
use wukong_core::tables::Command;
use wukong_core::tables::user::UserCommand;
use wukong_core::time::Instant;
use wukong_core::{Input, limits};
use wukong_proto::{ReasonCode, Text};

const NO_SLOT: SlotId = SlotId(u16::MAX);
const NO_CHANNEL: ChannelRef = ChannelRef { index: 1 << 30, activation: 7 };

/// More than a key can hold.
fn long() -> Text {
    "x".repeat(70_000).as_str().into()
}

fn chat() -> ChannelKey {
    ChannelKey { id: compose("alice", "bob"), kind: 1 }
}

fn addr(n: usize) -> ShardAddr {
    ShardAddr::new(replica(n).node, Incarnation(1), ShardId(0))
}

/// Alice has written to bob at the leader.
fn chatting() -> (Cluster, usize) {
    let mut c = Cluster::new(3, 1);
    let leader = c.gateway();
    c.connected(leader, 1, "alice");
    assert_eq!(c.send(leader, 1, "bob", "first").0, ReasonCode::SUCCESS);
    (c, leader)
}

#[test]
fn names_that_no_key_can_hold_are_refused_to_the_caller() {
    let (mut c, leader) = chatting();
    let at = |login_uid: Text, channel_id: Text| Place { login_uid, channel_id, channel_type: 1 };
    let find = |at, no| ApiRequest::FindMessages { at, seqs: vec![], ids: vec![], client_msg_nos: vec![no] };
    let (channel_id, client_msg_no) = ("bob".into(), "first".into());
    let events = EventSync { from_uid: long(), channel_id, channel_type: 1, client_msg_no, ..EventSync::default() };
    let (after, group) = (Some(ChannelKey { id: long(), kind: 2 }), ChannelKey { id: "g".into(), kind: 2 });
    let requests = [
        find(at("alice".into(), "bob".into()), long()),
        find(at(long(), "bob".into()), "first".into()),
        ApiRequest::LastMessage { at: at(long(), "bob".into()) },
        ApiRequest::LastMessage { at: at("alice".into(), compose("alice", &long())) },
        ApiRequest::EventSync(Box::new(events)),
        ApiRequest::ReadList { channel: group, list: List::Members, after: long(), limit: 1 },
        ApiRequest::UserChannels { uid: "alice".into(), after: after.clone(), limit: 1 },
        ApiRequest::Hooks(HookRequest::Channels { slot: SlotId(0), after }),
    ];
    let (edge, links) = ((leader + 1) % 3, c.links);
    until(&mut c, |c| c.node(edge).shards.iter().flatten().all(|shard| shard.view().ready()).then_some(()));
    for (n, request) in requests.into_iter().enumerate() {
        c.node(edge).input(0, Input::Call { call: CallId(1), request });
        c.pass(SECOND / 4);
        let answer = c.node(edge).answers.pop();
        assert!(matches!(answer, Some(ApiAnswer::Refused(Refusal::Invalid(_)))), "request {n}: {answer:?}");
    }
    assert_eq!(c.links, links);
}

/// The test speaks to the leader in the place of a node that died.
struct Impostor {
    c: Cluster,
    leader: usize,
    me: usize,
    links: MailLinks,
    epoch: Epoch,
}

impl Impostor {
    fn new() -> Self {
        let (mut c, leader) = chatting();
        let me = (leader + 1) % 3;
        c.crash(me);
        let epoch = c.node(leader).shards[0].as_ref().unwrap().view().routes().get(SlotId(0)).epoch;
        Self { c, leader, me, links: MailLinks::new(addr(me), 1, limits::MAIL_PART_BYTES), epoch }
    }

    fn link(&mut self) {
        self.c.part(self.leader, self.me);
        self.c.links += 1;
        let (link, incarnation) = (self.c.links, Incarnation(1));
        let [leader, peer] = [self.leader, self.me].map(replica).map(|r| PeerProcess {
            node: r.node,
            store: r.store,
            incarnation,
            shards: 1,
            wire: WIRE,
            link,
        });
        self.links.up(leader);
        self.c.tell(self.leader, &Input::PeerUp { peer });
    }

    fn say(&mut self, mail: Mail) {
        let mut out = Vec::new();
        self.links.send(addr(self.leader), mail);
        self.links.flush(Instant(self.c.time), &mut out);
        for output in out {
            let Output::Frame { frame, .. } = output else { panic!("a reset") };
            let input = Input::PeerFrame { node: replica(self.me).node, incarnation: Incarnation(1), frame };
            self.c.node(self.leader).input(0, input);
        }
    }

    /// Each is said on a link of its own, which it ends or not.
    fn try_all(mut self, mails: Vec<Mail>, ends_link: bool) {
        for (n, mail) in mails.into_iter().enumerate() {
            self.link();
            self.say(mail);
            assert_eq!(!self.c.node(self.leader).resets.is_empty(), ends_link, "mail {n}");
            self.c.pass(10 * TICK);
        }
        self.c.connected(self.leader, 2, "carol");
        assert_eq!(self.c.send(self.leader, 2, "bob", "last").0, ReasonCode::SUCCESS);
    }

    fn back<T>(&self, who: T) -> Address<T> {
        Address { shard: addr(self.me), who }
    }

    fn ask_of(&self, slot: SlotId, question: Question) -> Mail {
        let ticket = Ticket { number: u64::MAX, attempt: u32::MAX };
        Mail::Ask(Box::new(Ask { ticket, slot, epoch: self.epoch, deadline: Instant::NEVER, question }))
    }

    fn ask(&self, question: Question) -> Mail {
        self.ask_of(SlotId(0), question)
    }

    fn read(&self, want: Want) -> Mail {
        let back = self.back(Reader::Call { call: 1, part: u32::MAX });
        self.ask(Question::Read(Box::new(ReadJob { back, channel: chat(), want, events: true, viewer: "bob".into() })))
    }

    fn take_commands(&self, slot: SlotId, count: usize) -> Mail {
        let command = UserCommand::Taken { uid: "bob".into(), upto: vec![(chat(), 1); count], handed: false };
        self.ask(Question::Propose { back: self.back(1), slot, command: Box::new(Command::User(command)) })
    }

    fn send(&self, change: impl FnOnce(&mut SendEvent)) -> Mail {
        let mut event = SendEvent {
            conn: self.back(ConnId(u64::MAX)),
            message_id: i64::MIN,
            deadline: Instant::NEVER,
            from_uid: "alice".into(),
            channel_id: "bob".into(),
            channel_type: 1,
            channel: Some(chat()),
            flags: Default::default(),
            setting: Default::default(),
            client_seq: u32::MAX,
            client_msg_no: Text::EMPTY,
            stream_no: Text::EMPTY,
            expire: u32::MAX,
            topic: Text::EMPTY,
            payload: "hi".into(),
            system: false,
            extras: None,
            device: None,
            forward: Some(Forward { series: 0, round: u32::MAX, place: u64::MAX, epoch: self.epoch, message_id: -1 }),
        };
        change(&mut event);
        Mail::Work(Work::ChannelSend(Box::new(event)))
    }
}

#[test]
fn mail_that_no_sound_node_sends_ends_its_link() {
    let peer = Impostor::new();
    let channel = ChannelKey { id: long(), kind: 2 };
    let event = EventRequest { client_msg_no: long(), event_type: "stream.close".into(), ..EventRequest::default() };
    let event = EventJob { back: peer.back(1), channel: chat(), event, for_some: Default::default() };
    let pair = AskPair { back: peer.back(NO_CHANNEL), person: long(), sender: "alice".into(), stamp: 0 };
    let mails = vec![
        peer.send(|event| event.topic = long()),
        peer.send(|event| event.channel = Some(channel.clone())),
        peer.send(|event| event.payload = vec![0; limits::LINK_ITEM_MAX].into()),
        peer.send(|event| event.conn.shard = ShardAddr::of_question(1)),
        peer.read(Want::Window { start: 0, end: 0, limit: 0, up: true, bytes: 0 }),
        peer.read(Want::Log { generation: 0, from: 9, to: 0 }),
        peer.read(Want::Find { seqs: vec![], ids: vec![], client_msg_nos: vec![long()] }),
        peer.take_commands(SlotId(0), limits::READ_SET_MAX + 1),
        peer.ask(Question::SendBan { back: peer.back(ConnId(1)), uid: long() }),
        peer.ask(Question::Membership { back: peer.back(NO_CHANNEL), uid: long(), channel: chat() }),
        peer.ask(Question::Delete { back: peer.back(1), channel }),
        peer.ask(Question::Event(Box::new(event))),
        peer.ask(Question::Pair(Box::new(pair))),
        Mail::Question(Question::Delete { back: peer.back(1), channel: chat() }),
        Mail::Answer(Answer::Call { call: CallId(1), answer: Box::new(ApiAnswer::Done) }),
        Mail::Answer(Answer::Token { auth: 0, level: Ok(1) }),
        Mail::Credit { class: WorkClass::Deliver, count: u32::MAX },
    ];
    peer.try_all(mails, true);
}

#[test]
fn numbers_that_name_nothing_do_no_harm() {
    let peer = Impostor::new();
    let (epoch, most, uid) = (peer.epoch, u64::MAX, || Text::from("alice"));
    let conn = Address { shard: addr(peer.leader).beside(ShardId(15)), who: ConnId(1) };
    let record = Record { seq: most, timestamp_ms: most, expire: u32::MAX, topic: long(), ..Record::default() };
    let delivery = Arc::new(Delivery::message(ChannelKey { id: long(), kind: 1 }, record, Some(conn)));
    let id = PushId { back: peer.back(NO_CHANNEL), number: most, attempt: most };
    let push = |slot, count| {
        let shares = vec![Share { slot, epoch, again: true, uids: Arc::from([uid(), long()]) }];
        let deliveries = vec![delivery.clone(); count].into();
        Mail::Work(Work::SlotPush(Box::new(SlotPush { id, source: (NO_SLOT, Epoch(most)), shares, deliveries })))
    };
    let id = PushId { back: Address { shard: conn.shard, who: NO_CHANNEL }, ..id };
    let receipt = Receipt { id, slots: vec![NO_SLOT], outcome: PushOutcome::Accepted, absent: vec![] };
    let mut mails = vec![
        push(NO_SLOT, 1),
        push(SlotId(0), 0),
        push(SlotId(0), 2),
        Mail::Work(Work::Deliver { conn, delivery: delivery.clone(), slot: NO_SLOT, epoch }),
        Mail::Answer(Answer::Pushed(Box::new(receipt))),
        Mail::Answer(Answer::Lease { by: conn.shard, sent: most }),
        Mail::Question(Question::Heads { back: addr(peer.me), channels: vec![(most, chat()); 5_000] }),
        peer.send(|_| {}),
        peer.send(|event| event.from_uid = "nobody of the two".into()),
        peer.send(|event| event.channel = Some(ChannelKey { id: "no pair".into(), kind: 1 })),
        peer.send(|event| event.channel = Some(ChannelKey::default())),
        peer.read(Want::Window { start: most, end: most, limit: most, up: false, bytes: u32::MAX }),
        peer.read(Want::Newest { from: 0, count: most, read_to: most, bytes: 0 }),
        peer.read(Want::Log { generation: 0, from: 0, to: most }),
        peer.take_commands(NO_SLOT, 1),
        peer.ask_of(NO_SLOT, Question::Online { back: peer.back(1), uids: vec![long()] }),
    ];
    let notices = [
        Notice::Leads { slots: vec![(NO_SLOT, Epoch(most))] },
        Notice::Resigns { slot: NO_SLOT },
        Notice::RollCall(RollCall { slot: NO_SLOT, epoch, conns: vec![], last: true }),
        Notice::Registered { slot: NO_SLOT, epoch, missed: vec![ConnId(most)] },
        Notice::DeliveriesTaken { ticket: most, epochs: vec![Epoch(0); 70_000] },
        Notice::Used { conn, uid: uid(), messages: u32::MAX, bytes: u32::MAX },
        Notice::Readers { conn, uid: uid(), count: u32::MAX },
        Notice::SlowDown { conn, until: Instant::NEVER },
        Notice::End { conn, disconnect: Some(long()), after: Duration::MAX },
        Notice::Willing { links: Some(u16::MAX) },
    ];
    mails.extend(notices.map(Mail::Notice));
    peer.try_all(mails, false);
}

#[test]
fn an_answer_to_another_question_reaches_nobody() {
    let mut peer = Impostor::new();
    peer.link();
    peer.say(Mail::Notice(Notice::Leads { slots: vec![(SlotId(0), Epoch(peer.epoch.0 + 1))] }));
    let node = peer.c.node(peer.leader);
    node.input(0, Input::Call { call: CallId(1), request: ApiRequest::SystemUids });
    let is_mail = |frame: &[u8]| frame[1] == wukong_core::ids::LinkClass::Mail as u8;
    let frames = node.frames.iter().filter(|(to, frame)| *to == replica(peer.me).node && is_mail(frame));
    let ticket = frames
        .filter_map(|(_, frame)| peer.links.receive(Instant(0), replica(peer.leader).node, frame))
        .flat_map(|arrived| decode(&arrived.bundle, arrived.clocks).unwrap())
        .find_map(|mail| if let Mail::Ask(ask) = mail { Some(ask.ticket) } else { None });
    let result = Ok(Answer::Call { call: CallId(2), answer: Box::new(ApiAnswer::Done) });
    peer.say(Mail::Told(Box::new(Told { ticket: ticket.unwrap(), result })));
    assert_eq!(peer.c.node(peer.leader).answers, [ApiAnswer::Refused(Refusal::Timeout)]);
}
