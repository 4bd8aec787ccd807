//! Samples of the traffic on a link between nodes: the handshake, Raft frames and shard messages.

use crate::sampler::{Sampler, build, variants};
use crate::suite::{Suite, check_levels, hex};
use bytes::Bytes;
use std::sync::Arc;
use wukong_api::api::{ApiRequest, ApiResponse};
use wukong_api::ids::{
    ChannelKey, Epoch, Incarnation, NodeId, PeerProcess, Position, ShardAddr, ShardId, ShardMap, SlotId, StoreId,
};
use wukong_api::raft::config::{Config, Replica};
use wukong_api::raft::message::{
    Body, Entry, Envelope, Fetch, Item as LogItem, LogSummary, Message, RefuseKind, Snapshot, TransferToken,
};
use wukong_api::raft::steady::{Ack, Append, Header};
use wukong_api::shard_msg::store_check::CheckFrame;
use wukong_api::shard_msg::{ShardMsg, Work};
use wukong_api::time::Instant;
use wukong_link::bulk_sync::SyncMsg;
use wukong_link::shard_msg::{Batch, Clocks, ShardLinks, decode};
use wukong_link::{Group, Item, Links, Output, Ping, WIRE_VERSION};
use wukong_proto::hello::{self, Handshake, Hello, Refusal, RefusalCode, Side};

const CLUSTER: u128 = (3 << 64) | 4;
const SENDER: Replica = Replica { node: NodeId(1), store: StoreId((5 << 64) | 6) };
const RECEIVER: Replica = Replica { node: NodeId(2), store: StoreId((7 << 64) | 8) };

fn process(Replica { node, store }: Replica) -> PeerProcess {
    let incarnation = Incarnation(10 + u64::from(node.0));
    PeerProcess { node, store, incarnation, shards: 1, shard_period: 0, wire_version: WIRE_VERSION, link: 9 }
}

fn frames(outputs: Vec<Output>) -> Vec<Bytes> {
    let frame = |output| match output {
        Output::Frame { frame, .. } => frame,
        Output::Reset { .. } => panic!("the link must not be reset"),
    };
    outputs.into_iter().map(frame).collect()
}

fn linked_pair() -> [Links; 2] {
    [(SENDER, RECEIVER), (RECEIVER, SENDER)].map(|(local, peer)| {
        let mut links = Links::new(local, process(local).incarnation, CLUSTER, ShardMap::modulo(1), ShardId(0));
        links.on_link_up(process(peer));
        links
    })
}

/// Sends each list of items in one flush of a new link, and checks that it arrives. Returns the sent frames.
fn raft_frames(flushes: &[Vec<Item>]) -> String {
    let [mut sender, mut receiver] = linked_pair();
    let mut sent = Vec::new();
    for items in flushes {
        let (mut outputs, mut replies, mut received) = (Vec::new(), Vec::new(), Vec::new());
        items.iter().for_each(|item| sender.send(RECEIVER.node, SlotId(0), item.clone()));
        sender.flush(Instant(1), &mut outputs);
        for frame in frames(outputs) {
            receiver.receive(SENDER.node, process(SENDER).incarnation, &frame, &mut received).unwrap();
            sent.push(hex(frame));
        }
        let general = |items: &[Item]| Vec::from_iter(items.iter().cloned().map(Item::into_general));
        assert_eq!(general(&received), general(items));
        // The ping carries the receiver's acknowledgments.
        receiver.send(SENDER.node, SlotId(0), Item::Ping(Ping { clock_ms: 0, load: 0, progress: 0 }));
        receiver.flush(Instant(1), &mut replies);
        for frame in frames(replies) {
            sender.receive(RECEIVER.node, process(RECEIVER).incarnation, &frame, &mut received).unwrap();
        }
    }
    sent.join(" ")
}

fn envelope(message: Message) -> Envelope {
    Envelope { from: SENDER, to: RECEIVER, from_incarnation: process(SENDER).incarnation, epoch: Epoch(13), message }
}

fn item(s: &Sampler<'_>) -> Item {
    let header = Header { from: SENDER, to: RECEIVER, from_incarnation: process(SENDER).incarnation, epoch: Epoch(13) };
    let batch = vec![Bytes::from_static(b"row")].into();
    variants! { s, Item {
        Group {
            group: variants!(s, Group { Channel { channel, generation }, Slot { 0 } }),
            envelope: envelope(raft_message(s)),
        },
        BulkSync { slot, from: SENDER, epoch, msg: SyncMsg::Missed(s.value()) },
        Ping { 0: build!(s, Ping { clock_ms, load, progress }) },
        Append { channel, generation, append: Append { header, prev: 4, batch, hw: 3, distributed: 2, fetch_seq: 1 } },
        Ack { channel, generation, ack: Ack { header, index: 5, hw: 3, seq: 2, config_version: 1 } },
    }}
}

