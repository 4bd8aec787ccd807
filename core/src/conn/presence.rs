//! The owner's side of *presence*: keeping each slot leader informed about the connections of the slot's users
//! (semantics 3.8). The owner is the shard that holds the socket. The slot leader, also called the *user authority*,
//! keeps these connections in its in-memory *registry* (`user/slot_presence.rs`).
//!
//! When a slot gets a new leader, the owner sends that leader the *sessions* (logged-in connections) of the slot's
//! users. This is a *presence resync*, and logins of these users wait until it completes. If a slot has no known leader
//! for too long, its sessions are closed, so that their clients reconnect to another node and fetch the messages that
//! they missed.

use super::limits;
use super::{ConnRun, ConnState, ConnTimer, Conns};
use crate::config::TokenSource;
use crate::ctx::{Ctx, TimerState};
use crate::error::CloseReason;
use crate::ids::{ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::map::{BTreeMap, BTreeSet};
use crate::route::Route;
use crate::router::Router;
use crate::shard_msg::{
    ConnectEvent, ConnectVerdict, CredentialResync, CredentialUpdate, Notification, PresenceResync, ResyncEntry,
    SessionCredential, Work, WorkClass,
};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;

/// The connections of this shard whose users belong to one slot.
#[derive(Clone, Debug, Default)]
struct SlotConns {
    /// The leader to which the last resync was sent. CONNECTs and close notifications go to this leader, even if the
    /// routing table has changed, so that they cannot overtake the resync.
    resync_target: Route,
    /// The first session of the next page of the resync. `None` once the last page is sent.
    resync_next: Option<ConnId>,
    /// `true` once `resync_target` has acknowledged the resync. Until then, logins are not forwarded.
    resync_acked: bool,
    /// When the sessions are closed if the slot still has no leader. `None` if no such timeout is running.
    close_at: Option<Instant>,
    /// The logged-in connections.
    sessions: BTreeSet<ConnId>,
    /// The credential of each JWT or anonymous connection, and the time at which the connection expires.
    credentials: BTreeMap<ConnId, (SessionCredential, Instant)>,
    /// The CONNECTs that the slot leader has not accepted or refused yet. The flag is `true` if the CONNECT has been
    /// sent to a leader at least once.
    pending_logins: BTreeMap<ConnId, (Box<ConnectEvent>, bool)>,
}

/// The state of a connection in the registry, as far as its owner knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Registration {
    /// The slot's current leader has registered the connection.
    Confirmed,
    /// The slot's leader has not acknowledged a resync yet, so the connection may have missed a kick.
    Unconfirmed,
    /// The connection was kicked or closed.
    Ended,
}

/// The owner's presence state for all slots.
#[derive(Clone, Debug)]
pub(super) struct OwnerPresence {
    /// Indexed by slot.
    by_slot: Vec<SlotConns>,
    /// When this node lost its quorum. This means that the node is isolated (`Ctx::is_isolated`), or that no slot has
    /// a known leader. `None` while the node has a quorum.
    no_quorum_since: Option<Instant>,
    /// `true` if the quorum has been lost for at least `PARTITION_TIMEOUT`.
    partitioned: bool,
    timer: TimerState,
}

/// Returns `false` if the server accepts any token. A kicked client can then log in again, so nothing has to wait for
/// the confirmation of its session.
fn has_revocable_tokens(ctx: &Router) -> bool {
    ctx.config.jwt_login || ctx.config.token_source() != TokenSource::Unchecked
}

impl OwnerPresence {
    pub fn new(ctx: &Ctx) -> Self {
        Self {
            by_slot: alloc::vec![SlotConns::default(); usize::from(ctx.config.slots)],
            no_quorum_since: None,
            partitioned: false,
            timer: TimerState::default(),
        }
    }

    /// Returns the connections of the slot that `uid` belongs to.
    fn for_user(&mut self, ctx: &Router, uid: &str) -> &mut SlotConns {
        &mut self.by_slot[usize::from(ctx.leader_for_key(uid).slot.0)]
    }

