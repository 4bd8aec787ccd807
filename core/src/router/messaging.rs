//! Sends shard messages to local shards (in this process) and remote shards, and implements credit-based flow control.
//!
//! Only *work* messages need credit. Each of them carries one *work item*, such as a login or a SEND, to its next
//! processing stage. A shard has a separate *credit window* for each reachable shard and each [`WorkClass`]. Sending a
//! work item consumes one credit. The target shard gives the credit back when it has finished the item. A large
//! delivery consumes several credits (see [`Router::credit_cost`]).
//!
//! A state machine without credit waits in the window's queue. While that queue has waiters, only the one that is being
//! served has credit, so no newcomer can take it.

use super::limits;
use super::{CreditRun, Router};
use crate::clock::ClockMsg;
use crate::config::ShardConfig;
use crate::ctx::{RunKey, WaitQueue};
use crate::ids::NodeId;
use crate::ids::ShardAddr;
use crate::instrument::{Resource, WaitEvent};
use crate::output::Output;
use crate::pools::Queue;
use crate::shard_msg::{
    Delivery, MsgRun, Notification, Push, SendEvent, SendOutcome, ShardMsg, ShardRequest, ShardResponse, Work,
    WorkClass,
};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use wukong_proto::ReasonCode;

/// Flow control state for one class of work, exchanged with one shard.
#[derive(Clone, Debug)]
pub(super) struct CreditWindow {
    /// Number of credits that may still be consumed.
    ///
    /// The value can be negative, because some work is sent without waiting for credit, such as a push to several busy
    /// shards. The target shard must give back the excess before credit is available again.
    credit: isize,
    /// Credit that this shard must still give back to the other shard, for the finished work items from that shard.
    to_return: u32,
    /// Credit of the unfinished work items that a remote shard sent over the current link.
    remote_in_flight: u32,
    /// The state machines of this shard, such as connections and channels, that wait for credit.
    waiting: WaitQueue,
    /// Whether this window's [`CreditRun`] is in the run queue.
    is_scheduled: bool,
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
        let open = |shard, class| CreditWindow {
            credit: full_credit(&self.ctx.config, class),
            to_return: 0,
            remote_in_flight: 0,
            waiting: WaitQueue::new(Resource::Credit(shard, class)),
            is_scheduled: false,
        };
        self.credit_windows.extend(shards.map(|shard| (shard, WorkClass::ALL.map(|class| open(shard, class)))));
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
        for (shard, _) in self.credit_windows.extract_if(.., |(shard, _)| shard.is_same_process(process)) {
            for class in WorkClass::ALL {
                self.ctx.instruments.report_wait(Resource::Credit(shard, class), WaitEvent::Close);
            }
        }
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

    /// Returns the number of credits that work for `to` may consume now. It is 0 while other state machines wait for
    /// them.
    ///
    /// For a remote shard, the result is also 0 while the link's queue is at its byte limit for this class of work.
    /// That lasts until the link has sent some of the queued work.
    pub fn credit(&self, to: ShardAddr, class: WorkClass) -> usize {
        if !self.ctx.is_local(to) && self.shard_links.is_work_credit_exhausted(to, class) {
            return 0;
        }
        let Some(index) = self.credit_index(to) else { return 0 };
        let window = &self.credit_windows[index].1[class as usize];
        let is_reserved = !window.waiting.is_empty() && !self.is_serving(to, class);
        if is_reserved { 0 } else { usize::try_from(window.credit).unwrap_or(0) }
    }

    /// Returns whether the running state machine has waited for this credit, and is now being served.
    pub fn is_serving(&self, to: ShardAddr, class: WorkClass) -> bool {
        self.serving == Some(CreditRun { shard: to, class })
    }

    /// Returns the remote shard for whose push credit the running state machine has waited, if any.
    pub fn served_remote_push_target(&self) -> Option<ShardAddr> {
        let serving = self.serving.filter(|run| run.class == WorkClass::Push)?;
        (!self.ctx.is_local(serving.shard)).then_some(serving.shard)
    }

    /// Returns whether the pushes in flight to `to` use less than twice the full credit, and fit the link's overdraft.
    pub fn may_exceed_push_credit(&self, to: ShardAddr) -> bool {
        let full = full_credit(&self.ctx.config, WorkClass::Push);
        self.push_window(to).is_some_and(|window| window.credit > -full)
            && (self.ctx.is_local(to) || !self.shard_links.is_work_overdraft_exhausted(to, WorkClass::Push))
    }

