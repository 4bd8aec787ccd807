//! Draws restored, corrupt and deleted messages.

use super::{Generator, WARM_UP};
use crate::clock::MS;
use crate::scenario::RecoveryLength;
use crate::scenario::change::{Change, ChangeFields, ChangeKind};
use crate::scenario::fault::{FaultKind as K, Target};
use crate::scenario::line::Nanos;
use crate::scenario::phase::{ProtocolPhase, Role};

/// The disks start with a restored channel.
pub(super) fn restored(g: &mut Generator) {
    if g.s.retention.channels == 0 && g.length() <= 60_000 {
        g.s.retention.channels = 1;
        g.s.retention.think = Nanos(300 * MS);
    }
    g.s.retention.skipped = g.rng.between(200, 2_000);
    g.s.retention.expired = if g.s.node.page_size.0.is_some() { 30 } else { g.rng.between(100, 600) };
}

/// Rows of one or two nodes become corrupt, most often if replicas will be given up. The scrub may come too late.
pub(super) fn bit_rot(g: &mut Generator) {
    let lowers_factor = g.s.changes.iter().any(|c| c.kind == ChangeKind::Replicas && c.fields.factor == 1);
    let first_change = g.s.changes.first().map(|change| change.fields.at.0 / MS - 100);
    let share = if lowers_factor { 800 } else { first_change.map_or(80, |_| 250) };
    for _ in 0..if g.rng.chance(share) { g.pick(&[1, 1, 2]) } else { 0 } {
        let node = Target::Node(g.random_node());
        let at = first_change.unwrap_or(WARM_UP + g.random_time() / 2);
        let scrub_delay = g.pick(&[0, 3_000, 100_000]);
        let share = g.pick(&[50, 300, 1_000]);
        let is_garbled = g.rng.chance(300);
        let f = g.add(K::BitRot, node, at, scrub_delay);
        f.share = share;
        f.garbled = is_garbled;
    }
}

/// Adds a host for the repair of each node with bit rot, and a change without effect, which starts the operator.
/// A cluster of two nodes also gets a host for a third node.
pub(super) fn hosts_for_repairs(g: &mut Generator) {
    let is_corrupted = |n: &u8| g.s.faults.iter().any(|f| f.kind == K::BitRot && f.fields.node == Target::Node(*n));
    let repairs = (0..g.s.node.nodes).filter(is_corrupted).count() as u8;
    let count = repairs + u8::from(repairs > 0 && g.s.initial_nodes() == 2);
    if g.s.node.nodes + count > 9 {
        g.s.faults.retain(|fault| fault.kind != K::BitRot);
    } else if count > 0 {
        g.s.node.initial = g.s.initial_nodes();
        g.s.node.nodes += count;
        g.s.changes.push(Change { kind: ChangeKind::Resume, fields: ChangeFields::default() });
    }
}

/// Leaders fail between the proposal and the commit of a deletion. The run lasts until RECVs are retried.
pub(super) fn interrupted_deletion(g: &mut Generator) {
    if g.s.retention.channels > 1 {
        // A late fault lets the listener keep its connection until the retry.
        let kind = g.pick(&[K::Crash, K::Crash, K::Isolate]);
        let duration = g.rng.between(1_500, 3_000);
        let f = g.add_on(kind, ProtocolPhase::DeletionAppended, g.length() - 5_000, duration);
        f.role = Role::Leader;
        g.s.run.recovery = RecoveryLength::Long;
    }
}
