//! Takes access away and gives it back. The group is *restricted* while one member is removed. The room is restricted
//! while it is banned or lacks the flag `allow_stranger`. The direct chat is restricted while one user is blocked.

use super::{ChatWorkload, GROUP, ROOM};
use wukong_check::history::chat::{BLOCKED_UID, DENIED_UID, REMOVED_UID};
use wukong_core::api::{ChangeList, ListChange, SetChannel};
use wukong_core::ids::channel::person_key;
use wukong_core::store::lists::{ChannelFlags, ListKind};

impl ChatWorkload {
    /// Sometimes starts or ends a restriction, and returns `true` in that case. Restrictions of the room are rare and
    /// short, because each one ends all subscriptions.
    pub(super) fn try_toggle_restriction(&mut self, channel: usize) -> bool {
        let is_restricted = self.channels[channel].is_restricted;
        let per_mille = match (channel, is_restricted) {
            (ROOM, false) => 12,
            (GROUP, false) => 30,
            (ROOM | GROUP, true) => 120,
            _ => 50,
        };
        let toggles = self.rng.chance(per_mille);
        if toggles {
            self.set_restricted(channel, !is_restricted);
        }
        toggles
    }

    /// Gives all access back for the final reads. Concurrent and abandoned calls may have left either state.
    pub(super) fn end_restrictions(&mut self) {
        (0..self.shared_channels()).for_each(|channel| self.set_restricted(channel, false));
        let channel = self.channels[ROOM].key.clone();
        let change = ListChange::Remove(vec![DENIED_UID.into()]);
        self.queue(ROOM, "", ChangeList { channel, list: ListKind::Denied, change });
    }

    fn set_restricted(&mut self, index: usize, is_restricted: bool) {
        self.channels[index].is_restricted = is_restricted;
        let channel = self.channels[index].key.clone();
        if index == ROOM {
            let ban = is_restricted && self.rng.chance(500);
            let flags = ChannelFlags { ban, allow_stranger: ban || !is_restricted, ..ChannelFlags::default() };
            self.queue(index, "", SetChannel { channel, flags });
        } else if index == GROUP {
            let uids = vec![REMOVED_UID.into()];
            let change = if is_restricted { ListChange::Remove(uids) } else { ListChange::Add(uids) };
            self.queue(index, "", ChangeList { channel, list: ListKind::Members, change });
        } else {
            let channel = person_key(&self.channels[index].locator(BLOCKED_UID).channel_id);
            let uids = vec![BLOCKED_UID.into()];
            let change = if is_restricted { ListChange::Add(uids) } else { ListChange::Remove(uids) };
            self.queue(index, "", ChangeList { channel, list: ListKind::Denied, change });
        }
    }
}
