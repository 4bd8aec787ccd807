//! The frames that cluster nodes exchange (cluster-and-raft 4.20). The protobuf messages are defined directly with
//! prost, without a `.proto` file.
//!
//! A frame has the layout `u8 format | u8 class | u8 shard | body`. `class` is the traffic class, such as control, data
//! or bulk. Each class has its own stream on the link between two nodes. `shard` is the destination shard on the
//! receiving node. These three header bytes let the runtime route a frame without decoding it.
//!
//! The body is one protobuf message. It contains the fields of [`FrameHead`], a list of [`Item`]s (individual messages,
//! such as Raft messages) and up to two [`Pack`]s (compressed Raft heartbeats or fetches). A *fetch* is a follower's
//! request for log entries.
//!
//! Decoding never panics. It skips unknown fields, limits the sizes of frames and lists, and returns byte fields as
//! slices of the received frame. An unknown oneof variant decodes as `None`, which the caller must reject
//! (cluster-and-raft 4.26).

mod list;
mod message;

pub use list::{Element, List};
pub use message::{
    AntiEntropy, AntiEntropyGetRows, AntiEntropyKind, AntiEntropyRow, AntiEntropyRows, AntiEntropySum, Assign,
    Assignment, BeginEpoch, ChannelName, Config, ConfigEntry, DataEntry, Diverged, Empty, EndEpoch, EpochMarker, Fence,
    FenceResp, Fetch, Group, GroupItem, GroupMessage, Handover, HandoverReady, Heartbeat, Item, ItemKind, Items,
    LogItem, LogItemKind, NeedSnapshot, Ping, Position, PreVoteReq, PreVoteResp, Quiesce, QuiesceAck, ReadReq,
    ReadResp, Refuse, Replica, Replicas, Report, ReportKind, Snapshot, SnapshotChunk, SnapshotFetch, TransferToken,
    VoteReq, VoteResp,
};

use alloc::vec::Vec;
use bytes::{Buf, Bytes, BytesMut};
use core::fmt;
use prost::Message;
use prost::encoding::{DecodeContext, WireType, check_wire_type, decode_key, message as field};

/// The first byte of every frame that this build writes or accepts.
pub const FRAME_FORMAT: u8 = 1;
/// The size in bytes of the header that precedes the body: format, class and shard.
pub const FRAME_HEADER_BYTES: usize = 3;
/// The maximum size of a received frame in bytes (6 MiB).
pub const FRAME_MAX: usize = 6 << 20;
/// The maximum number of items in a frame, including nested log items and anti-entropy checksums and rows.
pub const FRAME_ITEMS_MAX: usize = 1 << 17;
/// The maximum number of log items in one message. This is enough for a 1 MiB fetch response that consists of empty
/// entries and epoch markers.
pub const LOG_ITEMS_MAX: usize = 1 << 16;
/// The maximum number of rows in a [`Pack`]. Further heartbeats and fetches are sent as individual items.
pub const PACK_ROWS_MAX: usize = 1 << 10;
/// The maximum number of bucket checksums in an anti-entropy response.
pub const ANTI_ENTROPY_BUCKETS_MAX: usize = 1 << 10;
/// The maximum number of channels in one page of an anti-entropy response.
pub const ANTI_ENTROPY_ROWS_MAX: usize = 1 << 10;
/// The maximum number of replicas in a [`Replicas`] list.
pub const REPLICAS_MAX: usize = 255;

// The protobuf tags of the items and packs in the body. `FrameHead` must not use these tags, because its fields are in
// the same protobuf message.
const ITEM: u32 = 14;
const HEARTBEATS: u32 = 15;
const FETCHES: u32 = 16;

