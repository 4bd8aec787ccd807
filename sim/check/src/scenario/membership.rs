//! Generates the scenarios in which an operator changes the members of the cluster.
//!
//! The seed selects a *family*, which is a procedure such as growing the cluster or replacing its disks. Random faults
//! are added, most of which wait for a stage of a move. The workload is light and the slots are few, because up to six
//! nodes run at a time.

use super::change::{Change, ChangeFields, ChangeKind, Failure};
use super::fault::{CrashSurvival, Fault, FaultFields, FaultKind, RowKind, Target};
use super::line::{Nanos, PageSize};
use super::phase::{ProtocolPhase, Role};
use super::plan::{churn_fault, fault_fields};
use super::registers::Registers;
use super::retention::Retention;
use super::{Backend, Groups, Node, Population, RecoveryLength, Run, Scenario, Size, Timing};
use crate::clock::{MS, SEC, US};
use crate::rng::Rng;

/// One of this many consecutive seeds of a sweep with three nodes has membership changes.
const PERIOD: u64 = 5;
/// Time of the first change, in nanoseconds. By then the slots have leaders and messages.
const FIRST_CHANGE: u64 = 4 * SEC;
/// Minimum duration of the active phase, in nanoseconds. The phase continues until the changes are made.
const LENGTH: u64 = 16 * SEC;

/// Sets the number of nodes, and adds the changes and the faults that a procedure needs.
type Family = fn(&mut Planner);

/// The families. The seeds of a sweep use them in turn.
const FAMILIES: [Family; 10] = [
    Planner::grow_and_shrink,
    Planner::replace_every_disk,
    Planner::replace_one_of_two_copies,
    Planner::move_away_and_back,
    Planner::interrupted_moves,
    Planner::failing_newcomer,
    Planner::cancel_and_pause,
    Planner::change_factor_in_zones,
    Planner::replace_every_disk,
    Planner::redirect_move_after_failover,
];

/// Returns whether a sweep with `nodes` nodes has membership changes at `seed`.
pub(super) fn is_selected(nodes: u8, seed: u64) -> bool {
    nodes == 3 && seed % PERIOD == PERIOD - 1 && super::rare_states::generate(nodes, seed).is_none()
}

/// Generates a scenario with membership changes. The scenario chooses its own number of nodes.
#[must_use]
pub fn generate(seed: u64) -> Scenario {
    let mut rng = Rng::fork(seed, "membership", 0);
    let mut planner = Planner { s: workload(&mut rng, seed), rng };
    FAMILIES[(seed / PERIOD) as usize % FAMILIES.len()](&mut planner);
    if planner.rng.chance(850) {
        planner.add_random_faults();
    }
    let Planner { mut s, .. } = planner;
    s.changes[0].fields.at.0 = s.changes[0].fields.at.0.max(FIRST_CHANGE);
    s.faults.sort_by_key(|fault| (fault.fields.at, fault.kind));
    // Heartbeats between all pairs of shards dominate the cost of a run.
    s.node.shards = if s.node.nodes == 5 { 1 } else { s.node.shards };
    // The procedures that need idle slots have no registers.
    let chat_share = if s.registers.count > 0 { 600 } else { 0 };
    s.maybe_with_chat(chat_share).maybe_with_hooks().maybe_with_wrong_date(80).maybe_with_access_rules()
}

