//! Channels under load: who writes where by which schedule, and whether everything comes out as it must.

use std::ops::ControlFlow;
use std::time::{Duration, Instant};

use wukong_client::{Event, Outgoing};
use wukong_proto::{Flags, Recv, Text};

use super::check::{Acked, ChannelCheck, Delivered, Flaws};
use super::message::Messages;
use super::net::{ConnNo, Happened, Net, What};
use super::phase::{Phase, Tick};
use super::plan::{Plan, Room};
use super::server::Process;
use super::target::Target;
use super::verify::Expected;

/// Messages that leave before the sockets are looked at again.
const BURST: u32 = 128;
/// Messages without SENDACK while a store is filled as fast as the server takes them.
const FILL_UNACKED: u64 = 2_000;
/// How long after the end of a phase messages still leave that were due in it; ns. Without them a pause of this program at the end
/// would be missing from the figures.
const OVERTIME: u64 = 2_000_000_000;

/// What a connection is there for.
#[derive(Clone, Debug)]
enum Seat {
    /// Writes to these rooms by turns, as number `at` of the writers of each, and has sent so many messages.
    Sender {
        rooms: Vec<u32>,
        at: usize,
        sent: u32,
    },
    Receiver {
        room: u32,
        at: usize,
    },
    /// Was told to read no more.
    Stalled,
}

struct Channel {
    room: Room,
    check: ChannelCheck,
}

/// The channels and everybody in them.
pub struct Channels {
    net: Net,
    messages: Messages,
    channels: Vec<Channel>,
    uids: Vec<Text>,
    seats: Vec<Seat>,
    flaws: Flaws,
    /// A search of the highest rate goes on after violations.
    pub tolerates: bool,
    start: Instant,
    turn: usize,
    payload: Vec<u8>,
    compare: Vec<u8>,
    happened: Vec<Happened>,
    /// Since the start of the run, whatever the window.
    sent: u64,
    acked: u64,
    delivered: u64,
    unacked: u64,
    undelivered: u64,
    window: (u64, u64),
    phase: Phase,
    lost: Option<String>,
}

impl Channels {
    /// Logs everyone in and sends one message to each channel, so that all are active. Groups exist already.
    ///
    /// # Errors
    /// The server is not there, refuses a login, or does not answer.
    pub fn start(target: &Target, messages: Messages, plan: Plan, payload: usize) -> Result<Channels, String> {
        let net = target.log_in_all(&plan.uids)?;
        let mut seats = vec![Seat::Sender { rooms: Vec::new(), at: 0, sent: 0 }; plan.uids.len()];
        let mut channels = Vec::with_capacity(plan.rooms.len());
        for (no, room) in (0..).zip(plan.rooms) {
            for (at, conn) in room.senders.iter().enumerate() {
                if let Seat::Sender { rooms, at: place, .. } = &mut seats[*conn] {
                    rooms.push(no);
                    *place = at;
                }
            }
            for (at, conn) in room.receivers.iter().enumerate() {
                seats[*conn] = Seat::Receiver { room: no, at };
            }
            let check = ChannelCheck::new(room.to.as_str().to_owned(), room.senders.len(), room.receivers.len());
            channels.push(Channel { room, check });
        }
        let mut channels = Channels {
            net,
            messages,
            channels,
            uids: plan.uids.iter().map(|uid| uid.as_str().into()).collect(),
            seats,
            flaws: Flaws::default(),
            tolerates: false,
            start: Instant::now(),
            turn: 0,
            payload: vec![0; payload],
            compare: vec![0; payload],
            happened: Vec::new(),
            sent: 0,
            acked: 0,
            delivered: 0,
            unacked: 0,
            undelivered: 0,
            window: (u64::MAX, 0),
            phase: Phase::new(0.0, 1.0),
            lost: None,
        };
        channels.warm()?;
        Ok(channels)
    }

    fn warm(&mut self) -> Result<(), String> {
        self.fill(self.channels.len() as u64, 256, &mut |_| {})
    }

    /// Sends `count` messages, by turns to all channels, as fast as the server acknowledges them. `said` is told once a
    /// second how many are sent.
    ///
    /// # Errors
    /// This program cannot go on, or the server does not keep on answering.
    pub fn write(&mut self, count: u64, said: &mut dyn FnMut(u64)) -> Result<(), String> {
        self.fill(count, FILL_UNACKED, said)
    }

