//! Formats the response of `GET /cluster/status`.

use crate::cli::api_client::{format_cell, format_table};
use serde_json::Value;

/// Exit code of `status` if the cluster is not healthy, of `can-stop` if the node must keep running, and of `--wait`
/// after its timeout.
pub const EXIT_DEGRADED: u8 = 3;

/// Returns the elements of a JSON array, or none for any other value.
pub fn elements(list: &Value) -> &[Value] {
    list.as_array().map_or(&[][..], Vec::as_slice)
}

/// Describes the *cluster slot*, a Raft group that exists in addition to the slots for users and channels. It stores
/// the cluster's members, shared settings and feature level. Empty for a standalone node.
fn format_cluster_slot(state: &Value) -> String {
    let Some(slot) = state.get("cluster_slot") else { return String::new() };
    let (stored, leader) = (&slot["stored"], &slot["leader_id"]);
    let contents = if stored.is_null() {
        "none on this node".to_owned()
    } else {
        let (revision, level) = (&stored["settings_revision"], &stored["feature_level"]);
        format!("{} members, settings revision {revision}, feature level {level}", elements(&state["nodes"]).len())
    };
    let leader = if leader == 0 { "none".to_owned() } else { leader.to_string() };
    format!("Stored state: {contents}. Voters: {}. Leader: {leader}.\n", slot["voters"])
}

