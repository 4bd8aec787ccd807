//! Tracks a replica's in-flight writes, to enforce the durability rules of cluster-and-raft 4.4.
//!
//! The [`Journal`] exists only in memory and is not a write-ahead log. It computes how much of the log is durable, and
//! holds back outgoing messages until the hard state (epoch and vote) is on disk.

use super::message::Envelope;
use alloc::collections::VecDeque;
use wukong_base::ids::Position;

/// The sequence number of a write. Each replica numbers its writes starting at 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteToken(pub u64);

/// The in-flight writes of a replica, and the messages that wait for one of them to become durable.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Journal {
    last_started: WriteToken,
    last_done: WriteToken,
    /// The latest write that contains a hard state.
    hard_state_write: WriteToken,
    /// The in-flight writes, oldest first. Each is paired with the position at which the log ends after that write.
    in_flight: VecDeque<(WriteToken, Position)>,
    /// The position at which the log ends after the last completed write.
    durable_end: Position,
    /// Outgoing messages in send order, each with the write that must complete first.
    held_messages: VecDeque<(WriteToken, Envelope)>,
}

impl Journal {
    /// Creates a journal for a log that is durable up to `end`, with no writes in flight.
    #[must_use]
    pub fn recover(end: Position) -> Self {
        Self { durable_end: end, ..Self::default() }
    }

    /// Registers a new write and returns its token. `end` is the position at which the log ends after the write.
    ///
    /// `has_hard_state` is `true` if the write changes the epoch or the vote.
    pub fn start_write(&mut self, end: Position, has_hard_state: bool) -> WriteToken {
        self.last_started.0 += 1;
        if has_hard_state {
            self.hard_state_write = self.last_started;
        }
        self.in_flight.push_back((self.last_started, end));
        self.last_started
    }

    /// Marks the write `token` and all earlier writes as durable. One sync can cover several writes.
    ///
    /// # Panics
    ///
    /// Panics if the write was never started or is already complete.
    pub fn complete(&mut self, token: WriteToken) {
        assert!(token > self.last_done && token <= self.last_started, "writes must complete exactly once and in order");
        while let Some((_, end)) = self.in_flight.pop_front_if(|(oldest, _)| *oldest <= token) {
            self.durable_end = end;
        }
        self.last_done = token;
    }

    /// Returns the end of the longest log prefix that is on disk and that no in-flight write will truncate
    /// (cluster-and-raft 4.4, P4).
    #[must_use]
    pub fn durable(&self) -> Position {
        self.in_flight.iter().fold(self.durable_end, |min, (_, end)| min.min(*end))
    }

    /// Returns the token of the latest write.
    #[must_use]
    pub const fn last_started(&self) -> WriteToken {
        self.last_started
    }

    /// Returns `true` if the write `token` is durable.
    #[must_use]
    pub fn is_done(&self, token: WriteToken) -> bool {
        token <= self.last_done
    }

    /// Returns `true` if the latest hard state is durable.
    #[must_use]
    pub fn is_hard_state_durable(&self) -> bool {
        self.hard_state_write <= self.last_done
    }

    /// Returns `true` if no write is in flight.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Frees the unused capacity.
    pub fn shrink(&mut self) {
        self.in_flight.shrink_to_fit();
    }

    /// Holds a message until the latest hard state is durable (cluster-and-raft 4.4, P6).
    pub fn hold(&mut self, message: Envelope) {
        self.held_messages.push_back((self.hard_state_write, message));
    }

    /// Removes and returns the oldest held message, if the write that it waits for is durable.
    pub fn release(&mut self) -> Option<Envelope> {
        let (token, _) = self.held_messages.front()?;
        if *token > self.last_done {
            return None;
        }
        self.held_messages.pop_front().map(|(_, m)| m)
    }

    /// Drops the held messages for which `is_stale` returns `true`.
    pub fn discard_held(&mut self, is_stale: impl Fn(&Envelope) -> bool) {
        self.held_messages.retain(|(_, m)| !is_stale(m));
    }

    /// Returns the number of held messages.
    #[must_use]
    pub fn held_count(&self) -> usize {
        self.held_messages.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use wukong_base::ids::Epoch;

    fn pos(epoch: u64, index: u64) -> Position {
        Position { epoch: Epoch(epoch), index }
    }

    #[test]
    fn late_completion_of_overwritten_items_is_not_durable() {
        let mut j = Journal::recover(pos(1, 2));
        let a = j.start_write(pos(1, 5), false);
        let truncation = j.start_write(pos(1, 2), false);
        let b = j.start_write(pos(2, 4), false);
        assert_eq!(j.durable(), pos(1, 2));
        j.complete(a);
        assert_eq!(j.durable(), pos(1, 2), "entries 3 to 5 of epoch 1 are on disk, but a truncation is pending");
        j.complete(truncation);
        assert_eq!(j.durable(), pos(1, 2));
        j.complete(b);
        assert_eq!(j.durable(), pos(2, 4));
    }

    #[test]
    fn completion_covers_all_earlier_writes() {
        let mut j = Journal::recover(pos(1, 2));
        j.start_write(pos(1, 5), true);
        let b = j.start_write(pos(1, 3), false);
        let c = j.start_write(pos(1, 6), false);
        j.complete(b);
        assert_eq!((j.durable(), j.is_hard_state_durable(), j.is_idle()), (pos(1, 3), true, false));
        j.complete(c);
        assert_eq!((j.durable(), j.is_idle()), (pos(1, 6), true));
    }

    #[test]
    #[should_panic(expected = "in order")]
    fn completing_write_twice_panics() {
        let mut j = Journal::recover(pos(1, 2));
        let a = j.start_write(pos(1, 3), false);
        j.start_write(pos(1, 4), false);
        j.complete(a);
        j.complete(a);
    }
}
