//! Keeps a connection's SENDs from overtaking one that has timed out or got `RateLimit` (semantics 4.4.7).
//!
//! Such a failure takes seconds. The client may have lost its network by then, or its own timer may have fired. It then
//! resends the message although the connection looks open. The failure therefore sets a *barrier*, which fails the
//! SENDs that were already waiting behind it. A SEND that arrives later passes, because the client may never resend.

use super::limits;
use crate::ctx::Ctx;
use crate::ids::ConnId;
use crate::map::BTreeMap;
use crate::shard_msg::SendEvent;
use crate::time::Instant;
use core::time::Duration;
use wukong_proto::{ReasonCode, Text};

#[derive(Clone, Debug)]
struct Barrier {
    /// The message ID of the first failed SEND. A shard assigns increasing IDs.
    message_id: i64,
    /// The `client_msg_no` of that SEND. Its resend overtakes nothing, so it passes.
    client_msg_no: Text,
    /// The deadline of a SEND that was decoded at the latest failure.
    expires_at: Instant,
    /// The reason of the latest failure.
    reason: ReasonCode,
}

impl Barrier {
    fn covers(&self, event: &SendEvent) -> bool {
        self.message_id <= event.message_id && event.deadline < self.expires_at
    }
}

/// The connection, the channel ID and type as the client sent them, and whether the message is a command.
type BarrierKey = (ConnId, Text, u8, bool);

/// Returns `None` unless `event` is a client's stored message that is safe to resend.
fn key(event: &SendEvent) -> Option<BarrierKey> {
    // A SEND can time out before its fields are validated.
    let is_valid = (1..=limits::CLIENT_MSG_NO_MAX).contains(&event.client_msg_no.len())
        && event.channel_id.len() <= limits::CHANNEL_ID_MAX;
    (is_valid && event.conn.id.call().is_none() && !event.flags.no_persist())
        .then(|| (event.conn.id, event.channel_id.detached(), event.channel_type, event.flags.sync_once()))
}

/// A set of at most [`limits::SEND_BARRIERS_MAX`] barriers. A new barrier replaces the one with the same key.
#[derive(Clone, Debug, Default)]
pub(super) struct Barriers {
    by_key: BTreeMap<BarrierKey, Barrier>,
    /// Earliest time at which `sweep` removes expired entries again.
    sweep_at: Instant,
}

impl Barriers {
    /// Records that `event` has failed with `reason`, which is `RateLimit` or `SystemError`.
    pub fn set(&mut self, ctx: &Ctx, event: &SendEvent, reason: ReasonCode) {
        let Some(key) = key(event) else { return };
        self.sweep(ctx.now.mono);
        let expires_at = ctx.now.mono.min(event.deadline) + ctx.config.timeouts.send;
        if let Some(barrier) = self.by_key.get_mut(&key).filter(|barrier| barrier.covers(event)) {
            barrier.expires_at = barrier.expires_at.max(expires_at);
            barrier.reason = reason;
        } else if self.by_key.len() < limits::SEND_BARRIERS_MAX {
            let message_id = event.message_id;
            let client_msg_no = event.client_msg_no.detached();
            self.by_key.insert(key, Barrier { message_id, client_msg_no, expires_at, reason });
        }
    }

    /// Extends an unexpired barrier to `event`, so that [`Self::set`] does not replace it. Needed if `event` fails
    /// before earlier SENDs, which that barrier may cover.
    pub fn extend_to(&mut self, now: Instant, event: &SendEvent) {
        if let Some(barrier) = key(event).and_then(|key| self.by_key.get_mut(&key)).filter(|b| b.expires_at > now) {
            barrier.expires_at = barrier.expires_at.max(event.deadline + Duration::from_nanos(1));
        }
    }

    /// Sets a barrier if the failed SEND `event` has reached its deadline. Another node's clock may run slightly fast.
    pub fn set_if_timed_out(&mut self, ctx: &Ctx, event: &SendEvent) {
        if event.deadline <= ctx.now.mono + ctx.config.timeouts.send / 1_000 {
            self.set(ctx, event, ReasonCode::SYSTEM_ERROR);
        }
    }

    /// Returns the reason with which `event` must fail, or `None` if it may be forwarded.
    pub fn check(&self, event: &SendEvent) -> Option<ReasonCode> {
        if self.by_key.is_empty() {
            return None;
        }
        let barrier = self.by_key.get(&key(event)?)?;
        (barrier.covers(event) && barrier.client_msg_no != event.client_msg_no).then_some(barrier.reason)
    }

    /// Removes expired barriers, at most once per `SEND_TIMEOUT`.
    pub fn sweep(&mut self, now: Instant) {
        if now >= self.sweep_at {
            self.sweep_at = now + limits::SEND_TIMEOUT;
            self.by_key.retain(|_, barrier| barrier.expires_at > now);
        }
    }
}
