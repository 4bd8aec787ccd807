//! Who is connected to the HTTP API. There is always a place for one more: when all are taken, the connection that has been idle for
//! longest makes room.
//!
//! A connection is idle since its last whole request was answered, however many bytes it has sent since. One whose request is being
//! answered is never closed for another.

use slab::Slab;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::Notify;

/// Open connections when nobody says how many.
pub const CONNECTIONS_MAX: usize = 1_024;

/// Who is judged as one: an address, or a /64 of IPv6, which is what a host has.
type Network = u128;

fn network(peer: IpAddr) -> Network {
    match peer.to_canonical() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits() >> 64 << 64,
    }
}

/// The places of a server.
pub struct ConnLimiter {
    capacity: usize,
    conns: Mutex<Slab<ConnEntry>>,
    /// A place was left, or a request was answered.
    changed: Notify,
}

struct ConnEntry {
    network: Network,
    idle_since: Instant,
    busy: bool,
    /// It has shown the manager token, so it is the back end.
    authenticated: bool,
    evicted: bool,
    evict_signal: Arc<Notify>,
}

impl ConnLimiter {
    /// Room for so many connections.
    #[must_use]
    pub fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity: capacity.max(1), conns: Mutex::default(), changed: Notify::new() })
    }

    fn conns(&self) -> MutexGuard<'_, Slab<ConnEntry>> {
        self.conns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds a place for a new connection. Waits only while every single connection is being answered.
    pub async fn acquire(self: &Arc<Self>, peer: IpAddr) -> ConnPermit {
        loop {
            if let Some(permit) = self.try_acquire(peer) {
                return permit;
            }
            // Only the accept loop waits here, so none of its wake-ups is lost.
            self.changed.notified().await;
        }
    }

    fn try_acquire(self: &Arc<Self>, peer: IpAddr) -> Option<ConnPermit> {
        let (mut conns, network) = (self.conns(), network(peer));
        if conns.len() < self.capacity {
            let evict_signal = Arc::new(Notify::new());
            let (idle_since, busy, authenticated, evicted) = (Instant::now(), false, false, false);
            let key = conns.insert(ConnEntry {
                network,
                idle_since,
                busy,
                authenticated,
                evicted,
                evict_signal: evict_signal.clone(),
            });
            return Some(ConnPermit { peer, limiter: self.clone(), key, evict_signal });
        }
        if !conns.iter().any(|(_, conn)| conn.evicted)
            && let Some(key) = self.pick_victim(&conns)
        {
            let conn = &mut conns[key];
            conn.evicted = true;
            conn.evict_signal.notify_one();
        }
        None
    }

    /// Who makes room. Known connections do so only when they left less than a quarter of all places to others. Among those who may have
    /// to go, a network that has more than half of the places gives one of its own.
    fn pick_victim(&self, conns: &Slab<ConnEntry>) -> Option<usize> {
        let unauthenticated = conns.iter().filter(|(_, conn)| !conn.authenticated).count();
        let evict_authenticated = unauthenticated < self.capacity.div_ceil(4);
        let candidates = || conns.iter().filter(|(_, conn)| conn.authenticated == evict_authenticated);
        let majority_network = majority(|| candidates().map(|(_, conn)| conn.network));
        let is_idle = |(_, conn): &(usize, &ConnEntry)| !conn.busy;
        let idle_since = |(_, conn): &(usize, &ConnEntry)| conn.idle_since;
        let from_majority = candidates()
            .filter(|(_, conn)| majority_network == Some(conn.network))
            .filter(is_idle)
            .min_by_key(idle_since);
        let from_candidates = || candidates().filter(is_idle).min_by_key(idle_since);
        let from_all = || conns.iter().filter(is_idle).min_by_key(idle_since);
        from_majority.or_else(from_candidates).or_else(from_all).map(|(key, _)| key)
    }

    /// Returns when nobody is there any more.
    pub async fn wait_until_empty(&self) {
        while !self.conns().is_empty() {
            self.changed.notified().await;
        }
    }
}

/// What more than half of a list is, if anything (Boyer and Moore).
fn majority<I: Iterator<Item = Network>>(networks: impl Fn() -> I) -> Option<Network> {
    let (candidate, _) = networks().fold((None, 0_usize), |(candidate, margin), network| match margin {
        0 => (Some(network), 1),
        _ if candidate == Some(network) => (candidate, margin + 1),
        _ => (candidate, margin - 1),
    });
    let votes = networks().filter(|network| Some(*network) == candidate).count();
    candidate.filter(|_| 2 * votes > networks().count())
}

/// The place of one connection, which is free again when this is dropped.
pub struct ConnPermit {
    /// Where the connection comes from.
    pub peer: IpAddr,
    limiter: Arc<ConnLimiter>,
    key: usize,
    evict_signal: Arc<Notify>,
}

impl ConnPermit {
    fn with_entry<T>(&self, f: impl FnOnce(&mut ConnEntry) -> T) -> T {
        f(&mut self.limiter.conns()[self.key])
    }

    /// The connection has shown the manager token.
    pub fn mark_authenticated(&self) {
        self.with_entry(|conn| conn.authenticated = true);
    }