/// Reports whether `node` can be stopped. Returns the text to print and the exit code.
pub fn format_can_stop(state: &Value, node: u16) -> (String, u8) {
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
    if in_sync == replicas || row["state"] == "unreachable" || row["membership"] == "joining" {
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

/// Describes a node's part in an unfinished change of settings, as a line of its own. Empty if it has none.
fn format_settings(row: &Value, stored_revision: &Value) -> String {
    let (id, revision) = (&row["id"], &row["settings_revision"]);
    let keys = Vec::from_iter(elements(&row["transitional_settings"]).iter().map(format_cell));
    if revision.is_number() && stored_revision.is_number() && revision != stored_revision {
        format!("\nNode {id} runs settings revision {revision}, but the stored one is {stored_revision}.")
    } else if !keys.is_empty() {
        format!("\nNode {id}: remove {} to finish the change of settings.", keys.join(" and "))
    } else {
        String::new()
    }
}

/// Returns the table of the nodes, followed by a line for each of their problems.
fn format_nodes(state: &Value) -> String {
    let (mut rows, mut notes) = (state["nodes"].clone(), String::new());
    for row in rows.as_array_mut().into_iter().flatten() {
        notes += &format_clock_problem(row);
        notes += &format_catch_up(row);
        notes += &format_settings(row, &state["cluster_slot"]["stored"]["settings_revision"]);
        row["in_sync"] = format!("{}/{}", row["replicas_in_sync"], row["replicas"]).into();
        row["can_stop"] = if row["can_stop"] == true { "yes" } else { "no" }.into();
        row["clock_offset"] = row["clock"]["offset_ms"].as_f64().map(|ms| format!("{:+.3}s", ms / 1e3)).into();
    }
    let zone = if elements(&rows).iter().any(|row| row["zone"] != "") { " zone" } else { "" };
    let columns = format!("id state membership{zone} slots_led in_sync can_stop connections uptime clock_offset error");
    format_table(&rows, &columns).unwrap_or_default() + &notes
}

/// Describes one element of `changes`.
fn format_change(change: &Value) -> String {
    let (description, waits_for) = (format_cell(&change["description"]), format_cell(&change["waits_for"]));
    if waits_for.is_empty() { description } else { format!("{description}: {waits_for}") }
}

/// Lists the unfinished changes and the moves in progress, as a paragraph of its own. Empty if there are none.
fn format_changes(state: &Value) -> String {
    let mut moves = state["moves"].clone();
    for row in moves.as_array_mut().into_iter().flatten() {
        let mib = row["bytes_copied"].as_f64().unwrap_or(0.0) / f64::from(1 << 20);
        row["copied"] = format!("{} channels, {mib:.1} MiB", row["channels_copied"]).into();
        row["blocked"] = if row["blocked"] == true { "yes" } else { "no" }.into();
    }
    let mut lines = Vec::from_iter(elements(&state["changes"]).iter().map(|c| format!("- {}", format_change(c))));
    lines.extend(format_table(&moves, "slot from to stage copied blocked waits_for"));
    if lines.is_empty() {
        return String::new();
    }
    format!("\n\nUnfinished changes (moves left: {}):\n{}", state["moves_left"], lines.join("\n"))
}

/// Summarizes what keeps the cluster from being healthy, for the output of `--wait`.
pub fn format_progress(state: &Value) -> String {
    let (moves_left, under_replicated) = (&state["moves_left"], &state["slots_under_replicated"]);
    let mut lines = vec![format!(
        "Nodes: {}. Moves left: {moves_left}. Under-replicated slots: {under_replicated}.",
        elements(&state["nodes"]).len()
    )];
    lines.extend(elements(&state["changes"]).iter().map(format_change));
    for row in elements(&state["moves"]).iter().filter(|row| row["blocked"] == true) {
        lines.push(format!("the move of slot {} is blocked: {}", row["slot"], format_cell(&row["waits_for"])));
    }
    for row in elements(&state["nodes"]).iter().filter(|row| row["state"] != "ready" && row["membership"] == "active") {
        lines.push(format!("node {} is {}: {}", row["id"], format_cell(&row["state"]), format_cell(&row["error"])));
    }
    lines.join("\n- ")
}

/// Describes an unfinished upgrade, as a line of its own. Empty if no node supports more than the active level.
fn format_upgrade(state: &Value) -> String {
    let (active, nodes) = (&state["feature_level"], elements(&state["nodes"]));
    let supported = |node: &Value| node["supported_feature_level"].as_u64();
    let Some(level) = nodes.iter().filter_map(supported).max().filter(|level| Some(*level) > active.as_u64()) else {
        return String::new();
    };
    let behind = Vec::from_iter(nodes.iter().filter(|n| supported(n) != Some(level)).map(|n| n["id"].to_string()));
    if behind.is_empty() {
        format!("\nFeature level {active} is active. Run `wukongim cluster upgrade` to activate level {level}.")
    } else {
        format!("\nFeature level {active} is active. Level {level} waits for these nodes: {}.", behind.join(", "))
    }
}

/// Formats the whole status. Returns the text to print and the exit code.
pub fn format_status(state: &Value) -> (String, u8) {
    let count_healthy = |name: &str, is_healthy: fn(&Value) -> bool| {
        let rows = elements(&state[name]);
        format!("{} of {} {name}", rows.iter().filter(|row| is_healthy(row)).count(), rows.len())
    };
    let heading = match format_cell(&state["cluster_id"]) {
        id if id.is_empty() => format!("Node {} is standalone", state["node_id"]),
        id => format!("Cluster {id}, as seen by node {}", state["node_id"]),
    };
    let (nodes, slots) =
        (count_healthy("nodes", |n| n["state"] == "ready"), count_healthy("slots", |s| s["leader_id"] != 0));
    let tolerance = match state["failures_survived"].as_u64() {
        Some(count) => format!("Nodes that may fail now: {count}."),
        None => "Some slots have no majority of running replicas.".to_owned(),
    };
    let (under_replicated, factor) = (&state["slots_under_replicated"], &state["replication_factor"]);
    let mut text = format!(
        "{heading}: {nodes} are ready, {slots} have a leader.\n\
         Under-replicated slots: {under_replicated}. Replication factor: {factor}. {tolerance}\n{}\n{}{}",
        format_cluster_slot(state),
        format_nodes(state),
        format_changes(state)
    );
    text += &format_upgrade(state);
    if state["paused"] == true {
        text += "\nThe planner is paused. Run `wukongim cluster resume` to let it move replicas.";
    }
    text.extend(elements(&state["warnings"]).iter().map(|warning| format!("\nWarning: {}", format_cell(warning))));
    (text, if state["healthy"] == true { 0 } else { EXIT_DEGRADED })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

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

    #[test]
    fn settings_line_names_another_revision_or_a_transitional_setting() {
        let line = |revision: Value, keys: Value| {
            format_settings(&json!({"id": 2, "settings_revision": revision, "transitional_settings": keys}), &json!(4))
        };
        assert_eq!(line(json!(4), json!([])) + &line(Value::Null, Value::Null), "");
        assert_eq!(line(json!(5), json!([])), "\nNode 2 runs settings revision 5, but the stored one is 4.");
        assert!(line(json!(4), json!(["jwt.acceptedSecret"])).contains("remove jwt.acceptedSecret to finish"));
    }

    #[test]
    fn progress_names_only_blocked_moves_and_unexpected_outages() {
        let node =
            |id: u16, membership| json!({"id": id, "state": "not ready", "membership": membership, "error": "e"});
        let state = json!({
            "moves_left": 9, "slots_under_replicated": 0, "nodes": [node(3, "active"), node(4, "leaving")],
            "changes": [{"description": "node 4 is being removed", "waits_for": ""}],
            "moves": [{"slot": 1, "blocked": false, "waits_for": "a"}, {"slot": 2, "blocked": true, "waits_for": "b"}],
        });
        assert_eq!(
            format_progress(&state),
            "Nodes: 2. Moves left: 9. Under-replicated slots: 0.\n- node 4 is being removed\n\
             - the move of slot 2 is blocked: b\n- node 3 is not ready: e"
        );
    }
}
