//! Sizes, counts and times of monitoring.

use std::time::Duration;

/// Points of the history: a day of the usual interval.
pub const HISTORY_SAMPLES: u64 = 8_640;
/// Bytes of a point on disk.
pub const SAMPLE_BYTES: usize = 512;
/// Reasons of refusals that a point on disk tells apart: the most frequent ones.
pub const SAMPLE_REASONS_MAX: usize = 24;
/// With it the history holds 30 days.
pub const HISTORY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// Seconds of history in an answer, unless the caller says otherwise.
pub const RANGE_SECONDS_DEFAULT: u64 = 3_600;
/// Its steps, likewise.
pub const RANGE_STEPS_DEFAULT: u64 = 360;
/// The most that may be asked for.
pub const RANGE_STEPS_MAX: u64 = 1_440;
/// Current rates and latencies are those of at least this long.
pub const RATE_WINDOW: Duration = Duration::from_secs(30);
/// How deep the data directory is searched for files that take space.
pub const DISK_USAGE_DEPTH_MAX: u8 = 3;
/// A node is slow when one in a hundred SENDACKs takes more milliseconds.
pub const SLOW_P99_MS: f64 = 1_000.0;

/// Of all shards together. Another node must read it within the time of an enquiry.
pub const TIMELINE_BYTES_MAX: usize = 1 << 30;
/// Steps of the trail in an answer, unless the caller says otherwise.
pub const TIMELINE_STEPS_DEFAULT: usize = 200;
/// The most that may be asked for.
pub const TIMELINE_STEPS_MAX: usize = 2_000;
/// Messages of one shard that a reader of the trail remembers, for the steps that have only an id.
pub const MESSAGE_CACHE_MAX: usize = 16_384;
/// For a turn at reading the trail or the history, and for a shard to hand out its trail.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// Between two looks for new steps of followed messages.
pub const TRACE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Of one export.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Bytes of a collector's answer.
pub const EXPORT_RESPONSE_BYTES_MAX: usize = 64 * 1024;
