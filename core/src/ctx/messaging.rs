//! Sends shard messages to local shards (in this process) and remote shards, and implements credit-based flow control
//! for work messages.

use super::{Ctx, RunKey};
use crate::config::ShardConfig;
use crate::ids::ShardAddr;
use crate::ids::{NodeId, ShardId};
use crate::limits;
use crate::mutants::Mutant;
use crate::output::Output;
use crate::shard_msg::{Notification, SendEvent, SendOutcome, ShardMsg, ShardRequest, ShardResponse, Work, WorkClass};
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::ReasonCode;

/// Flow control state for one class of work, exchanged with one shard.
#[derive(Clone, Debug, Default)]
pub(super) struct CreditWindow {
    /// Number of work items that may still be sent. Work that does not wait for credit, such as responses to API calls,
    /// can make it negative. Such work therefore still counts toward the in-flight limit.
    credit: isize,
    /// Credit for finished work that has not been returned to the other shard yet.
    to_return: u32,
    /// Number of unfinished work items that a remote shard sent over the current link.
    remote_in_flight: u32,
    /// State machines that wait for credit.
    waiting: VecDeque<RunKey>,
}

/// The credit windows of every reachable shard, indexed by work class.
pub(super) type CreditWindows = Vec<(ShardAddr, [CreditWindow; WorkClass::ALL.len()])>;

impl Ctx {
    /// Returns whether `shard` is in this process. Messages to a local shard are never lost, and a sender may wait for
    /// its credit.
    pub const fn is_local(&self, shard: ShardAddr) -> bool {
        self.me.is_same_process(shard)
    }

    /// Returns whether `shard` is local or its process is linked to this one.
    pub fn is_reachable(&self, shard: ShardAddr) -> bool {
        self.credit_index(shard).is_some()
    }

    /// Returns the shards of this process, including this one.
    pub fn local_shards(&self) -> impl Iterator<Item = ShardAddr> + use<> {
        let me = self.me;
        (0..self.config.shards).map(move |shard| me.with_shard(ShardId(shard)))
    }

    /// Returns all reachable shards, local ones first.
    pub fn all_shards(&self) -> Vec<ShardAddr> {
        self.credit_windows.iter().map(|(shard, _)| *shard).collect()
    }

    /// Makes `shards` reachable, with full credit.
    pub fn open_credit_windows(&mut self, shards: impl Iterator<Item = ShardAddr>) {
        let full = WorkClass::ALL
            .map(|class| CreditWindow { credit: full_credit(&self.config, class), ..CreditWindow::default() });
        self.credit_windows.extend(shards.map(|shard| (shard, full.clone())));
    }

    /// Returns the address of one shard of the process linked at `node`, or `None` if there is no such link.
    pub fn linked_process(&self, node: NodeId) -> Option<ShardAddr> {
        self.credit_windows.iter().map(|(shard, _)| *shard).find(|shard| shard.node() == node && !self.is_local(*shard))
    }

    /// Drops the link state and the credit windows of `process` after its link went down.
    pub fn close_credit_windows(&mut self, process: ShardAddr) {
        self.shard_links.on_link_down(process.node());
        if self.has_mutant(Mutant::CreditLeakOnReconnect) {
            let mut process_windows = self
                .credit_windows
                .iter()
                .filter(|(shard, _)| shard.is_same_process(process))
                .flat_map(|(_, by_class)| by_class.iter().zip(WorkClass::ALL));
            if process_windows.any(|(window, class)| window.credit < full_credit(&self.config, class)) {
                return;
            }
        }
        self.credit_windows.retain(|(shard, _)| !shard.is_same_process(process));
    }

