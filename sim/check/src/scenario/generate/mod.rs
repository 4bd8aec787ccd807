//! Generates a scenario from a seed.
//!
//! A scenario is the sum of independent *draws* of settings, workloads, operator actions and faults. Each seed uses
//! only some of the draws (swarm testing). Any combination is allowed, under one rule: every acknowledged row keeps an
//! intact copy. The simulator enforces that rule during the run, by skipping a fault or a change that would break it.
//!
//! An even seed produces a short scenario with long queues (`dense.rs`), and an odd seed an ordinary one.
//!
//! Probabilities are per mille. Plain times are in milliseconds, and `Nanos` values in nanoseconds.

mod changes;
mod dense;
mod episodes;
mod faults;
mod hooks;
mod links;
mod repairs;
mod requests;
mod settings;
mod stored_data;
mod users;
mod workloads;
mod zones;

use super::fault::{CrashSurvival, Fault, FaultFields, FaultKind, RowKind, Target};
use super::line::Nanos;
use super::phase::ProtocolPhase;
use super::{Groups, Population, Run, Scenario};
use crate::clock::{MS, SEC};
use crate::rng::Rng;
use wukong_api::ids::{ShardMap, SlotId};

/// The label of a draw's random stream, its probability on a standalone node and in a cluster, and its function.
type Draw = (&'static str, u32, u32, fn(&mut Generator));

/// The draws of an ordinary scenario. A draw may override the choices of earlier ones.
const DRAWS: &[Draw] = &[
    ("layout", 1000, 1000, settings::layout),
    ("three shards", 0, 40, settings::three_shards),
    ("limits", 1000, 450, settings::small_limits),
    ("pages", 660, 500, settings::small_pages),
    ("latencies", 1000, 350, settings::latencies),
    ("steady users", 1000, 1000, workloads::steady_users),
    ("busy users", 0, 280, workloads::busy_users),
    ("random users", 960, 400, users::random_users),
    ("late readers", 200, 200, workloads::late_readers),
    ("early close", 300, 200, workloads::early_close),
    ("permissions", 120, 120, workloads::permissions),
    ("group changes", 50, 60, workloads::group_changes),
    ("impostors", 300, 200, workloads::impostors),
    ("ended devices", 400, 400, workloads::ended_devices),
    ("slow readers", 100, 20, workloads::slow_readers),
    ("unread SENDACKs", 0, 20, workloads::unread_sendacks),
    ("new chats", 20, 20, workloads::rejected_first_messages),
    ("idle connections", 10, 10, workloads::idle_connections),
    ("long streams", 50, 15, workloads::long_streams),
    ("unread retries", 20, 0, workloads::unread_retries),
    ("retention", 300, 280, workloads::retention),
    ("restored", 150, 200, stored_data::restored),
    ("drain", 0, 700, |g| g.s.node.drain_time = Nanos(g.pick(&[200, 1_000, 3_000]) * MS)),
    ("full link", 0, 10, |g| faults::replace_all(g, links::full_link)),
    ("rolling restart", 0, 25, |g| faults::add_exclusive(g, faults::rolling_restart)),
    ("transfers", 0, 20, |g| faults::add_exclusive(g, faults::transfers)),
    ("failovers", 0, 35, |g| faults::add_exclusive(g, faults::failovers)),
    ("unreliable links", 0, 50, |g| faults::add_exclusive(g, links::unreliable_links)),
    ("zone outage", 0, 40, |g| faults::add_exclusive(g, zones::zone_outage)),
    ("zone split", 0, 20, |g| faults::add_exclusive(g, zones::zone_split)),
    ("row repair", 0, 100, |g| faults::add_exclusive(g, repairs::corrupt_voters)),
    ("corrupt state", 0, 60, |g| faults::add_exclusive(g, repairs::corrupt_state)),
    ("full voters", 0, 30, |g| faults::add_exclusive(g, changes::full_voters)),
    ("only an upgrade", 0, 40, |g| faults::add_exclusive(g, faults::only_upgrade)),
    ("changes", 0, 300, changes::changes),
    ("faults", 880, 940, faults::faults),
    ("registers", 330, 500, workloads::registers),
    ("strict", 300, 300, |g| g.s.node.strict = true),
    ("untrusted users", 100, 40, settings::untrusted_users),
    ("byte budget", 100, 100, settings::small_byte_budget),
    ("competing floods", 20, 0, workloads::competing_floods),
    ("hooks", 380, 380, hooks::hooks),
    ("hook outage", 20, 0, hooks::long_outage),
    ("requests", 900, 900, workloads::requests),
    ("account deletion", 200, 200, workloads::account_deletion),
    ("load", 1000, 1000, settings::limit_load),
    ("injection", 500, 500, injection),
    ("recording", 60, 100, settings::recording),
    ("changes", 0, 1000, stored_data::hosts_for_repairs),
];

/// A draw with at most this probability occurs exactly once in each block of `1000 / probability` scenarios of its
/// kind, so that a sweep cannot miss it.
const RARE_SHARE_MAX: u32 = 100;
/// The time by which the slots have leaders and messages.
const WARM_UP: u64 = 4_000;

/// Generates the scenario of `seed`. In an ordinary scenario, the shards get at least `events` inputs. A cluster whose
/// members change, or that has zones, may have another size than `nodes`.
#[must_use]
pub fn generate(nodes: u8, seed: u64, events: u64) -> Scenario {
    let draws = if seed.is_multiple_of(2) { dense::DRAWS } else { DRAWS };
    generate_from(draws, nodes, seed, seed / 2, events)
}

/// Generates the scenario of `seed` that has only the request workload.
#[must_use]
pub fn generate_requests(nodes: u8, seed: u64) -> Scenario {
    generate_from(requests::DRAWS, nodes, seed, seed, 0)
}

/// Generates an ordinary scenario in which the members and their replicas never change, as `sim-runtime` requires.
#[must_use]
pub fn generate_fixed(nodes: u8, seed: u64, events: u64) -> Scenario {
    let needs_changes = |name: &str| matches!(name, "changes" | "full voters" | "row repair" | "corrupt state");
    let draws = DRAWS.iter().filter(|(name, ..)| !needs_changes(name) && !name.starts_with("zone "));
    generate_from(draws, nodes, seed, seed, events)
}

fn generate_from<'a>(
    draws: impl IntoIterator<Item = &'a Draw>,
    nodes: u8,
    seed: u64,
    number: u64,
    events: u64,
) -> Scenario {
    let mut s = Scenario { seed, ..Scenario::default() };
    s.node.nodes = nodes;
    s.run.events = events;
    let mut g =
        Generator { s, number, rng: Rng::new(seed), load_length: 0, start: 0, slot: 0, victim: 1, is_exclusive: false };
    g.apply(draws);
    g.s.faults.sort_by_key(|fault| (fault.fields.at, fault.kind));
    g.s
}

