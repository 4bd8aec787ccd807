//! The load generator for message workloads. It sends messages to the channels of a `Plan` on a schedule, records
//! latencies, and passes every SENDACK and RECV to the channel's `ChannelCheck`.
//!
//! A *receiver* is a client connection that receives the messages of a channel. A *phase* is a warm-up followed by a
//! measurement window, both with the same pacing. A message's *due time* is its scheduled send time. All `u64` times
//! are nanoseconds since the start of the run.

mod responses;

use anyhow::{Result, anyhow};
use std::collections::HashMap;
use std::ops::{ControlFlow, Range};
use std::time::{Duration, Instant};

use wukong_client::OutgoingMessage;
use wukong_proto::Flags;

use super::check::{ChannelCheck, Violations};
use super::message::MessageFactory;
use super::net::{ConnIndex, ConnPool, NetEvent};
use super::phase::{Pacing, PhaseStats, ProgressTick};
use super::plan::{ChannelSpec, Plan};
use super::server::Process;
use super::target::Target;
use super::verify::ExpectedChannel;

/// The maximum number of messages sent between two polls of the sockets.
const SEND_BURST_MAX: u32 = 128;
/// The maximum number of unacknowledged messages while [`ChannelLoad::fill`] sends at full speed.
const FILL_UNACKED_MAX: usize = 2_000;
/// The maximum number of unacknowledged messages while [`ChannelLoad::start`] creates the channels.
pub const CREATE_UNACKED_MAX: usize = 256;
/// [`ChannelLoad::send_batch`] gives up if the server does not respond for this long.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait for socket events while no message is due.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// If the generator is behind schedule at the end of a phase, it keeps sending the overdue messages for up to this many
/// nanoseconds. Without this, the overdue messages would never be sent, and their delay would be missing from the
/// results.
const LATE_SEND_GRACE_NS: u64 = 2_000_000_000;

/// The due times of a series of messages.
struct Schedule {
    pacing: Pacing,
    start_ns: u64,
    /// No message is due at or after this time.
    end_ns: u64,
    /// The number of messages that the run had sent before the series.
    sent_before: u64,
    /// The maximum number of messages in the series.
    count: u64,
}

impl Schedule {
    /// Returns the due time of the next message, or `u64::MAX` if there is none. The run has sent `sent` messages, of
    /// which `unacked` wait for a SENDACK.
    fn due_time(&self, sent: u64, unacked: u64, now: u64) -> u64 {
        let no = sent - self.sent_before;
        let due = match self.pacing {
            Pacing::Rate(rate) => self.start_ns + (no as f64 * 1e9 / rate) as u64,
            Pacing::InFlight(max) if unacked < max as u64 => now,
            Pacing::InFlight(_) => u64::MAX,
        };
        if no < self.count && due < self.end_ns { due } else { u64::MAX }
    }
}

/// A channel of the run, with the check of its messages.
struct TrackedChannel {
    spec: ChannelSpec,
    check: ChannelCheck,
}

/// The connections and channels of a run, with the state needed to send, time and check their messages.
pub struct ChannelLoad {
    net: ConnPool,
    messages: MessageFactory,
    channels: Vec<TrackedChannel>,
    /// The indexes of the channels that get messages, in round-robin order. At first, all channels are selected.
    pub selected: Range<usize>,
    /// The uid of each connection.
    uids: Vec<String>,
    /// The last `client_seq` that each connection has used.
    client_seqs: Vec<u32>,
    /// The (channel index, message number) of each SEND that waits for its SENDACK, by (connection, `client_seq`).
    pending: HashMap<(ConnIndex, u32), (usize, u64)>,
    violations: Violations,
    /// If `true`, the search for the highest sustainable rate (`--saturate`) continues after a violation.
    pub tolerate_violations: bool,
    start: Instant,
    payload: Vec<u8>,
    expected_payload: Vec<u8>,
    events: Vec<NetEvent>,
    /// Messages sent since the start of the run, inside or outside the measurement window.
    sent: u64,
    /// Messages accepted since the start of the run.
    acked: u64,
    /// Deliveries since the start of the run, excluding retransmissions.
    delivered: u64,
    /// Messages that are waiting for a SENDACK.
    unacked: u64,
    /// Expected deliveries that have not arrived yet.
    undelivered: u64,
    /// The start (inclusive) and end (exclusive) of the current measurement window. The range is empty before the first
    /// phase.
    window: (u64, u64),
    phase: PhaseStats,
    /// The error for the first lost connection, if any. A lost connection aborts the run.
    lost_reason: Option<String>,
}

