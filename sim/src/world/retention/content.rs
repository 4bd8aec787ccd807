//! Checks the retention invariant (INV-51) for the content that leaves a channel's log: hook calls and stream events.
//!
//! Once a deletion has completed, no hook call contains the message or its stream text, and the message accepts and
//! returns no events. Conversely, a retention rule must not delete a message before the hook receivers have it.

use super::INVARIANT;
use super::model::ChannelModel;
use crate::sometimes::Coverage;
use crate::state_machine::SimStateMachine;
use crate::world::World;
use bytes::Bytes;
use std::collections::BTreeSet;
use wukong_check::rng::Rng;
use wukong_check::scenario::hooks::Feed as FeedLine;
use wukong_core::api::hooks::HookItem;
use wukong_core::api::{ApiRequest, ApiResponse, EventRequest, EventSync, LanePage};
use wukong_core::error::Refusal;
use wukong_core::ids::{Feed, FeedKind};
use wukong_core::store::hooks::{HookTask, TaskSubject};
use wukong_proto::{Actor, Text};

/// The number of newest messages among which the workload picks one for a stream event.
const STREAMED_MESSAGES: usize = 8;

/// The streams of one channel, and the events that hook receivers have got.
#[derive(Debug, Default)]
pub struct ContentModel {
    /// The lanes whose end the server has acknowledged, as the seq of the message and the key of the lane.
    ended_lanes: BTreeSet<(u64, Text)>,
    /// The events that a receiver has accepted or that became dead letters, each with the seq of its message. The last
    /// field is the key of the lane for a stream feed, and empty for other feeds.
    completed: BTreeSet<(Feed, u64, Text)>,
}

