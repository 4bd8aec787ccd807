//! Resends RECVs that the client has not acknowledged (semantics 5.7).
//!
//! Unacknowledged RECVs are kept in memory with their connection, so the shard that holds the socket handles a RECVACK
//! without involving other shards.

use super::deleted_ids::DeletedIds;
use super::limits;
use super::{ConnRun, ConnTimer, Conns};
use crate::ctx::{Ctx, TimerState};
use crate::ids::channel::base_id;
use crate::ids::{ChannelKey, ConnId};
use crate::map::BTreeSet;
use crate::pusher::delivery_events;
use crate::router::Router;
use crate::shard_msg::{Delivery, ShardRequest};
use crate::tables::Command;
use crate::tables::users::UserCommand;
use crate::time::Instant;
use crate::timeline::{StepKind, TimelineStep};
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::sync::Arc;
use wukong_proto::Text;

/// A RECV that is waiting for its RECVACK.
#[derive(Clone, Debug)]
struct UnackedRecv {
    delivery: Arc<Delivery>,
    /// Number of times the RECV may still be resent.
    retries_left: u8,
    /// When the RECV is resent next.
    due: Instant,
}

/// The unacknowledged RECVs of one connection.
#[derive(Clone, Debug, Default)]
pub(super) struct UnackedRecvs {
    /// Sorted by due time. Appending preserves the order because the retry interval is constant.
    entries: VecDeque<UnackedRecv>,
    /// Total payload size of `entries`.
    bytes: u32,
    /// `true` if [`RetryScheduler`] has an entry for this connection.
    scheduled: bool,
}

/// Schedules RECV retries for all connections of a shard.
///
/// It also schedules retries of failed *catch-up reads*. These are log reads for a *lagging* connection, whose client
/// reads too slowly (see `lagging.rs`).
#[derive(Clone, Debug, Default)]
pub(super) struct RetryScheduler {
    /// Connections ordered by the time of their next check.
    queue: BTreeSet<(Instant, ConnId)>,
    timer: TimerState,
    /// Total payload size of all unacknowledged RECVs. A shared payload counts once per connection.
    pub bytes: usize,
}

impl RetryScheduler {
    /// Starts tracking a RECV that is about to be written, so that it can be resent. If the number or the total size of
    /// the connection's unacknowledged RECVs is at its limit, the RECV is not tracked and is never resent (semantics
    /// 5.7.4).
    ///
    /// `sessions` is the number of logged-in connections that share the shard's memory budget for unacknowledged RECVs.
    pub fn track(
        &mut self,
        ctx: &mut Ctx,
        id: ConnId,
        unacked: &mut UnackedRecvs,
        delivery: &Arc<Delivery>,
        sessions: usize,
    ) {
        // When the shard is over its budget, each session is limited to an equal share. Clients that acknowledge
        // promptly stay below their share.
        let total_max = ctx.config.unacked_max;
        let fair_share = if self.bytes > total_max { total_max / sessions.max(1) } else { usize::MAX };
        let bytes = delivery.payload_len();
        if unacked.count() >= limits::UNACKED_MAX
            || unacked.bytes as usize + bytes > fair_share.min(limits::UNACKED_BYTES_MAX)
        {
            ctx.counters.conn.untracked_recvs += 1;
            return;
        }
        let due = ctx.now.mono + limits::RECV_RETRY_INTERVAL;
        unacked.entries.push_back(UnackedRecv {
            delivery: delivery.clone(),
            retries_left: limits::RECV_RETRIES_MAX,
            due,
        });
        unacked.bytes += bytes as u32;
        self.bytes += bytes;
        if !core::mem::replace(&mut unacked.scheduled, true) {
            self.schedule(ctx, id, due);
        }
    }

    /// Schedules a check of the connection at `at`. The check resends its due RECVs and retries a failed catch-up read.
    pub fn schedule(&mut self, ctx: &mut Ctx, id: ConnId, at: Instant) {
        self.queue.insert((at, id));
        ctx.arm_by(ConnTimer::RecvRetry, &mut self.timer, at);
    }

    /// Drops all unacknowledged RECVs of a connection.
    pub fn release(&mut self, unacked: &mut UnackedRecvs) {
        self.bytes -= core::mem::take(unacked).bytes as usize;
    }
}

impl UnackedRecvs {
    pub fn count(&self) -> usize {
        self.entries.len()
    }

    pub fn position(&self, message_id: i64) -> Option<usize> {
        self.entries.iter().position(|entry| entry.delivery.message_id() == message_id)
    }

    /// Cancels the retries of the newest RECV that has any left. Its entry stays until it is due, because a RECVACK for
    /// a command must still find it.
    pub fn cancel_newest_retries(&mut self) {
        if let Some(entry) = self.entries.iter_mut().rfind(|entry| entry.retries_left > 0) {
            entry.retries_left = 0;
        }
    }

    /// Removes the entry at `index` and subtracts its size from `total_bytes`, the total for the shard.
    fn remove(&mut self, index: usize, total_bytes: &mut usize) -> Option<Arc<Delivery>> {
        let delivery = self.entries.remove(index)?.delivery;
        self.bytes -= delivery.payload_len() as u32;
        *total_bytes -= delivery.payload_len();
        Some(delivery)
    }

    fn next_due(&self) -> Instant {
        self.entries.front().map_or(Instant::NEVER, |entry| entry.due)
    }

    /// Postpones all due RECVs by one retry interval. Resending is pointless while the client is not reading.
    fn postpone(&mut self, now: Instant) {
        while let Some(entry) = self.entries.pop_front_if(|entry| entry.due <= now) {
            self.entries.push_back(UnackedRecv { due: now + limits::RECV_RETRY_INTERVAL, ..entry });
        }
    }

