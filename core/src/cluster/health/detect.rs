//! Detects hung storage operations, and delays the end of an impairment so that a node does not flap.

use super::limits;
use crate::ids::OpId;
use crate::impairment::{Condition, Impairments};

/// Detects that the oldest storage operation of one kind does not complete.
///
/// A long queue that makes progress is overload and not an impairment. Moving the load to the other nodes would only
/// overload them too.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct HangDetector {
    oldest: Option<OpId>,
    /// Ticks since `oldest` was first seen.
    ticks: u32,
}

impl HangDetector {
    /// Records the oldest operation in flight at a tick. Returns `true` if it is hung.
    pub fn on_tick(&mut self, oldest: Option<OpId>) -> bool {
        self.ticks = if oldest.is_some() && oldest == self.oldest { self.ticks.saturating_add(1) } else { 0 };
        self.oldest = oldest;
        self.ticks >= limits::DISK_HUNG_TICKS
    }

    /// Returns whether an operation was hung at the last tick, and is no longer the `oldest` one in flight.
    pub fn has_resumed(&self, oldest: impl FnOnce() -> Option<OpId>) -> bool {
        self.ticks >= limits::DISK_HUNG_TICKS && oldest() != self.oldest
    }
}

/// Retains the impairments of a shard for a recovery period after they have ended.
#[derive(Clone, Copy, Debug)]
pub(super) struct Hysteresis {
    /// The active impairments, and those whose recovery period has not ended.
    pub condition: Condition,
    /// Length of the current or last recovery period.
    recovery_ticks: u32,
    /// Ticks since an impairment was last active.
    ticks_since_active: u32,
}

impl Default for Hysteresis {
    fn default() -> Self {
        Self { condition: Condition::default(), recovery_ticks: 0, ticks_since_active: u32::MAX }
    }
}

impl Hysteresis {
    /// Records the impairments that are active at a tick.
    pub fn on_tick(&mut self, active: Impairments) {
        let mut recent = self.condition.recent;
        if active.is_empty() {
            self.ticks_since_active = self.ticks_since_active.saturating_add(1);
            if self.ticks_since_active > self.recovery_ticks {
                recent = Impairments::default();
            }
        } else {
            if self.ticks_since_active >= limits::RELAPSE_TICKS {
                self.recovery_ticks = limits::RECOVERY_TICKS_MIN;
            } else if recent.is_empty() {
                self.recovery_ticks = (2 * self.recovery_ticks).min(limits::RECOVERY_TICKS_MAX);
            }
            self.ticks_since_active = 0;
        }
        self.condition = Condition { active, recent: recent.union(active) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::impairment::Impairment;

    /// Makes an impairment active for one tick, and returns the number of ticks for which it is then retained.
    fn recovery_ticks(hysteresis: &mut Hysteresis) -> usize {
        let mut active = Impairments::default();
        active.set(Impairment::DiskSpaceLow, true);
        hysteresis.on_tick(active);
        let is_retained = |_: &u32| {
            hysteresis.on_tick(Impairments::default());
            !hysteresis.condition.recent.is_empty()
        };
        (0..1_000).take_while(is_retained).count()
    }

    #[test]
    fn recovery_period_doubles_with_each_relapse_and_resets() {
        let mut hysteresis = Hysteresis::default();
        assert_eq!([(); 5].map(|()| recovery_ticks(&mut hysteresis)), [10, 20, 40, 80, 80]);
        (0..limits::RELAPSE_TICKS).for_each(|_| hysteresis.on_tick(Impairments::default()));
        assert_eq!(recovery_ticks(&mut hysteresis), 10);
    }

    #[test]
    fn slow_disk_that_makes_progress_is_not_hung() {
        let mut detector = HangDetector::default();
        assert!(!(0..100).any(|tick| detector.on_tick(Some(OpId(tick / 6)))));
        assert!(!(0..100).any(|_| detector.on_tick(None)));
        assert_eq!((0..100).position(|_| detector.on_tick(Some(OpId(50)))), Some(6));
    }
}
