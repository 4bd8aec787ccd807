//! The `wukongim cluster` command: a terminal client for the `/cluster` routes of the HTTP API.

mod status;
mod wait;

use super::api_client::{ApiArgs, format_table, printable};
use anyhow::{Result, ensure};
use serde_json::json;
use status::{format_addresses, format_can_stop, format_status};
use std::process::ExitCode;
use std::time::Duration;
use wait::{Goal, WaitArgs, wait_for};
use wukong_client::ApiError;
use wukong_client::blocking::Api;
use wukong_types::cluster::TransferSlotRequest;
use wukong_types::cluster::changes::{
    AcceptedChange, MoveReplicaRequest, PlannerRequest, RemoveNodesRequest, RepairNodeRequest, ReplaceNodeRequest,
    SetReplicasRequest,
};
use wukong_types::cluster::status::ClusterStatus;
use wukong_types::cluster::upgrade::UpgradeRequest;
use wukong_types::input::List;
use wukong_types::op;
use wukong_types::operation::Operation;
use wukong_util::limits::SLOTS;
use wukong_util::time_format::format_duration;

/// Show the state of a cluster, and remove, replace or repair its nodes
///
///   wukongim cluster status
///   wukongim cluster can-stop 1002
///   wukongim cluster nodes --http 10.0.0.2:5001
///   wukongim cluster remove 1004 1005 --dry-run
///   wukongim cluster replace 1002 --wait
///   wukongim cluster transfer 17 --to 1002
///
/// The output is the view of the node at --http. To add a node, start it with --join.
/// A change returns when the cluster has recorded it, and is safe to repeat. A rejected
/// change has no effect. The procedures are in docs/operations/runbook.md.
///
/// Exit codes: 0 success, 1 request rejected or server unreachable, 2 invalid options,
/// 3 `status` found a node that is not ready, a slot without a leader, a replica that is
/// not in sync or an unfinished change, `can-stop` found that the node must keep running,
/// or --wait timed out or met corrupt data that needs an operator.
#[derive(Clone, Debug, clap::Args)]
#[command(verbatim_doc_comment)]
pub struct Args {
    #[command(subcommand)]
    action: Option<Action>,

    #[command(flatten)]
    api: ApiArgs,
}

// The options of every change. A doc comment would replace the description of the command that includes them.
#[derive(Clone, Copy, Debug, clap::Args)]
struct ChangeArgs {
    /// Only check the change, and list the moves that would follow
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    #[command(flatten)]
    waiting: WaitArgs,
}

