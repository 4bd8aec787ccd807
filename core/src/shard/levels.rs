//! Spreads the active feature level (cluster-and-raft 4.26).
//!
//! The level travels ahead of all data that needs it. Each frame between nodes carries the level of its sender, and a
//! shard tells the other shards of its node before it sends them anything else.

use super::Shard;
use crate::api::{ApiResponse, ChangeResponse};
use crate::ctx::{Ctx, PersistWaiter};
use crate::error::Refusal;
use crate::ids::{CallId, Incarnation, LinkEnd, NodeId};
use crate::output::Output;
use crate::shard_msg::Notification;

/// The write of the level marker that upgrades a standalone node.
#[derive(Clone, Debug)]
pub struct UpgradePersist {
    call: CallId,
    /// The level before the upgrade.
    from: u16,
}

impl UpgradePersist {
    pub(super) fn respond(self, ctx: &mut Ctx) {
        let response = ChangeResponse::Upgraded { from: self.from, to: ctx.config.levels.supported }.into();
        ctx.push_output(Output::ApiResponse { call: self.call, response });
    }
}

impl Shard {
    /// Handles the information that `level` is active. If this process does not support it, the process must exit.
    pub(super) fn learn_level(&mut self, level: u16) {
        let me = self.ctx.me();
        if level > self.ctx.config.levels.supported {
            if let Some(cluster) = &mut self.cluster {
                cluster.on_unsupported_level(level);
            } else if let Some(slot) = self.ctx.config.cluster_slot() {
                let to = me.with_shard(self.ctx.shard_map.shard_of(slot));
                self.ctx.notify(to, Notification::FeatureLevel(level));
            }
        } else if level > self.ctx.feature_level() {
            self.ctx.store_feature_level(level, PersistWaiter::SyncOnly);
            for to in self.ctx.local_shards().filter(|to| *to != me) {
                self.ctx.notify(to, Notification::FeatureLevel(level));
            }
            self.report_soon();
        }
    }

    /// Adopts the level of a frame from `node`. Returns `false` if the frame must not be decoded. If this process does
    /// not support the level, also closes the link.
    pub(super) fn accept_frame_level(&mut self, node: NodeId, incarnation: Incarnation, frame: &[u8]) -> bool {
        let level = wukong_proto::peer::frame_level(frame).unwrap_or(0);
        if level > self.ctx.feature_level() && self.ctx.peer(node).is_some_and(|peer| peer.incarnation == incarnation) {
            self.learn_level(level);
            if level > self.ctx.config.levels.supported {
                self.close_link(node, LinkEnd::Lost);
            }
        }
        level <= self.ctx.feature_level()
    }

    /// Activates the highest level of a standalone node, and responds when that level is durable.
    pub(super) fn upgrade_standalone(&mut self, call: CallId, dry_run: bool) {
        let upgrade = UpgradePersist { call, from: self.ctx.feature_level() };
        let to = self.ctx.config.levels.supported;
        if dry_run {
            upgrade.respond(&mut self.ctx);
        } else if self.ctx.is_write_queue_full() {
            self.ctx.push_output(Output::ApiResponse { call, response: ApiResponse::Refused(Refusal::Busy) });
        } else {
            self.learn_level(to);
            // A repeated request also waits for a write, because the first one may still be in flight.
            self.ctx.store_feature_level(to, upgrade);
        }
    }
}
