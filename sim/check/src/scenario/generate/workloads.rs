//! Draws users with a specific behavior, and the workloads that have their own channels.

use super::{Generator, settings};
use crate::clock::{MS, SEC};
use crate::scenario::fault::{FaultKind, Target};
use crate::scenario::line::Nanos;
use crate::scenario::registers::Registers;
use crate::scenario::requests::Requests;
use crate::scenario::retention::Retention;
use crate::scenario::{Backend, Groups, Population, Size};

impl Generator {
    /// Replaces all users, groups and backends with `population`, and sets the length of the run.
    fn set_users(&mut self, population: Population, length: u64) {
        self.s.populations = vec![population];
        self.s.groups = Vec::new();
        self.s.backends = Vec::new();
        self.s.run.length = Nanos(length * MS);
        self.load_length = length * 3 / 2;
    }
}

/// Returns `users` users with one device each, which keep reading, and act about every `think` milliseconds.
fn active_users(users: u32, think: u64) -> Population {
    Population { users, devices: 1, think: Nanos(think * MS), idle: 0, freeze: 0, ..Population::default() }
}

/// A few users with connections on all nodes, and a backend that uses most features. A `no_persist` message needs no
/// quorum, so only a lease keeps a deposed leader from accepting it with stale permissions.
pub(super) fn steady_users(g: &mut Generator) {
    let mut p = Population { devices: 3, peers: 2, burst: 2, group: 300, relogin: true, ..active_users(5, 700) };
    p.no_persist = g.pick(&[0, 100, 500]);
    p.no_msg_no = g.pick(&[20, 20, 300]);
    p.expire = g.pick(&[0, 50]);
    p.command = 80;
    p.command_sync = 3;
    p.oversized = g.pick(&[0, 0, 0, 4]);
    g.set_users(p, 15_000);
    g.s.groups.push(Groups { count: 2, share: 900, ..Groups::default() });
    let mut b = Backend { think: Nanos(g.pick(&[100, 400, 400]) * MS), ..Backend::default() };
    b.members = g.pick(&[6, 30]);
    b.flags = 4;
    b.user_lists = 10;
    b.user_flags = 12;
    b.system_uids = 6;
    b.read = g.pick(&[4, 20]);
    b.send = 8;
    b.command = 2;
    b.set_token = 4;
    b.close = 1;
    b.stream = g.pick(&[0, 6, 20]);
    b.quit = g.pick(&[0, 4]);
    b.audience = g.pick(&[0, 300]);
    b.set_members = g.pick(&[0, 0, 4]);
    b.disband = g.pick(&[0, 0, 0, 2]);
    g.s.backends.push(b);
    g.s.run.safe_writes = g.is_cluster() && g.rng.chance(600);
}

/// A few very active users, so that every leader change meets messages in flight.
pub(super) fn busy_users(g: &mut Generator) {
    let mut p = active_users(g.pick(&[2, 3, 4]), g.pick(&[40, 80, 200]));
    p.devices = 4;
    p.peers = 2;
    p.payload = g.pick(&[16, 64, 2_000]);
    p.backoff = Nanos(120 * MS);
    p.resend_acked = 80;
    g.set_users(p, 12_000);
    g.s.node.slots = g.s.node.slots.max(3);
    g.s.node.person_whitelist = false;
}

/// Many messages expire within seconds, and clients often stop reading for a similar time.
pub(super) fn late_readers(g: &mut Generator) {
    for p in g.s.populations.iter_mut().filter(|_| g.s.node.output_buffer != Size::Large) {
        p.expire = *g.rng.pick(&[100, 400]);
        p.freeze = 6;
    }
}

pub(super) fn early_close(g: &mut Generator) {
    g.s.populations.iter_mut().for_each(|p| p.early_close = *g.rng.pick(&[50, 200, 500]));
}

pub(super) fn impostors(g: &mut Generator) {
    g.s.node.token_auth |= g.rng.chance(400);
    g.s.populations.iter_mut().for_each(|p| p.impostors = *g.rng.pick(&[1, 3, 9]));
}

/// Backends end single devices. Only a server that checks tokens has devices with a JWT.
pub(super) fn ended_devices(g: &mut Generator) {
    g.s.node.token_auth |= g.rng.chance(250);
    g.s.backends.iter_mut().for_each(|b| b.end_device = *g.rng.pick(&[4, 15]));
}

/// Backends use audiences, permission checks and `whitelist_only`, and reads are frequent.
pub(super) fn permissions(g: &mut Generator) {
    for b in &mut g.s.backends {
        b.audience = *g.rng.pick(&[200, 600, 950]);
        b.check_permissions = *g.rng.pick(&[100, 500]);
        b.send = *g.rng.pick(&[60, 200]);
        b.read = 20;
        b.user_lists = 8;
        b.user_flags = 8;
        b.whitelist_only = 600;
        g.s.populations[b.population as usize].sync = 30;
    }
}

/// Backends often replace the members of groups, ban or disband groups, and add system accounts.
pub(super) fn group_changes(g: &mut Generator) {
    for b in &mut g.s.backends {
        b.set_members = 50;
        b.flags = 20;
        b.disband = 10;
        b.system_uids = 40;
    }
}

/// Members of a busy group stop reading while they continue to send, until they exceed the limits on missed messages
/// and on the output buffer. The server closes such a connection only after 10 s.
pub(super) fn slow_readers(g: &mut Generator) {
    g.s.node.rate_limit = Size::Large;
    g.s.node.shard_output_buffer = Size::Large;
    g.s.node.output_buffer = Size::Zero;
    let mut p = Population { abort: 0, disconnect: 0, garbage: 0, ..active_users(6, 300) };
    (p.burst, p.group) = if g.is_cluster() { (15, 1_000) } else { (40, g.pick(&[200, 1_000])) };
    p.freeze = if g.is_cluster() { 0 } else { 5 };
    p.json = 500;
    g.add(FaultKind::Freeze, Target::Node(0), 3_500, 17_000).share = 500;
    g.set_users(p, 22_000);
    g.s.groups.push(Groups { share: 1_000, ..Groups::default() });
}