/// Enables a random half of the core's injection sites. If there are several faults, the disruptive sites may fire at
/// the start or the end of some of them and during a snapshot, because rare code runs then.
fn injection(g: &mut Generator) {
    g.s.run.inject = g.rng.u64();
    let others: Vec<FaultFields> =
        g.s.faults
            .iter()
            .filter(|f| !matches!(f.kind, FaultKind::Hook | FaultKind::Transfer))
            .map(|f| f.fields.clone())
            .collect();
    if others.len() < 2 {
        return;
    }
    for _ in 0..g.rng.between(1, 3) {
        let other = g.rng.pick(&others);
        let at = other.at.0 + g.pick(&[0, other.duration.0.max(other.down.0)]);
        let duration = g.rng.between(200, 2_000);
        g.add(FaultKind::Inject, Target::All, at / MS, duration);
    }
    if g.is_cluster() {
        let within = g.s.run.length;
        let fields = g.add_on(FaultKind::Inject, ProtocolPhase::SnapshotChunk, 0, 300);
        fields.within = within;
    }
}

/// A scenario under construction.
struct Generator {
    s: Scenario,
    /// The position of the scenario among those with the same draws.
    number: u64,
    /// The random stream of the current draw.
    rng: Rng,
    /// The longest run in which the users keep their rate. In a longer run, they act less often.
    load_length: u64,
    /// The time to which the times of new faults are relative. Each draw starts with 0.
    start: u64,
    /// The slot of new faults.
    slot: u16,
    /// The node at the other end of new link faults.
    victim: u8,
    /// Whether the run has a fault that excludes the draws of other faults and of changes.
    is_exclusive: bool,
}

