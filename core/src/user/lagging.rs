//! Connections that read more slowly than messages come (semantics 2.4.4). Their owner says when too much waits to be written, and
//! when half of that is gone. In between stored messages are only noted; then they are read from the log, page by page, and take
//! their turn in the push queue of the user. What is pushed meanwhile in such a channel is noted behind them.
//!
//! The owner's word takes its time, and a flood is faster: after a restart thousands of messages may be handed out within a
//! millisecond. So only so much is on its way to a connection at once ([`Flight`]); what is beyond it counts as missed, too. Nobody
//! who reads is closed for what was pushed to them.

use super::Users;
use super::presence::Presence;
use crate::ctx::{Ctx, Timer};
use crate::error::CloseReason;
use crate::ids::{ChannelKey, ConnRef};
use crate::limits;
use crate::mail::{Deliveries, Delivery, Notice, Question, ReadAnswer, ReadJob, Reader, Want};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::store::Record;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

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

/// What is on its way to the shard of a connection. That shard is asked now and then whether all of it has arrived; if too much
/// waited there by then, it has said so before it answers.
#[derive(Clone, Copy, Debug, Default)]
pub struct Flight {
    /// Bytes, estimated, that may not have arrived.
    bytes: u32,
    /// So many of them went before the question that is open; 0: none is.
    asked: u32,
}

impl Flight {
    /// Whether a message of this size may follow.
    fn takes(self, ctx: &Ctx, size: u32) -> bool {
        self.bytes.saturating_add(size) as usize <= ctx.config.outbound_lagging / 4
    }

    /// Whether one of any size may. If not, the answer to a question is on its way.
    fn is_low(self, ctx: &Ctx) -> bool {
        self.bytes as usize <= ctx.config.outbound_lagging / 8
    }

    fn ask(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef) {
        if self.asked == 0 && !self.is_low(ctx) {
            self.asked = self.bytes;
            ctx.ask_shard(conn.shard, Question::Probe { back: ctx.here(uid.clone()), conn });
        }
    }
}

/// What a connection has missed.
#[derive(Clone, Debug, Default)]
pub struct Lag {
    /// Since when too much waits to be written to it.
    behind: Option<Instant>,
    /// In the order in which the messages were pushed.
    missed: BTreeMap<ChannelKey, VecDeque<Missed>>,
    /// Whose turn it is to be read; the first one's page is under way, if any is.
    turns: VecDeque<ChannelKey>,
    /// Messages, of all channels.
    count: usize,
    /// So many of the first channel's are being read, or on their way in the push queue.
    page: usize,
    /// Reads in a row that nobody could answer yet, and when the next may begin.
    refused: u8,
    again_at: Option<Instant>,
}

/// What becomes of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fate {
    /// It is written now: nothing of its channel was missed.
    Written,
    /// It is noted, or lost if it was never stored.
    Missed,
    /// The connection has missed too much.
    GivenUp,
}

impl Presence {
    /// A message of this size was pushed to the connection.
    pub fn judge(&mut self, ctx: &mut Ctx, delivery: &Delivery, size: u32) -> Fate {
        // A page of what it missed may be one long message, too.
        let room = (self.flight.is_low(ctx) && !self.awaits_page()) || self.flight.takes(ctx, size);
        let room = ctx.plant(Mutant::FloodUnbounded, room, true);
        match &mut self.lag {
            // What is not stored could not be read again: where it is written it is seen whether there is room.
            None if room || delivery.record.flags.no_persist() => Fate::Written,
            lag => lag.get_or_insert_default().judge(ctx, delivery, room),
        }
    }

    /// So many bytes leave for the connection.
    pub fn leaves(&mut self, ctx: &mut Ctx, uid: &Text, size: u32) {
        self.flight.bytes = self.flight.bytes.saturating_add(size);
        self.flight.ask(ctx, uid, self.conn);
    }

    /// Nothing may be repeated for it now: there is enough on its way.
    pub fn is_busy(&self, ctx: &Ctx) -> bool {
        !self.flight.is_low(ctx) || self.awaits_page()
    }

    fn awaits_page(&self) -> bool {
        self.lag.as_ref().is_some_and(|lag| lag.page > 0)
    }

    pub fn is_behind(&self) -> bool {
        self.lag.as_ref().is_some_and(|lag| lag.behind.is_some())
    }
}

impl Lag {
    fn judge(&mut self, ctx: &mut Ctx, delivery: &Delivery, room: bool) -> Fate {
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
        let reads = self.behind.is_none_or(|since| ctx.now.mono < since + limits::LAGGING_PATIENCE);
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
        let all = missed.len();
        let page: Vec<Missed> = missed.drain(..page.min(all)).collect();
        let mut there = Vec::with_capacity(page.len());
        for m in page {
            if let Some(record) = records.next_if(|r| r.seq == m.seq).filter(|r| r.message_id == m.message_id) {
                let message = Delivery::message(channel.clone(), record, None);
                deliveries.push(Arc::new(Delivery { again: m.again, ..message }));
                there.push(m);
            }
        }
        let page = there.len();
        there.into_iter().rev().for_each(|m| missed.push_front(m));
        self.count -= all - missed.len();
        self.page = page;
        deliveries
    }

