//! The server process: its shards, their turns, their clocks; crash and start.

use super::held::Held;
use super::net::{process_number, seat_number};
use super::shell::Order;
use super::sites::node_of;
use super::storage::Storage;
use super::truth::Places;
use super::{Event, Phase, World};
use crate::machine::Machine;
use crate::sometimes::Seen;
use core::time::Duration;
use std::collections::VecDeque;
use wukong_check::clock::Clock;
use wukong_check::history::{Event as Happened, History, LinkIx};
use wukong_check::scenario::Size;
use wukong_check::scenario::fault::{Keep, Of};
use wukong_core::counters::Counters;
use wukong_core::ids::{ConnId, Incarnation, ShardId, SlotId, shard_of};
use wukong_core::link::mail::MailFault;
use wukong_core::mail::Mail;
use wukong_core::note::Note;
use wukong_core::raft::group::Alarm;
use wukong_core::rng::Seed;
use wukong_core::time::Instant;
use wukong_core::{Boot, Completion, Effect, Input, Output, ShardConfig};
use wukong_proto::Text;

/// Of every cluster here.
pub const CLUSTER: u128 = 42;
/// Settled channels are compared this often.
pub const AUDIT_EVERY: Duration = Duration::from_secs(8);
/// The same after something is new.
const AUDIT_SOON: Duration = Duration::from_secs(2);
/// Longer than any run.
const NEVER: Duration = Duration::from_secs(1_000_000);

/// Bytes of answers to what a client says in one turn.
const ANSWERS: usize = 24 * 1024;

/// A shard and what waits before it.
pub struct Seat<M> {
    pub machine: M,
    /// With the time at which each arrived.
    pub inbox: VecDeque<(u64, Input)>,
    /// New work that the shard did not want yet.
    pub held: Held,
    pub turn_waits: bool,
    pub wake_at: u64,
    pub paused_until: u64,
    pub halted: bool,
    /// It was told that space is low.
    pub low: bool,
    /// It said so after its last turn.
    pub ready: bool,
    /// So many messages it had taken from pages by then, for connections that lag.
    pub caught_up: u64,
    /// The nodes with which it was told that it is linked, each with its process.
    pub linked: Vec<(usize, u64)>,
    /// Loads that the shard has started and whose completion it has not handled yet.
    loads_in_flight: u32,
    /// Since when every turn has ended with `Pages::loads` loads in flight, ns. `None`: the last turn did not.
    throttled_since: Option<u64>,
}

impl<M> Seat<M> {
    #[must_use]
    pub fn new(machine: M) -> Self {
        Self {
            machine,
            inbox: VecDeque::new(),
            held: Held::default(),
            turn_waits: false,
            wake_at: u64::MAX,
            paused_until: 0,
            halted: false,
            low: false,
            ready: false,
            caught_up: 0,
            linked: Vec::new(),
            loads_in_flight: 0,
            throttled_since: None,
        }
    }

    /// A turn may be scheduled although one waits already; the second finds nothing to do.
    pub(super) const fn allow_turn(&mut self) {
        self.turn_waits = false;
    }
}

impl<M: Machine> Seat<M> {
    /// The shard wants this now.
    pub fn takes(&self, input: &Input) -> bool {
        let bytes = match input {
            Input::ConnReceived { conn, .. } => self.machine.wants_bytes(*conn),
            _ => true,
        };
        self.machine.wants_input() && bytes
    }

    /// Where the first input left before is that the shard wants now; those of one connection keep their order.
    pub fn readable(&self) -> Option<Option<ConnId>> {
        if self.held.is_empty() || !self.machine.wants_input() {
            return None;
        }
        self.held.first(|input| self.takes(input))
    }
}

/// The process of the node.
pub struct Process<M> {
    pub seats: Vec<Seat<M>>,
    pub up: bool,
    /// Counts starts; the incarnation.
    pub life: u64,
    pub stopping: bool,
    /// When mail of each pair of shards arrived last, so that it stays in order.
    mail_last: Vec<u64>,
    /// Pushes on their way between shards, per channel number of `truth`: lowest seqs.
    pub pushes: Vec<(wukong_check::history::ChannelIx, u64)>,
    pub exit_pending: bool,
    /// All shards were told that space is low.
    pub low: bool,
}