impl Generator {
    /// Runs the draws that the seed selects.
    fn apply<'a>(&mut self, draws: impl IntoIterator<Item = &'a Draw>) {
        for (name, standalone_share, cluster_share, draw) in draws {
            let seed = self.s.seed;
            let share = *if self.is_cluster() { cluster_share } else { standalone_share };
            self.rng = Rng::fork(seed, name, 1);
            self.start = 0;
            let is_selected = if (1..=RARE_SHARE_MAX).contains(&share) {
                let block = u64::from(1000 / share);
                Rng::fork(self.number / block, name, 2).below(block) == self.number % block
            } else {
                self.rng.chance(share)
            };
            if is_selected {
                draw(self);
            }
        }
    }

    const fn is_cluster(&self) -> bool {
        self.s.node.nodes > 1
    }

    /// Returns the length of the active phase.
    const fn length(&self) -> u64 {
        self.s.run.length.0 / MS
    }

    /// Makes the active phase last at least until `end`.
    fn extend_to(&mut self, end: u64) {
        self.s.run.length = Nanos(self.length().max(end) * MS);
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        *self.rng.pick(items)
    }

    fn random_time(&mut self) -> u64 {
        self.rng.between(self.length() / 20, self.length())
    }

    /// Returns a node, with a preference for those that run from the start.
    fn random_node(&mut self) -> u8 {
        let count = self.pick(&[self.s.initial_nodes(), self.s.node.nodes]);
        self.rng.below(count.into()) as u8
    }

    /// Adds a fault of `node` with random parameters, and returns them. For a crash or a shutdown, `duration` is the
    /// downtime.
    fn add(&mut self, kind: FaultKind, node: Target, at: u64, duration: u64) -> &mut FaultFields {
        use FaultKind as K;
        let at = Nanos((self.start + at) * MS);
        let duration = Nanos(duration * MS);
        let mut f = FaultFields { at, node, slot: self.slot, to: self.victim, ..FaultFields::default() };
        match kind {
            K::Crash | K::Shutdown => f.down = duration,
            K::Transfer | K::Reset | K::LoadError | K::ClockJump | K::Storm | K::StrayFrames => {}
            _ => f.duration = duration,
        }
        let map = ShardMap::spread(self.s.node.shards, self.s.initial_nodes().into(), self.s.node.slots);
        let shard = map.shard_of(SlotId(self.slot)).0;
        match kind {
            K::Crash => f.keep = self.pick(&[CrashSurvival::Synced, CrashSurvival::All, CrashSurvival::Prefix]),
            K::LoadError => f.rows = self.pick(&[RowKind::Head, RowKind::Log, RowKind::Generation]),
            K::Pause if self.rng.chance(600) => f.shard = shard,
            K::SlowDisk => f.amount = self.pick(&[5, 20, 60, 125, 400, 700]),
            K::SlowNet => f.amount = 20,
            K::Storm => f.share = self.rng.between(200, 1000) as u32,
            K::Freeze => f.share = self.rng.between(50, 500) as u32,
            _ => {}
        }
        let index = self.s.faults.len();
        self.s.faults.push(Fault { kind, fields: f });
        &mut self.s.faults[index].fields
    }

    /// Adds a fault of the actor of the first `phase` after `at`.
    fn add_on(&mut self, kind: FaultKind, phase: ProtocolPhase, at: u64, duration: u64) -> &mut FaultFields {
        let fields = self.add(kind, Target::Node(0), at, duration);
        fields.on = phase;
        fields
    }

    /// Pauses the workload.
    fn add_idle(&mut self, at: u64, duration: u64) {
        self.add(FaultKind::Idle, Target::Node(0), at, duration);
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
    sc.node.nodes = if rng.chance(200) { 1 } else { 3 };
    sc.node.shards = rng.between(1, 4) as u8;
    sc.node.slots = *rng.pick(if sc.node.nodes == 1 { &[1, 4, 64] } else { &[1, 3, 6] });
    if !alternate {
        sc.groups = vec![Groups { count: 2, share: 1_000, ..Groups::default() }];
    }
    sc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_of_200_seeds_has_every_change_and_combines_all_features() {
        let texts: Vec<String> = (1..=200).map(|seed| generate(3, seed, 1_000).to_text()).collect();
        for kind in "join remove cancel-remove replace repair cancel-repair replicas move pause resume".split(' ') {
            assert!(texts.iter().any(|text| text.contains(&format!("change {kind} "))), "no seed has `{kind}`");
        }
        let features = ["\nchange ", "upgrade_until", "fault rollback", "\nretention", "\nregisters", "\nfeed"];
        for (a, b) in features.iter().flat_map(|a| features.map(|b| (*a, b))) {
            assert!(texts.iter().any(|text| text.contains(a) && text.contains(b)), "no seed has {a:?} and {b:?}");
        }
    }
}
