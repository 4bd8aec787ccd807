//! Records the feature levels that the nodes support, and executes `cluster upgrade` (cluster-and-raft 4.26).

use super::{Controller, Evaluation, RequestPhase, respond};
use crate::api::{ChangeError, ChangeResponse};
use crate::router::Router;
use crate::slot::cluster::ClusterSlot;
use crate::store::topology::{ClusterConditions, Topology};
use crate::tables::Command;
use crate::tables::levels::LevelCommand;
use alloc::boxed::Box;

/// Returns the command that records the reported levels, or `None` if the records are up to date.
pub(super) fn record_levels(
    cluster: &ClusterSlot,
    topology: &Topology,
    conditions: &ClusterConditions,
) -> Option<Command> {
    let (active, recorded) = cluster.levels()?;
    let reported = recorded.with_reports(active, topology, conditions);
    (reported != *recorded).then_some(Command::Levels(LevelCommand::Record(reported)))
}

/// Checks a requested upgrade.
pub(super) fn evaluate(
    cluster: &ClusterSlot,
    topology: &Topology,
    conditions: &ClusterConditions,
    dry_run: bool,
) -> Evaluation {
    let Some((from, recorded)) = cluster.levels() else {
        // The first leader has not stored the cluster state yet. The caller retries after this error.
        return Evaluation::Respond(ChangeResponse::Rejected(ChangeError::NotController(None)));
    };
    match recorded.plan_upgrade(from, topology, conditions) {
        Err(error) => Evaluation::Respond(ChangeResponse::Rejected(error)),
        Ok(to) if dry_run => Evaluation::Respond(ChangeResponse::Upgraded { from, to }),
        Ok(to) if to == from => Evaluation::Wait(RequestPhase::Upgrading { from, to }),
        Ok(to) => {
            let command = Box::new(Command::Levels(LevelCommand::Raise(to)));
            Evaluation::Propose(command, RequestPhase::Upgrading { from, to })
        }
    }
}

impl Controller {
    /// Responds to the upgrades whose level all linked nodes use. A node uses a level only once it is committed.
    pub(super) fn finish_upgrades(&mut self, ctx: &mut Router) {
        self.requests.retain(|_, request| match request.phase {
            RequestPhase::Upgrading { from, to } if self.reports.have_reached_level(to) => {
                respond(ctx, request.call, ChangeResponse::Upgraded { from, to }.into());
                false
            }
            _ => true,
        });
    }
}
