//! Restricts fault windows to the nodes and slots that an operation needs.
//!
//! For example, Alice is connected to n0 and sends to a group. Node n1 leads her slot and the group's slot. If n2
//! hangs, her SEND has no fault window, because n1 and n0 are a quorum. If n1 hangs, the SEND has a window until
//! another node leads both slots. The `failover` oracle limits that time.
//!
//! A fault *touches* a [`Scope`] during these periods:
//!
//! - One of the scope's nodes, or the leader of one of its slots, has a fault, is offline or is not ready.
//! - The link between two of these nodes and leaders has a fault or is down.
//! - One of the slots has no leader, changes its leader or sends a snapshot.
//! - The leader of one of the slots has no quorum of working replicas.
//! - The leader of one of the slots attempts a leadership transfer that fails, for example because its target hangs.

use super::cluster::{FaultSite, NodeStates};
use super::fault_windows::{FaultWindows, RECOVERY_MARGIN, outage_faults};
use super::intervals::Intervals;
use super::{Call, ChannelIx, ConnIx, History, IntentIx, NodeSet};
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use wukong_api::api::{ApiRequest, Disband, QuitDevices, ReadList, SetChannel, SetToken};
use wukong_api::limits::{SEND_TIMEOUT, TRANSFER_DRAIN_TIMEOUT, TRANSFER_ELECTION_TIMEOUT};
use wukong_proto::ReasonCode;

/// Maximum duration of a leadership transfer in nanoseconds: three drain phases and the election.
pub const TRANSFER_DURATION_MAX: u64 =
    (3 * TRANSFER_DRAIN_TIMEOUT.as_nanos() + TRANSFER_ELECTION_TIMEOUT.as_nanos()) as u64;

/// The nodes and slots that an operation needs. Combine scopes with `|`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Scope {
    /// One bit per node index.
    nodes: u16,
    /// One bit per slot. Slots whose numbers are equal modulo 64 share a bit.
    slots: u64,
}

impl std::ops::BitOr for Scope {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self { nodes: self.nodes | other.nodes, slots: self.slots | other.slots }
    }
}

impl Scope {
    /// All nodes, but no slot.
    pub const ALL_NODES: Self = Self { nodes: u16::MAX, slots: 0 };
    /// All slots, but no node other than their leaders.
    pub const ALL_SLOTS: Self = Self { nodes: 0, slots: u64::MAX };

    /// Returns the scope of the node with index `node`.
    pub const fn node(node: u8) -> Self {
        Self { nodes: 1 << node, slots: 0 }
    }

    /// Returns the scope of `slot`.
    pub const fn slot(slot: u16) -> Self {
        Self { nodes: 0, slots: 1 << (slot % 64) }
    }

    /// Returns the scope of the slot that a uid or a channel ID hashes to.
    pub fn key(h: &History, key: &str) -> Self {
        Self::slot(h.slot(key))
    }

    /// Returns the scope of a connection: its node and the slot of its user.
    pub fn conn(h: &History, conn: ConnIx) -> Self {
        let info = &h.conns[conn as usize];
        Self::node(info.node()) | Self::key(h, &h.users[info.user as usize])
    }

    /// Returns the scope of a channel: its slot, and the slots of the users that its ID names.
    pub fn channel(h: &History, channel: ChannelIx) -> Self {
        let c = &h.channels[channel as usize];
        c.users.iter().fold(Self::key(h, &c.key.id), |scope, user| scope | Self::key(h, &h.users[*user as usize]))
    }

    /// Returns the scope of a SEND of the message `intent` on `conn`, without the slot of the system accounts.
    pub fn send(h: &History, conn: ConnIx, intent: IntentIx) -> Self {
        let channel = h.intents[intent as usize].channel.map(|channel| Self::channel(h, channel));
        Self::conn(h, conn) | channel.unwrap_or_default() | Self::admission(h)
    }

