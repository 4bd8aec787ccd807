//! Limits the connections to the peer port that have not yet proved that they know the cluster secret.
//!
//! Any host that can reach the port can open such a connection. This module therefore limits their number (in total and
//! per address), their lifetime, and the bytes that they may send. At a connection limit, the oldest connection is
//! evicted (closed) so that the new one can be accepted. A real node authenticates within a few round trips. After
//! that, its connection does not count against the limits and is never evicted.

use super::stats::{PeerCounters, add};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Instant;
use wukong_util::sync::lock;

/// The default time within which an accepted connection must prove that it knows the cluster secret.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum number of bytes that a connection may send before it authenticates. A real node sends less than 1 KiB.
const PRE_AUTH_BYTES_MAX: usize = 16 * 1024;
/// The connection limit per address is the total limit divided by this number, rounded up.
const PER_ADDRESS_DIVISOR: usize = 4;
/// Connection failures are logged at most once per address in this interval.
const LOG_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum number of addresses that are logged per [`LOG_INTERVAL`].
const LOGGED_ADDRESSES_MAX: usize = 64;
/// The time after a wrong secret in which no other secret from that address is checked. A delay, unlike a block, lets a
/// node connect although a misconfigured node has the same address.
const GUESS_INTERVAL: Duration = Duration::from_millis(50);
/// Maximum number of addresses that are delayed at the same time.
const DELAYED_ADDRESSES_MAX: usize = 1024;

/// Tracks the unauthenticated connections of the peer port and enforces their limits.
#[derive(Debug)]
pub(super) struct UnauthenticatedConns {
    capacity: usize,
    timeout: Duration,
    stats: Arc<PeerCounters>,
    state: Mutex<TrackerState>,
}

#[derive(Debug, Default)]
struct TrackerState {
    last_id: u64,
    /// The unauthenticated connections by id, which is their order of arrival.
    waiting: BTreeMap<u64, Arc<InboundConn>>,
    /// The time of the last log line for each address, for rate limiting.
    logged_at: BTreeMap<IpAddr, Instant>,
    /// The end of the [`GUESS_INTERVAL`] of each address that has recently sent a wrong secret.
    delayed_until: BTreeMap<IpAddr, Instant>,
}

/// The authentication state of one inbound connection, from accept to close.
#[derive(Debug)]
pub(super) struct InboundConn {
    tracker: Arc<UnauthenticatedConns>,
    id: u64,
    /// The key for per-address limits: an IPv4 address or an IPv6 /64 prefix.
    source: IpAddr,
    /// The connection is closed if it has not authenticated by this time.
    deadline: Instant,
    state: Mutex<ConnState>,
}

#[derive(Debug, Default)]
struct ConnState {
    phase: AuthPhase,
    /// Wakes the task that serves the connection when the connection is closed.
    waker: Option<Waker>,
}

#[derive(Debug)]
enum AuthPhase {
    Unauthenticated { received_bytes: usize },
    Authenticated,
    Closed,
}

impl Default for AuthPhase {
    fn default() -> Self {
        Self::Unauthenticated { received_bytes: 0 }
    }
}

/// A guard that closes all unauthenticated connections when the guard is dropped.
///
/// The guard is dropped together with the future that enforces the authentication timeout. Without the guard, the
/// remaining connections would never time out and would stay open.
pub(super) struct CloseAllOnDrop<'a>(pub &'a UnauthenticatedConns);

impl Drop for CloseAllOnDrop<'_> {
    fn drop(&mut self) {
        let waiting = std::mem::take(&mut lock(&self.0.state).waiting);
        waiting.values().for_each(|conn| conn.close());
    }
}

impl UnauthenticatedConns {
    /// Creates a tracker that admits at most `capacity` unauthenticated connections at a time, each for at most
    /// `timeout`.
    pub fn new(capacity: usize, timeout: Duration, stats: Arc<PeerCounters>) -> Arc<Self> {
        Arc::new(Self { capacity: capacity.max(1), timeout, stats, state: Mutex::default() })
    }

    /// Registers a new connection from `ip`.
    ///
    /// If the address is at its own limit, evicts the oldest connection of that address. Otherwise, if the tracker is
    /// full, evicts the oldest connection overall.
    pub fn admit(self: &Arc<Self>, ip: IpAddr, now: Instant) -> Arc<InboundConn> {
        let source = source_network(ip);
        let mut state = lock(&self.state);
        let per_address_max = self.capacity.div_ceil(PER_ADDRESS_DIVISOR);
        let same_source = state.waiting.values().filter(|conn| conn.source == source);
        let (count, oldest) = same_source.fold((0, None), |(n, oldest), conn| (n + 1, oldest.or(Some(conn.id))));
        let evicted = match oldest {
            Some(oldest) if count >= per_address_max => state.waiting.remove(&oldest),
            _ if state.waiting.len() >= self.capacity => state.waiting.pop_first().map(|(_, conn)| conn),
            _ => None,
        };
        state.last_id += 1;
        let conn = Arc::new(InboundConn {
            tracker: self.clone(),
            id: state.last_id,
            source,
            deadline: now + self.timeout,
            state: Mutex::default(),
        });
        state.waiting.insert(conn.id, conn.clone());
        drop(state);
        if let Some(evicted) = evicted {
            evicted.evict("evicted because there are too many unauthenticated connections");
        }
        conn
    }

