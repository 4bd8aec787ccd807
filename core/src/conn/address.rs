//! What one network address may do: how fast it connects, how many of its connections have not logged in yet, and how fast it may be
//! wrong (docs/architecture.md, "Before the login").

use crate::config::AddressLimits;
use crate::limits;
use crate::map::{Map, hasher};
use crate::time::Instant;
use alloc::collections::VecDeque;
use core::time::Duration;

pub use wukong_base::network::Network;

/// It opens connections too fast.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct TooFast;

#[derive(Clone, Copy, Debug)]
struct Known {
    /// Until then the connections it opened are spread at the rate it is allowed; the burst is how far that may lie ahead.
    paid_until: Instant,
    /// The same of its wrong logins.
    wrong_until: Instant,
    unauthenticated: u32,
}

impl Known {
    /// It would be judged the same if nothing were known of it.
    fn says_nothing(self, now: Instant) -> bool {
        self.unauthenticated == 0 && self.paid_until <= now && self.wrong_until <= now
    }
}

/// The addresses that were seen lately.
#[derive(Clone, Debug)]
pub(super) struct Addresses {
    limits: AddressLimits,
    /// Between two wrong logins of an address at this shard.
    wrong_every: Duration,
    known: Map<Network, Known>,
    /// The keys of `known`, each once: the next to be looked at whether it can be forgotten comes first.
    rounds: VecDeque<Network>,
}

/// Addresses looked at for each connection: more than one, so that the table shrinks faster than it grows.
const LOOKS: usize = 4;

impl Addresses {
    /// `shards`: connections of an address spread over so many.
    pub fn new(limits: AddressLimits, shards: u8, hash_seed: u64) -> Self {
        let wrong_every = limits::WRONG_LOGIN_EVERY * u32::from(shards.max(1));
        Self { limits, wrong_every, known: Map::with_hasher(hasher(hash_seed)), rounds: VecDeque::new() }
    }

    /// If these are other limits, every address begins with a whole burst.
    pub fn set_limits(&mut self, now: Instant, limits: AddressLimits) {
        if core::mem::replace(&mut self.limits, limits) != limits {
            for network in &self.rounds {
                self.known.entry(*network).and_modify(|known| known.paid_until = now);
            }
        }
    }

    /// Whether one more connection of it that has not logged in is one too many.
    pub fn is_full(&self, network: Network) -> bool {
        let max = self.limits.unauthenticated;
        max > 0 && self.known.get(&network).is_some_and(|k| k.unauthenticated >= max)
    }

    /// Counts a connection as one that has not logged in, until [`Self::settled`]. None: it is not counted, because the table
    /// is full of addresses that cannot be forgotten yet; the limits of the whole shard still hold.
    pub fn connect(&mut self, now: Instant, network: Network) -> Result<Option<Network>, TooFast> {
        self.forget_some(now);
        let fresh = Known { paid_until: now, wrong_until: now, unauthenticated: 0 };
        let seen = self.known.get(&network).copied();
        let mut known = seen.unwrap_or(fresh);
        let AddressLimits { connects_per_second, connect_burst, .. } = self.limits;
        if connects_per_second > 0 {
            let each = Duration::from_secs(1) / connects_per_second;
            let paid_until = known.paid_until.max(now);
            if paid_until.since(now) > each * connect_burst.saturating_sub(1) {
                return Err(TooFast);
            }
            known.paid_until = paid_until + each;
        }
        known.unauthenticated += 1;
        if seen.is_none() {
            if self.known.len() >= limits::ADDRESSES_MAX {
                return Ok(None);
            }
            self.rounds.push_back(network);
        }
        self.known.insert(network, known);
        Ok(Some(network))
    }

    /// One of its logins was wrong: how long the answer has to wait.
    pub fn wrong_login(&mut self, now: Instant, network: Network) -> Duration {
        let Some(known) = self.known.get_mut(&network) else { return Duration::ZERO };
        let (ahead, wait) = (limits::WRONG_LOGIN_AHEAD, limits::WRONG_LOGIN_WAIT);
        let before = known.wrong_until.max(now);
        // Whoever goes on for hours is forgiven as soon as others.
        known.wrong_until = (before + self.wrong_every).min(now + ahead + wait);
        before.since(now).saturating_sub(ahead)
    }

    /// A connection that was counted has logged in, or is gone.
    pub fn settled(&mut self, network: Network) {
        if let Some(known) = self.known.get_mut(&network) {
            known.unauthenticated -= 1;
        }
    }

    /// Connections that are counted as such, of all addresses.
    #[expect(clippy::disallowed_methods, reason = "a sum has no order")]
    pub fn unauthenticated(&self) -> usize {
        self.known.values().map(|k| k.unauthenticated as usize).sum()
    }

