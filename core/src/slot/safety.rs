//! Restates the safety rules of leadership confirmations, leases and the barrier, and checks them at each decision.
//!
//! The checks keep their own records, so they run only in an instrumented shard.

use super::slots::Slot;
use super::{SlotWaiter, Slots, limits};
use crate::ctx::Ctx;
use crate::ids::{Epoch, ShardAddr, SlotId};
use crate::instrument::{RaftMonitor, is_majority, is_quorum};
use crate::map::BTreeMap;
use crate::raft::config::Replica;
use crate::raft::group::{Output, RaftGroup};
use crate::router::limits::LEASE_DURATION;
use crate::tables::Outcome;
use crate::time::Instant;
use alloc::collections::VecDeque;
use alloc::vec::Vec;

/// A leadership confirmation that has no outcome yet.
#[derive(Clone, Debug)]
struct OpenConfirmation {
    waiter: SlotWaiter,
    /// The first heartbeat after the request. `None` once a quorum has acknowledged it, or `shared_round`.
    heartbeat_seq: Option<u64>,
    /// The first shared round after the request.
    shared_round: u64,
    /// The commit index at the request.
    hw: u64,
}

/// The bulk sync scans that have started since a leader has committed its configuration.
#[derive(Clone, Debug)]
struct ConfigScans {
    /// The epoch and the version of the configuration.
    round: (Epoch, u64),
    committed_at: Instant,
    /// For each member, the end of its first scan and the start of its last finished scan.
    by_member: BTreeMap<Replica, (Instant, Instant)>,
}

/// The evidence for the decisions of one slot replica.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotMonitor {
    pub raft: RaftMonitor,
    confirmations: VecDeque<OpenConfirmation>,
    /// The latest shared round that each voter has acknowledged.
    shared_acks: BTreeMap<Replica, u64>,
    scans: Option<ConfigScans>,
    /// The time at which this replica last committed an epoch marker as the leader, with that epoch.
    elected: (Instant, Epoch),
}

impl SlotMonitor {
    /// Records that `voter` has acknowledged the shared round `round`.
    pub fn on_shared_ack(&mut self, me: Replica, group: &RaftGroup, voter: Replica, round: u64) {
        self.shared_acks.insert(voter, round);
        self.apply_shared_acks(me, group);
    }

    fn apply_shared_acks(&mut self, me: Replica, group: &RaftGroup) {
        for OpenConfirmation { heartbeat_seq, shared_round, .. } in &mut self.confirmations {
            let has_acked = |voter| voter == me || self.shared_acks.get(&voter) >= Some(&*shared_round);
            heartbeat_seq.take_if(|_| is_quorum(group.membership(), has_acked));
        }
    }

    /// Checks the step of `group` that has produced `out`.
    pub fn after_step(&mut self, ctx: &mut Ctx, id: SlotId, group: &RaftGroup, out: &VecDeque<Output>) {
        let now = ctx.now.mono;
        let round = (group.epoch(), group.membership().version);
        self.raft.check_slot_step(&mut ctx.instruments, now, (id, group), out);
        for open in &mut self.confirmations {
            open.heartbeat_seq.take_if(|seq| self.raft.is_heartbeat_acked(group, *seq));
        }
        self.apply_shared_acks(ctx.replica(), group);
        self.scans.take_if(|scans| scans.round != round);
        if group.is_epoch_committed() && group.config_index() <= group.hw() {
            self.scans.get_or_insert_with(|| ConfigScans { round, committed_at: now, by_member: BTreeMap::new() });
        }
        if group.is_epoch_committed() && self.elected.1 != group.epoch() {
            self.elected = (now, group.epoch());
        }
    }
}

impl Slot {
    fn monitored(&self) -> Option<(&SlotMonitor, &RaftGroup)> {
        self.monitor.get().zip(self.group.as_deref())
    }
}

impl Slots {
    /// Records that `waiter` has requested a leadership confirmation.
    pub(super) fn record_confirmation(&mut self, id: SlotId, waiter: &SlotWaiter) {
        if let Some(Slot { monitor, group: Some(group), .. }) = self.slots.get_mut(&id.0)
            && let Some(monitor) = monitor.get_mut()
        {
            let heartbeat_seq = Some(monitor.raft.heartbeat_seq + 1);
            let shared_round = self.shared_rounds.last_round + 1;
            let open = OpenConfirmation { waiter: waiter.clone(), heartbeat_seq, shared_round, hw: group.hw() };
            monitor.confirmations.push_back(open);
        }
    }

    /// Checks the outcome for `waiter`, if it has requested a leadership confirmation (cluster-and-raft 4.14).
    pub(crate) fn check_confirmation(&mut self, waiter: &SlotWaiter, outcome: &Outcome) {
        let found = self.slots.values_mut().find_map(|slot| {
            let open = &mut slot.monitor.get_mut()?.confirmations;
            Some((open.remove(open.iter().position(|open| open.waiter == *waiter)?)?, &*slot))
        });
        if let (Some((open, slot)), Outcome::Done) = (found, outcome) {
            assert!(open.heartbeat_seq.is_none(), "a read proceeds before a quorum has acknowledged a later heartbeat");
            assert!(
                slot.applied >= open.hw || !slot.has_replica(),
                "a read proceeds before earlier commits are applied"
            );
        }
    }

