//! The `actions` lines of a scenario, which restrict the generated workloads to the listed actions.
//!
//! An *action* is one step of a generated workload, such as a first connect, a SEND or an API call. Its *source* is the
//! name of the device or workload that takes it. `actions p0u1/dev0 0 7` keeps the actions 0 and 7 of that device, and
//! `actions` without a source keeps none. A scenario without such lines runs all actions. `sim shrink` writes them.

use super::line::Value;
use anyhow::{Result, ensure};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

/// The identity of an action, which does not depend on the other actions of a run.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ActionId {
    /// The name of the device or workload. It contains no whitespace and no `#`.
    pub source: String,
    /// The number of the action within its source.
    pub number: u64,
}

/// A set of actions, as the numbers of each source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ActionSet(BTreeMap<String, BTreeSet<u64>>);

impl ActionSet {
    /// Returns whether the set contains the action.
    #[must_use]
    pub fn contains(&self, source: &str, number: u64) -> bool {
        self.0.get(source).is_some_and(|numbers| numbers.contains(&number))
    }

    /// Adds the actions in the words that follow `actions` on a scenario line.
    pub(super) fn read(&mut self, words: &[&str]) -> Result<()> {
        let Some((source, numbers)) = words.split_first() else { return Ok(()) };
        ensure!(!numbers.is_empty(), "actions: missing numbers; expected `actions SOURCE NUMBER ...`");
        for number in numbers {
            self.0.entry((*source).to_owned()).or_default().insert(u64::parse(number)?);
        }
        Ok(())
    }

    /// Formats the set as scenario lines, one per source.
    pub(super) fn lines(&self) -> Vec<String> {
        if self.0.is_empty() {
            return vec!["actions".to_owned()];
        }
        let format = |(source, numbers): (&String, &BTreeSet<u64>)| {
            let mut line = format!("actions {source}");
            numbers.iter().for_each(|number| _ = write!(line, " {number}"));
            line
        };
        self.0.iter().map(format).collect()
    }
}

impl<'a> FromIterator<&'a ActionId> for ActionSet {
    fn from_iter<I: IntoIterator<Item = &'a ActionId>>(actions: I) -> Self {
        let mut set = Self::default();
        for action in actions {
            set.0.entry(action.source.clone()).or_default().insert(action.number);
        }
        set
    }
}
