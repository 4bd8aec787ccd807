//! The daily budget of stored bytes on the owner (docs/guide/messenger.md, "Rate limits").
//!
//! The owner reports the stored bytes of each connection in batches, and rejects a user's stored messages for the time
//! that the user authority names (`user/byte_budget.rs`). A user can exceed the budget by one batch per connection, but
//! then waits longer.

use super::{ConnState, Conns, limits};
use crate::map::BTreeMap;
use crate::rate_limit::{has_byte_budget, stored_size};
use crate::router::Router;
use crate::shard_msg::{Notification, SendEvent};
use crate::time::Instant;
use core::time::Duration;
use wukong_proto::Text;

/// The users who have exceeded their budget, each with the time at which that ends. A queued SEND can outlive its
/// connection, so the connection cannot hold that time.
#[derive(Clone, Debug, Default)]
pub(super) struct ExceededBudgets(BTreeMap<Text, Instant>);

/// Reports the `unreported` bytes of `uid` to the user authority, and resets them.
pub(super) fn report_stored_bytes(ctx: &mut Router, uid: &Text, unreported: &mut u32) {
    let bytes = core::mem::take(unreported);
    if bytes > 0 && !ctx.is_system_uid(uid) {
        ctx.notify(ctx.leader_for_key(uid).shard, Notification::StoredBytes { uid: uid.clone(), bytes });
    }
}

impl Conns {
    /// Charges a SEND that is about to be forwarded. Returns `false` if it must be rejected instead.
    pub(super) fn try_charge_budget(&mut self, ctx: &mut Router, event: &SendEvent) -> bool {
        if !has_byte_budget(ctx) || event.flags.no_persist() {
            return true;
        }
        let uid = &event.from_uid;
        if self.exceeded_budgets.0.get(uid).is_some_and(|until| ctx.now.mono < *until) && !ctx.is_system_uid(uid) {
            ctx.counters.conn.storage_quota_refusals += 1;
            return false;
        }
        let texts = event.client_msg_no.len() + event.topic.len() + event.stream_no.len();
        let mut bytes = stored_size(event.payload.len() + texts);
        let Some(conn) = self.map.get_mut(&event.conn.id).filter(|conn| conn.state != ConnState::Closing) else {
            report_stored_bytes(ctx, uid, &mut bytes);
            return true;
        };
        let unreported = &mut conn.usage.stored_bytes;
        *unreported = unreported.saturating_add(bytes);
        let batch_bytes = (ctx.config.user_limits.daily_bytes / limits::BUDGET_REPORTS).min(u32::MAX.into());
        if u64::from(*unreported) >= batch_bytes {
            report_stored_bytes(ctx, uid, unreported);
        }
        true
    }

    /// Rejects the stored messages of `uid` for the next `wait_ms` milliseconds.
    pub fn on_budget_exceeded(&mut self, now: Instant, uid: &Text, wait_ms: u32) {
        let users = &mut self.exceeded_budgets.0;
        if !users.contains_key(uid) {
            users.retain(|_, until| now < *until);
        }
        users.insert(uid.detached(), now + Duration::from_millis(wait_ms.into()));
    }
}
