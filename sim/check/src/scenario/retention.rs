//! The `retention` line of a scenario and its generator. The workload itself is in `sim/src/world/retention`.

use super::fault::{Fault, FaultFields, FaultKind, Target};
use super::hooks::Feed;
use super::line::{Nanos, lines};
use super::{Population, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;
use wukong_api::ids::FeedKind;

/// The prefix of the IDs of the channels that the retention backend uses.
pub const CHANNEL_PREFIX: &str = "archive";

lines! {
    /// The `retention` line: a backend that deletes messages through API calls and retention rules. It uses separate
    /// channels that only it writes to.
    Retention "retention" {
        /// Number of channels that the backend uses. 0 disables the backend.
        channels: u32 = 0,
        /// Mean duration between two actions of the backend.
        think: Nanos = Nanos(30 * MS),
        /// Duration for which the rows of deleted messages stay on disk before they are pruned.
        delay: Nanos = Nanos(2 * SEC),
    }
}

impl Scenario {
    /// Replaces the workload with a retention backend and three users, and generates new hook receivers.
    ///
    /// The existing faults are kept, and their start times are scaled to the new length of the run.
    #[must_use]
    pub fn with_retention(self) -> Self {
        let mut rng = Rng::fork(self.seed, "retention", 0);
        let mut s = Self { groups: Vec::new(), backends: Vec::new(), ..self.without_hooks() };
        s.registers = <_>::default();
        let (old_length, length) = (s.run.length.0, rng.between(15, 35) * SEC);
        (s.run.length, s.run.events) = (Nanos(length), 0);
        for fault in &mut s.faults {
            fault.fields.at.0 = fault.fields.at.0 / MS * (length / MS) / (old_length / MS) * MS;
        }
        // An idle channel quiesces: it stops sending replication messages. If that happens while a node is down, only
        // bulk sync gives that node the entries that it missed.
        s.populations = vec![Population { users: 3, ..Population::default() }];
        let delay = Nanos(*rng.pick(&[500 * MS, 2 * SEC]));
        s.retention = Retention { channels: rng.between(2, 3) as u32, delay, ..Retention::default() };
        if s.node.nodes > 2 && rng.chance(600) {
            // Keep the node down long enough for the others to prune the entries that it missed.
            let (at, down) = (Nanos(rng.between(3 * SEC, length) / MS * MS), Nanos(rng.between(4, 12) * SEC));
            let node = Target::Node(rng.below(u64::from(s.node.nodes)) as u8);
            s.faults.push(Fault {
                kind: FaultKind::Crash,
                fields: FaultFields { at, down, node, ..FaultFields::default() },
            });
            s.faults.sort_by_key(|f| (f.fields.at, f.kind));
        }
        s.with_hooks().maybe_with_wrong_date(300)
    }

    /// Adds a slow retention backend to the existing workload of 15% of the scenarios that are at most a minute long.
    pub(super) fn maybe_add_retention(mut self) -> Self {
        let mut rng = Rng::fork(self.seed, "added retention", 0);
        if rng.chance(150) && self.run.length.0 <= 60 * SEC {
            self.retention = Retention { channels: 2, think: Nanos(200 * MS), ..Retention::default() };
        }
        self
    }

    /// Adds hook receivers that get the messages and stream ends of the retention backend. Their poison items become
    /// dead letters within seconds, so that the retention rules can catch up before the run ends.
    pub(super) fn adapt_hooks_to_retention(&mut self) {
        // The simulated interceptors know only the messages of the other workloads.
        self.interceptors.clear();
        for kind in [FeedKind::Stored, FeedKind::Stream] {
            if !self.feeds.iter().any(|feed| feed.to == 0 && feed.kind == kind) {
                self.feeds.push(Feed { kind, ..Feed::default() });
            }
        }
        for feed in &mut self.feeds {
            feed.exclude_type = if feed.to == 0 { 0 } else { feed.exclude_type };
            if feed.poison > 0 {
                (feed.max_retry_age, feed.max_backoff) = (Nanos(2 * SEC), Nanos(200 * MS));
            }
        }
    }
}
