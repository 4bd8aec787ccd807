//! Statistics of a phase: a warm-up followed by a measurement window, both with the same pacing.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use wukong_proto::ReasonCode;

/// A latency histogram in microseconds.
pub type Latency = Histogram<u64>;

/// Creates an empty histogram that covers 1 µs to 10 minutes with 3 significant digits.
#[must_use]
pub fn new_latency() -> Latency {
    Histogram::new_with_bounds(1, 600_000_000, 3).expect("valid bounds")
}

/// Controls when the next message is sent.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pacing {
    /// Keeps at most this many messages in flight (closed loop).
    InFlight(usize),
    /// Starts this many messages per second, regardless of how many are in flight (open loop).
    Rate(f64),
}

/// The measurements of one phase.
///
/// Unless a field says otherwise, it covers the messages whose scheduled send time is in the measurement window.
#[derive(Clone, Debug)]
pub struct PhaseStats {
    /// The scheduled send rate, in messages per second. In a closed loop, this is the rate that was reached.
    pub rate: f64,
    /// The limit on unacknowledged messages in a closed loop, or `None` in an open loop.
    pub in_flight: Option<usize>,
    /// The length of the measurement window, in seconds.
    pub seconds: f64,
    /// Messages sent.
    pub sent: u64,
    /// Deliveries expected: one for each message and each connection that must receive it.
    pub deliveries_expected: u64,
    /// Successful SENDACKs that arrived within the window, regardless of when the message was scheduled.
    pub acked_in_window: u64,
    /// Deliveries that arrived within the window, regardless of when the message was scheduled.
    pub delivered_in_window: u64,
    /// Messages that the server accepted.
    pub accepted: u64,
    /// Deliveries received, excluding retransmissions.
    pub delivered: u64,
    /// Rejected messages by reason code, including those in the warm-up.
    pub refused: BTreeMap<ReasonCode, u64>,
    /// Retransmitted deliveries (DUP flag), including those in the warm-up.
    pub retries: u64,
    /// Time from the scheduled send to the SENDACK.
    pub ack: Latency,
    /// Time from the scheduled send to the RECV, with one sample per receiving connection.
    pub recv: Latency,
    /// Time from the scheduled send until the last receiving connection has the message.
    pub last_recv: Latency,
    /// Time from the scheduled send to the actual send. This delay is caused by the load generator, not by the server.
    pub send_lag: Latency,
    /// CPU seconds that the server used within the window. `None` if they could not be measured.
    pub server_cpu: Option<f64>,
    /// CPU seconds that the generator used within the window.
    pub generator_cpu: f64,
    /// The reason why the phase was aborted, or `None` if it completed.
    pub abort_reason: Option<String>,
}

impl PhaseStats {
    /// Creates empty statistics for a phase with a window of `seconds`.
    #[must_use]
    pub fn new(pacing: Pacing, seconds: f64) -> PhaseStats {
        let (rate, in_flight) = match pacing {
            Pacing::InFlight(max) => (0.0, Some(max)),
            Pacing::Rate(rate) => (rate, None),
        };
        PhaseStats {
            rate,
            in_flight,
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

    /// Returns the generator's CPU usage within the window, where 1.0 is one full CPU.
    #[must_use]
    pub fn generator_cpu_share(&self) -> f64 {
        self.generator_cpu / self.seconds
    }

    /// Returns the average number of receiving connections per message.
    #[must_use]
    pub fn fan_out(&self) -> f64 {
        self.deliveries_expected as f64 / self.sent.max(1) as f64
    }
}

/// The progress of a phase, reported once per second.
#[derive(Clone, Copy, Debug)]
pub struct ProgressTick {
    /// Seconds since the start of the phase.
    pub second: u64,
    pub warming_up: bool,
    /// Messages sent since the start of the phase.
    pub sent: u64,
    /// Messages accepted since the start of the phase.
    pub acked: u64,
    /// Deliveries since the start of the phase.
    pub delivered: u64,
    /// Messages that are waiting for a SENDACK.
    pub unacked: u64,
    /// Expected deliveries that have not arrived yet.
    pub undelivered: u64,
    /// Messages sent per second since the previous tick.
    pub rate: f64,
    pub ack_p99_us: u64,
    pub recv_p99_us: u64,
}

impl ProgressTick {
    /// Prints the progress to stderr.
    pub fn print(&self) {
        let ms = |us: u64| us as f64 / 1000.0;
        eprintln!(
            "{:3} s {} {:.0}/s  sent {}  acked {}  delivered {}  waiting {}  P99 so far: SENDACK {:.1} RECV {:.1} ms",
            self.second,
            if self.warming_up { "warm-up" } else { "measure" },
            self.rate,
            self.sent,
            self.acked,
            self.delivered,
            self.unacked,
            ms(self.ack_p99_us),
            ms(self.recv_p99_us),
        );
    }
}
