//! The load generator for message workloads. It sends messages to the channels of a `Plan` on a schedule, records
//! latencies, and passes every SENDACK and RECV to the channel's `ChannelCheck`.
//!
//! A *receiver* is a client connection that receives the messages of one channel. A *phase* is a warm-up followed by a
//! measurement window, both at the same send rate. A message's *due time* is its scheduled send time. All `u64` times
//! are nanoseconds since the start of the run.

use anyhow::{Context, Result, anyhow, bail};
use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use wukong_client::{Event, OutgoingMessage};
use wukong_proto::{Flags, Recv, Text};

use super::check::{AckOutcome, ChannelCheck, DeliveryOutcome, Violations};
use super::message::MessageFactory;
use super::net::{ConnIndex, ConnPool, NetEvent, NetEventKind};
use super::phase::{PhaseStats, ProgressTick};
use super::plan::{ChannelSpec, Plan};
use super::server::Process;
use super::target::Target;
use super::verify::ExpectedChannel;

/// The maximum number of messages sent between two polls of the sockets.
const SEND_BURST_MAX: u32 = 128;
/// The maximum number of unacknowledged messages while [`ChannelLoad::fill`] sends at full speed.
const FILL_UNACKED_MAX: u64 = 2_000;
/// If the generator is behind schedule at the end of a phase, it keeps sending the overdue messages for up to this many
/// nanoseconds. Without this, the overdue messages would never be sent, and their delay would be missing from the
/// results.
const LATE_SEND_GRACE_NS: u64 = 2_000_000_000;

/// The role of a connection in the workload.
#[derive(Clone, Debug)]
enum ConnRole {
    /// Sends messages to its channels in round-robin order.
    Sender {
        /// The channels that this connection sends to, in ascending order.
        channel_indexes: Vec<u32>,
        /// The index of this connection among the senders of each of its channels.
        sender_index: usize,
        /// The number of messages sent, which is also the last `client_seq` used.
        sent: u32,
    },
    /// Receives the messages of one channel.
    Receiver {
        channel_index: u32,
        /// The index of this connection among the channel's receivers.
        receiver_index: usize,
    },
    /// A receiver that has deliberately stopped reading from its socket.
    Stalled,
}

struct ChannelState {
    spec: ChannelSpec,
    check: ChannelCheck,
}

