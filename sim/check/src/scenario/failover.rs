//! Generates cluster scenarios that test leases, reads, leadership transfers, log recovery and catch-up.
//!
//! The workload is light and uses all features. The faults come in *episodes*. An episode is a few faults that together
//! bring the cluster into a state in which a protocol rule matters, such as a deposed leader that still gets reads.

use super::fault::{CrashSurvival, Fault, FaultFields, FaultKind, RowKind, Target};
use super::line::{Nanos, PageSize};
use super::phase::{ProtocolPhase, Role};
use super::registers::Registers;
use super::{Backend, Groups, Node, Population, Run, Scenario, Timing};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;
use wukong_api::ids::{SlotId, shard_of};

/// Start of the first episode, in nanoseconds. By then the slots have leaders and the registers have values.
const FIRST_EPISODE: u64 = 4 * SEC;
/// No episode starts after this time, in nanoseconds.
const LAST_EPISODE: u64 = 32 * SEC;

/// Adds the faults of one episode, and returns its duration in milliseconds.
type Episode = fn(&mut Planner) -> u64;

/// The episodes with their weights.
const EPISODES: [(u32, Episode); 8] = [
    (7, Planner::deposed_leader),
    (5, Planner::missed_invalidation),
    (5, Planner::interrupted_transfer),
    (4, Planner::interrupted_replication),
    (5, Planner::lagging_successor),
    (4, Planner::unequal_idle_replicas),
    (2, Planner::interrupted_catch_up),
    (2, Planner::any_phase),
];

/// The phases that follow a leader change.
const FAILOVER_PHASES: [ProtocolPhase; 8] = [
    ProtocolPhase::Vote,
    ProtocolPhase::Elected,
    ProtocolPhase::ChannelLoad,
    ProtocolPhase::LogRecovery,
    ProtocolPhase::LogTruncation,
    ProtocolPhase::ChannelEpoch,
    ProtocolPhase::HeadRequest,
    ProtocolPhase::PresenceResync,
];

/// Replaces 35% of the cluster scenarios that have several faults with a scenario of episodes.
pub(super) fn maybe_replace(base: Scenario) -> Scenario {
    let mut rng = Rng::fork(base.seed, "failover", 0);
    if base.faults.len() < 2 || !rng.chance(350) {
        return base;
    }
    let (node, time) = (node(&mut rng, &base.node), timing(&mut rng));
    let mut planner = Planner { rng, node: node.clone(), faults: Vec::new(), start: FIRST_EPISODE, slot: 0, victim: 0 };
    if planner.rng.chance(120) {
        planner.add_only_transfers();
    } else {
        planner.await_rare_phases();
        while planner.start < LAST_EPISODE {
            planner.add_episode();
        }
    }
    planner.faults.sort_by_key(|f| (f.fields.at, f.kind));
    Scenario {
        seed: base.seed,
        node,
        time,
        run: Run { length: Nanos(planner.start), drift: base.run.drift, safe_writes: true, ..Run::default() },
        populations: vec![population()],
        groups: vec![Groups { count: 2, share: 900, ..Groups::default() }],
        backends: vec![backend()],
        registers: Registers { count: 26, ..Registers::default() },
        faults: planner.faults,
        ..Scenario::default()
    }
}

fn node(rng: &mut Rng, base: &Node) -> Node {
    let page_size = PageSize(rng.chance(400).then_some(2));
    Node {
        nodes: base.nodes,
        shards: rng.between(1, 2) as u8,
        slots: *rng.pick(&[1, 2, 3, 3, 4]),
        overlay: base.overlay,
        dedup: base.dedup,

        log_entries: *rng.pick(&[0, 0, 10]),
        token_auth: rng.chance(500),

        page_size,
        page_mix: page_size.0.map_or(0, |_| rng.between(1, 999_999)),
        page_loads: false,
        ..Node::default()
    }
}

fn timing(rng: &mut Rng) -> Timing {
    Timing {
        link: Nanos(*rng.pick(&[50 * US, 300 * US, 2 * MS])),
        sync: *rng.pick(&[(20 * US, 80 * US), (100 * US, 3 * MS)]),
        inputs: *rng.pick(&[1, 16]),
        ..Timing::default()
    }
}

/// Returns a few users with connections on all nodes. A `no_persist` message needs no quorum, so only a lease keeps a
/// deposed leader from accepting it with stale permissions.
fn population() -> Population {
    Population {
        users: 4,
        devices: 3,
        peers: 2,
        think: Nanos(600 * MS),
        burst: 1,
        group: 300,
        no_persist: 500,
        command: 100,
        command_sync: 3,
        relogin: true,
        idle: 0,
        freeze: 0,
        ..Population::default()
    }
}

