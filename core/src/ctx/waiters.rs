//! Keys that identify a waiting *state machine*, which is a part of a shard such as a connection, a channel or a slot.
//! A state machine can wait for a timer, for a *load* (a read from the store), for a write, or in the run queue.
//!
//! Each key has one variant per subsystem. The subsystem defines the content of that variant and dispatches it, usually
//! in its own `waiters.rs`. `shard/waiters.rs` only selects the subsystem.
//!
//! This file may import from higher layers, but only their key types (see `tests/tidy/modules.rs`).

use crate::bulk_sync::{BulkSyncLoad, BulkSyncPersist, BulkSyncTimer};
use crate::call::{CallLoad, CallTimer};
use crate::channel::{ChannelLoad, ChannelPersist, ChannelRun, ChannelTimer};
use crate::clock_monitor::{ClockLoad, ClockPersist, ClockTimer};
use crate::config::TimerKind;
use crate::conn::{ConnLoad, ConnPersist, ConnRun, ConnTimer};
use crate::health::HealthTimer;
use crate::hook::{HookLoad, HookRun, HookTimer};
use crate::pusher::{PusherRun, PusherTimer};
use crate::router::{RouterRun, RouterTimer};
use crate::shard::{ShardTimer, UpgradePersist};
use crate::slot::{SlotLoad, SlotPersist, SlotTimer};
use crate::slot_move::{MoveLoad, MoveTimer};
use crate::store_check::{StoreCheckLoad, StoreCheckPersist, StoreCheckTimer};
use crate::system::{SystemLoad, SystemTimer};
use crate::user::{UserLoad, UserRun, UserTimer};
use alloc::collections::VecDeque;

/// Defines an enum, and a `From` conversion for each variant that wraps the key of a subsystem.
macro_rules! key_enum {
    ($(#[$meta:meta])* $name:ident { $($(#[$doc:meta])* $variant:ident $(($key:ty))?,)* }) => {
        $(#[$meta])*
        pub enum $name { $($(#[$doc])* $variant $(($key))?,)* }

        $($(impl From<$key> for $name {
            fn from(key: $key) -> Self {
                Self::$variant(key)
            }
        })?)*
    };
}

key_enum! {
    /// Identifies a timer. Timers with the same deadline fire in the order of the variants.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    Timer {
        Conn(ConnTimer),
        Router(RouterTimer),
        User(UserTimer),
        Channel(ChannelTimer),
        Slot(SlotTimer),
        Call(CallTimer),
        BulkSync(BulkSyncTimer),
        Move(MoveTimer),
        System(SystemTimer),
        Pusher(PusherTimer),
        Hook(HookTimer),
        Clock(ClockTimer),
        StoreCheck(StoreCheckTimer),
        Health(HealthTimer),
        Shard(ShardTimer),
    }
}

const _: () = assert!(size_of::<Timer>() <= 16, "every connection and channel has an entry in the set of timers");

impl Timer {
    pub(super) const fn kind(self) -> TimerKind {
        match self {
            Self::Conn(timer) => timer.kind(),
            Self::Router(timer) => timer.kind(),
            Self::Channel(timer) => timer.kind(),
            Self::Shard(timer) => timer.kind(),
            Self::StoreCheck(_) => TimerKind::Link,
            Self::User(_) => TimerKind::Conn,
            Self::BulkSync(_) | Self::Pusher(_) => TimerKind::Channel,
            Self::Slot(_) | Self::Move(_) | Self::System(_) | Self::Clock(_) | Self::Health(_) => TimerKind::Slot,
            Self::Call(_) | Self::Hook(_) => TimerKind::Call,
        }
    }
}

key_enum! {
    /// Identifies the state machine that receives the results of a load. The results are `None` if the load failed.
    #[derive(Clone, Debug)]
    LoadWaiter {
        Conn(ConnLoad),
        User(UserLoad),
        Channel(ChannelLoad),
        Slot(SlotLoad),
        Call(CallLoad),
        BulkSync(BulkSyncLoad),
        Move(MoveLoad),
        System(SystemLoad),
        Hook(HookLoad),
        Clock(ClockLoad),
        StoreCheck(StoreCheckLoad),
    }
}

impl LoadWaiter {
    /// Returns whether the rows may be returned to a client.
    pub(super) const fn serves_read(&self) -> bool {
        matches!(self, Self::Call(_) | Self::Channel(ChannelLoad::Read { .. }))
    }

    /// Returns whether the state machine reports the undecodable rows of its pages with `Ctx::report_invalid_row`.
    pub(super) const fn checks_pages(&self) -> bool {
        matches!(
            self,
            Self::BulkSync(_)
                | Self::Channel(ChannelLoad::Entries { .. } | ChannelLoad::Read { has_log_page: true, .. })
        )
    }
}

key_enum! {
    /// Identifies the state machine to notify when a write batch has been written. The writes of one state machine
    /// complete in the order in which they were requested.
    #[derive(Clone, Debug)]
    PersistWaiter {
        Conn(ConnPersist),
        Channel(ChannelPersist),
        Slot(SlotPersist),
        BulkSync(BulkSyncPersist),
        Clock(ClockPersist),
        StoreCheck(StoreCheckPersist),
        Upgrade(UpgradePersist),
        /// No state machine is notified. Only the write or sync itself matters.
        SyncOnly,
    }
}

key_enum! {
    /// Identifies a state machine in the run queue. The `dispatch` method of each variant's key returns the number of
    /// processed events.
    #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
    RunKey {
        Conn(ConnRun),
        Channel(ChannelRun),
        Pusher(PusherRun),
        Router(RouterRun),
        Hook(HookRun),
        User(UserRun),
    }
}

impl RunKey {
    const fn is_push_queue(self) -> bool {
        matches!(self, Self::Pusher(key) if key.is_push_queue())
    }
}

/// FIFO queue of the state machines that are ready to run.
///
/// The keys of push queues (see `PusherRun::is_push_queue`) are in a separate FIFO, and `pop_front`
/// alternates between the two FIFOs. During a large fan-out, a connection or channel therefore does not have to wait
/// until all push queues have run.
#[derive(Clone, Debug, Default)]
pub struct RunQueue {
    /// All keys except those of push queues.
    others: VecDeque<RunKey>,
    push_queues: VecDeque<RunKey>,
    last_was_push_queue: bool,
}

impl RunQueue {
    pub fn push_back(&mut self, key: impl Into<RunKey>) {
        let key = key.into();
        if key.is_push_queue() { self.push_queues.push_back(key) } else { self.others.push_back(key) }
    }

    pub fn pop_front(&mut self) -> Option<RunKey> {
        let (first, second) = match self.last_was_push_queue {
            true => (&mut self.others, &mut self.push_queues),
            false => (&mut self.push_queues, &mut self.others),
        };
        let key = first.pop_front().or_else(|| second.pop_front());
        self.last_was_push_queue = key.is_some_and(RunKey::is_push_queue);
        key
    }

    /// Returns whether `key` is queued. Takes linear time and is meant for assertions.
    pub fn contains(&self, key: impl Into<RunKey>) -> bool {
        let key = key.into();
        self.others.contains(&key) || self.push_queues.contains(&key)
    }

    pub fn len(&self) -> usize {
        self.others.len() + self.push_queues.len()
    }

    pub fn is_empty(&self) -> bool {
        self.others.is_empty() && self.push_queues.is_empty()
    }
}