    /// Returns the next RECV that is due to be resent, and schedules its following retry.
    ///
    /// Drops RECVs whose message has expired or is deleted, and RECVs that have reached the retry limit. After the
    /// retry limit, the client gets the message only by fetching it from the server.
    fn poll_due(&mut self, ctx: &Ctx, deleted_ids: &DeletedIds, total_bytes: &mut usize) -> Option<Arc<Delivery>> {
        let now = ctx.now;
        loop {
            let entry = self.entries.front_mut().filter(|entry| entry.due <= now.mono)?;
            let record = entry.delivery.record();
            let is_gone =
                record.is_none_or(|record| ctx.age_clock().has_expired(record) || deleted_ids.contains(record));
            if entry.retries_left > 0 && !is_gone {
                entry.retries_left -= 1;
                entry.due = now.mono + limits::RECV_RETRY_INTERVAL;
                let delivery = entry.delivery.clone();
                self.entries.rotate_left(1);
                return Some(delivery);
            }
            self.remove(0, total_bytes);
        }
    }
}

impl Conns {
    /// Handles a RECVACK: stops retrying the message. For a command message (one with the `sync_once` flag), may also
    /// record the acknowledgment in the user's slot.
    pub(super) fn on_recv_ack(&mut self, ctx: &mut Router, id: ConnId, message_id: i64) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        let acked =
            conn.unacked.position(message_id).and_then(|index| conn.unacked.remove(index, &mut self.retries.bytes));
        match &acked {
            Some(delivery) => ctx.record_delivery_step(delivery, || conn.timeline_step(id, StepKind::RecvAcked)),
            None => {
                ctx.record_step(|| TimelineStep { message_id, ..conn.timeline_step(id, StepKind::RecvAcked) });
                return self.on_unmatched_ack(ctx, id);
            }
        }
        // A command message counts as acknowledged only once a master device of the user (level 1) has received it
        // (semantics 5.8).
        let Some(delivery) = acked.filter(|d| d.record().is_some_and(|r| r.flags.sync_once()) && conn.level == 1)
        else {
            return;
        };
        let channel = ChannelKey { id: Text::from(base_id(&delivery.channel.id)), kind: delivery.channel.kind };
        let up_to = alloc::vec![(channel, delivery.seq())];
        let command = Box::new(Command::User(UserCommand::AckCommands {
            uid: conn.uid.clone(),
            up_to,
            clear_unacked: false,
            device: None,
        }));
        let leader = ctx.leader_for_key(&conn.uid);
        // Call ID 0 means that no caller waits for the result. If the proposal fails, the client gets the command
        // message again the next time it fetches its command messages.
        ctx.send_to_leader(
            leader,
            ShardRequest::Propose { reply_to: ctx.local_address(0), slot: leader.slot, command },
        );
    }

    /// Resends up to one batch of RECVs that were not acknowledged in time.
    ///
    /// Returns the amount of work done, which counts toward the budget of the current event loop iteration. This is the
    /// `delivery_events` of the resent RECVs, but at least 1 per connection checked.
    pub fn on_retry_timer(&mut self, ctx: &mut Router) -> usize {
        ctx.arm(ConnTimer::RecvRetry, &mut self.retries.timer, Instant::NEVER);
        let mut handled = 0;
        while let Some((_, id)) = self.retries.queue.first().copied().filter(|(due, _)| *due <= ctx.now.mono) {
            if handled >= ctx.config.page_sizes.drain as usize {
                ctx.run_queue.push_back(ConnRun::RecvRetry);
                return handled;
            }
            self.retries.queue.pop_first();
            handled += self.resend_due(ctx, id).max(1);
            // The entry may also have been scheduled to retry a failed catch-up read.
            self.catch_up(ctx, id);
        }
        let next = self.retries.queue.first().map_or(Instant::NEVER, |(due, _)| *due);
        ctx.arm(ConnTimer::RecvRetry, &mut self.retries.timer, next);
        handled
    }

    /// Resends the due RECVs of one connection and returns the sum of their [`delivery_events`]. Each call resends a
    /// limited number of bytes, so that the retries alone do not make the connection lag.
    fn resend_due(&mut self, ctx: &mut Router, id: ConnId) -> usize {
        let now = ctx.now.mono;
        let mut count = 0;
        let mut bytes = 0;
        while let Some(conn) = self.map.get_mut(&id) {
            // One large RECV can make a connection lag briefly although its client is reading. Postpone the retries by
            // a full interval only if the client has stopped reading.
            if conn.lagging && !conn.lag.as_ref().is_some_and(|lag| lag.is_client_reading(now)) {
                conn.unacked.postpone(now);
            }
            if !conn.lagging
                && bytes <= ctx.config.outbound_lagging / 8
                && !conn.lag.as_ref().is_some_and(|lag| lag.is_awaiting_page())
                && let Some(delivery) = conn.unacked.poll_due(ctx, &self.deleted_ids, &mut self.retries.bytes)
            {
                count += delivery_events(&delivery);
                bytes += delivery.size() as usize;
                self.write_recv(ctx, id, &delivery, true);
                continue;
            }
            let next = conn.unacked.next_due();
            cover!(ctx, "RECV retry waited for a brief lag", conn.lagging && next <= now);
            conn.unacked.scheduled = next != Instant::NEVER;
            if conn.unacked.scheduled {
                self.retries
                    .queue
                    // If some RECVs are due but could not be resent now, check again after a short delay.
                    .insert((if next <= now { now + limits::RECV_RETRY_BATCH_INTERVAL } else { next }, id));
            }
            break;
        }
        count
    }
}
