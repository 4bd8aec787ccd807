//! The rate limiter for the messages, bytes and new chats of a user. A *new chat* is a channel whose first message is
//! from this user.
//!
//! The *user authority* (the shard that leads the user's slot) has one limiter for all connections of the user (see
//! `user/rate_limit.rs`). Every other shard has a second limiter for its own connections of that user (see
//! `conn/rate_limit.rs`).

use crate::config::UserLimits;
use crate::ids::ConnRef;
use crate::limits;
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::time::Instant;
use core::time::Duration;
use wukong_proto::Text;

/// The period of the budget of stored bytes, in nanoseconds.
const DAY_NS: u64 = 86_400_000_000_000;
/// The bytes that a message or an edit stores besides its fields: the keys, the index rows and the log's framing.
const STORED_OVERHEAD_BYTES: usize = 256;

/// A user's rate limits, expressed as the time that each unit costs (one second divided by the rate). A cost of 0 means
/// unlimited.
#[derive(Clone, Copy, Debug)]
pub struct Quota {
    /// Cost of one message in nanoseconds.
    message_ns: u64,
    /// Cost of `RECIPIENTS_PER_RATE_UNIT` deliveries in nanoseconds.
    recipients_ns: u64,
    /// Cost of one byte in picoseconds, because it can be less than a nanosecond.
    byte_ps: u64,
    /// Cost of one new chat in nanoseconds.
    new_chat_ns: u64,
    /// The bytes that may be stored per day. 0 means unlimited.
    daily_bytes: u64,
    /// How far in the future a bucket's refill time may be before the user is throttled. See [`RateLimiter`].
    burst: Duration,
}

impl From<UserLimits> for Quota {
    fn from(limits: UserLimits) -> Self {
        let unit_cost = |one_second: u64, rate: u64| one_second.checked_div(rate).unwrap_or(0);
        let divisor = if limits.strict { limits::STRICT_RATE_DIVISOR } else { 1 };
        Self {
            recipients_ns: unit_cost(1_000_000_000, limits.messages.into()) / u64::from(divisor),
            message_ns: unit_cost(1_000_000_000, limits.messages.into()),
            byte_ps: unit_cost(1_000_000_000_000, limits.bytes),
            new_chat_ns: unit_cost(1_000_000_000, limits.new_chats.into()),
            daily_bytes: limits.daily_bytes,
            burst: Duration::from_secs(limits.burst.into()),
        }
    }
}

/// Six token buckets, each stored as its *refill time*: the time at which the bucket is full again.
///
/// Each use adds its cost to the refill time. The user is throttled while any refill time is more than `Quota::burst`
/// in the future.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RateLimiter {
    messages: Instant,
    bytes: Instant,
    new_chats: Instant,
    /// This bucket throttles no connection. See [`Self::try_add_login`].
    logins: Instant,
    /// This bucket throttles no connection. See [`Self::try_add_request`].
    requests: Instant,
    /// This bucket holds the bytes of one day, and throttles no connection. See [`Self::budget_wait_ms`].
    stored: Instant,
}

impl RateLimiter {
    /// Returns the time at which all buckets are full again.
    pub fn refilled_at(self) -> Instant {
        self.messages.max(self.bytes).max(self.new_chats).max(self.logins).max(self.requests).max(self.stored)
    }

    /// Charges one request of a connection. Returns `false`, and charges nothing, if it exceeds the rate `per_second`.
    pub fn try_add_request(&mut self, now: Instant, per_second: u32) -> bool {
        let refilled_at = self.requests.max(now) + Duration::from_secs(1).checked_div(per_second).unwrap_or_default();
        let is_allowed = refilled_at <= now + limits::USER_REQUEST_BURST;
        if is_allowed {
            self.requests = refilled_at;
        }
        is_allowed
    }

    /// Charges one login. Returns `false`, and charges nothing, if the login exceeds the limit.
    pub fn try_add_login(&mut self, now: Instant, quota: Quota) -> bool {
        let cost = quota.message_ns * limits::LOGIN_RATE_DIVISOR;
        let refilled_at = Instant(self.logins.max(now).0.saturating_add(cost));
        let is_allowed = refilled_at.0 - now.0 <= cost * limits::LOGIN_BURST;
        if is_allowed {
            self.logins = refilled_at;
        }
        is_allowed
    }

