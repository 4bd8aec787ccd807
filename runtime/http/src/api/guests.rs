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
pub struct Guests {
    most: usize,
    places: Mutex<Slab<Guest>>,
    /// A place was left, or a request was answered.
    changed: Notify,
}

struct Guest {
    network: Network,
    idle_since: Instant,
    answering: bool,
    /// It has shown the manager token, so it is the back end.
    known: bool,
    leaving: bool,
    leave: Arc<Notify>,
}

impl Guests {
    /// Room for so many connections.
    #[must_use]
    pub fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most: most.max(1), places: Mutex::default(), changed: Notify::new() })
    }

    fn places(&self) -> MutexGuard<'_, Slab<Guest>> {
        self.places.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Finds a place for a new connection. Waits only while every single connection is being answered.
    pub async fn admit(self: &Arc<Self>, peer: IpAddr) -> Seat {
        loop {
            if let Some(seat) = self.seat(peer) {
                return seat;
            }
            // Only the accept loop waits here, so none of its wake-ups is lost.
            self.changed.notified().await;
        }
    }

    fn seat(self: &Arc<Self>, peer: IpAddr) -> Option<Seat> {
        let (mut places, network) = (self.places(), network(peer));
        if places.len() < self.most {
            let leave = Arc::new(Notify::new());
            let (idle_since, answering, known, leaving) = (Instant::now(), false, false, false);
            let place = places.insert(Guest { network, idle_since, answering, known, leaving, leave: leave.clone() });
            return Some(Seat { peer, guests: self.clone(), place, leave });
        }
        if !places.iter().any(|(_, guest)| guest.leaving)
            && let Some(place) = self.idlest(&places)
        {
            let guest = &mut places[place];
            guest.leaving = true;
            guest.leave.notify_one();
        }
        None
    }

    /// Who makes room. Known connections do so only when they left less than a quarter of all places to others. Among those who may have
    /// to go, a network that has more than half of the places gives one of its own.
    fn idlest(&self, places: &Slab<Guest>) -> Option<usize> {
        let strangers = places.iter().filter(|(_, guest)| !guest.known).count();
        let known = strangers < self.most.div_ceil(4);
        let class = || places.iter().filter(|(_, guest)| guest.known == known);
        let crowd = majority(|| class().map(|(_, guest)| guest.network));
        let idle = |(_, guest): &(usize, &Guest)| !guest.answering;
        let longest = |(_, guest): &(usize, &Guest)| guest.idle_since;
        let of_crowd = class().filter(|(_, guest)| crowd == Some(guest.network)).filter(idle).min_by_key(longest);
        let of_class = || class().filter(idle).min_by_key(longest);
        let of_all = || places.iter().filter(idle).min_by_key(longest);
        of_crowd.or_else(of_class).or_else(of_all).map(|(place, _)| place)
    }

    /// Returns when nobody is there any more.
    pub async fn gone(&self) {
        while !self.places().is_empty() {
            self.changed.notified().await;
        }
    }
}

/// What more than half of a list is, if anything (Boyer and Moore).
fn majority<I: Iterator<Item = Network>>(list: impl Fn() -> I) -> Option<Network> {
    let (candidate, _) = list().fold((None, 0_usize), |(candidate, lead), network| match lead {
        0 => (Some(network), 1),
        _ if candidate == Some(network) => (candidate, lead + 1),
        _ => (candidate, lead - 1),
    });
    let votes = list().filter(|network| Some(*network) == candidate).count();
    candidate.filter(|_| 2 * votes > list().count())
}

/// The place of one connection, which is free again when this is dropped.
pub struct Seat {
    /// Where the connection comes from.
    pub peer: IpAddr,
    guests: Arc<Guests>,
    place: usize,
    leave: Arc<Notify>,
}

impl Seat {
    fn change<T>(&self, change: impl FnOnce(&mut Guest) -> T) -> T {
        change(&mut self.guests.places()[self.place])
    }

    /// The connection has shown the manager token.
    pub fn known(&self) {
        self.change(|guest| guest.known = true);
    }

    /// A whole request has arrived.
    pub fn answering(&self) {
        self.change(|guest| guest.answering = true);
    }

    /// Its answer is there.
    pub fn answered(&self) {
        let answered = self.change(|guest| {
            let answered = std::mem::take(&mut guest.answering);
            if answered {
                guest.idle_since = Instant::now();
            }
            answered
        });
        if answered {
            self.guests.changed.notify_one();
        }
    }

