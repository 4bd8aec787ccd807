//! The storage of a node: one data directory, one RocksDB database, and one thread that writes and syncs for all
//! shards. On a host with many CPUs, that thread shares large writes with the *writer threads*.
//!
//! Shards make two kinds of requests: a `Persist` is an atomic write batch, and a `Load` is a set of reads.
//! docs/internals/storage.md lists all guarantees. The main ones are:
//! - A `Persist` completes successfully only after a WAL sync has made it durable. A `Persist` of class `Sync` triggers
//!   that sync immediately. One of class `Lazy` may wait briefly to share a sync with other writes.
//! - A `Load` sees every `Persist` that the same shard started earlier. The exception is a `Load` that has only point
//!   reads in the `index` column family: it does not wait for queued writes.
//! - After a failed write or sync, every later `Persist` fails and the process must exit.
//!
//! Simulations do not use this crate; they use a simulated disk.

mod blobs;
mod bulk;
mod compaction_control;
mod compaction_options;
mod compaction_steps;
mod compactions;
mod corruption;
mod engine;
mod family_options;
mod file_checksums;
mod level;
mod listener;
mod options;
mod perf_context;
mod precheck;
mod priority;
mod queue;
mod rate_limiter;
mod reserve;
mod rocks;
mod self_check;
mod space;
mod sst_file_manager;
mod stats;
mod stopped;
mod synced_seq;
mod verify;
mod view;
mod wal;

#[cfg(test)]
mod tests;

use wukong_dir::dir;

pub use bulk::{BulkDb, BulkError, DbSnapshot};
pub use compaction_steps::CompactionError;
pub use corruption::OnCorruption;
pub use dir::{DataDir, Identity, InitOutcome};
pub use dir::{
    HOOKS_FILE, JWKS_FILE, PLUGINS_FILE, RESTORE_FORMAT, RESTORE_INFO_FILE, RESTORED_FILE, RESTORING_FILE,
    SYSTEM_UIDS_FILE, restored_from, store_created_ms,
};
pub use engine::compact::CompactionSummary;
pub use engine::shard::ShardStore;
pub use engine::{CompletionSink, Storage};
pub use options::{FaultInjection, StorageOptions};
pub use reserve::{RESERVE_BYTES_MIN, RESERVE_UNITS_MAX, reserve_units};
pub use rocks::RocksGauges;
pub use self_check::{FreeSpace, SyncLatency, file_limit, free_space, measure_sync_latency};
pub use space::OnLowSpace;
pub use stats::{Counter, LATENCY_BUCKETS, LatencyHistogram, Stats};
pub use stopped::StoppedStore;
pub use synced_seq::SyncedSeqFile;
pub use verify::{CheckProgress, CheckReport, check_data};
pub use wukong_dir::{ClusterId, DATA_LOSS_REMEDY, OpenError, file};

/// The cargo profile of this build and the origin of its RocksDB library, such as `dev build, prebuilt RocksDB`.
pub const BUILD: &str = env!("WUKONG_BUILD");
