//! Applies configuration changes to a running node. Only certificates and limits can change at run time.

use super::{Node, NodeConfig};
use std::sync::Arc;
use wukong_api::config::ShardLimits;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::tls::Tls;

/// A handle through which any thread can update the certificates and limits of a running node.
pub struct ReloadHandle {
    /// The node's TLS state. Call its `reload` method to read the certificate files again.
    pub tls: Tls,
    inboxes: Vec<Arc<Inbox>>,
}

impl ReloadHandle {
    /// Sends the limits of `config` to all shards. Ignores all other settings.
    pub fn set_limits(&self, config: &NodeConfig) {
        let limits = config.limits_per_shard(self.inboxes.len() as u8);
        self.inboxes.iter().for_each(|inbox| inbox.push_control(Control::Limits(limits)));
    }
}

impl Node {
    /// Returns a handle for updating this node's certificates and limits.
    #[must_use]
    pub fn reload_handle(&self) -> ReloadHandle {
        ReloadHandle { tls: self.tls.clone(), inboxes: self.inboxes.clone() }
    }
}

impl NodeConfig {
    /// Returns the limits for one shard of a node with `shards` shards. The per-address limits and the output buffer
    /// limit are node-wide, so they are divided evenly among the shards. The per-user limits are not divided.
    pub(super) fn limits_per_shard(&self, shards: u8) -> ShardLimits {
        ShardLimits {
            address: self.address_limits.per_shard(shards),
            user: self.user_limits,
            output_buffer_max: usize::try_from(self.output_buffer_max).unwrap_or(usize::MAX) / usize::from(shards),
        }
    }
}
