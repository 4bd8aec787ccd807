//! The user pool: one bounded queue per uid at its authority, the presence registry, and kicks (semantics 2.2, 3.2–3.4).

pub mod chain;
mod login;
mod office;
pub mod pace;
pub mod presence;
mod register;

pub use register::Kick;

use crate::api::hooks::SendingDevice;
use crate::config::UserLimits;
use crate::ctx::{Ctx, LoadWaiter, RunKey, answer_unstored};
use crate::ids::channel::person;
use crate::ids::{ConnRef, ShardAddr, SlotId, slot_of};
use crate::limits;
use crate::mail::{Answer, ConnectEvent, ConnectVerdict, SendEvent, Work, WorkClass};
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::store::lists::ChannelRecord;
use crate::store::{Family, Found, Query, keys};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use chain::{Flow, Sender, USER_SEND_CHAIN};
use login::Auth;
use office::Office;
use pace::{Pace, Paces};
use presence::Presence;
use slab::Slab;
use smallvec::SmallVec;
use wukong_proto::{ReasonCode, Text};

/// An event of one uid, in arrival order.
#[derive(Clone, Debug)]
enum UserEvent {
    Send(Box<SendEvent>, ShardAddr),
    /// Never refused.
    Gone(ConnRef),
}

#[derive(Clone, Debug)]
struct User {
    uid: Text,
    queue: VecDeque<UserEvent>,
    scheduled: bool,
    conns: SmallVec<[Presence; 1]>,
    /// Their record forbids them to send; as of their last CONNECT, or of the last change since.
    send_ban: bool,
    /// Their record was read: `send_ban` is what it says.
    known: bool,
    pace: Pace,
}

/// All users whose authority is this shard and who are online or have something queued.
#[derive(Clone, Debug)]
pub struct Users {
    by_uid: Map<Text, u32>,
    slab: Slab<User>,
    /// Logins whose rows are being read, and which they are of a user.
    auths: BTreeMap<u64, Auth>,
    auths_of: BTreeSet<(u32, ConnRef, u64)>,
    /// Logins that wait until their slot is confirmed, with their numbers.
    confirming: BTreeMap<ConnRef, (u64, Box<ConnectEvent>)>,
    /// None at a node alone, whose registry always has all connections.
    offices: BTreeMap<SlotId, Office>,
    alone: bool,
    timer_at: Instant,
    /// Users whose record is being read because they send and are not registered.
    asking: BTreeMap<u64, u32>,
    next_auth: u64,
    online: usize,
    paces: Paces,
}

impl User {
    fn device(&self, conn: ConnRef) -> Option<Box<SendingDevice>> {
        let p = self.conns.iter().find(|p| p.conn == conn)?;
        Some(Box::new(SendingDevice { conn, id: p.device_id.clone(), flag: p.device_flag, level: p.level }))
    }
}

impl Users {
    pub fn new(limits: UserLimits, alone: bool, hash_seed: u64) -> Self {
        Self {
            by_uid: Map::with_hasher(hasher(hash_seed)),
            slab: Slab::new(),
            auths: BTreeMap::new(),
            auths_of: BTreeSet::new(),
            confirming: BTreeMap::new(),
            offices: BTreeMap::new(),
            alone,
            timer_at: Instant::NEVER,
            asking: BTreeMap::new(),
            next_auth: 0,
            online: 0,
            paces: Paces::new(limits),
        }
    }

    /// Users with at least one authenticated connection.
    #[must_use]
    pub const fn online(&self) -> usize {
        self.online
    }

    fn entry(&mut self, uid: &Text) -> u32 {
        if let Some(index) = self.by_uid.get(uid) {
            return *index;
        }
        let uid = uid.detached();
        let user = User {
            uid: uid.clone(),
            queue: VecDeque::new(),
            scheduled: false,
            conns: SmallVec::new(),
            send_ban: false,
            known: false,
            pace: self.paces.enter(&uid),
        };
        let index = self.slab.insert(user) as u32;
        self.by_uid.insert(uid, index);
        index
    }

    /// Forgets a user with nothing left.
    fn retire(&mut self, index: u32) {
        let user = &self.slab[index as usize];
        let idle = user.conns.is_empty() && user.queue.is_empty() && !user.scheduled;
        if idle && self.auths_of(index).next().is_none() {
            let user = self.slab.remove(index as usize);
            self.by_uid.remove(&user.uid);
            self.paces.leave(&user.uid, user.pace);
        }
    }

    fn enqueue(&mut self, ctx: &mut Ctx, uid: &Text, event: UserEvent) {
        let index = self.entry(uid);
        let user = &mut self.slab[index as usize];
        if user.queue.len() >= limits::USER_QUEUE_MAX && !matches!(event, UserEvent::Gone(_)) {
            ctx.counters.queue_refusals += 1;
            return refuse(ctx, event);
        }
        user.queue.push_back(event);
        if !user.scheduled {
            user.scheduled = true;
            ctx.run.push_back(RunKey::User(index));
        }
    }

    pub fn on_send(&mut self, ctx: &mut Ctx, from: ShardAddr, event: Box<SendEvent>) {
        let uid = event.from_uid.clone();
        self.enqueue(ctx, &uid, UserEvent::Send(event, from));
    }