impl ChannelModel {
    /// Builds a request that appends an event to a recent message, or reads its events. The message may be deleted.
    /// Returns `None` if the channel has no messages.
    pub fn stream_request(&self, rng: &mut Rng, event_number: u64) -> Option<ApiRequest> {
        let ack = self.acks.values().rev().nth(rng.index(STREAMED_MESSAGES))?;
        let channel_id = self.key.id.clone();
        let channel_type = self.key.kind;
        let client_msg_no = Text::from(ack.index.to_string());
        let (event_type, payload) = match rng.below(10) {
            0..5 => ("stream.delta", r#"{"kind":"text","delta":"x"}"#),
            5 => ("stream.snapshot", r#"{"kind":"text","text":"x"}"#),
            6..8 => ("stream.close", ""),
            _ => {
                let query = EventSync { channel_id, channel_type, client_msg_no, ..EventSync::new(Actor::Backend) };
                return Some(ApiRequest::EventSync(Box::new(EventSync { for_message_id: ack.id, ..query })));
            }
        };
        Some(ApiRequest::AppendEvent(Box::new(EventRequest {
            channel_id,
            channel_type,
            client_msg_no,
            message_id: ack.id,
            event_id: Text::from(format!("e{event_number}")),
            event_type: event_type.into(),
            event_key: (*rng.pick(&["main", "main", "tool"])).into(),
            payload: Bytes::from_static(payload.as_bytes()),
            ..EventRequest::default()
        })))
    }

    /// Checks the response to a request for the events of message `id`. The request started at `started_at`.
    pub(crate) fn on_stream_response(
        &mut self,
        coverage: &mut Coverage,
        id: i64,
        response: &ApiResponse,
        started_at: u64,
    ) -> Result<(), String> {
        let Some(seq) = self.acks.iter().find(|(_, ack)| ack.id == id).map(|(seq, _)| *seq) else { return Ok(()) };
        let has_content = match response {
            ApiResponse::Event(event) => {
                if event.status.is_terminal() {
                    self.content.ended_lanes.insert((seq, event.event_key.clone()));
                }
                true
            }
            ApiResponse::Events(LanePage { lanes, .. }) => !lanes.is_empty(),
            ApiResponse::Refused(Refusal::MessageGone | Refusal::MessageNotFound) => {
                // A leader can apply a deletion and refuse the request before the model sees the write.
                let may_be_deleted = self.deleted.contains(seq) || !self.has_no_delete_in_flight();
                if !may_be_deleted && self.sent[self.acks[&seq].index].expire == 0 {
                    return Err(format!("seq {seq} is stored, but a request for its events returned {response:?}"));
                }
                coverage.hit("event of deleted message rejected");
                false
            }
            _ => false,
        };
        if has_content && self.was_deleted_before(seq, started_at) {
            return Err(format!("seq {seq} is deleted, but a request for its events returned {response:?}"));
        }
        Ok(())
    }

    /// Records a dead letter of this channel.
    pub fn on_dead_letter(&mut self, coverage: &mut Coverage, task: &HookTask) {
        match &task.subject {
            TaskSubject::Log { channel, .. } if *channel == self.key => {
                coverage.hit("dead letter in channel with deletions");
                let seqs = task.delivered_to + 1..=task.pending_to;
                self.content.completed.extend(seqs.map(|seq| (task.feed, seq, Text::EMPTY)));
            }
            TaskSubject::Stream(ended) if ended.channel == self.key => {
                self.content.completed.insert((task.feed, ended.seq, ended.event_key.clone()));
            }
            _ => {}
        }
    }

    /// Describes an event that one of `feeds` must deliver and has not delivered yet, if any.
    ///
    /// A message is exempt if it expires or if an API call deleted it. The end of a lane is exempt if its message was
    /// deleted in any way, because a rule may have selected the message before the lane ended.
    pub fn find_undelivered(&self, feeds: &[FeedLine]) -> Option<String> {
        let message = |seq: &u64| &self.sent[self.acks[seq].index];
        let messages = || self.acks.keys().filter(|seq| message(seq).expire == 0 && !self.is_deleted_on_request(**seq));
        feeds.iter().filter(|feed| feed.exclude_type != self.key.kind && feed.bots == 0).find_map(|feed| {
            let required: Vec<(u64, Text)> = match feed.kind {
                FeedKind::Stored => messages().map(|seq| (*seq, Text::EMPTY)).collect(),
                // The senders are offline. An audience may consist of the sender alone.
                FeedKind::Offline => {
                    messages().filter(|seq| message(seq).audience.is_empty()).map(|seq| (*seq, Text::EMPTY)).collect()
                }
                FeedKind::Stream => {
                    let is_kept = |seq: &u64| message(seq).expire == 0 && !self.deleted.contains(*seq);
                    self.content.ended_lanes.iter().filter(|(seq, _)| is_kept(seq)).cloned().collect()
                }
                FeedKind::Status | FeedKind::Updated | FeedKind::Members | FeedKind::Reports => Vec::new(),
            };
            let is_completed =
                |(seq, key): &(u64, Text)| self.content.completed.contains(&(feed.id(), *seq, key.clone()));
            let (seq, key) = required.into_iter().find(|event| !is_completed(event))?;
            Some(format!("{:?} has not delivered seq {seq} {key} of {}", feed.id(), self.key.id))
        })
    }
}

impl<M: SimStateMachine> World<M> {
    /// Checks the items of a hook call that belong to the retention workload. `is_accepted` is `true` if the receiver
    /// accepts the call.
    pub(crate) fn check_retention_hook_call(&mut self, feed: Feed, items: &[HookItem], is_accepted: bool) {
        for item in items {
            let (channel, seq, id, key) = match item {
                HookItem::Stored { channel, record, .. } | HookItem::Offline { channel, record, .. } => {
                    (channel, record.seq, record.message_id, Text::EMPTY)
                }
                HookItem::Stream(ended) => (&ended.channel, ended.seq, ended.message_id, ended.event_key.clone()),
                HookItem::Status { .. } | HookItem::Members(_) | HookItem::Report(_) => continue,
            };
            let Some(model) = self.retention.models.iter_mut().find(|model| model.key == *channel) else { continue };
            let is_other_message = id == 0 || model.acks.get(&seq).is_some_and(|ack| ack.id != id);
            let is_invalid = is_other_message || model.was_deleted_before(seq, self.now);
            if is_accepted {
                model.content.completed.insert((feed, seq, key));
            }
            if feed.kind == FeedKind::Stream {
                self.coverage.hit("stream end in channel with deletions");
            }
            if is_invalid {
                self.report_violation(INVARIANT, format!("{feed:?} got a deleted or wrong message: {item:?}"));
            }
        }
    }
}
