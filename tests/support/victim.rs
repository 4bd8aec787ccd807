//! The node that dies while a test goes on at two others (`WUKONGIM_TEST_NODES=3+kill`).
//!
//! Each call of the API, login and message is a step. The victim is killed before steps 2, 4, 8, 16 and so on, so a test of any length
//! has a death in its second half. Half way between two deaths it comes back and is given all slots, so each death concerns the test.

use super::Server;
use super::cluster::Operator;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A handle to that node. In the other modes there is none, and nothing happens.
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

    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// The test is about to take a step.
    pub fn step(&self) {
        let Some(mut state) = self.state().filter(|state| !state.kills_suspended) else { return };
        state.steps += 1;
        if state.steps > 1 && state.steps.is_power_of_two() {
            state.kill();
        } else if state.steps.is_multiple_of(3) && (state.steps / 3).is_power_of_two() {
            state.restart();
        }
    }

    /// Until [`Self::kill`] it lives and no slot moves: for the part of a test whose outcome a death is meant to change.
    pub fn suspend_kills(&self) {
        if let Some(mut state) = self.state() {
            state.kills_suspended = true;
            state.restart();
        }
    }

    /// It dies now, unless it is dead.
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
        assert!(self.node.is_running(), "the victim has ended by itself");
        self.node.kill9();
        self.kills += 1;
        println!("the victim is killed at step {}", self.steps);
        self.survivors.iter().for_each(|survivor| survivor.wait_until_node_down(self.node.node_id()));
    }

    fn restart(&mut self) {
        if !self.node.is_started() {
            println!("the victim comes back at step {}", self.steps);
            self.node.launch();
            self.survivors.iter().for_each(Operator::wait_until_healthy);
            Operator::new(&self.node).lead_all_slots();
        }
    }
}

impl Drop for VictimState {
    fn drop(&mut self) {
        assert!(self.kills > 0 || std::thread::panicking(), "no node died in this test: call Victim::kill in it");
    }
}
