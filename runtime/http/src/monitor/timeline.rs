//! Reading the trails of a node's shards (`wukong_api::trail`).

use super::limits::{MESSAGE_CACHE_MAX, QUERY_TIMEOUT, TIMELINE_STEPS_MAX};
use super::unix_time;
use crate::metrics::reason_name;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;
use wukong_api::ids::{ConnRef, ShardAddr};
use wukong_api::time::Instant;
use wukong_api::timeline::{Snippet, StepKind, TimelineSnapshot, TimelineStep};
use wukong_hooks::Hub;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::shards::connection_id;
use wukong_proto::ReasonCode;
use wukong_util::clock::Clock;

/// A question about a message, a person, or both. What is empty does not narrow it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TimelineQuery {
    pub message_id: Option<i64>,
    pub client_msg_no: String,
    pub uid: String,
    /// The newest so many steps.
    pub limit: usize,
}

impl TimelineQuery {
    /// Whether it names a message.
    #[must_use]
    pub const fn has_message(&self) -> bool {
        self.message_id.is_some() || !self.client_msg_no.is_empty()
    }

    fn matches(&self, step: &TimelineStep<'_>) -> bool {
        let matches_uid = step.uid.0 == self.uid.as_bytes();
        if !self.has_message() {
            return matches_uid;
        }
        let stored_as = if let StepKind::SendAcked { stored_as, .. } = step.kind { stored_as } else { None };
        let is_sender_step =
            matches!(step.kind, StepKind::Sent { .. } | StepKind::Stored { .. } | StepKind::SendAcked { .. });
        self.message_id.is_none_or(|id| id == step.message_id || Some(id) == stored_as)
            && (self.client_msg_no.is_empty() || step.client_msg_no.0 == self.client_msg_no.as_bytes())
            && (self.uid.is_empty() || matches_uid || is_sender_step || step.uid.0.is_empty())
    }
}

/// A step as `/timeline` shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct TimelineRow {
    pub step: String,
    pub at_ms: u64,
    pub at_us: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since_send_us: Option<u32>,
    pub node_id: u64,
    pub shard: usize,
    pub message_idstr: String,
    pub client_msg_no: String,
    pub uid: String,
    /// What only some kinds of steps have.
    #[serde(flatten)]
    pub details: Map<String, Value>,
}

/// Steps of a node, or of several.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TimelineResult {
    /// Oldest first.
    pub rows: Vec<TimelineRow>,
    /// Older ones that matched, too.
    pub omitted: usize,
    /// No step after this time was forgotten.
    pub complete_since_ms: u64,
}

impl TimelineResult {
    /// Keeps the newest `limit` steps of both.
    pub fn merge(&mut self, other: Self, limit: usize) {
        self.rows.extend(other.rows);
        self.rows.sort_by_key(|row| row.at_us);
        let excess = self.rows.len().saturating_sub(limit);
        self.rows.drain(..excess);
        self.omitted += other.omitted + excess;
        self.complete_since_ms = self.complete_since_ms.max(other.complete_since_ms);
    }
}

/// Number and user of the messages whose steps matched, by id. A shard has only the id at hand when it answers a SEND, or gets a RECVACK
/// that it did not wait for; the step that has the names lies before it in the same trail.
#[derive(Debug, Default)]
pub(super) struct MessageCache(BTreeMap<i64, (Vec<u8>, Vec<u8>)>);

impl MessageCache {
    fn insert(&mut self, step: &TimelineStep<'_>) {
        if matches!(step.kind, StepKind::Sent { .. } | StepKind::Pushed { .. }) {
            if self.0.len() >= MESSAGE_CACHE_MAX {
                self.0.pop_first();
            }
            let (_, sender) =
                self.0.entry(step.message_id).or_insert_with(|| (step.client_msg_no.0.to_vec(), Vec::new()));
            if matches!(step.kind, StepKind::Sent { .. }) {
                *sender = step.uid.0.to_vec();
            }
        }
    }

    fn fill_in<'a>(&'a self, step: TimelineStep<'a>) -> TimelineStep<'a> {
        let cached = || self.0.get(&step.message_id);
        let filled = match step.kind {
            StepKind::SendAcked { .. } => cached().map(|(client_msg_no, uid)| TimelineStep {
                client_msg_no: Snippet(client_msg_no),
                uid: Snippet(uid),
                ..step
            }),
            StepKind::RecvAcked => {
                cached().map(|(client_msg_no, _)| TimelineStep { client_msg_no: Snippet(client_msg_no), ..step })
            }
            _ => None,
        };
        filled.unwrap_or(step)
    }
}

/// The trails of this node.
pub struct TimelineReader {
    pub(super) node_id: u64,
    pub(super) inboxes: Vec<Arc<Inbox>>,
    pub(super) clock: Clock,
    /// For the names of receivers.
    pub(super) hub: Arc<Hub>,
}

