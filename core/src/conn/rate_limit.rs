//! Pauses of a connection whose user is beyond their limits (see [`crate::user::pace`]): what they send next waits in the socket.
//!
//! What waits behind a SEND waits too, PINGs among it. So no pause is longer than [`limits::RATE_LIMIT_PAUSE_MAX`]: then one SEND
//! passes, with what stands before it.

use super::{ConnState, Conns};
use crate::ctx::rate_limit::RateLimiter;
use crate::ctx::{Ctx, RunKey};
use crate::ids::{ConnId, ConnRef};
use crate::limits;
use crate::map::BTreeMap;
use crate::mutants::Mutant;
use crate::shard_msg::Notification;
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
    resume_at: Instant,
}

impl Pause {
    /// Nothing may be decoded now.
    pub const fn is_blocking(self) -> bool {
        self.resume_at.0 != Instant::NEVER.0
    }

    /// When it is to be looked at.
    pub const fn resume_at(self) -> Instant {
        self.resume_at
    }
}

/// What a connection has sent, and its user's authority has not heard of.
#[derive(Clone, Debug, Default)]
pub(super) struct UnreportedUsage {
    messages: u32,
    bytes: u32,
    /// What it has told an authority on another shard. That one's word takes time, or is lost with a link, and SENDs that are refused
    /// here wait for nothing meanwhile: so a connection that alone is beyond its user's limits pauses by itself.
    local_limiter: Option<Box<RateLimiter>>,
}

impl UnreportedUsage {
    /// One SEND more. The authority hears of them once they are worth a mail.
    pub fn add(&mut self, ctx: &mut Ctx, id: ConnId, uid: &Text, bytes: usize) {
        self.messages = self.messages.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes as u32);
        let rates = ctx.config.user_limits;
        let should_report =
            |used: u32, rate: u64| rate > 0 && u64::from(used) * limits::RATE_REPORTS_PER_SECOND >= rate;
        if should_report(self.messages, rates.messages.into()) || should_report(self.bytes, rates.bytes) {
            self.report(ctx, ctx.local_address(id), uid);
        }
    }

    fn report(&mut self, ctx: &mut Ctx, conn: ConnRef, uid: &Text) {
        let (messages, bytes) = (core::mem::take(&mut self.messages), core::mem::take(&mut self.bytes));
        let authority = ctx.leader_for_key(uid).shard;
        ctx.notify(authority, Notification::UsageReport { conn, uid: uid.clone(), messages, bytes });
        if authority == conn.shard || ctx.is_system_uid(uid) {
            return;
        }
        let (now, quota) = (ctx.now.mono, ctx.config.user_limits.into());
        let limiter = self.local_limiter.get_or_insert_default();
        limiter.add_messages(now, quota, messages, bytes);
        if let Some(until) = limiter.throttled_until(now, quota) {
            ctx.throttle(uid, conn, until);
        }
    }
}

/// PINGs within the second that ends then, by connection.
#[derive(Clone, Debug, Default)]
pub(super) struct PingCounts {
    window_end: Instant,
    by_conn: BTreeMap<ConnId, u32>,
}

impl Conns {
    /// A PING was answered. They go past the user's authority, so each connection has a limit of its own.
    pub(super) fn on_ping(&mut self, ctx: &mut Ctx, id: ConnId) {
        if ctx.now.mono >= self.pings.window_end {
            self.pings = PingCounts { window_end: ctx.now.mono + Duration::from_secs(1), by_conn: BTreeMap::new() };
        }
        let count = self.pings.by_conn.entry(id).or_default();
        *count += 1;
        if *count > limits::PINGS_PER_SECOND {
            let until = self.pings.window_end;
            self.on_throttle(ctx, ctx.local_address(id), until);
        }
    }

    /// The user of a connection is beyond their limits until then.
    pub fn on_throttle(&mut self, ctx: &mut Ctx, conn_ref: ConnRef, until: Instant) {
        // One that was kicked is still listened to until its client has heard of it.
        let accepts_input = |state| matches!(state, ConnState::Active | ConnState::Draining(_));
        let Some(conn) = self.map.get_mut(&conn_ref.id).filter(|c| accepts_input(c.state)) else { return };
        ctx.counters.connections_paused += u64::from(conn.pause.is_none());
        let until = conn.pause.as_ref().map_or(until, |p| p.until.max(until));
        self.pause(ctx, conn_ref.id, until);
    }

    /// Nobody owes anything: each pause ends when it is looked at next.
    pub fn reset_rate_limits(&mut self, now: Instant) {
        for id in &self.sorted_ids {
            let Some(conn) = self.map.get_mut(id) else { continue };
            conn.usage = UnreportedUsage::default();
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
        let ends_by_timer = until <= now && conn.pause.as_ref().is_some_and(|p| p.is_blocking());
        let ends_by_timer = ctx.mutate(Mutant::RateLimitResumeLost, ends_by_timer, false);
        if ends_by_timer {
            return;
        }
        let resume_at = until.min(now + limits::RATE_LIMIT_PAUSE_MAX);
        conn.pause = (until > now).then(|| Box::new(Pause { until, resume_at }));
        if conn.pause.is_some() {
            self.arm_if_earlier(ctx, id, resume_at);
        }
    }

    /// Lets a connection go on whose pause is over, or has lasted as long as it may at once.
    pub(super) fn resume_if_due(&mut self, ctx: &mut Ctx, id: ConnId) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id) else { return };
        let Some(pause) = conn.pause.as_mut().filter(|p| p.resume_at <= now) else { return };
        if pause.until <= now {
            conn.pause = None;
        } else {
            pause.resume_at = Instant::NEVER;
            if ctx.mutant(Mutant::RateLimitPauseNeverEnds) {
                pause.resume_at = pause.until;
            }
        }
        // The server did not listen: that its client said nothing is no sign.
        conn.last_active = now;
        ctx.run_queue.push_back(RunKey::Conn(id));
    }
}
