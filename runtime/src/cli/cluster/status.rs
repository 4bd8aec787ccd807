//! Formats the response of `GET /cluster/status`.

use crate::cli::api_client::{format_table, printable};
use serde_json::json;
use wukong_types::cluster::status::{ClusterStatus, NodeDetails, NodeStatus, StoredClusterState, UnfinishedChange};

/// Exit code of `status` if the cluster is not healthy, of `can-stop` if the node must keep running, and of `--wait`
/// after its timeout.
pub const EXIT_DEGRADED: u8 = 3;

/// Describes the *cluster slot*, a Raft group that exists in addition to the slots for users and channels. It stores
/// the cluster's members, shared settings and feature level. Empty for a standalone node.
fn format_cluster_slot(state: &ClusterStatus) -> String {
    let Some(slot) = &state.cluster_slot else { return String::new() };
    let contents = match &slot.stored {
        None => "none on this node".to_owned(),
        Some(StoredClusterState { settings_revision: revision, feature_level: level, .. }) => {
            format!("{} members, settings revision {revision}, feature level {level}", state.nodes.len())
        }
    };
    let leader = if slot.leader_id == 0 { "none".to_owned() } else { slot.leader_id.to_string() };
    format!("Stored state: {contents}. Voters: {}. Leader: {leader}.\n", json!(slot.voters))
}

/// Reports whether `node` can be stopped. Returns the text to print and the exit code.
pub fn format_can_stop(state: &ClusterStatus, node: u16) -> (String, u8) {
    let Some(row) = state.nodes.iter().find(|row| row.id == u64::from(node)) else {
        return (format!("Node {node} does not exist. Run `wukongim cluster nodes`."), 1);
    };
    let blocker = printable(&row.replication.stop_blocker);
    if row.replication.can_stop {
        (format!("Node {node} can be stopped now."), 0)
    } else if row.state == "unreachable" {
        // The node may also be running behind a broken link.
        (format!("Node {node} is stopped or unreachable. If it is running, do not stop it: {blocker}."), EXIT_DEGRADED)
    } else {
        (format!("Do not stop node {node} now: {blocker}."), EXIT_DEGRADED)
    }
}

fn format_copied(channels: u64, bytes: u64) -> String {
    format!("{channels} channels, {:.1} MiB", bytes as f64 / f64::from(1 << 20))
}

/// Describes a reachable node with replicas that are not in sync, as a line of its own. Empty for any other node.
fn format_catch_up(row: &NodeStatus) -> String {
    let id = row.id;
    let in_sync = row.replication.replicas_in_sync;
    let replicas = row.replication.replicas;
    if in_sync == replicas || row.state == "unreachable" || row.membership == "joining" {
        return String::new();
    }
    if row.state != "ready" {
        return format!(
            "\nNode {id} is behind. It may not catch up until the problem in the column ERROR is resolved."
        );
    }
    let progress = format!("\nNode {id} is catching up: {in_sync} of {replicas} slots are in sync.");
    match (row.replication.channels_copied, row.replication.bytes_copied) {
        (_, 0) => progress,
        (channels, bytes) => format!("{progress} Copied for the other slots: {}.", format_copied(channels, bytes)),
    }
}

/// Describes the clock problem of a node, as a line of its own. Empty if the node has none, or if the clock is only
/// unconfirmed because the node is not ready.
fn format_clock_problem(row: &NodeStatus) -> String {
    let Some(NodeDetails { clock, .. }) = &row.details else { return String::new() };
    let problem = printable(&clock.problem);
    let is_consequence = row.state == "not ready" && (clock.state == "starting" || clock.state == "unconfirmed");
    if problem.is_empty() || is_consequence { String::new() } else { format!("\nNode {}: {problem}", row.id) }
}

/// Describes a node's part in an unfinished change of settings, as a line of its own. Empty if it has none.
fn format_settings(row: &NodeStatus, stored_revision: Option<u64>) -> String {
    let Some(details) = &row.details else { return String::new() };
    let id = row.id;
    let revision = details.settings_revision;
    let keys = &details.transitional_settings;
    if let Some(stored_revision) = stored_revision.filter(|stored| *stored != revision) {
        format!("\nNode {id} runs settings revision {revision}, but the stored one is {stored_revision}.")
    } else if !keys.is_empty() {
        format!("\nNode {id}: remove {} to finish the change of settings.", printable(&keys.join(" and ")))
    } else {
        String::new()
    }
}

