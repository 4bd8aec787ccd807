//! Kicks the connections that a committed ban, logout or token change revokes, even if its API call has ended.
//!
//! The leader kicks them when it applies the command. It can fail before the kick arrives, so every replica also keeps
//! the latest revocations. A new leader checks the connections of each resync against them. Each connection carries
//! the slot's applied index at its login, so a login after the revocation is not affected.

use super::{Kick, Users, jwt, limits};
use crate::ids::SlotId;
use crate::map::BTreeMap;
use crate::router::Router;
use crate::tables::logouts::RecordLogout;
use alloc::collections::VecDeque;
use alloc::vec::Vec;
use wukong_proto::Text;

/// The latest revocations that this replica of a slot has applied.
#[derive(Clone, Debug, Default)]
pub(super) struct Revocations {
    /// The log index, the user and the kick of each revocation, oldest first.
    recent: VecDeque<(u64, Text, Kick)>,
    /// The last logout. It names its user only by a hash, so it waits for the next command, which clears the tokens.
    logout: Option<RecordLogout>,
}

impl Revocations {
    /// Returns the log indexes and kicks by user.
    pub fn by_user(&self) -> BTreeMap<Text, Vec<(u64, Kick)>> {
        let mut users: BTreeMap<Text, Vec<_>> = BTreeMap::new();
        for (index, uid, kick) in self.recent.iter().cloned() {
            users.entry(uid).or_default().push((index, kick));
        }
        users
    }
}

impl Users {
    /// Handles the revocation in the entry `index` of `slot`.
    pub fn revoke(&mut self, ctx: &mut Router, slot: SlotId, index: u64, uid: &Text, kick: Kick) {
        if let Some(presence) = self.presence_by_slot.get_mut(&slot) {
            presence.applied_index = presence.applied_index.max(index);
        }
        self.kick_with_logins(ctx, uid, &kick);
        let recent = &mut self.revocations.entry(slot).or_default().recent;
        if recent.len() == limits::REVOCATIONS_MAX {
            recent.pop_front();
        }
        recent.push_back((index, uid.detached(), kick));
    }

    /// Keeps an applied logout for [`Self::on_tokens_cleared`].
    pub fn on_logout(&mut self, slot: SlotId, logout: RecordLogout) {
        self.revocations.entry(slot).or_default().logout = Some(logout);
    }

    /// Revokes the connections of the devices whose tokens the entry `index` of `slot` has cleared.
    pub fn on_tokens_cleared(&mut self, ctx: &mut Router, slot: SlotId, index: u64, uid: &Text, flags: Vec<u8>) {
        let last = self.revocations.get_mut(&slot).and_then(|revocations| revocations.logout.take());
        let logout = last.filter(|last| last.user == jwt::hash(uid)).map(|last| last.logout);
        let kick = Kick::for_logout(ctx, flags, logout);
        self.revoke(ctx, slot, index, uid, kick);
    }
}
