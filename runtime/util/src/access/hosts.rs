//! Parsing and classification of host names and IP addresses, as they appear in URLs and in the `Host` and `Origin`
//! headers.

use super::InvalidRule;
use std::fmt;
use std::net::{IpAddr, Ipv6Addr};
use std::str::FromStr;

/// Maximum length of a DNS name, in bytes.
const NAME_MAX: usize = 253;
/// Top-level domains that cannot be registered in public DNS.
const PRIVATE_TLDS: [&str; 3] = ["local", "internal", "localhost"];

/// A normalized host name or IP address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Host {
    /// An IP address. An IPv4-mapped IPv6 address is stored as IPv4.
    Address(IpAddr),
    /// A DNS name in lowercase, without a trailing dot.
    Name(String),
}

impl Host {
    /// Parses `host` or `host:port`. An IPv6 address must be in brackets. Returns `None` if the text is invalid.
    #[must_use]
    pub fn parse_with_port(text: &str) -> Option<(Self, Option<u16>)> {
        if let Some(rest) = text.strip_prefix('[') {
            let (address, rest) = rest.split_once(']')?;
            let address = IpAddr::V6(address.parse::<Ipv6Addr>().ok()?).to_canonical();
            return Some((Self::Address(address), parse_port(rest)?));
        }
        let (name, rest) = text.split_at(text.find(':').unwrap_or(text.len()));
        Some((Self::parse_without_port(name)?, parse_port(rest)?))
    }

    fn parse_without_port(text: &str) -> Option<Self> {
        let name = text.strip_suffix('.').unwrap_or(text);
        if let Ok(address) = name.parse::<IpAddr>() {
            return Some(Self::Address(address.to_canonical()));
        }
        // Underscores are not valid in host names, but container names often have them.
        let is_valid_label =
            |label: &str| !label.is_empty() && label.bytes().all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b));
        (name.len() <= NAME_MAX && name.split('.').all(is_valid_label)).then(|| Self::Name(name.to_ascii_lowercase()))
    }

    /// Extracts the host from a server address, such as the value of an `external.*` setting. The address is `host`,
    /// `host:port` or a URL. Returns `None` if there is no valid host.
    #[must_use]
    pub fn from_address(text: &str) -> Option<Self> {
        let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let bare_ip = authority.parse::<IpAddr>().map(|ip| Self::Address(ip.to_canonical())).ok();
        bare_ip.or_else(|| Self::parse_with_port(authority).map(|(host, _)| host))
    }

    /// Returns `true` if the host refers to the local machine.
    #[must_use]
    pub fn is_loopback(&self) -> bool {
        match self {
            // Development servers often print 0.0.0.0 as their address, and browsers treat it as the local machine.
            Self::Address(ip) => ip.is_loopback() || ip.is_unspecified(),
            Self::Name(name) => name.rsplit('.').next() == Some("localhost"),
        }
    }

    /// Returns `true` if the host is a name that could be registered in public DNS.
    ///
    /// An attacker who owns such a name can use it for DNS rebinding. The attacker points the name at this server's
    /// address, which may be a private address that only the victim's browser can reach. The browser then treats this
    /// server as part of the attacker's site.
    #[must_use]
    pub fn is_public_dns_name(&self) -> bool {
        match self {
            Self::Address(_) => false,
            Self::Name(name) => name.rsplit_once('.').is_some_and(|(_, tld)| {
                // A numeric last label means an abbreviated IP address, such as 127.1.
                !PRIVATE_TLDS.contains(&tld) && !tld.bytes().all(|b| b.is_ascii_digit())
            }),
        }
    }
}

/// Parses the `:port` suffix after a host. Returns `Some(None)` if there is no port, and `None` if the suffix is
/// invalid.
fn parse_port(text: &str) -> Option<Option<u16>> {
    match text.strip_prefix(':') {
        None => text.is_empty().then_some(None),
        Some("") => Some(None),
        Some(digits) if digits.bytes().all(|b| b.is_ascii_digit()) => digits.parse().ok().map(Some),
        Some(_) => None,
    }
}

impl FromStr for Host {
    type Err = InvalidRule;

