//! RECVs that a connection has not acknowledged (semantics 5.7). They are kept with it, so a RECVACK does not leave its shard.

use super::Conns;
use crate::ctx::{Ctx, RunKey, Timer};
use crate::ids::channel::origin;
use crate::ids::{ChannelKey, ConnId};
use crate::limits;
use crate::mail::{Delivery, Question};
use crate::map::BTreeSet;
use crate::mutants::Mutant;
use crate::tables::Command;
use crate::tables::user::UserCommand;
use crate::time::{Instant, Now};
use crate::trail::{Step, What};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use wukong_proto::Text;

/// One RECV waiting for its RECVACK.
#[derive(Clone, Debug)]
struct Kept {
    delivery: Arc<Delivery>,
    /// Repetitions so far.
    repeats: u8,
    due: Instant,
}

/// Those of one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Unacked {
    /// In order of their due time, because every transmission postpones by the same span.
    kept: VecDeque<Kept>,
    /// Of their payloads.
    bytes: u32,
    /// [`Retries`] has an entry for this connection.
    queued: bool,
}

/// What a shard knows of those of all its connections.
#[derive(Clone, Debug)]
pub(super) struct Retries {
    /// Connections, by when they are looked at.
    queue: BTreeSet<(Instant, ConnId)>,
    timer_at: Instant,
    /// Of payloads, once for each connection.
    pub bytes: usize,
}

impl Retries {
    pub const fn new() -> Self {
        Self { queue: BTreeSet::new(), timer_at: Instant::NEVER, bytes: 0 }
    }

    /// Keeps a RECV before it is written, unless the connection keeps too much (semantics 5.7.4). So many `sessions` share the room.
    pub fn track(
        &mut self,
        ctx: &mut Ctx,
        id: ConnId,
        unacked: &mut Unacked,
        delivery: &Arc<Delivery>,
        sessions: usize,
    ) {
        // When all of them keep too much, nobody keeps more than an equal part of it: whoever acknowledges is none the worse.
        let all_max = ctx.config.unacked_max;
        let part = if self.bytes > all_max { all_max / sessions.max(1) } else { usize::MAX };
        let bytes = delivery.record.payload.len();
        if unacked.count() >= limits::UNACKED_MAX
            || unacked.bytes as usize + bytes > part.min(limits::UNACKED_BYTES_MAX)
        {
            ctx.counters.untracked_recvs += 1;
            return;
        }
        let due = ctx.now.mono + limits::RETRY_EVERY;
        unacked.kept.push_back(Kept { delivery: delivery.clone(), repeats: 0, due });
        unacked.bytes += bytes as u32;
        self.bytes += bytes;
        if !core::mem::replace(&mut unacked.queued, true) {
            self.look_at(ctx, id, due);
        }
    }

    pub fn look_at(&mut self, ctx: &mut Ctx, id: ConnId, at: Instant) {
        self.queue.insert((at, id));
        if at < self.timer_at {
            ctx.arm(Timer::Retry, &mut self.timer_at, at);
        }
    }

    /// Nothing is repeated for this connection any more.
    pub fn forget(&mut self, unacked: &mut Unacked) {
        self.bytes -= core::mem::take(unacked).bytes as usize;
    }
}

impl Unacked {
    pub fn count(&self) -> usize {
        self.kept.len()
    }

    pub fn position(&self, message_id: i64) -> Option<usize> {
        self.kept.iter().position(|kept| kept.delivery.record.message_id == message_id)
    }

    /// `all` is the sum of the shard.
    fn remove(&mut self, at: usize, all: &mut usize) -> Option<Arc<Delivery>> {
        let delivery = self.kept.remove(at)?.delivery;
        self.bytes -= delivery.record.payload.len() as u32;
        *all -= delivery.record.payload.len();
        Some(delivery)
    }

    fn next_due(&self) -> Instant {
        self.kept.front().map_or(Instant::NEVER, |kept| kept.due)
    }

    /// Of a client that does not read what was written nothing is repeated: what is due is due one span later.
    fn postpone(&mut self, now: Instant) {
        while let Some(kept) = self.kept.pop_front_if(|kept| kept.due <= now) {
            self.kept.push_back(Kept { due: now + limits::RETRY_EVERY, ..kept });
        }
    }

