//! Draws the configuration of the nodes and the latencies.

use super::Generator;
use crate::clock::{MS, SEC, US};
use crate::scenario::fault::FaultKind;
use crate::scenario::line::{Nanos, PageSize};
use crate::scenario::{PopulationKind, RecoveryLength, Size, Timing};

const SIZES: [Size; 3] = [Size::Zero, Size::Small, Size::Large];

/// Draws the settings that do not slow the server down.
pub(super) fn layout(g: &mut Generator) {
    let is_cluster = g.is_cluster();
    let rng = &mut g.rng;
    let node = &mut g.s.node;
    let time = &mut g.s.time;
    node.shards = *rng.pick(&[1, 1, 2, 2, 3, 4, 8]);
    node.slots = *rng.pick(&[1, 4, 16, 64, 64]);
    if is_cluster {
        // A few slots find almost the same bugs as 64, in much less time.
        node.slots = if rng.chance(15) { 64 } else { *rng.pick(&[1, 1, 2, 2, 3, 3, 4, 6]) };
        node.shards = rng.between(1, 2) as u8;
        node.log_entries = *rng.pick(&[0, 3, 10]);
        time.link = Nanos(*rng.pick(&[50 * US, 300 * US, 2 * MS]));
        time.inputs = *rng.pick(&[1, 16]);
        time.sync = *rng.pick(&[(20 * US, 80 * US), (100 * US, 3 * MS)]);
    }
    time.event = Nanos(US);
    node.overlay = *rng.pick(&SIZES);
    node.dedup = *rng.pick(&SIZES);
    node.token_auth = rng.chance(if is_cluster { 350 } else { 100 });
    node.manager_token = rng.chance(500);
    node.person_whitelist = rng.chance(120);
    let is_long = rng.chance(if is_cluster { 120 } else { 400 });
    g.s.run.recovery = if is_long { RecoveryLength::Long } else { RecoveryLength::Short };
    g.s.run.drift = if rng.chance(300) { rng.between(0, 600) as i64 - 300 } else { 0 };
}

/// With `slot mod shards`, each of three nodes would lead on only one of its shards.
pub(super) fn three_shards(g: &mut Generator) {
    g.s.node.shards = 3;
    g.s.node.slots = g.s.node.slots.max(g.pick(&[6, 7]));
}

pub(super) fn small_limits(g: &mut Generator) {
    let rng = &mut g.rng;
    let node = &mut g.s.node;
    let mut size = |share| if rng.chance(share) { *rng.pick(&SIZES[..2]) } else { Size::Large };
    node.credit = size(660);
    node.output_buffer = size(660);
    node.conversations = size(660);
    node.rate_limit = size(500);
    node.shard_output_buffer = size(500);
    node.admission = size(250);
    node.wire = *rng.pick(&[1, 3, 7, 31, 61]);
}

pub(super) fn small_pages(g: &mut Generator) {
    g.s.node.page_size = PageSize(Some(g.pick(&[2, 3])));
    g.s.node.page_mix = if g.rng.chance(700) { g.rng.between(1, 999_999) } else { 0 };
    g.s.node.page_loads = !g.is_cluster() || g.rng.chance(400);
}

pub(super) fn latencies(g: &mut Generator) {
    g.s.time = Timing {
        slow_loads: 0,
        variant: 0,
        net: g.pick(&[(200 * US, 5 * MS), (50 * US, 300 * US), (5 * MS, 200 * MS)]),
        shard_msg: g.pick(&[(US, 50 * US), (US, 2 * MS), (100 * US, 20 * MS)]),
        link: g.s.time.link,
        load: g.pick(&[(20 * US, 2 * MS), (5 * US, 100 * US), (MS, 20 * MS)]),
        sync: g.pick(&[(100 * US, 3 * MS), (20 * US, 200 * US), (5 * MS, 80 * MS)]),
        turn: g.pick(&[(0, 20 * US), (0, 0), (10 * US, 2 * MS)]),
        event: g.s.time.event,
        inputs: g.pick(&[1, 4, 16, 128]),
        chunk: g.pick(&[0, 100, 500]),
        lazy_sync: Nanos(g.pick(&[SEC, SEC, 100 * MS, 20 * MS])),
    };
}

