//! The chat workload: edits, recalls, deletions, the update feed, read receipts, subscriptions and hints.
//!
//! The workload has its own users and channels, because the other oracles assume that a message never changes. The
//! channels are a *room* (an open channel), a private group and a direct chat. The oracles in
//! `sim/check/src/oracle/chat` check the record in `History::chat`.

mod access;
mod conversation_settings;
mod devices;
mod disks;
mod files;
mod floors;
mod followers;
mod hooks;
mod pins;
mod reactions;
mod redaction;
mod requests;
mod roles;

use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use conversation_settings::SettingsDevices;
use devices::ChatDevice;
use files::Uploads;
use floors::FloorsGroup;
use followers::Follower;
use requests::ChatChannel;
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::chat::{BLOCKED_UID, ChatCall, REMOVED_UID, SPAM_REASON};
use wukong_check::history::fault_windows::FaultWindows;
use wukong_check::rng::Rng;
use wukong_check::scenario::chat::{FLOORS_TYPE, GROUP_TYPE};
use wukong_core::api::{ApiRequest, ApiResponse, SendResult};
use wukong_core::error::{ErrorCode, Refusal};
use wukong_core::ids::{CallId, channel_type};
use wukong_core::store::levels::FEATURE_LEVEL;
use wukong_proto::{ReasonCode, Text};

/// The ID of a call is this value plus its index in `ChatHistory::calls`.
const FIRST_CALL_ID: u64 = 1 << 46;
/// The index of the room in `ChatWorkload::channels`.
const ROOM: usize = 0;
/// The index of the private group in `ChatWorkload::channels`.
const GROUP: usize = 1;
/// Number of unfinished jobs at which no random request is added.
const JOBS_MAX: usize = 24;
/// Time after which a call without a response is repeated, in nanoseconds.
const CALL_TIMEOUT: u64 = 12 * SEC;
/// Delay before a failed call is repeated, and interval of the actions after the active phase, in nanoseconds.
const RETRY_DELAY: u64 = 300 * MS;
/// Time for which one channel gets no writes, so that it quiesces, in nanoseconds.
const IDLE_PERIOD: u64 = 13 * SEC;
/// Time between the last response and the final reads, in nanoseconds. Abandoned attempts end in this time.
const FINAL_DELAY: u64 = 3 * SEC;

/// An API call that is repeated until it has a definite result.
#[derive(Clone, Debug)]
struct Job {
    /// Index into `ChatWorkload::channels`.
    channel: usize,
    uid: Text,
    request: ApiRequest,
    /// The index of the follower that gets the response, if any.
    follower: Option<usize>,
}

/// The latest attempt of a job.
#[derive(Debug)]
struct Attempt {
    job: Job,
    /// The node that got the call, and the incarnation of its process.
    process: (usize, u64),
    /// Time of the next attempt.
    retry_at: u64,
}

/// The progress of the workload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    RandomActions,
    EndingRestrictions,
    FinalReads,
}

/// The state of the chat workload.
#[derive(Debug)]
pub struct ChatWorkload {
    rng: Rng,
    reaction_rng: Rng,
    pin_rng: Rng,
    uploads: Uploads,
    role_rng: Rng,
    /// The number of slots.
    slots: u16,
    channels: Vec<ChatChannel>,
    devices: Vec<ChatDevice>,
    followers: Vec<Follower>,
    settings: SettingsDevices,
    /// The jobs that wait for a running node.
    queued: Vec<Job>,
    /// The other unfinished jobs, by the index of their latest call.
    attempts: BTreeMap<usize, Attempt>,
    /// The last number that made an ID or a payload unique.
    last_number: u64,
    /// The last time at which a job was unfinished or the cluster was unhealthy.
    busy_at: u64,
    /// The number of messages that the group still needs before its bulk deletion. `None` if no such deletion follows.
    bulk_left: Option<u32>,
    stage: Stage,
    /// The state of the group with history floors, if the scenario has one. That group is the last of `channels`.
    floors: Option<FloorsGroup>,
}

