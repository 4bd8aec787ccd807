//! Determines a client's address from the headers that proxies add to a WebSocket upgrade request or an HTTP request.

use std::net::{IpAddr, SocketAddr};
use wukong_util::access::TrustedProxies;

/// The forwarding headers of a request.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Forwarded {
    /// The comma-separated addresses that the proxies reported. Each proxy appends the address of its own peer.
    hops: String,
    /// The value of `X-Real-Port`, or 0 if the header is missing or invalid.
    port: u16,
}

impl Forwarded {
    /// Reads the forwarding headers of an upgrade request.
    #[must_use]
    pub fn from_request(request: &httparse::Request<'_, '_>) -> Self {
        let headers = || request.headers.iter().map(|header| (header.name, header.value));
        Self::from_headers(headers)
    }

    /// Reads the addresses from all `X-Forwarded-For` headers, or from `X-Real-IP` if there are none. Reads the port
    /// from `X-Real-Port` (wire-protocol 1.4). `headers` returns the name and value of each header.
    #[must_use]
    pub fn from_headers<'a, I: Iterator<Item = (&'a str, &'a [u8])>>(headers: impl Fn() -> I) -> Self {
        let joined_header = |wanted: &str| {
            let lines = headers().filter(|(name, _)| name.eq_ignore_ascii_case(wanted));
            // Keep a value even if it is not valid UTF-8. `client_addr` searches from right to left, so it can still
            // use the addresses to the right of the invalid entry.
            lines.map(|(_, value)| String::from_utf8_lossy(value)).collect::<Vec<_>>().join(",")
        };
        let forwarded = joined_header("x-forwarded-for");
        let hops = if forwarded.trim().is_empty() { joined_header("x-real-ip") } else { forwarded };
        Self { hops, port: joined_header("x-real-port").trim().parse().unwrap_or(0) }
    }

    /// Returns the client's address.
    ///
    /// A client can forge the headers, so an entry is believed only if a trusted proxy added it. The search starts at
    /// `peer`, the remote address of the socket. While the current address is a trusted proxy, the search moves to the
    /// next reported address, from right to left. The result is the first untrusted address. If the search reaches an
    /// invalid entry or runs out of entries first, the result is the last address that it visited.
    #[must_use]
    pub fn client_addr(&self, peer: SocketAddr, proxies: &TrustedProxies) -> SocketAddr {
        let mut client = peer;
        for hop in self.hops.rsplit(',') {
            if !proxies.trusts(client.ip()) {
                break;
            }
            let Some(next) = self.parse_hop(hop.trim()) else { break };
            client = next;
        }
        client
    }

    /// Parses one entry of `hops`. An entry without a port gets the port from `X-Real-Port`.
    fn parse_hop(&self, hop: &str) -> Option<SocketAddr> {
        let unbracketed = hop.strip_prefix('[').and_then(|h| h.strip_suffix(']')).unwrap_or(hop);
        let without_port = unbracketed.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, self.port));
        let address = without_port.or_else(|| hop.parse().ok())?;
        Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn client_addr(headers: &str, peer: &str, proxies: &TrustedProxies) -> String {
        let text = format!("GET / HTTP/1.1\r\n{headers}\r\n");
        let mut header_buf = [httparse::EMPTY_HEADER; 8];
        let mut request = httparse::Request::new(&mut header_buf);
        assert!(request.parse(text.as_bytes()).unwrap().is_complete());
        Forwarded::from_request(&request).client_addr(SocketAddr::new(peer.parse().unwrap(), 7), proxies).to_string()
    }

    #[test]
    fn first_untrusted_hop_is_client_address() {
        let default_proxies = TrustedProxies::default();
        for (headers, peer, expected) in [
            ("", "10.0.0.1", "10.0.0.1:7"),
            ("X-Forwarded-For: 8.8.8.8\r\nX-Real-Port: 99\r\n", "10.0.0.1", "8.8.8.8:99"),
            // An address that the client forged is to the left of the address that the proxy added.
            ("X-Forwarded-For: 1.1.1.1, 8.8.8.8\r\n", "10.0.0.1", "8.8.8.8:0"),
            ("X-Forwarded-For: 1.1.1.1\r\nx-forwarded-for: 8.8.8.8, 10.0.0.2\r\n", "10.0.0.1", "8.8.8.8:0"),
            ("X-Forwarded-For: 1.1.1.1\r\n", "8.8.4.4", "8.8.4.4:7"),
            ("X-Forwarded-For: 10.1.2.3, 10.0.0.2\r\n", "127.0.0.1", "10.1.2.3:0"),
            ("X-Forwarded-For: 8.8.8.8:4567\r\n", "::1", "8.8.8.8:4567"),
            ("X-Forwarded-For: [2001:db8::1]:5, [fd00::2]\r\n", "::1", "[2001:db8::1]:5"),
            // An invalid entry stops the search at the last valid address.
            ("X-Forwarded-For: 1.1.1.1, unknown, 10.0.0.2\r\n", "10.0.0.1", "10.0.0.2:0"),
            ("X-Forwarded-For: 1.1.1.1, \u{fffd}, 10.0.0.2\r\n", "10.0.0.1", "10.0.0.2:0"),
            ("X-Forwarded-For: unknown\r\nX-Real-IP: 1.1.1.1\r\n", "10.0.0.1", "10.0.0.1:7"),
            ("X-Forwarded-For:\r\nX-Real-IP: 2001:db8::1\r\n", "10.0.0.1", "[2001:db8::1]:0"),
            ("X-Real-IP: 2001:db8::1\r\n", "8.8.4.4", "8.8.4.4:7"),
        ] {
            assert_eq!(client_addr(headers, peer, &default_proxies), expected, "{headers:?} from {peer}");
        }
    }

    #[test]
    fn configured_proxies_replace_default_trusted_networks() {
        let configured = TrustedProxies(Some(vec!["203.0.113.0/24".parse().unwrap()]));
        let header = "X-Forwarded-For: 1.1.1.1, 10.0.0.9, 203.0.113.7\r\n";
        assert_eq!(client_addr(header, "203.0.113.1", &configured), "10.0.0.9:0");
        assert_eq!(client_addr(header, "10.0.0.1", &configured), "10.0.0.1:7");
        let no_proxies = TrustedProxies(Some(Vec::new()));
        assert_eq!(client_addr(header, "127.0.0.1", &no_proxies), "127.0.0.1:7");
    }
}
