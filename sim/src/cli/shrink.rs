//! `sim shrink`: minimizes a failing scenario, keeping each change only if the same invariant is still violated.

use crate::run::run_catching_panics;
use crate::world::RunOptions;
use std::time::{Duration, Instant};
use wukong_check::scenario::{Population, Scenario};
use wukong_core::Shard;

/// Removes as many elements from `list` as possible, as long as `still_fails` returns `true` for the remaining
/// elements.
///
/// Tries to remove contiguous chunks, starting with half of the list and halving the chunk size in each pass.
pub fn minimize<T: Clone>(list: &[T], mut still_fails: impl FnMut(&[T]) -> bool) -> Vec<T> {
    let mut best = list.to_vec();
    let mut chunk = best.len().div_ceil(2);
    while chunk > 0 {
        let mut at = 0;
        while at < best.len() {
            let mut candidate = best.clone();
            candidate.drain(at..(at + chunk).min(candidate.len()));
            if still_fails(&candidate) {
                best = candidate;
            } else {
                at += chunk;
            }
        }
        chunk /= 2;
    }
    best
}

/// The state of one minimization.
struct Shrinker {
    /// The smallest failing scenario found so far.
    best: Scenario,
    /// The invariant that every candidate must violate.
    invariant: &'static str,
    options: RunOptions,
    deadline: Instant,
    runs: u32,
}

impl Shrinker {
    /// Runs `candidate` and makes it the new best if it violates the same invariant. Returns `true` in that case.
    fn try_candidate(&mut self, candidate: Scenario) -> bool {
        if candidate == self.best || Instant::now() > self.deadline {
            return false;
        }
        self.runs += 1;
        let fails = run_catching_panics::<Shard>(&candidate, self.options)
            .violations
            .iter()
            .any(|v| v.invariant == self.invariant);
        if fails {
            self.best = candidate;
        }
        fails
    }

    /// Removes the faults that the failure does not need. Returns `true` if any fault was removed.
    fn shrink_faults(&mut self) -> bool {
        let all = self.best.faults.clone();
        let remaining =
            minimize(&all, |faults| self.try_candidate(Scenario { faults: faults.to_vec(), ..self.best.clone() }));
        remaining.len() < all.len()
    }

    /// Removes the membership changes that the failure does not need. Returns `true` if any change was removed.
    fn shrink_changes(&mut self) -> bool {
        let all = self.best.changes.clone();
        let remaining =
            minimize(&all, |changes| self.try_candidate(Scenario { changes: changes.to_vec(), ..self.best.clone() }));
        remaining.len() < all.len()
    }

    /// Removes the feeds and interceptors that the failure does not need. Returns `true` if any was removed.
    fn shrink_hooks(&mut self) -> bool {
        let Scenario { feeds, interceptors, .. } = self.best.clone();
        let remaining_feeds =
            minimize(&feeds, |feeds| self.try_candidate(Scenario { feeds: feeds.to_vec(), ..self.best.clone() }));
        let remaining_interceptors = minimize(&interceptors, |remaining| {
            self.try_candidate(Scenario { interceptors: remaining.to_vec(), ..self.best.clone() })
        });
        remaining_feeds.len() + remaining_interceptors.len() < feeds.len() + interceptors.len()
    }

    /// Tries to simplify each setting and to disable each kind of client behavior. Returns `true` if any change was
    /// kept.
    fn shrink_values(&mut self) -> bool {
        let mut shrunk = false;
        let edits: [fn(&mut Scenario); 22] = [
            |s| s.run.events /= 2,
            |s| s.run.length.0 = s.run.length.0 * 2 / 3,
            |s| s.node.shards = (s.node.shards / 2).max(1),
            |s| s.node.slots = (s.node.slots / 2).max(1),
            |s| s.run.drift = 0,
            |s| s.registers.count /= 2,
            |s| s.chat = <_>::default(),
            |s| s.chat.floors = false,
            |s| s.device_sync = <_>::default(),
            |s| s.notifications = <_>::default(),
            |s| s.node.strict = false,
            |s| s.node.page_size.0 = None,
            |s| s.time.chunk = 0,
            |s| s.time.inputs = 1,
            |s| s.time.turn = (0, 0),
            |s| s.node.token_auth = false,
            |s| s.run.recovery = wukong_check::scenario::RecoveryLength::Short,
            |s| s.node.overlay = wukong_check::scenario::Size::Large,
            |s| s.node.dedup = wukong_check::scenario::Size::Large,
            |s| s.node.conversations = wukong_check::scenario::Size::Large,
            |s| s.populations.iter_mut().for_each(|p| p.users = (p.users / 2).max(2)),
            |s| s.populations.iter_mut().for_each(|p| p.devices = (p.devices / 2).max(1)),
        ];
        for edit in edits {
            let mut candidate = self.best.clone();
            edit(&mut candidate);
            shrunk |= self.try_candidate(candidate);
        }
        let weights: [fn(&mut Population) -> &mut u32; 16] = [
            |p| &mut p.abort,
            |p| &mut p.disconnect,
            |p| &mut p.idle,
            |p| &mut p.garbage,
            |p| &mut p.freeze,
            |p| &mut p.sync,
            |p| &mut p.set_token,
            |p| &mut p.duplicate,
            |p| &mut p.conflict,
            |p| &mut p.bad_signature,
            |p| &mut p.bad_channel,
            |p| &mut p.no_msg_no,
            |p| &mut p.unencrypted,
            |p| &mut p.to_self,
            |p| &mut p.peers,
            |p| &mut p.burst,
        ];
        for (i, weight) in weights.iter().enumerate() {
            // Set each field to its minimum, which is 1 for the last two fields (`peers` and `burst`) and 0 for the
            // others.
            let min = u32::from(i >= 14);
            let mut candidate = self.best.clone();
            candidate.populations.iter_mut().for_each(|p| *weight(p) = min);
            shrunk |= self.try_candidate(candidate);
        }
        shrunk
    }
}

/// Returns the smallest failing scenario found within `budget`, or `None` if `scenario` does not fail.
#[must_use]
pub fn shrink(scenario: &Scenario, options: RunOptions, budget: Duration) -> Option<Scenario> {
    let invariant = run_catching_panics::<Shard>(scenario, options).violations.first()?.invariant;
    let mut s = Shrinker { best: scenario.clone(), invariant, options, deadline: Instant::now() + budget, runs: 0 };
    // `|` does not short-circuit, so each pass tries all kinds of reduction.
    while (s.shrink_hooks() | s.shrink_faults() | s.shrink_changes() | s.shrink_values()) && Instant::now() < s.deadline
    {
    }
    eprintln!("{} runs, {} faults left", s.runs, s.best.faults.len());
    Some(s.best)
}
