//! Detects the addresses at which other hosts reach this one. A cluster node also notices by its address that its data
//! directory runs on another host.

use crate::PeerOptions;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

/// The peer addresses that show whether the data directory has moved.
#[derive(Clone, Copy)]
pub(crate) struct StartAddrs<'a> {
    /// The address of this process.
    pub current: &'a str,
    /// The address at which the directory has last served, or `None` if it has stored none.
    pub stored: Option<&'a str>,
}

/// Returns the peer address of this process, for the comparison with the `stored` one of the last start. `bound` is the
/// address of the peer port.
///
/// A host name stays the same when its IP address changes, as in a StatefulSet.
pub(crate) async fn current(options: &PeerOptions, stored: Option<&str>, bound: SocketAddr) -> String {
    if let Some(addr) = &options.addr {
        // A copy of a host has a copy of its configuration, but not its IP address.
        let is_foreign = match addr.parse::<SocketAddr>() {
            Ok(addr) => !is_local(addr.ip()).await,
            Err(_) => false,
        };
        return if is_foreign { format!("{addr} (not an address of this host)") } else { addr.clone() };
    }
    // A new default route is no move, as long as the previous address still leads to this process.
    let is_on_bound_port =
        |addr: &SocketAddr| bound.ip().is_unspecified() && addr.port() == bound.port() && !addr.ip().is_loopback();
    match stored.and_then(|addr| addr.parse().ok()).filter(is_on_bound_port) {
        Some(addr) if is_local(addr.ip()).await => addr.to_string(),
        _ => detect(options, bound).await,
    }
}

/// Returns the address at which other nodes most likely reach the peer port `bound`.
pub(crate) async fn detect(options: &PeerOptions, bound: SocketAddr) -> String {
    match options.named_addrs().next().filter(|_| bound.ip().is_unspecified()) {
        Some(seed) => reachable_addr_via(seed, bound).await.to_string(),
        None => reachable_addr(bound).to_string(),
    }
}

/// Returns whether this host has the address `ip`. Sends no packets.
async fn is_local(ip: IpAddr) -> bool {
    let Ok(socket) = tokio::net::UdpSocket::bind((ip, 0)).await else { return false };
    // With `ip_nonlocal_bind`, only the route lookup of `connect` rejects a foreign address.
    socket.connect((ip, 9)).await.is_ok()
}

/// Returns the address at which other hosts can most likely reach a listener bound to `bound`: the LAN address if the
/// listener is bound to all interfaces, and otherwise `bound` itself.
#[must_use]
pub fn reachable_addr(bound: SocketAddr) -> SocketAddr {
    if bound.ip().is_unspecified() { SocketAddr::new(lan_address(), bound.port()) } else { bound }
}

/// Like [`reachable_addr`], but uses the network interface through which this host reaches `seed` (a
/// `host:port` from `--join` or `--peer`). That interface may differ from the interface of the default route.
async fn reachable_addr_via(seed: &str, bound: SocketAddr) -> SocketAddr {
    let resolved = tokio::net::lookup_host(seed).await.into_iter().flatten();
    // Skip loopback addresses. If the seed is on this host, the route to it does not show which interface
    // remote nodes can reach.
    let source = resolved.filter_map(source_ip_for).find(|ip| !ip.is_loopback() && bound.ip().is_unspecified());
    source.map_or_else(|| reachable_addr(bound), |ip| SocketAddr::new(ip, bound.port()))
}

/// Returns the source address of the default route, or 127.0.0.1 if there is no such route.
#[must_use]
pub fn lan_address() -> IpAddr {
    // Any non-local destination works. This one is reserved for documentation (RFC 5737).
    source_ip_for((Ipv4Addr::new(192, 0, 2, 1), 9).into()).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// Returns the source address that the kernel would use to reach `destination`. Sends no packets. Returns `None` if
/// there is no route, or if `destination` is an IPv6 address.
fn source_ip_for(destination: SocketAddr) -> Option<IpAddr> {
    let socket = UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)).ok()?;
    socket.connect(destination).ok()?;
    socket.local_addr().ok().map(|addr| addr.ip())
}
