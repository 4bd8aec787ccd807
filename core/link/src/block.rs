//! Sends the appends of many channels as one *block* (cluster-and-raft 4.20).
//!
//! A block is the number of its first *record*, followed by the records. A record is one [`Message::Items`] of a
//! channel: a header, the channel id and the log items. A log item has no position of its own, because it continues the
//! previous one. It is 0 for the marker of the sender's epoch, or the length of an entry plus 1 followed by the entry.
//! All integers are varints.

use super::acks::{RecordSummary, SentRecords};
use super::{FrameError, Group, Item, from_wire, limits};
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use wukong_base::encoding::to_slice;
use wukong_base::ids::{ChannelKey, Epoch, Position};
use wukong_proto::Text;
use wukong_proto::peer as p;
use wukong_raft::group::Batch;
use wukong_raft::message::{Body, Entry, Item as LogItem, Message};
use wukong_raft::steady::Append;

/// An upper bound on the size of a record header or of two acknowledgment runs, together with the start of their item.
pub(super) const HEADER_BYTES_MAX: usize = 128;

/// The limits of the frame that is being built.
#[derive(Clone, Copy, Debug)]
pub(super) struct FrameSpace {
    /// The maximum length of the frame in bytes.
    pub len_max: usize,
    /// The number of messages and log items that may still be added.
    pub weight: usize,
}

#[derive(Debug, Serialize, Deserialize)]
struct RecordHeader {
    id_len: usize,
    kind: u8,
    generation: u64,
    epoch: Epoch,
    prev: Position,
    hw: u64,
    distributed: u64,
    leader_last_index: u64,
    fetch_seq: u64,
    item_count: usize,
}

impl RecordHeader {
    /// Returns the channel, the header and the end of the record for `item`, or `None` if no record can express it.
    fn of(item: &Item) -> Option<(&ChannelKey, Self, Position)> {
        match *item {
            Item::Append { ref channel, generation, ref append } => {
                let end = append.end();
                let header = Self {
                    id_len: channel.id.len(),
                    kind: channel.kind,
                    generation,
                    epoch: end.epoch,
                    prev: Position { index: append.prev, ..end },
                    hw: append.hw,
                    distributed: append.distributed,
                    leader_last_index: end.index,
                    fetch_seq: append.fetch_seq,
                    item_count: append.batch.len(),
                };
                Some((channel, header, end))
            }
            Item::Group { group: Group::Channel { ref channel, generation }, ref envelope } => {
                let Message::Items { prev, ref items, hw, distributed, leader_last_index, fetch_seq } =
                    envelope.message
                else {
                    return None;
                };
                let header = Self {
                    id_len: channel.id.len(),
                    kind: channel.kind,
                    generation,
                    epoch: envelope.epoch,
                    prev,
                    hw,
                    distributed,
                    leader_last_index,
                    fetch_seq,
                    item_count: items.len(),
                };
                Some((channel, header, record_end(envelope.epoch, prev, items)?))
            }
            _ => None,
        }
    }

    fn summary(&self, end: Position) -> RecordSummary {
        let Self { kind, generation, epoch, hw, fetch_seq, .. } = *self;
        RecordSummary { kind, generation, epoch, end, hw: hw.min(end.index), fetch_seq }
    }
}

/// One decoded record of a block.
#[derive(Debug)]
pub struct BlockRecord {
    pub(super) number: u64,
    pub(super) channel: ChannelKey,
    pub(super) summary: RecordSummary,
    header: RecordHeader,
    content: Content,
}

#[derive(Debug)]
enum Content {
    /// The payloads of an [`Append`].
    Steady(Batch),
    General(Vec<LogItem>),
}

impl BlockRecord {
    pub(super) fn into_item(self, endpoints: &from_wire::Endpoints) -> Item {
        let RecordHeader { generation, epoch, prev, hw, distributed, leader_last_index, fetch_seq, .. } = self.header;
        let channel = self.channel;
        match self.content {
            Content::Steady(batch) => {
                let append =
                    Append { header: endpoints.header(epoch), prev: prev.index, batch, hw, distributed, fetch_seq };
                Item::Append { channel, generation, append }
            }
            Content::General(items) => {
                let message = Message::Items { prev, items, hw, distributed, leader_last_index, fetch_seq };
                Item::Group {
                    group: Group::Channel { channel, generation },
                    envelope: endpoints.envelope(epoch, message),
                }
            }
        }
    }
}

/// Appends the integers of `value` as varints.
pub(super) fn put_varints(buf: &mut BytesMut, value: &impl Serialize) {
    let mut scratch = [0; HEADER_BYTES_MAX];
    buf.extend_from_slice(to_slice(value, &mut scratch).expect("a header has at most 11 integers"));
}

/// Removes a value that [`put_varints`] has written from the front of `rest`.
pub(super) fn take_varints<T: DeserializeOwned>(rest: &mut &[u8]) -> Result<T, FrameError> {
    let (value, after) = postcard::take_from_bytes(rest).map_err(|_| FrameError::Malformed)?;
    *rest = after;
    Ok(value)
}

/// Removes `len` bytes from the front of `rest`, which is a suffix of `block`.
fn take_bytes(block: &Bytes, rest: &mut &[u8], len: usize) -> Result<Bytes, FrameError> {
    let (bytes, after) = rest.split_at_checked(len).ok_or(FrameError::Malformed)?;
    *rest = after;
    Ok(block.slice_ref(bytes))
}

