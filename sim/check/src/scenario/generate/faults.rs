//! Draws the faults.

use super::{Draw, Generator, WARM_UP, episodes, links, settings, stored_data, workloads};
use crate::clock::{MS, SEC};
use crate::scenario::fault::{CrashSurvival, FaultKind as K, HOUR_MS, RowKind, Target, Trigger};
use crate::scenario::line::Nanos;
use crate::scenario::phase::{ProtocolPhase as P, Role};
use crate::scenario::{Groups, RecoveryLength, Timing};
use wukong_api::limits::PENDING_ACKS_MAX;

/// The draws of a run with any number of faults.
const MIXED: &[Draw] = &[
    ("large snapshot", 0, 15, large_snapshot),
    ("episodes", 0, 620, episodes::episodes),
    ("upgrade", 80, 150, upgrade),
    ("uneven upgrade", 0, 50, uneven_upgrade),
    ("rollback", 0, 140, rollback),
    ("bit rot", 0, 1000, stored_data::bit_rot),
    ("interrupted moves", 0, 1000, episodes::interrupted_moves),
    ("random faults", 1000, 330, random_faults),
    ("leader churn", 0, 250, leader_churn),
    ("degraded links", 0, 100, links::degraded_links),
    ("stray frames", 0, 100, links::stray_frames),
    ("full follower", 0, 100, full_follower),
    ("load errors", 400, 250, load_errors),
    ("disk errors", 0, 40, disk_errors),
    ("power cuts", 40, 50, power_cuts),
    ("time zone", 0, 35, wrong_time_zone),
    ("unread expiry", 0, 40, unread_expiry),
    ("flood", 50, 30, |g| flood(g, false)),
    ("large flood", 50, 30, |g| flood(g, true)),
    ("long stall", 25, 25, long_stall),
    ("long pause", 100, 80, long_pause),
    ("wrong date", 280, 140, wrong_date),
    ("cold start", 330, 150, cold_start),
    ("late shard", 280, 120, late_shard),
    ("interrupted deletion", 0, 500, stored_data::interrupted_deletion),
    ("only a quorum", 0, 200, heal_only_quorum),
];

/// The kinds of random faults, each with the probability that a run has it, and its maximum count and duration.
const NODE_FAULTS: [(K, u32, u64, u64); 12] = [
    (K::Crash, 600, 6, 3_000),
    (K::Shutdown, 250, 2, 2_000),
    (K::DiskStall, 250, 2, 14_000),
    (K::SlowDisk, 250, 2, 20_000),
    (K::DiskFull, 120, 1, 3_000),
    (K::SyncError, 120, 1, 3_000),
    (K::ReadError, 120, 1, 3_000),
    (K::ClockJump, 350, 3, 0),
    (K::Pause, 250, 2, 12_000),
    (K::Storm, 250, 2, 0),
    (K::Freeze, 250, 2, 30_000),
    (K::LowSpace, 250, 2, 9_000),
];
const LINK_FAULTS: [K; 7] = [K::Partition, K::OneWay, K::Isolate, K::Delay, K::Reset, K::SlowNet, K::BlockShardMsgs];

/// Most runs mix faults. The others have one kind on a fast cluster, so that the oracles can check tight time limits.
pub(super) fn faults(g: &mut Generator) {
    // Further faults would usually close the connections of slow readers before they reach a limit.
    let has_slow_readers = g.s.faults.iter().any(|fault| fault.kind == K::Freeze);
    if g.is_exclusive || (has_slow_readers && g.rng.chance(if g.is_cluster() { 800 } else { 300 })) {
        return;
    }
    if !g.is_cluster() || g.rng.chance(780) {
        return g.apply(MIXED);
    }
    let draw = g.pick(&[outage, outage, outage, impairment, impairment, rolling_restart, transfers, rollback]);
    add_to_fast_cluster(g, draw);
}

