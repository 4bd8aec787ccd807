//! Sends a *shared* list of uids (see [`Uids::shared`]) over a link only once. Later pushes carry its id, and the
//! receiving shard restores the uids before it handles the push.
//!
//! The receiver always has the list: a link delivers in order and without gaps, only the sender decides when a copy is
//! dropped, and both ends drop their state with the link. An unknown id is therefore invalid and resets the link.

use super::Router;
use crate::ids::ShardAddr;
use crate::map::BTreeMap;
use crate::page_sizes::limits::MEMBER_LISTS_BYTES;
use crate::shard_msg::{MsgRun, Notification, Push, ShardMsg, Uids, Work};

/// The copies of one remote shard's lists.
#[derive(Clone, Debug, Default)]
struct ReceivedLists {
    by_id: BTreeMap<u64, Uids>,
    bytes: usize,
}

impl ReceivedLists {
    fn remove(&mut self, id: u64) {
        self.bytes -= self.by_id.remove(&id).map_or(0, |uids| uids.bytes());
    }

    /// Stores the list `id` unless `uids` is only a reference. Returns `None` if it is unknown or exceeds the limit.
    fn resolve(&mut self, id: u64, uids: &Uids) -> Option<Uids> {
        if !uids.is_empty() {
            self.remove(id);
            self.bytes += uids.bytes();
            self.by_id.insert(id, Uids::shared(id, uids));
        }
        self.by_id.get(&id).filter(|_| self.bytes <= MEMBER_LISTS_BYTES).cloned()
    }
}

/// The shared lists that have crossed the open links of a shard.
#[derive(Clone, Debug, Default)]
pub(super) struct SharedUids {
    /// For each list of this shard, the one remote shard that has a copy.
    holders: BTreeMap<u64, ShardAddr>,
    received: BTreeMap<ShardAddr, ReceivedLists>,
}

impl SharedUids {
    pub fn on_link_down(&mut self, process: ShardAddr) {
        self.holders.retain(|_, holder| !holder.is_same_process(process));
        self.received.retain(|from, _| !from.is_same_process(process));
    }

    /// Restores the lists in a message from the remote shard `from`. Returns `false` if the message is invalid.
    pub fn restore(&mut self, from: ShardAddr, msg: &mut ShardMsg) -> bool {
        let pushes = match msg {
            ShardMsg::Work(Work::Push(push)) => core::slice::from_mut(&mut **push),
            ShardMsg::Run(MsgRun::Pushes(pushes)) => pushes.as_mut_slice(),
            ShardMsg::Notification(Notification::ReleaseUids { id }) => {
                self.received.entry(from).or_default().remove(*id);
                return true;
            }
            _ => return true,
        };
        for entry in pushes.iter_mut().flat_map(|push| push.recipients.iter_mut()) {
            let Some(id) = entry.uids.id() else { continue };
            let Some(uids) = self.received.entry(from).or_default().resolve(id, &entry.uids) else { return false };
            entry.uids = uids;
        }
        true
    }
}

impl Router {
    /// Replaces the lists that the remote shard `to` already has with references. `push` must be sent next.
    pub(super) fn omit_known_uids(&mut self, to: ShardAddr, push: &mut Push) {
        for entry in &mut push.recipients {
            let Some(id) = entry.uids.id() else { continue };
            if self.shared_uids.holders.get(&id) == Some(&to) {
                cover!(self.ctx, "member list sent as a reference");
                entry.uids.make_reference();
            } else if self.is_reachable(to) {
                self.release_uids(&entry.uids);
                self.shared_uids.holders.insert(id, to);
            }
        }
    }

    /// Frees the remote copy of a shared list, if there is one.
    pub fn release_uids(&mut self, uids: &Uids) {
        if let Some((id, holder)) = uids.id().and_then(|id| self.shared_uids.holders.remove_entry(&id)) {
            self.notify(holder, Notification::ReleaseUids { id });
        }
    }

    /// Returns the size in bytes of this shard's copies of remote lists.
    pub fn received_uids_bytes(&self) -> usize {
        self.shared_uids.received.values().map(|lists| lists.bytes).sum()
    }
}