    /// The first of the page was written.
    pub fn written(&mut self) {
        self.page = self.page.saturating_sub(1);
        let gone = self.first().and_then(|(_, missed)| missed.pop_front()).is_some();
        self.count -= usize::from(gone);
    }
}

impl Users {
    /// Connections that have missed something and will still get it. Looks at all users.
    #[must_use]
    pub fn catching_up(&self) -> usize {
        self.slab.iter().flat_map(|(_, user)| &user.conns).filter(|p| p.lag.is_some()).count()
    }

    /// The owner of a connection: too much waits to be written to it (`behind`), or no longer.
    pub fn on_lagging(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, behind: bool) {
        let Some(index) = self.by_uid.get(uid).copied() else { return };
        let Some(p) = self.slab[index as usize].conns.iter_mut().find(|p| p.conn == conn) else { return };
        if ctx.mutant(Mutant::DrainUnnoticed) && !behind {
            return;
        }
        p.lag.get_or_insert_default().behind = behind.then_some(ctx.now.mono);
        self.catch_up(ctx, index, conn);
    }

    /// Asks for the next page, if the connection has room and the one before is written.
    pub(super) fn catch_up(&mut self, ctx: &mut Ctx, index: u32, conn: ConnRef) {
        let user = &mut self.slab[index as usize];
        let Some(p) = user.conns.iter_mut().find(|p| p.conn == conn) else { return };
        if !p.flight.is_low(ctx) {
            return p.flight.ask(ctx, &user.uid, conn);
        }
        let now = ctx.now.mono;
        let ready = |lag: &Lag| lag.behind.is_none() && lag.page == 0 && lag.again_at.is_none_or(|at| at <= now);
        let Some(lag) = p.lag.as_mut().filter(|lag| ready(lag)) else { return };
        let Some((channel, want)) = lag.next_page(ctx.config.pages.catch_up as usize, ctx.config.outbound_lagging / 4)
        else {
            p.lag = None;
            ctx.counters.connections_caught_up += 1;
            return;
        };
        let back = ctx.here(Reader::Lagging { uid: user.uid.clone(), conn });
        let job = ReadJob { back, channel, want, events: false, viewer: user.uid.clone() };
        ctx.ask(ctx.home(&job.channel.id), Question::Read(Box::new(job)));
    }

    /// The shard of a connection has everything that left before it was asked.
    pub fn on_probed(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef) {
        let Some(index) = self.by_uid.get(uid).copied() else { return };
        let Some(p) = self.slab[index as usize].conns.iter_mut().find(|p| p.conn == conn) else { return };
        p.flight.bytes -= core::mem::take(&mut p.flight.asked);
        self.catch_up(ctx, index, conn);
    }

    /// A page was read: returns what of it is to take its turn in the push queue.
    pub fn on_missed(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, answer: ReadAnswer) -> Deliveries {
        let Some(index) = self.by_uid.get(uid).copied() else { return Deliveries::new() };
        let p = self.slab[index as usize].conns.iter_mut().find(|p| p.conn == conn);
        let Some(lag) = p.and_then(|p| p.lag.as_mut()) else { return Deliveries::new() };
        if answer.result.is_err() {
            lag.refused += 1;
            if lag.refused >= limits::CATCH_UP_TRIES {
                ctx.counters.lagging_unreadable += 1;
                self.give_up(ctx, index, conn);
                return Deliveries::new();
            }
            // The channel begins to be served, or changes its leader, or the disk has a bad moment. It is looked at with what is to be
            // repeated.
            lag.page = 0;
            let again = ctx.now.mono + limits::READ_RETRY;
            lag.again_at = Some(again);
            self.retrying.insert((again, index, conn));
            if self.retry_at > again {
                ctx.arm(Timer::Retry, &mut self.retry_at, again);
            }
            return Deliveries::new();
        }
        (lag.refused, lag.again_at) = (0, None);
        let mut deliveries = lag.found(answer.records);
        if ctx.mutant(Mutant::CatchUpLate) && !deliveries.is_empty() {
            deliveries.remove(0);
            lag.written();
        }
        if ctx.mutant(Mutant::CatchUpStopsAtExpired) && deliveries.is_empty() {
            return deliveries;
        }
        if deliveries.is_empty() {
            self.catch_up(ctx, index, conn);
        }
        deliveries
    }

    /// The client has to read by itself what it missed. It is closed without DISCONNECT: SDKs take any for a kick, and stay away.
    pub(super) fn give_up(&mut self, ctx: &mut Ctx, index: u32, conn: ConnRef) {
        self.unregister(ctx, index, conn);
        self.retire(index);
        let (disconnect, after) = (None, Duration::ZERO);
        ctx.tell(conn.shard, Notice::Kick { conn, disconnect, after, reason: CloseReason::Lagging });
    }
}
