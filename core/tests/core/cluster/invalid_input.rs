//! Tests that well-formed but invalid input from API callers and peers neither panics a shard nor interrupts service.

use super::leases::wait_until;
use super::{Cluster, TICK, replica};
use crate::support::SECOND;
use std::sync::Arc;
use std::time::Duration;
use wukong_core::api::hooks::ListChannels;
use wukong_core::api::{
    ApiRequest, ApiResponse, ChannelLocator, EventRequest, EventSync, FindMessages, LastMessage, ReadList, SystemUids,
    UserChannels,
};
use wukong_core::error::Refusal;
use wukong_core::ids::channel::compose;
use wukong_core::ids::{
    Address, CallId, ChannelKey, ConnId, Epoch, Incarnation, PeerProcess, ShardAddr, ShardId, SlotId,
};
use wukong_core::impairment::{Condition, HealthMsg, HealthReport, NodeHealth};
use wukong_core::link::limits::LINK_ITEM_MAX;
use wukong_core::link::shard_msg::{ShardLinks, decode};
use wukong_core::link::{Output, WIRE_VERSION};
use wukong_core::page_sizes::limits::MEMBERS_PAGE;
use wukong_core::shard_msg::{
    ChannelRef, ContactCheckRequest, Delivery, DeliveryTarget, EventJob, Forward, LeaderRequest, LeaderResponse,
    MsgRun, Notification, PresenceResync, Push, PushAck, PushId, PushOutcome, ReadJob, ReadKind, Reader, RequestId,
    RunKind, SendEvent, ShardMsg, ShardRequest, ShardResponse, SlotRecipients, SpareBoxes, Uids, Work, WorkClass,
};
use wukong_core::store::Record;
use wukong_core::store::lists::ListKind;
use wukong_core::tables::Command;
use wukong_core::tables::users::UserCommand;
use wukong_core::time::Instant;
use wukong_core::{Input, limits};
use wukong_proto::{Actor, ReasonCode, Text};

const UNKNOWN_SLOT: SlotId = SlotId(u16::MAX);
const UNKNOWN_CHANNEL: ChannelRef = ChannelRef { index: 1 << 30, activation: 7 };

/// Returns a string that is too long for a storage key.
fn oversized_text() -> Text {
    "x".repeat(70_000).as_str().into()
}

fn person_channel() -> ChannelKey {
    ChannelKey { id: compose("alice", "bob"), kind: 1 }
}

fn addr(n: usize) -> ShardAddr {
    ShardAddr::new(replica(n).node, Incarnation(1), ShardId(0))
}

/// Starts a cluster in which Alice is connected to the leader and has sent Bob one message. Returns (cluster, leader).
fn cluster_with_chat() -> (Cluster, usize) {
    let mut c = Cluster::new(3, 1);
    let leader = c.wait_for_leader();
    c.log_in(leader, 1, "alice");
    assert_eq!(c.send_acked(leader, 1, "bob", "first").0, ReasonCode::SUCCESS);
    (c, leader)
}

#[test]
fn oversized_ids_in_api_requests_are_rejected() {
    let (mut c, leader) = cluster_with_chat();
    let locate = |uid: Text, channel_id: Text| ChannelLocator::new(Actor::from_login_uid(uid), channel_id, 1);
    let find = |locator, msg_no| {
        ApiRequest::FindMessages(FindMessages {
            locator,
            seqs: vec![],
            ids: vec![],
            client_msg_nos: vec![msg_no],
            from_uid: "".into(),
        })
    };
    let (channel_id, client_msg_no) = ("bob".into(), "first".into());
    let events = EventSync {
        from_uid: oversized_text(),
        channel_id,
        channel_type: 1,
        client_msg_no,
        ..EventSync::new(Actor::Backend)
    };
    let (after, group) = (Some(ChannelKey { id: oversized_text(), kind: 2 }), ChannelKey { id: "g".into(), kind: 2 });
    let requests = [
        find(locate("alice".into(), "bob".into()), oversized_text()),
        find(locate(oversized_text(), "bob".into()), "first".into()),
        ApiRequest::LastMessage(LastMessage { locator: locate(oversized_text(), "bob".into()) }),
        ApiRequest::LastMessage(LastMessage { locator: locate("alice".into(), compose("alice", &oversized_text())) }),
        ApiRequest::EventSync(Box::new(events)),
        ApiRequest::ReadList(ReadList { channel: group, list: ListKind::Members, after: oversized_text(), limit: 1 }),
        ApiRequest::UserChannels(UserChannels { uid: "alice".into(), after: after.clone(), limit: 1 }),
        ApiRequest::ListChannels(ListChannels { slot: SlotId(0), after }),
    ];
    let (follower, link_count) = ((leader + 1) % 3, c.link_count);
    wait_until(&mut c, |c| c.node(follower).shards.iter().flatten().all(wukong_testkit::is_ready).then_some(()));
    for (n, request) in requests.into_iter().enumerate() {
        c.node(follower).feed_and_run(0, Input::Call { call: CallId(1), request });
        c.advance(SECOND / 4);
        let response = c.node(follower).responses.pop();
        assert!(matches!(response, Some(ApiResponse::Refused(Refusal::Invalid(_)))), "request {n}: {response:?}");
    }
    assert_eq!(c.link_count, link_count);
}

