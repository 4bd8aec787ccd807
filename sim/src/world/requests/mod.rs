//! The request workload: any user sends any API request, in bursts that concern one channel and one message.
//!
//! `wukong_check::generator` builds the requests, and `wukong_check::model` checks the record in `History::requests`.
//! The workload has its own users and channels, because the other oracles assume that a message never changes.

mod account_deletion;
mod conn_reads;
mod devices;
mod disks;
mod follow_ups;
mod hooks;
mod scripts;

use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use account_deletion::AccountDeletion;
use devices::ChatDevice;
use follow_ups::ChainKey;
use hooks::FeedCall;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use wukong_check::clock::{MS, SEC};
use wukong_check::generator::{Pools, kind_of};
use wukong_check::history::ConnIx;
use wukong_check::history::fault_windows::FaultWindows;
use wukong_check::history::requests::{CallOutcome, PREFIX, RequestCall, UNKNOWN_OUTCOME_TIMEOUT};
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::requests::GROUP_TYPE;
use wukong_core::api::{ApiRequest, ApiResponse, RetryPolicy};
use wukong_core::error::ErrorCode;
use wukong_core::ids::channel::{base_id, temp_channel_id};
use wukong_core::ids::{CallId, ChannelKey, SlotId};
use wukong_proto::Text;

/// Number of calls in flight at which the workload adds none.
const CALLS_MAX: usize = 10;
/// Number of changes without a known outcome at which the workload only sends and reads. Each of them multiplies the
/// states that the model must consider.
const OPEN_CHANGES_MAX: usize = 4;
/// The interval of retries and of the polls for due notifications.
const TICK: u64 = 300 * MS;
/// Upper bound for the number of requests in one burst.
const BURST_MAX: u64 = 100;
/// Number of consecutive bursts with the same channel and user, in a run with few kinds of requests.
const BURSTS_PER_SUBJECT: u64 = 8;

/// A request that is queued or in flight.
#[derive(Clone, Debug)]
struct Job {
    request: ApiRequest,
    /// The index of the call whose response this request continues, if any.
    previous: Option<usize>,
    /// The number of times that the request is repeated after a failure.
    retries: u32,
}

impl Job {
    fn once(request: impl Into<ApiRequest>, previous: Option<usize>) -> Self {
        Self { request: request.into(), previous, retries: 0 }
    }

    fn retried(request: impl Into<ApiRequest>, previous: Option<usize>) -> Self {
        Self { retries: u32::MAX, ..Self::once(request, previous) }
    }
}

/// Returns whether a failure of `request` gives the model more possible states. For a SEND, the disks show the outcome.
fn multiplies_states(request: &ApiRequest) -> bool {
    use ApiRequest::{FinishNotification, FinishNotifications, QueueForTargets, QueueNotifications, Send};
    let is_change = request.properties().retry_policy != RetryPolicy::AnyOrder;
    let is_queued = matches!(request, QueueNotifications(_) | QueueForTargets(_));
    is_change && !is_queued && !matches!(request, Send(_) | FinishNotification(_) | FinishNotifications(_))
}

/// The state of the request workload.
#[derive(Debug, Default)]
pub struct RequestWorkload {
    pools: Pools,
    devices: Vec<ChatDevice>,
    /// The requests that create the channels. Each one waits for the previous one.
    setup: VecDeque<ApiRequest>,
    queued: VecDeque<Job>,
    /// The jobs that are queued again at the next tick.
    failed: Vec<Job>,
    /// The calls without a response, by their index in the history.
    in_flight: BTreeMap<usize, Job>,
    /// The connection of each of these calls that a device has sent.
    conn_calls: BTreeMap<usize, ConnIx>,
    /// The newest successful call of each feed that a device follows.
    chains: BTreeMap<ChainKey, usize>,
    /// The hook calls that wait for an API call, by its index.
    feed_calls: BTreeMap<usize, FeedCall>,
    /// The time until which each slot is polled for due notifications.
    polled_until: BTreeMap<SlotId, u64>,
    /// The changes with an unknown outcome, each with the end of its last attempt.
    unknown_changes: Vec<(u64, ApiRequest)>,
    temp_channels: BTreeSet<Text>,
    has_started_final_reads: bool,
    account_deletion: AccountDeletion,
}

impl RequestWorkload {
    /// Creates the workload. `World::start_requests` starts it.
    pub fn new(scenario: &Scenario) -> Self {
        Self { pools: Pools::new(scenario), ..Self::default() }
    }

    /// Returns the number of unfinished calls.
    pub fn pending_calls(&self) -> usize {
        self.queued.len() + self.failed.len() + self.in_flight.len()
    }

    /// Returns whether the deletion of an account has calls left.
    pub fn is_deleting_account(&self) -> bool {
        self.account_deletion.is_running()
    }