#[derive(Clone, Debug, clap::Subcommand)]
enum Action {
    /// Show the health of the cluster and its unfinished changes (default)
    Status {
        #[command(flatten)]
        waiting: WaitArgs,
        /// With --wait, also wait until the cluster has this number of nodes
        #[arg(long, value_name = "COUNT", requires = "wait")]
        nodes: Option<usize>,
    },
    /// Check whether a node can be stopped now without an outage or a loss of data
    CanStop {
        /// Node ID
        node: u16,
    },
    /// List the nodes with their addresses and the IDs of their data directories
    Nodes,
    /// List the leader and the replicas of each slot; 0 means no leader
    Slots,
    /// Move all replicas off running or dead nodes, and then remove the nodes
    Remove {
        /// Node IDs
        #[arg(required = true, value_name = "NODE")]
        nodes: Vec<u16>,
        /// Keep the nodes, if their removal has not finished yet
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Retire the data directory of a stopped node, so that the node can return with an empty one
    Replace {
        /// Node ID
        node: u16,
        /// Retire only this data directory, as shown by `wukongim cluster nodes`
        #[arg(long, value_name = "ID")]
        store: Option<String>,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Give a running node with corrupt data a new copy from the other nodes
    Repair {
        /// Node ID
        node: u16,
        /// Retire only this data directory, as shown by `wukongim cluster nodes`
        #[arg(long, value_name = "ID", conflicts_with = "cancel")]
        store: Option<String>,
        /// Keep the data directory, if it is not retired yet
        #[arg(long)]
        cancel: bool,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Set the number of replicas of each slot
    Replicas {
        /// 1, 3 or 5. They survive the failure of 0, 1 or 2 nodes.
        count: u8,
        /// Accept a lower number than the current one
        #[arg(long)]
        confirm: bool,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Move one replica of a slot to another node
    Move {
        /// Slot ID, as shown by `wukongim cluster slots`, or 64 for the cluster slot
        slot: u16,
        /// ID of the node that gives up its replica
        #[arg(long, value_name = "NODE")]
        from: u16,
        /// ID of the node that gets a replica
        #[arg(long, value_name = "NODE")]
        to: u16,
        #[command(flatten)]
        options: ChangeArgs,
    },
    /// Start no further moves; the moves in progress finish
    Pause(ChangeArgs),
    /// Start moves again after a pause
    Resume(ChangeArgs),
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
    /// Activate the features of a new version once all nodes run it; this cannot be undone
    Upgrade {
        /// Only check whether the upgrade is possible
        #[arg(long)]
        dry_run: bool,
    },
}

/// The text to print and the exit code, or the error of a request.
type CommandResult = Result<(String, u8), ApiError>;

/// Runs `wukongim cluster` and prints the result.
pub fn run(args: &Args) -> Result<ExitCode> {
    if let Some(Action::Remove { nodes, cancel: false, options }) = &args.action
        && options.waiting.wait
    {
        let queried = args.api.call(fetch_status)?.node_id;
        ensure!(
            nodes.iter().all(|node| queried != u64::from(*node)),
            "node {queried} exits when it is removed, so --wait cannot query it. Set --http to a node that stays."
        );
    }
    let (text, code) = args.api.call(|api| match args.action.clone() {
        Some(action) => execute(api, action),
        None => Ok(format_status(&fetch_status(api)?)),
    })?;
    super::print_line(&text);
    Ok(ExitCode::from(code))
}

fn fetch_status(api: &Api) -> Result<ClusterStatus, ApiError> {
    api.call::<op::GetClusterStatus>(&())
}

/// Performs `action` and returns the text to print and the exit code.
fn execute(api: &Api, action: Action) -> CommandResult {
    match action {
        Action::Status { waiting, nodes } if waiting.wait => wait_for(api, Goal::Healthy(nodes), waiting.timeout),
        Action::Status { .. } => Ok(format_status(&fetch_status(api)?)),
        Action::CanStop { node } => Ok(format_can_stop(&fetch_status(api)?, node)),
        Action::Nodes => Ok((format_addresses(&fetch_status(api)?), 0)),
        Action::Slots => {
            let slots = api.call::<op::ListAllSlots>(&())?;
            let rows = slots.data.iter().map(|slot| json!([slot.id, slot.leader_id, slot.replicas]));
            Ok((format_table(rows, "id leader_id replicas").unwrap_or_default(), 0))
        }
        Action::Remove { nodes, cancel, options } => {
            let node_ids = List::new(&nodes);
            submit::<op::RemoveNodes>(api, options, |dry_run| RemoveNodesRequest { node_ids, cancel, dry_run })
        }
        Action::Replace { node, store, options } => {
            let node_id = node.into();
            let store_id = store.unwrap_or_default();
            submit::<op::ReplaceNode>(api, options, |dry_run| ReplaceNodeRequest { node_id, store_id, dry_run })
        }
        Action::Repair { node, store, cancel, options } => {
            let node_id = node.into();
            let store_id = store.unwrap_or_default();
            submit::<op::RepairNode>(api, options, |dry_run| RepairNodeRequest { node_id, store_id, cancel, dry_run })
        }
        Action::Replicas { count, confirm, options } => {
            submit::<op::SetReplicas>(api, options, |dry_run| SetReplicasRequest { replicas: count, confirm, dry_run })
        }
        Action::Move { slot, from, to, options } => {
            let slot = Some(slot.into());
            let from_node_id = from.into();
            let to_node_id = to.into();
            submit::<op::MoveReplica>(api, options, |dry_run| MoveReplicaRequest {
                slot,
                from_node_id,
                to_node_id,
                dry_run,
            })
        }
        Action::Pause(options) => submit::<op::PausePlanner>(api, options, |dry_run| PlannerRequest { dry_run }),
        Action::Resume(options) => submit::<op::ResumePlanner>(api, options, |dry_run| PlannerRequest { dry_run }),
        Action::ConfirmClock => confirm_clock(api),
        Action::Upgrade { dry_run } => upgrade(api, dry_run),
        Action::Transfer { slot, to } => {
            let request = TransferSlotRequest { slot: Some(slot.into()), node_id: to.into() };
            api.call::<op::TransferSlot>(&request)?;
            Ok((format!("Transferred slot {slot} to node {to}."), 0))
        }
    }
}

/// Requests the change `O`. `build` creates the request from the value of `--dry-run`.
fn submit<O: Operation<Subject = (), Response = AcceptedChange>>(
    api: &Api,
    options: ChangeArgs,
    build: impl FnOnce(bool) -> O::Request,
) -> CommandResult {
    let body = build(options.dry_run);
    // The version only selects the message, so a failed status request must not prevent the change.
    let version_before = fetch_status(api).ok().map(|state| state.topology_version);
    let AcceptedChange { topology_version: version, moves } = api.call::<O>(&body)?;
    if options.dry_run {
        let summary = format!("The change is possible, and would take {} moves.", moves.len());
        let rows = moves.iter().map(|planned| json!([planned.slot, planned.from, planned.to]));
        let table = format_table(rows, "slot from to").map_or_else(String::new, |table| table + "\n");
        return Ok((format!("{table}{summary} Nothing has changed."), 0));
    }
    let outcome = if version_before != Some(version) {
        "The change is recorded."
    } else if O::PATH == op::ReplaceNode::PATH {
        "Nothing has changed, because this replacement is already in progress or finished. If the new data directory \
         is lost too, repeat the command with --store and the ID from `wukongim cluster nodes`."
    } else {
        "Nothing has changed, because this change is already in progress or finished."
    };
    if !options.waiting.wait {
        return Ok((format!("{outcome} `wukongim cluster status` shows the progress."), 0));
    }
    super::print_line(outcome);
    let goal = if O::PATH == op::PausePlanner::PATH { Goal::NoMoves(version) } else { Goal::Finished(version) };
    wait_for(api, goal, options.waiting.timeout)
}

fn confirm_clock(api: &Api) -> CommandResult {
    let response = api.call::<op::ConfirmClock>(&())?;
    let text = match response.confirmed_jump_ms {
        0 => "The clock has not jumped. There is nothing to confirm.".to_owned(),
        ms => format!("Confirmed a jump of {}.", format_duration(Duration::from_millis(ms))),
    };
    Ok((text, 0))
}

fn upgrade(api: &Api, dry_run: bool) -> CommandResult {
    let response = api.call::<op::UpgradeCluster>(&UpgradeRequest { dry_run })?;
    let from = response.previous_level;
    let to = response.feature_level;
    let text = if from == to {
        format!("Feature level {to} is active, and no node supports a higher one.")
    } else if dry_run {
        format!("The feature level can be raised from {from} to {to}. Nothing has changed.")
    } else {
        format!("Raised the feature level from {from} to {to}.")
    };
    let warnings = response.warnings.iter().map(|warning| format!("\nWarning: {}", printable(warning)));
    Ok((text + &String::from_iter(warnings), 0))
}