    /// Closes the connections that have passed their deadline. Must be called about once per second.
    pub fn expire(&self, now: Instant) {
        loop {
            let mut state = lock(&self.state);
            let Some(expired) = state.waiting.first_entry().filter(|first| first.get().deadline <= now) else { return };
            let expired = expired.remove();
            drop(state);
            expired.evict("timed out before authenticating with the cluster secret");
        }
    }

    /// Returns `true` if the rate limit allows a log line for `source`, and counts that line.
    fn should_log(&self, source: IpAddr, now: Instant) -> bool {
        let mut state = lock(&self.state);
        state.logged_at.retain(|_, logged_at| now.duration_since(*logged_at) < LOG_INTERVAL);
        let allowed = state.logged_at.len() < LOGGED_ADDRESSES_MAX && !state.logged_at.contains_key(&source);
        if allowed {
            state.logged_at.insert(source, now);
        }
        allowed
    }
}

impl InboundConn {
    /// Runs `check` as soon as the address may try a secret. `check` returns `None` for a wrong secret. If the
    /// connection is closed during the wait, the result is `None` without a check.
    pub async fn check_secret<T>(&self, check: impl FnOnce() -> Option<T>) -> Option<T> {
        while let Some(until) = self.delayed_until() {
            tokio::time::sleep_until(until).await;
            if matches!(lock(&self.state).phase, AuthPhase::Closed) {
                return None;
            }
        }
        let result = check();
        if result.is_none() {
            let mut state = lock(&self.tracker.state);
            let now = Instant::now();
            state.delayed_until.retain(|_, until| *until > now);
            if state.delayed_until.len() < DELAYED_ADDRESSES_MAX {
                state.delayed_until.insert(self.source, now + GUESS_INTERVAL);
            }
        }
        result
    }

    fn delayed_until(&self) -> Option<Instant> {
        lock(&self.tracker.state).delayed_until.get(&self.source).copied().filter(|until| *until > Instant::now())
    }

    /// Records that the peer has proved that it knows the secret, which lifts the limits. A closed connection stays
    /// closed.
    pub fn mark_authenticated(&self) {
        lock(&self.tracker.state).waiting.remove(&self.id);
        let mut state = lock(&self.state);
        if matches!(state.phase, AuthPhase::Unauthenticated { .. }) {
            state.phase = AuthPhase::Authenticated;
        }
    }

    /// Marks the connection as closed and wakes the task that serves it.
    pub fn close(&self) {
        lock(&self.tracker.state).waiting.remove(&self.id);
        let mut state = lock(&self.state);
        state.phase = AuthPhase::Closed;
        let waker = state.waker.take();
        drop(state);
        if let Some(waker) = waker {
            waker.wake();
        }
    }

    fn evict(&self, reason: &str) {
        add(&self.tracker.stats.peer_unauthenticated_closed, 1);
        self.log_failure(reason);
        self.close();
    }

    /// Logs why the connection failed, for example in its handshake. Rate-limited per address.
    pub fn log_failure(&self, reason: &str) {
        if self.tracker.should_log(self.source, Instant::now()) {
            tracing::warn!(source = %self.source, %reason, "connection to the peer port failed");
        }
    }

