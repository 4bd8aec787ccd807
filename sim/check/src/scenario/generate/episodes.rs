//! Draws *episodes*. An episode is a few faults that together bring a cluster into a state in which a protocol rule
//! matters, such as a deposed leader that still gets reads.

use super::{Generator, WARM_UP};
use crate::clock::{MS, SEC, US};
use crate::scenario::fault::{FaultKind as K, RowKind, Target};
use crate::scenario::line::Nanos;
use crate::scenario::phase::{ProtocolPhase as P, Role};

/// No episode starts after this time.
const LAST_EPISODE: u64 = 22_000;

/// Adds the faults of one episode, and returns its duration.
type Episode = fn(&mut Generator) -> u64;

/// The episodes with their weights.
const EPISODES: [(u32, Episode); 13] = [
    (8, Generator::deposed_leader),
    (5, Generator::missed_invalidation),
    (5, Generator::interrupted_transfer),
    (4, Generator::interrupted_replication),
    (5, Generator::lagging_successor),
    (5, Generator::unequal_idle_replicas),
    (4, Generator::interrupted_catch_up),
    (2, Generator::any_phase),
    (1, Generator::transfer_before_apply),
    (2, Generator::transfer_with_late_messages),
    (1, Generator::stalled_outbox_targets),
    (1, Generator::late_entries_of_deposed_leader),
    (1, Generator::long_absence),
];

/// The phases that follow a leader change.
const FAILOVER_PHASES: [P; 8] = [
    P::Vote,
    P::Elected,
    P::ChannelLoad,
    P::LogRecovery,
    P::LogTruncation,
    P::ChannelEpoch,
    P::HeadRequest,
    P::PresenceResync,
];

/// Adds consecutive episodes, and faults that wait for the phases that only some episodes reach.
pub(super) fn episodes(g: &mut Generator) {
    for phase in
        [P::LogRecovery, P::LogTruncation, P::SnapshotChunk, P::SnapshotInstalled, P::TransferDrain, P::Quiesce]
    {
        if g.rng.chance(if phase == P::LogRecovery { 700 } else { 250 }) {
            g.await_phase(&[phase]);
        }
    }
    g.await_phase(P::COMMON);
    if g.s.retention.channels > 0 {
        g.await_phase(&[P::Deletion, P::Outbox]);
    }
    g.start = WARM_UP;
    while g.start < LAST_EPISODE {
        g.slot = g.rng.below(g.s.node.slots.into()) as u16;
        let offset = g.pick(&[1, 2]);
        g.victim = g.replica(offset);
        let (_, episode) = EPISODES[g.rng.weighted(&EPISODES.map(|(weight, _)| weight))];
        g.start += episode(g) + g.rng.between(500, 2_500);
    }
    g.extend_to(g.start);
}

/// Adds faults that wait for the stages of moves.
pub(super) fn interrupted_moves(g: &mut Generator) {
    if g.s.changes.is_empty() {
        return;
    }
    (0..g.rng.between(6, 10)).for_each(|_| g.await_phase(P::MEMBERSHIP));
    // A node crashes before it has cached a topology or while it deletes a replica, or only the barrier can give a
    // voter its missing messages.
    for (kind, phase, role) in [
        (K::Crash, P::NewTopology, Role::Actor),
        (K::Crash, P::ReplicaDeleted, Role::Actor),
        (K::ReadStall, P::JointEntered, Role::Remaining),
    ] {
        if g.rng.chance(250) {
            let f = g.add_on(kind, phase, WARM_UP, 1_000);
            f.role = role;
            f.within = Nanos(30 * SEC);
        }
    }
}

impl Generator {
    /// Returns the node of an initial replica of the slot. Replica 0 is the preferred leader.
    fn replica(&self, number: u16) -> u8 {
        ((self.slot + number) % u16::from(self.s.initial_nodes().max(3).min(self.s.node.nodes))) as u8
    }

    /// Returns the follower that is not the victim.
    fn other_follower(&self) -> u8 {
        self.replica(if self.replica(1) == self.victim { 2 } else { 1 })
    }

    /// Like [`Self::interrupt`], but waits for most of the run.
    fn await_phase(&mut self, phases: &[P]) {
        let first = self.s.faults.len();
        let at = self.rng.below(8_000);
        self.interrupt(phases, at);
        self.s.faults[first..].iter_mut().for_each(|fault| fault.fields.within = Nanos(30 * SEC));
    }

