//! Builds a `World` from a scenario: boots the nodes, creates the clients and backends, and schedules the scenario's
//! steps and faults.
//!
//! A *device* is one simulated client. A *population* is a set of generated users and devices with the same behavior. A
//! *backend* is a simulated application server that calls the API.

use super::node_links::NodeLink;
use super::process::Node;
use super::runtime_adapter::RuntimeAdapter;
use super::{Event, Phase, Rngs, RunOptions, World};
use crate::hash::TraceHash;
use crate::heap::EventHeap;
use crate::state_machine::SimStateMachine;
use crate::world::client::{Device, DeviceState};
use std::collections::BTreeMap;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::model::verdict::is_visitor;
use wukong_check::history::{History, UserIx};
use wukong_check::rng::Rng;
use wukong_check::scenario::fault::FaultKind;
use wukong_check::scenario::phase::ProtocolPhase;
use wukong_check::scenario::{Population, Scenario};
use wukong_client::crypto::KeyPair;
use wukong_core::ids::channel::MANAGER_UID;
use wukong_proto::Text;

impl<M: SimStateMachine> World<M> {
    /// Creates a `World` in which the simulator runs the shards. Boots the nodes and schedules the first events.
    #[must_use]
    #[inline(never)] // See `World::step`.
    pub fn new(scenario: Scenario, options: RunOptions) -> Self {
        Self::with_runtime(scenario, options, None)
    }

    /// Creates a `World` whose shards are run by the production runtime if `runtime` is `Some`, and by the simulator
    /// otherwise.
    #[must_use]
    pub fn with_runtime(scenario: Scenario, options: RunOptions, runtime: Option<RuntimeAdapter>) -> Self {
        // The production runtime supports no hook receivers, retention, request workload, registers,
        // operator actions, membership changes, upgrades, drains or faults that wait for a phase.
        let scenario = if runtime.is_some() {
            let mut s = Scenario { retention: <_>::default(), registers: <_>::default(), ..scenario.without_hooks() };
            s.faults.retain(|fault| fault.fields.on == ProtocolPhase::None && !fault.kind.is_operator_action());
            s.changes = Vec::new();
            s.node.initial = 0;
            s.node.hostile = false;
            s.node.upgrade_until = Default::default();
            s.requests = Default::default();
            s.node.drain_time.0 = 0;
            s
        } else {
            scenario
        };
        let mut key_rng = Rng::fork(scenario.seed, "client keys", 0);
        let nodes = usize::from(scenario.node.nodes);
        let pairs = (0..nodes).flat_map(|a| (a + 1..nodes).map(move |b| NodeLink::new(a, b)));
        // Node 0 has the scenario's full clock drift. The other nodes drift less, in alternating directions.
        let drift = |n: usize| {
            scenario.run.drift * (nodes - n) as i64 / nodes as i64 * if n.is_multiple_of(2) { 1 } else { -1 }
        };
        let mut world = Self {
            now: 0,
            heap: EventHeap::default(),
            options,
            rng: Rngs::new(&scenario, 0),
            actions: super::actions::ActionLog::default(),
            nodes: (0..nodes).map(|n| Node::new(drift(n))).collect(),
            runtime,
            node_links: pairs.collect(),
            in_flight_msgs: super::shard_msgs::InFlightMsgs::default(),
            granted_leases: super::send_leases::GrantedLeases::default(),
            dirty_head_requests: super::head_requests::DirtyHeadRequests::default(),
            replicas: super::replicas::ReplicaTracker::new(nodes),
            in_sync: super::in_sync::InSyncTracker::default(),
            membership: super::membership::Membership::new(&scenario),
            upgrade: super::upgrade::UpgradeWorkload::new(&scenario),
            idle_faults: 0,
            corrupted: Vec::new(),
            latency_factors: Vec::new(),
            triggers: super::triggers::Triggers::new(&scenario),
            pending_writes: <_>::default(),
            fault_targets: vec![Vec::new(); scenario.faults.len()],
            conns: Vec::new(),
            devices: Vec::new(),
            key_pairs: (0..3).map(|_| KeyPair::new(key_rng.bytes32())).collect(),
            pending_tokens: Vec::new(),
            retried_calls: Vec::new(),
            scripts_started: false,
            backends: Vec::new(),
            operator: crate::world::hooks::Operator::default(),
            retention: crate::world::retention::RetentionWorkload::new(&scenario),
            registers: super::registers::RegisterWorkload::new(&scenario),
            requests: super::requests::RequestWorkload::new(&scenario),
            jwt: super::jwt::JwtWorkload::new(scenario.seed),
            history: History { hooks: wukong_check::history::hooks::HookHistory::new(&scenario), ..History::default() },
            coverage: crate::sometimes::Coverage::default(),
            phase: Phase::Active,
            last_crash_id: 0,
            acked_seqs: Vec::new(),
            recovery: super::recovery::RecoveryState::default(),
            violations: Vec::new(),
            trace: TraceHash::default(),
            visible_trace: TraceHash::default(),
            checkpoints: Vec::new(),
            inputs: 0,
            timeline: None,
            current_turn: None,
            input_text: None,
            heap_events: 0,
            scenario,
        };
        world.launch();
        world
    }

