//! Removes streams from memory (semantics 7.4.4).
//!
//! Buffered text is *saved* (stored by a slot command) before every planned removal: when the message is
//! idle, before a leadership transfer, before a move removes the leader, and at shutdown. The text is discarded only
//! if its message is deleted, or if the shard loses the slot's leadership unexpectedly. In the second case, the stored
//! lane still has `has_unsaved_deltas` set, and the next leader reports it as incomplete.

use super::{Channels, Stream, StreamKey, refuse};
use crate::channel::limits;
use crate::error::Refusal;
use crate::ids::{ChannelKey, SlotId, channel, slot_of};
use crate::router::Router;
use crate::slot::Slots;
use crate::store::retention::SeqSet;
use crate::time::Instant;
use alloc::vec::Vec;
use core::time::Duration;
use wukong_proto::Text;

impl Channels {
    /// Proposes to save the text of a stream. If the stream has a command in flight, does nothing.
    pub(super) fn save_stream(&mut self, ctx: &mut Router, slots: &mut Slots, key: &StreamKey) {
        let Some(stream) = self.streams.streams.get(key).filter(|stream| stream.in_flight.is_none()) else { return };
        if !slots.leads(key.0) {
            return self.remove_stream(ctx, key, &Refusal::Busy);
        }
        let command = stream.save_command();
        if self.streams.propose(ctx, slots, key, command, None).is_err() && self.streams.is_closed {
            self.streams.wake_after(ctx, limits::STREAM_RETRY_INTERVAL);
        }
    }

    /// Proposes to save the text of all streams in `slot`, before this shard gives up its leadership. The caller must
    /// defer new events, or call [`Self::pause_slot_streams`].
    ///
    /// Returns `true` if all text is in the slot's log, from which the next leader gets it. Otherwise the caller must
    /// call this method again later.
    pub fn save_slot_streams(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId) -> bool {
        for key in self.stream_keys(slot, None, |stream| stream.in_flight.is_none()) {
            self.save_stream(ctx, slots, &key);
        }
        let is_saving = |stream: &Stream| stream.in_flight.as_ref().is_some_and(|proposal| proposal.job.is_none());
        self.stream_keys(slot, None, |stream| !is_saving(stream) || !stream.waiting.is_empty()).is_empty()
    }

    /// Rejects the events of `slot` for `duration`, starting at `now`. Returns the total time for which they have
    /// already been rejected since this shard became the slot's leader.
    pub fn pause_slot_streams(&mut self, now: Instant, slot: SlotId, duration: Duration) -> Duration {
        // A gap must not reset the total, because the timers of an impaired node can be late every time.
        let previous = self.streams.pauses.get(&slot);
        let total = previous.map_or(Duration::ZERO, |pause| pause.end.min(now).since(pause.start));
        self.streams.pauses.insert(slot, now - total..now + duration);
        total
    }

    /// Rejects all further events and saves the text of all streams, because the shard is shutting down.
    pub fn close_streams(&mut self, ctx: &mut Router, slots: &mut Slots) {
        if core::mem::replace(&mut self.streams.is_closed, true) {
            return;
        }
        self.streams.lookups.cancel(ctx, |_| true);
        for key in self.streams.streams.keys().cloned().collect::<Vec<_>>() {
            self.save_stream(ctx, slots, &key);
        }
    }

    /// Returns `true` if any message has buffered text or an event in flight.
    #[must_use]
    pub fn has_streams(&self) -> bool {
        !self.streams.streams.is_empty()
    }

    /// Returns the keys of the selected streams in `slot`. `base` restricts the result to one base channel.
    fn stream_keys(
        &self,
        slot: SlotId,
        base: Option<&ChannelKey>,
        is_selected: impl Fn(&Stream) -> bool,
    ) -> Vec<StreamKey> {
        let first: StreamKey = (slot, base.cloned().unwrap_or_default(), Text::EMPTY, i64::MIN);
        let streams = self.streams.streams.range(first..);
        let in_scope = streams.take_while(|(key, _)| key.0 == slot && base.is_none_or(|base| key.1 == *base));
        in_scope.filter(|(_, stream)| is_selected(stream)).map(|(key, _)| key.clone()).collect()
    }