    /// Somebody needs what its answer holds: it has to go, unless it has asked for something else meanwhile.
    pub fn dismiss(&self) {
        self.leave.notify_one();
    }

    /// Returns when the connection must go. A request that came meanwhile is answered, and another connection asked.
    pub async fn told_to_leave(&self) {
        loop {
            self.leave.notified().await;
            if self.change(|guest| {
                guest.leaving = !guest.answering;
                guest.leaving
            }) {
                return;
            }
            self.guests.changed.notify_one();
        }
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        self.guests.places().remove(self.place);
        self.guests.changed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    const A: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 1));
    const B: IpAddr = IpAddr::V4(std::net::Ipv4Addr::new(10, 0, 0, 2));

    /// A seat that has been idle for so many seconds.
    fn seat(guests: &Arc<Guests>, peer: IpAddr, idle: u64) -> Seat {
        let seat = guests.seat(peer).expect("a free place");
        seat.change(|guest| guest.idle_since = Instant::now().checked_sub(Duration::from_secs(idle)).unwrap());
        seat
    }

    /// Which of the seats makes room for one more.
    fn leaves(guests: &Arc<Guests>, seats: &[Seat]) -> Option<usize> {
        assert!(guests.seat(B).is_none(), "all are taken");
        let leaving = seats.iter().position(|seat| seat.change(|guest| std::mem::take(&mut guest.leaving)));
        for seat in seats {
            // The connection would have heard it.
            let _ = std::pin::pin!(seat.leave.notified()).as_mut().enable();
        }
        leaving
    }

    #[test]
    fn the_idlest_makes_room() {
        let guests = Guests::new(4);
        let seats = [(A, 1), (B, 3), (A, 2), (B, 0)].map(|(peer, idle)| seat(&guests, peer, idle));
        assert_eq!(leaves(&guests, &seats), Some(1));
        seats[1].answering();
        assert_eq!(leaves(&guests, &seats), Some(2), "a request is not cut");
        seats[1].answered();
        assert_eq!(leaves(&guests, &seats), Some(2), "it was busy just now");
        seats.iter().for_each(Seat::answering);
        assert_eq!(leaves(&guests, &seats), None);
    }

    #[test]
    fn a_crowd_loses_its_own() {
        let guests = Guests::new(5);
        let seats = [(B, 9), (A, 1), (A, 2), (A, 0), (B, 5)].map(|(peer, idle)| seat(&guests, peer, idle));
        assert_eq!(leaves(&guests, &seats), Some(2), "the address that has most of the places");
        [1, 2, 3].iter().for_each(|n| seats[*n].answering());
        assert_eq!(leaves(&guests, &seats), Some(0), "all that it has is busy");
        assert_eq!(majority(|| [1, 2, 1, 2].into_iter()), None);
        assert_eq!(majority(|| [2, 1, 3, 1, 1].into_iter()), Some(1));
        assert_eq!(majority(std::iter::empty), None);
    }

    #[test]
    fn who_is_known_stays() {
        let guests = Guests::new(8);
        let seats: Vec<Seat> = (0..8).map(|n| seat(&guests, A, 20 - n)).collect();
        seats[..6].iter().for_each(Seat::known);
        assert_eq!(leaves(&guests, &seats), Some(6), "not the back end, which has been idle for longer");
        seats[6].known();
        assert_eq!(leaves(&guests, &seats), Some(0), "others need some places too");
    }

    #[test]
    fn a_host_of_ipv6_is_one() {
        let ip = |text: &str| network(text.parse().unwrap());
        assert_eq!(ip("2001:db8::1"), ip("2001:db8::ffff:1"));
        assert_ne!(ip("2001:db8::1"), ip("2001:db8:0:1::1"));
        assert_eq!(ip("::ffff:10.0.0.1"), ip("10.0.0.1"));
        assert_ne!(ip("10.0.0.1"), ip("10.0.0.2"));
    }

    #[test]
    fn one_waits_only_while_all_are_answered() {
        let clock = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        clock.block_on(async {
            let guests = Guests::new(1);
            let first = guests.admit(A).await;
            first.answering();
            let second = guests.admit(B);
            let first = async {
                tokio::task::yield_now().await;
                first.answered();
                first.told_to_leave().await;
                drop(first);
            };
            let (second, ()) = tokio::join!(second, first);
            drop(second);
            guests.gone().await;
        });
    }
}
