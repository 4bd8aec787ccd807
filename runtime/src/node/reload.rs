//! What of a node can change while it runs.

use super::{Node, NodeConfig};
use std::sync::Arc;
use wukong_api::config::ShardLimits;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::tls::Tls;

/// A hand on these parts, for any thread.
pub struct Reloadable {
    /// The certificates.
    pub tls: Tls,
    inboxes: Vec<Arc<Inbox>>,
}

impl Reloadable {
    /// Takes the limits of this configuration, and nothing else of it.
    pub fn set_limits(&self, config: &NodeConfig) {
        let limits = config.limits_of_one(self.inboxes.len() as u8);
        self.inboxes.iter().for_each(|inbox| inbox.control(Control::Limits(limits)));
    }
}

impl Node {
    /// See [`Reloadable`].
    #[must_use]
    pub fn reloadable(&self) -> Reloadable {
        Reloadable { tls: self.tls.clone(), inboxes: self.inboxes.clone() }
    }
}

impl NodeConfig {
    /// The part of one among so many shards.
    pub(super) fn limits_of_one(&self, shards: u8) -> ShardLimits {
        ShardLimits {
            address: self.address_limits.share(shards),
            user: self.user_limits,
            backlog_max: usize::try_from(self.unwritten_max).unwrap_or(usize::MAX) / usize::from(shards),
        }
    }
}
