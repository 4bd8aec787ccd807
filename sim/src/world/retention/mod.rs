//! The workload for message deletion and retention (semantics 6.9).
//!
//! A simulated backend concurrently sends, streams, deletes, erases and reads messages and enforces retention rules,
//! while faults are injected and hook receivers fail. It uses dedicated channels, because the other oracles assume that
//! no message is missing from a log. These channels have their own checks: `model.rs` checks responses and deletions,
//! `content.rs` checks streams and hook calls, `listener.rs` checks pushes, and `disks.rs` checks the contents of the
//! replicas.

mod content;
mod cost;
mod disks;
mod listener;
mod model;
mod restored;

pub use listener::LISTENER;

use crate::state_machine::SimStateMachine;
use crate::world::quorums::CommittedMessage;
use crate::world::{Event, Phase, World};
use bytes::Bytes;
use model::{ChannelModel, SentMessage};
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_check::scenario::retention::{CHANNEL_PREFIX, Retention};
use wukong_core::Input;
use wukong_core::api::retention::{
    Deletion, DeletionStage, ScanHookRows, ScanRetention, Selection, SetRule, TruncateLog,
};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ChannelLocator, FindMessages, ListChange, MessageSync, SendRequest,
};
use wukong_core::error::Refusal;
use wukong_core::ids::{CallId, ChannelKey, channel_type, slot_of};
use wukong_core::store::Record;
use wukong_core::store::lists::ListKind;
use wukong_core::store::retention::RetentionRule;
use wukong_proto::{Actor, Setting, Text};

const INVARIANT: &str = "INV-51";
/// Call IDs of the retention workload are greater than this value, and those of the history are smaller.
pub const FIRST_CALL_ID: u64 = 1 << 40;
/// Time after which a call without a response is retried, in nanoseconds. The workload then assumes that the node has
/// crashed.
const CALL_TIMEOUT: u64 = 12 * SEC;
/// Maximum number of concurrent jobs during the active phase.
const JOBS_MAX: usize = 12;
const SENDERS: [&str; 3] = ["scribe0", "scribe1", "scribe2"];

/// Returns `true` if a log record belongs to the retention workload. A tombstone (an empty record in place of a removed
/// message) has no sender, but only this workload produces tombstones.
#[must_use]
pub fn is_workload_record(record: &Record) -> bool {
    record.is_tombstone() || SENDERS.contains(&record.from_uid.as_str())
}

/// An API call that is retried until it succeeds. As an exception, a call for stream events is retried only if it gets
/// no response.
#[derive(Clone, Debug)]
struct Job {
    /// Index into `RetentionWorkload::models`.
    channel: usize,
    request: ApiRequest,
    /// The deletion for which `request` scans the hook rows.
    deletion: Option<Box<Deletion>>,
    /// Time of the first attempt, or of the first step of a multi-step deletion, in nanoseconds.
    started_at: u64,
    /// Time of the next attempt, in nanoseconds.
    retry_at: u64,
}

/// The state of the backend that runs the retention workload.
#[derive(Debug)]
pub struct RetentionWorkload {
    rng: Rng,
    /// The expected state of each channel of the workload.
    models: Vec<ChannelModel>,
    /// The rule for channels that have no rule of their own.
    default_rule: RetentionRule,
    /// Unfinished jobs, by the ID of their latest call.
    jobs: BTreeMap<u64, Job>,
    last_call_id: u64,
    /// The number of slots of the scenario.
    slots: u16,
    cost: cost::CostCheck,
    /// Number of rows that the nodes have written for the skipped seqs of the restored channel.
    skipped_rows: u64,
}

