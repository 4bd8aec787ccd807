//! Fault windows: the periods of a simulation run in which the server may have been unable to make progress.
//!
//! Oracles that check a time limit use these windows to extend their deadlines. Some windows are *outages*, in which a
//! running node could not work or could not reach its peers. The others are plain failovers and restarts.
//!
//! [`FaultWindows::whole_run`] has the windows of all nodes and slots. Most oracles use only the windows of the nodes
//! and slots that an operation needs (see [`super::scope`]).

use crate::clock::SEC;
use crate::history::intervals::Intervals;
use crate::history::{Event, History};
use crate::scenario::fault::FaultKind;

/// Time for which a fault window in a cluster continues after its cause has ended, in nanoseconds.
///
/// Within this time, a new slot leader rebuilds its list of connections (presence resync), and lost requests are
/// retried.
pub const RECOVERY_MARGIN: u64 = 2 * SEC;

/// The periods in which a shard, its disk or a link may not have worked.
#[derive(Clone, Debug, Default)]
pub struct FaultWindows {
    /// The causes of the windows, without [`RECOVERY_MARGIN`]. For a standalone node, CPU overload is omitted.
    causes: Intervals,
    /// The causes that are outages. `None` for a standalone node.
    outages: Option<Intervals>,
    /// All fault windows.
    all: Intervals,
    /// The pauses of a standalone node. Empty for a cluster.
    pauses: Intervals,
}

/// Returns whether a fault of this kind is an outage for its whole scheduled duration.
///
/// Clock jumps and client-side faults do not stop a shard from working. Low disk space does so only in a cluster, where
/// the node gives up its slots. The effects of a crash, a shutdown or a hang are recorded separately, when they happen.
const fn causes_outage(h: &History, kind: FaultKind) -> bool {
    use FaultKind::{ClockJump, Crash, Flood, Freeze, Hang, Idle, LowSpace, RollingRestart, Shutdown, Storm};
    match kind {
        LowSpace => h.is_cluster(),
        ClockJump | Freeze | Storm | Crash | Shutdown | Flood | Idle | RollingRestart | Hang => false,
        _ => true,
    }
}

/// Returns the faults that are outages, as `(index in History::faults, (start, end))`.
pub fn outage_faults(h: &History) -> impl Iterator<Item = (usize, (u64, u64))> {
    let faults = h.faults.iter().enumerate().filter(|(_, (kind, ..))| causes_outage(h, *kind));
    // A reset takes no time. The time until the link is established again is recorded separately.
    faults.map(|(index, (kind, from, to))| (index, (*from, if *kind == FaultKind::Reset { *from } else { *to })))
}

/// Returns the unsorted intervals in which a running node was unable to work or to reach its peers.
pub fn outages(h: &History) -> impl Iterator<Item = (u64, u64)> {
    outage_faults(h).map(|(_, span)| span).chain(h.overloaded.since(0)).chain(h.cluster.partitioned.since(0))
}

/// Returns the fault windows of a cluster that have another cause than CPU overload.
pub fn windows_without_overload(h: &History) -> Intervals {
    let faults = outage_faults(h).map(|(_, span)| span).chain(h.cluster.partitioned.since(0));
    Intervals::from_iter(faults.chain(h.cluster.unstable.since(0))).prolonged(RECOVERY_MARGIN)
}

/// Returns the periods in which a node may have rejected requests because of its disk. Faults that only delay work are
/// not included, but a shard learns that a failure has ended only after a pause and its backlog.
pub fn storage_failures(h: &History) -> Intervals {
    use FaultKind as K;
    let may_reject = |kind: FaultKind| match kind {
        K::LowSpace => true,
        K::Pause | K::DiskStall | K::ReadStall | K::SlowDisk | K::LowLimits => false,
        K::Partition | K::OneWay | K::BlockShardMsgs | K::Isolate | K::Delay | K::Reset | K::SlowNet => false,
        K::DropLarge | K::Flap => false,
        _ => causes_outage(h, kind),
    };
    let faults = h.faults.iter().filter(|(kind, ..)| may_reject(*kind));
    let pauses = pauses(h);
    faults.map(|(_, from, to)| (*from, to.saturating_add(extend_limit(&pauses, *to, RECOVERY_MARGIN)))).collect()
}

impl FaultWindows {
    /// Computes the fault windows of all nodes and slots of the run that `h` records.
    pub fn whole_run(h: &History) -> Self {
        if !h.is_cluster() {
            return Self::standalone(h);
        }
        // A node that is down causes a fault window only while the cluster is `unstable`, that is, until its peers have
        // noticed and taken over its slots.
        let causes: Intervals = outages(h).chain(h.cluster.unstable.since(0)).collect();
        let all = causes.prolonged(RECOVERY_MARGIN);
        Self { causes, outages: Some(outages(h).collect()), all, pauses: Intervals::default() }
    }

