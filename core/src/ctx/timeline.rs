//! Helpers that record histogram samples and timeline steps.
//!
//! The *timeline* is a record of what happened to recent messages and connections, and a *step* is one entry in it.
//! While the timeline is disabled, steps are not constructed.

use super::Ctx;
use super::limits;
use crate::api::hooks::HookItem;
use crate::histograms::since_send;
use crate::ids::Feed;
use crate::ids::channel::SYSTEM_UID;
use crate::shard_msg::{Deliveries, Delivery};
use crate::store::Record;
use crate::timeline::{HookOutcome, Snippet, StepKind, TimelineStep};
use wukong_proto::{ReasonCode, Text};

/// Returns `step` with the message ID and `client_msg_no` of `record`.
fn with_message<'a>(record: &'a Record, step: TimelineStep<'a>) -> TimelineStep<'a> {
    TimelineStep { message_id: record.message_id, client_msg_no: Snippet::from(&record.client_msg_no), ..step }
}

impl Ctx {
    /// Records the step that the closure `step` builds. The closure is called only if the timeline is enabled.
    #[inline]
    pub fn record_step<'a>(&mut self, step: impl FnOnce() -> TimelineStep<'a>) {
        if self.timeline.is_enabled() {
            self.timeline.record(self.now.mono, &step());
        }
    }

    /// Records a step in the delivery of a message. Does nothing if `delivery` carries an event (an update to a message
    /// that was already sent).
    #[inline]
    pub fn record_delivery_step<'a>(&mut self, delivery: &'a Delivery, step: impl FnOnce() -> TimelineStep<'a>) {
        let now = self.now.mono;
        let timeout = self.config.timeouts.send;
        if let Some(record) = delivery.record() {
            let since_send_us = || delivery.deadline.map(|deadline| since_send(now, deadline, timeout));
            self.record_step(|| TimelineStep { since_send_us: since_send_us(), ..with_message(record, step()) });
        }
    }

    /// Records that a message was stored.
    pub fn record_stored_step(&mut self, delivery: &Delivery) {
        let (channel, Some(record)) = (&delivery.channel, delivery.record()) else { return };
        let kind =
            || StepKind::Stored { channel_id: Snippet::from(&channel.id), channel_type: channel.kind, seq: record.seq };
        self.record_delivery_step(delivery, || TimelineStep::for_user(&record.from_uid, kind()));
    }

    /// Records the ack of a SEND in the histograms and the timeline.
    ///
    /// `ack_id` is the message ID that the SEND was assigned on arrival. `message_id` is the ID that the ack reports,
    /// which can differ for a duplicate or a retry.
    ///
    /// `since_send_us` is the SENDACK latency in microseconds. It is `None` for a SEND from an API call, and for a SEND
    /// that never got a message ID.
    pub fn record_send_ack(
        &mut self,
        ack_id: i64,
        (message_id, seq): (i64, u64),
        reason: ReasonCode,
        since_send_us: Option<u32>,
    ) {
        self.histograms.record_send_result(reason);
        if let Some(us) = since_send_us {
            self.histograms.sendack.record(us);
        }
        let kind = StepKind::SendAcked { reason, seq, stored_as: (message_id != ack_id).then_some(message_id) };
        self.record_step(|| TimelineStep { message_id: ack_id, since_send_us, ..TimelineStep::new(kind) });
    }

    /// Records the offline recipients of a push. `recipients` is the total number of recipients, and `online` is the
    /// number of those that are online.
    ///
    /// If the push has at most `TIMELINE_OFFLINE_UIDS_MAX` recipients, each uid in `offline_uids` gets one step per
    /// message, except for its own messages and those that are hidden from it. For a larger push, only the number of
    /// offline recipients is recorded.
    pub fn record_offline_steps<'a>(
        &mut self,
        deliveries: &Deliveries,
        (recipients, online): (usize, u32),
        offline_uids: impl Iterator<Item = &'a Text>,
    ) {
        let count = (recipients as u32).saturating_sub(online);
        if count == 0 || !self.timeline.is_enabled() {
            return;
        }
        if recipients > limits::TIMELINE_OFFLINE_UIDS_MAX {
            return deliveries
                .iter()
                .for_each(|d| self.record_delivery_step(d, || TimelineStep::new(StepKind::Offline { count })));
        }
        for uid in offline_uids.filter(|uid| **uid != SYSTEM_UID) {
            for delivery in
                deliveries.iter().filter(|d| d.record().is_some_and(|r| r.from_uid != *uid && r.is_visible_to(uid)))
            {
                self.record_delivery_step(delivery, || TimelineStep::for_user(uid, StepKind::Offline { count: 1 }));
            }
        }
    }

    /// Records the outcome of a hook call in the timeline of each message that the call reported.
    pub fn record_hook_steps<'a>(
        &mut self,
        feed: Feed,
        outcome: HookOutcome,
        error: &Text,
        items: impl Iterator<Item = &'a HookItem>,
    ) {
        if !self.timeline.is_enabled() {
            return;
        }
        let kind = StepKind::Hook { feed, outcome, error: error.into() };
        for item in items {
            match item {
                HookItem::Offline { record, to, .. } if to.len() <= limits::TIMELINE_OFFLINE_UIDS_MAX => {
                    to.iter().for_each(|recipient| {
                        self.record_step(|| with_message(record, TimelineStep::for_user(&recipient.uid, kind)))
                    });
                }
                HookItem::Offline { record, .. } | HookItem::Stored { record, .. } => {
                    self.record_step(|| with_message(record, TimelineStep::new(kind)));
                }
                // Online status changes and stream events have no timeline steps.
                HookItem::Status { .. } | HookItem::Members(_) | HookItem::Report(_) | HookItem::Stream(_) => {}
            }
        }
    }
}
