//! Per-user rate limits on messages, payload bytes and new chats (channels that the user's messages create). Each limit
//! is a token bucket with a rate and a burst size. To *charge* a user is to take tokens from that user's buckets.
//!
//! Exceeding a limit does not reject any message. Instead, the sending connection is told to pause decoding, so further
//! frames wait in its socket (see `conn/rate_limit.rs`).

use super::Users;
use super::limits;
use crate::config::UserLimits;
use crate::ids::ConnRef;
use crate::map::{BTreeMap, BTreeSet};
use crate::rate_limit::{EXCEEDED_BUDGET_NEW_CHATS, Quota, RateLimiter, throttle};
use crate::router::Router;
use crate::shard_msg::Notification;
use crate::time::Instant;
use wukong_proto::Text;

/// Retains the rate limiter of each offline user until its buckets have refilled, so that reconnecting does not reset
/// the limits.
#[derive(Clone, Debug)]
pub(super) struct RateLimiterCache {
    pub quota: Quota,
    by_uid: BTreeMap<Text, RateLimiter>,
    /// The keys of `by_uid`, ordered by the time at which the limiter has refilled and can be dropped.
    by_expiry: BTreeSet<(Instant, Text)>,
    /// The last time at which any user was charged. [`Self::store`] has no clock, so it uses this as the current time.
    pub last_charge_at: Instant,
}

impl RateLimiterCache {
    pub fn new(limits: UserLimits) -> Self {
        Self {
            quota: limits.into(),
            by_uid: BTreeMap::new(),
            by_expiry: BTreeSet::new(),
            last_charge_at: Instant::default(),
        }
    }

    /// Stores the limiter of a user who is being removed from memory, unless the limiter has refilled. Before that,
    /// evicts the limiters that have refilled. If the cache is still full, also evicts the limiter that will refill
    /// soonest.
    pub fn store(&mut self, uid: &Text, limiter: RateLimiter) {
        while let Some((at, _)) = self.by_expiry.first()
            && (*at <= self.last_charge_at || self.by_uid.len() >= limits::RATE_LIMIT_OFFLINE_USERS_MAX)
            && let Some((_, uid)) = self.by_expiry.pop_first()
        {
            self.by_uid.remove(&uid);
        }
        let expires_at = limiter.refilled_at();
        if expires_at > self.last_charge_at {
            self.by_uid.insert(uid.clone(), limiter);
            self.by_expiry.insert((expires_at, uid.clone()));
        }
    }

    /// Removes and returns the cached limiter of `uid`, or returns a new limiter if there is none.
    pub fn restore(&mut self, uid: &Text) -> RateLimiter {
        // Fast path: the cache is almost always empty.
        let Some(limiter) = (!self.by_uid.is_empty()).then(|| self.by_uid.remove(uid)).flatten() else {
            return RateLimiter::default();
        };
        self.by_expiry.remove(&(limiter.refilled_at(), uid.clone()));
        limiter
    }
}

impl Users {
    /// Applies new rate limits and resets the usage of all users.
    pub fn set_limits(&mut self, ctx: &mut Router, limits: UserLimits) {
        let old_quota = core::mem::replace(&mut self.limiter_cache, RateLimiterCache::new(limits)).quota;
        for (_, user) in &mut self.slab {
            let was_throttled = core::mem::take(&mut user.limiter).throttled_until(ctx.now.mono, old_quota).is_some();
            // An owner that has got the new limits first may since have been told to throttle under the old ones.
            if was_throttled && ctx.feature_level() >= 2 {
                for conn in user.conns.iter().map(|entry| entry.conn) {
                    ctx.notify(conn.shard, Notification::ThrottleEnded { conn });
                }
            }
        }
    }

    /// Charges a user for the SENDs that a connection has reported. Messages that the backend sends on behalf of the
    /// user are not charged.
    pub fn on_usage_report(&mut self, ctx: &mut Router, uid: &Text, conn: ConnRef, messages: u32, bytes: u32) {
        self.charge(ctx, uid, conn, |limiter, now, quota| limiter.add_messages(now, quota, messages, bytes));
    }