    fn fill(&mut self, count: u64, unacked: u64, said: &mut dyn FnMut(u64)) -> Result<(), String> {
        let (mut told, mut progress) = (Instant::now(), (self.acked, Instant::now()));
        for no in 0..count {
            self.send(self.elapsed());
            if (no + 1).is_multiple_of(u64::from(BURST)) {
                self.net.flush();
                self.turn_once(Duration::ZERO)?;
            }
            while self.unacked >= unacked {
                self.net.flush();
                self.turn_once(Duration::from_millis(100))?;
                if progress.0 != self.acked {
                    progress = (self.acked, Instant::now());
                }
                if let Some(why) = &self.lost {
                    return Err(why.clone());
                }
                if progress.1.elapsed() > Duration::from_secs(30) {
                    return Err(format!(
                        "{} messages have no SENDACK after 30 s: is the server healthy?",
                        self.unacked
                    ));
                }
            }
            if told.elapsed() >= Duration::from_secs(1) {
                told = Instant::now();
                said(no + 1);
            }
        }
        match self.drain(Duration::from_secs(30))? {
            true => Ok(()),
            false => Err(format!(
                "of {count} messages {} have no SENDACK and {} deliveries are missing after 30 s: is the server healthy?{}",
                self.unacked,
                self.undelivered,
                self.lost.as_deref().map(|why| format!(" ({why})")).unwrap_or_default()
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
    pub fn fan_out(&self) -> f64 {
        let owed: u64 = self.channels.iter().map(|c| u64::from(c.check.receivers())).sum();
        owed as f64 / self.channels.len() as f64
    }

    /// The violations so far.
    #[must_use]
    pub fn flaws(&self) -> &Flaws {
        &self.flaws
    }

    /// Sends `rate` messages a second, evenly: for `warm_up`, then for `measured`. `watch` is asked once a second, and
    /// ends the phase with a reason.
    ///
    /// # Errors
    /// This program cannot go on.
    pub fn run(
        &mut self,
        rate: f64,
        warm_up: Duration,
        measured: Duration,
        server: Option<Process>,
        watch: &mut dyn FnMut(&Tick) -> ControlFlow<String>,
    ) -> Result<Phase, String> {
        let begin = self.elapsed();
        let from = begin + warm_up.as_nanos() as u64;
        let end = from + measured.as_nanos() as u64;
        self.window = (from, end);
        self.phase = Phase::new(rate, measured.as_secs_f64());
        let due_of = |k: u64| begin + (k as f64 * 1e9 / rate) as u64;
        let cpu = |p: Option<Process>| p.and_then(|p| p.cpu_seconds().ok());
        let both = || (cpu(server), cpu(Some(Process::own())));
        let (mut cpu_before, mut cpu_after, mut next, mut second) = (None, None, 0, 1);
        let (before, mut last) = ([self.sent, self.acked, self.delivered], (self.sent, begin));
        loop {
            let mut now = self.elapsed();
            let mut burst = 0;
            while due_of(next) <= now.min(end - 1) && burst < BURST {
                self.send(due_of(next));
                (next, burst) = (next + 1, burst + 1);
            }
            self.net.flush();
            now = self.elapsed();
            if cpu_before.is_none() && now >= from {
                cpu_before = Some(both());
            }
            if cpu_after.is_none() && now >= end {
                cpu_after = Some(both());
            }
            let all_sent = due_of(next) >= end;
            if now >= end + if all_sent { 0 } else { OVERTIME } || self.phase.aborted.is_some() {
                break;
            }
            let tick = begin + second * 1_000_000_000;
            if now >= tick {
                let rate = (self.sent - last.0) as f64 * 1e9 / (now - last.1) as f64;
                let state = self.tick(second, tick <= from, rate, before);
                last = (self.sent, now);
                second += 1;
                if let ControlFlow::Break(why) = watch(&state) {
                    self.phase.aborted = Some(why);
                }
            }
            let until = due_of(next).min(tick).min(end);
            self.turn_once(Duration::from_nanos(until.saturating_sub(self.elapsed())))?;
            if let Some(why) = &self.lost {
                self.phase.aborted = Some(why.clone());
            }
        }
        let after = cpu_after.unwrap_or_else(both);
        if let Some((server_before, own_before)) = cpu_before {
            self.phase.server_cpu = server_before.zip(after.0).map(|(before, after)| after - before);
            self.phase.own_cpu = own_before.zip(after.1).map_or(0.0, |(before, after)| after - before);
        }
        Ok(self.phase.clone())
    }

    /// How a phase stands, before which so many messages had been sent, acknowledged and delivered.
    fn tick(&self, second: u64, warming: bool, rate: f64, [sent, acked, delivered]: [u64; 3]) -> Tick {
        Tick {
            second,
            warming,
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
    pub fn drain(&mut self, most: Duration) -> Result<bool, String> {
        let deadline = Instant::now() + most;
        while self.outstanding() > 0 && self.lost.is_none() {
            let left = deadline.saturating_duration_since(Instant::now());
            if left.is_zero() {
                return Ok(false);
            }
            self.net.flush();
            self.turn_once(left.min(Duration::from_millis(100)))?;
        }
        self.net.flush();
        Ok(self.lost.is_none())
    }

    /// SENDACKs and deliveries that are missing.
    #[must_use]
    pub fn outstanding(&self) -> u64 {
        self.unacked + self.undelivered
    }

    /// The latest phase, with what arrived since it ended.
    #[must_use]
    pub fn settled(&self) -> Phase {
        self.phase.clone()
    }

    /// These receivers read no more, and are owed nothing from now on. To be called while nothing is outstanding.
    pub fn stall(&mut self, receivers: impl Iterator<Item = ConnNo>) {
        for conn in receivers {
            if let Seat::Receiver { room, at } = self.seats[conn] {
                self.channels[room as usize].check.leave(at);
                self.net.stall(conn);
                self.seats[conn] = Seat::Stalled;
            }
        }
    }

    /// How many connections read no more, and how many of them the server has closed.
    #[must_use]
    pub fn stalled(&mut self) -> (u64, u64) {
        let stalled = |(conn, seat): (ConnNo, &Seat)| matches!(seat, Seat::Stalled).then_some(conn);
        let stalled: Vec<ConnNo> = self.seats.iter().enumerate().filter_map(stalled).collect();
        let closed = stalled.iter().filter(|conn| self.net.is_closed(**conn)).count();
        (stalled.len() as u64, closed as u64)
    }

    /// Ends the run: whatever is missing now is lost. What must be stored is for [`verify`](super::verify).
    #[must_use]
    pub fn finish(mut self) -> (Flaws, Vec<Expected>) {
        for channel in &self.channels {
            channel.check.finish(&mut self.flaws);
        }
        let expected = (0..).zip(&self.channels).map(|(index, c)| Expected::of(index, &c.room, &c.check)).collect();
        (self.flaws, expected)
    }

    fn send(&mut self, due: u64) {
        let index = self.turn % self.channels.len();
        self.turn += 1;
        let Channel { room, check } = &mut self.channels[index];
        let no = check.sent(due);
        self.messages.payload(index as u32, no, &mut self.payload);
        let conn = room.senders[no as usize % room.senders.len()];
        let Seat::Sender { sent, .. } = &mut self.seats[conn] else {
            unreachable!("a sender does not receive");
        };
        *sent += 1;
        let message = Outgoing {
            client_seq: *sent,
            client_msg_no: &self.messages.name(index as u32, no),
            channel_id: &room.to,
            channel_type: room.kind,
            flags: Flags::RED_DOT,
            payload: &self.payload,
        };
        self.net.send(conn, &message).expect("sizes were checked at the start");
        self.sent += 1;
        self.unacked += 1;
        self.undelivered += u64::from(check.receivers());
        if (self.window.0..self.window.1).contains(&due) {
            self.phase.sent += 1;
            self.phase.owed += u64::from(check.receivers());
            let lag = (self.start.elapsed().as_nanos() as u64).saturating_sub(due) / 1000;
            self.phase.lag.saturating_record(lag.max(1));
        }
    }

    /// Which message of which channel the SENDACK with this client seq is for.
    fn acked_by(&self, conn: ConnNo, client_seq: u32) -> Option<(usize, u64)> {
        let Seat::Sender { rooms, at, .. } = &self.seats[conn] else {
            return None;
        };
        // Its rooms come up in turn, so the count says which it was.
        let (count, kth) = (rooms.len(), (client_seq as usize).wrapping_sub(1));
        let room = *rooms.get(kth.checked_rem(count)?)? as usize;
        let no = (kth / count * self.channels[room].room.senders.len() + at) as u64;
        Some((room, no))
    }

    fn in_window(&self, due: u64) -> bool {
        (self.window.0..self.window.1).contains(&due)
    }

    fn turn_once(&mut self, wait: Duration) -> Result<(), String> {
        let mut happened = std::mem::take(&mut self.happened);
        self.net.poll(wait, &mut happened).map_err(|e| format!("epoll: {e}"))?;
        for Happened { conn, at, what } in happened.drain(..) {
            let at = at.saturating_duration_since(self.start).as_nanos() as u64;
            match what {
                What::Event(Event::SendAck(ack)) => match self.acked_by(conn, ack.client_seq) {
                    Some((room, no)) => {
                        let check = &mut self.channels[room].check;
                        let before = (check.unacked(), check.undelivered());
                        let outcome = check.on_ack(no, &ack, &mut self.flaws);
                        self.recount(room, before);
                        self.on_acked(outcome, at);
                    }
                    None => self.flaws.add("SENDACK of nothing", || format!("connection {conn}: {ack:?}")),
                },
                What::Event(Event::Recv(recv)) => self.on_recv(conn, &recv, at),
                What::Event(Event::Pong) => {}
                What::Event(other) => {
                    self.flaws.add("unexpected frame", || format!("connection {conn}: {other:?}"));
                }
                What::Lost(why) => {
                    self.flaws.add("connection lost", || format!("{}: {why}", self.uids[conn]));
                    self.lost.get_or_insert(format!("connection {conn} was lost: {why}"));
                }
            }
        }
        self.happened = happened;
        Ok(())
    }

    fn on_acked(&mut self, outcome: Acked, at: u64) {
        match outcome {
            Acked::Accepted { due } => {
                self.acked += 1;
                if self.in_window(at) {
                    self.phase.acked_in_time += 1;
                }
                if self.in_window(due) {
                    self.phase.accepted += 1;
                    self.phase.ack.saturating_record((at.saturating_sub(due) / 1000).max(1));
                }
            }
            Acked::Refused(reason) => *self.phase.refused.entry(reason).or_default() += 1,
            Acked::Flawed => {}
        }
    }

    fn on_recv(&mut self, conn: usize, recv: &Recv, at: u64) {
        let named = self.messages.parse(recv.client_msg_no.as_bytes());
        let (Seat::Receiver { room, at: receiver }, Some((index, no))) = (&self.seats[conn], named) else {
            self.flaws.add("foreign message", || format!("connection {conn}: {recv:?}"));
            return;
        };
        if *room != index {
            self.flaws.add("foreign message", || format!("connection {conn}: {recv:?}"));
            return;
        }
        let (receiver, index) = (*receiver, index as usize);
        self.messages.payload(index as u32, no, &mut self.compare);
        let Channel { room, check } = &mut self.channels[index];
        let from = &self.uids[room.senders[no as usize % room.senders.len()]];
        let place_right = recv.from_uid == *from && recv.channel_id == room.seen_as && recv.channel_type == room.kind;
        let intact = place_right && recv.payload == self.compare;
        let before = (check.unacked(), check.undelivered());
        let outcome = check.on_recv(receiver, no, recv, intact, &mut self.flaws);
        self.recount(index, before);
        // Without it the server would send the message again.
        self.net.recv_ack(conn, recv).expect("a seq that was received can be sent");
        match outcome {
            Delivered::First { due, last } => {
                self.delivered += 1;
                if self.in_window(at) {
                    self.phase.delivered_in_time += 1;
                }
                if self.in_window(due) {
                    self.phase.delivered += 1;
                    let took = (at.saturating_sub(due) / 1000).max(1);
                    self.phase.recv.saturating_record(took);
                    if last {
                        self.phase.last.saturating_record(took);
                    }
                }
            }
            Delivered::Retry => self.phase.retries += 1,
            Delivered::Flawed => {}
        }
    }

    /// Keeps the sums over all channels in step with one, whose counts were `before`.
    fn recount(&mut self, index: usize, before: (u64, u64)) {
        let check = &self.channels[index].check;
        self.unacked = self.unacked - before.0 + check.unacked();
        self.undelivered = self.undelivered - before.1 + check.undelivered();
    }
}
