//! Gives each action of a generated workload an identity and its own random numbers, so that `sim shrink` can remove
//! single actions without changing the others.
//!
//! A workload follows three rules:
//!
//! 1. It takes the times of its actions from [`World::schedule_rng`], and from nothing that an action changes.
//! 2. It calls [`World::next_action`] at each of these times, or [`World::start_action`] if it numbers its actions
//!    itself. It skips the action if the result is `None`.
//! 3. It makes all choices of the action with the returned generator.
//!
//! Retries and other consequences of an action are not actions.

use super::World;
use std::collections::BTreeMap;
use wukong_check::rng::Rng;
use wukong_check::scenario::actions::ActionId;

/// The actions of a run.
#[derive(Clone, Debug, Default)]
pub struct ActionLog {
    /// The number of the next action of each source that uses [`World::next_action`].
    next_numbers: BTreeMap<String, u64>,
    /// The actions that have run, in order.
    pub started: Vec<ActionId>,
}

impl<M> World<M> {
    /// Returns a generator for the schedule of `source`. It depends only on the seed, the source and the current time.
    pub(crate) fn schedule_rng(&self, source: &str) -> Rng {
        Rng::fork(!self.scenario.seed, source, self.now)
    }

    /// Records that an action starts, and returns its generator. Returns `None` if the scenario omits the action.
    pub(crate) fn start_action(&mut self, source: &str, number: u64) -> Option<Rng> {
        if self.scenario.actions.as_ref().is_some_and(|kept| !kept.contains(source, number)) {
            return None;
        }
        self.actions.started.push(ActionId { source: source.to_owned(), number });
        Some(Rng::fork(self.scenario.seed, source, number))
    }

    /// Starts the action of `source` with the next number. An action that is not possible, such as a SEND without a
    /// connection, returns `None` but still uses its number.
    pub(crate) fn next_action(&mut self, source: &str, is_possible: bool) -> Option<Rng> {
        let next = self.actions.next_numbers.entry(source.to_owned()).or_default();
        let number = std::mem::replace(next, *next + 1);
        if is_possible { self.start_action(source, number) } else { None }
    }
}
