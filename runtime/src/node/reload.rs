//! Applies configuration changes to a running node. Only certificates, JWT keys and limits can change at run time.

use super::{Node, NodeConfig};
use std::sync::Arc;
use wukong_api::config::ShardLimits;
use wukong_http::jwt::JwtVerifier;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::tls::Tls;

/// A handle through which any thread can update the certificates and limits of a running node.
pub struct ReloadHandle {
    /// The node's TLS state. Call its `reload` method to read the certificate files again.
    pub tls: Tls,
    /// The verifier of JWTs. Call its `reload` method to replace the keys.
    pub jwt: Arc<JwtVerifier>,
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
        ReloadHandle { tls: self.tls.clone(), jwt: self.jwt.clone(), inboxes: self.inboxes.clone() }
    }
}

impl NodeConfig {
    /// Returns one shard's share of the node's limit on channel activations.
    pub(super) fn activations_per_shard(&self) -> usize {
        use wukong_api::config::limits::{ACTIVATIONS_MAX, ACTIVATIONS_PER_SHARD_MIN};
        let shards = usize::from(self.shards);
        let default = ACTIVATIONS_MAX.max(ACTIVATIONS_PER_SHARD_MIN * shards);
        self.activations_max.map_or(default, |limit| limit as usize).div_ceil(shards).max(1)
    }

    /// Returns the limits for one shard of a node with `shards` shards. The per-user limits are not divided. All other
    /// limits are node-wide, so they are divided evenly among the shards.
    pub(super) fn limits_per_shard(&self, shards: u8) -> ShardLimits {
        ShardLimits {
            address: self.address_limits.per_shard(shards),
            user: self.user_limits,
            output_buffer_max: usize::try_from(self.output_buffer_max).unwrap_or(usize::MAX) / usize::from(shards),
            sync_rate: self.sync_rate.div_ceil(shards.into()),
        }
    }
}
