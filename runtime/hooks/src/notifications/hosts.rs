//! Decides which Web Push endpoints the server calls.
//!
//! Users supply the endpoints, so they must not reach the operator's network. An endpoint needs a listed host name,
//! HTTPS on port 443, and a public IP address. The resolver checks the very addresses to which the client connects,
//! which defeats DNS rebinding. The client follows no redirects.

use reqwest::Url;
use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use std::fmt;
use std::net::IpAddr;
use std::str::FromStr;
use tonic::codegen::StdError;

/// An entry of `notifications.webPushHosts`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WebPushHost {
    /// A host name on the internet. A leading `*.` matches all subdomains.
    Public(String),
    /// The origin of the operator's own service, which may have any scheme, port and address.
    Trusted(String),
}

/// The error for a malformed [`WebPushHost`].
#[derive(Clone, Copy, Debug, thiserror::Error)]
#[error("expected a host name like ntfy.sh or *.example.com, or the origin of your own service, like http://ntfy:8080")]
pub struct InvalidHost;

impl FromStr for WebPushHost {
    type Err = InvalidHost;

    fn from_str(text: &str) -> Result<Self, InvalidHost> {
        let text = text.to_ascii_lowercase();
        if text.starts_with("http://") || text.starts_with("https://") {
            let url = Url::parse(&text).map_err(|_| InvalidHost)?;
            let origin = url.origin().ascii_serialization();
            let is_origin = url.as_str() == format!("{origin}/") && !origin.contains('*');
            return if is_origin { Ok(Self::Trusted(origin)) } else { Err(InvalidHost) };
        }
        let name = text.strip_prefix("*.").unwrap_or(&text);
        let is_name = Url::parse(&format!("https://{name}")).is_ok_and(|url| url.domain() == Some(name));
        if is_name && !name.contains('*') { Ok(Self::Public(text)) } else { Err(InvalidHost) }
    }
}

impl fmt::Display for WebPushHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (Self::Public(text) | Self::Trusted(text)) = self;
        f.write_str(text)
    }
}

impl WebPushHost {
    pub(super) fn allows(&self, url: &Url) -> bool {
        match self {
            _ if !url.username().is_empty() || url.password().is_some() || !url.has_host() => false,
            Self::Trusted(origin) => url.origin().ascii_serialization() == *origin,
            // An IP address is no domain. It would bypass the resolver.
            Self::Public(pattern) => {
                let matches = |name: &str| pattern.strip_prefix('*').map_or(name == pattern, |end| name.ends_with(end));
                url.scheme() == "https" && url.port().is_none() && url.domain().is_some_and(matches)
            }
        }
    }
}

/// Returns `false` for the special-purpose ranges of RFC 6890, and for IPv6 addresses that can embed them.
fn is_public(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => {
            let is_reserved =
                matches!(ip.octets(), [0 | 224..=255, ..] | [100, 64..=127, ..] | [192, 0, 0, _] | [198, 18 | 19, ..]);
            !(is_reserved || ip.is_private() || ip.is_loopback() || ip.is_link_local() || ip.is_documentation())
        }
        IpAddr::V6(ip) => match ip.segments() {
            // A host without IPv4 reaches the internet through NAT64.
            [0x64, 0xff9b, 0, 0, 0, 0, ..] => is_public(IpAddr::V4((ip.to_bits() as u32).into())),
            [0x2001, 0..=0x1ff | 0xdb8, ..] | [0x2002, ..] => false,
            [first, ..] => (0x2000..0x3fff).contains(&first),
        },
    }
}

/// A resolver that returns only public addresses.
pub(super) struct PublicResolver;

impl Resolve for PublicResolver {
    fn resolve(&self, name: Name) -> Resolving {
        Box::pin(resolve_public(name.as_str().to_owned()))
    }
}

async fn resolve_public(name: String) -> Result<Addrs, StdError> {
    let public = Vec::from_iter(tokio::net::lookup_host((name, 0_u16)).await?.filter(|addr| is_public(addr.ip())));
    if public.is_empty() {
        return Err("the host has no public address; to trust it, list its origin in notifications.webPushHosts".into());
    }
    Ok(Box::new(public.into_iter()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn endpoint_must_match_a_listed_host() {
        let hosts = ["a.org", "*.B.org", "http://10.0.0.1:81"].map(|text| text.parse::<WebPushHost>().unwrap());
        let is_allowed = |url: &str| hosts.iter().any(|host| host.allows(&Url::parse(url).unwrap()));
        assert!(["https://A.org:443/x", "https://x.y.b.org/?t=1", "http://10.0.0.1:81/x"].into_iter().all(is_allowed));
        let others = "http://a.org https://a.org:444 https://x.a.org https://xb.org https://a.org.evil.org \
            https://a.org@evil.org https://u:p@a.org https://evil.org\\.b.org https://evil.org#.b.org \
            https://2130706433 https://[::1] http://10.0.0.1 https://10.0.0.1:81 blob:http://10.0.0.1:81/x";
        assert_eq!(others.split(' ').find(|url| is_allowed(url)), None);
        for text in ["", "*", "*b.org", "127.0.0.1", "a.org:80", "a.org/x", "http://a.org/x", "http://u@a.org"] {
            assert!(text.parse::<WebPushHost>().is_err(), "{text}");
        }
    }

    #[test]
    fn internal_addresses_are_not_public() {
        let internal = "0.0.0.0 10.1.2.3 100.100.100.200 127.0.0.2 169.254.169.254 172.16.0.1 192.0.0.192 192.168.1.1 \
            198.18.0.1 224.0.0.1 255.255.255.255 :: ::1 ::ffff:127.0.0.1 64:ff9b::a00:1 2001::1 2002:7f00:1:: \
            fd00:ec2::254 fe80::1 ff02::1";
        assert_eq!(internal.split(' ').find(|ip| is_public(ip.parse().unwrap())), None);
        assert!(["8.8.8.8", "2001:4860::1", "64:ff9b::808:808"].iter().all(|ip| is_public(ip.parse().unwrap())));
    }
}