impl RetentionWorkload {
    /// Creates the scenario's retention channels with random rules, and queues the calls that set the rules and the
    /// members. Only the member [`LISTENER`] logs in.
    #[must_use]
    pub fn new(scenario: &Scenario) -> Self {
        let mut rng = Rng::fork(scenario.seed, "archivist", 0);
        let random_rule = |rng: &mut Rng| {
            let mut random_limit = |from, to| if rng.chance(330) { rng.between(from, to) } else { 0 };
            RetentionRule {
                age_ms: random_limit(3_000, 8_000),
                count: random_limit(3, 30),
                bytes: random_limit(200, 1_000),
            }
        };
        let default_rule = random_rule(&mut rng);
        let mut workload = Self {
            rng,
            models: Vec::new(),
            default_rule,
            jobs: BTreeMap::new(),
            last_call_id: FIRST_CALL_ID,
            slots: scenario.node.slots,
            cost: cost::CostCheck::default(),
            skipped_rows: 0,
        };
        let Retention { channels, skipped, expired, .. } = scenario.retention;
        for channel in 0..channels as usize + usize::from(channels > 0 && skipped > 0) {
            let key = ChannelKey { id: Text::from(format!("{CHANNEL_PREFIX}{channel}")), kind: channel_type::GROUP };
            let own_rule = workload.rng.chance(700).then(|| random_rule(&mut workload.rng));
            let is_restored = channel == channels as usize;
            let own_rule = if is_restored { Some(RetentionRule::default()) } else { own_rule };
            let mut model = ChannelModel::new(key.clone(), own_rule.unwrap_or(default_rule));
            if is_restored {
                model.skipped = expired + 3..expired + 3 + skipped;
                model.deleted = std::iter::once(model.skipped.clone()).collect();
            }
            workload.models.push(model);
            let change = ListChange::Add(SENDERS.into_iter().chain([LISTENER]).map(Text::from).collect());
            workload.add_job(
                channel,
                ApiRequest::ChangeList(ChangeList { channel: key.clone(), list: ListKind::Members, change }),
                0,
            );
            workload.add_job(channel, ApiRequest::from(SetRule { scope: key, rule: own_rule }), 0);
        }
        workload
    }

    /// Returns the acknowledged messages of all channels.
    pub(super) fn acked_messages(&self) -> impl Iterator<Item = (ChannelKey, CommittedMessage)> {
        let acks = self.models.iter().flat_map(|model| model.acks.iter().map(|(seq, ack)| (&model.key, *seq, ack.id)));
        acks.map(|(key, seq, id)| (key.clone(), CommittedMessage { seq, id }))
    }

    fn add_job(&mut self, channel: usize, request: ApiRequest, now: u64) {
        self.last_call_id += 1;
        self.jobs.insert(self.last_call_id, Job { channel, request, deletion: None, started_at: now, retry_at: now });
    }

    fn delete_request(&mut self, channel: usize, selection: Selection) -> ApiRequest {
        self.models[channel].on_delete_requested(&selection);
        ApiRequest::from(Deletion::new(self.models[channel].key.clone(), selection))
    }

    /// Builds a request that erases all messages of a channel.
    fn erase_request(&mut self, channel: usize) -> ApiRequest {
        let model = &mut self.models[channel];
        let selection = Selection::Range { from: 1, to: u64::MAX };
        model.on_delete_requested(&selection);
        model.has_erasure = true;
        ApiRequest::from(Deletion { erase: true, ..Deletion::new(model.key.clone(), selection) })
    }

    /// Builds a request that sends a new message or, occasionally, resends a recent one.
    fn send_request(&mut self, channel: usize, now: u64) -> ApiRequest {
        let rng = &mut self.rng;
        let model = &mut self.models[channel];
        let resend_index = model.sent.len().checked_sub(1 + rng.index(25)).filter(|_| rng.chance(200));
        let index = resend_index.unwrap_or(model.sent.len());
        if resend_index.is_none() {
            let expire = if rng.chance(150) && !model.is_restored() { rng.between(1, 6) as u32 } else { 0 };
            let audience = if rng.chance(100) { vec![Text::from(*rng.pick(&SENDERS))] } else { Vec::new() };
            let from = Text::from(*rng.pick(&SENDERS));
            let bytes = rng.between(1, 120);
            model.sent.push(SentMessage { from, audience, bytes, expire, first_sent_at: now });
        }
        let message = &model.sent[index];
        ApiRequest::Send(Box::new(SendRequest {
            from_uid: message.from.clone(),
            channel_id: model.key.id.clone(),
            channel_type: model.key.kind,
            subscribers: message.audience.clone(),
            client_msg_no: Text::from(index.to_string()),
            expire: message.expire,
            setting: Setting::STREAM,
            payload: Bytes::from(vec![b'x'; message.bytes as usize]),
            wait: true,
            ..SendRequest::default()
        }))
    }