fn raft_message(s: &Sampler<'_>) -> Message {
    variants! { s, Message {
        PreVoteReq { next_epoch, pos },
        PreVoteResp { next_epoch, granted, leader },
        VoteReq { pos, transfer: s.option().map(|s| build!(s, TransferToken { epoch, nonce })) },
        VoteResp { granted },
        BeginEpoch { marker_index, hw },
        Heartbeat { seq, hw },
        Fetch { 0: fetch(s) },
        Items { prev, items: vec![log_item(s)], hw, distributed, leader_last_index, fetch_seq },
        Diverged { req_pos, keep },
        NeedSnapshot { snapshot: Arc::new(build!(s, Snapshot { id, base, config: config(s), config_index, size })) },
        SnapshotFetch { id, offset },
        SnapshotChunk { id, offset, bytes, last },
        Refuse { kind: variants!(s, RefuseKind { NotLeader {}, Fenced {}, Busy {}, Removed {}, Version {} }), leader },
        EndEpoch { successors: vec![SENDER, RECEIVER] },
        TimeoutNow { token: build!(s, TransferToken { epoch, nonce }) },
        ReadReq { ctx },
        ReadResp { ctx, index },
        Probe { config_version },
        ProbeResp { config_version, log: build!(s, LogSummary { end, hw, distributed }) },
        LogRequest { pos },
        LogItems { prev, items: vec![log_item(s)], log: build!(s, LogSummary { end, hw, distributed }) },
        LogDiverged { req_pos, keep },
        Quiesce { pos, hw },
        QuiesceAck { pos },
    }}
}

fn fetch(s: &Sampler<'_>) -> Fetch {
    build!(s, Fetch { seq, pos, durable, hw, heartbeat_seq, respond_now, corrupt, config_version })
}

fn config(s: &Sampler<'_>) -> Arc<Config> {
    Arc::new(build!(s, Config { version, voters, voters_out, learners }))
}

fn log_item(s: &Sampler<'_>) -> LogItem {
    variants! { s, LogItem {
        EpochMarker { epoch, at },
        Entry { 0: build!(s, Entry {
            index, epoch, body: variants!(s, Body { Data { 0 }, Config { 0: config(s) }, Pruned { first } }),
        }) },
    }}
}

/// Sends `message` for several slots repeatedly, so that the link packs the items and then refers to a cached pack.
fn packed_frames(message: &Message) -> String {
    let item = |slot| Item::Group { group: Group::Slot(SlotId(slot)), envelope: envelope(message.clone()) };
    raft_frames(&vec![(1..9).map(item).collect(); 3])
}

/// Returns the frames of a block with two records and of its acknowledgment.
fn block_frames() -> String {
    let mut ends = linked_pair();
    let (prev, pos) = (Position { epoch: Epoch(12), index: 20 }, Position { epoch: Epoch(13), index: 21 });
    let entry = Entry { index: 21, epoch: pos.epoch, body: Body::Data(Bytes::from_static(b"row")) };
    let items = vec![LogItem::EpochMarker { epoch: pos.epoch, at: 20 }, LogItem::Entry(entry)];
    let append = Message::Items { prev, items, hw: 19, distributed: 18, leader_last_index: 22, fetch_seq: 30 };
    let ack = Message::Fetch(Fetch { seq: 31, pos, durable: pos, hw: 19, config_version: 4, ..Fetch::default() });
    let sent = [(0_usize, SENDER, RECEIVER, append), (1, RECEIVER, SENDER, ack)].map(|(end, from, to, message)| {
        let (from_incarnation, mut outputs) = (process(from).incarnation, Vec::new());
        for id in ["a", "b"] {
            let group = Group::Channel { channel: ChannelKey { id: id.into(), kind: 2 }, generation: 5 };
            let envelope = Envelope { from, to, from_incarnation, epoch: pos.epoch, message: message.clone() };
            ends[end].send(to.node, SlotId(0), Item::Group { group, envelope });
        }
        ends[end].flush(Instant(1), &mut outputs);
        let frame = frames(outputs).remove(0);
        ends[1 - end].receive(from.node, from_incarnation, &frame, &mut Vec::new()).unwrap();
        hex(frame)
    });
    sent.join(" ")
}

/// Sends one delivery twice, so that the batch has a back reference. Returns the frames of its fragments.
fn shard_link_frames(s: &Sampler<'_>) -> String {
    let [from, to] = [SENDER, RECEIVER].map(|store| ShardAddr::new(store.node, process(store).incarnation, ShardId(0)));
    let (mut links, mut outputs) = (ShardLinks::new(from, 1, 64), Vec::new());
    links.on_link_up(process(RECEIVER));
    let msg = ShardMsg::Work(Sampler::new("Work:Deliver", &Default::default()).value::<Work>());
    links.send(to, msg.clone());
    links.send(to, msg);
    links.flush(s.value(), &mut outputs);
    Vec::from_iter(frames(outputs).iter().map(hex)).join(" ")
}

