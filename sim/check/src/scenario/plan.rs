//! Generates a scenario (the complete input of a simulation run) from a seed.
//!
//! Each seed chooses which kinds of faults are enabled (swarm testing), how heavy the load is, and how often clients
//! act.
//!
//! The arguments of `Rng::chance` are probabilities per mille. The string passed to `Rng::fork` is an arbitrary label
//! that selects an independent random stream. Changing a label changes what existing seeds generate.

use super::edge_cases;
use super::fault::{CrashSurvival, Fault, FaultFields, FaultKind, Target, Trigger};
use super::line::{Nanos, PageSize};
use super::membership;
use super::workload::Workload;
use super::{Groups, Node, Population, PopulationKind, RecoveryLength, Run, Scenario, Size, Timing};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;

/// Milliseconds per hour.
pub const HOUR_MS: i64 = 3_600_000;

/// Generates a scenario for a standalone node, without hooks. The run aims to give the shards at least `events` inputs.
#[must_use]
pub fn generate(seed: u64, events: u64) -> Scenario {
    let mut rng = Rng::fork(seed, "plan", 0);
    let think: u64 = *rng.pick(&[20 * MS, 100 * MS, 100 * MS, 500 * MS, 500 * MS, 5 * SEC, 20 * SEC]);
    let workload = Workload::generate(&mut rng, think);
    let devices: u64 = workload.populations.iter().map(|p| u64::from(p.users * p.devices.div_ceil(2))).sum();
    // The length is an estimate. If it is too short, the run continues until it has processed `events` inputs, but for
    // at most ten times the length.
    let inputs_per_action = if workload.groups.is_empty() { 25 } else { 60 };
    let length = (events / inputs_per_action / devices.max(1) * think).clamp(3 * SEC, 3600 * SEC) / MS * MS;
    let mut s = Scenario {
        seed,
        node: node(&mut rng),
        time: timing(&mut rng),
        run: Run {
            length: Nanos(length),
            events,
            recovery: if rng.chance(400) { RecoveryLength::Long } else { RecoveryLength::Short },
            drift: if rng.chance(300) { rng.between(0, 600) as i64 - 300 } else { 0 },
            restart: false,
            safe_writes: false,
        },
        populations: workload.populations,
        groups: workload.groups,
        backends: workload.backends,
        ..Scenario::default()
    };
    s.node.output_buffer = *Rng::fork(seed, "outbound", 0).pick(&[Size::Zero, Size::Small, Size::Large]);
    s.node.conversations = *Rng::fork(seed, "chats", 0).pick(&[Size::Zero, Size::Small, Size::Large]);
    let mut limits_rng = Rng::fork(seed, "neighbours", 0);
    s.node.rate_limit = *limits_rng.pick(&[Size::Zero, Size::Small, Size::Large, Size::Large]);
    s.node.shard_output_buffer = *limits_rng.pick(&[Size::Zero, Size::Small, Size::Large, Size::Large]);
    let mut admission_rng = Rng::fork(seed, "admission", 0);
    if admission_rng.chance(250) {
        s.node.admission = *admission_rng.pick(&[Size::Zero, Size::Small]);
    }
    if let Some(size) = *Rng::fork(seed, "pages", 0).pick(&[None, Some(2), Some(3)]) {
        use_small_pages(&mut s, size);
    }
    // A device gets its level (master or slave) from its token, so token authentication is usually enabled for
    // multi-device populations.
    s.node.token_auth |= s.populations.iter().any(|p| p.kind == PopulationKind::MultiDevice) && rng.chance(700);
    let mut impostor_rng = Rng::fork(seed, "strangers", 0);
    s.node.manager_token = impostor_rng.chance(500);
    for p in &mut s.populations {
        p.impostors = if impostor_rng.chance(if s.node.token_auth { 700 } else { 100 }) {
            *impostor_rng.pick(&[1, 3, 9])
        } else {
            0
        };
    }
    if has_slow_readers(&s) {
        make_slow_readers(&mut s);
    }
    s.faults = faults(&mut Rng::fork(seed, "faults", 0), s.run.length.0, s.node.shards);
    s.run.restart = s.faults.iter().any(|f| f.kind == FaultKind::ReadError);
    edge_cases::apply(seed, &mut s);
    s
}