/// Returns a run of `msgs`, or `None` if they travel by themselves.
fn run_of(msgs: Vec<ShardMsg>) -> Option<ShardMsg> {
    let mut run = MsgRun::new(RunKind::of(&msgs[0])?);
    for msg in msgs {
        run.append(msg, &mut SpareBoxes::default());
    }
    Some(ShardMsg::Run(run))
}

/// Impersonates a crashed node in order to send arbitrary shard messages to the leader.
struct FakePeer {
    cluster: Cluster,
    leader: usize,
    node_index: usize,
    links: ShardLinks,
    epoch: Epoch,
}

impl FakePeer {
    fn new() -> Self {
        let (mut cluster, leader) = cluster_with_chat();
        let node_index = (leader + 1) % 3;
        cluster.crash(node_index);
        let epoch = cluster.node(leader).shards[0].as_ref().unwrap().view().routes().get(SlotId(0)).epoch;
        Self {
            cluster,
            leader,
            node_index,
            links: ShardLinks::new(addr(node_index), 1, limits::SHARD_LINK_FRAGMENT_BYTES),
            epoch,
        }
    }

    /// Replaces the link to the leader with a new one.
    fn relink(&mut self) {
        self.cluster.link_down(self.leader, self.node_index);
        self.cluster.link_count += 1;
        let (link, incarnation) = (self.cluster.link_count, Incarnation(1));
        let [leader, peer] = [self.leader, self.node_index].map(replica).map(|r| PeerProcess {
            node: r.node,
            store: r.store,
            incarnation,
            shards: 1,
            shard_period: 0,
            wire_version: WIRE_VERSION,
            link,
        });
        self.links.on_link_up(leader);
        self.cluster.node(self.leader).link_fake_peer(peer);
    }

    fn send_msg(&mut self, msg: ShardMsg) {
        let mut out = Vec::new();
        self.links.send(addr(self.leader), msg);
        self.links.flush(Instant(self.cluster.time), &mut out);
        for output in out {
            let Output::Frame { frame, .. } = output else { panic!("unexpected link reset") };
            let input = Input::PeerFrame { node: replica(self.node_index).node, incarnation: Incarnation(1), frame };
            self.cluster.node(self.leader).feed_and_run(0, input);
        }
    }

    /// Returns the shard messages that the leader has queued for this peer. Call it once per link.
    fn received_msgs(&mut self) -> Vec<ShardMsg> {
        let (me, leader) = (replica(self.node_index).node, replica(self.leader).node);
        let frames = self.cluster.node(self.leader).peer_frames.iter();
        frames
            .filter(|(to, frame)| *to == me && frame[1] == wukong_core::ids::LinkClass::ShardMsg as u8)
            .filter_map(|(_, frame)| self.links.receive(Instant(0), leader, frame))
            .flat_map(|arrived| decode(&arrived.batch, arrived.clocks).unwrap())
            .collect()
    }

    /// Sends each message on a new link and asserts that the leader resets the link if and only if `resets_link` is
    /// true. Repeats the messages in runs, where possible. Then checks that the leader still serves clients.
    fn assert_each_handled(mut self, msgs: Vec<ShardMsg>, resets_link: bool) {
        let runs: Vec<ShardMsg> = msgs.iter().filter_map(|msg| run_of(vec![msg.clone()])).collect();
        for (n, msg) in msgs.into_iter().chain(runs).enumerate() {
            self.relink();
            self.send_msg(msg);
            assert_eq!(!self.cluster.node(self.leader).link_resets.is_empty(), resets_link, "message {n}");
            self.cluster.advance(10 * TICK);
        }
        self.cluster.log_in(self.leader, 2, "carol");
        assert_eq!(self.cluster.send_acked(self.leader, 2, "bob", "last").0, ReasonCode::SUCCESS);
    }

    fn reply_address<T>(&self, id: T) -> Address<T> {
        Address { shard: addr(self.node_index), id }
    }