    /// Checks that no other leader of slot `id` can have been elected before the time `at`.
    pub(crate) fn check_led_at(&self, id: SlotId, at: Instant) {
        if let Some((monitor, _)) = self.slots.get(&id.0).and_then(Slot::monitored) {
            assert!(monitor.raft.confirmed_at >= at, "a leader acts without a recent confirmation by a quorum");
        }
    }

    /// Records that a scan of all head rows of `member`, which began at `started_at`, has reached its end.
    pub(crate) fn record_scan(&mut self, id: SlotId, member: Replica, started_at: Instant, now: Instant) {
        let scans = self.slots.get_mut(&id.0).and_then(|slot| slot.monitor.get_mut()?.scans.as_mut());
        if let Some(scans) = scans.filter(|scans| scans.committed_at <= started_at) {
            scans.by_member.entry(member).or_insert((now, started_at)).1 = started_at;
        }
    }

    /// Checks that both stages of the barrier have run, in order, since the joint configuration was committed (R4).
    pub(crate) fn check_barrier(&self, id: SlotId, me: Replica) {
        let Some((monitor, group)) = self.slots.get(&id.0).and_then(Slot::monitored) else { return };
        let scans = monitor.scans.as_ref().expect("R4: a slot leaves a joint configuration that is not committed");
        let config = group.membership();
        let times = |voter| scans.by_member.get(&voter);
        let separates_stages = |at: Instant| {
            is_majority(&config.voters_out, |voter| voter == me || times(voter).is_some_and(|(end, _)| *end <= at))
                && is_majority(&config.voters, |voter| {
                    voter == me || times(voter).is_some_and(|(_, start)| at <= *start)
                })
        };
        let mut candidates = scans.by_member.values().map(|(end, _)| *end).chain([scans.committed_at]);
        assert!(candidates.any(separates_stages), "R4: a slot leaves {config:?} after only {scans:?}");
    }
}

/// The leases that could hide one change of cached data.
#[derive(Clone, Debug)]
struct OpenInvalidation {
    /// The holders of this shard's leases that have not acknowledged the change, with the expiry of their leases.
    holders: BTreeMap<ShardAddr, Instant>,
    /// The other nodes from which no shard has acknowledged the change.
    silent: Vec<Replica>,
    /// The time until which a lease of a former leader may be valid.
    former_expire_at: Instant,
}

/// The evidence for the decisions about the leases that a shard grants (semantics 4.6.9).
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseMonitor {
    expires_at: BTreeMap<ShardAddr, Instant>,
    by_call: BTreeMap<u64, OpenInvalidation>,
}

impl LeaseMonitor {
    /// Checks that a lease for `holder` expires before any successor of this leader stops waiting for it.
    pub fn on_grant(&mut self, ctx: &Ctx, slots: &Slots, holder: ShardAddr) {
        self.expires_at.insert(holder, ctx.now.mono + LEASE_DURATION);
        let led = slots.slots.values().filter(|slot| !slots.is_sole_voter() && slots.leads(slot.id));
        for (monitor, group) in led.filter_map(Slot::monitored) {
            let waited_until = monitor.raft.confirmed_at + limits::LEASE_EXPIRY_AFTER_ELECTION;
            let is_only_voter = is_quorum(group.membership(), |voter| voter == ctx.replica());
            assert!(is_only_voter || ctx.now.mono + LEASE_DURATION <= waited_until, "a lease may outlive its leader");
        }
    }

    /// Checks that no valid lease outlives its `recorded` expiry, which ends the wait for an unreachable holder.
    pub fn check_recorded(&self, now: Instant, recorded: &BTreeMap<ShardAddr, Instant>) {
        for (holder, at) in self.expires_at.iter().filter(|(_, at)| now < **at) {
            assert!(recorded.get(holder) >= Some(at), "the lease of {holder:?} outlives the leader's record of it");
        }
    }

    /// Records that `call` has changed data of `slot`. `is_shared` is `false` if only the slot's leaders cache it.
    pub fn on_change(&mut self, ctx: &Ctx, slots: &Slots, call: u64, slot: SlotId, is_shared: bool) {
        let monitor = slots.slots.get(&slot.0).filter(|_| slots.leads(slot)).and_then(|slot| slot.monitor.get());
        let open = OpenInvalidation {
            holders: if is_shared { self.expires_at.clone() } else { BTreeMap::new() },
            silent: ctx.members.admitted().iter().copied().filter(|store| *store != ctx.replica()).collect(),
            former_expire_at: monitor
                .map_or(Instant(0), |m| m.elected.0 + limits::LEASE_QUORUM_TIMEOUT + LEASE_DURATION),
        };
        self.by_call.insert(call, open);
    }

    /// Records that the shard `from` has dropped the data that `call` has changed.
    pub fn on_ack(&mut self, call: u64, from: ShardAddr) {
        if let Some(open) = self.by_call.get_mut(&call) {
            open.holders.remove(&from);
            open.silent.retain(|store| store.node != from.node());
        }
    }

    /// Checks that no lease on the old data is valid when `call` may respond.
    pub fn on_release(&mut self, now: Instant, call: u64) {
        let Some(open) = self.by_call.remove(&call) else { return };
        assert!(open.holders.values().all(|at| *at <= now), "a change is acknowledged during a lease: {open:?}");
        let has_waited = open.silent.is_empty() || open.former_expire_at <= now;
        assert!(has_waited, "a change is acknowledged during a lease of a former leader: {open:?}");
    }
}
