//! The `wukongim cluster` command: a terminal client for the `/cluster` routes of the HTTP API.

use super::api_client::{ApiArgs, format_cell, format_table, get_json};
use anyhow::Result;
use serde_json::{Value, json};
use std::process::ExitCode;
use std::time::Duration;
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_util::limits::SLOTS;
use wukong_util::time_format::format_duration;

/// Exit code of `status` if the cluster is not healthy, and of `can-stop` if the node must keep running.
const EXIT_DEGRADED: u8 = 3;

/// Show the nodes, replicas, clocks and slot leaders, transfer a slot, or confirm the clock
///
///   wukongim cluster status
///   wukongim cluster can-stop 1002
///   wukongim cluster nodes --http 10.0.0.2:5001
///   wukongim cluster transfer 17 --to 1002
///   wukongim cluster confirm-clock
///
/// The output is the view of the node at --http.
///
/// Exit codes: 0 success, 1 request rejected or server unreachable, 2 invalid options,
/// 3 `status` found a node that is not ready, a slot without a leader or a replica
/// that is not in sync, or `can-stop` found that the node must keep running.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    #[command(subcommand)]
    action: Option<Action>,

    #[command(flatten)]
    api: ApiArgs,
}

#[derive(Clone, Copy, Debug, clap::Subcommand)]
enum Action {
    /// Show the health of the cluster (default)
    Status,
    /// Check whether a node can be stopped now without an outage or a loss of data
    CanStop {
        /// Node ID
        node: u16,
    },
    /// List the nodes and their addresses
    Nodes,
    /// List the leader of each slot; 0 means no leader
    Slots,
    /// Transfer the leadership of a slot to another node
    Transfer {
        /// Slot ID, as shown by `wukongim cluster slots`
        #[arg(value_parser = clap::value_parser!(u16).range(0..=i64::from(SLOTS) - 1))]
        slot: u16,
        /// Node ID of the new leader; that node must have a replica of the slot
        #[arg(long, value_name = "NODE")]
        to: u16,
    },
    /// Confirm that the date is right after the clock has jumped ahead; deletion by age then resumes
    ConfirmClock,
}

/// Runs `wukongim cluster` and prints the result.
pub fn run(args: &Args) -> Result<ExitCode> {
    let (text, code) = args.api.call(|api| execute(api, args.action.unwrap_or(Action::Status)))?;
    super::print_line(&text);
    Ok(ExitCode::from(code))
}

/// Performs `action` and returns the text to print and the exit code.
fn execute(api: &Api, action: Action) -> Result<(String, u8), ApiError> {
    let fetch_status = || get_json(api, "/cluster/status");
    let list = |name: &str, columns| Ok((format_table(&fetch_status()?[name], columns).unwrap_or_default(), 0));
    match action {
        Action::Status => Ok(format_status(&fetch_status()?)),
        Action::CanStop { node } => Ok(format_can_stop(&fetch_status()?, node)),
        Action::Nodes => list("nodes", "id state slots_led tcp_addr ws_addr api_addr peer_addr version"),
        Action::Slots => list("slots", "id leader_id"),
        Action::ConfirmClock => {
            let response = api.post("/cluster/confirm_clock", &json!({}))?;
            let text = match response["confirmed_jump_ms"].as_u64().unwrap_or(0) {
                0 => "The clock has not jumped. There is nothing to confirm.".to_owned(),
                ms => format!("Confirmed a jump of {}.", format_duration(Duration::from_millis(ms))),
            };
            Ok((text, 0))
        }
        Action::Transfer { slot, to } => {
            api.post("/cluster/transfer", &json!({"slot": slot, "node_id": to}))?;
            Ok((format!("Transferred slot {slot} to node {to}."), 0))
        }
    }
}

/// Describes the *cluster slot*, a Raft group that exists in addition to the slots for users and channels. It stores
/// the cluster's members, shared settings and feature level.
fn format_cluster_slot(slot: &Value) -> String {
    let (stored, leader) = (&slot["stored"], &slot["leader_id"]);
    let contents = stored["members"].as_array().map_or_else(
        || "none on this node".to_owned(),
        |members| {
            let (revision, level) = (&stored["settings_revision"], &stored["feature_level"]);
            format!("{} members, settings revision {revision}, feature level {level}", members.len())
        },
    );
    let leader = if leader == 0 { "none".to_owned() } else { leader.to_string() };
    format!("Stored state: {contents}. Voters: {}. Leader: {leader}.\n", slot["voters"])
}

/// Reports whether `node` can be stopped. Returns the text to print and the exit code.
fn format_can_stop(state: &Value, node: u16) -> (String, u8) {
    match state["nodes"].as_array().into_iter().flatten().find(|row| row["id"] == node) {
        None => (format!("Node {node} does not exist. Run `wukongim cluster nodes`."), 1),
        Some(row) if row["can_stop"] == true => (format!("Node {node} can be stopped now."), 0),
        // The node may also be running behind a broken link.
        Some(row) if row["state"] == "unreachable" => {
            let blocker = format_cell(&row["stop_blocker"]);
            (
                format!("Node {node} is stopped or unreachable. If it is running, do not stop it: {blocker}."),
                EXIT_DEGRADED,
            )
        }
        Some(row) => (format!("Do not stop node {node} now: {}.", format_cell(&row["stop_blocker"])), EXIT_DEGRADED),
    }
}

