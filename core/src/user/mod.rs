//! Users at their authority: logins, the presence registry, kicks and pace (semantics 3.2–3.4).

pub mod ban;
mod login;
pub mod presence;
pub mod rate_limit;
mod register;
mod slot_presence;

pub use register::Kick;

use crate::config::UserLimits;
use crate::ctx::Ctx;
use crate::ctx::rate_limit::RateLimiter;
use crate::ids::{ConnRef, SlotId};
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::shard_msg::{ConnectEvent, ConnectVerdict, ShardResponse};
use crate::time::Instant;
use alloc::boxed::Box;
use login::PendingLogin;
use presence::PresenceEntry;
use rate_limit::RateLimiterCache;
use slab::Slab;
use slot_presence::SlotPresence;
use smallvec::SmallVec;
use wukong_proto::Text;

#[derive(Clone, Debug)]
struct User {
    uid: Text,
    conns: SmallVec<[PresenceEntry; 1]>,
    limiter: RateLimiter,
}

/// All users whose authority is this shard and who are online or log in.
#[derive(Clone, Debug)]
pub struct Users {
    by_uid: Map<Text, u32>,
    slab: Slab<User>,
    /// Logins whose rows are being read, and which they are of a user.
    logins: BTreeMap<u64, PendingLogin>,
    logins_by_user: BTreeSet<(u32, ConnRef, u64)>,
    /// Logins that wait until their slot is confirmed, with their numbers.
    awaiting_quorum: BTreeMap<ConnRef, (u64, Box<ConnectEvent>)>,
    /// None at a node alone, whose registry always has all connections.
    presence_by_slot: BTreeMap<SlotId, SlotPresence>,
    standalone: bool,
    timer_at: Instant,
    next_login_id: u64,
    online_count: usize,
    limiter_cache: RateLimiterCache,
}

impl Users {
    pub fn new(limits: UserLimits, standalone: bool, hash_seed: u64) -> Self {
        Self {
            by_uid: Map::with_hasher(hasher(hash_seed)),
            slab: Slab::new(),
            logins: BTreeMap::new(),
            logins_by_user: BTreeSet::new(),
            awaiting_quorum: BTreeMap::new(),
            presence_by_slot: BTreeMap::new(),
            standalone,
            timer_at: Instant::NEVER,
            next_login_id: 0,
            online_count: 0,
            limiter_cache: RateLimiterCache::new(limits),
        }
    }

    /// Users with at least one authenticated connection.
    #[must_use]
    pub const fn online_count(&self) -> usize {
        self.online_count
    }

    fn get_or_insert(&mut self, uid: &Text) -> u32 {
        if let Some(index) = self.by_uid.get(uid) {
            return *index;
        }
        let uid = uid.detached();
        let user = User { uid: uid.clone(), conns: SmallVec::new(), limiter: self.limiter_cache.restore(&uid) };
        let index = self.slab.insert(user) as u32;
        self.by_uid.insert(uid, index);
        index
    }

    /// Forgets a user with nothing left.
    fn remove_if_unused(&mut self, index: u32) {
        let user = &self.slab[index as usize];
        if user.conns.is_empty() && self.login_ids_of_user(index).next().is_none() {
            let user = self.slab.remove(index as usize);
            self.by_uid.remove(&user.uid);
            self.limiter_cache.store(&user.uid, user.limiter);
        }
    }

    pub fn on_conn_closed(&mut self, ctx: &mut Ctx, conn: ConnRef, uid: &Text) {
        self.awaiting_quorum.remove(&conn);
        self.remove_from_resync(ctx.leader_for_key(uid).slot, conn);
        let Some(index) = self.by_uid.get(uid).copied() else { return };
        if ctx.mutant(Mutant::LoginCompletesAfterClose)
            && self.login_ids_of_user(index).any(|login_id| self.logins[&login_id].event.conn == conn)
        {
            return;
        }
        self.abandon_login(index, conn);
        self.unregister(ctx, index, conn);
        self.remove_if_unused(index);
    }
}

fn send_verdict(ctx: &mut Ctx, conn: ConnRef, verdict: ConnectVerdict) {
    ctx.respond(conn.shard, ShardResponse::Connected { conn, verdict });
}
