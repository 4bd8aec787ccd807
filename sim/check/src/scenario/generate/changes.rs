//! Draws a sequence of membership changes. The operator skips a change that is unsafe when its turn comes.

use super::{Generator, WARM_UP};
use crate::clock::{MS, SEC};
use crate::scenario::change::{Change, ChangeFields, ChangeKind as C, Failure};
use crate::scenario::fault::{FaultKind as K, Target};
use crate::scenario::line::Nanos;
use crate::scenario::phase::{ProtocolPhase as P, Role};
use crate::scenario::zones::Zones;

/// No further procedure is added once this many hosts are in use.
const HOSTS_MAX: u8 = 7;

/// The cluster as it is if all changes so far succeed.
struct Plan<'a> {
    g: &'a mut Generator,
    members: Vec<u8>,
    removed: Vec<u8>,
    factor: u8,
}

pub(super) fn changes(g: &mut Generator) {
    if g.is_exclusive {
        return;
    }
    let initial = g.pick(&[1, g.s.node.nodes, g.s.node.nodes, g.s.node.nodes, 4, 4]);
    let factor = g.pick(&[1, 3, 3, 3, 3, 3]);
    let zones = g.pick(&["", "", "abc"]);
    let shards = g.pick(&[1, g.s.node.shards]);
    let node = &mut g.s.node;
    node.nodes = initial;
    node.initial = initial;
    node.replicas = factor;
    node.zones = Zones(zones.to_owned());
    node.shards = shards;
    node.slots = node.slots.min(3);
    let mut plan = Plan { g, members: (0..initial).collect(), removed: Vec::new(), factor };
    plan.grow_to(3);
    for _ in 0..plan.g.rng.between(2, 4) {
        match plan.g.rng.weighted(&[7, 3, 3, 4, 2, 4, 1]) {
            _ if plan.g.s.node.nodes >= HOSTS_MAX => plan.cancel(),
            0 => plan.replace_disk(),
            1 => plan.remove_any(),
            2 => plan.move_away_and_back(),
            3 => plan.change_factor(),
            4 => plan.failing_newcomer(),
            5 => plan.cancel(),
            _ => plan.shrink_to_one(),
        }
    }
    g.s.changes[0].fields.at = Nanos(g.rng.between(WARM_UP, 2 * WARM_UP) * MS);
    g.s.node.nodes = g.s.node.nodes.min(9);
}

/// A voter is lost while the other two are full and one of them lacks messages, so that its replacement must wait.
pub(super) fn full_voters(g: &mut Generator) {
    const FREED_AT: u64 = 30_000;
    if g.s.node.nodes != 3 {
        return;
    }
    let node = &mut g.s.node;
    node.initial = 3;
    node.nodes = 4;
    node.shards = 1;
    node.slots = 2;
    node.reserve = 1;
    for (node, at) in [(2, WARM_UP), (1, WARM_UP + 3_000)] {
        g.add(K::LowSpace, Target::Node(node), at, FREED_AT - at);
    }
    // The leader accepts these messages before it learns of the second full disk, on which they use up the reserve.
    g.add(K::SlowNet, Target::Node(0), WARM_UP + 2_900, 400).amount = 50;
    for at in [WARM_UP + 2_990, WARM_UP + 2_995] {
        let f = g.add(K::Flood, Target::Node(0), at, 0);
        f.after = 20;
        f.amount = 16;
    }
    let at = Nanos((WARM_UP + 3_500) * MS);
    let fields = ChangeFields { at, failure: Failure::Lost, ..ChangeFields::default() };
    g.s.changes.push(Change { kind: C::Replace, fields });
    g.extend_to(FREED_AT);
}