    /// Adds a random fault of a random node that starts on one of `phases`.
    fn interrupt(&mut self, phases: &[P], at: u64) {
        use Role as R;
        let link = self.pick(&[K::Partition, K::OneWay, K::BlockShardMsgs, K::Delay, K::Reset]);
        let disk = self.pick(&[K::DiskStall, K::DiskStall, K::ReadStall, K::LoadError, K::LoadError, K::SyncError]);
        let process = self.pick(&[K::Crash, K::Pause, K::Pause, K::Shutdown, K::Transfer, K::Transfer]);
        let kind = self.pick(&[K::Crash, K::Isolate, link, link, disk, process]);
        let phase = self.pick(phases);
        let mut roles = if P::MEMBERSHIP.contains(&phase) {
            vec![R::Actor, R::Leader, R::Newcomer, R::Outgoing, R::Remaining, R::Controller]
        } else {
            vec![R::Actor, R::Actor, R::Actor, R::Peer, R::Peer, R::Third]
        };
        let role = self.pick(&roles);
        roles.retain(|other| *other != role);
        let to_role = self.pick(&roles);
        let delay_max = self.pick(&[0, 0, 500, 5_000]);
        let delay = Nanos(self.rng.between(0, delay_max) * US);
        let duration = self.rng.between(300, 3_000);
        for kind in [kind].into_iter().chain((kind == K::Isolate && self.rng.chance(330)).then_some(K::Pause)) {
            let f = self.add_on(kind, phase, at, duration);
            f.delay = delay;
            f.role = role;
            f.to_role = to_role;
        }
    }

    /// The slot's leader is replaced without noticing it. If it is paused, it resumes while it is still isolated, and
    /// finds reads that started after its successor had acknowledged writes.
    fn deposed_leader(&mut self) -> u64 {
        // The leader resumes while it may still grant leases, while its leases may be valid, or after they expired.
        let (shortest, longest) = self.pick(&[(1_300, 2_000), (2_000, 4_500), (5_000, 6_500), (5_000, 6_500)]);
        let (is_paused, is_isolated) =
            self.pick(&[(true, true), (true, true), (true, true), (true, false), (false, true), (false, true)]);
        let duration = if is_paused { self.rng.between(shortest, longest) } else { 2_000 };
        if is_paused {
            self.add(K::Pause, Target::Leader, 0, duration);
        }
        if is_isolated {
            // Frames that were sent before the isolation wait for the paused leader, and make it seem connected.
            let at = if is_paused { self.rng.below(150) } else { 0 };
            self.add(K::Isolate, Target::Leader, at, duration + 700);
        }
        duration + 700
    }

    /// One node holds a lease, but gets no invalidations from the slot's leader. The leader may change meanwhile.
    fn missed_invalidation(&mut self) -> u64 {
        let duration = self.rng.between(1_200, 3_500);
        let kind = self.pick(&[K::BlockShardMsgs, K::BlockShardMsgs, K::Delay, K::OneWay, K::Partition, K::Reset]);
        if self.rng.chance(400) {
            self.add(K::Transfer, Target::Node(self.victim), 0, 0);
            for role in [Role::Actor, Role::Peer] {
                let f = self.add_on(kind, P::TransferOffer, 0, duration);
                f.role = role;
                f.to_role = Role::Third;
            }
        } else {
            let phase = self.pick(&[P::LeaseGrant, P::Invalidation]);
            let delay = Nanos(self.rng.below(5) * MS);
            self.add_on(kind, phase, 0, duration).delay = if phase == P::LeaseGrant { delay } else { Nanos(0) };
        }
        duration
    }