    pub fn registration(&self, ctx: &Router, slot: SlotId, id: ConnId) -> Registration {
        let slot_conns = &self.by_slot[usize::from(slot.0)];
        if !has_revocable_tokens(ctx) && ctx.routes().get(slot).leader == ShardAddr::NONE {
            Registration::Unconfirmed
        } else if !has_revocable_tokens(ctx) {
            Registration::Confirmed
        } else if !slot_conns.sessions.contains(&id) {
            Registration::Ended
        } else if slot_conns.resync_acked && slot_conns.resync_target == ctx.routes().get(slot) {
            Registration::Confirmed
        } else {
            Registration::Unconfirmed
        }
    }

    /// Returns `true` if a logout or ban may have returned although its kick has not reached the connection. Such a
    /// call waits only until the lease of an unreachable owner has expired. Starts a lease renewal if one is due.
    ///
    /// Content that does not pass through the user authority must wait while this is the case.
    pub fn may_have_missed_kick(&self, ctx: &mut Router, slot: SlotId, id: ConnId) -> bool {
        let slot_conns = &self.by_slot[usize::from(slot.0)];
        let route = ctx.routes().get(slot);
        let is_only_node = ctx.members.admitted().iter().all(|store| *store == ctx.replica());
        let is_resynced = slot_conns.resync_acked && slot_conns.resync_target == route;
        let is_informed = is_only_node || !has_revocable_tokens(ctx) || (is_resynced && ctx.check_lease(route.leader));
        !is_informed && slot_conns.sessions.contains(&id)
    }

    /// Returns `true` if the connection belongs to a visitor who has logged in without a token.
    pub fn is_anonymous(&mut self, ctx: &Router, uid: &str, id: ConnId) -> bool {
        matches!(self.for_user(ctx, uid).credentials.get(&id), Some((SessionCredential::Anonymous, _)))
    }

    /// Returns the time at which the connection's credential expires, or `Instant::NEVER`.
    pub fn expires_at(&mut self, ctx: &Router, uid: &str, id: ConnId) -> Instant {
        self.for_user(ctx, uid).credentials.get(&id).map_or(Instant::NEVER, |(_, expires_at)| *expires_at)
    }

    pub fn has_quorum(&self) -> bool {
        self.no_quorum_since.is_none()
    }

    pub fn pending_login_count(&self) -> usize {
        self.by_slot.iter().map(|slot_conns| slot_conns.pending_logins.len()).sum()
    }
}

impl Conns {
    /// Returns `true` if the node has been without a quorum for so long that it closes all sessions and rejects logins.
    #[must_use]
    pub const fn is_partitioned(&self) -> bool {
        self.presence.partitioned
    }

    /// Returns the number of logged-in connections.
    #[must_use]
    pub fn session_count(&self) -> usize {
        self.presence.by_slot.iter().map(|slot_conns| slot_conns.sessions.len()).sum()
    }

    /// Forwards a CONNECT to the user authority. The CONNECT waits until the slot's resync has completed.
    pub(super) fn start_login(&mut self, ctx: &mut Router, event: Box<ConnectEvent>) {
        let id = event.conn.id;
        // A client that reconnects by itself may find a healthy node.
        if self.presence.partitioned && !self.needs_conn_ack(id) {
            return self.close(ctx, id, CloseReason::ConnectUnavailable);
        }
        let slot_conns = self.presence.for_user(ctx, &event.uid);
        slot_conns.pending_logins.insert(id, (event.clone(), slot_conns.resync_acked));
        if slot_conns.resync_acked {
            let leader = slot_conns.resync_target.leader;
            self.forward_login(ctx, leader, event);
        }
    }

    /// Returns the user authority of the connection, or `None` if it has not acknowledged a resync.
    pub(super) fn synced_leader(&mut self, ctx: &Router, id: ConnId) -> Option<ShardAddr> {
        let slot_conns = self.presence.for_user(ctx, &self.map.get(&id)?.uid);
        slot_conns.resync_acked.then_some(slot_conns.resync_target.leader)
    }

    /// Repeats an undecided login if its retry is due by `due_by`. During a resync, [`Self::on_registered`] repeats it
    /// instead.
    pub(super) fn retry_login(&mut self, ctx: &mut Router, id: ConnId, due_by: Instant) {
        let Some(conn) = self.map.get_mut(&id) else { return };
        if conn.handshake.as_mut().and_then(|h| h.retry_at.take_if(|at| *at <= due_by)).is_none() {
            return;
        }
        let event = self.presence.for_user(ctx, &conn.uid).pending_logins.get(&id).map(|(event, _)| event.clone());
        if let Some((event, leader)) = event.zip(self.synced_leader(ctx, id)) {
            ctx.counters.conn.connects_retried += 1;
            self.forward_login(ctx, leader, event);
        }
    }

