//! Sends shard messages to local shards (in this process) and remote shards, and implements credit-based flow control.
//!
//! Only *work* messages need credit. Each of them carries one *work item*, such as a login or a SEND, to its next
//! processing stage. A shard has a separate *credit window* for each reachable shard and each [`WorkClass`]. Sending a
//! work item consumes one credit. The target shard gives the credit back when it has finished the item. A large
//! delivery consumes several credits (see [`Router::credit_cost`]).

use super::limits;
use super::{CreditRun, Router};
use crate::clock::ClockMsg;
use crate::config::ShardConfig;
use crate::ctx::RunKey;
use crate::ids::NodeId;
use crate::ids::ShardAddr;
use crate::output::Output;
use crate::pools::Queue;
use crate::shard_msg::{
    Delivery, MsgRun, Notification, Push, SendEvent, SendOutcome, ShardMsg, ShardRequest, ShardResponse, Work,
    WorkClass,
};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::ReasonCode;

/// Flow control state for one class of work, exchanged with one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct CreditWindow {
    /// Number of credits that may still be consumed.
    ///
    /// The value can be negative, because some work is sent without waiting for credit. For example, buffered SENDs are
    /// resent to a local shard without a credit check (see `forwards.rs`). The target shard must give back the excess
    /// before credit is available again.
    credit: isize,
    /// Credit that this shard must still give back to the other shard, for the finished work items from that shard.
    to_return: u32,
    /// Credit of the unfinished work items that a remote shard sent over the current link.
    remote_in_flight: u32,
    /// The state machines of this shard (such as connections and channels) that wait for credit, oldest first. They
    /// stay here until they run with credit, so their order does not depend on when the credit returns.
    waiting: VecDeque<RunKey>,
    /// The number of this window's [`CreditRun`] keys in the run queue.
    queued_runs: usize,
}

/// The credit windows of every reachable shard, indexed by work class.
pub(super) type CreditWindows = Vec<(ShardAddr, [CreditWindow; WorkClass::ALL.len()])>;

impl Router {
    /// Returns whether `shard` is local or its process is linked to this one.
    pub fn is_reachable(&self, shard: ShardAddr) -> bool {
        self.credit_index(shard).is_some()
    }

    /// Returns all reachable shards, local ones first.
    pub fn all_shards(&self) -> Vec<ShardAddr> {
        self.credit_windows.iter().map(|(shard, _)| *shard).collect()
    }

    /// Makes `shards` reachable, with full credit.
    pub(super) fn open_credit_windows(&mut self, shards: impl Iterator<Item = ShardAddr>) {
        let full = WorkClass::ALL
            .map(|class| CreditWindow { credit: full_credit(&self.ctx.config, class), ..CreditWindow::default() });
        self.credit_windows.extend(shards.map(|shard| (shard, full.clone())));
    }

    /// Returns the address of one shard of the process that runs on the remote `node`, or `None` if there is no link to
    /// that node.
    pub fn linked_process(&self, node: NodeId) -> Option<ShardAddr> {
        self.credit_windows
            .iter()
            .map(|(shard, _)| *shard)
            .find(|shard| shard.node() == node && !self.ctx.is_local(*shard))
    }

    /// Drops the link state and the credit windows of `process` after its link went down.
    pub(super) fn close_credit_windows(&mut self, process: ShardAddr) {
        self.shard_links.on_link_down(process.node());
        self.credit_windows.retain(|(shard, _)| !shard.is_same_process(process));
    }

    fn credit_index(&self, shard: ShardAddr) -> Option<usize> {
        if self.ctx.is_local(shard) {
            return (shard.id().0 < self.ctx.config.shards).then_some(usize::from(shard.id().0));
        }
        self.credit_windows.iter().position(|(addr, _)| *addr == shard)
    }

    fn credit_window(&mut self, shard: ShardAddr, class: WorkClass) -> Option<&mut CreditWindow> {
        self.credit_index(shard).map(|index| &mut self.credit_windows[index].1[class as usize])
    }

    /// Returns whether work of this class may be sent to `to` now.
    pub fn has_credit(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.credit(to, class) > 0
    }

