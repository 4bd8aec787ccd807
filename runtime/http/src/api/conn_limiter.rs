//! Limits the number of HTTP connections. At the limit, an idle connection is evicted (closed) to admit the new one.
//! Normally, the connection that has been idle the longest is chosen.
//!
//! A connection is *busy* from the arrival of a complete request until its response is ready, and *idle* at all other
//! times. A busy connection is never evicted. Idle time counts from the last response, or from the time of the accept
//! if there has been no response. A partial request does not reset the idle time.

use super::client::limits::USER_CONNECTIONS_SOFT_MAX;
use crate::auth::ManagerClient;
use slab::Slab;
use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::Notify;
use wukong_proto::Text;

/// The default maximum number of open HTTP connections.
pub const CONNECTIONS_MAX: usize = 1_024;

/// The key by which connections are grouped for eviction: an IPv4 address, or an IPv6 /64 prefix. The prefix is used
/// because one host usually controls a whole /64.
type Network = u128;

fn network(peer: IpAddr) -> Network {
    match peer.to_canonical() {
        IpAddr::V4(ip) => ip.to_ipv6_mapped().to_bits(),
        IpAddr::V6(ip) => ip.to_bits() >> 64 << 64,
    }
}

/// Tracks the open connections of one HTTP server and enforces the connection limit.
pub struct ConnLimiter {
    capacity: usize,
    conns: Mutex<Slab<ConnEntry>>,
    /// Notified when a connection closes, finishes a request, or ignores an eviction signal because it has become busy.
    changed: Notify,
}

struct ConnEntry {
    network: Network,
    idle_since: Instant,
    /// Whether a complete request is being handled.
    busy: bool,
    /// Whether the connection has presented valid credentials: the manager token (the secret of the HTTP API), or a
    /// console login.
    authenticated: bool,
    /// The user of the latest request to the client API. `None` before that, and on other ports.
    user: Option<Text>,
    /// Whether the connection has been selected for eviction.
    evicted: bool,
    evict_signal: Arc<Notify>,
}

impl ConnLimiter {
    /// Creates a limiter for `capacity` connections (at least 1).
    #[must_use]
    pub fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity: capacity.max(1), conns: Mutex::default(), changed: Notify::new() })
    }

    fn conns(&self) -> MutexGuard<'_, Slab<ConnEntry>> {
        self.conns.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Acquires a permit for a new connection, evicting an idle connection if necessary. If all connections are busy,
    /// waits until one becomes idle.
    pub async fn acquire(self: &Arc<Self>, peer: IpAddr) -> ConnPermit {
        loop {
            if let Some(permit) = self.try_acquire(peer) {
                return permit;
            }
            // The accept loop is the only waiter, so `notify_one` cannot lose a wakeup.
            self.changed.notified().await;
        }
    }

    /// Returns a permit if one is free. Otherwise starts an eviction, unless one is in progress, and returns `None`.
    fn try_acquire(self: &Arc<Self>, peer: IpAddr) -> Option<ConnPermit> {
        let mut conns = self.conns();
        let network = network(peer);
        if conns.len() < self.capacity {
            let evict_signal = Arc::new(Notify::new());
            let idle_since = Instant::now();
            let busy = false;
            let authenticated = false;
            let evicted = false;
            let key = conns.insert(ConnEntry {
                network,
                idle_since,
                busy,
                authenticated,
                user: None,
                evicted,
                evict_signal: evict_signal.clone(),
            });
            return Some(ConnPermit {
                peer,
                manager_client: ManagerClient::default(),
                limiter: self.clone(),
                key,
                evict_signal,
            });
        }
        if !conns.iter().any(|(_, conn)| conn.evicted)
            && let Some(key) = pick_excess_conn(&conns).or_else(|| self.pick_victim(&conns))
        {
            let conn = &mut conns[key];
            conn.evicted = true;
            conn.evict_signal.notify_one();
        }
        None
    }

    /// Selects the *victim*, the idle connection to evict, and returns its key. Returns `None` if all connections are
    /// busy.
    ///
    /// Normally, the candidates are the unauthenticated connections. If these use less than a quarter of the capacity,
    /// the candidates are the authenticated connections instead, so that new clients can still connect and
    /// authenticate.
    ///
    /// The victim is the connection that has been idle the longest in the first of these groups that contains an idle
    /// connection:
    ///
    /// 1. The candidates from a network that has more than half of the candidates.
    /// 2. All candidates.
    /// 3. All connections.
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

    /// Waits until all connections are closed.
    pub async fn wait_until_empty(&self) {
        while !self.conns().is_empty() {
            self.changed.notified().await;
        }
    }
}

/// Returns the key of the longest-idle connection among the users who have more than [`USER_CONNECTIONS_SOFT_MAX`].
fn pick_excess_conn(conns: &Slab<ConnEntry>) -> Option<usize> {
    let mut counts = HashMap::<&str, usize>::new();
    for user in conns.iter().filter_map(|(_, conn)| conn.user.as_deref()) {
        *counts.entry(user).or_default() += 1;
    }
    let is_excess =
        |conn: &ConnEntry| conn.user.as_deref().is_some_and(|user| counts[user] > USER_CONNECTIONS_SOFT_MAX);
    conns
        .iter()
        .filter(|(_, conn)| !conn.busy && is_excess(conn))
        .min_by_key(|(_, conn)| conn.idle_since)
        .map(|(key, _)| key)
}