impl ChannelLoad {
    /// Logs in all users of `plan` and sends one message to each channel to activate it.
    ///
    /// The groups must already exist. `payload` is the payload size in bytes.
    ///
    /// # Errors
    /// Fails if the server is unreachable, rejects a login or does not respond.
    pub fn start(target: &Target, messages: MessageFactory, plan: Plan, payload: usize) -> Result<ChannelLoad> {
        let mut load = ChannelLoad::connect(target, messages, plan, payload)?;
        let phase = load.send_batch(load.channels.len() as u64, Pacing::InFlight(CREATE_UNACKED_MAX), &mut |_| {})?;
        ensure_completed(phase.abort_reason)?;
        Ok(load)
    }

    /// Logs in all users of `plan` like [`start`](Self::start), but sends no message.
    ///
    /// # Errors
    /// Fails if the server is unreachable, rejects a login or does not respond.
    pub fn connect(target: &Target, messages: MessageFactory, plan: Plan, payload: usize) -> Result<ChannelLoad> {
        let channels = plan.channels.into_iter().map(|spec| TrackedChannel { check: spec.new_check(), spec });
        Ok(ChannelLoad {
            net: target.log_in_all(&plan.uids)?,
            messages,
            selected: 0..channels.len(),
            channels: channels.collect(),
            client_seqs: vec![0; plan.uids.len()],
            uids: plan.uids,
            pending: HashMap::new(),
            violations: Violations::default(),
            tolerate_violations: false,
            start: Instant::now(),
            payload: vec![0; payload],
            expected_payload: vec![0; payload],
            events: Vec::new(),
            sent: 0,
            acked: 0,
            delivered: 0,
            unacked: 0,
            undelivered: 0,
            window: (u64::MAX, 0),
            phase: PhaseStats::new(Pacing::Rate(0.0), 1.0),
            lost_reason: None,
        })
    }

    /// Closes all connections, so that the nodes of a cluster need not drain them. Call [`reconnect`](Self::reconnect)
    /// before the next message.
    ///
    /// # Errors
    /// Fails if the poller cannot be created.
    pub fn disconnect(&mut self) -> Result<()> {
        self.net = ConnPool::new()?;
        Ok(())
    }

    /// Logs in all users again, after the server was restarted. The checks continue across the restart.
    ///
    /// # Errors
    /// Fails if the server is unreachable, rejects a login or does not respond.
    pub fn reconnect(&mut self, target: &Target) -> Result<()> {
        self.net = target.log_in_all(&self.uids)?;
        Ok(())
    }

    /// Sends `count` messages as fast as the server acknowledges them. Calls `on_progress` once per second with the
    /// number of messages sent.
    ///
    /// # Errors
    /// Fails if polling fails, a connection is lost, or the server stops responding for 30 s.
    pub fn fill(&mut self, count: u64, on_progress: &mut dyn FnMut(u64)) -> Result<()> {
        ensure_completed(self.send_batch(count, Pacing::InFlight(FILL_UNACKED_MAX), on_progress)?.abort_reason)
    }

    /// Sends exactly `count` messages, and waits for all SENDACKs and deliveries. The measurement window of the
    /// returned statistics covers this whole time. Calls `on_progress` once per second with the number of messages
    /// sent. The phase is aborted if a connection is lost or the server stops responding for 30 s.
    ///
    /// # Errors
    /// Fails if polling the sockets fails.
    pub fn send_batch(&mut self, count: u64, pacing: Pacing, on_progress: &mut dyn FnMut(u64)) -> Result<PhaseStats> {
        let start_ns = self.elapsed();
        let sent_before = self.sent;
        let cpu_before = Process::current().cpu_seconds()?;
        self.window = (start_ns, u64::MAX);
        self.phase = PhaseStats::new(pacing, 0.0);
        let schedule = Schedule { pacing, start_ns, end_ns: u64::MAX, sent_before, count };
        let mut last_report = Instant::now();
        let mut last_progress = (0, Instant::now());
        while self.sent < sent_before + count || self.outstanding() > 0 {
            let wait = self.send_due(&schedule).saturating_sub(self.elapsed());
            self.poll_once(Duration::from_nanos(wait).min(POLL_INTERVAL))?;
            let responses = self.sent - self.unacked + self.delivered;
            if last_progress.0 != responses || self.outstanding() == 0 {
                last_progress = (responses, Instant::now());
            }
            if self.lost_reason.is_some() || last_progress.1.elapsed() > RESPONSE_TIMEOUT {
                let missing = format!("{} SENDACKs and {} deliveries are missing", self.unacked, self.undelivered);
                let timeout = format!("no response for {RESPONSE_TIMEOUT:?}, and {missing}; check the server");
                self.phase.abort_reason = Some(self.lost_reason.clone().unwrap_or(timeout));
                break;
            }
            if last_report.elapsed() >= Duration::from_secs(1) {
                last_report = Instant::now();
                on_progress(self.sent - sent_before);
            }
        }
        self.net.flush();
        self.phase.seconds = (self.elapsed() - start_ns) as f64 / 1e9;
        self.phase.generator_cpu = Process::current().cpu_seconds()? - cpu_before;
        Ok(self.last_phase())
    }