fn backend() -> Backend {
    Backend {
        think: Nanos(400 * MS),
        members: 6,
        flags: 4,
        user_lists: 10,
        user_flags: 12,
        system_uids: 6,
        cursor: 3,
        read: 4,
        send: 4,
        command: 2,
        set_token: 6,
        stream: 20,
        close: 1,
        ..Backend::default()
    }
}

/// Collects the faults of the episodes. Its methods take times in milliseconds since the start of the episode.
struct Planner {
    rng: Rng,
    node: Node,
    faults: Vec<Fault>,
    /// Start of the current episode, in nanoseconds.
    start: u64,
    /// The slot that the current episode is about.
    slot: u16,
    /// The node that the current episode separates from the others, if it needs such a node.
    victim: u8,
}

impl Planner {
    fn add_episode(&mut self) {
        self.slot = self.rng.below(u64::from(self.node.slots)) as u16;
        // The preferred leader of the slot usually leads it, so choose one of the next two replicas.
        let offset = self.rng.between(1, u64::from(self.node.nodes.min(3)) - 1);
        self.victim = ((u64::from(self.slot) + offset) % u64::from(self.node.nodes)) as u8;
        let (_, episode) = EPISODES[self.rng.weighted(&EPISODES.map(|(weight, _)| weight))];
        self.start += (episode(self) + self.rng.between(500, 2_500)) * MS;
    }

    /// Adds faults that wait throughout the run for the phases that only some episodes reach.
    fn await_rare_phases(&mut self) {
        use ProtocolPhase as P;
        for phase in
            [P::LogRecovery, P::LogTruncation, P::SnapshotChunk, P::SnapshotInstalled, P::TransferDrain, P::Quiesce]
        {
            if self.rng.chance(if phase == P::LogRecovery { 700 } else { 300 }) {
                let at = self.rng.below(10_000);
                self.interrupt(&[phase], at);
            }
        }
        self.faults.iter_mut().for_each(|fault| fault.fields.within = Nanos(LAST_EPISODE));
    }

    /// Adds many leadership transfers and no other fault. Clients must not notice the transfers.
    fn add_only_transfers(&mut self) {
        use ProtocolPhase as P;
        while self.start < LAST_EPISODE * 2 / 3 {
            // Most of these phases have work in flight that the transfer must drain.
            let phase = *self.rng.pick(&[P::OneReplica, P::OneReplica, P::Invalidation, P::Outbox, P::ChannelLoad]);
            self.slot = self.rng.below(u64::from(self.node.slots)) as u16;
            let role = *self.rng.pick(&[Role::Peer, Role::Third]);
            let f = self.add_on(FaultKind::Transfer, phase, 0, 0);
            (f.role, f.within) = (role, Nanos(500 * MS));
            self.start += self.rng.between(300, 900) * MS;
        }
    }

    /// Adds a fault of `node` and returns its fields. A link fault affects the link from `node` to the victim. For a
    /// crash or a shutdown, `duration` is the downtime.
    fn add(&mut self, kind: FaultKind, node: Target, at: u64, duration: u64) -> &mut FaultFields {
        let (at, duration) = (Nanos(self.start + at * MS), Nanos(duration * MS));
        let mut f = FaultFields { at, node, slot: self.slot, to: self.victim, ..FaultFields::default() };
        match kind {
            FaultKind::Crash => {
                (f.down, f.keep) =
                    (duration, *self.rng.pick(&[CrashSurvival::Synced, CrashSurvival::All, CrashSurvival::Prefix]));
            }
            FaultKind::Shutdown => f.down = duration,
            FaultKind::Transfer | FaultKind::Reset => {}
            FaultKind::LoadError => f.rows = *self.rng.pick(&[RowKind::Head, RowKind::Log, RowKind::Generation]),
            _ => f.duration = duration,
        }
        if kind == FaultKind::Pause && self.rng.chance(500) {
            f.shard = shard_of(SlotId(self.slot), self.node.shards).0;
        }
        let index = self.faults.len();
        self.faults.push(Fault { kind, fields: f });
        &mut self.faults[index].fields
    }

    /// Adds a fault of the actor of the first `phase` after `at`.
    fn add_on(&mut self, kind: FaultKind, phase: ProtocolPhase, at: u64, duration: u64) -> &mut FaultFields {
        let fields = self.add(kind, Target::Node(0), at, duration);
        fields.on = phase;
        fields
    }