    /// Parses a host name or IP address from the configuration. A port is accepted and ignored.
    fn from_str(text: &str) -> Result<Self, InvalidRule> {
        let text = text.trim();
        let hint = match text {
            _ if text.contains("://") => "leave out the scheme and the path",
            _ if text.contains('*') => "list each host explicitly, or set a manager token to allow all host names",
            _ => "expected a name such as im.example.com",
        };
        Self::from_address(text)
            .filter(|_| !text.contains("://") && !text.contains(['/', '?', '#']))
            .ok_or_else(|| InvalidRule { text: text.to_owned(), kind: "host name", hint })
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V6(ip)) => write!(f, "[{ip}]"),
            Self::Address(ip) => ip.fmt(f),
            Self::Name(name) => f.write_str(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(text: &str) -> Host {
        Host::parse_with_port(text).unwrap_or_else(|| panic!("{text}")).0
    }

    #[test]
    fn host_comparison_ignores_case_port_and_trailing_dot() {
        for (a, b) in [
            ("IM.Example.com", "im.example.com:5001"),
            ("im.example.com.", "im.example.com"),
            ("[::1]", "[0:0::1]:80"),
            ("[::ffff:127.0.0.1]", "127.0.0.1:5001"),
            ("localhost:", "LOCALHOST"),
        ] {
            assert_eq!(host(a), host(b));
        }
        assert_eq!(Host::parse_with_port("[::1]:80").unwrap().1, Some(80));
        assert_ne!(host("im.example.com"), host("example.com"));
    }

    #[test]
    fn invalid_host_is_rejected() {
        for invalid in [
            "", ".", "..", "a..b", ".a", "::1", "[::1", "[::1]x", "[im]", "a b", "a/b", "a@b", "a:b", "a:+1",
            "a:70000", "a:1:2", "a,b", "ä", "*", "a%2e", "a..",
        ] {
            assert_eq!(Host::parse_with_port(invalid), None, "{invalid}");
        }
        assert_eq!(Host::parse_with_port(&"a".repeat(254)), None);
    }

    #[test]
    fn dotted_names_are_public_unless_tld_is_private() {
        for (name, expected) in [
            ("im.example.com", true),
            ("evil.com.:5001", true),
            ("localhost.evil.com", true),
            ("127.0.0.1.nip.io", true),
            ("local", false),
            ("x.notlocal", true),
            ("localhost", false),
            ("app.localhost:5001", false),
            ("wukongim:5001", false),
            ("wukongim.", false),
            ("my_project_im_1", false),
            ("im.local", false),
            ("im.svc.cluster.local", false),
            ("IM.Corp.INTERNAL.", false),
            ("127.0.0.1:5001", false),
            ("127.1", false),
            ("8.8.8.8", false),
            ("[2001:db8::1]:5001", false),
        ] {
            assert_eq!(host(name).is_public_dns_name(), expected, "{name}");
        }
    }

    #[test]
    fn loopback_names_and_addresses_are_recognized() {
        for (name, expected) in [
            ("localhost", true),
            ("LOCALHOST.:1", true),
            ("tauri.localhost", true),
            ("127.9.9.9", true),
            ("[::1]", true),
            ("[::ffff:127.0.0.1]", true),
            ("0.0.0.0:3000", true),
            ("notlocalhost", false),
            ("localhost.evil.com", false),
            ("192.168.0.1", false),
            ("128.0.0.1", false),
        ] {
            assert_eq!(host(name).is_loopback(), expected, "{name}");
        }
    }

    #[test]
    fn host_is_extracted_from_external_address() {
        for (text, expected) in [
            ("im.example.com", Some("im.example.com")),
            ("im.example.com:5100", Some("im.example.com")),
            ("wss://IM.example.com:443/ws?x=1", Some("im.example.com")),
            ("2001:db8::1", Some("[2001:db8::1]")),
            ("[2001:db8::1]:5100", Some("[2001:db8::1]")),
            ("", None),
            ("://", None),
        ] {
            assert_eq!(Host::from_address(text).map(|h| h.to_string()).as_deref(), expected, "{text}");
        }
    }

    #[test]
    fn configured_hosts_are_validated() {
        assert_eq!("IM.example.com:5001".parse(), Ok(host("im.example.com")));
        assert!("https://im.example.com".parse::<Host>().unwrap_err().to_string().contains("leave out the scheme"));
        assert!("*.example.com".parse::<Host>().unwrap_err().to_string().contains("manager token"));
        for invalid in ["", " ", "im.example.com/api", "a b"] {
            assert!(invalid.parse::<Host>().is_err(), "{invalid}");
        }
    }
}
