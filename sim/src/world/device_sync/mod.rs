//! The device sync workload: two users act in two groups and a direct chat, while their devices sync like phones.
//!
//! A chat has one action at a time, which is repeated until it succeeds, so the oracle knows the order of the actions.
//! Syncs run concurrently with the actions and with each other. No other workload uses these users and channels.

mod actions;
mod database;
mod devices;
mod disks;

use super::chat::is_transient_failure;
use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use actions::SyncChat;
use devices::SyncDevice;
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::device_sync::{CHATS, DIRECT_CHAT, USERS};
use wukong_check::history::fault_windows::{RECOVERY_MARGIN, outage_faults};
use wukong_check::rng::Rng;
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::error::Refusal;
use wukong_core::ids::CallId;

/// The IDs of this workload's calls are above this value.
const FIRST_CALL_ID: u64 = 1 << 47;
/// Time after which a call without a response is repeated, in nanoseconds.
const CALL_TIMEOUT: u64 = 12 * SEC;
/// Delay before a failed call is repeated, and interval of the steps after the active phase, in nanoseconds.
const RETRY_DELAY: u64 = 300 * MS;

/// The index of a chat or a device. Each has at most one job.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum JobOwner {
    Chat(usize),
    Device(usize),
}

/// An API call that is repeated until it has a definite result.
#[derive(Debug)]
struct Job {
    request: ApiRequest,
    /// The call in flight, its node and the incarnation of that node. `None` between two attempts.
    attempt: Option<(CallId, usize, u64)>,
    /// Time of the next attempt.
    due_at: u64,
}

/// The state of the device sync workload.
#[derive(Debug)]
pub struct DeviceSyncWorkload {
    rng: Rng,
    chats: Vec<SyncChat>,
    devices: Vec<SyncDevice>,
    jobs: BTreeMap<JobOwner, Job>,
    last_call_id: u64,
    /// The time of the last step at which a fault could delay a call.
    disrupted_at: u64,
    /// Whether the final syncs have started.
    is_final: bool,
}

impl DeviceSyncWorkload {
    /// Creates the workload without chats and devices. `World::start_device_sync` adds them.
    pub fn new(seed: u64) -> Self {
        let rng = Rng::fork(seed, "device sync workload", 0);
        Self {
            rng,
            chats: Vec::new(),
            devices: Vec::new(),
            jobs: BTreeMap::new(),
            last_call_id: FIRST_CALL_ID,
            disrupted_at: 0,
            is_final: false,
        }
    }

    /// Returns the number of unfinished calls. A device counts as one call until its final syncs have ended.
    pub fn pending_calls(&self) -> usize {
        self.jobs.len() + self.devices.iter().filter(|device| device.final_syncs_left > 0).count()
    }

    fn queue(&mut self, owner: JobOwner, request: ApiRequest, due_at: u64) {
        self.jobs.insert(owner, Job { request, attempt: None, due_at });
    }

