//! The send queue and the credit of one class of a Raft link (cluster-and-raft 4.21).

use super::undelivered::UndeliveredItems;
use super::{Item, LinkCounters, limits};
use alloc::collections::VecDeque;
use wukong_base::ids::LinkClass;
use wukong_base::time::Instant;

/// Returns the maximum number of unacknowledged bytes of `class`.
pub(super) const fn window(class: LinkClass) -> u64 {
    [limits::LINK_CONTROL_WINDOW, limits::LINK_DATA_WINDOW, limits::LINK_BULK_WINDOW][class as usize] as u64
}

/// The sending state of one class.
#[derive(Clone, Debug)]
pub(super) struct Outgoing {
    pub queue: VecDeque<Item>,
    /// The estimated size of `queue` in bytes.
    pub queued_bytes: usize,
    /// The number of frames sent.
    pub seq: u64,
    /// The total bytes sent that count against the window.
    pub sent: u64,
    /// The part of `sent` that the peer has acknowledged.
    pub acked: u64,
    /// The minimum credit that the next frame needs, in bytes. 0 unless an attempt ran out of credit.
    pub credit_needed: u64,
    /// The time at which the class started to wait for credit, or `Instant::NEVER` if it is not waiting. Any new credit
    /// ends the wait, even if it is less than `credit_needed`.
    pub blocked_since: Instant,
    pub undelivered: UndeliveredItems,
}

impl Outgoing {
    pub fn new() -> Self {
        Self {
            queue: VecDeque::new(),
            queued_bytes: 0,
            seq: 0,
            sent: 0,
            acked: 0,
            credit_needed: 0,
            blocked_since: Instant::NEVER,
            undelivered: UndeliveredItems::default(),
        }
    }

    /// Returns the number of bytes that may be sent now.
    pub const fn credit(&self, class: LinkClass) -> u64 {
        window(class).saturating_sub(self.sent - self.acked)
    }

    /// Removes the oldest item from the queue. Returns its resend key, if it has one.
    fn pop(&mut self) -> Option<u64> {
        let item = self.queue.front()?;
        self.queued_bytes -= item.estimated_size();
        self.credit_needed = 0;
        let key = item.resend_key();
        self.queue.pop_front();
        key
    }

    /// Removes the oldest item, which has been put into the next frame.
    pub fn pop_sent(&mut self) {
        if let Some(key) = self.pop() {
            self.undelivered.on_sent(key, self.sent);
        }
    }

    /// Drops the oldest item without sending it.
    pub fn discard(&mut self) {
        if let Some(key) = self.pop() {
            self.undelivered.remove(key);
        }
    }

    pub fn wait_for_credit(&mut self, now: Instant, credit_needed: u64, counters: &mut LinkCounters) {
        self.credit_needed = credit_needed;
        if self.blocked_since == Instant::NEVER {
            self.blocked_since = now;
            counters.credit_waits += 1;
        }
    }

    /// Returns whether the credit is at least `credit_needed` and not zero. If not, marks the class as waiting for
    /// credit.
    pub fn check_credit(&mut self, now: Instant, class: LinkClass, counters: &mut LinkCounters) -> bool {
        let credit_needed = self.credit_needed.max(1);
        if self.credit(class) < credit_needed {
            self.wait_for_credit(now, credit_needed, counters);
        }
        self.credit(class) >= credit_needed
    }
}
