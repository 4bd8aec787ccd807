//! Checks FAIRNESS: a shard serves the state machines that wait for a scarce resource in the order of their arrival.
//!
//! A waiter is *passed* if a later waiter, or a state machine that has not waited, uses the resource. That is allowed
//! only for a limited number of *overdrafts* (uses while it is exhausted). A waiter that gets nothing keeps its place.

use anyhow::{Result, bail, ensure};
use std::collections::BTreeMap;
use wukong_core::ShardConfig;
use wukong_core::Waiter;
use wukong_core::instrument::{Resource, WaitEvent};
use wukong_core::shard_msg::WorkClass;

/// The place of a waiter in the expected order.
#[derive(Clone, Copy, Debug)]
struct Place {
    /// The arrival number.
    number: u64,
    /// The value of `Waiters::overdrafts` at the arrival.
    overdrafts: u64,
}

/// The waiters of one resource.
#[derive(Debug)]
struct Waiters<W> {
    places: BTreeMap<W, Place>,
    /// The keys of `places` by arrival number.
    order: BTreeMap<u64, W>,
    /// The waiter that is running, its place, and whether it has used the resource.
    running: Option<(W, Place, bool)>,
    overdrafts: u64,
}

impl<W> Default for Waiters<W> {
    fn default() -> Self {
        Self { places: BTreeMap::new(), order: BTreeMap::new(), running: None, overdrafts: 0 }
    }
}

/// The expected order of the waiters of one shard.
#[derive(Debug)]
pub struct FairnessOracle<W = Waiter> {
    resources: BTreeMap<Resource, Waiters<W>>,
    /// The number of deliveries that may overtake a backlog.
    overtaking_max: u64,
    last_number: u64,
    /// The arrival number of the waiter that is running, whichever resource it has waited for.
    running_number: Option<u64>,
}

impl<W: Copy + Ord + std::fmt::Debug> FairnessOracle<W> {
    /// Creates the oracle for a shard that starts with `config`.
    #[must_use]
    pub fn new(config: &ShardConfig) -> Self {
        Self {
            resources: BTreeMap::new(),
            overtaking_max: config.page_sizes.drain.into(),
            last_number: 0,
            running_number: None,
        }
    }

    /// Returns the number of state machines that wait for `resource`.
    #[must_use]
    pub fn waiter_count(&self, resource: Resource) -> usize {
        self.resources.get(&resource).map_or(0, |waiters| waiters.order.len())
    }

    /// Returns whether any state machine waits.
    #[must_use]
    pub fn has_waiters(&self) -> bool {
        self.resources.values().any(|waiters| !waiters.order.is_empty())
    }

    /// Returns how many overdrafts of `resource` may pass a waiter.
    const fn overdrafts_max(&self, resource: Resource) -> u64 {
        match resource {
            Resource::Credit(_, WorkClass::Deliver) => self.overtaking_max,
            Resource::Credit(_, WorkClass::Admit | WorkClass::Route | WorkClass::Push) | Resource::Link(_) => 0,
        }
    }

    /// Applies one event of the shard.
    ///
    /// # Errors
    /// Returns a description of the violation if a waiter has been passed too often.
    pub fn on_event(&mut self, resource: Resource, event: WaitEvent<W>) -> Result<()> {
        let overdrafts_max = self.overdrafts_max(resource);
        let waiters = self.resources.entry(resource).or_default();
        match event {
            WaitEvent::Wait(waiter) if !waiters.places.contains_key(&waiter) => {
                self.last_number += 1;
                let place = match waiters.running {
                    Some((running, place, false)) if running == waiter => place,
                    _ => Place { number: self.last_number, overdrafts: waiters.overdrafts },
                };
                waiters.places.insert(waiter, place);
                waiters.order.insert(place.number, waiter);
            }
            WaitEvent::Wait(_) => {}
            WaitEvent::Resume(waiter) => {
                let place = waiters.places.remove(&waiter);
                place.inspect(|place| _ = waiters.order.remove(&place.number));
                waiters.running = place.map(|place| (waiter, place, false));
                self.running_number = place.map(|place| place.number);
            }
            WaitEvent::Pause => {
                waiters.running = None;
                self.running_number = None;
            }
            WaitEvent::Use => return waiters.on_use(resource),
            WaitEvent::Overdraft => return waiters.on_overdraft(resource, self.running_number, overdrafts_max),
            WaitEvent::Close => *waiters = Waiters::default(),
        }
        Ok(())
    }
}

impl<W: Copy + Ord + std::fmt::Debug> Waiters<W> {
    fn on_use(&mut self, resource: Resource) -> Result<()> {
        let user = self.running.as_mut().map(|(waiter, place, has_used)| {
            *has_used = true;
            (*waiter, place.number)
        });
        let Some((number, oldest)) = self.order.first_key_value() else { return Ok(()) };
        match user {
            Some((_, user_number)) if user_number < *number => Ok(()),
            Some((user, _)) => bail!("{user:?} used {resource:?} before the earlier {oldest:?}"),
            None => bail!("a newcomer used {resource:?} before {oldest:?}"),
        }
    }

    /// Counts an overdraft. `user_number` is the arrival number of its state machine, or `None` if that has not waited.
    fn on_overdraft(&mut self, resource: Resource, user_number: Option<u64>, limit: u64) -> Result<()> {
        let Some((number, oldest)) = self.order.first_key_value() else { return Ok(()) };
        self.overdrafts += u64::from(user_number.is_none_or(|user_number| user_number > *number));
        let passes = self.overdrafts - self.places[oldest].overdrafts;
        ensure!(passes <= limit, "{passes} overdrafts of {resource:?} passed {oldest:?}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use WaitEvent::{Close, Overdraft, Pause, Resume, Use, Wait};
    use wukong_core::ids::ShardAddr;

    fn is_fair(events: &[WaitEvent<u8>]) -> bool {
        let mut oracle = FairnessOracle::new(&ShardConfig::default());
        events.iter().all(|event| oracle.on_event(Resource::Credit(ShardAddr(1), WorkClass::Deliver), *event).is_ok())
    }

    #[test]
    fn only_oldest_waiter_may_use_resource() {
        assert!(is_fair(&[Wait(1), Wait(2), Resume(1), Use, Use, Wait(1), Resume(2), Use]));
        assert!(!is_fair(&[Wait(1), Wait(2), Resume(2), Use]));
        assert!(!is_fair(&[Wait(1), Wait(2), Resume(1), Use, Pause, Use]));
        assert!(is_fair(&[Wait(1), Close, Use]));
    }

    #[test]
    fn waiter_that_gets_nothing_keeps_its_place() {
        assert!(!is_fair(&[Wait(1), Wait(2), Resume(1), Wait(1), Resume(2), Use]));
    }

    #[test]
    fn overdrafts_pass_waiter_only_up_to_limit() {
        let with_overdrafts = |count| is_fair(&[vec![Overdraft, Wait(1)], vec![Overdraft; count]].concat());
        let limit = ShardConfig::default().page_sizes.drain as usize;
        assert!(with_overdrafts(limit) && !with_overdrafts(limit + 1));
    }
}