    /// Discards the buffered text of a message, and rejects its queued events with `refusal`.
    pub(super) fn remove_stream(&mut self, ctx: &mut Router, key: &StreamKey, refusal: &Refusal) {
        let Some(stream) = self.streams.streams.remove(key) else { return };
        self.streams.bytes -= stream.bytes();
        if let Some(job) = stream.in_flight.and_then(|proposal| proposal.job) {
            // The command is still in the slot's log, so its outcome is unknown.
            refuse(ctx, &job, Refusal::Timeout);
        }
        stream.waiting.iter().for_each(|(_, job)| refuse(ctx, job, refusal.clone()));
    }

    /// Discards the streams of the deleted messages `seqs` in the log of `log`.
    pub fn remove_deleted_streams(&mut self, ctx: &mut Router, log: &ChannelKey, seqs: &SeqSet) {
        // A command in flight follows the deletion in the slot's log. It fails there, which also removes its stream.
        let is_deleted = |stream: &Stream| {
            stream.message.channel == *log && seqs.contains(stream.message.target.seq) && stream.in_flight.is_none()
        };
        for key in self.stream_keys(slot_of(&log.id, ctx.config.slots), Some(&channel::base_key(log)), is_deleted) {
            self.remove_stream(ctx, &key, &Refusal::MessageGone);
        }
    }

    /// Discards the buffered text and fails the pending events of all messages in `slot`. Called when this shard stops
    /// leading the slot.
    pub(in crate::channel) fn remove_slot_streams(&mut self, ctx: &mut Router, slot: SlotId) {
        let slot_count = ctx.config.slots;
        self.streams.pauses.remove(&slot);
        self.streams.lookups.cancel(ctx, |channel| slot_of(&channel.id, slot_count) == slot);
        self.stream_keys(slot, None, |_| true).iter().for_each(|key| self.remove_stream(ctx, key, &Refusal::Busy));
    }

    /// Repeats lookups, and periodically releases the streams that are idle or whose message has expired.
    pub(in crate::channel) fn on_stream_timer(&mut self, ctx: &mut Router, slots: &mut Slots) {
        self.streams.timer.mark_fired();
        self.retry_lookups(ctx, slots);
        let now = ctx.now.mono;
        if self.streams.is_closed || now.since(self.streams.swept_at) >= limits::STREAM_SWEEP_INTERVAL {
            self.streams.swept_at = now;
            self.sweep_streams(ctx, slots);
        }
        if self.has_streams() {
            self.streams.wake_after(ctx, limits::STREAM_SWEEP_INTERVAL - now.since(self.streams.swept_at));
        }
    }

    fn sweep_streams(&mut self, ctx: &mut Router, slots: &mut Slots) {
        let now = ctx.now;
        let clock = ctx.age_clock();
        let is_closed = self.streams.is_closed;
        let is_due = |stream: &Stream| {
            let is_idle = now.mono.since(stream.last_active) >= limits::STREAM_IDLE_TIMEOUT;
            is_closed || is_idle || clock.has_expired(&stream.message.record)
        };
        // The text of an expired message is saved too, because this node's clock may be wrong. Reads hide the text, and
        // the deletion of the expired message removes it.
        let due = self.streams.streams.iter().filter(|(_, stream)| is_due(stream)).map(|(key, _)| key.clone());
        for key in due.collect::<Vec<_>>() {
            self.save_stream(ctx, slots, &key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ShardConfig;

    #[test]
    fn late_attempt_does_not_reset_the_total_pause() {
        let mut channels = Channels::new(&ShardConfig::default(), [0; 3]);
        let ms = Duration::from_millis;
        let totals = [0, 50, 400, 1_000].map(|at| channels.pause_slot_streams(Instant(0) + ms(at), SlotId(0), ms(100)));
        assert_eq!(totals, [0, 50, 150, 250].map(ms));
    }
}