/// Reduces the page sizes, and adapts the workload or the latencies to the additional steps.
fn use_small_pages(s: &mut Scenario, size: u32) {
    let mut rng = Rng::fork(s.seed, "page mix", 0);
    (s.node.page_size, s.node.page_mix) =
        (PageSize(Some(size)), if rng.chance(600) { rng.between(1, 999_999) } else { 0 });
    // Offline members only serve to make a member list longer than one page. With 2 or 3 members per page, the
    // simulated users already fill several pages, so remove the offline members.
    s.groups.iter_mut().for_each(|g| (g.offline_first, g.offline) = (0, 0));
    // With such small pages, paged operations need hundreds of times more steps. At the highest latencies, the server
    // could not keep up with a busy workload, and the oracles could not check any time limit. A scenario therefore
    // has either a light workload or capped latencies.
    if s.populations.iter().all(|p| p.think.0 >= 5 * SEC) && !has_slow_readers(s) {
        s.node.page_loads = false;
        s.populations.iter_mut().for_each(|p| (p.users, p.burst) = (p.users.min(6), p.burst.min(3)));
        return;
    }
    let (default, t) = (Timing::default(), &mut s.time);
    (t.load, t.sync, t.turn) = (t.load.min(default.load), t.sync.min(default.sync), t.turn.min(default.turn));
    t.shard_msg = t.shard_msg.min((US, 2 * MS));
}

/// Generates the scenario that a sweep with `nodes` nodes runs for `seed`. With three nodes, about a fifth of the seeds
/// have membership changes. The other seeds have the scenario of [`generate_on`].
#[must_use]
pub fn generate_for_sweep(nodes: u8, seed: u64, events: u64) -> Scenario {
    if membership::is_selected(nodes, seed) { membership::generate(seed) } else { generate_on(nodes, seed, events) }
}

/// Generates a scenario for `nodes` fixed nodes. Unlike with [`generate`], some seeds also have hooks, registers,
/// a retention backend and the chat workload.
#[must_use]
pub fn generate_on(nodes: u8, seed: u64, events: u64) -> Scenario {
    if let Some(rare_state) = super::rare_states::generate(nodes, seed) {
        return rare_state;
    }
    if let Some(deferred_work) = super::deferred_work::generate(nodes, seed) {
        return deferred_work;
    }
    if let Some(bad_store) = super::bad_stores::generate(nodes, seed) {
        return bad_store;
    }
    if let Some(lagging_replica) = super::lagging_replicas::generate(nodes, seed) {
        return lagging_replica;
    }
    if let Some(upgrade) = super::upgrade::generate(nodes, seed) {
        return upgrade;
    }
    let mut s = generate_for_nodes(nodes, seed, events);
    if nodes > 1 {
        super::cluster::spread_faults(&mut s);
        s = super::failover::maybe_replace(s);
    }
    // A scenario with a single fault is for tight time limits, so it keeps its workload.
    if s.faults.len() != 1 {
        s = s.maybe_with_registers().maybe_add_retention().maybe_with_chat(300);
    }
    s.maybe_with_hooks().maybe_with_wrong_date(80).maybe_with_access_rules()
}

