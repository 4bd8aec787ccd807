//! Nodes in memory, each with a store that answers: what leaves a shard comes back as its shell would bring it, at once or when told.

use crate::frames::Dialect;
use crate::hooks;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use wukong_core::api::ApiRequest;
use wukong_core::api::hooks::{HookAnswer, HookCall};
use wukong_core::config::HookConfig;
use wukong_core::error::StoreFault;
use wukong_core::ids::{CallId, ConnId, HookId, Incarnation, LinkEnd, NodeId, OpId, PeerProcess, ShardId, StoreId};
use wukong_core::link::WIRE;
use wukong_core::mail::Mail;
use wukong_core::raft::config::Replica;
use wukong_core::rng::Seed;
use wukong_core::store::{Load, MemoryStore, answer};
use wukong_core::time::{Instant, Now, WallTime};
use wukong_core::{Boot, CloseCause, Completion, Effect, Input, Output, Shard, ShardConfig, Transport};
use wukong_proto::{Decoder, Frame};

/// Steps of one drain: more, and it never comes to rest.
const STEPS_MAX: usize = 200_000;
const WALL: u64 = 1_700_000_000_000;
const SECOND: u64 = 1_000_000_000;

/// Which nodes there are, and what their operator chose.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Plan {
    pub nodes: u8,
    pub shards: u8,
    pub token_auth: bool,
    pub person_whitelist: bool,
    /// Nothing clean stays in memory.
    pub forgetful: bool,
    /// Receivers and a checker are there from the start.
    pub hooked: bool,
}

#[derive(Clone)]
struct Process {
    disk: MemoryStore,
    incarnation: u64,
    shards: Vec<Shard>,
}

#[derive(Clone)]
pub struct Conn {
    pub node: usize,
    shard: usize,
    pub dialect: Dialect,
    decoder: Decoder,
    credit: u32,
}

/// Which of what leaves a shard waits.
#[derive(Clone, Copy, Default)]
pub struct Hold {
    pub persists: bool,
    pub loads: bool,
    pub mail: bool,
    pub frames: bool,
    pub credit: bool,
    pub hooks: bool,
    /// Several inputs are handed in before a drain.
    pub drains: bool,
}

/// A shard, by node and number.
type At = (usize, usize);

#[derive(Clone)]
pub struct Nodes {
    plan: Plan,
    processes: Vec<Process>,
    now: Now,
    pub hold: Hold,
    persists: VecDeque<(At, OpId)>,
    loads: VecDeque<(At, OpId, Load)>,
    mail: VecDeque<(At, usize, Mail)>,
    frames: VecDeque<(usize, usize, Bytes)>,
    hooks: VecDeque<(At, HookId, Box<HookCall>)>,
    pub conns: BTreeMap<u64, Conn>,
    conns_opened: u64,
    links_opened: u64,
    calls: BTreeMap<u64, usize>,
    calls_made: u64,
    /// Ids and seqs of RECVs that came lately.
    pub told: Vec<(i64, u64)>,
}

fn replica(node: usize) -> Replica {
    Replica { node: NodeId(node as u16 + 1), store: StoreId(node as u128 + 7) }
}

impl Nodes {
    /// Nodes that serve.
    pub fn new(plan: Plan) -> Self {
        let process = |_| Process { disk: MemoryStore::default(), incarnation: 0, shards: Vec::new() };
        let mut nodes = Self {
            plan,
            processes: (0..plan.nodes).map(process).collect(),
            now: Now { mono: Instant(0), wall: WallTime(WALL) },
            hold: Hold::default(),
            persists: VecDeque::new(),
            loads: VecDeque::new(),
            mail: VecDeque::new(),
            frames: VecDeque::new(),
            hooks: VecDeque::new(),
            conns: BTreeMap::new(),
            conns_opened: 0,
            links_opened: 0,
            calls: BTreeMap::new(),
            calls_made: 0,
            told: Vec::new(),
        };
        (0..usize::from(plan.nodes)).for_each(|n| nodes.start(n));
        for _ in 0..100 {
            nodes.pass(SECOND / 10, 100);
        }
        assert!(nodes.shards().all(|s| s.view().ready()), "they serve once slots are led");
        nodes
    }

    fn shards(&self) -> impl Iterator<Item = &Shard> {
        self.processes.iter().flat_map(|p| &p.shards)
    }

