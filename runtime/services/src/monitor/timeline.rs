//! Queries the timelines of a node's shards and converts the results to API JSON.
//!
//! A timeline is a shard's in-memory log of the recent processing *steps* of messages and connections
//! (`wukong_api::timeline`).

use super::limits::{MESSAGE_CACHE_MAX, QUERY_TIMEOUT, TIMELINE_STEPS_MAX};
use super::{MonitorError, unix_time};
use crate::metrics::reason_name;
use serde::{Deserialize, Serialize};
use serde_json::json;
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use wukong_api::ids::{ConnRef, ShardAddr};
use wukong_api::time::Instant;
use wukong_api::timeline::{Snippet, StepKind, TimelineSnapshot, TimelineStep};
use wukong_hooks::Hub;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::shards::connection_id;
use wukong_proto::ReasonCode;
use wukong_types::timeline::{StepDetails, TimelineRow};
use wukong_util::clock::Clock;

/// Selects timeline steps by message, by user, or by both.
///
/// At least one of `message_id`, `client_msg_no` and `uid` must be set. A field that is empty or `None` does not
/// restrict the result.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TimelineQuery {
    /// The message ID that the server assigned.
    pub message_id: Option<i64>,
    /// The `client_msg_no` that the sender chose.
    pub client_msg_no: String,
    /// The user whose steps are selected. If the query also selects a message, the result contains all steps of that
    /// message, except for the steps that concern recipients other than this user.
    pub uid: String,
    /// The maximum number of steps to return. The newest steps are kept.
    pub limit: usize,
}

impl TimelineQuery {
    /// Returns `true` if the query has a message ID or a `client_msg_no`.
    #[must_use]
    pub const fn has_message(&self) -> bool {
        self.message_id.is_some() || !self.client_msg_no.is_empty()
    }

    fn matches(&self, step: &TimelineStep<'_>) -> bool {
        let matches_uid = step.uid.0 == self.uid.as_bytes();
        if !self.has_message() {
            return matches_uid;
        }
        // A message that was sent or forwarded more than once may be stored under another ID. Both IDs match its
        // SENDACK step.
        let stored_as = if let StepKind::SendAcked { stored_as, .. } = step.kind { stored_as } else { None };
        let is_sender_step =
            matches!(step.kind, StepKind::Sent { .. } | StepKind::Stored { .. } | StepKind::SendAcked { .. });
        self.message_id.is_none_or(|id| id == step.message_id || Some(id) == stored_as)
            && (self.client_msg_no.is_empty() || step.client_msg_no.0 == self.client_msg_no.as_bytes())
            && (self.uid.is_empty() || matches_uid || is_sender_step || step.uid.0.is_empty())
    }
}

/// The result of a timeline query on one or more nodes.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct TimelineResult {
    /// The matching steps, oldest first.
    pub rows: Vec<TimelineRow>,
    /// The number of older matching steps that were omitted because of the limit.
    pub omitted: usize,
    /// The time since which the timelines are complete, in Unix milliseconds. Earlier steps may have been overwritten.
    pub complete_since_ms: u64,
}

impl TimelineResult {
    /// Merges `other` into this result and keeps the newest `limit` steps.
    pub fn merge(&mut self, other: Self, limit: usize) {
        self.rows.extend(other.rows);
        self.rows.sort_by_key(|row| row.at_us);
        let excess = self.rows.len().saturating_sub(limit);
        self.rows.drain(..excess);
        self.omitted += other.omitted + excess;
        self.complete_since_ms = self.complete_since_ms.max(other.complete_since_ms);
    }
}

/// The `client_msg_no` and sender uid of the messages that have matched a query so far, by message ID.
///
/// A SENDACK step identifies its message only by ID. The same is true of a RECVACK step if the shard was not waiting
/// for that RECVACK. The cache supplies the missing fields from an earlier step in the same timeline.
#[derive(Debug, Default)]
pub(super) struct MessageCache(BTreeMap<i64, (Vec<u8>, Vec<u8>)>);

impl MessageCache {
    /// Caches the fields of a `Sent` or `Pushed` step, and ignores other steps. If the cache is full, first removes the
    /// message with the lowest ID.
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

    /// Returns `step` with the missing `client_msg_no` and sender uid taken from the cache.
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

/// Reads the timelines of this node's shards.
pub struct TimelineReader {
    pub(super) node_id: u64,
    pub(super) inboxes: Vec<Arc<Inbox>>,
    pub(super) clock: Clock,
    /// Provides the names of hook receivers, such as webhooks and plugins.
    pub(super) hub: Arc<Hub>,
}

impl TimelineReader {
    /// Requests a snapshot of a shard's timeline. `from` is the byte position at which the snapshot starts: 0 for the
    /// whole timeline, or the `end` of an earlier snapshot for only the newer steps.
    pub(super) async fn request_snapshot(&self, shard: usize, from: u64) -> Result<TimelineSnapshot, MonitorError> {
        let response = self.inboxes[shard].query(|reply_to| Control::Timeline(from, reply_to));
        let result = tokio::time::timeout(QUERY_TIMEOUT, response).await.ok().and_then(Result::ok);
        result.ok_or(MonitorError::ShardTimeout)?.ok_or(MonitorError::TimelineDisabled)
    }

