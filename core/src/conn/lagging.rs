//! Catch-up for connections whose clients read more slowly than messages arrive (semantics 2.4.4).
//!
//! A connection is *lagging* from the time its output buffer exceeds a threshold until the buffer drains to half of
//! that threshold. During that time, no messages are written to the connection. A message that is stored in a channel's
//! log is recorded as *missed*, and any other message is dropped.
//!
//! Afterwards the connection *catches up*: the shard reads the missed messages from the channel logs, page by page, and
//! delivers them. New messages of a channel are queued behind its missed ones, which preserves order. This way, a burst
//! of messages does not disconnect a client that keeps reading, unless it exceeds a limit, such as the number of missed
//! messages or of lagging connections.

use super::limits;
use super::{ConnState, Conns};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::{Access, Deliveries, Delivery, ReadJob, ReadKind, ReadResponse, Reader, ShardRequest};
use crate::store::Record;
use crate::store::access::Action;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use wukong_proto::{Actor, Text};

/// A stored message that was withheld from a lagging connection.
#[derive(Clone, Copy, Debug)]
struct MissedMessage {
    seq: u64,
    /// The ID of the message.
    message_id: i64,
    /// Payload size in bytes.
    bytes: u32,
    /// A copy of [`Delivery::redelivered`].
    redelivered: bool,
}

/// The missed messages and the catch-up progress of one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct LagState {
    /// When the output buffer exceeded the lagging threshold. `None` if it has drained since.
    lagging_since: Option<Instant>,
    /// The missed messages of each channel, in push order.
    missed: BTreeMap<ChannelKey, VecDeque<MissedMessage>>,
    /// The channels that have missed messages, in round-robin order. A log read in flight always belongs to the first
    /// channel.
    channel_queue: VecDeque<ChannelKey>,
    /// Total number of missed messages in all channels.
    count: usize,
    /// Number of messages in the page that is being read from the log. 0 if no log read is in flight.
    page_len: usize,
    /// Number of consecutive failed log reads.
    failed_reads: u8,
    /// The earliest time to retry after a failed read.
    retry_at: Option<Instant>,
}

/// How to handle a message that is pushed to a connection that is lagging or catching up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryDecision {
    /// Write the message now.
    Write,
    /// Do not write the message now. A stored message is recorded as missed, and any other message is dropped.
    Withhold,
    /// Close the connection because it has missed too many messages.
    Close,
}

impl LagState {
    /// Returns `true` if a log read is in flight.
    pub const fn is_awaiting_page(&self) -> bool {
        self.page_len > 0
    }

    /// Returns `true` if the client is considered to be still reading from its socket: the connection is not lagging,
    /// or has lagged for less than `LAGGING_TIMEOUT`.
    pub fn is_client_reading(&self, now: Instant) -> bool {
        self.lagging_since.is_none_or(|since| now < since + limits::LAGGING_TIMEOUT)
    }

    /// Decides how to handle a pushed message, and records it as missed if it must be delivered later.
    pub fn on_delivery(&mut self, ctx: &mut Ctx, delivery: &Delivery) -> DeliveryDecision {
        // The page that is being read may consist of one large message. Until that page arrives, withhold large stored
        // messages, because the output buffer may not have space for both the page and such a message.
        let fits = !self.is_awaiting_page() || delivery.size() as usize <= ctx.config.outbound_lagging / 4;
        let lagging = self.lagging_since.is_some();
        let Some(record) = delivery.record().filter(|record| !record.flags.no_persist()) else {
            ctx.counters.conn.recvs_dropped += u64::from(lagging);
            return if lagging { DeliveryDecision::Withhold } else { DeliveryDecision::Write };
        };
        let has_missed = self.missed.contains_key(&delivery.channel);
        if !lagging && fits && !has_missed {
            return DeliveryDecision::Write;
        }
        let client_is_reading = self.is_client_reading(ctx.now.mono);
        let missed_max = ctx.config.missed_max * if client_is_reading { limits::MISSED_READING_FACTOR } else { 1 };
        if !has_missed {
            if self.missed.len() >= missed_max {
                ctx.counters.conn.lagging_too_many_channels += 1;
                return DeliveryDecision::Close;
            }
            self.channel_queue.push_back(delivery.channel.clone());
        }
        if self.count >= missed_max {
            ctx.counters.conn.lagging_too_many_messages += 1;
            return DeliveryDecision::Close;
        }
        ctx.counters.conn.recvs_missed += 1;
        self.count += 1;
        let seq = record.seq;
        let message_id = record.message_id;
        let redelivered = delivery.redelivered;
        let missed = self.missed.entry(delivery.channel.clone()).or_default();
        missed.push_back(MissedMessage { seq, message_id, bytes: record.payload.len() as u32, redelivered });
        DeliveryDecision::Withhold
    }

