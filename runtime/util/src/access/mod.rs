//! Who may come in, as far as the operator says it: proxies whose word counts on where a client is, web pages by their origin, and the
//! names by which this server is called.

mod cross_origin;
mod hosts;
mod origins;
mod proxies;

pub use cross_origin::{CrossOriginError, CrossOriginPolicy, INVALID_HEADER, OriginHeaders};
pub use hosts::Host;
pub use origins::{Origin, Origins};
pub use proxies::{Subnet, TrustedProxies};

/// Headers that tell of a proxy. One on this machine speaks for people who are not.
pub const PROXY_HEADERS: [&str; 6] =
    ["forwarded", "x-forwarded-for", "x-forwarded-host", "x-forwarded-proto", "x-real-ip", "via"];

/// What the operator chose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessConfig {
    /// Whose word on a client's address is believed.
    pub proxies: TrustedProxies,
    /// Web pages (`https://chat.example.com`) that may use the HTTP API without a manager token, and, when there is any, the only ones
    /// that may open a WebSocket.
    pub allowed_origins: Origins,
    /// Names by which the HTTP API may be called without a manager token, beside those of `external.*`.
    pub allowed_hosts: Vec<Host>,
}
