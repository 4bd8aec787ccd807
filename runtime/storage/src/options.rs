//! Storage configuration, including fault injection for tests.
//!
//! A *persist* is a write request from a shard, and a *load* is a read request. A *lazy* persist does not need an
//! immediate sync.

use std::path::PathBuf;
use std::time::Duration;
use wukong_util::resources::Resources;

const MIB: usize = 1 << 20;

/// Memory, file, thread and timing settings of the storage.
#[derive(Clone, Debug)]
pub struct StorageOptions {
    /// Capacity of the block cache, which holds the data, index and filter blocks of all column families.
    pub block_cache_bytes: usize,
    /// Total size of the memtables of all column families. They exceed it only while flushes are behind.
    pub write_buffer_bytes: usize,
    /// Maximum total size of the WAL (`max_total_wal_size`). Above it, the column families with the oldest data are
    /// flushed. This bounds the recovery time after a crash.
    pub wal_bytes: u64,
    /// Maximum number of SST files that RocksDB keeps open. Capped at a quarter of the process's file descriptor limit,
    /// but never below 64.
    pub open_files: u64,
    /// Number of low-priority RocksDB threads for flushes and compactions. At least 2 are used.
    pub background_jobs: u8,
    /// Maximum number of bytes per second that compactions read. 0 means no limit.
    pub compaction_rate: u64,
    /// Maximum number of bytes per second that the scrub (the background check of all files) reads. 0 disables it.
    pub scrub_rate: u64,
    /// Time from the start of one pass of the scrub to the start of the next.
    pub scrub_interval: Duration,
    /// Number of reader threads. They execute the loads that a shard cannot serve from memory on its own thread. At
    /// least 1 is used.
    pub reader_threads: u8,
    /// Number of writer threads in addition to the one named `storage`. May be 0.
    pub writer_threads: u8,
    /// Maximum time that a lazy persist waits to share a sync with another persist.
    pub lazy_delay_max: Duration,
    /// Maximum number of persists in the write queue. The shards limit their own writes, so exceeding this limit is a
    /// bug. The process then panics instead of using unbounded memory.
    pub queue_ops_max: usize,
    /// Maximum total size of the persists in the write queue. Exceeding it also causes a panic.
    pub queue_bytes_max: usize,
    /// The disk space reserve. While less space than this is free, the shards reject new messages and other changes. 0
    /// disables the reserve.
    pub reserve_bytes: u64,
    /// Injected disk faults, for tests only.
    pub faults: FaultInjection,
}

impl Default for StorageOptions {
    fn default() -> Self {
        Self {
            block_cache_bytes: 256 * MIB,
            write_buffer_bytes: 256 * MIB,
            wal_bytes: 256 * MIB as u64,
            open_files: 2048,
            background_jobs: 2,
            compaction_rate: 0,
            scrub_rate: 0,
            scrub_interval: Duration::from_secs(24 * 3_600),
            reader_threads: 2,
            writer_threads: 0,
            lazy_delay_max: Duration::from_secs(1),
            queue_ops_max: 1 << 20,
            queue_bytes_max: 4 * wukong_api::limits::WRITE_QUEUE_BYTES_MAX,
            reserve_bytes: 512 * MIB as u64,
            faults: FaultInjection::default(),
        }
    }
}

impl StorageOptions {
    /// Returns the options for access without a running server. The block cache gets at most 1/8 of the memory.
    pub(crate) fn offline() -> Self {
        let defaults = Self::default();
        let share = Resources::available().memory_bytes / 8;
        Self { block_cache_bytes: share.min(defaults.block_cache_bytes as u64) as usize, ..defaults }
    }
}

/// Disk faults for end-to-end tests, set by hidden command-line flags. All are off by default.
#[derive(Clone, Debug, Default)]
pub struct FaultInjection {
    /// If true, persists complete without a WAL sync, and the synced sequence number (see `synced_seq.rs`) does not
    /// advance.
    ///
    /// The power loss test uses this as a negative control: with this flag set, the test must detect lost messages.
    pub unsafe_no_sync: bool,
    /// If true, the writer threads write in parallel however few rows are queued.
    pub always_parallel: bool,
    /// Simulates a stalled disk: syncs block while this file exists.
    pub stall: Option<PathBuf>,
    /// Simulates a slow disk: this delay is added to every sync.
    pub sync_delay: Duration,
    /// Simulates a broken disk: syncs fail while this file exists.
    pub fail_sync: Option<PathBuf>,
    /// Simulates a full disk: while this file exists, the number in it replaces the measured number of free bytes.
    pub free_space: Option<PathBuf>,
}
