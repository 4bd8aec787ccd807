//! What a user's row of a channel may hold: cursors as ranges, since a row is made and moved while others write.

use super::register::{Maybe, Op};
use crate::history::{Call, ChannelIx, Event, History};
use std::collections::BTreeMap;
use wukong_api::api::CursorMove;

/// A seq that is known up to a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SeqRange {
    pub low: u64,
    pub high: u64,
}

impl SeqRange {
    #[must_use]
    pub const fn new(low: u64, high: u64) -> Self {
        Self { low, high: if high < low { low } else { high } }
    }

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

/// What a row may be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RowState {
    pub live: Maybe,
    /// Some row is there, living or ended.
    pub exists: Maybe,
    pub read: SeqRange,
    /// Nothing up to here is shown or counted.
    pub hidden_up_to: SeqRange,
    /// Where the commands of the channel begin for them; at the very end until they join for the first time.
    pub commands: SeqRange,
}

impl Default for RowState {
    fn default() -> Self {
        let none = SeqRange::default();
        Self {
            live: Maybe::NO,
            exists: Maybe::NO,
            read: none,
            hidden_up_to: none,
            commands: SeqRange::new(u64::MAX, u64::MAX),
        }
    }
}

impl RowState {
    /// As the first message of two makes it.
    #[must_use]
    pub fn pair() -> Self {
        Self { live: Maybe::YES, exists: Maybe::YES, commands: SeqRange::default(), ..Self::default() }
    }

    /// A read position was set: that of a live row moves, who has none gets one (6.3), and nobody is brought back who left.
    fn with_read_cursor(self, read: SeqRange, moved: Self) -> Self {
        // Which commands are for somebody who was on no list, only their first real row says.
        let new = Self { read, commands: SeqRange::new(0, u64::MAX), ..Self::pair() };
        let moved = Self { live: Maybe::YES, ..moved };
        let left = Self { live: Maybe::NO, ..self };
        let ended = self.exists.yes && self.live.no;
        let outcomes = [(self.live.yes, moved), (ended, left), (self.exists.no, new)];
        let mut possible = outcomes.into_iter().filter(|(is_possible, _)| *is_possible).map(|(_, s)| s);
        let first = possible.next().unwrap_or(new);
        possible.fold(first, Self::hull)
    }

    /// They take part, for the first time or again, and have read up to here. Who comes back takes the commands that waited.
    fn joined(self, read: SeqRange, commands: SeqRange) -> Self {
        let new = Self { read, commands: self.commands.min(commands), ..Self::pair() };
        let unchanged = Self { live: Maybe::YES, ..self };
        match (self.live.yes, self.live.no) {
            (true, false) => unchanged,
            (true, true) => unchanged.hull(new),
            _ => new,
        }
    }

