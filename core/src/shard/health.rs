//! Applies the decisions of the health monitor (`cluster/health/mod.rs`) to the slots and the connections of a shard.

use super::Shard;
use crate::cluster::health::HealthTimer;
use crate::ids::{ShardAddr, SlotId};
use crate::impairment::HealthMsg;

impl Shard {
    pub(super) fn on_health_timer(&mut self, timer: HealthTimer) {
        self.health.on_timer(&mut self.ctx, &self.slots, timer, self.ready);
        self.apply_health();
    }

    pub(super) fn on_health_msg(&mut self, from: ShardAddr, msg: HealthMsg) {
        if self.health.on_msg(&mut self.ctx, &self.slots, from, msg) {
            self.apply_health();
        }
    }

    fn apply_health(&mut self) {
        let Self { ctx, health, slots, conns, .. } = self;
        for slot in (0..ctx.config.slots).map(SlotId).chain(ctx.config.cluster_slot()) {
            slots.set_yielding(ctx, slot, !health.may_campaign(slot));
        }
        conns.update_shedding(ctx, health.status());
        self.wake_transfers();
        self.report_if_corrupt();
    }
}
