//! Proptest strategies for all items that a Raft link carries.

use super::pair::{A, B, replica};
use bytes::Bytes;
use proptest::collection::vec;
use proptest::option;
use proptest::prelude::*;
use std::sync::Arc;
use wukong_api::ids::{ChannelKey, Epoch, Incarnation, NodeId, Position, SlotId, StoreId};
use wukong_api::raft::config::{Config, Replica};
use wukong_api::raft::message::{
    Body, Entry, Envelope, Fetch, Item as LogItem, LogSummary, Message, RefuseKind, Snapshot, TransferToken,
};
use wukong_link::bulk_sync::{CopyError, HeadStatus, HeadSummary, LogPart, SyncMsg, SyncRequest, SyncResponse};
use wukong_link::{Group, Item, Ping};
use wukong_proto::Text;

fn num() -> impl Strategy<Value = u64> {
    prop_oneof![Just(0), 1..200_u64, any::<u64>()]
}

fn epoch() -> impl Strategy<Value = Epoch> {
    num().prop_map(Epoch)
}

fn pos() -> impl Strategy<Value = Position> {
    (epoch(), num()).prop_map(|(epoch, index)| Position { epoch, index })
}

fn any_replica() -> impl Strategy<Value = Replica> {
    (any::<u16>(), any::<u128>()).prop_map(|(node, store)| Replica { node: NodeId(node), store: StoreId(store) })
}

fn replicas() -> impl Strategy<Value = Vec<Replica>> {
    vec(any_replica(), 0..6)
}

fn body() -> impl Strategy<Value = Bytes> {
    prop_oneof![8 => vec(any::<u8>(), 0..300), 1 => vec(any::<u8>(), 20_000..20_001)].prop_map(Bytes::from)
}

fn config() -> impl Strategy<Value = Config> {
    (num(), replicas(), replicas(), replicas()).prop_map(|(version, voters, voters_out, learners)| Config {
        version,
        voters,
        voters_out,
        learners,
    })
}

fn log_item() -> impl Strategy<Value = LogItem> {
    let entry = |index, epoch, body| LogItem::Entry(Entry { index, epoch, body });
    prop_oneof![
        1 => (epoch(), num()).prop_map(|(epoch, at)| LogItem::EpochMarker { epoch, at }),
        4 => (num(), epoch(), body()).prop_map(move |(i, e, b)| entry(i, e, Body::Data(b))),
        1 => (num(), epoch(), num()).prop_map(move |(i, e, first)| entry(i, e, Body::Pruned { first })),
        1 => (num(), epoch(), config()).prop_map(move |(i, e, c)| entry(i, e, Body::Config(Arc::new(c)))),
    ]
}

fn snapshot() -> impl Strategy<Value = Snapshot> {
    (any::<u64>(), pos(), config(), num(), num()).prop_map(|(id, base, config, config_index, size)| Snapshot {
        id,
        base,
        config: Arc::new(config),
        config_index,
        size,
    })
}

fn log_summary() -> impl Strategy<Value = LogSummary> {
    (pos(), num(), num()).prop_map(|(end, hw, distributed)| LogSummary { end, hw, distributed })
}

fn refusal() -> impl Strategy<Value = RefuseKind> {
    prop::sample::select(vec![
        RefuseKind::NotLeader,
        RefuseKind::Fenced,
        RefuseKind::Busy,
        RefuseKind::Removed,
        RefuseKind::Version,
    ])
}

fn token() -> impl Strategy<Value = TransferToken> {
    (epoch(), any::<u64>()).prop_map(|(epoch, nonce)| TransferToken { epoch, nonce })
}

fn fetch() -> impl Strategy<Value = Fetch> {
    (num(), pos(), pos(), num(), num(), any::<bool>(), any::<bool>(), 0..2_u64).prop_map(
        |(seq, pos, durable, hw, heartbeat, respond_now, corrupt, config_version)| Fetch {
            seq,
            pos,
            durable,
            hw,
            heartbeat_seq: heartbeat,
            respond_now,
            corrupt,
            config_version,
        },
    )
}

/// The number of Raft message kinds that `message` generates. Its argument `kind` must be below this value. The test
/// `every_kind_is_generated` checks that each such argument generates a different kind.
pub const MESSAGE_KINDS: usize = 22;