impl Plan<'_> {
    /// Adds a change of `node` that starts soon after the previous one, and returns its fields.
    fn add(&mut self, kind: C, node: u8) -> &mut ChangeFields {
        let index = self.g.s.changes.len();
        let after = Nanos(self.g.rng.below(1_200) * MS);
        let fields = ChangeFields { after, node, timeout: Nanos(4 * SEC), ..ChangeFields::default() };
        self.g.s.changes.push(Change { kind, fields });
        &mut self.g.s.changes[index].fields
    }

    /// Adds a node, with the ID of a removed one if possible.
    fn join(&mut self, wait: bool) -> u8 {
        let node = self.removed.pop().unwrap_or(self.members.len() as u8);
        self.members.push(node);
        self.g.s.node.nodes += 1;
        self.add(C::Join, node).wait = wait;
        node
    }

    fn grow_to(&mut self, count: u8) {
        for size in self.members.len() as u8..count {
            self.join(size + 1 == count);
        }
    }

    /// Removes or replaces `node`, which usually fails first.
    fn retire(&mut self, kind: C, node: u8) {
        let can_fail = self.factor > 1 && (kind == C::Replace || self.g.rng.chance(500));
        let failure =
            self.g.pick(&[Failure::Lost, Failure::Returns, Failure::Returns, Failure::Isolated, Failure::Isolated]);
        let duration = Nanos(self.g.rng.below(3_000) * MS);
        let early = self.g.rng.chance(400);
        let fields = self.add(kind, node);
        if can_fail {
            fields.failure = failure;
            fields.duration = duration;
            fields.early = early && kind == C::Replace;
        }
        if kind == C::Remove {
            self.members.retain(|member| *member != node);
            self.removed.push(node);
        }
    }

    fn set_factor(&mut self, factor: u8) {
        self.grow_to(factor);
        if std::mem::replace(&mut self.factor, factor) != factor {
            let wait = self.g.rng.chance(700);
            let fields = self.add(C::Replicas, 0);
            fields.factor = factor;
            fields.wait = wait;
        }
    }

    fn change_factor(&mut self) {
        let factor = if self.factor == 3 { self.g.pick(&[1, 5, 5]) } else { 3 };
        self.set_factor(factor);
    }

    fn replace_disk(&mut self) {
        self.set_factor(self.factor.max(3));
        self.g.s.node.nodes += 1;
        let node = self.g.pick(&self.members);
        if self.g.rng.chance(300) {
            self.add(C::Repair, node).failure = Failure::Corrupt;
        } else {
            self.retire(C::Replace, node);
        }
    }

    fn remove_any(&mut self) {
        self.grow_to(self.factor + 1);
        let node = self.g.pick(&self.members);
        self.retire(C::Remove, node);
    }

    fn shrink_to_one(&mut self) {
        self.set_factor(1);
        (1..self.members.len()).for_each(|_| self.remove_any());
    }

    /// A slot moves between two stores. Without the pause, the planner would move other slots for balance.
    fn move_away_and_back(&mut self) {
        self.add(C::Pause, 0);
        self.grow_to(self.factor + 1);
        let a = self.g.pick(&self.members[..self.factor.into()]);
        let b = self.members[self.members.len() - 1];
        for (from, to) in [(a, b), (b, a), (a, b)] {
            let fields = self.add(C::Move, from);
            fields.to = to;
            fields.timeout = Nanos(SEC);
        }
        self.add(C::Resume, 0);
    }

    /// A node fails while a slot moves to it. It is removed, or the planner cancels the move after a minute.
    fn failing_newcomer(&mut self) {
        let node = self.join(false);
        let is_long = self.g.rng.chance(150);
        let kind = self.g.pick(&[K::Crash, K::Crash, K::LowSpace, K::DiskFull, K::ReadStall]);
        let phase = self.g.pick(&[P::ReplicaCreated, P::LearnerAdded, P::ReplicaActivated, P::JointEntered]);
        let fault = self.g.add_on(kind, phase, 0, if is_long && kind != K::ReadStall { 65_000 } else { 4_000 });
        fault.role = Role::Newcomer;
        fault.within = Nanos(30 * SEC);
        if !is_long {
            self.retire(C::Remove, node);
        }
    }

    /// Starts a removal or a repair, which the cluster may reject, and cancels it.
    fn cancel(&mut self) {
        let (start, cancel) = self.g.pick(&[(C::Remove, C::CancelRemove), (C::Repair, C::CancelRepair)]);
        let node = self.g.pick(&self.members);
        let after = Nanos(self.g.pick(&[0, 0, 100, 500]) * MS);
        self.g.s.node.nodes += u8::from(start == C::Repair);
        for kind in [start, cancel] {
            let fields = self.add(kind, node);
            fields.after = after;
            fields.timeout = Nanos(0);
            fields.wait = kind == cancel;
        }
    }
}
