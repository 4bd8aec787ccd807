//! Fits the caches and buffers of a shard that have no setting into the memory of a small host, and its write queue
//! into a small disk space reserve.

use wukong_api::ShardConfig;
use wukong_storage::{RESERVE_UNITS_MAX, reserve_units};
use wukong_util::limits::SLOTS;
use wukong_util::resources::Resources;

/// The deduplication caches of all shards get at most the memory divided by this number.
const DEDUP_DIVISOR: u64 = 32;
/// The cached log entries of all slots get at most the memory divided by this number.
const SLOT_TAILS_DIVISOR: u64 = 64;

/// Returns the default configuration for one of `shards` shards in a process with these resources, and with a disk
/// space reserve of `reserve` bytes.
pub(super) fn default_config(resources: Resources, shards: u8, reserve: u64) -> ShardConfig {
    let memory_bytes = resources.memory_bytes;
    let mut config = ShardConfig::default();
    let dedup_bytes = memory_bytes / DEDUP_DIVISOR / u64::from(shards);
    config.dedup_bytes_max = dedup_bytes.min(config.dedup_bytes_max as u64) as usize;
    let tail_bytes = memory_bytes / SLOT_TAILS_DIVISOR / u64::from(SLOTS);
    config.page_sizes.slot_tail_bytes = tail_bytes.clamp(1, config.page_sizes.slot_tail_bytes.into()) as u32;
    config.queue_divisor = resources.buffer_divisor();
    config.unacked_max /= config.queue_divisor;
    config.overlay_rows_max /= config.queue_divisor;
    // Queued writes are still stored after disk space has become low, first in the WAL and then in an SST file.
    config.queue_divisor = config.queue_divisor.max(RESERVE_UNITS_MAX.div_ceil(reserve_units(reserve)) as usize);
    config
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_shrink_only_on_a_small_host() {
        let sizes = |config: ShardConfig| {
            (config.dedup_bytes_max, config.page_sizes.slot_tail_bytes, config.unacked_max, config.overlay_rows_max)
        };
        let host = |memory_bytes| Resources { cpus: 1, memory_bytes };
        assert_eq!(sizes(default_config(host(512 << 20), 4, 0)), (4 << 20, 128 << 10, 16 << 20, 512));
        assert_eq!(sizes(default_config(host(64 << 30), 16, 0)), sizes(ShardConfig::default()));
    }

    #[test]
    fn write_queue_shrinks_with_a_small_reserve() {
        let divisor =
            |mib: u64| default_config(Resources { cpus: 1, memory_bytes: 64 << 30 }, 1, mib << 20).queue_divisor;
        assert_eq!([0, 64, 96, 200, 512, 4_096].map(divisor), [1, 8, 8, 3, 1, 1]);
    }
}
