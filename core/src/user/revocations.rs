//! Kicks the connections that a committed ban, logout or token change revokes (semantics 3.3.4).
//!
//! The leader kicks the registered connections when it applies the command. It can fail before the kick arrives, so a
//! leader also checks each connection of a resync against the user's stored rows. A connection carries the slot's
//! applied index at its login, so a login after the revocation is not affected. An API call only waits for both.

use super::slot_presence::SlotPresence;
use super::{Kick, UserLoad, UserRun, Users, jwt, limits, visitors};
use crate::error::Refusal;
use crate::ids::{ConnId, ConnRef, Epoch, ShardAddr, SlotId};
use crate::map::BTreeMap;
use crate::router::Router;
use crate::shard_msg::SessionCredential;
use crate::slot::{SlotWaiter, Slots};
use crate::store::rows::CorruptRow;
use crate::store::{Family, Query, QueryResult};
use crate::tables::Command;
use crate::tables::users::logouts::{Logout, Logouts, RecordLogout};
use crate::tables::users::revocations;
use crate::tables::users::revocations::{Revocation, Revocations};
use crate::time::Instant;
use alloc::vec;
use alloc::vec::Vec;
use core::ops::Bound;
use wukong_proto::Text;

/// The login of a resynced connection.
#[derive(Clone, Copy, Debug)]
pub(super) struct ResyncedLogin {
    /// The slot's applied index at the login.
    pub applied_index: u64,
    /// `None` unless the connection is anonymous or has a JWT.
    pub credential: Option<SessionCredential>,
}

impl ResyncedLogin {
    /// Returns the queries for the rows that can revoke this login.
    fn queries(&self, slot: SlotId, uid: &str) -> impl Iterator<Item = Query> {
        let credential_key = self.credential.map(|credential| match credential {
            SessionCredential::Anonymous => visitors::reservation_key(slot, uid),
            SessionCredential::Jwt { .. } => jwt::logouts_key(slot, uid),
        });
        let keys = [revocations::key(slot, uid)].into_iter().chain(credential_key);
        keys.map(|key| Query::Get { family: Family::Meta, key })
    }

    /// Takes the results of [`Self::queries`], and returns the kicks that the connection may have missed.
    fn missed_kicks(
        &self,
        ctx: &Router,
        uid: &str,
        results: &mut impl Iterator<Item = QueryResult>,
    ) -> Result<Vec<Kick>, CorruptRow> {
        let revocations = QueryResult::decode_row::<Revocations>(results.next());
        let logouts = self.credential.map_or(Ok(None), |_| QueryResult::decode_row::<Logouts>(results.next()));
        let later = revocations?.unwrap_or_default().0.into_iter().filter(|(_, index)| *index > self.applied_index);
        let kicks = later.filter_map(|(revocation, _)| match revocation {
            Revocation::Ban => Some(Kick::BAN),
            Revocation::VisitorToken => Kick::for_token(ctx, uid, 0, false),
            Revocation::MasterToken(flag) => Kick::for_token(ctx, uid, flag, true),
            Revocation::Logout(flag) => Some(Kick::for_logout(ctx, vec![flag], Logouts::NONE)),
            Revocation::ReplacedToken(_) => None,
        });
        let credential_kick = logouts?.map(|logouts| match self.credential {
            Some(SessionCredential::Anonymous) => Kick::ANONYMOUS,
            _ => Kick::for_logout(ctx, Vec::new(), logouts),
        });
        Ok(kicks.chain(credential_kick).collect())
    }
}

/// The checks of one slot's resynced connections. Logins and pushes do not wait for them.
#[derive(Clone, Debug, Default)]
pub(super) struct RevocationChecks {
    /// The connections whose check has not succeeded yet, by uid.
    pub pending: BTreeMap<(Text, ConnRef), ResyncedLogin>,
    /// The entries of `pending` whose rows are being loaded.
    loading: Vec<((Text, ConnRef), ResyncedLogin)>,
    /// The next load continues after this key, so that checks that keep failing do not block the others.
    cursor: Option<(Text, ConnRef)>,
    /// The earliest time for the next load.
    load_at: Instant,
}

impl RevocationChecks {
    /// Returns whether a connection of `uid` still needs its check.
    pub fn is_pending(&self, uid: &Text) -> bool {
        let first = (uid.clone(), ConnRef { shard: ShardAddr(0), id: ConnId(0) });
        self.pending.range(first..).next().is_some_and(|((next, _), _)| next == uid)
    }

