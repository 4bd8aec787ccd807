//! Connections that read more slowly than messages come (semantics 2.4.4). From when too much waits to be written until half of that is
//! gone, stored messages are only noted; then they are read from the log, page by page. What is pushed meanwhile in such a channel is
//! noted behind them. Nobody who reads is closed for what was pushed to them.

use super::{Conns, State};
use crate::ctx::Ctx;
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnId};
use crate::limits;
use crate::mail::{Deliveries, Delivery, Question, ReadAnswer, ReadJob, Reader, Want};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::Record;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;

/// A stored message that a connection was not given.
#[derive(Clone, Copy, Debug)]
struct Missed {
    seq: u64,
    /// The seq may mean another message when the channel was made anew.
    message_id: i64,
    bytes: u32,
    /// As in [`Delivery`].
    again: bool,
}

/// What a connection has missed.
#[derive(Clone, Debug, Default)]
pub(super) struct Lag {
    /// Since when too much waits to be written to it.
    behind: Option<Instant>,
    /// In the order in which the messages were pushed.
    missed: BTreeMap<ChannelKey, VecDeque<Missed>>,
    /// Whose turn it is to be read; the first one's page is under way, if any is.
    turns: VecDeque<ChannelKey>,
    /// Messages, of all channels.
    count: usize,
    /// So many of the first channel's are being read.
    page: usize,
    /// Reads in a row that nobody could answer yet, and when the next may begin.
    refused: u8,
    again_at: Option<Instant>,
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fate {
    /// It is written now: nothing of its channel was missed.
    Written,
    /// It is noted, or lost if it was never stored.
    Missed,
    /// The connection has missed too much.
    GivenUp,
}

impl Lag {
    pub const fn awaits_page(&self) -> bool {
        self.page > 0
    }

    /// Whether the client counts as one that reads: it has not been behind for long.
    pub fn reads(&self, now: Instant) -> bool {
        self.behind.is_none_or(|since| now < since + limits::LAGGING_PATIENCE)
    }

    /// A message was pushed to the connection.
    pub fn judge(&mut self, ctx: &mut Ctx, delivery: &Delivery) -> Fate {
        if ctx.mutant(Mutant::FloodUnbounded) {
            return Fate::Written;
        }
        // The page may be one long message, and there may be no room for two.
        let room = !self.awaits_page() || delivery.size() as usize <= ctx.config.outbound_lagging / 4;
        let record = &delivery.record;
        let behind = self.behind.is_some();
        if record.flags.no_persist() {
            ctx.counters.recvs_dropped += u64::from(behind);
            return if behind { Fate::Missed } else { Fate::Written };
        }
        let known = self.missed.contains_key(&delivery.channel);
        if ctx.mutant(Mutant::CatchUpOvertaken) && !behind && room {
            return Fate::Written;
        }
        if !behind && room && !known {
            return Fate::Written;
        }
        let reads = self.reads(ctx.now.mono);
        let most = ctx.config.missed_max * if reads { limits::MISSED_READING } else { 1 };
        if !known {
            if self.missed.len() >= most {
                ctx.counters.lagging_too_many_channels += 1;
                return Fate::GivenUp;
            }
            self.turns.push_back(delivery.channel.clone());
        }
        if self.count >= most {
            ctx.counters.lagging_too_many_messages += 1;
            return Fate::GivenUp;
        }
        ctx.counters.recvs_missed += 1;
        self.count += 1;
        let (seq, message_id, again) = (record.seq, record.message_id, delivery.again);
        let missed = self.missed.entry(delivery.channel.clone()).or_default();
        missed.push_back(Missed { seq, message_id, bytes: record.payload.len() as u32, again });
        Fate::Missed
    }

    /// What to read next: messages of one channel, at most so many, and of so many bytes or one. Channels take turns.
    fn next_page(&mut self, most: usize, bytes_max: usize) -> Option<(ChannelKey, Want)> {
        let last = self.turns.pop_front()?;
        if self.missed.get(&last).is_some_and(|missed| !missed.is_empty()) {
            self.turns.push_back(last);
        } else {
            self.missed.remove(&last);
        }
        let channel = self.turns.front()?;
        let missed = self.missed.get(channel)?;
        let mut bytes = 0;
        let fits = |m: &&Missed| {
            bytes += m.bytes as usize;
            bytes <= bytes_max
        };
        self.page = missed.iter().take(most).take_while(fits).count().max(1);
        let seqs = missed.iter().take(self.page).map(|m| m.seq).collect();
        Some((channel.clone(), Want::Find { seqs, ids: Vec::new(), client_msg_nos: Vec::new() }))
    }