    fn random_request(&mut self, channel: usize, now: u64, may_write: bool) -> ApiRequest {
        if self.models[channel].is_restored() {
            let kind = if may_write { self.rng.index(20) } else { 2 };
            return self.restored_request(channel, kind, now);
        }
        let rng = &mut self.rng;
        let last_seq = self.models[channel].last_acked();
        let ChannelKey { id: channel_id, kind: channel_type } = self.models[channel].key.clone();
        let seqs: Vec<u64> = (0..3).map(|_| (last_seq + 2).saturating_sub(rng.around(8))).collect();
        let uid = Text::from(*rng.pick(&SENDERS));
        let limit = *rng.pick(&[1, 3, 8, 100]);
        let pull_up = rng.chance(500);
        let seq = seqs[0];
        let ids = Vec::new();
        let client_msg_nos = Vec::new();
        if may_write && rng.chance(250) {
            let request = self.models[channel].stream_request(rng, self.last_call_id);
            return request.unwrap_or_else(|| self.send_request(channel, now));
        }
        match rng.weighted(&[if may_write { 110 } else { 0 }, 6, 3, 1, 1, 10, 8, 1, 40]) {
            0 => self.send_request(channel, now),
            1 => self.delete_request(channel, Selection::Explicit { seqs, ids, client_msg_nos, from_uid: Text::EMPTY }),
            2 => self.delete_request(channel, Selection::Range { from: seq, to: seq + 3 }),
            3 if channel == 1 && pull_up => self.erase_request(channel),
            3 => self.delete_request(channel, Selection::Range { from: 1, to: if pull_up { u64::MAX } else { seq } }),
            4 if pull_up => self.delete_request(channel, Selection::User(uid)),
            4 => self.delete_request(channel, Selection::Sender(uid)),
            5 => self.delete_request(channel, Selection::Rule(self.default_rule)),
            6 => {
                let locator = ChannelLocator::new(Actor::from_login_uid(uid), channel_id, channel_type);
                ApiRequest::FindMessages(FindMessages { locator, seqs, ids, client_msg_nos, from_uid: Text::EMPTY })
            }
            7 => {
                let slot = slot_of(&channel_id, self.slots);
                ApiRequest::from(TruncateLog { slot, up_to: u64::MAX })
            }
            _ => ApiRequest::MessageSync(MessageSync {
                actor: Actor::from_login_uid(uid),
                channel_id,
                channel_type,
                start: seq,
                end: match (seqs[1] % 2, pull_up) {
                    (0, _) => 0,
                    (_, true) => seq + 12,
                    (_, false) => seq.saturating_sub(12),
                },
                limit,
                pull_up,
                floor: 0,
            }),
        }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Adds a random job, starts all jobs whose `retry_at` time has come, and schedules the next action.
    ///
    /// After the active phase, no random jobs are added. Instead, if a retention rule or an expiry still requires a
    /// deletion, adds one job per channel. Like a retention pass, the job enforces the channel's rule only if a scan of
    /// the slot reports the channel.
    pub(crate) fn on_retention_action(&mut self) {
        let now = self.now;
        let active = self.phase == Phase::Active;
        let needs_rule_pass = !active && self.retention.jobs.is_empty() && self.find_unmet_rule().is_some();
        let is_paused = self.is_workload_paused();
        let delay =
            if active { self.schedule_rng("retention").around(self.scenario.retention.think.0) } else { 500 * MS };
        let acts = self.next_action("retention", active).map(|rng| self.retention.rng = rng).is_some();
        let workload = &mut self.retention;
        let channel = workload.rng.index(workload.models.len());
        if acts && workload.jobs.len() < JOBS_MAX && workload.models[channel].pending_setup_calls == 0 {
            // After a third of the run, the first channel gets no more messages or stream events, so that it becomes
            // idle and quiesces.
            let request = workload.random_request(
                channel,
                now,
                !is_paused && (channel > 0 || now < self.scenario.run.length.0 / 3),
            );
            workload.add_job(channel, request, now);
        } else if needs_rule_pass {
            for channel in 0..self.scenario.retention.channels as usize {
                let slot = slot_of(&workload.models[channel].key.id, workload.slots);
                let scan = ScanRetention { slot, defaults: vec![(0, workload.default_rule)], after: None };
                workload.add_job(channel, scan.into(), now);
            }
        }
        let (due, waiting): (BTreeMap<_, _>, _) =
            std::mem::take(&mut workload.jobs).into_iter().partition(|(_, job)| job.retry_at <= now);
        workload.jobs = waiting;
        due.into_values().for_each(|job| self.start_job(job));
        self.schedule(delay, Event::RetentionAction);
    }

    fn start_job(&mut self, mut job: Job) {
        self.retention.last_call_id += 1;
        let call = self.retention.last_call_id;
        if let Some(n) = self.pick_node().filter(|n| self.is_up(*n)) {
            job.retry_at = self.now + CALL_TIMEOUT;
            self.log_event(format_args!("call {call} at n{n}: {:?}", job.request));
            let shard = job.request.target_shard(self.scenario.node.slots, self.nodes[n].shard_map).0;
            self.deliver_input(n, shard, Input::Call { call: CallId(call), request: job.request.clone() });
        }
        self.retention.jobs.insert(call, job);
    }

    /// Starts the next step of `deletion` with the request that a retention pass would make.
    fn continue_deletion(&mut self, job: Job, deletion: Box<Deletion>) {
        if let DeletionStage::HookTasks(position) = deletion.progress.stage.clone() {
            let scan = ScanHookRows { slot: slot_of(&deletion.channel.id, self.retention.slots), position };
            self.start_job(Job { request: scan.into(), deletion: Some(deletion), ..job });
        } else {
            self.start_job(Job { request: ApiRequest::Delete(deletion), deletion: None, ..job });
        }
    }

    /// Handles the response if `call` belongs to the retention workload, and returns `true` in that case. A late
    /// response to a call that was already retried is dropped.
    pub(crate) fn try_take_retention_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        if let Some(job) = self.retention.jobs.remove(&call.0) {
            let name = self.retention.models[job.channel].key.id.clone();
            if let Err(message) = self.on_job_response(call, job, response) {
                self.report_violation(INVARIANT, format!("{name}: {message}"));
            }
        }
        call.0 > FIRST_CALL_ID
    }

