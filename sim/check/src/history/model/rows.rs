//! Models the possible states of a membership row, which links a user to a channel and holds the user's cursors.
//!
//! A row is *active* while the user is a member. It is *ended*, but not deleted, when the user is removed.
//!
//! Cursors are modeled as ranges. A cursor is usually set to the channel's last seq, which is not known exactly while
//! other users append messages.

use super::register::{Maybe, Op};
use crate::history::{Call, ChannelIx, Event, History};
use std::collections::BTreeMap;
use wukong_api::api::CursorMove;

/// The inclusive range of values that a seq may have.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeqRange {
    /// The lowest possible seq.
    pub low: u64,
    /// The highest possible seq.
    pub high: u64,
}

impl SeqRange {
    /// Creates the range `low..=high`. If `high` is below `low`, the range contains only `low`.
    #[must_use]
    pub const fn new(low: u64, high: u64) -> Self {
        Self { low, high: if high < low { low } else { high } }
    }

    /// Returns the smallest range that contains both ranges.
    fn hull(self, other: Self) -> Self {
        Self { low: self.low.min(other.low), high: self.high.max(other.high) }
    }

    fn max(self, other: Self) -> Self {
        Self { low: self.low.max(other.low), high: self.high.max(other.high) }
    }

    fn min(self, other: Self) -> Self {
        Self { low: self.low.min(other.low), high: self.high.min(other.high) }
    }
}

/// The possible states of a membership row.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowState {
    /// Whether the membership is active.
    pub live: Maybe,
    /// Whether a row exists, active or ended.
    pub exists: Maybe,
    /// Seq up to which the user has read the channel.
    pub read: SeqRange,
    /// The channel's last seq when the user marked it as unread, or 0.
    pub marked: SeqRange,
    /// Seq up to which messages are neither shown nor counted as unread.
    pub hidden_up_to: SeqRange,
    /// The user gets the commands (`sync_once` messages) whose seq in the command channel is above this value.
    /// `u64::MAX` until the user first joins.
    pub commands: SeqRange,
}

impl Default for RowState {
    fn default() -> Self {
        let none = SeqRange::default();
        Self {
            live: Maybe::NO,
            exists: Maybe::NO,
            read: none,
            marked: none,
            hidden_up_to: none,
            commands: SeqRange::new(u64::MAX, u64::MAX),
        }
    }
}

impl RowState {
    /// Returns the state of a row that was created by the first message of a two-party channel.
    #[must_use]
    pub fn pair() -> Self {
        Self { live: Maybe::YES, exists: Maybe::YES, commands: SeqRange::default(), ..Self::default() }
    }

    /// Returns the state after a call sets the read cursor to `read`.
    ///
    /// `moved` is the resulting state if the row is active. If there is no row, one is created (semantics 6.3). An
    /// ended row stays ended.
    fn with_read_cursor(self, read: SeqRange, moved: Self) -> Self {
        // The call creates the row if the channel is public, or if the row of a new member has not been written yet.
        // The command cursor is then unknown.
        let new = Self { read, marked: moved.marked, commands: SeqRange::new(0, u64::MAX), ..Self::pair() };
        let moved = Self { live: Maybe::YES, ..moved };
        let left = Self { live: Maybe::NO, ..self };
        let ended = self.exists.yes && self.live.no;
        let outcomes = [(self.live.yes, moved), (ended, left), (self.exists.no, new)];
        let mut possible = outcomes.into_iter().filter(|(is_possible, _)| *is_possible).map(|(_, s)| s);
        let first = possible.next().unwrap_or(new);
        possible.fold(first, Self::hull)
    }

    /// Returns the state after the user joins or rejoins with the read cursor at `read`.
    ///
    /// A user who rejoins still receives the commands that were pending, and hidden messages stay hidden.
    fn joined(self, read: SeqRange, commands: SeqRange) -> Self {
        let new = Self { read, commands: self.commands.min(commands), hidden_up_to: self.hidden_up_to, ..Self::pair() };
        let unchanged = Self { live: Maybe::YES, ..self };
        match (self.live.yes, self.live.no) {
            (true, false) => unchanged,
            (true, true) => unchanged.hull(new),
            _ => new,
        }
    }

