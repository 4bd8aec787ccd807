//! The Raft link between one local shard and one remote shard: queues, credit-based flow control and sessions
//! (cluster-and-raft 4.20, 4.21).
//!
//! An [`Item`] is one message, and a frame carries many items. Each *class* of items (control, data, bulk) has its own
//! queue and its own *window*, which limits the unacknowledged bytes. *Credit* is the unused part of the window. Every
//! frame header reports how many bytes have been received, and this *report* returns credit to the peer.
//!
//! The heartbeats and fetches of slots normally bypass the queues. They become *rows* of a compressed *pack* (see
//! `pack.rs`). A pack can refer to an earlier list of rows by its *digest* (a hash). The report therefore also says
//! which digests the receiver has cached, and which it has *missed* (not found in its cache).
//!
//! The appends of channels leave the queue as *blocks* (`block.rs`), and their fetches as *runs* (`acks.rs`).
//!
//! A *session* lasts for one connection between the nodes. Frames of older sessions are ignored.

use super::acks::{ReceivedRecords, SentRecords, read_acks};
use super::block::{FrameSpace, put_block, read_block};
use super::from_wire::Endpoints;
use super::limits;
use super::outgoing::{Outgoing, window};
use super::pack::{Packer, Row, Unpacker};
use super::{FrameError, Group, Item, LinkCounters, to_wire};
use alloc::vec::Vec;
use bytes::{Bytes, BytesMut};
use wukong_base::ids::{Incarnation, LinkClass, PeerProcess, ShardId, SlotId};
use wukong_base::time::Instant;
use wukong_proto::peer as p;
use wukong_proto::peer::Element;
use wukong_raft::config::Replica;
use wukong_raft::message::Message;

/// The bytes that are reserved in a frame for its header and packs. Packs fit in this size while the slots are idle.
const FRAME_OVERHEAD: usize = 512;

/// The sender fields that all frames of a shard have in common.
#[derive(Clone, Copy, Debug)]
pub(super) struct LocalEndpoint {
    pub replica: Replica,
    pub incarnation: Incarnation,
    pub cluster: u128,
    pub shard: ShardId,
    pub feature_level: u16,
    /// The number of unacknowledged records that a link remembers as a follower.
    pub ack_window: usize,
}

/// The addressing information for the frames of one [`RaftLink`].
#[derive(Clone, Copy)]
pub(super) struct LinkRoute<'a> {
    pub local: &'a LocalEndpoint,
    pub peer: &'a PeerProcess,
    /// The remote shard.
    pub shard: ShardId,
    /// The local session number, incremented for each new connection to the peer.
    pub session: u64,
}

impl LinkRoute<'_> {
    const fn incoming_endpoints(&self) -> Endpoints {
        Endpoints { from: self.peer_replica(), from_incarnation: self.peer.incarnation, to: self.local.replica }
    }

    const fn peer_replica(&self) -> Replica {
        Replica { node: self.peer.node, store: self.peer.store }
    }
}

/// Whether there was enough credit for the queued items.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum CreditCheck {
    /// There was enough credit for everything that fits in one frame.
    Sufficient,
    /// Credit ran out. Holds the minimum credit in bytes that the next attempt needs, or 0 if that amount is unknown.
    Needs(u64),
}

/// The link is unusable and must be reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkBroken;

/// Returns the number of unreported bytes at which a report must be sent to the peer.
///
/// This is at most half a window. It is also small enough that the peer has credit for the largest item while these
/// bytes are unreported. Otherwise both sides could wait for each other forever.
const fn unreported_bytes_max(class: LinkClass) -> u64 {
    let half = window(class) / 2;
    let spare = window(class) - (limits::LINK_ITEM_MAX + FRAME_OVERHEAD) as u64;
    if half < spare { half } else { spare }
}

const fn queue_max(class: LinkClass) -> usize {
    [limits::LINK_CONTROL_QUEUE_MAX, limits::LINK_DATA_QUEUE_MAX, limits::LINK_BULK_QUEUE_MAX][class as usize]
}

/// The receiving state of one class in the peer's current session.
#[derive(Clone, Copy, Debug, Default)]
struct Incoming {
    /// The sequence number of the newest frame.
    seq: u64,
    /// The total bytes received that count against the peer's window.
    received: u64,
    /// The part of `received` that has been reported to the peer.
    reported: u64,
}

