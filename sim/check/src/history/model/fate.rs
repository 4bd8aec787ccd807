//! Changes whose moment is known up to a span, and what they may have left.

/// A change: it happened between `began` and `ended`, or, when it is not certain, perhaps never.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Op {
    pub began: u64,
    /// `u64::MAX`: nobody knows.
    pub ended: u64,
    pub certain: bool,
}

/// A value that was written.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Changed<T> {
    pub op: Op,
    pub to: T,
}

pub type Register<T> = Vec<Changed<T>>;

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
    pub const fn is(v: bool) -> Self {
        if v { Self::YES } else { Self::NO }
    }

    #[must_use]
    pub const fn certainly(self) -> bool {
        self.yes && !self.no
    }

    #[must_use]
    pub const fn never(self) -> bool {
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
fn horizon<T>(all: &[Changed<T>], from: u64) -> Option<u64> {
    all.iter().filter(|c| c.op.certain && c.op.ended < from).map(|c| c.op.began).max()
}

/// Values that a register may have had at some moment of `from..=to`.
pub fn values<T: Clone + PartialEq>(all: &[Changed<T>], first: &T, from: u64, to: u64) -> Vec<T> {
    let horizon = horizon(all, from);
    let mut out = Vec::new();
    if horizon.is_none() {
        out.push(first.clone());
    }
    for c in all {
        if c.op.began <= to && horizon.is_none_or(|h| c.op.ended >= h) && !out.contains(&c.to) {
            out.push(c.to.clone());
        }
    }
    out
}

/// The same for a switch that begins as off.
pub fn holds(all: &[Changed<bool>], from: u64, to: u64) -> Maybe {
    let horizon = horizon(all, from);
    let mut seen = Maybe { yes: false, no: horizon.is_none() };
    for c in all {
        if c.op.began <= to && horizon.is_none_or(|h| c.op.ended >= h) {
            seen.yes |= c.to;
            seen.no |= !c.to;
        }
    }
    seen
}