    /// Ends the process of a node, if it runs, and starts it again. What it wrote is there.
    pub fn start(&mut self, node: usize) {
        let before = self.processes[node].incarnation;
        self.persists.retain(|(at, _)| at.0 != node);
        self.loads.retain(|(at, ..)| at.0 != node);
        self.mail.retain(|(at, ..)| at.0 != node);
        self.frames.retain(|(from, to, _)| *from != node && *to != node);
        self.hooks.retain(|(at, ..)| at.0 != node);
        self.conns.retain(|_, c| c.node != node);
        self.calls.retain(|_, at| *at != node);
        let Replica { node: id, store } = replica(node);
        let boot = Boot { store, incarnation: Incarnation(before + 1) };
        let shards = (0..self.plan.shards).map(|shard| {
            let config = ShardConfig {
                node: id,
                shard: ShardId(shard),
                shards: self.plan.shards,
                slots: 2,
                token_auth: self.plan.token_auth,
                person_whitelist: self.plan.person_whitelist,
                replicas: if self.plan.nodes == 1 {
                    Vec::new()
                } else {
                    (0..self.plan.nodes.into()).map(replica).collect()
                },
                overlay_rows_max: if self.plan.forgetful { 0 } else { 4_096 },
                dedup_bytes_max: if self.plan.forgetful { 0 } else { 1 << 20 },
                slot_log_suffix: if self.plan.forgetful { 2 } else { 10_000 },
                hooks: if self.plan.hooked { hooks::usual() } else { HookConfig::default() },
                ..ShardConfig::default()
            };
            let jitter = [(node as u8 * 16 + shard).wrapping_add((before as u8).wrapping_mul(37)); 32];
            Shard::new(config, boot, Seed { keys: [shard + 1; 32], jitter }, self.now)
                .expect("a possible configuration")
        });
        let shards = shards.collect();
        let process = &mut self.processes[node];
        (process.shards, process.incarnation) = (shards, before + 1);
        for other in (0..self.processes.len()).filter(|o| *o != node) {
            if before != 0 {
                self.down(other, node);
            }
            self.up(other, node);
        }
        self.run();
    }

    /// A new link is open between two nodes.
    pub fn up(&mut self, a: usize, b: usize) {
        self.links_opened += 1;
        let link = self.links_opened;
        for (at, node) in [(a, b), (b, a)] {
            let Replica { node: id, store } = replica(node);
            let incarnation = Incarnation(self.processes[node].incarnation);
            if incarnation.0 != 0 {
                let peer = PeerProcess { node: id, store, incarnation, shards: self.plan.shards, wire: WIRE, link };
                self.tell(at, &Input::PeerUp { peer });
            }
        }
    }

    pub fn down(&mut self, at: usize, node: usize) {
        let incarnation = Incarnation(self.processes[node].incarnation);
        self.tell(at, &Input::PeerDown { node: replica(node).node, incarnation, end: LinkEnd::Lost });
    }

    /// All shards of a node are told.
    pub fn tell(&mut self, node: usize, input: &Input) {
        for shard in 0..self.processes[node].shards.len() {
            self.feed((node, shard), input.clone());
        }
    }

    /// Hands in an input; what it causes follows unless drains are held. New work waits where the shard wants none.
    pub fn feed(&mut self, (node, shard): At, input: Input) -> bool {
        let shard = &mut self.processes[node].shards[shard];
        if input.is_new_work() && !shard.wants_input() {
            return false;
        }
        shard.handle(self.now, input);
        true
    }

    fn rest(&mut self) {
        if !self.hold.drains {
            self.run();
        }
    }

    pub fn open(&mut self, node: usize, shard: u8, transport: Transport, dialect: Dialect) {
        let at = (node, usize::from(shard % self.plan.shards));
        let conn = ConnId(self.conns_opened);
        let peer = std::net::SocketAddr::from(([10, 0, 0, 1], 1));
        if self.feed(at, Input::ConnOpened { conn, transport, peer }) {
            self.conns_opened += 1;
            let version = dialect.version.clamp(1, wukong_proto::MAX_VERSION);
            let decoder = Decoder::new(version);
            self.conns.insert(conn.0, Conn { node, shard: at.1, dialect, decoder, credit: 0 });
        }
        self.rest();
    }

    /// A connection, by choice.
    pub fn conn(&self, n: u8) -> Option<u64> {
        let at = usize::from(n).checked_rem(self.conns.len())?;
        self.conns.keys().nth(at).copied()
    }

