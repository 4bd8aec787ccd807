//! The session workload: users log in twice with one short-lived JWT. Later, a user is logged out for another device
//! type, renews one connection, or ends one device while a further one has another JWT. The `sessions` and `kick`
//! oracles check the results. It runs with the JWT workload.

use super::World;
use super::client::DeviceState;
use crate::state_machine::SimStateMachine;
use wukong_check::clock::{Clock, SEC};
use wukong_check::history::ConnIx;
use wukong_check::history::sessions::{Renewal, UID_PREFIX, second_token, token};
use wukong_check::rng::Rng;
use wukong_core::api::QuitDevices;
use wukong_core::api::account::EndDevice;
use wukong_core::api::auth::{JwtClaims, RenewSession};
use wukong_core::ids::slot_of;
use wukong_proto::Text;

/// The state of the session workload.
#[derive(Debug)]
pub(super) struct SessionWorkload {
    pub rng: Rng,
    /// The first device of each user who has had neither a logout nor a renewal.
    devices: Vec<usize>,
}

impl SessionWorkload {
    pub fn new(seed: u64) -> Self {
        Self { rng: Rng::fork(seed, "session workload", 0), devices: Vec::new() }
    }
}

/// Returns the claims of a JWT that expires at a simulated time.
pub(super) fn claims(expires_at: u64) -> JwtClaims {
    JwtClaims { expires_ms: Clock::new(0).now(expires_at).wall.0, ..JwtClaims::default() }
}

impl<M: SimStateMachine> World<M> {
    /// Logs in a new user, or acts on an earlier one, whose slot may have a new leader by now. `nodes` are running.
    pub(super) fn run_session_action(&mut self, nodes: &[usize]) {
        let h = &self.history;
        if !h.token_auth || h.hooks.token_check {
            return;
        }
        let SessionWorkload { rng, devices } = &mut self.jwt.sessions;
        let n = *rng.pick(nodes);
        let other = *rng.pick(nodes);
        let lifetime = rng.between(3 * SEC, 20 * SEC);
        if devices.len() < 3 {
            devices.push(self.devices.len());
            let uid = Text::from(format!("{UID_PREFIX}{}", self.devices.len()));
            let token = token(self.now + lifetime);
            self.try_token_once(&uid, 0, &token, &[n, other]);
            if self.ends_devices() {
                self.try_token_once(&uid, 1, &second_token(self.now + lifetime), &[other]);
            }
        } else if let DeviceState::Active(conn) = self.devices[devices.swap_remove(rng.index(devices.len()))].state {
            self.end_or_renew_session(n, conn, lifetime);
        }
    }

    fn ends_devices(&self) -> bool {
        self.scenario.backends.iter().any(|backend| backend.end_device > 0)
    }

    fn end_or_renew_session(&mut self, n: usize, conn: ConnIx, extension: u64) {
        let info = self.history.conns[conn as usize].clone();
        let (uid, Some(previous)) = (self.history.users[info.user as usize].clone(), info.token_expiry()) else {
            return;
        };
        let slot = slot_of(&uid, self.scenario.node.slots);
        if self.history.leader_changes_of(slot.0).any(|(at, ..)| at > info.opened) {
            self.coverage.hit("JWT session survived a leader change");
        }
        if self.ends_devices() && self.jwt.sessions.rng.chance(500) {
            self.call_at(n, EndDevice { uid, device_id: info.device_id, issued_ms: None }.into(), false, Vec::new());
            return;
        }
        if self.jwt.sessions.rng.chance(500) {
            self.call_at(n, QuitDevices { uid, flags: vec![1] }.into(), false, Vec::new());
            return;
        }
        let expires_at = previous.max(self.now) + extension;
        let device_id = info.device_id;
        self.history.renewals.push(Renewal { conn, expires_at, is_confirmed: false });
        let [previous_token, token] = [previous, expires_at].map(token);
        self.call_renewal(n, RenewSession { uid, device_id, previous_token, token, claims: claims(expires_at) });
    }
}