/// Returns a scenario without nodes, changes and faults.
fn workload(rng: &mut Rng, seed: u64) -> Scenario {
    let page_size = PageSize(rng.chance(600).then_some(2));
    let node = Node {
        shards: *rng.pick(&[1, 1, 2]),
        slots: *rng.pick(&[1, 2, 2, 3]),
        overlay: *rng.pick(&[Size::Zero, Size::Small, Size::Large]),

        log_entries: *rng.pick(&[0, 3, 10]),
        token_auth: rng.chance(300),

        page_size,
        page_mix: page_size.0.map_or(0, |_| rng.between(1, 999_999)),
        page_loads: false,
        ..Node::default()
    };
    let time = Timing {
        link: Nanos(*rng.pick(&[50 * US, 300 * US, 2 * MS])),
        sync: *rng.pick(&[(20 * US, 80 * US), (100 * US, 3 * MS)]),
        inputs: *rng.pick(&[1, 16]),
        ..Timing::default()
    };
    let recovery = if rng.chance(100) { RecoveryLength::Long } else { RecoveryLength::Short };
    let users = Population { users: 5, think: Nanos(700 * MS), burst: 2, idle: 0, freeze: 0, ..Population::default() };
    let writes = Backend { members: 6, user_lists: 4, user_flags: 4, cursor: 4, set_token: 2, ..Backend::default() };
    let retention = Retention { channels: 2, think: Nanos(200 * MS), ..Retention::default() };
    Scenario {
        seed,
        node,
        time,
        run: Run { length: Nanos(LENGTH), recovery, safe_writes: true, ..Run::default() },
        populations: vec![Population { group: 300, no_persist: 100, command: 50, expire: 50, relogin: true, ..users }],
        groups: vec![Groups { count: 2, share: 900, ..Groups::default() }],
        backends: vec![Backend { think: Nanos(400 * MS), read: 6, send: 8, stream: 6, audience: 300, ..writes }],
        registers: Registers { count: *rng.pick(&[0, 13]), ..Registers::default() },
        retention: if rng.chance(250) { retention } else { Retention::default() },
        ..Scenario::default()
    }
}

/// Builds one scenario. Its methods take times in milliseconds.
struct Planner {
    rng: Rng,
    s: Scenario,
}

impl Planner {
    /// Adds a change of `node` that starts soon after the previous one, and returns its fields.
    fn change(&mut self, kind: ChangeKind, node: u8) -> &mut ChangeFields {
        let (index, after) = (self.s.changes.len(), Nanos(self.rng.below(1_200) * MS));
        self.s.changes.push(Change { kind, fields: ChangeFields { after, node, ..ChangeFields::default() } });
        &mut self.s.changes[index].fields
    }

    /// Adds a fault of `node` and returns its fields. For a crash or a shutdown, `duration` is the downtime.
    fn fault(&mut self, kind: FaultKind, node: u8, at: u64, duration: u64) -> &mut FaultFields {
        let mut fields = FaultFields { at: Nanos(at * MS), node: Target::Node(node), ..FaultFields::default() };
        match kind {
            FaultKind::Crash => {
                fields.keep = *self.rng.pick(&[CrashSurvival::Synced, CrashSurvival::All, CrashSurvival::Prefix]);
                fields.down = Nanos(duration * MS);
            }
            FaultKind::Shutdown => fields.down = Nanos(duration * MS),
            FaultKind::LoadError => fields.rows = *self.rng.pick(&[RowKind::Head, RowKind::Log, RowKind::Generation]),
            FaultKind::Transfer | FaultKind::Reset => {}
            _ => fields.duration = Nanos(duration * MS),
        }
        let index = self.s.faults.len();
        self.s.faults.push(Fault { kind, fields });
        &mut self.s.faults[index].fields
    }

    /// Adds a fault of the party `role` that starts on the first `phase` after `at`, and returns its fields.
    fn fault_on(
        &mut self,
        kind: FaultKind,
        (phase, role): (ProtocolPhase, Role),
        at: u64,
        duration: u64,
    ) -> &mut FaultFields {
        let fields = self.fault(kind, 0, at, duration);
        (fields.on, fields.role, fields.within) = (phase, role, Nanos(2 * LENGTH));
        fields
    }

    /// Adds a random fault of a random party that starts on a random stage of a move.
    fn interrupt_move(&mut self) {
        use FaultKind as K;
        let kinds: [&[K]; 4] = [
            &[K::Crash],
            &[K::Isolate, K::Partition, K::OneWay],
            &[K::Crash, K::Pause, K::Shutdown, K::Transfer],
            &[K::Delay, K::Reset, K::BlockShardMsgs, K::DiskStall, K::ReadStall, K::LoadError, K::SyncError],
        ];
        let roles = [Role::Actor, Role::Leader, Role::Newcomer, Role::Outgoing, Role::Remaining, Role::Controller];
        let group = *self.rng.pick(&kinds);
        let (kind, phase) = (*self.rng.pick(group), *self.rng.pick(ProtocolPhase::MEMBERSHIP));
        let (role, to_role) = (*self.rng.pick(&roles), *self.rng.pick(&roles));
        let delay_max = *self.rng.pick(&[0, 0, 500, 5_000]);
        let delay = Nanos(self.rng.between(0, delay_max) * US);
        let (at, duration) = (self.rng.below(LENGTH / MS * 2 / 3), self.rng.between(200, 2_500));
        let fields = self.fault_on(kind, (phase, role), at, duration);
        (fields.to_role, fields.delay) = (to_role, delay);
    }

