//! Draws *dense* scenarios: short runs with bursts of messages and scarce resources, so that queues are long.

use super::{Draw, Generator, faults, hooks, injection, settings, workloads};
use crate::clock::{MS, US};
use crate::scenario::fault::{FaultKind as K, Target, Trigger};
use crate::scenario::hooks::Interceptor;
use crate::scenario::line::Nanos;
use crate::scenario::phase::{ProtocolPhase as P, Role};
use crate::scenario::{Backend, Groups, Population, RecoveryLength, Size, Timing};

/// The draws of a dense scenario.
pub(super) const DRAWS: &[Draw] = &[
    ("layout", 1000, 1000, settings::layout),
    ("scarce resources", 1000, 1000, scarce_resources),
    ("bursts", 1000, 1000, bursts),
    ("small queues", 300, 300, small_queues),
    ("little memory", 200, 200, little_memory),
    ("large audience", 60, 40, large_audience),
    ("backend", 500, 500, backend),
    ("early close", 200, 200, workloads::early_close),
    ("faults", 700, 850, random_faults),
    ("power cuts", 60, 60, faults::power_cuts),
    ("hang", 0, 60, hang),
    ("unread expiry", 60, 40, unread_expiry),
    ("lagging readers", 0, 40, lagging_readers),
    ("strict", 300, 300, |g| g.s.node.strict = true),
    ("hooks", 250, 250, hooks::hooks),
    ("slow interceptor", 30, 20, slow_interceptor),
    ("requests", 500, 500, workloads::requests),
    ("hostile clients", 60, 50, hostile_clients),
    ("injection", 400, 400, injection),
    ("new chats", 0, 40, new_chats_during_transfers),
    ("slow loads", 500, 300, |g| g.s.time.slow_loads = g.pick(&[50, 200])),
];

/// The time for which the users are active, in milliseconds.
const ACTIVE_TIME: u64 = 6_000;

/// Returns the time by which the slots have leaders and the users have logged in.
const fn start_time(g: &Generator) -> u64 {
    if g.is_cluster() { 2_000 } else { 500 }
}

/// Credit is always scarce. The CPU, the disk, the links or several of them are slow, so that it returns late.
fn scarce_resources(g: &mut Generator) {
    g.s.run.length = Nanos((start_time(g) + ACTIVE_TIME) * MS);
    g.s.run.events = 0;
    g.s.run.recovery = RecoveryLength::Short;
    g.s.node.shards = if g.is_cluster() { g.s.node.shards } else { g.pick(&[1, 2, 2, 3, 4]) };
    g.s.node.slots = g.pick(if g.is_cluster() { &[1, 2, 3, 4] } else { &[4, 4, 8] });
    g.s.node.credits = g.pick(&[1, 1, 2, 2, 4, 8]);
    g.s.node.turn_size = g.pick(&[0, 1, 2, 3, 8]);
    g.s.time.inputs = g.pick(&[4, 16, 128]);
    g.s.time.event = Nanos(g.pick(&[5, 50, 200, 500]) * US);
    g.s.time.shard_msg = g.pick(&[(US, 50 * US), (MS, 5 * MS), (5 * MS, 20 * MS)]);
    g.s.time.sync = g.pick(&[(100 * US, 3 * MS), (100 * US, 3 * MS), (10 * MS, 40 * MS)]);
    if g.is_cluster() {
        g.s.time.link = Nanos(g.pick(&[1, 5, 15, 30]) * MS);
    }
}

/// Users send bursts to a few or to many groups. The number of messages is about the same in each run.
fn bursts(g: &mut Generator) {
    let users = g.pick(&[6, 8, 12]);
    let burst = g.pick(&[4, 12, 30]);
    let messages = if g.is_cluster() { 550 } else { 1_200 };
    let think = ACTIVE_TIME * u64::from(users * (burst + 1) / 2) / messages;
    let mut p = Population { users, devices: 1, burst, think: Nanos(think * MS), ..Population::default() };
    p.idle = 0;
    p.freeze = 0;
    p.group = g.pick(&[700, 950]);
    p.payload = g.pick(&[16, 64, 1_000, 2_000]);
    p.backoff = Nanos(100 * MS);
    p.no_persist = g.pick(&[0, 0, 100]);
    p.command = g.pick(&[0, 0, 80]);
    p.oversized = if g.rng.chance(60) { 4 } else { 0 };
    p.json = g.pick(&[0, 300]);
    g.s.populations = vec![p];
    let count = g.pick(&[1, 3, 12, 20, 20]);
    g.s.groups = vec![Groups { count, share: g.pick(&[800, 1_000]), ..Groups::default() }];
}

/// Messages are large, the write queue holds 32 KiB per shard, and one disk stalls.
fn small_queues(g: &mut Generator) {
    g.s.node.queue_divisor = 8_192 / u32::from(g.s.node.shards);
    g.s.populations.iter_mut().for_each(|p| p.payload = 2_000);
    let node = Target::Node(g.random_node());
    let at = start_time(g) + g.rng.below(ACTIVE_TIME / 2);
    let duration = g.rng.between(2_000, 3_500);
    g.add(K::DiskStall, node, at, duration);
}

/// The leaders together have more busy channels than one node can hold.
fn little_memory(g: &mut Generator) {
    g.s.node.admission = g.pick(&[Size::Zero, Size::Zero, Size::Small]);
    g.s.node.slots = g.s.node.slots.max(3);
    g.s.groups.iter_mut().for_each(|groups| groups.count = 24);
}