/// Adds faults that an oracle can check only without other faults and changes, unless the run already has a fault.
pub(super) fn add_exclusive(g: &mut Generator, draw: fn(&mut Generator)) {
    if g.s.faults.is_empty() && !g.is_exclusive {
        g.is_exclusive = true;
        add_to_fast_cluster(g, draw);
    }
}

/// Like [`add_exclusive`], but removes the faults of earlier draws.
pub(super) fn replace_all(g: &mut Generator, draw: fn(&mut Generator)) {
    g.s.faults.clear();
    add_exclusive(g, draw);
}

fn add_to_fast_cluster(g: &mut Generator, draw: fn(&mut Generator)) {
    settings::reset_limits(g);
    g.s.time = Timing::default();
    draw(g);
}

/// Leaders crash one at a time while many SENDs are in flight, which the other nodes must retry.
pub(super) fn failovers(g: &mut Generator) {
    workloads::busy_users(g);
    for p in &mut g.s.populations {
        p.users = 4;
        p.think = Nanos(150 * MS);
        p.burst = 8;
    }
    g.s.time.sync = (20 * MS, 60 * MS);
    for at in [WARM_UP, 7_500, 11_000] {
        g.slot = g.rng.below(g.s.node.slots.into()) as u16;
        g.add(K::Crash, Target::Leader, at, 1_200);
    }
}

/// One node hangs in the middle of a fan-out, is isolated, or is down.
fn outage(g: &mut Generator) {
    let kind = g.pick(&[K::Hang, K::Hang, K::Isolate, K::Crash]);
    let node = Target::Node(g.random_node());
    let at = g.rng.between(5_000, 7_000);
    let duration = if kind == K::Hang { 8_000 } else { 16_000 };
    let countdown = (g.rng.below(10) as u32, g.pick(&[Trigger::Recvs, Trigger::GroupRecvs]));
    let f = g.add(kind, node, at, duration);
    if kind == K::Hang {
        (f.after, f.trigger) = countdown;
        for groups in g.s.groups.iter_mut().take(1) {
            groups.offline = 600;
            groups.offline_first = 300;
        }
    }
    g.s.node.slots = g.s.node.slots.max(4);
    g.extend_to(at + duration + 2_000);
}

/// One node is impaired for long enough to withdraw. The run continues until it has returned.
fn impairment(g: &mut Generator) {
    let kind = g.pick(&[K::DiskStall, K::ReadStall, K::LowSpace, K::Partition, K::OneWay, K::BlockShardMsgs, K::Pause]);
    let node = if kind == K::LowSpace && g.rng.chance(300) { Target::All } else { Target::Node(g.random_node()) };
    let at = g.rng.between(WARM_UP, 9_000);
    let duration = g.rng.between(15_000, 18_000);
    g.victim = g.random_node();
    g.s.node.slots = g.s.node.slots.max(3);
    g.s.node.shards = if kind == K::Pause { 2 } else { g.s.node.shards };
    g.add(kind, node, at, duration).shard = g.pick(&[0, 1]);
    g.extend_to(at + duration + if kind == K::BlockShardMsgs { links::RETURN_TIME } else { 10_000 });
}

pub(super) fn rolling_restart(g: &mut Generator) {
    let interval = g.rng.below(3_000);
    g.add(K::RollingRestart, Target::Node(0), WARM_UP, interval);
    if g.s.changes.is_empty() {
        g.s.node.revision_from = Nanos(WARM_UP * MS);
    }
    g.extend_to(WARM_UP + (4_500 + g.s.node.drain_time.0 / MS) * u64::from(g.s.initial_nodes()));
}

/// Leadership transfers start while work is in flight. Clients must not notice them.
pub(super) fn transfers(g: &mut Generator) {
    g.s.registers.count = 26;
    for at in (WARM_UP..16_000).step_by(500) {
        let phase = g.pick(&[P::OneReplica, P::OneReplica, P::Invalidation, P::Outbox, P::ChannelLoad]);
        let role = g.pick(&[Role::Peer, Role::Third]);
        g.slot = g.rng.below(g.s.node.slots.into()) as u16;
        let f = g.add_on(K::Transfer, phase, at, 0);
        f.role = role;
        f.within = Nanos(500 * MS);
    }
}

