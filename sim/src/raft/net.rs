//! Links: FIFO streams from node to node that are cut, stall, reset and heal; and, where a run asks for it, datagrams that are
//! lost, doubled and overtaken, which the protocol must bear too.

use wukong_check::rng::Rng;

/// One direction between two nodes.
#[derive(Clone, Copy, Debug, Default)]
pub struct Link {
    /// Cuts in force.
    pub partitions: u32,
    /// Nothing arrives before.
    pub stalled_until: u64,
    /// When the last message arrives: later ones come after it.
    last_arrival: u64,
    /// Rises with each reset; what was on its way before is lost.
    pub connection: u32,
}

/// How all links behave now.
#[derive(Clone, Copy, Debug)]
pub struct NetConditions {
    pub latency: u64,
    /// In a thousand.
    pub loss_rate: u32,
    pub duplicate_rate: u32,
    /// Messages may overtake each other.
    pub reorder: bool,
}

/// When copies of a message arrive.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Arrivals {
    pub first: Option<u64>,
    pub duplicate: Option<u64>,
}

impl Link {
    #[must_use]
    pub const fn is_partitioned(&self) -> bool {
        self.partitions > 0
    }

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