    fn hull(self, other: Self) -> Self {
        let either = |a: Maybe, b: Maybe| Maybe { yes: a.yes || b.yes, no: a.no || b.no };
        Self {
            live: either(self.live, other.live),
            exists: either(self.exists, other.exists),
            read: self.read.hull(other.read),
            hidden_up_to: self.hidden_up_to.hull(other.hidden_up_to),
            commands: self.commands.hull(other.commands),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum RowChangeKind {
    /// They take part; with the channel's last seq, and that of its commands. True: they were not on the list before.
    Joined(SeqRange, SeqRange, bool),
    /// They are denied no more.
    Readmitted,
    Ended,
    /// With the seq to which it moves.
    Moved(CursorMove, SeqRange),
}

/// Something that changes a row.
#[derive(Clone, Copy, Debug)]
pub struct RowChange {
    op: Op,
    /// When the row has followed, which may be after the answer.
    rows_updated_at: u64,
    kind: RowChangeKind,
}

/// What a call knew of a channel's end; without an answer nobody knows how far it went.
fn last_seq(call: &Call, index: usize) -> SeqRange {
    call.bounds.get(index).map_or(SeqRange::new(0, u64::MAX), |(_, low, high)| {
        SeqRange::new(*low, if call.ended.is_some() { *high } else { u64::MAX })
    })
}

/// Whether the seqs of a channel are hidden from a user. After a crash or a cut another message may have taken the place of one.
pub fn hidden_seqs(h: &History, target: ChannelIx, uid: &str) -> BTreeMap<u64, Maybe> {
    let mut seqs = BTreeMap::new();
    if h.intents.iter().all(|i| i.audience.is_empty() || i.channel != Some(target)) {
        return seqs;
    }
    for (_, event) in &h.events {
        if let Event::Stored { channel, seq, intent, .. } = *event
            && channel == target
        {
            let audience = &h.intents[intent as usize].audience;
            let is_hidden =
                Maybe::from_bool(!audience.is_empty() && audience.iter().all(|user| h.users[*user as usize] != *uid));
            seqs.entry(seq)
                .and_modify(|previous| *previous = if *previous == is_hidden { is_hidden } else { Maybe::ANY })
                .or_insert(is_hidden);
        }
    }
    seqs
}

impl RowChange {
    pub fn joined(op: Op, rows_updated_at: u64, call: &Call, is_new: bool) -> Self {
        Self { op, rows_updated_at, kind: RowChangeKind::Joined(last_seq(call, 0), last_seq(call, 1), is_new) }
    }

    pub const fn readmitted(op: Op, rows_updated_at: u64) -> Self {
        Self { op, rows_updated_at, kind: RowChangeKind::Readmitted }
    }

    pub const fn ended(op: Op, rows_updated_at: u64) -> Self {
        Self { op, rows_updated_at, kind: RowChangeKind::Ended }
    }

    pub fn moved(op: Op, to: CursorMove, call: &Call, hidden: &BTreeMap<u64, Maybe>) -> Self {
        let unread = if let CursorMove::Unread(n) = to { n } else { 0 };
        let skip_unread = |last: u64, counts: fn(Maybe) -> bool| {
            let hidden = hidden.range(..=last).rev().filter(|(_, is_hidden)| counts(**is_hidden));
            hidden.fold(last.saturating_sub(unread), |to, (seq, _)| to.saturating_sub(u64::from(*seq > to)))
        };
        let last = last_seq(call, 0);
        let seq =
            SeqRange::new(skip_unread(last.low, |is_hidden| is_hidden.yes), skip_unread(last.high, Maybe::is_certain));
        Self { op, rows_updated_at: op.ended, kind: RowChangeKind::Moved(to, seq) }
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
            // All is unread again; of commands they still have to take those that they had not.
            RowChangeKind::Readmitted => s.joined(SeqRange::default(), s.commands),
            // Even of somebody who had none a row may stay that says so.
            RowChangeKind::Ended => RowState { live: Maybe::NO, exists: Maybe { yes: true, no: s.exists.no }, ..s },
            RowChangeKind::Moved(CursorMove::Clear, last) => {
                s.with_read_cursor(last, RowState { read: s.read.max(last), ..s })
            }
            RowChangeKind::Moved(CursorMove::Unread(_), to) => {
                s.with_read_cursor(to, RowState { read: to.max(s.hidden_up_to), ..s })
            }
            RowChangeKind::Moved(CursorMove::Delete, last) => {
                let hidden_up_to = s.hidden_up_to.max(last);
                if s.live.is_certain() {
                    RowState { hidden_up_to, ..s }
                } else {
                    RowState { hidden_up_to: s.hidden_up_to.hull(hidden_up_to), ..s }
                }
            }
        }
    }
}

pub fn may_have_ended(changes: &[RowChange], at: u64) -> bool {
    changes.iter().any(|t| matches!(t.kind, RowChangeKind::Ended) && t.op.started <= at)
}

/// What a change counts from: its answer, for whoever allows time for the rows to follow, or the moment when they certainly have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Completion {
    Response,
    RowsUpdated,
}

/// The row after all that may have changed it by `to`; what is not over when `from` comes may be or not.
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
        // Of those that overlap any may be the last: all outcomes stay possible.
        s = s.hull(after);
        for o in others {
            s = s.hull(o.apply(s));
            s = s.hull(t.apply(s));
        }
    }
    s
}
