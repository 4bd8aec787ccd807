//! Determines when the server may have lost the text of open lanes, which it holds only in memory.

use crate::history::fault_windows::{RECOVERY_MARGIN, outages};
use crate::history::intervals::Intervals;
use crate::history::scope::TRANSFER_DURATION_MAX;
use crate::history::{Call, Event, History};
use std::collections::BTreeMap;
use wukong_api::limits::SHUTDOWN_GRACE;

/// A shutdown that takes this long may have given up on saving text, in nanoseconds. It allows for a fast clock.
const SHUTDOWN_TIME_MAX: u64 = SHUTDOWN_GRACE.as_nanos() as u64 / 100 * 99;

/// The periods in which buffered text may have been lost.
#[derive(Debug)]
pub(super) struct TextLosses<'a>(&'a History, Intervals);

impl<'a> TextLosses<'a> {
    /// A process loses its text if it exits without completing a graceful shutdown in time. In a cluster, an outage can
    /// also make a slot's leader lose its leadership.
    pub fn new(h: &'a History) -> Self {
        let mut periods = Vec::new();
        let mut stopping_since = BTreeMap::new();
        let mut is_planned = BTreeMap::new();
        for (at, event) in &h.events {
            match *event {
                Event::Stopping { node } => {
                    stopping_since.entry(node).or_insert(*at);
                }
                Event::Stopped { node } => {
                    is_planned
                        .insert(node, stopping_since.get(&node).is_some_and(|since| at - since < SHUTDOWN_TIME_MAX));
                }
                Event::Crash { node, .. } => {
                    let since = stopping_since.remove(&node).unwrap_or(*at);
                    periods.extend((is_planned.remove(&node) != Some(true)).then_some((since, *at)));
                }
                _ => {}
            }
        }
        if !h.is_cluster() {
            return Self(h, periods.into_iter().collect());
        }
        // A node that has just restarted has no links yet, which counts as an outage. During a rolling restart, the
        // other nodes keep their majority, so that outage explains no loss.
        let overloaded_from = h.overloaded.since(0).next().map_or(u64::MAX, |(from, _)| from);
        let faults_from = h.rolling_restart().map_or(0, |period| period.end.min(overloaded_from));
        let all =
            periods.iter().copied().chain(outages(h)).map(|(from, to)| (from, to.saturating_add(RECOVERY_MARGIN)));
        Self(h, all.filter(|(_, to)| *to > faults_from).chain(periods.iter().copied()).collect())
    }

    /// Returns whether text of the channel of `read` may have been lost between the time `from` and the end of `read`.
    /// In a cluster, this also requires a leader change of the channel's slot, during a period or a transfer that
    /// began in one.
    pub fn precedes(&self, read: &Call, from: u64) -> bool {
        let Self(h, periods) = self;
        let to = read.ended.unwrap_or(u64::MAX);
        let slot = read.acked_seqs.first().map(|(channel, ..)| h.slot(&h.channels[*channel as usize].key.id));
        let is_lossy =
            |at: u64| (from..=to).contains(&at) && periods.overlaps(at.saturating_sub(TRANSFER_DURATION_MAX), at);
        let has_new_leader = |slot| h.leader_changes_of(slot).any(|(at, ..)| is_lossy(at));
        periods.overlaps(from, to) && (!h.is_cluster() || slot.is_none_or(has_new_leader))
    }
}