impl<M> Default for Process<M> {
    fn default() -> Self {
        Self {
            seats: Vec::new(),
            up: false,
            life: 0,
            stopping: false,
            mail_last: Vec::new(),
            pushes: Vec::new(),
            exit_pending: false,
            low: false,
        }
    }
}

/// A machine of the world: what outlives its processes, and the one that runs.
pub struct Node<M> {
    pub clock: Clock,
    pub storage: Storage,
    pub process: Process<M>,
    pub armed: Option<Armed>,
    /// After so many more RECVs, of any channel or of groups, it stands still for so long.
    pub(super) hangs: Option<(u32, Of, u64)>,
    /// Slots that it serves, as far as anybody noticed.
    pub(super) offices: Vec<SlotId>,
    /// Where things are on its disk.
    pub(super) places: Places,
}

impl<M> Node<M> {
    #[must_use]
    pub fn new(drift: i64) -> Self {
        Self {
            clock: Clock::new(drift),
            storage: Storage::default(),
            process: Process::default(),
            armed: None,
            hangs: None,
            offices: Vec::new(),
            places: Places::default(),
        }
    }
}

impl<M: Machine> Node<M> {
    /// Whether it leads and serves a slot.
    #[must_use]
    pub fn serves(&self, slot: SlotId) -> bool {
        let seat = self.process.seats.get(usize::from(shard_of(slot, self.process.seats.len() as u8).0));
        self.process.up && seat.is_some_and(|s| s.machine.serves(slot))
    }
}

/// A crash that waits for its moment.
#[derive(Clone, Copy, Debug)]
pub struct Armed {
    pub id: u64,
    pub of: Of,
    pub left: u32,
    pub keep: Keep,
    pub down: u64,
}

impl<M: Machine> World<M> {
    pub(super) fn lives(&self, n: usize, life: u64) -> bool {
        self.nodes[n].process.up && self.nodes[n].process.life == life
    }

    #[must_use]
    pub fn is_up(&self, n: usize) -> bool {
        self.nodes[n].process.up
    }

    #[must_use]
    pub fn life(&self, n: usize) -> u64 {
        self.nodes[n].process.life
    }

    #[must_use]
    pub fn looks(&self, n: usize) -> Vec<crate::machine::Look> {
        self.nodes[n].process.seats.iter().map(|s| s.machine.look()).collect()
    }

    /// The same of all nodes.
    #[must_use]
    pub fn all_looks(&self) -> Vec<crate::machine::Look> {
        (0..self.nodes.len()).flat_map(|n| self.looks(n)).collect()
    }

    pub(super) fn boot(&mut self, n: usize) {
        let life = self.nodes[n].process.life + 1;
        self.nodes[n].clock.restart(self.now);
        let now = self.nodes[n].clock.now(self.now);
        let shards = self.sc.node.shards;
        let mut seats = Vec::with_capacity(usize::from(shards));
        for shard in 0..shards {
            let seed = self.seed_of(n, shard, life);
            let boot = Boot { store: self.replica(n).store, incarnation: Incarnation(life) };
            match M::start(self.shard_config(n, shard), boot, seed, now) {
                Ok(machine) => seats.push(Seat::new(machine)),
                Err(e) => self.violation("BOOT", format!("the shard refused to start: {e}")),
            }
        }
        let mail_last = vec![0; usize::from(shards).pow(2)];
        self.nodes[n].process = Process { seats, up: true, life, mail_last, ..Process::default() };
        self.nodes[n].storage.restart();
        self.nodes[n].places.restart();
        self.seen.starts += 1;
        self.happened(Happened::Boot { incarnation: process_number(n, life) });
        self.survey();
        self.order(Order::Start(n));
        for shard in 0..shards {
            self.poke(n, shard);
        }
        self.begin_badly(n);
        self.dial_all(n);
        if self.now < self.nodes[n].storage.low_until {
            self.tell_space(n);
        }
        if self.sc.time.lazy.0 > 0 {
            self.later(self.sc.time.lazy.0, Event::LazySync { node: n, life });
        }
    }

    fn seed_of(&self, n: usize, shard: u8, life: u64) -> Seed {
        let mut keys =
            wukong_check::rng::Rng::fork(self.sc.seed, "keys", (n as u64) << 48 | life << 8 | u64::from(shard));
        let mut jitter =
            wukong_check::rng::Rng::fork(self.sc.seed, "jitter", (n as u64) << 48 | life << 8 | u64::from(shard));
        Seed { keys: keys.bytes32(), jitter: jitter.bytes32() }
    }

