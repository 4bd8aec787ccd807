//! What a user's row of a channel may hold: cursors as ranges, since a row is made and moved while others write.

use super::fate::{Maybe, Op};
use crate::history::{Call, ChannelIx, Event, History};
use std::collections::BTreeMap;
use wukong_api::api::CursorMove;

/// A seq that is known up to a range.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Range {
    pub low: u64,
    pub high: u64,
}

impl Range {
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
    pub there: Maybe,
    pub read: Range,
    /// Nothing up to here is shown or counted.
    pub floor: Range,
    /// Where the commands of the channel begin for them; at the very end until they join for the first time.
    pub commands: Range,
}

impl Default for RowState {
    fn default() -> Self {
        let none = Range::default();
        Self { live: Maybe::NO, there: Maybe::NO, read: none, floor: none, commands: Range::new(u64::MAX, u64::MAX) }
    }
}

impl RowState {
    /// As the first message of two makes it.
    #[must_use]
    pub fn pair() -> Self {
        Self { live: Maybe::YES, there: Maybe::YES, commands: Range::default(), ..Self::default() }
    }

    /// A read position was set: that of a live row moves, who has none gets one (6.3), and nobody is brought back who left.
    fn begun(self, read: Range, moved: Self) -> Self {
        // Which commands are for somebody who was on no list, only their first real row says.
        let new = Self { read, commands: Range::new(0, u64::MAX), ..Self::pair() };
        let moved = Self { live: Maybe::YES, ..moved };
        let left = Self { live: Maybe::NO, ..self };
        let ended = self.there.yes && self.live.no;
        let outcomes = [(self.live.yes, moved), (ended, left), (self.there.no, new)];
        let mut possible = outcomes.into_iter().filter(|(may, _)| *may).map(|(_, s)| s);
        let first = possible.next().unwrap_or(new);
        possible.fold(first, Self::hull)
    }

    /// They take part, for the first time or again, and have read up to here. Who comes back takes the commands that waited.
    fn joined(self, read: Range, commands: Range) -> Self {
        let begun = Self { read, commands: self.commands.min(commands), ..Self::pair() };
        let kept = Self { live: Maybe::YES, ..self };
        match (self.live.yes, self.live.no) {
            (true, false) => kept,
            (true, true) => kept.hull(begun),
            _ => begun,
        }
    }

