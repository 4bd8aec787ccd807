//! Converts the protobuf messages of a frame from another node into [`Item`]s. Invalid input causes an error, never a
//! panic.
//!
//! An unknown kind or enum value causes [`FrameError::Version`], because a newer wire version may define it. The
//! numeric codes must match those in `to_wire.rs`.

use super::limits;
use super::{FrameError, Group, Item, Ping, anti_entropy};
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_base::ids::{ChannelKey, Epoch, Incarnation, NodeId, Position, SlotId, StoreId};
use wukong_proto::peer::{AntiEntropyKind, GroupMessage, ItemKind, LogItemKind, ReportKind};
use wukong_proto::{Text, peer as p};
use wukong_raft::config::{Config, Replica};
use wukong_raft::group::Report;
use wukong_raft::message::{
    Body, Entry, Envelope, Fetch, Item as LogItem, Message, RefuseKind, Snapshot, TransferToken,
};
use wukong_store::rows::Assignment;

/// The two ends of the link on which a frame arrived.
#[derive(Clone, Copy, Debug)]
pub(super) struct Endpoints {
    pub from: Replica,
    pub from_incarnation: Incarnation,
    pub to: Replica,
}

impl Endpoints {
    /// Converts one protobuf item.
    ///
    /// # Errors
    /// Returns an error if the item has an unknown kind or an invalid value.
    pub fn item(&self, item: p::Item) -> Result<Item, FrameError> {
        Ok(match item.kind.ok_or(FrameError::Version)? {
            ItemKind::Group(g) => self.group(g)?,
            ItemKind::Assign(a) => {
                let (channel, generation) = channel_name(a.channel)?;
                let assignment = self::assignment(a.assignment)?;
                if assignment.generation != generation {
                    return Err(FrameError::Malformed);
                }
                Item::Assign { channel, assignment: Arc::new(assignment) }
            }
            ItemKind::Handover(h) => {
                let (channel, generation) = channel_name(h.channel)?;
                Item::Handover { channel, generation, target: replica(h.target)? }
            }
            ItemKind::Report(r) => {
                let (channel, generation) = channel_name(r.channel)?;
                let report = report(Epoch(r.epoch), r.kind.ok_or(FrameError::Version)?)?;
                Item::Report { channel, generation, from: self.from, report }
            }
            ItemKind::AntiEntropy(a) => {
                let slot = SlotId(u16::try_from(a.slot).map_err(|_| FrameError::Malformed)?);
                let msg = anti_entropy_msg(a.kind.ok_or(FrameError::Version)?)?;
                Item::AntiEntropy { slot, from: self.from, scan: a.scan, msg }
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
        // The sender omits `to` if it equals `self.to`. An explicit address may name another data directory of this
        // node, but never another node.
        let to = g.to.map_or(Ok(self.to), replica)?;
        if to.node != self.to.node {
            return Err(FrameError::Malformed);
        }
        let message = raft_message(g.message.ok_or(FrameError::Version)?)?;
        Ok(Item::Group { group, envelope: Envelope { to, ..self.envelope(Epoch(g.epoch), message) } })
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
        GroupMessage::BeginEpoch(m) => Message::BeginEpoch {
            marker_index: m.marker_index,
            hw: m.hw,
            assignment: m.assignment.map(assignment).transpose()?.map(Arc::new),
        },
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
        GroupMessage::Fence(_) => Message::Fence,
        GroupMessage::FenceResp(m) => Message::FenceResp { durable: position(m.durable), hw: m.hw, corrupt: m.corrupt },
        GroupMessage::Quiesce(m) => Message::Quiesce { pos: position(m.pos), hw: m.hw },
        GroupMessage::QuiesceAck(m) => Message::QuiesceAck { pos: position(m.pos) },
        GroupMessage::Wake(_) => Message::Wake,
    })
}

fn anti_entropy_msg(kind: AntiEntropyKind) -> Result<anti_entropy::AntiEntropyMsg, FrameError> {
    let channel = |c: Option<p::ChannelName>| c.map(|c| channel_name(c).map(|(channel, _)| channel)).transpose();
    Ok(match kind {
        AntiEntropyKind::GetSums(_) => anti_entropy::AntiEntropyMsg::GetSums,
        AntiEntropyKind::Sums(sums) => {
            let convert =
                |s: p::AntiEntropySum| Ok((u16::try_from(s.bucket).map_err(|_| FrameError::Malformed)?, s.sum));
            anti_entropy::AntiEntropyMsg::Sums(sums.0.into_iter().map(convert).collect::<Result<_, _>>()?)
        }
        AntiEntropyKind::GetRows(a) => {
            let mut buckets = anti_entropy::Buckets::default();
            // The bitmap is sent as big-endian 64-bit words.
            if a.buckets.len() != 8 * buckets.0.len() {
                return Err(FrameError::Malformed);
            }
            for (word, bytes) in buckets.0.iter_mut().zip(a.buckets.chunks_exact(8)) {
                *word = bytes.iter().fold(0, |w, b| w << 8 | u64::from(*b));
            }
            anti_entropy::AntiEntropyMsg::GetRows { buckets, after: channel(a.after)? }
        }
        AntiEntropyKind::Rows(a) => {
            let rows = a.rows.0.into_iter().map(anti_entropy_row).collect::<Result<_, _>>()?;
            anti_entropy::AntiEntropyMsg::Rows { rows, upto: channel(a.upto)? }
        }
    })
}

fn anti_entropy_row(row: p::AntiEntropyRow) -> Result<anti_entropy::ReplicaSummary, FrameError> {
    let (channel, generation) = channel_name(row.channel)?;
    let state = match row.state {
        1 => anti_entropy::ReplicaState::Quiesced,
        2 => anti_entropy::ReplicaState::Dirty,
        3 => anti_entropy::ReplicaState::Active,
        _ => return Err(FrameError::Version),
    };
    Ok(anti_entropy::ReplicaSummary {
        channel,
        generation,
        epoch: Epoch(row.epoch),
        end: position(row.end),
        hw: row.hw,
        state,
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
    }
}

fn log_item(item: p::LogItem) -> Result<LogItem, FrameError> {
    Ok(match item.kind.ok_or(FrameError::Version)? {
        LogItemKind::EpochMarker(m) => LogItem::EpochMarker { epoch: Epoch(m.epoch), at: m.at },
        LogItemKind::Data(e) => {
            LogItem::Entry(Entry { index: e.index, epoch: Epoch(e.epoch), body: Body::Data(e.body) })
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

fn report(epoch: Epoch, kind: ReportKind) -> Result<Report, FrameError> {
    Ok(match kind {
        ReportKind::Ready(_) => Report::Ready { epoch },
        ReportKind::JointStable(config_version) => Report::JointStable { epoch, config_version },
        ReportKind::CaughtUp(learner) => Report::CaughtUp { epoch, learner: replica(learner)? },
        ReportKind::HandoverReady(h) => {
            Report::HandoverReady { epoch, end: position(h.end), target: replica(h.target)? }
        }
        ReportKind::NeedElect(_) => Report::NeedElect { epoch },
    })
}

/// Converts a channel name into the channel's key and generation.
fn channel_name(name: p::ChannelName) -> Result<(ChannelKey, u64), FrameError> {
    if name.id.len() > limits::LINK_CHANNEL_ID_MAX {
        return Err(FrameError::TooLarge);
    }
    let id = Text::try_from(name.id).map_err(|_| FrameError::Malformed)?;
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

fn assignment(a: p::Assignment) -> Result<Assignment, FrameError> {
    let incarnation = Incarnation(a.leader_incarnation);
    Ok(Assignment {
        generation: a.generation,
        epoch: Epoch(a.epoch),
        config_version: a.config_version,
        leader: a.leader.map(|r| replica(r).map(|r| (r, incarnation))).transpose()?,
        voters: replicas(a.voters)?,
        voters_out: replicas(a.voters_out)?,
        learners: replicas(a.learners)?,
        retention_floor: a.retention_floor,
        // This flag is not sent over links. Each node reads it from its own replica of the channel's slot.
        has_deletions: false,
        deleted: a.deleted,
        last_seq: a.last_seq,
    })
}
