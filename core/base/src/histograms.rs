//! Per-shard metrics of client traffic: latency histograms and rejections by reason.

use crate::map::BTreeMap;
use crate::time::Instant;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_proto::ReasonCode;

/// Inclusive upper bounds of the [`Histogram`] buckets, in microseconds. The metrics history on disk uses the same
/// buckets.
pub const BOUNDS_US: [u64; 23] = [
    100, 250, 500, 1_000, 1_500, 2_000, 3_000, 5_000, 7_500, 10_000, 15_000, 20_000, 30_000, 50_000, 75_000, 100_000,
    150_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// A latency histogram. The buckets are fixed, so histograms of different shards, nodes and periods can be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    /// The count per bucket of [`BOUNDS_US`], not cumulative. The last element counts the values above the highest
    /// bound.
    pub buckets: [u64; BOUNDS_US.len() + 1],
    /// The sum of all recorded latencies, in microseconds.
    pub sum_us: u64,
}

impl Histogram {
    /// Records one latency of `us` microseconds.
    pub fn record(&mut self, us: u32) {
        self.buckets[BOUNDS_US.partition_point(|bound| *bound < u64::from(us))] += 1;
        self.sum_us += u64::from(us);
    }

    /// Adds the counts of `other` to this histogram.
    pub fn add(&mut self, other: &Self) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(count, n)| *count += n);
        self.sum_us += other.sum_us;
    }

    /// Returns the values recorded since `earlier`, which is an older copy of this histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            buckets: core::array::from_fn(|at| self.buckets[at].saturating_sub(earlier.buckets[at])),
            sum_us: self.sum_us.saturating_sub(earlier.sum_us),
        }
    }
}

/// Returns the microseconds that have elapsed since a SEND with this `deadline` was decoded.
///
/// The SEND was decoded at `deadline - send_timeout`. A forwarded SEND carries its deadline instead of that start time,
/// because the start time could be earlier than the zero point of the receiving node's monotonic clock.
pub fn since_send(now: Instant, deadline: Instant, send_timeout: Duration) -> u32 {
    let elapsed = (now + send_timeout).since(deadline);
    u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX)
}

/// The latency histograms and rejection counts of one shard since it started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histograms {
    /// Latency from a client's SEND to its SENDACK, whether it reports success or an error.
    pub sendack: Histogram,
    /// Latency from a SEND or API call to each RECV that delivers the message. Retried RECVs are not counted.
    pub recv: Histogram,
    /// The number of rejected messages from clients and backends, by reason code.
    pub sends_refused: BTreeMap<u8, u64>,
    /// The number of rejected logins, by [`LoginError::name`](crate::error::LoginError::name).
    pub logins_refused: BTreeMap<&'static str, u64>,
}

impl Histograms {
    /// Counts a rejected message under its `reason`. Does nothing if the reason is success.
    pub fn record_send_result(&mut self, reason: ReasonCode) {
        if reason != ReasonCode::SUCCESS {
            *self.sends_refused.entry(reason.0).or_default() += 1;
        }
    }

    /// Adds the histograms and counts of another shard to `self`.
    pub fn add(&mut self, other: &Self) {
        self.sendack.add(&other.sendack);
        self.recv.add(&other.recv);
        other.sends_refused.iter().for_each(|(code, n)| *self.sends_refused.entry(*code).or_default() += n);
        other.logins_refused.iter().for_each(|(name, n)| *self.logins_refused.entry(name).or_default() += n);
    }
}