/// The connections and channels of a run, with the state needed to send, time and check their messages.
pub struct ChannelLoad {
    net: ConnPool,
    messages: MessageFactory,
    channels: Vec<ChannelState>,
    /// The uid of each connection.
    uids: Vec<Text>,
    /// The role of each connection.
    roles: Vec<ConnRole>,
    violations: Violations,
    /// If `true`, the search for the highest sustainable rate (`--saturate`) continues after a violation.
    pub tolerate_violations: bool,
    start: Instant,
    /// A round-robin counter that selects the channel for the next message.
    next_channel: usize,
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
        let net = target.log_in_all(&plan.uids)?;
        let mut roles =
            vec![ConnRole::Sender { channel_indexes: Vec::new(), sender_index: 0, sent: 0 }; plan.uids.len()];
        let mut channels = Vec::with_capacity(plan.channels.len());
        for (no, spec) in (0..).zip(plan.channels) {
            for (sender_index, conn) in spec.senders.iter().enumerate() {
                if let ConnRole::Sender { channel_indexes, sender_index: position, .. } = &mut roles[*conn] {
                    channel_indexes.push(no);
                    *position = sender_index;
                }
            }
            for (receiver_index, conn) in spec.receivers.iter().enumerate() {
                roles[*conn] = ConnRole::Receiver { channel_index: no, receiver_index };
            }
            let check =
                ChannelCheck::new(spec.send_channel_id.as_str().to_owned(), spec.senders.len(), spec.receivers.len());
            channels.push(ChannelState { spec, check });
        }
        let mut load = ChannelLoad {
            net,
            messages,
            channels,
            uids: plan.uids.iter().map(|uid| uid.as_str().into()).collect(),
            roles,
            violations: Violations::default(),
            tolerate_violations: false,
            start: Instant::now(),
            next_channel: 0,
            payload: vec![0; payload],
            expected_payload: vec![0; payload],
            events: Vec::new(),
            sent: 0,
            acked: 0,
            delivered: 0,
            unacked: 0,
            undelivered: 0,
            window: (u64::MAX, 0),
            phase: PhaseStats::new(0.0, 1.0),
            lost_reason: None,
        };
        // Send one message to each channel, with at most 256 unacknowledged at a time, so that the server has every
        // channel in memory before the measurement.
        load.send_unpaced(load.channels.len() as u64, 256, &mut |_| {})?;
        Ok(load)
    }

    /// Sends `count` messages round-robin to all channels, as fast as the server acknowledges them. Calls `on_progress`
    /// once per second with the number of messages sent.
    ///
    /// # Errors
    /// Fails if polling fails, a connection is lost, or the server stops responding for 30 s.
    pub fn fill(&mut self, count: u64, on_progress: &mut dyn FnMut(u64)) -> Result<()> {
        self.send_unpaced(count, FILL_UNACKED_MAX, on_progress)
    }

    /// Sends `count` messages without a schedule, with at most `unacked_max` unacknowledged at a time. Then waits for
    /// all SENDACKs and deliveries.
    fn send_unpaced(&mut self, count: u64, unacked_max: u64, on_progress: &mut dyn FnMut(u64)) -> Result<()> {
        let (mut last_report, mut last_progress) = (Instant::now(), (self.acked, Instant::now()));
        for no in 0..count {
            self.send(self.elapsed());
            if (no + 1).is_multiple_of(u64::from(SEND_BURST_MAX)) {
                self.net.flush();
                self.poll_once(Duration::ZERO)?;
            }
            while self.unacked >= unacked_max {
                self.net.flush();
                self.poll_once(Duration::from_millis(100))?;
                if last_progress.0 != self.acked {
                    last_progress = (self.acked, Instant::now());
                }
                if let Some(reason) = &self.lost_reason {
                    bail!("{reason}");
                }
                if last_progress.1.elapsed() > Duration::from_secs(30) {
                    bail!("no SENDACK received for 30 s with {} messages pending; check the server", self.unacked);
                }
            }
            if last_report.elapsed() >= Duration::from_secs(1) {
                last_report = Instant::now();
                on_progress(no + 1);
            }
        }
        match self.drain(Duration::from_secs(30))? {
            true => Ok(()),
            false => Err(anyhow!(
                "sent {count} messages, but {} SENDACKs and {} deliveries are missing after 30 s; check the server{}",
                self.unacked,
                self.undelivered,
                self.lost_reason.as_deref().map(|reason| format!(" ({reason})")).unwrap_or_default()
            )),
        }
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

    /// Runs one phase: sends `rate` evenly spaced messages per second, first for `warmup` and then for `measured`.
    ///
    /// Calls `on_tick` once per second. The callback can abort the phase by returning `Break` with a reason. If
    /// `server` is given, its CPU time is measured.
    ///
    /// # Errors
    /// Fails if polling the sockets fails.
    pub fn run(
        &mut self,
        rate: f64,
        warmup: Duration,
        measured: Duration,
        server: Option<Process>,
        on_tick: &mut dyn FnMut(&ProgressTick) -> ControlFlow<String>,
    ) -> Result<PhaseStats> {
        let start_ns = self.elapsed();
        let window_start = start_ns + warmup.as_nanos() as u64;
        let window_end = window_start + measured.as_nanos() as u64;
        self.window = (window_start, window_end);
        self.phase = PhaseStats::new(rate, measured.as_secs_f64());
        let due_time = |k: u64| start_ns + (k as f64 * 1e9 / rate) as u64;
        let cpu = |p: Option<Process>| p.and_then(|p| p.cpu_seconds().ok());
        let sample_cpu = || (cpu(server), cpu(Some(Process::current())));
        let (mut cpu_before, mut cpu_after, mut next_message, mut second) = (None, None, 0, 1);
        let (before, mut prev_tick) = ([self.sent, self.acked, self.delivered], (self.sent, start_ns));
        loop {
            let mut now = self.elapsed();
            let mut burst = 0;
            while due_time(next_message) <= now.min(window_end - 1) && burst < SEND_BURST_MAX {
                self.send(due_time(next_message));
                (next_message, burst) = (next_message + 1, burst + 1);
            }
            self.net.flush();
            now = self.elapsed();
            if cpu_before.is_none() && now >= window_start {
                cpu_before = Some(sample_cpu());
            }
            if cpu_after.is_none() && now >= window_end {
                cpu_after = Some(sample_cpu());
            }
            let all_sent = due_time(next_message) >= window_end;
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
            let wake_at = due_time(next_message).min(next_tick).min(window_end);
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
        Ok(self.phase.clone())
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
            self.poll_once(remaining.min(Duration::from_millis(100)))?;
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
        self.phase.clone()
    }

    /// Makes `receivers` stop reading, and stops expecting deliveries to them. Call this only while no SENDACK or
    /// delivery is outstanding.
    pub fn stall(&mut self, receivers: impl Iterator<Item = ConnIndex>) {
        for conn in receivers {
            if let ConnRole::Receiver { channel_index, receiver_index } = self.roles[conn] {
                self.channels[channel_index as usize].check.mark_stalled(receiver_index);
                self.net.stall(conn);
                self.roles[conn] = ConnRole::Stalled;
            }
        }
    }

    /// Returns the number of stalled connections, and how many of them the server has closed.
    #[must_use]
    pub fn stalled_counts(&mut self) -> (u64, u64) {
        let stalled = |(conn, role): (ConnIndex, &ConnRole)| matches!(role, ConnRole::Stalled).then_some(conn);
        let stalled: Vec<ConnIndex> = self.roles.iter().enumerate().filter_map(stalled).collect();
        let closed = stalled.iter().filter(|conn| self.net.is_closed(**conn)).count();
        (stalled.len() as u64, closed as u64)
    }

    /// Ends the run and reports every missing SENDACK or delivery as a violation.
    ///
    /// Returns all violations, and the expected contents of each channel for the `verify` module.
    #[must_use]
    pub fn finish(mut self) -> (Violations, Vec<ExpectedChannel>) {
        for channel in &self.channels {
            channel.check.finish(&mut self.violations);
        }
        let expected =
            (0..).zip(&self.channels).map(|(index, c)| ExpectedChannel::from_check(index, &c.spec, &c.check)).collect();
        (self.violations, expected)
    }

    /// Queues one message for the next channel in round-robin order. `due` is its scheduled send time.
    fn send(&mut self, due: u64) {
        let index = self.next_channel % self.channels.len();
        self.next_channel += 1;
        let ChannelState { spec, check } = &mut self.channels[index];
        let no = check.on_send(due);
        self.messages.fill_payload(index as u32, no, &mut self.payload);
        let conn = spec.senders[no as usize % spec.senders.len()];
        let ConnRole::Sender { sent, .. } = &mut self.roles[conn] else {
            unreachable!("a sending connection must have the sender role");
        };
        *sent += 1;
        let message = OutgoingMessage {
            client_seq: *sent,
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
        if (self.window.0..self.window.1).contains(&due) {
            self.phase.sent += 1;
            self.phase.deliveries_expected += u64::from(check.receivers());
            let lag = (self.start.elapsed().as_nanos() as u64).saturating_sub(due) / 1000;
            self.phase.send_lag.saturating_record(lag.max(1));
        }
    }

    /// Maps a SENDACK's `client_seq` to (channel index, message number). Returns `None` if `conn` is not a sender.
    fn message_for_ack(&self, conn: ConnIndex, client_seq: u32) -> Option<(usize, u64)> {
        let ConnRole::Sender { channel_indexes, sender_index, .. } = &self.roles[conn] else {
            return None;
        };
        // A sender cycles through its channels in a fixed order, and `client_seq` counts its messages. The channel can
        // therefore be computed from `client_seq`.
        let (count, send_index) = (channel_indexes.len(), (client_seq as usize).wrapping_sub(1));
        let channel_index = *channel_indexes.get(send_index.checked_rem(count)?)? as usize;
        let no = (send_index / count * self.channels[channel_index].spec.senders.len() + sender_index) as u64;
        Some((channel_index, no))
    }

    fn is_in_window(&self, due: u64) -> bool {
        (self.window.0..self.window.1).contains(&due)
    }

    /// Waits up to `timeout` for socket events and handles them.
    fn poll_once(&mut self, timeout: Duration) -> Result<()> {
        let mut events = std::mem::take(&mut self.events);
        self.net.poll(timeout, &mut events).context("epoll")?;
        for NetEvent { conn, at, kind } in events.drain(..) {
            let at = at.saturating_duration_since(self.start).as_nanos() as u64;
            match kind {
                NetEventKind::Event(Event::SendAck(ack)) => match self.message_for_ack(conn, ack.client_seq) {
                    Some((channel_index, no)) => {
                        let check = &mut self.channels[channel_index].check;
                        let before = (check.unacked(), check.undelivered());
                        let outcome = check.on_ack(no, &ack, &mut self.violations);
                        self.update_totals(channel_index, before);
                        self.on_acked(outcome, at);
                    }
                    None => {
                        self.violations.add("SENDACK for unknown message", || format!("connection {conn}: {ack:?}"))
                    }
                },
                NetEventKind::Event(Event::Recv(recv)) => self.on_recv(conn, &recv, at),
                NetEventKind::Event(Event::Pong) => {}
                NetEventKind::Event(other) => {
                    self.violations.add("unexpected frame", || format!("connection {conn}: {other:?}"));
                }
                NetEventKind::Lost(reason) => {
                    self.violations.add("connection lost", || format!("{}: {reason}", self.uids[conn]));
                    self.lost_reason.get_or_insert(format!("connection {conn} was lost: {reason}"));
                }
            }
        }
        self.events = events;
        Ok(())
    }

    fn on_acked(&mut self, outcome: AckOutcome, at: u64) {
        match outcome {
            AckOutcome::Accepted { due } => {
                self.acked += 1;
                if self.is_in_window(at) {
                    self.phase.acked_in_window += 1;
                }
                if self.is_in_window(due) {
                    self.phase.accepted += 1;
                    self.phase.ack.saturating_record((at.saturating_sub(due) / 1000).max(1));
                }
            }
            AckOutcome::Refused(reason) => *self.phase.refused.entry(reason).or_default() += 1,
            AckOutcome::Violation => {}
        }
    }

    fn on_recv(&mut self, conn: usize, recv: &Recv, at: u64) {
        let parsed = self.messages.parse_client_msg_no(recv.client_msg_no.as_bytes());
        let (ConnRole::Receiver { channel_index, receiver_index: receiver }, Some((index, no))) =
            (&self.roles[conn], parsed)
        else {
            self.violations.add("foreign message", || format!("connection {conn}: {recv:?}"));
            return;
        };
        if *channel_index != index {
            self.violations.add("foreign message", || format!("connection {conn}: {recv:?}"));
            return;
        }
        let (receiver, index) = (*receiver, index as usize);
        self.messages.fill_payload(index as u32, no, &mut self.expected_payload);
        let ChannelState { spec, check } = &mut self.channels[index];
        let from = &self.uids[spec.senders[no as usize % spec.senders.len()]];
        let route_matches =
            recv.from_uid == *from && recv.channel_id == spec.recv_channel_id && recv.channel_type == spec.channel_type;
        let intact = route_matches && recv.payload == self.expected_payload;
        let before = (check.unacked(), check.undelivered());
        let outcome = check.on_recv(receiver, no, recv, intact, &mut self.violations);
        self.update_totals(index, before);
        // Without a RECVACK, the server would retransmit the message.
        self.net.recv_ack(conn, recv).expect("a received seq should fit in a RECVACK");
        match outcome {
            DeliveryOutcome::First { due, is_last } => {
                self.delivered += 1;
                if self.is_in_window(at) {
                    self.phase.delivered_in_window += 1;
                }
                if self.is_in_window(due) {
                    self.phase.delivered += 1;
                    let latency_us = (at.saturating_sub(due) / 1000).max(1);
                    self.phase.recv.saturating_record(latency_us);
                    if is_last {
                        self.phase.last_recv.saturating_record(latency_us);
                    }
                }
            }
            DeliveryOutcome::Retry => self.phase.retries += 1,
            DeliveryOutcome::Violation => {}
        }
    }

    /// Updates the run's `unacked` and `undelivered` totals after a change in channel `index`. `before` holds the
    /// channel's values of these two counts before the change.
    fn update_totals(&mut self, index: usize, before: (u64, u64)) {
        let check = &self.channels[index].check;
        self.unacked = self.unacked - before.0 + check.unacked();
        self.undelivered = self.undelivered - before.1 + check.undelivered();
    }
}
