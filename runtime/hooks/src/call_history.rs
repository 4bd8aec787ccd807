//! The last calls to each receiver, for operators. Nothing of what they carried is kept.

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

/// A call that has ended.
#[derive(Clone, Debug)]
pub struct CallRecord {
    pub receiver: Receiver,
    pub event: &'static str,
    pub item_count: usize,
    /// When it ended.
    pub at_ms: u64,
    pub duration: Duration,
    pub outcome: &'static str,
    pub error: Text,
}

/// A call under way.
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

    /// Without an answer, its time was over.
    pub fn finish(self, result: Option<&HookResult>) -> CallRecord {
        let (outcome, error) = match result {
            Some(HookResult::Accepted) => ("accepted", Text::EMPTY),
            Some(HookResult::Allowed(_) | HookResult::LoggedIn { .. }) => ("allowed", Text::EMPTY),
            Some(HookResult::Denied(_)) => ("denied", Text::EMPTY),
            Some(HookResult::Failed(reason) | HookResult::Unavailable(reason)) => ("failed", reason.clone()),
            None => ("timeout", Text::EMPTY),
        };
        let Self { receiver, event, item_count, started_at } = self;
        CallRecord { receiver, event, item_count, at_ms: wall_ms(), duration: started_at.elapsed(), outcome, error }
    }
}

/// By receiver, so that a busy one does not push out the calls to a quiet one.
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