/// The addressing and flow control fields of a frame.
///
/// In the field comments, *sender* and *receiver* mean the sender and the receiver of this frame. The `received_*`,
/// `*_cached` and `*_missed` fields are feedback about the frames that travel in the opposite direction. The receiver
/// passes the `*_cached` and `*_missed` fields to its [`Pack`] encoder.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FrameHead {
    /// The upper 64 bits of the cluster ID.
    #[prost(fixed64, tag = "1")]
    pub cluster_high: u64,
    /// The lower 64 bits of the cluster ID.
    #[prost(fixed64, tag = "2")]
    pub cluster_low: u64,
    /// The sender's node ID.
    #[prost(uint32, tag = "3")]
    pub from: u32,
    /// The receiver's node ID.
    #[prost(uint32, tag = "4")]
    pub to: u32,
    /// The incarnation of the sender's process, which increases with each restart.
    #[prost(uint64, tag = "5")]
    pub from_incarnation: u64,
    /// The incarnation of the process that the frame is addressed to.
    #[prost(uint64, tag = "6")]
    pub to_incarnation: u64,
    /// The sender's shard. The receiver's shard is in the three-byte header.
    #[prost(uint32, tag = "7")]
    pub from_shard: u32,
    /// The sender's session number, which increases each time that the sender reconnects to the receiver. `seq` and
    /// `offset` restart in each session.
    #[prost(uint64, tag = "8")]
    pub session: u64,
    /// The receiver's session number, as far as the sender knows, or 0 if the sender has not received a frame yet. The
    /// `received_*`, `*_cached` and `*_missed` fields refer to this session.
    #[prost(uint64, tag = "9")]
    pub peer_session: u64,
    /// The sequence number of the frame. Each combination of session, shard pair and class has its own sequence, which
    /// starts at 1.
    #[prost(uint64, tag = "10")]
    pub seq: u64,
    /// The number of flow-controlled bytes that were sent before this frame with the same session, shard pair and
    /// class.
    #[prost(uint64, tag = "11")]
    pub offset: u64,
    /// The total number of flow-controlled bytes that the sender has received in the control class. This report gives
    /// the receiver flow control credit to send more bytes.
    #[prost(uint64, tag = "12")]
    pub received_control: u64,
    /// Like `received_control`, for the data class.
    #[prost(uint64, tag = "13")]
    pub received_data: u64,
    /// Like `received_control`, for the bulk class.
    #[prost(uint64, tag = "17")]
    pub received_bulk: u64,
    /// The digest of a list of heartbeat rows that the sender has cached (see [`Pack`]), or 0 if there is nothing to
    /// acknowledge.
    #[prost(fixed64, tag = "18")]
    pub heartbeats_cached: u64,
    /// The digest of a list of fetch rows that the sender has cached, or 0 if there is nothing to acknowledge.
    #[prost(fixed64, tag = "19")]
    pub fetches_cached: u64,
    /// The digest of a list of heartbeat rows that is missing from the sender's cache, or 0 if none is missing. If a
    /// list is missing, the receiver must send a full list again.
    #[prost(fixed64, tag = "20")]
    pub heartbeats_missed: u64,
    /// The digest of a list of fetch rows that is missing from the sender's cache, or 0 if none is missing. If a list
    /// is missing, the receiver must send a full list again.
    #[prost(fixed64, tag = "21")]
    pub fetches_missed: u64,
}

/// The delta-compressed heartbeats or fetches of the Raft groups of many slots. A fetch is a follower's request for log
/// entries. Each heartbeat or fetch is one [`Row`].
///
/// A pack has one of three forms: plain rows, a list of rows that the receiver must cache, or a delta against a cached
/// list. A delta identifies the cached list by its digest (a hash). Instead of repeating the rows, the delta says how
/// much their sequence numbers have advanced.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Pack {
    /// The digest of the cached list that this delta refers to, or 0 if the pack is not a delta.
    #[prost(fixed64, tag = "1")]
    pub base: u64,
    /// The amount to add to the `seq` of each row in the cached list.
    #[prost(uint64, tag = "2")]
    pub seq_advance: u64,
    /// The amount to add to the `heartbeat_seq` of each row in the cached list.
    #[prost(uint64, tag = "3")]
    pub heartbeat_advance: u64,
    /// A bitmap that selects the rows of the list that this pack delivers, lowest bit first. An empty bitmap selects
    /// all rows. If `cache` is set, the list is `rows`. Otherwise it is the cached list that `base` identifies.
    #[prost(bytes = "bytes", tag = "4")]
    pub present: Bytes,
    /// Whether the receiver must cache `rows` under their digest.
    #[prost(bool, tag = "5")]
    pub cache: bool,
    /// The explicit rows. In a delta, these are the rows that cannot be derived from the cached list.
    #[prost(message, required, tag = "6")]
    pub rows: List<Row, PACK_ROWS_MAX>,
}

/// The heartbeat or fetch of one slot group in a [`Pack`]. A heartbeat uses only `slot`, `epoch`, `hw` and `seq`.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct Row {
    /// The slot whose group sent the message.
    #[prost(uint32, tag = "1")]
    pub slot: u32,
    /// The sender's current epoch.
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
    /// The sender's high watermark (commit index).
    #[prost(uint64, tag = "3")]
    pub hw: u64,
    /// The sequence number of the heartbeat or fetch.
    #[prost(uint64, tag = "4")]
    pub seq: u64,
    /// The highest heartbeat sequence number that the follower has received.
    #[prost(uint64, tag = "5")]
    pub heartbeat_seq: u64,
    /// The epoch at the end of the follower's log.
    #[prost(uint64, tag = "6")]
    pub pos_epoch: u64,
    /// The index at the end of the follower's log.
    #[prost(uint64, tag = "7")]
    pub pos_index: u64,
    /// The epoch at the end of the durable part of the follower's log.
    #[prost(uint64, tag = "8")]
    pub durable_epoch: u64,
    /// The index at the end of the durable part of the follower's log.
    #[prost(uint64, tag = "9")]
    pub durable_index: u64,
    /// Whether the leader must respond even if it has no items.
    #[prost(bool, tag = "10")]
    pub respond_now: bool,
    /// Whether the follower has lost entries that it had acknowledged.
    #[prost(bool, tag = "11")]
    pub corrupt: bool,
}

impl Element for Row {}