    /// Selects the next page to read, or returns `None` if no missed message is left.
    ///
    /// Channels are served round-robin. A page has at most `count_max` messages and `bytes_max` payload bytes, but
    /// always at least one message.
    fn next_page(&mut self, count_max: usize, bytes_max: usize) -> Option<(ChannelKey, ReadKind)> {
        let previous = self.channel_queue.pop_front()?;
        if self.missed.get(&previous).is_some_and(|missed| !missed.is_empty()) {
            self.channel_queue.push_back(previous);
        } else {
            self.missed.remove(&previous);
        }
        let channel = self.channel_queue.front()?;
        let missed = self.missed.get(channel)?;
        let mut bytes = 0;
        let fits = |m: &&MissedMessage| {
            bytes += m.bytes as usize;
            bytes <= bytes_max
        };
        self.page_len = missed.iter().take(count_max).take_while(fits).count().max(1);
        let seqs = missed.iter().take(self.page_len).map(|m| m.seq).collect();
        Some((
            channel.clone(),
            ReadKind::Find { seqs, ids: Vec::new(), client_msg_nos: Vec::new(), from_uid: Text::EMPTY },
        ))
    }

    /// Returns the first channel of the queue, to which the current page belongs, and the missed messages of that
    /// channel.
    fn current_channel(&mut self) -> Option<(&ChannelKey, &mut VecDeque<MissedMessage>)> {
        let channel = self.channel_queue.front()?;
        Some((channel, self.missed.get_mut(channel)?))
    }

    /// Ends the current page early if edits have enlarged its messages beyond `bytes_max` or the limit of the read.
    fn shorten_page(&mut self, response: &ReadResponse, bytes_max: usize) {
        let mut bytes = 0;
        let fits = |record: &&Record| {
            bytes += record.payload.len();
            bytes <= bytes_max
        };
        let count = response.records.iter().take_while(fits).count().max(1);
        if (response.full || count < response.records.len())
            && let (Some(last), Some((_, missed))) = (response.records.get(count - 1), self.current_channel())
            && let Some(position) = missed.iter().position(|m| m.seq == last.seq)
        {
            self.page_len = self.page_len.min(position + 1);
        }
    }

    /// Removes the current page from the missed messages, and converts `records`, the result of the log read, to
    /// deliveries. A missed message without a matching record has been deleted or has expired, and is skipped
    /// permanently.
    fn complete_page(&mut self, records: Vec<Record>) -> Deliveries {
        let mut records = records.into_iter().peekable();
        let mut deliveries = Deliveries::new();
        let page_len = core::mem::take(&mut self.page_len);
        let Some((channel, missed)) = self.current_channel() else { return deliveries };
        let page_len = page_len.min(missed.len());
        for m in missed.drain(..page_len) {
            if let Some(record) = records.next_if(|r| r.seq == m.seq).filter(|r| r.message_id == m.message_id) {
                let message = Delivery::message(channel.clone(), record, None);
                deliveries.push(Arc::new(Delivery { redelivered: m.redelivered, ..message }));
            }
        }
        self.count -= page_len;
        deliveries
    }
}

impl Conns {
    /// Returns the number of connections that are lagging or catching up. Scans all connections.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "the count does not depend on the iteration order")]
    pub fn catching_up_count(&self) -> usize {
        self.map.values().filter(|conn| conn.lag.is_some()).count()
    }