    fn hull(self, other: Self) -> Self {
        let either = |a: Maybe, b: Maybe| Maybe { yes: a.yes || b.yes, no: a.no || b.no };
        Self {
            live: either(self.live, other.live),
            there: either(self.there, other.there),
            read: self.read.hull(other.read),
            floor: self.floor.hull(other.floor),
            commands: self.commands.hull(other.commands),
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Kind {
    /// They take part; with the channel's last seq, and that of its commands. True: they were not on the list before.
    Joined(Range, Range, bool),
    /// They are denied no more.
    Readmitted,
    Ended,
    /// With the seq to which it moves.
    Moved(CursorMove, Range),
}

/// Something that changes a row.
#[derive(Clone, Copy, Debug)]
pub struct Touch {
    op: Op,
    /// When the row has followed, which may be after the answer.
    follows: u64,
    kind: Kind,
}

/// What a call knew of a channel's end; without an answer nobody knows how far it went.
fn last(call: &Call, at: usize) -> Range {
    call.bounds.get(at).map_or(Range::new(0, u64::MAX), |(_, low, high)| {
        Range::new(*low, if call.ended.is_some() { *high } else { u64::MAX })
    })
}

/// Whether the seqs of a channel are hidden from a user. After a crash or a cut another message may have taken the place of one.
pub fn hidden(h: &History, of: ChannelIx, uid: &str) -> BTreeMap<u64, Maybe> {
    let mut seqs = BTreeMap::new();
    if h.intents.iter().all(|i| i.only.is_empty() || i.channel != Some(of)) {
        return seqs;
    }
    for (_, event) in &h.events {
        if let Event::Stored { channel, seq, intent, .. } = *event
            && channel == of
        {
            let only = &h.intents[intent as usize].only;
            let is = Maybe::is(!only.is_empty() && only.iter().all(|user| h.users[*user as usize] != *uid));
            seqs.entry(seq).and_modify(|was| *was = if *was == is { is } else { Maybe::ANY }).or_insert(is);
        }
    }
    seqs
}

impl Touch {
    pub fn joined(op: Op, follows: u64, call: &Call, anew: bool) -> Self {
        Self { op, follows, kind: Kind::Joined(last(call, 0), last(call, 1), anew) }
    }

    pub const fn readmitted(op: Op, follows: u64) -> Self {
        Self { op, follows, kind: Kind::Readmitted }
    }

    pub const fn ended(op: Op, follows: u64) -> Self {
        Self { op, follows, kind: Kind::Ended }
    }

    pub fn moved(op: Op, to: CursorMove, call: &Call, hidden: &BTreeMap<u64, Maybe>) -> Self {
        let unread = if let CursorMove::Unread(n) = to { n } else { 0 };
        let back = |last: u64, counts: fn(Maybe) -> bool| {
            let hidden = hidden.range(..=last).rev().filter(|(_, is)| counts(**is));
            hidden.fold(last.saturating_sub(unread), |to, (seq, _)| to.saturating_sub(u64::from(*seq > to)))
        };
        let last = last(call, 0);
        let seq = Range::new(back(last.low, |is| is.yes), back(last.high, Maybe::certainly));
        Self { op, follows: op.ended, kind: Kind::Moved(to, seq) }
    }

    const fn over(&self, by: By) -> u64 {
        match by {
            By::Answers => self.op.ended,
            By::Rows => self.follows,
        }
    }

    fn apply(self, s: RowState) -> RowState {
        match self.kind {
            Kind::Joined(last, commands, true) => RowState { read: s.read.max(last), ..s }.joined(last, commands),
            Kind::Joined(last, commands, false) => s.joined(last, commands),
            // All is unread again; of commands they still have to take those that they had not.
            Kind::Readmitted => s.joined(Range::default(), s.commands),
            // Even of somebody who had none a row may stay that says so.
            Kind::Ended => RowState { live: Maybe::NO, there: Maybe { yes: true, no: s.there.no }, ..s },
            Kind::Moved(CursorMove::Clear, last) => s.begun(last, RowState { read: s.read.max(last), ..s }),
            Kind::Moved(CursorMove::Unread(_), to) => s.begun(to, RowState { read: to.max(s.floor), ..s }),
            Kind::Moved(CursorMove::Delete, last) => {
                let floor = s.floor.max(last);
                if s.live.certainly() { RowState { floor, ..s } } else { RowState { floor: s.floor.hull(floor), ..s } }
            }
        }
    }
}

pub fn ends(touches: &[Touch], by: u64) -> bool {
    touches.iter().any(|t| matches!(t.kind, Kind::Ended) && t.op.began <= by)
}

/// What a change counts from: its answer, for whoever allows time for the rows to follow, or the moment when they certainly have.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum By {
    Answers,
    Rows,
}

/// The row after all that may have changed it by `to`; what is not over when `from` comes may be or not.
pub fn fold(first: RowState, touches: &[Touch], by: By, from: u64, to: u64) -> RowState {
    let mut s = first;
    for (i, t) in touches.iter().enumerate().filter(|(_, t)| t.op.began <= to) {
        let meets = |o: &Touch| o.op.began <= to && o.over(by) >= t.op.began && t.over(by) >= o.op.began;
        let mut others = touches.iter().enumerate().filter(|(j, o)| *j != i && meets(o)).map(|(_, o)| o).peekable();
        let after = t.apply(s);
        if t.op.certain && t.over(by) < from && others.peek().is_none() {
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