/// Describes a reachable node with replicas that are not in sync, as a line of its own. Empty for any other node.
fn format_catch_up(row: &Value) -> String {
    let (id, in_sync, replicas) = (&row["id"], &row["replicas_in_sync"], &row["replicas"]);
    if in_sync == replicas || row["state"] == "unreachable" {
        return String::new();
    }
    if row["state"] != "ready" {
        return format!(
            "\nNode {id} is behind. It may not catch up until the problem in the column ERROR is resolved."
        );
    }
    let progress = format!("\nNode {id} is catching up: {in_sync} of {replicas} slots are in sync.");
    match row["bytes_copied"].as_f64().filter(|bytes| *bytes > 0.0) {
        None => progress,
        Some(bytes) => {
            let (channels, mib) = (&row["channels_copied"], bytes / f64::from(1 << 20));
            format!("{progress} Copied for the other slots: {channels} channels, {mib:.1} MiB.")
        }
    }
}

/// Describes the clock problem of a node, as a line of its own. Empty if the node has none, or if the clock is only
/// unconfirmed because the node is not ready.
fn format_clock_problem(row: &Value) -> String {
    let (problem, state) = (format_cell(&row["clock"]["problem"]), &row["clock"]["state"]);
    let is_consequence = row["state"] == "not ready" && (state == "starting" || state == "unconfirmed");
    if problem.is_empty() || is_consequence { String::new() } else { format!("\nNode {}: {problem}", row["id"]) }
}

/// Formats the response of `GET /cluster/status`. Returns the text to print and the exit code.
fn format_status(state: &Value) -> (String, u8) {
    let count_healthy = |name: &str, is_healthy: fn(&Value) -> bool| {
        let rows = state[name].as_array().map_or(&[][..], Vec::as_slice);
        format!("{} of {} {name}", rows.iter().filter(|row| is_healthy(row)).count(), rows.len())
    };
    let heading = match format_cell(&state["cluster_id"]) {
        id if id.is_empty() => format!("Node {} is standalone", state["node_id"]),
        id => format!("Cluster {id}, as seen by node {}", state["node_id"]),
    };
    let (nodes, slots) =
        (count_healthy("nodes", |n| n["state"] == "ready"), count_healthy("slots", |s| s["leader_id"] != 0));
    let stored = state.get("cluster_slot").map(format_cluster_slot).unwrap_or_default();
    let (mut node_rows, mut notes) = (state["nodes"].clone(), String::new());
    for row in node_rows.as_array_mut().into_iter().flatten() {
        notes += &format_clock_problem(row);
        notes += &format_catch_up(row);
        row["in_sync"] = format!("{}/{}", row["replicas_in_sync"], row["replicas"]).into();
        row["can_stop"] = if row["can_stop"] == true { "yes" } else { "no" }.into();
        row["clock_offset"] = row["clock"]["offset_ms"].as_f64().map(|ms| format!("{:+.3}s", ms / 1e3)).into();
    }
    let columns = "id state slots_led in_sync can_stop connections uptime clock_offset error";
    let rows = format_table(&node_rows, columns).unwrap_or_default();
    let replication = format!("Under-replicated slots: {}.", state["slots_under_replicated"]);
    (
        format!("{heading}: {nodes} are ready, {slots} have a leader.\n{replication}\n{stored}\n{rows}{notes}"),
        if state["healthy"] == true { 0 } else { EXIT_DEGRADED },
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn catch_up_line_shows_progress_only_for_ready_node() {
        let line = |state: &str, bytes: u64| {
            format_catch_up(&json!({
                "id": 3, "state": state, "replicas": 64, "replicas_in_sync": 6, "channels_copied": 7,
                "bytes_copied": bytes,
            }))
        };
        assert_eq!(line("ready", 0), "\nNode 3 is catching up: 6 of 64 slots are in sync.");
        assert!(line("ready", 1 << 19).ends_with("in sync. Copied for the other slots: 7 channels, 0.5 MiB."));
        assert!(["not ready", "impaired"].iter().all(|state| line(state, 0).contains("may not catch up")));
        assert_eq!(line("unreachable", 0), "");
    }

    #[test]
    fn can_stop_says_that_unreachable_node_may_be_stopped_already() {
        let state = json!({"nodes": [{"id": 2, "state": "unreachable", "can_stop": false, "stop_blocker": "why"}]});
        let (text, code) = format_can_stop(&state, 2);
        assert!(code == EXIT_DEGRADED && text.starts_with("Node 2 is stopped or unreachable."), "{text}");
    }
}
