//! Access rules that the operator configures: trusted proxies, allowed web origins and allowed host names.

mod cross_origin;
mod hosts;
mod origins;
mod proxies;

pub use cross_origin::{CrossOriginError, CrossOriginPolicy, INVALID_HEADER, OriginHeaders};
pub use hosts::Host;
pub use origins::{Origin, Origins};
pub use proxies::{Subnet, TrustedProxies};

/// HTTP headers that show that a request came through a proxy.
///
/// If a proxy runs on the same host as the server, requests from remote clients arrive from a loopback address. A
/// request with one of these headers must therefore not be treated as local.
pub const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip", "via"];

/// A configured subnet, origin or host name cannot be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("\"{text}\" is not a valid {kind}; {hint}")]
pub struct InvalidRule {
    text: String,
    kind: &'static str,
    hint: &'static str,
}

/// The access rules from the server configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessConfig {
    /// The proxies that are trusted to report a client's IP address.
    pub proxies: TrustedProxies,
    /// The origins, such as `https://chat.example.com`, that may use the HTTP API when no manager token is configured.
    /// If the list is not empty, it also restricts which web pages may open a WebSocket.
    pub allowed_origins: Origins,
    /// The public DNS names under which the HTTP API may be called when no manager token is configured. The host names
    /// in the `external.*` settings are allowed too.
    pub allowed_hosts: Vec<Host>,
}