    /// Returns the number of changes that may still take effect.
    fn open_changes(&self) -> usize {
        let is_new = |job: &&Job| self.unknown_changes.iter().all(|(_, request)| *request != job.request);
        let jobs = self.in_flight.values().chain(&self.queued).chain(&self.failed);
        self.unknown_changes.len() + jobs.filter(|job| multiplies_states(&job.request)).filter(is_new).count()
    }

    /// Returns whether the device with this index belongs to this workload.
    pub fn has_device(&self, device: u32) -> bool {
        self.devices.iter().any(|own| own.device == device)
    }

    /// Returns whether a channel belongs to this workload.
    pub fn owns(&self, key: &ChannelKey) -> bool {
        key.id.contains(PREFIX)
            || key.id.starts_with("grp_")
            || self.temp_channels.contains(&Text::from(base_id(&key.id)))
    }
}

impl<M: SimStateMachine> World<M> {
    /// Creates the channels and the devices, if the scenario has a `requests` line.
    pub(super) fn start_requests(&mut self) {
        self.history.requests.has_upgrade = self.has_upgrade();
        if self.scenario.requests.is_enabled() {
            self.history.requests.intercepted_types = vec![GROUP_TYPE, self.scenario.requests.room_type];
            self.add_chat_devices();
            self.plan_setup();
            self.start_account_deletion();
            let start = self.scenario.requests.start.0;
            self.schedule(start + TICK, Event::RequestTick);
            self.schedule(start + SEC, Event::RequestAction { burst: 0, position: 0 });
        }
    }

    /// Runs one action of a burst. Most bursts are a few requests that race each other, and many end with a read of
    /// their effects. Some repeat one kind of request often enough to reach a limit.
    pub(super) fn on_request_action(&mut self, burst: u64, position: u64) {
        if self.phase != Phase::Active {
            return;
        }
        let mut shared = Rng::fork(self.scenario.seed, "request burst", burst);
        let is_repetition = shared.chance(4);
        let length = *shared.pick(if is_repetition { &[25, 60] } else { &[1, 1, 2, 2, 3, 4] });
        let has_one_kind = is_repetition || shared.chance(250);
        let ends_with_read = shared.chance(350);
        let mut delays = self.schedule_rng("requests");
        if position == 0 {
            let delay = delays.around(self.scenario.requests.think.0).min(self.time_until_burst_at_fault());
            self.schedule(delay, Event::RequestAction { burst: burst + 1, position: 0 });
        }
        if position + 1 < length {
            let delay = if is_repetition { 15 * MS } else { *delays.pick(&[0, MS / 10, MS, 5 * MS]) };
            self.schedule(delay, Event::RequestAction { burst, position: position + 1 });
        } else if position + 1 == length && ends_with_read {
            self.schedule(delays.around(30 * MS), Event::RequestAction { burst, position: length });
        }
        let number = burst * BURST_MAX + position;
        if self.is_workload_paused() || self.requests.pending_calls() >= CALLS_MAX {
            return;
        }
        let Some(mut rng) = self.start_action("requests", number) else { return };
        if rng.chance(80) {
            return self.run_chat_device_action(&mut rng, number);
        }
        self.requests.pools.now_ms = self.wall_clock_range().0;
        let pools = &self.requests.pools;
        let kind = pools.kind(if has_one_kind { &mut shared } else { &mut rng });
        if self.scenario.requests.kinds > 0 {
            shared = Rng::fork(self.scenario.seed, "request subject", burst / BURSTS_PER_SUBJECT);
        }
        let subject = pools.subject(&mut shared, if is_repetition { position as usize } else { 0 });
        let request = if position == length {
            rng.pick(&scripts::read_subject(&subject)).clone()
        } else {
            pools.generate(&mut rng, kind, &subject, number)
        };
        if !multiplies_states(&request) || self.requests.open_changes() < OPEN_CHANGES_MAX {
            let job = self.continue_chain(request, &mut rng);
            // An impatient client sends its request twice.
            self.requests.queued.extend((job.retries > 0 && rng.chance(60)).then(|| job.clone()));
            self.requests.queued.push_back(job);
            self.start_request_jobs();
        }
    }

    /// Returns the maximum delay of the next burst, so that several bursts overlap the start of the next fault.
    fn time_until_burst_at_fault(&self) -> u64 {
        let starts = self.scenario.faults.iter().map(|fault| fault.fields.at.0).filter(|at| at + 100 * MS > self.now);
        starts.min().map_or(u64::MAX, |at| at.saturating_sub(self.now + 200 * MS).max(30 * MS))
    }

    /// Forgets the changes with an unknown outcome that can no longer take effect.
    fn expire_unknown_changes(&mut self) {
        let changes = &mut self.requests.unknown_changes;
        if changes.len() >= OPEN_CHANGES_MAX / 2 {
            let faults = FaultWindows::whole_run(&self.history);
            changes.retain(|(ended, _)| faults.deadline(*ended, UNKNOWN_OUTCOME_TIMEOUT) > self.now);
        }
    }

