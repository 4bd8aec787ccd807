//! From a decoded SEND to its channel: the sender's chain, and what that may wait for (semantics 4.4).
//!
//! A connection learns its user's send ban with the login. That holds as every fact about a person does (`ctx/lease.rs`), whether or not
//! the connection is still registered, and is asked for again by the first SEND that finds it void.

use super::Conns;
use super::chain::{Flow, run_chain};
use crate::ctx::{Ctx, RunKey, answer_unstored};
use crate::ids::{ConnId, ShardAddr};
use crate::limits;
use crate::mail::{Question, SendEvent, WorkClass};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use wukong_proto::{ReasonCode, Text};

/// What a connection knows of its user's send ban.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct SendBan {
    /// [`Ctx::person_stamp`] before it was asked for.
    stamp: u32,
    pub banned: Option<bool>,
}

impl SendBan {
    /// It is asked for now.
    pub fn asked(ctx: &Ctx, uid: &Text) -> Self {
        Self { stamp: ctx.person_stamp(uid), banned: None }
    }

    /// None: the connection's waiting SENDs are run when more is known.
    fn get(&mut self, ctx: &mut Ctx, id: ConnId, uid: &Text) -> Option<bool> {
        let known = self.banned.filter(|_| self.stamp == ctx.person_stamp(uid));
        let known = ctx.plant(Mutant::SendBanStale, known, self.banned);
        if known.is_some() && ctx.config.alone() {
            return known;
        }
        let home = ctx.home(uid);
        if ctx.mutant(Mutant::BanLate) && self.banned.is_some() && !ctx.is_near(home.shard) {
            return self.banned;
        }
        let leased = ctx.lease_holds(home.shard.node());
        if known.is_none() && home.shard != ShardAddr::NOWHERE {
            *self = Self::asked(ctx, uid);
            ctx.counters.send_bans_asked += 1;
            ctx.ask(home, Question::SendBan { back: ctx.here(id), uid: uid.clone() });
        } else if !leased {
            ctx.wait_lease(RunKey::Sends(id));
        }
        known.filter(|_| leased)
    }
}

/// SENDs of one connection, of which the first waits for exactly one thing: the send ban, a lease, or credit. They outlive the connection.
#[derive(Clone, Debug)]
struct Queue {
    ban: SendBan,
    events: VecDeque<Box<SendEvent>>,
}

/// SENDs that have not passed their sender's chain.
#[derive(Clone, Debug, Default)]
pub(super) struct Waiting {
    queues: BTreeMap<ConnId, Queue>,
    pub bytes: usize,
}

/// The connections that the newest messages came from, by rising id. A new leader hands messages on from its log, which names no origin.
#[derive(Clone, Debug, Default)]
pub(super) struct Origins(VecDeque<(i64, ConnId)>);

impl Origins {
    fn note(&mut self, message_id: i64, conn: ConnId) {
        if self.0.len() >= limits::ORIGINS_MAX {
            self.0.pop_front();
        }
        self.0.push_back((message_id, conn));
    }

    pub fn has(&self, message_id: i64, conn: ConnId) -> bool {
        self.0.binary_search(&(message_id, conn)).is_ok()
    }
}

impl Conns {
    /// An id for the repeat of a SEND. Its connection knows the message as its own by this one, too (INV-16).
    pub fn repeat_id(&mut self, ctx: &mut Ctx, conn: ConnId) -> Option<i64> {
        let message_id = self.ids.next(ctx)?;
        if conn.call().is_none() {
            self.origins.note(message_id, conn);
        }
        Some(message_id)
    }

    /// A SEND goes its way, behind those of its connection that wait.
    pub(super) fn send(&mut self, ctx: &mut Ctx, mut ban: SendBan, event: Box<SendEvent>) {
        let id = event.conn.who;
        if !ctx.config.alone() {
            self.origins.note(event.message_id, id);
        }
        let waits = if self.waiting.queues.contains_key(&id) { Some(event) } else { self.pass(ctx, &mut ban, event) };
        let Some(event) = waits else { return };
        let queue = self.waiting.queues.entry(id).or_insert(Queue { ban, events: VecDeque::new() });
        if self.waiting.bytes >= limits::SENDS_KEPT_BYTES_MAX {
            ctx.counters.queue_refusals += 1;
            return answer_unstored(ctx, &event, ReasonCode::RATE_LIMIT);
        }
        self.waiting.bytes += event.size();
        queue.events.push_back(event);
    }

    /// Runs the chain. Gives the SEND back if it has to wait.
    fn pass(&mut self, ctx: &mut Ctx, ban: &mut SendBan, mut event: Box<SendEvent>) -> Option<Box<SendEvent>> {
        let id = event.conn.who;
        let Some(banned) = ban.get(ctx, id, &event.from_uid) else { return Some(event) };
        match run_chain(ctx, banned, &mut event) {
            Flow::Route(home) => ctx.forward(home, event),
            Flow::Wait(to) => {
                if let Some(conn) = self.map.get_mut(&id) {
                    conn.waits_credit = true;
                }
                ctx.wait_credit(to, WorkClass::Route, RunKey::Sends(id));
                return Some(event);
            }
            Flow::Stop(reason) => answer_unstored(ctx, &event, reason),
            Flow::Continue => unreachable!("the chain ends with a decision"),
        }
        None
    }

    /// What the SENDs of a connection waited for may have come. Returns how many went on.
    pub fn run_sends(&mut self, ctx: &mut Ctx, id: ConnId) -> usize {
        let Some(mut queue) = self.waiting.queues.remove(&id) else { return 0 };
        if let Some(conn) = self.map.get_mut(&id) {
            conn.ban = queue.ban;
            if core::mem::take(&mut conn.waits_credit) {
                ctx.run.push_back(RunKey::Conn(id));
            }
        }
        let mut handled = 0;
        while let Some(event) = queue.events.pop_front() {
            let size = event.size();
            if event.deadline <= ctx.now.mono {
                // The connection's timer answers it.
                ctx.fail_unforwarded(&event);
            } else if let Some(event) = self.pass(ctx, &mut queue.ban, event) {
                queue.events.push_front(event);
                break;
            }
            self.waiting.bytes -= size;
            handled += 1;
            if ctx.mutant(Mutant::UserQueueSleeps) {
                break;
            }
        }
        if !queue.events.is_empty() {
            self.waiting.queues.insert(id, queue);
        }
        handled
    }

    /// The user's slot answered. None: nobody could say, and the SEND that asked is refused.
    pub fn on_send_ban(&mut self, ctx: &mut Ctx, id: ConnId, banned: Option<bool>) {
        let Some(queue) = self.waiting.queues.get_mut(&id) else { return };
        queue.ban.banned = banned;
        if let Some(event) = queue.events.pop_front_if(|_| banned.is_none()) {
            self.waiting.bytes -= event.size();
            ctx.fail_unforwarded(&event);
            answer_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
        }
        ctx.run.push_back(RunKey::Sends(id));
    }
}
