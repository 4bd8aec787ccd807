//! The counts that an oracle returns.

/// The number of cases that an oracle has checked and exempted.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cases {
    /// Cases for which the oracle enforced the full requirement.
    pub checked: u64,
    /// Cases for which the oracle dropped the requirement or extended its time limit.
    pub exempted: u64,
}

impl Cases {
    /// Counts one case.
    pub(crate) const fn count(&mut self, is_exempt: bool) {
        if is_exempt { self.exempted += 1 } else { self.checked += 1 }
    }

    /// Returns the checked cases as a percentage of all cases, rounded down. Returns 0 if there are no cases.
    #[must_use]
    pub fn percent_checked(self) -> u64 {
        (100 * self.checked).checked_div(self.checked + self.exempted).unwrap_or(0)
    }
}

impl From<u64> for Cases {
    fn from(checked: u64) -> Self {
        Self { checked, exempted: 0 }
    }
}

impl std::ops::AddAssign for Cases {
    fn add_assign(&mut self, other: Self) {
        self.checked += other.checked;
        self.exempted += other.exempted;
    }
}
