//! Rate limiting on the owner, which is the shard that holds the socket. The owner reports the SENDs of each connection
//! to the *user authority*, the shard that leads the user's slot. The user authority adds up the reports and
//! *throttles* the connections of a user who exceeds a limit ([`crate::user::rate_limit`]).
//!
//! The owner pauses decoding on a throttled connection, so further frames wait in the socket. PINGs are among those
//! frames, and a client that gets no PONG times out. A single pause therefore lasts at most
//! [`limits::RATE_LIMIT_PAUSE_MAX`]. After that, the owner handles frames up to and including the next SEND, and pauses
//! again if the user is still over the limit. An untrusted user who is far over the limit gets no such SEND.

use super::byte_budget::ExceededBudgets;
use super::limits;
use super::{ConnRun, ConnState, Conns};
use crate::ctx::Ctx;
use crate::ids::{ConnId, ConnRef};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::time::Instant;
use alloc::boxed::Box;
use core::time::Duration;
use wukong_proto::{Frame, Send, Text, mark_read};

/// The state of a throttled connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct Pause {
    /// When the connection is within its limits again.
    until: Instant,
    /// When decoding resumes. `Instant::NEVER` means that decoding has already resumed, and may continue until one SEND
    /// has been handled.
    resume_at: Instant,
}

impl Pause {
    /// Returns `true` while decoding is paused.
    pub const fn is_blocking(self) -> bool {
        self.resume_at.0 != Instant::NEVER.0
    }

    /// Returns the time for which the connection's timer must be armed.
    pub const fn resume_at(self) -> Instant {
        self.resume_at
    }
}

/// The SENDs of a connection that have not been reported to the user authority yet.
#[derive(Clone, Debug, Default)]
pub(super) struct UnreportedUsage {
    messages: u32,
    bytes: u32,
    /// The number of RECVACKs that matched no tracked RECV and were not charged.
    free_acks: u64,
    /// The bytes for the daily budget, which has its own reports (`byte_budget.rs`).
    pub stored_bytes: u32,
}

impl UnreportedUsage {
    /// Returns whether all usage has been reported.
    pub const fn is_empty(&self) -> bool {
        self.messages == 0
    }

    /// Counts one SEND with a payload of `bytes`. Reports to the user authority once enough usage has accumulated to
    /// justify a shard message.
    pub fn add(&mut self, ctx: &mut Router, id: ConnId, uid: &Text, bytes: usize) {
        self.messages = self.messages.saturating_add(1);
        self.bytes = self.bytes.saturating_add(bytes as u32);
        let rates = ctx.config.user_limits;
        let reports =
            if rates.strict { limits::STRICT_RATE_REPORTS_PER_SECOND } else { limits::RATE_REPORTS_PER_SECOND };
        let should_report = |used: u32, rate: u64| rate > 0 && u64::from(used) * reports >= rate;
        if should_report(self.messages, rates.messages.into()) || should_report(self.bytes, rates.bytes) {
            self.report(ctx, ctx.local_address(id), uid);
        }
    }

    /// Reports the usage of an untrusted user now, however small it is.
    pub fn flush_if_strict(&mut self, ctx: &mut Router, id: ConnId, uid: &Text) {
        if ctx.config.user_limits.strict && self.messages > 0 {
            self.report(ctx, ctx.local_address(id), uid);
        }
    }

    fn report(&mut self, ctx: &mut Router, conn: ConnRef, uid: &Text) {
        let messages = core::mem::take(&mut self.messages);
        let bytes = core::mem::take(&mut self.bytes);
        let authority = ctx.leader_for_key(uid).shard;
        ctx.notify(authority, Notification::UsageReport { conn, uid: uid.clone(), messages, bytes });
        // The authority's throttle can be late or lost, so this shard also adds up the user's local connections.
        if authority != conn.shard {
            ctx.notify(conn.shard, Notification::UsageReport { conn, uid: uid.clone(), messages, bytes });
        }
    }
}

/// Number of PINGs per connection in the current one-second window.
#[derive(Clone, Debug, Default)]
pub(super) struct PingCounts {
    window_end: Instant,
    by_conn: BTreeMap<ConnId, u32>,
}

/// Returns whether the payload of `send` is too large for the user `uid`, without decrypting it.
pub(super) fn is_oversized(ctx: &Router, uid: &str, send: &Send, has_keys: bool) -> bool {
    // Encryption adds up to 16 bytes of padding, and then encodes groups of three bytes as four.
    let length = send.payload.len();
    let is_encrypted = has_keys && !send.setting.no_encrypt();
    let bytes = if is_encrypted { (length / 4 * 3).saturating_sub(16 + 2) } else { length };
    ctx.config.user_limits.rejects_payload(bytes) && !ctx.is_system_uid(uid)
}

impl Conns {
    /// Charges the part of a frame of `bytes` that no other charge covers, such as unknown JSON fields.
    pub(super) fn charge_padding(&mut self, ctx: &mut Router, id: ConnId, frame: &Frame, bytes: usize) {
        let encoded_payload_max = match frame {
            Frame::Send(send) => 2 * send.payload.len(),
            Frame::RecvAck(_) | Frame::Sub(_) => 0,
            Frame::Event(event) if event.kind == *mark_read::REQUEST_TYPE => 0,
            _ => return,
        };
        if let Some(padding) = bytes.checked_sub(encoded_payload_max + limits::FRAME_OVERHEAD_FREE) {
            self.charge_frame(ctx, id, padding);
        }
    }