    /// Adds faults that wait for the stages of moves, and faults of all kinds at random times.
    fn add_random_faults(&mut self) {
        use FaultKind as K;
        (0..self.rng.between(1, 4)).for_each(|_| self.interrupt_move());
        if self.rng.chance(250) {
            // The node may crash before it has cached the new topology.
            let at = self.rng.below(LENGTH / MS / 2);
            self.fault_on(K::Crash, (ProtocolPhase::NewTopology, Role::Actor), at, 1_000);
        }
        let Node { nodes, shards, slots, .. } = self.s.node;
        for _ in 0..self.rng.below(4) {
            let (family, at) = (self.rng.below(7), self.rng.between(3_000, LENGTH / MS) * MS);
            let mut fault = churn_fault(&mut self.rng, u64::from(nodes), family, at);
            fault.fields.slot = self.rng.below(u64::from(slots)) as u16;
            self.s.faults.push(fault);
        }
        if self.rng.chance(300) {
            let kind = *self.rng.pick(&[K::Shutdown, K::DiskStall, K::DiskFull, K::LowSpace, K::Freeze, K::ClockJump]);
            let fields = fault_fields(&mut self.rng, kind, LENGTH, shards);
            let node = Target::Node(self.rng.below(u64::from(nodes)) as u8);
            self.s.faults.push(Fault { kind, fields: FaultFields { node, ..fields } });
        } else if self.rng.chance(100) {
            self.fault(K::RollingRestart, 0, FIRST_CHANGE / MS, 500);
        }
    }

    /// Lets `node` fail in a random way, and adds the change that replaces or removes it.
    fn fail(&mut self, kind: ChangeKind, node: u8) {
        let failure = *self.rng.pick(&[Failure::Lost, Failure::Returns, Failure::Isolated]);
        let (duration, early) = (Nanos(self.rng.below(3_000) * MS), self.rng.chance(400));
        let fields = self.change(kind, node);
        (fields.failure, fields.duration, fields.early) = (failure, duration, early && kind == ChangeKind::Replace);
    }

    /// The cluster grows from one node to three and five, and shrinks to three and one.
    fn grow_and_shrink(&mut self) {
        (self.s.node.nodes, self.s.node.initial) = (5, 1);
        self.change(ChangeKind::Join, 1).count = 2;
        self.change(ChangeKind::Join, 3).count = 2;
        let (first_pair, second_pair) = *self.rng.pick(&[(3, 1), (3, 0), (0, 2), (0, 3)]);
        self.change(ChangeKind::Remove, first_pair).count = 2;
        self.change(ChangeKind::Replicas, 0).factor = 1;
        self.change(ChangeKind::Remove, second_pair).count = 2;
    }

    /// Each of three disks is replaced or repaired in turn.
    fn replace_every_disk(&mut self) {
        (self.s.node.nodes, self.s.node.initial) = (6, 3);
        let first = self.rng.below(3) as u8;
        for node in (first..first + 3).map(|n| n % 3) {
            if self.rng.chance(300) {
                self.change(ChangeKind::Repair, node).failure = Failure::Corrupt;
            } else {
                self.fail(ChangeKind::Replace, node);
            }
        }
    }

