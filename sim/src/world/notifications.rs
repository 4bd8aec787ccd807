//! The notification workload: it plays the runtime's part in both stages, and the members of one group.
//!
//! Two users share two devices, log out, mute and read. The third only registers, and the run does not recover until
//! that user is notified of the last acknowledged message.

use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::chat::ChatCall;
use wukong_check::rng::Rng;
use wukong_check::scenario::notifications::GROUP_TYPE;
use wukong_core::Input;
use wukong_core::api::hooks::{HookCall, HookPayload, HookResult};
use wukong_core::api::notifications::{
    ChannelMessages, FinishNotification, ListDueNotifications, ListMentions, NotificationTarget, PrepareNotification,
    PreparedNotification, QueueNotifications, Recipients, RegisterTarget, UnregisterTarget, feed_config,
};
use wukong_core::api::{
    ApiRequest, ApiResponse, ChangeList, ListChange, MarkRead, NotifyLevel, QuitDevices, SendRequest, SetChannel,
    SetConversationSettings, SettingsPatch,
};
use wukong_core::config::{ChannelTypes, FeedConfig, HookConfig};
use wukong_core::ids::{CallId, ChannelKey, HookId, Receiver, slot_of};
use wukong_core::store::Record;
use wukong_core::store::lists::ListKind;
use wukong_proto::{Flags, Text};

/// The ID of a call is this value plus its index in `History::notification_calls`.
const FIRST_CALL_ID: u64 = 1 << 49;
const USERS: [&str; 3] = ["notify-a", "notify-b", PASSIVE_UID];
const PASSIVE_UID: &str = "notify-c";
const SENDER: &str = "notify-sender";
const DELAY_MS: u32 = 200;
/// The number of requests that create the group and register the passive user.
const SETUP_STEPS: u8 = 3;
/// The number of recent calls without a response at which a step does nothing.
const CALLS_MAX: usize = 8;

/// A call of the feed, with the requests that it still needs.
#[derive(Debug)]
struct FeedCall {
    node: usize,
    shard: u8,
    incarnation: u64,
    id: HookId,
    groups: VecDeque<ChannelMessages>,
    requests: Vec<QueueNotifications>,
}

/// The state of the notification workload.
#[derive(Debug)]
pub struct NotificationWorkload {
    rng: Rng,
    finished_setup_steps: u8,
    /// The calls of the feed, by the index of the API call for which each waits.
    feed_calls: BTreeMap<usize, FeedCall>,
    /// The highest acknowledged seq.
    sent_seq: u64,
    /// The highest seq of which the passive user was notified.
    notified_seq: u64,
}

impl NotificationWorkload {
    /// Creates the workload. `World::start_notifications` starts it.
    pub fn new(seed: u64) -> Self {
        let rng = Rng::fork(seed, "notification workload", 0);
        Self { rng, finished_setup_steps: 0, feed_calls: BTreeMap::new(), sent_seq: 0, notified_seq: 0 }
    }

    /// Returns 1 while the passive user lacks a notification.
    pub fn pending_calls(&self) -> usize {
        usize::from(self.notified_seq < self.sent_seq)
    }

