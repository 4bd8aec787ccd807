//! Who runs the shards when the heap does not: the production shell (docs/simulation.md, "Scenarios over the runtime"). Then the world keeps
//! clients, faults, disks and judgement; what it wants done to processes, links and connections becomes orders, and it is told what
//! enters and leaves the shards at the instant it does.

use super::World;
use super::net::{Down, process_number, seat_number};
use super::process::kind_of;
use crate::machine::{ChannelLook, Look, Machine};
use bytes::{Buf, Bytes};
use std::collections::{BTreeMap, VecDeque};
use wukong_check::history::{Event as Happened, LinkIx};
use wukong_check::scenario::fault::Of;
use wukong_core::api::ApiRequest;
use wukong_core::counters::Counters;
use wukong_core::error::BootError;
use wukong_core::ids::{CallId, ChannelKey, ConnId, SlotId, shard_of};
use wukong_core::output::Frames;
use wukong_core::rng::Seed;
use wukong_core::time::{Instant, Now};
use wukong_core::{Boot, Completion, Input, Output, Shard, ShardConfig, TimerKind};
use wukong_proto::Frame;

/// What the shell has to do. Nodes count from 0, connections as in the world.
#[derive(Clone, Debug)]
pub enum Order {
    Start(usize),
    Kill(usize),
    /// A graceful stop.
    Stop(usize),
    /// The node stands still until that instant (ns).
    Pause(usize, u64),
    /// Its disk has little space left, or has room again.
    Space {
        node: usize,
        low: bool,
    },
    /// Nothing passes from one node to another, or again.
    Cut {
        from: usize,
        to: usize,
        on: bool,
    },
    /// The link of two nodes ends.
    Reset(usize, usize),
    /// Latency is this many times that of the scenario.
    Latency(u64),
    Open(LinkIx),
    Write(LinkIx, Bytes),
    HangUp(LinkIx),
    Call {
        node: usize,
        shard: u8,
        call: CallId,
        request: ApiRequest,
    },
}

/// What a shard that somebody else runs said of itself last.
#[derive(Clone, Debug, Default)]
pub struct Standing {
    look: Look,
    behind: usize,
    served: Vec<SlotId>,
    channels: BTreeMap<ChannelKey, ChannelLook>,
    counters: Counters,
}

impl Machine for Standing {
    fn start(_: ShardConfig, _: Boot, _: Seed, _: Now) -> Result<Self, BootError> {
        Ok(Self::default())
    }

    fn handle(&mut self, _: Now, _: Input) {}

    fn poll_output(&mut self) -> Option<Output> {
        None
    }

    fn poll_timeout(&self) -> Option<(Instant, TimerKind)> {
        None
    }

    fn wants_input(&self) -> bool {
        true
    }

    fn wants_bytes(&self, _: ConnId) -> bool {
        true
    }

    fn look(&self) -> Look {
        self.look
    }

    fn catching_up(&self) -> usize {
        self.behind
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn serves(&self, slot: SlotId) -> bool {
        self.served.contains(&slot)
    }

    fn replica(&self, key: &ChannelKey) -> Option<ChannelLook> {
        self.channels.get(key).copied()
    }
}

/// What is under way in a client's connection.
#[derive(Clone, Debug, Default)]
struct Line {
    /// Bytes that a shard wrote and the client has not read.
    written: VecDeque<Bytes>,
    /// How many bytes were read, and what the frames are that end behind so many.
    read: u64,
    frames: VecDeque<(u64, Vec<Frame>)>,
    total: u64,
}

/// See the module.
#[derive(Clone, Debug, Default)]
pub struct Shell {
    pub orders: VecDeque<Order>,
    lines: BTreeMap<LinkIx, Line>,
}

impl Shell {
    fn wrote(&mut self, link: LinkIx, frames: &Frames, decoded: Vec<Frame>) {
        let line = self.lines.entry(link).or_default();
        line.total += frames.iter().map(|f| f.len() as u64).sum::<u64>();
        line.written.extend(frames.iter().cloned());
        line.frames.push_back((line.total, decoded));
    }
}

impl<M: Machine> World<M> {
    /// Gives an order; false when the heap runs the shards.
    pub(super) fn order(&mut self, order: Order) -> bool {
        let given = self.shell.as_mut().map(|shell| shell.orders.push_back(order));
        given.is_some()
    }

    /// What a shard should be given, if the shell is to give it; false when the heap runs the shards.
    pub(super) fn is_ordered(&mut self, node: usize, shard: u8, input: &Input) -> bool {
        if self.shell.is_none() {
            return false;
        }
        match input {
            Input::Call { call, request } => {
                self.order(Order::Call { node, shard, call: *call, request: request.clone() });
            }
            // Each is for all shards of a node.
            Input::Stop if shard == 0 => drop(self.order(Order::Stop(node))),
            Input::Space { low } if shard == 0 => drop(self.order(Order::Space { node, low: *low })),
            // The shell hears of everything else by itself.
            _ => {}
        }
        true
    }

    /// A shard wrote to a client, over real streams; false when the heap carries the frames.
    pub(super) fn is_streamed(&mut self, link: LinkIx, frames: &Frames, decoded: &mut Vec<Frame>) -> bool {
        let wrote = self.shell.as_mut().map(|shell| shell.wrote(link, frames, std::mem::take(decoded)));
        wrote.is_some()
    }

