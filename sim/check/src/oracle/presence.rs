//! Estimates from a history when each connection was in its user's registry. The registry is the list of connections
//! that the leader of the user's slot keeps, and a connection counts as online while it is in that list.
//!
//! This module checks no invariant itself. The `kick` oracle and the hook oracles use it.

use super::kick::is_master;
use super::login::may_be_accepted;
use crate::clock::SEC;
use crate::history::fault_windows::{FaultWindows, RECOVERY_MARGIN, pauses};
use crate::history::model::Maybe;
use crate::history::{ConnIx, Event, History};
use std::collections::BTreeMap;
use wukong_api::config::limits::TOKEN_KICK_CLOSE_DELAY;
use wukong_proto::Text;

/// Maximum time for an update to travel between the shard that owns a connection and the leader of the user's slot, in
/// nanoseconds.
pub const PROPAGATION_TIMEOUT: u64 = 5 * SEC;

/// The period in which a connection may have been in its user's registry.
pub struct Presence {
    pub conn: ConnIx,
    /// Whether the connection has the master device level. A login with this level closes the user's other connections
    /// with the same device flag.
    pub master: Maybe,
    /// Time at which the client opened the connection.
    pub opened: u64,
    /// Time of the successful CONNACK. `None` if there was none.
    pub connected: Option<u64>,
    /// Time at which the connection was closed or its process ended. `u64::MAX` if it stayed open.
    pub ended: u64,
    /// Earliest and latest time at which the registry can have removed the connection.
    pub removed_between: (u64, u64),
    /// Times at which the registry may have dropped the connection while it was still open.
    pub possible_drops: Vec<u64>,
}

impl Presence {
    /// Returns the times at which the registry may have dropped the connection while it was still open.
    ///
    /// After such a drop, the connection is reported as offline, and perhaps as online again (semantics 3.8.9). A
    /// leader change alone causes no drop.
    fn find_possible_drops(&self, h: &History, fault_windows: &FaultWindows) -> Vec<u64> {
        let info = &h.conns[self.conn as usize];
        let slot = h.slot(&h.users[info.user as usize]);
        let open = self.opened..=self.ended;
        // In a cluster, the first leader of a slot has no predecessor whose registry could have had the connection.
        let elections = || {
            let gains = h.leader_changes_of(slot).filter(|(.., on)| *on).map(|(at, ..)| at);
            gains.skip(usize::from(h.is_cluster())).filter(|at| open.contains(at))
        };
        // A CONNECT that was pending during an election may have been accepted by the old leader and retried with the
        // new one.
        let login_retried = elections().filter(|at| self.connected.is_none_or(|connected| *at <= connected));
        // A new leader rebuilds the registry (presence resync). If a connection's node is unreachable at that time, the
        // connection is left out and later closed.
        let missed_resync = elections().filter(|at| {
            fault_windows.has_outage(*at, at + RECOVERY_MARGIN)
                && self.ended <= fault_windows.deadline(*at, PROPAGATION_TIMEOUT)
        });
        // The slot's leader lost its link to the connection's node.
        let is_leader_link_drop = |(at, node, from): &&(u64, u8, u8)| {
            *from == info.shard >> 4 && open.contains(at) && is_slot_leader(h, slot, *node, *at)
        };
        let link_drops = h.cluster.link_drops.iter().filter(is_leader_link_drop).map(|(at, ..)| *at);
        let kicks = h.cluster.kicks.get(&self.conn).into_iter().flatten().copied();
        // A kick removes the connection from the registry, but a fault may lose the request to close the connection.
        let kick_lost = kicks.filter(|at| fault_windows.is_disrupted(*at, at + RECOVERY_MARGIN));
        login_retried.chain(missed_resync).chain(link_drops).chain(kick_lost).collect()
    }

    /// Returns whether, by time `until`, the registry may have dropped the connection while it was still open.
    pub fn may_have_dropped(&self, until: u64) -> bool {
        self.possible_drops.iter().any(|at| *at <= until)
    }

    /// Returns whether the connection was in the registry between `from` and `to`.
    pub fn is_present_within(&self, from: u64, to: u64) -> Maybe {
        let certainly = self.connected.is_some_and(|at| at < from) && self.removed_between.0 > to;
        Maybe { yes: self.opened <= to && self.removed_between.1 >= from, no: !certainly }
    }
}

