//! A stream of shard messages between one local shard and one remote shard. It exists as long as the link (connection)
//! between their nodes. Each pair of shards has one stream for large responses and one for all other messages.
//!
//! Messages are encoded into batches, and a batch is split into fragments that each fit in a frame. A sliding window
//! limits the unacknowledged bytes.

use super::codec::{Batch, append};
use super::{ShardLinkCounters, ShardLinkFault};
use crate::limits;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use bytes::Bytes;
use core::mem::take;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_api::shard_msg::{ShardMsg, WorkClass};
use wukong_base::ids::{LinkClass, ShardAddr};
use wukong_base::time::Instant;
use wukong_proto::peer::{FRAME_FORMAT, FRAME_HEADER_BYTES};

/// An upper bound on the size of a frame's header. Each fragment counts this many extra bytes against the window.
const FRAME_OVERHEAD: usize = 64;

/// The bytes of work messages (`ShardMsg::Work`) per class, indexed by [`WorkClass`].
type WorkBytes = [usize; WorkClass::ALL.len()];

/// The header of a frame of shard messages. It follows the three bytes that start every frame: format, class and shard.
/// The rest of the frame is a whole batch, a fragment of a batch, or empty.
#[derive(Clone, Copy, Debug, Default, Serialize, Deserialize)]
pub(super) struct FrameHeader {
    pub from: ShardAddr,
    pub to: ShardAddr,
    pub link_id: u64,
    /// The total bytes sent before this frame. Each fragment counts as its length plus `FRAME_OVERHEAD`.
    offset: u64,
    /// The acknowledgment: the total bytes received from the other side.
    received: u64,
    /// The sender's monotonic clock when it sent the frame.
    pub clock: Instant,
    /// Whether the batch continues in the next frame.
    more: bool,
}

impl FrameHeader {
    /// Splits a frame into its header and its fragment. Returns `None` if the header is malformed.
    pub fn parse(frame: &Bytes) -> Option<(Self, Bytes)> {
        let (head, fragment) = postcard::take_from_bytes(frame.get(FRAME_HEADER_BYTES..)?).ok()?;
        Some((head, frame.slice_ref(fragment)))
    }
}

/// Both directions of the shard message stream between one local shard and one remote shard.
#[derive(Clone, Debug)]
pub(super) struct ShardLink {
    pub class: LinkClass,
    /// The header of the next outgoing frame. Its `offset` and `received` are the running totals of sent and received
    /// bytes.
    head: FrameHeader,
    /// The maximum number of unacknowledged bytes.
    window: u64,
    /// The batch that the next message is appended to, and the bytes of work messages in it.
    open: (Batch, WorkBytes),
    /// The finished batches, oldest first. The first may be partly sent.
    closed: VecDeque<(Bytes, WorkBytes)>,
    /// The messages that are sent before all batches that have not been started (see [`ShardMsg::is_urgent`]).
    urgent: Batch,
    /// Whether the first batch in `closed` is partly sent.
    is_within_batch: bool,
    /// The unsent bytes in `open`, `closed` and `urgent`.
    pub queued_bytes: usize,
    /// The bytes of work messages in `open` and `closed`.
    pub work_bytes: WorkBytes,
    /// The total number of sent bytes that the peer has acknowledged.
    acked: u64,
    /// The time at which the link counts as stalled unless a newer acknowledgment arrives.
    stalled_at: Instant,
    /// The total number of received bytes that this side has acknowledged to the peer.
    reported: u64,
    /// The time at which the next acknowledgment must be sent, or `Instant::NEVER` if none is pending.
    report_at: Instant,
    /// The bytes received so far of a batch whose last fragment has not arrived yet.
    pub reassembly: Vec<u8>,
}

impl ShardLink {
    pub fn new(class: LinkClass, from: ShardAddr, to: ShardAddr, link_id: u64, window: usize) -> Self {
        Self {
            class,
            head: FrameHeader { from, to, link_id, ..FrameHeader::default() },
            window: window as u64,
            open: Default::default(),
            closed: VecDeque::new(),
            urgent: Batch::default(),
            is_within_batch: false,
            queued_bytes: 0,
            work_bytes: WorkBytes::default(),
            acked: 0,
            stalled_at: Instant::NEVER,
            reported: 0,
            report_at: Instant::NEVER,
            reassembly: Vec::new(),
        }
    }

    /// Encodes a message into the open batch. Closes the batch once it has reached the maximum size of a fragment.
    pub fn put(&mut self, msg: ShardMsg, counters: &mut ShardLinkCounters) {
        if msg.is_urgent() {
            let before = self.urgent.bytes().len();
            self.urgent.put(msg);
            self.queued_bytes += self.urgent.bytes().len() - before;
            return;
        }
        let class = msg.work_class().map(|class| class as usize);
        let before = self.open.0.bytes().len();
        counters.remote_msgs_bodies_shared += self.open.0.put(msg) as u64;
        let bytes = self.open.0.bytes().len() - before;
        self.queued_bytes += bytes;
        if let Some(class) = class {
            self.open.1[class] += bytes;
            self.work_bytes[class] += bytes;
        }
        if before + bytes >= limits::SHARD_LINK_FRAGMENT_BYTES {
            self.close_batch();
        }
    }

