//! Checks IMPAIRED while the only fault impairs a node for a long time (docs/operations/cluster.md, "Impaired
//! nodes").
//!
//! From `TAKEOVER_TIMEOUT` after the fault first has an effect until its end:
//!
//! - Exactly one affected node has withdrawn, names the reason, leads no slot and has no clients. If too many nodes are
//!   impaired, all of them name the reason and stay ready.
//! - Every other node is ready, routes every slot to its leader, and acknowledges SENDs.
//! - No slot changes its leader, and no node tries to transfer a slot to the node that has withdrawn.
//!
//! This bounds the stall of clients. It also holds for links that keep opening but do not work, with the longer
//! timeouts of `link_timeouts`. An unaffected node never withdraws.
//!
//! After the fault, all nodes are ready within `RETURN_TIMEOUT`, and no node withdraws again.

use super::{Event, Phase, World};
use crate::state_machine::SimStateMachine;
use std::collections::{BTreeMap, BTreeSet};
use std::mem::replace;
use wukong_check::clock::{MS, SEC};
use wukong_check::history::{ConnIx, Event as HistoryEvent};
use wukong_check::scenario::Timing;
use wukong_check::scenario::fault::{Fault, FaultKind, LinkSet, Target};
use wukong_core::ids::{Receiver, SlotId};
use wukong_core::impairment::Impairment;
use wukong_proto::ReasonCode;

const INVARIANT: &str = "IMPAIRED";
/// Interval between two checks, in nanoseconds.
const CHECK_INTERVAL: u64 = 100 * MS;
/// Time from the first effect of a fault until the service must be back, in nanoseconds.
const TAKEOVER_TIMEOUT: u64 = 10 * SEC;
/// Time from the end of a fault until all nodes must be ready, in nanoseconds.
const RETURN_TIMEOUT: u64 = 9 * SEC;
/// Time until the links of a node that loses shard messages have been reset twice, in nanoseconds.
const TWO_RESETS: u64 = 5 * SEC;
/// Like [`TWO_RESETS`], if the first stall affects only log entries, which the runtime detects later.
const TWO_STREAM_STALLS: u64 = 8 * SEC;
/// Time for which a link must stay open before it counts as working again, in nanoseconds.
const LINK_PROBATION: u64 = 12 * SEC;
/// Time in which a SEND must be acknowledged once the service is back, in nanoseconds.
const ACK_TIMEOUT: u64 = 2 * SEC;
/// Minimum duration of a fault that is checked, in nanoseconds.
const DURATION_MIN: u64 = 15 * SEC;
/// Time after another fault until all nodes count as stable again, in nanoseconds.
const STABLE_AFTER: u64 = 12 * SEC;
/// Time after an impairment in which the next one has a longer recovery period, in nanoseconds.
const RELAPSE_PERIOD: u64 = 120 * SEC;

/// The progress of the check. Times are in nanoseconds.
#[derive(Clone, Debug)]
pub struct ImpairmentCheck {
    /// Index of the fault in `History::faults`.
    fault: usize,
    kind: FaultKind,
    reason: Impairment,
    /// The nodes that may withdraw: the target of the fault, or both ends of a link.
    affected: Vec<usize>,
    /// Whether the unaffected nodes can take over.
    expects_withdrawal: bool,
    fault_end: u64,
    /// Time from the first effect of the fault until the service must be back.
    takeover_timeout: u64,
    /// The time by which all nodes must be ready again.
    return_deadline: u64,
    /// The time from which the service must be back. `None` while the fault has had no effect.
    deadline: Option<u64>,
    /// Whether a node had withdrawn at the previous check.
    was_withdrawn: bool,
    /// The number of links on which a large frame has stalled.
    stalled_links: usize,
    /// The first healthy end of a stalled link that has withdrawn, unless the fault names it.
    first_peer: Option<usize>,
}

