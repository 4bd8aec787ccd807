//! The lifecycle of a channel: activation, creation, leadership, quiescing and eviction.

mod activate;
mod activation_limiter;
mod activation_queue;
mod control;
pub mod dirty;
mod inject;
mod memory_limit;
mod quiesce;
mod release;
mod slot_deletion;
mod slot_transfer;

use crate::ctx::TimerState;
use crate::error::{Refusal, StoreFault};
use crate::ids::{ChannelKey, SlotId};
use crate::map::BTreeSet;
use activation_limiter::ActivationLimiter;
use alloc::collections::VecDeque;
use control::ControlState;
use dirty::DirtyTask;
use memory_limit::ChannelMemory;

/// The lifecycle phase of a channel in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    /// The channel's rows are being loaded.
    Loading,
    /// The replica participates in its Raft group, or the channel has no log yet.
    Running,
    /// The channel rejects all requests after a failure, such as a corrupt row.
    Stopped,
}

/// The lifecycle state of one channel.
#[repr(C)]
#[derive(Clone, Debug)]
pub(super) struct LifecycleState {
    timer: TimerState,
    phase: Phase,
    /// The store fault that stopped the channel, if any.
    fault: Option<StoreFault>,
    /// Whether the channel was activated because it was dirty. Such a channel is activated again if an I/O error stops
    /// it.
    from_dirty_list: bool,
    /// The number of loads in flight that pin rows in the slot's overlay (its in-memory row cache). The channel is not
    /// evicted until these loads finish.
    loads_in_flight: u8,
    control: ControlState,
}

impl LifecycleState {
    /// Creates the state of a channel whose head row is being loaded.
    pub fn new() -> Self {
        Self {
            timer: TimerState::default(),
            phase: Phase::Loading,
            fault: None,
            from_dirty_list: false,
            loads_in_flight: 1,
            control: ControlState::default(),
        }
    }

    pub fn is_loading(&self) -> bool {
        self.phase == Phase::Loading
    }

    /// Returns whether the channel is loaded and not stopped.
    pub fn is_running(&self) -> bool {
        self.phase == Phase::Running
    }

    /// Returns whether the channel rejects all requests after a failure.
    pub fn is_stopped(&self) -> bool {
        self.phase == Phase::Stopped
    }

    /// Returns whether this shard leads the channel's slot, and leads the channel or is about to.
    pub const fn is_managed(&self) -> bool {
        self.control.is_managed()
    }

    /// Returns the store fault that stopped the channel, if any.
    pub const fn fault(&self) -> Option<StoreFault> {
        self.fault
    }

    /// Returns the refusal for reads that the channel cannot serve.
    pub fn refusal(&self) -> Refusal {
        self.fault.map_or(Refusal::Busy, Refusal::Store)
    }
}

/// The state with which a shard activates and evicts its channels.
#[derive(Clone, Debug, Default)]
pub(super) struct Activations {
    /// The last result of [`Self::next_number`].
    last_number: u64,
    /// The slot and slab index of each channel in memory. A change of one slot's leader visits only its own channels.
    by_slot: BTreeSet<(SlotId, u32)>,
    limiter: ActivationLimiter,
    memory: ChannelMemory,
    /// Dirty channels that could not be activated yet because the shard had no capacity for them.
    backlog: VecDeque<ChannelKey>,
    /// Dirty channels that wait for rate-limited activation.
    dirty_queue: VecDeque<DirtyTask>,
    dirty_timer: TimerState,
}

impl Activations {
    /// Returns an unused number for an activation. Numbers start at 1.
    pub const fn next_number(&mut self) -> u64 {
        self.last_number += 1;
        self.last_number
    }

    /// Returns the slab indexes of the channels of `slot` that are in memory.
    pub fn indexes_in(&self, slot: SlotId) -> impl Iterator<Item = u32> + '_ {
        self.by_slot.range((slot, 0)..=(slot, u32::MAX)).map(|(_, index)| *index)
    }

    /// Returns labeled counts of the work that is in flight or queued.
    pub fn in_flight_counts(&self) -> [(&'static str, usize); 2] {
        [
            ("activations for SENDs", self.limiter.in_flight()),
            ("channels waiting for activation", self.backlog.len() + self.dirty_queue.len()),
        ]
    }
}