/// Clients stop reading but keep sending, until their SENDACKs exceed the limit of their output buffers.
pub(super) fn unread_sendacks(g: &mut Generator) {
    settings::reset_limits(g);
    // With tokens, the clients may log in only after the fault has started.
    g.s.node.output_buffer = Size::Zero;
    g.s.node.token_auth = false;
    g.add(FaultKind::Freeze, Target::Node(0), 3_500, 8_000).share = 1_000;
    let p = Population { burst: 40, json: 1_000, abort: 0, disconnect: 0, garbage: 0, ..active_users(3, 200) };
    g.set_users(p, 12_000);
}

/// Clients acknowledge no RECV, and then stop reading for longer than the retry interval.
pub(super) fn unread_retries(g: &mut Generator) {
    settings::reset_limits(g);
    g.s.node.output_buffer = Size::Zero;
    // Other faults would close the connections first.
    g.is_exclusive = true;
    g.add(FaultKind::Freeze, Target::Node(0), 10_000, 70_000).share = 500;
    let p = Population { ack: 0, payload: 1_500, abort: 0, disconnect: 0, garbage: 0, ..active_users(4, 3_000) };
    g.set_users(p, 80_000);
}

/// Two untrusted users flood their chat while the disk stalls, so that each gets only a share of its queue.
pub(super) fn competing_floods(g: &mut Generator) {
    settings::reset_limits(g);
    g.s.node.untrusted = true;
    g.s.node.person_whitelist = false;
    g.set_users(Population { peers: 1, ..active_users(2, 200) }, g.length().clamp(8_000, 20_000));
    g.s.faults.clear();
    g.add(FaultKind::DiskStall, Target::All, 3_000, 3_000);
    for at in [3_010, 3_020] {
        let f = g.add(FaultKind::Flood, Target::Node(0), at, 0);
        f.after = 600;
        f.amount = 16;
    }
}

/// Users start new chats throughout the run, and an activation takes longer than a SEND may wait for its permit.
pub(super) fn rejected_first_messages(g: &mut Generator) {
    settings::reset_limits(g);
    g.s.node.admission = Size::Zero;
    g.s.time.sync = (5 * MS, 20 * MS);
    g.set_users(Population { peers: 12, ..active_users(30, 2_000) }, 15_000);
}

/// Clients send nothing, not even PINGs, for longer than the idle timeout.
pub(super) fn idle_connections(g: &mut Generator) {
    g.set_users(Population { ping: 0, ..active_users(6, 1_000_000) }, 240_000);
}

/// A backend appends events to the same messages for longer than the stream idle timeout, or pauses for that long.
/// Clients acknowledge no RECV, so that the run also reaches the last retry.
pub(super) fn long_streams(g: &mut Generator) {
    g.set_users(Population { group: 300, ping: 800, ack: 0, ..active_users(4, 30_000) }, 1_300_000);
    g.s.groups.push(Groups::default());
    g.s.backends.push(Backend { think: Nanos(15 * SEC), stream: 100, read: 5, ..Backend::default() });
    if g.rng.chance(500) {
        let at = g.rng.between(100_000, 500_000);
        let duration = g.rng.between(610_000, 760_000);
        g.add_idle(at, duration);
    }
}

pub(super) fn retention(g: &mut Generator) {
    if g.length() <= 60_000 {
        let think = Nanos(g.pick(&[30, 60, 200]) * MS);
        let delay = Nanos(g.pick(&[500 * MS, 2 * SEC]));
        g.s.retention = Retention { channels: g.pick(&[2, 3]), think, delay, ..Retention::default() };
        g.extend_to(18_000);
    }
}

/// Adds many registers, or a few with frequent reads. With other faults, the configuration may also be reloaded.
pub(super) fn registers(g: &mut Generator) {
    let (count, actions, rest) = g.pick(&[(13, 10, 100), (13, 10, 100), (26, 12, 100), (26, 12, 100), (1, 150, 0)]);
    g.s.registers = Registers { count, think: Nanos(g.length().max(10_000) / actions * MS), rest };
    for kind in [FaultKind::RemoveFeed, FaultKind::LowLimits] {
        // A reload resets the rate limiters, so the oracle for reduced rate limits could not check the run.
        let is_checkable = kind == FaultKind::RemoveFeed || g.s.node.rate_limit == Size::Large;
        if g.s.faults.len() > 1 && g.rng.chance(300) && is_checkable {
            let at = g.random_time();
            let duration = g.rng.between(100, 3_000);
            g.add(kind, Target::All, at, duration);
        }
    }
}

/// Deletes and erases an account. The erasure scans most tables in each slot, so the run must have few slots.
pub(super) const fn account_deletion(g: &mut Generator) {
    g.s.requests.deletes_account = g.s.requests.is_enabled() && g.s.node.slots <= 4;
}

/// Adds about 500 requests, unless the scenario has hooks that would see the workload's channels.
pub(super) fn requests(g: &mut Generator) {
    if g.s.feeds.is_empty() && g.s.interceptors.is_empty() {
        let think = Nanos((g.length() / 160).max(20) * MS);
        g.s.requests = Requests { think, room_type: g.pick(&g.s.unused_open_types()), ..Requests::default() };
        g.s.node.history_joined = g.rng.chance(500) && g.s.groups.is_empty();
    }
}
