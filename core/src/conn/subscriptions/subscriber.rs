//! One connection's subscription to one channel.
//!
//! A member who subscribes has two sources of each message: the push to members, and the watcher. The first copy of a
//! stored message is written, and the second one is dropped. Deliveries without a seq cannot be matched, so the member
//! gets them only from the watcher.

use super::limits;
use crate::ids::SlotId;
use alloc::vec::Vec;
use core::ops::Range;
use wukong_proto::{SubAck, Text};

/// The progress of a SUB.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SubscriberState {
    /// The SUB waits for the watcher's next fetch.
    Joining,
    /// The SUB waits for the end of the log and for the decision of the channel authority.
    Authorizing,
    /// The SUBACK has been written.
    Active,
}

#[derive(Clone, Debug)]
pub(super) struct Subscriber {
    pub uid: Text,
    /// The slot of `uid`.
    pub slot: SlotId,
    pub state: SubscriberState,
    /// The SUBACKs that wait for the authorization, in request order, each with its JSON-RPC request ID.
    pub pending: Vec<(SubAck, Text)>,
    /// The seqs that the watcher has handled for this subscriber. The range starts at the subscription's first seq.
    handled: Range<u64>,
    /// The seqs that a push has delivered before the watcher.
    pushed: Vec<Range<u64>>,
}

impl Subscriber {
    pub fn new(uid: Text, slot: SlotId, ack: SubAck, request_id: Text) -> Self {
        let pending = alloc::vec![(ack, request_id)];
        Self { uid, slot, state: SubscriberState::Joining, pending, handled: 0..0, pushed: Vec::new() }
    }

    /// Makes the subscription begin with the message after `seq`.
    pub const fn start_after(&mut self, seq: u64) {
        self.handled = seq.saturating_add(1)..seq.saturating_add(1);
    }

    /// Records a pushed delivery, and returns whether to write it. `seq` is 0 if the delivery is not stored.
    pub fn accept_push(&mut self, seq: u64) -> bool {
        let is_active = self.state == SubscriberState::Active;
        if seq == 0 {
            return !is_active;
        }
        if seq < self.handled.end {
            return seq < self.handled.start;
        }
        let is_full = self.pushed.len() >= limits::PUSHED_RANGES_MAX;
        match self.pushed.last_mut() {
            Some(last) if last.end == seq => last.end = seq.saturating_add(1),
            _ if is_full => return !is_active,
            _ => self.pushed.push(seq..seq.saturating_add(1)),
        }
        true
    }

    /// Records a delivery of the watcher, and returns whether to write it. `seq` is 0 if the delivery is not stored.
    pub fn accept_watched(&mut self, seq: u64) -> bool {
        if self.state != SubscriberState::Active || (1..self.handled.end).contains(&seq) {
            return false;
        }
        self.handled.end = self.handled.end.max(seq.saturating_add(1));
        self.pushed.retain(|range| range.end > seq);
        !self.pushed.iter().any(|range| range.contains(&seq))
    }
}
