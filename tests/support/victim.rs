//! Repeatedly kills one node of a cluster, the *victim*, while a test uses the other two nodes
//! (`WUKONGIM_TEST_NODES=3+kill`).
//!
//! The test helpers call [`Victim::step`] before API calls, logins and messages. Each such call counts as one *step*.
//! The victim is killed before steps 2, 4, 8, 16 and so on, so a test of any length has a kill in its second half.
//! Halfway between two kills (before steps 3, 6, 12 and so on), the victim is restarted and made the leader of all
//! slots, so that every kill affects the test.

use super::Server;
use super::cluster::Operator;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A handle to the node that is killed. Unless `WUKONGIM_TEST_NODES` is `3+kill`, the handle is empty and its methods
/// do nothing.
#[derive(Clone, Debug, Default)]
pub struct Victim(Option<Arc<Mutex<VictimState>>>);

#[derive(Debug)]
struct VictimState {
    node: Server,
    survivors: [Operator; 2],
    steps: u32,
    kills: u32,
    kills_suspended: bool,
}

impl Victim {
    pub(super) fn new(node: Server, survivors: [Operator; 2]) -> Victim {
        Operator::new(&node).lead_all_slots();
        Victim(Some(Arc::new(Mutex::new(VictimState { node, survivors, steps: 0, kills: 0, kills_suspended: false }))))
    }

    fn state(&self) -> Option<MutexGuard<'_, VictimState>> {
        self.0.as_ref().map(|state| state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns `true` if this test has a node to kill.
    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// Counts a step that the test is about to take. Kills or restarts the victim if the schedule says so for this
    /// step. Does nothing while kills are suspended.
    pub fn step(&self) {
        let Some(mut state) = self.state().filter(|state| !state.kills_suspended) else { return };
        state.steps += 1;
        if state.steps > 1 && state.steps.is_power_of_two() {
            state.kill();
        } else if state.steps.is_multiple_of(3) && (state.steps / 3).is_power_of_two() {
            state.restart();
        }
    }

    /// Restarts the victim if it is down. The victim then stays alive and leads all slots until [`Self::kill`] is
    /// called.
    ///
    /// Use this for a part of a test in which a node failure would legitimately change the result.
    pub fn suspend_kills(&self) {
        if let Some(mut state) = self.state() {
            state.kills_suspended = true;
            state.restart();
        }
    }

    /// Kills the victim now, unless it is already down, and ends the effect of [`Self::suspend_kills`].
    pub fn kill(&self) {
        if let Some(mut state) = self.state() {
            state.kills_suspended = false;
            state.kill();
        }
    }

    pub(super) fn log(&self) -> String {
        self.state().map(|state| state.node.log()).unwrap_or_default()
    }
}

impl VictimState {
    fn kill(&mut self) {
        if !self.node.is_started() {
            return;
        }
        assert!(self.node.is_running(), "the victim exited unexpectedly");
        self.node.kill9();
        self.kills += 1;
        println!("killed the victim at step {}", self.steps);
        self.survivors.iter().for_each(|survivor| survivor.wait_until_node_down(self.node.node_id()));
    }

    fn restart(&mut self) {
        if !self.node.is_started() {
            println!("restarting the victim at step {}", self.steps);
            self.node.launch();
            self.survivors.iter().for_each(Operator::wait_until_healthy);
            Operator::new(&self.node).lead_all_slots();
        }
    }
}

impl Drop for VictimState {
    fn drop(&mut self) {
        assert!(self.kills > 0 || std::thread::panicking(), "no node was killed during this test: call Victim::kill");
    }
}