impl ChatWorkload {
    /// Creates the workload without channels. `World::start_chat` adds them.
    pub fn new(seed: u64, slots: u16) -> Self {
        Self {
            rng: Rng::fork(seed, "chat workload", 0),
            reaction_rng: Rng::fork(seed, "chat reactions", 0),
            pin_rng: Rng::fork(seed, "chat pins", 0),
            uploads: Uploads::new(seed),
            role_rng: Rng::fork(seed, "group roles", 0),
            slots,
            channels: Vec::new(),
            devices: Vec::new(),
            followers: Vec::new(),
            settings: SettingsDevices::new(seed),
            queued: Vec::new(),
            attempts: BTreeMap::new(),
            last_number: 0,
            busy_at: 0,
            bulk_left: None,
            stage: Stage::RandomActions,
            floors: None,
        }
    }

    /// Returns the number of channels without the group with history floors, which has its own users.
    fn shared_channels(&self) -> usize {
        self.channels.len() - usize::from(self.floors.is_some())
    }

    fn is_final(&self) -> bool {
        self.stage == Stage::FinalReads
    }

    fn jobs(&self) -> usize {
        self.queued.len() + self.attempts.len()
    }

    /// Returns the number of unfinished calls. The final reads count as one call until they start.
    pub fn pending_calls(&self) -> usize {
        self.jobs() + usize::from(!self.channels.is_empty() && !self.is_final())
    }

    const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }
}

/// Returns whether the same request may succeed later.
pub(super) fn is_transient_failure(response: &ApiResponse) -> bool {
    match response {
        ApiResponse::Sent(SendResult { reason, .. }) | ApiResponse::Refused(Refusal::Reason(reason)) => {
            matches!(*reason, ReasonCode::SYSTEM_ERROR | ReasonCode::RATE_LIMIT)
        }
        _ => matches!(response, ApiResponse::Refused(Refusal::Busy | Refusal::Timeout | Refusal::Store(_))),
    }
}

impl<M: SimStateMachine> World<M> {
    /// Creates the channels and the devices, if the scenario has a `chat` line.
    pub(super) fn start_chat(&mut self) {
        let s = &self.scenario;
        if !s.chat.is_enabled() {
            return;
        }
        self.chat.bulk_left = Some(s.chat.bulk).filter(|count| *count > 0);
        // The scenario's hooks select channels by type, so they would also see the direct chat.
        let direct = (s.feeds.is_empty() && s.interceptors.is_empty()).then_some(channel_type::PERSON);
        [s.chat.room_type, GROUP_TYPE].into_iter().chain(direct).for_each(|kind| self.chat.add_channel(kind));
        self.add_chat_devices();
        if self.scenario.chat.floors {
            self.add_floors_group();
        }
        self.schedule(RETRY_DELAY, Event::ChatAction);
    }

    /// Runs one random action and repeats the failed calls. After the active phase, advances the [`Stage`] instead.
    pub(super) fn on_chat_action(&mut self) {
        let now = self.now;
        let is_active = self.phase == Phase::Active;
        if is_active || self.chat.jobs() > 0 || !self.is_cluster_healthy() {
            self.chat.busy_at = now;
        } else if self.chat.is_final() {
            return self.check_updates_removed();
        } else if self.chat.stage == Stage::EndingRestrictions {
            self.chat.stage = Stage::FinalReads;
            self.chat.start_final_reads();
            self.chat.sweep_all_files();
        } else if now >= self.chat.busy_at + FINAL_DELAY {
            self.chat.stage = Stage::EndingRestrictions;
            self.chat.end_restrictions();
        }
        self.set_up_chat_conns();
        if is_active && !self.is_workload_paused() {
            self.chat.run_settings_action();
            self.run_random_chat_action();
            self.run_role_action();
            self.chat.run_floors_action(self.scenario.run.recovery);
        }
        for (index, attempt) in std::mem::take(&mut self.chat.attempts) {
            if attempt.retry_at > now && self.is_alive(attempt.process.0, attempt.process.1) {
                self.chat.attempts.insert(index, attempt);
            } else {
                self.chat.queued.push(attempt.job);
            }
        }
        self.start_chat_jobs();
        let delay = if is_active { self.chat.rng.around(self.scenario.chat.think.0) } else { RETRY_DELAY };
        self.schedule(delay, Event::ChatAction);
    }