    /// Returns the number of credits that work for `to` may consume now.
    ///
    /// For a remote shard, the result is also 0 while the link's queue is at its byte limit for this class of work.
    /// That lasts until the link has sent some of the queued work.
    pub fn credit(&self, to: ShardAddr, class: WorkClass) -> usize {
        if !self.ctx.is_local(to) && self.shard_links.is_work_credit_exhausted(to, class) {
            return 0;
        }
        usize::try_from(self.credit_balance(to, class)).unwrap_or(0)
    }

    /// Returns the unused credit for `to`. It is negative if the work in flight exceeds the credit.
    pub fn credit_balance(&self, to: ShardAddr, class: WorkClass) -> isize {
        self.credit_index(to).map_or(0, |index| self.credit_windows[index].1[class as usize].credit)
    }

    /// Returns whether the work in flight to `to` uses less than twice the full credit.
    pub fn may_exceed_credit(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.credit_balance(to, class) > -full_credit(&self.ctx.config, class)
    }

    /// Schedules `key` to run when the local shard `to` has credit again, after the keys that already wait for it.
    pub fn wait_for_credit(&mut self, to: ShardAddr, class: WorkClass, key: impl Into<RunKey>) {
        self.ctx.counters.router.shard_msgs_credit_waits += 1;
        debug_assert!(self.ctx.is_local(to), "cannot wait for remote credit; reject the work instead");
        if let Some(window) = self.credit_window(to, class) {
            window.waiting.push_back(key.into());
        }
    }

    /// Returns the number of credits that `work` consumes. The sender and the target compute the same number.
    ///
    /// The target encrypts and encodes a delivery as soon as it arrives. A delivery therefore consumes credit in
    /// proportion to its size, which limits the bytes that the target can get between two of its turns.
    pub fn credit_cost(&self, work: &Work) -> u32 {
        match work {
            Work::Deliver { delivery, .. } => self.delivery_cost(delivery),
            Work::Push(push) => self.push_credit_cost(push),
            _ => 1,
        }
    }

    /// Returns the total [`Self::credit_cost`] of a valid run of work items.
    pub fn run_cost(&self, run: &MsgRun) -> u32 {
        if let MsgRun::Pushes(pushes) = run {
            return pushes.iter().map(|push| self.push_credit_cost(push)).fold(0, u32::saturating_add);
        }
        let MsgRun::Deliveries { bodies, targets } = run else { return run.item_count() as u32 };
        targets.iter().map(|target| self.delivery_cost(&bodies[target.body])).fold(0, u32::saturating_add)
    }

    /// Returns the [`Self::credit_cost`] of one delivery.
    pub fn delivery_cost(&self, delivery: &Delivery) -> u32 {
        1 + (u64::from(delivery.size()) * self.config.shard_msg_credit as u64 / limits::DELIVERY_WINDOW_BYTES) as u32
    }

    /// Returns the [`Self::credit_cost`] of a push. All members of a large list may be online, so each page of them
    /// costs a credit. This limits the deliveries that wait at the target.
    pub fn push_credit_cost(&self, push: &Push) -> u32 {
        let shared = push.recipients.iter().filter(|entry| entry.uids.id().is_some());
        let pages = shared.map(|entry| entry.uids.len()).sum::<usize>() / self.config.page_sizes.members as usize;
        u32::try_from(1 + pages).unwrap_or(u32::MAX)
    }

    /// Sends work and consumes its credit. Does not check `has_credit`: without credit, the work is still sent and the
    /// credit becomes negative.
    pub fn send_work(&mut self, to: ShardAddr, work: Work) {
        cover!(self.ctx, "work sent without credit", self.ctx.is_local(to) && !self.has_credit(to, work.class()));
        let cost = self.credit_cost(&work);
        self.consume_credit(to, work.class(), cost);
        self.send_msg(to, ShardMsg::Work(work));
    }

    /// Consumes `cost` credits for work that the caller passes to `to`.
    pub fn consume_credit(&mut self, to: ShardAddr, class: WorkClass, cost: u32) {
        if let Some(window) = self.credit_window(to, class) {
            window.credit -= cost as isize;
            if class == WorkClass::Push {
                let credit = window.credit;
                let in_flight = (full_credit(&self.config, WorkClass::Push) - credit).unsigned_abs();
                self.record_queue(Queue::Pushes, in_flight, None);
            }
        }
    }