    fn launch(&mut self) {
        self.history.fault_free = self.scenario.faults.iter().all(|f| f.kind == FaultKind::Hook)
            && self.scenario.node.shard_delay.0 == 0
            && !self.has_upgrade()
            && !self.scenario.may_move_replicas();
        self.history.shard_msg_latency_max = self.scenario.time.shard_msg.1;
        let config = self.shard_config(0, 0);
        self.history.output_buffer_limits = (config.outbound_lagging as u64, config.outbound_max as u64);
        let is_reduced = config.conversations_max < wukong_core::limits::CONVERSATIONS_MAX;
        self.history.conversations_max = is_reduced.then_some(config.conversations_max as usize);
        // Give the oracles the page sizes that the scenario selects, not those in `config`. In `config`, other settings
        // may also reduce two page sizes: for a user's rows and for snapshots. Those reductions do not delay messages,
        // so the oracles must not allow extra time for them.
        self.history.page_sizes = self.scenario.node.page_sizes();
        self.history.shards = self.scenario.node.shards;
        self.history.shard_output_buffer_max = config.output_buffer_max as u64;
        self.history.rate_limits = config.user_limits;
        self.history.nodes = self.nodes.len();
        self.history.slots = self.scenario.node.slots;
        self.history.admission_limited = self.scenario.node.admission != wukong_check::scenario::Size::Large;
        self.history.token_auth = self.scenario.node.token_auth;
        self.history.manager_token = self.scenario.node.manager_token;
        self.history.person_whitelist = self.scenario.node.person_whitelist;
        self.history.strict = self.scenario.node.strict;
        self.history.directory = self.scenario.node.directory;
        self.history.history_joined = self.scenario.node.history_joined;
        self.restore_disks();
        self.bootstrap();
        if self.scenario.node.hostile {
            self.schedule(2 * SEC, Event::StartAttack);
        }
        for line in self.scenario.devices.clone() {
            let user = self.history.intern_user(&line.fields.uid);
            let id = if line.fields.id.is_empty() { &line.name } else { &line.fields.id };
            let d = self.add_device(user, id, line.fields.flag, line.fields.version);
            d.json = line.fields.json;
            // 255 means "any shard" or "any node".
            d.shard = (line.fields.shard != 255).then_some(line.fields.shard);
            d.node = (line.fields.node != 255).then_some(usize::from(line.fields.node));
        }
        for (i, p) in self.scenario.populations.clone().iter().enumerate() {
            self.add_population(i, p);
        }
        for (i, g) in self.scenario.groups.clone().iter().enumerate() {
            self.create_groups(i, g);
        }
        for (i, p) in self.scenario.populations.clone().iter().enumerate() {
            self.generate_scripts(i, p);
        }
        self.add_backends();
        if self.scenario.retention.channels > 0 {
            self.add_retention_listener();
            self.schedule(self.scenario.retention.think.0, Event::RetentionAction);
        }
        self.start_registers();
        self.start_requests();
        if self.has_upgrade() {
            self.schedule(2 * SEC, Event::UpgradeTick);
        }
        self.schedule_jwt_action();
        if self.scenario.hooks.operator_interval.0 > 0 {
            self.schedule(self.scenario.hooks.operator_interval.0, Event::OperatorAction);
        }
        if self.scenario.node.token_auth {
            self.set_initial_tokens();
        }
        for index in 0..self.scenario.steps.len() as u32 {
            let at = self.scenario.steps[index as usize].at.0;
            self.heap.push(at, Event::ScenarioStep { index });
        }
        for index in 0..self.scenario.faults.len() as u32 {
            if self.scenario.faults[index as usize].fields.on == ProtocolPhase::None {
                self.schedule_fault(index);
            }
        }
        // The simulator checks whether the active phase (the workload and the faults) is over only after it handles an
        // event. This event ensures that such a check happens, even if a scripted run has no other events left.
        let end = self.scenario.run.min_length();
        self.heap.push(end, Event::Check { stage: 0 });
    }

