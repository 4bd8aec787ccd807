//! Connections at the peers' port that have not proved yet that they know the cluster's secret.
//!
//! Anybody who reaches the port may open one, so they are bounded in number, together and by address, in bytes and in time.
//! Nobody is refused for that: the one that has waited longest goes. A node proves itself within a few round trips, and from
//! then on its connection neither counts here nor is closed for others.

use super::stats::{Stats, add};
use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::{Arc, Mutex};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::time::Instant;
use wukong_util::sync::lock;

/// The default time that an accepted connection has to prove that it knows the cluster secret.
pub const AUTH_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes that may arrive before the proof. A node sends less than 1 KiB.
const BYTES_MAX: usize = 16 * 1024;
/// One address may hold this part of the places.
const SHARE: usize = 4;
/// An address is named in the log once in this time.
const TOLD_AGAIN: Duration = Duration::from_secs(60);
/// Addresses named in the log in that time.
const TOLD_MAX: usize = 64;

/// Who waits.
#[derive(Debug)]
pub(super) struct Strangers {
    places: usize,
    timeout: Duration,
    stats: Arc<Stats>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    arrivals: u64,
    /// In the order of their arrival.
    waiting: BTreeMap<u64, Arc<Visit>>,
    told: BTreeMap<IpAddr, Instant>,
}

/// One connection, from when it was accepted to its end.
#[derive(Debug)]
pub(super) struct Visit {
    strangers: Arc<Strangers>,
    number: u64,
    /// Who is judged as one: an IPv4 address, or a /64 of IPv6.
    from: IpAddr,
    until: Instant,
    connection: Mutex<Connection>,
}

#[derive(Debug, Default)]
struct Connection {
    phase: Phase,
    /// Of the task that serves it.
    task: Option<Waker>,
}

#[derive(Debug)]
enum Phase {
    Stranger { arrived: usize },
    Proven,
    Ended,
}

impl Default for Phase {
    fn default() -> Self {
        Self::Stranger { arrived: 0 }
    }
}

/// When it is dropped all who wait are closed, since nobody watches their time any more.
pub(super) struct Ending<'a>(pub &'a Strangers);

impl Drop for Ending<'_> {
    fn drop(&mut self) {
        let waiting = std::mem::take(&mut lock(&self.0.state).waiting);
        waiting.values().for_each(|visit| visit.end());
    }
}

impl Strangers {
    /// Admits at most `places` unauthenticated connections at a time, each for at most `timeout`.
    pub fn new(places: usize, timeout: Duration, stats: Arc<Stats>) -> Arc<Self> {
        Arc::new(Self { places: places.max(1), timeout, stats, state: Mutex::default() })
    }

    /// Takes a new connection in. Ends the one that has waited longest if there is no place left, or no part of the address's own.
    pub fn enter(self: &Arc<Self>, ip: IpAddr, now: Instant) -> Arc<Visit> {
        let from = network(ip);
        let mut state = lock(&self.state);
        let share = self.places.div_ceil(SHARE);
        let own = state.waiting.values().filter(|v| v.from == from);
        let (count, oldest) = own.fold((0, None), |(n, oldest), visit| (n + 1, oldest.or(Some(visit.number))));
        let leaves = match oldest {
            Some(oldest) if count >= share => state.waiting.remove(&oldest),
            _ if state.waiting.len() >= self.places => state.waiting.pop_first().map(|(_, visit)| visit),
            _ => None,
        };
        state.arrivals += 1;
        let visit = Arc::new(Visit {
            strangers: self.clone(),
            number: state.arrivals,
            from,
            until: now + self.timeout,
            connection: Mutex::default(),
        });
        state.waiting.insert(visit.number, visit.clone());
        drop(state);
        if let Some(leaves) = leaves {
            leaves.give_up("others wanted its place");
        }
        visit
    }

    /// Ends those that have had their time. To be called every second or so.
    pub fn expire(&self, now: Instant) {
        loop {
            let mut state = lock(&self.state);
            let Some(overdue) = state.waiting.first_entry().filter(|first| first.get().until <= now) else { return };
            let overdue = overdue.remove();
            drop(state);
            overdue.give_up("it did not prove in time that it knows the cluster's secret");
        }
    }

    /// Whether the log may name this address again.
    fn may_tell(&self, from: IpAddr, now: Instant) -> bool {
        let mut state = lock(&self.state);
        state.told.retain(|_, told| now.duration_since(*told) < TOLD_AGAIN);
        let may = state.told.len() < TOLD_MAX && !state.told.contains_key(&from);
        if may {
            state.told.insert(from, now);
        }
        may
    }
}

impl Visit {
    /// Its node has proved that it knows the secret.
    pub fn prove(&self) {
        lock(&self.strangers.state).waiting.remove(&self.number);
        let mut connection = lock(&self.connection);
        if matches!(connection.phase, Phase::Stranger { .. }) {
            connection.phase = Phase::Proven;
        }
    }

    /// The connection is of no more use.
    pub fn end(&self) {
        lock(&self.strangers.state).waiting.remove(&self.number);
        let mut connection = lock(&self.connection);
        connection.phase = Phase::Ended;
        let task = connection.task.take();
        drop(connection);
        if let Some(task) = task {
            task.wake();
        }
    }