    /// Sends a request to a specific shard, regardless of which slots that shard leads. The request is not tracked or
    /// retried, so the response from a remote shard may never arrive.
    pub fn send_request(&mut self, to: ShardAddr, request: ShardRequest) {
        self.send_msg(to, ShardMsg::Request(request));
    }

    /// Sends a response to the sender of a request or work item.
    pub fn respond(&mut self, to: ShardAddr, response: ShardResponse) {
        match to.request_id() {
            // The address stands for a leader request that this shard accepted (see `inbound_requests.rs`).
            Some(number) => self.finish_request(number, Ok(response)),
            None => self.send_msg(to, ShardMsg::Response(response)),
        }
    }

    /// Sends a notification, which has no response.
    pub fn notify(&mut self, to: ShardAddr, notification: Notification) {
        self.send_msg(to, ShardMsg::Notification(notification));
    }

    /// Sends a message about clocks to the shard `to`.
    pub fn send_clock_msg(&mut self, to: ShardAddr, msg: ClockMsg) {
        self.notify(to, Notification::Clock(Box::new(msg)));
    }

    /// Sends `msg` to this shard itself, to another local shard or to a remote shard. Does not consume credit.
    pub(super) fn send_msg(&mut self, to: ShardAddr, mut msg: ShardMsg) {
        if self.ctx.config.shard_msg_encode_every > 0 && self.ctx.is_local(to) {
            self.sample_codec_round_trip(&mut msg);
        }
        if to == self.ctx.me() {
            self.loopback.push_back(msg);
        } else if self.ctx.is_local(to) && to.id().0 < self.ctx.config.shards {
            self.ctx.counters.router.shard_msgs_out += 1;
            self.ctx.push_output(Output::ShardMsg { to: to.id(), msg });
        } else {
            self.send_remote(to, msg);
        }
    }