/// A decoded frame from one node to another.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Frame {
    /// The numeric value of the traffic class, which selects the stream of the link.
    pub class: u8,
    /// The receiver's shard.
    pub shard: u8,
    /// The addressing and flow control fields.
    pub head: FrameHead,
    /// The items in the order in which they were sent. They count as sent before the heartbeats and fetches in the
    /// packs.
    pub items: Vec<Item>,
    /// The heartbeats of slot groups, if any.
    pub heartbeats: Option<Pack>,
    /// The fetches of slot groups, if any.
    pub fetches: Option<Pack>,
}

/// The reason why a frame from another node is rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameError {
    /// The frame has a format or a message kind that this build does not support.
    Version,
    /// The frame is invalid, or one of its [`List`]s has too many elements.
    Malformed,
    /// The frame exceeds [`FRAME_MAX`] or [`FRAME_ITEMS_MAX`].
    TooLarge,
}

impl fmt::Display for FrameError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Version => "unsupported frame format or message kind",
            Self::Malformed => "malformed frame",
            Self::TooLarge => "frame exceeds the size or item limit",
        })
    }
}

impl core::error::Error for FrameError {}

/// Returns the traffic class of a frame without decoding the body. Returns `None` if the header is incomplete or its
/// format is not [`FRAME_FORMAT`].
#[must_use]
pub fn frame_class(frame: &[u8]) -> Option<u8> {
    header(frame).map(|(class, _)| class)
}

/// Returns the destination shard of a frame without decoding the body. Returns `None` if the header is incomplete or
/// its format is not [`FRAME_FORMAT`].
#[must_use]
pub fn frame_shard(frame: &[u8]) -> Option<u8> {
    header(frame).map(|(_, shard)| shard)
}

fn header(frame: &[u8]) -> Option<(u8, u8)> {
    match frame {
        [FRAME_FORMAT, class, shard, ..] => Some((*class, *shard)),
        _ => None,
    }
}

/// Appends the start of a frame to `out`.
///
/// Items and packs can then be appended in any order. A frame has no trailer, so no call is needed to finish it.
pub fn start_frame(out: &mut BytesMut, class: u8, shard: u8, head: &FrameHead) {
    out.extend_from_slice(&[FRAME_FORMAT, class, shard]);
    head.encode_raw(out);
}

/// Appends an item to a frame that was started with [`start_frame`].
pub fn put_item(out: &mut BytesMut, item: &Item) {
    field::encode(ITEM, item, out);
}

/// Appends the heartbeat pack to a frame that was started with [`start_frame`]. Call this at most once per frame.
pub fn put_heartbeats(out: &mut BytesMut, pack: &Pack) {
    field::encode(HEARTBEATS, pack, out);
}

/// Appends the fetch pack to a frame that was started with [`start_frame`]. Call this at most once per frame.
pub fn put_fetches(out: &mut BytesMut, pack: &Pack) {
    field::encode(FETCHES, pack, out);
}

/// Encodes a complete frame into a new buffer.
#[must_use]
pub fn encode_frame(frame: &Frame) -> Bytes {
    let mut out = BytesMut::new();
    start_frame(&mut out, frame.class, frame.shard, &frame.head);
    frame.items.iter().for_each(|item| put_item(&mut out, item));
    frame.heartbeats.iter().for_each(|pack| put_heartbeats(&mut out, pack));
    frame.fetches.iter().for_each(|pack| put_fetches(&mut out, pack));
    out.freeze()
}

/// Decodes a frame. The byte fields of the result share the memory of `frame`.
///
/// # Errors
///
/// Returns a [`FrameError`] if the frame is too large, has an unknown format, or is malformed.
pub fn decode_frame(frame: &Bytes) -> Result<Frame, FrameError> {
    if frame.len() > FRAME_MAX {
        return Err(FrameError::TooLarge);
    }
    let Some((class, shard)) = header(frame) else {
        return Err(if frame.len() < FRAME_HEADER_BYTES { FrameError::Malformed } else { FrameError::Version });
    };
    let mut body = frame.slice(FRAME_HEADER_BYTES..);
    let mut decoded = Frame { class, shard, ..Frame::default() };
    let mut weight = 0;
    while body.has_remaining() {
        let (tag, kind) = decode_key(&mut body).map_err(|_| FrameError::Malformed)?;
        read_field(&mut decoded, tag, kind, &mut body).map_err(|_| FrameError::Malformed)?;
        if tag == ITEM {
            weight += decoded.items.last().map_or(0, Element::weight);
        }
        if weight > FRAME_ITEMS_MAX {
            return Err(FrameError::TooLarge);
        }
    }
    Ok(decoded)
}

fn read_field(decoded: &mut Frame, tag: u32, kind: WireType, body: &mut Bytes) -> Result<(), prost::DecodeError> {
    let ctx = DecodeContext::default();
    match tag {
        ITEM => field::merge_repeated(kind, &mut decoded.items, body, ctx),
        HEARTBEATS | FETCHES => {
            check_wire_type(WireType::LengthDelimited, kind)?;
            let pack = if tag == HEARTBEATS { &mut decoded.heartbeats } else { &mut decoded.fetches };
            field::merge(kind, pack.get_or_insert_with(Pack::default), body, ctx)
        }
        _ => decoded.head.merge_field(tag, kind, body, ctx),
    }
}