    /// A minority of the voters misses messages, whose channels then stay idle. One of the other voters is replaced.
    /// Bulk sync is disabled, so that only the barrier copies these messages.
    fn replace_one_of_two_copies(&mut self) {
        let voters = *self.rng.pick(&[3, 3, 3, 5]);
        let node = Node { nodes: voters + 1, initial: voters, replicas: voters, slots: 1, ..self.s.node.clone() };
        self.s.node = node;
        (self.s.registers, self.s.retention) = (Registers::default(), Retention::default());
        let absent = voters / 2 + 1..voters;
        absent.clone().for_each(|n| _ = self.fault(FaultKind::Crash, n, 2_500, 3_500));
        self.fault(FaultKind::Idle, 0, 4_500, 9_000);
        // A transfer quiesces the channels, and the next leader does not know that a replica lags.
        self.fault(FaultKind::Transfer, 1, 5_200, 0);
        if self.rng.chance(700) {
            self.fault(FaultKind::Transfer, absent.start, 7_000, 0);
        }
        if self.rng.chance(750) {
            // Otherwise the passes that the barrier does not wait for would usually copy the messages in time too.
            self.fault_on(FaultKind::ReadStall, (ProtocolPhase::JointEntered, Role::Remaining), 0, 1_000);
        }
        let replaced = self.rng.below(2) as u8;
        self.fail(ChangeKind::Replace, replaced);
        self.s.changes[0].fields.at = Nanos(8 * SEC);
    }

    /// A slot leaves a store and returns to it, while another voter still has the first configuration.
    fn move_away_and_back(&mut self) {
        (self.s.node.nodes, self.s.node.slots) = (4, 1);
        let sleeper = self.rng.below(3) as u8;
        let moved = (sleeper + 1 + self.rng.below(2) as u8) % 3;
        let kind = *self.rng.pick(&[FaultKind::Crash, FaultKind::Isolate, FaultKind::Pause]);
        let duration = self.rng.between(3_000, 9_000);
        self.fault(kind, sleeper, 3_500, duration);
        for (from, to) in [(moved, 3), (3, moved), (moved, 3), (3, moved)] {
            self.change(ChangeKind::Move, from).to = to;
        }
    }

    /// A slot moves around four nodes, and many faults wait for its stages.
    fn interrupted_moves(&mut self) {
        let voters = *self.rng.pick(&[1, 3, 3, 3]);
        (self.s.node.nodes, self.s.node.replicas) = (4, voters);
        // Without the pause, the planner would move other slots for balance.
        self.change(ChangeKind::Pause, 0);
        for step in 0..6 {
            self.change(ChangeKind::Move, step % 4).to = (step + voters) % 4;
        }
        self.change(ChangeKind::Resume, 0);
        (0..4).for_each(|_| self.interrupt_move());
    }

    /// The leader is deposed. Later, a voter is removed, and then the node to which its slot is moving.
    fn redirect_move_after_failover(&mut self) {
        (self.s.node.nodes, self.s.node.initial, self.s.node.slots) = (5, 3, 1);
        let ends_at = self.delay_messages_of_deposed_leader();
        let join = self.change(ChangeKind::Join, 3);
        (join.count, join.at) = (2, Nanos(ends_at * MS));
        let voter = self.rng.below(3) as u8;
        self.change(ChangeKind::Remove, voter).wait = false;
        // The planner chooses the first unused node. The stall makes the move last until that node is removed.
        self.fault_on(FaultKind::ReadStall, (ProtocolPhase::LearnerAdded, Role::Newcomer), 0, 3_000);
        self.change(ChangeKind::Remove, 3);
        (0..4).for_each(|_| self.interrupt_move());
    }

    /// Node 0 appends messages that reach a follower only after the next election, and never reach the next leader.
    /// Returns the time at which these faults have ended.
    fn delay_messages_of_deposed_leader(&mut self) -> u64 {
        const CUT_AT: u64 = 15_000;
        (self.s.registers, self.s.retention) = (Registers::default(), Retention::default());
        self.s.populations[0].users = 8;
        // The channels must have quiesced. The next leader would recover a dirty one before the messages arrive.
        self.fault(FaultKind::Idle, 0, 3_500, CUT_AT - 3_500);
        for follower in 1..3 {
            self.fault(FaultKind::Delay, 0, CUT_AT, 2_600).to = follower;
        }
        self.fault(FaultKind::Idle, 0, CUT_AT + 500, 2_500);
        // The peer of this phase is the previous leader.
        self.fault_on(FaultKind::Partition, (ProtocolPhase::Elected, Role::Actor), CUT_AT, 2_500).within =
            Nanos(3 * SEC);
        let ends_at = CUT_AT + 5_500;
        self.s.run.length = Nanos(ends_at * MS);
        ends_at
    }