    /// Returns the scope of an API call. A call that may need the slots of several channels or users gets all slots.
    pub fn call(h: &History, call: &Call) -> Self {
        let slots = match &call.request {
            ApiRequest::MessageSync(query) => {
                let reader = Self::key(h, query.actor.login_uid());
                call.acked_seqs.first().map(|(channel, _)| Self::channel(h, *channel) | reader)
            }
            ApiRequest::SetToken(SetToken { uid, .. }) | ApiRequest::QuitDevices(QuitDevices { uid, .. }) => {
                Some(Self::key(h, uid))
            }
            ApiRequest::SetChannel(SetChannel { channel, .. })
            | ApiRequest::Disband(Disband { channel })
            | ApiRequest::ReadList(ReadList { channel, .. }) => Some(Self::key(h, &channel.id)),
            ApiRequest::EndDevice(end) => Some(Self::key(h, &end.uid)),
            ApiRequest::CloseConn(close) => Some(Self::conn(h, close.conn.id.0 as ConnIx)),
            _ => None,
        };
        Self::node(call.node as u8) | slots.unwrap_or(Self::ALL_SLOTS) | Self::admission(h)
    }

    /// Returns the slots whose channels can keep a request waiting for admission. All slots of a node share its limits
    /// on channels, so these are all slots if ordinary traffic reaches the limits.
    const fn admission(h: &History) -> Self {
        if h.admission_limited { Self::ALL_SLOTS } else { Self { nodes: 0, slots: 0 } }
    }

    const fn contains(self, other: Self) -> bool {
        self.nodes & other.nodes == other.nodes && self.slots & other.slots == other.slots
    }
}

/// A period in which one node was the newest leader of a slot, or in which the slot had no leader.
#[derive(Clone, Copy, Debug)]
pub struct Term {
    /// Start of the period, in nanoseconds.
    pub from: u64,
    /// End of the period, in nanoseconds. `u64::MAX` for the last period.
    pub to: u64,
    /// Index of the leader, or `None` if the slot had no leader.
    pub leader: Option<u8>,
}

/// Returns the consecutive terms of `slot`. A deposed leader does not count, even before it steps down.
pub fn terms(h: &History, slot: u16) -> Vec<Term> {
    let mut terms = vec![Term { from: 0, to: u64::MAX, leader: None }];
    let mut claimants = Vec::new();
    for (at, node, gained) in h.leader_changes_of(slot) {
        claimants.retain(|other| *other != node);
        claimants.extend(gained.then_some(node));
        let leader = claimants.last().copied();
        if let Some(last) = terms.last_mut().filter(|last| last.leader != leader) {
            last.to = at;
            terms.push(Term { from: at, to: u64::MAX, leader });
        }
    }
    terms
}

/// The periods in which each node and each link of a cluster may not have worked.
pub struct ComponentFaults {
    /// The periods of each node, by index.
    nodes: Vec<Intervals>,
    /// The periods of each link, by its two nodes with the lower index first.
    links: BTreeMap<(u8, u8), Intervals>,
}

impl ComponentFaults {
    /// Collects the faults, the overload and the downtime of each node and link. If `unready` is set, a node also
    /// counts as faulty while it is not ready.
    pub fn new(h: &History, unready: bool) -> Self {
        let mut nodes = vec![Vec::new(); h.nodes];
        let mut links = BTreeMap::<_, Vec<_>>::new();
        for (index, span) in outage_faults(h) {
            match h.cluster.fault_sites.get(&index).copied() {
                Some(FaultSite::Node(node) | FaultSite::Shard(node, _)) => nodes[usize::from(node)].push(span),
                Some(FaultSite::Link(a, b)) => links.entry((a.min(b), a.max(b))).or_default().push(span),
                Some(FaultSite::Slot(_)) => {}
                None => nodes.iter_mut().for_each(|spans| spans.push(span)),
            }
        }
        for (spans, node) in nodes.iter_mut().zip(0..) {
            let Some(states @ NodeStates { offline, overloaded, .. }) = h.cluster.nodes.get(&node) else { continue };
            spans
                .extend(offline.since(0).chain(overloaded.since(0)).chain(states.unready.since(0).filter(|_| unready)));
        }
        for (pair, unlinked) in &h.cluster.unlinked {
            links.entry(*pair).or_default().extend(unlinked.since(0));
        }
        Self {
            nodes: nodes.into_iter().map(Intervals::from_iter).collect(),
            links: links.into_iter().map(|(pair, spans)| (pair, Intervals::from_iter(spans))).collect(),
        }
    }

    /// Returns the same faults, each prolonged by `margin` nanoseconds.
    #[must_use]
    pub fn prolonged(&self, margin: u64) -> Self {
        Self {
            nodes: self.nodes.iter().map(|faults| faults.prolonged(margin)).collect(),
            links: self.links.iter().map(|(pair, faults)| (*pair, faults.prolonged(margin))).collect(),
        }
    }

