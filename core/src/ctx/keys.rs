//! Lists the keys and the counters of all modules of the core.
//!
//! A *key* identifies a state machine that waits for a timer, a load or a write, or in the run queue. Each key has one
//! variant per module. The module defines the content of that variant and dispatches it, usually in its own
//! `waiters.rs`. `shard/waiters.rs` only selects the module.
//!
//! Only this file may import from higher layers. It must contain nothing but these lists (`tests/tidy/modules.rs`).

use super::counters::{OverloadCounters, StoreCounters};
use super::macros::{counter_groups, key_enum};
use crate::call::{CallLoad, CallTimer};
use crate::channel::{ChannelCounters, ChannelLoad, ChannelPersist, ChannelRun, ChannelTimer};
use crate::chat::ReceiptCounters;
use crate::cluster::bulk_sync::{BulkSyncCounters, BulkSyncLoad, BulkSyncPersist, BulkSyncTimer};
use crate::cluster::clock_monitor::{ClockLoad, ClockPersist, ClockTimer};
use crate::cluster::health::HealthTimer;
use crate::cluster::slot_move::{MoveCounters, MoveLoad, MoveTimer};
use crate::cluster::store_check::{StoreCheckLoad, StoreCheckPersist, StoreCheckTimer};
use crate::conn::{ConnCounters, ConnLoad, ConnPersist, ConnRun, ConnTimer};
use crate::hook::{HookLoad, HookRun, HookTimer};
use crate::pusher::{PusherCounters, PusherLoad, PusherRun, PusherTimer};
use crate::router::{CreditRun, RouterCounters, RouterRun, RouterTimer};
use crate::shard::{ShardCounters, ShardTimer, UpgradePersist};
use crate::slot::{SlotCounters, SlotLoad, SlotPersist, SlotTimer};
use crate::system::{SystemLoad, SystemTimer};
use crate::user::{UserCounters, UserLoad, UserRun, UserTimer};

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
        Pusher(PusherLoad),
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
        Credit(CreditRun),
        Hook(HookRun),
        User(UserRun),
    }
}

counter_groups! {
    conn: ConnCounters,
    user: UserCounters,
    router: RouterCounters,
    channel: ChannelCounters,
    pusher: PusherCounters,
    receipts: ReceiptCounters,
    slot: SlotCounters,
    bulk_sync: BulkSyncCounters,
    slot_move: MoveCounters,
    shard: ShardCounters,
    store: StoreCounters,
    overload: OverloadCounters,
}
