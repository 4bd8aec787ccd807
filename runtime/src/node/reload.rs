//! What of a node can change while it runs.

use super::{Node, NodeConfig};
use std::sync::Arc;
use wukong_api::config::ShardLimits;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::tls::Tls;

/// A hand on these parts, for any thread.
pub struct ReloadHandle {
    /// The certificates.
    pub tls: Tls,
    inboxes: Vec<Arc<Inbox>>,
}

impl ReloadHandle {
    /// Takes the limits of this configuration, and nothing else of it.
    pub fn set_limits(&self, config: &NodeConfig) {
        let limits = config.limits_per_shard(self.inboxes.len() as u8);
        self.inboxes.iter().for_each(|inbox| inbox.push_control(Control::Limits(limits)));
    }
}

impl Node {
    /// See [`ReloadHandle`].
    #[must_use]
    pub fn reload_handle(&self) -> ReloadHandle {
        ReloadHandle { tls: self.tls.clone(), inboxes: self.inboxes.clone() }
    }
}

impl NodeConfig {
    /// The part of one among so many shards.
    pub(super) fn limits_per_shard(&self, shards: u8) -> ShardLimits {
        ShardLimits {
            address: self.address_limits.per_shard(shards),
            user: self.user_limits,
            output_buffer_max: usize::try_from(self.output_buffer_max).unwrap_or(usize::MAX) / usize::from(shards),
        }
    }
}
