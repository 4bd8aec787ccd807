//! Draws corruption that only a row repair or the repair of a store can remove. The operator repairs the corrupt nodes
//! in the recovery phase.

use super::{Generator, WARM_UP, workloads};
use crate::clock::MS;
use crate::scenario::change::{Change, ChangeFields, ChangeKind, Failure};
use crate::scenario::fault::{CorruptData, FaultKind as K, Target};
use crate::scenario::line::Nanos;

/// The time by which all channels have quiesced, if the workload pauses at [`WARM_UP`].
const QUIESCED_AT: u64 = WARM_UP + 12_000;

/// Several voters are corrupt, so that no store can be replaced before rows are repaired in place.
pub(super) fn corrupt_voters(g: &mut Generator) {
    if g.s.node.nodes < 3 {
        return;
    }
    use_small_cluster(g);
    // A scan that skips a channel of the highest type must continue with the next ID.
    let channel_type = g.pick(&[2, 255]);
    g.s.groups.iter_mut().for_each(|groups| groups.channel_type = channel_type);
    let draw = g.pick(&[corrupt_messages, corrupt_messages, corrupt_heads, corrupt_heads, lagging_heads, lost_voter]);
    draw(g);
}

/// One node restarts with corrupt rows that have no row repair.
pub(super) fn corrupt_state(g: &mut Generator) {
    if g.s.node.nodes < 3 {
        return;
    }
    use_small_cluster(g);
    let node = Target::Node(g.random_node());
    let at = g.rng.between(WARM_UP, 2 * WARM_UP);
    let data = g.pick(&[CorruptData::SlotState, CorruptData::Tables]);
    let share = g.pick(&[30, 300, 700]);
    add_bit_rot(g, node, at, data, share);
    add_bit_rot(g, node, at, CorruptData::NodeState, 700);
    let delay = g.pick(&[1, 1, 2_000]);
    g.add(K::Crash, node, at + delay, 300);
    g.s.run.length = Nanos((at + 4_000) * MS);
}

/// Reduces the shards and slots, because their heartbeats cost CPU time during the minutes that the repairs take.
fn use_small_cluster(g: &mut Generator) {
    g.s.node.shards = 1;
    g.s.node.slots = g.s.node.slots.min(2);
    g.s.node.replicas = 3;
}

fn add_bit_rot(g: &mut Generator, node: Target, at: u64, data: CorruptData, share: u32) {
    let scrub_delay = g.pick(&[0, 100_000]);
    // An unreadable head row fails the read of its whole page, so a row repair can find only garbled ones.
    let is_garbled = data == CorruptData::Heads || g.rng.chance(400);
    let f = g.add(K::BitRot, node, at, scrub_delay);
    f.data = data;
    f.share = share;
    f.garbled = is_garbled;
}

/// A follower restarts while the messages that it has missed are corrupt on the other voters. Later, so are its own.
fn corrupt_messages(g: &mut Generator) {
    if g.s.retention.channels == 0 && g.rng.chance(700) {
        workloads::retention(g);
    }
    let returns_at = 2 * WARM_UP;
    g.add(K::Crash, Target::Node(2), WARM_UP, returns_at - WARM_UP + 300);
    // The next leader then has to read these messages from its disk.
    for node in [0, 1] {
        g.add(K::Crash, Target::Node(node), returns_at + 1, 50);
    }
    for (node, at) in [(0, returns_at), (1, returns_at), (2, returns_at + 2_000)] {
        let share = g.pick(&[300, 600]);
        add_bit_rot(g, Target::Node(node), at, CorruptData::Messages, share);
    }
    g.s.run.length = Nanos((returns_at + 3_000) * MS);
}

/// All voters restart with corrupt head rows and messages of idle channels. One may have missed their last messages.
fn corrupt_heads(g: &mut Generator) {
    if g.rng.chance(400) {
        g.add(K::Crash, Target::Node(2), WARM_UP - 1_000, 1_500 + QUIESCED_AT - WARM_UP);
    }
    for node in [2, 1, 0].map(Target::Node) {
        add_bit_rot(g, node, QUIESCED_AT, CorruptData::Messages, 300);
        restart_with_corrupt_heads(g, node, QUIESCED_AT + 1);
    }
    g.add_idle(WARM_UP, 1_000_000);
    g.s.run.length = Nanos((QUIESCED_AT + 2_000) * MS);
    g.s.run.events = 0;
}

/// The channels continue without a voter that has corrupt head rows. It then has the last copy of older messages.
fn lagging_heads(g: &mut Generator) {
    let at = fall_behind(g, Target::Node(2));
    for node in [0, 1] {
        add_bit_rot(g, Target::Node(node), at, CorruptData::Messages, 600);
    }
}

/// A voter is lost after another one has fallen behind with corrupt head rows, so that these channels have no quorum.
fn lost_voter(g: &mut Generator) {
    let at = Nanos(fall_behind(g, Target::Node(1)) * MS);
    // At the start, the only log is a restored one, which ends in skipped seqs.
    if g.s.retention.skipped == 0 {
        g.s.retention.skipped = 300;
        g.s.retention.expired = 30;
    }
    add_bit_rot(g, Target::Node(1), 1, CorruptData::Heads, 1_000);
    let fields = ChangeFields { at, node: 2, failure: Failure::Lost, wait: false, ..ChangeFields::default() };
    g.s.changes.push(Change { kind: ChangeKind::Replace, fields });
    g.s.node.initial = g.s.initial_nodes();
    g.s.node.nodes += 1;
}

/// Corrupts the head rows of active or quiesced channels on `node`. Returns a time by which it has missed messages.
fn fall_behind(g: &mut Generator, node: Target) -> u64 {
    let at = g.pick(&[WARM_UP, QUIESCED_AT]);
    if at > WARM_UP {
        g.add_idle(WARM_UP, at - WARM_UP);
    }
    // Messages are then deleted on both sides of the end of a lagging log.
    if g.s.retention.channels == 0 {
        workloads::retention(g);
    }
    restart_with_corrupt_heads(g, node, at);
    g.add_idle(at + 1_500, 1_000_000);
    g.s.run.length = Nanos((at + 3_000) * MS);
    g.s.run.events = 0;
    at + 2_500
}

/// Corrupts head rows and restarts the node, which would otherwise rewrite those rows from memory.
fn restart_with_corrupt_heads(g: &mut Generator, node: Target, at: u64) {
    add_bit_rot(g, node, at, CorruptData::Heads, 400);
    g.add(K::Crash, node, at + 1, 100);
}