    /// Adds a disconnected device that belongs to no population.
    pub(super) fn add_device(&mut self, user: UserIx, id: &str, flag: u8, version: u8) -> &mut Device {
        let n = self.devices.len();
        let seed = self.scenario.seed;
        self.devices.push(Device {
            name: Text::from(format!("{}/{id}", self.history.users[user as usize])),
            idle_until: 0,
            user,
            id: Text::from(id),
            flag,
            version,
            json: false,
            token: Text::default(),
            node: None,
            shard: None,
            population: None,
            peers: Vec::new(),
            groups: Vec::new(),
            state: DeviceState::Disconnected,
            wants_connection: false,
            connect_failures: 0,
            reconnects: 0,
            is_impostor: false,
            attack: None,
            sends_pings: true,
            ack_share: 1000,
            rng: Rng::fork(seed, "device", n as u64),
            key_pair_index: n % self.key_pairs.len(),
            sent_intents: Vec::new(),
            pending: BTreeMap::new(),
            pending_resends: 0,
            unacked: Vec::new(),
            is_scripted: false,
            script: std::collections::VecDeque::new(),
            received_msg_nos: std::collections::BTreeSet::new(),
        });
        &mut self.devices[n]
    }

    fn add_population(&mut self, index: usize, p: &Population) {
        let mut rng = Rng::fork(self.scenario.seed, "population", index as u64);
        let mut json_rng = Rng::fork(self.scenario.seed, "speaks json", index as u64);
        let users: Vec<UserIx> = (0..p.users).map(|u| self.population_user(index, u)).collect();
        if p.storm.0 > 0 {
            self.schedule(p.storm.0, Event::ReconnectStorm { population: index });
        }
        *self.coverage.populations.entry(p.kind).or_default() += 1;
        for (u, user) in users.iter().enumerate() {
            // A user's peers (chat partners) are its neighbors on a ring of all users, so that both users of a person
            // channel send messages.
            let n = users.len();
            let peers: Vec<UserIx> = (1..=p.peers as usize)
                .map(|d| users[(u + d.div_ceil(2) * if d % 2 == 0 { n - 1 } else { 1 }) % n])
                .collect();
            // Users that follow a script get the maximum number of devices, so that one device can receive while the
            // sending device reconnects.
            let devices_min = if p.scripted_sends > 0 { u64::from(p.devices.max(1)) } else { 1 };
            for dev in 0..rng.between(devices_min, u64::from(p.devices.max(1))) {
                let flag = if rng.chance(500) { dev as u8 % 3 } else { 0 };
                let version = *rng.pick(&[1, 2, 3, 4, 5, 5, 5, 6, 6]);
                let sends_pings = rng.chance(p.ping);
                let connect_at = rng.below(2_000) * MS / 2;
                let d = self.add_device(*user, &format!("dev{dev}"), flag, version);
                d.population = Some(index);
                d.peers.clone_from(&peers);
                d.sends_pings = sends_pings;
                d.json = json_rng.chance(p.json);
                d.ack_share = p.ack;
                d.is_scripted = p.scripted_sends > 0;
                let device = (self.devices.len() - 1) as u32;
                let think = rng.around(p.think.0);
                if self.schedule_first_connect(device, connect_at) {
                    self.heap.push(connect_at + think, Event::DeviceAction { device });
                }
            }
        }
        self.add_impostors(index, p, &users);
    }