/// Both directions of the Raft link between one local shard and one remote shard.
#[derive(Clone, Debug)]
pub(super) struct RaftLink {
    /// The sending state, indexed by [`LinkClass`].
    out: [Outgoing; 3],
    heartbeats: Packer,
    fetches: Packer,
    sent_records: SentRecords,
    /// The peer's session number, or 0 if no frame has arrived yet.
    peer_session: u64,
    /// The receiving state, indexed by [`LinkClass`].
    incoming: [Incoming; 3],
    heartbeats_in: Unpacker,
    fetches_in: Unpacker,
    received_records: ReceivedRecords,
    /// Whether a control frame must be sent, even an empty one, to report received bytes or a missed digest.
    report_due: bool,
}

impl RaftLink {
    pub fn new() -> Self {
        Self {
            out: [Outgoing::new(), Outgoing::new(), Outgoing::new()],
            heartbeats: Packer::default(),
            fetches: Packer::default(),
            sent_records: SentRecords::default(),
            peer_session: 0,
            incoming: [Incoming::default(); 3],
            heartbeats_in: Unpacker::default(),
            fetches_in: Unpacker::default(),
            received_records: ReceivedRecords::default(),
            report_due: false,
        }
    }

    /// Resets the sending state for a new local session. The receiving state is kept, except for the records: the peer
    /// is about to forget them.
    pub fn restart(&mut self) {
        self.out = [Outgoing::new(), Outgoing::new(), Outgoing::new()];
        self.heartbeats = Packer::default();
        self.fetches = Packer::default();
        self.sent_records = SentRecords::default();
        self.received_records = ReceivedRecords::default();
    }

    /// Returns the estimated bytes queued in the data class.
    pub const fn queued_data_bytes(&self) -> usize {
        self.out[LinkClass::Data as usize].queued_bytes
    }

    /// Returns the number of queued items in all classes, including pending rows.
    pub fn queued_items(&self) -> usize {
        self.out.iter().map(|o| o.queue.len()).sum::<usize>() + self.heartbeats.len() + self.fetches.len()
    }

    /// Queues an item. The heartbeats and fetches of slots become rows of a pack where possible. Fails if the control
    /// queue overflows.
    pub fn push(&mut self, route: LinkRoute<'_>, item: Item, counters: &mut LinkCounters) -> Result<(), LinkBroken> {
        let class = item.class();
        if class == LinkClass::Control
            && let Item::Group { group: Group::Slot(slot), envelope } = &item
        {
            // The receiver delivers a frame's rows after its items. Move the slot's pending rows to the queue first, so
            // that this newer message does not overtake them.
            self.move_rows_to_queue(route, *slot);
            let epoch = envelope.epoch;
            let packed = match &envelope.message {
                Message::Heartbeat { seq, hw } => self.heartbeats.add(Row::from_heartbeat(*slot, epoch, *seq, *hw)),
                Message::Fetch(f) if f.config_version == 0 => self.fetches.add(Row::from_fetch(*slot, epoch, f)),
                _ => false,
            };
            if packed {
                return Ok(());
            }
        }
        self.enqueue(class, item, counters)
    }

    fn move_rows_to_queue(&mut self, route: LinkRoute<'_>, slot: SlotId) {
        if self.heartbeats.is_empty() && self.fetches.is_empty() {
            return;
        }
        let endpoints = Endpoints {
            from: route.local.replica,
            from_incarnation: route.local.incarnation,
            to: route.peer_replica(),
        };
        let heartbeat = self.heartbeats.take(slot).map(|r| (r.epoch, r.to_heartbeat()));
        let fetch = self.fetches.take(slot).map(|r| (r.epoch, r.to_fetch()));
        for (epoch, message) in heartbeat.into_iter().chain(fetch) {
            let item = Item::Group { group: Group::Slot(slot), envelope: endpoints.envelope(epoch, message) };
            let control = &mut self.out[LinkClass::Control as usize];
            control.queued_bytes += item.estimated_size();
            control.queue.push_back(item);
        }
    }

    /// Appends an item to the queue of its class, unless it repeats an item that is still in transit. If the control
    /// queue overflows, the link must be reset. If another queue overflows, its oldest items are dropped.
    fn enqueue(&mut self, class: LinkClass, item: Item, counters: &mut LinkCounters) -> Result<(), LinkBroken> {
        let out = &mut self.out[class as usize];
        let bytes = item.estimated_size();
        if item.resend_key().is_some_and(|key| !out.undelivered.insert(key, bytes)) {
            counters.dropped_resends += 1;
            return Ok(());
        }
        out.queued_bytes += bytes;
        out.queue.push_back(item);
        if out.queued_bytes <= queue_max(class) {
            return Ok(());
        }
        if class == LinkClass::Control {
            return Err(LinkBroken);
        }
        while out.queued_bytes > queue_max(class) && out.queue.len() > 1 {
            out.discard();
            counters.dropped_full += 1;
        }
        Ok(())
    }

