//! Steers some generated scenarios into error-prone edge cases that random generation would rarely reach.
//!
//! Each edge case has its own RNG stream, so adding one does not change the random choices of the others.

use super::fault::{CrashSurvival, Fault, FaultFields, FaultKind, RowKind};
use super::line::{Nanos, PageSize};
use super::{Groups, Scenario, Size};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;
use wukong_api::limits::PENDING_ACKS_MAX;

type EdgeCase = fn(&mut Rng, &mut Scenario);

/// All edge cases as `(RNG label, probability per mille, function)`. Changing a label changes what existing seeds
/// generate.
const ALL: [(&str, u32, EdgeCase); 10] = [
    ("flood", 80, flood),
    ("late readers", 200, late_readers),
    ("hang up", 300, early_close),
    ("misses", 350, load_errors),
    ("cold", 300, cold_start),
    ("late", 250, late_shard),
    ("stands still", 150, long_pause),
    ("rights", 120, permissions),
    ("stories", 50, long_streams),
    ("one room", 500, single_group),
];

/// Applies to `s` the edge cases that `seed` selects.
pub fn apply(seed: u64, s: &mut Scenario) {
    for (name, share, edge_case) in ALL {
        let mut rng = Rng::fork(seed, name, 0);
        if rng.chance(share) {
            edge_case(&mut rng, s);
        }
    }
    s.faults.sort_by_key(|f| (f.fields.at, f.kind));
}

fn random_time(rng: &mut Rng, length: u64) -> Nanos {
    Nanos(rng.between(length / 10, length * 4 / 5) / US * US)
}

/// Makes one client exceed the limit on pending SENDs (by count or by bytes) while the disk is stalled. The client's
/// messages also exceed the size limit of one append to the channel's log.
fn flood(rng: &mut Rng, s: &mut Scenario) {
    // Use the default limits, so that the sender is not throttled and recipients can keep up.
    s.node.page_size = PageSize(None);
    (s.node.rate_limit, s.node.output_buffer, s.node.shard_output_buffer) = (Size::Large, Size::Large, Size::Large);
    let at = random_time(rng, s.run.length.0);
    let (after, amount) = if rng.chance(500) { (PENDING_ACKS_MAX as u32 + 100, 16) } else { (80, 60_000) };
    let stall = FaultFields { at, duration: Nanos(rng.between(500, 5_000) * MS), ..FaultFields::default() };
    s.faults.push(Fault { kind: FaultKind::DiskStall, fields: stall });
    s.faults.push(Fault {
        kind: FaultKind::Flood,
        fields: FaultFields { at: Nanos(at.0 + 10 * MS), after, amount, ..FaultFields::default() },
    });
}

/// Makes many messages expire within seconds, and makes clients often stop reading for a similar time. Does nothing if
/// output buffers have their default size.
fn late_readers(rng: &mut Rng, s: &mut Scenario) {
    if s.node.output_buffer == Size::Large {
        return;
    }
    for p in &mut s.populations {
        (p.expire, p.freeze) = (*rng.pick(&[100, 400]), p.freeze.max(6));
    }
}

/// In a scenario with slow readers, puts all users in one group and stops them from disconnecting.
///
/// Otherwise, the connection of a slow reader usually ends for another reason before it reaches the limit on missed
/// messages.
fn single_group(_: &mut Rng, s: &mut Scenario) {
    if !super::plan::has_slow_readers(s) {
        return;
    }
    s.groups = vec![Groups { share: 1_000, ..Groups::default() }];
    let p = &mut s.populations[0];
    (p.users, p.group, p.idle, p.abort, p.disconnect, p.garbage) = (6, 1_000, 0, 0, 0, 0);
}

/// Makes backends restrict messages to certain users (an audience), request permission checks for messages, and set the
/// `whitelist_only` flag on users. Also increases the rate of reads.
fn permissions(rng: &mut Rng, s: &mut Scenario) {
    for b in &mut s.backends {
        (b.audience, b.check_permissions, b.whitelist_only) =
            (*rng.pick(&[200, 600, 950]), *rng.pick(&[100, 500]), 600);
        (b.send, b.cursor, b.read, b.user_lists, b.user_flags) = (*rng.pick(&[60, 200]), 20, 20, 8, 8);
        s.populations[b.population as usize].sync = 30;
    }
}

