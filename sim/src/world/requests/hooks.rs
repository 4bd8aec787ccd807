//! The hook receiver and the interceptor of the request workload, and the runtime's part in push notifications.

use super::{Job, World};
use crate::state_machine::SimStateMachine;
use crate::world::{Event, Phase};
use std::collections::VecDeque;
use std::time::Duration;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::requests::{ReportedItem, SPAM_REASON, is_spam};
use wukong_check::scenario::registers;
use wukong_core::Input;
use wukong_core::api::hooks::{HookCall, HookItem, HookPayload, HookResult};
use wukong_core::api::notifications::{
    ChannelMessages, CountBadges, DueNotification, FinishNotification, FinishNotifications, ListDueNotifications,
    NotificationAttempt, NotifiedMembers, PrepareNotification, PrepareNotifications, PreparedNotification, Recipients,
    feed_config,
};
use wukong_core::api::{ApiRequest, ApiResponse};
use wukong_core::config::{ChannelTypes, FeedConfig, HookConfig, Interceptor};
use wukong_core::ids::{FeedKind, HookId, Receiver, slot_of};

/// The receiver of the feeds and of the checks. No scenario uses this ID.
const RECEIVER: Receiver = Receiver(301);
/// The delay of a notification in milliseconds. Reading the message within it prevents the notification.
const DELAY_MS: u32 = 200;
/// The overdue time in milliseconds from which the push service no longer fails, so that the backoff stays short.
const FAILING_MS: u64 = 700;
/// The time for which a slot is polled after its last sign of pending notifications.
const POLL_PERIOD: u64 = 2 * SEC;

/// A call of the notification feed, with the requests that it still needs.
#[derive(Debug)]
pub(super) struct FeedCall {
    node: usize,
    shard: u8,
    incarnation: u64,
    id: HookId,
    groups: VecDeque<ChannelMessages>,
    requests: Vec<ApiRequest>,
}

impl<M: SimStateMachine> World<M> {
    /// Adds the workload's feeds and interceptor to `config`, if the scenario has a `requests` line.
    pub(in crate::world) fn add_request_hooks(&self, config: &mut HookConfig) {
        if !self.scenario.requests.is_enabled() {
            return;
        }
        let max_backoff = Duration::from_millis(500);
        for kind in FeedKind::ALL.into_iter().filter(|kind| *kind != FeedKind::Status) {
            let channel_types = ChannelTypes::Except(vec![registers::CHANNEL_TYPE]);
            config.feeds.push(FeedConfig { channel_types, max_backoff, ..FeedConfig::new(RECEIVER, kind) });
        }
        config.feeds.push(FeedConfig { timeout: Duration::from_secs(12), ..feed_config() });
        config.interceptors.push(Interceptor {
            receiver: RECEIVER,
            timeout: Duration::from_secs(2),
            concurrency: u32::MAX,
            channel_types: ChannelTypes::Only(vec![super::GROUP_TYPE, self.scenario.requests.room_type]),
            fail_open: ChannelTypes::Only(Vec::new()),
            checks_trusted: false,
        });
    }

    /// Responds to `call` if it belongs to this workload, and returns `true` in that case. Some calls fail, so that
    /// messages change while their items wait for a retry.
    pub(in crate::world) fn try_take_request_hook(&mut self, n: usize, shard: u8, id: HookId, call: &HookCall) -> bool {
        let incarnation = self.incarnation(n);
        let result = match &call.payload {
            HookPayload::Notify { items, .. } if call.to == Receiver::NOTIFICATIONS => {
                let groups = ChannelMessages::from_items(&self.own_items(items)).into();
                self.continue_feed_call(
                    FeedCall { node: n, shard, incarnation, id, groups, requests: Vec::new() },
                    None,
                );
                return true;
            }
            _ if call.to != RECEIVER => return false,
            HookPayload::Notify { feed, items } => {
                let items = self.own_items(items);
                let is_accepted = items.is_empty() || self.phase > Phase::Active || self.rng.clients.chance(750);
                self.log_event(format_args!("n{n} reports {:?}, accepted {is_accepted}: {items:?}", feed.kind));
                let reported =
                    items.into_iter().map(|item| ReportedItem { at: self.now, feed: feed.kind, item, is_accepted });
                self.history.requests.hook_items.extend(reported);
                if is_accepted { HookResult::Accepted } else { HookResult::Unavailable("down".into()) }
            }
            HookPayload::CheckSend(check) if is_spam(&check.payload) => HookResult::Denied(SPAM_REASON),
            _ => HookResult::Allowed(None),
        };
        let delay = self.rng.clients.below(20 * MS);
        self.schedule(delay, Event::Arrive { node: n, shard, incarnation, input: Input::HookCompleted { id, result } });
        true
    }

