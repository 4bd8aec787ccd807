//! Finds the online users of a shared list of recipients without visiting the offline ones (semantics 5.4).
//!
//! A shared list never changes. Each of its online users was either online at the previous push, or is among the
//! slot's arrivals since then. If either set is no longer known, the whole list is checked again.

use crate::ctx::Ctx;
use crate::ids::ShardAddr;
use crate::map::BTreeMap;
use crate::shard_msg::SlotRecipients;
use crate::user::Users;
use alloc::vec::Vec;

/// The online users of one list at its latest push.
#[derive(Clone, Debug, Default)]
struct OnlineMembers {
    /// Positions in the list, ascending.
    positions: Vec<u32>,
    /// The slot's [`Users::arrival_count`]. `None` before the first push.
    arrival_count: Option<u64>,
}

impl OnlineMembers {
    fn bytes(&self) -> usize {
        const ENTRY_BYTES: usize = 128;
        self.arrival_count.map_or(0, |_| ENTRY_BYTES + self.positions.capacity() * size_of::<u32>())
    }
}

/// A cache of the online users of shared lists, by the shard that created the list and the list's id.
#[derive(Clone, Debug, Default)]
pub(super) struct OnlineIndex {
    lists: BTreeMap<(ShardAddr, u64), OnlineMembers>,
    bytes: usize,
}

impl OnlineIndex {
    /// Returns the positions of the online users in `entry.uids`, which is the shared list `key`.
    pub fn positions(&mut self, ctx: &mut Ctx, users: &Users, key: (ShardAddr, u64), entry: &SlotRecipients) -> &[u32] {
        // The entries of replaced lists are removed only here.
        if self.bytes > ctx.config.member_lists_bytes() / 4 {
            *self = Self::default();
        }
        let online = self.lists.entry(key).or_default();
        let uids = &*entry.uids;
        self.bytes -= online.bytes();
        let is_online = |position: &u32| uids.get(*position as usize).is_some_and(|uid| users.is_online(uid));
        let check_all = || (0..uids.len() as u32).filter(is_online);
        if let Some(arrivals) = online.arrival_count.and_then(|count| users.arrivals_since(entry.slot, count)) {
            for uid in arrivals {
                ctx.counters.pusher.member_presence_checks += 1;
                if let Ok(position) = uids.binary_search(uid) {
                    cover!(ctx, "member of a cached list logged in");
                    online.positions.push(position as u32);
                }
            }
            online.positions.sort();
            online.positions.dedup();
            ctx.counters.pusher.member_presence_checks += online.positions.len() as u64;
            online.positions.retain(is_online);
        } else {
            ctx.counters.pusher.member_presence_checks += uids.len() as u64;
            online.positions = check_all().collect();
        }
        if ctx.instruments.is_enabled() {
            assert!(check_all().eq(online.positions.iter().copied()), "a push skips an online member");
        }
        online.arrival_count = Some(users.arrival_count(entry.slot));
        self.bytes += online.bytes();
        &online.positions
    }
}