    /// Sends a CONNECT to the user authority `to`. If flow control does not allow that now, the login is undecided, and
    /// is repeated when it gets credit or its retry is due.
    fn forward_login(&mut self, ctx: &mut Router, to: ShardAddr, event: Box<ConnectEvent>) {
        let id = event.conn.id;
        if let Some(handshake) = self.map.get_mut(&id).and_then(|conn| conn.handshake.as_mut()) {
            handshake.retry_at = None;
        }
        if !ctx.has_credit(to, WorkClass::Admit) {
            self.schedule_login_retry(ctx, id);
            return ctx.wait_for_credit(to, WorkClass::Admit, ConnRun::Login(id));
        }
        ctx.counters.conn.connects_forwarded += u64::from(!ctx.is_local(to));
        ctx.send_work(to, Work::Connect(event));
    }

    /// Updates the presence state for the user authority's verdict on a login. Returns `false` if the caller must
    /// ignore the verdict.
    ///
    /// An acceptance from a previous leader is ignored. The login was still pending during the resync, so the resync
    /// did not include this connection. The current leader must therefore accept the CONNECT itself.
    pub(super) fn apply_verdict(&mut self, ctx: &mut Router, id: ConnId, verdict: ConnectVerdict) -> bool {
        let Some(conn) = self.map.get_mut(&id) else { return false };
        let slot_conns = self.presence.for_user(ctx, &conn.uid);
        if !slot_conns.pending_logins.contains_key(&id) {
            return false;
        }
        match verdict {
            ConnectVerdict::Accepted { login_seq, applied_index, .. }
                if slot_conns.resync_acked && login_seq.epoch == slot_conns.resync_target.epoch =>
            {
                slot_conns.pending_logins.remove(&id);
                slot_conns.sessions.insert(id);
                conn.login_seq = login_seq;
                conn.applied_index = applied_index;
            }
            ConnectVerdict::Accepted { .. } => return false,
            // The CONNECT may already have been resent to the next leader, so unregister the connection there.
            ConnectVerdict::Refused(_) | ConnectVerdict::Unavailable => self.unregister(ctx, id),
        }
        true
    }

    /// Handles the credential of a login or of a renewal from the user authority `from`.
    pub fn on_credential(&mut self, ctx: &mut Router, from: ShardAddr, update: &CredentialUpdate) {
        let is_applied = self.set_credential(ctx, update);
        if let Some(call) = update.call {
            ctx.notify(from, Notification::CredentialAck { call, is_applied });
        }
    }

    /// Returns `false` if the session has ended, or if `update` comes from a previous leader.
    fn set_credential(&mut self, ctx: &mut Router, update: &CredentialUpdate) -> bool {
        let id = update.conn;
        let Some(conn) = self.map.get_mut(&id) else { return false };
        let slot_conns = self.presence.for_user(ctx, &conn.uid);
        let is_current = slot_conns.resync_acked && slot_conns.resync_target.epoch == update.epoch;
        let is_logged_in = slot_conns.sessions.contains(&id);
        if !(is_current && (is_logged_in || slot_conns.pending_logins.contains_key(&id))) {
            return false;
        }
        let expires_at = update.lifetime.map_or(Instant::NEVER, |lifetime| ctx.now.mono + lifetime);
        slot_conns.credentials.insert(id, (update.credential, expires_at));
        if is_logged_in {
            conn.deadline = expires_at;
            self.arm_if_earlier(ctx, id, expires_at);
        }
        true
    }

    /// Returns `true` if a *kick* (a request to end the connection's session) must be ignored. That is the case if the
    /// sender `from` is a previous leader, and the current leader has since accepted the connection's login. A kick
    /// from this shard itself is never ignored.
    #[must_use]
    pub fn is_stale_kick(&self, ctx: &Router, from: ShardAddr, conn: ConnRef) -> bool {
        let slot_conns = self
            .map
            .get(&conn.id)
            .and_then(|c| self.presence.by_slot.get(usize::from(ctx.leader_for_key(&c.uid).slot.0)));
        slot_conns
            .filter(|slot_conns| slot_conns.resync_acked && from != slot_conns.resync_target.leader && from != ctx.me())
            .is_some_and(|slot_conns| {
                slot_conns.sessions.contains(&conn.id)
                    && self.map.get(&conn.id).is_some_and(|c| c.login_seq.epoch == slot_conns.resync_target.epoch)
            })
    }

