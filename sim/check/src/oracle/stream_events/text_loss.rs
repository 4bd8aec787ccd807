//! Determines when the server may have lost the text of open lanes, which it holds only in memory.

use crate::history::fault_windows::{RECOVERY_MARGIN, outages};
use crate::history::intervals::Intervals;
use crate::history::{Call, Event, History};
use crate::scenario::fault::FaultKind;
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
        let (mut periods, mut stopping_since, mut is_planned) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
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
        // A node that has just restarted has no links yet, which counts as an outage. During a rolling restart, the
        // other nodes keep their majority, so that outage explains no loss.
        let is_rolling_restart = h.survives_any_node() && matches!(h.faults[..], [(FaultKind::RollingRestart, ..)]);
        if !h.is_cluster() || (is_rolling_restart && !h.overloaded.overlaps(0, u64::MAX)) {
            return Self(h, periods.into_iter().collect());
        }
        let all = periods.into_iter().chain(outages(h));
        Self(h, all.map(|(from, to)| (from, to.saturating_add(RECOVERY_MARGIN))).collect())
    }

    /// Returns whether text of the channel of `read` may have been lost between the time `from` and the end of `read`.
    /// In a cluster, this also requires a leader change of the channel's slot.
    pub fn precedes(&self, read: &Call, from: u64) -> bool {
        let (Self(h, periods), to) = (self, read.ended.unwrap_or(u64::MAX));
        let slot = read.bounds.first().map(|(channel, ..)| h.slot(&h.channels[*channel as usize].key.id));
        let has_new_leader = |slot| h.leader_changes_of(slot).any(|(at, ..)| (from..=to).contains(&at));
        periods.overlaps(from, to) && (!h.is_cluster() || slot.is_none_or(has_new_leader))
    }
}