    /// Charges a user for a message that created a new channel.
    pub fn on_new_chat(&mut self, ctx: &mut Router, uid: &Text, conn: ConnRef) {
        self.charge(ctx, uid, conn, |limiter, now, quota| {
            let count = if limiter.budget_wait_ms(now).is_some() { EXCEEDED_BUDGET_NEW_CHATS } else { 1 };
            (0..count).for_each(|_| limiter.add_new_chat(now, quota));
        });
    }

    /// Charges a user for adding `count` members to a group, and returns whether that is within the limit.
    pub fn try_charge_invitations(&mut self, ctx: &Router, uid: &Text, count: u8) -> bool {
        let quota = self.limiter_cache.quota;
        self.try_charge(ctx, uid, |limiter| limiter.try_add_new_chats(ctx.now.mono, quota, count))
    }

    /// Charges a user for a request of a connection, and returns whether that is within the rate `per_second`.
    pub fn try_charge_request(&mut self, ctx: &Router, uid: &Text, per_second: u32) -> bool {
        self.try_charge(ctx, uid, |limiter| limiter.try_add_request(ctx.now.mono, per_second))
    }

    fn try_charge(&mut self, ctx: &Router, uid: &Text, try_add: impl FnOnce(&mut RateLimiter) -> bool) -> bool {
        let index = self.get_or_insert(uid);
        self.limiter_cache.last_charge_at = ctx.now.mono;
        let is_allowed = try_add(&mut self.slab[index as usize].limiter);
        self.remove_if_unused(index);
        is_allowed
    }

    /// Charges a user for messages with a large fan-out. `count` is the number of online recipients times the number of
    /// messages.
    pub fn on_fan_out(&mut self, ctx: &mut Router, uid: &Text, conn: ConnRef, count: u32) {
        self.charge(ctx, uid, conn, |limiter, now, quota| limiter.add_recipients(now, quota, count));
    }

    /// Charges an untrusted user for a login, and returns whether it is within the limit. The token must have been
    /// checked, so that a client cannot use up the logins of another user.
    pub(super) fn try_charge_login(&mut self, ctx: &Router, index: u32) -> bool {
        let user = &mut self.slab[index as usize];
        if !ctx.config.user_limits.strict || ctx.is_system_uid(&user.uid) {
            return true;
        }
        self.limiter_cache.last_charge_at = ctx.now.mono;
        user.limiter.try_add_login(ctx.now.mono, self.limiter_cache.quota)
    }

    /// Throttles the new connection of an untrusted user who is over a limit. `index` is the user's index in the slab.
    pub(super) fn throttle_new_conn(&self, ctx: &mut Router, index: u32, conn: ConnRef) {
        let user = &self.slab[index as usize];
        if ctx.config.user_limits.strict
            && let Some(until) = user.limiter.throttled_until(ctx.now.mono, self.limiter_cache.quota)
        {
            throttle(ctx, &user.uid, conn, until);
        }
    }

    /// Applies `add` to the user's limiter, and throttles `conn` if a limit is exceeded. Users without a registered
    /// connection are charged too, because a kicked connection can still send.
    fn charge(&mut self, ctx: &mut Router, uid: &Text, conn: ConnRef, add: impl Fn(&mut RateLimiter, Instant, Quota)) {
        let index = self.get_or_insert(uid);
        let now = ctx.now.mono;
        let user = &mut self.slab[index as usize];
        self.limiter_cache.last_charge_at = now;
        add(&mut user.limiter, now, self.limiter_cache.quota);
        if let Some(until) = user.limiter.throttled_until(now, self.limiter_cache.quota) {
            throttle(ctx, &user.uid, conn, until);
        }
        self.remove_if_unused(index);
    }
}