    /// Builds the next frame of a class, or returns `None` if no frame is due or credit is insufficient.
    ///
    /// Items that do not fit stay queued (see [`Self::has_sendable`]). Fails if the class has waited for credit for
    /// `limits::LINK_STALL_TIMEOUT`.
    pub fn next_frame(
        &mut self,
        now: Instant,
        class: LinkClass,
        route: LinkRoute<'_>,
        buf: &mut BytesMut,
        counters: &mut LinkCounters,
    ) -> Result<Option<Bytes>, LinkBroken> {
        let is_control = class == LinkClass::Control;
        let has_rows = is_control && !(self.heartbeats.is_empty() && self.fetches.is_empty());
        let report_due = is_control && self.report_due;
        let out = &mut self.out[class as usize];
        out.undelivered.expire(now);
        if out.queue.is_empty() && !has_rows && !report_due {
            return Ok(None);
        }
        if now.since(out.blocked_since) >= limits::LINK_STALL_TIMEOUT {
            return Err(LinkBroken);
        }
        if !out.check_credit(now, class, counters) && !report_due {
            return Ok(None);
        }
        let capacity = out.queued_bytes.min(limits::LINK_FRAME_BYTES) + FRAME_OVERHEAD;
        if buf.capacity() < capacity {
            *buf = BytesMut::with_capacity(capacity.max(limits::FRAME_CHUNK_BYTES));
        }
        p::start_frame(buf, class as u8, route.shard.0, &self.head(class, route));
        p::set_frame_level(buf, route.local.feature_level);
        let header_len = buf.len();
        let mut credit_check = self.put_items(class, buf, counters);
        self.sent_records.trim(route.local.ack_window);
        if credit_check == CreditCheck::Sufficient && has_rows && self.out[class as usize].queue.is_empty() {
            credit_check = self.put_packs(buf, counters);
        }
        let out = &mut self.out[class as usize];
        match credit_check {
            CreditCheck::Sufficient => out.blocked_since = Instant::NEVER,
            CreditCheck::Needs(bytes) => out.wait_for_credit(now, bytes, counters),
        }
        let has_content = buf.len() > header_len;
        if !has_content && !report_due {
            buf.clear();
            return Ok(None);
        }
        let out = &mut self.out[class as usize];
        out.seq += 1;
        // A frame that carries only a report uses no credit, so that reports can be sent while the window is full.
        if has_content {
            out.sent += buf.len() as u64;
        }
        self.mark_reported(is_control);
        counters.frames_out += 1;
        counters.bytes_out += buf.len() as u64;
        let frame = buf.split().freeze();
        if frame.len() > limits::FRAME_CHUNK_BYTES {
            // Replace a large buffer, because its unused remainder would keep the whole allocation alive after the
            // frame is sent.
            *buf = BytesMut::new();
        }
        Ok(Some(frame))
    }

    fn head(&self, class: LinkClass, route: LinkRoute<'_>) -> p::FrameHead {
        let out = &self.out[class as usize];
        let received = |class: LinkClass| self.incoming[class as usize].received;
        let local = route.local;
        // Packs travel in the control class, so their digests are reported only there.
        let digests = if class == LinkClass::Control {
            [
                self.heartbeats_in.acked_digest,
                self.fetches_in.acked_digest,
                self.heartbeats_in.missed_digest,
                self.fetches_in.missed_digest,
            ]
        } else {
            [0; 4]
        };
        p::FrameHead {
            cluster_high: (local.cluster >> 64) as u64,
            cluster_low: local.cluster as u64,
            from: u32::from(local.replica.node.0),
            to: u32::from(route.peer.node.0),
            from_incarnation: local.incarnation.0,
            to_incarnation: route.peer.incarnation.0,
            from_shard: u32::from(local.shard.0),
            session: route.session,
            peer_session: self.peer_session,
            seq: out.seq + 1,
            offset: out.sent,
            received_control: received(LinkClass::Control),
            received_data: received(LinkClass::Data),
            received_bulk: received(LinkClass::Bulk),
            heartbeats_cached: digests[0],
            fetches_cached: digests[1],
            heartbeats_missed: digests[2],
            fetches_missed: digests[3],
        }
    }

