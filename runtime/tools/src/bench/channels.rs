//! Channels under load: who writes where by which schedule, and whether everything comes out as it must.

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

/// Messages that leave before the sockets are looked at again.
const SEND_BURST_MAX: u32 = 128;
/// Messages without SENDACK while a store is filled as fast as the server takes them.
const FILL_UNACKED_MAX: u64 = 2_000;
/// How long after the end of a phase messages still leave that were due in it; ns. Without them a pause of this program at the end
/// would be missing from the figures.
const LATE_SEND_GRACE_NS: u64 = 2_000_000_000;

/// What a connection is there for.
#[derive(Clone, Debug)]
enum ConnRole {
    /// Writes to these rooms by turns, as number `at` of the writers of each, and has sent so many messages.
    Sender {
        channel_indexes: Vec<u32>,
        sender_index: usize,
        sent: u32,
    },
    Receiver {
        channel_index: u32,
        receiver_index: usize,
    },
    /// Was told to read no more.
    Stalled,
}

struct ChannelState {
    spec: ChannelSpec,
    check: ChannelCheck,
}

/// The channels and everybody in them.
pub struct ChannelLoad {
    net: ConnPool,
    messages: MessageFactory,
    channels: Vec<ChannelState>,
    uids: Vec<Text>,
    roles: Vec<ConnRole>,
    violations: Violations,
    /// A search of the highest rate goes on after violations.
    pub tolerate_violations: bool,
    start: Instant,
    next_channel: usize,
    payload: Vec<u8>,
    expected_payload: Vec<u8>,
    events: Vec<NetEvent>,
    /// Since the start of the run, whatever the window.
    sent: u64,
    acked: u64,
    delivered: u64,
    unacked: u64,
    undelivered: u64,
    window: (u64, u64),
    phase: PhaseStats,
    lost_reason: Option<String>,
}