    /// Those of the channel whose page is under way.
    fn first(&mut self) -> Option<(&ChannelKey, &mut VecDeque<Missed>)> {
        let channel = self.turns.front()?;
        Some((channel, self.missed.get_mut(channel)?))
    }

    /// The page was read. What is not there any more, or expired, is missed for good.
    fn found(&mut self, records: Vec<Record>) -> Deliveries {
        let mut records = records.into_iter().peekable();
        let mut deliveries = Deliveries::new();
        let page = core::mem::take(&mut self.page);
        let Some((channel, missed)) = self.first() else { return deliveries };
        let page = page.min(missed.len());
        for m in missed.drain(..page) {
            if let Some(record) = records.next_if(|r| r.seq == m.seq).filter(|r| r.message_id == m.message_id) {
                let message = Delivery::message(channel.clone(), record, None);
                deliveries.push(Arc::new(Delivery { again: m.again, ..message }));
            }
        }
        self.count -= page;
        deliveries
    }
}

impl Conns {
    /// Connections that have missed something and will still get it. Looks at all of them.
    #[must_use]
    #[expect(clippy::disallowed_methods, reason = "a count has no order")]
    pub fn catching_up(&self) -> usize {
        self.map.values().filter(|conn| conn.lag.is_some()).count()
    }

    /// Too much waits to be written to the connection (`behind`), or no longer.
    pub(super) fn lag(&mut self, ctx: &mut Ctx, id: ConnId, behind: bool) {
        if behind && self.lagging >= limits::LAGGING_MAX {
            return self.close(ctx, id, CloseReason::SlowReader);
        }
        let Some(conn) = self.map.get_mut(&id) else { return };
        conn.lagging = behind;
        if behind {
            self.lagging += 1;
            ctx.counters.connections_lagged += 1;
        } else {
            self.lagging -= 1;
        }
        if ctx.mutant(Mutant::DrainUnnoticed) && !behind {
            return;
        }
        if conn.state == State::Active {
            conn.lag.get_or_insert_default().behind = behind.then_some(ctx.now.mono);
            self.catch_up(ctx, id);
        }
    }

    /// Asks for the next page, if the connection has room and the one before is written.
    pub(super) fn catch_up(&mut self, ctx: &mut Ctx, id: ConnId) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        let now = ctx.now.mono;
        let ready = |lag: &Lag| lag.behind.is_none() && lag.page == 0 && lag.again_at.is_none_or(|at| at <= now);
        let Some(lag) = conn.lag.as_mut().filter(|lag| ready(lag)) else { return };
        let Some((channel, want)) = lag.next_page(ctx.config.pages.catch_up as usize, ctx.config.outbound_lagging / 4)
        else {
            conn.lag = None;
            ctx.counters.connections_caught_up += 1;
            return;
        };
        let back = ctx.here(Reader::Lagging { conn: id });
        let job = ReadJob { back, channel, want, events: false, viewer: conn.uid.clone() };
        ctx.ask(ctx.home(&job.channel.id), Question::Read(Box::new(job)));
    }

    /// A page of what the connection missed was read.
    pub fn on_missed(&mut self, ctx: &mut Ctx, id: ConnId, answer: ReadAnswer) {
        let Some(lag) = self.map.get_mut(&id).and_then(|conn| conn.lag.as_mut()) else { return };
        if answer.result.is_err() {
            lag.refused += 1;
            if lag.refused >= limits::CATCH_UP_TRIES {
                ctx.counters.lagging_unreadable += 1;
                return self.close(ctx, id, CloseReason::Lagging);
            }
            // The channel begins to be served, or changes its leader, or the disk has a bad moment.
            let again = ctx.now.mono + limits::READ_RETRY;
            (lag.page, lag.again_at) = (0, Some(again));
            return self.retries.look_at(ctx, id, again);
        }
        (lag.refused, lag.again_at) = (0, None);
        let mut deliveries = lag.found(answer.records);
        if ctx.mutant(Mutant::CatchUpLate) && !deliveries.is_empty() {
            deliveries.remove(0);
        }
        if ctx.mutant(Mutant::CatchUpStopsAtExpired) && deliveries.is_empty() {
            return;
        }
        for delivery in &deliveries {
            ctx.counters.recvs_caught_up += 1;
            self.give(ctx, id, delivery, true);
        }
        self.catch_up(ctx, id);
    }
}
