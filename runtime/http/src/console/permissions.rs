//! The permissions of console accounts, and the API routes that each permission allows (http-api 15.2, 15.3).
//!
//! The console forwards only the routes in [`ROUTES`], so a new API route is unavailable until it has a row there.

use Permission::{Read, Write};
use Resource::{Channels, Cluster, Hooks, Messages, Plugins, Users};
use axum::http::Method;
use serde_json::Value;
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

/// The routes that the console forwards, each with the permissions that it requires. A path that ends with a slash is a
/// prefix.
///
/// The routes that plugins serve themselves (`/plugins/{*path}`) are excluded, because a page from a plugin would run
/// with the console's origin and could act as the signed-in user.
const ROUTES: &[(&str, &str, &[Permission])] = &[
    ("GET", "/cluster/slots", &[Read(Cluster)]),
    ("GET", "/cluster/status", &[Read(Cluster)]),
    ("GET", "/metrics", &[Read(Cluster)]),
    ("GET", "/readyz", &[Read(Cluster)]),
    ("GET", "/stats", &[Read(Cluster)]),
    ("GET", "/stats/history", &[Read(Cluster)]),
    // `/varz?show=conn` lists connections.
    ("GET", "/varz", &[Read(Cluster), Read(Users)]),
    ("GET", "/varz/setting", &[Read(Cluster)]),
    ("POST", "/cluster/transfer", &[Write(Cluster)]),
    ("GET", "/channel/blacklist", &[Read(Channels)]),
    ("GET", "/channel/info", &[Read(Channels)]),
    ("GET", "/channel/max_message_seq", &[Read(Channels)]),
    ("GET", "/channel/subscribers", &[Read(Channels)]),
    ("GET", "/channel/whitelist", &[Read(Channels)]),
    ("GET", "/channels", &[Read(Channels)]),
    ("GET", "/connz", &[Read(Users)]),
    ("GET", "/user/channels", &[Read(Users)]),
    ("GET", "/user/devices", &[Read(Users)]),
    ("GET", "/user/membership", &[Read(Users)]),
    ("GET", "/users", &[Read(Users)]),
    ("POST", "/user/onlinestatus", &[Read(Users)]),
    ("GET", "/message/locate", &[Read(Messages)]),
    ("GET", "/timeline", &[Read(Messages)]),
    ("POST", "/channel/messagesync", &[Read(Messages)]),
    ("POST", "/messages", &[Read(Messages)]),
    ("GET", "/hooks", &[Read(Hooks)]),
    ("GET", "/hooks/calls", &[Read(Hooks)]),
    // A single dead letter includes the messages that were not delivered.
    ("GET", "/hooks/dead_letter", &[Read(Hooks), Read(Messages)]),
    ("GET", "/hooks/dead_letters", &[Read(Hooks)]),
    ("POST", "/hooks/drop", &[Write(Hooks)]),
    ("POST", "/hooks/retry", &[Write(Hooks)]),
    ("POST", "/hooks/test", &[Write(Hooks)]),
    ("GET", "/plugin/files", &[Read(Plugins)]),
    ("GET", "/plugins", &[Read(Plugins)]),
    ("POST", "/pluginconfig/", &[Write(Plugins)]),
];

/// The text that replaces the details of an error for an account that may not read messages.
const HIDDEN_DETAILS: &str = "(the details require the permission messages:r)";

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

/// Returns the permissions that a route requires, or `None` if the console does not forward the route.
pub fn required_for(method: &Method, path: &str) -> Option<&'static [Permission]> {
    let matches = |route: &str| path == route || (route.ends_with('/') && path.starts_with(route));
    ROUTES.iter().find(|(name, route, _)| *name == method.as_str() && matches(route)).map(|(_, _, required)| *required)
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

/// Removes the text that a backend or a plugin wrote from an API response: the output of plugins, and the part of each
/// error after its first colon.
pub fn redact_receiver_text(response: &mut Value) {
    match response {
        Value::Array(items) => items.iter_mut().for_each(redact_receiver_text),
        Value::Object(fields) => {
            for (name, value) in fields {
                match (name.as_str(), value) {
                    ("output", Value::Array(lines)) => lines.clear(),
                    ("error" | "last_error", Value::String(text)) => {
                        if let Some(colon) = text.find(": ") {
                            text.replace_range(colon + 1.., &format!(" {HIDDEN_DETAILS}"));
                        }
                    }
                    // The console sends a plugin's configuration back when the operator saves it.
                    ("config", _) => {}
                    (_, value) => redact_receiver_text(value),
                }
            }
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_exists_and_requires_a_permission() {
        let openapi: Value = serde_json::from_str(include_str!("../api/routes/openapi.json")).unwrap();
        for (method, path, required) in ROUTES {
            let documented = if path.ends_with('/') { format!("{path}{{plugin}}") } else { (*path).to_owned() };
            assert!(openapi["paths"][documented][method.to_lowercase()].is_object(), "{method} {path} does not exist");
            assert!(!required.is_empty(), "{method} {path} requires no permission");
        }
    }

    #[test]
    fn redaction_removes_plugin_output_and_error_details() {
        let config = serde_json::json!({"error": "a: b"});
        let mut files = serde_json::json!([{"output": [{"text": "hi"}], "last_error": "exit: hi", "config": config}]);
        redact_receiver_text(&mut files);
        let last_error = format!("exit: {HIDDEN_DETAILS}");
        assert_eq!(files, serde_json::json!([{"output": [], "last_error": last_error, "config": config}]));
    }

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