pub fn message(kind: usize) -> BoxedStrategy<Message> {
    match kind {
        0 => (epoch(), pos()).prop_map(|(next_epoch, pos)| Message::PreVoteReq { next_epoch, pos }).boxed(),
        1 => (epoch(), any::<bool>(), option::of(any_replica()))
            .prop_map(|(next_epoch, granted, leader)| Message::PreVoteResp { next_epoch, granted, leader })
            .boxed(),
        2 => (pos(), option::of(token())).prop_map(|(pos, transfer)| Message::VoteReq { pos, transfer }).boxed(),
        3 => any::<bool>().prop_map(|granted| Message::VoteResp { granted }).boxed(),
        4 => (num(), num()).prop_map(|(marker_index, hw)| Message::BeginEpoch { marker_index, hw }).boxed(),
        5 => (num(), num()).prop_map(|(seq, hw)| Message::Heartbeat { seq, hw }).boxed(),
        6 => fetch().prop_map(Message::Fetch).boxed(),
        7 => (pos(), vec(log_item(), 0..20), num(), num(), num(), num())
            .prop_map(|(prev, items, hw, distributed, leader_last_index, fetch_seq)| Message::Items {
                prev,
                items,
                hw,
                distributed,
                leader_last_index,
                fetch_seq,
            })
            .boxed(),
        8 => (pos(), pos()).prop_map(|(req_pos, keep)| Message::Diverged { req_pos, keep }).boxed(),
        9 => snapshot().prop_map(|s| Message::NeedSnapshot { snapshot: Arc::new(s) }).boxed(),
        10 => (any::<u64>(), num()).prop_map(|(id, offset)| Message::SnapshotFetch { id, offset }).boxed(),
        11 => (any::<u64>(), num(), body(), any::<bool>())
            .prop_map(|(id, offset, bytes, last)| Message::SnapshotChunk { id, offset, bytes, last })
            .boxed(),
        12 => {
            (refusal(), option::of(any_replica())).prop_map(|(kind, leader)| Message::Refuse { kind, leader }).boxed()
        }
        13 => replicas().prop_map(|successors| Message::EndEpoch { successors }).boxed(),
        14 => token().prop_map(|token| Message::TimeoutNow { token }).boxed(),
        15 => num().prop_map(|ctx| Message::ReadReq { ctx }).boxed(),
        16 => (num(), option::of(num())).prop_map(|(ctx, index)| Message::ReadResp { ctx, index }).boxed(),
        17 => num().prop_map(|config_version| Message::Probe { config_version }).boxed(),
        18 => {
            (num(), log_summary()).prop_map(|(config_version, log)| Message::ProbeResp { config_version, log }).boxed()
        }
        19 => (pos(), num()).prop_map(|(pos, hw)| Message::Quiesce { pos, hw }).boxed(),
        20 => pos().prop_map(|pos| Message::QuiesceAck { pos }).boxed(),
        _ => prop_oneof![
            pos().prop_map(|pos| Message::LogRequest { pos }),
            (pos(), vec(log_item(), 0..20), log_summary()).prop_map(|(prev, items, log)| Message::LogItems {
                prev,
                items,
                log
            }),
            (pos(), pos()).prop_map(|(req_pos, keep)| Message::LogDiverged { req_pos, keep }),
        ]
        .boxed(),
    }
}

fn channel() -> impl Strategy<Value = ChannelKey> {
    ("\\PC{0,30}", any::<u8>()).prop_map(|(id, kind)| ChannelKey { id: Text::from(id.as_str()), kind })
}

fn group() -> impl Strategy<Value = Group> {
    prop_oneof![
        any::<u16>().prop_map(|n| Group::Slot(SlotId(n))),
        (channel(), num()).prop_map(|(channel, generation)| Group::Channel { channel, generation }),
    ]
}

fn sync_msg() -> impl Strategy<Value = SyncMsg> {
    let status = prop::sample::select(vec![HeadStatus::Quiesced, HeadStatus::Dirty, HeadStatus::Unreadable]);
    let row =
        (channel(), num(), epoch(), 0..200_u64, status).prop_map(|(channel, generation, epoch, index, status)| {
            HeadSummary { channel, generation, end: Position { epoch, index }, status }
        });
    let part =
        (channel(), num(), 0..200_u64, vec(any::<u8>(), 0..64)).prop_map(|(channel, generation, index, row)| LogPart {
            channel,
            generation,
            prev: Position { epoch: Epoch(1), index },
            last_seq: index + 2,
            markers: vec![(Epoch(2), index)],
            rows: vec![(index + 1, row.into())],
            is_last: true,
        });
    let request = prop_oneof![
        (option::of(channel()), option::of(channel()), num())
            .prop_map(|(after, upto, applied_min)| SyncRequest::ListHeads { after, upto, applied_min }),
        vec(part, 1..4).prop_map(SyncRequest::Write),
        (vec(channel(), 1..4), num())
            .prop_map(|(channels, applied_min)| SyncRequest::GetHeads { channels, applied_min }),
    ];
    let response = prop_oneof![
        (vec(row, 0..5), option::of(channel())).prop_map(|(rows, upto)| SyncResponse::Heads { rows, upto }),
        Just(SyncResponse::Written(vec![Ok(()), Err(CopyError::NeedsRaft)])),
    ];
    prop_oneof![
        (num(), request).prop_map(|(id, request)| SyncMsg::Request(id, request)),
        (num(), response).prop_map(|(id, response)| SyncMsg::Response(id, response)),
        channel().prop_map(SyncMsg::Missed),
    ]
}

/// Generates any item from A (incarnation 1) to B.
pub fn item() -> impl Strategy<Value = Item> {
    let any_message = (0..MESSAGE_KINDS).prop_flat_map(message);
    prop_oneof![
        10 => (group(), epoch(), any_message).prop_map(|(group, epoch, message)| Item::Group {
            group,
            envelope: Envelope { from: replica(A), to: replica(B), from_incarnation: Incarnation(1), epoch, message },
        }),
        1 => (any::<u64>(), any::<u32>(), any::<u64>())
            .prop_map(|(clock_ms, load, progress)| Item::Ping(Ping { clock_ms, load, progress })),
        1 => (any::<u16>(), epoch(), sync_msg()).prop_map(|(slot, epoch, msg)| Item::BulkSync {
            slot: SlotId(slot),
            from: replica(A),
            epoch,
            msg,
        }),
    ]
}