fn handshake(s: &Sampler<'_>) -> Handshake {
    variants! { s, Handshake {
        Hello { hello },
        NodeRpc { nonce, target },
        Authenticator { 0 },
        Welcome {},
        Refused { 0: build!(s, Refusal { reason, code: variants!(s, RefusalCode {
            Other {}, ClusterMismatch {}, WrongNode {}, UnknownNode {}, NoCommonVersion {}, WrongSecret {},
            OldIncarnation {}, DuplicateStore {}, StoreMismatch {}, SelfConnection {}, OldLink {}, Busy {},
            SettingsMismatch {},
        }) }) },
    }}
}

#[test]
fn link_frames_match_golden_files() {
    let mut suite = Suite::default();
    suite.add("Hello", |s| {
        let hello = build! { s, Hello {
            cluster: CLUSTER, node: 1, store: SENDER.store.0, shards: 2, class: 3, wire_min: 4, wire_max: 5,
            shard_period: 0, incarnation, link, settings, settings_revision, nonce,
        }};
        assert_eq!(Hello::decode(&hello.encode()).as_ref(), Ok(&hello));
        hex(hello.encode())
    });
    suite.add("Handshake", |s| {
        let message = handshake(s);
        assert_eq!(Handshake::decode(&message.encode()).as_ref(), Ok(&message));
        hex(message.encode())
    });
    suite.add("transcript", |s| hex(hello::transcript(variants!(s, Side { Dial {}, Accept {} }), b"a", b"b")));
    suite.add("transport", |_| {
        [hello::RESET_REQUEST, hello::RESET_ACK, hello::STOPPING, &hello::encode_ping(1)].map(hex).join(" ")
    });
    suite.add("wire-version-min", |_| hello::WIRE_VERSION_MIN.to_string());
    suite.add("Item", |s| raft_frames(&[vec![item(s)]]));
    suite.add("packed-heartbeats", |s| packed_frames(&build!(s, Message::Heartbeat { seq, hw })));
    suite.add("packed-fetches", |s| packed_frames(&Message::Fetch(Fetch { config_version: 0, ..fetch(s) })));
    suite.add("block", |_| block_frames());
    suite.add("shard-link", shard_link_frames);
    suite.add("snapshot-chunk", |s| {
        hex(wukong_core::slot::encode_snapshot_chunk(&[(Bytes::from_static(b"\0\x03key"), s.value())].into()))
    });
    suite.check("links");
}

/// Covers the protobuf fields that are zero in all sample frames.
#[test]
fn protobuf_fields_match_golden_files() {
    let mut suite = Suite::default();
    for file in ["handshake", "peer", "peer_service"] {
        let path = wukong_tests::workspace_root().join(format!("proto/protobuf/{file}.proto"));
        let (source, mut message) = (std::fs::read_to_string(path).unwrap(), "");
        for line in source.lines().filter_map(|line| line.split("//").next()) {
            match Vec::from_iter(line.split_whitespace())[..] {
                ["message", name, ..] => message = name,
                [ref field_type @ .., name, "=", number] if !field_type.is_empty() => {
                    let text = format!("{} = {number}", field_type.join(" "));
                    suite.add(&format!("{file}/{message}/{name}"), move |_| text.clone());
                }
                _ => {}
            }
        }
    }
    suite.check("protobuf");
}

#[test]
fn shard_messages_match_golden_files() {
    let mut suite = Suite::default();
    suite.add_postcard::<ApiRequest>("ApiRequest");
    suite.add_postcard::<ApiResponse>("ApiResponse");
    suite.add("ShardMsg", |s| {
        let bytes = Batch::from_msg(s.value()).into_bytes();
        assert_eq!(Batch::from_msg(decode(&bytes, Clocks::default()).unwrap().remove(0)).bytes(), bytes);
        hex(bytes)
    });
    suite.add("CheckFrame", |s| hex(s.value::<CheckFrame>().encode()));
    suite.add_postcard::<SyncMsg>("SyncMsg");
    let lines = suite.check("shard-messages");
    // A response needs no level of its own, so this only rejects a level that is too high.
    check_levels(&lines, "ShardMsg", |s| (0, s.value::<ShardMsg>().min_level()));
    check_levels(&lines, "ApiRequest", |s| {
        let request: ApiRequest = s.value();
        (postcard::from_bytes(&postcard::to_allocvec(&request).unwrap()).unwrap(), request.min_level())
    });
}