/// Restores the default page sizes, and the default limits on senders and readers.
pub(super) const fn reset_limits(g: &mut Generator) {
    let node = &mut g.s.node;
    node.page_size = PageSize(None);
    node.admission = Size::Large;
    node.rate_limit = Size::Large;
    node.output_buffer = Size::Large;
    node.shard_output_buffer = Size::Large;
}

/// Limits the cost of the run, and keeps the workload within the capacity of the simulated server.
pub(super) fn limit_load(g: &mut Generator) {
    let length = g.length();
    let s = &mut g.s;
    let thinks = s.populations.iter_mut().map(|p| &mut p.think).chain(s.backends.iter_mut().map(|b| &mut b.think));
    thinks.for_each(|think| think.0 = think.0 / MS * length.max(g.load_length) / g.load_length * MS);
    // Heartbeats between all pairs of shards dominate the cost of a long run.
    if s.node.nodes > 1 && (length > 120_000 || s.run.recovery == RecoveryLength::Long) {
        s.node.shards = 1;
        s.node.slots = s.node.slots.min(2);
        for fault in &mut s.faults {
            fault.fields.slot = 0;
            fault.fields.shard = 255;
        }
    }
    s.run.restart = s.faults.iter().any(|fault| fault.kind == FaultKind::ReadError);
    if s.node.page_size.0.is_none() {
        return;
    }
    // Offline members only serve to make a member list longer than one page.
    for groups in &mut s.groups {
        groups.offline_first = 0;
        groups.offline = 0;
    }
    // Tiny pages need hundreds of times more steps, so either the workload is light or the latencies are capped.
    if s.populations.iter().all(|p| p.think.0 >= 5 * SEC) && s.retention.channels == 0 {
        s.node.page_loads = false;
        for p in &mut s.populations {
            p.users = p.users.min(6);
            p.burst = p.burst.min(3);
        }
    } else {
        let default = Timing::default();
        let t = &mut s.time;
        t.load = t.load.min(default.load);
        t.sync = t.sync.min(default.sync);
        t.turn = t.turn.min(default.turn);
        t.shard_msg = t.shard_msg.min((US, 2 * MS));
        // The bursts of `Abuse` users fill a standalone node's logs. An unread count can then need 10,000 loads of
        // one row each, which must end before the call times out.
        if s.node.nodes == 1 && s.populations.iter().any(|p| p.kind == PopulationKind::Abuse) {
            t.load = t.load.min((5 * US, 100 * US));
        }
    }
}

/// Records the first inputs of node 0. A recording does not contain injected outcomes.
pub(super) const fn recording(g: &mut Generator) {
    g.s.run.record = 10_000;
    g.s.run.inject = 0;
}

/// Gives each user a budget for a few dozen messages, unless the run checks time limits that only hold without limits.
pub(super) fn small_byte_budget(g: &mut Generator) {
    if !g.is_exclusive && g.s.faults.iter().all(|f| f.kind != FaultKind::Flood) {
        g.s.node.daily_bytes = g.pick(&[3_000, 6_000, 12_000]);
    }
}

/// Treats the users as untrusted, unless they could reach the lower limit on their connections, or the run checks time
/// limits that only hold without rate limits.
pub(super) fn untrusted_users(g: &mut Generator) {
    let has_few_connections = g.s.populations.iter().all(|p| p.storm.0 == 0 && p.early_close == 0 && p.abort <= 5);
    g.s.node.untrusted =
        has_few_connections && !g.is_exclusive && g.s.faults.iter().all(|f| f.kind != FaultKind::Flood);
}