    fn give_up(&self, why: &str) {
        add(&self.strangers.stats.peer_strangers_closed, 1);
        self.tell(why);
        self.end();
    }

    /// Says in the log why there is no link, unless it named the address a short time ago.
    pub fn tell(&self, why: &str) {
        if self.strangers.may_tell(self.from, Instant::now()) {
            tracing::warn!("a connection from {} to the peers' port is no link: {why}", self.from);
        }
    }

    /// Whether the connection is to be closed. Wakes the task when it is.
    pub fn poll_ended(&self, cx: &Context<'_>) -> Poll<()> {
        let mut connection = lock(&self.connection);
        if matches!(connection.phase, Phase::Ended) {
            return Poll::Ready(());
        }
        if !connection.task.as_ref().is_some_and(|task| task.will_wake(cx.waker())) {
            connection.task = Some(cx.waker().clone());
        }
        Poll::Pending
    }

    /// Counts what has arrived. False: it is more than a stranger may send, and the connection ends.
    pub fn took(&self, bytes: usize) -> bool {
        let mut connection = lock(&self.connection);
        let Phase::Stranger { arrived } = &mut connection.phase else { return true };
        *arrived += bytes;
        let fine = *arrived <= BYTES_MAX;
        drop(connection);
        if !fine {
            self.give_up("it sent more than a greeting");
        }
        fine
    }
}

/// A host on IPv6 has a whole /64 to itself.
fn network(ip: IpAddr) -> IpAddr {
    match ip.to_canonical() {
        IpAddr::V6(ip) => IpAddr::V6((ip.to_bits() >> 64 << 64).into()),
        v4 => v4,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ended(visit: &Visit) -> bool {
        visit.poll_ended(&Context::from_waker(Waker::noop())).is_ready()
    }

    fn strangers(places: usize) -> Arc<Strangers> {
        Strangers::new(places, AUTH_TIMEOUT, Arc::default())
    }

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn an_address_beyond_its_share_loses_its_own_oldest() {
        let (strangers, now) = (strangers(8), Instant::now());
        let other = strangers.enter(ip("10.0.0.9"), now);
        let own: Vec<_> = (0..5).map(|_| strangers.enter(ip("10.0.0.1"), now)).collect();
        assert_eq!(own.iter().map(|v| ended(v)).collect::<Vec<_>>(), [true, true, true, false, false]);
        assert!(!ended(&other));
        // Written otherwise it is the same address; one /64 is one host.
        strangers.enter(ip("::ffff:10.0.0.1"), now);
        assert!(ended(&own[3]));
        let six = strangers.enter(ip("2001:db8::1"), now);
        strangers.enter(ip("2001:db8::2"), now);
        assert!(!ended(&six));
        strangers.enter(ip("2001:db8::ffff:0:0:3"), now);
        assert!(ended(&six));
    }

    #[test]
    fn when_all_places_are_taken_the_oldest_goes_and_never_one_that_proved_itself() {
        let (strangers, now) = (strangers(8), Instant::now());
        let from = |n: u8| IpAddr::from([10, 0, 0, n]);
        let node = strangers.enter(from(0), now);
        node.prove();
        let all: Vec<_> = (1..=10).map(|n| strangers.enter(from(n), now)).collect();
        assert_eq!(all.iter().filter(|v| ended(v)).count(), 2);
        assert!(ended(&all[0]) && ended(&all[1]) && !ended(&node));
        assert_eq!(strangers.stats.sample().peer_strangers_closed, 2);
        // Who leaves makes room.
        all[5].end();
        strangers.enter(from(11), now);
        assert!(!ended(&all[2]));
        assert_eq!(lock(&strangers.state).waiting.len(), 8);
    }

    #[test]
    fn time_and_bytes_are_bounded_until_the_proof() {
        let (strangers, now) = (strangers(8), Instant::now());
        let [node, idle, talks] = [1, 2, 3].map(|n| strangers.enter([10, 0, 0, n].into(), now));
        assert!(node.took(BYTES_MAX) && talks.took(BYTES_MAX));
        node.prove();
        assert!(node.took(1) && !talks.took(1));
        assert!(ended(&talks) && !ended(&idle));
        let now = now + AUTH_TIMEOUT / 2;
        let late = strangers.enter([10, 0, 0, 4].into(), now);
        strangers.expire(now);
        assert!(!ended(&idle));
        let now = now + AUTH_TIMEOUT / 2;
        strangers.expire(now);
        assert!(ended(&idle) && !ended(&late) && !ended(&node));
        assert_eq!(lock(&strangers.state).waiting.len(), 1);
        // An end is not undone by a proof that comes too late.
        idle.prove();
        assert!(ended(&idle));
    }

    #[test]
    fn the_log_names_an_address_once_a_minute_and_not_too_many() {
        let (strangers, now) = (strangers(8), Instant::now());
        let from = |n: u8| IpAddr::from([10, 0, 0, n]);
        assert!(strangers.may_tell(from(0), now) && !strangers.may_tell(from(0), now));
        assert_eq!((0..=255).filter(|n| strangers.may_tell(from(*n), now)).count(), TOLD_MAX - 1);
        let now = now + TOLD_AGAIN;
        assert!(strangers.may_tell(from(0), now) && strangers.may_tell(from(255), now));
    }
}