    fn on_job_response(&mut self, call: CallId, job: Job, response: &ApiResponse) -> Result<(), String> {
        let ended_at = self.must_hide_by_true_age().then_some(self.now);
        let now = self.now;
        let coverage = &mut self.coverage;
        let model = &mut self.retention.models[job.channel];
        match (&job.request, response) {
            (ApiRequest::AppendEvent(event), _) => {
                model.on_stream_response(coverage, event.message_id, response, job.started_at)?;
            }
            (ApiRequest::EventSync(query), _) => {
                model.on_stream_response(coverage, query.for_message_id, response, job.started_at)?;
            }
            (request, ApiResponse::Refused(Refusal::Invalid(reason))) => return Err(format!("{request:?}: {reason}")),
            (ApiRequest::Send(send), ApiResponse::Sent(sent)) if sent.seq > 0 => {
                model.check_not_erased(sent.seq, job.started_at)?;
                model.on_acked(coverage, &send.client_msg_no, sent, now, self.scenario.retention.delay.0)?;
            }
            (ApiRequest::MessageSync(query), ApiResponse::Messages(page)) if model.is_restored() => {
                if !self.history.exempts("INV-51: expiry after clock jump", self.history.has_clock_jump(now)) {
                    model.check_restored_read(query, page)?;
                }
            }
            (request, ApiResponse::Messages(page)) => {
                model.check_read(coverage, request, page, job.started_at, ended_at)?
            }
            // Only `SetRule` and `ChangeList` respond with `Done`.
            (_, ApiResponse::Done) => model.pending_setup_calls -= 1,
            (_, ApiResponse::Deletion(done)) if done.is_done() => model.on_delete_done(done, job.started_at, now)?,
            (_, ApiResponse::Deletion(next)) => self.continue_deletion(job, next.clone()),
            (_, ApiResponse::HookRows(page)) => {
                let mut deletion = job.deletion.clone().ok_or("no deletion has requested the hook rows")?;
                deletion.record_hook_rows(page);
                self.continue_deletion(job, deletion);
            }
            (ApiRequest::ScanRetention(scan), ApiResponse::RetentionCandidates(page)) => {
                if page.channels.contains(&model.key) {
                    let selection = Selection::Rule(self.retention.default_rule);
                    let request = self.retention.delete_request(job.channel, selection);
                    self.start_job(Job { request, started_at: now, ..job });
                } else if page.next.is_some() {
                    let request = ScanRetention { after: page.next.clone(), ..(**scan).clone() }.into();
                    self.start_job(Job { request, ..job });
                }
            }
            (_, ApiResponse::Truncated(_)) => {}
            // The call failed, so retry it later.
            _ => _ = self.retention.jobs.insert(call.0, Job { retry_at: now + 200 * MS, ..job }),
        }
        Ok(())
    }
}
