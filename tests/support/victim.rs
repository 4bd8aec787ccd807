//! The node that dies while a test goes on at two others (`WUKONGIM_TEST_NODES=3+kill`).
//!
//! Each call of the API, login and message is a step. The victim is killed before steps 2, 4, 8, 16 and so on, so a test of any length
//! has a death in its second half. Half way between two deaths it comes back and is given all slots, so each death concerns the test.

use super::Server;
use super::cluster::Operator;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// A handle to that node. In the other modes there is none, and nothing happens.
#[derive(Clone, Debug, Default)]
pub struct Victim(Option<Arc<Mutex<State>>>);

#[derive(Debug)]
struct State {
    node: Server,
    survivors: [Operator; 2],
    steps: u32,
    deaths: u32,
    spared: bool,
}

impl Victim {
    pub(super) fn new(node: Server, survivors: [Operator; 2]) -> Victim {
        Operator::at(&node).take_all_slots();
        Victim(Some(Arc::new(Mutex::new(State { node, survivors, steps: 0, deaths: 0, spared: false }))))
    }

    fn state(&self) -> Option<MutexGuard<'_, State>> {
        self.0.as_ref().map(|state| state.lock().unwrap_or_else(PoisonError::into_inner))
    }

    #[must_use]
    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// The test is about to take a step.
    pub fn step(&self) {
        let Some(mut state) = self.state().filter(|state| !state.spared) else { return };
        state.steps += 1;
        if state.steps > 1 && state.steps.is_power_of_two() {
            state.kill();
        } else if state.steps.is_multiple_of(3) && (state.steps / 3).is_power_of_two() {
            state.revive();
        }
    }

    /// Until [`Self::kill`] it lives and no slot moves: for the part of a test whose outcome a death is meant to change.
    pub fn spare(&self) {
        if let Some(mut state) = self.state() {
            state.spared = true;
            state.revive();
        }
    }

    /// It dies now, unless it is dead.
    pub fn kill(&self) {
        if let Some(mut state) = self.state() {
            state.spared = false;
            state.kill();
        }
    }

    pub(super) fn log(&self) -> String {
        self.state().map(|state| state.node.log()).unwrap_or_default()
    }
}

impl State {
    fn kill(&mut self) {
        if !self.node.is_started() {
            return;
        }
        assert!(self.node.runs(), "the victim has ended by itself");
        self.node.kill9();
        self.deaths += 1;
        println!("the victim is killed at step {}", self.steps);
        self.survivors.iter().for_each(|survivor| survivor.until_missed(self.node.node_id()));
    }

    fn revive(&mut self) {
        if !self.node.is_started() {
            println!("the victim comes back at step {}", self.steps);
            self.node.launch();
            self.survivors.iter().for_each(Operator::until_healthy);
            Operator::at(&self.node).take_all_slots();
        }
    }
}

impl Drop for State {
    fn drop(&mut self) {
        assert!(self.deaths > 0 || std::thread::panicking(), "no node died in this test: call Victim::kill in it");
    }
}