    /// Returns the periods in which one of `nodes`, or a link between two of them, was faulty.
    pub fn among(&self, nodes: NodeSet) -> Intervals {
        let has = |node: &u8| nodes.contains(usize::from(*node));
        let links = self.links.iter().filter(|((a, b), _)| has(a) && has(b)).map(|(_, faults)| faults);
        nodes.iter().map(|node| &self.nodes[node]).chain(links).collect()
    }

    /// Returns the periods in which every quorum of `slot` had a faulty node or link. If `leader` is given, only the
    /// quorums that include that node count.
    pub fn without_quorum(&self, h: &History, slot: u16, leader: Option<u8>) -> Intervals {
        let all_nodes = vec![(0, vec![NodeSet::from_iter(0..h.nodes)])];
        let changes = h.cluster.voters.get(&slot).unwrap_or(&all_nodes);
        let ends = changes.iter().skip(1).map(|(at, _)| *at).chain([u64::MAX]);
        let periods =
            changes.iter().zip(ends).map(|((from, sets), to)| self.without_majorities(sets, leader, *from, to));
        periods.collect::<Vec<Intervals>>().iter().collect()
    }

    /// Returns the parts of `from..=to` in which no working nodes that include `leader` had a majority in all `sets`.
    fn without_majorities(&self, sets: &[NodeSet], leader: Option<u8>, from: u64, to: u64) -> Intervals {
        let required: NodeSet = leader.into_iter().map(usize::from).collect();
        let is_quorum =
            |nodes: NodeSet| required.except(nodes).is_empty() && sets.iter().all(|set| set.has_majority_in(nodes));
        // A larger quorum has all faults of a smaller one.
        let is_minimal = |nodes: NodeSet| nodes.iter().all(|n| !is_quorum(nodes.except(NodeSet::default().with(n))));
        let hosts = sets.iter().fold(required, |hosts, set| hosts | *set);
        let quorums = hosts.subsets().filter(|nodes| is_quorum(*nodes) && is_minimal(*nodes));
        quorums.fold(Intervals::from_iter([(from, to)]), |without, quorum| without.intersection(&self.among(quorum)))
    }
}

/// The leaders of a slot, and the periods in which the slot may not have worked.
struct SlotFaults {
    terms: Vec<Term>,
    faults: Intervals,
}

impl SlotFaults {
    fn new(h: &History, components: &ComponentFaults, slot: u16) -> Self {
        let terms = terms(h, slot);
        let mut faults: Vec<_> = h.cluster.snapshot_chunks.get(&slot).into_iter().flat_map(|c| c.since(0)).collect();
        let own =
            outage_faults(h).filter(|(index, _)| h.cluster.fault_sites.get(index) == Some(&FaultSite::Slot(slot)));
        faults.extend(own.map(|(_, span)| span));
        for Term { from, to, leader } in terms.iter().copied() {
            let term = Intervals::from_iter([(from, to)]);
            let faulty = leader.map(|_| term.intersection(&components.without_quorum(h, slot, leader)));
            faults.extend(faulty.unwrap_or(term).since(0).chain([(from, from)]));
            let failed = h.cluster.failed_transfers.iter();
            let failed = failed.filter(|(at, node)| Some(*node) == leader && (from..=to).contains(at));
            faults.extend(failed.map(|(at, _)| (at.saturating_sub(TRANSFER_DURATION_MAX).max(from), *at)));
        }
        Self { terms, faults: Intervals::from_iter(faults) }
    }
}

/// Computes the fault windows of scopes. They are a subset of [`FaultWindows::whole_run`].
pub struct ScopedFaults<'a> {
    h: &'a History,
    whole_run: Rc<FaultWindows>,
    components: ComponentFaults,
    /// The faults of each slot. Empty for a standalone node.
    slots: Vec<SlotFaults>,
    cache: RefCell<BTreeMap<Scope, Rc<FaultWindows>>>,
}

impl<'a> ScopedFaults<'a> {
    /// Indexes the faults of the run that `h` records.
    pub fn new(h: &'a History) -> Self {
        let components = ComponentFaults::new(h, true);
        let slots =
            (0..h.slots.max(1)).filter(|_| h.is_cluster()).map(|s| SlotFaults::new(h, &components, s)).collect();
        Self { h, whole_run: Rc::new(FaultWindows::whole_run(h)), components, slots, cache: RefCell::default() }
    }