    pub fn shard_config(&self, n: usize, shard: u8) -> ShardConfig {
        let node = &self.sc.node;
        let mut config = ShardConfig {
            node: self.replica(n).node,
            shard: ShardId(shard),
            shards: node.shards,
            slots: node.slots,
            token_auth: node.tokens,
            prune_delay: (self.sc.retention.channels > 0)
                .then(|| std::time::Duration::from_nanos(self.sc.retention.delay.0)),
            manager_token: node.manager.then(|| Text::from_static(wukong_check::history::MANAGER_TOKEN)),
            person_whitelist: node.allowing,
            user_limits: node.user_limits(),
            backlog_max: node.backlog_max(),
            pages: node.pages(),
            hooks: self.sc.hook_config(),
            hash_salt: node.hash,
            mail_coded: if node.nodes == 1 { node.wire } else { 0 },
            ..ShardConfig::default()
        };
        if node.nodes > 1 {
            self.join(&mut config);
        }
        match node.overlay {
            Size::Zero => config.overlay_rows_max = 0,
            Size::Small => config.overlay_rows_max = 3,
            Size::Large => {}
        }
        match node.dedup {
            Size::Zero => config.dedup_bytes_max = 0,
            Size::Small => config.dedup_bytes_max = 512,
            Size::Large => {}
        }
        match node.credit {
            Size::Zero => config.mail_credit = wukong_core::limits::CONNS_PER_UID,
            Size::Small => config.mail_credit = 200,
            Size::Large => {}
        }
        match node.chats {
            Size::Zero => (config.pages.rows, config.conversations_max) = (2, 3),
            Size::Small => config.pages.rows = 3,
            Size::Large => {}
        }
        if let Some(lagging) = node.lagging() {
            // Who says much at once is answered at once, and whoever reads is to catch up even by pages of one message.
            (config.outbound_lagging, config.outbound_max) = (lagging, 8 * lagging + ANSWERS);
            // Where a message alone fills a page, somebody who reads may be behind by more.
            if self.sc.populations.iter().all(|p| p.payload as usize <= lagging) {
                config.missed_max = (lagging / 64).max(256);
            }
        }
        #[cfg(feature = "mutants")]
        {
            config.mutant = self.mode.mutant;
        }
        config
    }

    /// What the shards of several nodes are told besides.
    fn join(&self, config: &mut ShardConfig) {
        let node = &self.sc.node;
        config.replicas = (0..self.nodes.len()).map(|n| self.replica(n)).collect();
        config.cluster = CLUSTER;
        config.state = self.cluster_state();
        (config.audit_every, config.audit_soon) = if node.audit { (AUDIT_EVERY, AUDIT_SOON) } else { (NEVER, NEVER) };
        config.mail_traced = true;
        if node.wire > 0 {
            config.mail_part = 256 * node.wire as usize;
        }
        if node.overlay != Size::Large {
            config.link_pause = 200;
        }
        if node.log > 0 {
            (config.slot_log_suffix, config.slot_log_max) = (node.log, 2 * node.log);
            // Small chunks take long where thousands of members never connect.
            config.pages.snapshot = if self.sc.groups.iter().any(|g| g.pad > 0) { 100 } else { 3 };
        }
    }

    pub(super) fn noted(&mut self, n: usize, note: &Note) {
        if !matches!(note, Note::MailSent(..) | Note::MailArrived(_)) {
            self.narrate(format_args!("n{n} notes {note:?}"));
        }
        match note {
            Note::MailSent(mail, bundle) => {
                self.in_transit.sent(mail);
                self.note_far_mail(mail, bundle);
            }
            Note::MailArrived(mail) => {
                if let Some((rule, how)) = self.in_transit.arrived(mail) {
                    self.violation(rule, how);
                }
            }
            Note::Ready if self.all_looks().iter().all(|l| l.ready) => self.happened(Happened::Ready),
            Note::RaftAlarm { slot, alarm } if *alarm != Alarm::LostAck => {
                self.violation("ALARM", format!("n{n} slot {}: {alarm:?}", slot.0));
            }
            Note::RaftAlarm { .. } => self.seen.hit("alarm LostAck"),
            Note::MailFailed { node, fault } if *fault != MailFault::Stall => {
                self.violation("MAIL", format!("n{n} gave up its mail with n{}: {fault:?}", node_of(*node)));
            }
            Note::PeerBroken { node, error } => {
                self.violation("LINK", format!("n{n} cannot read what n{} sent: {error:?}", node_of(*node)));
            }
            Note::SlotRestored { slot, at_boot, .. } => {
                self.replicas.restored.insert((*slot, n), self.now);
                if *at_boot {
                    self.seen.hit("snapshot put in place at boot");
                }
            }
            Note::SlotStopped { slot, why } => {
                self.violation("SLOT", format!("n{n} stopped slot {}: {why}", slot.0));
            }
            _ => {}
        }
    }

