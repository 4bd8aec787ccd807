//! Applies a change of the cluster's members to the links, the clients, the clock and the hooks of a shard
//! (docs/internals/membership.md, "Rules that count nodes").

use super::Shard;
use crate::ctx::Ctx;

impl Shard {
    /// Handles a new topology. This must run before any other state machine sees that topology.
    pub(super) fn on_members_changed(&mut self) {
        let ctx: &mut Ctx = &mut self.ctx;
        let me = ctx.replica();
        let Some(topology) = &ctx.config.topology else { return };
        ctx.members.update(topology, me, ctx.now.mono);
        self.store_check.on_topology(&mut self.ctx);
        self.update_links();
        self.clock_monitor.iter_mut().for_each(|monitor| monitor.on_topology(&self.ctx));
        self.conns.resync_presence(&mut self.ctx);
        self.conns.update_shedding(&mut self.ctx, self.health.status());
        self.conns.update_drain(&mut self.ctx);
        self.feeds.on_topology(&mut self.ctx);
    }
}
