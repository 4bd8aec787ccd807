//! The `ChangeCluster` requests of the operator and of the empty stores.
//!
//! Each request has at most one call in flight. The call goes to the node that the last response named as the
//! controller, or else to a random member. A request is repeated until it has taken effect.

use super::stores::StoreStage;
use super::{host_of, state_of};
use crate::state_machine::SimStateMachine;
use crate::world::World;
use std::collections::BTreeMap;
use std::sync::Arc;
use wukong_check::clock::MS;
use wukong_core::api::{ApiResponse, ChangeCluster, ChangeError, ChangeResponse, ClusterChange};
use wukong_core::error::Refusal;
use wukong_core::ids::CallId;
use wukong_core::raft::config::Replica;
use wukong_core::store::topology::{NodeState, Topology};

/// Call IDs of the requests are greater than this value, and all other call IDs are smaller.
const FIRST_CALL_ID: u64 = 1 << 42;
/// Delay before a request is repeated after a rejection or a failure, in nanoseconds.
const RETRY_DELAY: u64 = 300 * MS;

/// One attempt of a request.
#[derive(Debug)]
struct Attempt {
    call: CallId,
    /// The host that got the call.
    node: usize,
    /// The incarnation of the process that got the call.
    incarnation: u64,
    /// The response, or `None` if it has not arrived.
    response: Option<ApiResponse>,
}

/// A change that has not taken effect yet. Times are in nanoseconds.
#[derive(Debug)]
pub(super) struct Request {
    change: ClusterChange,
    /// Whether the next attempt is a dry run. The real change follows its success.
    is_dry_run: bool,
    /// The time from which a rejection ends the request.
    give_up_at: u64,
    /// The earliest time of the next attempt.
    retry_at: u64,
    attempt: Option<Attempt>,
}

/// The requests of a run.
#[derive(Debug, Default)]
pub(super) struct Requests {
    /// The requests in progress.
    pub active: Vec<Request>,
    /// The changes that may have taken effect, by call ID. Dry runs and rejected calls are omitted.
    pub effective: BTreeMap<u64, ClusterChange>,
    /// The host that a response has named as the controller, or `None` after a failure.
    controller: Option<usize>,
    call_count: u64,
}

impl Requests {
    /// Returns whether no request is in progress.
    pub const fn is_empty(&self) -> bool {
        self.active.is_empty()
    }
}

impl<M: SimStateMachine> World<M> {
    /// Starts to request `change`. A rejection after the time `give_up_at` ends the request.
    pub(super) fn add_request(&mut self, change: ClusterChange, give_up_at: u64) {
        let is_dry_run = !matches!(change, ClusterChange::Join { .. }) && self.membership.rng.chance(250);
        self.membership.requests.active.push(Request { change, is_dry_run, give_up_at, retry_at: 0, attempt: None });
    }

