//! Keeps a node that may lack a hook from becoming the leader of a regular slot, because it would create no events for
//! that hook. The node still votes and replicates, and it may lead the cluster slot.

use super::Shard;
use crate::cluster::store_check;
use crate::config::HookConfig;
use crate::ctx::Ctx;
use crate::shard_msg::store_check::CheckEvent;

impl Shard {
    /// Handles `Input::Hooks`.
    pub(super) fn set_hooks(&mut self, hooks: HookConfig) {
        let is_new_version = hooks.plugin_version != self.ctx.config.hooks.plugin_version;
        self.update_settings(|ctx| ctx.config.hooks = hooks);
        self.feeds.on_config(&mut self.ctx, &self.users);
        if is_new_version {
            self.store_check.announce_plugin_version(&mut self.ctx);
        }
    }

    /// Tells all shards once this node is known to have all stored hooks.
    pub(super) fn announce_verified_settings(&mut self) {
        if !self.ctx.hooks.are_settings_verified && self.cluster.as_ref().is_some_and(|c| c.has_all_hooks(&self.slots))
        {
            self.update_settings(|ctx| ctx.hooks.are_settings_verified = true);
            store_check::notify_shards(&mut self.ctx, CheckEvent::SettingsVerified);
        }
    }

    /// Applies a `change` that can affect [`Ctx::may_lack_hook`].
    pub(super) fn update_settings(&mut self, change: impl FnOnce(&mut Ctx)) {
        let was_blocked = self.ctx.may_lack_hook();
        change(&mut self.ctx);
        if was_blocked && !self.ctx.may_lack_hook() {
            self.slots.resume_campaigning(&mut self.ctx);
        }
    }
}
