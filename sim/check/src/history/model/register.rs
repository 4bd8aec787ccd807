//! Computes the values that a register may have held during a time range.
//!
//! A *register* is a single value, such as a channel flag, that API calls overwrite. The exact time of each write is
//! unknown. Only an interval that contains that time is known.

/// The interval in which a change took effect, in nanoseconds since the start of the run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Op {
    /// Earliest time at which the change may have taken effect.
    pub started: u64,
    /// Latest time at which the change may have taken effect. `u64::MAX` if there is no known bound.
    pub ended: u64,
    /// `true` if the change certainly took effect, `false` if it may have been lost.
    pub certain: bool,
}

/// One write to a register.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Change<T> {
    pub op: Op,
    pub value: T,
}

/// A register, represented by all writes to it.
pub type Register<T> = Vec<Change<T>>;

/// A three-valued boolean: the set of values that a condition may have had during a time range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Maybe {
    /// The condition may have been true.
    pub yes: bool,
    /// The condition may have been false.
    pub no: bool,
}

impl Maybe {
    /// Certainly true.
    pub const YES: Self = Self { yes: true, no: false };
    /// Certainly false.
    pub const NO: Self = Self { yes: false, no: true };
    /// Possibly true and possibly false.
    pub const ANY: Self = Self { yes: true, no: true };

    /// Converts a known value to [`Self::YES`] or [`Self::NO`].
    #[must_use]
    pub const fn from_bool(v: bool) -> Self {
        if v { Self::YES } else { Self::NO }
    }

    /// Returns whether the condition was certainly true.
    #[must_use]
    pub const fn is_certain(self) -> bool {
        self.yes && !self.no
    }

    /// Returns whether the condition cannot have been true.
    #[must_use]
    pub const fn is_impossible(self) -> bool {
        !self.yes
    }

    /// Returns the three-valued negation.
    #[must_use]
    pub const fn not(self) -> Self {
        Self { yes: self.no, no: self.yes }
    }

    /// Returns the three-valued conjunction.
    #[must_use]
    pub const fn and(self, other: Self) -> Self {
        Self { yes: self.yes && other.yes, no: self.no || other.no }
    }

    /// Returns the three-valued disjunction.
    #[must_use]
    pub const fn or(self, other: Self) -> Self {
        self.not().and(other.not()).not()
    }
}

/// Returns the latest start time of a write that certainly completed before `from`, or `None` if there is no such
/// write.
///
/// Every write that ended before the returned time has been overwritten.
fn cutoff<T>(changes: &[Change<T>], from: u64) -> Option<u64> {
    changes.iter().filter(|c| c.op.certain && c.op.ended < from).map(|c| c.op.started).max()
}

/// Returns the values that a register may have had at any time in `from..=to`.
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

/// Returns the values that a boolean register may have had at any time in `from..=to`. Its initial value is `false`.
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
