//! Measurements of the other nodes' clocks, and the time on which a majority agrees.
//!
//! All times in this module are Unix milliseconds. A measurement is stored with the local monotonic time, so it stays
//! valid when the local system clock jumps.

use super::limits;
use crate::clock::ClockReading;
use crate::ids::NodeId;
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::time::Now;
use alloc::vec::Vec;

/// The newest measurement of each other node's clocks.
#[derive(Clone, Debug, Default)]
pub(super) struct PeerClocks {
    /// Each reading with the local monotonic time in milliseconds at which it arrived.
    samples: BTreeMap<NodeId, (u64, ClockReading)>,
}

impl PeerClocks {
    /// Records the response to a probe that was sent at the monotonic time `sent_at_ms`. Ignores a response that took
    /// too long or has an impossible time.
    pub fn record(&mut self, system: Now, node: NodeId, sent_at_ms: u64, mut reading: ClockReading) {
        let now_ms = system.mono.millis();
        let Some(round_trip_ms) = now_ms.checked_sub(sent_at_ms) else { return };
        let latest_ms = reading.system_ms.max(reading.wall_ms).max(reading.steady_ms).max(reading.downtime.end_ms);
        if round_trip_ms > limits::CLOCK_PROBE_ROUND_TRIP_MAX_MS || latest_ms > limits::CLOCK_TIME_MAX_MS {
            return;
        }
        // The peer read its clock at some moment of the round trip. Assume the moment that puts its clock closest to
        // the local one, so that network delay does not appear as an offset.
        reading.system_ms = system.wall.0.clamp(reading.system_ms, reading.system_ms + round_trip_ms);
        self.samples.insert(node, (now_ms, reading));
    }

    /// Drops the measurements of all nodes except `nodes`.
    pub fn retain(&mut self, nodes: &[Replica]) {
        self.samples.retain(|node, _| nodes.iter().any(|store| store.node == *node));
    }

    /// Returns whether the clocks of `node` were measured recently.
    pub fn has_reading(&self, system: Now, node: NodeId) -> bool {
        let is_recent = |at_ms: u64| system.mono.millis().saturating_sub(at_ms) <= limits::CLOCK_SAMPLE_LIFETIME_MS;
        self.samples.get(&node).is_some_and(|(at_ms, _)| is_recent(*at_ms))
    }

    /// Returns the current time of each of `nodes` that was measured recently.
    pub fn readings(&self, system: Now, nodes: &[Replica]) -> Vec<ClockReading> {
        let advance = |(at_ms, reading): &(u64, ClockReading)| {
            let age_ms = system.mono.millis().saturating_sub(*at_ms);
            (age_ms <= limits::CLOCK_SAMPLE_LIFETIME_MS).then_some(ClockReading {
                system_ms: reading.system_ms + age_ms,
                wall_ms: reading.wall_ms + age_ms,
                steady_ms: reading.steady_ms + age_ms,
                ..*reading
            })
        };
        nodes.iter().filter_map(|store| self.samples.get(&store.node)).filter_map(advance).collect()
    }
}

/// Returns the system clocks of this node and of `peers`, in ascending order. `own_ms` is `None` if this node's clock
/// does not count.
pub(super) fn system_times(own_ms: Option<u64>, peers: &[ClockReading]) -> Vec<u64> {
    let mut times: Vec<u64> = peers.iter().map(|peer| peer.system_ms).chain(own_ms).collect();
    times.sort_unstable();
    times
}

/// Returns the time on which at least `majority` of the sorted `times` agree, if there is one.
///
/// If a majority agrees, the median belongs to it. Of two middle values, the result is the one closer to `own_ms`.
pub(super) fn majority_time(own_ms: u64, times: &[u64], majority: usize) -> Option<u64> {
    let middle = [*times.get(times.len().checked_sub(1)? / 2)?, times[times.len() / 2]];
    let median = middle.into_iter().min_by_key(|time| time.abs_diff(own_ms))?;
    let agreeing = times.iter().filter(|time| time.abs_diff(median) <= limits::CLOCK_OFFSET_MAX_MS).count();
    (agreeing >= majority).then_some(median)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ids::StoreId;
    use crate::store::rows::Downtime;
    use crate::time::{Instant, WallTime};

    #[test]
    fn majority_time_is_the_median_if_enough_clocks_agree() {
        let far = 1_000_000;
        assert_eq!(majority_time(far, &[10, 20, far], 2), Some(20));
        assert_eq!(majority_time(10, &[10, 1_500], 2), Some(10));
        assert_eq!(majority_time(10, &[10, far], 2), None);
        assert_eq!(majority_time(10, &[10], 2), None);
        assert_eq!(majority_time(10, &[10, 10, far, far], 3), None);
        assert_eq!(majority_time(10, &[10, far, 2 * far], 2), None);
    }

    #[test]
    fn delay_is_not_an_offset_and_slow_or_impossible_responses_are_ignored() {
        let at = |ms: u64| Now { mono: Instant(ms * 1_000_000), wall: WallTime(50_000 + ms) };
        let reading = |ms| ClockReading {
            system_ms: ms,
            wall_ms: ms,
            steady_ms: ms,
            is_set: true,
            is_confirmed: true,
            downtime: Downtime::NONE,
            measured_since_ms: Some(0),
        };
        let (mut peers, nodes) = (PeerClocks::default(), [Replica { node: NodeId(2), store: StoreId(2) }]);
        peers.record(at(5_000), NodeId(2), 1_000, reading(1));
        peers.record(at(5_000), NodeId(2), 6_000, reading(1));
        peers.record(at(5_000), NodeId(2), 5_000, reading(u64::MAX));
        assert!(peers.readings(at(5_000), &nodes).is_empty());
        peers.record(at(5_000), NodeId(2), 4_200, reading(54_300));
        assert_eq!(peers.readings(at(9_000), &nodes)[0].system_ms, at(9_000).wall.0);
        assert!(peers.readings(at(5_001 + limits::CLOCK_SAMPLE_LIFETIME_MS), &nodes).is_empty());
    }
}