    fn leader_request_for_slot(&self, slot: SlotId, request: ShardRequest) -> ShardMsg {
        let id = RequestId { number: u64::MAX, attempt: u32::MAX };
        ShardMsg::LeaderRequest(Box::new(LeaderRequest {
            id,
            slot,
            epoch: self.epoch,
            deadline: Instant::NEVER,
            request,
        }))
    }

    fn leader_request(&self, request: ShardRequest) -> ShardMsg {
        self.leader_request_for_slot(SlotId(0), request)
    }

    fn read_request(&self, kind: ReadKind) -> ShardMsg {
        let reply_to = self.reply_address(Reader::Call { call: 1, part: u32::MAX });
        self.leader_request(ShardRequest::Read(Box::new(ReadJob {
            reply_to,
            channel: person_channel(),
            kind,
            events: true,
            viewer: Actor::from_login_uid("bob"),
            access: wukong_core::shard_msg::Access::Granted,
            floor: 0,
            mark: None,
            overlapped_recall: false,
            skips_confirmation: false,
            is_count: false,
            group_version: 0,
        })))
    }

    fn ack_commands_request(&self, slot: SlotId, count: usize) -> ShardMsg {
        let command = UserCommand::AckCommands {
            uid: "bob".into(),
            up_to: vec![(person_channel(), 1); count],
            clear_unacked: false,
            device: None,
        };
        self.leader_request(ShardRequest::Propose {
            reply_to: self.reply_address(1),
            slot,
            command: Box::new(Command::User(command)),
        })
    }

    /// Builds a valid SEND with extreme field values, as another node would forward it, and applies `change` to it.
    fn channel_send(&self, change: impl FnOnce(&mut SendEvent)) -> ShardMsg {
        let mut event = SendEvent {
            conn: self.reply_address(ConnId(u64::MAX)),
            message_id: i64::MIN,
            deadline: Instant::NEVER,
            from_uid: "alice".into(),
            channel_id: "bob".into(),
            channel_type: 1,
            channel: Some(person_channel()),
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
            forward: Some(Forward {
                window: 0,
                attempt: u32::MAX,
                position: u64::MAX,
                epoch: self.epoch,
                message_id: -1,
                reports_admission: false,
                held_bytes: 0,
            }),
        };
        change(&mut event);
        ShardMsg::Work(Work::ChannelSend(Box::new(event)))
    }
}

#[test]
fn invalid_shard_msg_resets_link() {
    let peer = FakePeer::new();
    let channel = ChannelKey { id: oversized_text(), kind: 2 };
    let event =
        EventRequest { client_msg_no: oversized_text(), event_type: "stream.close".into(), ..EventRequest::default() };
    let event = EventJob { reply_to: peer.reply_address(1), channel: person_channel(), event };
    let contact_check = ContactCheckRequest {
        reply_to: peer.reply_address(wukong_core::shard_msg::CheckRequester::Channel(UNKNOWN_CHANNEL)),
        recipient: oversized_text(),
        sender: "alice".into(),
        cache_version: 0,
        is_ban_check: false,
        invitations: 0,
    };
    let msgs = vec![
        peer.channel_send(|event| event.topic = oversized_text()),
        peer.channel_send(|event| event.channel = Some(channel.clone())),
        peer.channel_send(|event| event.payload = vec![0; LINK_ITEM_MAX].into()),
        peer.channel_send(|event| event.conn.shard = ShardAddr::for_request(1)),
        peer.read_request(ReadKind::Window { start: 0, end: 0, limit: 0, pull_up: true, bytes: 0 }),
        peer.read_request(ReadKind::Log { generation: 0, from: 9, to: 0 }),
        peer.read_request(ReadKind::Find {
            seqs: vec![],
            ids: vec![],
            client_msg_nos: vec![oversized_text()],
            from_uid: "".into(),
        }),
        peer.read_request(ReadKind::Find {
            seqs: vec![],
            ids: vec![],
            client_msg_nos: vec![],
            from_uid: oversized_text(),
        }),
        peer.ack_commands_request(SlotId(0), limits::READ_SET_MAX + 1),
        peer.leader_request(ShardRequest::SendBan { reply_to: peer.reply_address(ConnId(1)), uid: oversized_text() }),
        peer.leader_request(ShardRequest::Membership {
            reply_to: peer.reply_address(UNKNOWN_CHANNEL),
            uid: oversized_text(),
            channel: person_channel(),
        }),
        peer.leader_request(ShardRequest::Event(Box::new(event))),
        peer.leader_request(ShardRequest::ContactCheck(Box::new(contact_check))),
        ShardMsg::Request(ShardRequest::Online { reply_to: peer.reply_address(1), uids: vec![] }),
        ShardMsg::Response(ShardResponse::Call { call: CallId(1), response: Box::new(ApiResponse::Done) }),
        ShardMsg::Response(ShardResponse::Token { auth: 0, level: Ok(1) }),
        ShardMsg::Credit { class: WorkClass::Deliver, count: u32::MAX },
        run_of(vec![peer.channel_send(|_| {}); limits::MSG_RUN_ITEMS_MAX + 1]).unwrap(),
        ShardMsg::Run(MsgRun::Deliveries {
            bodies: Default::default(),
            targets: vec![DeliveryTarget { conn: ConnId(1), body: 0, slot: SlotId(0), epoch: peer.epoch }],
        }),
    ];
    peer.assert_each_handled(msgs, true);
}