    /// Encodes items from the front of the queue until the credit is used up or the frame is full.
    fn put_items(&mut self, class: LinkClass, buf: &mut BytesMut, counters: &mut LinkCounters) -> CreditCheck {
        let credit = self.out[class as usize].credit(class);
        let len_max = limits::LINK_FRAME_BYTES.min(credit as usize);
        let mut item_count = 0;
        let mut space = FrameSpace { len_max, weight: p::FRAME_ITEMS_MAX };
        let mut credit_check = CreditCheck::Sufficient;
        loop {
            item_count += u64::from(self.put_combined(class, &mut space, buf, counters));
            let out = &mut self.out[class as usize];
            let Some(item) = out.queue.front().filter(|_| buf.len() < limits::LINK_FRAME_BYTES) else { break };
            let at = buf.len();
            let item = to_wire::item(item);
            // The weight is the number of elements in the item: the item itself and, for example, its log entries.
            if item.weight() > space.weight && item_count > 0 {
                break;
            }
            space.weight = space.weight.saturating_sub(item.weight());
            p::put_item(buf, &item);
            if buf.len() - at > limits::LINK_ITEM_MAX || item.weight() > p::LOG_ITEMS_MAX {
                buf.truncate(at);
                out.discard();
                counters.dropped_too_large += 1;
                continue;
            }
            if buf.len() as u64 > credit {
                credit_check = CreditCheck::Needs(if item_count == 0 { buf.len() as u64 } else { 0 });
                buf.truncate(at);
                break;
            }
            out.pop_sent();
            item_count += 1;
        }
        counters.items_out += item_count;
        credit_check
    }

    /// Encodes the front of the queue as one block or acknowledgment. Returns `false` if that is not possible.
    fn put_combined(
        &mut self,
        class: LinkClass,
        space: &mut FrameSpace,
        buf: &mut BytesMut,
        counters: &mut LinkCounters,
    ) -> bool {
        let out = &mut self.out[class as usize];
        let (count, counter) = match class {
            LinkClass::Data => (put_block(&out.queue, &mut self.sent_records, space, buf), &mut counters.records_out),
            LinkClass::Control => (self.received_records.put_acks(&out.queue, space, buf), &mut counters.records_acked),
            _ => return false,
        };
        debug_assert!(count == 0 || buf.len() <= space.len_max, "a block or acknowledgment exceeds the credit");
        *counter += count as u64;
        (0..count).for_each(|_| out.pop_sent());
        count > 0
    }

    /// Encodes the pending rows as packs, if the credit covers their maximum size.
    fn put_packs(&mut self, buf: &mut BytesMut, counters: &mut LinkCounters) -> CreditCheck {
        let credit_needed = (buf.len() + limits::LINK_PACK_BYTES) as u64;
        if self.out[LinkClass::Control as usize].credit(LinkClass::Control) < credit_needed {
            return CreditCheck::Needs(limits::LINK_PACK_BYTES as u64);
        }
        counters.items_out += (self.heartbeats.len() + self.fetches.len()) as u64;
        if !self.heartbeats.is_empty() {
            p::put_heartbeats(buf, &self.heartbeats.pack(counters));
        }
        if !self.fetches.is_empty() {
            p::put_fetches(buf, &self.fetches.pack(counters));
        }
        CreditCheck::Sufficient
    }

    /// Records that an outgoing frame has reported the received bytes. A control frame has also reported the missed
    /// digests.
    fn mark_reported(&mut self, is_control: bool) {
        self.incoming.iter_mut().for_each(|i| i.reported = i.received);
        if is_control {
            self.heartbeats_in.missed_digest = 0;
            self.fetches_in.missed_digest = 0;
            self.report_due = false;
        }
    }

    /// Returns whether a frame should be sent now: a report is due, or a class has pending items and is not waiting for
    /// credit.
    pub fn has_sendable(&self) -> bool {
        let is_unblocked = |o: &Outgoing| o.blocked_since == Instant::NEVER;
        let has_rows = !(self.heartbeats.is_empty() && self.fetches.is_empty());
        self.report_due
            || has_rows && is_unblocked(&self.out[LinkClass::Control as usize])
            || self.out.iter().any(|o| !o.queue.is_empty() && is_unblocked(o))
    }

    /// Returns the time at which the link is reset if a waiting class receives no credit.
    pub fn deadline(&self) -> Instant {
        self.out
            .iter()
            .map(|o| o.blocked_since)
            .min()
            .map_or(Instant::NEVER, |since| since + limits::LINK_STALL_TIMEOUT)
    }