    /// Stores the response if `call` belongs to a request, and returns `true` in that case.
    pub(in crate::world) fn try_take_change_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        if call.0 <= FIRST_CALL_ID {
            return false;
        }
        let mut attempts = self.membership.requests.active.iter_mut().filter_map(|request| request.attempt.as_mut());
        if let Some(attempt) = attempts.find(|attempt| attempt.call == call && attempt.response.is_none()) {
            attempt.response = Some(response.clone());
        } else {
            self.report_violation("CALL", format!("second response to call {call}"));
        }
        true
    }

    /// Handles the responses that have arrived, and makes the attempts that are due.
    pub(super) fn poll_requests(&mut self) {
        let mut active = std::mem::take(&mut self.membership.requests.active);
        active.retain_mut(|request| self.poll_request(request));
        self.membership.requests.active = active;
    }

    /// Continues `request`. Returns `false` if it has ended.
    fn poll_request(&mut self, request: &mut Request) -> bool {
        let has_ended = |a: &mut Attempt| a.response.is_some() || !self.is_alive(a.node, a.incarnation);
        if let Some(attempt) = request.attempt.take_if(has_ended)
            && !self.on_attempt_ended(request, attempt)
        {
            return false;
        }
        if request.attempt.is_some() {
            return true;
        }
        if self.is_store_retiring(&request.change) {
            return false;
        }
        if request.retry_at <= self.now {
            request.attempt = self.start_attempt(request);
        }
        true
    }

    /// Returns whether `change` is a replacement or a repair that shows in the topology. A successful response does not
    /// prove that, because the controller may take the request for the repetition of an earlier one.
    fn is_store_retiring(&self, change: &ClusterChange) -> bool {
        let state = |node, store| state_of(&self.membership.newest, Replica { node, store });
        match *change {
            ClusterChange::Replace { node, store: Some(store) } => {
                matches!(state(node, store), None | Some(NodeState::AwaitingStore))
            }
            ClusterChange::Repair { node, store: Some(store) } => {
                matches!(state(node, store), None | Some(NodeState::AwaitingStore | NodeState::Repairing))
            }
            _ => false,
        }
    }

    /// Sends `request` to a member. Returns `None` if no member is reachable.
    fn start_attempt(&mut self, request: &Request) -> Option<Attempt> {
        let mut change = request.change.clone();
        let joiner =
            if let ClusterChange::Join { replica, .. } = &change { Some(host_of(replica.store)) } else { None };
        let is_reachable = |n: &usize| {
            self.is_up(*n)
                && !self.membership.stores[*n].is_isolated
                && joiner.is_none_or(|from| !self.node_links[self.link_between(from, *n).0].is_partitioned())
        };
        let members: Vec<usize> = self.membership.members.iter().filter(is_reachable).collect();
        let rng = &mut self.membership.rng;
        let requests = &mut self.membership.requests;
        let random = members.get(rng.index(members.len())).copied();
        let n = requests.controller.filter(|n| members.contains(n)).or(random)?;
        // The command line names no store. An automatic replacement does.
        if let ClusterChange::Replace { store, .. } | ClusterChange::Repair { store, .. } = &mut change {
            *store = store.filter(|_| rng.chance(500));
        }
        requests.call_count += 1;
        let call = CallId(FIRST_CALL_ID + requests.call_count);
        if !request.is_dry_run {
            requests.effective.insert(call.0, change.clone());
        }
        self.deliver_call(n, call, ChangeCluster { change, dry_run: request.is_dry_run }.into());
        Some(Attempt { call, node: n, incarnation: self.incarnation(n), response: None })
    }

    /// Handles the end of an attempt, which may have no response. Returns `false` if the request has ended.
    fn on_attempt_ended(&mut self, request: &mut Request, attempt: Attempt) -> bool {
        request.retry_at = self.now + RETRY_DELAY;
        self.membership.requests.controller = None;
        let response = match attempt.response {
            Some(ApiResponse::ClusterChanged(response)) => *response,
            Some(ApiResponse::Refused(Refusal::Busy)) => {
                self.check_call_had_no_effect(attempt.call);
                return true;
            }
            None | Some(ApiResponse::Refused(_)) => {
                self.coverage.hit("change with unknown outcome");
                return true;
            }
            Some(other) => {
                self.report_violation("CALL", format!("unexpected response to {:?}: {other:?}", request.change));
                return true;
            }
        };
        match response {
            ChangeResponse::Accepted { topology, .. } => {
                request.retry_at = self.now;
                self.membership.requests.controller = Some(attempt.node);
                std::mem::take(&mut request.is_dry_run) || self.on_accepted(request, &Arc::new(*topology))
            }
            ChangeResponse::Upgraded { .. } => false,
            ChangeResponse::Rejected(error) => {
                self.check_call_had_no_effect(attempt.call);
                self.on_rejected(request, attempt.node, &error)
            }
        }
    }

    fn check_call_had_no_effect(&mut self, call: CallId) {
        self.membership.requests.effective.remove(&call.0);
        self.check_changes_were_requested();
    }

    /// Handles the committed `topology` of a successful request. Returns `true` if the request continues.
    fn on_accepted(&mut self, request: &Request, topology: &Arc<Topology>) -> bool {
        self.observe_topology(topology);
        // A tenth of the responses is lost, so that the repeated request must succeed without a second effect.
        if self.membership.rng.chance(100) {
            self.coverage.hit("accepted change repeated");
            return true;
        }
        match request.change {
            ClusterChange::Join { replica, .. } => self.admit_store(replica, topology),
            ClusterChange::Replace { .. } | ClusterChange::Repair { .. } => return true,
            _ => {}
        }
        false
    }

    /// Handles the rejection of `request` by node `n`. Returns `true` if the request continues.
    fn on_rejected(&mut self, request: &mut Request, n: usize, error: &ChangeError) -> bool {
        match (error, &request.change) {
            (ChangeError::NotController(None), _) => {}
            (ChangeError::NotController(Some(leader)), _) => {
                request.retry_at = self.now;
                self.membership.requests.controller = self.peer_host(n, *leader);
            }
            (ChangeError::StoreMismatch(_), _) => self.coverage.hit("empty store waited for replacement"),
            (_, ClusterChange::Join { replica, .. }) => {
                self.membership.stores[host_of(replica.store)].stage = StoreStage::Stopped;
                return false;
            }
            _ => {
                self.coverage.hit("change rejected");
                return self.now < request.give_up_at;
            }
        }
        true
    }

    /// Stores the admission of the empty store `replica`, and starts its first process.
    fn admit_store(&mut self, replica: Replica, topology: &Arc<Topology>) {
        let n = host_of(replica.store);
        let Some(record) = topology.node(replica.node).filter(|record| record.replica == replica) else {
            return self.report_violation("TOPOLOGY", format!("n{n} was admitted, but is not in {topology:?}"));
        };
        let incarnation_min = record.incarnation_min.0.max(1);
        self.check_incarnation_is_new(n, incarnation_min);
        let store = &mut self.membership.stores[n];
        store.stage = StoreStage::Started;
        store.cached = Arc::clone(topology);
        store.incarnation_min = incarnation_min;
        self.nodes[n].process.incarnation = incarnation_min - 1;
        self.boot(n);
    }
}
