//! The option `--wait`, which polls the status and prints the progress until a goal is reached.

use super::fetch_status;
use super::status::{EXIT_DEGRADED, format_progress, format_status};
use crate::cli::api_client::{error_message, printable};
use crate::cli::formats::parse_duration;
use crate::cli::print_line;
use std::time::{Duration, Instant};
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_types::cluster::status::{ClusterStatus, UnfinishedChange};

/// Interval between two requests for the status.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Minimum interval between two reports of the progress.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// Maximum time for which the queried node may be unreachable, for example because it restarts.
const UNREACHABLE_TIMEOUT: Duration = Duration::from_secs(120);

// A doc comment would replace the description of the command that includes these options.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct WaitArgs {
    /// Show the progress until the work is finished. Interrupting the command does not stop the work.
    #[arg(long)]
    pub wait: bool,
    /// Maximum time for --wait
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = parse_duration, requires = "wait")]
    pub timeout: Duration,
}

/// The state that `--wait` waits for.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    /// The cluster is healthy, and has this number of nodes if there is one.
    Healthy(Option<usize>),
    /// The node knows this topology version, and no change is unfinished. Balancing counts only while it can proceed.
    Finished(u64),
    /// The node knows this topology version, and no slot is moving.
    NoMoves(u64),
}

impl Goal {
    /// Returns whether waiting is useless. A status from before the change does not count.
    const fn is_blocked(self, state: &ClusterStatus) -> bool {
        let version = match self {
            Self::Healthy(_) => 0,
            Self::Finished(version) | Self::NoMoves(version) => version,
        };
        state.progress.needs_operator && state.topology_version >= version
    }

    fn is_reached(self, state: &ClusterStatus) -> bool {
        let has_no_moves = |version: u64| state.topology_version >= version && state.progress.moves.is_empty();
        let is_postponed = |change: &UnfinishedChange| change.kind == "balance" && !change.waits_for.is_empty();
        match self {
            Self::Healthy(nodes) => state.healthy && nodes.is_none_or(|count| count == state.nodes.len()),
            Self::Finished(version) => has_no_moves(version) && state.progress.changes.iter().all(is_postponed),
            Self::NoMoves(version) => has_no_moves(version),
        }
    }
}

/// Prints the progress until `goal` is reached or blocked, or for `timeout`. Returns the last status and the exit code.
pub fn wait_for(api: &Api, goal: Goal, timeout: Duration) -> Result<(String, u8), ApiError> {
    let started_at = Instant::now();
    let mut responded_at = started_at;
    let mut next_report_at = started_at;
    let mut last_report = String::new();
    loop {
        let response = fetch_status(api);
        let is_overdue = started_at.elapsed() >= timeout;
        if !matches!(response, Err(ApiError::Unreachable(_))) {
            responded_at = Instant::now();
        }
        let report = match response {
            Ok(state) if goal.is_reached(&state) => return Ok((format_status(&state).0, 0)),
            Ok(state) if goal.is_blocked(&state) => {
                let status = format_status(&state).0;
                return Ok((
                    format!("{status}\nStopped waiting, because corrupt data blocks the work."),
                    EXIT_DEGRADED,
                ));
            }
            Ok(state) if is_overdue => {
                let status = format_status(&state).0;
                return Ok((
                    format!("{status}\nStopped waiting after {timeout:?}. The work continues."),
                    EXIT_DEGRADED,
                ));
            }
            Ok(state) => format_progress(&state),
            // The node is busy, is starting, or waits to join.
            Err(ApiError::Status(400 | 503, body)) if !is_overdue => {
                format!("The node has no status yet: {}", error_message(&body).unwrap_or_else(|| printable(&body)))
            }
            Err(ApiError::Unreachable(reason)) if !is_overdue && responded_at.elapsed() < UNREACHABLE_TIMEOUT => {
                format!("The node is unreachable: {reason}")
            }
            Err(error) => return Err(error),
        };
        if report != last_report && next_report_at <= Instant::now() {
            print_line(&report);
            last_report = report;
            next_report_at = Instant::now() + REPORT_INTERVAL;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_types::cluster::status::{NodeStatus, SlotMoveStatus};

    #[test]
    fn change_is_finished_only_in_a_current_status_without_work_that_can_proceed() {
        let is_finished = |topology_version: u64, change: Option<(&str, &str)>| {
            let mut state = ClusterStatus { topology_version, ..Default::default() };
            state.progress.changes.extend(change.map(|(kind, waits_for)| UnfinishedChange {
                kind: kind.into(),
                waits_for: waits_for.into(),
                ..Default::default()
            }));
            Goal::Finished(7).is_reached(&state)
        };
        assert!(is_finished(7, None) && !is_finished(6, None));
        assert!(is_finished(8, Some(("balance", "the planner is paused"))));
        assert!(!is_finished(8, Some(("balance", ""))));
        assert!(!is_finished(8, Some(("queued_moves", "the planner is paused"))));
        let mut moving = ClusterStatus { topology_version: 7, ..Default::default() };
        moving.progress.moves.push(SlotMoveStatus::default());
        assert!(!Goal::NoMoves(7).is_reached(&moving));
    }

    #[test]
    fn wait_ends_if_a_current_status_needs_an_operator() {
        let mut state = ClusterStatus { topology_version: 7, ..Default::default() };
        assert!(!Goal::Finished(7).is_blocked(&state));
        state.progress.needs_operator = true;
        assert!(Goal::Finished(7).is_blocked(&state) && !Goal::Finished(8).is_blocked(&state));
    }

    #[test]
    fn healthy_cluster_that_lacks_an_expected_node_is_not_the_goal() {
        let state = ClusterStatus { healthy: true, nodes: vec![NodeStatus::default()], ..Default::default() };
        assert_eq!([None, Some(1), Some(3)].map(|nodes| Goal::Healthy(nodes).is_reached(&state)), [true, true, false]);
    }
}
