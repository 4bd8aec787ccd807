//! The state of the hooks that several state machines of a shard need.

use super::Ctx;
use crate::api::hooks::HookCall;
use crate::config::ShardConfig;
use crate::ids::{Feed, HookId};
use crate::map::BTreeMap;
use crate::output::Output;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The hook state that the feeds, channels and slots of a shard share.
#[derive(Clone, Debug)]
pub struct SharedHooks {
    /// `false` while this node's settings revision may omit a hook that the cluster slot has stored.
    pub are_settings_verified: bool,
    /// The highest version of the plugin settings that a linked member has.
    pub linked_plugin_version: u64,
    /// Feeds whose last hook call failed. Channels do not cache recent messages for these feeds, because the feeds are
    /// unlikely to read new messages soon.
    pub failing_feeds: Vec<Feed>,
    /// Offline feeds whose backlog on disk is full, each with the number of events that the channels have dropped and
    /// the feed has not counted yet.
    pub full_feeds: BTreeMap<Feed, u64>,
    last_hook_id: u64,
}

impl SharedHooks {
    pub(super) fn new(config: &ShardConfig) -> Self {
        Self {
            are_settings_verified: config
                .cluster_slot()
                .and(config.state.as_ref())
                .is_none_or(|s| !s.may_omit_hook() && config.dropped_hook_revision.is_none()),
            linked_plugin_version: 0,
            failing_feeds: Vec::new(),
            full_feeds: BTreeMap::new(),
            last_hook_id: 0,
        }
    }
}

impl Ctx {
    /// Returns whether the cluster may have a hook that this shard does not know.
    pub const fn may_lack_hook(&self) -> bool {
        !self.hooks.are_settings_verified || self.config.hooks.plugin_version < self.hooks.linked_plugin_version
    }

    /// Asks the driver to call a hook receiver. The result arrives as `Input::HookCompleted` with the returned ID.
    pub fn call_hook(&mut self, call: HookCall) -> HookId {
        self.hooks.last_hook_id += 1;
        let id = HookId(self.hooks.last_hook_id);
        self.push_output(Output::Hook { id, call: Box::new(call) });
        id
    }
}
