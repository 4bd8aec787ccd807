//! The account of what somebody has sent, at the rates of a user. The user's authority keeps one for all their connections
//! ([`crate::user::pace`]), and a connection one for itself while that authority is another shard.

use super::Ctx;
use crate::config::UserLimits;
use crate::ids::ConnRef;
use crate::limits;
use crate::mail::Notice;
use crate::mutants::Mutant;
use crate::time::Instant;
use core::time::Duration;
use wukong_proto::Text;

/// The limits of a user, as what each costs: one second divided by the rate.
#[derive(Clone, Copy, Debug)]
pub struct Prices {
    message_ns: u64,
    /// Picoseconds: a byte may cost less than a nanosecond.
    byte_ps: u64,
    new_chat_ns: u64,
    burst: Duration,
}

impl From<UserLimits> for Prices {
    fn from(limits: UserLimits) -> Self {
        let each = |second: u64, rate: u64| second.checked_div(rate).unwrap_or(0);
        Self {
            message_ns: each(1_000_000_000, limits.messages.into()),
            byte_ps: each(1_000_000_000_000, limits.bytes),
            new_chat_ns: each(1_000_000_000, limits.new_chats.into()),
            burst: Duration::from_secs(limits.burst.into()),
        }
    }
}

/// Until when what a user did is paid for, at the rates they have. The burst is how far that may lie ahead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Pace {
    messages: Instant,
    bytes: Instant,
    new_chats: Instant,
}

impl Pace {
    pub fn paid_until(self) -> Instant {
        self.messages.max(self.bytes).max(self.new_chats)
    }

    pub fn add_messages(&mut self, now: Instant, prices: Prices, count: u32, bytes: u32) {
        self.messages = Instant(self.messages.max(now).0.saturating_add(prices.message_ns * u64::from(count)));
        let cost = u64::from(bytes).saturating_mul(prices.byte_ps) / 1_000;
        self.bytes = Instant(self.bytes.max(now).0.saturating_add(cost));
    }

    pub fn add_readers(&mut self, now: Instant, prices: Prices, count: u32) {
        let messages = u64::from(count / limits::READERS_PER_MESSAGE);
        self.messages = Instant(self.messages.max(now).0.saturating_add(prices.message_ns.saturating_mul(messages)));
    }

    pub fn add_new_chat(&mut self, now: Instant, prices: Prices) {
        self.new_chats = Instant(self.new_chats.max(now).0.saturating_add(prices.new_chat_ns));
    }

    /// When they are within the burst again, if they are not now.
    pub fn pause(self, now: Instant, prices: Prices) -> Option<Instant> {
        let until = self.paid_until() - prices.burst;
        (until > now).then_some(until)
    }
}

impl Ctx {
    /// Tells the owner of a connection to decode nothing until then.
    pub fn slow_down(&mut self, uid: &Text, conn: ConnRef, until: Instant) {
        if self.mutant(Mutant::PaceIgnored) {
            return;
        }
        if !self.is_system(uid) {
            self.tell(conn.shard, Notice::SlowDown { conn, until });
        }
    }
}