    /// A node that has just joined dies or runs out of disk space while a slot moves to it.
    fn failing_newcomer(&mut self) {
        use ProtocolPhase as P;
        (self.s.node.nodes, self.s.node.initial, self.s.node.slots) = (5, 3, 2);
        self.change(ChangeKind::Join, 3).wait = false;
        let kind = *self.rng.pick(&[FaultKind::Crash, FaultKind::Crash, FaultKind::LowSpace, FaultKind::DiskFull]);
        let phase = *self.rng.pick(&[P::ReplicaCreated, P::LearnerAdded, P::ReplicaActivated, P::JointEntered]);
        // The planner cancels a move after a minute.
        let is_long = self.rng.chance(250);
        self.fault_on(kind, (phase, Role::Newcomer), 0, if is_long { 65_000 } else { 4_000 });
        if is_long {
            return;
        }
        match self.rng.below(3) {
            0 => return self.fail(ChangeKind::Replace, 3),
            1 => self.fail(ChangeKind::Remove, 3),
            _ => _ = self.change(ChangeKind::Remove, 3),
        }
        self.change(ChangeKind::Join, 3);
    }

    /// Changes are canceled or paused, and the ID of a removed node joins again.
    fn cancel_and_pause(&mut self) {
        (self.s.node.nodes, self.s.node.initial) = (6, 4);
        let node = self.rng.below(3) as u8;
        for (start, cancel) in
            [(ChangeKind::Remove, ChangeKind::CancelRemove), (ChangeKind::Repair, ChangeKind::CancelRepair)]
        {
            self.change(start, node).wait = false;
            let after = Nanos(*self.rng.pick(&[0, 0, 100, 500]) * MS);
            let fields = self.change(cancel, node);
            (fields.after, fields.timeout) = (after, Nanos(0));
        }
        // Four nodes cannot have five replicas, so this change is rejected.
        let rejected = self.change(ChangeKind::Replicas, 0);
        (rejected.factor, rejected.timeout) = (5, Nanos(0));
        self.change(ChangeKind::Pause, 0);
        self.fail(ChangeKind::Remove, 3);
        self.change(ChangeKind::Resume, 0);
        self.change(ChangeKind::Join, 3);
    }

    /// Five nodes in three zones get five replicas, then one, and then three.
    fn change_factor_in_zones(&mut self) {
        (self.s.node.nodes, self.s.node.initial, self.s.node.zones) = (5, *self.rng.pick(&[3, 5]), 3);
        if self.s.node.initial == 3 {
            self.change(ChangeKind::Join, 3).count = 2;
        }
        for factor in [5, *self.rng.pick(&[1, 3]), 3] {
            let wait = self.rng.chance(700);
            let fields = self.change(ChangeKind::Replicas, 0);
            (fields.factor, fields.wait) = (factor, wait);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::plan::generate_for_sweep;

    #[test]
    fn generated_scenarios_round_trip_through_text() {
        for scenario in (0..400).map(generate) {
            let text = scenario.to_text();
            assert_eq!(Scenario::parse(&text).ok(), Some(scenario), "{text}");
        }
    }

    #[test]
    fn sweep_of_200_seeds_has_every_kind_of_change() {
        let scenarios: Vec<Scenario> = (1..=200).map(|seed| generate_for_sweep(3, seed, 1_000)).collect();
        assert_eq!(scenarios.iter().filter(|s| !s.changes.is_empty()).count(), 38);
        let lines: String = scenarios.iter().flat_map(|s| &s.changes).map(|change| change.line() + " ").collect();
        for kind in "join remove cancel-remove replace repair cancel-repair replicas move pause resume".split(' ') {
            assert!(lines.contains(&format!("change {kind} ")), "no scenario has the change `{kind}`");
        }
    }
}
