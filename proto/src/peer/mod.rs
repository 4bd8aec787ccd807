//! The frames that cluster nodes exchange (cluster-and-raft 4.20). The protobuf messages are defined in
//! `protobuf/peer.proto`.
//!
//! A frame has the layout `u8 format | u8 class | u8 shard | body`. `class` is the traffic class, such as control, data
//! or bulk. Each class has its own stream on the link between two nodes. `shard` is the destination shard on the
//! receiving node. These three header bytes let the runtime route a frame without decoding it. `format` is the
//! feature level of the sending shard. The receiver must check it before it decodes the body.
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
pub use message::*;

use crate::hello::TRANSPORT_PREFIX;
use alloc::vec::Vec;
use bytes::{Buf, Bytes, BytesMut};
use prost::Message;
use prost::encoding::{DecodeContext, WireType, check_wire_type, decode_key, message as field};

/// The first byte of a frame at feature level 1. At a higher level, the byte is that level.
pub const FRAME_FORMAT: u8 = 1;
/// The size in bytes of the header that precedes the body: format, class and shard.
pub const FRAME_HEADER_BYTES: usize = 3;
/// The maximum size of a received frame in bytes (6 MiB).
pub const FRAME_MAX: usize = 6 << 20;
/// The maximum number of items in a frame, including nested log items.
pub const FRAME_ITEMS_MAX: usize = 1 << 17;
/// The maximum number of log items in one message. This is enough for a 1 MiB fetch response that consists of empty
/// entries and epoch markers.
pub const LOG_ITEMS_MAX: usize = 1 << 16;
/// The maximum number of rows in a [`Pack`]. Further heartbeats and fetches are sent as individual items.
pub const PACK_ROWS_MAX: usize = 1 << 10;
/// The maximum number of replicas in a [`Replicas`] list.
pub const REPLICAS_MAX: usize = 255;

// The protobuf tags of the items and packs in the body. `FrameHead` must not use these tags, because its fields are in
// the same protobuf message.
const ITEM: u32 = 14;
const HEARTBEATS: u32 = 15;
const FETCHES: u32 = 16;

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
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FrameError {
    /// The frame has a format or a message kind that this build does not support.
    #[error("unsupported frame format or message kind")]
    Version,
    /// The frame is invalid, or one of its [`List`]s has too many elements.
    #[error("malformed frame")]
    Malformed,
    /// The frame exceeds [`FRAME_MAX`] or [`FRAME_ITEMS_MAX`].
    #[error("frame exceeds the size or item limit")]
    TooLarge,
}

/// Returns the traffic class of a frame without decoding the body. Returns `None` if the header is invalid.
#[must_use]
pub fn frame_class(frame: &[u8]) -> Option<u8> {
    header(frame).map(|(class, _)| class)
}

/// Returns the destination shard of a frame without decoding the body. Returns `None` if the header is invalid.
#[must_use]
pub fn frame_shard(frame: &[u8]) -> Option<u8> {
    header(frame).map(|(_, shard)| shard)
}

/// Returns the feature level of the shard that has sent a frame. Returns `None` if the header is invalid.
#[must_use]
pub fn frame_level(frame: &[u8]) -> Option<u16> {
    header(frame).map(|_| frame[0].into())
}

/// Sets the sender's feature level, which is from 1 to 254, in the header of `frame`.
pub const fn set_frame_level(frame: &mut [u8], level: u16) {
    if let [format, ..] = frame {
        *format = level as u8;
    }
}

fn header(frame: &[u8]) -> Option<(u8, u8)> {
    match frame {
        [TRANSPORT_PREFIX, ..] => None,
        [FRAME_FORMAT..=u8::MAX, class, shard, ..] => Some((*class, *shard)),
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
    // Prost writes a varint byte by byte, which is much faster into a slice than into a growable buffer.
    let start = out.len();
    out.resize(start + field::encoded_len(ITEM, item), 0);
    field::encode(ITEM, item, &mut &mut out[start..]);
}

/// A kind of item whose body the caller writes directly into the frame. The value is the protobuf tag.
#[derive(Clone, Copy, Debug)]
pub enum RawItem {
    /// [`ItemKind::Block`].
    Block = 8,
    /// [`ItemKind::Acks`].
    Acks = 9,
}

/// The size of a field's key and of its length, padded to four bytes.
const RAW_FIELD_BYTES: usize = 5;

/// Starts a [`RawItem`] and returns its offset. The caller appends the body and then calls [`finish_raw_item`].
pub fn start_raw_item(out: &mut BytesMut) -> usize {
    let start = out.len();
    out.extend_from_slice(&[0; 2 * RAW_FIELD_BYTES]);
    start
}

/// Completes the item at offset `start`. Its body is the rest of `out`, and has at most [`FRAME_MAX`] bytes.
pub fn finish_raw_item(out: &mut [u8], start: usize, kind: RawItem) {
    for (at, tag) in [(start, ITEM as u8), (start + RAW_FIELD_BYTES, kind as u8)] {
        let len = out.len() - at - RAW_FIELD_BYTES;
        let key = (tag << 3) | WireType::LengthDelimited as u8;
        let prefix = [key, len as u8 | 0x80, (len >> 7) as u8 | 0x80, (len >> 14) as u8 | 0x80, (len >> 21) as u8];
        out[at..at + RAW_FIELD_BYTES].copy_from_slice(&prefix);
    }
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
