//! Converts [`Item`]s into the protobuf messages of a frame. The numeric codes must match those in `from_wire.rs`.

use super::{Group, Item};
use wukong_base::ids::{ChannelKey, Position};
use wukong_proto::peer as p;
use wukong_proto::peer::{GroupMessage, ItemKind, LogItemKind};
use wukong_raft::config::{Config, Replica};
use wukong_raft::message::{Body, Envelope, Fetch, Item as LogItem, LogSummary, Message, RefuseKind, Snapshot};

/// Converts one item. The result has no addresses, because they are those of the link.
pub(super) fn item(item: &Item) -> p::Item {
    let kind = match item {
        Item::Group { group, envelope } => ItemKind::Group(group_item(group, envelope)),
        Item::Append { .. } | Item::Ack { .. } => return self::item(&item.clone().into_general()),
        Item::BulkSync { slot, epoch, msg, .. } => {
            ItemKind::BulkSync(p::BulkSync { slot: u32::from(slot.0), epoch: epoch.0, body: msg.encode() })
        }
        Item::Ping(ping) => {
            ItemKind::Ping(p::Ping { clock_ms: ping.clock_ms, load: ping.load, progress: ping.progress })
        }
    };
    p::Item { kind: Some(kind) }
}

fn group_item(group: &Group, envelope: &Envelope) -> p::GroupItem {
    let group = match group {
        Group::Slot(slot) => p::Group::Slot(u32::from(slot.0)),
        Group::Channel { channel, generation } => p::Group::Channel(channel_name(channel, *generation)),
    };
    p::GroupItem { group: Some(group), epoch: envelope.epoch.0, message: Some(raft_message(&envelope.message)) }
}

fn raft_message(message: &Message) -> GroupMessage {
    match message {
        Message::PreVoteReq { next_epoch, pos } => {
            GroupMessage::PreVoteReq(p::PreVoteReq { next_epoch: next_epoch.0, pos: position(*pos) })
        }
        Message::PreVoteResp { next_epoch, granted, leader } => GroupMessage::PreVoteResp(p::PreVoteResp {
            next_epoch: next_epoch.0,
            granted: *granted,
            leader: leader.map(replica),
        }),
        Message::VoteReq { pos, transfer } => GroupMessage::VoteReq(p::VoteReq {
            pos: position(*pos),
            transfer: transfer.map(|t| p::TransferToken { epoch: t.epoch.0, nonce: t.nonce }),
        }),
        Message::VoteResp { granted } => GroupMessage::VoteResp(p::VoteResp { granted: *granted }),
        Message::BeginEpoch { marker_index, hw } => {
            GroupMessage::BeginEpoch(p::BeginEpoch { marker_index: *marker_index, hw: *hw })
        }
        Message::Heartbeat { seq, hw } => GroupMessage::Heartbeat(p::Heartbeat { seq: *seq, hw: *hw }),
        Message::Fetch(fetch) => GroupMessage::Fetch(self::fetch(fetch)),
        Message::Items { prev, items, hw, distributed, leader_last_index, fetch_seq } => {
            GroupMessage::Items(p::Items {
                prev: position(*prev),
                items: p::List(items.iter().map(log_item).collect()),
                hw: *hw,
                leader_last_index: *leader_last_index,
                fetch_seq: *fetch_seq,
                distributed: *distributed,
            })
        }
        Message::Diverged { req_pos, keep } => {
            GroupMessage::Diverged(p::Diverged { req_pos: position(*req_pos), keep: position(*keep) })
        }
        Message::NeedSnapshot { snapshot } => {
            GroupMessage::NeedSnapshot(p::NeedSnapshot { snapshot: self::snapshot(snapshot) })
        }
        Message::SnapshotFetch { id, offset } => {
            GroupMessage::SnapshotFetch(p::SnapshotFetch { id: *id, offset: *offset })
        }
        Message::SnapshotChunk { id, offset, bytes, last } => GroupMessage::SnapshotChunk(p::SnapshotChunk {
            id: *id,
            offset: *offset,
            bytes: bytes.clone(),
            last: *last,
        }),
        Message::Refuse { kind, leader } => {
            GroupMessage::Refuse(p::Refuse { kind: refusal(*kind), leader: leader.map(replica) })
        }
        Message::EndEpoch { successors } => GroupMessage::EndEpoch(p::EndEpoch { successors: replicas(successors) }),
        Message::TimeoutNow { token } => {
            GroupMessage::TimeoutNow(p::TransferToken { epoch: token.epoch.0, nonce: token.nonce })
        }
        Message::ReadReq { ctx } => GroupMessage::ReadReq(p::ReadReq { ctx: *ctx }),
        Message::ReadResp { ctx, index } => GroupMessage::ReadResp(p::ReadResp { ctx: *ctx, index: *index }),
        Message::Probe { config_version } => GroupMessage::Probe(p::Probe { config_version: *config_version }),
        Message::ProbeResp { config_version, log } => {
            GroupMessage::ProbeResp(p::ProbeResp { config_version: *config_version, log: log_summary(*log) })
        }
        Message::LogRequest { pos } => GroupMessage::LogRequest(position(*pos)),
        Message::LogItems { prev, items, log } => GroupMessage::LogItems(p::LogItems {
            prev: position(*prev),
            items: p::List(items.iter().map(log_item).collect()),
            log: log_summary(*log),
        }),
        Message::LogDiverged { req_pos, keep } => {
            GroupMessage::LogDiverged(p::Diverged { req_pos: position(*req_pos), keep: position(*keep) })
        }
        Message::Quiesce { pos, hw } => GroupMessage::Quiesce(p::Quiesce { pos: position(*pos), hw: *hw }),
        Message::QuiesceAck { pos } => GroupMessage::QuiesceAck(p::QuiesceAck { pos: position(*pos) }),
    }
}

