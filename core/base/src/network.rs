//! The key by which per-address limits group client IP addresses.

use core::net::IpAddr;

/// A group of IP addresses that counts as one client for per-address limits.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Network {
    /// A single IPv4 address.
    V4(u32),
    /// The /64 prefix of an IPv6 address. One IPv6 host usually controls a whole /64.
    V6(u64),
}

impl Network {
    /// Returns the network of `ip`. An IPv4-mapped IPv6 address is treated as IPv4.
    #[must_use]
    pub fn from_ip(ip: IpAddr) -> Self {
        match ip.to_canonical() {
            IpAddr::V4(ip) => Self::V4(ip.to_bits()),
            IpAddr::V6(ip) => Self::V6((ip.to_bits() >> 64) as u64),
        }
    }
}
