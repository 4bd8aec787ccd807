//! What of a replica's log is durable, and which messages wait for the disk (P-rules of cluster-and-raft 4.4).

use super::message::Envelope;
use alloc::collections::VecDeque;
use wukong_base::ids::Position;

/// Numbers the writes of one replica, from 1.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct WriteToken(pub u64);

/// Writes in flight, in order, and the messages that must not leave before one of them is durable.
#[derive(Clone, Debug, Default)]
pub struct Journal {
    last_started: WriteToken,
    last_done: WriteToken,
    /// The write that holds the newest promise (Hard).
    hard_state_write: WriteToken,
    /// Log end after each write in flight.
    in_flight: VecDeque<(WriteToken, Position)>,
    /// Log end after the last durable write.
    durable_end: Position,
    held_messages: VecDeque<(WriteToken, Envelope)>,
}

impl Journal {
    #[must_use]
    pub fn recover(end: Position) -> Self {
        Self { durable_end: end, ..Self::default() }
    }

    /// Starts a write after which the log ends at `end`.
    pub fn start_write(&mut self, end: Position, has_hard_state: bool) -> WriteToken {
        self.last_started.0 += 1;
        if has_hard_state {
            self.hard_state_write = self.last_started;
        }
        self.in_flight.push_back((self.last_started, end));
        self.last_started
    }

    /// A write in flight is durable, and so are all before it: one sync may have taken several.
    ///
    /// # Panics
    /// Completions out of order: the driver broke its contract.
    pub fn complete(&mut self, token: WriteToken) {
        assert!(token > self.last_done && token <= self.last_started, "writes complete once, and in order");
        while let Some((_, end)) = self.in_flight.pop_front_if(|(oldest, _)| *oldest <= token) {
            self.durable_end = end;
        }
        self.last_done = token;
    }

    /// P4: the longest prefix that is on disk, and stays there whichever of the writes in flight happen.
    #[must_use]
    pub fn durable(&self) -> Position {
        self.in_flight.iter().fold(self.durable_end, |min, (_, end)| min.min(*end))
    }

    /// For the mutant that forgets about truncation: the end of what was last completed.
    #[must_use]
    pub const fn last_completed_end(&self) -> Position {
        self.durable_end
    }

    #[must_use]
    pub fn is_done(&self, token: WriteToken) -> bool {
        token <= self.last_done
    }

    /// The newest promise is durable.
    #[must_use]
    pub fn is_hard_state_durable(&self) -> bool {
        self.hard_state_write <= self.last_done
    }

    #[must_use]
    pub const fn hard_state_write(&self) -> WriteToken {
        self.hard_state_write
    }

    #[must_use]
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Keeps a message until the newest promise is durable (P6).
    pub fn hold(&mut self, message: Envelope) {
        self.held_messages.push_back((self.hard_state_write, message));
    }

    /// The next message that may leave now.
    pub fn release(&mut self) -> Option<Envelope> {
        let (token, _) = self.held_messages.front()?;
        if *token > self.last_done {
            return None;
        }
        self.held_messages.pop_front().map(|(_, m)| m)
    }

    /// Drops held messages for which `stale` holds.
    pub fn discard(&mut self, is_stale: impl Fn(&Envelope) -> bool) {
        self.held_messages.retain(|(_, m)| !is_stale(m));
    }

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
        assert_eq!(j.durable(), pos(1, 2), "entries 3 to 5 of epoch 1 are on disk, and about to go");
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