fn fetch(f: &Fetch) -> p::Fetch {
    p::Fetch {
        seq: f.seq,
        pos: position(f.pos),
        durable: position(f.durable),
        hw: f.hw,
        heartbeat_seq: f.heartbeat_seq,
        respond_now: f.respond_now,
        corrupt: f.corrupt,
        config_version: f.config_version,
    }
}

fn log_item(item: &LogItem) -> p::LogItem {
    let kind = match item {
        LogItem::EpochMarker { epoch, at } => LogItemKind::EpochMarker(p::EpochMarker { epoch: epoch.0, at: *at }),
        LogItem::Entry(e) => match &e.body {
            Body::Data(body) => {
                LogItemKind::Data(p::DataEntry { index: e.index, epoch: e.epoch.0, body: body.clone() })
            }
            Body::Pruned { first } => {
                LogItemKind::Pruned(p::PrunedEntries { first: *first, last: e.index, epoch: e.epoch.0 })
            }
            Body::Config(c) => {
                LogItemKind::Config(p::ConfigEntry { index: e.index, epoch: e.epoch.0, config: config(c) })
            }
        },
    };
    p::LogItem { kind: Some(kind) }
}

const fn refusal(kind: RefuseKind) -> u32 {
    match kind {
        RefuseKind::NotLeader => 1,
        RefuseKind::Fenced => 2,
        RefuseKind::Busy => 3,
        RefuseKind::Removed => 4,
        RefuseKind::Version => 5,
    }
}

const fn log_summary(log: LogSummary) -> p::LogSummary {
    p::LogSummary { end: position(log.end), hw: log.hw, distributed: log.distributed }
}

fn channel_name(channel: &ChannelKey, generation: u64) -> p::ChannelName {
    p::ChannelName { id: channel.id.clone().into_bytes(), kind: u32::from(channel.kind), generation }
}

const fn position(pos: Position) -> p::Position {
    p::Position { epoch: pos.epoch.0, index: pos.index }
}

fn replica(r: Replica) -> p::Replica {
    p::Replica { node: u32::from(r.node.0), store_high: (r.store.0 >> 64) as u64, store_low: r.store.0 as u64 }
}

fn replicas(list: &[Replica]) -> p::Replicas {
    p::List(list.iter().copied().map(replica).collect())
}

fn config(c: &Config) -> p::Config {
    p::Config {
        version: c.version,
        voters: replicas(&c.voters),
        voters_out: replicas(&c.voters_out),
        learners: replicas(&c.learners),
    }
}

fn snapshot(s: &Snapshot) -> p::Snapshot {
    p::Snapshot {
        id: s.id,
        base: position(s.base),
        config: config(&s.config),
        config_index: s.config_index,
        size: s.size,
    }
}
