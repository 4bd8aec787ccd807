//! Computes the addresses that this node advertises to clients (`GET /route`) and to other nodes.
//!
//! Configured addresses are normalized to the form that client SDKs accept. Missing ones are derived from the listen
//! addresses and the host's LAN address.

use super::{ExternalAddrs, ListenAddrs};
use std::net::{Ipv6Addr, SocketAddr};
use wukong_member::address::lan_address;
use wukong_net::cluster::Addresses;
use wukong_util::access::Host;

/// Returns the addresses for `GET /route`.
pub(super) fn client_addresses(external: &ExternalAddrs, listen_addrs: ListenAddrs) -> Addresses {
    let advertised_host = |bound: SocketAddr| match &external.ip {
        Some(ip) => Host::from_address(ip).map_or_else(|| ip.clone(), |host| host.to_string()),
        None if bound.ip().is_unspecified() => Host::Address(lan_address()).to_string(),
        None => Host::Address(bound.ip()).to_string(),
    };
    let tcp = listen_addrs.tcp;
    let ws = listen_addrs.websocket;
    let configured_tcp = |text: &String| host_and_port(text, tcp.port());
    let derived_ws = || format!("ws://{}:{}", advertised_host(ws), ws.port());
    let derived_wss = || listen_addrs.wss.map(|addr| format!("wss://{}:{}", advertised_host(addr), addr.port()));
    Addresses {
        tcp_addr: external
            .tcp_addr
            .as_ref()
            .map_or_else(|| format!("{}:{}", advertised_host(tcp), tcp.port()), configured_tcp),
        ws_addr: external.ws_addr.as_ref().map_or_else(derived_ws, |text| websocket_url("ws", text)),
        wss_addr: external
            .wss_addr
            .as_ref()
            .map(|text| websocket_url("wss", text))
            .or_else(derived_wss)
            .unwrap_or_default(),
        intranet_tcp_addr: external.intranet_tcp_addr.as_ref().map(configured_tcp).unwrap_or_default(),
    }
}

/// Normalizes `text` to `host:port`, using `port` if `text` has no port.
///
/// The client SDKs split the address at its last colon. The address must therefore have a port and no scheme, and an
/// IPv6 address must be in brackets.
fn host_and_port(text: &str, port: u16) -> String {
    let bare = bracket_ipv6(text.split_once("://").map_or(text, |(_, rest)| rest));
    let has_port = Host::parse_with_port(&bare).is_some_and(|(_, port)| port.is_some());
    if has_port { bare } else { format!("{}:{port}", bare.trim_end_matches(':')) }
}

/// Adds the prefix `scheme` to `text` if it has no scheme, and replaces `http` and `https` with `ws` and `wss`.
/// Browsers need a `ws://` or `wss://` URL. Any other scheme is left unchanged.
fn websocket_url(scheme: &str, text: &str) -> String {
    let (scheme, rest) = match text.split_once("://") {
        Some((given_scheme, rest)) if given_scheme.eq_ignore_ascii_case("http") => ("ws", rest),
        Some((given_scheme, rest)) if given_scheme.eq_ignore_ascii_case("https") => ("wss", rest),
        Some((given_scheme, rest)) => (given_scheme, rest),
        None => (scheme, text),
    };
    format!("{scheme}://{}", bracket_ipv6(rest))
}

/// Adds brackets if `text` is a bare IPv6 address.
fn bracket_ipv6(text: &str) -> String {
    text.parse::<Ipv6Addr>().map_or_else(|_| text.to_owned(), |ip| format!("[{ip}]"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen_addrs(tcp: &str, websocket: &str) -> ListenAddrs {
        let parse = |text: &str| text.parse().unwrap();
        ListenAddrs {
            tcp: parse(tcp),
            websocket: parse(websocket),
            http: parse("127.0.0.1:5001"),
            peers: None,
            console: None,
            client_api: None,
            demo: None,
            wss: None,
            tls_tcp: None,
        }
    }

    #[test]
    fn advertised_addresses_default_to_listen_addresses() {
        let derived = client_addresses(&ExternalAddrs::default(), listen_addrs("127.0.0.1:5100", "[::1]:5200"));
        assert_eq!(derived.tcp_addr, "127.0.0.1:5100");
        assert_eq!((derived.ws_addr.as_str(), derived.wss_addr.as_str()), ("ws://[::1]:5200", ""));
        let any = client_addresses(&ExternalAddrs::default(), listen_addrs("0.0.0.0:7", "0.0.0.0:8"));
        assert!(!any.tcp_addr.starts_with("0.0.0.0") && any.tcp_addr.ends_with(":7"), "{}", any.tcp_addr);
    }

    #[test]
    fn external_ip_applies_to_tcp_and_websocket() {
        for (ip, host) in [
            ("im.example.com", "im.example.com"),
            ("203.0.113.9", "203.0.113.9"),
            ("2001:db8::5", "[2001:db8::5]"),
            ("[2001:db8::5]", "[2001:db8::5]"),
            ("http://im.example.com:80/", "im.example.com"),
        ] {
            let external = ExternalAddrs { ip: Some(ip.to_owned()), ..ExternalAddrs::default() };
            let advertised = client_addresses(&external, listen_addrs("0.0.0.0:5100", "0.0.0.0:5200"));
            assert_eq!(advertised.tcp_addr, format!("{host}:5100"));
            assert_eq!(advertised.ws_addr, format!("ws://{host}:5200"));
        }
    }

    #[test]
    fn configured_addresses_are_normalized_for_clients() {
        let advertise = |tcp: &str, ws: &str, wss: &str| {
            let some = |text: &str| Some(text.to_owned());
            let external = ExternalAddrs {
                ip: None,
                tcp_addr: some(tcp),
                ws_addr: some(ws),
                wss_addr: some(wss),
                intranet_tcp_addr: some(tcp),
            };
            let advertised = client_addresses(&external, listen_addrs("0.0.0.0:5100", "0.0.0.0:5200"));
            assert_eq!(advertised.tcp_addr, advertised.intranet_tcp_addr);
            [advertised.tcp_addr, advertised.ws_addr, advertised.wss_addr]
        };
        assert_eq!(
            advertise("im.example:15100", "127.0.0.1:5200", "im.example/ws"),
            ["im.example:15100", "ws://127.0.0.1:5200", "wss://im.example/ws"]
        );
        assert_eq!(
            advertise("tcp://im.example", "http://im.example", "https://im.example:443"),
            ["im.example:5100", "ws://im.example", "wss://im.example:443"]
        );
        assert_eq!(
            advertise("2001:db8::5", "2001:db8::5", "wss://[2001:db8::5]:7/"),
            ["[2001:db8::5]:5100", "ws://[2001:db8::5]", "wss://[2001:db8::5]:7/"]
        );
        assert_eq!(
            advertise("[2001:db8::5]:7", "wss://im.example", "WSS://im.example"),
            ["[2001:db8::5]:7", "wss://im.example", "WSS://im.example"]
        );
    }
}