    fn own_items(&self, items: &[HookItem]) -> Vec<HookItem> {
        let is_own = |item: &&HookItem| match item {
            HookItem::Stored { channel, .. } | HookItem::Offline { channel, .. } => self.requests.owns(channel),
            HookItem::Stream(ended) => self.requests.owns(&ended.channel),
            HookItem::Members(change) => self.requests.owns(&change.channel),
            HookItem::Report(_) => true,
            HookItem::Status { .. } => false,
        };
        items.iter().filter(is_own).cloned().collect()
    }

    /// Makes the next request of a call of the notification feed, or accepts the call. `members` are the recipients of
    /// its first group.
    fn continue_feed_call(&mut self, mut call: FeedCall, members: Option<&NotifiedMembers>) {
        if let Some(members) = members {
            let mut recipients = Recipients::new(self.active_level());
            recipients.insert(&call.groups.pop_front().unwrap_or_default(), members);
            call.requests = recipients.into_requests(self.scenario.node.slots, DELAY_MS);
        }
        let request: ApiRequest = match (call.requests.pop(), call.groups.front().map(ChannelMessages::members_request))
        {
            (Some(request), _) => request,
            (None, Some(Some(request))) => request.into(),
            (None, Some(None)) => return self.continue_feed_call(call, Some(&NotifiedMembers::default())),
            (None, None) => return self.finish_feed_call(&call, HookResult::Accepted),
        };
        let index = self.start_request(call.node, Job::once(request, None));
        self.requests.feed_calls.insert(index, call);
    }

    fn finish_feed_call(&mut self, call: &FeedCall, result: HookResult) {
        let FeedCall { node, shard, incarnation, id, .. } = *call;
        self.schedule(MS, Event::Arrive { node, shard, incarnation, input: Input::HookCompleted { id, result } });
    }

    /// Lists the due notifications of the slots that may have some.
    pub(super) fn poll_notifications(&mut self) {
        for (slot, until) in std::mem::take(&mut self.requests.polled_until) {
            let leader = self.working_leader(slot).filter(|_| self.requests.in_flight.len() < 2 * super::CALLS_MAX);
            let until = if leader.is_some() { until } else { self.now + POLL_PERIOD };
            self.requests.polled_until.extend((self.now < until).then_some((slot, until)));
            if let Some(n) = leader {
                self.start_request(
                    n,
                    Job::once(ListDueNotifications { slot, after: None, overdue_ms_max: u64::MAX }, None),
                );
            }
        }
    }