    /// Records that the outcome of an attempt is unknown.
    fn abandon_attempt(&mut self, owner: JobOwner, now: u64) {
        if let JobOwner::Chat(chat) = owner {
            self.chats[chat].abandoned_at = Some(now);
        }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Creates the chats and the devices, if the scenario has a `device-sync` line.
    pub(super) fn start_device_sync(&mut self) {
        let s = &self.scenario;
        if s.device_sync.is_enabled() {
            // The scenario's hooks select channels by type, so they would also see the direct chat, which is the last.
            let count = if s.feeds.is_empty() && s.interceptors.is_empty() { CHATS } else { DIRECT_CHAT };
            self.device_sync.chats = (0..count).map(SyncChat::new).collect();
            self.device_sync.devices = (0..USERS.len()).flat_map(SyncDevice::all_of).collect();
            self.schedule(RETRY_DELAY, Event::DeviceSyncStep);
        }
    }

    /// May start an action and a sync, and repeats the failed calls. After the active phase, runs the final syncs.
    pub(super) fn on_device_sync_step(&mut self) {
        let is_active = self.phase == Phase::Active;
        let is_stable = self.poll_abandoned_actions();
        if is_active && !self.is_workload_paused() {
            let DeviceSyncWorkload { rng, chats, devices, .. } = &mut self.device_sync;
            let chat = rng.index(chats.len());
            let device = rng.index(devices.len());
            let acts = rng.chance(600);
            let syncs = rng.chance(400);
            if acts {
                self.start_action_in(chat);
            }
            if syncs {
                self.start_sync_of(device);
            }
        } else if !is_active && is_stable && self.device_sync.jobs.is_empty() {
            self.device_sync.is_final = true;
            // The devices of a user take turns, because concurrent syncs may repeat changes.
            for user in 0..USERS.len() {
                let next = self.device_sync.devices.iter().position(|d| d.user == user && d.final_syncs_left > 0);
                if let Some(device) = next {
                    self.start_sync_of(device);
                }
            }
        }
        self.start_device_sync_calls();
        if self.device_sync.pending_calls() > 0 {
            let think = self.scenario.device_sync.think.0;
            let delay = if is_active { self.device_sync.rng.around(think) } else { RETRY_DELAY };
            self.schedule(delay, Event::DeviceSyncStep);
        }
    }

    /// Lets the chats continue whose abandoned attempts have ended. Such an attempt could still take effect.
    /// Returns whether the cluster has recovered from all faults so far.
    fn poll_abandoned_actions(&mut self) -> bool {
        let now = self.now;
        // The fault window of a corrupt node has no end, but that node delays no call.
        let has_outage = outage_faults(&self.history).any(|(_, (from, to))| (from..to).contains(&now) && to < u64::MAX);
        if has_outage || !self.is_cluster_healthy() {
            self.device_sync.disrupted_at = now;
        }
        let is_over = |at: u64| now > at + RECOVERY_MARGIN;
        let is_stable = is_over(self.device_sync.disrupted_at);
        for chat in 0..self.device_sync.chats.len() {
            if is_stable
                && self.device_sync.chats[chat].abandoned_at.is_some_and(is_over)
                && self.outbox_row_count() == 0
            {
                self.device_sync.chats[chat].abandoned_at = None;
            }
        }
        is_stable
    }

    /// Starts the attempts that are due. A device uses any running node. An action goes to the leader, because a node
    /// that forwards a call may abandon an attempt without reporting it.
    fn start_device_sync_calls(&mut self) {
        let now = self.now;
        let running = self.running_nodes();
        for (owner, mut job) in std::mem::take(&mut self.device_sync.jobs) {
            if job.attempt.is_some_and(|(_, n, incarnation)| now >= job.due_at || !self.is_alive(n, incarnation)) {
                job.attempt = None;
                job.due_at = now;
                self.device_sync.abandon_attempt(owner, now);
            }
            let node = match owner {
                _ if now < job.due_at || running.is_empty() => None,
                JobOwner::Device(_) if self.device_sync.rng.chance(300) => Some(*self.device_sync.rng.pick(&running)),
                _ => self.working_leader(job.request.serving_slot(self.scenario.node.slots).unwrap_or_default()),
            };
            if let Some(n) = node {
                self.device_sync.last_call_id += 1;
                let call = CallId(self.device_sync.last_call_id);
                job.attempt = Some((call, n, self.incarnation(n)));
                job.due_at = now + CALL_TIMEOUT;
                self.deliver_call(n, call, job.request.clone());
            }
            self.device_sync.jobs.insert(owner, job);
        }
    }

    /// Handles the response if `call` belongs to this workload, and returns `true` in that case.
    pub(super) fn try_take_device_sync_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        if !(FIRST_CALL_ID + 1..=self.device_sync.last_call_id).contains(&call.0) {
            return false;
        }
        self.log_event(format_args!("call {call} returns {response:?}"));
        let jobs = &mut self.device_sync.jobs;
        let owner =
            jobs.iter().find(|(_, job)| job.attempt.is_some_and(|(id, ..)| id == call)).map(|(owner, _)| *owner);
        let Some((owner, job)) = owner.and_then(|owner| jobs.remove_entry(&owner)) else { return true };
        if is_transient_failure(response) {
            if !matches!(response, ApiResponse::Refused(Refusal::Busy)) {
                self.device_sync.abandon_attempt(owner, self.now);
            }
            self.device_sync.queue(owner, job.request, self.now + RETRY_DELAY);
            return true;
        }
        let result = match owner {
            JobOwner::Chat(chat) => self.continue_action_in(chat, response),
            JobOwner::Device(device) => self.continue_sync_of(device, response),
        };
        if let Err(problem) = result {
            self.report_violation("DEVICE-SYNC", format!("{owner:?}: {problem}: {response:?} for {:?}", job.request));
        }
        self.start_device_sync_calls();
        true
    }
}