    /// An input arrives; the shard handles it in its next turn.
    pub(crate) fn arrive(&mut self, n: usize, shard: u8, input: Input) {
        if self.is_ordered(n, shard, &input) {
            return;
        }
        if let Some(seat) = self.nodes[n].process.seats.get_mut(usize::from(shard)) {
            seat.inbox.push_back((self.now, input));
            self.poke(n, shard);
        }
    }

    /// Makes sure that a turn is coming.
    pub(super) fn poke(&mut self, n: usize, shard: u8) {
        if self.shell.is_some() {
            return;
        }
        let (from, to) = self.sc.time.turn;
        let wait = if to == 0 { 0 } else { self.rng.turn.between(from, to) };
        let life = self.nodes[n].process.life;
        let seat = &mut self.nodes[n].process.seats[usize::from(shard)];
        if !seat.turn_waits {
            seat.turn_waits = true;
            let at = (self.now + wait).max(seat.paused_until);
            self.heap.add(at, Event::Turn { node: n, shard, life });
        }
    }

    pub(super) fn wake(&mut self, n: usize, shard: u8) {
        self.nodes[n].process.seats[usize::from(shard)].wake_at = u64::MAX;
        self.poke(n, shard);
    }

    /// Handles a seeded number of inputs, then drains the outputs.
    pub(super) fn turn(&mut self, n: usize, shard: u8) {
        let ix = usize::from(shard);
        let paused = self.nodes[n].process.seats[ix].paused_until;
        if paused > self.now {
            let life = self.nodes[n].process.life;
            self.heap.add(paused, Event::Turn { node: n, shard, life });
            return;
        }
        self.nodes[n].process.seats[ix].turn_waits = false;
        let now = self.nodes[n].clock.now(self.now);
        let due = self.nodes[n].process.seats[ix].machine.poll_timeout().is_some_and(|(at, _)| at <= now.mono);
        let most = u64::from(self.sc.time.inputs);
        let mut left = if most > 1 { self.rng.turn.between(1, most) } else { 1 };
        // A deadline that is due comes before or after what arrived; sometimes one comes early.
        let draw = self.rng.turn.below(64);
        let first = due && draw & 1 == 0;
        if first || draw == 63 {
            self.enter(n, shard, Input::Deadline);
        }
        while left > 0 {
            let Some(input) = self.next_input(n, shard) else { break };
            self.enter(n, shard, input);
            left -= 1;
        }
        if due && !first {
            self.enter(n, shard, Input::Deadline);
        }
        self.drain(n, shard);
    }

    /// What the shard reads next: what it left in a socket before, if it wants that now, else what arrived.
    fn next_input(&mut self, n: usize, shard: u8) -> Option<Input> {
        let ix = usize::from(shard);
        if let Some(key) = self.nodes[n].process.seats[ix].readable() {
            let input = self.nodes[n].process.seats[ix].held.pop(key)?;
            if let Some(conn) = key {
                self.links[conn.0 as usize].held -= 1;
            }
            return Some(input);
        }
        loop {
            let seat = &mut self.nodes[n].process.seats[ix];
            let (arrived, input) = seat.inbox.pop_front()?;
            self.history.waited(arrived, self.now);
            if !gated(&input) {
                return Some(input);
            }
            let link = conn_of(&input).map(|c| c.0 as usize);
            let behind = link.is_some_and(|l| self.links[l].held > 0);
            if seat.takes(&input) && !behind {
                return Some(input);
            }
            seat.held.push(input);
            if let Some(l) = link {
                self.links[l].held += 1;
            }
            self.seen.held_inputs += 1;
        }
    }

