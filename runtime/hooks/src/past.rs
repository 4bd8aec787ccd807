//! The last calls to each receiver, for operators. Nothing of what they carried is kept.

use crate::event_names::{BEFORE_SEND, CHECK_TOKEN};
use crate::limits::CALLS_KEPT;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Mutex;
use std::time::{Duration, Instant};
use wukong_api::api::hooks::{Asked, HookAnswer, HookCall};
use wukong_api::ids::Receiver;
use wukong_proto::Text;
use wukong_util::clock::wall_ms;
use wukong_util::sync::lock;

/// A call that has ended.
#[derive(Clone, Debug)]
pub struct PastCall {
    pub to: Receiver,
    pub event: &'static str,
    pub items: usize,
    /// When it ended.
    pub at_ms: u64,
    pub took: Duration,
    pub outcome: &'static str,
    pub error: Text,
}

/// A call under way.
pub(crate) struct Begun {
    to: Receiver,
    event: &'static str,
    items: usize,
    at: Instant,
}

impl Begun {
    pub fn new(to: Receiver, event: &'static str, items: usize) -> Self {
        Self { to, event, items, at: Instant::now() }
    }

    pub fn of(call: &HookCall) -> Self {
        match &call.what {
            Asked::Tell { feed, items } => Self::new(call.to, feed.kind.event(), items.len()),
            Asked::Send(_) => Self::new(call.to, BEFORE_SEND, 1),
            Asked::Token(_) => Self::new(call.to, CHECK_TOKEN, 1),
        }
    }

    /// Without an answer, its time was over.
    pub fn end(self, answer: Option<&HookAnswer>) -> PastCall {
        let (outcome, error) = match answer {
            Some(HookAnswer::Accepted) => ("accepted", Text::EMPTY),
            Some(HookAnswer::Allowed(_) | HookAnswer::LoggedIn { .. }) => ("allowed", Text::EMPTY),
            Some(HookAnswer::Denied(_)) => ("denied", Text::EMPTY),
            Some(HookAnswer::Failed(why) | HookAnswer::Unavailable(why)) => ("failed", why.clone()),
            None => ("timeout", Text::EMPTY),
        };
        let Self { to, event, items, at } = self;
        PastCall { to, event, items, at_ms: wall_ms(), took: at.elapsed(), outcome, error }
    }
}

/// By receiver, so that a busy one does not push out the calls to a quiet one.
#[derive(Default)]
pub(crate) struct Past(Mutex<BTreeMap<Receiver, VecDeque<PastCall>>>);

impl Past {
    pub fn keep(&self, call: PastCall) {
        let mut all = lock(&self.0);
        let calls = all.entry(call.to).or_default();
        calls.truncate(CALLS_KEPT - 1);
        calls.push_front(call);
    }

    pub fn all(&self) -> Vec<PastCall> {
        lock(&self.0).values().flatten().cloned().collect()
    }
}