    /// A RECV that is due. One that was repeated often enough is given up, the client syncs, and so is one whose lifetime is over.
    fn take_due(&mut self, now: Now, all: &mut usize) -> Option<Arc<Delivery>> {
        loop {
            let kept = self.kept.front_mut().filter(|kept| kept.due <= now.mono)?;
            if kept.repeats < limits::RETRY_MAX && !kept.delivery.record.expired(now.wall.0) {
                kept.repeats += 1;
                kept.due = now.mono + limits::RETRY_EVERY;
                let delivery = kept.delivery.clone();
                self.kept.rotate_left(1);
                return Some(delivery);
            }
            self.remove(0, all);
        }
    }
}

impl Conns {
    /// The client has the message.
    pub(super) fn on_recv_ack(&mut self, ctx: &mut Ctx, id: ConnId, message_id: i64) {
        if ctx.mutant(Mutant::RecvackIgnored) {
            return;
        }
        let Some(conn) = self.map.get_mut(&id) else { return };
        let acked = conn.unacked.position(message_id).and_then(|at| conn.unacked.remove(at, &mut self.retries.bytes));
        match &acked {
            Some(delivery) => ctx.trail_delivery(delivery, || conn.step(id, What::Acknowledged)),
            None => ctx.trail_step(|| Step { message_id, ..conn.step(id, What::Acknowledged) }),
        }
        // A command that the user's main device has is taken (semantics 5.8).
        let Some(delivery) = acked.filter(|delivery| delivery.record.flags.sync_once() && conn.level == 1) else {
            return;
        };
        let channel = ChannelKey { id: Text::from(origin(&delivery.channel.id)), kind: delivery.channel.kind };
        let upto = alloc::vec![(channel, delivery.record.seq)];
        let command = Box::new(Command::User(UserCommand::Taken { uid: conn.uid.clone(), upto, handed: false }));
        let home = ctx.home(&conn.uid);
        // Call 0 is nobody's: if this is refused, the next sync of commands hands it out once more.
        ctx.ask(home, Question::Propose { back: ctx.here(0), slot: home.slot, command });
    }

    /// Repeats RECVs that were not acknowledged in time, up to a batch. Returns how much it did.
    pub fn on_retry_timer(&mut self, ctx: &mut Ctx) -> usize {
        ctx.arm(Timer::Retry, &mut self.retries.timer_at, Instant::NEVER);
        let mut handled = 0;
        while let Some((_, id)) = self.retries.queue.first().copied().filter(|(due, _)| *due <= ctx.now.mono) {
            if handled >= ctx.config.pages.drain as usize {
                ctx.run.push_back(RunKey::Retry);
                return handled;
            }
            self.retries.queue.pop_first();
            handled += self.repeat(ctx, id).max(1);
            // A read of what it missed may have been refused a while ago.
            self.catch_up(ctx, id);
        }
        if ctx.mutant(Mutant::LastRepeatForgotten) && self.retries.queue.len() == 1 {
            return handled;
        }
        let next = self.retries.queue.first().map_or(Instant::NEVER, |(due, _)| *due);
        ctx.arm(Timer::Retry, &mut self.retries.timer_at, next);
        handled
    }

    /// Writes what is due, but so little at once that nobody who reads lags by it. Returns how many RECVs that were.
    fn repeat(&mut self, ctx: &mut Ctx, id: ConnId) -> usize {
        let (now, mut count, mut bytes) = (ctx.now.mono, 0, 0);
        while let Some(conn) = self.map.get_mut(&id) {
            // One long RECV makes a client that reads lag for a moment. That must not cost the others a whole span.
            if conn.lagging && !conn.lag.as_ref().is_some_and(|lag| lag.reads(now)) {
                conn.unacked.postpone(now);
            }
            if !conn.lagging
                && bytes <= ctx.config.outbound_lagging / 8
                && !conn.lag.as_ref().is_some_and(|lag| lag.awaits_page())
                && let Some(delivery) = conn.unacked.take_due(ctx.now, &mut self.retries.bytes)
            {
                count += 1;
                bytes += delivery.size() as usize;
                self.write_recv(ctx, id, &delivery, true);
                continue;
            }
            let next = conn.unacked.next_due();
            conn.unacked.queued = next != Instant::NEVER;
            if conn.unacked.queued {
                self.retries.queue.insert((if next <= now { now + limits::REPEAT_PACE } else { next }, id));
            }
            break;
        }
        count
    }
}