/// Adds a fault with a random target.
fn add_random(g: &mut Generator, kind: K, at: u64, duration: u64) {
    use Trigger as T;
    g.slot = g.rng.below(g.s.node.slots.into()) as u16;
    g.victim = g.random_node();
    let one = Target::Node(g.random_node());
    let all = if LINK_FAULTS.contains(&kind) { one } else { Target::All };
    let node = if g.is_cluster() { g.pick(&[one, one, Target::Leader, Target::Leader, all]) } else { one };
    match kind {
        K::Crash => {
            let trigger = g.pick(&[T::Outputs, T::Outputs, T::Persists, T::Syncs, T::Acks, T::Recvs, T::ShardMsgs]);
            let after = g.pick(&[0, 1, 2, 3, 5, 9, 20]);
            let f = g.add(kind, node, at, duration);
            f.trigger = trigger;
            f.after = after;
        }
        K::ClockJump => {
            // Timestamps repeat, the time zone is wrong, or the error is random.
            let back = -(g.random_time() as i64);
            let any = g.rng.below(2 * HOUR_MS as u64) as i64 - HOUR_MS;
            let amount = g.pick(&[back, back, -HOUR_MS, HOUR_MS, any]);
            g.add(kind, node, at, 0).amount = amount;
            // A backward jump is most dangerous if the process restarts soon after it.
            if amount < 0 && g.rng.chance(500) {
                let delay = g.rng.below(300);
                let down = g.rng.between(1, 50);
                g.add(K::Crash, node, at + delay, down).keep = CrashSurvival::All;
            }
        }
        K::LoadError => {
            let loads = (g.pick(&RowKind::ALL), g.pick(&[0, 0, 1, 5]));
            let f = g.add(kind, node, at, 0);
            (f.rows, f.after) = loads;
        }
        _ => _ = g.add(kind, node, at, duration),
    }
}

fn random_faults(g: &mut Generator) {
    let share = if g.is_cluster() { 250 } else { 0 };
    let in_cluster = LINK_FAULTS.map(|kind| (kind, share, 3, 4_000)).into_iter().chain([(K::Idle, share, 2, 16_000)]);
    for (kind, share, count_max, duration_max) in NODE_FAULTS.into_iter().chain(in_cluster) {
        for _ in 0..if g.rng.chance(share) { g.rng.between(1, count_max) } else { 0 } {
            let at = g.random_time();
            let duration = g.rng.between(1, duration_max);
            add_random(g, kind, at, duration);
        }
    }
}

/// Short faults of a few kinds follow each other, so that the leaders change often.
fn leader_churn(g: &mut Generator) {
    let node_fault = g.pick(&[K::Crash, K::Pause, K::SlowDisk, K::SyncError, K::ReadError, K::Storm]);
    let kinds = [g.pick(&[K::Crash, K::Isolate]), g.pick(&LINK_FAULTS), node_fault];
    let mut at = 2_500;
    let interval = g.rng.between(400, 3_000);
    while at < 15_000 {
        let kind = g.pick(&kinds);
        let duration = g.rng.around(1_500);
        add_random(g, kind, at, duration);
        at += g.rng.around(interval);
    }
}

fn load_errors(g: &mut Generator) {
    for _ in 0..g.rng.between(1, 8) {
        let at = g.random_time() * 4 / 5;
        add_random(g, K::LoadError, at, 0);
    }
}

fn disk_errors(g: &mut Generator) {
    for kind in [K::ReadError, K::DiskFull] {
        let at = g.random_time();
        add_random(g, kind, at, 2_000);
    }
}

/// One or two nodes run out of disk space, and soon use up the reserve for the entries of other nodes.
fn full_follower(g: &mut Generator) {
    g.s.node.reserve = 2_000;
    let at = g.s.changes.first().map_or(WARM_UP, |change| change.fields.at.0 / MS);
    for _ in 0..g.rng.between(1, 2) {
        let node = Target::Node(g.random_node());
        let duration = g.rng.between(3_000, 14_000);
        g.add(K::LowSpace, node, at, duration);
    }
}

