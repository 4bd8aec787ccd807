//! Keeps the most recent calls to each hook receiver (such as a webhook or a plugin), so that operators can inspect
//! them. Request and response bodies are not stored.

use crate::event_names::{BEFORE_SEND, CHECK_TOKEN};
use crate::limits::CALL_HISTORY_MAX;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use wukong_api::api::hooks::{HookCall, HookPayload, HookResult};
use wukong_api::ids::Receiver;
use wukong_proto::Text;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// A completed hook call.
#[derive(Clone, Debug)]
pub struct CallRecord {
    /// The receiver that was called.
    pub receiver: Receiver,
    /// The event name, such as `msg.notify`.
    pub event: &'static str,
    /// The number of items, such as messages, in the call. This is 1 for an interceptor call (a check of one message or
    /// login), and 0 for a test event.
    pub item_count: usize,
    /// The completion time in Unix milliseconds.
    pub at_ms: u64,
    /// The time from the start of the call to its result or timeout.
    pub duration: Duration,
    /// One of `accepted`, `allowed`, `denied`, `failed` and `timeout`.
    pub outcome: &'static str,
    /// The error message if `outcome` is `failed`, otherwise empty.
    pub error: Text,
}

/// A hook call that has started but not completed.
pub(crate) struct InFlightCall {
    receiver: Receiver,
    event: &'static str,
    item_count: usize,
    started_at: Instant,
}

impl InFlightCall {
    pub fn new(receiver: Receiver, event: &'static str, item_count: usize) -> Self {
        Self { receiver, event, item_count, started_at: Instant::now() }
    }

    pub fn from_call(call: &HookCall) -> Self {
        match &call.payload {
            HookPayload::Notify { feed, items } => Self::new(call.to, feed.kind.event(), items.len()),
            HookPayload::CheckSend(_) => Self::new(call.to, BEFORE_SEND, 1),
            HookPayload::CheckToken(_) => Self::new(call.to, CHECK_TOKEN, 1),
        }
    }

    /// Converts the call into a history record. A `result` of `None` means that the call timed out.
    pub fn finish(self, result: Option<&HookResult>) -> CallRecord {
        let (outcome, error) = match result {
            Some(HookResult::Accepted) => ("accepted", Text::EMPTY),
            Some(HookResult::Allowed(_) | HookResult::LoggedIn { .. } | HookResult::Jwt(_)) => ("allowed", Text::EMPTY),
            Some(HookResult::Denied(_) | HookResult::InvalidJwt(_)) => ("denied", Text::EMPTY),
            Some(HookResult::Failed(reason) | HookResult::Unavailable(reason)) => ("failed", reason.clone()),
            None => ("timeout", Text::EMPTY),
        };
        let Self { receiver, event, item_count, started_at } = self;
        CallRecord { receiver, event, item_count, at_ms: wall_ms(), duration: started_at.elapsed(), outcome, error }
    }
}

/// The recent calls, newest first. Each receiver has its own queue, so that a busy receiver does not evict the records
/// of the others.
#[derive(Default)]
pub(crate) struct CallHistory(Mutex<BTreeMap<Receiver, VecDeque<CallRecord>>>);

impl CallHistory {
    pub fn record(&self, call: CallRecord) {
        let mut by_receiver = lock(&self.0);
        let calls = by_receiver.entry(call.receiver).or_default();
        calls.truncate(CALL_HISTORY_MAX - 1);
        calls.push_front(call);
    }

    pub fn all(&self) -> Vec<CallRecord> {
        lock(&self.0).values().flatten().cloned().collect()
    }
}
