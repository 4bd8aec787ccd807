//! The messages with which a starting node says what it is waiting for.

use crate::PeerOptions;
use crate::address::StartAddrs;
use std::collections::BTreeMap;
use std::path::{self, Path};
use wukong_api::bootstrap::{BootstrapPlan, NodeInfo, StartObstacle};
use wukong_net::peers::RpcTransportError;
use wukong_net::tls;

/// The last response or error from each address.
pub(super) type Responses = BTreeMap<String, Result<NodeInfo, RpcTransportError>>;

/// Describes the nodes that the bootstrap is waiting for, as the node with the info `local` sees it.
pub(super) fn describe_bootstrap(local: &NodeInfo, options: &PeerOptions, responses: &Responses) -> String {
    let bootstrap_node = [local].into_iter().chain(responses.values().flatten()).find(|info| info.is_bootstrap_node());
    let waiting_for = match (bootstrap_node, &options.plan) {
        (Some(info), _) if info.plan == BootstrapPlan::Count(1) => "any member of an existing cluster".to_owned(),
        (Some(bootstrap_node), _) => describe_missing(bootstrap_node),
        (None, BootstrapPlan::List(nodes)) => format!("node {}, the bootstrap node", nodes[0]),
        (None, _) if options.join.is_empty() => {
            "the nodes of the --peer list (this node is not in the list, so it joins them afterwards)".to_owned()
        }
        (None, _) => "a member, or the bootstrap node (the one with --nodes, or after `wukongim init`)".to_owned(),
    };
    // Hide the connection error of a node that the bootstrap node has already discovered, because that node is running.
    let is_missing = |addr: &str| !bootstrap_node.is_some_and(|info| info.discovered.iter().any(|m| m.addr == addr));
    format!("the cluster is not bootstrapped yet: waiting for {waiting_for}{}", list_errors(responses, is_missing))
}

/// Describes `obstacle`, and the command that confirms the start of the node in `dir`. The probes and systemd show only
/// the first line of a status, so this is one line.
pub(super) fn describe_confirmation(obstacle: StartObstacle, dir: &Path, addrs: StartAddrs<'_>) -> String {
    let purpose = match addrs.stored.filter(|_| obstacle == StartObstacle::AddrUnconfirmed) {
        Some(stored) => format!("If the node has only moved from {stored} to {}", addrs.current),
        None => "To create a new cluster".to_owned(),
    };
    let dir = path::absolute(dir).unwrap_or_else(|_| dir.to_owned()).display().to_string();
    let is_plain = dir.chars().all(|c| c.is_alphanumeric() || "/._-".contains(c));
    let dir = if is_plain { dir } else { format!("'{}'", dir.replace('\'', r"'\''")) };
    format!("waiting for confirmation: {obstacle}. {purpose}, run `wukongim init --data-dir {dir}` on this host")
}

/// Describes why an existing cluster has not admitted this node. `obstacle` is the result of the last request, or
/// `None` if no member can be asked.
pub(super) fn describe_join(obstacle: Option<&str>, responses: &Responses) -> String {
    match obstacle {
        Some(obstacle) => format!("waiting to join the cluster: {obstacle}"),
        None => format!(
            "waiting to join the cluster: looking for a member that has a majority, at its advertised address{}",
            list_errors(responses, |_| true)
        ),
    }
}

/// Returns one indented line for each error from an address that `is_shown` accepts, and for each wrong secret.
pub(super) fn list_errors(responses: &Responses, is_shown: impl Fn(&str) -> bool) -> String {
    let lines = responses.iter().filter_map(|(addr, response)| {
        let error = response.as_ref().err().filter(|e| **e == RpcTransportError::SecretMismatch || is_shown(addr))?;
        Some(format!("\n            {addr}: {error}{}", remedy(error)))
    });
    lines.collect()
}

/// Returns a hint to append to `error`, or an empty string if the error already explains itself.
fn remedy(error: &RpcTransportError) -> &'static str {
    match error {
        RpcTransportError::SecretMismatch => "",
        RpcTransportError::Failed(error) if error.starts_with(tls::ERROR_PREFIX) => "",
        RpcTransportError::Failed(_) => {
            " (check that the node is running and that this is its peer port, 11110 by default)"
        }
    }
}

/// Describes the nodes that `bootstrap_node` is still waiting for.
fn describe_missing(bootstrap_node: &NodeInfo) -> String {
    let discovered: Vec<u16> = bootstrap_node.discovered.iter().map(|m| m.node.0).collect();
    match (&bootstrap_node.plan, bootstrap_node.plan.size().unwrap_or(0).saturating_sub(discovered.len())) {
        (_, 0) => format!("nodes {discovered:?} to agree"),
        (BootstrapPlan::List(nodes), _) => {
            let absent = nodes.iter().filter(|node| !discovered.contains(&node.0));
            absent.map(|node| format!("node {node}")).collect::<Vec<_>>().join(" and ")
        }
        (_, remaining) => format!(
            "{remaining} more in addition to nodes {discovered:?}; start them with --join {}",
            bootstrap_node.member.addr
        ),
    }
}