    /// A client read these bytes: they have to be those that a shard wrote, in that order.
    pub fn delivered(&mut self, link: LinkIx, mut bytes: Bytes) {
        let Some(line) = self.shell.as_mut().map(|shell| shell.lines.entry(link).or_default()) else { return };
        while !bytes.is_empty() {
            let Some(next) = line.written.front_mut() else {
                return self.violation("STREAM", format!("connection {link}: {bytes:?} arrived, and nobody wrote it"));
            };
            let n = next.len().min(bytes.len());
            if next[..n] != bytes[..n] {
                let what = format!("connection {link}: {:?} arrived, {:?} was written", &bytes[..n], &next[..n]);
                return self.violation("STREAM", what);
            }
            bytes.advance(n);
            next.advance(n);
            line.read += n as u64;
            if line.written.front().is_some_and(Bytes::is_empty) {
                line.written.pop_front();
            }
        }
        let mut whole = Vec::new();
        while let Some((_, frames)) = line.frames.pop_front_if(|(end, _)| *end <= line.read) {
            whole.extend(frames);
        }
        if !whole.is_empty() {
            self.send_down(link, Down::Frames(whole));
        }
    }

    /// A client's connection ended.
    pub fn hung_up(&mut self, link: LinkIx) {
        self.send_down(link, Down::Fin);
    }

    /// An input enters a shard of the process `life`; with the connection that it is about, if a client is known to hold it.
    pub fn enters(&mut self, n: usize, shard: u8, life: u64, link: Option<LinkIx>, input: &Input) {
        self.handled += 1;
        if let (Some(link), Input::ConnReceived { .. }) = (link, input) {
            self.greets(life, link);
        }
        self.note_input(n, shard, link, input);
        match (input, link) {
            (Input::ConnDrained { bytes, .. }, Some(link)) => self.took(link, *bytes),
            (Input::ConnClosed { .. }, Some(link)) => self.links[link as usize].server_open = false,
            (Input::Completed { completion: Completion::Persisted(Err(_)), .. }, _) => {
                self.happened(Happened::WriteFailed { shard: seat_number(n, shard) });
            }
            _ => {}
        }
    }

    /// The first thing that a process hears of a connection, which may have been opened to an earlier one.
    fn greets(&mut self, life: u64, link: LinkIx) {
        let l = &mut self.links[link as usize];
        if !l.server_open {
            (l.server_open, l.life, l.heard) = (true, life, self.now);
            self.history.links[link as usize].incarnation = process_number(l.node, life);
        }
    }

    /// An output leaves a shard; with the connection that it is about. Of persists and answers the world is told by themselves.
    pub fn leaves(&mut self, n: usize, link: Option<LinkIx>, output: &Output) {
        match (output, link.map(|link| ConnId(u64::from(link)))) {
            (Output::Write { frames, .. }, Some(conn)) => self.write(conn, frames),
            (Output::Write { conn, .. }, None) => {
                self.violation("CONN", format!("n{n} writes to {conn}, of which nothing was read"));
            }
            (Output::Close { reason, .. }, Some(conn)) => self.close(conn, *reason),
            (Output::Mail { mail, .. }, _) => self.push_departs(n, mail),
            (Output::Note(note), _) => self.noted(n, note),
            _ => {}
        }
    }

    /// It was carried out. A crash may have waited for that.
    pub fn carried_out(&mut self, n: usize, output: &Output) {
        self.countdown(n, kind_of(output));
    }

    /// The process of a node runs, and is this one.
    #[must_use]
    pub fn runs(&self, n: usize, life: u64) -> bool {
        self.lives(n, life)
    }

    /// A sync is done. A crash may have waited for that.
    pub fn synced(&mut self, n: usize) {
        self.countdown_of(n, Of::Syncs);
    }

    /// A shard made its last promise: the process ends.
    pub fn halts(&mut self, n: usize, shard: u8) {
        self.happened(Happened::Halted { shard: seat_number(n, shard) });
        self.exit(n);
    }

    /// A call did not reach the node, or went with its process.
    pub fn call_lost(&mut self, call: CallId) {
        let c = &mut self.history.calls[call.0 as usize];
        if c.ended.is_none() && !std::mem::replace(&mut c.lost, true) {
            self.call_ends(call);
        }
    }

    /// Runs until that instant.
    pub fn run_to(&mut self, until: u64) {
        while self.phase != super::Phase::Over && self.heap.next_at().is_some_and(|at| at <= until) && self.step() {}
        self.now = self.now.max(until);
    }

    /// When something happens next.
    #[must_use]
    pub fn next_at(&self) -> Option<u64> {
        self.heap.next_at()
    }
}

impl World<Standing> {
    /// After a turn of a shard: what it says of itself.
    pub fn stands(&mut self, n: usize, shard: u8, real: &Shard) {
        let (slots, shards) = (self.sc.node.slots, self.sc.node.shards);
        let mine = |slot: SlotId| shard_of(slot, shards).0 == shard;
        let served = (0..slots).map(SlotId).filter(|s| mine(*s) && Machine::serves(real, *s)).collect();
        // Nobody asks for other replicas than the open ones before the final reads are over.
        let is_wanted = |channel| self.quiet.read || self.replicas.is_open(n, shard, channel);
        let keys = (0..).zip(&self.history.channels).filter(|(channel, _)| is_wanted(*channel)).map(|(_, c)| &c.key);
        let channels = keys.filter_map(|key| Some((key.clone(), Machine::replica(real, key)?))).collect();
        let standing = Standing {
            look: Machine::look(real),
            behind: Machine::catching_up(real),
            served,
            channels,
            counters: Machine::counters(real).clone(),
        };
        if let Some(seat) = self.nodes[n].process.seats.get_mut(usize::from(shard)) {
            seat.machine = standing;
            self.after_turn(n, shard);
        }
    }
}
