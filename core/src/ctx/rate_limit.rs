//! The account of what somebody has sent, at the rates of a user. The user's authority keeps one for all their connections
//! ([`crate::user::pace`]), and a connection one for itself while that authority is another shard.

use super::Ctx;
use crate::config::UserLimits;
use crate::ids::ConnRef;
use crate::limits;
use crate::mutants::Mutant;
use crate::shard_msg::Notification;
use crate::time::Instant;
use core::time::Duration;
use wukong_proto::Text;

/// The limits of a user, as what each costs: one second divided by the rate.
#[derive(Clone, Copy, Debug)]
pub struct Quota {
    message_ns: u64,
    /// Picoseconds: a byte may cost less than a nanosecond.
    byte_ps: u64,
    new_chat_ns: u64,
    burst: Duration,
}

impl From<UserLimits> for Quota {
    fn from(limits: UserLimits) -> Self {
        let unit_cost = |one_second: u64, rate: u64| one_second.checked_div(rate).unwrap_or(0);
        Self {
            message_ns: unit_cost(1_000_000_000, limits.messages.into()),
            byte_ps: unit_cost(1_000_000_000_000, limits.bytes),
            new_chat_ns: unit_cost(1_000_000_000, limits.new_chats.into()),
            burst: Duration::from_secs(limits.burst.into()),
        }
    }
}

/// Until when what a user did is paid for, at the rates they have. The burst is how far that may lie ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateLimiter {
    messages: Instant,
    bytes: Instant,
    new_chats: Instant,
}

impl RateLimiter {
    pub fn refilled_at(self) -> Instant {
        self.messages.max(self.bytes).max(self.new_chats)
    }

    pub fn add_messages(&mut self, now: Instant, quota: Quota, count: u32, bytes: u32) {
        self.messages = Instant(self.messages.max(now).0.saturating_add(quota.message_ns * u64::from(count)));
        let cost = u64::from(bytes).saturating_mul(quota.byte_ps) / 1_000;
        self.bytes = Instant(self.bytes.max(now).0.saturating_add(cost));
    }

    pub fn add_recipients(&mut self, now: Instant, quota: Quota, count: u32) {
        let messages = u64::from(count / limits::RECIPIENTS_PER_RATE_UNIT);
        self.messages = Instant(self.messages.max(now).0.saturating_add(quota.message_ns.saturating_mul(messages)));
    }

    pub fn add_new_chat(&mut self, now: Instant, quota: Quota) {
        self.new_chats = Instant(self.new_chats.max(now).0.saturating_add(quota.new_chat_ns));
    }

    /// When they are within the burst again, if they are not now.
    pub fn throttled_until(self, now: Instant, quota: Quota) -> Option<Instant> {
        let until = self.refilled_at() - quota.burst;
        (until > now).then_some(until)
    }
}

impl Ctx {
    /// Tells the owner of a connection to decode nothing until then.
    pub fn throttle(&mut self, uid: &Text, conn: ConnRef, until: Instant) {
        if self.mutant(Mutant::RateLimitIgnored) {
            return;
        }
        if !self.is_system_uid(uid) {
            self.notify(conn.shard, Notification::Throttle { conn, until });
        }
    }
}