    fn forget_some(&mut self, now: Instant) {
        for _ in 0..LOOKS.min(self.rounds.len()) {
            let Some(network) = self.rounds.pop_front() else { return };
            if self.known.get(&network).is_some_and(|k| k.says_nothing(now)) {
                self.known.remove(&network);
            } else {
                self.rounds.push_back(network);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use alloc::vec::Vec;
    use core::net::IpAddr;

    const LIMITS: AddressLimits = AddressLimits { connects_per_second: 10, connect_burst: 3, unauthenticated: 0 };

    fn at(ms: u64) -> Instant {
        Instant(ms * 1_000_000)
    }

    fn ip(text: &str) -> Network {
        Network::of(text.parse().unwrap())
    }

    #[test]
    fn a_burst_then_the_rate() {
        let mut a = Addresses::new(LIMITS, 1, 1);
        let mut tries = |ms, count| (0..count).filter(|_| a.connect(at(ms), ip("10.0.0.1")).is_ok()).count();
        assert_eq!(tries(1_000, 5), 3);
        assert_eq!(tries(1_050, 5), 0);
        assert_eq!(tries(1_100, 5), 1);
        assert_eq!(tries(1_250, 5), 1);
        assert_eq!(tries(9_000, 5), 3, "a pause gives the burst again, no more");
        assert_eq!(a.connect(at(9_000), ip("10.0.0.1")), Err(TooFast));
        assert!(a.connect(at(9_000), ip("10.0.0.2")).is_ok(), "another address has limits of its own");
    }

    #[test]
    fn what_has_not_logged_in_is_bounded_and_comes_back() {
        let mut a =
            Addresses::new(AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 2 }, 1, 1);
        let first = a.connect(at(1), ip("10.0.0.1")).unwrap().unwrap();
        assert!(a.connect(at(1), ip("10.0.0.1")).is_ok());
        assert!(a.is_full(ip("::ffff:10.0.0.1")), "the same address");
        assert!(!a.is_full(ip("10.0.0.2")));
        a.settled(first);
        assert!(!a.is_full(ip("10.0.0.1")));
    }

    #[test]
    fn a_host_has_all_of_its_64() {
        let mut a = Addresses::new(LIMITS, 1, 1);
        let mut ok = |text: &str| a.connect(at(0), ip(text)).is_ok();
        assert!(ok("2001:db8::1") && ok("2001:db8::2") && ok("2001:db8:0:0:ffff::3"));
        assert!(!ok("2001:db8::4"));
        assert!(ok("2001:db8:0:1::1"));
    }

    #[test]
    fn the_table_is_bounded_and_forgets_nobody_who_matters() {
        let mut a = Addresses::new(AddressLimits { unauthenticated: 1, ..LIMITS }, 1, 1);
        let many = limits::ADDRESSES_MAX as u32 + 100;
        let address = |n: u32| Network::of(IpAddr::from(n.to_be_bytes()));
        let counted = (0..many).filter(|n| a.connect(at(0), address(*n)).unwrap().is_some()).count();
        assert_eq!((counted, a.known.len()), (limits::ADDRESSES_MAX, limits::ADDRESSES_MAX));
        assert!(a.is_full(address(5)) && !a.is_full(address(many)));
        for n in 0..limits::ADDRESSES_MAX as u32 {
            a.settled(address(n));
        }
        // All but one log in; time passes; whoever comes makes room.
        let stays = a.connect(at(10_000), address(7)).unwrap();
        assert!(stays.is_some());
        for n in 0..many {
            if let Some(network) = a.connect(at(20_000 + u64::from(n)), address(!n)).unwrap() {
                a.settled(network);
            }
        }
        assert!(a.known.len() < 1_000, "{}", a.known.len());
        assert!(a.is_full(address(7)));
    }

    #[test]
    fn whoever_is_wrong_often_waits_and_is_forgiven() {
        let mut a = Addresses::new(LIMITS, 1, 1);
        a.connect(at(0), ip("10.0.0.1")).unwrap();
        let mut waits =
            |ms, count| (0..count).map(|_| a.wrong_login(at(ms), ip("10.0.0.1")).as_secs()).collect::<Vec<_>>();
        assert_eq!(waits(0, 17), [0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 1, 2, 3, 4, 4, 4, 4]);
        assert_eq!(waits(2_000, 3), [2, 3, 4]);
        assert_eq!(waits(15_000, 3), [0, 0, 0], "as good as new");
        // One wrong app that tries again every few seconds is never slow.
        assert!((20..500).all(|s| waits(s * 1_500, 1) == [0]));
        assert_eq!(a.wrong_login(at(0), ip("10.0.0.2")), Duration::ZERO, "nothing is known of it");
        // With many shards each of them sees a part.
        let mut a = Addresses::new(LIMITS, 16, 1);
        a.connect(at(0), ip("10.0.0.1")).unwrap();
        assert_eq!([0; 3].map(|_| a.wrong_login(at(0), ip("10.0.0.1")).as_secs()), [0, 4, 4]);
    }

    #[test]
    fn no_limits_and_shares() {
        let none = AddressLimits { connects_per_second: 0, connect_burst: 0, unauthenticated: 0 };
        let mut a = Addresses::new(none, 1, 1);
        assert!((0..100_000).all(|_| a.connect(at(0), ip("10.0.0.1")).is_ok()));
        assert_eq!(none.share(8), none);
        let part = AddressLimits { connects_per_second: 10, connect_burst: 3, unauthenticated: 1 }.share(4);
        assert_eq!(part, AddressLimits { connects_per_second: 3, connect_burst: 1, unauthenticated: 1 });
    }
}