    /// Tells the user authority to remove the connection, and excludes it from future resyncs.
    pub(super) fn unregister(&mut self, ctx: &mut Router, id: ConnId) {
        let Some(uid) = self.map.get(&id).map(|conn| conn.uid.clone()) else { return };
        let slot_conns = self.presence.for_user(ctx, &uid);
        slot_conns.credentials.remove(&id);
        if slot_conns.sessions.remove(&id) || slot_conns.pending_logins.remove(&id).is_some() {
            ctx.notify(slot_conns.resync_target.leader, Notification::ConnClosed { conn: ctx.local_address(id), uid });
        }
    }

    /// Sends a resync to each new slot leader. Called after the routing table, the links or the members have changed.
    ///
    /// Starts the partition timeout for each slot that has no leader, and for the whole node if it has lost its quorum.
    pub fn resync_presence(&mut self, ctx: &mut Router) {
        let now = ctx.now.mono;
        for slot in (0..ctx.config.slots).map(SlotId) {
            let route = ctx.routes().get(slot);
            let slot_conns = &mut self.presence.by_slot[usize::from(slot.0)];
            if slot_conns.resync_target == route {
                continue;
            }
            slot_conns.resync_target = route;
            slot_conns.resync_next = None;
            slot_conns.resync_acked = false;
            if route.leader == ShardAddr::NONE {
                slot_conns.close_at.get_or_insert(now + limits::PARTITION_TIMEOUT);
            } else {
                slot_conns.close_at = None;
                ctx.counters.conn.presence_resyncs += 1;
                self.send_resync_page(ctx, slot, ConnId(0));
            }
        }
        let has_quorum = !ctx.is_isolated(|node| ctx.linked_process(node).is_some());
        if has_quorum
            && self.presence.by_slot.iter().any(|slot_conns| slot_conns.resync_target.leader != ShardAddr::NONE)
        {
            self.presence.no_quorum_since = None;
            self.presence.partitioned = false;
        } else {
            self.presence.no_quorum_since.get_or_insert(now);
        }
        self.close_partitioned(ctx);
    }

    /// Sends one page of the slot's sessions to its leader, starting at the connection `first`. The page may be empty.
    ///
    /// No session is added between two pages, because logins wait for the end of the resync. A session that closes is
    /// either left out, or is removed by the close notification that follows its page.
    fn send_resync_page(&mut self, ctx: &mut Router, slot: SlotId, first: ConnId) {
        let slot_conns = &mut self.presence.by_slot[usize::from(slot.0)];
        let mut conns = Vec::new();
        let mut bytes = 0;
        let mut next = None;
        for id in slot_conns.sessions.range(first..) {
            if conns.len() >= ctx.config.page_sizes.presence as usize || bytes >= limits::PRESENCE_RESYNC_PAGE_BYTES {
                next = Some(*id);
                break;
            }
            let Some(conn) = self.map.get(id) else { continue };
            bytes += conn.uid.len() + conn.device_id.len();
            conns.push(ResyncEntry {
                conn: *id,
                uid: conn.uid.clone(),
                device_id: conn.device_id.clone(),
                device_flag: conn.device_flag,
                level: conn.level,
                login_seq: conn.login_seq,
                applied_index: conn.applied_index,
            });
        }
        slot_conns.resync_next = next;
        let Route { epoch, leader } = slot_conns.resync_target;
        let credential = |entry: &ResyncEntry| Some((entry.conn, slot_conns.credentials.get(&entry.conn)?.0));
        let credentials: Vec<_> = conns.iter().filter_map(credential).collect();
        if !credentials.is_empty() {
            let resync = CredentialResync { slot, epoch, conns: credentials };
            ctx.notify(leader, Notification::CredentialResync(Box::new(resync)));
        }
        ctx.notify(leader, Notification::PresenceResync(PresenceResync { slot, epoch, conns, last: next.is_none() }));
    }