/// Returns by how many nanoseconds `fault` extends `TAKEOVER_TIMEOUT` and `RETURN_TIMEOUT`. A link that keeps opening
/// counts as cut only after repeated interruptions, and as working only after [`LINK_PROBATION`].
fn link_timeouts(fault: &Fault) -> (u64, u64) {
    match fault.kind {
        FaultKind::Flap => (2 * fault.fields.period.0, LINK_PROBATION),
        FaultKind::DropLarge => (TWO_STREAM_STALLS, LINK_PROBATION),
        FaultKind::BlockShardMsgs if fault.fields.links == LinkSet::One => (0, LINK_PROBATION),
        FaultKind::BlockShardMsgs => (TWO_RESETS, LINK_PROBATION),
        _ => (0, 0),
    }
}

impl<M: SimStateMachine> World<M> {
    /// Returns whether there was no other fault, downtime or change of the members since shortly before the entry
    /// `fault` of `History::faults` started.
    pub(super) fn is_only_fault(&self, fault: usize) -> bool {
        let h = &self.history;
        let since = self.history.faults[fault].1.saturating_sub(STABLE_AFTER).max(1);
        let is_transfer = |f: &Fault| f.kind == FaultKind::Transfer && (since..=self.now).contains(&f.fields.at.0);
        let is_member = |n: &u8| self.membership.members.contains(usize::from(*n));
        h.faults.iter().enumerate().all(|(index, (.., end))| index == fault || *end < since)
            && h.cluster.nodes.iter().all(|(n, states)| !is_member(n) || !states.offline.overlaps(since, self.now))
            && !h.cluster.changing.overlaps(since, self.now)
            && !self.scenario.faults.iter().any(is_transfer)
    }

    /// Returns whether all slots keep a quorum without any one member.
    pub(super) fn survives_any_node(&self) -> bool {
        let members = self.membership.members;
        members.iter().all(|n| self.has_all_quorums(members.iter().filter(|other| *other != n).collect()))
    }

    /// Starts the check if `fault`, which has just started at the nodes `targets`, impairs them for a long time, and
    /// nothing else can delay the service.
    pub(super) fn start_impairment_check(&mut self, fault: &Fault, targets: &[usize]) {
        let scenario = &self.scenario;
        let f = &fault.fields;
        let nodes = self.membership.members.len();
        let reason = match fault.kind {
            FaultKind::DiskStall => Impairment::WritesHung,
            FaultKind::ReadStall => Impairment::ReadsHung,
            FaultKind::LowSpace => Impairment::DiskSpaceLow,
            FaultKind::Partition | FaultKind::BlockShardMsgs | FaultKind::DropLarge => Impairment::LinkDown,
            FaultKind::OneWay if f.links == LinkSet::One => Impairment::LinkDown,
            FaultKind::Flap if f.period.0 < LINK_PROBATION => Impairment::LinkDown,
            FaultKind::Pause if f.shard < scenario.node.shards && scenario.node.shards > 1 => Impairment::ShardStalled,
            _ => return,
        };
        let expects_withdrawal = nodes > 2 && f.node != Target::All;
        let is_checked = nodes > 1 && (expects_withdrawal || reason == Impairment::DiskSpaceLow);
        let is_undisturbed = scenario.time == Timing::default() && self.is_cluster_healthy();
        if !is_checked || !is_undisturbed || f.duration.0 < DURATION_MIN || self.runtime.is_some() {
            return;
        }
        let mut affected = targets.to_vec();
        if reason == Impairment::LinkDown && f.links == LinkSet::One {
            affected.push(self.other_end(targets[0], f));
        }
        let since = self.now.saturating_sub(RELAPSE_PERIOD);
        let is_relapse = self.history.cluster.nodes.values().any(|states| states.recovering.overlaps(since, self.now));
        let can_withdraw = self.survives_any_node() && affected.iter().all(|n| self.membership.members.contains(*n));
        if (expects_withdrawal && !can_withdraw) || self.history.exempts("IMPAIRED: relapse", is_relapse) {
            return;
        }
        let fault_end = self.now + f.duration.0;
        let (detection, probation) = link_timeouts(fault);
        let check = ImpairmentCheck {
            fault: self.history.faults.len() - 1,
            kind: fault.kind,
            reason,
            affected,
            expects_withdrawal,
            fault_end,
            takeover_timeout: TAKEOVER_TIMEOUT + detection,
            return_deadline: fault_end + RETURN_TIMEOUT + probation,
            deadline: None,
            was_withdrawn: false,
            stalled_links: 0,
            first_peer: None,
        };
        self.schedule(0, Event::CheckImpairment(Box::new(check)));
    }