    /// Charges `count` messages with a total size of `bytes`.
    pub fn add_messages(&mut self, now: Instant, quota: Quota, count: u32, bytes: u32) {
        self.messages = Instant(self.messages.max(now).0.saturating_add(quota.message_ns * u64::from(count)));
        let cost = u64::from(bytes).saturating_mul(quota.byte_ps) / 1_000;
        self.bytes = Instant(self.bytes.max(now).0.saturating_add(cost));
    }

    /// Charges for `count` deliveries to online recipients, in units of `RECIPIENTS_PER_RATE_UNIT`.
    /// The remainder is free.
    pub fn add_recipients(&mut self, now: Instant, quota: Quota, count: u32) {
        let units = u64::from(count / limits::RECIPIENTS_PER_RATE_UNIT);
        self.messages = Instant(self.messages.max(now).0.saturating_add(quota.recipients_ns.saturating_mul(units)));
    }

    /// Charges `bytes` to the daily budget of stored bytes.
    pub fn add_stored_bytes(&mut self, now: Instant, quota: Quota, bytes: u32) {
        let cost = (u128::from(bytes) * u128::from(DAY_NS)).checked_div(quota.daily_bytes.into()).unwrap_or(0);
        self.stored = Instant(self.stored.max(now).0.saturating_add(u64::try_from(cost).unwrap_or(u64::MAX)));
    }

    /// Returns the milliseconds until the stored bytes are within the daily budget again, or `None` if they are now.
    pub fn budget_wait_ms(self, now: Instant) -> Option<u32> {
        let wait_ns = self.stored.0.saturating_sub(now.0.saturating_add(DAY_NS));
        (wait_ns > 0).then(|| u32::try_from(wait_ns.div_ceil(1_000_000)).unwrap_or(u32::MAX))
    }

    /// Charges one new chat.
    pub fn add_new_chat(&mut self, now: Instant, quota: Quota) {
        self.new_chats = Instant(self.new_chats.max(now).0.saturating_add(quota.new_chat_ns));
    }

    /// Charges `count` new chats, which may exceed the burst. Returns `false`, and charges nothing, if the burst is
    /// exceeded already.
    pub fn try_add_new_chats(&mut self, now: Instant, quota: Quota, count: u8) -> bool {
        let is_allowed = self.new_chats <= now + quota.burst;
        if is_allowed {
            (0..count).for_each(|_| self.add_new_chat(now, quota));
        }
        is_allowed
    }

    /// Returns the time at which usage is back within the burst allowance, or `None` if it is within the allowance now.
    pub fn throttled_until(self, now: Instant, quota: Quota) -> Option<Instant> {
        let until = self.messages.max(self.bytes).max(self.new_chats) - quota.burst;
        (until > now).then_some(until)
    }
}

/// Tells the shard that owns `conn` to stop decoding the connection's frames until `until`. System accounts are
/// never throttled.
pub fn throttle(ctx: &mut Router, uid: &Text, conn: ConnRef, until: Instant) {
    if !ctx.is_system_uid(uid) {
        ctx.notify(conn.shard, Notification::Throttle { conn, until });
    }
}

/// The bytes to charge for the rows of a channel that a transient message creates.
pub const NEW_CHAT_BYTES: u32 = 1_024;
/// The number of new chats as which one counts while the budget is exceeded. Transient messages then still create
/// channels, but at that fraction of the rate.
pub const EXCEEDED_BUDGET_NEW_CHATS: usize = 100;

/// Returns whether users have a daily budget of stored bytes. Its shard messages need feature level 2.
pub fn has_byte_budget(ctx: &Router) -> bool {
    ctx.config.user_limits.daily_bytes > 0 && ctx.feature_level() >= 2
}

/// Returns the bytes to charge for a message or an edit whose fields have the size `field_bytes`.
pub fn stored_size(field_bytes: usize) -> u32 {
    u32::try_from(field_bytes + STORED_OVERHEAD_BYTES).unwrap_or(u32::MAX)
}