    pub fn received(&mut self, id: u64, bytes: Bytes) {
        let Some(at) = self.conns.get(&id).map(|c| (c.node, c.shard)) else { return };
        let conn = ConnId(id);
        if self.processes[at.0].shards[at.1].wants_bytes(conn) {
            self.feed(at, Input::ConnReceived { conn, bytes });
        }
        self.rest();
    }

    pub fn drained(&mut self, id: u64) {
        let Some(conn) = self.conns.get_mut(&id) else { return };
        let (at, bytes) = ((conn.node, conn.shard), std::mem::take(&mut conn.credit));
        self.feed(at, Input::ConnDrained { conn: ConnId(id), bytes });
        self.rest();
    }

    pub fn close(&mut self, id: u64, cause: CloseCause) {
        if let Some(conn) = self.conns.remove(&id) {
            self.feed((conn.node, conn.shard), Input::ConnClosed { conn: ConnId(id), cause });
            self.rest();
        }
    }

    pub fn call(&mut self, node: usize, request: ApiRequest) {
        let home = usize::from(request.home(2, self.plan.shards).0);
        let call = CallId(self.calls_made);
        self.calls.insert(call.0, node);
        self.calls_made += 1;
        if !self.feed((node, home), Input::Call { call, request }) {
            self.calls.remove(&call.0);
        }
        self.rest();
    }

    /// Time passes, and the calendar moves.
    pub fn pass(&mut self, ns: u64, wall_ms: i64) {
        self.now.mono.0 += ns;
        self.now.wall.0 = self.now.wall.0.saturating_add_signed(wall_ms).min(1 << 42);
        for node in 0..self.processes.len() {
            self.tell(node, &Input::Deadline);
        }
        self.rest();
    }

    /// Everything that is not held goes on until nothing is left to do.
    pub fn run(&mut self) {
        for _ in 0..STEPS_MAX {
            if !self.step() {
                return;
            }
        }
        panic!("the shards never come to rest");
    }

    fn step(&mut self) -> bool {
        let mut moved = false;
        for node in 0..self.processes.len() {
            for shard in 0..self.processes[node].shards.len() {
                while let Some(output) = self.processes[node].shards[shard].poll_output() {
                    moved = true;
                    self.output((node, shard), output);
                }
            }
        }
        moved |= !self.hold.loads && self.load(None);
        moved |= !self.hold.persists && self.persist();
        moved |= !self.hold.mail && self.pass_mail();
        moved |= !self.hold.hooks && self.answer_hook(0, false, hooks::welcome);
        moved |= !self.hold.frames && self.frame(|frame| Some(frame.clone()));
        for node in 0..self.processes.len() {
            for shard in 0..self.processes[node].shards.len() {
                let due = self.processes[node].shards[shard].poll_timeout();
                if due.is_some_and(|(at, _)| at <= self.now.mono) {
                    moved = true;
                    self.feed((node, shard), Input::Deadline);
                }
            }
        }
        moved
    }

    fn output(&mut self, at: At, output: Output) {
        match output {
            Output::Write { conn, frames } => self.written(conn, &frames),
            Output::Close { conn, .. } => {
                assert!(conn.0 < self.conns_opened);
                self.conns.remove(&conn.0);
                self.feed(at, Input::ConnClosed { conn, cause: CloseCause::Asked });
            }
            Output::Mail { to, mail } => self.mail.push_back((at, usize::from(to.0), mail)),
            Output::Start { op, effect: Effect::Persist { batch, .. } } => {
                self.processes[at.0].disk.write(&batch);
                self.persists.push_back((at, op));
            }
            Output::Start { op, effect: Effect::Load(load) } => self.loads.push_back((at, op, load)),
            Output::Answer { call, .. } => {
                assert_eq!(self.calls.remove(&call.0), Some(at.0), "call {call} is answered once, where it was made");
            }
            Output::PeerFrame { to, frame, .. } => {
                let to = usize::from(to.0) - 1;
                if to < self.processes.len() {
                    self.frames.push_back((at.0, to, frame));
                }
            }
            Output::Hook { id, call } => self.hooks.push_back((at, id, call)),
            Output::PeerReset { to, incarnation } => {
                self.tell(at.0, &Input::PeerDown { node: to, incarnation, end: LinkEnd::Lost });
                let to = usize::from(to.0) - 1;
                if to < self.processes.len() {
                    self.up(at.0, to);
                }
            }
            Output::Note(note) => assert!(!format!("{note:?}").is_empty()),
        }
    }