impl ChannelLoad {
    /// Logs everyone in and sends one message to each channel, so that all are active. Groups exist already.
    ///
    /// # Errors
    /// The server is not there, refuses a login, or does not answer.
    pub fn start(target: &Target, messages: MessageFactory, plan: Plan, payload: usize) -> Result<ChannelLoad, String> {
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
        let mut channels = ChannelLoad {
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
        channels.activate_channels()?;
        Ok(channels)
    }

    fn activate_channels(&mut self) -> Result<(), String> {
        self.send_unpaced(self.channels.len() as u64, 256, &mut |_| {})
    }

    /// Sends `count` messages, by turns to all channels, as fast as the server acknowledges them. `said` is told once a
    /// second how many are sent.
    ///
    /// # Errors
    /// This program cannot go on, or the server does not keep on answering.
    pub fn fill(&mut self, count: u64, on_progress: &mut dyn FnMut(u64)) -> Result<(), String> {
        self.send_unpaced(count, FILL_UNACKED_MAX, on_progress)
    }

    fn send_unpaced(&mut self, count: u64, unacked_max: u64, on_progress: &mut dyn FnMut(u64)) -> Result<(), String> {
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
                    return Err(reason.clone());
                }
                if last_progress.1.elapsed() > Duration::from_secs(30) {
                    return Err(format!(
                        "{} messages have no SENDACK after 30 s: is the server healthy?",
                        self.unacked
                    ));
                }
            }
            if last_report.elapsed() >= Duration::from_secs(1) {
                last_report = Instant::now();
                on_progress(no + 1);
            }
        }
        match self.drain(Duration::from_secs(30))? {
            true => Ok(()),
            false => Err(format!(
                "of {count} messages {} have no SENDACK and {} deliveries are missing after 30 s: is the server healthy?{}",
                self.unacked,
                self.undelivered,
                self.lost_reason.as_deref().map(|reason| format!(" ({reason})")).unwrap_or_default()
            )),
        }
    }

    fn elapsed(&self) -> u64 {
        self.start.elapsed().as_nanos() as u64
    }

    /// Messages accepted so far.
    #[must_use]
    pub fn accepted(&self) -> u64 {
        self.acked
    }

    /// Deliveries that each message costs, on average over the channels.
    #[must_use]
    pub fn average_fan_out(&self) -> f64 {
        let deliveries: u64 = self.channels.iter().map(|c| u64::from(c.check.receivers())).sum();
        deliveries as f64 / self.channels.len() as f64
    }

    /// The violations so far.
    #[must_use]
    pub fn violations(&self) -> &Violations {
        &self.violations
    }

    /// Sends `rate` messages a second, evenly: for `warm_up`, then for `measured`. `watch` is asked once a second, and
    /// ends the phase with a reason.
    ///
    /// # Errors
    /// This program cannot go on.
    pub fn run(
        &mut self,
        rate: f64,
        warmup: Duration,
        measured: Duration,
        server: Option<Process>,
        on_tick: &mut dyn FnMut(&ProgressTick) -> ControlFlow<String>,
    ) -> Result<PhaseStats, String> {
        let start_ns = self.elapsed();
        let window_start = start_ns + warmup.as_nanos() as u64;
        let window_end = window_start + measured.as_nanos() as u64;
        self.window = (window_start, window_end);
        self.phase = PhaseStats::new(rate, measured.as_secs_f64());
        let due_time = |k: u64| start_ns + (k as f64 * 1e9 / rate) as u64;
        let cpu = |p: Option<Process>| p.and_then(|p| p.cpu_seconds().ok());
        let sample_cpu = || (cpu(server), cpu(Some(Process::current())));
        let (mut cpu_before, mut cpu_after, mut next, mut second) = (None, None, 0, 1);
        let (before, mut prev_tick) = ([self.sent, self.acked, self.delivered], (self.sent, start_ns));
        loop {
            let mut now = self.elapsed();
            let mut burst = 0;
            while due_time(next) <= now.min(window_end - 1) && burst < SEND_BURST_MAX {
                self.send(due_time(next));
                (next, burst) = (next + 1, burst + 1);
            }
            self.net.flush();
            now = self.elapsed();
            if cpu_before.is_none() && now >= window_start {
                cpu_before = Some(sample_cpu());
            }
            if cpu_after.is_none() && now >= window_end {
                cpu_after = Some(sample_cpu());
            }
            let all_sent = due_time(next) >= window_end;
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
            let wake_at = due_time(next).min(next_tick).min(window_end);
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

    /// How a phase stands, before which so many messages had been sent, acknowledged and delivered.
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

    /// Waits until nothing is outstanding; false if that took longer than `most`.
    ///
    /// # Errors
    /// This program cannot go on.
    pub fn drain(&mut self, timeout: Duration) -> Result<bool, String> {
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

    /// SENDACKs and deliveries that are missing.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.unacked + self.undelivered
    }

    /// The latest phase, with what arrived since it ended.
    #[must_use]
    pub fn last_phase(&self) -> PhaseStats {
        self.phase.clone()
    }

    /// These receivers read no more, and are owed nothing from now on. To be called while nothing is outstanding.
    pub fn stall(&mut self, receivers: impl Iterator<Item = ConnIndex>) {
        for conn in receivers {
            if let ConnRole::Receiver { channel_index, receiver_index } = self.roles[conn] {
                self.channels[channel_index as usize].check.mark_stalled(receiver_index);
                self.net.stall(conn);
                self.roles[conn] = ConnRole::Stalled;
            }
        }
    }

    /// How many connections read no more, and how many of them the server has closed.
    #[must_use]
    pub fn stalled_counts(&mut self) -> (u64, u64) {
        let stalled = |(conn, role): (ConnIndex, &ConnRole)| matches!(role, ConnRole::Stalled).then_some(conn);
        let stalled: Vec<ConnIndex> = self.roles.iter().enumerate().filter_map(stalled).collect();
        let closed = stalled.iter().filter(|conn| self.net.is_closed(**conn)).count();
        (stalled.len() as u64, closed as u64)
    }

    /// Ends the run: whatever is missing now is lost. What must be stored is for [`verify`](super::verify).
    #[must_use]
    pub fn finish(mut self) -> (Violations, Vec<ExpectedChannel>) {
        for channel in &self.channels {
            channel.check.finish(&mut self.violations);
        }
        let expected =
            (0..).zip(&self.channels).map(|(index, c)| ExpectedChannel::from_check(index, &c.spec, &c.check)).collect();
        (self.violations, expected)
    }

    fn send(&mut self, due: u64) {
        let index = self.next_channel % self.channels.len();
        self.next_channel += 1;
        let ChannelState { spec, check } = &mut self.channels[index];
        let no = check.on_send(due);
        self.messages.fill_payload(index as u32, no, &mut self.payload);
        let conn = spec.senders[no as usize % spec.senders.len()];
        let ConnRole::Sender { sent, .. } = &mut self.roles[conn] else {
            unreachable!("a sender does not receive");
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
        self.net.send(conn, &message).expect("sizes were checked at the start");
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

    /// Which message of which channel the SENDACK with this client seq is for.
    fn message_for_ack(&self, conn: ConnIndex, client_seq: u32) -> Option<(usize, u64)> {
        let ConnRole::Sender { channel_indexes, sender_index, .. } = &self.roles[conn] else {
            return None;
        };
        // Its rooms come up in turn, so the count says which it was.
        let (count, send_index) = (channel_indexes.len(), (client_seq as usize).wrapping_sub(1));
        let channel_index = *channel_indexes.get(send_index.checked_rem(count)?)? as usize;
        let no = (send_index / count * self.channels[channel_index].spec.senders.len() + sender_index) as u64;
        Some((channel_index, no))
    }

    fn is_in_window(&self, due: u64) -> bool {
        (self.window.0..self.window.1).contains(&due)
    }

    fn poll_once(&mut self, timeout: Duration) -> Result<(), String> {
        let mut events = std::mem::take(&mut self.events);
        self.net.poll(timeout, &mut events).map_err(|e| format!("epoll: {e}"))?;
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
        // Without it the server would send the message again.
        self.net.recv_ack(conn, recv).expect("a seq that was received can be sent");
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

    /// Keeps the sums over all channels in step with one, whose counts were `before`.
    fn update_totals(&mut self, index: usize, before: (u64, u64)) {
        let check = &self.channels[index].check;
        self.unacked = self.unacked - before.0 + check.unacked();
        self.undelivered = self.undelivered - before.1 + check.undelivered();
    }
}
