//! The world of `sim`: shards, disk, clocks, streams and clients under one event heap. No executor, no threads.

pub mod client;
pub mod faults;
pub mod held;
mod hooks;
pub mod indexes;
pub mod launch;
mod mail;
pub mod net;
pub mod process;
pub mod quiet;
pub mod replicas;
pub mod rest;
pub mod retention;
pub mod shell;
pub mod sites;
mod state;
pub mod storage;
pub mod tap;
pub mod tap_recv;
pub mod truth;
pub mod wires;

use crate::hash::Trace;
use crate::heap::Heap;
use crate::machine::Machine;
use crate::sometimes::Seen;
use client::Device;
use net::Link;
use process::Node;
use wires::{Parcel, Wire};
use wukong_check::clock::SEC;
use wukong_check::history::{Event as Happened, History, LinkIx, Violation};
use wukong_check::rng::Rng;
use wukong_check::scenario::Scenario;
use wukong_client::crypto::KeyPair;
use wukong_core::ids::OpId;
use wukong_core::store::Load;
use wukong_core::{Completion, Input};

/// Users come to the end of their scripts within this, behind the part with faults.
const SCRIPTS: u64 = 120 * SEC;

/// What waits in the heap. Events of a process name its incarnation; those of an earlier one mean nothing.
#[derive(Debug)]
pub enum Event {
    /// A shard handles what arrived.
    Turn {
        node: usize,
        shard: u8,
        life: u64,
    },
    /// `poll_timeout` has passed.
    Wake {
        node: usize,
        shard: u8,
        life: u64,
    },
    /// An input arrives at a shard.
    Arrive {
        node: usize,
        shard: u8,
        life: u64,
        input: Input,
    },
    /// A load is answered from the disk as it is then.
    LoadDone {
        node: usize,
        shard: u8,
        life: u64,
        op: OpId,
        load: Load,
    },
    SyncDone {
        node: usize,
        life: u64,
    },
    LazySync {
        node: usize,
        life: u64,
    },
    /// The head of a stream arrives at the server, or at the client.
    Up {
        link: LinkIx,
    },
    Down {
        link: LinkIx,
    },
    /// The kernel took bytes.
    Credit {
        link: LinkIx,
    },
    /// The server closes what the core asked for.
    ServerClose {
        link: LinkIx,
    },
    /// A device does something of its own accord.
    Act {
        device: u32,
        life: u32,
    },
    /// A device connects if it still wants to.
    Reconnect {
        device: u32,
        life: u32,
    },
    Ping {
        device: u32,
        link: LinkIx,
    },
    Step {
        index: u32,
    },
    Token {
        index: u32,
    },
    /// A call that is made until it is done.
    Due {
        index: u32,
    },
    /// A back end does something.
    Backend {
        index: usize,
    },
    /// A list changes, whatever else the back end does.
    Upset,
    /// The operator looks at dead letters.
    Operator,
    /// The back end that deletes does something.
    Archivist,
    /// All connections of a population break.
    Storm {
        population: usize,
    },
    Again {
        device: u32,
        intent: wukong_check::history::IntentIx,
    },
    Fault {
        index: u32,
        ends: bool,
    },
    /// A rolling restart has come to this node.
    Roll {
        node: usize,
        rest: u64,
    },
    /// The armed crash waited long enough.
    CrashNow {
        node: usize,
        arm: u64,
    },
    /// The process exits (after a halt or a stop) or starts.
    Exit {
        node: usize,
        life: u64,
    },
    Boot {
        node: usize,
        life: u64,
    },
    Check {
        phase: u8,
    },
    /// Two nodes try to connect.
    Dial {
        wire: usize,
    },
    WireUp {
        wire: usize,
        session: u64,
        side: usize,
    },
    WireDown {
        wire: usize,
        session: u64,
        side: usize,
    },
    Frame {
        wire: usize,
        side: usize,
        parcel: Parcel,
    },
    /// Nothing was heard of the other end for long.
    Doubt {
        wire: usize,
        session: u64,
    },
}

