//! What is judged before anybody's account: which page asks, from where, and how often it has guessed.

use super::limits::{GUESS_WINDOW, GUESSERS_MAX, GUESSES_MAX};
use axum::http::HeaderMap;
use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Instant;
use wukong_util::access::{Host, OF_PROXIES, Origin, UNREADABLE};

fn text<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    headers.get(name).map(|value| value.to_str().unwrap_or(UNREADABLE))
}

/// Whether a browser says that a page other than the console asks. Another port of the same machine is another page.
pub fn is_foreign(headers: &HeaderMap) -> bool {
    // This one is right also behind a proxy that changes `Host`, but browsers send it only over TLS and to their own machine.
    if let Some(site) = text(headers, "sec-fetch-site") {
        return !matches!(site, "same-origin" | "none");
    }
    let Some(origin) = text(headers, "origin") else { return false };
    let host = text(headers, "host").unwrap_or_default();
    let own = ["http", "https"].map(|scheme| Origin::read(&format!("{scheme}://{host}")));
    Origin::read(origin).is_none_or(|origin| !own.contains(&Some(origin)))
}

/// Whether the caller sits at this machine, and calls it by a name that no stranger can point at it.
pub fn is_local(peer: IpAddr, headers: &HeaderMap) -> bool {
    peer.is_loopback()
        && text(headers, "host").and_then(Host::with_port).is_some_and(|(host, _)| host.is_loopback())
        && !OF_PROXIES.iter().any(|name| headers.contains_key(*name))
}

/// Wrong passwords of the current window, by address.
#[derive(Default)]
pub struct Guesses {
    since: Option<Instant>,
    wrong: HashMap<IpAddr, u32>,
}

impl Guesses {
    pub fn may_try(&mut self, peer: IpAddr) -> bool {
        if self.since.is_some_and(|since| since.elapsed() >= GUESS_WINDOW) {
            *self = Self::default();
        }
        // Strangers do not lock out whoever sits at the machine.
        let has_room = peer == Ipv4Addr::LOCALHOST || peer == Ipv6Addr::LOCALHOST || self.wrong.len() < GUESSERS_MAX;
        self.wrong.get(&network(peer)).map_or(has_room, |wrong| *wrong < GUESSES_MAX)
    }

    /// Counts one, and says whether it is the first of this address.
    pub fn failed(&mut self, peer: IpAddr) -> bool {
        self.since.get_or_insert_with(Instant::now);
        *self.wrong.entry(network(peer)).and_modify(|wrong| *wrong += 1).or_insert(1) == 1
    }
}

/// Whoever has one address of IPv6 has its /64.
fn network(peer: IpAddr) -> IpAddr {
    match peer {
        IpAddr::V4(_) => peer,
        IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() >> 64 << 64).into(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_guessers_do_not_lock_out_this_machine() {
        let (mut guesses, stranger) = (Guesses::default(), |n| Ipv4Addr::from_bits(0x0a00_0000 + n as u32).into());
        (0..GUESSERS_MAX).for_each(|n| _ = guesses.failed(stranger(n)));
        assert!(!guesses.may_try(stranger(GUESSERS_MAX)));
        assert!(guesses.may_try(Ipv4Addr::LOCALHOST.into()));
    }
}
