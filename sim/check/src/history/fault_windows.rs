//! When something was wrong, and what is promised had to wait.

use crate::clock::SEC;
use crate::history::cluster::Intervals;
use crate::history::{Event, History};
use crate::scenario::fault::FaultKind;

/// In a cluster a trouble lasts so much longer than its cause: a roll call takes up to that, and what was lost is asked again within it.
pub const RECOVERY_MARGIN: u64 = 2 * SEC;

/// When a shard, its disk or a link may not have worked. No oracle has another notion of that.
#[derive(Clone, Debug, Default)]
pub struct FaultWindows {
    all: Intervals,
    /// Of a cluster: those that are more than a failover.
    outages: Option<Intervals>,
}

/// Clocks that jump, little space, and clients that read nothing keep no shard from working. What a crash, a stop or a hang does is
/// recorded when it happens.
pub const fn causes_outage(kind: FaultKind) -> bool {
    use FaultKind::{ClockJump, Crash, Flood, Freeze, Hang, Idle, LowSpace, RollingRestart, Shutdown, Storm};
    !matches!(kind, ClockJump | LowSpace | Freeze | Storm | Crash | Shutdown | Flood | Idle | RollingRestart | Hang)
}

/// Each time that something which runs was kept from working, or from reaching the others; in any order.
pub fn outages(h: &History) -> impl Iterator<Item = (u64, u64)> {
    let faults = h.faults.iter().filter(|(kind, ..)| causes_outage(*kind)).map(|(_, from, to)| (*from, *to));
    faults.chain(h.overloaded.iter().copied()).chain(h.cluster.partitioned.since(0))
}

impl FaultWindows {
    pub fn new(h: &History) -> Self {
        if !h.is_cluster() {
            return Self::standalone(h);
        }
        // A node that is down is no trouble once the others have heard of it and lead its slots.
        let extend = |(from, to): (u64, u64)| (from, to.saturating_add(RECOVERY_MARGIN));
        let all = outages(h).chain(h.cluster.unstable.since(0)).map(extend).collect();
        Self { all, outages: Some(outages(h).map(extend).collect()) }
    }

    fn standalone(h: &History) -> Self {
        let mut all: Vec<(u64, u64)> = outages(h).collect();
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

    /// When `within` has passed since `at`, and since the last trouble: by then it must be done.
    pub fn deadline(&self, at: u64, within: u64) -> u64 {
        self.all.deadline(at, within)
    }

    /// The same for what a node alone does by its clock, and a cluster by mail.
    pub fn cluster_deadline(&self, at: u64, within: u64) -> u64 {
        if self.outages.is_some() { self.deadline(at, within) } else { at.saturating_add(within) }
    }

    /// A cluster was troubled within the span: mail may have been lost, and sent again to another leader. Never of a node alone.
    pub fn is_disrupted(&self, from: u64, to: u64) -> bool {
        self.outages.is_some() && self.all.overlaps(from, to)
    }

    /// Worse than that: a node that runs may not have been heard, so that nobody knew of its connections. A failover alone is not that.
    pub fn has_outage(&self, from: u64, to: u64) -> bool {
        self.outages.as_ref().is_some_and(|all| all.overlaps(from, to))
    }
}

/// How long shards may have stood still within a span, or had too much to do.
pub fn stalled_within(h: &History, from: u64, to: u64) -> u64 {
    let overlap = |a: u64, b: u64| b.min(to).saturating_sub(a.max(from));
    let pauses = h.faults.iter().filter(|(kind, ..)| *kind == FaultKind::Pause);
    pauses.map(|(_, a, b)| overlap(*a, *b)).sum::<u64>() + h.overloaded_within(from, to)
}

#[cfg(test)]
mod tests;