    /// A fault interrupts a leadership transfer that an operator or a shutdown has started.
    fn interrupted_transfer(&mut self) -> u64 {
        // A slow disk or a busy channel leaves work in flight, so that the drain takes time.
        if self.rng.chance(400) {
            let node = self.pick(&[Target::All, Target::Node(self.victim)]);
            let amount = self.rng.between(20, 400) as i64;
            self.add(K::SlowDisk, node, 0, 1_500).amount = amount;
        }
        match self.rng.below(4) {
            0 => _ = self.add(K::Shutdown, Target::Leader, 300, 500),
            1 => self.add_on(K::Transfer, P::OneReplica, 300, 0).role = Role::Peer,
            _ => _ = self.add(K::Transfer, Target::Node(self.victim), 300, 0),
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
        let kind = self.pick(&[K::Crash, K::Isolate]);
        let duration = self.rng.between(1_200, 2_500);
        if self.rng.chance(500) {
            self.add_on(kind, P::OneReplica, 0, duration);
        } else {
            // The third replica gets nothing, so that the message stays on two replicas.
            self.add_on(K::Partition, P::OneReplica, 0, duration).to_role = Role::Third;
            let delay = Nanos(self.rng.below(8) * MS);
            let f = self.add_on(kind, P::TwoReplicas, 0, duration);
            f.role = Role::Peer;
            f.delay = delay;
        }
        self.interrupt(&FAILOVER_PHASES, 200);
        self.interrupt(&FAILOVER_PHASES, duration);
        duration + 2_000
    }

    /// The victim misses messages, and the leader then fails. A slot election does not compare channel logs, so the
    /// victim may win and must recover the messages from the third replica.
    fn lagging_successor(&mut self) -> u64 {
        let lag = self.rng.between(40, 300);
        self.add(K::Partition, Target::Leader, 0, lag + 1_500);
        let kind = self.pick(&[K::Crash, K::Crash, K::Isolate]);
        self.add(kind, Target::Leader, lag, 2_500);
        if self.rng.chance(400) {
            // If the third replica wins, the victim gets the leadership before most channels have contacted it.
            let delay = Nanos(self.rng.below(20) * MS);
            self.add_on(K::Transfer, P::Elected, lag, 0).delay = delay;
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
        let kind = self.pick(&[K::Crash, K::Isolate]);
        let other = Target::Node(self.other_follower());
        if has_transfers && self.rng.chance(700) {
            // The victim's replicas quiesce before it leaves, so that they look complete.
            self.add(K::Transfer, other, 0, 0);
            let f = self.add_on(K::Isolate, P::Elected, 0, away);
            f.role = Role::Third;
            f.within = Nanos(200 * MS);
        } else {
            self.add(kind, Target::Node(self.victim), 0, away);
        }
        if has_transfers {
            self.add(K::Transfer, other, 2_300, 0);
        }
        let idle = away - 2_000 + self.rng.between(300, 2_500);
        self.add_idle(2_000, idle);
        // Failed reads keep bulk sync from completing the copies.
        for _ in 0..self.pick(&[0, 4]) {
            self.add(K::LoadError, Target::Leader, away - 100, 0).rows = RowKind::Log;
        }
        let moves_at = away + self.rng.between(250, 700);
        match self.rng.below(3) {
            0 => _ = self.add(K::Crash, Target::Leader, moves_at, 1_500),
            _ => _ = self.add(K::Transfer, Target::Node(self.victim), moves_at, 0),
        }
        if self.rng.chance(400) {
            self.interrupt(&FAILOVER_PHASES[2..], moves_at);
        }
        moves_at + 2_000
    }

    /// A fault interrupts the victim while it gets the entries, snapshots and messages that it missed.
    fn interrupted_catch_up(&mut self) -> u64 {
        let kind = self.pick(&[K::Crash, K::Isolate]);
        let away = self.rng.between(1_500, 4_000);
        self.add(kind, Target::Node(self.victim), 0, away);
        self.interrupt(&[P::LinkUp, P::CatchUp, P::CatchUp], away);
        if self.s.node.log_entries > 0 {
            self.interrupt(&[P::SnapshotChunk, P::SnapshotInstalled], away);
        }
        away + 2_000
    }

    /// The victim stays down until the others have pruned the messages that it missed. The next episodes overlap.
    fn long_absence(&mut self) -> u64 {
        let down = self.rng.between(4_000, 12_000);
        self.add(K::Crash, Target::Node(self.victim), 0, down);
        down / 2
    }

    /// The victim's reads stall, so it appends slot entries but cannot apply them. It then gets the leadership.
    fn transfer_before_apply(&mut self) -> u64 {
        let stall = self.rng.between(500, 800);
        self.add(K::ReadStall, Target::Node(self.victim), 0, stall);
        self.add(K::Transfer, Target::Node(self.victim), 400, 0);
        stall
    }

    /// The old leader's responses reach the victim during the next attempt of their SENDs. The victim's messages reach
    /// the new leader even later, so that its presence resync defers kicks.
    fn transfer_with_late_messages(&mut self) -> u64 {
        let successor = self.other_follower();
        let delay = self.rng.between(1_100, 1_500);
        let moves_at = self.rng.between(100, 250);
        self.add(K::BlockShardMsgs, Target::Leader, 0, delay);
        self.add(K::BlockShardMsgs, Target::Node(self.victim), 0, delay + moves_at).to = successor;
        self.add(K::Transfer, Target::Node(successor), moves_at, 0);
        2_000
    }

    /// One shard pauses on all nodes, so the other slots evict the outbox entries that wait for it. The workload ends
    /// early, because a later change of the same member would repair a lost update.
    fn stalled_outbox_targets(&mut self) -> u64 {
        self.add(K::Pause, Target::All, 0, 4_300).shard = self.rng.below(self.s.node.shards.into()) as u8;
        self.add_idle(1_500, 3_000);
        4_500
    }

    /// The leader appends to quiesced channels. Its entries reach a follower only after the next election, and never
    /// reach the next leader.
    fn late_entries_of_deposed_leader(&mut self) -> u64 {
        const CUT_AT: u64 = 11_500;
        self.add_idle(0, CUT_AT);
        for follower in [self.victim, self.other_follower()] {
            self.add(K::Delay, Target::Leader, CUT_AT, 2_600).to = follower;
        }
        self.add_idle(CUT_AT + 500, 2_500);
        self.add_on(K::Partition, P::Elected, CUT_AT, 2_500);
        CUT_AT + 4_000
    }

    /// Faults interrupt phases that the workload reaches without other faults.
    fn any_phase(&mut self) -> u64 {
        self.interrupt(&[P::Deletion, P::Outbox, P::Invalidation, P::LeaseGrant, P::TwoReplicas], 0);
        self.interrupt(P::COMMON, 0);
        3_000
    }
}
