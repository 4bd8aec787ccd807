//! What `GET /route` tells clients: what the operator said, in a form that they can use, else the address they can reach most probably.

use super::{External, Listening};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use wukong_net::cluster::Addresses;
use wukong_util::access::Host;

pub(super) fn addresses(external: &External, listening: Listening) -> Addresses {
    let host = |bound: SocketAddr| match &external.ip {
        Some(ip) => Host::of_address(ip).map_or_else(|| ip.clone(), |host| host.to_string()),
        None if bound.ip().is_unspecified() => Host::Address(lan_address()).to_string(),
        None => Host::Address(bound.ip()).to_string(),
    };
    let (tcp, web) = (listening.tcp, listening.websocket);
    let given_tcp = |text: &String| host_and_port(text, tcp.port());
    let derived_web = || format!("ws://{}:{}", host(web), web.port());
    let derived_wss = || listening.wss.map(|at| format!("wss://{}:{}", host(at), at.port()));
    Addresses {
        tcp_addr: external.tcp_addr.as_ref().map_or_else(|| format!("{}:{}", host(tcp), tcp.port()), given_tcp),
        ws_addr: external.ws_addr.as_ref().map_or_else(derived_web, |text| url("ws", text)),
        wss_addr: external.wss_addr.as_ref().map(|text| url("wss", text)).or_else(derived_wss).unwrap_or_default(),
        intranet_tcp_addr: external.intranet_tcp_addr.as_ref().map(given_tcp).unwrap_or_default(),
    }
}

/// Where others of this network reach a socket most probably.
pub(super) fn reachable(bound: SocketAddr) -> SocketAddr {
    if bound.ip().is_unspecified() { SocketAddr::new(lan_address(), bound.port()) } else { bound }
}

/// The same for the network by which this machine reaches the founder, which need not be that of its default route.
pub(super) async fn reachable_beside(founder: &str, bound: SocketAddr) -> SocketAddr {
    let found = tokio::net::lookup_host(founder).await.into_iter().flatten();
    // A founder on this machine tells nothing about the way of the others.
    let source = found.filter_map(source_towards).find(|ip| !ip.is_loopback() && bound.ip().is_unspecified());
    source.map_or_else(|| reachable(bound), |ip| SocketAddr::new(ip, bound.port()))
}

/// The SDKs split it at its last colon: no scheme, an address of IPv6 in brackets, and always a port.
fn host_and_port(text: &str, port: u16) -> String {
    let bare = bracketed(text.split_once("://").map_or(text, |(_, rest)| rest));
    let has_port = Host::with_port(&bare).is_some_and(|(_, port)| port.is_some());
    if has_port { bare } else { format!("{}:{port}", bare.trim_end_matches(':')) }
}

/// Browsers open nothing else than `ws://` and `wss://`.
fn url(scheme: &str, text: &str) -> String {
    let (scheme, rest) = match text.split_once("://") {
        Some((given, rest)) if given.eq_ignore_ascii_case("http") => ("ws", rest),
        Some((given, rest)) if given.eq_ignore_ascii_case("https") => ("wss", rest),
        Some((given, rest)) => (given, rest),
        None => (scheme, text),
    };
    format!("{scheme}://{}", bracketed(rest))
}

/// An address of IPv6 that stands alone, with the brackets that keep it from the port.
fn bracketed(text: &str) -> String {
    text.parse::<Ipv6Addr>().map_or_else(|_| text.to_owned(), |ip| format!("[{ip}]"))
}

/// The address from which packets to the outside would leave.
fn lan_address() -> IpAddr {
    // A documentation address: any that is not local does.
    source_towards((Ipv4Addr::new(192, 0, 2, 1), 9).into()).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// The address from which packets would leave for there. Nothing is sent.
fn source_towards(there: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(there).ok()?;
    socket.local_addr().ok().map(|addr| addr.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listening(tcp: &str, websocket: &str) -> Listening {
        let at = |text: &str| text.parse().unwrap();
        Listening {
            tcp: at(tcp),
            websocket: at(websocket),
            http: at("127.0.0.1:5001"),
            peers: None,
            manager: None,
            demo: None,
            wss: None,
            tls_tcp: None,
        }
    }

    #[test]
    fn what_nobody_said_is_where_the_server_listens() {
        let derived = addresses(&External::default(), listening("127.0.0.1:5100", "[::1]:5200"));
        assert_eq!(derived.tcp_addr, "127.0.0.1:5100");
        assert_eq!((derived.ws_addr.as_str(), derived.wss_addr.as_str()), ("ws://[::1]:5200", ""));
        let any = addresses(&External::default(), listening("0.0.0.0:7", "0.0.0.0:8"));
        assert!(!any.tcp_addr.starts_with("0.0.0.0") && any.tcp_addr.ends_with(":7"), "{}", any.tcp_addr);
    }

    #[test]
    fn one_name_or_address_serves_both_ports() {
        for (ip, host) in [
            ("im.example.com", "im.example.com"),
            ("203.0.113.9", "203.0.113.9"),
            ("2001:db8::5", "[2001:db8::5]"),
            ("[2001:db8::5]", "[2001:db8::5]"),
            ("http://im.example.com:80/", "im.example.com"),
        ] {
            let external = External { ip: Some(ip.to_owned()), ..External::default() };
            let told = addresses(&external, listening("0.0.0.0:5100", "0.0.0.0:5200"));
            assert_eq!(told.tcp_addr, format!("{host}:5100"));
            assert_eq!(told.ws_addr, format!("ws://{host}:5200"));
        }
    }

    #[test]
    fn what_the_operator_said_is_told_in_the_form_that_clients_take() {
        let told = |tcp: &str, ws: &str, wss: &str| {
            let some = |text: &str| Some(text.to_owned());
            let external = External {
                ip: None,
                tcp_addr: some(tcp),
                ws_addr: some(ws),
                wss_addr: some(wss),
                intranet_tcp_addr: some(tcp),
            };
            let told = addresses(&external, listening("0.0.0.0:5100", "0.0.0.0:5200"));
            assert_eq!(told.tcp_addr, told.intranet_tcp_addr);
            [told.tcp_addr, told.ws_addr, told.wss_addr]
        };
        assert_eq!(
            told("im.example:15100", "127.0.0.1:5200", "im.example/ws"),
            ["im.example:15100", "ws://127.0.0.1:5200", "wss://im.example/ws"]
        );
        assert_eq!(
            told("tcp://im.example", "http://im.example", "https://im.example:443"),
            ["im.example:5100", "ws://im.example", "wss://im.example:443"]
        );
        assert_eq!(
            told("2001:db8::5", "2001:db8::5", "wss://[2001:db8::5]:7/"),
            ["[2001:db8::5]:5100", "ws://[2001:db8::5]", "wss://[2001:db8::5]:7/"]
        );
        assert_eq!(
            told("[2001:db8::5]:7", "wss://im.example", "WSS://im.example"),
            ["[2001:db8::5]:7", "wss://im.example", "WSS://im.example"]
        );
    }
}
