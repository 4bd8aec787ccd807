//! Converts the protobuf messages of a frame from another node into [`Item`]s. Invalid input causes an error, never a
//! panic.
//!
//! An unknown kind or enum value causes [`FrameError::Version`], because a newer wire version may define it. The
//! numeric codes must match those in `to_wire.rs`.

use super::bulk_sync::SyncMsg;
use super::limits;
use super::{FrameError, Group, Item, Ping};
use alloc::sync::Arc;
use alloc::vec::Vec;
use bytes::Bytes;
use wukong_base::ids::{ChannelKey, Epoch, Incarnation, NodeId, Position, SlotId, StoreId};
use wukong_proto::peer::{GroupMessage, ItemKind, LogItemKind};
use wukong_proto::{Text, peer as p};
use wukong_raft::config::{Config, Replica};
use wukong_raft::message::{
    Body, Entry, Envelope, Fetch, Item as LogItem, LogSummary, Message, RefuseKind, Snapshot, TransferToken,
};
use wukong_raft::steady::Header;

/// The two ends of the link on which a frame arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Endpoints {
    pub from: Replica,
    pub from_incarnation: Incarnation,
    pub to: Replica,
}

impl Endpoints {
    pub const fn header(&self, epoch: Epoch) -> Header {
        Header { from: self.from, to: self.to, from_incarnation: self.from_incarnation, epoch }
    }

    /// Converts one protobuf item.
    ///
    /// # Errors
    /// Returns an error if the item has an unknown kind or an invalid value.
    pub fn item(&self, item: p::Item) -> Result<Item, FrameError> {
        Ok(match item.kind.ok_or(FrameError::Version)? {
            ItemKind::Group(g) => self.group(g)?,
            // `RaftLink` expands these in the class that carries them.
            ItemKind::Block(_) | ItemKind::Acks(_) => return Err(FrameError::Malformed),
            ItemKind::BulkSync(sync) => {
                let slot = SlotId(u16::try_from(sync.slot).map_err(|_| FrameError::Malformed)?);
                Item::BulkSync { slot, from: self.from, epoch: Epoch(sync.epoch), msg: SyncMsg::decode(&sync.body)? }
            }
            ItemKind::Ping(ping) => {
                Item::Ping(Ping { clock_ms: ping.clock_ms, load: ping.load, progress: ping.progress })
            }
        })
    }

    fn group(&self, g: p::GroupItem) -> Result<Item, FrameError> {
        let group = match g.group.ok_or(FrameError::Version)? {
            p::Group::Slot(slot) => Group::Slot(SlotId(u16::try_from(slot).map_err(|_| FrameError::Malformed)?)),
            p::Group::Channel(c) => {
                let (channel, generation) = channel_name(c)?;
                Group::Channel { channel, generation }
            }
        };
        let message = raft_message(g.message.ok_or(FrameError::Version)?)?;
        Ok(Item::Group { group, envelope: self.envelope(Epoch(g.epoch), message) })
    }

    /// Wraps a Raft message in an envelope from `self.from` to `self.to`.
    pub const fn envelope(&self, epoch: Epoch, message: Message) -> Envelope {
        Envelope { from: self.from, to: self.to, from_incarnation: self.from_incarnation, epoch, message }
    }
}

fn raft_message(message: GroupMessage) -> Result<Message, FrameError> {
    Ok(match message {
        GroupMessage::PreVoteReq(m) => Message::PreVoteReq { next_epoch: Epoch(m.next_epoch), pos: position(m.pos) },
        GroupMessage::PreVoteResp(m) => Message::PreVoteResp {
            next_epoch: Epoch(m.next_epoch),
            granted: m.granted,
            leader: m.leader.map(replica).transpose()?,
        },
        GroupMessage::VoteReq(m) => Message::VoteReq { pos: position(m.pos), transfer: m.transfer.map(token) },
        GroupMessage::VoteResp(m) => Message::VoteResp { granted: m.granted },
        GroupMessage::BeginEpoch(m) => Message::BeginEpoch { marker_index: m.marker_index, hw: m.hw },
        GroupMessage::Heartbeat(m) => Message::Heartbeat { seq: m.seq, hw: m.hw },
        GroupMessage::Fetch(m) => Message::Fetch(fetch(&m)),
        GroupMessage::Items(m) => Message::Items {
            prev: position(m.prev),
            items: m.items.0.into_iter().map(log_item).collect::<Result<_, _>>()?,
            hw: m.hw,
            distributed: m.distributed,
            leader_last_index: m.leader_last_index,
            fetch_seq: m.fetch_seq,
        },
        GroupMessage::Diverged(m) => Message::Diverged { req_pos: position(m.req_pos), keep: position(m.keep) },
        GroupMessage::NeedSnapshot(m) => Message::NeedSnapshot { snapshot: Arc::new(snapshot(m.snapshot)?) },
        GroupMessage::SnapshotFetch(m) => Message::SnapshotFetch { id: m.id, offset: m.offset },
        GroupMessage::SnapshotChunk(m) => {
            Message::SnapshotChunk { id: m.id, offset: m.offset, bytes: m.bytes, last: m.last }
        }
        GroupMessage::Refuse(m) => {
            Message::Refuse { kind: refusal(m.kind)?, leader: m.leader.map(replica).transpose()? }
        }
        GroupMessage::EndEpoch(m) => Message::EndEpoch { successors: replicas(m.successors)? },
        GroupMessage::TimeoutNow(m) => Message::TimeoutNow { token: token(m) },
        GroupMessage::ReadReq(m) => Message::ReadReq { ctx: m.ctx },
        GroupMessage::ReadResp(m) => Message::ReadResp { ctx: m.ctx, index: m.index },
        GroupMessage::Probe(m) => Message::Probe { config_version: m.config_version },
        GroupMessage::ProbeResp(m) => Message::ProbeResp { config_version: m.config_version, log: log_summary(m.log) },
        GroupMessage::LogRequest(pos) => Message::LogRequest { pos: position(pos) },
        GroupMessage::LogItems(m) => Message::LogItems {
            prev: position(m.prev),
            items: m.items.0.into_iter().map(log_item).collect::<Result<_, _>>()?,
            log: log_summary(m.log),
        },
        GroupMessage::LogDiverged(m) => Message::LogDiverged { req_pos: position(m.req_pos), keep: position(m.keep) },
        GroupMessage::Quiesce(m) => Message::Quiesce { pos: position(m.pos), hw: m.hw },
        GroupMessage::QuiesceAck(m) => Message::QuiesceAck { pos: position(m.pos) },
    })
}