impl TimelineReader {
    pub(super) async fn request_snapshot(&self, shard: usize, from: u64) -> Result<TimelineSnapshot, &'static str> {
        let (reply_to, response) = oneshot::channel();
        self.inboxes[shard].push_control(Control::Timeline(from, reply_to));
        let result = tokio::time::timeout(QUERY_TIMEOUT, response).await.ok().and_then(Result::ok);
        result.ok_or("a shard does not answer")?.ok_or("it keeps no trail, since timeline.size is 0")
    }

    /// `excerpts` are by shard.
    pub(super) fn find(&self, snapshots: &[TimelineSnapshot], query: &TimelineQuery) -> TimelineResult {
        let (mut result, limit) = (TimelineResult::default(), query.limit.min(TIMELINE_STEPS_MAX));
        for (shard, snapshot) in snapshots.iter().enumerate() {
            result.merge(
                self.read(shard, snapshot, &mut MessageCache::default(), limit, |step| query.matches(step)),
                limit,
            );
        }
        result
    }

    /// The newest `limit` steps of one shard that match.
    pub(super) fn read(
        &self,
        shard: usize,
        snapshot: &TimelineSnapshot,
        cache: &mut MessageCache,
        limit: usize,
        matches: impl Fn(&TimelineStep<'_>) -> bool,
    ) -> TimelineResult {
        let (mut newest, mut omitted) = (VecDeque::new(), 0);
        for (at, step) in snapshot.steps() {
            if matches(&cache.fill_in(step)) {
                // SENDs that got no id have nothing in common.
                if step.message_id != 0 {
                    cache.insert(&step);
                }
                newest.push_back((at, step));
                if newest.len() > limit {
                    newest.pop_front();
                    omitted += 1;
                }
            }
        }
        let origin_us = self.origin_us();
        let to_unix_us = |at: Instant| origin_us + at.0 / 1_000;
        let rows = newest.into_iter().map(|(at, step)| self.to_row(shard, to_unix_us(at), &cache.fill_in(step)));
        TimelineResult { rows: rows.collect(), omitted, complete_since_ms: to_unix_us(snapshot.since).div_ceil(1_000) }
    }

    /// The calendar time at which the shards' clock began. A thread that is put aside between reading the two gets too early a one.
    fn origin_us(&self) -> u64 {
        let measure = || (unix_time().as_micros() as u64).saturating_sub(self.clock.now().mono.0 / 1_000);
        measure().max(measure())
    }

    fn to_row(&self, shard: usize, at_us: u64, step: &TimelineStep<'_>) -> TimelineRow {
        let (name, mut details) = self.describe_step(step.kind);
        if let Some(device) = step.device {
            details["conn_id"] = connection_id(ConnRef { shard: ShardAddr(shard as u64), id: device.conn }).into();
            details["device_id"] = snippet_text(device.id).into();
            details["device_flag"] = device.flag.into();
        }
        TimelineRow {
            step: name.to_owned(),
            at_ms: at_us / 1_000,
            at_us,
            since_send_us: step.since_send_us,
            node_id: self.node_id,
            shard,
            message_idstr: if step.message_id == 0 { String::new() } else { step.message_id.to_string() },
            client_msg_no: snippet_text(step.client_msg_no),
            uid: snippet_text(step.uid),
            details: details.as_object_mut().map(std::mem::take).unwrap_or_default(),
        }
    }

    fn describe_step(&self, kind: StepKind<'_>) -> (&'static str, Value) {
        match kind {
            StepKind::Sent { channel_id, channel_type } => {
                ("sent", json!({"channel_id": snippet_text(channel_id), "channel_type": channel_type}))
            }
            StepKind::Stored { channel_id, channel_type, seq } => (
                "stored",
                json!({"channel_id": snippet_text(channel_id), "channel_type": channel_type, "message_seq": seq}),
            ),
            StepKind::SendAcked { reason, .. } if reason != ReasonCode::SUCCESS => {
                ("refused", json!({"code": reason.0, "reason": reason_name(reason.0)}))
            }
            StepKind::SendAcked { seq, stored_as: None, .. } => ("accepted", json!({"message_seq": seq})),
            StepKind::SendAcked { seq, stored_as: Some(id), .. } => {
                ("accepted", json!({"message_seq": seq, "stored_as": id.to_string()}))
            }
            StepKind::Pushed { seq, is_retry } => ("pushed", json!({"message_seq": seq, "is_retry": is_retry})),
            StepKind::RecvAcked => ("acknowledged", json!({})),
            StepKind::Withheld(reason) => ("withheld", json!({"reason": reason})),
            StepKind::Offline { count } => ("offline", json!({"count": count})),
            StepKind::Hook { feed, outcome, error } => {
                let (receiver, event) = (self.hub.receiver_name(feed.to), feed.kind.event());
                (
                    "hook",
                    json!({"receiver": receiver, "event": event, "outcome": outcome, "error": snippet_text(error)}),
                )
            }
            StepKind::Connected { level } => ("connected", json!({"device_level": level})),
            StepKind::Disconnected(None) => ("disconnected", json!({"reason": "ClientLeft"})),
            StepKind::Disconnected(Some(reason)) => ("disconnected", json!({"reason": reason})),
            StepKind::LoginRefused(error) => ("login_refused", json!({"reason": error.name()})),
        }
    }
}

fn snippet_text(snippet: Snippet<'_>) -> String {
    String::from_utf8_lossy(snippet.0).into_owned()
}
