//! The controller, which changes the topology (docs/internals/membership.md, "The controller").
//!
//! Each node has a controller on the shard of the cluster slot, and each of them collects the reports of all nodes.
//! Only the one that leads the cluster slot acts. It is level triggered: it computes the next topology from the current
//! one and the latest reports, so a new leader needs no state from its predecessor.

pub mod limits;
mod reports;
mod upgrade;

use crate::api::{ApiResponse, ChangeCluster, ChangeError, ChangeResponse, ClusterChange};
use crate::error::Refusal;
use crate::ids::{CallId, Epoch, ShardAddr, SlotId};
use crate::map::BTreeMap;
use crate::output::Output;
use crate::raft::config::Replica;
use crate::router::Router;
use crate::shard_msg::ShardReport;
use crate::slot::cluster::ClusterSlot;
use crate::slot::{SlotWaiter, Slots};
use crate::store::topology::{ClusterConditions, Topology};
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use reports::Reports;

/// The progress of a requested change.
#[derive(Clone, Debug)]
enum RequestPhase {
    /// A quorum has yet to confirm the leadership. A deposed leader could mistake the change for one that is already
    /// made, or reject it wrongly.
    Confirming(ChangeCluster),
    /// The change waits for its turn.
    Queued(ChangeCluster),
    /// This topology, which contains the change, waits to be committed.
    Proposed(Box<Topology>),
    /// An upgrade between these feature levels waits until all linked nodes use the new one.
    Upgrading { from: u16, to: u16 },
}

/// A requested change that has no response yet.
#[derive(Clone, Debug)]
struct PendingRequest {
    call: CallId,
    deadline: Instant,
    phase: RequestPhase,
}

/// The controller of one node.
#[derive(Clone, Debug)]
pub struct Controller {
    /// The id of the cluster slot.
    slot: SlotId,
    reports: Reports,
    /// The requests by number, which is their arrival order.
    requests: BTreeMap<u64, PendingRequest>,
    /// The latest number of a request or of a proposal of the planner. It identifies their outcomes.
    last_number: u64,
    /// The number and the epoch of the proposal in flight, if any.
    proposal: Option<(u64, Epoch)>,
}

fn respond(ctx: &mut Router, call: CallId, response: ApiResponse) {
    ctx.push_output(Output::ApiResponse { call, response });
}

impl Controller {
    /// Returns the controller, or `None` if this shard does not own a cluster slot.
    pub fn boot(ctx: &Router) -> Option<Self> {
        let slot = ctx.config.cluster_slot().filter(|slot| ctx.config.owns(*slot))?;
        let mut reports = Reports::default();
        reports.refresh(ctx);
        Some(Self { slot, reports, requests: BTreeMap::new(), last_number: 0, proposal: None })
    }

    /// Returns the number of requests that have no response yet.
    pub fn in_flight(&self) -> usize {
        self.requests.len()
    }

    /// Returns the links and the reports of the nodes of `topology`.
    pub fn conditions(&self, topology: &Topology, now: Instant) -> ClusterConditions {
        self.reports.conditions(topology, now)
    }

    /// Returns the settings revisions that this node and the linked nodes have reported.
    pub fn running_revisions(&self) -> impl Iterator<Item = u64> {
        self.reports.running_revisions()
    }

    /// Returns the linked stores that have reported a topology version below `version`.
    pub fn stores_behind(&self, version: u64) -> impl Iterator<Item = Replica> {
        self.reports.stores_behind(version)
    }

    /// Handles a new topology, or a link that has opened or closed.
    pub fn on_nodes_changed(&mut self, ctx: &Router) {
        self.reports.refresh(ctx);
    }

    /// Handles the start of this node's leadership of the cluster slot.
    pub fn on_leadership_won(&mut self, now: Instant) {
        self.reports.restart_unlinked_times(now);
    }

    /// Stores the report of the shard `from`.
    pub fn on_report(&mut self, ctx: &Router, from: ShardAddr, report: ShardReport) {
        self.reports.insert(ctx, from, report);
    }

    /// Accepts a requested change. The call gets exactly one response.
    pub fn on_request(&mut self, ctx: &mut Router, slots: &mut Slots, call: CallId, request: ChangeCluster) {
        if self.requests.len() >= limits::REQUESTS_MAX {
            return respond(ctx, call, ApiResponse::Refused(Refusal::Busy));
        }
        self.last_number += 1;
        let deadline = ctx.now.mono + limits::REQUEST_TIMEOUT;
        let phase = RequestPhase::Confirming(request);
        self.requests.insert(self.last_number, PendingRequest { call, deadline, phase });
        slots.confirm(self.slot, SlotWaiter::Controller(self.last_number));
    }

    /// Handles the outcome of a leadership confirmation or of a proposal.
    pub fn on_outcome(&mut self, ctx: &mut Router, slots: &Slots, number: u64, outcome: &Outcome) {
        self.proposal.take_if(|(proposed, _)| *proposed == number);
        let Some(PendingRequest { call, deadline, phase }) = self.requests.remove(&number) else { return };
        let response = match (phase, outcome) {
            (RequestPhase::Confirming(request) | RequestPhase::Queued(request), Outcome::Done) => {
                self.requests.insert(number, PendingRequest { call, deadline, phase: RequestPhase::Queued(request) });
                return;
            }
            (RequestPhase::Confirming(_) | RequestPhase::Queued(_), _) => self.not_controller(ctx, slots),
            (RequestPhase::Proposed(topology), Outcome::Done) => {
                ChangeResponse::Accepted { topology, moves: Vec::new() }.into()
            }
            (phase @ RequestPhase::Upgrading { .. }, Outcome::Done) => {
                self.requests.insert(number, PendingRequest { call, deadline, phase });
                return;
            }
            (_, Outcome::Stale) => ApiResponse::Refused(Refusal::Busy),
            _ => ApiResponse::Refused(Refusal::Timeout),
        };
        respond(ctx, call, response);
    }

