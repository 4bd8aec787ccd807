//! The storage of a node: one data directory, one RocksDB, and one thread that writes and syncs for all shards.
//!
//! docs/storage.md lists the guarantees under "What the storage thread promises". A `Persist` of class `Sync` completes
//! only after a sync that covers it. A `Load` sees every `Persist` that the same shard started earlier. After a failed
//! write or sync, every later `Persist` fails and the process must exit.
//!
//! Simulations do not use this crate; they use a simulated disk.

mod blobs;
mod bulk;
mod check;
mod cluster_id;
mod damage;
mod dir;
mod engine;
mod error;
pub mod file;
mod floor;
mod headroom;
mod judge;
mod listener;
mod merges;
mod options;
mod privacy;
mod queue;
mod rocks;
mod space;
mod stats;
mod verify;
mod view;
mod wal;

#[cfg(test)]
mod tests;

pub use bulk::{Bulk, Frozen};
pub use check::{FileLimit, FreeSpace, SelfCheck, SyncLatency, file_limit, free_space, sync_latency};
pub use cluster_id::ClusterId;
pub use dir::{DataDir, Identity};
pub use dir::{PLUGINS, RESTORED, RESTORING};
pub use engine::compact::Compacted;
pub use engine::shard::ShardStore;
pub use engine::{Sink, Storage};
pub use error::{LOST, OpenError};
pub use options::{Faults, StorageOptions};
pub use rocks::RocksGauges;
pub use space::TellSpace;
pub use stats::{LATENCY_BUCKETS, LatencySample, StorageSample};
pub use verify::{Progress, Report, check_data};
