//! Pauses of a connection whose user is beyond their limits (see [`crate::user::pace`]): what they send next waits in the socket.
//!
//! What waits behind a SEND waits too, PINGs among it. So no pause is longer than [`limits::PACE_PAUSE_MAX`]: then one SEND
//! passes, with what stands before it.

use super::{Conns, State};
use crate::ctx::pace::Pace;
use crate::ctx::{Ctx, RunKey};
use crate::ids::{ConnId, ConnRef};
use crate::limits;
use crate::mail::Notice;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::time::Instant;
use alloc::boxed::Box;
use core::time::Duration;
use wukong_proto::Text;

/// Of a connection whose user is beyond their limits.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    /// Then they are within them again.
    until: Instant,
    /// Nothing is decoded before. `NEVER`: it goes on, up to the next SEND.
    next: Instant,
}

impl Pause {
    /// Nothing may be decoded now.
    pub const fn holds(self) -> bool {
        self.next.0 != Instant::NEVER.0
    }

    /// When it is to be looked at.
    pub const fn next(self) -> Instant {
        self.next
    }
}

/// What a connection has sent, and its user's authority has not heard of.
#[derive(Clone, Debug, Default)]
pub(super) struct Used {
    messages: u32,
    bytes: u32,
    /// What it has told an authority on another shard. That one's word takes time, or is lost with a link, and SENDs that are refused
    /// here wait for nothing meanwhile: so a connection that alone is beyond its user's limits pauses by itself.
    told: Option<Box<Pace>>,
}

impl Used {
    /// One SEND more. The authority hears of them once they are worth a mail.
    pub fn add(&mut self, ctx: &mut Ctx, id: ConnId, uid: &Text, bytes: usize) {
        self.messages = self.messages.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes as u32);
        let rates = ctx.config.user_limits;
        let worth = |used: u32, rate: u64| rate > 0 && u64::from(used) * limits::PACE_REPORTS_PER_SECOND >= rate;
        if worth(self.messages, rates.messages.into()) || worth(self.bytes, rates.bytes) {
            self.tell(ctx, ctx.here(id), uid);
        }
    }

    fn tell(&mut self, ctx: &mut Ctx, conn: ConnRef, uid: &Text) {
        let (messages, bytes) = (core::mem::take(&mut self.messages), core::mem::take(&mut self.bytes));
        let authority = ctx.home(uid).shard;
        ctx.tell(authority, Notice::Used { conn, uid: uid.clone(), messages, bytes });
        if authority == conn.shard || ctx.is_system(uid) {
            return;
        }
        let (now, prices) = (ctx.now.mono, ctx.config.user_limits.into());
        let told = self.told.get_or_insert_default();
        told.add_messages(now, prices, messages, bytes);
        if let Some(until) = told.pause(now, prices) {
            ctx.slow_down(uid, conn, until);
        }
    }
}

/// PINGs within the second that ends then, by connection.
#[derive(Clone, Debug, Default)]
pub(super) struct Pings {
    until: Instant,
    of: BTreeMap<ConnId, u32>,
}

impl Conns {
    /// A PING was answered. They go past the user's authority, so each connection has a limit of its own.
    pub(super) fn on_ping(&mut self, ctx: &mut Ctx, id: ConnId) {
        if ctx.now.mono >= self.pings.until {
            self.pings = Pings { until: ctx.now.mono + Duration::from_secs(1), of: BTreeMap::new() };
        }
        let count = self.pings.of.entry(id).or_default();
        *count += 1;
        if *count > limits::PINGS_PER_SECOND {
            let until = self.pings.until;
            self.on_slow_down(ctx, ctx.here(id), until);
        }
    }

    /// The user of a connection is beyond their limits until then.
    pub fn on_slow_down(&mut self, ctx: &mut Ctx, conn_ref: ConnRef, until: Instant) {
        // One that was kicked is still listened to until its client has heard of it.
        let listens = |state| matches!(state, State::Active | State::Draining(_));
        let Some(conn) = self.map.get_mut(&conn_ref.who).filter(|c| listens(c.state)) else { return };
        ctx.counters.connections_paused += u64::from(conn.pause.is_none());
        let until = conn.pause.as_ref().map_or(until, |p| p.until.max(until));
        self.pause(ctx, conn_ref.who, until);
    }

    /// Nobody owes anything: each pause ends when it is looked at next.
    pub fn end_pauses(&mut self, now: Instant) {
        for id in &self.order {
            let Some(conn) = self.map.get_mut(id) else { continue };
            conn.used = Used::default();
            if let Some(pause) = &mut conn.pause {
                pause.until = now;
            }
        }
    }

    /// A SEND has passed. During a pause it was the only one that may, so the next waits again.
    pub(super) fn renew_pause(&mut self, ctx: &mut Ctx, id: ConnId) {
        if let Some(until) = self.map.get(&id).and_then(|c| c.pause.as_ref()).map(|p| p.until) {
            self.pause(ctx, id, until);
        }
    }

    fn pause(&mut self, ctx: &mut Ctx, id: ConnId, until: Instant) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id) else { return };
        // It is over, and its timer is due. Only that lets the connection go on with what it has read.
        let ends_by_timer = until <= now && conn.pause.as_ref().is_some_and(|p| p.holds());
        let ends_by_timer = ctx.plant(Mutant::PauseDropped, ends_by_timer, false);
        if ends_by_timer {
            return;
        }
        let next = until.min(now + limits::PACE_PAUSE_MAX);
        conn.pause = (until > now).then(|| Box::new(Pause { until, next }));
        if conn.pause.is_some() {
            self.arm_by(ctx, id, next);
        }
    }

    /// Lets a connection go on whose pause is over, or has lasted as long as it may at once.
    pub(super) fn breathe(&mut self, ctx: &mut Ctx, id: ConnId) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id) else { return };
        let Some(pause) = conn.pause.as_mut().filter(|p| p.next <= now) else { return };
        if pause.until <= now {
            conn.pause = None;
        } else {
            pause.next = Instant::NEVER;
            if ctx.mutant(Mutant::PauseEndless) {
                pause.next = pause.until;
            }
        }
        // The server did not listen: that its client said nothing is no sign.
        conn.last_active = now;
        ctx.run.push_back(RunKey::Conn(id));
    }
}