/// Returns, by uid, the connections that sent a CONNECT and may have been accepted.
pub fn presences(h: &History) -> BTreeMap<&Text, Vec<Presence>> {
    let mut connacks = BTreeMap::new();
    let mut closed = BTreeMap::new();
    let mut crashes = Vec::new();
    for (at, event) in &h.events {
        match *event {
            Event::Connack { conn, reason } => connacks.extend([(conn, (*at, reason))]),
            Event::CloseOut { conn, .. } => closed.extend([(conn, *at)]),
            Event::Crash { node, .. } => crashes.push((*at, node)),
            _ => {}
        }
    }
    let fault_windows = FaultWindows::whole_run(h);
    let pauses = pauses(h);
    let mut all = BTreeMap::<_, Vec<_>>::new();
    for (conn, info) in (0..).zip(&h.conns).filter(|(_, info)| info.token.is_some()) {
        let connack = connacks.get(&conn);
        let connected = connack.filter(|(_, reason)| *reason == 1).map(|(at, _)| *at);
        let crash = crashes.iter().find(|(at, node)| *at >= info.opened && *node == info.shard >> 4).map(|(at, _)| *at);
        let ends = [crash, closed.get(&conn).copied(), h.hooks.closed.get(&conn).copied()];
        let ended = ends.into_iter().flatten().min().unwrap_or(u64::MAX);
        // A kicked connection leaves the registry before it ends. Any connection may have been kicked, even one that
        // finally ended for another reason, so `early_margin` applies to all connections.
        let early_margin = TOKEN_KICK_CLOSE_DELAY.as_nanos() as u64
            + PROPAGATION_TIMEOUT
            + pauses.duration_within(info.opened, ended)
            + h.overloaded.duration_within(info.opened, ended);
        let latest = if h.hooks.normal_speed { fault_windows.deadline(ended, PROPAGATION_TIMEOUT) } else { u64::MAX };
        // On a standalone node, a crash also erases the registry. In a cluster, the registry may be on another node.
        let crash = crash.filter(|_| !h.is_cluster());
        let removed_between = (ended.saturating_sub(early_margin), latest.min(crash.unwrap_or(u64::MAX)));
        let master = is_master(h, conn, connected.unwrap_or(removed_between.1));
        let mut presence = Presence {
            conn,
            master,
            opened: info.opened,
            connected,
            ended,
            removed_between,
            possible_drops: Vec::new(),
        };
        presence.possible_drops = presence.find_possible_drops(h, &fault_windows);
        // Skip a login that was rejected because of its token (reason 2) or a ban (reason 19). The exception is a
        // CONNECT whose first attempt may have been accepted, and that was retried because the response was lost.
        let was_accepted = |at| presence.may_have_dropped(at) && may_be_accepted(h, conn, at);
        if connack.is_some_and(|(at, reason)| matches!(reason, 2 | 19) && !was_accepted(*at)) {
            continue;
        }
        all.entry(&h.users[info.user as usize]).or_default().push(presence);
    }
    all
}

/// Returns whether `node` is the current leader of `slot` at `at`. Always returns `true` for a standalone node.
///
/// A partitioned leader may still believe that it leads the slot. It stops counting as the leader as soon as another
/// node takes over.
pub fn is_slot_leader(h: &History, slot: u16, node: u8, at: u64) -> bool {
    let last = h
        .leader_changes_of(slot)
        .rfind(|(changed_at, changed_node, on)| *changed_at <= at && (*on || *changed_node == node));
    !h.is_cluster() || last.is_some_and(|(_, changed_node, on)| on && changed_node == node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::ConnInfo;
    use crate::oracle::synthetic::{add_call, history};
    use wukong_api::api::SetToken;
    use wukong_api::api::{ApiRequest, ApiResponse};

    #[test]
    fn login_refused_across_election_counts_only_if_token_was_valid() {
        let is_counted = |token: &'static str| {
            let mut h = History { token_auth: true, ..history(&[(10, Event::Connack { conn: 2, reason: 2 })]) };
            h.conns.push(ConnInfo { token: Some(token.into()), opened: 5 * SEC, ..h.conns[0].clone() });
            for (at, token) in [(1, "old"), (7, "new")] {
                let (uid, token) = ("a".into(), token.into());
                let request = ApiRequest::SetToken(SetToken { uid, token, device_flag: 0, device_level: 0 });
                add_call(&mut h, at, at + 1, request, ApiResponse::Done);
            }
            let slot = h.slot("a");
            h.leader_changes.extend([(0, slot, 0, true), (6 * SEC, slot, 0, true)]);
            presences(&h).values().flatten().any(|p| p.conn == 2)
        };
        assert_eq!([is_counted("old"), is_counted("never")], [true, false]);
    }
}