    fn written(&mut self, id: ConnId, frames: &[Bytes]) {
        assert!(id.0 < self.conns_opened, "a write to connection {id}, which never was");
        let Some(conn) = self.conns.get_mut(&id.0) else { return };
        for frame in frames {
            conn.credit = conn.credit.saturating_add(frame.len() as u32);
            if conn.dialect.json {
                continue;
            }
            conn.decoder.feed(frame.clone());
            while let Ok(Some(frame)) = conn.decoder.next() {
                if let Frame::Recv(recv) = frame {
                    self.told.truncate(32);
                    self.told.insert(0, (recv.message_id, recv.message_seq));
                }
            }
        }
        if !self.hold.credit {
            let (at, bytes) = ((conn.node, conn.shard), std::mem::take(&mut conn.credit));
            self.feed(at, Input::ConnDrained { conn: id, bytes });
        }
    }

    /// Answers the oldest load, or fails it.
    pub fn load(&mut self, fault: Option<StoreFault>) -> bool {
        let Some((at, op, load)) = self.loads.pop_front() else { return false };
        let found = fault.map_or_else(|| answer(&self.processes[at.0].disk, &load), Err);
        self.feed(at, Input::Completed { op, completion: Completion::Loaded(found) })
    }

    /// Completes the oldest persist.
    pub fn persist(&mut self) -> bool {
        let Some((at, op)) = self.persists.pop_front() else { return false };
        self.feed(at, Input::Completed { op, completion: Completion::Persisted(Ok(())) })
    }

    /// Answers a call to the outside, by choice; `again`: it will be answered once more.
    pub fn answer_hook(&mut self, n: u8, again: bool, answer: impl FnOnce(&HookCall) -> HookAnswer) -> bool {
        let chosen = usize::from(n).checked_rem(self.hooks.len());
        let Some((at, id, call)) = chosen.and_then(|n| self.hooks.remove(n)) else { return false };
        let answer = answer(&call);
        self.hooks.extend(again.then_some((at, id, call)));
        self.feed(at, Input::HookAnswered { id, answer })
    }

    /// Delivers the oldest mail.
    pub fn pass_mail(&mut self) -> bool {
        let Some(((node, from), to, mail)) = self.mail.pop_front() else { return false };
        self.feed((node, to), Input::Mail { from: ShardId(from as u8), mail })
    }

    /// Delivers the oldest frame between nodes as `as_sent` gives it; none: it is lost.
    pub fn frame(&mut self, as_sent: impl FnOnce(&Bytes) -> Option<Bytes>) -> bool {
        let Some((from, to, frame)) = self.frames.pop_front() else { return false };
        if let Some(frame) = as_sent(&frame) {
            self.peer_frame(to, from, frame);
        }
        true
    }

    /// A frame for the first shard of `at`, from `from`.
    pub fn peer_frame(&mut self, at: usize, from: usize, frame: Bytes) {
        let shard = wukong_proto::peer::frame_shard(&frame).unwrap_or(0) % self.plan.shards;
        let incarnation = Incarnation(self.processes.get(from).map_or(1, |p| p.incarnation));
        let node = NodeId(from as u16 + 1);
        self.feed((at, usize::from(shard)), Input::PeerFrame { node, incarnation, frame });
    }

    /// Nothing is held any more: every call is answered; then a stop leaves nothing behind.
    pub fn finish(mut self) {
        self.hold = Hold::default();
        let nodes = self.processes.len();
        (0..nodes).for_each(|n| self.tell(n, &Input::Space { low: false }));
        self.run();
        for seconds in [1, 4, 6] {
            self.pass(seconds * SECOND, seconds as i64 * 1_000);
        }
        let halted = self.shards().any(|s| s.view().halted());
        assert!(halted || self.calls.is_empty(), "calls {:?} are never answered", self.calls);
        for shard in self.shards() {
            let view = shard.view();
            assert!(view.channels() <= 2_000 && view.connections() as u64 <= self.conns_opened);
            assert!(view.users_online() <= 10_000);
        }
        (0..nodes).for_each(|n| self.tell(n, &Input::Stop));
        self.run();
        self.pass(6 * SECOND, 6_000);
        for shard in self.shards().filter(|s| !s.view().halted()) {
            assert!(shard.view().stopped(), "a stop leaves something behind");
        }
    }
}