const fn fetch(f: &p::Fetch) -> Fetch {
    Fetch {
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

fn log_item(item: p::LogItem) -> Result<LogItem, FrameError> {
    Ok(match item.kind.ok_or(FrameError::Version)? {
        LogItemKind::EpochMarker(m) => LogItem::EpochMarker { epoch: Epoch(m.epoch), at: m.at },
        LogItemKind::Data(e) => {
            LogItem::Entry(Entry { index: e.index, epoch: Epoch(e.epoch), body: Body::Data(e.body) })
        }
        LogItemKind::Pruned(e) => {
            LogItem::Entry(Entry { index: e.last, epoch: Epoch(e.epoch), body: Body::Pruned { first: e.first } })
        }
        LogItemKind::Config(e) => {
            let body = Body::Config(Arc::new(config(e.config)?));
            LogItem::Entry(Entry { index: e.index, epoch: Epoch(e.epoch), body })
        }
    })
}

fn refusal(kind: u32) -> Result<RefuseKind, FrameError> {
    Ok(match kind {
        1 => RefuseKind::NotLeader,
        2 => RefuseKind::Fenced,
        3 => RefuseKind::Busy,
        4 => RefuseKind::Removed,
        5 => RefuseKind::Version,
        _ => return Err(FrameError::Version),
    })
}

const fn log_summary(log: p::LogSummary) -> LogSummary {
    LogSummary { end: position(log.end), hw: log.hw, distributed: log.distributed }
}

fn channel_id(id: Bytes) -> Result<Text, FrameError> {
    if id.len() > limits::LINK_CHANNEL_ID_MAX {
        return Err(FrameError::TooLarge);
    }
    Text::try_from(id).map_err(|_| FrameError::Malformed)
}

/// Converts a channel name into the channel's key and generation.
fn channel_name(name: p::ChannelName) -> Result<(ChannelKey, u64), FrameError> {
    let id = channel_id(name.id)?;
    let kind = u8::try_from(name.kind).map_err(|_| FrameError::Malformed)?;
    Ok((ChannelKey { id, kind }, name.generation))
}

const fn position(pos: p::Position) -> Position {
    Position { epoch: Epoch(pos.epoch), index: pos.index }
}

const fn token(t: p::TransferToken) -> TransferToken {
    TransferToken { epoch: Epoch(t.epoch), nonce: t.nonce }
}

fn replica(r: p::Replica) -> Result<Replica, FrameError> {
    let node = u16::try_from(r.node).map_err(|_| FrameError::Malformed)?;
    let store = u128::from(r.store_high) << 64 | u128::from(r.store_low);
    Ok(Replica { node: NodeId(node), store: StoreId(store) })
}

fn replicas(list: p::Replicas) -> Result<Vec<Replica>, FrameError> {
    list.0.into_iter().map(replica).collect()
}

fn config(c: p::Config) -> Result<Config, FrameError> {
    Ok(Config {
        version: c.version,
        voters: replicas(c.voters)?,
        voters_out: replicas(c.voters_out)?,
        learners: replicas(c.learners)?,
    })
}

fn snapshot(s: p::Snapshot) -> Result<Snapshot, FrameError> {
    Ok(Snapshot {
        id: s.id,
        base: position(s.base),
        config: Arc::new(config(s.config)?),
        config_index: s.config_index,
        size: s.size,
    })
}