    /// Starts the next load if it is due. Returns the time at which to call this function again.
    pub fn load_if_due(&mut self, ctx: &mut Router, slot: SlotId, epoch: Epoch) -> Instant {
        if self.pending.is_empty() || !self.loading.is_empty() {
            return Instant::NEVER;
        }
        if ctx.now.mono < self.load_at {
            return self.load_at;
        }
        let start = self.cursor.take().map_or(Bound::Unbounded, Bound::Excluded);
        let count = self.pending.len().min(limits::REVOCATION_CHECKS_PER_LOAD);
        let page = self.pending.range((start, Bound::Unbounded)).chain(&self.pending).take(count);
        self.loading = page.map(|(key, login)| (key.clone(), *login)).collect();
        self.cursor = self.loading.last().map(|(key, _)| key.clone());
        let queries = self.loading.iter().flat_map(|((uid, _), login)| login.queries(slot, uid));
        ctx.load(UserLoad::Revocations { slot, epoch }, queries);
        Instant::NEVER
    }
}

impl Users {
    /// Handles the revocation in the entry `index` of `slot`.
    pub fn revoke(&mut self, ctx: &mut Router, slot: SlotId, index: u64, uid: &Text, kick: &Kick) {
        if let Some(presence) = self.presence_by_slot.get_mut(&slot) {
            presence.applied_index = presence.applied_index.max(index);
            self.kick_with_logins(ctx, uid, kick);
        }
    }

    /// Proposes to revoke the current JWTs of `uid` for one device flag, or for all if `flags` has several. The
    /// revocation is committed no later than the next proposal to the user's slot. Returns `false` and does nothing if
    /// no JWT can be affected. Fails with `Busy` if the slot does not accept the proposal.
    ///
    /// This does not depend on `jwt_login`, because the next leader may have other settings.
    pub fn propose_logout(
        &mut self,
        ctx: &mut Router,
        slots: &mut Slots,
        uid: &Text,
        flags: &[u8],
    ) -> Result<bool, Refusal> {
        if flags.is_empty() {
            return Ok(false);
        }
        let slot = ctx.leader_for_key(uid).slot;
        let presence = self.presence_by_slot.get_mut(&slot).ok_or(Refusal::Busy)?;
        let logout = Logout { device_flag: (flags.len() == 1).then(|| flags[0]), at_ms: ctx.now.wall.0 };
        let command = RecordLogout { user: jwt::hash(uid), logout };
        if !slots.propose(ctx, slot, Command::Logout(command.clone()), SlotWaiter::NoWaiter) {
            return Err(Refusal::Busy);
        }
        presence.proposed_logouts.push_back((command, uid.clone()));
        Ok(true)
    }

    /// Kicks the connections whose JWT the entry `index` of `slot` revokes. The checks of the resyncs cover an entry of
    /// an earlier leader.
    pub fn on_logout(&mut self, ctx: &mut Router, slot: SlotId, index: u64, command: &RecordLogout) {
        let Some(SlotPresence { proposed_logouts, .. }) = self.presence_by_slot.get_mut(&slot) else { return };
        let position = proposed_logouts.iter().position(|(proposed, _)| proposed == command);
        if let Some((_, uid)) = position.and_then(|position| proposed_logouts.remove(position)) {
            let kick = Kick::for_logout(ctx, Vec::new(), Logouts { latest: vec![command.logout], ..Logouts::NONE });
            self.revoke(ctx, slot, index, &uid, &kick);
        }
    }

    /// Revokes the connections of the devices whose tokens the entry `index` of `slot` has cleared.
    pub fn on_tokens_cleared(&mut self, ctx: &mut Router, slot: SlotId, index: u64, uid: &Text, flags: Vec<u8>) {
        let kick = Kick::for_logout(ctx, flags, Logouts::NONE);
        self.revoke(ctx, slot, index, uid, &kick);
    }

    /// Completes the checks whose load started in `epoch`. A check that fails is repeated while its connection is open.
    pub(super) fn on_revocation_rows(
        &mut self,
        ctx: &mut Router,
        (slot, epoch): (SlotId, Epoch),
        results: Option<Vec<QueryResult>>,
    ) {
        let Some(presence) = self.presence_by_slot.get_mut(&slot).filter(|p| p.epoch() == epoch) else { return };
        let mut checks = core::mem::take(&mut presence.checks);
        let mut results = results.into_iter().flatten();
        let pending_before = checks.pending.len();
        for ((uid, conn), login) in core::mem::take(&mut checks.loading) {
            match login.missed_kicks(ctx, &uid, &mut results) {
                Ok(kicks) => kicks.iter().for_each(|kick| self.kick(ctx, &uid, kick, Some(conn))),
                Err(CorruptRow) if self.online_conns(&uid).any(|entry| entry.conn == conn) => continue,
                Err(CorruptRow) => {}
            }
            checks.pending.remove(&(uid, conn));
        }
        if checks.pending.len() == pending_before {
            checks.load_at = ctx.now.mono + limits::READ_RETRY_INTERVAL;
        }
        self.presence_by_slot.entry(slot).and_modify(|presence| presence.checks = checks);
        ctx.run_queue.push_back(UserRun::SlotPresence);
    }
}
