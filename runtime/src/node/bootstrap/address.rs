//! Determines the address by which a cluster node notices that its data directory runs on another host.

use crate::node::{PeerOptions, advertise};
use std::net::{IpAddr, SocketAddr, UdpSocket};

/// The peer addresses that show whether the data directory has moved.
#[derive(Clone, Copy)]
pub(super) struct StartAddrs<'a> {
    /// The address of this process.
    pub current: &'a str,
    /// The address at which the directory has last served, or `None` if it has stored none.
    pub stored: Option<&'a str>,
}

/// Returns the peer address of this process, for the comparison with the `stored` one of the last start. `bound` is the
/// address of the peer port.
///
/// A host name stays the same when its IP address changes, as in a StatefulSet.
pub(super) async fn current(options: &PeerOptions, stored: Option<&str>, bound: SocketAddr) -> String {
    if let Some(addr) = &options.addr {
        // A copy of a host has a copy of its configuration, but not its IP address.
        let is_foreign = addr.parse::<SocketAddr>().is_ok_and(|addr| !is_local(addr.ip()));
        return if is_foreign { format!("{addr} (not an address of this host)") } else { addr.clone() };
    }
    // A new default route is no move, as long as the previous address still leads to this process.
    let is_still_served = |addr: &SocketAddr| {
        bound.ip().is_unspecified() && addr.port() == bound.port() && !addr.ip().is_loopback() && is_local(addr.ip())
    };
    match stored.and_then(|addr| addr.parse().ok()).filter(is_still_served) {
        Some(addr) => addr.to_string(),
        None => detect(options, bound).await,
    }
}

/// Returns the address at which other nodes most likely reach the peer port `bound`.
pub(super) async fn detect(options: &PeerOptions, bound: SocketAddr) -> String {
    match options.named_addrs().next().filter(|_| bound.ip().is_unspecified()) {
        Some(seed) => advertise::reachable_addr_via(seed, bound).await.to_string(),
        None => advertise::reachable_addr(bound).to_string(),
    }
}

/// Returns whether this host has the address `ip`. Sends no packets.
fn is_local(ip: IpAddr) -> bool {
    // With `ip_nonlocal_bind`, only the route lookup of `connect` rejects a foreign address.
    UdpSocket::bind((ip, 0)).and_then(|socket| socket.connect((ip, 9))).is_ok()
}