    /// A whole request has arrived.
    pub fn start_request(&self) {
        self.with_entry(|conn| conn.busy = true);
    }

    /// Its answer is there.
    pub fn finish_request(&self) {
        let was_busy = self.with_entry(|conn| {
            let was_busy = std::mem::take(&mut conn.busy);
            if was_busy {
                conn.idle_since = Instant::now();
            }
            was_busy
        });
        if was_busy {
            self.limiter.changed.notify_one();
        }
    }

    /// Somebody needs what its answer holds: it has to go, unless it has asked for something else meanwhile.
    pub fn evict(&self) {
        self.evict_signal.notify_one();
    }

    /// Returns when the connection must go. A request that came meanwhile is answered, and another connection asked.
    pub async fn wait_for_eviction(&self) {
        loop {
            self.evict_signal.notified().await;
            if self.with_entry(|conn| {
                conn.evicted = !conn.busy;
                conn.evicted
            }) {
                return;
            }
            self.limiter.changed.notify_one();
        }
    }
}

impl Drop for ConnPermit {
    fn drop(&mut self) {
        self.limiter.conns().remove(self.key);
        self.limiter.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    /// A seat that has been idle for so many seconds.
    fn idle_permit(limiter: &Arc<ConnLimiter>, peer: IpAddr, idle_secs: u64) -> ConnPermit {
        let permit = limiter.try_acquire(peer).expect("a free place");
        permit.with_entry(|conn| conn.idle_since = Instant::now().checked_sub(Duration::from_secs(idle_secs)).unwrap());
        permit
    }

    /// Which of the seats makes room for one more.
    fn next_victim(limiter: &Arc<ConnLimiter>, permits: &[ConnPermit]) -> Option<usize> {
        assert!(limiter.try_acquire(B).is_none(), "all are taken");
        let victim = permits.iter().position(|permit| permit.with_entry(|conn| std::mem::take(&mut conn.evicted)));
        for permit in permits {
            // The connection would have heard it.
            let _ = std::pin::pin!(permit.evict_signal.notified()).as_mut().enable();
        }
        victim
    }

    #[test]
    fn longest_idle_connection_is_evicted() {
        let limiter = ConnLimiter::new(4);
        let permits = [(A, 1), (B, 3), (A, 2), (B, 0)].map(|(peer, idle_secs)| idle_permit(&limiter, peer, idle_secs));
        assert_eq!(next_victim(&limiter, &permits), Some(1));
        permits[1].start_request();
        assert_eq!(next_victim(&limiter, &permits), Some(2), "a request is not cut");
        permits[1].finish_request();
        assert_eq!(next_victim(&limiter, &permits), Some(2), "it was busy just now");
        permits.iter().for_each(ConnPermit::start_request);
        assert_eq!(next_victim(&limiter, &permits), None);
    }

    #[test]
    fn network_with_most_connections_is_evicted_first() {
        let limiter = ConnLimiter::new(5);
        let permits =
            [(B, 9), (A, 1), (A, 2), (A, 0), (B, 5)].map(|(peer, idle_secs)| idle_permit(&limiter, peer, idle_secs));
        assert_eq!(next_victim(&limiter, &permits), Some(2), "the address that has most of the places");
        [1, 2, 3].iter().for_each(|n| permits[*n].start_request());
        assert_eq!(next_victim(&limiter, &permits), Some(0), "all that it has is busy");
        assert_eq!(majority(|| [1, 2, 1, 2].into_iter()), None);
        assert_eq!(majority(|| [2, 1, 3, 1, 1].into_iter()), Some(1));
        assert_eq!(majority(std::iter::empty), None);
    }

    #[test]
    fn authenticated_connections_are_evicted_last() {
        let limiter = ConnLimiter::new(8);
        let permits: Vec<ConnPermit> = (0..8).map(|n| idle_permit(&limiter, A, 20 - n)).collect();
        permits[..6].iter().for_each(ConnPermit::mark_authenticated);
        assert_eq!(next_victim(&limiter, &permits), Some(6), "not the back end, which has been idle for longer");
        permits[6].mark_authenticated();
        assert_eq!(next_victim(&limiter, &permits), Some(0), "others need some places too");
    }

    #[test]
    fn ipv6_addresses_are_grouped_by_64_bit_prefix() {
        let ip = |text: &str| network(text.parse().unwrap());
        assert_eq!(ip("2001:db8::1"), ip("2001:db8::ffff:1"));
        assert_ne!(ip("2001:db8::1"), ip("2001:db8:0:1::1"));
        assert_eq!(ip("::ffff:10.0.0.1"), ip("10.0.0.1"));
        assert_ne!(ip("10.0.0.1"), ip("10.0.0.2"));
    }

    #[test]
    fn acquire_waits_only_while_all_connections_are_busy() {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(async {
            let limiter = ConnLimiter::new(1);
            let first = limiter.acquire(A).await;
            first.start_request();
            let second = limiter.acquire(B);
            let first = async {
                tokio::task::yield_now().await;
                first.finish_request();
                first.wait_for_eviction().await;
                drop(first);
            };
            let (second, ()) = tokio::join!(second, first);
            drop(second);
            limiter.wait_until_empty().await;
        });
    }
}