    pub fn on_gone(&mut self, ctx: &mut Ctx, conn: ConnRef, uid: &Text) {
        self.confirming.remove(&conn);
        self.withdraw(ctx.home(uid).slot, conn);
        let Some(index) = self.by_uid.get(uid).copied() else { return };
        if ctx.mutant(Mutant::GhostLogin) && self.auths_of(index).any(|auth| self.auths[&auth].event.conn == conn) {
            return;
        }
        self.abandon(index, conn);
        // What the connection sent before goes first. Of one that was refused or kicked nothing is left to end.
        if self.slab[index as usize].conns.iter().any(|p| p.conn == conn) {
            self.enqueue(ctx, uid, UserEvent::Gone(conn));
        }
    }

    /// Runs one user's queue: up to a batch, strictly in order. Returns the events handled.
    pub fn run(&mut self, ctx: &mut Ctx, index: u32) -> usize {
        let mut handled = 0;
        while handled < ctx.config.pages.drain as usize {
            let Some(user) = self.slab.get_mut(index as usize) else {
                return handled;
            };
            let Some(event) = user.queue.pop_front() else {
                user.scheduled = false;
                self.retire(index);
                return handled;
            };
            handled += 1;
            match event {
                UserEvent::Send(event, from) if !user.known => {
                    // Their connection was kicked and is on its way out: what was known of them went with it.
                    user.queue.push_front(UserEvent::Send(event, from));
                    self.ask_record(ctx, index);
                    return handled;
                }
                UserEvent::Send(mut event, from) => match run_chain(ctx, user.send_ban, &mut event) {
                    Flow::Route(to) => {
                        if !ctx.config.hooks.checkers.is_empty() {
                            event.device = user.device(event.conn);
                        }
                        ctx.work_done(from, WorkClass::Admit);
                        self.charge(ctx, index, &event);
                        ctx.work(to, Work::ChannelSend(event));
                    }
                    Flow::Wait(to) => {
                        // Nothing of this user overtakes the event that waits.
                        self.slab[index as usize].queue.push_front(UserEvent::Send(event, from));
                        ctx.wait_credit(to, WorkClass::Route, RunKey::User(index));
                        return handled;
                    }
                    Flow::Stop(reason) => {
                        ctx.work_done(from, WorkClass::Admit);
                        self.charge(ctx, index, &event);
                        answer_unstored(ctx, &event, reason);
                    }
                    Flow::Continue => unreachable!("the chain ends with a decision"),
                },
                UserEvent::Gone(conn) => self.unregister(ctx, index, conn),
            }
        }
        if ctx.mutant(Mutant::UserQueueSleeps) {
            return handled;
        }
        ctx.run.push_back(RunKey::User(index));
        handled
    }

    /// Reads what a user may do who sends and is not registered. Their queue waits.
    fn ask_record(&mut self, ctx: &mut Ctx, index: u32) {
        let uid = &self.slab[index as usize].uid;
        let key = keys::record(slot_of(uid, ctx.config.slots), &person(uid));
        let ask = self.next_auth;
        self.next_auth += 1;
        self.asking.insert(ask, index);
        ctx.load(LoadWaiter::UserRecord(ask), [Query::Get { family: Family::Meta, key }]);
    }

    /// The record was read; `None` = the store could not: the SEND that waits for it is refused.
    pub fn on_user_record(&mut self, ctx: &mut Ctx, ask: u64, found: Option<Vec<Found>>) {
        let Some(index) = self.asking.remove(&ask) else { return };
        let Some(user) = self.slab.get_mut(index as usize) else { return };
        let record = Found::decoded::<ChannelRecord>(found.and_then(|f| f.into_iter().next())).ok();
        match record {
            // A change that came meanwhile is newer.
            Some(record) if !user.known => {
                (user.send_ban, user.known) = (record.is_some_and(|r| r.flags.send_ban), true);
            }
            Some(_) => {}
            None => {
                if let Some(UserEvent::Send(event, from)) = user.queue.pop_front() {
                    ctx.work_done(from, WorkClass::Admit);
                    answer_unstored(ctx, &event, ReasonCode::SYSTEM_ERROR);
                }
            }
        }
        ctx.run.push_back(RunKey::User(index));
    }
}

fn verdict(ctx: &mut Ctx, conn: ConnRef, verdict: ConnectVerdict) {
    ctx.answer(conn.shard, Answer::Connected { conn, verdict });
}

/// What the sender's own stages make of a SEND.
pub(crate) fn run_chain(ctx: &mut Ctx, send_ban: bool, event: &mut SendEvent) -> Flow {
    let mut sender = Sender { ctx, send_ban };
    for stage in USER_SEND_CHAIN {
        match (stage.run)(&mut sender, event) {
            Flow::Continue => {}
            decided => return decided,
        }
    }
    Flow::Stop(ReasonCode::SYSTEM_ERROR)
}

/// The terminal answer of an event that finds its queue full (semantics 2.2.4).
fn refuse(ctx: &mut Ctx, event: UserEvent) {
    match event {
        UserEvent::Send(event, from) => {
            ctx.work_done(from, WorkClass::Admit);
            answer_unstored(ctx, &event, ReasonCode::RATE_LIMIT);
        }
        UserEvent::Gone(_) => {}
    }
}
