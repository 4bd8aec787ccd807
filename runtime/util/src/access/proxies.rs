//! The proxies that are trusted to report a client's IP address. They are configured as a list of subnets.

use super::InvalidRule;
use ipnet::IpNet;
use std::net::IpAddr;
use std::str::FromStr;

/// An IP subnet in CIDR notation, such as `10.0.0.0/8`. An address without a prefix length is a subnet of only that
/// address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subnet(IpNet);

impl FromStr for Subnet {
    type Err = InvalidRule;

    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        let text = text.trim();
        let subnet = match text.parse::<IpAddr>() {
            Ok(ip) => Some(ip.to_canonical().into()),
            Err(_) => text.parse().ok().and_then(|n: IpNet| IpNet::new(n.addr().to_canonical(), n.prefix_len()).ok()),
        };
        let hint = "expected a value such as 10.0.0.7 or 10.0.0.0/8";
        subnet.map(Self).ok_or_else(|| InvalidRule { text: text.to_owned(), kind: "IP address or subnet", hint })
    }
}

/// The subnets of trusted proxies.
///
/// `None`, the default, trusts loopback, private and link-local addresses, where proxies usually run. An empty list
/// trusts no address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct TrustedProxies(pub Option<Vec<Subnet>>);

impl TrustedProxies {
    /// Returns `true` if a proxy at `ip` is trusted to report the client's address. An IPv4-mapped IPv6 address is
    /// treated as IPv4.
    #[must_use]
    pub fn trusts(&self, ip: IpAddr) -> bool {
        match &self.0 {
            Some(listed) => listed.iter().any(|subnet| subnet.0.contains(&ip.to_canonical())),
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
        let contains =
            |subnet: &str, address: &str| TrustedProxies(Some(vec![subnet.parse().unwrap()])).trusts(ip(address));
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
