//! Users at their authority: logins, the presence registry, kicks and pace (semantics 3.2–3.4).

pub mod ban;
mod login;
mod office;
pub mod pace;
pub mod presence;
mod register;

pub use register::Kick;

use crate::config::UserLimits;
use crate::ctx::Ctx;
use crate::ctx::pace::Pace;
use crate::ids::{ConnRef, SlotId};
use crate::mail::{Answer, ConnectEvent, ConnectVerdict};
use crate::map::{BTreeMap, BTreeSet, Map, hasher};
use crate::mutants::Mutant;
use crate::time::Instant;
use alloc::boxed::Box;
use login::Auth;
use office::Office;
use pace::Paces;
use presence::Presence;
use slab::Slab;
use smallvec::SmallVec;
use wukong_proto::Text;

#[derive(Clone, Debug)]
struct User {
    uid: Text,
    conns: SmallVec<[Presence; 1]>,
    pace: Pace,
}

/// All users whose authority is this shard and who are online or log in.
#[derive(Clone, Debug)]
pub struct Users {
    by_uid: Map<Text, u32>,
    slab: Slab<User>,
    /// Logins whose rows are being read, and which they are of a user.
    auths: BTreeMap<u64, Auth>,
    auths_of: BTreeSet<(u32, ConnRef, u64)>,
    /// Logins that wait until their slot is confirmed, with their numbers.
    confirming: BTreeMap<ConnRef, (u64, Box<ConnectEvent>)>,
    /// None at a node alone, whose registry always has all connections.
    offices: BTreeMap<SlotId, Office>,
    alone: bool,
    timer_at: Instant,
    next_auth: u64,
    online: usize,
    paces: Paces,
}

impl Users {
    pub fn new(limits: UserLimits, alone: bool, hash_seed: u64) -> Self {
        Self {
            by_uid: Map::with_hasher(hasher(hash_seed)),
            slab: Slab::new(),
            auths: BTreeMap::new(),
            auths_of: BTreeSet::new(),
            confirming: BTreeMap::new(),
            offices: BTreeMap::new(),
            alone,
            timer_at: Instant::NEVER,
            next_auth: 0,
            online: 0,
            paces: Paces::new(limits),
        }
    }

    /// Users with at least one authenticated connection.
    #[must_use]
    pub const fn online(&self) -> usize {
        self.online
    }

    fn entry(&mut self, uid: &Text) -> u32 {
        if let Some(index) = self.by_uid.get(uid) {
            return *index;
        }
        let uid = uid.detached();
        let user = User { uid: uid.clone(), conns: SmallVec::new(), pace: self.paces.enter(&uid) };
        let index = self.slab.insert(user) as u32;
        self.by_uid.insert(uid, index);
        index
    }

    /// Forgets a user with nothing left.
    fn retire(&mut self, index: u32) {
        let user = &self.slab[index as usize];
        if user.conns.is_empty() && self.auths_of(index).next().is_none() {
            let user = self.slab.remove(index as usize);
            self.by_uid.remove(&user.uid);
            self.paces.leave(&user.uid, user.pace);
        }
    }

    pub fn on_gone(&mut self, ctx: &mut Ctx, conn: ConnRef, uid: &Text) {
        self.confirming.remove(&conn);
        self.withdraw(ctx.home(uid).slot, conn);
        let Some(index) = self.by_uid.get(uid).copied() else { return };
        if ctx.mutant(Mutant::GhostLogin) && self.auths_of(index).any(|auth| self.auths[&auth].event.conn == conn) {
            return;
        }
        self.abandon(index, conn);
        self.unregister(ctx, index, conn);
        self.retire(index);
    }
}

fn verdict(ctx: &mut Ctx, conn: ConnRef, verdict: ConnectVerdict) {
    ctx.answer(conn.shard, Answer::Connected { conn, verdict });
}