    /// One input enters a machine: the unit in which runs are measured.
    fn enter(&mut self, n: usize, shard: u8, input: Input) {
        self.handled += 1;
        self.trace.num(self.now);
        self.trace.num(u64::from(shard));
        self.trace.input(&input);
        if let Some((from, to)) = self.mode.print
            && (from..=to).contains(&self.handled)
        {
            println!("{} {} n{n} shard {shard} <- {input:?}", self.handled, self.now);
        }
        if self.mode.checkpoints > 0 && self.handled.is_multiple_of(self.mode.checkpoints) {
            self.checkpoints.push(self.trace.value());
        }
        let link = conn_of(&input).map(|conn| conn.0 as LinkIx);
        self.note_input(n, shard, link, &input);
        self.note_for_hooks(n, shard, &input);
        let now = self.nodes[n].clock.now(self.now);
        let seat = &mut self.nodes[n].process.seats[usize::from(shard)];
        if matches!(input, Input::Completed { completion: Completion::Loaded(_), .. }) {
            seat.loads_in_flight -= 1;
        }
        seat.machine.handle(now, input);
    }

    /// Takes all outputs and carries them out; a crash may come between any two.
    fn drain(&mut self, n: usize, shard: u8) {
        let ix = usize::from(shard);
        let life = self.nodes[n].process.life;
        while let Some(output) = self.nodes[n].process.seats[ix].machine.poll_output() {
            self.trace.output(&output);
            if let Some((from, to)) = self.mode.print
                && (from..=to).contains(&self.handled)
            {
                println!("{} {} n{n} shard {shard} -> {output:?}", self.handled, self.now);
            }
            if matches!(output, Output::Start { effect: Effect::Load(_), .. }) {
                self.nodes[n].process.seats[ix].loads_in_flight += 1;
            }
            let kind = kind_of(&output);
            self.carry_out(n, shard, output);
            self.countdown(n, kind);
            if !self.lives(n, life) {
                return;
            }
        }
        self.record_throttling(n, shard);
        self.after_turn(n, shard);
        let seat = &self.nodes[n].process.seats[ix];
        if !seat.inbox.is_empty() || seat.readable().is_some() {
            self.poke(n, shard);
        }
        self.set_alarm(n, shard);
    }

    /// Records for how long the shard has had as many loads in flight as it may.
    fn record_throttling(&mut self, n: usize, shard: u8) {
        let seat = &mut self.nodes[n].process.seats[usize::from(shard)];
        if seat.loads_in_flight >= self.history.pages.loads {
            seat.throttled_since.get_or_insert(self.now);
        } else if let Some(since) = seat.throttled_since.take() {
            self.history.record_throttled(since, self.now);
        }
    }

    /// What a shard says of itself after a turn.
    pub(super) fn after_turn(&mut self, n: usize, shard: u8) {
        self.note_offices(n);
        self.look_at_replicas(n, shard);
        let ix = usize::from(shard);
        let look = self.nodes[n].process.seats[ix].machine.look();
        if std::mem::replace(&mut self.nodes[n].process.seats[ix].ready, look.ready) != look.ready {
            self.survey();
        }
        let backlog_max = self.sc.node.backlog_max();
        // Sizes are compared in steps, of which each connection may keep one.
        if look.backlog > backlog_max + look.connections * (backlog_max >> 16).max(1) && !look.halted {
            self.violation("BACKLOG", format!("{} bytes wait for the clients of shard {shard}", look.backlog));
        }
        let seat = &mut self.nodes[n].process.seats[ix];
        let caught_up = seat.machine.counters().recvs_caught_up;
        if let messages @ 1.. = caught_up.saturating_sub(std::mem::replace(&mut seat.caught_up, caught_up)) {
            self.happened(Happened::CaughtUp { shard: seat_number(n, shard), messages });
        }
        let seat = &mut self.nodes[n].process.seats[ix];
        if look.halted && !seat.halted {
            seat.halted = true;
            self.happened(Happened::Halted { shard: seat_number(n, shard) });
            self.exit_soon(n);
        }
        if self.nodes[n].process.stopping && self.nodes[n].process.seats.iter().all(|s| s.machine.look().stopped) {
            self.exit_soon(n);
        }
    }