    /// Repeats the failed calls, connects the devices and polls for notifications. Starts the final reads once the
    /// cluster has recovered.
    pub(super) fn on_request_tick(&mut self) {
        let workload = &mut self.requests;
        workload.queued.extend(workload.failed.drain(..));
        self.expire_unknown_changes();
        self.set_up_chat_conns();
        self.poll_notifications();
        let is_idle = self.requests.pending_calls() == 0 && self.requests.polled_until.is_empty();
        if self.phase >= Phase::Checking && is_idle {
            if std::mem::replace(&mut self.requests.has_started_final_reads, true) {
                self.history.requests.is_complete = true;
                self.check_account_erased();
                return self.check_updates_removed();
            }
            self.plan_final_reads();
        }
        self.start_request_jobs();
        self.schedule(TICK, Event::RequestTick);
    }

    /// Returns whether the workload has final reads that are not complete.
    pub(super) fn has_pending_final_requests(&self) -> bool {
        self.scenario.requests.is_enabled() && !self.history.requests.is_complete
    }

    /// Starts queued jobs. A third of them go to any running node, even one that is paused or isolated.
    fn start_request_jobs(&mut self) {
        let running = self.running_nodes();
        while !running.is_empty()
            && self.requests.in_flight.len() < CALLS_MAX
            && let Some(job) = self.requests.queued.pop_front()
        {
            if let Some((conn, params)) = self.choose_conn_for(&job.request) {
                let index = self.record_request(self.conns[conn as usize].node, job);
                self.send_mark_read(conn, index, &params);
                continue;
            }
            let leader = self.working_leader(job.request.serving_slot(self.scenario.node.slots).unwrap_or_default());
            let rng = &mut self.rng.clients;
            let n = leader.filter(|_| rng.chance(667)).unwrap_or_else(|| *rng.pick(&running));
            self.start_request(n, job);
        }
    }

    /// Sends a request to node `n`, and returns the index of the call.
    fn start_request(&mut self, n: usize, job: Job) -> usize {
        let request = job.request.clone();
        let index = self.record_request(n, job);
        self.deliver_call(n, RequestCall::id(index), request);
        index
    }

    /// Records the start of a call at node `n`, and returns its index.
    fn record_request(&mut self, n: usize, job: Job) -> usize {
        if let ApiRequest::Send(send) = &job.request {
            let uids = Vec::from_iter(send.subscribers.iter().cloned());
            self.requests.temp_channels.extend(send.channel_id.is_empty().then(|| temp_channel_id(&uids)));
        }
        let index = self.history.requests.calls.len();
        let call = RequestCall {
            request: job.request.clone(),
            previous: job.previous,
            node: n,
            started: self.now,
            ended: u64::MAX,
            wall_ms: self.wall_clock_range(),
            is_quiet: self.requests.has_started_final_reads,
            response: None,
        };
        self.history.requests.calls.push(call);
        self.requests.in_flight.insert(index, job);
        index
    }

    /// Handles the response if `call` belongs to this workload, and returns `true` in that case.
    pub(super) fn try_take_request_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        let index = call.0.wrapping_sub(RequestCall::id(0).0) as usize;
        if !self.requests.in_flight.contains_key(&index) {
            return self.try_take_deletion_response(call, response);
        }
        self.end_request(index, Some(response.clone()));
        self.start_request_jobs();
        true
    }

    /// Ends the calls at node `n`, whose process has ended.
    pub(super) fn mark_requests_lost(&mut self, n: usize) {
        self.mark_deletion_call_lost(n);
        let is_at_node = |index: &&usize| self.history.requests.calls[**index].node == n;
        for index in Vec::from_iter(self.requests.in_flight.keys().filter(is_at_node).copied()) {
            self.end_request(index, None);
        }
    }

    fn end_request(&mut self, index: usize, response: Option<ApiResponse>) {
        let Some(job) = self.requests.in_flight.remove(&index) else { return };
        self.requests.conn_calls.remove(&index);
        let (earliest, latest) =
            if self.history.has_clock_jump(self.now) { (0, u64::MAX) } else { self.wall_clock_range() };
        let call = &mut self.history.requests.calls[index];
        call.ended = self.now;
        call.response = response;
        call.wall_ms = (call.wall_ms.0.min(earliest), call.wall_ms.1.max(latest));
        let has_failed = call.has_failed();
        if call.outcome() == CallOutcome::Succeeded {
            *self.coverage.variants.entry(("success", kind_of(&job.request))).or_default() += 1;
        }
        if call.outcome() == CallOutcome::Rejected(ErrorCode::StorageQuotaExceeded.into()) {
            self.coverage.hit("call exceeded the byte budget");
        }
        if call.has_unknown_effect() && multiplies_states(&job.request) {
            self.requests.unknown_changes.retain(|(_, request)| *request != job.request);
            self.requests.unknown_changes.push((self.now, job.request.clone()));
        }
        self.on_notification_call_ended(index);
        if has_failed && job.retries > 0 {
            self.requests.failed.push(Job { retries: job.retries - 1, ..job });
        } else if !has_failed {
            self.follow_up(index, &job);
        }
    }
}