/// Like [`take_bytes`], for a channel id. A short id does not touch the reference count of `block`.
fn take_channel_id(block: &Bytes, rest: &mut &[u8], len: usize) -> Result<Text, FrameError> {
    let start = block.len() - rest.len();
    *rest = rest.get(len..).ok_or(FrameError::Malformed)?;
    if len > limits::LINK_CHANNEL_ID_MAX {
        return Err(FrameError::TooLarge);
    }
    Text::from_range(block, start..start + len).map_err(|_| FrameError::Malformed)
}

/// Returns the position after `items`, or `None` if a record that follows `prev` in `epoch` cannot express them.
fn record_end(epoch: Epoch, prev: Position, items: &[LogItem]) -> Option<Position> {
    items.iter().try_fold(prev, |end, item| match item {
        LogItem::EpochMarker { epoch: started, at } => {
            (*started == epoch && end.epoch < epoch && *at == end.index).then_some(Position { epoch, ..end })
        }
        LogItem::Entry(entry) => {
            let is_next = entry.epoch == end.epoch && Some(entry.index) == end.index.checked_add(1);
            (is_next && matches!(entry.body, Body::Data(_))).then_some(Position { index: entry.index, ..end })
        }
    })
}

/// Appends a block with the longest possible prefix of `queue`. Returns the length of that prefix, which may be 0.
pub(super) fn put_block(
    queue: &VecDeque<Item>,
    sent: &mut SentRecords,
    space: &mut FrameSpace,
    buf: &mut BytesMut,
) -> usize {
    let start = p::start_raw_item(buf);
    put_varints(buf, &sent.next_number());
    let count = queue.iter().map_while(|item| put_record(item, sent, space, buf)).count();
    if count == 0 {
        buf.truncate(start);
    } else {
        p::finish_raw_item(buf, start, p::RawItem::Block);
    }
    count
}

/// Appends `item` as a record. Returns `None` and changes nothing if it does not fit or needs an item of its own.
fn put_record(item: &Item, sent: &mut SentRecords, space: &mut FrameSpace, buf: &mut BytesMut) -> Option<()> {
    let (channel, header, end) = RecordHeader::of(item)?;
    let bytes_max = HEADER_BYTES_MAX + channel.id.len() + item.estimated_size();
    if bytes_max > limits::LINK_ITEM_MAX || buf.len() + bytes_max > space.len_max {
        return None;
    }
    space.weight = space.weight.checked_sub(1 + header.item_count)?;
    put_varints(buf, &header);
    buf.extend_from_slice(channel.id.as_bytes());
    if let Item::Append { append, .. } = item {
        append.batch.iter().for_each(|body| put_entry(buf, body));
    } else if let Item::Group { envelope, .. } = item
        && let Message::Items { items, .. } = &envelope.message
    {
        for item in items {
            match item {
                LogItem::Entry(Entry { body: Body::Data(body), .. }) => put_entry(buf, body),
                _ => buf.extend_from_slice(&[0]),
            }
        }
    }
    sent.push(channel.id.clone(), header.summary(end));
    Some(())
}

fn put_entry(buf: &mut BytesMut, body: &[u8]) {
    put_varints(buf, &(body.len() + 1));
    buf.extend_from_slice(body);
}

/// Calls `emit` for each record of `block`, and subtracts the number of records and log items from `weight`. The
/// records share the memory of `block`.
///
/// # Errors
/// Returns an error if the block is malformed or exceeds `weight`.
pub fn read_block(block: &Bytes, weight: &mut usize, mut emit: impl FnMut(BlockRecord)) -> Result<(), FrameError> {
    let mut rest = &block[..];
    let mut number: u64 = take_varints(&mut rest)?;
    while !rest.is_empty() {
        let header: RecordHeader = take_varints(&mut rest)?;
        *weight = weight.checked_sub(header.item_count.saturating_add(1)).ok_or(FrameError::TooLarge)?;
        let id = take_channel_id(block, &mut rest, header.id_len)?;
        let (content, end) = take_content(block, &mut rest, &header)?;
        let next_number = number.checked_add(1).ok_or(FrameError::Malformed)?;
        let channel = ChannelKey { id, kind: header.kind };
        emit(BlockRecord { number, channel, summary: header.summary(end), header, content });
        number = next_number;
    }
    Ok(())
}

/// Removes the log items of a record from the front of `rest`. Also returns the position after them.
fn take_content(block: &Bytes, rest: &mut &[u8], header: &RecordHeader) -> Result<(Content, Position), FrameError> {
    let RecordHeader { epoch, prev, leader_last_index, item_count, .. } = *header;
    if prev.epoch == epoch && item_count > 0 && prev.index.checked_add(item_count as u64) == Some(leader_last_index) {
        let mut batch = Batch::new();
        for _ in 0..item_count {
            let len = take_varints::<usize>(rest)?.checked_sub(1).ok_or(FrameError::Malformed)?;
            batch.push(take_bytes(block, rest, len)?);
        }
        return Ok((Content::Steady(batch), Position { epoch, index: leader_last_index }));
    }
    let mut items = Vec::with_capacity(item_count.min(rest.len()));
    let mut end = prev;
    for _ in 0..item_count {
        if let Some(len) = take_varints::<usize>(rest)?.checked_sub(1) {
            end.index = end.index.checked_add(1).ok_or(FrameError::Malformed)?;
            let body = Body::Data(take_bytes(block, rest, len)?);
            items.push(LogItem::Entry(Entry { index: end.index, epoch: end.epoch, body }));
        } else {
            end.epoch = epoch;
            items.push(LogItem::EpochMarker { epoch, at: end.index });
        }
    }
    Ok((Content::General(items), end))
}