    fn set_alarm(&mut self, n: usize, shard: u8) {
        let node = &mut self.nodes[n];
        let seat = &mut node.process.seats[usize::from(shard)];
        let Some((at, _)) = seat.machine.poll_timeout() else { return };
        if at == Instant::NEVER {
            return;
        }
        let at = node.clock.when(at).max(self.now);
        if at < seat.wake_at {
            seat.wake_at = at;
            let life = node.process.life;
            self.heap.add(at, Event::Wake { node: n, shard, life });
        }
    }

    fn carry_out(&mut self, n: usize, shard: u8, output: Output) {
        match output {
            Output::Write { conn, frames } => self.write(conn, &frames),
            Output::Close { conn, reason } => self.close(conn, reason),
            Output::Mail { to, mail } => self.mail(n, shard, to, mail),
            Output::Start { op, effect: Effect::Persist { batch, class } } => self.persist(n, shard, op, &batch, class),
            Output::Start { op, effect: Effect::Load(load) } => self.load(n, shard, op, load),
            Output::Answer { call, answer } => self.answered(call, answer),
            Output::PeerFrame { to, class, frame } => self.post(n, node_of(to), class, frame),
            Output::Hook { id, call } => self.hook_called(n, shard, id, *call),
            Output::PeerReset { to, incarnation } => self.peer_reset(n, node_of(to), incarnation),
            Output::Note(note) => self.noted(n, &note),
        }
    }

    fn mail(&mut self, n: usize, from: u8, to: ShardId, mail: Mail) {
        let (low, high) = self.sc.time.mail;
        let at = self.now + self.rng.mail.between(low, high);
        let pair = usize::from(from) * self.nodes[n].process.seats.len() + usize::from(to.0);
        let Some(last) = self.nodes[n].process.mail_last.get_mut(pair) else {
            self.violation("MAIL", format!("shard {from} wrote to shard {to}, which does not exist"));
            return;
        };
        *last = (*last).max(at);
        let at = *last;
        self.push_departs(n, &mail);
        let life = self.nodes[n].process.life;
        let input = Input::Mail { from: ShardId(from), mail };
        self.heap.add(at, Event::Arrive { node: n, shard: to.0, life, input });
    }

    pub(super) fn countdown(&mut self, n: usize, kind: Option<Of>) {
        let Some(armed) = &mut self.nodes[n].armed else { return };
        if armed.of != Of::Outputs && kind != Some(armed.of) {
            return;
        }
        if armed.left > 0 {
            armed.left -= 1;
            return;
        }
        self.seen.crash_mid_drain += 1;
        self.crash_armed(n);
    }

    /// Syncs and acks are no outputs of their own; whoever sees one says so.
    pub(super) fn countdown_of(&mut self, n: usize, of: Of) {
        if self.nodes[n].armed.is_some_and(|a| a.of == of) {
            self.countdown(n, Some(of));
        }
    }

    pub(super) fn crash_armed(&mut self, n: usize) {
        if let Some(armed) = self.nodes[n].armed.take() {
            self.crash(n, armed.keep, armed.down);
        }
    }

    /// The process dies; a prefix of whole batches survives.
    pub(super) fn crash(&mut self, n: usize, keep: Keep, down: u64) {
        if !self.nodes[n].process.up {
            return;
        }
        let (synced, written) = (self.nodes[n].storage.disk.synced(), self.nodes[n].storage.disk.written());
        let kept = match keep {
            Keep::Synced => synced,
            Keep::All => written,
            Keep::Some => self.rng.disk.between(synced, written),
        };
        self.seen.crashes += 1;
        if written > synced {
            self.seen.crash_with_unsynced += 1;
        }
        if kept < written {
            self.seen.crash_lost_batches += 1;
        }
        if kept > synced {
            self.seen.crash_kept_unsynced += 1;
        }
        self.nodes[n].storage.disk.crash(kept);
        self.check_indexes(n);
        self.process_ends(n, kept, down);
    }