/// Makes clients close some of their connections before CONNACK arrives.
fn early_close(rng: &mut Rng, s: &mut Scenario) {
    let share = *rng.pick(&[50, 200, 500]);
    s.populations.iter_mut().for_each(|p| p.early_close = share);
}

/// Adds faults that each make one load (a storage read) fail. After half of these failures, the simulator changes a
/// member list before the load is retried.
fn load_errors(rng: &mut Rng, s: &mut Scenario) {
    for _ in 0..rng.between(1, 8) {
        let (at, rows, after) = (random_time(rng, s.run.length.0), *rng.pick(&RowKind::ALL), *rng.pick(&[0, 0, 1, 5]));
        s.faults.push(Fault {
            kind: FaultKind::LoadError,
            fields: FaultFields { at, rows, after, ..FaultFields::default() },
        });
    }
}

/// Slows down disk syncs after each process start, so that clients resend before the new process has committed
/// anything. Also makes crashes keep all writes, so that the originals of the resent messages are still on disk.
fn cold_start(rng: &mut Rng, s: &mut Scenario) {
    s.node.cold_sync = Nanos(*rng.pick(&[50, 200, 700]) * MS);
    for p in &mut s.populations {
        p.backoff = Nanos(p.backoff.0.min(50 * MS));
    }
    for fault in s.faults.iter_mut().filter(|f| f.kind == FaultKind::Crash) {
        (fault.fields.keep, fault.fields.down) = (CrashSurvival::All, Nanos(fault.fields.down.0.min(20 * MS)));
    }
}

/// Makes one shard start later than the others.
fn late_shard(rng: &mut Rng, s: &mut Scenario) {
    s.node.shard_delay = Nanos(if s.node.shards > 1 { rng.between(500, 6_000) * MS } else { 0 });
}

/// Pauses a shard for longer than the request timeouts and then crashes its process. Does nothing if the run is shorter
/// than 20 seconds.
fn long_pause(rng: &mut Rng, s: &mut Scenario) {
    if s.run.length.0 < 20 * SEC {
        return;
    }
    let (at, duration) = (random_time(rng, s.run.length.0 - 15 * SEC), rng.between(10_200, 13_000) * MS);
    let shard = rng.below(u64::from(s.node.shards)) as u8;
    let pause = FaultFields { at, duration: Nanos(duration), shard, ..FaultFields::default() };
    s.faults.push(Fault { kind: FaultKind::Pause, fields: pause });
    let at = Nanos(at.0 + duration + rng.below(300) * MS);
    s.faults.push(Fault {
        kind: FaultKind::Crash,
        fields: FaultFields { at, keep: CrashSurvival::All, ..FaultFields::default() },
    });
}

/// Reduces the workload to a few users and one backend. The backend keeps appending stream events to the same messages
/// for longer than the stream idle timeout.
///
/// In half of these scenarios, the whole workload also pauses for longer than that timeout.
fn long_streams(rng: &mut Rng, s: &mut Scenario) {
    s.populations.truncate(1);
    s.groups.retain(|group| group.population == 0);
    s.backends = vec![super::Backend { think: Nanos(15 * SEC), stream: 100, read: 5, ..super::Backend::default() }];
    let p = &mut s.populations[0];
    (p.users, p.devices, p.think, p.storm, p.burst) = (p.users.min(4), 1, Nanos(30 * SEC), Nanos(0), p.burst.min(3));
    s.run.length = Nanos(1_300 * SEC);
    if rng.chance(500) {
        let (at, duration) = (Nanos(rng.between(100, 500) * SEC), Nanos(rng.between(610, 760) * SEC));
        s.faults.push(Fault { kind: FaultKind::Idle, fields: FaultFields { at, duration, ..FaultFields::default() } });
    }
}