/// Returns the table of the nodes, followed by a line for each of their problems.
fn format_nodes(state: &ClusterStatus) -> String {
    let rows = state.nodes.iter().map(|row| {
        let NodeStatus { id, state, membership, zone, slots_led, error, replication, details, .. } = row;
        let in_sync = format!("{}/{}", replication.replicas_in_sync, replication.replicas);
        let can_stop = if replication.can_stop { "yes" } else { "no" };
        let (connections, uptime) = details.as_ref().map(|d| (d.connections, &d.uptime)).unzip();
        let offset = details.as_ref().map(|d| format!("{:+.3}s", d.clock.offset_ms as f64 / 1e3));
        json!([id, state, membership, zone, slots_led, in_sync, can_stop, connections, uptime, offset, error])
    });
    let zone = if state.nodes.iter().all(|row| row.zone.is_empty()) { "_" } else { "zone" };
    let columns =
        format!("id state membership {zone} slots_led in_sync can_stop connections uptime clock_offset error");
    let mut text = format_table(rows, &columns).unwrap_or_default();
    let stored_revision = state.cluster_slot.as_ref().and_then(|slot| Some(slot.stored.as_ref()?.settings_revision));
    for row in &state.nodes {
        text.extend([format_clock_problem(row), format_catch_up(row), format_settings(row, stored_revision)]);
    }
    text
}

/// Returns the table of `wukongim cluster nodes`.
pub fn format_addresses(state: &ClusterStatus) -> String {
    let unknown = NodeDetails::default();
    let rows = state.nodes.iter().map(|row| {
        let NodeStatus { id, state, membership, zone, slots_led, peer_addr, store_id, details, .. } = row;
        let NodeDetails { addresses, api_addr, version, .. } = details.as_ref().unwrap_or(&unknown);
        let tcp_addr = &addresses.tcp_addr;
        let ws_addr = &addresses.ws_addr;
        json!([id, state, membership, zone, slots_led, tcp_addr, ws_addr, api_addr, peer_addr, version, store_id])
    });
    format_table(rows, "id state membership zone slots_led tcp_addr ws_addr api_addr peer_addr version store_id")
        .unwrap_or_default()
}

/// Describes one element of `changes`.
fn format_change(change: &UnfinishedChange) -> String {
    let description = printable(&change.description);
    let waits_for = printable(&change.waits_for);
    if waits_for.is_empty() { description } else { format!("{description}: {waits_for}") }
}

/// Lists the unfinished changes and the moves in progress, as a paragraph of its own. Empty if there are none.
fn format_changes(state: &ClusterStatus) -> String {
    let moves = state.progress.moves.iter().map(|row| {
        let copied = format_copied(row.channels_copied, row.bytes_copied);
        let blocked = if row.blocked { "yes" } else { "no" };
        json!([row.slot, row.from, row.to, row.stage, copied, blocked, row.waits_for])
    });
    let mut lines = Vec::from_iter(state.progress.changes.iter().map(|c| format!("- {}", format_change(c))));
    lines.extend(format_table(moves, "slot from to stage copied blocked waits_for"));
    if lines.is_empty() {
        return String::new();
    }
    format!("\n\nUnfinished changes (moves left: {}):\n{}", state.progress.moves_left, lines.join("\n"))
}

/// Summarizes what keeps the cluster from being healthy, for the output of `--wait`.
pub fn format_progress(state: &ClusterStatus) -> String {
    let moves_left = state.progress.moves_left;
    let under_replicated = state.slots_under_replicated;
    let mut lines = vec![format!(
        "Nodes: {}. Moves left: {moves_left}. Under-replicated slots: {under_replicated}.",
        state.nodes.len()
    )];
    lines.extend(state.progress.changes.iter().map(format_change));
    for row in state.progress.moves.iter().filter(|row| row.blocked) {
        lines.push(format!("the move of slot {} is blocked: {}", row.slot, printable(&row.waits_for)));
    }
    for row in state.nodes.iter().filter(|row| row.state != "ready" && row.membership == "active") {
        lines.push(format!("node {} is {}: {}", row.id, printable(&row.state), printable(&row.error)));
    }
    lines.join("\n- ")
}

/// Describes an unfinished upgrade, as a line of its own. Empty if no node supports more than the active level.
fn format_upgrade(state: &ClusterStatus) -> String {
    let active = state.feature_level;
    let nodes = &state.nodes;
    let supported = |node: &NodeStatus| node.details.as_ref().map(|details| details.supported_feature_level);
    let Some(level) = nodes.iter().filter_map(supported).max().filter(|level| *level > active) else {
        return String::new();
    };
    let behind = Vec::from_iter(nodes.iter().filter(|n| supported(n) != Some(level)).map(|n| n.id.to_string()));
    if behind.is_empty() {
        format!("\nFeature level {active} is active. Run `wukongim cluster upgrade` to activate level {level}.")
    } else {
        format!("\nFeature level {active} is active. Level {level} waits for these nodes: {}.", behind.join(", "))
    }
}