    /// Adds *impostors*: devices that repeatedly try to log in without a valid token, either as one of `users` or as
    /// the manager user (`MANAGER_UID`).
    fn add_impostors(&mut self, index: usize, p: &Population, users: &[UserIx]) {
        for n in 0..p.impostors {
            let poses_as_user = self.scenario.node.token_auth && n % 3 != 1;
            let user = match users.get(n as usize % users.len().max(1)) {
                Some(user) if poses_as_user => *user,
                _ => self.history.intern_user(MANAGER_UID),
            };
            let d = self.add_device(user, &format!("stranger{n}"), 0, 5);
            d.population = Some(index);
            d.is_impostor = true;
            self.schedule_first_connect((self.devices.len() - 1) as u32, SEC);
        }
    }

    /// Schedules the first action of a generated device, which is to connect. Returns `false` if the scenario omits
    /// that action. Scripts wait for all devices, so a scripted device always connects.
    fn schedule_first_connect(&mut self, device: u32, at: u64) -> bool {
        let Device { name, is_scripted, .. } = self.devices[device as usize].clone();
        let connects = is_scripted || self.next_action(&name, true).is_some();
        self.devices[device as usize].wants_connection = connects;
        self.heap.push(at, Event::Reconnect { device });
        connects
    }

    /// Returns the user with this number in a population, and adds the user to the history if necessary. The users with
    /// the lowest numbers are visitors, whose uids end in `___vstr`.
    pub(crate) fn population_user(&mut self, population: usize, number: u32) -> UserIx {
        let p = &self.scenario.populations[population];
        let suffix = if number * 1000 < p.visitors * p.users { "___vstr" } else { "" };
        self.history.intern_user(&format!("p{population}u{number}{suffix}"))
    }

    /// Creates the scenario's backends, each with the users and groups of its population.
    fn add_backends(&mut self) {
        for (index, config) in self.scenario.backends.clone().iter().enumerate() {
            let population = config.population as usize;
            let users: Vec<UserIx> =
                (0..self.scenario.populations[population].users).map(|u| self.population_user(population, u)).collect();
            let groups = self.devices.iter().find(|d| d.population == Some(population)).map(|d| d.groups.clone());
            let rng = Rng::fork(self.scenario.seed, "backend", index as u64);
            self.backends.push(crate::world::client::backend::BackendState::new(
                rng,
                groups.unwrap_or_default(),
                users,
            ));
            self.schedule(500 * MS, Event::BackendAction { index });
        }
    }

    /// Gives the devices their first tokens, and schedules the API calls that store these tokens on the server.
    fn set_initial_tokens(&mut self) {
        // Every second visitor logs in without a token.
        let is_tokenless = |user: UserIx| user % 2 == 1 && is_visitor(&self.history.users[user as usize]);
        let connects = |d: &&Device| d.wants_connection || d.population.is_none();
        let devices = self.devices.iter().filter(connects).filter(|d| !d.is_impostor && !is_tokenless(d.user));
        let mut logins: Vec<(UserIx, u8)> = devices.map(|d| (d.user, d.flag)).collect();
        logins.sort_unstable();
        logins.dedup();
        for (user, flag) in logins {
            let index = self.pending_tokens.len() as u32;
            let token = Text::from(format!("first {index}"));
            for d in self.devices.iter_mut().filter(|d| d.user == user && d.flag == flag && !d.is_impostor) {
                d.token = token.clone();
            }
            self.pending_tokens.push((user, flag, token));
            self.heap.push(20 * MS, Event::SetToken { index });
        }
    }

    pub(crate) fn key_pair(&self, device: u32) -> KeyPair {
        self.key_pairs[self.devices[device as usize].key_pair_index].clone()
    }
}
