//! When something was wrong, and what is promised had to wait.

use crate::clock::SEC;
use crate::history::cluster::Periods;
use crate::history::{Event, History};
use crate::scenario::fault::Kind;

/// In a cluster a trouble lasts so much longer than its cause: a roll call takes up to that, and what was lost is asked again within it.
pub const SETTLES: u64 = 2 * SEC;

/// When a shard, its disk or a link may not have worked. No oracle has another notion of that.
#[derive(Clone, Debug, Default)]
pub struct Troubles {
    all: Periods,
    /// Of a cluster: those that are more than a failover.
    hindrances: Option<Periods>,
}

/// Clocks that jump, little space, and clients that read nothing keep no shard from working. What a crash, a stop or a hang does is
/// recorded when it happens.
pub const fn hinders(kind: Kind) -> bool {
    use Kind::{Crash, Flood, Freeze, Hang, Idle, Jump, Low, Roll, Stop, Storm};
    !matches!(kind, Jump | Low | Freeze | Storm | Crash | Stop | Flood | Idle | Roll | Hang)
}

/// Each time that something which runs was kept from working, or from reaching the others; in any order.
pub fn hindrances(h: &History) -> impl Iterator<Item = (u64, u64)> {
    let faults = h.faults.iter().filter(|(kind, ..)| hinders(*kind)).map(|(_, from, to)| (*from, *to));
    faults.chain(h.behind.iter().copied()).chain(h.cluster.apart.since(0))
}

impl Troubles {
    pub fn of(h: &History) -> Self {
        if !h.is_cluster() {
            return Self::alone(h);
        }
        // A node that is down is no trouble once the others have heard of it and lead its slots.
        let longer = |(from, to): (u64, u64)| (from, to.saturating_add(SETTLES));
        let all = hindrances(h).chain(h.cluster.changing.since(0)).map(longer).collect();
        Self { all, hindrances: Some(hindrances(h).map(longer).collect()) }
    }

    fn alone(h: &History) -> Self {
        let mut all: Vec<(u64, u64)> = hindrances(h).collect();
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
        Self { all: all.into_iter().collect(), hindrances: None }
    }

    /// When `within` has passed since `at`, and since the last trouble: by then it must be done.
    pub fn due(&self, at: u64, within: u64) -> u64 {
        self.all.due(at, within)
    }

    /// The same for what a node alone does by its clock, and a cluster by mail.
    pub fn due_by_mail(&self, at: u64, within: u64) -> u64 {
        if self.hindrances.is_some() { self.due(at, within) } else { at.saturating_add(within) }
    }

    /// A cluster was troubled within the span: mail may have been lost, and sent again to another leader. Never of a node alone.
    pub fn shaken(&self, from: u64, to: u64) -> bool {
        self.hindrances.is_some() && self.all.touch(from, to)
    }

    /// Worse than that: a node that runs may not have been heard, so that nobody knew of its connections. A failover alone is not that.
    pub fn unheard(&self, from: u64, to: u64) -> bool {
        self.hindrances.as_ref().is_some_and(|all| all.touch(from, to))
    }
}

/// How long shards may have stood still within a span, or had too much to do.
pub fn stood_still(h: &History, from: u64, to: u64) -> u64 {
    let within = |a: u64, b: u64| b.min(to).saturating_sub(a.max(from));
    let pauses = h.faults.iter().filter(|(kind, ..)| *kind == Kind::Pause);
    pauses.map(|(_, a, b)| within(*a, *b)).sum::<u64>() + h.behind_within(from, to)
}

#[cfg(test)]
mod tests;