    /// Returns a user and that user's next request. `number` is unique.
    fn next_action(&mut self, number: usize) -> (&'static str, ApiRequest) {
        let user = USERS[self.rng.index(2)];
        let flag = self.rng.below(2) as u8;
        let uid = Text::from(user);
        let device_id = Text::from(format!("device-{flag}"));
        let channel = ChannelKey { id: "notify-group".into(), kind: GROUP_TYPE };
        let channel_id = channel.id.clone();
        let channel_type = GROUP_TYPE;
        let register = |uid: &str, address: Text| {
            let device_id = address.clone();
            let keys = number.to_string().into();
            let target = NotificationTarget { device_id, device_flag: Some(flag), address, keys, ..<_>::default() };
            ApiRequest::from(RegisterTarget { uid: uid.into(), target, login_index: None })
        };
        let request: ApiRequest = match (self.finished_setup_steps, self.rng.weighted(&[10, 4, 1, 2, 3, 2, 1])) {
            (0, _) => SetChannel { channel, flags: <_>::default() }.into(),
            (1, _) => {
                let change = ListChange::Add(USERS.map(Text::from).into());
                ChangeList { channel, list: ListKind::Members, change }.into()
            }
            (2, _) => return (PASSIVE_UID, register(PASSIVE_UID, "passive".into())),
            (_, 0) => {
                let mentioned = if self.rng.chance(300) { user } else { "" };
                let payload = format!(r#"{{"mention":{{"uids":["{mentioned}"]}}}}"#).into();
                let from_uid = SENDER.into();
                let client_msg_no = format!("notify-{number}").into();
                let send = SendRequest { from_uid, channel_id, channel_type, client_msg_no, payload, ..<_>::default() };
                SendRequest { flags: Flags::RED_DOT, wait: true, ..send }.into()
            }
            (_, 1) => register(user, device_id),
            (_, 2) => UnregisterTarget { uid, device_id }.into(),
            (_, 3) => QuitDevices { uid, flags: vec![flag] }.into(),
            (_, 4) => {
                let levels = [NotifyLevel::All, NotifyLevel::All, NotifyLevel::Mentions, NotifyLevel::Nothing];
                let patch = SettingsPatch { notify: Some(*self.rng.pick(&levels)), ..<_>::default() };
                SetConversationSettings { uid, channel, patch }.into()
            }
            (_, 5) => MarkRead { uid, channel_id, channel_type, seq: self.sent_seq }.into(),
            _ => ListMentions { uid }.into(),
        };
        (user, request)
    }

    /// Sends the notifications to a push service that fails for `failures` of 1,000 requests.
    fn send(&mut self, prepared: &PreparedNotification, failures: u32) -> FinishNotification {
        let mut attempt = prepared.attempt.clone();
        for device in &prepared.devices {
            // A late failure would cause a backoff that outlasts the run.
            if attempt.backoff_ms < 2_000 && self.rng.chance(failures) {
                attempt.needs_retry = true;
                continue;
            }
            attempt.completed.push(device.registration.target.id());
            if attempt.entry.uid == PASSIVE_UID {
                self.notified_seq = self.notified_seq.max(device.message.seq);
            }
        }
        FinishNotification { attempt, delay_ms: DELAY_MS }
    }
}

impl<M: SimStateMachine> World<M> {
    /// Schedules the first step, if the scenario has a `notifications` line.
    pub(super) fn start_notifications(&mut self) {
        if self.scenario.notifications.is_enabled() {
            self.schedule(300 * MS, Event::NotificationStep);
        }
    }

    /// Adds the workload's feed to `config`, if the scenario has a `notifications` line.
    pub(super) fn add_notification_feed(&self, config: &mut HookConfig) {
        if self.scenario.notifications.is_enabled() {
            let channel_types = ChannelTypes::Only(vec![GROUP_TYPE]);
            let timeout = Duration::from_secs(12);
            config.feeds.push(FeedConfig { channel_types, timeout, ..feed_config() });
        }
    }

    /// Starts a random action, and polls the queue of one user's slot.
    pub(super) fn on_notification_step(&mut self) {
        let is_active = self.phase == Phase::Active;
        let calls = &self.history.notification_calls;
        let recent = calls.iter().rev().take_while(|call| call.started + 12 * SEC > self.now);
        let number = calls.len();
        let in_flight = recent.filter(|call| call.response.is_none()).count();
        // A jump of the clock can expire or postpone a notification.
        if !is_active && self.history.exempts("NOTIFY: clock jump", self.history.has_clock_jump(self.now)) {
            self.notifications.notified_seq = u64::MAX;
        }
        if !is_active && in_flight + self.notifications.pending_calls() == 0 {
            self.notifications.notified_seq = u64::MAX;
            return;
        }
        if in_flight < CALLS_MAX && !(is_active && self.is_workload_paused()) {
            if is_active {
                let (uid, request) = self.notifications.next_action(number);
                self.call_for_notifications(None, uid, request);
            }
            let uid = if is_active { *self.notifications.rng.pick(&USERS) } else { PASSIVE_UID };
            let slot = slot_of(uid, self.scenario.node.slots);
            if let Some(n) = self.working_leader(slot).filter(|_| is_active || self.notifications.pending_calls() > 0) {
                let request = ListDueNotifications { slot, after: None, overdue_ms_max: u64::MAX };
                self.call_for_notifications(Some(n), "", request.into());
            }
        }
        let delay =
            if is_active { self.notifications.rng.around(self.scenario.notifications.think.0) } else { 300 * MS };
        self.schedule(delay, Event::NotificationStep);
    }