/// How a run is observed.
#[derive(Clone, Copy, Debug)]
pub struct Mode {
    /// Gather the history and judge it.
    pub oracles: bool,
    /// Print events with these numbers.
    pub print: Option<(u64, u64)>,
    /// Tell what happens between these times, ns.
    pub story: Option<(u64, u64)>,
    /// Keep the trace hash every so many events; 0 = never.
    pub checkpoints: u64,
    #[cfg(feature = "mutants")]
    pub mutant: Option<wukong_core::mutants::Mutant>,
}

impl Default for Mode {
    fn default() -> Self {
        Self {
            oracles: true,
            print: None,
            story: None,
            checkpoints: 0,
            #[cfg(feature = "mutants")]
            mutant: None,
        }
    }
}

/// Generators, one per purpose.
#[derive(Clone, Debug)]
pub struct Rngs {
    net: Rng,
    mail: Rng,
    disk: Rng,
    turn: Rng,
    fault: Rng,
    pub clients: Rng,
}

/// The phases of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Clients and faults.
    Active,
    /// Faults ended; clients reconnect and get their answers.
    Settling,
    /// Final checks are under way.
    Checking,
    Over,
}

/// One run.
pub struct World<M> {
    pub now: u64,
    heap: Heap<Event>,
    pub sc: Scenario,
    pub mode: Mode,
    pub rng: Rngs,
    pub nodes: Vec<Node<M>>,
    /// None: the heap runs the shards.
    pub shell: Option<shell::Shell>,
    pub wires: Vec<Wire>,
    in_transit: mail::InTransit,
    pub(crate) replicas: replicas::Replicas,
    /// By slot: the nodes that have a replica of it.
    placement: Vec<Vec<usize>>,
    /// Faults in force that have everybody pause.
    idle: u32,
    /// Latency between nodes is this many times higher.
    slow_net: u64,
    /// By fault: the nodes that it hit.
    hit: Vec<Vec<usize>>,
    pub links: Vec<Link>,
    pub devices: Vec<Device>,
    keys: Vec<KeyPair>,
    /// Tokens to store again after a refusal: user, device flag, token.
    pub tokens_due: Vec<(wukong_check::history::UserIx, u8, wukong_proto::Text)>,
    /// Calls that are made until they are done.
    pub due: Vec<client::founding::Due>,
    /// Everybody was connected once: scripts begin.
    pub(crate) assembled: bool,
    pub admins: Vec<client::backend::Admin>,
    pub(crate) operator: hooks::Operator,
    pub(crate) archivist: retention::Archivist,
    pub history: History,
    pub seen: Seen,
    pub phase: Phase,
    arms: u64,
    /// Highest acknowledged seq of each channel.
    acked: Vec<u64>,
    quiet: quiet::Progress,
    /// Found while running, before the oracles judge.
    pub found: Vec<Violation>,
    pub trace: Trace,
    /// Only what clients see.
    pub visible: Trace,
    pub checkpoints: Vec<u64>,
    /// Inputs handled by machines.
    pub handled: u64,
    pub popped: u64,
}

impl<M: Machine> World<M> {
    /// Runs until the run is over.
    pub fn run(&mut self) {
        while self.phase != Phase::Over && self.step() {}
    }

    /// One event; false when nothing is left.
    pub fn step(&mut self) -> bool {
        let Some((at, event)) = self.heap.take() else { return false };
        debug_assert!(at >= self.now, "time runs backwards");
        self.now = at;
        self.popped += 1;
        self.dispatch(event);
        if self.phase == Phase::Active && self.active_is_over() {
            self.begin_quiet();
        }
        true
    }

    fn active_is_over(&self) -> bool {
        let length = self.sc.run.length.0;
        if self.now < length || (self.now < length + SCRIPTS && self.has_more_to_say()) {
            return false;
        }
        self.handled >= self.sc.run.events || self.now >= 10 * length
    }

