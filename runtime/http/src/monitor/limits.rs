//! Limits, defaults and timeouts of monitoring.

use std::time::Duration;

/// The number of samples in the history file. This is one day at the default interval of 10 seconds.
pub const HISTORY_SAMPLES: u64 = 8_640;
/// The size of one sample on disk, in bytes.
pub const SAMPLE_BYTES: usize = 512;
/// The maximum number of rejection reasons in a sample on disk. The most frequent reasons are kept.
pub const SAMPLE_REASONS_MAX: usize = 24;
/// The maximum sampling interval. At this interval, the history covers 30 days.
pub const HISTORY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The default length of a history query, in seconds.
pub const RANGE_SECONDS_DEFAULT: u64 = 3_600;
/// The default number of steps in a history query.
pub const RANGE_STEPS_DEFAULT: u64 = 360;
/// The maximum number of steps in a history query.
pub const RANGE_STEPS_MAX: u64 = 1_440;
/// The minimum time window over which current rates and latencies are calculated.
pub const RATE_WINDOW: Duration = Duration::from_secs(30);
/// The maximum directory depth when measuring the disk usage of the data directory.
pub const DISK_USAGE_DEPTH_MAX: u8 = 3;
/// The P99 SENDACK latency, in milliseconds, above which a node is reported as slow.
pub const SLOW_P99_MS: f64 = 1_000.0;

/// The maximum total size of the timelines of all shards, in bytes. A query from another node must be able to scan all
/// of it within the node RPC timeout.
pub const TIMELINE_BYTES_MAX: usize = 1 << 30;
/// The default number of steps that a timeline query returns.
pub const TIMELINE_STEPS_DEFAULT: usize = 200;
/// The maximum number of steps that a timeline query returns.
pub const TIMELINE_STEPS_MAX: usize = 2_000;
/// The maximum number of messages that a timeline reader caches per shard, to complete steps that record only a message
/// ID.
pub const MESSAGE_CACHE_MAX: usize = 16_384;
/// The timeout for waiting to start a timeline or history query, and for getting a timeline snapshot from a shard.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// The interval at which the tracer polls the timelines for new steps.
pub const TRACE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for one span export.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a collector's response, in bytes.
pub const EXPORT_RESPONSE_BYTES_MAX: usize = 64 * 1024;
