//! The permissions of console accounts (http-api 15.2, 15.3).
//!
//! The console forwards only the routes that declare their permissions with `Route::console`, so a new API route is
//! unavailable by default.

use Permission::{Read, Write};
use Resource::{Channels, Cluster, Hooks, Messages, Plugins, Users};
use std::collections::BTreeSet;
use std::fmt;

/// A group of routes that an account can be allowed to use.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Resource {
    /// Health, metrics, nodes and slots.
    Cluster,
    /// Channels with their members, deny lists and allow lists.
    Channels,
    /// Users with their devices, connections and read positions.
    Users,
    /// Messages, their delivery steps, and all other data that can contain a message.
    Messages,
    /// The state of hook receivers.
    Hooks,
    /// The state and configuration of plugins.
    Plugins,
}

/// An action on a resource.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Permission {
    /// The action `r`.
    Read(Resource),
    /// The action `w`.
    Write(Resource),
}

/// Each resource with its name in `auth.users`.
const RESOURCES: [(&str, Resource); 6] = [
    ("cluster", Cluster),
    ("channels", Channels),
    ("users", Users),
    ("messages", Messages),
    ("hooks", Hooks),
    ("plugins", Plugins),
];

/// The resource names of upstream WuKongIM, each with the highest permission that it can grant. None of them grants
/// access to messages.
const UPSTREAM_NAMES: [(&str, Permission); 17] = [
    ("slotMigrate", Write(Cluster)),
    ("slotElection", Read(Cluster)),
    ("clusterchannel", Read(Cluster)),
    ("clusterchannelMigrate", Read(Cluster)),
    ("clusterchannelStart", Read(Cluster)),
    ("clusterchannelStop", Read(Cluster)),
    ("pluginConfigUpdate", Write(Plugins)),
    ("pluginUninstall", Read(Plugins)),
    ("pluginUserAdd", Read(Plugins)),
    ("pluginUserDelete", Read(Plugins)),
    ("cluster.node", Read(Cluster)),
    ("cluster.slot", Write(Cluster)),
    ("cluster.channel", Read(Channels)),
    ("cluster.user", Read(Users)),
    ("cluster.connection", Read(Users)),
    ("cluster.plugin", Write(Plugins)),
    ("cluster.webhook", Read(Hooks)),
];

impl Permission {
    const fn resource(self) -> Resource {
        let (Read(resource) | Write(resource)) = self;
        resource
    }

    /// Returns `true` if a route with this permission returns text that a backend or a plugin wrote. Such text can
    /// repeat a message.
    pub const fn shows_receiver_text(self) -> bool {
        matches!(self.resource(), Hooks | Plugins)
    }
}

impl fmt::Display for Permission {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = RESOURCES.iter().find(|(_, resource)| *resource == self.resource()).map_or("", |(name, _)| name);
        write!(f, "{name}:{}", if matches!(self, Write(_)) { 'w' } else { 'r' })
    }
}

/// Returns the permissions that the entry `name:actions` of an account grants, or `None` if the name is unknown. The
/// action `w` includes `r`.
pub fn parse_grant(name: &str, actions: &str) -> Option<BTreeSet<Permission>> {
    let own = RESOURCES.iter().filter(|(own, _)| name == "*" || name == *own).map(|(_, resource)| Write(*resource));
    let upstream = UPSTREAM_NAMES.iter().filter(|(upstream, _)| name == *upstream).map(|(_, highest)| *highest);
    let highest: Vec<Permission> = own.chain(upstream).collect();
    let reads = highest.iter().filter(|_| !actions.is_empty()).map(|highest| Read(highest.resource()));
    let writes = highest.iter().copied().filter(|_| actions.contains(['w', '*']));
    (!highest.is_empty()).then(|| reads.chain(writes).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn grants_give_only_their_resource_and_action() {
        let granted = |name, actions| parse_grant(name, actions).map(Vec::from_iter);
        assert_eq!(granted("hooks", "r"), Some(vec![Read(Hooks)]));
        assert_eq!(granted("slotMigrate", "w"), Some(vec![Read(Cluster), Write(Cluster)]));
        assert_eq!(granted("clusterchannel", "*"), Some(vec![Read(Cluster)]));
        assert_eq!(granted("*", "r"), Some(RESOURCES.map(|(_, resource)| Read(resource)).into()));
        assert_eq!((granted("messages", ""), granted("mesages", "r")), (Some(Vec::new()), None));
        assert!(UPSTREAM_NAMES.iter().all(|(_, highest)| highest.resource() != Messages));
    }
}