    /// Runs one check, and schedules the next unless the check is over or has failed.
    pub(super) fn check_impairment(&mut self, mut check: Box<ImpairmentCheck>) {
        if self.phase != Phase::Active
            || self.history.exempts("IMPAIRED: other fault", !self.is_only_fault(check.fault))
        {
            return;
        }
        if check.kind == FaultKind::DropLarge {
            self.follow_stalled_links(&mut check);
        }
        if check.deadline.is_none() && self.has_effect(&check) {
            check.deadline = Some(self.now + check.takeover_timeout - CHECK_INTERVAL);
        }
        let deadline = check.deadline.filter(|deadline| *deadline <= self.now);
        let problem = match deadline {
            Some(deadline) if self.now < check.fault_end => self.find_takeover_problem(&check, deadline),
            Some(_) => self.find_return_problem(&check),
            None => None,
        };
        if let Some(problem) = problem.or_else(|| self.find_wrong_withdrawal(&check)) {
            return self
                .report_violation(INVARIANT, format!("{:?} at nodes {:?}: {problem}", check.reason, check.affected));
        }
        check.was_withdrawn = (0..self.nodes.len()).any(|n| self.has_withdrawn(n));
        if self.now < check.return_deadline {
            self.schedule(CHECK_INTERVAL, Event::CheckImpairment(check));
        } else if deadline.is_some_and(|deadline| deadline < check.fault_end) {
            self.coverage.hit("impairment checked");
            if check.takeover_timeout > TAKEOVER_TIMEOUT {
                self.coverage.hit("unreliable link checked");
            }
        }
    }

    /// Returns whether the fault has had an effect. A node cannot notice a hung disk before it uses the disk, or the
    /// loss of large packets before it sends or receives one.
    fn has_effect(&self, check: &ImpairmentCheck) -> bool {
        let node = &self.nodes[check.affected[0]];
        match check.reason {
            _ if self.now >= check.fault_end => false,
            Impairment::WritesHung => node.storage.syncing.is_some(),
            Impairment::ReadsHung => node.storage.has_stalled_read,
            _ => check.kind != FaultKind::DropLarge || check.stalled_links > 0,
        }
    }

    /// Updates `check` for the links that have lost a large frame. While the nodes have noticed only one, either of its
    /// ends may withdraw. The second one identifies the faulty node, and starts the takeover again.
    fn follow_stalled_links(&self, check: &mut ImpairmentCheck) {
        let start = Some(self.history.faults[check.fault].1);
        let stalled = self.node_links.iter().filter(|link| link.size_limits.iter().any(|l| l.stalled_at >= start));
        let previous = replace(&mut check.stalled_links, stalled.clone().count());
        check.deadline.take_if(|_| previous == 1 && check.stalled_links > 1);
        if check.stalled_links > 1 && check.deadline.is_some_and(|deadline| deadline <= self.now.min(check.fault_end)) {
            check.affected.retain(|n| Some(*n) != check.first_peer);
        } else if check.first_peer.is_none() {
            let mut ends = stalled.flat_map(|link| link.endpoints);
            check.first_peer = ends.find(|n| !check.affected.contains(n) && self.has_withdrawn(*n));
            check.affected.extend(check.first_peer);
        }
    }

