//! Combines the counters of all modules of the core.
//!
//! Each module declares its counters in its own `counters.rs`. The runtime exports a field as the Prometheus counter
//! `wukongim_<field>_total`, so field names are public and must stay stable. This file may import only the counter
//! types from higher layers (see `tests/tidy/modules.rs`).

use crate::bulk_sync::BulkSyncCounters;
use crate::call::ReceiptCounters;
use crate::channel::ChannelCounters;
use crate::conn::ConnCounters;
use crate::counters::MetricValue;
use crate::pusher::PusherCounters;
use crate::router::RouterCounters;
use crate::shard::ShardCounters;
use crate::slot::SlotCounters;
use crate::slot_move::MoveCounters;
use crate::user::UserCounters;

macro_rules! counter_groups {
    ($($group:ident: $type:ty,)*) => {
        /// The monotonic event counts of one shard since it started.
        #[derive(Clone, Debug, Default, PartialEq, Eq)]
        pub struct Counters {
            $(#[doc = concat!("The `", stringify!($group), "` counters.")] pub $group: $type,)*
            /// The counts of `cover!`, by name. They are not metrics, and are empty without debug assertions.
            pub coverage_points: alloc::collections::BTreeMap<&'static str, u64>,
        }

        impl Counters {
            /// Returns the name, HELP text and value of each counter.
            pub fn iter(&self) -> impl Iterator<Item = MetricValue> + use<> {
                [$(self.$group.iter().collect::<alloc::vec::Vec<_>>(),)*].into_iter().flatten()
            }

            /// Adds the counts of `other`, except its coverage points.
            pub const fn add(&mut self, other: &Self) {
                $(self.$group.add(&other.$group);)*
            }
        }
    };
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

crate::counters! {
    /// The counters of storage operations.
    StoreCounters:
    /// Write batches submitted to storage.
    persists,
    /// Bytes in the write batches submitted to storage.
    persisted_bytes,
    /// Read batches submitted to storage.
    loads,
    /// Storage completions ignored because they matched no operation in flight.
    late_completions,
}

crate::counters! {
    /// The counters of rejections that several modules make when a resource is exhausted.
    OverloadCounters:
    /// Messages rejected because an internal queue was full or there was no capacity to activate their channel.
    queue_refusals,
    /// Messages and API calls rejected because disk space was low.
    space_refusals,
    /// Messages and API calls rejected because the storage write queue was full.
    disk_refusals,
}