    fn run_random_chat_action(&mut self) {
        let chat = &mut self.chat;
        let idle_from = self.scenario.run.length.0 / 3;
        let channel = chat.rng.index(chat.shared_channels());
        let is_idle =
            self.scenario.seed % 7 == channel as u64 && (idle_from..idle_from + IDLE_PERIOD).contains(&self.now);
        if chat.rng.chance(250) {
            self.run_chat_device_action();
        } else if chat.jobs() < JOBS_MAX && chat.channels[channel].is_created {
            if channel == GROUP
                && let Some(left) = chat.bulk_left
            {
                chat.queue_bulk_step(left);
                if self.scenario.chat.pins {
                    chat.pin_bulk_messages();
                }
            } else if !chat.try_toggle_restriction(channel) {
                chat.queue_random_request(channel, !is_idle, self.scenario.run.recovery);
                if !is_idle {
                    chat.run_reaction_action(channel);
                }
                if !is_idle && self.scenario.chat.pins {
                    chat.run_pin_action(channel);
                }
                if !is_idle && channel == GROUP && self.scenario.chat.files {
                    chat.run_file_action();
                }
            }
        }
    }

    /// Starts the queued jobs. A third of them go to any running node, even one that is paused or isolated.
    fn start_chat_jobs(&mut self) {
        let running = self.running_nodes();
        if running.is_empty() {
            return;
        }
        for job in std::mem::take(&mut self.chat.queued) {
            let Job { channel, uid, request, .. } = job.clone();
            let leader = self.working_leader(request.serving_slot(self.scenario.node.slots).unwrap_or_default());
            let n = leader.filter(|_| self.chat.rng.chance(667)).unwrap_or_else(|| *self.chat.rng.pick(&running));
            let index = self.history.chat.calls.len();
            let kind = self.chat.channels[channel].key.kind;
            let started = self.now;
            self.deliver_call(n, CallId(FIRST_CALL_ID + index as u64), request.clone());
            let ended = u64::MAX;
            let wall_ms = self.wall_clock_range().0;
            self.history.chat.calls.push(ChatCall { kind, uid, request, started, ended, wall_ms, response: None });
            let attempt = Attempt { job, process: (n, self.incarnation(n)), retry_at: started + CALL_TIMEOUT };
            self.chat.attempts.insert(index, attempt);
        }
    }