    /// Keeps the connections alive for `duration` without sending messages, and checks every frame that arrives.
    ///
    /// # Errors
    /// Fails if polling fails or a connection is lost.
    pub fn idle(&mut self, duration: Duration) -> Result<()> {
        let deadline = Instant::now() + duration;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            self.net.flush();
            self.poll_once(remaining.min(POLL_INTERVAL))?;
            if remaining.is_zero() || self.lost_reason.is_some() {
                return ensure_completed(self.lost_reason.clone());
            }
        }
    }

    /// Sends the messages of `schedule` that are due, up to `SEND_BURST_MAX`. Returns the due time of the next message,
    /// or `u64::MAX` if the schedule is complete or waits for a SENDACK.
    fn send_due(&mut self, schedule: &Schedule) -> u64 {
        let now = self.elapsed();
        let burst_end = self.sent + u64::from(SEND_BURST_MAX);
        let mut due = schedule.due_time(self.sent, self.unacked, now);
        while due <= now && self.sent < burst_end {
            self.send(due);
            due = schedule.due_time(self.sent, self.unacked, now);
        }
        self.net.flush();
        due
    }

    fn elapsed(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Returns the number of messages that the server has accepted so far.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        self.acked
    }

    /// Returns the average number of receivers per channel.
    #[must_use]
    pub fn average_fan_out(&self) -> f64 {
        let deliveries: u64 = self.channels.iter().map(|c| u64::from(c.check.receivers())).sum();
        deliveries as f64 / self.channels.len() as f64
    }

    /// Returns the violations found so far.
    #[must_use]
    pub fn violations(&self) -> &Violations {
        &self.violations
    }

    /// Runs one phase: sends messages with `pacing`, first for `warmup` and then for `measured`.
    ///
    /// Calls `on_tick` once per second. The callback can abort the phase by returning `Break` with a reason. If
    /// `server` is given, its CPU time is measured.
    ///
    /// # Errors
    /// Fails if polling the sockets fails.
    pub fn run(
        &mut self,
        pacing: Pacing,
        warmup: Duration,
        measured: Duration,
        server: Option<Process>,
        on_tick: &mut dyn FnMut(&ProgressTick) -> ControlFlow<String>,
    ) -> Result<PhaseStats> {
        let start_ns = self.elapsed();
        let window_start = start_ns + warmup.as_nanos() as u64;
        let window_end = window_start + measured.as_nanos() as u64;
        self.window = (window_start, window_end);
        self.phase = PhaseStats::new(pacing, measured.as_secs_f64());
        let schedule = Schedule { pacing, start_ns, end_ns: window_end, sent_before: self.sent, count: u64::MAX };
        let cpu = |p: Option<Process>| p.and_then(|p| p.cpu_seconds().ok());
        let sample_cpu = || (cpu(server), cpu(Some(Process::current())));
        let mut cpu_before = None;
        let mut cpu_after = None;
        let mut second = 1;
        let before = [self.sent, self.acked, self.delivered];
        let mut prev_tick = (self.sent, start_ns);
        loop {
            let next_due = self.send_due(&schedule);
            let now = self.elapsed();
            if cpu_before.is_none() && now >= window_start {
                cpu_before = Some(sample_cpu());
            }
            if cpu_after.is_none() && now >= window_end {
                cpu_after = Some(sample_cpu());
            }
            let all_sent = next_due == u64::MAX;
            if now >= window_end + if all_sent { 0 } else { LATE_SEND_GRACE_NS } || self.phase.abort_reason.is_some() {
                break;
            }
            let next_tick = start_ns + second * 1_000_000_000;
            if now >= next_tick {
                let rate = (self.sent - prev_tick.0) as f64 * 1e9 / (now - prev_tick.1) as f64;
                let state = self.tick(second, next_tick <= window_start, rate, before);
                prev_tick = (self.sent, now);
                second += 1;
                if let ControlFlow::Break(reason) = on_tick(&state) {
                    self.phase.abort_reason = Some(reason);
                }
            }
            let wake_at = next_due.min(next_tick).min(window_end);
            self.poll_once(Duration::from_nanos(wake_at.saturating_sub(self.elapsed())))?;
            if let Some(reason) = &self.lost_reason {
                self.phase.abort_reason = Some(reason.clone());
            }
        }
        let after = cpu_after.unwrap_or_else(sample_cpu);
        if let Some((server_before, own_before)) = cpu_before {
            self.phase.server_cpu = server_before.zip(after.0).map(|(before, after)| after - before);
            self.phase.generator_cpu = own_before.zip(after.1).map_or(0.0, |(before, after)| after - before);
        }
        Ok(self.last_phase())
    }

    /// Returns the progress of the current phase. `sent`, `acked` and `delivered` are the run's totals at the start of
    /// the phase.
    fn tick(&self, second: u64, warming_up: bool, rate: f64, [sent, acked, delivered]: [u64; 3]) -> ProgressTick {
        ProgressTick {
            second,
            warming_up,
            sent: self.sent - sent,
            acked: self.acked - acked,
            delivered: self.delivered - delivered,
            unacked: self.unacked,
            undelivered: self.undelivered,
            rate,
            ack_p99_us: self.phase.ack.value_at_quantile(0.99),
            recv_p99_us: self.phase.recv.value_at_quantile(0.99),
        }
    }

    /// Waits for all outstanding SENDACKs and deliveries. Returns `false` on timeout or if a connection was lost.
    ///
    /// # Errors
    /// Fails if polling the sockets fails.
    pub fn drain(&mut self, timeout: Duration) -> Result<bool> {
        let deadline = Instant::now() + timeout;
        while self.outstanding() > 0 && self.lost_reason.is_none() {
            let remaining = deadline.saturating_duration_since(Instant::now());
            if remaining.is_zero() {
                return Ok(false);
            }
            self.net.flush();
            self.poll_once(remaining.min(POLL_INTERVAL))?;
        }
        self.net.flush();
        Ok(self.lost_reason.is_none())
    }

    /// Returns the number of SENDACKs and deliveries that have not arrived yet.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.unacked + self.undelivered
    }

    /// Returns the statistics of the latest phase, including responses that arrived after it ended.
    #[must_use]
    pub fn last_phase(&self) -> PhaseStats {
        let rate = self.phase.in_flight.map_or(self.phase.rate, |_| self.phase.sent as f64 / self.phase.seconds);
        PhaseStats { rate, ..self.phase.clone() }
    }

    /// Ends the run and reports every missing SENDACK or delivery as a violation.
    ///
    /// Returns all violations, and the expected contents of each channel for the `verify` module.
    #[must_use]
    pub fn finish(mut self) -> (Violations, Vec<ExpectedChannel>) {
        for channel in &self.channels {
            channel.check.finish(&mut self.violations);
        }
        let expected = self.expected();
        (self.violations, expected)
    }

    /// Returns the expected contents of each channel so far.
    #[must_use]
    pub fn expected(&self) -> Vec<ExpectedChannel> {
        (0..).zip(&self.channels).map(|(index, c)| ExpectedChannel::from_check(index, &c.spec, &c.check)).collect()
    }

    /// Queues one message for the next channel. `due` is its scheduled send time.
    fn send(&mut self, due: u64) {
        let index = self.selected.start + (self.sent % self.selected.len() as u64) as usize;
        let is_measured = self.is_in_window(due);
        let TrackedChannel { spec, check } = &mut self.channels[index];
        let no = check.on_send(due);
        self.messages.fill_payload(index as u32, no, &mut self.payload);
        let conn = spec.senders[no as usize % spec.senders.len()];
        self.client_seqs[conn] += 1;
        self.pending.insert((conn, self.client_seqs[conn]), (index, no));
        let message = OutgoingMessage {
            client_seq: self.client_seqs[conn],
            client_msg_no: &self.messages.client_msg_no(index as u32, no),
            channel_id: &spec.send_channel_id,
            channel_type: spec.channel_type,
            flags: Flags::RED_DOT,
            payload: &self.payload,
        };
        self.net.send(conn, &message).expect("the payload size was validated at startup");
        self.sent += 1;
        self.unacked += 1;
        self.undelivered += u64::from(check.receivers());
        if is_measured {
            self.phase.sent += 1;
            self.phase.deliveries_expected += u64::from(check.receivers());
            let lag = (self.start.elapsed().as_nanos() as u64).saturating_sub(due) / 1000;
            self.phase.send_lag.saturating_record(lag.max(1));
        }
    }
}

/// Converts the reason why a step was aborted, if any, into an error.
fn ensure_completed(abort_reason: Option<String>) -> Result<()> {
    abort_reason.map_or(Ok(()), |reason| Err(anyhow!(reason)))
}