    fn credit_index(&self, shard: ShardAddr) -> Option<usize> {
        if self.is_local(shard) {
            return (shard.id().0 < self.config.shards).then_some(usize::from(shard.id().0));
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

    /// Returns the number of work items that may be sent to `to` now.
    ///
    /// Remote work also has a byte limit. When that limit is reached, the result is 0 until more credit is returned.
    pub fn credit(&self, to: ShardAddr, class: WorkClass) -> usize {
        if !self.is_local(to) && self.shard_links.is_work_credit_exhausted(to, class) {
            return 0;
        }
        self.credit_index(to)
            .map_or(0, |index| usize::try_from(self.credit_windows[index].1[class as usize].credit).unwrap_or(0))
    }

    /// Schedules `key` to run when the local shard `to` returns credit.
    pub fn wait_for_credit(&mut self, to: ShardAddr, class: WorkClass, key: RunKey) {
        self.counters.shard_msgs_credit_waits += 1;
        debug_assert!(self.is_local(to), "cannot wait for remote credit; reject the work instead");
        if let Some(window) = self.credit_window(to, class) {
            window.waiting.push_back(key);
        }
    }

    /// Sends work and consumes one credit. The caller has checked `has_credit`.
    pub fn send_work(&mut self, to: ShardAddr, work: Work) {
        if let Some(window) = self.credit_window(to, work.class()) {
            window.credit -= 1;
        }
        self.send_msg(to, ShardMsg::Work(work));
    }

    /// Sends a request to a specific shard, regardless of the slots that it leads. The request is not tracked or
    /// retried, so the response from a remote shard may never arrive.
    pub fn send_request(&mut self, to: ShardAddr, request: ShardRequest) {
        self.send_msg(to, ShardMsg::Request(request));
    }

    /// Sends a response to the sender of a request or work item.
    pub fn respond(&mut self, to: ShardAddr, response: ShardResponse) {
        match to.request_id() {
            Some(number) => self.finish_request(number, Ok(response)),
            None => self.send_msg(to, ShardMsg::Response(response)),
        }
    }

    /// Sends a notification, which has no response.
    pub fn notify(&mut self, to: ShardAddr, notification: Notification) {
        self.send_msg(to, ShardMsg::Notification(notification));
    }

    pub(super) fn send_msg(&mut self, to: ShardAddr, mut msg: ShardMsg) {
        if self.config.shard_msg_encode_every > 0 && self.is_local(to) {
            self.sample_codec_round_trip(&mut msg);
        }
        if to == self.me {
            self.loopback.push_back(msg);
        } else if self.is_local(to) && to.id().0 < self.config.shards {
            self.counters.shard_msgs_out += 1;
            self.push_output(Output::ShardMsg { to: to.id(), msg });
        } else {
            self.send_remote(to, msg);
        }
    }

    /// Returns the named in-flight counters of the run queue, the store and the credit windows.
    pub fn in_flight(&self) -> [(&'static str, usize); 9] {
        let windows = || self.credit_windows.iter().flat_map(|(_, by_class)| by_class.iter().zip(WorkClass::ALL));
        let used_credit = |(window, class): (&CreditWindow, WorkClass)| {
            (full_credit(&self.config, class) - window.credit).unsigned_abs()
        };
        [
            ("run queue and loopback entries", self.run_queue.len() + self.loopback.len()),
            ("bytes waiting for an append", self.ready_bytes),
            ("bytes being written to disk", self.writing_bytes),
            ("loads", self.loads_in_flight + self.load_waiters.len()),
            ("credit held by unfinished work", windows().map(used_credit).sum()),
            ("credit to return", windows().map(|(window, _)| window.to_return as usize).sum()),
            ("work items from other nodes", windows().map(|(window, _)| window.remote_in_flight as usize).sum()),
            ("bytes buffered in shard links", self.shard_links.buffered_bytes()),
            ("state machines waiting for credit", windows().map(|(window, _)| window.waiting.len()).sum()),
        ]
    }

    /// Records the arrival of a work item from a remote shard.
    pub(super) fn hold_remote_credit(&mut self, from: ShardAddr, class: WorkClass) {
        if let Some(window) = self.credit_window(from, class) {
            window.remote_in_flight += 1;
        }
    }

    /// Marks a work item from `from` as finished, so that its credit is returned.
    ///
    /// Remote credit is valid only for the link on which the work arrived. A state machine that holds remote work must
    /// therefore discard that credit in `on_link_down`. A link never gets back more credit than the work that arrived
    /// on it.
    pub fn finish_work(&mut self, from: ShardAddr, class: WorkClass) {
        let remote_count = u32::from(!self.is_local(from));
        if let Some(window) = self.credit_window(from, class).filter(|window| window.remote_in_flight >= remote_count) {
            window.remote_in_flight -= remote_count;
            window.to_return += 1;
        }
    }

    /// Adds the credit that `from` has returned and wakes the state machines that wait for it.
    pub fn on_credit(&mut self, from: ShardAddr, class: WorkClass, count: u32) {
        let Some(index) = self.credit_index(from) else { return };
        let window = &mut self.credit_windows[index].1[class as usize];
        window.credit += count as isize;
        for key in window.waiting.drain(..) {
            self.run_queue.push_back(key);
        }
        if class == WorkClass::Route && !self.is_local(from) {
            self.on_forward_credit(from);
        }
    }

    /// Returns the credit for work that this shard sent to itself. The result is `true` if a state machine is ready to
    /// run.
    pub fn flush_credit_self(&mut self) -> bool {
        let me = self.me;
        for class in WorkClass::ALL {
            let count = core::mem::take(&mut self.credit_windows[usize::from(me.id().0)].1[class as usize].to_return);
            if count > 0 {
                self.on_credit(me, class, count);
            }
        }
        !self.run_queue.is_empty()
    }

    /// Returns credit to the other shards.
    ///
    /// Remote credit is normally added to a frame that is sent anyway. It gets its own frame when it reaches a quarter
    /// of the window or has waited for `SHARD_LINK_CREDIT_DELAY`.
    pub fn flush_credit_out(&mut self) {
        let deadline = core::mem::replace(&mut self.credit_flush_at, Instant::NEVER);
        for i in 0..self.credit_windows.len() {
            let to = self.credit_windows[i].0;
            if to == self.me {
                continue;
            }
            for class in WorkClass::ALL {
                let count = self.credit_windows[i].1[class as usize].to_return;
                if count == 0 {
                    continue;
                }
                let over_threshold = || count as isize >= full_credit(&self.config, class) / 4;
                if self.is_local(to)
                    || deadline <= self.now.mono
                    || over_threshold()
                    || self.shard_links.has_frame_for(to, self.now.mono)
                {
                    self.credit_windows[i].1[class as usize].to_return = 0;
                    self.send_msg(to, ShardMsg::Credit { class, count });
                } else {
                    self.credit_flush_at = deadline.min(self.now.mono + limits::SHARD_LINK_CREDIT_DELAY);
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

/// Completes a SEND that is not stored. The ack has seq 0 and the message ID that was assigned to the SEND.
pub(crate) fn ack_unstored(ctx: &mut Ctx, event: &SendEvent, reason: ReasonCode) {
    let accepted = SendOutcome::Accepted { message_id: event.message_id, seq: 0 };
    ctx.finish_send(event, if reason == ReasonCode::SUCCESS { accepted } else { SendOutcome::Refused(reason) });
}
