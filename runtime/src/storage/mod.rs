//! The disk: one data directory, one RocksDB, one thread that writes and syncs.
//!
//! What it promises to the shards is in docs/storage.md, "What the storage thread promises". In short: a `Persist` of
//! class `Sync` completes after one sync that covered it; a `Load` sees every `Persist` that the same shard started before
//! it; after the first failed write or sync nothing is promised any more.
//!
//! Not built under madsim: there the simulator's disk takes its place.

mod blobs;
mod bulk;
mod check;
mod compact;
mod damage;
mod dir;
mod error;
pub(crate) mod file;
mod floor;
mod headroom;
mod judge;
mod listener;
mod merges;
mod options;
mod privacy;
mod queue;
mod readers;
mod rocks;
mod shard;
mod space;
mod stats;
mod thread;
mod verify;
mod view;
mod wal;

#[cfg(test)]
mod tests;

pub(crate) use bulk::{Bulk, Frozen};
pub use check::{FileLimit, FreeSpace, SelfCheck, SyncLatency, file_limit, free_space, sync_latency};
pub use compact::Compacted;
pub use dir::{ClusterId, DataDir, Identity};
pub(crate) use dir::{PLUGINS, RESTORED, RESTORING};
pub use error::{LOST, OpenError};
pub use options::{Faults, StorageOptions};
pub use rocks::RocksGauges;
pub use shard::ShardStore;
pub use space::TellSpace;
pub use stats::{LATENCY_BUCKETS, LatencySample, StorageSample};
pub use thread::{Sink, Storage};
pub use verify::{Progress, Report, check_data};
