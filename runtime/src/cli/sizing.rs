//! The defaults of the thread counts and cache sizes, which depend on the CPUs and the memory of the process.

use wukong_api::config::limits::{OUTBOUND_BYTES_MAX, OUTPUT_BUFFER_TOTAL_MAX};
use wukong_util::limits::SHARDS_MAX;
use wukong_util::resources::Resources;

const MIB: u64 = 1 << 20;
/// The smallest default size of a cache.
const CACHE_BYTES_MIN: u64 = 32 * MIB;

/// The default values of the settings that scale with the host. `settings.rs` describes each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sizing {
    pub shards: u8,
    pub http_threads: u8,
    pub peer_threads: u8,
    pub reader_threads: u8,
    pub writer_threads: u8,
    pub background_jobs: u8,
    pub block_cache_bytes: u64,
    pub memtable_bytes: u64,
    pub channel_bytes: u64,
    pub timeline_bytes: u64,
    pub output_buffer_bytes: u64,
}

impl Sizing {
    /// Returns the defaults for a process with these resources. `shards` is the value of that setting, if it is set.
    pub fn new(resources: Resources, shards: Option<u8>) -> Self {
        let Resources { cpus, memory_bytes } = resources;
        // The other threads must keep up with the shards, also if those outnumber the CPUs.
        let cpus = cpus.max(shards.unwrap_or(0).into());
        let threads = |count: usize, min: u8, max: u8| count.clamp(min.into(), max.into()) as u8;
        // The three caches of a small host get at most half of its memory. The smallest hosts need more than the other
        // half for fixed costs and for the free memory that the allocators retain.
        let divisor = if memory_bytes < 768 * MIB { 8 } else { 6 };
        let share_max = (memory_bytes / divisor).max(CACHE_BYTES_MIN);
        let cache = |target_bytes: u64| (memory_bytes / 8).max(target_bytes.min(share_max));
        // With two or three CPUs, one CPU is left free for the storage thread, the HTTP API and the kernel.
        let shards = shards.unwrap_or(threads(if cpus < 4 { cpus.saturating_sub(1) } else { cpus }, 1, SHARDS_MAX));
        // Each shard's share must fit the buffer of one connection.
        let output_buffer_min = usize::from(shards) * OUTBOUND_BYTES_MAX;
        Self {
            shards,
            http_threads: threads(cpus / 2, 1, 16),
            peer_threads: threads(cpus / 4, 1, 8),
            reader_threads: threads(cpus, 2, 32),
            // With fewer than 8 CPUs, the storage thread writes all batches itself.
            writer_threads: if cpus < 8 { 0 } else { threads(cpus / 2, 0, 8) },
            background_jobs: threads(cpus / 2, 2, 16),
            block_cache_bytes: cache(256 * MIB),
            // More memory would stay unused, because the size limit of the WAL also triggers flushes.
            memtable_bytes: share_max.min(256 * MIB),
            channel_bytes: cache(1_024 * MIB),
            timeline_bytes: (memory_bytes / 64).min(32 * MIB),
            output_buffer_bytes: (OUTPUT_BUFFER_TOTAL_MAX / resources.buffer_divisor()).max(output_buffer_min) as u64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn thread_counts_grow_with_cpus_up_to_limits() {
        let counts = |cpus| {
            let s = Sizing::new(Resources { cpus, memory_bytes: 1 << 30 }, None);
            [s.shards, s.http_threads, s.peer_threads, s.reader_threads, s.writer_threads, s.background_jobs]
        };
        assert_eq!(counts(1), [1, 1, 1, 2, 0, 2]);
        assert_eq!(counts(2), [1, 1, 1, 2, 0, 2]);
        assert_eq!(counts(3), [2, 1, 1, 3, 0, 2]);
        assert_eq!(counts(4), [4, 2, 1, 4, 0, 2]);
        assert_eq!(counts(16), [16, 8, 4, 16, 8, 8]);
        assert_eq!(counts(512), [16, 16, 8, 32, 8, 16]);
    }

    #[test]
    fn shards_that_outnumber_the_cpus_count_as_cpus() {
        let sizing = |cpus, shards| Sizing::new(Resources { cpus, memory_bytes: 1 << 30 }, shards);
        assert_eq!(sizing(2, Some(8)), sizing(8, None));
    }

    #[test]
    fn caches_grow_with_memory_and_fit_small_hosts() {
        let mib = |memory_mib| {
            let s = Sizing::new(Resources { cpus: 2, memory_bytes: memory_mib * MIB }, None);
            [s.block_cache_bytes, s.memtable_bytes, s.channel_bytes, s.timeline_bytes].map(|bytes| bytes / MIB)
        };
        assert_eq!(mib(64), [32, 32, 32, 1]);
        assert_eq!(mib(512), [64, 64, 64, 8]);
        assert_eq!(mib(768), [128, 128, 128, 12]);
        assert_eq!(mib(2_048), [256, 256, 341, 32]);
        assert_eq!(mib(4_096), [512, 256, 682, 32]);
        assert_eq!(mib(65_536), [8_192, 256, 8_192, 32]);
    }
}