#[test]
fn unknown_ids_and_extreme_values_in_shard_msgs_are_harmless() {
    let peer = FakePeer::new();
    let (epoch, max, uid) = (peer.epoch, u64::MAX, || Text::from("alice"));
    let conn = Address { shard: addr(peer.leader).with_shard(ShardId(15)), id: ConnId(1) };
    let record = Record { seq: max, timestamp_ms: max, expire: u32::MAX, topic: oversized_text(), ..Record::default() };
    let delivery = Arc::new(Delivery::message(ChannelKey { id: oversized_text(), kind: 1 }, record, Some(conn)));
    let id = PushId { reply_to: peer.reply_address(UNKNOWN_CHANNEL), number: max, attempt: max };
    let push = |slot, count| {
        let recipients =
            vec![SlotRecipients { slot, epoch, redelivered: true, uids: vec![uid(), oversized_text()].into() }].into();
        let deliveries = vec![delivery.clone(); count].into();
        ShardMsg::Work(Work::Push(Box::new(Push { id, source: (UNKNOWN_SLOT, Epoch(max)), recipients, deliveries })))
    };
    let id = PushId { reply_to: Address { shard: conn.shard, id: UNKNOWN_CHANNEL }, ..id };
    let push_ack = PushAck { id, slots: vec![UNKNOWN_SLOT].into(), outcome: PushOutcome::Accepted, offline: vec![] };
    let mut msgs = vec![
        push(UNKNOWN_SLOT, 1),
        push(SlotId(0), 0),
        push(SlotId(0), 2),
        ShardMsg::Work(Work::Deliver { conn, delivery: delivery.clone(), slot: UNKNOWN_SLOT, epoch }),
        ShardMsg::Response(ShardResponse::PushAck(Box::new(push_ack))),
        ShardMsg::Response(ShardResponse::Lease { from: conn.shard, sent_at: max }),
        ShardMsg::Request(ShardRequest::Heads {
            reply_to: addr(peer.node_index),
            channels: vec![(max, person_channel()); 5_000],
        }),
        peer.channel_send(|_| {}),
        peer.channel_send(|event| event.from_uid = "not a participant".into()),
        peer.channel_send(|event| event.channel = Some(ChannelKey { id: "no pair".into(), kind: 1 })),
        peer.channel_send(|event| event.channel = Some(ChannelKey::default())),
        peer.read_request(ReadKind::Window { start: max, end: max, limit: max, pull_up: false, bytes: u32::MAX }),
        peer.read_request(ReadKind::Newest { from: 0, count: max, read_to: max, marked_seq: max, bytes: 0 }),
        peer.read_request(ReadKind::Log { generation: 0, from: 0, to: max }),
        peer.ack_commands_request(UNKNOWN_SLOT, 1),
        peer.leader_request_for_slot(
            UNKNOWN_SLOT,
            ShardRequest::Online { reply_to: peer.reply_address(1), uids: vec![oversized_text()] },
        ),
    ];
    let node = replica(peer.node_index).node;
    let health = NodeHealth {
        node,
        condition: Condition::default(),
        withdrawn: false,
        stopping: false,
        stable: true,
        links: u8::MAX,
    };
    let notifications = [
        Notification::LeaderAnnounced { slots: vec![(UNKNOWN_SLOT, Epoch(max))] },
        Notification::LeaderResigned { slot: UNKNOWN_SLOT },
        Notification::PresenceResync(PresenceResync { slot: UNKNOWN_SLOT, epoch, conns: vec![], last: true }),
        Notification::Registered { slot: UNKNOWN_SLOT, epoch, missed: vec![ConnId(max)] },
        Notification::DeliveryBarrierAck { push_seq: max, epochs: vec![Epoch(0); 70_000] },
        Notification::UsageReport { conn, uid: uid(), messages: u32::MAX, bytes: u32::MAX },
        Notification::FanOut { conn, uid: uid(), count: u32::MAX },
        Notification::Throttle { conn, until: Instant::NEVER },
        Notification::CloseConn { conn, disconnect: Some(oversized_text()), after: Duration::MAX },
        Notification::Health(HealthMsg::Node(Box::new(HealthReport { own: health, peers: vec![health; 255] }))),
    ];
    msgs.extend(notifications.map(ShardMsg::Notification));
    peer.assert_each_handled(msgs, false);
}