    fn push_window(&self, to: ShardAddr) -> Option<&CreditWindow> {
        self.credit_index(to).map(|index| &self.credit_windows[index].1[WorkClass::Push as usize])
    }

    /// Returns the shard for whose credit a push to the local `shards` must wait, or `None` if it may be sent now.
    ///
    /// Two busy shards may never have credit at the same time. A push therefore waits for the one with the least
    /// credit. While it uses the credit for which it has waited, it may exceed the credit of the others, unless their
    /// waiters are older.
    pub fn blocking_push_target(&self, shards: impl Iterator<Item = ShardAddr> + Clone) -> Option<ShardAddr> {
        let has_credit = |shard| self.has_credit(shard, WorkClass::Push);
        let served = self.serving.filter(|run| run.class == WorkClass::Push && has_credit(run.shard));
        let is_served = served.is_some_and(|run| shards.clone().any(|shard| shard == run.shard));
        let oldest_waiter = |shard| self.push_window(shard)?.waiting.oldest_number();
        let may_exceed = |shard| {
            is_served
                && oldest_waiter(shard).is_none_or(|number| self.serving_number < number)
                && self.may_exceed_push_credit(shard)
        };
        let blocking = shards.filter(|shard| !has_credit(*shard) && !may_exceed(*shard));
        blocking.min_by_key(|shard| self.push_window(*shard).map_or(0, |window| window.credit))
    }

    /// Runs `key` when `to` has credit again, after the keys that already wait for it. A key that already waits keeps
    /// its place. The key does not run if the link to `to` goes down first.
    pub fn wait_for_credit(&mut self, to: ShardAddr, class: WorkClass, key: impl Into<RunKey>) {
        let Some(index) = self.credit_index(to) else { return };
        let is_new = self.credit_windows[index].1[class as usize].waiting.push(&mut self.ctx, key.into());
        self.ctx.counters.router.shard_msgs_credit_waits += u64::from(is_new);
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

    /// Like [`Self::send_work`], for a waiter that was served earlier and could not send then.
    pub fn send_reserved_work(&mut self, to: ShardAddr, work: Work) {
        // A waiter that is being served again also uses that turn.
        if self.has_credit(to, work.class()) {
            return self.send_work(to, work);
        }
        let cost = self.credit_cost(&work);
        self.deduct_credit(to, work.class(), cost);
        self.send_msg(to, ShardMsg::Work(work));
    }

    /// Consumes `cost` credits for work that the caller passes to `to`.
    pub fn consume_credit(&mut self, to: ShardAddr, class: WorkClass, cost: u32) {
        if self.ctx.instruments.is_enabled() {
            let event = if self.has_credit(to, class) { WaitEvent::Use } else { WaitEvent::Overdraft };
            self.ctx.instruments.report_wait(Resource::Credit(to, class), event);
        }
        self.deduct_credit(to, class, cost);
    }

    fn deduct_credit(&mut self, to: ShardAddr, class: WorkClass, cost: u32) {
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

    /// Adds the credit that `from` has given back, and schedules the state machines that wait for it.
    pub fn on_credit(&mut self, from: ShardAddr, class: WorkClass, count: u32) {
        let Some(window) = self.credit_window(from, class) else { return };
        window.credit += count as isize;
        if !window.waiting.is_empty() && !core::mem::replace(&mut window.is_scheduled, true) {
            self.ctx.run_queue.push_back(CreditRun { shard: from, class });
        }
    }

    /// Makes the credit of `key` available to its waiters until [`Self::finish_serving`], and returns their number.
    pub fn start_serving(&mut self, key: CreditRun) -> usize {
        self.serving = Some(key);
        let Some(window) = self.credit_window(key.shard, key.class) else { return 0 };
        window.is_scheduled = false;
        window.waiting.len()
    }

    /// Removes the state machine that has waited longest for the credit of `key`. Returns `None` if there is none, or
    /// if the credit is used up again. More credit will then return.
    pub fn take_credit_waiter(&mut self, key: CreditRun) -> Option<RunKey> {
        let index = self.credit_index(key.shard).filter(|_| self.has_credit(key.shard, key.class))?;
        let waiting = &mut self.credit_windows[index].1[key.class as usize].waiting;
        self.serving_number = waiting.oldest_number()?;
        waiting.pop(&mut self.ctx)
    }

    /// Reserves the credit of `key` for its remaining waiters.
    pub fn finish_serving(&mut self, key: CreditRun) {
        self.serving = None;
        self.ctx.instruments.report_wait(Resource::Credit(key.shard, key.class), WaitEvent::Pause);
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