    /// Counts a frame of `bytes` as a message if the user is untrusted. For frames that never leave this shard.
    pub(super) fn charge_frame(&mut self, ctx: &mut Router, id: ConnId, bytes: usize) {
        if ctx.config.user_limits.strict
            && let Some(conn) = self.map.get_mut(&id)
            && matches!(conn.state, ConnState::Active | ConnState::Draining(_))
        {
            conn.usage.add(ctx, id, &conn.uid, bytes);
            self.renew_pause(ctx, id);
        }
    }

    /// Counts a RECVACK that matches no tracked RECV. One per RECV is free, so that no sender can throttle a recipient.
    pub(super) fn on_unmatched_ack(&mut self, ctx: &mut Router, id: ConnId) {
        if ctx.config.user_limits.strict
            && let Some(conn) = self.map.get_mut(&id)
        {
            if conn.usage.free_acks < conn.traffic.out_msgs {
                conn.usage.free_acks += 1;
            } else {
                self.charge_frame(ctx, id, 0);
            }
        }
    }

    /// Counts a PING and throttles the connection if it sends too many. PINGs do not reach the user authority, so the
    /// limit is per connection.
    pub(super) fn on_ping(&mut self, ctx: &mut Router, id: ConnId) {
        if ctx.now.mono >= self.pings.window_end {
            self.pings = PingCounts { window_end: ctx.now.mono + Duration::from_secs(1), by_conn: BTreeMap::new() };
        }
        let count = self.pings.by_conn.entry(id).or_default();
        *count += 1;
        if *count > limits::PINGS_PER_SECOND {
            let conn = ctx.local_address(id);
            let until = self.pings.window_end;
            self.on_throttle(ctx, conn, until);
        }
    }

    /// Throttles a connection until `until`. If it is already throttled until a later time, that time is kept.
    pub fn on_throttle(&mut self, ctx: &mut Ctx, conn_ref: ConnRef, until: Instant) {
        // A kicked connection can still send until it is closed, so it must be throttled too.
        let accepts_input =
            |state| matches!(state, ConnState::Authenticating | ConnState::Active | ConnState::Draining(_));
        let Some(conn) = self.map.get_mut(&conn_ref.id).filter(|c| accepts_input(c.state)) else { return };
        cover!(ctx, "draining connection throttled", matches!(conn.state, ConnState::Draining(_)));
        ctx.counters.conn.connections_paused += u64::from(conn.pause.is_none());
        let until = conn.pause.as_ref().map_or(until, |p| p.until.max(until));
        self.pause(ctx, conn_ref.id, until);
    }

    /// Lets the pause of a connection end the next time it is checked.
    pub fn end_throttle(&mut self, now: Instant, id: ConnId) {
        if let Some(pause) = self.map.get_mut(&id).and_then(|conn| conn.pause.as_mut()) {
            pause.until = now;
        }
    }

    /// Clears all recorded usage after the limits have changed. Each pause ends the next time it is checked.
    pub fn reset_rate_limits(&mut self, now: Instant) {
        self.exceeded_budgets = ExceededBudgets::default();
        for id in &self.sorted_ids {
            let Some(conn) = self.map.get_mut(id) else { continue };
            conn.usage = UnreportedUsage::default();
            if let Some(pause) = &mut conn.pause {
                pause.until = now;
            }
        }
    }

    /// Pauses a throttled connection again after a charged frame, because only one may pass between two pauses.
    pub(super) fn renew_pause(&mut self, ctx: &mut Router, id: ConnId) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        if let Some(until) = conn.pause.as_ref().map(|p| p.until) {
            conn.usage.flush_if_strict(ctx, id, &conn.uid);
            self.pause(ctx, id, until);
        }
    }

    /// Pauses decoding until `until`, but for at most `RATE_LIMIT_PAUSE_MAX`. Ends the throttling if `until` has
    /// passed.
    fn pause(&mut self, ctx: &mut Ctx, id: ConnId, until: Instant) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id) else { return };
        // If the throttling has ended but decoding is still paused, the connection's timer is about to fire. Let the
        // timer end the pause, because only the timer resumes decoding of the buffered frames.
        let ends_by_timer = until <= now && conn.pause.as_ref().is_some_and(|p| p.is_blocking());
        if ends_by_timer {
            return;
        }
        let resume_at = until.min(now + limits::RATE_LIMIT_PAUSE_MAX);
        conn.pause = (until > now).then(|| Box::new(Pause { until, resume_at }));
        if conn.pause.is_some() {
            self.arm_if_earlier(ctx, id, resume_at);
        }
    }

    /// Resumes decoding if the pause has ended or has reached its maximum length.
    pub(super) fn resume_if_due(&mut self, ctx: &mut Ctx, id: ConnId) {
        let now = ctx.now.mono;
        let Some(conn) = self.map.get_mut(&id) else { return };
        let Some(pause) = conn.pause.as_mut().filter(|p| p.resume_at <= now) else { return };
        if pause.until <= now {
            conn.pause = None;
        } else if ctx.config.user_limits.strict && pause.until > now + limits::FULL_PAUSE_THRESHOLD {
            pause.resume_at = now + limits::RATE_LIMIT_PAUSE_MAX;
        } else {
            pause.resume_at = Instant::NEVER;
        }
        // The server was not reading during the pause, so that time must not count toward the idle timeout.
        conn.last_active = now;
        ctx.run_queue.push_back(ConnRun::Input(id));
    }
}