/// Returns the network that makes up more than half of `networks`, if any (Boyer-Moore majority vote).
fn majority<I: Iterator<Item = Network>>(networks: impl Fn() -> I) -> Option<Network> {
    let (candidate, _) = networks().fold((None, 0_usize), |(candidate, margin), network| match margin {
        0 => (Some(network), 1),
        _ if candidate == Some(network) => (candidate, margin + 1),
        _ => (candidate, margin - 1),
    });
    let votes = networks().filter(|network| Some(*network) == candidate).count();
    candidate.filter(|_| 2 * votes > networks().count())
}

/// The permit of one open connection. Dropping it frees capacity for another connection.
pub struct ConnPermit {
    /// The client's IP address.
    pub peer: IpAddr,
    /// The client that may keep using the manager token on this connection while its address is throttled.
    pub manager_client: ManagerClient,
    limiter: Arc<ConnLimiter>,
    key: usize,
    evict_signal: Arc<Notify>,
}

impl ConnPermit {
    fn with_entry<T>(&self, f: impl FnOnce(&mut ConnEntry) -> T) -> T {
        f(&mut self.limiter.conns()[self.key])
    }

    /// Records that the connection has presented valid credentials. This protects it from eviction in most cases.
    pub fn mark_authenticated(&self) {
        self.with_entry(|conn| conn.authenticated = true);
    }

    /// Records that the connection has presented the valid credentials of the user `uid`.
    pub fn mark_user(&self, uid: &Text) {
        self.with_entry(|conn| {
            conn.authenticated = true;
            conn.user = Some(uid.clone());
        });
    }

    /// Marks the connection as busy. Called after a complete request, including its body, has been received.
    pub fn start_request(&self) {
        self.with_entry(|conn| conn.busy = true);
    }

    /// Marks the connection as idle. Called when the response is ready.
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

    /// Asks the connection to close. This is used to free the memory of a large response that the client reads too
    /// slowly. The connection ignores the signal if it is already handling another request.
    pub fn evict(&self) {
        self.evict_signal.notify_one();
    }

    /// Waits until the connection is evicted. If the connection is busy when the signal arrives, it stays open and the
    /// limiter selects another victim.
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

    /// Returns a permit whose connection has been idle for `idle_secs` seconds.
    fn idle_permit(limiter: &Arc<ConnLimiter>, peer: IpAddr, idle_secs: u64) -> ConnPermit {
        let permit = limiter.try_acquire(peer).expect("the limiter should have free capacity");
        permit.with_entry(|conn| conn.idle_since = Instant::now().checked_sub(Duration::from_secs(idle_secs)).unwrap());
        permit
    }

    /// Returns the index of the permit that a new connection would evict, and cancels that eviction.
    fn next_victim(limiter: &Arc<ConnLimiter>, permits: &[ConnPermit]) -> Option<usize> {
        assert!(limiter.try_acquire(B).is_none(), "the limiter should be full");
        let victim = permits.iter().position(|permit| permit.with_entry(|conn| std::mem::take(&mut conn.evicted)));
        for permit in permits {
            // Consume the eviction signal, as the connection task would.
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
        assert_eq!(next_victim(&limiter, &permits), Some(2), "a busy connection must not be evicted");
        permits[1].finish_request();
        assert_eq!(next_victim(&limiter, &permits), Some(2), "finishing a request should reset the idle time");
        permits.iter().for_each(ConnPermit::start_request);
        assert_eq!(next_victim(&limiter, &permits), None);
    }

    #[test]
    fn network_with_most_connections_is_evicted_first() {
        let limiter = ConnLimiter::new(5);
        let permits =
            [(B, 9), (A, 1), (A, 2), (A, 0), (B, 5)].map(|(peer, idle_secs)| idle_permit(&limiter, peer, idle_secs));
        assert_eq!(next_victim(&limiter, &permits), Some(2), "the victim should come from the majority network");
        [1, 2, 3].iter().for_each(|n| permits[*n].start_request());
        assert_eq!(next_victim(&limiter, &permits), Some(0), "all connections of the majority network are busy");
        assert_eq!(majority(|| [1, 2, 1, 2].into_iter()), None);
        assert_eq!(majority(|| [2, 1, 3, 1, 1].into_iter()), Some(1));
        assert_eq!(majority(std::iter::empty), None);
    }

    #[test]
    fn authenticated_connections_are_evicted_last() {
        let limiter = ConnLimiter::new(8);
        let permits: Vec<ConnPermit> = (0..8).map(|n| idle_permit(&limiter, A, 20 - n)).collect();
        permits[..6].iter().for_each(ConnPermit::mark_authenticated);
        assert_eq!(next_victim(&limiter, &permits), Some(6), "unauthenticated connections should be evicted first");
        permits[6].mark_authenticated();
        assert_eq!(
            next_victim(&limiter, &permits),
            Some(0),
            "a quarter of the capacity should be reserved for unauthenticated connections"
        );
    }

    #[test]
    fn user_with_too_many_connections_is_evicted_first() {
        let count = USER_CONNECTIONS_SOFT_MAX + 2;
        let limiter = ConnLimiter::new(count);
        let permits: Vec<_> = (0..count).map(|n| idle_permit(&limiter, A, (count - n) as u64)).collect();
        permits.iter().for_each(|permit| permit.mark_user(&"eve".into()));
        permits[0].mark_user(&"ann".into());
        assert_eq!(next_victim(&limiter, &permits), Some(1));
        permits[1].mark_user(&"ann".into());
        assert_eq!(next_victim(&limiter, &permits), Some(0));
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