    fn close_batch(&mut self) {
        let (batch, work) = take(&mut self.open);
        self.closed.push_back((batch.into_bytes().into(), work));
    }

    /// Returns the size of the largest fragment that the window allows now.
    const fn window_available(&self) -> usize {
        (self.window - (self.head.offset - self.acked)).saturating_sub(FRAME_OVERHEAD as u64) as usize
    }

    /// Returns the time at which the next frame is due. `Instant(0)` means immediately.
    pub const fn next_frame_at(&self) -> Instant {
        if self.queued_bytes > 0 && self.window_available() > 0 { Instant(0) } else { self.report_at }
    }

    pub fn deadline(&self) -> Instant {
        self.next_frame_at().min(self.stalled_at)
    }

    const fn stall_timeout(&self) -> Duration {
        match self.class {
            LinkClass::LargeResponse => limits::LINK_STALL_TIMEOUT,
            _ => limits::SHARD_LINK_STALL_TIMEOUT,
        }
    }

    pub fn is_stalled(&self, now: Instant) -> bool {
        self.stalled_at <= now
    }

    /// Builds the next frame, if one is due.
    pub fn next_frame(
        &mut self,
        now: Instant,
        fragment_max: usize,
        counters: &mut ShardLinkCounters,
    ) -> Option<Vec<u8>> {
        if now < self.next_frame_at() {
            return None;
        }
        // If no data can be sent, the fragment is empty and the frame carries only an acknowledgment.
        let (fragment, more) = self.next_fragment(fragment_max.min(self.window_available())).unwrap_or_default();
        let mut frame = Vec::with_capacity(FRAME_OVERHEAD + fragment.len());
        frame.extend_from_slice(&[FRAME_FORMAT, self.class as u8, self.head.to.id().0]);
        append(&FrameHeader { clock: now, more, ..self.head }, &mut frame);
        frame.extend_from_slice(&fragment);
        self.reported = self.head.received;
        self.report_at = Instant::NEVER;
        if !fragment.is_empty() {
            self.head.offset += (FRAME_OVERHEAD + fragment.len()) as u64;
            self.stalled_at = self.stalled_at.min(now + self.stall_timeout());
            self.open.0.reuse_buffer(fragment);
        }
        counters.remote_msgs_frames_out += 1;
        counters.remote_msgs_fragments_out += u64::from(more);
        counters.remote_msgs_bytes_out += frame.len() as u64;
        Some(frame)
    }

    /// Takes up to `len_max` bytes of the next batch, with a flag that is `true` if the batch has more bytes. Returns
    /// `None` if nothing is queued or `len_max` is 0.
    fn next_fragment(&mut self, len_max: usize) -> Option<(Bytes, bool)> {
        if self.queued_bytes == 0 || len_max == 0 {
            return None;
        }
        if !self.is_within_batch && !self.urgent.bytes().is_empty() {
            self.closed.push_front((take(&mut self.urgent).into_bytes().into(), WorkBytes::default()));
        } else if self.closed.is_empty() {
            self.close_batch();
        }
        let (rest, work) = self.closed.front_mut()?;
        let fragment = if rest.len() > len_max { rest.split_to(len_max) } else { take(rest) };
        let more = !rest.is_empty();
        self.is_within_batch = more;
        self.queued_bytes -= fragment.len();
        if !more {
            self.work_bytes.iter_mut().zip(work).for_each(|(total, sent)| *total -= *sent);
            self.closed.pop_front();
        }
        Some((fragment, more))
    }

    /// Processes an incoming frame. Returns the batch that the frame completes, if any.
    pub fn receive(
        &mut self,
        now: Instant,
        head: &FrameHeader,
        fragment: Bytes,
    ) -> Result<Option<Bytes>, ShardLinkFault> {
        if head.offset != self.head.received {
            return Err(ShardLinkFault::Gap);
        }
        if head.received > self.head.offset {
            // The peer acknowledges more bytes than were sent.
            return Err(ShardLinkFault::Unreadable);
        }
        if head.received > self.acked {
            self.acked = head.received;
            self.stalled_at = if self.acked == self.head.offset { Instant::NEVER } else { now + self.stall_timeout() };
        }
        if fragment.is_empty() {
            return Ok(None);
        }
        self.head.received += (FRAME_OVERHEAD + fragment.len()) as u64;
        // Once a quarter of the window is unacknowledged, acknowledge immediately so that the peer can keep sending.
        let urgent = self.head.received - self.reported >= self.window / 4;
        self.report_at = self.report_at.min(if urgent { now } else { now + limits::SHARD_LINK_ACK_DELAY });
        if !head.more && self.reassembly.is_empty() {
            return Ok(Some(fragment));
        }
        self.reassembly.extend_from_slice(&fragment);
        Ok((!head.more).then(|| take(&mut self.reassembly).into()))
    }
}