    /// Describes the withdrawal of a node that the fault does not affect.
    fn find_wrong_withdrawal(&self, check: &ImpairmentCheck) -> Option<String> {
        let n = self.membership.members.iter().find(|n| !check.affected.contains(n) && self.has_withdrawn(*n))?;
        Some(format!("n{n} has withdrawn, although the fault does not affect it"))
    }

    /// Returns the state machines of the shards of node `n` that are not paused.
    fn unpaused_shards(&self, n: usize) -> impl Iterator<Item = &M> {
        self.nodes[n].process.shards.iter().filter(|s| s.paused_until <= self.now).map(|s| &s.machine)
    }

    fn has_withdrawn(&self, n: usize) -> bool {
        self.unpaused_shards(n).any(|shard| shard.status().health.withdrawn)
    }

    /// Returns whether node `n` leads `slot` on a shard that is not paused.
    fn leads_unpaused(&self, n: usize, slot: SlotId) -> bool {
        self.unpaused_shards(n).any(|shard| shard.leads_slot(slot))
    }

    /// Describes the first rule that is broken while the fault lasts, after the takeover `deadline`.
    fn find_takeover_problem(&self, check: &ImpairmentCheck, deadline: u64) -> Option<String> {
        let (withdrawn, serving): (Vec<usize>, Vec<usize>) =
            self.membership.members.iter().partition(|n| self.has_withdrawn(*n));
        if withdrawn.len() != usize::from(check.expects_withdrawal)
            || !withdrawn.iter().all(|n| check.affected.contains(n))
        {
            return Some(format!("the nodes that have withdrawn are {withdrawn:?}"));
        }
        let impaired = if check.expects_withdrawal { &withdrawn } else { &check.affected };
        let names_reason = |shard: &M| shard.status().health.condition.active.contains(check.reason);
        if let Some(n) = impaired.iter().find(|n| !self.unpaused_shards(**n).all(names_reason)) {
            return Some(format!("n{n} does not name the reason"));
        }
        let slots = || (0..self.scenario.node.slots).map(SlotId);
        let has_work = |n: usize| {
            slots().any(|slot| self.leads_unpaused(n, slot))
                || self.unpaused_shards(n).any(|shard| shard.session_count() > 0)
        };
        if let Some(n) = withdrawn.iter().find(|n| has_work(**n) || self.unpaused_shards(**n).any(|s| s.status().ready))
        {
            return Some(format!("n{n} has withdrawn, but is ready, leads a slot or has clients"));
        }
        let host = |id| self.membership.members.iter().find(|n| self.node_replica(*n).node == id);
        let is_served = |shard: &M, slot: SlotId| {
            let leader = shard.slot_leader(slot).and_then(host);
            leader.is_some_and(|leader| serving.contains(&leader) && self.leads_unpaused(leader, slot))
        };
        let serves_all = |shard: &M| shard.status().ready && slots().all(|slot| is_served(shard, slot));
        if let Some(n) = serving.iter().find(|n| !self.unpaused_shards(**n).all(serves_all)) {
            return Some(format!("n{n} has not withdrawn, but is not ready or cannot reach the leader of every slot"));
        }
        if let Some((_, slot, ..)) = self.history.leader_changes.last().filter(|(at, ..)| *at > deadline) {
            return Some(format!("the leader of slot {slot} changed after the takeover"));
        }
        // A withdrawn node refuses the leadership, so such a transfer only stalls the slot until its timeout.
        let mut transfers = serving.iter().flat_map(|n| self.unpaused_shards(*n)).flat_map(M::transfers);
        if let Some((slot, ..)) = transfers.find(|(_, target, _)| host(*target).is_some_and(|n| withdrawn.contains(&n)))
        {
            return Some(format!("slot {} is being transferred to the node that has withdrawn", slot.0));
        }
        let is_last_check = self.now + CHECK_INTERVAL >= check.fault_end;
        if is_last_check && check.expects_withdrawal { self.find_failed_send(deadline) } else { None }
    }