    /// Adds a random fault of a random node that starts on one of `phases`.
    fn interrupt(&mut self, phases: &[ProtocolPhase], at: u64) {
        use FaultKind as K;
        let kinds: [&[K]; 14] = [
            &[K::Crash],
            &[K::Crash],
            &[K::Isolate],
            &[K::Isolate],
            &[K::Isolate, K::Pause],
            &[K::Pause],
            &[K::Partition],
            &[K::OneWay],
            &[K::BlockShardMsgs],
            &[K::Delay],
            &[K::Reset],
            &[K::DiskStall],
            &[K::LoadError],
            &[K::Transfer],
        ];
        let roles = [
            (Role::Actor, Role::Peer),
            (Role::Actor, Role::Peer),
            (Role::Actor, Role::Third),
            (Role::Peer, Role::Actor),
            (Role::Peer, Role::Third),
            (Role::Third, Role::Actor),
        ];
        let (phase, kinds, roles) = (*self.rng.pick(phases), *self.rng.pick(&kinds), *self.rng.pick(&roles));
        let delay_max = *self.rng.pick(&[0, 0, 500, 5_000]);
        let (delay, duration) = (Nanos(self.rng.between(0, delay_max) * US), self.rng.between(300, 3_000));
        for kind in kinds {
            let f = self.add_on(*kind, phase, at, duration);
            (f.delay, f.role, f.to_role) = (delay, roles.0, roles.1);
        }
    }

    /// The slot's leader is replaced without noticing it. If it is paused, it resumes while it is still isolated, and
    /// finds reads that started after its successor had acknowledged writes.
    fn deposed_leader(&mut self) -> u64 {
        // The leader resumes while it may still grant leases, while its leases may be valid, or after they expired.
        let (shortest, longest) = *self.rng.pick(&[(1_300, 2_000), (2_000, 4_500), (5_000, 6_500), (5_000, 6_500)]);
        let (is_paused, is_isolated) =
            *self.rng.pick(&[(true, true), (true, true), (true, true), (true, false), (false, true), (false, true)]);
        let duration = if is_paused { self.rng.between(shortest, longest) } else { 2_000 };
        if is_paused {
            self.add(FaultKind::Pause, Target::Leader, 0, duration);
        }
        if is_isolated {
            // Frames that were sent before the isolation wait for the paused leader, and make it seem connected.
            let at = if is_paused { self.rng.below(150) } else { 0 };
            self.add(FaultKind::Isolate, Target::Leader, at, duration + 700);
        }
        duration + 700
    }

    /// One node holds a lease, but gets no invalidations from the slot's leader. The leader may change meanwhile.
    fn missed_invalidation(&mut self) -> u64 {
        use FaultKind as K;
        let duration = self.rng.between(1_200, 3_500);
        let kind = *self.rng.pick(&[K::BlockShardMsgs, K::BlockShardMsgs, K::Delay, K::OneWay, K::Partition, K::Reset]);
        if self.rng.chance(400) {
            self.add(FaultKind::Transfer, Target::Node(self.victim), 0, 0);
            for role in [Role::Actor, Role::Peer] {
                let f = self.add_on(kind, ProtocolPhase::TransferOffer, 0, duration);
                (f.role, f.to_role) = (role, Role::Third);
            }
        } else {
            let phase = *self.rng.pick(&[ProtocolPhase::LeaseGrant, ProtocolPhase::Invalidation]);
            let delay = Nanos(self.rng.below(5) * MS);
            self.add_on(kind, phase, 0, duration).delay =
                if phase == ProtocolPhase::LeaseGrant { delay } else { Nanos(0) };
        }
        duration
    }

    /// A fault interrupts a leadership transfer that an operator or a shutdown has started.
    fn interrupted_transfer(&mut self) -> u64 {
        use ProtocolPhase as P;
        // A slow disk or a busy channel leaves work in flight, so that the drain takes time.
        if self.rng.chance(400) {
            let node = *self.rng.pick(&[Target::All, Target::Node(self.victim)]);
            let amount = self.rng.between(20, 400) as i64;
            self.add(FaultKind::SlowDisk, node, 0, 1_500).amount = amount;
        }
        match self.rng.below(4) {
            0 => _ = self.add(FaultKind::Shutdown, Target::Leader, 300, 500),
            1 => self.add_on(FaultKind::Transfer, P::OneReplica, 300, 0).role = Role::Peer,
            _ => _ = self.add(FaultKind::Transfer, Target::Node(self.victim), 300, 0),
        }
        if self.rng.chance(850) {
            self.interrupt(
                &[P::TransferDrain, P::TransferOffer, P::TransferOffer, P::Vote, P::Elected, P::Quiesce],
                300,
            );
        }
        3_000
    }

