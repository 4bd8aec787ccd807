//! The slot leader's side of presence (semantics 3.8). The other side is the *owner*, the shard that holds a
//! connection's socket. The owner's side is implemented in `conn/presence.rs`.
//!
//! A slot's *registry* lists the connections of the slot's users, and exists only in the leader's memory. A new leader
//! rebuilds the registry by a *presence resync*, in which every owner sends a list of its connections.
//!
//! An owner that loses its link to the leader cannot tell whether the leader has failed or is continuing without that
//! owner. A leader therefore commits [`PresenceWatermarks`] to the slot before it continues without an owner. Logins
//! are numbered, and the owner's watermark becomes the number of the next login. When the owner resyncs later, with the
//! same leader or a new one, its connections that logged in before the watermark are closed. They may have missed a
//! push or a kick.
//!
//! A slot is *synced* when its registry is rebuilt and no watermark update is pending.

use super::limits;
use super::presence::PresenceEntry;
use super::register::Kick;
use super::revocations::{ResyncedLogin, RevocationChecks};
use super::safety::PresenceMonitor;
use super::{UserRun, UserTimer, Users};
use crate::ctx::Ctx;
use crate::ids::{ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::instrument::SimOnly;
use crate::map::{BTreeMap, BTreeSet};
use crate::router::Router;
use crate::shard_msg::{CredentialResync, Notification, PresenceResync, ResyncEntry, SessionCredential};
use crate::slot::limits::LEASE_EXPIRY;
use crate::slot::{SlotWaiter, Slots};
use crate::store::presence::{LoginSeq, PresenceWatermarks};
use crate::tables::singletons::UpdatePresenceWatermarks;
use crate::tables::users::logouts::RecordLogout;
use crate::tables::{Command, Outcome};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::Text;

/// A resync from one owner that this leader has not acknowledged yet. The owner sends its connections in one or more
/// pages.
#[derive(Clone, Debug, Default)]
struct PendingResync {
    conns: BTreeMap<ConnId, ResyncEntry>,
    credentials: BTreeMap<ConnId, SessionCredential>,
    /// `true` once the last page has arrived.
    complete: bool,
}

/// An API call or a login that waits for the kicks of a user.
#[derive(Clone, Debug)]
struct KickWaiter {
    uid: Text,
    waiter: SlotWaiter,
    /// Whether it also waits for the leases of unreachable owners, under which a connection can send and follow rooms.
    awaits_leases: bool,
}

/// The presence state of one slot that this shard leads. It lasts for one leader epoch.
#[derive(Clone, Debug, Default)]
pub(super) struct SlotPresence {
    /// The sequence number for the next login. Its epoch is the current leader epoch.
    next_login_seq: LoginSeq,
    /// An applied index of the slot that covers all applied revocations.
    pub applied_index: u64,
    /// The time until which a new leader waits for all owners to resync before it proposes the first watermarks. Each
    /// page that announces another page extends it. `None` once that wait is over.
    resync_deadline: Option<Instant>,
    resyncs: BTreeMap<ShardAddr, PendingResync>,
    /// The owners that have resynced and are still connected. The next watermark update leaves their watermarks
    /// unchanged, so their connections stay valid.
    live_owners: BTreeSet<ShardAddr>,
    /// The committed watermarks. `None` until the registry has been rebuilt.
    watermarks: Option<PresenceWatermarks>,
    /// When to propose a watermark update. `None` if no update is needed.
    propose_at: Option<Instant>,
    /// `true` while a watermark proposal is in flight.
    proposing: bool,
    /// The checks of the resynced connections for missed kicks.
    pub checks: RevocationChecks,
    /// The logouts that are not applied yet, with their uids, because a command names its user only by a hash.
    pub proposed_logouts: VecDeque<(RecordLogout, Text)>,
    /// API calls and logins that have kicked a user and wait until the kick can no longer be lost.
    kick_waiters: Vec<KickWaiter>,
    /// Former `kick_waiters` that wait until these times, at which the leases of unreachable owners have expired.
    lease_waiters: Vec<(Instant, SlotWaiter)>,
    monitor: SimOnly<PresenceMonitor>,
}

impl SlotPresence {
    pub const fn epoch(&self) -> Epoch {
        self.next_login_seq.epoch
    }

    const fn is_synced(&self) -> bool {
        self.watermarks.is_some() && self.propose_at.is_none() && !self.proposing
    }

    pub fn in_flight(&self) -> usize {
        let waiters = self.kick_waiters.len() + self.lease_waiters.len();
        usize::from(!self.is_synced()) + self.resyncs.len() + self.checks.pending.len() + waiters
    }

    /// Proposes a watermark update if `propose_at` has been reached. A new leader first waits until all owners have
    /// resynced or `resync_deadline` has passed. Returns the time at which to call this function again.
    fn propose_watermarks_if_due(&mut self, ctx: &mut Router, slots: &mut Slots, slot: SlotId) -> Instant {
        let now = ctx.now.mono;
        if let Some(deadline) = self.resync_deadline {
            let complete: BTreeSet<_> =
                self.resyncs.iter().filter(|(_, resync)| resync.complete).map(|(owner, _)| *owner).collect();
            if now < deadline && !ctx.all_shards().iter().all(|shard| complete.contains(shard)) {
                return deadline;
            }
            ctx.counters.user.presence_resyncs_timed_out += u64::from(now >= deadline);
            self.live_owners = complete;
            self.resync_deadline = None;
            self.propose_at = Some(now);
        }
        if self.proposing || slots.authority_epoch(slot).is_none() {
            return Instant::NEVER;
        }
        if self.propose_at.is_some_and(|due| due <= now) {
            let command = Command::Presence(UpdatePresenceWatermarks {
                owners: self.live_owners.iter().copied().collect(),
                next: self.next_login_seq,
            });
            let waiter = SlotWaiter::PresenceWatermarks { slot, epoch: self.next_login_seq.epoch };
            self.proposing = if slots.has_stopped(slot) {
                // A stopped slot commits nothing, but its users must still get their pushes. It needs no watermarks,
                // because only a sole voter keeps a stopped slot, and such a node has no remote owners.
                slots.outcomes.push_back((waiter, Outcome::PresenceWatermarks(Box::default())));
                true
            } else {
                slots.propose(ctx, slot, command, waiter)
            };
            self.propose_at = (!self.proposing).then_some(now + limits::PRESENCE_WATERMARKS_BACKOFF);
        }
        self.propose_at.unwrap_or(Instant::NEVER)
    }
}

impl Users {
    /// Returns `true` if pushes can rely on the slot's registry: every connection that is missing from it is guaranteed
    /// to be closed.
    #[must_use]
    pub fn is_synced(&self, slot: SlotId) -> bool {
        self.presence_by_slot.get(&slot).is_some_and(SlotPresence::is_synced)
    }

    /// Returns `true` if the slot has been synced at least once under the current leadership, so its registry shows
    /// which users are online.
    #[must_use]
    pub fn is_rebuilt(&self, slot: SlotId) -> bool {
        self.presence_by_slot.get(&slot).is_some_and(|presence| presence.watermarks.is_some())
    }

    /// Returns `true` if `owner` has completed its resync for the slot and may forward logins.
    pub(super) fn is_owner_synced(&self, slot: SlotId, owner: ShardAddr) -> bool {
        self.presence_by_slot
            .get(&slot)
            .is_some_and(|presence| presence.watermarks.is_some() && presence.live_owners.contains(&owner))
    }

    /// Allocates the next login sequence number of a slot. Also returns the applied index for that login. Both have
    /// their default values if this shard does not lead the slot.
    pub(super) fn next_login_seq(&mut self, slot: SlotId) -> (LoginSeq, u64) {
        let Some(presence) = self.presence_by_slot.get_mut(&slot) else { return Default::default() };
        let login_seq = presence.next_login_seq;
        presence.next_login_seq.count += 1;
        (login_seq, presence.applied_index)
    }

    /// Starts rebuilding the registry of a slot that this shard now leads. Owners send their resyncs as soon as they
    /// learn of the new leader.
    pub fn on_leadership_won(&mut self, ctx: &mut Ctx, slots: &Slots, slot: SlotId) {
        if let Some(epoch) = slots.authority_epoch(slot) {
            let resync_deadline = Some(ctx.now.mono + limits::PRESENCE_RESYNC_TIMEOUT);
            self.presence_by_slot.insert(
                slot,
                SlotPresence {
                    next_login_seq: LoginSeq { epoch, count: 0 },
                    applied_index: slots.applied_index(slot),
                    resync_deadline,
                    ..SlotPresence::default()
                },
            );
            ctx.run_queue.push_back(UserRun::SlotPresence);
        }
    }

    /// Drops the registry of a slot that this shard no longer leads. The connections stay open and are not notified,
    /// because their owners resync with the next leader.
    pub fn on_leadership_lost(&mut self, ctx: &Router, slots: &mut Slots, slot: SlotId) {
        let Some(presence) = self.presence_by_slot.remove(&slot) else { return };
        slots.outcomes.extend(presence.kick_waiters.into_iter().map(|kick| (kick.waiter, Outcome::Unknown)));
        slots.outcomes.extend(presence.lease_waiters.into_iter().map(|(_, waiter)| (waiter, Outcome::Unknown)));
        self.abandon_logins_if(|event| ctx.leader_for_key(&event.uid).slot == slot);
        for index in self.by_slot[usize::from(slot.0)].clone() {
            let conns = &mut self.slab[index as usize].conns;
            self.online_count -= usize::from(!conns.is_empty());
            conns.clear();
            self.remove_if_unused(index);
        }
    }

    /// Handles the loss of the link to the process that contains the shard `process`. Removes the connections of that
    /// process from the registry. Each slot that loses a connection becomes unsynced until new watermarks are
    /// committed.
    pub fn on_link_down(&mut self, ctx: &mut Router, process: ShardAddr) {
        let now = ctx.now.mono;
        self.lost_leases_expire_at = now + LEASE_EXPIRY;
        self.abandon_logins_if(|event| event.conn.shard.is_same_process(process));
        for presence in self.presence_by_slot.values_mut() {
            if let Some(monitor) = presence.monitor.get_or_create(&ctx.instruments) {
                let dropped = presence.resyncs.iter().filter(|(owner, _)| owner.is_same_process(process));
                for (owner, _) in
                    dropped.filter(|(owner, resync)| !resync.conns.is_empty() && presence.live_owners.contains(*owner))
                {
                    monitor.on_dropped(*owner, presence.next_login_seq);
                }
            }
            let has_pending_resync =
                |owner: &ShardAddr| owner.is_same_process(process) && presence.resyncs.contains_key(owner);
            // The loop below does not see the connections in a pending resync, because they are not registered yet. If
            // their owner is in `live_owners`, the current watermarks still treat these connections as valid, so the
            // watermarks must be updated.
            if presence.live_owners.iter().any(has_pending_resync) {
                presence.propose_at = Some(now);
            }
            presence.live_owners.retain(|owner| !owner.is_same_process(process));
            presence.resyncs.retain(|owner, _| !owner.is_same_process(process));
        }
        let all_conns = self.slab.iter().flat_map(|(index, user)| user.conns.iter().map(move |p| (index, p.conn)));
        for (index, conn) in all_conns.filter(|(_, conn)| conn.shard.is_same_process(process)).collect::<Vec<_>>() {
            if let Some(presence) = self.presence_by_slot.get_mut(&ctx.leader_for_key(&self.slab[index].uid).slot) {
                if let Some(monitor) = presence.monitor.get_mut() {
                    monitor.on_dropped(conn.shard, presence.next_login_seq);
                }
                presence.propose_at = Some(now);
            }
            self.unregister(ctx, index as u32, conn);
            self.remove_if_unused(index as u32);
        }
        ctx.run_queue.push_back(UserRun::SlotPresence);
    }

    /// Handles one page of an owner's resync. Ignores a page for another epoch, because the owner resyncs again when it
    /// learns of the leader change.
    pub fn on_presence_resync(&mut self, ctx: &mut Router, owner: ShardAddr, page: PresenceResync) {
        let PresenceResync { slot, epoch, conns, last } = page;
        let Some(presence) =
            self.presence_by_slot.get_mut(&slot).filter(|presence| presence.next_login_seq.epoch == epoch)
        else {
            return;
        };
        let resync = presence.resyncs.entry(owner).or_default();
        let capacity = limits::CONNS_MAX - resync.conns.len();
        resync.conns.extend(conns.into_iter().take(capacity).map(|entry| (entry.conn, entry)));
        resync.complete = last;
        if !last {
            if let Some(deadline) = &mut presence.resync_deadline {
                *deadline = ctx.now.mono + limits::PRESENCE_RESYNC_TIMEOUT;
            }
            ctx.notify(owner, Notification::PresencePageAck { slot, epoch });
        } else if presence.is_synced() {
            self.complete_resyncs(ctx, slot);
        } else {
            ctx.run_queue.push_back(UserRun::SlotPresence);
        }
    }

    /// Stores the credentials for the next page of an owner's resync.
    pub fn on_credential_resync(&mut self, owner: ShardAddr, page: CredentialResync) {
        if let Some(presence) = self.presence_by_slot.get_mut(&page.slot)
            && presence.next_login_seq.epoch == page.epoch
        {
            let credentials = &mut presence.resyncs.entry(owner).or_default().credentials;
            let capacity = limits::CONNS_MAX - credentials.len();
            credentials.extend(page.conns.into_iter().take(capacity));
        }
    }

    /// Removes a closed connection from its owner's pending resync, if there is one.
    pub(super) fn remove_from_resync(&mut self, slot: SlotId, conn: ConnRef) {
        if let Some(resync) =
            self.presence_by_slot.get_mut(&slot).and_then(|presence| presence.resyncs.get_mut(&conn.shard))
        {
            resync.conns.remove(&conn.id);
        }
    }

    /// Starts the watermark updates and checks that are due, and completes the API calls whose kicks are confirmed.
    pub fn run_slot_presence(&mut self, ctx: &mut Router, slots: &mut Slots) {
        let now = ctx.now.mono;
        let mut next = Instant::NEVER;
        let has_unacked_kick =
            |uid: &Text| self.by_uid.get(uid).is_some_and(|i| self.slab[*i as usize].conns.iter().any(|p| p.kicked));
        for (slot, presence) in &mut self.presence_by_slot {
            next = next.min(presence.propose_watermarks_if_due(ctx, slots, *slot));
            next = next.min(presence.checks.load_if_due(ctx, *slot, presence.next_login_seq.epoch));
            if presence.is_synced() {
                if let (Some(monitor), Some(watermarks)) = (presence.monitor.get_mut(), &presence.watermarks) {
                    monitor.on_synced(watermarks);
                }
                let is_checked = |uid: &Text| !presence.checks.is_pending(uid);
                let is_kicked = |kick: &mut KickWaiter| is_checked(&kick.uid) && !has_unacked_kick(&kick.uid);
                for KickWaiter { waiter, awaits_leases, .. } in presence.kick_waiters.extract_if(.., is_kicked) {
                    let leases_expire_at = slots.former_leases_expire_at(*slot).max(self.lost_leases_expire_at);
                    presence.lease_waiters.push((if awaits_leases { leases_expire_at } else { now }, waiter));
                }
            }
            let done = presence.lease_waiters.extract_if(.., |(at, _)| *at <= now);
            slots.outcomes.extend(done.map(|(_, waiter)| (waiter, Outcome::Done)));
            next = presence.lease_waiters.iter().map(|(at, _)| *at).fold(next, Instant::min);
        }
        ctx.arm(UserTimer::SlotPresence, &mut self.timer, next);
    }

    /// Handles the outcome of a watermark proposal made in `epoch`. Returns `true` if the slot is now synced.
    pub fn on_watermarks_outcome(&mut self, ctx: &mut Router, slot: SlotId, epoch: Epoch, outcome: Outcome) -> bool {
        let Some(presence) =
            self.presence_by_slot.get_mut(&slot).filter(|presence| presence.next_login_seq.epoch == epoch)
        else {
            return false;
        };
        presence.proposing = false;
        ctx.run_queue.push_back(UserRun::SlotPresence);
        // Propose again if the proposal failed, or if another update became necessary while it was in flight.
        let (Outcome::PresenceWatermarks(watermarks), None) = (outcome, presence.propose_at) else {
            presence.propose_at.get_or_insert(ctx.now.mono + limits::PRESENCE_WATERMARKS_BACKOFF);
            return false;
        };
        ctx.counters.user.registries_rebuilt += u64::from(presence.watermarks.replace(*watermarks).is_none());
        self.complete_resyncs(ctx, slot);
        true
    }

    /// Acknowledges all fully received resyncs. Registers the connections that cannot have missed a push or a kick, in
    /// login order. Tells the owners to close the other connections.
    fn complete_resyncs(&mut self, ctx: &mut Router, slot: SlotId) {
        let Some(SlotPresence { next_login_seq, resyncs, live_owners, checks, watermarks: Some(watermarks), .. }) =
            self.presence_by_slot.get_mut(&slot)
        else {
            return;
        };
        let mut entries = Vec::new();
        for (owner, resync) in core::mem::take(resyncs) {
            if !resync.complete {
                resyncs.insert(owner, resync);
                continue;
            }
            let watermark = watermarks.watermark(owner);
            let missed =
                resync.conns.values().filter(|entry| entry.login_seq < watermark).map(|entry| entry.conn).collect();
            for entry in resync.conns.into_values().filter(|entry| entry.login_seq >= watermark) {
                let credential = resync.credentials.get(&entry.conn).copied().map(Box::new);
                let login =
                    ResyncedLogin { applied_index: entry.applied_index, credential: credential.as_deref().copied() };
                checks.pending.insert((entry.uid.clone(), ConnRef { shard: owner, id: entry.conn }), login);
                entries.push((owner, credential, entry));
            }
            live_owners.insert(owner);
            ctx.notify(owner, Notification::Registered { slot, epoch: next_login_seq.epoch, missed });
        }
        entries.sort_by_key(|(.., entry)| entry.login_seq);
        ctx.counters.user.connections_reregistered += entries.len() as u64;
        if !entries.is_empty() {
            ctx.run_queue.push_back(UserRun::SlotPresence);
        }
        for (shard, credential, ResyncEntry { conn, uid, device_id, device_flag, level, .. }) in entries {
            let index = self.get_or_insert(&uid);
            let conn = ConnRef { shard, id: conn };
            self.add_conn(ctx, index, PresenceEntry { conn, device_flag, device_id, level, credential, kicked: false });
        }
    }

    /// Kicks the anonymous connections of a visitor whose reservation is committed. The applied reservation cannot
    /// cause this kick, because it contains no uid.
    ///
    /// `waiter` waits as in [`Self::await_kicks`], and then for the leases of the owners that may have missed the kick.
    /// An invalidation would do the same, but it would cost a message to every shard for each request of a visitor.
    pub fn kick_anonymous(&mut self, ctx: &mut Router, slots: &mut Slots, waiter: SlotWaiter, uid: Text) {
        self.kick_with_logins(ctx, &uid, &Kick::ANONYMOUS);
        let awaits_leases = ctx.config.access.anonymous_visitors;
        self.add_kick_waiter(ctx, slots, KickWaiter { uid, waiter, awaits_leases });
    }

    /// Waits for the kicks that the applied revocations of `uid` cause. `waiter` receives one of these outcomes:
    ///
    /// - `Done` once no resync can restore the revoked connections. That is the case when their owners have confirmed
    ///   the kick, or when the committed watermarks have invalidated the connections.
    /// - `Unknown` if this shard does not lead the slot, or loses the leadership first.
    pub fn await_kicks(&mut self, ctx: &mut Router, slots: &mut Slots, waiter: SlotWaiter, uid: Text) {
        self.add_kick_waiter(ctx, slots, KickWaiter { uid, waiter, awaits_leases: false });
    }

    fn add_kick_waiter(&mut self, ctx: &mut Router, slots: &mut Slots, kick: KickWaiter) {
        let Some(presence) = self.presence_by_slot.get_mut(&ctx.leader_for_key(&kick.uid).slot) else {
            return slots.outcomes.push_back((kick.waiter, Outcome::Unknown));
        };
        presence.kick_waiters.push(kick);
        ctx.run_queue.push_back(UserRun::SlotPresence);
    }
}