    /// Returns the in-flight counters of the credit windows as (description, value), for leak detection.
    pub(super) fn credit_in_flight(&self) -> [(&'static str, usize); 5] {
        let windows = || self.credit_windows.iter().flat_map(|(_, by_class)| by_class.iter().zip(WorkClass::ALL));
        let used_credit = |(window, class): (&CreditWindow, WorkClass)| {
            (full_credit(&self.ctx.config, class) - window.credit).unsigned_abs()
        };
        [
            ("credit held by unfinished work", windows().map(used_credit).sum()),
            ("credit to return", windows().map(|(window, _)| window.to_return as usize).sum()),
            ("work items from other nodes", windows().map(|(window, _)| window.remote_in_flight as usize).sum()),
            ("bytes buffered in shard links", self.shard_links.buffered_bytes()),
            ("state machines waiting for credit", windows().map(|(window, _)| window.waiting.len()).sum()),
        ]
    }

    /// Counts the work items in a message from a remote shard as unfinished. Returns `false` if the shard has exceeded
    /// its credit by so much that one message could not return it.
    pub(super) fn count_remote_work(&mut self, from: ShardAddr, msg: &ShardMsg) -> bool {
        let cost = match msg {
            ShardMsg::Work(work) => self.credit_cost(work),
            ShardMsg::Run(run) => self.run_cost(run),
            _ => return true,
        };
        let Some(class) = msg.work_class() else { return true };
        let Some(window) = self.credit_window(from, class) else { return true };
        let used = cost.saturating_add(window.remote_in_flight + window.to_return);
        let is_within_limit = used as usize <= limits::SHARD_MSG_CREDIT_RETURN_MAX;
        if is_within_limit {
            window.remote_in_flight += cost;
        }
        is_within_limit
    }

    /// Marks a work item from `from` as finished, so that its credit is given back.
    ///
    /// Credit from a remote shard is valid only for the link on which the work arrived. If that link has gone down
    /// since, the caller must not call this function. As a safeguard, the call is ignored if the current link has no
    /// unfinished work.
    pub fn finish_work(&mut self, from: ShardAddr, class: WorkClass) {
        self.finish_work_with_cost(from, class, 1);
    }

    /// Like [`Self::finish_work`], for a work item whose [`Self::credit_cost`] is `cost`.
    pub fn finish_work_with_cost(&mut self, from: ShardAddr, class: WorkClass, cost: u32) {
        let remote_count = if self.ctx.is_local(from) { 0 } else { cost };
        if let Some(window) = self.credit_window(from, class).filter(|window| window.remote_in_flight >= remote_count) {
            window.remote_in_flight -= remote_count;
            window.to_return += cost;
        }
    }

    /// Adds the credit that `from` has given back, and wakes the state machines that wait for it.
    pub fn on_credit(&mut self, from: ShardAddr, class: WorkClass, count: u32) {
        let Some(index) = self.credit_index(from) else { return };
        let window = &mut self.credit_windows[index].1[class as usize];
        window.credit += count as isize;
        while window.queued_runs < window.waiting.len() {
            window.queued_runs += 1;
            self.ctx.run_queue.push_back(CreditRun { shard: from.id(), class });
        }
        if class == WorkClass::Route && !self.ctx.is_local(from) {
            self.on_forward_credit(from);
        }
    }

    /// Removes the state machine that has waited longest for the credit of `key`. Returns `None` if there is none, or
    /// if the credit is used up again. More credit will then return.
    pub fn take_credit_waiter(&mut self, key: CreditRun) -> Option<RunKey> {
        let window = self.credit_window(self.ctx.me().with_shard(key.shard), key.class)?;
        window.queued_runs -= 1;
        if window.credit > 0 { window.waiting.pop_front() } else { None }
    }

    /// Gives back the credit for work that this shard sent to itself. Returns `true` if the run queue then has a key
    /// that can run.
    pub fn return_credit_to_self(&mut self) -> bool {
        let me = self.ctx.me();
        for class in WorkClass::ALL {
            let count = core::mem::take(&mut self.credit_windows[usize::from(me.id().0)].1[class as usize].to_return);
            if count > 0 {
                self.on_credit(me, class, count);
            }
        }
        self.ctx.run_queue.has_runnable_key()
    }

    /// Gives the credit for finished work back to the other shards.
    ///
    /// A local shard gets its credit immediately. Credit for a remote shard is normally added to the next frame that
    /// carries other messages to that shard. The credit is sent in a frame of its own once it amounts to a quarter of
    /// the full credit, or after `SHARD_LINK_CREDIT_DELAY`.
    pub fn return_credit_to_others(&mut self) {
        let deadline = core::mem::replace(&mut self.credit_flush_at, Instant::NEVER);
        for i in 0..self.credit_windows.len() {
            let to = self.credit_windows[i].0;
            if to == self.ctx.me() {
                continue;
            }
            for class in WorkClass::ALL {
                let count = self.credit_windows[i].1[class as usize].to_return;
                if count == 0 {
                    continue;
                }
                let over_threshold = || count as isize >= full_credit(&self.ctx.config, class) / 4;
                if self.ctx.is_local(to)
                    || deadline <= self.ctx.now.mono
                    || over_threshold()
                    || self.shard_links.has_frame_for(to, self.ctx.now.mono)
                {
                    self.credit_windows[i].1[class as usize].to_return = 0;
                    self.send_msg(to, ShardMsg::Credit { class, count });
                } else {
                    self.credit_flush_at = deadline.min(self.ctx.now.mono + limits::SHARD_LINK_CREDIT_DELAY);
                }
            }
        }
    }
}

/// Returns the maximum number of work items of `class` that may be in flight to one shard.
fn full_credit(config: &ShardConfig, class: WorkClass) -> isize {
    let credit_max = if class == WorkClass::Push { limits::PUSHES_MAX } else { usize::MAX };
    config.shard_msg_credit.min(credit_max) as isize
}

/// Reports the outcome of a SEND without storing its message.
///
/// If `reason` is `SUCCESS`, the SEND is accepted as a transient message, with its assigned message ID and seq 0. Any
/// other `reason` rejects the SEND.
pub(crate) fn ack_unstored(ctx: &mut Router, event: &SendEvent, reason: ReasonCode) {
    let accepted = SendOutcome::Accepted { message_id: event.message_id, seq: 0 };
    ctx.finish_send(event, if reason == ReasonCode::SUCCESS { accepted } else { SendOutcome::Refused(reason) });
}
