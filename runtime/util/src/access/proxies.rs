//! The proxies that are trusted to report a client's IP address. They are configured as a list of subnets.

use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;

/// An IP subnet in CIDR notation, such as `10.0.0.0/8`. An address without a prefix length is a subnet of only that
/// address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet {
    base: IpAddr,
    prefix_len: u8,
}

impl Subnet {
    /// Returns `true` if `ip` is in the subnet. An IPv4-mapped IPv6 address is treated as IPv4.
    #[must_use]
    pub fn contains(self, ip: IpAddr) -> bool {
        let same_prefix =
            |a: u128, b: u128, width: u32| (a ^ b).checked_shr(width - u32::from(self.prefix_len)).unwrap_or(0) == 0;
        match (self.base, ip.to_canonical()) {
            (IpAddr::V4(a), IpAddr::V4(b)) => same_prefix(a.to_bits().into(), b.to_bits().into(), 32),
            (IpAddr::V6(a), IpAddr::V6(b)) => same_prefix(a.to_bits(), b.to_bits(), 128),
            _ => false,
        }
    }
}

impl FromStr for Subnet {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let error = || format!("\"{text}\" is not a valid IP address or subnet, such as 10.0.0.7 or 10.0.0.0/8");
        let (address, bits) = text.split_once('/').map_or((text, None), |(address, bits)| (address, Some(bits)));
        let base = address.trim().parse::<IpAddr>().map_err(|_| error())?.to_canonical();
        let width = if base.is_ipv4() { 32 } else { 128 };
        let prefix_len = bits.map_or(Ok(width), |prefix_len| prefix_len.trim().parse().map_err(|_| error()))?;
        if prefix_len > width { Err(error()) } else { Ok(Self { base, prefix_len }) }
    }
}

impl fmt::Display for Subnet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.base, self.prefix_len)
    }
}

/// The subnets of trusted proxies.
///
/// `None`, the default, trusts loopback, private and link-local addresses, where proxies usually run. An empty list
/// trusts no address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies(pub Option<Vec<Subnet>>);

impl TrustedProxies {
    /// Returns `true` if a proxy at `ip` is trusted to report the client's address.
    #[must_use]
    pub fn trusts(&self, ip: IpAddr) -> bool {
        match &self.0 {
            Some(listed) => listed.iter().any(|subnet| subnet.contains(ip)),
            None => match ip.to_canonical() {
                IpAddr::V4(ip) => ip.is_loopback() || ip.is_private() || ip.is_link_local(),
                IpAddr::V6(ip) => ip.is_loopback() || ip.is_unique_local() || ip.is_unicast_link_local(),
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn subnet_contains_addresses_with_same_prefix() {
        let contains = |subnet: &str, address: &str| subnet.parse::<Subnet>().unwrap().contains(ip(address));
        assert!(contains("10.0.0.0/8", "10.255.1.2") && !contains("10.0.0.0/8", "11.0.0.0"));
        assert!(contains("10.0.0.7", "::ffff:10.0.0.7") && !contains("10.0.0.7", "10.0.0.6"));
        assert!(contains("0.0.0.0/0", "8.8.8.8") && !contains("0.0.0.0/0", "2001:db8::1"));
        assert!(contains("::/0", "2001:db8::1") && contains("2001:db8::/33", "2001:db8:7fff::1"));
        assert!(!contains("2001:db8::/33", "2001:db8:8000::1"));
        for invalid in ["", "10.0.0.0/33", "10.0.0/8", "10.0.0.0/x", "proxy", "::/129", "10.0.0.0/-1"] {
            assert!(invalid.parse::<Subnet>().is_err(), "{invalid}");
        }
    }

    #[test]
    fn private_addresses_are_trusted_unless_proxies_are_listed() {
        let default = TrustedProxies::default();
        for (peer, expected) in [
            ("127.0.0.1", true),
            ("10.1.2.3", true),
            ("::ffff:192.168.0.1", true),
            ("fd00::1", true),
            ("8.8.8.8", false),
            ("2001:db8::1", false),
        ] {
            assert_eq!(default.trusts(ip(peer)), expected, "{peer}");
        }
        let listed = TrustedProxies(Some(vec!["203.0.113.0/24".parse().unwrap()]));
        assert!(listed.trusts(ip("203.0.113.9")) && !listed.trusts(ip("127.0.0.1")));
        assert!(!TrustedProxies(Some(Vec::new())).trusts(ip("127.0.0.1")), "an empty list must trust no address");
    }
}