fn generate_for_nodes(nodes: u8, seed: u64, events: u64) -> Scenario {
    let mut s = generate(seed, events);
    if nodes == 1 {
        return s;
    }
    let mut rng = Rng::fork(seed, "several nodes", u64::from(nodes));
    (s.node.nodes, s.node.slots, s.node.shards) = (nodes, super::cluster::slot_count(seed), s.node.shards.min(2));
    s.node.log_entries = *rng.pick(&[0, 3, 10]);
    if let Some(single_fault) = super::cluster::single_fault(&s).or_else(|| super::cluster::impairment(&s)) {
        return single_fault;
    }
    if Rng::fork(seed, "unrest", u64::from(nodes)).chance(300) {
        return leader_churn(s);
    }
    if nodes > 2 && Rng::fork(seed, "large snapshot", 0).chance(30) {
        return large_snapshot(&s, &mut rng);
    }
    s.time.link = Nanos(*rng.pick(&[50 * US, 300 * US, 2 * MS]));
    // Allow time for the nodes to connect and to elect leaders.
    s.run.length = Nanos(s.run.length.0.max(15 * SEC));
    let length = s.run.length.0;
    for fault in &mut s.faults {
        let n = Target::Node(rng.below(u64::from(nodes)) as u8);
        fault.fields.node = *rng.pick(&[n, n, Target::Leader, Target::Leader, Target::All]);
    }
    for kind in FaultKind::CLUSTER {
        for _ in 0..if rng.chance(250) { rng.between(1, 4) } else { 0 } {
            let n = rng.below(u64::from(nodes)) as u8;
            let fields = FaultFields {
                at: Nanos(rng.between(2 * SEC, length) / US * US),
                duration: Nanos(
                    if kind == FaultKind::Idle { rng.between(1_000, 16_000) } else { rng.between(10, 4_000) } * MS,
                ),
                node: if rng.chance(300) { Target::Leader } else { Target::Node(n) },
                to: ((u64::from(n) + 1 + rng.below(u64::from(nodes) - 1)) % u64::from(nodes)) as u8,
                amount: if kind == FaultKind::SlowNet { 20 } else { 0 },
                ..FaultFields::default()
            };
            s.faults.push(Fault { kind, fields });
        }
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
    s
}

/// Generates a scenario in which one node is down while the data of the only slot grows. When the node returns, it
/// needs a snapshot that is larger than the credit window (the flow control limit) of the link between two nodes.
///
/// The snapshot transfer can complete only if the receiving node returns credit while the transfer is in progress.
fn large_snapshot(s: &Scenario, rng: &mut Rng) -> Scenario {
    let node = Target::Node(rng.below(u64::from(s.node.nodes)) as u8);
    let crash =
        FaultFields { at: Nanos(MS), node, down: Nanos(rng.between(8_000, 12_000) * MS), ..FaultFields::default() };
    Scenario {
        seed: s.seed,
        node: Node { nodes: s.node.nodes, slots: 1, log_entries: 3, ..Node::default() },
        run: Run { length: Nanos(15 * SEC), ..Run::default() },
        populations: vec![Population { users: 3, think: Nanos(300 * MS), ..Population::default() }],
        groups: vec![Groups { count: 2, offline: 4_000, uid_padding: 105, ..Groups::default() }],
        faults: vec![Fault { kind: FaultKind::Crash, fields: crash }],
        ..Scenario::default()
    }
}

/// Generates a fault-free scenario with scripted users on one or three nodes. With an odd seed, the two users of each
/// channel take turns sending.
#[must_use]
pub fn scripted(seed: u64) -> Scenario {
    let mut rng = Rng::fork(seed, "compare", 0);
    let alternate = seed % 2 == 1;
    let mut sc = Scenario {
        seed,
        run: Run { length: Nanos(8 * SEC), ..Run::default() },
        populations: vec![Population {
            users: rng.between(2, 5) as u32,
            devices: 2,
            peers: 2,
            think: Nanos(*rng.pick(&[2, 20, 60]) * MS),
            payload: *rng.pick(&[16, 2_000, 60_000]),
            json: 300,
            unencrypted: 0,
            scripted_sends: rng.between(10, 40) as u32,
            alternate,
            ..Population::default()
        }],
        ..Scenario::default()
    };
    (sc.node.nodes, sc.node.shards) = (if rng.chance(200) { 1 } else { 3 }, rng.between(1, 4) as u8);
    sc.node.slots = *rng.pick(if sc.node.nodes == 1 { &[1, 4, 64] } else { &[1, 3, 6] });
    if !alternate {
        sc.groups = vec![Groups { count: 2, share: 1_000, ..Groups::default() }];
    }
    sc
}

/// Generates a scenario with a few very active users and frequent leader changes.
///
/// This tests that a new leader keeps the guarantees that the previous leader gave.
fn leader_churn(mut s: Scenario) -> Scenario {
    let mut rng = Rng::fork(s.seed, "unrest of", u64::from(s.node.nodes));
    let nodes = u64::from(s.node.nodes);
    let length = 15 * SEC;
    s.node = Node {
        nodes: s.node.nodes,
        shards: rng.between(1, 2) as u8,
        slots: s.node.slots,
        overlay: s.node.overlay,
        dedup: s.node.dedup,
        admission: s.node.admission,

        log_entries: *rng.pick(&[0, 3, 10]),
        ..Node::default()
    };
    s.time = Timing {
        link: Nanos(*rng.pick(&[50 * US, 300 * US, 2 * MS])),
        sync: *rng.pick(&[(20 * US, 80 * US), (200 * US, 800 * US), (MS, 5 * MS)]),
        inputs: 16,
        lazy_sync: Nanos(20 * MS),
        ..Timing::default()
    };
    s.run = Run { length: Nanos(length), drift: s.run.drift, ..Run::default() };
    s.populations = vec![Population {
        users: rng.between(2, 4) as u32,
        devices: 4,
        peers: 2,
        think: Nanos(*rng.pick(&[20, 60, 200]) * MS),
        payload: *rng.pick(&[16, 64, 2_000]),
        backoff: Nanos(120 * MS),
        resend_acked: 80,
        ..Population::default()
    }];
    s.groups.clear();
    s.backends.clear();
    s.faults.clear();
    let interval = rng.between(400, 3_000) * MS;
    let families: Vec<u64> = (0..7).filter(|_| rng.chance(500)).collect();
    let mut at = 2_500 * MS;
    while at < length {
        let family = if families.is_empty() { 2 } else { *rng.pick(&families) };
        s.faults.push(churn_fault(&mut rng, nodes, family, at / US * US));
        at += rng.around(interval);
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
    s
}

/// Generates a fault that may cause a leader change. `family` (0 to 6) selects the group of fault kinds.
pub(super) fn churn_fault(rng: &mut Rng, nodes: u64, family: u64, at: u64) -> Fault {
    let n = rng.below(nodes);
    let mut f = FaultFields {
        at: Nanos(at),
        node: if rng.chance(500) { Target::Leader } else { Target::Node(n as u8) },
        to: ((n + 1 + rng.below(nodes - 1)) % nodes) as u8,
        duration: Nanos(rng.around(1_800 * MS) / US * US),
        ..FaultFields::default()
    };
    let kinds: &[FaultKind] = match family {
        0 => &[FaultKind::Partition, FaultKind::OneWay, FaultKind::Isolate, FaultKind::Isolate],
        1 => &[FaultKind::Delay, FaultKind::Reset, FaultKind::SlowNet, FaultKind::BlockShardMsgs],
        2 => &[FaultKind::Crash],
        3 => &[FaultKind::Pause],
        4 => &[FaultKind::SlowDisk, FaultKind::SlowDisk, FaultKind::SyncError, FaultKind::ReadError],
        5 => &[FaultKind::ClockJump, FaultKind::Storm],
        _ => &[FaultKind::Idle],
    };
    let kind = *rng.pick(kinds);
    match kind {
        FaultKind::Crash => {
            (f.after, f.keep) = (if rng.chance(300) { 0 } else { rng.around(120) as u32 }, CrashSurvival::Prefix);
            (f.down, f.duration) = (Nanos(rng.around(1_200 * MS) / US * US), Nanos(0));
            f.node = if rng.chance(150) { Target::All } else { f.node };
        }
        FaultKind::SlowNet => f.amount = 20,
        FaultKind::BlockShardMsgs => f.duration = Nanos(rng.between(500, 6_000) * MS),
        FaultKind::SlowDisk => f.amount = rng.between(5, 125) as i64,
        FaultKind::ClockJump => f.amount = rng.between(0, 120_000) as i64 - 60_000,
        FaultKind::Storm => f.share = 500,
        FaultKind::Idle => f.duration = Nanos(rng.between(1_000, 16_000) * MS),
        _ => {}
    }
    Fault { kind, fields: f }
}

/// Returns whether the seed selects the slow-reader workload of [`make_slow_readers`].
pub(super) fn has_slow_readers(s: &Scenario) -> bool {
    s.node.output_buffer == Size::Zero && Rng::fork(s.seed, "deaf", 0).chance(400)
}

/// Keeps only the first population and makes its clients often stop reading while they continue to send.
///
/// These clients exceed two limits of a connection: the number of messages that it may miss while it lags, and the size
/// of the responses in its output buffer.
fn make_slow_readers(s: &mut Scenario) {
    (s.node.rate_limit, s.node.shard_output_buffer) = (Size::Large, Size::Large);
    // The run must be long enough, because the server closes a lagging connection only after the client has read
    // nothing for 10 s.
    s.run.length = Nanos(25 * SEC);
    // With such small output buffers, no client could keep up with the messages of more users or populations.
    s.populations.truncate(1);
    s.groups.retain(|group| group.population == 0);
    s.backends.retain(|backend| backend.population == 0);
    let p = &mut s.populations[0];
    (p.users, p.devices) = (p.users.min(6), 1);
    (p.think, p.burst, p.payload, p.freeze, p.json) = (Nanos(200 * MS), 40, 64, 5, 500);
}

fn node(rng: &mut Rng) -> Node {
    let size = |rng: &mut Rng| *rng.pick(&[Size::Zero, Size::Small, Size::Large]);
    Node {
        upgrade_until: Nanos(0),
        nodes: 1,
        initial: 0,
        replicas: 3,
        zones: 0,

        log_entries: 0,
        shards: *rng.pick(&[1, 1, 2, 2, 3, 4, 8]),
        slots: *rng.pick(&[1, 4, 16, 64, 64]),
        overlay: size(rng),
        dedup: size(rng),
        credit: size(rng),
        // Fork from a clone, so that this choice does not advance `rng` and change the other choices.
        wire: *Rng::fork(rng.clone().u64(), "wire", 0).pick(&[1, 3, 7, 31, 61]),
        token_auth: rng.chance(100),
        manager_token: false,
        person_whitelist: rng.chance(150),
        strict: false,
        history_joined: false,
        output_buffer: Size::Large,
        conversations: Size::Large,
        rate_limit: Size::Large,
        shard_output_buffer: Size::Large,
        admission: Size::Large,
        page_size: PageSize(None),
        page_mix: 0,
        page_loads: true,
        shard_delay: Nanos(0),
        cold_sync: Nanos(0),
        hash_seed: 0,
    }
}

fn timing(rng: &mut Rng) -> Timing {
    Timing {
        net: *rng.pick(&[(200 * US, 5 * MS), (50 * US, 300 * US), (5 * MS, 200 * MS)]),
        shard_msg: *rng.pick(&[(US, 50 * US), (US, 2 * MS), (100 * US, 20 * MS)]),
        link: Timing::default().link,
        load: *rng.pick(&[(20 * US, 2 * MS), (5 * US, 100 * US), (MS, 20 * MS)]),
        sync: *rng.pick(&[(100 * US, 3 * MS), (20 * US, 200 * US), (5 * MS, 80 * MS)]),
        turn: *rng.pick(&[(0, 20 * US), (0, 0), (10 * US, 2 * MS)]),
        inputs: *rng.pick(&[1, 4, 16, 128]),
        chunk: *rng.pick(&[0, 100, 500]),
        lazy_sync: *rng.pick(&[Nanos(SEC), Nanos(SEC), Nanos(100 * MS)]),
    }
}

fn faults(rng: &mut Rng, length: u64, shards: u8) -> Vec<Fault> {
    let mut faults = Vec::new();
    if rng.chance(120) {
        return faults;
    }
    for kind in FaultKind::STANDALONE {
        let (share, count_max) = match kind {
            FaultKind::Crash => (600, 6),
            FaultKind::DiskStall | FaultKind::ClockJump | FaultKind::LowSpace => (250, 2),
            FaultKind::SyncError | FaultKind::DiskFull | FaultKind::ReadError => (120, 1),
            _ => (250, 2),
        };
        if !rng.chance(share) {
            continue;
        }
        for _ in 0..rng.between(1, count_max) {
            let fields = fault_fields(rng, kind, length, shards);
            // A backward clock jump is most dangerous if the process restarts soon after it.
            if kind == FaultKind::ClockJump && fields.amount < 0 && rng.chance(500) {
                let at = Nanos(fields.at.0 + rng.between(0, 300) * MS);
                let down = Nanos(rng.between(1, 50) * MS);
                faults.push(Fault {
                    kind: FaultKind::Crash,
                    fields: FaultFields { at, down, keep: CrashSurvival::All, ..FaultFields::default() },
                });
            }
            faults.push(Fault { kind, fields });
        }
    }
    faults.sort_by_key(|f| (f.fields.at, f.kind));
    faults
}

pub(super) fn fault_fields(rng: &mut Rng, kind: FaultKind, length: u64, shards: u8) -> FaultFields {
    let at = Nanos(rng.between(length / 20, length) / US * US);
    let ms = |rng: &mut Rng, from: u64, to: u64| Nanos(rng.between(from, to) * MS);
    let mut f = FaultFields { at, ..FaultFields::default() };
    match kind {
        FaultKind::Crash => {
            f.after = *rng.pick(&[0, 1, 2, 3, 5, 9, 20]);
            f.trigger = *rng.pick(&[
                Trigger::Outputs,
                Trigger::Outputs,
                Trigger::Persists,
                Trigger::Syncs,
                Trigger::Acks,
                Trigger::Recvs,
                Trigger::ShardMsgs,
            ]);
            f.keep = *rng.pick(&[CrashSurvival::Synced, CrashSurvival::All, CrashSurvival::Prefix]);
            f.down = ms(rng, 1, 3_000);
        }
        FaultKind::Shutdown => f.down = ms(rng, 1, 2_000),
        FaultKind::DiskStall => f.duration = ms(rng, 50, 14_000),
        FaultKind::SlowDisk => {
            f.duration = ms(rng, 100, 20_000);
            f.amount = rng.between(5, 700) as i64;
        }
        FaultKind::DiskFull | FaultKind::SyncError | FaultKind::ReadError => f.duration = ms(rng, 10, 3_000),
        // Three variants: back by less than the run's length, so that timestamps repeat; exactly one hour, like a wrong
        // time zone; or a random amount of up to one hour.
        FaultKind::ClockJump if rng.chance(400) => f.amount = -(rng.between(1, length / MS) as i64),
        FaultKind::ClockJump if rng.chance(500) => f.amount = *rng.pick(&[-HOUR_MS, HOUR_MS]),
        FaultKind::ClockJump => f.amount = rng.between(0, 2 * HOUR_MS as u64) as i64 - HOUR_MS,
        FaultKind::LowSpace => f.duration = ms(rng, 100, 9_000),
        FaultKind::Pause => {
            f.duration = ms(rng, 10, 12_000);
            // 255 means all shards.
            f.shard = if rng.chance(300) { 255 } else { rng.below(u64::from(shards)) as u8 };
        }
        FaultKind::Storm => f.share = rng.between(200, 1000) as u32,
        FaultKind::Freeze => {
            f.duration = ms(rng, 100, 30_000);
            f.share = rng.between(50, 500) as u32;
        }
        // The generator creates the remaining kinds elsewhere.
        _ => {}
    }
    f
}