    /// Handles the response if `call` belongs to this workload, and returns `true` in that case.
    pub(super) fn try_take_chat_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        let Some(index) = call.0.checked_sub(FIRST_CALL_ID).map(|index| index as usize) else { return false };
        let wall_ms = self.wall_clock_range().0;
        let Some(record) = self.history.chat.calls.get_mut(index) else { return false };
        record.ended = self.now;
        record.response = Some(response.clone());
        record.wall_ms = record.wall_ms.min(wall_ms);
        self.log_event(format_args!("call {call} returns {response:?}"));
        if is_transient_failure(response) {
            self.chat.attempts.entry(index).and_modify(|attempt| attempt.retry_at = self.now + RETRY_DELAY);
        } else if let Some(Attempt { job, .. }) = self.chat.attempts.remove(&index) {
            self.classify_chat_response(&job, response);
            self.chat.on_reaction_response(&job, response);
            self.chat.on_pin_response(&job);
            self.chat.on_file_response(&job, response);
            match job.follower {
                Some(follower) => self.on_follower_response(follower, response),
                None if job.channel == self.chat.shared_channels() => self.on_floors_response(&job, response),
                None => self.chat.on_response(job, response),
            }
            self.start_chat_jobs();
        }
        true
    }

    /// Returns whether an attempt that the workload or a node has abandoned may still change the group with history
    /// floors. Any former leader may hold such an attempt.
    fn may_have_abandoned_change(&self) -> bool {
        let windows = FaultWindows::whole_run(&self.history);
        self.history.chat.calls.iter().filter(|call| call.kind == FLOORS_TYPE).any(|call| {
            matches!(call.request, ApiRequest::ChangeList(_) | ApiRequest::Disband(_))
                && (call.response.as_ref().is_none_or(is_transient_failure)
                    || windows.may_affect(call.started, call.ended))
                && self.now <= windows.deadline(call.started, 2 * CALL_TIMEOUT)
        })
    }

    /// Counts a definite response for the coverage, and reports a refusal that the job must not get.
    fn classify_chat_response(&mut self, job: &Job, response: &ApiResponse) {
        let kind = self.chat.channels[job.channel].key.kind;
        // The users of the direct chat are not on each other's allow lists.
        let is_stranger = kind == channel_type::PERSON && self.history.person_whitelist;
        let is_checked = matches!(&job.request, ApiRequest::Send(send) if send.check);
        let is_unexpected = match response {
            ApiResponse::Refused(Refusal::FeatureLevelTooLow { .. }) => {
                !self.has_upgrade() || job.request.min_level() < FEATURE_LEVEL
            }
            ApiResponse::Refused(Refusal::Coded(ErrorCode::ChannelNotAccessible)) => {
                self.chat.is_final() && (job.follower.is_some() || !is_stranger)
            }
            ApiResponse::Refused(_) if kind == FLOORS_TYPE && matches!(job.request, ApiRequest::ChangeList(_)) => {
                !self.history.exempts("CALL: abandoned list change", self.may_have_abandoned_change())
            }
            ApiResponse::Refused(refusal) => job.follower.is_some() || matches!(refusal, Refusal::Invalid(_)),
            ApiResponse::Sent(sent) => !match sent.reason {
                ReasonCode::BAN => job.channel == ROOM,
                ReasonCode::DISBAND => kind == FLOORS_TYPE,
                ReasonCode::SUBSCRIBER_NOT_EXIST => is_checked && job.channel == GROUP && job.uid == REMOVED_UID,
                ReasonCode::IN_BLACKLIST => is_checked && kind == channel_type::PERSON && job.uid == BLOCKED_UID,
                ReasonCode::NOT_IN_WHITELIST => is_checked && is_stranger,
                reason => reason == ReasonCode::SUCCESS,
            },
            _ => false,
        };
        if is_unexpected {
            self.report_violation("CALL", format!("{response:?} for {:?}", job.request));
        }
        let attempts = || self.history.chat.calls.iter().filter(|call| call.request == job.request).count();
        let state = match response {
            ApiResponse::SettingsChanges(page) if !page.conversations.is_empty() => "conversation settings synced",
            ApiResponse::Updated(_) if attempts() > 1 => "repeated update acknowledged",
            ApiResponse::Refused(Refusal::Coded(ErrorCode::VersionConflict)) => "edit with version conflict",
            ApiResponse::Refused(Refusal::Coded(ErrorCode::TooManyPins)) => "pin refused at the limit",
            ApiResponse::Refused(Refusal::Reason(ReasonCode::IN_BLACKLIST)) => "update by blocked author rejected",
            ApiResponse::Refused(Refusal::Reason(SPAM_REASON)) => "edit rejected by interceptor",
            ApiResponse::Refused(Refusal::Coded(ErrorCode::ChannelNotAccessible)) if job.uid == REMOVED_UID => {
                "removed chat member refused"
            }
            _ => return,
        };
        self.coverage.hit(state);
    }
}