    /// Marks a connection as lagging or no longer lagging.
    ///
    /// If `lagging` is `true` and too many connections are lagging already, closes the connection instead. If `lagging`
    /// is `false`, starts the catch-up.
    pub(super) fn set_lagging(&mut self, ctx: &mut Router, id: ConnId, lagging: bool) {
        if lagging && self.lagging_count >= limits::LAGGING_CONNS_MAX {
            return self.close(ctx, id, CloseReason::SlowReader);
        }
        let Some(conn) = self.map.get_mut(&id) else { return };
        conn.lagging = lagging;
        if lagging {
            self.lagging_count += 1;
            ctx.counters.conn.connections_lagged += 1;
        } else {
            self.lagging_count -= 1;
        }
        if conn.state == ConnState::Active {
            conn.lag.get_or_insert_default().lagging_since = lagging.then_some(ctx.now.mono);
            self.catch_up(ctx, id);
        }
    }

    /// Requests the next page of missed messages. Does nothing if the connection is lagging, if a log read is in
    /// flight, or if it is too early to retry a failed read. Ends the catch-up when no missed message is left.
    pub(super) fn catch_up(&mut self, ctx: &mut Router, id: ConnId) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        let now = ctx.now.mono;
        let ready = |lag: &LagState| {
            lag.lagging_since.is_none() && lag.page_len == 0 && lag.retry_at.is_none_or(|at| at <= now)
        };
        let Some(lag) = conn.lag.as_mut().filter(|lag| ready(lag)) else { return };
        let Some((channel, kind)) =
            lag.next_page(ctx.config.page_sizes.catch_up as usize, ctx.config.outbound_lagging / 4)
        else {
            conn.lag = None;
            ctx.counters.conn.connections_caught_up += 1;
            return;
        };
        let reply_to = ctx.local_address(Reader::Lagging { conn: id });
        // The connection reads only messages that were already pushed to it, so only later edits need permission.
        let access = Access::for_recipients(&channel, Action::Read, [&conn.uid]);
        let viewer = Actor::from_login_uid(conn.uid.clone());
        let job = ReadJob { viewer, access, ..ReadJob::new(reply_to, channel, kind) };
        ctx.send_to_leader(ctx.leader_for_key(&job.channel.id), ShardRequest::Read(Box::new(job)));
    }

    /// Delivers a page of missed messages and requests the next one. A failed read is retried, and the connection is
    /// closed after too many consecutive failures.
    pub fn on_catch_up_page(&mut self, ctx: &mut Router, id: ConnId, mut response: ReadResponse) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        let slot = ctx.leader_for_key(&conn.uid).slot;
        let Some(lag) = conn.lag.as_mut() else { return };
        // The messages were pushed during the session, but an edit may be newer than a logout.
        let has_edits = response.records.iter().any(|record| record.version() > 0);
        if response.result.is_err() || (has_edits && self.presence.may_have_missed_kick(ctx, slot, id)) {
            lag.failed_reads += 1;
            if lag.failed_reads >= limits::CATCH_UP_ATTEMPTS_MAX {
                ctx.counters.conn.lagging_unreadable += 1;
                return self.close(ctx, id, CloseReason::Lagging);
            }
            // The failure is probably temporary: the channel is loading, its leader is changing, or the disk had a
            // transient error.
            let retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
            lag.page_len = 0;
            lag.retry_at = Some(retry_at);
            return self.retries.schedule(ctx, id, retry_at);
        }
        lag.failed_reads = 0;
        lag.retry_at = None;
        lag.shorten_page(&response, ctx.config.outbound_lagging / 4);
        // A user who has left the channel must not get content that was written later.
        let floor = response.recipient_floors.first().copied().unwrap_or(0);
        response.records.retain(|record| record.seq > floor || record.version() == 0 || !record.audience().is_empty());
        let deliveries = lag.complete_page(response.records);
        for delivery in &deliveries {
            ctx.counters.conn.recvs_caught_up += 1;
            self.deliver_or_withhold(ctx, id, delivery, true);
        }
        self.catch_up(ctx, id);
    }
}