    /// Sends the next page of a resync after the leader has received the previous one.
    pub fn on_presence_page_ack(&mut self, ctx: &mut Router, slot: SlotId, epoch: Epoch) {
        let slot_conns = self.presence.by_slot.get(usize::from(slot.0));
        if let Some(next) = slot_conns.filter(|conns| conns.resync_target.epoch == epoch).and_then(|c| c.resync_next) {
            self.send_resync_page(ctx, slot, next);
        }
    }

    /// Handles a leader's acknowledgment of a resync, and forwards the pending logins to that leader.
    ///
    /// `missed` lists connections that were absent from the registry of this leader or an earlier one, so they may have
    /// missed messages. These connections are closed, so that their clients reconnect and fetch those messages.
    pub fn on_registered(&mut self, ctx: &mut Router, slot: SlotId, epoch: Epoch, missed: Vec<ConnId>) {
        let is_current = |slot_conns: &&mut SlotConns| {
            slot_conns.resync_target.epoch == epoch && slot_conns.resync_target.leader != ShardAddr::NONE
        };
        let Some(slot_conns) = self.presence.by_slot.get_mut(usize::from(slot.0)).filter(is_current) else { return };
        slot_conns.resync_acked = true;
        let leader = slot_conns.resync_target.leader;
        let mut logins = Vec::new();
        for (event, sent) in slot_conns.pending_logins.values_mut() {
            ctx.counters.conn.connects_retried += u64::from(core::mem::replace(sent, true));
            slot_conns.credentials.remove(&event.conn.id);
            logins.push(event.clone());
        }
        for id in missed {
            ctx.counters.conn.connections_missed_by_registry += 1;
            self.close(ctx, id, CloseReason::Partitioned);
        }
        logins.into_iter().for_each(|event| self.forward_login(ctx, leader, event));
        // SENDs that wait for this acknowledgment are among the lease waiters.
        ctx.wake_lease_waiters();
    }

    /// Closes the sessions of each slot that has had no leader for `PARTITION_TIMEOUT`. If the node has had no quorum
    /// for that long, closes all sessions and pending logins. Sessions are closed gradually, so that their clients do
    /// not all reconnect at once.
    pub fn close_partitioned(&mut self, ctx: &mut Router) {
        let now = ctx.now.mono;
        let presence = &mut self.presence;
        let partition_deadline =
            presence.no_quorum_since.map_or(Instant::NEVER, |since| since + limits::PARTITION_TIMEOUT);
        presence.partitioned = partition_deadline <= now;
        let mut next = if presence.partitioned { Instant::NEVER } else { partition_deadline };
        let mut sessions = Vec::new();
        let mut logins = Vec::<ConnId>::new();
        for slot_conns in &mut presence.by_slot {
            if slot_conns.close_at.take_if(|at| *at <= now).is_some() || presence.partitioned {
                sessions.extend(slot_conns.sessions.iter());
            }
            if presence.partitioned {
                logins.extend(slot_conns.pending_logins.keys());
            }
            next = next.min(slot_conns.close_at.unwrap_or(Instant::NEVER));
        }
        ctx.arm(ConnTimer::Partition, &mut presence.timer, next);
        logins.retain(|id| !self.needs_conn_ack(*id));
        logins.into_iter().for_each(|id| self.close(ctx, id, CloseReason::ConnectUnavailable));
        ctx.counters.conn.connections_partitioned += sessions.len() as u64;
        let interval = limits::PARTITION_CLOSE_JITTER / sessions.len().max(1) as u32;
        for (n, id) in (0..).zip(sessions) {
            self.on_kick(ctx, ctx.local_address(id), None, interval * n, CloseReason::Partitioned);
        }
        if self.presence.partitioned {
            self.close_draining_by(ctx, now + limits::PARTITION_CLOSE_JITTER);
        }
    }

    /// Closes the kicked connections at `deadline` or earlier. They are no longer among the sessions, and their own
    /// delay may be longer.
    fn close_draining_by(&mut self, ctx: &mut Router, deadline: Instant) {
        // The timers are sorted, so the order of the map does not affect an output.
        for (id, conn) in &mut self.map {
            if matches!(conn.state, ConnState::Draining(_)) && deadline < conn.deadline {
                conn.deadline = deadline;
                ctx.arm_by(ConnTimer::Deadline(*id), &mut conn.timer, deadline);
            }
        }
    }
}
