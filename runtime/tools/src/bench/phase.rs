//! What a stretch of constant rate showed.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use wukong_proto::ReasonCode;

/// A histogram of microseconds.
pub type Latency = Histogram<u64>;

/// An empty one: 1 µs to 10 minutes, 3 digits.
#[must_use]
pub fn new_latency() -> Latency {
    Histogram::new_with_bounds(1, 600_000_000, 3).expect("valid bounds")
}

/// What one phase of constant rate showed. Counts and latencies are those of messages due in the measured window.
#[derive(Clone, Debug)]
pub struct PhaseStats {
    /// Messages due per second.
    pub rate: f64,
    /// Length of the window in seconds.
    pub seconds: f64,
    pub sent: u64,
    /// Deliveries owed for them: one for each message and receiver.
    pub deliveries_expected: u64,
    /// Acks and deliveries that arrived within the window.
    pub acked_in_window: u64,
    pub delivered_in_window: u64,
    pub accepted: u64,
    pub delivered: u64,
    pub refused: BTreeMap<ReasonCode, u64>,
    /// Deliveries that were marked as repeated.
    pub retries: u64,
    /// From due to SENDACK, from due to RECV, from due to the RECV of the last receiver, and from due to leaving this
    /// program; µs.
    pub ack: Latency,
    pub recv: Latency,
    pub last_recv: Latency,
    pub send_lag: Latency,
    /// Processor seconds used within the window.
    pub server_cpu: Option<f64>,
    pub generator_cpu: f64,
    /// Why it was ended early.
    pub abort_reason: Option<String>,
}

impl PhaseStats {
    /// Nothing seen yet.
    #[must_use]
    pub fn new(rate: f64, seconds: f64) -> PhaseStats {
        PhaseStats {
            rate,
            seconds,
            sent: 0,
            deliveries_expected: 0,
            acked_in_window: 0,
            delivered_in_window: 0,
            accepted: 0,
            delivered: 0,
            refused: BTreeMap::new(),
            retries: 0,
            ack: new_latency(),
            recv: new_latency(),
            last_recv: new_latency(),
            send_lag: new_latency(),
            server_cpu: None,
            generator_cpu: 0.0,
            abort_reason: None,
        }
    }

    /// Share of a processor that this program used.
    #[must_use]
    pub fn generator_cpu_share(&self) -> f64 {
        self.generator_cpu / self.seconds
    }

    /// Receivers of each message, on average.
    #[must_use]
    pub fn fan_out(&self) -> f64 {
        self.deliveries_expected as f64 / self.sent.max(1) as f64
    }
}

/// The state once a second, for the progress line.
#[derive(Clone, Copy, Debug)]
pub struct ProgressTick {
    pub second: u64,
    pub warming_up: bool,
    pub sent: u64,
    pub acked: u64,
    pub delivered: u64,
    pub unacked: u64,
    pub undelivered: u64,
    pub rate: f64,
    pub ack_p99_us: u64,
    pub recv_p99_us: u64,
}
