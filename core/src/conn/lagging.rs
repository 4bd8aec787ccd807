//! Connections that read more slowly than messages come (semantics 2.4.4). From when too much waits to be written until half of that is
//! gone, stored messages are only noted; then they are read from the log, page by page. What is pushed meanwhile in such a channel is
//! noted behind them. Nobody who reads is closed for what was pushed to them.

use super::{ConnState, Conns};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnId};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::{Deliveries, Delivery, ReadJob, ReadKind, ReadResponse, Reader, ShardRequest};
use crate::store::Record;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A stored message that a connection was not given.
#[derive(Clone, Copy, Debug)]
struct MissedMessage {
    seq: u64,
    /// The seq may mean another message when the channel was made anew.
    message_id: i64,
    bytes: u32,
    /// As in [`Delivery`].
    redelivered: bool,
}

/// What a connection has missed.
#[derive(Clone, Debug, Default)]
pub(super) struct LagState {
    /// Since when too much waits to be written to it.
    lagging_since: Option<Instant>,
    /// In the order in which the messages were pushed.
    missed: BTreeMap<ChannelKey, VecDeque<MissedMessage>>,
    /// Whose turn it is to be read; the first one's page is under way, if any is.
    channel_queue: VecDeque<ChannelKey>,
    /// Messages, of all channels.
    count: usize,
    /// So many of the first channel's are being read.
    page_len: usize,
    /// Reads in a row that nobody could answer yet, and when the next may begin.
    failed_reads: u8,
    retry_at: Option<Instant>,
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeliveryDecision {
    /// It is written now: nothing of its channel was missed.
    Write,
    /// It is noted, or lost if it was never stored.
    Withhold,
    /// The connection has missed too much.
    Close,
}

impl LagState {
    pub const fn is_awaiting_page(&self) -> bool {
        self.page_len > 0
    }

    /// Whether the client counts as one that reads: it has not been behind for long.
    pub fn is_reading(&self, now: Instant) -> bool {
        self.lagging_since.is_none_or(|since| now < since + limits::LAGGING_TIMEOUT)
    }

    /// A message was pushed to the connection.
    pub fn on_delivery(&mut self, ctx: &mut Ctx, delivery: &Delivery) -> DeliveryDecision {
        if ctx.mutant(Mutant::LaggingThresholdIgnored) {
            return DeliveryDecision::Write;
        }
        // The page may be one long message, and there may be no room for two.
        let fits = !self.is_awaiting_page() || delivery.size() as usize <= ctx.config.outbound_lagging / 4;
        let record = &delivery.record;
        let lagging = self.lagging_since.is_some();
        if record.flags.no_persist() {
            ctx.counters.recvs_dropped += u64::from(lagging);
            return if lagging { DeliveryDecision::Withhold } else { DeliveryDecision::Write };
        }
        let has_missed = self.missed.contains_key(&delivery.channel);
        if ctx.mutant(Mutant::PushOvertakesCatchUp) && !lagging && fits {
            return DeliveryDecision::Write;
        }
        if !lagging && fits && !has_missed {
            return DeliveryDecision::Write;
        }
        let is_reading = self.is_reading(ctx.now.mono);
        let missed_max = ctx.config.missed_max * if is_reading { limits::MISSED_READING_FACTOR } else { 1 };
        if !has_missed {
            if self.missed.len() >= missed_max {
                ctx.counters.lagging_too_many_channels += 1;
                return DeliveryDecision::Close;
            }
            self.channel_queue.push_back(delivery.channel.clone());
        }
        if self.count >= missed_max {
            ctx.counters.lagging_too_many_messages += 1;
            return DeliveryDecision::Close;
        }
        ctx.counters.recvs_missed += 1;
        self.count += 1;
        let (seq, message_id, redelivered) = (record.seq, record.message_id, delivery.redelivered);
        let missed = self.missed.entry(delivery.channel.clone()).or_default();
        missed.push_back(MissedMessage { seq, message_id, bytes: record.payload.len() as u32, redelivered });
        DeliveryDecision::Withhold
    }

    /// What to read next: messages of one channel, at most so many, and of so many bytes or one. Channels take turns.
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
        Some((channel.clone(), ReadKind::Find { seqs, ids: Vec::new(), client_msg_nos: Vec::new() }))
    }

    /// Those of the channel whose page is under way.
    fn current_channel(&mut self) -> Option<(&ChannelKey, &mut VecDeque<MissedMessage>)> {
        let channel = self.channel_queue.front()?;
        Some((channel, self.missed.get_mut(channel)?))
    }

    /// The page was read. What is not there any more, or expired, is missed for good.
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
    /// Connections that have missed something and will still get it. Looks at all of them.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a count has no order")]
    pub fn catching_up_count(&self) -> usize {
        self.map.values().filter(|conn| conn.lag.is_some()).count()
    }

    /// Too much waits to be written to the connection (`behind`), or no longer.
    pub(super) fn set_lagging(&mut self, ctx: &mut Ctx, id: ConnId, lagging: bool) {
        if lagging && self.lagging_count >= limits::LAGGING_CONNS_MAX {
            return self.close(ctx, id, CloseReason::SlowReader);
        }
        let Some(conn) = self.map.get_mut(&id) else { return };
        conn.lagging = lagging;
        if lagging {
            self.lagging_count += 1;
            ctx.counters.connections_lagged += 1;
        } else {
            self.lagging_count -= 1;
        }
        if ctx.mutant(Mutant::CatchUpNotStartedOnDrain) && !lagging {
            return;
        }
        if conn.state == ConnState::Active {
            conn.lag.get_or_insert_default().lagging_since = lagging.then_some(ctx.now.mono);
            self.catch_up(ctx, id);
        }
    }

    /// Asks for the next page, if the connection has room and the one before is written.
    pub(super) fn catch_up(&mut self, ctx: &mut Ctx, id: ConnId) {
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
            ctx.counters.connections_caught_up += 1;
            return;
        };
        let reply_to = ctx.local_address(Reader::Lagging { conn: id });
        let job = ReadJob { reply_to, channel, kind, events: false, viewer: conn.uid.clone() };
        ctx.send_to_leader(ctx.leader_for_key(&job.channel.id), ShardRequest::Read(Box::new(job)));
    }

    /// A page of what the connection missed was read.
    pub fn on_catch_up_page(&mut self, ctx: &mut Ctx, id: ConnId, response: ReadResponse) {
        let Some(lag) = self.map.get_mut(&id).and_then(|conn| conn.lag.as_mut()) else { return };
        if response.result.is_err() {
            lag.failed_reads += 1;
            if lag.failed_reads >= limits::CATCH_UP_ATTEMPTS_MAX {
                ctx.counters.lagging_unreadable += 1;
                return self.close(ctx, id, CloseReason::Lagging);
            }
            // The channel begins to be served, or changes its leader, or the disk has a bad moment.
            let retry_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
            (lag.page_len, lag.retry_at) = (0, Some(retry_at));
            return self.retries.schedule(ctx, id, retry_at);
        }
        (lag.failed_reads, lag.retry_at) = (0, None);
        let mut deliveries = lag.complete_page(response.records);
        if ctx.mutant(Mutant::CatchUpSkipsFirst) && !deliveries.is_empty() {
            deliveries.remove(0);
        }
        if ctx.mutant(Mutant::CatchUpStopsAtExpired) && deliveries.is_empty() {
            return;
        }
        for delivery in &deliveries {
            ctx.counters.recvs_caught_up += 1;
            self.deliver_or_withhold(ctx, id, delivery, true);
        }
        self.catch_up(ctx, id);
    }
}
