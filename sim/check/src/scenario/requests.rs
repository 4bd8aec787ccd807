//! The `requests` line of a scenario. The workload itself is in `sim/src/world/requests`.

use super::Scenario;
use super::line::{Nanos, lines, parse_fields};
use crate::clock::MS;
use anyhow::{Result, bail, ensure};
use wukong_api::ids::channel_type::{DATA, INFO, LIVE};

/// The channel type of the workload's group that has an interceptor.
pub const GROUP_TYPE: u8 = 201;
/// The largest value of [`Requests::kinds`].
const KINDS_MAX: u32 = 100;

lines! {
    /// The `requests` line: six users and a backend that send any API request. They have their own channels and their
    /// own hook receiver, and the [model](crate::model) checks the results.
    Requests "requests" {
        /// Mean duration between two bursts of requests. It is 0 if the scenario has no such line.
        think: Nanos = Nanos(0),
        /// The delay of the whole workload.
        start: Nanos = Nanos(0),
        /// The channel type of the open channel: 6, 7 or 9. No `groups` line may have this type.
        room_type: u8 = LIVE,
        /// If not 0, the run has up to this many kinds of requests besides SENDs, and at most two channels. Consecutive
        /// bursts then share their user, so that the same few requests race again and again.
        kinds: u32 = 0,
        /// Whether a further user's account is deleted and erased. A run with an upgrade ignores this.
        deletes_account: bool = false,
    }
}

impl Requests {
    /// Parses the keys of a `requests` line, which must enable the workload.
    pub(super) fn parse(keys: &[&str]) -> Result<Self> {
        let requests: Self = parse_fields(keys)?;
        ensure!(requests.think.0 >= MS, "requests: think must be 1ms or more, as in `requests think=50ms`");
        let kinds = requests.kinds;
        ensure!(kinds <= KINDS_MAX, "requests: kinds must be at most {KINDS_MAX}, not {kinds}");
        Ok(requests)
    }

    /// Returns whether the scenario has this workload.
    #[must_use]
    pub const fn is_enabled(&self) -> bool {
        self.think.0 > 0
    }
}

impl Scenario {
    pub(super) fn unused_open_types(&self) -> Vec<u8> {
        let is_unused = |kind: &u8| self.groups.iter().all(|groups| groups.channel_type != *kind);
        [LIVE, DATA, INFO].into_iter().filter(is_unused).collect()
    }

    pub(super) fn check_requests(&self) -> Result<()> {
        if self.node.history_joined && !self.groups.is_empty() {
            bail!("node: history_joined=on does not support `groups` lines; use a `requests` line");
        }
        if !self.requests.is_enabled() {
            return Ok(());
        }
        if !self.feeds.is_empty() || !self.interceptors.is_empty() {
            bail!("requests: the workload has its own hooks; remove the `feed` and `interceptor` lines");
        }
        let shares_group_type = self.groups.iter().any(|groups| groups.channel_type == GROUP_TYPE);
        if shares_group_type || !self.unused_open_types().contains(&self.requests.room_type) {
            bail!("requests: room_type must be 6, 7 or 9, and no groups may have that type or {GROUP_TYPE}");
        }
        Ok(())
    }
}