    /// Returns the newest steps in `snapshots` that match `query`. `snapshots` is indexed by shard.
    pub(super) fn find(&self, snapshots: &[TimelineSnapshot], query: &TimelineQuery) -> TimelineResult {
        let mut result = TimelineResult::default();
        let limit = query.limit.min(TIMELINE_STEPS_MAX);
        for (shard, snapshot) in snapshots.iter().enumerate() {
            result.merge(
                self.read(shard, snapshot, &mut MessageCache::default(), limit, |step| query.matches(step)),
                limit,
            );
        }
        result
    }

    /// Returns the newest `limit` steps of one shard for which `matches` returns `true`.
    pub(super) fn read(
        &self,
        shard: usize,
        snapshot: &TimelineSnapshot,
        cache: &mut MessageCache,
        limit: usize,
        matches: impl Fn(&TimelineStep<'_>) -> bool,
    ) -> TimelineResult {
        let mut newest = VecDeque::new();
        let mut omitted = 0;
        for (at, step) in snapshot.steps() {
            if matches(&cache.fill_in(step)) {
                // Every SEND that was not assigned a message ID has ID 0. Do not cache these SENDs, because different
                // messages would share one cache entry.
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

    /// Returns the Unix time, in microseconds, at which the shards' monotonic clock was 0.
    ///
    /// If the thread is preempted between reading the two clocks, the result is too early. This function therefore
    /// measures twice and takes the later result.
    fn origin_us(&self) -> u64 {
        let measure = || (unix_time().as_micros() as u64).saturating_sub(self.clock.now().mono.0 / 1_000);
        measure().max(measure())
    }

    fn to_row(&self, shard: usize, at_us: u64, step: &TimelineStep<'_>) -> TimelineRow {
        let (name, mut details) = self.describe_step(step.kind);
        if let Some(device) = step.device {
            details.conn_id = connection_id(ConnRef { shard: ShardAddr(shard as u64), id: device.conn }).into();
            details.device_id = snippet_text(device.id).into();
            details.device_flag = device.flag.into();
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
            details,
        }
    }

    /// Returns the API name and the additional fields of a kind of step.
    fn describe_step(&self, kind: StepKind<'_>) -> (&'static str, StepDetails) {
        let none = StepDetails::default();
        let in_channel = |id, channel_type, message_seq| {
            let channel_id = Some(snippet_text(id));
            let channel_type = Some(channel_type);
            StepDetails { channel_id, channel_type, message_seq, ..StepDetails::default() }
        };
        match kind {
            StepKind::Sent { channel_id, channel_type } => ("sent", in_channel(channel_id, channel_type, None)),
            StepKind::Stored { channel_id, channel_type, seq } => {
                ("stored", in_channel(channel_id, channel_type, Some(seq)))
            }
            StepKind::SendAcked { reason, .. } if reason != ReasonCode::SUCCESS => {
                ("refused", StepDetails { code: Some(reason.0), reason: Some(reason_name(reason.0)), ..none })
            }
            StepKind::SendAcked { seq, stored_as, .. } => {
                let stored_as = stored_as.map(|id| id.to_string());
                ("accepted", StepDetails { message_seq: Some(seq), stored_as, ..none })
            }
            StepKind::Pushed { seq, is_retry } => {
                ("pushed", StepDetails { message_seq: Some(seq), is_retry: Some(is_retry), ..none })
            }
            StepKind::RecvAcked => ("acknowledged", none),
            StepKind::Withheld(reason) => ("withheld", StepDetails { reason: variant_name(reason), ..none }),
            StepKind::Offline { count } => ("offline", StepDetails { count: Some(count.into()), ..none }),
            StepKind::Hook { feed, outcome, error } => {
                let receiver = Some(self.hub.receiver_name(feed.to));
                let event = Some(feed.kind.event().to_owned());
                let outcome = variant_name(outcome);
                let error = Some(snippet_text(error));
                ("hook", StepDetails { receiver, event, outcome, error, ..none })
            }
            StepKind::Connected { level } => ("connected", StepDetails { device_level: Some(level), ..none }),
            StepKind::Disconnected(reason) => {
                let reason = reason.map_or_else(|| Some("ClientLeft".to_owned()), variant_name);
                ("disconnected", StepDetails { reason, ..none })
            }
            StepKind::LoginRefused(error) => {
                ("login_refused", StepDetails { reason: Some(error.name().to_owned()), ..none })
            }
        }
    }
}

/// Returns the serialized name of an enum variant without fields.
fn variant_name(variant: impl Serialize) -> Option<String> {
    json!(variant).as_str().map(str::to_owned)
}

fn snippet_text(snippet: Snippet<'_>) -> String {
    String::from_utf8_lossy(snippet.0).into_owned()
}