/// All nodes lose power while several shards have unsynced writes.
pub(super) fn power_cuts(g: &mut Generator) {
    // A long recovery would reduce a cluster to one shard per node.
    g.s.node.shards = 3;
    g.s.node.slots = g.s.node.slots.max(3);
    g.s.run.recovery = RecoveryLength::Short;
    for at in [g.random_time(), g.random_time()] {
        g.add(K::DiskStall, Target::All, at, 800);
        g.add(K::Crash, Target::All, at + 700, 200).keep = CrashSurvival::Prefix;
    }
}

/// The clock of one node is ahead or behind by an hour for some time.
fn wrong_time_zone(g: &mut Generator) {
    let node = Target::Node(g.random_node());
    for (at, amount) in [(g.random_time(), HOUR_MS), (g.random_time(), -HOUR_MS)] {
        g.add(K::ClockJump, node, at, 0).amount = amount;
    }
}

/// Messages expire while their recipients do not read.
fn unread_expiry(g: &mut Generator) {
    g.s.populations.iter_mut().for_each(|p| p.expire = 400);
    g.add(K::Freeze, Target::Node(0), WARM_UP, 7_000).share = 500;
}

/// One client exceeds the limit on pending SENDs, by count or, if `is_large`, by bytes, while all disks stall.
fn flood(g: &mut Generator, is_large: bool) {
    settings::reset_limits(g);
    let at = (g.length() / 2).min(WARM_UP - 500);
    let stall = g.rng.between(500, 5_000);
    g.add(K::DiskStall, Target::All, at, stall);
    let f = g.add(K::Flood, Target::Node(0), at + 10, 0);
    (f.after, f.amount) = if is_large { (80, 60_000) } else { (PENDING_ACKS_MAX as u32 + 100, 16) };
    // The server counts an encrypted payload with its larger size, which the history does not have.
    g.s.populations.iter_mut().filter(|_| is_large).for_each(|p| p.json = 800);
}

/// All disks stall for longer than the SEND timeout, so no other node can take over.
fn long_stall(g: &mut Generator) {
    let at = g.length().saturating_sub(5_000);
    g.add(K::DiskStall, Target::All, at, 13_000);
    // SENDs then also time out while they wait for a message ID.
    g.add(K::Inject, Target::All, at, 2_000);
    g.s.run.inject = u64::MAX;
    g.extend_to(g.length() + 10_000);
}

/// A shard pauses for longer than the request timeouts, and its process then crashes.
fn long_pause(g: &mut Generator) {
    let node = Target::Node(g.random_node());
    let at = g.random_time() / 2;
    let duration = g.rng.between(10_200, 13_000);
    g.slot = g.rng.below(g.s.node.slots.into()) as u16;
    g.add(K::Pause, node, at, duration);
    let crash_at = at + duration + g.rng.below(300);
    g.add(K::Crash, node, crash_at, 200).keep = CrashSurvival::All;
    g.extend_to(crash_at + 2_000);
}

/// The first syncs of each process are slow, so that clients resend stored messages before anything is committed.
fn cold_start(g: &mut Generator) {
    g.s.node.cold_sync = Nanos(g.pick(&[50, 200, 700]) * MS);
    g.s.populations.iter_mut().for_each(|p| p.backoff = p.backoff.min(Nanos(50 * MS)));
    for fault in g.s.faults.iter_mut().filter(|fault| fault.kind == K::Crash && fault.fields.after > 0) {
        fault.fields.keep = CrashSurvival::All;
        fault.fields.down = Nanos(20 * MS);
    }
}

fn late_shard(g: &mut Generator) {
    g.s.node.shard_delay = Nanos(if g.s.node.shards > 1 { g.rng.between(500, 6_000) * MS } else { 0 });
}