    /// Ends overdue requests. On the leader, also executes the next request or runs the planner, and stores a settings
    /// revision that all nodes have.
    pub fn run(&mut self, ctx: &mut Router, slots: &mut Slots, cluster: &ClusterSlot) {
        let now = ctx.now.mono;
        self.finish_upgrades(ctx);
        self.requests.retain(|_, request| {
            if request.deadline <= now {
                respond(ctx, request.call, ApiResponse::Refused(Refusal::Timeout));
            }
            now < request.deadline
        });
        let Some(epoch) = slots.serving_epoch(self.slot) else {
            while let Some((_, request)) = self.take_queued() {
                let response = self.not_controller(ctx, slots);
                respond(ctx, request.call, response);
            }
            return;
        };
        // While the stored rows are being read, the shard's topology may be older than the stored one.
        if cluster.in_flight() > 0 || self.proposal.is_some_and(|(_, proposed_in)| proposed_in == epoch) {
            return;
        }
        let Some(topology) = ctx.config.topology.clone() else { return };
        let conditions = self.reports.conditions(&topology, now);
        let revision = ctx.config.state.as_ref().map(|state| state.revision);
        if topology.admitted_nodes().all(|node| conditions.report(node.replica).map(|r| r.revision) == revision) {
            cluster.store_revision(ctx, slots);
        }
        if let Some(command) = upgrade::record_levels(cluster, &topology, &conditions) {
            self.last_number += 1;
            if self.propose(ctx, slots, (self.last_number, epoch), command) {
                return;
            }
        }
        while let Some((number, PendingRequest { call, deadline, phase })) = self.take_queued() {
            let RequestPhase::Queued(request) = phase else { continue };
            let evaluation = match request.change {
                ClusterChange::Upgrade => upgrade::evaluate(cluster, &topology, &conditions, request.dry_run),
                _ => evaluate(&topology, &conditions, &request, ctx),
            };
            match evaluation {
                Evaluation::Respond(response) => respond(ctx, call, response.into()),
                Evaluation::Wait(phase) => _ = self.requests.insert(number, PendingRequest { call, deadline, phase }),
                Evaluation::Propose(command, phase) => {
                    if self.propose(ctx, slots, (number, epoch), *command) {
                        self.requests.insert(number, PendingRequest { call, deadline, phase });
                        return;
                    }
                    respond(ctx, call, ApiResponse::Refused(Refusal::Busy));
                }
            }
        }
        self.finish_upgrades(ctx);
        if let Some(next) = topology.advance(&conditions) {
            self.last_number += 1;
            // If the proposal fails, the next run computes it again.
            self.propose(ctx, slots, (self.last_number, epoch), Command::SetTopology(Box::new(next)));
        }
    }

    /// Removes and returns the oldest queued request, with its number.
    fn take_queued(&mut self) -> Option<(u64, PendingRequest)> {
        let (number, _) = self.requests.iter().find(|(_, request)| matches!(request.phase, RequestPhase::Queued(_)))?;
        let number = *number;
        self.requests.remove_entry(&number)
    }

    /// Proposes `command` as the proposal `id`, which is its number and epoch. Returns `false` if it was not proposed.
    fn propose(&mut self, ctx: &mut Router, slots: &mut Slots, id: (u64, Epoch), command: Command) -> bool {
        // No replica could decode an invalid topology, so the entry would stop the cluster slot.
        let is_valid = !matches!(&command, Command::SetTopology(next) if !next.is_valid());
        debug_assert!(is_valid, "the controller computed an invalid topology: {command:?}");
        let is_proposed = is_valid && slots.propose(ctx, self.slot, command, SlotWaiter::Controller(id.0));
        self.proposal = is_proposed.then_some(id);
        is_proposed
    }

    fn not_controller(&self, ctx: &Router, slots: &Slots) -> ApiResponse {
        let leader = slots.leader(self.slot).filter(|leader| *leader != ctx.replica() && !slots.has_stopped(self.slot));
        ChangeResponse::Rejected(ChangeError::NotController(leader.map(|leader| leader.node))).into()
    }
}

/// The result of checking a requested change.
enum Evaluation {
    /// The request ends with this response and changes nothing.
    Respond(ChangeResponse),
    /// The request needs this command to be committed, and continues in this phase.
    Propose(Box<Command>, RequestPhase),
    /// The request changes nothing, and continues in this phase.
    Wait(RequestPhase),
}

fn evaluate(current: &Topology, conditions: &ClusterConditions, request: &ChangeCluster, ctx: &Router) -> Evaluation {
    match current.apply_change(&request.change, conditions, ctx.now.wall) {
        Err(error) => Evaluation::Respond(ChangeResponse::Rejected(error)),
        Ok(Some(next)) if !request.dry_run => {
            let next = Box::new(next);
            Evaluation::Propose(Box::new(Command::SetTopology(next.clone())), RequestPhase::Proposed(next))
        }
        Ok(next) => {
            let topology = Box::new(next.unwrap_or_else(|| current.clone()));
            let moves = if request.dry_run { topology.future_moves(conditions) } else { Vec::new() };
            Evaluation::Respond(ChangeResponse::Accepted { topology, moves })
        }
    }
}