    fn dispatch(&mut self, event: Event) {
        match event {
            Event::Turn { node, shard, life } if self.lives(node, life) => self.turn(node, shard),
            Event::Wake { node, shard, life } if self.lives(node, life) => self.wake(node, shard),
            Event::Arrive { node, shard, life, input } if self.lives(node, life) => self.arrive(node, shard, input),
            Event::LoadDone { node, shard, life, op, load } if self.lives(node, life) => {
                self.load_done(node, shard, op, &load);
            }
            Event::SyncDone { node, life } if self.lives(node, life) => self.sync_done(node),
            Event::LazySync { node, life } if self.lives(node, life) => self.lazy_sync(node),
            Event::Exit { node, life } if self.lives(node, life) => self.exit(node),
            Event::Boot { node, life } if self.life(node) == life => self.boot(node),
            Event::Up { link } => self.up_arrives(link),
            Event::Down { link } => self.down_arrives(link),
            Event::Credit { link } => self.credit(link),
            Event::ServerClose { link } => self.server_closes(link),
            Event::Act { device, life } => self.act(device, life),
            Event::Reconnect { device, life } => self.reconnect(device, life),
            Event::Ping { device, link } => self.ping_timer(device, link),
            Event::Step { index } => self.scripted(index),
            Event::Token { index } => self.token_again(index),
            Event::Due { index } => self.due(index),
            Event::Backend { index } => self.administer(index),
            Event::Operator => self.operate(),
            Event::Archivist => self.archive(),
            Event::Upset => self.upset(),
            Event::Storm { population } => self.storm(population),
            Event::Again { device, intent } => self.again(device, intent),
            Event::Fault { index, ends } => self.fault(index, ends),
            Event::CrashNow { node, arm } => self.crash_now(node, arm),
            Event::Roll { node, rest } => self.roll(node, rest),
            Event::Check { phase } => self.check(phase),
            Event::Dial { wire } => self.dial(wire),
            Event::WireUp { wire, session, side } => self.wire_up(wire, session, side),
            Event::WireDown { wire, session, side } => self.wire_down(wire, session, side),
            Event::Frame { wire, side, parcel } => self.frame(wire, side, parcel),
            Event::Doubt { wire, session } => self.doubt(wire, session),
            // Of an earlier process.
            Event::Turn { .. }
            | Event::Wake { .. }
            | Event::Arrive { .. }
            | Event::LoadDone { .. }
            | Event::SyncDone { .. }
            | Event::LazySync { .. }
            | Event::Exit { .. }
            | Event::Boot { .. } => {}
        }
    }

    pub(crate) fn later(&mut self, after: u64, event: Event) {
        self.heap.add(self.now + after, event);
    }

    /// Whether somebody wants to read what happens now.
    pub(crate) fn narrates(&self) -> bool {
        let within = |span: Option<(u64, u64)>, at| span.is_some_and(|(from, to)| (from..=to).contains(&at));
        within(self.mode.story, self.now) || within(self.mode.print, self.handled)
    }

    /// A line of the story, behind the number of the last input and the time.
    pub(crate) fn narrate(&self, what: std::fmt::Arguments<'_>) {
        if self.narrates() {
            println!("{} {:.6}s {what}", self.handled, self.now as f64 / 1e9);
        }
    }

    pub(crate) fn happened(&mut self, event: Happened) {
        self.narrate(format_args!("{event:?}"));
        if self.mode.oracles {
            self.history.events.push((self.now, event));
        }
    }

    pub(crate) fn violation(&mut self, invariant: &'static str, what: String) {
        self.narrate(format_args!("VIOLATION {invariant}: {what}"));
        if self.found.len() < 20 {
            self.found.push(Violation { invariant, at: self.now, what });
        }
    }

    /// What the calendar of a process shows, for timestamps.
    #[must_use]
    pub fn wall_ms(&self, n: usize) -> u64 {
        self.nodes[n].clock.now(self.now).wall.0
    }

    /// The range of true time a timeout of the core may be late or early by, given pauses.
    #[must_use]
    pub fn slack(&self) -> u64 {
        2 * SEC + self.history.pause_max
    }

    pub(crate) fn deliver_completion(&mut self, n: usize, shard: u8, op: OpId, completion: Completion) {
        self.arrive(n, shard, Input::Completed { op, completion });
    }
}

impl<M: Machine> World<M> {
    /// Adds the counters of the machines that still run.
    pub fn gather(&mut self) {
        self.gather_counters();
    }
}
