//! Limits how many guesses of a secret a client may make.

use super::limits::{CLIENT_GUESSES_MAX, GUESS_COUNTS_MAX, GUESS_WINDOW, KNOWN_CLIENTS_MAX, PROXY_GUESSES_MAX};
use std::collections::{HashMap, HashSet, VecDeque};
use std::net::IpAddr;
use std::time::Instant;
use wukong_api::network::Network;

/// A secret that clients can try to guess. Guesses are counted separately for each secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Secret {
    /// The manager token, the metrics token and the bench token.
    Token,
    /// The password of the console account with this index.
    Password(usize),
    /// The tokens of the user whose uid has this hash.
    UserToken(u64),
}

/// The addresses from which a request comes.
#[derive(Clone, Copy, Debug)]
pub struct Source {
    /// The remote address of the socket.
    pub peer: IpAddr,
    /// The client's address as trusted proxies report it. Equal to `peer` if there is no such report.
    pub client: IpAddr,
}

/// Identifies one count of wrong guesses. The key includes the peer, so that a host that forges the address of another
/// client cannot block that client.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
struct Key {
    secret: Secret,
    peer: Network,
    /// `None` for the count of all clients behind `peer`.
    client: Option<Network>,
}

impl Key {
    fn client(secret: Secret, source: Source) -> Self {
        Self { secret, peer: Network::from_ip(source.peer), client: Some(Network::from_ip(source.client)) }
    }

    /// Returns the key for all clients of the same proxy, or `None` if the client does not use a proxy.
    fn proxy(self) -> Option<Self> {
        (self.client != Some(self.peer)).then_some(Self { client: None, ..self })
    }
}

/// Counts wrong guesses by secret and by source.
///
/// A repeated guess counts once, because it teaches an attacker nothing. A client that retries with an outdated token
/// therefore never blocks the other clients at its address.
#[derive(Default)]
pub struct Throttle {
    /// The hashes of the wrong guesses in the current window of each key.
    guesses: HashMap<Key, Vec<u64>>,
    /// The start of the window of each key in `guesses`, oldest first.
    windows: VecDeque<(Instant, Key)>,
    /// The proxied clients that have presented the correct secret. The limit of their proxy does not apply to them.
    known_clients: HashSet<Key>,
}

impl Throttle {
    /// Returns `true` if a guess from `source` may be checked.
    pub fn allows(&mut self, secret: Secret, source: Source, now: Instant) -> bool {
        while self.windows.front().is_some_and(|(start, _)| now.saturating_duration_since(*start) >= GUESS_WINDOW) {
            self.drop_oldest();
        }
        let key = Key::client(secret, source);
        let count = |key: Key| self.guesses.get(&key).map_or(0, Vec::len);
        count(key) < CLIENT_GUESSES_MAX
            && key.proxy().is_none_or(|proxy| count(proxy) < PROXY_GUESSES_MAX || self.known_clients.contains(&key))
    }

    /// Counts a wrong guess, identified by its hash.
    pub fn record_failure(&mut self, secret: Secret, source: Source, guess: u64, now: Instant) {
        let key = Key::client(secret, source);
        self.add(key, guess, CLIENT_GUESSES_MAX, now);
        if let Some(proxy) = key.proxy() {
            self.add(proxy, guess, PROXY_GUESSES_MAX, now);
        }
    }

    /// Records that `source` has presented the correct secret.
    pub fn record_success(&mut self, secret: Secret, source: Source) {
        let key = Key::client(secret, source);
        if key.proxy().is_none() || self.known_clients.contains(&key) {
            return;
        }
        if self.known_clients.len() >= KNOWN_CLIENTS_MAX
            && let Some(evicted) = self.known_clients.iter().next().copied()
        {
            self.known_clients.remove(&evicted);
        }
        self.known_clients.insert(key);
    }

    fn add(&mut self, key: Key, guess: u64, guesses_max: usize, now: Instant) {
        if !self.guesses.contains_key(&key) {
            if self.windows.len() >= GUESS_COUNTS_MAX {
                self.drop_oldest();
            }
            self.windows.push_back((now, key));
        }
        let guesses = self.guesses.entry(key).or_default();
        if guesses.len() < guesses_max && !guesses.contains(&guess) {
            guesses.push(guess);
        }
    }

    fn drop_oldest(&mut self) {
        if let Some((_, key)) = self.windows.pop_front() {
            self.guesses.remove(&key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::net::Ipv4Addr;

    fn source(peer: u32, client: u32) -> Source {
        Source { peer: Ipv4Addr::from_bits(peer).into(), client: Ipv4Addr::from_bits(client).into() }
    }

    /// Makes each wrong guess that the throttle allows, and returns their number.
    fn guess(throttle: &mut Throttle, now: Instant, guesses: impl Iterator<Item = (Source, u64)>) -> usize {
        let mut checked = 0;
        for (source, guess) in guesses {
            if throttle.allows(Secret::Token, source, now) {
                throttle.record_failure(Secret::Token, source, guess, now);
                checked += 1;
            }
        }
        checked
    }

    #[test]
    fn client_is_blocked_for_one_secret_until_window_ends() {
        let (mut throttle, now, client) = (Throttle::default(), Instant::now(), source(1, 1));
        assert_eq!(guess(&mut throttle, now, (0..50).map(|n| (client, n))), CLIENT_GUESSES_MAX);
        assert!(throttle.allows(Secret::Token, source(2, 2), now) && throttle.allows(Secret::Password(0), client, now));
        assert!(!throttle.allows(Secret::Token, client, now + GUESS_WINDOW / 2));
        assert!(throttle.allows(Secret::Token, client, now + GUESS_WINDOW));
    }

    #[test]
    fn repeated_guess_counts_once() {
        assert_eq!(guess(&mut Throttle::default(), Instant::now(), (0..500).map(|_| (source(1, 1), 7))), 500);
    }

    #[test]
    fn forged_client_addresses_are_limited_and_block_no_known_client() {
        let (mut throttle, now) = (Throttle::default(), Instant::now());
        throttle.record_success(Secret::Token, source(1, 5));
        assert_eq!(guess(&mut throttle, now, (10..900).map(|n| (source(1, n), n.into()))), PROXY_GUESSES_MAX);
        assert!(throttle.allows(Secret::Token, source(1, 5), now));
        guess(&mut throttle, now, (0..50).map(|n| (source(2, 5), n)));
        assert!(throttle.allows(Secret::Token, source(1, 5), now) && throttle.allows(Secret::Token, source(5, 5), now));
    }

    #[test]
    fn full_tables_stay_bounded_and_block_no_new_client() {
        let (mut throttle, now, clients) = (Throttle::default(), Instant::now(), GUESS_COUNTS_MAX + 100);
        assert_eq!(guess(&mut throttle, now, (0..clients as u32).map(|n| (source(n, n), 0))), clients);
        (1..5_000).for_each(|n| throttle.record_success(Secret::Token, source(0, n)));
        assert_eq!((throttle.guesses.len(), throttle.known_clients.len()), (GUESS_COUNTS_MAX, KNOWN_CLIENTS_MAX));
    }
}
