//! Keeps anonymous logins away from the uid of a visitor who has a JWT (semantics 3.2.5).
//!
//! The first use of such a JWT reserves the uid. The reservation is stored as a permanent logout of the visitor's
//! anonymous identity, so it contains no uid and outlasts an erasure.

use super::jwt;
use crate::ids::SlotId;
use crate::router::Router;
use crate::slot::{SlotWaiter, Slots};
use crate::store::keys;
use crate::tables::users::logouts::{Logout, RecordLogout};
use crate::tables::{Command, Outcome};
use bytes::Bytes;

/// Returns the hash of the visitor's anonymous identity. It belongs to no user, because no uid contains `@`.
fn anonymous_identity(uid: &str) -> [u8; 16] {
    jwt::hash(&alloc::format!("{uid}@anonymous"))
}

/// Returns the key of the row that exists if `uid` is reserved.
pub fn reservation_key(slot: SlotId, uid: &str) -> Bytes {
    keys::logouts(slot, anonymous_identity(uid))
}

/// Reserves `uid`. `waiter` gets `Outcome::Done` once the reservation is committed and the leadership is confirmed.
pub fn reserve(ctx: &mut Router, slots: &mut Slots, uid: &str, waiter: SlotWaiter) {
    let slot = ctx.leader_for_key(uid).slot;
    if slots.cached_row(slot, &reservation_key(slot, uid)).flatten().is_some() {
        return slots.confirm(slot, waiter);
    }
    let logout = Logout { device_flag: None, at_ms: u64::MAX };
    let command = Command::Logout(RecordLogout { user: anonymous_identity(uid), logout });
    if ctx.is_write_queue_full() || !slots.propose(ctx, slot, command, waiter.clone()) {
        slots.outcomes.push_back((waiter, Outcome::Stale));
    }
}
