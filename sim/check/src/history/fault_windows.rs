//! Fault windows: the periods of a simulation run in which the server may have been unable to make progress.
//!
//! Oracles that check a time limit use these windows to extend their deadlines. Some windows are *outages*, in which a
//! running node could not work or could not reach its peers. The others are plain failovers and restarts.

use crate::clock::SEC;
use crate::history::cluster::Intervals;
use crate::history::{Event, History};
use crate::scenario::fault::FaultKind;

/// Time for which a fault window in a cluster continues after its cause has ended, in nanoseconds.
///
/// Within this time, a new slot leader rebuilds its list of connections (presence resync), and lost requests are
/// retried.
pub const RECOVERY_MARGIN: u64 = 2 * SEC;

/// The periods in which a shard, its disk or a link may not have worked. All oracles share this definition.
#[derive(Clone, Debug, Default)]
pub struct FaultWindows {
    /// All fault windows.
    all: Intervals,
    /// The fault windows that are outages. `None` for a standalone node.
    outages: Option<Intervals>,
}

/// Returns whether a fault of this kind is an outage for its whole scheduled duration.
///
/// Clock jumps, low disk space and client-side faults do not stop a shard from working. The effects of a crash, a
/// shutdown or a hang are recorded separately, when they happen.
pub const fn causes_outage(kind: FaultKind) -> bool {
    use FaultKind::{ClockJump, Crash, Flood, Freeze, Hang, Idle, LowSpace, RollingRestart, Shutdown, Storm};
    !matches!(kind, ClockJump | LowSpace | Freeze | Storm | Crash | Shutdown | Flood | Idle | RollingRestart | Hang)
}

/// Returns the unsorted intervals in which a running node was unable to work or to reach its peers.
pub fn outages(h: &History) -> impl Iterator<Item = (u64, u64)> {
    let faults = h.faults.iter().filter(|(kind, ..)| causes_outage(*kind)).map(|(_, from, to)| (*from, *to));
    faults.chain(h.overloaded.iter().copied()).chain(h.cluster.partitioned.since(0))
}

impl FaultWindows {
    /// Computes the fault windows of the run that `h` records.
    pub fn new(h: &History) -> Self {
        if !h.is_cluster() {
            return Self::standalone(h);
        }
        // A node that is down causes a fault window only while the cluster is `unstable`, that is, until its peers have
        // noticed and taken over its slots.
        let extend = |(from, to): (u64, u64)| (from, to.saturating_add(RECOVERY_MARGIN));
        let all = outages(h).chain(h.cluster.unstable.since(0)).map(extend).collect();
        Self { all, outages: Some(outages(h).map(extend).collect()) }
    }

    fn standalone(h: &History) -> Self {
        let mut all: Vec<(u64, u64)> = outages(h).collect();
        // A window lasts from the start of the run, a crash, a shutdown or a failed write until the node is ready.
        let mut since = h.events.iter().any(|(_, e)| *e == Event::Ready).then_some(0);
        for (at, event) in &h.events {
            match event {
                Event::Crash { .. } | Event::Stopping { .. } | Event::WriteFailed { .. } => {
                    since.get_or_insert(*at);
                }
                Event::Ready => all.extend(since.take().map(|from| (from, *at))),
                _ => {}
            }
        }
        all.extend(since.map(|from| (from, u64::MAX)));
        Self { all: all.into_iter().collect(), outages: None }
    }

    /// Returns the deadline for an operation that starts at `at` and needs `within` nanoseconds without faults.
    ///
    /// The time limit restarts at the end of each fault window that interrupts it.
    pub fn deadline(&self, at: u64, within: u64) -> u64 {
        self.all.deadline(at, within)
    }

    /// In a cluster, returns the same as [`Self::deadline`]. For a standalone node, ignores all faults and returns
    /// `at + within`.
    ///
    /// Use this for operations that need only a timer on a standalone node, but need shard messages in a cluster.
    pub fn cluster_deadline(&self, at: u64, within: u64) -> u64 {
        if self.outages.is_some() { self.deadline(at, within) } else { at.saturating_add(within) }
    }

    /// Returns whether a cluster had a fault window in `from..=to`. Always `false` for a standalone node.
    ///
    /// During such a window, shard messages may have been lost and resent to another leader.
    pub fn is_disrupted(&self, from: u64, to: u64) -> bool {
        self.outages.is_some() && self.all.overlaps(from, to)
    }

    /// Returns whether a fault window may have caused the retry of a SEND that was in flight in `from..=to`.
    ///
    /// A standalone node retries a SEND if its channel has stopped after a disk error. Its windows do not include
    /// [`RECOVERY_MARGIN`], so the margin is added here.
    pub fn may_cause_retry(&self, from: u64, to: u64) -> bool {
        self.all.overlaps(if self.outages.is_some() { from } else { from.saturating_sub(RECOVERY_MARGIN) }, to)
    }

    /// Returns whether a cluster had an outage in `from..=to`. A plain failover is not an outage. Always `false` for a
    /// standalone node.
    ///
    /// During an outage a running node may be unreachable, so its peers may not know which clients are connected to it.
    pub fn has_outage(&self, from: u64, to: u64) -> bool {
        self.outages.as_ref().is_some_and(|all| all.overlaps(from, to))
    }
}

/// Returns for how many nanoseconds between `from` and `to` shards may have been paused or overloaded.
pub fn stalled_within(h: &History, from: u64, to: u64) -> u64 {
    let overlap = |a: u64, b: u64| b.min(to).saturating_sub(a.max(from));
    let pauses = h.faults.iter().filter(|(kind, ..)| *kind == FaultKind::Pause);
    pauses.map(|(_, a, b)| overlap(*a, *b)).sum::<u64>() + h.overloaded_within(from, to)
}

#[cfg(test)]
mod tests;