    fn process_ends(&mut self, n: usize, kept: u64, down: u64) {
        self.happened(Happened::Crash { node: n as u8, kept });
        self.nodes[n].process.up = false;
        for seat in std::mem::take(&mut self.nodes[n].process.seats) {
            tally(&mut self.seen, &mut self.history, seat.machine.counters());
        }
        self.order(Order::Kill(n));
        self.note_offices(n);
        self.survey();
        self.break_all_links(n);
        self.hang_up(n);
        self.lose_calls(n);
        self.nodes[n].armed = None;
        let life = self.nodes[n].process.life;
        self.later(down.max(1), Event::Boot { node: n, life });
    }

    /// The process will end of itself within milliseconds: it halted, or stopped.
    fn exit_soon(&mut self, n: usize) {
        if !self.nodes[n].process.exit_pending {
            self.nodes[n].process.exit_pending = true;
            let life = self.nodes[n].process.life;
            let after = self.rng.fault.between(0, 3_000_000);
            self.later(after, Event::Exit { node: n, life });
        }
    }

    pub(super) fn exit(&mut self, n: usize) {
        let down = self.rng.fault.between(50_000_000, 2_000_000_000);
        if self.nodes[n].process.stopping {
            let looks = self.looks(n);
            if !looks.iter().any(|l| l.halted) {
                self.happened(Happened::Stopped { node: n as u8 });
            }
            self.seen.stops += 1;
            if looks.iter().all(|l| l.sealed) {
                self.seen.stops_sealed += 1;
                self.happened(Happened::Sealed);
            }
            let unsynced = self.nodes[n].storage.disk.written() - self.nodes[n].storage.disk.synced();
            if unsynced > 0 && self.phase < Phase::Checking {
                self.seen.stop_with_unsynced += 1;
            }
        } else {
            self.seen.halts += 1;
        }
        self.crash(n, Keep::Some, down);
    }

    pub(crate) fn shards_up(&self, n: usize) -> u8 {
        self.nodes[n].process.seats.len() as u8
    }

    pub(super) fn stop_all(&mut self, n: usize) {
        self.nodes[n].process.stopping = true;
        self.happened(Happened::Stopping { node: n as u8 });
        self.survey();
        for shard in 0..self.shards_up(n) {
            self.arrive(n, shard, Input::Stop);
        }
    }

    pub(super) fn pause(&mut self, n: usize, shard: u8, until: u64) {
        if let Some(seat) = self.nodes[n].process.seats.get_mut(usize::from(shard)) {
            seat.paused_until = seat.paused_until.max(until);
        }
    }

    pub(super) fn gather_counters(&mut self) {
        for seat in self.nodes.iter().flat_map(|node| &node.process.seats) {
            tally(&mut self.seen, &mut self.history, seat.machine.counters());
        }
    }

    /// Drops what waits for a connection that broke: the bytes in the kernel are gone.
    pub(super) fn forget_held(&mut self, n: usize, shard: u8, conn: wukong_core::ids::ConnId) {
        if let Some(seat) = self.nodes[n].process.seats.get_mut(usize::from(shard)) {
            self.links[conn.0 as usize].held -= seat.held.forget_bytes(conn) as u32;
            // Later bytes make no sense without the earlier ones.
            seat.inbox.retain(|(_, i)| !matches!(i, Input::ConnReceived { conn: c, .. } if *c == conn));
        }
    }
}

/// New work, and the end of a connection, which a shell notices when it reads.
pub(crate) const fn gated(input: &Input) -> bool {
    input.is_new_work() || matches!(input, Input::ConnClosed { .. })
}

pub(crate) const fn conn_of(input: &Input) -> Option<ConnId> {
    match input {
        Input::ConnOpened { conn, .. }
        | Input::ConnReceived { conn, .. }
        | Input::ConnDrained { conn, .. }
        | Input::ConnClosed { conn, .. } => Some(*conn),
        _ => None,
    }
}

pub(super) const fn kind_of(output: &Output) -> Option<Of> {
    match output {
        Output::Start { effect: Effect::Persist { .. }, .. } => Some(Of::Persists),
        Output::Mail { .. } => Some(Of::Mails),
        _ => None,
    }
}

/// What a shard counted by its end.
fn tally(seen: &mut Seen, history: &mut History, counters: &Counters) {
    seen.add_counters(counters);
    history.no_room += counters.queue_refusals + counters.disk_refusals;
    // That a forward found no room is no excuse: it is what `served` looks for.
    history.no_room -= if history.is_cluster() { counters.forwards_refused } else { 0 };
}