/// Formats the whole status. Returns the text to print and the exit code.
pub fn format_status(state: &ClusterStatus) -> (String, u8) {
    let heading = match printable(&state.cluster_id) {
        id if id.is_empty() => format!("Node {} is standalone", state.node_id),
        id => format!("Cluster {id}, as seen by node {}", state.node_id),
    };
    let nodes = format!("{} of {} nodes", state.nodes.iter().filter(|n| n.state == "ready").count(), state.nodes.len());
    let slots = format!("{} of {} slots", state.slots.iter().filter(|s| s.leader_id != 0).count(), state.slots.len());
    let tolerance = match state.failures_survived {
        Some(count) => format!("Nodes that may fail now: {count}."),
        None => "Some slots have no majority of running replicas.".to_owned(),
    };
    let under_replicated = state.slots_under_replicated;
    let factor = state.replication_factor;
    let mut text = format!(
        "{heading}: {nodes} are ready, {slots} have a leader.\n\
         Under-replicated slots: {under_replicated}. Replication factor: {factor}. {tolerance}\n{}\n{}{}",
        format_cluster_slot(state),
        format_nodes(state),
        format_changes(state)
    );
    text += &format_upgrade(state);
    if state.progress.paused {
        text += "\nThe planner is paused. Run `wukongim cluster resume` to let it move replicas.";
    }
    text.extend(state.warnings.iter().map(|warning| format!("\nWarning: {}", printable(warning))));
    (text, if state.healthy { 0 } else { EXIT_DEGRADED })
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_types::cluster::status::{ChangeProgress, NodeReplication, SlotMoveStatus};

    fn node(id: u64, state: &str, membership: &str) -> NodeStatus {
        NodeStatus { id, state: state.into(), membership: membership.into(), error: "e".into(), ..Default::default() }
    }

    #[test]
    fn catch_up_line_shows_progress_only_for_ready_node() {
        let line = |state: &str, bytes: u64| {
            let replication = NodeReplication {
                replicas: 64,
                replicas_in_sync: 6,
                channels_copied: 7,
                bytes_copied: bytes,
                ..Default::default()
            };
            format_catch_up(&NodeStatus { replication, ..node(3, state, "active") })
        };
        assert_eq!(line("ready", 0), "\nNode 3 is catching up: 6 of 64 slots are in sync.");
        assert!(line("ready", 1 << 19).ends_with("in sync. Copied for the other slots: 7 channels, 0.5 MiB."));
        assert!(["not ready", "impaired"].iter().all(|state| line(state, 0).contains("may not catch up")));
        assert_eq!(line("unreachable", 0), "");
    }

    #[test]
    fn can_stop_says_that_unreachable_node_may_be_stopped_already() {
        let state = ClusterStatus { nodes: vec![node(2, "unreachable", "active")], ..Default::default() };
        let (text, code) = format_can_stop(&state, 2);
        assert!(code == EXIT_DEGRADED && text.starts_with("Node 2 is stopped or unreachable."), "{text}");
    }

    #[test]
    fn settings_line_names_another_revision_or_a_transitional_setting() {
        let line = |revision: Option<u64>, key: Option<&str>| {
            let transitional_settings = Vec::from_iter(key.map(str::to_owned));
            let details = revision.map(|settings_revision| NodeDetails {
                settings_revision,
                transitional_settings,
                ..Default::default()
            });
            format_settings(&NodeStatus { details, ..node(2, "ready", "active") }, Some(4))
        };
        assert_eq!(line(Some(4), None) + &line(None, None), "");
        assert_eq!(line(Some(5), None), "\nNode 2 runs settings revision 5, but the stored one is 4.");
        assert!(line(Some(4), Some("jwt.acceptedSecret")).contains("remove jwt.acceptedSecret to finish"));
    }

    #[test]
    fn progress_names_only_blocked_moves_and_unexpected_outages() {
        let nodes = vec![node(3, "not ready", "active"), node(4, "not ready", "leaving")];
        let changes = vec![UnfinishedChange { description: "node 4 is being removed".into(), ..Default::default() }];
        let moves = [(1, false, "a"), (2, true, "b")].map(|(slot, blocked, reason)| SlotMoveStatus {
            slot,
            blocked,
            waits_for: reason.into(),
            ..Default::default()
        });
        let progress =
            ChangeProgress { paused: false, changes, moves: moves.into(), moves_left: 9, needs_operator: false };
        let state = ClusterStatus { nodes, progress, ..Default::default() };
        assert_eq!(
            format_progress(&state),
            "Nodes: 2. Moves left: 9. Under-replicated slots: 0.\n- node 4 is being removed\n\
             - the move of slot 2 is blocked: b\n- node 3 is not ready: e"
        );
    }
}
