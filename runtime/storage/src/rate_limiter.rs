//! Limits the speed of compactions with RocksDB's `RateLimiter`.
//!
//! The limiter counts only reads. A compaction writes no more than it reads, so its writes are limited too. A flush
//! reads only the index of its new file, so it is not slowed down and cannot stall the shards' writes. A limiter in
//! RocksDB's default mode, which counts writes, would do that. The reads of the shards bypass the limiter.
//!
//! The `rocksdb` crate does not expose the mode, so the module calls the C API with `unsafe`.

use librocksdb_sys as ffi;
use rocksdb::{AsRawPtr, Options};

/// `RateLimiter::Mode::kReadsOnly`.
const MODE_READS_ONLY: i32 = 0;
/// Interval in microseconds at which the limiter grants more bytes. It is a tenth of RocksDB's default, so that a
/// compaction works in short bursts.
const REFILL_PERIOD_MICROS: i64 = 10_000;
/// RocksDB's default weight of high-priority requests against low-priority ones.
const FAIRNESS: i32 = 10;
/// The lowest rate in bytes per second. A shutdown waits for the read in progress, which can be 2 MiB.
const RATE_MIN: u64 = 1 << 20;

/// Limits the compactions of a database that is opened with `options` to `bytes_per_second`. 0 sets no limit.
pub fn limit_compaction_reads(options: &mut Options, bytes_per_second: u64) {
    if bytes_per_second == 0 {
        return;
    }
    let rate = i64::try_from(bytes_per_second.max(RATE_MIN)).unwrap_or(i64::MAX);
    // SAFETY: The limiter is never null. `options` keeps its own shared reference to it, so destroying the C wrapper
    // does not free the limiter.
    unsafe {
        let limiter =
            ffi::rocksdb_ratelimiter_create_with_mode(rate, REFILL_PERIOD_MICROS, FAIRNESS, MODE_READS_ONLY, false);
        ffi::rocksdb_options_set_ratelimiter(options.as_raw_ptr(), limiter);
        ffi::rocksdb_ratelimiter_destroy(limiter);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tests::ScratchDir;
    use rocksdb::statistics::Ticker;
    use rocksdb::{DB, DBCompressionType};

    #[test]
    fn limiter_counts_compactions_but_not_flushes() {
        const FILE_BYTES: u64 = 1 << 20;
        let (dir, mut options) = (ScratchDir::new(), Options::default());
        options.create_if_missing(true);
        options.set_compression_type(DBCompressionType::None);
        options.enable_statistics();
        limit_compaction_reads(&mut options, 1 << 30);
        let limited_bytes = || {
            options.get_ticker_count(Ticker::RateLimiterBytesRead)
                + options.get_ticker_count(Ticker::RateLimiterBytesWrite)
        };
        let db = DB::open(&options, &*dir).unwrap();
        for _ in 0..2 {
            (0..FILE_BYTES / 1024).for_each(|key| db.put(key.to_be_bytes(), [7; 1024]).unwrap());
            db.flush().unwrap();
        }
        assert!(limited_bytes() < FILE_BYTES / 16, "a flush reads only its index: {} bytes", limited_bytes());
        db.compact_range(None::<&[u8]>, None::<&[u8]>);
        assert!(limited_bytes() >= 2 * FILE_BYTES, "{} bytes", limited_bytes());
    }
}