    /// Returns the fault windows of all nodes and slots.
    pub fn whole_run(&self) -> &FaultWindows {
        &self.whole_run
    }

    /// Returns the fault windows that touch `scope`. On a standalone node, every fault touches every scope.
    pub fn of(&self, scope: Scope) -> Rc<FaultWindows> {
        if !self.h.is_cluster() {
            return Rc::clone(&self.whole_run);
        }
        let compute = || Rc::new(self.whole_run.restrict(&self.touched(scope)));
        Rc::clone(self.cache.borrow_mut().entry(scope).or_insert_with(compute))
    }

    /// Returns the fault windows of a SEND of the message `intent` on `conn` that was pending in `from..=to`.
    pub fn of_send(&self, conn: ConnIx, intent: IntentIx, from: u64, to: u64) -> Rc<FaultWindows> {
        let scope = Scope::send(self.h, conn, intent);
        let with_slot_0 = self.of(scope | Scope::slot(0));
        // An earlier SEND of the same sender may still wait for slot 0, and this SEND then waits behind it.
        let since = from.saturating_sub(SEND_TIMEOUT.as_nanos() as u64);
        if with_slot_0.is_disrupted(from, to) && !needs_system_uids(self.h, intent, since, to) {
            return self.of(scope);
        }
        with_slot_0
    }

    /// Returns whether a node of `scope`, or a leader of one of its slots, had one of the `events` in `from..=to` or
    /// within [`RECOVERY_MARGIN`] of that period. The events are `(time, node)`, in time order.
    pub fn has_event(&self, events: &[(u64, u8)], scope: Scope, from: u64, to: u64) -> bool {
        let from = from.saturating_sub(RECOVERY_MARGIN);
        let to = to.saturating_add(RECOVERY_MARGIN);
        let terms = self.slots_of(scope).flat_map(|slot| &slot.terms).filter(|t| t.from <= to && from <= t.to);
        let nodes = terms.filter_map(|term| term.leader).fold(scope, |nodes, leader| nodes | Scope::node(leader));
        let since = &events[events.partition_point(|(at, _)| *at < from)..];
        since.iter().take_while(|(at, _)| *at <= to).any(|(_, node)| nodes.contains(Scope::node(*node)))
    }

    fn slots_of(&self, scope: Scope) -> impl Iterator<Item = &SlotFaults> {
        self.slots.iter().zip(0..).filter(move |(_, n)| scope.contains(Scope::slot(*n))).map(|(slot, _)| slot)
    }

    /// Returns the periods in which a fault touched `scope`.
    fn touched(&self, scope: Scope) -> Intervals {
        let is_needed = |node: u8| -> Intervals {
            let led = self.slots_of(scope).flat_map(|slot| &slot.terms).filter(|term| term.leader == Some(node));
            led.map(|term| (term.from, term.to))
                .chain(scope.contains(Scope::node(node)).then_some((0, u64::MAX)))
                .collect()
        };
        let needed: Vec<Intervals> = (0..self.h.nodes as u8).map(is_needed).collect();
        let nodes = self.components.nodes.iter().zip(&needed).map(|(faults, needed)| faults.intersection(needed));
        let links = self.components.links.iter().map(|((a, b), faults)| {
            faults.intersection(&needed[usize::from(*a)]).intersection(&needed[usize::from(*b)])
        });
        let components: Vec<Intervals> = nodes.chain(links).collect();
        components.iter().chain(self.slots_of(scope).map(|slot| &slot.faults)).collect()
    }
}

/// Returns whether a SEND of the message `intent` may need slot 0 in `from..=to`.
///
/// Slot 0 stores the list of system accounts. A SEND needs that list if it involves a system account, or if it may be
/// rejected or intercepted because the sender is not a system account (semantics 4.6.9).
pub fn needs_system_uids(h: &History, intent: IntentIx, from: u64, to: u64) -> bool {
    let i = &h.intents[intent as usize];
    let parties = i.channel.iter().flat_map(|channel| &h.channels[*channel as usize].users);
    !h.hooks.interceptors.is_empty()
        || parties.chain([&i.from]).any(|user| h.model().is_system(&h.users[*user as usize], from, to).yes)
        || !h.model().possible_reasons(h, intent, from, to).reasons.iter().eq([&ReasonCode::SUCCESS])
}

#[cfg(test)]
mod tests;