/// Replaces the clock jumps with a date that is wrong by days or years on one node, and is usually corrected later.
fn wrong_date(g: &mut Generator) {
    // A wrong date is detected only if a majority of the nodes with replicas has the correct one.
    if g.s.may_have_few_replicas() {
        return;
    }
    g.s.faults.retain(|fault| fault.kind != K::ClockJump);
    let node = Target::Node(g.random_node());
    let amount = g.pick(&[5, 365, 365, 3_650, -5, -365]) * 24 * HOUR_MS;
    g.start = 1_000;
    for amount in [amount].into_iter().chain(g.rng.chance(700).then_some(-amount)) {
        g.start += 1_000 + g.random_time() / 2;
        if g.rng.chance(600) {
            let down = g.rng.between(50, 1_500);
            g.add(K::Crash, node, 0, down);
        }
        g.add(K::ClockJump, node, 10, 0).amount = amount;
    }
}

/// A node misses so much data that its snapshot exceeds the flow control window of a link.
fn large_snapshot(g: &mut Generator) {
    settings::reset_limits(g);
    g.s.node.slots = 1;
    g.s.node.log_entries = 3;
    g.s.time = Timing::default();
    g.s.groups = vec![Groups { count: 2, offline: 4_000, uid_padding: 105, ..Groups::default() }];
    g.s.backends.clear();
    g.s.populations.iter_mut().for_each(|p| p.group = 0);
    let node = Target::Node(g.random_node());
    let down = g.rng.between(8_000, 12_000);
    g.add(K::Crash, node, 1, down);
}

fn upgrade(g: &mut Generator) {
    g.s.node.upgrade_until = Nanos(20 * SEC);
    g.extend_to(25_000);
}

/// The planner exchanges preferred leaders, and a node that restarts after the upgrade gets another shard map.
fn uneven_upgrade(g: &mut Generator) {
    settings::three_shards(g);
    upgrade(g);
    let node = Target::Node(g.random_node());
    g.add(K::Crash, node, 21_000, 500);
}

/// An upgrade is the only disruption, so that the operator's restarts and requests follow each other closely.
pub(super) fn only_upgrade(g: &mut Generator) {
    g.s.node.shards = 2;
    g.s.node.slots = 2;
    g.s.run.recovery = RecoveryLength::Short;
    upgrade(g);
}

/// A node starts on an older copy of its disk, alone or with faults that make this harder to detect.
fn rollback(g: &mut Generator) {
    let nodes = g.s.initial_nodes();
    let age = g.rng.between(3_000, 6_000);
    // During the episodes, the rollback would rarely have a witness, so the simulator would skip it.
    let start = if g.s.faults.len() > 2 { g.length() - 1_000 } else { g.rng.between(2_000, 6_000) };
    g.victim = g.random_node();
    g.start = start;
    g.add(K::Rollback, Target::Node(g.victim), 1_000, age).down = Nanos(g.rng.between(2_500, 4_900) * MS);
    let variant = g.rng.below(3);
    for offset in 1..nodes {
        let other = Target::Node((g.victim + offset) % nodes);
        let duration = g.rng.between(50, 1_000);
        match (variant, offset) {
            (0, _) => {}
            // The other nodes have only their disks to tell that the copy is older.
            (1, _) => _ = g.add(K::Crash, other, 1_001 + age, duration),
            // One node has missed everything since the copy, and is the first to reach the victim.
            (_, 1) => _ = g.add(K::Crash, other, 0, 1_000 + age),
            _ => _ = g.add(K::Partition, other, 1_001 + age, duration),
        }
    }
    g.extend_to(g.start + age + 7_000);
}

/// After the other faults, one node stays away for longer than the time limits of a failover and of a SEND.
fn heal_only_quorum(g: &mut Generator) {
    let kind = g.pick(&[K::Crash, K::Crash, K::Isolate]);
    let node = Target::Node(g.random_node());
    g.add(kind, node, g.length() - 3_000, 15_000);
    g.extend_to(g.length() + 12_000);
}