    /// Processes a frame from the peer and appends its items to `items`. Returns `false` if the frame is stale and was
    /// ignored.
    ///
    /// `frame_len` is the encoded size of the frame in bytes.
    pub fn receive(
        &mut self,
        route: LinkRoute<'_>,
        frame: p::Frame,
        frame_len: usize,
        counters: &mut LinkCounters,
        items: &mut Vec<Item>,
    ) -> Result<bool, FrameError> {
        let class = *LinkClass::RAFT.get(usize::from(frame.class)).ok_or(FrameError::Version)?;
        let head = frame.head;
        if head.session > self.peer_session {
            self.peer_session = head.session;
            self.received_records = ReceivedRecords::default();
            self.incoming = [Incoming::default(); 3];
            self.heartbeats_in = Unpacker::default();
            self.fetches_in = Unpacker::default();
        }
        let incoming = &mut self.incoming[class as usize];
        if head.session < self.peer_session || head.seq <= incoming.seq {
            return Ok(false);
        }
        incoming.seq = head.seq;
        let has_content = !frame.items.is_empty() || frame.heartbeats.is_some() || frame.fetches.is_some();
        if has_content {
            let end = head.offset.checked_add(frame_len as u64).ok_or(FrameError::Malformed)?;
            incoming.received = incoming.received.max(end);
        }
        self.report_due |= incoming.received - incoming.reported >= unreported_bytes_max(class);
        let is_same_session = head.peer_session == route.session;
        if is_same_session {
            self.on_peer_report(&head);
        }
        counters.items_in += frame.items.len() as u64;
        let endpoints = route.incoming_endpoints();
        let mut weight = p::FRAME_ITEMS_MAX;
        for item in frame.items {
            match (&item.kind, class) {
                (Some(p::ItemKind::Block(block)), LinkClass::Data) => read_block(block, &mut weight, |record| {
                    self.received_records.push(&record, route.local.ack_window);
                    items.push(record.into_item(&endpoints));
                })?,
                // The record numbers start again in each session (L2).
                (Some(p::ItemKind::Acks(_)), _) if !is_same_session => {}
                (Some(p::ItemKind::Acks(runs)), LinkClass::Control) => {
                    read_acks(runs).try_for_each(|run| self.sent_records.on_run(run?, &endpoints, counters, items))?;
                }
                _ => items.push(endpoints.item(item)?),
            }
        }
        self.receive_packs(&endpoints, [frame.heartbeats, frame.fetches], counters, items)?;
        Ok(true)
    }

    fn receive_packs(
        &mut self,
        endpoints: &Endpoints,
        [heartbeats, fetches]: [Option<p::Pack>; 2],
        counters: &mut LinkCounters,
        items: &mut Vec<Item>,
    ) -> Result<(), FrameError> {
        let before = items.len();
        let slot = |row: &Row| Group::Slot(row.slot);
        let envelope = |row: &Row, message| endpoints.envelope(row.epoch, message);
        if let Some(pack) = &heartbeats {
            let emit = |r: Row| items.push(Item::Group { group: slot(&r), envelope: envelope(&r, r.to_heartbeat()) });
            self.heartbeats_in.unpack(pack, counters, emit)?;
        }
        if let Some(pack) = &fetches {
            let emit = |r: Row| items.push(Item::Group { group: slot(&r), envelope: envelope(&r, r.to_fetch()) });
            self.fetches_in.unpack(pack, counters, emit)?;
        }
        self.report_due |= self.heartbeats_in.missed_digest != 0 || self.fetches_in.missed_digest != 0;
        counters.items_in += (items.len() - before) as u64;
        Ok(())
    }

    /// Applies the report in a frame header: the bytes that the peer has received, and the digests that it has cached
    /// or missed. The report must belong to the current local session.
    fn on_peer_report(&mut self, head: &p::FrameHead) {
        let received = [head.received_control, head.received_data, head.received_bulk];
        for (out, received) in self.out.iter_mut().zip(received) {
            let received = received.min(out.sent);
            if received > out.acked {
                out.acked = received;
                out.undelivered.on_acked(received);
                out.blocked_since = Instant::NEVER;
            }
        }
        self.heartbeats.on_digest_acked(head.heartbeats_cached);
        self.heartbeats.on_digest_missed(head.heartbeats_missed);
        self.fetches.on_digest_acked(head.fetches_cached);
        self.fetches.on_digest_missed(head.fetches_missed);
    }
}
