//! How machines write to the trail and the meters. Without a trail no step is even put together.

use super::Ctx;
use crate::api::hooks::Item;
use crate::ids::Feed;
use crate::ids::channel::SYSTEM_UID;
use crate::limits;
use crate::mail::{Deliveries, Delivery};
use crate::meters::since_send;
use crate::store::Record;
use crate::trail::{HookOutcome, Snippet, Step, What};
use wukong_proto::{ReasonCode, Text};

/// A step of this message.
fn about<'a>(record: &'a Record, step: Step<'a>) -> Step<'a> {
    Step { message_id: record.message_id, client_msg_no: Snippet::from(&record.client_msg_no), ..step }
}

impl Ctx {
    #[inline]
    pub fn trail_step<'a>(&mut self, step: impl FnOnce() -> Step<'a>) {
        if self.trail.is_on() {
            self.trail.put(self.now.mono, &step());
        }
    }

    /// A step of a message on its way to recipients. Events leave none.
    #[inline]
    pub fn trail_delivery<'a>(&mut self, delivery: &'a Delivery, step: impl FnOnce() -> Step<'a>) {
        let (now, timeout) = (self.now.mono, self.config.timeouts.send);
        if delivery.event.is_none() {
            let after_us = || delivery.deadline.map(|deadline| since_send(now, deadline, timeout));
            self.trail_step(|| Step { after_us: after_us(), ..about(&delivery.record, step()) });
        }
    }

    pub fn trail_stored(&mut self, delivery: &Delivery) {
        let Delivery { channel, record, .. } = delivery;
        let what =
            || What::Stored { channel_id: Snippet::from(&channel.id), channel_type: channel.kind, seq: record.seq };
        self.trail_delivery(delivery, || Step::of(&record.from_uid, what()));
    }

    /// The message that was given `owed_id` is answered. `after_us`: to a client, after this time.
    pub fn answered(&mut self, owed_id: i64, (message_id, seq): (i64, u64), reason: ReasonCode, after_us: Option<u32>) {
        self.meters.answered(reason);
        if let Some(us) = after_us {
            self.meters.sendack.record(us);
        }
        let what = What::Answered { reason, seq, stored_as: (message_id != owed_id).then_some(message_id) };
        self.trail_step(|| Step { message_id: owed_id, after_us, ..Step::new(what) });
    }

    /// A push was for so many `recipients`, of whom so many are `online`. The `others` are looked for only in a short list.
    pub fn trail_offline<'a>(
        &mut self,
        deliveries: &Deliveries,
        (recipients, online): (usize, u32),
        others: impl Iterator<Item = &'a Text>,
    ) {
        let count = (recipients as u32).saturating_sub(online);
        if count == 0 || !self.trail.is_on() {
            return;
        }
        if recipients > limits::TRAIL_NAMED_MAX {
            return deliveries.iter().for_each(|d| self.trail_delivery(d, || Step::new(What::Offline { count })));
        }
        for uid in others.filter(|uid| **uid != SYSTEM_UID) {
            for delivery in deliveries.iter().filter(|d| d.record.from_uid != *uid && d.record.is_visible_to(uid)) {
                self.trail_delivery(delivery, || Step::of(uid, What::Offline { count: 1 }));
            }
        }
    }

    /// What became of these items of a feed, as far as they are about messages.
    pub fn trail_hook<'a>(
        &mut self,
        feed: Feed,
        outcome: HookOutcome,
        error: &Text,
        items: impl Iterator<Item = &'a Item>,
    ) {
        if !self.trail.is_on() {
            return;
        }
        let what = What::Hook { feed, outcome, error: error.into() };
        for item in items {
            match item {
                Item::Offline { record, to, .. } if to.len() <= limits::TRAIL_NAMED_MAX => {
                    to.iter().for_each(|absent| self.trail_step(|| about(record, Step::of(&absent.uid, what))));
                }
                Item::Offline { record, .. } | Item::Stored { record, .. } => {
                    self.trail_step(|| about(record, Step::new(what)));
                }
                Item::Status { .. } | Item::Stream(_) => {}
            }
        }
    }
}