    /// Makes one attempt of a call at `node`, or at any running node. Returns the index of the call.
    fn call_for_notifications(&mut self, node: Option<usize>, uid: &str, request: ApiRequest) -> Option<usize> {
        let running = self.running_nodes();
        let n = node.or_else(|| (!running.is_empty()).then(|| *self.notifications.rng.pick(&running)))?;
        let index = self.history.notification_calls.len();
        let uid = uid.into();
        let started = self.now;
        self.deliver_call(n, CallId(FIRST_CALL_ID + index as u64), request.clone());
        let call = ChatCall { kind: GROUP_TYPE, uid, request, started, ended: u64::MAX, wall_ms: 0, response: None };
        self.history.notification_calls.push(call);
        Some(index)
    }

    /// Returns whether this workload has sent the message in `record`, with that payload.
    pub(super) fn is_notification_workload_message(&self, record: &Record) -> bool {
        let is_same = |send: &SendRequest| send.client_msg_no == record.client_msg_no && send.payload == record.payload;
        let mut calls = self.history.notification_calls.iter().rev();
        record.from_uid == SENDER && calls.any(|call| matches!(&call.request, ApiRequest::Send(send) if is_same(send)))
    }

    /// Starts to serve `call` if it belongs to this workload, and returns `true` in that case.
    pub(super) fn try_take_notification_hook(&mut self, node: usize, shard: u8, id: HookId, call: &HookCall) -> bool {
        let (Receiver::NOTIFICATIONS, HookPayload::Notify { items, .. }) = (call.to, &call.payload) else {
            return false;
        };
        let incarnation = self.incarnation(node);
        let groups = ChannelMessages::from_items(items).into();
        self.continue_feed_call(
            FeedCall { node, shard, incarnation, id, groups, requests: Vec::new() },
            &ApiResponse::Done,
        );
        true
    }

    fn continue_feed_call(&mut self, mut call: FeedCall, response: &ApiResponse) {
        if let ApiResponse::NotifiedMembers(members) = response {
            let mut recipients = Recipients::default();
            recipients.insert(&call.groups.pop_front().unwrap_or_default(), members);
            call.requests = recipients.into_requests(self.scenario.node.slots, DELAY_MS);
        }
        let next_read = call.groups.front().and_then(ChannelMessages::members_request).map(ApiRequest::from);
        let result = match call.requests.pop().map(ApiRequest::from).or(next_read) {
            _ if matches!(response, ApiResponse::Refused(_)) => HookResult::Unavailable("refused".into()),
            Some(request) => {
                let index = self.call_for_notifications(Some(call.node), "", request);
                return self.notifications.feed_calls.extend(index.map(|index| (index, call)));
            }
            None => HookResult::Accepted,
        };
        let FeedCall { node, shard, incarnation, id, .. } = call;
        self.schedule(MS, Event::Arrive { node, shard, incarnation, input: Input::HookCompleted { id, result } });
    }

    /// Handles the response if `call` belongs to this workload, and returns `true` in that case.
    pub(super) fn try_take_notification_response(&mut self, call: CallId, response: &ApiResponse) -> bool {
        let Some(index) = call.0.checked_sub(FIRST_CALL_ID).map(|index| index as usize) else { return false };
        let Some(record) = self.history.notification_calls.get_mut(index) else { return false };
        record.ended = self.now;
        record.response = Some(response.clone());
        let setup_steps = match record.request {
            ApiRequest::SetChannel(_) => 1,
            ApiRequest::ChangeList(_) => 2,
            ApiRequest::RegisterTarget(_) => SETUP_STEPS,
            _ => 0,
        };
        self.log_event(format_args!("call {call} returns {response:?}"));
        let workload = &mut self.notifications;
        match (workload.feed_calls.remove(&index), response) {
            (Some(feed_call), _) => self.continue_feed_call(feed_call, response),
            (_, ApiResponse::Done) => workload.finished_setup_steps = workload.finished_setup_steps.max(setup_steps),
            (_, ApiResponse::Sent(sent)) => workload.sent_seq = workload.sent_seq.max(sent.seq),
            (_, ApiResponse::DueNotifications(entries)) => {
                for entry in entries {
                    self.call_for_notifications(None, &entry.uid, PrepareNotification { entry: entry.clone() }.into());
                }
            }
            (_, ApiResponse::PreparedNotification(prepared)) => {
                let finish = workload.send(prepared, if self.phase == Phase::Active { 200 } else { 0 });
                self.call_for_notifications(None, "", finish.into());
            }
            _ => {}
        }
        true
    }
}
