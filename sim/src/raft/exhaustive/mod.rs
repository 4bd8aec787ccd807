//! A bounded model checker for a slot, or for a slot with one channel.
//!
//! Within small bounds (a few epochs and entries, one crash), the search tries every order of message deliveries, write
//! completions, timers and crashes. Every state is checked by the oracles that do not depend on time. Message loss is
//! modeled by never delivering a message. Time advances only when a timer fires or the slot holds an election.

mod state;

use crate::panics::{PANIC, catch_panic};
use state::{Action, SearchState};
use std::collections::{HashSet, VecDeque};
use wukong_check::history::Violation;

/// Number of queued states above which the search switches from breadth-first to depth-first, to limit memory use.
const QUEUE_MAX: usize = 60_000;

/// The initial state of a search, and the group whose events it orders.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Setup {
    /// A slot with three voters, right after boot
    Boot,
    /// A slot with three voters and a leader
    Elected,
    /// Like `elected`, with a read in place of the crash
    Reads,
    /// A slot whose leader is replaced by a learner through a joint config
    Membership,
    /// A channel with three voters, whose slot elects another leader
    Channel,
    /// A channel whose slot replaces one of three voters
    Barrier,
}

impl Setup {
    /// Returns the default bounds of this search.
    #[must_use]
    pub const fn bounds(self) -> Bounds {
        let none =
            Bounds { epochs: 2, entries: 1, crashes: 0, elections: 1, ticks: 0, reads: 0, evictions: 0, changes: 0 };
        match self {
            Self::Boot => Bounds { entries: 0, crashes: 1, ..none },
            Self::Elected => Bounds { crashes: 1, ..none },
            Self::Reads => Bounds { reads: 1, ..none },
            Self::Membership => Bounds { entries: 0, changes: 2, ..none },
            Self::Channel => Bounds { reads: 1, evictions: 1, ..none },
            Self::Barrier => Bounds { elections: 0, changes: 3, ..none },
        }
    }
}

/// Limits on what can happen in one execution, that is, on one path from the initial state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bounds {
    /// The highest epoch that the slot may reach.
    pub epochs: u64,
    /// Maximum number of proposed entries.
    pub entries: u8,
    /// Maximum number of crashes.
    pub crashes: u8,
    /// Maximum number of elections in the slot.
    pub elections: u8,
    /// Maximum number of timer ticks that do not start an election, such as those for heartbeats, retries and
    /// quiescence (stopping the timers of an idle group).
    pub ticks: u8,
    /// Maximum number of reads.
    pub reads: u8,
    /// Maximum number of evictions of the channel from memory.
    pub evictions: u8,
    /// Maximum number of operator steps: a config change, or a round of requests for the barrier.
    pub changes: u8,
}

/// The statistics and the verdict of a search.
#[derive(Clone, Debug, Default)]
pub struct SearchResult {
    /// Number of distinct states visited.
    pub states: u64,
    /// Number of transitions tried.
    pub steps: u64,
    /// Number of actions on the longest path to a state whose successors were tried.
    pub depth: u32,
    /// `false` if the search stopped at the state limit. Only meaningful if there is no violation.
    pub complete: bool,
    /// The first violation found, with a description of each action that leads to it.
    pub violation: Option<(Violation, Vec<String>)>,
}

/// Visits the states within `bounds`, and stops at the first violation or after `states_max` states. The order is
/// breadth-first, except while the queue of states is very long.
#[must_use]
pub fn search(setup: Setup, bounds: Bounds, states_max: u64) -> SearchResult {
    let mut root = SearchState::new(setup, bounds);
    let start = root.clone();
    let mut visited: HashSet<u64> = HashSet::from([root.hash()]);
    // For each state, the index of its parent and the action that led to it. The action of the root is a placeholder.
    let mut parents: Vec<(u32, Action)> = vec![(0, Action::Sync(0))];
    let mut queue: VecDeque<(u32, u32, SearchState)> = VecDeque::from([(0, 0, root)]);
    let mut result = SearchResult { states: 1, complete: true, ..SearchResult::default() };
    while let Some((id, depth, state)) = if queue.len() > QUEUE_MAX { queue.pop_back() } else { queue.pop_front() } {
        result.depth = result.depth.max(depth);
        for action in state.enabled_actions() {
            let mut next = state.clone();
            result.steps += 1;
            let violation = match catch_panic(|| next.apply(action)) {
                Ok(false) => continue,
                Ok(true) => next.violation().cloned(),
                Err(error) => Some(Violation::new(PANIC, 0, error.to_string())),
            };
            if let Some(v) = violation {
                parents.push((id, action));
                result.violation = Some((v, describe_path(start, &parents)));
                return result;
            }
            if !visited.insert(next.hash()) {
                continue;
            }
            if result.states >= states_max {
                result.complete = false;
                return result;
            }
            result.states += 1;
            parents.push((id, action));
            queue.push_back((parents.len() as u32 - 1, depth + 1, next));
        }
    }
    result
}

/// Replays the path from the initial `state` to the last entry of `parents`, and returns a description of each action.
fn describe_path(mut state: SearchState, parents: &[(u32, Action)]) -> Vec<String> {
    let mut actions = Vec::new();
    let mut at = parents.len() - 1;
    while at > 0 {
        actions.push(parents[at].1);
        at = parents[at].0 as usize;
    }
    let mut lines = Vec::new();
    while let Some(action) = actions.pop() {
        lines.push(state.describe(action));
        // The last action may panic.
        if !actions.is_empty() {
            state.apply(action);
        }
    }
    lines
}
