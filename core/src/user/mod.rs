//! The user authority: logins, the presence registry, kicks and per-user rate limits (semantics 3.2–3.4).
//!
//! The authority of a user is the shard that leads the user's slot. Its in-memory *registry* lists the user's
//! connections on all nodes.

mod arrivals;
pub mod ban;
mod byte_budget;
pub(crate) mod chain;
mod counters;
pub mod jwt;
pub(crate) mod known;
mod limits;
mod login;
pub mod presence;
pub mod rate_limit;
mod register;
mod revocations;
mod safety;
mod sessions;
mod slot_presence;
pub mod visitors;
mod waiters;

pub(crate) use counters::UserCounters;
pub(crate) use waiters::{UserLoad, UserRun, UserTimer};

pub use chain::token_matches;
pub use register::Kick;

use crate::config::UserLimits;
use crate::ctx::TimerState;
use crate::ids::{ConnRef, HookId, SlotId, slot_of};
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::rate_limit::RateLimiter;
use crate::router::Router;
use crate::shard_msg::{ConnectEvent, ConnectVerdict, ShardResponse};
use crate::time::Instant;
use alloc::boxed::Box;
use alloc::vec::Vec;
use jwt::{JwtCall, JwtState};
use login::PendingLogin;
use presence::PresenceEntry;
use rate_limit::RateLimiterCache;
use slab::Slab;
use slot_presence::SlotPresence;
use smallvec::SmallVec;
use wukong_proto::Text;

/// The in-memory state of one user.
#[derive(Clone, Debug)]
struct User {
    uid: Text,
    /// The registered connections, oldest first.
    conns: SmallVec<[PresenceEntry; 1]>,
    limiter: RateLimiter,
    slot: SlotId,
    /// The position of this user in the list of `slot` in `Users::by_slot`.
    slot_position: u32,
}

/// The users whose authority is this shard and who are online or logging in.
#[derive(Clone, Debug)]
pub struct Users {
    /// Maps a uid to its index in `slab`.
    by_uid: Map<Text, u32>,
    slab: Slab<User>,
    /// The indexes in `slab` of each slot's users, so that a leader change visits only the users of its slot.
    by_slot: Vec<Vec<u32>>,
    /// The users who came online most recently, by slot.
    arrivals: Vec<arrivals::Arrivals>,
    /// Logins that are waiting for rows or a token check, by login ID.
    logins: BTreeMap<u64, PendingLogin>,
    /// An index of `logins`, as `(user index, connection, login ID)`.
    logins_by_user: BTreeSet<(u32, ConnRef, u64)>,
    /// Logins that are waiting for a quorum to confirm that this shard still leads the user's slot, with their login
    /// IDs and arrival times. A login with a JWT first waits here for its verification.
    awaiting_quorum: BTreeMap<ConnRef, (u64, Instant, JwtState, Box<ConnectEvent>)>,
    jwt_calls: BTreeMap<HookId, JwtCall>,
    /// The presence state of each slot that this shard leads.
    presence_by_slot: BTreeMap<SlotId, SlotPresence>,
    /// The time by which the leases of all owners whose links have gone down will have expired.
    lost_leases_expire_at: Instant,
    timer: TimerState,
    next_login_id: u64,
    online_count: usize,
    limiter_cache: RateLimiterCache,
}

impl Users {
    /// Creates an empty registry.
    pub fn new(limits: UserLimits, slots: u16, hash_seed: u64) -> Self {
        Self {
            by_uid: Map::with_hasher(hasher(hash_seed)),
            slab: Slab::new(),
            by_slot: alloc::vec![Vec::new(); usize::from(slots)],
            arrivals: alloc::vec![arrivals::Arrivals::default(); usize::from(slots)],
            logins: BTreeMap::new(),
            logins_by_user: BTreeSet::new(),
            awaiting_quorum: BTreeMap::new(),
            jwt_calls: BTreeMap::new(),
            presence_by_slot: BTreeMap::new(),
            lost_leases_expire_at: Instant(0),
            timer: TimerState::default(),
            next_login_id: 0,
            online_count: 0,
            limiter_cache: RateLimiterCache::new(limits),
        }
    }

    /// Returns the number of users with at least one registered connection.
    #[must_use]
    pub const fn online_count(&self) -> usize {
        self.online_count
    }

    /// Returns the slab index of `uid`, and adds the user if necessary.
    fn get_or_insert(&mut self, uid: &Text) -> u32 {
        if let Some(index) = self.by_uid.get(uid) {
            return *index;
        }
        let uid = uid.detached();
        let slot = slot_of(&uid, self.by_slot.len() as u16);
        let slot_users = &mut self.by_slot[usize::from(slot.0)];
        let limiter = self.limiter_cache.restore(&uid);
        let slot_position = slot_users.len() as u32;
        let user = User { uid: uid.clone(), conns: SmallVec::new(), limiter, slot, slot_position };
        let index = self.slab.insert(user) as u32;
        slot_users.push(index);
        self.by_uid.insert(uid, index);
        index
    }

    /// Removes the user if the user has no connections and no logins in flight. The user's rate limiter moves to
    /// `limiter_cache`.
    fn remove_if_unused(&mut self, index: u32) {
        let user = &self.slab[index as usize];
        if user.conns.is_empty() && self.login_ids_of_user(index).next().is_none() {
            let user = self.slab.remove(index as usize);
            self.by_uid.remove(&user.uid);
            let slot_users = &mut self.by_slot[usize::from(user.slot.0)];
            slot_users.swap_remove(user.slot_position as usize);
            if let Some(moved) = slot_users.get(user.slot_position as usize) {
                self.slab[*moved as usize].slot_position = user.slot_position;
            }
            self.limiter_cache.store(&user.uid, user.limiter);
        }
    }

    /// Removes a closed connection from the registry and abandons its login if one is in flight.
    pub fn on_conn_closed(&mut self, ctx: &mut Router, conn: ConnRef, uid: &Text) {
        self.awaiting_quorum.remove(&conn);
        self.remove_from_resync(ctx.leader_for_key(uid).slot, conn);
        let Some(index) = self.by_uid.get(uid).copied() else { return };
        self.abandon_login(index, conn);
        self.unregister(ctx, index, conn);
        self.remove_if_unused(index);
    }
}

fn send_verdict(ctx: &mut Router, conn: ConnRef, verdict: ConnectVerdict) {
    ctx.respond(conn.shard, ShardResponse::Connected { conn, verdict });
}