    /// Returns whether `conn` has no CONNACK at the time `at`, while the external token check has a fault. Its login,
    /// and so its SENDs, would wait on a healthy cluster too.
    fn awaits_faulty_token_check(&self, conn: ConnIx, at: u64) -> bool {
        let affects_login = |fault: &Fault| {
            let fields = &fault.fields;
            fault.kind == FaultKind::Hook
                && u16::from(fields.to) == Receiver::TOKEN_CHECK.0
                && (fields.at.0..fields.at.0 + fields.duration.0).contains(&at)
        };
        let is_connack = |(time, event): &(u64, HistoryEvent)| {
            *time <= at && matches!(event, HistoryEvent::Connack { conn: other, .. } if *other == conn)
        };
        self.history.hooks.token_check
            && self.scenario.faults.iter().any(affects_login)
            && !self.history.events.iter().any(is_connack)
    }

    /// Describes a SEND since the time `from` that failed with `SystemError` or was not acknowledged in time.
    fn find_failed_send(&self, from: u64) -> Option<String> {
        // An interceptor may delay or fail SENDs on a healthy cluster too.
        let interceptors = wukong_check::oracle::InterceptorCalls::new(&self.history);
        let is_checked = |intent, at| !interceptors.may_affect(intent, at, at + ACK_TIMEOUT);
        // A SEND that precedes the CONNACK gets no SENDACK if the server rejects the login (semantics 4.4.4).
        let rejections = [ReasonCode::AUTH_FAIL.0, ReasonCode::BAN.0];
        let rejected_login = |(_, event): &(u64, HistoryEvent)| match *event {
            HistoryEvent::Connack { conn, reason } if rejections.contains(&reason) => Some(conn),
            _ => None,
        };
        let rejected: BTreeSet<_> = self.history.events.iter().filter_map(rejected_login).collect();
        let mut pending = BTreeMap::new();
        for (at, event) in self.history.events.iter().filter(|(at, _)| *at >= from) {
            match *event {
                HistoryEvent::SendIn { conn, .. } if self.awaits_faulty_token_check(conn, *at) => {}
                HistoryEvent::SendIn { conn, intent } if !rejected.contains(&conn) && is_checked(intent, *at) => {
                    pending.insert((conn, intent), *at);
                }
                HistoryEvent::AckOut { conn, intent, reason, .. } => {
                    let sent_at = pending.remove(&(conn, intent));
                    if sent_at.is_some_and(|sent| reason == ReasonCode::SYSTEM_ERROR.0 || *at > sent + ACK_TIMEOUT) {
                        return Some(format!("message {intent} failed or was acknowledged late after the takeover"));
                    }
                }
                HistoryEvent::CloseOut { conn, .. } | HistoryEvent::ConnBroken { conn } => {
                    pending.retain(|(sender, _), _| *sender != conn)
                }
                _ => {}
            }
        }
        // A SEND can arrive after `ConnBroken`. The server owes its SENDACK only until the client's FIN arrives too.
        pending.retain(|(conn, _), _| self.conns[*conn as usize].server_open);
        let ((_, intent), _) = pending.into_iter().find(|(_, sent)| self.now > sent + ACK_TIMEOUT)?;
        Some(format!("message {intent} was not acknowledged after the takeover"))
    }

    /// Describes the first rule that is broken after the fault has ended.
    fn find_return_problem(&self, check: &ImpairmentCheck) -> Option<String> {
        let mut nodes = self.membership.members.iter();
        if self.now >= check.return_deadline {
            let n = nodes.find(|n| !self.unpaused_shards(*n).all(|shard| shard.status().ready))?;
            return Some(format!("n{n} is not ready long after the fault has ended"));
        }
        // If all nodes were impaired, those that recover last may withdraw briefly.
        let n = nodes.find(|n| check.expects_withdrawal && !check.was_withdrawn && self.has_withdrawn(*n))?;
        Some(format!("n{n} withdrew after the fault had ended"))
    }
}
