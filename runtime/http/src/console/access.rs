//! The checks that the web console makes before it authenticates an account: the origin of the request, whether the
//! client is local, and the rate limit on failed logins.

use super::limits::{FAILED_LOGIN_ADDRS_MAX, FAILED_LOGIN_WINDOW, FAILED_LOGINS_MAX};
use axum::http::HeaderMap;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;
use wukong_util::access::{Host, INVALID_HEADER, Origin, PROXY_HEADERS};

fn header_text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or(INVALID_HEADER))
}

/// Returns `true` if the browser's headers show that a page other than the console made the request. Another port on
/// the same host counts as another origin.
pub fn is_cross_origin(headers: &HeaderMap) -> bool {
    // `Sec-Fetch-Site` is correct even behind a proxy that rewrites `Host`, but browsers send it only over TLS or to
    // localhost.
    if let Some(site) = header_text(headers, "sec-fetch-site") {
        return !matches!(site, "same-origin" | "none");
    }
    let Some(origin) = header_text(headers, "origin") else { return false };
    let host = header_text(headers, "host").unwrap_or_default();
    let own_origins = ["http", "https"].map(|scheme| Origin::parse(&format!("{scheme}://{host}")));
    Origin::parse(origin).is_none_or(|origin| !own_origins.contains(&Some(origin)))
}

/// Returns `true` if the client connects directly from this host, without a proxy.
///
/// The `Host` header must also be a loopback name or address, which protects against DNS rebinding.
pub fn is_local(peer: IpAddr, headers: &HeaderMap) -> bool {
    peer.is_loopback()
        && header_text(headers, "host").and_then(Host::parse_with_port).is_some_and(|(host, _)| host.is_loopback())
        && !PROXY_HEADERS.iter().any(|name| headers.contains_key(*name))
}

/// Limits failed logins per client address within a fixed time window.
#[derive(Default)]
pub struct LoginLimiter {
    /// The time of the first failure in the current window. `None` if there has been no failure.
    window_start: Option<Instant>,
    /// The number of failures in the current window, by [`rate_limit_key`].
    failures: HashMap<IpAddr, u32>,
}

impl LoginLimiter {
    /// Returns `true` if `peer` may try to log in. Starts a new window if the current one has ended.
    pub fn allows_attempt(&mut self, peer: IpAddr) -> bool {
        if self.window_start.is_some_and(|window_start| window_start.elapsed() >= FAILED_LOGIN_WINDOW) {
            *self = Self::default();
        }
        // When `failures` is full, addresses that are not in it are rejected. Localhost is exempt, so that remote
        // clients cannot lock out a local user by filling the map.
        let has_capacity =
            peer == Ipv4Addr::LOCALHOST || peer == Ipv6Addr::LOCALHOST || self.failures.len() < FAILED_LOGIN_ADDRS_MAX;
        self.failures.get(&rate_limit_key(peer)).map_or(has_capacity, |count| *count < FAILED_LOGINS_MAX)
    }

    /// Counts a failed login. Returns `true` if it is the first one from this address in the current window.
    pub fn record_failure(&mut self, peer: IpAddr) -> bool {
        self.window_start.get_or_insert_with(Instant::now);
        *self.failures.entry(rate_limit_key(peer)).and_modify(|count| *count += 1).or_insert(1) == 1
    }
}

/// Returns the address under which failures are counted. IPv6 addresses are grouped by /64, because one client usually
/// controls the whole prefix.
fn rate_limit_key(peer: IpAddr) -> IpAddr {
    match peer {
        IpAddr::V4(_) => peer,
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn full_login_limiter_does_not_lock_out_localhost() {
        let (mut limiter, remote_addr) =
            (LoginLimiter::default(), |n| Ipv4Addr::from_bits(0x0a00_0000 + n as u32).into());
        (0..FAILED_LOGIN_ADDRS_MAX).for_each(|n| _ = limiter.record_failure(remote_addr(n)));
        assert!(!limiter.allows_attempt(remote_addr(FAILED_LOGIN_ADDRS_MAX)));
        assert!(limiter.allows_attempt(Ipv4Addr::LOCALHOST.into()));
    }
}
