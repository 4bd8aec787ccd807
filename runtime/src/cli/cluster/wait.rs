//! The option `--wait`, which polls the status and prints the progress until a goal is reached.

use super::status::{EXIT_DEGRADED, elements, format_progress, format_status};
use crate::cli::api_client::{format_cell, get_json};
use crate::cli::formats::parse_duration;
use crate::cli::print_line;
use serde_json::Value;
use std::time::{Duration, Instant};
use wukong_client::ApiError;
use wukong_client::blocking::Api;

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
    fn is_reached(self, state: &Value) -> bool {
        let has_no_moves =
            |version: u64| state["topology_version"].as_u64() >= Some(version) && elements(&state["moves"]).is_empty();
        let is_postponed = |change: &Value| change["kind"] == "balance" && change["waits_for"] != "";
        match self {
            Self::Healthy(nodes) => {
                state["healthy"] == true && nodes.is_none_or(|count| count == elements(&state["nodes"]).len())
            }
            Self::Finished(version) => has_no_moves(version) && elements(&state["changes"]).iter().all(is_postponed),
            Self::NoMoves(version) => has_no_moves(version),
        }
    }
}

/// Prints the progress until `goal` is reached or `timeout` has passed. Returns the final status and the exit code.
pub fn wait_for(api: &Api, goal: Goal, timeout: Duration) -> Result<(String, u8), ApiError> {
    let started_at = Instant::now();
    let (mut responded_at, mut next_report_at, mut last_report) = (started_at, started_at, String::new());
    loop {
        let (response, is_overdue) = (get_json(api, "/cluster/status"), started_at.elapsed() >= timeout);
        if !matches!(response, Err(ApiError::Unreachable(_))) {
            responded_at = Instant::now();
        }
        let report = match response {
            Ok(state) if goal.is_reached(&state) => return Ok((format_status(&state).0, 0)),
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
                let envelope: Value = serde_json::from_str(&body).unwrap_or_else(|_| body.as_str().into());
                format!("The node has no status yet: {}", format_cell(envelope.get("msg").unwrap_or(&envelope)))
            }
            Err(ApiError::Unreachable(reason)) if !is_overdue && responded_at.elapsed() < UNREACHABLE_TIMEOUT => {
                format!("The node is unreachable: {reason}")
            }
            Err(error) => return Err(error),
        };
        if report != last_report && next_report_at <= Instant::now() {
            print_line(&report);
            (last_report, next_report_at) = (report, Instant::now() + REPORT_INTERVAL);
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn change_is_finished_only_in_a_current_status_without_work_that_can_proceed() {
        let is_finished = |version: u64, changes: Value| {
            Goal::Finished(7).is_reached(&json!({"topology_version": version, "changes": changes, "moves": []}))
        };
        assert!(is_finished(7, json!([])) && !is_finished(6, json!([])));
        assert!(is_finished(8, json!([{"kind": "balance", "waits_for": "the planner is paused"}])));
        assert!(!is_finished(8, json!([{"kind": "balance", "waits_for": ""}])));
        assert!(!is_finished(8, json!([{"kind": "queued_moves", "waits_for": "the planner is paused"}])));
        assert!(!Goal::NoMoves(7).is_reached(&json!({"topology_version": 7, "moves": [{"slot": 1}]})));
    }

    #[test]
    fn healthy_cluster_that_lacks_an_expected_node_is_not_the_goal() {
        let state = json!({"healthy": true, "nodes": [{"id": 1}]});
        assert_eq!([None, Some(1), Some(3)].map(|nodes| Goal::Healthy(nodes).is_reached(&state)), [true, true, false]);
    }
}