/// One slot has so many online members of a group that the senders are charged for the fan-out.
fn large_audience(g: &mut Generator) {
    g.s.node.slots = 1;
    g.s.node.untrusted = true;
    g.s.groups = vec![Groups { share: 1_000, ..Groups::default() }];
    for p in &mut g.s.populations {
        p.think.0 = p.think.0 * 3 * 20 / u64::from(p.users);
        p.users = 20;
    }
}

/// A node stalls in the middle of a fan-out.
fn hang(g: &mut Generator) {
    let node = Target::Node(g.random_node());
    let f = g.add(K::Hang, node, start_time(g) + 1_000, 2_000);
    f.after = 2;
    f.trigger = Trigger::GroupRecvs;
}

/// Messages expire while their recipients do not read.
fn unread_expiry(g: &mut Generator) {
    g.s.populations.iter_mut().for_each(|p| p.expire = 400);
    g.add(K::Freeze, Target::Node(0), start_time(g) + 1_000, 4_000).share = 500;
}

/// Connections fill their output buffers, so that they miss transient messages.
fn lagging_readers(g: &mut Generator) {
    g.s.node.output_buffer = Size::Small;
    for population in &mut g.s.populations {
        population.no_persist = 200;
        population.payload = 2_000;
    }
    g.add(K::Freeze, Target::Node(0), start_time(g) + 1_000, 4_000).share = 500;
}

/// A backend changes members, sends and reads while the queues are long.
fn backend(g: &mut Generator) {
    let mut b = Backend { think: Nanos(150 * MS), ..Backend::default() };
    b.members = 10;
    b.set_members = g.pick(&[0, 0, 6]);
    b.user_flags = 3;
    b.read = 6;
    b.send = 10;
    b.command = 6;
    b.stream = g.pick(&[0, 15]);
    g.s.backends.push(b);
}

/// Leadership transfers start while new channels are being loaded, and the slot rejects the creation of some.
fn new_chats_during_transfers(g: &mut Generator) {
    if g.s.node.hostile {
        return;
    }
    g.s.node.slots = 1;
    g.s.node.credits = 0;
    g.s.node.queue_divisor = 1;
    g.s.node.admission = Size::Large;
    g.s.node.token_auth = false;
    g.s.time = Timing { load: (30 * MS, 150 * MS), ..Timing::default() };
    g.s.faults.clear();
    // The first site rejects proposals.
    g.s.run.inject = 1;
    let think = Nanos(1_000 * MS);
    g.s.populations = vec![Population { users: 30, devices: 1, peers: 30, think, ..Population::default() }];
    g.s.groups.clear();
    g.s.backends.clear();
    for (node, at) in [(1, 3_000), (2, 4_500), (0, 6_000)] {
        g.add(K::Inject, Target::All, at, 300);
        g.add(K::Transfer, Target::Node(node), at, 0);
    }
}

/// One client sends more messages than an interceptor can check before their deadlines.
fn slow_interceptor(g: &mut Generator) {
    g.s = std::mem::take(&mut g.s).without_hooks();
    g.s.hooks.latency = (2_000 * MS, 2_500 * MS);
    g.s.interceptors.push(Interceptor { timeout: Nanos(3_000 * MS), ..Interceptor::default() });
    let f = g.add(K::Flood, Target::Node(0), start_time(g) + 1_000, 0);
    f.after = 400;
    f.amount = 16;
}

/// Hostile clients attack a server that does not trust its users.
fn hostile_clients(g: &mut Generator) {
    g.s = std::mem::take(&mut g.s).without_hooks();
    g.s.requests = <_>::default();
    g.s.populations.iter_mut().for_each(|p| p.command = 0);
    g.s.backends.clear();
    let node = &mut g.s.node;
    node.hostile = true;
    node.token_auth = true;
    node.strict = true;
    node.untrusted = true;
}

/// Most faults start when a queue is long. The others start on another protocol phase, or at a random time.
fn random_faults(g: &mut Generator) {
    g.victim = g.random_node();
    let node_faults = [K::Crash, K::Crash, K::Shutdown, K::Pause, K::DiskStall, K::DiskStall, K::ReadStall, K::Storm];
    let cluster_faults = [K::Transfer, K::Transfer, K::Isolate, K::Partition, K::Reset, K::Delay, K::BlockShardMsgs];
    for number in 0..g.rng.between(1, 3) {
        let is_cluster_fault = g.is_cluster() && g.rng.chance(500);
        let kind = g.pick(if is_cluster_fault { &cluster_faults[..] } else { &node_faults[..] });
        let at = start_time(g) + g.rng.below(ACTIVE_TIME / 2);
        let duration = g.rng.between(200, 2_000);
        g.slot = g.rng.below(g.s.node.slots.into()) as u16;
        let phase = if number > 0 && g.is_cluster() && g.rng.chance(500) { g.pick(P::COMMON) } else { P::LongQueue };
        let role = if g.is_cluster() { g.pick(&[Role::Actor, Role::Peer]) } else { Role::Actor };
        if !is_cluster_fault && g.rng.chance(250) {
            let node = Target::Node(g.random_node());
            g.add(kind, node, at, duration);
        } else {
            let f = g.add_on(kind, phase, at, duration);
            f.role = role;
            f.to_role = if role == Role::Actor { Role::Peer } else { Role::Actor };
            f.within = Nanos(ACTIVE_TIME * MS);
        }
    }
}
