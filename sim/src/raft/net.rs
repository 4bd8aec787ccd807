//! The simulated network between nodes.
//!
//! A link is normally a FIFO stream that can be partitioned, stalled or reset. While a `LossyNet` fault is active,
//! links also lose, duplicate and reorder messages. The Raft protocol must tolerate all of these faults.

use wukong_check::rng::Rng;

/// A one-way link from one node to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Number of active partitions that block this link.
    pub partitions: u32,
    /// The global time at which the current stall ends, in nanoseconds. A message that is sent during the stall does
    /// not arrive before this time.
    pub stalled_until: u64,
    /// Arrival time of the last message that was sent in FIFO order. The next such message must arrive later.
    last_arrival: u64,
    /// The number of the link's current connection. A reset increments it. Each message carries the number with which
    /// it was sent, and is dropped on arrival if the number has changed.
    pub connection: u32,
}

/// The latency and fault rates that apply to all links.
#[derive(Clone, Copy, Debug, Default)]
pub struct NetConditions {
    /// Typical one-way latency, in nanoseconds.
    pub latency: u64,
    /// Probability that a message is lost, per mille.
    pub loss_rate: u32,
    /// Probability that a message is duplicated, per mille.
    pub duplicate_rate: u32,
    /// Whether messages can arrive out of order.
    pub reorder: bool,
    /// The value of the active `LateMessages` fault, or 0.
    pub late_rate: u32,
}

/// The arrival times of a message and of its duplicate, in nanoseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrivals {
    /// Arrival time of the message, or `None` if it is lost.
    pub first: Option<u64>,
    /// Arrival time of the duplicate, or `None` if the message is not duplicated.
    pub duplicate: Option<u64>,
}

impl Link {
    /// Returns `true` if at least one partition blocks this link.
    #[must_use]
    pub const fn is_partitioned(&self) -> bool {
        self.partitions > 0
    }

    /// Decides whether and when a message that is sent at `now` arrives.
    pub fn send(&mut self, now: u64, conditions: &NetConditions, rng: &mut Rng) -> Arrivals {
        if self.is_partitioned() || rng.chance(conditions.loss_rate) {
            return Arrivals::default();
        }
        let mut at = (now + rng.around(conditions.latency)).max(self.stalled_until);
        if !conditions.reorder {
            at = at.max(self.last_arrival + 1);
            self.last_arrival = at;
        }
        let duplicate = rng.chance(conditions.duplicate_rate).then(|| at + rng.around(conditions.latency * 4));
        Arrivals { first: Some(at), duplicate }
    }
}
