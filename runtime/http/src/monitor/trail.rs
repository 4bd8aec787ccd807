//! Reading the trails of a node's shards (`wukong_api::trail`).

use super::limits::{READ_WAIT, REMEMBERED_MAX, STEPS_MAX};
use super::unix_time;
use crate::metrics::reason_name;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;
use wukong_api::ids::{ConnRef, ShardAddr};
use wukong_api::time::Instant;
use wukong_api::trail::{Excerpt, Snippet, Step, What};
use wukong_hooks::Hub;
use wukong_net::inbox::{Control, Inbox};
use wukong_net::shards::connection_id;
use wukong_proto::ReasonCode;
use wukong_util::clock::Clock;

/// A question about a message, a person, or both. What is empty does not narrow it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Wanted {
    pub message_id: Option<i64>,
    pub client_msg_no: String,
    pub uid: String,
    /// The newest so many steps.
    pub limit: usize,
}

impl Wanted {
    /// Whether it names a message.
    #[must_use]
    pub const fn has_message(&self) -> bool {
        self.message_id.is_some() || !self.client_msg_no.is_empty()
    }

    fn matches(&self, step: &Step<'_>) -> bool {
        let theirs = step.uid.0 == self.uid.as_bytes();
        if !self.has_message() {
            return theirs;
        }
        let stored_as = if let What::Answered { stored_as, .. } = step.what { stored_as } else { None };
        let of_sender = matches!(step.what, What::Sent { .. } | What::Stored { .. } | What::Answered { .. });
        self.message_id.is_none_or(|id| id == step.message_id || Some(id) == stored_as)
            && (self.client_msg_no.is_empty() || step.client_msg_no.0 == self.client_msg_no.as_bytes())
            && (self.uid.is_empty() || theirs || of_sender || step.uid.0.is_empty())
    }
}

/// A step as `/trail` shows it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Row {
    pub step: String,
    pub at_ms: u64,
    pub at_us: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub after_us: Option<u32>,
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
pub struct Found {
    /// Oldest first.
    pub rows: Vec<Row>,
    /// Older ones that matched, too.
    pub left_out: usize,
    /// No step after this time was forgotten.
    pub since_ms: u64,
}

impl Found {
    /// Keeps the newest `limit` steps of both.
    pub fn merge(&mut self, other: Self, limit: usize) {
        self.rows.extend(other.rows);
        self.rows.sort_by_key(|row| row.at_us);
        let over = self.rows.len().saturating_sub(limit);
        self.rows.drain(..over);
        self.left_out += other.left_out + over;
        self.since_ms = self.since_ms.max(other.since_ms);
    }
}

/// Number and user of the messages whose steps matched, by id. A shard has only the id at hand when it answers a SEND, or gets a RECVACK
/// that it did not wait for; the step that has the names lies before it in the same trail.
#[derive(Debug, Default)]
pub(super) struct Remembered(BTreeMap<i64, (Vec<u8>, Vec<u8>)>);

impl Remembered {
    fn note(&mut self, step: &Step<'_>) {
        if matches!(step.what, What::Sent { .. } | What::Pushed { .. }) {
            if self.0.len() >= REMEMBERED_MAX {
                self.0.pop_first();
            }
            let (_, sender) =
                self.0.entry(step.message_id).or_insert_with(|| (step.client_msg_no.0.to_vec(), Vec::new()));
            if matches!(step.what, What::Sent { .. }) {
                *sender = step.uid.0.to_vec();
            }
        }
    }

    fn complete<'a>(&'a self, step: Step<'a>) -> Step<'a> {
        let known = || self.0.get(&step.message_id);
        let whole = match step.what {
            What::Answered { .. } => {
                known().map(|(no, uid)| Step { client_msg_no: Snippet(no), uid: Snippet(uid), ..step })
            }
            What::Acknowledged => known().map(|(no, _)| Step { client_msg_no: Snippet(no), ..step }),
            _ => None,
        };
        whole.unwrap_or(step)
    }
}

/// The trails of this node.
pub struct Trails {
    pub(super) node_id: u64,
    pub(super) inboxes: Vec<Arc<Inbox>>,
    pub(super) clock: Clock,
    /// For the names of receivers.
    pub(super) hub: Arc<Hub>,
}

