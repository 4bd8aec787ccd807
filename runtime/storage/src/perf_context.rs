//! RocksDB's per-thread counters. Its `Statistics` count the same events, but would slow down every write.
//!
//! The `rocksdb` crate does not expose the counter for filters, so the module calls the C API with `unsafe`.

use librocksdb_sys as ffi;
use rocksdb::perf::{PerfStatsLevel, set_perf_stats};
use std::ffi::c_int;

/// Disables the counters of the calling thread. By default, RocksDB counts every key comparison of a memtable insert.
pub fn disable() {
    set_perf_stats(PerfStatsLevel::Disable);
}

/// Returns the number of bytes of Bloom filters that the calling thread has read from SST files so far.
pub fn filter_bytes_read() -> u64 {
    // SAFETY: The handle is never null, and refers to the counters of this thread. Destroying it does not free them.
    unsafe {
        let context = ffi::rocksdb_perfcontext_create();
        let bytes = ffi::rocksdb_perfcontext_metric(context, ffi::rocksdb_filter_block_read_byte as c_int);
        ffi::rocksdb_perfcontext_destroy(context);
        bytes
    }
}
