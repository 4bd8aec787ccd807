//! Runs one plan through its fault phase and its recovery phase, and returns the outcome.

use super::MS;
use super::cluster::{Cluster, RunOptions};
use super::coverage::Coverage;
use super::plan::Plan;
use crate::panics::{PANIC, catch_panic};
use wukong_check::history::Violation;
use wukong_core::ids::Position;
use wukong_core::raft::group::Output;
use wukong_core::raft::message::{Envelope, Item, Message};

/// The violations and statistics of one run.
#[derive(Clone, Debug, Default)]
pub struct Outcome {
    /// The violations found. Empty if the run passed.
    pub violations: Vec<Violation>,
    /// Number of inputs handled by all replicas.
    pub inputs: u64,
    /// Number of inputs that were messages with log entries.
    pub msgs_with_entries: u64,
    /// Number of proposals acknowledged to clients.
    pub acked: u64,
    /// Number of scheduled fault episodes, including those that were skipped.
    pub episodes: u64,
    /// Simulated duration of the run, in nanoseconds.
    pub simulated_ns: u64,
    /// A hash of the time, node and group of every input, for checking determinism. Two runs of the same plan have the
    /// same hash. The hash is updated only if `RunOptions::trace` is set.
    pub trace: u64,
    /// Number of replica outputs that the oracles checked.
    pub checks: u64,
    /// How often the run reached each state of interest, such as "log truncated".
    pub coverage: Coverage,
}

/// Runs a plan to its end or to the first violation. A panic is caught and reported as a violation.
#[must_use]
pub fn run(plan: &Plan, options: RunOptions) -> Outcome {
    let mut cluster = Cluster::new(plan.clone(), options);
    let result = catch_panic(|| {
        cluster.run_to(plan.duration_ms * MS);
        if cluster.violations.is_empty() {
            cluster.run_recovery();
        }
    });
    if let Err(error) = result {
        cluster.report_violation(PANIC, format!("{error}; after input {}", cluster.inputs));
    }
    Outcome {
        inputs: cluster.inputs,
        msgs_with_entries: cluster.msgs_with_entries,
        acked: cluster.ghost.acked_ops,
        episodes: cluster.episodes.len() as u64,
        simulated_ns: cluster.now,
        trace: cluster.trace.value(),
        checks: cluster.ghost.checks,
        coverage: cluster.coverage,
        violations: cluster.violations,
    }
}

/// Returns a one-line summary of a replica's output, for the printed event log.
#[must_use]
pub fn describe_output(output: &Output) -> String {
    match output {
        Output::Send(m) => format!("-> n{} {}", super::node_of(m.to), describe_message(m)),
        other => format!("{other:?}").chars().take(140).collect(),
    }
}

/// Returns a one-line summary of a message.
#[must_use]
pub fn describe_message(m: &Envelope) -> String {
    let pos = |p: &Position| format!("{}.{}", p.epoch, p.index);
    let description = match &m.message {
        Message::Items { prev, items, hw, .. } => {
            let markers = items.iter().filter(|i| matches!(i, Item::EpochMarker { .. })).count();
            let entries = items.len() - markers;
            format!("Items after {} +{entries} entries +{markers} markers, hw {hw}", pos(prev))
        }
        Message::Fetch(f) => {
            format!("Fetch #{} at {}, durable {}, heartbeat {}", f.seq, pos(&f.pos), pos(&f.durable), f.heartbeat_seq)
        }
        Message::VoteReq { pos: p, transfer } => {
            format!("VoteReq at {}{}", pos(p), if transfer.is_some() { ", leadership transfer" } else { "" })
        }
        Message::PreVoteReq { next_epoch, pos: p } => format!("PreVoteReq for {next_epoch} at {}", pos(p)),
        Message::PreVoteResp { next_epoch, granted, .. } => format!("PreVoteResp for {next_epoch}: {granted}"),
        Message::VoteResp { granted } => format!("VoteResp: {granted}"),
        Message::ProbeResp { log, .. } => format!("ProbeResp at {}, hw {}", pos(&log.end), log.hw),
        Message::LogRequest { pos: p } => format!("LogRequest at {}", pos(p)),
        Message::LogItems { prev, items, .. } => format!("LogItems after {} +{} items", pos(prev), items.len()),
        Message::Heartbeat { seq, hw } => format!("Heartbeat {seq}, hw {hw}"),
        Message::BeginEpoch { marker_index, hw, .. } => format!("BeginEpoch, marker at {marker_index}, hw {hw}"),
        Message::Refuse { kind, .. } => format!("Refuse {kind:?}"),
        Message::Diverged { req_pos, keep } => format!("Diverged at {}, keep {}", pos(req_pos), pos(keep)),
        other => other.name().to_owned(),
    };
    format!("{description} in epoch {}", m.epoch)
}
