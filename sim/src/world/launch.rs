//! How a world begins: the node, its clients, the fault episodes.

use super::process::Node;
use super::shell::Shell;
use super::wires::Wire;
use super::{Event, Mode, Phase, Rngs, World};
use crate::hash::Trace;
use crate::heap::Heap;
use crate::machine::Machine;
use crate::world::client::{Device, State};
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::model::verdict::is_visitor;
use wukong_check::history::{History, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::fault::Kind;
use wukong_check::scenario::{Population, Scenario};
use wukong_client::crypto::KeyPair;
use wukong_core::ids::SlotId;
use wukong_core::ids::channel::MANAGER_UID;
use wukong_proto::Text;

impl<M: Machine> World<M> {
    #[must_use]
    pub fn new(sc: Scenario, mode: Mode) -> Self {
        Self::with(sc, mode, None)
    }

    /// With a shell that runs the shards, if there is one.
    #[must_use]
    pub fn with(sc: Scenario, mode: Mode, shell: Option<Shell>) -> Self {
        // No receivers are attached to the production shell, and no back end that deletes.
        let sc = if shell.is_some() { Scenario { retention: <_>::default(), ..sc.without_hooks() } } else { sc };
        let seed = sc.seed;
        let fork = |name| Rng::fork(seed, name, 0);
        let mut key_rng = fork("client keys");
        let nodes = usize::from(sc.node.nodes);
        let pairs = (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| Wire::new(a, b)));
        // One clock runs as the scenario says, the others in between.
        let drift =
            |n: usize| sc.run.drift * (nodes - n) as i64 / nodes as i64 * if n.is_multiple_of(2) { 1 } else { -1 };
        let mut world = Self {
            now: 0,
            heap: Heap::default(),
            mode,
            rng: Rngs {
                net: fork("net"),
                mail: fork("mail"),
                disk: fork("disk"),
                turn: fork("turn"),
                fault: fork("fault"),
                clients: fork("clients"),
            },
            nodes: (0..nodes).map(|n| Node::new(drift(n))).collect(),
            shell,
            wires: pairs.collect(),
            in_transit: super::mail::InTransit::default(),
            replicas: super::replicas::Replicas::new(nodes, sc.faults.iter().any(|f| f.kind == Kind::Delete)),
            placement: Vec::new(),
            idle: 0,
            slow_net: 1,
            hit: vec![Vec::new(); sc.faults.len()],
            links: Vec::new(),
            devices: Vec::new(),
            keys: (0..3).map(|_| KeyPair::new(key_rng.bytes32())).collect(),
            tokens_due: Vec::new(),
            due: Vec::new(),
            assembled: false,
            admins: Vec::new(),
            operator: crate::world::hooks::Operator::default(),
            archivist: crate::world::retention::Archivist::of(&sc),
            history: History { hooks: wukong_check::history::hooks::Hooked::of(&sc), ..History::default() },
            seen: crate::sometimes::Seen::default(),
            phase: Phase::Active,
            arms: 0,
            acked: Vec::new(),
            quiet: super::quiet::Progress::default(),
            found: Vec::new(),
            trace: Trace::default(),
            visible: Trace::default(),
            checkpoints: Vec::new(),
            handled: 0,
            popped: 0,
            sc,
        };
        world.launch();
        world
    }

    fn launch(&mut self) {
        self.history.deletes = self.sc.faults.iter().any(|f| f.kind == Kind::Delete);
        self.history.calm = self.sc.faults.iter().all(|f| f.kind == Kind::Hook) && self.sc.node.late.0 == 0;
        // Each process stands still in this way once.
        self.history.pause_max = self.sc.node.late.0;
        self.history.mail_max = self.sc.time.mail.1;
        let config = self.shard_config(0, 0);
        self.history.outbound = (config.outbound_lagging as u64, config.outbound_max as u64);
        let few = config.conversations_max < wukong_core::limits::CONVERSATIONS_MAX;
        self.history.conversations_max = few.then_some(config.conversations_max as usize);
        // As drawn: pages of lists and snapshots are small in other worlds, too, and hold up no message.
        (self.history.pages, self.history.shards) = (self.sc.node.pages(), self.sc.node.shards);
        (self.history.backlog, self.history.pace) = (config.backlog_max as u64, config.user_limits);
        (self.history.nodes, self.history.slots) = (self.nodes.len(), self.sc.node.slots);
        self.placement = (0..self.sc.node.slots).map(|slot| self.hosts(SlotId(slot))).collect();
        self.history.tokens = self.sc.node.tokens;
        self.history.manager = self.sc.node.manager;
        self.history.person_whitelist = self.sc.node.allowing;
        (0..self.nodes.len()).for_each(|n| self.boot(n));
        for line in self.sc.devices.clone() {
            let user = self.history.user(&line.fields.uid);
            let id = if line.fields.id.is_empty() { &line.name } else { &line.fields.id };
            let d = self.device(user, id, line.fields.flag, line.fields.version);
            d.json = line.fields.json;
            d.shard = (line.fields.shard != 255).then_some(line.fields.shard);
        }
        for (i, p) in self.sc.populations.clone().iter().enumerate() {
            self.populate(i, p);
        }
        for (i, g) in self.sc.groups.clone().iter().enumerate() {
            self.found(i, g);
        }
        for (i, p) in self.sc.populations.clone().iter().enumerate() {
            self.write_scripts(i, p);
        }
        self.appoint();
        if self.sc.retention.channels > 0 {
            self.later(self.sc.retention.think.0, Event::Archivist);
        }
        if self.sc.hooks.operator.0 > 0 {
            self.later(self.sc.hooks.operator.0, Event::Operator);
        }
        if self.sc.node.tokens {
            self.first_tokens();
        }
        for index in 0..self.sc.steps.len() as u32 {
            let at = self.sc.steps[index as usize].at.0;
            self.heap.add(at, Event::Step { index });
        }
        for index in 0..self.sc.faults.len() as u32 {
            let (kind, f) = (self.sc.faults[index as usize].kind, &self.sc.faults[index as usize].fields);
            self.heap.add(f.at.0, Event::Fault { index, ends: false });
            if self.has_end(kind) {
                self.heap.add(f.at.0 + f.span.0, Event::Fault { index, ends: true });
            }
        }
        if self.sc.populations.is_empty() && self.sc.steps.is_empty() {
            self.heap.add(self.sc.run.length.0, Event::Check { phase: 0 });
        }
        // Something must end the active phase of a script.
        let end = self.sc.run.length.0;
        self.heap.add(end, Event::Check { phase: 0 });
    }

    fn device(&mut self, user: UserIx, id: &str, flag: u8, version: u8) -> &mut Device {
        let n = self.devices.len();
        let seed = self.sc.seed;
        self.devices.push(Device {
            user,
            id: Text::from(id),
            flag,
            version,
            json: false,
            token: Text::default(),
            shard: None,
            population: None,
            peers: Vec::new(),
            rooms: Vec::new(),
            state: State::Off,
            wanted: false,
            failures: 0,
            stranger: false,
            pings: true,
            acks: 1000,
            rng: Rng::fork(seed, "device", n as u64),
            key: n % self.keys.len(),
            sent: Vec::new(),
            pending: BTreeMap::new(),
            again: 0,
            seen: BTreeMap::new(),
            unacked: Vec::new(),
            life: 0,
            follows: false,
            script: std::collections::VecDeque::new(),
            read: std::collections::BTreeSet::new(),
        });
        &mut self.devices[n]
    }

    fn populate(&mut self, index: usize, p: &Population) {
        let mut rng = Rng::fork(self.sc.seed, "population", index as u64);
        let mut json = Rng::fork(self.sc.seed, "speaks json", index as u64);
        let users: Vec<UserIx> = (0..p.users).map(|u| self.user_of(index, u)).collect();
        if p.storm.0 > 0 {
            self.later(p.storm.0, Event::Storm { population: index });
        }
        *self.seen.populations.entry(p.kind).or_default() += 1;
        for (u, user) in users.iter().enumerate() {
            // Neighbours on a ring, so that both sides of a channel speak.
            let n = users.len();
            let peers: Vec<UserIx> = (1..=p.peers as usize)
                .map(|d| users[(u + d.div_ceil(2) * if d % 2 == 0 { n - 1 } else { 1 }) % n])
                .collect();
            // Scripts are for as many as there may be: whoever leaves has another device that listens.
            let least = if p.sends > 0 { u64::from(p.devices.max(1)) } else { 1 };
            for dev in 0..rng.between(least, u64::from(p.devices.max(1))) {
                let flag = if rng.chance(500) { dev as u8 % 3 } else { 0 };
                let version = *rng.pick(&[1, 2, 3, 4, 5, 5, 5, 6, 6]);
                let (pings, first) = (rng.chance(p.ping), rng.below(2_000) * MS / 2);
                let d = self.device(*user, &format!("dev{dev}"), flag, version);
                d.population = Some(index);
                d.peers.clone_from(&peers);
                d.pings = pings;
                d.json = json.chance(p.json);
                d.acks = p.ack;
                d.follows = p.sends > 0;
                d.wanted = true;
                let device = (self.devices.len() - 1) as u32;
                self.heap.add(first, Event::Reconnect { device, life: 0 });
                let think = rng.spread(p.think.0);
                self.heap.add(first + think, Event::Act { device, life: 0 });
            }
        }
        self.strangers(index, p, &users);
    }

    /// Some say that they are one of the users, or the manager, and keep trying.
    fn strangers(&mut self, index: usize, p: &Population, users: &[UserIx]) {
        for n in 0..p.strangers {
            let poses = self.sc.node.tokens && n % 3 != 1;
            let user = match users.get(n as usize % users.len().max(1)) {
                Some(user) if poses => *user,
                _ => self.history.user(MANAGER_UID),
            };
            let d = self.device(user, &format!("stranger{n}"), 0, 5);
            (d.population, d.wanted, d.stranger) = (Some(index), true, true);
            let device = (self.devices.len() - 1) as u32;
            self.heap.add(SEC, Event::Reconnect { device, life: 0 });
        }
    }

    /// A user of a population; the first ones are visitors.
    pub(crate) fn user_of(&mut self, population: usize, number: u32) -> UserIx {
        let p = &self.sc.populations[population];
        let visitor = if number * 1000 < p.visitors * p.users { "___vstr" } else { "" };
        self.history.user(&format!("p{population}u{number}{visitor}"))
    }

    /// The back ends of the run, and what each is concerned with.
    fn appoint(&mut self) {
        for (index, b) in self.sc.backends.clone().iter().enumerate() {
            let of = b.of as usize;
            let users: Vec<UserIx> = (0..self.sc.populations[of].users).map(|u| self.user_of(of, u)).collect();
            let rooms = self.devices.iter().find(|d| d.population == Some(of)).map(|d| d.rooms.clone());
            let rng = Rng::fork(self.sc.seed, "backend", index as u64);
            self.admins.push(crate::world::client::backend::Admin::new(rng, rooms.unwrap_or_default(), users));
            self.later(500 * MS, Event::Backend { index });
        }
    }

    fn first_tokens(&mut self) {
        // Of the visitors every other one needs none.
        let open = |user: UserIx| user % 2 == 1 && is_visitor(&self.history.users[user as usize]);
        let needs = self.devices.iter().filter(|d| !d.stranger && !open(d.user));
        let mut wanted: Vec<(UserIx, u8)> = needs.map(|d| (d.user, d.flag)).collect();
        wanted.sort_unstable();
        wanted.dedup();
        for (user, flag) in wanted {
            let index = self.tokens_due.len() as u32;
            let token = Text::from(format!("first {index}"));
            for d in self.devices.iter_mut().filter(|d| d.user == user && d.flag == flag && !d.stranger) {
                d.token = token.clone();
            }
            self.tokens_due.push((user, flag, token));
            self.heap.add(20 * MS, Event::Token { index });
        }
    }

    pub(crate) fn key_pair(&self, device: u32) -> KeyPair {
        self.keys[self.devices[device as usize].key].clone()
    }
}