    /// Returns a state that allows everything that either state allows.
    fn hull(self, other: Self) -> Self {
        let either = |a: Maybe, b: Maybe| Maybe { yes: a.yes || b.yes, no: a.no || b.no };
        Self {
            live: either(self.live, other.live),
            exists: either(self.exists, other.exists),
            read: self.read.hull(other.read),
            marked: self.marked.hull(other.marked),
            hidden_up_to: self.hidden_up_to.hull(other.hidden_up_to),
            commands: self.commands.hull(other.commands),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum RowChangeKind {
    /// The user joined. Holds the last seq of the channel, the last seq of its command channel, and a flag that is
    /// `true` if the call added to the member list and `false` if it replaced the list.
    Joined(SeqRange, SeqRange, bool),
    /// The user was removed from the members.
    Ended,
    /// A cursor was moved. Holds the requested move, the target seq and the new [`RowState::marked`].
    Moved(CursorMove, SeqRange, SeqRange),
}

/// One change to a membership row.
#[derive(Clone, Copy, Debug)]
pub struct RowChange {
    op: Op,
    /// Time by which the row reflects the change. This can be later than the API response.
    rows_updated_at: u64,
    kind: RowChangeKind,
}

/// Returns the possible last seqs, during `call`, of the channel in `call.bounds[index]`. A call without a response has
/// no upper bound.
fn last_seq(call: &Call, index: usize) -> SeqRange {
    call.bounds.get(index).map_or(SeqRange::new(0, u64::MAX), |(_, low, high)| {
        SeqRange::new(*low, if call.ended.is_some() { *high } else { u64::MAX })
    })
}

/// Returns, for each stored seq of channel `target`, whether the message is hidden from `uid`. A message is hidden if
/// its sender restricted it to an audience (a set of users) that does not include `uid`. A message without the red dot
/// is treated as hidden, because it does not count as unread either.
///
/// A seq maps to `Maybe::ANY` if it was used for both a hidden and a visible message. A seq can be reused after a crash
/// or a log truncation. A visible message that can expire also maps to `Maybe::ANY`. The map is empty if no message of
/// the channel can be hidden.
pub fn hidden_seqs(h: &History, target: ChannelIx, uid: &str) -> BTreeMap<u64, Maybe> {
    let mut seqs = BTreeMap::new();
    if h.intents
        .iter()
        .all(|i| (i.audience.is_empty() && i.expire == 0 && i.flags.red_dot()) || i.channel != Some(target))
    {
        return seqs;
    }
    for (_, event) in &h.events {
        if let Event::Stored { channel, seq, intent, .. } = *event
            && channel == target
        {
            let audience = &h.intents[intent as usize].audience;
            let is_excluded = !audience.is_empty() && audience.iter().all(|user| h.users[*user as usize] != *uid);
            let is_hidden = Maybe::from_bool(is_excluded || !h.intents[intent as usize].flags.red_dot());
            let may_expire = h.intents[intent as usize].expire > 0 && !is_hidden.is_certain();
            let is_hidden = if may_expire { Maybe::ANY } else { is_hidden };
            seqs.entry(seq)
                .and_modify(|previous| *previous = if *previous == is_hidden { is_hidden } else { Maybe::ANY })
                .or_insert(is_hidden);
        }
    }
    seqs
}

impl RowChange {
    pub fn joined(op: Op, rows_updated_at: u64, call: &Call, is_addition: bool) -> Self {
        Self { op, rows_updated_at, kind: RowChangeKind::Joined(last_seq(call, 0), last_seq(call, 1), is_addition) }
    }

    pub const fn ended(op: Op, rows_updated_at: u64) -> Self {
        Self { op, rows_updated_at, kind: RowChangeKind::Ended }
    }

    pub fn moved(op: Op, to: CursorMove, call: &Call, hidden: &BTreeMap<u64, Maybe>) -> Self {
        let unread = if let CursorMove::Unread(n) = to { n } else { 0 };
        // Returns the read cursor at which exactly `unread` visible messages remain unread, if the channel's last seq
        // is `last`. Hidden messages do not count as unread, so each hidden message above the cursor moves the cursor
        // back by one.
        let skip_unread = |last: u64, counts_as_hidden: fn(Maybe) -> bool| {
            let hidden = hidden.range(..=last).rev().filter(|(_, is_hidden)| counts_as_hidden(**is_hidden));
            hidden.fold(last.saturating_sub(unread), |to, (seq, _)| to.saturating_sub(u64::from(*seq > to)))
        };
        let last = last_seq(call, 0);
        let seq = if let CursorMove::ReadTo(seq) | CursorMove::DeleteTo(seq) = to {
            SeqRange::new(last.low.min(seq), last.high.min(seq))
        } else {
            SeqRange::new(skip_unread(last.low, |is_hidden| is_hidden.yes), skip_unread(last.high, Maybe::is_certain))
        };
        let marked = if unread > 0 { last } else { SeqRange::default() };
        Self { op, rows_updated_at: op.ended, kind: RowChangeKind::Moved(to, seq, marked) }
    }

    /// Makes a cursor move depend on a condition, which `holds` evaluates for a time range. Returns `false` if the move
    /// certainly had no effect. Other changes are not affected.
    pub fn restrict_cursor_move(&mut self, holds: impl FnOnce((u64, u64)) -> Maybe) -> bool {
        let RowChangeKind::Moved(..) = self.kind else { return true };
        let condition = holds((self.op.started, self.op.ended));
        self.op.certain &= condition.is_certain();
        condition.yes
    }

    const fn completed_at(&self, completion: Completion) -> u64 {
        match completion {
            Completion::Response => self.op.ended,
            Completion::RowsUpdated => self.rows_updated_at,
        }
    }

    fn apply(self, s: RowState) -> RowState {
        match self.kind {
            RowChangeKind::Joined(last, commands, true) => {
                RowState { read: s.read.max(last), ..s }.joined(last, commands)
            }
            RowChangeKind::Joined(last, commands, false) => s.joined(last, commands),
            // The server may write an ended row even for a user who had no row.
            RowChangeKind::Ended => RowState { live: Maybe::NO, exists: Maybe { yes: true, no: s.exists.no }, ..s },
            RowChangeKind::Moved(CursorMove::Clear, last, _) => {
                let marked = SeqRange::new(0, if last.low < s.marked.high { s.marked.high } else { 0 });
                s.with_read_cursor(last, RowState { read: s.read.max(last), marked, ..s })
            }
            RowChangeKind::Moved(CursorMove::Unread(_) | CursorMove::ReadTo(_), to, marked) => {
                s.with_read_cursor(to, RowState { read: to.max(s.hidden_up_to), marked, ..s })
            }
            RowChangeKind::Moved(CursorMove::Delete | CursorMove::DeleteTo(_), last, _) => {
                let hidden_up_to = s.hidden_up_to.max(last);
                if s.live.is_certain() || s.exists.is_certain() {
                    RowState { hidden_up_to, ..s }
                } else {
                    // A missing row is created, unless the call hides no message.
                    let created = RowState { hidden_up_to, ..s.with_read_cursor(SeqRange::default(), s) };
                    if last.low > 0 { created } else { created.hull(s) }
                }
            }
        }
    }
}

/// Returns whether a change that ends the membership had started by time `at`.
pub fn may_have_ended(changes: &[RowChange], at: u64) -> bool {
    changes.iter().any(|t| matches!(t.kind, RowChangeKind::Ended) && t.op.started <= at)
}

/// Selects the moment from which a change to a membership row counts as complete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    /// The API response. Use this if the oracle already allows time for the rows to be updated after the response.
    Response,
    /// The time by which the rows have certainly been updated.
    RowsUpdated,
}

/// Returns the possible states of a row after all changes that started by `to`.
///
/// A change that has not completed before `from` may or may not be applied.
pub fn fold(initial: RowState, changes: &[RowChange], completion: Completion, from: u64, to: u64) -> RowState {
    let mut s = initial;
    for (i, t) in changes.iter().enumerate().filter(|(_, t)| t.op.started <= to) {
        let overlaps = |o: &RowChange| {
            o.op.started <= to
                && o.completed_at(completion) >= t.op.started
                && t.completed_at(completion) >= o.op.started
        };
        let mut others = changes.iter().enumerate().filter(|(j, o)| *j != i && overlaps(o)).map(|(_, o)| o).peekable();
        let after = t.apply(s);
        if t.op.certain && t.completed_at(completion) < from && others.peek().is_none() {
            s = after;
            continue;
        }
        // Any of the concurrent changes may have been applied last, so keep all outcomes.
        s = s.hull(after);
        for o in others {
            s = s.hull(o.apply(s));
            s = s.hull(t.apply(s));
        }
    }
    s
}
