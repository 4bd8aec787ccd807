//! The daily budget of stored bytes on the user authority. It is a bucket of the user's rate limiter, so it outlasts
//! the user's connections, but not the slot's leadership. The owners enforce it (`conn/byte_budget.rs`).

use super::Users;
use crate::ids::ShardAddr;
use crate::map::BTreeSet;
use crate::rate_limit::has_byte_budget;
use crate::router::Router;
use crate::shard_msg::Notification;
use wukong_proto::Text;

impl Users {
    /// Charges a user for stored messages that the shard `owner` has reported.
    pub fn on_stored_bytes(&mut self, ctx: &mut Router, owner: ShardAddr, uid: &Text, bytes: u32) {
        let index = self.get_or_insert(uid);
        self.charge_stored_bytes(ctx, index, bytes, Some(owner));
        self.remove_if_unused(index);
    }

    /// Charges a user for an edit. Returns `false`, and charges nothing, if the budget is exceeded already.
    pub fn try_charge_edit(&mut self, ctx: &mut Router, uid: &Text, bytes: u32) -> bool {
        let index = self.get_or_insert(uid);
        let is_allowed = self.slab[index as usize].limiter.budget_wait_ms(ctx.now.mono).is_none();
        if is_allowed {
            self.charge_stored_bytes(ctx, index, bytes, None);
        }
        self.remove_if_unused(index);
        is_allowed
    }

    /// `reporter` may no longer have a registered connection of the user, because a kicked connection can still send.
    fn charge_stored_bytes(&mut self, ctx: &mut Router, index: u32, bytes: u32, reporter: Option<ShardAddr>) {
        self.limiter_cache.last_charge_at = ctx.now.mono;
        self.slab[index as usize].limiter.add_stored_bytes(ctx.now.mono, self.limiter_cache.quota, bytes);
        let owners = self.slab[index as usize].conns.iter().map(|entry| entry.conn.shard);
        self.report_exceeded_budget(ctx, index, owners.chain(reporter));
    }

    /// Notifies the shards `owners` if the user with this index in the slab has exceeded the budget.
    pub(super) fn report_exceeded_budget(
        &self,
        ctx: &mut Router,
        index: u32,
        owners: impl IntoIterator<Item = ShardAddr>,
    ) {
        let user = &self.slab[index as usize];
        if let Some(wait_ms) = user.limiter.budget_wait_ms(ctx.now.mono).filter(|_| has_byte_budget(ctx)) {
            for owner in BTreeSet::from_iter(owners) {
                ctx.notify(owner, Notification::BudgetExceeded { uid: user.uid.clone(), wait_ms });
            }
        }
    }
}
