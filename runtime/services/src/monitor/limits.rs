//! Limits, defaults and timeouts of monitoring.
//!
//! The *history* is a file with one sample of the node's metrics per interval. A shard's *timeline* is an in-memory log
//! of the recent processing steps of messages. The *tracer* exports those steps as spans to a trace collector.

use std::time::Duration;

/// The number of samples in the history file. This is one day at the default interval of 10 seconds.
pub const HISTORY_SAMPLES: u64 = 8_640;
/// The size of one sample on disk, in bytes.
pub const SAMPLE_BYTES: usize = 512;
/// The maximum number of rejection reasons in a sample on disk. The most frequent reasons are kept.
pub const SAMPLE_REASONS_MAX: usize = 24;
/// The maximum sampling interval. At this interval, the history covers 30 days.
pub const HISTORY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// The default time span of a history query, in seconds.
pub const RANGE_SECONDS_DEFAULT: u64 = 3_600;
/// The default number of steps (data points) in a history query.
pub const RANGE_STEPS_DEFAULT: u64 = 360;
/// The maximum number of steps (data points) in a history query.
pub const RANGE_STEPS_MAX: u64 = 1_440;
/// The minimum time window over which current rates and latencies are calculated.
pub const RATE_WINDOW: Duration = Duration::from_secs(30);
/// The maximum directory depth when measuring the disk usage of the data directory.
pub const DISK_USAGE_DEPTH_MAX: u8 = 3;
/// The P99 SENDACK latency, in milliseconds, above which a node is reported as slow.
pub const SLOW_P99_MS: f64 = 1_000.0;

/// The maximum total size of the timelines of all shards, in bytes. A query from another node must be able to scan this
/// much data within the node RPC timeout.
pub const TIMELINE_BYTES_MAX: usize = 1 << 30;
/// The default number of steps that a timeline query returns.
pub const TIMELINE_STEPS_DEFAULT: usize = 200;
/// The maximum number of steps that a timeline query returns.
pub const TIMELINE_STEPS_MAX: usize = 2_000;
/// The maximum number of messages per shard whose `client_msg_no` and sender a timeline reader caches. Some steps
/// record only a message ID, and the cache supplies the missing fields.
pub const MESSAGE_CACHE_MAX: usize = 16_384;
/// The timeout for waiting to start a timeline or history query, and for getting a timeline snapshot from a shard.
pub const QUERY_TIMEOUT: Duration = Duration::from_secs(4);

/// The interval at which the tracer polls the timelines for new steps.
pub const TRACE_POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The timeout for one span export.
pub const EXPORT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum size of a trace collector's response, in bytes.
pub const EXPORT_RESPONSE_BYTES_MAX: usize = 64 * 1024;