    /// Returns `Ready` if the connection must be closed. Otherwise registers the task, so that [`Self::close`] wakes
    /// it.
    pub fn poll_closed(&self, cx: &Context<'_>) -> Poll<()> {
        let mut state = lock(&self.state);
        if matches!(state.phase, AuthPhase::Closed) {
            return Poll::Ready(());
        }
        if !state.waker.as_ref().is_some_and(|waker| waker.will_wake(cx.waker())) {
            state.waker = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Counts received bytes. Closes the connection and returns `false` if it is unauthenticated and has exceeded
    /// [`PRE_AUTH_BYTES_MAX`].
    pub fn on_bytes_received(&self, bytes: usize) -> bool {
        let mut state = lock(&self.state);
        let AuthPhase::Unauthenticated { received_bytes } = &mut state.phase else { return true };
        *received_bytes += bytes;
        let within_limit = *received_bytes <= PRE_AUTH_BYTES_MAX;
        drop(state);
        if !within_limit {
            self.evict("sent too much data before authenticating");
        }
        within_limit
    }
}

/// Returns the key for per-address limits. IPv6 addresses are reduced to their /64 prefix, because one host typically
/// controls a whole /64.
fn source_network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn is_closed(conn: &InboundConn) -> bool {
        conn.poll_closed(&Context::from_waker(Waker::noop())).is_ready()
    }

    fn new_tracker(capacity: usize) -> Arc<UnauthenticatedConns> {
        UnauthenticatedConns::new(capacity, AUTH_TIMEOUT, Arc::default())
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn address_over_its_limit_evicts_its_own_oldest_connection() {
        let (tracker, now) = (new_tracker(8), Instant::now());
        let other = tracker.admit(ip("10.0.0.9"), now);
        let same_source: Vec<_> = (0..5).map(|_| tracker.admit(ip("10.0.0.1"), now)).collect();
        assert_eq!(
            same_source.iter().map(|conn| is_closed(conn)).collect::<Vec<_>>(),
            [true, true, true, false, false]
        );
        assert!(!is_closed(&other));
        // An IPv4-mapped IPv6 address counts as the IPv4 address, and a /64 prefix counts as one address.
        tracker.admit(ip("::ffff:10.0.0.1"), now);
        assert!(is_closed(&same_source[3]));
        let ipv6 = tracker.admit(ip("2001:db8::1"), now);
        tracker.admit(ip("2001:db8::2"), now);
        assert!(!is_closed(&ipv6));
        tracker.admit(ip("2001:db8::ffff:0:0:3"), now);
        assert!(is_closed(&ipv6));
    }

    #[test]
    fn oldest_unauthenticated_connection_is_evicted_at_capacity() {
        let (tracker, now) = (new_tracker(8), Instant::now());
        let host = |n: u8| IpAddr::from([10, 0, 0, n]);
        let node = tracker.admit(host(0), now);
        node.mark_authenticated();
        let conns: Vec<_> = (1..=10).map(|n| tracker.admit(host(n), now)).collect();
        assert_eq!(conns.iter().filter(|conn| is_closed(conn)).count(), 2);
        assert!(is_closed(&conns[0]) && is_closed(&conns[1]) && !is_closed(&node));
        assert_eq!(tracker.stats.snapshot().peer_unauthenticated_closed, 2);
        // Closing a connection frees capacity.
        conns[5].close();
        tracker.admit(host(11), now);
        assert!(!is_closed(&conns[2]));
        assert_eq!(lock(&tracker.state).waiting.len(), 8);
    }

    #[test]
    fn time_and_bytes_are_limited_until_authentication() {
        let (tracker, now) = (new_tracker(8), Instant::now());
        let [node, idle, sender] = [1, 2, 3].map(|n| tracker.admit([10, 0, 0, n].into(), now));
        assert!(node.on_bytes_received(PRE_AUTH_BYTES_MAX) && sender.on_bytes_received(PRE_AUTH_BYTES_MAX));
        node.mark_authenticated();
        assert!(node.on_bytes_received(1) && !sender.on_bytes_received(1));
        assert!(is_closed(&sender) && !is_closed(&idle));
        let now = now + AUTH_TIMEOUT / 2;
        let late = tracker.admit([10, 0, 0, 4].into(), now);
        tracker.expire(now);
        assert!(!is_closed(&idle));
        let now = now + AUTH_TIMEOUT / 2;
        tracker.expire(now);
        assert!(is_closed(&idle) && !is_closed(&late) && !is_closed(&node));
        assert_eq!(lock(&tracker.state).waiting.len(), 1);
        // A late authentication does not reopen a closed connection.
        idle.mark_authenticated();
        assert!(is_closed(&idle));
    }

    #[test]
    #[cfg(not(madsim))]
    fn wrong_secret_delays_next_check_of_its_address_only() {
        tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
            let (tracker, start) = (new_tracker(8), Instant::now());
            let [wrong, next, other] = [1, 1, 2].map(|n| tracker.admit([10, 0, 0, n].into(), start));
            assert_eq!(wrong.check_secret(|| None::<()>).await, None);
            assert_eq!(other.delayed_until(), None);
            assert!(next.check_secret(|| Some(Instant::now())).await >= Some(start + GUESS_INTERVAL));
            assert_eq!(next.delayed_until(), None);
        });
    }

    #[test]
    fn logging_is_rate_limited_per_address_and_in_total() {
        let (tracker, now) = (new_tracker(8), Instant::now());
        let host = |n: u8| IpAddr::from([10, 0, 0, n]);
        assert!(tracker.should_log(host(0), now) && !tracker.should_log(host(0), now));
        assert_eq!((0..=255).filter(|n| tracker.should_log(host(*n), now)).count(), LOGGED_ADDRESSES_MAX - 1);
        let now = now + LOG_INTERVAL;
        assert!(tracker.should_log(host(0), now) && tracker.should_log(host(255), now));
    }
}
