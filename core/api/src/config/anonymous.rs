//! The limits of anonymous visitors.

use serde::{Deserialize, Serialize};

/// The limits of the visitors who log in without a token, for a whole node (semantics 3.2.6). An address is an IPv4
/// address or an IPv6 /48 prefix. The amount of one minute may be used at once. 0 disables a limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct AnonymousLimits {
    /// The maximum messages per minute from one visitor.
    pub visitor_messages: u32,
    /// The maximum bytes per minute from one visitor.
    pub visitor_bytes: u64,
    /// The maximum messages per minute from one address.
    pub address_messages: u32,
    /// The maximum bytes per minute from one address.
    pub address_bytes: u64,
    /// The maximum logins per minute from one address.
    pub address_logins: u32,
    /// The maximum number of connections from one address.
    pub address_conns: u32,
}

impl AnonymousLimits {
    /// Disables all limits.
    pub const NONE: Self = Self {
        visitor_messages: 0,
        visitor_bytes: 0,
        address_messages: 0,
        address_bytes: 0,
        address_logins: 0,
        address_conns: 0,
    };

    /// The defaults, which allow for people who type. One address can store at most 180 MiB of payloads per day.
    pub const DEFAULT: Self = Self {
        visitor_messages: 60,
        visitor_bytes: 64 * 1_024,
        address_messages: 180,
        address_bytes: 128 * 1_024,
        address_logins: 60,
        address_conns: 200,
    };
}