    /// Continues the delivery of notifications after the call with this `index`.
    pub(super) fn on_notification_call_ended(&mut self, index: usize) {
        let call = &self.history.requests.calls[index];
        let slot = match (&call.request, &call.response) {
            (ApiRequest::ListDueNotifications(_), Some(ApiResponse::DueNotifications(due))) if due.is_empty() => None,
            (ApiRequest::ListDueNotifications(list), _) => Some(list.slot),
            (ApiRequest::QueueNotifications(queue), _) => Some(queue.slot),
            (ApiRequest::QueueForTargets(request), _) => Some(request.queue.slot),
            (ApiRequest::FinishNotification(_) | ApiRequest::FinishNotifications(_), _) => {
                call.finished_attempts().first().map(|attempt| slot_of(&attempt.entry.uid, self.scenario.node.slots))
            }
            (ApiRequest::PrepareNotification(_) | ApiRequest::PrepareNotifications(_), _) => None,
            (ApiRequest::ReadNotifiedMembers(_) | ApiRequest::RecordGroupMentions(_), _) => None,
            _ => return,
        };
        let slot = slot.filter(|slot| slot.0 < self.scenario.node.slots);
        self.requests.polled_until.extend(slot.map(|slot| (slot, self.now + POLL_PERIOD)));
        match (self.requests.feed_calls.remove(&index), call.response.clone()) {
            (Some(feed_call), Some(ApiResponse::NotifiedMembers(members))) => {
                self.continue_feed_call(feed_call, Some(&members))
            }
            (Some(feed_call), Some(ApiResponse::Done)) => self.continue_feed_call(feed_call, None),
            (Some(feed_call), _) => self.finish_feed_call(&feed_call, HookResult::Unavailable("refused".into())),
            (None, Some(ApiResponse::DueNotifications(entries))) => self.prepare_notifications(entries),
            (None, _) => self.send_notifications(index),
        }
    }

    /// Prepares the `entries` that are not in flight, either as a page or one by one. The runtime does both.
    fn prepare_notifications(&mut self, mut entries: Vec<DueNotification>) {
        let workload = &mut self.requests;
        for job in workload.queued.iter().chain(workload.in_flight.values()) {
            match &job.request {
                ApiRequest::PrepareNotification(other) => entries.retain(|entry| *entry != other.entry),
                ApiRequest::PrepareNotifications(other) => entries.retain(|entry| !other.entries.contains(entry)),
                _ => {}
            }
        }
        if !entries.is_empty() && self.rng.clients.chance(600) {
            return workload.queued.push_back(Job::once(PrepareNotifications { entries }, None));
        }
        workload.queued.extend(entries.into_iter().map(|entry| Job::once(PrepareNotification { entry }, None)));
    }

    /// Sends the notifications that the call with this `index` has prepared, and records the results.
    fn send_notifications(&mut self, index: usize) {
        let call = self.history.requests.calls[index].clone();
        // A lower due time comes from the generator.
        let is_listed = |entry: &DueNotification| entry.due_ms > 1_000;
        let page = call.prepared_notifications().into_iter().filter(|prepared| is_listed(&prepared.attempt.entry));
        let attempts = Vec::from_iter(page.map(|prepared| self.push_to_devices(prepared)));
        let queued = &mut self.requests.queued;
        let ApiRequest::PrepareNotifications(PrepareNotifications { mut entries }) = call.request else {
            let finishes = attempts.into_iter().map(|attempt| FinishNotification { attempt, delay_ms: DELAY_MS });
            return queued.extend(finishes.map(|finish| Job::once(finish, Some(index))));
        };
        entries.retain(|entry| is_listed(entry) && attempts.iter().all(|attempt| attempt.entry != *entry));
        queued.extend(entries.into_iter().map(|entry| Job::once(PrepareNotification { entry }, None)));
        if !attempts.is_empty() {
            let uids = attempts.iter().map(|attempt| attempt.entry.uid.clone()).collect();
            queued.push_back(Job::once(FinishNotifications { attempts, delay_ms: DELAY_MS }, Some(index)));
            queued.push_back(Job::once(CountBadges { uids }, None));
        }
    }

    /// Simulates a push service that sometimes fails.
    fn push_to_devices(&mut self, prepared: &PreparedNotification) -> NotificationAttempt {
        let mut attempt = prepared.attempt.clone();
        for device in &prepared.devices {
            if self.phase == Phase::Active && attempt.backoff_ms < FAILING_MS && self.rng.clients.chance(150) {
                attempt.needs_retry = true;
            } else {
                attempt.completed.push(device.registration.target.id());
            }
        }
        attempt
    }
}