    fn standalone(h: &History) -> Self {
        let mut causes: Vec<(u64, u64)> = outage_faults(h).map(|(_, span)| span).collect();
        // A window lasts from the start of the run, a crash, a shutdown or a failed write until the node is ready.
        let mut since = h.events.iter().any(|(_, e)| *e == Event::Ready).then_some(0);
        let mut is_stopping = false;
        for (at, event) in &h.events {
            match event {
                Event::Crash { .. } | Event::Stopping { .. } | Event::WriteFailed { .. } => {
                    since.get_or_insert(*at);
                    is_stopping = matches!(event, Event::Stopping { .. });
                }
                // The shards of a node that is stopped during its startup can still finish loading.
                Event::Ready if !is_stopping => causes.extend(since.take().map(|from| (from, *at))),
                _ => {}
            }
        }
        causes.extend(since.map(|from| (from, u64::MAX)));
        let causes = Intervals::from_iter(causes);
        let all = Intervals::from_iter([&causes, &h.overloaded]);
        Self { causes, outages: None, all, pauses: pauses(h) }
    }

    /// Returns the windows of a cluster whose causes are also in `periods`.
    pub(super) fn restrict(&self, periods: &Intervals) -> Self {
        let causes = self.causes.intersection(periods);
        let outages = self.outages.as_ref().map(|outages| outages.intersection(periods));
        let all = causes.prolonged(RECOVERY_MARGIN);
        Self { causes, outages, all, pauses: Intervals::default() }
    }

    /// Returns the deadline for an operation that starts at `at` and needs `within` nanoseconds without faults.
    ///
    /// The time limit restarts at the end of each fault window that interrupts it.
    pub fn deadline(&self, at: u64, within: u64) -> u64 {
        self.all.deadline(at, within)
    }

    /// Returns the latest start time of an operation that needs `within` nanoseconds without faults and has certainly
    /// completed by `at`.
    pub fn completed_before(&self, at: u64, within: u64) -> u64 {
        self.all.latest_start(at, within)
    }

    /// In a cluster, returns the same as [`Self::deadline`]. For a standalone node, ignores all faults except pauses.
    ///
    /// Use this for operations that need only a timer on a standalone node, but need shard messages in a cluster.
    pub fn cluster_deadline(&self, at: u64, within: u64) -> u64 {
        if self.outages.is_some() {
            self.deadline(at, within)
        } else {
            at.saturating_add(extend_limit(&self.pauses, at, within))
        }
    }

    /// Returns whether the cause of a fault window was present in `from..=to`.
    pub fn has_cause(&self, from: u64, to: u64) -> bool {
        self.causes.overlaps(from, to)
    }

    /// Returns whether a cluster had a fault window in `from..=to`. Always `false` for a standalone node.
    ///
    /// During such a window, shard messages may have been lost and resent to another leader.
    pub fn is_disrupted(&self, from: u64, to: u64) -> bool {
        self.outages.is_some() && self.all.overlaps(from, to)
    }

    /// Returns whether a fault window may have failed an operation in `from..=to`, or caused its retry.
    ///
    /// On a standalone node, this happens if a channel has stopped after a disk error. The windows of such a node do
    /// not include [`RECOVERY_MARGIN`], so the margin is added here.
    pub fn may_affect(&self, from: u64, to: u64) -> bool {
        self.all.overlaps(if self.outages.is_some() { from } else { from.saturating_sub(RECOVERY_MARGIN) }, to)
    }

    /// Returns whether a cluster had an outage in `from..=to`. A plain failover is not an outage. Always `false` for a
    /// standalone node.
    ///
    /// During an outage a running node may be unreachable, so its peers may not know which clients are connected to it.
    pub fn has_outage(&self, from: u64, to: u64) -> bool {
        self.outages.as_ref().is_some_and(|all| all.overlaps(from.saturating_sub(RECOVERY_MARGIN), to))
    }
}

/// Returns for how many nanoseconds between `from` and `to` a shard of `node` may have been paused or overloaded.
pub fn stalled_within(h: &History, node: u8, from: u64, to: u64) -> u64 {
    let pauses = h.faults_of(node).filter(|(kind, ..)| *kind == FaultKind::Pause);
    let overloaded = h.cluster.nodes.get(&node).map_or(0, |states| states.overloaded.duration_within(from, to));
    pauses.map(|(_, a, b)| b.min(to).saturating_sub(a.max(from))).sum::<u64>() + overloaded
}

/// Like [`stalled_within`], but never more than the duration of the pauses around that time. Use this for time limits
/// that CPU overload extends only if a pause has caused it.
pub fn paused_within(h: &History, node: u8, from: u64, to: u64) -> u64 {
    let stalled @ 1.. = stalled_within(h, node, from, to) else { return 0 };
    let since = h.overloaded.since(from).next().map_or(from, |(start, _)| start.min(from));
    let period = to.saturating_sub(since);
    stalled.min(extend_limit(&pauses(h), since, period) - period)
}

/// Returns the periods in which any shard was paused.
pub fn pauses(h: &History) -> Intervals {
    h.fault_periods(&[FaultKind::Pause])
}

/// Returns the time limit `within` of work that starts at `at`, plus the duration of each of the `stalls` that can
/// delay the work. The backlog of a stall may last as long as the stall did, plus [`RECOVERY_MARGIN`].
pub fn extend_limit(stalls: &Intervals, at: u64, within: u64) -> u64 {
    stalls.since(0).fold(within, |limit, (from, to)| {
        let delays = from <= at.saturating_add(limit) && at <= to + (to - from) + RECOVERY_MARGIN;
        limit.saturating_add(if delays { to - from } else { 0 })
    })
}

#[cfg(test)]
mod tests;