impl Trails {
    pub(super) async fn excerpt(&self, shard: usize, from: u64) -> Result<Excerpt, &'static str> {
        let (to, excerpt) = oneshot::channel();
        self.inboxes[shard].control(Control::Trail(from, to));
        let answer = tokio::time::timeout(READ_WAIT, excerpt).await.ok().and_then(Result::ok);
        answer.ok_or("a shard does not answer")?.ok_or("it keeps no trail, since trail.size is 0")
    }

    /// `excerpts` are by shard.
    pub(super) fn find(&self, excerpts: &[Excerpt], wanted: &Wanted) -> Found {
        let (mut found, limit) = (Found::default(), wanted.limit.min(STEPS_MAX));
        for (shard, excerpt) in excerpts.iter().enumerate() {
            found.merge(
                self.read(shard, excerpt, &mut Remembered::default(), limit, |step| wanted.matches(step)),
                limit,
            );
        }
        found
    }

    /// The newest `limit` steps of one shard that match.
    pub(super) fn read(
        &self,
        shard: usize,
        excerpt: &Excerpt,
        remembered: &mut Remembered,
        limit: usize,
        matches: impl Fn(&Step<'_>) -> bool,
    ) -> Found {
        let (mut newest, mut left_out) = (VecDeque::new(), 0);
        for (at, step) in excerpt.steps() {
            if matches(&remembered.complete(step)) {
                // SENDs that got no id have nothing in common.
                if step.message_id != 0 {
                    remembered.note(&step);
                }
                newest.push_back((at, step));
                if newest.len() > limit {
                    newest.pop_front();
                    left_out += 1;
                }
            }
        }
        let origin_us = self.origin_us();
        let time = |at: Instant| origin_us + at.0 / 1_000;
        let rows = newest.into_iter().map(|(at, step)| self.row(shard, time(at), &remembered.complete(step)));
        Found { rows: rows.collect(), left_out, since_ms: time(excerpt.since).div_ceil(1_000) }
    }

    /// The calendar time at which the shards' clock began. A thread that is put aside between reading the two gets too early a one.
    fn origin_us(&self) -> u64 {
        let once = || (unix_time().as_micros() as u64).saturating_sub(self.clock.now().mono.0 / 1_000);
        once().max(once())
    }

    fn row(&self, shard: usize, at_us: u64, step: &Step<'_>) -> Row {
        let (name, mut details) = self.describe(step.what);
        if let Some(device) = step.device {
            details["conn_id"] = connection_id(ConnRef { shard: ShardAddr(shard as u64), who: device.conn }).into();
            details["device_id"] = text(device.id).into();
            details["device_flag"] = device.flag.into();
        }
        Row {
            step: name.to_owned(),
            at_ms: at_us / 1_000,
            at_us,
            after_us: step.after_us,
            node_id: self.node_id,
            shard,
            message_idstr: if step.message_id == 0 { String::new() } else { step.message_id.to_string() },
            client_msg_no: text(step.client_msg_no),
            uid: text(step.uid),
            details: details.as_object_mut().map(std::mem::take).unwrap_or_default(),
        }
    }

    fn describe(&self, what: What<'_>) -> (&'static str, Value) {
        match what {
            What::Sent { channel_id, channel_type } => {
                ("sent", json!({"channel_id": text(channel_id), "channel_type": channel_type}))
            }
            What::Stored { channel_id, channel_type, seq } => {
                ("stored", json!({"channel_id": text(channel_id), "channel_type": channel_type, "message_seq": seq}))
            }
            What::Answered { reason, .. } if reason != ReasonCode::SUCCESS => {
                ("refused", json!({"code": reason.0, "reason": reason_name(reason.0)}))
            }
            What::Answered { seq, stored_as: None, .. } => ("accepted", json!({"message_seq": seq})),
            What::Answered { seq, stored_as: Some(id), .. } => {
                ("accepted", json!({"message_seq": seq, "stored_as": id.to_string()}))
            }
            What::Pushed { seq, again } => ("pushed", json!({"message_seq": seq, "again": again})),
            What::Acknowledged => ("acknowledged", json!({})),
            What::Withheld(why) => ("withheld", json!({"reason": why})),
            What::Offline { count } => ("offline", json!({"count": count})),
            What::Hook { feed, outcome, error } => {
                let (receiver, event) = (self.hub.name(feed.to), feed.kind.event());
                ("hook", json!({"receiver": receiver, "event": event, "outcome": outcome, "error": text(error)}))
            }
            What::Connected { level } => ("connected", json!({"device_level": level})),
            What::Disconnected(None) => ("disconnected", json!({"reason": "ClientLeft"})),
            What::Disconnected(Some(why)) => ("disconnected", json!({"reason": why})),
            What::LoginRefused(fault) => ("login_refused", json!({"reason": fault.name()})),
        }
    }
}

fn text(snippet: Snippet<'_>) -> String {
    String::from_utf8_lossy(snippet.0).into_owned()
}
