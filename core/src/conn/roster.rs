//! The owner's half of presence in a cluster (semantics 3.8): logins wait for the leader of their user's slot, a new leader is told which
//! connections there are, and connections that no leader serves are closed, so that their clients go elsewhere and sync.

use super::Conns;
use crate::ctx::{Ctx, Timer};
use crate::error::CloseReason;
use crate::ids::{ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::limits;
use crate::mail::{ConnectEvent, ConnectVerdict, Notice, RollCall, RollEntry, Work, WorkClass};
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::route::Route;
use crate::store::roll::Stamp;
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The connections of this shard whose users belong to one slot.
#[derive(Clone, Debug, Default)]
struct Roster {
    /// Who was told of them. CONNECTs and ends go there, not where the routes say, so that none overtakes the roll call.
    called: Route,
    /// The roll call is answered: logins are taken.
    registered: bool,
    /// Without a leader until then, they are closed.
    closes_at: Option<Instant>,
    sessions: BTreeMap<ConnId, Stamp>,
    /// CONNECTs without an answer, and whether any leader has had them.
    logins: BTreeMap<ConnId, (Box<ConnectEvent>, bool)>,
}

/// Those of all slots.
#[derive(Clone, Debug)]
pub(super) struct Rosters {
    /// Empty at a node alone.
    by_slot: Vec<Roster>,
    /// Since when no majority is reached, or no leader.
    apart_since: Option<Instant>,
    cut_off: bool,
    timer_at: Instant,
}

impl Rosters {
    pub fn new(ctx: &Ctx) -> Self {
        let slots = if ctx.config.alone() { 0 } else { usize::from(ctx.config.slots) };
        Self {
            by_slot: alloc::vec![Roster::default(); slots],
            apart_since: None,
            cut_off: false,
            timer_at: Instant::NEVER,
        }
    }

    fn of(&mut self, slot: SlotId) -> Option<&mut Roster> {
        self.by_slot.get_mut(usize::from(slot.0))
    }

    pub fn logins(&self) -> usize {
        self.by_slot.iter().map(|roster| roster.logins.len()).sum()
    }
}

impl Conns {
    /// The node has reached no majority for so long that it keeps no clients.
    #[must_use]
    pub const fn is_cut_off(&self) -> bool {
        self.rosters.cut_off
    }

    /// Has a CONNECT judged by the authority of its user, as soon as there is one.
    pub(super) fn log_in(&mut self, ctx: &mut Ctx, event: Box<ConnectEvent>) {
        let (home, id) = (ctx.home(&event.uid), event.conn.who);
        if self.rosters.cut_off {
            return self.close(ctx, id, CloseReason::ConnectUnavailable);
        }
        let Some(roster) = self.rosters.of(home.slot) else { return self.forward_login(ctx, home.shard, event) };
        roster.logins.insert(id, (event.clone(), roster.registered));
        if roster.registered {
            let leader = roster.called.leader;
            self.forward_login(ctx, leader, event);
        }
    }

    fn forward_login(&mut self, ctx: &mut Ctx, to: ShardAddr, event: Box<ConnectEvent>) {
        if !ctx.has_credit(to, WorkClass::Admit) {
            return self.close(ctx, event.conn.who, CloseReason::ConnectUnavailable);
        }
        ctx.counters.connects_forwarded += u64::from(!ctx.is_near(to));
        ctx.work(to, Work::Connect(event));
    }

    /// Whether a verdict ends the login. An acceptance by an earlier leader does not: the roll call to the next one lacked this connection.
    pub(super) fn takes_verdict(&mut self, ctx: &mut Ctx, id: ConnId, verdict: ConnectVerdict) -> bool {
        let Some(conn) = self.map.get(&id) else { return false };
        let Some(roster) = self.rosters.of(ctx.home(&conn.uid).slot) else { return true };
        if !roster.logins.contains_key(&id) {
            return false;
        }
        match verdict {
            ConnectVerdict::Accepted { stamp, .. } if roster.registered && stamp.epoch == roster.called.epoch => {
                roster.logins.remove(&id);
                roster.sessions.insert(id, stamp);
            }
            ConnectVerdict::Accepted { .. } => return false,
            // The next leader may have the same CONNECT by now.
            ConnectVerdict::Refused(_) | ConnectVerdict::Unavailable => self.sign_off(ctx, id),
        }
        true
    }

    /// Whether a kick is that of an earlier leader, and so of a login that was repeated since.
    #[must_use]
    pub fn outlives_kick(&self, ctx: &Ctx, from: ShardAddr, conn: ConnRef) -> bool {
        let roster =
            self.map.get(&conn.who).and_then(|c| self.rosters.by_slot.get(usize::from(ctx.home(&c.uid).slot.0)));
        roster.filter(|roster| roster.registered && from != roster.called.leader && from != ctx.me()).is_some_and(
            |roster| roster.sessions.get(&conn.who).is_some_and(|stamp| stamp.epoch == roster.called.epoch),
        )
    }

    /// The authority of its user forgets the connection, and no later one hears of it.
    pub(super) fn sign_off(&mut self, ctx: &mut Ctx, id: ConnId) {
        let Some(uid) = self.map.get(&id).map(|conn| conn.uid.clone()) else { return };
        let home = ctx.home(&uid);
        let mut to = home.shard;
        if let Some(roster) = self.rosters.of(home.slot) {
            if roster.sessions.remove(&id).is_none() && roster.logins.remove(&id).is_none() {
                return;
            }
            to = roster.called.leader;
        }
        ctx.tell(to, Notice::Gone { conn: ctx.here(id), uid });
    }

    /// Routes or links have changed: calls every leader that was not called yet, and begins to wait for those that there are not.
    pub fn call_leaders(&mut self, ctx: &mut Ctx) {
        if ctx.config.alone() {
            return;
        }
        let now = ctx.now.mono;
        for slot in (0..ctx.config.slots).map(SlotId) {
            let route = ctx.routes.get(slot);
            let Some(roster) = self.rosters.of(slot).filter(|roster| roster.called != route) else { continue };
            (roster.called, roster.registered) = (route, false);
            if route.leader == ShardAddr::NOWHERE {
                roster.closes_at.get_or_insert(now + limits::CUT_OFF);
            } else {
                roster.closes_at = None;
                self.call_roll(ctx, slot);
            }
        }
        let nodes = &ctx.config.replicas;
        let majority = 2 * (1 + nodes.iter().filter(|r| ctx.linked(r.node).is_some()).count()) > nodes.len();
        if majority && self.rosters.by_slot.iter().any(|roster| roster.called.leader != ShardAddr::NOWHERE) {
            (self.rosters.apart_since, self.rosters.cut_off) = (None, false);
        } else {
            self.rosters.apart_since.get_or_insert(now);
        }
        self.close_unserved(ctx);
    }

    fn call_roll(&self, ctx: &mut Ctx, slot: SlotId) {
        let Roster { called, sessions, .. } = &self.rosters.by_slot[usize::from(slot.0)];
        let entry = |(id, stamp): (&ConnId, &Stamp)| {
            let conn = self.map.get(id)?;
            let (uid, device_id) = (conn.uid.clone(), conn.device_id.clone());
            Some(RollEntry {
                conn: *id,
                uid,
                device_id,
                device_flag: conn.device_flag,
                level: conn.level,
                stamp: *stamp,
            })
        };
        let (mut entries, mut last) = (sessions.iter().filter_map(entry).peekable(), false);
        ctx.counters.roll_calls += 1;
        while !last {
            let conns = entries.by_ref().take(limits::ROLL_CALL_PAGE).collect();
            let conns = ctx.plant(Mutant::RollCallSkipped, conns, Vec::new());
            last = entries.peek().is_none();
            ctx.tell(called.leader, Notice::RollCall(RollCall { slot, epoch: called.epoch, conns, last }));
        }
    }

    /// The roll call is answered. `missed`: connections that some registry has lacked; their clients have to sync.
    pub fn on_registered(&mut self, ctx: &mut Ctx, slot: SlotId, epoch: Epoch, missed: Vec<ConnId>) {
        let current = |roster: &&mut Roster| roster.called.epoch == epoch && roster.called.leader != ShardAddr::NOWHERE;
        let Some(roster) = self.rosters.of(slot).filter(current) else { return };
        roster.registered = true;
        let (leader, mut logins) = (roster.called.leader, Vec::new());
        for (event, sent) in roster.logins.values_mut() {
            ctx.counters.connects_repeated += u64::from(core::mem::replace(sent, true));
            logins.push(event.clone());
        }
        for id in missed {
            ctx.counters.connections_missed_by_registry += 1;
            self.close(ctx, id, CloseReason::CutOff);
        }
        logins.into_iter().for_each(|event| self.forward_login(ctx, leader, event));
    }

    /// Closes the connections that have been without a leader or a majority for too long, and not all at once.
    pub fn close_unserved(&mut self, ctx: &mut Ctx) {
        if ctx.mutant(Mutant::ClientsKeptWithoutMajority) {
            return;
        }
        let (now, rosters) = (ctx.now.mono, &mut self.rosters);
        let cut_at = rosters.apart_since.map_or(Instant::NEVER, |since| since + limits::CUT_OFF);
        rosters.cut_off = cut_at <= now;
        let mut next = if rosters.cut_off { Instant::NEVER } else { cut_at };
        let (mut sessions, mut logins) = (Vec::new(), Vec::new());
        for roster in &mut rosters.by_slot {
            if roster.closes_at.take_if(|at| *at <= now).is_some() || rosters.cut_off {
                sessions.extend(roster.sessions.keys());
            }
            if rosters.cut_off {
                logins.extend(roster.logins.keys());
            }
            next = next.min(roster.closes_at.unwrap_or(Instant::NEVER));
        }
        ctx.arm(Timer::CutOff, &mut rosters.timer_at, next);
        logins.into_iter().for_each(|id| self.close(ctx, id, CloseReason::ConnectUnavailable));
        ctx.counters.connections_cut_off += sessions.len() as u64;
        let step = limits::CUT_OFF_SPREAD / sessions.len().max(1) as u32;
        for (n, id) in (0..).zip(sessions) {
            self.on_kick(ctx, ctx.here(id), None, step * n, CloseReason::CutOff);
        }
    }
}
