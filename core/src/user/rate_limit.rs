//! What one user may cost: messages, their bytes, and chats that they open, each at a rate and with a burst. Whoever is beyond it
//! is refused nothing. The connection that sent is told to decode nothing for a while, so that the rest waits in its socket.

use super::Users;
use crate::config::UserLimits;
use crate::ctx::Ctx;
use crate::ctx::rate_limit::{Quota, RateLimiter};
use crate::ids::ConnRef;
use crate::limits;
use crate::map::{BTreeMap, BTreeSet};
use crate::time::Instant;
use wukong_proto::Text;

/// What is not paid for by users who are gone: it is theirs again when they come back.
#[derive(Clone, Debug)]
pub(super) struct RateLimiterCache {
    pub quota: Quota,
    by_uid: BTreeMap<Text, RateLimiter>,
    /// The keys of `gone`, by when nothing has to be known of them any more.
    by_expiry: BTreeSet<(Instant, Text)>,
    /// When somebody sent last.
    last_charge_at: Instant,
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

    /// A user leaves memory.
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

    /// A user comes into memory.
    pub fn restore(&mut self, uid: &Text) -> RateLimiter {
        // Nearly always there is none.
        let Some(limiter) = (!self.by_uid.is_empty()).then(|| self.by_uid.remove(uid)).flatten() else {
            return RateLimiter::default();
        };
        self.by_expiry.remove(&(limiter.refilled_at(), uid.clone()));
        limiter
    }
}

impl Users {
    /// Other rates, at which nobody owes anything yet.
    pub fn set_limits(&mut self, limits: UserLimits) {
        self.limiter_cache = RateLimiterCache::new(limits);
        self.slab.iter_mut().for_each(|(_, user)| user.limiter = RateLimiter::default());
    }

    /// A connection says what it has sent. What the server's own back end sends for a user costs them nothing.
    pub fn on_usage_report(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, messages: u32, bytes: u32) {
        self.charge(ctx, uid, conn, |limiter, now, quota| limiter.add_messages(now, quota, messages, bytes));
    }

    /// A channel began with a message of this user.
    pub fn on_new_chat(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef) {
        self.charge(ctx, uid, conn, RateLimiter::add_new_chat);
    }

    /// Many get what this user said.
    pub fn on_fan_out(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, count: u32) {
        self.charge(ctx, uid, conn, |limiter, now, quota| limiter.add_recipients(now, quota, count));
    }

    /// Also who is not registered pays: a connection that was kicked still sends.
    fn charge(&mut self, ctx: &mut Ctx, uid: &Text, conn: ConnRef, add: impl Fn(&mut RateLimiter, Instant, Quota)) {
        let index = self.get_or_insert(uid);
        let now = ctx.now.mono;
        let user = &mut self.slab[index as usize];
        self.limiter_cache.last_charge_at = now;
        add(&mut user.limiter, now, self.limiter_cache.quota);
        if let Some(until) = user.limiter.throttled_until(now, self.limiter_cache.quota) {
            ctx.throttle(&user.uid, conn, until);
        }
        self.remove_if_unused(index);
    }
}
