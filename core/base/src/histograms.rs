//! What a shard measures beside its [`Counters`](crate::counters::Counters): latencies, refusals by reason, bytes by kind of frame.

use crate::counters;
use crate::map::BTreeMap;
use crate::time::Instant;
use core::time::Duration;
use serde::{Deserialize, Serialize};
use wukong_proto::{Frame, ReasonCode};

/// Upper bounds of the buckets of a [`Histogram`], in microseconds. The server's history on disk is written in these buckets.
pub const BOUNDS_US: [u64; 23] = [
    100, 250, 500, 1_000, 1_500, 2_000, 3_000, 5_000, 7_500, 10_000, 15_000, 20_000, 30_000, 50_000, 75_000, 100_000,
    150_000, 250_000, 500_000, 1_000_000, 2_500_000, 5_000_000, 10_000_000,
];

/// Latencies, counted in fixed buckets so that those of shards, nodes and times can be added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Histogram {
    /// Not cumulative. The last one has what is above all bounds.
    pub buckets: [u64; BOUNDS_US.len() + 1],
    pub sum_us: u64,
}

impl Histogram {
    /// Counts one latency.
    pub fn record(&mut self, us: u32) {
        self.buckets[BOUNDS_US.partition_point(|bound| *bound < u64::from(us))] += 1;
        self.sum_us += u64::from(us);
    }

    /// Counts those of `other`, too.
    pub fn add(&mut self, other: &Self) {
        self.buckets.iter_mut().zip(other.buckets).for_each(|(count, n)| *count += n);
        self.sum_us += other.sum_us;
    }

    /// What was counted since it was `earlier`.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            buckets: core::array::from_fn(|at| self.buckets[at].saturating_sub(earlier.buckets[at])),
            sum_us: self.sum_us.saturating_sub(earlier.sum_us),
        }
    }
}

/// Microseconds since the SEND with this deadline was decoded. Its deadline travels with it anyway, and unlike the time of the SEND it
/// does not lie before the start of another node's clock.
pub fn since_send(now: Instant, deadline: Instant, send_timeout: Duration) -> u32 {
    let elapsed = (now + send_timeout).since(deadline);
    u32::try_from(elapsed.as_micros()).unwrap_or(u32::MAX)
}

counters! {
    /// Bytes of frames from and to clients, binary or JSON, without what WebSocket and TLS add.
    FrameBytes:
    connect_bytes,
    connack_bytes,
    send_bytes,
    sendack_bytes,
    recv_bytes,
    recvack_bytes,
    ping_bytes,
    pong_bytes,
}

impl FrameBytes {
    pub const fn record_received(&mut self, frame: &Frame, bytes: u64) {
        match frame {
            Frame::Connect(_) => self.connect_bytes += bytes,
            Frame::Send(_) => self.send_bytes += bytes,
            Frame::RecvAck(_) => self.recvack_bytes += bytes,
            Frame::Ping => self.ping_bytes += bytes,
            _ => {}
        }
    }
}

/// Since the shard started.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histograms {
    /// From a client's SEND to its SENDACK, whatever that says.
    pub sendack: Histogram,
    /// From a SEND, or the call of a back end, to each first RECV.
    pub recv: Histogram,
    /// Messages of clients and back ends, by reason code.
    pub sends_refused: BTreeMap<u8, u64>,
    /// By [`LoginError::name`](crate::error::LoginFault::name).
    pub logins_refused: BTreeMap<&'static str, u64>,
}

impl Histograms {
    pub fn record_send_result(&mut self, reason: ReasonCode) {
        if reason != ReasonCode::SUCCESS {
            *self.sends_refused.entry(reason.0).or_default() += 1;
        }
    }

    /// Counts those of another shard, too.
    pub fn add(&mut self, other: &Self) {
        self.sendack.add(&other.sendack);
        self.recv.add(&other.recv);
        other.sends_refused.iter().for_each(|(code, n)| *self.sends_refused.entry(*code).or_default() += n);
        other.logins_refused.iter().for_each(|(name, n)| *self.logins_refused.entry(name).or_default() += n);
    }
}
