//! Collects the SENDs, outcomes, pushes, push acks and deliveries for a remote shard in runs (see [`MsgRun`]).
//!
//! Runs change no guarantee, for these reasons:
//!
//! - **Order.** Only consecutive messages share a run, because a message of another kind closes it. A delivery barrier,
//!   a kick or a resignation therefore still follows all earlier messages.
//! - **Pushes** alternate with outcomes, so they collect in a second run, which the first may overtake. The receiver
//!   must tolerate that anyway, because any message overtakes a push that waits in its relay. A push overtakes nothing.
//! - **Loss.** Open runs end with their link, like its queue. The link down handlers retry their items.
//! - **Flow control.** An item consumes its credit before it joins a run, and a run has a limited size.
//! - **Latency.** No run stays open while the shard emits frames.

use super::Router;
use super::limits;
use crate::ids::ShardAddr;
use crate::shard_msg::{MsgRun, RunKind, ShardMsg, Work};

/// A run that can take more items.
#[derive(Clone, Debug)]
struct OpenRun {
    kind: RunKind,
    run: MsgRun,
    bytes: usize,
}

/// The open runs for one shard of a linked node.
#[derive(Clone, Debug)]
pub(super) struct LinkRuns {
    pub to: ShardAddr,
    /// The run of any kind except pushes. It is sent first.
    current: Option<OpenRun>,
    pushes: Option<OpenRun>,
}

impl LinkRuns {
    pub const fn new(to: ShardAddr) -> Self {
        Self { to, current: None, pushes: None }
    }

    pub const fn is_open(&self) -> bool {
        self.current.is_some() || self.pushes.is_some()
    }
}

impl Router {
    /// Sends `msg` to a shard of another node, in a run if it has a [`RunKind`].
    pub(super) fn send_remote(&mut self, to: ShardAddr, mut msg: ShardMsg) {
        if let ShardMsg::Work(Work::Push(push)) = &mut msg {
            self.omit_known_uids(to, push);
        }
        debug_assert!(msg.min_level() <= self.feature_level(), "message above the active feature level: {msg:?}");
        if let Some(link) = self.runs.iter().position(|runs| runs.to == to) {
            if let Some(kind) = RunKind::of(&msg) {
                return self.append_to_run(link, kind, msg);
            }
            self.close_link_runs(link);
            debug_assert!(!self.runs[link].is_open(), "a shard message overtakes a run");
        }
        self.trace_sent(to, &msg);
        self.send_on_link(to, msg);
    }

    fn append_to_run(&mut self, link: usize, kind: RunKind, msg: ShardMsg) {
        let to = self.runs[link].to;
        if kind != RunKind::Pushes {
            if let Some(other) = self.runs[link].current.take_if(|open| open.kind != kind) {
                self.send_run(to, other.run);
            }
            self.trace_sent(to, &msg);
        }
        let runs = &mut self.runs[link];
        let open = if kind == RunKind::Pushes { &mut runs.pushes } else { &mut runs.current };
        let open = open.get_or_insert_with(|| OpenRun { kind, run: MsgRun::new(kind), bytes: 0 });
        open.bytes += open.run.append(msg, &mut self.spare_boxes);
        // The small fragments of a simulation also make its runs fill up.
        if open.bytes >= limits::MSG_RUN_BYTES.min(self.ctx.config.fragment_bytes_max.saturating_mul(4)) {
            self.close_link_runs(link);
        }
    }

    /// Passes all open runs to their links. Must precede [`Self::flush_links`].
    pub fn close_runs(&mut self) {
        (0..self.runs.len()).for_each(|link| self.close_link_runs(link));
    }

    fn close_link_runs(&mut self, link: usize) {
        let to = self.runs[link].to;
        if let Some(current) = self.runs[link].current.take() {
            self.send_run(to, current.run);
        }
        if let Some(pushes) = self.runs[link].pushes.take() {
            if self.ctx.config.trace_shard_msgs {
                pushes.run.clone().into_msgs(to).iter().for_each(|push| self.trace_sent(to, push));
            }
            self.send_run(to, pushes.run);
        }
    }

    fn send_run(&mut self, to: ShardAddr, run: MsgRun) {
        debug_assert!((1..=limits::MSG_RUN_ITEMS_MAX).contains(&run.item_count()), "a run is empty or too long");
        self.ctx.counters.router.remote_msgs_merged += run.item_count() as u64 - 1;
        self.send_on_link(to, ShardMsg::Run(run));
    }
}