#[test]
fn work_far_above_credit_resets_link() {
    const PAGES: usize = 64;
    let mut peer = FakePeer::new();
    let member_count = PAGES * MEMBERS_PAGE as usize;
    let members: Vec<Text> = (0..member_count).map(|n| Text::from(format!("{n:05}").as_str())).collect();
    let (epoch, uids) = (peer.epoch, Uids::shared(1, &members));
    // Each reference to the list takes a few bytes and costs `PAGES` credits. The push costs just over half the limit.
    let entry = SlotRecipients { slot: UNKNOWN_SLOT, epoch, redelivered: false, uids };
    let mut recipients = vec![entry; limits::SHARD_MSG_CREDIT_RETURN_MAX / 2 / PAGES];
    recipients.iter_mut().skip(1).for_each(|entry| entry.uids.make_reference());
    let id = PushId { reply_to: peer.reply_address(UNKNOWN_CHANNEL), number: 1, attempt: 1 };
    let push = Push { id, source: (SlotId(0), epoch), recipients: recipients.into(), deliveries: Default::default() };
    for (count, resets_link) in [(1, false), (2, true)] {
        peer.relink();
        peer.send_msg(ShardMsg::Run(MsgRun::Pushes(vec![push.clone(); count])));
        assert_eq!(!peer.cluster.node(peer.leader).link_resets.is_empty(), resets_link, "{count} pushes");
        peer.cluster.advance(10 * TICK);
    }
}

#[test]
fn runs_keep_order_with_other_shard_msgs() {
    let mut peer = FakePeer::new();
    peer.relink();
    // The leader responds at once to a barrier, and to a push for an unknown slot.
    let push = |number| {
        let id = PushId { reply_to: peer.reply_address(UNKNOWN_CHANNEL), number, attempt: number };
        let (epoch, uids) = (peer.epoch, vec![Text::from("bob")].into());
        let recipients = vec![SlotRecipients { slot: UNKNOWN_SLOT, epoch, redelivered: false, uids }].into();
        let (source, deliveries) = ((SlotId(0), epoch), Default::default());
        ShardMsg::Work(Work::Push(Box::new(Push { id, source, recipients, deliveries })))
    };
    let [first, last] = [[1, 2], [4, 5]].map(|numbers| run_of(numbers.map(push).into()).unwrap());
    peer.links.send(addr(peer.leader), first);
    peer.links.send(addr(peer.leader), ShardMsg::Notification(Notification::DeliveryBarrier { push_seq: 3 }));
    peer.send_msg(last);
    let numbers = |msg: ShardMsg| match msg {
        ShardMsg::Run(MsgRun::PushAcks(acks)) => Some(Vec::from_iter(acks.iter().map(|ack| ack.id.number))),
        ShardMsg::Notification(Notification::DeliveryBarrierAck { push_seq, .. }) => Some(vec![push_seq]),
        _ => None,
    };
    let responses: Vec<Vec<u64>> = peer.received_msgs().into_iter().filter_map(numbers).collect();
    assert_eq!(responses, [vec![1, 2], vec![3], vec![4, 5]]);
}

#[test]
fn mismatched_leader_response_is_not_delivered_to_caller() {
    let mut peer = FakePeer::new();
    peer.relink();
    peer.send_msg(ShardMsg::Notification(Notification::LeaderAnnounced {
        slots: vec![(SlotId(0), Epoch(peer.epoch.0 + 1))],
    }));
    let node = peer.cluster.node(peer.leader);
    node.feed_and_run(0, Input::Call { call: CallId(1), request: ApiRequest::SystemUids(SystemUids) });
    let request_id = peer
        .received_msgs()
        .into_iter()
        .find_map(|msg| if let ShardMsg::LeaderRequest(request) = msg { Some(request.id) } else { None });
    let result = Ok(ShardResponse::Call { call: CallId(2), response: Box::new(ApiResponse::Done) });
    peer.send_msg(ShardMsg::LeaderResponse(Box::new(LeaderResponse { id: request_id.unwrap(), result })));
    assert_eq!(peer.cluster.node(peer.leader).responses, [ApiResponse::Refused(Refusal::Timeout)]);
}