    /// The leader fails while a message is on one or two replicas, and more faults interrupt the failover.
    fn interrupted_replication(&mut self) -> u64 {
        let kind = *self.rng.pick(&[FaultKind::Crash, FaultKind::Isolate]);
        let duration = self.rng.between(1_200, 2_500);
        if self.rng.chance(500) {
            self.add_on(kind, ProtocolPhase::OneReplica, 0, duration);
        } else {
            // The third replica gets nothing, so that the message stays on two replicas.
            self.add_on(FaultKind::Partition, ProtocolPhase::OneReplica, 0, duration).to_role = Role::Third;
            let delay = Nanos(self.rng.below(8) * MS);
            let f = self.add_on(kind, ProtocolPhase::TwoReplicas, 0, duration);
            (f.role, f.delay) = (Role::Peer, delay);
        }
        self.interrupt(&FAILOVER_PHASES, 200);
        self.interrupt(&FAILOVER_PHASES, duration);
        duration + 2_000
    }

    /// The victim misses messages, and the leader then fails. A slot election does not compare channel logs, so the
    /// victim may win and must recover the messages from the third replica.
    fn lagging_successor(&mut self) -> u64 {
        let lag = self.rng.between(40, 300);
        self.add(FaultKind::Partition, Target::Leader, 0, lag + 1_500);
        let kind = *self.rng.pick(&[FaultKind::Crash, FaultKind::Crash, FaultKind::Isolate]);
        self.add(kind, Target::Leader, lag, 2_500);
        if self.rng.chance(400) {
            // If the third replica wins, the victim gets the leadership before most channels have contacted it.
            let delay = Nanos(self.rng.below(20) * MS);
            self.add_on(FaultKind::Transfer, ProtocolPhase::Elected, lag, 0).delay = delay;
        }
        if self.rng.chance(600) {
            self.interrupt(&FAILOVER_PHASES[2..], lag);
        }
        lag + 3_000
    }

    /// Channels quiesce while the victim lacks their last messages. The victim returns and gets the leadership before
    /// any request has woken the channels.
    fn unequal_idle_replicas(&mut self) -> u64 {
        // A transfer quiesces the slot's channels at once. Otherwise they must be idle for ten seconds.
        let has_transfers = self.rng.chance(750);
        let away = if has_transfers { 3_000 } else { 14_000 };
        let kind = *self.rng.pick(&[FaultKind::Crash, FaultKind::Isolate]);
        let replicas = u16::from(self.node.nodes.min(3));
        let others = (1..replicas).map(|offset| ((self.slot + offset) % u16::from(self.node.nodes)) as u8);
        let other = Target::Node(others.rev().find(|node| *node != self.victim).unwrap_or(self.victim));
        if has_transfers && self.rng.chance(700) {
            // The victim's replicas quiesce before it leaves, so that they look complete.
            self.add(FaultKind::Transfer, other, 0, 0);
            let f = self.add_on(FaultKind::Isolate, ProtocolPhase::Elected, 0, away);
            (f.role, f.within) = (Role::Third, Nanos(200 * MS));
        } else {
            self.add(kind, Target::Node(self.victim), 0, away);
        }
        if has_transfers {
            self.add(FaultKind::Transfer, other, 2_300, 0);
        }
        let idle = away - 2_000 + self.rng.between(300, 2_500);
        self.add(FaultKind::Idle, Target::Node(0), 2_000, idle);
        let moves_at = away + self.rng.between(250, 700);
        match self.rng.below(3) {
            0 => _ = self.add(FaultKind::Crash, Target::Leader, moves_at, 1_500),
            _ => _ = self.add(FaultKind::Transfer, Target::Node(self.victim), moves_at, 0),
        }
        if self.rng.chance(400) {
            self.interrupt(&FAILOVER_PHASES[2..], moves_at);
        }
        moves_at + 2_000
    }

    /// A fault interrupts the victim while it gets the entries, snapshots and messages that it missed.
    fn interrupted_catch_up(&mut self) -> u64 {
        use ProtocolPhase as P;
        let (kind, away) = (*self.rng.pick(&[FaultKind::Crash, FaultKind::Isolate]), self.rng.between(1_500, 4_000));
        self.add(kind, Target::Node(self.victim), 0, away);
        self.interrupt(&[P::LinkUp, P::CatchUp, P::CatchUp], away);
        if self.node.log_entries > 0 {
            self.interrupt(&[P::SnapshotChunk, P::SnapshotInstalled], away);
        }
        away + 2_000
    }

    /// Faults interrupt phases that the workload reaches without other faults.
    fn any_phase(&mut self) -> u64 {
        use ProtocolPhase as P;
        self.interrupt(&[P::Deletion, P::Outbox, P::Invalidation, P::LeaseGrant, P::TwoReplicas], 0);
        self.interrupt(P::COMMON, 0);
        3_000
    }
}
