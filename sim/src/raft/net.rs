//! The simulated network between nodes.
//!
//! A link is normally a FIFO stream that can be partitioned, stalled or reset. During a `LossyNet` episode, it also
//! loses, duplicates and reorders messages, which the protocol must tolerate as well.

use wukong_check::rng::Rng;

/// A one-way link from one node to another.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Number of active partitions that block this link.
    pub partitions: u32,
    /// No message that is sent now arrives before this time, in nanoseconds.
    pub stalled_until: u64,
    /// Arrival time of the latest message. Later messages arrive after it, which keeps the FIFO order.
    last_arrival: u64,
    /// The connection number. A reset increments it, which drops all messages in flight.
    pub connection: u32,
}

/// The latency and fault rates that apply to all links.
#[derive(Clone, Copy, Debug)]
pub struct NetConditions {
    /// Typical one-way latency, in nanoseconds.
    pub latency: u64,
    /// Probability that a message is lost, per mille.
    pub loss_rate: u32,
    /// Probability that a message is duplicated, per mille.
    pub duplicate_rate: u32,
    /// Whether messages can arrive out of order.
    pub reorder: bool,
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
