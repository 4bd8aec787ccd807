//! Changes whose moment is known up to a span, and what they may have left.

/// A change: it happened between `began` and `ended`, or, when it is not certain, perhaps never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Op {
    pub started: u64,
    /// `u64::MAX`: nobody knows.
    pub ended: u64,
    pub certain: bool,
}

/// A value that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<T> {
    pub op: Op,
    pub value: T,
}

pub type Register<T> = Vec<Change<T>>;

/// What a yes-or-no question may have been answered within a span.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Maybe {
    pub yes: bool,
    pub no: bool,
}

impl Maybe {
    pub const YES: Self = Self { yes: true, no: false };
    pub const NO: Self = Self { yes: false, no: true };
    pub const ANY: Self = Self { yes: true, no: true };

    #[must_use]
    pub const fn from_bool(v: bool) -> Self {
        if v { Self::YES } else { Self::NO }
    }

    #[must_use]
    pub const fn is_certain(self) -> bool {
        self.yes && !self.no
    }

    #[must_use]
    pub const fn is_impossible(self) -> bool {
        !self.yes
    }

    #[must_use]
    pub const fn not(self) -> Self {
        Self { yes: self.no, no: self.yes }
    }

    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self { yes: self.yes && other.yes, no: self.no || other.no }
    }

    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        self.not().and(other.not()).not()
    }
}

/// Everything before this is over: the last change that is certainly in effect when the span begins began then.
fn cutoff<T>(changes: &[Change<T>], from: u64) -> Option<u64> {
    changes.iter().filter(|c| c.op.certain && c.op.ended < from).map(|c| c.op.started).max()
}

/// Values that a register may have had at some moment of `from..=to`.
pub fn possible_values<T: Clone + PartialEq>(changes: &[Change<T>], initial: &T, from: u64, to: u64) -> Vec<T> {
    let cutoff = cutoff(changes, from);
    let mut out = Vec::new();
    if cutoff.is_none() {
        out.push(initial.clone());
    }
    for c in changes {
        if c.op.started <= to && cutoff.is_none_or(|h| c.op.ended >= h) && !out.contains(&c.value) {
            out.push(c.value.clone());
        }
    }
    out
}

/// The same for a switch that begins as off.
pub fn possible_flag(changes: &[Change<bool>], from: u64, to: u64) -> Maybe {
    let cutoff = cutoff(changes, from);
    let mut possible = Maybe { yes: false, no: cutoff.is_none() };
    for c in changes {
        if c.op.started <= to && cutoff.is_none_or(|h| c.op.ended >= h) {
            possible.yes |= c.value;
            possible.no |= !c.value;
        }
    }
    possible
}
