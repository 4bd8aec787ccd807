//! Suppresses resends of large Raft messages while the first copy is still in transit (cluster-and-raft 4.21).
//!
//! A Raft group resends log entries and snapshot chunks after a timeout, because it cannot tell a lost message from a
//! slow link. The link can: it knows which items are still queued, and which frames the peer has not acknowledged. A
//! second copy of such an item would arrive after the first one, and would only make the link slower.
//!
//! A resend that is larger than the first copy is not suppressed, because it also carries newer log entries. The leader
//! would consider those entries in flight, and would send nothing to that follower until its next timeout.

use super::limits;
use alloc::collections::VecDeque;
use wukong_base::map::{Map, hasher};
use wukong_base::time::Instant;

/// The [resend keys](super::Item::resend_key) of the items of one link class that the peer has not received yet.
#[derive(Clone, Debug, Default)]
pub(super) struct UndeliveredItems {
    /// The keys of the queued items and of the items in `sent`, each with the size in bytes of its largest copy. `None`
    /// until the first item, because most classes of most links never carry one.
    keys: Option<Map<u64, usize>>,
    /// The items in unacknowledged frames, oldest first: the offset at which the item's frame starts, and the key.
    sent: VecDeque<(u64, u64)>,
    /// The time since which `sent` has waited for an acknowledgment. `None` after each acknowledgment.
    waiting_since: Option<Instant>,
}

impl UndeliveredItems {
    /// Records an item of `bytes` bytes that is about to be queued. Returns `false` if an earlier copy of at least that
    /// size is undelivered.
    pub fn insert(&mut self, key: u64, bytes: usize) -> bool {
        let largest = self.keys.get_or_insert_with(|| Map::with_hasher(hasher(0))).entry(key).or_insert(0);
        let is_larger = bytes > *largest;
        *largest = bytes.max(*largest);
        is_larger
    }

    /// Forgets an item that was delivered or dropped.
    pub fn remove(&mut self, key: u64) {
        if let Some(keys) = &mut self.keys {
            keys.remove(&key);
        }
    }

    /// Records that a queued item was put into the frame that starts at byte `offset` of the class.
    pub fn on_sent(&mut self, key: u64, offset: u64) {
        self.sent.push_back((offset, key));
    }

    /// Forgets the items in the frames that start before `acked`, the number of bytes that the peer has received.
    pub fn on_acked(&mut self, acked: u64) {
        while let Some((_, key)) = self.sent.pop_front_if(|(offset, _)| *offset < acked) {
            self.remove(key);
        }
        self.waiting_since = None;
    }

    /// Treats the sent items as lost if the peer has acknowledged nothing for `LINK_STALL_TIMEOUT`. Only a later frame
    /// reveals the loss of a frame, and without this timeout the resend that would cause that frame is suppressed.
    pub fn expire(&mut self, now: Instant) {
        if !self.sent.is_empty() && now.since(*self.waiting_since.get_or_insert(now)) >= limits::LINK_STALL_TIMEOUT {
            self.on_acked(u64::MAX);
        }
    }
}
